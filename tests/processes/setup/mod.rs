//! The first steps of a user: `quorate run` without a configuration, and `quorate init`.

mod addresses;
mod bundles;
mod container;
mod expiry;
mod first_steps;
mod guides;
mod standalone;
mod zones;

use std::net::TcpStream;
use std::process::{Child, Command, Stdio};

use support::{PATIENCE, connect, eventually, signal};

/// A node that is killed when this is dropped.
struct Started(Child);

impl Started {
    fn new(command: &mut Command) -> Self {
        Self(
            command
                .stdout(Stdio::piped())
                .stderr(Stdio::null())
                .spawn()
                .unwrap(),
        )
    }

    fn stop(mut self) {
        signal(self.0.id(), "-TERM");
        assert!(self.0.wait().unwrap().success());
    }
}

impl Drop for Started {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// Sends each kind of write as soon as the port is open, without retries.
fn assert_serves_at_once(address: &str) {
    eventually("it listens", PATIENCE, || {
        TcpStream::connect(address).is_ok()
    });
    let client = &mut connect(address);
    if cfg!(feature = "scripts") {
        let script = redis::cmd("EVAL")
            .arg(("return redis.call('incr', KEYS[1])", 1, "script"))
            .query::<i64>(client);
        assert_eq!(script.unwrap(), 1);
    }
    let both: (i64, i64) = redis::pipe()
        .atomic()
        .incr("a", 1)
        .incr("b", 2)
        .query(client)
        .unwrap();
    assert_eq!(both, (1, 2));
    let plain: (String, i64) = redis::pipe()
        .set("c", 4)
        .incr("c", 1)
        .query(client)
        .unwrap();
    assert_eq!(plain, ("OK".to_owned(), 5));
}

//! Redis, native and HTTP clients of real nodes.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use quorate::{Certificates, Client};
use redis::Commands;

use crate::cluster::Cluster;
use crate::wait::{PATIENCE, eventually};

pub fn connect(addr: &str) -> redis::Connection {
    let client = redis::Client::open(format!("redis://{addr}")).unwrap();
    client
        .get_connection_with_timeout(Duration::from_secs(10))
        .unwrap()
}

/// The reply to a request, as text.
pub fn call(connection: &mut redis::Connection, request: &str) -> String {
    let packed = redis::Cmd::new()
        .arg(Vec::from_iter(request.split(' ')))
        .get_packed_command();
    connection.send_packed_command(&packed).unwrap();
    format!("{:?}", connection.recv_response().unwrap())
}

/// Sends requests that are separated by `;`, and checks a part of the last reply.
#[track_caller]
pub fn expect(connection: &mut redis::Connection, requests: &str, part: &str) {
    let replies = Vec::from_iter(requests.split(';').map(|request| call(connection, request)));
    assert!(
        replies.last().unwrap().contains(part),
        "{requests}: {replies:?}"
    );
}

/// A native client of a cluster.
pub async fn connect_native(cluster: &Cluster) -> Client {
    let certificates = Certificates::read(cluster.certs(), "client").unwrap();
    Client::builder(certificates)
        .seed(&cluster.nodes[0].quic)
        .connect()
        .await
        .unwrap()
}

/// The response to a GET request. `None`: there was none.
pub fn http_get(addr: &str, path: &str) -> Option<String> {
    http_get_as(addr, path, "*/*")
}

/// Like [`http_get`], with an `Accept` header.
pub fn http_get_as(addr: &str, path: &str, accept: &str) -> Option<String> {
    let mut stream = TcpStream::connect(addr).ok()?;
    write!(
        stream,
        "GET {path} HTTP/1.1\r\nHost: {addr}\r\nAccept: {accept}\r\nConnection: close\r\n\r\n"
    )
    .ok()?;
    let mut text = String::new();
    stream.read_to_string(&mut text).ok()?;
    Some(text)
}

/// Clients that write and read back their own keys, through some of the nodes.
pub struct Clients {
    stop: Arc<AtomicBool>,
    done: Arc<AtomicU64>,
    threads: Vec<JoinHandle<Vec<String>>>,
}

impl Clients {
    /// Starts `count` clients, spread over the addresses. Two groups in one cluster must have different first
    /// addresses, because that separates their keys.
    pub fn start(addresses: &[String], count: usize) -> Self {
        Self::start_with(addresses, count, |connection, key, number| {
            let set: redis::RedisResult<()> = connection.set(key, number);
            let got: redis::RedisResult<u64> = connection.get(key);
            match (set, got) {
                (Ok(()), Ok(got)) if got == number => Ok(2),
                wrong => Err(format!("{wrong:?}, not {number}")),
            }
        })
    }

    /// Like [`Self::start`], with other work. A `round` gets its client's key and its own number, and returns how many
    /// requests it has made.
    pub fn start_with(
        addresses: &[String],
        count: usize,
        round: fn(&mut redis::Connection, &str, u64) -> Result<u64, String>,
    ) -> Self {
        let (stop, done) = (Arc::<AtomicBool>::default(), Arc::<AtomicU64>::default());
        let threads = (0..count).map(|client| {
            let (stop, done) = (Arc::clone(&stop), Arc::clone(&done));
            let mut connection = connect(&addresses[client % addresses.len()]);
            let key = format!("client:{}:{client}", addresses[0]);
            std::thread::spawn(move || {
                let mut failed = Vec::new();
                for number in (0..u64::MAX).take_while(|_| !stop.load(Ordering::Relaxed)) {
                    let requests = round(&mut connection, &key, number).unwrap_or_else(|wrong| {
                        failed.push(wrong);
                        1
                    });
                    done.fetch_add(requests, Ordering::Relaxed);
                }
                failed
            })
        });
        let threads = threads.collect();
        Self {
            stop,
            done,
            threads,
        }
    }

    /// Waits until this number of further requests is done.
    pub fn go_on(&self, more: u64) {
        let goal = self.done.load(Ordering::Relaxed) + more;
        eventually("requests go on", PATIENCE, || {
            self.done.load(Ordering::Relaxed) >= goal
        });
    }

    /// Stops the clients. Returns the number of requests, and the failures.
    pub fn finish(self) -> (u64, Vec<String>) {
        self.stop.store(true, Ordering::Relaxed);
        let threads = self.threads.into_iter();
        let failed = threads.flat_map(|thread| thread.join().unwrap()).collect();
        (self.done.load(Ordering::Relaxed), failed)
    }
}

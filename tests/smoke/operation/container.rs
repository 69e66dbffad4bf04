//! What a node does for those who run it in a container.

use std::net::TcpStream;

use redis::Commands;
use support::{PATIENCE, connect, eventually, free_ports, program, quorate, signal};

#[test]
fn only_an_unprotected_node_serves_plain_tcp_beyond_loopback() {
    let port = free_ports(1);
    let listen = format!("resp_listen=0.0.0.0:{port}");
    let refused = quorate(&["run", "--set", &listen]);
    assert_eq!(refused.status.code(), Some(78));
    assert!(String::from_utf8_lossy(&refused.stderr).contains("protected_mode"));

    let port_text = port.to_string();
    for args in [
        &["--set", &listen, "--set", "protected_mode=false"][..],
        &["--container", "--port", &port_text],
    ] {
        let dir = tempfile::tempdir().unwrap();
        let log = std::fs::File::create(dir.path().join("log")).unwrap();
        let mut node = program()
            .arg("run")
            .args(args)
            .env("RUNTIME_DIRECTORY", dir.path())
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn()
            .unwrap();
        // Only a listener on all addresses has this one.
        let address = format!("127.0.0.2:{port}");
        eventually("it listens", PATIENCE, || {
            TcpStream::connect(&address).is_ok()
        });
        let count = connect(&address).incr("count", 1);
        signal(node.id(), "-TERM");
        assert!(node.wait().unwrap().success());
        assert_eq!(count, Ok(1));
        let log = std::fs::read_to_string(dir.path().join("log")).unwrap();
        assert!(log.contains("protected_mode"), "{log}");
    }
}

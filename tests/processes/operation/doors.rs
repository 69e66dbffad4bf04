//! What comes in through a port, a file or a key must not harm the node, other clients or the operator.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;

use redis::Commands;
use support::{Cluster, PATIENCE, built_program, eventually, quorate, signal};

#[test]
#[ignore = "slow: real processes"]
fn http_on_the_redis_port_runs_nothing() {
    let cluster = Cluster::start(1, &[]);
    for head in [
        "POST / HTTP/1.1",
        "PUT /a HTTP/1.0",
        "SET /a HTTP/1.1",
        "host:localhost",
    ] {
        let mut stream = TcpStream::connect(&cluster.nodes[0].resp).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        stream
            .write_all(format!("{head}\r\n\r\nSET body 1\r\n").as_bytes())
            .unwrap();
        assert_eq!(stream.read(&mut [0]).unwrap(), 0, "{head}");
    }
    assert_eq!(cluster.connect(0).exists(&["body", "/a"]), Ok(0));
    eventually("it is logged", PATIENCE, || {
        cluster.log(0).contains("sent HTTP")
    });
}

#[test]
#[ignore = "slow: real processes"]
fn keys_and_settings_cannot_forge_lines_or_colours() {
    const FORGED: &str = "x\nFAKE\x1b[31m";
    let cluster = Cluster::start(3, &["slowlog_keys=true"]);
    (1..3).for_each(|node| cluster.kill(node));
    assert!(cluster.connect(0).set::<_, _, ()>(FORGED, 1).is_err());
    let config = cluster.nodes[0].config.to_str().unwrap();
    let text = std::fs::read_to_string(config).unwrap();
    std::fs::write(config, text + r#"resp_level = "x\nFAKE\u001b[31m""#).unwrap();
    signal(cluster.nodes[0].pid, "-HUP");
    eventually("it is refused", PATIENCE, || {
        cluster.log(0).contains("cannot reload")
    });
    let checked = String::from_utf8(quorate(&["config", "check", config]).stderr).unwrap();
    for shown in [
        cluster.ask(0, &["slowlog"]).0,
        cluster.ask(0, &["ring", "owners", FORGED]).0,
        cluster.doctor(0).0,
        cluster.log(0),
        checked,
    ] {
        assert!(
            shown.contains(r"x\nFAKE\x1b[31m") && !shown.contains('\x1b'),
            "{shown}"
        );
    }
}

/// The inputs are endless, so a reader without a limit runs into the cap on its memory or processor time.
#[test]
#[ignore = "slow: real processes"]
fn each_reader_stops_at_its_limit_and_names_it() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let file = |key: &str| {
        format!(
            "config check {} --set {key}=/dev/stdin",
            node.config.display()
        )
    };
    for (args, limit) in [
        ("passwd".to_owned(), "4096 bytes"),
        (
            format!("set k - --socket {}", node.socket.display()),
            "16777216 bytes",
        ),
        ("config check /dev/stdin".to_owned(), "1048576 bytes"),
        ("certs show /dev/stdin".to_owned(), "1048576 bytes"),
        (file("resp_password_file"), "65536 bytes"),
        (file("ca_file"), "1048576 bytes"),
        (file("key_file"), "1048576 bytes"),
        (file("crl_file"), "1048576 bytes"),
        (
            format!(
                "bench --trace /dev/stdin --connections 1 --target {}",
                node.resp
            ),
            "65792 bytes",
        ),
    ] {
        let script =
            format!(r#"ulimit -v 1048576; ulimit -t 1; tr '\0' a </dev/zero | "$0" {args}"#);
        let output = Command::new("sh")
            .args(["-c", &script, built_program()])
            .output()
            .unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(
            matches!(output.status.code(), Some(1 | 78)) && error.contains(limit),
            "{args}: {error}"
        );
    }
    let named = redis::cmd("CLIENT")
        .arg("SETNAME")
        .arg("a".repeat(1 << 20))
        .exec(&mut cluster.connect(0));
    assert!(named.unwrap_err().to_string().contains("1024 bytes"));
}

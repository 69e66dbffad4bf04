//! Invalid input from outside: each gets a clear error, and other clients are not affected.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use redis::Commands;
use support::resp::{talk, text};
use support::{Cluster, LONG_TIMEOUT, PATIENCE, built_program, certificates, eventually, quorate};

#[test]
#[ignore = "slow: real processes"]
fn exceeded_limits_are_reported_and_the_connection_stays_open() {
    let cluster = Cluster::start(3, &["max_value_bytes=1MiB", LONG_TIMEOUT]);
    let mut connection = cluster.connect(1);
    let () = connection.set("large", vec![7u8; 1 << 20]).unwrap();
    let back: Vec<u8> = cluster.connect(2).get("large").unwrap();
    assert_eq!(back.len(), 1 << 20);
    let error = connection
        .set::<_, _, ()>("large", vec![7u8; (1 << 20) + 1])
        .unwrap_err();
    assert!(error.to_string().contains("1048577 bytes"), "{error}");
    assert!(error.to_string().contains("max_value_bytes"), "{error}");
    let error = connection
        .set::<_, _, ()>(vec![b'k'; 65_537], "v")
        .unwrap_err();
    assert!(error.to_string().contains("65537"), "{error}");
    let () = connection.set(vec![b'k'; 65_536], "v").unwrap();
    // NUL and invalid UTF-8 are allowed in keys.
    let odd = [0u8, 0xff, b'\r', b'\n', 0xc3];
    let () = connection.set(&odd, &odd).unwrap();
    let back: Vec<u8> = cluster.connect(0).get(&odd).unwrap();
    assert_eq!(back, odd);
}

#[test]
#[ignore = "slow: real processes"]
fn a_client_that_does_not_finish_its_command_is_disconnected() {
    let cluster = Cluster::start(1, &["unfinished_timeout=200ms"]);
    let mut stream = TcpStream::connect(&cluster.nodes[0].resp).unwrap();
    stream.write_all(b"*2\r\n$3\r\nGET\r\n$5\r\nab").unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    assert_eq!(stream.read(&mut [0; 16]).unwrap(), 0, "closed by the node");
}

/// Limits for clients that have not logged in, and the characters that names may contain.
#[test]
#[ignore = "slow: real processes"]
fn clients_that_have_not_logged_in_have_strict_limits() {
    let dir = tempfile::tempdir().unwrap();
    let password = dir.path().join("password");
    let hash = Command::new("sh")
        .args([
            "-c",
            &format!("printf 'swordfish\\n' | {} passwd", built_program()),
        ])
        .output()
        .unwrap();
    std::fs::write(&password, &hash.stdout).unwrap();
    let file = format!("resp_password_file={}", password.display());
    let cluster = Cluster::start(1, &["unfinished_timeout=500ms", &file]);
    let addr = &cluster.nodes[0].resp;
    for (bytes, expected) in [
        (
            &b"*11\r\n"[..],
            "-ERR Protocol error: unauthenticated multibulk length\r\n",
        ),
        (
            b"*2\r\n$3\r\nSET\r\n$16385\r\n",
            "-ERR Protocol error: unauthenticated bulk length\r\n",
        ),
        (
            b"AUTH swordfish\r\nRESET\r\n*11\r\n",
            "+OK\r\n+RESET\r\n-ERR Protocol error: unauthenticated multibulk length\r\n",
        ),
        (
            b"HELLO 3 SETNAME \"a\\nid=1\" AUTH default swordfish\r\n",
            "-ERR Client names cannot contain spaces, newlines or special characters.\r\n+OK\r\n",
        ),
        (
            b"AUTH swordfish\r\nCLIENT SETINFO lib-name \"a b\"\r\nCLIENT SETINFO LIB-VER 1.0\r\n",
            "+OK\r\n-ERR lib-name cannot contain spaces, newlines or special characters.\r\n+OK\r\n+OK\r\n",
        ),
    ] {
        assert_eq!(
            text(&talk(addr, bytes)),
            expected,
            "{}",
            bytes.escape_ascii()
        );
    }
    // After the login, the configured limits apply, even to requests in the same packet.
    let many = [
        b"AUTH swordfish\r\n*41\r\n$4\r\nMSET\r\n".to_vec(),
        [&b"$20000\r\n"[..], &[b'k'; 20_000], b"\r\n"]
            .concat()
            .repeat(40),
    ];
    assert_eq!(text(&talk(addr, &many.concat())), "+OK\r\n+OK\r\n+OK\r\n");
    // Sending a byte from time to time does not extend the time for an unfinished request.
    let mut slow = TcpStream::connect(addr).unwrap();
    slow.write_all(b"*2\r\n$4\r\nAUTH\r\n$1000\r\n").unwrap();
    slow.set_read_timeout(Some(Duration::from_millis(100)))
        .unwrap();
    let mut bytes = 0;
    let is_open = |slow: &mut TcpStream| match slow.read(&mut [0; 16]) {
        Ok(read) => read > 0,
        Err(error) => error.kind() == std::io::ErrorKind::WouldBlock,
    };
    while is_open(&mut slow) && bytes < 100 {
        bytes += 1;
        drop(slow.write_all(b"x"));
    }
    assert!(bytes < 100, "it is open after {bytes} bytes");
}

#[test]
#[ignore = "slow: real processes"]
fn a_connection_above_the_limit_gets_an_error() {
    let cluster = Cluster::start(1, &["connections_max=50"]);
    let addr = &cluster.nodes[0].resp;
    let mut first = cluster.connect(0);
    let connections: Vec<_> = (0..49).map(|_| TcpStream::connect(addr).unwrap()).collect();
    eventually("all connections are open", PATIENCE, || {
        let info: String = redis::cmd("INFO").arg("clients").query(&mut first).unwrap();
        info.contains("connected_clients:50")
    });
    assert_eq!(
        text(&talk(addr, b"")),
        "-ERR max number of clients reached\r\n"
    );
    let () = first.set("k", "v").unwrap();
    drop(connections);
    eventually("new connections are accepted again", PATIENCE, || {
        text(&talk(addr, b"PING\r\n")).starts_with("+PONG")
    });
}

/// The command that runs a node with certificates from `certs` and these settings.
fn run_node(certs: &std::path::Path, name: &str, settings: &[String]) -> Command {
    let mut command = Command::new(built_program());
    let config = certs.join(format!("{name}.toml"));
    std::fs::write(&config, "").unwrap();
    command.args(["run", "--config"]).arg(config);
    let file = |name: String| certs.join(name).display().to_string();
    let mut all = vec![
        format!("ca_file={}", file("ca.pem".to_owned())),
        format!("cert_file={}", file(format!("{name}.pem"))),
        format!("key_file={}", file(format!("{name}.key"))),
        format!("data_dir={}", file(format!("{name}-data"))),
        "resp_listen=".to_owned(),
        "http_listen=".to_owned(),
    ];
    all.extend_from_slice(settings);
    all.iter()
        .for_each(|setting| _ = command.args(["--set", setting]));
    command.stdout(Stdio::null()).stderr(Stdio::piped());
    command
}

fn fails(command: &mut Command, expected: &[&str]) {
    let Output { status, stderr, .. } = command.output().unwrap();
    let stderr = text(&stderr);
    // 78: a wrong configuration.
    std::assert_matches!(status.code(), Some(1 | 78), "{stderr}");
    expected
        .iter()
        .for_each(|text| assert!(stderr.contains(text), "`{text}` in: {stderr}"));
}

fn set(pairs: &[(&str, &str)]) -> Vec<String> {
    pairs
        .iter()
        .map(|(key, value)| format!("{key}={value}"))
        .collect()
}

#[test]
#[ignore = "slow: real processes"]
fn a_node_that_cannot_start_reports_why() {
    let dir = tempfile::tempdir().unwrap();
    certificates(dir.path(), "blue", &["a"]);
    let taken = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let taken_at = taken.local_addr().unwrap().to_string();
    let common = [
        ("cluster", "blue"),
        ("node", "a"),
        ("quic_listen", "127.0.0.1:0"),
    ];
    let with = |more: (&'static str, String)| {
        let mut all = set(&common);
        all.push(format!("{}={}", more.0, more.1));
        run_node(dir.path(), "a", &all)
    };
    fails(
        &mut with(("quic_listen", taken_at.clone())),
        &[&taken_at, "quic_listen"],
    );
    fails(
        &mut with(("data_dir", "/proc/nowhere".to_owned())),
        &["/proc/nowhere"],
    );
    fails(
        &mut with(("resp_listen", "0.0.0.0:7379".to_owned())),
        &["resp_listen", "password"],
    );
    fails(
        &mut with(("cluster", "green".to_owned())),
        &["blue", "green"],
    );
    fails(&mut with(("node", "b".to_owned())), &["`a`", "`b`"]);
    fails(&mut with(("n", "0".to_owned())), &["n"]);
    fails(&mut with(("r", "4".to_owned())), &["r", "n"]);
    let issued = quorate(&[
        "certs",
        "issue",
        "--dir",
        dir.path().to_str().unwrap(),
        "--client",
        "c",
    ]);
    assert!(issued.status.success());
    let mut as_client = set(&common);
    as_client[1] = "node=c".to_owned();
    fails(&mut run_node(dir.path(), "c", &as_client), &["client"]);
}

#[test]
#[ignore = "slow: real processes"]
fn a_data_directory_of_another_cluster_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let (blue, green) = (dir.path().join("blue"), dir.path().join("green"));
    certificates(&blue, "blue", &["a"]);
    certificates(&green, "green", &["a"]);
    let data = dir.path().join("data").display().to_string();
    let settings = |cluster| {
        let pairs = [
            ("cluster", cluster),
            ("node", "a"),
            ("quic_listen", "127.0.0.1:0"),
            ("data_dir", &data),
        ];
        set(&pairs)
    };
    let mut child = run_node(&blue, "a", &settings("blue")).spawn().unwrap();
    eventually("it is in its ring", PATIENCE, || {
        dir.path().join("data/members").exists()
    });
    support::signal(child.id(), "-TERM");
    assert!(child.wait().unwrap().success());
    fails(
        &mut run_node(&green, "a", &settings("green")),
        &["blue", "green", "data_dir"],
    );
}

#[test]
#[ignore = "slow: real processes"]
fn nodes_of_another_authority_do_not_enter_the_ring() {
    let cluster = Cluster::start(1, &[]);
    let quic = cluster.ring_status(0)["nodes"][0]["quic"]
        .as_str()
        .unwrap()
        .to_owned();
    let dir = tempfile::tempdir().unwrap();
    // Another authority, even for a cluster of the same name.
    certificates(dir.path(), "dev", &["stranger"]);
    let settings = set(&[
        ("cluster", "dev"),
        ("node", "stranger"),
        ("n", "1"),
        ("quic_listen", "127.0.0.1:0"),
        ("quic_advertise", "127.0.0.1:9"),
        ("seeds", &format!("[\"{quic}\"]")),
    ]);
    let mut stranger = run_node(dir.path(), "stranger", &settings).spawn().unwrap();
    let refused = || {
        let metrics = http_get(&cluster.nodes[0].http, "/metrics");
        let line = metrics
            .lines()
            .find(|line| line.starts_with("quorate_peer_connections_refused_total"));
        line.and_then(|line| line.split(' ').next_back()?.parse::<u64>().ok())
            .unwrap_or(0)
    };
    eventually("it was refused a few times", PATIENCE, || refused() >= 3);
    let nodes = cluster.ring_status(0)["nodes"].as_array().unwrap().len();
    assert_eq!(nodes, 1);
    support::signal(stranger.id(), "-KILL");
    stranger.wait().unwrap();
}

fn http_get(addr: &str, path: &str) -> String {
    let mut stream = TcpStream::connect(addr).unwrap();
    write!(
        stream,
        "GET {path} HTTP/1.1\r\nHost: {addr}\r\nConnection: close\r\n\r\n"
    )
    .unwrap();
    stream
        .set_read_timeout(Some(Duration::from_secs(10)))
        .unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    answer
}

#[test]
#[ignore = "slow: real processes"]
fn monitoring_sees_health_readiness_and_metrics() {
    let cluster = Cluster::start(1, &[]);
    let () = cluster.connect(0).set("k", "v").unwrap();
    let http = &cluster.nodes[0].http;
    assert!(http_get(http, "/healthz").starts_with("HTTP/1.1 200"));
    assert!(http_get(http, "/readyz").starts_with("HTTP/1.1 200"));
    assert!(http_get(http, "/nowhere").starts_with("HTTP/1.1 404"));
    assert!(http_get(http, "/").contains("node-0"));
    let metrics = http_get(http, "/metrics");
    for line in [
        "quorate_requests_total{command=\"set\",outcome=\"ok\"} 1",
        "quorate_store_keys 1",
        "# TYPE quorate_request_seconds histogram",
    ] {
        assert!(metrics.contains(line), "`{line}` in:\n{metrics}");
    }
}

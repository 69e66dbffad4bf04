//! What a node does for those who run it in a container.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::{Child, Command};

use base64::Engine;
use socket2::{Domain, Socket, Type};
use support::setup::{command, expect};
use support::{PATIENCE, eventually, free_ports, http_get};
use tempfile::TempDir;

/// The single node of the image, on free ports.
struct Container {
    dir: TempDir,
    resp: u16,
    sentinel: u16,
    http: u16,
    node: Option<Child>,
}

impl Container {
    fn new() -> Self {
        let resp = free_ports(3);
        Self {
            dir: tempfile::tempdir().unwrap(),
            resp,
            sentinel: resp + 1,
            http: resp + 2,
            node: None,
        }
    }

    fn command(&self, args: &str, variables: &[(&str, &str)]) -> Command {
        let mut command = command(self.dir.path(), &format!("{args} --port {}", self.resp));
        command
            .env("QUORATE_CONTAINER", "true")
            .env("QUORATE_HTTP_LISTEN", format!(":{}", self.http))
            .envs(variables.iter().copied());
        command
    }

    fn start(&mut self, variables: &[(&str, &str)]) {
        let log = File::create(self.dir.path().join("log")).unwrap();
        let run = format!("run --set sentinel_listen=[::]:{}", self.sentinel);
        let mut run = self.command(&run, variables);
        run.stdout(log.try_clone().unwrap()).stderr(log);
        let node = self.node.insert(run.spawn().unwrap());
        let log = || fs::read_to_string(self.dir.path().join("log")).unwrap();
        eventually("it is ready", PATIENCE, || {
            assert!(node.try_wait().unwrap().is_none(), "{}", log());
            log().contains("\nready\n")
        });
    }

    fn log(&self) -> String {
        fs::read_to_string(self.dir.path().join("log")).unwrap()
    }

    /// The response to a client on another machine. `login`: `NAME:PASSWORD`, or nothing.
    fn get(&self, path: &str, login: &str) -> String {
        let encoded = base64::engine::general_purpose::STANDARD.encode(login);
        let header = match login {
            "" => String::new(),
            _ => format!("authorization: Basic {encoded}\r\n"),
        };
        let request = format!("GET {path} HTTP/1.1\r\nconnection: close\r\n{header}\r\n");
        from_elsewhere(self.http, &request)
    }

    #[track_caller]
    fn assert_page(&self, login: &str, status: u16) {
        for path in ["/", "/status.json"] {
            let response = self.get(path, login);
            assert!(
                response.starts_with(&format!("HTTP/1.1 {status}")),
                "{response}"
            );
            assert_eq!(response.contains("standalone"), status == 200, "{response}");
        }
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        if let Some(node) = &mut self.node {
            drop(node.kill());
            drop(node.wait());
        }
    }
}

/// Only a listener on all addresses has 127.0.0.2, and a node takes 127.0.0.6 for another machine.
fn from_elsewhere(port: u16, request: &str) -> String {
    let address = |host: u8, port| SocketAddr::from(([127, 0, 0, host], port)).into();
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket.bind(&address(6, 0)).unwrap();
    socket.connect(&address(2, port)).unwrap();
    let mut stream = TcpStream::from(socket);
    stream.write_all(request.as_bytes()).unwrap();
    let mut reply = String::new();
    stream.read_to_string(&mut reply).unwrap();
    reply
}

#[test]
fn without_a_password_it_does_not_start_and_says_what_to_set() {
    let container = Container::new();
    let mut run = container.command("run", &[("QUORATE_RESP_PASSWORD", "")]);
    expect(&mut run, 78, "QUORATE_RESP_PASSWORD=PASSWORD");
    expect(&mut run, 78, "QUORATE_PROTECTED_MODE=false");

    fs::write(
        container.dir.path().join("users"),
        "user shop on >pw ~* +@all\n",
    )
    .unwrap();
    let mut run = container.command("run", &[("QUORATE_ACL_FILE", "users")]);
    expect(&mut run, 78, "`default` too");
}

#[test]
fn without_protected_mode_it_serves_everybody() {
    let mut container = Container::new();
    container.start(&[("QUORATE_PROTECTED_MODE", "false")]);
    let replies = from_elsewhere(container.resp, "INCR count\r\nQUIT\r\n");
    assert_eq!(replies, ":1\r\n+OK\r\n");
    container.assert_page("", 200);
    assert!(container.log().contains("protected_mode is off"));
}

#[test]
fn a_password_guards_all_but_probes_and_metrics() {
    let mut container = Container::new();
    let password = [("QUORATE_RESP_PASSWORD", "sword:fish")];
    container.start(&password);
    for port in [container.resp, container.sentinel] {
        for request in ["INFO", "ROLE", "CLIENT LIST", "SUBSCRIBE c"] {
            let reply = from_elsewhere(port, &format!("{request}\r\nQUIT\r\n"));
            assert!(reply.starts_with("-NOAUTH"), "{request}: {reply}");
        }
    }
    let sentinel = from_elsewhere(container.sentinel, "SENTINEL MASTERS\r\nQUIT\r\n");
    assert!(sentinel.starts_with("-NOAUTH"), "{sentinel}");
    let requests = "INCR count\r\nAUTH sword:fish\r\nINCR count\r\nhunter2\r\nQUIT\r\n";
    let replies = from_elsewhere(container.resp, requests);
    assert!(
        replies.starts_with("-NOAUTH") && replies.contains("+OK\r\n:1\r\n"),
        "{replies}"
    );

    for path in ["/healthz", "/joinedz", "/readyz", "/metrics"] {
        eventually(path, PATIENCE, || {
            container.get(path, "").starts_with("HTTP/1.1 200")
        });
    }
    assert!(!container.get("/metrics", "").contains("hunter2"));
    container.assert_page("", 401);
    container.assert_page(":sword:fish", 200);
    container.assert_page("default:sword:fish", 200);
    container.assert_page("default:sailfish", 401);
    let local = http_get(&format!("127.0.0.1:{}", container.http), "/").unwrap();
    assert!(local.starts_with("HTTP/1.1 200"), "{local}");

    expect(
        &mut container.command("export keys", &password),
        0,
        "exported 1 key",
    );
    assert!(!container.log().contains("sword:fish"));
}

#[test]
fn the_page_is_for_users_that_may_run_info() {
    let mut container = Container::new();
    let users = "user default off\nuser ops on >a +info\nuser shop on >b ~* +@all -info\n";
    fs::write(container.dir.path().join("users"), users).unwrap();
    container.start(&[("QUORATE_ACL_FILE", "users")]);
    for (login, status) in [("ops:a", 200), ("shop:b", 401), ("ops:b", 401), (":a", 401)] {
        container.assert_page(login, status);
    }
}

/// As a sidecar is set up: only the port for probes and metrics is open.
#[test]
fn without_a_password_the_page_stays_on_its_machine() {
    let mut container = Container::new();
    let mut run = container.command("run", &[("QUORATE_RESP_LISTEN", "127.0.0.1")]);
    container.node = Some(
        run.stdout(File::create(container.dir.path().join("log")).unwrap())
            .stderr(std::process::Stdio::null())
            .spawn()
            .unwrap(),
    );
    eventually("it is ready", PATIENCE, || {
        container.log().contains("\nready\n")
    });
    container.assert_page("", 403);
    container.assert_page("default:any", 403);
    assert!(container.get("/metrics", "").starts_with("HTTP/1.1 200"));
}

#[test]
#[cfg(target_os = "linux")]
fn without_ipv6_it_listens_on_all_addresses_of_ipv4() {
    const NO_IPV6: &str = "#include <errno.h>\n#include <sys/socket.h>\n#include <sys/syscall.h>\n#include <unistd.h>\n\
        int socket(int family, int type, int protocol) {\n\
            if (family == AF_INET6) { errno = EAFNOSUPPORT; return -1; }\n\
            return syscall(SYS_socket, family, type, protocol);\n\
        }\n";
    let mut container = Container::new();
    let dir = container.dir.path().to_owned();
    fs::write(dir.join("no_ipv6.c"), NO_IPV6).unwrap();
    let mut compile = Command::new("cc");
    compile.args(["-shared", "-fPIC", "-o", "no_ipv6.so", "no_ipv6.c"]);
    expect(compile.current_dir(&dir), 0, "");
    let library = dir.join("no_ipv6.so");
    let host = ("LD_PRELOAD", library.to_str().unwrap());

    let mut named = container.command("run", &[host, ("QUORATE_RESP_LISTEN", "::1")]);
    expect(&mut named, 1, "has no IPv6");
    container.start(&[
        host,
        ("QUORATE_PROTECTED_MODE", "false"),
        ("QUORATE_RESP_LISTEN", "::"),
        ("QUORATE_HTTP_LISTEN", &format!("[::]:{}", container.http)),
    ]);
    for port in [container.resp, container.sentinel] {
        assert_eq!(from_elsewhere(port, "PING\r\nQUIT\r\n"), "+PONG\r\n+OK\r\n");
    }
    container.assert_page("", 200);
    let doctor = container.command("doctor --all", &[host]).output().unwrap();
    let doctor = String::from_utf8(doctor.stdout).unwrap();
    assert!(doctor.contains("ports: resp_listen 0.0.0.0"), "{doctor}");

    let quic = container.resp + 100;
    let bundle = format!("init --dir . --set n=1 a=localhost:{quic}");
    container
        .node
        .take()
        .into_iter()
        .for_each(|mut node| drop((node.kill(), node.wait())));
    expect(&mut command(&dir, &bundle), 0, "Created");
    let member = format!("run a --set quic_listen=[::]:{quic} --set quic_advertise=127.0.0.1");
    let mut member = container.command(&member, &[host]);
    container.node = Some(
        member
            .stderr(File::create(dir.join("log")).unwrap())
            .spawn()
            .unwrap(),
    );
    eventually("the member has started", PATIENCE, || {
        container.log().contains("started")
    });
}

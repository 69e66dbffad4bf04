//! Invalid input from outside: each gets a clear error, and other clients are not affected.

use redis::Commands;
use support::Cluster;
use support::resp::{talk, text};

#[test]
fn protocol_errors_are_reported_and_do_not_affect_other_clients() {
    let cluster = Cluster::start(1, &["max_value_bytes=1MiB"]);
    let addr = &cluster.nodes[0].resp;
    let mut other = cluster.connect(0);
    for (bytes, expected) in [
        (
            &b"*2147483647\r\n"[..],
            "-ERR Protocol error: invalid multibulk length\r\n",
        ),
        (
            b"*1\r\n$629145600\r\n",
            "-ERR Protocol error: invalid bulk length\r\n",
        ),
        (
            b"*1\r\n$-5\r\n",
            "-ERR Protocol error: invalid bulk length\r\n",
        ),
        (
            b"*1\r\nPING\r\n",
            "-ERR Protocol error: expected '$', got 'P'\r\n",
        ),
        (
            b"SET \"a\r\n",
            "-ERR Protocol error: unbalanced quotes in request\r\n",
        ),
    ] {
        assert_eq!(
            text(&talk(addr, bytes)),
            expected,
            "{}",
            bytes.escape_ascii()
        );
        let () = other.set("k", "v").unwrap();
    }
    for (bytes, expected) in [
        (
            &b"PING\r\nNOSUCH a\r\nPING\r\n"[..],
            "+PONG\r\n-ERR unknown command 'NOSUCH', with args \
            beginning with: 'a' \r\n+PONG\r\n",
        ),
        (
            b"GET\r\n",
            "-ERR wrong number of arguments for 'get' command\r\n",
        ),
        (
            b"CLIENT NOSUCH\r\n",
            "-ERR unknown subcommand 'NOSUCH'. Try CLIENT HELP.\r\n",
        ),
        (b"GET \"\"\r\n", "$-1\r\n"),
        (
            b"FCALL f 0\r\n",
            "-ERR unknown command 'FCALL': FCALL is not for Quorate: send scripts with EVAL\r\n",
        ),
        (b"*-1\r\nPING\r\n", "+PONG\r\n"),
    ] {
        let answer = text(&talk(addr, bytes));
        assert_eq!(
            answer,
            format!("{expected}+OK\r\n"),
            "{}",
            bytes.escape_ascii()
        );
    }
}

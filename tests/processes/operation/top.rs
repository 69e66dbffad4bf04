//! Finding hot, large and slow keys.

use std::process::Command;

use redis::Commands;
use serde_json::Value;
use support::{
    Cluster, FEW_PARTITIONS, LOAD_TIMEOUT, PATIENCE, eventually, program, signal, skipped,
};
use tempfile::TempDir;

use super::info::{field, info};

#[test]
#[ignore = "slow: real processes"]
fn any_node_reports_the_keys_of_the_whole_ring() {
    let mut cluster = Cluster::start(5, &[FEW_PARTITIONS, LOAD_TIMEOUT]);
    cluster.is_mixed = false;
    cluster.join_with(1, &[("QUORATE_ROLE", "proxy")]);
    eventually("the proxy has joined", PATIENCE, || cluster.settled());
    let (mut proxy, mut writes) = (cluster.connect(5), redis::pipe());
    for key in 0..200 {
        writes.set_ex(key, "v", 99_000).get(key).get(key);
    }
    writes
        .set("hot", 1)
        .cmd("SELECT")
        .arg(2)
        .set(ODD_KEY, "v".repeat(5_000));
    writes.exec(&mut cluster.connect(1)).unwrap();

    let mut check = |node: usize| {
        let mut top = Value::Null;
        eventually("the keys are reported", PATIENCE, || {
            read_often(&mut proxy, b"hot");
            top = serde_json::from_str(&cluster.ask(node, &["top", "--json"]).0).unwrap();
            let keyspace = info(&cluster.nodes[node].resp, "keyspace");
            top["hottest"][0]["key"] == "hot"
                && top["largest"][0]["bytes"] == 5_000
                && field(&keyspace, "db0").starts_with("keys=201,expires=200,avg_ttl=9")
                && field(&keyspace, "db2") == "keys=1,expires=0,avg_ttl=0"
        });
        assert_eq!(top["largest"][0]["key"], "odd\n\x1b[2J\\xff");
        assert_eq!(
            [&top["largest"][0]["db"], &top["largest"][1]["bytes"]],
            [2, 1]
        );
    };
    check(0);
    check(5);
    let url = format!("redis://{}", cluster.nodes[2].resp);
    match Command::new("redis-cli")
        .args(["-u", &url, "--hotkeys"])
        .output()
    {
        Ok(output) => {
            let text = String::from_utf8_lossy(&output.stdout);
            let first = text.lines().find(|line| line.starts_with("hot key found"));
            assert!(
                first.is_some_and(|line| line.ends_with("\"hot\"")),
                "{text}"
            );
        }
        Err(_) => skipped("redis-cli --hotkeys", "redis-cli is not installed"),
    }

    cluster.kill(4);
    eventually("the dead node is shown", PATIENCE, || {
        let (text, is_ok) = cluster.ask(0, &["top"]);
        assert!(is_ok && !text.contains('\x1b'), "{text}");
        let is_down = |line: &str| line.starts_with("node-4") && line.contains("down");
        text.contains("5 of 6 nodes") && text.contains(ODD_KEY_SHOWN) && text.lines().any(is_down)
    });
    check(0);
}

#[test]
#[ignore = "slow: real processes"]
fn top_fits_a_small_terminal_and_restores_it() {
    let Some(tmux) = Tmux::start() else {
        return skipped("top in a terminal", "tmux is not installed");
    };
    let cluster = Cluster::start(1, &[]);
    let mut client = cluster.connect(0);
    let () = client
        .set(format!("start{}end", "長".repeat(70)), "v".repeat(2_048))
        .unwrap();
    (0..30).for_each(|key| client.set::<_, _, ()>(key, 1).unwrap());
    let top = format!(
        "clear; modes=$(stty -g); sh -c 'echo $$ > pid; exec {} top --interval 100ms --socket {}' \
         && [ $modes = $(stty -g) ] && echo RE''STORED",
        program().get_program().display(),
        cluster.nodes[0].socket.display()
    );
    let assert_restored = || {
        tmux.await_texts(&["RESTORED"]);
        assert_eq!(
            tmux.run(&["display", "-p", "#{alternate_on}#{cursor_flag}"])
                .unwrap(),
            "01\n"
        );
    };
    tmux.press(&[&top, "Enter"]);
    tmux.await_texts(&[
        "1 of 1 nodes",
        "MEMORY",
        "start長",
        "長end",
        "2.0 KiB",
        "q quit",
    ]);
    read_often(&mut client, ODD_KEY);
    tmux.await_texts(&[ODD_KEY_SHOWN, "WRITES/S"]);
    tmux.press(&["Tab", "Tab", "Tab", "Down"]);
    tmux.await_texts(&["Largest keys (2-21 of 31)"]);
    tmux.press(&["q"]);
    assert_restored();

    tmux.press(&[&top, "Enter"]);
    tmux.await_texts(&["q quit"]);
    cluster.kill(0);
    tmux.await_texts(&["Not current"]);
    let pid = std::fs::read_to_string(tmux.0.path().join("pid")).unwrap();
    signal(pid.trim().parse().unwrap(), "-TERM");
    assert_restored();
}

#[test]
#[ignore = "slow: real processes"]
fn slow_entries_have_their_key_if_that_is_allowed() {
    for with_keys in [true, false] {
        let cluster = Cluster::start(1, &[&format!("slowlog_keys={with_keys}")]);
        let mut client = cluster.connect(0);
        redis::cmd("SELECT").arg(1).exec(&mut client).unwrap();
        redis::cmd("CONFIG")
            .arg(&["SET", "slowlog-log-slower-than", "0"])
            .exec(&mut client)
            .unwrap();
        for (key, commands) in [
            ("large", redis::pipe().set("large", "v".repeat(200_000))),
            (
                "large",
                redis::pipe().get("small").get("large").get("other"),
            ),
            (
                "first",
                redis::pipe().atomic().incr("first", 1).incr("second", 1),
            ),
        ] {
            commands.exec(&mut client).unwrap();
            let [(.., words, _, _)]: [(u64, u64, u64, Vec<String>, String, String); 1] =
                redis::cmd("SLOWLOG")
                    .arg(&["GET", "1"])
                    .query(&mut client)
                    .unwrap();
            assert_eq!(words.get(1).map(String::as_str), with_keys.then_some(key));
            // The newest entry is that of `SLOWLOG`.
            let entries: Value =
                serde_json::from_str(&cluster.ask(0, &["slowlog", "--json"]).0).unwrap();
            assert_eq!(entries[1]["key"].as_str(), with_keys.then_some(key));
            assert_eq!(entries[1]["homes"][0], "node-0");
            assert!(entries[1]["routes"][0].is_string(), "{entries}");
            assert!(entries[1]["waits_us"].is_object(), "{entries}");
        }
    }
}

fn read_often(client: &mut redis::Connection, key: &[u8]) {
    let mut reads = redis::pipe();
    (0..300).for_each(|_| _ = reads.get(key));
    reads.exec(client).unwrap();
}

/// A shell in a terminal of 80 x 24, on a tmux server of its own.
struct Tmux(TempDir);

impl Tmux {
    /// `None`: it is not installed.
    fn start() -> Option<Self> {
        let tmux = Self(TempDir::new().unwrap());
        tmux.run(&["new-session", "-d", "-x", "80", "-y", "24", "sh"])?;
        Some(tmux)
    }

    fn run(&self, args: &[&str]) -> Option<String> {
        let output = Command::new("tmux")
            .args(["-u", "-f", "/dev/null", "-S"])
            .arg(self.0.path().join("socket"))
            .args(args)
            .current_dir(self.0.path())
            .output();
        String::from_utf8(output.ok()?.stdout).ok()
    }

    fn press(&self, keys: &[&str]) {
        self.run(&[&["send-keys"], keys].concat()).unwrap();
    }

    fn await_texts(&self, texts: &[&str]) {
        eventually(&format!("the screen shows {texts:?}"), PATIENCE, || {
            let screen = self.run(&["capture-pane", "-p"]).unwrap();
            texts.iter().all(|text| screen.contains(text))
        });
    }
}

impl Drop for Tmux {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("{}", self.run(&["capture-pane", "-p"]).unwrap_or_default());
        }
        self.run(&["kill-server"]);
    }
}

const ODD_KEY: &[u8] = b"odd\n\x1b[2J\xff";
const ODD_KEY_SHOWN: &str = r"odd\n\x1b[2J\xff";

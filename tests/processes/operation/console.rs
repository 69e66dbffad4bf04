//! The commands for operators: the state of nodes, single keys, hints and repairs.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use redis::Commands;
use serde_json::{Value, json};
use support::{Cluster, PATIENCE, built_program, eventually, program, quorate, signal, skipped};

/// The third node in the first node's `ring status`.
fn third(cluster: &Cluster) -> Value {
    cluster.ring_status(0)["nodes"][2].clone()
}

fn await_state(cluster: &Cluster, state: &str) {
    eventually(state, PATIENCE, || third(cluster)["state"] == state);
}

#[test]
#[ignore = "slow: real processes"]
fn the_status_shows_why_a_node_is_unreachable() {
    let mut cluster = Cluster::start(3, &[]);
    eventually("all is settled", PATIENCE, || cluster.settled());
    await_state(&cluster, "up");
    assert!(third(&cluster)["uptime_s"].is_u64());
    assert!(cluster.ask(2, &["drain"]).1);
    await_state(&cluster, "draining");
    assert_eq!(cluster.ring_status(2)["nodes"][2]["state"], "draining");
    eventually("doctor says that it is drained", PATIENCE, || {
        let (text, _) = cluster.doctor(0);
        text.contains("node-2 is drained") && text.contains("quorate drain --undo")
    });
    let (text, is_done) = cluster.ask(0, &["drain"]);
    assert!(!is_done && text.contains("already: node-2."), "{text}");
    assert!(cluster.ask(0, &["drain", "--force"]).1);
    eventually("doctor says that requests may fail", PATIENCE, || {
        let (text, _) = cluster.doctor(1);
        text.contains("requests may fail") && !text.contains("requests continue")
    });
    assert!(cluster.ask(0, &["drain", "--undo"]).1);
    let pid = cluster.nodes[2].pid;
    signal(pid, "-TERM");
    await_state(&cluster, "stopped");
    assert_eq!(third(&cluster)["down_s"], Value::Null);
    assert_eq!(third(&cluster)["uptime_s"], Value::Null);
    // It has closed its connections, but may still hold its ports.
    let process = Path::new("/proc").join(pid.to_string());
    eventually("it has ended", PATIENCE, || !process.exists());
    cluster.restart(2);
    await_state(&cluster, "up");
    cluster.kill(2);
    await_state(&cluster, "down");
    eventually("the time without contact is shown", PATIENCE, || {
        third(&cluster)["down_s"].as_u64() >= Some(1)
    });
    let (table, _) = cluster.ask(0, &["ring", "status"]);
    let row = table.lines().find(|line| line.starts_with("node-2 "));
    assert!(row.is_some_and(|row| row.contains("  down ")), "{table}");
}

#[test]
#[ignore = "slow: real processes"]
fn watching_the_status_continues_when_the_node_dies() {
    let mut cluster = Cluster::start(1, &[]);
    let dir = tempfile::tempdir().unwrap();
    let (out, err) = (dir.path().join("out"), dir.path().join("err"));
    let mut watch = program()
        .args(["ring", "status", "--watch", "--json", "--socket"])
        .arg(&cluster.nodes[0].socket)
        .stdout(File::create(&out).unwrap())
        .stderr(File::create(&err).unwrap())
        .spawn()
        .unwrap();
    let shown = || fs::read_to_string(&out).unwrap().lines().count();
    eventually("it is shown", PATIENCE, || shown() > 0);
    cluster.kill(0);
    eventually("it reports that the node does not reply", PATIENCE, || {
        fs::read_to_string(&err).unwrap().contains("no answer for ")
    });
    let before = shown();
    cluster.restart(0);
    eventually("it is shown again", PATIENCE, || shown() > before);
    signal(watch.id(), "-KILL");
    watch.wait().unwrap();
    // A node that has never replied is an error at once.
    let missing = quorate(&["ring", "status", "--watch", "--socket", "/nonexistent"]);
    assert_eq!(missing.status.code(), Some(1));
}

/// What a command prints on a terminal of 80 columns, without colours. `None`: there is no `script` to provide one.
fn on_terminal(command: &str) -> Option<String> {
    let line = format!("stty cols 80 && env -i '{}' {command}", built_program());
    let output = Command::new("script")
        .args(["--quiet", "--return", "--command", &line, "/dev/null"])
        .output()
        .ok()?;
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.success(), "{command}: {text}");
    let colours = ["\x1b[0m", "\x1b[1m", "\x1b[31m"];
    Some(
        colours
            .iter()
            .fold(text, |text, colour| text.replace(colour, "")),
    )
}

#[test]
#[ignore = "slow: real processes"]
fn tables_fit_the_terminal_unless_they_are_wide() {
    let cluster = Cluster::start(2, &[]);
    eventually("all is settled", PATIENCE, || cluster.settled());
    let socket = format!("--socket '{}'", cluster.nodes[0].socket.display());
    let certs = format!("--dir '{}'", cluster.certs().display());
    for (command, column) in [
        (format!("ring status {socket}"), "STATE"),
        (format!("repair status {socket}"), "REACHABLE"),
        (format!("certs show {certs}"), "DAYS LEFT"),
    ] {
        // The header and the first row.
        let table = |option: &str| -> Option<Vec<String>> {
            let text = on_terminal(&format!("{command} {option}"))?;
            let rows = text.lines().skip_while(|line| !line.contains(column));
            Some(rows.take(2).map(str::to_owned).collect())
        };
        let (Some(narrow), Some(wide)) = (table(""), table("--wide")) else {
            return skipped(
                "tables on a terminal",
                "script (util-linux) is not installed",
            );
        };
        let fits = |row: &String| row.chars().count() <= 80;
        assert!(narrow.len() == 2 && narrow.iter().all(fits), "{narrow:#?}");
        assert!(!wide.iter().all(fits), "{wide:#?}");
    }
}

#[test]
#[ignore = "slow: real processes"]
fn keys_are_printed_as_they_were_stored() {
    let cluster = Cluster::start(1, &[]);
    let mut connection = cluster.connect(0);
    let socket = cluster.nodes[0].socket.to_str().unwrap();
    let get =
        |key: &str, more: &[&str]| quorate(&[&["get", key, "--socket", socket], more].concat());
    let document =
        |key: &str| -> Value { serde_json::from_slice(&get(key, &["--json"]).stdout).unwrap() };
    let () = connection.set("text", "Ada").unwrap();
    let () = connection.set("bytes", b"\xff\x00\n").unwrap();
    assert_eq!(get("text", &[]).stdout, b"Ada");
    assert_eq!(get("bytes", &[]).stdout, b"\xff\x00\n");
    let text = json!({"key": "text", "type": "string", "value": "Ada", "value_base64": "QWRh"});
    assert_eq!(document("text"), text);
    let bytes = json!({"key": "bytes", "type": "string", "value": null, "value_base64": "/wAK"});
    assert_eq!(document("bytes"), bytes);
    let () = connection.hset("hash", "name", "Ada").unwrap();
    let () = connection.hset("hash", "age", 36).unwrap();
    assert_eq!(
        get("hash", &[]).stdout,
        b"{\"age\":\"36\",\"name\":\"Ada\"}\n"
    );
    let () = connection.hset("hash", "raw", b"\xff").unwrap();
    let refused = get("hash", &[]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("--json"));
    let fields = document("hash")["fields"].clone();
    let mut fields = fields.as_array().unwrap().iter();
    let raw =
        json!({"field": "raw", "field_base64": "cmF3", "value": null, "value_base64": "/w=="});
    assert!(fields.any(|field| *field == raw));

    let (text, is_done) = cluster.ask(0, &["ring", "owners", ""]);
    assert!(is_done && text.contains("partition"), "{text}");
}

#[test]
#[ignore = "slow: real processes"]
fn hint_commands_work_like_repair_commands() {
    let cluster = Cluster::start(2, &[]);
    eventually("all is settled", PATIENCE, || cluster.settled());
    let none = "there are no hints for node-1 here\n".to_owned();
    for (words, wanted) in [
        (&["hints", "replay", "node-1"][..], (none.clone(), true)),
        (&["hints", "drop", "node-1"], (none.clone(), true)),
        (&["hints", "drop", "node-1", "--yes"], (none, true)),
    ] {
        assert_eq!(cluster.ask(0, words), wanted, "{words:?}");
    }
    for words in [
        &["hints", "replay", "nobody"][..],
        &["hints", "drop", "nobody"],
        &["hints", "drop", "nobody", "--yes"],
    ] {
        let (text, is_done) = cluster.ask(0, words);
        assert!(!is_done && text.contains("no node `nobody`"), "{text}");
    }
    for words in [["hints", "status"], ["repair", "status"]] {
        let (text, is_done) = cluster.ask(0, &words);
        assert!(is_done && text.starts_with("node-0 "), "{text}");
    }
}

fn repair(cluster: &Cluster) -> Value {
    let (text, _) = cluster.ask(0, &["repair", "status", "--json"]);
    serde_json::from_str(&text).unwrap_or_default()
}

/// `repair run` on the first node, with its errors in a pipe.
fn run_repair(cluster: &Cluster) -> Child {
    program()
        .args(["repair", "run", "--socket"])
        .arg(&cluster.nodes[0].socket)
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap()
}

#[test]
#[ignore = "slow: real processes"]
fn a_repair_reports_why_it_failed_and_can_be_stopped() {
    let cluster = Cluster::start(3, &["partitions=256"]);
    eventually("all is settled", PATIENCE, || cluster.settled());
    // A paused node does not reply, so each comparison waits for it.
    signal(cluster.nodes[1].pid, "-STOP");
    let run = run_repair(&cluster);
    eventually("it has begun", PATIENCE, || {
        repair(&cluster)["wanted"].as_u64() > Some(0)
    });
    signal(run.id(), "-INT");
    let output = run.wait_with_output().unwrap();
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(text.contains("interrupted: "), "{text}");
    assert_eq!(output.status.code(), Some(1));
    eventually("nothing is left to do", PATIENCE, || {
        repair(&cluster)["wanted"] == 0
    });
    assert!(repair(&cluster)["wanted_cancelled"].as_u64() > Some(0));
    let (text, is_done) = cluster.ask(0, &["repair", "stop"]);
    assert!(is_done && text == "0 comparisons cancelled\n", "{text}");

    cluster.kill(1);
    eventually("its death is seen", PATIENCE, || {
        cluster.reachable(0) == [true, false, true]
    });
    let output = run_repair(&cluster).wait_with_output().unwrap();
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(
        text.contains("comparisons failed, the first with node-1: "),
        "{text}"
    );
    assert!(!text.contains("node-1: ;"), "{text}");
}

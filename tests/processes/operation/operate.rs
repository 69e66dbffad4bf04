//! Running nodes as a service: stopping, reloading, monitoring and diagnosis.

use std::collections::BTreeMap;
use std::fs;
use std::io::{ErrorKind, Write};
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use redis::Commands;
use support::{
    Clients, Cluster, LOAD_TIMEOUT, Mounted, PATIENCE, built_program, connect, eventually,
    faketime_library, quorate, signal, skipped, suspend,
};

/// Drains a node and cancels that, while `clients` use the other nodes. Its own clients are served all the time.
fn drain_and_undo(cluster: &Cluster, node: usize, clients: &Clients) {
    let own = Clients::start(&[cluster.nodes[node].resp.clone()], 1);
    for (args, state) in [(&["drain"][..], "draining"), (&["drain", "--undo"], "up")] {
        let (text, is_done) = cluster.ask(node, args);
        assert!(is_done, "{text}");
        eventually(&format!("all see it as {state}"), PATIENCE, || {
            let mut all = 0..cluster.nodes.len();
            all.all(|seen_by| cluster.ring_status(seen_by)["nodes"][node]["state"] == state)
        });
        own.go_on(20);
        clients.go_on(500);
    }
    eventually("it is ready again", PATIENCE, || cluster.settled());
    assert_eq!(own.finish().1, Vec::<String>::new());
}

#[test]
#[ignore = "slow: real processes"]
fn nodes_are_restarted_in_turn_without_a_failed_request() {
    let mut cluster = Cluster::start_for_load(3, &[LOAD_TIMEOUT]);
    eventually("all nodes are ready", PATIENCE, || cluster.settled());
    for node in 0..3 {
        let others = (0..3).filter(|other| *other != node);
        let others: Vec<_> = others.map(|n| cluster.nodes[n].resp.clone()).collect();
        let clients = Clients::start(&others, 50);
        if node == 0 {
            drain_and_undo(&cluster, node, &clients);
        }
        // One client of the node itself always has a request in flight while the node stops.
        let own = Clients::start(&[cluster.nodes[node].resp.clone()], 1);
        own.go_on(100);
        clients.go_on(1_000);
        cluster.end(node);
        if node == 0 {
            assert!(cluster.log(0).contains("stopped"), "{}", cluster.log(0));
        }
        clients.go_on(1_000);
        drop(own.finish());
        cluster.restart(node);
        eventually("it is back and complete", PATIENCE, || cluster.settled());
        clients.go_on(1_000);
        let (done, failed) = clients.finish();
        assert!(
            failed.is_empty(),
            "{} of {done} failed: {failed:#?}",
            failed.len()
        );
    }
}

/// The next message. `None`: none came before the socket's timeout.
fn receive(socket: &UnixDatagram) -> Option<String> {
    let mut message = [0; 4_096];
    loop {
        match socket.recv(&mut message) {
            Ok(length) => return Some(String::from_utf8_lossy(&message[..length]).into_owned()),
            // For example because a child process of another test has ended.
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock => return None,
            Err(error) => panic!("{error}"),
        }
    }
}

/// A single node, with a test socket in place of systemd.
#[test]
#[ignore = "slow: real processes"]
fn a_service_manager_is_notified_of_the_state_of_the_node() {
    let cluster = Cluster::start(1, &[]);
    cluster.kill(0);
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("notify");
    let socket = UnixDatagram::bind(&path).unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    let mut node = Command::new(built_program())
        .args(["run", "--config"])
        .arg(&cluster.nodes[0].config)
        .env("NOTIFY_SOCKET", &path)
        .env("WATCHDOG_USEC", "2000000")
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let wait_for = |wanted: &str| {
        let mut received = Vec::new();
        loop {
            let message = receive(&socket);
            let message = message.unwrap_or_else(|| panic!("no {wanted} among {received:#?}"));
            if message.lines().any(|line| line.starts_with(wanted)) {
                return message;
            }
            received.push(message);
        }
    };
    let ready = wait_for("READY=1");
    assert!(ready.contains("STATUS="), "{ready}");
    // The node accepts requests before it reports that it is ready.
    assert_eq!(connect(&cluster.nodes[0].resp).set("a", "b"), Ok(()));
    wait_for("WATCHDOG=1");
    wait_for("STATUS=ready; 1 of 1 nodes reachable, 1 keys, 0 hints");
    signal(node.id(), "-HUP");
    let reloading = wait_for("RELOADING=1");
    assert!(reloading.contains("MONOTONIC_USEC="), "{reloading}");
    wait_for("READY=1");
    // A stopped process sends no more watchdog messages.
    suspend(node.id());
    socket
        .set_read_timeout(Some(Duration::from_millis(100)))
        .unwrap();
    while receive(&socket).is_some() {}
    socket
        .set_read_timeout(Some(Duration::from_millis(2_500)))
        .unwrap();
    assert!(
        receive(&socket).is_none(),
        "a stopped process sends no watchdog messages"
    );
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    signal(node.id(), "-CONT");
    wait_for("WATCHDOG=1");
    signal(node.id(), "-TERM");
    wait_for("STOPPING=1");
    assert_eq!(node.wait().unwrap().code(), Some(0));
}

/// A member with another n does not start. Without its data directory it is kept out, and both sides report it.
fn check_another_n(cluster: &mut Cluster) {
    cluster.kill(2);
    let config = cluster.nodes[2].config.clone();
    let as_it_was = fs::read_to_string(&config).unwrap();
    fs::write(&config, format!("{as_it_was}n = 2\n")).unwrap();
    let refused = quorate(&["run", "--config", config.to_str().unwrap()]);
    let why = String::from_utf8_lossy(&refused.stderr);
    assert!(why.contains("is in a ring with n = 3"), "{why}");
    assert_eq!(refused.status.code(), Some(78), "a restart does not help");
    cluster.empty(2);
    cluster.restart(2);
    for (node, advice) in [(0, "give it"), (2, "probably this one,")] {
        eventually("another n is named", PATIENCE, || {
            let (text, is_well) = cluster.doctor(node);
            !is_well
                && text.contains("kept out of the ring")
                && text.contains("n=2")
                && text.contains(&format!("{advice} the same n"))
        });
    }
    let (status, _) = cluster.ask(0, &["ring", "status"]);
    assert!(
        status.contains("node-2 is kept out of the ring"),
        "{status}"
    );
    cluster.kill(2);
    fs::write(&config, &as_it_was).unwrap();
}

#[test]
#[ignore = "slow: real processes"]
fn the_doctor_reports_problems() {
    let mut cluster = Cluster::start(3, &[]);
    eventually("all nodes are ready", PATIENCE, || cluster.settled());
    let doctor = |cluster: &Cluster, node: usize| cluster.doctor(node);
    let (text, is_well) = doctor(&cluster, 0);
    assert!(is_well, "{text}");
    let (text, _) = cluster.ask(0, &["doctor", "--all"]);
    let quorums = "3 of the 3 home nodes of every key can be reached, 2 are needed";
    assert!(text.contains(quorums), "{text}");

    signal(cluster.nodes[2].pid, "-STOP");
    eventually("a stopped process is named", PATIENCE, || {
        let (text, is_well) = doctor(&cluster, 0);
        !is_well && text.contains("node-2 at") && text.contains("SIGSTOP")
    });
    signal(cluster.nodes[2].pid, "-CONT");
    eventually("it is back", PATIENCE, || doctor(&cluster, 0).1);

    check_another_n(&mut cluster);
    let config = cluster.nodes[2].config.clone();

    // A clock that is a minute ahead.
    let library = faketime_library();
    if let Some(library) = &library {
        cluster.restart_with(
            2,
            &[
                ("LD_PRELOAD", library),
                ("FAKETIME", "+60s"),
                ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
            ],
        );
        for node in [0, 2] {
            eventually("a wrong clock is named", PATIENCE, || {
                let (text, is_well) = doctor(&cluster, node);
                !is_well && text.contains("the clock of node-") && text.contains("timedatectl")
            });
        }
        cluster.kill(2);
    } else {
        skipped("the doctor on wrong clocks", "libfaketime is not installed");
    }
    cluster.restart(2);
    eventually("all is well again", PATIENCE, || doctor(&cluster, 0).1);

    // No node is running.
    let output = quorate(&[
        "doctor",
        "--socket",
        "/nonexistent/admin.sock",
        "--config",
        config.to_str().unwrap(),
    ]);
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(text.contains("PROBLEM node: cannot reach a node"), "{text}");
    assert_eq!(output.status.code(), Some(1));
}

/// Whether a system command succeeds.
fn succeeds(command: &str, args: &[&str]) -> bool {
    let run = Command::new(command)
        .args(args)
        .stderr(Stdio::null())
        .status();
    run.is_ok_and(|status| status.success())
}

/// Mounts a file system of this size in a directory; `None` if that is not possible here.
fn small_disk(dir: &Path, size: &str) -> Option<Mounted> {
    let (options, dir_name) = (format!("size={size}"), dir.to_str()?);
    succeeds("mount", &["-t", "tmpfs", "-o", &options, "none", dir_name])
        .then(|| Mounted(dir.to_owned()))
}

/// Restarts a node with its data in another directory.
fn move_data(cluster: &mut Cluster, node: usize, dir: &Path) {
    cluster.kill(node);
    let config = cluster.nodes[node].config.clone();
    let text = fs::read_to_string(&config).unwrap();
    let lines = text.lines().filter(|line| !line.starts_with("data_dir"));
    let text: String = lines.map(|line| format!("{line}\n")).collect();
    let data = dir.join("data");
    fs::write(
        &config,
        format!("{text}data_dir = \"{}\"\n", data.display()),
    )
    .unwrap();
    cluster.restart(node);
}

#[test]
#[ignore = "slow: real processes"]
fn a_member_without_seeds_and_data_does_not_begin_a_second_ring() {
    let mut cluster = Cluster::start(3, &[]);
    let epoch = |cluster: &Cluster, node| cluster.ring_status(node)["ring_epoch"].as_u64();
    eventually("the ring is decided", PATIENCE, || {
        (0..3).all(|node| epoch(&cluster, node) == Some(1))
    });
    cluster.kill(0);
    cluster.empty(0);
    cluster.restart_with(0, &[("QUORATE_SEEDS", "[]")]);
    eventually("the node votes again", PATIENCE, || {
        epoch(&cluster, 0) == Some(2)
    });
    assert!(!cluster.log(0).contains("two rings"));
}

#[test]
#[ignore = "slow: real processes"]
fn a_node_with_a_full_disk_follows_the_ring() {
    let dir = tempfile::tempdir().unwrap();
    let Some(_mounted) = small_disk(dir.path(), "200m") else {
        return skipped(
            "a_node_with_a_full_disk_follows_the_ring",
            "no file system can be mounted here",
        );
    };
    let mut cluster = Cluster::start(3, &[]);
    eventually("the ring is decided", PATIENCE, || cluster.settled());
    move_data(&mut cluster, 0, dir.path());
    eventually("the node is back", PATIENCE, || cluster.settled());
    let mut zeros = fs::File::create(dir.path().join("zeros")).unwrap();
    let full = std::iter::repeat_with(|| zeros.write_all(&[0; 4_096]))
        .find_map(Result::err)
        .unwrap();
    assert_eq!(full.kind(), ErrorKind::StorageFull);
    let members = |cluster: &Cluster, seen_by| {
        let ring = cluster.ring_status(seen_by);
        let count = ring["nodes"].as_array().map(Vec::len);
        count.filter(|_| ring["change"].is_null())
    };
    cluster.join(1);
    eventually("a node has joined", PATIENCE, || {
        (members(&cluster, 0), members(&cluster, 3)) == (Some(4), Some(4))
    });
    let (text, is_done) = cluster.ask(0, &["ring", "leave"]);
    assert!(is_done, "{text}");
    eventually("another node sees it too", PATIENCE, || {
        members(&cluster, 1) == Some(3)
    });
}

#[test]
#[ignore = "slow: real processes"]
fn a_full_disk_is_named() {
    let dir = tempfile::tempdir().unwrap();
    // Dropped after the cluster, which uses it.
    let Some(_mounted) = small_disk(dir.path(), "1m") else {
        return skipped("a_full_disk_is_named", "no file system can be mounted here");
    };
    let mut cluster = Cluster::start(3, &[]);
    move_data(&mut cluster, 0, dir.path());
    eventually("a full disk is named", 3 * PATIENCE, || {
        let (text, is_well) = cluster.doctor(0);
        !is_well && text.contains("disk: only") && text.contains("make room")
    });
    cluster.kill(0);
}

#[test]
#[ignore = "slow: real processes"]
fn settings_change_under_open_connections() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let mut open = cluster.connect(0);
    let () = open.set("a", "b").unwrap();
    let text = fs::read_to_string(&node.config).unwrap();
    let password = node.config.with_file_name("password");
    let hash = Command::new("sh")
        .args([
            "-c",
            &format!("printf 'swordfish\\n' | {} passwd", built_program()),
        ])
        .output()
        .unwrap();
    fs::write(&password, &hash.stdout).unwrap();
    fs::write(
        &node.config,
        format!(
            "{text}resp_password_file = \"{}\"\nlog = \"debug\"\nn = 2\nresp_level = \"one\"\n",
            password.display()
        )
        .replacen("n = 1\n", "", 1),
    )
    .unwrap();
    signal(node.pid, "-HUP");
    eventually("the password is asked for", PATIENCE, || {
        let asked: redis::RedisResult<()> = connect(&node.resp).set("probe", "c");
        asked.is_err_and(|error| {
            error.to_string().contains("NOAUTH") || error.to_string().contains("Authentication")
        })
    });
    // Clients that are already connected stay logged in, at the new level.
    let read: String = open.get("a").unwrap();
    assert_eq!(read, "b");
    let level: BTreeMap<String, String> =
        redis::cmd("QUORATE").arg("LEVEL").query(&mut open).unwrap();
    assert_eq!(level["read"], "one");
    let log_in = |password: &str| -> redis::RedisResult<()> {
        redis::cmd("AUTH")
            .arg(password)
            .query(&mut connect(&node.resp))
    };
    assert!(log_in("sailfish").is_err());
    assert_eq!(log_in("swordfish"), Ok(()));
    assert!(
        cluster
            .log(0)
            .contains("needs a restart to take effect key=\"n\""),
        "{}",
        cluster.log(0)
    );
    // An invalid file changes nothing.
    fs::write(&node.config, "n = \"many\"\n").unwrap();
    signal(node.pid, "-HUP");
    eventually("it is reported", PATIENCE, || {
        cluster.log(0).contains("nothing was changed")
    });
    assert_eq!(log_in("swordfish"), Ok(()));
    assert_eq!(cluster.metric(0, "quorate_failed_logins_total"), Some(1));
    // The doctor reports both, until the file is as it was.
    eventually("the doctor reports the reloads", PATIENCE, || {
        let (found, _) = cluster.doctor(0);
        found.contains("PROBLEM configuration: the last reload was refused")
            && found.contains("not in effect until a restart: n")
    });
    fs::write(&node.config, text).unwrap();
    signal(node.pid, "-HUP");
    eventually("the configuration is in effect", PATIENCE, || {
        let (found, _) = cluster.ask(0, &["doctor", "--all"]);
        found.contains("in effect as it was last read")
    });
}

#[test]
#[ignore = "slow: real processes"]
fn plain_passwords_and_unusable_files_are_reported() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[0];
    let password = node.config.with_file_name("password");
    let hash = Command::new("sh")
        .args([
            "-c",
            &format!("printf 'swordfish\\n' | {} passwd", built_program()),
        ])
        .output()
        .unwrap();
    fs::write(&password, &hash.stdout).unwrap();
    let text = fs::read_to_string(&node.config).unwrap();
    let password_file = format!("resp_password_file = \"{}\"\n", password.display());
    fs::write(&node.config, text + &password_file).unwrap();
    signal(node.pid, "-HUP");
    let log_in = |password: &str| -> redis::RedisResult<()> {
        redis::cmd("AUTH")
            .arg(password)
            .query(&mut connect(&node.resp))
    };
    eventually("the password is loaded", PATIENCE, || {
        log_in("swordfish").is_ok()
    });
    let mut open = connect(&node.resp);
    let () = redis::cmd("AUTH")
        .arg("swordfish")
        .query(&mut open)
        .unwrap();
    // A plain-text password works, but the doctor recommends a hash.
    fs::write(&password, "swordfish\n").unwrap();
    eventually("a plain password is named", PATIENCE, || {
        cluster.doctor(0).0.contains("holds the password itself")
    });
    assert_eq!(log_in("swordfish"), Ok(()));
    fs::write(&password, &hash.stdout).unwrap();
    eventually("it is good again", PATIENCE, || {
        !cluster.doctor(0).0.contains("holds the password itself")
    });
    eventually("each password is in the log", PATIENCE, || {
        cluster.log(0).matches("loaded a new password").count() == 3
    });
    // With files that cannot be used, SIGHUP changes nothing, and the doctor reports them.
    let good = fs::read_to_string(&node.config).unwrap();
    fs::write(
        &node.config,
        format!("{good}connections_max = 7\nca_file = \"/dev/null\"\n").replacen(
            "ca_file = \"",
            "# \"",
            1,
        ),
    )
    .unwrap();
    signal(node.pid, "-HUP");
    eventually("bad files are named", PATIENCE, || {
        cluster.doctor(0).0.contains("/dev/null")
    });
    let limit: Vec<String> = redis::cmd("CONFIG")
        .arg(&["GET", "maxclients"])
        .query(&mut open)
        .unwrap();
    assert_eq!(limit, ["maxclients", "10000"]);
}

#[test]
#[ignore = "slow: real processes"]
fn why_a_request_failed_can_be_found_out() {
    let cluster = Cluster::start(3, &["w=3", "request_timeout=300ms"]);
    eventually("all nodes are ready", PATIENCE, || cluster.settled());
    cluster.kill(2);
    let mut connection = cluster.connect(0);
    let mut text = String::new();
    // On a busy machine the other home may be late too.
    eventually("the failure is listed", PATIENCE, || {
        assert!(connection.set::<_, _, ()>("secret-key", "value").is_err());
        text = cluster.ask(0, &["slowlog", "--failed"]).0;
        text.contains("NOQUORUM 2 of 3") && text.contains("set")
    });
    assert!(
        !text.contains("secret-key"),
        "keys are shown on request only: {text}"
    );
    eventually("the unreachable node is named", PATIENCE, || {
        let refused: redis::RedisResult<()> = connection.set("secret-key", "value");
        assert!(refused.is_err());
        cluster
            .ask(0, &["slowlog"])
            .0
            .contains("node-2 (unreachable)")
    });
    let (text, is_well) = cluster.doctor(0);
    assert!(!is_well && text.contains("quorate slowlog"), "{text}");
    assert!(
        cluster
            .ask(0, &["slowlog", "--clear"])
            .0
            .contains("entries deleted")
    );
    assert_eq!(
        cluster.ask(0, &["slowlog"]).0,
        "no slow or failed requests\n"
    );
}

#[test]
#[ignore = "slow: real processes"]
fn the_log_is_one_json_object_per_line_on_request() {
    let cluster = Cluster::start(1, &["log_format=json"]);
    let log = cluster.log(0);
    assert!(log.lines().count() > 0);
    for line in log.lines() {
        let event: serde_json::Value = serde_json::from_str(line).unwrap();
        assert!(
            event["level"].is_string() && event["message"].is_string(),
            "{line}"
        );
    }
}

#[test]
#[ignore = "slow: real processes"]
fn completions_and_manual_pages_are_generated() {
    for shell in ["bash", "zsh", "fish"] {
        let output = quorate(&["completions", shell]);
        let text = String::from_utf8(output.stdout).unwrap();
        assert!(
            output.status.success() && text.contains("doctor"),
            "{shell}"
        );
    }
    let dir = tempfile::tempdir().unwrap();
    let man = dir.path().join("man");
    assert!(
        quorate(&["man", "--dir", man.to_str().unwrap()])
            .status
            .success()
    );
    let page = fs::read_to_string(man.join("quorate-ring-status.1")).unwrap();
    assert!(page.contains("quorate ring status"), "{page}");
}

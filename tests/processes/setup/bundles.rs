//! `quorate init`, and nodes that run from its bundles.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use quorate::app::bundle::read_settings;
use redis::Commands;

use super::first_steps::page;
use super::{Started, assert_serves_at_once, command, expect, names};
use crate::common::{PATIENCE, connect, eventually, free_ports};

/// Each machine is a loopback address with a home directory, and `scp` is `cp`.
#[test]
#[ignore = "slow: real processes"]
fn the_steps_of_the_readme_make_a_cluster() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let readme = page("README.md");
    let (_, section) = readme.split_once("## Run on several machines").unwrap();
    let section = section
        .split("\n## ")
        .next()
        .unwrap()
        .replace("10.0.0.", "127.0.0.");
    let (mut hosts, mut nodes) = (Vec::new(), Vec::new());
    for block in section.split("```sh\n").skip(1) {
        let steps = block.lines().take_while(|line| *line != "```");
        let steps: Vec<_> = steps
            .map(|line| line.split('#').next().unwrap().trim())
            .collect();
        let [init, copy, run] = steps[..] else {
            panic!("{steps:?}")
        };
        expect(
            &mut command(dir, init.strip_prefix("quorate ").unwrap()),
            0,
            "quorate run",
        );
        let machines: Vec<_> = init
            .split(' ')
            .filter_map(|word| word.split_once('='))
            .collect();
        for &(name, host) in &machines {
            let adapted = |step: &str| {
                step.replace(machines[0].0, name)
                    .replace(machines[0].1, host)
            };
            let home = dir.join(format!("{host}:"));
            fs::create_dir(&home).unwrap();
            let copy = adapted(copy.strip_prefix("scp ").unwrap());
            expect(
                Command::new("cp").args(copy.split(' ')).current_dir(dir),
                0,
                "",
            );
            fs::remove_dir_all(dir.join("quorate-cluster").join(name)).unwrap();
            let mut run = command(&home, &adapted(run.strip_prefix("quorate ").unwrap()));
            // Other tests keep the processors busy.
            nodes.push(Started::new(
                run.env("QUORATE_BACKGROUND_NICE", "1")
                    .env("QUORATE_PARTITIONS", "256"),
            ));
            hosts.push((host, home));
        }
        eventually("all are members", PATIENCE, || {
            hosts.iter().all(|(_, home)| has_members(home, hosts.len()))
        });
        // The count goes on after the join.
        for (at, (host, _)) in hosts.iter().enumerate().skip(hosts.len() - machines.len()) {
            let count: usize = connect(&format!("{host}:7379"))
                .incr("machines", 1)
                .unwrap();
            assert_eq!(count, at + 1);
        }
    }
    assert_eq!(nodes.len(), 4);
}

/// Regression test: the proxies counted in `birth`, so the members were no majority.
#[test]
#[ignore = "slow: real processes"]
fn bundles_with_proxies_among_the_first_machines_form_a_ring() {
    for flag in ["", "--proxy"] {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path();
        let port = free_ports(6);
        let names = ["m1", "m2", "m3", "app1", "app2", "app3"];
        let machines = names.iter().zip(port + 100..).map(|(name, port)| {
            let flag = if name.starts_with('m') { "" } else { flag };
            format!(" {flag} {name}=127.0.0.1:{port}")
        });
        let init = format!(
            "init --dir . --set partitions=256{}",
            String::from_iter(machines)
        );
        expect(&mut command(dir, &init), 0, "Created");
        let start = |name: &&str| {
            let mut run = command(dir, &format!("run {name}"));
            if name.starts_with('a') && flag.is_empty() {
                run.env("QUORATE_ROLE", "proxy");
            }
            Started::new(&mut run)
        };
        let _nodes = Vec::from_iter(names.iter().map(start));
        eventually("a proxy is ready", PATIENCE, || {
            command(dir, "health --ready --config app3")
                .output()
                .unwrap()
                .status
                .success()
        });
        expect(
            &mut command(dir, "doctor --config app3 --json"),
            0,
            "this node is a proxy",
        );
        assert_eq!(
            connect(&format!("127.0.0.1:{}", port + 5)).incr("visits", 1),
            Ok(1)
        );
    }
}

#[test]
#[ignore = "slow: real processes"]
fn a_node_names_the_seeds_that_do_not_answer_and_udp() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let port = free_ports(3) + 100;
    let [a, b, c] = [0, 1, 2].map(|number| format!("127.0.0.1:{}", port + number));
    // As if a firewall dropped all packets.
    let _silent = [&b, &c].map(|address| std::net::UdpSocket::bind(address).unwrap());
    expect(
        &mut command(dir, &format!("init --dir . a={a} b={b} c={c}")),
        0,
        "Created",
    );
    let _node = Started::new(&mut command(dir, "run a"));
    eventually("it runs", PATIENCE, || {
        command(dir, "health --config a")
            .output()
            .unwrap()
            .status
            .success()
    });
    let advice = format!("UDP gets through: these seeds have never answered: {b}, {c}");
    expect(&mut command(dir, "doctor --config a --json"), 1, &advice);
}

fn has_members(home: &Path, count: usize) -> bool {
    let output = command(home, "ring status --json").output().unwrap();
    let ring: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    let up = ring["nodes"]
        .as_array()
        .into_iter()
        .flatten()
        .filter(|node| node["state"] == "up");
    ring["ready"] == true && ring["change"].is_null() && up.count() == count
}

#[test]
#[ignore = "slow: real processes"]
fn a_single_machine_serves_at_once_and_restarts() {
    let temporary = tempfile::tempdir().unwrap();
    let (dir, port) = (temporary.path(), free_ports(2));
    expect(
        &mut command(
            dir,
            &format!("init --dir . --set n=1 a=localhost:{}", port + 100),
        ),
        0,
        "Created",
    );
    for (port, is_new) in [(port, true), (port + 1, false)] {
        let node = Started::new(&mut command(
            dir,
            &format!("run a/quorate.toml --port {port}"),
        ));
        // After a restart, it waits until its earlier promises have run out.
        eventually("it votes", PATIENCE, || {
            is_new
                || command(dir, "health --ready --config a")
                    .output()
                    .unwrap()
                    .status
                    .success()
        });
        assert_serves_at_once(&format!("127.0.0.1:{port}"));
        eventually("it has its ring", PATIENCE, || {
            command(dir, "health --joined --config a")
                .output()
                .unwrap()
                .status
                .success()
        });
        node.stop();
    }
}

/// As the guide's `proxy.toml`, which leaves the name and the address to `--set`.
#[test]
#[ignore = "slow: real processes"]
fn a_node_is_found_although_its_file_is_incomplete() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let port = free_ports(1);
    for step in ["init --cluster blue", "issue --node-prefix web-"] {
        expect(&mut command(dir, &format!("certs {step}")), 0, "");
    }
    let files =
        "ca_file = 'certs/ca.pem'\ncert_file = 'certs/web-.pem'\nkey_file = 'certs/web-.key'";
    let config = format!("{files}\nn = 1\nhttp_listen = ''\ndata_dir = 'web-data'");
    fs::write(dir.join("web.toml"), config).unwrap();
    let run = format!(
        "run web.toml --port {port} --set node=web-1 --set quic_listen={}",
        port + 100
    );
    let node = Started::new(&mut command(dir, &run));
    assert_serves_at_once(&format!("127.0.0.1:{port}"));
    eventually("it is found by its file", PATIENCE, || {
        let health = command(dir, "health --config web.toml").output();
        health.unwrap().status.success()
    });
    let report = command(dir, "doctor --json").output().unwrap().stdout;
    assert!(
        String::from_utf8(report)
            .unwrap()
            .contains("\"self\":\"web-1\"")
    );
    let export = "export keys.resp --match c --config web.toml";
    expect(&mut command(dir, export), 0, "exported 1 keys");
    node.stop();
}

#[test]
fn a_bundle_has_only_its_own_key_and_needs_no_names() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let init =
        "init --dir . --cluster blue --set partitions=64 a=fd00::1 b=[fd00::1]:7480 c=c.invalid";
    expect(&mut command(dir, init), 0, "scp -rp ./a '[fd00::1]:'");
    expect(&mut command(dir, "certs revoke --node c"), 0, "Revoked");
    expect(
        &mut command(dir, "init --dir . a=fd00::1 d=fd00::4 --set zone=west"),
        0,
        "Added",
    );
    assert_eq!(names(dir), ["a", "b", "c", "certs", "d"]);
    assert_eq!(
        names(&dir.join("d")),
        ["ca.crl", "ca.pem", "node.key", "node.pem", "quorate.toml"]
    );
    let read = |path| fs::read(dir.join(path)).unwrap();
    assert_ne!(read("d/node.key"), read("certs/ca.key"));
    assert_eq!(read("d/ca.crl"), read("certs/ca.crl"));
    for private in ["d", "d/node.key", "certs", "certs/ca.key"] {
        assert_eq!(
            dir.join(private).metadata().unwrap().permissions().mode() & 0o077,
            0
        );
    }

    let load = |name| {
        read_settings(Some(&dir.join(name)), Vec::new())
            .unwrap()
            .settings
    };
    let (second, added) = (load("b"), load("d"));
    assert_eq!(
        (second.resp_listen.all()[0].port(), second.birth.len()),
        (7380, 3)
    );
    assert_eq!(
        [
            added.cluster.as_str(),
            added.node.as_str(),
            added.zone.as_str()
        ],
        ["blue", "d", "west"]
    );
    assert_eq!(
        (added.partitions, added.join_only, added.data_dir),
        (64, true, dir.join("d/data"))
    );
    expect(&mut command(dir, "config check d"), 0, "is good");
    expect(
        &mut command(dir, "config check d --set cluster=quorate"),
        78,
        "of cluster `blue`",
    );

    // As systemd passes them with `LoadCredential=`.
    fs::write(dir.join("unit.toml"), "data_dir = \"state\"").unwrap();
    expect(
        command(dir, "config check unit.toml").env("CREDENTIALS_DIRECTORY", dir.join("d")),
        0,
        "is good",
    );
    fs::remove_file(dir.join("d/node.pem")).unwrap();
    expect(&mut command(dir, "run d"), 78, "cannot read d/node.pem");
}

#[test]
fn init_writes_nothing_if_anything_is_wrong() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let refused = |args: &str, code, why| {
        expect(
            &mut command(dir, &format!("init --dir . a=10.0.0.1 {args}")),
            code,
            why,
        );
    };
    for (args, code, why) in [
        ("b", 2, "NAME=ADDRESS"),
        ("b/c=10.0.0.2", 2, "a name has"),
        ("..=10.0.0.2", 2, "cannot begin"),
        ("certs=10.0.0.2", 2, "reserved"),
        ("b=7480", 2, "is missing"),
        ("b=10.0.0.256", 2, "four numbers"),
        ("b=0.0.0.0", 2, "cannot connect"),
        ("b=10.0.0.2:0", 2, "port"),
        ("b=fd00::2:7479", 2, "brackets"),
        ("", 1, "--set n=1"),
        ("A=10.0.0.2", 1, "same name"),
        ("b=10.0.0.1:7479", 1, "same address"),
        ("b=localhost", 1, "loopback"),
        ("b=fd00::2", 1, "IPv6 for all"),
        ("b=10.0.0.1:7679", 1, "both listen"),
        ("b=10.0.0.2 --set node=x", 1, "cannot change node"),
        ("b=10.0.0.2 --set r=9", 78, "r = 9"),
    ] {
        refused(args, code, why);
    }
    fs::write(dir.join("taken"), "").unwrap();
    refused("taken=10.0.0.9", 1, "not overwritten");
    assert_eq!(names(dir), ["taken"]);

    expect(
        &mut command(dir, "init --dir . a=10.0.0.1 b=10.0.0.2"),
        0,
        "Created",
    );
    let state = || {
        (
            names(dir),
            names(&dir.join("certs")),
            ["a/node.key", "certs/machines.json"].map(|file| fs::read(dir.join(file)).unwrap()),
        )
    };
    let before = state();
    refused("b=10.0.0.2", 1, "already");
    refused("b=10.0.0.3", 1, "same name");
    refused("c=10.0.0.3 taken=10.0.0.9", 1, "not overwritten");
    refused("c=10.0.0.3 --cluster other", 1, "holds the cluster");
    refused("c=10.0.0.3 --set n=5", 1, "cannot change");
    assert_eq!(state(), before);
}

#[test]
fn machines_are_replaced_and_removed() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let init = |args: &str, code, part| {
        expect(
            &mut command(dir, &format!("init --dir . {args}")),
            code,
            part,
        );
    };
    let read = |path: &str| fs::read_to_string(dir.join(path)).unwrap();
    init(
        "a=10.0.0.1 b=10.0.0.2 c=10.0.0.3 --set persist=shutdown",
        0,
        "Created",
    );
    let old = read("c/node.pem");
    init("c=10.0.0.9", 1, "--replace");
    init("--replace d=10.0.0.9", 1, "no machine d");
    init("--replace c=10.0.0.2", 1, "same address");
    init(
        "--replace c=10.0.0.9",
        0,
        "quorate certs revoke --dir ./certs ./certs/c.old-1.pem",
    );
    assert_eq!(
        [read("c.old-1/node.pem"), read("certs/c.old-1.pem")],
        [old.as_str(); 2]
    );
    expect(
        &mut command(dir, "certs revoke --dir ./certs ./certs/c.old-1.pem"),
        0,
        "Revoked",
    );
    init("--replace c=10.0.0.9", 0, "c.old-2.pem");
    expect(
        &mut command(dir, "config check c --set data_dir=."),
        0,
        "is good",
    );
    let config = read("c/quorate.toml");
    assert!(
        ["10.0.0.9", "join_only = true", "shutdown"]
            .iter()
            .all(|part| config.contains(part)),
        "{config}"
    );

    init("--remove c", 0, "quorate ring remove c");
    init("--remove c", 1, "no machine c");
    init("--remove a --remove b", 1, "needs a machine");
    init("d=10.0.0.4", 0, "Added");
    let config = read("d/quorate.toml");
    assert!(
        config.contains("10.0.0.2") && !config.contains("10.0.0.9") && !config.contains("10.0.0.3"),
        "{config}"
    );
}

#[test]
fn files_are_found_beside_the_configuration_and_all_are_checked() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let init =
        "init --dir . a=10.0.0.1 b=10.0.0.2 --set acl_file=users.acl --set discovery_file=nodes";
    expect(&mut command(dir, init), 0, "Created");
    let check = |code, part| expect(&mut command(dir, "config check a"), code, part);
    let write = |path: &str, text: &str| {
        fs::write(dir.join(path), text).unwrap();
        fs::set_permissions(dir.join(path), fs::Permissions::from_mode(0o644)).unwrap();
    };
    check(78, "(acl_file)");
    expect(
        &mut command(dir, "doctor --config a"),
        1,
        "PROBLEM configuration: cannot use users.acl",
    );
    write("a/users.acl", "user shop on >secret ~* +@all");
    check(78, "(discovery_file)");
    write("a/nodes", "10.0.0.1:7479\r\nhttp://b\r\n");
    check(78, "line 2 of discovery_file");
    write(
        "a/nodes",
        "\u{feff}10.0.0.1 # without a port\r\ncache-2:7480\r\n",
    );
    check(
        0,
        "warning: every user of this machine can read the passwords",
    );
    // A path that leads somewhere from the working directory keeps its meaning.
    write("users.acl", "wrong");
    check(78, "cannot use users.acl");
}

#[test]
#[ignore = "slow: real processes"]
fn every_subcommand_names_a_node_in_the_same_ways() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let port = free_ports(1);
    expect(
        &mut command(dir, &format!("init --set n=1 a=localhost:{}", port + 100)),
        0,
        "Created",
    );
    let node = Started::new(&mut command(dir, "run quorate-cluster/a"));
    assert_serves_at_once(&format!("127.0.0.1:{port}"));
    expect(&mut command(dir, "get c"), 0, "5");
    for name in [
        format!("--port {port}"),
        format!("--node localhost:{port}"),
        "--config quorate-cluster/a".to_owned(),
        "--socket quorate-cluster/a/data/admin.sock".to_owned(),
    ] {
        let mut commands = vec![
            ("get c", "5"),
            ("ring status", "quorate"),
            ("export keys.resp --match c", "exported 1 keys"),
            ("import keys.resp", "imported 1 keys"),
        ];
        commands
            .extend(cfg!(feature = "bench").then_some(("bench --duration 100ms --keys 10", "GET")));
        for (args, part) in commands {
            expect(&mut command(dir, &format!("{args} {name}")), 0, part);
        }
    }
    expect(
        &mut command(dir, &format!("get c --node redis://127.0.0.1:{port}")),
        0,
        "5",
    );
    expect(
        &mut command(dir, &format!("get c --node 127.0.0.2:{port}")),
        1,
        "--connect",
    );
    node.stop();
}

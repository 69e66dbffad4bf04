//! `quorate init`, and nodes that run from its bundles.

use std::fs;
use std::path::Path;
use std::process::Command;

use redis::Commands;
use support::setup::{command, expect};
use support::{PATIENCE, connect, eventually, free_ports};

use super::first_steps::page;
use super::{Started, assert_serves_at_once};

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
            &format!("run a/quorate.toml --port {port} --set persist=off"),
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

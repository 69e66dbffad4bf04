//! `quorate init`, and nodes that run from its bundles.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use quorate::app::bundle::read_settings;
use support::setup::{command, expect, names};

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

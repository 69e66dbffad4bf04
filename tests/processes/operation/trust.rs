//! Certificates that are replaced, expire and are revoked while nodes serve.

use std::fs;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use support::{
    Clients, Cluster, LOAD_TIMEOUT, PATIENCE, built_program, eventually, faketime_library, quorate,
    remove_faketime_files, signal, skipped,
};

fn issue(cluster: &Cluster, authority: &Path, node: usize) {
    let (authority, certs) = (authority.to_str().unwrap(), cluster.certs());
    let name = format!("node-{node}");
    let issued = quorate(&[
        "certs",
        "issue",
        "--force",
        "--node",
        &name,
        "--dir",
        authority,
        "--out",
        certs.to_str().unwrap(),
    ]);
    assert!(issued.status.success(), "{issued:?}");
}

fn reload(cluster: &Cluster) {
    cluster
        .nodes
        .iter()
        .for_each(|node| signal(node.pid, "-HUP"));
}

/// How often each node has loaded new certificates.
fn reloads(cluster: &Cluster) -> Vec<u64> {
    let name = "quorate_certificate_reloads_total";
    (0..3)
        .map(|node| cluster.metric(node, name).unwrap_or(0))
        .collect()
}

fn addresses(cluster: &Cluster, nodes: &[usize]) -> Vec<String> {
    nodes
        .iter()
        .map(|&n| cluster.nodes[n].resp.clone())
        .collect()
}

#[test]
#[ignore = "slow: real processes"]
fn certificates_and_authorities_change_without_a_failed_request() {
    let cluster = Cluster::start_for_load(3, &[LOAD_TIMEOUT]);
    eventually("all nodes are ready", PATIENCE, || cluster.settled());
    let clients = Clients::start(&addresses(&cluster, &[0, 1, 2]), 50);
    clients.go_on(2_000);
    let certs = cluster.certs();

    // New certificates, loaded because the files have changed.
    (0..3).for_each(|node| issue(&cluster, &certs, node));
    eventually("the files are loaded", PATIENCE, || {
        reloads(&cluster) == [1; 3]
    });
    clients.go_on(2_000);

    // Another authority, in three steps, by SIGHUP.
    let other = tempfile::tempdir().unwrap();
    let dir = other.path().to_str().unwrap();
    assert!(
        quorate(&["certs", "init", "--cluster", "dev", "--dir", dir])
            .status
            .success()
    );
    let (old, new) = (
        fs::read_to_string(certs.join("ca.pem")).unwrap(),
        fs::read_to_string(other.path().join("ca.pem")).unwrap(),
    );
    fs::write(certs.join("ca.pem"), format!("{old}{new}")).unwrap();
    reload(&cluster);
    eventually("both are trusted", PATIENCE, || reloads(&cluster) == [2; 3]);
    clients.go_on(2_000);
    (0..3).for_each(|node| issue(&cluster, other.path(), node));
    reload(&cluster);
    eventually("all nodes use the new ones", PATIENCE, || {
        reloads(&cluster).iter().all(|count| *count >= 3)
    });
    // Connections with the old certificates are replaced by new ones, and closed later.
    let outdated = |node| cluster.metric(node, "quorate_peer_connections_outdated");
    eventually("no old connection is left", PATIENCE, || {
        (0..3).all(|node| outdated(node) == Some(0))
    });
    clients.go_on(2_000);
    fs::write(certs.join("ca.pem"), new).unwrap();
    reload(&cluster);
    let before = reloads(&cluster);
    eventually("the old one is not trusted", PATIENCE, || {
        reloads(&cluster)
            .iter()
            .zip(&before)
            .all(|(now, before)| now > before || *now >= 4)
    });
    clients.go_on(2_000);
    let (done, failed) = clients.finish();
    assert!(
        failed.is_empty(),
        "{} of {done} failed: {failed:#?}",
        failed.len()
    );
    assert!(!cluster.log(0).contains("no longer trusted"));
    for node in 0..3 {
        assert_eq!(cluster.reachable(node), [true; 3], "node {node}");
    }
}

#[test]
#[ignore = "slow: real processes"]
fn a_revoked_node_is_disconnected_and_unusable_files_change_nothing() {
    let cluster = Cluster::start_for_load(3, &[LOAD_TIMEOUT]);
    eventually("all nodes are ready", PATIENCE, || cluster.settled());
    let certs = cluster.certs();
    // Files that cannot be used change nothing, and are reported.
    let key = fs::read(certs.join("node-1.key")).unwrap();
    fs::write(certs.join("node-1.key"), "no key").unwrap();
    eventually("it is reported", PATIENCE, || {
        cluster.doctor(1).0.contains("cannot be used")
    });
    assert_eq!(cluster.reachable(1), [true; 3]);
    fs::write(certs.join("node-1.key"), key).unwrap();
    eventually("all is well again", PATIENCE, || cluster.doctor(1).1);

    // Other errors must not keep a revocation from taking effect: node 0 has an invalid password file from here
    // on.
    let list = certs.join("ca.crl");
    let dir = certs.to_str().unwrap();
    assert!(quorate(&["certs", "revoke", "--dir", dir]).status.success());
    let password = certs.join("password");
    let hash = Command::new("sh")
        .args(["-c", &format!("echo x | {} passwd", built_program())])
        .output()
        .unwrap();
    fs::write(&password, hash.stdout).unwrap();
    for node in [0, 1] {
        let config = &cluster.nodes[node].config;
        let mut text = fs::read_to_string(config).unwrap();
        text.push_str(&format!("crl_file = \"{}\"\n", list.display()));
        if node == 0 {
            text.push_str(&format!(
                "resp_password_file = \"{}\"\n",
                password.display()
            ));
        }
        fs::write(config, text).unwrap();
    }
    let clients = Clients::start(&addresses(&cluster, &[0, 1]), 50);
    for node in [0, 1] {
        signal(cluster.nodes[node].pid, "-HUP");
        eventually("the list is read", PATIENCE, || {
            cluster.log(node).contains("key=\"crl_file\"")
        });
    }
    fs::write(&password, "").unwrap();
    clients.go_on(1_000);
    let node_2 = certs.join("node-2.pem");
    let revoked = quorate(&["certs", "revoke", node_2.to_str().unwrap(), "--dir", dir]);
    assert!(revoked.status.success(), "{revoked:?}");
    eventually("it is disconnected", PATIENCE, || {
        cluster.reachable(0) == [true, true, false] && cluster.reachable(1) == [true, true, false]
    });
    assert!(
        cluster
            .log(0)
            .contains("disconnected: its certificate is no longer trusted"),
        "{}",
        cluster.log(0)
    );
    assert_eq!(cluster.metric(0, "quorate_certificates_revoked"), Some(1));
    clients.go_on(1_000);
    // It keeps trying to connect, and is refused each time. The log has its name.
    eventually("it is refused", PATIENCE, || {
        cluster
            .log(0)
            .contains("quorate://dev/node/node-2 is refused: it has been revoked")
    });
    assert_eq!(cluster.reachable(0), [true, true, false]);
    let (done, failed) = clients.finish();
    assert!(
        failed.is_empty(),
        "{} of {done} failed: {failed:#?}",
        failed.len()
    );
    // A new certificate of the same name lets it in again.
    issue(&cluster, &certs, 2);
    eventually("it is back", PATIENCE, || cluster.reachable(0) == [true; 3]);
}

/// Runs the program with a clock in the past. `None`: libfaketime is not installed.
///
/// Not through the program `faketime`: that fails if a killed process with the same ID has left its shared memory.
fn at(offset: &str, args: &[&str]) -> Option<Output> {
    let mut program = Command::new(built_program());
    program.env("LD_PRELOAD", faketime_library()?);
    let program = program.env("FAKETIME", offset).args(args);
    let piped = program.stdout(Stdio::piped()).stderr(Stdio::piped());
    let child = piped.spawn().unwrap();
    let pid = child.id();
    let output = child.wait_with_output().unwrap();
    remove_faketime_files(pid);
    Some(output)
}

#[test]
#[ignore = "slow: real processes"]
fn certificates_that_expire_soon_or_have_expired_are_reported_everywhere() {
    let cluster = Cluster::start(3, &[]);
    eventually("all nodes are ready", PATIENCE, || cluster.settled());
    let certs = cluster.certs();
    let dir = certs.to_str().unwrap();
    let soon = [
        "certs", "issue", "--force", "--node", "node-1", "--dir", dir, "--days", "100",
    ];
    let Some(issued) = at("-90d", &soon) else {
        return skipped("expiring certificates", "libfaketime is not installed");
    };
    assert!(issued.status.success(), "{issued:?}");
    // By the node itself and by the others.
    for node in 0..3 {
        eventually("the remaining days are reported", PATIENCE, || {
            let (text, is_well) = cluster.doctor(node);
            !is_well
                && text.contains("9 days are left")
                && text.contains("certs issue --node node-1")
        });
    }
    eventually("it is in the log", PATIENCE, || {
        cluster
            .log(0)
            .contains("the certificate of node-1 expires on")
    });
    assert!(cluster.ask(2, &["ring", "status"]).0.contains(" 9d "));

    let expired = [
        "certs", "issue", "--force", "--node", "node-2", "--dir", dir, "--days", "1",
    ];
    let Some(issued) = at("-86390s", &expired) else {
        return skipped("expired certificates", "libfaketime is not installed");
    };
    assert!(issued.status.success(), "{issued:?}");
    for node in 0..3 {
        eventually("the expiry is reported", PATIENCE, || {
            cluster.ask(node, &["ring", "status"]).0.contains("EXPIRED")
                && cluster.doctor(node).0.contains("node-2")
                && cluster.doctor(node).0.contains("expired on")
        });
        eventually("it is in the log", PATIENCE, || {
            cluster.log(node).contains("expired on")
        });
    }
    // Open connections continue after the expiry, so nothing has failed yet. But the node cannot restart, and says
    // why.
    assert_eq!(cluster.reachable(0), [true; 3]);
    let config = cluster.nodes[2].config.to_str().unwrap();
    cluster.kill(2);
    let refused = quorate(&["run", "--config", config]);
    assert_eq!(refused.status.code(), Some(78));
    let text = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(text.contains("node-2.pem expired on"), "{text}");
}

/// Copies the authority's certificate, and certificates with their keys.
fn copy_all(from: &Path, to: &Path, names: &[&str]) {
    let of_name = |name: &&str| [format!("{name}.pem"), format!("{name}.key")];
    let files = names.iter().flat_map(of_name);
    for file in files.chain(["ca.pem".to_owned()]) {
        fs::copy(from.join(&file), to.join(&file)).unwrap();
    }
}

#[test]
#[ignore = "slow: real processes"]
fn only_admins_can_run_commands_from_another_machine() {
    let cluster = Cluster::start(3, &[]);
    let certs = cluster.certs();
    let dir = certs.to_str().unwrap();
    let admin = quorate(&["certs", "issue", "--admin", "ops", "--dir", dir]);
    assert!(admin.status.success());
    let client = quorate(&["certs", "issue", "--client", "shop", "--dir", dir]);
    assert!(client.status.success());
    let address = cluster.ring_status(0)["nodes"][1]["quic"]
        .as_str()
        .unwrap()
        .to_owned();
    // This directory has no revocation list, so it is the node that refuses.
    let elsewhere = tempfile::tempdir().unwrap();
    copy_all(&certs, elsewhere.path(), &["ops", "shop", "node-0"]);
    let kept = elsewhere.path().to_str().unwrap();
    let ask = |name: &str| {
        let args = [
            "ring",
            "status",
            "--json",
            "--connect",
            &address,
            "--certs",
            kept,
            "--as",
            name,
        ];
        let output = quorate(&args);
        let text = [output.stdout, output.stderr].concat();
        (
            String::from_utf8_lossy(&text).into_owned(),
            output.status.code(),
        )
    };
    let (text, code) = ask("ops");
    assert!(
        text.contains("\"self\":\"node-1\"") && code == Some(0),
        "{text}"
    );
    for name in ["shop", "node-0"] {
        let (text, code) = ask(name);
        assert!(
            text.contains("is not an admin") && code == Some(1),
            "{name}: {text}"
        );
    }
    // Until its certificate is revoked.
    let ops = certs.join("ops.pem");
    let revoked = quorate(&["certs", "revoke", ops.to_str().unwrap(), "--dir", dir]);
    assert!(revoked.status.success());
    let config = &cluster.nodes[1].config;
    let text = fs::read_to_string(config).unwrap();
    let list = certs.join("ca.crl");
    fs::write(config, format!("{text}crl_file = \"{}\"\n", list.display())).unwrap();
    signal(cluster.nodes[1].pid, "-HUP");
    eventually("it is refused", PATIENCE, || {
        let (text, code) = ask("ops");
        code == Some(1) && text.contains("has been revoked")
    });
    let (text, code) = ask("nobody");
    assert!(
        text.contains("certs issue --admin") && code == Some(1),
        "{text}"
    );
}

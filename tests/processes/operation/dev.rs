//! `quorate dev`, and how other commands find its nodes.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use support::dev::Dev;
use support::{
    Cluster, PATIENCE, connect, eventually, free_ports, program, quorate, signal, skipped,
};

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Some files that `quorate dev` writes only once, with their contents.
fn written(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut found = Vec::new();
    for name in ["cluster.json", "certs/ca.pem", "certs/node-0.key"] {
        found.push((name.into(), fs::read(dir.join(name)).unwrap()));
    }
    found.push((
        "node-1/quorate.toml".into(),
        fs::read(dir.join("node-1/quorate.toml")).unwrap(),
    ));
    found
}

#[test]
#[ignore = "slow: real processes"]
fn a_second_dev_cluster_in_the_same_directory_is_refused() {
    let dev = Dev::start();
    let resp = dev.node(0)["resp"].as_str().unwrap().to_owned();
    let () = redis::cmd("SET")
        .arg(&["a", "b"])
        .query(&mut connect(&resp))
        .unwrap();
    let files = dev.dir.path().join("quorate-dev");
    let before = written(&files);
    let second = Dev::command(dev.dir.path(), free_ports(2), &[])
        .output()
        .unwrap();
    let error = text(&second.stderr);
    assert_eq!(second.status.code(), Some(1), "{error}");
    assert_eq!(text(&second.stdout), "");
    assert_eq!(error.lines().count(), 1, "{error}");
    assert!(
        error.contains(&format!("process {}", dev.child.id())),
        "{error}"
    );
    // The first cluster is not affected.
    assert!(written(&files) == before, "its files have changed");
    assert!(!fs::read(files.join("node-0/log")).unwrap().is_empty());
    let value: String = redis::cmd("GET")
        .arg("a")
        .query(&mut connect(&resp))
        .unwrap();
    assert_eq!(value, "b");
}

#[test]
#[ignore = "slow: real processes"]
fn nodes_that_are_still_running_after_dev_was_killed_are_reported() {
    let mut dev = Dev::start();
    let pids = [dev.pid(0), dev.pid(1)];
    signal(dev.child.id(), "-KILL");
    dev.child.wait().unwrap();
    let second = Dev::command(dev.dir.path(), free_ports(2), &[])
        .output()
        .unwrap();
    let error = text(&second.stderr);
    assert_eq!(second.status.code(), Some(1), "{error}");
    for pid in pids {
        assert!(error.contains(&pid.to_string()), "{error}");
        signal(pid, "-KILL");
    }
}

#[test]
#[ignore = "slow: real processes"]
fn a_node_that_ends_is_reported_with_the_command_that_starts_it() {
    let dev = Dev::start();
    let pid = dev.pid(1);
    signal(pid, "-KILL");
    eventually("it is reported", PATIENCE, || {
        dev.errors().contains("run --config")
    });
    let errors = dev.errors();
    assert!(
        errors.contains("node-1 ended") && errors.contains("SIGKILL"),
        "{errors}"
    );
    assert!(
        !Path::new(&format!("/proc/{pid}")).exists(),
        "it is a zombie"
    );
    let command = errors.lines().last().unwrap();
    let mut again = Command::new("sh")
        .args(["-c", &format!("exec {command}")])
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let socket = dev.node(1)["socket"].as_str().unwrap().to_owned();
    eventually("it is back", PATIENCE, || {
        dev.ask(&["health", "--ready", "--socket", &socket])
            .status
            .success()
    });
    signal(again.id(), "-KILL");
    again.wait().unwrap();
}

#[test]
#[ignore = "slow: real processes"]
fn wrong_settings_leave_nothing_behind() {
    let dir = tempfile::tempdir().unwrap();
    let refused = Dev::command(dir.path(), free_ports(2), &["--set", "foo=1"])
        .output()
        .unwrap();
    let error = text(&refused.stderr);
    assert!(error.contains("there is no key `foo`"), "{error}");
    assert_eq!(refused.status.code(), Some(78), "{error}");
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
}

#[test]
#[ignore = "slow: real processes"]
fn a_directory_with_something_else_in_it_is_left_alone() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("letter"), "dear").unwrap();
    let refused = Dev::command(dir.path(), free_ports(2), &["--dir", "."])
        .output()
        .unwrap();
    assert_eq!(refused.status.code(), Some(1));
    assert!(text(&refused.stderr).contains("choose another --dir"));
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
}

#[test]
#[ignore = "slow: real processes"]
fn commands_find_the_socket() {
    let mut dev = Dev::start();
    let found = |output: &Output| {
        let status: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        status["self"].as_str().unwrap().to_owned()
    };
    let status = ["ring", "status", "--json"];
    assert_eq!(found(&dev.ask(&status)), "node-0");
    let by_variable = |socket: &str| {
        let mut command = program();
        command.args(status).current_dir(dev.dir.path());
        command.env("QUORATE_SOCKET", socket).output().unwrap()
    };
    assert_eq!(
        found(&by_variable("quorate-dev/node-1/admin.sock")),
        "node-1"
    );
    // No other node is used instead.
    let refused = by_variable("elsewhere.sock");
    assert!(text(&refused.stderr).contains("elsewhere.sock"));
    assert_eq!(refused.status.code(), Some(1));
    let doctor = [
        "doctor",
        "--json",
        "--config",
        "quorate-dev/node-1/quorate.toml",
    ];
    assert!(text(&dev.ask(&doctor).stdout).contains(r#":"node-1""#));

    // A killed node leaves its socket behind.
    signal(dev.pid(0), "-KILL");
    eventually("it has ended", PATIENCE, || {
        dev.errors().contains("node-0 ended")
    });
    assert_eq!(found(&dev.ask(&status)), "node-1");

    signal(dev.child.id(), "-TERM");
    assert_eq!(dev.child.wait().unwrap().code(), Some(0));
    // No socket is left behind.
    let socket = dev.dir.path().join("quorate-dev/node-0/admin.sock");
    assert!(!socket.exists());
}

/// Runs a node with its configuration file and additional settings. Returns its exit code and its errors.
fn run_with(config: &Path, more: &[&str]) -> (Option<i32>, String) {
    let mut command = program();
    command.args(["run", "--config"]).arg(config);
    more.iter()
        .for_each(|setting| _ = command.args(["--set", setting]));
    let output = command.output().unwrap();
    (output.status.code(), text(&output.stderr))
}

#[test]
#[ignore = "slow: real processes"]
fn startup_errors_are_reported_once_and_have_different_exit_codes() {
    let cluster = Cluster::start(1, &[]);
    let config = &cluster.nodes[0].config;
    let (code, output) = run_with(config, &["admin_socket=/tmp/none/s", "log=error"]);
    assert_eq!(code, Some(78), "{output}");
    assert_eq!(output.matches("/tmp/none").count(), 1, "{output}");
    // Its address is in use. That may be temporary, so the exit code is another one.
    let (code, output) = run_with(config, &["log=error"]);
    assert_eq!(code, Some(1), "{output}");
    assert_eq!(output.lines().count(), 1, "{output}");
    let (code, output) = run_with(config, &["log=error", "log_format=json"]);
    assert_eq!(code, Some(1), "{output}");
    let event: serde_json::Value = serde_json::from_str(&output).unwrap();
    assert_eq!(event["level"], "ERROR");
    let wrong = ["log_format=json", "data_dir=/dev/null/data"];
    let (code, output) = run_with(config, &wrong);
    assert_eq!(code, Some(78), "{output}");
    assert_eq!(output.matches("/dev/null/data").count(), 1, "{output}");
    for wrong in ["n=0", "key_file=/dev/null", "data_dir=/dev/null/data"] {
        let (code, output) = run_with(config, &[wrong]);
        assert_eq!(code, Some(78), "{wrong}: {output}");
    }
}

#[test]
#[ignore = "slow: real processes"]
fn config_check_checks_files_and_directories() {
    let cluster = Cluster::start(1, &[]);
    let config = cluster.nodes[0].config.to_str().unwrap().to_owned();
    let check = |more: &[&str]| {
        let mut command = program();
        let output = command
            .args(["config", "check", &config])
            .args(more)
            .output()
            .unwrap();
        (
            output.status.code(),
            text(&output.stdout) + &text(&output.stderr),
        )
    };
    let (code, output) = check(&[]);
    assert_eq!(code, Some(0), "{output}");
    assert!(
        output.contains("is good") && output.contains("not checked: whether the addresses"),
        "{output}"
    );
    let key = cluster.certs().join("node-0.key");
    let others_may_read = cluster.certs().join("open.key");
    fs::copy(&key, &others_may_read).unwrap();
    let mode = std::os::unix::fs::PermissionsExt::from_mode(0o644);
    fs::set_permissions(&others_may_read, mode).unwrap();
    let open_key = format!("key_file={}", others_may_read.display());
    let wrong = [
        "--set",
        &open_key,
        "--set",
        "data_dir=/dev/null/data",
        "--set",
        "resp_password_file=/nonexistent/password",
    ];
    let (code, output) = check(&wrong);
    assert_eq!(code, Some(78), "{output}");
    for named in ["chmod 600", "/dev/null/data", "/nonexistent/password"] {
        assert!(output.contains(named), "{named} in {output}");
    }
    // For a configuration file for another machine.
    let (code, output) = check(&[&wrong[..], &["--settings-only"]].concat());
    assert_eq!(code, Some(0), "{output}");
    assert!(output.contains("(--settings-only)"), "{output}");
}

/// docs/reference/certificates.md describes what a certificate must contain.
#[test]
#[ignore = "slow: real processes"]
fn certificates_of_other_tools_are_taken() {
    let dir = tempfile::tempdir().unwrap();
    let script = r#"set -e
        openssl req -x509 -newkey rsa:2048 -noenc -keyout ca.key -out ca.pem -days 2 -subj /CN=other
        openssl req -newkey rsa:2048 -noenc -keyout node.key -out node.csr -subj /CN=ignored
        printf '%s\n' 'subjectAltName = DNS:a.example, URI:quorate://blue/node/a' \
            'keyUsage = digitalSignature' 'extendedKeyUsage = serverAuth, clientAuth' \
            'basicConstraints = CA:FALSE' > extensions
        openssl x509 -req -in node.csr -CA ca.pem -CAkey ca.key -CAcreateserial -days 1 \
            -extfile extensions -out node.pem
        chmod 600 node.key"#;
    let made = Command::new("sh")
        .args(["-c", script])
        .current_dir(dir.path())
        .output()
        .unwrap();
    if !made.status.success() {
        let why = "openssl 3 is not installed";
        return skipped("certificates_of_other_tools_are_taken", why);
    }
    let file = |name: &str| dir.path().join(name).display().to_string();
    let config = file("quorate.toml");
    let check = |cluster: &str| {
        let text = format!(
            "cluster = \"{cluster}\"\nnode = \"a\"\ndata_dir = \"{}\"\nca_file = \"{}\"\n\
             cert_file = \"{}\"\nkey_file = \"{}\"\n",
            file("data"),
            file("ca.pem"),
            file("node.pem"),
            file("node.key")
        );
        fs::write(&config, text).unwrap();
        quorate(&["config", "check", "--config", &config])
    };
    let good = check("blue");
    assert!(good.status.success(), "{}", text(&good.stderr));
    let other = check("green");
    assert!(text(&other.stderr).contains("`blue`"));
    assert_eq!(other.status.code(), Some(78));
}

#[test]
#[ignore = "slow: real processes"]
fn nodes_that_form_no_ring_are_not_called_ready() {
    let dir = tempfile::tempdir().unwrap();
    let mut command = Dev::command(dir.path(), free_ports(2), &["--set=join_only=true"]);
    let child = command.stdout(Stdio::piped()).spawn().unwrap();
    let mut dev = Dev { child, dir };
    let mut lines = BufReader::new(dev.child.stdout.take().unwrap()).lines();
    assert!(lines.all(|line| line.unwrap() != "ready"));
    assert_eq!(dev.child.wait().unwrap().code(), Some(1));
}

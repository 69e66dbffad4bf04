//! Clients and frameworks as applications use them: see `tests/clients`. The tests are skipped if their libraries
//! are not installed. `tests/clients/install` installs them.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use support::{Cluster, skipped};

use crate::deployed::{Deployed, MEMBER, OTHER_PROXY, PROXY};

/// The Python interpreter with the libraries. `None`: they are not installed.
pub(crate) fn python() -> Option<PathBuf> {
    let python = root().join("target/clients/venv/bin/python");
    let mut import = Command::new(&python);
    import.args([
        "-c",
        "import redis, django_redis, flask_caching, limits, celery",
    ]);
    let has_all = import.stderr(Stdio::null()).status();
    has_all
        .is_ok_and(|status| status.success())
        .then_some(python)
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// Starts a program of `tests/clients`.
pub(crate) fn start(python: &Path, program: &str, args: &[String]) -> Child {
    let program = root().join("tests/clients").join(program);
    let mut command = Command::new(python);
    command.arg(program).args(args);
    command.stdout(Stdio::piped()).spawn().unwrap()
}

fn host_and_port(cluster: &Cluster, node: usize) -> Vec<String> {
    let (host, port) = cluster.nodes[node].resp.split_once(':').unwrap();
    vec![host.to_owned(), port.to_owned()]
}

#[test]
#[ignore = "slow: real processes"]
fn python_frameworks_run_unchanged() {
    let Some(python) = python() else {
        return skipped(
            "python_frameworks_run_unchanged",
            "no Python libraries: run tests/clients/install",
        );
    };
    for node in [PROXY, MEMBER] {
        let cluster = Deployed::shared();
        let running = start(&python, "frameworks.py", &host_and_port(&cluster, node));
        let output = running.wait_with_output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        println!("{text}");
        assert!(output.status.success() && text.contains("21 of Python"));
    }
}

#[test]
#[ignore = "slow: real processes"]
fn the_cache_of_redis_py_sees_writes_through_other_nodes() {
    let Some(python) = python() else {
        return skipped(
            "caching.py",
            "no Python libraries: run tests/clients/install",
        );
    };
    for nodes in [[PROXY, MEMBER], [MEMBER, OTHER_PROXY]] {
        let cluster = Deployed::shared();
        let addresses = nodes.map(|node| cluster.nodes[node].resp.clone());
        assert!(
            start(&python, "caching.py", &addresses)
                .wait()
                .unwrap()
                .success()
        );
    }
}

#[test]
#[ignore = "slow: real processes"]
fn node_frameworks_run_unchanged() {
    run_node("frameworks.mjs", "rate-limit-redis", "12 of Node");
}

#[test]
#[ignore = "slow: real processes"]
fn cache_handlers_of_next_js_run_unchanged() {
    run_node("next/handlers.mjs", "@neshca/cache-handler", "2 of Next.js");
}

/// Runs a program with the libraries beside it, against two nodes.
fn run_node(source: &str, library: &str, done: &str) {
    // Node searches for modules next to the program.
    let program = root().join("target/clients").join(source);
    let modules = program.parent().unwrap().join("node_modules");
    if !modules.join(library).exists() {
        return skipped(source, "no Node libraries: run tests/clients/install");
    }
    std::fs::copy(root().join("tests/clients").join(source), &program).unwrap();
    for node in [PROXY, MEMBER] {
        let cluster = Deployed::shared();
        let mut command = Command::new("node");
        command.arg(&program).args(host_and_port(&cluster, node));
        let (_, port) = cluster.nodes[OTHER_PROXY].resp.split_once(':').unwrap();
        let output = command.arg(port).output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        println!("{text}{}", String::from_utf8_lossy(&output.stderr));
        assert!(output.status.success() && text.contains(done));
    }
}

//! The code blocks of the guides work as they are written. `tests/guides` follows them on machines that are network namespaces.

use std::env;
use std::error::Error;
use std::path::Path;
use std::process::Command;

use support::{program, skipped};

#[test]
#[ignore = "slow: real processes"]
fn the_blocks_of_all_guides_work() {
    // The script starts this test again, on one of its machines, for each block of Rust.
    if let Ok(heading) = env::var("GUIDE_HEADING") {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        return match heading.as_str() {
            "Native client" => runtime.block_on(native_client()).unwrap(),
            "Embedded node" => runtime.block_on(embedded_node()).unwrap(),
            _ => panic!("there is no function for the block under {heading:?}"),
        };
    }
    follow(&[]);
}

#[test]
#[ignore = "slow: real processes"]
fn the_recipes_of_the_guides_combine_on_one_cluster() {
    follow(&["combined"]);
}

/// Runs these scenarios, or by default one for each guide.
fn follow(scenarios: &[&str]) {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let python = root.join("target/clients/venv/bin/python");
    if !python.exists() {
        return skipped(
            "the guides",
            "redis-py is missing: run tests/clients/install",
        );
    }
    let output = Command::new(python)
        .arg(root.join("tests/guides/run.py"))
        .arg(program().get_program())
        .args(scenarios)
        .arg("--rust")
        .arg(env::current_exe().unwrap())
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    if output.status.code() == Some(CANNOT_RUN) {
        return skipped("the guides", text.trim());
    }
    assert!(output.status.success(), "{text}");
}

#[rustfmt::skip]
async fn native_client() -> Result<(), Box<dyn Error>> {
    use quorate::{Certificates, Client};

    let certificates = Certificates::read("quorate-dev/certs", "client")?;
    let cache = Client::builder(certificates).seed("127.0.0.1:7479").connect().await?;
    cache.set("greeting", "hello").await?;
    assert_eq!(cache.get("greeting").await?.unwrap(), "hello");
    Ok(())
}

#[rustfmt::skip]
async fn embedded_node() -> Result<(), Box<dyn Error>> {
    use std::time::Duration;

    let node = quorate::Node::builder(quorate::Certificates::read("certs", "app-1")?)
        .set("quic_listen", "10.0.0.2:7479")
        .set("seeds", "10.0.0.1:7479")
        .set("data_dir", "/var/lib/app/quorate")
        .start()
        .await?;
    node.ready(Duration::from_secs(10)).await?;
    node.set("user:42", "Ada").await?;
    node.stop(Duration::from_secs(5)).await;
    Ok(())
}

/// The script's exit code if this machine lacks a tool or namespaces.
const CANNOT_RUN: i32 = 77;

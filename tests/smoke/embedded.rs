//! Nodes inside the process of an application, used only through the public interface of the library.

use std::path::Path;
use std::time::Duration;

use futures_util::future::join_all;
use quorate::{Certificates, Error, Level, Node, NodeBuilder};
use support::{PATIENCE, certificates, free_ports};

const NAMES: [&str; 3] = ["app-0", "app-1", "app-2"];

/// The ports of all nodes follow each other.
fn builder(dir: &Path, port: u16, number: usize) -> NodeBuilder {
    let name = NAMES[number];
    let file = |name: &str| std::fs::read_to_string(dir.join(name)).unwrap();
    let (certificate, key) = (file(&format!("{name}.pem")), file(&format!("{name}.key")));
    Node::builder(Certificates::from_pem(&file("ca.pem"), &certificate, &key).unwrap())
        .set(
            "quic_listen",
            format!("127.0.0.1:{}", usize::from(port) + number),
        )
        .set("seeds", format!("127.0.0.1:{port},127.0.0.1:{}", port + 1))
        .set("request_timeout", "3s")
        .set("max_value_bytes", "1MiB")
        .set("data_dir", dir.join(name).display())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn applications_have_nodes_in_their_own_process() {
    let dir = tempfile::tempdir().unwrap();
    certificates(dir.path(), "shop", &NAMES);
    let port = free_ports(3) + 100;
    let start = async |number| {
        let node = builder(dir.path(), port, number).start().await.unwrap();
        node.ready(PATIENCE).await.unwrap();
        node
    };
    let mut nodes = join_all((0..3).map(start)).await;
    nodes[0].set("session", "alice").await.unwrap();
    let read = nodes[1].at(Level::Linearizable).get("session").await;
    assert_eq!(read.unwrap().unwrap(), "alice");
    assert_eq!(nodes[2].expire("session", PATIENCE).await, Ok(true));
    let logins = nodes.iter().cycle().take(60);
    join_all(logins.map(|node| node.increment("logins", 1))).await;

    let renewed = Certificates::read(dir.path(), NAMES[1]).unwrap();
    assert!(nodes[1].renew(&renewed).is_ok() && nodes[2].renew(&renewed).is_err());

    // One stops, and starts again with the same port and directory.
    nodes.remove(0).stop(Duration::from_secs(5)).await;
    assert_eq!(nodes[0].increment("logins", 1).await, Ok(61));
    let again = start(0).await;
    assert_eq!(again.get("logins").await.unwrap().unwrap(), "61");
    drop(nodes);
    std::assert_matches!(again.set("alone", "now").await, Err(Error::Uncertain(_)));
}

#[tokio::test]
async fn a_node_with_wrong_settings_does_not_start() {
    let dir = tempfile::tempdir().unwrap();
    certificates(dir.path(), "shop", &NAMES[..1]);
    for (key, value, why) in [
        ("seads", "x", "seads"),
        ("n", "0", "1 to 16"),
        ("node", "x", "is for node `app-0`"),
    ] {
        let error = builder(dir.path(), 1, 0)
            .set(key, value)
            .start()
            .await
            .unwrap_err();
        assert!(error.to_string().contains(why), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_reports_a_panic_to_its_owner_and_saves_no_image() {
    let dir = tempfile::tempdir().unwrap();
    certificates(dir.path(), "shop", &NAMES[..1]);
    let alone = builder(dir.path(), free_ports(2) + 100, 0)
        .set("n", 1)
        .set("seeds", "");
    let node = alone.set("persist", "shutdown").start().await.unwrap();
    node.ready(PATIENCE).await.unwrap();
    node.set("session", "alice").await.unwrap();

    node.provoke_panic("the evictor");
    let why = node.failed().await.to_owned();
    assert!(why.starts_with("a panic in the evictor"), "{why}");
    assert_eq!(node.ready(PATIENCE).await, Err(Error::Unavailable(why)));
    node.stop(PATIENCE).await;
    assert!(!dir.path().join(NAMES[0]).join("image.sealed").exists());
}

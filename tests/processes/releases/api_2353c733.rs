//! A program for what release 0.4.0 has added to the Rust API. It is frozen: if it fails, change the library.

use std::path::Path;
use std::time::Duration;

use quorate::{Certificates, Node};

type Outcome = Result<(), Box<dyn std::error::Error + Send + Sync>>;

pub(super) async fn node(certs: &Path, port: u16) -> Outcome {
    let node = Node::builder(Certificates::read(certs, "app")?)
        .set("quic_listen", format!("127.0.0.1:{port}"))
        .set("data_dir", certs.join("watched").display())
        .set("n", 1)
        .start()
        .await?;
    tokio::select! {
        reason = node.failed() => return Err(String::from(reason).into()),
        ready = node.ready(MINUTE) => ready?,
    }
    node.stop(MINUTE).await;
    Ok(())
}

const MINUTE: Duration = Duration::from_secs(60);

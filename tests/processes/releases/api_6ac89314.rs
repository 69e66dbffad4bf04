//! A program for the Rust API of release 6ac89314. It is frozen: if it fails, change the library.

use std::path::Path;
use std::time::Duration;

use quorate::client::{CausalContext, ClientBuilder, ConnectError, Siblings};
use quorate::{Bytes, Certificates, Client, Error, Level, Node, NodeBuilder, StartError, Value};

type Outcome = Result<(), Box<dyn std::error::Error + Send + Sync>>;

pub(super) async fn client(certs: &Path, seed: &str) -> Outcome {
    assert!(matches!(
        Certificates::from_pem("", "", ""),
        Err(ConnectError::Certificates(_))
    ));
    let builder: ClientBuilder = Client::builder(Certificates::read(certs, "client")?);
    let cache = builder
        .seed(seed)
        .near_cache(1 << 20)
        .in_flight_max(64)
        .connect()
        .await?;
    let homes: Vec<String> = cache.homes("name");
    assert_eq!(homes.len(), 3);
    Box::pin(strings(&cache)).await?;
    Box::pin(commands(&cache)).await?;
    Box::pin(siblings(&cache)).await
}

pub(super) async fn node(certs: &Path, port: u16) -> Outcome {
    let certificates = Certificates::read(certs, "app")?;
    let builder: NodeBuilder = Node::builder(certificates.clone())
        .set("quic_listen", format!("127.0.0.1:{port}"))
        .set("request_timeout", "3s")
        .set("data_dir", certs.join("data").display());
    assert!(matches!(
        builder.clone().set("n", 0).start().await,
        Err(StartError::Settings(_))
    ));
    let node = builder.set("n", 1).start().await?;
    node.ready(MINUTE).await?;
    node.renew(&certificates)?;
    Box::pin(strings(&node)).await?;
    node.stop(MINUTE).await;
    Ok(())
}

async fn strings(cache: &Client) -> Outcome {
    cache.at(Level::All).set("name", "Ada").await?;
    for level in [
        Level::One,
        Level::LocalQuorum,
        Level::Quorum,
        Level::Linearizable,
    ] {
        assert_eq!(
            cache.at(level).within(MINUTE).get("name").await?,
            Some(Bytes::from("Ada"))
        );
    }
    assert!(cache.expire("name", MINUTE).await?);
    assert!(!cache.set_if_absent("name", "Bob", Some(MINUTE)).await?);
    assert!(cache.delete("name").await?);
    cache.set_for("count", "1", MINUTE).await?;
    assert_eq!(cache.increment("count", 2).await?, 3_i64);
    assert_eq!(
        cache
            .update("count", |old| old.unwrap_or_default().repeat(2))
            .await?,
        "33"
    );
    let render = async || Ok::<_, Error>("html");
    assert_eq!(cache.get_or_compute("page", MINUTE, render).await?, "html");
    assert!(cache.invalidate("page").await?);
    Ok(())
}

async fn commands(cache: &Client) -> Outcome {
    assert_eq!(
        cache.command(&["RPUSH", "list", "a"]).await?,
        Value::Integer(1)
    );
    assert_eq!(
        cache.command(&["LRANGE", "list", "0", "-1"]).await?,
        Value::List(vec![Value::Bytes("a".into())])
    );
    let replies = cache
        .batch(&[["TYPE", "list"], ["GET", "none"], ["INCR", "list"]])
        .await?;
    assert_eq!(
        replies[..2],
        [Ok(Value::Status("list".to_owned())), Ok(Value::Nil)]
    );
    assert!(matches!(&replies[2], Err(Error::Refused(text)) if text.starts_with("WRONGTYPE")));
    assert!(!matches!(
        replies[2],
        Err(Error::Uncertain(_) | Error::Unavailable(_) | Error::Busy | Error::TimedOut)
    ));
    assert_eq!(Value::Nil.into_bytes(), None);
    Ok(())
}

async fn siblings(cache: &Client) -> Outcome {
    let Siblings {
        values, context, ..
    } = cache.get_siblings("cart:ada").await?;
    assert!(values.is_empty());
    cache.put("cart:ada", &context, "milk", None).await?;
    cache
        .put("cart:ada", &CausalContext(context.0), "eggs", Some(MINUTE))
        .await?;
    assert_eq!(
        cache.merge("cart:ada", None, |all| all.join(&b',')).await?,
        "eggs,milk"
    );
    let seen = cache.get_siblings("cart:ada").await?.context;
    cache.delete_siblings("cart:ada", &seen).await?;
    assert!(cache.get_siblings("cart:ada").await?.values.is_empty());
    Ok(())
}

const MINUTE: Duration = Duration::from_secs(60);

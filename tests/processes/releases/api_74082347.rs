//! A program for what release 0.2.0 has added to the Rust API. It is frozen: if it fails, change the library.

use std::path::Path;
use std::time::Duration;

use quorate::client::ConnectError;
use quorate::{Bytes, Certificates, Client, Error};

type Outcome = Result<(), Box<dyn std::error::Error + Send + Sync>>;

pub(super) async fn client(certs: &Path, seed: &str) -> Outcome {
    let certificates = Certificates::read(certs, "client")?;
    let builder = Client::builder(certificates.clone()).seed(seed);
    let cache: Client = builder.connect().await?.database(7)?;
    let renewed: Result<(), ConnectError> = cache.renew(&certificates);
    renewed?;
    let refused: Error = cache.database(16).unwrap_err();
    let code: &str = refused.code();
    assert_eq!(code, "ERR");
    Box::pin(updates(&cache)).await?;
    Box::pin(tags(&cache)).await
}

async fn updates(cache: &Client) -> Outcome {
    let reserve = |old: Option<Bytes>| Ok::<_, Error>(old.is_none().then_some("Ada"));
    assert_eq!(cache.try_update("seat", reserve).await?, Some("Ada".into()));
    assert_eq!(cache.try_update("seat", reserve).await?, None);
    let both: Vec<Option<Bytes>> = cache.get_many(["seat", "none"]).await?;
    assert_eq!(both, [Some("Ada".into()), None]);
    Ok(())
}

async fn tags(cache: &Client) -> Outcome {
    let page = async |text: &'static str| -> Result<Bytes, Error> {
        let ttl = Duration::from_secs(600);
        let compute = || async move { Ok(text) };
        Box::pin(cache.get_or_compute_tagged("page", ttl, &["shop"], compute)).await
    };
    assert_eq!(page("first").await?, "first");
    assert_eq!(page("second").await?, "first");
    cache.invalidate_tags(&["shop"]).await?;
    assert_eq!(page("third").await?, "third");
    Ok(())
}

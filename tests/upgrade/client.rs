//! A native client that `tests/upgrade/run` builds with the library of each release.
//!
//! Usage: `upgrade-client CERTIFICATES ADDRESS ROUNDS`. It runs so many rounds of updates, prints `done`, and stays connected
//! until its input ends.

use std::io::{self, Write};
use std::time::Duration;

use quorate::{Certificates, Client, Error, Value};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let args: Vec<String> = std::env::args().collect();
    let [_, certificates, address, rounds] = &args[..] else {
        return Err("usage: upgrade-client CERTIFICATES ADDRESS ROUNDS".into());
    };
    let cache = Client::builder(Certificates::read(certificates, "client")?)
        .seed(address)
        .near_cache(1 << 20)
        .connect()
        .await?;
    for number in 0..rounds.parse::<u32>()? {
        Box::pin(round(&cache, &number.to_string())).await?;
    }
    writeln!(io::stdout(), "done")?;
    io::read_to_string(io::stdin())?;
    Ok(())
}

async fn round(cache: &Client, key: &str) -> Result<(), Error> {
    // Clients of the nodes update these too.
    cache.increment("count", 1).await?;
    cache.command(&["HINCRBY", "hash", "count", "1"]).await?;
    cache
        .command(&["RPUSH", "list", &format!("{key:>200}")])
        .await?;

    assert!(cache.set_if_absent(key, "1", None).await?);
    assert_eq!(
        cache
            .update(key, |old| old.unwrap_or_default().repeat(2))
            .await?,
        "11"
    );
    assert!(cache.expire(key, Duration::from_secs(600)).await?);
    cache.set(key, "2").await?;
    assert_eq!(cache.get(key).await?, Some("2".into()));
    assert_eq!(
        cache.command(&["RENAMENX", key, "moved"]).await?,
        Value::Integer(1)
    );
    assert!(cache.delete("moved").await?);
    // A home runs it.
    let script = "return redis.call('incr', KEYS[1])";
    let counter = format!("script:{key}");
    assert_eq!(
        cache.command(&["EVAL", script, "1", &counter]).await?,
        Value::Integer(1)
    );
    Ok(())
}

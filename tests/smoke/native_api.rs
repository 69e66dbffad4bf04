//! The native client's databases, error codes, fallible updates, tags and certificates.

use quorate::{Bytes, Error};
use redis::Commands;
use support::connect_native;
use support::{Cluster, FEW_PARTITIONS, LONG_TIMEOUT, PATIENCE};

#[tokio::test]
async fn each_database_has_its_own_keys_updates_and_tags() {
    let cluster = Cluster::start(1, &[FEW_PARTITIONS, LONG_TIMEOUT]);
    let first = connect_native(&cluster).await;
    let cache = first.database(3).unwrap();
    assert_eq!(first.database(16).unwrap_err().code(), "ERR");
    cache.set("stock", "1").await.unwrap();
    cache.command(&["HSET", "hash", "a", "1"]).await.unwrap();
    cache.command(&["COPY", "stock", "copy"]).await.unwrap();
    let mut redis = support::connect(&format!("{}/3", cluster.nodes[0].resp));
    assert_eq!(redis.get("copy"), Ok(1));
    let keys = ["stock", "hash", "none"];
    assert_eq!(
        cache.get_many(keys).await,
        Ok(vec![Some("1".into()), None, None])
    );
    assert_eq!(first.get_many(keys).await, Ok(vec![None; 3]));
    assert_eq!(cache.get("hash").await.unwrap_err().code(), "WRONGTYPE");

    let take = |old: Option<Bytes>| Ok::<_, Error>(old.filter(|old| old == "1").map(|_| "0"));
    assert_eq!(cache.try_update("stock", take).await, Ok(Some("0".into())));
    assert_eq!(cache.try_update("stock", take).await, Ok(None));
    let fail = |_| Err::<Option<&str>, _>(Error::TimedOut);
    assert_eq!(cache.try_update("stock", fail).await, Err(Error::TimedOut));
    let overtaken = |_| {
        redis.incr::<_, _, ()>("stock", 1).unwrap();
        Ok::<_, Error>(Some("lost"))
    };
    assert_eq!(
        cache.try_update("stock", overtaken).await,
        Err(Error::Contended)
    );
    assert_eq!(redis.get("stock"), Ok(32));

    let page = async |computed: Result<Bytes, Error>| {
        let compute = async || computed;
        cache
            .get_or_compute_tagged("page", PATIENCE, &["prices"], compute)
            .await
    };
    assert_eq!(page(Err(Error::TimedOut)).await, Err(Error::TimedOut));
    let too_large = Bytes::from(vec![0; 17 << 20]);
    assert!(page(Ok(too_large.clone())).await == Ok(too_large));
    assert_eq!(redis.exists("page"), Ok(false), "its token was abandoned");
    assert_eq!(page(Ok("old".into())).await.unwrap(), "old");
    first.invalidate_tags(&["prices"]).await.unwrap();
    assert_eq!(page(Ok("new".into())).await.unwrap(), "old");
    cache.invalidate_tags(&["prices"]).await.unwrap();
    assert_eq!(page(Ok("new".into())).await.unwrap(), "new");
}

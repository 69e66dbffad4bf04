//! The native client with real nodes.

use quorate::Value;
use redis::Commands;
use support::connect_native;
use support::siblings::KEYSPACES;
use support::{Cluster, PATIENCE, eventually};

fn bytes(text: &'static str) -> Value {
    Value::Bytes(text.into())
}

#[tokio::test]
async fn it_shares_all_types_of_values_with_redis_clients() {
    let cluster = Cluster::start(4, &[KEYSPACES, "request_timeout=10s"]);
    eventually("all nodes are ready", PATIENCE, || cluster.settled());
    let (cache, mut redis) = (connect_native(&cluster).await, cluster.connect(2));
    cache.set_for("name", "Ada", PATIENCE).await.unwrap();
    assert_eq!(
        cache
            .update("name", |old| old.unwrap().repeat(2))
            .await
            .unwrap(),
        "AdaAda"
    );
    assert_eq!(redis.get("name"), Ok("AdaAda".to_owned()));
    assert_eq!(cache.set_if_absent("name", "Bob", None).await, Ok(false));
    let mut steps = vec![
        ("PERSIST name", Value::Integer(1)),
        ("HSET user a 1", Value::Integer(1)),
        ("HGETALL user", Value::List(vec![bytes("a"), bytes("1")])),
        ("TYPE user", Value::Status("hash".to_owned())),
        ("INCRBY views:1 4", Value::Integer(4)),
        ("SADD tags:1 a", Value::Integer(1)),
        ("SMEMBERS tags:1", Value::List(vec![bytes("a")])),
        ("DEL name", Value::Integer(1)),
        ("GET name", Value::Nil),
    ];
    if cfg!(feature = "scripts") {
        steps.push((
            "EVAL return(redis.call('HGET',KEYS[1],'a')) 1 user",
            bytes("1"),
        ));
    }
    let step =
        |(command, reply): (&'static str, _)| (command.split(' ').collect::<Vec<_>>(), Ok(reply));
    let (commands, replies): (Vec<_>, Vec<_>) = steps.into_iter().map(step).unzip();
    assert_eq!(cache.batch(&commands).await, Ok(replies));
    cache.command(&["RENAME", "user", "moved"]).await.unwrap();
    assert_eq!(redis.hget("moved", "a"), Ok(1));
}

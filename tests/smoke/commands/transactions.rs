//! Transactions: what `WATCH` protects, what other clients see of them, and long values.

use redis::{Commands, RedisResult};
use support::{Cluster, LOAD_TIMEOUT};

/// Regression test: a script called with `EVALSHA` ran after the check of the watched key, so outside the atomic
/// update.
#[test]
fn a_watched_key_protects_scripts_called_by_hash() {
    let cluster = Cluster::start(3, &[LOAD_TIMEOUT]);
    let mut client = cluster.connect(0);
    let source = "return redis.call('incr', KEYS[1])";
    let name: String = redis::cmd("SCRIPT")
        .arg(&["LOAD", source])
        .query(&mut client)
        .unwrap();
    // The script does not run if the key was changed in between.
    let mut other = cluster.connect(0);
    redis::cmd("WATCH").arg("w").exec(&mut client).unwrap();
    other.set::<_, _, ()>("w", 5).unwrap();
    redis::cmd("MULTI").exec(&mut client).unwrap();
    redis::cmd("EVALSHA")
        .arg(&[&name, "1", "w"])
        .exec(&mut client)
        .unwrap();
    let nothing: Option<Vec<i64>> = redis::cmd("EXEC").query(&mut client).unwrap();
    assert_eq!((nothing, client.get("w")), (None, Ok(5)));
    // The script is removed between queueing and execution.
    redis::cmd("WATCH").arg("w").exec(&mut client).unwrap();
    redis::cmd("MULTI").exec(&mut client).unwrap();
    redis::cmd("EVALSHA")
        .arg(&[&name, "1", "w"])
        .exec(&mut client)
        .unwrap();
    redis::cmd("SCRIPT").arg("FLUSH").exec(&mut other).unwrap();
    let result: Option<Vec<i64>> = redis::cmd("EXEC").query(&mut client).unwrap();
    assert_eq!(result, Some(vec![6]));
    // The script is unknown when it is queued, and loaded again before the execution.
    redis::cmd("SCRIPT").arg("FLUSH").exec(&mut other).unwrap();
    redis::cmd("WATCH").arg("w").exec(&mut client).unwrap();
    redis::cmd("MULTI").exec(&mut client).unwrap();
    redis::cmd("EVALSHA")
        .arg(&[&name, "1", "w"])
        .exec(&mut client)
        .unwrap();
    redis::cmd("SCRIPT")
        .arg(&["LOAD", source])
        .exec(&mut other)
        .unwrap();
    let result: RedisResult<Vec<i64>> = redis::cmd("EXEC").query(&mut client);
    let error = format!("{:?}", result.unwrap_err());
    assert!(error.to_ascii_lowercase().contains("noscript"), "{error}");
    assert_eq!(client.get::<_, i64>("w").unwrap(), 6);
}

//! What other clients notice of a `MOVE`.

use futures_util::future::join;
use redis::Value;
use tokio::time::sleep;

use super::nodes::in_each_layout;
use crate::bystanders::with_ring;
use crate::deployed::SECOND;

#[test]
fn a_list_that_arrives_serves_a_blocked_client() {
    with_ring(0, 4, &[], async |ring| {
        let moving = async {
            sleep(SECOND).await;
            ring.must(0, "RPUSH jobs one;MOVE jobs 1").await
        };
        let waiting = ring.must(ring.proxies[0], "SELECT 1;BLPOP jobs 3");
        let replies = Box::pin(join(waiting, moving)).await;
        assert_eq!(replies, ("jobs one".to_owned(), "1".to_owned()));
    });
}

#[test]
fn a_watch_of_the_target_notices_it() {
    in_each_layout(&[], |nodes| {
        let watcher = &mut nodes.connect(0);
        let mover = &mut nodes.connect(1);
        let () = mover.run("SET k v").unwrap();
        for command in ["SELECT 1", "WATCH k", "MULTI", "GET k"] {
            let () = watcher.run(command).unwrap();
        }
        assert_eq!(mover.run("MOVE k 1"), Ok(1));
        assert_eq!(watcher.run("EXEC"), Ok(Value::Nil));
    });
}

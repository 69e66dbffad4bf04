//! Mergeable counters and sets.

use redis::Commands;

use super::nodes::{Connection, in_each_layout};
use crate::deployed::SECOND;

const KEYSPACES: &str = "keyspace_conflict=views:=counter,tags:=set";

fn number(on: &mut Connection<'_>, command: &str) -> i64 {
    on.run(command)
        .unwrap_or_else(|error| panic!("{command}: {error}"))
}

#[test]
fn counters_and_sets_reply_like_those_of_redis() {
    in_each_layout(&[KEYSPACES], |nodes| {
        let mut all = nodes.connect_all();
        let members: Vec<u32> = (0..10_000).collect();
        assert_eq!(all[0].sadd("tags:many", &members), Ok(10_000));
        let steps = [
            ("INCRBY views:1 5", 5),
            ("DECRBY views:1 7", -2),
            ("EXPIRE views:1 100 XX", 0),
            ("EXPIRE views:1 100 NX", 1),
            ("INCR views:1", -1),
            ("PERSIST views:1", 1),
            ("DEL views:1", 1),
            ("INCR views:1", 1),
            ("SADD tags:1 a b a", 2),
            ("SADD tags:1 b c", 1),
            ("SREM tags:1 a x", 1),
            ("SISMEMBER tags:1 a", 0),
            ("EXPIRE tags:1 100", 1),
            ("SREM tags:1 b c", 2),
            ("EXISTS tags:1", 0),
            ("SADD tags:1 a", 1),
            ("TTL tags:1", -1),
            ("SADD tags:many 7 new", 1),
            ("SISMEMBER tags:many 9999", 1),
            ("SCARD tags:many", 10_001),
            ("DEL tags:many", 1),
        ];
        let count = all.len();
        for (step, (command, reply)) in steps.into_iter().enumerate() {
            assert_eq!(number(&mut all[step % count], command), reply, "{command}");
        }
        let on = &mut all[0];
        let mut limit = redis::pipe();
        limit.atomic().incr("views:1", 1).pexpire("views:1", 50);
        assert_eq!(limit.query(on), Ok((2, 1)));
        nodes.wait(SECOND / 10);
        assert_eq!(number(on, "EXISTS views:1"), 0);
        assert_eq!(
            (number(on, "INCR views:1"), number(on, "TTL views:1")),
            (1, -1)
        );
        on.run::<()>("FLUSHDB").unwrap();
        assert_eq!(
            (number(on, "INCR views:1"), number(on, "SCARD tags:1")),
            (1, 0)
        );
    });
}

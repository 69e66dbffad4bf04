//! `SORT` and `MOVE`, with Valkey as the control.

use super::beside_valkey::{assert_same_replies, in_each_wrapper, listed};

#[test]
#[ignore = "slow: real processes"]
fn sort_replies_as_in_valkey() {
    let mut commands = Vec::from_iter(listed(CASES));
    // The long values stay on their homes.
    let long = "x".repeat(9_000);
    commands.push(format!("SET o:2 {long} | HSET h:3 padding {long}"));
    let numbers = String::from_iter((0..3_000).map(|number| format!(" {}", number * 7 % 3_001)));
    commands.push(format!("RPUSH long{numbers}"));
    commands.extend(listed(OF_LONG).flat_map(|command| in_each_wrapper(&command)));
    for source in ["list", "set", "zset", "none"] {
        for options in listed(OPTIONS) {
            // Only with `STORE` and in scripts does Valkey define the order of a set that is not sorted.
            let is_defined = source != "set" || !options.contains("nosort");
            let reads = in_each_wrapper(&format!("SORT_RO {source} {options}"));
            commands.extend(reads.into_iter().skip(if is_defined { 0 } else { 2 }));
            commands.push(format!(
                "SORT {source} {options} STORE stored | LRANGE stored 0 -1"
            ));
        }
    }
    assert_same_replies("SORT", &commands);
}

#[test]
#[ignore = "slow: real processes"]
fn move_replies_as_in_valkey() {
    assert_same_replies("MOVE", &Vec::from_iter(listed(MOVES)));
}

const OPTIONS: &str = "ASC;DESC LIMIT 1 2;ALPHA;LIMIT -1 -1;LIMIT 9 1;LIMIT 2 0;BY nosort;BY nosort DESC LIMIT 1 2;\
    BY w:* BY nosort GET #;BY w:*;BY w:* DESC GET o:* GET # GET fixed;BY w:* ALPHA LIMIT 0 3;BY h:*->w GET h:*->name;\
    BY missing:*;BY o:*;GET h:* GET w:*->f GET h:*->";

const OF_LONG: &str = "SORT long DESC LIMIT 5 3;SORT long BY nosort LIMIT 2990 20 GET w:*;SORT long ALPHA STORE stored";

const CASES: &str = "RPUSH list 3 10 1 2 3;SADD set 3 10 1 2;ZADD zset 1 3 2 10 3 1 4 2;MSET w:1 30 w:2 -2.5 w:3 1e3 o:1 one o:10 ten;\
    HSET h:1 w 2 name uno;HSET h:2 w 1;HSET h:3 w 3 name tres;SET h:1-> arrow;SET fixed never;\
    SORT w:1;SORT h:1 STORE d;SORT list LIMIT 1;SORT list LIMIT x 1;SORT list BY;SORT list GET;SORT list STORE;SORT list UP;\
    SORT_RO list STORE d;SORT list LIMIT 9223372036854775807 9223372036854775807;SORT list LIMIT 1 9223372036854775807;\
    RPUSH n inf -inf +3 .5 1. -0 0 1e-310;SORT n;RPUSH n1 \"\";SORT n1;RPUSH n2 \" 1\";SORT n2;RPUSH n3 nan;SORT n3;\
    RPUSH n4 1e400;SORT n4 LIMIT 0 0;RPUSH words b B a \"\" ab;SORT words ALPHA DESC;\
    SET d 1 EX 900;SORT words STORE d;GET d;SORT list STORE e STORE d;TTL d;EXISTS e;SORT none STORE d;EXISTS d;\
    COPY list own;SORT own DESC STORE own;LRANGE own 0 -1;\
    MULTI | SET w:10 99 | SORT list BY w:* | DEL w:10 | SORT list BY w:* | EXEC;\
    MULTI | EXISTS w:1 w:3 | SORT list BY w:* GET w:* | EXEC;WATCH w:1 | MULTI | SORT list GET w:* | EXEC;\
    SET w:10 99 | SORT list BY w:* | DEL w:10 | SORT list BY w:* | SET w:10 -9 | DEL w:10;\
    HSETEX h:10 PX 1 FIELDS 1 name gone | HSET h:10 w 0 | BLPOP none 0.05 | SORT list GET h:*->name;\
    SELECT 2 | RPUSH list 1 2 | SET w:1 -1 | SORT list BY w:* DESC GET w:* | SELECT 0;\
    EVAL \"return redis.call('sort', KEYS[1], 'BY', 'h:*->w', 'DESC')\" 1 list;\
    EVAL \"return redis.call('sort', KEYS[1], 'LIMIT', 0, 2)\" 1 list;\
    COMMAND GETKEYSANDFLAGS SORT a BY store GET store STORE d STORE e;COMMAND GETKEYSANDFLAGS SORT_RO a";

const MOVES: &str = "MOVE a 1;MOVE a 0;MOVE a 16;MOVE a -1;MOVE a x;MOVE a 99999999999;SET a 1 PXAT 99999999999999;MOVE a 1;EXISTS a;\
    SET a 2;MOVE a 1;GET a;HSET h f 1 g 2;HPEXPIREAT h 99999999999999 FIELDS 1 f;MULTI | MOVE h 1 | EXISTS h | EXEC;\
    XADD x 1-1 f v;XGROUP CREATE x g 0;EVAL \"return redis.call('move', KEYS[1], 1)\" 1 x;\
    SELECT 1;GET a;PEXPIRETIME a;HPEXPIRETIME h FIELDS 2 f g;XREADGROUP GROUP g c STREAMS x >;MOVE a 1;MOVE h 0;SELECT 0;HLEN h;\
    WATCH h | MOVE h 2 | MULTI | PING | EXEC;WATCH a | MOVE a 1 | MULTI | PING | EXEC;COMMAND GETKEYSANDFLAGS MOVE a 1";

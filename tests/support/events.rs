//! Commands on keys, and the notifications that they cause.

use std::time::Duration;

use redis::PubSub;

pub fn wants(connection: &mut redis::Connection, classes: &str) {
    let mut command = redis::cmd("CONFIG");
    let command = command.arg(&["SET", "notify-keyspace-events", classes]);
    let () = command.query(connection).unwrap();
}

/// The next message, as `channel text`; `None`: none has arrived within this time.
pub fn next(messages: &mut PubSub<'_>, within: Duration) -> Option<String> {
    messages.set_read_timeout(Some(within)).unwrap();
    let message = messages.get_message().ok()?;
    let text: String = message.get_payload().unwrap();
    Some(format!("{} {text}", message.get_channel_name()))
}

/// Each runs once without any key, and once when `a` has one element and `b` has two.
pub const COMMANDS: &str = "\
    GET a|SET a 1|SET a 1 EX 900|SET a 1 NX|SET a 1 XX GET|SET a 1 KEEPTTL|SETEX a 900 1|PSETEX a 900000 1|\
    SETNX a 1|GETSET a 1|GETDEL a|GETEX a EX 900|GETEX a PERSIST|GETEX a EXAT 1|MGET a b c|MGET c c|\
    MSET a 1 c 1 c 2|MSETNX a 1 c 1|APPEND a 1|STRLEN a|GETRANGE a 0 1|SUBSTR a 0 1|SETRANGE a 1 x|LCS a c|\
    INCR a|DECR a|INCRBY a 0|DECRBY a 2|INCRBYFLOAT a 1.5|GETBIT a 1|SETBIT a 0 0|SETBIT a 0 1|BITCOUNT a|\
    BITPOS a 1|BITFIELD a SET u1 0 0|BITFIELD a INCRBY u4 0 1|BITFIELD_RO a GET u1 0|BITOP OR c a b|BITOP NOT a c|\
    HSET a x 1|HMSET a y 1|HSETNX a x 1|HGET a x|HMGET a x|HGETALL a|HKEYS a|HVALS a|HSCAN a 0|HRANDFIELD a|\
    HDEL a x|HDEL a y|HDEL b x|HEXISTS a x|HLEN a|HSTRLEN a x|HINCRBY a x -1|HINCRBYFLOAT a x 1|LPUSH a x y|\
    RPUSH a x|LPUSHX a x|RPUSHX a x|LPOP a|LPOP a 0|RPOP b|RPOP b 5|LLEN a|LRANGE a 0 1|LINDEX a 0|LSET a 0 y|\
    LINSERT a BEFORE x y|LINSERT a AFTER q y|LREM a 0 x|LREM a 0 q|LTRIM a 0 -1|LTRIM a 1 0|LPOS a x|\
    LMOVE a c LEFT RIGHT|LMOVE a a LEFT LEFT|RPOPLPUSH b a|LMPOP 2 c a LEFT|LMPOP 1 b RIGHT|SADD a x|SREM a x|\
    SREM a y|SMEMBERS a|SISMEMBER a x|SMISMEMBER a x|SCARD a|SPOP a|SPOP b 1|SPOP b 5|SRANDMEMBER a|SSCAN a 0|\
    SMOVE a b x|SMOVE b a y|SMOVE a c x|SMOVE a a x|SUNION a c|SINTER c a|SDIFF a c|SUNIONSTORE c a b|\
    SINTERSTORE a a b|SDIFFSTORE a a b|SDIFFSTORE c b a|SINTERCARD 2 a c|ZADD a 1 x|ZADD a 2 x|ZADD a INCR 1 x|\
    ZINCRBY a 1 x|ZINCRBY a 0 x|ZREM a x|ZSCORE a x|ZMSCORE a x|ZCARD a|ZCOUNT a 0 1|ZLEXCOUNT a - +|ZRANK a x|\
    ZREVRANK a x|ZRANGE a 0 1|ZREVRANGE a 0 1|ZRANGEBYSCORE a 0 1|ZREVRANGEBYSCORE a 1 0|ZRANGEBYLEX a - +|\
    ZREVRANGEBYLEX a + -|ZREMRANGEBYRANK b 0 0|ZREMRANGEBYSCORE a 0 9|ZREMRANGEBYLEX a - +|ZPOPMIN a|ZPOPMAX b|\
    ZMPOP 2 c b MAX COUNT 2|ZRANDMEMBER a|ZSCAN a 0|ZUNION 2 a c|ZINTER 2 a c|ZDIFF 2 a c|ZUNIONSTORE c 2 a b|\
    ZINTERSTORE a 2 a b|ZDIFFSTORE a 2 a b|ZDIFFSTORE c 2 b a|ZINTERCARD 2 a c|ZRANGESTORE c a 0 1|\
    ZRANGESTORE a c 0 1|DEL a b a c|UNLINK a|EXISTS a c|TOUCH a|TYPE a|RENAME a b|RENAME a a|RENAMENX a b|\
    RENAMENX a c|COPY a b|COPY a b REPLACE|COPY a c DB 1 REPLACE|OBJECT ENCODING a|MEMORY USAGE a|EXPIRE a 900|\
    EXPIRE a 900 NX|PEXPIRE a 0|EXPIREAT a 1 LT|PEXPIREAT a 99999999999999|PERSIST a|PERSIST b|TTL a|PTTL a|\
    EXPIRETIME a|PEXPIRETIME a|PFADD a x|PFADD c x|PFCOUNT a|PFCOUNT a c|PFMERGE a b|PFMERGE c a|GEOADD a 1 1 x|GEOADD a 2 2 x|GEODIST a x x|\
    GEOHASH a x|GEOPOS a x|GEOSEARCH a FROMMEMBER x BYRADIUS 1 m|GEOSEARCHSTORE c a FROMMEMBER x BYRADIUS 1 m|\
    GEORADIUS a 1 1 1 km STORE b|GEORADIUS a 9 9 1 km STORE b|GEORADIUS_RO a 1 1 1 m|GEORADIUSBYMEMBER b x 1 m STOREDIST a|\
    GEORADIUSBYMEMBER_RO a x 1 m|SORT a ALPHA STORE c|SORT c STORE a|SORT b BY w* GET o*->f STORE a|SORT_RO a ALPHA|\
    SORT_RO a BY w*|MOVE a 2|MOVE b 1|DUMP a|RESTORE a 0 \0\x049572\x06\0w}->ZPuW|\
    RESTORE a 900000 \0\x049572\x06\0w}->ZPuW REPLACE|RESTORE a 1 \0\x049572\x06\0w}->ZPuW REPLACE ABSTTL";

pub const BLOCKING: &str = "\
    BLPOP c a 0.01|BRPOP b 0.01|BLMOVE a c LEFT RIGHT 0.01|BRPOPLPUSH b a 0.01|BLMPOP 0.01 2 c a LEFT|\
    BZPOPMIN c a 0.01|BZPOPMAX b 0.01|BZMPOP 0.01 2 c b MAX COUNT 2";

pub const STREAMS: &str = "\
    XADD a * f v|XADD a MAXLEN 1 * f v|XADD a NOMKSTREAM * f v|XTRIM a MINID 2|XDEL a 1|XLEN a|XRANGE a - +|\
    XREVRANGE a + -|XSETID a 9|XREAD STREAMS a c 0 0|XGROUP CREATE a h 0 MKSTREAM|XGROUP SETID a g 0|\
    XGROUP CREATECONSUMER a g d|XGROUP DELCONSUMER a g c|XGROUP DESTROY a g|XREADGROUP GROUP g d STREAMS a >|\
    XACK a g 1|XPENDING a g|XCLAIM a g d 0 1|XAUTOCLAIM a g d 0 0|XINFO STREAM a";

/// A sequence of the commands that Redis 7.0 does not have, with their events.
pub const NEWER: [(&str, &str); 16] = [
    ("MSETEX 1 a 1 EX 900", "set expire"),
    ("DELIFEQ a 2", ""),
    ("DELEX a IFEQ 1", "del"),
    ("HSETEX a EX 900 FIELDS 2 x 1 y 2", "hset hexpire"),
    ("HPERSIST a FIELDS 1 x", "hpersist"),
    ("HPERSIST a FIELDS 1 x", ""),
    ("HEXPIRE a 900 FIELDS 1 x", "hexpire"),
    ("HPEXPIRE a 900000 NX FIELDS 1 x", ""),
    ("HEXPIREAT a 99999999999 FIELDS 1 x", "hexpire"),
    ("HTTL a FIELDS 1 x", ""),
    ("HPTTL a FIELDS 1 x", ""),
    ("HEXPIRETIME a FIELDS 1 x", ""),
    ("HPEXPIRETIME a FIELDS 1 x", ""),
    ("HGETEX a PERSIST FIELDS 1 x", "hpersist"),
    ("HPEXPIREAT a 1 FIELDS 1 x", "hdel"),
    ("HGETDEL a FIELDS 1 y", "hdel del"),
];

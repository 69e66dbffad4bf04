//! Compares replies byte by byte with those of a real Redis 7.

use support::redis_server::Redis;
use support::resp::{RawClient, encode};
use support::{Cluster, skipped};

use crate::deployed::{Deployed, MEMBER, PROXY};

/// Sends a command to both servers at the same time, and returns their raw replies.
fn call_both(one: &mut RawClient, other: &mut RawClient, words: &[Vec<u8>]) -> (Vec<u8>, Vec<u8>) {
    let request = encode(words);
    one.send(&request).unwrap();
    other.send(&request).unwrap();
    let reply = |client: &mut RawClient| {
        let reply = client.receive();
        reply.unwrap_or_else(|error| panic!("{error} after {:?}", shown(&request)))
    };
    (reply(one), reply(other))
}

fn shown(bytes: &[u8]) -> String {
    let text: String = bytes.escape_ascii().to_string();
    text.chars().take(300).collect()
}

/// The words of a command. They are separated by spaces; `''` is an empty word, `\xHH` a byte, `%` the key prefix of
/// this case, and `word*n` the word repeated n times.
fn words(command: &str, case: usize) -> Vec<Vec<u8>> {
    let word = |text: &str| {
        if text == "''" {
            return Vec::new();
        }
        let (text, times) = match text.rsplit_once('*') {
            Some((word, times)) if !word.is_empty() && times.parse::<usize>().is_ok() => {
                (word, times.parse().unwrap())
            }
            _ => (text, 1),
        };
        let text = text.replace('%', &format!("c{case}:")).replace("''", "");
        let mut bytes = Vec::new();
        let mut rest = text.as_str();
        while let Some((before, after)) = rest.split_once("\\x") {
            bytes.extend(before.as_bytes());
            let (hex, after) = after.split_at(2);
            bytes.push(u8::from_str_radix(hex, 16).unwrap());
            rest = after;
        }
        bytes.extend(rest.as_bytes());
        bytes.repeat(times)
    };
    command.split_whitespace().map(word).collect()
}

/// All cases. Each is a sequence of commands that depend on each other.
fn cases() -> Vec<Vec<String>> {
    let mut cases: Vec<Vec<String>> = SCRIPTS
        .iter()
        .map(|script| {
            script
                .split(';')
                .map(|line| line.trim().to_owned())
                .collect()
        })
        .collect();
    // Every command with too few, enough and too many arguments of every kind.
    for command in COMMANDS {
        for value in ["", "v", "12", "a hash"] {
            for count in 0..=5 {
                for word in WORDS {
                    let mut line = (*command).to_owned();
                    (0..count).for_each(|place| {
                        line.push_str(if place == 0 { " %k" } else { word });
                    });
                    let set = match value {
                        "" => "SET %k ''".to_owned(),
                        "a hash" => "HSET %k f 12 v v".to_owned(),
                        value => format!("SET %k {value}"),
                    };
                    let is_last_alike = count < 2 && *word != WORDS[0];
                    // Redis rounds decimal numbers. Quorate computes exact sums.
                    let is_beyond = command.ends_with("FLOAT") && word.len() > 20;
                    if !is_last_alike && !is_beyond {
                        let mut case = vec![set, line];
                        // Not with a TTL of 1: the key may expire earlier on one server than on the other.
                        if *word != " 1" {
                            let what_is_there = ["GET %k", "HGETALL %k", "TYPE %k"];
                            case.extend(what_is_there.map(str::to_owned));
                        }
                        cases.push(case);
                    }
                }
            }
        }
    }
    cases
}

/// Whether both replies are times to live that differ by no more than a busy machine may take between two commands.
fn is_near(command: &[Vec<u8>], expected: &[u8], got: &[u8]) -> bool {
    let seconds = |reply: &[u8]| {
        let digits = str::from_utf8(reply).ok()?.strip_prefix(':')?;
        digits.trim().parse::<u64>().ok()
    };
    let both = seconds(expected).zip(seconds(got));
    command.first().is_some_and(|name| name == b"TTL")
        && both.is_some_and(|(one, other)| one.min(other) >= 10 && one.abs_diff(other) <= 2)
}

#[test]
#[ignore = "slow: real processes"]
fn replies_are_those_of_redis() {
    let Some(redis) = Redis::start() else {
        return skipped(
            "replies_are_those_of_redis",
            "redis-server is not installed",
        );
    };
    // A single node applies updates directly. In a ring, a majority decides each update.
    let ring = Deployed::shared();
    let alone = Cluster::start(1, &[]);
    let (all, by_hand) = (cases(), SCRIPTS.len());
    let runs = [
        ("2", &alone.nodes[0], all.len()),
        ("3", &alone.nodes[0], all.len()),
        ("3", &ring.nodes[MEMBER], by_hand),
        ("2", &ring.nodes[PROXY], by_hand),
    ];
    let (mut compared, mut wrong) = (0, Vec::new());
    for (run, (protocol, node, cases)) in runs.into_iter().enumerate() {
        let mut theirs = RawClient::connect(&redis.address).unwrap();
        let mut ours = RawClient::connect(&node.resp).unwrap();
        let hello = [b"HELLO".to_vec(), protocol.as_bytes().to_vec()];
        let _greetings = call_both(&mut theirs, &mut ours, &hello);
        // The empty key has no number, and Redis may have it from the run on the other cluster.
        let _deleted = call_both(&mut theirs, &mut ours, &[b"DEL".to_vec(), Vec::new()]);
        for (number, case) in all[..cases].iter().enumerate() {
            let number = number * runs.len() + run;
            for command in case {
                let command = words(command, number);
                let (expected, got) = call_both(&mut theirs, &mut ours, &command);
                // Our refusal names the setting.
                let got = str::from_utf8(&got).map_or_else(
                    |_| got.clone(),
                    |text| {
                        text.replace(": set cluster_mode = \"emulated\"", "")
                            .into_bytes()
                    },
                );
                compared += 1;
                // Quorate checks the arguments before the type of the key: with two mistakes, it reports the other
                // one.
                let is_other_mistake =
                    expected.starts_with(b"-WRONGTYPE") && got.starts_with(b"-ERR");
                if expected != got && !is_other_mistake && !is_near(&command, &expected, &got) {
                    wrong.push(format!(
                        "RESP{protocol} {}\n   redis   {}\n   quorate {}",
                        command
                            .iter()
                            .map(|word| shown(word))
                            .collect::<Vec<_>>()
                            .join(" "),
                        shown(&expected),
                        shown(&got)
                    ));
                }
            }
        }
    }
    println!("{compared} replies compared");
    assert!(compared > 2_000, "{compared}");
    wrong.truncate(40);
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// Commands that take a key first.
const COMMANDS: &[&str] = &[
    "GET",
    "SET",
    "STRLEN",
    "GETRANGE",
    "SUBSTR",
    "GETBIT",
    "BITCOUNT",
    "BITPOS",
    "BITFIELD",
    "BITFIELD_RO",
    "TTL",
    "PTTL",
    "EXPIRE",
    "PEXPIRE",
    "EXPIREAT",
    "PEXPIREAT",
    "PERSIST",
    "TYPE",
    "DEL",
    "UNLINK",
    "EXISTS",
    "TOUCH",
    "MGET",
    "MSET",
    "SETEX",
    "PSETEX",
    "EXPIRETIME",
    "PEXPIRETIME",
    "INCR",
    "DECR",
    "INCRBY",
    "DECRBY",
    "INCRBYFLOAT",
    "APPEND",
    "SETRANGE",
    "SETBIT",
    "SETNX",
    "GETSET",
    "GETDEL",
    "GETEX",
    "HSET",
    "HMSET",
    "HSETNX",
    "HGET",
    "HMGET",
    "HGETALL",
    "HDEL",
    "HEXISTS",
    "HLEN",
    "HKEYS",
    "HVALS",
    "HSTRLEN",
    "HINCRBY",
    "HINCRBYFLOAT",
    "SADD",
    "SREM",
    "SISMEMBER",
    "SMISMEMBER",
    "SCARD",
    "LPUSH",
    "RPUSH",
    "LPUSHX",
    "RPUSHX",
    "LPOP",
    "RPOP",
    "LLEN",
    "LRANGE",
    "LINSERT",
    "LREM",
    "LTRIM",
    "LPOS",
    "ZADD",
    "ZINCRBY",
    "ZREM",
    "ZSCORE",
    "ZMSCORE",
    "ZCARD",
    "ZCOUNT",
    "ZLEXCOUNT",
    "ZRANGE",
    "ZREVRANGE",
    "ZRANGEBYSCORE",
    "ZREVRANGEBYSCORE",
    "ZRANGEBYLEX",
    "ZREVRANGEBYLEX",
    "ZREMRANGEBYRANK",
    "ZREMRANGEBYSCORE",
    "ZREMRANGEBYLEX",
    "ZPOPMIN",
    "ZPOPMAX",
];

/// Arguments of every kind.
const WORDS: &[&str] = &[
    " v",
    " 0",
    " 1",
    " -1",
    " 100000",
    " 99999999999999999999",
    " ''",
    " abc",
    " 1.5",
    " ex",
    " BIT",
];

/// Handwritten sequences of commands.
const SCRIPTS: &[&str] = &[
    "SET %a 1; WATCH %a; MULTI; INCR %a; EXEC; WATCH %a; SET %a 5; MULTI; INCR %a; EXEC; GET %a; WATCH; WATCH %a; UNWATCH; SET %a 6; MULTI; GET %a; EXEC; UNWATCH x; MULTI; WATCH %a; EXEC; WATCH %a; MULTI; DISCARD; MULTI; EXEC",
    "WATCH %none; MULTI; SET %none 1; SET %other 2; GET %none; EXEC; WATCH %none; DEL %none; MULTI; SET %none 3; EXEC; EXISTS %none; WATCH %none; SET %none v PX 100000; MULTI; EXEC; DEL %none; WATCH %none; SET %none v; DEL %none; MULTI; EXEC",
    "SET %a v EX 100; RENAME %a %b; GET %b; EXISTS %a; TTL %b; RENAME %none %c; RENAME %b %b; RENAMENX %b %c; GET %c; SET %d w; RENAMENX %c %d; GET %d; RENAME; RENAME a; HSET %h f v; RENAME %h %i; HGETALL %i; RENAMENX %none %x",
    "SET %a v; COPY %a %b; GET %b; COPY %a %b; SET %a w; COPY %a %b REPLACE; GET %b; COPY %none %c; COPY %a %a; COPY %a %c DB 1; EXISTS %c; COPY %a %c DB 99; COPY %a %c FOO; COPY %a; COPY %a %c DB x; COPY %a %c DB",
    "SET %a v; SELECT 1; GET %a; SET %a w; SELECT 0; GET %a; SELECT 1; GET %a; DEL %a; SELECT 15; EXISTS %a; SELECT 16; SELECT 0; GET %a",
    "SELECT 9; FLUSHDB; SET %a 1; SET %b 2; HSET %h f v; DBSIZE; FLUSHDB; DBSIZE; GET %a; KEYS *; RANDOMKEY; SET %a 3; GET %a; DBSIZE; FLUSHDB ASYNC; FLUSHDB SYNC; FLUSHDB x; FLUSHDB ASYNC x; EXISTS %a; SELECT 0",
    "PUBLISH %c hello; PUBLISH; PUBLISH a; PUBSUB CHANNELS %*; PUBSUB NUMSUB %a %b; PUBSUB NUMSUB; PUBSUB NUMPAT; PUBSUB NUMPAT x; PUBSUB NOSUCH; PUBSUB; UNSUBSCRIBE; PUNSUBSCRIBE",
    "CONFIG SET; CONFIG SET a; CONFIG SET nosuch 1; CONFIG SET maxmemory; CONFIG RESETSTAT; CONFIG RESETSTAT x; CONFIG SET slowlog-log-slower-than 20000; CONFIG GET slowlog-log-slower-than; CONFIG SET notify-keyspace-events ''; CONFIG GET databases",
    "LATENCY; LATENCY LATEST; LATENCY LATEST x; LATENCY RESET; LATENCY RESET x; LATENCY HISTORY; LATENCY NOSUCH",
    "CLIENT KILL; CLIENT KILL 1.2.3.4:5; CLIENT KILL ADDR 1.2.3.4:5; CLIENT KILL ID 0; CLIENT KILL ID x; CLIENT KILL ID 99999999; CLIENT KILL FOO bar; CLIENT UNBLOCK x; CLIENT UNBLOCK 99999999; CLIENT UNPAUSE; CLIENT PAUSE x; CLIENT PAUSE -1; CLIENT PAUSE 1 FOO; CLIENT REPLY FOO; CLIENT REPLY; CLIENT REPLY ON; CLIENT PAUSE",
    "EVAL return\\x201 0; EVAL; EVAL a; EVAL a x; EVAL a 1; EVAL a -1; EVAL return\\x20{1,2,{3,'x'},false} 0; EVAL return\\x20ARGV[1] 0 hello; EVAL return\\x20redis.call('set',KEYS[1],ARGV[1]) 1 %a v; GET %a; EVAL return\\x20redis.call('get',KEYS[1]) 1 %a; EVAL return\\x20redis.call('incr',KEYS[1]) 1 %n",
    "EVAL return\\x20redis.error_reply('MY\\x20error') 0; EVAL return\\x20{err='X\\x20y'} 0; EVAL return\\x20redis.status_reply('FINE') 0; EVAL return\\x20redis.pcall('incr',KEYS[1],1) 1 %a; EVAL return\\x203.99 0; EVAL return\\x20true 0; EVAL return\\x20nil 0; EVAL return\\x20cjson.encode({1,2,'x'}) 0; EVAL return\\x20tostring(1.5) 0",
    "SCRIPT LOAD return\\x201; SCRIPT EXISTS e0e1f9fabfc9d4800c877a703b823ac0578ff8db nosuch; EVALSHA e0e1f9fabfc9d4800c877a703b823ac0578ff8db 0; EVALSHA E0E1F9FABFC9D4800C877A703B823AC0578FF8DB 0; EVALSHA ffffffffffffffffffffffffffffffffffffffff 0; SCRIPT; SCRIPT NOSUCH; SCRIPT LOAD; SCRIPT EXISTS; SCRIPT FLUSH x; SCRIPT FLUSH ASYNC; SCRIPT KILL; EVALSHA e0e1f9fabfc9d4800c877a703b823ac0578ff8db 0; EVALSHA; FUNCTION FLUSH",
    "EVAL_RO return\\x20redis.call('get',KEYS[1]) 1 %a; MULTI; EVAL return\\x20redis.call('incr',KEYS[1]) 1 %a; GET %a; EXEC; SET %a x; EVAL if\\x20redis.call('get',KEYS[1])==ARGV[1]\\x20then\\x20return\\x20redis.call('del',KEYS[1])\\x20else\\x20return\\x200\\x20end 1 %a x; EXISTS %a",
    "INCR %a; INCR %a; DECR %a; INCRBY %a 40; DECRBY %a 2; GET %a; TTL %a; INCRBY %a 9223372036854775807; DECRBY %a -9223372036854775808; INCRBY %a x; INCRBY %a 1.5; INCRBY %a 9223372036854775808; OBJECT ENCODING %a",
    "SET %a 9223372036854775807; INCR %a; SET %a -9223372036854775808; DECR %a; SET %a 007; INCR %a; SET %a ''; INCR %a; SET %a x; DECR %a; SET %a 5 EX 100; INCR %a; TTL %a; SET %a -0; INCR %a; SET %a +1; INCR %a",
    "INCRBYFLOAT %a 0.1; INCRBYFLOAT %a 0.2; INCRBYFLOAT %a -1; GET %a; SET %a 10.50; INCRBYFLOAT %a 0.1; INCRBYFLOAT %a -5; SET %a 5.0e3; INCRBYFLOAT %a 2.0e2; INCRBYFLOAT %a x; INCRBYFLOAT %a inf; SET %a x; INCRBYFLOAT %a 1; SET %a 3; INCRBYFLOAT %a 1.0; INCRBYFLOAT %a 1000000000000; TTL %a",
    "SET %a 5 EX 100; INCRBYFLOAT %a 1.5; TTL %a; APPEND %a x; TTL %a; SETRANGE %a 0 y; TTL %a; GETSET %a z; TTL %a",
    "APPEND %a hello; APPEND %a \\x20world; GET %a; APPEND %a ''; STRLEN %a; APPEND %none ''; EXISTS %none; APPEND; APPEND %a",
    "SETRANGE %a 3 abc; GET %a; SETRANGE %a 0 x; GET %a; SETRANGE %a -1 x; SETRANGE %a x y; SETRANGE %none 5 ''; EXISTS %none; SETRANGE %a 1 ''; SETRANGE %a 3 abcdef; GET %a; SETRANGE %a 99999999999999999999 x",
    "SETBIT %a 7 1; GET %a; SETBIT %a 7 0; SETBIT %a 7 1; SETBIT %a 20 1; STRLEN %a; GETBIT %a 20; BITCOUNT %a; SETBIT %a -1 1; SETBIT %a 0 2; SETBIT %a x 1; SETBIT %a 4294967296 1; SETBIT %a 0 x; SETBIT %a 0",
    "SET %a v NX; SET %a w NX; GET %a; SET %a w XX; GET %a; SET %none w XX; EXISTS %none; SET %a x NX GET; GET %a; SET %b y NX GET; GET %b; SET %a z XX GET; SET %none z XX GET; SET %a q GET; SET %a r GET GET",
    "SET %a v EX 100; SET %a w KEEPTTL; TTL %a; GET %a; SET %a x; TTL %a; SET %a v KEEPTTL; TTL %a; SET %none v KEEPTTL; TTL %none; SET %a v NX XX; SET %a v KEEPTTL EX 5; SET %a v EX 5 KEEPTTL; SET %a v KEEPTTL KEEPTTL; SET %a v NX NX; SET %a v EX 100 NX",
    "SET %a v EX 100 NX; TTL %a; SET %a v XX PX 100000; TTL %a; SET %a v XX EXAT 99999999999; EXPIRETIME %a; SET %a v EX 0 NX; SET %a v EX x NX; SET %a v XX EX 10 PX 10; SET %b v EX -5 NX",
    "SETNX %a 1; SETNX %a 2; GET %a; SETNX; SETNX %a; SETNX %a 1 2; MSETNX; MSETNX %a; MSETNX %a 1 %b; MSETNX %c 1; MSETNX %c 2; GET %c",
    "GETSET %a 1; GETSET %a 2; GET %a; GETSET; GETSET %a; GETDEL %a; GETDEL %a; EXISTS %a; GETDEL; GETDEL a b",
    "SET %a v; GETEX %a; GETEX %a EX 100; TTL %a; GETEX %a PERSIST; TTL %a; GETEX %a PX 100000; TTL %a; GETEX %a EX 5 EX 200; TTL %a; GETEX %a EXAT 99999999999; EXPIRETIME %a; GETEX %a; EXPIRETIME %a; GETEX %none; GETEX %none EX 5; GETEX %a EX 0; GETEX %a EX x; GETEX %a EX; GETEX %a FOO; GETEX %a EX 5 PX 5; GETEX %a PERSIST EX 5; GETEX %a PXAT 1; EXISTS %a",
    "SET %a v; EXPIRE %a 100 XX; TTL %a; EXPIRE %a 100 NX; EXPIRE %a 200 NX; TTL %a; EXPIRE %a 200 XX; TTL %a; EXPIRE %a 50 GT; TTL %a; EXPIRE %a 300 GT; TTL %a; EXPIRE %a 400 LT; TTL %a; EXPIRE %a 60 LT; TTL %a",
    "SET %a v; EXPIRE %a 100 GT; TTL %a; EXPIRE %a 100 LT; TTL %a; EXPIRE %a 200 XX GT; TTL %a; EXPIRE %a 5 NX XX; EXPIRE %a 5 NX GT; EXPIRE %a 5 NX LT; EXPIRE %a 5 GT LT; EXPIRE %a 5 FOO; EXPIRE %a 5 NX FOO; EXPIRE %none 5 NX; EXPIRE %a -1 GT; TTL %a; EXPIRE %a -1 LT; EXISTS %a",
    "PEXPIRE %a 100000 NX; SET %a v; PEXPIRE %a 100000 NX; PEXPIREAT %a 99999999999999 GT; PEXPIRETIME %a; EXPIREAT %a 1 NX; EXISTS %a; EXPIREAT %a 1 XX; EXISTS %a",
    "HSET %h a 1; HSET %h a 2 b 3; HGET %h a; HGET %h none; HGET %none a; HMGET %h a b c; HMGET %none a; HGETALL %h; HGETALL %none; HLEN %h; HLEN %none; HEXISTS %h a; HEXISTS %h c; HEXISTS %none c; HKEYS %h; HVALS %h; HKEYS %none; HVALS %none; HSTRLEN %h b; HSTRLEN %h c; TYPE %h; OBJECT ENCODING %h",
    "HSETNX %h a 1; HSETNX %h a 2; HGET %h a; HDEL %h a; EXISTS %h; HDEL %h a; HSET %h a 1 b 2 c 3; HDEL %h a b x; HGETALL %h; HMSET %h a 1 b 2; HGETALL %h; HMSET %h a; HSET %h a; HSET %h a 1 b; HDEL %h; HGET %h; HGETALL; HGETALL a b",
    "HINCRBY %h a 5; HINCRBY %h a -7; HINCRBY %h a x; HSET %h s v; HINCRBY %h s 1; HINCRBY %h a 9223372036854775807; HINCRBY %h a 9223372036854775807; HINCRBYFLOAT %h f 10.5; HINCRBYFLOAT %h f 0.1; HINCRBYFLOAT %h s 1; HINCRBYFLOAT %h f x; HINCRBYFLOAT %h f inf; HGETALL %h",
    "HSET %h a 1; GET %h; SET %s v; HGET %s a; HSET %s a 1; HGETALL %s; HLEN %s; HDEL %s a; HINCRBY %s a 1; INCR %h; APPEND %h x; STRLEN %h; GETRANGE %h 0 1; SETRANGE %h 0 x; GETDEL %h; GETEX %h; GETSET %h x; SET %h v GET; SET %h v NX; SETNX %h v; MGET %h %s; SETBIT %h 0 1; GETBIT %h 0; BITCOUNT %h; INCRBYFLOAT %h 1; SET %h v; GET %h",
    "HSET %h a 1; EXPIRE %h 100; TTL %h; HSET %h b 2; TTL %h; PERSIST %h; TTL %h; EXPIRE %h 100 NX; HDEL %h a b; TTL %h; HSET %h a x*65; OBJECT ENCODING %h; DEL %h; EXISTS %h",
    "SADD %s a b c a; SADD %s a; SCARD %s; SISMEMBER %s a; SISMEMBER %s x; SMISMEMBER %s a x b; SREM %s a x; SCARD %s; TYPE %s; GET %s; HGET %s a; SREM %s b c; EXISTS %s; SMEMBERS %s; SCARD %s; SPOP %s; SPOP %s 2; SPOP %s -1; SRANDMEMBER %s; SRANDMEMBER %s 2; SRANDMEMBER %s -2; SRANDMEMBER %s x; SRANDMEMBER %s 1 2; SADD %s one; SPOP %s; EXISTS %s; SADD %s one; SMEMBERS %s; SRANDMEMBER %s; SRANDMEMBER %s 5; SRANDMEMBER %s -3; SPOP %s 0; SPOP %s 5; EXISTS %s",
    "SADD %s 1 2 3; OBJECT ENCODING %s; SADD %s x; OBJECT ENCODING %s; SSCAN %none 0; SSCAN %s x; SSCAN %s 0 COUNT 0; SADD %t one; SSCAN %t 0; SSCAN %t 0 MATCH x*; SET %v 1; SADD %v a; SMEMBERS %v; SSCAN %v 0; SPOP %v; SCARD %v; EXPIRE %t 100; SADD %t two; TTL %t",
    "RPUSH %l a b c; LPUSH %l y x; LRANGE %l 0 -1; LRANGE %l 1 2; LRANGE %l -2 100; LRANGE %l 3 1; LLEN %l; LINDEX %l 0; LINDEX %l -1; LINDEX %l 99; LSET %l 1 Y; LSET %l 99 z; LSET %none 0 z; LRANGE %l 0 -1; TYPE %l; GET %l; LPOP %l; RPOP %l; LPOP %l 2; LLEN %l; RPOP %l 100; EXISTS %l; LPOP %l; LPOP %l 1; LPOP %l 0; LPOP %l -1; LPOP %l x; LPUSHX %l a; RPUSHX %l a; EXISTS %l",
    "RPUSH %l a b a c a; LREM %l 1 a; LRANGE %l 0 -1; LREM %l -1 a; LRANGE %l 0 -1; RPUSH %l a a; LREM %l 0 a; LRANGE %l 0 -1; LREM %l 0 x; LREM %l x a; LINSERT %l BEFORE c X; LINSERT %l after c Y; LINSERT %l BEFORE none Z; LINSERT %none BEFORE a Z; LINSERT %l FOO a b; LRANGE %l 0 -1; LTRIM %l 1 2; LRANGE %l 0 -1; LTRIM %l 5 9; EXISTS %l; LTRIM %none 0 1; RPOPLPUSH %none %none; RPUSH %m 1 2 3; RPOPLPUSH %m %m; LMOVE %m %m LEFT RIGHT; LMOVE %m %m LEFT LEFT; LRANGE %m 0 -1; LMOVE %m %m FOO LEFT; OBJECT ENCODING %m",
    "RPUSH %l a b c 1 2 3 c c; LPOS %l c; LPOS %l c RANK 2; LPOS %l c RANK -1; LPOS %l c RANK -2; LPOS %l c COUNT 2; LPOS %l c COUNT 0; LPOS %l c RANK -1 COUNT 2; LPOS %l c RANK 5; LPOS %l x; LPOS %l x COUNT 0; LPOS %none x; LPOS %none x COUNT 1; LPOS %l c MAXLEN 2; LPOS %l c MAXLEN 3; LPOS %l c RANK -1 MAXLEN 1; LPOS %l c RANK 0; LPOS %l c COUNT -1; LPOS %l c MAXLEN -1; LPOS %l c RANK; LPOS %l c RANK x",
    "ZADD %z 1 a 2 b 3 c; ZADD %z 1 a; ZADD %z 5 a; ZADD %z CH 6 a 7 d; ZRANGE %z 0 -1 WITHSCORES; ZSCORE %z a; ZSCORE %z x; ZSCORE %none x; ZMSCORE %z a x; ZCARD %z; ZRANK %z b; ZREVRANK %z b; ZRANK %z x; ZRANK %none x; ZINCRBY %z 1.5 b; ZINCRBY %z x b; ZINCRBY %n inf a; ZINCRBY %n -inf a; TYPE %z; GET %z; OBJECT ENCODING %z; ZREM %z a x; ZREM %z b c d; EXISTS %z; HGET %z a; SADD %z a",
    "ZADD %z NX 1 a; ZADD %z NX 2 a; ZADD %z XX 3 a 4 b; ZADD %z GT 2 a; ZADD %z LT 2 a; ZADD %z GT CH 9 a; ZSCORE %z a; ZADD %z INCR 1 a; ZADD %z NX INCR 1 a; ZADD %z XX INCR 1 x; ZADD %z NX XX 1 a; ZADD %z GT LT 1 a; ZADD %z GT NX 1 a; ZADD %z INCR 1 a 2 b; ZADD %z 1; ZADD %z 1 a 2; ZADD %z x a; ZADD %z nan a; ZADD %z 1 a x b; ZADD %z NX; ZADD %z XX 1 new; ZCARD %z; ZADD %none XX 1 a; EXISTS %none",
    "ZADD %z 1 a 2 b 3 c 4 d; ZRANGE %z 1 2; ZRANGE %z 0 0 REV; ZREVRANGE %z 0 1 WITHSCORES; ZRANGEBYSCORE %z 2 3; ZRANGEBYSCORE %z (2 +inf WITHSCORES; ZRANGEBYSCORE %z -inf (3 LIMIT 1 5; ZREVRANGEBYSCORE %z 3 2; ZREVRANGEBYSCORE %z +inf -inf LIMIT 0 2 WITHSCORES; ZRANGE %z 2 3 BYSCORE; ZRANGE %z 3 2 BYSCORE REV; ZRANGE %z 0 1 LIMIT 0 1; ZRANGE %z - + BYLEX WITHSCORES; ZCOUNT %z 2 (4; ZCOUNT %z x 1; ZRANGE %z x 1; ZRANGE %z 0 1 FOO; ZRANGEBYSCORE %z 1 2 LIMIT x 1; ZRANGEBYSCORE %z 1 4 LIMIT -1 2; ZRANGEBYSCORE %z 1 4 LIMIT 1 -5",
    "ZADD %z 0 a 0 b 0 c 0 d; ZRANGEBYLEX %z - +; ZRANGEBYLEX %z [b (d; ZREVRANGEBYLEX %z + [b LIMIT 1 1; ZLEXCOUNT %z (a [c; ZLEXCOUNT %z a b; ZRANGE %z [b + BYLEX; ZREMRANGEBYLEX %z [b [c; ZRANGE %z 0 -1; ZREMRANGEBYRANK %z 0 0; ZREMRANGEBYSCORE %z 1 2; ZREMRANGEBYSCORE %z -inf +inf; EXISTS %z; ZREMRANGEBYRANK %none 0 1; ZRANGE %none 0 -1; ZRANGE %none 0 -1 WITHSCORES",
    "ZADD %z 1 a 2 b 3 c; ZPOPMIN %z; ZPOPMAX %z 1; ZPOPMIN %z 0; ZPOPMIN %z -1; ZPOPMIN %z x; ZPOPMIN %z 1 2; ZPOPMAX %z 9; EXISTS %z; ZPOPMIN %z; ZPOPMIN %z 2; ZADD %z 1 a; ZRANDMEMBER %z; ZRANDMEMBER %z 2; ZRANDMEMBER %z 2 WITHSCORES; ZRANDMEMBER %z -2 WITHSCORES; ZRANDMEMBER %z 1 FOO; ZRANDMEMBER %none; ZRANDMEMBER %none 1; ZSCAN %z 0; ZSCAN %z 0 MATCH x; ZSCAN %none 0; EXPIRE %z 100; ZADD %z 2 b; TTL %z",
    "ZADD %z 3 a 3.5 b -0.25 c 1e20 d inf e 0 f 1700000000000 g; ZRANGE %z 0 -1 WITHSCORES; ZSCORE %z d; ZINCRBY %z 0.125 b; HSET %h f v; HRANDFIELD %h; HRANDFIELD %h 2; HRANDFIELD %h 2 WITHVALUES; HRANDFIELD %h -2 WITHVALUES; HRANDFIELD %h 2 FOO; HRANDFIELD %none; HRANDFIELD %none 2; HRANDFIELD %h x",
    "MULTI; SADD %s a b; RPUSH %l a b; ZADD %z 1 a; SMEMBERS %x; LRANGE %l 0 -1; ZRANGE %z 0 -1 WITHSCORES; LPOP %l 5; SADD %l x; EXEC; EVAL return\\x20redis.call('zrange',KEYS[1],0,-1,'withscores') 1 %z; EVAL return\\x20redis.call('zscore',KEYS[1],'a') 1 %z; EVAL redis.call('rpush',KEYS[1],'a','b')\\x20return\\x20redis.call('lrange',KEYS[1],0,-1) 1 %q; COPY %z %y; ZRANGE %y 0 -1; RENAME %y %w; ZCARD %w",
    "MULTI; INCR %a; INCR %a; HSET %h f v; GET %a; SET %a x NX; EXEC; GET %a; MULTI; INCR %h; GET %a; EXEC",
    "GET %none; STRLEN %none; TYPE %none; TTL %none; PTTL %none; EXPIRETIME %none; PERSIST %none",
    "SET %a hello; GETRANGE %a 0 -1; GETRANGE %a 1 3; GETRANGE %a -3 -1; GETRANGE %a -1 -3; GETRANGE %a 5 9; GETRANGE %a -100 1; SUBSTR %a 0 2",
    "SET %a \\xff\\xf0\\x00; BITPOS %a 0; BITPOS %a 1 2; BITPOS %a 0 0 0; BITPOS %a 0 9 11 BIT; BITPOS %a 0 9 12 bit; BITPOS %a 1 -1 -3; BITPOS %a 1 -10 -20; BITPOS %a 0 3; BITPOS %a 2; BITPOS %a x; BITPOS %a 1 x; BITPOS %a 1 0 1 WORD; BITPOS %a 1 0 1 BIT x; BITPOS %none 0; BITPOS %none 1; BITPOS %none 1 x; BITPOS %a 0 0 -1 BIT; BITPOS %a 1 12 -1 BIT; SET %b \\xff\\xff; BITPOS %b 0; BITPOS %b 0 0 -1; BITPOS %b 0 1; BITPOS %b 0 2; SET %c ''; BITPOS %c 0; BITPOS %c 1; BITPOS %c 0 0; HSET %h f v; BITPOS %h 1",
    "BITFIELD %a SET i8 #0 100 INCRBY i8 #0 100 GET u8 #0; GET %a; BITFIELD %a OVERFLOW SAT INCRBY i8 #0 -200 INCRBY i8 #0 -200 OVERFLOW FAIL INCRBY i8 #0 -1 GET i8 0 OVERFLOW WRAP INCRBY i8 #0 -1; STRLEN %a; BITFIELD %b OVERFLOW FAIL SET u4 12 77; EXISTS %b; STRLEN %b; BITFIELD %b SET u4 12 77 GET u4 12; BITFIELD %b OVERFLOW SAT SET u8 0 -1 GET u8 0; BITFIELD %b SET i64 3 -5 GET i64 3 INCRBY i64 3 9223372036854775807 INCRBY i64 3 9223372036854775807; BITFIELD %b OVERFLOW SAT INCRBY u63 1 9223372036854775807; GET %b; BITFIELD %none GET u8 0 GET i8 100; EXISTS %none; BITFIELD %none",
    "BITFIELD %a GET u64 0; BITFIELD %a GET i65 0; BITFIELD %a GET I8 0; BITFIELD %a GET u0 0; BITFIELD %a GET u8 -1; BITFIELD %a GET u8 #x; BITFIELD %a GET u8 4294967295; BITFIELD %a GET u8 4294967296; BITFIELD %a GET u8; BITFIELD %a SET u8 0; BITFIELD %a SET u8 0 x; BITFIELD %a OVERFLOW NO; BITFIELD %a OVERFLOW; BITFIELD %a FOO u8 0; BITFIELD_RO %a SET u8 0 1; BITFIELD_RO %a GET u8 0; BITFIELD_RO %a; HSET %h f v; BITFIELD %h GET u8 0; BITFIELD %h SET u8 0 1; BITFIELD_RO %h GET u8 0",
    "SPUBLISH %c x; SPUBLISH %c; PUBSUB SHARDCHANNELS %*; PUBSUB SHARDNUMSUB %a; PUBSUB SHARDNUMSUB; PUBSUB SHARDCHANNELS a b; CLIENT LIST TYPE foo; CLIENT LIST ID x; CLIENT LIST FOO; CLIENT LIST TYPE; CLIENT LIST ID 999999; CLIENT LIST TYPE master; CLIENT KILL TYPE foo; CLIENT KILL TYPE master; CLIENT KILL USER foo",
    "EVAL return\\x20{bit.tobit(4294967295),bit.tobit(1.5),bit.tobit(2.5),bit.tobit(-1.5),bit.tobit(2^40+5)} 0; EVAL return\\x20{bit.tohex(255),bit.tohex(255,4),bit.tohex(-1,-3),bit.tohex(1,99),bit.tohex(1,0)} 0; EVAL return\\x20{bit.band(255,15,7),bit.bor(1,2,4),bit.bxor(7,2),bit.bnot(0),bit.bswap(1)} 0; EVAL return\\x20{bit.lshift(1,31),bit.rshift(-1,28),bit.arshift(-256,4),bit.rol(1,33),bit.ror(1,1),bit.lshift(1,-1)} 0; EVAL return\\x20{pcall(function()\\x20return\\x20bit.band()\\x20end)} 0; EVAL return\\x20{pcall(function()\\x20return\\x20bit.bnot('x')\\x20end)} 0; EVAL return\\x20bit.band('12',8) 0",
    "EVAL return\\x20cmsgpack.pack(1,-1,127,128,255,256,65535,65536,4294967295,4294967296,2^53) 0; EVAL return\\x20cmsgpack.pack(-32,-33,-128,-129,-32768,-32769,-2147483648,-2147483649) 0; EVAL return\\x20cmsgpack.pack(1.5,0.1,1e300,true,false,nil,'x',string.rep('a',31)) 0; EVAL return\\x20cmsgpack.pack(string.rep('a',32),string.rep('b',256)) 0; EVAL return\\x20cmsgpack.pack({1,2,{3}},{},{a=1},{1,nil,3}) 0; EVAL return\\x20#cmsgpack.pack(string.rep('b',70000)) 0; EVAL return\\x20{pcall(function()\\x20return\\x20cmsgpack.pack()\\x20end)} 0; EVAL return\\x20{cmsgpack.unpack(cmsgpack.pack(1,-5,'x',true,{1,{2,'y'}},70000,-70000))} 0; EVAL return\\x20cmsgpack.unpack(cmsgpack.pack({a='b'})).a 0; EVAL return\\x20tostring(cmsgpack.unpack(cmsgpack.pack(0.1))) 0; EVAL return\\x20{cmsgpack.unpack_one(cmsgpack.pack(1,2,3))} 0; EVAL return\\x20{cmsgpack.unpack_one(cmsgpack.pack(1,2,3),2)} 0; EVAL return\\x20{cmsgpack.unpack_limit(cmsgpack.pack(1,2,3),2)} 0; EVAL return\\x20{cmsgpack.unpack_limit(cmsgpack.pack(1,2,3),2,1)} 0; EVAL return\\x20{pcall(function()\\x20return\\x20cmsgpack.unpack('\\193')\\x20end)} 0; EVAL return\\x20{pcall(function()\\x20return\\x20cmsgpack.unpack(string.char(146,1))\\x20end)} 0; EVAL return\\x20{pcall(function()\\x20return\\x20cmsgpack.unpack(string.char(193))\\x20end)} 0; EVAL return\\x20{pcall(function()\\x20return\\x20cmsgpack.unpack_one('a',9)\\x20end)} 0; EVAL return\\x20{cmsgpack.unpack('')} 0",
    "EVAL return\\x20struct.pack('>I2',258) 0; EVAL return\\x20struct.pack('<I2',258) 0; EVAL return\\x20struct.pack('bBhHlL',-1,255,-2,65535,-3,4) 0; EVAL return\\x20struct.pack('>fd',1.5,-2.25) 0; EVAL return\\x20struct.pack('sc2c0x','ab','xyz','q') 0; EVAL return\\x20struct.pack('!4bI4',1,2) 0; EVAL return\\x20struct.pack('!bd',1,2) 0; EVAL return\\x20{struct.unpack('>I2','\\x01\\x02')} 0; EVAL return\\x20{struct.unpack('bBhHlL',struct.pack('bBhHlL',-1,255,-2,65535,-3,4))} 0; EVAL return\\x20{struct.unpack('sc2Bc0',struct.pack('sc2Bc0','ab','xy',3,'hey'))} 0; EVAL return\\x20{struct.unpack('>i3',struct.pack('>i3',-5))} 0; EVAL return\\x20{struct.unpack('B','abc',2)} 0; EVAL return\\x20{pcall(function()\\x20return\\x20struct.unpack('I4','abc')\\x20end)} 0; EVAL return\\x20{pcall(function()\\x20return\\x20struct.unpack('c0','abc')\\x20end)} 0; EVAL return\\x20{pcall(function()\\x20return\\x20struct.unpack('s','abc')\\x20end)} 0; EVAL return\\x20{pcall(function()\\x20return\\x20struct.unpack('B','abc',0)\\x20end)} 0; EVAL return\\x20{pcall(function()\\x20return\\x20struct.pack('c5','abc')\\x20end)} 0; EVAL return\\x20{pcall(function()\\x20return\\x20struct.pack('z',1)\\x20end)} 0; EVAL return\\x20{pcall(function()\\x20return\\x20struct.pack('!3b',1)\\x20end)} 0; EVAL return\\x20{struct.size('bIh'),struct.size('!bIh'),struct.size('c5x')} 0; EVAL return\\x20{pcall(function()\\x20return\\x20struct.size('s')\\x20end)} 0",
    "COMMAND GETKEYSANDFLAGS GET a; COMMAND GETKEYSANDFLAGS SET a 1; COMMAND GETKEYSANDFLAGS SET a 1 GET; COMMAND GETKEYSANDFLAGS MSET a 1 b 2; COMMAND GETKEYSANDFLAGS LMOVE a b LEFT RIGHT; COMMAND GETKEYSANDFLAGS DEL a b; COMMAND GETKEYSANDFLAGS INCR a; COMMAND GETKEYSANDFLAGS EXISTS a; COMMAND GETKEYSANDFLAGS PING; COMMAND GETKEYSANDFLAGS NOSUCH a; COMMAND GETKEYSANDFLAGS",
    "COMMAND GETKEYS GET a; COMMAND GETKEYS MSET a 1 b 2; COMMAND GETKEYS EVAL x 2 a b c; COMMAND GETKEYS EVAL x 0; COMMAND GETKEYS EVAL x 9 a; COMMAND GETKEYS PING; COMMAND GETKEYS NOSUCH a; COMMAND GETKEYS GET; COMMAND GETKEYS; COMMAND GETKEYS RENAME a b; COMMAND GETKEYS DEL a b c; COMMAND LIST FILTERBY MODULE x; COMMAND LIST FILTERBY PATTERN hsetn*; COMMAND LIST FILTERBY FOO x; COMMAND LIST FILTERBY; COMMAND GETKEYS OBJECT ENCODING k",
    "SET %a v PX 100000; WATCH %a; MULTI; SET %b 1; EXEC; GET %b",
    "SET %a ''; GETRANGE %a 0 -1; STRLEN %a; BITCOUNT %a; GETBIT %a 0; OBJECT ENCODING %a",
    "SET %a foobar; BITCOUNT %a; BITCOUNT %a 0 0; BITCOUNT %a 1 1; BITCOUNT %a 1 1 BYTE; BITCOUNT %a 5 30 BIT; BITCOUNT %a -8 -1 BIT; BITCOUNT %a 3 3 bit; BITCOUNT %a 0 0 WORD; BITCOUNT %a 1; BITCOUNT %a x y",
    "SET %a \\x00\\xff\\x80\\x01; BITCOUNT %a; GETBIT %a 0; GETBIT %a 8; GETBIT %a 16; GETBIT %a 17; GETBIT %a 31; GETBIT %a 32; GETBIT %a 4294967295; GETBIT %a 4294967296; GETBIT %a -1; GETBIT %a x; GET %a",
    "SET %a 123; OBJECT ENCODING %a; OBJECT ENCODING %none; OBJECT IDLETIME %none; OBJECT FREQ %none; OBJECT REFCOUNT %none",
    "SET %a -9223372036854775808; OBJECT ENCODING %a; SET %a 9223372036854775808; OBJECT ENCODING %a; SET %a 007; OBJECT ENCODING %a; SET %a x*44; OBJECT ENCODING %a; SET %a x*45; OBJECT ENCODING %a; OBJECT REFCOUNT %a",
    "OBJECT; OBJECT NOSUCH %a; OBJECT ENCODING; OBJECT ENCODING a b; OBJECT HELP x; OBJECT NOSUCH",
    "OBJECT HELP",
    "RPUSH %b 1 2 3 4; LMPOP 2 %a %b LEFT; LMPOP 2 %a %b right count 2; LMPOP 1 %b LEFT COUNT 9; LMPOP 2 %a %b LEFT; SET %s v; LMPOP 2 %a %s LEFT; LMPOP 0 %a LEFT; LMPOP x %a LEFT; LMPOP 2 %a LEFT; LMPOP 1 %a UP; LMPOP 1 %a LEFT COUNT; LMPOP 1 %a LEFT COUNT 0; LMPOP 1 %a LEFT COUNT 1 COUNT 2; COMMAND GETKEYS LMPOP 2 a b LEFT",
    "ZADD %b 1 a 2.5 b 3 c 4 d; ZMPOP 2 %a %b MIN; ZMPOP 2 %a %b max COUNT 2; ZMPOP 1 %b MIN COUNT 9; ZMPOP 2 %a %b MIN; SET %s v; ZMPOP 2 %a %s MIN; ZMPOP 1 %a LEFT; ZMPOP 1 %a MIN COUNT -1",
    "SADD %a 10 9 100 2 -1; SADD %b 9 10 33; SMEMBERS %a; SSCAN %a 0; SUNION %a %b; SINTER %a %b; SDIFF %a %b; SRANDMEMBER %a 9; SPOP %a 9",
    "RPUSH %b 1 2 3 4 5 6; BLPOP %a %b 0; BRPOP %b 1; BLMOVE %b %c LEFT RIGHT 0; BRPOPLPUSH %b %b 0; BLMPOP 0 2 %a %b RIGHT COUNT 2; BLMPOP 0 1 %b LEFT; BLPOP %a %b 0.01; BLMOVE %a %b LEFT LEFT 0.01; BLMPOP 0.01 1 %a LEFT; SET %s v; BLPOP %a %s %c 0; BLPOP %s 0; BRPOPLPUSH %c %s 0; BLPOP %c %s 0; BLPOP %a -1; BLPOP %a x; BLPOP %a; BLMPOP 0 0 %a LEFT; BLMPOP 0 2 %a LEFT; BLMPOP x 1 %a LEFT; BLMOVE %a %b UP LEFT 0; CLIENT UNBLOCK 0; CLIENT UNBLOCK 0 x; ROLE",
    "ZADD %z 1 a 2.5 b 3 c 4 d 5 e; BZPOPMIN %y %z 0; BZPOPMIN %z 0; BZMPOP 0 1 %z MAX; BZMPOP 0 2 %y %z MIN COUNT 9; BZPOPMAX %z 0.01; BZMPOP 0 1 %z LEFT; MULTI; BLPOP %a 0; BLMOVE %a %b LEFT LEFT 0; BZPOPMIN %z 0; BZMPOP 0 1 %z MIN; RPUSH %a 1; BRPOP %b %a 0; EXEC; MULTI; BLPOP %a 0; EXEC",
    "PFCOUNT %a; PFADD %a; GET %a; PFADD %a; PFADD %a 1 2 3 ''; PFADD %a 2; GET %a; EXPIRE %a 100; PFADD %a 4; PFCOUNT %a; PFADD %b 4 5; PFCOUNT %a %b %none; PFMERGE %a %b %none; TTL %a; PFCOUNT %a; PFMERGE %e; PFCOUNT %e; TYPE %e; SET %s v; PFADD %s 1; PFCOUNT %a %s; PFMERGE %s %a; RPUSH %l 1; PFCOUNT %l; APPEND %b hello; PFCOUNT %b; SETRANGE %e 4 x; PFCOUNT %e",
    "READONLY; READWRITE; ASKING; READONLY x; CLUSTER INFO; CLUSTER SLOTS; CLUSTER; MULTI; READONLY; EXEC",
    "DEL ''; GET ''; SET '' 1; INCR ''; MGET '' ''; KEYS ''; RENAME '' %a; COPY %a ''; EVAL return\\x20redis.call('get',KEYS[1]) 1 ''; DEL ''",
    "SLOWLOG; SLOWLOG NOSUCH; SLOWLOG LEN x; SLOWLOG GET x; SLOWLOG GET -2; SLOWLOG GET 1 2; SLOWLOG HELP; SLOWLOG RESET; SLOWLOG GET 0",
    "MEMORY USAGE %none; MEMORY USAGE; MEMORY NOSUCH %a; MEMORY USAGE %a SAMPLES; MEMORY USAGE %a SAMPLES x; MEMORY USAGE %a X 1; MEMORY NOSUCH",
    "SET %a v EX 100; TTL %a; PERSIST %a; TTL %a; PERSIST %a; EXPIRE %a 100; TTL %a; EXPIRE %none 100; EXPIRE %a -1; GET %a; EXISTS %a",
    "SET %a v PX 100000; TTL %a; SET %a v; TTL %a; SET %a v EXAT 99999999999; EXPIRETIME %a; PEXPIRETIME %a; SET %a v PXAT 99999999999999; EXPIRETIME %a; PEXPIRETIME %a",
    "SET %a v EX 5 EX 100; TTL %a; SET %a v EX 0; SET %a v EX -1; SET %a v PX 0; SET %a v EX x; SET %a v EX; SET %a v EX 1 PX 1; SET %a v FOO; SET %a v EX 9223372036854775807; SET %a v KEEPTTL EX 1; SET %a v NX XX",
    "SETEX %a 0 v; SETEX %a -1 v; SETEX %a x v; SETEX %a 100 v; TTL %a; PSETEX %a 0 v; PSETEX %a 100000 v; TTL %a; SETEX %a 9223372036854775807 v",
    "EXPIRE %a 1 NO; EXPIRE %a x; EXPIREAT %a x; PEXPIRE %a 9223372036854775807; EXPIRE %a 9223372036854775807; SET %a v; EXPIRE %a 9223372036854775807; PEXPIREAT %a -1; EXISTS %a",
    "MSET %a 1 %b 2; MGET %a %b %c; MSET %a; MSET %a 1 %b; MSET; MGET; DEL %a %b %c; DEL; EXISTS %a %a; SET %a v; EXISTS %a %a %b; TOUCH %a %b; UNLINK %a %a",
    "MULTI; SET %a 1; GET %a; EXEC; MULTI; DISCARD; EXEC; DISCARD; MULTI; MULTI; EXEC",
    "MULTI; SET %a; EXEC; MULTI; NOSUCH x; EXEC; MULTI; EXEC; MULTI; SET %a 1; SET %a 2; GET %a; DISCARD; GET %a",
    "PING; PING hello; PING a b; ECHO hello; ECHO; ECHO a b; ping; Ping x",
    "NOSUCH; NOSUCH a b c; nosuch x*200 y; ''; GE; G''ET",
    "SELECT 0; SELECT x; SELECT; SELECT -1; SELECT 99999; SELECT 0 1",
    "CLIENT NOSUCH; CLIENT; CLIENT ID x; CLIENT SETNAME; CLIENT SETNAME a\\x20b; CLIENT SETNAME ok; CLIENT GETNAME; CLIENT NO-EVICT on; CLIENT NO-EVICT maybe; CLIENT SETNAME ''; CLIENT GETNAME",
    "COMMAND COUNT x; COMMAND NOSUCH; COMMAND INFO nosuch; CONFIG; CONFIG GET; CONFIG NOSUCH; CONFIG GET nosuch*1",
    "WAIT; WAIT 0; WAIT x 0; WAIT 0 x; WAIT 0 -1; TIME x; DBSIZE x",
    "SET %\\x00\\x0d\\x0a v\\x00\\x0d\\x0a; GET %\\x00\\x0d\\x0a; STRLEN %\\x00\\x0d\\x0a; GETRANGE %\\x00\\x0d\\x0a 1 -1; TYPE %\\x00\\x0d\\x0a; DEL %\\x00\\x0d\\x0a",
    "SET %a x*100000; STRLEN %a; GETRANGE %a 99990 -1; GETRANGE %a 0 9; BITCOUNT %a; BITCOUNT %a 1 -2 BIT; GETBIT %a 799999; GETBIT %a 800000; DEL %a",
    "HELLO x; HELLO 4; HELLO 2 NOSUCH; HELLO 3 SETNAME; HELLO 3 AUTH a",
    "SCAN; SCAN x; SCAN 1.5; SCAN 0 COUNT; SCAN 0 COUNT 0; SCAN 0 COUNT x; SCAN 0 COUNT -1; SCAN 0 FOO 1; SCAN 0 MATCH; SCAN 0 MATCH a COUNT; KEYS; KEYS a b; RANDOMKEY x",
    "SET %key1 v; SET %kex2 v; KEYS %key?; KEYS %k*2; KEYS %ke[^y]*; KEYS %ke[a-x]2; KEYS %key\\1; KEYS %none*; KEYS %; DEL %key1; KEYS %key*; SET %kex2 v PX 1; KEYS nothing-like-it",
    "MSETNX %a 1 %b 2; MSETNX %b 3 %c 4; MGET %a %b %c; MSETNX %d 1 %d 2; GET %d; MSETNX %e 1 %f; RPUSH %l a b c; LMOVE %l %m LEFT RIGHT; LMOVE %l %m RIGHT LEFT; LRANGE %m 0 -1; RPOPLPUSH %l %m; EXISTS %l; LMOVE %none %m LEFT LEFT; LMOVE %m %a LEFT LEFT; LMOVE %a %m LEFT LEFT; LMOVE %m %m LEFT; LMOVE %m %m LEFT UP; RPOPLPUSH %m %m; LRANGE %m 0 -1",
    "SADD %a 1 2 3; SADD %b 2 3 4; SINTERSTORE %c %a %b; SCARD %c; SDIFFSTORE %d %a %b; SMEMBERS %d; SDIFF %a %b; SINTER %a %none; SINTERSTORE %c %a %none; EXISTS %c; SUNIONSTORE %c %a %b; SCARD %c; SMOVE %a %b 1; SISMEMBER %b 1; SMOVE %a %b x; SMOVE %none %b x; SET %s v; SMOVE %a %s 2; SUNION %a %s; SUNIONSTORE %s %a %b; TYPE %s; SINTERCARD 2 %a %b; SINTERCARD 2 %a %b LIMIT 1; SINTERCARD 0 %a; SINTERCARD 3 %a %b; SINTERCARD x %a; SINTERCARD 1 %a LIMIT -1; SINTERCARD 1 %a LIMIT x; SINTERCARD 1 %a FOO 1; SUNION; SUNIONSTORE %a",
    "ZADD %a 1 x 2 y; ZADD %b 10 y 20 z; SADD %s x z; ZUNION 2 %a %b WITHSCORES; ZINTER 2 %a %b WITHSCORES; ZDIFF 2 %a %b WITHSCORES; ZUNION 3 %a %b %s WITHSCORES; ZUNIONSTORE %c 2 %a %b WEIGHTS 2 0.5; ZRANGE %c 0 -1 WITHSCORES; ZINTERSTORE %c 2 %a %b AGGREGATE MAX; ZRANGE %c 0 -1 WITHSCORES; ZINTERSTORE %c 2 %a %none; EXISTS %c; ZDIFFSTORE %c 2 %a %b; ZRANGE %c 0 -1; ZINTERCARD 2 %a %b; ZINTERCARD 2 %a %b LIMIT 1; ZINTERCARD 1 %a LIMIT -1; ZUNION 0 %a; ZUNION x %a; ZUNION 2 %a; ZUNION 1 %a WEIGHTS x; ZUNION 1 %a WEIGHTS; ZUNION 1 %a AGGREGATE FOO; ZUNIONSTORE %c 1 %a WITHSCORES; ZDIFF 1 %a WEIGHTS 1; ZUNIONSTORE %c 2 %a %b WEIGHTS inf -inf; ZRANGE %c 0 -1 WITHSCORES; SET %t v; ZUNION 2 %a %t",
    "ZADD %a 1 a 2 b 3 c 4 d; ZRANGESTORE %b %a 1 2; ZRANGE %b 0 -1 WITHSCORES; ZRANGESTORE %b %a 2 4 BYSCORE LIMIT 1 2; ZRANGE %b 0 -1; ZRANGESTORE %b %a 0 0 REV; ZRANGE %b 0 -1; ZRANGESTORE %b %none 0 -1; EXISTS %b; ZRANGESTORE %b %a 0 -1 WITHSCORES; ZRANGESTORE %b %a 0 -1 LIMIT 1 2; ZRANGESTORE %b %a x 1; ZRANGESTORE %b %a",
    "SET %a abc; SET %b \\x0f\\xff; BITOP AND %c %a %b; GET %c; BITOP or %c %a %b; GET %c; BITOP XOR %c %a %b %none; GET %c; BITOP NOT %c %a; GET %c; BITOP NOT %c %a %b; BITOP FOO %c %a; BITOP AND %c %none; EXISTS %c; BITOP AND; SADD %s 1; BITOP AND %c %a %s; SET %x ohmytext; SET %y mynewtext; LCS %x %y; LCS %x %y LEN; LCS %x %y IDX; LCS %x %y IDX MINMATCHLEN 4; LCS %x %y IDX MINMATCHLEN 4 WITHMATCHLEN; LCS %x %y LEN IDX; LCS %x %none; LCS %x %s; LCS %x %y FOO; LCS %x",
    "SET %a 1; SET %b 2; WATCH %a %b; MULTI; INCR %a; INCR %b; EXEC; WATCH %a %b; SET %b 9; MULTI; INCR %a; EXEC; MGET %a %b; MULTI; SET %a x; INCR %a; RENAME %b %c; MGET %a %b %c; DEL %a %b %c; SELECT 1; SET %a 5; SELECT 0; GET %a; FLUSHALL; SET %a 6; GET %a; EXEC; GET %a; WATCH %a %none; MULTI; PING; EXEC; WATCH; WATCH %a; MULTI; EXEC",
    "EVAL redis.call('set',KEYS[1],ARGV[1])\\x20redis.call('set',KEYS[2],ARGV[2])\\x20return\\x20redis.call('mget',KEYS[1],KEYS[2]) 2 %a %b 1 2; MGET %a %b; EVAL return\\x20redis.call('rename',KEYS[1],KEYS[2]) 2 %a %c; GET %c; EVAL redis.call('incr',KEYS[1])\\x20redis.call('incr','%undeclared')\\x20return\\x20redis.call('get','%undeclared') 1 %n; GET %undeclared; EVAL return\\x20redis.call('get','%undeclared') 0; EVAL return\\x20#KEYS 3 a b c; EVAL return\\x20redis.call('del',KEYS[1],KEYS[2],'%undeclared') 2 %b %c; EXISTS %undeclared; EVAL redis.call('set',KEYS[1],1)\\x20error('x') 2 %a %b; GET %a; EVAL_RO return\\x20redis.call('set',KEYS[1],1) 2 %a %b",
    "EVAL return\\x20{double=1.5} 0; EVAL return\\x20{double=1e30} 0; EVAL return\\x20{double=1/0} 0; EVAL return\\x20{double=3} 0; EVAL return\\x20{map={a=1}} 0; EVAL return\\x20{set={a=true}} 0; EVAL return\\x20{big_number='123\\x0d\\x0a4'} 0; EVAL return\\x20{verbatim_string={format='txt',string='hi'}} 0; EVAL return\\x20{verbatim_string={format='markdown',string='hi'}} 0; EVAL redis.setresp(3)\\x20return\\x20true 0; EVAL redis.setresp(3)\\x20return\\x20false 0; EVAL redis.setresp(3)\\x20return\\x20{1,true,'x'} 0; EVAL return\\x20{map={a={1,2}}} 0",
    "ZADD %z 1.5 a; HSET %h f v; SADD %s m; EVAL redis.setresp(3)\\x20return\\x20redis.call('zscore',KEYS[1],'a') 1 %z; EVAL redis.setresp(3)\\x20return\\x20type(redis.call('zscore',KEYS[1],'a')) 1 %z; EVAL redis.setresp(3)\\x20return\\x20redis.call('zscore',KEYS[1],'a').double*2 1 %z; EVAL redis.setresp(3)\\x20return\\x20redis.call('hgetall',KEYS[1]) 1 %h; EVAL redis.setresp(3)\\x20return\\x20redis.call('hgetall',KEYS[1]).map.f 1 %h; EVAL redis.setresp(3)\\x20return\\x20redis.call('smembers',KEYS[1]) 1 %s; EVAL redis.setresp(3)\\x20return\\x20tostring(redis.call('smembers',KEYS[1]).set.m) 1 %s; EVAL redis.setresp(3)\\x20return\\x20tostring(redis.call('get',KEYS[1])) 1 %none; EVAL redis.setresp(3)\\x20return\\x20redis.call('zrange',KEYS[1],0,-1,'withscores') 1 %z; EVAL redis.setresp(3)\\x20redis.setresp(2)\\x20return\\x20redis.call('zscore',KEYS[1],'a') 1 %z; EVAL local\\x20t={}\\x20for\\x20i=1,50\\x20do\\x20t={t}\\x20end\\x20return\\x20t 0; EVAL return\\x20#redis.call('keys','%*') 0; EVAL return\\x20redis.call('scan','0','match','%z') 0",
    "WATCH %none; DEL %none; MULTI; SET %x 1; EXEC; GET %x; SET %y 1; WATCH %y; DEL %y; MULTI; SET %x 2; EXEC; GET %x",
    "COMMAND GETKEYS SINTERCARD 2 a b; COMMAND GETKEYS ZUNIONSTORE d 2 a b WEIGHTS 1 2; COMMAND GETKEYS ZUNION 1 a; COMMAND GETKEYS BITOP AND d a b; COMMAND GETKEYS RENAME a b; COMMAND GETKEYS SUNIONSTORE a b c",
    "EXPIRE; EXPIRE %a; TTL; TTL a b; TYPE; TYPE a b; PERSIST; STRLEN; GET; GET a b; SET; SET a",
];

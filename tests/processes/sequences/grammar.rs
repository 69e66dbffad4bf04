//! The grammar of sequences: templates of commands, and words for their placeholders.

use std::sync::OnceLock;

use proptest::collection::vec;
use proptest::prelude::{Strategy, any};

/// A command as the list of words that is sent.
pub(super) type Words = Vec<Vec<u8>>;

/// One step: a template, the choices for its placeholders, and the connection to use.
#[derive(Debug, Clone)]
pub(super) struct Step {
    template: u16,
    choices: [u16; CHOICES],
    pub(super) is_other: bool,
}

pub(super) fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = (any::<u16>(), any::<[u16; CHOICES]>(), 0..10_u8).prop_map(
        |(template, choices, connection)| Step {
            template,
            choices,
            is_other: connection == 9,
        },
    );
    vec(step, 1..STEPS_MAX)
}

impl Step {
    /// The words of the command at this position of a sequence, with this key prefix.
    pub(super) fn words(&self, place: usize, prefix: &str) -> Words {
        let templates = templates();
        let template = templates[usize::from(self.template) % templates.len()];
        let mut choices = self.choices.iter().map(|choice| usize::from(*choice));
        let mut pick = |of: &[&'static str]| {
            let choice = choices.next().unwrap_or_default();
            of[choice % of.len()]
        };
        let mut words = Words::new();
        for word in template.split(' ') {
            let chosen = match word {
                "$k" => {
                    words.push(format!("{prefix}:{}", pick(KEYS)).into_bytes());
                    continue;
                }
                "$t" => {
                    words.push(ttl(pick(TTLS), place));
                    continue;
                }
                "$v" => pick(VALUES),
                "$i" => pick(INTEGERS),
                "$o" => pick(OFFSETS),
                "$d" => pick(DECIMALS),
                "$f" => pick(FIELDS),
                "$m" => pick(MEMBERS),
                "$c" => pick(SCORES),
                "$r" => pick(SCORE_RANGES),
                "$l" => pick(NAME_RANGES),
                "$z" => pick(ZADD_OPTIONS),
                "$p" => pick(RANGE_OPTIONS),
                "$u" => pick(COUNTS),
                "$s" => pick(SCRIPTS),
                "$e" => pick(EXPIRY_CONDITIONS),
                "$n" => pick(SET_CONDITIONS),
                "$x" => pick(SET_EXPIRIES),
                "$g" => pick(GETEX_OPTIONS),
                word => word,
            };
            match chosen.strip_prefix('~') {
                // An option that has several words, or none.
                Some(several) => {
                    words.extend(
                        several
                            .split_whitespace()
                            .map(|word| word.as_bytes().to_vec()),
                    );
                }
                None => words.push(bytes_of(chosen)),
            }
        }
        words
    }

    /// The command, and commands that read the contents of its keys afterwards.
    pub(super) fn commands(&self, place: usize, prefix: &str) -> Vec<Words> {
        let command = self.words(place, prefix);
        let is_key = |word: &&Vec<u8>| {
            word.strip_prefix(prefix.as_bytes())
                .is_some_and(|rest| rest.first() == Some(&b':'))
        };
        let keys: Vec<Vec<u8>> = command.iter().filter(is_key).take(3).cloned().collect();
        let mut commands = vec![command];
        for key in keys {
            commands.extend(SHOWN.map(|name| vec![name.as_bytes().to_vec(), key.clone()]));
        }
        commands
    }
}

/// Commands that delete all keys with this prefix, in every database that a sequence can select.
pub(super) fn cleaning(prefix: &str) -> Vec<Words> {
    let keys = KEYS
        .iter()
        .map(|key| format!("{prefix}:{key}").into_bytes());
    let delete: Words = std::iter::once(b"DEL".to_vec()).chain(keys).collect();
    let select = |database: &str| vec![b"SELECT".to_vec(), database.as_bytes().to_vec()];
    let databases = ["1", "7", "0"].iter();
    databases
        .flat_map(|database| [select(database), delete.clone()])
        .collect()
}

/// The bytes of a word. A few names stand for values that are hard to write in the tables.
fn bytes_of(word: &str) -> Vec<u8> {
    match word {
        "BINARY" => vec![0, b'\r', b'\n', 0xff, b'$'],
        "LONG" => b"0123456789".repeat(6),
        "EMPTY" => Vec::new(),
        word => word.as_bytes().to_vec(),
    }
}

/// A time to live. Later steps have longer ones: otherwise, the milliseconds between two steps would decide which
/// one is greater (`GT`).
fn ttl(word: &str, place: usize) -> Vec<u8> {
    let number = match word {
        "SOON" => 1_000_000 + 20_000 * place,
        "LATE" => 5_000_000 + 20_000 * place,
        word => return word.as_bytes().to_vec(),
    };
    number.to_string().into_bytes()
}

/// The templates that are not excluded.
fn templates() -> &'static [&'static str] {
    static INCLUDED: OnceLock<Vec<&str>> = OnceLock::new();
    INCLUDED.get_or_init(|| {
        let without = std::env::var("QUORATE_SEQUENCES_WITHOUT").unwrap_or_default();
        let is_included = |template: &&&str| {
            let mut without = without.split(',').filter(|name| !name.is_empty());
            !without.any(|name| template.starts_with(name))
        };
        TEMPLATES.iter().filter(is_included).copied().collect()
    })
}

const STEPS_MAX: usize = 14;
const CHOICES: usize = 6;

/// Commands that read the contents of a key.
const SHOWN: [&str; 7] = ["TYPE", "GET", "HGETALL", "PTTL", "SCARD", "LLEN", "ZCARD"];

const KEYS: &[&str] = &["a", "b", "c"];
const FIELDS: &[&str] = &["f", "g", "h", "10", "f"];
const VALUES: &[&str] = &[
    "v",
    "10",
    "-3",
    "0",
    "EMPTY",
    "9223372036854775807",
    "3.5",
    "007",
    "hello world",
    "BINARY",
    "LONG",
    "1e3",
    " 1",
    "-0",
];
const MEMBERS: &[&str] = &[
    "a", "b", "c", "10", "7", "EMPTY", "BINARY", "a", "b", "LONG",
];
/// Numbers that a 64-bit float has exactly: Redis 7.0 writes all digits of others.
const SCORES: &[&str] = &[
    "1", "2", "3", "1", "-1", "0.5", "1e3", "inf", "-inf", "x", "nan", "", "2.25", "+7", "0x10",
];
const SCORE_RANGES: &[&str] = &["-inf", "+inf", "1", "(1", "2", "(2", "3", "0", "x", "(", ""];
const NAME_RANGES: &[&str] = &["-", "+", "[a", "(a", "[b", "(c", "[c", "a", "", "[", "+x"];
const ZADD_OPTIONS: &[&str] = &[
    "~",
    "~",
    "~",
    "NX",
    "XX",
    "GT",
    "LT",
    "CH",
    "~XX GT",
    "~NX XX",
    "~GT LT",
    "~NX GT",
    "~CH LT",
    "INCR",
    "~INCR NX",
    "~INCR XX GT",
    "FOO",
];
const RANGE_OPTIONS: &[&str] = &[
    "~",
    "~",
    "WITHSCORES",
    "REV",
    "~REV WITHSCORES",
    "~LIMIT 0 1",
    "~LIMIT 1 -1",
    "~LIMIT 1 2 WITHSCORES",
    "~LIMIT -1 2",
    "~LIMIT 1",
    "BYSCORE",
    "~BYSCORE REV LIMIT 0 2",
    "BYLEX",
    "~BYLEX WITHSCORES",
    "FOO",
];
const COUNTS: &[&str] = &["~", "~", "1", "2", "0", "100", "-1", "x", "~1 2"];
const INTEGERS: &[&str] = &[
    "1",
    "0",
    "-1",
    "7",
    "100",
    "-9223372036854775808",
    "9223372036854775807",
    "9223372036854775808",
    "x",
    "",
    "1.5",
    "+1",
    "01",
];
const OFFSETS: &[&str] = &[
    "0",
    "1",
    "-1",
    "3",
    "-3",
    "8",
    "20",
    "-100",
    "100",
    "x",
    "9999999999999999999",
];
const DECIMALS: &[&str] = &[
    "1", "0.5", "-0.25", "10.125", "3.0e2", "0", "-0", "x", "1000000", "0.1", "",
];
const TTLS: &[&str] = &[
    "SOON",
    "SOON",
    "LATE",
    "0",
    "-1",
    "x",
    "9223372036854775807",
    "1.5",
];
const EXPIRY_CONDITIONS: &[&str] = &[
    "~", "~", "NX", "XX", "GT", "LT", "~NX XX", "FOO", "~GT LT", "~XX GT",
];
const SET_CONDITIONS: &[&str] = &[
    "~", "NX", "XX", "GET", "~NX GET", "~XX GET", "~NX XX", "FOO", "~GET GET",
];
const SET_EXPIRIES: &[&str] = &[
    "~",
    "~",
    "~EX 1000",
    "~PX 5000000",
    "KEEPTTL",
    "~EX 0",
    "~EXAT 99999999999",
    "~PXAT 1",
    "~EX x",
    "EX",
    "~KEEPTTL EX 10",
    "~EX 10 PX 10",
];
const GETEX_OPTIONS: &[&str] = &[
    "~",
    "PERSIST",
    "~EX 1000",
    "~PX 5000000",
    "~EXAT 1",
    "~PXAT 99999999999999",
    "FOO",
    "~PERSIST EX 5",
];
const SCRIPTS: &[&str] = &[
    "return redis.call('get', KEYS[1])",
    "return redis.call('set', KEYS[1], ARGV[1])",
    "return redis.call('incr', KEYS[1])",
    "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) else return 0 end",
    "return {1, 2.7, 'x', true, false, 3}",
    "return {1, nil, 3}",
    "return {{1, {2, {3}}}, 'end'}",
    "return redis.pcall('incrby', KEYS[1], ARGV[1])",
    "return redis.error_reply('MY error')",
    "return redis.status_reply('FINE')",
    "return #ARGV[1]",
    "return string.rep(ARGV[1], 3)",
    "return {string.find(ARGV[1], '(%d+)(.?)')}",
    "return (string.gsub(ARGV[1], '%w', '<%0>'))",
    "return {string.match(ARGV[1], '^(%-?)(%d*)$')}",
    "local t = {} for w in string.gmatch(ARGV[1], '%a+') do t[#t + 1] = w end return t",
    "return string.format('%5d|%-5s|%q|%.3f|%x', #ARGV[1], ARGV[1], ARGV[1], 1.5, 255)",
    "return {string.byte(ARGV[1], 1, 3)}",
    "return string.sub(ARGV[1], 2, -2) .. string.upper(ARGV[1]) .. string.reverse(ARGV[1])",
    "return tostring(tonumber(ARGV[1]))",
    "local t = {3, 1, 2} table.sort(t, function(a, b) return a > b end) return table.concat(t, ',')",
    "local t = {1, 2} table.insert(t, 1, 5) table.remove(t) return t",
    "return cjson.encode({a = 1})",
    "return cjson.encode({1, 2, {3, 'x'}, true})",
    "return cjson.decode('[1, 2, {\"a\": 3}]')[3].a",
    "return redis.sha1hex(KEYS[1] or 'x')",
    "return pcall(function() error('x') end) and 1 or 0",
    "redis.call('hset', KEYS[1], 'f', ARGV[1]) return redis.call('hgetall', KEYS[1])",
    "redis.call('append', KEYS[1], ARGV[1]) redis.call('expire', KEYS[1], 1000) return redis.call('ttl', KEYS[1])",
    "return math.floor(3.7) + math.max(1, 5) + select('#', 1, 2)",
    "return unpack({1, 2, 3})",
    "return type(redis.call('get', KEYS[1]))",
    "return {KEYS[1] ~= nil, #KEYS, #ARGV}",
    "return redis.call('type', KEYS[1])",
    "return redis.call('type', KEYS[1])['ok']",
    "redis.call('hincrby', KEYS[1], 'f', 1) return redis.call('hmget', KEYS[1], 'f', 'g')",
    "return redis.call('set', KEYS[1], ARGV[1], 'NX', 'PX', 1000000)",
    "return redis.call('set', KEYS[1], ARGV[1], 'XX', 'GET')",
    "return redis.pcall('hget', KEYS[1], 'f')",
    "return {redis.call('exists', KEYS[1]), redis.call('strlen', KEYS[1])}",
    "local r = redis.pcall('incr', KEYS[1]) if type(r) == 'table' then return r['err'] end return r",
    "return redis.pcall('set', KEYS[1])",
    "local ok, e = pcall(redis.call, 'incr', KEYS[1]) if ok then return e end return type(e)",
    "return tostring(ARGV[1] + 1)",
    "return ARGV[1] * 2",
    "return ARGV[1] < 1",
    "return string.format('%s %d', ARGV[1], ARGV[1])",
    "return string.format('%g %e %i %c%%', 0.1, 12345.678, 42, 65)",
    "return tostring(1e15) .. tostring(2^53) .. tostring(1/3) .. tostring(-0.0) .. tostring(1e100)",
    "local ok, v = pcall(cjson.decode, ARGV[1]) return {ok, type(v)}",
    "return cjson.encode({ARGV[1], #ARGV, 1.5, false, cjson.null})",
    "return {err = ARGV[1]}",
    "return {ok = ARGV[1]}",
    "error('x')",
    "error({err = 'MY x'})",
    "assert(redis.call('exists', KEYS[1]) == 1, 'none') return 1",
    "local a, b = tonumber(redis.call('get', KEYS[1]) or 0), tonumber(ARGV[1]) if a and b then return tostring(a + b) end return redis.error_reply('no number')",
    "return {math.huge, -1.9, 2^31, 1e18}",
    "return table.concat({1, 2.5, 'x'}, ARGV[1])",
    "return {string.find('a.b.10.v', ARGV[1], 1, true)}",
    "return redis.call('persist', KEYS[1])",
    "for i = 1, 3 do redis.call('append', KEYS[1], i) end return redis.call('getrange', KEYS[1], 0, 9)",
    "return {redis.call('echo', ARGV[1]), redis.call('ping')}",
    "return nosuch",
    "x = 1",
    "return redis.call('nosuch')",
    "return redis.call('get')",
    "syntax error",
];
/// Words with `$` are placeholders for a key, a value, an integer, an offset, a decimal, a field, a time, a script,
/// conditions and options.
const TEMPLATES: &[&str] = &[
    "GET $k",
    "SET $k $v",
    "SET $k $v",
    "SET $k $v $n $x",
    "SET $k $v $x $n",
    "SETNX $k $v",
    "SETEX $k $t $v",
    "PSETEX $k $t $v",
    "GETSET $k $v",
    "GETDEL $k",
    "GETEX $k $g",
    "APPEND $k $v",
    "STRLEN $k",
    "SETRANGE $k $o $v",
    "GETRANGE $k $o $o",
    "SUBSTR $k $o $o",
    "SETBIT $k $o 1",
    "SETBIT $k $o $i",
    "GETBIT $k $o",
    "BITCOUNT $k",
    "BITCOUNT $k $o $o",
    "BITCOUNT $k $o $o BIT",
    "INCR $k",
    "DECR $k",
    "INCRBY $k $i",
    "DECRBY $k $i",
    "INCRBYFLOAT $k $d",
    "MGET $k $k $k",
    "MSET $k $v $k $v",
    "MSETNX $k $v",
    "DEL $k $k",
    "UNLINK $k",
    "EXISTS $k $k",
    "TOUCH $k $k",
    "TYPE $k",
    "TTL $k",
    "PTTL $k",
    "EXPIRETIME $k",
    "PEXPIRETIME $k",
    "EXPIRE $k $t $e",
    "PEXPIRE $k $t $e",
    "EXPIREAT $k 99999999999 $e",
    "PEXPIREAT $k 1 $e",
    "PERSIST $k",
    "RENAME $k $k",
    "RENAMENX $k $k",
    "COPY $k $k",
    "COPY $k $k REPLACE",
    "HSET $k $f $v",
    "HSET $k $f $v $f $v",
    "HMSET $k $f $v $f $v",
    "HSETNX $k $f $v",
    "HGET $k $f",
    "HMGET $k $f $f",
    "HGETALL $k",
    "HDEL $k $f $f",
    "HEXISTS $k $f",
    "HLEN $k",
    "HKEYS $k",
    "HVALS $k",
    "HSTRLEN $k $f",
    "HSCAN $k 0",
    "HSCAN $k 0 COUNT $i MATCH *$f",
    "HINCRBY $k $f $i",
    "HINCRBYFLOAT $k $f $d",
    "SADD $k $m $m $m",
    "SADD $k $m",
    "SREM $k $m $m",
    "SISMEMBER $k $m",
    "SMISMEMBER $k $m $m $m",
    "SMEMBERS $k",
    "SCARD $k",
    "SPOP $k",
    "SPOP $k 100",
    "SPOP $k $u",
    "SRANDMEMBER $k 100",
    "SRANDMEMBER $k $u",
    "SSCAN $k 0 MATCH *",
    "LPUSH $k $m $m",
    "RPUSH $k $m $m $m",
    "RPUSH $k $m",
    "LPUSHX $k $m",
    "RPUSHX $k $m",
    "LPOP $k $u",
    "RPOP $k $u",
    "LLEN $k",
    "LRANGE $k $o $o",
    "LRANGE $k 0 -1",
    "LINDEX $k $o",
    "LSET $k $o $m",
    "LINSERT $k BEFORE $m $m",
    "LINSERT $k AFTER $m $m",
    "LINSERT $k FOO $m $m",
    "LREM $k $o $m",
    "LTRIM $k $o $o",
    "LPOS $k $m",
    "LPOS $k $m RANK $o",
    "LPOS $k $m COUNT $o RANK $o MAXLEN $o",
    "LPOS $k $m FOO 1",
    "ZADD $k $z $c $m",
    "ZADD $k $c $m $c $m $c $m",
    "ZADD $k $z $c $m $c $m",
    "ZADD $k $c $m $c",
    "ZINCRBY $k $c $m",
    "ZREM $k $m $m",
    "ZSCORE $k $m",
    "ZMSCORE $k $m $m",
    "ZCARD $k",
    "ZCOUNT $k $r $r",
    "ZLEXCOUNT $k $l $l",
    "ZRANK $k $m",
    "ZREVRANK $k $m",
    "ZRANGE $k $o $o $p",
    "ZRANGE $k 0 -1 WITHSCORES",
    "ZRANGE $k $r $r BYSCORE $p",
    "ZRANGE $k $l $l BYLEX $p",
    "ZREVRANGE $k $o $o $p",
    "ZRANGEBYSCORE $k $r $r $p",
    "ZREVRANGEBYSCORE $k $r $r $p",
    "ZRANGEBYLEX $k $l $l $p",
    "ZREVRANGEBYLEX $k $l $l $p",
    "ZREMRANGEBYRANK $k $o $o",
    "ZREMRANGEBYSCORE $k $r $r",
    "ZREMRANGEBYLEX $k $l $l",
    "ZPOPMIN $k $u",
    "ZMPOP 2 $k $k MAX COUNT $u",
    "LMPOP 2 $k $k LEFT",
    "ZPOPMAX $k $u",
    "ZRANDMEMBER $k 100 WITHSCORES",
    "ZSCAN $k 0",
    "HRANDFIELD $k 100 WITHVALUES",
    "HRANDFIELD $k $u",
    "MSETNX $k $v $k $v",
    "LMOVE $k $k LEFT RIGHT",
    "LMOVE $k $k RIGHT LEFT",
    "RPOPLPUSH $k $k",
    "SMOVE $k $k $m",
    "SUNION $k $k",
    "SINTER $k $k",
    "SDIFF $k $k",
    "SUNIONSTORE $k $k $k",
    "SINTERSTORE $k $k $k",
    "SDIFFSTORE $k $k $k",
    "SINTERCARD 2 $k $k",
    "SINTERCARD 2 $k $k LIMIT $o",
    "ZUNION 2 $k $k WITHSCORES",
    "ZINTER 2 $k $k",
    "ZINTER 2 $k $k WEIGHTS $c $c WITHSCORES",
    "ZDIFF 2 $k $k WITHSCORES",
    "ZUNIONSTORE $k 2 $k $k AGGREGATE MIN",
    "ZUNIONSTORE $k 2 $k $k WEIGHTS $c $c",
    "ZINTERSTORE $k 2 $k $k AGGREGATE MAX",
    "ZDIFFSTORE $k 2 $k $k",
    "ZINTERCARD 2 $k $k LIMIT $o",
    "ZRANGESTORE $k $k $o $o",
    "ZRANGESTORE $k $k $r $r BYSCORE REV",
    "BITOP AND $k $k $k",
    "BITOP XOR $k $k $k",
    "BITOP NOT $k $k",
    "LCS $k $k",
    "LCS $k $k IDX WITHMATCHLEN",
    "LCS $k $k LEN",
    "WATCH $k $k",
    "EVAL $s 2 $k $k $v",
    "EVAL $s 2 $k $k $v",
    "MULTI",
    "MULTI",
    "EXEC",
    "EXEC",
    "EXEC",
    "DISCARD",
    "WATCH $k",
    "UNWATCH",
    "SELECT 1",
    "SELECT 0",
    "SELECT $i",
    "EVAL $s 1 $k $v",
    "EVAL $s 1 $k $v",
    "EVAL_RO $s 1 $k $v",
    "EVAL $s 0",
    "EVALSHA ffffffffffffffffffffffffffffffffffffffff 1 $k",
    "RESET",
    "PING",
    "ECHO $v",
    "NOSUCH $k",
    "GET",
    "HSET $k $f",
    "DBSIZE x",
];

//! The shapes of all commands, and the values that they work on.
//!
//! | word | stands for |
//! | --- | --- |
//! | `$` | the key with the value of the shape's family |
//! | `@` | an element of that value |
//! | `G`, `C` | a group of the stream, and its consumer |
//! | `#` | a long word |
//! | `=` | the pattern `#` of `SORT` |
//! | `K` | a key that is short, or as long as a key can be |
//! | `N` | a large number |
//! | `( … )`, `[ … ]`, `{ … }` | as many of these words as a command may have for options, for keys, and in a list |
//! | `n` | how often they are repeated |
//! | `%` | in a word, the number of the repetition |

/// Commands on one type of value.
pub(super) struct Family {
    /// The commands that build the value from a few long elements, of which `@` is one.
    pub(super) few: &'static str,
    /// Those that build it from many short ones. `{ … }` has 10,000 repetitions, and `%` counts on.
    pub(super) many: &'static str,
    /// How often those are repeated.
    pub(super) rounds: usize,
    pub(super) shapes: &'static str,
}

pub(super) const FAMILIES: [Family; 8] = [
    Family {
        few: "SET $ #; APPEND $ #; APPEND $ #",
        many: "SETRANGE $ 3998 x",
        rounds: 1,
        shapes: "GET $; GETEX $ EX 9999; GETRANGE $ 0 -1; SUBSTR $ 0 -1; STRLEN $; MGET { $ }; MGET d { $ }; LCS $ $ IDX;
            BITCOUNT $; BITPOS $ 0; GETBIT $ N; BITFIELD_RO $ [ GET u8 % ]; BITFIELD $ [ INCRBY u8 1%000 1 ];
            BITFIELD d [ SET u8 1%0000 1 ]; BITOP OR d [ $ ]; SETBIT d N00 1; SETRANGE d N0 #; APPEND d #; INCR $; DECR $;
            INCRBY $ N; DECRBY $ N; INCRBYFLOAT $ #; SET $ # GET; SETNX $ #; GETSET $ #; SETEX d 9999 #; PSETEX d N #;
            DELIFEQ $ #; DELEX $ IFEQ #; EXISTS { $ }; TOUCH { $ }; TYPE $; OBJECT ENCODING $; MEMORY USAGE $; EXPIRE $ N;
            PEXPIRE $ N000; EXPIREAT $ N000000; PEXPIREAT $ N000000000; EXPIRETIME $; PEXPIRETIME $; TTL $; PTTL $; PERSIST $;
            GETDEL $",
    },
    Family {
        few: "HSET $ @ # b # c #",
        many: "HSET $ @ 1 { % 1 }",
        rounds: 15,
        shapes: "HGET $ @; HEXISTS $ @; HSTRLEN $ @; HLEN $; HGETALL $; HKEYS $; HVALS $; HMGET $ { @ }; HSCAN $ 0 COUNT N;
            HRANDFIELD $ -N WITHVALUES; HRANDFIELD $ N WITHVALUES; HGETEX $ EX 9999 FIELDS n { @ }; HTTL $ FIELDS n { @ };
            HPTTL $ FIELDS n { % }; HEXPIRETIME $ FIELDS n { @ }; HPEXPIRETIME $ FIELDS n { % }; HEXPIRE $ N FIELDS n { % };
            HPEXPIRE $ N000 FIELDS n { @ }; HEXPIREAT $ N00000 FIELDS n { @ }; HPEXPIREAT $ N00000000 FIELDS n { @ };
            HPERSIST $ FIELDS n { % }; HSET d { % 1 }; HMSET $ { @ 1 }; HSETEX d EX 9999 FIELDS n { % 1 }; HSETNX $ # #;
            HINCRBY $ # N; HINCRBYFLOAT $ # N; DUMP $; COPY $ d REPLACE; HGETDEL $ FIELDS n { @ }; HDEL $ { % }",
    },
    Family {
        few: "RPUSH $ @ # #",
        many: "RPUSH $ { 1 }",
        rounds: 150,
        shapes: "LLEN $; LINDEX $ 0; LRANGE $ 0 -1; LPOS $ 1 COUNT 0; SORT_RO $ ALPHA; SORT_RO $ BY nosort DESC; SORT $ BY w* ALPHA;
            SORT $ BY nosort ( GET = ); SORT $ BY nosort GET *->#; SORT $ BY nosort GET K* STORE d; DUMP $; LINSERT $ BEFORE 1 #; LSET $ 0 #;
            LPUSH d { 1 }; RPUSH d { 1 }; LPUSHX $ { 1 }; RPUSHX $ #; LMOVE $ d LEFT LEFT; RPOPLPUSH $ d;
            BLMOVE $ d LEFT LEFT 0.01; BRPOPLPUSH $ d 0.01; BLPOP [ $ ] 0.01; BRPOP [ K% ] 0.01; LTRIM $ 1 -2; LPOP $ N; RPOP $ N;
            LMPOP n [ $ ] LEFT COUNT N; BLMPOP 0.01 n ( $ ) RIGHT COUNT N; LREM $ 0 1",
    },
    Family {
        few: "SADD $ @ a# b#",
        many: "SADD $ @ { % }",
        rounds: 40,
        shapes: "SCARD $; SMEMBERS $; SISMEMBER $ #; SMISMEMBER $ { % }; SRANDMEMBER $ -N; SRANDMEMBER $ N; SSCAN $ 0 COUNT N;
            SUNION ( $ ); SINTER ( $ ); SDIFF $ [ K% ]; SINTERCARD n ( $ ); SUNIONSTORE d $ $; SINTERSTORE d $ $;
            SDIFFSTORE d $ e; ZUNION 2 $ $ WITHSCORES; ZUNIONSTORE d 1 $; SADD d { % }; SMOVE $ d @; RENAME $ $; RENAMENX $ $;
            SREM $ { @ }; SPOP $ N; MOVE $ 1",
    },
    Family {
        few: "GEOADD $ 1 1 @ 1 1 a# 1 1 b#",
        many: "GEOADD $ 1 1 @ { 1 1 % }",
        rounds: 15,
        shapes: "ZCARD $; ZSCORE $ @; ZMSCORE $ { 1 }; ZRANK $ @; ZREVRANK $ @; ZCOUNT $ -inf +inf; ZLEXCOUNT $ [# +;
            ZRANGE $ 0 -1 WITHSCORES; ZREVRANGE $ 0 -1 WITHSCORES; ZRANGEBYSCORE $ -inf +inf; ZREVRANGEBYSCORE $ +inf -inf;
            ZRANGEBYLEX $ - +; ZREVRANGEBYLEX $ + -; ZRANDMEMBER $ -N WITHSCORES; ZSCAN $ 0 COUNT N; ZRANGESTORE d $ 0 -1;
            ZINTER n ( $ ); ZINTERCARD 2 $ $; ZINTERSTORE d 2 $ $; ZDIFF 2 $ e; ZDIFFSTORE d 2 $ e; GEODIST $ @ @;
            GEOHASH $ { 1 }; GEOPOS $ { 1 }; GEOSEARCH $ FROMLONLAT 1 1 BYRADIUS 1 km ASC WITHCOORD WITHDIST WITHHASH;
            GEOSEARCHSTORE d $ FROMMEMBER @ BYRADIUS 1 km; GEORADIUS $ 1 1 1 km STOREDIST d; GEORADIUS_RO $ 1 1 1 km WITHCOORD;
            GEORADIUSBYMEMBER $ @ 1 km DESC; GEORADIUSBYMEMBER_RO $ @ 1 km WITHDIST; GEOADD d { 1 1 % }; ZADD d { 1 % };
            ZINCRBY $ 1 #; ZREM $ { @ }; BZPOPMIN [ $ ] 0.01; BZPOPMAX ( $ ) 0.01; ZPOPMIN $ N; ZPOPMAX $ N;
            ZMPOP n [ $ ] MIN COUNT N; BZMPOP 0.01 1 $ MAX COUNT N; ZREMRANGEBYLEX $ - [1; ZREMRANGEBYRANK $ 0 N;
            ZREMRANGEBYSCORE $ -inf 1",
    },
    Family {
        few: "XADD $ 1-0 f #; XADD $ 1-1 f #; XGROUP CREATE $ G 0; XREADGROUP GROUP G C STREAMS $ >",
        many: "XGROUP CREATE $ G 0 MKSTREAM; EVAL for~i=1,10000~do~redis.call('xadd',KEYS[1],'1-*','f',i)~end 1 $;
            XREADGROUP GROUP G C COUNT 5000 STREAMS $ >",
        rounds: 2,
        shapes: "XLEN $; XRANGE $ - +; XREVRANGE $ + -; XREAD STREAMS [ $ ] [ 0 ]; XINFO STREAM $ FULL COUNT 0; XINFO GROUPS $;
            XINFO CONSUMERS $ G; XPENDING $ G; XPENDING $ G - + N; XREADGROUP GROUP G C STREAMS [ $ ] [ 0 ];
            XREADGROUP GROUP G # STREAMS $ >; XCLAIM $ G # 0 [ 1-1 ]; XCLAIM $ G C 0 [ 1-% ] FORCE JUSTID;
            XAUTOCLAIM $ G # 0 0 COUNT N; XGROUP CREATE $ a# 0; XGROUP CREATECONSUMER $ G a#; DUMP $; XSETID $ N-0;
            XADD $ * { f v }; XACK $ G [ 1-% ]; XDEL $ [ 1-% ]; XTRIM $ MAXLEN 0",
    },
    Family {
        few: "PFADD $ #",
        many: "PFADD $ { % }",
        rounds: 1,
        shapes: "PFCOUNT [ $ ]; PFMERGE d [ $ ]; PFADD d { % }",
    },
    Family {
        few: "",
        many: "",
        rounds: 0,
        shapes: "MGET { K% }; MSET { K% 1 }; MSET { % # }; MSETNX { K% 1 }; MSETEX n { K% 1 } EX 9999; DEL { K% }; UNLINK { K };
            WATCH [ K% ]; UNWATCH; MULTI; EXEC; DISCARD; KEYS *; SCAN 0 COUNT N; RANDOMKEY; DBSIZE; RESTORE d 0 # REPLACE;
            EVAL return~ARGV 0 { 1 }; EVAL_RO return~KEYS n [ K% ]; EVALSHA # 0 { 1 }; EVALSHA_RO # 0 { # };
            EVAL local~t={}~for~i=1,ARGV[2]~do~t[i]=ARGV[1]~end~return~t 1 d # N;
            EVAL for~i=1,ARGV[2]~do~redis.call('set',ARGV[1],i)~end 0 K 20000; SCRIPT EXISTS [ % ]; SCRIPT LOAD #;
            FUNCTION FLUSH; SUBSCRIBE { % }; PSUBSCRIBE { %* }; SSUBSCRIBE { % }; UNSUBSCRIBE { % }; PUNSUBSCRIBE { % };
            SUNSUBSCRIBE { % }; PUBLISH c #; SPUBLISH c #; PUBSUB NUMSUB [ % ]; AUTH # #; CLIENT SETNAME #; ECHO #;
            HELLO 3 SETNAME #; PING #; QUIT { 1 }; QUORATE FETCH K TAGS n ( % ); RESET; SELECT N; ASKING; CLUSTER KEYSLOT #;
            READONLY; READWRITE; ROLE; SENTINEL MASTER #; ACL DRYRUN default MGET ( # ); COMMAND INFO { get };
            COMMAND DOCS { get }; COMMAND GETKEYSANDFLAGS MGET { 1 }; CONFIG GET ( * ); INFO ( all ); LATENCY HISTORY #;
            MODULE LIST; MONITOR; SLOWLOG GET N; TIME; WAIT 0 1; WAITAOF 0 0 1; FLUSHDB; FLUSHALL",
    },
];

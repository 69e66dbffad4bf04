//! The events of keyspace notifications, with their names and classes in Redis.

macro_rules! events {
    ($($class:literal: $($event:ident $name:literal),+;)+) => {
        /// What happened to a key.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        #[repr(u8)]
        #[expect(missing_docs, reason = "each is the event of its name")]
        pub enum KeyEvent { $($($event,)+)+ }

        const EVENTS: &[(KeyEvent, &str, u8)] = &[$($((KeyEvent::$event, $name, $class),)+)+];
    };
}

// Nodes send an event as its position in this table, so add new ones at the end.
events! {
    b'$': Set "set", Append "append", SetRange "setrange", SetBit "setbit", IncrBy "incrby",
        IncrByFloat "incrbyfloat";
    b'g': Del "del", Expire "expire", Persist "persist", RenameFrom "rename_from", RenameTo "rename_to",
        CopyTo "copy_to";
    b'l': LPush "lpush", RPush "rpush", LPop "lpop", RPop "rpop", LSet "lset", LInsert "linsert", LRem "lrem",
        LTrim "ltrim";
    b's': SAdd "sadd", SRem "srem", SPop "spop", SUnionStore "sunionstore", SInterStore "sinterstore",
        SDiffStore "sdiffstore";
    b'h': HSet "hset", HDel "hdel", HIncrBy "hincrby", HIncrByFloat "hincrbyfloat", HExpire "hexpire",
        HPersist "hpersist";
    b'z': ZAdd "zadd", ZIncr "zincr", ZRem "zrem", ZRemRangeByRank "zremrangebyrank",
        ZRemRangeByScore "zremrangebyscore", ZRemRangeByLex "zremrangebylex", ZPopMin "zpopmin", ZPopMax "zpopmax",
        ZUnionStore "zunionstore", ZInterStore "zinterstore", ZDiffStore "zdiffstore", ZRangeStore "zrangestore";
    b'x': Expired "expired";
    b'e': Evicted "evicted";
    b'n': New "new";
    b'm': KeyMiss "keymiss";
    b'$': PfAdd "pfadd";
    b't': XAdd "xadd", XTrim "xtrim", XDel "xdel", XSetId "xsetid", XGroupCreate "xgroup-create",
        XGroupSetId "xgroup-setid", XGroupDestroy "xgroup-destroy", XGroupCreateConsumer "xgroup-createconsumer",
        XGroupDelConsumer "xgroup-delconsumer";
    b'z': GeoSearchStore "geosearchstore", GeoRadiusStore "georadiusstore";
    b'l': SortStore "sortstore";
    b'g': MoveFrom "move_from", MoveTo "move_to", Restore "restore";
}

impl KeyEvent {
    /// The event with this number. `None`: only a later version knows it.
    #[must_use]
    pub fn of_number(number: u8) -> Option<Self> {
        EVENTS.get(usize::from(number)).map(|row| row.0)
    }

    /// The name of the event in keyspace notifications.
    #[must_use]
    pub const fn name(self) -> &'static str {
        EVENTS[self as usize].1
    }

    /// The letter of its class in `notify-keyspace-events`.
    #[must_use]
    pub const fn class(self) -> u8 {
        EVENTS[self as usize].2
    }
}

//! The table of all commands: what `COMMAND` returns for each, and how it is parsed.
//!
//! `docs/design/architecture.md` lists the files to touch for a new command.

pub(crate) mod kind;
pub(crate) mod refused;
pub(crate) mod subcommands;
mod targets;

use super::control::scripting::{self, Access};
use super::control::{acl, connection, pubsub, server, topology, transactions};
use super::data::expiry::{self, Unit};
use super::data::hashes::{self, HashSetReply};
use super::data::lists::{self, End};
use super::data::sorted_sets::{self, By};
use super::data::streams::{self, parse_groups};
use super::data::{bits, field_expiry, geo, hyperloglog, keys, payloads, sets, strings};
use super::multi_key::operands::Combined;
use super::{Call, Command, CommandError, TtlFormat, multi_key};
use quorate_core::model::{ChannelKind, Kind};

/// The properties of a command that clients can query.
#[derive(Debug, Clone, Copy)]
pub struct CommandFacts {
    /// The name of the command, in lower case.
    pub name: &'static str,
    /// The number of arguments, including the command's name. Negative: the minimum number.
    pub arity: i8,
    /// The command's flags, as in Redis.
    pub flags: &'static [&'static str],
    /// The position of the first key; 0 if it has none.
    pub first_key: i8,
    /// The position of the last key. Negative: counted from the end.
    pub last_key: i8,
    /// The distance between two keys.
    pub key_step: i8,
    /// The position of an argument that says how many keys follow it.
    pub(super) numkeys: Option<usize>,
    /// The command's ACL categories, as in Redis.
    pub categories: &'static [&'static str],
    /// A description.
    pub summary: &'static str,
    /// The first version of Redis that had the command.
    pub since: &'static str,
    /// The command's group in the documentation of Redis.
    pub group: &'static str,
    /// The time complexity of the command.
    pub complexity: &'static str,
    /// The maximum number of arguments.
    pub(super) length: Length,
}

/// The maximum number of arguments of a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Length {
    /// Up to [`OPTIONS_MAX`], which are all parsed at once.
    Few,
    /// Tens of thousands, such as the keys of a transaction. They are parsed at once too.
    Wide,
    /// Any number. They are processed in parts, alternating with other clients.
    Many,
    /// Any number. They are stored with the command in packed form.
    List,
}

/// Declares the commands, with one row for each:
///
/// ```text
/// Kind "name" arity length (first key, last key, step, optionally numkeys and its position) [flags] [categories]
///     group "since" "complexity" "summary"
///     => what it is about, its parser;
/// ```
macro_rules! commands {
    ($($kind:ident $name:literal $arity:literal $length:ident ($first:literal $last:literal $step:literal $(numkeys $numkeys:literal)?)
        [$($flag:ident)*] [$($category:ident)*]
        $group:ident $since:literal $complexity:literal $summary:literal
        => $about:ident $($parser:ident)::+($($with:expr),*);)*) => {
        /// A command. Its number can be used as an index for counters.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        #[repr(u8)]
        #[expect(missing_docs, reason = "each is the command of its name")]
        pub enum CommandKind { $($kind,)* }

        pub(super) const FACTS: [CommandFacts; CommandKind::COUNT] = [$(CommandFacts {
            name: $name,
            arity: $arity,
            flags: &[$(stringify!($flag),)*],
            first_key: $first,
            last_key: $last,
            key_step: $step,
            numkeys: optional!($($numkeys)?),
            categories: &[$(concat!("@", stringify!($category)),)*],
            summary: $summary,
            since: $since,
            group: stringify!($group),
            complexity: $complexity,
            length: length!($length),
        },)*];

        impl CommandKind {
            /// All commands, in the order of their numbers.
            pub const ALL: [Self; Self::COUNT] = [$(Self::$kind,)*];
            /// The number of commands.
            pub const COUNT: usize = [$($name,)*].len();

            #[expect(non_upper_case_globals, reason = "a macro cannot make other names")]
            pub(super) fn of_lower(name: &[u8]) -> Option<Self> {
                $(const $kind: &[u8] = $name.as_bytes();)*
                match name { $($kind => Some(Self::$kind),)* _ => None }
            }
        }

        pub(super) fn parse(call: Call<'_>) -> Result<Command<'_>, CommandError> {
            match call.kind {
                $(CommandKind::$kind => $($parser)::+(call $(, $with)*)
                    .map(|command| Command::$about(call.kind, command)),)*
            }
        }
    };
}

macro_rules! optional {
    () => {
        None
    };
    ($value:literal) => {
        Some($value)
    };
}

macro_rules! length {
    (few) => {
        Length::Few
    };
    (wide) => {
        Length::Wide
    };
    (many) => {
        Length::Many
    };
    (list) => {
        Length::List
    };
}

commands! {
    // Strings
    Append "append" 3 few (1 1 1) [write denyoom fast] [write string fast]
        string "2.0.0" "O(1)" "Appends to a value."
        => Data strings::append();
    Decr "decr" 2 few (1 1 1) [write denyoom fast] [write string fast]
        string "1.0.0" "O(1)" "Subtracts one from a number."
        => Data strings::add_one(-1);
    DecrBy "decrby" 3 few (1 1 1) [write denyoom fast] [write string fast]
        string "1.0.0" "O(1)" "Subtracts from a number."
        => Data strings::subtract();
    Get "get" 2 few (1 1 1) [readonly fast] [read string fast]
        string "1.0.0" "O(1)" "Returns the value of a key."
        => Data strings::get();
    GetDel "getdel" 2 few (1 1 1) [write fast] [write string fast]
        string "6.2.0" "O(1)" "Returns a value and deletes it."
        => Data strings::get_delete();
    GetEx "getex" -2 few (1 1 1) [write fast] [write string fast]
        string "6.2.0" "O(1)" "Returns a value and sets its expiry."
        => Data strings::get_expire();
    GetRange "getrange" 4 few (1 1 1) [readonly] [read string slow]
        string "2.4.0" "O(N) where N is the length of the part" "Returns a part of a value."
        => Data strings::range();
    GetSet "getset" 3 few (1 1 1) [write denyoom fast] [write string fast]
        string "1.0.0" "O(1)" "Sets a value and returns the one before."
        => Data strings::get_set();
    Incr "incr" 2 few (1 1 1) [write denyoom fast] [write string fast]
        string "1.0.0" "O(1)" "Adds one to a number."
        => Data strings::add_one(1);
    IncrBy "incrby" 3 few (1 1 1) [write denyoom fast] [write string fast]
        string "1.0.0" "O(1)" "Adds to a number."
        => Data strings::add();
    IncrByFloat "incrbyfloat" 3 few (1 1 1) [write denyoom fast] [write string fast]
        string "2.6.0" "O(1)" "Adds a decimal number to a number."
        => Data strings::add_decimal();
    MGet "mget" -2 many (1 -1 1) [readonly fast] [read string fast]
        string "1.0.0" "O(N) where N is the number of keys" "Returns the values of one or more keys."
        => Data strings::get_many();
    MSet "mset" -3 many (1 -1 2) [write denyoom] [write string slow]
        string "1.0.1" "O(N) where N is the number of keys" "Sets the values of one or more keys, each by itself."
        => Data strings::set_many();
    MSetEx "msetex" -4 many (0 0 2 numkeys 1) [write denyoom movablekeys] [write string slow]
        string "8.4.0" "O(N) where N is the number of keys" "Sets several values together, with one expiry."
        => Data multi_key::keys::set_all_for();
    MSetNx "msetnx" -3 many (1 -1 2) [write denyoom] [write string slow]
        string "1.0.1" "O(1)" "Sets several values if none of the keys exists."
        => Data multi_key::keys::set_all_absent();
    PSetEx "psetex" 4 few (1 1 1) [write denyoom] [write string slow]
        string "2.6.0" "O(1)" "Sets a value and its expiry, in milliseconds from now."
        => Data strings::set_for(Unit::MILLIS);
    Set "set" -3 few (1 1 1) [write denyoom] [write string slow]
        string "1.0.0" "O(1)" "Sets the value of a key."
        => Data strings::set();
    SetEx "setex" 4 few (1 1 1) [write denyoom] [write string slow]
        string "2.0.0" "O(1)" "Sets a value and its expiry, in seconds from now."
        => Data strings::set_for(Unit::SECONDS);
    SetNx "setnx" 3 few (1 1 1) [write denyoom fast] [write string fast]
        string "1.0.0" "O(1)" "Sets a value if there is none."
        => Data strings::set_absent();
    SetRange "setrange" 4 few (1 1 1) [write denyoom] [write string slow]
        string "2.2.0" "O(N) where N is the length of the part" "Writes over a part of a value."
        => Data strings::set_range();
    StrLen "strlen" 2 few (1 1 1) [readonly fast] [read string fast]
        string "2.2.0" "O(1)" "Returns the length of a value."
        => Data strings::length();
    SubStr "substr" 4 few (1 1 1) [readonly] [read string slow]
        string "1.0.0" "O(N) where N is the length of the part" "Returns a part of a value."
        => Data strings::range();
    Lcs "lcs" -3 few (1 2 1) [readonly] [read string slow]
        string "7.0.0" "O(N*M) where N and M are the lengths" "Finds the longest common subsequence of two values."
        => Data multi_key::subsequence::longest();

    // Bits of strings
    BitCount "bitcount" -2 few (1 1 1) [readonly] [read bitmap slow]
        bitmap "2.6.0" "O(N)" "Counts the bits that are set in a value."
        => Data bits::count();
    BitField "bitfield" -2 wide (1 1 1) [write denyoom] [write bitmap slow]
        bitmap "3.2.0" "O(N) where N is the length of the value" "Reads and writes numbers of any width in a value."
        => Data bits::fields(false);
    BitFieldRo "bitfield_ro" -2 wide (1 1 1) [readonly fast] [read bitmap fast]
        bitmap "6.0.0" "O(1) for each field" "Reads numbers of any width in a value."
        => Data bits::fields(true);
    BitOp "bitop" -4 wide (2 -1 1) [write denyoom] [write bitmap slow]
        bitmap "2.6.0" "O(N)" "Combines the bits of values."
        => Data multi_key::bits::combine();
    BitPos "bitpos" -3 few (1 1 1) [readonly] [read bitmap slow]
        bitmap "2.8.7" "O(N)" "Finds the first bit that is set, or is not."
        => Data bits::find();
    GetBit "getbit" 3 few (1 1 1) [readonly fast] [read bitmap fast]
        bitmap "2.2.0" "O(1)" "Returns a bit of a value."
        => Data bits::get();
    SetBit "setbit" 4 few (1 1 1) [write denyoom] [write bitmap slow]
        bitmap "2.2.0" "O(1)" "Sets a bit of a value."
        => Data bits::set();

    // HyperLogLogs
    PfAdd "pfadd" -2 list (1 1 1) [write denyoom fast] [write hyperloglog fast]
        hyperloglog "2.8.9" "O(1) for each element" "Adds elements to a HyperLogLog."
        => Data hyperloglog::add();
    PfCount "pfcount" -2 wide (1 -1 1) [readonly] [read hyperloglog slow]
        hyperloglog "2.8.9" "O(N) where N is the number of keys" "Estimates how many different elements were added to some HyperLogLogs."
        => Data multi_key::hyperloglog::count();
    PfMerge "pfmerge" -2 wide (1 -1 1) [write denyoom] [write hyperloglog slow]
        hyperloglog "2.8.9" "O(N) where N is the number of keys" "Adds HyperLogLogs to another one."
        => Data multi_key::hyperloglog::merge();

    // Hashes
    HDel "hdel" -3 list (1 1 1) [write fast] [write hash fast]
        hash "2.0.0" "O(N) where N is the number of fields" "Deletes fields of a hash."
        => Data hashes::delete();
    HExists "hexists" 3 few (1 1 1) [readonly fast] [read hash fast]
        hash "2.0.0" "O(log(N)) where N is the number of fields" "Checks whether a hash has a field."
        => Data hashes::exists();
    HGet "hget" 3 few (1 1 1) [readonly fast] [read hash fast]
        hash "2.0.0" "O(log(N)) where N is the number of fields" "Returns a field of a hash."
        => Data hashes::get();
    HGetAll "hgetall" 2 few (1 1 1) [readonly] [read hash slow]
        hash "2.0.0" "O(N) where N is the number of fields" "Returns all fields and values of a hash."
        => Data hashes::all();
    HIncrBy "hincrby" 4 few (1 1 1) [write denyoom fast] [write hash fast]
        hash "2.0.0" "O(log(N)) where N is the number of fields" "Adds to a field of a hash."
        => Data hashes::add();
    HIncrByFloat "hincrbyfloat" 4 few (1 1 1) [write denyoom fast] [write hash fast]
        hash "2.6.0" "O(log(N)) where N is the number of fields" "Adds a decimal number to a field of a hash."
        => Data hashes::add_decimal();
    HKeys "hkeys" 2 few (1 1 1) [readonly] [read hash slow]
        hash "2.0.0" "O(N) where N is the number of fields" "Returns all fields of a hash."
        => Data hashes::fields();
    HLen "hlen" 2 few (1 1 1) [readonly fast] [read hash fast]
        hash "2.0.0" "O(log(N)) where N is the number of fields" "Returns the number of fields of a hash."
        => Data hashes::length();
    HMGet "hmget" -3 list (1 1 1) [readonly fast] [read hash fast]
        hash "2.0.0" "O(N) where N is the number of fields" "Returns some fields of a hash."
        => Data hashes::get_many();
    HMSet "hmset" -4 list (1 1 1) [write denyoom fast] [write hash fast]
        hash "2.0.0" "O(N) where N is the number of fields" "Sets fields of a hash."
        => Data hashes::set(HashSetReply::Ok);
    HRandField "hrandfield" -2 few (1 1 1) [readonly] [read hash slow]
        hash "6.2.0" "O(N) where N is the number of fields" "Returns random fields of a hash."
        => Data hashes::random();
    HScan "hscan" -3 few (1 1 1) [readonly] [read hash slow]
        hash "2.8.0" "O(N) where N is the number of fields" "Returns the fields and values of a hash, a page at a time."
        => Data hashes::scan();
    HSet "hset" -4 list (1 1 1) [write denyoom fast] [write hash fast]
        hash "2.0.0" "O(N) where N is the number of fields" "Sets fields of a hash."
        => Data hashes::set(HashSetReply::Added);
    HSetNx "hsetnx" 4 few (1 1 1) [write denyoom fast] [write hash fast]
        hash "2.0.0" "O(log(N)) where N is the number of fields" "Sets a field of a hash if it is not there."
        => Data hashes::set_absent();
    HStrLen "hstrlen" 3 few (1 1 1) [readonly fast] [read hash fast]
        hash "3.2.0" "O(log(N)) where N is the number of fields" "Returns the length of a field of a hash."
        => Data hashes::value_length();
    HVals "hvals" 2 few (1 1 1) [readonly] [read hash slow]
        hash "2.0.0" "O(N) where N is the number of fields" "Returns all values of a hash."
        => Data hashes::values();
    HExpire "hexpire" -6 list (1 1 1) [write denyoom fast] [write hash fast]
        hash "7.4.0" "O(N) where N is the number of fields" "Sets when fields expire, in seconds from now."
        => Data field_expiry::expire(Unit::SECONDS);
    HExpireAt "hexpireat" -6 list (1 1 1) [write denyoom fast] [write hash fast]
        hash "7.4.0" "O(N) where N is the number of fields" "Sets when fields expire, in seconds since 1970."
        => Data field_expiry::expire(Unit::SECONDS.since_1970());
    HPExpire "hpexpire" -6 list (1 1 1) [write denyoom fast] [write hash fast]
        hash "7.4.0" "O(N) where N is the number of fields" "Sets when fields expire, in milliseconds from now."
        => Data field_expiry::expire(Unit::MILLIS);
    HPExpireAt "hpexpireat" -6 list (1 1 1) [write denyoom fast] [write hash fast]
        hash "7.4.0" "O(N) where N is the number of fields" "Sets when fields expire, in milliseconds since 1970."
        => Data field_expiry::expire(Unit::MILLIS.since_1970());
    HTtl "httl" -5 list (1 1 1) [readonly fast] [read hash fast]
        hash "7.4.0" "O(N) where N is the number of fields" "Returns in how many seconds fields expire."
        => Data field_expiry::ttl(TtlFormat::Seconds);
    HPTtl "hpttl" -5 list (1 1 1) [readonly fast] [read hash fast]
        hash "7.4.0" "O(N) where N is the number of fields" "Returns in how many milliseconds fields expire."
        => Data field_expiry::ttl(TtlFormat::Millis);
    HExpireTime "hexpiretime" -5 list (1 1 1) [readonly fast] [read hash fast]
        hash "7.4.0" "O(N) where N is the number of fields" "Returns at which second since 1970 fields expire."
        => Data field_expiry::ttl(TtlFormat::AtSeconds);
    HPExpireTime "hpexpiretime" -5 list (1 1 1) [readonly fast] [read hash fast]
        hash "7.4.0" "O(N) where N is the number of fields" "Returns at which millisecond since 1970 fields expire."
        => Data field_expiry::ttl(TtlFormat::AtMillis);
    HPersist "hpersist" -5 list (1 1 1) [write fast] [write hash fast]
        hash "7.4.0" "O(N) where N is the number of fields" "Removes the expiry of fields."
        => Data field_expiry::persist();
    HGetEx "hgetex" -5 list (1 1 1) [write fast] [write hash fast]
        hash "8.0.0" "O(N) where N is the number of fields" "Returns fields and sets when they expire."
        => Data field_expiry::get();
    HGetDel "hgetdel" -5 list (1 1 1) [write fast] [write hash fast]
        hash "8.0.0" "O(N) where N is the number of fields" "Returns fields and deletes them."
        => Data field_expiry::take();
    HSetEx "hsetex" -6 list (1 1 1) [write denyoom fast] [write hash fast]
        hash "8.0.0" "O(N) where N is the number of fields" "Sets fields and when they expire."
        => Data field_expiry::set();

    // Lists
    BLMove "blmove" 6 few (1 2 1) [write denyoom blocking] [write list slow blocking]
        list "6.2.0" "O(1)" "Waits for an element of a list, and moves it to another."
        => Data multi_key::blocking::move_between();
    BLMPop "blmpop" -5 wide (0 0 0 numkeys 2) [write blocking movablekeys] [write list slow blocking]
        list "7.0.0" "O(N+M) for N keys and M elements" "Waits for elements in one of several lists, and removes them."
        => Data multi_key::blocking::pop_many(Kind::List);
    BLPop "blpop" -3 wide (1 -2 1) [write blocking] [write list slow blocking]
        list "2.0.0" "O(N) where N is the number of keys" "Waits for an element, and removes it from the beginning of its list."
        => Data multi_key::blocking::pop_element(End::Left);
    BRPop "brpop" -3 wide (1 -2 1) [write blocking] [write list slow blocking]
        list "2.0.0" "O(N) where N is the number of keys" "Waits for an element, and removes it from the end of its list."
        => Data multi_key::blocking::pop_element(End::Right);
    BRPopLPush "brpoplpush" 4 few (1 2 1) [write denyoom blocking] [write list slow blocking]
        list "2.2.0" "O(1)" "Waits for the last element of a list, and moves it to the beginning of another."
        => Data multi_key::blocking::rotate();
    LIndex "lindex" 3 few (1 1 1) [readonly] [read list slow]
        list "1.0.0" "O(N) where N is the length of the list" "Returns an element of a list."
        => Data lists::element();
    LInsert "linsert" 5 few (1 1 1) [write denyoom] [write list slow]
        list "2.2.0" "O(N) where N is the length of the list" "Inserts an element before or after another one."
        => Data lists::insert();
    LLen "llen" 2 few (1 1 1) [readonly fast] [read list fast]
        list "1.0.0" "O(N) where N is the length of the list" "Returns the length of a list."
        => Data lists::length();
    LMove "lmove" 5 few (1 2 1) [write denyoom] [write list slow]
        list "6.2.0" "O(N) where N is the length of the list" "Moves an element from one end of a list to an end of the same or another one."
        => Data multi_key::move_between();
    LMPop "lmpop" -4 wide (0 0 0 numkeys 1) [write movablekeys] [write list slow]
        list "7.0.0" "O(N+M) for N keys and M elements" "Removes elements from the first list that has some."
        => Data multi_key::pop::many(Kind::List);
    LPop "lpop" -2 few (1 1 1) [write fast] [write list fast]
        list "1.0.0" "O(N) where N is the length of the list" "Removes elements from the beginning of a list."
        => Data lists::pop_from(End::Left);
    LPos "lpos" -3 few (1 1 1) [readonly] [read list slow]
        list "6.0.6" "O(N) where N is the length of the list" "Finds elements of a list."
        => Data lists::find();
    LPush "lpush" -3 list (1 1 1) [write denyoom fast] [write list fast]
        list "1.0.0" "O(N) where N is the length of the list" "Adds elements to the beginning of a list."
        => Data lists::push(End::Left, false);
    LPushX "lpushx" -3 list (1 1 1) [write denyoom fast] [write list fast]
        list "2.2.0" "O(N) where N is the length of the list" "Adds elements to the beginning of a list if it exists."
        => Data lists::push(End::Left, true);
    LRange "lrange" 4 few (1 1 1) [readonly] [read list slow]
        list "1.0.0" "O(N) where N is the length of the list" "Returns a part of a list."
        => Data lists::range();
    LRem "lrem" 4 few (1 1 1) [write] [write list slow]
        list "1.0.0" "O(N) where N is the length of the list" "Removes equal elements from a list."
        => Data lists::remove_equal();
    LSet "lset" 4 few (1 1 1) [write denyoom] [write list slow]
        list "1.0.0" "O(N) where N is the length of the list" "Replaces an element of a list."
        => Data lists::set();
    LTrim "ltrim" 4 few (1 1 1) [write] [write list slow]
        list "1.0.0" "O(N) where N is the length of the list" "Removes the elements outside of a range."
        => Data lists::keep();
    RPop "rpop" -2 few (1 1 1) [write fast] [write list fast]
        list "1.0.0" "O(N) where N is the length of the list" "Removes elements from the end of a list."
        => Data lists::pop_from(End::Right);
    RPopLPush "rpoplpush" 3 few (1 2 1) [write denyoom] [write list slow]
        list "1.2.0" "O(N) where N is the length of the list" "Moves the last element of a list to the beginning of the same or another one."
        => Data multi_key::rotate();
    RPush "rpush" -3 list (1 1 1) [write denyoom fast] [write list fast]
        list "1.0.0" "O(N) where N is the length of the list" "Adds elements to the end of a list."
        => Data lists::push(End::Right, false);
    RPushX "rpushx" -3 list (1 1 1) [write denyoom fast] [write list fast]
        list "2.2.0" "O(N) where N is the length of the list" "Adds elements to the end of a list if it exists."
        => Data lists::push(End::Right, true);

    // Sets
    SAdd "sadd" -3 list (1 1 1) [write denyoom fast] [write set fast]
        set "1.0.0" "O(N) where N is the size of the set" "Adds members to a set."
        => Data sets::add();
    SCard "scard" 2 few (1 1 1) [readonly fast] [read set fast]
        set "1.0.0" "O(N) where N is the size of the set" "Returns the number of members of a set."
        => Data sets::length();
    SDiff "sdiff" -2 wide (1 -1 1) [readonly] [read set slow]
        set "1.0.0" "O(N) where N is the size of all sets" "Returns the members of a set that others do not have."
        => Data multi_key::sets::combine(Combined::Difference, false);
    SDiffStore "sdiffstore" -3 wide (1 -1 1) [write denyoom] [write set slow]
        set "1.0.0" "O(N) where N is the size of all sets" "Stores the members of a set that others do not have."
        => Data multi_key::sets::combine(Combined::Difference, true);
    SInter "sinter" -2 wide (1 -1 1) [readonly] [read set slow]
        set "1.0.0" "O(N*M) where N is the size of the smallest of M sets" "Returns the members that all sets have."
        => Data multi_key::sets::combine(Combined::Intersection, false);
    SInterCard "sintercard" -3 wide (0 0 0 numkeys 1) [readonly movablekeys] [read set slow]
        set "7.0.0" "O(N*M) where N is the size of the smallest of M sets" "Counts the members that all sets have."
        => Data multi_key::sets::count();
    SInterStore "sinterstore" -3 wide (1 -1 1) [write denyoom] [write set slow]
        set "1.0.0" "O(N*M) where N is the size of the smallest of M sets" "Stores the members that all sets have."
        => Data multi_key::sets::combine(Combined::Intersection, true);
    SIsMember "sismember" 3 few (1 1 1) [readonly fast] [read set fast]
        set "1.0.0" "O(N) where N is the size of the set" "Checks whether a set has a member."
        => Data sets::contains();
    SMembers "smembers" 2 few (1 1 1) [readonly] [read set slow]
        set "1.0.0" "O(N) where N is the size of the set" "Returns all members of a set."
        => Data sets::members();
    SMIsMember "smismember" -3 list (1 1 1) [readonly fast] [read set fast]
        set "6.2.0" "O(N) where N is the size of the set" "Checks whether a set has some members."
        => Data sets::contains_many();
    SMove "smove" 4 few (1 2 1) [write fast] [write set fast]
        set "1.0.0" "O(N) where N is the size of the sets" "Moves a member from one set to another."
        => Data multi_key::sets::move_member();
    SPop "spop" -2 few (1 1 1) [write fast] [write set fast]
        set "1.0.0" "O(N) where N is the size of the set" "Removes random members of a set, and returns them."
        => Data sets::pop();
    SRandMember "srandmember" -2 few (1 1 1) [readonly] [read set slow]
        set "1.0.0" "O(N) where N is the size of the set" "Returns random members of a set."
        => Data sets::random();
    SRem "srem" -3 list (1 1 1) [write fast] [write set fast]
        set "1.0.0" "O(N) where N is the size of the set" "Removes members of a set."
        => Data sets::remove();
    SScan "sscan" -3 few (1 1 1) [readonly] [read set slow]
        set "2.8.0" "O(N) where N is the size of the set" "Returns the members of a set, a page at a time."
        => Data sets::scan();
    SUnion "sunion" -2 wide (1 -1 1) [readonly] [read set slow]
        set "1.0.0" "O(N) where N is the size of all sets" "Returns the members of all sets."
        => Data multi_key::sets::combine(Combined::Union, false);
    SUnionStore "sunionstore" -3 wide (1 -1 1) [write denyoom] [write set slow]
        set "1.0.0" "O(N) where N is the size of all sets" "Stores the members of all sets."
        => Data multi_key::sets::combine(Combined::Union, true);

    // Sorted sets
    BZMPop "bzmpop" -5 wide (0 0 0 numkeys 2) [write blocking movablekeys] [write sortedset slow blocking]
        sorted_set "7.0.0" "O(N+M) for N keys and M members" "Waits for members in one of several sorted sets, and removes them."
        => Data multi_key::blocking::pop_many(Kind::SortedSet);
    BZPopMax "bzpopmax" -3 wide (1 -2 1) [write blocking fast] [write sortedset fast blocking]
        sorted_set "5.0.0" "O(N) where N is the number of keys" "Waits for a member, and removes the one with the greatest score."
        => Data multi_key::blocking::pop_member(true);
    BZPopMin "bzpopmin" -3 wide (1 -2 1) [write blocking fast] [write sortedset fast blocking]
        sorted_set "5.0.0" "O(N) where N is the number of keys" "Waits for a member, and removes the one with the least score."
        => Data multi_key::blocking::pop_member(false);
    ZAdd "zadd" -4 list (1 1 1) [write denyoom fast] [write sortedset fast]
        sorted_set "1.2.0" "O(N) where N is the size of the set" "Adds members to a sorted set, or changes their scores."
        => Data sorted_sets::add();
    ZCard "zcard" 2 few (1 1 1) [readonly fast] [read sortedset fast]
        sorted_set "1.2.0" "O(N) where N is the size of the set" "Returns the number of members of a sorted set."
        => Data sorted_sets::length();
    ZCount "zcount" 4 few (1 1 1) [readonly fast] [read sortedset fast]
        sorted_set "2.0.0" "O(N) where N is the size of the set" "Counts the members with scores in a range."
        => Data sorted_sets::count(By::Score);
    ZDiff "zdiff" -3 wide (0 0 0 numkeys 1) [readonly movablekeys] [read sortedset slow]
        sorted_set "6.2.0" "O(N) where N is the size of all sets" "Returns the members of a sorted set that others do not have."
        => Data multi_key::sorted_sets::combine(Combined::Difference, false);
    ZDiffStore "zdiffstore" -4 wide (1 1 1 numkeys 2) [write denyoom movablekeys] [write sortedset slow]
        sorted_set "6.2.0" "O(N) where N is the size of all sets" "Stores the members of a sorted set that others do not have."
        => Data multi_key::sorted_sets::combine(Combined::Difference, true);
    ZIncrBy "zincrby" 4 few (1 1 1) [write denyoom fast] [write sortedset fast]
        sorted_set "1.2.0" "O(N) where N is the size of the set" "Adds to the score of a member."
        => Data sorted_sets::increment();
    ZInter "zinter" -3 wide (0 0 0 numkeys 1) [readonly movablekeys] [read sortedset slow]
        sorted_set "6.2.0" "O(N) where N is the size of all sets" "Returns the members that all sorted sets have."
        => Data multi_key::sorted_sets::combine(Combined::Intersection, false);
    ZInterCard "zintercard" -3 wide (0 0 0 numkeys 1) [readonly movablekeys] [read sortedset slow]
        sorted_set "7.0.0" "O(N) where N is the size of all sets" "Counts the members that all sorted sets have."
        => Data multi_key::sorted_sets::count();
    ZInterStore "zinterstore" -4 wide (1 1 1 numkeys 2) [write denyoom movablekeys] [write sortedset slow]
        sorted_set "2.0.0" "O(N) where N is the size of all sets" "Stores the members that all sorted sets have."
        => Data multi_key::sorted_sets::combine(Combined::Intersection, true);
    ZLexCount "zlexcount" 4 few (1 1 1) [readonly fast] [read sortedset fast]
        sorted_set "2.8.9" "O(N) where N is the size of the set" "Counts the members with names in a range."
        => Data sorted_sets::count(By::Name);
    ZMPop "zmpop" -4 wide (0 0 0 numkeys 1) [write movablekeys] [write sortedset slow]
        sorted_set "7.0.0" "O(N+M) for N keys and M members" "Removes members from the first sorted set that has some."
        => Data multi_key::pop::many(Kind::SortedSet);
    ZMScore "zmscore" -3 list (1 1 1) [readonly fast] [read sortedset fast]
        sorted_set "6.2.0" "O(N) where N is the size of the set" "Returns the scores of some members."
        => Data sorted_sets::scores();
    ZPopMax "zpopmax" -2 few (1 1 1) [write fast] [write sortedset fast]
        sorted_set "5.0.0" "O(N) where N is the size of the set" "Removes the members with the greatest scores."
        => Data sorted_sets::pop(true);
    ZPopMin "zpopmin" -2 few (1 1 1) [write fast] [write sortedset fast]
        sorted_set "5.0.0" "O(N) where N is the size of the set" "Removes the members with the least scores."
        => Data sorted_sets::pop(false);
    ZRandMember "zrandmember" -2 few (1 1 1) [readonly] [read sortedset slow]
        sorted_set "6.2.0" "O(N) where N is the size of the set" "Returns random members of a sorted set."
        => Data sorted_sets::random();
    ZRange "zrange" -4 few (1 1 1) [readonly] [read sortedset slow]
        sorted_set "1.2.0" "O(N) where N is the size of the set" "Returns the members in a range of ranks, scores or names."
        => Data sorted_sets::range();
    ZRangeByLex "zrangebylex" -4 few (1 1 1) [readonly] [read sortedset slow]
        sorted_set "2.8.9" "O(N) where N is the size of the set" "Returns the members with names in a range."
        => Data sorted_sets::range_by(By::Name, false);
    ZRangeByScore "zrangebyscore" -4 few (1 1 1) [readonly] [read sortedset slow]
        sorted_set "1.0.5" "O(N) where N is the size of the set" "Returns the members with scores in a range."
        => Data sorted_sets::range_by(By::Score, false);
    ZRangeStore "zrangestore" -5 few (1 2 1) [write denyoom] [write sortedset slow]
        sorted_set "6.2.0" "O(N) where N is the size of the set" "Stores the members in a range of ranks, scores or names."
        => Data multi_key::sorted_sets::store_range();
    ZRank "zrank" -3 few (1 1 1) [readonly fast] [read sortedset fast]
        sorted_set "2.0.0" "O(N) where N is the size of the set" "Returns the rank of a member, from the least score on."
        => Data sorted_sets::rank(false);
    ZRem "zrem" -3 list (1 1 1) [write fast] [write sortedset fast]
        sorted_set "1.2.0" "O(N) where N is the size of the set" "Removes members of a sorted set."
        => Data sorted_sets::remove();
    ZRemRangeByLex "zremrangebylex" 4 few (1 1 1) [write] [write sortedset slow]
        sorted_set "2.8.9" "O(N) where N is the size of the set" "Removes the members with names in a range."
        => Data sorted_sets::remove_range(By::Name);
    ZRemRangeByRank "zremrangebyrank" 4 few (1 1 1) [write] [write sortedset slow]
        sorted_set "2.0.0" "O(N) where N is the size of the set" "Removes the members in a range of ranks."
        => Data sorted_sets::remove_range(By::Rank);
    ZRemRangeByScore "zremrangebyscore" 4 few (1 1 1) [write] [write sortedset slow]
        sorted_set "1.2.0" "O(N) where N is the size of the set" "Removes the members with scores in a range."
        => Data sorted_sets::remove_range(By::Score);
    ZRevRange "zrevrange" -4 few (1 1 1) [readonly] [read sortedset slow]
        sorted_set "1.2.0" "O(N) where N is the size of the set" "Returns the members in a range of ranks, the greatest score first."
        => Data sorted_sets::range_by(By::Rank, true);
    ZRevRangeByLex "zrevrangebylex" -4 few (1 1 1) [readonly] [read sortedset slow]
        sorted_set "2.8.9" "O(N) where N is the size of the set" "Returns the members with names in a range, the last one first."
        => Data sorted_sets::range_by(By::Name, true);
    ZRevRangeByScore "zrevrangebyscore" -4 few (1 1 1) [readonly] [read sortedset slow]
        sorted_set "2.2.0" "O(N) where N is the size of the set" "Returns the members with scores in a range, the greatest first."
        => Data sorted_sets::range_by(By::Score, true);
    ZRevRank "zrevrank" -3 few (1 1 1) [readonly fast] [read sortedset fast]
        sorted_set "2.0.0" "O(N) where N is the size of the set" "Returns the rank of a member, from the greatest score on."
        => Data sorted_sets::rank(true);
    ZScan "zscan" -3 few (1 1 1) [readonly] [read sortedset slow]
        sorted_set "2.8.0" "O(N) where N is the size of the set" "Returns the members of a sorted set, a page at a time."
        => Data sorted_sets::scan();
    ZScore "zscore" 3 few (1 1 1) [readonly fast] [read sortedset fast]
        sorted_set "1.2.0" "O(N) where N is the size of the set" "Returns the score of a member."
        => Data sorted_sets::score();
    ZUnion "zunion" -3 wide (0 0 0 numkeys 1) [readonly movablekeys] [read sortedset slow]
        sorted_set "6.2.0" "O(N) where N is the size of all sets" "Returns the members of all sorted sets."
        => Data multi_key::sorted_sets::combine(Combined::Union, false);
    ZUnionStore "zunionstore" -4 wide (1 1 1 numkeys 2) [write denyoom movablekeys] [write sortedset slow]
        sorted_set "2.0.0" "O(N) where N is the size of all sets" "Stores the members of all sorted sets."
        => Data multi_key::sorted_sets::combine(Combined::Union, true);

    // Places
    GeoAdd "geoadd" -5 list (1 1 1) [write denyoom] [write geo slow]
        geo "3.2.0" "O(log(N)) for each place" "Adds places to a sorted set, or moves them."
        => Data geo::parse::add();
    GeoDist "geodist" -4 few (1 1 1) [readonly] [read geo slow]
        geo "3.2.0" "O(log(N))" "Returns the distance between two places."
        => Data geo::parse::distance();
    GeoHash "geohash" -2 list (1 1 1) [readonly] [read geo slow]
        geo "3.2.0" "O(log(N)) for each place" "Returns the geohashes of some places."
        => Data geo::parse::hashes();
    GeoPos "geopos" -2 list (1 1 1) [readonly] [read geo slow]
        geo "3.2.0" "O(log(N)) for each place" "Returns the longitudes and latitudes of some places."
        => Data geo::parse::positions();
    GeoRadius "georadius" -6 few (1 1 1) [write denyoom movablekeys] [write geo slow]
        geo "3.2.0" "O(log(N)+M) for M places in and near the area" "Returns or stores the places around a point."
        => Data geo::parse::around_position(true);
    GeoRadiusByMember "georadiusbymember" -5 few (1 1 1) [write denyoom movablekeys] [write geo slow]
        geo "3.2.0" "O(log(N)+M) for M places in and near the area" "Returns or stores the places around another one."
        => Data geo::parse::around_member(true);
    GeoRadiusByMemberRo "georadiusbymember_ro" -5 few (1 1 1) [readonly] [read geo slow]
        geo "3.2.10" "O(log(N)+M) for M places in and near the area" "Returns the places around another one."
        => Data geo::parse::around_member(false);
    GeoRadiusRo "georadius_ro" -6 few (1 1 1) [readonly] [read geo slow]
        geo "3.2.10" "O(log(N)+M) for M places in and near the area" "Returns the places around a point."
        => Data geo::parse::around_position(false);
    GeoSearch "geosearch" -7 few (1 1 1) [readonly] [read geo slow]
        geo "6.2.0" "O(log(N)+M) for M places in and near the area" "Returns the places in a circle or a box."
        => Data geo::parse::search();
    GeoSearchStore "geosearchstore" -8 few (1 2 1) [write denyoom] [write geo slow]
        geo "6.2.0" "O(log(N)+M) for M places in and near the area" "Stores the places in a circle or a box."
        => Data geo::parse::search_and_store();

    // Streams
    XAck "xack" -4 wide (1 1 1) [write fast] [write stream fast]
        stream "5.0.0" "O(log(N)) for each ID" "Acknowledges entries for a consumer group."
        => Data parse_groups::acknowledge();
    XAdd "xadd" -5 list (1 1 1) [write denyoom fast] [write stream fast]
        stream "5.0.0" "O(log(N))" "Appends an entry to a stream."
        => Data streams::parse::add();
    XAutoClaim "xautoclaim" -6 few (1 1 1) [write fast] [write stream fast]
        stream "6.2.0" "O(log(N)) for each entry" "Takes over pending entries that have been idle for long."
        => Data parse_groups::claim_idle();
    XClaim "xclaim" -6 wide (1 1 1) [write fast] [write stream fast]
        stream "5.0.0" "O(log(N)) for each ID" "Takes over pending entries."
        => Data parse_groups::claim();
    XDel "xdel" -3 wide (1 1 1) [write fast] [write stream fast]
        stream "5.0.0" "O(log(N)) for each ID" "Removes entries from a stream."
        => Data streams::parse::delete();
    XGroup "xgroup" -2 few (0 0 0) [] [slow]
        stream "5.0.0" "Depends on the subcommand" "Manages consumer groups and their consumers."
        => Data parse_groups::group();
    XInfo "xinfo" -2 few (0 0 0) [] [slow]
        stream "5.0.0" "Depends on the subcommand" "Describes a stream, its groups or their consumers."
        => Data parse_groups::info();
    XLen "xlen" 2 few (1 1 1) [readonly fast] [read stream fast]
        stream "5.0.0" "O(log(N))" "Returns the number of entries of a stream."
        => Data streams::parse::length();
    XPending "xpending" -3 few (1 1 1) [readonly] [read stream slow]
        stream "5.0.0" "O(N) where N is the number of entries looked at" "Returns the pending entries of a consumer group."
        => Data parse_groups::pending();
    XRange "xrange" -4 few (1 1 1) [readonly] [read stream slow]
        stream "5.0.0" "O(N) where N is the number of entries returned" "Returns the entries between two IDs."
        => Data streams::parse::range(false);
    XRead "xread" -4 wide (0 0 0) [readonly blocking movablekeys] [read stream slow blocking]
        stream "5.0.0" "O(N) where N is the number of entries returned" "Returns the entries of streams after given IDs, or waits for some."
        => Data multi_key::streams::read(false);
    XReadGroup "xreadgroup" -7 wide (0 0 0) [write blocking movablekeys] [write stream slow blocking]
        stream "5.0.0" "O(log(N)) for each entry" "Delivers entries to a consumer of a group, or waits for some."
        => Data multi_key::streams::read(true);
    XRevRange "xrevrange" -4 few (1 1 1) [readonly] [read stream slow]
        stream "5.0.0" "O(N) where N is the number of entries returned" "Returns the entries between two IDs, the newest first."
        => Data streams::parse::range(true);
    XSetId "xsetid" -3 few (1 1 1) [write denyoom fast] [write stream fast]
        stream "5.0.0" "O(log(N))" "Sets the last ID of a stream."
        => Data streams::parse::set_last();
    XTrim "xtrim" -4 few (1 1 1) [write] [write stream slow]
        stream "5.0.0" "O(N) where N is the number of entries removed" "Removes the oldest entries of a stream."
        => Data streams::parse::trim();

    // Keys
    Copy "copy" -3 few (1 2 1) [write denyoom] [keyspace write slow]
        generic "6.2.0" "O(1)" "Writes a value under another key."
        => Data multi_key::keys::copy();
    Del "del" -2 many (1 -1 1) [write] [keyspace write slow]
        generic "1.0.0" "O(N) where N is the number of keys" "Deletes one or more keys."
        => Data keys::delete();
    DelEx "delex" -2 few (1 1 1) [write fast] [write string fast]
        generic "8.4.0" "O(1)" "Deletes a key if it has this value, or another."
        => Data keys::delete_conditionally();
    DelIfEq "delifeq" 3 few (1 1 1) [write fast] [write string fast]
        string "9.0.0" "O(1)" "Deletes a key if it has this value."
        => Data keys::delete_if_equal();
    Dump "dump" 2 few (1 1 1) [readonly] [keyspace read slow]
        generic "2.6.0" "O(N) where N is the size of the value" "Returns a value in the format of Redis, for RESTORE."
        => Data payloads::dump();
    Exists "exists" -2 many (1 -1 1) [readonly fast] [keyspace read fast]
        generic "1.0.0" "O(N) where N is the number of keys" "Counts the keys that exist."
        => Data keys::exists();
    Keys "keys" 2 few (0 0 0) [readonly] [keyspace read slow dangerous]
        generic "1.0.0" "O(N) where N is the number of keys" "Returns all keys that match a pattern, of the whole ring."
        => Ring keys::all();
    Memory "memory" -2 few (0 0 0) [] [slow]
        server "4.0.0" "O(1)" "Estimates how much memory a key takes, or what this node uses its memory for."
        => key_or_node keys::memory();
    Move "move" 3 few (1 1 1) [write fast] [keyspace write fast]
        generic "1.0.0" "O(N) where N is the size of the value" "Moves a key to another database."
        => Data multi_key::keys::move_to();
    Object "object" -2 few (0 0 0) [] [slow]
        generic "2.2.3" "O(1)" "Describes how a value is kept."
        => Data keys::object();
    RandomKey "randomkey" 1 few (0 0 0) [readonly] [keyspace read slow]
        generic "1.0.0" "O(1)" "Returns a random key."
        => Ring keys::random();
    Rename "rename" 3 few (1 2 1) [write] [keyspace write slow]
        generic "1.0.0" "O(1)" "Renames a key."
        => Data multi_key::keys::rename(false);
    RenameNx "renamenx" 3 few (1 2 1) [write fast] [keyspace write fast]
        generic "1.0.0" "O(1)" "Renames a key if the new name is free."
        => Data multi_key::keys::rename(true);
    Restore "restore" -4 few (1 1 1) [write denyoom] [keyspace write slow dangerous]
        generic "2.6.0" "O(N*log(N)) where N is the size of the value" "Creates a key from the reply to DUMP."
        => Data payloads::restore();
    Scan "scan" -2 few (0 0 0) [readonly] [keyspace read slow]
        generic "2.8.0" "O(1) for a page" "Returns the keys of the whole ring, a page at a time."
        => Ring keys::scan();
    Sort "sort" -2 few (1 1 1) [write denyoom movablekeys] [write set sortedset list slow dangerous]
        generic "1.0.0" "O(N*log(N)) where N is the number of elements" "Returns or stores the sorted elements of a list, a set or a sorted set."
        => Data multi_key::sort::sort(true);
    SortRo "sort_ro" -2 few (1 1 1) [readonly movablekeys] [read set sortedset list slow dangerous]
        generic "7.0.0" "O(N*log(N)) where N is the number of elements" "Returns the sorted elements of a list, a set or a sorted set."
        => Data multi_key::sort::sort(false);
    Touch "touch" -2 many (1 -1 1) [readonly fast] [keyspace read fast]
        generic "3.2.1" "O(N) where N is the number of keys" "Counts the keys that exist."
        => Data keys::exists();
    Type "type" 2 few (1 1 1) [readonly fast] [keyspace read fast]
        generic "1.0.0" "O(1)" "Returns the type of a value."
        => Data keys::kind();
    Unlink "unlink" -2 many (1 -1 1) [write fast] [keyspace write fast]
        generic "4.0.0" "O(N) where N is the number of keys" "Deletes one or more keys."
        => Data keys::delete();

    // Expiry
    Expire "expire" -3 few (1 1 1) [write fast] [keyspace write fast]
        generic "1.0.0" "O(1)" "Sets the expiry of a key, in seconds from now."
        => Data expiry::expire(Unit::SECONDS);
    ExpireAt "expireat" -3 few (1 1 1) [write fast] [keyspace write fast]
        generic "1.2.0" "O(1)" "Sets the expiry of a key, in seconds since 1970."
        => Data expiry::expire(Unit::SECONDS.since_1970());
    ExpireTime "expiretime" 2 few (1 1 1) [readonly fast] [keyspace read fast]
        generic "7.0.0" "O(1)" "Returns when a key expires, in seconds since 1970."
        => Data expiry::ttl(TtlFormat::AtSeconds);
    Persist "persist" 2 few (1 1 1) [write fast] [keyspace write fast]
        generic "2.2.0" "O(1)" "Removes the expiry of a key."
        => Data expiry::persist();
    PExpire "pexpire" -3 few (1 1 1) [write fast] [keyspace write fast]
        generic "2.6.0" "O(1)" "Sets the expiry of a key, in milliseconds from now."
        => Data expiry::expire(Unit::MILLIS);
    PExpireAt "pexpireat" -3 few (1 1 1) [write fast] [keyspace write fast]
        generic "2.6.0" "O(1)" "Sets the expiry of a key, in milliseconds since 1970."
        => Data expiry::expire(Unit::MILLIS.since_1970());
    PExpireTime "pexpiretime" 2 few (1 1 1) [readonly fast] [keyspace read fast]
        generic "7.0.0" "O(1)" "Returns when a key expires, in milliseconds since 1970."
        => Data expiry::ttl(TtlFormat::AtMillis);
    PTtl "pttl" 2 few (1 1 1) [readonly fast] [keyspace read fast]
        generic "2.6.0" "O(1)" "Returns the milliseconds a key has left."
        => Data expiry::ttl(TtlFormat::Millis);
    Ttl "ttl" 2 few (1 1 1) [readonly fast] [keyspace read fast]
        generic "1.0.0" "O(1)" "Returns the seconds a key has left."
        => Data expiry::ttl(TtlFormat::Seconds);

    // Transactions
    Discard "discard" 1 few (0 0 0) [noscript loading stale fast allow_busy] [fast transaction]
        transactions "2.0.0" "O(N) where N is the number of queued commands" "Discards a transaction."
        => Session transactions::discard();
    Exec "exec" 1 few (0 0 0) [noscript loading stale skip_slowlog] [slow transaction]
        transactions "1.2.0" "Depends on commands in the transaction" "Carries out all commands in a transaction."
        => Session transactions::exec();
    Multi "multi" 1 few (0 0 0) [noscript loading stale fast allow_busy] [fast transaction]
        transactions "1.2.0" "O(1)" "Starts a transaction."
        => Session transactions::multi();
    Unwatch "unwatch" 1 few (0 0 0) [noscript loading stale fast] [fast transaction]
        transactions "2.2.0" "O(1)" "Forgets the watched key."
        => Session transactions::unwatch();
    Watch "watch" -2 wide (1 -1 1) [noscript loading stale fast] [fast transaction]
        transactions "2.2.0" "O(1)" "Makes the transaction fail if one of the keys has changed."
        => Session transactions::watch();

    // Scripts
    Eval "eval" -3 list (0 0 0 numkeys 2) [noscript stale skip_monitor no_mandatory_keys movablekeys] [slow scripting]
        scripting "2.6.0" "Depends on the script" "Runs a script."
        => Data scripting::eval(Access::Any);
    EvalRo "eval_ro" -3 list (0 0 0 numkeys 2) [readonly noscript stale skip_monitor no_mandatory_keys movablekeys] [slow scripting]
        scripting "7.0.0" "Depends on the script" "Runs a script that changes nothing."
        => Data scripting::eval(Access::ReadOnly);
    EvalSha "evalsha" -3 list (0 0 0 numkeys 2) [noscript stale skip_monitor no_mandatory_keys movablekeys] [slow scripting]
        scripting "2.6.0" "Depends on the script" "Runs a script that this node knows, by its name."
        => Data scripting::eval_named(Access::Any);
    EvalShaRo "evalsha_ro" -3 list (0 0 0 numkeys 2) [readonly noscript stale skip_monitor no_mandatory_keys movablekeys] [slow scripting]
        scripting "7.0.0" "Depends on the script" "Runs a script that changes nothing, by its name."
        => Data scripting::eval_named(Access::ReadOnly);
    Function "function" -2 few (0 0 0) [] [slow]
        scripting "7.0.0" "O(1)" "Flushes the functions, of which there are none."
        => Server scripting::function();
    Script "script" -2 wide (0 0 0) [] [slow]
        scripting "2.6.0" "Depends on subcommand." "Stores and looks up scripts."
        => Server scripting::script();

    // Channels
    PSubscribe "psubscribe" -2 many (0 0 0) [pubsub noscript loading stale] [pubsub slow]
        pubsub "2.0.0" "O(N) where N is the number of patterns" "Subscribes to channels by patterns."
        => Session pubsub::subscribe(ChannelKind::Pattern);
    Publish "publish" 3 few (0 0 0) [pubsub loading stale fast] [pubsub fast]
        pubsub "2.0.0" "O(N) where N is the number of subscribers" "Sends a message to the subscribers of a channel, on all nodes."
        => Ring pubsub::publish(ChannelKind::Channel);
    PubSub "pubsub" -2 wide (0 0 0) [] [slow]
        pubsub "2.8.0" "Depends on subcommand." "Shows the channels that clients of all nodes are subscribed to."
        => Ring pubsub::pubsub();
    PUnsubscribe "punsubscribe" -1 many (0 0 0) [pubsub noscript loading stale] [pubsub slow]
        pubsub "2.0.0" "O(N) where N is the number of patterns" "Unsubscribes from patterns."
        => Session pubsub::unsubscribe(ChannelKind::Pattern);
    SPublish "spublish" 3 few (1 1 1) [pubsub loading stale fast] [pubsub fast]
        pubsub "7.0.0" "O(N) where N is the number of subscribers" "Sends a message to the subscribers of a sharded channel, on all nodes."
        => Ring pubsub::publish(ChannelKind::Shard);
    SSubscribe "ssubscribe" -2 many (1 -1 1) [pubsub noscript loading stale] [pubsub slow]
        pubsub "7.0.0" "O(N) where N is the number of channels" "Subscribes to sharded channels."
        => Session pubsub::subscribe(ChannelKind::Shard);
    Subscribe "subscribe" -2 many (0 0 0) [pubsub noscript loading stale] [pubsub slow]
        pubsub "2.0.0" "O(N) where N is the number of channels" "Subscribes to channels."
        => Session pubsub::subscribe(ChannelKind::Channel);
    SUnsubscribe "sunsubscribe" -1 many (1 -1 1) [pubsub noscript loading stale] [pubsub slow]
        pubsub "7.0.0" "O(N) where N is the number of channels" "Unsubscribes from sharded channels."
        => Session pubsub::unsubscribe(ChannelKind::Shard);
    Unsubscribe "unsubscribe" -1 many (0 0 0) [pubsub noscript loading stale] [pubsub slow]
        pubsub "2.0.0" "O(N) where N is the number of channels" "Unsubscribes from channels."
        => Session pubsub::unsubscribe(ChannelKind::Channel);

    // The connection
    Auth "auth" -2 few (0 0 0) [noscript loading stale fast no_auth allow_busy] [fast connection]
        connection "1.0.0" "O(1)" "Authenticates the connection."
        => Session connection::auth();
    Client "client" -2 few (0 0 0) [] [slow]
        connection "2.4.0" "Depends on subcommand." "Shows, names and closes client connections."
        => Session connection::client();
    Echo "echo" 2 few (0 0 0) [loading stale fast] [fast connection]
        connection "1.0.0" "O(1)" "Returns the given string."
        => Session connection::echo();
    Hello "hello" -1 few (0 0 0) [noscript loading stale fast no_auth allow_busy] [fast connection]
        connection "6.0.0" "O(1)" "Chooses the version of the protocol, and logs in."
        => Session connection::hello();
    Ping "ping" -1 few (0 0 0) [fast] [fast connection]
        connection "1.0.0" "O(1)" "Returns PONG."
        => Session connection::ping();
    Quit "quit" -1 many (0 0 0) [noscript loading stale fast no_auth allow_busy] [fast connection]
        connection "1.0.0" "O(1)" "Closes the connection."
        => Session connection::quit();
    Quorate "quorate" -2 few (0 0 0) [noscript loading stale fast] [fast connection]
        connection "1.0.0" "O(1)" "Sets the consistency levels of the connection, or reads and writes siblings."
        => any connection::quorate();
    Reset "reset" 1 few (0 0 0) [noscript loading stale fast no_auth allow_busy] [fast connection]
        connection "6.2.0" "O(1)" "Resets the connection."
        => Session connection::reset();
    Select "select" 2 few (0 0 0) [loading stale fast] [fast connection]
        connection "1.0.0" "O(1)" "Changes the database."
        => Session connection::select();

    // Redis Cluster and Sentinel
    Asking "asking" 1 few (0 0 0) [fast] [fast connection]
        cluster "3.0.0" "O(1)" "Does nothing: no slot ever moves."
        => Session topology::routing();
    Cluster "cluster" -2 few (0 0 0) [] [slow]
        cluster "3.0.0" "O(1)" "Describes this node as a cluster of one."
        => Session topology::cluster(|name| CommandKind::Cluster.subcommand(name).is_some());
    ReadOnly "readonly" 1 few (0 0 0) [loading stale fast] [fast connection]
        cluster "3.0.0" "O(1)" "Does nothing: every node is a primary."
        => Session topology::routing();
    ReadWrite "readwrite" 1 few (0 0 0) [loading stale fast] [fast connection]
        cluster "3.0.0" "O(1)" "Does nothing: every node is a primary."
        => Session topology::routing();
    Role "role" 1 few (0 0 0) [noscript loading stale fast] [admin fast dangerous]
        server "2.8.12" "O(1)" "Says that this node takes writes."
        => Session topology::role();
    Sentinel "sentinel" -2 few (0 0 0) [admin noscript loading stale] [admin slow dangerous]
        sentinel "2.8.4" "O(1)" "Names this node as the primary."
        => Session topology::sentinel();

    // The server
    Acl "acl" -2 few (0 0 0) [] [slow]
        server "6.0.0" "Depends on subcommand." "Shows the users and their rights."
        => Session acl::acl();
    Command "command" -1 many (0 0 0) [loading stale] [slow connection]
        server "2.8.13" "O(N) where N is the number of commands" "Describes the commands."
        => Server server::command();
    Config "config" -2 few (0 0 0) [] [slow]
        server "2.0.0" "Depends on subcommand." "Shows and sets settings."
        => Server server::config();
    DbSize "dbsize" 1 few (0 0 0) [readonly fast] [keyspace read fast]
        server "1.0.0" "O(1)" "Returns the number of keys in the ring."
        => Ring server::database_size();
    FlushAll "flushall" -1 few (0 0 0) [write] [keyspace write slow dangerous]
        server "1.0.0" "O(1), then O(N) in the background" "Empties all databases."
        => Ring server::flush(true);
    FlushDb "flushdb" -1 few (0 0 0) [write] [keyspace write slow dangerous]
        server "1.0.0" "O(1), then O(N) in the background" "Empties a database."
        => Ring server::flush(false);
    Info "info" -1 few (0 0 0) [loading stale] [slow dangerous]
        server "1.0.0" "O(1)" "Returns facts and counters of this node."
        => Server server::info();
    Latency "latency" -2 few (0 0 0) [] [slow]
        server "2.8.13" "O(1)" "Refers to the metrics: latency events are not recorded."
        => Server server::latency();
    Module "module" -2 few (0 0 0) [] [slow]
        server "4.0.0" "O(1)" "Lists the modules, of which there are none."
        => Server server::module();
    Monitor "monitor" 1 few (0 0 0) [admin noscript loading stale] [admin slow dangerous]
        server "1.0.0" "O(1)" "Shows the commands that clients of this node send."
        => Session server::monitor();
    SlowLog "slowlog" -2 few (0 0 0) [] [slow]
        server "2.2.12" "Depends on subcommand." "Shows the requests that were slow or failed."
        => Server server::slow_log();
    BgSave "bgsave" -1 few (0 0 0) [admin noscript no_async_loading] [admin slow dangerous]
        server "1.0.0" "O(1)" "Compacts the write log of this node."
        => Server server::save();
    BgRewriteAof "bgrewriteaof" 1 few (0 0 0) [admin noscript no_async_loading] [admin slow dangerous]
        server "1.0.0" "O(1)" "Compacts the write log of this node."
        => Server server::rewrite_log();
    LastSave "lastsave" 1 few (0 0 0) [loading stale fast] [admin fast dangerous]
        server "1.0.0" "O(1)" "Returns when this node last synced its write log."
        => Server server::last_save();
    Time "time" 1 few (0 0 0) [loading stale fast] [fast]
        server "2.6.0" "O(1)" "Returns the time of the server."
        => Server server::time();
    Wait "wait" 3 few (0 0 0) [] [slow connection]
        generic "3.0.0" "O(1)" "Returns how many other nodes acknowledged the writes before."
        => Server server::wait();
    WaitAof "waitaof" 4 few (0 0 0) [blocking] [slow blocking connection]
        generic "7.2.0" "O(1)" "Waits until the writes before are on disk."
        => Server server::wait_for_fsync();
}

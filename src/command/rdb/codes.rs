//! The numbers that stand for things in a value of the RDB format.

/// Precedes a value to which modules of Redis have attached something.
pub(super) const KEY_META: u8 = 243;

/// The types of values, each with its encoding. From 22 on, Redis and Valkey differ.
pub(super) mod types {
    pub(in super::super) const STRING: u8 = 0;
    pub(in super::super) const LIST: u8 = 1;
    pub(in super::super) const SET: u8 = 2;
    pub(in super::super) const ZSET: u8 = 3;
    pub(in super::super) const HASH: u8 = 4;
    pub(in super::super) const ZSET_2: u8 = 5;
    pub(in super::super) const MODULE_2: u8 = 7;
    pub(in super::super) const HASH_ZIPMAP: u8 = 9;
    pub(in super::super) const LIST_ZIPLIST: u8 = 10;
    pub(in super::super) const SET_INTSET: u8 = 11;
    pub(in super::super) const ZSET_ZIPLIST: u8 = 12;
    pub(in super::super) const HASH_ZIPLIST: u8 = 13;
    pub(in super::super) const LIST_QUICKLIST: u8 = 14;
    pub(in super::super) const STREAM_LIST_PACKS: u8 = 15;
    pub(in super::super) const HASH_LIST_PACK: u8 = 16;
    pub(in super::super) const ZSET_LIST_PACK: u8 = 17;
    pub(in super::super) const LIST_QUICKLIST_2: u8 = 18;
    pub(in super::super) const STREAM_LIST_PACKS_2: u8 = 19;
    pub(in super::super) const SET_LIST_PACK: u8 = 20;
    pub(in super::super) const STREAM_LIST_PACKS_3: u8 = 21;
    /// A hash with field expiries, in Valkey.
    pub(in super::super) const HASH_2: u8 = 22;
    pub(in super::super) const HASH_METADATA_PRE_GA: u8 = 22;
    pub(in super::super) const HASH_LIST_PACK_EX_PRE_GA: u8 = 23;
    pub(in super::super) const HASH_METADATA: u8 = 24;
    pub(in super::super) const HASH_LIST_PACK_EX: u8 = 25;
    pub(in super::super) const STREAM_LIST_PACKS_4: u8 = 26;
    pub(in super::super) const STREAM_LIST_PACKS_5: u8 = 27;
    pub(in super::super) const ARRAY: u8 = 28;
}

/// The fields of a module's value.
pub(super) mod module_op_code {
    pub(in super::super) const EOF: u64 = 0;
    pub(in super::super) const SINT: u64 = 1;
    pub(in super::super) const UINT: u64 = 2;
    pub(in super::super) const FLOAT: u64 = 3;
    pub(in super::super) const DOUBLE: u64 = 4;
    pub(in super::super) const STRING: u64 = 5;
}

/// Strings that are not stored as they are.
pub(super) mod encoding {
    pub(in super::super) const INT8: u64 = 0;
    pub(in super::super) const INT16: u64 = 1;
    pub(in super::super) const INT32: u64 = 2;
    pub(in super::super) const LZF: u64 = 3;
}

/// The flags of an entry of a stream.
pub(super) mod entry_flag {
    pub(in super::super) const IS_DELETED: i64 = 1;
    pub(in super::super) const HAS_SAME_NAMES: i64 = 2;
}

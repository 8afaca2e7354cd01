//! The byte that says how a value is encoded.

#![expect(missing_docs, reason = "the names are those of Redis's rdb.h")]

pub const RDB_TYPE_STRING: u8 = 0;
pub const RDB_TYPE_LIST: u8 = 1;
pub const RDB_TYPE_SET: u8 = 2;
pub(crate) const RDB_TYPE_ZSET: u8 = 3;
pub const RDB_TYPE_HASH: u8 = 4;
pub const RDB_TYPE_ZSET_2: u8 = 5;
pub(crate) const RDB_TYPE_MODULE_2: u8 = 7;
pub(crate) const RDB_TYPE_HASH_ZIPMAP: u8 = 9;
pub const RDB_TYPE_LIST_ZIPLIST: u8 = 10;
pub(crate) const RDB_TYPE_SET_INTSET: u8 = 11;
pub(crate) const RDB_TYPE_ZSET_ZIPLIST: u8 = 12;
pub(crate) const RDB_TYPE_HASH_ZIPLIST: u8 = 13;
pub(crate) const RDB_TYPE_LIST_QUICKLIST: u8 = 14;
pub const RDB_TYPE_STREAM_LISTPACKS: u8 = 15;
pub(crate) const RDB_TYPE_HASH_LISTPACK: u8 = 16;
pub(crate) const RDB_TYPE_ZSET_LISTPACK: u8 = 17;
pub(crate) const RDB_TYPE_LIST_QUICKLIST_2: u8 = 18;
pub const RDB_TYPE_STREAM_LISTPACKS_2: u8 = 19;
pub(crate) const RDB_TYPE_SET_LISTPACK: u8 = 20;
pub const RDB_TYPE_STREAM_LISTPACKS_3: u8 = 21;
pub(crate) const RDB_TYPE_HASH_METADATA_PRE_GA: u8 = 22;
pub(crate) const RDB_TYPE_HASH_LISTPACK_EX_PRE_GA: u8 = 23;
pub const RDB_TYPE_HASH_METADATA: u8 = 24;
pub const RDB_TYPE_HASH_LISTPACK_EX: u8 = 25;
pub const RDB_TYPE_STREAM_LISTPACKS_4: u8 = 26;
pub const RDB_TYPE_STREAM_LISTPACKS_5: u8 = 27;
pub(crate) const RDB_TYPE_ARRAY: u8 = 28;

/// Valkey's hash with field TTLs. From this number on, Valkey's types are not those of Redis.
pub const RDB_TYPE_HASH_2: u8 = 22;

//! What each command does to its keys, in the flags of Redis's key specifications.
//!
//! The first flag says whether a key is only read (`RO`), changed (`RW`), overwritten (`OW`) or removed (`RM`). The
//! others say what becomes of its data: `access` returns or copies some, and `insert`, `update` and `delete` change it.

pub(super) type KeyFlags = &'static [&'static str];

pub(super) const READS: KeyFlags = &["RO", "access"];
/// The most that a write does to a key.
pub(super) const CHANGES: KeyFlags = &["RW", "access", "update"];
const TAKES: KeyFlags = &["RW", "access", "delete"];
const INSERTS: KeyFlags = &["RW", "insert"];
pub(super) const OVERWRITES: KeyFlags = &["OW", "update"];
const CREATES: KeyFlags = &["OW", "insert"];

/// Commands whose keys all have the same flags.
#[rustfmt::skip]
const ALIKE: &[(KeyFlags, &str)] = &[
    (&["RO"], "EXISTS HEXISTS HLEN HSTRLEN LLEN MEMORY OBJECT SCARD SISMEMBER STRLEN TOUCH TYPE WATCH XLEN ZCARD"),
    (READS, "EVAL_RO EVALSHA_RO FCALL_RO"),
    (&["RM", "delete"], "DEL UNLINK"),
    (OVERWRITES, "MSET MSETEX PSETEX RESTORE SETEX"),
    (CREATES, "MSETNX SETNX"),
    (INSERTS, "APPEND HSETNX LINSERT LPUSH LPUSHX PFADD RPUSH RPUSHX SADD"),
    (TAKES, "BLMPOP BLPOP BRPOP BZMPOP BZPOPMAX BZPOPMIN GETDEL HGETDEL LMPOP LPOP RPOP SPOP ZMPOP ZPOPMAX ZPOPMIN"),
    (&["RW", "delete"], "HDEL LREM LTRIM SREM XDEL XTRIM ZREM ZREMRANGEBYLEX ZREMRANGEBYRANK ZREMRANGEBYSCORE"),
    (&["RW", "update"], "EXPIRE EXPIREAT GEOADD HEXPIRE HEXPIREAT HMSET HPERSIST HPEXPIRE HPEXPIREAT HSET HSETEX LSET \
                         PERSIST PEXPIRE PEXPIREAT SETRANGE XACK XADD XSETID ZADD"),
];

/// Commands whose first key has other flags than the rest.
#[rustfmt::skip]
const APART: &[([KeyFlags; 2], &str)] = &[
    ([OVERWRITES, READS], "BITOP GEOSEARCHSTORE SDIFFSTORE SINTERSTORE SUNIONSTORE ZDIFFSTORE ZINTERSTORE ZRANGESTORE \
                           ZUNIONSTORE"),
    ([READS, OVERWRITES], "COPY GEORADIUS GEORADIUSBYMEMBER SORT"),
    ([TAKES, INSERTS], "BLMOVE BRPOPLPUSH LMOVE RPOPLPUSH SMOVE"),
    ([TAKES, OVERWRITES], "RENAME"),
    ([TAKES, CREATES], "RENAMENX"),
    ([&["RW", "access", "insert"], READS], "PFMERGE"),
];

/// Returns the flags of a command's first key and of its other keys. `None`: they are [`READS`] or [`CHANGES`].
pub(super) fn special_key_flags(name: &str) -> Option<[KeyFlags; 2]> {
    let alike = ALIKE.iter().map(|&(flags, names)| ([flags; 2], names));
    let mut all = alike.chain(APART.iter().copied());
    all.find(|(_, names)| names.split(' ').any(|it| it == name)).map(|(flags, _)| flags)
}

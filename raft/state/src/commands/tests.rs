//! Properties of all operations. The scripts in `state/scripts` test what each one does.

use super::{OPERATIONS, Operation};

/// Logs store these numbers. New operations come last.
const NUMBERS: &str = "1 DELPREFIX, 2 EXPIRE, 3 PEXPIRE, 4 EXPIREAT, 5 PEXPIREAT, 6 PERSIST, 7 TTL, 8 PTTL, \
     9 EXPIRETIME, 10 PEXPIRETIME, 11 GETDEL, 12 GETEX, 13 GET, 14 STRLEN, 15 GETRANGE, \
     16 SUBSTR, 17 MGET, 18 SET, 19 SETNX, 20 SETEX, 21 PSETEX, 22 GETSET, 23 MSET, \
     24 MSETNX, 25 APPEND, 26 SETRANGE, 27 INCR, 28 DECR, 29 INCRBY, 30 DECRBY, \
     31 INCRBYFLOAT, 32 GETBIT, 33 SETBIT, 34 BITCOUNT, 35 BITPOS, 36 BITOP, 37 DEL, \
     38 EXISTS, 39 TYPE, 40 RENAME, 41 RENAMENX, 42 COPY, 43 DBSIZE, 44 UNLINK, 45 TOUCH, \
     46 RANDOMKEY, 47 OBJECT, 48 MEMORY, 49 DUMP, 50 RESTORE, 51 LCS, 52 BITFIELD, \
     53 BITFIELD_RO, 54 ITEMS, 55 HSET, 56 HMSET, 57 HSETNX, 58 HDEL, 59 HINCRBY, \
     60 HINCRBYFLOAT, 61 HGET, 62 HMGET, 63 HGETALL, 64 HKEYS, 65 HVALS, 66 HLEN, \
     67 HEXISTS, 68 HSTRLEN, 69 HRANDFIELD, 70 HSCAN, 71 SADD, 72 SREM, 73 SMOVE, 74 SPOP, \
     75 SISMEMBER, 76 SMISMEMBER, 77 SCARD, 78 SMEMBERS, 79 SRANDMEMBER, 80 SSCAN, \
     81 SUNION, 82 SINTER, 83 SDIFF, 84 SUNIONSTORE, 85 SINTERSTORE, 86 SDIFFSTORE, \
     87 SINTERCARD, 88 LPUSH, 89 RPUSH, 90 LPUSHX, 91 RPUSHX, 92 LPOP, 93 RPOP, 94 LMPOP, \
     95 LMOVE, 96 RPOPLPUSH, 97 LLEN, 98 LINDEX, 99 LRANGE, 100 LPOS, 101 LSET, \
     102 LINSERT, 103 LREM, 104 LTRIM, 105 ZADD, 106 ZINCRBY, 107 ZREM, 108 ZSCORE, \
     109 ZMSCORE, 110 ZCARD, 111 ZRANK, 112 ZREVRANK, 113 ZRANDMEMBER, 114 ZSCAN, \
     115 ZRANGE, 116 ZRANGESTORE, 117 ZREVRANGE, 118 ZRANGEBYSCORE, 119 ZREVRANGEBYSCORE, \
     120 ZRANGEBYLEX, 121 ZREVRANGEBYLEX, 122 ZCOUNT, 123 ZLEXCOUNT, 124 ZREMRANGEBYRANK, \
     125 ZREMRANGEBYSCORE, 126 ZREMRANGEBYLEX, 127 ZPOPMIN, 128 ZPOPMAX, 129 ZMPOP, \
     130 ZUNION, 131 ZINTER, 132 ZDIFF, 133 ZUNIONSTORE, 134 ZINTERSTORE, 135 ZDIFFSTORE, \
     136 ZINTERCARD, 137 BLPOP, 138 BRPOP, 139 BLMPOP, 140 BLMOVE, 141 BRPOPLPUSH, \
     142 BZPOPMIN, 143 BZPOPMAX, 144 BZMPOP, 145 EVAL, 146 EVALSHA, 147 EVAL_RO, 148 EVALSHA_RO, \
     149 GEOADD, 150 GEOPOS, 151 GEOHASH, 152 GEODIST, 153 GEOSEARCH, 154 GEORADIUS, \
     155 GEORADIUS_RO, 156 GEORADIUSBYMEMBER, 157 GEORADIUSBYMEMBER_RO, 158 HEXPIRE, 159 HPEXPIRE, \
     160 HEXPIREAT, 161 HPEXPIREAT, 162 HPERSIST, 163 HTTL, 164 HPTTL, 165 HEXPIRETIME, \
     166 HPEXPIRETIME, 167 HGETEX, 168 HGETDEL, 169 HSETEX, 170 SORT, 171 SORT_RO, \
     172 GEOSEARCHSTORE, \
     173 XADD, 174 XTRIM, 175 XDEL, 176 XSETID, 177 XLEN, 178 XRANGE, 179 XREVRANGE, \
     180 XREAD, 181 XREADGROUP, 182 XUNREAD, 183 XGROUP, 184 XACK, 185 XPENDING, \
     186 XCLAIM, 187 XAUTOCLAIM, 188 XINFO, 189 XLOAD, 190 MISSLEASE, 191 PFADD, 192 PFCOUNT, \
     193 BF.RESERVE, 194 BF.ADD, 195 BF.MADD, 196 BF.INSERT, 197 BF.LOAD, 198 BF.EXISTS, \
     199 BF.MEXISTS, 200 BF.CARD, 201 BF.INFO, 202 PFMERGE, 203 FCALL, 204 FCALL_RO, 205 DELIFEQ";

#[test]
fn operations_keep_their_numbers() {
    let numbered = OPERATIONS.iter().zip(1..).map(|(it, number)| {
        let (found, _) = Operation::named(it.name.as_bytes()).expect("it is listed");
        assert_eq!(found, number, "{} is there twice", it.name);
        format!("{number} {}", it.name)
    });
    assert_eq!(numbered.collect::<Vec<_>>().join(", "), NUMBERS);
}

/// The manual is generated from the operations' declarations.
#[test]
fn the_manual_lists_all_operations() {
    let internal = ["DBSIZE", "DELPREFIX", "RANDOMKEY"];
    let mut listed: Vec<_> = OPERATIONS.iter().filter(|it| !internal.contains(&it.name)).collect();
    listed.sort_by_key(|it| it.name);
    let row = |it: &&&Operation| {
        // A bar would end the cell.
        let words = it.words.replace('|', "\\|");
        let words = if words.is_empty() { words } else { format!("`{words}`") };
        format!("| `{}` | {words} | {} |\n", it.name, it.summary)
    };
    let table: String = listed.iter().map(row).collect();
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/redis.md");
    let mut manual = std::fs::read_to_string(path).unwrap();
    if std::env::var_os("UPDATE_GOLDENFILES").is_some_and(|it| it == "1") {
        let heading = "| Command | Words | |\n|---|---|---|\n";
        let start = manual.find(heading).unwrap() + heading.len();
        manual.replace_range(start..=start + manual[start..].find("\n\n").unwrap(), &table);
        std::fs::write(path, &manual).unwrap();
    }
    assert!(manual.contains(&table), "UPDATE_GOLDENFILES=1 updates the table in docs/redis.md");
}

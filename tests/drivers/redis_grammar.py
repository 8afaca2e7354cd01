"""Random Redis commands of all types, right and wrong."""

import random

KEYS = ["{t}a", "{t}b", "{t}c", "{t}d"]
VALUES = ["", "1", "10", "-7", "0", "abc", "hello world", "9223372036854775807", "1.5", "-0.25", "1e3", "007", "\x00\xff", "a" * 70]
NUMBERS = ["0", "1", "-1", "2", "5", "-3", "100", "9223372036854775807", "x", "1.5", ""]
FRACTIONS = ["0.1", "0.2", "1", "-2.5", "3.0e3", "x", "", "1e-3", "10.50"]
UNITS = ["BYTE", "BIT"]
# Most commands get a key that holds what they are for.
COLLECTIONS = {"hash": "H", "set": "SADD SREM SCARD SMEM SISM SMISM SMOVE SINTER SUNION SDIFF SSCAN SPOP SRAND",
               "list": "BL BRP LPUSH RPUSH LPOP RPOP LLEN LR LT LI LS LM LPOS RPOPL SORT", "zset": "Z BZ", "stream": "X"}
TYPED = {kind: ["{t}%s%d" % (kind, number) for number in range(3)] for kind in COLLECTIONS}

# A word in capitals is itself; others are drawn. `?` may be missing.
GRAMMAR = """
GET key | GET key key | GETDEL key | GETEX key | GETEX key PERSIST | GETEX key EX 1000 | GETEX key EX life
SET key value | SET key value NX | SET key value XX GET | SET key value GET | SET key value KEEPTTL | SET key value EX 1000
SET key value PX life | SET key value NX XX | SET key value EX 10 PX 10 | SET key value NX GET | SET key value BAD | SET key
SETNX key value | SETEX key 1000 value | SETEX key life value | PSETEX key life value | GETSET key value
MGET key key key | MSET key value key value | MSET key value key | MSETNX key value key value
APPEND key value | STRLEN key | GETRANGE key number number | SUBSTR key number number | SETRANGE key small value
INCR key | DECR key | INCRBY key number | DECRBY key number | INCRBYFLOAT key fraction
SETBIT key small bit | GETBIT key small | BITCOUNT key | BITCOUNT key number number | BITCOUNT key number number unit
BITPOS key bit | BITPOS key bit number | BITPOS key bit number number | BITPOS key bit number number unit
BITOP AND key key key | BITOP OR key key key | BITOP XOR key key | BITOP NOT key key | BITOP NOT key key key | BITOP BAD key key
BITFIELD key GET field small | BITFIELD key SET field small number | BITFIELD key INCRBY field small number
BITFIELD key OVERFLOW SAT INCRBY field small number GET field small | BITFIELD key OVERFLOW FAIL SET field small number
BITFIELD_RO key GET field small | BITFIELD_RO key SET u8 0 1
LCS key key | LCS key key LEN | LCS key key IDX | LCS key key IDX MINMATCHLEN 2 WITHMATCHLEN | LCS key key LEN IDX
DEL key | DEL key key key | UNLINK key | EXISTS key key key | TOUCH key key | TYPE key
EXPIRE key 1000 | EXPIRE key life | EXPIRE key 1000 option | EXPIRE key 2000 option option | PEXPIRE key 1000000 option
EXPIREAT key 2000000000 | PEXPIREAT key 2000000000000 option | EXPIREAT key 1 | PERSIST key | EXPIRETIME key | PEXPIRETIME key
RENAME key key | RENAMENX key key | COPY key key | COPY key key REPLACE | COPY key key BAD
MOVE key db | SWAPDB db db | COPY key key DB db | COPY key key DB db REPLACE
HSET key field value | HSET key field value field value | HSET key field | HMSET key field value | HSETNX key field value | HGET key field
HMGET key field field field | HGETALL key | HKEYS key | HVALS key | HLEN key | HEXISTS key field | HSTRLEN key field | HDEL key field field
HINCRBY key field number | HINCRBYFLOAT key field half | HSCAN key 0 | HSCAN key 0 MATCH glob | HSCAN key x | HSCAN key 0 COUNT number
HRANDFIELD nokey | HRANDFIELD nokey 3 | HRANDFIELD key 100 | HRANDFIELD key 100 WITHVALUES | HRANDFIELD key x
SADD key member member | SADD key member | SREM key member member | SCARD key | SMEMBERS key | SISMEMBER key member | SMISMEMBER key member member
SMOVE key key member | SINTER key key | SUNION key key key | SDIFF key key | SINTERSTORE key key key | SUNIONSTORE key key key | SDIFFSTORE key key key
SINTERCARD small key key | SINTERCARD 2 key key LIMIT number | SINTERCARD 1 key key | SSCAN key 0 | SSCAN key 0 MATCH glob COUNT 100
SPOP key 100 | SPOP nokey | SPOP nokey 1 | SPOP key -1 | SRANDMEMBER key 100 | SRANDMEMBER nokey | SRANDMEMBER nokey 2
LPUSH key item item | RPUSH key item item item | RPUSH key item | LPUSHX key item | RPUSHX key item item | LLEN key | LRANGE key 0 -1 | LRANGE key number number
LPOP key | RPOP key | LPOP key small | RPOP key small | LINDEX key number | LSET key number item | LINSERT key BEFORE item item | LINSERT key AFTER item item
LINSERT key BAD item item | LREM key number item | LTRIM key number number | LTRIM key 1 -2 | LMOVE key key side side | RPOPLPUSH key key
LPOS key item | LPOS key item RANK number | LPOS key item COUNT small | LPOS key item RANK -1 COUNT 0 MAXLEN small | LMPOP 2 key key side
BLPOP key key wait | BRPOP key wait | BLMOVE key key side side wait | BRPOPLPUSH key key wait | BLMPOP wait 2 key key side | BLMPOP wait number key side COUNT small
BZPOPMIN key wait | BZPOPMAX key key wait | BZMPOP wait 2 key key MIN | BZMPOP wait 1 key MAX COUNT small
SORT key | SORT key DESC ALPHA | SORT key ALPHA LIMIT number number | SORT key BY nosort | SORT key BY {t}* GET # GET {t}* ALPHA | SORT_RO key ALPHA
SORT key ALPHA STORE key | SORT key BY nosort GET {t}* STORE key | SORT key LIMIT 0 | SORT key BAD
LMPOP 1 key side COUNT small | LMPOP number key side | LMPOP 3 key side
ZADD key score member | ZADD key score member score member score member | ZADD key condition score member | ZADD key condition condition score member
ZADD key CH score member score member | ZADD key condition CH score member | ZADD key INCR score member | ZADD key condition INCR score member
ZADD key INCR score member score member | ZADD key score | ZADD key score member score | ZINCRBY key score member | ZREM key member member | ZCARD key
ZSCORE key member | ZMSCORE key member member | ZRANK key member | ZREVRANK key member | ZRANGE key 0 -1 WITHSCORES | ZRANGE key number number
ZRANGE key number number REV WITHSCORES | ZRANGE key bound bound BYSCORE | ZRANGE key bound bound BYSCORE REV LIMIT small number WITHSCORES
ZRANGE key 0 -1 LIMIT 0 1 | ZRANGE key name name BYLEX WITHSCORES | ZREVRANGE key number number WITHSCORES | ZREVRANGE key 0 -1
ZRANGEBYSCORE key bound bound | ZRANGEBYSCORE key bound bound WITHSCORES LIMIT number number | ZREVRANGEBYSCORE key bound bound LIMIT 1 2
ZCOUNT key bound bound | ZREMRANGEBYRANK key number number | ZREMRANGEBYSCORE key bound bound | ZPOPMIN key | ZPOPMAX key | ZPOPMIN key small | ZPOPMAX key small
ZMPOP 2 key key MIN | ZMPOP 1 key MAX COUNT small | ZMPOP 1 key BAD | ZRANGESTORE key key bound bound BYSCORE | ZRANGESTORE key key number number REV
ZUNION 2 key key WITHSCORES | ZUNION 3 key key key AGGREGATE MAX WITHSCORES | ZUNION 2 key key WEIGHTS 2 score WITHSCORES | ZINTER 2 key key WITHSCORES
ZINTER 2 key key AGGREGATE MIN WITHSCORES | ZDIFF 2 key key WITHSCORES | ZDIFF 2 key key | ZUNIONSTORE key 2 key key | ZUNIONSTORE key number key key
ZINTERSTORE key 2 key key WEIGHTS 1 -1 | ZDIFFSTORE key 2 key key | ZINTERCARD 2 key key | ZINTERCARD 2 key key LIMIT 1 | ZSCAN key 0 | ZRANDMEMBER key 100 WITHSCORES
ZADD lexkey 0 member 0 member 0 member | ZRANGEBYLEX lexkey name name | ZRANGEBYLEX lexkey name name LIMIT 1 2 | ZREVRANGEBYLEX lexkey name name
ZLEXCOUNT lexkey name name | ZREMRANGEBYLEX lexkey name name | ZRANGE lexkey name name BYLEX REV | ZREM lexkey member
GEOADD geokey lon lat member | GEOADD geokey lon lat member lon lat member | GEOADD geokey condition lon lat member | GEOADD geokey lon lat
GEOPOS geokey member member | GEOHASH geokey member member | GEODIST geokey member member | GEODIST geokey member member far | GEOPOS nokey a
GEOSEARCH geokey FROMLONLAT lon lat BYRADIUS radius far | GEOSEARCH geokey FROMLONLAT lon lat BYBOX radius radius far WITHDIST WITHCOORD WITHHASH
GEOSEARCH geokey FROMMEMBER member BYRADIUS radius far ASC COUNT 100 WITHDIST | GEOSEARCH geokey FROMMEMBER member | GEOSEARCH geokey BYRADIUS 1 M
GEOSEARCH geokey FROMMEMBER member BYBOX radius radius far COUNT small ANY WITHBAD | GEORADIUS geokey lon lat radius far DESC WITHDIST
GEORADIUSBYMEMBER geokey member radius far WITHCOORD | GEORADIUS_RO geokey lon lat radius far WITHHASH | ZREM geokey member
GEORADIUSBYMEMBER_RO geokey member radius far WITHHASH
GEOSEARCHSTORE key geokey FROMLONLAT lon lat BYRADIUS radius far | GEOSEARCHSTORE key geokey FROMMEMBER member BYBOX radius radius far COUNT small
XADD key entry member value | XADD key entry member value member value | XADD key entry member | XADD key NOMKSTREAM entry member value | XADD key last member value
XADD key MAXLEN small entry member value | XADD key MINID entry last member value | XADD key MAXLEN near small LIMIT small entry member value | XADD key MAXLEN 3 MINID 5 last member value
XLEN key | XRANGE key - + | XRANGE key span span | XRANGE key span span COUNT small | XREVRANGE key + - | XREVRANGE key span span COUNT small | XRANGE key - + BAD 1
XDEL key entry entry | XTRIM key MAXLEN small | XTRIM key MINID entry | XTRIM key MAXLEN near small LIMIT small | XTRIM key BAD 1 | XTRIM key LIMIT 1
XREAD STREAMS key entry | XREAD COUNT small STREAMS key key entry $ | XREAD STREAMS key key 0 0 | XREAD BLOCK ms STREAMS key last | XREAD STREAMS key key 0 | XREAD STREAMS key >
XGROUP CREATE key group entry | XGROUP CREATE key group $ MKSTREAM | XGROUP CREATE key group 0 ENTRIESREAD 0 | XGROUP SETID key group entry | XGROUP DESTROY key group
XGROUP CREATECONSUMER key group consumer | XGROUP DELCONSUMER key group consumer | XGROUP BAD key group | XINFO GROUPS key | XINFO CONSUMERS key group
XREADGROUP GROUP group consumer COUNT small STREAMS key > | XREADGROUP GROUP group consumer STREAMS key key > > | XREADGROUP GROUP group consumer STREAMS key >
XREADGROUP GROUP group consumer COUNT 1 STREAMS key > | XREADGROUP GROUP group consumer NOACK COUNT 1 STREAMS key > | XREADGROUP GROUP group consumer STREAMS key entry
XREADGROUP GROUP group consumer BLOCK ms STREAMS key > | XREADGROUP GROUP group consumer STREAMS key $ | XACK key group entry entry | XACK key group last
XPENDING key group | XPENDING key group - + 10 | XPENDING key group span span small consumer | XPENDING key group IDLE 0 - + 5 | XPENDING key group - +
XCLAIM key group consumer 0 entry entry | XCLAIM key group consumer 0 entry JUSTID FORCE | XCLAIM key group consumer 0 entry RETRYCOUNT small FORCE | XCLAIM key group consumer 99999 entry
XCLAIM key group consumer 0 entry LASTID entry | XCLAIM key group consumer number entry IDLE number | XCLAIM key group consumer 0 entry BAD
XAUTOCLAIM key group consumer 0 span | XAUTOCLAIM key group consumer 0 0 COUNT small JUSTID | XAUTOCLAIM key group consumer 99999 - COUNT 1
XINFO STREAM key | XINFO STREAM key FULL | XINFO STREAM key FULL COUNT 1 | XSETID key entry | XSETID key 500 ENTRIESADDED small | XSETID key 500 ENTRIESADDED 600 MAXDELETEDID entry
PFADD hllkey | PFADD hllkey value member entry | PFCOUNT hllkey | PFCOUNT hllkey hllkey key | STRLEN hllkey | DEL hllkey
PFMERGE hllkey | PFMERGE hllkey hllkey key
GEORADIUS geokey lon lat radius far STORE key | GEORADIUSBYMEMBER geokey member radius far COUNT 100 STORE key
EVAL script 0 | EVAL script 0
OBJECT ENCODING key | OBJECT ENCODING anykey | OBJECT REFCOUNT anykey | DUMP nokey | ECHO value | PING | PING value | NOSUCH key | GET | SELECT db | TTL nokey | PTTL nokey
""".replace("\n", "|").split("|")
RECENT_GRAMMAR = """
SET key value compare value | SET key value compare digest GET | DELEX key | DELEX key compare value | DELEX key compare digest | DIGEST key
MSETEX 2 key value key value option | MSETEX 1 key value EX life | MSETEX number key value KEEPTTL | BITOP operator key key key key | BITOP operator key key
INCREX key | INCREX key BYINT number UBOUND number | INCREX key BYINT number LBOUND number UBOUND number SATURATE | INCREX key EX life ENX
INCREX key BYFLOAT half | INCREX key BYFLOAT half LBOUND half SATURATE PERSIST
HSCAN key 0 NOVALUES | HSETEX key FNX EX 1000 FIELDS 1 field value | HGETEX key PERSIST FIELDS 2 field field | HGETDEL key FIELDS 1 field
HPEXPIRE key 1000000 XX FIELDS 1 field | HEXPIREAT key 9999999999 FIELDS 1 field | HPEXPIREAT key 9999999999000 GT FIELDS 1 field
HTTL nokey FIELDS 1 field | HPTTL nokey FIELDS 1 field | HEXPIRETIME nokey FIELDS 1 field | HPEXPIRETIME nokey FIELDS 1 field
HEXPIRE key 1000 NX FIELDS 1 field | HPERSIST key FIELDS 2 field field
ZRANK key member WITHSCORE | ZREVRANK key member WITHSCORE | ZUNION 2 key key WEIGHTS 2 3 AGGREGATE COUNT WITHSCORES | ZINTERSTORE key 2 key key AGGREGATE COUNT
XDELEX key policy IDS 2 entry entry | XDELEX key IDS small entry | XACKDEL key group policy IDS 2 entry entry | XACKDEL key group policy IDS 1 100-0
XTRIM key policy MAXLEN small | XTRIM key MINID entry policy | XADD key policy MAXLEN small last member value | XREAD STREAMS key +
XNACK key group mode IDS 2 entry 100-0 | XNACK key group FAIL IDS 1 entry RETRYCOUNT small FORCE | XREADGROUP GROUP group consumer CLAIM 9999999999999 STREAMS key >
""".replace("\n", "|").split("|")
DRAWN = {
    "compare": ["IFEQ", "IFNE", "IFDEQ", "IFDNE"], "digest": ["78af5f94892f3950", "0" * 16], "operator": ["DIFF", "DIFF1", "ANDOR", "ONE"],
    "policy": ["KEEPREF", "DELREF", "ACKED"], "mode": ["SILENT", "FAIL", "FATAL"],
    "key": KEYS, "anykey": KEYS + sum(TYPED.values(), []), "value": VALUES, "number": NUMBERS, "fraction": FRACTIONS, "unit": UNITS, "bit": ["0", "1", "2"],
    "db": ["0", "0", "0", "1", "16", "x"],
    "small": ["0", "3", "8", "17", "100", "-1", "x", "#2"], "field": ["u8", "i5", "u1", "i64", "u63", "u64", "x"],
    # None that ends while this runs.
    "life": ["0", "-1", "1000000", "9223372036854775807", "x", "1.5", ""],
    "option": ["NX", "XX", "GT", "LT"], "nokey": ["{t}none"], "lexkey": ["{t}lex"], "hllkey": ["{t}hll0", "{t}hll1"],
    "item": ["a", "b", "c", "1", "", "x" * 70], "member": ["a", "b", "c", "d", "10", "-5", "\xff", ""], "side": ["LEFT", "RIGHT", "left", "BAD"],
    "score": ["0", "1", "-1.5", "2", "1e3", "inf", "-inf", "nan", "x", "+2"], "half": ["0.5", "-2.25", "3", "x", "inf"],
    "condition": ["NX", "XX", "GT", "LT", "CH"], "bound": ["0", "(1", "-inf", "+inf", "1.5", "(2", "x", "inf"], "glob": ["*", "a*", "[ab]", "?"],
    "wait": ["0.001", "0.002", "-1", "x", ""],
    "geokey": ["{t}geo"], "lon": ["0", "13.361389", "13.4", "-70.5", "100.25", "180.1", "x"], "far": ["M", "km", "FT", "mi", "BAD"],
    "lat": ["0", "38.115556", "38.2", "-45.5", "85.06", "x"], "radius": ["0", "1", "20", "300", "1e3", "-1", "x"],
    "entry": [str(n) for n in range(0, 100, 7)] + ["0-0", "5-3", "0-*", "x", "-", "200-7"], "last": ["100-*"], "near": ["~", "="], "ms": ["1", "2", "-1", "x"],
    "span": ["-", "+", "0", "7", "(7", "14-0", "(21", "50", "100-3", "(0-0", "(x", "x"], "group": ["g", "h"], "consumer": ["c", "d", "e"],
    "script": [f"redis.setresp({version}) return {value}" for version in (2, 3) for value in (
        "{true, false}", "{double=1.5}", "{big_number='12'}", "{verbatim_string={format='md', string='a'}}", "{map={a=1}}", "{set={a=true}}")],
    "name": ["-", "+", "[a", "(b", "[c", "d", "(10", "["],
}


def draw_command(rng: random.Random, rule: list[str]) -> list[str]:
    kind = next((kind for kind, names in COLLECTIONS.items() if rule[0].startswith(tuple(names.split()))), None)

    def draw(word: str) -> str:
        if word == "key" and rng.random() < 0.95:
            return rng.choice(TYPED[kind] if kind else KEYS)
        return rng.choice(DRAWN["anykey" if word == "key" else word])

    return [draw(word) if word in DRAWN else word for word in rule]


def keys_in(words: list[str]) -> list[str]:
    return [word for word in words if word.startswith("{t}")]

"""Decides whether our answer may differ from that of Redis.

Each excuse judges both answers, and holds only under the condition that its reason in tests/exceptions.toml names.
An answer is bytes for a string, ":" and its digits for a number, and "error " and its text for an error.
"""

import re
import sys
from decimal import Decimal, localcontext

import exceptions
from redis_grammar import DRAWN, keys_in
from resp import Client, Refusal

# The grammar never selects this one.
SPARE_DATABASE = 9
# The longest numbers that are added exactly: their digits, and those after the point.
SUM_DIGITS_MAX, SUM_PLACES_MAX = 20, 17
# The commands of which Redis looks up the data before it has looked at all words, by the type that they need.
LATE_PARSERS = {
    "string": "GETEX BITPOS BITCOUNT INCRBYFLOAT LCS", "hash": "HSCAN", "set": "SSCAN", "list": "LSET LINDEX",
    "zset": "ZSCAN ZUNION ZUNIONSTORE GEOSEARCH GEOSEARCHSTORE GEORADIUSBYMEMBER GEORADIUSBYMEMBER_RO",
    "stream": "XACK XACKDEL XAUTOCLAIM XCLAIM XDEL XDELEX XGROUP XINFO XNACK XPENDING XREAD XREADGROUP XSETID XTRIM",
}
# No excuse may cover these: the commands that fill Redis, the one that is compared, the answer of Redis, and a wrong one.
NOT_AN_INTEGER = "error ERR value is not an integer or out of range"
WRONG_ANSWERS: list[tuple[str, str, object, object]] = [
    ("XADD {t}k 1 a b", "XLEN {t}k", (":", "1"), "error ERR syntax error"),
    ("XADD {t}k 1 a b", "XDEL {t}k 1", (":", "1"), "error ERR syntax error"),
    ("PING", "XDEL {t}k 1", (":", "0"), "error ERR syntax error"),
    ("PING", "HSCAN {t}k 0", [b"0", []], "error ERR syntax error"),
    ("PING", "LINDEX {t}k x", None, "error ERR syntax error"),
    ("PING", "LSET {t}k 5 a", "error ERR no such key", "error ERR index out of range"),
    ("RPUSH {t}k a", "LINDEX {t}k x", None, NOT_AN_INTEGER),
    ("SET {t}k 1", "INCRBYFLOAT {t}k 0.1", b"1.1", b"1.100000000000001"),
    ("SET {t}k 1", "INCRBYFLOAT {t}k 0.1", b"1.1", b"1.10"),
    ("SET {t}k 1", "INCRBYFLOAT {t}k 0.1", b"1.1", "error ERR value is not a valid float"),
    ("SET {t}k 1", "INCREX {t}k BYFLOAT 3 UBOUND 2 SATURATE", [b"2", b"1"], [b"4", b"3"]),
    ("RPUSH {t}k a b", "LSET {t}k 1 c", ("+", "OK"), "error ERR index out of range"),
    ("RPUSH {t}k a b", "SORT {t}k ALPHA", [b"a", b"b"], [b"a", b"a"]),
    ("SET {t}k 1 EX 2000", "EXPIRE {t}k 1000 GT", (":", "0"), (":", "1")),
    ("SET {t}k 1", "EXPIRETIME {t}k", (":", "-1"), (":", "-2")),
    ("SET {t}k 1 EXAT 4000000000", "EXPIRETIME {t}k", (":", "4000000000"), (":", "4000001000")),
    ("SET {t}k 1", "OBJECT ENCODING {t}k", b"int", b"hashtable"),
    ("SET {t}k a", "OBJECT ENCODING {t}k", b"embstr", b"int"),
]


def number_before(words: list[str], redis: Client) -> str:
    """Returns the number with which a command that is about to run will compute, if an excuse depends on it."""
    match words:
        case ["INCRBYFLOAT" | "INCREX", key, *_]:
            read = ["GET", key]
        case ["HINCRBYFLOAT", key, field, _]:
            read = ["HGET", key, field]
        case ["EXPIRE" | "PEXPIRE", key, *_]:
            read = ["PTTL", key]
        case _:
            return ""
    return str(redis.pipeline([read])[0] or 0)


def may_differ(words: list[str], theirs: object, ours: object, redis: Client, before: str) -> bool:
    """`redis` has just run the command, whose keys may be changed here. `before` is what `number_before` returned."""
    match words, theirs, ours:
        case ["OBJECT", "ENCODING", key], bytes(), bytes(encoding):
            # See exceptions.toml: encoding-of-changed-values.
            store_anew(redis, key)
            return bool(redis.ask("OBJECT", "ENCODING", key) == encoding.decode())
        case ["EXPIRETIME" | "PEXPIRETIME" as name, _], (":", str(their_time)), (":", str(our_time)):
            times, per_second = (int(their_time), int(our_time)), 1_000 if name == "PEXPIRETIME" else 1
            return 0 < min(times) and max(times) - min(times) <= exceptions.bound("expiry-times") * per_second
        case ["EXPIRE" | "PEXPIRE" as name, _, life, *options], (":", "0" | "1"), (":", "0" | "1") if {"GT", "LT"} & {*options}:
            life_ms = int(life) * (1_000 if name == "EXPIRE" else 1)
            return 0 <= life_ms - int(before) <= exceptions.bound("expiry-times") * 1_000
        case ["INCRBYFLOAT" | "HINCRBYFLOAT", *_, increment], bytes(), bytes(total):
            return total.decode() == decimal_sum(before, increment)
        case ["INCREX", _, "BYFLOAT", increment, *_], [bytes(), bytes(their_change)], [bytes(total), bytes(change)]:
            # A sum that a bound has cut is no excuse.
            is_rounded = abs(float(their_change) - float(increment)) <= abs(float(before)) * sys.float_info.epsilon
            return is_rounded and (total.decode(), change.decode()) == (decimal_sum(before, increment), decimal_sum("0", increment))
        case ["ZUNION" | "ZINTER", *_, "WITHSCORES"], list(), list():
            # See exceptions.toml: negative-zero.
            return repr(theirs).replace("b'-0'", "b'0'") == repr(ours)
        case ["LSET", _, index, _], ("+", "OK"), "error ERR index out of range":
            # See exceptions.toml: huge-index-of-lset.
            return 2**31 <= int(index)
        case ["SORT", _], "error ERR One or more scores can't be converted into double", list(items):
            # See exceptions.toml: sorting-of-empty-items.
            return b"" in items and all(re.fullmatch(rb"[-+.e\d]*|-?inf", item) for item in items)
        case ["SORT", key, "BY", "nosort"], list(their_items), list(items):
            # See exceptions.toml: order-of-an-unsorted-set.
            return redis.ask("TYPE", key) == "set" and sorted(their_items) == sorted(items)
        case ["SORT" | "SORT_RO", key, *options], list(their_items), list(items) if "ALPHA" in options and "BY" not in options:
            # See exceptions.toml: sorting-of-zero-bytes.
            has_zero_byte = any("\0" in item for item in redis.ask("SORT_RO", key, "ALPHA"))
            return has_zero_byte and len(items) == len(their_items) and items == sorted(items, reverse="DESC" in options)
        case ["XNACK", *start, "RETRYCOUNT", count, "FORCE"], str(), str(refusal) if "stream ID" in refusal and not count.isdigit():
            # See exceptions.toml: two-bad-words-of-xnack.
            return answer_with_data(redis, ["XNACK", *start], "stream") == refusal
        case _, _, str(refusal) if exceptions.excuses("bad-words-without-their-data", refusal):
            kind = next((kind for kind, names in LATE_PARSERS.items() if words[0] in names.split()), None)
            return kind is not None and lacks_data(redis, words, kind) and answer_with_data(redis, words, kind) == refusal
    return False


def decimal_sum(*terms: str) -> str:
    """Returns the sum that the manual promises."""
    # See exceptions.toml: sums-of-fractions.
    numbers = [Decimal(term) for term in terms]
    texts = [f"{number:f}".lstrip("-").partition(".") for number in numbers]
    is_exact = all(len(whole + fraction) <= SUM_DIGITS_MAX and len(fraction) <= SUM_PLACES_MAX for whole, _, fraction in texts)
    with localcontext(prec=2 * SUM_DIGITS_MAX):
        total = sum(numbers, Decimal()) if is_exact else Decimal(repr(sum(map(float, terms))))
        return f"{total.normalize():f}"


def store_anew(redis: Client, key: str) -> None:
    """Has Redis forget what a key once held. Scores and the lengths of TTLs do not matter to an encoding."""
    match redis.ask("TYPE", key):
        case "string":
            commands = [["SET", key, redis.ask("GET", key)]]
        case "list":
            commands = [["RPUSH", key, *redis.ask("LRANGE", key, 0, -1)]]
        case "set":
            commands = [["SADD", key, *redis.ask("SMEMBERS", key)]]
        case "zset":
            commands = [["ZADD", key, 0, member] for member in redis.ask("ZRANGE", key, 0, -1)]
        case "hash":
            expiring = [field for field in redis.ask("HKEYS", key) if redis.ask("HTTL", key, "FIELDS", 1, field) != [-1]]
            commands = [["HSET", key, *redis.ask("HGETALL", key)], *(["HEXPIRE", key, 1_000, "FIELDS", 1, it] for it in expiring)]
        case _:
            return
    for words in [["DEL", key], *commands]:
        redis.ask(*words)


def may_count_otherwise(words: list[str], theirs: list[int], ours: list[int]) -> bool:
    """The counts are those of hits and of misses."""
    match words:
        case ["SPOP", _, _]:
            # See exceptions.toml: hits-of-spop.
            return (theirs, ours) == ([1, 0], [0, 0])
        case ["SET", _, _, condition, _, "GET"] if condition in DRAWN["compare"]:
            # See exceptions.toml: hits-of-conditional-set.
            return theirs == [2 * count for count in ours]
    return False


def groups_in(words: list[str]) -> list[str]:
    return [word for word in words if word in DRAWN["group"]]


def centres_in(words: list[str]) -> list[str]:
    """The members around which a command searches."""
    if words[0].startswith("GEORADIUSBYMEMBER"):
        return [words[2]]
    return [member for option, member in zip(words, words[1:]) if option == "FROMMEMBER"]


def lacks_data(redis: Client, words: list[str], kind: str) -> bool:
    """Whether a key of the command is missing or has another type, or lacks a group or member that the command names."""
    def lacks(key: str) -> bool:
        return (redis.ask("TYPE", key) != kind
                or any(isinstance(redis.pipeline([["XPENDING", key, it]])[0], Refusal) for it in groups_in(words))
                or any(redis.ask("ZSCORE", key, it) is None for it in centres_in(words)))

    return any(map(lacks, keys_in(words)))


def answer_with_data(redis: Client, words: list[str], kind: str) -> str | None:
    """Returns the error that Redis gives, if any, in a database that has all that the command names."""
    with Client(redis.socket.getpeername()[1]) as spare:
        spare.ask("SELECT", SPARE_DATABASE)
        spare.ask("FLUSHDB")
        for key in set(keys_in(words)):
            fills: dict[str, list[list[object]]] = {
                "string": [["SET", key, 1]], "hash": [["HSET", key, "a", 1]], "set": [["SADD", key, "a"]], "list": [["RPUSH", key, "a"]],
                "zset": [["GEOADD", key, 0, 0, member] for member in ["a", *centres_in(words)]],
                "stream": [["XGROUP", "CREATE", key, group, "$", "MKSTREAM"] for group in DRAWN["group"]],
            }
            for fill in fills[kind]:
                spare.ask(*fill)
        [answer] = spare.pipeline([words])
    return f"error {answer}" if isinstance(answer, Refusal) else None


def check_excuses(redis: Client) -> None:
    """Fails if an excuse covers one of `WRONG_ANSWERS`. Leaves Redis empty."""
    for fill, command, theirs, ours in WRONG_ANSWERS:
        redis.ask(*fill.split())
        if may_differ(command.split(), theirs, ours, redis, number_before(command.split(), redis)):
            sys.exit(f"the excuses are too wide: after {fill}, {command} may answer {ours!r} instead of {theirs!r}")
        redis.ask("FLUSHALL")

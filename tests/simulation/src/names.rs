//! The few names that all drawn requests share, so that they collide.

/// Ordinary keys. The first four are on different shards if there are enough, two share a slot, one is in the slot of
/// the sessions, and two are in the namespace.
pub(crate) const KEYS: [&str; 9] = ["k1", "k2", "k3", "k4", "{t}k5", "{t}k6", "{steadfast}k7", "kn:8", "kn:9"];
pub(crate) const NAMESPACE_PREFIX: &str = "kn:";
/// The one key that the restricted user's prefixes do not cover.
pub(crate) const HIDDEN_KEY: &str = "hidden9";
/// A key that only `SWAPDB` brings into database 0.
pub(crate) const OTHER_DATABASE_KEY: &str = "kelsewhere";
/// These two keys hold real times, which the model does not know. So only the commands that write them name them.
pub(crate) const RATE_KEY: &str = "krate";
pub(crate) const LOADED_KEY: &str = "kloaded";
pub(crate) const SEQUENCE_PREFIX: &str = "kq/";
pub(crate) const LOCKS: [&str; 2] = ["kjob", "kgate"];

/// A TTL is a multiple of this and outlasts the run, or else it is about a second. An expiry time lies halfway between
/// two multiples.
pub(crate) const LONG_TTL_MS: u64 = 100_000_000;
/// What has less left than this may expire at any moment.
pub(crate) const SHORT_TTL_MS_MAX: u64 = 60_000;
/// What has less left than this in a restored backup had a short TTL, whatever the clocks have made of it.
pub(crate) const BACKUP_TTL_MS_MIN: u64 = LONG_TTL_MS / 4;
/// Ends the text of each error that a drawn script makes, which may otherwise read like any of the server's.
pub(crate) const SCRIPT_ERROR_MARK: &str = "(from a script)";
/// The code of the functions `run` and `read`: it runs its arguments as a command.
pub(crate) const FUNCTION_BODY: &str = "return redis.call(unpack(ARGV))";

/// The commands by which a session takes a key over even if they change nothing.
pub(crate) const STORING_COMMANDS: [&str; 15] = [
    "BF.ADD",
    "BF.INSERT",
    "BF.MADD",
    "BITFIELD",
    "GEOADD",
    "HINCRBY",
    "HINCRBYFLOAT",
    "HMSET",
    "HSET",
    "HSETEX",
    "LSET",
    "PFADD",
    "SADD",
    "ZADD",
    "ZINCRBY",
];

/// A set of the names above: a bit for each of [`all_keys`], and [`SESSIONS`].
pub(crate) type Footprint = u32;
pub(crate) const SESSIONS: Footprint = 1 << 31;
/// Stands for the keys of an operation that has none.
pub(crate) const NO_KEYS: Footprint = 1 << 30;
pub(crate) const ALL_KEYS: Footprint = SESSIONS - 1;

pub(crate) fn all_keys() -> impl Iterator<Item = &'static str> {
    KEYS.into_iter().chain([HIDDEN_KEY, OTHER_DATABASE_KEY, RATE_KEY, LOADED_KEY, SEQUENCE_PREFIX])
}

/// Returns the keys that a text names, in whichever database.
pub(crate) fn named_keys(text: &str) -> Footprint {
    all_keys().enumerate().filter(|(_, name)| text.contains(name)).map(|(at, _)| 1 << at).sum()
}

/// Returns the keys that the request of this text may touch.
pub(crate) fn touched_keys(text: &str) -> Footprint {
    let any_key = ["FLUSH", "flush_all", "SWAPDB", "DBSIZE", "KEYS ", "k*", "delete-prefix"];
    if any_key.iter().any(|word| text.contains(word)) { ALL_KEYS } else { named_keys(text) }
}

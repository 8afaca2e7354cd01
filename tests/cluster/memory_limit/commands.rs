//! Draws commands from their declarations, with the arguments that make the most of them: large keys to read, new keys
//! to write, far offsets and high counts.

use bytes::Bytes;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use steadfast_codec::limits::RequestLimits;
use steadfast_codec::types::{Database, ReleaseVersion};
use steadfast_state::commands::{CommandHandler, CommandSpec, KeySpec, OPERATIONS, validate_call_within};
use steadfast_state::entry::call::RedisCall;
use steadfast_state::permissions::AclCategory;
use steadfast_testkit::synopsis::{draw_words, is_keyword, parse_synopsis, tokens};

pub(super) type Words = Vec<String>;

/// How often the words of a command are drawn until its parser takes them.
const TRIES_MAX: usize = 300;
/// A multiple of the words that any list of arguments repeats.
const LIST_WORDS: usize = 240_000;
/// A large collection has few, long items, so that an unoptimised build can copy it quickly.
const ITEMS: usize = 100;
const ITEM_BYTES: usize = 10_000;
const TYPES: [&str; 7] = ["string", "hash", "list", "set", "zset", "geo", "stream"];

pub(super) fn words(line: &str) -> Words {
    line.split(' ').map(str::to_owned).collect()
}

/// Returns the commands that clients can send on keys. Scripts are drawn as a way to send these.
pub(super) fn declared() -> Vec<&'static CommandSpec> {
    let is_on_keys = |it: &&CommandSpec| it.keys != KeySpec::NONE && !matches!(it.handler, CommandHandler::Script(_));
    OPERATIONS.iter().copied().filter(is_on_keys).collect()
}

/// Returns the commands that store a large original of each type, which no drawn command changes.
pub(super) fn store_originals() -> Vec<Words> {
    let mut commands = vec![words("SETRANGE original:string 2000000 x")];
    for number in 1..=ITEMS {
        let item = format!("{number:0ITEM_BYTES$}");
        let adds = [
            format!("HSET original:hash {number} {item}"),
            format!("RPUSH original:list {item}"),
            format!("SADD original:set {item}"),
            format!("ZADD original:zset {number} {item}"),
            format!("GEOADD original:geo 1 1 {item}"),
            format!("XADD original:stream {number}-1 a {item}"),
        ];
        commands.extend(adds.iter().map(|it| words(it)));
    }
    commands.push(words("XGROUP CREATE original:stream g 0"));
    commands
}

/// A command and a type. Its calls differ in their keys and options.
pub(super) struct Amplifier {
    pub(super) spec: &'static CommandSpec,
    pub(super) kind: &'static str,
    /// Whether each key is the large one, and each count the highest.
    is_worst: bool,
}

impl Amplifier {
    pub(super) fn new(spec: &'static CommandSpec, random: &mut StdRng) -> Self {
        let kinds = [
            (AclCategory::Hash, "hash"),
            (AclCategory::List, "list"),
            (AclCategory::Set, "set"),
            (AclCategory::SortedSet, "zset"),
            (AclCategory::Geo, "geo"),
            (AclCategory::Stream, "stream"),
            (AclCategory::Keyspace, TYPES.choose(random).expect("there are some")),
        ];
        Self { spec, kind: kinds.iter().find(|it| it.0 == spec.category).map_or("string", |it| it.1), is_worst: false }
    }

    pub(super) fn at_worst(spec: &'static CommandSpec) -> Self {
        let any = Self { is_worst: true, ..Self::new(spec, &mut rand::SeedableRng::seed_from_u64(1)) };
        let kinds = [(AclCategory::Bloom, "bloom"), (AclCategory::Keyspace, "zset")];
        Self { kind: kinds.iter().find(|it| it.0 == spec.category).map_or(any.kind, |it| it.1), ..any }
    }

    /// Returns a valid call whose last list of arguments, if it has one, is as long as a small node takes it.
    pub(super) fn draw_worst_call(&self, random: &mut StdRng) -> Option<Words> {
        let call = self.draw_call(random)?;
        let longer = |count| call.iter().cloned().chain((0..count).map(|it: usize| (it * 7).to_string())).collect();
        let is_valid =
            |it: &Words| validate_call_within(&to_call(it), ReleaseVersion::LATEST, RequestLimits::DEFAULT).is_ok();
        Some(longer(LIST_WORDS)).filter(is_valid).or(Some(call))
    }

    /// Draws a command that may add more than its arguments half of the time, and else any.
    pub(super) fn draw(random: &mut StdRng) -> Self {
        let mut all = declared();
        if random.random_bool(0.5) {
            let pads = |it: &CommandSpec| it.is_write() && it.synopsis.contains("offset");
            all.retain(|it| matches!(it.handler, CommandHandler::Copy(_)) || pads(it));
        }
        Self::new(all.choose(random).expect("there are some"), random)
    }

    /// Returns the command that puts the large key back, if a call has removed it.
    pub(super) fn refill(&self) -> Words {
        words(&format!("COPY original:{0} large:{0}", self.kind))
    }

    /// Returns a valid call. `None`: the command takes arguments that cannot be guessed, such as a dump.
    pub(super) fn draw_call(&self, random: &mut StdRng) -> Option<Words> {
        let syntax = parse_synopsis(&mut tokens(self.spec.synopsis));
        (0..TRIES_MAX).find_map(|_| {
            let arguments = draw_words(&syntax, random).into_iter().map(|word| self.argument(word, random));
            let words: Words = [self.spec.name.to_owned()].into_iter().chain(arguments).collect();
            validate_call_within(&to_call(&words), ReleaseVersion::LATEST, RequestLimits::DEFAULT)
                .is_ok()
                .then_some(words)
        })
    }

    fn argument(&self, placeholder: &str, random: &mut StdRng) -> String {
        let (large, new) = (format!("large:{}", self.kind), format!("new:{}", random.random_range(0..500)));
        let copies = matches!(self.spec.handler, CommandHandler::Copy(_));
        let choices: &[&str] = match placeholder {
            keyword if is_keyword(keyword) => &[keyword],
            "key" | "destination" | "destkey" if self.is_worst => &[&large],
            "count" if self.is_worst => &["1000000", "1000000", "-1000000"],
            "element" if self.is_worst => &["1"],
            "destination" | "destkey" | "newkey" => &[&new],
            "key" if self.spec.is_write() && !copies => &[&large, &new, &new, &new],
            "key" | "key1" | "key2" | "source" | "sourcekey" => &[&large],
            "value" if self.spec.category == AclCategory::Bitmap => &["1"],
            "offset" | "bit-offset" if self.spec.category == AclCategory::Bitmap => &["24000000", "56000000"],
            "offset" if self.spec.is_write() => &["3000000", "7000000"],
            "capacity" | "tokens" => &["3000000"],
            "error_rate" => &["0.01"],
            "count" => &["1000000", "100", "-500", "-1000000"],
            "value" | "member" | "item" | "element" if random.random_ratio(1, 4) => return "v".repeat(100_000),
            "start" | "min" => &["0", "-inf", "-"],
            "stop" | "end" | "max" => &["-1", "+inf", "+"],
            "id" => &["*", ">", "0"],
            "group" => &["g"],
            "encoding" => &["u8"],
            "pattern" => &["*", "large:string", "#"],
            "timeout" => &["0.01", "10"],
            "seconds" | "milliseconds" | "radius" | "width" | "height" => &["1000000"],
            "cursor" | "offset" => &["0"],
            _ => &["1", "1", "2"],
        };
        (*choices.choose(random).expect("there are some")).to_owned()
    }
}

fn to_call(words: &Words) -> RedisCall {
    let (operation, _) = CommandSpec::by_name(words[0].as_bytes()).expect("it is declared");
    RedisCall::in_db(operation, Database::ZERO, words[1..].iter().cloned().map(Bytes::from).collect())
}

#[test]
fn every_declared_command_is_drawn_unless_it_takes_a_dump() {
    let random = &mut rand::SeedableRng::seed_from_u64(1);
    let undrawn = declared().into_iter().filter(|spec| Amplifier::new(spec, random).draw_call(random).is_none());
    assert_eq!(undrawn.map(|spec| spec.name).collect::<Vec<_>>(), ["RESTORE", "XLOAD", "BF.LOAD"]);
}

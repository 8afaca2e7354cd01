//! What blocking commands (`BLPOP`, `XREAD` and similar) wait for.
//!
//! In the log these are ordinary pops and reads, which return at once, with nil if there is nothing. The serving node
//! waits, and retries when a key has data: on that key only, since another may have changed meanwhile.

use std::time::Duration;

use bytes::Bytes;

use super::Operation;
use super::args::wait_timeout;
use super::stream::read::{Places, patience_ms};
use crate::entry::call::Call;

/// What a client waits for, and for how long.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wait {
    /// How long at most. `None`: for ever.
    pub longest: Option<Duration>,
    /// What it waits for: any of it will do.
    pub awaited: Vec<Awaited>,
}

/// Something under a key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Awaited {
    /// The key.
    pub key: Bytes,
    /// Reports what is available: a count of items that clients consume, or any other non-nil for all clients.
    pub count: Call,
}

impl Awaited {
    fn new(key: &Bytes, count: &str, words: &[&[u8]]) -> Self {
        let (operation, _) = Operation::named(count.as_bytes()).expect("it is listed");
        // A slice would pin the whole read buffer.
        let words = words.iter().map(|word| Bytes::copy_from_slice(word)).collect();
        Self { key: Bytes::copy_from_slice(key), count: Call { operation, words } }
    }
}

/// The argument layout of a blocking call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    /// `key [key ...] timeout`
    Keys,
    /// `timeout numkeys key [key ...] ...`
    Counted,
    /// `source destination ... timeout`
    Move,
}

impl Form {
    /// Returns a blocking operation's layout, and the command that counts a key's items.
    fn of(operation: &Operation) -> Option<(Self, &'static str)> {
        Some(match operation.name {
            "BLPOP" | "BRPOP" => (Self::Keys, "LLEN"),
            "BLMPOP" => (Self::Counted, "LLEN"),
            "BLMOVE" | "BRPOPLPUSH" => (Self::Move, "LLEN"),
            "BZPOPMIN" | "BZPOPMAX" => (Self::Keys, "ZCARD"),
            "BZMPOP" => (Self::Counted, "ZCARD"),
            _ => return None,
        })
    }
}

impl Call {
    /// Returns what the client waits for if there is nothing, if it blocks.
    pub fn wait(&self) -> Option<Wait> {
        let operation = Operation::numbered(self.operation)?;
        if operation.keys.after_streams {
            return self.wait_for_entries();
        }
        let (form, length) = Form::of(operation)?;
        let timeout = if form == Form::Counted { self.words.first() } else { self.words.last() };
        let longest = wait_timeout(timeout?).ok().filter(|longest| !longest.is_zero());
        let keys = operation.keys(&self.words);
        let keys = keys.take(if form == Form::Move { 1 } else { usize::MAX });
        let awaited = keys.map(|key| Awaited::new(key, length, &[key])).collect();
        Some(Wait { longest, awaited })
    }

    fn wait_for_entries(&self) -> Option<Wait> {
        let (places, words) = (Places::of(&self.words), &self.words);
        let longest = patience_ms(words.get(places.wait_timeout?)?).ok()?;
        let (keys, ids) = (&words[places.keys.clone()], &words[places.keys.end..]);
        let group = places.group.and_then(|at| words.get(at));
        if group.is_some() && ids.iter().any(|id| id != ">") {
            // A consumer's pending entries either exist or not: reading them never blocks.
            return None;
        }
        let awaited = keys.iter().zip(ids).map(|(key, id)| match group {
            Some(group) => Awaited::new(key, "XUNREAD", &[key, group]),
            None => Awaited::new(key, "XREAD", &[b"COUNT", b"1", b"STREAMS", key, id]),
        });
        let longest = (0 < longest).then_some(Duration::from_millis(longest));
        Some(Wait { longest, awaited: awaited.collect() })
    }

    /// Returns the positions of ids that mean the stream's last entry, each with the call that resolves it. A client
    /// waiting for new entries must know after which id.
    pub fn open_ends(&self) -> Vec<(usize, Self)> {
        let is_read = Operation::numbered(self.operation).is_some_and(|it| it.name == "XREAD");
        let keys = if is_read { Places::of(&self.words).keys } else { 0..0 };
        let open = keys.clone().filter(|at| self.words[at + keys.len()] == "$");
        open.map(|at| {
            let Awaited { count, .. } =
                Awaited::new(&self.words[at], "XINFO", &[b"STREAM", &self.words[at]]);
            (at + keys.len(), count)
        })
        .collect()
    }

    /// Returns the same call restricted to `key`, one of the awaited keys.
    pub fn of_one(&self, key: &Bytes) -> Self {
        let keys = Places::of(&self.words).keys;
        if Operation::numbered(self.operation).is_some_and(|it| it.keys.after_streams)
            && let Some(at) = keys.clone().find(|at| self.words[*at] == *key)
        {
            let one = [&self.words[at], &self.words[at + keys.len()]];
            let words = self.words[..keys.start].iter().chain(one).cloned().collect();
            return Self { operation: self.operation, words };
        }
        let form = Operation::numbered(self.operation).and_then(Form::of).map(|(form, _)| form);
        let (operation, words) = (self.operation, &self.words);
        let words = match form {
            Some(Form::Keys) => [key].into_iter().chain(words.last()).cloned().collect(),
            Some(Form::Counted) => {
                let keys = self.keys().count();
                let one = [words[0].clone(), Bytes::from_static(b"1"), key.clone()];
                one.into_iter().chain(words[2 + keys..].iter().cloned()).collect()
            }
            Some(Form::Move) | None => words.clone(),
        };
        Self { operation, words }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(text: &'static str) -> Call {
        let mut words = text.split(' ').map(Bytes::from);
        let (operation, _) =
            Operation::named(&words.next().expect("a name")).expect("it is listed");
        let call = Call { operation, words: words.collect() };
        crate::commands::check(&call, steadfast_codec::types::Release::LATEST)
            .expect("it is right");
        call
    }

    #[track_caller]
    fn check(text: &'static str, keys: &'static str, length: &str, ms: u64, of_b: &'static str) {
        let wait = call(text).wait().expect("it waits");
        let of = |key: &'static str| Awaited::new(&key.into(), length, &[key.as_bytes()]);
        assert_eq!(wait.awaited, keys.split(' ').map(of).collect::<Vec<_>>());
        assert_eq!(wait.longest, (0 < ms).then_some(Duration::from_millis(ms)));
        assert_eq!(call(text).of_one(&Bytes::from_static(b"b")), call(of_b));
    }

    #[test]
    fn calls_say_what_their_clients_wait_for() {
        check("BLPOP a b 0", "a b", "LLEN", 0, "BLPOP b 0");
        check("BRPOP b 0.25", "b", "LLEN", 250, "BRPOP b 0.25");
        check("BZPOPMAX a b c 1e-9", "a b c", "ZCARD", 1, "BZPOPMAX b 1e-9");
        check("BLMOVE a b LEFT RIGHT 2", "a", "LLEN", 2_000, "BLMOVE a b LEFT RIGHT 2");
        check("BRPOPLPUSH a b 0", "a", "LLEN", 0, "BRPOPLPUSH a b 0");
        let one = "BLMPOP 1 1 b LEFT COUNT 3";
        check("BLMPOP 1 3 a b c LEFT COUNT 3", "a b c", "LLEN", 1_000, one);
        check("BZMPOP 0 1 b MIN", "b", "ZCARD", 0, "BZMPOP 0 1 b MIN");
        assert_eq!(call("LPOP a").wait(), None);
    }

    #[test]
    fn calls_say_which_entries_their_clients_wait_for() {
        let wait = call("XREAD COUNT 5 BLOCK 20 STREAMS a b 1-1 $").wait().expect("it waits");
        let of = |key: &'static str, count| Awaited { key: key.into(), count: call(count) };
        let (a, b) = ("XREAD COUNT 1 STREAMS a 1-1", "XREAD COUNT 1 STREAMS b $");
        assert_eq!(wait.awaited, [of("a", a), of("b", b)]);
        assert_eq!(wait.longest, Some(Duration::from_millis(20)));
        let asked = call("XREAD COUNT 5 BLOCK 20 STREAMS a b 1-1 $");
        assert_eq!(asked.of_one(&"b".into()), call("XREAD COUNT 5 BLOCK 20 STREAMS b $"));
        assert_eq!(asked.open_ends(), [(8, call("XINFO STREAM b"))]);
        let asked = call("XREADGROUP GROUP streams c BLOCK 0 STREAMS a >");
        let wait = asked.wait().expect("it waits");
        assert_eq!(wait, Wait { longest: None, awaited: vec![of("a", "XUNREAD a streams")] });
        for at_once in ["XREAD STREAMS a $", "XREADGROUP GROUP g c BLOCK 0 STREAMS a 0"] {
            assert_eq!(call(at_once).wait(), None);
        }
    }
}

//! The NDJSON encoding of collections in exports and imports.

use steadfast_cli::api::bulk::Line;
use steadfast_cli::api::command::Word;
use steadfast_raft::data::map::Pair;
use steadfast_raft::data::number;
use steadfast_raft::data::sequence::Item;
use steadfast_raft::data::zset::Scored;
use steadfast_raft::node::api::{Collection, Kind};

/// Limits on one line, in words and bytes; further items continue on the next.
const LINE_WORDS: usize = 4_096;
const LINE_BYTES: usize = 256 << 10;

/// Writes a collection: `line` first, then continuation lines.
pub(crate) fn put_lines<E>(
    line: &Line,
    collection: &Collection,
    mut put: impl FnMut(&Line) -> Result<(), E>,
) -> Result<(), E> {
    let kind = collection.kind();
    let mut line = Line { kind: Some(kind.name().to_owned()), ..line.clone() };
    let (mut words, mut bytes, mut ends) = (Vec::new(), 0, Vec::new());
    let has_ends = collection.first_end().is_some();
    let whole = |line: &Line, words: &mut Vec<Word>, ends: &mut Vec<u64>| Line {
        items: Some(std::mem::take(words)),
        fields_expire_at_ms: has_ends.then(|| std::mem::take(ends)),
        ..line.clone()
    };
    for entry in collection.entries().iter() {
        if LINE_WORDS <= words.len() || LINE_BYTES <= bytes {
            put(&whole(&line, &mut words, &mut ends))?;
            bytes = 0;
            // The expiry is on the first line only.
            line = Line { more: true, ttl_ms: None, expires_at_ms: None, ..line };
        }
        bytes += entry.len();
        put_words(&mut words, kind, entry);
        ends.push(collection.end(entry).map_or(0, |end| end.0));
    }
    put(&whole(&line, &mut words, &mut ends))
}

fn put_words(out: &mut Vec<Word>, kind: Kind, entry: Item<'_>) {
    match kind {
        Kind::String | Kind::List | Kind::Stream | Kind::Bloom => out.push(Word::of(entry.bytes())),
        Kind::Hash => {
            let Pair { name, value } = Pair::of(entry);
            out.extend([name, value].map(|it| Word::of(it.bytes())));
        }
        Kind::Set => out.push(Word::of(Pair::of(entry).name.bytes())),
        Kind::SortedSet => {
            let Scored { member, score } = Scored::of(entry);
            out.extend([Word::of(member.bytes()), Word::Text(number::shown(score))]);
        }
    }
}

//! Adding and removing stream entries.

use std::ops::Range;

use steadfast_codec::limits;

use crate::commands::args::{Args, SYNTAX_ERROR};
use crate::commands::cost::Cost;
use crate::commands::{Keys, Operation, Run, Write};
use crate::entry::call::Output;
use crate::failure::Failure;
use crate::permissions::Category;
use crate::values::stream::id::{Id, whole};
use crate::values::stream::{Head, Stream, fits};

pub(crate) const XADD: Operation = Operation {
    name: "XADD",
    words: "key [NOMKSTREAM] [MAXLEN|MINID [=|~] threshold [LIMIT count]] *|id field value [field value ...]",
    summary: "Appends an entry to a stream and returns its ID; * generates one.",
    category: Category::Stream,
    keys: Keys::FIRST,
    cost: Cost::ARGUMENTS.short_reply(),
    run: Run::Write(add),
};

pub(crate) const XTRIM: Operation = Operation {
    name: "XTRIM",
    words: "key MAXLEN|MINID [=|~] threshold [LIMIT count]",
    summary: "Trims a stream to a maximum length or minimum ID, approximately with ~. Returns the number of entries removed.",
    category: Category::Stream,
    keys: Keys::FIRST,
    cost: Cost::ARGUMENTS.short_reply(),
    run: Run::Write(|args| {
        let key = args.key()?;
        if args.left() < 2 {
            return Err(args.wrong_number());
        }
        let (mut trimming, mut limit) = (None, None);
        while let Some(option) = args.option() {
            match option.as_str() {
                "MAXLEN" | "MINID" if 0 < args.left() => Trim::take(&mut trimming, &option, args)?,
                "LIMIT" if 0 < args.left() => limit = Some(take_limit(args)?),
                _ => return Err(SYNTAX_ERROR),
            }
        }
        let none = Failure::invalid("syntax error, XTRIM must be called with a trimming strategy");
        let trim = Trim::limited(trimming, limit)?.ok_or(none)?;
        Ok(Box::new(move |edit| {
            edit.update(&key, |stream: &mut Stream| Ok(Output::count(trim.of(stream))))
        }))
    }),
};

pub(crate) const XDEL: Operation = Operation {
    name: "XDEL",
    words: "key id [id ...]",
    summary: "Deletes stream entries and returns the number deleted.",
    category: Category::Stream,
    keys: Keys::FIRST,
    cost: Cost::KEYS.short_reply(),
    run: Run::Write(|args| {
        let (key, ids) = (args.key()?, ids(args)?);
        Ok(Box::new(move |edit| {
            edit.update(&key, |stream: &mut Stream| {
                let deleted = ids.iter().filter(|id| stream.delete(**id)).count();
                Ok(Output::count(deleted))
            })
        }))
    }),
};

pub(crate) const XSETID: Operation = Operation {
    name: "XSETID",
    words: "key last-id [ENTRIESADDED entries-added] [MAXDELETEDID max-deleted-id]",
    summary: "Sets a stream's last ID. New entries get greater IDs.",
    category: Category::Stream,
    keys: Keys::FIRST,
    cost: Cost::KEYS,
    run: Run::Write(|args| {
        let (key, last) = (args.key()?, Id::parse(args.bytes()?, 0)?);
        let (mut added, mut deleted) = (None, None);
        while let Some(option) = args.option() {
            match option.as_str() {
                "ENTRIESADDED" if 0 < args.left() => {
                    let count = u64::try_from(args.integer()?);
                    added = Some(count.or(Err("entries_added must be positive"))?);
                }
                "MAXDELETEDID" if 0 < args.left() => deleted = Some(Id::parse(args.bytes()?, 0)?),
                _ => return Err(SYNTAX_ERROR),
            }
        }
        if deleted.is_some_and(|deleted| last < deleted) {
            return Err(
                "The ID specified in XSETID is smaller than the provided max_deleted_entry_id"
                    .into(),
            );
        }
        Ok(Box::new(move |edit| {
            edit.find::<Stream>(&key)?.ok_or(NO_SUCH_KEY)?;
            edit.update(&key, |stream: &mut Stream| {
                let (head, all) = (stream.head(), stream.all());
                let top = stream.entries(all.end.saturating_sub(1).max(all.start)..all.end).next();
                if top.is_some_and(|top| last < top.id) {
                    return Err("The ID specified in XSETID is smaller than the target stream top item".into());
                }
                if added.is_some_and(|added| added < all.len() as u64) {
                    return Err("The entries_added specified in XSETID is smaller than the target stream length".into());
                }
                let added = added.unwrap_or(head.added);
                let deleted = deleted.filter(|it| *it != Id::ZERO).unwrap_or(head.deleted);
                stream.set_counts(last, deleted, added);
                Ok(Output::Done)
            })
        }))
    }),
};

pub(super) const NO_SUCH_KEY: &str = "no such key";

/// Entries that approximate trimming removes together: the size of a Redis stream node.
pub(super) const PIECE: usize = 100;
/// Default limit of entries that one approximate trim removes.
const LIMIT: usize = 100 * PIECE;

/// Parses the remaining arguments as ids.
pub(super) fn ids(args: &mut Args<'_>) -> Result<Vec<Id>, Failure> {
    let mut ids = vec![Id::parse(args.bytes()?, 0)?];
    while 0 < args.left() {
        ids.push(Id::parse(args.bytes()?, 0)?);
    }
    Ok(ids)
}

/// Which id an entry gets.
#[derive(Clone, Copy, Debug)]
enum Wanted {
    /// Generated from the current time.
    Next,
    /// Generated within this millisecond.
    At(u64),
    This(Id),
}

impl Wanted {
    fn parse(word: &[u8]) -> Result<Self, Failure> {
        match word {
            b"*" => Ok(Self::Next),
            [ms @ .., b'-', b'*'] => {
                Ok(Self::At(whole(ms).ok_or(crate::values::stream::id::INVALID)?))
            }
            _ => Ok(Self::This(Id::parse(word, 0)?)),
        }
    }
}

/// What to trim.
#[derive(Clone, Copy, Debug)]
struct Trim {
    keeps: Retention,
    /// Whether trimming is approximate.
    about: bool,
    /// Most entries to remove. 0: no limit.
    limit: usize,
}

#[derive(Clone, Copy, Debug)]
enum Retention {
    /// This many.
    Last(usize),
    /// Those from this id on.
    From(Id),
}

impl Trim {
    /// Parses the arguments after `MAXLEN` or `MINID`.
    fn take(trim: &mut Option<Self>, option: &str, args: &mut Args<'_>) -> Result<(), Failure> {
        if trim.is_some() {
            return Err(Failure::invalid(
                "syntax error, MAXLEN and MINID options at the same time are not compatible",
            ));
        }
        let mut word = args.bytes()?;
        let about = word == "~";
        if (about || word == "=") && 0 < args.left() {
            word = args.bytes()?;
        }
        let keeps = if option == "MINID" {
            Retention::From(Id::parse(word, 0)?)
        } else {
            let count = crate::commands::args::integer(word)
                .ok_or(crate::commands::args::NOT_AN_INTEGER)?;
            Retention::Last(usize::try_from(count).or(Err("The MAXLEN argument must be >= 0."))?)
        };
        *trim = Some(Self { keeps, about, limit: if about { LIMIT } else { 0 } });
        Ok(())
    }

    /// Adds the bound that was given.
    fn limited(trim: Option<Self>, limit: Option<usize>) -> Result<Option<Self>, Failure> {
        match (trim, limit) {
            (None, Some(1..)) => Err(Failure::invalid(
                "syntax error, LIMIT cannot be used without specifying a trimming strategy",
            )),
            (Some(Self { about: false, .. }), Some(_)) => Err(Failure::invalid(
                "syntax error, LIMIT cannot be used without the special ~ option",
            )),
            (trim, None) => Ok(trim),
            (trim, Some(limit)) => Ok(trim.map(|trim| Self { limit, ..trim })),
        }
    }

    /// Trims a stream, and returns how many entries are gone.
    fn of(self, stream: &mut Stream) -> usize {
        let all = stream.all();
        let mut count = match self.keeps {
            Retention::Last(keeps) => all.len().saturating_sub(keeps),
            Retention::From(id) => stream.between(&(id..=Id::MAX)).start - all.start,
        };
        let limit = if self.limit == 0 { usize::MAX } else { self.limit };
        if self.about && (count < all.len() || limit < count) {
            count = count.min(limit) / PIECE * PIECE;
        }
        stream.remove(all.start..all.start + count);
        count
    }
}

fn take_limit(args: &mut Args<'_>) -> Result<usize, Failure> {
    usize::try_from(args.integer()?).or(Err("The LIMIT argument must be >= 0.".into()))
}

fn add(args: &mut Args<'_>) -> Result<Write, Failure> {
    let key = args.key()?;
    if args.left() < 3 {
        return Err(args.wrong_number());
    }
    let (mut makes, mut trimming, mut limit) = (true, None, None);
    let wanted = loop {
        let word = args.bytes()?;
        match word.to_ascii_uppercase().as_slice() {
            b"NOMKSTREAM" => makes = false,
            b"MAXLEN" if 0 < args.left() => Trim::take(&mut trimming, "MAXLEN", args)?,
            b"MINID" if 0 < args.left() => Trim::take(&mut trimming, "MINID", args)?,
            b"LIMIT" if 0 < args.left() => limit = Some(take_limit(args)?),
            _ => break Wanted::parse(word)?,
        }
    };
    let trim = Trim::limited(trimming, limit)?;
    if args.left() < 2 || !args.left().is_multiple_of(2) {
        return Err(args.wrong_number());
    }
    if matches!(wanted, Wanted::This(Id::ZERO)) {
        return Err("The ID specified in XADD must be greater than 0-0".into());
    }
    let mut fields = Vec::new();
    while 0 < args.left() {
        fields.push(args.bytes()?.clone());
    }
    if !fits(&fields) {
        let most = limits::VALUE_BYTES_MAX;
        return Err(Failure::limit(format!("an entry has at most {most} bytes")));
    }
    Ok(Box::new(move |edit| {
        if !makes && edit.find::<Stream>(&key)?.is_none() {
            return Ok(Output::Nil);
        }
        let now = edit.now();
        edit.update(&key, |stream: &mut Stream| {
            let last = stream.head().last;
            if last == Id::MAX {
                return Err(
                    "The stream has exhausted the last possible ID, unable to add more items"
                        .into(),
                );
            }
            let id = match wanted {
                Wanted::Next => last.next_at(now),
                Wanted::At(ms) => last.next_of(ms),
                Wanted::This(id) => Some(id),
            };
            let id = id.filter(|id| last < *id);
            let id = id.ok_or(
                "The ID specified in XADD is equal or smaller than the target stream top item",
            )?;
            stream.add(id, &fields);
            if let Some(trim) = trim {
                trim.of(stream);
            }
            Ok(id.output())
        })
    }))
}

impl Stream {
    /// Removes the entries at these positions.
    fn remove(&mut self, places: Range<usize>) {
        self.0.remove(places);
    }

    /// Deletes an entry. Returns whether it was there.
    fn delete(&mut self, id: Id) -> bool {
        let places = self.between(&(id..=id));
        let was_there = !places.is_empty();
        if was_there {
            let head = self.head();
            self.remove(places);
            if head.deleted < id {
                self.set_head(&Head { deleted: id, ..head });
            }
        }
        was_there
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    /// 500 entries, trimmed to about 55: only whole pieces are removed.
    #[test]
    fn trims_that_are_about_right_take_pieces() {
        let field = [Bytes::from_static(b"f")];
        let mut stream = Stream::default();
        (1..=500).for_each(|ms| stream.add(Id::new(ms, 0), &field));
        let trim = |about, limit| Trim { keeps: Retention::Last(55), about, limit };
        assert_eq!(trim(true, 250).of(&mut stream), 200);
        assert_eq!(trim(true, 0).of(&mut stream), 200);
        assert_eq!(trim(true, 0).of(&mut stream), 0);
        assert_eq!(trim(false, 0).of(&mut stream), 45);
        assert_eq!(stream.first().map(|it| it.id), Some(Id::new(446, 0)));
        let all = Trim { keeps: Retention::From(Id::MAX), about: true, limit: 0 };
        assert_eq!((all.of(&mut stream), stream.len()), (55, 0));
    }
}

//! `XGROUP`: managing consumer groups.

use bytes::Bytes;
use steadfast_codec::types::Key;

use super::name;
use crate::commands::args::Args;
use crate::commands::cost::Cost;
use crate::commands::{Keys, Operation, Run, Write};
use crate::entry::call::Output;
use crate::failure::{Failure, FailureKind};
use crate::permissions::Category;
use crate::values::collection::Content;
use crate::values::stream::Stream;
use crate::values::stream::group::Group;
use crate::values::stream::id::Id;

pub(crate) const XGROUP: Operation = Operation {
    name: "XGROUP",
    words: "CREATE|SETID|DESTROY|CREATECONSUMER|DELCONSUMER key group [id|$|consumer] [MKSTREAM] [ENTRIESREAD entries-read]",
    summary: "Creates or destroys a consumer group, sets its last delivered ID, or adds or deletes a consumer and its pending entries.",
    category: Category::Stream,
    keys: Keys::SECOND,
    cost: Cost::KEYS,
    run: Run::Write(|args| {
        let what = args.subcommand(&[
            ("CREATE", "key group id [option ...]"),
            ("SETID", "key group id [option ...]"),
            ("DESTROY", "key group"),
            ("CREATECONSUMER", "key group consumer"),
            ("DELCONSUMER", "key group consumer"),
        ])?;
        let (key, group) = (args.key()?, name(args)?);
        match what {
            "CREATE" => create(args, key, group),
            "SETID" => set_id(args, key, group),
            "DESTROY" => Ok(destroy(key, group)),
            "CREATECONSUMER" => {
                let consumer = name(args)?;
                Ok(Box::new(move |edit| {
                    let now = edit.now();
                    expect(edit.find::<Stream>(&key)?)?;
                    edit.by("XGROUP-CREATECONSUMER").update(&key, |stream: &mut Stream| {
                        let group = expect_group(stream, &key, &group)?;
                        let is_new = stream.consumer(group, &consumer).is_none();
                        if is_new {
                            stream.see(group, &consumer, now);
                        }
                        Ok(Output::Integer(is_new.into()))
                    })
                }))
            }
            _delconsumer => {
                let consumer = name(args)?;
                Ok(Box::new(move |edit| {
                    let visits = edit.visits();
                    expect(edit.find::<Stream>(&key)?)?;
                    edit.by("XGROUP-DELCONSUMER").update(&key, |stream: &mut Stream| {
                        let group = expect_group(stream, &key, &group)?;
                        Ok(Output::count(stream.remove_consumer(group, &consumer, visits)?))
                    })
                }))
            }
        }
    }),
};

/// Fails unless the stream exists.
fn expect(stream: Option<&Stream>) -> Result<&Stream, Failure> {
    stream.ok_or_else(|| "The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM option to create an empty stream automatically.".into())
}

fn expect_group(stream: &Stream, key: &Key, name: &[u8]) -> Result<Group, Failure> {
    stream.group(name).ok_or_else(|| no_such_group(key, name))
}

/// Returns the error for a missing group.
pub(super) fn no_such_group(key: &Key, name: &[u8]) -> Failure {
    let (key, name) = (String::from_utf8_lossy(key.as_bytes()), String::from_utf8_lossy(name));
    Failure::new(
        FailureKind::NoGroup,
        format!("No such consumer group '{name}' for key name '{key}'"),
    )
}

fn destroy(key: Key, name: Bytes) -> Write {
    Box::new(move |edit| {
        expect(edit.find::<Stream>(&key)?)?;
        edit.by("XGROUP-DESTROY").update(&key, |stream: &mut Stream| {
            let existed = stream.group(&name).map(|group| stream.remove_group(&name, group));
            Ok(Output::Integer(existed.is_some().into()))
        })
    })
}

/// The id after which a group reads.
#[derive(Clone, Copy, Debug)]
struct Start {
    /// `None`: the last one.
    id: Option<Id>,
    read: Option<u64>,
    /// Whether to create the stream too.
    makes: bool,
}

impl Start {
    fn parse(args: &mut Args<'_>, what: &str) -> Result<Self, Failure> {
        let id = args.bytes()?;
        let id = match &id[..] {
            b"$" => None,
            b"-" if what == "SETID" => Some(Id::ZERO),
            b"+" if what == "SETID" => Some(Id::MAX),
            id => Some(Id::parse(id, 0)?),
        };
        let mut start = Self { id, read: None, makes: false };
        while let Some(option) = args.option() {
            match option.as_str() {
                "MKSTREAM" if what == "CREATE" => start.makes = true,
                "ENTRIESREAD" if 0 < args.left() => {
                    start.read = match args.integer()? {
                        -1 => None,
                        read => Some(
                            u64::try_from(read)
                                .or(Err("value for ENTRIESREAD must be positive or -1"))?,
                        ),
                    };
                }
                _ => {
                    let why = format!(
                        "unknown subcommand or wrong number of arguments for '{what}'. Try XGROUP HELP."
                    );
                    return Err(why.into());
                }
            }
        }
        Ok(start)
    }
}

fn create(args: &mut Args<'_>, key: Key, name: Bytes) -> Result<Write, Failure> {
    let Start { id, read, makes } = Start::parse(args, "CREATE")?;
    Ok(Box::new(move |edit| {
        match edit.find::<Stream>(&key)? {
            None if makes => {
                let mut stream = Stream::default();
                stream.add_group(&name, id.unwrap_or_default(), read);
                edit.by("XGROUP-CREATE").put_content(
                    &key,
                    Content::Collection(stream.into()),
                    None,
                );
                return Ok(Output::Done);
            }
            found => {
                expect(found)?;
            }
        }
        edit.by("XGROUP-CREATE").update(&key, |stream: &mut Stream| {
            if stream.group(&name).is_some() {
                return Err(Failure::custom("BUSYGROUP Consumer Group name already exists"));
            }
            let last = stream.head().last;
            stream.add_group(&name, id.unwrap_or(last), read);
            Ok(Output::Done)
        })
    }))
}

fn set_id(args: &mut Args<'_>, key: Key, name: Bytes) -> Result<Write, Failure> {
    let Start { id, read, .. } = Start::parse(args, "SETID")?;
    Ok(Box::new(move |edit| {
        expect(edit.find::<Stream>(&key)?)?;
        edit.by("XGROUP-SETID").update(&key, |stream: &mut Stream| {
            let group = expect_group(stream, &key, &name)?;
            let last = id.unwrap_or(stream.head().last);
            stream.set_group(&name, Group { last, read, ..group });
            Ok(Output::Done)
        })
    }))
}

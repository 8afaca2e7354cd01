//! `XGROUP`: managing consumer groups.

use bytes::Bytes;
use steadfast_codec::types::Key;

use super::parse_group_or_consumer_name;
use crate::commands::args::RedisArgParser;
use crate::commands::cost::CommandCost;
use crate::commands::{CommandHandler, CommandSpec, KeySpec, WriteCommandResult};
use crate::entry::call::RedisReply;
use crate::failure::{Failure, FailureKind};
use crate::permissions::AclCategory;
use crate::values::collection::KeyContent;
use crate::values::stream::Stream;
use crate::values::stream::group::ConsumerGroup;
use crate::values::stream::id::StreamEntryId;

pub(crate) const XGROUP: CommandSpec = CommandSpec {
    name: "XGROUP",
    synopsis: "CREATE|SETID|DESTROY|CREATECONSUMER|DELCONSUMER key group [id|$|consumer] [MKSTREAM] [ENTRIESREAD entries-read]",
    summary: "Creates or destroys a consumer group, sets its last delivered ID, or adds or deletes a consumer and its pending entries.",
    category: AclCategory::Stream,
    keys: KeySpec::SECOND,
    cost: CommandCost::KEYS,
    handler: CommandHandler::Write(|args| {
        let what = args.next_subcommand(&[
            ("CREATE", "key group id [option ...]"),
            ("SETID", "key group id [option ...]"),
            ("DESTROY", "key group"),
            ("CREATECONSUMER", "key group consumer"),
            ("DELCONSUMER", "key group consumer"),
        ])?;
        let (key, group) = (args.next_key()?, parse_group_or_consumer_name(args)?);
        match what {
            "CREATE" => parse_xgroup_create(args, &key, &group),
            "SETID" => parse_xgroup_setid(args, &key, &group),
            "DESTROY" => destroy_group(args, &key, &group),
            "CREATECONSUMER" => {
                let consumer = parse_group_or_consumer_name(args)?;
                args.write(|edit| {
                    let (now, release) = (edit.time_of_arrival(), edit.release());
                    require_stream(edit.get_typed::<Stream>(&key)?)?;
                    edit.set_event_name("XGROUP-CREATECONSUMER").update_collection(&key, |stream: &mut Stream| {
                        let group = require_group(stream, &key, &group)?;
                        let is_new = stream.consumer(group, &consumer).is_none();
                        if is_new {
                            stream.touch_consumer_without_delivery(group, &consumer, now, release);
                        }
                        Ok(RedisReply::Integer(is_new.into()))
                    })
                })
            }
            _delconsumer => {
                let consumer = parse_group_or_consumer_name(args)?;
                args.write(|edit| {
                    let visits = edit.visit_budget();
                    require_stream(edit.get_typed::<Stream>(&key)?)?;
                    edit.set_event_name("XGROUP-DELCONSUMER").update_collection(&key, |stream: &mut Stream| {
                        let group = require_group(stream, &key, &group)?;
                        Ok(RedisReply::from_count(stream.remove_consumer(group, &consumer, visits)?))
                    })
                })
            }
        }
    }),
};

fn require_stream(stream: Option<&Stream>) -> Result<&Stream, Failure> {
    stream.ok_or_else(|| "The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM option to create an empty stream automatically.".into())
}

fn require_group(stream: &Stream, key: &Key, name: &[u8]) -> Result<ConsumerGroup, Failure> {
    stream.group(name).ok_or_else(|| no_such_group(key, name))
}

pub(super) fn no_such_group(key: &Key, name: &[u8]) -> Failure {
    let (key, name) = (String::from_utf8_lossy(key.as_bytes()), String::from_utf8_lossy(name));
    Failure::new(FailureKind::NoGroup, format!("No such consumer group '{name}' for key name '{key}'"))
}

fn destroy_group(args: &mut RedisArgParser<'_>, key: &Key, name: &Bytes) -> WriteCommandResult {
    args.write(|edit| {
        require_stream(edit.get_typed::<Stream>(key)?)?;
        edit.set_event_name("XGROUP-DESTROY").update_collection(key, |stream: &mut Stream| {
            let existed = stream.group(name).map(|group| stream.remove_group(name, group));
            Ok(RedisReply::Integer(existed.is_some().into()))
        })
    })
}

/// The id after which a group reads.
#[derive(Clone, Copy, Debug)]
struct XgroupStartArgs {
    /// The id after which the group reads. `None`: the stream's last id.
    id: Option<StreamEntryId>,
    entries_read: Option<u64>,
    /// Whether to create the stream too.
    mkstream: bool,
}

impl XgroupStartArgs {
    fn parse(args: &mut RedisArgParser<'_>, what: &str) -> Result<Self, Failure> {
        let id = args.next_bytes()?;
        let id = match &id[..] {
            b"$" => None,
            b"-" if what == "SETID" => Some(StreamEntryId::ZERO),
            b"+" if what == "SETID" => Some(StreamEntryId::MAX),
            id => Some(StreamEntryId::parse(id, 0)?),
        };
        let mut start = Self { id, entries_read: None, mkstream: false };
        while let Some(option) = args.next_word_uppercased() {
            match option.as_str() {
                "MKSTREAM" if what == "CREATE" => start.mkstream = true,
                "ENTRIESREAD" if 0 < args.remaining() => {
                    start.entries_read = match args.next_integer()? {
                        -1 => None,
                        read => Some(u64::try_from(read).or(Err("value for ENTRIESREAD must be positive or -1"))?),
                    };
                }
                _ => {
                    let why = format!("unknown subcommand or wrong number of arguments for '{what}'. Try XGROUP HELP.");
                    return Err(why.into());
                }
            }
        }
        Ok(start)
    }
}

fn parse_xgroup_create(args: &mut RedisArgParser<'_>, key: &Key, name: &Bytes) -> WriteCommandResult {
    let XgroupStartArgs { id, entries_read, mkstream } = XgroupStartArgs::parse(args, "CREATE")?;
    args.write(|edit| {
        match edit.get_typed::<Stream>(key)? {
            None if mkstream => {
                let mut stream = Stream::default();
                stream.add_group(name, id.unwrap_or_default(), entries_read);
                edit.set_event_name("XGROUP-CREATE").put_content(key, KeyContent::Collection(stream.into()), None);
                return Ok(RedisReply::Done);
            }
            found => {
                require_stream(found)?;
            }
        }
        edit.set_event_name("XGROUP-CREATE").update_collection(key, |stream: &mut Stream| {
            if stream.group(name).is_some() {
                return Err(Failure::custom("BUSYGROUP Consumer Group name already exists"));
            }
            let last = stream.metadata().last_id;
            stream.add_group(name, id.unwrap_or(last), entries_read);
            Ok(RedisReply::Done)
        })
    })
}

fn parse_xgroup_setid(args: &mut RedisArgParser<'_>, key: &Key, name: &Bytes) -> WriteCommandResult {
    let XgroupStartArgs { id, entries_read, .. } = XgroupStartArgs::parse(args, "SETID")?;
    args.write(|edit| {
        require_stream(edit.get_typed::<Stream>(key)?)?;
        edit.set_event_name("XGROUP-SETID").update_collection(key, |stream: &mut Stream| {
            let group = require_group(stream, key, name)?;
            let last_delivered = id.unwrap_or(stream.metadata().last_id);
            stream.set_group(name, ConsumerGroup { last_delivered, entries_read, ..group });
            Ok(RedisReply::Done)
        })
    })
}

//! Moving and copying what is under a key. Both keys are in one slot.

use steadfast_codec::types::Key;

use crate::commands::args::{SYNTAX_ERROR, check_db_index};
use crate::commands::cost::CommandCost;
use crate::commands::{CommandHandler, CommandSpec, KeySpec};
use crate::entry::call::RedisReply;
use crate::failure::Failure;
use crate::keyspace::KeyspaceWriteView;
use crate::permissions::AclCategory;

pub(crate) const RENAME: CommandSpec = CommandSpec {
    name: "RENAME",
    synopsis: "key newkey",
    summary: "Renames a key, overwriting the destination.",
    category: AclCategory::Keyspace,
    keys: KeySpec::TWO,
    cost: CommandCost::KEYS.short_reply(),
    handler: CommandHandler::Write(|args| {
        let (from, to) = (args.next_key()?, args.next_key()?);
        Ok(Box::new(move |edit| rename_key(edit, &from, &to, true).map(|_moved| RedisReply::Done)))
    }),
};

pub(crate) const RENAMENX: CommandSpec = CommandSpec {
    name: "RENAMENX",
    summary: "Renames a key only if the destination does not exist.",
    cost: CommandCost::KEYS,
    handler: CommandHandler::Write(|args| {
        let (from, to) = (args.next_key()?, args.next_key()?);
        Ok(Box::new(move |edit| Ok(RedisReply::Integer(rename_key(edit, &from, &to, false)?.into()))))
    }),
    ..RENAME
};

pub(crate) const COPY: CommandSpec = CommandSpec {
    name: "COPY",
    synopsis: "source destination [DB 0] [REPLACE]",
    summary: "Copies a key. Overwrites the destination only with REPLACE.",
    category: AclCategory::Keyspace,
    keys: KeySpec::TWO,
    cost: CommandCost::KEYS,
    handler: CommandHandler::Copy(|args| {
        let (from, to) = (args.next_key()?, args.next_key()?);
        let mut replace = false;
        while let Some(option) = args.next_word_uppercased() {
            match &*option {
                "REPLACE" => replace = true,
                "DB" if 0 < args.remaining() => check_db_index(args.next_bytes()?)?,
                _ => return Err(SYNTAX_ERROR),
            }
        }
        if from == to {
            return Err(Failure::invalid_argument("source and destination objects are the same"));
        }
        Ok(Box::new(move |edit| {
            let copied = (replace || edit.get(&to).is_none()) && copy_key(edit, &from, &to);
            Ok(RedisReply::Integer(copied.into()))
        }))
    }),
};

fn rename_key(edit: &mut KeyspaceWriteView<'_>, from: &Key, to: &Key, replace: bool) -> Result<bool, Failure> {
    if edit.get(from).is_none() {
        return Err("no such key".into());
    }
    if !replace && edit.get(to).is_some() {
        return Ok(false);
    }
    if from != to {
        copy_key(edit, from, to);
        edit.remove(from);
    }
    Ok(true)
}

/// Copies a value with its deadline. Returns whether there was one.
fn copy_key(edit: &mut KeyspaceWriteView<'_>, from: &Key, to: &Key) -> bool {
    let Some(stored) = edit.get(from) else { return false };
    let (content, deadline) = (stored.content(), stored.deadline());
    edit.put_content(to, content, deadline);
    true
}

//! The permission that each command requires, from the declarations of operations and connection commands.

use bytes::Bytes;
use steadfast_state::commands::pattern::literal_prefix;
use steadfast_state::commands::{Keys, OPERATIONS, Operation};
use steadfast_state::entry::access::Rights;
use steadfast_state::permissions::{Denied, Need, Permission};

use super::connection_commands::{CONNECTION_COMMANDS, ConnectionCommand};

/// Returns those of all commands.
pub(super) fn all() -> impl Iterator<Item = Permission> {
    let operations = (1..).zip(OPERATIONS).filter(|(_, it)| it.keys != Keys::NONE);
    let own = CONNECTION_COMMANDS.iter().map(|own| own.permission(b""));
    operations.map(|(number, _)| Permission::of(number)).chain(own)
}

/// Returns what a subcommand needs, if it is one that no rule can change.
pub(super) fn of_subcommand(command: &str, subcommand: &str) -> Option<Need> {
    let own = ConnectionCommand::named(command.as_bytes())?;
    own.subcommands().find(|it| it.eq_ignore_ascii_case(subcommand))?;
    Some(own.permission(subcommand.as_bytes()).need)
        .filter(|need| matches!(need, Need::Login | Need::Admin))
}

/// Checks a command. An undeclared one passes, to be rejected as unknown.
pub(super) fn check(rights: &Rights, command: &[Bytes]) -> Result<(), Denied> {
    let (name, words) = (&command[0], &command[1..]);
    if let Some((number, operation)) =
        Operation::named(name).filter(|(_, it)| it.keys != Keys::NONE)
    {
        return rights.check(&Permission::of(number), operation.keys(words).map(|key| &key[..]));
    }
    let Some(own) = ConnectionCommand::named(name) else { return Ok(()) };
    let permission = own.permission(words.first().map_or(b"", |word| word));
    let words = words.iter().map(|word| &word[..]);
    match own.name {
        "SUBSCRIBE" | "SSUBSCRIBE" => rights.check(&permission, words),
        "PSUBSCRIBE" => rights.check(&permission, words.map(literal_prefix)),
        "PUBLISH" | "SPUBLISH" => rights.check(&permission, words.take(1)),
        "WATCH" if !words.clone().all(|key| rights.covers(Need::Read, key)) => {
            Err(Denied::Key(own.name))
        }
        // These filter their output by the caller's rights.
        "SCAN" | "KEYS" | "PUBSUB" | "SCRIPT" | "FUNCTION" => rights.check(&permission, []),
        // If it concerns keys, it needs access to all of them.
        _ => rights.check(&permission, [&b""[..]]),
    }
}

/// Returns a command's audit log record, if it is an administrative change.
pub(super) fn audited(command: &[Bytes]) -> Option<(String, String)> {
    const CHANGES: [&str; 11] = [
        "ACL SETUSER",
        "ACL DELUSER",
        "ACL LOG RESET",
        "SCRIPT FLUSH",
        "CONFIG SET",
        "CLIENT KILL",
        "FLUSHALL",
        "FLUSHDB",
        "FUNCTION LOAD",
        "FUNCTION DELETE",
        "FUNCTION FLUSH",
    ];
    let is_it = |change: &&str| {
        let mut words = command.iter();
        change
            .split(' ')
            .all(|it| words.next().is_some_and(|word| word.eq_ignore_ascii_case(it.as_bytes())))
    };
    let action = CHANGES.into_iter().find(is_it)?;
    let shown = command.iter().skip(2).map(|word| match word.first() {
        Some(b'>') => ">(password)".into(),
        Some(b'<') => "<(password)".into(),
        // For a library, log only the line with its name.
        _ => String::from_utf8_lossy(word.split(|byte| *byte == b'\n').next().unwrap_or(word)),
    });
    Some((action.to_owned(), shown.collect::<Vec<_>>().join(" ")))
}

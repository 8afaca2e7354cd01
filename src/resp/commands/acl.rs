//! `ACL`: the cluster's users, in Redis's format.
//!
//! A rule that cannot be honoured exactly is refused, so no user ever gets more than its rules say.

use std::collections::BTreeSet;

use bytes::Bytes;
use steadfast_codec::limits;
use steadfast_state::commands::args::{NOT_AN_INTEGER, echoed, integer};
use steadfast_state::entry::access::{Grant, User, Users};
use steadfast_state::entry::call::Output;
use steadfast_state::failure::{Failure, FailureKind};
use steadfast_state::permissions::Need;
use tokio::time::Instant;

use crate::access::audit::Refused;
use crate::access::edit::{self, Edit, EditError, UserEdit};
use crate::access::{DEFAULT_USER, secret};
use crate::resp::command::CommandFlag::{Admin, Audit};
use crate::resp::command::CommandHandler::{Async, Now};
use crate::resp::command::{CommandTable, HandlerResult, Invocation, MANY, Subcommand, is_word};
use crate::resp::port::Port;
use crate::resp::reply::{count, map, text};

#[rustfmt::skip]
pub(super) const SUBCOMMANDS: &[Subcommand] = &[
    Subcommand("CAT", 0..=1, &[], Now(list_category)),
    Subcommand("DELUSER", 1..=MANY, &[Admin, Audit("ACL DELUSER")], Async(|it| Box::pin(delete_users(it)))),
    Subcommand("DRYRUN", 2..=MANY, &[Admin], Now(dry_run)),
    Subcommand("GENPASS", 0..=1, &[], Now(generate_password)),
    Subcommand("GETUSER", 1..=1, &[Admin], Now(get_user)),
    Subcommand("LIST", 0..=0, &[Admin], Now(list_users)),
    Subcommand("LOG", 0..=1, &[Admin, Audit("ACL LOG RESET")], Now(log)),
    // Each change is on disk before it is answered.
    Subcommand("SAVE", 0..=0, &[Admin], Now(|_| Ok(Output::Done))),
    Subcommand("SETUSER", 1..=MANY, &[Admin, Audit("ACL SETUSER")], Async(|it| Box::pin(set_user(it)))),
    Subcommand("USERS", 0..=0, &[Admin], Now(|it| Ok(list(known(&it.session.port)?.users.keys())))),
    Subcommand("WHOAMI", 0..=0, &[], Now(who_am_i)),
];

fn list(texts: impl IntoIterator<Item: AsRef<str>>) -> Output {
    Output::List(texts.into_iter().map(|it| text(it.as_ref())).collect())
}

fn who_am_i(it: Invocation<'_>) -> HandlerResult {
    Ok(it.session.login.actor.user.as_deref().map_or(Output::Nil, text))
}

fn list_category(Invocation { table, args, .. }: Invocation<'_>) -> HandlerResult {
    let [asked] = args else { return Ok(list(groups(table))) };
    let group = format!("@{}", asked.to_ascii_lowercase().escape_ascii());
    let named = table.permissions().filter(|it| it.is_named_by(&group));
    let names: Vec<_> = named.map(|it| it.name.to_ascii_lowercase()).collect();
    if names.is_empty() {
        return Err(format!("Unknown category '{}'", echoed(asked)).into());
    }
    Ok(list(names))
}

fn generate_password(it: Invocation<'_>) -> HandlerResult {
    let bits = Some(number(it.args, 256)?).filter(|bits| (1..=4_096).contains(bits));
    let bits = bits.ok_or("ACL GENPASS argument must be the number of bits for the output password, a positive number up to 4096")?;
    let digits = secret::random::<512>().map(|byte| format!("{byte:02x}")).concat();
    Ok(text(&digits[..bits.div_ceil(4)]))
}

fn list_users(it: Invocation<'_>) -> HandlerResult {
    let users = known(&it.session.port)?;
    Ok(list(users.users.keys().map(|name| describe(&users, name))))
}

fn get_user(it: Invocation<'_>) -> HandlerResult {
    let users = known(&it.session.port)?;
    let user = users.users.get(&*String::from_utf8_lossy(&it.args[0]));
    Ok(user.map_or(Output::Nil, |user| shown(&users, user)))
}

fn log(it: Invocation<'_>) -> HandlerResult {
    let (audit, now_ms) = (&it.session.port.gate.audit, it.session.port.node.wall_ms());
    if it.args.first().is_some_and(|arg| is_word(arg, "RESET")) {
        audit.forget_recent();
        return Ok(Output::Done);
    }
    let recent = audit.recent();
    Ok(Output::List(
        recent.iter().take(number(it.args, 10)?).map(|it| logged(it, now_ms)).collect(),
    ))
}

/// Says whether a user may run a command.
fn dry_run(Invocation { session, table, args, .. }: Invocation<'_>) -> HandlerResult {
    let (users, name, command) = (known(&session.port)?, &args[0], &args[1..]);
    let not_found =
        |what, word: &[u8]| Failure::from(format!("{what} '{}' not found", echoed(word)));
    let user = users.users.get(&*String::from_utf8_lossy(name));
    let user = user.ok_or_else(|| not_found("User", name))?;
    table
        .permissions()
        .find(|it| command[0].eq_ignore_ascii_case(it.name.as_bytes()))
        .ok_or_else(|| not_found("Command", &command[0]))?;
    let rights = users.rights(user);
    Ok(match table.check(&rights, command) {
        Err(denied) if !rights.is_admin() => text(&denied.to_string()),
        Ok(()) | Err(_) => Output::Done,
    })
}

/// Returns the first word as a number, if there is one. A negative one counts as 0.
fn number(words: &[Bytes], default: usize) -> Result<usize, Failure> {
    let Some(word) = words.first() else { return Ok(default) };
    Ok(usize::try_from(integer(word).ok_or(NOT_AN_INTEGER)?).unwrap_or(0))
}

fn groups(table: CommandTable) -> BTreeSet<&'static str> {
    table.permissions().map(|it| it.category.name()).chain(["read", "write", "dangerous"]).collect()
}

/// Returns the users that this node knows, `default` among them.
fn known(port: &Port) -> Result<Users, Failure> {
    let users =
        port.node.users().map_err(|why| Failure::new(FailureKind::Loading, why.to_string()))?;
    let mut users = Users::clone(&users);
    let own = Grant { is_admin: true, ..Grant::default() }.into();
    users.users.insert(DEFAULT_USER.to_owned(), User { is_enabled: true, own, ..User::default() });
    Ok(users)
}

async fn set_user(Invocation { session, table, args, .. }: Invocation<'_>) -> HandlerResult {
    let (port, name, rules) = (&session.port, &args[0], &args[1..]);
    // Report the rule's position, not its text: it may be a password missing its `>`.
    let parsed = rules.iter().zip(1..).map(|(rule, place)| {
        parse(table, rule).map_err(|why| format!("Error in ACL SETUSER modifier {place}: {why}"))
    });
    let (name, edits) = (&*String::from_utf8_lossy(name), parsed.collect::<Result<_, _>>()?);
    let edit = Edit::SetUser { name, starts_enabled: false, edits };
    let deadline = Instant::now() + limits::WRITE_TIMEOUT_DEFAULT;
    let edited = port.gate.edit(&session.login.node, &edit, deadline).await;
    edited.map(|_| Output::Done).map_err(|error| failure(port, &error))
}

async fn delete_users(it: Invocation<'_>) -> HandlerResult {
    let (port, login) = (&it.session.port, &it.session.login);
    let mut deleted = 0;
    for name in it.args {
        let (name, deadline) =
            (String::from_utf8_lossy(name), Instant::now() + limits::WRITE_TIMEOUT_DEFAULT);
        match port.gate.edit(&login.node, &Edit::DeleteUser(&name), deadline).await {
            Ok(_) => deleted += 1,
            Err(EditError::NotFound(..)) => {}
            Err(error) if deleted == 0 => return Err(failure(port, &error)),
            Err(error) => {
                let why = format!("{deleted} users are deleted, then: {error}");
                return Err(Failure::new(FailureKind::OutcomeUnknown, why));
            }
        }
    }
    Ok(Output::Integer(deleted))
}

fn failure(port: &Port, error: &EditError) -> Failure {
    match error {
        EditError::Request(error) => port.failure(error, None, true),
        EditError::Invalid(_) | EditError::NotFound(..) | EditError::InUse(_) => {
            error.to_string().into()
        }
    }
}

fn parse(table: CommandTable, rule: &Bytes) -> Result<UserEdit, EditError> {
    let invalid = |why: &str| Err(EditError::Invalid(why.to_owned()));
    let rule = match (rule.first(), str::from_utf8(rule)) {
        (Some(b'>'), _) => return Ok(UserEdit::AddPassword(rule.slice(1..))),
        (Some(b'<'), _) => return Ok(UserEdit::RemovePassword(rule.slice(1..))),
        (Some(b'#' | b'!'), _) => {
            return invalid("passwords are hashed by Argon2id: give them as >password");
        }
        (Some(b'('), _) => {
            return invalid("there are no selectors: give the user roles, by `steadfast user set`");
        }
        (Some(b'+' | b'-'), Ok(rule)) => return commands(table, rule),
        (Some(b'&'), Ok(rule)) => return channels(&rule[1..]),
        (_, Ok(rule)) => rule,
        (_, Err(_)) => return invalid("it is not UTF-8"),
    };
    if let Some((how, pattern)) = rule.split_once('~') {
        return match how.to_ascii_uppercase().as_str() {
            "" | "%RW" | "%WR" => keys(pattern, true),
            "%R" => keys(pattern, false),
            "%W" => invalid("who may write a key may read it: use ~pattern"),
            _ => invalid("Syntax error"),
        };
    }
    match rule.to_ascii_lowercase().as_str() {
        "on" => Ok(UserEdit::Enable(true)),
        "off" => Ok(UserEdit::Enable(false)),
        "reset" => Ok(UserEdit::Reset),
        "resetpass" => Ok(UserEdit::ClearPasswords),
        "nopass" => invalid("every user needs a password or a token"),
        "allkeys" => keys("*", true),
        "allchannels" => channels("*"),
        "allcommands" => commands(table, "+@all"),
        "nocommands" => commands(table, "-@all"),
        "resetkeys" => {
            Ok(own(|it| (it.is_admin, it.read, it.write, it.watch) = Default::default()))
        }
        "resetchannels" => Ok(own(|it| (it.is_admin, it.channels) = Default::default())),
        "clearselectors" => Ok(UserEdit::Roles(BTreeSet::new())),
        // RESTORE payloads are always checked.
        "sanitize-payload" | "skip-sanitize-payload" => Ok(own(|_| {})),
        _ => invalid("Syntax error"),
    }
}

fn own(change: impl Fn(&mut Grant) + Send + Sync + 'static) -> UserEdit {
    UserEdit::Own(Box::new(change))
}

/// Puts an item last in a list, once.
fn add(list: &mut Vec<String>, item: &str) {
    list.retain(|other| other != item);
    list.push(item.to_owned());
}

fn keys(pattern: &str, writes: bool) -> Result<UserEdit, EditError> {
    let prefix = prefix_of(pattern)?;
    Ok(own(move |grant| {
        add(if writes { &mut grant.write } else { &mut grant.read }, &prefix);
        add(&mut grant.watch, &prefix);
    }))
}

fn channels(pattern: &str) -> Result<UserEdit, EditError> {
    let prefix = prefix_of(pattern)?;
    Ok(own(move |grant| add(&mut grant.channels, &prefix)))
}

fn commands(table: CommandTable, rule: &str) -> Result<UserEdit, EditError> {
    if rule.eq_ignore_ascii_case("+@admin") {
        return Ok(own(|grant| grant.is_admin = true));
    }
    let rule = command_rule(table, rule)?;
    Ok(own(move |grant| {
        // Rules do not restrict administrators, so removing a command revokes that status.
        grant.is_admin &= rule.starts_with('+');
        if rule.ends_with("@all") {
            grant.commands.clear();
        }
        add(&mut grant.commands, &rule);
    }))
}

fn prefix_of(pattern: &str) -> Result<String, EditError> {
    if !pattern.ends_with('*') || pattern.contains(['?', '[', '\\']) {
        return Err(EditError::Invalid(
            "rights go by prefixes: a pattern is a text and one star, as in app:*".to_owned(),
        ));
    }
    edit::prefix(pattern)
}

/// Returns the stored form of a command rule, if it is valid. No sign means allow.
pub(super) fn command_rule(table: CommandTable, rule: &str) -> Result<String, EditError> {
    let sign = if rule.starts_with('-') { '-' } else { '+' };
    let name = rule.strip_prefix(sign).unwrap_or(rule).to_ascii_lowercase();
    let needs: BTreeSet<Need> = match name.split_once('|') {
        Some((command, subcommand)) => fixed_need(table, command, subcommand).into_iter().collect(),
        None => table.permissions().filter(|it| it.is_named_by(&name)).map(|it| it.need).collect(),
    };
    let why = match (sign, needs.first(), needs.last()) {
        (_, None, _) => {
            let groups: Vec<_> = groups(table).into_iter().collect();
            format!(
                "Unknown command or category name in ACL; there are @all, @{}",
                groups.join(", @")
            )
        }
        ('+', Some(Need::Admin), _) => {
            format!("{name} is for administrators: +@admin, or a role with --admin, makes one")
        }
        ('-', _, Some(Need::Login)) if ["acl", "client", "config"].contains(&&*name) => format!(
            "only administrators change anything by {name}, and every user may run the rest of it"
        ),
        ('-', _, Some(Need::Nothing | Need::Login)) => format!("every user may run {name}"),
        _ => return Ok(format!("{sign}{name}")),
    };
    Err(EditError::Invalid(why))
}

/// Returns what a subcommand needs, if it is one that no rule can change.
fn fixed_need(table: CommandTable, command: &str, subcommand: &str) -> Option<Need> {
    let command = table.named(command.as_bytes())?;
    command.subcommand_names().find(|it| it.eq_ignore_ascii_case(subcommand))?;
    let need = command.permission(subcommand.as_bytes()).need;
    matches!(need, Need::Login | Need::Admin).then_some(need)
}

/// Returns the keys, channels and commands of a grant, as rules.
fn rules(grant: &Grant) -> [String; 3] {
    if grant.is_admin {
        return ["~*", "&*", "+@all +@admin"].map(str::to_owned);
    }
    let marked =
        |mark, list: &[String]| list.iter().map(|it| format!("{mark}{it}*")).collect::<Vec<_>>();
    let keys = [marked("~", &grant.write), marked("%R~", &grant.read)].concat();
    let mut commands = grant.commands.clone();
    if !commands.first().is_some_and(|rule| rule.ends_with("@all")) {
        commands.insert(0, "-@all".to_owned());
    }
    [keys, marked("&", &grant.channels), commands].map(|rules| rules.join(" "))
}

/// Describes a user as `ACL LIST` does, without secrets. Its roles show as selectors.
fn describe(users: &Users, name: &str) -> String {
    let user = &users.users[name];
    let joined = |grant: &Grant| {
        rules(grant).into_iter().filter(|it| !it.is_empty()).collect::<Vec<_>>().join(" ")
    };
    let roles: String =
        user.roles.iter().map(|role| format!(" ({})", joined(&users.roles[role]))).collect();
    format!("user {name} {} {}{roles}", switch(user), joined(&user.own))
}

fn switch(user: &User) -> &'static str {
    if user.is_enabled { "on" } else { "off" }
}

/// Describes a user as `ACL GETUSER` does.
fn shown(users: &Users, user: &User) -> Output {
    let selectors = user.roles.iter().map(|role| {
        let [keys, channels, commands] = rules(&users.roles[role]).map(|it| text(&it));
        map([("commands", commands), ("keys", keys), ("channels", channels)])
    });
    let [keys, channels, commands] = rules(&user.own).map(|it| text(&it));
    map([
        ("flags", Output::List(vec![text(switch(user))])),
        ("passwords", Output::List(vec![text("argon2id"); user.passwords.len()])),
        ("commands", commands),
        ("keys", keys),
        ("channels", channels),
        ("selectors", Output::List(selectors.collect())),
    ])
}

/// Describes a refusal as `ACL LOG` does.
fn logged(refused: &Refused, now_ms: u64) -> Output {
    let age_ms = now_ms.saturating_sub(refused.time_ms);
    map([
        ("count", count(1)),
        ("reason", text(refused.reason)),
        ("context", text("toplevel")),
        ("object", text(refused.action)),
        ("username", text(refused.actor.user.as_deref().unwrap_or_default())),
        ("age-seconds", Output::Number(format!("{}.{:03}", age_ms / 1_000, age_ms % 1_000))),
        ("client-info", text(&format!("addr={}", refused.actor.source))),
    ])
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::resp::commands::COMMANDS;

    fn grant_of<'a>(rules: impl Iterator<Item = &'a str>) -> Grant {
        let mut grant = Grant::default();
        for rule in rules {
            if let Ok(UserEdit::Own(change)) = parse(COMMANDS, &Bytes::from(rule.to_owned())) {
                change(&mut grant);
            }
        }
        grant
    }

    #[test]
    fn rules_that_would_grant_more_than_they_say_are_refused() {
        for rule in [
            "~app",
            "~a*b*",
            "~a?*",
            "%W~a*",
            "&news",
            "nopass",
            "-info",
            "-@slow",
            "-config|get",
            "(~a*)",
            "~",
            "",
        ] {
            assert!(parse(COMMANDS, &Bytes::from(rule)).is_err(), "{rule}");
        }
        for less in ["-flushall", "resetkeys", "resetchannels"] {
            assert!(!grant_of(["+@admin", less].into_iter()).is_admin, "{less}");
        }
        assert!(!grant_of("~* &* +@all".split(' ')).is_admin);
    }

    #[test]
    fn random_rules_are_listed_as_rules_that_mean_the_same() {
        const PARTS: [&str; 16] = [
            "+",
            "-",
            "~",
            "%R~",
            "&",
            "",
            "@all",
            "@read",
            "@admin",
            "get",
            "a*",
            "*",
            "|",
            "\u{e9}",
            "client",
            "resetkeys",
        ];
        let mut random = StdRng::seed_from_u64(1);
        for _ in 0..500 {
            let mut part = |among| PARTS[random.random_range(0..among)];
            let typed: Vec<_> = (0..12)
                .map(|n| [part(6), part(16), if n < 4 { part(16) } else { "" }].concat())
                .collect();
            let listed = rules(&grant_of(typed.iter().map(String::as_str)));
            assert_eq!(rules(&grant_of(listed.join(" ").split(' '))), listed, "{typed:?}");
        }
    }
}

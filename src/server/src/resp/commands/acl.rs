//! `ACL`: the cluster's users, in Redis's format.
//!
//! A rule that cannot be honoured exactly is refused, so no user ever gets more than its rules say.

use std::collections::BTreeSet;

use bytes::Bytes;
use steadfast_state::commands::CommandSpec;
use steadfast_state::commands::args::{NOT_AN_INTEGER, parse_integer, truncate_for_error};
use steadfast_state::commands::glob::literal_prefix;
use steadfast_state::commands::key::keyspace::KeyspaceCommand;
use steadfast_state::commands::key::rename::parse_swapped;
use steadfast_state::entry::access::{RolePermissions, UserDirectory, UserRecord, UserRights};
use steadfast_state::entry::call::RedisReply;
use steadfast_state::failure::{Failure, FailureKind};
use steadfast_state::permissions::{AccessDenied, CommandPermission, ImpliedPermission, RequiredAccess};

use crate::access::audit::DenialRecord;
use crate::access::edit::{self, AclChange, AclChangeError, AclUserEdit};
use crate::access::{DEFAULT_USER, secret};
use crate::resp::clients::PLACEHOLDER_FIELDS;
use crate::resp::command::ConnectionCommandFlag::{Admin, Audit};
use crate::resp::command::ConnectionCommandHandler::{Async, Immediate};
use crate::resp::command::{
    ConnectionCommandContext, ConnectionCommandTable, RedisSubcommandSpec, RespHandlerResult, UNLIMITED_ARGS,
    is_keyword,
};
use crate::resp::port::RedisPortState;
use crate::resp::reply::{count_reply, map_reply, request_error_reply, text_reply};
use crate::resp::session::RedisSession;
use crate::resp::tracking::visibility::check_prefixes;

#[rustfmt::skip]
pub(super) const SUBCOMMANDS: &[RedisSubcommandSpec] = &[
    RedisSubcommandSpec("CAT", 0..=1, &[], Immediate(acl_cat)),
    RedisSubcommandSpec("DELUSER", 1..=UNLIMITED_ARGS, &[Admin, Audit("ACL DELUSER")], Async(|it| Box::pin(delete_users(it)))),
    RedisSubcommandSpec("DRYRUN", 2..=UNLIMITED_ARGS, &[Admin], Immediate(acl_dryrun)),
    RedisSubcommandSpec("GENPASS", 0..=1, &[], Immediate(generate_password)),
    RedisSubcommandSpec("GETUSER", 1..=1, &[Admin], Immediate(get_user)),
    RedisSubcommandSpec("LIST", 0..=0, &[Admin], Immediate(list_users)),
    RedisSubcommandSpec("LOG", 0..=1, &[Admin, Audit("ACL LOG RESET")], Immediate(acl_log)),
    // Each change is on disk before it is answered.
    RedisSubcommandSpec("SAVE", 0..=0, &[Admin], Immediate(|_| Ok(RedisReply::Done))),
    RedisSubcommandSpec("SETUSER", 1..=UNLIMITED_ARGS, &[Admin, Audit("ACL SETUSER")], Async(|it| Box::pin(set_user(it)))),
    RedisSubcommandSpec("USERS", 0..=0, &[Admin], Immediate(|it| Ok(text_list_reply(users_including_default(&it.session.port)?.users.keys())))),
    RedisSubcommandSpec("WHOAMI", 0..=0, &[], Immediate(acl_whoami)),
];

fn text_list_reply(texts: impl IntoIterator<Item: AsRef<str>>) -> RedisReply {
    RedisReply::List(texts.into_iter().map(|it| text_reply(it.as_ref())).collect())
}

fn acl_whoami(it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    Ok(it.session.login.actor.user.as_deref().map_or(RedisReply::Nil, text_reply))
}

fn acl_cat(ConnectionCommandContext { table, args, .. }: ConnectionCommandContext<'_>) -> RespHandlerResult {
    let [asked] = args else { return Ok(text_list_reply(acl_category_names(table))) };
    let group = format!("@{}", asked.to_ascii_lowercase().escape_ascii());
    let named = table.permissions().filter(|it| it.matches_rule(&group));
    let names: Vec<_> = named.map(|it| it.name.to_ascii_lowercase()).collect();
    if names.is_empty() {
        return Err(format!("Unknown category '{}'", truncate_for_error(asked)).into());
    }
    Ok(text_list_reply(names))
}

fn generate_password(it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    let bits = Some(parse_optional_count(it.args, 256)?).filter(|bits| (1..=4_096).contains(bits));
    let bits = bits.ok_or(
        "ACL GENPASS argument must be the number of bits for the output password, a positive number up to 4096",
    )?;
    let digits = secret::random_bytes::<512>().map(|byte| format!("{byte:02x}")).concat();
    Ok(text_reply(&digits[..bits.div_ceil(4)]))
}

fn list_users(it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    let users = users_including_default(&it.session.port)?;
    Ok(text_list_reply(users.users.keys().map(|name| format_acl_list_line(&users, name))))
}

fn get_user(it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    let users = users_including_default(&it.session.port)?;
    let user = users.users.get(&*String::from_utf8_lossy(&it.args[0]));
    Ok(user.map_or(RedisReply::Nil, |user| getuser_reply(&users, user)))
}

fn acl_log(it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    let audit = &it.session.port.authenticator.audit;
    let now_ms = it.session.port.node.wall_ms();
    if it.args.first().is_some_and(|arg| is_keyword(arg, "RESET")) {
        audit.clear_recent_denials();
        return Ok(RedisReply::Done);
    }
    let recent = audit.recent_denials();
    Ok(RedisReply::List(
        recent.iter().take(parse_optional_count(it.args, 10)?).map(|it| acl_log_entry(it, now_ms)).collect(),
    ))
}

/// Says whether a user may run a command, in the database of this connection.
fn acl_dryrun(
    ConnectionCommandContext { session, table, args, .. }: ConnectionCommandContext<'_>,
) -> RespHandlerResult {
    let users = users_including_default(&session.port)?;
    let name = &args[0];
    let command = &args[1..];
    let not_found = |what, arg: &[u8]| Failure::from(format!("{what} '{}' not found", truncate_for_error(arg)));
    let user = users.users.get(&*String::from_utf8_lossy(name));
    let user = user.ok_or_else(|| not_found("User", name))?;
    table
        .permissions()
        .find(|it| command[0].eq_ignore_ascii_case(it.name.as_bytes()))
        .ok_or_else(|| not_found("Command", &command[0]))?;
    let rights = users.rights_of(user);
    let admitted = table.check_rights(&rights.in_db(session.db), command);
    Ok(match admitted.and_then(|()| check_rights_of_run(session, &rights, command)) {
        Err(denied) if !rights.is_admin() => text_reply(&denied.to_string()),
        Ok(()) | Err(_) => RedisReply::Done,
    })
}

/// Makes the checks that a command meets only when it runs. `acl_dryrun_denies_what_a_run_denies` keeps them alike.
fn check_rights_of_run(session: &RedisSession, rights: &UserRights, words: &[Bytes]) -> Result<(), AccessDenied> {
    let (name, args) = (words[0].to_ascii_uppercase(), &words[1..]);
    let in_db = rights.in_db(session.db);
    let check_listing = |prefix: &[u8]| in_db.permitted_subprefixes(&CommandPermission::SCAN, prefix).map(drop);
    let may_write_all = |db| rights.in_db(db).has_prefix_for(RequiredAccess::Write, b"");
    match (name.as_slice(), args) {
        (b"LOCK", [lock, ..]) => rights.check_access(&CommandPermission::LOCK, [&lock[..]]),
        (b"LOCKINFO", [lock, ..]) => rights.check_access(&CommandPermission::LOCKINFO, [&lock[..]]),
        (b"FENCE", [lock, ..]) => rights.check_access(&CommandPermission::FENCE, [&lock[..]]),
        (b"UNLOCK", [lock, ..]) => rights.check_implied(&ImpliedPermission::UNLOCK, lock),
        (b"LOCKVALUE", [lock, ..]) => rights.check_implied(&ImpliedPermission::LOCKVALUE, lock),
        (b"LOCKLIST", _) => {
            let prefix: Bytes = prefix_options(args).pop().unwrap_or_default();
            rights.check_implied(&ImpliedPermission::LOCKLIST, &prefix)
        }
        (b"SETSEQ", [prefix, ..]) => in_db.check_implied(&ImpliedPermission::SETSEQ, prefix),
        (b"SESSION", [action, ..]) if is_keyword(action, "OPEN") && !rights.may_write_some_key() => {
            Err(AccessDenied::Command("SESSION"))
        }
        (b"KEYS", [pattern]) => check_listing(literal_prefix(pattern)),
        (b"SCAN", _) => KeyspaceCommand::Scan.check_rights(rights, session.db, args),
        (b"RANDOMKEY", _) => KeyspaceCommand::RandomKey.check_rights(rights, session.db, args),
        (b"CLUSTER", [action, ..]) if is_keyword(action, "COUNTKEYSINSLOT") || is_keyword(action, "GETKEYSINSLOT") => {
            check_listing(b"")
        }
        (b"SWAPDB", [one, other]) => {
            let is_allowed = parse_swapped([one, other]).into_iter().flatten().all(may_write_all);
            if is_allowed { Ok(()) } else { Err(AccessDenied::Key("SWAPDB")) }
        }
        (b"CLIENT", [action, state, options @ ..])
            if is_keyword(action, "TRACKING")
                && is_keyword(state, "ON")
                && options.iter().any(|it| is_keyword(it, "BCAST")) =>
        {
            check_prefixes(rights, &prefix_options(options))
        }
        // Parsing would cache the script.
        (b"EVAL" | b"EVAL_RO", _) => Ok(()),
        // Parsing rewrites some operations into others.
        _ => match session.port.node.commands().parse_call(session.db, &name, args.to_vec()) {
            Ok(call) => rights.check_call(&call),
            Err(_) => Ok(()),
        },
    }
}

/// Returns the values of the options `PREFIX`, or else the empty prefix.
fn prefix_options(options: &[Bytes]) -> Vec<Bytes> {
    let (mut options, mut prefixes) = (options.iter(), Vec::new());
    while options.any(|option| is_keyword(option, "PREFIX")) {
        prefixes.extend(options.next().cloned());
    }
    if prefixes.is_empty() { vec![Bytes::new()] } else { prefixes }
}

/// Returns the first argument as a number, if there is one. A negative one counts as 0.
fn parse_optional_count(args: &[Bytes], default: usize) -> Result<usize, Failure> {
    let Some(arg) = args.first() else { return Ok(default) };
    Ok(usize::try_from(parse_integer(arg).ok_or(NOT_AN_INTEGER)?).unwrap_or(0))
}

fn acl_category_names(table: ConnectionCommandTable) -> BTreeSet<&'static str> {
    table.permissions().map(|it| it.category.name()).chain(["read", "write", "dangerous"]).collect()
}

/// Returns the users that this node knows, `default` among them.
fn users_including_default(port: &RedisPortState) -> Result<UserDirectory, Failure> {
    let users = port.node.settings().users().map_err(|why| Failure::new(FailureKind::Loading, why.to_string()))?;
    let mut users = UserDirectory::clone(&users);
    let direct_grant = RolePermissions { is_admin: true, ..RolePermissions::default() }.into();
    let of_cluster_token = UserRecord { is_enabled: true, direct_grant, ..UserRecord::default() };
    users.users.entry(DEFAULT_USER.to_owned()).or_insert(of_cluster_token);
    Ok(users)
}

async fn set_user(
    ConnectionCommandContext { session, table, args, .. }: ConnectionCommandContext<'_>,
) -> RespHandlerResult {
    let (port, name, rules) = (&session.port, &args[0], &args[1..]);
    let edits = parse_rules(table, rules).map_err(|error| edit_error_to_failure(&error))?;
    let name = &*String::from_utf8_lossy(name);
    if name == DEFAULT_USER {
        check_demands_logins(port)?;
    }
    let edit = AclChange::SetUser { name, starts_enabled: false, edits };
    let deadline = port.deadline();
    let edited = port.authenticator.change_acl(&session.login.node, &edit, deadline).await;
    edited.map(|_| RedisReply::Done).map_err(|error| edit_error_to_failure(&error))
}

/// In Redis, a change of `default` closes the server to clients without a login. Here it would only seem to.
fn check_demands_logins(port: &RedisPortState) -> Result<(), Failure> {
    if port.node.token().is_set() {
        return Ok(());
    }
    Err("the user `default` protects nothing while the nodes have no --token-file".into())
}

pub(super) fn parse_rules(table: ConnectionCommandTable, rules: &[Bytes]) -> Result<Vec<AclUserEdit>, AclChangeError> {
    // Report the rule's position, not its text: it may be a password missing its `>`.
    let parsed = rules.iter().zip(1..).map(|(rule, place)| {
        let invalid = |why| AclChangeError::Invalid(format!("Error in ACL SETUSER modifier {place}: {why}"));
        parse_setuser_modifier(table, rule).map_err(invalid)
    });
    parsed.collect()
}

/// Does what `requirepass` does in Redis. A new user `default` gets all keys, channels and commands, but is no administrator.
pub(super) async fn require_password(
    session: &RedisSession,
    table: ConnectionCommandTable,
    password: &Bytes,
) -> Result<(), Failure> {
    let (port, deadline) = (&session.port, session.port.deadline());
    let users = port.node.settings().users_linearizable(deadline).await.map_err(|it| request_error_reply(&it))?;
    let rules = match users.users.contains_key(DEFAULT_USER) {
        true => &["resetpass"][..],
        false if password.is_empty() => return Ok(()),
        false => &["on", "allkeys", "allchannels", "allcommands"],
    };
    if !password.is_empty() {
        check_demands_logins(port)?;
    }
    let mut edits =
        parse_rules(table, &Vec::from_iter(rules.iter().copied().map(Bytes::from))).expect("they are valid");
    edits.extend((!password.is_empty()).then(|| AclUserEdit::AddPassword(password.clone())));
    let edit = AclChange::SetUser { name: DEFAULT_USER, starts_enabled: false, edits };
    let edited = port.authenticator.change_acl(&session.login.node, &edit, deadline).await;
    edited.map(drop).map_err(|error| edit_error_to_failure(&error))
}

async fn delete_users(it: ConnectionCommandContext<'_>) -> RespHandlerResult {
    let (port, login) = (&it.session.port, &it.session.login);
    if it.args.iter().any(|name| name == DEFAULT_USER.as_bytes()) {
        return Err("the user `default` cannot be deleted: its password is the nodes' --token-file".into());
    }
    // The caller goes last, because a deleted user may delete no more.
    let caller = login.actor.user.as_deref().map(str::as_bytes);
    let (own, mut names): (Vec<&Bytes>, Vec<&Bytes>) = it.args.iter().partition(|name| caller == Some(&name[..]));
    names.extend(own.first().copied());
    let mut deleted = 0;
    for name in names {
        let (name, deadline) = (String::from_utf8_lossy(name), port.deadline());
        match port.authenticator.change_acl(&login.node, &AclChange::DeleteUser(&name), deadline).await {
            Ok(_) => deleted += 1,
            Err(AclChangeError::NotFound(..)) => {}
            Err(error) if deleted == 0 => return Err(edit_error_to_failure(&error)),
            Err(error) => {
                let why = format!("{deleted} users are deleted, then: {error}");
                return Err(Failure::new(FailureKind::OutcomeUnknown, why));
            }
        }
    }
    Ok(RedisReply::Integer(deleted))
}

fn edit_error_to_failure(error: &AclChangeError) -> Failure {
    match error {
        AclChangeError::Request(error) => request_error_reply(error),
        AclChangeError::Invalid(_) | AclChangeError::NotFound(..) | AclChangeError::InUse(_) => {
            error.to_string().into()
        }
    }
}

fn parse_setuser_modifier(table: ConnectionCommandTable, rule: &Bytes) -> Result<AclUserEdit, AclChangeError> {
    let invalid = |why: &str| Err(AclChangeError::Invalid(why.to_owned()));
    let rule = match (rule.first(), str::from_utf8(rule)) {
        (Some(b'>'), _) => return Ok(AclUserEdit::AddPassword(rule.slice(1..))),
        (Some(b'<'), _) => return Ok(AclUserEdit::RemovePassword(rule.slice(1..))),
        (Some(sign @ (b'#' | b'!')), _) => {
            let Some(digest) = secret::parse_digest(&rule[1..]) else {
                return invalid(
                    "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters",
                );
            };
            return Ok(if *sign == b'#' { AclUserEdit::AddDigest(digest) } else { AclUserEdit::RemoveDigest(digest) });
        }
        (Some(b'('), _) => {
            return invalid("there are no selectors: give the user roles, by `steadfast user set`");
        }
        (Some(b'+' | b'-'), Ok(rule)) => return parse_command_rule_edit(table, rule),
        (Some(b'&'), Ok(rule)) => return parse_channel_rule(&rule[1..]),
        (_, Ok(rule)) => rule,
        (_, Err(_)) => return invalid("it is not UTF-8"),
    };
    if let Some((how, pattern)) = rule.split_once('~') {
        return match how.to_ascii_uppercase().as_str() {
            "" | "%RW" | "%WR" => parse_key_rule(pattern, true),
            "%R" => parse_key_rule(pattern, false),
            "%W" => invalid("who may write a key may read it: use ~pattern"),
            _ => invalid("Syntax error"),
        };
    }
    match rule.to_ascii_lowercase().as_str() {
        "on" => Ok(AclUserEdit::Enable(true)),
        "off" => Ok(AclUserEdit::Enable(false)),
        "reset" => Ok(AclUserEdit::Reset),
        "resetpass" => Ok(AclUserEdit::ClearPasswords),
        "nopass" => invalid("every user needs a password or a token"),
        "allkeys" => parse_key_rule("*", true),
        "allchannels" => parse_channel_rule("*"),
        "allcommands" => parse_command_rule_edit(table, "+@all"),
        "nocommands" => parse_command_rule_edit(table, "-@all"),
        "resetkeys" => Ok(grant_change(|it| (it.is_admin, it.read, it.write, it.watch) = Default::default())),
        "resetchannels" => Ok(grant_change(|it| (it.is_admin, it.channels) = Default::default())),
        "clearselectors" => Ok(AclUserEdit::Roles(BTreeSet::new())),
        // RESTORE payloads are always checked.
        "sanitize-payload" | "skip-sanitize-payload" => Ok(grant_change(|_| {})),
        _ => invalid("Syntax error"),
    }
}

fn grant_change(change: impl Fn(&mut RolePermissions) + Send + Sync + 'static) -> AclUserEdit {
    AclUserEdit::EditGrant(Box::new(change))
}

/// Puts an item last in a list, once.
fn move_or_push_to_end(list: &mut Vec<String>, item: &str) {
    list.retain(|other| other != item);
    list.push(item.to_owned());
}

fn parse_key_rule(pattern: &str, writes: bool) -> Result<AclUserEdit, AclChangeError> {
    let prefix = pattern_to_prefix(pattern)?;
    Ok(grant_change(move |grant| {
        move_or_push_to_end(if writes { &mut grant.write } else { &mut grant.read }, &prefix);
        move_or_push_to_end(&mut grant.watch, &prefix);
    }))
}

fn parse_channel_rule(pattern: &str) -> Result<AclUserEdit, AclChangeError> {
    let prefix = pattern_to_prefix(pattern)?;
    Ok(grant_change(move |grant| move_or_push_to_end(&mut grant.channels, &prefix)))
}

fn parse_command_rule_edit(table: ConnectionCommandTable, rule: &str) -> Result<AclUserEdit, AclChangeError> {
    if rule.eq_ignore_ascii_case("+@admin") {
        return Ok(grant_change(|grant| grant.is_admin = true));
    }
    if is_missing_command(table, &rule[1..]) {
        return Ok(grant_change(|_| {}));
    }
    let rule = normalize_command_rule(table, rule)?;
    Ok(grant_change(move |grant| {
        // Rules do not restrict administrators, so removing a command revokes that status.
        grant.is_admin &= rule.starts_with('+');
        if rule.ends_with("@all") {
            grant.commands.clear();
        }
        move_or_push_to_end(&mut grant.commands, &rule);
    }))
}

fn pattern_to_prefix(pattern: &str) -> Result<String, AclChangeError> {
    if !pattern.ends_with('*') || pattern.contains(['?', '[', '\\']) {
        return Err(AclChangeError::Invalid(
            "rights go by prefixes: a pattern is a text and one star, as in app:*".to_owned(),
        ));
    }
    edit::parse_acl_prefix_pattern(pattern)
}

/// Returns the stored form of a command rule, if it is valid. No sign means allow.
pub(super) fn normalize_command_rule(table: ConnectionCommandTable, rule: &str) -> Result<String, AclChangeError> {
    let sign = if rule.starts_with('-') { '-' } else { '+' };
    let name = rule.strip_prefix(sign).unwrap_or(rule).to_ascii_lowercase();
    let needs: BTreeSet<RequiredAccess> = match name.split_once('|') {
        Some((command, subcommand)) => access_of_subcommand(table, command, subcommand).into_iter().collect(),
        None => table.permissions().filter(|it| it.matches_rule(&name)).map(|it| it.access).collect(),
    };
    let why = match (sign, needs.first(), needs.last()) {
        (_, None, _) if is_missing_command(table, &name) => return Ok(format!("{sign}{name}")),
        (_, None, _) => {
            let groups: Vec<_> = acl_category_names(table).into_iter().collect();
            format!("Unknown command or category name in ACL; there are @all, @{}", groups.join(", @"))
        }
        ('+', Some(RequiredAccess::Admin), _) => {
            format!("{name} is for administrators: +@admin, or a role with --admin, makes one")
        }
        ('-', _, Some(RequiredAccess::Login)) if ["acl", "client", "config"].contains(&&*name) => {
            format!("only administrators change anything by {name}, and every user may run the rest of it")
        }
        // `SELECT` still succeeds, but the role then applies only in database 0.
        ('-', _, Some(RequiredAccess::Nothing | RequiredAccess::Login)) if name != "select" => {
            format!("every user may run {name}")
        }
        _ => return Ok(format!("{sign}{name}")),
    };
    Err(AclChangeError::Invalid(why))
}

/// Returns the access that a subcommand requires, if there is such a subcommand.
fn access_of_subcommand(table: ConnectionCommandTable, command: &str, subcommand: &str) -> Option<RequiredAccess> {
    let permission = match CommandSpec::by_name(command.as_bytes()).filter(|(_, it)| it.has_subcommands()) {
        Some((number, _)) => CommandPermission::for_call(number, &[Bytes::copy_from_slice(subcommand.as_bytes())]),
        None => {
            let command = table.find_by_name(command.as_bytes())?;
            let permission = command.permission(subcommand.as_bytes());
            // Nobody is refused such a subcommand, so that the table need not list it.
            let is_open = permission.access == RequiredAccess::Login;
            if is_open { permission.for_subcommand(command.synopsis, subcommand.as_bytes()) } else { permission }
        }
    };
    (!permission.subcommand.is_empty()).then_some(permission.access)
}

/// Whether steadfast has a command, or a subcommand as in `script|load`.
pub(super) fn has_command(table: ConnectionCommandTable, name: &str) -> bool {
    let (command, subcommand) = name.split_once('|').unwrap_or((name, ""));
    let is_known = table.permissions().any(|it| it.name.eq_ignore_ascii_case(command));
    let has_subcommand =
        ["", "help"].contains(&subcommand) || access_of_subcommand(table, command, subcommand).is_some();
    is_known && has_subcommand && !is_missing_command(table, name)
}

/// Whether Redis has this command or subcommand, and steadfast does not. A rule about it changes nothing.
fn is_missing_command(table: ConnectionCommandTable, name: &str) -> bool {
    const MISSING: &str = "bgrewriteaof bgsave debug failover lolwut migrate pfdebug pfselftest psync replicaof \
        restore-asking shutdown slaveof acl|load memory|doctor memory|malloc-stats memory|purge module|load \
        module|loadex module|unload object|freq script|debug";
    let is_listed = |name: &str| MISSING.split(' ').any(|it| it.eq_ignore_ascii_case(name));
    is_listed(name)
        || name.split_once('|').is_some_and(|(command, subcommand)| {
            is_listed(command)
                || command.eq_ignore_ascii_case("cluster") && access_of_subcommand(table, command, subcommand).is_none()
        })
}

/// Returns the keys, channels and commands that a role grants, as ACL rules.
fn format_rules(grant: &RolePermissions) -> [String; 3] {
    if grant.is_admin {
        return ["~*", "&*", "+@all +@admin"].map(str::to_owned);
    }
    let marked = |mark, list: &[String]| list.iter().map(|it| format!("{mark}{it}*")).collect::<Vec<_>>();
    let keys = [marked("~", &grant.write), marked("%R~", &grant.read)].concat();
    let mut commands = grant.commands.clone();
    if !commands.first().is_some_and(|rule| rule.ends_with("@all")) {
        commands.insert(0, "-@all".to_owned());
    }
    [keys, marked("&", &grant.channels), commands].map(|rules| rules.join(" "))
}

/// Describes a user as `ACL LIST` does, without secrets. Its roles show as selectors.
fn format_acl_list_line(users: &UserDirectory, name: &str) -> String {
    let user = &users.users[name];
    let joined = |grant: &RolePermissions| {
        format_rules(grant).into_iter().filter(|it| !it.is_empty()).collect::<Vec<_>>().join(" ")
    };
    let roles: String = user.roles.iter().map(|role| format!(" ({})", joined(&users.roles[role]))).collect();
    format!("user {name} {} {}{roles}", on_or_off(user), joined(&user.direct_grant))
}

fn on_or_off(user: &UserRecord) -> &'static str {
    if user.is_enabled { "on" } else { "off" }
}

fn getuser_reply(users: &UserDirectory, user: &UserRecord) -> RedisReply {
    let selectors = user.roles.iter().map(|role| {
        let [keys, channels, commands] = format_rules(&users.roles[role]).map(|it| text_reply(&it));
        map_reply([("commands", commands), ("keys", keys), ("channels", channels)])
    });
    let [keys, channels, commands] = format_rules(&user.direct_grant).map(|it| text_reply(&it));
    map_reply([
        ("flags", RedisReply::Set(vec![text_reply(on_or_off(user))])),
        ("passwords", RedisReply::List(vec![text_reply("argon2id"); user.passwords.len()])),
        ("commands", commands),
        ("keys", keys),
        ("channels", channels),
        ("selectors", RedisReply::List(selectors.collect())),
    ])
}

fn acl_log_entry(refused: &DenialRecord, now_ms: u64) -> RedisReply {
    let age_ms = now_ms.saturating_sub(refused.time_ms);
    let client = format!("id=0 addr={} age=0 idle=0 db=0 sub=0 psub=0 {PLACEHOLDER_FIELDS}", refused.actor.source);
    map_reply([
        ("count", count_reply(1)),
        ("reason", text_reply(refused.reason)),
        ("context", text_reply("toplevel")),
        ("object", text_reply(refused.action)),
        ("username", text_reply(refused.actor.user.as_deref().unwrap_or_default())),
        ("age-seconds", RedisReply::Number(format!("{}.{:03}", age_ms / 1_000, age_ms % 1_000))),
        ("client-info", text_reply(&client)),
    ])
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::resp::commands::COMMANDS;

    fn grant_from_rules<'a>(rules: impl Iterator<Item = &'a str>) -> RolePermissions {
        let mut grant = RolePermissions::default();
        for rule in rules {
            if let Ok(AclUserEdit::EditGrant(change)) = parse_setuser_modifier(COMMANDS, &Bytes::from(rule.to_owned()))
            {
                change(&mut grant);
            }
        }
        grant
    }

    #[test]
    fn acl_rules_that_would_grant_more_than_they_say_are_refused() {
        for rule in
            ["~app", "~a*b*", "~a?*", "%W~a*", "&news", "nopass", "-info", "-@slow", "-config|get", "(~a*)", "~", ""]
        {
            assert!(parse_setuser_modifier(COMMANDS, &Bytes::from(rule)).is_err(), "{rule}");
        }
        for less in ["-flushall", "resetkeys", "resetchannels"] {
            assert!(!grant_from_rules(["+@admin", less].into_iter()).is_admin, "{less}");
        }
        assert!(!grant_from_rules("~* &* +@all".split(' ')).is_admin);
    }

    #[test]
    fn random_rules_round_trip_through_acl_list() {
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
            let typed: Vec<_> =
                (0..12).map(|n| [part(6), part(16), if n < 4 { part(16) } else { "" }].concat()).collect();
            let listed = format_rules(&grant_from_rules(typed.iter().map(String::as_str)));
            assert_eq!(format_rules(&grant_from_rules(listed.join(" ").split(' '))), listed, "{typed:?}");
        }
    }
}

//! How a connection command is declared, and what follows from that: its permission, its audit record, its errors.
//!
//! The declarations are in [`super::commands`].

use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use steadfast_service::events::pubsub::SubscriptionKind;
use steadfast_state::commands::args::{
    ECHOED_BYTES_MAX, SYNTAX_ERROR, subcommand_arity_error, truncate_for_error, unknown_subcommand, wrong_arity_error,
};
use steadfast_state::commands::glob::literal_prefix;
use steadfast_state::commands::{CommandSpec, KeySpec, OPERATIONS};
use steadfast_state::entry::access::UserRights;
use steadfast_state::entry::call::RedisReply;
use steadfast_state::failure::Failure;
use steadfast_state::permissions::{AccessDenied, AclCategory, CommandPermission, RequiredAccess, find_subcommand};

use super::attended::AttendedHandler;
use super::reply::{is_definitely_not_applied, too_many_args_error};
use super::session::RedisSession;
use super::subscriptions::SubscriptionCommand;
use super::transaction::with_database;
use crate::access::secret;

/// The end of a range of argument counts that has no bound.
pub(super) const UNLIMITED_ARGS: usize = usize::MAX;

/// A command that a connection handles itself, unlike the operations on keys.
#[derive(Debug)]
pub(super) struct ConnectionCommandSpec {
    pub(super) name: &'static str,
    pub(super) synopsis: &'static str,
    pub(super) summary: &'static str,
    /// How many arguments its handler takes.
    pub(super) arity: RangeInclusive<usize>,
    pub(super) access: (AclCategory, RequiredAccess),
    pub(super) flags: &'static [ConnectionCommandFlag],
    /// The handler that runs unless the first argument is one of `subcommands`.
    pub(super) handler: ConnectionCommandHandler,
    pub(super) subcommands: &'static [RedisSubcommandSpec],
    /// The arguments that cluster clients route by: keys and shard channels.
    pub(super) keys: KeySpec,
    /// The memory to reserve for the command's reply; 0 if the reply is short.
    pub(super) with_reply_size_bound: fn(&RedisSession) -> usize,
    /// What the command answers instead in RESP2's subscriber mode.
    pub(super) with_subscribed_mode_reply: Option<fn(&[Bytes]) -> RedisReply>,
}

/// A subcommand's name, how many arguments follow the name, its flags and its handler.
#[derive(Debug)]
pub(super) struct RedisSubcommandSpec(
    pub(super) &'static str,
    pub(super) RangeInclusive<usize>,
    pub(super) &'static [ConnectionCommandFlag],
    pub(super) ConnectionCommandHandler,
);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ConnectionCommandFlag {
    /// The command runs in subscriber mode too.
    AllowedWhileSubscribed,
    /// The command runs at once inside `MULTI`.
    ImmediateInMulti,
    /// Inside `MULTI` the command is queued to run after the operations: it neither changes nor returns keys. A command
    /// with neither this flag nor `ImmediateInMulti` cannot be part of a transaction.
    DeferredInMulti,
    /// The command runs a transaction: it may write, and its nil is a missing array.
    RunsTransaction,
    /// The command sends a message to the channel that is its first argument.
    Publishes,
    /// The command changes replicated state, so a pipeline with it must not be sent again blindly.
    Changes,
    /// The command does not run, but says how the open transaction runs.
    ModifiesTransaction,
    /// The command's arguments are keys that guard the next transaction.
    Watches,
    /// The command leaves out of its reply what the caller may not see, so it needs no right to all keys.
    FiltersByRights,
    /// Too many arguments are a syntax error.
    ExtraIsSyntaxError,
    /// This subcommand is for administrators.
    Admin,
    /// If the command starts with these words, the audit log records it under them.
    Audit(&'static str),
}

pub(super) type RespHandlerResult = Result<RedisReply, Failure>;

#[derive(Clone, Copy, Debug)]
pub(super) enum ConnectionCommandHandler {
    Immediate(fn(ConnectionCommandContext<'_>) -> RespHandlerResult),
    Async(fn(ConnectionCommandContext<'_>) -> BoxFuture<'_, RespHandlerResult>),
    /// The command takes only the table and its arguments, so a script can call it too.
    Stateless(fn(ConnectionCommandTable, &[Bytes]) -> RespHandlerResult),
    /// The command replies once for each name, so it writes to the socket itself.
    Subscription(SubscriptionCommand),
    /// The command must learn when its client leaves, so it runs [beside a read](super::attended) of the socket.
    Attended(AttendedHandler),
}

/// What a handler is called with.
#[derive(Debug)]
pub(super) struct ConnectionCommandContext<'a> {
    pub(super) session: &'a mut RedisSession,
    pub(super) table: ConnectionCommandTable,
    pub(super) command: &'static ConnectionCommandSpec,
    /// All that the client sent.
    pub(super) argv: &'a [Bytes],
    /// What follows the name of the command or subcommand: as many as its arity allows.
    pub(super) args: &'a [Bytes],
}

/// All connection commands, sorted by name.
#[derive(Clone, Copy, Debug)]
pub(super) struct ConnectionCommandTable(pub(super) &'static [ConnectionCommandSpec]);

pub(super) fn is_keyword(arg: &[u8], name: &str) -> bool {
    arg.eq_ignore_ascii_case(name.as_bytes())
}

/// Whether a connection command does something that other clients can see.
pub(super) fn has_effects(command: &ConnectionCommandSpec, args: &[Bytes]) -> bool {
    command.has_flag(ConnectionCommandFlag::Publishes)
        || command.has_flag(ConnectionCommandFlag::Changes)
        || command.audit_action(args).is_some()
}

/// Begins the declaration of a connection command.
pub(super) const fn declare_command(
    name: &'static str,
    arity: RangeInclusive<usize>,
    access: (AclCategory, RequiredAccess),
    flags: &'static [ConnectionCommandFlag],
    handler: ConnectionCommandHandler,
) -> ConnectionCommandSpec {
    ConnectionCommandSpec {
        name,
        synopsis: "",
        summary: "",
        arity,
        access,
        flags,
        handler,
        subcommands: &[],
        keys: KeySpec::NONE,
        with_reply_size_bound: |_| 0,
        with_subscribed_mode_reply: None,
    }
}

impl ConnectionCommandSpec {
    pub(super) const fn doc(self, synopsis: &'static str, summary: &'static str) -> Self {
        Self { synopsis, summary, ..self }
    }

    pub(super) const fn subcommands(self, subcommands: &'static [RedisSubcommandSpec]) -> Self {
        Self { subcommands, ..self }
    }

    pub(super) const fn key_spec(self, keys: KeySpec) -> Self {
        Self { keys, ..self }
    }

    pub(super) const fn with_reply_size_bound(self, with_reply_size_bound: fn(&RedisSession) -> usize) -> Self {
        Self { with_reply_size_bound, ..self }
    }

    pub(super) const fn with_subscribed_mode_reply(self, reply: fn(&[Bytes]) -> RedisReply) -> Self {
        Self { with_subscribed_mode_reply: Some(reply), ..self }
    }

    pub(super) fn has_flag(&self, flag: ConnectionCommandFlag) -> bool {
        self.flags.contains(&flag)
    }

    /// Whether the first argument names a subcommand. The handler of `CLUSTER` tells its own apart.
    pub(super) fn has_subcommands(&self) -> bool {
        !self.subcommands.is_empty() || self.name == "CLUSTER"
    }

    /// Returns the subcommand that the arguments after the command's name call.
    pub(super) fn called_subcommand(&self, args: &[Bytes]) -> Option<&'static str> {
        find_subcommand(self.synopsis, args.first().filter(|_| self.has_subcommands())?)
    }

    /// Whether `args` are as many words as the command takes, its name included.
    pub(super) fn accepts_arg_count(&self, args: &[Bytes]) -> bool {
        self.arity.contains(&(args.len() - 1))
    }

    fn subcommand(&self, name: &[u8]) -> Option<&'static RedisSubcommandSpec> {
        self.subcommands.iter().find(|it| is_keyword(name, it.0))
    }

    /// Refuses a subcommand that Redis would not queue in a transaction. `args` begin with the command's name.
    pub(super) fn check_subcommand(&self, args: &[Bytes]) -> Result<(), Failure> {
        let [_, name, rest @ ..] = args else { return Ok(()) };
        if self.subcommands.is_empty() || is_keyword(name, "HELP") {
            return Ok(());
        }
        let arity = &self.subcommand(name).ok_or_else(|| unknown_subcommand(self.name, name))?.1;
        // Redis finds too many optional arguments only when the command runs.
        let is_fixed = arity.start() == arity.end();
        let is_accepted = if is_fixed { arity.contains(&rest.len()) } else { *arity.start() <= rest.len() };
        if is_accepted { Ok(()) } else { Err(subcommand_arity_error(self.name, name)) }
    }

    /// Whether the command's permission differs by subcommand, and it has no subcommand of this name.
    pub(super) fn is_unknown_admin_subcommand(&self, name: &[u8]) -> bool {
        self.subcommands.iter().any(RedisSubcommandSpec::is_for_admins) && self.subcommand(name).is_none()
    }

    /// Returns the permission that the command needs with the argument `first`; if `first` is empty, the minimum one.
    pub(super) fn permission(&self, first: &[u8]) -> CommandPermission {
        let is_for_admins = !first.is_empty() && self.is_unknown_admin_subcommand(first)
            || self.subcommand(first).is_some_and(RedisSubcommandSpec::is_for_admins);
        let (category, need) = if is_for_admins { (AclCategory::Admin, RequiredAccess::Admin) } else { self.access };
        let permission = CommandPermission::new(self.name, category, need);
        if self.subcommands.is_empty() { permission } else { permission.for_subcommand(self.synopsis, first) }
    }

    fn check_rights(&self, rights: &UserRights, args: &[Bytes]) -> Result<(), AccessDenied> {
        let permission = self.permission(args.first().map_or(b"", |arg| arg));
        let mut args = args.iter().map(|arg| &arg[..]);
        match self.handler {
            ConnectionCommandHandler::Subscription(SubscriptionCommand { interest, subscribes: true, .. }) => {
                match interest {
                    SubscriptionKind::Pattern => rights.check_access(&permission, args.map(literal_prefix)),
                    SubscriptionKind::Channel | SubscriptionKind::ShardChannel => {
                        rights.check_access(&permission, args)
                    }
                }
            }
            _ if self.has_flag(ConnectionCommandFlag::Publishes) => rights.check_access(&permission, args.take(1)),
            _ if self.has_flag(ConnectionCommandFlag::FiltersByRights) => rights.check_access(&permission, []),
            _ if self.has_flag(ConnectionCommandFlag::Watches)
                && !args.all(|key| rights.has_prefix_for(RequiredAccess::Read, key)) =>
            {
                Err(AccessDenied::Key(self.name))
            }
            // If it concerns keys, it needs access to all of them.
            ConnectionCommandHandler::Immediate(_)
            | ConnectionCommandHandler::Async(_)
            | ConnectionCommandHandler::Stateless(_)
            | ConnectionCommandHandler::Attended(_)
            | ConnectionCommandHandler::Subscription(_) => rights.check_access(&permission, [&b""[..]]),
        }
    }

    /// Returns what the audit log calls the command, if it is an administrative change.
    pub(super) fn audit_action(&self, args: &[Bytes]) -> Option<&'static str> {
        let subcommand = args.get(1).and_then(|name| self.subcommand(name));
        subcommand.map_or(self.flags, |it| it.2).iter().find_map(|flag| {
            let ConnectionCommandFlag::Audit(action) = *flag else { return None };
            let mut args = args.iter();
            let mut names = action.split(' ');
            names.all(|name| args.next().is_some_and(|arg| is_keyword(arg, name))).then_some(action)
        })
    }
}

impl RedisSubcommandSpec {
    fn is_for_admins(&self) -> bool {
        self.2.contains(&ConnectionCommandFlag::Admin)
    }
}

impl ConnectionCommandTable {
    pub(super) fn find_by_name(self, name: &[u8]) -> Option<&'static ConnectionCommandSpec> {
        self.0.iter().find(|command| is_keyword(name, command.name))
    }

    /// Returns the permissions of all that clients can send, operations included.
    pub(super) fn permissions(self) -> impl Iterator<Item = CommandPermission> {
        let operations = (1..).zip(OPERATIONS).filter(|(_, it)| it.keys != KeySpec::NONE);
        let commands = self.0.iter().map(|command| command.permission(b""));
        operations.map(|(number, _)| CommandPermission::for_command(number)).chain(commands)
    }

    /// Checks an operation or a connection command. An unknown one passes, to be rejected as such.
    pub(super) fn check_rights(self, rights: &UserRights, words: &[Bytes]) -> Result<(), AccessDenied> {
        let (name, args) = (&words[0], &words[1..]);
        match CommandSpec::by_name(name).filter(|(_, it)| it.keys != KeySpec::NONE) {
            Some((number, operation)) => rights
                .check_access(&CommandPermission::for_call(number, args), operation.key_args(args).map(|key| &key[..])),
            None => self.find_by_name(name).map_or(Ok(()), |command| command.check_rights(rights, args)),
        }
    }

    /// Checks the command in `args` against the rights that the client has now.
    pub(super) fn check_acl_for_command(self, session: &RedisSession, args: &[Bytes]) -> Result<(), Failure> {
        if session.needs_login() {
            return Ok(());
        }
        let is_known = session.login.node.authorize(|rights| {
            match (self.find_by_name(&args[0]), args.get(1)) {
                // Client libraries probe for newer features; that does not belong in the audit log.
                (Some(command), Some(arg)) if command.is_unknown_admin_subcommand(arg) => Ok(false),
                _ => self.check_rights(&rights.in_db(session.db_for_next_command()), args).map(|()| true),
            }
        })?;
        if is_known == Some(false) { Err("unknown subcommand".into()) } else { Ok(()) }
    }

    /// Runs a permitted command, and writes it to the audit log if required.
    pub(super) async fn run(self, session: &mut RedisSession, args: &[Bytes]) -> RedisReply {
        let Some(command) = self.find_by_name(&args[0]).filter(|it| it.accepts_arg_count(args)) else {
            return self.unhandled_command_error(session, args).into();
        };
        let Some(action) = command.audit_action(args) else {
            return self.invoke(session, command, args).await.unwrap_or_else(RedisReply::from);
        };
        let audit = Arc::clone(&session.port.authenticator.audit);
        let actor = session.login.actor.clone();
        let mut change = audit.begin_change(&actor, action.to_owned());
        let reply = self.invoke(session, command, args).await.unwrap_or_else(RedisReply::from);
        if is_definitely_not_applied(&reply) {
            // Omit the arguments: an unrecognised one may be a password.
            change.outcome = "not_applied";
        } else {
            change.outcome = if reply.failure().is_some() { "unknown" } else { "applied" };
            let detail = args_with_passwords_redacted(&args[action.split(' ').count()..]);
            change.detail = Some(with_database(action, detail, session.db));
        }
        reply
    }

    async fn invoke(
        self,
        session: &mut RedisSession,
        command: &'static ConnectionCommandSpec,
        argv: &[Bytes],
    ) -> RespHandlerResult {
        let (handler, args) = match argv.get(1).and_then(|name| command.subcommand(name)) {
            None => (command.handler, &argv[1..]),
            Some(RedisSubcommandSpec(_, arity, _, handler)) if arity.contains(&(argv.len() - 2)) => {
                (*handler, &argv[2..])
            }
            // Redis words it differently if all arguments are optional.
            Some(RedisSubcommandSpec(_, arity, ..)) if *arity == (0..=1) => {
                return Err(too_many_args_error(command.name, &argv[1]));
            }
            Some(_) => return Err(subcommand_arity_error(command.name, &argv[1])),
        };
        let invocation = ConnectionCommandContext { session, table: self, command, argv, args };
        match handler {
            ConnectionCommandHandler::Immediate(handler) => handler(invocation),
            ConnectionCommandHandler::Async(handler) => handler(invocation).await,
            ConnectionCommandHandler::Stateless(handler) => handler(self, args),
            ConnectionCommandHandler::Subscription(_) | ConnectionCommandHandler::Attended(_) => {
                unreachable!("it is neither deferred nor run here")
            }
        }
    }

    /// Returns the error for words that no handler takes.
    pub(super) fn unhandled_command_error(self, session: &RedisSession, words: &[Bytes]) -> Failure {
        if let Some(command) = self.find_by_name(&words[0]) {
            let is_syntax = command.has_flag(ConnectionCommandFlag::ExtraIsSyntaxError) && 1 < words.len();
            return if is_syntax { SYNTAX_ERROR } else { wrong_arity_error(command.name) };
        }
        if CommandSpec::by_name(&words[0]).is_some() {
            let call =
                session.port.node.commands().parse_call(session.db_for_next_command(), &words[0], words[1..].to_vec());
            return call.err().unwrap_or(SYNTAX_ERROR);
        }
        let mut args = String::new();
        for word in &words[1..] {
            let room = ECHOED_BYTES_MAX.saturating_sub(args.len());
            if room == 0 {
                break;
            }
            args.extend(["'", &*truncate_for_error(&word[..word.len().min(room)]), "' "]);
        }
        let hint = missing_module(&words[0]).map(|it| format!("(it belongs to {it}, and steadfast has no modules)"));
        let name = truncate_for_error(&words[0]);
        format!("unknown command '{name}', with args beginning with: {args}{}", hint.unwrap_or_default()).into()
    }
}

/// Returns the module of Redis that a command belongs to.
fn missing_module(command: &[u8]) -> Option<&'static str> {
    let (prefix, _) = command.split_at(command.iter().position(|byte| *byte == b'.')?);
    Some(match prefix.to_ascii_uppercase().as_slice() {
        b"JSON" => "the module RedisJSON",
        b"FT" => "the module RediSearch",
        b"TS" => "the module RedisTimeSeries",
        b"CF" | b"CMS" | b"TOPK" | b"TDIGEST" => "the module RedisBloom",
        _ => return None,
    })
}

/// Returns a command's arguments for the audit log, without passwords.
pub(crate) fn args_with_passwords_redacted(args: &[Bytes]) -> String {
    let is_setting = |at: usize| args[..at].last().is_some_and(|name| is_keyword(name, "REQUIREPASS"));
    let shown = args.iter().enumerate().map(|(at, arg)| match arg.first() {
        Some(sign @ (b'>' | b'<')) => format!("{}(password)", char::from(*sign)).into(),
        Some(sign @ (b'#' | b'!')) if secret::parse_digest(&arg[1..]).is_some() => {
            format!("{}(hash)", char::from(*sign)).into()
        }
        _ if is_setting(at) => "(password)".into(),
        // For a library, log only the line with its name.
        _ => String::from_utf8_lossy(arg.split(|byte| *byte == b'\n').next().unwrap_or(arg)),
    });
    shown.collect::<Vec<_>>().join(" ")
}

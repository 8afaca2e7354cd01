//! How a connection command is declared, and what follows from that: its permission, its audit record, its errors.
//!
//! The declarations are in [`super::commands`].

use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use steadfast_raft::service::pubsub::Interest;
use steadfast_state::commands::args::{
    ECHOED_BYTES_MAX, SYNTAX_ERROR, echoed, wrong_arity, wrong_number_for,
};
use steadfast_state::commands::pattern::literal_prefix;
use steadfast_state::commands::{Keys, OPERATIONS, Operation};
use steadfast_state::entry::access::Rights;
use steadfast_state::entry::call::Output;
use steadfast_state::failure::Failure;
use steadfast_state::permissions::{Category, Denied, Need, Permission};

use super::port::Port;
use super::reply::{is_refusal, too_many_for};
use super::session::Session;
use super::subscriptions::Change;

/// The end of a range of argument counts that has no bound.
pub(super) const MANY: usize = usize::MAX;

/// A command that a connection handles itself, unlike the operations on keys.
#[derive(Debug)]
pub(super) struct ConnectionCommand {
    pub(super) name: &'static str,
    pub(super) synopsis: &'static str,
    pub(super) summary: &'static str,
    /// How many arguments its handler takes.
    pub(super) arity: RangeInclusive<usize>,
    pub(super) access: (Category, Need),
    pub(super) flags: &'static [CommandFlag],
    /// It runs unless the first argument is one of `subcommands`.
    pub(super) handler: CommandHandler,
    pub(super) subcommands: &'static [Subcommand],
    /// The arguments that cluster clients route by: keys and shard channels.
    pub(super) keys: Keys,
    /// The memory to reserve for its reply; 0 if that is short.
    pub(super) reply_bytes_max: fn(&Session) -> usize,
    /// What it answers instead in RESP2's subscriber mode.
    pub(super) subscriber_reply: Option<fn(&[Bytes]) -> Output>,
}

/// Its name, how many arguments follow that, its flags and its handler.
#[derive(Debug)]
pub(super) struct Subcommand(
    pub(super) &'static str,
    pub(super) RangeInclusive<usize>,
    pub(super) &'static [CommandFlag],
    pub(super) CommandHandler,
);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CommandFlag {
    /// It runs in subscriber mode too.
    AnyMode,
    /// It runs at once inside `MULTI`.
    Immediate,
    /// Inside `MULTI` it is queued to run after the operations: it neither changes nor returns keys. A command with
    /// neither flag cannot be part of a transaction.
    Deferred,
    /// It runs a transaction: it may write, and its nil is a missing array.
    Executes,
    /// It sends a message to the channel that is its first argument.
    Publishes,
    /// Its arguments are keys that guard the next transaction.
    Watches,
    /// It leaves out of its reply what the caller may not see, so it needs no right to all keys.
    FiltersByRights,
    /// Too many arguments are a syntax error.
    ExtraIsSyntaxError,
    /// This subcommand is for administrators.
    Admin,
    /// If it starts with these words, the audit log records it under them.
    Audit(&'static str),
}

pub(super) type HandlerResult = Result<Output, Failure>;

#[derive(Clone, Copy, Debug)]
pub(super) enum CommandHandler {
    Now(fn(Invocation<'_>) -> HandlerResult),
    Async(fn(Invocation<'_>) -> BoxFuture<'_, HandlerResult>),
    /// It replies once for each name, so it writes to the socket itself.
    Subscription(Change),
}

/// What a handler is called with.
#[derive(Debug)]
pub(super) struct Invocation<'a> {
    pub(super) session: &'a mut Session,
    pub(super) table: CommandTable,
    pub(super) command: &'static ConnectionCommand,
    /// All that the client sent.
    pub(super) words: &'a [Bytes],
    /// What follows the name of the command or subcommand: as many as its arity allows.
    pub(super) args: &'a [Bytes],
}

/// All connection commands, sorted by name.
#[derive(Clone, Copy, Debug)]
pub(super) struct CommandTable(pub(super) &'static [ConnectionCommand]);

pub(super) fn is_word(word: &[u8], name: &str) -> bool {
    word.eq_ignore_ascii_case(name.as_bytes())
}

/// Begins a declaration.
pub(super) const fn command(
    name: &'static str,
    arity: RangeInclusive<usize>,
    access: (Category, Need),
    flags: &'static [CommandFlag],
    handler: CommandHandler,
) -> ConnectionCommand {
    ConnectionCommand {
        name,
        synopsis: "",
        summary: "",
        arity,
        access,
        flags,
        handler,
        subcommands: &[],
        keys: Keys::NONE,
        reply_bytes_max: |_| 0,
        subscriber_reply: None,
    }
}

impl ConnectionCommand {
    pub(super) const fn doc(self, synopsis: &'static str, summary: &'static str) -> Self {
        Self { synopsis, summary, ..self }
    }

    pub(super) const fn subcommands(self, subcommands: &'static [Subcommand]) -> Self {
        Self { subcommands, ..self }
    }

    pub(super) const fn keys(self, keys: Keys) -> Self {
        Self { keys, ..self }
    }

    pub(super) const fn reply_bytes_max(self, reply_bytes_max: fn(&Session) -> usize) -> Self {
        Self { reply_bytes_max, ..self }
    }

    pub(super) const fn subscriber_reply(self, reply: fn(&[Bytes]) -> Output) -> Self {
        Self { subscriber_reply: Some(reply), ..self }
    }

    pub(super) fn has(&self, flag: CommandFlag) -> bool {
        self.flags.contains(&flag)
    }

    /// Whether these are as many words as it takes, its name included.
    pub(super) fn accepts(&self, words: &[Bytes]) -> bool {
        self.arity.contains(&(words.len() - 1))
    }

    /// Returns the alternatives that its synopsis begins with.
    pub(super) fn subcommand_names(&self) -> impl Iterator<Item = &'static str> {
        self.synopsis.trim_start_matches('[').split(' ').next().unwrap_or_default().split('|')
    }

    fn subcommand(&self, name: &[u8]) -> Option<&'static Subcommand> {
        self.subcommands.iter().find(|it| is_word(name, it.0))
    }

    /// Whether its permission differs by subcommand, and it has none of this name.
    pub(super) fn lacks_subcommand(&self, name: &[u8]) -> bool {
        self.subcommands.iter().any(Subcommand::is_for_admins) && self.subcommand(name).is_none()
    }

    /// Returns the permission needed with this first argument; if that is empty, the minimum one.
    pub(super) fn permission(&self, first: &[u8]) -> Permission {
        let is_for_admins = !first.is_empty() && self.lacks_subcommand(first)
            || self.subcommand(first).is_some_and(Subcommand::is_for_admins);
        let (category, need) =
            if is_for_admins { (Category::Admin, Need::Admin) } else { self.access };
        Permission::new(self.name, category, need)
    }

    fn check(&self, rights: &Rights, args: &[Bytes]) -> Result<(), Denied> {
        let permission = self.permission(args.first().map_or(b"", |arg| arg));
        let mut args = args.iter().map(|arg| &arg[..]);
        match self.handler {
            CommandHandler::Subscription(Change { interest, adds: true, .. }) => match interest {
                Interest::Pattern => rights.check(&permission, args.map(literal_prefix)),
                Interest::Channel | Interest::ShardChannel => rights.check(&permission, args),
            },
            _ if self.has(CommandFlag::Publishes) => rights.check(&permission, args.take(1)),
            _ if self.has(CommandFlag::FiltersByRights) => rights.check(&permission, []),
            _ if self.has(CommandFlag::Watches)
                && !args.all(|key| rights.covers(Need::Read, key)) =>
            {
                Err(Denied::Key(self.name))
            }
            // If it concerns keys, it needs access to all of them.
            CommandHandler::Now(_) | CommandHandler::Async(_) | CommandHandler::Subscription(_) => {
                rights.check(&permission, [&b""[..]])
            }
        }
    }

    /// Returns what the audit log calls it, if it is an administrative change.
    pub(super) fn audit_action(&self, words: &[Bytes]) -> Option<&'static str> {
        let subcommand = words.get(1).and_then(|name| self.subcommand(name));
        subcommand.map_or(self.flags, |it| it.2).iter().find_map(|flag| {
            let CommandFlag::Audit(action) = *flag else { return None };
            let mut words = words.iter();
            let mut names = action.split(' ');
            names.all(|name| words.next().is_some_and(|word| is_word(word, name))).then_some(action)
        })
    }
}

impl Subcommand {
    fn is_for_admins(&self) -> bool {
        self.2.contains(&CommandFlag::Admin)
    }
}

impl CommandTable {
    pub(super) fn named(self, name: &[u8]) -> Option<&'static ConnectionCommand> {
        self.0.iter().find(|command| is_word(name, command.name))
    }

    /// Returns the permissions of all that clients can send, operations included.
    pub(super) fn permissions(self) -> impl Iterator<Item = Permission> {
        let operations = (1..).zip(OPERATIONS).filter(|(_, it)| it.keys != Keys::NONE);
        let commands = self.0.iter().map(|command| command.permission(b""));
        operations.map(|(number, _)| Permission::of(number)).chain(commands)
    }

    /// Checks an operation or a connection command. An unknown one passes, to be rejected as such.
    pub(super) fn check(self, rights: &Rights, words: &[Bytes]) -> Result<(), Denied> {
        let (name, args) = (&words[0], &words[1..]);
        match Operation::named(name).filter(|(_, it)| it.keys != Keys::NONE) {
            Some((number, operation)) => {
                rights.check(&Permission::of(number), operation.keys(args).map(|key| &key[..]))
            }
            None => self.named(name).map_or(Ok(()), |command| command.check(rights, args)),
        }
    }

    /// Checks it against the rights that the client has now.
    pub(super) fn permit(self, session: &Session, words: &[Bytes]) -> Result<(), Failure> {
        if session.needs_login() {
            return Ok(());
        }
        let is_known = session.login.node.permit(|rights| {
            match (self.named(&words[0]), words.get(1)) {
                // Client libraries probe for newer features; that does not belong in the audit log.
                (Some(command), Some(word)) if command.lacks_subcommand(word) => Ok(false),
                _ => self.check(rights, words).map(|()| true),
            }
        })?;
        if is_known == Some(false) { Err("unknown subcommand".into()) } else { Ok(()) }
    }

    /// Runs a permitted command, and writes it to the audit log if required.
    pub(super) async fn run(self, session: &mut Session, words: &[Bytes]) -> Output {
        let Some(command) = self.named(&words[0]).filter(|it| it.accepts(words)) else {
            return self.rejection(&session.port, words).into();
        };
        let Some(action) = command.audit_action(words) else {
            return self.invoke(session, command, words).await.unwrap_or_else(Output::from);
        };
        let (audit, actor) = (Arc::clone(&session.port.gate.audit), session.login.actor.clone());
        let mut change = audit.change(&actor, action.to_owned());
        let reply = self.invoke(session, command, words).await.unwrap_or_else(Output::from);
        if is_refusal(&reply) {
            // Omit the arguments: an unrecognised one may be a password.
            change.outcome = "not_applied";
        } else {
            change.outcome = if reply.failure().is_some() { "unknown" } else { "applied" };
            change.detail = Some(audit_detail(words));
        }
        reply
    }

    async fn invoke(
        self,
        session: &mut Session,
        command: &'static ConnectionCommand,
        words: &[Bytes],
    ) -> HandlerResult {
        let (handler, args) = match words.get(1).and_then(|name| command.subcommand(name)) {
            None => (command.handler, &words[1..]),
            Some(Subcommand(_, arity, _, handler)) if arity.contains(&(words.len() - 2)) => {
                (*handler, &words[2..])
            }
            // Redis words it differently if all arguments are optional.
            Some(Subcommand(_, arity, ..)) if *arity == (0..=1) => {
                return Err(too_many_for(command.name, &words[1]));
            }
            Some(_) => return Err(wrong_number_for(command.name, &words[1])),
        };
        let invocation = Invocation { session, table: self, command, words, args };
        match handler {
            CommandHandler::Now(handler) => handler(invocation),
            CommandHandler::Async(handler) => handler(invocation).await,
            CommandHandler::Subscription(_) => unreachable!("it is neither deferred nor run here"),
        }
    }

    /// Returns the error for words that no handler takes.
    pub(super) fn rejection(self, port: &Port, words: &[Bytes]) -> Failure {
        if let Some(command) = self.named(&words[0]) {
            let is_syntax = command.has(CommandFlag::ExtraIsSyntaxError) && 1 < words.len();
            return if is_syntax { SYNTAX_ERROR } else { wrong_arity(command.name) };
        }
        if Operation::named(&words[0]).is_some() {
            return port.node.parse(&words[0], words[1..].to_vec()).err().unwrap_or(SYNTAX_ERROR);
        }
        let mut args = String::new();
        for word in &words[1..] {
            let room = ECHOED_BYTES_MAX.saturating_sub(args.len());
            if room == 0 {
                break;
            }
            args.extend(["'", &*echoed(&word[..word.len().min(room)]), "' "]);
        }
        format!("unknown command '{}', with args beginning with: {args}", echoed(&words[0])).into()
    }
}

/// Returns a command's arguments for the audit log, without passwords.
fn audit_detail(words: &[Bytes]) -> String {
    let shown = words.iter().skip(2).map(|word| match word.first() {
        Some(b'>') => ">(password)".into(),
        Some(b'<') => "<(password)".into(),
        // For a library, log only the line with its name.
        _ => String::from_utf8_lossy(word.split(|byte| *byte == b'\n').next().unwrap_or(word)),
    });
    shown.collect::<Vec<_>>().join(" ")
}

//! The permission that each command and request needs.

use bytes::Bytes;
use steadfast_codec::types::Key;

use super::key::rename::destination_key;
use super::{CommandHandler, CommandSpec, KeySpec};
use crate::entry::access::UserRights;
use crate::entry::call::RedisCall;
use crate::entry::request::{Atomicity, KeyCommand, WriteRequest};
use crate::entry::session::{ClaimId, LockRequest, SessionOperation};
use crate::permissions::{AccessDenied, CommandPermission, ImpliedPermission, RequiredAccess};

impl CommandPermission {
    /// Returns the permission for this operation number.  # Panics  If there is no such operation.
    pub fn for_command(number: u16) -> Self {
        let operation = CommandSpec::by_number(number).expect("calls are of listed operations");
        let need = match operation.handler {
            // Each command of a script is checked when it runs, and so is that of `KEYSPACE`.
            CommandHandler::Nondeterministic(_) if operation.keys == KeySpec::NONE => RequiredAccess::Login,
            CommandHandler::Read(_) | CommandHandler::Script(_) => RequiredAccess::Read,
            CommandHandler::Write(_) | CommandHandler::Copy(_) | CommandHandler::Nondeterministic(_) => {
                RequiredAccess::Write
            }
        };
        Self::new(operation.name, operation.category, need)
    }

    /// Like [`Self::for_command`], with the subcommand that precedes the key among `args`, if the operation has one.
    pub fn for_call(number: u16, args: &[Bytes]) -> Self {
        let permission = Self::for_command(number);
        match (CommandSpec::by_number(number), args.first()) {
            (Some(it), Some(word)) if it.has_subcommands() => permission.for_subcommand(it.synopsis, word),
            _ => permission,
        }
    }
}

impl UserRights {
    /// Checks a call. A pattern of `SORT` is checked as a key is, which holds since no prefix has a star.
    pub fn check_call(&self, call: &RedisCall) -> Result<(), AccessDenied> {
        let permission = CommandPermission::for_call(call.operation, &call.args);
        let check = |permission| self.in_db(call.db).check_access(&permission, call.keys());
        // Parsing has replaced a known hash by its script. The ports check the name that was sent.
        check(permission).or_else(|denied| match permission.name {
            "EVAL" => check(CommandPermission { name: "EVALSHA", ..permission }).or(Err(denied)),
            "EVAL_RO" => check(CommandPermission { name: "EVALSHA_RO", ..permission }).or(Err(denied)),
            _ => Err(denied),
        })?;
        destination_key(call).map_or(Ok(()), |key| self.check_key(&permission, &key))
    }

    pub fn check_key(&self, permission: &CommandPermission, key: &Key) -> Result<(), AccessDenied> {
        self.in_db(key.db()).check_access(permission, [key.as_bytes()])
    }

    /// Checks all that a request may do, whichever way a transaction goes. Only a transaction's conditions count as
    /// reads: the condition of a single command is part of the write, and `WATCH` was checked when it read.
    pub fn check_request(&self, request: &WriteRequest) -> Result<(), AccessDenied> {
        let check = |permission, key: &Key| self.check_key(&permission, key);
        if let Atomicity::Transaction { .. } = request.mode {
            request.conditions.iter().try_for_each(|it| check(CommandPermission::GET, &it.key))?;
        }
        for fence in request.modifiers().fences() {
            self.check_access(&CommandPermission::FENCE, [fence.lock.as_str().as_bytes()])?;
        }
        request.all_commands().try_for_each(|command| match command {
            KeyCommand::Get(key) => check(CommandPermission::GET, key),
            KeyCommand::Put { key, .. } if request.modifiers().is_sequential => {
                self.in_db(key.db()).check_implied(&ImpliedPermission::SETSEQ, key.as_bytes())
            }
            KeyCommand::Put { key, .. } => check(CommandPermission::SET, key),
            KeyCommand::Delete(key) => check(CommandPermission::DEL, key),
            KeyCommand::Increment(increment) => check(CommandPermission::INCRBY, &increment.key),
            KeyCommand::Call(call) => self.check_call(call),
            KeyCommand::Session(command) => self.check_session_operation(&command.operation),
        })
    }

    /// Checks the rights for a session operation. A lock's name needs the same rights as a key of that name. The state
    /// machine checks whose session it is.
    pub fn check_session_operation(&self, operation: &SessionOperation) -> Result<(), AccessDenied> {
        let (permission, lock) = match operation {
            // Those who can write nothing could only fill the table.
            SessionOperation::Open { .. } if !self.may_write_some_key() => {
                return Err(AccessDenied::Command("SESSION"));
            }
            SessionOperation::Open { .. }
            | SessionOperation::KeepAlive(_)
            | SessionOperation::Close(_)
            | SessionOperation::Inspect(_)
            | SessionOperation::List { .. } => return Ok(()),
            SessionOperation::Acquire { request: LockRequest { lock, .. }, .. }
            | SessionOperation::Release { lock, .. }
            | SessionOperation::StopWaiting { lock, .. }
            | SessionOperation::Claim { claim: ClaimId { lock, .. }, .. }
            | SessionOperation::InspectClaim { lock, .. } => (CommandPermission::LOCK, lock),
            SessionOperation::InspectLock(lock) => (CommandPermission::LOCKINFO, lock),
            SessionOperation::ListLocks { prefix, .. } => {
                return self.check_implied(&ImpliedPermission::LOCKLIST, prefix.as_bytes());
            }
            SessionOperation::SetValue { claim, .. } => {
                return self.check_implied(&ImpliedPermission::LOCKVALUE, claim.lock.as_str().as_bytes());
            }
            SessionOperation::Expire(_)
            | SessionOperation::ExpireAsOf(_)
            | SessionOperation::ExpireAfterTransfer(_)
            | SessionOperation::CloseExpired(_)
            | SessionOperation::PruneKeys(_)
            | SessionOperation::SetKeys { .. }
            | SessionOperation::ListKeys(_)
            | SessionOperation::NextNumber => return Err(AccessDenied::Command("SESSION")),
        };
        self.check_access(&permission, [lock.as_str().as_bytes()])
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::entry::access::RolePermissions;

    fn split_strings(args: &str) -> Vec<String> {
        args.split_whitespace().map(str::to_owned).collect()
    }

    fn test_grant(read: &str, write: &str, commands: &str) -> Arc<RolePermissions> {
        let [read, write, commands] = [read, write, commands].map(split_strings);
        Arc::new(RolePermissions { read, write, commands, ..RolePermissions::default() })
    }

    fn allows_command(rights: &UserRights, command: &str) -> bool {
        let mut words = split_strings(command).into_iter();
        let (operation, _) = CommandSpec::by_name(words.next().unwrap().as_bytes()).unwrap();
        rights.check_call(&RedisCall::new(operation, words.map(Into::into).collect())).is_ok()
    }

    #[test]
    fn acl_commands_of_one_role_do_not_apply_to_keys_of_another() {
        let rights = UserRights(vec![test_grant("", "a:", "+@hash -hdel"), test_grant("b:", "c:", "+@all")]);
        for command in ["HSET a:1 f v", "HGET a:1 f", "GET b:1", "DEL c:1", "SORT_RO c:l GET b:*"] {
            assert!(allows_command(&rights, command), "{command}");
        }
        for command in [
            "HDEL a:1 f",
            "DEL a:1",
            "SET b:1 v",
            "GET b",
            "MGET b:1 d:1",
            "COPY d:1 c:1",
            "SORT c:l STORE d:1",
            "SORT_RO c:l BY *",
            "SORT_RO c:l GET b*",
            "XREADGROUP GROUP STREAMS c:1 STREAMS d:1 0",
        ] {
            assert!(!allows_command(&rights, command), "{command}");
        }
    }

    #[test]
    fn a_fence_needs_read_access_to_its_lock_and_no_command_rule() {
        for commands in ["+@write", "+@string +lock +@transaction", "+@all -@keyspace"] {
            let rights = UserRights(vec![test_grant("a:", "b:", commands)]);
            let may_fence = |lock: &str| rights.check_access(&CommandPermission::FENCE, [lock.as_bytes()]).is_ok();
            assert_eq!(["a:1", "b:1", "c:1"].map(may_fence), [true, true, false], "{commands}");
        }
    }

    #[test]
    fn http_requests_need_the_acl_rights_of_their_redis_commands() {
        use CommandPermission as P;
        for permission in [P::GET, P::SET, P::INCRBY, P::DEL, P::DUMP] {
            let (number, _) = CommandSpec::by_name(permission.name.as_bytes()).unwrap();
            assert_eq!(CommandPermission::for_command(number), permission);
        }
    }

    #[test]
    fn acl_narrows_a_key_listing_to_the_granted_prefixes() {
        let rights = UserRights(vec![test_grant("b/2 a/ a/x", "b/1", "+@all"), test_grant("c", "", "+get")]);
        let within = |prefix: &str| {
            let parts = rights.permitted_subprefixes(&CommandPermission::SCAN, prefix.as_bytes());
            parts.map(|parts| String::from_utf8(parts.join(&b' ')).unwrap())
        };
        assert_eq!(within("").unwrap(), "a/ b/1 b/2");
        assert_eq!(within("b").unwrap(), "b/1 b/2");
        assert_eq!(within("a/xy").unwrap(), "a/xy");
        assert_eq!(within("c"), Err(AccessDenied::Key("SCAN")));
    }
}

//! A script's commands about all keys, such as `KEYS` and `FLUSHDB`.

use bytes::Bytes;
use steadfast_codec::types::Database;

use super::{READ_ONLY, SEVERAL_SHARDS, ScriptKeyScope, ScriptScratchKeyspace, WRONG_ARITY};
use crate::commands::key::keyspace::{self, AllKeys, KeyspaceCommand, KeyspaceRequest};
use crate::commands::key::rename;
use crate::commands::validate_call;
use crate::entry::call::{RedisCall, RedisReply};
use crate::failure::Failure;

impl ScriptScratchKeyspace {
    pub(super) fn run_keyspace_command(
        &mut self,
        command: KeyspaceCommand,
        args: &[Bytes],
    ) -> Result<RedisReply, Failure> {
        if !command.accepts_arg_count(args.len()) {
            return Err(WRONG_ARITY.into());
        }
        let dbs = match args {
            [one, other] if command == KeyspaceCommand::SwapDb => rename::parse_swapped([one, other])?,
            _ => [self.db; 2],
        };
        self.rights.iter().try_for_each(|it| command.check_rights(it, self.db, args))?;
        let rights = self.rights.as_ref().map(|rights| rights.in_db(self.db).into_owned());
        let has_all_keys = self.key_scope == ScriptKeyScope::Everywhere;
        let may_cross = matches!(self.key_scope, ScriptKeyScope::Shard(_));
        if !has_all_keys && (command != KeyspaceCommand::Info || may_cross && self.host().info_needs_keys(args)) {
            return Err(self.out_of_scope(SEVERAL_SHARDS));
        }
        if has_all_keys && self.keyspace.has_locks() {
            return Err(self.locked_out());
        }
        self.unlogged_context = self.unlogged_context.map(|it| it.for_next_call(it.reply_bytes_max));
        let context = self.unlogged_context.expect("a stage begins with what calls are given");
        let (release, host, cursors) = (self.release(), self.host(), self.cursors.clone().unwrap_or_default());
        let keys = self.shards.as_deref_mut().map_or(AllKeys::OneShard(&self.keyspace), AllKeys::Shards);
        let (rights, slots) = (rights.as_ref(), self.group_slots.as_deref());
        let mut request = KeyspaceRequest { keys, slots, cursors: &cursors, context, db: self.db, rights, args };
        match command {
            KeyspaceCommand::DbSize => request.count(),
            KeyspaceCommand::RandomKey => request.random_key(),
            KeyspaceCommand::Keys => request.keys(),
            KeyspaceCommand::Scan => request.scan(),
            KeyspaceCommand::Info => request.info(has_all_keys && slots.is_none(), host.info(args)),
            KeyspaceCommand::FlushDb => self.flush(args, [self.db]),
            KeyspaceCommand::FlushAll => self.flush(args, Database::all()),
            KeyspaceCommand::SwapDb if slots.is_some() => Err("SWAPDB is not allowed in cluster mode".into()),
            KeyspaceCommand::SwapDb => {
                let call = RedisCall::of(&rename::SWAPDB, self.db, args.to_vec());
                validate_call(&call, release)?;
                self.check_room_to_swap(dbs)?;
                self.write_all_keys([call])
            }
        }
    }

    /// A swap adds no data, so the limit on a trial's growth does not see its copies.
    fn check_room_to_swap(&mut self, dbs: [Database; 2]) -> Result<(), Failure> {
        let bytes = match &mut self.shards {
            Some(shards) => shards.local_bytes_of(dbs)?,
            None => self.keyspace.bytes_of(dbs),
        };
        if self.process_has_room_for(bytes) { Ok(()) } else { Err(Failure::limit_exceeded(rename::NO_ROOM_FOR_SWAP)) }
    }

    fn flush(&mut self, args: &[Bytes], dbs: impl IntoIterator<Item = Database>) -> Result<RedisReply, Failure> {
        keyspace::check_flush_args(args)?;
        let slots = self.group_slots.clone();
        self.write_all_keys(dbs.into_iter().map(|db| keyspace::flush_call_within(db, slots.as_deref())))
    }

    fn write_all_keys(&mut self, calls: impl IntoIterator<Item = RedisCall>) -> Result<RedisReply, Failure> {
        if self.is_read_only {
            return Err(READ_ONLY.into());
        }
        if let Some(undo) = &mut self.undo {
            undo.save_all(&self.keyspace);
        }
        // Only a limit can fail one of several, and that undoes the whole script.
        let mut outputs = calls.into_iter().map(|call| self.execute_and_record(&call));
        outputs.find_map(|output| output.failure().cloned()).map_or(Ok(RedisReply::Done), Err)
    }
}

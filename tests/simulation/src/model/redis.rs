//! Translates what a Redis client has sent and received.

use std::collections::BTreeMap;

use bytes::Bytes;
use steadfast_codec::limits::{LOCK_HOLDERS_MAX, RequestLimits};
use steadfast_codec::types::{self, Database, ReleaseVersion, Slot};
use steadfast_state::commands::{self, CommandSpec, KeySplit};
use steadfast_state::entry::call::RedisCall;
use steadfast_state::entry::request::KeyCommand;

use super::locks::LockMode;
use super::store::{self, Action, DUMP_SCRIPT, Guards, SessionAction};
use super::translate::{Acquisition, Fate, Translator, key};
use crate::clients::Exchange;
use crate::names::{self, FUNCTION_BODY, Footprint, SHORT_TTL_MS_MAX};
use crate::value::Value;

/// The words of a command.
struct CommandWords<'a>(&'a [Bytes]);

impl CommandWords<'_> {
    fn text(&self, at: usize) -> &str {
        self.0.get(at).and_then(|word| str::from_utf8(word).ok()).unwrap_or_default()
    }

    fn number(&self, at: usize) -> i64 {
        self.text(at).parse().unwrap_or(0)
    }

    /// Returns the word after an option.
    fn option(&self, name: &str) -> Option<String> {
        Some(self.text(self.0.iter().position(|word| word == name)? + 1).to_owned())
    }

    fn option_number(&self, name: &str) -> Option<i64> {
        self.option(name)?.parse().ok()
    }

    fn db(&self) -> Option<Database> {
        Database::new(self.text(1).parse().ok()?)
    }
}

impl Translator<'_> {
    pub(super) fn translate_redis(&mut self, exchange: &Exchange) {
        let mut state = self.connections.remove(&exchange.connection).unwrap_or_default();
        let (mut at, requests) = (0, &exchange.requests);
        while let Some(request) = requests.get(at) {
            let (words, db) = (CommandWords(&request.words), state.db.unwrap_or(self.db()));
            let reply = self.begin_request(&request.text, exchange.replies.get(at));
            let is_accepted = !reply.is_some_and(Value::is_error);
            let end = requests[at..].iter().position(|it| it.words[0] == "EXEC" || it.words[0] == "DISCARD");
            match words.text(0) {
                "MULTI" if is_accepted => {
                    let queued = &requests[at + 1..end.map_or(requests.len(), |end| at + end)];
                    at += queued.len() + 1;
                    let text: Vec<_> = queued.iter().map(|it| &*it.text).collect();
                    let reply =
                        self.begin_request(&format!("MULTI ; {} ; EXEC", text.join(" ; ")), exchange.replies.get(at));
                    let guards = Guards { watches: std::mem::take(&mut state.watches), ..self.guards() };
                    if requests.get(at).is_some_and(|it| it.words[0] == "EXEC") {
                        let commands: Vec<_> = queued.iter().map(|it| &it.words[..]).collect();
                        state.db = Some(self.add_transaction(&commands, db, guards, reply));
                    }
                }
                "SELECT" if is_accepted => state.db = words.db(),
                "UNWATCH" if is_accepted => state.watches.clear(),
                "WATCH" => {
                    for name in &request.words[1..] {
                        let (number, fate) = (self.operations.len(), self.fate(reply));
                        let footprint = names::named_keys(&String::from_utf8_lossy(name));
                        self.add(Action::Watch(number, key(db, name)), fate, footprint);
                        state.watches.extend(number..self.operations.len());
                    }
                }
                "EXEC" | "DISCARD" | "MULTI" | "SELECT" | "UNWATCH" | "FENCE" | "EPHEMERAL" | "IDEMPOTENT" => {}
                _ => self.add_command(&words, db, reply),
            }
            at += 1;
        }
        self.connections.insert(exchange.connection, state);
    }

    /// Returns the connection's database afterwards.
    fn add_transaction(
        &mut self,
        commands: &[&[Bytes]],
        before: Database,
        mut guards: Guards,
        reply: Option<&Value>,
    ) -> Database {
        let (mut db, mut calls) = (before, Vec::new());
        for (place, words) in commands.iter().map(|words| CommandWords(words)).enumerate() {
            match words.text(0) {
                "SELECT" => db = words.db().unwrap_or(db),
                "FENCE" => guards.fence = Some((words.text(1).to_owned(), words.number(2))),
                "EPHEMERAL" => guards.real_session = Some(words.number(1)),
                "IDEMPOTENT" => guards.idempotency_key = Some(words.text(1).to_owned()),
                _ => calls.extend(self.parse_call(words.0, db).map(|call| (place, call))),
            }
        }
        let fate = self.fate(reply).map(|reply| match &reply {
            Value::List(all) if all.len() == commands.len() => {
                Value::List(calls.iter().map(|(at, _)| all[*at].clone()).collect())
            }
            _ => reply,
        });
        let has_run = matches!(fate, Fate::Answered(Value::List(_)));
        if !calls.is_empty() {
            self.add_request(vec![store::batch(calls.into_iter().map(|(_, call)| call).collect(), true)], guards, fate);
        }
        if has_run { db } else { before }
    }

    /// Returns the call for a command on data, if it is one and is valid.
    pub(super) fn parse_call(&mut self, words: &[Bytes], db: Database) -> Option<RedisCall> {
        let (name, mut args) = (str::from_utf8(&words[0]).ok()?, words[1..].to_vec());
        let script = if name.ends_with("_RO") { "EVAL_RO" } else { "EVAL" };
        let call = match name {
            "DBSIZE" | "FLUSHALL" | "FLUSHDB" | "KEYS" | "RANDOMKEY" | "SCAN" | "SWAPDB" => {
                store::call(db, "KEYSPACE", words.to_vec())
            }
            "EVALSHA" | "EVALSHA_RO" => {
                args[0] = self.scripts.get(str::from_utf8(&args[0]).ok()?)?.clone();
                store::call(db, script, args)
            }
            "FCALL" | "FCALL_RO" => {
                args[0] = FUNCTION_BODY.into();
                store::call(db, script, args)
            }
            _ => RedisCall::in_db(CommandSpec::by_name(name.as_bytes())?.0, db, args),
        };
        commands::validate_call_within(&call, ReleaseVersion::LATEST, RequestLimits::DEFAULT).ok()?;
        Some(call.geosearchstore_args().map_or(call, |args| store::call(db, "GEOSEARCHSTORE", args)))
    }

    fn add_command(&mut self, words: &CommandWords<'_>, db: Database, reply: Option<&Value>) {
        if let ("SCRIPT", "LOAD") = (words.text(0), words.text(1)) {
            self.scripts.insert(steadfast_lua::sha1_hex(&words.0[2]), words.0[2].clone());
            return;
        }
        let fate = self.fate(reply);
        match (words.text(0), &fate) {
            ("SESSION" | "LOCK" | "UNLOCK" | "LOCKINFO" | "LOCKLIST" | "LOCKVALUE", _) => {
                self.add_session_command(words, fate)
            }
            ("SETSEQ", _) => {
                let value = types::Value::try_from(words.0[2].clone()).expect("it is short");
                let (idempotency_key, real_session) = (words.option("IDEMPOTENT"), words.option_number("EPHEMERAL"));
                let put = KeyCommand::Put { key: key(db, &words.0[1]), value, ttl: None };
                self.add_sequential(put, Guards { idempotency_key, real_session, ..self.guards() }, fate);
            }
            ("KEYS", Fate::Answered(Value::List(keys))) => self.add_listing(db, "", keys),
            ("SCAN", Fate::Answered(Value::List(page)))
                if page[0].as_str() == "0" && words.option("TYPE").is_none() =>
            {
                self.add_listing(db, "", page[1].items());
            }
            ("KEYS" | "SCAN" | "RANDOMKEY", _) => {}
            ("EVAL_RO", _) if words.text(1) == DUMP_SCRIPT => {
                self.add(Action::Dump { is_backup: false }, fate, Footprint::MAX)
            }
            _ => self.parse_call(words.0, db).into_iter().for_each(|call| self.add_data_command(call, fate.clone())),
        }
    }

    fn add_data_command(&mut self, call: RedisCall, fate: Fate) {
        let spec = CommandSpec::by_number(call.operation).expect("it is declared");
        if self.rules.splits_multi_key && matches!(spec.keys.split, Some(KeySplit::Values | KeySplit::Sum)) {
            return self.add_split_command(&call, spec, fate);
        }
        let Some(wait) = call.blocking_spec() else { return self.add_call(call, fate) };
        if call.name() == "XREADGROUP" {
            // A consumer is listed while it waits, whatever then becomes of its command.
            for awaited in &wait.keys {
                let args = ["CREATECONSUMER".into(), awaited.key.clone(), call.args[1].clone(), call.args[2].clone()];
                self.add_call(store::call(call.db, "XGROUP", args), Fate::Unknown);
            }
        }
        // `$` stands for the last entry at an earlier instant. After a wait, keys that fail the call do not count.
        if call.xinfo_calls_for_dollar_ids().is_empty() {
            // A pop ends at one key, but a read may return any of its streams.
            // See exceptions.toml: streams-of-a-woken-read.
            let mut parts: Vec<Vec<&Bytes>> = Vec::new();
            for awaited in &wait.keys {
                if call.name().starts_with('X') {
                    let larger = parts.iter().map(|part| part.iter().copied().chain([&awaited.key]).collect());
                    parts = larger.chain(parts.iter().cloned()).collect();
                }
                parts.push(vec![&awaited.key]);
            }
            let parts = parts.iter().map(|part| call.restrict_to_keys(|key| part.contains(&key)));
            let has_item = !matches!(fate, Fate::Answered(Value::Nil));
            let calls = [call.clone()].into_iter().chain(parts.filter(|part| has_item && *part != call));
            self.add_request(calls.map(|it| store::batch(vec![it], false)).collect(), self.guards(), fate.in_batch());
        }
    }

    /// Adds a command that is atomic only within each slot.
    fn add_split_command(&mut self, call: &RedisCall, spec: &CommandSpec, fate: Fate) {
        let mut slots: BTreeMap<Slot, Vec<(usize, &[Bytes])>> = BTreeMap::new();
        for (place, args) in call.args.chunks(spec.keys.step.into()).enumerate() {
            slots.entry(Slot::for_key_bytes(&args[0])).or_default().push((place, args));
        }
        if slots.len() == 1 || !["MSET", "MGET", "DEL", "UNLINK", "EXISTS", "TOUCH"].contains(&spec.name) {
            return self.add_call(call.clone(), fate);
        }
        for part in slots.values() {
            let args = part.iter().flat_map(|(_, args)| args.to_vec()).collect();
            self.add_call(
                RedisCall { args, ..*call },
                fate.clone().map_success(|reply| match reply {
                    Value::List(values) => Value::List(part.iter().map(|(place, _)| values[*place].clone()).collect()),
                    _ => Value::Any,
                }),
            );
        }
    }

    fn add_session_command(&mut self, words: &CommandWords<'_>, fate: Fate) {
        let (lock, session, idempotency_key) = (words.text(1).to_owned(), words.number(2), words.option("IDEMPOTENT"));
        let list =
            |items: &Value, convert: fn(&Value) -> Value| Value::List(items.items().iter().map(convert).collect());
        let (action, fate) = match (words.text(0), words.text(1)) {
            ("LOCK", _) => {
                let shared = words.option("SHARED").map(|_| LOCK_HOLDERS_MAX.into());
                let permits = words.option_number("PERMITS").or(shared).unwrap_or(1);
                let mode = LockMode { permits, value: words.option("VALUE").unwrap_or_default() };
                let (waits, keeps_place) = (words.option("WAIT").is_some(), words.option("KEEPPLACE").is_some());
                return self.add_acquisition(
                    session,
                    Acquisition { lock, mode, waits, keeps_place, idempotency_key },
                    fate,
                );
            }
            ("UNLOCK", _) => {
                (SessionAction::Release { lock, real_token: words.option_number("FENCE"), idempotency_key }, fate)
            }
            ("LOCKINFO", _) => {
                let claims = |info: Value| Value::List([info.items()[1].items(), info.items()[3].items()].concat());
                let values = |claim: &Value| Value::List(claim.items().iter().skip(1).step_by(2).cloned().collect());
                (SessionAction::Describe(lock), fate.map_success(|info| list(&claims(info), values)))
            }
            ("LOCKVALUE", _) => {
                let (real_token, value) = (words.number(3), words.text(4).to_owned());
                (SessionAction::SetValue { lock, real_token, value, idempotency_key }, fate)
            }
            ("LOCKLIST", _) => {
                let values = |lock: &Value| Value::List(lock.items().iter().skip(1).step_by(2).cloned().collect());
                let [prefix, after] = ["PREFIX", "AFTER"].map(|name| words.option(name).unwrap_or_default());
                (SessionAction::ListLocks { prefix, after }, fate.map_success(|all| list(&all, values)))
            }
            (_, "OPEN") => (SessionAction::Open { may_expire: session.cast_unsigned() < SHORT_TTL_MS_MAX }, fate),
            (_, "LIST") => (SessionAction::List, fate.map_success(|all| list(&all, |it| it.items()[1].clone()))),
            (_, "INFO") => (SessionAction::Inspect, fate.map_success(|info| info.items()[9].clone())),
            (_, "CLOSE") => (SessionAction::Close, fate),
            _ => (SessionAction::KeepAlive, fate),
        };
        self.add_session_action(session, action, fate);
    }
}

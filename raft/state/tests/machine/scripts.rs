//! Runs the scripts in `state/scripts/`, each as a test of its own.
//!
//! `UPDATE_GOLDENFILES=1 cargo test` rewrites what they expect; read the difference.
//!
//! ```text
//!   put KEY VALUE [ttl=MS] [if=COND]   \
//!   delete KEY [if=COND]                |
//!   incr KEY [BY] [initial=N] [min=N] [max=N] [ttl=MS|renew=MS] [if=COND]
//!   txn [if KEY absent|present|REVISION|=VALUE ...] then|else STEP ... [found_bytes_max=N], where a
//!     STEP is get KEY, put KEY VALUE, delete KEY or incr KEY BY
//!   own all|none|FIRST-LAST,... epoch=N | each an entry of its own [at=TIME] [expired_max=N],
//!   bootstrap CLUSTER PEER ...          | unless the block begins with
//!   activate SHARD attempt=N epoch=N    | entry at=TIME [expired_max=N]
//!   announce NODE PEER HTTP             |
//!   zone NODE ZONE | joined NODE        |
//!   changed SHARD NUMBER made|not       |
//!   decide AT DECISION                  |
//!   do OPERATION WORD ...              |  an operation of `steadfast_state::commands`; one that reads is asked at=TIME
//!   tick                               /
//!   get KEY
//!   dump
//!   map
//! ```
//!
//! A `DECISION` is `add PEER`, `replace NODE PEER`, `remove|drain|undrain NODE`, `pause`, `resume`,
//! `place SHARD NODE ...`, `take-back SHARD`, `forget NODE` or `end OPERATION [WHY]`.
//! `bootstrap` numbers the nodes from 1 and gives them three shards, 0 to 2. `COND` is `absent`, `present` or a
//! revision. Without `at` the time stands still; without `expired_max` an entry removes up to ten keys.

use std::error::Error;
use std::fmt::Write;
use std::path::Path;

use bytes::Bytes;
use goldenscript::{ArgumentConsumer, Block, Context, Runner};
use steadfast_codec::types::{
    ClusterId, GroupId, LogTime, MembershipOperationId, NodeId, ReleaseVersion, ReplicaId, Revision, ShardId, Slot,
    SlotMapEpoch, TtlMs,
};
use steadfast_state::commands::{self, CommandSpec};
use steadfast_state::entry::call::{RedisCall, RedisReply};
use steadfast_state::entry::increment::{IncrementCommand, IncrementResult, IncrementTtlPolicy};
use steadfast_state::entry::membership::{
    MembershipOperationStep, MembershipRequest, NodeAddresses, PendingShardReplicaChange,
};
use steadfast_state::entry::meta::{GroupCreationPhase, InitialClusterMap, MetaCommand, ShardRecord};
use steadfast_state::entry::reply::{KeyCommandResult, LogCommandReply, LogCommandResult, VersionedValue, WriteResult};
use steadfast_state::entry::request::{
    Atomicity, BatchExecutionContext, Condition, KeyCommand, Predicate, WriteRequest,
};
use steadfast_state::entry::{LogCommand, TimestampedLogCommands};
use steadfast_state::machine::meta::{ClusterMap, MembershipOperationRecord, NodePhase, NodeRecord};
use steadfast_state::machine::{ShardStateMachine, SlotUnavailable, StoredKeyValue};
use steadfast_state::values::collection::{Collection, KeyContent};
use steadfast_state::values::map::FieldPair;
use steadfast_state::values::sequence::SequenceItemRef;
use steadfast_state::values::zset::ScoredMember;

use crate::codec::any::single_command;
use crate::codec::{slot_ranges, test_key, test_value};

macro_rules! scripts {
    ($($name:ident),* $(,)?) => {
        const SCRIPTS: &[&str] = &[$(stringify!($name)),*];
        $(
            #[test]
            fn $name() {
                let path = Path::new(DIRECTORY).join(stringify!($name));
                goldenscript::run(&mut GoldenScriptRunner::default(), path).expect("the script runs");
            }
        )*
    };
}

const DIRECTORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/scripts");

scripts! {
    bloom,
    collections,
    conditions,
    delete,
    expire,
    expiry_bounded,
    expiry_by_log_time,
    expiry_of_fields,
    hyperloglog,
    increment,
    lua,
    many_commands,
    map,
    membership,
    ownership,
    put_get,
    put_moves_deadline,
    rate_limit,
    read_and_change,
    revisions,
    sort,
    streams,
    time_never_goes_back,
    transaction,
    ttl,
}

#[test]
fn golden_script_list_names_every_file_in_its_directory() {
    let files = std::fs::read_dir(DIRECTORY).expect("the directory is there");
    let mut names: Vec<_> = files.map(|file| file.expect("a file").file_name()).collect();
    names.sort();
    assert_eq!(names, SCRIPTS);
}

#[derive(Default)]
struct GoldenScriptRunner {
    state: ShardStateMachine,
    /// The entry that the commands of this block make up.
    open: Option<TimestampedLogCommands>,
}

impl Runner for GoldenScriptRunner {
    type Command = goldenscript::Command;

    fn run(&mut self, command: &goldenscript::Command, _context: &Context) -> Result<String, Box<dyn Error>> {
        let mut args = command.consume_args();
        let output = match command.name.as_str() {
            "get" => self.run_get(&mut args)?,
            "do" => self.run_redis_call(&mut args)?,
            "dump" => self.dump_state(),
            "map" => format_cluster_map(self.state.cluster_map()),
            "entry" => {
                self.open = Some(self.parse_entry(&mut args)?);
                String::new()
            }
            "tick" => self.apply_and_format(&self.parse_entry(&mut args)?),
            name => {
                let parsed = parse_command(name, &mut args)?;
                self.queue_or_apply(parsed, &mut args)?
            }
        };
        args.reject_next()?;
        Ok(output)
    }

    fn end_block(&mut self, _block: &Block) -> Result<String, Box<dyn Error>> {
        let entry = self.open.take();
        Ok(entry.map(|entry| self.apply_and_format(&entry)).unwrap_or_default())
    }
}

impl GoldenScriptRunner {
    fn parse_entry(&self, args: &mut ArgumentConsumer<'_>) -> Result<TimestampedLogCommands, Box<dyn Error>> {
        let stamp = args.take_key("at").map(str::parse).transpose()?;
        let expired_max = args.take_key("expired_max").map(str::parse).transpose()?;
        Ok(TimestampedLogCommands {
            stamp: stamp.map_or(self.state.now(), LogTime),
            expired_max: expired_max.unwrap_or(10),
            eviction: None,
            commands: vec![],
        })
    }

    fn queue_or_apply(
        &mut self,
        command: LogCommand,
        args: &mut ArgumentConsumer<'_>,
    ) -> Result<String, Box<dyn Error>> {
        if let Some(entry) = &mut self.open {
            entry.commands.push(command);
            return Ok(String::new());
        }
        let mut entry = self.parse_entry(args)?;
        entry.commands.push(command);
        Ok(self.apply_and_format(&entry))
    }

    fn apply_and_format(&mut self, entry: &TimestampedLogCommands) -> String {
        if !entry.commands.iter().any(LogCommand::has_scripts) {
            let replies = self.state.apply(entry).replies;
            return replies.iter().zip(&entry.commands).map(|(it, of)| format_reply(it, of)).collect();
        }
        let effects = self.state.clone().expand_scripts_into_writes(entry.clone(), &mut steadfast_lua::run_script);
        let replies = self.state.apply(&effects.entry).replies.into_iter();
        let replies = replies.zip(effects.script_replies);
        let replies = replies.map(|(it, of_script)| of_script.map_or(it.clone(), |of| of.substitute_result_in(&it)));
        replies.zip(&entry.commands).map(|(it, of)| format_reply(&it, of)).collect()
    }

    fn run_redis_call(&mut self, args: &mut ArgumentConsumer<'_>) -> Result<String, Box<dyn Error>> {
        let name = args.next_pos().ok_or("an operation is missing")?.to_owned();
        let (operation, spec) = CommandSpec::by_name(name.as_bytes()).ok_or("unknown operation")?;
        let mut words = vec![];
        while let Some(arg) = args.next_pos() {
            words.push(Bytes::copy_from_slice(arg.as_bytes()));
        }
        let call = RedisCall::new(operation, words);
        if let Err(failure) = commands::validate_call(&call, ReleaseVersion::LATEST) {
            return Ok(format!("refused: {failure}"));
        }
        if spec.is_write() {
            let options = BatchExecutionContext { output_bytes_max: 64, visits_max: 16, ..Default::default() };
            return self.queue_or_apply(LogCommand::Write(WriteRequest::batch(Vec::new(), [call], options)), args);
        }
        let now = args.take_key("at").map_or(Ok(self.state.now().0), str::parse)?;
        Ok(
            match self.state.run_reads(
                &[call],
                LogTime(now),
                steadfast_state::context::CommandContext::with_default_limits(0),
                &Default::default(),
            ) {
                Ok(Ok(outputs)) => outputs.iter().map(format_call_reply).collect(),
                Ok(Err(due)) => format!("due at {due}"),
                Err(why) => unavailable(why),
            },
        )
    }

    fn run_get(&self, args: &mut ArgumentConsumer<'_>) -> Result<String, Box<dyn Error>> {
        let name = args.next_pos().ok_or("a key is missing")?;
        Ok(match self.state.get(&test_key(name)) {
            Ok(Some(stored)) => format_stored(name, stored),
            Ok(None) => "none".into(),
            Err(why) => unavailable(why),
        })
    }

    fn dump_state(&self) -> String {
        let state = &self.state;
        let mut out = format!(
            "now={} applied={} epoch={} keys={} bytes={}",
            state.now(),
            state.revision(),
            state.epoch(),
            state.key_count(),
            state.bytes(),
        );
        if let Some(deadline) = state.next_deadline() {
            let overdue = if state.has_expired_keys() { " (overdue)" } else { "" };
            write!(out, " next_deadline={deadline}{overdue}").expect("strings take all");
        }
        for stored in state.keyspace().iter() {
            let expired = if stored.exists_at(state.now()) { "" } else { " (expired)" };
            let name = stored.key().escape_ascii().to_string();
            write!(out, "\n{}{expired}", format_stored(&name, stored)).expect("strings take all");
        }
        out
    }
}

fn parse_command(name: &str, args: &mut ArgumentConsumer<'_>) -> Result<LogCommand, Box<dyn Error>> {
    if name == "bootstrap" {
        return Ok(LogCommand::Meta(MetaCommand::Bootstrap(parse_bootstrap(args)?)));
    }
    if let "zone" | "joined" | "changed" | "decide" = name {
        return Ok(LogCommand::Meta(parse_membership(name, args)?));
    }
    if name == "txn" {
        return Ok(LogCommand::Write(parse_transaction(args)?));
    }
    if name == "incr" {
        let increment = Box::new(parse_increment(args)?);
        return Ok(single_command(KeyCommand::Increment(increment), parse_condition(args)?));
    }
    let mut next = |what: &str| args.next_pos().ok_or_else(|| format!("{what} is missing"));
    Ok(match name {
        "put" => single_command(
            KeyCommand::Put {
                key: test_key(next("key")?),
                value: test_value(next("value")?),
                ttl: args.take_key("ttl").map(str::parse).transpose()?.map(TtlMs),
            },
            parse_condition(args)?,
        ),
        "delete" => single_command(KeyCommand::Delete(test_key(next("key")?)), parse_condition(args)?),
        "own" => LogCommand::OwnSlots {
            slots: match next("slots")? {
                "all" => slot_ranges(&[(0, Slot::COUNT - 1)]),
                "none" => vec![],
                list => slot_ranges(&list.split(',').map(parse_slot_range).collect::<Result<Vec<_>, _>>()?),
            },
            epoch: SlotMapEpoch(args.take_key("epoch").ok_or("epoch is missing")?.parse()?),
        },
        "activate" => LogCommand::Meta(MetaCommand::Activate {
            group: GroupId {
                shard: ShardId(next("shard")?.parse()?),
                attempt: args.take_key("attempt").ok_or("attempt is missing")?.parse()?,
            },
            epoch: SlotMapEpoch(args.take_key("epoch").ok_or("epoch is missing")?.parse()?),
        }),
        "announce" => LogCommand::Meta(MetaCommand::Announce {
            node: NodeId(next("node")?.parse()?),
            addresses: NodeAddresses { peer: next("peer")?.to_owned(), http: next("http")?.to_owned() },
        }),
        other => return Err(format!("unknown command {other}").into()),
    })
}

fn parse_membership(name: &str, args: &mut ArgumentConsumer<'_>) -> Result<MetaCommand, Box<dyn Error>> {
    let mut words = std::iter::from_fn(|| args.next_pos());
    let mut next = || words.next().ok_or("a word is missing");
    Ok(match name {
        "zone" => MetaCommand::SetZone { node: parse_node_id(next()?)?, zone: next()?.to_owned() },
        "joined" => MetaCommand::Joined { node: parse_node_id(next()?)? },
        "changed" => MetaCommand::MembershipChanged {
            shard: ShardId(next()?.parse()?),
            number: next()?.parse()?,
            completed: next()? == "made",
        },
        _decide => {
            let (at, what) = (SlotMapEpoch(next()?.parse()?), next()?);
            let decision = Box::new(parse_decision(what, &mut words)?);
            MetaCommand::Decide { at, decision }
        }
    })
}

fn parse_decision<'a>(
    what: &str,
    args: &mut impl Iterator<Item = &'a str>,
) -> Result<MembershipOperationStep, Box<dyn Error>> {
    let mut next = || args.next().ok_or("a word is missing");
    let addresses = |peer: &str| NodeAddresses { peer: peer.to_owned(), http: String::new() };
    let request = match what {
        "add" => MembershipRequest::Add { addresses: addresses(next()?), zone: String::new() },
        "replace" => {
            let node = parse_node_id(next()?)?;
            MembershipRequest::Replace { node, addresses: addresses(next()?), zone: String::new() }
        }
        "remove" => MembershipRequest::Remove { node: parse_node_id(next()?)? },
        "drain" => MembershipRequest::Drain { node: parse_node_id(next()?)? },
        "undrain" => MembershipRequest::Undrain { node: parse_node_id(next()?)? },
        "pause" => MembershipRequest::Pause,
        "resume" => MembershipRequest::Resume,
        "place" => {
            let shard = ShardId(next()?.parse()?);
            let nodes = args.map(parse_node_id).collect::<Result<_, _>>()?;
            return Ok(MembershipOperationStep::Place { shard, nodes });
        }
        "take-back" => return Ok(MembershipOperationStep::RollBack { shard: ShardId(next()?.parse()?) }),
        "forget" => return Ok(MembershipOperationStep::RemoveNode { node: parse_node_id(next()?)? }),
        "end" => {
            let operation = MembershipOperationId(next()?.parse()?);
            return Ok(MembershipOperationStep::End { operation, failed: args.next().map(str::to_owned) });
        }
        other => return Err(format!("unknown decision {other}").into()),
    };
    Ok(MembershipOperationStep::Begin { request, requested_by: "a script".into(), history_max: 2 })
}

fn parse_node_id(text: &str) -> Result<NodeId, Box<dyn Error>> {
    Ok(NodeId(text.parse()?))
}

fn parse_increment(args: &mut ArgumentConsumer<'_>) -> Result<IncrementCommand, Box<dyn Error>> {
    let key = test_key(args.next_pos().ok_or("key is missing")?);
    let by = args.next_pos().map_or(Ok(1), str::parse)?;
    let mut number = |name| args.take_key(name).map(str::parse).transpose();
    let (initial, min, max) = (number("initial")?.unwrap_or(0), number("min")?, number("max")?);
    let mut ttl = |name| args.take_key(name).map(str::parse).transpose();
    let ttl_policy = match (ttl("ttl")?, ttl("renew")?) {
        (Some(ms), _) => IncrementTtlPolicy::OnCreate(TtlMs(ms)),
        (None, Some(ms)) => IncrementTtlPolicy::Renew(TtlMs(ms)),
        (None, None) => IncrementTtlPolicy::Keep,
    };
    Ok(IncrementCommand { key, by, initial, min, max, ttl_policy })
}

fn parse_transaction(args: &mut ArgumentConsumer<'_>) -> Result<WriteRequest, Box<dyn Error>> {
    let found_bytes_max = args.take_key("found_bytes_max").map_or(Ok(u32::MAX), str::parse)?;
    let (mut conditions, mut then, mut otherwise) = (Vec::new(), Vec::new(), Vec::new());
    let mut section = "";
    while let Some(arg) = args.next_pos() {
        if ["if", "then", "else"].contains(&arg) {
            section = arg;
            continue;
        }
        let mut next = || args.next_pos().ok_or_else(|| format!("{arg} lacks something"));
        if section == "if" {
            let predicate = match next()? {
                "absent" => Predicate::Absent,
                "present" => Predicate::Present,
                other => match other.strip_prefix('=') {
                    Some(text) => Predicate::ValueIs(test_value(text)),
                    None => Predicate::RevisionIs(Revision(other.parse()?)),
                },
            };
            conditions.push(Condition { key: test_key(arg), predicate });
            continue;
        }
        let key = test_key(next()?);
        let step = match arg {
            "get" => KeyCommand::Get(key),
            "put" => KeyCommand::Put { key, value: test_value(next()?), ttl: None },
            "delete" => KeyCommand::Delete(key),
            "incr" => {
                let (by, ttl_policy) = (next()?.parse()?, IncrementTtlPolicy::Keep);
                KeyCommand::Increment(Box::new(IncrementCommand {
                    key,
                    by,
                    initial: 0,
                    min: Some(0),
                    max: None,
                    ttl_policy,
                }))
            }
            other => return Err(format!("unknown step {other}").into()),
        };
        match section {
            "then" => then.push(step),
            "else" => otherwise.push(step),
            _ => return Err("then or else is missing".into()),
        }
    }
    Ok(WriteRequest::transaction(conditions, then, otherwise, found_bytes_max))
}

fn format_step(result: &KeyCommandResult) -> String {
    match result {
        KeyCommandResult::Found(None) => "none".into(),
        KeyCommandResult::Found(Some(VersionedValue { value, revision, deadline })) => {
            format!("{value:?} @{revision}{}", format_deadline(*deadline))
        }
        KeyCommandResult::Stored { created: true, .. } => "created".into(),
        KeyCommandResult::Stored { created: false, .. } => "replaced".into(),
        KeyCommandResult::Deleted { existed: true } => "deleted".into(),
        KeyCommandResult::Deleted { existed: false } => "nothing to delete".into(),
        KeyCommandResult::Incremented(counted) => format!("counted {}", counted.value),
        KeyCommandResult::Session(result) => format!("{result:?}"),
        KeyCommandResult::Output(output) => format_call_reply(output),
        KeyCommandResult::OfShard { result, .. } => format_step(result),
    }
}

fn format_call_reply(output: &RedisReply) -> String {
    match output {
        RedisReply::Nil | RedisReply::NilList => "nil".into(),
        RedisReply::Boolean(value) => value.to_string(),
        RedisReply::Done => "OK".into(),
        RedisReply::Status(text) => text.clone().into_owned(),
        RedisReply::Integer(number) => number.to_string(),
        RedisReply::Bytes(bytes) | RedisReply::Verbatim(bytes) => format!("\"{}\"", bytes.escape_ascii()),
        RedisReply::Number(text) | RedisReply::BigNumber(text) => text.clone(),
        RedisReply::List(list) => {
            format!("[{}]", list.iter().map(format_call_reply).collect::<Vec<_>>().join(", "))
        }
        RedisReply::Set(list) => {
            format!("{{{}}}", list.iter().map(format_call_reply).collect::<Vec<_>>().join(", "))
        }
        RedisReply::Map(pairs) | RedisReply::Pairs(pairs) | RedisReply::Named(pairs) => {
            let pair = |(a, b): &(RedisReply, RedisReply)| format!("{} {}", format_call_reply(a), format_call_reply(b));
            format!("({})", pairs.iter().map(pair).collect::<Vec<_>>().join(", "))
        }
        RedisReply::Failed(text) => format!("failed: {text}"),
        RedisReply::Error(text) => format!("error: {text}"),
        RedisReply::WithMessages(reply, _) | RedisReply::WithReads(reply, _) | RedisReply::WithCalls(reply, _) => {
            format_call_reply(reply)
        }
    }
}

fn parse_slot_range(text: &str) -> Result<(u16, u16), Box<dyn Error>> {
    let (first, last) = text.split_once('-').ok_or("a range is FIRST-LAST")?;
    Ok((first.parse()?, last.parse()?))
}

fn parse_condition(args: &mut ArgumentConsumer<'_>) -> Result<Option<Predicate>, Box<dyn Error>> {
    Ok(match args.take_key("if") {
        None => None,
        Some("absent") => Some(Predicate::Absent),
        Some("present") => Some(Predicate::Present),
        Some(revision) => Some(Predicate::RevisionIs(Revision(revision.parse()?))),
    })
}

fn format_stored(name: &str, stored: &StoredKeyValue) -> String {
    let held = match stored.content() {
        KeyContent::Value(value) => format!("{value:?}"),
        KeyContent::Collection(collection) => {
            let items = collection.entries().iter().map(|entry| format_item(&collection, entry));
            format!("{}[{}]", collection.kind().name(), items.collect::<Vec<_>>().join(" "))
        }
    };
    format!("{name}={held} @{}{}", stored.revision(), format_deadline(stored.deadline()))
}

fn format_item(collection: &Collection, entry: SequenceItemRef<'_>) -> String {
    let text = |item: SequenceItemRef<'_>| item.bytes().escape_ascii().to_string();
    match collection {
        Collection::List(_) | Collection::Stream(_) | Collection::Bloom(_) => text(entry),
        Collection::Hash(hash) => {
            let FieldPair { name, value } = FieldPair::decode(entry);
            let end = format_deadline(hash.field_deadline(name.bytes()));
            format!("{}={}{end}", text(name), text(value))
        }
        Collection::Set(_) => text(FieldPair::decode(entry).name),
        Collection::SortedSet(_) => {
            format!("{}:{}", ScoredMember::decode(entry).score, text(ScoredMember::decode(entry).member))
        }
    }
}

fn format_deadline(deadline: Option<LogTime>) -> String {
    deadline.map(|deadline| format!(" until {deadline}")).unwrap_or_default()
}

fn format_reply(reply: &LogCommandReply, command: &LogCommand) -> String {
    let LogCommandReply { result, applied, log_time } = reply;
    let result = match result {
        LogCommandResult::Write(result) => format_result(result, &command.as_write_request().expect("a write").mode),
        LogCommandResult::WrongShard { epoch } => format!("wrong shard, epoch={epoch}"),
        LogCommandResult::Owned { epoch } => format!("owned, epoch={epoch}"),
        LogCommandResult::NoUpload => "no upload".into(),
        LogCommandResult::Locked => "locked".into(),
        LogCommandResult::Restore(refusal) => format!("refused: {refusal}"),
        LogCommandResult::TwoPhase { is_accepted } => format!("accepted={is_accepted}"),
        LogCommandResult::OverLimit(violation) => format!("refused: {violation}"),
        LogCommandResult::Meta { version, changed: true } => format!("changed, version={version}"),
        LogCommandResult::Meta { version, changed: false } => format!("void, version={version}"),
    };
    format!("{result} (applied={applied} now={log_time})\n")
}

fn format_result(result: &WriteResult, mode: &Atomicity) -> String {
    let list = |succeeded: &bool| if *succeeded { "then" } else { "else" };
    match (result, mode) {
        (WriteResult::ConditionFailed { current: Some(revision) }, _) => {
            format!("refused, the key is @{revision}")
        }
        (WriteResult::ConditionFailed { current: None }, _) => "refused, no such key".into(),
        (WriteResult::Undone(why), _) => format!("undone: {why}"),
        (WriteResult::Aborted { reason, .. }, Atomicity::Single) => {
            format!("not counted: {reason}")
        }
        (WriteResult::Aborted { succeeded, index, reason }, _) => {
            format!("aborted at {}[{index}]: {reason}", list(succeeded))
        }
        (WriteResult::Executed { succeeded, changed, results }, Atomicity::Transaction { .. }) => {
            let changed = if *changed { ", changed" } else { "" };
            let results: Vec<_> = results.iter().map(format_step).collect();
            format!("{}{changed} [{}]", list(succeeded), results.join(", "))
        }
        (WriteResult::Executed { results, .. }, _) => match &results[..] {
            [stored @ KeyCommandResult::Stored { deadline, .. }] => format_step(stored) + &format_deadline(*deadline),
            [KeyCommandResult::Incremented(IncrementResult { value, created, deadline })] => {
                let what = if *created { "created" } else { "counted" };
                format!("{what} {value}{}", format_deadline(*deadline))
            }
            _ => results.iter().map(format_step).collect(),
        },
    }
}

fn parse_bootstrap(args: &mut ArgumentConsumer<'_>) -> Result<InitialClusterMap, Box<dyn Error>> {
    let cluster = ClusterId(args.next_pos().ok_or("cluster is missing")?.parse()?);
    let peers = std::iter::from_fn(|| args.next_pos());
    let addresses = |peer: &str| NodeAddresses { peer: peer.to_owned(), http: String::new() };
    let nodes: Vec<_> = (1..).map(NodeId).zip(peers.map(addresses)).collect();
    let shards = (0..3).map(|shard| ShardRecord {
        group: GroupId::first_attempt(ShardId(shard)),
        phase: GroupCreationPhase::Creating,
        replicas: nodes.iter().map(|(node, _)| ReplicaId::new(*node, 1)).collect(),
        slots: vec![],
        epoch: SlotMapEpoch(1),
    });
    Ok(InitialClusterMap { cluster, shards: shards.collect(), nodes })
}

fn format_cluster_map(meta: &ClusterMap) -> String {
    let mut out = format!("cluster={} version={}\n", meta.cluster().0, meta.version());
    for (node, record) in meta.nodes() {
        let NodeRecord { addresses: NodeAddresses { peer, http }, zone, counter, phase } = record;
        write!(out, "{node} peer={peer:?} http={http:?} counter={counter}").expect("a string");
        if (phase, &zone[..]) != (&NodePhase::Active, "") {
            write!(out, " zone={zone:?} {phase:?}").expect("a string");
        }
        out.push('\n');
    }
    for record in meta.shards().values() {
        let replicas: Vec<String> = record.replicas.iter().map(ToString::to_string).collect();
        let (group, phase, epoch) = (record.group, record.phase, record.epoch);
        writeln!(out, "{group} {phase:?} epoch={epoch} on {}", replicas.join(" ")).expect("a string");
    }
    for (shard, PendingShardReplicaChange { number, replicas, is_rolling_back }) in meta.pending_changes() {
        let replicas: Vec<String> = replicas.iter().map(ToString::to_string).collect();
        let back = if *is_rolling_back { ", taken back" } else { "" };
        writeln!(out, "{shard} change {number} to {}{back}", replicas.join(" ")).expect("a string");
    }
    for (id, operation) in meta.operations() {
        let MembershipOperationRecord { request, node, ended, changes_made, .. } = operation;
        writeln!(out, "operation {id} {request:?} node={node:?} made={changes_made} {ended:?}").expect("a string");
    }
    out
}

fn unavailable(why: SlotUnavailable) -> String {
    match why {
        SlotUnavailable::NotOwner { epoch } => format!("not the owner, epoch={epoch}"),
        SlotUnavailable::Locked => "locked".to_owned(),
    }
}

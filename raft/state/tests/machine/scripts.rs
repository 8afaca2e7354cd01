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
//! `bootstrap` numbers the nodes from 1 and gives them three shards, 0 to 2. `COND` is `absent`, `present` or a revision. Without `at` the time stands still; without
//! `expired_max` an entry removes up to ten keys.

use std::error::Error;
use std::fmt::Write;
use std::path::Path;

use bytes::Bytes;
use goldenscript::{ArgumentConsumer, Block, Context, Runner};
use steadfast_codec::types::{
    ClusterId, Epoch, GroupId, LogTime, NodeId, OperationId, Release, ReplicaId, Revision, ShardId,
    Slot, TtlMs,
};
use steadfast_state::commands::{self, Operation};
use steadfast_state::entry::call::{Call, Output};
use steadfast_state::entry::increment::{Increment, IncrementResult, TtlPolicy};
use steadfast_state::entry::membership::{Addresses, Decision, MembershipChange, Request};
use steadfast_state::entry::meta::{Bootstrap, MetaCommand, Phase, ShardRecord};
use steadfast_state::entry::reply::{CommandResult, KeyResult, Reply, VersionedValue, WriteResult};
use steadfast_state::entry::request::{
    BatchOptions, Condition, KeyCommand, Predicate, RequestMode, WriteRequest,
};
use steadfast_state::entry::{Command, Entry};
use steadfast_state::machine::meta::{Meta, NodePhase, NodeRecord, OperationRecord};
use steadfast_state::machine::{NotOwner, State, Stored};
use steadfast_state::values::collection::{Collection, Content};
use steadfast_state::values::map::Pair;
use steadfast_state::values::sequence::Item;
use steadfast_state::values::zset::Scored;

use crate::codec::any::single;
use crate::codec::{key, slots, value};

macro_rules! scripts {
    ($($name:ident),* $(,)?) => {
        const SCRIPTS: &[&str] = &[$(stringify!($name)),*];
        $(
            #[test]
            fn $name() {
                let path = Path::new(DIRECTORY).join(stringify!($name));
                goldenscript::run(&mut Scripted::default(), path).expect("the script runs");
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
    read_and_change,
    revisions,
    sort,
    streams,
    time_never_goes_back,
    transaction,
    ttl,
}

#[test]
fn every_script_is_run() {
    let files = std::fs::read_dir(DIRECTORY).expect("the directory is there");
    let mut names: Vec<_> = files.map(|file| file.expect("a file").file_name()).collect();
    names.sort();
    assert_eq!(names, SCRIPTS);
}

#[derive(Default)]
struct Scripted {
    state: State,
    /// The entry that the commands of this block make up.
    open: Option<Entry>,
}

impl Runner for Scripted {
    type Command = goldenscript::Command;

    fn run(
        &mut self,
        command: &goldenscript::Command,
        _context: &Context,
    ) -> Result<String, Box<dyn Error>> {
        let mut args = command.consume_args();
        let output = match command.name.as_str() {
            "get" => self.get(&mut args)?,
            "do" => self.call(&mut args)?,
            "dump" => self.dump(),
            "map" => show_map(self.state.meta()),
            "entry" => {
                self.open = Some(self.entry(&mut args)?);
                String::new()
            }
            "tick" => self.apply(&self.entry(&mut args)?),
            name => {
                let parsed = parse(name, &mut args)?;
                self.add(parsed, &mut args)?
            }
        };
        args.reject_next()?;
        Ok(output)
    }

    fn end_block(&mut self, _block: &Block) -> Result<String, Box<dyn Error>> {
        let entry = self.open.take();
        Ok(entry.map(|entry| self.apply(&entry)).unwrap_or_default())
    }
}

impl Scripted {
    fn entry(&self, args: &mut ArgumentConsumer<'_>) -> Result<Entry, Box<dyn Error>> {
        let stamp = args.take_key("at").map(str::parse).transpose()?;
        let expired_max = args.take_key("expired_max").map(str::parse).transpose()?;
        Ok(Entry {
            stamp: stamp.map_or(self.state.now(), LogTime),
            expired_max: expired_max.unwrap_or(10),
            eviction: None,
            commands: vec![],
        })
    }

    fn add(
        &mut self,
        command: Command,
        args: &mut ArgumentConsumer<'_>,
    ) -> Result<String, Box<dyn Error>> {
        if let Some(entry) = &mut self.open {
            entry.commands.push(command);
            return Ok(String::new());
        }
        let mut entry = self.entry(args)?;
        entry.commands.push(command);
        Ok(self.apply(&entry))
    }

    fn apply(&mut self, entry: &Entry) -> String {
        if !entry.commands.iter().any(Command::has_scripts) {
            let replies = self.state.apply(entry).replies;
            return replies
                .iter()
                .zip(&entry.commands)
                .map(|(it, of)| show_reply(it, of))
                .collect();
        }
        let effects = self.state.clone().run_scripts(entry.clone(), &mut steadfast_lua::run);
        let replies = self.state.apply(&effects.entry).replies.into_iter();
        let replies = replies.zip(effects.script_replies);
        let replies =
            replies.map(|(it, of_script)| of_script.map_or(it.clone(), |of| of.check(&it)));
        replies.zip(&entry.commands).map(|(it, of)| show_reply(&it, of)).collect()
    }

    fn call(&mut self, args: &mut ArgumentConsumer<'_>) -> Result<String, Box<dyn Error>> {
        let name = args.next_pos().ok_or("an operation is missing")?.to_owned();
        let (operation, spec) = Operation::named(name.as_bytes()).ok_or("unknown operation")?;
        let mut words = vec![];
        while let Some(word) = args.next_pos() {
            words.push(Bytes::copy_from_slice(word.as_bytes()));
        }
        let call = Call { operation, words };
        if let Err(failure) = commands::check(&call, Release::LATEST) {
            return Ok(format!("refused: {failure}"));
        }
        if spec.writes() {
            let options =
                BatchOptions { output_bytes_max: 64, visits_max: 16, ..Default::default() };
            return self
                .add(Command::Write(WriteRequest::batch(Vec::new(), [call], options)), args);
        }
        let now = args.take_key("at").map_or(Ok(self.state.now().0), str::parse)?;
        Ok(
            match self.state.read(
                &[call],
                LogTime(now),
                steadfast_state::context::CallContext::outside(0),
            ) {
                Ok(Ok(outputs)) => outputs.iter().map(show_output).collect(),
                Ok(Err(due)) => format!("due at {due}"),
                Err(NotOwner { epoch }) => format!("not the owner, epoch={epoch}"),
            },
        )
    }

    fn get(&self, args: &mut ArgumentConsumer<'_>) -> Result<String, Box<dyn Error>> {
        let name = args.next_pos().ok_or("a key is missing")?;
        Ok(match self.state.get(&key(name)) {
            Ok(Some(stored)) => show_stored(name, stored),
            Ok(None) => "none".into(),
            Err(NotOwner { epoch }) => format!("not the owner, epoch={epoch}"),
        })
    }

    fn dump(&self) -> String {
        let state = &self.state;
        let mut out = format!(
            "now={} applied={} epoch={} keys={} bytes={}",
            state.now(),
            state.applied(),
            state.epoch(),
            state.keys(),
            state.bytes(),
        );
        if let Some(deadline) = state.next_deadline() {
            let overdue = if state.has_expired() { " (overdue)" } else { "" };
            write!(out, " next_deadline={deadline}{overdue}").expect("strings take all");
        }
        for stored in state.keyspace().iter() {
            let expired = if stored.exists_at(state.now()) { "" } else { " (expired)" };
            let name = stored.key().escape_ascii().to_string();
            write!(out, "\n{}{expired}", show_stored(&name, stored)).expect("strings take all");
        }
        out
    }
}

fn parse(name: &str, args: &mut ArgumentConsumer<'_>) -> Result<Command, Box<dyn Error>> {
    if name == "bootstrap" {
        return Ok(Command::Meta(MetaCommand::Bootstrap(bootstrap(args)?)));
    }
    if let "zone" | "joined" | "changed" | "decide" = name {
        return Ok(Command::Meta(parse_membership(name, args)?));
    }
    if name == "txn" {
        return Ok(Command::Write(transaction_of(args)?));
    }
    if name == "incr" {
        let increment = Box::new(parse_increment(args)?);
        return Ok(single(KeyCommand::Increment(increment), condition(args)?));
    }
    let mut next = |what: &str| args.next_pos().ok_or_else(|| format!("{what} is missing"));
    Ok(match name {
        "put" => single(
            KeyCommand::Put {
                key: key(next("key")?),
                value: value(next("value")?),
                ttl: args.take_key("ttl").map(str::parse).transpose()?.map(TtlMs),
            },
            condition(args)?,
        ),
        "delete" => single(KeyCommand::Delete(key(next("key")?)), condition(args)?),
        "own" => Command::Own {
            slots: match next("slots")? {
                "all" => slots(&[(0, Slot::COUNT - 1)]),
                "none" => vec![],
                list => slots(&list.split(',').map(range).collect::<Result<Vec<_>, _>>()?),
            },
            epoch: Epoch(args.take_key("epoch").ok_or("epoch is missing")?.parse()?),
        },
        "activate" => Command::Meta(MetaCommand::Activate {
            group: GroupId {
                shard: ShardId(next("shard")?.parse()?),
                attempt: args.take_key("attempt").ok_or("attempt is missing")?.parse()?,
            },
            epoch: Epoch(args.take_key("epoch").ok_or("epoch is missing")?.parse()?),
        }),
        "announce" => Command::Meta(MetaCommand::Announce {
            node: NodeId(next("node")?.parse()?),
            addresses: Addresses { peer: next("peer")?.to_owned(), http: next("http")?.to_owned() },
        }),
        other => return Err(format!("unknown command {other}").into()),
    })
}

fn parse_membership(
    name: &str,
    args: &mut ArgumentConsumer<'_>,
) -> Result<MetaCommand, Box<dyn Error>> {
    let mut words = std::iter::from_fn(|| args.next_pos());
    let mut next = || words.next().ok_or("a word is missing");
    Ok(match name {
        "zone" => MetaCommand::Zone { node: node(next()?)?, zone: next()?.to_owned() },
        "joined" => MetaCommand::Joined { node: node(next()?)? },
        "changed" => MetaCommand::Changed {
            shard: ShardId(next()?.parse()?),
            number: next()?.parse()?,
            made: next()? == "made",
        },
        _decide => {
            let (at, what) = (Epoch(next()?.parse()?), next()?);
            let decision = Box::new(decision(what, &mut words)?);
            MetaCommand::Decide { at, decision }
        }
    })
}

fn decision<'a>(
    what: &str,
    words: &mut impl Iterator<Item = &'a str>,
) -> Result<Decision, Box<dyn Error>> {
    let mut next = || words.next().ok_or("a word is missing");
    let addresses = |peer: &str| Addresses { peer: peer.to_owned(), http: String::new() };
    let request = match what {
        "add" => Request::Add { addresses: addresses(next()?), zone: String::new() },
        "replace" => {
            let node = node(next()?)?;
            Request::Replace { node, addresses: addresses(next()?), zone: String::new() }
        }
        "remove" => Request::Remove { node: node(next()?)? },
        "drain" => Request::Drain { node: node(next()?)? },
        "undrain" => Request::Undrain { node: node(next()?)? },
        "pause" => Request::Pause,
        "resume" => Request::Resume,
        "place" => {
            let shard = ShardId(next()?.parse()?);
            let nodes = words.map(node).collect::<Result<_, _>>()?;
            return Ok(Decision::Place { shard, nodes });
        }
        "take-back" => return Ok(Decision::TakeBack { shard: ShardId(next()?.parse()?) }),
        "forget" => return Ok(Decision::Forget { node: node(next()?)? }),
        "end" => {
            let operation = OperationId(next()?.parse()?);
            return Ok(Decision::End { operation, failed: words.next().map(str::to_owned) });
        }
        other => return Err(format!("unknown decision {other}").into()),
    };
    Ok(Decision::Begin { request, by: "a script".into(), history_max: 2 })
}

fn node(text: &str) -> Result<NodeId, Box<dyn Error>> {
    Ok(NodeId(text.parse()?))
}

fn parse_increment(args: &mut ArgumentConsumer<'_>) -> Result<Increment, Box<dyn Error>> {
    let key = key(args.next_pos().ok_or("key is missing")?);
    let by = args.next_pos().map_or(Ok(1), str::parse)?;
    let mut number = |name| args.take_key(name).map(str::parse).transpose();
    let (initial, min, max) = (number("initial")?.unwrap_or(0), number("min")?, number("max")?);
    let mut ttl = |name| args.take_key(name).map(str::parse).transpose();
    let life = match (ttl("ttl")?, ttl("renew")?) {
        (Some(ms), _) => TtlPolicy::OfCreated(TtlMs(ms)),
        (None, Some(ms)) => TtlPolicy::Renewed(TtlMs(ms)),
        (None, None) => TtlPolicy::Kept,
    };
    Ok(Increment { key, by, initial, min, max, life })
}

fn transaction_of(args: &mut ArgumentConsumer<'_>) -> Result<WriteRequest, Box<dyn Error>> {
    let found_bytes_max = args.take_key("found_bytes_max").map_or(Ok(u32::MAX), str::parse)?;
    let (mut conditions, mut then, mut otherwise) = (Vec::new(), Vec::new(), Vec::new());
    let mut section = "";
    while let Some(word) = args.next_pos() {
        if ["if", "then", "else"].contains(&word) {
            section = word;
            continue;
        }
        let mut next = || args.next_pos().ok_or_else(|| format!("{word} lacks something"));
        if section == "if" {
            let predicate = match next()? {
                "absent" => Predicate::Absent,
                "present" => Predicate::Present,
                other => match other.strip_prefix('=') {
                    Some(text) => Predicate::ValueIs(value(text)),
                    None => Predicate::RevisionIs(Revision(other.parse()?)),
                },
            };
            conditions.push(Condition { key: key(word), predicate });
            continue;
        }
        let key = key(next()?);
        let step = match word {
            "get" => KeyCommand::Get(key),
            "put" => KeyCommand::Put { key, value: value(next()?), ttl: None },
            "delete" => KeyCommand::Delete(key),
            "incr" => {
                let (by, life) = (next()?.parse()?, TtlPolicy::Kept);
                KeyCommand::Increment(Box::new(Increment {
                    key,
                    by,
                    initial: 0,
                    min: Some(0),
                    max: None,
                    life,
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

fn show_step(result: &KeyResult) -> String {
    match result {
        KeyResult::Found(None) => "none".into(),
        KeyResult::Found(Some(VersionedValue { value, revision, deadline })) => {
            format!("{value:?} @{revision}{}", show_until(*deadline))
        }
        KeyResult::Stored { created: true, .. } => "created".into(),
        KeyResult::Stored { created: false, .. } => "replaced".into(),
        KeyResult::Deleted { existed: true } => "deleted".into(),
        KeyResult::Deleted { existed: false } => "nothing to delete".into(),
        KeyResult::Incremented(counted) => format!("counted {}", counted.value),
        KeyResult::Output(output) => show_output(output),
    }
}

fn show_output(output: &Output) -> String {
    match output {
        Output::Nil => "nil".into(),
        Output::Done => "OK".into(),
        Output::Status(text) => text.clone().into_owned(),
        Output::Integer(number) => number.to_string(),
        Output::Bytes(bytes) => format!("\"{}\"", bytes.escape_ascii()),
        Output::Number(text) => text.clone(),
        Output::List(list) => {
            format!("[{}]", list.iter().map(show_output).collect::<Vec<_>>().join(", "))
        }
        Output::Set(list) => {
            format!("{{{}}}", list.iter().map(show_output).collect::<Vec<_>>().join(", "))
        }
        Output::Map(pairs) | Output::Pairs(pairs) | Output::Named(pairs) => {
            let pair = |(a, b): &(Output, Output)| format!("{} {}", show_output(a), show_output(b));
            format!("({})", pairs.iter().map(pair).collect::<Vec<_>>().join(", "))
        }
        Output::Failed(text) => format!("failed: {text}"),
        Output::Error(text) => format!("error: {text}"),
        Output::Publishing(answer, _) => show_output(answer),
    }
}

fn range(text: &str) -> Result<(u16, u16), Box<dyn Error>> {
    let (first, last) = text.split_once('-').ok_or("a range is FIRST-LAST")?;
    Ok((first.parse()?, last.parse()?))
}

fn condition(args: &mut ArgumentConsumer<'_>) -> Result<Option<Predicate>, Box<dyn Error>> {
    Ok(match args.take_key("if") {
        None => None,
        Some("absent") => Some(Predicate::Absent),
        Some("present") => Some(Predicate::Present),
        Some(revision) => Some(Predicate::RevisionIs(Revision(revision.parse()?))),
    })
}

fn show_stored(name: &str, stored: &Stored) -> String {
    let held = match stored.content() {
        Content::Value(value) => format!("{value:?}"),
        Content::Collection(collection) => {
            let items = collection.entries().iter().map(|entry| show_item(&collection, entry));
            format!("{}[{}]", collection.kind().name(), items.collect::<Vec<_>>().join(" "))
        }
    };
    format!("{name}={held} @{}{}", stored.revision(), show_until(stored.deadline()))
}

fn show_item(collection: &Collection, entry: Item<'_>) -> String {
    let text = |item: Item<'_>| item.bytes().escape_ascii().to_string();
    match collection {
        Collection::List(_) | Collection::Stream(_) | Collection::Bloom(_) => text(entry),
        Collection::Hash(hash) => {
            let Pair { name, value } = Pair::of(entry);
            let end = show_until(hash.end(name.bytes()));
            format!("{}={}{end}", text(name), text(value))
        }
        Collection::Set(_) => text(Pair::of(entry).name),
        Collection::SortedSet(_) => {
            format!("{}:{}", Scored::of(entry).score, text(Scored::of(entry).member))
        }
    }
}

fn show_until(deadline: Option<LogTime>) -> String {
    deadline.map(|deadline| format!(" until {deadline}")).unwrap_or_default()
}

fn show_reply(reply: &Reply, command: &Command) -> String {
    let Reply { result, applied, log_time } = reply;
    let result = match result {
        CommandResult::Write(result) => {
            show_result(result, &command.request().expect("a write").mode)
        }
        CommandResult::WrongShard { epoch } => format!("wrong shard, epoch={epoch}"),
        CommandResult::Owned { epoch } => format!("owned, epoch={epoch}"),
        CommandResult::OverLimit(violation) => format!("refused: {violation}"),
        CommandResult::Meta { version, changed: true } => format!("changed, version={version}"),
        CommandResult::Meta { version, changed: false } => format!("void, version={version}"),
    };
    format!("{result} (applied={applied} now={log_time})\n")
}

fn show_result(result: &WriteResult, mode: &RequestMode) -> String {
    let list = |succeeded: &bool| if *succeeded { "then" } else { "else" };
    match (result, mode) {
        (WriteResult::ConditionFailed { current: Some(revision) }, _) => {
            format!("refused, the key is @{revision}")
        }
        (WriteResult::ConditionFailed { current: None }, _) => "refused, no such key".into(),
        (WriteResult::Aborted { reason, .. }, RequestMode::Single) => {
            format!("not counted: {reason}")
        }
        (WriteResult::Aborted { succeeded, index, reason }, _) => {
            format!("aborted at {}[{index}]: {reason}", list(succeeded))
        }
        (
            WriteResult::Executed { succeeded, changed, results },
            RequestMode::Transaction { .. },
        ) => {
            let changed = if *changed { ", changed" } else { "" };
            let results: Vec<_> = results.iter().map(show_step).collect();
            format!("{}{changed} [{}]", list(succeeded), results.join(", "))
        }
        (WriteResult::Executed { results, .. }, _) => match &results[..] {
            [stored @ KeyResult::Stored { deadline, .. }] => {
                show_step(stored) + &show_until(*deadline)
            }
            [KeyResult::Incremented(IncrementResult { value, created, deadline })] => {
                let what = if *created { "created" } else { "counted" };
                format!("{what} {value}{}", show_until(*deadline))
            }
            _ => results.iter().map(show_step).collect(),
        },
    }
}

fn bootstrap(args: &mut ArgumentConsumer<'_>) -> Result<Bootstrap, Box<dyn Error>> {
    let cluster = ClusterId(args.next_pos().ok_or("cluster is missing")?.parse()?);
    let peers = std::iter::from_fn(|| args.next_pos());
    let addresses = |peer: &str| Addresses { peer: peer.to_owned(), http: String::new() };
    let nodes: Vec<_> = (1..).map(NodeId).zip(peers.map(addresses)).collect();
    let shards = (0..3).map(|shard| ShardRecord {
        group: GroupId::first(ShardId(shard)),
        phase: Phase::Creating,
        replicas: nodes.iter().map(|(node, _)| ReplicaId::new(*node, 1)).collect(),
        slots: vec![],
        epoch: Epoch(1),
    });
    Ok(Bootstrap { cluster, shards: shards.collect(), nodes })
}

fn show_map(meta: &Meta) -> String {
    let mut out = format!("cluster={} version={}\n", meta.cluster().0, meta.version());
    for (node, record) in meta.nodes() {
        let NodeRecord { addresses: Addresses { peer, http }, zone, counter, phase } = record;
        write!(out, "{node} peer={peer:?} http={http:?} counter={counter}").expect("a string");
        if (phase, &zone[..]) != (&NodePhase::Active, "") {
            write!(out, " zone={zone:?} {phase:?}").expect("a string");
        }
        out.push('\n');
    }
    for record in meta.shards().values() {
        let replicas: Vec<String> = record.replicas.iter().map(ToString::to_string).collect();
        let (group, phase, epoch) = (record.group, record.phase, record.epoch);
        writeln!(out, "{group} {phase:?} epoch={epoch} on {}", replicas.join(" "))
            .expect("a string");
    }
    for (shard, MembershipChange { number, replicas, taken_back }) in meta.changes() {
        let replicas: Vec<String> = replicas.iter().map(ToString::to_string).collect();
        let back = if *taken_back { ", taken back" } else { "" };
        writeln!(out, "{shard} change {number} to {}{back}", replicas.join(" ")).expect("a string");
    }
    for (id, operation) in meta.operations() {
        let OperationRecord { request, node, ended, changes_made, .. } = operation;
        writeln!(out, "operation {id} {request:?} node={node:?} made={changes_made} {ended:?}")
            .expect("a string");
    }
    out
}

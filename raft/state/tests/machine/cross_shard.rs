//! Requests across shards: several shards answer as one does, and a prepared part keeps its keys.

use std::collections::BTreeMap;

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use steadfast_codec::Encode;
use steadfast_codec::types::{
    ClusterId, Database, Key, LeaderTerm, LogTime, ReleaseVersion, Revision, ShardId, Slot, SlotMapEpoch, Value,
};
use steadfast_state::commands::cross_shard::keyspace::{
    CrossShardError, CrossShardKeyspace, Interruption, ParticipantClient, ShardPart, WorkspaceHandle,
};
use steadfast_state::commands::cross_shard::workspace::Workspace;
use steadfast_state::commands::key::cursors::ShardScanCursors;
use steadfast_state::commands::script::{ScriptInvocation, ScriptScratchKeyspace};
use steadfast_state::commands::validate_call;
use steadfast_state::context::CommandContext;
use steadfast_state::entry::call::{RedisCall, RedisReply};
use steadfast_state::entry::eviction::{EvictionPolicy, EvictionRequest};
use steadfast_state::entry::increment::{IncrementCommand, IncrementTtlPolicy};
use steadfast_state::entry::modifiers::Idempotency;
use steadfast_state::entry::reply::{KeyCommandResult, LogCommandReply, LogCommandResult, WriteResult};
use steadfast_state::entry::request::{BatchExecutionContext, Condition, KeyCommand, Predicate, WriteRequest};
use steadfast_state::entry::two_phase::{CommitId, TwoPhaseStep};
use steadfast_state::entry::{LogCommand, TimestampedLogCommands, codec};
use steadfast_state::failure::{Failure, FailureKind};
use steadfast_state::machine::{ApplyOutcome, ShardStateMachine, SlotUnavailable};

use crate::codec::slot_ranges;
use crate::idempotency::{FIRST, once};
use crate::operations::{FILLS, call_for_key, random_calls, snapshot_round_trip};

type ShardParts = Vec<(ShardId, ShardPart)>;

/// The keys `a` to `h` are spread over all three.
const SLOTS: [(u16, u16); 3] = [(0, 4_999), (5_000, 11_999), (12_000, Slot::COUNT - 1)];
pub(super) const SHARDS: [ShardId; 3] = [ShardId(1), ShardId(2), ShardId(3)];
const KEYS: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "h"];
/// Each `_` becomes a random key.
const MULTI_KEY_COMMANDS: &str = "MGET _ _ _|MSET _ 1 _ 2 _ 3|MSETNX _ 1 _ 2|MSETEX 2 _ 1 _ 2 NX PX 70|\
    MSETEX 2 _ 1 _ 2 XX KEEPTTL|DEL _ _|UNLINK _ _|EXISTS _ _ _|TOUCH _ _|RENAME _ _|RENAMENX _ _|COPY _ _|\
    COPY _ _ DB 1 REPLACE|LMOVE _ _ LEFT RIGHT|BLMOVE _ _ RIGHT right 0|RPOPLPUSH _ _|BRPOPLPUSH _ _ 0|BLPOP _ _ _ 0|\
    BRPOP _ _ 0|LMPOP 2 _ _ LEFT COUNT 2|BLMPOP 0 3 _ _ _ RIGHT|SMOVE _ _ b|SUNION _ _|SINTER _ _|SDIFF _ _|\
    SUNIONSTORE _ _ _|SINTERSTORE _ _ _|SDIFFSTORE _ _ _|SINTERCARD 2 _ _|ZUNION 2 _ _ WITHSCORES|ZINTERSTORE _ 2 _ _|\
    ZUNIONSTORE _ 2 _ _ WEIGHTS 1 2|ZDIFFSTORE _ 2 _ _|ZRANGESTORE _ _ 0 1|ZMPOP 2 _ _ MIN|BZMPOP 0 2 _ _ MAX COUNT 2|\
    BZPOPMIN _ _ 0|BITOP XOR _ _ _|PFADD _ x|PFCOUNT _ _|PFMERGE _ _ _|LCS _ _|XREAD STREAMS _ _ 0 0|\
    XREADGROUP GROUP 1 2 COUNT 1 STREAMS _ _ > 0|XADD _ * b b|RPUSH _ a b c|SORT _ BY * ALPHA GET # GET *->b|\
    SORT _ ALPHA GET * STORE _|PEXPIRE _ 50|HPEXPIRE _ 50 FIELDS 1 b|GEOADD _ 13 38 b|\
    GEOSEARCHSTORE _ _ FROMMEMBER b BYRADIUS 9 km";
const KEYSPACE_COMMANDS: [&str; 3] = ["KEYS *", "KEYS [a-d]", "FLUSHDB"];

pub(super) struct Cluster {
    pub(super) shards: BTreeMap<ShardId, ShardStateMachine>,
    pub(super) release: ReleaseVersion,
    pub(super) now: LogTime,
    /// By how much the time of shard 3 is ahead of the others'.
    pub(super) skew_ms: u64,
    pub(super) sequence: u64,
    /// The messages of the last batch to shards 2 and 3.
    pub(super) round_trips: usize,
}

/// Shard 1 is here, and the others are reached through their encodings.
struct TestClient {
    shards: BTreeMap<ShardId, ShardStateMachine>,
    remote: BTreeMap<ShardId, Workspace>,
    release: ReleaseVersion,
    times: BTreeMap<ShardId, LogTime>,
}

pub(super) fn owner_of_slot(slot: Slot) -> ShardId {
    SHARDS[SLOTS.iter().position(|(_, last)| slot.number() <= *last).expect("they cover all")]
}

impl ParticipantClient for TestClient {
    fn owner_of(&self, slot: Slot) -> ShardId {
        owner_of_slot(slot)
    }

    fn open(&mut self, shard: ShardId) -> Result<WorkspaceHandle, Interruption> {
        let state = self.shards.get(&shard).ok_or(Interruption::Unavailable(shard))?;
        let time = self.times[&shard];
        let mut local = Some(state.workspace(time, self.release));
        self.remote.extend(local.take_if(|_| shard != SHARDS[0]).map(|workspace| (shard, workspace)));
        Ok(WorkspaceHandle { revision: state.revision(), time, time_at_start: time..=time, local })
    }

    fn send(&mut self, shard: ShardId, request: Bytes) -> Result<Bytes, Interruption> {
        Ok(self.remote.get_mut(&shard).expect("it is open").handle_encoded(request).expect("it decodes"))
    }
}

/// A script's arguments are commands, whose replies it lists. It goes on after an error, unless it has met `fail`.
fn run_script(
    script: &ScriptInvocation<'_>,
    mut stage: ScriptScratchKeyspace,
) -> (Result<RedisReply, Failure>, ScriptScratchKeyspace) {
    if let Some(call) = script.operation {
        return (stage.run_nondeterministic(call), stage);
    }
    let replies = script.args.iter().map(|command| {
        let mut words = command.split(|byte| *byte == b' ').map(Bytes::copy_from_slice);
        let name = words.next().filter(|name| name != "fail").ok_or("it failed")?;
        Ok(stage.redis_call(&name, words.collect()))
    });
    (replies.collect::<Result<_, _>>().map(RedisReply::List), stage)
}

pub(super) fn shard_owning(slots: (u16, u16)) -> ShardStateMachine {
    let mut state = ShardStateMachine::default();
    apply(&mut state, LogTime(1), LogCommand::OwnSlots { slots: slot_ranges(&[slots]), epoch: SlotMapEpoch(1) });
    state
}

fn entry(stamp: LogTime, command: LogCommand) -> TimestampedLogCommands {
    TimestampedLogCommands { stamp, expired_max: 0, eviction: None, commands: vec![command] }
}

pub(super) fn apply(state: &mut ShardStateMachine, stamp: LogTime, command: LogCommand) -> ApplyOutcome {
    state.apply(&codec::decode_entry(&codec::encode_entry(&entry(stamp, command))).expect("it decodes"))
}

pub(super) fn batch(calls: Vec<RedisCall>, is_transaction: bool) -> WriteRequest {
    let (release, output_bytes_max, visits_max) = (ReleaseVersion::LATEST, 4 << 20, 1_000);
    let options = BatchExecutionContext { release, is_transaction, output_bytes_max, visits_max, ..Default::default() };
    WriteRequest::batch(Vec::new(), calls, options)
}

pub(super) fn commands(text: &str) -> WriteRequest {
    batch(text.split('|').map(|command| call_for_key(command, "")).collect(), true)
}

pub(super) fn key(name: &'static str) -> Key {
    Key::try_from(Bytes::from(name)).expect("it is short")
}

impl Cluster {
    pub(super) fn new() -> Self {
        let shards = SHARDS.into_iter().zip(SLOTS.map(shard_owning)).collect();
        Self { shards, release: ReleaseVersion::LATEST, now: LogTime(1_000), skew_ms: 0, sequence: 0, round_trips: 0 }
    }

    fn time_of(&self, shard: ShardId) -> LogTime {
        LogTime(self.now.0 + if shard == SHARDS[2] { self.skew_ms } else { 0 })
    }

    pub(super) fn run(&mut self, requests: &[WriteRequest]) -> (Vec<Result<WriteResult, Interruption>>, ShardParts) {
        let times = SHARDS.map(|shard| (shard, self.time_of(shard))).into();
        let access =
            Box::new(TestClient { shards: self.shards.clone(), remote: BTreeMap::new(), release: self.release, times });
        let cursors = ShardScanCursors::new(Default::default(), ClusterId::default(), &SHARDS);
        let mut shards = CrossShardKeyspace::new(access, cursors.into(), self.release, self.now);
        let mut results = Vec::new();
        for request in requests {
            results.push(shards.run_request(request, &mut run_script).map_err(|error| match error {
                CrossShardError::Interrupted(why) => why,
                CrossShardError::OverLimit(_) => panic!("there are no namespaces"),
            }));
        }
        self.sequence += 1;
        self.round_trips = shards.round_trips();
        (results, shards.into_parts(self.id()))
    }

    fn id(&self) -> CommitId {
        CommitId { term: LeaderTerm::default(), sequence: self.sequence }
    }

    fn step(&mut self, shard: ShardId, step: TwoPhaseStep) -> ApplyOutcome {
        let stamp = self.time_of(shard);
        apply(self.shards.get_mut(&shard).expect("it is one of them"), stamp, LogCommand::TwoPhase(step))
    }

    fn accepts(&mut self, shard: ShardId, step: TwoPhaseStep) -> bool {
        self.step(shard, step).replies[0].result == LogCommandResult::TwoPhase { is_accepted: true }
    }

    /// Logs a part in two pieces, the second twice.
    fn prepare(&mut self, shard: ShardId, ShardPart { header, mut writes, .. }: ShardPart) -> bool {
        let (id, first) = (header.id, writes.split_to(writes.len() / 2));
        let append = TwoPhaseStep::Append { id, offset: first.len().try_into().expect("it is short"), writes };
        let steps = [TwoPhaseStep::Prepare { part: header.into(), writes: first }, append.clone(), append];
        steps.into_iter().all(|step| self.accepts(shard, step))
    }

    pub(super) fn finish(&mut self, is_committed: bool) -> Vec<ApplyOutcome> {
        SHARDS.map(|shard| self.step(shard, TwoPhaseStep::Finish { id: self.id(), is_committed })).into()
    }

    pub(super) fn prepare_all(&mut self, requests: &[WriteRequest]) -> Vec<WriteResult> {
        let (results, parts) = self.run(requests);
        assert!(parts.into_iter().all(|(shard, part)| self.prepare(shard, part)));
        results.into_iter().map(|result| result.expect("all shards answer")).collect()
    }

    pub(super) fn commit(&mut self, text: &str) -> Vec<RedisReply> {
        let mut results = self.prepare_all(&[commands(text)]);
        self.finish(true);
        results.remove(0).into_call_replies().expect("nothing is watched")
    }
}

pub(super) fn random_request(random: &mut StdRng, single_key: &[RedisCall]) -> WriteRequest {
    let command = |random: &mut StdRng| {
        let templates: Vec<_> = if random.random() { MULTI_KEY_COMMANDS.split('|').collect() } else { FILLS.concat() };
        let words = templates.choose(random).expect("there are some").split(' ');
        let words = words.map(|word| if word == "_" { KEYS.choose(random).expect("there are some") } else { word });
        words.collect::<Vec<_>>().join(" ")
    };
    if random.random_ratio(1, 8) {
        let mut keys = std::iter::repeat_with(|| key(KEYS.choose(random).expect("there are some")));
        let [a, b, c, d, e] = std::array::from_fn(|_| keys.next().expect("it is endless"));
        let (initial, min, max, ttl_policy) = (0, None, Some(3), IncrementTtlPolicy::Keep);
        let increment = KeyCommand::Increment(IncrementCommand { key: c, by: 1, initial, min, max, ttl_policy }.into());
        let put = KeyCommand::Put { key: b, value: Value::try_from(Bytes::from("1")).expect("it is short"), ttl: None };
        let (condition, then) =
            (Condition { key: a, predicate: Predicate::Present }, vec![put, KeyCommand::Get(d), increment]);
        return WriteRequest::transaction(vec![condition], then, vec![KeyCommand::Delete(e)], 1 << 20);
    }
    let calls = (0..random.random_range(1..5)).map(|_| match random.random_range(0..10) {
        0 => {
            let mut script = call_for_key("EVAL text 0", "");
            // Long scripts use mirrors.
            script.args.extend((0..random.random_range(2..=7_usize).pow(2)).map(|_| Bytes::from(command(random))));
            let last = KEYSPACE_COMMANDS.iter().chain(&["fail"; 3]).chain(&["PING"; 9]);
            script.args.push(Bytes::from(**last.collect::<Vec<_>>().choose(random).expect("there are some")));
            script
        }
        1..3 => single_key.choose(random).expect("there are some").clone(),
        _ => call_for_key(&command(random), ""),
    });
    let calls = calls.filter(|call| validate_call(call, ReleaseVersion::LATEST).is_ok()).collect();
    batch(calls, random.random())
}

/// Drops what differs by design: each shard counts its own revisions.
pub(super) fn without_revisions(mut result: WriteResult) -> WriteResult {
    if let WriteResult::Executed { results, .. } = &mut result {
        for result in results {
            if let KeyCommandResult::OfShard { result: inner, .. } = result {
                *result = *inner.clone();
            }
            if let KeyCommandResult::Found(Some(found)) = result {
                found.revision = Default::default();
            }
        }
    }
    result
}

pub(super) fn contents<'a>(states: impl IntoIterator<Item = &'a ShardStateMachine>, now: LogTime) -> Vec<String> {
    let stored = states.into_iter().flat_map(|state| state.keyspace().iter()).filter(|it| it.exists_at(now));
    let shown =
        stored.map(|it| format!("{:?} {:?} {:?}", it.to_key(), it.content().without_expired(now), it.deadline()));
    let mut shown: Vec<_> = shown.collect();
    shown.sort();
    shown
}

pub(super) fn events(outcomes: &[ApplyOutcome]) -> BTreeMap<Key, Vec<String>> {
    let mut by_key = BTreeMap::<_, Vec<_>>::new();
    for event in outcomes.iter().flat_map(|outcome| &outcome.changes.events) {
        by_key.entry(event.key.clone()).or_default().push(format!("{} {:?}", event.operation, event.effect));
    }
    by_key
}

pub(super) fn comparable_single_key_calls(random: &mut StdRng) -> Vec<RedisCall> {
    // Their replies are random, or depend on revisions, as do those of memcached.
    const UNEQUAL: [&str; 7] = ["ITEMS", "SPOP", "SRANDMEMBER", "HRANDFIELD", "ZRANDMEMBER", "MISSLEASE", "KEYVERSION"];
    let mut single_key = random_calls(random, "");
    single_key.retain(|call| !call.name().starts_with("MC."));
    single_key
        .retain(|call| call.keys().count() == 1 && !call.name().contains("EVAL") && !UNEQUAL.contains(&call.name()));
    single_key
}

#[test]
fn several_shards_answer_store_and_notify_as_one_does() {
    let mut random = StdRng::seed_from_u64(crate::test_seed());
    let single_key = comparable_single_key_calls(&mut random);
    let (mut one, mut several) = (shard_owning((0, Slot::COUNT - 1)), Cluster::new());
    for round in 0..2_500 {
        several.now.0 += random.random_range(0..20);
        let requests: Vec<_> =
            (0..random.random_range(1..4)).map(|_| random_request(&mut random, &single_key)).collect();
        let results = several.prepare_all(&requests);
        if round % 8 == 0 {
            several.shards.values_mut().for_each(|state| *state = snapshot_round_trip(state));
        }
        let is_committed = !random.random_ratio(1, 10);
        let (finished, mut applied) = (several.finish(is_committed), Vec::new());
        for (request, result) in requests.iter().zip(results).filter(|_| is_committed) {
            let logged = one
                .clone()
                .expand_scripts_into_writes(entry(several.now, LogCommand::Write(request.clone())), &mut run_script);
            let outcome = one.apply(&logged.entry);
            let reply = &outcome.replies[0];
            let reply = logged.script_replies[0].clone().map_or(reply.clone(), |it| it.substitute_result_in(reply));
            let LogCommandResult::Write(expected) = reply.result else { panic!("{request:?} was refused") };
            assert_eq!(without_revisions(result), without_revisions(expected), "round {round}: {request:?}");
            applied.push(outcome);
        }
        assert_eq!(events(&finished), events(&applied), "round {round}: {requests:?}");
        assert_eq!(contents(several.shards.values(), several.now), contents([&one], several.now), "round {round}");
    }
}

/// Commits a script that declares `a` to `h` and runs `commands`, and returns their replies.
fn commit_script(cluster: &mut Cluster, commands: impl Iterator<Item = String>) -> Vec<RedisReply> {
    let mut script = call_for_key("EVAL text 8 a b c d e f g h", "");
    script.args.extend(commands.map(Bytes::from));
    let mut results = cluster.prepare_all(&[batch(vec![script], false)]);
    cluster.finish(true);
    match results.remove(0).into_call_replies().expect("nothing is watched").pop() {
        Some(RedisReply::List(replies)) => replies,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_script_with_many_calls_for_other_nodes_takes_few_round_trips() {
    let mut cluster = Cluster::new();
    let keys = KEYS.into_iter().chain(["undeclared {d}"]).map(|key| key.replace(' ', ""));
    let replies = commit_script(&mut cluster, keys.cycle().take(9 * 300).map(|key| format!("INCR {key}")));
    assert_eq!(replies, (0..9 * 300).map(|call| RedisReply::Integer(call / 9 + 1)).collect::<Vec<_>>());
    assert!(cluster.round_trips < 25, "{}", cluster.round_trips);
    assert_eq!(cluster.commit("GET a|GET d|GET undeclared{d}"), vec![RedisReply::Bytes("300".into()); 3]);
}

#[test]
fn time_stands_still_in_a_script_that_reaches_a_shard_with_a_later_clock() {
    let mut cluster = Cluster { skew_ms: 20, ..Cluster::new() };
    let replies = commit_script(&mut cluster, ["TIME", "SET a 1", "TIME"].into_iter().map(str::to_owned));
    assert_eq!(replies[0], replies[2]);
}

#[test]
fn a_script_that_a_mirror_has_misled_runs_again_and_counts_once() {
    use steadfast_state::entry::meta::MetaCommand;
    use steadfast_state::entry::namespace::{NamespaceConfig, NamespaceTable};

    let (mut cluster, mut namespaces) = (Cluster::new(), NamespaceTable::default());
    let (name, prefix, default_ttl) = ("d".into(), "d".into(), Some(steadfast_codec::types::TtlMs(5_000)));
    namespaces.set(NamespaceConfig { name, prefix, default_ttl, ..NamespaceConfig::default() }).unwrap();
    namespaces.version = 1;
    for state in cluster.shards.values_mut() {
        apply(state, cluster.now, LogCommand::Meta(MetaCommand::Namespaces(namespaces.clone().into())));
    }
    let commands = ["INCR {d}n"; 8].into_iter().chain(["SET d x", "PTTL d", "INCR {d}n"]);
    let replies = commit_script(&mut cluster, commands.map(str::to_owned));
    assert_eq!(replies[9..], [RedisReply::Integer(5_000), RedisReply::Integer(9)]);
}

#[test]
fn a_prepared_part_locks_the_slots_that_it_read_or_wrote_and_no_others() {
    let mut cluster = Cluster::new();
    // `b` and `f` are on shard 1, `a` and `e` on shard 3.
    cluster.prepare_all(&[commands("GET b|SET a 1")]);
    for (shard, locked, free) in [(SHARDS[0], "b", "f"), (SHARDS[2], "a", "e")] {
        let state = cluster.shards.get_mut(&shard).expect("it is one of them");
        assert_eq!((state.get(&key(locked)), state.get(&key(free))), (Err(SlotUnavailable::Locked), Ok(None)));
        assert_eq!(state.check_listable(), Err(SlotUnavailable::Locked));
        let mut is_refused = |text: &str| {
            apply(state, cluster.now, LogCommand::Write(commands(text))).replies[0].result == LogCommandResult::Locked
        };
        let writes = [&format!("INCR {locked}"), &format!("INCR {free}"), "DBSIZE"];
        assert_eq!(writes.map(&mut is_refused), [true, false, true]);
    }
    cluster.finish(true);
    assert_eq!(cluster.commit("INCR a|INCR b|INCR e"), [2, 1, 2].map(RedisReply::Integer));
}

#[test]
fn a_prepared_part_does_not_replace_the_idempotency_record_of_a_later_write() {
    let mut cluster = Cluster::new();
    let numbered = |text: &str, sequence| once(commands(text), Idempotency { sequence, ..FIRST });
    // `b` and `f` are on shard 1.
    cluster.prepare_all(&[numbered("INCR b|INCR a", 1)]);
    for _ in 0..2 {
        let state = cluster.shards.get_mut(&SHARDS[0]).expect("it is one of them");
        apply(state, cluster.now, LogCommand::Write(numbered("INCR f", 2)));
        cluster.finish(true);
    }
    assert_eq!(cluster.commit("INCR b|INCR f"), [2, 2].map(RedisReply::Integer));
}

/// Runs a request as a leader does: scripts on a copy, and then the entry.
fn lead(state: &mut ShardStateMachine, request: WriteRequest) -> LogCommandResult {
    let entry = entry(state.now(), LogCommand::Write(request));
    let mut logged = state.clone().expand_scripts_into_writes(entry, &mut run_script);
    let reply = state.apply(&logged.entry).replies.remove(0);
    let Some(of_script) = logged.script_replies.remove(0) else { return reply.result };
    assert!(reply.result.is_accepted(), "the writes of a script were refused");
    of_script.substitute_result_in(&reply).result
}

#[test]
fn on_one_shard_no_call_reaches_a_locked_key_that_it_does_not_name() {
    let mut cluster = Cluster::new();
    let mut state = shard_owning((0, Slot::COUNT - 1));
    lead(&mut state, commands("SET b 1|RPUSH list b"));
    cluster.shards.insert(SHARDS[0], state);
    cluster.prepare_all(&[commands("INCR b")]);
    let before = cluster.shards[&SHARDS[0]].clone();
    let script = |command: &str| {
        let mut script = call_for_key("EVAL text 0", "");
        script.args.extend(["INCR free", command].map(|it| Bytes::from(it.to_owned())));
        batch(vec![script], false)
    };
    for command in ["INCR b", "GET b", "RENAME free b", "SORT list ALPHA GET *", "KEYS *", "DBSIZE", "FLUSHALL"] {
        let mut state = before.clone();
        let LogCommandResult::Write(result) = lead(&mut state, script(command)) else { panic!("{command}") };
        assert!(result.was_undone_by(FailureKind::Locked) && state == before, "{command}: {result:?}");
    }
    assert_eq!(lead(&mut before.clone(), commands("SORT list ALPHA GET * STORE copy")), LogCommandResult::Locked);
    let (sort, limits) = ([call_for_key("SORT_RO list ALPHA GET *", "")], CommandContext::with_default_limits(0));
    assert_eq!(before.run_reads(&sort, before.now(), limits, &Default::default()), Err(SlotUnavailable::Locked));
    assert!(lead(&mut before.clone(), script("INCR other")).is_accepted(), "other keys are served");
}

#[test]
fn a_script_whose_writes_are_refused_gets_the_refusal() {
    let mut state = shard_owning((0, Slot::COUNT - 1));
    let mut script = call_for_key("EVAL text 0", "");
    script.args.push("INCR b".into());
    let entry = entry(state.now(), LogCommand::Write(batch(vec![script], false)));
    let of_script = state.expand_scripts_into_writes(entry, &mut run_script).script_replies.remove(0).unwrap();
    let refusal =
        LogCommandReply { result: LogCommandResult::Locked, applied: state.revision(), log_time: state.now() };
    assert_eq!(of_script.substitute_result_in(&refusal), refusal);
}

#[test]
fn a_key_that_changes_shards_keeps_its_times_whatever_their_clocks_say() {
    let cases = [
        ("SET _ v PX 5000", "PTTL _"),
        ("HSET _ f v g v|HPEXPIRE _ 5000 FIELDS 1 f|PEXPIRE _ 9000", "HPTTL _ FIELDS 2 f g|PTTL _"),
        (
            "XADD _ IDMP p m * f v|XGROUP CREATE _ g 0|XREADGROUP GROUP g c STREAMS _ >",
            "XPENDING _ g - + 9|XINFO CONSUMERS _ g|XADD _ IDMP p m * f v",
        ),
    ];
    // `b` is on shard 1, and `a` on shard 3.
    for ((fill, look), [from, to]) in cases.into_iter().flat_map(|it| [(it, ["a", "b"]), (it, ["b", "a"])]) {
        for change in ["RENAME", "RENAMENX", "COPY"] {
            let mut cluster = Cluster { skew_ms: 3_600_000, ..Cluster::new() };
            cluster.commit(&fill.replace('_', from));
            cluster.now.0 += 1_000;
            let before = cluster.commit(&look.replace('_', from));
            cluster.commit(&format!("{change} {from} {to}"));
            assert_eq!(cluster.commit(&look.replace('_', to)), before, "{fill}, {change} {from} {to}");
        }
    }
    let mut cluster = Cluster { skew_ms: 20, ..Cluster::new() };
    let replies = cluster.commit("SET b v PXAT 7000|RENAME b a|PEXPIRETIME a");
    assert_eq!(replies[2], RedisReply::Integer(7_000), "right clocks change no deadline");
}

/// Whether `command` ends a miss lease on the key `a`.
fn revokes(command: &str, release: ReleaseVersion) -> bool {
    let mut cluster = Cluster { release, ..Cluster::new() };
    cluster.commit("MISSLEASE a 5000");
    cluster.commit(command);
    cluster.commit("MISSLEASE a 5000")[0] != RedisReply::Integer(-5_000)
}

#[test]
fn an_update_that_misses_its_key_revokes_a_miss_lease_since_release_0_6() {
    let updates = ["SET a new XX", "SET a new IFEQ old", "MC.SET a new XX", "MC.APPEND a more", "MC.INCR a"];
    for command in updates.into_iter().chain(["DELEX a IFEQ old", "DELEX a IFNE new", "DELIFEQ a old", "MOVE a 1"]) {
        assert!(revokes(command, ReleaseVersion::V0_6), "{command}");
        assert!(!revokes(command, ReleaseVersion::V0_5), "{command}");
    }
    assert!(!revokes("MC.SET a late CAS 999999", ReleaseVersion::V0_6), "an earlier holder harms no later one");
}

#[test]
fn every_command_that_would_change_a_cached_value_revokes_its_miss_lease_or_fails() {
    let mut random = StdRng::seed_from_u64(crate::test_seed());
    let drawn = random_calls(&mut random, "").into_iter().filter(RedisCall::is_write);
    let rare = ["DELIFEQ a 1", "INCREX a BYINT -1 LBOUND 0", "BITFIELD a OVERFLOW FAIL INCRBY u8 0 -1", "MOVE a 1"];
    let (mut changes, mut silent) = (0, Vec::new());
    for call in drawn.chain(rare.map(|text| call_for_key(text, ""))) {
        let Some(name) = call.keys().next().map(|name| name.escape_ascii().to_string()) else { continue };
        let run = |first: &str, last: &str| {
            let calls = vec![call_for_key(first, &name), call.clone(), call_for_key(last, &name)];
            let mut state = shard_owning((0, Slot::COUNT - 1));
            let outcome = apply(&mut state, LogTime(1_000), LogCommand::Write(batch(calls, false)));
            let LogCommandResult::Write(result) = &outcome.replies[0].result else { panic!("it was refused") };
            result.call_replies().cloned().collect::<Vec<_>>()
        };
        if run("SET _ 1", "GET _").get(2).is_none_or(|after| *after == RedisReply::Bytes("1".into())) {
            continue;
        }
        changes += 1;
        let replies = run("MISSLEASE _ 5000", "MISSLEASE _ 5000");
        // A revision may be that of an earlier holder.
        let names_revision = call.args.iter().any(|arg| arg == "CAS");
        if replies[2] == RedisReply::Integer(-5_000) && replies[1].failure().is_none() && !names_revision {
            silent.push(format!("{} {:?}", call.name(), call.args));
        }
    }
    assert!(100 < changes && silent.is_empty(), "of {changes} calls, these leave the lease: {silent:#?}");
}

#[test]
fn a_refused_msetex_xx_revokes_the_miss_leases_on_all_shards_and_stores_nothing() {
    // The first three keys share a shard.
    for keys in [["{a}1", "{a}2", "{a}3"], ["a", "b", "c"], ["c", "a", "b"], ["b", "c", "a"]] {
        let ([stored, first, second], mut cluster) = (keys, Cluster::new());
        let lease = format!("MISSLEASE {first} 5000|MISSLEASE {second} 5000");
        cluster.commit(&format!("SET {stored} old|{lease}"));
        let mut refuse = |option: &str| {
            let update = format!("MSETEX 3 {stored} new {first} new {second} new {option}|GET {stored}");
            assert_eq!(cluster.commit(&update), [RedisReply::Integer(0), RedisReply::Bytes("old".into())]);
            cluster.commit(&lease).iter().filter(|reply| matches!(reply, RedisReply::Integer(1..))).count()
        };
        assert_eq!([refuse("NX"), refuse("EX 9 xx")], [0, 2], "{keys:?}");
    }
}

#[test]
fn a_write_on_condition_that_its_key_exists_revokes_a_miss_lease_since_release_0_6() {
    let is_revoked = |predicate, release| {
        let mut cluster = Cluster { release, ..Cluster::new() };
        cluster.commit("MISSLEASE a 5000");
        let value = Value::try_from(Bytes::from("new")).expect("it is short");
        let put = KeyCommand::Put { key: key("a"), value, ttl: None };
        let results = cluster.prepare_all(&[WriteRequest::single(put, Some(predicate))]);
        assert_eq!(results, [WriteResult::ConditionFailed { current: None }]);
        cluster.finish(true);
        cluster.commit("MISSLEASE a 5000")[0] != RedisReply::Integer(-5_000)
    };
    assert!(is_revoked(Predicate::Present, ReleaseVersion::V0_6));
    assert!(!is_revoked(Predicate::Present, ReleaseVersion::V0_5));
    assert!(!is_revoked(Predicate::RevisionIs(Revision(999)), ReleaseVersion::V0_6), "it may be an earlier holder");
}

#[test]
fn a_deadline_that_has_passed_revokes_a_miss_lease_since_release_0_5() {
    for command in ["EXPIRE a 0", "PEXPIREAT a 1", "GETEX a PXAT 1", "MC.TOUCH a EXAT 1", "MC.GAT a EXAT 1"] {
        assert!(revokes(command, ReleaseVersion::V0_5), "{command}");
        assert!(!revokes(command, ReleaseVersion::V0_4), "{command}");
    }
    for command in ["EXPIRE a 9", "GETEX a", "GETEX a PERSIST", "GETEX a EX 9", "MC.GAT a EX 9"] {
        assert!(!revokes(command, ReleaseVersion::V0_5), "{command}");
    }
}

#[test]
fn locked_keys_neither_expire_nor_are_evicted() {
    for policy in [EvictionPolicy::AllKeysLru, EvictionPolicy::VolatileTtl] {
        let mut cluster = Cluster::new();
        cluster.commit("SET a 1 PX 10|SET e 1 EX 10|HSET b f 1|HPEXPIRE b 10 FIELDS 1 f");
        cluster.prepare_all(&[commands("INCR a|PERSIST a|HPERSIST b FIELDS 1 f")]);
        cluster.now.0 += 100;
        let (reads, namespace_reads) = Default::default();
        let eviction = Some(EvictionRequest { policy, bytes_max: 0, keys_max: 9, reads, namespace_reads });
        let tick = TimestampedLogCommands { stamp: cluster.now, expired_max: 9, eviction, commands: Vec::new() };
        let outcomes: Vec<_> = cluster.shards.values_mut().map(|state| state.apply(&tick)).collect();
        assert_eq!(events(&outcomes).into_keys().collect::<Vec<_>>(), [key("e")]);
        cluster.finish(true);
        assert_eq!(cluster.commit("GET a|HGET b f"), ["2", "1"].map(|it| RedisReply::Bytes(it.into())));
    }
}

#[test]
fn the_entry_that_applies_a_part_does_not_evict_it() {
    let mut cluster = Cluster::new();
    cluster.commit("SET e 1");
    cluster.prepare_all(&[commands("SET a 1")]);
    let (policy, (reads, namespace_reads)) = (EvictionPolicy::AllKeysLru, Default::default());
    let eviction = Some(EvictionRequest { policy, bytes_max: 0, keys_max: 9, reads, namespace_reads });
    let finish = LogCommand::TwoPhase(TwoPhaseStep::Finish { id: cluster.id(), is_committed: true });
    let state = cluster.shards.get_mut(&SHARDS[2]).expect("it is one of them");
    state.apply(&TimestampedLogCommands { eviction, ..entry(cluster.now, finish) });
    assert_eq!(["a", "e"].map(|name| state.get(&key(name)).unwrap().is_some()), [true, false]);
}

#[test]
fn a_part_is_refused_after_another_write_and_a_second_time() {
    let mut cluster = Cluster::new();
    let (_, mut parts) = cluster.run(&[commands("INCR a")]);
    let (shard, part) = parts.remove(0);
    let mut changed = cluster.shards[&shard].clone();
    apply(&mut changed, cluster.now, LogCommand::Write(commands("SET e 1")));
    let unchanged = cluster.shards.insert(shard, changed).expect("it is one of them");
    assert!(!cluster.prepare(shard, part.clone()));
    cluster.shards.insert(shard, unchanged);
    let (_, mut parts) = cluster.run(&[commands("GET a")]);
    let (_, part) = parts.remove(0);
    assert!(cluster.prepare(shard, part.clone()));
    cluster.finish(false);
    assert!(!cluster.prepare(shard, part));
}

#[test]
fn a_part_is_refused_by_a_shard_that_follows_a_later_release() {
    let mut cluster = Cluster { release: ReleaseVersion::V0_3, ..Cluster::new() };
    let (_, mut parts) = cluster.run(&[commands("INCR a")]);
    let (shard, part) = parts.remove(0);
    let state = cluster.shards.get_mut(&shard).expect("it is one of them");
    apply(state, cluster.now, LogCommand::Write(commands("GET e")));
    assert!(!cluster.prepare(shard, part));
}

#[test]
fn a_request_that_needs_a_missing_shard_is_undone_alone() {
    let mut cluster = Cluster::new();
    let missing = cluster.shards.remove(&SHARDS[1]).expect("it is one of them");
    let (results, parts) = cluster.run(&[commands("INCR b|INCR a"), commands("INCR b|INCR c"), commands("INCR b")]);
    let counted = |sum| Ok(WriteResult::executed([KeyCommandResult::Output(RedisReply::Integer(sum))]));
    assert_eq!(results[1..], [Err(Interruption::Unavailable(SHARDS[1])), counted(2)]);
    assert!(parts.into_iter().all(|(shard, part)| cluster.prepare(shard, part)));
    cluster.shards.insert(SHARDS[1], missing);
    cluster.finish(true);
    assert_eq!(cluster.commit("INCR b|INCR c"), [3, 1].map(RedisReply::Integer));
}

#[test]
fn only_the_log_of_shard_0_decides_and_a_later_term_aborts() {
    let term = |number| LeaderTerm { number, ..LeaderTerm::default() };
    let (id, mut meta) = (|sequence| CommitId { term: term(2), sequence }, ShardStateMachine::default());
    let decide = |meta: &mut ShardStateMachine, sequence, participants: &[ShardId]| {
        let step = TwoPhaseStep::Decide { id: id(sequence), participants: participants.to_vec() };
        apply(meta, LogTime(1), LogCommand::TwoPhase(step));
        *meta = snapshot_round_trip(meta);
    };
    assert_eq!([2, 3].map(|now| meta.decision_for(SHARDS[0], id(1), term(now))), [None, Some(false)]);
    decide(&mut meta, 2, &SHARDS[..1]);
    decide(&mut meta, 3, &SHARDS[1..]);
    decide(&mut meta, 1, &SHARDS);
    let decisions = [1, 2, 3, 4].map(|sequence| meta.decision_for(SHARDS[0], id(sequence), term(2)));
    assert_eq!(decisions, [Some(false), Some(true), Some(false), None]);
    assert_eq!(meta.decision_for(SHARDS[0], id(2), term(3)), Some(true));
}

#[test]
fn a_stopped_cluster_applies_the_parts_that_were_committed() {
    let (mut cluster, mut meta) = (Cluster::new(), ShardStateMachine::default());
    cluster.prepare_all(&[commands("SET a 1")]);
    let count = |meta: &ShardStateMachine| {
        let mut state = cluster.shards[&SHARDS[2]].clone();
        state.apply_part_if_committed(SHARDS[2], meta);
        state.scan(Database::ZERO, b"", b"").count()
    };
    assert_eq!(count(&meta), 0);
    let step = TwoPhaseStep::Decide { id: cluster.id(), participants: SHARDS.into() };
    apply(&mut meta, LogTime(1), LogCommand::TwoPhase(step));
    assert_eq!(count(&meta), 1);
}

#[test]
fn the_steps_of_a_commit_match_golden_bytes() {
    let mut cluster = Cluster { release: ReleaseVersion::V0_3, ..Cluster::new() };
    cluster.commit("RPUSH b x");
    let (_, parts) = cluster.run(&[commands("RENAME b a|INCR e")]);
    let (id, (_, ShardPart { header, writes, .. })) = (cluster.id(), parts[1].clone());
    let steps = [
        TwoPhaseStep::Prepare { part: header.into(), writes },
        TwoPhaseStep::Append { id, offset: 7, writes: "w".into() },
        TwoPhaseStep::Decide { id, participants: SHARDS[..2].into() },
        TwoPhaseStep::Finish { id, is_committed: true },
    ];
    let hex = steps.map(|step| format!("{:x}", LogCommand::TwoPhase(step).to_bytes()));
    let id = "0000000000000000 0000000000000000 0000000000000002";
    // Its release, time, revisions, slots, length and steps.
    let header =
        "0000 0003 00000000000003e8 0000000000000000 0000000000000002 00 0002 3c03 3c87 0000003c 0000000000000003";
    let store = "02 0001 61 01 00 02 00000001 00000001 78 0028";
    let call = "01 07 6000 003ffff7 000003e8 e220a8397b1dcdaf 0001 001b 0001 00000001 65 0000 0003 00 0000 00100000";
    let expected = [
        format!("09 01 {id} {header} 0000003c {store} {call}"),
        format!("09 02 {id} 00000007 00000001 77"),
        format!("09 03 {id} 0002 00000001 00000002"),
        format!("09 04 {id} 01"),
    ];
    assert_eq!(hex, expected.map(|text| text.replace(' ', "")));
}

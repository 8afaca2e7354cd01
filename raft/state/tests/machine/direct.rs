//! Direct commits: overlapping ones answer and store as one shard would, and a home decides each at most once.

use std::collections::BTreeMap;

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use steadfast_codec::Encode;
use steadfast_codec::types::{
    BootNumber, LogTime, MembershipOperationId, NodeId, ReleaseVersion, Revision, ShardId, Slot, SlotMapEpoch, Value,
};
use steadfast_state::commands::cross_shard::shares::{ShareResult, Shares};
use steadfast_state::entry::LogCommand;
use steadfast_state::entry::call::RedisReply;
use steadfast_state::entry::direct::{DirectCommitId, DirectRole, DirectStep};
use steadfast_state::entry::meta::{MetaCommand, Seal};
use steadfast_state::entry::modifiers::RequestModifiers;
use steadfast_state::entry::reply::{LogCommandResult, WriteResult};
use steadfast_state::entry::request::{Condition, KeyCommand, Predicate, WriteRequest};
use steadfast_state::entry::two_phase::TwoPhaseStep;
use steadfast_state::machine::{ApplyOutcome, ShardStateMachine, SlotUnavailable};

use crate::cross_shard::{
    Cluster, SHARDS, apply, commands, comparable_single_key_calls, contents, events, key, owner_of_slot,
    random_request, shard_owning, without_revisions,
};
use crate::operations::snapshot_round_trip;

const ACCEPTED: LogCommandResult = LogCommandResult::TwoPhase { is_accepted: true };
const REFUSED: LogCommandResult = LogCommandResult::TwoPhase { is_accepted: false };

fn id(sequence: u64) -> DirectCommitId {
    DirectCommitId { node: NodeId(2), boot: BootNumber(3), sequence }
}

fn owner_of(key: &[u8]) -> ShardId {
    owner_of_slot(Slot::for_key_bytes(key))
}

fn share(request: &WriteRequest, role: DirectRole) -> LogCommand {
    let modifiers = RequestModifiers { direct: Some(role), ..RequestModifiers::default() }.boxed();
    LogCommand::Write(WriteRequest { modifiers, ..request.clone() })
}

fn part(text: &str, sequence: u64) -> LogCommand {
    share(&commands(text), DirectRole::Part { id: id(sequence), home: ShardId(7) })
}

fn decision(text: &str, sequence: u64, finished: &[u64]) -> LogCommand {
    let (participants, finished) = (vec![ShardId(7)], finished.to_vec());
    share(&commands(text), DirectRole::Decision { id: id(sequence), participants, finished })
}

fn step(step: DirectStep) -> LogCommand {
    LogCommand::TwoPhase(TwoPhaseStep::Direct(step))
}

fn finish(sequence: u64, is_committed: bool) -> LogCommand {
    step(DirectStep::Finish { id: id(sequence), is_committed })
}

fn log(state: &mut ShardStateMachine, command: LogCommand) -> LogCommandResult {
    apply(state, LogTime(1_000), command).replies.remove(0).result
}

fn one_shard() -> ShardStateMachine {
    shard_owning((0, Slot::COUNT - 1))
}

impl Cluster {
    fn log(&mut self, shard: ShardId, command: LogCommand) -> ApplyOutcome {
        apply(self.shards.get_mut(&shard).expect("it is one of them"), self.now, command)
    }

    /// Prepares the parts and logs the decision. Returns the request's result unless it needs another attempt, and
    /// the home's outcome if it is committed.
    fn decide(&mut self, shares: &Shares<'_>, id: DirectCommitId) -> (Option<WriteResult>, Option<ApplyOutcome>) {
        let home = shares.home;
        let participants: Vec<_> = shares.by_shard.keys().copied().filter(|shard| *shard != home).collect();
        let parts = participants.iter().map(|shard| (*shard, DirectRole::Part { id, home }));
        let decision = DirectRole::Decision { id, participants: participants.clone(), finished: vec![id.sequence - 1] };
        let (mut results, mut last) = (BTreeMap::<_, ShareResult>::new(), None);
        for (shard, role) in parts.chain([(home, decision)]) {
            let outcome = self.log(shard, share(&shares.by_shard[&shard], role));
            let reply = outcome.replies[0].clone();
            let LogCommandResult::Write(result) = reply.result else { return (None, None) };
            let agrees = shares.by_shard[&shard].agrees_by(&result);
            assert!(outcome.changes.events.is_empty() || agrees && shard == home, "{:?}", outcome.changes);
            if !agrees {
                let Some(refusal) = shares.refusal_by(shard, result) else { return (None, None) };
                // The node revokes them after it has dropped the parts, which unlocks their slots.
                if !refusal.keys_to_revoke.is_empty() {
                    for shard in SHARDS {
                        self.log(shard, finish(id.sequence, false));
                    }
                }
                for key in &refusal.keys_to_revoke {
                    self.log(owner_of(key.as_bytes()), LogCommand::Write(WriteRequest::lease_revocation(key)));
                }
                return (Some(refusal.result), None);
            }
            results.insert(shard, (result, reply.applied, reply.log_time));
            last = Some(outcome);
        }
        (Some(shares.merge(results)), last)
    }
}

#[test]
fn overlapping_direct_commits_answer_store_and_notify_as_one_shard_does() {
    let mut random = StdRng::seed_from_u64(crate::test_seed());
    let single_key = comparable_single_key_calls(&mut random);
    let (mut one, mut several) = (one_shard(), Cluster::new());
    let (mut sequence, mut overlaps, mut early_ends) = (0, 0, 0);
    for round in 0..1_500 {
        several.now.0 += random.random_range(0..20);
        let (mut unfinished, mut found, mut expected) = (Vec::new(), Vec::new(), Vec::new());
        for _ in 0..6 {
            let request = random_request(&mut random, &single_key);
            let Some(shares) = Shares::of(&request, owner_of) else { continue };
            sequence += 1;
            let (result, decided) = several.decide(&shares, id(sequence));
            early_ends += usize::from(result.is_some() && decided.is_none());
            unfinished.push((sequence, decided.is_some()));
            found.extend(decided);
            let Some(result) = result else { continue };
            let outcome = apply(&mut one, several.now, LogCommand::Write(request.clone()));
            let LogCommandResult::Write(alone) = outcome.replies[0].result.clone() else { panic!("it was refused") };
            assert_eq!(without_revisions(result), without_revisions(alone), "round {round}: {request:?}");
            expected.push(outcome);
        }
        overlaps += usize::from(1 < several.shards.values().map(|it| it.direct_parts().count()).max().unwrap_or(0));
        if round % 8 == 0 {
            several.shards.values_mut().for_each(|state| *state = snapshot_round_trip(state));
        }
        several.now.0 += random.random_range(0..60);
        for (sequence, is_committed) in unfinished.into_iter().rev() {
            found.extend(SHARDS.map(|shard| several.log(shard, finish(sequence, is_committed))));
        }
        assert!(!several.shards.values().any(ShardStateMachine::has_locks));
        assert_eq!(events(&found), events(&expected), "round {round}");
        assert_eq!(contents(several.shards.values(), several.now), contents([&one], several.now), "round {round}");
    }
    assert!(10 < overlaps && 3 < early_ends, "{overlaps} rounds with overlaps, {early_ends} failed conditions");
}

#[test]
fn a_transaction_revokes_the_miss_lease_of_a_key_that_it_would_have_updated_on_every_path() {
    let release = ReleaseVersion::PREVIOUS;
    let value = || Value::try_from(Bytes::from("new")).expect("it is short");
    let put = |name| KeyCommand::Put { key: key(name), value: value(), ttl: None };
    let on = |name, predicate| Condition { key: key(name), predicate };
    let is_revoked = |conditions: &[Condition], then: &[KeyCommand], otherwise: &[KeyCommand]| {
        let lease = "MISSLEASE a 5000";
        let request = WriteRequest::transaction(conditions.to_vec(), then.to_vec(), otherwise.to_vec(), 1 << 20);
        let (mut one, mut several) = (one_shard(), Cluster { release, ..Cluster::new() });
        let alone = |text| {
            let mut request = commands(text);
            request.batch_options_mut().expect("it is a batch").release = release;
            LogCommand::Write(request)
        };
        let setup = "RPUSH list x|SET b old|MISSLEASE a 5000";
        log(&mut one, alone(setup));
        several.commit(setup);

        let directly = Shares::of(&request, owner_of).and_then(|shares| {
            let mut trial = Cluster { shards: several.shards.clone(), sequence: several.sequence, ..Cluster::new() };
            let (result, decided) = trial.decide(&shares, id(1));
            for shard in SHARDS {
                trial.log(shard, finish(1, decided.is_some()));
            }
            result.map(|result| (without_revisions(result), trial.commit(lease)))
        });
        let LogCommandResult::Write(expected) = log(&mut one, LogCommand::Write(request.clone())) else { panic!() };
        let expected = without_revisions(expected);
        assert_eq!(without_revisions(several.prepare_all(&[request]).remove(0)), expected);
        several.finish(true);
        assert_eq!(contents(several.shards.values(), several.now), contents([&one], several.now));

        let is_held = |replies: Vec<RedisReply>| replies == [RedisReply::Integer(-5_000)];
        let LogCommandResult::Write(asked) = log(&mut one, alone(lease)) else { panic!("it was refused") };
        let is_revoked = !is_held(asked.into_call_replies().expect("nothing is watched"));
        assert_eq!(!is_held(several.commit(lease)), is_revoked, "the shards differ from one");
        if let Some((result, asked)) = directly {
            assert_eq!((result, !is_held(asked)), (expected, is_revoked), "a direct commit differs from one shard");
        }
        is_revoked
    };
    let (exists, stale) = (on("a", Predicate::Present), on("a", Predicate::RevisionIs(Revision(999))));
    let both = [put("b"), put("a")];
    let fails = |conditions: &[Condition], otherwise: &[KeyCommand]| is_revoked(conditions, &both, otherwise);
    let only_exists = [exists.clone()];
    assert!(fails(&only_exists, &[]));
    assert!(fails(&only_exists, &[put("c")]));
    assert!(fails(&[on("a", Predicate::ValueIs(value()))], &[]));
    assert!(fails(&[on("b", Predicate::ValueIs(value())), exists.clone()], &[]));
    assert!(fails(&[exists.clone(), on("b", Predicate::ValueIs(value()))], &[]));
    assert!(is_revoked(&[on("a", Predicate::Absent)], &[put("b")], &both), "the branches are swapped");
    assert!(!fails(&only_exists, &[KeyCommand::Get(key("list"))]), "an aborted transaction has no effect");
    assert!(!fails(&[exists, stale], &[]), "it may be an earlier holder");
    assert!(!fails(&[on("c", Predicate::Present)], &[]), "it has not missed the key");
}

#[test]
fn a_part_locks_its_own_slots_and_keeps_out_what_needs_the_whole_shard() {
    let state = &mut one_shard();
    log(state, part("SET a 1|GET b", 1));
    log(state, part("SET c 1", 2));
    for name in ["a", "b", "c"] {
        assert_eq!(state.get(&key(name)), Err(SlotUnavailable::Locked));
        assert_eq!(log(state, part(&format!("SET {name} 2"), 3)), LogCommandResult::Locked);
        assert_eq!(log(state, decision(&format!("SET {name} 2"), 3, &[])), LogCommandResult::Locked);
    }
    assert!(log(state, LogCommand::Write(commands("SET d 1"))).is_accepted());
    log(state, finish(2, true));
    assert!(state.get(&key("c")).is_ok_and(|stored| stored.is_some_and(|it| it.revision().0 == 2)));
    assert_eq!((state.check_listable(), state.revision_before_parts().0), (Err(SlotUnavailable::Locked), 0));
    log(state, finish(1, false));
    assert_eq!((state.get(&key("a")), state.check_listable()), (Ok(None), Ok(())));
}

#[test]
fn a_commit_that_was_resolved_as_undecided_is_never_decided() {
    let state = &mut one_shard();
    assert!(log(state, decision("SET a 1", 1, &[])).is_accepted());
    assert_eq!(log(state, step(DirectStep::Resolve(id(3)))), REFUSED);
    let state = &mut snapshot_round_trip(state);
    for sequence in [2, 3] {
        assert_eq!(log(state, decision("SET b 1", sequence, &[])), LogCommandResult::Locked);
    }
    assert_eq!(log(state, step(DirectStep::Resolve(id(1)))), ACCEPTED);
    assert!(log(state, decision("SET c 1", 4, &[1])).is_accepted());
    assert!(state.direct_decisions().keys().eq([&id(4)]) && state.key_count() == 2);
}

#[test]
fn a_shard_is_sealed_only_without_parts_and_decisions() {
    let seal =
        LogCommand::Meta(MetaCommand::Seal(Seal { operation: MembershipOperationId(1), epoch: SlotMapEpoch(2) }));
    for (begin, end) in
        [(part("SET a 1", 1), finish(1, true)), (decision("SET a 1", 1, &[]), step(DirectStep::Forget(vec![id(1)])))]
    {
        let state = &mut one_shard();
        log(state, begin);
        assert_eq!(log(state, seal.clone()), LogCommandResult::Locked);
        log(state, end);
        log(state, seal.clone());
        assert!(state.seal().is_some());
    }
}

#[test]
fn a_part_counts_against_the_memory_limit_before_it_is_applied() {
    let growth = |command| one_shard().measure_growth_by_dry_run(&command, u64::MAX).bytes;
    assert!(0 < growth(part("SET a 1", 1)));
    assert_eq!(growth(part("SET a 1", 1)), growth(LogCommand::Write(commands("SET a 1"))));
}

#[test]
fn the_steps_of_a_direct_commit_match_golden_bytes() {
    let id_bytes =
        |sequence: u8| [&[0, 0, 0, 2][..], &[0, 0, 0, 0, 0, 0, 0, 3], &[0, 0, 0, 0, 0, 0, 0, sequence]].concat();
    let request = &commands("SET a 1").to_bytes()[..];
    for (command, bytes) in [
        (part("SET a 1", 5), [&[21, 1], &id_bytes(5)[..], &[0, 0, 0, 7], request].concat()),
        (
            decision("SET a 1", 5, &[4]),
            [&[21, 2], &id_bytes(5)[..], &[0, 1, 0, 0, 0, 7], &[0, 1, 0, 0, 0, 0, 0, 0, 0, 4], request].concat(),
        ),
        (finish(5, true), [&[9, 5, 1], &id_bytes(5)[..], &[1]].concat()),
        (step(DirectStep::Resolve(id(5))), [&[9, 5, 2], &id_bytes(5)[..]].concat()),
        (step(DirectStep::Forget(vec![id(5)])), [&[9, 5, 3, 0, 1], &id_bytes(5)[..]].concat()),
    ] {
        assert_eq!(command.to_bytes(), bytes, "{command:?}");
    }
}

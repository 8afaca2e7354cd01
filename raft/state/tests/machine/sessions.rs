//! Sessions, the queues of their locks, and fences.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use steadfast_codec::types::{LeaderTerm, LogTime, ReleaseVersion, Revision, TtlMs};
use steadfast_codec::{Decode, Encode, limits};
use steadfast_state::entry::modifiers::{Idempotency, RequestModifiers};
use steadfast_state::entry::reply::{AbortReason, KeyCommandResult, LogCommandResult, WriteResult};
use steadfast_state::entry::request::{Condition, KeyCommand, Predicate, WriteRequest};
use steadfast_state::entry::session::{ExpiryCheck, *};
use steadfast_state::entry::{LogCommand, TimestampedLogCommands, codec};
use steadfast_state::machine::{ApplyOutcome, ShardStateMachine};

use super::codec::{check_round_trip, test_key, test_value, unhex};
use super::idempotency::{FIRST, once};
use super::operations::{snapshot_round_trip, state_filled_by};
use super::transactions::parse_batch;

const TTL_MS: u64 = 16_000;

pub(super) struct SessionShard {
    pub(super) state: ShardStateMachine,
    pub(super) now_ms: u64,
    user: Option<&'static str>,
}

fn lock_name(name: &str) -> LockName {
    name.as_bytes().try_into().expect("it is short")
}

fn session_request(restricted_to: Option<&str>, operation: SessionOperation) -> WriteRequest {
    WriteRequest::session(SessionCommand { release: None, restricted_to: restricted_to.map(str::to_owned), operation })
}

fn fenced(request: WriteRequest, lock: &str, token: u64) -> WriteRequest {
    let fence = Some(Fence { lock: lock_name(lock), token });
    WriteRequest { modifiers: RequestModifiers { fence, ..RequestModifiers::default() }.boxed(), ..request }
}

fn acquire_operation(lock: &str, session: SessionId, permits: u16, value: &str) -> SessionOperation {
    let request = LockRequest { lock: lock_name(lock), session, permits, value: value.to_owned() };
    SessionOperation::Acquire { request, may_wait: true }
}

impl SessionShard {
    pub(super) fn new() -> Self {
        Self { state: state_filled_by(&[]), now_ms: 1, user: None }
    }

    /// Applies a request as a follower does: from the bytes of its entry.
    pub(super) fn apply(&mut self, request: WriteRequest) -> (WriteResult, ApplyOutcome) {
        let (stamp, mode) = (LogTime(self.now_ms), request.mode.clone());
        let entry = TimestampedLogCommands {
            stamp,
            expired_max: 0,
            eviction: None,
            commands: vec![LogCommand::Write(request)],
        };
        let outcome = self.state.apply(&codec::decode_entry(&codec::encode_entry(&entry)).expect("it was encoded"));
        let LogCommandResult::Write(result) = outcome.replies[0].result.clone() else { panic!("{outcome:?}") };
        check_round_trip(&result, &mode);
        (result, outcome)
    }

    fn run(&mut self, operation: SessionOperation) -> Result<SessionResult, SessionError> {
        self.run_request(session_request(self.user, operation))
    }

    /// Runs a command as a node of a cluster that runs 0.4 sends it, with an idempotency key unless that is 0.
    fn run_0_4(&mut self, operation: SessionOperation, id: u128) -> Result<SessionResult, SessionError> {
        let key = Idempotency { id, sequence: 0, fingerprint: 0, ttl: TtlMs(TTL_MS), table_bytes_max: u64::MAX };
        let modifiers = RequestModifiers { idempotency: (0 < id).then_some(key), ..RequestModifiers::default() };
        let command = SessionCommand { release: Some(ReleaseVersion::V0_4), ..operation.into() };
        self.run_request(WriteRequest { modifiers: modifiers.boxed(), ..WriteRequest::session(command) })
    }

    fn acquire_0_4(&mut self, session: SessionId, id: u128) -> ClaimState {
        let acquired = self.run_0_4(acquire_operation("a", session, 1, ""), id);
        let Ok(SessionResult::Claim(state)) = acquired else { panic!("{acquired:?}") };
        state
    }

    fn step(&mut self, session: SessionId, state: ClaimState, step: ClaimStep) -> Result<(), SessionError> {
        let claim = ClaimId { lock: lock_name("a"), session, token: state.token().expect("it was queued") };
        self.run_0_4(SessionOperation::Claim { claim, step }, 0).map(drop)
    }

    fn run_request(&mut self, request: WriteRequest) -> Result<SessionResult, SessionError> {
        let (result, _) = self.apply(request);
        match (result.results(), &result) {
            ([KeyCommandResult::Session(result)], _) => Ok(SessionResult::clone(result)),
            (_, WriteResult::Aborted { reason: AbortReason::Session(error), .. }) => Err(*error),
            _ => panic!("{result:?}"),
        }
    }

    fn open(&mut self) -> SessionId {
        let opened =
            self.run(SessionOperation::Open { ttl: TtlMs(TTL_MS), user: self.user.unwrap_or_default().into() });
        let Ok(SessionResult::Session(session)) = opened else { panic!("{opened:?}") };
        session.id
    }

    fn is_alive(&mut self, id: SessionId) -> bool {
        self.run(SessionOperation::Inspect(id)).is_ok()
    }

    fn acquire(&mut self, lock: &str, session: SessionId, permits: u16) -> ClaimState {
        let acquired = self.run(acquire_operation(lock, session, permits, ""));
        let Ok(SessionResult::Claim(state)) = acquired else { panic!("{acquired:?}") };
        state
    }

    fn release(&mut self, lock: &str, session: SessionId) -> Result<SessionResult, SessionError> {
        self.run(SessionOperation::Release { lock: lock_name(lock), session })
    }

    fn lock_info(&mut self, lock: &str) -> LockInfo {
        let info = self.run(SessionOperation::InspectLock(lock_name(lock)));
        let Ok(SessionResult::Lock(info)) = info else { panic!("{info:?}") };
        info
    }

    fn holders(&mut self, lock: &str) -> Vec<SessionId> {
        self.lock_info(lock).holders.iter().map(|claim| claim.session).collect()
    }

    /// Has the leader of a term check for expiry, as often as it does, until this time.
    fn lead_until(&mut self, term: u64, until_ms: u64) {
        while self.now_ms < until_ms {
            self.now_ms = until_ms.min(self.now_ms + 250);
            self.run(SessionOperation::Expire(LeaderTerm { number: term, ..LeaderTerm::default() }))
                .expect("it cannot fail");
        }
    }
}

#[test]
fn session_ends_a_sixteenth_after_the_ttl_since_its_last_keep_alive() {
    let mut shard = SessionShard::new();
    let id = shard.open();
    shard.lead_until(1, 5_000);
    shard.run(SessionOperation::KeepAlive(id)).expect("it is alive");
    shard.lead_until(1, 5_000 + 17_000);
    assert!(shard.is_alive(id));
    shard.lead_until(1, 5_000 + 17_001);
    assert_eq!(shard.run(SessionOperation::KeepAlive(id)), Err(SessionError::NoSession));
    assert_eq!(shard.state.sessions().bytes(), 0);
}

#[test]
fn session_gets_a_whole_ttl_after_a_failover_or_an_outage() {
    for (term, gap_ms) in [(2, 0), (1, 1_001), (2, 60_000)] {
        let mut shard = SessionShard::new();
        let id = shard.open();
        shard.lead_until(1, 15_000);
        shard.now_ms += gap_ms;
        let resumed_ms = shard.now_ms + 1;
        shard.lead_until(term, resumed_ms);
        shard.lead_until(term, resumed_ms + 17_000);
        assert!(shard.is_alive(id), "term {term} after {gap_ms} ms");
        shard.lead_until(term, resumed_ms + 17_001);
        assert!(!shard.is_alive(id));
    }
}

#[test]
fn transfers_of_leadership_renew_no_session_unless_they_interrupt_the_checks() {
    for (gap_ms, is_alive) in [(1_000, false), (1_001, true)] {
        let mut shard = SessionShard::new();
        let id = shard.open();
        for number in 1..=4 {
            shard.lead_until(number, number * 4_000);
            shard.now_ms += gap_ms;
            let term = LeaderTerm { number: number + 1, ..LeaderTerm::default() };
            shard.run(SessionOperation::ExpireAfterTransfer(term)).expect("it cannot fail");
        }
        shard.lead_until(5, 18_000);
        assert_eq!(shard.is_alive(id), is_alive);
    }
}

#[test]
fn a_slow_script_neither_renews_a_session_nor_ends_one_whose_keep_alive_waits_behind_it() {
    for (script_ms, is_outage) in [(3_000, false), (0, true)] {
        let mut shard = SessionShard::new();
        let [dead, alive] = [(); 2].map(|()| shard.open());
        shard.lead_until(1, 16_000);
        shard.now_ms = 19_250;
        let check = |sent_ms, script_ms| {
            let term = LeaderTerm { number: 1, ..LeaderTerm::default() };
            SessionOperation::ExpireAsOf(ExpiryCheck {
                term,
                is_after_transfer: false,
                sent_at: LogTime(sent_ms),
                script_ms,
            })
        };
        for operation in [check(16_250, 0), SessionOperation::KeepAlive(alive), check(19_250, script_ms)] {
            shard.run(operation).expect("the session is alive");
        }
        assert_eq!([dead, alive].map(|id| shard.is_alive(id)), [is_outage, true]);
    }
}

#[test]
fn step_on_a_claim_never_touches_a_later_one_or_that_of_another_session() {
    let mut shard = SessionShard::new();
    let [ours, theirs] = [(); 2].map(|()| shard.open());
    let earlier = shard.acquire_0_4(ours, 0);
    shard.step(ours, earlier, ClaimStep::Release).expect("it holds it");
    let granted = shard.acquire_0_4(ours, 0);
    shard.acquire_0_4(theirs, 0);
    let before = shard.state.sessions().clone();
    for (session, state) in [(ours, earlier), (theirs, earlier), (theirs, granted)] {
        assert_eq!(shard.step(session, state, ClaimStep::Release), Err(SessionError::NotQueued));
        for step in [ClaimStep::StopWaiting, ClaimStep::Rejoin, ClaimStep::Abandon] {
            assert_eq!(shard.step(session, state, step), Ok(()));
        }
    }
    shard.step(ours, granted, ClaimStep::StopWaiting).expect("it is alive");
    assert!(*shard.state.sessions() == before);
}

#[test]
fn claim_ends_when_all_requests_for_it_are_abandoned_even_if_it_was_granted() {
    for key in [0, 7] {
        let mut shard = SessionShard::new();
        let [holder, waiter] = [(); 2].map(|()| shard.open());
        let empty_bytes = shard.state.sessions().bytes();
        shard.acquire_0_4(holder, 0);
        let [waiting, _, _] = [(); 3].map(|()| shard.acquire_0_4(waiter, key));
        shard.release("a", holder).expect("it holds it");
        for holders in [vec![waiter], vec![waiter], vec![]] {
            shard.state = snapshot_round_trip(&shard.state);
            shard.step(waiter, waiting, ClaimStep::Abandon).expect("it is alive");
            assert_eq!(shard.holders("a"), holders);
        }
        assert_eq!(shard.state.sessions().bytes(), empty_bytes);
    }
}

#[test]
fn late_repeat_with_an_idempotency_key_neither_takes_nor_releases_a_lock() {
    let mut shard = SessionShard::new();
    let [ours, theirs] = [(); 2].map(|()| shard.open());
    let release = SessionOperation::Release { lock: lock_name("a"), session: ours };
    assert_eq!(shard.run_0_4(release.clone(), 1), Err(SessionError::NotQueued));
    shard.acquire_0_4(theirs, 0);
    let ClaimState::Waiting { token } = shard.acquire_0_4(ours, 2) else { panic!("it is taken") };
    shard.release("a", theirs).expect("it holds it");
    assert_eq!(shard.acquire_0_4(ours, 2), ClaimState::Granted { token });
    assert_eq!(shard.run_0_4(release.clone(), 3), Ok(SessionResult::Done));
    assert_eq!((shard.acquire_0_4(ours, 2), shard.holders("a")), (ClaimState::NotQueued, vec![]));
    shard.acquire_0_4(ours, 4);
    let repeats = [1, 3].map(|key| shard.run_0_4(release.clone(), key));
    assert_eq!((repeats, shard.holders("a")), ([Err(SessionError::NotQueued), Ok(SessionResult::Done)], vec![ours]));
}

#[test]
fn lock_is_never_granted_to_a_session_that_ends_with_its_holder() {
    let mut shard = SessionShard::new();
    let [holder, doomed, survivor] = [(); 3].map(|()| shard.open());
    let states = [holder, doomed, survivor].map(|id| shard.acquire("a", id, 1));
    let [ClaimState::Granted { token: first }, _, ClaimState::Waiting { token: last }] = states else {
        panic!("{states:?}")
    };
    shard.lead_until(1, 10_000);
    shard.run(SessionOperation::KeepAlive(survivor)).expect("it is alive");
    shard.lead_until(1, 20_000);
    assert_eq!(shard.holders("a"), [survivor]);
    assert!(first < last && shard.acquire("a", survivor, 1) == ClaimState::Granted { token: last });
    assert_eq!(shard.run(acquire_operation("a", doomed, 1, "")), Err(SessionError::NoSession));
}

#[test]
fn session_with_keys_ends_only_through_a_coordinator_and_only_while_it_is_expired() {
    let mut shard = SessionShard::new();
    let session = shard.open();
    let set_key = |revision| SessionOperation::SetKeys {
        session,
        keys: vec![EphemeralKey { key: test_key("k"), revision: Revision(revision) }],
    };
    let expired = |shard: &SessionShard| shard.state.sessions().expired_with_keys().collect::<Vec<_>>();
    shard.run(set_key(7)).expect("it is alive");
    assert_eq!(shard.run(SessionOperation::Close(session)), Err(SessionError::HasKeys));
    shard.lead_until(1, 20_000);
    assert!(shard.is_alive(session) && expired(&shard) == [session]);
    assert!(snapshot_round_trip(&shard.state) == shard.state);
    shard.run(SessionOperation::KeepAlive(session)).expect("it has not ended");
    shard.run(set_key(0)).expect("it is alive");
    assert_eq!(
        (expired(&shard), shard.run(SessionOperation::CloseExpired(session))),
        (vec![], Err(SessionError::NotExpired))
    );
}

#[test]
fn release_wakes_only_the_next_waiter() {
    let mut shard = SessionShard::new();
    let ids = [(); 4].map(|()| shard.open());
    ids.iter().for_each(|id| _ = shard.acquire("a", *id, 1));
    let (_, outcome) =
        shard.apply(session_request(None, SessionOperation::Release { lock: lock_name("a"), session: ids[0] }));
    assert_eq!(ids.map(|id| outcome.changes.wakeups.contains(&session_wakeup_key(id))), [false, true, false, false]);
}

#[test]
fn session_is_its_users() {
    let mut shard = SessionShard { user: Some("ann"), ..SessionShard::new() };
    let id = shard.open();
    shard.acquire("a", id, 1);
    shard.user = Some("bob");
    let own = shard.open();
    let (lock, before) = (lock_name("a"), shard.state.clone());
    for operation in [
        SessionOperation::KeepAlive(id),
        SessionOperation::Close(id),
        SessionOperation::Inspect(id),
        acquire_operation("b", id, 1, ""),
        SessionOperation::Release { lock: lock.clone(), session: id },
        SessionOperation::StopWaiting { lock: lock.clone(), session: id },
        SessionOperation::InspectClaim { lock, session: id },
    ] {
        assert_eq!(shard.run(operation), Err(SessionError::OtherUser));
    }
    assert_eq!(shard.release("a", own), Err(SessionError::NotQueued));
    assert!(shard.state == before);
    for (user, visible) in [(Some("bob"), vec![own]), (None, vec![id, own])] {
        shard.user = user;
        let Ok(SessionResult::Sessions(listed)) = shard.run(SessionOperation::List { after: SessionId(0) }) else {
            panic!()
        };
        assert_eq!(listed.iter().map(|it| it.id).collect::<Vec<_>>(), visible);
    }
}

#[test]
fn fenced_write_changes_nothing_unless_its_grant_holds() {
    let put = |value| KeyCommand::Put { key: test_key("k"), value: test_value(value), ttl: None };
    let fails = vec![Condition { key: test_key("k"), predicate: Predicate::ValueIs(test_value("never")) }];
    for request in
        [put("1").into(), WriteRequest::transaction(fails, Vec::new(), vec![put("2")], 0), parse_batch("INCR k")]
    {
        let mut shard = SessionShard::new();
        let [holder, waiter] = [(); 2].map(|()| shard.open());
        let states = [holder, waiter].map(|id| shard.acquire("a", id, 1));
        let [ClaimState::Granted { token: first }, ClaimState::Waiting { token: second }] = states else {
            panic!("{states:?}")
        };
        let writes = |shard: &mut SessionShard, lock, token| {
            let before = shard.state.clone();
            let (result, _) = shard.apply(fenced(WriteRequest::clone(&request), lock, token));
            let is_fenced =
                matches!(result, WriteResult::Aborted { reason: AbortReason::Session(SessionError::Fenced), .. });
            assert_eq!(is_fenced, shard.state == before);
            !is_fenced
        };
        assert_eq!(
            [("a", first), ("a", second), ("b", first)].map(|(l, t)| writes(&mut shard, l, t)),
            [true, false, false]
        );
        shard.release("a", holder).expect("it holds it");
        assert_eq!([first, second].map(|token| writes(&mut shard, "a", token)), [false, true]);
    }
}

#[test]
fn user_that_leaks_locks_leaves_room_for_other_users() {
    let (mut shard, value) = (SessionShard::new(), "v".repeat(limits::TEXT_BYTES_MAX));
    let mut run = |operation: SessionOperation| {
        let command = SessionCommand { release: Some(ReleaseVersion::V0_4), ..operation.into() };
        shard.run_request(WriteRequest::session(command))
    };
    let open = |user: &str| SessionOperation::Open { ttl: TtlMs(TTL_MS), user: user.to_owned() };
    let mut leak = |user: &str| {
        let mut count = 0;
        while let Ok(SessionResult::Session(info)) = run(open(user)) {
            let locks = (0..limits::SESSION_LOCKS_MAX).map(|n| format!("{}/{n}", info.id.0));
            count += locks.filter(|lock| run(acquire_operation(lock, info.id, 1, &value)).is_ok()).count();
        }
        count
    };
    let counts = ["first", "second", "third"].map(&mut leak);
    assert!((14_000..16_384).contains(&counts[0]), "one user has as much as all had in release 0.3: {counts:?}");
    assert!((2_800..3_300).contains(&counts[1]) && (500..700).contains(&counts[2]), "{counts:?}");
}

#[test]
fn full_session_table_refuses_only_what_adds_to_it() {
    let (mut shard, value) = (SessionShard::new(), "v".repeat(limits::TEXT_BYTES_MAX));
    let (mut id, mut count) = (shard.open(), 0);
    loop {
        match shard.run(acquire_operation(&count.to_string(), id, 1, &value)) {
            Ok(_) => count += 1,
            Err(SessionError::TooManyLocks) if count % limits::SESSION_LOCKS_MAX == 0 => id = shard.open(),
            Err(error) => break assert_eq!(error, SessionError::TableFull),
        }
    }
    assert!((15_000..16_384).contains(&count), "{count}");
    assert_eq!(
        shard.run(SessionOperation::Open { ttl: TtlMs(TTL_MS), user: String::new() }),
        Err(SessionError::TableFull)
    );
    shard.run(SessionOperation::KeepAlive(id)).expect("it adds nothing");
    shard.run(SessionOperation::Close(id)).expect("it frees room");
    shard.open();
}

/// Returns who holds a lock with this queue of sessions and their permits.
fn model_holders(queue: &[(SessionId, u16)]) -> Vec<SessionId> {
    let permits = queue.first().map_or(0, |(_, permits)| *permits);
    queue.iter().take_while(|(_, its)| *its == permits).take(permits.into()).map(|(id, _)| *id).collect()
}

#[test]
fn locks_match_a_model_of_queues_across_snapshots() {
    let mut random = StdRng::seed_from_u64(super::test_seed());
    let (mut shard, mut queues) = (SessionShard::new(), BTreeMap::<&str, Vec<(SessionId, u16)>>::new());
    let mut ids: Vec<_> = (0..40).map(|_| shard.open()).collect();
    let mut last_tokens = BTreeMap::new();
    for step in 0..1_000 {
        let (at, lock) = (random.random_range(0..ids.len()), ["a", "ab", "b"][random.random_range(0..3)]);
        let (id, queue) = (ids[at], queues.entry(lock).or_default());
        let place = queue.iter().position(|(its, _)| *its == id);
        match (random.random_range(0..10), place) {
            (0, _) => {
                shard.run(SessionOperation::Close(id)).expect("it is alive");
                queues.values_mut().for_each(|queue| queue.retain(|(its, _)| *its != id));
                ids[at] = shard.open();
            }
            (1..4, Some(place)) => {
                shard.run(SessionOperation::StopWaiting { lock: lock_name(lock), session: id }).expect("it is alive");
                if !model_holders(queue).contains(&id) {
                    queue.remove(place);
                }
            }
            (4, Some(_)) => assert_eq!(shard.run(acquire_operation(lock, id, 7, "")), Err(SessionError::OtherClaim)),
            (_, Some(place)) => assert!(shard.release(lock, queue.remove(place).0).is_ok()),
            (_, None) => {
                queue.push((id, [1, 3, 3, 3, 1_000, 1_000][random.random_range(0..6)]));
                let (ClaimState::Granted { token } | ClaimState::Waiting { token }) =
                    shard.acquire(lock, id, queue[queue.len() - 1].1)
                else {
                    panic!("it may wait")
                };
                assert!(last_tokens.insert(lock, token) < Some(token));
            }
        }
        for (lock, queue) in &queues {
            let LockInfo { holders, waiters, .. } = shard.lock_info(lock);
            assert!(holders.iter().chain(&waiters).map(|it| (it.session, it.permits)).eq(queue.iter().copied()));
            assert_eq!(shard.holders(lock), model_holders(queue), "step {step}");
        }
        if step % 250 == 0 {
            let loaded = snapshot_round_trip(&shard.state);
            assert!(loaded == shard.state);
            shard.state = loaded;
        }
    }
}

/// These bytes are on users' disks.
#[test]
fn session_commands_and_records_match_golden_bytes() {
    let mut shard = SessionShard::new();
    let id = shard.open();
    let acquire = session_request(Some("u"), acquire_operation("a", id, 2, "v"));
    let fenced = fenced(KeyCommand::Delete(test_key("k")).into(), "a", 7);
    let mut nested = fenced.clone();
    nested.modifiers.as_mut().unwrap().outer_fences = vec![Fence { lock: lock_name("b"), token: 5 }];
    let claim = ClaimId { lock: lock_name("a"), session: id, token: 7 };
    let abandon = SessionOperation::Claim { claim, step: ClaimStep::Abandon };
    let abandon = WriteRequest::session(SessionCommand { release: Some(ReleaseVersion::V0_4), ..abandon.into() });
    for (request, hex) in [
        (abandon, "06 00000000 0000 0001 05 02 00000004 00 10 000161 00000000000003e8 0000000000000007 04 0000"),
        (acquire, "06 00000000 0000 0001 05 01 000175 07 000161 00000000000003e8 0002 000176 01 0000"),
        (fenced, "0a 00 01 000161 0000000000000007 00 00 00 02 00 00016b"),
        (nested, "17 0001 000162 0000000000000005 0a 00 01 000161 0000000000000007 00 00 00 02 00 00016b"),
    ] {
        assert_eq!(request.to_bytes(), unhex(hex));
        assert_eq!(LogCommand::from_bytes(unhex(hex)), Ok(LogCommand::Write(request)));
    }
    // Under the rules of 0.3, a repeat leaves no record.
    shard.acquire("a", id, 2);
    shard.acquire("a", id, 2);
    let content = shard.state.snapshot_chunks().next().expect("it has a header");
    let records = unhex(
        "00000003 00000000 0000000000000000 \
         0000001b 01 00000000000003e8 0000000000003e80 0000000000000001 0000 \
         00000014 02 00000000000003e8 000161 00000000000003e9 \
         00000019 03 000161 00000000000003e9 01 00000000000003e8 0002 0000",
    );
    assert!(content[0] == 9 && content.ends_with(&records), "{content:?}");
}

#[test]
fn lock_request_counts_once_if_its_repeat_names_another_release() {
    let (old, new) = (ReleaseVersion::V0_4, ReleaseVersion::V0_5);
    for (first, repeat) in [(old, new), (new, old), (new, new)] {
        let mut shard = SessionShard::new();
        let session = shard.open();
        let unlock = |release| {
            let operation = SessionOperation::Release { lock: lock_name("a"), session };
            once(WriteRequest::session(SessionCommand { release: Some(release), ..operation.into() }), FIRST)
        };
        shard.acquire("a", session, 1);
        shard.run_request(unlock(first)).unwrap();
        assert_eq!(shard.holders("a"), []);
        shard.acquire("a", session, 1);
        shard.run_request(unlock(repeat)).unwrap();
        assert_eq!(shard.holders("a"), [session], "{first}, then {repeat}");
    }
}

//! The bytes of a request that one node hands to another, and of the verdict that comes back.
//!
//! ```text
//!   request   version u8 = 1 | hop u8 = 1 | deadline left ms u32 | operation
//!   operation 1 read   consistency | key     0 linearizable, 1 lease, 2 stale and option max ms
//!             2 write  command
//!             3 change shard u32 | command
//!             4 map version
//!             5 scan   shard u32 | scan, see [`scan`]
//!             6 stale scan  shard u32 | consistency | scan: those of 5 are linearizable
//!             7 query  consistency | calls, see [`crate::command::call`]
//!
//!   verdict   version u8 = 1 | 0 not here      option leader u64
//!                            | 1 read answer   facts | guarantee | 0, or found
//!                                             0 linearizable, 1 lease, 2 stale and ms u64
//!                            | 2 write answer  facts | result, see [`results`]
//!                            | 3 refusal       tag u8 | fields
//!                            | 4 doubt         tag u8 | fields
//!                            | 5 owned         epoch u64
//!                            | 6 map           version u64 | changed u8
//!                            | 7 scanned       facts | stretch, see [`scan`]
//!                            | 8 scanned stale facts | guarantee | stretch
//!                            | 9 outputs       facts | guarantee | outputs, see there
//!   found     1 value | revision u64 | option expires in ms u64; 2 type u8 | the same
//!   facts     shard u32 | node u32 | option leader u64 | term u64 | replica u64 | applied u64
//!             | log time u64 | map epoch u64
//! ```
//!
//! Keys, values, commands and options are those of [`crate::command::codec`]. A deadline travels
//! as what is left of it, because clocks differ.

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use self::answers::{
    get_doubt, get_refusal, get_result, get_scan, get_stretch, put_doubt, put_refusal, put_result,
    put_scan, put_stretch,
};
use super::serve_local::{get_consistency, get_guarantee, put_consistency, put_guarantee};
use crate::command::Command;
use crate::command::call::{Call, Output, get_calls, get_outputs, put_calls, put_outputs};
use crate::command::codec::fields::{
    get_bool, get_key, get_option, get_value, get_version, put_key, put_option, put_value,
};
use crate::command::codec::{DecodeError, command_bytes, get_command, put_command};
use crate::node::api::{
    Answer, Consistency, Facts, Found, Guarantee, Held, Kind, Operation, OutputsAnswer, Query,
    ReadAnswer, RequestError, Scanned, WriteAnswer,
};
use crate::types::{Epoch, LogTime, NodeId, ReplicaId, Revision, ShardId, Term, TtlMs};

mod answers;

const VERSION: u8 = 1;
/// The only hop there is: a request that came in a frame is never sent on.
const HOP: u8 = 1;

const READ: u8 = 1;
const WRITE: u8 = 2;
const CHANGE: u8 = 3;
const MAP_VERSION: u8 = 4;
const SCAN: u8 = 5;
const STALE_SCAN: u8 = 6;
const QUERY: u8 = 7;

/// Room for the fields of a request or verdict that do not vary much: a buffer that grows is copied.
const SMALL_BYTES: usize = 128;

const NOT_HERE: u8 = 0;
const READ_ANSWER: u8 = 1;
const WRITE_ANSWER: u8 = 2;
const REFUSAL: u8 = 3;
const DOUBT: u8 = 4;
const OWNED: u8 = 5;
const MAP: u8 = 6;
const SCANNED: u8 = 7;
const SCANNED_STALE: u8 = 8;
const OUTPUTS: u8 = 9;

const NOTHING: u8 = 0;
const VALUE: u8 = 1;
const COLLECTION: u8 = 2;

/// What a node says of a request that was forwarded to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// It was served.
    Answered(Answer),
    /// It was certainly not applied, because the shard is not led there, or not surely, or does not
    /// own the key.
    NotHere {
        /// Who leads the shard, as far as it is known there.
        leader: Option<NodeId>,
    },
    /// It ends here.
    Failed(RequestError),
}

/// Returns the bytes of a request.
pub(crate) fn encode_request(operation: &Operation, left: Duration) -> Bytes {
    let mut out = BytesMut::with_capacity(SMALL_BYTES + operation_bytes(operation));
    out.put_u8(VERSION);
    out.put_u8(HOP);
    out.put_u32(u32::try_from(left.as_millis()).unwrap_or(u32::MAX));
    match operation {
        Operation::Read { query: Query::Get(key), consistency } => {
            out.put_u8(READ);
            put_consistency(&mut out, *consistency);
            put_key(&mut out, key);
        }
        Operation::Read { query: Query::Run(calls), consistency } => {
            out.put_u8(QUERY);
            put_consistency(&mut out, *consistency);
            put_calls(&mut out, calls);
        }
        Operation::Write(command) => {
            out.put_u8(WRITE);
            put_command(&mut out, command);
        }
        Operation::Change { shard, command } => {
            out.put_u8(CHANGE);
            out.put_u32(shard.0);
            put_command(&mut out, command);
        }
        Operation::MapVersion => out.put_u8(MAP_VERSION),
        Operation::Scan { shard, scan, consistency } => {
            let is_stale = matches!(consistency, Consistency::Stale { .. });
            out.put_u8(if is_stale { STALE_SCAN } else { SCAN });
            out.put_u32(shard.0);
            if is_stale {
                put_consistency(&mut out, *consistency);
            }
            put_scan(&mut out, scan);
        }
    }
    out.freeze()
}

/// Reads what [`encode_request`] returned.
pub(super) fn decode_request(mut input: Bytes) -> Result<(Operation, Duration), DecodeError> {
    get_version(&mut input, VERSION)?;
    if input.try_get_u8()? != HOP {
        return Err(DecodeError::OutOfBounds { what: "hop count" });
    }
    let left = Duration::from_millis(input.try_get_u32()?.into());
    let operation = match input.try_get_u8()? {
        READ => {
            let consistency = get_consistency(&mut input)?;
            Operation::Read { query: Query::Get(get_key(&mut input)?), consistency }
        }
        QUERY => {
            let consistency = get_consistency(&mut input)?;
            Operation::Read { query: Query::Run(get_calls(&mut input)?), consistency }
        }
        WRITE => Operation::Write(get_keyed(&mut input, true)?),
        CHANGE => {
            let shard = ShardId(input.try_get_u32()?);
            Operation::Change { shard, command: get_keyed(&mut input, false)? }
        }
        MAP_VERSION => Operation::MapVersion,
        SCAN => {
            let (shard, consistency) = (ShardId(input.try_get_u32()?), Consistency::Linearizable);
            Operation::Scan { shard, scan: get_scan(&mut input)?, consistency }
        }
        STALE_SCAN => {
            let shard = ShardId(input.try_get_u32()?);
            let consistency = get_consistency(&mut input)?;
            Operation::Scan { shard, scan: get_scan(&mut input)?, consistency }
        }
        tag => return Err(DecodeError::UnknownTag { what: "operation", tag }),
    };
    end(&input)?;
    Ok((operation, left))
}

/// Returns the bytes of a verdict.
pub(super) fn encode_verdict(verdict: &Verdict) -> Bytes {
    let mut out = BytesMut::with_capacity(SMALL_BYTES + found_bytes(verdict));
    out.put_u8(VERSION);
    match verdict {
        Verdict::NotHere { leader } => put_not_here(&mut out, *leader),
        // Routes are of clients: what nodes ask one another is carried out or not.
        Verdict::Failed(RequestError::Elsewhere(_)) => put_not_here(&mut out, None),
        Verdict::Answered(Answer::Owned { epoch }) => {
            out.put_u8(OWNED);
            out.put_u64(epoch.0);
        }
        Verdict::Answered(Answer::Map { version, changed }) => {
            out.put_u8(MAP);
            out.put_u64(version.0);
            out.put_u8((*changed).into());
        }
        Verdict::Answered(Answer::Read(answer)) => {
            out.put_u8(READ_ANSWER);
            put_facts(&mut out, &answer.facts);
            put_guarantee(&mut out, answer.guarantee);
            put_found(&mut out, answer.found.as_ref());
        }
        Verdict::Answered(Answer::Outputs(answer)) => {
            out.put_u8(OUTPUTS);
            put_facts(&mut out, &answer.facts);
            put_guarantee(&mut out, answer.guarantee);
            put_outputs(&mut out, answer.outputs.as_deref());
        }
        Verdict::Answered(Answer::Scanned(scanned)) => {
            let is_stale = matches!(scanned.guarantee, Guarantee::Stale { .. });
            out.put_u8(if is_stale { SCANNED_STALE } else { SCANNED });
            put_facts(&mut out, &scanned.facts);
            if is_stale {
                put_guarantee(&mut out, scanned.guarantee);
            }
            put_stretch(&mut out, &scanned.stretch);
        }
        Verdict::Answered(Answer::Write(answer)) => {
            out.put_u8(WRITE_ANSWER);
            put_facts(&mut out, &answer.facts);
            put_result(&mut out, &answer.result);
        }
        Verdict::Failed(RequestError::NotApplied(refusal)) => {
            out.put_u8(REFUSAL);
            put_refusal(&mut out, refusal);
        }
        Verdict::Failed(RequestError::Unknown(doubt)) => {
            out.put_u8(DOUBT);
            put_doubt(&mut out, doubt);
        }
    }
    out.freeze()
}

/// Returns about how many bytes an operation takes.
fn operation_bytes(operation: &Operation) -> usize {
    match operation {
        Operation::Write(command) | Operation::Change { command, .. } => command_bytes(command),
        Operation::Read { query: Query::Get(key), .. } => key.as_bytes().len(),
        Operation::Read { query: Query::Run(calls), .. } => calls.iter().map(Call::bytes).sum(),
        Operation::MapVersion | Operation::Scan { .. } => 0,
    }
}

/// Returns the bytes of the value in a verdict, if there is one.
fn found_bytes(verdict: &Verdict) -> usize {
    match verdict {
        Verdict::Answered(Answer::Read(ReadAnswer { found, .. })) => {
            let held = found.as_ref().map(|found| &found.held);
            if let Some(Held::Value(value)) = held { value.as_bytes().len() } else { 0 }
        }
        Verdict::Answered(Answer::Outputs(answer)) => {
            answer.outputs.iter().flatten().map(Output::bytes).sum()
        }
        Verdict::Answered(_) | Verdict::NotHere { .. } | Verdict::Failed(_) => 0,
    }
}

fn put_not_here(out: &mut BytesMut, leader: Option<NodeId>) {
    out.put_u8(NOT_HERE);
    put_option(out, leader.map(|node| node.0.into()));
}

/// Reads what [`encode_verdict`] returned.
pub(super) fn decode_verdict(mut input: Bytes) -> Result<Verdict, DecodeError> {
    get_version(&mut input, VERSION)?;
    let verdict = match input.try_get_u8()? {
        NOT_HERE => Verdict::NotHere { leader: get_option(&mut input)?.map(node).transpose()? },
        OWNED => Verdict::Answered(Answer::Owned { epoch: Epoch(input.try_get_u64()?) }),
        MAP => {
            let version = Epoch(input.try_get_u64()?);
            Verdict::Answered(Answer::Map { version, changed: get_bool(&mut input)? })
        }
        READ_ANSWER => Verdict::Answered(Answer::Read(get_read_answer(&mut input)?)),
        WRITE_ANSWER => {
            let facts = get_facts(&mut input)?;
            let result = get_result(&mut input)?;
            Verdict::Answered(Answer::Write(WriteAnswer { facts, result, stages: None }))
        }
        SCANNED => {
            let (facts, guarantee) = (get_facts(&mut input)?, Guarantee::Linearizable);
            let stretch = get_stretch(&mut input)?;
            Verdict::Answered(Answer::Scanned(Box::new(Scanned { facts, guarantee, stretch })))
        }
        SCANNED_STALE => {
            let (facts, guarantee) = (get_facts(&mut input)?, get_guarantee(&mut input)?);
            let stretch = get_stretch(&mut input)?;
            Verdict::Answered(Answer::Scanned(Box::new(Scanned { facts, guarantee, stretch })))
        }
        OUTPUTS => {
            let facts = get_facts(&mut input)?;
            let guarantee = get_guarantee(&mut input)?;
            let outputs = get_outputs(&mut input)?;
            Verdict::Answered(Answer::Outputs(OutputsAnswer { facts, guarantee, outputs }))
        }
        REFUSAL => Verdict::Failed(RequestError::NotApplied(get_refusal(&mut input)?)),
        DOUBT => Verdict::Failed(RequestError::Unknown(get_doubt(&mut input)?)),
        tag => return Err(DecodeError::UnknownTag { what: "verdict", tag }),
    };
    end(&input)?;
    Ok(verdict)
}

/// Takes a command of a client, which concerns a key, or one that does not.
fn get_keyed(input: &mut Bytes, keyed: bool) -> Result<Command, DecodeError> {
    let command = get_command(input)?;
    if command.slot().is_some() == keyed {
        Ok(command)
    } else {
        Err(DecodeError::OutOfBounds { what: "kind of command" })
    }
}

fn end(input: &Bytes) -> Result<(), DecodeError> {
    match input.len() {
        0 => Ok(()),
        bytes => Err(DecodeError::Trailing { bytes }),
    }
}

fn put_facts(out: &mut BytesMut, facts: &Facts) {
    out.put_u32(facts.shard.0);
    out.put_u32(facts.node.0);
    put_option(out, facts.leader.map(|node| node.0.into()));
    out.put_u64(facts.term.number);
    out.put_u64(facts.term.leader.0);
    out.put_u64(facts.applied.0);
    out.put_u64(facts.log_time.0);
    out.put_u64(facts.map_epoch.0);
}

fn get_facts(input: &mut Bytes) -> Result<Facts, DecodeError> {
    Ok(Facts {
        shard: ShardId(input.try_get_u32()?),
        node: NodeId(input.try_get_u32()?),
        leader: get_option(input)?.map(node).transpose()?,
        term: Term { number: input.try_get_u64()?, leader: ReplicaId(input.try_get_u64()?) },
        applied: Revision(input.try_get_u64()?),
        log_time: LogTime(input.try_get_u64()?),
        map_epoch: Epoch(input.try_get_u64()?),
    })
}

fn node(number: u64) -> Result<NodeId, DecodeError> {
    match u32::try_from(number) {
        Ok(number) => Ok(NodeId(number)),
        Err(_) => Err(DecodeError::OutOfBounds { what: "node id" }),
    }
}

fn get_read_answer(input: &mut Bytes) -> Result<ReadAnswer, DecodeError> {
    let facts = get_facts(input)?;
    let guarantee = get_guarantee(input)?;
    Ok(ReadAnswer { facts, guarantee, found: get_found(input)? })
}

fn put_found(out: &mut BytesMut, found: Option<&Found>) {
    let Some(Found { held, revision, expires_in }) = found else { return out.put_u8(NOTHING) };
    match held {
        Held::Value(value) => {
            out.put_u8(VALUE);
            put_value(out, value);
        }
        Held::Collection(kind) => {
            out.put_u8(COLLECTION);
            out.put_u8(*kind as u8);
        }
    }
    out.put_u64(revision.0);
    put_option(out, expires_in.map(|ttl| ttl.0));
}

fn get_found(input: &mut Bytes) -> Result<Option<Found>, DecodeError> {
    let held = match input.try_get_u8()? {
        NOTHING => return Ok(None),
        VALUE => Held::Value(get_value(input)?),
        COLLECTION => Held::Collection(Kind::get(input)?),
        tag => return Err(DecodeError::UnknownTag { what: "value", tag }),
    };
    let revision = Revision(input.try_get_u64()?);
    Ok(Some(Found { held, revision, expires_in: get_option(input)?.map(TtlMs) }))
}

#[cfg(test)]
mod tests {
    //! Every request and answer survives the wire, whole or not at all.

    use super::*;
    use crate::command::increment::Uncounted;
    use crate::command::transaction::{Aborted, Obstacle, StepResult, Transacted};
    use crate::data::collection::Content;
    use crate::data::zset::SortedSet;
    use crate::node::api::{Bound, Consistency, Guarantee, Refusal, UnknownOutcome, WriteResult};
    use crate::shard::scan::{Listed, Scan, Stretch};

    fn facts() -> Facts {
        Facts {
            shard: ShardId(1),
            node: NodeId(2),
            leader: Some(NodeId(2)),
            term: Term { number: 5, leader: ReplicaId::new(NodeId(2), 1) },
            applied: Revision(9),
            log_time: LogTime(1_000),
            map_epoch: Epoch(1),
        }
    }

    fn results() -> Vec<WriteResult> {
        vec![
            WriteResult::Stored { created: true, revision: Revision(4), expires_in: None },
            WriteResult::Stored {
                created: false,
                revision: Revision(4),
                expires_in: Some(TtlMs(9)),
            },
            WriteResult::Deleted { existed: true, revision: Revision(6) },
            WriteResult::ConditionFailed { current: None },
            WriteResult::ConditionFailed { current: Some(Revision(7)) },
            WriteResult::Counted {
                value: i64::MIN,
                created: true,
                revision: Revision(4),
                expires_in: Some(TtlMs(9)),
            },
            WriteResult::Uncounted(Uncounted::NotANumber),
            WriteResult::Uncounted(Uncounted::PastBound { current: -1 }),
            WriteResult::Uncounted(Uncounted::Overflow { current: i64::MAX }),
            WriteResult::Transacted(Box::new(Transacted {
                succeeded: true,
                changed: false,
                results: vec![StepResult::Got(None), StepResult::Deleted { existed: false }],
            })),
            WriteResult::Aborted(Aborted {
                succeeded: false,
                step: 999,
                why: Obstacle::TooMuchFound,
            }),
        ]
    }

    fn listed(with_value: bool) -> Listed {
        let value = crate::types::Value::try_from(Bytes::from_static(b"v")).expect("short");
        Listed {
            key: Bytes::from_static(b"k"),
            kind: Kind::String,
            content: Some(Content::Value(value)).filter(|_| with_value),
            revision: Revision(3),
            expires_in: Some(TtlMs(1)),
        }
    }

    fn collected(with_items: bool) -> Listed {
        let mut set = SortedSet::default();
        set.set(b"a", -1.5);
        set.set(b"b", 2.0);
        let content = Some(Content::Collection(set.into())).filter(|_| with_items);
        Listed { kind: Kind::SortedSet, content, ..listed(false) }
    }

    fn scanned(guarantee: Guarantee, upto: Option<Bytes>, keys: Vec<Listed>) -> Verdict {
        let (applied, log_time, epoch) = (Revision(3), LogTime(4), Epoch(5));
        let stretch = Stretch { keys, upto, applied, log_time, epoch };
        Verdict::Answered(Answer::Scanned(Box::new(Scanned { facts: facts(), guarantee, stretch })))
    }

    fn verdicts() -> Vec<Verdict> {
        let shard = ShardId(1);
        let node = NodeId(3);
        let refusals = [
            Refusal::NoCluster,
            Refusal::Founding { shard },
            Refusal::NoLeader { shard, waited_ms: 7 },
            Refusal::Overloaded { bound: Bound::Proposals },
            Refusal::Overloaded { bound: Bound::ProposalBytes },
            Refusal::Overloaded { bound: Bound::Reads },
            Refusal::LogFull { node },
            Refusal::DiskFull { node },
            Refusal::MemoryFull { node, bound_bytes: 1 << 40 },
            Refusal::Stopping { node },
            Refusal::Halted { shard, node, why: "a reason".into() },
            Refusal::TooStale { shard, node, staleness_ms: None },
            Refusal::TooStale { shard, node, staleness_ms: Some(9) },
            Refusal::Behind { shard, node, applied: Revision(3), wanted: Revision(4) },
            Refusal::Overloaded { bound: Bound::KeyWaits },
            Refusal::KeyFull { node, bytes_max: 1 << 40 },
        ];
        let doubts = [
            UnknownOutcome::Deadline { shard, waited_ms: 8 },
            UnknownOutcome::LeaderChanged { shard },
            UnknownOutcome::ConnectionLost { node },
            UnknownOutcome::Halted { shard, why: "another".into() },
        ];
        let results = results();
        let value = crate::types::Value::try_from(Bytes::from_static(b"v")).expect("short");
        let found = |held| Some(Found { held, revision: Revision(3), expires_in: Some(TtlMs(1)) });
        let founds = [None, found(Held::Value(value)), found(Held::Collection(Kind::List))];
        let staleness = Duration::from_millis(3);
        let last = || Some(Bytes::from_static(b"k"));
        let mut all = vec![
            Verdict::NotHere { leader: None },
            Verdict::NotHere { leader: Some(node) },
            Verdict::Answered(Answer::Owned { epoch: Epoch(1) }),
            Verdict::Answered(Answer::Map { version: Epoch(7), changed: true }),
            scanned(Guarantee::Linearizable, None, vec![]),
            scanned(Guarantee::Linearizable, last(), vec![listed(true), listed(false)]),
            scanned(Guarantee::Stale { staleness }, last(), vec![listed(true)]),
            scanned(Guarantee::Linearizable, None, vec![collected(true), collected(false)]),
        ];
        all.extend(refusals.map(|it| Verdict::Failed(RequestError::NotApplied(it))));
        all.extend(doubts.map(|it| Verdict::Failed(RequestError::Unknown(it))));
        all.extend(results.into_iter().map(|result| {
            Verdict::Answered(Answer::Write(WriteAnswer { facts: facts(), result, stages: None }))
        }));
        let guarantees =
            [Guarantee::Linearizable, Guarantee::Lease, Guarantee::Stale { staleness }];
        for guarantee in guarantees {
            all.extend(founds.clone().map(|found| {
                Verdict::Answered(Answer::Read(ReadAnswer { facts: facts(), guarantee, found }))
            }));
        }
        all
    }

    #[test]
    fn every_verdict_survives_the_wire() {
        for verdict in verdicts() {
            let bytes = encode_verdict(&verdict);
            assert_eq!(decode_verdict(bytes.clone()), Ok(verdict.clone()));
            for len in 0..bytes.len() {
                assert!(decode_verdict(bytes.slice(..len)).is_err(), "{verdict:?} cut at {len}");
            }
        }
    }

    #[test]
    fn every_consistency_survives_the_wire() {
        let key = crate::types::Key::try_from(Bytes::from_static(b"k")).expect("short");
        let max_staleness = Some(Duration::from_millis(500));
        for consistency in [
            Consistency::Linearizable,
            Consistency::Lease,
            Consistency::Stale { max_staleness: None, min_applied: None },
            Consistency::Stale { max_staleness, min_applied: Some(Revision(7)) },
        ] {
            let operation = Operation::Read { query: Query::Get(key.clone()), consistency };
            let bytes = encode_request(&operation, Duration::from_millis(1));
            let decoded = decode_request(bytes).expect("it was encoded");
            assert_eq!(decoded, (operation, Duration::from_millis(1)));
        }
    }

    #[test]
    fn a_change_names_its_shard_and_no_key() {
        let own = Command::Own { slots: Vec::new(), epoch: Epoch(1) };
        let change = Operation::Change { shard: ShardId(3), command: own.clone() };
        let left = Duration::from_millis(1);
        let scan_as = |keys_max, consistency| Operation::Scan {
            consistency,
            shard: ShardId(3),
            scan: Scan {
                from: Bytes::from_static(b"a"),
                prefix: Bytes::new(),
                keys_max,
                bytes_max: 5,
                values: true,
            },
        };
        let scan = |keys_max| scan_as(keys_max, Consistency::Linearizable);
        let stale = Consistency::Stale { max_staleness: None, min_applied: Some(Revision(7)) };
        for operation in [change, Operation::MapVersion, scan(1_000), scan_as(1_000, stale)] {
            let bytes = encode_request(&operation, left);
            assert_eq!(decode_request(bytes), Ok((operation, left)));
        }
        let refused = Err(DecodeError::OutOfBounds { what: "kind of command" });
        assert_eq!(decode_request(encode_request(&Operation::Write(own), left)), refused);
        let boundless = Err(DecodeError::OutOfBounds { what: "bound of a scan" });
        assert_eq!(decode_request(encode_request(&scan(1_001), left)), boundless);
        let key = crate::types::Key::try_from(Bytes::from_static(b"k")).expect("short");
        let delete = Command::Delete { key, condition: crate::command::Condition::Always };
        let change = Operation::Change { shard: ShardId(3), command: delete };
        assert_eq!(decode_request(encode_request(&change, left)), refused);
    }

    #[test]
    fn a_request_that_hopped_twice_is_refused() {
        let key = crate::types::Key::try_from(Bytes::from_static(b"k")).expect("short");
        let query = Query::Get(key);
        let operation = Operation::Read { query, consistency: Consistency::Linearizable };
        let bytes = encode_request(&operation, Duration::from_millis(1_500));
        assert_eq!(bytes[..], [1, 1, 0, 0, 5, 220, 1, 0, 0, 1, b'k']);
        assert_eq!(decode_request(bytes.clone()), Ok((operation, Duration::from_millis(1_500))));
        let mut hopped = BytesMut::from(&bytes[..]);
        hopped[1] = 2;
        assert_eq!(
            decode_request(hopped.freeze()),
            Err(DecodeError::OutOfBounds { what: "hop count" })
        );
    }
}

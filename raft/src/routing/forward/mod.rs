//! The bytes of a request that one node hands to another, and of the verdict that comes back.
//!
//! ```text
//!   request   version u8 = 1 | hop u8 = 1 | deadline left ms u32 | operation
//!   operation 1 read   consistency | key     0 linearizable, 1 lease, 2 stale and option max ms
//!             2 write  command
//!             3 change shard u32 | command
//!             4 map version
//!             5 scan   shard u32 | scan, see [`answers`]
//!             6 stale scan  shard u32 | consistency | scan: those of 5 are linearizable
//!             7 query  consistency | calls, see [`steadfast_state::entry::call`]
//!
//!   verdict   version u8 = 1 | 0 not here      option leader u64
//!                            | 1 read answer   facts | guarantee | 0, or found
//!                                             0 linearizable, 1 lease, 2 stale and ms u64
//!                            | 2 write answer  facts | result, see [`answers`]
//!                            | 3 refusal       tag u8 | fields
//!                            | 4 doubt         tag u8 | fields
//!                            | 5 owned         epoch u64
//!                            | 6 map           version u64 | changed u8
//!                            | 7 scanned       facts | stretch, see [`answers`]
//!                            | 8 scanned stale facts | guarantee | stretch
//!                            | 9 outputs       facts | guarantee | outputs, see there
//!   found     1 value | revision u64 | option expires in ms u64; 2 type u8 | the same
//!   facts     shard u32 | node u32 | option leader u64 | term u64 | replica u64 | applied u64
//!             | log time u64 | map epoch u64
//! ```
//!
//! Keys, values, commands and options are those of [`steadfast_state::entry::codec`]. A deadline travels
//! as what is left of it, because clocks differ.

use std::time::Duration;

use bytes::Bytes;
use steadfast_codec::types::NodeId;
use steadfast_codec::{
    Decode, DecodeError, Encode, Format, MILLIS32, Optional, Sink, Source, Via, layout,
};
use steadfast_state::entry::Command;
use steadfast_state::entry::call::{self, CALLS};

use self::answers::{EXPIRES_IN, get_scan};
use crate::node::api::{
    Answer, Consistency, Facts, Found, Guarantee, Operation, OutputsAnswer, Query, ReadAnswer,
    RequestError, Scanned, WriteAnswer,
};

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
    (VERSION, HOP, u32::try_from(left.as_millis()).unwrap_or(u32::MAX), operation).to_bytes()
}

/// Reads what [`encode_request`] returned.
pub(super) fn decode_request(mut input: Bytes) -> Result<(Operation, Duration), DecodeError> {
    input.version(VERSION, "a forwarded request")?;
    if input.read::<u8>()? != HOP {
        return Err(DecodeError::OutOfBounds { what: "hop count" });
    }
    let left = MILLIS32.get(&mut input)?;
    Ok((Operation::from_bytes(input)?, left))
}

/// Returns the bytes of a verdict.
pub(super) fn encode_verdict(verdict: &Verdict) -> Bytes {
    (VERSION, verdict).to_bytes()
}

/// Reads what [`encode_verdict`] returned.
pub(super) fn decode_verdict(input: Bytes) -> Result<Verdict, DecodeError> {
    Verdict::from_versioned(input, VERSION, "a verdict")
}

/// Takes a command of a client, which concerns a key, or one that does not.
fn get_keyed(input: &mut impl Source, keyed: bool) -> Result<Command, DecodeError> {
    let command = Command::get(input)?;
    if command.slot().is_some() == keyed {
        Ok(command)
    } else {
        Err(DecodeError::OutOfBounds { what: "kind of command" })
    }
}

impl Encode for Operation {
    fn put(&self, out: &mut impl Sink) {
        match self {
            Self::Read { query: Query::Get(key), consistency } => (READ, consistency, key).put(out),
            Self::Read { query: Query::Run(calls), consistency } => {
                (QUERY, consistency, calls).put(out)
            }
            Self::Write(command) => (WRITE, command).put(out),
            Self::Change { shard, command } => (CHANGE, shard, command).put(out),
            Self::MapVersion => MAP_VERSION.put(out),
            Self::Scan { shard, scan, consistency: stale @ Consistency::Stale { .. } } => {
                (STALE_SCAN, shard, stale, scan).put(out)
            }
            Self::Scan { shard, scan, .. } => (SCAN, shard, scan).put(out),
        }
    }
}

impl Decode for Operation {
    fn get(input: &mut impl Source) -> Result<Self, DecodeError> {
        Ok(match input.read()? {
            READ => Self::Read { consistency: input.read()?, query: Query::Get(input.read()?) },
            QUERY => {
                Self::Read { consistency: input.read()?, query: Query::Run(CALLS.get(input)?) }
            }
            WRITE => Self::Write(get_keyed(input, true)?),
            CHANGE => Self::Change { shard: input.read()?, command: get_keyed(input, false)? },
            MAP_VERSION => Self::MapVersion,
            tag @ (SCAN | STALE_SCAN) => Self::Scan {
                shard: input.read()?,
                consistency: if tag == SCAN { Consistency::Linearizable } else { input.read()? },
                scan: get_scan(input)?,
            },
            tag => return Err(DecodeError::UnknownTag { what: "operation", tag }),
        })
    }
}

impl Encode for Verdict {
    fn put(&self, out: &mut impl Sink) {
        match self {
            Self::NotHere { leader } => {
                NOT_HERE.put(out);
                LEADER.put(leader, out);
            }
            // Routes are of clients: what nodes ask one another is carried out or not.
            Self::Failed(RequestError::Elsewhere(_)) => Self::NotHere { leader: None }.put(out),
            Self::Answered(Answer::Owned { epoch }) => (OWNED, epoch).put(out),
            Self::Answered(Answer::Map { version, changed }) => (MAP, version, changed).put(out),
            Self::Answered(Answer::Read(answer)) => (READ_ANSWER, answer).put(out),
            Self::Answered(Answer::Outputs(answer)) => (OUTPUTS, answer).put(out),
            Self::Answered(Answer::Scanned(it)) => {
                if matches!(it.guarantee, Guarantee::Stale { .. }) {
                    (SCANNED_STALE, &it.facts, it.guarantee, &it.stretch).put(out);
                } else {
                    (SCANNED, &it.facts, &it.stretch).put(out);
                }
            }
            Self::Answered(Answer::Write(it)) => (WRITE_ANSWER, &it.facts, &it.result).put(out),
            Self::Failed(RequestError::NotApplied(refusal)) => (REFUSAL, refusal).put(out),
            Self::Failed(RequestError::Unknown(doubt)) => (DOUBT, doubt).put(out),
        }
    }
}

impl Decode for Verdict {
    fn get(input: &mut impl Source) -> Result<Self, DecodeError> {
        Ok(match input.read()? {
            NOT_HERE => Self::NotHere { leader: LEADER.get(input)? },
            OWNED => Self::Answered(Answer::Owned { epoch: input.read()? }),
            MAP => Self::Answered(Answer::Map { version: input.read()?, changed: input.read()? }),
            READ_ANSWER => Self::Answered(Answer::Read(input.read()?)),
            WRITE_ANSWER => {
                let (facts, result) = input.read()?;
                Self::Answered(Answer::Write(WriteAnswer { facts, result, stages: None }))
            }
            tag @ (SCANNED | SCANNED_STALE) => Self::Answered(Answer::Scanned(Box::new(Scanned {
                facts: input.read()?,
                guarantee: if tag == SCANNED { Guarantee::Linearizable } else { input.read()? },
                stretch: input.read()?,
            }))),
            OUTPUTS => Self::Answered(Answer::Outputs(input.read()?)),
            REFUSAL => Self::Failed(RequestError::NotApplied(input.read()?)),
            DOUBT => Self::Failed(RequestError::Unknown(input.read()?)),
            tag => return Err(DecodeError::UnknownTag { what: "verdict", tag }),
        })
    }
}

/// The leader's id travels as a `u64`.
const LEADER: Optional<Via<NodeId, u64>> = Optional(Via(
    |node| node.0.into(),
    |id| id.try_into().map(NodeId).map_err(|_wide| DecodeError::OutOfBounds { what: "node id" }),
));

layout!(struct Facts { shard, node, leader: LEADER, term, applied, log_time, map_epoch });
layout!(struct OutputsAnswer { facts, guarantee, outputs: call::OUTPUTS });
layout!(struct ReadAnswer { facts, guarantee, found: FoundOrZero });
layout!(struct Found { held, revision, expires_in: EXPIRES_IN });

/// A zero byte, or a [`Found`], whose first byte is never zero.
struct FoundOrZero;

impl Format<Option<Found>> for FoundOrZero {
    fn put(&self, found: &Option<Found>, out: &mut impl Sink) {
        match found {
            Some(found) => found.put(out),
            None => 0_u8.put(out),
        }
    }

    fn get(&self, input: &mut impl Source) -> Result<Option<Found>, DecodeError> {
        if input.rest().starts_with(&[0]) {
            input.skip(1).map(|()| None)
        } else {
            input.read().map(Some)
        }
    }
}

#[cfg(test)]
mod tests {
    //! Every request and answer survives the wire, whole or not at all.

    use bytes::BytesMut;
    use steadfast_codec::types::{Epoch, LogTime, ReplicaId, Revision, ShardId, Term, TtlMs};
    use steadfast_state::commands::zset::SortedSet;
    use steadfast_state::entry::increment::Uncounted;
    use steadfast_state::entry::transaction::{Aborted, Obstacle, StepResult, Transacted};
    use steadfast_state::keyspace::collection::Content;

    use super::*;
    use crate::node::api::{
        Bound, Consistency, Guarantee, Held, Kind, Refusal, UnknownOutcome, WriteResult,
    };
    use crate::replica::read::scan::{Listed, Scan, ScanPage};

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
                results: vec![StepResult::FoundItem(None), StepResult::Deleted { existed: false }],
            })),
            WriteResult::Aborted(Aborted {
                succeeded: false,
                step: 999,
                why: Obstacle::TooMuchFound,
            }),
        ]
    }

    fn listed(with_value: bool) -> Listed {
        let value =
            steadfast_codec::types::Value::try_from(Bytes::from_static(b"v")).expect("short");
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
        let stretch = ScanPage { keys, upto, applied, log_time, epoch };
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
        let value =
            steadfast_codec::types::Value::try_from(Bytes::from_static(b"v")).expect("short");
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
        let key = steadfast_codec::types::Key::try_from(Bytes::from_static(b"k")).expect("short");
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
        let key = steadfast_codec::types::Key::try_from(Bytes::from_static(b"k")).expect("short");
        let delete = Command::Delete { key, condition: steadfast_state::entry::Condition::Always };
        let change = Operation::Change { shard: ShardId(3), command: delete };
        assert_eq!(decode_request(encode_request(&change, left)), refused);
    }

    #[test]
    fn a_request_that_hopped_twice_is_refused() {
        let key = steadfast_codec::types::Key::try_from(Bytes::from_static(b"k")).expect("short");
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

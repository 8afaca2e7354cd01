use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use openraft::entry::EntryPayload;
use parking_lot::Mutex;
use steadfast_codec::limits::{APPEND_RESPONSE_TIMEOUT, COMMIT_HOLD};
use steadfast_codec::types::{ClusterId, DirectoryId, LeaderTerm, LogPosition, NodeId, ShardId, Vote, WalSequence};
use steadfast_io::transport::boots::BootChain;
use steadfast_io::transport::exchange::PeerStatusMessage;
use steadfast_io::transport::frame::{PeerRefusalReason, PeerRequestKind, PeerRequestRefusal};
use steadfast_io::transport::hello::{HandshakeInfo, MemberId};
use steadfast_io::transport::{PeerRequestHandler, TransportCallbacks};
use steadfast_sim::net::SimNetwork;
use steadfast_sys::net::PeerAddress;
use steadfast_sys::runtime::with_seed;
use tokio::time::{Instant, sleep};

use super::super::rpc::messages::bodies::{decode_request, encode_request, encode_response};
use super::super::rpc::messages::{AppendResponse, check_target};
use super::super::types::{EncodedEntry, RaftEntry, RaftLogId, to_raft_log_id, to_raft_vote};
use super::*;

mod snapshots;

const GROUP: GroupId = GroupId::first_attempt(ShardId(1));
const LEADER: ReplicaId = ReplicaId::new(NodeId(1), 1);
const FOLLOWER: ReplicaId = ReplicaId::new(NodeId(2), 1);

fn node_address(node: u32) -> PeerAddress {
    PeerAddress(format!("h{node}:1"))
}

async fn start_transport(fabric: &SimNetwork, node: u32, handle: PeerRequestHandler) -> PeerTransport {
    let present = move || HandshakeInfo {
        member: Some(MemberId { cluster: ClusterId(1), node: NodeId(node) }),
        directory: DirectoryId(u128::from(node)),
        boots: BootChain::with_first_boot(DirectoryId(u128::from(node)), 1),
        recovered: WalSequence(0),
        synced: WalSequence(0),
        lease: Duration::from_millis(600),
        peer: node_address(node),
        http: String::new(),
        zone: String::new(),
        build: env!("CARGO_PKG_VERSION").to_owned(),
    };
    let callbacks = TransportCallbacks {
        has_left: Arc::new(|_| false),
        is_newer_than_map: Arc::new(|_| false),
        handshake_info: Arc::new(present),
        accept: Arc::new(|_| Ok(())),
        make_exchange: Arc::new(PeerStatusMessage::default),
        on_exchange: Arc::new(|_, _| Ok(())),
        on_peer_lost: Arc::new(|_| {}),
        handle,
    };
    let net = Arc::new(fabric.host_network(&format!("h{node}")));
    PeerTransport::start(net, &node_address(node), Default::default(), callbacks).await.unwrap()
}

/// Returns the route from a leader on node 1 to a follower on node 2 with this handler.
async fn link_to_follower(fabric: &SimNetwork, handle: PeerRequestHandler) -> ReplicaLink {
    let refuse: PeerRequestHandler = Arc::new(|_| panic!("the leader is asked nothing"));
    let leader = start_transport(fabric, 1, refuse).await;
    let follower = start_transport(fabric, 2, handle).await;
    leader.set_peers(&BTreeMap::from([(NodeId(2), node_address(2))]));
    follower.set_peers(&BTreeMap::from([(NodeId(1), node_address(1))]));
    while !leader.peer(NodeId(2)).unwrap().is_connected() {
        sleep(Duration::from_millis(1)).await;
    }
    ReplicaNetwork::new(leader, GROUP, LEADER, Arc::new(|_| ()), ElectionGate::default()).link_to(FOLLOWER)
}

type TestAppendRequest = AppendEntriesRequest<OpenraftTypeConfig>;

/// A follower that takes `delay` for each append and answers it by `response`.
fn mock_follower(
    delay: Duration,
    response: impl Fn(TestAppendRequest) -> AppendResponse + Send + Sync + 'static,
) -> PeerRequestHandler {
    let response = Arc::new(response);
    Arc::new(move |incoming| {
        assert_eq!((incoming.from, incoming.group, incoming.kind), (NodeId(1), GROUP, PeerRequestKind::Append));
        let (to, append) = decode_request::<TestAppendRequest>(incoming.body).unwrap();
        assert_eq!(to, FOLLOWER);
        let response = encode_response(&response(append));
        Box::pin(async move {
            sleep(delay).await;
            Ok(response)
        })
    })
}

fn log_id_at(index: u64) -> RaftLogId {
    to_raft_log_id(LogPosition { term: LeaderTerm { number: 5, leader: LEADER }, index })
}

fn leader_vote() -> RaftVote {
    to_raft_vote(Vote { term: LeaderTerm { number: 5, leader: LEADER }, committed: true })
}

/// The append of one entry of some bytes, or a heartbeat.
fn append_request(index: u64, bytes: Option<usize>) -> TestAppendRequest {
    let payload = |bytes| EntryPayload::Normal(EncodedEntry(vec![7; bytes].into()));
    let entry = |bytes| RaftEntry { log_id: log_id_at(index), payload: payload(bytes) };
    TestAppendRequest {
        vote: leader_vote(),
        prev_log_id: index.checked_sub(1).map(log_id_at),
        entries: bytes.map(entry).into_iter().collect(),
        leader_commit: None,
    }
}

fn rpc_option() -> RPCOption {
    RPCOption::new(Duration::from_millis(100))
}

async fn stream_appends(
    route: &mut ReplicaLink,
    appends: Vec<TestAppendRequest>,
) -> Vec<Result<AppendResult<OpenraftTypeConfig>, RPCError<OpenraftTypeConfig>>> {
    route.stream_append(stream::iter(appends), rpc_option()).await.unwrap().collect().await
}

#[tokio::test(start_paused = true)]
async fn appends_are_pipelined_and_answered_in_order() {
    with_seed(1, async {
        let second = mock_follower(Duration::from_secs(1), |_| AppendResponse::Success);
        let mut route = link_to_follower(&SimNetwork::new(1), second).await;
        let before = Instant::now();
        let appends = (0..50).map(|index| append_request(index, Some(100))).collect();
        let responses = stream_appends(&mut route, appends).await;
        // One after the other they would take 50 seconds.
        assert!(before.elapsed() < Duration::from_millis(1_100), "{:?}", before.elapsed());
        let matched: Vec<_> = responses.into_iter().map(|response| response.unwrap().unwrap()).collect();
        assert_eq!(matched, (0..50).map(|index| Some(log_id_at(index))).collect::<Vec<_>>());
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn appends_wait_when_the_send_queue_is_full() {
    with_seed(2, async {
        let fabric = SimNetwork::new(2);
        let mut route = link_to_follower(&fabric, mock_follower(Duration::ZERO, |_| AppendResponse::Success)).await;
        // Other streams have filled the connection.
        let peer = route.network.transport.peer(NodeId(2)).unwrap();
        let heartbeat = encode_request(FOLLOWER, &append_request(0, None));
        while peer.request(PeerRequestKind::Append, GROUP, heartbeat.clone()).is_ok() {}
        let appends = (0..100).map(|index| append_request(index, Some(1 << 20))).collect();
        let responses = stream_appends(&mut route, appends).await;
        assert_eq!(responses.len(), 100);
        assert!(responses.iter().all(|response| matches!(response, Ok(Ok(_)))));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn append_stream_ends_at_the_first_failure() {
    with_seed(3, async {
        let response = |append: TestAppendRequest| match append.prev_log_id.map(|id| id.index) {
            Some(7) => AppendResponse::Conflict,
            _ => AppendResponse::Success,
        };
        let mut route = link_to_follower(&SimNetwork::new(3), mock_follower(Duration::ZERO, response)).await;
        let appends = [0, 1, 2, 8, 9].map(|index| append_request(index, Some(1))).into();
        let responses = stream_appends(&mut route, appends).await;
        assert_eq!(responses.len(), 4);
        assert!(matches!(&responses[3], Ok(Err(AppendError::Conflict { log_id: at, .. })) if *at == log_id_at(7)));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn follower_that_loses_acknowledged_entries_is_reported() {
    with_seed(9, async {
        let response = |append: TestAppendRequest| match append.prev_log_id.map(|id| id.index) {
            Some(2) => AppendResponse::Conflict,
            _ => AppendResponse::Success,
        };
        let mut route = link_to_follower(&SimNetwork::new(9), mock_follower(Duration::ZERO, response)).await;
        let condemned = Arc::new(Mutex::new(Vec::new()));
        let list = Arc::clone(&condemned);
        route.network.on_data_loss = Arc::new(move |node| list.lock().push(node));
        let responses = stream_appends(&mut route, (0..4).map(|index| append_request(index, Some(1))).collect()).await;
        assert!(matches!(&responses[3], Err(RPCError::Unreachable(_))), "{responses:?}");
        assert_eq!(*condemned.lock(), [NodeId(2)]);
        // What it answered on an earlier stream counts too.
        let again = stream_appends(&mut route, vec![append_request(3, None)]).await;
        assert!(matches!(&again[0], Err(RPCError::Unreachable(_))), "{again:?}");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn append_conflict_without_a_previous_entry_is_an_rpc_error() {
    with_seed(4, async {
        let follower = mock_follower(Duration::ZERO, |_| AppendResponse::Conflict);
        let mut route = link_to_follower(&SimNetwork::new(4), follower).await;
        let responses = stream_appends(&mut route, vec![append_request(0, None)]).await;
        assert!(matches!(&responses[..], [Err(RPCError::Unreachable(_))]));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn entry_appends_have_a_longer_timeout_than_heartbeats() {
    with_seed(5, async {
        let never = mock_follower(Duration::from_secs(3600), |_| AppendResponse::Success);
        let mut route = link_to_follower(&SimNetwork::new(5), never).await;
        let before = Instant::now();
        let heartbeat = stream_appends(&mut route, vec![append_request(1, None)]).await;
        assert!(matches!(&heartbeat[..], [Err(RPCError::Timeout(_))]));
        assert_eq!(before.elapsed().as_millis(), 100);
        let entries = stream_appends(&mut route, vec![append_request(1, Some(1))]).await;
        assert!(matches!(&entries[..], [Err(RPCError::Timeout(_))]));
        assert!(APPEND_RESPONSE_TIMEOUT <= before.elapsed());
    })
    .await;
}

/// Sends requests so many milliseconds after the start, and returns what reached the follower, and
/// when, as (entries, commit index, ms).
async fn record_arrivals(seed: u64, appends: &[(u64, TestAppendRequest)], ends_at_ms: u64) -> Vec<(usize, u64, u128)> {
    with_seed(seed, async {
        let seen = Arc::new(Mutex::new(Vec::new()));
        let list = Arc::clone(&seen);
        let note = move |append: TestAppendRequest| {
            let commit = append.leader_commit.map_or(0, |id| id.index);
            list.lock().push((append.entries.len(), commit, Instant::now()));
            AppendResponse::Success
        };
        let fabric = SimNetwork::new(seed);
        let mut route = link_to_follower(&fabric, mock_follower(Duration::ZERO, note)).await;
        // No latency: arrival time equals send time.
        fabric.set_latency(Duration::ZERO, Duration::ZERO);
        let start = Instant::now();
        let at = move |ms| tokio::time::sleep_until(start + Duration::from_millis(ms));
        let input = stream::iter(appends.to_vec()).then(move |(ms, append)| async move {
            at(ms).await;
            append
        });
        let end = stream::once(at(ends_at_ms)).filter_map(|()| std::future::ready(None));
        let responses = route.stream_append(Box::pin(input.chain(end)), rpc_option()).await.unwrap();
        let responses: Vec<_> = responses.collect().await;
        let seen = seen.lock();
        assert_eq!(responses.len(), seen.len(), "each that left is answered, no other is");
        assert!(responses.iter().all(|response| matches!(response, Ok(Ok(_)))), "{responses:?}");
        seen.iter().map(|(n, commit, when)| (*n, *commit, (*when - start).as_millis())).collect()
    })
    .await
}

fn with_leader_commit(index: u64, append: TestAppendRequest) -> TestAppendRequest {
    TestAppendRequest { leader_commit: Some(log_id_at(index)), ..append }
}

#[tokio::test(start_paused = true)]
async fn commit_index_is_piggybacked_on_the_next_entry() {
    let appends = [
        (0, with_leader_commit(6, append_request(7, Some(1)))),
        (2, with_leader_commit(7, append_request(8, None))),
        (4, with_leader_commit(7, append_request(8, Some(1)))),
        (5, with_leader_commit(8, append_request(9, None))),
        (6, with_leader_commit(8, append_request(9, Some(1)))),
    ];
    let arrived = record_arrivals(13, &appends, 100).await;
    let expected = [(1, 6), (1, 7), (1, 8)];
    assert_eq!(arrived.iter().map(|(n, at, _)| (*n, *at)).collect::<Vec<_>>(), expected);
    // The hold does not delay the entry.
    assert!(arrived[1].2 <= 5 && arrived[2].2 <= 7, "{arrived:?}");
}

#[tokio::test(start_paused = true)]
async fn commit_index_is_sent_alone_if_no_entry_follows() {
    let appends = [
        (0, with_leader_commit(6, append_request(7, Some(1)))),
        (10, with_leader_commit(6, append_request(8, None))),
        (13, with_leader_commit(7, append_request(8, None))),
        (40, with_leader_commit(8, append_request(8, None))),
    ];
    let arrived = record_arrivals(14, &appends, 42).await;
    let commits: Vec<_> = arrived.iter().map(|(n, at, _)| (*n, *at)).collect();
    assert_eq!(commits, [(1, 6), (0, 7), (0, 8)], "the newest stands for those before it");
    let hold_ms = COMMIT_HOLD.as_millis();
    // The first held request starts the timer.
    assert!((10 + hold_ms..10 + hold_ms + 3).contains(&arrived[1].2), "{arrived:?}");
    // The end of the stream holds nothing back.
    assert!((42..45).contains(&arrived[2].2), "{arrived:?}");
}

/// openraft counts the empty message as soon as the entries before it are answered.
#[tokio::test(start_paused = true)]
async fn heartbeat_counts_as_acknowledged_only_by_its_own_response() {
    with_seed(10, async {
        let handle: PeerRequestHandler = Arc::new(|incoming| {
            let (_, append) = decode_request::<TestAppendRequest>(incoming.body).unwrap();
            let delay_ms = if append.entries.is_empty() { 3_600_000 } else { 500 };
            Box::pin(async move {
                sleep(Duration::from_millis(delay_ms)).await;
                Ok(encode_response(&AppendResponse::Success))
            })
        });
        let mut route = link_to_follower(&SimNetwork::new(10), handle).await;
        let support = route.network.ack_times().clone();
        let vote = types::from_raft_vote(&leader_vote());
        let began = support.now();
        let empty = stream::once(async {
            sleep(Duration::from_millis(450)).await;
            append_request(8, None)
        });
        let input = Box::pin(stream::iter([append_request(7, Some(1))]).chain(empty));
        let mut responses = route.stream_append(input, rpc_option()).await.unwrap();
        assert_eq!(responses.next().await.unwrap().unwrap().unwrap(), Some(log_id_at(7)));
        assert!(500 <= began.at.elapsed().as_millis());
        let followed = support.newest_ack(FOLLOWER, vote).expect("it took the entry");
        assert!(began < followed);
        assert_eq!(followed.at, began.at, "the entry left at once");
        assert!(responses.next().await.unwrap().is_err(), "the empty message is never answered");
        assert_eq!(support.newest_ack(FOLLOWER, vote), Some(followed));
        let above = Vote { term: LeaderTerm { number: 6, leader: LEADER }, committed: true };
        assert_eq!(support.newest_ack(FOLLOWER, above), None, "nobody heard of that");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn higher_vote_response_is_not_an_acknowledgement() {
    with_seed(11, async {
        let above = to_raft_vote(Vote { term: LeaderTerm { number: 6, leader: FOLLOWER }, committed: true });
        let refuse = mock_follower(Duration::ZERO, move |_| AppendResponse::HigherVote(above));
        let mut route = link_to_follower(&SimNetwork::new(11), refuse).await;
        let responses = stream_appends(&mut route, vec![append_request(1, None)]).await;
        assert!(matches!(&responses[..], [Ok(Err(AppendError::HigherVote(_)))]), "{responses:?}");
        let vote = types::from_raft_vote(&leader_vote());
        assert_eq!(route.network.ack_times().newest_ack(FOLLOWER, vote), None);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn broken_connection_is_a_network_error_and_a_missing_one_unreachable() {
    with_seed(6, async {
        let fabric = SimNetwork::new(6);
        let never = mock_follower(Duration::from_secs(3600), |_| AppendResponse::Success);
        let mut route = link_to_follower(&fabric, never).await;
        let crash = async {
            sleep(Duration::from_millis(50)).await;
            fabric.crash_host("h2");
        };
        let (responses, ()) = tokio::join!(stream_appends(&mut route, vec![append_request(1, Some(1))]), crash);
        assert!(matches!(&responses[..], [Err(RPCError::Network(_))]));
        let responses = stream_appends(&mut route, vec![append_request(1, Some(1))]).await;
        assert!(matches!(&responses[..], [Err(RPCError::Unreachable(_))]));
        let vote = VoteRequest::new(leader_vote(), None);
        let voted = route.pre_vote(vote, rpc_option()).await;
        assert!(matches!(voted, Err(RPCError::Unreachable(_))));
        let mut stranger = route.network.link_to(ReplicaId::new(NodeId(7), 1));
        let voted = stranger.vote(VoteRequest::new(leader_vote(), None), rpc_option()).await;
        assert!(matches!(voted, Err(RPCError::Unreachable(_))));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn vote_and_leader_transfer_rpcs_reach_the_peer() {
    with_seed(7, async {
        let handle: PeerRequestHandler = Arc::new(|incoming| {
            let response = if incoming.kind == PeerRequestKind::TransferLeader {
                Err(PeerRequestRefusal::new(PeerRefusalReason::Halted, "halted"))
            } else {
                let (_, vote) = decode_request::<VoteRequest<OpenraftTypeConfig>>(incoming.body).unwrap();
                let granted = incoming.kind == PeerRequestKind::PreVote;
                Ok(encode_response(&VoteResponse::<OpenraftTypeConfig>::new(vote.vote, None, granted)))
            };
            Box::pin(std::future::ready(response))
        });
        let mut route = link_to_follower(&SimNetwork::new(7), handle).await;
        let vote = || VoteRequest::new(leader_vote(), Some(log_id_at(3)));
        assert!(!route.vote(vote(), rpc_option()).await.unwrap().vote_granted);
        assert!(route.pre_vote(vote(), rpc_option()).await.unwrap().vote_granted);
        let transfer = TransferLeaderRequest::new(leader_vote(), FOLLOWER.0, None);
        let refused = route.transfer_leader(transfer, rpc_option()).await;
        assert!(matches!(refused, Err(RPCError::Unreachable(_))));
    })
    .await;
}

#[test]
fn messages_for_a_replica_that_is_gone_are_refused() {
    assert_eq!(check_target(FOLLOWER, FOLLOWER), Ok(()));
    let refused = check_target(ReplicaId::new(NodeId(2), 2), FOLLOWER).unwrap_err();
    assert_eq!(refused.reason, PeerRefusalReason::NoReplica);
}

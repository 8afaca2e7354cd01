//! Requests between two healthy nodes.
//!
//! Requests to a draining node.
//!
//! Writing frames.

use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::FutureExt;
use steadfast_codec::limits::{FRAMES_INFLIGHT_MAX, SEND_QUEUE_BYTES_MAX};
use steadfast_codec::types::ReleaseVersion;
use tokio::io::AsyncWrite;

use super::super::call::{PeerCallError, RawBody};
use super::super::frame::{FrameWriteBuffer, HEAD_BYTES, PeerFrame};
use super::*;

#[tokio::test(start_paused = true)]
async fn peer_requests_arrive_in_order_and_responses_as_they_complete() {
    with_seed(1, async {
        let [a, b] = start_node_pair(&SimNetwork::new(1)).await;
        let slow = a.request(2, "slow").unwrap();
        let fast = a.request(2, "fast").unwrap();
        let no = a.request(2, "no").unwrap();
        let before = Instant::now();
        assert_eq!(fast.await.unwrap(), "fast");
        let refused = PeerRequestRefusal::new(PeerRefusalReason::NotNow, "not now");
        assert_eq!(no.await, Err(PeerResponseError::Refused(refused)));
        assert!(before.elapsed() < Duration::from_millis(500));
        assert_eq!(slow.await.unwrap(), "slow");
        assert_eq!(b.received_requests(), ["slow", "fast", "no"]);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn call_says_why_it_has_no_response_and_spares_older_releases() {
    const ECHO: PeerCall<RawBody, u16> = PeerCall::new(PeerRequestKind::Forward);
    with_seed(1, async {
        let [a, b] = start_node_pair(&SimNetwork::new(1)).await;
        let (node, timeout, since) = (NodeId(2), Duration::from_millis(100), ReleaseVersion { major: 9, minor: 0 });
        let call = |call, body: &'static str| a.transport.peer(node).unwrap().call(call, GROUP, &RawBody(body.into()));
        assert_eq!(call(ECHO, "ab").await, Ok(0x6162));
        assert_eq!(call(ECHO.since(since), "cd").await, Err(PeerCallError::OldRelease { since }));
        assert_eq!(call(ECHO.timeout(timeout), "slow").await, Err(PeerCallError::TimedOut { node, timeout }));
        assert!(matches!(call(ECHO, "abc").await, Err(PeerCallError::Malformed { .. })));
        assert!(matches!(call(ECHO, "no").await, Err(PeerCallError::Unanswered(PeerResponseError::Refused(_)))));
        assert_eq!(b.received_requests(), ["ab", "slow", "abc", "no"]);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn many_peer_requests_arrive_in_the_order_sent() {
    with_seed(2, async {
        let [a, b] = start_node_pair(&SimNetwork::new(2)).await;
        let peer = a.transport.peer(NodeId(2)).unwrap();
        let bodies: Vec<Bytes> = (0..3_000_u32)
            .map(|n| Bytes::from(vec![7; n as usize % 700]).into_iter().chain(n.to_be_bytes()))
            .map(|body| body.collect())
            .collect();
        let mut waiting = Vec::new();
        for (n, body) in bodies.iter().enumerate() {
            waiting.push(peer.request(PeerRequestKind::Append, GROUP, body.clone()).unwrap());
            if n % 100 == 0 {
                sleep(Duration::from_millis(1)).await;
            }
        }
        for (waiting, body) in waiting.into_iter().zip(&bodies) {
            assert_eq!(&waiting.await.unwrap(), body);
        }
        assert_eq!(b.received_requests(), bodies);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn peer_disconnect_loses_queued_requests_and_refuses_new_ones() {
    with_seed(3, async {
        let fabric = SimNetwork::new(3);
        let [a, b] = start_node_pair(&fabric).await;
        let lost = a.request(2, "never").unwrap();
        sleep(Duration::from_millis(100)).await;
        fabric.crash_host("h2");
        assert_eq!(lost.await, Err(PeerResponseError::Lost { node: NodeId(2) }));
        a.wait_connected(2, false).await;
        let not_sent = a.request(2, "not sent").map(drop);
        assert_eq!(not_sent, Err(RequestNotSent::NotConnected { node: NodeId(2) }));
        assert_eq!(b.received_requests(), ["never"]);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn broken_peer_connection_is_reestablished() {
    with_seed(4, async {
        let fabric = SimNetwork::new(4);
        let [a, _b] = start_node_pair(&fabric).await;
        fabric.reset_between("h1", "h2");
        a.wait_connected(2, false).await;
        a.wait_connected(2, true).await;
        assert_eq!(a.request(2, "again").unwrap().await.unwrap(), "again");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn silent_peer_is_disconnected_and_reconnected_later() {
    with_seed(5, async {
        let fabric = SimNetwork::new(5);
        let [a, b] = start_node_pair(&fabric).await;
        fabric.partition("h1", "h2");
        let lost = a.request(2, "held").unwrap();
        let before = Instant::now();
        assert_eq!(lost.await, Err(PeerResponseError::Lost { node: NodeId(2) }));
        assert!(before.elapsed() < Duration::from_secs(8), "{:?}", before.elapsed());
        b.wait_connected(1, false).await;
        let heard = a.transport.peer(NodeId(2)).unwrap().heard_ms_ago().unwrap();
        assert!((4_000..8_000).contains(&heard), "{heard}");
        fabric.heal_all();
        a.wait_connected(2, true).await;
        b.wait_connected(1, true).await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn short_partition_loses_no_peer_request() {
    with_seed(6, async {
        let fabric = SimNetwork::new(6);
        let [a, b] = start_node_pair(&fabric).await;
        fabric.partition("h1", "h2");
        let held = a.request(2, "held").unwrap();
        sleep(Duration::from_secs(2)).await;
        assert!(b.received_requests().is_empty());
        fabric.heal_all();
        assert_eq!(held.await.unwrap(), "held");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn large_responses_are_built_only_as_they_can_be_sent() {
    with_seed(6, async {
        let fabric = SimNetwork::new(6);
        let [a, b] = start_node_pair(&fabric).await;
        let waiting: Vec<_> = (0..24).map(|_| a.request(2, "large").unwrap()).collect();
        sleep(Duration::from_millis(500)).await;
        fabric.partition("h1", "h2");
        sleep(Duration::from_secs(1)).await;
        let built = b.received_requests().iter().filter(|body| *body == "built").count();
        assert!((1..12).contains(&built), "{built}");
        fabric.heal_all();
        for response in waiting {
            assert_eq!(response.await.unwrap().len(), 1 << 20);
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn requests_beyond_the_inflight_limit_are_not_sent() {
    with_seed(7, async {
        let fabric = SimNetwork::new(7);
        let [a, _b] = start_node_pair(&fabric).await;
        let peer = a.transport.peer(NodeId(2)).unwrap();
        let large = Bytes::from(vec![0; frame::BODY_BYTES_MAX + 1]);
        let too_large = peer.request(PeerRequestKind::Append, GROUP, large.clone()).map(drop);
        assert_eq!(too_large, Err(RequestNotSent::TooLarge { bytes: large.len() }));
        let full = |what: &'static str, bound| RequestNotSent::QueueFull { node: NodeId(2), what, bound };
        let body = large.slice(1..);
        let fits = SEND_QUEUE_BYTES_MAX / body.len();
        for _ in 0..fits {
            drop(peer.request(PeerRequestKind::Append, GROUP, body.clone()).unwrap());
        }
        let refused = peer.request(PeerRequestKind::Append, GROUP, body.clone()).map(drop);
        assert_eq!(refused, Err(full("bytes in flight", SEND_QUEUE_BYTES_MAX)));
        let [a, _b] = start_node_pair(&SimNetwork::new(77)).await;
        let peer = a.transport.peer(NodeId(2)).unwrap();
        while peer.request(PeerRequestKind::Append, GROUP, Bytes::new()).is_ok() {}
        let refused = peer.request(PeerRequestKind::Append, GROUP, Bytes::new()).map(drop);
        assert_eq!(refused, Err(full("pending requests", FRAMES_INFLIGHT_MAX)));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn peers_exchange_status_once_a_second_and_announce_addresses() {
    with_seed(8, async {
        let [a, b] = start_node_pair(&SimNetwork::new(8)).await;
        let count = || a.exchanges.lock().len();
        let before = count();
        sleep(Duration::from_secs(10)).await;
        // Ten that it sent, and ten that it received.
        assert!((18..=22).contains(&(count() - before)), "{}", count() - before);
        let announced = b.transport.peer(NodeId(1)).unwrap().announcement().unwrap();
        assert_eq!((announced.peer, announced.http.as_str()), (node_address(1), "http://h1:1"));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_has_a_connection_of_its_own() {
    with_seed(9, async {
        let fabric = SimNetwork::new(9);
        let [a, b] = start_node_pair(&fabric).await;
        let link = a.transport.peer(NodeId(2)).unwrap().connect_for_snapshot().await.unwrap();
        let chunk = Bytes::from(vec![1; 4 << 20]);
        let waiting = link.request(PeerRequestKind::SnapshotChunk, GROUP, chunk.clone()).unwrap();
        assert_eq!(a.request(2, "fast").unwrap().await.unwrap(), "fast");
        assert_eq!(b.received_requests(), ["fast"]);
        assert_eq!(waiting.await.unwrap(), chunk);
        let lost = link.request(PeerRequestKind::SnapshotChunk, GROUP, chunk).unwrap();
        drop(link);
        assert_eq!(lost.await, Err(PeerResponseError::Lost { node: NodeId(2) }));
        assert!(a.is_connected(2));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn transport_shutdown_closes_all_peer_connections() {
    with_seed(10, async {
        let fabric = SimNetwork::new(10);
        let [a, b] = start_node_pair(&fabric).await;
        let lost = a.request(2, "never").unwrap();
        sleep(Duration::from_millis(50)).await;
        b.transport.shutdown().await;
        assert_eq!(lost.await, Err(PeerResponseError::Lost { node: NodeId(2) }));
        a.wait_connected(2, false).await;
        assert!(b.transport.peers().is_empty());
        let again = fabric.host_network("h1").connect(&node_address(2)).await;
        assert_eq!(again.unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
    })
    .await;
}

#[tokio::test]
async fn peer_requests_round_trip_over_real_tcp() {
    with_seed(11, async {
        let listen = PeerAddress("127.0.0.1:0".into());
        let a = EchoTransportNode::start(Arc::new(TcpNetwork), &listen, TestTransportSpec::for_node(1)).await;
        let b = EchoTransportNode::start(Arc::new(TcpNetwork), &listen, TestTransportSpec::for_node(2)).await;
        a.transport.set_peers(&BTreeMap::from([(NodeId(2), b.transport.local_address())]));
        b.transport.set_peers(&BTreeMap::from([(NodeId(1), a.transport.local_address())]));
        a.wait_connected(2, true).await;
        let peer = a.transport.peer(NodeId(2)).unwrap();
        let bodies: Vec<Bytes> = (0..200_u8).map(|n| vec![n; n as usize * 1_000].into()).collect();
        let ask = |body: &Bytes| peer.request(PeerRequestKind::Append, GROUP, body.clone()).unwrap();
        let waiting: Vec<_> = bodies.iter().map(ask).collect();
        for (waiting, body) in waiting.into_iter().zip(&bodies) {
            assert_eq!(&waiting.await.unwrap(), body);
        }
        assert_eq!(b.received_requests(), bodies);
        b.transport.shutdown().await;
        a.wait_connected(2, false).await;
    })
    .await;
}

const PATIENCE: Duration = Duration::from_secs(4);

#[tokio::test(start_paused = true)]
async fn draining_transport_responds_to_all_received_requests() {
    with_seed(41, async {
        let fabric = SimNetwork::new(41);
        fabric.set_latency(Duration::from_millis(3), Duration::from_millis(9));
        let [a, b] = start_node_pair(&fabric).await;
        let began = Instant::now();
        // Some are in progress, some in flight, and some queued when the go-away arrives.
        let asking = async {
            let (mut asked, mut refused) = (Vec::new(), 0);
            while refused == 0 {
                match a.request(2, if asked.len() % 3 == 0 { "slow" } else { "fast" }) {
                    Ok(waiting) => asked.push(waiting),
                    Err(RequestNotSent::NotConnected { .. }) => refused += 1,
                    Err(other) => panic!("{other}"),
                }
                sleep(Duration::from_millis(1)).await;
            }
            let count = asked.len();
            for waiting in asked {
                waiting.await.expect("it is answered");
            }
            count
        };
        let leaving = async {
            sleep(Duration::from_millis(40)).await;
            b.transport.drain_inbound(began + PATIENCE).await;
        };
        let (count, ()) = tokio::join!(asking, leaving);
        assert_eq!(b.received_requests().len(), count);
        assert!(began.elapsed() < Duration::from_millis(1_200), "{:?}", began.elapsed());
        let again = fabric.host_network("h1").connect(&node_address(2)).await;
        assert_eq!(again.unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
        // It can still send requests.
        assert_eq!(b.request(1, "still here").unwrap().await.unwrap(), "still here");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn transport_drain_ends_at_its_deadline() {
    with_seed(42, async {
        let [a, b] = start_node_pair(&SimNetwork::new(42)).await;
        let lost = a.request(2, "never").unwrap();
        sleep(Duration::from_millis(50)).await;
        let began = Instant::now();
        b.transport.drain_inbound(began + PATIENCE).await;
        assert_eq!(began.elapsed(), PATIENCE);
        assert_eq!(lost.await, Err(PeerResponseError::Lost { node: NodeId(2) }));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn transport_drain_without_callers_ends_at_once() {
    with_seed(43, async {
        let fabric = SimNetwork::new(43);
        let alone = EchoTransportNode::start(
            Arc::new(fabric.host_network("h1")),
            &node_address(1),
            TestTransportSpec::for_node(1),
        )
        .await;
        let began = Instant::now();
        alone.transport.drain_inbound(began + PATIENCE).await;
        assert_eq!(began.elapsed(), Duration::ZERO);
        let [a, b] = start_node_pair(&SimNetwork::new(44)).await;
        let began = Instant::now();
        b.transport.drain_inbound(began + PATIENCE).await;
        assert!(began.elapsed() < Duration::from_millis(100), "{:?}", began.elapsed());
        // The peer keeps dialling until it is told to stop.
        a.wait_connected(2, false).await;
    })
    .await;
}

#[tokio::test]
async fn transport_drain_works_over_real_tcp() {
    with_seed(45, async {
        let listen = PeerAddress("127.0.0.1:0".into());
        let a = EchoTransportNode::start(Arc::new(TcpNetwork), &listen, TestTransportSpec::for_node(1)).await;
        let b = EchoTransportNode::start(Arc::new(TcpNetwork), &listen, TestTransportSpec::for_node(2)).await;
        a.transport.set_peers(&BTreeMap::from([(NodeId(2), b.transport.local_address())]));
        b.transport.set_peers(&BTreeMap::from([(NodeId(1), a.transport.local_address())]));
        a.wait_connected(2, true).await;
        let asked: Vec<_> = (0..500).map(|_| a.request(2, "fast").unwrap()).collect();
        let slow = a.request(2, "slow").unwrap();
        b.transport.drain_inbound(Instant::now() + PATIENCE).await;
        for waiting in asked {
            assert_eq!(waiting.await.unwrap(), "fast");
        }
        assert_eq!(slow.await.unwrap(), "slow");
        a.wait_connected(2, false).await;
    })
    .await;
}

/// Takes at most so many bytes at a time, and then makes its writer wait once.
struct ShortWriteMock {
    bytes_max: usize,
    taken: Vec<u8>,
    writes: usize,
    waits: bool,
}

impl AsyncWrite for ShortWriteMock {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[io::IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        _cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.waits = !self.waits && self.bytes_max < usize::MAX;
        if self.waits {
            return Poll::Pending;
        }
        let bytes_max = self.bytes_max;
        let before = self.taken.len();
        let bytes = slices.iter().flat_map(|slice| slice.iter().copied());
        self.taken.extend(bytes.take(bytes_max));
        self.writes += 1;
        Poll::Ready(Ok(self.taken.len() - before))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

fn sample_frames() -> Vec<PeerFrame> {
    let body = |n: u8| Bytes::from(vec![n; usize::from(n) * 3]);
    let frame = |n: u8| PeerFrame { kind: 1, group: GROUP, correlation: n.into(), body: body(n) };
    (0..50).map(frame).collect()
}

/// Writes all frames through a writer, and returns it once they can be read back.
fn write_frames(bytes_max: usize) -> ShortWriteMock {
    let mut outgoing = FrameWriteBuffer::default();
    sample_frames().into_iter().for_each(|frame| outgoing.push(frame));
    let total: usize = sample_frames().iter().map(|frame| HEAD_BYTES + frame.body.len()).sum();
    assert_eq!(outgoing.pending_bytes(), total);
    let mut writer = ShortWriteMock { bytes_max, taken: Vec::new(), writes: 0, waits: false };
    // The future is cancelled whenever it has to wait, as in a select.
    while outgoing.flush(&mut writer).now_or_never().is_none() {}
    assert!(outgoing.is_empty());
    assert_eq!(outgoing.pending_bytes(), 0);
    let mut reader = PeerFrameReader::new(&writer.taken[..]);
    let mut read = Vec::new();
    while read.len() < 50 {
        reader.fill_buffer().now_or_never().expect("it is all there").unwrap();
        while let Some(frame) = reader.next_frame().unwrap() {
            read.push(frame);
        }
    }
    assert_eq!(read, sample_frames());
    writer
}

#[test]
fn queued_frames_are_sent_in_one_write() {
    assert_eq!(write_frames(usize::MAX).writes, 1);
}

#[test]
fn short_writes_resume_where_they_stopped() {
    for bytes_max in [1, 20, 21, 22, 1_000] {
        assert!(1 < write_frames(bytes_max).writes);
    }
}

/// Otherwise its tail would stay in the TLS buffer until another frame is sent.
#[tokio::test(start_paused = true)]
async fn frame_stays_pending_until_the_stream_is_flushed() {
    let (near, _far) = tokio::io::duplex(1);
    let (mut buffered, mut outgoing) = (tokio::io::BufWriter::new(near), FrameWriteBuffer::default());
    outgoing.push(PeerFrame { kind: GOODBYE, group: GROUP, correlation: 0, body: Bytes::new() });
    assert!(timeout(Duration::from_secs(1), outgoing.flush(&mut buffered)).await.is_err());
    assert!(!outgoing.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_response_larger_than_a_frame_arrives_whole_and_lets_others_pass() {
    with_seed(6, async {
        let fabric = SimNetwork::new(6);
        let [a, _b] = start_node_pair(&fabric).await;
        let mut huge = a.request(2, "huge").unwrap();
        assert_eq!(a.request(2, "small").unwrap().await.unwrap(), "small");
        assert!(futures_util::poll!(&mut huge).is_pending());
        assert!(huge.await.unwrap() == vec![7; 9 << 20]);
    })
    .await;
}

//! Connections for forwarded reads, on real sockets and threads.

use std::collections::BTreeSet;
use std::num::NonZeroUsize;

use steadfast_sys::runtime::RuntimeThreadsGuard;
use tokio::runtime::Handle;

use super::*;

struct ThreadedPair {
    dialler: EchoTransportNode,
    acceptor: EchoTransportNode,
    threads: RuntimeHandlePool,
    _guard: RuntimeThreadsGuard,
}

impl ThreadedPair {
    /// Both nodes share three threads.
    async fn start(release: &'static str) -> Self {
        let count = NonZeroUsize::new(3).unwrap();
        let (threads, _guard) = RuntimeHandlePool::start(&Handle::current(), count, Duration::ZERO).unwrap();
        let start = async |node| {
            let spec = TestTransportSpec { threads: threads.clone(), release, ..TestTransportSpec::for_node(node) };
            EchoTransportNode::start(Arc::new(TcpNetwork), &PeerAddress("127.0.0.1:0".into()), spec).await
        };
        let (dialler, acceptor) = (start(1).await, start(2).await);
        dialler.transport.set_peers(&BTreeMap::from([(NodeId(2), acceptor.transport.local_address())]));
        acceptor.transport.set_peers(&BTreeMap::from([(NodeId(1), dialler.transport.local_address())]));
        dialler.wait_connected(2, true).await;
        Self { dialler, acceptor, threads, _guard }
    }

    fn peer(&self) -> PeerHandle {
        self.dialler.transport.peer(NodeId(2)).unwrap()
    }

    async fn forward_read(&self, thread: usize, body: &'static str) -> link::PendingPeerResponse {
        let peer = self.peer();
        self.threads.run_on(thread, async move { peer.forward_read(GROUP, body.into()) }).await.unwrap()
    }

    async fn serving_thread(&self, from_thread: usize) -> Bytes {
        self.forward_read(from_thread, "thread").await.await.unwrap()
    }

    async fn open_read_connection(&self, thread: usize) {
        assert_eq!(self.serving_thread(thread).await, "0", "the first read does not wait for a connection");
        wait_until(|| self.peer().state.read_links[thread - 1].link.is_open()).await;
    }
}

#[tokio::test]
async fn reads_of_each_thread_are_served_on_a_thread_of_their_own() {
    with_seed(1, async {
        let pair = ThreadedPair::start("0.3.0").await;
        let mut serving = BTreeSet::from([pair.serving_thread(0).await]);
        for thread in [1, 2] {
            pair.open_read_connection(thread).await;
            serving.insert(pair.serving_thread(thread).await);
        }
        assert_eq!(serving, ["0", "1", "2"].map(Bytes::from).into());
    })
    .await;
}

#[tokio::test]
async fn forwarded_read_is_answered_while_the_main_thread_is_blocked() {
    with_seed(2, async {
        let pair = ThreadedPair::start("0.3.0").await;
        pair.open_read_connection(1).await;
        pair.serving_thread(1).await;
        let (peer, (answer, answered)) = (pair.peer(), std::sync::mpsc::channel());
        pair.threads.spawn_on(1, async move { answer.send(peer.forward_read(GROUP, "x".into()).unwrap().await) });
        assert_eq!(answered.recv_timeout(Duration::from_secs(30)), Ok(Ok("x".into())));
    })
    .await;
}

#[tokio::test]
async fn draining_node_answers_the_reads_in_progress() {
    with_seed(3, async {
        let pair = ThreadedPair::start("0.3.0").await;
        pair.open_read_connection(1).await;
        let slow = pair.forward_read(1, "slow").await;
        pair.acceptor.transport.drain_inbound(Instant::now() + Duration::from_secs(30)).await;
        assert_eq!(slow.await.unwrap(), "slow");
        assert!(!pair.peer().state.read_links[0].link.is_open());
    })
    .await;
}

#[tokio::test]
async fn connection_for_reads_refuses_raft_messages_and_ends_with_its_node() {
    with_seed(4, async {
        let pair = ThreadedPair::start("0.3.0").await;
        pair.open_read_connection(1).await;
        let append = pair.peer().state.read_links[0].link.enqueue_request(PeerRequestKind::Append, GROUP, "x".into());
        assert!(matches!(append.unwrap().await, Err(PeerResponseError::Refused(_))));
        let never = pair.forward_read(1, "never").await;
        pair.acceptor.transport.shutdown().await;
        assert_eq!(never.await, Err(PeerResponseError::Lost { node: NodeId(2) }));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn connection_for_reads_is_kept_alive_but_not_dialled_to_release_0_2() {
    for (release, is_dialled) in [("0.2.0", false), ("0.3.0", true)] {
        with_seed(5, async {
            let spec = |node| TestTransportSpec {
                release,
                threads: RuntimeHandlePool::simulated(2),
                ..TestTransportSpec::for_node(node)
            };
            let [dialler, _acceptor] = start_nodes(&SimNetwork::new(5), [spec(1), spec(2)]).await;
            dialler.wait_connected(2, true).await;
            let peer = dialler.transport.peer(NodeId(2)).unwrap();
            peer.state.read_links[0].wanted.notify_one();
            sleep(3 * limits::PEER_SILENCE_MAX).await;
            assert_eq!(peer.state.read_links[0].link.is_open(), is_dialled);
        })
        .await;
    }
}

//! Makes the plain ports of all nodes one server to `CLIENT LIST`, `KILL`, `UNBLOCK`, `PAUSE` and `REDIRECT`: behind a load
//! balancer, a program's connections reach any of them. Cluster clients ask each node themselves.

use std::future::ready;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;
use steadfast_codec::types::NodeId;
use steadfast_codec::{Decode, Encode};
use steadfast_service::status::inspect::InspectionTopic;

use super::client_id::is_id_of_node;
use super::port::RedisPortState;
use super::question::ClientQuestion;

impl RedisPortState {
    /// Answers the other nodes' questions about this port's clients, for as long as the port lives.
    pub(crate) fn answer_peers(self: &Arc<Self>) {
        let port = Arc::downgrade(self);
        self.node.status().set_inspection_handler(
            InspectionTopic::RedisClients,
            Box::new(move |question| Box::pin(ready(port.upgrade().and_then(|port| port.answer(question))))),
        );
    }

    fn answer(&self, question: Bytes) -> Option<Bytes> {
        let (clients, ids) = (&self.clients, self.client_ids());
        Some(match ClientQuestion::decode(question).ok()? {
            ClientQuestion::List { args } => Bytes::from(clients.list(&args, ids).ok()?).to_bytes(),
            ClientQuestion::Kill { caller, args } => clients.kill(&args, ids, caller).ok()?.to_bytes(),
            ClientQuestion::Unblock { args } => clients.unblock(&args, ids).ok()?.to_bytes(),
            ClientQuestion::Pause { args } => self.pause.change(&args).ok()?.to_bytes(),
            ClientQuestion::EmptyFlush { db } => {
                self.tracking.report_empty_flush(db);
                Bytes::new()
            }
            ClientQuestion::Deliver { deliveries } => {
                let receive = |it| self.redirects.receive(it, |id| clients.find(id, ids));
                deliveries.into_iter().map(receive).collect::<Vec<_>>().to_bytes()
            }
        })
    }

    /// Returns the answers of the other nodes, without those that give none.
    pub(super) async fn ask_peers<T: Decode>(&self, question: &ClientQuestion) -> Vec<T> {
        let answers = self.ask_each_peer(question).await.into_iter().map(|(peer, answer)| {
            answer.inspect_err(|why| tracing::debug!(%peer, why, "the clients of a node are left out"))
        });
        answers.flatten().collect()
    }

    /// Returns the answer of each other node that is up and has a plain port, or why there is none.
    pub(super) async fn ask_each_peer<T: Decode>(&self, question: &ClientQuestion) -> Vec<(NodeId, Result<T, String>)> {
        let nodes = self.node.status().redis_nodes().into_iter();
        let peers = nodes.filter(|it| it.is_up && !it.is_local && it.address.is_some() && !self.is_for_cluster_clients);
        let ask = async |peer: NodeId| (peer, question.ask(&self.node, peer).await);
        join_all(peers.map(|it| ask(it.node))).await
    }

    /// Returns the other node that has given out a client id.
    pub(super) fn peer_of_client(&self, id: u64) -> Option<NodeId> {
        let peers =
            self.node.status().redis_nodes().into_iter().filter(|it| !it.is_local && !self.is_for_cluster_clients);
        peers.map(|it| it.node).find(|node| is_id_of_node(id, *node))
    }
}

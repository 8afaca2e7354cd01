//! A member lets in a node that asks for it, with the changes that an operator would request.

use std::time::Duration;

use steadfast_cluster::membership::changes::{MembershipChangeError, MembershipChangeRequest, SELF_FORMING_REQUESTER};
use steadfast_codec::limits::BOOTSTRAP_TIMEOUT;
use steadfast_io::transport::bootstrap::BootstrapClaimResponse;
use steadfast_io::transport::hello::HandshakeInfo;
use steadfast_raft::node::DISPLACED_SUFFIX;
use steadfast_state::entry::membership::NodeAddresses;
use steadfast_state::entry::meta::MetaCommand;
use steadfast_state::machine::meta::NodePhase;
use steadfast_sys::net::PeerAddress;
use tokio::time::{Instant, sleep, timeout};

use super::AdminHandle;

/// Less than the asking node waits.
const JOIN_TIMEOUT: Duration = Duration::from_secs(3);
const RECOVERY_ADVICE: &str = "start the missing nodes; if their disks are lost for good, stop all nodes, and run \
                               `steadfast cluster recover` on a surviving one";

impl AdminHandle<'_> {
    pub(crate) async fn handle_join(self, peer: PeerAddress) -> BootstrapClaimResponse {
        match self.let_in(peer, Instant::now() + JOIN_TIMEOUT).await {
            Ok(()) | Err(MembershipChangeError::AlreadyDone(_)) => BootstrapClaimResponse::Done,
            Err(MembershipChangeError::Unsafe(plan)) if plan.blocked.iter().all(|it| !it.lacks_memory) => {
                BootstrapClaimResponse::Refused(format!("{}; {RECOVERY_ADVICE}", MembershipChangeError::Unsafe(plan)))
            }
            Err(error) => BootstrapClaimResponse::Refused(error.to_string()),
        }
    }

    async fn let_in(self, peer: PeerAddress, deadline: Instant) -> Result<(), MembershipChangeError> {
        let router = &self.inner.router;
        let unavailable = MembershipChangeError::Unavailable;
        if router.wait_for_newest_map(deadline).await.is_err() {
            return Err(unavailable(format!("no majority of its nodes is up with their data; {RECOVERY_ADVICE}")));
        }
        let table = self.inner.ctx.routing_table();
        if !table.has_cluster_map() {
            return Err(unavailable("it is being formed".to_owned()));
        }
        let nodes = table.cluster_map().nodes().iter();
        let former: Vec<_> =
            nodes.filter(|(_, it)| it.addresses.peer == peer.0).map(|(id, it)| (*id, it.phase)).collect();
        // The request may be an old one.
        if former.iter().any(|(_, phase)| *phase == NodePhase::Joining)
            || self.describe_node_at(&peer).await.map_err(unavailable)?.member.is_some()
        {
            return Ok(());
        }
        let mut asked = MembershipChangeRequest::Add { peer: peer.clone() };
        for (node, phase) in former {
            if let NodePhase::Leaving { .. } = phase {
                // The map lets a new node share its address only with the one that it replaces.
                let addresses = NodeAddresses { peer: format!("{node}{DISPLACED_SUFFIX}"), http: String::new() };
                let moved = router.change_map(MetaCommand::Announce { node, addresses }, deadline).await;
                moved.map_err(|error| unavailable(error.to_string()))?;
            } else {
                asked = MembershipChangeRequest::Replace { node, peer: peer.clone() };
            }
        }
        self.begin_membership_change(&asked, SELF_FORMING_REQUESTER, None, deadline).await.map(drop)
    }

    pub(super) async fn describe_node_at(self, place: &PeerAddress) -> Result<HandshakeInfo, String> {
        let answer = timeout(BOOTSTRAP_TIMEOUT, self.inner.ctx.transport().fetch_node_info(place)).await;
        answer.map_err(|_elapsed| format!("{place} does not respond"))?.map_err(|error| error.to_string())
    }

    /// Removes the nodes that have lost their address, for ever. The map makes such a node active again if its heir leaves
    /// first: by a removal, or before release 0.6 by a replacement.
    pub(super) async fn remove_displaced_nodes(self) {
        let mut tables = self.inner.ctx.watch_routing_table();
        loop {
            let displaced = tables.borrow_and_update().cluster_map().nodes().iter().find_map(|(node, it)| {
                (it.phase == NodePhase::Active && it.addresses.peer.ends_with(DISPLACED_SUFFIX)).then_some(*node)
            });
            let Some(node) = displaced else {
                tables.changed().await.expect("the node keeps the sending end");
                continue;
            };
            let asked = MembershipChangeRequest::Remove { node };
            let deadline = Instant::now() + JOIN_TIMEOUT;
            if let Err(error) = self.begin_membership_change(&asked, SELF_FORMING_REQUESTER, None, deadline).await {
                tracing::info!(%node, %error, "a lost node is not being removed yet");
            }
            sleep(JOIN_TIMEOUT).await;
        }
    }
}

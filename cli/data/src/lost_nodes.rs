//! Checks that the nodes of a cluster that is to be recovered are gone, as far as can be seen from here.

use std::time::Duration;

use futures_util::future::join_all;
use steadfast_client::{Client, ClientError};
use steadfast_codec::types::{ClusterId, NodeId};
use steadfast_state::entry::membership::NodeAddresses;
use steadfast_state::machine::meta::ClusterMap;
use tokio::net::TcpStream;
use tokio::time::timeout;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns a sentence for each node that may still run. With `assume_lost`, only for those that certainly do.
pub(super) async fn find_answering(client: &Client, map: &ClusterMap, assume_lost: bool) -> Vec<String> {
    let asked = map.nodes().iter().map(|(node, it)| ask(client, map.cluster(), *node, &it.addresses));
    let answers = join_all(asked).await.into_iter().flatten();
    answers.filter(|answer| answer.is_certain || !assume_lost).map(|answer| answer.text).collect()
}

struct NodeAnswer {
    is_certain: bool,
    text: String,
}

/// Asks whether a node still runs. Only its HTTP port says who is there, but that port may be closed to this machine,
/// want a login, or hang.
async fn ask(client: &Client, cluster: ClusterId, node: NodeId, addresses: &NodeAddresses) -> Option<NodeAnswer> {
    let NodeAddresses { peer, http } = addresses;
    let (view, connected) =
        tokio::join!(timeout(ANSWER_TIMEOUT, client.view(http)), timeout(ANSWER_TIMEOUT, TcpStream::connect(peer)));
    let address = match view {
        Ok(Ok(view)) if view.cluster == Some(cluster.to_string()) => {
            let node = view.node.map_or(node, NodeId);
            return Some(NodeAnswer { is_certain: true, text: format!("{node} answers at {http}") });
        }
        // A new node has taken its place. On another host, such as loopback, that proves nothing.
        Ok(Ok(_)) if host_of(http) == host_of(peer) => return None,
        _ if matches!(connected, Ok(Ok(_))) => peer,
        Ok(Err(ClientError::Problem { .. })) => http,
        Ok(_) | Err(_) => return None,
    };
    let text = format!(
        "something answers at {address}, which may be {node} (--token-file and --ca let this command ask it; if it is \
         something else, add --assume-lost)"
    );
    Some(NodeAnswer { is_certain: false, text })
}

fn host_of(address: &str) -> Option<&str> {
    let authority = address.split_once("://").map_or(address, |(_, authority)| authority);
    authority.rsplit_once(':').map(|(host, _)| host)
}

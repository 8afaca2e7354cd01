//! Cluster-wide queries about subscriptions, for `PUBSUB`.
//!
//! ```text
//!   question   1 | 0 | interest u8 | pattern u32 + bytes            which names?
//!              1 | 1 | interest u8 | (name u32 + bytes) ...         how many by each?
//!   answer     (name u32 + bytes) ...                               count u32 ...
//! ```

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::future::join_all;
use steadfast_codec::types::GroupId;
use steadfast_codec::{ByteSink, ByteSource, DecodeError, Encode, limits};
use tokio::time::timeout;

use super::{PubSubBroker, SubscriptionKind};
use crate::node::api::ForwardingMode;
use crate::service::events::Events;
use crate::transport::frame::{PeerRequestKind, PeerRequestRefusal};

const VERSION: u8 = 1;
/// Timeout for a node's response, after which it is omitted.
const PEER_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
enum PubSubQueryKind {
    Names = 0,
    Counts = 1,
}

impl Events<'_> {
    /// Returns the subscribed names that match a pattern, up to about 4 MiB per node. Other nodes
    /// are asked, unless the client asks each node itself.
    pub async fn cluster_active_channels(self, interest: SubscriptionKind, pattern: &[u8]) -> BTreeSet<Bytes> {
        let registry = &self.inner.channels.registry;
        let here = registry.matching_names(interest, pattern, limits::SCAN_PAGE_BYTES_MAX);
        let mut names = BTreeSet::from_iter(here);
        for mut response in self.query_peer_subscriptions(PubSubQueryKind::Names, interest, [pattern].into_iter()).await
        {
            while let Ok(name) = response.read() {
                names.insert(name);
            }
        }
        names
    }

    /// Returns the number of subscribers of each name, on the same nodes.
    pub async fn cluster_subscriber_counts(self, interest: SubscriptionKind, names: &[Bytes]) -> Vec<usize> {
        let registry = &self.inner.channels.registry;
        let mut counts: Vec<_> = names.iter().map(|name| registry.subscriber_count(interest, name)).collect();
        let asked = names.iter().map(|name| &name[..]);
        for mut response in self.query_peer_subscriptions(PubSubQueryKind::Counts, interest, asked).await {
            for count in &mut counts {
                *count += response.read::<u32>().map_or(0, |more| more as usize);
            }
        }
        counts
    }

    /// Queries all other nodes, unless clients do so themselves. Those that fail are omitted.
    async fn query_peer_subscriptions<'a>(
        self,
        what: PubSubQueryKind,
        interest: SubscriptionKind,
        names: impl Iterator<Item = &'a [u8]>,
    ) -> Vec<Bytes> {
        if self.node.forwarding == ForwardingMode::Redirect {
            return Vec::new();
        }
        let mut question = BytesMut::new();
        question.extend([VERSION, what as u8, interest as u8]);
        names.for_each(|name| question.put_bytes32(name));
        let question = question.freeze();
        let peers = self.inner.ctx.transport().peers();
        let asked = peers
            .iter()
            .filter(|peer| super::supports_pubsub(peer))
            .filter_map(|peer| peer.request(PeerRequestKind::Listeners, GroupId::default(), question.clone()).ok());
        let responses = join_all(asked.map(|waiting| timeout(PEER_TIMEOUT, waiting))).await;
        responses.into_iter().filter_map(|response| response.ok()?.ok()).collect()
    }
}

impl PubSubBroker {
    pub(crate) fn handle_pubsub_query(&self, mut body: Bytes) -> Result<Bytes, PeerRequestRefusal> {
        let registry = &self.registry;
        let (what, interest) = decode_query_header(&mut body)?;
        let mut response = BytesMut::new();
        while !body.is_empty() {
            let name = body.read::<Bytes>()?;
            match what {
                PubSubQueryKind::Names => {
                    let names = registry.matching_names(interest, &name, limits::SCAN_PAGE_BYTES_MAX);
                    names.iter().for_each(|name| response.put_bytes32(name));
                    // One pattern: the answer fits.
                    break;
                }
                PubSubQueryKind::Counts => {
                    let count = registry.subscriber_count(interest, &name);
                    u32::try_from(count).unwrap_or(u32::MAX).put(&mut response);
                }
            }
        }
        Ok(response.freeze())
    }
}

fn decode_query_header(body: &mut Bytes) -> Result<(PubSubQueryKind, SubscriptionKind), DecodeError> {
    let head: [u8; 3] = body.read()?;
    let unknown = || DecodeError::Invalid(format!("a question of {head:?}"));
    let [VERSION, what, interest] = head else { return Err(unknown()) };
    let what = [PubSubQueryKind::Names, PubSubQueryKind::Counts].into_iter().find(|it| *it as u8 == what);
    let interest = SubscriptionKind::ALL.into_iter().find(|it| *it as u8 == interest);
    what.zip(interest).ok_or_else(unknown)
}

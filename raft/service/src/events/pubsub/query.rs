//! Cluster-wide queries about subscriptions, for `PUBSUB`.
//!
//! ```text
//!   question   1 | 0 | interest u8 | pattern u32 + bytes            which names?
//!              1 | 1 | interest u8 | (name u32 + bytes) ...         how many by each?
//!   answer     (name u32 + bytes) ...                               count u32 ...
//! ```

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use steadfast_codec::{Decode, Encode, layout, limits};
use steadfast_io::transport::call::{PeerCall, RawBody, Repeated};
use steadfast_io::transport::frame::PeerRequestKind;

use super::{PubSubBroker, SubscriptionKind};
use crate::events::EventsHandle;

/// Asks a peer about its clients' subscriptions. The response lists names or counts, as the query says.
pub(crate) const PUBSUB_QUERY: PeerCall<PubSubQuery, RawBody> =
    PeerCall::new(PeerRequestKind::PubSubQuery).request_version(1).timeout(Duration::from_secs(1));

/// A question about the subscriptions of one node's clients.
#[derive(Debug)]
pub(crate) enum PubSubQuery {
    /// Which subscribed names match the pattern?
    Names { interest: SubscriptionKind, pattern: Bytes },
    /// How many subscribers has each name?
    Counts { interest: SubscriptionKind, names: Repeated<Bytes> },
}

layout!(enum PubSubQuery, "query about subscriptions" { 0 => Names { interest, pattern }, 1 => Counts { interest, names } });

impl<'a> EventsHandle<'a> {
    /// Returns the subscribed names that match a pattern, up to about 4 MiB per node. Other nodes
    /// are asked, unless the client asks each node itself.
    pub fn cluster_active_channels(
        self,
        interest: SubscriptionKind,
        pattern: &'a [u8],
    ) -> BoxFuture<'a, BTreeSet<Bytes>> {
        Box::pin(async move {
            let registry = &self.inner.channels.registry;
            let here = registry.matching_names(interest, pattern, limits::SCAN_PAGE_BYTES_MAX);
            let mut names = BTreeSet::from_iter(here);
            let query = PubSubQuery::Names { interest, pattern: Bytes::copy_from_slice(pattern) };
            names.extend(self.query_peers::<Bytes>(&query).await.into_iter().flatten());
            names
        })
    }

    /// Returns the number of subscribers of each name. Other nodes are asked, unless the client asks each node itself.
    pub fn cluster_subscriber_counts(
        self,
        interest: SubscriptionKind,
        names: &'a [Bytes],
    ) -> BoxFuture<'a, Vec<usize>> {
        Box::pin(async move {
            let registry = &self.inner.channels.registry;
            let mut counts: Vec<_> = names.iter().map(|name| registry.subscriber_count(interest, name)).collect();
            for more in
                self.query_peers::<u32>(&PubSubQuery::Counts { interest, names: Repeated(names.to_vec()) }).await
            {
                counts.iter_mut().zip(more).for_each(|(count, more)| *count += more as usize);
            }
            counts
        })
    }

    /// Returns each other node's answer to `query`, unless clients ask each node themselves. Nodes that fail are
    /// omitted.
    async fn query_peers<T: Decode>(self, query: &PubSubQuery) -> Vec<Vec<T>> {
        if self.node.is_for_cluster_client {
            return Vec::new();
        }
        let responses = join_all(self.inner.ctx.transport().call_all(PUBSUB_QUERY, query)).await;
        responses.into_iter().filter_map(|response| Some(Repeated::from_bytes(response.ok()?.0).ok()?.0)).collect()
    }
}

impl PubSubBroker {
    pub(crate) fn handle_pubsub_query(&self, query: PubSubQuery) -> RawBody {
        RawBody(match query {
            PubSubQuery::Names { interest, pattern } => {
                Repeated(self.registry.matching_names(interest, &pattern, limits::SCAN_PAGE_BYTES_MAX)).to_bytes()
            }
            PubSubQuery::Counts { interest, names } => {
                let counts = names.0.iter().map(|name| self.registry.subscriber_count(interest, name));
                Repeated(counts.map(|count| u32::try_from(count).unwrap_or(u32::MAX)).collect()).to_bytes()
            }
        })
    }
}

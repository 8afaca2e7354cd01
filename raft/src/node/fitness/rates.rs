//! Whether a link that is full is narrower than those of the other nodes (decision 53).
//!
//! Traffic shows only what a leader's links carry. So a node at either end of such a link measures one of its other
//! links, and tells its neighbours. A node whose links to a majority are full tells them at which rate: they then measure
//! theirs, and know that handing over to this node gains nothing at such a rate.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use steadfast_codec::types::{GroupId, NodeId};
use steadfast_codec::{Feature, layout, limits};
use steadfast_io::transport::call::PeerCall;
use steadfast_io::transport::frame::PeerRequestKind;
use steadfast_io::transport::peer::PeerHandle;
use tokio::time::Instant;

pub const LINK_RATE: PeerCall<LinkRateMessage, ()> =
    PeerCall::new(PeerRequestKind::LinkRate).needs(Feature::LinkRates).version(1).timeout(Duration::from_secs(5));

/// How many times more a node must be able to send to each neighbour to be far better off.
const ADVANTAGE_MIN: u64 = 2;
/// The most links that count as sharing a node's bandwidth: those of a leader of five replicas.
const SHARING_LINKS_MAX: usize = 4;
/// A probe would take 1/N s on a link that is no better, unless it has its least or its largest size.
const PROBES_PER_SECOND: u64 = 4;
const PROBE_BYTES_MIN: u64 = 128 << 10;
/// The pause between two probes doubles while a link stays full, since they take bandwidth.
const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(16);
const REACHED_AGE_MAX: Duration = Duration::from_secs(20);
const LIMIT_AGE_MAX: Duration = Duration::from_secs(600);

/// Rates are in bytes a second.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LinkRateMessage {
    Probe(Bytes),
    /// The sender has just sent a probe at this rate.
    Reached(u64),
    /// The sender's links to a majority are full, and each carries about this much.
    Limit(u64),
}

layout!(enum LinkRateMessage, "message about a link" { 1 => Probe(padding), 2 => Reached(rate), 3 => Limit(rate) });

/// What this node and its neighbours have lately found.
#[derive(Debug, Default)]
pub(super) struct LinkRates {
    reached: Option<(u64, Instant)>,
    limits: BTreeMap<NodeId, (u64, Instant)>,
}

/// When a node may next probe, or report its limit.
#[derive(Debug, Default)]
pub(super) struct ProbePace(Option<(Instant, Duration)>);

impl LinkRates {
    pub(super) fn record(&mut self, from: NodeId, message: &LinkRateMessage) {
        match *message {
            LinkRateMessage::Reached(rate) if self.best_reached() <= rate => {
                self.reached = Some((rate, Instant::now()))
            }
            LinkRateMessage::Probe(_) | LinkRateMessage::Reached(_) => {}
            LinkRateMessage::Limit(rate) => {
                self.limits.retain(|_, (_, at)| at.elapsed() < LIMIT_AGE_MAX);
                self.limits.insert(from, (rate, Instant::now()));
            }
        }
    }

    /// Returns the rate at which `peer` has just said that its links are full.
    pub(super) fn present_limit_of(&self, peer: NodeId) -> Option<u64> {
        self.limits.get(&peer).filter(|(_, at)| at.elapsed() < 2 * PAUSE_MIN).map(|(rate, _)| *rate)
    }

    fn best_reached(&self) -> u64 {
        self.reached.filter(|(_, at)| at.elapsed() < REACHED_AGE_MAX).map_or(0, |(rate, _)| rate)
    }

    /// Whether another node would carry far more than the link to `peer`, which is full at `rate`.
    pub(super) fn is_narrow(&self, peer: NodeId, rate: u64, links: usize) -> bool {
        let far_more = rate.saturating_mul(ADVANTAGE_MIN);
        let is_no_better = |(node, (limit, at)): (&NodeId, &(u64, Instant))| {
            *node != peer && *limit < far_more && at.elapsed() < LIMIT_AGE_MAX
        };
        for_all_links(far_more, links) <= self.best_reached() && !self.limits.iter().any(is_no_better)
    }
}

fn for_all_links(rate: u64, links: usize) -> u64 {
    rate.saturating_mul(links.min(SHARING_LINKS_MAX) as u64)
}

impl ProbePace {
    /// Returns whether it is time, and if so begins the next pause.
    pub(super) fn take_turn(&mut self) -> bool {
        let pause = match self.0 {
            Some((at, pause)) if at.elapsed() < pause => return false,
            Some((at, pause)) if at.elapsed() < 2 * PAUSE_MAX => PAUSE_MAX.min(2 * pause),
            Some(_) | None => PAUSE_MIN,
        };
        self.0 = Some((Instant::now(), pause));
        true
    }
}

/// Returns the rate at which this node can send to `peer`, which is `distance` away, beside links that are full at `rate`.
pub(super) fn probe(peer: &PeerHandle, distance: Duration, rate: u64, links: usize) -> BoxFuture<'static, Option<u64>> {
    let bytes = (for_all_links(rate, links) / PROBES_PER_SECOND).clamp(PROBE_BYTES_MIN, limits::ENTRY_BYTES_MAX as u64);
    let padding = vec![0; usize::try_from(bytes).expect("it is bounded")];
    let (began, sent) =
        (Instant::now(), peer.call(LINK_RATE, GroupId::default(), &LinkRateMessage::Probe(padding.into())));
    Box::pin(async move { sent.await.ok().map(|()| bytes_per_second(bytes, began.elapsed().saturating_sub(distance))) })
}

pub(super) fn bytes_per_second(bytes: u64, time: Duration) -> u64 {
    u64::try_from(u128::from(bytes) * 1_000 / time.as_millis().max(1)).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use steadfast_codec::Encode;

    use super::*;

    const MB: u64 = 1_000_000;

    #[tokio::test(start_paused = true)]
    async fn a_link_is_narrow_only_if_another_node_is_known_to_be_far_better_off() {
        let (mut rates, [peer, third]) = (LinkRates::default(), [2, 3].map(NodeId));
        assert!(!rates.is_narrow(peer, MB, 2), "nothing is known");
        rates.record(third, &LinkRateMessage::Reached(2 * MB));
        assert!(!rates.is_narrow(peer, MB, 2), "two links would share that");
        rates.record(third, &LinkRateMessage::Reached(100 * MB));
        rates.record(peer, &LinkRateMessage::Limit(5 * MB));
        assert!(rates.is_narrow(peer, 5 * MB, 2));
        rates.record(third, &LinkRateMessage::Limit(6 * MB));
        assert!(!rates.is_narrow(peer, 5 * MB, 2) && rates.is_narrow(peer, MB, 2), "it has led, and done no better");
        tokio::time::advance(REACHED_AGE_MAX).await;
        assert!(!rates.is_narrow(peer, MB, 2));
    }

    #[test]
    fn messages_about_links_keep_their_bytes() {
        assert_eq!(LinkRateMessage::Probe(vec![0].into()).to_bytes(), &[1, 0, 0, 0, 1, 0][..]);
        assert_eq!(LinkRateMessage::Reached(7).to_bytes(), &[2, 0, 0, 0, 0, 0, 0, 0, 7][..]);
        assert_eq!(LinkRateMessage::Limit(7).to_bytes(), &[3, 0, 0, 0, 0, 0, 0, 0, 7][..]);
    }
}

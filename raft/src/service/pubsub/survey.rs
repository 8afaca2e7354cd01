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
use steadfast_codec::{DecodeError, Encode, Sink, Source, limits};
use tokio::time::timeout;

use super::{Channels, Interest};
use crate::node::api::Route;
use crate::service::Node;
use crate::transport::frame::{Kind, Refused};

const VERSION: u8 = 1;
/// How long a node may take to answer. One that does not is left out.
const PATIENCE: Duration = Duration::from_secs(1);

/// What another node is asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
enum What {
    Names = 0,
    Counts = 1,
}

impl Node {
    /// Returns the subscribed names that match a pattern, up to about 4 MiB per node. Other nodes
    /// are asked, unless the client asks each node itself.
    pub async fn listened(&self, interest: Interest, pattern: &[u8]) -> BTreeSet<Bytes> {
        let registry = &self.inner.channels.registry;
        let here = registry.names(interest, pattern, limits::SCAN_PAGE_BYTES_MAX);
        let mut names = BTreeSet::from_iter(here);
        for mut answer in self.ask_others(What::Names, interest, [pattern].into_iter()).await {
            while let Ok(name) = answer.read() {
                names.insert(name);
            }
        }
        names
    }

    /// Returns the number of subscribers of each name, on the same nodes.
    pub async fn listeners(&self, interest: Interest, names: &[Bytes]) -> Vec<usize> {
        let registry = &self.inner.channels.registry;
        let mut counts: Vec<_> = names.iter().map(|name| registry.count(interest, name)).collect();
        let asked = names.iter().map(|name| &name[..]);
        for mut answer in self.ask_others(What::Counts, interest, asked).await {
            for count in &mut counts {
                *count += answer.read::<u32>().map_or(0, |more| more as usize);
            }
        }
        counts
    }

    /// Asks all other nodes, where clients do not do so themselves. Those that cannot tell are left out.
    async fn ask_others<'a>(
        &self,
        what: What,
        interest: Interest,
        names: impl Iterator<Item = &'a [u8]>,
    ) -> Vec<Bytes> {
        if self.route == Route::Redirect {
            return Vec::new();
        }
        let mut question = BytesMut::new();
        question.extend([VERSION, what as u8, interest as u8]);
        names.for_each(|name| question.bytes32(name));
        let question = question.freeze();
        let peers = self.inner.ctx.transport().peers();
        let asked = peers.iter().filter(|peer| super::knows_channels(peer)).filter_map(|peer| {
            peer.request(Kind::Listeners, GroupId::default(), question.clone()).ok()
        });
        let answers = join_all(asked.map(|waiting| timeout(PATIENCE, waiting))).await;
        answers.into_iter().filter_map(|answer| answer.ok()?.ok()).collect()
    }
}

impl Channels {
    /// Answers another node.
    pub(crate) fn handle_listeners(&self, mut body: Bytes) -> Result<Bytes, Refused> {
        let registry = &self.registry;
        let (what, interest) = head(&mut body)?;
        let mut answer = BytesMut::new();
        while !body.is_empty() {
            let name = body.read::<Bytes>()?;
            match what {
                What::Names => {
                    let names = registry.names(interest, &name, limits::SCAN_PAGE_BYTES_MAX);
                    names.iter().for_each(|name| answer.bytes32(name));
                    // One pattern: the answer fits.
                    break;
                }
                What::Counts => {
                    let count = registry.count(interest, &name);
                    u32::try_from(count).unwrap_or(u32::MAX).put(&mut answer);
                }
            }
        }
        Ok(answer.freeze())
    }
}

fn head(body: &mut Bytes) -> Result<(What, Interest), DecodeError> {
    let head: [u8; 3] = body.read()?;
    let unknown = || DecodeError::Invalid(format!("a question of {head:?}"));
    let [VERSION, what, interest] = head else { return Err(unknown()) };
    let what = [What::Names, What::Counts].into_iter().find(|it| *it as u8 == what);
    let interest = Interest::ALL.into_iter().find(|it| *it as u8 == interest);
    what.zip(interest).ok_or_else(unknown)
}

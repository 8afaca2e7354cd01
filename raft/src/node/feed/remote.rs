//! Reading the history of a replica at another node.
//!
//! ```text
//!   request   0                        where does the shard's log end?    an empty page there
//!             1 | cursor | prefix      the next events                    a page; waits a moment for one
//! ```
//!
//! A node of an earlier release refuses the frame, and the next replica is asked.

use bytes::Bytes;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::codec::{DecodeError, Encode, Source};
use crate::limits;
use crate::node::Inner;
use crate::node::api::Refusal;
use crate::node::serve_local::elapsed_ms;
use crate::shard::Shard;
use crate::shard::history::{Cursor, Page};
use crate::transport::frame::{Kind, Reason, Refused};
use crate::types::{NodeId, Release, ShardId};

#[derive(Clone, Debug, PartialEq, Eq)]
enum Request {
    Head,
    Read { from: Cursor, prefix: Bytes },
}

impl Request {
    fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        match self {
            Self::Head => 0_u8.put(&mut out),
            Self::Read { from, prefix } => {
                (1_u8, from).put(&mut out);
                out.extend_from_slice(prefix);
            }
        }
        out.into()
    }

    fn decode(mut body: Bytes) -> Result<Self, DecodeError> {
        match body.read::<u8>()? {
            0 => body.end().map(|()| Self::Head),
            1 => Ok(Self::Read { from: body.read()?, prefix: body }),
            other => Err(DecodeError::Invalid(format!("history request {other}"))),
        }
    }
}

impl Inner {
    /// Returns the cursor after all that the shard has committed, linearizably.
    pub(super) async fn feed_head(
        &self,
        shard: ShardId,
        deadline: Instant,
    ) -> Result<Cursor, Refusal> {
        let started = Instant::now();
        let attempts = async {
            while !self.is_stopping() {
                if let Some(here) = self.shard(shard)
                    && let Some(index) = here.confirmed_index().await
                {
                    return Ok(Cursor::after_entry(index));
                }
                for node in self.history_sources(shard) {
                    if let Some(page) = self.ask_history(node, shard, &Request::Head).await {
                        return Ok(page.end);
                    }
                }
                sleep(limits::WATCH_RETRY_INTERVAL).await;
            }
            Err(Refusal::Stopping { node: self.me() })
        };
        timeout_at(deadline, attempts).await.unwrap_or_else(|_elapsed| {
            if self.shard(shard).is_none() && self.table().meta().release() < Release::OPERATIONS {
                return Err(Refusal::OldRelease);
            }
            Err(Refusal::NoLeader { shard, waited_ms: elapsed_ms(started) })
        })
    }

    /// Returns the page at `from`, or else the one with the smallest gap. `None`: no other replica answers.
    pub(super) async fn fetch_page(
        &self,
        shard: ShardId,
        from: Cursor,
        prefix: &Bytes,
    ) -> Option<Page> {
        let request = Request::Read { from, prefix: prefix.clone() };
        let mut with_gaps = Vec::new();
        for node in self.history_sources(shard) {
            match self.ask_history(node, shard, &request).await {
                Some(page) if page.start == from => return Some(page),
                page => with_gaps.extend(page),
            }
        }
        with_gaps.into_iter().min_by_key(|page| page.start)
    }

    /// Returns the other nodes with a replica, the one that was heard from last first.
    fn history_sources(&self, shard: ShardId) -> Vec<NodeId> {
        let mut nodes = self.others(&self.table().meta().replicas(shard));
        let silence_ms = |node| self.transport().peer(node)?.heard_ms_ago();
        nodes.sort_by_cached_key(|node| silence_ms(*node).unwrap_or(u64::MAX));
        nodes
    }

    async fn ask_history(&self, node: NodeId, shard: ShardId, request: &Request) -> Option<Page> {
        let (peer, group) = (self.transport().peer(node)?, self.table().record(shard)?.group);
        let answer = async {
            let waiting = peer.request(Kind::History, group, request.encode())?;
            let body = timeout(limits::HISTORY_ANSWER_TIMEOUT, waiting).await??;
            Ok::<_, Box<dyn std::error::Error + Send + Sync>>(body)
        };
        let body = answer.await;
        let body = body.inspect_err(|error| tracing::debug!(%node, %shard, %error, "no history"));
        let page = Page::decode(body.ok()?);
        page.inspect_err(|error| tracing::error!(%node, %shard, %error, "unreadable history")).ok()
    }

    /// Answers another node from the replica here.
    pub(in crate::node) async fn history_for_peer(
        &self,
        replica: Shard,
        body: Bytes,
    ) -> Result<Bytes, Refused> {
        let not_now = |why| Refused::new(Reason::NotNow, why);
        if self.is_stopping() {
            return Err(not_now("this node is stopping"));
        }
        let page = match Request::decode(body)? {
            Request::Head => {
                let index = replica.confirmed_index().await;
                Page::empty(Cursor::after_entry(index.ok_or_else(|| not_now("no leader answers"))?))
            }
            Request::Read { from, prefix } => {
                let history = replica.history().ok_or_else(|| not_now("this replica is stale"))?;
                match timeout(limits::HISTORY_POLL_MAX, history.passed(from)).await {
                    Ok(()) => history.read(from, &prefix),
                    Err(_elapsed) => Page::empty(from),
                }
            }
        };
        Ok(page.encode())
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn history_requests_round_trip_or_are_refused() {
        let read = Request::Read { from: Cursor { index: 2, offset: 3 }, prefix: "a".into() };
        assert_eq!(read.encode(), b"\x01\0\0\0\0\0\0\0\x02\0\0\0\x03a"[..]);
        assert_eq!(Request::Head.encode(), [0][..]);
        let mut random = StdRng::seed_from_u64(1);
        for length in (0..20).cycle().take(2_000) {
            let bytes: Bytes = (0..length).map(|_| random.random_range(0..3)).collect();
            if let Ok(request) = Request::decode(bytes.clone()) {
                assert_eq!(request.encode(), bytes);
            }
        }
    }
}

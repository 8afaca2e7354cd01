//! The limits on the size of keys, values and requests that are in force.

use futures_util::future::BoxFuture;
use steadfast_codec::Feature;
use steadfast_codec::limits::{self, RequestLimits};
use steadfast_codec::types::{KeyError, ReleaseVersion};
use tokio::time::Instant;

use super::CommandsHandle;

impl<'a> CommandsHandle<'a> {
    pub fn check_key_size(self, name: &[u8]) -> Result<(), KeyError> {
        if name.len() <= self.node.tuning().key_bytes_max {
            Ok(())
        } else {
            Err(KeyError::OverSetting { bytes: name.len() })
        }
    }

    /// Whether exceeding a limit undoes a whole transaction, which it does once all nodes run 0.3.
    pub fn exceeding_limit_aborts_txn(self) -> bool {
        self.node.cluster_has(Feature::AtomicLimits)
    }

    /// Returns the limits on requests that are in force: the configured ones once all nodes run 0.3, and else those of
    /// 0.2.
    pub fn request_limits(self) -> RequestLimits {
        self.request_limits_at(self.node.cluster_release())
    }

    /// Returns the limits for a value of `bytes`. If only the configured limits allow the value, a new cluster gets
    /// time to record its release.
    pub fn request_limits_for(self, bytes: usize, deadline: Instant) -> BoxFuture<'a, RequestLimits> {
        Box::pin(async move {
            if (limits::VALUE_BYTES_MAX + 1..=self.node.tuning().request_limits.import_line_bytes_max())
                .contains(&bytes)
                && self.node.cluster_id().is_some()
            {
                // Without a release the lower limits hold, and their refusal says why.
                drop(Box::pin(self.inner.router.wait_for_redis_capable_release(deadline)).await);
            }
            self.request_limits()
        })
    }

    pub(super) fn request_limits_at(self, release: ReleaseVersion) -> RequestLimits {
        if release.has(Feature::LargeRequests) { self.node.tuning().request_limits } else { RequestLimits::V0_2 }
    }

    /// Returns what to add to the refusal of a large request, if the configured limits are not in force yet.
    pub fn request_limits_hint(self) -> &'static str {
        let is_upgrading = !self.node.cluster_has(Feature::LargeRequests);
        if is_upgrading { "; the limits of release 0.2 hold until all nodes run 0.3" } else { "" }
    }
}

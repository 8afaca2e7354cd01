//! Get-or-compute with stampede protection: one caller computes a missing value, and a value
//! computed before a delete is never stored.

use std::time::Duration;

use bytes::Bytes;
use reqwest::Method;

use super::answer::{header_number, header_text};
use super::kv::{Condition, Read, parse_read_response};
use super::{ApiRequest, Client, ClientError, append_query_parameter};
use crate::api::units::{duration_to_ms, format_ms};
use crate::api::{header, key};

/// How long other callers wait for the one that computes the value.
const COMPUTE_WAIT: Duration = Duration::from_secs(10);

/// Freshness limits for computed values. Start from [`Caching::fresh_for`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Caching {
    /// For how long a value is fresh.
    pub fresh: Duration,
    /// How long after `fresh` a value may be served while being recomputed.
    pub stale_while_revalidate: Duration,
    /// How long after `fresh` a value may be served if recomputing fails.
    pub stale_if_error: Duration,
    /// How long a caller may take to compute a value. Then another caller may compute it.
    pub lease: Duration,
}

/// The result of a read that may grant a lease.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct Leased {
    /// The value, if there is one, and the response metadata.
    pub read: Read,
    /// For how long the value has been stale, if it is.
    pub stale_for: Option<Duration>,
    /// If set, the caller should compute the value and store it with this lease as [`Condition::EtagIs`].
    /// `None` without a value: the lease holder did not finish.
    pub lease: Option<String>,
}

/// Why there is no value.
#[derive(Debug, thiserror::Error)]
pub enum ComputeError<E> {
    /// The cluster could not be asked.
    #[error(transparent)]
    Client(ClientError),
    /// The cluster had no value, and computing one failed.
    #[error("there was no value, and computing one failed: {0}")]
    Compute(E),
}

impl Caching {
    /// Returns limits for values that are fresh for this long and never served stale.
    pub fn fresh_for(fresh: Duration) -> Self {
        let none = Duration::ZERO;
        Self { fresh, stale_while_revalidate: none, stale_if_error: none, lease: COMPUTE_WAIT }
    }

    /// Returns how long a value lives.
    pub fn ttl(&self) -> Duration {
        self.fresh + self.stale_while_revalidate.max(self.stale_if_error)
    }
}

impl Client {
    /// Returns the value of `key`. If it is missing or stale, one caller runs `compute` and stores
    /// the result; the others wait or get the stale value.
    ///
    /// The computed value is returned even if it could not be stored, for example because the key
    /// was deleted meanwhile.
    pub async fn get_or_compute<E, F: Future<Output = Result<Bytes, E>>>(
        &self,
        key: &[u8],
        caching: &Caching,
        compute: impl FnOnce() -> F,
    ) -> Result<Bytes, ComputeError<E>> {
        let leased = self.get_or_lease(key, caching).await.map_err(ComputeError::Client)?;
        let Leased { read, stale_for, lease } = leased;
        let (old, lease) = match (read.found, lease) {
            (Some(found), None) => return Ok(found.value),
            (found, lease) => (found, lease.map(Condition::EtagIs)),
        };
        match compute().await {
            Ok(value) => {
                if let Some(lease) = lease {
                    // A failed store is harmless: the value is still correct for this caller.
                    drop(self.put(key, value.clone(), caching.ttl(), &lease).await);
                }
                Ok(value)
            }
            Err(why) => match old {
                Some(old) if stale_for <= Some(caching.stale_if_error) => Ok(old.value),
                Some(_) => Err(ComputeError::Compute(why)),
                None => {
                    if let Some(lease) = lease {
                        // Release the lease so that another caller need not wait for it to expire.
                        drop(self.delete(key, &lease).await);
                    }
                    Err(ComputeError::Compute(why))
                }
            },
        }
    }

    /// Reads `key`, or grants the caller a lease to compute it. Waits while another caller holds the lease.
    pub async fn get_or_lease(&self, key: &[u8], caching: &Caching) -> Result<Leased, ClientError> {
        let mut target = key::target(key);
        append_query_parameter(&mut target, "on_miss", "lease");
        for (name, time) in [
            ("lease", caching.lease),
            ("stale_while_revalidate", caching.stale_while_revalidate),
            ("stale_if_error", caching.stale_if_error),
            ("wait", COMPUTE_WAIT),
        ] {
            let ms = duration_to_ms(time);
            if 0 < ms {
                append_query_parameter(&mut target, name, &format_ms(ms));
            }
        }
        let sent = self.send(ApiRequest { long_poll_wait: COMPUTE_WAIT, ..ApiRequest::new(Method::GET, target) }).await;
        let headers = match &sent {
            Ok(response) => Some(&response.headers),
            Err(ClientError::Problem { headers, .. }) => Some(&**headers),
            Err(_) => None,
        };
        let lease = headers.and_then(|headers| header_text(headers, header::LEASE));
        let stale_for = headers.and_then(|headers| header_number(headers, header::STALE_MS));
        let stale_for = stale_for.map(Duration::from_millis);
        Ok(Leased { read: parse_read_response(sent)?, stale_for, lease })
    }
}

//! The router's entrance for other crates. Its loop is generic, so each crate would compile it again, with all that
//! serves a request. Here it is compiled once for each type of request.

use futures_util::future::BoxFuture;
use steadfast_codec::types::Key;
use steadfast_state::entry::call::RedisCall;
use steadfast_state::entry::request::WriteRequest;
use steadfast_state::entry::session::SessionQuery;
use steadfast_sys::runtime::box_in_place;
use tokio::time::Instant;

use super::RequestRouter;
use super::quotas::requests::{QuotaLoanRequest, QuotaNeedsRequest};
use super::read::{ClusterMapVersionRequest, ReadRequest, ShardKeyScanRequest};
use super::request::ShardCodec;
use super::resend::OutcomeQuery;
use super::write::{ShardAdminCommandRequest, ShardWriteRequest};
use crate::node::api::{ForwardingMode, RequestError};
use crate::replica::read::keys::KeysOfSlot;

type PendingResponse<'a, R> = BoxFuture<'a, Result<<R as ShardCodec>::Response, RequestError>>;

/// A request that [`RequestRouter::send`] takes.
pub trait Routable: ShardCodec {
    fn route<'a>(
        &'a self,
        router: &'a RequestRouter,
        mode: ForwardingMode,
        deadline: Instant,
    ) -> PendingResponse<'a, Self>;
}

macro_rules! routable {
    ($($request:ty,)+) => {$(
        impl Routable for $request {
            fn route<'a>(
                &'a self,
                router: &'a RequestRouter,
                mode: ForwardingMode,
                deadline: Instant,
            ) -> PendingResponse<'a, Self> {
                box_in_place(|| router.route_and_serve_with_retries(self, mode, deadline))
            }
        }
    )+};
}

routable! {
    ClusterMapVersionRequest,
    OutcomeQuery,
    QuotaLoanRequest,
    QuotaNeedsRequest,
    ReadRequest<Key>,
    ReadRequest<KeysOfSlot>,
    ReadRequest<SessionQuery>,
    ReadRequest<Vec<RedisCall>>,
    ShardAdminCommandRequest,
    ShardKeyScanRequest,
    ShardWriteRequest,
    WriteRequest,
}

impl RequestRouter {
    /// Takes a request to its shard's leader, and tries it again for as long as it was certainly not applied.
    pub fn send<'a, R: Routable>(
        &'a self,
        request: &'a R,
        mode: ForwardingMode,
        deadline: Instant,
    ) -> PendingResponse<'a, R> {
        request.route(self, mode, deadline)
    }
}

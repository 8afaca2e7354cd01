//! `GET /v1/observe/{name}`: the leader of an election, as a stream.

use std::future::pending;
use std::time::Duration;

use axum::extract::Request;
use steadfast_client::api::session::{ObserveEvent, ObserveEventKind};
use steadfast_codec::limits;
use steadfast_service::Node;
use steadfast_service::sessions::{KnownHolder, LockWait};
use steadfast_state::entry::session::{LockInfo, LockName};
use tokio::time::Instant;

use super::stream::{AdmittedEventStream, EventFraming, HttpEventStreamProducer};
use crate::http::app::{HttpConnectionContext, HttpSharedState};
use crate::http::problem::{RequestKind, request_error_to_problem};
use crate::http::query::{QueryParam, QueryParams};
use crate::http::response::HttpHandlerResult;
use crate::http::sessions::{claim_view, parse_lock_name};

/// An event is sent this often at least, so that both sides notice a connection that is dead.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

struct LeaderEventProducer {
    node: Node,
    lock: LockName,
    /// The last leader that was sent.
    known: KnownHolder,
    wait: LockWait,
    framing: EventFraming,
}

pub(in crate::http) async fn handle_observe(
    app: &HttpSharedState,
    caller: &HttpConnectionContext,
    request: Request,
) -> HttpHandlerResult {
    let (head, _body) = request.into_parts();
    let timeout = QueryParams::parse(&head.uri, &[QueryParam::Timeout])?.timeout(limits::READ_TIMEOUT_DEFAULT)?;
    let (lock, wait) = (parse_lock_name(&head.uri)?, LockWait { wait_max: PROGRESS_INTERVAL, timeout });
    let stream = AdmittedEventStream::admit(&head.headers, &caller.draining)?;
    let info = app.node.sessions().inspect_lock(lock.clone(), Instant::now() + timeout).await;
    let info =
        info.map_err(|error| request_error_to_problem(&error, RequestKind::Read, &app.node.status().cluster()))?;
    let mut producer = LeaderEventProducer {
        node: app.node.clone(),
        lock,
        known: KnownHolder::default(),
        wait,
        framing: stream.framing,
    };
    Ok(stream.respond(producer.leader_event(info), producer))
}

impl LeaderEventProducer {
    fn leader_event(&mut self, info: LockInfo) -> Vec<u8> {
        self.known = KnownHolder { token: info.first_token(), value: Some(info.first_value().to_owned()) };
        let leader = info.holders.into_iter().next().map(claim_view);
        let kind = if leader.is_some() { ObserveEventKind::Leader } else { ObserveEventKind::Vacant };
        self.framing.encode(None, &ObserveEvent { kind, leader, reason: None })
    }
}

impl HttpEventStreamProducer for LeaderEventProducer {
    async fn next_chunk(&mut self) -> Result<Vec<u8>, String> {
        let info = self
            .node
            .sessions()
            .wait_for_new_holder(self.lock.clone(), self.known.clone(), self.wait, Box::pin(pending()))
            .await;
        let info = info.map_err(|error| error.to_string())?;
        if self.known.differs_from(&info) {
            return Ok(self.leader_event(info));
        }
        Ok(self.framing.encode(None, &ObserveEvent { kind: ObserveEventKind::Progress, leader: None, reason: None }))
    }

    fn final_chunk(self, reason: String) -> Vec<u8> {
        self.framing.encode(None, &ObserveEvent { kind: ObserveEventKind::End, leader: None, reason: Some(reason) })
    }
}

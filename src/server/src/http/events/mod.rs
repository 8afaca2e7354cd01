//! Streams of events: watches, subscriptions and elections.
//!
//! A client of server-sent events never gets an error status for a transient failure.

use axum::extract::Request;
use axum::response::Response;
use steadfast_client::api::channel::{ChannelEvent, ChannelEventKind};
use steadfast_client::api::problem::Problem;
use steadfast_client::api::session::{ObserveEvent, ObserveEventKind};
use steadfast_client::api::watch::{WatchEvent, WatchEventKind};

use self::stream::EventFraming;
use super::route::HttpRoute;

pub(super) mod changes;
pub(super) mod channels;
pub(super) mod leaders;
pub(super) mod stream;
pub(super) mod watch;

/// Keeps a browser's `EventSource` alive. It reconnects after a stream has ended, but gives up for
/// good at any status other than 200. So a transient failure is sent as a stream that ends at once.
pub(super) enum SseRetryOnFailure {
    /// A watch, and the position that it asked for, if any.
    Watch(String),
    Subscription,
    Election,
}

impl SseRetryOnFailure {
    pub(super) fn for_request(route: &HttpRoute, request: &Request) -> Option<Self> {
        let is_server_sent = || EventFraming::from_accept_header(request.headers()) == EventFraming::ServerSent;
        match route.name {
            "watch" if is_server_sent() => {
                Some(Self::Watch(watch::requested_position(request.uri(), request.headers())))
            }
            "subscribe" if is_server_sent() => Some(Self::Subscription),
            "observe" if is_server_sent() => Some(Self::Election),
            _ => None,
        }
    }

    /// Returns an event stream that ends at once, to send in place of an error, unless a retry would fail too.
    pub(super) fn end_event_if_retryable(self, problem: &Problem) -> Option<Response> {
        if !matches!(problem.status, 429 | 503) {
            return None;
        }
        let framing = EventFraming::ServerSent;
        let reason = Some(problem.detail.clone());
        // Without an id, so that the browser keeps its last one.
        let event = match self {
            Self::Watch(position) => {
                let kind = WatchEventKind::End;
                framing.encode(None, &WatchEvent { kind, reason, position, ..WatchEvent::default() })
            }
            Self::Subscription => {
                let kind = ChannelEventKind::End;
                framing.encode(None, &ChannelEvent { kind, reason, ..ChannelEvent::default() })
            }
            Self::Election => framing.encode(None, &ObserveEvent { kind: ObserveEventKind::End, leader: None, reason }),
        };
        Some(framing.stream_response(event.into()))
    }
}

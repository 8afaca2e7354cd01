//! `POST /v1/publish` and `GET /v1/subscribe`: Pub/Sub, on the same channels as Redis clients.
//!
//! Subscribers share a message's bytes and encode it one chunk at a time, so a large message is not
//! copied per subscriber.

use std::sync::Arc;

use axum::extract::Request;
use axum::http::StatusCode;
use bytes::Bytes;
use steadfast_client::api::channel::{ChannelEvent, ChannelEventKind, PublishAnswer};
use steadfast_client::api::key::to_key64;
use steadfast_client::api::ops::text_or_base64;
use steadfast_client::api::problem::Problem;
use steadfast_codec::limits;
use steadfast_service::Node;
use steadfast_service::events::pubsub::{Delivery, PublishError, Subscriber, SubscriptionKind, SubscriptionLimitError};
use steadfast_service::modifiers::WriteModifiers;
use steadfast_state::commands::glob::literal_prefix;
use steadfast_state::entry::access::UserRights;
use steadfast_state::permissions::{AccessDenied, CommandPermission};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use super::stream::{AdmittedEventStream, EventFraming, HttpEventStreamProducer};
use crate::http::app::{HttpConnectionContext, HttpSharedState};
use crate::http::modifiers::parse_idempotency_key;
use crate::http::problem::{ErrorCode, RequestKind, no_cluster, request_error_to_problem};
use crate::http::query::{QueryParam, QueryParams};
use crate::http::response::{HttpHandlerResult, json_response};
use crate::http::{auth, body};

pub(in crate::http) async fn handle_publish(
    app: &HttpSharedState,
    _: &HttpConnectionContext,
    request: Request,
) -> HttpHandlerResult {
    let (head, body) = request.into_parts();
    auth::check_origin(&head.headers)?;
    let query = QueryParams::parse(&head.uri, &[QueryParam::Channel, QueryParam::Timeout])?;
    let deadline = Instant::now() + query.timeout(limits::WRITE_TIMEOUT_DEFAULT)?;
    let refuse = |detail| ErrorCode::BadParameter.with_hint(detail, "POST /v1/publish?channel=news");
    let channel = query.get(QueryParam::Channel).ok_or_else(|| refuse("no channel given".into()))?;
    body::reject_content_encoding(&head.headers)?;
    app.node.cluster_id().ok_or_else(no_cluster)?;
    let idempotency_key = parse_idempotency_key(&head.headers, None)?;
    let message = body::read_value(body, &app.node, deadline).await?.into_bytes();
    check_channel_access(&app.node, &CommandPermission::PUBLISH, channel.as_bytes())?;
    // A name that is too long is refused below, also in a repeat.
    if idempotency_key.is_some() && channel.len() <= limits::CHANNEL_BYTES_MAX {
        let node = app.node.with_modifiers(WriteModifiers { idempotency_key, ..WriteModifiers::default() });
        let words = [Bytes::copy_from_slice(channel.as_bytes()), message.clone()];
        let is_first = node.is_first_attempt(&words, None, deadline).await;
        if !is_first.map_err(|error| request_error_to_problem(&error, RequestKind::Write, &node.status().cluster()))? {
            return Ok(json_response(StatusCode::OK, &PublishAnswer { local_subscribers: 0 }));
        }
    }
    let published = app.node.events().publish(SubscriptionKind::Channel, channel.as_bytes(), &message).await;
    let local_subscribers = published.map_err(|error| match error {
        PublishError::Name(_) => refuse(error.to_string()),
        PublishError::Leaving => ErrorCode::OutcomeUnknown.with_hint(error.to_string(), "publish at another node"),
    })?;
    Ok(json_response(StatusCode::OK, &PublishAnswer { local_subscribers }))
}

pub(in crate::http) fn handle_subscribe(
    app: &HttpSharedState,
    caller: &HttpConnectionContext,
    request: &Request,
) -> HttpHandlerResult {
    let query = QueryParams::parse(request.uri(), &[QueryParam::Channels, QueryParam::Patterns])?;
    let stream = AdmittedEventStream::admit(request.headers(), &caller.draining)?;
    let subscription = HttpSubscription::open(&app.node, &query, stream.framing)?;
    Ok(stream.respond(subscription.encode_notice(ChannelEventKind::Subscribed, None), subscription))
}

fn check_channel_access(node: &Node, permission: &CommandPermission, channel: &[u8]) -> Result<(), Box<Problem>> {
    node.authorize(|rights| rights.check_access(permission, [channel]))
        .map(drop)
        .map_err(|denied| ErrorCode::Forbidden.with_detail(denied.to_string()))
}

struct HttpSubscription {
    /// Acts for the client: each message is checked against the rights that it has by then.
    node: Node,
    subscriber: Subscriber,
    /// Notified when the subscriber is too far behind.
    dropped: Arc<Notify>,
    framing: EventFraming,
    unsent: Option<PubSubMessageRemainder>,
}

/// The unsent rest of a pub/sub message whose event in the HTTP stream has begun.
struct PubSubMessageRemainder {
    bytes: Bytes,
    is_text: bool,
}

impl HttpSubscription {
    fn open(node: &Node, query: &QueryParams<'_>, framing: EventFraming) -> Result<Self, Box<Problem>> {
        let refuse =
            |detail| ErrorCode::BadParameter.with_hint(detail, "GET /v1/subscribe?channel=news&pattern=chat.*");
        if query.get(QueryParam::Channels).or(query.get(QueryParam::Patterns)).is_none() {
            return Err(refuse("no channel or pattern given".to_owned()));
        }
        node.cluster_id().ok_or_else(no_cluster)?;
        for channel in query.get_all(QueryParam::Channels) {
            check_channel_access(node, &CommandPermission::SUBSCRIBE, channel.as_bytes())?;
        }
        for pattern in query.get_all(QueryParam::Patterns) {
            let permission = CommandPermission { name: "PSUBSCRIBE", ..CommandPermission::SUBSCRIBE };
            check_channel_access(node, &permission, literal_prefix(pattern.as_bytes()))?;
        }
        let dropped = Arc::new(Notify::new());
        let notify = Arc::clone(&dropped);
        node.events().skip_earlier_notifications();
        let mut subscriber = node.events().new_subscriber(move || notify.notify_one());
        for (name, interest) in
            [(QueryParam::Channels, SubscriptionKind::Channel), (QueryParam::Patterns, SubscriptionKind::Pattern)]
        {
            let names = || query.get_all(name).map(str::as_bytes);
            subscriber.check_limits(interest, names()).map_err(|error| match error {
                SubscriptionLimitError::Name(_)
                | SubscriptionLimitError::PerSubscriber
                | SubscriptionLimitError::PatternsPerSubscriber => refuse(error.to_string()),
                SubscriptionLimitError::PerNode => {
                    let hint = "subscribe on another node";
                    ErrorCode::Overloaded.with_hint(error.to_string(), hint)
                }
            })?;
            names().for_each(|name| subscriber.subscribe(interest, name));
        }
        Ok(Self { node: node.clone(), subscriber, dropped, framing, unsent: None })
    }

    /// Returns the client's rights, if they still allow the subscription.
    fn reauthorize_subscriptions(&mut self) -> Result<Option<UserRights>, AccessDenied> {
        let rights = self.node.caller_rights_if_restricted()?;
        self.subscriber.reauthorize(rights.as_ref())?;
        Ok(rights)
    }

    fn encode_notice(&self, kind: ChannelEventKind, reason: Option<String>) -> Vec<u8> {
        self.framing.encode(None, &ChannelEvent { kind, reason, ..ChannelEvent::default() })
    }

    /// Takes the next message and writes its event up to the payload's opening quote. All messages pass through this
    /// function.
    fn dequeue_and_encode_event_head(&mut self, out: &mut Vec<u8>) -> Option<PubSubMessageRemainder> {
        let rights = self.reauthorize_subscriptions().ok()?;
        let Delivery { message, pattern } = loop {
            let next = self.subscriber.take_messages(1).first()?;
            if rights.as_ref().is_none_or(|it| it.may_receive(&next.message.channel, &next.message.payload)) {
                break next;
            }
        };
        let (channel, channel64) = text_or_base64(&message.channel);
        let pattern = pattern.as_ref().map(|it| String::from_utf8_lossy(it).into_owned());
        let event = ChannelEvent { channel, channel64, pattern, ..ChannelEvent::default() };
        let object = serde_json::to_vec(&event).expect("an event has only strings");
        let is_text = str::from_utf8(&message.payload).is_ok();
        out.extend_from_slice(self.framing.delimiters().0);
        out.extend_from_slice(object.strip_suffix(b"}").expect("it is an object"));
        out.extend_from_slice(if is_text { b",\"message\":\"" } else { b",\"message64\":\"" });
        Some(PubSubMessageRemainder { bytes: message.payload.clone(), is_text })
    }

    /// Encodes a chunk of the messages that wait. It is empty if none does.
    fn encode_queued(&mut self) -> Vec<u8> {
        let mut chunk = Vec::new();
        while chunk.len() < limits::EVENT_CHUNK_BYTES
            && let Some(mut payload) = self.unsent.take().or_else(|| self.dequeue_and_encode_event_head(&mut chunk))
        {
            payload.encode_chunk(&mut chunk);
            if payload.bytes.is_empty() {
                chunk.extend_from_slice(b"\"}");
                chunk.extend_from_slice(self.framing.delimiters().1);
            } else {
                self.unsent = Some(payload);
            }
        }
        chunk
    }
}

impl PubSubMessageRemainder {
    /// Moves a piece of the payload into a JSON string: whole characters, or whole groups of three bytes for base64.
    fn encode_chunk(&mut self, out: &mut Vec<u8>) {
        let mut piece = &self.bytes[..self.bytes.len().min(limits::EVENT_CHUNK_BYTES / 4 * 3)];
        if self.is_text {
            let text = piece.utf8_chunks().next().map_or("", |chunk| chunk.valid());
            let quoted = serde_json::to_vec(text).expect("text becomes JSON");
            out.extend_from_slice(&quoted[1..quoted.len() - 1]);
            piece = text.as_bytes();
        } else {
            out.extend_from_slice(to_key64(piece).as_bytes());
        }
        self.bytes = self.bytes.slice(piece.len()..);
    }
}

impl HttpEventStreamProducer for HttpSubscription {
    async fn next_chunk(&mut self) -> Result<Vec<u8>, String> {
        loop {
            let chunk = self.encode_queued();
            if !chunk.is_empty() {
                return Ok(chunk);
            }
            self.reauthorize_subscriptions().map_err(|denied| denied.to_string())?;
            tokio::select! {
                biased;
                () = self.dropped.notified() => {
                    return Err("the client read too slowly and lost messages; subscribe again".into());
                }
                () = self.subscriber.messages_ready() => {}
                () = sleep(limits::SUBSCRIBER_PING_INTERVAL) => {
                    return Ok(self.encode_notice(ChannelEventKind::Ping, None));
                }
            }
        }
    }

    fn is_between_events(&self) -> bool {
        self.unsent.is_none()
    }

    fn final_chunk(self, reason: String) -> Vec<u8> {
        self.encode_notice(ChannelEventKind::End, Some(reason))
    }
}

#[cfg(test)]
mod tests {
    use axum::http::{HeaderMap, Uri};
    use http_body_util::BodyExt;
    use steadfast_state::entry::access::RolePermissions;
    use tokio::sync::watch;

    use super::*;
    use crate::access::edit::AclChange;
    use crate::access::tests::change_acl;
    use crate::http::fixture::run_test_on_in_memory_http;
    use crate::listener::{DrainSignal, ShutdownPhase};
    use crate::resp::tests::with_node;

    fn open_subscription(node: &Node) -> HttpSubscription {
        let uri = Uri::from_static("/?channel=news");
        let query = QueryParams::parse(&uri, &[QueryParam::Channels]).unwrap();
        HttpSubscription::open(node, &query, EventFraming::Ndjson).unwrap()
    }

    #[test]
    fn subscription_finishes_a_large_message_before_it_ends() {
        with_node(1, async |node| {
            for message in [vec![], "\u{20ac}\n\"\u{e9}".repeat(20_000).into_bytes(), vec![255; 100_001]] {
                let phase = watch::Sender::default();
                let draining = DrainSignal::new(phase.subscribe(), None);
                let stream = AdmittedEventStream::admit(&HeaderMap::new(), &draining).unwrap();
                let mut body = stream.respond(Vec::new(), open_subscription(&node)).into_body();
                node.events().publish(SubscriptionKind::Channel, b"news", &message).await.unwrap();
                let mut all = Vec::new();
                while let Some(frame) = body.frame().await {
                    let chunk = frame.unwrap().into_data().unwrap();
                    assert!(chunk.len() < 3 * limits::EVENT_CHUNK_BYTES);
                    all.extend_from_slice(&chunk);
                    if !all.is_empty() {
                        phase.send_replace(ShutdownPhase::Draining);
                    }
                }
                let mut lines = str::from_utf8(&all).unwrap().lines();
                let mut next = || serde_json::from_str::<ChannelEvent>(lines.next().unwrap());
                let (first, last) = (next().unwrap(), next().unwrap());
                assert!((first.message, first.message64) == text_or_base64(&message));
                assert_eq!(last.kind, ChannelEventKind::End);
            }
        });
    }

    #[test]
    fn subscription_that_is_not_read_ends_with_a_reason() {
        with_node(1, async |node| {
            let mut subscription = open_subscription(&node);
            assert_eq!(subscription.next_chunk().await.unwrap(), b"{\"type\":\"ping\"}\n");
            let message = vec![7; limits::VALUE_BYTES_MAX];
            for _ in 0..=limits::UNREAD_BYTES_MAX / message.len() {
                node.events().publish(SubscriptionKind::Channel, b"news", &message).await.unwrap();
            }
            assert!(subscription.next_chunk().await.unwrap_err().contains("too slowly"));
        });
    }

    #[test]
    fn a_message_with_an_idempotency_key_is_published_once() {
        run_test_on_in_memory_http(2, async |connection| {
            let _stream = connection.send_request(Some("admin"), "GET /v1/subscribe?channel=a", "").await;
            for (key, message, count) in [("job", "x", 1), ("job", "x", 0), ("job", "y", 1), ("next", "x", 1)] {
                let line = format!("POST /v1/publish?channel=a {key}");
                let answer = connection.request_text("admin", &line, message).await;
                assert_eq!(answer.trim(), format!(r#"{{"local_subscribers":{count}}}"#), "{key} {message}");
            }
        });
    }

    #[test]
    fn subscription_ends_when_its_user_loses_the_command() {
        run_test_on_in_memory_http(1, async |connection| {
            let stream = connection.send_request(Some("writer"), "GET /v1/subscribe?channel=app:a", "").await;
            let (channels, commands) = (vec!["app:".to_owned()], vec!["+publish".to_owned()]);
            let less =
                AclChange::SetRole("writer", RolePermissions { channels, commands, ..RolePermissions::default() });
            change_acl(&connection.app.authenticator, &connection.app.node, &less).await.unwrap();
            connection.request_text("admin", "POST /v1/publish?channel=app:a", "secret").await;
            let mut body = stream.into_body();
            for expected in ["subscribed", "end"] {
                let chunk = body.frame().await.unwrap().unwrap().into_data().unwrap();
                let event: serde_json::Value = serde_json::from_slice(&chunk).unwrap();
                assert_eq!(event["type"], expected);
            }
        });
    }
}

//! `POST /v1/publish` and `GET /v1/subscribe`: messages that are delivered at most once.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A message was published.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct PublishAnswer {
    /// Matching subscriptions on this node. Other nodes are not counted.
    pub local_subscribers: usize,
}

/// One event of a subscription.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct ChannelEvent {
    /// What happened.
    #[serde(rename = "type")]
    pub kind: ChannelEventKind,
    /// The channel of a message, if it is UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub channel: Option<String>,
    /// The channel in base64url, if it is not UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub channel64: Option<String>,
    /// The pattern that matched, unless the channel was subscribed to by name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pattern: Option<String>,
    /// The message, if it is UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// The message in base64url, if it is not UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message64: Option<String>,
    /// Why the stream ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// The type of an event.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum ChannelEventKind {
    /// The subscription is in effect.
    Subscribed,
    /// A message was published.
    #[default]
    Message,
    /// Nothing was published, and the connection is alive.
    Ping,
    /// This node ends the stream. Messages are lost until the client subscribes again.
    End,
}

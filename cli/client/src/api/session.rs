//! Sessions, locks, elections and sequential keys. Ids and fencing tokens are below 2^53, so they are plain numbers.

use std::fmt;
use std::str::FromStr;

use percent_encoding::utf8_percent_encode;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::key::{PATH_ESCAPE_SET, percent_decode};
use super::number::Exact;
use super::schema::DURATION;

/// Where sessions are opened and listed.
pub const SESSIONS_PATH: &str = "/v1/sessions";
/// The route of locks. A lock's name is appended to it.
pub const LOCKS_PATH: &str = "/v1/locks";
/// How many sessions can hold a shared lock at once. No lock allows more.
pub const SHARED_PERMITS: u16 = 1_000;

/// A session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct SessionView {
    /// Its id.
    pub id: u64,
    /// How long it lasts after each keep-alive, in milliseconds.
    pub ttl_ms: u64,
    /// How long it lasts at least from now, in milliseconds.
    pub expires_in_ms: u64,
    /// The user that opened it, if one was logged in.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub user: String,
    /// Up to 100 of the locks that it holds or waits for. Only when one session is inspected.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub locks: Vec<String>,
    /// The same for its ephemeral keys, with invalid UTF-8 replaced. One that is gone stays listed for seconds.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub keys: Vec<String>,
}

/// The optional body of `POST /v1/sessions`. Give the TTL once: in one of these fields, or in the query.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SessionRequest {
    /// The TTL, such as `60s`.
    #[schemars(regex(pattern = DURATION))]
    pub ttl: Option<String>,
    /// The TTL in milliseconds.
    pub ttl_ms: Option<Exact<u64>>,
}

/// A sequential key that was stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct SequentialKey {
    /// The prefix and 16 digits, if that is UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Otherwise, the same in base64.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key64: Option<String>,
    /// Its version.
    pub revision: Exact<u64>,
}

/// An event of an election's stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct ObserveEvent {
    /// What it says.
    #[serde(rename = "type")]
    pub kind: ObserveEventKind,
    /// The new leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader: Option<ClaimView>,
    /// Why the stream ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// What an [`ObserveEvent`] says.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ObserveEventKind {
    /// There is a new leader, or the leader has a new value.
    Leader,
    /// There is no leader.
    Vacant,
    /// Nothing has changed.
    Progress,
    /// The stream ends. Open another, at any node.
    End,
}

/// A page of sessions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct SessionsView {
    /// Up to 100, by id. Ask for those after the last one until there are none.
    pub sessions: Vec<SessionView>,
}

/// A lock that was granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct LockGrant {
    /// The fencing token: greater than that of any earlier grant.
    pub fence: u64,
}

/// A lock's holders and its queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct LockView {
    /// Up to 100 of the sessions that hold it, oldest first.
    pub holders: Vec<ClaimView>,
    /// The next 100 that will get it.
    pub waiters: Vec<ClaimView>,
    /// How many hold it.
    pub holder_count: u64,
    /// How many wait.
    pub waiter_count: u64,
}

/// A page of the locks that are held.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct LocksView {
    /// Up to 100, by name. Ask for those after the last one until there are none.
    pub locks: Vec<ListedLock>,
}

/// A lock that is held.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct ListedLock {
    /// Its name.
    pub name: String,
    /// How many hold it.
    pub holder_count: u64,
    /// How many wait.
    pub waiter_count: u64,
}

/// A session that holds a lock or waits for it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct ClaimView {
    /// The session.
    pub session: u64,
    /// A holder's fencing token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fence: Option<u64>,
    /// How many may hold the lock with it, itself included.
    pub permits: u16,
    /// What it gave when it asked for the lock, such as a leader's address.
    pub value: String,
}

impl LockView {
    /// Returns the fencing token of the lock's first holder, or 0.
    pub fn first_fence(&self) -> u64 {
        self.holders.first().and_then(|holder| holder.fence).unwrap_or(0)
    }

    /// Returns the value of the lock's first holder, or nothing.
    pub fn first_value(&self) -> &str {
        self.holders.first().map_or("", |holder| &holder.value)
    }
}

/// A grant of a lock that writes can depend on. As text it is `NAME=TOKEN`, with the name percent-encoded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fence {
    /// The name of the lock.
    pub lock: String,
    /// The fencing token.
    pub token: u64,
}

/// The most grants that a write names besides its fence.
pub const OUTER_FENCES_MAX: usize = 16;

impl Fence {
    /// Returns fences as one text, with commas between them.
    pub fn join(fences: &[Self]) -> String {
        fences.iter().map(Self::to_string).collect::<Vec<_>>().join(",")
    }

    /// Reads what [`Self::join`] returns for one fence or more.
    pub fn split(text: &str) -> Result<Vec<Self>, InvalidFence> {
        text.split(',').map(|fence| fence.trim().parse()).collect()
    }
}

/// A text is no [`Fence`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a fence is NAME=TOKEN: the name of a lock, and the number that it was granted with")]
pub struct InvalidFence;

impl FromStr for Fence {
    type Err = InvalidFence;

    fn from_str(text: &str) -> Result<Self, InvalidFence> {
        let (lock, token) = text.rsplit_once('=').ok_or(InvalidFence)?;
        let lock = percent_decode(lock).and_then(|lock| String::from_utf8(lock.into_owned()).ok());
        let lock = lock.filter(|lock| !lock.is_empty()).ok_or(InvalidFence)?;
        Ok(Self { lock, token: token.parse().or(Err(InvalidFence))? })
    }
}

impl fmt::Display for Fence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", utf8_percent_encode(&self.lock, PATH_ESCAPE_SET), self.token)
    }
}

/// Returns the path of a lock. Its slashes are escaped, so that no proxy merges them.
pub fn lock_path(name: &str) -> String {
    format!("{LOCKS_PATH}/{}", utf8_percent_encode(name, PATH_ESCAPE_SET).to_string().replace('/', "%2F"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fence_text_carries_any_name_as_a_header_value() {
        for (lock, text) in [("jobs/nightly", "jobs/nightly=7"), ("a=b \u{e9}\r\n%", "a%3Db%20%C3%A9%0D%0A%25=7")] {
            let fence = Fence { lock: lock.to_owned(), token: 7 };
            assert_eq!((fence.to_string().as_str(), text.parse()), (text, Ok(fence)));
        }
        for text in ["", "7", "=7", "a=", "a=-1", "a=7x", "%ff=7", "%=7"] {
            assert_eq!(text.parse::<Fence>(), Err(InvalidFence), "{text}");
        }
    }
}

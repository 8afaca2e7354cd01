//! Why a command failed.
//!
//! Code decides by the [`FailureKind`]; the message is for people. A reply carries both as one text, a Redis error,
//! which [`Failure::parse`] takes apart again. Only our own errors are parsed, and only their beginnings count: what a
//! script raises keeps the kind [`FailureKind::Raised`], whatever it says.

use std::borrow::Cow;
use std::fmt;

use bytes::Bytes;
use steadfast_codec::types::{KeyError, Slot, ValueTooLong};
use steadfast_codec::{ByteSink, ByteSource, Decode, DecodeError, Encode, layout};

macro_rules! kinds {
    ($($(#[$doc:meta])* $kind:ident = $prefix:literal,)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum FailureKind {
            $($(#[$doc])* $kind,)*
        }

        /// Each kind's prefix, in the order of the variants. A text has the first kind whose prefix it starts with.
        const PREFIXES: &[(FailureKind, &str)] = &[$((FailureKind::$kind, $prefix),)*];
    };
}

kinds! {
    /// A failure that only its message tells from others.
    Generic = "ERR ",
    /// The key holds another type.
    WrongType = "WRONGTYPE ",
    /// A stream or its consumer group is missing.
    NoGroup = "NOGROUP ",
    /// The user lacks a permission.
    NoPermission = "NOPERM ",
    /// The keys are in several slots.
    CrossSlot = "CROSSSLOT ",
    /// Memory or a quota is used up. It is a limit: Redis decides that before a transaction or script writes.
    OutOfMemory = "OOM command not allowed: ",
    /// A limit undid the whole transaction.
    RolledBack = "EXECABORT Transaction discarded, nothing was changed: ",
    /// The transaction did not run.
    Discarded = "EXECABORT ",
    /// The write may or may not have been applied. No other kind leaves that open.
    OutcomeUnknown = "UNKNOWN ",
    /// The shard cannot serve the request now.
    TryAgain = "TRYAGAIN ",
    /// The shard has no leader, or there is no cluster.
    ClusterDown = "CLUSTERDOWN ",
    /// The node is not ready yet.
    Loading = "LOADING ",
    /// The message begins with its own code, which only clients act on, such as `NOSCRIPT`.
    Custom = "",

    // No prefix is parsed as one of these.

    /// There are too few arguments, or too many.
    WrongArity = "ERR ",
    /// An argument that Redis rejects too, but not before the command runs.
    InvalidArgument = "ERR ",
    /// A limit that Redis does not have.
    Limit = "ERR ",
    /// The limit on the items that one command visits.
    TooManyVisits = "ERR ",
    /// The limit on the time of one script.
    ScriptTimeout = "ERR ",
    /// The limit on the time of the earlier scripts of the same log entry or commit.
    Busy = "BUSY ",
    /// A script needs more than a brief run. Clients never see it.
    Slow = "SLOW ",

    // Release 0.3 does not know these: see `Failure::for_release`.

    /// The limit on the size of a reply, which is higher for a read in pages, or a write that has waited for its turn.
    ReplyTooLarge = "ERR ",
    /// A script has raised the error. The message is the error's whole text.
    Raised = "",
    /// A script needs keys of other shards. Clients never see it.
    OtherShards = "CROSSSLOT ",
    /// A script needs keys that a commit across shards has locked. Clients never see it.
    Locked = "LOCKED ",
}

impl FailureKind {
    /// Returns what precedes the message in the text of a failure of this kind.
    pub fn prefix(self) -> &'static str {
        PREFIXES[self as usize].1
    }

    /// Whether the kind is a limit, which undoes the whole transaction or script.
    ///
    /// Redis lets a transaction go on after an error, and a script catch one. Programs expect that of their own
    /// mistakes, but not of commands that work in Redis: `LRANGE` and `DEL` in one transaction must not delete what was
    /// not returned.
    pub(crate) fn is_limit(self) -> bool {
        use FailureKind::{Busy, Limit, OutOfMemory, ReplyTooLarge, ScriptTimeout, TooManyVisits};
        matches!(self, Limit | ReplyTooLarge | TooManyVisits | ScriptTimeout | Busy | OutOfMemory)
    }
}

/// Why a command failed. A bare message converts into a [`FailureKind::Generic`] one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    kind: FailureKind,
    message: FailureMessage,
}

/// The rare variant is boxed, so that it makes no reply larger.
#[derive(Clone, Debug, PartialEq, Eq)]
enum FailureMessage {
    Plain(Cow<'static, str>),
    WithNeed(Box<QuotaRefusal>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct QuotaRefusal {
    message: String,
    namespace: String,
    need: QuotaNeed,
}

/// The share of a quota with which a shard would have taken a refused write, after the earlier writes of its request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QuotaNeed {
    /// A slot of that shard.
    pub slot: Slot,
    pub share_bytes: u64,
}

layout!(struct QuotaNeed { slot, share_bytes });

impl Failure {
    /// `message` excludes the kind's prefix.
    pub fn new(kind: FailureKind, message: impl Into<Cow<'static, str>>) -> Self {
        Self { kind, message: FailureMessage::Plain(message.into()) }
    }

    /// Makes a failure that can be a constant. `message` excludes the kind's prefix.
    pub const fn from_static(kind: FailureKind, message: &'static str) -> Self {
        Self { kind, message: FailureMessage::Plain(Cow::Borrowed(message)) }
    }

    /// Makes a [`FailureKind::InvalidArgument`].
    pub(crate) const fn invalid_argument(message: &'static str) -> Self {
        Self::from_static(FailureKind::InvalidArgument, message)
    }

    /// Makes a [`FailureKind::Limit`].
    pub fn limit_exceeded(message: impl Into<Cow<'static, str>>) -> Self {
        Self::new(FailureKind::Limit, message)
    }

    pub const fn custom(code_and_message: &'static str) -> Self {
        Self::from_static(FailureKind::Custom, code_and_message)
    }

    /// Makes a [`FailureKind::ReplyTooLarge`] that says what to do `instead`.
    pub fn reply_too_large(instead: &str) -> Self {
        Self::new(FailureKind::ReplyTooLarge, format!("the answer would be too large; {instead}"))
    }

    /// Gives a kind to one of our own errors by the code that it begins with. It displays as the same text.
    pub fn parse(text: &str) -> Self {
        let split = |(kind, prefix): &(FailureKind, &str)| Some((*kind, text.strip_prefix(prefix)?));
        let (kind, message) = PREFIXES.iter().find_map(split).expect("one prefix is empty");
        Self::new(kind, message.to_owned())
    }

    /// Restores the kind of a failure for an exceeded limit that has travelled as text. No message of ours begins with
    /// a user's words.
    pub(crate) fn with_kind_of_limit(self) -> Self {
        const BEGINNINGS: [(&str, FailureKind); 5] = [
            ("the answer would be too large", FailureKind::ReplyTooLarge),
            ("the answers are too large together", FailureKind::ReplyTooLarge),
            ("the values are too large together", FailureKind::ReplyTooLarge),
            ("the answer of the script is too large", FailureKind::ReplyTooLarge),
            ("this command would look at too many items at once", FailureKind::TooManyVisits),
        ];
        let is_plain = matches!(self.kind, FailureKind::Generic | FailureKind::Limit);
        let limit = BEGINNINGS.into_iter().find(|(beginning, _)| is_plain && self.message().starts_with(beginning));
        Self { kind: limit.map_or(self.kind, |(_, kind)| kind), ..self }
    }

    pub fn kind(&self) -> FailureKind {
        self.kind
    }

    /// Returns the failure's text without the kind's prefix.
    pub fn message(&self) -> &str {
        match &self.message {
            FailureMessage::Plain(message) => message,
            FailureMessage::WithNeed(refusal) => &refusal.message,
        }
    }

    /// Returns the name of the namespace whose quota has refused, and what a loan would have to grant. No text has
    /// these, so neither a script nor a parsed failure can name any.
    pub fn quota_need(&self) -> Option<(&str, QuotaNeed)> {
        let FailureMessage::WithNeed(refusal) = &self.message else { return None };
        Some((refusal.namespace.as_str(), refusal.need))
    }

    pub(crate) fn with_quota_need(self, namespace: String, need: QuotaNeed) -> Self {
        let refusal = QuotaRefusal { message: self.message().to_owned(), namespace, need };
        Self { kind: self.kind, message: FailureMessage::WithNeed(Box::new(refusal)) }
    }

    /// Returns the length of the failure's text, prefix included.
    pub(crate) fn text_len(&self) -> usize {
        self.kind.prefix().len() + self.message().len()
    }

    /// Returns the failure with `more` appended to its message.
    pub fn with_suffix(mut self, more: &str) -> Self {
        match &mut self.message {
            FailureMessage::Plain(message) => message.to_mut().push_str(more),
            FailureMessage::WithNeed(refusal) => refusal.message.push_str(more),
        }
        self
    }

    /// Returns the `EXECABORT` error of the transaction that is undone because it exceeded a limit with this failure.
    pub fn to_execabort_error(&self) -> Self {
        let is_plain = self.kind.prefix() == FailureKind::Generic.prefix();
        let cause = if is_plain { self.message().to_owned() } else { self.to_string() };
        Self::new(FailureKind::RolledBack, cause)
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.kind.prefix(), self.message())
    }
}

impl std::error::Error for Failure {}

/// Precedes a namespace's name, its need and their failure, in the place of a kind. Since 0.6.
const NEED_TAG: u8 = u8::MAX;

/// Encodes a failure with the number of its exact kind. Kinds are therefore only ever appended.
impl Encode for Failure {
    fn put(&self, out: &mut impl ByteSink) {
        if let FailureMessage::WithNeed(refusal) = &self.message {
            (NEED_TAG, &refusal.namespace, refusal.need).put(out);
        }
        (self.kind as u8).put(out);
        out.put_bytes32(self.message().as_bytes());
    }
}

impl Decode for Failure {
    fn get(input: &mut impl ByteSource) -> Result<Self, DecodeError> {
        let has_need = input.remaining_bytes().starts_with(&[NEED_TAG]);
        let need = if has_need { Some(input.read::<(u8, String, QuotaNeed)>()?) } else { None };
        let (tag, message): (u8, Bytes) = input.read()?;
        let (kind, _) = PREFIXES.get(usize::from(tag)).ok_or(DecodeError::UnknownTag { what: "failure", tag })?;
        let failure = Self::new(*kind, String::from_utf8_lossy(&message).into_owned());
        Ok(match need {
            Some((_, namespace, need)) => failure.with_quota_need(namespace, need),
            None => failure,
        })
    }
}

impl From<&'static str> for Failure {
    fn from(message: &'static str) -> Self {
        Self::new(FailureKind::Generic, message)
    }
}

impl From<String> for Failure {
    fn from(message: String) -> Self {
        Self::new(FailureKind::Generic, message)
    }
}

impl From<KeyError> for Failure {
    fn from(error: KeyError) -> Self {
        Self::limit_exceeded(error.to_string())
    }
}

impl From<ValueTooLong> for Failure {
    fn from(error: ValueTooLong) -> Self {
        Self::limit_exceeded(error.to_string())
    }
}

pub const WRONG_TYPE: Failure =
    Failure::from_static(FailureKind::WrongType, "Operation against a key holding the wrong kind of value");

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_text_round_trips_through_parse_and_display() {
        let known = PREFIXES.iter().map(|(_, prefix)| format!("{prefix}why"));
        for text in known.chain(["", "ERR", "MY own", "OOM other"].map(str::to_owned)) {
            let failure = Failure::parse(&text);
            assert_eq!((failure.text_len(), failure.to_string()), (text.len(), text));
        }
    }

    #[test]
    fn failure_kinds_used_by_peers_round_trip_as_text() {
        let shared = PREFIXES.iter().take_while(|(kind, _)| *kind != FailureKind::Custom);
        for (kind, _) in shared {
            let failure = Failure::new(*kind, "why");
            assert_eq!(Failure::parse(&failure.to_string()), failure);
        }
        assert_eq!(Failure::parse("SLOW down").kind(), FailureKind::Custom);
    }

    #[test]
    fn a_need_is_encoded_before_its_failure_and_is_in_no_text() {
        let need = QuotaNeed { slot: Slot::new(7).unwrap(), share_bytes: 9 };
        let failure = Failure::new(FailureKind::OutOfMemory, "a").with_quota_need("n".into(), need).with_suffix("b");
        let golden = b"\xff\0\x01n\0\x07\0\0\0\0\0\0\0\x09\x05\0\0\0\x02ab";
        assert_eq!(failure.to_bytes(), golden[..]);
        assert_eq!(Failure::get(&mut &golden[..]), Ok(failure.clone()));
        assert_eq!(Failure::parse(&failure.to_string()), Failure::new(FailureKind::OutOfMemory, "ab"));
    }

    #[test]
    fn rolled_back_transaction_names_its_cause() {
        let start = "EXECABORT Transaction discarded, nothing was changed:";
        let full = Failure::new(FailureKind::OutOfMemory, "full");
        for (cause, end) in [(Failure::limit_exceeded("long"), "long"), (full, "OOM command not allowed: full")] {
            assert_eq!(cause.to_execabort_error().to_string(), format!("{start} {end}"));
        }
    }
}

//! What the check of a move from Redis has found.

use serde::Serialize;

use super::escape::escape_line;

/// One thing that was checked.
#[derive(Clone, Debug, Serialize)]
pub struct MoveFinding {
    topic: &'static str,
    verdict: MoveVerdict,
    /// What was found.
    pub what: String,
    /// What closes the gap, or ends the doubt.
    pub next: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum MoveVerdict {
    Ok,
    Gap,
    Risk,
    Unknown,
}

impl MoveFinding {
    /// Nothing is in the way.
    pub fn fine(topic: &'static str, what: impl Into<String>) -> Self {
        Self { topic, verdict: MoveVerdict::Ok, what: what.into(), next: None }
    }

    /// The move would fail, or the clients would miss something.
    pub fn gap(topic: &'static str, what: impl Into<String>, next: impl Into<String>) -> Self {
        Self { topic, verdict: MoveVerdict::Gap, what: what.into(), next: Some(next.into()) }
    }

    /// Some clients could lose something, and nothing shows whether these would.
    pub fn risk(topic: &'static str, what: impl Into<String>, next: impl Into<String>) -> Self {
        Self { verdict: MoveVerdict::Risk, ..Self::gap(topic, what, next) }
    }

    /// One side does not tell.
    pub fn unknown(topic: &'static str, what: impl Into<String>, next: impl Into<String>) -> Self {
        Self { verdict: MoveVerdict::Unknown, ..Self::gap(topic, what, next) }
    }

    /// Whether it was made by [`Self::gap`].
    pub fn is_gap(&self) -> bool {
        self.verdict == MoveVerdict::Gap
    }

    /// Returns the name by which a gap is accepted.
    pub fn topic(&self) -> &'static str {
        self.topic
    }

    /// Returns a gap or a risk as a warning of a command that goes on.
    pub fn as_warning(&self) -> Option<String> {
        let next = self.next.as_ref().filter(|_| self.is_gap() || self.verdict == MoveVerdict::Risk)?;
        Some(format!(
            "warning: {}: {}\n  next   {}",
            self.topic,
            escape_line(self.what.as_bytes()),
            escape_line(next.as_bytes())
        ))
    }
}

pub(super) fn describe_move(source: &str, findings: &[MoveFinding]) -> String {
    let line = |MoveFinding { topic, verdict, what, next }: &MoveFinding| {
        let verdict = match verdict {
            MoveVerdict::Ok => "ok",
            MoveVerdict::Gap => "GAP",
            MoveVerdict::Risk => "!",
            MoveVerdict::Unknown => "?",
        };
        let next = next.iter().map(|next| format!("\n{:>20}  {}", "next", escape_line(next.as_bytes())));
        format!("\n  {verdict:<3}  {topic:<13}  {}{}", escape_line(what.as_bytes()), String::from_iter(next))
    };
    let gaps = match findings.iter().filter(|it| it.is_gap()).count() {
        0 => "no gap".to_owned(),
        1 => "1 gap".to_owned(),
        count => format!("{count} gaps"),
    };
    format!("the move from {source} has {gaps}; nothing was changed{}", String::from_iter(findings.iter().map(line)))
}

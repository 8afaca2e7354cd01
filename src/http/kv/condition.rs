//! `If-Match` and `If-None-Match`.
//!
//! A write rejects a condition it does not understand, because ignoring it would write
//! unconditionally. A read follows RFC 9110, section 13.1, because caches send lists, weak tags and
//! foreign tags, which match nothing here.

use axum::http::header::{HeaderName, IF_MATCH, IF_NONE_MATCH};
use axum::http::{HeaderMap, HeaderValue};
use steadfast_cli::api::problem::Problem;
use steadfast_codec::types::Revision;
use steadfast_state::entry::request::Predicate;

use crate::http::problem::ErrorCode;

/// The ETag in a write's condition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Tag {
    /// `*`: any version.
    Any,
    /// `"7"`: this one.
    Is(Revision),
}

/// The ETags in a read's condition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Tags {
    /// `*`: any version.
    Any,
    /// Those of the listed tags that are ours.
    Of(Vec<Revision>),
}

/// The conditions of a read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Versions {
    /// `If-Match`.
    pub(super) wanted: Option<Tags>,
    /// `If-None-Match`.
    pub(super) known: Option<Tags>,
}

/// Returns what must hold for a key that is stored.
pub(super) fn of_put(headers: &HeaderMap) -> Result<Option<Predicate>, Box<Problem>> {
    let only = "a write accepts only If-None-Match: *, meaning that the key must not exist";
    let both = "If-Match and If-None-Match contradict each other";
    match (tag(headers, &IF_MATCH)?, tag(headers, &IF_NONE_MATCH)?) {
        (None, None) => Ok(None),
        (Some(tag), None) => Ok(Some(tag.present())),
        (None, Some(Tag::Any)) => Ok(Some(Predicate::Absent)),
        (None, Some(Tag::Is(_))) => {
            Err(refuse(only, "send If-None-Match: *, or an ETag in If-Match"))
        }
        (Some(_), Some(_)) => Err(refuse(both, "send one of them")),
    }
}

/// Returns what must hold for a key that is removed.
pub(super) fn of_delete(headers: &HeaderMap) -> Result<Option<Predicate>, Box<Problem>> {
    if headers.contains_key(IF_NONE_MATCH) {
        let detail = "If-None-Match applies to GET and PUT, not DELETE";
        return Err(refuse(detail, "omit it, or send an ETag in If-Match"));
    }
    Ok(tag(headers, &IF_MATCH)?.map(Tag::present))
}

/// Returns a read's conditions. curl sends `If-None-Match: ""` when it has no ETag yet.
pub(super) fn of_read(headers: &HeaderMap) -> Result<Versions, Box<Problem>> {
    let has_none = headers.get_all(IF_NONE_MATCH).iter().all(|tag| tag == "\"\"");
    Ok(Versions {
        wanted: tags(headers, &IF_MATCH, false)?,
        known: if has_none { None } else { tags(headers, &IF_NONE_MATCH, true)? },
    })
}

/// Reads one of the two headers of a read. Whether weak tags count is for the header to say.
fn tags(
    headers: &HeaderMap,
    name: &HeaderName,
    weak_count: bool,
) -> Result<Option<Tags>, Box<Problem>> {
    if !headers.contains_key(name) {
        return Ok(None);
    }
    let mut found = Vec::new();
    for value in headers.get_all(name) {
        if value.as_bytes().trim_ascii() == b"*" {
            return Ok(Some(Tags::Any));
        }
        if !push_tags(value.as_bytes(), weak_count, &mut found) {
            let value = value.as_bytes().escape_ascii();
            let detail = format!("{name}: {value} is neither * nor a list of ETags");
            return Err(refuse(&detail, "send ETags unchanged, with their quotes"));
        }
    }
    Ok(Some(Tags::Of(found)))
}

/// Adds those tags of a list that are ours. Returns whether it is a list of tags.
fn push_tags(mut list: &[u8], weak_count: bool, found: &mut Vec<Revision>) -> bool {
    loop {
        list = list.trim_ascii_start();
        let Some(&first) = list.first() else { return true };
        if first == b',' {
            list = &list[1..];
            continue;
        }
        let weak = list.strip_prefix(b"W/");
        let Some(tag) = weak.unwrap_or(list).strip_prefix(b"\"") else { return false };
        let Some(end) = tag.iter().position(|byte| *byte == b'"') else { return false };
        if weak_count || weak.is_none() {
            found.extend(revision(&tag[..end]));
        }
        list = tag[end + 1..].trim_ascii_start();
        if list.first().is_some_and(|next| *next != b',') {
            return false;
        }
    }
}

/// Reads one of the two headers of a write.
fn tag(headers: &HeaderMap, name: &HeaderName) -> Result<Option<Tag>, Box<Problem>> {
    let mut values = headers.get_all(name).iter();
    let Some(value) = values.next() else { return Ok(None) };
    match (parse(value), values.next()) {
        (Some(tag), None) => Ok(Some(tag)),
        (Some(_), Some(_)) => Err(refuse(&format!("{name} is given twice"), "send it once")),
        (None, _) => {
            let value = value.as_bytes().escape_ascii();
            let detail = format!("{name}: {value} is neither * nor a single ETag, such as \"7\"");
            Err(refuse(&detail, "send the ETag of an earlier response unchanged, with its quotes"))
        }
    }
}

/// Reads `*` or one ETag exactly as [`super::answer`] writes it.
fn parse(value: &HeaderValue) -> Option<Tag> {
    match value.as_bytes() {
        b"*" => Some(Tag::Any),
        [b'"', digits @ .., b'"'] => revision(digits).map(Tag::Is),
        _ => None,
    }
}

/// Parses the text between an ETag's quotes. It must be canonical: `07` matches nothing.
fn revision(digits: &[u8]) -> Option<Revision> {
    let canonical = digits == b"0" || !digits.starts_with(b"0");
    if !canonical || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    str::from_utf8(digits).ok()?.parse().ok().map(Revision)
}

impl Tag {
    fn present(self) -> Predicate {
        match self {
            Self::Any => Predicate::Present,
            Self::Is(revision) => Predicate::RevisionIs(revision),
        }
    }
}

impl Tags {
    /// Returns whether the tags match this revision.
    pub(super) fn name(&self, revision: Revision) -> bool {
        match self {
            Self::Any => true,
            Self::Of(tags) => tags.contains(&revision),
        }
    }
}

fn refuse(detail: &str, hint: &str) -> Box<Problem> {
    ErrorCode::BadCondition.with_hint(detail, hint)
}

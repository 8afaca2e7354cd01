//! `If-Match` and `If-None-Match`.
//!
//! A write rejects a condition it does not understand, because ignoring it would write
//! unconditionally. A read follows RFC 9110, section 13.1, because caches send lists, weak tags and
//! foreign tags, which match nothing here.

use axum::http::header::{HeaderName, IF_MATCH, IF_NONE_MATCH};
use axum::http::{HeaderMap, HeaderValue};
use steadfast_client::api::problem::Problem;
use steadfast_codec::types::Revision;
use steadfast_state::entry::request::Predicate;

use crate::http::problem::ErrorCode;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WritePreconditionEtag {
    /// `*`: any version.
    Any,
    /// `"7"`: exactly this revision.
    Is(Revision),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ReadEtags {
    /// `*`: any version.
    Any,
    /// The revisions of those listed tags that have the form of steadfast's ETags.
    OneOf(Vec<Revision>),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ReadPreconditions {
    pub(super) if_match: Option<ReadEtags>,
    pub(super) if_none_match: Option<ReadEtags>,
}

pub(super) fn parse_put_precondition(headers: &HeaderMap) -> Result<Option<Predicate>, Box<Problem>> {
    let only = "a write accepts only If-None-Match: *, meaning that the key must not exist";
    let both = "If-Match and If-None-Match contradict each other";
    match (parse_write_etag(headers, &IF_MATCH)?, parse_write_etag(headers, &IF_NONE_MATCH)?) {
        (None, None) => Ok(None),
        (Some(tag), None) => Ok(Some(tag.to_if_match_condition())),
        (None, Some(WritePreconditionEtag::Any)) => Ok(Some(Predicate::Absent)),
        (None, Some(WritePreconditionEtag::Is(_))) => {
            Err(bad_condition_error(only, "send If-None-Match: *, or an ETag in If-Match"))
        }
        (Some(_), Some(_)) => Err(bad_condition_error(both, "send one of them")),
    }
}

pub(super) fn parse_delete_precondition(headers: &HeaderMap) -> Result<Option<Predicate>, Box<Problem>> {
    if headers.contains_key(IF_NONE_MATCH) {
        let detail = "If-None-Match applies to GET and PUT, not DELETE";
        return Err(bad_condition_error(detail, "omit it, or send an ETag in If-Match"));
    }
    Ok(parse_write_etag(headers, &IF_MATCH)?.map(WritePreconditionEtag::to_if_match_condition))
}

/// Returns a read's conditions. curl sends `If-None-Match: ""` when it has no ETag yet.
pub(super) fn read_preconditions(headers: &HeaderMap) -> Result<ReadPreconditions, Box<Problem>> {
    let has_none = headers.get_all(IF_NONE_MATCH).iter().all(|tag| tag == "\"\"");
    Ok(ReadPreconditions {
        if_match: parse_read_etags(headers, &IF_MATCH, false)?,
        if_none_match: if has_none { None } else { parse_read_etags(headers, &IF_NONE_MATCH, true)? },
    })
}

/// Parses a read's `If-Match` or `If-None-Match`. `weak_count`: whether weak tags match.
fn parse_read_etags(
    headers: &HeaderMap,
    name: &HeaderName,
    weak_count: bool,
) -> Result<Option<ReadEtags>, Box<Problem>> {
    if !headers.contains_key(name) {
        return Ok(None);
    }
    let mut found = Vec::new();
    for value in headers.get_all(name) {
        if value.as_bytes().trim_ascii() == b"*" {
            return Ok(Some(ReadEtags::Any));
        }
        if !parse_etag_list(value.as_bytes(), weak_count, &mut found) {
            let value = value.as_bytes().escape_ascii();
            let detail = format!("{name}: {value} is neither * nor a list of ETags");
            return Err(bad_condition_error(&detail, "send ETags unchanged, with their quotes"));
        }
    }
    Ok(Some(ReadEtags::OneOf(found)))
}

/// Adds to `found` the tags in `list` that have the form of steadfast's ETags. Returns whether `list` is well-formed.
fn parse_etag_list(mut list: &[u8], weak_count: bool, found: &mut Vec<Revision>) -> bool {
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
            found.extend(parse_revision(&tag[..end]));
        }
        list = tag[end + 1..].trim_ascii_start();
        if list.first().is_some_and(|next| *next != b',') {
            return false;
        }
    }
}

/// Parses a write's `If-Match` or `If-None-Match`.
fn parse_write_etag(headers: &HeaderMap, name: &HeaderName) -> Result<Option<WritePreconditionEtag>, Box<Problem>> {
    let mut values = headers.get_all(name).iter();
    let Some(value) = values.next() else { return Ok(None) };
    match (parse_etag(value), values.next()) {
        (Some(tag), None) => Ok(Some(tag)),
        (Some(_), Some(_)) => Err(bad_condition_error(&format!("{name} is given twice"), "send it once")),
        (None, _) => {
            let value = value.as_bytes().escape_ascii();
            let detail = format!("{name}: {value} is neither * nor a single ETag, such as \"7\"");
            Err(bad_condition_error(&detail, "send the ETag of an earlier response unchanged, with its quotes"))
        }
    }
}

/// Reads `*` or one ETag exactly as [`super::response`] writes it.
fn parse_etag(value: &HeaderValue) -> Option<WritePreconditionEtag> {
    match value.as_bytes() {
        b"*" => Some(WritePreconditionEtag::Any),
        [b'"', digits @ .., b'"'] => parse_revision(digits).map(WritePreconditionEtag::Is),
        _ => None,
    }
}

/// Parses the text between an ETag's quotes. It must be canonical: `07` matches nothing.
fn parse_revision(digits: &[u8]) -> Option<Revision> {
    let canonical = digits == b"0" || !digits.starts_with(b"0");
    if !canonical || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    str::from_utf8(digits).ok()?.parse().ok().map(Revision)
}

impl WritePreconditionEtag {
    fn to_if_match_condition(self) -> Predicate {
        match self {
            Self::Any => Predicate::Present,
            Self::Is(revision) => Predicate::RevisionIs(revision),
        }
    }
}

impl ReadEtags {
    pub(super) fn matches(&self, revision: Revision) -> bool {
        match self {
            Self::Any => true,
            Self::OneOf(tags) => tags.contains(&revision),
        }
    }
}

fn bad_condition_error(detail: &str, hint: &str) -> Box<Problem> {
    ErrorCode::BadCondition.with_hint(detail, hint)
}

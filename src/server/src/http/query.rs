//! Parses the query string. Unknown parameters are rejected, and only lists may repeat.

use std::borrow::Cow;
use std::str::FromStr;
use std::time::Duration;

use axum::http::Uri;
use bytes::Bytes;
use steadfast_client::api::key::{from_key64, percent_decode};
use steadfast_client::api::problem::Problem;
use steadfast_client::api::units;
use steadfast_codec::limits;
use steadfast_codec::types::Database;
use steadfast_state::commands::args::parse_db;

use super::problem::ErrorCode;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum QueryParam {
    After,
    AfterMs,
    AfterValue,
    AllowEviction,
    By,
    Channel,
    Channels,
    Consistency,
    Cursor,
    Db,
    DryRun,
    Erase,
    Fence,
    FirstLine,
    IfAbsent,
    KeepExpiry,
    KeepPlace,
    Key64,
    Lease,
    Limit,
    MaxStaleness,
    MinRevision,
    Node,
    OnMiss,
    Patterns,
    Permits,
    Plan,
    Prefix,
    Prefix64,
    Prefixes64,
    Reason,
    Sequence,
    Session,
    Shared,
    SkipEphemeral,
    StaleIfError,
    StaleWhileRevalidate,
    Start,
    Start64,
    Timeout,
    Ttl,
    Values,
    Wait,
    With,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct QueryParams<'a>(Vec<(QueryParam, Cow<'a, str>)>);

impl QueryParam {
    /// The parameters that every write of keys takes. The router reads them.
    pub(super) const MODIFIERS: [Self; 2] = [Self::Sequence, Self::Session];

    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::After => "after",
            Self::AfterValue => "after_value",
            Self::AfterMs => "after_ms",
            Self::AllowEviction => "allow_eviction",
            Self::By => "by",
            Self::Channel | Self::Channels => "channel",
            Self::Consistency => "consistency",
            Self::Cursor => "cursor",
            Self::Db => "db",
            Self::DryRun => "dry_run",
            Self::Erase => "erase",
            Self::Fence => "fence",
            Self::FirstLine => "first_line",
            Self::IfAbsent => "if_absent",
            Self::KeepExpiry => "keep_expiry",
            Self::KeepPlace => "keep_place",
            Self::Key64 => "key64",
            Self::Lease => "lease",
            Self::Limit => "limit",
            Self::MaxStaleness => "max_staleness",
            Self::MinRevision => "min_revision",
            Self::Node => "node",
            Self::OnMiss => "on_miss",
            Self::Patterns => "pattern",
            Self::Permits => "permits",
            Self::Plan => "plan",
            Self::Prefix => "prefix",
            Self::Prefix64 => "prefix64",
            Self::Prefixes64 => "prefixes64",
            Self::Reason => "reason",
            Self::Sequence => "sequence",
            Self::Session => "session",
            Self::Shared => "shared",
            Self::SkipEphemeral => "skip_ephemeral",
            Self::StaleIfError => "stale_if_error",
            Self::StaleWhileRevalidate => "stale_while_revalidate",
            Self::Start => "start",
            Self::Start64 => "start64",
            Self::Timeout => "timeout",
            Self::Ttl => "ttl",
            Self::Values => "values",
            Self::Wait => "wait",
            Self::With => "with",
        }
    }
}

impl<'a> QueryParams<'a> {
    /// Parses the query of `uri`, for a route that takes the `known` parameters.
    pub(super) fn parse(uri: &'a Uri, known: &[QueryParam]) -> Result<Self, Box<Problem>> {
        Self::parse_with(uri, |name| lookup_param(name, known).map(Some))
    }

    /// Parses the `wanted` parameters, and leaves the others to the route.
    pub(super) fn pick(uri: &'a Uri, wanted: &[QueryParam]) -> Result<Self, Box<Problem>> {
        Self::parse_with(uri, |name| {
            let name = form_decode(name)?;
            Ok(wanted.iter().copied().find(|it| it.as_str() == name))
        })
    }

    fn parse_with(
        uri: &'a Uri,
        lookup: impl Fn(&str) -> Result<Option<QueryParam>, Box<Problem>>,
    ) -> Result<Self, Box<Problem>> {
        let mut found: Vec<(QueryParam, Cow<'a, str>)> = Vec::new();
        for pair in uri.query().unwrap_or("").split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let Some(name) = lookup(name)? else { continue };
            let is_list = matches!(name, QueryParam::Channels | QueryParam::Patterns);
            if !is_list && found.iter().any(|(other, _)| *other == name) {
                let detail = format!("the parameter {} is given twice", name.as_str());
                let hint = "send it once";
                return Err(ErrorCode::RepeatedParameter.with_hint(detail, hint));
            }
            found.push((name, form_decode(value)?));
        }
        Ok(Self(found))
    }

    pub(super) fn get(&self, name: QueryParam) -> Option<&str> {
        self.get_all(name).next()
    }

    /// Returns the values of a parameter that is a list.
    pub(super) fn get_all(&self, name: QueryParam) -> impl Iterator<Item = &str> {
        self.0.iter().filter(move |(other, _)| *other == name).map(|(_, value)| &**value)
    }

    /// Reads bytes that are given as text or as base64url.
    pub(super) fn parse_bytes_param(
        &self,
        text: QueryParam,
        base64: QueryParam,
    ) -> Result<Option<Bytes>, Box<Problem>> {
        let bytes = match (self.get(text), self.get(base64)) {
            (None, None) => return Ok(None),
            (Some(_), Some(_)) => return Err(conflicting_params_error("a string and its base64url form")),
            (Some(text), None) => Bytes::copy_from_slice(text.as_bytes()),
            (None, Some(text)) => {
                let bytes = from_key64(text.as_bytes()).map(Bytes::from);
                bytes.ok_or_else(|| {
                    ErrorCode::BadParameter.with_hint(format!("{text:?} is not base64url"), "prefix=cart/")
                })?
            }
        };
        // A listing goes on after a key by starting at that key and a zero.
        if limits::KEY_BYTES_MAX + usize::from(text == QueryParam::Start && bytes.ends_with(b"\0")) < bytes.len() {
            let detail = format!("it has {} bytes; keys have at most {}", bytes.len(), limits::KEY_BYTES_MAX);
            return Err(ErrorCode::BadParameter.with_hint(detail, "prefix=cart/"));
        }
        Ok(Some(bytes))
    }

    /// Parses a boolean parameter; false if absent.
    pub(super) fn parse_bool_param(&self, name: QueryParam) -> Result<bool, Box<Problem>> {
        match self.get(name) {
            None | Some("false") => Ok(false),
            Some("true") => Ok(true),
            Some(other) => {
                let name = name.as_str();
                let detail = format!("{name}={other} is neither true nor false");
                Err(ErrorCode::BadParameter.with_hint(detail, format!("{name}=true")))
            }
        }
    }

    pub(super) fn number<T: FromStr>(&self, name: QueryParam) -> Result<Option<T>, Box<Problem>> {
        let parse = |text: &str| {
            let (name, hint) = (name.as_str(), "send a whole number within its range");
            text.parse().or(Err(ErrorCode::BadParameter.with_hint(format!("{name}={text} cannot be used"), hint)))
        };
        self.get(name).map(parse).transpose()
    }

    /// Returns the database that the query names, if any.
    pub(super) fn db(&self) -> Result<Option<Database>, Box<Problem>> {
        let Some(text) = self.get(QueryParam::Db) else { return Ok(None) };
        parse_db(text.as_bytes()).map(Some).map_err(|_invalid| {
            let detail = format!("db={text} is not a number from 0 to {}", Database::COUNT - 1);
            ErrorCode::BadParameter.with_hint(detail, "db=1")
        })
    }

    pub(super) fn timeout(&self, default: Duration) -> Result<Duration, Box<Problem>> {
        let Some(text) = self.get(QueryParam::Timeout) else { return Ok(default) };
        let refuse = |detail: String| ErrorCode::BadTimeout.with_detail(detail);
        let timeout = units::parse_ms(text).map_err(|error| refuse(error.to_string()))?;
        let timeout = Duration::from_millis(timeout);
        if timeout.is_zero() || limits::TIMEOUT_MAX < timeout {
            let max_s = limits::TIMEOUT_MAX.as_secs();
            return Err(refuse(format!("timeout={text} is not between 1ms and {max_s}s")));
        }
        Ok(timeout)
    }
}

pub(super) fn conflicting_params_error(what: &str) -> Box<Problem> {
    let detail = format!("{what} contradict each other");
    ErrorCode::RepeatedParameter.with_hint(detail, "send one of them")
}

/// Whether a parameter is there, as clients commonly write its name.
pub(super) fn has_param(uri: &Uri, name: &str) -> bool {
    let is_it = |pair: &str| pair.strip_prefix(name).is_some_and(|rest| rest.starts_with('='));
    uri.query().is_some_and(|query| query.split('&').any(is_it))
}

fn lookup_param(raw: &str, known: &[QueryParam]) -> Result<QueryParam, Box<Problem>> {
    let name = form_decode(raw)?;
    known.iter().copied().find(|known| known.as_str() == name).ok_or_else(|| {
        let known: Vec<_> = known.iter().map(|name| name.as_str()).collect();
        let hint = match known.as_slice() {
            [] => "this request takes no parameters".to_owned(),
            known => format!("this request takes {}", known.join(", ")),
        };
        let detail = format!("unknown parameter {name:?}");
        ErrorCode::UnknownParameter.with_hint(detail, hint)
    })
}

/// Reads a name or a value as forms write it: a space is `+` or `%20`, a plus is `%2B`.
fn form_decode(raw: &str) -> Result<Cow<'_, str>, Box<Problem>> {
    let bytes = if raw.contains('+') {
        percent_decode(&raw.replace('+', " ")).map(|bytes| Cow::Owned(bytes.into_owned()))
    } else {
        percent_decode(raw)
    };
    let text = match bytes.ok_or_else(|| bad_escape_error(raw))? {
        Cow::Borrowed(bytes) => str::from_utf8(bytes).ok().map(Cow::Borrowed),
        Cow::Owned(bytes) => String::from_utf8(bytes).ok().map(Cow::Owned),
    };
    text.ok_or_else(|| {
        let detail = format!("{raw:?} in the query is not UTF-8");
        ErrorCode::BadParameter.with_title("The query cannot be read", detail, "send UTF-8")
    })
}

pub(super) fn bad_escape_error(raw: &str) -> Box<Problem> {
    let detail = format!("{raw:?} has a % that is not followed by two hexadecimal digits");
    ErrorCode::BadPercentEncoding.with_detail(detail)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_query<'a>(uri: &'a Uri, known: &[QueryParam]) -> Result<QueryParams<'a>, String> {
        QueryParams::parse(uri, known).map_err(|problem| problem.code)
    }

    #[test]
    fn query_parameters_are_decoded_and_found_by_name() {
        let uri: Uri = "/x?&ttl=%36%30s&&timeout=1s&".parse().expect("a target");
        let query = parse_query(&uri, &[QueryParam::Ttl, QueryParam::Timeout]).expect("both are known");
        assert_eq!(query.get(QueryParam::Ttl), Some("60s"));
        assert_eq!(query.get(QueryParam::Timeout), Some("1s"));
        assert_eq!(query.get(QueryParam::Key64), None);
    }

    #[test]
    fn query_decodes_plus_as_space_and_escaped_plus_as_plus() {
        let uri: Uri = "/x?prefix=two+w%2Bo%20r%2520".parse().expect("a target");
        let query = parse_query(&uri, &[QueryParam::Prefix]).expect("known");
        assert_eq!(query.get(QueryParam::Prefix), Some("two w+o r%20"));
        let uri: Uri = "/x?prefix=%+1".parse().expect("a target");
        assert_eq!(parse_query(&uri, &[QueryParam::Prefix]), Err("bad-percent-encoding".to_owned()));
    }

    #[test]
    fn route_without_parameters_rejects_any() {
        let uri: Uri = "/livez?verbose".parse().expect("a target");
        let problem = QueryParams::parse(&uri, &[]).expect_err("nothing is known");
        assert_eq!(problem.hint.as_deref(), Some("this request takes no parameters"));
        assert_eq!(parse_query(&Uri::from_static("/livez"), &[]), Ok(QueryParams::default()));
    }

    #[test]
    fn query_parameter_without_a_value_parses_as_empty() {
        let uri: Uri = "/x?ttl".parse().expect("a target");
        assert_eq!(parse_query(&uri, &[QueryParam::Ttl]).expect("known").get(QueryParam::Ttl), Some(""));
    }
}

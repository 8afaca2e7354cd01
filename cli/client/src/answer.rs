//! A whole response, and what it says.

use bytes::{Bytes, BytesMut};
use reqwest::StatusCode;
use reqwest::header::{HeaderMap, LOCATION};
use serde::de::DeserializeOwned;

use super::endpoint::parse_endpoint;
use super::error::{ClientError, root_cause};
use crate::api::problem::Problem;

/// Maximum redirects of one request: leaders may change on the way.
pub(super) const REDIRECTS_MAX: usize = 3;
/// Maximum response size: a command may return a whole collection.
const RESPONSE_BYTES_MAX: usize = 2 << 30;

#[derive(Debug)]
pub(super) struct ApiResponse {
    pub(super) endpoint: String,
    pub(super) status: StatusCode,
    pub(super) headers: HeaderMap,
    pub(super) body: Bytes,
}

impl ApiResponse {
    /// Returns the endpoint that a redirect names. Its path and query are those that were asked for.
    pub(super) fn redirect_endpoint(&self) -> Result<String, ClientError> {
        let location = self.headers.get(LOCATION).and_then(|location| location.to_str().ok());
        let parts = location.and_then(|location| location.split_once("://"));
        let next = parts.and_then(|(scheme, rest)| {
            let authority = rest.split(['/', '?']).next()?;
            parse_endpoint(&format!("{scheme}://{authority}"), "").ok()
        });
        next.ok_or_else(|| ClientError::Strange {
            endpoint: self.endpoint.clone(),
            why: format!("redirected to {location:?}"),
            mutates: false,
        })
    }

    /// Turns everything but a success into an error.
    pub(super) fn error_for_status(self, mutates: bool) -> Result<Self, ClientError> {
        if self.status.is_success() || self.status == StatusCode::NOT_MODIFIED {
            return Ok(self);
        }
        if self.status == StatusCode::TEMPORARY_REDIRECT {
            let why = format!("redirected for the {}th time", REDIRECTS_MAX + 1);
            return Err(ClientError::Strange { endpoint: self.endpoint, why, mutates: false });
        }
        match serde_json::from_slice::<Problem>(&self.body) {
            Ok(problem) => Err(ClientError::Problem {
                endpoint: self.endpoint,
                headers: Box::new(self.headers),
                problem: Box::new(problem),
            }),
            Err(_) => {
                let why = format!("returned {} without an explanation", self.status);
                Err(ClientError::Strange { endpoint: self.endpoint, why, mutates })
            }
        }
    }

    pub(super) fn parse_json<T: DeserializeOwned>(&self, mutates: bool) -> Result<T, ClientError> {
        serde_json::from_slice(&self.body).map_err(|error| ClientError::Strange {
            endpoint: self.endpoint.clone(),
            why: format!("sent an unexpected response: {error}"),
            mutates,
        })
    }
}

/// Reads a whole body, up to a bound.
pub(super) async fn read_limited_body(mut response: reqwest::Response) -> Result<Bytes, String> {
    let mut body = BytesMut::new();
    while let Some(chunk) = response.chunk().await.map_err(|error| root_cause(&error))? {
        if RESPONSE_BYTES_MAX < body.len() + chunk.len() {
            return Err(format!("its response is longer than {RESPONSE_BYTES_MAX} bytes"));
        }
        body.extend_from_slice(&chunk);
    }
    Ok(body.freeze())
}

pub(super) fn header_text(headers: &HeaderMap, name: &str) -> Option<String> {
    headers.get(name)?.to_str().ok().map(str::to_owned)
}

pub(super) fn header_number<T: std::str::FromStr>(headers: &HeaderMap, name: &str) -> Option<T> {
    headers.get(name)?.to_str().ok()?.parse().ok()
}

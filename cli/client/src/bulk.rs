//! Exports and imports.

use std::time::Duration;

use bytes::Bytes;
use reqwest::{Method, StatusCode};
use tokio::time::timeout;

use super::answer::{header_number, read_limited_body};
use super::error::root_cause;
use super::kv::Consistency;
use super::{ApiRequest, ApiResponse, Client, ClientError, RESPONSE_GRACE, SyncBoxFuture, append_query_parameter};
use crate::api::bulk::{EXPORT_PATH, IMPORT_PATH, ImportAnswer, ImportPart, ImportResend, NDJSON};
use crate::api::header;
use crate::api::key::to_key64;

/// Longest time that one request of an import may take: the server's longest timeout.
const IMPORT_TIMEOUT: Duration = Duration::from_secs(30);
/// How long to wait for the next chunk of an export's body: longer than a node tries to read the keys for it.
const EXPORT_CHUNK_TIMEOUT: Duration = Duration::from_secs(8);

/// An export in progress.
#[derive(Debug)]
pub struct Export {
    response: reqwest::Response,
    endpoint: String,
}

impl Client {
    /// Starts exporting the keys with this prefix, or resumes after a cursor. Chunks may split
    /// lines; `timeout` applies to each page and each chunk.
    pub async fn export(&self, prefix: &[u8], cursor: Option<&str>) -> Result<Export, ClientError> {
        self.export_as(prefix, cursor, Consistency::Linearizable).await
    }

    /// Starts or resumes an export like `export`, with a consistency level for the pages.
    pub async fn export_as(
        &self,
        prefix: &[u8],
        cursor: Option<&str>,
        consistency: Consistency,
    ) -> Result<Export, ClientError> {
        let mut target = EXPORT_PATH.to_owned();
        append_query_parameter(&mut target, "prefix64", &to_key64(prefix));
        if let Some(cursor) = cursor {
            append_query_parameter(&mut target, "cursor", cursor);
        }
        if consistency != Consistency::Linearizable {
            consistency.append_query_parameters(&mut target);
        }
        let call = &ApiRequest::new(Method::GET, target);
        let begin = |endpoint: String| async move { self.open_response_stream(&endpoint, call).await };
        self.with_failover(None, self.deadline(call), begin).await
    }

    /// Sends a call whose answer is read piece by piece.
    pub(super) fn open_response_stream<'a>(
        &'a self,
        endpoint: &'a str,
        call: &'a ApiRequest,
    ) -> SyncBoxFuture<'a, Result<Export, ClientError>> {
        Box::pin(async move {
            let sending = self.transmit(self.build_http_request(endpoint, call, self.timeout), endpoint, false);
            let silent = || stalled_export_error(endpoint);
            let response = timeout(self.export_start_timeout(), sending).await.map_err(|_elapsed| silent())??;
            let endpoint = endpoint.to_owned();
            if response.status() == StatusCode::OK {
                return Ok(Export { response, endpoint });
            }
            let (status, headers) = (response.status(), response.headers().clone());
            let body = timeout(self.export_start_timeout(), read_limited_body(response)).await;
            let body = body.map_err(|_elapsed| silent())?;
            let broken = |why| ClientError::NoAnswer { endpoint: endpoint.clone(), why, mutates: false };
            let body = body.map_err(broken)?;
            let answer = ApiResponse { endpoint: endpoint.clone(), status, headers, body };
            answer.error_for_status(false).and_then(|_success| {
                let why = format!("returned {status} instead of a stream");
                Err(ClientError::Strange { endpoint, why, mutates: false })
            })
        })
    }

    fn export_start_timeout(&self) -> Duration {
        self.timeout.unwrap_or(EXPORT_CHUNK_TIMEOUT) + RESPONSE_GRACE
    }

    /// Imports `lines`, of which the first has the number `first_line`. Only line 1 of an import is a manifest.
    ///
    /// After an error for which [`ClientError::import_lines`] returns a line, all lines up to that line are imported.
    pub async fn import(&self, lines: Bytes, first_line: u64, if_absent: bool) -> Result<ImportAnswer, ClientError> {
        let mut call = import_request(self.import_target(first_line, if_absent), lines);
        if let Some(key) = &self.idempotency_key {
            call = call.with_header(header::IDEMPOTENCY_KEY, key);
        }
        self.send(call).await?.parse_json(true)
    }

    /// Like [`Client::import`], for a request that may begin or end within a collection.
    pub async fn import_part(
        &self,
        lines: Bytes,
        first_line: u64,
        if_absent: bool,
        part: ImportPart,
    ) -> Result<ImportAnswer, ClientError> {
        let call = import_request(self.import_target(first_line, if_absent), lines);
        self.send(call.with_header(header::IMPORT_PART, &part.header_value())).await?.parse_json(true)
    }

    /// Returns the shards' present revisions, for [`Client::import_part_again`].
    #[doc(hidden)]
    pub async fn revisions_for_import(&self) -> Result<String, ClientError> {
        // A blank line stores nothing, but cannot stand in place of the manifest.
        let call = import_request(self.import_target(3, false), Bytes::from_static(b"\n"));
        let answer = self.send(ApiRequest { mutates: false, ..call }.with_header(header::IMPORT_SINCE, "now")).await?;
        let revisions = answer.headers.get(header::IMPORT_SINCE).and_then(|it| it.to_str().ok()).map(str::to_owned);
        let why = "named no revisions of its shards".to_owned();
        revisions.ok_or(ClientError::Strange { endpoint: answer.endpoint, why, mutates: false })
    }

    /// Like [`Client::import_part`], but keeps the keys that have been written since it was first sent.
    #[doc(hidden)]
    pub async fn import_part_again(
        &self,
        lines: Bytes,
        first_line: u64,
        resend: ImportResend<'_>,
        part: ImportPart,
    ) -> Result<ImportAnswer, ClientError> {
        let call = import_request(self.import_target(first_line, resend.if_absent), lines)
            .with_header(header::IMPORT_SINCE, resend.revisions)
            .with_header(header::IMPORT_IN_DOUBT, if resend.stores_undecided { "store" } else { "skip" });
        self.send(call.with_header(header::IMPORT_PART, &part.header_value())).await?.parse_json(true)
    }

    /// Returns a client whose imports give no key its namespace's default TTL, if `keeps`. The node must run 0.7 or later.
    #[must_use]
    pub fn with_imported_expiry(self, keeps: bool) -> Self {
        Self { keeps_imported_expiry: keeps, ..self }
    }

    fn import_target(&self, first_line: u64, if_absent: bool) -> String {
        let mut target = IMPORT_PATH.to_owned();
        append_query_parameter(&mut target, "first_line", &first_line.to_string());
        for (name, is_set) in [("if_absent", if_absent), ("keep_expiry", self.keeps_imported_expiry)] {
            if is_set {
                append_query_parameter(&mut target, name, "true");
            }
        }
        target
    }
}

fn import_request(target: String, lines: Bytes) -> ApiRequest {
    ApiRequest {
        headers: vec![("content-type", NDJSON.to_owned())],
        body: lines,
        default_timeout: IMPORT_TIMEOUT,
        ..ApiRequest::new(Method::POST, target)
    }
}

impl Export {
    /// Returns how old the data at the start of a stale export is at most, in milliseconds.
    pub fn staleness_ms(&self) -> Option<u64> {
        header_number(self.response.headers(), header::STALENESS_MS)
    }

    /// Whether the user's permissions may hide some keys from the export.
    pub fn is_partial(&self) -> bool {
        self.response.headers().contains_key(header::PARTIAL)
    }

    /// Returns the next chunk, or `None` at the end. Without the end mark the export is truncated.
    pub async fn next(&mut self) -> Result<Option<Bytes>, ClientError> {
        let waiting = timeout(EXPORT_CHUNK_TIMEOUT, self.response.chunk());
        let chunk = waiting.await.map_err(|_elapsed| stalled_export_error(&self.endpoint))?;
        chunk.map_err(|error| ClientError::NoAnswer {
            endpoint: self.endpoint.clone(),
            why: root_cause(&error),
            mutates: false,
        })
    }
}

impl ClientError {
    /// Returns up to which line an import is certainly done, if a node said so.
    pub fn import_lines(&self) -> Option<u64> {
        let Self::Problem { headers, .. } = self else { return None };
        header_number(headers, header::IMPORT_LINES)
    }
}

fn stalled_export_error(endpoint: &str) -> ClientError {
    let why = "no response in time".to_owned();
    ClientError::NoAnswer { endpoint: endpoint.to_owned(), why, mutates: false }
}

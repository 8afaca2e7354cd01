//! Watching keys, across failures of nodes.

use std::time::Duration;

use bytes::BytesMut;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::Method;
use tokio::time::{Instant, sleep};

use super::bulk::Export;
use super::{ApiRequest, Client, ClientError, append_query_parameter};
use crate::api::key::to_key64;
use crate::api::watch::{WATCH_PATH, WatchEvent, WatchEventKind};
use crate::exit::Exit;

/// How long a watch tries to resume before it returns the error.
const RESUME_TIMEOUT: Duration = Duration::from_secs(60);
/// Pause before each attempt to resume a watch.
const RESUME_RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Longest line of a watch's stream. The longest key, escaped, and a resume position for all shards fit several times.
const EVENT_BYTES_MAX: usize = 64 << 10;

/// A stream of changes that resumes by itself when its node fails.
#[derive(Debug)]
pub struct Watch {
    client: Client,
    prefix: Vec<u8>,
    position: String,
    connection: Option<WatchConnection>,
}

#[derive(Debug)]
struct WatchConnection {
    endpoint: String,
    body: Export,
    buffer: BytesMut,
}

impl Client {
    /// Watches the keys with this prefix, after the position of an earlier event or else from now on: every write
    /// that begins after this call returns is then reported.
    pub async fn watch(&self, prefix: &[u8], after: Option<&str>) -> Result<Watch, ClientError> {
        let (connection, position) = self.open_watch(prefix, after).await?;
        let (client, prefix) = (self.clone(), prefix.to_vec());
        Ok(Watch { client, prefix, position, connection: Some(connection) })
    }

    /// Returns a stream, and the position at which it begins.
    async fn open_watch(&self, prefix: &[u8], after: Option<&str>) -> Result<(WatchConnection, String), ClientError> {
        let mut target = WATCH_PATH.to_owned();
        append_query_parameter(&mut target, "prefix64", &to_key64(prefix));
        if let Some(after) = after {
            let after = utf8_percent_encode(after, NON_ALPHANUMERIC);
            append_query_parameter(&mut target, "after", &after.to_string());
        }
        let call = &ApiRequest::new(Method::GET, target);
        let open = |endpoint: String| async move {
            let body = self.open_response_stream(&endpoint, call).await;
            let body = body.inspect_err(|_error| self.health.mark_unresponsive(&endpoint))?;
            let mut connection = WatchConnection { endpoint, body, buffer: BytesMut::new() };
            let first = connection.next_event().await?;
            Ok((connection, first.position))
        };
        self.with_failover(None, self.deadline(call), open).await
    }
}

impl Watch {
    /// Returns the position after all events that were returned.
    pub fn position(&self) -> &str {
        &self.position
    }

    /// Waits for the next change or gap.
    ///
    /// Fails if a node refuses the watch, or none can serve it for a minute. Neither that nor cancelling the call
    /// loses an event: the next call continues at the same position.
    pub async fn next(&mut self) -> Result<WatchEvent, ClientError> {
        loop {
            let Some(connection) = &mut self.connection else {
                self.connection = Some(self.reconnect().await?);
                continue;
            };
            match connection.next_event().await {
                Ok(event) => {
                    self.position.clone_from(&event.position);
                    if !matches!(event.kind, WatchEventKind::Progress | WatchEventKind::End) {
                        return Ok(event);
                    }
                }
                Err(error) => {
                    self.client.health.mark_unresponsive(&connection.endpoint);
                    self.connection = None;
                    if error.exit() != Exit::Unavailable {
                        return Err(error);
                    }
                    tracing::debug!(%error, "resuming a watch");
                }
            }
        }
    }

    async fn reconnect(&self) -> Result<WatchConnection, ClientError> {
        let deadline = Instant::now() + RESUME_TIMEOUT;
        loop {
            sleep(RESUME_RETRY_INTERVAL).await;
            match self.client.open_watch(&self.prefix, Some(&self.position)).await {
                Err(error) if error.exit() == Exit::Unavailable && Instant::now() < deadline => {
                    tracing::debug!(%error, "a watch cannot resume yet");
                }
                opened => return opened.map(|(connection, _same_position)| connection),
            }
        }
    }
}

impl WatchConnection {
    async fn next_event(&mut self) -> Result<WatchEvent, ClientError> {
        let endpoint = || self.endpoint.clone();
        loop {
            let strange = |why| ClientError::Strange { endpoint: endpoint(), why, mutates: false };
            if let Some(event) = take_event(&mut self.buffer).map_err(strange)? {
                return Ok(event);
            }
            let Some(chunk) = self.body.next().await? else {
                let why = "it ended the stream".to_owned();
                return Err(ClientError::NoAnswer { endpoint: endpoint(), why, mutates: false });
            };
            self.buffer.extend_from_slice(&chunk);
        }
    }
}

/// Takes the event in the first line of `buffer`, if that line is complete.
fn take_event(buffer: &mut BytesMut) -> Result<Option<WatchEvent>, String> {
    match buffer.iter().position(|byte| *byte == b'\n') {
        Some(end) => serde_json::from_slice(&buffer.split_to(end + 1))
            .map(Some)
            .map_err(|error| format!("sent an unreadable event: {error}")),
        None if buffer.len() <= EVENT_BYTES_MAX => Ok(None),
        None => Err(format!("sent an event of more than {EVENT_BYTES_MAX} bytes")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_parses_watch_events_wherever_the_stream_is_split() {
        let lines = "{\"type\":\"put\",\"key\":\"\u{e9}\\n\",\"position\":\"p\"}\n".repeat(3);
        for size in 1..lines.len() {
            let (mut buffer, mut keys) = (BytesMut::new(), Vec::new());
            for chunk in lines.as_bytes().chunks(size) {
                buffer.extend_from_slice(chunk);
                while let Some(event) = take_event(&mut buffer).unwrap() {
                    keys.extend(event.key);
                }
            }
            assert_eq!(keys, ["\u{e9}\n"; 3]);
        }
        assert!(take_event(&mut BytesMut::from("null\n")).is_err());
        assert!(take_event(&mut BytesMut::zeroed(EVENT_BYTES_MAX + 1)).is_err());
    }
}

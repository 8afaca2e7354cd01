//! Exports a collection that is too large for a page, line by line. A string that is too large for one is read by
//! itself.
//!
//! It is read from a view, so its lines show one moment however busy the key is.

use bytes::Bytes;
use steadfast_backup::lines::export::{CollectionExportEncoder, string_line, with_expiry};
use steadfast_client::api::bulk::Line;
use steadfast_codec::types::{Database, Key, Slot};
use steadfast_raft::node::api::{ListedKey, ReadConsistency, RequestError, ResponseHeader, ValueType};
use steadfast_service::Node;
use steadfast_service::keys::views::{CollectionView, PagedReadError};
use tokio::time::Instant;

#[derive(Debug)]
pub(super) struct CollectionExport {
    db: Database,
    listed: ListedKey,
    /// Its first line as of the listing, without the items.
    first: Line,
    lines: CollectionExportEncoder,
    source: CollectionExportReadMode,
}

#[derive(Debug)]
enum CollectionExportReadMode {
    /// Not chosen yet. The headers are those of the page that listed the key.
    Unopened(Vec<ResponseHeader>),
    View(CollectionView),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CollectionExportStep {
    Continue,
    /// Not started: other exports hold all available views.
    Wait,
    End,
    /// The key was deleted or changed its type.
    Reread,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum ExportError {
    #[error(transparent)]
    Read(#[from] RequestError),
    /// A view was not opened, or is lost.
    #[error(transparent)]
    View(#[from] PagedReadError),
}

impl CollectionExport {
    /// Starts to export the large key `listed`. `first` is its first line, and `seen` the shards' headers from the
    /// listing.
    pub(super) fn new(db: Database, listed: &ListedKey, first: Line, seen: &[ResponseHeader]) -> Self {
        let lines = CollectionExportEncoder::new(first.clone(), listed.kind);
        Self { db, listed: listed.clone(), first, lines, source: CollectionExportReadMode::Unopened(seen.to_vec()) }
    }

    pub(super) fn key(&self) -> &Bytes {
        &self.listed.key
    }

    pub(super) fn is_string(&self) -> bool {
        self.listed.kind == ValueType::String
    }

    /// Returns the next line, if there is one yet, and what is to be done then.
    pub(super) async fn next_line(
        &mut self,
        node: &Node,
        consistency: ReadConsistency,
        deadline: Instant,
    ) -> Result<(Option<Line>, CollectionExportStep), ExportError> {
        if self.is_string() {
            return self.read_string(node, consistency, deadline).await;
        }
        match &mut self.source {
            CollectionExportReadMode::Unopened(seen) => {
                let shard = node.commands().slot_to_shard_fn()(Slot::for_key_bytes(&self.listed.key));
                let seen = seen.iter().find(|facts| Some(facts.shard) == shard);
                let seen = seen.expect("a page covers every shard").clone();
                Ok((None, self.open_source(node, &seen, deadline).await?))
            }
            CollectionExportReadMode::View(view) => Ok(match view.next_page(deadline).await? {
                Some(page) => (self.lines.line_for_page(page), CollectionExportStep::Continue),
                None => (None, CollectionExportStep::End),
            }),
        }
    }

    async fn read_string(
        &self,
        node: &Node,
        consistency: ReadConsistency,
        deadline: Instant,
    ) -> Result<(Option<Line>, CollectionExportStep), ExportError> {
        let key = Key::new(self.db, self.listed.key.clone()).expect("it is stored");
        let found = node.keys().get(key, consistency, deadline).await?.body;
        let Some((found, value)) = found.as_ref().and_then(|found| Some((found, found.string_value()?))) else {
            return Ok((None, CollectionExportStep::Reread));
        };
        let line = Line { db: self.db.number(), ..string_line(&self.listed.key, value) };
        let line = with_expiry(line, found.expires_in, node.wall_ms(), self.first.expires_at_ms);
        Ok((Some(line), CollectionExportStep::End))
    }

    async fn open_source(
        &mut self,
        node: &Node,
        seen: &ResponseHeader,
        deadline: Instant,
    ) -> Result<CollectionExportStep, PagedReadError> {
        let key = Key::new(self.db, self.listed.key.clone()).expect("it is stored");
        match node.keys().open_collection_view(key, seen, deadline).await {
            Ok(Some(view)) => {
                let first =
                    with_expiry(self.first.clone(), view.expires_in(), node.wall_ms(), self.first.expires_at_ms);
                self.lines = CollectionExportEncoder::new(first, view.kind());
                self.source = CollectionExportReadMode::View(view);
            }
            Ok(None) => return Ok(CollectionExportStep::Reread),
            Err(PagedReadError::Overloaded) => return Ok(CollectionExportStep::Wait),
            Err(error @ (PagedReadError::Denied(_) | PagedReadError::Unavailable(_))) => return Err(error),
        }
        Ok(CollectionExportStep::Continue)
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;
    use serde_json::{Value, json};

    use crate::http::fixture::{HttpTestConnection, run_test_on_in_memory_http};

    async fn run_command(connection: &HttpTestConnection, words: Value) -> Value {
        let response = connection.request_text("admin", "POST /v1/command", &words.to_string()).await;
        let mut response: Value = serde_json::from_str(&response).unwrap();
        assert!(response.get("result").is_some(), "{response}");
        response["result"].take()
    }

    #[test]
    fn large_values_and_items_are_exported_and_imported_whole() {
        run_test_on_in_memory_http(1, async |connection| {
            let stored = connection.send_request(Some("admin"), "PUT /v1/kv/text", &"v".repeat(3 << 20)).await;
            assert_eq!(stored.status(), 201);
            // As JSON text, each zero would take six bytes.
            run_command(connection, json!(["SETRANGE", "zeros", 2 << 20, "x"])).await;
            run_command(connection, json!(["HSET", "hash", "field", "v".repeat(2 << 20)])).await;
            let response = connection.send_request(Some("admin"), "GET /v1/export", "").await;
            let export = response.into_body().collect().await.unwrap().to_bytes();
            assert!(export.len() < 8 << 20, "{} bytes", export.len());
            for key in ["text", "zeros", "hash"] {
                run_command(connection, json!(["DEL", key])).await;
            }
            let imported =
                connection.send_request(Some("admin"), "POST /v1/import", str::from_utf8(&export).unwrap()).await;
            assert_eq!(imported.status(), 200);
            assert_eq!(run_command(connection, json!(["STRLEN", "text"])).await, 3 << 20);
            assert_eq!(run_command(connection, json!(["GETRANGE", "zeros", 2 << 20, -1])).await, "x");
            assert_eq!(run_command(connection, json!(["HSTRLEN", "hash", "field"])).await, 2 << 20);
        });
    }

    #[test]
    fn export_is_point_in_time_for_changing_collections() {
        run_test_on_in_memory_http(2, async |connection| {
            let item = |number: usize| format!("{number:02}").repeat(20_000);
            for number in 0..40 {
                run_command(connection, json!(["HSET", "hash", number, item(number)])).await;
                run_command(connection, json!(["RPUSH", "list", item(number)])).await;
                run_command(connection, json!(["XADD", "stream", number + 1, "f", item(number)])).await;
                run_command(connection, json!(["ZADD", "zset", number, item(number)])).await;
            }
            run_command(connection, json!(["HEXPIRE", "hash", 600, "FIELDS", 1, 7])).await;
            run_command(connection, json!(["EXPIRE", "list", 600])).await;
            let contents = async || {
                let mut contents = Vec::new();
                for read in [
                    json!(["HGETALL", "hash"]),
                    json!(["HEXPIRETIME", "hash", "FIELDS", 2, 7, 8]),
                    json!(["LRANGE", "list", 0, -1]),
                    json!(["XRANGE", "stream", "-", "+"]),
                    json!(["ZRANGE", "zset", 0, -1, "WITHSCORES"]),
                ] {
                    contents.push(run_command(connection, read).await);
                }
                contents
            };
            let before = contents().await;
            let mut body = connection.send_request(Some("admin"), "GET /v1/export", "").await.into_body();
            let mut export = String::new();
            while let Some(frame) = body.frame().await {
                let chunk = frame.unwrap().into_data().unwrap();
                export += str::from_utf8(&chunk).unwrap();
                let first = chunk.split(|byte| *byte == b'\n').next().unwrap();
                let line: Value = serde_json::from_slice(first).unwrap_or_default();
                match line["key"].as_str() {
                    Some("list") => run_command(connection, json!(["LPOP", "list"])).await,
                    Some(key) => run_command(connection, json!(["DEL", key])).await,
                    None => continue,
                };
            }
            assert!(export.ends_with("{\"end\":{\"keys\":4}}\n"));
            assert_eq!(run_command(connection, json!(["EXISTS", "hash"])).await, 0);
            let imported = connection.request_text("admin", "POST /v1/import", &export).await;
            assert!(imported.contains("\"stored\":4"), "{imported}");
            assert!(contents().await == before);
            assert!(run_command(connection, json!(["TTL", "list"])).await.as_i64() > Some(500));
        });
    }
}

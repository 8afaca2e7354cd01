//! Exports a collection that is too large for a page, line by line.
//!
//! It is read from a view, so its lines show one moment however busy the key is.
//!
//! Nodes of release 0.2 have no views. If only those have a replica of the key, each line is read
//! with `ITEMS`, at a different moment. An item that stays in a hash or set throughout is then
//! exported exactly once. List indexes shift on pops, so a list that changed is exported again from
//! the start; an import keeps the last copy.

use bytes::Bytes;
use steadfast_cli::api::bulk::Line;
use steadfast_codec::types::{Key, Revision, Slot};
use steadfast_raft::node::api::{
    Consistency, ItemPage, Kind, Listed, RequestError, ResponseHeader,
};
use steadfast_raft::service::Node;
use steadfast_raft::service::views::{View, ViewError};
use steadfast_state::entry::call::Output;
use tokio::time::Instant;

use crate::items::ItemLines;

/// Maximum items per `ITEMS`; fewer if they are large.
const ITEMS_AT_ONCE: &str = "4096";
/// Maximum attempts to export a changing list without a view.
const LIST_ATTEMPTS_MAX: u32 = 5;

/// A collection that is being exported.
#[derive(Debug)]
pub(super) struct LargeCollection {
    listed: Listed,
    /// Its first line as of the listing, without the items.
    first: Line,
    lines: ItemLines,
    source: Source,
}

#[derive(Debug)]
enum Source {
    /// Not chosen yet. The facts are those of the page that listed the key.
    Unopened(Vec<ResponseHeader>),
    View(View),
    Items(ItemsCursor),
}

/// How far a collection has been read with `ITEMS`.
#[derive(Clone, Copy, Debug)]
struct ItemsCursor {
    /// 0 at the start.
    place: i64,
    revision: Revision,
    attempts: u32,
}

/// What is to be done after a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NextStep {
    /// There are more items.
    Continue,
    /// It has not begun: other exports have all the views that there may be.
    Wait,
    /// These were the last.
    End,
    /// The key was deleted or changed its type.
    Reread,
}

/// Why an export ends early.
#[derive(Debug, thiserror::Error)]
pub(super) enum Interrupted {
    /// A read failed.
    #[error(transparent)]
    Unread(#[from] RequestError),
    /// A view was not opened, or is lost.
    #[error(transparent)]
    View(#[from] ViewError),
    /// A list changes faster than it can be read.
    #[error(
        "the list {} changed while it was being read; upgrade a node with a replica of it",
        .0.escape_ascii()
    )]
    Changing(Bytes),
}

impl LargeCollection {
    /// Starts from a page's entry for the key, its line, and where the page came from.
    pub(super) fn new(listed: &Listed, first: Line, seen: &[ResponseHeader]) -> Self {
        let lines = ItemLines::new(first.clone(), listed.kind);
        Self { listed: listed.clone(), first, lines, source: Source::Unopened(seen.to_vec()) }
    }

    pub(super) fn into_key(self) -> Bytes {
        self.listed.key
    }

    /// Returns the next line, if there is one yet, and what is to be done then.
    pub(super) async fn next(
        &mut self,
        node: &Node,
        consistency: Consistency,
        deadline: Instant,
    ) -> Result<(Option<Line>, NextStep), Interrupted> {
        match &mut self.source {
            Source::Unopened(seen) => {
                let shard = node.slot_map()(Slot::of_bytes(&self.listed.key));
                let seen = seen.iter().find(|facts| Some(facts.shard) == shard);
                let seen = seen.expect("a page covers every shard").clone();
                Ok((None, self.open(node, &seen, deadline).await?))
            }
            Source::View(view) => Ok(match view.next(deadline).await? {
                Some(page) => (self.lines.line(page), NextStep::Continue),
                None => (None, NextStep::End),
            }),
            &mut Source::Items(cursor) => {
                self.read_items(cursor, node, consistency, deadline).await
            }
        }
    }

    async fn open(
        &mut self,
        node: &Node,
        seen: &ResponseHeader,
        deadline: Instant,
    ) -> Result<NextStep, ViewError> {
        let key = Key::try_from(self.listed.key.clone()).expect("it is stored");
        match node.view(key, seen, deadline).await {
            Ok(Some(view)) => {
                let ttl_ms = view.expires_in().map(|ttl| ttl.0);
                let expires_at_ms = ttl_ms.map(|ttl_ms| node.wall_ms().saturating_add(ttl_ms));
                let first = Line { ttl_ms, expires_at_ms, ..self.first.clone() };
                self.lines = ItemLines::new(first, view.kind());
                self.source = Source::View(view);
            }
            Ok(None) => return Ok(NextStep::Reread),
            Err(ViewError::OldRelease) => {
                let revision = self.listed.revision;
                self.source = Source::Items(ItemsCursor { place: 0, revision, attempts: 1 });
            }
            Err(ViewError::Overloaded) => return Ok(NextStep::Wait),
            Err(error @ (ViewError::Denied(_) | ViewError::Unavailable(_))) => return Err(error),
        }
        Ok(NextStep::Continue)
    }

    async fn read_items(
        &mut self,
        cursor: ItemsCursor,
        node: &Node,
        consistency: Consistency,
        deadline: Instant,
    ) -> Result<(Option<Line>, NextStep), Interrupted> {
        let Listed { key, kind: listed_kind, .. } = &self.listed;
        let words = vec![key.clone(), cursor.place.to_string().into(), ITEMS_AT_ONCE.into()];
        let call = node.parse(b"ITEMS", words).expect("these words are its own");
        let answer = node.run(&mut vec![call], consistency, deadline).await?;
        let output = answer.body.into_iter().next();
        let Some(Output::List(parts)) = output else { return Ok((None, NextStep::Reread)) };
        let [
            Output::Status(kind),
            Output::Integer(revision),
            Output::Integer(next),
            Output::List(items),
            ends @ ..,
        ] = &parts[..]
        else {
            unreachable!("ITEMS answers with four parts at least")
        };
        if kind != listed_kind.name() {
            return Ok((None, NextStep::Reread));
        }
        let revision = Revision(revision.cast_unsigned());
        if *listed_kind == Kind::List && revision != cursor.revision && cursor.place != 0 {
            if LIST_ATTEMPTS_MAX <= cursor.attempts {
                return Err(Interrupted::Changing(key.clone()));
            }
            self.source =
                Source::Items(ItemsCursor { place: 0, revision, attempts: cursor.attempts + 1 });
            self.lines = ItemLines::new(self.first.clone(), *listed_kind);
            return Ok((None, NextStep::Continue));
        }
        let ends = ends.first().map(|ends| {
            let Output::List(ends) = ends else { unreachable!("they are a list") };
            ends.iter().map(number).collect()
        });
        let page = ItemPage { words: items.iter().map(word).collect(), ends, next: None };
        self.source = Source::Items(ItemsCursor { place: *next, revision, ..cursor });
        Ok((self.lines.line(page), if *next == 0 { NextStep::End } else { NextStep::Continue }))
    }
}

fn number(output: &Output) -> u64 {
    let Output::Integer(number) = output else { unreachable!("each is a number") };
    number.cast_unsigned()
}

fn word(output: &Output) -> Bytes {
    if let Output::Number(text) = output {
        return text.clone().into();
    }
    let Output::Bytes(bytes) = output else { unreachable!("items are bytes, and scores numbers") };
    bytes.clone()
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;
    use serde_json::{Value, json};

    use crate::http::fixture::{Connection, with_connection};

    async fn run(connection: &Connection, words: Value) -> Value {
        let answer = connection.ask("admin", "POST /v1/command", &words.to_string()).await;
        let mut answer: Value = serde_json::from_str(&answer).unwrap();
        assert!(answer.get("result").is_some(), "{answer}");
        answer["result"].take()
    }

    #[test]
    fn export_shows_one_moment_of_collections_that_keep_changing() {
        with_connection(2, async |connection| {
            let item = |number: usize| format!("{number:02}").repeat(20_000);
            for number in 0..40 {
                run(connection, json!(["HSET", "hash", number, item(number)])).await;
                run(connection, json!(["RPUSH", "list", item(number)])).await;
                run(connection, json!(["XADD", "stream", number + 1, "f", item(number)])).await;
                run(connection, json!(["ZADD", "zset", number, item(number)])).await;
            }
            run(connection, json!(["HEXPIRE", "hash", 600, "FIELDS", 1, 7])).await;
            run(connection, json!(["EXPIRE", "list", 600])).await;
            let contents = async || {
                let mut contents = Vec::new();
                for read in [
                    json!(["HGETALL", "hash"]),
                    json!(["HEXPIRETIME", "hash", "FIELDS", 2, 7, 8]),
                    json!(["LRANGE", "list", 0, -1]),
                    json!(["XRANGE", "stream", "-", "+"]),
                    json!(["ZRANGE", "zset", 0, -1, "WITHSCORES"]),
                ] {
                    contents.push(run(connection, read).await);
                }
                contents
            };
            let before = contents().await;
            let mut body = connection.begin(Some("admin"), "GET /v1/export", "").await.into_body();
            let mut export = String::new();
            while let Some(frame) = body.frame().await {
                let chunk = frame.unwrap().into_data().unwrap();
                export += str::from_utf8(&chunk).unwrap();
                let first = chunk.split(|byte| *byte == b'\n').next().unwrap();
                let line: Value = serde_json::from_slice(first).unwrap_or_default();
                match line["key"].as_str() {
                    Some("list") => run(connection, json!(["LPOP", "list"])).await,
                    Some(key) => run(connection, json!(["DEL", key])).await,
                    None => continue,
                };
            }
            assert!(export.ends_with("{\"end\":{\"keys\":4}}\n"));
            assert_eq!(run(connection, json!(["EXISTS", "hash"])).await, 0);
            let imported = connection.ask("admin", "POST /v1/import", &export).await;
            assert!(imported.contains("\"stored\":4"), "{imported}");
            assert!(contents().await == before);
            assert!(run(connection, json!(["TTL", "list"])).await.as_i64() > Some(500));
        });
    }
}

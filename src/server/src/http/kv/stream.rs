//! The JSON of a command's reply that is too large to be held, made a page at a time as the client reads it.

use std::io;

use axum::body::Body;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use steadfast_client::api::key::to_key64;
use steadfast_service::keys::large_replies::ReplyStream;
use steadfast_state::commands::paged::{ReplyFragment, ReplyShape};

use super::command::reply_to_json;

/// Returns the body of a `CommandAnswer`. If the point-in-time view that the reply is read from is lost, the body
/// breaks off: only that can tell the client.
pub(super) fn streamed_answer(reply: ReplyStream) -> Body {
    let pages = stream::try_unfold((reply, Vec::new()), |(mut reply, mut begun)| async move {
        let mut json = Vec::new();
        let page = reply.next_page().await.map_err(|error| {
            tracing::warn!(%error, "a large reply cannot be completed");
            io::Error::other(error)
        })?;
        for fragment in &page {
            put_fragment(fragment, &mut begun, &mut json)?;
        }
        Ok::<_, io::Error>((!page.is_empty()).then(|| (Bytes::from(json), (reply, begun))))
    });
    let text = |text: &'static str| stream::iter([Ok(Bytes::from(text))]);
    Body::from_stream(text("{\"result\":").chain(pages).chain(text("}")))
}

/// Appends a fragment of a reply as JSON. `begun` has the shape of each open array or map, and its elements so far.
fn put_fragment(fragment: &ReplyFragment, begun: &mut Vec<(ReplyShape, u64)>, json: &mut Vec<u8>) -> io::Result<()> {
    if let (ReplyFragment::Whole(_) | ReplyFragment::Begin { .. }, Some((shape, count))) = (fragment, begun.last_mut())
    {
        let begins_pair = *shape == ReplyShape::Named && count.is_multiple_of(2);
        let separator = match (*count, begins_pair) {
            (0, false) => "",
            (0, true) => "[",
            (_, false) => ",",
            (_, true) => "],[",
        };
        json.extend(separator.as_bytes());
        *count += 1;
    }
    match fragment {
        ReplyFragment::Whole(reply) => {
            let word = reply_to_json(reply).map_err(|problem| io::Error::other(problem.detail))?;
            serde_json::to_writer(json, &word)?;
        }
        ReplyFragment::Begin { shape, .. } => {
            json.extend(brackets(*shape).0.as_bytes());
            begun.push((*shape, 0));
        }
        ReplyFragment::Piece(bytes) if matches!(begun.last(), Some((ReplyShape::Text, _))) => {
            let quoted = serde_json::to_vec(str::from_utf8(bytes).map_err(io::Error::other)?)?;
            json.extend(&quoted[1..quoted.len() - 1]);
        }
        ReplyFragment::Piece(bytes) => json.extend(to_key64(bytes).as_bytes()),
        ReplyFragment::End => {
            let (shape, count) = begun.pop().expect("only what has begun ends");
            if shape == ReplyShape::Named && 0 < count {
                json.push(b']');
            }
            json.extend(brackets(shape).1.as_bytes());
        }
    }
    Ok(())
}

fn brackets(shape: ReplyShape) -> (&'static str, &'static str) {
    match shape {
        ReplyShape::Text => ("\"", "\""),
        ReplyShape::Binary => ("{\"base64url\":\"", "\"}"),
        ReplyShape::List | ReplyShape::Set | ReplyShape::Map | ReplyShape::Pairs | ReplyShape::Named => ("[", "]"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::http::fixture::run_test_on_in_memory_http;

    #[test]
    fn a_large_reply_is_streamed_as_the_same_json() {
        run_test_on_in_memory_http(1, async |http| {
            let run = async |words: Value| {
                let answer = http.request_text("admin", "POST /v1/command", &words.to_string()).await;
                serde_json::from_str::<Value>(&answer).unwrap()["result"].take()
            };
            let (text, binary) = (json!("a\u{e9}\"".repeat(40_000)), json!({"base64url": "____".repeat(330_000)}));
            assert_eq!(run(json!(["MSET", "text", text, "binary", binary])).await, "OK");
            let values = run(json!(["MGET", "text", "none", "binary", "binary", "binary", "binary", "binary"])).await;
            assert!(values == json!([text, null, binary, binary, binary, binary, binary]));
        });
    }
}

//! Calls about many keys at once.

use super::fan_out::{BatchRoute, EncodedBatchItem};
use super::kv::Consistency;
use super::{ApiRequest, Client, ClientError};
use crate::api::key::to_key64;
use crate::api::many::{BATCH_PATH, Item, MGET_PATH, ManyAnswer};
use crate::api::ops::{Op, text_or_base64};
use crate::api::prefix::{self, DeletePrefixAnswer, DeletePrefixRequest};
use crate::api::problem::code;
use crate::api::slot;

impl Client {
    /// Deletes keys that begin with `prefix`, which must not be empty, in one commit.
    pub async fn delete_prefix(&self, prefix: &[u8]) -> Result<DeletePrefixAnswer, ClientError> {
        let (prefix, prefix64) = text_or_base64(prefix);
        let request = DeletePrefixRequest { prefix, prefix64 };
        let mut call = ApiRequest::post_json(prefix::PATH.to_owned(), &request);
        if let Some(key) = &self.idempotency_key {
            call = call.with_header(crate::api::header::IDEMPOTENCY_KEY, key);
        }
        self.send(call).await?.parse_json(true)
    }

    /// Reads any number of keys and returns one item per key, in order. A routed client asks the
    /// leaders concurrently; if one does not respond, its items report that.
    pub async fn mget(&self, keys: &[Vec<u8>], consistency: Consistency) -> Result<ManyAnswer, ClientError> {
        let mut target = MGET_PATH.to_owned();
        consistency.append_query_parameters(&mut target);
        let frame = BatchRoute { target, list_field: "keys64" };
        let piece = |key: &Vec<u8>| EncodedBatchItem {
            slot: Some(slot::of(key)),
            is_read_only: true,
            json: format!("\"{}\"", to_key64(key)).into_bytes(),
        };
        let pieces: Vec<_> = keys.iter().map(piece).collect();
        let mut response = self.send_in_batches(&frame, &pieces).await?;
        let mut missing = response_full_item_indexes(&response.results);
        while !missing.is_empty() {
            let again: Vec<_> = missing.iter().map(|place| pieces[*place].clone()).collect();
            let Ok(more) = self.send_in_batches(&frame, &again).await else { break };
            for (place, item) in missing.iter().zip(more.results) {
                response.results[*place] = item;
            }
            let still = response_full_item_indexes(&response.results);
            if still.len() == missing.len() {
                break;
            }
            missing = still;
        }
        Ok(response)
    }

    /// Executes any number of operations, those of one slot in order, and returns one item each, in
    /// order. A routed client sends to the leaders concurrently; if one does not respond, its items
    /// report their outcome. After a failed request no more are sent.
    pub async fn batch(&self, ops: Vec<Op>) -> Result<ManyAnswer, ClientError> {
        let frame = BatchRoute { target: BATCH_PATH.to_owned(), list_field: "ops" };
        let piece = |op: &Op| EncodedBatchItem {
            slot: op.key().map(|key| slot::of(&key)),
            is_read_only: matches!(op, Op::Get(_)),
            json: serde_json::to_vec(op).expect("strings and numbers become JSON"),
        };
        let pieces: Vec<_> = ops.iter().map(piece).collect();
        self.send_in_batches(&frame, &pieces).await
    }
}

/// Returns the indexes of reads that did not fit in their response.
fn response_full_item_indexes(results: &[Item]) -> Vec<usize> {
    let full = |item: &Item| item.problem.as_ref().is_some_and(|it| it.code == code::RESPONSE_FULL);
    let places = results.iter().enumerate().filter(|(_, item)| full(item));
    places.map(|(place, _)| place).collect()
}

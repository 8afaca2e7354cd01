//! The sizes of the keys that a partial restore replaces or deletes, for a user who is no administrator.

use futures_util::{StreamExt, TryStreamExt, stream};
use steadfast_client::api::backup::KeySizesRequest;
use steadfast_client::api::command::Word;
use steadfast_client::api::key::to_key64;
use steadfast_client::api::many::ITEMS_MAX;
use steadfast_client::exit::Exit;
use steadfast_client::{Client, ClientError};
use steadfast_codec::limits;
use steadfast_codec::types::Key;

pub(super) const CONCURRENT_COMMANDS: usize = 32;
/// So many bytes of names fit into a request, in base64url.
const NAMES_BYTES_MAX: usize = limits::VALUE_BYTES_MAX / 2;
const _: () = assert!(limits::LONG_KEY_BYTES_MAX <= NAMES_BYTES_MAX);

/// Returns the bytes of each key. `None`: this user is not told them.
pub(super) async fn sizes_for_user(client: &Client, keys: &[Key]) -> Result<Option<Vec<u64>>, ClientError> {
    match sizes_for_writer(client, keys).await {
        // A user who only reads may still run `--check`.
        Err(error) if error.exit() == Exit::NotAuthorised => {}
        sizes => return sizes.map(Some),
    }
    match memory_usages(client, keys).await {
        Err(error) if error.exit() == Exit::NotAuthorised => Ok(None),
        usages => usages.map(Some),
    }
}

async fn sizes_for_writer(client: &Client, mut keys: &[Key]) -> Result<Vec<u64>, ClientError> {
    let mut sizes = Vec::with_capacity(keys.len());
    while !keys.is_empty() {
        let request = first_request(keys);
        sizes.extend(client.key_sizes(&request).await?.bytes);
        keys = &keys[request.keys64.len()..];
    }
    Ok(sizes)
}

/// Asks for as many of the first keys as one request takes, which is at least one.
fn first_request(keys: &[Key]) -> KeySizesRequest {
    let (db, mut names_bytes) = (keys[0].db(), 0);
    let taken = keys.iter().take(ITEMS_MAX).take_while(|key| {
        names_bytes += key.as_bytes().len();
        key.db() == db && names_bytes <= NAMES_BYTES_MAX
    });
    KeySizesRequest { db: db.number(), keys64: taken.map(|key| to_key64(key.as_bytes())).collect() }
}

async fn memory_usages(client: &Client, keys: &[Key]) -> Result<Vec<u64>, ClientError> {
    let usage = async |key: &Key| {
        let words: [&[u8]; 3] = [b"MEMORY", b"USAGE", key.as_bytes()];
        let reply = client.clone().with_db(key.db().number()).command(&words).await?.result;
        Ok::<u64, ClientError>(if let Word::Integer(bytes) = reply { u64::try_from(bytes).unwrap_or(0) } else { 0 })
    };
    stream::iter(keys).map(usage).buffered(CONCURRENT_COMMANDS).try_collect().await
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;
    use steadfast_client::transport::{Request, Response, Transport};
    use steadfast_codec::types::Database;
    use tokio::sync::oneshot;

    use super::*;

    /// A node that refuses all of the user's requests.
    #[derive(Debug)]
    struct RefusingNode;

    impl Transport for RefusingNode {
        fn send(&self, _request: Request) -> oneshot::Receiver<Response> {
            let (status, code) = (403_u16, "forbidden");
            let problem = json!({
                "code": code, "title": "", "status": status, "detail": "", "outcome": "not_applied", "retry": "never",
            });
            let answer = http::Response::builder().status(status).header("content-type", "application/problem+json");
            let (sender, response) = oneshot::channel();
            sender.send(answer.body(problem.to_string()).unwrap().into()).unwrap();
            response
        }
    }

    fn key(db: u8, name_bytes: usize) -> Key {
        Key::new(Database::new(db).unwrap(), vec![b'k'; name_bytes].into()).unwrap()
    }

    #[test]
    fn sizes_that_a_user_is_not_told_are_unknown() {
        steadfast_sim::simulate(7, async {
            let client = Client::new(&["http://node".to_owned()], None).unwrap().with_transport(Arc::new(RefusingNode));
            assert_eq!(sizes_for_user(&client, &[key(0, 1)]).await.unwrap(), None);
        });
    }

    #[test]
    fn a_request_has_one_database_and_a_bounded_size() {
        let count = |keys: &[Key]| first_request(keys).keys64.len();
        assert_eq!(count(&[key(0, 1), key(0, 2), key(3, 1)]), 2);
        assert_eq!(count(&vec![key(0, 1); ITEMS_MAX + 1]), ITEMS_MAX);
        assert_eq!(count(&vec![key(3, limits::LONG_KEY_BYTES_MAX); 3]), 2);
    }
}

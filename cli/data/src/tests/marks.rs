//! The files of a change stream, as a node makes them of what it has noted.

use std::cell::Cell;

use steadfast_backup::reader::BackupContent;
use steadfast_codec::types::Revision;
use steadfast_state::machine::changes::ReplayedKeys;

use super::*;

/// The keys that a stream's files have made so far.
#[derive(Default)]
struct StreamReader {
    keys: ReplayedKeys,
    mark: Option<u64>,
}

impl StreamReader {
    /// Applies the next file, and returns the bytes of its calls.
    async fn read_next(&mut self, connection: &HttpTestConnection) -> usize {
        let file = post(connection, "/v1/backup/changes", json!({ "previous": self.mark, "is_whole": false })).await;
        let (mut reader, mut input, mut bytes) = (BackupReader::new(true), &file[..], 0);
        while let Some(content) = reader.read_content(&mut input).unwrap() {
            match content {
                BackupContent::Keys(next) => next.keys.into_iter().for_each(|it| self.keys.store(it)),
                BackupContent::Changes(calls) => {
                    calls.iter().for_each(|call| self.keys.apply(call).unwrap());
                    bytes += calls.iter().map(|call| call.encoded_bytes()).sum::<usize>();
                }
            }
        }
        self.mark = reader.finish().unwrap().summary.mark.map(|mark| mark.id);
        bytes
    }

    async fn assert_catches_up(mut self, connection: &HttpTestConnection, node: &Node) {
        self.read_next(connection).await;
        let (backup, now) = (request(connection, "GET /v1/backup", "").await, LogTime(node.wall_ms()));
        let slots = Slot::new(0).unwrap()..=Slot::new(Slot::COUNT - 1).unwrap();
        let state = self.keys.into_shard(slots, now, Revision(0));
        assert_same_keys(&keys_of(&backup, now), &state.keyspace().iter().filter_map(|it| live_key(it, now)).collect());
    }
}

#[test]
fn whatever_the_declared_commands_store_reaches_a_quick_and_a_slow_reader() {
    run_test_without_token(1, async |connection, node| {
        let [mut quick, mut slow] = [(); 2].map(|()| StreamReader::default());
        slow.read_next(connection).await;
        let is_written = Cell::new(false);
        let write = async {
            Box::pin(workload::run(&node, steadfast_sim::test_seed())).await;
            is_written.set(true);
        };
        let read = async {
            let mut files_with_changes = 0;
            while !is_written.get() {
                files_with_changes += usize::from(0 < quick.read_next(connection).await);
            }
            files_with_changes
        };
        let ((), files_with_changes) = futures_util::future::join(Box::pin(write), Box::pin(read)).await;
        assert!(100 < files_with_changes, "{files_with_changes}");
        quick.assert_catches_up(connection, &node).await;
        slow.assert_catches_up(connection, &node).await;
    });
}

#[test]
fn a_file_has_only_what_has_changed_through_flushes_splits_and_merges() {
    run_test_without_token(1, async |connection, node| {
        for key in ["a", "b"] {
            let members = (0..5_000).map(|number| format!("{number:020}"));
            post(connection, "/v1/command", Vec::from_iter(["SADD", key].map(String::from).into_iter().chain(members)))
                .await;
        }
        let mut reader = StreamReader::default();
        reader.read_next(connection).await;
        let steps = [
            ("/v1/command", json!(["EXPIRE", "a", 9_000])),
            ("/v1/command?db=1", json!(["EVAL", "return redis.call('FLUSHDB')", 0])),
            ("/v1/shards/1/split", json!({})),
            ("/v1/command", json!(["EVAL", "redis.call('SELECT', 1) return redis.call('FLUSHDB')", 0])),
            ("/v1/shards/2/merge", json!({ "with": 3 })),
        ];
        for (number, (path, body)) in steps.into_iter().enumerate() {
            post(connection, "/v1/command?db=1", json!(["SET", number, 1])).await;
            post(connection, "/v1/command", json!(["SADD", "b", number])).await;
            post(connection, path, &body).await;
            sleep(Duration::from_secs(10)).await;
            post(connection, "/v1/command", json!(["SADD", "a", number])).await;
            let bytes = reader.read_next(connection).await;
            assert!((1..1_000).contains(&bytes), "{path} {body} has led to {bytes} bytes");
        }
        reader.assert_catches_up(connection, &node).await;
    });
}

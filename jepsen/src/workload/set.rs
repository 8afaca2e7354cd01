//! The set workload: elements are added under faults and read back after healing.
//!
//! The set is read by listing, each page as one operation: occasionally under faults, and finally
//! through every node. If the final listing is impossible (a leaderless shard, or the Redis
//! protocol), every key that was ever attempted is read individually, as one operation.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use rand::RngExt;
use steadfast_client::api::list::{ListItem, PAGE_MAX};
use steadfast_client::list::Listing;
use tokio::task::JoinSet;

use crate::history::{
    Completion, HistoryEventPayload, HistoryEventType, HistoryKeyPageInfo, HistoryValue, Invocation, JepsenOpFunction,
    ReadMode,
};
use crate::workload::reply::{UNPARSABLE_VALUE, WorkloadOpSuccess, parse_value};
use crate::workload::session::WorkloadClient;
use crate::workload::{FINAL_READ_ATTEMPTS, FINAL_READERS, WorkloadContext};

/// One in this many operations lists the whole set, for a client that may list keys.
const LIST_ONE_IN: u32 = 300;
/// After an indeterminate add, when a read is likeliest to be stale, one in this many operations is a listing.
const LIST_ONE_IN_AFTER_UNKNOWN: u32 = 3;
/// Keys per page during faults: fewer than the maximum, so that a listing has many pages.
const PAGE_KEYS: u32 = 200;
const FINAL_READ_BATCH_KEYS: usize = 50;
/// Maximum pages of one listing: more than any run has elements for.
const PAGES_MAX: usize = 100_000;

pub(super) async fn run_set_client(mut session: WorkloadClient) {
    let mut one_of = LIST_ONE_IN;
    while session.wait_for_turn().await {
        if session.may_list_keys() && session.random.random_range(0..one_of) == 0 {
            // A page that was refused is in the history, and the list ends there.
            list_all_pages(&mut session, PAGE_KEYS, 1).await;
            one_of = LIST_ONE_IN;
            continue;
        }
        let element = session.shared.next_unique_value();
        let key = session.shared.key_name(element);
        // How it ended is in the history; the next element is another.
        let is_unknown = session.add_set_element(&key, element).await == HistoryEventType::Info;
        one_of = if is_unknown { LIST_ONE_IN_AFTER_UNKNOWN } else { LIST_ONE_IN };
    }
}

/// Lists the whole set, trying each page up to `attempts` times. Returns whether the listing reached the end.
async fn list_all_pages(session: &mut WorkloadClient, limit: u32, attempts: usize) -> bool {
    let (mut after, mut cursor) = (HistoryValue::Null, None);
    for _ in 0..PAGES_MAX {
        let mut attempt = 1;
        let (last, next) = loop {
            match session.list_page(limit, after.clone(), cursor.as_deref()).await {
                Ok(page) => break page,
                Err(_) if attempt < attempts => attempt += 1,
                Err(_) => return false,
            }
        };
        if next.is_none() {
            return true;
        }
        after = last.map_or(after, HistoryValue::One);
        cursor = next;
    }
    false
}

/// Reads the whole set through every node.
pub(super) async fn read_whole_set(shared: &Arc<WorkloadContext>) {
    for machine in shared.member_indexes() {
        let mut session = WorkloadClient::patient(shared, machine, machine);
        if !session.may_list_keys() || !list_all_pages(&mut session, PAGE_MAX, FINAL_READ_ATTEMPTS).await {
            read_set_one_key_per_element(shared, machine).await;
        }
    }
}

async fn read_set_one_key_per_element(shared: &Arc<WorkloadContext>, machine: usize) {
    let elements = shared.values.load(Ordering::Relaxed);
    let (node, mode) = (shared.machines[machine].node_id(), Some(ReadMode::Linearizable));
    let (process, function) = (shared.allocate_process_id(), JepsenOpFunction::ReadAll);
    let request = HistoryEventPayload { mode, node, ..HistoryEventPayload::default() };
    let begun = shared.recorder.invoke(Invocation { process, function, key: None, request });
    let mut readers = JoinSet::new();
    for reader in 0..FINAL_READERS as u64 {
        let mut session = WorkloadClient::patient(shared, machine, machine);
        let mine: Vec<_> = (reader..elements).step_by(FINAL_READERS).collect();
        readers.spawn(async move {
            let mut found = Vec::new();
            for elements in mine.chunks(FINAL_READ_BATCH_KEYS) {
                found.extend(session.read_present_elements(machine, elements).await?);
            }
            Ok(found)
        });
    }
    let read: Result<Vec<_>, String> = readers.join_all().await.into_iter().collect();
    let end = match read {
        Ok(parts) => {
            let elements: BTreeSet<_> = parts.into_iter().flatten().collect();
            let value = HistoryValue::Many(elements.into_iter().collect());
            Completion::Ok(HistoryEventPayload { value, mode, node, ..HistoryEventPayload::default() })
        }
        Err(why) => Completion::Fail(why),
    };
    shared.recorder.complete(begun, end);
}

impl WorkloadClient {
    /// Reads a page of up to `limit` elements of the set. `after` and `cursor` both say where the page starts. Returns
    /// the page's last element, and the cursor of the next page.
    async fn list_page(
        &mut self,
        limit: u32,
        after: HistoryValue,
        cursor: Option<&str>,
    ) -> Result<(Option<u64>, Option<String>), HistoryEventType> {
        let prefix = self.shared.prefix.clone().into_bytes();
        let listing = Listing { prefix, values: true, limit: Some(limit) };
        let mode = Some(ReadMode::Linearizable);
        let asked = HistoryEventPayload { value: after, mode, ..HistoryEventPayload::default() };
        let (machine, begun) =
            self.pick_node_and_record_invoke(self.build_invocation(JepsenOpFunction::List, "", asked));
        let read = self.connection(machine).http_client().list(&listing, cursor).await;
        let elements: Vec<_> = read.iter().flat_map(|page| &page.items).collect();
        let elements: Vec<_> = elements.into_iter().map(|item| self.parse_listed_set_element(item)).collect();
        let next = read.as_ref().ok().and_then(|page| page.cursor.clone());
        let last = elements.last().copied();
        let reply = read.map_err(Into::into).map(|page| {
            let shards = page.shards.iter().map(|it| (it.shard, it.applied.0)).collect();
            let page = Some(HistoryKeyPageInfo { more: page.cursor.is_some(), shards });
            let payload = HistoryEventPayload {
                value: HistoryValue::Many(elements),
                mode,
                page,
                ..HistoryEventPayload::default()
            };
            WorkloadOpSuccess { payload, ..WorkloadOpSuccess::default() }
        });
        self.complete_operation(begun, "", reply, false).await.map(|_| (last, next))
    }

    /// Returns the element that a listed key holds, or `UNPARSABLE_VALUE` if that element does not belong under the
    /// key.
    fn parse_listed_set_element(&self, item: &ListItem) -> u64 {
        let element = parse_value(item.value.as_deref().unwrap_or_default().as_bytes());
        let is_its = item.key.as_ref() == Some(&self.shared.key_name(element));
        if is_its { element } else { UNPARSABLE_VALUE }
    }

    /// Returns which of `elements` are in the set, according to one node. Each is read from its own key; a wrong value
    /// there counts as an element that nobody added.
    async fn read_present_elements(&mut self, machine: usize, elements: &[u64]) -> Result<Vec<u64>, String> {
        let keys: Vec<_> = elements.iter().map(|element| self.shared.key_name(*element)).collect();
        let mut attempt = 1;
        loop {
            match self.connection(machine).get_many(&keys).await {
                Ok(values) => return Ok(values.into_iter().flatten().collect()),
                Err(failure) if attempt == FINAL_READ_ATTEMPTS => {
                    return Err(format!("{} cannot be read: {}", keys[0], failure.why));
                }
                Err(_) => attempt += 1,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;
    use crate::history::{HistoryRecorder, OperationHistory, read_history_file};
    use crate::workload::{JepsenNodeEndpoints, RotatingKeyPool};

    /// Answers each request by its first line, with a status and a body.
    async fn serve_mock_http(listener: TcpListener, response: fn(&str) -> (u16, &'static str)) {
        loop {
            let (mut stream, _) = listener.accept().await.expect("somebody comes");
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                head.push(stream.read_u8().await.expect("a whole head"));
            }
            let head = String::from_utf8_lossy(&head);
            let (status, body) = response(head.lines().next().unwrap_or_default());
            let length = body.len();
            let text = format!(
                "HTTP/1.1 {status} x\r\ncontent-length: {length}\r\nconnection: close\r\n\
         steadfast-revision: 7\r\n\r\n{body}"
            );
            stream.write_all(text.as_bytes()).await.expect("it listens");
        }
    }

    /// Returns the history of the final reading of elements 1 and 2.
    async fn final_read_history(response: fn(&str) -> (u16, &'static str)) -> OperationHistory {
        let dir = tempfile::tempdir().expect("there is room for a file");
        let path = dir.path().join("history.jsonl");
        let recorder = Arc::new(HistoryRecorder::create(&path).expect("a new file"));
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let at = listener.local_addr().expect("it is bound");
        let nodes = vec![JepsenNodeEndpoints::new(Some(1), format!("http://{at}"))];
        let keys = RotatingKeyPool::new(1, 1, 1);
        let shared = Arc::new(WorkloadContext::new(Arc::clone(&recorder), nodes, "r".to_owned(), 1, keys));
        shared.values.store(3, Ordering::Relaxed);
        tokio::select! {
            biased;
            () = read_whole_set(&shared) => {}
            () = serve_mock_http(listener, response) => {}
        }
        recorder.finish().expect("it was written");
        read_history_file(&path).expect("it was written so")
    }

    const NO_LEADER: &str = r#"{"code":"no-leader","title":"x","status":503,"detail":"x",
"outcome":"not_applied","retry":"safe","hint":"x"}"#;

    #[tokio::test]
    async fn set_workloads_final_read_pages_through_the_whole_set() {
        let history = final_read_history(|line| {
            // A key that does not hold its element, and the end.
            let first = r#"{"items":[{"key":"r1.0","value":"1","revision":"7"}],"cursor":"c",
        "shards":[{"shard":1,"applied":"9"}]}"#;
            let last = r#"{"items":[{"key":"r2.0","value":"1","revision":"8"}],"shards":[]}"#;
            (200, if line.contains("cursor=c") { last } else { first })
        });
        let history = history.await;
        let told = history.operations.iter().map(|it| {
            let response = it.ok_payload().expect("it was answered");
            let more = response.page.as_ref().is_some_and(|page| page.more);
            (it.function, it.value.clone(), response.value.clone(), more)
        });
        let expected = [
            (JepsenOpFunction::List, HistoryValue::Null, HistoryValue::Many(vec![1]), true),
            (JepsenOpFunction::List, HistoryValue::One(1), HistoryValue::Many(vec![u64::MAX]), false),
        ];
        assert_eq!(told.collect::<Vec<_>>(), expected);
        let shards = history.operations[0].ok_payload().and_then(|it| it.page.clone());
        assert_eq!(shards.map(|page| page.shards), Some(vec![(1, 9)]));
    }

    #[tokio::test]
    async fn set_workloads_final_read_falls_back_to_gets_if_listing_fails() {
        let history = final_read_history(|line| {
            if line.contains("/v1/kv?prefix64=") {
                return (503, NO_LEADER);
            }
            if line.contains("/v1/kv/r2.0") {
                (200, "2")
            } else {
                (
                    404,
                    r#"{"code":"key-not-found",
        "title":"x","status":404,"detail":"x","outcome":"not_applied","retry":"never","hint":"x"}"#,
                )
            }
        });
        let history = history.await;
        let pages: Vec<_> = history.operations.iter().filter(|it| it.function == JepsenOpFunction::List).collect();
        assert_eq!(pages.len(), FINAL_READ_ATTEMPTS);
        assert!(pages.iter().all(|it| it.error() == Some("503 no-leader")), "{pages:?}");
        let last = history.operations.last().expect("there is one");
        assert_eq!(last.function, JepsenOpFunction::ReadAll);
        assert_eq!(last.ok_payload().map(|it| it.value.clone()), Some(HistoryValue::Many(vec![2])));
    }
}

//! Histories against a list of all events, and the bytes of pages.

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use steadfast_codec::types::{Database, Key, Revision};
use steadfast_codec::{Decode, Encode};

use super::page::EFFECTS;
use super::*;

fn sample_event(number: usize) -> KeyEvent {
    KeyEvent {
        key: Key::try_from(Bytes::from(format!("{}/{number}", number % 3))).unwrap(),
        effect: EFFECTS[number % EFFECTS.len()],
        operation: "SET".into(),
        revision: Revision(number as u64),
    }
}

#[test]
fn watch_history_returns_every_event_or_reports_a_gap() {
    let bytes_max = 3 * limits::HISTORY_PAGE_BYTES;
    let mut random = StdRng::seed_from_u64(1);
    let [history, mirror] = [(); 2].map(|()| ShardEventHistory::new(WatchEventCursor::default(), bytes_max));
    let (mut all, mut gaps) = (Vec::new(), 0);
    for index in 0..100 {
        let count = [0, 1, 40, 400][random.random_range(0..4)];
        let events: Vec<_> = (all.len()..all.len() + count).map(sample_event).collect();
        history.append_entry_events(index, &events);
        all.extend((0..).map(|offset| WatchEventCursor { index, offset }).zip(events));
        // The mirror falls behind for a while.
        if !(10..70).contains(&index) {
            mirror.append_page(
                &WatchEventPage::from_bytes(history.read_page(mirror.end_cursor(), b"").to_bytes()).unwrap(),
            );
        }
        for source in [&history, &mirror] {
            let held: usize = source.ring.lock().chunks.iter().map(|it| it.records.len()).sum();
            assert!(held <= bytes_max);
            let from = WatchEventCursor { index: random.random_range(0..=index), offset: 7 };
            let mut page = source.read_page(from, b"1/");
            assert!(from <= page.start && (from < page.end || source.end_cursor() <= from));
            gaps += usize::from(from < page.start);
            let range = page.start..page.end;
            for (cursor, event) in all.iter().filter(|(cursor, _)| range.contains(cursor)) {
                if event.key.as_bytes().starts_with(b"1/") {
                    assert_eq!((page.pop().as_ref(), page.start), (Some(event), cursor.next()));
                }
            }
            assert_eq!(page.pop(), None);
        }
    }
    assert!((1..150).contains(&gaps), "{gaps}");
}

#[test]
fn watch_history_page_matches_golden_bytes() {
    let history = ShardEventHistory::new(WatchEventCursor::after_entry(1), 1_000);
    history.append_entry_events(2, &[sample_event(4)]);
    let cursor = |index| [0, 0, 0, 0, 0, 0, 0, index, 0, 0, 0, 0];
    let record = b"\0\0\0\0\0\0\0\x04\x04\x03\0\x03SET1/4";
    let expected = [&cursor(2)[..], &cursor(3), &cursor(2), record].concat();
    assert_eq!(history.read_page(WatchEventCursor::default(), b"").to_bytes(), expected);
}

#[test]
fn corrupt_watch_history_page_never_panics() {
    let history = ShardEventHistory::new(WatchEventCursor::default(), 1_000);
    history.append_entry_events(0, &[sample_event(1), sample_event(2), sample_event(3)]);
    let mut random = StdRng::seed_from_u64(2);
    for _ in 0..steadfast_sim::test_rounds(5_000) {
        let mut bytes = history.read_page(WatchEventCursor::default(), b"").to_bytes().to_vec();
        let at = random.random_range(0..bytes.len());
        bytes[at] = random.random();
        bytes.truncate(random.random_range(0..2 * bytes.len()));
        if let Ok(mut page) = WatchEventPage::from_bytes(&bytes[..]) {
            assert_eq!(page.to_bytes(), bytes);
            while page.pop().is_some() {
                assert!(page.start <= page.end);
            }
        }
    }
}

#[test]
fn events_of_the_longest_keys_keep_their_database_and_fit_into_frames() {
    let key = Key::new(Database::new(3).unwrap(), vec![7; limits::LONG_KEY_BYTES_MAX].into()).unwrap();
    let event = KeyEvent { key, ..sample_event(0) };
    let history = ShardEventHistory::new(WatchEventCursor::default(), limits::HISTORY_BYTES_MAX);
    history.append_entry_events(0, &vec![event.clone(); limits::HISTORY_CHUNK_EVENTS_MAX]);
    let bytes = history.read_page(WatchEventCursor::default(), &[7]).to_bytes();
    assert!(bytes.len() < limits::FRAME_BYTES_MAX);
    assert!(WatchEventPage::from_bytes(bytes).unwrap().pop() == Some(event));
}

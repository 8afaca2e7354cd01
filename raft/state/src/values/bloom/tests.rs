use super::*;

fn filled_filter(header: BloomHeader, items: u32) -> Bloom {
    let mut filter = Bloom::default();
    filter.init_if_new(header);
    (0..items).for_each(|item| _ = filter.add(&item.to_be_bytes()).unwrap());
    filter
}

#[test]
fn bloom_filters_have_no_false_negatives_and_meet_their_error_rate() {
    for (capacity, expansion) in [(3_100, 0), (100, 2), (620, 1)] {
        let filter = filled_filter(BloomHeader { capacity, expansion, hashes: 5, items: 0 }, 3_100);
        let found = |item: &u32| filter.contains(&item.to_be_bytes());
        assert!((0..3_100).all(|item| found(&item)));
        let wrong = (10_000..16_400).filter(found).count();
        assert!((50..=6_400 >> 5).contains(&wrong), "{wrong} with expansion {expansion}");
    }
}

/// Low rates cannot be sampled, so they are computed: the load of a block has a Poisson distribution.
#[test]
fn full_bloom_filter_layers_meet_every_error_rate() {
    for hashes in 2..=HASHES_MAX {
        let (blocks, bytes) = BloomLayer { number: 1, capacity: CAPACITY_MAX, hashes }.block_layout();
        let (mean, k) = (CAPACITY_MAX as f64 / blocks as f64, f64::from(hashes));
        let (mut log_probability, mut rate) = (-mean, 0.0);
        for load in (1..4_000).map(f64::from) {
            log_probability += (mean / load).ln();
            rate += log_probability.exp() * (1.0 - (-k * load / (8 * bytes) as f64).exp()).powf(k);
        }
        assert!(0.0 < rate && rate < 0.5_f64.powf(k), "{hashes}: {rate}");
    }
}

#[test]
fn largest_bloom_filter_allocates_only_one_block_per_added_item() {
    let largest = BloomHeader { capacity: CAPACITY_MAX, hashes: HASHES_MAX, ..BloomHeader::DEFAULT };
    assert_eq!([0, 1, 2].map(|items| filled_filter(largest, items).0.bytes()), [27, 1_035, 2_043]);
}

#[test]
fn bloom_filter_at_its_layer_limit_rejects_items() {
    let header = BloomHeader { capacity: 1, expansion: 1, ..BloomHeader::DEFAULT };
    let mut filter = filled_filter(header, LAYERS_MAX.into());
    filter.take_changed();
    assert_eq!(filter.add(b"more"), Err("filter is full: it has 64 sub-filters".into()));
    assert!(!filter.take_changed());
}

/// Logs and snapshots depend on the sizes of layers and on which bits an item sets.
#[test]
fn bloom_filter_encoding_is_stable() {
    let filter = filled_filter(BloomHeader::DEFAULT, 1_000);
    let bytes: Vec<u8> = filter.0.iter().flat_map(SequenceItemRef::bytes).copied().collect();
    assert_eq!((bytes.len(), crc32fast::hash(&bytes)), (3_368, 3_375_574_619));
}

#[test]
fn paged_export_misses_no_item_while_a_filter_grows() {
    let mut filter = filled_filter(BloomHeader { capacity: 1 << 20, ..BloomHeader::DEFAULT }, 100);
    let (mut copy, mut from) = (Bloom::default(), 0);
    loop {
        let (part, next) = filter.export_page(from, 7, usize::MAX);
        assert!(part.iter().all(|record| copy.load_record(record.bytes())));
        if next == 0 {
            break;
        }
        from = next;
        filter.add(&next.to_be_bytes()).unwrap();
    }
    assert!((0..100_u32).all(|item| copy.contains(&item.to_be_bytes())));
}

#[test]
fn corrupt_bloom_filters_never_panic() {
    let whole = filled_filter(BloomHeader { capacity: 2, ..BloomHeader::DEFAULT }, 5);
    let (mut rng, mut used) = (SeededRng::new(1), 0);
    for _ in 0..3_000 {
        let mut records: Vec<_> = whole.0.iter().map(|it| it.bytes().to_vec()).collect();
        let (record, at) = (rng.next_below(records.len()), rng.next_below(27));
        match rng.next_below(8) {
            0 => records[record].truncate(at),
            1 => drop(records.remove(record)),
            how => records[record][at] = [0, 0xff, rng.next_u64().to_le_bytes()[0]][how % 3],
        }
        let mut filter = Bloom::default();
        if records.iter().all(|record| filter.load_record(record)) {
            assert_eq!(filter.add(b"more").is_ok(), filter.contains(b"more"));
            used += 1;
        }
    }
    assert!((500..2_500).contains(&used), "{used}");
}

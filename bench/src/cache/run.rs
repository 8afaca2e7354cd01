//! Runs one workload on one group of fresh servers: a replay, or a fill.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use super::pipelines::{CachePipelines, CacheVerdict};
use super::report::{CacheErrorCount, CacheFigures};
use super::request::{CacheOperation, CacheRequest, ValueNoise};
use super::shapes::FillKind;
use crate::clock::{self, Nanos};
use crate::compare::request_options;
use crate::error::BenchError;
use crate::numbers::sanitize_for_terminal;
use crate::servers::{BenchScratchSpace, BenchServerFleet, BenchedSystemKind};
use crate::target::ServerEndpoint;
use crate::wire::{LoadProtocol, LoadRequestFailure};

const BATCH_REQUESTS_MAX: usize = 2_000;
/// A batch takes at most this part of the limit, since Valkey counts its clients' buffers as data.
const BATCHES_PER_LIMIT: u64 = 256;
const BATCH_BYTES_MAX: u64 = 4 << 20;
const ERROR_KINDS_MAX: usize = 16;
/// How often keys are counted in the counted half of a replay, and while a fill replaces all keys once.
const KEY_SAMPLES: u64 = 32;
const KEY_COUNT_ATTEMPTS: usize = 3;
/// A fill has levelled off if the means of two such series of samples are within half a percent.
const LEVEL_SAMPLES: usize = 8;
/// A node adapts its budget over time, so it must evict for this long.
const NODE_EVICTING_TIME_MIN: Nanos = 10 * clock::SECOND;
/// A fill gives up once it has evicted for this long, and has replaced all keys four times.
const EVICTING_TIME_MAX: Nanos = 60 * clock::SECOND;

#[derive(Debug)]
pub(super) struct CacheRun<'a> {
    fleet: &'a BenchServerFleet,
    site: &'a BenchScratchSpace<'a>,
    endpoint: ServerEndpoint,
    protocol: LoadProtocol,
    pipelines: CachePipelines<'a>,
    limit_bytes: u64,
    tally: CacheTally,
}

#[derive(Debug, Default)]
struct CacheTally {
    figures: CacheFigures,
    /// Whether each key has only one size, so that a hit of another size is wrong.
    has_fixed_sizes: bool,
}

impl<'a> CacheRun<'a> {
    pub(super) fn connect(
        fleet: &'a BenchServerFleet,
        site: &'a BenchScratchSpace<'a>,
        noise: &'a ValueNoise,
        limit_bytes: u64,
        has_fixed_sizes: bool,
    ) -> Result<Self, BenchError> {
        let is_memcached = fleet.kind == BenchedSystemKind::Memcached;
        let protocol = if is_memcached { LoadProtocol::Memcached } else { LoadProtocol::Redis };
        let endpoint = fleet.first_address(&[protocol], &request_options(1))?.0.endpoints.remove(0);
        let pipelines = CachePipelines::connect(endpoint.address, protocol, noise);
        let pipelines = pipelines.map_err(|error| lost_error(fleet, &error.to_string()))?;
        let tally = CacheTally { has_fixed_sizes, ..CacheTally::default() };
        Ok(Self { fleet, site, endpoint, protocol, pipelines, limit_bytes, tally })
    }

    /// Plays `count` requests, and measures the second half.
    pub(super) fn replay(
        mut self,
        mut requests: impl Iterator<Item = Result<CacheRequest, BenchError>>,
        count: u64,
    ) -> Result<CacheFigures, BenchError> {
        self.play(&mut requests, count / 2)?;
        let figures = &mut self.tally.figures;
        (figures.reads, figures.misses, figures.stored_bytes) = (0, 0, 0);
        let disk_before_bytes = self.fleet.resource_usage()?.disk_written_bytes;
        let (mut left, mut samples) = (count - count / 2, Vec::new());
        let step = left.div_ceil(KEY_SAMPLES).max(BATCH_REQUESTS_MAX as u64);
        while 0 < left {
            self.play(&mut requests, step.min(left))?;
            left -= step.min(left);
            samples.push(self.count_keys()?);
        }
        self.finish(mean(&samples), disk_before_bytes)
    }

    /// Writes new keys until the servers evict, and the number of their keys has levelled off.
    pub(super) fn fill(mut self, kind: FillKind) -> Result<CacheFigures, BenchError> {
        let disk_before_bytes = self.fleet.resource_usage()?.disk_written_bytes;
        let requests_per_key = if kind == FillKind::Hash { 2 } else { 1 };
        let time_min = if self.fleet.kind == BenchedSystemKind::Steadfast { NODE_EVICTING_TIME_MIN } else { 0 };
        let (mut requests, mut samples) = (kind.requests().map(Ok), Vec::new());
        let (mut written, mut kept, mut last_with_room) = (0, 0, clock::now());
        loop {
            let step = (kept / KEY_SAMPLES).max(BATCH_REQUESTS_MAX as u64);
            self.play(&mut requests, step * requests_per_key)?;
            (written, kept) = (written + step, self.count_keys()?);
            // A few keys can be missing because their writes failed.
            if written - written / 100 <= kept {
                last_with_room = clock::now();
                samples.clear();
                if self.limit_bytes < self.tally.figures.stored_bytes / 2 {
                    self.tally.figures.caveat = Some("it evicted nothing, with twice the limit stored");
                    return self.finish(kept, disk_before_bytes);
                }
                continue;
            }
            samples.push(kept);
            let evicting_time = clock::now() - last_with_room;
            let is_level = time_min <= evicting_time && has_levelled_off(&samples);
            if is_level || EVICTING_TIME_MAX <= evicting_time && 5 * kept <= written {
                self.tally.figures.caveat = (!is_level).then_some("the number of keys did not level off");
                return self.finish(mean(&samples[samples.len().saturating_sub(LEVEL_SAMPLES)..]), disk_before_bytes);
            }
        }
    }

    fn play(
        &mut self,
        requests: &mut impl Iterator<Item = Result<CacheRequest, BenchError>>,
        count: u64,
    ) -> Result<(), BenchError> {
        let batch_bytes_max = (self.limit_bytes / BATCHES_PER_LIMIT).min(BATCH_BYTES_MAX);
        let (mut batch, mut batch_bytes) = (Vec::new(), 0);
        for left in (0..count).rev() {
            let ended = || BenchError::usage("the trace got shorter during the run", "run it on a copy of the file");
            let request = requests.next().ok_or_else(ended)??;
            batch_bytes += request.payload_bytes() as u64;
            batch.push(request);
            if left == 0 || batch.len() == BATCH_REQUESTS_MAX || batch_bytes_max <= batch_bytes {
                // The second round stores what the first one missed, and leaves nothing more to do.
                while !batch.is_empty() {
                    self.site.check_interrupted()?;
                    let verdicts = self.pipelines.exchange(&batch);
                    // Ctrl-C reaches the servers too.
                    self.site.check_interrupted()?;
                    let verdicts = verdicts.map_err(|error| lost_error(self.fleet, &error.to_string()))?;
                    batch = self.tally.record(&batch, verdicts);
                }
                batch_bytes = 0;
            }
        }
        Ok(())
    }

    fn count_keys(&mut self) -> Result<u64, BenchError> {
        let mut why = String::new();
        for _ in 0..KEY_COUNT_ATTEMPTS {
            match self.endpoint.count_keys(self.protocol) {
                Ok(count) => return Ok(count),
                Err(error) => why = format!("its keys cannot be counted: {error}"),
            }
            self.site.check_interrupted()?;
            self.tally.record_failure(LoadRequestFailure::new("counting keys", &why));
        }
        Err(lost_error(self.fleet, &why))
    }

    fn finish(self, keys_kept: u64, disk_before_bytes: u64) -> Result<CacheFigures, BenchError> {
        let disk_bytes = self.fleet.resource_usage()?.disk_written_bytes.saturating_sub(disk_before_bytes);
        Ok(CacheFigures {
            keys_kept,
            disk_written_bytes: disk_bytes / self.fleet.server_count() as u64,
            peak_memory_bytes: self.fleet.peak_memory_bytes()?,
            ..self.tally.figures
        })
    }
}

impl CacheTally {
    /// Counts a batch as if each miss had been followed at once by its write, and returns those writes.
    fn record(&mut self, batch: &[CacheRequest], verdicts: Vec<CacheVerdict>) -> Vec<CacheRequest> {
        let mut refills = BTreeMap::new();
        for (request, verdict) in batch.iter().zip(verdicts) {
            let figures = &mut self.figures;
            match verdict {
                CacheVerdict::Hit(bytes) if !self.has_fixed_sizes || bytes == request.value_bytes => figures.reads += 1,
                CacheVerdict::Hit(_) | CacheVerdict::WrongValue => figures.wrong_values += 1,
                CacheVerdict::Miss => {
                    figures.reads += 1;
                    if let Entry::Vacant(refill) = refills.entry(request.key) {
                        figures.misses += 1;
                        if 0 < request.value_bytes {
                            refill.insert(CacheRequest { operation: CacheOperation::Set, ..*request });
                        }
                    }
                }
                CacheVerdict::Stored => {
                    figures.stored_bytes += request.payload_bytes() as u64;
                    refills.remove(&request.key);
                }
                CacheVerdict::NotStored if request.operation == CacheOperation::Delete => {
                    refills.remove(&request.key);
                }
                CacheVerdict::NotStored => {
                    if let Some(refill) = refills.get_mut(&request.key) {
                        *refill = CacheRequest { operation: CacheOperation::Set, ..*request };
                    }
                }
                CacheVerdict::Failed(failure) => self.record_failure(*failure),
            }
        }
        refills.into_values().collect()
    }

    fn record_failure(&mut self, LoadRequestFailure { kind, example }: LoadRequestFailure) {
        let errors = &mut self.figures.errors;
        let kind = if errors.len() < ERROR_KINDS_MAX || errors.contains_key(&kind) { kind } else { "other".to_owned() };
        errors.entry(kind).or_insert(CacheErrorCount { count: 0, example }).count += 1;
    }
}

fn lost_error(fleet: &BenchServerFleet, why: &str) -> BenchError {
    let what = format!("{} has stopped serving: {}", fleet.name, sanitize_for_terminal(why));
    BenchError::unavailable(what, "check that the machine has enough memory and disk for --limit, then try again")
}

fn mean(samples: &[u64]) -> u64 {
    samples.iter().sum::<u64>() / samples.len().max(1) as u64
}

/// Compares means, because a server that evicts in bursts has no steady count.
fn has_levelled_off(samples: &[u64]) -> bool {
    let Some(last) = samples.last_chunk::<{ 2 * LEVEL_SAMPLES }>() else { return false };
    let (earlier, later) = (mean(&last[..LEVEL_SAMPLES]), mean(&last[LEVEL_SAMPLES..]));
    earlier.abs_diff(later) <= later / 200
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(operation: CacheOperation, key: u64, value_bytes: usize) -> CacheRequest {
        CacheRequest { operation, key, key_bytes: 20, value_bytes, ttl_s: 0 }
    }

    #[test]
    fn a_batch_counts_as_if_its_requests_came_one_by_one() {
        use CacheOperation::{Delete, Get, Set};
        use CacheVerdict::{Miss, NotStored, Stored};
        let (batch, verdicts): (Vec<_>, Vec<_>) = [
            (request(Get, 1, 10), Miss),
            (request(Get, 1, 10), Miss),
            (request(Get, 2, 10), Miss),
            (request(Delete, 2, 0), NotStored),
            (request(Get, 3, 10), Miss),
            (request(Set, 3, 30), Stored),
            (request(Get, 4, 0), Miss),
            (request(Get, 4, 0), Miss),
        ]
        .into_iter()
        .unzip();
        let mut tally = CacheTally::default();
        assert_eq!(tally.record(&batch, verdicts), [request(Set, 1, 10)]);
        assert_eq!((tally.figures.reads, tally.figures.misses, tally.figures.stored_bytes), (6, 5, 50));
    }

    #[test]
    fn a_hit_of_another_size_is_wrong_only_in_a_shape() {
        for has_fixed_sizes in [false, true] {
            let mut tally = CacheTally { has_fixed_sizes, ..CacheTally::default() };
            tally.record(&[request(CacheOperation::Get, 1, 10)], vec![CacheVerdict::Hit(0)]);
            assert_eq!(tally.figures.wrong_values, u64::from(has_fixed_sizes));
        }
    }

    #[test]
    fn a_count_that_swings_is_level_and_one_that_drifts_is_not() {
        assert!(has_levelled_off(&[1_000, 900].repeat(LEVEL_SAMPLES)));
        assert!(!has_levelled_off(&(1_000..1_020).collect::<Vec<_>>()));
        assert!(!has_levelled_off(&[1_000; LEVEL_SAMPLES]));
    }
}

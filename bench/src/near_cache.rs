//! `steadfast bench near-cache`: the same reads through the Rust client, without a near cache and with one.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rand::SeedableRng;
use rand::rngs::SmallRng;
use serde::Serialize;
use steadfast_cli::command::GlobalCliOptions;
use steadfast_client::api::ops::Op;
use steadfast_client::api::units;
use steadfast_client::kv::{Condition, Consistency};
use steadfast_client::near::{NearCache, NearCacheOptions};
use steadfast_client::{Client, ClientError};
use tokio::task::JoinSet;
use tokio::time::{Instant, interval};

use crate::error::BenchError;
use crate::keys::{KEY_PREFIX, ZipfSampler, key_digits, parse_key_count};
use crate::numbers::{self, format_with_commas, round_to_u64};

pub(crate) const HELP: &str = "\
Measures Zipf reads of 256-byte values through the Rust client on one thread: first linearizable
reads from the cluster, then reads through a near cache of 64 MiB, which starts empty and warms up
for as long as it is measured. Another client overwrites 100 keys a second, drawn the same way.

Examples:
  steadfast bench near-cache                             the cluster of `steadfast dev`
  steadfast bench near-cache --keys 10,000 --staleness 100ms";

const READERS: u64 = 64;
const VALUE: &[u8] = &[b'v'; 256];
const WRITE_INTERVAL: Duration = Duration::from_millis(10);
const FILL_BATCH_KEYS: u64 = 1_000;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct BenchNearCacheFlags {
    /// Duration of each measurement
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = units::parse_duration)]
    time: Duration,

    /// Number of keys
    #[arg(long, value_name = "COUNT", default_value = "100,000", value_parser = parse_key_count)]
    keys: u64,

    /// Exponent of the Zipf distribution
    #[arg(long, value_name = "EXPONENT", default_value = "0.99", value_parser = numbers::parse_zipf_exponent)]
    zipf: f64,

    /// The near cache's staleness bound
    #[arg(long, value_name = "DURATION", default_value = "500ms", value_parser = units::parse_duration)]
    staleness: Duration,
}

#[derive(Debug, Serialize)]
pub(crate) struct NearCacheReport {
    remote_reads_per_s: f64,
    near_reads_per_s: f64,
    hit_ratio: f64,
    pub(crate) interrupted: bool,
}

#[derive(Clone, Debug)]
enum ReadSource {
    Cluster(Box<Client>),
    Near(NearCache),
}

fn key_name(number: u64) -> Vec<u8> {
    [KEY_PREFIX.as_bytes(), &key_digits(number)].concat()
}

fn request_error(error: &ClientError) -> BenchError {
    BenchError::unavailable(error.to_string(), error.advice())
}

impl BenchNearCacheFlags {
    pub(crate) fn run(&self, globals: &GlobalCliOptions, stop: &AtomicBool) -> Result<NearCacheReport, BenchError> {
        let connect = || {
            let client = globals.build_client().map(Client::routed);
            client.map_err(|error| BenchError::usage(error.to_string(), "check the options that name the cluster"))
        };
        // Not clones, or the cache would learn of the writes at once.
        let (reader, writer) = (connect()?, connect()?);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| BenchError::unexpected(format!("no runtime: {error}"), "try again"))?;
        runtime.block_on(Box::pin(self.compare(&reader, &writer, stop)))
    }

    async fn compare(
        &self,
        reader: &Client,
        writer: &Client,
        stop: &AtomicBool,
    ) -> Result<NearCacheReport, BenchError> {
        let is_stopped = || stop.load(Ordering::Relaxed);
        for first in
            (0..self.keys.div_ceil(FILL_BATCH_KEYS)).map(|it| it * FILL_BATCH_KEYS).take_while(|_| !is_stopped())
        {
            let numbers = first..self.keys.min(first + FILL_BATCH_KEYS);
            let puts = numbers.map(|number| Op::put(&key_name(number), VALUE, None)).collect();
            // A key that was not stored fails its first read.
            writer.batch(puts).await.map_err(|error| request_error(&error))?;
        }
        let remote_reads_per_s = self.measure(&ReadSource::Cluster(reader.clone().into()), writer, stop).await?;
        let near =
            reader.near_cache(NearCacheOptions { prefix: KEY_PREFIX.into(), ..NearCacheOptions::new(self.staleness) });
        let local = &ReadSource::Near(near.clone());
        self.measure(local, writer, stop).await?;
        let warm = near.stats();
        let near_reads_per_s = self.measure(local, writer, stop).await?;
        let end = near.stats();
        if let Some(why) = end.poll_error.filter(|_| end.hits == 0) {
            return Err(BenchError::unavailable(
                format!("no near cache is confirmed: {why}"),
                "fix that, and try again",
            ));
        }
        let (hits, misses) = (end.hits - warm.hits, end.misses - warm.misses);
        let hit_ratio = hits as f64 / (hits + misses).max(1) as f64;
        Ok(NearCacheReport { remote_reads_per_s, near_reads_per_s, hit_ratio, interrupted: is_stopped() })
    }

    /// Returns the reads per second.
    async fn measure(&self, source: &ReadSource, writer: &Client, stop: &AtomicBool) -> Result<f64, BenchError> {
        let (zipf, began) = (ZipfSampler::new(self.keys, self.zipf), Instant::now());
        let is_over = Arc::new(AtomicBool::new(false));
        let readers: JoinSet<_> =
            (0..READERS).map(|_| source.clone().read_until(zipf.clone(), Arc::clone(&is_over))).collect();
        let (mut random, mut ticks) = (SmallRng::seed_from_u64(rand::random()), interval(WRITE_INTERVAL));
        while began.elapsed() < self.time && !stop.load(Ordering::Relaxed) {
            ticks.tick().await;
            let key = key_name(zipf.draw_key(&mut random));
            writer.put(&key, VALUE.into(), None, &Condition::Always).await.map_err(|error| request_error(&error))?;
        }
        is_over.store(true, Ordering::Relaxed);
        let reads = readers.join_all().await.into_iter().sum::<Result<u64, _>>()?;
        Ok(reads as f64 / began.elapsed().as_secs_f64())
    }
}

impl ReadSource {
    /// Reads keys until `is_over` is set, and returns the number of reads.
    async fn read_until(self, zipf: ZipfSampler, is_over: Arc<AtomicBool>) -> Result<u64, BenchError> {
        let (mut random, mut reads) = (SmallRng::seed_from_u64(rand::random()), 0);
        while !is_over.load(Ordering::Relaxed) {
            let key = key_name(zipf.draw_key(&mut random));
            let value = match &self {
                Self::Cluster(client) => {
                    client.get(&key, Consistency::Linearizable).await.map(|read| read.found.map(|found| found.value))
                }
                Self::Near(near) => near.get(&key).await,
            };
            if value.map_err(|error| request_error(&error))?.as_deref() != Some(VALUE) {
                let next = "use a cluster that has room for all keys, and no other load";
                return Err(BenchError::unavailable("a key is missing, or has another value", next));
            }
            reads += 1;
        }
        Ok(reads)
    }
}

impl NearCacheReport {
    pub(crate) fn to_text(&self) -> String {
        let [remote, near] = [self.remote_reads_per_s, self.near_reads_per_s].map(round_to_u64).map(format_with_commas);
        let (times, hits) = (self.near_reads_per_s / self.remote_reads_per_s.max(1.0), 100.0 * self.hit_ratio);
        format!(
            "remote      {remote:>10} reads/s\nnear cache  {near:>10} reads/s, {times:.1} times as many, {hits:.2}% hits\n"
        )
    }
}

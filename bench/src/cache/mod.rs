//! `steadfast bench cache`: the life of a full cache, on real servers.
//!
//! ```text
//!   shapes         generated requests            trace, lines   requests from a file
//!   request        a request, as bytes           pipelines      sends batches, and judges replies
//!   run            one workload on one server    report         text and JSON
//! ```
//!
//! The figures are counts, so the servers run one after another, and each starts empty.

use std::path::PathBuf;
use std::sync::atomic::AtomicBool;

use clap::ValueEnum;
use steadfast_client::api::units;

use self::report::{CacheFigures, CacheLifeReport, CacheLifeRow, CacheLifeTable};
use self::request::ValueNoise;
use self::run::CacheRun;
use self::shapes::{FillKind, PublishedShape, ShapedWorkload};
use self::trace::TraceReader;
use crate::error::BenchError;
use crate::numbers::{format_with_commas, round_to_u64, sanitize_for_terminal};
use crate::servers::{BenchScratchSpace, BenchServerSpec, BenchedSystemKind, find_server_program, start_server_group};

mod lines;
mod pipelines;
mod report;
mod request;
mod run;
mod shapes;
mod trace;

pub(crate) const HELP: &str = "\
Replays the life of a full cache on steadfast, Valkey and memcached. Reports misses, keys kept,
peak memory, and bytes written to disk per byte stored.

Examples:
  steadfast bench cache --shape cluster26,cluster4
  steadfast bench cache --fill tiny,string,hash --limit 1GiB
  steadfast bench cache --policy lru,lfu --equal-keys
  steadfast bench cache --trace requests.csv --with steadfast:nodes=1 --with memcached

The servers run one after another, in a temporary directory. --with names them as in
`steadfast bench compare`. The peers get three quarters of the limit for their data, and persist
nothing.

A miss is followed by a write, and the second half of the requests is counted. The shapes are those
that Twitter published for its caches, at github.com/twitter/cache-trace. A trace has the form of
Twitter's, and is replayed as fast as the servers go, so few of its TTLs end:
  timestamp,key,key size,value size,client id,operation,TTL";

const NODE_LIMIT_BYTES_MIN: u64 = 256 << 20;
const LIMIT_BYTES_MIN: u64 = 8 << 20;
const LIMIT_BYTES_MAX: u64 = 1 << 40;
/// Valkey needs about half of this without any keys.
const PEER_BYTES_MIN: u64 = 2 << 20;
const SIZING_RUNS_MAX: usize = 6;

/// The flags of `steadfast bench cache`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct BenchCacheFlags {
    /// Published shapes to replay, comma-separated [default: cluster26, without --fill or --trace]
    #[arg(long, value_name = "SHAPE", value_delimiter = ',')]
    shape: Vec<PublishedShape>,

    /// Kinds of keys to write until their number levels off, comma-separated
    #[arg(long, value_name = "KIND", value_delimiter = ',')]
    fill: Vec<FillKind>,

    /// Trace to replay, in the CSV form of Twitter's
    #[arg(long, value_name = "FILE")]
    trace: Option<PathBuf>,

    /// Memory limit of each steadfast node
    #[arg(long = "limit", value_name = "SIZE", default_value = "512MiB", value_parser = parse_limit)]
    limit_bytes: u64,

    /// Eviction policies, comma-separated; Valkey meets s3-fifo with lfu
    #[arg(long, value_name = "POLICY", value_delimiter = ',', default_value = "s3-fifo")]
    policy: Vec<BenchedEvictionPolicy>,

    /// Size Valkey so that it keeps as many keys as steadfast, which compares the policies alone
    #[arg(long, conflicts_with = "fill")]
    equal_keys: bool,

    /// Server to run: steadfast, valkey, redis or memcached, with settings such as :binary=PATH; repeatable
    /// [default: steadfast, valkey and memcached]
    #[arg(long, value_name = "SERVERS", value_parser = parse_cache_server)]
    with: Vec<BenchServerSpec>,

    /// Seed of a shape's requests
    #[arg(long, value_name = "NUMBER", default_value_t = 1)]
    seed: u64,

    /// Parent of the temporary directory; must be on a disk
    #[arg(long, value_name = "DIR", default_value = "/var/tmp")]
    dir: PathBuf,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum BenchedEvictionPolicy {
    S3Fifo,
    Lfu,
    Lru,
    Random,
}

#[derive(Debug)]
enum CacheWorkload {
    Fill(FillKind),
    Shape { name: String, workload: ShapedWorkload, count: u64 },
    Trace { path: PathBuf, count: u64 },
}

/// What all runs share.
struct CacheBenchSession<'a> {
    flags: &'a BenchCacheFlags,
    noise: ValueNoise,
    stop: &'a AtomicBool,
    say: &'a dyn Fn(&str),
}

fn parse_limit(text: &str) -> Result<u64, String> {
    let bytes = Some(units::parse_size(text)?).filter(|it| (LIMIT_BYTES_MIN..=LIMIT_BYTES_MAX).contains(it));
    bytes.ok_or_else(|| "it must be 8MiB to 1024GiB, such as 512MiB".to_owned())
}

fn parse_cache_server(text: &str) -> Result<BenchServerSpec, String> {
    let (name, settings) = text.split_once(':').unwrap_or((text, ""));
    let spec: BenchServerSpec = match name {
        "steadfast" => format!("steadfast:{settings}").parse()?,
        "valkey" | "redis" => BenchServerSpec { kind: BenchedSystemKind::RedisStandalone, ..text.parse()? },
        "memcached" => text.parse()?,
        _ => return Err("it must be steadfast, valkey, redis or memcached".to_owned()),
    };
    if spec.tls || !spec.has_one_address && spec.kind == BenchedSystemKind::Steadfast {
        return Err("a replay talks to the first node without TLS, so leave out tls and one_address".to_owned());
    }
    Ok(BenchServerSpec { name: text.to_owned(), ..spec })
}

fn name_of(value: &impl ValueEnum) -> String {
    value.to_possible_value().expect("no value is skipped").get_name().to_owned()
}

impl BenchCacheFlags {
    /// Runs every workload with every policy on all servers, reporting progress through the callback.
    pub(crate) fn run(&self, stop: &AtomicBool, say: impl Fn(&str)) -> Result<CacheLifeReport, BenchError> {
        let specs = self.select_servers()?;
        let mut workloads: Vec<_> = self.fill.iter().copied().map(CacheWorkload::Fill).collect();
        if let Some(path) = &self.trace {
            let has_memcached = specs.iter().any(|spec| spec.kind == BenchedSystemKind::Memcached);
            let site = BenchScratchSpace::new(&self.dir, stop)?;
            say("checking the trace");
            let count = TraceReader::open(path, has_memcached)?.check(|| site.check_interrupted())?;
            workloads.push(CacheWorkload::Trace { path: path.clone(), count });
        }
        // A missing program must not show only after the others have run for minutes.
        specs.iter().try_for_each(|spec| find_server_program(spec).map(drop))?;
        let is_default = workloads.is_empty() && self.shape.is_empty();
        for shape in if is_default { &[PublishedShape::Cluster26][..] } else { &self.shape } {
            let workload = ShapedWorkload::new(*shape, self.limit_bytes, self.seed);
            workloads.push(CacheWorkload::Shape {
                name: name_of(shape),
                count: 2 * workload.warm_up_count(),
                workload,
            });
        }
        let (session, mut tables) =
            (CacheBenchSession { flags: self, noise: ValueNoise::new(), stop, say: &say }, vec![]);
        for workload in &workloads {
            for policy in &self.policy {
                tables.push(session.measure_table(&specs, workload, *policy)?);
            }
        }
        tables.retain(|table| !table.rows.is_empty());
        Ok(CacheLifeReport {
            version: env!("CARGO_PKG_VERSION"),
            limit_bytes: self.limit_bytes,
            seed: self.seed,
            tables,
        })
    }

    /// Returns the servers to start, ours first.
    fn select_servers(&self) -> Result<Vec<BenchServerSpec>, BenchError> {
        let mut specs = self.with.clone();
        if specs.is_empty() {
            let names = ["steadfast", "valkey"].into_iter().chain((!self.equal_keys).then_some("memcached"));
            specs.extend(names.map(|name| parse_cache_server(name).expect("a good name")));
        }
        specs.sort_by_key(|spec| spec.kind != BenchedSystemKind::Steadfast);
        let has = |kind| specs.iter().any(|spec| spec.kind == kind);
        let can_be_equal = has(BenchedSystemKind::Steadfast) && has(BenchedSystemKind::RedisStandalone);
        if self.equal_keys && (!can_be_equal || has(BenchedSystemKind::Memcached)) {
            let what = "--equal-keys compares steadfast with Valkey or Redis, and with nothing else";
            return Err(BenchError::usage(what, "use --with steadfast --with valkey"));
        }
        for spec in specs.iter_mut().filter(|spec| spec.kind == BenchedSystemKind::Steadfast) {
            if spec.settings.iter().any(|line| line.starts_with("memory_limit = ")) {
                continue;
            }
            if self.limit_bytes < NODE_LIMIT_BYTES_MIN {
                return Err(BenchError::usage("a steadfast node needs at least 256MiB", "raise --limit"));
            }
            spec.settings.push(format!("memory_limit = {}\n", self.limit_bytes));
        }
        Ok(specs)
    }
}

impl CacheWorkload {
    fn title(&self) -> String {
        let (name, count) = match self {
            Self::Fill(kind) => return format!("fill {}", name_of(kind)),
            Self::Shape { name, count, .. } => (name.clone(), count),
            Self::Trace { path, count } => (sanitize_for_terminal(&path.to_string_lossy()), count),
        };
        format!("{name}, {} requests", format_with_commas(*count))
    }
}

impl CacheBenchSession<'_> {
    fn measure_table(
        &self,
        specs: &[BenchServerSpec],
        workload: &CacheWorkload,
        policy: BenchedEvictionPolicy,
    ) -> Result<CacheLifeTable, BenchError> {
        let (mut rows, mut baseline) = (Vec::<CacheLifeRow>::new(), None);
        for mut spec in specs.iter().cloned() {
            if spec.kind == BenchedSystemKind::Steadfast {
                spec.eviction.get_or_insert_with(|| name_of(&policy));
            } else {
                spec.data_bytes_max = Some(self.flags.limit_bytes / 4 * 3);
            }
            if spec.kind == BenchedSystemKind::RedisStandalone {
                let has_it = policy != BenchedEvictionPolicy::S3Fifo;
                spec.eviction = Some(name_of(&if has_it { policy } else { BenchedEvictionPolicy::Lfu }));
                baseline.get_or_insert(rows.len());
            }
            if spec.kind == BenchedSystemKind::Memcached && matches!(workload, CacheWorkload::Fill(FillKind::Hash)) {
                (self.say)("skipping memcached: it has no hashes");
                continue;
            }
            let figures = if self.flags.equal_keys && spec.kind == BenchedSystemKind::RedisStandalone {
                self.measure_with_keys(&mut spec, workload, rows[0].figures.keys_kept)?
            } else {
                self.measure(&spec, workload)?
            };
            let BenchServerSpec { name: servers, eviction, data_bytes_max, .. } = spec;
            let policy = eviction.unwrap_or_else(|| "its own".to_owned());
            rows.push(CacheLifeRow { servers, policy, data_bytes_max, figures, ..CacheLifeRow::default() });
        }
        Ok(CacheLifeTable::new(workload.title(), rows, baseline))
    }

    /// Repeats the run with other sizes, until the server keeps the wanted number of keys.
    fn measure_with_keys(
        &self,
        spec: &mut BenchServerSpec,
        workload: &CacheWorkload,
        wanted: u64,
    ) -> Result<CacheFigures, BenchError> {
        let mut tried = Vec::new();
        loop {
            let mut figures = self.measure(spec, workload)?;
            tried.push((spec.data_bytes_max.unwrap_or_default(), figures.keys_kept));
            let difference = figures.keys_kept.abs_diff(wanted);
            if difference <= wanted / 200 || tried.len() == SIZING_RUNS_MAX {
                figures.caveat = (wanted / 100 < difference).then_some("no size gave steadfast's keys within 1 %");
                return Ok(figures);
            }
            let bytes = next_size_bytes(&tried, wanted);
            spec.data_bytes_max = Some(bytes.clamp(PEER_BYTES_MIN, 4 * self.flags.limit_bytes));
        }
    }

    fn measure(&self, spec: &BenchServerSpec, workload: &CacheWorkload) -> Result<CacheFigures, BenchError> {
        let policy = spec.eviction.as_ref().map(|policy| format!(" with {policy}")).unwrap_or_default();
        (self.say)(&format!("{}: running {}{policy}", workload.title(), spec.name));
        let site = BenchScratchSpace::new(&self.flags.dir, self.stop)?;
        let fleet = start_server_group(spec, &site)?;
        let has_fixed_sizes = matches!(workload, CacheWorkload::Shape { .. });
        let run = CacheRun::connect(&fleet, &site, &self.noise, self.flags.limit_bytes, has_fixed_sizes)?;
        let figures = match workload {
            CacheWorkload::Fill(kind) => run.fill(*kind),
            CacheWorkload::Shape { workload, count, .. } => run.replay(workload.requests().map(Ok), *count),
            CacheWorkload::Trace { path, count } => {
                run.replay(TraceReader::open(path, spec.kind == BenchedSystemKind::Memcached)?, *count)
            }
        }?;
        (self.say)(&format!("  {}", figures.to_progress_text()));
        Ok(figures)
    }
}

/// Returns the size that should keep `wanted` keys, from the sizes that were tried and the keys that each kept.
fn next_size_bytes(tried: &[(u64, u64)], wanted: u64) -> u64 {
    let [(first_bytes, first_keys), (last_bytes, last_keys)] =
        [tried[0], tried[tried.len() - 1]].map(|(bytes, keys)| (bytes as f64, keys as f64));
    let average_bytes = last_bytes / last_keys.max(1.0);
    // The slope leaves out what the server needs without keys. It misleads if the first size was never filled.
    let slope = (last_bytes - first_bytes) / (last_keys - first_keys);
    let key_bytes = if (average_bytes / 4.0..=average_bytes).contains(&slope) { slope } else { average_bytes };
    round_to_u64(last_bytes + (wanted as f64 - last_keys) * key_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{BenchCliArgs, BenchCommand};

    fn select(flags: &str) -> Result<Vec<BenchServerSpec>, BenchError> {
        let args = BenchCliArgs::parse_argv(["bench", "cache"].into_iter().chain(flags.split_whitespace()));
        let Some(BenchCommand::Cache(flags)) = args.expect("good flags").command else { panic!("another command") };
        flags.select_servers()
    }

    #[test]
    fn only_the_named_servers_run_and_nodes_get_the_limit() {
        assert_eq!(select("").unwrap().len(), 3);
        assert_eq!(select("--equal-keys").unwrap().len(), 2);
        assert_eq!(select("--with valkey --limit 8MiB").unwrap().len(), 1);
        let specs = select("--with valkey --with steadfast:nodes=1 --limit 1GiB").unwrap();
        assert_eq!((specs[0].shards, specs[0].nodes), (None, 1));
        assert_eq!(specs[0].settings, ["memory_limit = 1073741824\n"]);
        assert!(select("--limit 8MiB").is_err() && select("--equal-keys --with valkey").is_err());
        assert!(parse_cache_server("etcd").is_err() && parse_cache_server("steadfast:tls=true").is_err());
    }

    #[test]
    fn two_runs_find_the_size_of_a_server_with_a_fixed_overhead() {
        let run = |bytes: u64| (bytes, (bytes - 3_000_000) / 2_000);
        let mut tried = vec![run(400_000_000)];
        tried.push(run(next_size_bytes(&tried, 10_000)));
        assert!(run(next_size_bytes(&tried, 10_000)).1.abs_diff(10_000) < 5);
    }
}

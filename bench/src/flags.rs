//! Turns command-line flags into a [`LoadSpec`] and its target.

use std::fs::File;
use std::io::{IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use steadfast_cli::command::GlobalCliOptions;
use steadfast_client::ENDPOINTS_DEFAULT;
use steadfast_client::api::units;

use crate::error::BenchError;
use crate::load::{KeyDistribution, LoadSpec, LoadStopCondition};
use crate::numbers::{self, format_with_commas};
use crate::report::{LoadReport, format_progress_line, page};
use crate::target::{LoadRoutingMode, LoadTarget, load_tls_config};
use crate::wire::{LoadProtocol, LoadRequestOptions, memcached};

pub(crate) const HELP: &str = "\
Measures a cluster's throughput and latency under load.

Examples:
  steadfast bench                                        the cluster of `steadfast dev`
  steadfast bench --rate 5,000 --time 1m --report load.html
  steadfast bench --reads 0 --connections 1 --requests 10,000
  steadfast bench --protocol redis --endpoint 127.0.0.1:6379 --depth 16
  steadfast bench compare --with etcd                    against other servers on this machine
  steadfast bench grow                                   as the data grows

Without --rate, each client sends its next request after the previous response, which measures peak
throughput. With --rate, requests follow a fixed schedule and latency counts from the scheduled
time, so a stall shows in every request it delays.

Keys are named bench: plus ten digits. They are preloaded, and not deleted afterwards. Every
response is verified, including each byte read. Failures are reported by kind and cause exit code 1.";

const CONNECTIONS_MAX: u64 = 50_000;
const DEPTH_MAX: u64 = 10_000;
const THREADS_MAX: u64 = 256;
/// The default timeout. Our nodes time out earlier, with a reason.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The flags of `steadfast bench`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct LoadFlags {
    /// The servers that were named.
    #[arg(skip)]
    pub(crate) named: Vec<String>,

    /// Protocol of the servers
    #[arg(long, value_enum, default_value_t = LoadProtocol::Http)]
    pub(crate) protocol: LoadProtocol,

    /// How requests are routed
    #[arg(long, value_enum, default_value_t = LoadRoutingMode::Any)]
    route: LoadRoutingMode,

    /// Number of clients
    #[arg(short, long, value_name = "COUNT", default_value = "64", value_parser = numbers::parse_count_up_to::<CONNECTIONS_MAX>)]
    connections: usize,

    /// Pipeline depth: requests a client sends before waiting for the responses
    #[arg(long, value_name = "COUNT", default_value = "1", value_parser = numbers::parse_count_up_to::<DEPTH_MAX>)]
    depth: usize,

    /// Number of client threads
    #[arg(long, value_name = "COUNT", default_value = "1", value_parser = numbers::parse_count_up_to::<THREADS_MAX>)]
    threads: usize,

    /// Send requests at this fixed rate per second (open loop)
    #[arg(long, value_name = "RATE", value_parser = numbers::parse_rate)]
    rate: Option<f64>,

    /// Duration of the measurement
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = units::parse_duration)]
    time: Duration,

    /// Measure this many requests instead of a fixed duration
    #[arg(long, value_name = "COUNT", conflicts_with = "time", value_parser = numbers::parse_integer)]
    requests: Option<u64>,

    /// Warm-up time before measuring
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = units::parse_duration)]
    warm_up: Duration,

    /// Fraction of requests that are reads, from 0 to 1
    #[arg(long, value_name = "SHARE", default_value = "0.9", value_parser = numbers::parse_fraction)]
    reads: f64,

    /// Number of keys
    #[arg(long, value_name = "COUNT", default_value = "100,000", value_parser = crate::keys::parse_key_count)]
    keys: u64,

    /// Pick keys from a Zipf distribution with this exponent, such as 0.99
    #[arg(long, value_name = "EXPONENT", value_parser = numbers::parse_zipf_exponent)]
    zipf: Option<f64>,

    /// Value size in bytes
    #[arg(long, value_name = "SIZE", default_value = "256", value_parser = numbers::parse_value_size)]
    value_size: usize,

    /// TTL of written keys; reads may then miss
    #[arg(long, value_name = "DURATION", value_parser = units::parse_duration)]
    ttl: Option<Duration>,

    /// Do not preload the keys; reads may then miss
    #[arg(long)]
    no_fill: bool,

    /// Wait for this many replicas after each write, using Redis WAIT
    #[arg(long, value_name = "COUNT", default_value_t = 0)]
    wait: u32,

    /// Write an HTML report with plots to this file
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
}

impl LoadFlags {
    pub(crate) fn run(&self, globals: &GlobalCliOptions, stop: &AtomicBool) -> Result<LoadReport, BenchError> {
        self.validate()?;
        let mut load = self.to_load(globals)?;
        let page = match self.report.as_deref() {
            Some(path) => Some((path, create_report_file(path)?)),
            None => None,
        };
        let defaults: &[&str] = match (self.protocol, self.route) {
            (LoadProtocol::Http, _) => &ENDPOINTS_DEFAULT,
            (LoadProtocol::Etcd | LoadProtocol::EtcdGrpc, _) => &["127.0.0.1:2379"],
            (LoadProtocol::Redis, LoadRoutingMode::Any) => &["127.0.0.1:7501", "127.0.0.1:7502", "127.0.0.1:7503"],
            (LoadProtocol::Redis, LoadRoutingMode::Leader) => &["127.0.0.1:7601", "127.0.0.1:7602", "127.0.0.1:7603"],
            (LoadProtocol::Memcached, _) => &["127.0.0.1:7701", "127.0.0.1:7702", "127.0.0.1:7703"],
        };
        let (ca, cert) = (globals.ca.as_deref(), globals.cert.as_deref());
        let wants_tls = ca.or(cert).is_some()
            || self.named.iter().any(|it| it.starts_with("https://") || it.starts_with("rediss://"));
        if self.protocol == LoadProtocol::EtcdGrpc
            && (wants_tls || load.options.token.is_some() || 1 < load.pipeline_depth)
        {
            return Err(BenchError::usage("etcd-grpc supports no TLS, token or pipeline", "use --protocol etcd"));
        }
        let tls = wants_tls.then(|| load_tls_config(ca, cert)).transpose()?;
        let target = LoadTarget::from_probed_endpoints(&self.named, defaults, tls.as_ref(), self.route, &load.options)?;
        let is_live = !globals.quiet && std::io::stderr().is_terminal();
        if 0.0 < self.reads && !self.no_fill {
            if is_live {
                write_to_stderr(&format!("\r\x1b[Kwriting {} keys", format_with_commas(self.keys)));
            }
            load.prefill(0..self.keys, &target, stop)?;
        }
        load.allow_misses = self.no_fill || self.ttl.is_some();
        let outcome = load.run(&target, stop, |point| {
            if is_live {
                write_to_stderr(&format!("\r\x1b[K{}", format_progress_line(point, load.limit)));
            }
        });
        if is_live {
            write_to_stderr("\r\x1b[K");
        }
        let report = LoadReport::new(&load, &target, &outcome?);
        if let Some((path, mut file)) = page {
            let written = file.write_all(page::render_html_page(&report).as_bytes());
            written.map_err(|error| report_file_error(path, &error))?;
        }
        Ok(report)
    }

    fn validate(&self) -> Result<(), BenchError> {
        if self.ttl.is_some() && self.protocol.is_etcd() {
            let what = "--ttl is not supported for etcd, which uses leases";
            return Err(BenchError::usage(what, "omit it"));
        }
        if self.protocol == LoadProtocol::Memcached && self.ttl.is_some_and(|ttl| memcached::TTL_MAX < ttl) {
            return Err(BenchError::usage("with --protocol memcached, --ttl is at most 30 days", "shorten it"));
        }
        if 0 < self.wait && self.protocol != LoadProtocol::Redis {
            let what = "--wait applies only to --protocol redis; others respond once a write is durable";
            return Err(BenchError::usage(what, "omit it"));
        }
        if self.connections < self.threads {
            let what = format!("{} threads, but only {} clients", self.threads, self.connections);
            return Err(BenchError::usage(what, "raise --connections to at least one per thread"));
        }
        if self.requests.is_none() && self.time.is_zero() {
            return Err(BenchError::usage("the duration must be greater than zero", "--time 10s"));
        }
        Ok(())
    }

    fn to_load(&self, globals: &GlobalCliOptions) -> Result<LoadSpec, BenchError> {
        let token = globals.token_file.as_deref().map(read_token_file).transpose()?;
        Ok(LoadSpec {
            options: LoadRequestOptions {
                protocol: self.protocol,
                value_bytes: self.value_size,
                ttl: self.ttl,
                command: None,
                has_idempotency_keys: false,
                token,
                replicas: self.wait,
                timeout: globals.timeout.unwrap_or(TIMEOUT),
            },
            connections: self.connections,
            pipeline_depth: self.depth,
            threads: self.threads,
            distribution: match self.zipf {
                Some(exponent) => KeyDistribution::Zipf(self.keys, exponent),
                None => KeyDistribution::Uniform(self.keys),
            },
            read_ratio: self.reads,
            rate: self.rate,
            arrives_at_random: false,
            warm_up: self.warm_up,
            limit: self.requests.map_or(LoadStopCondition::Time(self.time), LoadStopCondition::Requests),
            allow_misses: false,
            locks: None,
        })
    }
}

/// Reads a token or a password.
fn read_token_file(path: &Path) -> Result<Arc<str>, BenchError> {
    let text = std::fs::read_to_string(path);
    let text = text.map_err(|error| format!("{} cannot be read: {error}", path.display()));
    let token = text.and_then(|text| match text.trim() {
        token if !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic()) => Ok(Arc::from(token)),
        _ => Err(format!("{} holds no token: expected one line without spaces", path.display())),
    });
    token.map_err(|what| BenchError::usage(what, "use the servers' token file"))
}

/// Opens the report file up front, so a bad path fails before the measurement.
fn create_report_file(path: &Path) -> Result<File, BenchError> {
    File::create(path).map_err(|error| report_file_error(path, &error))
}

fn report_file_error(path: &Path, error: &std::io::Error) -> BenchError {
    let what = format!("{} cannot be written: {error}", path.display());
    BenchError::usage(what, "choose another file with --report FILE")
}

pub(crate) fn write_to_stderr(text: &str) {
    let mut stderr = std::io::stderr().lock();
    drop(stderr.write_all(text.as_bytes()).and_then(|()| stderr.flush()));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::BenchCliArgs;

    fn usage_error_for(words: &[&str]) -> String {
        let words = [&["steadfast-bench"], words].concat();
        match BenchCliArgs::parse_argv(&words) {
            Err(error) => error.to_string(),
            Ok(args) => {
                let ran = args.load.run(&args.globals, &AtomicBool::new(true));
                let error = ran.expect_err("bad words");
                assert_eq!(error.exit, steadfast_client::exit::Exit::Usage, "{words:?}");
                error.to_text()
            }
        }
    }

    #[test]
    fn bench_bad_flags_are_rejected_before_any_request() {
        for (words, says) in [
            (&["--reads", "1.5"][..], "from 0 to 1"),
            (&["--reads", "NaN"], "from 0 to 1"),
            (&["--keys", "0"], "1 to 1,000,000,000"),
            (&["--value-size", "0"], "1 byte to 16MiB"),
            (&["--time", "10"], "a whole number with ms, s"),
            (&["--time", "0s"], "greater than zero"),
            (&["--time", "1s", "--requests", "5"], "cannot be used with"),
            (&["--rate", "0"], "above 0"),
            (&["--connections", "0"], "1 to 50,000"),
            (&["--zipf", "0"], "above 0 and at most 10"),
            (&["--protocol", "http2"], "[possible values: http, etcd, etcd-grpc, redis, memcached]"),
            (&["--protocol", "etcd", "--ttl", "1s"], "leases"),
            (&["--wait", "1"], "--protocol redis"),
            (&["--threads", "4", "-c", "2"], "4 threads, but only 2 clients"),
            (&["--token-file", "/nowhere"], "/nowhere cannot be read"),
            (&["--report", "/nowhere/a.html"], "/nowhere/a.html cannot be written"),
            (&["--endpoint", "nowhere"], "HOST:PORT"),
            (&["compare", "--with", "mysql"], "steadfast, etcd, valkey, redis, memcached or bare"),
            (&["compare", "--rounds", "0"], "0 is not in 1..="),
            (&["--keys", "5", "compare"], "--keys <COUNT> does not apply to `compare`"),
        ] {
            let said = usage_error_for(words);
            assert!(said.contains(says), "{words:?}: no {says:?} in\n{said}");
        }
    }

    #[test]
    fn flags_are_converted_to_a_load_spec() {
        let words = "steadfast-bench --zipf 0.99 --keys 5,000 --requests 1,000 --rate 2,500 --ttl 1m --depth 4";
        let args = BenchCliArgs::parse_argv(words.split(' ')).expect("good words");
        let load = args.load.to_load(&args.globals).expect("a load");
        assert_eq!(load.distribution, KeyDistribution::Zipf(5_000, 0.99));
        assert_eq!((load.limit, load.pipeline_depth), (LoadStopCondition::Requests(1_000), 4));
        assert_eq!((load.rate, load.options.ttl), (Some(2_500.0), Some(Duration::from_secs(60))));
    }
}

//! The command line of `steadfast dev`.

use std::path::PathBuf;

use steadfast_client::api::cluster::ShardCount;

pub const HELP: &str = "\
Runs a local cluster in the foreground, for development.

Examples:
  steadfast dev
  steadfast dev --data ./cluster            keep the data across runs
  steadfast dev --nodes 5 --shards 12
  steadfast dev --nodes 1                   one node: starts fastest, for tests
  steadfast dev --tls                       with generated certificates
  steadfast dev --base-port 9300            HTTP at 9301, ..., peers at 9401, ..., Redis at 9501, ...

On a terminal, press k to kill the leader, r to restart it, p to pause or resume it, s for the
status and q to quit. The web console, whose address it prints, has buttons that do the same.
Without a terminal, it runs until SIGTERM or SIGINT.

Without --data, it uses a temporary directory that is deleted on exit. Nodes are child processes,
with STEADFAST_SEGMENT_BYTES=16MiB for a fast start and STEADFAST_THREADS=1 because they share the
cores. They also share the default memory limit. They inherit your variables, which take precedence,
such as STEADFAST_MEMORY_MAX=64MiB or STEADFAST_LOG=debug.";

/// The flags of `steadfast dev`.
#[derive(Clone, Debug, clap::Args)]
pub struct DevFlags {
    /// Number of nodes, 1 or 3 to 9 [default: 3]
    #[arg(long, value_name = "COUNT", value_parser = parse_node_count)]
    pub(super) nodes: Option<u16>,

    /// A fixed number of data shards [default: one that splits as needed, which is fastest]
    #[arg(long, value_name = "COUNT", value_parser = parse_shard_count)]
    pub(super) shards: Option<ShardCount>,

    /// Data directory, created if needed [default: a temporary one]
    #[arg(long, value_name = "DIR")]
    pub(super) data: Option<PathBuf>,

    /// Node n listens on this port + n for HTTP, + 100 + n for peers, + 200 + n and + 300 + n for
    /// Redis clients, + 400 + n for memcached's and + 500 + n for Sentinel's. The console is on this port
    /// itself [default: 7300]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..=65_000))]
    pub(super) base_port: Option<u16>,

    /// Enable TLS with generated certificates
    #[arg(long)]
    pub(super) tls: bool,
}

fn parse_shard_count(text: &str) -> Result<ShardCount, &'static str> {
    text.parse().ok().filter(|count| *count != ShardCount::Fixed(0)).ok_or("give a number from 1, or `auto`")
}

fn parse_node_count(text: &str) -> Result<u16, String> {
    let count = text.parse().ok().filter(|count| matches!(count, 1 | 3..=9));
    count.ok_or_else(|| "it must be 1, or 3 to 9: two nodes cannot tolerate a failure".to_owned())
}

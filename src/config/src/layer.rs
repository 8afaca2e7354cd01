//! One source of settings: flags, environment or file.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use super::error::ConfigError;
use super::keys::{CONFIG_ENV, setting_for_variable, unknown_key_hint};
use super::settings::ConfigLayer;

pub const HELP: &str = "\
Runs a node. The same command starts and restarts it.

Examples:
  steadfast start --data ./n1
  steadfast start --data ./n2 --http 127.0.0.1:7302 --peer 127.0.0.1:7402
  steadfast start --data /var/lib/steadfast --config /etc/steadfast.toml
  steadfast start --data /data --http 0.0.0.0:7301 --peer 0.0.0.0:7401 \\
      --advertise-http db1.example:7301 --advertise-peer db1.example:7401 \\
      --token-file /etc/steadfast.token

A new node waits for `steadfast cluster init`, or with --cluster-size and --seeds forms or joins a
cluster by itself. Membership is then stored on disk, so the command never changes.

Every flag is also an environment variable and a settings file key: --memory-max 512MiB is
STEADFAST_MEMORY_MAX=512MiB and memory_max = \"512MiB\". Flags override the environment, which
overrides the file. These settings have no flag: heartbeat_ms (100), election_ms_min (400),
election_ms_max (600), segment_bytes (64MiB), segments_max (32) or more with much data,
log_memory_bytes_max (192MiB), redis_timeout_ms (4000), redis_close_on_timeout (true),
redis_split_multi_key (false), redis_lease_reads (false), order_per_shard (false),
idempotency_ttl_ms (600000), scrub_interval_ms (3600000), hold_upgrade (false),
cluster_shards (automatic), correctness_probe (true), script_timeout_ms (5000),
script_bytes_max (256MiB), script_writes_max (4000000), replace_after_ms (300000),
connections_max (10000), idle_timeout_ms (0), key_bytes_max (64KiB), value_bytes_max (32MiB),
request_bytes_max (64MiB), command_args_max (1048576), transaction_commands_max (100000).
STEADFAST_LOG sets the log filter, such as info,openraft=debug.

SIGTERM transfers leadership and stops the node within 8 seconds; a second one stops it at once.";

/// The flags of `steadfast start`.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct ServerFlags {
    /// Read settings from this TOML file
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Exit when this parent process exits
    #[arg(long, value_name = "PID", hide = true)]
    pub parent: Option<i32>,
    /// Standard input is a socket to `steadfast dev`, which serves the console at this port
    #[arg(long, value_name = "PORT", hide = true)]
    pub dev_link: Option<u16>,
    #[command(flatten)]
    pub(crate) layer: ConfigLayer,
}

impl ConfigLayer {
    pub(super) fn from_file(path: &Path) -> Result<Self, ConfigError> {
        let text =
            std::fs::read_to_string(path).map_err(|why| ConfigError::Unreadable { path: path.to_owned(), why })?;
        toml::from_str(&text).map_err(|error| ConfigError::Malformed {
            origin: format!("the settings file {}", path.display()),
            why: format!("{error}{}", unknown_key_hint(error.message())),
        })
    }

    /// Reads the `STEADFAST_` environment variables one by one, so that an error names its variable. Empty ones count
    /// as unset. Also returns the settings file, if one is named.
    pub(super) fn from_environment(
        environment: impl Iterator<Item = (OsString, OsString)>,
    ) -> Result<(Self, Option<PathBuf>), ConfigError> {
        let mut layer = Self::default();
        let mut config = None;
        for (name, value) in environment.filter(|(_, value)| !value.is_empty()) {
            let Some(name) = name.to_str() else { continue };
            if name == CONFIG_ENV {
                config = Some(PathBuf::from(value));
                continue;
            }
            let Some(key) = setting_for_variable(name) else { continue };
            let refuse = |why: String| ConfigError::Malformed { origin: name.to_owned(), why };
            let value = value.into_string();
            let value = value.map_err(|raw| refuse(format!("{} is not valid UTF-8", raw.display())))?;
            let mut table = toml::Table::new();
            table.insert(key.name.to_owned(), value.into());
            let one = table.try_into::<Self>();
            let one = one.map_err(|error| refuse(error.message().to_owned()))?;
            layer = layer.merge_over(one);
        }
        Ok((layer, config))
    }
}

impl ServerFlags {
    /// Adds `--token-file`, which the command line shares with its clients' commands.
    #[must_use]
    pub fn with_token_file(mut self, token_file: Option<PathBuf>) -> Self {
        self.layer.token_file = token_file;
        self
    }
}

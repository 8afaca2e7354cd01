//! The table of settings: their documentation, and suggestions for misspelt names.

use std::ffi::OsString;

const ENV_PREFIX: &str = "STEADFAST_";
pub(super) const CONFIG_ENV: &str = "STEADFAST_CONFIG";
/// Variables that other parts of the program read.
const OTHER_VARIABLES: [&str; 5] = [
    crate::telemetry::ENV,
    "STEADFAST_ENDPOINTS",
    steadfast_client::tls::CA_ENV,
    steadfast_client::tls::CERT_ENV,
    steadfast_raft::mutant::MUTANT_ENV_VAR,
];
/// Maximum edit distance for a suggestion.
const TYPOS_MAX: usize = 2;

#[cfg_attr(not(test), expect(dead_code, reason = "a test holds the documents to it"))]
#[derive(Clone, Copy, Debug)]
pub(crate) struct SettingSpec {
    /// In the settings file; in capitals behind `STEADFAST_` in the environment.
    pub(crate) name: &'static str,
    /// Whether there is a flag of that name.
    pub(crate) flag: bool,
    pub(crate) default: &'static str,
    /// The value's unit.
    pub(crate) unit: &'static str,
    pub(crate) description: &'static str,
}

const fn setting_with_flag(
    name: &'static str,
    default: &'static str,
    unit: &'static str,
    description: &'static str,
) -> SettingSpec {
    SettingSpec { name, flag: true, default, unit, description }
}

const fn setting_without_flag(
    name: &'static str,
    default: &'static str,
    unit: &'static str,
    description: &'static str,
) -> SettingSpec {
    SettingSpec { name, flag: false, default, unit, description }
}

/// All settings, in the order in which they are documented.
pub(crate) const SETTINGS: &[SettingSpec] = &[
    setting_with_flag("data", "none; required", "path", "the data directory"),
    setting_with_flag("http", "127.0.0.1:7301", "address", "listen address for HTTP clients"),
    setting_with_flag("peer", "127.0.0.1:7401", "address", "listen address for peers"),
    setting_with_flag(
        "redis",
        "none",
        "address",
        "listen address for [Redis clients](redis.md), usually 127.0.0.1:7501",
    ),
    setting_with_flag(
        "redis_cluster",
        "none",
        "address",
        "listen address for [Redis Cluster clients](redis.md#ports), usually 127.0.0.1:7601; \
         use the same port offset from `http` on all nodes",
    ),
    setting_with_flag(
        "memcached",
        "none",
        "address",
        "listen address for [memcached clients](reference/memcached.md), usually 127.0.0.1:7701",
    ),
    setting_with_flag("advertise_http", "as `http`", "host:port", "address advertised to clients"),
    setting_with_flag("advertise_peer", "as `peer`", "host:port", "address advertised to peers"),
    setting_with_flag(
        "advertise_redis",
        "the host of `advertise_http` with the port of `redis`; `redis` if it has an IP address of its own",
        "host:port",
        "address advertised to [Sentinel clients](reference/sentinel.md)",
    ),
    setting_with_flag(
        "sentinel_name",
        "mymaster",
        "text",
        "the master name that Sentinel clients ask for; the same on all nodes",
    ),
    setting_with_flag(
        "seeds",
        "none",
        "host:port, ...",
        "peer addresses for finding nodes that have moved: any nodes, or a name that resolves to \
         all",
    ),
    setting_with_flag(
        "zone",
        "unchanged; initially none",
        "text",
        "failure domain, such as a rack or availability zone: up to 63 letters, digits, `.`, `-` \
         and `_`; empty for none",
    ),
    setting_with_flag(
        "insecure",
        "false",
        "true or false",
        "allow listening on non-loopback addresses without a token",
    ),
    setting_with_flag(
        "allowed_hosts",
        "none",
        "name, ...",
        "further host names under which [web pages](security.md#web-pages) may use a node without a token; \
         `*.example.com` and `*` match many",
    ),
    setting_with_flag(
        "token_file",
        "none",
        "path",
        "the [cluster token](security.md#cluster-token), required from clients and peers",
    ),
    setting_with_flag("audit_log", "standard error", "path", "the [audit log](security.md#audit-log) file"),
    setting_with_flag(
        "tls_cert",
        "none",
        "path",
        "this node's PEM certificate; enables [TLS](security.md#tls) on all ports",
    ),
    setting_with_flag("tls_key", "as `tls_cert`", "path", "the certificate's private key"),
    setting_with_flag("tls_ca", "none", "path", "trusted CAs for node and client certificates"),
    setting_with_flag(
        "tls_client_certs",
        "false",
        "true or false",
        "require client certificates signed by a trusted CA",
    ),
    setting_with_flag(
        "tls_optional",
        "false",
        "true or false",
        "also accept plaintext clients and peers, [while migrating to \
         TLS](security.md#enable-tls-on-a-running-cluster)",
    ),
    setting_with_flag(
        "memory_limit",
        "the container or service limit, which also caps it; else none",
        "bytes",
        "process memory limit, [shared](memory.md) by data, log and clients; at least \
         256MiB",
    ),
    setting_with_flag(
        "memory_max",
        "derived from `memory_limit`; else none",
        "bytes",
        "data size limit for all shards on this node; at the limit, writes that grow the data are \
         refused or [keys are evicted](memory.md#eviction); at least 1MiB",
    ),
    setting_with_flag(
        "threads",
        "one per core, at most 16",
        "count",
        "[threads](operate.md#tuning) for shards and connections; 1 to 64",
    ),
    setting_without_flag(
        "redis_timeout_ms",
        "4000",
        "milliseconds",
        "how long a Redis command waits for its shard's quorum; keep it below the clients' own timeout; 100 to 30000",
    ),
    setting_without_flag(
        "redis_close_on_timeout",
        "false",
        "true or false",
        "close a Redis connection [instead of replying](redis.md#failover) that a shard is unavailable or an outcome unknown",
    ),
    setting_without_flag(
        "redis_split_multi_key",
        "false",
        "true or false",
        "run `MSET`, `MGET`, `DEL`, `UNLINK`, `EXISTS` and `TOUCH` slot by slot: faster across shards, but not atomic",
    ),
    setting_without_flag(
        "redis_lease_reads",
        "false",
        "true or false",
        "Redis connections [read by lease](redis.md#consistency): faster, but it relies on clocks",
    ),
    setting_without_flag(
        "order_per_shard",
        "false",
        "true or false",
        "[pipelined](redis.md#pipelines) Redis and memcached commands keep their order only within a shard: faster, but a later one may take effect first",
    ),
    setting_without_flag("heartbeat_ms", "100", "milliseconds", "leader heartbeat interval; at least 10"),
    setting_without_flag("election_ms_min", "400", "milliseconds", "minimum election timeout; at least 3 heartbeats"),
    setting_without_flag(
        "election_ms_max",
        "600",
        "milliseconds",
        "maximum election timeout, at most a minute; also the lease: a node stays out of \
         elections this long after it starts",
    ),
    setting_without_flag(
        "idempotency_ttl_ms",
        "600000",
        "ms",
        "how long the reply to a write with an [idempotency key](reference/idempotency.md) is kept; a second to a week",
    ),
    setting_without_flag(
        "correctness_probe",
        "true",
        "true or false",
        "this node runs the [correctness probe](reference/probe.md)",
    ),
    setting_without_flag(
        "scrub_interval_ms",
        "3600000",
        "ms",
        "how often each replica is [checked and repaired](reference/scrubbing.md); at least 100",
    ),
    setting_without_flag(
        "hold_upgrade",
        "false",
        "boolean",
        "keep a [rollback](membership.md#hold-an-upgrade-open) possible until `cluster finish-upgrade`",
    ),
    setting_without_flag(
        "key_bytes_max",
        "64KiB",
        "bytes",
        "longest key of a Redis command or an import; 1KiB to 256KiB",
    ),
    setting_without_flag("segment_bytes", "64MiB", "bytes", "log segment size; 16MiB to 1GiB"),
    setting_without_flag(
        "segments_max",
        "32",
        "count",
        "segment count that forces shards pinning the oldest to snapshot (8 with little data or \
         disk space); at twice this, writes are refused",
    ),
    setting_without_flag(
        "log_memory_bytes_max",
        "192MiB, at most an eighth of `memory_limit`",
        "bytes",
        "memory limit for log entries; at least 8MiB",
    ),
    setting_without_flag(
        "value_bytes_max",
        "32MiB, at most half of `request_bytes_max`",
        "bytes",
        "[longest](reference/limits.md#large-requests) string, collection item, stream entry or message; 1MiB to 256MiB",
    ),
    setting_without_flag(
        "request_bytes_max",
        "64MiB, at most a sixteenth of `memory_limit`; at least twice `value_bytes_max`",
        "bytes",
        "largest command or transaction; above `value_bytes_max`, and 8MiB to 512MiB",
    ),
    setting_without_flag(
        "command_args_max",
        "1048576, at most 1/64 of `request_bytes_max`",
        "count",
        "most arguments of a command; at least 16384",
    ),
    setting_without_flag(
        "transaction_commands_max",
        "100000",
        "count",
        "most commands of a Redis transaction; at least 1024",
    ),
];

pub(super) fn unknown_key_hint(message: &str) -> String {
    let unknown = message.strip_prefix("unknown field `").and_then(|rest| rest.split('`').next());
    let meant = unknown.and_then(|unknown| closest_match(unknown, SETTINGS.iter().map(|key| key.name)));
    meant.map(|meant| format!("; did you mean `{meant}`?")).unwrap_or_default()
}

pub(super) fn setting_for_variable(variable: &str) -> Option<&'static SettingSpec> {
    let name = variable.strip_prefix(ENV_PREFIX)?;
    SETTINGS.iter().find(|key| key.name.to_uppercase() == name)
}

/// Returns warnings about unknown variables with our prefix: all of them when a node starts,
/// otherwise only those that resemble a known one.
///
/// Kubernetes injects variables such as `STEADFAST_SERVICE_HOST` and `STEADFAST_PORT_7301_TCP` for
/// a service called steadfast. Those are ignored.
pub(crate) fn unknown_variable_warnings(
    environment: impl Iterator<Item = (OsString, OsString)>,
    is_node: bool,
) -> Vec<String> {
    let own = SETTINGS.iter().map(|key| format!("{ENV_PREFIX}{}", key.name.to_uppercase()));
    let others = OTHER_VARIABLES.iter().chain([&CONFIG_ENV]).map(|name| (*name).to_owned());
    let known: Vec<String> = own.chain(others).collect();
    let ours = environment
        .filter_map(|(name, _)| name.to_str().filter(|name| name.starts_with(ENV_PREFIX)).map(str::to_owned));
    let is_service = |name: &str| name.split('_').any(|word| word == "SERVICE" || word == "PORT");
    ours.filter(|name| !known.contains(name) && !is_service(name))
        .filter_map(|name| {
            let says = format!("{name} is unknown and has no effect");
            match closest_match(&name, known.iter().map(String::as_str)) {
                Some(meant) => Some(format!("{says}; did you mean {meant}?")),
                None => is_node.then_some(says),
            }
        })
        .collect()
}

/// Returns the likely intended name for a word in flag spelling, with typos, or truncated.
fn closest_match<'a>(word: &str, known: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let word = word.replace('-', "_");
    let distance = |other: &str| match other.strip_prefix(&word) {
        Some(rest) if rest.starts_with('_') => 1,
        _ => strsim::damerau_levenshtein(&word, other),
    };
    let near = known.map(|other| (distance(other), other));
    near.filter(|(distance, _)| *distance <= TYPOS_MAX).min().map(|(_, other)| other)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::ConfigLayer;
    use crate::reference::assert_doc_table_matches;

    #[test]
    fn documented_settings_match_the_code() {
        let error = toml::from_str::<ConfigLayer>("nonsense = 1").expect_err("no such key").to_string();
        let expected = error.split("expected one of ").nth(1).expect("serde lists the keys");
        let mut known: Vec<_> = expected.split('`').skip(1).step_by(2).collect();
        let mut listed: Vec<_> = SETTINGS.iter().map(|key| key.name).collect();
        known.sort_unstable();
        listed.sort_unstable();
        assert_eq!(listed, known);
        let row = |key: &SettingSpec| {
            let flag = if key.flag { format!("<br>`--{}`", key.name.replace('_', "-")) } else { String::new() };
            let variable = format!("{ENV_PREFIX}{}", key.name.to_uppercase());
            let SettingSpec { name, default, unit, description, .. } = *key;
            [format!("`{name}`{flag}<br>`{variable}`"), unit.into(), default.into(), description.into()]
        };
        assert_doc_table_matches("settings.md", "Node settings", SETTINGS.iter().map(row));
        let document = include_str!("../../docs/reference/settings.md");
        for variable in OTHER_VARIABLES.iter().chain([&CONFIG_ENV]) {
            let row = format!("\n| `{variable}` | ");
            assert!(document.contains(&row), "docs/reference/settings.md lacks {variable}");
        }
    }

    #[test]
    fn deploy_files_name_existing_variables_and_version() {
        let files = [
            include_str!("../../deploy/Dockerfile"),
            include_str!("../../deploy/compose.yaml"),
            include_str!("../../deploy/kubernetes.yaml"),
        ];
        for file in files {
            let words = file.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
            let named: Vec<_> = words.filter(|word| word.starts_with(ENV_PREFIX)).collect();
            assert!(1 < named.len());
            let variables = named.into_iter().map(|name| (name.into(), "x".into()));
            assert_eq!(unknown_variable_warnings(variables, true), [""; 0]);
            assert!(file.contains(concat!("steadfast:", env!("CARGO_PKG_VERSION"))));
        }
        toml::from_str::<ConfigLayer>(include_str!("../../deploy/steadfast.toml")).expect("good settings");
        let all = include_str!("../../deploy/steadfast.toml").replace("\n#", "\n");
        let settings = all.lines().filter(|line| line.contains(" = ")).collect::<Vec<_>>().join("\n");
        toml::from_str::<ConfigLayer>(&settings).expect("good settings once they are no remarks");
    }

    #[test]
    fn misspelt_settings_get_suggestions() {
        let said = |name: &str, is_node| unknown_variable_warnings([(name.into(), "x".into())].into_iter(), is_node);
        let one = |name: &str| said(name, false);
        assert!(one("STEADFAST_ENDPOINT")[0].contains("mean STEADFAST_ENDPOINTS?"));
        assert!(one("STEADFAST_TOKN_FILE")[0].contains("mean STEADFAST_TOKEN_FILE?"));
        assert!(one("STEADFAST_TOKEN")[0].contains("mean STEADFAST_TOKEN_FILE?"));
        for fine in ["STEADFAST_ENDPOINTS", "STEADFAST_SERVICE_HOST", "STEADFAST_TEST_SEED", "PATH"] {
            assert_eq!(one(fine), [""; 0], "{fine}");
        }
        assert_eq!(said("STEADFAST_VERSION", true), ["STEADFAST_VERSION is unknown and has no effect"]);
        assert!(said("STEADFAST_MEMROY_MAX", true)[0].contains("mean STEADFAST_MEMORY_MAX?"));
        for fine in ["STEADFAST_DATA", "STEADFAST_LOG", "STEADFAST_PORT_7301_TCP_ADDR", "PATH"] {
            assert_eq!(said(fine, true), [""; 0], "{fine}");
        }
        assert_eq!(unknown_key_hint("unknown field `memroy_max`, expected"), "; did you mean `memory_max`?");
        assert_eq!(unknown_key_hint("unknown field `token`, expected"), "; did you mean `token_file`?");
        let written_as_flag = unknown_key_hint("unknown field `log-memory-bytes-max`, expected");
        assert_eq!(written_as_flag, "; did you mean `log_memory_bytes_max`?");
        assert_eq!(unknown_key_hint("unknown field `colour`, expected"), "");
        assert_eq!(unknown_key_hint("invalid type"), "");
    }
}

//! The table of settings: their documentation, and suggestions for misspelt names.

use std::ffi::OsString;

use super::layer::{CONFIG_ENV, OTHERS, PREFIX};

/// Maximum edit distance for a suggestion.
const TYPOS_MAX: usize = 2;

/// A setting, as it is documented.
#[cfg_attr(not(test), expect(dead_code, reason = "a test holds the documents to it"))]
#[derive(Clone, Copy, Debug)]
pub(crate) struct Key {
    /// In the settings file; in capitals behind `STEADFAST_` in the environment.
    pub(crate) name: &'static str,
    /// Whether there is a flag of that name.
    pub(crate) flag: bool,
    pub(crate) default: &'static str,
    /// What its value is.
    pub(crate) unit: &'static str,
    pub(crate) what: &'static str,
}

const fn flag(
    name: &'static str,
    default: &'static str,
    unit: &'static str,
    what: &'static str,
) -> Key {
    Key { name, flag: true, default, unit, what }
}

const fn no_flag(
    name: &'static str,
    default: &'static str,
    unit: &'static str,
    what: &'static str,
) -> Key {
    Key { name, flag: false, default, unit, what }
}

/// All settings, in the order in which they are documented.
pub(crate) const KEYS: &[Key] = &[
    flag("data", "none; required", "path", "the data directory"),
    flag("http", "127.0.0.1:7301", "address", "where to listen for clients"),
    flag("peer", "127.0.0.1:7401", "address", "where to listen for the other nodes"),
    flag(
        "redis",
        "none",
        "address",
        "where to listen for [Redis clients](redis.md), usually 127.0.0.1:7501",
    ),
    flag(
        "redis_cluster",
        "none",
        "address",
        "where to listen for [Redis clients that route themselves](redis.md#clusters), usually \
         127.0.0.1:7601: as far from `http` on all nodes",
    ),
    flag("advertise_http", "as `http`", "host:port", "where clients reach this node"),
    flag("advertise_peer", "as `peer`", "host:port", "where the other nodes reach this one"),
    flag(
        "seeds",
        "none",
        "host:port, ...",
        "peer addresses to ask for the other nodes when they have moved: of any nodes, or a name that \
         leads to all",
    ),
    flag(
        "zone",
        "as before; at first none",
        "text",
        "what fails together with this node, such as a rack or an availability zone: at most 63 \
         letters, digits, `.`, `-` and `_`; an empty text for none",
    ),
    flag(
        "insecure",
        "false",
        "true or false",
        "listen on addresses that other machines reach, without a token",
    ),
    flag(
        "token_file",
        "none",
        "path",
        "what clients and nodes must know: [the token](security.md#the-token)",
    ),
    flag(
        "audit_log",
        "standard error",
        "path",
        "the file of the [audit log](security.md#audit-log)",
    ),
    flag(
        "tls_cert",
        "none",
        "path",
        "this node's certificate in PEM: with it, [TLS](security.md#tls) is spoken on all ports",
    ),
    flag("tls_key", "as `tls_cert`", "path", "the file with its private key"),
    flag("tls_ca", "none", "path", "the CAs that sign the certificates of nodes and clients"),
    flag(
        "tls_client_certs",
        "false",
        "true or false",
        "serve only clients that show a certificate of such a CA",
    ),
    flag(
        "tls_optional",
        "false",
        "true or false",
        "serve clients and nodes without TLS, too, [while a cluster changes to it](security.md#change-to-tls)",
    ),
    flag(
        "memory_limit",
        "that of the container or service, which also caps it; else none",
        "bytes",
        "memory of the whole process: data, log and clients get [parts of it](operate.md#memory); at least 256MiB",
    ),
    flag(
        "memory_max",
        "what `memory_limit` has room for; else none",
        "bytes",
        "how large the data on this node may get, of all shards together: past it writes are refused \
         that grow it, or [keys go](operate.md#full); at least 1MiB",
    ),
    flag(
        "threads",
        "one for each core, at most 16",
        "count",
        "[threads](operate.md#threads) that shards and connections are spread over; 1 to 64",
    ),
    no_flag(
        "heartbeat_ms",
        "100",
        "milliseconds",
        "time between a leader's heartbeats; at least 10",
    ),
    no_flag(
        "election_ms_min",
        "400",
        "milliseconds",
        "least time without a leader before a follower campaigns; at least 3 heartbeats",
    ),
    no_flag(
        "election_ms_max",
        "600",
        "milliseconds",
        "most such time, at most a minute; also the lease: so long after its start a node takes no \
         part in elections",
    ),
    no_flag("segment_bytes", "64MiB", "bytes", "size of a segment of the log; 16MiB to 1GiB"),
    no_flag(
        "segments_max",
        "32",
        "count",
        "segments past which shards that pin the oldest must snapshot, 8 where there is little data \
         or room; at twice as many, writes are refused",
    ),
    no_flag(
        "log_memory_bytes_max",
        "192MiB, at most an eighth of `memory_limit`",
        "bytes",
        "most log entries in memory; at least 8MiB",
    ),
];

/// Returns the hint for an unknown key, or nothing.
pub(super) fn hint(message: &str) -> String {
    let unknown = message.strip_prefix("unknown field `").and_then(|rest| rest.split('`').next());
    let meant = unknown.and_then(|unknown| nearest(unknown, KEYS.iter().map(|key| key.name)));
    meant.map(|meant| format!("; did you mean `{meant}`?")).unwrap_or_default()
}

/// Returns the setting that a variable names.
pub(super) fn key_of(variable: &str) -> Option<&'static Key> {
    let name = variable.strip_prefix(PREFIX)?;
    KEYS.iter().find(|key| key.name.to_uppercase() == name)
}

/// Returns warnings about unknown variables with our prefix: all of them when a node starts,
/// otherwise only those that resemble a known one.
///
/// Kubernetes injects variables such as `STEADFAST_SERVICE_HOST` and `STEADFAST_PORT_7301_TCP` for
/// a service called steadfast. Those are ignored.
pub(crate) fn unknown(
    environment: impl Iterator<Item = (OsString, OsString)>,
    is_node: bool,
) -> Vec<String> {
    let own = KEYS.iter().map(|key| format!("{PREFIX}{}", key.name.to_uppercase()));
    let others = OTHERS.iter().chain([&CONFIG_ENV]).map(|name| (*name).to_owned());
    let known: Vec<String> = own.chain(others).collect();
    let ours = environment.filter_map(|(name, _)| {
        name.to_str().filter(|name| name.starts_with(PREFIX)).map(str::to_owned)
    });
    let is_service = |name: &str| name.split('_').any(|word| word == "SERVICE" || word == "PORT");
    ours.filter(|name| !known.contains(name) && !is_service(name))
        .filter_map(|name| {
            let says = format!("{name} is not known and has no effect");
            match nearest(&name, known.iter().map(String::as_str)) {
                Some(meant) => Some(format!("{says}; did you mean {meant}?")),
                None => is_node.then_some(says),
            }
        })
        .collect()
}

/// Returns the likely intended name for a word in flag spelling, with typos, or truncated.
fn nearest<'a>(word: &str, known: impl Iterator<Item = &'a str>) -> Option<&'a str> {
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
    use crate::config::Layer;

    #[test]
    fn documented_settings_match_the_code() {
        let error = toml::from_str::<Layer>("nonsense = 1").expect_err("no such key").to_string();
        let expected = error.split("expected one of ").nth(1).expect("serde lists the keys");
        let mut known: Vec<_> = expected.split('`').skip(1).step_by(2).collect();
        let mut listed: Vec<_> = KEYS.iter().map(|key| key.name).collect();
        known.sort_unstable();
        listed.sort_unstable();
        assert_eq!(listed, known);
        let row = |key: &Key| {
            let flag = if key.flag {
                format!("<br>`--{}`", key.name.replace('_', "-"))
            } else {
                String::new()
            };
            let variable = format!("{PREFIX}{}", key.name.to_uppercase());
            let Key { name, default, unit, what, .. } = key;
            format!("| `{name}`{flag}<br>`{variable}` | {unit} | {default} | {what} |\n")
        };
        let table: String = KEYS.iter().map(row).collect();
        let document = include_str!("../../docs/settings.md");
        assert!(document.contains(&table), "docs/settings.md must have this table:\n{table}");
        for variable in OTHERS.iter().chain([&CONFIG_ENV]) {
            let row = format!("\n| `{variable}` | ");
            assert!(document.contains(&row), "docs/settings.md lacks {variable}");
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
            let named: Vec<_> = words.filter(|word| word.starts_with(PREFIX)).collect();
            assert!(1 < named.len());
            let variables = named.into_iter().map(|name| (name.into(), "x".into()));
            assert_eq!(unknown(variables, true), [""; 0]);
            assert!(file.contains(concat!("steadfast:", env!("CARGO_PKG_VERSION"))));
        }
        toml::from_str::<Layer>(include_str!("../../deploy/steadfast.toml"))
            .expect("good settings");
        let all = include_str!("../../deploy/steadfast.toml").replace("\n#", "\n");
        let settings =
            all.lines().filter(|line| line.contains(" = ")).collect::<Vec<_>>().join("\n");
        toml::from_str::<Layer>(&settings).expect("good settings once they are no remarks");
    }

    #[test]
    fn misspelt_settings_get_suggestions() {
        let said = |name: &str, is_node| unknown([(name.into(), "x".into())].into_iter(), is_node);
        let one = |name: &str| said(name, false);
        assert!(one("STEADFAST_ENDPOINT")[0].contains("mean STEADFAST_ENDPOINTS?"));
        assert!(one("STEADFAST_TOKN_FILE")[0].contains("mean STEADFAST_TOKEN_FILE?"));
        assert!(one("STEADFAST_TOKEN")[0].contains("mean STEADFAST_TOKEN_FILE?"));
        for fine in ["STEADFAST_ENDPOINTS", "STEADFAST_SERVICE_HOST", "STEADFAST_TEST_SEED", "PATH"]
        {
            assert_eq!(one(fine), [""; 0], "{fine}");
        }
        assert_eq!(
            said("STEADFAST_VERSION", true),
            ["STEADFAST_VERSION is not known and has no effect"]
        );
        assert!(said("STEADFAST_MEMROY_MAX", true)[0].contains("mean STEADFAST_MEMORY_MAX?"));
        for fine in ["STEADFAST_DATA", "STEADFAST_LOG", "STEADFAST_PORT_7301_TCP_ADDR", "PATH"] {
            assert_eq!(said(fine, true), [""; 0], "{fine}");
        }
        assert_eq!(hint("unknown field `memroy_max`, expected"), "; did you mean `memory_max`?");
        assert_eq!(hint("unknown field `token`, expected"), "; did you mean `token_file`?");
        let written_as_flag = hint("unknown field `log-memory-bytes-max`, expected");
        assert_eq!(written_as_flag, "; did you mean `log_memory_bytes_max`?");
        assert_eq!(hint("unknown field `colour`, expected"), "");
        assert_eq!(hint("invalid type"), "");
    }
}

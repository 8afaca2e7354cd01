//! A node's settings: declared in one [table](settings), read and validated once.
//!
//! ```text
//!   flags  >  environment (STEADFAST_...)  >  file (--config)  >  defaults
//! ```
//!
//! All three sources fill the same [`ConfigLayer`], so a setting has one name and one meaning:
//! `--memory-max 512MiB`, `STEADFAST_MEMORY_MAX=512MiB`, `memory_max = "512MiB"`. An unknown flag
//! or file key is an error, so a typo cannot silently drop a limit. An unknown variable only warns,
//! because images and scripts set some that are not meant for us.

use std::ffi::OsString;
use std::path::PathBuf;

pub use self::check::read_token_file;
pub use self::derived::{PipelineOrder, RedisTimeout, TlsSettings};
pub use self::error::ConfigError;
pub use self::keys::{MisspeltVariable, find_unknown_variables};
pub use self::layer::{HELP, ServerFlags};
pub use self::settings::ValidatedConfig;
use self::settings::{ConfigLayer, Sources};
pub use self::values::ByteSizeSetting;
use crate::logging::LogFormat;
use crate::memory::HostMemory;

mod check;
mod derived;
mod effective;
mod error;
mod keys;
mod layer;
pub mod logging;
pub mod memory;
mod settings;
mod values;

impl ValidatedConfig {
    /// Puts the settings together and checks them.
    ///
    /// `environment` holds the process's variables.
    pub fn load(
        flags: ServerFlags,
        environment: impl Iterator<Item = (OsString, OsString)>,
        host: HostMemory,
    ) -> Result<Self, ConfigError> {
        Sources::new(flags.merge(environment)?, host).validate()
    }

    /// Loads the settings of this process. Also returns the format of its log, which an error is to be written in too.
    pub fn load_own(flags: ServerFlags, host: HostMemory) -> (Result<Self, ConfigError>, LogFormat) {
        let sources = flags.merge(std::env::vars_os()).map(|layer| Sources::new(layer, host));
        let format = sources.as_ref().ok().and_then(|it| it.log_format().ok());
        (sources.and_then(|it| it.validate()), format.unwrap_or_default())
    }
}

/// Returns the `memory_max` that follows from a settings file and this process's variables, if they set a limit. The
/// other settings are not checked. `container_bytes` is the cgroup memory limit of the node that is to have them.
pub fn configured_memory_max(file: Option<PathBuf>, container_bytes: Option<u64>) -> Result<Option<u64>, ConfigError> {
    let layer = ServerFlags { config: file, ..ServerFlags::default() }.merge(std::env::vars_os())?;
    let container_bytes = container_bytes.filter(|_| layer.memory_limit.is_some());
    Sources { layer, host: HostMemory { container_bytes, machine_bytes: None } }.memory_max()
}

impl ServerFlags {
    fn merge(self, environment: impl Iterator<Item = (OsString, OsString)>) -> Result<ConfigLayer, ConfigError> {
        let (from_environment, named) = ConfigLayer::from_environment(environment)?;
        let from_file = match self.config.or(named) {
            Some(path) => ConfigLayer::from_file(&path)?,
            None => ConfigLayer::default(),
        };
        Ok(self.layer.merge_over(from_environment).merge_over(from_file))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use clap::Parser;
    use steadfast_codec::limits;
    use steadfast_raft::node::NodeTuning;
    use steadfast_sys::net::PeerAddress;

    use super::settings::{SETTINGS, SettingSpec};
    use super::*;

    #[derive(Debug, clap::Parser)]
    struct Start {
        #[command(flatten)]
        flags: ServerFlags,
    }

    /// Loads settings from a file's text, variables and flags, where memory has no limit.
    fn load_config(file: &str, environment: &[(&str, &str)], flags: &[&str]) -> Result<ValidatedConfig, String> {
        load_on_host(HostMemory::default(), file, environment, flags)
    }

    /// The same, with the memory of a host.
    fn load_on_host(
        host: HostMemory,
        file: &str,
        environment: &[(&str, &str)],
        flags: &[&str],
    ) -> Result<ValidatedConfig, String> {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = directory.path().join("steadfast.toml");
        std::fs::write(&path, file).expect("a new file");
        let config = ["start", "--config", path.to_str().expect("text")];
        let arguments = config.iter().chain(flags).copied();
        let start = Start::try_parse_from(arguments).map_err(|error| error.to_string())?;
        let environment = environment.iter().map(|(name, value)| ((*name).into(), (*value).into()));
        ValidatedConfig::load(start.flags, environment, host).map_err(|error| error.to_string())
    }

    /// Loads settings from flags, and a data directory.
    fn config_from_flags(flags: &[&str]) -> Result<ValidatedConfig, String> {
        load_config("data = \"d\"", &[], flags)
    }

    #[track_caller]
    fn assert_config_error(result: Result<ValidatedConfig, String>, words: &[&str]) {
        let error = result.expect_err("a bad setting");
        for word in words {
            assert!(error.contains(word), "{word:?} is missing in: {error}");
        }
    }

    #[test]
    fn config_defaults_suit_one_machine() {
        let config = config_from_flags(&[]).expect("defaults");
        assert_eq!(config.http.to_string(), "127.0.0.1:7301");
        assert_eq!(config.peer.to_string(), "127.0.0.1:7401");
        assert_eq!(config.advertise_http, PeerAddress("127.0.0.1:7301".to_owned()));
        assert_eq!(config.advertise_peer, PeerAddress("127.0.0.1:7401".to_owned()));
        assert_eq!((config.tuning(), config.redis_timeout()), (NodeTuning::default(), RedisTimeout::default()));
    }

    #[test]
    fn diagnostics_have_every_setting() {
        let effective = config_from_flags(&[]).expect("defaults").effective_settings();
        // Only its effect is kept.
        let mut names: Vec<_> = SETTINGS.iter().map(|it| it.name).filter(|name| *name != "insecure").collect();
        names.sort_unstable();
        assert_eq!(effective.keys().collect::<Vec<_>>(), names);
    }

    #[test]
    fn flags_override_environment_which_overrides_file() {
        let file = "data = \"file\"\nmemory_max = \"1MiB\"\nsegments_max = 5";
        let heard = |environment: &[(&str, &str)], flags: &[&str]| {
            let config = load_config(file, environment, flags).expect("good settings");
            (config.data, config.memory_max, config.segments_max)
        };
        assert_eq!(heard(&[], &[]), ("file".into(), Some(1 << 20), Some(5)));
        let environment = [("STEADFAST_DATA", "env"), ("STEADFAST_MEMORY_MAX", "2MiB")];
        assert_eq!(heard(&environment, &[]), ("env".into(), Some(2 << 20), Some(5)));
        assert_eq!(heard(&environment, &["--data", "flag"]), ("flag".into(), Some(2 << 20), Some(5)));
    }

    #[test]
    fn every_setting_can_come_from_file_and_environment() {
        let (token, _line) = token_file("0123456789abcdef");
        let example = |it: &SettingSpec| {
            (it.name, if it.name == "token_file" { token.path().to_str().expect("text") } else { it.example })
        };
        let settings: Vec<_> = SETTINGS.iter().map(example).collect();
        let file: String = settings.iter().map(|(key, value)| format!("{key} = \"{value}\"\n")).collect();
        let from_file = load_config(&file, &[], &[]).expect("good settings");
        let names: Vec<_> = settings.iter().map(|(key, _)| format!("STEADFAST_{}", key.to_uppercase())).collect();
        let variables: Vec<_> = names.iter().zip(&settings).map(|(name, (_, value))| (&**name, *value)).collect();
        assert_eq!(load_config("", &variables, &[]).expect("good settings"), from_file);
        for (set, default) in from_file.values().into_iter().zip(config_from_flags(&[]).expect("defaults").values()) {
            assert_ne!(set, default, "the example has no effect");
        }
        let expected = NodeTuning {
            heartbeat: Duration::from_millis(50),
            election_min: Duration::from_millis(200),
            election_max: Duration::from_millis(300),
            key_bytes_max: 2 << 10,
            idempotency_ttl: Duration::from_secs(5),
            scrub_interval: Duration::from_secs(7),
            holds_upgrade: true,
            segment_bytes: 32 << 20,
            segments_max: Some(9),
            log_memory_bytes_max: 64 << 20,
            memory_bytes_max: Some(1 << 30),
            lendable_bytes: 0,
            busy_requests_min: limits::BUSY_REQUESTS_MIN,
            script_limits: limits::ScriptLimits {
                time_max: Duration::from_millis(700),
                bytes_max: 20 << 20,
                writes_max: 3_000,
                ..limits::ScriptLimits::DEFAULT
            },
            request_limits: limits::RequestLimits {
                value_bytes_max: 2 << 20,
                request_bytes_max: 9 << 20,
                command_args_max: 20_000,
                transaction_commands_max: 2_000,
            },
        };
        assert_eq!((from_file.tuning(), from_file.zone.as_deref()), (expected, Some("eu-west-1a")));
        assert_eq!(from_file.seeds, ["a:3", "b:4"].map(|seed| PeerAddress(seed.to_owned())));
    }

    #[test]
    fn unknown_config_keys_are_refused_with_their_name() {
        assert_config_error(load_config("dta = \"d\"", &[], &[]), &["dta", "data"]);
        assert_config_error(config_from_flags(&["--memroy-max", "1GiB"]), &["--memroy-max"]);
    }

    #[test]
    fn unrelated_environment_variables_are_ignored() {
        let others = [
            ("STEADFAST_LOG", "debug"),
            ("STEADFAST_ENDPOINTS", "http://a:1"),
            ("STEADFAST_SERVICE_HOST", "10.0.0.1"),
            ("STEADFAST_PORT_7301_TCP_ADDR", "10.0.0.1"),
            ("STEADFAST_HTTP_PORT", "tcp://10.0.0.1:7301"),
            ("STEADFAST_VERSION", "1.2"),
            ("STEADFAST_MEMORY_MAX", ""),
            ("STEADFAST_CONFIG", ""),
            ("PATH", "/bin"),
        ];
        assert_eq!(load_config("data = \"d\"", &others, &[]), config_from_flags(&[]));
    }

    #[test]
    fn config_file_named_by_the_environment_must_exist() {
        let environment = [("STEADFAST_CONFIG".into(), "/no/such/steadfast.toml".into())];
        let loaded = ValidatedConfig::load(ServerFlags::default(), environment.into_iter(), HostMemory::default());
        let error = loaded.expect_err("no file");
        assert!(error.to_string().contains("/no/such/steadfast.toml"), "{error}");
    }

    #[test]
    fn data_directory_is_required() {
        assert_config_error(load_config("", &[], &[]), &["data", "--data", "STEADFAST_DATA"]);
        assert_config_error(load_config("data = \"\"", &[], &[]), &["--data"]);
    }

    #[test]
    fn malformed_config_values_are_refused_naming_their_setting() {
        assert_config_error(load_config("memory_max = \"lots\"", &[], &[]), &["memory_max", "512MiB"]);
        assert_config_error(load_config("heartbeat_ms = -1", &[], &[]), &["heartbeat_ms", "negative"]);
        assert_config_error(load_config("segments_max = \"+3\"", &[], &[]), &["segments_max", "whole number"]);
        assert_config_error(load_config("insecure = \"maybe\"", &[], &[]), &["insecure", "true"]);
        assert_config_error(load_config("data = ", &[], &[]), &["line 1"]);
        assert_config_error(
            load_config("", &[("STEADFAST_MEMORY_MAX", "1meg")], &[]),
            &["STEADFAST_MEMORY_MAX", "MiB"],
        );
        assert_config_error(config_from_flags(&["--memory-max", "1meg"]), &["--memory-max", "MiB"]);
    }

    #[test]
    fn threads_are_at_least_one_and_bounded() {
        assert_eq!(config_from_flags(&["--threads", "3"]).map(|config| config.threads.max.get()), Ok(3));
        assert_config_error(config_from_flags(&["--threads", "0"]), &["threads = 0", "1 to 64"]);
        assert_config_error(config_from_flags(&["--threads", "65"]), &["threads = 65", "1 to 64"]);
    }

    #[test]
    fn config_booleans_accept_the_usual_spellings() {
        for (word, expected) in [("1", true), ("yes", true), ("True", true), ("ON", true), ("0", false), ("no", false)]
        {
            let environment = [("STEADFAST_INSECURE", word), ("STEADFAST_HTTP", "10.0.0.1:7301")];
            assert_eq!(load_config("data = \"d\"", &environment, &[]).is_ok(), expected, "{word}");
        }
        let file = "data = \"d\"\nhttp = \"10.0.0.1:7301\"\ninsecure = ";
        assert!(
            load_config(&format!("{file}1"), &[], &[]).is_ok() && load_config(&format!("{file}0"), &[], &[]).is_err()
        );
    }

    #[test]
    fn container_limit_is_split_between_data_log_and_overhead() {
        let bounds = |limit: u64, file: &str| {
            let host = HostMemory { container_bytes: Some(limit << 20), machine_bytes: Some(64 << 30) };
            let config = load_on_host(host, &format!("data = \"d\"\n{file}"), &[], &[]);
            let settings = config.expect("good settings").tuning();
            let mib = |bytes: u64| bytes >> 20;
            (settings.memory_bytes_max.map(mib), mib(settings.log_memory_bytes_max))
        };
        assert_eq!(bounds(4096, ""), (Some(2636), 192));
        assert_eq!(bounds(1024, ""), (Some(537), 128));
        assert_eq!(bounds(16384, ""), (Some(12057), 192));
        assert_eq!(bounds(4096, "memory_limit = \"512MiB\""), bounds(512, "memory_limit = \"1GiB\""));
        assert_eq!(bounds(512, ""), (Some(204), 64));
        assert_eq!(bounds(8, ""), (Some(1), 8));
        assert_eq!(bounds(512, "log_memory_bytes_max = \"256MiB\""), (Some(64), 256));
        assert_eq!(bounds(512, "memory_max = \"1GiB\""), (Some(1024), 64), "who says so knows why");
    }

    #[test]
    fn a_node_outside_a_container_takes_its_limit_from_the_machine_unless_its_data_may_exceed_that() {
        let data = tempfile::tempdir().expect("a temporary directory");
        let limit_gib = |file: &str| {
            let host = HostMemory { container_bytes: None, machine_bytes: Some(8 << 30) };
            let config = load_on_host(host, file, &[], &["--data", data.path().to_str().expect("text")]);
            config.expect("good settings").memory_limit.map(|bytes| bytes >> 30)
        };
        assert_eq!(["", "memory_max = \"7GiB\"", "memory_limit = \"2GiB\""].map(limit_gib), [6, 8, 2].map(Some));

        let snapshot = data.path().join("snapshots/s1/7");
        std::fs::create_dir_all(&snapshot).expect("a new folder");
        std::fs::File::create(snapshot.join("db")).and_then(|it| it.set_len(2 << 30)).expect("a sparse file");
        assert_eq!(["", "memory_limit = \"2GiB\""].map(limit_gib), [None, Some(2)]);
        steadfast_raft::node::directory::memory_max::note_memory_limits(data.path(), Some(4 << 30), None);
        assert_eq!(limit_gib(""), Some(6), "a node that has had a limit keeps one");
    }

    #[test]
    fn request_sizes_default_to_what_memory_and_the_other_size_allow() {
        let load = |file: &str| load_config(&format!("data = \"d\"\n{file}"), &[], &[]);
        let mib = |file: &str| {
            let limits = load(file).expect("good settings").tuning().request_limits;
            (limits.value_bytes_max >> 20, limits.request_bytes_max >> 20)
        };
        assert_eq!(mib("memory_limit = \"1GiB\""), (32, 64));
        assert_eq!(mib("memory_limit = \"256MiB\""), (8, 16));
        assert_eq!(mib("value_bytes_max = \"100MiB\""), (100, 200));
        assert_eq!(mib("request_bytes_max = \"10MiB\""), (5, 10));
        assert_config_error(load("value_bytes_max = \"1GiB\""), &["value_bytes_max", "256MiB"]);
        assert_config_error(load("value_bytes_max = \"9MiB\"\nrequest_bytes_max = \"9MiB\""), &["request_bytes_max"]);
    }

    #[test]
    fn host_names_are_the_advertised_and_the_allowed_ones() {
        let flags = ["--advertise-http", "DB1.example:80", "--allowed-hosts", "Cache.example., *.corp"];
        let names = config_from_flags(&flags).expect("good settings").host_names();
        assert_eq!(names, ["db1.example", "127.0.0.1", "cache.example", "*.corp"]);
        for bad in ["cache:7301", "http://cache", "*corp", "a.*"] {
            assert_config_error(config_from_flags(&["--allowed-hosts", bad]), &["allowed_hosts", bad]);
        }
    }

    #[test]
    fn zone_names_are_validated() {
        assert_eq!(config_from_flags(&[]).expect("no zone").zone, None);
        let longest = "z".repeat(63);
        for name in ["", "rack_7", "eu-west-1a", "dc1.row2", &longest] {
            assert_eq!(config_from_flags(&["--zone", name]).expect("a zone").zone.as_deref(), Some(name));
        }
        for name in ["two words", "a/b", "caf\u{e9}", &format!("{longest}z")] {
            assert_config_error(config_from_flags(&["--zone", name]), &["zone", name, "63"]);
        }
    }

    #[test]
    fn sizes_parse_with_units() {
        let own =
            [("7", 7), ("7B", 7), ("64KiB", 64 << 10), ("512MiB", 512 << 20), ("1TiB", 1 << 40), ("1.5 GiB", 3 << 29)];
        let others =
            [("512mb", 512 << 20), ("1GB", 1 << 30), ("512Mi", 512 << 20), ("2G", 2_000_000_000), ("0.25k", 250)];
        for (text, bytes) in own.into_iter().chain(others) {
            assert_eq!(text.parse(), Ok(ByteSizeSetting(bytes)), "{text}");
        }
        for text in
            ["", "MiB", "1 ", "1.5", ".5GiB", "1.GiB", "1.2.3GiB", "1\u{e9}", "1Pi", "-1", "+1", "99999999TiB", "1KiBB"]
        {
            assert!(text.parse::<ByteSizeSetting>().is_err(), "{text}");
        }
    }

    #[test]
    fn non_loopback_listeners_need_a_token_or_insecure() {
        for address in ["0.0.0.0:7301", "192.168.1.5:7301", "[::]:7301", "[::ffff:10.0.0.1]:7301"] {
            assert_config_error(
                config_from_flags(&["--http", address]),
                &["http", address, "--insecure", "--token-file"],
            );
            assert_config_error(config_from_flags(&["--peer", address]), &["peer", address, "--insecure"]);
        }
        for address in ["127.0.0.1:1", "127.9.9.9:1", "[::1]:1", "localhost:1", "[::ffff:127.0.0.1]:1"] {
            assert!(config_from_flags(&["--http", address]).is_ok(), "{address}");
        }
        let open = ["--http", "192.168.1.5:7301", "--insecure"];
        assert_eq!(config_from_flags(&open).expect("meant").advertise_http.0, "192.168.1.5:7301");
        let (_kept, file) = token_file("0123456789abcdef\n");
        let locked = load_config(&format!("data = \"d\"\n{file}"), &[], &open[..2]).expect("locked");
        assert!(locked.token_file.as_ref().expect("it is set").token.matches(b"0123456789abcdef"));
        let configs = [config_from_flags(&open), config_from_flags(&["--insecure"]), Ok(locked)];
        assert_eq!(configs.map(|it| it.expect("good settings").is_unauthenticated()), [true, false, false]);
    }

    /// Makes a token file, and the line of the settings that names it.
    fn token_file(text: &str) -> (tempfile::NamedTempFile, String) {
        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        std::fs::write(file.path(), text).expect("a new file");
        let line = format!("token_file = {:?}\n", file.path());
        (file, line)
    }

    #[test]
    fn config_refuses_a_missing_or_weak_token() {
        for (text, word) in [("", "0"), ("short", "5"), ("two words that are long", "printable")] {
            let (_kept, line) = token_file(text);
            let words = ["token_file", word, "/dev/urandom"];
            assert_config_error(load_config(&format!("data = \"d\"\n{line}"), &[], &[]), &words);
        }
        assert_config_error(
            load_config("data = \"d\"", &[("STEADFAST_TOKEN_FILE", "/no/such/file")], &[]),
            &["token_file", "/no/such/file", "cannot be read"],
        );
    }

    #[test]
    fn listen_addresses_need_a_host_and_a_port() {
        for bad in ["7301", ":7301", "127.0.0.1", "db1.example:7301", "127.0.0.1:0", "127.0.0.1:99999", ""] {
            assert_config_error(config_from_flags(&["--http", bad]), &["http", bad]);
        }
        assert_config_error(
            config_from_flags(&["--http", "127.0.0.1:1", "--peer", "127.0.0.1:1"]),
            &["peer", "differ"],
        );
    }

    #[test]
    fn wildcard_or_malformed_advertised_addresses_are_refused() {
        for good in ["db1.example:7401", "10.0.0.1:7401", "[fd00::1]:7401", "localhost:1"] {
            assert!(config_from_flags(&["--advertise-peer", good]).is_ok(), "{good}");
        }
        for bad in [
            "0.0.0.0:7401",
            "[::]:7401",
            "a:0",
            "a",
            "a:",
            ":1",
            "a:+1",
            "http://a:1",
            "::1:7401",
            "a b:1",
            "[a]:1",
            "[::ffff:0.0.0.0]:1",
        ] {
            assert_config_error(config_from_flags(&["--advertise-peer", bad]), &["advertise_peer", bad]);
            assert_config_error(config_from_flags(&["--advertise-http", bad]), &["advertise_http", bad]);
        }
        let open = ["--http", "0.0.0.0:7301", "--insecure"];
        assert_config_error(config_from_flags(&open), &["advertise_http", "0.0.0.0:7301"]);
    }

    #[test]
    fn redis_port_is_advertised_where_clients_reach_it() {
        let advertised = |flags: &str| {
            let flags = format!("--insecure --http 0.0.0.0:7301 --advertise-http db1:80 {flags}");
            config_from_flags(&flags.split_whitespace().collect::<Vec<_>>()).map(|it| it.advertise_redis.map(|it| it.0))
        };
        assert_eq!(advertised(""), Ok(None));
        for (flags, address) in [
            ("--redis 0.0.0.0:7501", "db1:7501"),
            ("--redis 10.0.0.1:7501", "10.0.0.1:7501"),
            ("--redis 0.0.0.0:7501 --advertise-redis [::1]:6379", "[::1]:6379"),
        ] {
            assert_eq!(advertised(flags), Ok(Some(address.to_owned())));
        }
        advertised("--redis 0.0.0.0:7501 --advertise-redis 0.0.0.0:7501").unwrap_err();
        assert_config_error(config_from_flags(&["--sentinel-name", "two words"]), &["sentinel_name", "one word"]);
    }

    #[test]
    fn inconsistent_timers_and_sizes_are_refused() {
        let bad = |file: &str, words: &[&str]| {
            assert_config_error(load_config(&format!("data=\"d\"\n{file}"), &[], &[]), words)
        };
        bad("heartbeat_ms = 9", &["heartbeat_ms", "at least 10"]);
        bad("heartbeat_ms = 134", &["election_ms_min = 400", "402"]);
        bad("election_ms_min = 600", &["election_ms_max = 600", "601"]);
        bad("election_ms_max = 60001", &["election_ms_max", "60000"]);
        bad("segment_bytes = \"15MiB\"", &["segment_bytes", "16MiB"]);
        bad("segment_bytes = \"2GiB\"", &["segment_bytes", "1GiB"]);
        bad("key_bytes_max = \"1MiB\"", &["key_bytes_max", "256KiB"]);
        bad("segments_max = 2", &["segments_max", "at least 3"]);
        bad("segments_max = 5000", &["segments_max", "4096"]);
        bad("log_memory_bytes_max = \"1MiB\"", &["log_memory_bytes_max"]);
        bad("memory_max = 1000", &["memory_max", "1MiB"]);
    }

    #[test]
    fn client_and_server_agree_on_limits_and_slots() {
        use steadfast_client::api;
        use steadfast_codec::types::{Key, Slot};
        assert_eq!(limits::LARGE_VALUE_BYTES_MAX, api::VALUE_BYTES_MAX);
        assert_eq!(limits::KEY_BYTES_MAX, api::KEY_BYTES_MAX);
        assert_eq!(steadfast_codec::types::Database::COUNT, api::DATABASES);
        assert_eq!(limits::LONG_KEY_BYTES_MAX, api::LONG_KEY_BYTES_MAX);
        assert_eq!(limits::READ_TIMEOUT_DEFAULT, api::READ_TIMEOUT_DEFAULT);
        assert_eq!(limits::WRITE_TIMEOUT_DEFAULT, api::WRITE_TIMEOUT_DEFAULT);
        assert_eq!(Slot::COUNT, api::slot::COUNT);
        for key in ["a", "{a}b", "a{}b", "{", "}{", "a{b}{c}", "\u{e9}"] {
            let slot = Slot::for_key(&Key::try_from(bytes::Bytes::from_static(key.as_bytes())).expect("a key"));
            assert_eq!(slot.number(), api::slot::of(key.as_bytes()), "{key}");
        }
    }
}

//! The names of settings in the environment, and suggestions for misspelt names.

use std::ffi::OsString;

use super::settings::{SETTINGS, SettingSpec};

const ENV_PREFIX: &str = "STEADFAST_";
pub(super) const CONFIG_ENV: &str = "STEADFAST_CONFIG";
/// Environment variables that are no settings of a node, but that other parts of the program read.
const OTHER_VARIABLES: [&str; 5] = [
    crate::logging::LOG_FILTER_ENV,
    "STEADFAST_ENDPOINTS",
    steadfast_client::tls::CA_ENV,
    steadfast_client::tls::CERT_ENV,
    steadfast_sys::mutant::MUTANT_ENV_VAR,
];
/// Maximum edit distance for a suggestion.
const TYPOS_MAX: usize = 2;

pub(super) fn unknown_key_hint(message: &str) -> String {
    let unknown = message.strip_prefix("unknown field `").and_then(|rest| rest.split('`').next());
    let meant = unknown.and_then(|unknown| closest_match(unknown, SETTINGS.iter().map(|key| key.name)));
    meant.map(|meant| format!("; did you mean `{meant}`?")).unwrap_or_default()
}

pub(super) fn setting_for_variable(variable: &str) -> Option<&'static SettingSpec> {
    let name = variable.strip_prefix(ENV_PREFIX)?;
    SETTINGS.iter().find(|key| key.name.to_uppercase() == name)
}

/// Returns warnings about unknown `STEADFAST_` environment variables: all of them when a node starts, otherwise only
/// those that resemble a known one.
///
/// Kubernetes injects variables such as `STEADFAST_SERVICE_HOST` and `STEADFAST_PORT_7301_TCP` for a service called
/// steadfast. Those are ignored.
pub fn unknown_variable_warnings(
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
    use clap::Args;
    use steadfast_testkit::reference::assert_doc_table_matches;

    use super::*;
    use crate::{ConfigLayer, HELP};

    fn has_flag(setting: &SettingSpec) -> bool {
        let command = ConfigLayer::augment_args(clap::Command::new("start"));
        setting.name == "token_file" || command.get_arguments().any(|flag| flag.get_id() == setting.name)
    }

    #[test]
    fn help_names_each_setting_without_a_flag_and_its_default() {
        for setting in SETTINGS.iter().filter(|setting| !has_flag(setting)) {
            let named = format!("{} ({})", setting.name, setting.default.split(',').next().expect("a default"));
            assert!(HELP.contains(&named), "the help of `start` lacks {named}");
        }
    }

    #[test]
    fn documented_settings_match_the_code() {
        let row = |key: &SettingSpec| {
            let flag = if has_flag(key) { format!("<br>`--{}`", key.name.replace('_', "-")) } else { String::new() };
            let variable = format!("{ENV_PREFIX}{}", key.name.to_uppercase());
            let SettingSpec { name, default, unit, meaning, .. } = *key;
            [format!("`{name}`{flag}<br>`{variable}`"), unit.into(), default.into(), meaning.into()]
        };
        assert_doc_table_matches("settings.md", "Node settings", SETTINGS.iter().map(row));
        let document = include_str!("../../../docs/reference/settings.md");
        for variable in OTHER_VARIABLES.iter().chain([&CONFIG_ENV]) {
            let row = format!("\n| `{variable}` | ");
            assert!(document.contains(&row), "docs/reference/settings.md lacks {variable}");
        }
    }

    #[test]
    fn deploy_files_name_existing_variables_and_version() {
        let files = [
            include_str!("../../../deploy/Dockerfile"),
            include_str!("../../../deploy/compose.yaml"),
            include_str!("../../../deploy/kubernetes.yaml"),
        ];
        for file in files {
            let words = file.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
            let named: Vec<_> = words.filter(|word| word.starts_with(ENV_PREFIX)).collect();
            assert!(1 < named.len());
            let variables = named.into_iter().map(|name| (name.into(), "x".into()));
            assert_eq!(unknown_variable_warnings(variables, true), [""; 0]);
            assert!(file.contains(concat!("steadfast:", env!("CARGO_PKG_VERSION"))));
        }
        toml::from_str::<ConfigLayer>(include_str!("../../../deploy/steadfast.toml")).expect("good settings");
        let all = include_str!("../../../deploy/steadfast.toml").replace("\n#", "\n");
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

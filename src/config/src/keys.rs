//! The names of settings in the environment, and suggestions for misspelt names.

use std::ffi::OsString;

use super::settings::{SETTINGS, SettingSpec};

const ENV_PREFIX: &str = "STEADFAST_";
pub(super) const CONFIG_ENV: &str = "STEADFAST_CONFIG";
/// Environment variables that are no settings of a node, but that other parts of the program read.
const OTHER_VARIABLES: [&str; 6] = [
    crate::logging::LOG_FILTER_ENV,
    "STEADFAST_ENDPOINTS",
    "STEADFAST_FENCE",
    steadfast_client::tls::CA_ENV,
    steadfast_client::tls::CERT_ENV,
    steadfast_sys::mutant::MUTANT_ENV_VAR,
];
/// Maximum edit distance for a suggestion.
const TYPOS_MAX: usize = 2;

/// An unknown environment variable whose name resembles a known one's.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("the variable {name} is unknown; did you mean {meant}? Rename or unset it. Nothing was done")]
pub struct MisspeltVariable {
    name: String,
    meant: String,
}

pub(super) fn unknown_key_hint(message: &str) -> String {
    let unknown = message.strip_prefix("unknown field `").and_then(|rest| rest.split('`').next());
    let meant = unknown.and_then(|unknown| closest_match(unknown, SETTINGS.iter().map(|key| key.name)));
    meant.map(|meant| format!("; did you mean `{meant}`?")).unwrap_or_default()
}

pub(super) fn setting_for_variable(variable: &str) -> Option<&'static SettingSpec> {
    let name = variable.strip_prefix(ENV_PREFIX)?;
    SETTINGS.iter().find(|key| key.name.to_uppercase() == name)
}

/// Returns the names of the unknown `STEADFAST_` environment variables. It fails if one resembles a known variable: that
/// one's default would apply, which may be another cluster's address.
///
/// Kubernetes injects variables such as `STEADFAST_SERVICE_HOST` and `STEADFAST_PORT_7301_TCP` for a service called
/// steadfast. Those are ignored.
pub fn find_unknown_variables(
    environment: impl Iterator<Item = (OsString, OsString)>,
) -> Result<Vec<String>, MisspeltVariable> {
    let own = SETTINGS.iter().map(|key| format!("{ENV_PREFIX}{}", key.name.to_uppercase()));
    let others = OTHER_VARIABLES.iter().chain([&CONFIG_ENV]).map(|name| (*name).to_owned());
    let known: Vec<String> = own.chain(others).collect();
    let ours = environment
        .filter_map(|(name, _)| name.to_str().filter(|name| name.starts_with(ENV_PREFIX)).map(str::to_owned));
    let is_service = |name: &str| name.split('_').any(|word| word == "SERVICE" || word == "PORT");
    ours.filter(|name| !known.contains(name) && !is_service(name))
        .map(|name| match closest_match(&name, known.iter().map(String::as_str)) {
            Some(meant) => Err(MisspeltVariable { name, meant: meant.to_owned() }),
            None => Ok(name),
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
            assert_eq!(find_unknown_variables(variables), Ok(Vec::new()));
            assert!(file.contains(concat!("steadfast:", env!("CARGO_PKG_VERSION"))));
        }
        toml::from_str::<ConfigLayer>(include_str!("../../../deploy/steadfast.toml")).expect("good settings");
        let all = include_str!("../../../deploy/steadfast.toml").replace("\n#", "\n");
        let settings = all.lines().filter(|line| line.contains(" = ")).collect::<Vec<_>>().join("\n");
        toml::from_str::<ConfigLayer>(&settings).expect("good settings once they are no remarks");
    }

    #[test]
    fn misspelt_settings_get_suggestions() {
        let find = |name: &str| find_unknown_variables([(name.into(), "x".into())].into_iter());
        for (typed, meant) in [
            ("STEADFAST_ENDPOINT", "STEADFAST_ENDPOINTS"),
            ("STEADFAST_TOKN_FILE", "STEADFAST_TOKEN_FILE"),
            ("STEADFAST_TOKEN", "STEADFAST_TOKEN_FILE"),
            ("STEADFAST_FENSE", "STEADFAST_FENCE"),
            ("STEADFAST_MEMROY_MAX", "STEADFAST_MEMORY_MAX"),
        ] {
            assert_eq!(find(typed).expect_err(typed).meant, meant);
        }
        assert_eq!(find("STEADFAST_VERSION"), Ok(vec!["STEADFAST_VERSION".to_owned()]));
        for fine in ["STEADFAST_ENDPOINTS", "STEADFAST_SERVICE_HOST", "STEADFAST_PORT_7301_TCP_ADDR", "PATH"] {
            assert_eq!(find(fine), Ok(Vec::new()), "{fine}");
        }
        assert_eq!(unknown_key_hint("unknown field `memroy_max`, expected"), "; did you mean `memory_max`?");
        assert_eq!(unknown_key_hint("unknown field `token`, expected"), "; did you mean `token_file`?");
        let written_as_flag = unknown_key_hint("unknown field `log-memory-bytes-max`, expected");
        assert_eq!(written_as_flag, "; did you mean `log_memory_bytes_max`?");
        assert_eq!(unknown_key_hint("unknown field `colour`, expected"), "");
        assert_eq!(unknown_key_hint("invalid type"), "");
    }
}

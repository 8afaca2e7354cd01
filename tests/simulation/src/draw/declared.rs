//! Fails if a command, an option, a route, a parameter or a setting is declared and never drawn.

use std::collections::BTreeSet;

use steadfast_server::simulated::{SimulatedSettings, connection_commands};
use steadfast_state::commands::{KeySpec, OPERATIONS};
use steadfast_testkit::synopsis::{is_keyword, tokens};

use super::draw_script;
use super::http::ROUTES;
use crate::script::{CLUSTER, SETTINGS, Script};

const SEEDS_MAX: u64 = 1_500;
// See exceptions.toml: settings-never-drawn.
/// What is never drawn, by its beginning.
const EXEMPT: [&str; 26] = [
    // The audit sends these when it restores a backup.
    "route POST /v1/restore/check",
    "route POST /v1/restore/finish",
    // Only the command `restore` sends this.
    "route POST /v1/restore/sizes",
    // These need a real machine. Outer fences come from nested processes of `steadfast lock`.
    "parameter steadfast-outer-fences.",
    "command SYNC ",
    "route POST /v1/follow",
    "route GET /v1/dev/",
    "route POST /v1/dev/",
    "route GET /v1/diagnostics",
    "route GET /v1/doctor",
    "setting audit_log",
    "setting log_format",
    "setting threads",
    "setting tls_",
    // The simulation has addresses, files and a token of its own.
    "setting advertise_",
    "setting allowed_hosts",
    "setting data",
    "setting http",
    "setting memcached",
    "setting peer",
    "setting redis.",
    "setting redis_cluster",
    "setting redis_socket",
    "setting sentinel.",
    "setting token_file",
    // It is drawn as `zones`.
    "setting zone",
];

fn declared() -> BTreeSet<String> {
    let data = OPERATIONS.iter().filter(|it| it.keys != KeySpec::NONE).map(|it| (it.name, it.synopsis));
    let options = |(name, synopsis)| {
        tokens(synopsis).filter(|it| is_keyword(it)).chain([name]).map(move |it| format!("command {name} {it}."))
    };
    let routes = ROUTES.iter().map(|route| format!("route {} {}.", route.method, route.path));
    let parameters = ROUTES.iter().flat_map(|route| &route.parameters).map(|(name, _)| format!("parameter {name}."));
    let settings = SimulatedSettings::new("m1", std::iter::empty()).expect("the defaults are valid").names();
    let settings = settings.into_iter().map(|name| format!("setting {name}."));
    data.chain(connection_commands()).flat_map(options).chain(routes).chain(parameters).chain(settings).collect()
}

fn drawn(script: &Script) -> Vec<String> {
    let settings = [script.options(SETTINGS).0, script.options(CLUSTER).0].concat();
    let mut all: Vec<_> =
        settings.iter().map(|word| format!("setting {}.", word.split('=').next().unwrap_or_default())).collect();
    for words in script.lines.iter().filter(|line| !line.words.is_empty()).flat_map(|line| line.requests()) {
        let Some(target) = words.get(1).filter(|word| word.starts_with('/')) else {
            all.extend(words.iter().map(|word| format!("command {} {word}.", words[0])));
            continue;
        };
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let is_like = |template: &str| {
            let (own, its): (Vec<_>, Vec<_>) = (path.split('/').collect(), template.split('/').collect());
            own.len() == its.len() && own.iter().zip(its).all(|(own, its)| *own == its || its.starts_with('{'))
        };
        all.extend(
            ROUTES
                .iter()
                .filter(|it| it.method == words[0] && is_like(&it.path))
                .map(|it| format!("route {} {}.", it.method, it.path)),
        );
        let options = query.split('&').chain(words[2..].iter().map(String::as_str));
        all.extend(
            options
                .filter_map(|it| it.split_once([':', '=']))
                .map(|(name, _)| format!("parameter {}.", name.to_lowercase())),
        );
    }
    all
}

#[test]
fn all_that_is_declared_is_drawn() {
    let mut missing = declared();
    let unknown: Vec<_> = EXEMPT.iter().filter(|exempt| !missing.iter().any(|it| it.starts_with(**exempt))).collect();
    assert!(unknown.is_empty(), "these are exempt, but not declared: {unknown:?}");
    missing.retain(|it| !EXEMPT.iter().any(|exempt| it.starts_with(exempt)));
    for seed in 1..=SEEDS_MAX {
        for name in drawn(&draw_script(seed)) {
            missing.remove(&name);
        }
        if missing.is_empty() {
            return eprintln!("{seed} seeds draw all that is declared");
        }
    }
    panic!("these are never drawn; teach tests/simulation/src/draw to draw them: {missing:#?}");
}

#[test]
fn a_drawn_script_reads_back_from_its_text() {
    for script in (1..=20).map(draw_script) {
        assert_eq!(Script::parse(&script.to_string()), script);
    }
}

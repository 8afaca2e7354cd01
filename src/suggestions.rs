//! "Did you mean" suggestions for commands that users know from other programs.
//!
//! clap suggests by spelling, which misleads here: it offers `start` for `status`.

use clap::error::{ContextKind, ContextValue, ErrorKind};
use steadfast_cli::command::tool;
use steadfast_state::commands::{CommandSpec, KeySpec, OPERATIONS};

use crate::build_cli;

/// Common wrong commands and their equivalents in steadfast. Two-word entries come first.
const COMMANDS: &[(&[&str], &str)] = &[
    (&["kv get"], "get KEY"),
    (&["kv put"], "put KEY VALUE"),
    (&["kv delete"], "del KEY"),
    (&["kv export"], "export -f FILE"),
    (&["kv import"], "import FILE"),
    (&["snapshot save"], "backup -f FILE"),
    (&["snapshot restore"], "restore FILE"),
    (&["member add"], "node add HOST:PORT"),
    (&["member remove"], "node remove ID"),
    (&["set", "write", "store", "add"], "put KEY VALUE"),
    (&["setex", "psetex", "lease"], "put KEY VALUE --ttl 60s"),
    (&["setnx"], "put KEY VALUE --if-absent"),
    (&["rm", "delete", "remove", "unset", "unlink"], "del KEY"),
    (&["read", "cat", "kv"], "get KEY"),
    (&["ls", "scan"], "list PREFIX"),
    (&["mset", "mput"], "batch @FILE"),
    (&["inc", "increment", "incrby"], "incr KEY"),
    (&["decr", "decrby"], "incr KEY -1"),
    (&["multi", "transaction"], "txn @FILE"),
    (&["dump"], "export -f FILE"),
    (&["save", "bgsave"], "backup -f FILE"),
    (&["load"], "import FILE"),
    (&["status", "health", "info", "nodes", "ping", "endpoint", "dbsize"], "cluster status"),
    (&["member", "members", "peers"], "node list"),
    (&["topology"], "cluster topology"),
    (&["wait"], "cluster wait"),
    (&["init", "create", "bootstrap"], "cluster init"),
    (&["shards"], "shard list"),
    (&["snapshot"], "shard snapshot ID"),
    (&["transfer-leader", "move-leader"], "shard transfer-leader ID --to NODE"),
    (&["server", "serve", "run"], "start"),
    (&["demo", "up", "agent"], "dev"),
];

const REDIS_ONLY_COMMANDS: [&str; 5] = ["flushall", "flushdb", "psubscribe", "publish", "subscribe"];

/// Replaces clap's suggestion with the likely intended command. `typed`: all arguments.
pub(crate) fn with_suggestion(mut error: clap::Error, typed: &[String]) -> clap::Error {
    drop_hidden_cmd_suggestions(&mut error);
    let meant = if error.kind() == ErrorKind::InvalidSubcommand {
        guess_command(&error, typed)
    } else {
        tool::guess_intended_flag(&error)
    };
    if let Some(meant) = meant {
        tool::replace_suggestion(&mut error, &meant);
    }
    error
}

fn guess_command(error: &clap::Error, typed: &[String]) -> Option<String> {
    let Some(ContextValue::String(first)) = error.get(ContextKind::InvalidSubcommand) else {
        return None;
    };
    // Redis' commands are often written in capitals.
    let word = first.to_lowercase();
    if *first != word && build_cli().find_subcommand(&word).is_some() {
        return Some(format!("steadfast {word}"));
    }
    if REDIS_ONLY_COMMANDS.contains(&word.as_str()) {
        return Some(format!("redis-cli -p 7501 {}", word.to_uppercase()));
    }
    let second = typed.iter().skip_while(|it| *it != first).nth(1);
    let both = format!("{word} {}", second.map(|it| it.to_lowercase()).unwrap_or_default());
    let find = |guess: &str| COMMANDS.iter().find(|(guesses, _)| guesses.contains(&guess));
    let found = find(&both).or_else(|| find(&word)).map(|(_, meant)| (*meant).to_owned());
    let meant = found.or_else(|| {
        let operation = key_commands().find(|it| it.name.eq_ignore_ascii_case(&word))?;
        Some(format!("do {} {}", operation.name, operation.synopsis))
    })?;
    // Under `shard`, key commands are not suggested.
    let usage = error.get(ContextKind::Usage).map(ToString::to_string).unwrap_or_default();
    let commands = build_cli();
    let mut groups = commands.get_subcommands().filter(|it| it.has_subcommands()).map(clap::Command::get_name);
    let group = groups.find(|group| usage.contains(&format!("steadfast {group}")));
    let fits = group.is_none_or(|group| meant.starts_with(group));
    fits.then(|| format!("steadfast {}", meant.trim_end()))
}

/// The operations that `steadfast do` takes: those on keys.
fn key_commands() -> impl Iterator<Item = &'static CommandSpec> {
    OPERATIONS.iter().copied().filter(|it| it.keys != KeySpec::NONE)
}

pub(crate) fn list_data_commands_for_help() -> String {
    let mut lines: Vec<_> =
        key_commands().map(|it| format!("  {} {}", it.name, it.synopsis).trim_end().to_owned()).collect();
    lines.sort_unstable();
    format!("Operations:\n{}", lines.join("\n"))
}

/// Removes hidden commands from the error's suggestions.
fn drop_hidden_cmd_suggestions(error: &mut clap::Error) {
    let commands = build_cli();
    let is_hidden = |name: &String| commands.find_subcommand(name).is_some_and(clap::Command::is_hide_set);
    for place in [ContextKind::SuggestedSubcommand, ContextKind::ValidSubcommand] {
        let Some(ContextValue::Strings(offered)) = error.get(place) else { continue };
        let shown: Vec<_> = offered.iter().filter(|name| !is_hidden(name)).cloned().collect();
        error.remove(place);
        if !shown.is_empty() {
            error.insert(place, ContextValue::Strings(shown));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error_text_for(typed: &str) -> String {
        let words: Vec<_> = typed.split(' ').map(str::to_owned).collect();
        let error = build_cli().try_get_matches_from(&words).expect_err("a guess");
        let error = with_suggestion(error, &words);
        assert_eq!(error.exit_code(), 2);
        error.to_string()
    }

    #[track_caller]
    fn assert_suggests(typed: &str, tip: &str) {
        let text = error_text_for(typed);
        let tips: Vec<_> = text.lines().filter_map(|line| line.trim().strip_prefix("tip: ")).collect();
        assert_eq!(tips, [format!("use `{tip}`")], "{text}");
    }

    #[test]
    fn commands_of_other_tools_get_their_equivalents() {
        assert_suggests("steadfast set k v", "steadfast put KEY VALUE");
        assert_suggests("steadfast GET k", "steadfast get");
        assert_suggests("steadfast SETEX k 9 v", "steadfast put KEY VALUE --ttl 60s");
        assert_suggests("steadfast ttl k", "steadfast do TTL key");
        assert_suggests("steadfast EXPIRE k 9", "steadfast do EXPIRE key seconds [NX|XX|GT|LT]");
        assert_suggests("steadfast ping", "steadfast cluster status");
        assert_suggests("steadfast member list", "steadfast node list");
        assert_suggests("steadfast member add m1", "steadfast node add HOST:PORT");
        assert_suggests("steadfast endpoint health", "steadfast cluster status");
        assert_suggests("steadfast -q kv put k v", "steadfast put KEY VALUE");
        assert_suggests("steadfast kv get k", "steadfast get KEY");
        assert_suggests("steadfast snapshot save f", "steadfast backup -f FILE");
        assert_suggests("steadfast cluster nodes", "steadfast cluster status");
        assert_suggests("steadfast publish c m", "redis-cli -p 7501 PUBLISH");
        assert_suggests("steadfast get k --json", "-o json");
        assert_suggests("steadfast get k --host=a", "--endpoint http://HOST:PORT");
        assert_suggests("steadfast get k --prefix", "steadfast list PREFIX");
    }

    #[test]
    fn commands_outside_a_group_are_not_suggested_within_it() {
        for typed in ["user create", "user add", "role get", "namespace create", "session ls", "shard info"] {
            let text = error_text_for(&format!("steadfast {typed}"));
            assert!(!text.contains("tip: use"), "{text}");
        }
    }

    #[test]
    fn hidden_commands_are_not_suggested() {
        for typed in ["steadfast scratch", "steadfast dev-scrach", "steadfast -v"] {
            let text = error_text_for(typed);
            assert!(!text.contains("dev-scratch"), "{text}");
        }
    }

    #[test]
    fn every_suggestion_maps_an_unknown_command_to_a_real_one() {
        let commands = build_cli();
        for (guesses, meant) in COMMANDS {
            for guess in *guesses {
                let first = guess.split(' ').next().unwrap_or_default();
                assert!(commands.find_subcommand(first).is_none(), "{guess} is a command");
            }
            let mut words = meant.split(' ');
            let first = words.next().and_then(|word| commands.find_subcommand(word));
            let first = first.unwrap_or_else(|| panic!("there is no {meant}"));
            if first.has_subcommands() {
                assert!(words.next().is_some_and(|word| first.find_subcommand(word).is_some()));
            }
        }
    }
}

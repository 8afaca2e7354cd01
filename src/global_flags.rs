//! Which commands heed which global flags. clap offers each to all commands, and one that is ignored would seem to
//! confine or guard its command.

use clap::ArgMatches;
use clap::parser::ValueSource;
use steadfast_cli::command::CliError;

/// The commands that heed a flag, by their first word.
enum HeededBy {
    Only(&'static [&'static str]),
    AllBut(&'static [&'static str]),
}

use HeededBy::{AllBut, Only};

const WITHOUT_CLUSTER: &[&str] = &["start", "dev", "certs", "completions"];
const WRITING: &[&str] = &["put", "del", "incr", "txn", "batch", "do"];

/// Each flag's id and name. The others change only what is printed besides the result.
const FLAGS: [(&str, &str, HeededBy); 11] = [
    ("endpoints", "--endpoint", AllBut(WITHOUT_CLUSTER)),
    ("token_file", "--token-file", AllBut(&["certs", "completions"])),
    ("ca", "--ca", AllBut(WITHOUT_CLUSTER)),
    ("cert", "--cert", AllBut(WITHOUT_CLUSTER)),
    ("timeout", "--timeout", AllBut(WITHOUT_CLUSTER)),
    ("show_curl", "--show-curl", AllBut(WITHOUT_CLUSTER)),
    ("output", "--output", AllBut(WITHOUT_CLUSTER)),
    (
        "db",
        "--db",
        Only(&[
            "get", "mget", "list", "watch", "put", "del", "incr", "txn", "batch", "do", "register", "export", "import",
        ]),
    ),
    ("fence", "--fence", Only(&["put", "del", "incr", "txn", "batch", "do", "import", "register", "lock", "elect"])),
    ("session", "--session", Only(WRITING)),
    ("idempotency_key", "--idempotency-key", Only(WRITING)),
];

/// Refuses a global flag that was typed for a command that would ignore it. A variable is meant for many commands, and
/// is not judged.
pub(crate) fn check_heeded(matches: &ArgMatches) -> Result<(), CliError> {
    let Some((command, below)) = matches.subcommand() else { return Ok(()) };
    let typed = FLAGS.iter().filter(|(id, ..)| matches.value_source(id) == Some(ValueSource::CommandLine));
    for (_, flag, heeded_by) in typed {
        let advice = match heeded_by {
            Only(_) if (command, *flag) == ("restore", "--db") => "--database N restores one database".to_owned(),
            Only(commands) if !commands.contains(&command) => {
                format!("leave it out; it is for {}", commands.join(", "))
            }
            AllBut(commands) if commands.contains(&command) => "leave it out".to_owned(),
            Only(_) | AllBut(_) => continue,
        };
        let words = Vec::from_iter([command].into_iter().chain(below.subcommand_name())).join(" ");
        return Err(CliError::usage(format!("`steadfast {words}` takes no {flag}"), advice));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use clap::Args;
    use steadfast_cli::command::GlobalCliOptions;

    use super::*;
    use crate::build_cli;

    #[test]
    fn a_global_flag_is_heeded_or_refused() {
        for (typed, is_taken) in [
            ("role set reports --db 3 --read *", false),
            ("--db 0 role set reports --read *", false),
            ("--db 3 lock l -- true", false),
            ("namespace set n --prefix p --db 3", false),
            ("keys --big --db 3", false),
            ("backup --db 3", false),
            ("restore file --db 3", false),
            ("register k v --idempotency-key job -- true", false),
            ("import file --session 7", false),
            ("cluster eviction lru --fence l=7", false),
            ("dev --endpoint a:1", false),
            ("get k --db 3 --endpoint a:1", true),
            ("--idempotency-key job --session 7 --fence l=7 incr k", true),
            ("dev --token-file token", true),
            ("cluster wait --timeout 10s", true),
        ] {
            let matches = build_cli().get_matches_from(["steadfast"].into_iter().chain(typed.split(' ')));
            assert_eq!(check_heeded(&matches).is_ok(), is_taken, "{typed}");
        }
    }

    #[test]
    fn every_global_flag_is_judged() {
        let globals = GlobalCliOptions::augment_args(clap::Command::new("steadfast"));
        let ids = globals.get_arguments().map(|flag| flag.get_id().as_str());
        assert_eq!(Vec::from_iter(ids.filter(|id| FLAGS.iter().all(|flag| flag.0 != *id))), ["quiet", "no_color"]);
    }
}

//! The layout of `--help`: commands in groups, and the global options in one place.

use clap::builder::StyledStr;
use steadfast_cli::command::tool::hide_global_options;

use crate::suggestions;

/// clap lists all commands under one heading, so the help's template lists them instead.
const COMMAND_GROUPS: [(&str, &[&str]); 7] = [
    ("Data", &["get", "put", "del", "incr", "mget", "list", "watch", "txn", "batch", "do"]),
    ("Coordination", &["lock", "elect", "register", "session"]),
    ("Cluster", &["cluster", "doctor", "node", "shard", "placement", "namespace", "cache", "keys"]),
    ("Copies", &["backup", "stream", "job", "restore", "export", "import", "follow"]),
    ("Access", &["user", "role", "token", "certs"]),
    ("Server", &["start", "dev"]),
    ("Tools", &["bench", "jepsen", "completions", "version", "help"]),
];

/// Changes only what the help shows, not what can be typed.
pub(crate) fn apply_help_layout(command: clap::Command) -> clap::Command {
    let mut command = command.mut_subcommand("do", |it| it.after_long_help(suggestions::list_data_commands_for_help()));
    command.build();
    let template = help_template(&command);
    command.help_template(template).mut_subcommands(|subcommand| {
        let runs_nodes = ["start", "dev"].contains(&subcommand.get_name());
        hide_global_options(subcommand).mut_args(|arg| {
            if runs_nodes && arg.get_id() == "token_file" {
                arg.help("Require the token in this file from clients and peers").hide(false)
            } else {
                arg
            }
        })
    })
}

fn help_template(command: &clap::Command) -> StyledStr {
    let header = command.get_styles().get_header();
    let literal = command.get_styles().get_literal();
    let names = COMMAND_GROUPS.iter().flat_map(|(_, names)| *names);
    let width = names.map(|name| name.len()).max().unwrap_or_default();
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (group, names) in COMMAND_GROUPS {
        template += &format!("\n{header}{group}:{header:#}\n");
        for name in names {
            let about = command.find_subcommand(name).and_then(clap::Command::get_about);
            let about = about.map(ToString::to_string).unwrap_or_default();
            template += &format!("  {literal}{name:width$}{literal:#}  {about}\n");
        }
    }
    format!("{template}\n{header}Global options:{header:#}\n{{options}}{{after-help}}").into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::build_cli;

    #[test]
    fn cli_help_lists_every_command_in_exactly_one_group() {
        let mut grouped = COMMAND_GROUPS.map(|(_, names)| names).concat();
        let command = build_cli();
        let visible = command.get_subcommands().filter(|it| !it.is_hide_set());
        let mut visible: Vec<_> = visible.map(clap::Command::get_name).collect();
        grouped.sort_unstable();
        visible.sort_unstable();
        assert_eq!(grouped, visible);
    }

    #[test]
    fn only_the_top_level_help_lists_the_global_options() {
        let mut command = build_cli();
        let help = command.render_long_help().to_string();
        assert!(help.contains("\nData:\n  get  ") && help.contains("--show-curl"), "{help}");
        let mut subcommands: Vec<_> = command.get_subcommands().cloned().collect();
        while let Some(mut subcommand) = subcommands.pop() {
            subcommands.extend(subcommand.get_subcommands().cloned());
            for help in [subcommand.render_help(), subcommand.render_long_help()] {
                let help = help.to_string();
                assert!(!help.contains("--show-curl") && help.contains("`steadfast --help`"), "{help}");
            }
        }
    }

    #[test]
    fn global_options_are_accepted_in_every_position() {
        for typed in ["-o json shard show 1", "shard -o json show 1", "shard show 1 -o json"] {
            let matches = build_cli().try_get_matches_from(format!("steadfast {typed}").split(' '));
            let output = matches.expect(typed).get_raw("output").map(|mut it| it.any(|it| it == "json"));
            assert_eq!(output, Some(true), "{typed}");
        }
    }
}

//! The help pages of `trine` and `trine queue`, which group their commands and show examples.
//!
//! clap lists all subcommands under one heading, and thirty of them in one list hide the few that a newcomer needs.

use std::fmt::Write;

use clap::Command;

/// A heading, and the names of the subcommands under it.
type Group = (&'static str, &'static [&'static str]);

const ROOT_GROUPS: &[Group] = &[
    ("Common commands", &["up", "status", "queue", "job", "topic", "schedule", "lock", "cache"]),
    ("Cluster commands", &["init", "serve", "doctor", "health", "cluster", "config"]),
    ("Backup commands", &["backup", "restore", "recover"]),
    ("Security commands", &["cert", "access"]),
    ("Other commands", &["completions"]),
];

const ROOT_EXAMPLES: &str = "  trine up                            # start three nodes on this machine
  trine queue push mail hello         # send a message
  trine queue explain mail            # ask why it is waiting
  trine lock run nightly -- date      # run a program under a lock
  trine cache put greeting hi --ttl 1h

`trine COMMAND --help` describes a command, and `trine --version` prints the version. `trine` alone takes the options of `trine up`.";

const QUEUE_GROUPS: &[Group] = &[
    ("Common commands", &["push", "pull", "ack", "nack", "ls", "show", "explain"]),
    ("Inspection commands", &["peek", "search", "count", "finished", "traffic"]),
    ("Failure commands", &["causes", "retry", "bury", "redrive"]),
    ("Job commands", &["state", "result", "follow", "cancel", "run", "signal", "join", "members", "children"]),
    ("Worker commands", &["extend", "snooze", "progress", "emit"]),
    ("Management commands", &["declare", "set", "undeclare", "pause", "hold", "drain", "move"]),
    ("Deletion commands", &["remove", "purge", "rm"]),
];

const QUEUE_EXAMPLES: &str = "  trine queue declare mail --max-deliveries 5
  trine queue push mail hello --delay 10s
  trine queue pull mail --wait 20s --ack
  trine queue causes mail             # why have messages failed?
  trine queue retry mail              # deliver the dead ones again

`trine queue COMMAND --help` describes a command.";

/// Gives the command line its grouped help pages, wrapped at `columns`. To clap, 0 columns are no limit.
pub(super) fn grouped(root: Command, columns: usize) -> Command {
    with_groups(root, ROOT_GROUPS, ROOT_EXAMPLES, columns)
        .mut_subcommand("queue", |queue| with_groups(queue, QUEUE_GROUPS, QUEUE_EXAMPLES, columns))
}

fn with_groups(command: Command, groups: &[Group], examples: &str, columns: usize) -> Command {
    let header = command.get_styles().get_header();
    let mut template = String::from("{about-with-newline}\n{usage-heading} {usage}\n\n");
    for (heading, names) in groups {
        let list = list(&command, names, columns);
        writeln!(template, "{header}{heading}:{header:#}\n{list}").expect("a string grows");
    }
    write!(template, "{header}Examples:{header:#}\n{examples}{{after-help}}").expect("a string grows");
    command.help_template(template)
}

/// Some subcommands with their descriptions, as clap lists them.
fn list(parent: &Command, names: &[&str], columns: usize) -> String {
    let subcommands = names.iter().filter_map(|name| parent.find_subcommand(name));
    let ordered = subcommands.enumerate().map(|(position, subcommand)| subcommand.clone().display_order(position));
    let mut group = Command::new("group")
        .subcommands(ordered)
        .disable_help_subcommand(true)
        .term_width(columns)
        .help_template("{subcommands}");
    group.render_help().ansi().to_string()
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, Parser};

    use super::*;
    use crate::commands::Arguments;

    #[test]
    fn every_visible_command_is_in_exactly_one_group() {
        let root = Arguments::command();
        for (command, groups) in [(&root, ROOT_GROUPS), (root.find_subcommand("queue").unwrap(), QUEUE_GROUPS)] {
            let visible = command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set());
            let mut visible = Vec::from_iter(visible.map(Command::get_name));
            let mut grouped = Vec::from_iter(groups.iter().flat_map(|(_, names)| names.iter().copied()));
            visible.sort_unstable();
            grouped.sort_unstable();
            assert_eq!(grouped, visible);
        }
    }

    #[test]
    fn every_example_is_a_valid_command() {
        for examples in [ROOT_EXAMPLES, QUEUE_EXAMPLES] {
            for line in examples.lines().take_while(|line| !line.is_empty()) {
                let words = line.split_whitespace().take_while(|word| *word != "#");
                Arguments::try_parse_from(words).unwrap_or_else(|error| panic!("{line}: {error}"));
            }
        }
    }
}

//! Commands and their arguments, read from the help that the binary prints.

use std::path::Path;

use trine_testkit::process;

use super::Facts;
use crate::support::help::subcommands;

/// The facts of the whole command line.
pub(crate) fn facts(trine: &Path) -> Facts {
    let mut facts = Facts::new();
    let mut commands = vec![Vec::new()];
    while let Some(command) = commands.pop() {
        let help = help(trine, &command);
        let name = ["trine"].into_iter().chain(command.iter().map(String::as_str)).collect::<Vec<_>>().join(" ");
        facts.insert(format!("command: {name}"));
        let takes = positional(&help);
        if takes > 0 {
            facts.insert(format!("command: {name} takes {takes} arguments"));
        }
        for subcommand in subcommands(&help) {
            commands.push([command.clone(), vec![subcommand.to_owned()]].concat());
        }
        let options = match command.as_slice() {
            [] => root_options(trine),
            // A page with groups of commands does not list the option that has printed it.
            _ if !help.contains("Options:") => accepted(
                trine,
                &command,
                options(
                    "Options:
-h, --help",
                ),
            ),
            _ => options(&help),
        };
        for option in options {
            facts.extend(option.into_iter().map(|fact| format!("command: {name} {fact}")));
        }
    }
    facts
}

/// `trine` alone takes the options of `trine up`, and its help only says so.
fn root_options(trine: &Path) -> Vec<Vec<String>> {
    let mut expected = options(&help(trine, &["up".to_owned()]));
    expected.extend(options("Options:\n-V, --version"));
    accepted(trine, &[], expected)
}

/// Keeps the options that a command knows. The `--help` after each keeps the command from running.
fn accepted(trine: &Path, command: &[String], mut options: Vec<Vec<String>>) -> Vec<Vec<String>> {
    options.retain(|facts| {
        let flag = facts[0].trim_end_matches(" VALUE");
        let output = process::command(trine).args(command).args([flag, "--help"]).output().expect("the binary starts");
        !String::from_utf8_lossy(&output.stderr).contains("unexpected argument")
    });
    options
}

fn help(trine: &Path, command: &[String]) -> String {
    let output =
        process::command(trine).args(command).arg("-h").env_remove("COLUMNS").output().expect("the binary starts");
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8(output.stdout).expect("text")
}

/// The lines below a heading.
fn section<'a>(help: &'a str, heading: &str) -> impl Iterator<Item = &'a str> {
    let rest = help.split_once(heading).map_or("", |(_, rest)| rest);
    rest.lines().skip(1).take_while(|line| !line.is_empty())
}

/// How many arguments without a name a command takes.
fn positional(help: &str) -> usize {
    section(help, "Arguments:").filter(|line| line.trim_start().starts_with(['<', '['])).count()
}

/// Each option's name, whether it takes a value, and which values and variables it knows.
fn options(help: &str) -> Vec<Vec<String>> {
    let mut options: Vec<Vec<String>> = Vec::new();
    let mut name = String::new();
    for line in section(help, "Options:") {
        let line = line.trim_start();
        if line.starts_with('-') {
            let words: Vec<&str> = line.split_whitespace().collect();
            let long = words.iter().find(|word| word.starts_with("--")).expect("every option has a long name");
            // `--fair[=<BOOL>]` may be given without its value.
            name = long.split(['[', '.']).next().expect("there is a first part").to_owned();
            let value = words.iter().skip_while(|word| *word != long).nth(1).is_some_and(|word| word.starts_with('<'));
            let mut facts = vec![if value { format!("{name} VALUE") } else { name.clone() }];
            if let Some(short) = words.first().filter(|word| !word.starts_with("--")) {
                facts.push(format!("{name} = {}", short.trim_end_matches(',')));
            }
            options.push(facts);
        }
        let facts = options.last_mut().expect("an option comes before its text");
        for note in line.split('[').skip(1).filter_map(|rest| rest.split_once(']')).map(|(note, _)| note) {
            if let Some(variable) = note.strip_prefix("env: ") {
                let variable = variable.split('=').next().expect("there is a first part");
                facts.push(format!("{name} is {variable}"));
            } else if let Some(values) = note.strip_prefix("possible values: ") {
                facts.extend(values.split(", ").map(|value| format!("{name} {value}")));
            } else if note.starts_with("default: ") && !["default: 0", "default: \"\""].contains(&note) {
                // Zero and nothing are what an option means if it is left out. After a comma comes when it is another one.
                facts.push(format!("{name} {}", note.split(", ").next().expect("there is a first part")));
            }
        }
    }
    options
}

//! Commands and their arguments, read from the help that the binary prints.

use std::path::Path;

use trine_testkit::process;

use super::Facts;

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
        for subcommand in section(&help, "Commands:").filter_map(|line| line.split_whitespace().next()) {
            if subcommand != "help" {
                commands.push([command.clone(), vec![subcommand.to_owned()]].concat());
            }
        }
        for option in options(&help) {
            facts.extend(option.into_iter().map(|fact| format!("command: {name} {fact}")));
        }
    }
    facts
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

//! Each flag in the prose of the manual exists.
//!
//! A flag behind a command, as in `trine queue set --dead-to`, has to be in the help of that command. A flag that
//! stands alone has to be in the help of any command.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use trine_repo_checks::{Page, quoted, root};

use super::tables::help;
use crate::support::help::subcommands;

/// The flags of other programs, where a page names one without its command.
const FOREIGN: [(&str, &[&str]); 6] = [
    ("CHANGELOG.md", &["--single-interpreter"]),
    ("docs/reference/django.md", &["--single-interpreter"]),
    ("docs/clients/python-frameworks.md", &["--settings"]),
    ("docs/reference/helm-chart.md", &["--dry-run"]),
    ("docs/start/from-celery.md", &["--max-tasks-per-child", "--max-memory-per-child"]),
    ("docs/start/install.md", &["--no-index"]),
];

/// The flags of each command, such as `trine queue set`.
type Commands = BTreeMap<String, BTreeSet<String>>;

fn flags_in(text: &str) -> BTreeSet<String> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '-');
    words.filter(|word| word.starts_with("--") && word.len() > 2).map(str::to_owned).collect()
}

fn add_with_subcommands(commands: &mut Commands, path: &[&str]) {
    let help = help(&path[1..]);
    commands.insert(path.join(" "), flags_in(&help));
    for name in subcommands(&help) {
        add_with_subcommands(commands, &[path, &[name]].concat());
    }
}

fn commands() -> Commands {
    // The worker's flags are read from its parser, so that this test needs no Python.
    let parser = fs::read_to_string(root().join("protocol/python/src/trine/worker/command.py")).expect("the worker");
    let mut commands = Commands::from([("trine-worker".to_owned(), flags_in(&format!("--help {parser}")))]);
    add_with_subcommands(&mut commands, &["trine"]);
    commands
}

/// The flags of a span of code that do not exist. A span may begin in the middle of a command, as `push --delay` does.
fn unknown_flags(commands: &Commands, span: &str) -> BTreeSet<String> {
    let words = Vec::from_iter(span.split(' '));
    let ending_with = |count: usize| {
        let end = format!(" {}", words[..count].join(" "));
        Vec::from_iter(commands.iter().filter(|(name, _)| format!(" {name}").ends_with(&end)))
    };
    let candidates = match (1..=words.len()).rev().map(ending_with).find(|found| !found.is_empty()) {
        Some(found) => found,
        None if span.starts_with("--") => commands.iter().collect(),
        None => return BTreeSet::new(),
    };
    let mut flags = flags_in(span);
    flags.retain(|flag| !candidates.iter().any(|(_, known)| known.contains(flag)));
    flags
}

#[test]
fn every_flag_in_the_prose_is_in_the_help() {
    let commands = commands();
    for wrong in ["--dead-ms-max", "trine queue push mail --dead-to x", "push --lease", "trine-worker app:t --json"] {
        assert_eq!(unknown_flags(&commands, wrong).len(), 1, "{wrong}");
    }

    let is_for_users = |page: &&Page| match page.name.strip_prefix("docs/") {
        // Its flags are those of the benchmarks.
        Some("reference/performance.md") => false,
        Some(name) => !name.starts_with("internals/"),
        None => ["README.md", "CHANGELOG.md", "grafana/README.md"].contains(&page.name.as_str()),
    };
    let mut unknown = Vec::new();
    for page in Page::all().iter().filter(is_for_users) {
        let is_foreign = |flag: &str| FOREIGN.iter().any(|(name, flags)| *name == page.name && flags.contains(&flag));
        for span in page.prose().into_iter().flat_map(quoted).filter(|span| span.contains("--")) {
            let flags = unknown_flags(&commands, span).into_iter().filter(|flag| !is_foreign(flag));
            unknown.extend(flags.map(|flag| format!("{}: {flag} in `{span}`", page.name)));
        }
    }
    assert!(unknown.is_empty(), "correct these flags, or list them in FOREIGN:\n{}", unknown.join("\n"));
}

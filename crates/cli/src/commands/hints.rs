//! Names the subcommand that somebody means by the word of another product. clap only finds those that are spelled
//! alike.

use std::ffi::OsString;

use clap::Command;
use clap::error::{ContextKind, ContextValue, ErrorKind};

/// Words that people try, and the subcommands that do this. Each counts where it exists.
const MEANT: &[(&[&str], &[&str])] = &[
    (&["requeue", "replay", "revive"], &["retry"]),
    (&["find", "grep"], &["search"]),
    (&["send", "enqueue", "publish", "submit", "put", "add"], &["push"]),
    (&["receive", "dequeue", "consume", "pop", "get", "take"], &["pull"]),
    (&["dead", "dlq", "failed"], &["causes"]),
    (&["resume", "unpause"], &["resume", "pause --off"]),
    (&["reject"], &["nack --reject"]),
    (&["clear", "flush", "empty"], &["purge", "delete-prefix"]),
    (&["create", "new"], &["declare", "put"]),
    (&["list", "keys"], &["ls"]),
    (&["delete", "del", "remove", "rm"], &["rm", "delete", "remove"]),
    (&["info", "stats", "status", "describe", "inspect"], &["status", "show"]),
    (&["why"], &["explain"]),
    (&["bind"], &["subscribe"]),
    (&["unbind"], &["unsubscribe"]),
    (&["tail"], &["listen"]),
    (&["set", "write"], &["put"]),
    (&["read"], &["get"]),
    (&["incr", "increment"], &["add"]),
    (&["lock", "take"], &["acquire"]),
    (&["unlock"], &["release"]),
    (&["extend", "refresh"], &["renew"]),
    (&["start", "dev"], &["up"]),
];

/// Adds what was meant to the error for an unknown subcommand.
pub(super) fn add(root: &Command, arguments: &[OsString], error: &mut clap::Error) {
    let (ErrorKind::InvalidSubcommand, Some(ContextValue::String(word))) =
        (error.kind(), error.get(ContextKind::InvalidSubcommand))
    else {
        return;
    };
    let before = arguments.iter().skip(1).take_while(|argument| *argument != word.as_str());
    let parent = before.fold(root, |parent, name| parent.find_subcommand(name).unwrap_or(parent));
    let mut found = meant(parent, word);
    if found.is_empty() {
        // As in `trine push`, which lacks its service.
        for child in parent.get_subcommands() {
            found.extend(meant(child, word).iter().map(|rest| format!("{} {rest}", child.get_name())));
        }
    }
    if !found.is_empty() {
        error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(found));
    }
}

/// The subcommand of `parent` that does what this word says, if there is one.
fn meant(parent: &Command, word: &str) -> Vec<String> {
    let others = MEANT.iter().filter(|(tried, _)| tried.contains(&word)).flat_map(|(_, meant)| meant.iter().copied());
    let exists = |line: &&str| line.split(' ').next().and_then(|name| parent.find_subcommand(name)).is_some();
    std::iter::once(word).chain(others).filter(exists).take(1).map(str::to_owned).collect()
}

//! Tells a person at a prompt from a script, and asks that person for confirmation.

use std::io::{IsTerminal, stderr, stdin};

use rustix::process::getpid;
use rustix::termios::tcgetpgrp;
use trine_platform::{leads_process_group, leads_session};

use super::output::print_aside;

/// Whether a person typed this command. A shell with a prompt gives each command a process group, and a script does not.
pub(super) fn is_typed() -> bool {
    stderr().is_terminal() && leads_process_group()
}

/// Whether somebody is there to answer a question. In doubt nobody is, because a question would block a script.
pub(crate) fn can_ask() -> bool {
    let is_in_foreground = tcgetpgrp(stdin()) == Ok(getpid());
    // `docker compose exec` and `ssh -t` give a command a terminal and a session of its own, also if a script runs them.
    is_typed() && is_in_foreground && !leads_session()
}

/// Asks a question, and returns whether the answer is yes.
pub(crate) async fn confirm(question: &str) -> bool {
    print_aside(format!("{question} [y/N]"));
    // Another thread waits for the answer, so that the connections to the nodes stay alive.
    let answer = tokio::task::spawn_blocking(|| stdin().lines().next()?.ok()).await;
    let answer = answer.ok().flatten().unwrap_or_default();
    matches!(answer.trim().to_lowercase().as_str(), "y" | "yes")
}

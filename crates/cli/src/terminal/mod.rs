//! What all subcommands share: exit codes, the arguments of clients, and the output.
//!
//! Answers go to standard output, as text for people or, with `--json`, as one JSON object per line for programs. An
//! error is one line on standard error. Only a terminal gets wrapped lines (`layout`) and rounded numbers (`human`).
//!
//! # Caveats
//! - The process table shows a secret that is given on the command line; a file or the environment variable hides it.

pub(crate) mod client;
pub(crate) mod human;
pub(crate) mod layout;
pub(crate) mod lines;
pub(crate) mod output;
pub(crate) mod prompt;
pub(crate) mod reader;
pub mod signals;
mod url;
pub(crate) mod variables;

use trine_protocol::error::Outcome;
use trine_protocol::{Error, ErrorCode};

pub(crate) use output::{
    has_lost_output, has_reader, no_reader, print, print_answer, print_json, print_prose, shown, shown_body,
};
pub use output::{print_data, print_error};

/// Quotes a text for a shell, if it needs that.
pub(crate) fn shell_word(text: &str) -> String {
    shlex::Quoter::new().allow_nul(true).quote(text).expect("only a zero byte is refused").into_owned()
}

/// The meaning of each exit code. `--help` prints this text, and scripts rely on it.
pub(crate) const EXIT_CODES: &str = "Exit codes:
  0  done
  1  failed on this machine: a port in use, a directory with other files in it,
     unreadable standard input
  2  wrong arguments
  3  nothing there: no such key, an empty queue, a lock that nobody holds,
     a delivery that is no longer in flight
  4  refused: another client holds the lock, the token is stale,
     the value is too large
  5  not done, safe to retry: no node can be reached, a group has no leader,
     a buffer is full
  6  unknown: it may have been done
  7  done in part: a warning says what is missing";

/// The outcome of a subcommand. The number is the exit code; `EXIT_CODES` explains each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    Done = 0,
    Failed = 1,
    Usage = 2,
    Nothing = 3,
    Refused = 4,
    NotDone = 5,
    Unknown = 6,
    Incomplete = 7,
}

/// Why a subcommand failed: one line for standard error, and the exit code.
#[derive(Debug)]
pub struct Failure {
    pub exit: Exit,
    pub(crate) line: String,
}

impl Failure {
    /// The operating system could not start tokio's runtime.
    pub fn no_runtime(error: std::io::Error) -> Self {
        Self::failed(format!("cannot start threads or timers: {error}"))
    }

    pub fn new(exit: Exit, line: impl Into<String>) -> Self {
        Self { exit, line: line.into() }
    }

    pub fn failed(line: impl Into<String>) -> Self {
        Self::new(Exit::Failed, line)
    }

    pub fn usage(line: impl Into<String>) -> Self {
        Self::new(Exit::Usage, line)
    }

    pub(crate) fn refused(line: impl Into<String>) -> Self {
        Self::new(Exit::Refused, line)
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        use ErrorCode::{LockNotHeld, NoSuchJob, NoSuchQueue, NoSuchSchedule, NotInFlight};
        let exit = match (error.code, error.code.outcome()) {
            (NotInFlight | LockNotHeld | NoSuchJob | NoSuchSchedule | NoSuchQueue, _) => Exit::Nothing,
            (_, Outcome::Refused) => Exit::Refused,
            (_, Outcome::NotDone) => Exit::NotDone,
            (_, Outcome::Unknown) => Exit::Unknown,
        };
        let repeats_message = error.reason().is_some() || error.message.contains(&format!("'{}'", error.hint));
        let hint = if error.hint.is_empty() || repeats_message { String::new() } else { format!(" ({})", error.hint) };
        Self::new(exit, format!("{error}{hint}"))
    }
}

impl From<trine_storage::StorageError> for Failure {
    fn from(error: trine_storage::StorageError) -> Self {
        Self::new(Exit::Failed, error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_error_has_an_exit_code_that_says_whether_to_try_again() {
        for code in ErrorCode::ALL {
            let exit = Failure::from(Error::new(*code, "why")).exit;
            match code.outcome() {
                Outcome::Refused => assert!(matches!(exit, Exit::Refused | Exit::Nothing), "{}", code.name()),
                Outcome::NotDone => assert_eq!(exit, Exit::NotDone, "{}", code.name()),
                Outcome::Unknown => assert_eq!(exit, Exit::Unknown, "{}", code.name()),
            }
        }
    }
}

//! The phrases that must never be reworded, and the only code that looks for them.
//!
//! Stored log entries, steps and notes tell some things only in words, and workers read those words.
//! Anything new gets a [`Reason`](crate::Reason) or a field instead. This module is for Trine's own crates, and may
//! change in any release.

use crate::error::Error;

/// In the error for an identity that has used up a quota.
pub const OVER_QUOTA: &str = ", and its quota of ";
/// In the refusal of a node that is no member.
pub const NOT_A_MEMBER: &str = "is not among the other";
/// Begins the note of a job that has done its work, and is dead only of its result.
pub const RESULT_NOT_STORED: &str = "the result cannot be stored: ";
/// The same from a Python worker.
const RESULT_NOT_STORED_BY_PYTHON: &str = "ResultNotStored: ";
/// In the value of a failed call, between the job and its fate.
pub const NO_RESULT: &str = "has no result: ";
/// In the fate of a called job that is dead.
const IS_DEAD: &str = " is dead";
/// The fate of a job that its queue knows nothing of.
pub const UNKNOWN_JOB: &str = "it is not in the queue: it never was, or it has ended and was not kept";

/// Whether an error is about a quota, and not about the limit of a table. Only the replay of old log entries asks.
pub fn is_over_quota(error: &Error) -> bool {
    error.message.contains(OVER_QUOTA)
}

/// Whether a node of version 0.1 says that it does not list this one.
pub fn is_not_a_member(error: &Error) -> bool {
    error.message.contains(NOT_A_MEMBER)
}

/// Whether a worker says in words what `StepChange::RejectUnstored` says.
pub fn is_result_not_stored(note: &str) -> bool {
    note.contains(RESULT_NOT_STORED) || note.contains(RESULT_NOT_STORED_BY_PYTHON)
}

/// The fate of the job in a worker's report of a failed call.
pub fn fate_in(report: &str) -> &str {
    report.split_once(NO_RESULT).map_or(report, |(_, fate)| fate)
}

/// The shortest value of a failed call from which workers still raise the same error.
pub fn shortest_fate(fate: &str) -> &'static str {
    if fate.contains(IS_DEAD) { "its job is dead" } else { "its job is gone" }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::queue::{CONNECTION_ENDED, Cause, DeadReason};

    /// Never change an expected text.
    #[test]
    fn stored_steps_and_log_entries_keep_their_phrases() {
        assert_eq!(OVER_QUOTA, ", and its quota of ");
        assert_eq!(NOT_A_MEMBER, "is not among the other");
        assert_eq!(RESULT_NOT_STORED, "the result cannot be stored: ");
        assert_eq!(RESULT_NOT_STORED_BY_PYTHON, "ResultNotStored: ");
        assert_eq!(NO_RESULT, "has no result: ");
        assert_eq!(UNKNOWN_JOB, "it is not in the queue: it never was, or it has ended and was not kept");
        assert_eq!(CONNECTION_ENDED, "the consumer's connection ended");

        let fate = |note: &str| Cause::Dead { reason: DeadReason::Rejected, note: note.into() }.to_string();
        assert_eq!(fate(""), "it is dead: rejected");
        assert_eq!(fate("no carrier"), "it is dead: rejected, 'no carrier'");
        assert_eq!(shortest_fate(&fate("")), "its job is dead");
        assert_eq!(shortest_fate(UNKNOWN_JOB), "its job is gone");
    }
}

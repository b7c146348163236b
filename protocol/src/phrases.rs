//! The phrases that must never be reworded, and the only code that looks for them.
//!
//! Nodes, clients and workers up to 0.4.0 tell some things only in words, and so do the log entries and the steps that
//! they have stored. Anything new gets a [`Reason`] or a field instead. This module is for Trine's own crates, and may
//! change in any release.

use crate::error::Error;
use crate::reason::Reason;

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

/// The message of an error with this reason has one of these. A reason that is newer than 0.4.0 has none.
pub const fn of_reason(reason: Reason) -> &'static [&'static str] {
    match reason {
        Reason::NeedsLevel => &["needs feature level"],
        Reason::SendEnded => &["of the stream of id"],
        Reason::ShortOfSpace => &["short of space"],
        Reason::GroupFull => &["quota of message", "limit of message", "the group holds"],
        Reason::NeedsTls => &["TLS"],
        Reason::Unrouted => &[],
    }
}

pub(crate) fn has_phrase_of(reason: Reason, message: &str) -> bool {
    of_reason(reason).iter().any(|phrase| message.contains(phrase))
}

/// Whether an error is about a quota, and not about the limit of a table. Only rules below feature level 6 ask.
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

    /// Never change an expected text. [`Error::with_reason`] holds the messages of errors to the first five.
    #[test]
    fn released_programs_and_old_log_entries_find_their_phrases() {
        assert_eq!(of_reason(Reason::NeedsLevel), ["needs feature level"]);
        assert_eq!(of_reason(Reason::SendEnded), ["of the stream of id"]);
        assert_eq!(of_reason(Reason::ShortOfSpace), ["short of space"]);
        assert_eq!(of_reason(Reason::GroupFull), ["quota of message", "limit of message", "the group holds"]);
        assert_eq!(of_reason(Reason::NeedsTls), ["TLS"]);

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

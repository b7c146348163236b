//! The copy of a message that moves here from another queue.
//!
//! Its headers carry the job's past. Below feature level 5 it comes in an ordinary batch, in which the prefix of its
//! deduplication id marks it as a copy.

use trine_primitives::record;
use trine_protocol::limits::{ENQUEUE_BATCH_BYTES_MAX, HEADERS_BYTES_MAX, HEADERS_MAX};
use trine_protocol::queue::{BatchMessage, Header, JobPlace, JobSteps};

use super::send::dedup_id_of;
use super::step_details::StepDetails;
use super::transfer::Standing;
use crate::rules::Rules;

/// Begins the deduplication id of a copy that a move task has made. A header could not say that, because a message may
/// have no room for one more.
pub(crate) const TASK_PREFIX: &str = "trine:moved:task:";
/// A dead letter that has moved so often in a row stays where it dies next.
const DEATHS_MAX: u32 = 100;

/// Why a message moves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CopyKind {
    /// It has died in a queue with `dead_to`.
    DeadLetter,
    /// A move task takes it.
    Task,
}

impl CopyKind {
    /// None if the message is not a copy.
    pub(crate) fn of(message: &BatchMessage, rules: &Rules) -> Option<Self> {
        if !rules.moves_keep_jobs || !message.has_moved() {
            return None;
        }
        Some(if dedup_id_of(message).starts_with(TASK_PREFIX) { Self::Task } else { Self::DeadLetter })
    }
}

/// What a copy brings along, beside its message.
#[derive(Clone, Debug)]
pub(crate) struct MovedCopy<'a> {
    /// The unique key that it takes here. A dead letter takes its key only in the queue that it was first sent to.
    pub(crate) unique_key: Option<&'a str>,
    /// Whether it is refused if it cannot have that key. Otherwise it is then stored as a dead job.
    pub(crate) requires_key: bool,
    /// The ids that the job had before, newest first.
    pub(crate) previous_ids: Vec<JobPlace>,
    /// How long the job's tombstone is kept.
    pub(crate) keep_ms: u64,
    /// Whether it must not move again as a dead letter, because it could circle for ever.
    pub(crate) is_last_move: bool,
    pub(crate) steps: Option<JobSteps>,
    pub(crate) step_details: Vec<StepDetails>,
    /// Its caller has gone on without it.
    pub(crate) is_given_up: bool,
    /// It is a dead letter that has done its work.
    pub(crate) is_result_unstored: bool,
    /// What the partition that it has left knows about newer edits.
    pub(crate) standing: Standing,
}

impl<'a> MovedCopy<'a> {
    pub(crate) fn decode(queue: &str, message: &'a BatchMessage, kind: CopyKind) -> Self {
        let header = |name| Header::find(&message.headers, name);
        let job = message.job.as_deref();

        let required_key = job.and_then(|job| job.unique.as_ref()).map(|unique| unique.key.as_str());
        let first_queue = header(Header::FIRST_ID).and_then(|id| id.split_once('@')).map(|(_, queue)| queue);
        let key_of_dead_letter = if first_queue == Some(queue) { header(Header::UNIQUE) } else { None };

        let is_last_move = match header(Header::DEATHS).and_then(|count| count.parse::<u32>().ok()) {
            Some(deaths) => deaths >= DEATHS_MAX,
            // Without room for the header, nothing would count its moves.
            None => message.has_moved() && kind == CopyKind::DeadLetter && !has_room_for_headers(message),
        };
        Self {
            unique_key: required_key.or(key_of_dead_letter).filter(|key| !key.is_empty()),
            requires_key: required_key.is_some(),
            previous_ids: JobPlace::earlier(&message.headers).collect(),
            keep_ms: job.map_or(0, |job| job.keep_ms),
            is_last_move,
            steps: header(Header::STEPS).and_then(decode_steps),
            step_details: Vec::new(),
            is_given_up: false,
            is_result_unstored: false,
            standing: Standing::Current,
        }
    }
}

fn has_room_for_headers(message: &BatchMessage) -> bool {
    message.headers.len() < HEADERS_MAX && message.payload_bytes() + HEADERS_BYTES_MAX <= ENQUEUE_BATCH_BYTES_MAX
}

/// The header in which steps travel with a copy: their record, with one character for each byte.
#[cfg(test)]
pub(crate) fn steps_header(steps: &JobSteps) -> Header {
    let text: String = record::encode(steps).into_iter().map(char::from).collect();
    Header::new(Header::STEPS, text)
}

fn decode_steps(text: &str) -> Option<JobSteps> {
    let bytes: Vec<u8> = text.chars().map(|character| character as u8).collect();
    record::decode(&[], &bytes).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dead_letter_gets_its_unique_key_back_in_its_first_queue_unless_the_key_is_empty() {
        let key_in = |queue: &str, key: &str| {
            let headers = vec![Header::new(Header::FIRST_ID, "1@first"), Header::new(Header::UNIQUE, key)];
            let message = BatchMessage { headers, ..BatchMessage::default() };
            MovedCopy::decode(queue, &message, CopyKind::DeadLetter).unique_key.map(str::to_owned)
        };
        assert_eq!(key_in("first", "k").as_deref(), Some("k"));
        assert_eq!(key_in("other", "k"), None);
        assert_eq!(key_in("first", ""), None);
    }
}

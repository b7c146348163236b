//! Judges whether a queue fails: by its last 64 attempts, and by the message that has failed most often.
//!
//! The window counts attempts and not time, because a queue whose jobs all back off for an hour makes no attempt in that
//! hour. As with `history`, each replica derives this from the entries, and no record has it.

use std::collections::BTreeMap;

use trine_base::ids::Index;
use trine_protocol::cause::cause_of;
use trine_protocol::queue::{Failing, Flow, FurtherCause, Looping, QueueHealth};
use trine_protocol::words::{counted, span};

use super::queries::Instants;
use crate::state::State;
use crate::store::queues::Queue;
use crate::store::table::Slot;

/// Fewer failures are no trend, of a queue or of a message.
const FAILURES_MIN: u32 = 5;
/// After so long without a failure, the earlier ones count only while messages retry.
const QUIET_MS: u64 = 300_000;
/// The newest retrying messages, of which an explanation names the most frequent cause.
const RETRYING_LOOKS_MAX: usize = 256;

/// The last attempts of a queue.
#[derive(Clone, Debug, Default)]
pub(crate) struct Attempts {
    /// A bit for each, set for a failure; the newest is the lowest.
    failures: u64,
    count: u32,
    last: Option<Box<Trouble>>,
}

/// The times are log times.
#[derive(Clone, Debug, Default)]
struct Trouble {
    began_ms: u64,
    failed_ms: u64,
    reason: String,
    /// The message without a limit that has failed most often, with the reason of its last failure.
    worst: Option<(Index, String)>,
}

impl Attempts {
    fn push(&mut self, has_failed: bool) {
        self.failures = self.failures << 1 | u64::from(has_failed);
        self.count = u64::BITS.min(self.count + 1);
    }

    fn is_quiet(&self, now_ms: u64) -> bool {
        self.last.as_ref().is_none_or(|last| now_ms.saturating_sub(last.failed_ms) >= QUIET_MS)
    }

    pub(super) fn succeed(&mut self, now_ms: u64, has_retrying: bool) {
        if self.is_quiet(now_ms) && !has_retrying {
            self.failures = 0;
        }
        self.push(false);
    }
}

impl State {
    pub(super) fn judge_failure(&mut self, slot: Slot, id: Index, reason: &str) {
        let (queue, now_ms) = (&self.queues[slot], self.jobs.now.log_ms);
        let worst = queue.attempts.last.as_ref().and_then(|last| last.worst.as_ref());
        let attempts = self.endless_attempts(queue, id);
        let is_worst =
            attempts >= FAILURES_MIN && worst.is_none_or(|it| self.endless_attempts(queue, it.0) <= attempts);
        let Attempts { failures, count, .. } = &queue.attempts;
        let goes_on = mostly_fail(failures.count_ones(), *count) || failures & 0xff != 0;
        let begins = !goes_on || (queue.attempts.is_quiet(now_ms) && attempts_of(queue, id) <= 1);
        let attempts = &mut self.queues[slot].attempts;
        attempts.push(true);
        let last = attempts.last.get_or_insert_default();
        if begins {
            last.began_ms = now_ms;
        }
        last.failed_ms = now_ms;
        reason.clone_into(&mut last.reason);
        if is_worst {
            last.worst = Some((id, reason.to_owned()));
        }
    }

    /// The attempts that a message has ended since its last redrive, if it is alive and can never run out of them.
    fn endless_attempts(&self, queue: &Queue, id: Index) -> u32 {
        let attributes = self.attributes.get(&id);
        let max = attributes.map_or(queue.policy().max_deliveries, |of| of.max_deliveries(queue.policy()));
        let attempts = attempts_of(queue, id).saturating_sub(attributes.map_or(0, |of| of.forgiven));
        if max == 0 && !queue.dead.contains(&id) { attempts } else { 0 }
    }

    fn failing(&self, now: Instants, queue: &Queue) -> Option<Failing> {
        let Attempts { failures, count, last } = &queue.attempts;
        let retrying = u32::try_from(queue.retrying.len()).unwrap_or(u32::MAX);
        // A replica that has restarted has not seen the failures of the messages that retry.
        let unseen = retrying.saturating_sub(failures.count_ones()).min(u64::BITS - count);
        let (failed, attempts) = (failures.count_ones() + unseen, count + unseen);
        if !mostly_fail(failed, attempts) || (retrying == 0 && queue.attempts.is_quiet(now.log_ms)) {
            return None;
        }
        let (for_ms, reason) = match last.as_deref().filter(|_| unseen == 0) {
            Some(last) => (now.log_ms.saturating_sub(last.began_ms), last.reason.as_str()),
            None => {
                let oldest = self.attributes.get(queue.retrying.first()?).and_then(|it| it.history.first());
                let for_ms = oldest.map_or(0, |attempt| now.elapsed_ms.saturating_sub(attempt.ended_ms));
                (for_ms, self.failure_of(queue, *queue.retrying.last()?)?.0)
            }
        };
        Some(Failing { failed: failed.into(), attempts: attempts.into(), for_ms, reason: reason.to_owned() })
    }

    fn looping(&self, now: Instants, queue: &Queue) -> Option<Looping> {
        let (id, reason) = queue.attempts.last.as_ref()?.worst.as_ref()?;
        let runs = u32::from(queue.deliveries.get(*id)?.is_in_flight());
        let attempts = self.endless_attempts(queue, *id).saturating_sub(runs);
        let for_ms = now.log_ms.saturating_sub(self.messages[*id].enqueued_ms);
        (attempts >= FAILURES_MIN).then(|| Looping { id: *id, attempts, for_ms, reason: reason.clone() })
    }

    /// None if there is nothing to tell.
    pub(super) fn health(&self, now: Instants, queue: &Queue) -> Option<Box<QueueHealth>> {
        let declared = (queue.flow() == Flow::Paused).then(|| self.declarations.get(&queue.name)).flatten();
        let health = QueueHealth {
            retrying: queue.retrying.len() as u64,
            failing: self.failing(now, queue),
            looping: self.looping(now, queue),
            paused_ms: declared.and_then(|it| it.paused_ms).map(|since_ms| now.elapsed_ms.saturating_sub(since_ms)),
            died_ms: queue.deaths.last().map(|(since_ms, _)| now.elapsed_ms.saturating_sub(*since_ms)),
            dead_to: self.profile(&queue.name).map(|profile| profile.dead_to.clone()).unwrap_or_default(),
        };
        (health != QueueHealth::default()).then(|| Box::new(health))
    }

    /// The failures of a queue, for its explanation.
    pub(super) fn failure_causes(&self, now: Instants, slot: Slot) -> Vec<FurtherCause> {
        let queue = &self.queues[slot];
        let mut causes = BTreeMap::<String, u64>::new();
        for id in queue.retrying.iter().rev().take(RETRYING_LOOKS_MAX) {
            *causes.entry(cause_of(self.failure_of(queue, *id).map_or("", |it| it.0))).or_default() += 1;
        }
        let mostly = if causes.len() > 1 { "mostly " } else { "" };
        let wait = counted(queue.retrying.len() as u64, "message waits", "messages wait");
        let retrying = causes.into_iter().max_by_key(|(_, count)| *count);
        let sentences = [
            ("Failing", self.failing(now, queue).map(|it| format!("for {}, {it}", span(it.for_ms)))),
            ("Looping", self.looping(now, queue).map(|looping| looping.to_string())),
            ("Retrying", retrying.map(|(cause, _)| format!("{wait} to retry, {mostly}after: {cause}"))),
        ];
        let cause =
            |(kind, sentence): (&str, _)| Some(FurtherCause { kind: kind.into(), sentence: sentence?, ends_in_ms: 0 });
        sentences.into_iter().filter_map(cause).collect()
    }
}

fn mostly_fail(failed: u32, attempts: u32) -> bool {
    failed >= FAILURES_MIN && failed * 2 > attempts
}

fn attempts_of(queue: &Queue, id: Index) -> u32 {
    queue.deliveries.get(id).map_or(0, |delivery| delivery.count)
}

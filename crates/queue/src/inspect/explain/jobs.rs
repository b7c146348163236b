//! The causes that are in the jobs themselves: they wait for other jobs or for their steps, they fail, or they are
//! suspects.
//!
//! A *suspect* has timed out, and may be what crashes its workers. A message that a worker has declined is *hidden* from
//! that worker for a while. Either may be *set aside*: it stays ready, and others pass it (see `scheduling::aside`).

use std::collections::BTreeMap;

use trine_primitives::ids::Index;
use trine_protocol::cause::cause_of;
use trine_protocol::queue::{DECLINES_FREE_MS, FurtherCause, JoinLine, SearchState};
use trine_protocol::small_code::SharedSort;
use trine_protocol::words::{counted, span};

use super::{Explainer, cause};
use crate::monitor::health;
use crate::store::isolation::Sharing;

/// An explanation names the most frequent cause among this many of the newest retrying messages.
const RETRYING_SCANS_MAX: usize = 256;
/// The most kinds of waits in steps that an explanation names.
const WAITS_MAX: usize = 5;
/// Those waits are counted among this many of the oldest delayed messages, and as many of the newest.
const WAIT_SCANS_MAX: usize = 500;

impl Explainer<'_> {
    /// Why a delayed message waits, if it waits for other jobs or was snoozed or declined.
    pub(super) fn delay_cause(self, id: Index, due_in_ms: u64) -> Option<FurtherCause> {
        let Self { store, jobs, .. } = self;
        if jobs.joins.is_waiting(id) {
            let JoinLine { members, sent, unfinished, dead, done } = jobs.joins.counts(id)?;
            let states = format!("{done} done, {unfinished} unfinished, {dead} dead, {} not sent", members - sent);
            let members = counted(members, "member", "members");
            return Some(cause("Join", format!("it follows the {members} of its join: {states}")));
        }
        if jobs.joins.is_blocked_member(store, id) {
            return Some(cause(
                "InFlightMax",
                "it waits for its turn, because its map limits how many jobs run at once",
            ));
        }
        if store.is_blocked(id) {
            // Clients know this cause as `InFlightMax`: a unique key allows one job in flight.
            if let Some(holder) = jobs.unique_keys.runs_after(store, id) {
                return Some(cause("InFlightMax", format!("it runs when job {holder} with its unique key has ended")));
            }
            // The only cause left is an earlier job with its unique key, which was removed while it ran.
            let cancelled = jobs.held_slots.of_predecessor(store, id)?.id;
            let sentence = format!("job {cancelled} with its unique key was cancelled or purged, and may still run");
            return Some(cause("InFlightMax", sentence));
        }
        let delivery = self.queue.deliveries.get(id)?;
        // A snooze and a decline both set a deadline, so without one neither is the cause.
        delivery.deadline_ms?;
        if delivery.marks().declined_ms > 0 {
            return Some(self.declined_cause(id, due_in_ms));
        }
        if !delivery.is_snoozed() {
            return None;
        }
        let sentence = jobs.steps.describe_wait(store, id, due_in_ms).unwrap_or_else(|| {
            format!("its consumer has put it off without an attempt, and it is ready in {}", span(due_in_ms))
        });
        Some(FurtherCause { ends_in_ms: due_in_ms, ..cause("Snoozed", sentence) })
    }

    pub(super) fn last_reason(&self, id: Index) -> &str {
        self.store.last_failure(self.queue, id).map_or("", |failure| failure.reason)
    }

    fn declined_cause(self, id: Index, due_in_ms: u64) -> FurtherCause {
        let cost = match DECLINES_FREE_MS.saturating_sub(self.queue.marks_of(id).declined_ms) {
            0 => format!("after {} of declines, each uses an attempt", span(DECLINES_FREE_MS)),
            left_ms => format!("declines use no attempt for another {}", span(left_ms)),
        };
        let ready = if self.queue.ready.contains(id) { "ready for other workers, for that one" } else { "ready" };
        let (reason, due_in) = (self.last_reason(id), span(due_in_ms));
        let sentence = format!("a worker has declined it ({reason}); it is {ready} in {due_in}, and {cost}");
        FurtherCause { ends_in_ms: due_in_ms, ..cause("Declined", sentence) }
    }

    /// Why a ready message waits, if not every consumer may get it.
    pub(super) fn restriction_cause(self, id: Index) -> Option<FurtherCause> {
        if let Some(hidden) = self.store.hidden.get(&id) {
            return Some(self.declined_cause(id, hidden.until_ms.saturating_sub(self.now.log_ms)));
        }
        let sentence = match self.queue.marks_of(id).sharing()? {
            Sharing::Alone => {
                "it has timed out and may crash its worker, so it waits for one that runs no other timed-out message"
            }
            Sharing::InWindow => {
                "it has timed out twice and may crash its worker, so it waits until one has finished other such messages"
            }
            Sharing::Free => {
                "it has timed out, so it waits until it need not run beside a message that may crash its worker"
            }
        };
        self.queue.is_set_aside(id).then(|| cause("Suspect", sentence))
    }

    /// The same for the whole queue.
    pub(super) fn restriction_causes(self) -> Vec<FurtherCause> {
        let mut causes = Vec::new();
        let Some(features) = self.queue.features.as_deref() else { return causes };
        let hidden: u64 = features.isolation.hidden_aside().map(|(_, count)| count).sum();
        if let Some((example, count)) = features.isolation.hidden_aside().max_by_key(|(_, count)| *count) {
            let waiting = counted(hidden, "declined message waits", "declined messages wait");
            let mostly = if count < hidden { "mostly " } else { "" };
            let reason = self.last_reason(example);
            causes.push(cause("Declined", format!("{waiting} for another worker, {mostly}after: {reason}")));
        }
        let timed_out = self.queue.count_aside() - hidden;
        if timed_out > 0 {
            let waiting = counted(timed_out, "message has timed out and waits", "messages have timed out and wait");
            let rule = "a worker gets messages that may crash it a few at a time, and last attempts one by one";
            causes.push(cause("Suspect", format!("{waiting}: {rule}")));
        }
        causes
    }

    /// What the jobs of the queue wait for in their steps, the most frequent wait first.
    pub(super) fn step_causes(self) -> Vec<FurtherCause> {
        let delayed = &self.queue.delayed;
        // The oldest have waited longest, and the newest are those that a quota keeps from beginning.
        // In a short list, `newest` ends where the oldest do, so that no message counts twice.
        let newest = delayed.iter().rev().take(WAIT_SCANS_MAX.min(delayed.len().saturating_sub(WAIT_SCANS_MAX)));
        let scanned = delayed.iter().take(WAIT_SCANS_MAX).chain(newest);
        let mut groups = BTreeMap::<String, (u64, u64)>::new();
        for wait in scanned.filter_map(|id| self.jobs.steps.wait_of(self.store, *id)) {
            let (count, longest_ms) = groups.entry(wait.cause).or_default();
            *count += 1;
            *longest_ms = self.now.log_ms.saturating_sub(wait.since_ms).max(*longest_ms);
        }
        let mut groups = Vec::from_iter(groups);
        groups.shared_sort_by_key(|(_, (count, _))| std::cmp::Reverse(*count));
        let at_least = if delayed.len() > 2 * WAIT_SCANS_MAX { "at least " } else { "" };
        let sentence = |(waits, (count, longest_ms))| match count {
            1 => format!("{at_least}1 job {waits} (for {})", span(longest_ms)),
            _ => format!("each of {at_least}{count} jobs {waits} (for up to {})", span(longest_ms)),
        };
        groups.into_iter().take(WAITS_MAX).map(|group| cause("Steps", sentence(group))).collect()
    }

    /// How the jobs of the queue fail, if they do.
    pub(super) fn failure_causes(self) -> Vec<FurtherCause> {
        let mut causes = Vec::new();
        if let Some(failing) = health::failing(self.store, self.now, self.queue) {
            causes.push(cause("Failing", format!("for {}, {failing}", span(failing.for_ms))));
        }
        if let Some(looping) = health::looping(self.store, self.now, self.queue) {
            causes.push(cause("Looping", looping.to_string()));
        }
        causes.extend(self.retrying_cause());
        causes
    }

    fn retrying_cause(self) -> Option<FurtherCause> {
        let newest = [&self.queue.retrying, &self.queue.declined].map(|ids| ids.iter().rev().take(RETRYING_SCANS_MAX));
        let mut counts = BTreeMap::<String, u64>::new();
        for id in newest.into_iter().flatten() {
            let reason = self.last_reason(*id);
            // The name in the reason of a decline is that of a task or a field, which is what the reader needs.
            let is_declined = self.queue.deliveries[*id].marks().declined_ms > 0;
            let cause = if is_declined { reason.to_owned() } else { cause_of(reason) };
            *counts.entry(cause).or_default() += 1;
        }
        let mostly = if counts.len() > 1 { "mostly " } else { "" };
        let (most_frequent, _) = counts.into_iter().max_by_key(|(_, count)| *count)?;
        let wait = counted(self.queue.count(Some(SearchState::Retrying)), "message waits", "messages wait");
        Some(cause("Retrying", format!("{wait} to retry, {mostly}after: {most_frequent}")))
    }
}

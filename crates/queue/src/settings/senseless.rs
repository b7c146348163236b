//! Settings and options that make no sense together, because the queue could only lose the message or never take it.
//! They are refused from feature level 4. [`QueueLimits::check`](trine_protocol::queue::QueueLimits::check) has those
//! that every level refuses.

use trine_base::refusal::{invalid, too_large};
use trine_protocol::Error;
use trine_protocol::queue::{Enqueue, Expired, MOVED_DEDUP_PREFIX, Policy};
use trine_protocol::words::span;

use crate::jobs::FOR_MEMBERS_MS;
use crate::state::State;

/// Refuses a wait after which the age limit drops a message at once.
fn check_wait(policy: &Policy, what: &str, wait_ms: u64) -> Result<(), Error> {
    if policy.expired == Expired::Bury || !(1..=wait_ms).contains(&policy.age_ms_max) {
        return Ok(());
    }
    Err(invalid(format!(
        "the queue drops messages at an age of {}, so none runs after a {what} of {}: shorten the {what}, or raise age_ms_max",
        span(policy.age_ms_max),
        span(wait_ms)
    )))
}

fn check_retries(policy: &Policy) -> Result<(), Error> {
    let first_ms = if policy.max_deliveries == 1 { 0 } else { policy.back_off.wait_ms(0, 0, 1) };
    check_wait(policy, "back-off", first_ms.into())
}

impl State {
    /// A queue that has such settings from an older version keeps them, because programs declare at each start.
    pub(super) fn check_policy_makes_sense(&self, queue: &str, policy: &Policy) -> Result<(), Error> {
        let has_them = self.declarations.get(queue).is_some_and(|declared| check_retries(&declared.policy).is_err());
        if self.old_rules || has_them { Ok(()) } else { check_retries(policy) }
    }

    pub(crate) fn check_message_makes_sense(&self, enqueue: &Enqueue, policy: &Policy) -> Result<(), Error> {
        let Some(options) = enqueue.options.as_deref().filter(|_| !self.old_rules) else { return Ok(()) };
        // A client gives up at its deadline, but a move would wait for free space for ever.
        if options.dedup_id.starts_with(MOVED_DEDUP_PREFIX)
            && (1..enqueue.body.len() as u64).contains(&policy.bytes_max)
        {
            return Err(too_large("body", enqueue.body.len(), policy.bytes_max as usize));
        }
        let until_date_ms =
            self.date_ms(self.jobs.now.elapsed_ms).map_or(0, |now_ms| options.at_ms.saturating_sub(now_ms));
        match options.delay_ms.max(until_date_ms) {
            FOR_MEMBERS_MS => Ok(()),
            delay_ms => check_wait(policy, "delay", delay_ms),
        }
    }
}

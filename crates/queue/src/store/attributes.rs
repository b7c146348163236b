//! Options and history of the messages that have any.
//!
//! They are kept apart from the 32 bytes that every message takes, so that the others do not pay for them. Each set of
//! attributes has a record of its own: with a key, a tenant and a history each, 64 of them would exceed the 64 KiB that
//! a value may have.

use serde::{Deserialize, Serialize};
use trine_protocol::limits::HISTORY_MAX;
use trine_protocol::queue::{self as wire, Attempt, BackOff, DeadLetter, EnqueueOptions, Policy};

/// See the module. The default values are those of a message without attributes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Attributes {
    pub(crate) priority: u8,
    /// Empty if it has none.
    pub(crate) key: String,
    /// Empty if it has none.
    pub(crate) tenant: String,
    /// When a scheduled message becomes ready, by its [`Clock`]; None in every other state.
    pub(crate) due_ms: Option<u64>,
    /// When its time to live expires: elapsed time, or log time if `by_log` is set.
    pub(crate) expires_ms: Option<u64>,
    /// 0 for the maximum of the queue's policy.
    pub(crate) max_deliveries: u32,
    pub(crate) back_off: Option<BackOff>,
    /// Deliveries before the last redrive. They do not count towards the maximum.
    pub(crate) forgiven: u32,
    pub(crate) dead: Option<DeadLetter>,
    /// How its last deliveries ended, oldest first.
    pub(crate) history: Vec<Attempt>,
    /// Whether `due_ms` is a date. None says no too, and is left out of the record: only the last fields can be.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) dated: Option<bool>,
    /// Whether its spans count in log time. Then `dated` is not None.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) by_log: bool,
}

/// The clock that a time counts in: see `timers`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Clock {
    Span,
    Log,
    Date,
}

impl Attributes {
    /// The attributes of a message that is enqueued now. None if its options need none. While the log knows no date,
    /// that of the message counts as elapsed time. Only entries of the first release have one then.
    ///
    /// `now_ms` is elapsed time, or log time if `by_log` is set.
    pub(crate) fn from_options(
        options: &EnqueueOptions,
        now_ms: u64,
        by_log: bool,
        date_ms: Option<u64>,
    ) -> Option<Self> {
        let delay_ends_ms = now_ms.saturating_add(options.delay_ms);
        let dated = date_ms.is_some_and(|date_ms| options.at_ms > date_ms.saturating_add(options.delay_ms));
        let due_ms = match date_ms {
            Some(_) if dated => options.at_ms,
            Some(_) => delay_ends_ms,
            None => delay_ends_ms.max(options.at_ms),
        };
        let attributes = Self {
            priority: options.priority,
            key: options.key.clone(),
            tenant: options.tenant.clone(),
            due_ms: (dated || due_ms > now_ms).then_some(due_ms),
            expires_ms: (options.ttl_ms > 0).then(|| now_ms.saturating_add(options.ttl_ms)),
            max_deliveries: options.max_deliveries,
            back_off: options.back_off,
            ..Self::default()
        };
        let by_log = by_log && (attributes.due_ms.is_some() || attributes.expires_ms.is_some());
        let attributes = Self { dated: (dated || by_log).then_some(dated), by_log, ..attributes };
        (attributes != Self::default()).then_some(attributes)
    }

    /// The clock of `due_ms`.
    pub(crate) fn due_clock(&self) -> Clock {
        match self.dated {
            Some(true) => Clock::Date,
            _ if self.by_log => Clock::Log,
            _ => Clock::Span,
        }
    }

    /// Takes the time at which the message becomes ready.
    pub(crate) fn take_due(&mut self) -> Option<(Clock, u64)> {
        let clock = self.due_clock();
        self.dated = self.by_log.then_some(false);
        Some((clock, self.due_ms.take()?))
    }

    /// Whether the message can be delivered out of the order of the ids.
    pub(crate) fn affects_order(&self) -> bool {
        self.priority > 0 || !self.key.is_empty() || !self.tenant.is_empty()
    }

    /// Number of deliveries after which the message is dead; 0 for no limit.
    pub(crate) fn max_deliveries(&self, policy: &Policy) -> u32 {
        if self.max_deliveries > 0 { self.max_deliveries } else { policy.max_deliveries }
    }

    /// Adds a delivery to the history and drops the oldest if that is full.
    pub(crate) fn record_attempt(&mut self, attempt: Attempt) {
        if self.history.len() >= HISTORY_MAX {
            self.history.remove(0);
        }
        self.history.push(attempt);
    }

    /// The attributes that consumers see; None if there are none.
    pub(crate) fn to_wire(&self) -> Option<wire::Attributes> {
        let (priority, key, tenant) = (self.priority, self.key.clone(), self.tenant.clone());
        self.affects_order().then(|| wire::Attributes { priority, key, tenant, headers: Vec::new() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn back_offs_grow_up_to_their_maximum() {
        let waits = |back_off: BackOff| [1, 2, 3, 4, 40].map(|round| back_off.wait_ms(1, 2, round));
        assert_eq!(waits(BackOff::None), [0; 5]);
        assert_eq!(waits(BackOff::Fixed { ms: 70 }), [70; 5]);
        assert_eq!(waits(BackOff::Linear { step_ms: 100, max_ms: 350 }), [100, 200, 300, 350, 350]);
        let doubled = BackOff::Exponential { first_ms: 100, max_ms: 5_000, jitter_percent: 0 };
        assert_eq!(waits(doubled), [100, 200, 400, 800, 5_000]);
    }

    #[test]
    fn jitter_stays_within_its_percentage_and_differs_between_messages() {
        let back_off = BackOff::Exponential { first_ms: 1_000, max_ms: 60_000, jitter_percent: 25 };
        let waits: Vec<u32> = (1..200).map(|id| back_off.wait_ms(id, id + 1_000, 1)).collect();
        assert!(waits.iter().all(|wait| (750..=1_000).contains(wait)), "{waits:?}");
        let distinct: std::collections::BTreeSet<u32> = waits.iter().copied().collect();
        assert!(distinct.len() > 100, "only {} of 199 differ", distinct.len());
        assert_eq!(back_off.wait_ms(5, 6, 1), back_off.wait_ms(5, 6, 1));
    }

    #[test]
    fn a_date_is_compared_with_the_date_and_a_delay_with_elapsed_time() {
        let due = |delay_ms, at_ms, date_ms| {
            let options = EnqueueOptions { delay_ms, at_ms, ..EnqueueOptions::default() };
            let attributes = Attributes::from_options(&options, 1_000, false, date_ms);
            attributes.and_then(|it| Some((it.due_ms?, it.due_clock() == Clock::Date)))
        };
        assert_eq!(due(0, 5_001, Some(5_000)), Some((5_001, true)));
        assert_eq!(due(0, 5_000, Some(5_000)), None, "it has come, although elapsed time is behind");
        assert_eq!(due(7, 0, Some(5_000)), Some((1_007, false)));
        assert_eq!(due(7, 5_007, Some(5_000)), Some((1_007, false)), "the later of the two");
        assert_eq!(due(7, 5_008, Some(5_000)), Some((5_008, true)));
        assert_eq!(due(7, 1_008, None), Some((1_008, false)), "elapsed time stands in for the date");
    }

    #[test]
    fn a_message_without_options_has_no_attributes() {
        assert_eq!(Attributes::from_options(&EnqueueOptions::default(), 5, true, None), None);
        let past = EnqueueOptions { at_ms: 5, ..EnqueueOptions::default() };
        assert_eq!(Attributes::from_options(&past, 5, true, None), None, "a time that has come delays nothing");
        let deduplicated = EnqueueOptions { dedup_id: "x".into(), ..EnqueueOptions::default() };
        assert_eq!(Attributes::from_options(&deduplicated, 5, true, None), None, "ids are kept elsewhere");
    }
}

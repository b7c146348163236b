//! Options and history of the messages that have any.
//!
//! They are kept apart from the 32 bytes that every message takes, so that the others do not pay for them. Each set of
//! attributes has a record of its own: with a key, a tenant and a history each, 64 of them would exceed the 64 KiB that
//! a value may have.

use std::borrow::Cow;

use serde::{Deserialize, Serialize, Serializer};
use trine_protocol::limits::HISTORY_MAX;
use trine_protocol::queue::{self as wire, Attempt, BackOff, DeadLetter};

use crate::request::{Delay, MessageOptions};
use crate::time::{Clock, Deadline, Instants, Time};

/// The default values are those of a message without attributes.
///
/// Millions of messages may have only a delay, a tenant or a limit of deliveries. So the other fields take memory only
/// in the messages that need one of them.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(from = "Record")]
pub(crate) struct Attributes {
    pub(crate) priority: u8,
    /// Empty if it has none.
    pub(crate) tenant: Box<str>,
    /// 0 for the maximum of the queue's policy.
    pub(crate) max_deliveries: u32,
    /// Read it through [`Attributes::due`].
    due_ms: Option<u64>,
    /// Whether `due_ms` is wall-clock time. None and `Some(false)` both mean no.
    ///
    /// A record stores its fields by position, so it can leave out only the last ones. None saves the space, but if
    /// `by_log` is stored, `Some(false)` has to fill the position before it.
    due_by_wall: Option<bool>,
    /// Whether its delay and its time to live count in log time instead of elapsed time.
    by_log: bool,
    details: Option<Box<Details>>,
}

/// The attributes that fewer messages have.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Details {
    /// Empty if it has none.
    pub(crate) key: String,
    /// Read it through [`Attributes::expiry`].
    expires_ms: Option<u64>,
    pub(crate) back_off: Option<BackOff>,
    /// Deliveries before the last redrive. They do not count towards the maximum.
    pub(crate) forgiven: u32,
    pub(crate) dead: Option<DeadLetter>,
    /// How its last deliveries ended, oldest first.
    pub(crate) history: Vec<Attempt>,
}

static NO_DETAILS: Details =
    Details { key: String::new(), expires_ms: None, back_off: None, forgiven: 0, dead: None, history: Vec::new() };

/// The stored form of [`Attributes`].
#[derive(PartialEq, Eq, Serialize, Deserialize)]
struct Record<'a> {
    priority: u8,
    key: Cow<'a, str>,
    tenant: Cow<'a, str>,
    due_ms: Option<u64>,
    expires_ms: Option<u64>,
    max_deliveries: u32,
    back_off: Option<BackOff>,
    forgiven: u32,
    dead: Cow<'a, Option<DeadLetter>>,
    history: Cow<'a, [Attempt]>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    due_by_wall: Option<bool>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    by_log: bool,
}

impl From<Record<'_>> for Attributes {
    fn from(record: Record<'_>) -> Self {
        let Record { priority, due_ms, expires_ms, max_deliveries, back_off, forgiven, due_by_wall, by_log, .. } =
            record;
        let (key, dead, history) = (record.key.into_owned(), record.dead.into_owned(), record.history.into_owned());
        let details = Details { key, expires_ms, back_off, forgiven, dead, history }.boxed();
        Self { priority, tenant: record.tenant.into(), max_deliveries, due_ms, due_by_wall, by_log, details }
    }
}

impl Serialize for Attributes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.record().serialize(serializer)
    }
}

/// Empty details are the same as none.
impl PartialEq for Attributes {
    fn eq(&self, other: &Self) -> bool {
        self.record() == other.record()
    }
}

impl Eq for Attributes {}

impl Details {
    fn boxed(self) -> Option<Box<Self>> {
        (self != NO_DETAILS).then(|| Box::new(self))
    }
}

/// When a message with these options becomes ready: at the end of its delay or at its date, whichever is later. None if
/// it is ready at once.
fn first_due(options: &MessageOptions<'_>, time: &Time, now: Instants) -> Option<Deadline> {
    // With `Delay::UntilReleased`, other jobs end the wait, and no clock does.
    let Delay::Ms(delay_ms) = options.delay else { return Some(Deadline::never(time.duration_clock())) };
    let mut due = time.deadline_after(now, delay_ms);
    match time.known_wall_ms(now) {
        Some(wall_ms) if options.at_ms > wall_ms.saturating_add(delay_ms) => {
            return Some(Deadline { clock: Clock::Wall, ms: options.at_ms });
        }
        Some(_) => {}
        // Only entries of the first release name a date before the log knows the wall clock.
        None => due.ms = due.ms.max(options.at_ms),
    }
    (due.ms > time.read(due.clock, now)).then_some(due)
}

impl Attributes {
    /// The attributes of a message that is enqueued now. None if its options need none.
    pub(crate) fn from_options(options: &MessageOptions<'_>, time: &Time, now: Instants) -> Option<Self> {
        let due = first_due(options, time, now);
        let expiry = (options.ttl_ms > 0).then(|| time.deadline_after(now, options.ttl_ms));
        let has_deadline = due.is_some() || expiry.is_some();
        let has_names = !options.key.is_empty() || !options.tenant.is_empty();
        let has_retries = options.max_deliveries > 0 || options.back_off.is_some();
        if !has_deadline && !has_names && !has_retries && options.priority == 0 {
            return None;
        }
        let details = Details {
            key: options.key.to_owned(),
            expires_ms: expiry.map(|expiry| expiry.ms),
            back_off: options.back_off,
            ..Details::default()
        };
        let mut attributes = Self {
            priority: options.priority,
            tenant: options.tenant.into(),
            max_deliveries: options.max_deliveries,
            details: details.boxed(),
            by_log: has_deadline && time.duration_clock() == Clock::Log,
            ..Self::default()
        };
        attributes.set_due(due);
        Some(attributes)
    }

    pub(crate) fn details(&self) -> &Details {
        self.details.as_deref().unwrap_or(&NO_DETAILS)
    }

    pub(crate) fn details_mut(&mut self) -> &mut Details {
        self.details.get_or_insert_default()
    }

    fn record(&self) -> Record<'_> {
        let Details { key, expires_ms, back_off, forgiven, dead, history } = self.details();
        Record {
            priority: self.priority,
            key: Cow::Borrowed(key),
            tenant: Cow::Borrowed(&self.tenant),
            due_ms: self.due_ms,
            expires_ms: *expires_ms,
            max_deliveries: self.max_deliveries,
            back_off: *back_off,
            forgiven: *forgiven,
            dead: Cow::Borrowed(dead),
            history: Cow::Borrowed(history),
            due_by_wall: self.due_by_wall,
            by_log: self.by_log,
        }
    }

    /// The clock of the message's delay and of its time to live.
    fn duration_clock(&self) -> Clock {
        if self.by_log { Clock::Log } else { Clock::Elapsed }
    }

    /// When a scheduled message becomes ready; None in every other state.
    pub(crate) fn due(&self) -> Option<Deadline> {
        let clock = if self.due_by_wall == Some(true) { Clock::Wall } else { self.duration_clock() };
        Some(Deadline { clock, ms: self.due_ms? })
    }

    /// The deadline must be on the wall clock, or on the message's own clock.
    pub(crate) fn set_due(&mut self, due: Option<Deadline>) {
        let by_wall = due.is_some_and(|due| due.clock == Clock::Wall);
        self.due_ms = due.map(|due| due.ms);
        let must_be_stored = by_wall || self.by_log;
        self.due_by_wall = must_be_stored.then_some(by_wall);
    }

    /// Ends the delay, and returns when it would have ended.
    pub(crate) fn take_due(&mut self) -> Option<Deadline> {
        let due = self.due();
        self.set_due(None);
        due
    }

    /// Delays the message until other jobs release it, and returns that deadline.
    pub(crate) fn block(&mut self) -> Deadline {
        let due = Deadline::never(self.duration_clock());
        self.set_due(Some(due));
        due
    }

    /// When its time to live expires, if it has one.
    pub(crate) fn expiry(&self) -> Option<Deadline> {
        Some(Deadline { clock: self.duration_clock(), ms: self.details().expires_ms? })
    }

    /// Begins a time to live with the current entry, and returns its end.
    pub(crate) fn start_ttl(&mut self, time: &Time, ttl_ms: u64) -> Deadline {
        let clock = self.duration_clock();
        let ms = time.read(clock, time.now).saturating_add(ttl_ms);
        self.details_mut().expires_ms = Some(ms);
        Deadline { clock, ms }
    }

    pub(crate) fn clear_expiry(&mut self) {
        if let Some(details) = &mut self.details {
            details.expires_ms = None;
        }
    }

    /// Starts over after a redrive. The message is ready at `due`, and its earlier `deliveries` no longer count.
    pub(crate) fn redrive(&mut self, deliveries: u32, due: Option<Deadline>) {
        self.details_mut().forgiven = deliveries;
        // No second time to live: a message that expired once would expire again at once.
        self.clear_expiry();
        self.by_log = due.is_some_and(|due| due.clock == Clock::Log);
        self.set_due(due);
    }

    /// Whether the message can be delivered out of the order of the ids.
    pub(crate) fn affects_order(&self) -> bool {
        self.priority > 0 || !self.details().key.is_empty() || !self.tenant.is_empty()
    }

    /// Adds a delivery to the history and drops the oldest if that is full.
    pub(crate) fn record_attempt(&mut self, attempt: Attempt) {
        let history = &mut self.details_mut().history;
        if history.len() >= HISTORY_MAX {
            history.remove(0);
        }
        history.push(attempt);
    }

    /// The attributes that consumers see; None if there are none.
    pub(crate) fn to_wire(&self) -> Option<wire::Attributes> {
        self.affects_order().then(|| wire::Attributes {
            priority: self.priority,
            key: self.details().key.clone(),
            tenant: self.tenant.to_string(),
            headers: Vec::new(),
        })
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
    fn a_date_is_compared_with_the_wall_clock_and_a_delay_with_elapsed_time() {
        let due = |delay_ms, at_ms, wall_ms: Option<i64>| {
            let options = MessageOptions { delay: Delay::Ms(delay_ms), at_ms, ..MessageOptions::default() };
            let time = Time { wall_offset_ms: wall_ms.map(|wall_ms| wall_ms - 1_000), ..Time::default() };
            let attributes = Attributes::from_options(&options, &time, Instants { log_ms: 0, elapsed_ms: 1_000 });
            attributes.and_then(|attributes| attributes.due()).map(|due| (due.ms, due.clock))
        };
        assert_eq!(due(0, 5_001, Some(5_000)), Some((5_001, Clock::Wall)));
        assert_eq!(due(0, 5_000, Some(5_000)), None, "it has come, although elapsed time is behind");
        assert_eq!(due(7, 0, Some(5_000)), Some((1_007, Clock::Elapsed)));
        assert_eq!(due(7, 5_007, Some(5_000)), Some((1_007, Clock::Elapsed)), "the later of the two");
        assert_eq!(due(7, 5_008, Some(5_000)), Some((5_008, Clock::Wall)));
        assert_eq!(due(7, 1_008, None), Some((1_008, Clock::Elapsed)), "elapsed time stands in for the wall clock");
    }

    #[test]
    fn a_message_without_options_has_no_attributes() {
        let time = Time { outage_is_uncounted: true, ..Time::default() };
        let attributes = |options| Attributes::from_options(&options, &time, Instants { log_ms: 5, elapsed_ms: 0 });
        assert_eq!(attributes(MessageOptions::default()), None);
        let past = MessageOptions { at_ms: 5, ..MessageOptions::default() };
        assert_eq!(attributes(past), None, "a time that has come delays nothing");
        let deduplicated = MessageOptions { dedup_id: "x", ..MessageOptions::default() };
        assert_eq!(attributes(deduplicated), None, "ids are kept elsewhere");
    }
}

//! The event queue: events in the order of their virtual time, and events of the same time in the order in which they
//! were scheduled.

use std::collections::BTreeMap;

/// The events to come, and the virtual time.
#[derive(Debug)]
pub(crate) struct Schedule<E> {
    /// By their time and their number. Events are large, and the map moves its elements often.
    events: BTreeMap<(u64, u64), Box<E>>,
    made: u64,
    now_us: u64,
}

impl<E> Schedule<E> {
    pub(crate) fn new() -> Self {
        Self { events: BTreeMap::new(), made: 0, now_us: 0 }
    }

    /// The virtual time, which is that of the last event taken.
    pub(crate) fn now_us(&self) -> u64 {
        self.now_us
    }

    /// Schedules an event for that time, or for now if that time has passed.
    pub(crate) fn at(&mut self, at_us: u64, event: E) {
        self.made += 1;
        self.events.insert((at_us.max(self.now_us), self.made), Box::new(event));
    }

    /// Schedules an event after a delay.
    pub(crate) fn after(&mut self, delay_us: u64, event: E) {
        self.at(self.now_us + delay_us, event);
    }

    /// Takes the next event and moves the clock to it.
    pub(crate) fn next(&mut self) -> Option<E> {
        let ((at_us, _), event) = self.events.pop_first()?;
        self.now_us = at_us;
        Some(*event)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_come_by_time_and_then_by_their_making() {
        let mut schedule = Schedule::new();
        for (at_us, name) in [(5, "c"), (1, "a"), (5, "d"), (3, "b")] {
            schedule.at(at_us, name);
        }
        assert_eq!(schedule.next(), Some("a"));
        schedule.at(0, "late, so now");
        assert_eq!(std::iter::from_fn(|| schedule.next()).collect::<Vec<_>>(), ["late, so now", "b", "c", "d"]);
        assert_eq!(schedule.now_us(), 5);
    }
}

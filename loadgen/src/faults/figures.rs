//! The arithmetic of one trial: from the records of the probes to each client's pauses, errors and latencies.
//!
//! A pause runs from the start of an attempt to the probe's next success, across all failures between them.
//!
//! Two things are counted apart, because no cluster can avoid them:
//! - A cache write that is in flight at an unplanned fault may end as unknown. Its pause counts all the same.
//! - A read of a key in write-back waits for the key's owner. Errors other than `OwnerAway` count all the same.

use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::time::{Duration, Instant};

use serde::Serialize;
use trine_protocol::ErrorCode;

use crate::measurements::median;

use super::fault::Fault;
use super::probe::{Attempt, Operation, Record};

/// Time that a cluster gets to adapt to a slow disk.
pub(super) const SETTLED_AFTER: Duration = Duration::from_secs(15);
/// Latencies are compared over this time before the fault, and after the cluster has settled.
pub(super) const LATENCY_WINDOW: Duration = Duration::from_secs(3);

/// When the steps of a trial happened.
pub(super) struct Timeline {
    pub(super) fault: Fault,
    /// Just before the fault.
    pub(super) began: Instant,
    /// When it was certainly in effect.
    pub(super) applied: Instant,
    /// From here on, the trial only waited for pauses to end.
    pub(super) watched: Instant,
    pub(super) ended: Instant,
}

/// The figures of a trial, by client.
pub(super) type Figures = BTreeMap<&'static str, Run>;

/// What one client saw in one trial.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Run {
    /// The longest pause of each operation.
    pub(super) pauses_seconds: BTreeMap<&'static str, f64>,
    /// Whether a probe was still paused when the trial gave up on it.
    pub(super) unfinished: bool,
    /// By operation and name of the error.
    pub(super) errors: BTreeMap<String, u64>,
    pub(super) lost_locks: u64,
    pub(super) unknown_writes: u64,
    pub(super) owner_away: u64,
    pub(super) owner_wait_seconds: f64,
    /// By operation, for a slow disk only.
    pub(super) latencies: BTreeMap<&'static str, Latency>,
}

/// Median latencies of an operation, each in the group where it is highest. A median over all groups would hide one
/// slow group of three.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(super) struct Latency {
    pub(super) usual_ms: f64,
    pub(super) later_ms: f64,
}

impl Run {
    pub(super) fn pause_seconds(&self) -> f64 {
        self.pauses_seconds.values().copied().fold(0.0, f64::max)
    }

    fn add_pauses(&mut self, operation: Operation, waits: &[Range<Instant>], timeline: &Timeline) {
        let longest = seconds_during(waits, timeline.began..timeline.ended).fold(0.0, f64::max);
        if operation == Operation::ReadWriteBack {
            self.owner_wait_seconds = self.owner_wait_seconds.max(longest);
            return;
        }
        let pause = self.pauses_seconds.entry(operation.name()).or_default();
        *pause = pause.max(longest);
        // Some call is in flight at the end of every trial. That matters only if the trial has waited for it.
        self.unfinished |= waits.last().is_some_and(|wait| wait.end == timeline.ended && wait.start < timeline.watched);
    }

    fn add_errors(&mut self, operation: Operation, attempts: &[Attempt], timeline: &Timeline) {
        let is_write = matches!(operation, Operation::WriteThrough | Operation::WriteBack);
        let mut in_flight_within = timeline.fault.in_flight_within().filter(|_| is_write);
        for attempt in attempts {
            let Some((_, Err(failure))) = attempt.ended.as_ref().filter(|(at, _)| *at >= timeline.began) else {
                continue;
            };
            // A probe has one write in flight, so only its first failure can be exempt.
            let was_in_flight = in_flight_within.take().is_some_and(|time| attempt.began <= timeline.applied + time);
            if was_in_flight && failure.unknown {
                self.unknown_writes += 1;
            } else if operation == Operation::ReadWriteBack && failure.name == ErrorCode::OwnerAway.name() {
                self.owner_away += 1;
            } else {
                *self.errors.entry(format!("{}: {}", operation.name(), failure.name)).or_default() += 1;
            }
        }
    }

    fn add_latencies(&mut self, operation: Operation, waits: &[Range<Instant>], timeline: &Timeline) {
        // These two wait for another probe, so their time is not the cluster's latency.
        if matches!(operation, Operation::Receive | Operation::ReadWriteBack) {
            return;
        }
        let median_ms = |from| median(seconds_during(waits, from..from + LATENCY_WINDOW).collect()).map(|it| it * 1e3);
        let medians = median_ms(timeline.began - LATENCY_WINDOW).zip(median_ms(timeline.applied + SETTLED_AFTER));
        if let Some((usual_ms, later_ms)) = medians {
            let latency = self.latencies.entry(operation.name()).or_default();
            *latency = Latency { usual_ms: latency.usual_ms.max(usual_ms), later_ms: latency.later_ms.max(later_ms) };
        }
    }
}

/// The times during which a probe waited for a success. One that has not come lasts until `end`.
fn waits(attempts: &[Attempt], end: Instant) -> Vec<Range<Instant>> {
    attempts
        .split_inclusive(|attempt| attempt.succeeded_at().is_some())
        .map(|series| series[0].began..series.last().and_then(Attempt::succeeded_at).unwrap_or(end))
        .collect()
}

fn seconds(wait: &Range<Instant>) -> f64 {
    (wait.end - wait.start).as_secs_f64()
}

/// The whole length of each wait that overlaps the window.
fn seconds_during(waits: &[Range<Instant>], window: Range<Instant>) -> impl Iterator<Item = f64> {
    waits.iter().filter(move |wait| wait.end > window.start && wait.start < window.end).map(seconds)
}

/// The figures of a trial.
pub(super) fn of(records: &[Rc<Record>], lost_locks: u64, timeline: &Timeline) -> Figures {
    let mut figures = Figures::new();
    for record in records {
        let (operation, attempts) = (record.operation, record.attempts.borrow());
        let waits = waits(&attempts, timeline.ended);
        let run = figures.entry(operation.client()).or_default();
        run.add_pauses(operation, &waits, timeline);
        run.add_errors(operation, &attempts, timeline);
        if timeline.fault == Fault::SlowDisk {
            run.add_latencies(operation, &waits, timeline);
        }
    }
    figures.entry(Operation::Lock.client()).and_modify(|run| run.lost_locks = lost_locks);
    figures
}

#[cfg(test)]
mod tests {
    use trine_protocol::Error;
    use trine_protocol::ErrorCode::{OutcomeUnknown, OwnerAway, Unreachable};

    use super::Operation::{Lock, Read, ReadWriteBack, Send, WriteBack};
    use super::*;

    /// The second at which an attempt began, that at which it ended, and its error.
    type Step = (f64, f64, Option<ErrorCode>);

    const NEVER: f64 = f64::INFINITY;

    /// One client in a trial that has its fault at second 10 and ends at second 30.
    fn run(fault: Fault, probes: &[(Operation, &[Step])]) -> Run {
        let start = crate::clock::now();
        let at = |seconds| start + Duration::from_secs_f64(seconds);
        let attempt = |&(began, ended, error): &Step| {
            let result = error.map_or(Ok(()), |code| Err(Error::new(code, "").into()));
            Attempt { began: at(began), ended: ended.is_finite().then(|| (at(ended), result)) }
        };
        let record = |&(operation, steps): &(Operation, &[Step])| {
            Rc::new(Record { operation, attempts: Vec::from_iter(steps.iter().map(attempt)).into() })
        };
        let timeline = Timeline { fault, began: at(10.0), applied: at(10.0), watched: at(20.0), ended: at(30.0) };
        of(&Vec::from_iter(probes.iter().map(record)), 0, &timeline).pop_first().unwrap().1
    }

    #[test]
    fn a_pause_lasts_across_failures_and_what_ended_before_the_fault_is_left_out() {
        let failed = Some(Unreachable);
        let steps =
            [(0.0, 1.0, failed), (1.0, 8.0, None), (9.5, 11.0, failed), (12.0, 13.0, None), (29.0, NEVER, None)];
        let run = run(Fault::Kill, &[(Send, &steps)]);
        assert_eq!((run.pause_seconds(), run.unfinished), (3.5, false));
        assert_eq!(run.errors, [("send: Unreachable".to_owned(), 1)].into());
    }

    #[test]
    fn a_healthy_group_does_not_hide_a_call_that_never_returns() {
        let run = run(Fault::Frozen, &[(Lock, &[(11.0, NEVER, None)]), (Lock, &[(12.0, 13.0, None)])]);
        assert_eq!((run.pause_seconds(), run.unfinished), (19.0, true));
    }

    #[test]
    fn one_unknown_write_is_exempt_and_its_pause_is_not() {
        let steps = [(10.0, 10.5, Some(OutcomeUnknown)), (10.5, 11.0, Some(OutcomeUnknown)), (11.0, 12.0, None)];
        let run = run(Fault::Frozen, &[(WriteBack, &steps)]);
        assert_eq!((run.unknown_writes, run.errors["write-back: OutcomeUnknown"], run.pause_seconds()), (1, 1, 2.0));
    }

    #[test]
    fn only_an_unknown_cache_write_in_flight_at_an_unplanned_fault_is_exempt() {
        for (fault, operation, began, error) in [
            (Fault::Sigterm, WriteBack, 10.0, OutcomeUnknown),
            (Fault::Kill, Send, 10.0, OutcomeUnknown),
            (Fault::Kill, WriteBack, 10.5, OutcomeUnknown),
            (Fault::Frozen, WriteBack, 11.5, OutcomeUnknown),
            (Fault::Kill, WriteBack, 10.0, Unreachable),
        ] {
            let run = run(fault, &[(operation, &[(began, 12.0, Some(error))])]);
            assert_eq!((run.unknown_writes, run.errors.len()), (0, 1), "{fault:?} {operation:?} {began} {error:?}");
        }
    }

    #[test]
    fn waiting_for_an_owner_hides_no_other_pause_or_error() {
        let owned = [(10.0, 11.0, Some(OwnerAway)), (11.0, 12.0, Some(Unreachable))];
        let other = [(10.0, 11.0, Some(OwnerAway)), (11.0, 12.0, None)];
        let run = run(Fault::Kill, &[(ReadWriteBack, &owned), (Read, &other)]);
        assert_eq!((run.owner_away, run.owner_wait_seconds), (1, 20.0));
        assert_eq!((run.errors.len(), run.pause_seconds(), run.unfinished), (2, 2.0, false));
    }

    #[test]
    fn latency_is_that_of_the_slowest_group_once_the_cluster_has_settled() {
        let adapts = [(8.0, 8.25, None), (11.0, 15.0, None), (26.0, 26.25, None)];
        for (ended, later_ms) in [(27.0, 1_000.0), (NEVER, 4_000.0)] {
            let slow = [(8.0, 8.125, None), (26.0, ended, None)];
            let latency = run(Fault::SlowDisk, &[(Send, &adapts), (Send, &slow), (Send, &adapts)]).latencies["send"];
            assert_eq!((latency.usual_ms, latency.later_ms), (250.0, later_ms));
        }
    }
}

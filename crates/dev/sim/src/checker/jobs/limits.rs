//! The model of one queue's rate, holds and maximums in flight.

use std::collections::{BTreeMap, BTreeSet};

use trine_protocol::queue::{LimitBy, Policy, QueueLimits, Setting};

use super::ledger::{Job, State};
use super::pace::Pace;
use crate::checker::Check;

/// The queue, a key or a tenant.
type Subject = (LimitBy, String);

/// Times are log time.
#[derive(Clone, Debug, Default)]
pub(super) struct Throttle {
    limits: QueueLimits,
    /// When each hold ends.
    held_ms: BTreeMap<Subject, u64>,
    paces: BTreeMap<Subject, Pace>,
}

/// The messages of a queue that count for its maximums.
#[derive(Debug)]
pub(super) struct Load<'a>(BTreeMap<(LimitBy, &'a str), u32>);

impl<'a> Load<'a> {
    /// `jobs` include those that have left and keep their slots.
    pub(super) fn of(jobs: impl Iterator<Item = &'a Job>, has_order: bool) -> Self {
        let mut load = BTreeMap::new();
        for job in jobs {
            let counts = |by: &LimitBy| match job.state {
                State::Running { .. } | State::Left(_) => true,
                State::BackingOff { .. } => *by == LimitBy::Key && has_order,
                _ => false,
            };
            job.subjects().filter(|(by, _)| counts(by)).for_each(|subject| *load.entry(subject).or_default() += 1);
        }
        Self(load)
    }
}

impl Throttle {
    pub(super) fn amend(&mut self, settings: &[Setting]) {
        let before = self.limits;
        settings.iter().for_each(|setting| setting.apply(&mut Policy::default(), &mut self.limits));
        if (before.rate, before.by) != (self.limits.rate, self.limits.by) {
            self.paces.values_mut().for_each(Pace::change_rate);
        }
    }

    /// Whether a key has one job in flight at most.
    pub(super) fn has_order(&self) -> bool {
        self.limits.by != LimitBy::Key || self.limits.in_flight_max <= 1
    }

    pub(super) fn has_maximum(&self) -> bool {
        self.limits.in_flight_max > 0
    }

    pub(super) fn give_back(&mut self, job: &Job, token: u64, now_ms: u64) {
        if let Some(pace) = self.subject_of(job).and_then(|subject| self.paces.get_mut(&subject)) {
            pace.give_back(token, now_ms);
        }
    }

    fn subject_of(&self, job: &Job) -> Option<Subject> {
        job.subjects().find(|(by, _)| *by == self.limits.by).map(|(by, name)| (by, name.to_owned()))
    }

    pub(super) fn hold(&mut self, subject: Subject, now_ms: u64, for_ms: u64) {
        let held_ms = self.held_ms.entry(subject).or_default();
        *held_ms = if for_ms == 0 { 0 } else { (now_ms + for_ms).max(*held_ms) };
    }

    /// The maximum that keeps a job waiting, if one does.
    fn full(&self, job: &Job, load: &Load<'_>) -> Option<LimitBy> {
        let is_full = |(by, name): &(LimitBy, &str)| {
            let declared = if self.limits.by == *by { self.limits.in_flight_max } else { 0 };
            let max = if *by == LimitBy::Key { declared.max(1) } else { declared };
            max > 0 && load.0.get(&(*by, *name)).is_some_and(|count| *count >= max)
        };
        job.subjects().find(is_full).map(|(by, _)| by)
    }

    /// The latest of a job's times in this table.
    fn latest<T>(times: &BTreeMap<Subject, T>, job: &Job, ms: fn(&T) -> u64) -> u64 {
        job.subjects().filter_map(|(by, name)| times.get(&(by, name.to_owned()))).map(ms).max().unwrap_or(0)
    }

    /// Checks a delivery, and counts it.
    pub(super) fn deliver(&mut self, job: &Job, token: u64, load: &Load<'_>, now_ms: u64) -> Check {
        if let Some(by) = self.full(job, load) {
            return Err(format!("beyond the maximum in flight by {by:?}, with {:?}", self.limits));
        }
        let held_ms = Self::latest(&self.held_ms, job, |ms| *ms);
        if held_ms > now_ms {
            return Err(format!("in a hold until {held_ms} ms"));
        }
        let Some((rate, subject)) = self.limits.rate.zip(self.subject_of(job)) else { return Ok(()) };
        self.paces.entry(subject).or_default().deliver(rate, token, now_ms)
    }

    /// The time from which the queue owes a delivery if no entry comes, and the job. `jobs` are in the order of their
    /// ids. A job that `is_apart` is not owed, and neither are those that wait behind it for its key.
    pub(super) fn owes(
        &self,
        jobs: &[(u64, &Job)],
        load: &Load<'_>,
        is_apart: impl Fn(&Job) -> bool,
    ) -> Option<(u64, u64)> {
        let mut keys = BTreeSet::new();
        let ready = jobs.iter().filter(|(_, job)| job.state == State::Ready);
        let holding = ready.clone().filter(|(_, job)| !self.has_order() && job.may_hold_key && is_apart(job));
        keys.extend(holding.map(|(_, job)| job.key.as_str()));
        let in_line = ready.clone().filter(|(_, job)| self.has_order() || !is_apart(job));
        let first = in_line.filter(|(_, job)| (job.key.is_empty() || keys.insert(job.key.as_str())) && !is_apart(job));
        let from_ms =
            |job: &Job| Self::latest(&self.held_ms, job, |ms| *ms).max(Self::latest(&self.paces, job, Pace::owed_ms));
        // A key without an order may offer any of its jobs, since some were requeued at the back.
        let latest_ms = |job: &Job| match self.has_order() || job.key.is_empty() {
            true => from_ms(job),
            false => ready.clone().filter(|(_, it)| it.key == job.key).map(|(_, it)| from_ms(it)).fold(0, u64::max),
        };
        first.filter(|(_, job)| self.full(job, load).is_none()).map(|(id, job)| (latest_ms(job), *id)).min()
    }
}

//! A job that is cancelled or purged while it runs keeps its place until its worker reports or its delivery ends.

use trine_core::ids::Index;
use trine_core::queue::Command;
use trine_protocol::queue::{Ack, AckWhich, JobState, Receipt};

use super::{Job, Ledger, State};
use crate::checker::jobs::limits::{Load, Throttle};

impl Ledger {
    pub(super) fn take_away(&mut self, id: Index, end: JobState) {
        let job = &self.jobs[&id];
        let has_maximum = self.throttles.get(&job.queue).is_some_and(Throttle::has_maximum);
        if let State::Running { until_ms } = job.state
            && !self.now.old_rules
            && (has_maximum || !job.key.is_empty() || job.unique.is_some())
        {
            self.places.insert(id, until_ms);
        }
        self.set(id, State::Left(end));
    }

    /// Frees the places that are chosen by their job and their end.
    pub(super) fn free_places(&mut self, chosen: impl Fn(&Job, u64) -> bool) {
        self.places.retain(|id, until_ms| !chosen(&self.jobs[id], *until_ms));
        self.wake_followers();
    }

    pub(super) fn note_reports(&mut self, command: &Command) {
        let receipts = match command {
            Command::Ack(Ack { which: AckWhich::Receipt { id, token }, .. }) => {
                vec![Receipt { id: *id, token: *token }]
            }
            Command::Nack(it) => vec![it.receipt],
            Command::Snooze(it) => vec![it.receipt],
            Command::GiveBack(it) => it.receipts.clone(),
            _ => return,
        };
        let is_reported = |id: Index, token: u64| receipts.contains(&Receipt { id, token });
        self.places.retain(|id, _| !self.jobs[id].tokens.last().is_some_and(|token| is_reported(*id, *token)));
        self.wake_followers();
    }

    fn wake_followers(&mut self) {
        let is_free =
            |id: &&Index| matches!(self.jobs[*id].state, State::Following(it) if !self.places.contains_key(&it));
        for id in self.live.iter().filter(is_free).copied().collect::<Vec<_>>() {
            self.set(id, State::Ready);
        }
    }

    fn has_order(&self, queue: &str) -> bool {
        self.throttles.get(queue).is_none_or(Throttle::has_order)
    }

    fn places_in<'a>(&'a self, queue: &'a str) -> impl Iterator<Item = (Index, &'a Job)> {
        self.places.keys().map(|id| (*id, &self.jobs[id])).filter(move |(_, job)| job.queue == queue)
    }

    /// The place that a job has to wait for.
    pub(super) fn place_before(&self, id: Index) -> Option<Index> {
        let Job { queue, key, unique, .. } = &self.jobs[&id];
        let waits = unique.is_some() && (key.is_empty() || !self.has_order(queue));
        self.places_in(queue).find(|(_, job)| waits && job.unique == *unique).map(|(id, _)| id)
    }

    pub(super) fn load<'a>(&'a self, queue: &'a str) -> Load<'a> {
        Load::of(self.in_queue(queue).chain(self.places_in(queue)).map(|(_, job)| job), self.has_order(queue))
    }
}

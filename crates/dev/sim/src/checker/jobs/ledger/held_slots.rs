//! A job that is cancelled or purged while it runs keeps its slot until its worker reports or its delivery ends.

use trine_primitives::ids::Index;
use trine_protocol::queue::{Ack, AckWhich, JobState, Receipt};
use trine_queue::Command;

use super::{Job, Ledger, State};
use crate::checker::jobs::limits::{Load, Throttle};

impl Ledger {
    pub(super) fn take_away(&mut self, id: Index, end: JobState) {
        let job = &self.jobs[&id];
        let has_maximum = self.throttles.get(&job.queue).is_some_and(Throttle::has_maximum);
        if let State::Running { until_ms } = job.state
            && (has_maximum || !job.key.is_empty() || job.unique.is_some())
        {
            self.held_slots.insert(id, until_ms);
        }
        self.set(id, State::Left(end));
    }

    /// Frees the slots for which `chosen` is true, given the job and the end of its delivery.
    pub(super) fn free_slots(&mut self, chosen: impl Fn(&Job, u64) -> bool) {
        self.held_slots.retain(|id, until_ms| !chosen(&self.jobs[id], *until_ms));
        self.wake_reruns();
    }

    pub(super) fn note_reports(&mut self, command: &Command) {
        let receipts = match command {
            Command::Ack(Ack { which: AckWhich::Receipt { id, token }, .. }) => {
                vec![Receipt { id: *id, token: *token }]
            }
            Command::Nack(it) => vec![it.receipt],
            Command::Snooze(it) => vec![it.receipt],
            Command::Decline(it) => vec![it.receipt],
            Command::GiveBack(it) => it.receipts.clone(),
            _ => return,
        };
        let is_reported = |id: Index, token: u64| receipts.contains(&Receipt { id, token });
        self.held_slots.retain(|id, _| !self.jobs[id].tokens.last().is_some_and(|token| is_reported(*id, *token)));
        self.wake_reruns();
    }

    fn wake_reruns(&mut self) {
        let is_free =
            |id: &&Index| matches!(self.jobs[*id].state, State::Following(it) if !self.held_slots.contains_key(&it));
        for id in self.live.iter().filter(is_free).copied().collect::<Vec<_>>() {
            self.set(id, State::Ready);
        }
    }

    pub(super) fn has_order(&self, queue: &str) -> bool {
        self.throttles.get(queue).is_none_or(Throttle::has_order)
    }

    fn held_slots_in<'a>(&'a self, queue: &'a str) -> impl Iterator<Item = (Index, &'a Job)> {
        self.held_slots.keys().map(|id| (*id, &self.jobs[id])).filter(move |(_, job)| job.queue == queue)
    }

    /// The job whose held slot this one has to wait for.
    pub(super) fn blocking_slot(&self, id: Index) -> Option<Index> {
        let Job { queue, key, .. } = &self.jobs[&id];
        self.slot_of_predecessor(id).filter(|_| key.is_empty() || !self.has_order(queue))
    }

    /// The job that holds a slot, and has the unique key of this one.
    pub(super) fn slot_of_predecessor(&self, id: Index) -> Option<Index> {
        let Job { queue, unique, .. } = &self.jobs[&id];
        self.held_slots_in(queue).find(|(_, job)| unique.is_some() && job.unique == *unique).map(|(id, _)| id)
    }

    pub(super) fn load<'a>(&'a self, queue: &'a str) -> Load<'a> {
        Load::of(self.in_queue(queue).chain(self.held_slots_in(queue)).map(|(_, job)| job), self.has_order(queue))
    }
}

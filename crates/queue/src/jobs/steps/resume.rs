//! Gives a new delivery the steps of its job.
//!
//! The delivery waits for each step that is not over from the moment that it gets it. Otherwise a job with n calls would
//! need n entries each time that one of them wakes it.
//!
//! A result never changes. So a worker that has kept the steps of an earlier delivery gets only what has happened since.
//! Its *version* names the job, the generation of the cluster, and the log time of that reading.

use trine_primitives::ids::{At, Index};
use trine_protocol::limits::{DEQUEUE_BYTES_MAX, STEPS_SHOWN_MAX};
use trine_protocol::queue::{
    JobSteps, Receipt, ResumeSteps, STEPS_BYTES_OF_LEVEL_6, StepHistory, StepKind, StepState, StepsResumed,
};
use trine_protocol::{Error, ErrorCode};

use super::step::Step;
use super::values::weight;
use super::waits::Obstacle;
use super::{Steps, job_keys};
use crate::store::Store;

/// What the steps of one answer may take in memory, where its session stores it. It has room for all steps of a job of
/// feature level 6.
const ANSWER_BYTES_MAX: usize = 2 * STEPS_BYTES_OF_LEVEL_6;

/// What is left of one answer.
struct Room {
    steps: usize,
    memory_bytes: usize,
    /// With the values from disk, the answer still fits a frame.
    disk_bytes: usize,
}

impl Room {
    const PAGE: Self = Self { steps: STEPS_SHOWN_MAX, memory_bytes: ANSWER_BYTES_MAX, disk_bytes: DEQUEUE_BYTES_MAX };

    fn without(&self, step: &Step) -> Option<Self> {
        Some(Self {
            steps: self.steps.checked_sub(1)?,
            memory_bytes: self.memory_bytes.checked_sub(step.bytes())?,
            disk_bytes: self.disk_bytes.checked_sub(step.details.large.map_or(0, weight))?,
        })
    }
}

impl Step {
    /// Whether a worker that has read the steps at this log time has got this one as it is now.
    fn is_unchanged_since(&self, read_ms: u64) -> bool {
        let (state, since_ms) = self.state_at(read_ms);
        let has_result = matches!(state, StepState::Done | StepState::TimedOut);
        // An early signal gets a new `due_ms` when a run reaches it.
        let changed_ms = if self.kind == StepKind::Wait { self.due_ms } else { since_ms };
        has_result && changed_ms < read_ms && !self.details.is_abandoned && !self.is_early_signal()
    }
}

impl Steps {
    /// Prepares the steps of a job for its delivery in flight.
    pub(crate) fn begin(&mut self, store: &Store, id: Index) -> Result<(), Error> {
        if !self.has(id) {
            self.put(store, id, None).inspect_err(|_| self.note_refusal(store, id, self.full_quota(store)))?;
        }
        if store.rules.watches_calls {
            self.refusals.remove(&id);
            self.reopen_failures(store, id);
        }
        Ok(())
    }

    fn full_quota(&self, store: &Store) -> Obstacle {
        let has_room_on_disk = !store.rules.keeps_job_data || self.values.has_room_for(store.ledger.payer());
        if has_room_on_disk { Obstacle::Quota } else { Obstacle::DataQuota }
    }

    /// Refuses a worker that reads all steps at once, if they do not fit into one answer.
    pub(crate) fn check_fits_one_answer(&mut self, store: &Store, id: Index) -> Result<(), Error> {
        let memory_bytes = self.by_job.get(&id).map_or(0, |list| list.bytes);
        let fits = memory_bytes <= ANSWER_BYTES_MAX && self.extent(id).disk_bytes <= DEQUEUE_BYTES_MAX;
        if fits || !store.rules.keeps_job_data { Ok(()) } else { Err(self.refuse(store, id, Obstacle::NoPages)) }
    }

    fn refuse(&mut self, store: &Store, id: Index, obstacle: Obstacle) -> Error {
        self.note_refusal(store, id, obstacle);
        // With this code, such a worker snoozes the job.
        Error::new(ErrorCode::QueueFull, format!("job {id} {}", obstacle.words()))
    }

    /// Begins for a worker that does not know of failures in the history. Returns all steps.
    pub(crate) fn begin_without_history(&mut self, store: &Store, id: Index) -> Result<JobSteps, Error> {
        // A redrive undoes a failure that was not handled.
        let stays_failed = |step: &Step| step.is_failed_function() && (step.is_handled() || !step.redriven);
        if self.of_job(id).any(|step| stays_failed(step) || step.details.is_abandoned) {
            return Err(self.refuse(store, id, Obstacle::OldWorker));
        }
        self.check_fits_one_answer(store, id)?;
        self.begin(store, id)?;
        let mut shown = self.show(store, id, store.time.now.log_ms, 0).expect("they were stored");
        shown.steps.retain(|line| (line.kind, line.state) != (StepKind::Run, StepState::Waiting));
        Ok(shown)
    }

    /// Returns all steps of a job that has begun.
    pub(crate) fn resume(&mut self, store: &Store, receipt: Receipt) -> StepHistory {
        self.hand_over(store, receipt, &Vec::from_iter(0..self.count_of(receipt.id)))
    }

    /// Returns a page of the steps of a job that has begun.
    pub(crate) fn resume_page(&mut self, store: &Store, at: At, resume: &ResumeSteps) -> StepsResumed {
        let id = resume.receipt.id;
        let job = format!("{}:{id}:{}:", self.by_job.get(&id).expect("the job has begun").key, at.generation);
        let read_ms = resume.known.strip_prefix(&job).and_then(|ms| ms.parse().ok()).filter(|ms| *ms <= at.log_ms);

        let mut room = Room::PAGE;
        let mut positions = Vec::new();
        let mut next = 0;
        for (position, step) in self.of_job(id).enumerate().skip(resume.from as usize) {
            if read_ms.is_some_and(|read_ms| step.is_unchanged_since(read_ms)) {
                continue;
            }
            match room.without(step) {
                Some(left) => room = left,
                // A result of feature level 6 may be larger than what a page has in memory.
                None if positions.is_empty() => room.steps = 0,
                None => {
                    next = position as u32;
                    break;
                }
            }
            positions.push(position);
        }
        if resume.from == 0 {
            self.settle(store, resume.receipt);
        }
        let mut history = self.hand_over(store, resume.receipt, &positions);
        for (entry, position) in history.steps.iter_mut().zip(positions) {
            entry.early = self.step(id, position).is_early_signal();
        }
        StepsResumed {
            history,
            next,
            version: format!("{job}{}", at.log_ms),
            aged_ms: read_ms.map(|read_ms| at.log_ms - read_ms),
        }
    }

    /// Settles the steps that have ended while an earlier delivery waited for them, so that no search passes them again.
    fn settle(&mut self, store: &Store, Receipt { id, token }: Receipt) {
        let now_ms = store.time.now.log_ms;
        let has_ended = |step: &Step| matches!(step.state_at(now_ms).0, StepState::Done | StepState::TimedOut);
        for position in
            self.open_positions(id, |step| !step.is_settled() && has_ended(step) && step.awaited_by != token)
        {
            self.edit(id, position, |step| {
                (step.state, step.since_ms) = step.state_at(now_ms);
                step.awaited_by = 0;
            });
        }
    }

    fn hand_over(&mut self, store: &Store, Receipt { id, token }: Receipt, positions: &[usize]) -> StepHistory {
        let now_ms = store.time.now.log_ms;
        let mut steps = Vec::with_capacity(positions.len());
        for &position in positions {
            let step = self.step(id, position);
            if step.ends_by_itself(now_ms) && !step.details.is_ignored {
                self.edit(id, position, |step| step.awaited_by = token);
            }
            steps.push(self.step(id, position).to_entry(now_ms, token));
        }
        let key = self.by_job.update(&id, |list| {
            list.resumed_by = Some(token);
            list.key.clone()
        });
        let blocks_key = job_keys::blocks_ordering_key(store, id);
        StepHistory { key: key.expect("the job has begun"), blocks_key, steps, wait_ms: 0 }
    }
}

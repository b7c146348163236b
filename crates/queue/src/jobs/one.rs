//! One job, by its id or its unique key: its state, cancelling it, running it now, and how it has ended.
//!
//! A message that has left its queue takes no memory, so the group knows its end only from an [`Ending`]. A job gets
//! one if it asked for that, or was cancelled or replaced.

use serde::{Deserialize, Serialize};
use trine_base::ids::{At, Index};
use trine_base::ledger::{Identity, Table};
use trine_protocol::limits::ENDING_MS_DEFAULT;
use trine_protocol::queue::{About, CancelJob, JobCancelled, JobReadied, JobRun, JobShown, JobState, RunJob, WhichJob};
use trine_protocol::{Error, ErrorCode};

use crate::inspect::queries::Instants;
use crate::state::State;
use crate::{Demand, Handle, Progress};

/// Endings of one group. One more evicts the one that expires first, of the identity that has the most.
pub const ENDINGS_MAX: usize = 1_000_000;

/// How a job has left its queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Ending {
    queue: String,
    state: JobState,
    pub(super) replaced_by: Index,
    /// Log time at which the ending is forgotten.
    until_ms: u64,
    /// The sender of the job.
    identity: Identity,
}

super::lasting!(Ending);

impl Handle<CancelJob> for State {
    fn handle(&mut self, _: At, cancel: &CancelJob, _: Progress) -> Result<JobCancelled, Error> {
        cancel.check()?;
        let (id, was) = self.find_job(&cancel.queue, &cancel.job)?;
        match was {
            JobState::Cancelled => {}
            JobState::Waiting | JobState::Delayed | JobState::Running | JobState::Dead => {
                self.check_not_moving(id)?;
                self.take_away(id, JobState::Cancelled);
                self.counts.cancelled += 1;
            }
            _ => return Err(no_such_job(&cancel.queue, &cancel.job, was)),
        }
        Ok(JobCancelled { id, was })
    }
}

impl Handle<RunJob> for State {
    fn handle(&mut self, at: At, run: &RunJob, _: Progress) -> Result<JobReadied, Error> {
        run.check()?;
        let (id, was) = self.find_job(&run.queue, &run.job)?;
        if let Some((key, Some(holder))) =
            self.needed_key(id).filter(|_| matches!(was, JobState::Delayed | JobState::Dead))
            && holder != id
        {
            let why = format!("job {holder} holds the unique key '{key}': wait for its end, or cancel it");
            return Err(Error::new(ErrorCode::UniqueHeld, why).with_hint(holder.to_string()));
        }
        match was {
            JobState::Waiting | JobState::Running => return Ok(JobReadied { id, was }),
            JobState::Delayed => {}
            JobState::Dead => {
                self.revive(at, self.messages[id].slot, id, 0);
                self.counts.redriven += 1;
            }
            _ => return Err(no_such_job(&run.queue, &run.job, was)),
        }
        self.release_join(id);
        if was == JobState::Delayed {
            self.end_sleeps(id);
        }
        self.end_delay(id);
        Ok(JobReadied { id, was })
    }
}

impl State {
    /// Makes a message ready if it is delayed.
    pub(crate) fn end_delay(&mut self, id: Index) {
        let slot = self.messages[id].slot;
        if self.queues[slot].delayed.contains(&id) {
            self.mark_dirty(id);
            self.leave_state(slot, id);
            self.requeue(id, self.jobs.now);
        }
    }

    /// The state of a message that is in a queue.
    pub(super) fn live_state(&self, id: Index) -> Option<JobState> {
        self.queues[self.messages.get(id)?.slot].state_of(id).map(JobState::from)
    }

    /// The unique key of a message; empty for none.
    pub(crate) fn unique_key(&self, id: Index) -> &str {
        self.jobs.jobs.get(&id).map_or("", |job| &job.unique)
    }

    /// The id of a job, 0 if no job holds the key, and its state.
    pub(super) fn find_job(&self, queue: &str, job: &WhichJob) -> Result<(Index, JobState), Error> {
        let slot = self.find_unpartitioned(queue)?;
        let id = match job {
            WhichJob::Id(id) => self.latest_id(queue, *id),
            WhichJob::Unique(key) => self.unique_holder(queue, key).unwrap_or(0),
        };
        self.check_not_moved(queue, id)?;
        let live = self.live_state(id).filter(|_| slot == Some(self.messages[id].slot));
        let ended = || self.jobs.endings.get(&id).filter(|ending| ending.queue == queue).map(|ending| ending.state);
        Ok((id, live.or_else(ended).unwrap_or_default()))
    }

    /// Whether a job of this queue is known to be cancelled.
    pub(crate) fn was_cancelled(&self, queue: &str, id: Index) -> bool {
        self.jobs.endings.get(&id).is_some_and(|ending| ending.state == JobState::Cancelled && ending.queue == queue)
    }

    /// Shows one job. Its times are elapsed times.
    ///
    /// # Errors
    /// `QueuePartitioned`.
    pub fn show_job(&self, now: Instants, queue: &str, job: &WhichJob) -> Result<JobShown, Error> {
        if let WhichJob::Id(id) = job
            && let Some(moved) = self.show_moved(queue, *id)
        {
            return Ok(moved);
        }
        let (id, state) = self.find_job(queue, job)?;
        if state > JobState::Dead {
            return Ok(self.show_ended(id, state));
        }
        let slot = self.messages[id].slot;
        let in_state = self.queues[slot].state_of(id).expect("the job is in its queue");
        let steps = self.steps_of(id, now.log_ms).unwrap_or_default().steps;
        let run = Some(JobRun { terms: self.wire_terms(slot, id), steps }).filter(|run| *run != JobRun::default());
        Ok(JobShown {
            id,
            state,
            summary: self.explain(now, queue, &About::Message(id), Demand::default()).summary,
            message: Some(Box::new(self.peeked_message(now, slot, id, in_state))),
            unique: self.unique_key(id).to_owned(),
            replaced_by: 0,
            join: self.jobs.joins.get(&id).map(|join| join.line),
            max_deliveries: Some(self.attributes.get(&id).map_or(0, |attributes| attributes.max_deliveries)),
            // Only the last fields of an answer can be left out.
            moves: self.moves_of(id).or_else(|| run.as_ref().map(|_| Box::default())),
            run: run.map(Box::new),
        })
    }

    /// Shows a job that has left its queue in this way.
    pub fn show_ended(&self, id: Index, state: JobState) -> JobShown {
        let ending = self.jobs.endings.get(&id).filter(|ending| ending.state == state);
        let replaced_by = ending.map_or(0, |ending| ending.replaced_by);
        let summary = match state {
            JobState::Done => "it is done".to_owned(),
            JobState::Cancelled => "it was cancelled".to_owned(),
            JobState::Replaced => format!("job {replaced_by} has replaced it"),
            JobState::Removed => "it has expired, or was dropped or purged".to_owned(),
            _ if id == 0 => "no job holds this unique key; one that is done or dead is found by its id".to_owned(),
            _ => "it is not in the queue: it never was, or it has ended and was not kept".to_owned(),
        };
        JobShown { id, state, summary, replaced_by, ..JobShown::default() }
    }

    /// Remembers the end of a message that is still in its queue.
    pub(super) fn remember_ending(&mut self, id: Index, state: JobState, keep_ms: u64) {
        let is_asked_about = matches!(state, JobState::Cancelled | JobState::Replaced);
        let keep_ms = if is_asked_about { keep_ms.max(ENDING_MS_DEFAULT) } else { keep_ms };
        if keep_ms == 0 {
            return;
        }
        if self.jobs.endings.len() >= ENDINGS_MAX {
            self.jobs.endings.evict(Table::Endings);
        }
        let queue = self.queues[self.messages[id].slot].name.to_string();
        let until_ms = self.jobs.now.log_ms.saturating_add(keep_ms);
        self.jobs.endings.insert(id, Ending { queue, state, replaced_by: 0, until_ms, identity: self.sender_of(id) });
    }
}

pub(super) fn no_such_job(queue: &str, job: &WhichJob, state: JobState) -> Error {
    let why = match state {
        JobState::Gone => format!("queue '{queue}' has no {job}"),
        _ => format!("{job} has left queue '{queue}': it is {}", state.name()),
    };
    Error::new(ErrorCode::NoSuchJob, why).with_hint(state.name())
}

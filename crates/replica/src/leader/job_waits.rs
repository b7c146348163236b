//! Requests that wait at the leader until a job has ended.
//!
//! They wait like the observers of a lock (`lock_waits`): in the leader's memory only, and their node repeats them, so
//! a new leader learns of them again. The entry that ends the job answers them, even if the group keeps no tombstone
//! for the job.

use std::collections::{BTreeMap, BTreeSet};

use trine_primitives::ids::Index;
use trine_primitives::ledger::{Fill, Identity, Ledger, Payer, Table, Usage};
use trine_protocol::queue::{JobShown, JobState, ShowJob, WhichJob};
use trine_protocol::{Error, ErrorCode, Response};

use crate::answer::ReplyTo;
use crate::group::Group;
use crate::leader::Leadership;
use crate::leader::reads::{convert_to_wall_clock, instants};
use crate::step::Step;

/// Requests that wait for jobs at one leader; one more gets `Overloaded`.
pub const JOB_WAITS_MAX: usize = 200_000;

/// The waiting requests.
#[derive(Debug, Default)]
pub(super) struct JobWaits {
    /// By job and request: the job's queue, the deadline of the wait, and the identity that asks.
    by_job: BTreeMap<(Index, ReplyTo), (String, u64, Identity)>,
    by_deadline: BTreeSet<(u64, Index, ReplyTo)>,
    ledger: Ledger,
}

impl JobWaits {
    /// Whether no wait ends until this instant.
    pub(super) fn rests(&self, until_us: u64) -> bool {
        self.by_deadline.first().is_none_or(|(due_us, ..)| *due_us > until_us)
    }

    pub(super) fn check_invariants(&self) {
        assert_eq!(self.by_deadline.len(), self.by_job.len(), "deadlines of the waits for jobs");
    }

    fn fill(&self) -> Fill {
        Table::JobWaits.at(self.by_job.len(), JOB_WAITS_MAX)
    }

    pub(super) fn usage(&self) -> impl Iterator<Item = Usage> {
        self.ledger.usage(self.fill())
    }

    /// Remembers a request, unless this is a repetition.
    fn park(&mut self, key: (Index, ReplyTo), payer: &Payer, queue: &str, until_us: u64) -> Result<(), Error> {
        if !self.by_job.contains_key(&key) {
            self.ledger.check_for(payer, self.fill(), 1)?;
            self.ledger.add(Table::JobWaits, payer.identity(), 1);
            self.by_job.insert(key, (queue.to_owned(), until_us, payer.identity().clone()));
            let (job, reply_to) = key;
            self.by_deadline.insert((until_us, job, reply_to));
        }
        Ok(())
    }

    /// Removes a request, and returns its queue.
    fn remove(&mut self, job: Index, reply_to: ReplyTo) -> Option<String> {
        let (queue, until_us, identity) = self.by_job.remove(&(job, reply_to))?;
        self.ledger.remove(Table::JobWaits, &identity, 1);
        self.by_deadline.remove(&(until_us, job, reply_to));
        Some(queue)
    }
}

impl Leadership {
    /// Answers with the state of a job, or lets the request wait for its end.
    pub(super) fn show_job(
        &mut self,
        group: &Group,
        step: &mut Step,
        reply_to: ReplyTo,
        payer: &Payer,
        show: &ShowJob,
    ) {
        let mut result = group.machine.queue().show_job(instants(group, step), &show.queue, &show.job);
        if let Ok(shown) = &result
            && show.wait_ms > 0
            && !shown.state.has_ended()
        {
            let until_us = step.now.mono_us + u64::from(show.wait_ms) * 1_000;
            let what = format!("job {} is {}", shown.id, shown.state.name());
            result = match self.job_waits.park((shown.id, reply_to), payer, &show.queue, until_us) {
                Ok(()) => Err(Error::new(ErrorCode::StillWaiting, what)),
                Err(error) => Err(error),
            };
        }
        let with_values = show.as_consumer && show.wait_ms == 0;
        answer_job(group, step, reply_to, result, with_values);
    }

    /// Ends a wait with the state of its job. `end` tells how the job has just ended, if it has.
    fn end_job_wait(&mut self, group: &Group, step: &mut Step, job: Index, reply_to: ReplyTo, end: Option<JobState>) {
        let Some(queue) = self.job_waits.remove(job, reply_to) else { return };
        let queues = group.machine.queue();
        let result = match end {
            Some(end) if !queues.is_live(job) => {
                Ok(queues.show_moved(&queue, job).unwrap_or_else(|| queues.show_ended(job, end)))
            }
            _ => queues.show_job(instants(group, step), &queue, &WhichJob::Id(job)),
        };
        answer_job(group, step, reply_to, result, false);
    }

    /// Answers the requests whose job has ended with the last entry.
    pub(super) fn report_ended_jobs(&mut self, group: &Group, step: &mut Step) {
        let waits = &self.job_waits.by_job;
        if waits.is_empty() {
            return;
        }
        let mut finished = Vec::new();
        // The last end comes first, because a job may die and leave its queue in one entry.
        for (job, end) in group.machine.queue().ended_jobs().iter().rev() {
            let first_key = (*job, (None, 0));
            let of_job = waits.range(first_key..).take_while(|((other, _), _)| other == job);
            for ((_, reply_to), _) in of_job {
                finished.push((*job, *reply_to, *end));
            }
        }
        for (job, reply_to, end) in finished {
            self.end_job_wait(group, step, job, reply_to, Some(end));
        }
    }

    /// Answers the requests whose time is over.
    pub(super) fn tick_job_waits(&mut self, group: &Group, step: &mut Step) {
        while let Some(&(until_us, job, reply_to)) = self.job_waits.by_deadline.first()
            && until_us <= step.now.mono_us
        {
            self.end_job_wait(group, step, job, reply_to, None);
        }
    }
}

/// Answers with a job. `with_values` keeps the values of its steps, which only clients that may read the body get.
fn answer_job(
    group: &Group,
    step: &mut Step,
    reply_to: ReplyTo,
    mut result: Result<JobShown, Error>,
    with_values: bool,
) {
    if let Ok(JobShown { message: Some(message), run, .. }) = &mut result {
        if !with_values && let Some(run) = run {
            for job_step in &mut run.steps {
                job_step.value.clear();
            }
        }
        convert_to_wall_clock(group, step, message);
    }
    step.answer(reply_to, result.map(Response::ShowJob));
}

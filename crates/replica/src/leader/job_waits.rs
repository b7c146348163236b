//! Requests that wait at the leader until a job has ended, has emitted an event, or has the outcome of a step.
//!
//! They wait like the observers of a lock (`lock_waits`): in the leader's memory only, and their node repeats them, so
//! a new leader learns of them again. The entry that ends the job answers them, even if the group keeps no tombstone
//! for the job.

use std::collections::{BTreeMap, BTreeSet};

use trine_primitives::ids::Index;
use trine_primitives::ledger::{Fill, Identity, Ledger, Payer, Table, Usage};
use trine_protocol::queue::{JobShown, JobState, ShowJob, WhichJob};
use trine_protocol::{Error, ErrorCode, Request, Response};
use trine_queue::Unread;

use crate::answer::{ReplyTo, WithoutBodies};
use crate::group::Group;
use crate::leader::Leadership;
use crate::leader::reads::{answer_or_refuse, convert_to_wall_clock, instants, not_for_the_leader};
use crate::step::Step;

/// Requests that wait for jobs at one leader; one more gets `Overloaded`.
pub const JOB_WAITS_MAX: usize = 200_000;

#[derive(Debug)]
enum Awaited {
    /// The end of a job of this queue.
    End(String),
    /// An answer to this `ReadEvents` or `ReadJobValue`.
    Data(Box<Request>),
}

/// The waiting requests.
#[derive(Debug, Default)]
pub(super) struct JobWaits {
    /// By job and request: what it waits for, the deadline of the wait, and the identity that asks.
    by_job: BTreeMap<(Index, ReplyTo), (Awaited, u64, Identity)>,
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
    fn park(&mut self, key: (Index, ReplyTo), payer: &Payer, awaited: Awaited, until_us: u64) -> Result<(), Error> {
        if !self.by_job.contains_key(&key) {
            self.ledger.check_for(payer, self.fill(), 1)?;
            self.ledger.add(Table::JobWaits, payer.identity(), 1);
            self.by_job.insert(key, (awaited, until_us, payer.identity().clone()));
            let (job, reply_to) = key;
            self.by_deadline.insert((until_us, job, reply_to));
        }
        Ok(())
    }

    /// Removes a request, and returns what it has waited for.
    fn remove(&mut self, job: Index, reply_to: ReplyTo) -> Option<Awaited> {
        let (awaited, until_us, identity) = self.by_job.remove(&(job, reply_to))?;
        self.ledger.remove(Table::JobWaits, &identity, 1);
        self.by_deadline.remove(&(until_us, job, reply_to));
        Some(awaited)
    }

    fn of_job(&self, job: Index) -> impl Iterator<Item = (ReplyTo, &Awaited)> {
        let following = self.by_job.range((job, (None, 0))..);
        following
            .take_while(move |((other, _), _)| *other == job)
            .map(|((_, reply_to), (awaited, ..))| (*reply_to, awaited))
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
            result = match self.job_waits.park((shown.id, reply_to), payer, Awaited::End(show.queue.clone()), until_us)
            {
                Ok(()) => Err(Error::new(ErrorCode::StillWaiting, what)),
                Err(error) => Err(error),
            };
        }
        let with_values = show.as_consumer && show.wait_ms == 0;
        answer_job(group, step, reply_to, result, with_values);
    }

    /// Answers a `ReadEvents` or a `ReadJobValue`, or lets it wait.
    pub(super) fn read_job_data(
        &mut self,
        group: &Group,
        step: &mut Step,
        reply_to: ReplyTo,
        payer: &Payer,
        request: Request,
    ) {
        let read = read_data(group, step, &request, None);
        let Some(job) = read.as_ref().ok().and_then(|unread| unread.waits_for).filter(|_| request.wait_ms() > 0) else {
            return answer_or_refuse(step, reply_to, read.map(WithoutBodies::Values));
        };
        let until_us = step.now.mono_us + u64::from(request.wait_ms()) * 1_000;
        let parked = self.job_waits.park((job, reply_to), payer, Awaited::Data(Box::new(request)), until_us);
        let still_waiting = || Error::new(ErrorCode::StillWaiting, format!("job {job} has nothing new"));
        step.answer(reply_to, Err(parked.err().unwrap_or_else(still_waiting)));
    }

    /// Ends a wait with the state of its job. `end` tells how the job has just ended, if it has.
    fn end_job_wait(&mut self, group: &Group, step: &mut Step, job: Index, reply_to: ReplyTo, end: Option<JobState>) {
        let queue = match self.job_waits.remove(job, reply_to) {
            Some(Awaited::End(queue)) => queue,
            Some(Awaited::Data(request)) => {
                let read = read_data(group, step, &request, end);
                return answer_or_refuse(step, reply_to, read.map(WithoutBodies::Values));
            }
            None => return,
        };
        let queues = group.machine.queue();
        let result = match end {
            Some(end) if !queues.is_live(job) => {
                Ok(queues.show_moved(&queue, job).unwrap_or_else(|| queues.show_ended(job, end)))
            }
            _ => queues.show_job(instants(group, step), &queue, &WhichJob::Id(job)),
        };
        answer_job(group, step, reply_to, result, false);
    }

    /// Answers the requests that have waited for what the last entry has done.
    pub(super) fn report_changed_jobs(&mut self, group: &Group, step: &mut Step) {
        if self.job_waits.by_job.is_empty() {
            return;
        }
        let queues = group.machine.queue();
        let mut finished = Vec::new();
        // The last end comes first, because a job may die and leave its queue in one entry.
        for (job, end) in queues.ended_jobs().iter().rev() {
            finished.extend(self.job_waits.of_job(*job).map(|(reply_to, _)| (*job, reply_to, Some(*end))));
        }
        for job in queues.changed_jobs() {
            for (reply_to, awaited) in self.job_waits.of_job(*job) {
                if let Awaited::Data(request) = awaited
                    && !read_data(group, step, request, None).is_ok_and(|unread| unread.waits_for.is_some())
                {
                    finished.push((*job, reply_to, None));
                }
            }
        }
        for (job, reply_to, end) in finished {
            self.end_job_wait(group, step, job, reply_to, end);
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

fn read_data(group: &Group, step: &Step, request: &Request, end: Option<JobState>) -> Result<Unread, Error> {
    let (queues, now) = (group.machine.queue(), instants(group, step));
    match request {
        Request::ReadEvents(read) => queues.read_events(now, read, end),
        Request::ReadJobValue(read) => queues.read_job_value(now, read),
        other => Err(not_for_the_leader(other)),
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
                job_step.large = None;
            }
        }
        convert_to_wall_clock(group, step, message);
    }
    step.answer_with_values(reply_to, result.map(Response::ShowJob));
}

//! One job's record: its history, brought up to date with what its queue knows.

use std::collections::BTreeMap;

use trine_protocol::operations::ask;
use trine_protocol::queue::{
    AttemptEnd, FoundMessage, JobFilter, JobRecord, JobRecordShown, JobState, MessageFilter, MessageState,
    SearchMessages, ShowJob, ShowJobs, Wanted,
};
use trine_protocol::{Error, ErrorCode};
use trine_queue::history::{Life, Sent, What, is_unfinished, step_record};
use trine_runtime::clock;

use super::Finder;

/// Whether a job is in its queue according to its record.
pub(super) fn seems_queued(job: &JobRecord) -> bool {
    is_unfinished(&job.state) || (job.state == JobState::Dead.name() && job.moved_to.is_none())
}

impl Finder<'_> {
    pub(super) async fn show(&self, queue: &str, id: u64) -> Result<JobRecordShown, Error> {
        let mut history = self.look_up(queue, vec![id], JobFilter::default(), true).await?;
        let mut job = match history.jobs.pop() {
            Some(recorded) if recorded.queue == queue => Some(recorded),
            _ => self.queued(queue, id).await?,
        };
        self.refresh(job.as_mut_slice(), true).await?;
        if let Some(job) = &mut job {
            if seems_queued(job) {
                self.add_present(job).await?;
            }
            self.withhold(job);
        }
        let mut shown = JobRecordShown::default();
        shown.job = job.map(Box::new);
        shown.complete_since_ms = history.complete_since_ms;
        Ok(shown)
    }

    async fn queued(&self, queue: &str, id: u64) -> Result<Option<JobRecord>, Error> {
        let mut filter = MessageFilter::default();
        filter.ids.push(id);
        let mut found = ask(self.node, SearchMessages::new(queue, filter, Wanted::Messages)).await?;
        Ok(found.messages.pop().map(|message| record_of(queue, message)))
    }

    /// Adds why a job waits, and the steps that the history gets only at its end.
    async fn add_present(&self, job: &mut JobRecord) -> Result<(), Error> {
        let show = ShowJob { as_consumer: true, ..ShowJob::new(&job.queue, job.id) };
        let shown = ask(self.node, show).await?;
        if shown.message.is_none() {
            return Ok(());
        }
        if is_unfinished(&job.state) || job.steps.is_empty() {
            let now_ms = clock::wall_ms();
            job.earlier_steps = shown.run.as_ref().and_then(|run| run.earlier_steps);
            Life::set_steps(job, shown.steps().iter().map(|line| step_record(line.clone(), now_ms)).collect());
        }
        job.summary = shown.summary;
        Ok(())
    }

    /// Gives the jobs that seem to be in their queues the states that they have now.
    pub(super) async fn refresh(&self, jobs: &mut [JobRecord], is_whole: bool) -> Result<(), Error> {
        let mut by_queue = BTreeMap::<String, Vec<&mut JobRecord>>::new();
        for job in jobs.iter_mut().filter(|job| seems_queued(job)) {
            by_queue.entry(job.queue.clone()).or_default().push(job);
        }
        for (queue, jobs) in by_queue {
            let briefs = match ask(self.node, ShowJobs::new(&queue, jobs.iter().map(|job| job.id).collect())).await {
                // It was empty when it got its partitions.
                Err(Error { code: ErrorCode::QueuePartitioned, .. }) => vec![Default::default(); jobs.len()],
                shown => shown?.jobs,
            };
            let mut left = Vec::new();
            for (job, brief) in jobs.into_iter().zip(briefs) {
                if brief.state <= JobState::Dead {
                    job.state = brief.state.name().to_owned();
                    job.given_up = brief.given_up;
                } else if job.recorded {
                    left.push(job);
                }
            }
            if left.is_empty() {
                continue;
            }
            // Most have ended a moment ago. The others have ended in a gap.
            let ids = left.iter().map(|job| job.id).collect();
            let newer = self.look_up(&queue, ids, JobFilter::default(), is_whole).await?.jobs;
            for job in left {
                if let Some(ended) = newer.iter().find(|newer| newer.id == job.id && !seems_queued(newer)) {
                    job.clone_from(ended);
                } else {
                    job.state = JobState::Gone.name().to_owned();
                    job.summary = Life::summary_of(&job.state).to_owned();
                }
            }
        }
        Ok(())
    }
}

/// The record of a message, from what its queue knows.
pub(super) fn record_of(queue: &str, FoundMessage { message, unique, failure, .. }: FoundMessage) -> JobRecord {
    let attributes = message.attributes;
    let sent = Sent::new(message.body, &attributes.headers);
    let mut sent = Sent { unique, key: attributes.key, tenant: attributes.tenant, has_values: true, ..sent };
    sent.read_body();
    let mut life = Life::new(queue, message.id, clock::wall_ms().saturating_sub(message.age_ms), sent);
    for attempt in message.history {
        let token = attempt.token;
        life.add(0, What::Delivered { token, worker: attempt.consumer });
        match attempt.end {
            AttemptEnd::TimedOut => life.add(attempt.ended_ms, What::TimedOut { token }),
            AttemptEnd::GivenBack(reason) => life.add(attempt.ended_ms, What::Failed { token, reason }),
        }
    }
    if message.state == MessageState::InFlight {
        life.add(0, What::Delivered { token: message.token, worker: message.consumer });
    }
    let mut job = life.into_record(0);
    job.recorded = false;
    job.state = JobState::from(message.state).name().to_owned();
    job.attempt_count = message.deliveries;
    job.error = failure.map(|failure| failure.reason).unwrap_or_default();
    job.ended_ms = message.dead.map_or(0, |dead| dead.since_ms);
    job
}

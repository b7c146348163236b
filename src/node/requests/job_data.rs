//! The requests for the data of a job that take more than one command.
//!
//! A read follows a job that has moved, with the permissions for the queue that the client has named.
//!
//! Up to 0.5.0, progress and tracebacks were stored in the cache, and a read that finds none with the job looks there.
//! While a cluster is at feature level 6, its log cannot have the newer commands, so this node uses the older ones.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use trine_gateway::CallOptions;
use trine_primitives::level;
use trine_protocol::cache::Get;
use trine_protocol::operations::{self, Call, PROGRESS_MS_DEFAULT, PROGRESS_TYPE, ask};
use trine_protocol::queue::{
    EventsRead, JobPlace, JobState, JobValue, JobValueRead, ProgressSaved, QueueReceipt, ReadEvents, ReadJobValue,
    ShowJob, StepChange, StepState, StepsResumed, UpdateSteps,
};
use trine_protocol::{Error, Request, Response};
use trine_runtime::clock;

use super::Router;
use super::moved_jobs::MOVES_MAX;

/// Executes commands for a client whose permissions were checked for its request as a whole.
struct OnBehalf<'a> {
    router: &'a Router,
    options: CallOptions,
}

impl Call for OnBehalf<'_> {
    fn call(&self, request: Request) -> BoxFuture<'_, Result<Response, Error>> {
        let deadline = self.options.deadline + Duration::from_millis(request.wait_ms().into());
        Box::pin(self.router.execute(request, CallOptions { deadline, ..self.options.clone() }))
    }
}

impl Router {
    fn keeps_job_data(&self) -> bool {
        self.node.standing.level() >= level::QUEUE_RULES_V7
    }

    /// Whether [`Router::execute_for_job`] has to execute a request.
    pub(super) fn takes_several_commands(&self, request: &Request) -> bool {
        match request {
            Request::ReadEvents(_) | Request::ReadJobValue(_) => true,
            Request::ResumeSteps(_) | Request::SaveProgress(_) => !self.keeps_job_data(),
            _ => false,
        }
    }

    pub(super) async fn execute_for_job(&self, request: Request, options: CallOptions) -> Result<Response, Error> {
        request.check()?;
        // `OnBehalf` adds the wait of each command to its deadline.
        let wait = Duration::from_millis(request.wait_ms().into());
        let deadline = options.deadline.checked_sub(wait).filter(|left| !left.is_zero()).unwrap_or(options.deadline);
        let node = OnBehalf { router: self, options: CallOptions { session: None, deadline, ..options } };
        match request {
            Request::ReadEvents(read) => node.read_events(read).await.map(Response::ReadEvents),
            Request::ReadJobValue(read) => node.read_value(read).await.map(Response::ReadJobValue),
            Request::ResumeSteps(resume) => {
                let history = ask(&node, UpdateSteps::new(resume.queue, resume.receipt, StepChange::Resume)).await?;
                Ok(Response::ResumeSteps(StepsResumed { history, ..StepsResumed::default() }))
            }
            Request::SaveProgress(save) => {
                let delivery = QueueReceipt { queue: save.queue, receipt: save.receipt };
                // A key does not end with its job.
                let keep_ms = if save.keep_ms == 0 { PROGRESS_MS_DEFAULT } else { save.keep_ms };
                ask(&node, operations::progress_steps(&self.ring, delivery, save.value, keep_ms)).await?;
                Ok(Response::SaveProgress(ProgressSaved::default()))
            }
            other => node.call(other).await,
        }
    }
}

impl OnBehalf<'_> {
    async fn read_events(&self, mut read: ReadEvents) -> Result<EventsRead, Error> {
        let until_us = clock::mono_us() + u64::from(read.wait_ms) * 1_000;
        let has_news = |page: &EventsRead| !page.events.is_empty() || page.missed > 0;
        let mut page = ask(self, read.clone()).await?;
        // A reader has to learn of a death, but first gets the events that only the dead letter still has.
        let mut death = None;
        for _ in 0..MOVES_MAX {
            let Some(JobPlace { queue, id }) = page.moved_to.clone() else { break };
            if page.state == JobState::Dead {
                if has_news(&page) {
                    break;
                }
                death.get_or_insert(page);
            }
            let left_ms = (until_us.saturating_sub(clock::mono_us()) / 1_000) as u32;
            (read.queue, read.id, read.wait_ms) = (queue, id, if death.is_some() { 0 } else { left_ms });
            page = ask(self, read.clone()).await?;
        }
        let Some(mut death) = death else { return Ok(page) };
        if has_news(&page) {
            (death.events, death.missed, death.after) = (page.events, page.missed, page.after);
            death.ended = false;
            death.summary.clear();
        }
        Ok(death)
    }

    async fn read_value(&self, mut read: ReadJobValue) -> Result<JobValueRead, Error> {
        let mut answer = self.read_in_queue(&read).await?;
        if matches!(read.which, JobValue::Step(_)) {
            return Ok(answer);
        }
        let first_place = JobPlace { queue: read.queue.clone(), id: read.id };
        let mut last = answer.clone();
        for _ in 0..MOVES_MAX {
            let Some(JobPlace { queue, id }) = last.moved_to.take() else { break };
            (read.queue, read.id) = (queue, id);
            last = self.read_in_queue(&read).await?;
        }
        answer.value = match (last.value, &read.which) {
            (None, JobValue::Progress) if last.state <= JobState::Dead => {
                self.progress_in_cache(JobPlace { queue: read.queue, id: read.id }, last.earlier).await?
            }
            (None, JobValue::Traceback) if answer.state == JobState::Dead => {
                self.traceback_in_cache(first_place).await?
            }
            (value, _) => value,
        };
        Ok(answer)
    }

    async fn read_in_queue(&self, read: &ReadJobValue) -> Result<JobValueRead, Error> {
        if self.router.keeps_job_data() {
            return ask(self, read.clone()).await;
        }
        let shown = ask(self, ShowJob { as_consumer: true, ..ShowJob::new(&read.queue, read.id) }).await?;
        let mut answer = JobValueRead::new(shown.state);
        if let JobValue::Step(name) = &read.which {
            let step = shown
                .steps()
                .iter()
                .find(|it| (it.kind, &it.name, it.state) == (name.kind, &name.name, StepState::Done));
            answer.value = step.map(|step| step.value.clone().into());
        }
        if let Some(moves) = shown.moves {
            (answer.earlier, answer.moved_to) = (moves.earlier, moves.to);
        }
        Ok(answer)
    }

    async fn progress_in_cache(&self, place: JobPlace, earlier: Vec<JobPlace>) -> Result<Option<Bytes>, Error> {
        for JobPlace { queue, id } in [place].into_iter().chain(earlier) {
            let record = ask(self, Get { key: self.router.ring.record_key(&queue, id) }).await?;
            if record.value.is_some() && record.content_type == PROGRESS_TYPE {
                return Ok(record.value);
            }
        }
        Ok(None)
    }

    async fn traceback_in_cache(&self, JobPlace { queue, id }: JobPlace) -> Result<Option<Bytes>, Error> {
        let key = operations::traceback_key(&self.router.ring, &queue, id);
        let Some(value) = ask(self, Get { key }).await?.value else { return Ok(None) };
        // Several jobs share the key, and the job may have died again since.
        let token = ask(self, ShowJob::new(&queue, id)).await?.message.map_or(0, |message| message.token);
        Ok(value.strip_prefix(format!("{id} {token}\n").as_bytes()).map(Bytes::copy_from_slice))
    }
}

//! Executes a `CallJob`, so that no client has to know the commands that a call takes. Each of those has the
//! permissions of the client, and waits for its turn like one that the client has sent.
//!
//! If both queues are in one group, one entry stores the step and sends the job. Otherwise the step is stored first, and
//! gets a unique key. So if this node dies between the send and noting the job in the step, the next send is a duplicate.

use trine_primitives::level;
use trine_primitives::refusal::invalid;
use trine_protocol::cache::Delete;
use trine_protocol::operations::{self, Call, Queue, ask};
use trine_protocol::phrases::NO_RESULT;
use trine_protocol::placement::{Ring, partition};
use trine_protocol::queue::{
    BeginCall, CallBegun, CallJob, Header, JobPlace, JobState, JobValue, QueueReceipt, ReadJobValue, StepAction,
    StepKind, StepLine, StepName, StepState, TakeStep, Unique,
};
use trine_protocol::{Error, ErrorCode};

/// A caller whose called queue has no room tries again after this time.
pub(super) const FULL_MS: u64 = 5_000;
/// A step that is due later than this is woken by the end of its job.
const POLL_MS_MAX: u64 = 60_000;

pub(super) const UNDER_KEY: &str =
    "a job that blocks a key calls no job with a key, which could wait behind it: leave that key out";

/// Whether a caller has to wait after this error from the queue `to`. Its own queue would wait for the callers in turn.
pub(super) fn waits_for_room(error: &Error, own_queue: &str, to: &str) -> bool {
    let whole = |queue| partition(queue).map_or(queue, |(whole, _)| whole);
    matches!(error.code, ErrorCode::QueueFull | ErrorCode::QueueDraining) && whole(to) != whole(own_queue)
}

/// The node, for one call.
pub(super) struct Calls<'a> {
    pub(super) node: &'a dyn Call,
    pub(super) ring: &'a Ring,
    /// The cluster's feature level.
    pub(super) level: u32,
}

impl Calls<'_> {
    /// Executes a call that has passed its `check`.
    pub(super) async fn call_job(&self, mut call: CallJob) -> Result<StepLine, Error> {
        call.job.headers.retain(|header| header.name != Header::CALLER);
        call.job.headers.push(Header::new(Header::CALLER, format!("{}@{}", call.receipt.id, call.queue)));
        let CallBegun { mut step, blocks_key, is_sent, wait_ms, inherited } = self.begin(&call).await?;
        inherited.pass_to(&mut call.job.enqueue.options, call.has_priority);

        if !is_sent && let (Some(called), StepState::Waiting) = (&step.job, step.state) {
            let is_polled = step.left_ms <= POLL_MS_MAX;
            // A delivery that has not resumed its steps is told of a dead job in another group only by a poll.
            let action = match operations::probe(self.poll(called)).await {
                Err(error) if error.code == ErrorCode::Forbidden && !is_polled => StepAction::Call(called.clone()),
                polled => polled?,
            };
            step = self.take(&call, action).await?;
            if let (true, Some(JobPlace { queue, id }), StepState::Done) = (is_polled, &step.job, step.state) {
                // The result expires if this fails.
                let key = self.ring.record_key(queue, *id);
                let _ = ask(self.node, Delete { key, through: true, ..Delete::default() }).await;
            }
        }
        if !step.unique.is_empty() {
            let Some(place) = self.send(&call, &step, blocks_key).await? else {
                return Ok(StepLine { left_ms: FULL_MS, ..step });
            };
            step =
                self.take(&call, if wait_ms > 0 { StepAction::Sent(place) } else { StepAction::Call(place) }).await?;
        }
        if wait_ms > 0 && step.state == StepState::Waiting { self.wait(&call, step, wait_ms).await } else { Ok(step) }
    }

    async fn begin(&self, call: &CallJob) -> Result<CallBegun, Error> {
        if self.level < level::QUEUE_RULES_V7 {
            let mut taken =
                ask(self.node, TakeStep::new(&call.queue, call.receipt, &call.name, StepAction::Calling)).await?;
            let step = taken.steps.pop().unwrap_or_default();
            return Ok(CallBegun { step, blocks_key: taken.blocks_key, ..CallBegun::default() });
        }
        let with_job = BeginCall::new(call, true);
        if self.ring.check_colocated(&with_job.clone().into()).is_ok() {
            match ask(self.node, with_job).await {
                // The group takes no message now, but the step may have its job already.
                Err(error) if error.code == ErrorCode::QueueFull => {}
                begun => return begun,
            }
        }
        ask(self.node, BeginCall::new(call, false)).await
    }

    async fn take(&self, call: &CallJob, action: StepAction) -> Result<StepLine, Error> {
        let of = QueueReceipt { queue: call.queue.clone(), receipt: call.receipt };
        operations::step(self.node, &of, &call.name, action).await
    }

    /// Sends the job of a step. None if its queue has no room.
    async fn send(&self, call: &CallJob, step: &StepLine, blocks_key: bool) -> Result<Option<JobPlace>, Error> {
        let mut job = (*call.job).clone();
        let options = job.enqueue.options.get_or_insert_default();
        if blocks_key && !options.key.is_empty() {
            return Err(invalid(UNDER_KEY));
        }
        // The unique key covers a job that is unfinished, and the id one that has just ended.
        options.dedup_id.clone_from(&step.unique);
        job.unique = Some(Unique { key: step.unique.clone(), ..Unique::default() });
        match Queue::new(job.enqueue.queue.as_str()).submit(self.node, &job).await {
            Ok(sent) => Ok(Some(JobPlace { queue: sent.queue, id: sent.submitted.id })),
            Err(error) if waits_for_room(&error, &call.queue, &job.enqueue.queue) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Waits for the result of a step that its delivery does not wait for yet. Without a result, it does from then on.
    async fn wait(&self, call: &CallJob, step: StepLine, wait_ms: u32) -> Result<StepLine, Error> {
        let name = StepName { kind: StepKind::Call, name: call.name.clone() };
        let mut read = ReadJobValue::new(&call.queue, call.receipt.id, JobValue::Step(name));
        read.wait_ms = wait_ms;
        // If the read fails, the job is only suspended.
        if let Some(value) = ask(self.node, read).await.ok().and_then(|read| read.value) {
            let value = String::from_utf8_lossy(&value).into_owned();
            return Ok(StepLine { state: StepState::Done, value, left_ms: 0, age_ms: 0, ..step });
        }
        self.take(call, StepAction::Call(step.job.unwrap_or_default())).await
    }

    /// What the step has to note of the job that it has called earlier.
    async fn poll(&self, called: &JobPlace) -> Result<StepAction, Error> {
        let operations::Job { queue, shown, result, .. } =
            operations::await_job(self.node, self.ring, &called.queue, &called.id.into(), &|| 0).await?;
        let moved = shown.moves.and_then(|moves| moves.to).filter(|_| shown.state == JobState::Removed);
        let why = || format!("job {} of queue '{}' {NO_RESULT}{}", called.id, called.queue, shown.summary);
        Ok(match (result, moved) {
            (Some(result), _) => StepAction::Called(String::from_utf8_lossy(&result).into()),
            (None, Some(moved_to)) => StepAction::Call(moved_to),
            (None, None) if shown.state == JobState::Dead => StepAction::CallFailed(why()),
            (None, None) if shown.state.has_ended() => StepAction::CallLost(why()),
            (None, None) => StepAction::Call(JobPlace { queue, id: shown.id }),
        })
    }
}

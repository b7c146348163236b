//! The entry that stores a call and sends its job.

use trine_primitives::ids::{At, Index};
use trine_protocol::Error;
use trine_protocol::limits::CALL_WAIT_MS_MAX;
use trine_protocol::queue::{
    BeginCall, CallBegun, Flow, Inherited, JobPlace, LimitBy, StepAction, StepLine, Submit, TakeStep, Unique,
};

use super::Handle;
use crate::jobs::keys::LimitKey;
use crate::lifecycle::Engine;
use crate::request::Progress;

/// How long a call waits for its result if no other job waits for the worker.
const IDLE_WAIT_MS: usize = 100;
/// A call waits another millisecond for so many steps of its job, which is several times what their replay would take.
const STEPS_PER_WAIT_MS: usize = 5;
/// No result would come within a shorter wait.
const WAIT_MS_MIN: usize = 10;

impl Handle for BeginCall {
    fn handle(&self, engine: &mut Engine, at: At, from: Progress) -> Result<CallBegun, Error> {
        self.check()?;
        let id = self.receipt.id;
        let take = |engine: &mut Engine, action| {
            let mut taken = TakeStep::new(&self.queue, self.receipt, &self.name, action).handle(engine, at, from)?;
            Ok::<_, Error>((taken.steps.pop().expect("the step was taken"), taken.blocks_key))
        };
        let steps_before = engine.jobs.steps.count_of(id);
        let (step, blocks_key) = take(engine, StepAction::Calling)?;
        let is_new = engine.jobs.steps.count_of(id) > steps_before;
        let mut begun = CallBegun { step, blocks_key, is_sent: false, ..CallBegun::default() };
        if begun.step.unique.is_empty() {
            return Ok(begun);
        }
        let store = &engine.store;
        let priority = store.attributes.get(&id).map_or(0, |attributes| attributes.priority);
        begun.inherited = Inherited { tenant: store.tenant_of(id).to_owned(), priority };
        if self.may_wait {
            begun.wait_ms = wait_ms(engine, id);
        }

        // The node sends a job that is not sent here, and so gets the refusal that its client has to see.
        let may_send = |job: &&Submit| !blocks_key || job.enqueue.options.as_ref().is_none_or(|it| it.key.is_empty());
        let job = self.job.as_deref().filter(may_send).map(|job| {
            let mut job = with_key(job, &begun.step, is_new);
            begun.inherited.pass_to(&mut job.enqueue.options, self.has_priority);
            job
        });
        let Some(sent) = job.and_then(|job| job.handle(engine, at, from).ok()) else {
            engine.jobs.steps.note_target(self);
            return Ok(begun);
        };
        let queue = self.job.as_ref().map(|job| job.enqueue.queue.clone()).unwrap_or_default();
        let place = JobPlace { queue, id: sent.id };
        let action = if begun.wait_ms > 0 { StepAction::Sent(place) } else { StepAction::Call(place) };
        Ok(CallBegun { step: take(engine, action)?.0, is_sent: true, ..begun })
    }
}

fn with_key(job: &Submit, step: &StepLine, is_new: bool) -> Submit {
    let mut job = job.clone();
    job.unique = Some(Unique { key: step.unique.clone(), ..Unique::default() });
    // An earlier attempt may have sent a job that has ended since, and so no longer holds the key.
    if !is_new {
        job.enqueue.options.get_or_insert_default().dedup_id.clone_from(&step.unique);
    }
    job
}

/// How long the worker of a job should wait for the result of a call before it suspends the job.
fn wait_ms(Engine { store, jobs, .. }: &Engine, id: Index) -> u32 {
    let queue = store.queue_of(id);
    // A pause, a rate or a hold acts on a delivery, which a job that stays with its worker would not need.
    let is_held =
        |by| LimitKey::of_message(store, queue, id, by).is_some_and(|key| jobs.rate_limiter.closed(&key).is_some());
    let is_limited = queue.flow() == Flow::Paused
        || queue.limits().limit_deliveries()
        || [LimitBy::Queue, LimitBy::Key, LimitBy::Tenant].into_iter().any(is_held);
    let for_idle_worker = if queue.ready.len() == 0 { IDLE_WAIT_MS } else { 0 };
    let wait_ms = for_idle_worker + jobs.steps.count_of(id) / STEPS_PER_WAIT_MS;
    if is_limited || wait_ms < WAIT_MS_MIN { 0 } else { (wait_ms as u32).min(CALL_WAIT_MS_MAX) }
}

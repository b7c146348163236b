//! Orders with steps, which call jobs in their own group and in another one, while operators interfere.
//!
//! ```text
//!   fenced sends --> orders --calls--> near, far        each keeps its dead jobs, or sends them
//!        signals -->                                    to a dead-letter queue in either group
//! ```
//!
//! `worker` takes the steps, and [`runners`](super::runners) poll the calls and do the moves. Operators retry, move,
//! cancel and purge both the callers and the called jobs. The audit then has to bring every order to its end, without
//! waking any by force.
//!
//! # Caveats
//! - It begins once both groups have feature level 5, and has no workers of an older version.

mod worker;

use trine_primitives::ids::GroupId;
use trine_primitives::random::Random;
use trine_protocol::lock::Fence;
use trine_protocol::queue::{
    Amend, BackOff, CancelJob, ChangeMessages, Dequeue, Enqueue, JobState, MessageState, Purge, Redrive, RedriveNoted,
    RetryPace, RunJob, Setting, ShowQueue, Signal, StartMove, StartMoveBySource, Submit, SubmitFenced, Unique,
    WhichJob,
};
use trine_protocol::{Request, Response};
use trine_queue::{Instants, State};

use super::{Drawn, transfers};
use crate::checker::jobs::{JobsChecker, WorkflowsChecker, usable};
use crate::checker::{Operation, Verdict};
use worker::{REASON, Run};

pub(crate) const ORDERS: &str = "flow-orders";
/// The queues of called jobs. The step that calls one has its name.
pub(crate) const CALLED: [&str; 2] = ["flow-near", "flow-far"];
const DEAD_LETTER_QUEUES: [&str; 2] = ["flow-dead-near", "flow-dead-far"];
const SERVED: [&str; 3] = [ORDERS, CALLED[0], CALLED[1]];
pub(crate) const QUEUES: [&str; 5] = [DEAD_LETTER_QUEUES[0], DEAD_LETTER_QUEUES[1], CALLED[0], CALLED[1], ORDERS];
/// The resource whose fence guards the sends of orders.
pub(crate) const OUTBOX: &str = "flow-outbox";
pub(super) const FENCE_TOKEN_MAX: u64 = 3;
/// The signal for which orders wait without a timeout.
pub(crate) const PAID: &str = "paid";
/// The signal whose wait may time out.
const APPROVED: &str = "approved";
/// Senders stop at so many unfinished orders, or jobs of any kind.
const ORDERS_MAX: usize = 7;
const JOBS_MAX: usize = 50;
const STALL_US_MAX: u64 = 2_000_000;
const AUDIT_VISIBILITY_MS: u32 = 4_000;

pub(crate) fn group_of(queue: &str) -> u32 {
    queue.ends_with("far").into()
}

/// Whether a request is for one of these queues.
pub(crate) fn is_named(request: &Request) -> bool {
    queue_of(request).is_some_and(|queue| QUEUES.contains(&queue))
}

fn queue_of(request: &Request) -> Option<&str> {
    Some(match request {
        Request::Submit(it) => &it.enqueue.queue,
        Request::SubmitFenced(it) => &it.job.enqueue.queue,
        Request::TakeStep(it) => &it.queue,
        Request::UpdateSteps(it) => &it.queue,
        Request::RedriveNoted(it) => &it.redrive.queue,
        other => transfers::name_in(other)?,
    })
}

fn routed(request: Request) -> Drawn {
    (GroupId(group_of(queue_of(&request).expect("it is for a queue"))), request)
}

fn state_of<'a>(seen: &'a JobsChecker, queue: &str) -> &'a State {
    seen.state(GroupId(group_of(queue)))
}

/// The senders, workers and operators of these queues.
#[derive(Debug, Default)]
pub(crate) struct Shop {
    /// How many of [`QUEUES`] are known to be declared.
    declared: usize,
    runs: Vec<Run>,
    /// Makes the bodies of orders and the values of signals unique.
    values: u64,
}

impl Shop {
    /// Draws a client's next request. None while the cluster lacks the feature level.
    pub(super) fn next(
        &mut self,
        random: &mut Random,
        now_us: u64,
        client: usize,
        seen: &JobsChecker,
    ) -> Option<Drawn> {
        let model = seen.workflows.as_ref()?;
        if let Some(request) = self.declare(random, seen) {
            return Some(routed(request));
        }
        let is_ready = |run: &Run| run.sent.is_none() && run.resumes_us <= now_us;
        if let Some(position) = self.runs.iter().position(is_ready) {
            match random.below(100) {
                0..2 => drop(self.runs.remove(position)),
                2..4 => self.runs[position].resumes_us = now_us + random.below(STALL_US_MAX),
                4..80 => return Some(routed(self.runs[position].send(random, (client, now_us), false))),
                _ => {}
            }
        }
        self.values += 1;
        let has_room = model.orders().count() < ORDERS_MAX && model.jobs().count() < JOBS_MAX;
        let visibility_ms = random.between(300, 2_000) as u32;
        let request = match random.below(100) {
            0..15 if has_room => self.send_order(random),
            0..50 => receive(random, seen, visibility_ms)?,
            50..60 => self.signal(random, model)?,
            _ => operate(random, seen, model)?,
        };
        Some(routed(request))
    }

    /// The audit's next request, by workers that do not fail. None once all orders and their calls have ended.
    pub(super) fn finish(
        &mut self,
        random: &mut Random,
        now_us: u64,
        client: usize,
        seen: &JobsChecker,
    ) -> Option<Drawn> {
        let model = seen.workflows.as_ref()?;
        if let Some(run) = self.runs.iter_mut().find(|run| run.sent.is_none()) {
            return Some(routed(run.send(random, (client, now_us), true)));
        }
        let request = receive(random, seen, AUDIT_VISIBILITY_MS).or_else(|| help_order(random, seen, model));
        // Any question keeps the audit's task alive.
        let is_open = || model.orders().next().is_some() || seen.has_due_work();
        request.or_else(|| is_open().then(|| ShowQueue { queue: ORDERS.into() }.into())).map(routed)
    }

    /// Learns from the verdict of any operation.
    pub(crate) fn ended(&mut self, operation: &Operation, verdict: &Verdict) {
        if let (Request::Dequeue(dequeue), Verdict::Answered(Response::Dequeue(got))) = (&operation.request, verdict)
            && is_named(&operation.request)
        {
            self.runs.extend(got.deliveries.iter().map(|delivery| Run::new(&dequeue.queue, delivery)));
        }
        self.runs.retain_mut(|run| !run.has_sent(operation) || run.goes_on_after(verdict));
    }

    fn declare(&mut self, random: &mut Random, seen: &JobsChecker) -> Option<Request> {
        let is_declared = |queue: &str| state_of(seen, queue).show(Instants::default(), queue).line.declared;
        while is_declared(QUEUES.get(self.declared)?) {
            self.declared += 1;
        }
        let queue = QUEUES[self.declared];
        // A full queue refuses a fenced send after its token has passed.
        let mut settings = vec![Setting::MessagesMax(if queue == ORDERS { ORDERS_MAX as u64 - 1 } else { 0 })];
        if SERVED.contains(&queue) {
            settings.extend([
                Setting::MaxDeliveries(random.between(1, 3) as u32),
                Setting::BackOff(BackOff::Fixed { ms: 50 }),
                Setting::DeadTo(super::one_of(random, &["", DEAD_LETTER_QUEUES[0], DEAD_LETTER_QUEUES[1]])),
            ]);
        }
        Some(Amend::new(queue, settings).into())
    }

    /// The body of an order is its unique key, and says which steps it has.
    fn send_order(&self, random: &mut Random) -> Request {
        let key = format!("order{} {}", self.values, worker::draw_steps(random));
        let enqueue = Enqueue { queue: ORDERS.into(), body: key.clone().into(), ..Enqueue::default() };
        let job = Submit { unique: Some(Unique { key, ..Unique::default() }), ..Submit::new(enqueue) };
        let token = if random.chance(700) { FENCE_TOKEN_MAX } else { random.between(1, FENCE_TOKEN_MAX) };
        SubmitFenced::new(job, Fence { resource: OUTBOX.into(), token }).into()
    }

    fn signal(&self, random: &mut Random, model: &WorkflowsChecker) -> Option<Request> {
        let (id, order) = pick(random, model.orders())?;
        let job = if random.chance(500) { WhichJob::Id(id) } else { WhichJob::Unique(order.body.clone()) };
        Some(Signal::new(order.queue, job, *random.pick(&[PAID, APPROVED]), self.values.to_string()).into())
    }
}

fn pick<T>(random: &mut Random, candidates: impl Iterator<Item = T>) -> Option<T> {
    let mut candidates = Vec::from_iter(candidates);
    (!candidates.is_empty()).then(|| candidates.swap_remove(random.below(candidates.len() as u64) as usize))
}

fn receive(random: &mut Random, seen: &JobsChecker, visibility_ms: u32) -> Option<Request> {
    let queue = pick(random, SERVED.into_iter().filter(|queue| state_of(seen, queue).deliverable(queue) > 0))?;
    Some(Dequeue { queue: queue.into(), visibility_ms, count_max: 2, ..Dequeue::default() }.into())
}

fn move_dead_letters(queue: &str, source: &str, to: &str) -> Request {
    StartMoveBySource::new(StartMove { queue: queue.into(), to: to.into(), per_second: 0 }, source, None).into()
}

/// An operator's request about some job, or about all that are like it.
fn operate(random: &mut Random, seen: &JobsChecker, model: &WorkflowsChecker) -> Option<Request> {
    let (id, job) = pick(random, model.jobs())?;
    let queue = job.queue.to_owned();
    let is_dead_letter = DEAD_LETTER_QUEUES.contains(&job.queue);
    let redrive = Redrive { queue: queue.clone(), ..Redrive::default() };
    let all_jobs = || Vec::from_iter(usable(state_of(seen, job.queue), job.queue).into_values());
    Some(match random.below(200) {
        0..4 => CancelJob { queue, job: id.into() }.into(),
        4..7 => RunJob { queue, job: id.into() }.into(),
        7..8 => Purge { queue, state: (!is_dead_letter).then_some(MessageState::Dead) }.into(),
        8..10 => {
            let some_jobs = all_jobs().into_iter().filter(|_| random.chance(300)).collect();
            ChangeMessages::new(queue, some_jobs, None).into()
        }
        10..20 if is_dead_letter => StartMove { queue, to: String::new(), per_second: 0 }.into(),
        20..50 if is_dead_letter && job.is_order() => move_dead_letters(&queue, ORDERS, ""),
        20..28 if is_dead_letter => {
            move_dead_letters(&queue, random.pick::<&str>(&CALLED), random.pick::<&str>(&CALLED))
        }
        _ if is_dead_letter => return None,
        40..70 if job.is_order() && job.state == JobState::Dead => redrive.into(),
        10..18 => redrive.into(),
        18..24 => RedriveNoted { redrive, note: REASON.into() }.into(),
        24..32 => ChangeMessages::new(queue, all_jobs(), Some(RetryPace::default())).into(),
        32..38 if !job.is_order() => {
            let to = CALLED[usize::from(job.queue == CALLED[0])];
            StartMove { queue, to: to.into(), per_second: 0 }.into()
        }
        _ => return None,
    })
}

/// What some order needs of an operator: a retry, or its payment.
fn help_order(random: &mut Random, seen: &JobsChecker, model: &WorkflowsChecker) -> Option<Request> {
    let (id, order) = pick(random, model.orders())?;
    if order.queue != ORDERS {
        let profile = state_of(seen, order.queue).show(Instants::default(), order.queue).profile.unwrap_or_default();
        return profile.running().is_none().then(|| move_dead_letters(order.queue, ORDERS, ORDERS));
    }
    if order.state == JobState::Dead {
        return Some(Redrive { queue: ORDERS.into(), ..Redrive::default() }.into());
    }
    (!model.has_outcome(&order.body, PAID)).then(|| Signal::new(ORDERS, id.into(), PAID, "0").into())
}

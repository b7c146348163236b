//! Orders with steps, which call jobs in their own group and in another one, while operators interfere.
//!
//! ```text
//!   fenced sends --> orders --calls--> near, far        each keeps its dead jobs, or sends them
//!        signals -->       --maps--> items              to a dead-letter queue in either group
//! ```
//!
//! `worker` takes the steps, and [`runners`](super::runners) poll the calls and do the moves. Operators retry, move,
//! cancel and purge both the callers and the called jobs. The audit then has to bring every order to its end, without
//! waking any by force.
//!
//! # Caveats
//! - It begins once both groups have feature level 5. From level 7, most workers use the commands of that level.

mod branch;
mod reading;
mod worker;

use std::collections::BTreeMap;

use trine_primitives::ids::GroupId;
use trine_primitives::random::Random;
use trine_protocol::lock::Fence;
use trine_protocol::queue::{
    Amend, BackOff, CancelJob, ChangeMessages, Delivery, Dequeue, Enqueue, JobState, MessageState, Purge, Redrive,
    RedriveNoted, RetryPace, RunJob, Setting, ShowChildren, ShowQueue, Signal, StartMove, StartMoveBySource, Submit,
    SubmitFenced, Unique, WhichJob,
};
use trine_protocol::{Request, Response};
use trine_queue::{Instants, State};

use super::{Drawn, job_data, transfers};
use crate::checker::jobs::{JobsChecker, WorkflowsChecker, usable};
use crate::checker::{Operation, Verdict};
use reading::Reading;
use worker::{REASON, Run};

pub(crate) const ORDERS: &str = "flow-orders";
/// The queues of called jobs. The step that calls one has its name.
pub(crate) const CALLED: [&str; 2] = ["flow-near", "flow-far"];
const DEAD_LETTER_QUEUES: [&str; 2] = ["flow-dead-near", "flow-dead-far"];
/// The queue of the items of maps, and the name of that step.
pub(crate) const ITEMS: &str = "map-far";
/// With more, the outcomes would not stay in memory, where the checker reads them.
pub(crate) const MAP_ITEMS: u32 = 2;
/// Gets the ends of orders, from feature level 7.
pub(crate) const ENDS: &str = "flow-ends-far";
const SERVED: [&str; 4] = [ORDERS, CALLED[0], CALLED[1], ITEMS];
pub(crate) const QUEUES: [&str; 6] =
    [DEAD_LETTER_QUEUES[0], DEAD_LETTER_QUEUES[1], CALLED[0], CALLED[1], ITEMS, ORDERS];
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

/// Whether the jobs of an order go on when it is cancelled. That is so for a fifth of those from feature level 7.
pub(crate) fn is_detached(order: &str) -> bool {
    order.split(' ').next().is_some_and(|name| name.ends_with('d'))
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
        Request::ResumeSteps(it) => &it.queue,
        Request::BeginCall(it) => &it.queue,
        Request::OpenMap(it) => &it.queue,
        Request::FinishItems(it) => &it.queue,
        Request::ShowChildren(it) => &it.queue,
        Request::EnqueueBatch(it) => &it.queue,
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
    /// The steps that the workers have kept, by the id of the order.
    readings: BTreeMap<u64, Reading>,
    /// Makes the bodies of orders unique.
    values: u64,
    /// See [`JobsChecker::keeps_job_data`].
    has_level_7: bool,
    /// See [`Swarm::large_values`](crate::Swarm::large_values).
    has_large_values: bool,
}

impl Shop {
    pub(super) fn new(has_large_values: bool) -> Self {
        Self { has_large_values, ..Self::default() }
    }

    /// Draws a client's next request. None while the cluster lacks the feature level.
    pub(super) fn next(
        &mut self,
        random: &mut Random,
        now_us: u64,
        client: usize,
        seen: &JobsChecker,
    ) -> Option<Drawn> {
        let model = seen.workflows.as_ref()?;
        self.has_level_7 = seen.keeps_job_data();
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
            50..52 if self.has_level_7 => Amend::new(ORDERS, vec![Setting::EventsTo(ENDS.into())]).into(),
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
            for delivery in &got.deliveries {
                self.runs.push(Run::new(&dequeue.queue, delivery, self.reading_for(delivery), self.has_large_values));
            }
        }
        self.runs.retain_mut(|run| !run.has_sent(operation) || run.goes_on_after(verdict, &mut self.readings));
    }

    /// How a delivery reads its steps. None for a worker of an older version, which could not read large ones.
    fn reading_for(&self, delivery: &Delivery) -> Option<Reading> {
        match delivery.token % 8 {
            _ if !self.has_level_7 => None,
            0 if !self.has_large_values && !String::from_utf8_lossy(&delivery.body).contains(ITEMS) => None,
            0..3 => Some(Reading::default()),
            _ => Some(self.readings.get(&delivery.id).map(Reading::again).unwrap_or_default()),
        }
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
        let detached = if self.has_level_7 && self.values.is_multiple_of(5) { "d" } else { "" };
        let key = format!("order{}{detached} {}", self.values, worker::draw_steps(random, self.has_level_7));
        let enqueue = Enqueue { queue: ORDERS.into(), body: key.clone().into(), ..Enqueue::default() };
        let job = Submit { unique: Some(Unique { key, ..Unique::default() }), ..Submit::new(enqueue) };
        let token = if random.chance(700) { FENCE_TOKEN_MAX } else { random.between(1, FENCE_TOKEN_MAX) };
        SubmitFenced::new(job, Fence { resource: OUTBOX.into(), token }).into()
    }

    fn signal(&self, random: &mut Random, model: &WorkflowsChecker) -> Option<Request> {
        let (id, order) = pick(random, model.orders())?;
        let job = if random.chance(500) { WhichJob::Id(id) } else { WhichJob::Unique(order.body.clone()) };
        let value = job_data::step_value(random, self.has_large_values && self.has_level_7);
        Some(Signal::new(order.queue, job, *random.pick(&[PAID, APPROVED]), value).into())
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
        70..76 if job.is_order() => CancelJob { queue, job: id.into() }.into(),
        76..80 if seen.keeps_job_data() => {
            let mut show = ShowChildren::new(queue, vec![id]);
            (show.lists, show.counts) = (true, true);
            show.into()
        }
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
        32..38 if !job.is_order() && job.queue != ITEMS => {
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

//! One delivery in a worker, a request at a time. Each step of an order is a parallel branch of its own.

use std::collections::BTreeMap;

use trine_primitives::random::Random;
use trine_protocol::queue::{
    Ack, AckWhich, BeginCall, CallBegun, CallJob, Delivery, Enqueue, EnqueueBatch, EnqueueOptions, FinishItems,
    JobPlace, JobValue, MapJobs, MapOpened, Member, Nack, OpenMap, ReadJobValue, Receipt, Snooze, StepAction,
    StepChange, StepEntry, StepFailure, StepKind, StepName, StepState, Submit, TakeStep, Unique, UpdateSteps,
};
use trine_protocol::{Request, Response};

use super::branch::Branch;
use super::reading::Reading;
use super::{APPROVED, CALLED, ITEMS, MAP_ITEMS, ORDERS, PAID, group_of, is_detached, pick};
use crate::checker::{Operation, Verdict};
use crate::workload::FAR_MS;
use crate::workload::job_data::{self, Writer};

/// Why every job fails.
pub(super) const REASON: &str = "refused";
const FUNCTION: &str = "ship";
const STEPS: [(&str, StepKind); 7] = [
    (ITEMS, StepKind::Call),
    (CALLED[0], StepKind::Call),
    (CALLED[1], StepKind::Call),
    (FUNCTION, StepKind::Run),
    ("nap", StepKind::Sleep),
    (PAID, StepKind::Wait),
    (APPROVED, StepKind::Wait),
];

/// The names of the steps of a new order.
pub(super) fn draw_steps(random: &mut Random, may_map: bool) -> String {
    let per_mille = |kind| if matches!(kind, StepKind::Call | StepKind::Run) { 700 } else { 300 };
    let steps = STEPS.into_iter().filter(|(name, kind)| (may_map || *name != ITEMS) && random.chance(per_mille(*kind)));
    Vec::from_iter(steps.map(|(name, _)| name)).join(" ")
}

#[derive(Debug)]
pub(super) struct Run {
    queue: String,
    receipt: Receipt,
    body: String,
    /// By the name of their step. None until the history is read.
    branches: Option<BTreeMap<String, Branch>>,
    /// None for a worker that uses no command of feature level 7.
    reading: Option<Reading>,
    writer: Writer,
    has_large_values: bool,
    /// The client that has sent its request and when, and that request.
    pub(super) sent: Option<((usize, u64), Request)>,
    /// It stalls until then.
    pub(super) resumes_us: u64,
}

impl Run {
    pub(super) fn new(queue: &str, delivery: &Delivery, reading: Option<Reading>, has_large_values: bool) -> Self {
        Self {
            queue: queue.to_owned(),
            receipt: delivery.receipt(),
            body: String::from_utf8_lossy(&delivery.body).into_owned(),
            branches: None,
            has_large_values: has_large_values && reading.is_some(),
            reading,
            writer: Writer::default(),
            sent: None,
            resumes_us: 0,
        }
    }

    /// Its next request. In the audit nothing fails, and an order only finishes the steps that it has begun.
    pub(super) fn send(&mut self, random: &mut Random, by: (usize, u64), is_audit: bool) -> Request {
        let writes = self.reading.is_some() && !is_audit && (!self.writer.is_flushed() || random.chance(200));
        let request = match random.below(100) {
            _ if writes => self.writer.next(random, &self.queue, self.receipt, self.emitting_step()),
            _ if self.queue == ORDERS => self.continue_order(random, is_audit),
            0..55 if !is_audit => self.nack(random.chance(700)),
            55..60 => self.ack(),
            _ if self.queue == ITEMS => {
                FinishItems::new(ITEMS, [(self.receipt, random.below(1_000).to_string())]).into()
            }
            _ => self.update(StepChange::Finish(job_data::step_value(random, self.has_large_values))),
        };
        self.sent = Some((by, request.clone()));
        request
    }

    pub(super) fn has_sent(&self, operation: &Operation) -> bool {
        let by = (operation.client, operation.sent_us);
        self.sent.as_ref().is_some_and(|sent| sent.0 == by && sent.1 == operation.request)
    }

    /// The part of the job that its next events belong to.
    fn emitting_step(&self) -> &'static str {
        match self.branches.as_ref().map(|branches| branches.get(FUNCTION)) {
            None => "",
            Some(Some(Branch::New | Branch::Begun)) => FUNCTION,
            Some(_) => "after ship",
        }
    }

    fn continue_order(&self, random: &mut Random, is_audit: bool) -> Request {
        let Some(branches) = &self.branches else {
            let in_pages = self.reading.as_ref().map(|reading| reading.request(self.receipt).into());
            return in_pages.unwrap_or_else(|| self.update(StepChange::Resume));
        };
        if !is_audit && random.chance(60) {
            return self.nack(random.chance(700));
        }
        let steps = STEPS.into_iter().filter_map(|(name, kind)| Some((name, kind, branches.get(name)?)));
        let requests = steps.filter_map(|(name, kind, branch)| {
            self.continue_branch(random, StepName { kind, name: name.to_owned() }, branch, is_audit)
        });
        let requests = Vec::from_iter(requests);
        let has = |wanted: Branch| branches.values().any(|branch| *branch == wanted);
        match pick(random, requests.into_iter()) {
            Some(request) => request,
            // As a task does that raises its error again after the compensation.
            None if has(Branch::Compensated) && !is_audit && random.chance(400) => self.nack(true),
            None if has(Branch::Retries) => self.nack(false),
            // Only the cluster can end this snooze within the run.
            None if has(Branch::Waits) => {
                Snooze { queue: self.queue.clone(), receipt: self.receipt, delay_ms: FAR_MS, hold: false }.into()
            }
            None => self.ack(),
        }
    }

    fn continue_branch(&self, random: &mut Random, step: StepName, branch: &Branch, is_audit: bool) -> Option<Request> {
        let mut strikes = |per_mille| !is_audit && random.chance(per_mille);
        let action = match (branch, step.kind) {
            (Branch::Waits, _) if strikes(20) => return Some(self.update(StepChange::Ignore(vec![step]))),
            (Branch::Waits, StepKind::Wait) if strikes(20) => {
                return Some(self.update(StepChange::Abandon(vec![step])));
            }
            (Branch::Waits | Branch::Retries | Branch::Compensated | Branch::Ended, _) => return None,
            (Branch::New, _) if is_audit => return None,
            (Branch::Failed, _) if strikes(250) => return Some(self.nack(true)),
            (Branch::Failed, _) => return Some(self.update(StepChange::Handle(step))),
            (Branch::Unsent { key, .. }, _) if step.name == ITEMS => {
                let mut open = OpenMap::new(ITEMS, key, MAP_ITEMS);
                (open.at_once, open.is_detached) = (random.below(2) as u32, is_detached(&self.body));
                return Some(open.into());
            }
            (Branch::Opened { id, next: MAP_ITEMS.. }, _) => {
                StepAction::Call(JobPlace { queue: ITEMS.into(), id: *id })
            }
            (Branch::Opened { id, next }, _) => {
                return Some(
                    self.items(*id, *next..=random.between((*next).into(), (MAP_ITEMS - 1).into()) as u32).into(),
                );
            }
            (Branch::Unsent { key, .. }, _) => return Some(self.called_job_with_key(&step.name, key).into()),
            (Branch::Unnoted { job, .. }, _) => StepAction::Sent(job.clone()),
            (Branch::Noted { wait_ms, .. }, _) if !is_audit => {
                let mut read = ReadJobValue::new(&self.queue, self.receipt.id, JobValue::Step(step));
                read.wait_ms = *wait_ms;
                return Some(read.into());
            }
            (Branch::Noted { job, .. } | Branch::Sent(job), _) => StepAction::Call(job.clone()),
            (_, StepKind::Call) if step.name == ITEMS => {
                return Some(
                    BeginCall::of_map(&MapJobs::new(&self.queue, self.receipt, ITEMS, ITEMS, MAP_ITEMS)).into(),
                );
            }
            (_, StepKind::Call) if self.reading.is_some() => return Some(self.begin_call(random, &step.name).into()),
            (_, StepKind::Call) => StepAction::Calling,
            (_, StepKind::Run) if strikes(650) => {
                let mut failure = StepFailure::new(step.name, self.receipt.token.to_string());
                failure.attempts_max = random.below(3) as u32;
                return Some(self.update(StepChange::Fail(failure)));
            }
            (_, StepKind::Run) => StepAction::Run(job_data::step_value(random, self.has_large_values)),
            (_, StepKind::Sleep) => StepAction::Sleep(random.below(800)),
            (_, StepKind::Wait) => StepAction::Wait(if step.name == PAID { FAR_MS } else { random.below(1_500) }),
        };
        Some(TakeStep::new(&self.queue, self.receipt, step.name, action).into())
    }

    /// Takes the verdict of its request. Returns false if the delivery is over. `readings` gets the steps that it reads.
    pub(super) fn goes_on_after(&mut self, verdict: &Verdict, readings: &mut BTreeMap<u64, Reading>) -> bool {
        let (_, request) = self.sent.take().expect("it has sent a request");
        // Any other request is repeated. After this one the branch would go on waiting, for a step that may no longer wake it.
        let stops_waiting = matches!(
            &request,
            Request::UpdateSteps(UpdateSteps { change: StepChange::Ignore(_) | StepChange::Abandon(_), .. })
        );
        let Verdict::Answered(response) = verdict else { return *verdict == Verdict::Unknown && !stops_waiting };
        match (request, response) {
            (Request::EmitEvents(_), _) => self.writer.confirm(),
            (Request::SaveProgress(_) | Request::ReportAttempts(_), _) => {}
            (Request::UpdateSteps(UpdateSteps { change: StepChange::Resume, .. }), Response::UpdateSteps(history)) => {
                self.begin_branches(&history.steps);
            }
            (Request::ResumeSteps(_), Response::ResumeSteps(page)) => {
                let reading = self.reading.as_mut().expect("it has asked for a page");
                if reading.add(page) {
                    readings.insert(self.receipt.id, reading.clone());
                    self.begin_branches(readings[&self.receipt.id].steps.values());
                }
            }
            (request, response) => {
                let Some((name, branch)) = self.branch_after(request, response) else { return false };
                self.branches.get_or_insert_default().insert(name, branch);
            }
        }
        true
    }

    fn begin_branches<'a>(&mut self, stored: impl IntoIterator<Item = &'a StepEntry>) {
        let stored = BTreeMap::from_iter(stored.into_iter().map(|entry| (&*entry.step.name, Branch::of(entry))));
        let branch = |name: &str| (name.to_owned(), stored.get(name).cloned().unwrap_or(Branch::New));
        self.branches = Some(self.body.split_whitespace().skip(1).map(branch).collect());
    }

    /// The branch that a request belongs to, and how far it is with this answer. None if the delivery is over.
    fn branch_after(&self, request: Request, response: &Response) -> Option<(String, Branch)> {
        let before = |name: &str| self.branches.as_ref()?.get(name).cloned();
        Some(match (request, response) {
            (Request::UpdateSteps(update), Response::UpdateSteps(history)) => match update.change {
                StepChange::Fail(failure) => match Branch::of(&history.steps[0]) {
                    Branch::Begun => (failure.name, Branch::Retries),
                    other => (failure.name, other),
                },
                StepChange::Handle(step) => match Branch::of(&history.steps[0]) {
                    Branch::Failed => (step.name, Branch::Waits),
                    other => (step.name, other),
                },
                StepChange::Ignore(steps) | StepChange::Abandon(steps) => (steps[0].name.clone(), Branch::Ended),
                _ => return None,
            },
            (Request::TakeStep(take), Response::TakeStep(taken)) => {
                let step = taken.steps[0].clone();
                let branch = match before(&take.name)? {
                    _ if take.action == StepAction::Calling => {
                        Branch::of_call(&CallBegun { step, ..CallBegun::default() })
                    }
                    Branch::Unnoted { job, wait_ms } if step.state == StepState::Waiting => {
                        Branch::Noted { job, wait_ms }
                    }
                    _ => Branch::of_taken(&step),
                };
                (take.name, branch)
            }
            (Request::BeginCall(call), Response::BeginCall(begun)) => (call.name, Branch::of_call(begun)),
            (Request::OpenMap(_), Response::OpenMap(MapOpened { id, next, .. })) => {
                (ITEMS.to_owned(), Branch::Opened { id: *id, next: *next })
            }
            (Request::EnqueueBatch(batch), Response::EnqueueBatch(sent)) if sent.refused.is_empty() => {
                let Branch::Opened { id, next } = before(ITEMS)? else { return None };
                (ITEMS.to_owned(), Branch::Opened { id, next: next + batch.messages.len() as u32 })
            }
            (Request::Submit(submit), Response::Submit(sent)) => {
                let name = submit.enqueue.queue;
                let job = JobPlace { queue: name.clone(), id: sent.id };
                match before(&name)? {
                    Branch::Unsent { wait_ms: wait_ms @ 1.., .. } => (name, Branch::Unnoted { job, wait_ms }),
                    _ => (name, Branch::Sent(job)),
                }
            }
            (Request::ReadJobValue(ReadJobValue { which: JobValue::Step(step), .. }), Response::ReadJobValue(read)) => {
                match before(&step.name)? {
                    Branch::Noted { job, .. } if read.value.is_none() => (step.name, Branch::Sent(job)),
                    _ => (step.name, Branch::Ended),
                }
            }
            _ => return None,
        })
    }

    fn begin_call(&self, random: &mut Random, queue: &str) -> BeginCall {
        let mut call = CallJob::new(&self.queue, self.receipt, queue, self.called_job(queue));
        call.may_wait = random.chance(600);
        // An entry also sends no job that its queue refuses.
        let has_job = group_of(queue) == group_of(&self.queue) && random.chance(850);
        BeginCall::new(&call, has_job)
    }

    /// Its body is `ORDER/STEP`.
    fn called_job(&self, queue: &str) -> Submit {
        let body = format!("{}/{queue}", self.body).into();
        let job = Submit::new(Enqueue { queue: queue.to_owned(), body, ..Enqueue::default() });
        if is_detached(&self.body) { job.detached() } else { job }
    }

    /// Their bodies are `ORDER/STEP/PLACE`.
    fn items(&self, map: u64, places: std::ops::RangeInclusive<u32>) -> EnqueueBatch {
        let item = |place| {
            let member = Some(Member { queue: ITEMS.into(), id: map, place });
            Submit { member, ..self.called_job(&format!("{ITEMS}/{place}")) }.into()
        };
        EnqueueBatch::new(ITEMS, places.map(item))
    }

    fn called_job_with_key(&self, queue: &str, key: &str) -> Submit {
        let mut job = self.called_job(queue);
        job.enqueue.options = Some(Box::new(EnqueueOptions { dedup_id: key.to_owned(), ..EnqueueOptions::default() }));
        job.unique = Some(Unique { key: key.to_owned(), ..Unique::default() });
        job
    }

    fn update(&self, change: StepChange) -> Request {
        UpdateSteps::new(&self.queue, self.receipt, change).into()
    }

    fn ack(&self) -> Request {
        let Receipt { id, token } = self.receipt;
        Ack { queue: self.queue.clone(), which: AckWhich::Receipt { id, token }, if_token: None }.into()
    }

    fn nack(&self, reject: bool) -> Request {
        Nack { queue: self.queue.clone(), receipt: self.receipt, reason: REASON.into(), reject, ..Nack::default() }
            .into()
    }
}

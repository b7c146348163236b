//! One delivery in a worker, a request at a time. Each step of an order is a parallel branch of its own.

use std::collections::BTreeMap;

use trine_primitives::random::Random;
use trine_protocol::queue::{
    Ack, AckWhich, Delivery, Enqueue, EnqueueOptions, JobPlace, Nack, Receipt, Snooze, StepAction, StepChange,
    StepEntry, StepFailure, StepKind, StepName, StepState, Submit, TakeStep, Unique, UpdateSteps,
};
use trine_protocol::{Request, Response};

use super::{APPROVED, CALLED, ORDERS, PAID, pick};
use crate::checker::{Operation, Verdict};
use crate::workload::FAR_MS;

/// Why every job fails.
pub(super) const REASON: &str = "refused";
const STEPS: [(&str, StepKind); 6] = [
    (CALLED[0], StepKind::Call),
    (CALLED[1], StepKind::Call),
    ("ship", StepKind::Run),
    ("nap", StepKind::Sleep),
    (PAID, StepKind::Wait),
    (APPROVED, StepKind::Wait),
];

/// The names of the steps of a new order.
pub(super) fn draw_steps(random: &mut Random) -> String {
    let per_mille = |kind| if matches!(kind, StepKind::Call | StepKind::Run) { 700 } else { 300 };
    let steps = STEPS.into_iter().filter(|(_, kind)| random.chance(per_mille(*kind)));
    Vec::from_iter(steps.map(|(name, _)| name)).join(" ")
}

/// How far a branch is in this delivery.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Branch {
    New,
    /// An earlier delivery has begun its step, and this one has to take it again.
    Begun,
    /// A call has to send its job with this unique key.
    Unsent(String),
    /// A call has to name this job.
    Sent(JobPlace),
    Failed,
    Compensated,
    Retries,
    Waits,
    Ended,
}

impl Branch {
    fn of(entry: &StepEntry) -> Self {
        match entry.step.state {
            _ if entry.handled => Self::Compensated,
            _ if entry.abandoned => Self::Ended,
            StepState::Done | StepState::TimedOut => Self::Ended,
            StepState::Failed => Self::Failed,
            StepState::Waiting if entry.awaited => Self::Waits,
            StepState::Waiting => Self::Begun,
        }
    }
}

#[derive(Debug)]
pub(super) struct Run {
    queue: String,
    receipt: Receipt,
    body: String,
    /// By the name of their step. None until the history is read.
    branches: Option<BTreeMap<String, Branch>>,
    /// The client that has sent its request and when, and that request.
    pub(super) sent: Option<((usize, u64), Request)>,
    /// It stalls until then.
    pub(super) resumes_us: u64,
}

impl Run {
    pub(super) fn new(queue: &str, delivery: &Delivery) -> Self {
        let body = String::from_utf8_lossy(&delivery.body).into_owned();
        Self { queue: queue.to_owned(), receipt: delivery.receipt(), body, branches: None, sent: None, resumes_us: 0 }
    }

    /// Its next request. In the audit nothing fails, and an order only finishes the steps that it has begun.
    pub(super) fn send(&mut self, random: &mut Random, by: (usize, u64), is_audit: bool) -> Request {
        let request = match random.below(100) {
            _ if self.queue == ORDERS => self.continue_order(random, is_audit),
            0..55 if !is_audit => self.nack(random.chance(700)),
            55..60 => self.ack(),
            _ => self.update(StepChange::Finish(self.receipt.token.to_string())),
        };
        self.sent = Some((by, request.clone()));
        request
    }

    pub(super) fn has_sent(&self, operation: &Operation) -> bool {
        let by = (operation.client, operation.sent_us);
        self.sent.as_ref().is_some_and(|sent| sent.0 == by && sent.1 == operation.request)
    }

    fn continue_order(&self, random: &mut Random, is_audit: bool) -> Request {
        let Some(branches) = &self.branches else { return self.update(StepChange::Resume) };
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
            (Branch::Unsent(key), _) => return Some(self.called_job(&step.name, key).into()),
            (Branch::Sent(job), _) => StepAction::Call(job.clone()),
            (_, StepKind::Call) => StepAction::Calling,
            (_, StepKind::Run) if strikes(650) => {
                let mut failure = StepFailure::new(step.name, self.receipt.token.to_string());
                failure.attempts_max = random.below(3) as u32;
                return Some(self.update(StepChange::Fail(failure)));
            }
            (_, StepKind::Run) => StepAction::Run(self.receipt.token.to_string()),
            (_, StepKind::Sleep) => StepAction::Sleep(random.below(800)),
            (_, StepKind::Wait) => StepAction::Wait(if step.name == PAID { FAR_MS } else { random.below(1_500) }),
        };
        Some(TakeStep::new(&self.queue, self.receipt, step.name, action).into())
    }

    /// Takes the verdict of its request. Returns false if the delivery is over.
    pub(super) fn goes_on_after(&mut self, verdict: &Verdict) -> bool {
        let (_, request) = self.sent.take().expect("it has sent a request");
        // Any other request is repeated. After this one the branch would go on waiting, for a step that may no longer wake it.
        let stops_waiting = matches!(
            &request,
            Request::UpdateSteps(UpdateSteps { change: StepChange::Ignore(_) | StepChange::Abandon(_), .. })
        );
        let Verdict::Answered(response) = verdict else { return *verdict == Verdict::Unknown && !stops_waiting };
        let (name, branch) = match (request, response) {
            (Request::UpdateSteps(update), Response::UpdateSteps(history)) => match update.change {
                StepChange::Resume => {
                    let branch = |name: &str| {
                        let entry = history.steps.iter().find(|entry| entry.step.name == name);
                        (name.to_owned(), entry.map_or(Branch::New, Branch::of))
                    };
                    self.branches = Some(self.body.split_whitespace().skip(1).map(branch).collect());
                    return true;
                }
                StepChange::Fail(failure) => match Branch::of(&history.steps[0]) {
                    Branch::Begun => (failure.name, Branch::Retries),
                    other => (failure.name, other),
                },
                StepChange::Handle(step) => match Branch::of(&history.steps[0]) {
                    Branch::Failed => (step.name, Branch::Waits),
                    other => (step.name, other),
                },
                StepChange::Ignore(steps) | StepChange::Abandon(steps) => (steps[0].name.clone(), Branch::Ended),
                _ => return false,
            },
            (Request::TakeStep(take), Response::TakeStep(taken)) => {
                let step = taken.steps[0].clone();
                let branch = if take.action == StepAction::Calling && step.state == StepState::Waiting {
                    step.job.map_or(Branch::Unsent(step.unique), Branch::Sent)
                } else {
                    Branch::of(&StepEntry { step, awaited: true, ..StepEntry::default() })
                };
                (take.name, branch)
            }
            (Request::Submit(job), Response::Submit(sent)) => {
                (job.enqueue.queue.clone(), Branch::Sent(JobPlace { queue: job.enqueue.queue, id: sent.id }))
            }
            _ => return false,
        };
        self.branches.get_or_insert_default().insert(name, branch);
        true
    }

    /// Its body is `ORDER/STEP`.
    fn called_job(&self, queue: &str, key: &str) -> Submit {
        let options = Some(Box::new(EnqueueOptions { dedup_id: key.to_owned(), ..EnqueueOptions::default() }));
        let body = format!("{}/{queue}", self.body).into();
        let enqueue = Enqueue { queue: queue.to_owned(), body, options, if_token: None };
        Submit { unique: Some(Unique { key: key.to_owned(), ..Unique::default() }), ..Submit::new(enqueue) }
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

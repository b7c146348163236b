//! Checks the steps of the [workflows](crate::workload::workflows), after each committed entry.
//!
//! - An outcome never changes, wherever its job goes. An accepted signal is one, and so is a failure that was handled.
//! - A call gets the result of its job, and never fails for good if that job is done.
//! - A call sends no second job, unless the first one was removed undone.
//! - A job whose call has failed for good never runs, unless an operator has named it.
//! - A job wakes in the entry that ends one of its waits. The audit sees to it that all waits end.
//! - A fenced send stores its job and its token, or neither.
//! - Workers get all steps, with their whole values (`answers`).
//! - Children end with their order, a map has its outcomes in order, and an end is published once (`children`).

mod answers;
mod children;

use std::collections::{BTreeMap, BTreeSet};

use trine_primitives::ids::GroupId;
use trine_protocol::ErrorCode;
use trine_protocol::lock::ListFences;
use trine_protocol::queue::{
    BeginCall, CallBegun, JobState, Setting, ShowJobs, StepAction, StepChange, StepEntry, StepKind, StepLine,
    StepState, Submit, Submitted,
};
use trine_queue::{Answer, Command, Instants, State};
use trine_raft::Entry;

use super::witness::{Applied, Event, Witness};
use super::{GlobalId, Reached, arrivals, same, usable};
use crate::checker::Check;
use crate::workload::runners::Origin;
use crate::workload::workflows::{CALLED, ENDS, ITEMS, ORDERS, OUTBOX, QUEUES, group_of};

/// The final states and values of an order's steps, by their names.
type Outcomes = BTreeMap<String, (StepState, String)>;

#[derive(Debug, Default)]
pub(crate) struct WorkflowsChecker {
    /// Each job under its newest id.
    jobs: BTreeMap<GlobalId, Job>,
    /// The body of each job, under every id that it has had.
    bodies: BTreeMap<GlobalId, String>,
    /// By the job and the version.
    readings: BTreeMap<(GlobalId, String), answers::Reading>,
    /// By the body of the order.
    outcomes: BTreeMap<String, Outcomes>,
    /// By the body of the called job.
    calls: BTreeMap<String, Call>,
    children: children::Children,
    /// The orders whose last end was published.
    ends: BTreeSet<u64>,
    /// The token in the fence of the sends; 0 for none.
    fence: u64,
    pub(super) reached: Reached,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Job {
    pub(crate) queue: &'static str,
    pub(crate) body: String,
    pub(crate) state: JobState,
    /// The steps that its last delivery was told to wait for.
    awaited: BTreeSet<String>,
    /// That delivery has ended with a snooze.
    is_suspended: bool,
    is_done: bool,
    /// An operator has cancelled it by its id.
    is_cancelled: bool,
}

impl Job {
    pub(crate) fn is_order(&self) -> bool {
        !self.body.contains('/')
    }
}

#[derive(Debug, Default)]
struct Call {
    result: Option<String>,
    is_given_up: bool,
    /// An operator has retried its dead job by id, or a late worker has finished that. So it may be done and given up.
    is_overruled: bool,
}

/// Whether a step in the log has this value, of which it may show only the start and the length.
fn has_value(step: &StepLine, whole: &str) -> bool {
    match step.large {
        Some(large) => large.bytes as usize == whole.len() && whole.starts_with(step.value.trim_end_matches('…')),
        None => step.value == whole,
    }
}

fn name_of(queue: &str) -> Option<&'static str> {
    QUEUES.into_iter().find(|known| *known == queue)
}

/// What the workload asks.
impl WorkflowsChecker {
    /// All jobs, with their ids.
    pub(crate) fn jobs(&self) -> impl Iterator<Item = (u64, &Job)> {
        self.jobs.iter().map(|((_, id), job)| (*id, job))
    }

    pub(crate) fn orders(&self) -> impl Iterator<Item = (u64, &Job)> {
        self.jobs().filter(|(_, job)| job.is_order())
    }

    pub(crate) fn has_outcome(&self, order: &str, step: &str) -> bool {
        self.outcomes.get(order).is_some_and(|outcomes| outcomes.contains_key(step))
    }
}

impl WorkflowsChecker {
    /// Judges an entry, and the state after it.
    pub(super) fn apply(&mut self, group: GroupId, entry: &Entry, applied: &Applied, witness: &Witness) -> Check {
        let state = witness.queues();
        if group.0 == group_of(ORDERS) {
            self.check_fence(entry, applied, witness)?;
        }
        let now = Instants { log_ms: entry.log_ms, elapsed_ms: entry.elapsed_ms };
        if let Event::Queue(command, answer) = &applied.event {
            match (&**command, answer) {
                (Command::ResumeSteps(resume), Answer::StepsResumed(page)) => {
                    self.check_page((group, now), resume, page, state)?;
                }
                (Command::BeginCall(call), Answer::CallBegun(got)) => {
                    let new_id = Some(applied.id).filter(|id| state.is_live(*id));
                    self.call_begun(group, call, got, new_id)?;
                }
                _ => self.judge(group, command, answer)?,
            }
        }
        for (queue, id, copy) in arrivals(applied, state) {
            if queue == ENDS {
                self.published(copy)?;
                continue;
            }
            let original = Origin::read(&copy.headers).and_then(|from| self.jobs.remove(&(from.group, from.id)));
            let Job { body, .. } = original.ok_or_else(|| format!("{queue} stores {:?} a second time", copy.body))?;
            let queue = name_of(queue).ok_or("a move has an unknown target")?;
            self.reached.note("move with outcomes", self.outcomes.contains_key(&body));
            self.add_job((group, id), queue, body);
        }
        let has_left = |(home, id): &GlobalId, _: &mut Job| *home == group && !state.is_live(*id);
        for (global_id, job) in Vec::from_iter(self.jobs.extract_if(.., has_left)) {
            self.left(global_id, &job, applied.from_level_7);
        }
        self.note_cancels(group, state);
        let global_ids = Vec::from_iter(self.jobs.keys().copied().filter(|(home, _)| *home == group));
        global_ids.into_iter().try_for_each(|global_id| self.observe(global_id, now, state))
    }

    fn check_fence(&mut self, entry: &Entry, applied: &Applied, witness: &Witness) -> Check {
        let list = ListFences { prefix: OUTBOX.into(), ..ListFences::default() };
        let after = witness.locks().list_fences(&list, entry.log_ms).fences.first().map_or(0, |fence| fence.token);
        let before = std::mem::replace(&mut self.fence, after);
        let (command, refusal) = match &applied.event {
            Event::Queue(command, _) => (command, None),
            Event::Refused(command, code) => (command, Some(*code)),
            _ => return Ok(()),
        };
        let Command::SubmitFenced(send) = &**command else { return Ok(()) };
        let is_stale = send.fence.token < before;
        self.reached.note("stale fenced send", is_stale);
        if refusal.is_none_or(|code| code == ErrorCode::StaleToken) {
            same("whether a fence refuses a send", refusal.is_some(), is_stale)?;
        }
        let right = if refusal.is_some() { (before, false) } else { (send.fence.token, true) };
        same(
            "the fence after a send, and whether its job is stored",
            (after, witness.queues().is_live(applied.id)),
            right,
        )
    }

    fn judge(&mut self, group: GroupId, command: &Command, answer: &Answer) -> Check {
        match (command, answer) {
            (Command::SubmitFenced(send), Answer::FencedSubmitted(got)) => self.sent(group, &send.job, &got.job),
            (Command::Submit(job), Answer::Submitted(got)) => self.sent(group, job, got),
            (_, Answer::Delivered(got)) => got.iter().try_for_each(|one| self.delivered((group, one.id))),
            (Command::EnqueueBatch(batch), Answer::EnqueuedBatch(got)) if batch.queue == ITEMS => {
                let mut stored = super::newly_stored(batch, got);
                stored.try_for_each(|(id, sent)| {
                    self.sent(group, &batch.single(sent.clone()), &Submitted { id, ..Submitted::default() })
                })
            }
            (Command::FinishItems(finish), Answer::ItemsFinished(got)) if got.refused.is_empty() => {
                self.finished((group, finish.receipts[0].id), &finish.results[0])
            }
            (_, Answer::JobCancelled(got)) => {
                self.jobs.entry((group, got.id)).and_modify(|job| job.is_cancelled = true);
                Ok(())
            }
            (Command::Amend(amend), _) => {
                self.children.publishes |= amend.settings.contains(&Setting::EventsTo(ENDS.into()));
                Ok(())
            }
            (_, Answer::Acked(got)) => self.finished((group, got.id), ""),
            (_, Answer::JobReadied(got)) if got.was == JobState::Dead => {
                let body = self.job((group, got.id))?.body.clone();
                self.calls.entry(body).and_modify(|call| call.is_overruled = true);
                Ok(())
            }
            (Command::Snooze(snooze), _) => self.job((group, snooze.receipt.id)).map(|job| job.is_suspended = true),
            (Command::Signal(signal), Answer::Signalled(got)) if !got.duplicate && !got.late => {
                let Job { queue, body, state, .. } = self.job((group, got.id))?.clone();
                self.reached.note("signal for a dead job", queue != ORDERS || state == JobState::Dead);
                let (name, value) = (signal.name.clone(), signal.value.clone());
                let step =
                    StepLine { name, value, kind: StepKind::Wait, state: StepState::Done, ..StepLine::default() };
                self.check_step(&body, &step, false)
            }
            (Command::TakeStep(take), Answer::JobSteps(got)) => {
                let global_id = (group, take.receipt.id);
                let step = got.steps[0].clone();
                if let StepAction::Run(value) = &take.action {
                    self.function_ran(global_id, &step, value)?;
                }
                if step.kind == StepKind::Call {
                    let order = self.job(global_id)?.body.clone();
                    self.attach(&order, &step.name, step.job.is_some());
                }
                let begins_wait = !matches!(take.action, StepAction::Calling | StepAction::Sent(_));
                let awaited = step.state == StepState::Waiting && begins_wait;
                self.answered(global_id, &StepEntry { step, awaited, ..StepEntry::default() })
            }
            (Command::UpdateSteps(update), Answer::StepHistory(got)) => {
                let global_id = (group, update.receipt.id);
                match &update.change {
                    StepChange::Finish(result) => self.finished(global_id, result),
                    StepChange::Ignore(steps) | StepChange::Abandon(steps) => {
                        self.job(global_id)?.awaited.retain(|name| steps.iter().all(|step| step.name != *name));
                        Ok(())
                    }
                    _ => got.steps.iter().try_for_each(|entry| self.answered(global_id, entry)),
                }
            }
            _ => Ok(()),
        }
    }

    fn job(&mut self, global_id: GlobalId) -> Result<&mut Job, String> {
        self.jobs.get_mut(&global_id).ok_or_else(|| format!("a command reaches job {}, which has left", global_id.1))
    }

    fn add_job(&mut self, global_id: GlobalId, queue: &'static str, body: String) {
        self.bodies.insert(global_id, body.clone());
        self.jobs.insert(global_id, Job { queue, body, ..Job::default() });
    }

    /// Notes the value of a `Run` as the step's outcome, if it is the first.
    fn function_ran(&mut self, global_id: GlobalId, step: &StepLine, value: &str) -> Check {
        let order = self.job(global_id)?.body.clone();
        if step.state == StepState::Done {
            let outcomes = self.outcomes.entry(order).or_default();
            outcomes.entry(step.name.clone()).or_insert_with(|| (StepState::Done, value.to_owned()));
        }
        Ok(())
    }

    /// `new_id` is that of the job which the entry has stored, if it has.
    fn call_begun(&mut self, group: GroupId, call: &BeginCall, got: &CallBegun, new_id: Option<u64>) -> Check {
        self.reached.note("call in one entry", new_id.is_some());
        self.reached.note("call that waits briefly", got.wait_ms > 0);
        if let Some(id) = new_id {
            let job = call.job.as_deref().ok_or("a call without a job has stored one")?;
            same("the job that a call has sent", got.step.job.as_ref().map(|job| job.id), Some(id))?;
            self.sent(group, job, &Submitted { id, ..Submitted::default() })?;
        }
        let order = self.job((group, call.receipt.id))?.body.clone();
        self.attach(&order, &call.name, true);
        let awaited = got.step.state == StepState::Waiting && got.is_sent && got.wait_ms == 0;
        self.answered((group, call.receipt.id), &StepEntry { step: got.step.clone(), awaited, ..StepEntry::default() })
    }

    fn sent(&mut self, group: GroupId, job: &Submit, got: &Submitted) -> Check {
        let Some(queue) = name_of(&job.enqueue.queue) else { return Ok(()) };
        self.reached.note("repeated send of a call", got.duplicate);
        if got.duplicate {
            return Ok(());
        }
        let body = String::from_utf8_lossy(&job.enqueue.body).into_owned();
        if queue != ORDERS {
            self.reached.note("lost call sent again", self.calls.contains_key(&body));
            let call = self.calls.entry(body.clone()).or_default();
            if call.result.is_some() || call.is_given_up || self.jobs.values().any(|other| other.body == body) {
                return Err(format!("'{body}' is sent twice: {call:?}"));
            }
        }
        self.add_job((group, got.id), queue, body);
        Ok(())
    }

    fn delivered(&mut self, global_id: GlobalId) -> Check {
        let Some(job) = self.jobs.get_mut(&global_id) else { return Ok(()) };
        self.reached.note("woken job", job.is_suspended);
        job.is_suspended = false;
        job.awaited.clear();
        let job = &self.jobs[&global_id];
        self.check_has_parent(job)?;
        match self.calls.get(&job.body) {
            Some(call) if call.is_given_up && !call.is_overruled => {
                Err(format!("'{}' was given up, and runs", job.body))
            }
            _ => Ok(()),
        }
    }

    fn finished(&mut self, global_id: GlobalId, result: &str) -> Check {
        let Some(job) = self.jobs.get_mut(&global_id) else { return Ok(()) };
        job.is_done = true;
        let Some(call) = self.calls.get_mut(&job.body) else { return Ok(()) };
        call.is_overruled |= job.state == JobState::Dead;
        if call.is_given_up && !call.is_overruled {
            return Err(format!("'{}' was given up while it ran", job.body));
        }
        same("the earlier result of a call", call.result.replace(result.to_owned()), None)
    }

    /// A worker is told of a step.
    fn answered(&mut self, global_id: GlobalId, entry: &StepEntry) -> Check {
        let job = self.job(global_id)?;
        if entry.awaited {
            job.awaited.insert(entry.step.name.clone());
        } else {
            job.awaited.remove(&entry.step.name);
        }
        let order = job.body.clone();
        self.check_step(&order, &entry.step, entry.handled)
    }

    /// Compares a step with its outcome, or notes that outcome.
    fn check_step(&mut self, order: &str, step: &StepLine, is_handled: bool) -> Check {
        let StepLine { name, kind, state, value, .. } = step;
        if let Some((known_state, known_value)) = self.outcomes.get(order).and_then(|outcomes| outcomes.get(name)) {
            if state == known_state && has_value(step, known_value) {
                return Ok(());
            }
            return Err(format!("a step of '{order}' has changed from {known_state:?} {known_value:.100} to {step:?}"));
        }
        if !is_handled && !matches!(state, StepState::Done | StepState::TimedOut) {
            return Ok(());
        }
        self.outcomes.entry(order.to_owned()).or_default().insert(name.clone(), (*state, value.clone()));
        self.reached.note("handled failure", is_handled && *kind == StepKind::Run);
        if *kind != StepKind::Call {
            return Ok(());
        }
        if name == ITEMS {
            return self.check_outcomes(order, step);
        }
        let body = format!("{order}/{name}");
        let call = self.calls.get_mut(&body).ok_or_else(|| format!("'{body}' has an outcome, and was never sent"))?;
        call.is_given_up = is_handled;
        self.reached.note("given-up call", is_handled);
        self.reached.note("result from another group", !is_handled && name == CALLED[1]);
        if is_handled && call.is_overruled {
            return Ok(());
        }
        match &call.result {
            None if is_handled => Ok(()),
            Some(result) if !is_handled && has_value(step, result) => {
                // The step may have only the start of the result.
                self.outcomes.entry(order.to_owned()).or_default().insert(name.clone(), (*state, result.clone()));
                Ok(())
            }
            result => Err(format!("the result of '{body}' is {result:.100?}, and its caller has {step:?}")),
        }
    }

    /// Looks at a job as an operator would.
    fn observe(&mut self, global_id: GlobalId, now: Instants, state: &State) -> Check {
        let (id, job) = (global_id.1, self.job(global_id)?);
        if !job.is_order() {
            let shown = state.show_jobs(&ShowJobs::new(job.queue, vec![id])).map_err(|error| error.to_string())?;
            job.state = shown.jobs[0].state;
            return Ok(());
        }
        let shown = state.show_job(now, job.queue, &id.into()).map_err(|error| error.to_string())?;
        job.state = shown.state;
        let (queue, order, steps) = (job.queue, job.body.clone(), shown.steps());
        if job.is_suspended
            && shown.state == JobState::Delayed
            && let Some(step) = steps.iter().find(|it| it.state != StepState::Waiting && job.awaited.contains(&it.name))
        {
            return Err(format!("'{order}' is not woken by {step:?}"));
        }
        for step in steps {
            // A failed call is shown as waiting until it is handled.
            self.check_step(&order, step, (step.kind, step.state) == (StepKind::Call, StepState::Failed))?;
        }
        let mut known = self.outcomes.get(&order).into_iter().flat_map(Outcomes::keys);
        match known.find(|name| steps.iter().all(|step| step.name != **name)) {
            // A job in transit shows no steps.
            Some(name) if usable(state, queue).contains_key(&id) => {
                Err(format!("'{order}' has lost its step '{name}'"))
            }
            _ => Ok(()),
        }
    }
}

//! What consumers do with a delivery, and operators with a queue.

use trine_protocol::Response;
use trine_protocol::queue::*;

use super::model::{Flight, Kept, promise};
use super::run::{OTHER, QUEUE, Run};
use super::{draw_ms, draw_setting};

type Verb = fn(&mut Run<'_>) -> Kept;

pub(super) const OF_OPERATORS: &[(&str, Verb)] = &[
    ("pause", |run| run.toggle(Flow::Paused)),
    ("drain", |run| run.toggle(Flow::Draining)),
    ("hold", |run| run.hold()),
    ("cancel", |run| run.cancel()),
    ("run", |run| run.run_now()),
    ("signal", |run| run.signal()),
    ("purge", |run| {
        let state = *run.random.pick(&[None, Some(MessageState::Ready), Some(MessageState::InFlight)]);
        run.purge(state)
    }),
    ("redrive", |run| promise(run.ask(Redrive { queue: QUEUE.into(), ..Redrive::default() }).is_ok(), "redrive works")),
    ("move_away", |run| run.start_move(QUEUE, OTHER)),
    ("move_back", |run| run.start_move(OTHER, if run.features.contains("move_away") { QUEUE } else { "" })),
    ("set", |run| run.change_a_setting()),
];

impl Run<'_> {
    /// A worker ends a delivery, in time or late.
    pub(super) fn report(&mut self) -> Kept {
        let index = self.random.below(self.model.flights.len() as u64) as usize;
        if self.uses("time_out", 400) {
            return Ok(());
        }
        let flight @ Flight { job: number, receipt, .. } = self.model.flights.remove(index);
        let (queue, now_ms) = (QUEUE.to_owned(), self.model.now_ms);
        let reject = self.uses("reject", 300);
        if flight.until_ms <= now_ms {
            self.report_late(flight);
        } else if reject || self.uses("nack", 400) || (number % 5 == 0 && self.uses("poison", 1_000)) {
            if let Ok(Response::Nack(Nacked { state })) = self.ask(Nack { queue, receipt, reject, ..Nack::default() }) {
                let has_rerun = self.model.with_key_of(&self.model.jobs[number]).len() > 1;
                let job = &mut self.model.jobs[number];
                let is_replaceable = state != MessageState::Dead && job.steps == 0 && job.parts.join.is_none();
                if has_rerun && job.is_outdated && is_replaceable {
                    job.end = Some(JobState::Replaced);
                }
                let back_off = job.options.back_off.unwrap_or(self.model.policy.back_off);
                let ms = if let BackOff::Fixed { ms } = back_off { ms.into() } else { 0 };
                (job.due_ms, job.backs_off, job.is_rejected) = (now_ms + ms, true, reject);
            }
        } else if self.uses("extend", 400) {
            let is_extended = self.ask(Extend { queue, receipt, visibility_ms: 900 }).is_ok();
            self.model.flights.push(if is_extended { Flight { until_ms: now_ms + 900, ..flight } } else { flight });
        } else if self.uses("snooze", 400) {
            let delay_ms = *self.random.pick(&[0, 500]);
            if self.ask(Snooze { queue, receipt, delay_ms, hold: false }).is_ok() {
                let job = &mut self.model.jobs[number];
                (job.due_ms, job.backs_off, job.attempts) = (now_ms + delay_ms, true, job.attempts - 1);
            }
        } else if self.uses("steps", 500) {
            self.suspend(number, receipt);
        } else if self.uses("give_back", 500) {
            if self.ask(GiveBack { queue, receipts: vec![receipt] }) == Ok(Response::GiveBack(GivenBack::default())) {
                self.model.jobs[number].attempts -= 1;
                self.model.rated.retain(|rated| rated.receipt != receipt);
                self.model.forgive_passes(number);
            }
        } else {
            let has_ended = self.model.jobs[number].end.is_some();
            promise(self.acknowledge(number, receipt) != has_ended, "a delivery in flight can be acknowledged")?;
        }
        self.look()
    }

    /// Stores a step, and waits for another one.
    fn suspend(&mut self, number: usize, receipt: Receipt) {
        let other = self.any_job().map_or(0, |(other, _)| self.model.jobs[other].id);
        let call = StepAction::Call(JobPlace { queue: QUEUE.into(), id: other });
        let wait = self.random.pick(&[StepAction::Sleep(300), StepAction::Wait(600), call]).clone();
        for action in [StepAction::Run("1".into()), wait] {
            let name = self.model.jobs[number].steps.to_string();
            if self.ask(TakeStep::new(QUEUE, receipt, name, action)).is_ok() {
                // A new step makes this delivery the job's first attempt.
                let job = &mut self.model.jobs[number];
                job.steps += 1;
                job.attempts = job.attempts.min(1);
            }
        }
        if self.ask(Snooze { queue: QUEUE.into(), receipt, delay_ms: 900, hold: false }).is_ok() {
            let job = &mut self.model.jobs[number];
            (job.due_ms, job.backs_off, job.is_suspended) = (self.model.now_ms + 900, true, true);
            (job.attempts, job.expires_ms) = (job.attempts - 1, None);
        }
    }

    fn signal(&mut self) -> Kept {
        let Some((_, job)) = self.any_job() else { return Ok(()) };
        let shown = self.group.state.show_job(self.group.now(), QUEUE, &job).unwrap();
        if let Some(step) = shown.steps().last().filter(|step| step.kind == StepKind::Wait) {
            drop(self.ask(Signal::new(QUEUE, job, &step.name, "1")));
        }
        Ok(())
    }

    fn report_late(&mut self, Flight { job, receipt, .. }: Flight) {
        if self.uses("old_handle", 800) {
            self.acknowledge(job, Receipt { token: Receipt::ANY_TOKEN, ..receipt });
        } else if self.uses("late_ack", 800) {
            self.acknowledge(job, receipt);
        }
    }

    fn acknowledge(&mut self, number: usize, receipt: Receipt) -> bool {
        let answer = self.ask(AckBatch { queue: QUEUE.into(), receipts: vec![receipt], ..AckBatch::default() });
        let is_done = answer == Ok(Response::AckBatch(AckedBatch::default()));
        if is_done {
            self.model.jobs[number].end = Some(JobState::Done);
        }
        is_done
    }

    pub(super) fn acknowledge_all(&mut self) -> Kept {
        while let Some(Flight { job, receipt, until_ms, .. }) = self.model.flights.pop() {
            if until_ms > self.model.now_ms {
                self.acknowledge(job, receipt);
                self.look()?;
            }
        }
        Ok(())
    }

    pub(super) fn amend(&mut self, settings: Vec<Setting>) -> Kept {
        let (mut policy, mut limits) = (self.model.policy.clone(), self.model.limits);
        settings.iter().for_each(|setting| setting.apply(&mut policy, &mut limits));
        let outlasts = matches!(policy.back_off, BackOff::Fixed { ms } if (1..=ms.into()).contains(&policy.age_ms_max));
        let drops_each_retry = outlasts && policy.expired == Expired::Drop && policy.max_deliveries != 1;
        let answer = self.ask(Amend::new(QUEUE, settings));
        promise(answer.is_err() == drops_each_retry, "settings are refused if they make no sense together")?;
        if let Ok(Response::Amend(Amended { policy, limits, .. })) = answer {
            (self.model.policy, self.model.limits) = (*policy, limits);
        }
        Ok(())
    }

    /// Sets or resets one of the run's settings. A new limit knows nothing of what ran before it.
    fn change_a_setting(&mut self) -> Kept {
        let rows = SETTING_ROWS.iter().filter(|row| self.features.contains(row.name) || row.name == "fair");
        let row = *self.random.pick(&Vec::from_iter(rows));
        let default = row.setting(row.value(&Policy::default(), &QueueLimits::default())).unwrap();
        let setting = if self.random.chance(400) { default } else { draw_setting(&mut self.random, row) };
        // Under a lower maximum, the messages that receives have of one key are a pack, which the model lacks.
        if self.features.contains("receive") || self.model.running().any(|job| job.end.is_some()) {
            self.acknowledge_all()?;
        }
        if matches!(setting, Setting::Rate(_) | Setting::LimitBy(_) | Setting::Burst(_)) {
            (self.model.rated, self.model.old_rate_ms) = (Vec::new(), self.model.now_ms + 1_100);
        }
        for job in &mut self.model.jobs {
            (job.passed_by, job.turns_left) = Default::default();
            job.has_new_max |= matches!(setting, Setting::MaxDeliveries(_));
        }
        self.amend(vec![setting])
    }

    pub(super) fn set_flow(&mut self, flow: Flow) {
        self.ask(SetFlow { queue: QUEUE.into(), flow }).unwrap();
        self.model.flow = flow;
    }

    fn toggle(&mut self, flow: Flow) -> Kept {
        self.set_flow(if self.model.flow == flow { Flow::Open } else { flow });
        Ok(())
    }

    fn hold(&mut self) -> Kept {
        let (by, subject) = *self.random.pick(&[(LimitBy::Queue, ""), (LimitBy::Key, "x"), (LimitBy::Tenant, "a")]);
        let for_ms = draw_ms(&mut self.random);
        if self.ask(Hold { queue: QUEUE.into(), by, subject: subject.into(), for_ms }).is_ok() {
            let until_ms = self.model.holds.entry((by, subject.into())).or_default();
            *until_ms = (self.model.now_ms + for_ms).max(*until_ms);
        }
        Ok(())
    }

    fn any_job(&mut self) -> Option<(usize, WhichJob)> {
        let all = Vec::from_iter(self.model.in_queue().map(|(number, job)| (number, job.id.into())));
        (!all.is_empty()).then(|| self.random.pick(&all).clone())
    }

    pub(super) fn cancel(&mut self) -> Kept {
        let Some((number, job)) = self.any_job() else { return Ok(()) };
        let is_cancelled = self.ask(CancelJob { queue: QUEUE.into(), job }).is_ok();
        self.model.jobs[number].end = is_cancelled.then_some(JobState::Cancelled);
        promise(is_cancelled, "a job in any state can be cancelled")
    }

    fn run_now(&mut self) -> Kept {
        let Some((number, job)) = self.any_job() else { return Ok(()) };
        if self.ask(RunJob { queue: QUEUE.into(), job }).is_ok() {
            let job = &mut self.model.jobs[number];
            (job.due_ms, job.is_outdated, job.is_forced) = (0, false, true);
        }
        Ok(())
    }

    pub(super) fn purge(&mut self, state: Option<MessageState>) -> Kept {
        self.ask(Purge { queue: QUEUE.into(), state }).unwrap();
        let purged = self.model.jobs.iter_mut().filter(|job| job.state.is_some() && job.state == state.or(job.state));
        purged.for_each(|job| job.end = Some(JobState::Removed));
        self.look()
    }

    fn start_move(&mut self, queue: &str, to: &str) -> Kept {
        let runs = self.group.state.engine.store.profiles.get(queue).and_then(Profile::running).is_some();
        let answer = self.ask(StartMove { queue: queue.into(), to: to.into(), per_second: 30 });
        promise(answer.is_err() == runs, "a queue has one move at a time")
    }
}

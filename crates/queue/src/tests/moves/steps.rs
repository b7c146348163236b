//! The steps of a job: their outcomes, what wakes the job, and that they stay with it.

use trine_primitives::ledger::{Identity, Payer, Table, Terms};
use trine_protocol::limits::{SIGNALS_BYTES_MAX, STEPS_BYTES_MAX, STEPS_MAX, TTL_MS_MAX};

use super::jobs::{unique, with_dead_letters};
use super::*;

impl Group {
    pub(super) fn try_step(&mut self, receipt: Receipt, name: &str, action: StepAction) -> Result<JobSteps, ErrorCode> {
        match self.call(TakeStep::new("q", receipt, name, action)).map_err(|error| error.code)? {
            Response::TakeStep(steps) => Ok(steps),
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn step(&mut self, receipt: Receipt, name: &str, action: StepAction) -> (StepState, String) {
        let step = self.try_step(receipt, name, action).unwrap().steps.remove(0);
        (step.state, step.value)
    }

    pub(super) fn suspend(&mut self, receipt: Receipt) {
        self.call(Snooze { queue: "q".into(), receipt, delay_ms: TTL_MS_MAX, hold: false }).unwrap();
    }

    pub(super) fn signal(&mut self, id: u64, name: &str, value: &str) -> (bool, bool) {
        let Ok(Response::Signal(it)) = self.call(Signal::new("q", id.into(), name, value)) else { panic!() };
        (it.duplicate, it.late)
    }

    pub(super) fn state_at(&mut self, now_ms: u64, id: u64) -> JobState {
        self.now_ms = now_ms;
        self.next_entry();
        self.job("q", id).state
    }

    pub(super) fn ack(&mut self, queue: &str) {
        let Receipt { id, token } = self.take(queue);
        self.call(Ack { queue: queue.into(), which: AckWhich::Receipt { id, token }, if_token: None }).unwrap();
    }
}

pub(super) fn running() -> (Group, Receipt) {
    let mut group = Group::default();
    group.submit("q", "a", unique("k"));
    let receipt = group.take("q");
    (group, receipt)
}

pub(super) fn done(value: &str) -> (StepState, String) {
    (StepState::Done, value.into())
}

pub(super) fn run(value: &str) -> StepAction {
    StepAction::Run(value.into())
}

#[test]
fn the_first_outcome_is_final_and_a_late_worker_stores_none() {
    let (mut group, late) = running();
    let key = group.try_step(late, "", StepAction::Begin).unwrap().key;
    assert_eq!(group.step(late, "a", run("1")), done("1"));
    group.state_at(30_000, late.id);
    assert_eq!(group.try_step(late, "b", run("2")), Err(ErrorCode::NotInFlight));
    let current = group.take("q");
    assert_eq!(group.try_step(late, "b", run("2")), Err(ErrorCode::StaleReceipt));
    assert_eq!(group.step(current, "a", run("3")), done("1"));
    let begun = group.try_step(current, "", StepAction::Begin).unwrap();
    assert_eq!((begun.key, begun.steps.len()), (key, 1));
    group.call(CancelJob { queue: "q".into(), job: late.id.into() }).unwrap();
    group.restart();
}

#[test]
fn a_snooze_ends_with_the_first_step_that_is_due_and_a_sleep_counts_from_its_first_use() {
    let (mut group, receipt) = running();
    group.step(receipt, "long", StepAction::Sleep(9_000));
    group.step(receipt, "short", StepAction::Wait(500));
    group.suspend(receipt);
    assert_eq!([499, 500].map(|ms| group.state_at(ms, receipt.id)), [JobState::Delayed, JobState::Waiting]);
    assert_eq!(group.signal(receipt.id, "short", "1"), (false, true));
    let receipt = group.take("q");
    assert_eq!(group.step(receipt, "short", StepAction::Wait(500)).0, StepState::TimedOut);
    group.step(receipt, "long", StepAction::Sleep(9_000));
    group.suspend(receipt);
    assert!(group.job("q", receipt.id).summary.contains("its step 'long' sleeps"));
    assert_eq!([8_999, 9_000].map(|ms| group.state_at(ms, receipt.id)), [JobState::Delayed, JobState::Waiting]);
    assert_eq!(group.job("q", receipt.id).message.unwrap().deliveries, 0, "no attempt is used");
}

#[test]
fn a_signal_counts_whenever_it_comes() {
    for moment in 0..3 {
        let (mut group, receipt) = running();
        let signal_at = |group: &mut Group, now| {
            assert!(moment != now || group.signal(receipt.id, "go", "7") == (false, false));
        };
        signal_at(&mut group, 0);
        group.step(receipt, "go", StepAction::Wait(TTL_MS_MAX));
        signal_at(&mut group, 1);
        if moment > 0 {
            group.suspend(receipt);
            signal_at(&mut group, 2);
        }
        let receipt = if moment > 0 { group.take("q") } else { receipt };
        assert_eq!(group.signal(receipt.id, "go", "8"), (true, false));
        assert_eq!(group.step(receipt, "go", StepAction::Wait(TTL_MS_MAX)), done("7"));
        assert_eq!(group.step(receipt, "go", run("9")), done("9"), "a step of another kind");
    }
}

#[test]
fn a_signal_ends_no_back_off_and_no_other_wait() {
    let (mut group, receipt) = running();
    group.step(receipt, "go", StepAction::Wait(TTL_MS_MAX));
    group.call(Nack { queue: "q".into(), receipt, ..Nack::default() }).unwrap();
    group.signal(receipt.id, "go", "");
    assert_eq!([69, 70].map(|ms| group.state_at(ms, receipt.id)), [JobState::Delayed, JobState::Waiting]);
    let receipt = group.take("q");
    group.step(receipt, "nap", StepAction::Sleep(9_000));
    group.suspend(receipt);
    group.signal(receipt.id, "later", "");
    assert_eq!(group.job("q", receipt.id).state, JobState::Delayed);
    group.call(RunJob { queue: "q".into(), job: receipt.id.into() }).unwrap();
    let receipt = group.take("q");
    assert_eq!(group.step(receipt, "nap", StepAction::Sleep(9_000)), done(""), "`run` ends a sleep");
}

#[test]
fn the_end_of_a_called_job_wakes_its_caller_and_one_elsewhere_is_looked_at_again() {
    let ends: [fn(&mut Group); 3] = [
        |group| group.ack("other"),
        |group| group.nack("other", true),
        |group| drop(group.call(Purge { queue: "other".into(), state: None }).unwrap()),
    ];
    for end in ends {
        let (mut group, receipt) = running();
        let id = group.submit("other", "b", BatchJob::default());
        group.step(receipt, "b", StepAction::Call(JobPlace { queue: "other".into(), id }));
        group.suspend(receipt);
        assert_eq!(group.state_at(3_600_000, receipt.id), JobState::Delayed);
        end(&mut group);
        let receipt = group.take("q");
        group.step(receipt, "b", StepAction::Call(JobPlace { queue: "other".into(), id }));
        group.suspend(receipt);
        assert_eq!(group.state_at(3_660_000, receipt.id), JobState::Waiting);
    }
}

#[test]
fn a_sleeping_job_does_not_expire_age_or_get_replaced() {
    let mut group = Group::default();
    group.declare("q", Policy { age_ms_max: 100, ..Policy::default() });
    let options = Some(Box::new(EnqueueOptions { ttl_ms: 100, ..EnqueueOptions::default() }));
    let unique = Some(Unique { key: "k".into(), replace: true, latest_ms: 0 });
    let job = Submit { unique, ..Submit::new(Enqueue { queue: "q".into(), options, ..Enqueue::default() }) };
    group.call(job.clone()).unwrap();
    let receipt = group.take("q");
    group.try_step(receipt, "", StepAction::Begin).unwrap();
    group.step(receipt, "nap", StepAction::Sleep(1_000));
    group.suspend(receipt);
    assert!(matches!(group.call(job), Ok(Response::Submit(Submitted { duplicate: false, replaced: 0, .. }))));
    assert_eq!([1_000, 1_099].map(|ms| group.state_at(ms, receipt.id)), [JobState::Waiting; 2]);
}

#[test]
fn steps_move_to_the_dead_letter_queue_and_back() {
    let mut group = with_dead_letters();
    group.submit("q", "a", unique("k"));
    let receipt = group.take("q");
    group.step(receipt, "ä", run("\"😀\""));
    group.step(receipt, "nap", StepAction::Sleep(9_000));
    let before = group.try_step(receipt, "", StepAction::Begin).unwrap();
    group.call(Nack { queue: "q".into(), receipt, reject: true, ..Nack::default() }).unwrap();
    group.run();
    assert_eq!(group.job("dead", group.messages("dead")[0].id).steps(), before.steps);
    group.move_on("dead", "");
    let receipt = group.take("q");
    assert_eq!(group.try_step(receipt, "", StepAction::Begin), Ok(before));
}

#[test]
fn a_job_has_bounded_steps() {
    let (mut group, receipt) = running();
    let largest = "1".repeat(VALUE_BYTES_MAX);
    assert_eq!(group.try_step(receipt, "a", run(&format!("{largest}1"))), Err(ErrorCode::TooLarge));
    let signal = |number: usize| Signal::new("q", receipt.id.into(), number.to_string(), &largest).into();
    let signals = (0..).take_while(|number| group.execute(signal(*number)).is_ok()).count();
    assert_eq!(signals, SIGNALS_BYTES_MAX / VALUE_BYTES_MAX);
    let step = |number: usize| TakeStep::new("q", receipt, number.to_string(), run(&largest)).into();
    let steps = (0..).take_while(|number| group.execute(step(*number)).is_ok()).count();
    assert_eq!(signals + steps, STEPS_BYTES_MAX / VALUE_BYTES_MAX - 1);
    let (mut group, receipt) = running();
    let mut store = |number: usize| group.execute(TakeStep::new("q", receipt, number.to_string(), run("1")).into());
    assert!((0..STEPS_MAX).all(|number| store(number).is_ok()));
    assert_eq!((store(0).is_ok(), store(STEPS_MAX).unwrap_err().code), (true, ErrorCode::TooLarge));
}

#[test]
fn a_failed_call_is_final_once_its_caller_goes_on_to_a_wait() {
    let (mut group, receipt) = running();
    let call = StepAction::Call(JobPlace { queue: "elsewhere".into(), id: 1 });
    let failed = (StepState::Failed, "dead".to_owned());
    assert_eq!(group.step(receipt, "b", StepAction::CallFailed("dead".into())), failed);
    group.call(Nack { queue: "q".into(), receipt, delay_ms: Some(0), ..Nack::default() }).unwrap();
    let receipt = group.take("q");
    assert_eq!(group.step(receipt, "b", call.clone()).0, StepState::Waiting);
    group.step(receipt, "b", StepAction::CallFailed("dead".into()));
    group.step(receipt, "nap", StepAction::Sleep(500));
    group.suspend(receipt);
    let ends = group.job("q", receipt.id).message.unwrap().history.pop().map(|attempt| attempt.end);
    assert_eq!(ends, Some(AttemptEnd::GivenBack("it has gone on to a wait".into())));
    assert_eq!([499, 500].map(|ms| group.state_at(ms, receipt.id)), [JobState::Delayed, JobState::Waiting]);
    let receipt = group.take("q");
    assert_eq!(group.step(receipt, "b", call), failed);
}

#[test]
fn a_look_at_a_called_job_costs_no_rate() {
    let (mut group, mut receipt) = running();
    group.call(Amend::new("q", vec![Setting::Rate(Rate { count: 1, per_ms: 3_600_000 })])).unwrap();
    for now_ms in [60_000, 120_000, 180_000] {
        group.step(receipt, "b", StepAction::Call(JobPlace { queue: "elsewhere".into(), id: 1 }));
        group.suspend(receipt);
        group.state_at(now_ms, receipt.id);
        receipt = group.take("q");
    }
}

#[test]
fn at_level_4_half_of_a_quota_is_for_begun_jobs_and_those_that_they_call() {
    let mut group = Group { is_at_level_4: true, ..Group::default() };
    let [begun, new, called] = ["a", "b", "step:c"].map(|key| {
        group.submit("q", "a", unique(key));
        group.take("q")
    });
    let shares = vec![(Table::StepBytes as u8, 2_000)];
    let payer = Payer::from(Terms { identity: Identity::named("shop"), shares, ..Terms::default() });
    let mut store = |receipt, name: &str, bytes| {
        group.payer = Some(payer.clone());
        let stored = group.execute(TakeStep::new("q", receipt, name, run(&"1".repeat(bytes))).into());
        stored.map(drop).map_err(|error| error.code)
    };
    let results = [store(begun, "a", 900), store(new, "a", 1), store(called, "a", 1), store(begun, "b", 1)];
    assert_eq!(results, [Ok(()), Err(ErrorCode::QueueFull), Ok(()), Ok(())]);
}

#[test]
fn at_level_4_a_job_that_is_gone_is_called_anew_only_after_a_redrive() {
    let (mut group, mut receipt) = running();
    group.is_at_level_4 = true;
    let mut keys = Vec::new();
    let take = |group: &mut Group, receipt, action| group.try_step(receipt, "b", action).unwrap().steps.remove(0);
    for id in 1..3 {
        let unique = take(&mut group, receipt, StepAction::Calling).unique;
        assert!(unique.starts_with("step:") && !keys.contains(&unique), "{unique}");
        assert_eq!(take(&mut group, receipt, StepAction::Calling).unique, unique);
        keys.push(unique);
        take(&mut group, receipt, StepAction::Call(JobPlace { queue: "elsewhere".into(), id }));
        let lost = || StepAction::CallLost("gone".into());
        assert_eq!(take(&mut group, receipt, lost()).state, StepState::Failed);
        group.call(Nack { queue: "q".into(), receipt, reject: true, ..Nack::default() }).unwrap();
        group.call(RunJob { queue: "q".into(), job: receipt.id.into() }).unwrap();
        receipt = group.take("q");
        let again = take(&mut group, receipt, lost());
        assert_eq!((again.state, again.job), (StepState::Waiting, None));
    }
}

#[test]
fn a_late_step_makes_only_the_job_dead_that_still_waits_for_its_delivery() {
    for (stage, state) in [JobState::Running, JobState::Dead, JobState::Dead, JobState::Waiting].into_iter().enumerate()
    {
        let (mut group, receipt) = running();
        if stage > 0 {
            group.step(receipt, "answer", StepAction::Wait(TTL_MS_MAX));
        }
        if stage > 1 {
            group.suspend(receipt);
        }
        if stage > 2 {
            group.signal(receipt.id, "answer", "");
        }
        group.try_step(receipt, "ask", StepAction::Late).unwrap();
        assert_eq!(group.job("q", receipt.id).state, state, "{stage}");
        if stage > 0 {
            group.call(RunJob { queue: "q".into(), job: receipt.id.into() }).unwrap();
            let next = group.take("q");
            group.step(next, "other", StepAction::Wait(TTL_MS_MAX));
            group.try_step(receipt, "ask", StepAction::Late).unwrap();
            assert_eq!(group.job("q", receipt.id).state, JobState::Running);
        }
    }
}

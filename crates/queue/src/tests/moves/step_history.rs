//! Steps at feature level 5: stored failures, calls that the cluster watches, and jobs that can always finish.

use trine_primitives::ledger::{Identity, Payer, Table, Terms};
use trine_protocol::limits::{STEPS_BYTES_MAX, TTL_MS_MAX};

use super::jobs::unique;
use super::steps::{done, run, running};
use super::*;

impl Group {
    fn update(&mut self, receipt: Receipt, change: StepChange) -> StepHistory {
        let Ok(Response::UpdateSteps(history)) = self.call(UpdateSteps::new("q", receipt, change)) else { panic!() };
        history
    }

    /// Takes the job of `q`, and returns its first step.
    fn resume(&mut self) -> (Receipt, StepEntry) {
        let receipt = self.take("q");
        (receipt, self.update(receipt, StepChange::Resume).steps.remove(0))
    }

    fn fail_ship(&mut self, receipt: Receipt, attempts_max: u32) -> StepState {
        let mut failure = StepFailure::new("ship", "no carrier");
        failure.attempts_max = attempts_max;
        self.update(receipt, StepChange::Fail(failure)).steps[0].step.state
    }

    fn handle_ship(&mut self, receipt: Receipt, kind: StepKind) -> bool {
        self.update(receipt, StepChange::Handle(StepName { kind, name: "ship".into() })).steps[0].handled
    }

    fn end_attempt(&mut self, receipt: Receipt, reject: bool) {
        self.call(Nack { queue: "q".into(), receipt, reject, delay_ms: Some(0), ..Nack::default() }).unwrap();
    }

    /// Sends the job of the step `ship`, and returns its id.
    fn send_ship(&mut self, receipt: Receipt) -> u64 {
        let key = self.try_step(receipt, "ship", StepAction::Calling).unwrap().steps.remove(0).unique;
        self.submit("shipping", "s", unique(&key))
    }

    fn call_ship(&mut self, receipt: Receipt) -> (StepState, String) {
        let id = self.send_ship(receipt);
        self.step(receipt, "ship", StepAction::Call(JobPlace { queue: "shipping".into(), id }))
    }

    fn finish_ship(&mut self, result: &str) {
        let receipt = self.take("shipping");
        self.call(UpdateSteps::new("shipping", receipt, StepChange::Finish(result.into()))).unwrap();
    }

    /// Retries all dead jobs of a queue, wherever they are.
    fn retry_all(&mut self, queue: &str) {
        self.settle();
        self.call(Redrive { queue: queue.into(), ..Redrive::default() }).unwrap();
        self.start(&format!("{queue}-dead"), "", 0);
        self.settle();
    }

    fn settle(&mut self) {
        // A move makes work for the runner of calls.
        self.run_transfers();
        self.run_transfers();
    }
}

/// A running job, in a group whose dead jobs stay in their queues, and in one where they move.
fn orders() -> [(Group, Receipt); 2] {
    [false, true].map(|moves| {
        let (mut group, receipt) = running();
        for queue in ["q", "shipping"] {
            let dead = format!("{queue}-dead");
            group.declare(&dead, Policy::default());
            group.call(Amend::new(queue, vec![Setting::DeadTo(if moves { dead } else { String::new() })])).unwrap();
        }
        group.update(receipt, StepChange::Resume);
        (group, receipt)
    })
}

/// The same, with a job that waits for its call.
fn callers() -> [Group; 2] {
    orders().map(|(mut group, receipt)| {
        group.call_ship(receipt);
        group.suspend(receipt);
        group
    })
}

#[test]
fn a_step_has_its_own_attempts_and_a_repeated_report_counts_once() {
    for (mut group, mut receipt) in orders() {
        for _ in 1..20 {
            assert_eq!([(); 2].map(|()| group.fail_ship(receipt, 20)), [StepState::Waiting; 2]);
            group.end_attempt(receipt, false);
            receipt = group.take("q");
        }
        assert_eq!(group.fail_ship(receipt, 20), StepState::Failed);
        group.end_attempt(receipt, false);
        let (receipt, entry) = group.resume();
        assert_eq!((entry.step.state, &*entry.step.value, entry.failures), (StepState::Failed, "no carrier", 20));
        assert_eq!(group.try_step(receipt, "", StepAction::Begin), Err(ErrorCode::QueueFull), "an older worker");
    }
}

#[test]
fn a_new_step_renews_the_attempts_of_its_job() {
    let (mut group, mut receipt) = running();
    for month in 0..20 {
        group.step(receipt, &month.to_string(), run("1"));
        group.end_attempt(receipt, false);
        receipt = group.take("q");
    }
    assert_eq!(group.job("q", receipt.id).run.unwrap().terms.unwrap().excused, 19);
}

#[test]
fn a_redrive_runs_a_failed_step_again_unless_the_failure_was_handled() {
    for (is_handled, state) in [(false, StepState::Waiting), (true, StepState::Failed)] {
        for (mut group, receipt) in orders() {
            group.fail_ship(receipt, 1);
            group.step(receipt, "a parallel step", run("1"));
            assert!(!is_handled || group.handle_ship(receipt, StepKind::Run));
            group.end_attempt(receipt, true);
            group.retry_all("q");
            assert_eq!(group.resume().1.step.state, state);
        }
    }
}

#[test]
fn a_result_reaches_a_caller_that_is_dead_and_leaves_nothing_behind() {
    for (mut group, receipt) in orders() {
        group.call_ship(receipt);
        group.end_attempt(receipt, true);
        group.settle();
        group.finish_ship("7");
        group.retry_all("q");
        assert_eq!(group.resume().1.step.value, "7");
        group.call(Purge { queue: "q".into(), state: None }).unwrap();
        assert!(!crate::jobs::event::Part::has_rows(&group.state.engine.jobs.steps));
    }
}

#[test]
fn a_job_that_is_done_is_not_sent_again_even_without_a_result() {
    let (mut group, receipt) = running();
    group.send_ship(receipt);
    group.ack("shipping");
    group.state_at(86_400_000, receipt.id);
    let (receipt, _) = group.resume();
    assert_eq!((group.call_ship(receipt), group.state.deliverable("shipping")), (done(""), 0));
}

#[test]
fn a_result_that_is_too_large_is_no_failure_of_the_call() {
    let [mut group, _] = callers();
    let largest = "1".repeat(VALUE_BYTES_MAX);
    // Steps fill the caller while its call is under way.
    group.call(RunJob { queue: "q".into(), job: WhichJob::Unique("k".into()) }).unwrap();
    let receipt = group.take("q");
    for number in 1..STEPS_BYTES_MAX / VALUE_BYTES_MAX {
        group.execute(TakeStep::new("q", receipt, number.to_string(), run(&largest)).into()).unwrap();
    }
    group.finish_ship(&largest);
    let Ok(Response::ResumeSteps(mut page)) = group.call(ResumeSteps::new("q", receipt)) else { panic!() };
    let entry = page.history.steps.remove(0);
    assert_eq!((entry.step.state, entry.awaited), (StepState::Waiting, false));
    assert_eq!(group.try_step(receipt, "ship", StepAction::Calling), Err(ErrorCode::TooLarge));
}

#[test]
fn no_bulk_retry_runs_a_call_that_was_given_up() {
    for cancels in [false, true] {
        for mut group in callers() {
            group.nack("shipping", true);
            group.settle();
            let (receipt, entry) = group.resume();
            assert!(entry.step.value.contains(" is dead"), "{entry:?}");
            if cancels {
                group.call(CancelJob { queue: "q".into(), job: receipt.id.into() }).unwrap();
            } else if !group.handle_ship(receipt, StepKind::Call) {
                group.suspend(receipt);
                group.settle();
                assert!(group.resume().1.handled);
            }
            group.retry_all("shipping");
            assert_eq!(["shipping", "shipping-dead"].map(|queue| group.state.deliverable(queue)), [0, 0]);
        }
    }
}

#[test]
fn a_call_that_is_redriven_first_cannot_be_given_up() {
    for mut group in callers() {
        group.nack("shipping", true);
        let (receipt, _) = group.resume();
        group.retry_all("shipping");
        assert!(!group.handle_ship(receipt, StepKind::Call));
        group.suspend(receipt);
        group.finish_ship("7");
        group.settle();
        assert_eq!(group.resume().1.step.value, "7");
    }
}

#[test]
fn a_call_that_fails_just_before_the_snooze_wakes_its_caller() {
    for is_purged in [false, true] {
        // The last one has an older worker.
        for (mut group, receipt) in orders().into_iter().chain([running()]) {
            group.call_ship(receipt);
            if is_purged {
                group.call(Purge { queue: "shipping".into(), state: None }).unwrap();
            } else {
                group.nack("shipping", true);
            }
            group.suspend(receipt);
            assert_eq!(group.job("q", receipt.id).state, JobState::Waiting);
            let (_, entry) = group.resume();
            assert_eq!((entry.step.state, entry.handled), (StepState::Failed, false));
        }
    }
}

#[test]
fn a_purged_job_is_called_anew_only_after_a_redrive() {
    for mut group in callers() {
        group.call(Purge { queue: "shipping".into(), state: None }).unwrap();
        for reject in [false, true] {
            let (receipt, entry) = group.resume();
            assert_eq!(entry.step.state, StepState::Failed);
            group.end_attempt(receipt, reject);
        }
        group.retry_all("q");
        let (receipt, _) = group.resume();
        assert_eq!((group.call_ship(receipt).0, group.state.deliverable("shipping")), (StepState::Waiting, 1));
    }
}

#[test]
fn a_delivery_waits_for_all_open_steps_except_the_ignored_ones() {
    let (mut group, receipt) = running();
    for name in ["a", "b", "c"] {
        group.step(receipt, name, StepAction::Wait(TTL_MS_MAX));
    }
    group.update(receipt, StepChange::Ignore(vec![StepName { kind: StepKind::Wait, name: "b".into() }]));
    group.suspend(receipt);
    group.signal(receipt.id, "a", "");
    let (receipt, _) = group.resume();
    group.suspend(receipt);
    assert!(group.explained("q", About::Queue).contains("1 job waits for the signal 'c'"));
    for (name, state) in [("b", JobState::Delayed), ("c", JobState::Waiting)] {
        group.signal(receipt.id, name, "");
        assert_eq!(group.job("q", receipt.id).state, state);
    }
}

#[test]
fn the_quota_stops_only_new_jobs_and_says_so() {
    let (mut group, begun) = running();
    group.submit("q", "b", BatchJob::default());
    let new = group.take("q");
    let shares = vec![(Table::StepBytes as u8, 2_000)];
    group.payer = Some(Payer::from(Terms { identity: Identity::named("shop"), shares, ..Terms::default() }));
    // These values are small enough to stay in memory.
    for name in 0..12 {
        group.step(begun, &name.to_string(), run(&"1".repeat(250)));
    }
    assert_ne!(group.update(new, StepChange::Resume).wait_ms, 0);
    group.suspend(new);
    assert!(group.job("q", new.id).summary.contains("step_bytes"));
    assert!(group.explained("q", About::Queue).contains("step_bytes"));
}

#[test]
fn the_age_limit_buries_a_half_done_job() {
    let (mut group, receipt) = running();
    group.declare("q", Policy { age_ms_max: 100, ..Policy::default() });
    group.step(receipt, "nap", StepAction::Sleep(1_000));
    group.suspend(receipt);
    assert_eq!([1_000, 1_100].map(|ms| group.state_at(ms, receipt.id)), [JobState::Waiting, JobState::Dead]);
}

#[test]
fn to_end_a_back_off_ends_no_sleep() {
    let (mut group, receipt) = running();
    group.step(receipt, "notice", StepAction::Sleep(9_000));
    group.call(Nack { queue: "q".into(), receipt, ..Nack::default() }).unwrap();
    group.call(RunJob { queue: "q".into(), job: receipt.id.into() }).unwrap();
    assert_eq!(group.resume().1.step.state, StepState::Waiting);
}

#[test]
fn a_worker_of_the_dead_letter_queue_can_finish_a_call() {
    let [_, mut group] = callers();
    group.nack("shipping", true);
    group.settle();
    let receipt = group.take("shipping-dead");
    group.call(UpdateSteps::new("shipping-dead", receipt, StepChange::Finish("7".into()))).unwrap();
    group.settle();
    assert_eq!(group.resume().1.step.value, "7");
}

#[test]
fn an_older_worker_gets_no_failure_from_the_last_poll() {
    let [_, mut group] = callers();
    group.nack("shipping", true);
    group.settle();
    let receipt = group.take("q");
    assert_eq!(group.step(receipt, "ship", StepAction::Calling).0, StepState::Waiting);
    assert_eq!(group.step(receipt, "ship", StepAction::CallFailed("it is dead".into())).0, StepState::Failed);
}

#[test]
fn a_job_that_is_called_anew_does_not_meet_the_calls_of_the_lost_one() {
    let hash = "a".repeat(32);
    let [first, second] = ["", "1/"].map(|replaced| {
        let mut group = Group::default();
        group.submit("q", "b", unique(&format!("step:watched:{replaced}{hash}")));
        let receipt = group.take("q");
        group.try_step(receipt, "ship", StepAction::Calling).unwrap()
    });
    assert_eq!(first.key, second.key, "the idempotency key");
    assert_ne!(first.steps[0].unique, second.steps[0].unique);
}

#[test]
fn a_higher_limit_reopens_a_failure_unless_it_was_handled() {
    let (mut group, receipt) = running();
    assert_eq!(
        [1, 1, 2].map(|max| group.fail_ship(receipt, max)),
        [StepState::Failed, StepState::Failed, StepState::Waiting]
    );
    group.end_attempt(receipt, false);
    let (receipt, _) = group.resume();
    assert_eq!(group.fail_ship(receipt, 1), StepState::Failed);
    group.handle_ship(receipt, StepKind::Run);
    assert_eq!(group.fail_ship(receipt, 9), StepState::Failed);
}

#[test]
fn the_worker_looks_again_at_a_failed_call_from_level_4() {
    let (mut group, receipt) = running();
    group.is_at_level_4 = true;
    group.call_ship(receipt);
    group.step(receipt, "ship", StepAction::CallFailed("it is dead".into()));
    group.end_attempt(receipt, false);
    group.is_at_level_4 = false;
    let (_, entry) = group.resume();
    assert_eq!((entry.step.state, entry.awaited), (StepState::Waiting, false));
}

#[test]
fn a_job_that_a_restore_has_lost_is_sent_again() {
    for (generation, state) in [(1, StepState::Failed), (2, StepState::Waiting)] {
        let (mut group, receipt) = running();
        group.generation = 1;
        let key = group.try_step(receipt, "ship", StepAction::Calling).unwrap().steps.remove(0).unique;
        group.step(receipt, "ship", StepAction::Call(JobPlace { queue: "shipping".into(), id: 999 }));
        group.suspend(receipt);
        group.generation = generation;
        group.settle();
        let step = group.resume().1.step;
        assert_eq!((step.state, step.unique == key), (state, generation == 2));
    }
}

#[test]
fn a_job_that_is_dead_only_of_its_result_is_not_compensated() {
    for mut group in callers() {
        let (receipt, reason) = (group.take("shipping"), "the result cannot be stored: NaN".into());
        group.call(Nack { queue: "shipping".into(), receipt, reason, reject: true, ..Nack::default() }).unwrap();
        let (receipt, entry) = group.resume();
        assert_eq!((entry.step.state, entry.awaited), (StepState::Waiting, false));
        assert_eq!(group.try_step(receipt, "ship", StepAction::Calling), Err(ErrorCode::TooLarge));
        group.end_attempt(receipt, true);
        group.retry_all("shipping");
        group.finish_ship("7");
        group.retry_all("q");
        assert_eq!(group.resume().1.step.value, "7");
    }
}

#[test]
fn the_flag_of_an_unstored_result_needs_no_words_and_lasts_until_a_retry() {
    for (mut group, receipt) in orders() {
        // The caller looks only when the job is dead, and may have moved to its dead-letter queue.
        let id = group.send_ship(receipt);
        let called = group.take("shipping");
        group.call(UpdateSteps::new("shipping", called, StepChange::RejectUnstored("NaN".into()))).unwrap();
        group.settle();
        let _ = group.try_step(receipt, "ship", StepAction::Call(JobPlace { queue: "shipping".into(), id }));
        group.settle();
        assert_eq!(group.try_step(receipt, "ship", StepAction::Calling), Err(ErrorCode::TooLarge));

        group.end_attempt(receipt, true);
        group.retry_all("shipping");
        group.retry_all("q");
        // The first delivery after a retry reopens the call, and waits for it again.
        let (receipt, _) = group.resume();
        group.try_step(receipt, "ship", StepAction::Calling).unwrap();
        group.suspend(receipt);
        group.nack("shipping", true);
        group.settle();
        assert_eq!(group.resume().1.step.state, StepState::Failed);
    }
}

#[test]
fn a_stalled_worker_cannot_send_a_call_that_is_over() {
    for is_purged in [false, true] {
        let (mut group, stalled) = running();
        let key = group.try_step(stalled, "ship", StepAction::Calling).unwrap().steps.remove(0).unique;
        group.end_attempt(stalled, false);
        let (receipt, _) = group.resume();
        group.call_ship(receipt);
        group.suspend(receipt);
        if is_purged {
            group.call(Purge { queue: "shipping".into(), state: None }).unwrap();
        } else {
            group.finish_ship("7");
        }
        group.ack("q");
        group.settle();
        group.state_at(86_400_000, receipt.id);
        group.submit("shipping", "s", unique(&key));
        assert_eq!(group.state.deliverable("shipping"), 0);
    }
}

//! The data of a job at feature level 7: large values, pages of steps, progress, the traceback and the stream.

use trine_primitives::ledger::{Identity, Payer, Table, Terms};
use trine_protocol::limits::{STEPS_SHOWN_MAX, STREAM_BYTES_MAX, STREAM_MS_MIN, TTL_MS_MAX};

use super::jobs::{unique, with_dead_letters};
use super::steps::{done, run, running};
use super::*;
use crate::Rules;
use crate::transfers::{Next, Stepper};
use trine_protocol::Request;

impl Group {
    /// Emits an event for each letter, as the next ones of a delivery. Returns the offset of the newest.
    fn emit(&mut self, receipt: Receipt, step: &str, letters: &str) -> Result<u64, ErrorCode> {
        self.emit_after(receipt, None, step, letters)
    }

    fn emit_after(
        &mut self,
        receipt: Receipt,
        emitted: Option<u64>,
        step: &str,
        letters: &str,
    ) -> Result<u64, ErrorCode> {
        let events = letters.chars().map(|letter| NewEvent { step: step.into(), value: letter.into() });
        let mut emit = EmitEvents::new("q", receipt, events.collect());
        emit.emitted = emitted;
        let Response::EmitEvents(emitted) = self.call(emit).map_err(|error| error.code)? else { panic!() };
        Ok(emitted.offset)
    }

    fn page(&mut self, queue: &str, id: u64, after: u64) -> EventsRead {
        let Ok(Response::ReadEvents(page)) = self.call(ReadEvents::new(queue, id, after)) else { panic!() };
        page
    }

    /// The values of a stream, with the step of each restart in brackets.
    fn events(&mut self, queue: &str, id: u64) -> String {
        let shown = |event: JobEvent| if event.restart { format!("[{}]", event.step) } else { event.value };
        self.page(queue, id, 0).events.into_iter().map(shown).collect()
    }

    fn value(&mut self, queue: &str, id: u64, which: JobValue) -> Option<String> {
        let Ok(Response::ReadJobValue(read)) = self.call(ReadJobValue::new(queue, id, which)) else { panic!() };
        read.value.map(|value| String::from_utf8_lossy(&value).into_owned())
    }

    /// Reads all pages. Returns the steps, the first page without them, and the number of pages.
    pub(super) fn resume_all(
        &mut self,
        queue: &str,
        receipt: Receipt,
        known: &str,
    ) -> (Vec<StepLine>, StepsResumed, usize) {
        let mut resume = ResumeSteps::new(queue, receipt);
        resume.known = known.into();
        let mut pages: Vec<StepsResumed> = Vec::new();
        while pages.last().is_none_or(|page| page.next > 0) {
            resume.from = pages.last().map_or(0, |page| page.next);
            let Ok(Response::ResumeSteps(page)) = self.call(resume.clone()) else { panic!() };
            pages.push(page);
        }
        let steps = pages.iter_mut().flat_map(|page| page.history.steps.drain(..)).map(|entry| entry.step).collect();
        (steps, pages[0].clone(), pages.len())
    }

    /// Stores steps without a restart for each.
    fn run_many(&mut self, receipt: Receipt, numbers: std::ops::Range<usize>, value: &str) {
        for number in numbers {
            self.execute(TakeStep::new("q", receipt, number.to_string(), run(value)).into()).unwrap();
        }
    }

    fn retry(&mut self, receipt: Receipt) -> Receipt {
        self.call(Snooze { queue: "q".into(), receipt, delay_ms: 0, hold: false }).unwrap();
        self.take("q")
    }

    fn finish(&mut self, Receipt { id, token }: Receipt) {
        self.call(Ack { queue: "q".into(), which: AckWhich::Receipt { id, token }, if_token: None }).unwrap();
    }

    fn values_on_disk(&mut self) -> usize {
        self.restart();
        self.values.len()
    }

    fn begin_call(&mut self, receipt: Receipt, name: &str) -> CallBegun {
        let job = Submit::new(Enqueue { queue: "shipping".into(), ..Enqueue::default() });
        let mut call = CallJob::new("q", receipt, name, job);
        call.may_wait = true;
        let Ok(Response::BeginCall(begun)) = self.call(BeginCall::new(&call, true)) else { panic!() };
        begun
    }
}

#[test]
fn a_large_value_is_in_no_record_and_leaves_the_disk_with_its_job() {
    let (mut group, receipt) = running();
    let large = "é".repeat(VALUE_BYTES_MAX / 2);
    assert_eq!(group.step(receipt, "a", run(&large)), done(&large));
    assert_eq!(group.step(receipt, "a", run(&"2".repeat(999))), done(&large));
    group.signal(receipt.id, "go", &large);
    assert_eq!(group.step(receipt, "go", StepAction::Wait(1)), done(&large));
    assert_eq!(group.values_on_disk(), 2);
    assert!(group.state.records().iter().all(|(_, record)| record.len() < 1_000));
    group.finish(receipt);
    assert_eq!(group.values_on_disk(), 0);
}

#[test]
fn below_level_7_the_steps_of_a_job_are_one_record_within_the_old_limits() {
    let (mut group, receipt) = running();
    group.state.set_rules(Rules::at(6));
    let tables_before = group.state.records().len();
    group.run_many(receipt, 0..200, &"1".repeat(1_000));
    assert_eq!((group.state.records().len(), group.state.live_values().count()), (tables_before + 1, 0));
    let beyond = TakeStep::new("q", receipt, "more", run(&"1".repeat(100_000)));
    assert_eq!(group.execute(beyond.clone().into()).unwrap_err().code, ErrorCode::TooLarge);

    // The restart brings level 7.
    group.call(beyond).unwrap();
    assert_eq!(group.resume_all("q", receipt, "").0.len(), 201);
}

#[test]
fn steps_come_in_pages_and_a_worker_that_has_kept_them_gets_only_the_new_ones() {
    let (mut group, receipt) = running();
    group.run_many(receipt, 0..STEPS_SHOWN_MAX + 1, "1");
    group.step(receipt, "nap", StepAction::Sleep(50));
    group.now_ms = 10;
    let (steps, first, pages) = group.resume_all("q", receipt, "");
    assert_eq!((steps.len(), pages, first.aged_ms), (STEPS_SHOWN_MAX + 2, 2, None));

    group.step(receipt, "new", run("2"));
    group.now_ms = 70;
    let receipt = group.retry(receipt);
    let (steps, second, _) = group.resume_all("q", receipt, &first.version);
    let news = Vec::from_iter(steps.iter().map(|step| (&*step.name, step.state)));
    assert_eq!((news, second.aged_ms), (vec![("nap", StepState::Done), ("new", StepState::Done)], Some(60)));

    // A restore may have taken steps back.
    group.generation += 1;
    let (steps, third, _) = group.resume_all("q", receipt, &second.version);
    assert_eq!((steps.len(), third.aged_ms), (STEPS_SHOWN_MAX + 3, None));
    assert_eq!(group.job("q", receipt.id).run.unwrap().earlier_steps, Some(3));
}

#[test]
fn a_signal_is_early_until_a_run_takes_its_wait_and_a_worker_that_has_kept_it_learns_that() {
    let (mut group, receipt) = running();
    group.signal(receipt.id, "go", "1");
    let mut resume = ResumeSteps::new("q", receipt);
    let mut read_marks = |group: &mut Group| {
        group.now_ms += 10;
        let Ok(Response::ResumeSteps(page)) = group.call(resume.clone()) else { panic!() };
        resume.known = page.version;
        Vec::from_iter(page.history.steps.iter().map(|entry| entry.early))
    };
    assert_eq!([read_marks(&mut group), read_marks(&mut group)], [[true], [true]]);
    assert_eq!(group.step(receipt, "go", StepAction::Wait(5)), done("1"));
    assert_eq!([read_marks(&mut group), read_marks(&mut group)], [vec![false], vec![]]);
}

#[test]
fn a_worker_without_pages_waits_instead_of_getting_some_of_the_values() {
    let (mut group, receipt) = running();
    group.run_many(receipt, 0..3, &"1".repeat(VALUE_BYTES_MAX));
    let Ok(Response::UpdateSteps(history)) = group.call(UpdateSteps::new("q", receipt, StepChange::Resume)) else {
        panic!()
    };
    assert!(history.wait_ms > 0 && history.steps.is_empty());
    assert_eq!(group.try_step(receipt, "", StepAction::Begin), Err(ErrorCode::QueueFull));
    let (steps, ..) = group.resume_all("q", receipt, "");
    assert_eq!(Vec::from_iter(steps.iter().map(|step| step.value.len())), [VALUE_BYTES_MAX; 3]);
}

#[test]
fn one_entry_sends_a_call_once_and_a_result_that_was_waited_for_cuts_no_snooze_short() {
    let (mut group, receipt) = running();
    let begun = group.begin_call(receipt, "ship");
    assert!(begun.is_sent && begun.wait_ms > 0);
    let called = group.take("shipping");
    let label = "7".repeat(9_999);
    group.call(UpdateSteps::new("shipping", called, StepChange::Finish(label.clone()))).unwrap();
    let ship = JobValue::Step(StepName { kind: StepKind::Call, name: "ship".into() });
    assert_eq!(group.value("q", receipt.id, ship), Some(label.clone()));

    let again = group.begin_call(receipt, "ship");
    assert_eq!((again.is_sent, again.step.value, group.state.deliverable("shipping")), (false, label, 0));
    group.suspend(receipt);
    assert_eq!(group.job("q", receipt.id).state, JobState::Delayed);
}

#[test]
fn a_call_does_not_wait_its_way_around_a_limit() {
    let (mut group, receipt) = running();
    group.call(SetFlow { queue: "q".into(), flow: Flow::Paused }).unwrap();
    assert_eq!(group.begin_call(receipt, "paused").wait_ms, 0);
    group.call(SetFlow { queue: "q".into(), flow: Flow::Open }).unwrap();
    group.call(Amend::new("q", vec![Setting::InFlightMax(5)])).unwrap();
    assert_eq!(group.begin_call(receipt, "limited").wait_ms, 0);
}

#[test]
fn a_repeated_request_emits_once_and_a_late_worker_writes_nothing() {
    let (mut group, late) = running();
    assert_eq!(group.emit_after(late, Some(0), "s", "ab"), Ok(2));
    assert_eq!(group.emit_after(late, Some(0), "s", "abc"), Ok(3));
    assert_eq!(group.emit_after(late, Some(1), "s", "b"), Ok(3));
    assert_eq!(group.emit_after(late, Some(4), "s", "e"), Err(ErrorCode::InvalidArgument));
    group.state_at(30_000, late.id);
    group.take("q");
    assert_eq!(group.emit(late, "s", "x"), Err(ErrorCode::StaleReceipt));
    assert_eq!(group.call(SaveProgress::new("q", late, "1")).unwrap_err().code, ErrorCode::StaleReceipt);
    assert_eq!(group.events("q", late.id), "abc");
    assert_eq!(group.page("q", late.id, 1).events[0].value, "b");
    assert_eq!(group.events("another", late.id), "");
}

#[test]
fn a_step_that_runs_again_restarts_its_events_and_a_replay_repeats_none() {
    let (mut group, receipt) = running();
    group.emit(receipt, "", "a").unwrap();
    let receipt = group.retry(receipt);
    group.emit(receipt, "", "b").unwrap();
    group.emit(receipt, "think", "c").unwrap();
    group.call(UpdateSteps::new("q", receipt, StepChange::Fail(StepFailure::new("think", "why")))).unwrap();
    group.emit(receipt, "think", "d").unwrap();
    let receipt = group.retry(receipt);
    group.emit(receipt, "", "b").unwrap();
    // This attempt of the step emits nothing.
    group.step(receipt, "think", run("1"));
    assert_eq!(group.events("q", receipt.id), "a[]bc[think]d[think]");
}

#[test]
fn a_step_that_a_deploy_has_replaced_is_restarted_and_one_that_has_failed_for_good_is_not() {
    let (mut group, receipt) = running();
    for (step, letters) in [("interrupted", "a"), ("failing", "b"), ("failed", "c"), ("after first", "d")] {
        group.emit(receipt, step, letters).unwrap();
    }
    for (name, attempts_max) in [("failing", 2), ("failed", 1)] {
        let mut failure = StepFailure::new(name, "why");
        failure.attempts_max = attempts_max;
        group.call(UpdateSteps::new("q", receipt, StepChange::Fail(failure))).unwrap();
    }
    let receipt = group.retry(receipt);
    group.resume_all("q", receipt, "");
    group.emit(receipt, "new", "e").unwrap();
    group.emit(receipt, "failing", "f").unwrap();
    group.resume_all("q", receipt, "");
    assert_eq!(group.events("q", receipt.id), "abcd[failing][interrupted]ef");
}

#[test]
fn a_task_that_goes_on_from_its_bookmark_restarts_only_the_events_after_it() {
    let mut group = with_dead_letters();
    group.submit("q", "a", BatchJob::default());
    let bookmark = |group: &mut Group, receipt| {
        let mut save = SaveProgress::new("q", receipt, "1");
        save.step = Some(String::new());
        group.call(save).unwrap();
    };
    let receipt = group.take("q");
    group.emit(receipt, "", "ab").unwrap();
    bookmark(&mut group, receipt);
    let receipt = group.retry(receipt);
    group.emit(receipt, "", "c").unwrap();
    group.call(Nack { queue: "q".into(), receipt, reject: true, ..Nack::default() }).unwrap();
    group.run();
    group.move_on("dead", "q");

    // This attempt gets to its next bookmark without an event.
    let back = group.take("q");
    bookmark(&mut group, back);
    group.emit(back, "", "d").unwrap();
    assert_eq!(group.events("q", back.id), "abc[from 2]d");
    let steps = Vec::from_iter(group.page("q", back.id, 0).events.into_iter().map(|event| event.step));
    assert_eq!(steps, ["", "", "from 2", "from 2", "from 4"]);
}

#[test]
fn a_reader_who_comes_after_the_stream_has_left_its_first_queue_is_told_where_the_dead_letter_has_it() {
    let mut group = with_dead_letters();
    group.submit("q", "a", BatchJob::default());
    let receipt = group.take("q");
    group.emit(receipt, "", "ab").unwrap();
    group.call(Nack { queue: "q".into(), receipt, reject: true, ..Nack::default() }).unwrap();
    group.run();
    group.state_at(STREAM_MS_MIN + 1, receipt.id);
    let at_source = group.page("q", receipt.id, 0);
    assert_eq!((at_source.events.len(), at_source.state), (0, JobState::Dead));
    assert_eq!(group.events("dead", at_source.moved_to.unwrap().id), "ab");
}

#[test]
fn a_stream_outlasts_its_job_and_a_reader_is_told_what_was_erased() {
    let (mut group, receipt) = running();
    group.emit(receipt, "", "ab").unwrap();
    group.finish(receipt);
    group.state_at(STREAM_MS_MIN - 1, receipt.id);
    let page = group.page("q", receipt.id, 1);
    assert_eq!((page.events.len(), page.ended, page.state), (1, true, JobState::Done));

    let mut erased = group.clone();
    erased.call(EraseHistory::queue("q", 0)).unwrap();
    let page = erased.page("q", receipt.id, 0);
    assert_eq!((page.events.len(), page.missed, page.after, page.ended), (0, 2, 2, true));
    erased.next_entry();
    assert_eq!(erased.values_on_disk(), 0);

    group.state_at(STREAM_MS_MIN, receipt.id);
    assert_eq!((group.page("q", receipt.id, 1).state, group.values_on_disk()), (JobState::Gone, 0));
}

#[test]
fn a_full_stream_drops_its_oldest_events_and_says_how_many() {
    let (mut group, receipt) = running();
    let event = NewEvent { step: String::new(), value: "1".repeat(VALUE_BYTES_MAX) };
    let count = STREAM_BYTES_MAX / VALUE_BYTES_MAX;
    for _ in 0..count {
        group.execute(EmitEvents::new("q", receipt, vec![event.clone()]).into()).unwrap();
    }
    let page = group.page("q", receipt.id, 0);
    assert_eq!((page.missed, page.events.len(), page.after, page.ended), (1, 1, 2, false));
}

#[test]
fn progress_is_not_undone_by_a_late_save_and_ends_at_its_time_or_with_its_job() {
    let (mut group, receipt) = running();
    for (number, value, keep_ms) in [(2, "new", 100), (1, "old", 0)] {
        let mut save = SaveProgress::new("q", receipt, value);
        (save.number, save.keep_ms) = (number, keep_ms);
        group.call(save).unwrap();
    }
    assert_eq!(group.value("q", receipt.id, JobValue::Progress).as_deref(), Some("new"));
    assert_eq!(group.value("another", receipt.id, JobValue::Progress), None);
    group.state_at(100, receipt.id);
    assert_eq!(group.value("q", receipt.id, JobValue::Progress), None);
    group.call(SaveProgress::new("q", receipt, "last")).unwrap();
    group.finish(receipt);
    assert_eq!(group.values_on_disk(), 0);
}

#[test]
fn all_data_moves_with_a_dead_letter_and_comes_back_with_it() {
    let mut group = with_dead_letters();
    group.submit("q", "a", unique("k"));
    let receipt = group.take("q");
    group.run_many(receipt, 0..3, &"7".repeat(VALUE_BYTES_MAX));
    group.run_many(receipt, 3..100, "1");
    group.step(receipt, "go", StepAction::Wait(TTL_MS_MAX));
    group.emit(receipt, "think", "ab").unwrap();
    group.call(SaveProgress::new("q", receipt, "half")).unwrap();
    let (steps, ..) = group.resume_all("q", receipt, "");
    group.call(ReportAttempts::new("q", vec![AttemptReport::new(receipt, "line 7")])).unwrap();
    group.call(Nack { queue: "q".into(), receipt, reject: true, ..Nack::default() }).unwrap();
    group.run();

    let at_source = group.page("q", receipt.id, 0);
    assert_eq!((at_source.events.len(), at_source.ended, at_source.state), (2, true, JobState::Dead));
    let letter = at_source.moved_to.unwrap();
    assert_eq!(group.value("dead", letter.id, JobValue::Traceback).as_deref(), Some("line 7"));

    group.move_on("dead", "q");
    let back = group.take("q");
    assert_eq!(group.resume_all("q", back, "").0, steps);
    assert_eq!(group.value("q", receipt.id, JobValue::Progress).as_deref(), Some("half"));
    assert_eq!(group.value("q", back.id, JobValue::Traceback), None);
    assert_eq!(group.emit(back, "think", "c"), Ok(4));
    assert_eq!(group.events("q", receipt.id), "ab[think]c");
    assert_eq!(group.page("dead", letter.id, 4).moved_to.map(|place| place.id), Some(back.id));

    group.finish(back);
    group.state_at(STREAM_MS_MIN, back.id);
    assert_eq!(group.values_on_disk(), 0);
}

#[test]
fn a_job_whose_target_has_no_disk_for_its_data_goes_back_whole_and_moves_later() {
    let mut group = with_dead_letters();
    group.submit("q", "a", BatchJob::default());
    let receipt = group.take("q");
    group.run_many(receipt, 0..3, &"7".repeat(VALUE_BYTES_MAX / 2));
    group.emit(receipt, "", "ab").unwrap();
    group.call(Nack { queue: "q".into(), receipt, reject: true, ..Nack::default() }).unwrap();

    let mut stepper = Stepper::new(0, group.state.due_work().pop_first().unwrap(), |_| 0, DATE_MS);
    let mut pages = 0;
    while let Some(request) = stepper.request().cloned() {
        let brings_data = matches!(&request, Request::ApplyTransfer(it) if it.step.len() > VALUE_BYTES_MAX / 2);
        pages += usize::from(brings_data);
        let is_refused = brings_data && pages > 1;
        let full = Error::new(ErrorCode::QueueFull, "short of space");
        if matches!(stepper.answer(if is_refused { Err(full) } else { group.call(request) }), Some(Next::Retry(_))) {
            break;
        }
    }
    assert_eq!((pages, group.letters(["q", "dead"]), group.values_on_disk()), (2, ["a".into(), String::new()], 4));
    group.run();
    assert_eq!(group.events("dead", group.messages("dead")[0].id), "ab");
}

#[test]
fn at_the_quota_a_job_that_has_begun_goes_on_and_the_streams_of_ended_jobs_are_dropped() {
    let (mut group, first) = running();
    group.submit("q", "b", BatchJob::default());
    let second = group.take("q");
    let shares = vec![(Table::JobDataBytes as u8, 1_000)];
    group.payer = Some(Payer::from(Terms { identity: Identity::named("shop"), shares, ..Terms::default() }));
    group.run_many(first, 0..2, &"1".repeat(1_000));
    assert_eq!(group.emit(first, "", &"a".repeat(200)), Ok(200));

    assert_eq!(group.emit(second, "", "a"), Err(ErrorCode::TooLarge));
    assert_eq!(group.call(SaveProgress::new("q", second, "1")).unwrap_err().code, ErrorCode::TooLarge);
    assert!(group.resume_all("q", second, "").1.history.wait_ms > 0);
    group.finish(first);
    assert_eq!(group.page("q", first.id, 0).missed, 0);
    assert_eq!(group.emit(second, "", "a"), Ok(1));
    assert_eq!(group.page("q", first.id, 0).missed, 200);
}

#[test]
fn an_erased_deduplication_id_still_counts_and_may_equal_one_that_a_sender_has_chosen() {
    use trine_protocol::operations::answer;
    use trine_protocol::queue::{Enqueue, EnqueueOptions, Submit};

    let (mut group, _) = running();
    let hash = format!("{}{:032x}", crate::history::HASH_PREFIX, xxhash_rust::xxh3::xxh3_128(b"abc"));
    let is_duplicate = |group: &mut Group, id: &str| {
        let options = EnqueueOptions { dedup_id: id.into(), ..Default::default() };
        let send = Enqueue { queue: "q".into(), options: Some(options.into()), ..Default::default() };
        answer::<Submit>(group.call(Submit::new(send)).unwrap()).unwrap().duplicate
    };
    assert!(["abc", &hash, "other"].iter().all(|id| !is_duplicate(&mut group, id)));
    group.call(EraseHistory::queue("q", 0)).unwrap();
    assert!(["abc", "other"].iter().all(|id| is_duplicate(&mut group, id)));
    group.state_at(86_400_000, 0);
    assert!(!is_duplicate(&mut group, "abc"));
}

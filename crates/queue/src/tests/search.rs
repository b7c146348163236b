//! Searches against a plain filter, removals against what was counted, and the health and history of a queue.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use proptest::prelude::*;
use trine_primitives::ids::At;
use trine_protocol::limits::{FINISHED_MAX, SEARCH_LOOKS_MAX, TASKS_MAX};
use trine_protocol::queue::*;
use trine_protocol::{Error, ErrorCode};

use super::disk::Disk;
use crate::{Answer, Command, Instants, State, Waiters};

const QUEUE: &str = "q";

#[derive(Default)]
struct Bench {
    state: State,
    disk: Disk,
    index: u64,
    now_ms: u64,
    bodies: BTreeMap<u64, Bytes>,
}

impl Bench {
    fn now(&self) -> Instants {
        Instants { log_ms: self.now_ms, elapsed_ms: self.now_ms }
    }

    /// Begins an entry, this much later.
    fn pass(&mut self, ms: u64) -> At {
        (self.index, self.now_ms) = (self.index + 1, self.now_ms + ms);
        let at = At { index: self.index, log_ms: self.now_ms, elapsed_ms: self.now_ms, generation: 0, token_floor: 0 };
        self.state.begin_entry(at);
        self.state.expire(at.log_ms, at.elapsed_ms);
        at
    }

    fn apply(&mut self, command: Command) -> Answer {
        let at = self.pass(1);
        self.state.apply(at, &command).unwrap()
    }

    fn restart(&mut self) {
        self.state.check_invariants();
        self.disk.checkpoint(&mut self.state);
        self.state = self.disk.restore(self.state.engine.store.capacity);
        self.pass(1);
    }

    fn send(&mut self, body: &str, delay_ms: u64) -> u64 {
        let body = Bytes::from(body.to_owned());
        let options =
            EnqueueOptions { delay_ms, task: trine_task_formats::task_of(&body), ..EnqueueOptions::default() };
        self.bodies.insert(self.index + 1, body.clone());
        self.apply(Command::Enqueue(Enqueue {
            queue: QUEUE.into(),
            body,
            if_token: None,
            options: Some(options.into()),
        }));
        self.index
    }

    fn take(&mut self) -> Option<Receipt> {
        let dequeue = Dequeue { queue: QUEUE.into(), visibility_ms: 500, ..Dequeue::default() };
        let Answer::Delivered(taken) = self.apply(Command::Dequeue(dequeue)) else { panic!("no delivery") };
        taken.first().map(|message| Receipt { id: message.id, token: message.token })
    }

    /// Fails the next message; without a delay for good.
    fn fail(&mut self, reason: &str, delay_ms: Option<u32>) {
        let Some(receipt) = self.take() else { return };
        let (reason, reject) = (reason.to_owned(), delay_ms.is_none());
        self.apply(Command::Nack(Nack { queue: QUEUE.into(), receipt, reason, delay_ms, reject, if_token: None }));
    }

    fn finish(&mut self, takes_ms: u64) {
        let Some(Receipt { id, token }) = self.take() else { return };
        self.now_ms += takes_ms - 1;
        self.apply(Command::Ack(Ack { queue: QUEUE.into(), which: AckWhich::Receipt { id, token }, if_token: None }));
    }

    fn step(&self, search: &SearchMessages) -> Result<MessagesFound, Error> {
        let fill = |message: PeekedMessage| Some(PeekedMessage { body: self.bodies[&message.id].clone(), ..message });
        Ok(self.state.search(self.now(), 0, search)?.finish(&fill))
    }

    fn steps(&self, mut search: SearchMessages) -> Vec<MessagesFound> {
        let mut all = vec![self.step(&search).unwrap()];
        while let Some(MessagesFound { next: next @ Some(_), .. }) = all.last() {
            search.after = *next;
            all.push(self.step(&search).unwrap());
        }
        all
    }

    fn list(&self, filter: MessageFilter, count_max: u32) -> Vec<FoundMessage> {
        let mut search = SearchMessages::new(QUEUE, filter, Wanted::Messages);
        search.count_max = count_max;
        let steps = self.steps(search);
        assert!(steps.iter().all(|step| step.messages.len() <= count_max as usize));
        steps.into_iter().flat_map(|step| step.messages).collect()
    }

    fn picks(&self, filter: MessageFilter, as_of: Option<Moment>) -> Vec<Pick> {
        let mut search = SearchMessages::new(QUEUE, filter, Wanted::Picks);
        search.as_of = as_of;
        self.steps(search).into_iter().flat_map(|step| step.picks).collect()
    }

    fn change(&mut self, picks: Vec<Pick>, retry: Option<RetryPace>) -> u32 {
        match self.apply(Command::ChangeMessages(ChangeMessages::new(QUEUE, picks, retry))) {
            Answer::MessagesChanged(changed) => changed.messages,
            other => panic!("{other:?}"),
        }
    }

    fn health(&self) -> QueueHealth {
        *self.state.show(self.now(), QUEUE).line.health.unwrap_or_default()
    }

    fn act(&mut self, (kind, number): (u8, u64)) {
        match kind {
            0 | 1 => drop(self.send(&format!("body {number}"), 0)),
            2 => drop(self.send(&format!("body {number}"), 100 * number)),
            3 => drop(self.take()),
            4 => self.fail(&format!("order {number}"), None),
            5 => self.fail("late", Some(100 * number as u32)),
            6 => self.finish(1),
            7 => {
                drop(self.apply(Command::Redrive(Redrive { queue: QUEUE.into(), count_max: 1, ..Redrive::default() })))
            }
            _ => drop(self.pass(100 * number)),
        }
    }

    /// The state and the token of each message.
    fn looks(&self) -> BTreeMap<u64, (SearchState, u64)> {
        let all = self.list(MessageFilter::default(), 256).into_iter();
        all.map(|found| (found.message.id, (found.state(), found.message.token))).collect()
    }
}

fn with_text(state: Option<SearchState>, text: &str) -> MessageFilter {
    let mut filter = MessageFilter::of(state);
    text.clone_into(&mut filter.text);
    filter
}

fn states() -> impl Strategy<Value = Option<SearchState>> {
    use SearchState::*;
    prop::option::of(prop::sample::select(vec![Ready, Scheduled, Retrying, InFlight, Dead]))
}

fn acts() -> impl Strategy<Value = Vec<(u8, u64)>> {
    prop::collection::vec((0..9_u8, 0..6_u64), 0..60)
}

proptest! {
    #[test]
    fn pages_of_any_size_have_each_match_once_and_the_newest_first(acts in acts(), state in states(), size in 1..5_u32) {
        let mut bench = Bench::default();
        acts.into_iter().for_each(|act| bench.act(act));
        bench.restart();
        let mut expected = Vec::from_iter(bench.looks().into_iter().rev().filter_map(|(id, (own, _))| {
            (state.is_none_or(|state| state == own) && bench.bodies[&id].ends_with(b"3")).then_some(id)
        }));
        if state == Some(SearchState::Dead) {
            expected.sort_by_key(|id| std::cmp::Reverse(bench.state.engine.store.dead_letter(*id).since_ms));
        }
        let found = bench.list(with_text(state, "BODY 3"), size);
        prop_assert_eq!(Vec::from_iter(found.iter().map(|found| found.message.id)), expected);
    }

    #[test]
    fn a_removal_takes_what_was_counted_and_has_not_changed(before in acts(), between in acts(), state in states()) {
        let mut bench = Bench::default();
        bench.pass(1);
        before.into_iter().for_each(|act| bench.act(act));
        let counted = bench.step(&SearchMessages::new(QUEUE, MessageFilter::of(state), Wanted::Count)).unwrap();
        let mut unchanged = bench.looks();
        unchanged.retain(|_, (own, _)| state.is_none_or(|state| state == *own));
        prop_assert_eq!(counted.matched, unchanged.len() as u64);
        for act in between {
            bench.act(act);
            let now = bench.looks();
            unchanged.retain(|id, look| now.get(id) == Some(look));
        }
        let picks = bench.picks(MessageFilter::of(state), Some(counted.as_of));
        prop_assert_eq!(BTreeSet::from_iter(picks.iter().map(|pick| pick.id)), unchanged.into_keys().collect());
    }
}

#[test]
fn a_message_that_changes_after_it_was_picked_stays() {
    let mut bench = Bench::default();
    let [first, _] = ["a", "b"].map(|body| bench.send(body, 0));
    let picks = bench.picks(MessageFilter::default(), None);
    bench.fail("again", Some(0));
    assert_eq!(bench.change(picks, None), 1);
    assert_eq!(Vec::from_iter(bench.looks().into_keys()), [first]);
}

#[test]
fn a_delivery_that_is_taken_up_again_after_the_count_stays() {
    let mut bench = Bench::default();
    bench.send("a", 0);
    let receipt = bench.take().unwrap();
    bench.pass(500);
    let in_flight = MessageFilter::of(Some(SearchState::InFlight));
    let as_of = bench.step(&SearchMessages::new(QUEUE, in_flight.clone(), Wanted::Count)).unwrap().as_of;
    bench.apply(Command::Retime(Retime {
        queue: QUEUE.into(),
        timeouts: vec![NewTimeout { receipt, visibility_ms: 900 }],
    }));
    assert_eq!([None, Some(as_of)].map(|as_of| bench.picks(in_flight.clone(), as_of).len()), [1, 0]);
}

#[test]
fn a_search_stops_at_its_moment_and_refuses_one_that_has_not_come() {
    let mut bench = Bench::default();
    bench.send("counted", 0);
    let mut search = SearchMessages::new(QUEUE, MessageFilter::default(), Wanted::Picks);
    search.as_of = Some(bench.step(&search).unwrap().as_of);
    bench.send("later", 0);
    assert_eq!(bench.step(&search).unwrap().examined, 1);
    search.as_of = Some(Moment { id: 900, token: 899 });
    assert_eq!(bench.step(&search).unwrap_err().code, ErrorCode::VersionMismatch);
}

#[test]
fn a_replica_that_has_restarted_refuses_an_earlier_moment() {
    let mut bench = Bench::default();
    bench.send("a", 0);
    let mut search = SearchMessages::new(QUEUE, MessageFilter::default(), Wanted::Picks);
    search.as_of = Some(bench.step(&search).unwrap().as_of);
    bench.fail("declined", None);
    bench.restart();
    assert_eq!(bench.step(&search).unwrap_err().code, ErrorCode::VersionMismatch);
}

#[test]
fn a_step_is_bounded_and_a_text_is_found_however_json_writes_it() {
    let mut bench = Bench::default();
    let escaped = bench.send(r#"{"to": "M\u00fcller \"M\"\n\u00d6zil \ud83d\ude00 \ud83d"}"#, 0);
    for _ in 0..3 * SEARCH_LOOKS_MAX {
        bench.send("other", 0);
    }
    for text in ["müller", "MÜLLER \"m", "\"\nözil 😀", r"\u00fc"] {
        let steps = bench.steps(SearchMessages::new(QUEUE, with_text(None, text), Wanted::Picks));
        assert!(steps.iter().all(|step| step.examined <= 256));
        assert_eq!(steps.iter().map(|step| step.examined).sum::<u64>(), steps[0].total);
        assert_eq!(Vec::from_iter(steps.iter().flat_map(|step| &step.picks).map(|pick| pick.id)), [escaped]);
    }
    let mut by_key = MessageFilter::default();
    by_key.key = "none".into();
    assert_eq!(bench.steps(SearchMessages::new(QUEUE, by_key, Wanted::Count)).len(), 4);
}

#[test]
fn a_retry_keeps_its_rate_and_prolongs_no_back_off() {
    let mut bench = Bench::default();
    for delay_ms in [None, Some(60_000), Some(300), Some(60_000)] {
        bench.send("m", 0);
        bench.fail("down", delay_ms);
    }
    bench.send("scheduled", 60_000);
    let pace = RetryPace { per_second: 1, earlier: 1, chosen: false };
    assert_eq!(bench.change(bench.picks(MessageFilter::default(), None), Some(pace)), 4);
    let due = bench.list(MessageFilter::default(), 9).into_iter().rev().map(|found| found.message.due_in_ms);
    assert_eq!(Vec::from_iter(due), [1_000, 2_000, 295, 4_000, 59_999]);
    bench.restart();
}

#[test]
fn a_queue_fails_for_as_long_as_its_jobs_back_off_also_after_a_restart() {
    let mut bench = Bench::default();
    for _ in 0..100 {
        bench.send("m", 0);
    }
    (0..40).for_each(|_| bench.finish(1));
    (0..32).for_each(|number| bench.fail(&format!("503 for order {number}"), Some(3_600_000)));
    assert_eq!((bench.health().retrying, bench.health().failing), (32, None), "half is not most");
    bench.fail("503 for order 7", Some(3_600_000));
    bench.pass(600_000);
    let failing = Failing { failed: 33, attempts: 64, for_ms: 600_064, reason: "503 for order 7".into() };
    assert_eq!(bench.health().failing, Some(failing.clone()));
    let explained = bench.state.explain(bench.now(), QUEUE, &About::Queue, Waiters::default());
    assert_eq!(explained.summary, "for 10m, most attempts fail (33 of the last 64), the last with: 503 for order 7");
    assert_eq!(explained.further[1].sentence, "33 messages wait to retry, after: * for order *");
    bench.finish(1);
    assert!(bench.health().failing.is_some(), "one success is no recovery");
    bench.restart();
    assert_eq!(bench.health().failing, Some(Failing { attempts: 33, for_ms: 600_067, ..failing }));
    bench.finish(1);
    assert!(bench.health().failing.is_some(), "nor after a restart");
    (0..40).for_each(|_| {
        bench.send("m", 0);
        bench.finish(1);
    });
    assert_eq!((bench.health().retrying, bench.health().failing), (33, None));
}

#[test]
fn failures_that_leave_nothing_to_retry_are_forgotten() {
    let mut bench = Bench::default();
    for _ in 0..5 {
        bench.send("m", 0);
        bench.fail("declined", None);
    }
    assert!(bench.health().failing.is_some());
    bench.pass(300_000);
    assert_eq!((bench.health().failing, bench.health().died_ms), (None, Some(300_000)));
}

#[test]
fn a_message_that_times_out_again_and_again_is_named_until_it_goes() {
    let mut bench = Bench::default();
    let id = bench.send("poison", 0);
    for attempt in 0..5 {
        assert_eq!(bench.health().looping, None, "after {attempt}");
        bench.take();
        bench.pass(500);
    }
    bench.take();
    assert_eq!(bench.health().looping, Some(Looping { id, attempts: 5, for_ms: 2_506, reason: "timed out".into() }));
    bench.send("other", 0);
    bench.change(bench.picks(MessageFilter::of(Some(SearchState::InFlight)), None), None);
    assert_eq!(bench.health().looping, None);
}

#[test]
fn the_start_of_a_pause_outlasts_a_restart_and_a_second_pause() {
    let mut bench = Bench::default();
    let set = |flow| Command::SetFlow(SetFlow { queue: QUEUE.into(), flow });
    bench.apply(set(Flow::Paused));
    bench.pass(1_000);
    bench.apply(set(Flow::Paused));
    bench.restart();
    assert_eq!(bench.health().paused_ms, Some(1_002));
    bench.apply(set(Flow::Open));
    assert_eq!(bench.health().paused_ms, None);
}

#[test]
fn the_history_has_the_last_jobs_and_each_task_and_is_in_no_record() {
    let mut bench = Bench::default();
    let job = |task: &str| format!(r#"{{"task":"{task}"}}"#);
    let mail = bench.send(&job("mail"), 0);
    bench.fail("once", Some(0));
    bench.finish(41);
    let pay = bench.send(&job("pay"), 0);
    bench.fail("declined", None);
    bench.change(bench.picks(MessageFilter::default(), None), None);
    let history = |bench: &Bench, jobs| bench.state.history(bench.now(), &ShowHistory::new(QUEUE, jobs)).unwrap();
    let QueueHistory { finished, tasks, .. } = history(&bench, true);
    let jobs =
        Vec::from_iter(finished.iter().map(|it| (it.id, it.task.as_str(), it.outcome, it.attempts, it.duration_ms)));
    assert_eq!(jobs, [(pay, "pay", JobState::Dead, 1, Some(1)), (mail, "mail", JobState::Done, 2, Some(41))]);
    let figures = Vec::from_iter(tasks.iter().map(|it| (it.done, it.failed, it.dead, it.mean_ms(), it.longest_ms)));
    assert_eq!(figures, [(1, 1, 0, Some(21), 41), (0, 1, 1, Some(1), 1)]);
    assert_eq!(history(&bench, false).samples, [TrafficSample { at_ms: 0, sent: 2, acknowledged: 1, failed: 2 }]);
    for number in 0..2 * FINISHED_MAX {
        bench.send(&job(&format!("task{number}")), 0);
        bench.finish(1);
    }
    let QueueHistory { finished, tasks, .. } = history(&bench, true);
    assert_eq!((finished.len(), tasks.len()), (FINISHED_MAX, TASKS_MAX + 1));
    bench.restart();
    assert_eq!(history(&bench, true).finished, []);
}

#[test]
fn a_declined_message_is_found_as_ready_and_as_retrying() {
    let mut bench = Bench::default();
    let ids = [bench.send("a", 0), bench.send("b", 0)];
    let dequeue = Command::Dequeue(Dequeue { queue: QUEUE.into(), consumer: "old".into(), ..Dequeue::default() });
    for id in ids {
        bench.apply(dequeue.clone());
        bench.apply(Command::Decline(Decline::new(QUEUE, Receipt { id, token: bench.index }, "unknown task")));
    }
    bench.restart();
    let retrying = || MessageFilter::of(Some(SearchState::Retrying));
    assert_eq!(bench.list(MessageFilter::of(Some(SearchState::Ready)), 9).len(), 2);
    let causes = bench.step(&SearchMessages::new(QUEUE, retrying(), Wanted::Causes)).unwrap().causes;
    assert_eq!(Vec::from_iter(causes.iter().map(|group| group.cause.as_str())), ["unknown task"]);
    assert_eq!(bench.health().retrying, 0, "clients subtract this number from that of the delayed messages");

    let mut picks = bench.picks(retrying(), None);
    let mut bury = ChangeMessages::new(QUEUE, picks.split_off(1), None);
    bury.bury = true;
    bench.apply(Command::ChangeMessages(bury));
    assert_eq!(bench.change(picks, Some(RetryPace::default())), 1);
    bench.apply(dequeue);
    let states = Vec::from_iter(bench.looks().into_values().map(|(state, _)| state));
    assert_eq!(states, [SearchState::InFlight, SearchState::Dead]);
}

//! What a job keeps when it moves, and the jobs that stay.

use super::*;
use crate::commands::dequeue;

impl Group {
    pub(super) fn submit(&mut self, queue: &str, letter: &str, job: BatchJob) -> u64 {
        let back_off = Some(BackOff::Fixed { ms: 70 });
        let options = Some(Box::new(EnqueueOptions { max_deliveries: 2, back_off, ..EnqueueOptions::default() }));
        let message = BatchMessage { options, job: Some(Box::new(job)), ..BatchMessage::new(letter.to_owned()) };
        let Ok(Response::EnqueueBatch(stored)) = self.call(EnqueueBatch::new(queue, [message])) else { panic!() };
        stored.results(1).remove(0).unwrap().id
    }

    pub(super) fn take(&mut self, queue: &str) -> Receipt {
        let (at, dequeue) = (self.next_entry(), Dequeue { queue: queue.into(), ..Dequeue::default() });
        let taken = dequeue::dequeue(&mut self.state.engine, at, &dequeue).unwrap().remove(0);
        Receipt { id: taken.id, token: taken.token }
    }

    pub(super) fn nack(&mut self, queue: &str, reject: bool) {
        let receipt = self.take(queue);
        self.call(Nack {
            queue: queue.into(),
            receipt,
            delay_ms: None,
            reason: "declined".into(),
            reject,
            if_token: None,
        })
        .unwrap();
    }

    pub(super) fn job(&self, queue: &str, job: impl Into<WhichJob>) -> JobShown {
        self.state.show_job(Instants::default(), queue, &job.into()).unwrap()
    }

    pub(super) fn explained(&self, queue: &str, about: About) -> String {
        let further = self.state.explain(Instants::default(), queue, &about, Default::default()).further;
        Vec::from_iter(further.into_iter().map(|cause| cause.sentence)).join("\n")
    }

    pub(super) fn move_on(&mut self, queue: &str, to: &str) {
        self.start(queue, to, 0);
        self.run();
    }
}

/// `q` moves its dead messages to `dead`.
pub(super) fn with_dead_letters() -> Group {
    let mut group = Group::with(&["dead"]);
    group.call(Amend::new("q", vec![Setting::DeadTo("dead".into())])).unwrap();
    group
}

pub(super) fn unique(key: &str) -> BatchJob {
    BatchJob { unique: Some(Unique { key: key.into(), ..Unique::default() }), keep_ms: 9_000, ..BatchJob::default() }
}

fn join_of_two(group: &mut Group, rule: Join) -> u64 {
    let id = group.submit("q", "j", BatchJob { join: Some(Join { members: 2, ..rule }), ..BatchJob::default() });
    for (place, letter) in (0..).zip(["a", "b"]) {
        let member = Some(Member { queue: "q".into(), id, place });
        group.submit("q", letter, BatchJob { member, ..BatchJob::default() });
    }
    id
}

#[test]
fn a_job_comes_back_with_its_limits_its_key_and_its_ending() {
    let mut group = with_dead_letters();
    group.submit("q", "a", unique("k"));
    group.nack("q", true);
    group.run();
    assert_eq!(group.state.totals().jobs.unique_keys, 0, "a dead letter holds no key");
    group.move_on("dead", "");
    let id = group.messages("q")[0].id;
    group.nack("q", false);
    let shown = group.job("q", id);
    assert_eq!((shown.unique.as_str(), shown.message.unwrap().due_in_ms, shown.moves.is_some()), ("k", 70, true));
    group.call(RunJob { queue: "q".into(), job: id.into() }).unwrap();
    group.nack("q", false);
    assert_eq!(group.job("q", id).state, JobState::Dead);
    group.call(Purge { queue: "q".into(), state: None }).unwrap();
    assert_eq!(group.job("q", id).state, JobState::Removed);
}

#[test]
fn a_task_has_its_default_limit_except_as_a_dead_letter() {
    let has_default_limit = |group: &mut Group, queue| {
        let id = group.messages(queue)[0].id;
        group.state.engine.store.has_default_limit(id)
    };
    let mut group = with_dead_letters();
    group.submit("q", r#"{"task":"pay","sent_with_default":"both"}"#, BatchJob::default());
    group.nack("q", true);
    group.run();
    assert!(!has_default_limit(&mut group, "dead"));
    group.move_on("dead", "");
    assert!(has_default_limit(&mut group, "q"));
}

#[test]
fn the_first_id_tells_where_the_job_is_and_reaches_it_again_when_it_is_back() {
    let mut group = with_dead_letters();
    let first = group.submit("q", "a", BatchJob::default());
    let mut earlier = vec![JobPlace { queue: "q".into(), id: first }];
    let cancel = || CancelJob { queue: "q".into(), job: first.into() };
    for _ in 0..2 {
        group.nack("q", true);
        group.run();
        let (shown, there) = (group.job("q", first), group.messages("dead")[0].id);
        let summary = format!("it is dead: rejected, 'declined'; it has moved to queue 'dead' as job {there}");
        assert_eq!((shown.state, &shown.summary), (JobState::Dead, &summary));
        assert_eq!(shown.moves.unwrap().to, Some(JobPlace { queue: "dead".into(), id: there }));
        assert_eq!(group.explained("q", About::Message(shown.id)), summary);
        assert!(group.call(cancel()).unwrap_err().message.ends_with(&summary));
        group.move_on("dead", "");
        let (shown, back) = (group.job("q", first), group.messages("q")[0].id);
        assert_eq!((shown.id, shown.state), (back, JobState::Waiting));
        assert_eq!(shown.moves.unwrap().earlier, earlier);
        assert_eq!(group.job("dead", there).summary, format!("it has moved to queue 'q' as job {back}"));
        earlier.insert(0, JobPlace { queue: "q".into(), id: back });
    }
    group.call(cancel()).unwrap();
    assert_eq!((group.job("q", first).state, group.state.len()), (JobState::Cancelled, 0));
    group.state.expire(604_800_000, DATE_MS);
    assert_eq!(group.job("q", first).state, JobState::Gone);
}

#[test]
fn a_job_whose_key_is_held_stays_and_holds_up_no_other() {
    let mut group = with_dead_letters();
    for (letter, job) in [("a", unique("k")), ("b", BatchJob::default()), ("c", unique("k")), ("d", unique("l"))] {
        group.submit("q", letter, job);
        group.nack("q", true);
    }
    group.run();
    group.move_on("dead", "");
    assert_eq!(group.letters(["q", "dead"]), ["abd", "c"]);
    assert!(
        group.explained("dead", About::Queue).contains("has taken 3 of 4 messages, and has failed: some jobs stay")
    );
    group.call(CancelJob { queue: "q".into(), job: "k".into() }).unwrap();
    group.move_on("dead", "");
    assert_eq!((group.letters(["q"]), group.task("dead").state), (["bdc".into()], MoveState::Completed));
}

#[test]
fn joins_and_members_stay_while_other_messages_move() {
    let mut group = with_dead_letters();
    let join = join_of_two(&mut group, Join::default());
    group.nack("q", true);
    group.send("q", "c");
    group.run();
    assert_eq!((group.job("q", join).state, group.letters(["dead"])), (JobState::Dead, ["j".into()]));
    group.call(Purge { queue: "dead".into(), state: None }).unwrap();
    assert!(group.explained("q", About::Queue).contains("2 dead messages stay here"));
    assert!(group.explained("q", About::Message(join)).starts_with("the dead-letter queue has got a copy"));
    assert_eq!(group.explained("q", About::Message(join + 1)), "it belongs to a join, and stays here");
    group.move_on("q", "dead");
    assert_eq!((group.letters(["q", "dead"]), group.task("q").state), (["jab".into(), "c".into()], MoveState::Failed));
    group.send("q", "d");
    group.nack("q", true);
    group.nack("q", true);
    group.run();
    assert_eq!(group.letters(["q", "dead"]), ["jab", "cd"]);
    group.call(Redrive { queue: "q".into(), ..Redrive::default() }).unwrap();
    assert_eq!(group.job("q", join).state, JobState::Delayed);
}

#[test]
fn a_join_that_has_lost_a_member_runs_only_by_hand() {
    let rules = [OnDead::Fail, OnDead::Count, OnDead::Wait];
    for (on_dead, is_below_level_4) in rules.into_iter().flat_map(|rule| [(rule, false), (rule, true)]) {
        let mut group = Group { is_below_level_4, ..Group::default() };
        let join = join_of_two(&mut group, Join { on_dead, ..Join::default() });
        group.call(CancelJob { queue: "q".into(), job: (join + 1).into() }).unwrap();
        let Receipt { id, token } = group.take("q");
        group.call(Ack { queue: "q".into(), which: AckWhich::Receipt { id, token }, if_token: None }).unwrap();
        group.call(Redrive { queue: "q".into(), ..Redrive::default() }).unwrap();
        group.next_entry();
        assert_eq!(group.job("q", join).state, if is_below_level_4 { JobState::Waiting } else { JobState::Dead });
        assert_eq!(group.explained("q", About::Message(join)).contains("run starts it"), !is_below_level_4);
        group.call(RunJob { queue: "q".into(), job: join.into() }).unwrap();
        assert_eq!(group.job("q", join).state, JobState::Waiting);
    }
}

#[test]
fn an_edit_that_a_newer_one_has_replaced_does_not_come_back() {
    let edit =
        || BatchJob { unique: Some(Unique { key: "k".into(), replace: true, latest_ms: 0 }), ..BatchJob::default() };
    for moves_at_once in [true, false] {
        let mut group = with_dead_letters();
        for letter in ["a", "b"] {
            group.submit("q", letter, edit());
            group.nack("q", true);
            if moves_at_once {
                group.run();
            }
        }
        group.run();
        group.move_on("dead", "");
        assert_eq!(group.letters(["q", "dead"]), ["b", "a"]);
    }
}

#[test]
fn a_job_that_comes_back_waits_for_the_worker_of_a_cancelled_one() {
    let mut group = with_dead_letters();
    let first = group.submit("q", "a", unique("k"));
    group.nack("q", true);
    group.run();
    group.submit("q", "b", unique("k"));
    let receipt = group.take("q");
    group.call(CancelJob { queue: "q".into(), job: "k".into() }).unwrap();
    group.move_on("dead", "");
    assert_eq!(group.job("q", first).state, JobState::Delayed);
    group.call(GiveBack { queue: "q".into(), receipts: vec![receipt] }).unwrap();
    assert_eq!(group.job("q", first).state, JobState::Waiting);
}

#[test]
fn a_circle_of_dead_letter_queues_ends() {
    let mut group = with_dead_letters();
    group.call(Amend::new("dead", vec![Setting::DeadTo("q".into())])).unwrap();
    group.send("q", "a");
    for queue in ["q", "dead"].into_iter().cycle().take(101) {
        group.nack(queue, true);
        group.run();
    }
    assert_eq!((group.letters(["q", "dead"]), group.state.due_moves().len()), (["a".into(), "".into()], 0));
    assert!(group.explained("q", About::Message(group.messages("q")[0].id)).contains("gone round"));
}

#[test]
fn a_body_that_the_target_can_never_hold_stays_and_holds_up_no_other() {
    for overflow in [Overflow::Reject, Overflow::DropOldest] {
        let mut group = Group::with(&["q"]);
        group.declare("small", Policy { bytes_max: 3, overflow, ..Policy::default() });
        group.submit("q", "large", BatchJob::default());
        group.send("q", "a");
        group.move_on("q", "small");
        assert_eq!(group.task("q").state, MoveState::Failed);
        group.send("q", "b");
        group.kill("q", "small");
        group.run();
        assert_eq!(group.letters(["q", "small"]), ["l", "ab"]);
        assert!(group.state.due_moves().is_empty());
    }
}

#[test]
fn a_job_that_goes_round_takes_its_unique_key_again_or_stays_dead() {
    for is_held in [false, true] {
        let mut group = with_dead_letters();
        group.call(Amend::new("dead", vec![Setting::DeadTo("q".into())])).unwrap();
        let first = group.submit("q", "a", unique("k"));
        group.nack("q", true);
        group.run();
        let other = is_held.then(|| group.submit("q", "b", unique("k")));
        group.nack("dead", true);
        group.run();
        let back = group.job("q", first);
        assert_eq!(back.state, if is_held { JobState::Dead } else { JobState::Waiting });
        assert_eq!(group.job("q", "k").id, other.unwrap_or(back.id));
    }
}

#[test]
fn a_job_goes_back_along_a_chain_and_past_one_without_a_home() {
    let mut group = Group::with(&["second", "third"]);
    group.send("third", "xy");
    group.send("first", "a");
    for (from, to) in [("first", "second"), ("second", "third")] {
        group.kill(from, to);
        group.run();
    }
    group.move_on("third", "");
    group.move_on("second", "");
    assert_eq!(group.letters(["first", "second", "third"]), ["a", "", "xy"]);
}

#[test]
fn a_paused_queue_tells_after_a_restart_why_a_job_was_declined() {
    let mut group = Group::default();
    group.send("q", "a");
    let receipt = group.take("q");
    group.call(Decline::new("q", receipt, "unknown task 'payout'")).unwrap();
    group.set_flow("q", Flow::Paused);
    group.pass(60_000);
    group.restart();
    for about in [About::Queue, About::Message(receipt.id)] {
        let explained = group.explained("q", about);
        assert!(explained.contains("unknown task 'payout'"), "{explained}");
    }
}

//! What moves promise while jobs are in transit.

use trine_primitives::ledger::{Identity, Table, Terms};

use super::jobs::{unique, with_dead_letters};
use super::*;
use crate::transfers::Stepper;

const WEEK_MS: u64 = 604_800_000;

/// `q` moves its dead messages to `dead`.
fn group() -> Group {
    with_dead_letters()
}

impl Group {
    /// Runs the first piece of work until jobs are in transit, and then crashes its leader.
    pub(super) fn depart(&mut self) {
        let mut stepper = Stepper::new(0, self.state.due_work().pop_first().unwrap(), |_| 0, DATE_MS);
        while !self.state.engine.store.has_jobs_in_transit() {
            stepper.answer(self.call(stepper.request().unwrap().clone()));
        }
    }

    pub(super) fn set_flow(&mut self, queue: &str, flow: Flow) {
        self.call(SetFlow { queue: queue.into(), flow }).unwrap();
    }

    pub(super) fn send_with(&mut self, queue: &str, letters: &str, options: EnqueueOptions) {
        let message = |letter: char| BatchMessage {
            options: Some(Box::new(options.clone())),
            ..BatchMessage::new(letter.to_string())
        };
        self.call(EnqueueBatch::new(queue, letters.chars().map(message))).unwrap();
    }

    pub(super) fn pass(&mut self, ms: u64) {
        self.now_ms += ms;
        self.next_entry();
        self.run();
    }

    pub(super) fn losses(&self) -> Vec<String> {
        let losses = self.state.list_losses(self.now(), &ListLosses::default()).losses;
        losses.into_iter().map(|loss| format!("{} {} {}", loss.queue, loss.kind, loss.count)).collect()
    }
}

#[test]
fn no_command_reaches_a_job_in_transit_but_each_read_shows_it() {
    let mut group = group();
    let id = group.submit("q", "a", unique("k"));
    group.nack("q", true);
    group.depart();
    let redriven = group.call(Redrive { queue: "q".into(), ..Redrive::default() });
    assert_eq!(redriven, Ok(Response::Redrive(Redriven::default())));
    assert_eq!(group.call(CancelJob { queue: "q".into(), job: "k".into() }).unwrap_err().code, ErrorCode::Overloaded);
    assert_eq!(group.call(RunJob { queue: "q".into(), job: id.into() }).unwrap_err().code, ErrorCode::Overloaded);
    assert_eq!((group.job("q", "k").state, group.state.show(group.now(), "q").line.dead), (JobState::Dead, 1));
    assert!(group.explained("q", About::Message(id)).contains("on its way to queue 'dead'"));
    group.run();
    assert_eq!(group.letters(["q", "dead"]), ["", "a"]);
}

#[test]
fn a_refused_job_goes_back_as_it_was_and_its_queue_shows_why() {
    let mut group = group();
    group.submit("q", "a", unique("k"));
    group.nack("q", true);
    let before = group.messages("q");
    group.depart();
    group.set_flow("dead", Flow::Draining);
    group.run();
    assert_eq!(group.messages("q"), before);
    assert_eq!(group.losses(), ["q transfer_blocked 1"]);
    group.set_flow("dead", Flow::Open);
    group.run();
    assert_eq!((group.letters(["q", "dead"]), group.losses().len()), (["".into(), "a".into()], 0));
}

#[test]
fn a_purge_and_a_deletion_cover_the_jobs_in_transit() {
    let purge = trine_protocol::Request::from(Purge { queue: "q".into(), state: Some(MessageState::Dead) });
    for request in [purge, DeleteQueue::new("q").into()] {
        let mut group = group();
        group.send("q", "abc");
        group.kill("q", "dead");
        group.depart();
        group.call(request).unwrap();
        group.run();
        assert!(group.state.is_empty() && group.state.due_work().is_empty());
    }
}

#[test]
fn its_id_and_its_key_find_a_job_for_as_long_as_it_exists() {
    let mut group = group();
    let first = group.submit("q", "a", BatchJob { keep_ms: 0, ..unique("k") });
    group.nack("q", true);
    assert_eq!(group.job("q", "k").id, first);
    (0..3).for_each(|_| group.pass(WEEK_MS));
    let letter = JobPlace { queue: "dead".into(), id: group.job("dead", "k").id };
    assert_eq!(group.job("q", "k").moves.unwrap().to, Some(letter));

    let holder = group.submit("q", "b", unique("k"));
    assert_eq!(group.job("q", "k").id, holder, "a dead job has freed its key");
    group.call(Purge { queue: "q".into(), state: None }).unwrap();
    group.move_on("dead", "");
    group.pass(WEEK_MS);
    assert_eq!(group.job("q", first).state, JobState::Waiting);

    group.call(Purge { queue: "q".into(), state: None }).unwrap();
    group.pass(WEEK_MS);
    assert_eq!((group.job("q", first).state, group.state.next_deadline_ms()), (JobState::Gone, None));
}

#[test]
fn the_sender_pays_once_and_its_full_quota_refuses_no_move() {
    let mut group = group();
    let team = Identity::named("team");
    group.payer =
        Some(Terms { identity: team.clone(), shares: vec![(Table::Messages as u8, 2)], ..Terms::default() }.into());
    group.send("q", "abc");
    group.payer = None;
    group.kill("q", "dead");
    group.run();
    assert_eq!((group.letters(["dead"]), group.state.ledger().of(Table::Messages, &team)), (["ab".into()], 2));
    group.move_on("dead", "");
    assert_eq!((group.letters(["q"]), group.state.ledger().of(Table::Messages, &team)), (["ab".into()], 2));
}

#[test]
fn a_blocked_source_delays_no_other_and_a_move_can_take_one_source() {
    let mut group = group();
    for (queue, letter) in [("old", "a"), ("q", "b"), ("old", "c"), ("third#1", "d"), ("q", "e")] {
        group.send(queue, letter);
        group.kill(queue, "dead");
        group.run();
    }
    group
        .call(StartMoveBySource::new(StartMove { queue: "dead".into(), ..StartMove::default() }, "third", None))
        .unwrap();
    group.run();
    assert_eq!((group.letters(["dead"]), group.task("dead").state), (["abce".into()], MoveState::Completed));

    group.set_flow("old", Flow::Draining);
    group.move_on("dead", "");
    assert_eq!(group.letters(["q", "dead"]), ["be", "ac"]);
    assert!(group.task("dead").trouble.starts_with("QueueDraining"));
    group.set_flow("old", Flow::Open);
    group.run();
    assert_eq!((group.letters(["old"]), group.task("dead").state), (["ac".into()], MoveState::Completed));
}

#[test]
fn a_task_keeps_its_rate_and_times_to_live_and_finds_the_partition_of_each_key() {
    for to in ["new", "new#0"] {
        let mut group = group();
        group.declare("new", Policy { partitions: 2, ..Policy::default() });
        (0..2).for_each(|number| group.declare(&partition_name("new", number), Policy::default()));
        let keys = ["a", "b", "c", "d", "e"];
        for key in keys {
            group.send_with("q", key, EnqueueOptions { key: key.into(), ttl_ms: 900, ..EnqueueOptions::default() });
        }
        group.start("q", to, 20);
        assert_eq!(group.run(), [100, 100, 50]);
        assert!(
            keys.into_iter().all(|key| group.letters([&partition_name("new", partition_of(key, 2))])[0].contains(key))
        );
        group.pass(900);
        assert!(group.state.is_empty());
    }
}

#[test]
fn a_task_passes_no_job_that_a_consumer_has_with_the_same_key() {
    let mut group = group();
    group.send_with("dead", "ab", EnqueueOptions { key: "k".into(), ..EnqueueOptions::default() });
    group.send("dead", "c");
    group.take("dead");
    group.move_on("dead", "q");
    assert_eq!(group.letters(["q"]), ["c"]);
    group.pass(30_000);
    assert_eq!((group.letters(["q"]), group.task("dead").state), (["cab".into()], MoveState::Completed));
}

#[test]
fn a_dead_letter_does_not_die_again_of_its_own_limit() {
    let mut group = group();
    group.send_with("q", "a", EnqueueOptions { max_deliveries: 1, ..EnqueueOptions::default() });
    group.nack("q", false);
    group.run();
    group.nack("dead", false);
    group.move_on("dead", "");
    assert_eq!(group.job("q", group.messages("q")[0].id).max_deliveries, Some(1));
}

#[test]
fn a_job_that_gets_too_old_in_its_back_off_becomes_a_dead_letter() {
    let mut group = group();
    group.call(Amend::new("q", vec![Setting::AgeMsMax(50)])).unwrap();
    group.submit("q", "a", BatchJob::default());
    group.nack("q", false);
    group.send("q", "b");
    group.pass(70);
    assert_eq!((group.letters(["dead"]), group.losses()), (["a".into()], vec!["q expired 2".into()]));
}

#[test]
fn a_message_with_all_its_headers_gets_its_past_and_finds_its_way_back() {
    let mut group = group();
    let headers = Vec::from_iter((0..HEADERS_MAX).map(|number| Header::new(number.to_string(), "")));
    group.call(EnqueueBatch::new("q", [BatchMessage { headers, ..BatchMessage::new("a") }])).unwrap();
    group.nack("q", true);
    group.run();
    group.move_on("dead", "");
    assert_eq!(group.letters(["q", "dead"]), ["a", ""]);
}

#[test]
fn refusals_and_losses_outlast_their_queue_and_a_restart_for_an_hour() {
    let mut group = group();
    group.declare("full", Policy { messages_max: 1, ..Policy::default() });
    group.declare("ring", Policy { messages_max: 1, overflow: Overflow::DropOldest, ..Policy::default() });
    group.send("full", "abc");
    group.send("ring", "ab");
    group.send_with("gone", "abc", EnqueueOptions { ttl_ms: 5, ..EnqueueOptions::default() });
    group.pass(5);
    group.restart();
    assert_eq!(group.losses(), ["full refused 2", "gone expired 3", "ring dropped 1"]);
    assert!(group.explained("gone", About::Queue).starts_with("3 messages have expired"));
    group.pass(3_600_000);
    group.send("full", "d");
    assert_eq!(group.losses(), ["full refused 1"]);
}

#[test]
fn no_job_passes_for_a_duplicate_of_a_purged_one_in_transit() {
    let mut group = group();
    group.submit("q", "a", unique("k"));
    group.start("q", "dead", 0);
    group.depart();
    group.call(Purge { queue: "q".into(), state: None }).unwrap();
    let again =
        Submit { unique: unique("k").unique, ..Submit::new(Enqueue { queue: "q".into(), ..Enqueue::default() }) };
    assert_eq!(group.call(again).unwrap_err().code, ErrorCode::Overloaded);
}

#[test]
fn rejected_jobs_do_not_use_up_the_room_of_their_target() {
    let mut group = group();
    group.declare("small", Policy { messages_max: 1, bytes_max: 3, ..Policy::default() });
    for body in ["large", "large", "large", "a"] {
        group.submit("q", body, BatchJob::default());
    }
    group.start("q", "small", 20);
    group.run();
    assert_eq!((group.letters(["small"]), group.task("q").state), (["a".into()], MoveState::Failed));
}

#[test]
fn a_cancelled_task_ends_after_the_messages_on_their_way() {
    for (has_departed, letters) in [(false, ["abc", ""]), (true, ["bc", "a"])] {
        let mut group = Group::with(&["q", "to"]);
        group.send("q", "abc");
        let task = group.start("q", "to", 1);
        if has_departed {
            group.depart();
        }
        group.call(CancelMove { queue: "q".into(), task }).unwrap();
        group.run();
        assert_eq!(
            (group.task("q").state, group.letters(["q", "to"])),
            (MoveState::Cancelled, letters.map(Into::into))
        );
    }
}

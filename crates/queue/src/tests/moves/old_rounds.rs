//! The entries of moves below feature level 5 keep their results, and a stream finishes what a log has left half done.

use super::jobs::{unique, with_dead_letters};
use super::steps::run;
use super::*;
use crate::legacy::copy_ids::{self, OLD_PREFIX};
use crate::request::past::for_target;
use crate::request::{CopyKind, TASK_PREFIX, steps_header};
use crate::{Command, MovedMessage, RecordMove, SettleMove};

/// `q` moves its dead messages to `dead`, at feature level 3 or 4.
fn at_level(level: u32) -> Group {
    let mut group = Group { is_below_level_4: level < 4, is_at_level_4: level == 4, ..Group::default() };
    group.declare("dead", Policy::default());
    group.call(Amend::new("q", vec![Setting::DeadTo("dead".into())])).unwrap();
    group
}

impl Group {
    fn replay(&mut self, command: Command) {
        self.restart();
        self.apply(command).unwrap();
    }

    fn pass_barrier(&mut self) {
        let at = self.next_entry();
        self.state.begin_after_upgrade(at);
        (self.is_below_level_4, self.is_at_level_4) = (false, false);
        self.restart();
    }

    /// The first entry of a task's round at level 4.
    fn begin_round(&mut self, queue: &str, task: u64) {
        if task != 0 && self.is_at_level_4 {
            let begin = RecordMove { queue: queue.into(), task, begins: true, ..RecordMove::default() };
            self.replay(Command::RecordMove(begin));
        }
    }

    /// The copy of a message, as a leader of that level has made it.
    fn old_copy(&self, queue: &str, task: u64, message: PeekedMessage) -> BatchMessage {
        let (store, id) = (&self.state.engine.store, message.id);
        let hash = copy_ids::hash(queue, id, message.token, &message.body);
        let (kind, prefix) =
            if task == 0 { (CopyKind::DeadLetter, MOVED_DEDUP_PREFIX) } else { (CopyKind::Task, TASK_PREFIX) };
        let prefix = if self.is_below_level_4 { OLD_PREFIX } else { prefix };
        let unique = store.unique_key_of(id).unwrap_or_default().to_owned();
        let moving = MovingMessage { message, unique, ..MovingMessage::default() };
        let (mut copy, past) = for_target(queue, kind, moving, DATE_MS);
        copy.options.get_or_insert_default().dedup_id = format!("{prefix}{hash:x}");
        copy.headers.extend(self.state.engine.jobs.steps.show(store, id, self.now_ms, 0).as_ref().map(steps_header));
        copy.headers.extend(past);
        copy
    }

    /// The second entry of a round, which stores the copies. Returns the third, which removes the originals.
    fn store_copies(&mut self, queue: &str, task: u64, to: &str) -> Command {
        let messages = self.in_state(queue, if task == 0 { MessageState::Dead } else { MessageState::Ready });
        let ids = Vec::from_iter(messages.iter().map(|message| message.id));
        let batch = EnqueueBatch::new(to, messages.into_iter().map(|message| self.old_copy(queue, task, message)));
        let Ok(Response::EnqueueBatch(stored)) = self.call(batch) else { panic!() };
        if self.is_below_level_4 {
            return Command::SettleMove(SettleMove { queue: queue.into(), task, ids, ..SettleMove::default() });
        }
        let copies = stored.results(ids.len()).into_iter().map(Result::unwrap);
        let moved = ids.into_iter().zip(copies).map(|(id, copy)| MovedMessage { id, new_id: copy.id }).collect();
        Command::RecordMove(RecordMove { queue: queue.into(), task, to: to.into(), moved, ..RecordMove::default() })
    }

    fn whole_round(&mut self, queue: &str, task: u64, to: &str) {
        self.begin_round(queue, task);
        let removal = self.store_copies(queue, task, to);
        self.replay(removal);
    }
}

#[test]
fn whatever_a_round_has_left_arrives_once_after_the_barrier() {
    for (level, is_task) in [(3, false), (3, true), (4, false), (4, true)] {
        for entries in 0..=3 {
            let mut group = at_level(level);
            group.send("q", "abc");
            let task = if is_task { group.start("q", "dead", 0) } else { 0 };
            if !is_task {
                group.kill("q", "dead");
            }
            if entries >= 1 {
                group.begin_round("q", task);
            }
            let removal = (entries >= 2).then(|| group.store_copies("q", task, "dead"));
            if let Some(removal) = removal.filter(|_| entries == 3) {
                group.replay(removal);
            }
            group.pass_barrier();
            // The source's group finds a leader only after the target's deduplication window.
            group.now_ms += 2 * u64::from(trine_protocol::limits::DEDUP_WINDOW_MS_DEFAULT);
            group.run();
            assert_eq!(group.letters(["q", "dead"]), ["", "abc"], "level {level}, task {task}, {entries} entries");
            assert!(!is_task || group.task("q").state == MoveState::Completed);
        }
    }
}

#[test]
fn a_stream_does_not_take_the_copy_of_a_round_for_another_holder_of_the_key() {
    let mut group = at_level(4);
    group.submit("q", "a", unique("k"));
    let task = group.start("q", "dead", 0);
    group.begin_round("q", task);
    group.store_copies("q", task, "dead");
    assert_eq!(group.letters(["q", "dead"]), ["a", "a"]);
    group.pass_barrier();
    group.run();
    assert_eq!((group.letters(["q", "dead"]), group.task("q").state), (["".into(), "a".into()], MoveState::Completed));
}

#[test]
fn a_round_holds_its_queue_until_it_ends_or_is_given_up() {
    let mut group = at_level(4);
    group.submit("q", "a", unique("k"));
    let task = group.start("q", "dead", 0);
    group.begin_round("q", task);
    assert!(group.state.deliverable("q") == 0 && group.explained("q", About::Queue).contains("a move is copying"));
    let unique = Some(Unique { key: "k".into(), replace: true, latest_ms: 0 });
    let edit = Submit { unique, ..Submit::new(Enqueue { queue: "q".into(), ..Enqueue::default() }) };
    assert_eq!(group.call(edit).unwrap_err().code, ErrorCode::Overloaded);
    group.now_ms = 10_000;
    group.next_entry();
    assert_eq!(group.state.deliverable("q"), 1);
}

#[test]
fn a_job_that_rounds_have_moved_keeps_its_key_its_steps_and_its_first_id() {
    let mut group = at_level(4);
    let first = group.submit("q", "a", unique("k"));
    let receipt = group.take("q");
    group.step(receipt, "ä", run("\"😀\""));
    let before = group.try_step(receipt, "", StepAction::Begin).unwrap();
    group.call(Nack { queue: "q".into(), receipt, reject: true, ..Nack::default() }).unwrap();
    let refusal = group.call(Signal::new("q", first.into(), "go", "")).unwrap_err();
    assert_eq!(refusal.code, ErrorCode::Overloaded, "its copy may be on its way");
    group.whole_round("q", 0, "dead");
    let there = JobPlace { queue: "dead".into(), id: group.messages("dead")[0].id };
    assert_eq!(group.job("q", first).moves.unwrap().to, Some(there));
    let task = group.start("dead", "", 0);
    group.whole_round("dead", task, "q");

    group.pass_barrier();
    let back = group.job("q", first);
    assert_eq!((back.id, back.unique.as_str()), (group.messages("q")[0].id, "k"));
    let receipt = group.take("q");
    assert_eq!(group.try_step(receipt, "", StepAction::Begin), Ok(before));
}

#[test]
fn a_late_round_does_not_end_a_task_with_jobs_in_transit() {
    let mut group = with_dead_letters();
    group.send("q", "a");
    let task = group.start("q", "dead", 0);
    group.depart();
    group.replay(Command::SettleMove(SettleMove { queue: "q".into(), task, ends: true, ..SettleMove::default() }));
    assert_eq!(group.task("q").state, MoveState::Running);
}

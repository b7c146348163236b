//! Unique jobs: the newest edit wins wherever the older ones are, and a key belongs to one task at a time.

use super::jobs::{unique, with_dead_letters};
use super::*;
use crate::Rules;

fn edit_of(key: &str) -> BatchJob {
    BatchJob { unique: Some(Unique { key: key.into(), replace: true, latest_ms: 0 }), ..BatchJob::default() }
}

impl Group {
    /// The queue `q` itself, or its partitions.
    fn names(&self) -> Vec<String> {
        match self.state.engine.store.partitions_of("q") {
            1 => vec!["q".to_owned()],
            count => (0..count).map(|number| partition_name("q", number)).collect(),
        }
    }

    /// The name under which `q` keeps the jobs with a unique key.
    fn home_of(&self, key: &str) -> String {
        let mut names = self.names();
        names.swap_remove(partition_of(key, names.len() as u32) as usize)
    }

    fn repartition_step(&mut self, queue: &str, step: RepartitionStep) -> Result<u64, Error> {
        let Response::Repartition(answer) = self.call(Repartition { queue: queue.into(), step })? else { panic!() };
        Ok(answer.token)
    }

    /// Changes the number of `q`'s partitions with the steps of a client and its node.
    pub(super) fn repartition(&mut self, partitions: u32) -> Result<(), Error> {
        let all = Vec::from_iter((0..4).map(|number| partition_name("q", number)));
        for name in all.iter().take(partitions as usize).filter(|_| partitions > 1) {
            self.declare(name, Policy::default());
            let _retired_until_closed = self.call(Amend::new(name, vec![Setting::DeadTo("dead".into())]));
        }
        let token = self.repartition_step("q", RepartitionStep::Begin { partitions })?;
        let is_known = |name: &&String| self.state.engine.store.marks.get(name).is_some();
        for name in Vec::from_iter(all.iter().filter(is_known)) {
            if self.names().contains(name) || all[..partitions as usize].contains(name) {
                self.repartition_step(name, RepartitionStep::Close { token })?;
            }
        }
        self.repartition_step("q", RepartitionStep::Allow { token })?;
        let before = self.names();
        self.call(Declare { queue: "q".into(), policy: Policy { partitions, ..Policy::default() } })?;
        let token = self.repartition_step("q", RepartitionStep::End { token })?;
        for name in Vec::from_iter(all.iter().filter(|name| before.contains(name) || self.names().contains(name))) {
            self.repartition_step(name, RepartitionStep::Settle { token, partitions })?;
        }
        Ok(())
    }

    fn let_edit_die(&mut self, key: &str, letter: &str) {
        let home = self.home_of(key);
        self.submit(&home, letter, edit_of(key));
        self.nack(&home, true);
        self.run();
    }

    fn run_edit(&mut self, key: &str) {
        let queue = self.home_of(key);
        self.submit(&queue, "n", edit_of(key));
        let Receipt { id, token } = self.take(&queue);
        self.call(Ack { queue, which: AckWhich::Receipt { id, token }, if_token: None }).unwrap();
    }

    /// Sends the dead letters back, and returns those that have stayed.
    fn left_after_move(&mut self) -> String {
        self.move_on("dead", "");
        let [left] = self.letters(["dead"]);
        left
    }
}

fn group_with_partitions(partitions: u32) -> Group {
    let mut group = with_dead_letters();
    if partitions > 1 {
        group.repartition(partitions).unwrap();
    }
    group
}

#[test]
fn an_edit_during_a_run_is_run_afterwards_from_level_7() {
    for (level, is_lost) in [(6, true), (7, false)] {
        let mut group = Group::default();
        group.submit("q", "a", edit_of("k"));
        group.take("q");
        group.state.set_rules(Rules::at(level));
        let job =
            Submit { unique: edit_of("k").unique, ..Submit::new(Enqueue { queue: "q".into(), ..Enqueue::default() }) };
        let Ok(Response::Submit(submitted)) = group.execute(job.into()) else { panic!() };
        assert_eq!(submitted.duplicate, is_lost);
    }
}

#[test]
fn an_edit_does_not_wait_for_the_retries_of_the_job_that_was_running() {
    for delay_ms in [0, 60_000] {
        let mut group = Group::default();
        let old = group.submit("q", "a", edit_of("k"));
        let receipt = group.take("q");
        group.submit("q", "b", edit_of("k"));
        group.call(Nack { queue: "q".into(), receipt, delay_ms: Some(delay_ms), ..Nack::default() }).unwrap();
        assert_eq!((group.letters(["q"]), group.job("q", old).state), (["b".into()], JobState::Replaced));
    }
}

#[test]
fn only_the_newest_edit_comes_back_after_a_change_of_partitions() {
    for (before, after) in [(1, 2), (2, 1), (2, 3), (3, 2), (2, 4)] {
        for (key, newer_comes_first) in ["k", "l", "m", "n"].into_iter().flat_map(|key| [(key, true), (key, false)]) {
            let mut group = group_with_partitions(before);
            group.let_edit_die(key, "o");
            group.let_edit_die("current", "c");
            if newer_comes_first {
                group.run_edit(key);
            }
            group.repartition(after).unwrap();
            if !newer_comes_first {
                group.run_edit(key);
            }
            assert_eq!(group.left_after_move(), "o", "{before} to {after}, {key}, {newer_comes_first}");
            assert_eq!(group.letters([&group.home_of("current")]), ["c"]);
        }
    }
}

#[test]
fn a_unique_job_stays_a_dead_letter_after_two_changes_of_partitions() {
    for (first, between, last) in [(1, 2, 1), (2, 3, 2), (1, 2, 4), (4, 2, 3), (2, 1, 2)] {
        for key in ["k", "l", "m", "n"] {
            let mut group = group_with_partitions(first);
            group.let_edit_die(key, "o");
            group.repartition(between).unwrap();
            group.run_edit(key);
            group.repartition(last).unwrap();
            assert_eq!(group.left_after_move(), "o", "{first}, {between}, {last}, {key}");
            assert_eq!(group.task("dead").state, MoveState::Failed);
        }
    }
}

#[test]
fn a_change_of_partitions_that_is_refused_strands_no_dead_letter() {
    let mut group = group_with_partitions(2);
    for key in ["k", "l", "m", "n"] {
        group.let_edit_die(key, "c");
    }
    for _ in 0..2 {
        let token = group.repartition_step("q", RepartitionStep::Begin { partitions: 4 }).unwrap();
        for name in group.names() {
            group.repartition_step(&name, RepartitionStep::Close { token }).unwrap();
        }
        let token = group.repartition_step("q", RepartitionStep::End { token }).unwrap();
        for name in group.names() {
            group.repartition_step(&name, RepartitionStep::Settle { token, partitions: 2 }).unwrap();
        }
    }
    group.repartition(4).unwrap();
    assert_eq!(group.left_after_move(), "");
}

#[test]
fn a_partition_that_cannot_remember_its_edits_takes_back_only_its_own_jobs() {
    let mut group = group_with_partitions(1);
    group.let_edit_die("k", "o");
    group.repartition(2).unwrap();
    let home = group.home_of("k");
    let mut keys =
        (0..).map(|key: u32| key.to_string()).filter(|key| partition_name("q", partition_of(key, 2)) == home);
    for _ in 0..20 {
        let job = |key: String| BatchMessage { job: Some(Box::new(edit_of(&key))), ..BatchMessage::new("e") };
        group.execute(EnqueueBatch::new(&home, keys.by_ref().take(250).map(job)).into()).unwrap();
        group.execute(Purge { queue: home.clone(), state: None }.into()).unwrap();
    }
    group.let_edit_die(&keys.next().unwrap(), "c");
    assert_eq!(group.left_after_move(), "o");
}

fn job_with_body(body: &str, job: BatchJob) -> BatchMessage {
    BatchMessage { job: Some(Box::new(job)), ..BatchMessage::new(body.to_owned()) }
}

fn call_of(task: &str, job: BatchJob) -> BatchMessage {
    job_with_body(&format!(r#"{{"args": [7], "task": "{task}", "kwargs": {{}}}}"#), job)
}

fn send_one(group: &mut Group, message: BatchMessage) -> Result<Submitted, Error> {
    let Response::EnqueueBatch(stored) = group.call(EnqueueBatch::new("q", [message]))? else { panic!() };
    stored.results(1).remove(0)
}

#[test]
fn a_unique_key_that_another_task_holds_is_refused() {
    let mut group = Group::default();
    let ship = send_one(&mut group, call_of("ship", unique("k"))).unwrap();
    assert!(send_one(&mut group, call_of("ship", unique("k"))).unwrap().duplicate);
    for job in [unique("k"), edit_of("k")] {
        let refusal = send_one(&mut group, call_of("mail", job)).unwrap_err();
        assert_eq!((refusal.code, refusal.hint), (ErrorCode::UniqueHeld, ship.id.to_string()));
        assert!(refusal.message.contains("'ship'") && refusal.message.contains("'mail'"), "{}", refusal.message);
    }
    group.nack("q", true);
    assert!(!send_one(&mut group, call_of("mail", unique("k"))).unwrap().duplicate);
}

#[test]
fn a_job_that_has_moved_still_holds_its_key_for_its_task() {
    let mut group = group_with_partitions(1);
    send_one(&mut group, call_of("ship", unique("k"))).unwrap();
    group.nack("q", true);
    group.run();
    assert_eq!(group.left_after_move(), "");
    assert_eq!(send_one(&mut group, call_of("mail", unique("k"))).unwrap_err().code, ErrorCode::UniqueHeld);
}

#[test]
fn plain_data_with_a_member_called_task_is_no_task() {
    let mut group = Group::default();
    for body in [r#"{"task": "buy milk", "done": false}"#, r#"{"task": "buy oat milk"}"#, r#"["ship", [7]]"#] {
        assert!(!send_one(&mut group, job_with_body(body, edit_of("todo"))).unwrap().duplicate);
    }
}

//! The children of a job: what they inherit, and that they end with it.

use super::jobs::{unique, with_dead_letters};
use super::steps::running;
use super::*;
use crate::Rules;

fn child(queue: &str) -> Submit {
    Submit::new(Enqueue { queue: queue.into(), ..Enqueue::default() })
}

impl Group {
    /// Calls a job in the entry that stores the step, and returns its id.
    fn call_job(&mut self, (queue, receipt): (&str, Receipt), name: &str, job: Submit) -> u64 {
        let begin = BeginCall::new(&CallJob::new(queue, receipt, name, job), true);
        let Ok(Response::BeginCall(begun)) = self.call(begin) else { panic!() };
        let id = begun.step.job.unwrap().id;
        self.contents.insert(id, BatchMessage::new("c"));
        id
    }

    pub(super) fn cancel(&mut self, queue: &str, id: u64) {
        self.call(CancelJob { queue: queue.into(), job: id.into() }).unwrap();
    }

    /// Applies entries and does the leader's work, until nothing is left to do.
    pub(super) fn quiesce(&mut self) {
        for _ in 0..4 {
            while self.state.engine.jobs.next_due_ms().is_some_and(|due_ms| due_ms <= self.now_ms) {
                self.next_entry();
            }
            self.run();
        }
        self.restart();
    }

    pub(super) fn stops(&self, queue: &str, id: u64) -> u64 {
        let mut show = ShowChildren::new(queue, vec![id]);
        show.counts = true;
        self.state.show_children(self.now(), &show).unwrap().stops
    }

    fn join_of(&mut self, members: u32, headers: &[Header]) -> u64 {
        let join = self.submit("q", "j", BatchJob { join: Some(Join { members, ..Join::default() }), ..unique("k") });
        for first in (0..members).step_by(256) {
            let member = |place| BatchMessage {
                headers: headers.to_vec(),
                job: Some(
                    BatchJob { member: Some(Member { queue: "q".into(), id: join, place }), ..BatchJob::default() }
                        .into(),
                ),
                ..BatchMessage::new("m")
            };
            self.call(EnqueueBatch::new("members", (first..members.min(first + 256)).map(member))).unwrap();
        }
        join
    }
}

#[test]
fn a_cancel_stops_all_levels_but_no_detached_job_and_none_below_that() {
    let (mut group, root) = running();
    group.call_job(("q", root), "middle", child("middle"));
    group.call_job(("q", root), "free", child("free").detached());
    for queue in ["middle", "free"] {
        let receipt = group.take(queue);
        group.call_job((queue, receipt), "leaf", child(&format!("below {queue}")));
    }
    assert_eq!(group.stops("q", root.id), 2);
    group.cancel("q", root.id);
    group.quiesce();
    let left = ["middle", "below middle", "free", "below free"]
        .map(|queue| group.state.engine.store.queues.get(queue).is_some());
    assert_eq!(left, [false, false, true, true]);
}

#[test]
fn children_go_on_when_their_parent_is_done_or_dead_and_end_when_it_is_purged() {
    let (mut group, root) = running();
    group.call_job(("q", root), "call", child("called"));
    let mut done = group.clone();
    done.call(Ack { queue: "q".into(), which: AckWhich::Receipt { id: root.id, token: root.token }, if_token: None })
        .unwrap();
    done.quiesce();
    assert_eq!(done.letters(["called"]), ["c"]);

    group.call(Nack { queue: "q".into(), receipt: root, reject: true, ..Nack::default() }).unwrap();
    group.quiesce();
    assert_eq!(group.letters(["called"]), ["c"]);
    group.call(Purge { queue: "q".into(), ..Purge::default() }).unwrap();
    group.quiesce();
    assert_eq!((group.state.len(), group.state.due_work().len()), (0, 0));
}

#[test]
fn a_cancel_follows_both_a_parent_and_a_child_that_have_become_dead_letters() {
    let mut group = with_dead_letters();
    group.call(Amend::new("called", vec![Setting::DeadTo("dead".into())])).unwrap();
    group.submit("q", "p", BatchJob::default());
    let root = group.take("q");
    group.call_job(("q", root), "call", child("called"));
    group.nack("called", true);
    group.call(Nack { queue: "q".into(), receipt: root, reject: true, ..Nack::default() }).unwrap();
    group.quiesce();
    assert_eq!(group.letters(["dead"]), ["cp"]);
    group.cancel("dead", group.messages("dead")[1].id);
    group.quiesce();
    assert_eq!(group.state.len(), 0);
}

#[test]
fn a_job_that_is_on_its_way_when_its_parent_is_cancelled_does_not_stay() {
    for arrives_first in [true, false] {
        let (mut group, root) = running();
        let begin = BeginCall::new(&CallJob::new("q", root, "call", child("called")), false);
        let Ok(Response::BeginCall(begun)) = group.call(begin) else { panic!() };
        if arrives_first {
            group.submit("called", "c", unique(&begun.step.unique));
        }
        group.cancel("q", root.id);
        group.quiesce();
        group.submit("called", "c", unique(&begun.step.unique));
        assert_eq!(group.state.len(), 0, "arrives first: {arrives_first}");
    }
}

#[test]
fn a_job_for_which_another_parent_waits_goes_on() {
    let (mut group, root) = running();
    let id = group.call_job(("q", root), "call", child("called"));
    group.submit("q", "b", BatchJob::default());
    let other = group.take("q");
    group.step(other, "shared", StepAction::Call(JobPlace { queue: "called".into(), id }));
    group.cancel("q", root.id);
    group.quiesce();
    assert_eq!(group.letters(["called"]), ["c"]);
}

#[test]
fn a_called_job_has_the_tenant_and_the_priority_of_its_parent_unless_it_names_its_own() {
    let mut group = Group::default();
    let options = EnqueueOptions { tenant: "acme".into(), priority: 5, ..EnqueueOptions::default() };
    group
        .call(EnqueueBatch::new("q", [BatchMessage { options: Some(options.into()), ..BatchMessage::new("p") }]))
        .unwrap();
    let root = group.take("q");
    let id = group.call_job(("q", root), "plain", child("called"));
    let store = &group.state.engine.store;
    assert_eq!((store.tenant_of(id), store.attributes.get(&id).unwrap().priority), ("acme", 5));

    let mut call = CallJob::new("q", root, "own", child("called"));
    call.job.enqueue.options = Some(EnqueueOptions { tenant: "other".into(), ..EnqueueOptions::default() }.into());
    call.has_priority = true;
    let Ok(Response::BeginCall(begun)) = group.call(BeginCall::new(&call, true)) else { panic!() };
    let (store, id) = (&group.state.engine.store, begun.step.job.unwrap().id);
    assert_eq!((store.tenant_of(id), store.attributes.get(&id).unwrap().priority), ("other", 0));
}

#[test]
fn no_member_of_a_cancelled_join_starts_while_they_are_removed() {
    let mut group = Group::default();
    let join = group.join_of(1_000, &[]);
    assert_eq!(group.stops("q", join), 1_000);
    group.cancel("q", join);
    while !group.state.is_empty() {
        let (at, dequeue) = (group.next_entry(), Dequeue { queue: "members".into(), ..Dequeue::default() });
        assert_eq!(crate::commands::dequeue::dequeue(&mut group.state.engine, at, &dequeue), Ok(Vec::new()));
    }
    group.quiesce();
    assert_eq!(group.state.engine.jobs.joins.len(), 0);
}

#[test]
fn members_go_on_if_they_are_detached_or_were_cancelled_below_level_7() {
    let mut group = Group::default();
    let join = group.join_of(2, &[Header::new(Header::DETACHED, "1")]);
    group.cancel("q", join);
    let join = group.join_of(1, &[]);
    group.state.set_rules(Rules::at(6));
    group.execute(CancelJob { queue: "q".into(), job: join.into() }.into()).unwrap();
    group.quiesce();
    assert_eq!(group.letters(["members"]), ["mmm"]);
}

#[test]
fn a_dead_join_stays_for_its_redrive_and_a_copy_that_cannot_come_back_tells_of_each_death() {
    let mut group = with_dead_letters();
    let join = group.join_of(1, &[]);
    for copies in ["j", "jj"] {
        group.nack("members", true);
        group.quiesce();
        assert_eq!(group.letters(["q", "dead", "members"]), ["j", copies, "m"]);
        group.move_on("dead", "");
        assert_eq!(group.letters(["q", "dead"]), ["j", copies]);
        group.call(RunJob { queue: "members".into(), job: group.messages("members")[0].id.into() }).unwrap();
        group.call(Redrive { queue: "q".into(), ..Redrive::default() }).unwrap();
    }
    group.call(Purge { queue: "dead".into(), ..Purge::default() }).unwrap();
    group.ack("members");
    group.quiesce();
    assert_eq!(group.take("q").id, join);
}

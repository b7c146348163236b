//! Runs everything that follows from an input: bus messages, raft, writes to disk.

use trine_raft::Entry;

use crate::effect::SnapshotIo;
use crate::leader::announce_home;
use crate::leader::role::RoleChange;
use crate::membership::begin_term;
use crate::message::GroupMessage;
use crate::replica::Replica;
use crate::step::Step;

impl Replica {
    /// Runs the bus and raft until nothing more follows, then hands out the journal and a checkpoint if one is due.
    pub(crate) fn settle(&mut self, step: &mut Step) {
        loop {
            self.settle_bus(step);
            self.admit_waiting(step);
            if let Some(leadership) = self.role.leadership_mut() {
                leadership.propose_batched(&mut self.group, step);
                leadership.serve_arriving(&mut self.group, step);
                self.pass_on(step);
            }
            let may_have_more = self.raft_ready(step);
            if !may_have_more && step.is_quiet() {
                break;
            }
        }
        self.durability.write_journal(&self.group, step, self.cache.agent().ticket());
        if self.durability.is_checkpoint_due(&self.group, step, self.bodies.repairs().needs_checkpoint()) {
            let changes = self.bodies.take_changes_with_repairs(&mut self.group);
            self.durability.start_checkpoint(&self.group, step, changes);
        }
    }

    /// Takes or gives up the lead as raft says, and points the agent and the waiting requests to the leader.
    pub(super) fn follow_leader(&mut self, step: &mut Step) {
        step.handoffs.check_passed_on();
        match self.role.update(&self.group, step) {
            Some(RoleChange::Elected) => begin_term(&mut self.group, step.now),
            Some(RoleChange::Deposed) => self.requests.lost_leader(),
            None => {}
        }
        let Some((leader, term)) = self.group.remember_leader(step.now) else {
            // Requests that arrive without a known leader must not be overtaken once the same leader is known again.
            return self.requests.lost_leader();
        };
        if !self.cache.agent().knows_home(term) {
            self.with_agent(step, |agent, turn| agent.home_changed(turn, term));
        }
        self.requests.dispatch_to(&self.group, step, leader, term);
        self.pass_on(step);
    }

    /// Carries out raft's pending output. Returns whether that may have led to more.
    fn raft_ready(&mut self, step: &mut Step) -> bool {
        let Some(ready) = self.group.raft.ready_if_any(step.now, &mut step.apply_bytes_left) else { return false };
        let only_leaves = ready.only_leaves();
        let last_index = self.group.raft.last_index();
        self.durability.begin_snapshot_io(&self.group, step, ready.piece_wanted, ready.discard, ready.stage);
        for work in ready.archive {
            step.effects.snapshot_io.push((self.group.setup.group, SnapshotIo::Archive(work)));
        }
        step.effects.send.reserve_exact(ready.messages.len());
        for (to, message) in ready.messages {
            step.send(to, GroupMessage::Raft(message));
        }
        if let Some(snapshot) = ready.restore {
            // First, because the write that carries the snapshot has to wait until the restore is done.
            self.bodies.state_replaced();
            self.durability.begin_restore(&mut self.group, step, &snapshot);
        }
        if let Some(persist) = ready.persist {
            self.durability.write_raft(&self.group, step, persist);
        }
        let before = (self.group.machine.applied().term, self.group.may_serve());
        for entry in ready.committed {
            self.apply(step, &entry);
        }
        if (self.group.machine.applied().term, self.group.may_serve()) != before {
            // A new home accepts registrations only once it has applied the first entry of its term, and the barrier.
            self.with_agent(step, |agent, turn| agent.repeat_registration(turn));
            announce_home(&self.group, step);
        }
        self.wake_dequeues(step);
        let leadership = self.role.leadership_mut();
        let reads = leadership.map(|leadership| leadership.take_answerable_reads(&self.group, ready.reads));
        for ticket in reads.unwrap_or_default() {
            if let Some(leadership) = self.role.leadership_mut() {
                leadership.answer_read(&mut self.group, step, ticket);
                self.pass_on(step);
            }
        }
        !only_leaves || self.group.raft.last_index() != last_index
    }

    /// Applies one committed entry, and tells the parts.
    fn apply(&mut self, step: &mut Step, entry: &Entry) {
        step.handoffs.check_passed_on();
        if self.group.fatal.is_some() {
            return;
        }
        let proposed = self.role.leadership_mut().and_then(|leadership| leadership.take_command(entry.index));
        let Some(command) = self.group.read_command(entry, proposed) else { return };
        let outcome = self.group.apply(entry, command.as_ref());
        self.durability.entry_applied(&mut self.group, entry);
        self.role.report_lock_changes(&mut self.group, step);
        self.pass_on(step);
        let is_expected = |id, token| self.requests.expects_deliveries(id, token);
        self.role.entry_applied(&mut self.group, step, entry, command, outcome, is_expected);
        self.pass_on(step);
        self.membership.follow_log(&mut self.group, step);
        self.pass_on(step);
    }

    /// Lets the leader serve the dequeues for which there are new messages. A follower only empties the machine's list.
    pub(super) fn wake_dequeues(&mut self, step: &mut Step) {
        if self.clock_is_moving() {
            return;
        }
        match self.role.leadership_mut() {
            Some(leadership) => leadership.wake_dequeues(&mut self.group, step),
            None => drop(self.group.machine.take_refilled_queues(false)),
        }
    }
}

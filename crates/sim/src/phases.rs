//! The phases after the faults: every group must have a leader, every client its answer, and everything promised must
//! be there.

use super::audit::Audit;
use super::checker::{Check, Operation, Verdict};
use super::cluster::{Cluster, Event, Phase, debug_short};
use super::network::NodeIndex;
use super::node::leader;
use super::workload::{PlannedRequest, jobs};
use trine_core::ids::GroupId;
use trine_core::node::Timing;
use trine_protocol::ErrorCode;

/// The longest time until every group has a leader after healing: a restarted voter's refusal, then five elections.
const LEADER_US_MAX: u64 = 8_000_000;
/// The time between two checks whether the current phase is complete.
pub(crate) const CHECK_PROGRESS_US: u64 = 50_000;
/// The longest pause between two questions of an audit task.
const QUESTION_US_MAX: u64 = 20_000;

impl Cluster {
    /// Founders first wait for one that is absent.
    pub(crate) fn leader_us_max(&self) -> u64 {
        LEADER_US_MAX + if self.swarm.mistakes.is_some() { Timing::default().gather_us } else { 0 }
    }

    pub(crate) fn check_leaders(&mut self) -> Check {
        if self.mistake_state.is_restored {
            // The restored cluster may be in its first election. The audit needs its leaders soon enough.
            return Ok(());
        }
        for group in (0..self.swarm.groups).map(GroupId) {
            if !self.nodes.iter().any(|node| node.replicas.get(&group).and_then(leader).is_some()) {
                return Err(format!("{group} has no leader {} us after everything healed", self.leader_us_max()));
            }
        }
        Ok(())
    }

    /// Moves on to the next phase if this one is complete. Fails if that takes too long.
    pub(crate) fn check_progress(&mut self) -> Check {
        let late = self.now_us() > self.options.faulty_us + self.healing_us_max();
        self.free_space_in_redis();
        if let Some(audit) = self.audit.as_mut().filter(|audit| audit.is_done() && audit.ends.is_empty()) {
            audit.ends = jobs::groups(&self.swarm).map(|group| (group, self.consensus.committed(group))).collect();
        }
        let is_placed = self.is_planner_at_rest()?;
        let is_repaired = self.phase == Phase::Healing && self.is_damage_repaired()?;
        match self.phase {
            Phase::Healing
                if is_placed
                    && is_repaired
                    && self.flights.is_empty()
                    && self.operator.is_idle()
                    && self.is_roster_right() =>
            {
                self.restore_if_due()?;
                self.begin_audit()
            }
            Phase::Auditing if self.audit.as_ref().is_some_and(Audit::is_done) && self.are_replicas_caught_up()? => {
                self.phase = Phase::Done;
            }
            _ if late => return Err(self.describe_open_work()),
            _ => {}
        }
        self.schedule.after(CHECK_PROGRESS_US, Event::CheckProgress);
        Ok(())
    }

    /// The audit asks one question after the other, so it takes longer between distant nodes.
    fn healing_us_max(&self) -> u64 {
        let distance = if self.swarm.hazards.distant { 4 } else { 1 };
        // The planner moves one replica after the other.
        let moves = if self.swarm.hazards.zones.is_some() { 2 } else { 1 };
        self.options.healing_us_max * distance * moves
    }

    fn begin_audit(&mut self) {
        self.phase = Phase::Auditing;
        self.note(|| "the audit begins".to_owned());
        let gone = |node_index: &NodeIndex| self.nodes[*node_index].is_gone() || self.is_stranded(*node_index);
        let up: Vec<NodeIndex> = (0..self.nodes.len()).filter(|node_index| !gone(node_index)).collect();
        let audit = Audit::new(&self.swarm, &up, self.now_us());
        for task in 0..audit.tasks() {
            self.schedule.after(0, Event::Wake { client: self.workload.clients() + task });
        }
        self.audit = Some(audit);
    }

    /// The next request of an audit task.
    pub(crate) fn next_question(&mut self, task: usize) -> Option<PlannedRequest> {
        let (now_us, client) = (self.now_us(), self.workload.clients() + task);
        let background_task = || self.workload.finish_moves(&mut self.random, now_us, client, &self.services.jobs);
        self.audit.as_mut()?.next(task, background_task)
    }

    /// An audit task has an answer.
    pub(crate) fn audited(&mut self, client: usize, operation: &Operation, verdict: &Verdict) -> Check {
        let in_vain = *verdict == Verdict::NotExecuted(ErrorCode::OwnerAway) && self.owner_is_lost(operation);
        // A write or a notice may still be on its way, so the question is asked again.
        let verdict = if self.differs_from_redis(operation, verdict)? { &Verdict::Unknown } else { verdict };
        let now_us = self.now_us();
        self.services.jobs.check_arrived()?;
        self.workload.team.iter_mut().for_each(|team| team.ended(operation, verdict));
        let audit = self.audit.as_mut().expect("only an audit asks as one");
        audit.ended(now_us, client - self.workload.clients(), operation, verdict, in_vain, &self.services);
        let delay_us = self.random.between(1_000, QUESTION_US_MAX);
        self.schedule.after(delay_us, Event::Wake { client });
        Ok(())
    }

    /// Whether every replica that can be reached has applied everything that is committed, or was at the audit's end.
    fn are_replicas_caught_up(&self) -> Result<bool, String> {
        for group in (0..self.swarm.groups).map(GroupId) {
            let end = self.audit.as_ref().and_then(|audit| audit.ends.get(&group).copied());
            let committed = self.consensus.committed(group);
            let heard = (0..self.nodes.len()).filter(|node_index| !self.is_stranded(*node_index));
            let mut machines = heard.filter_map(|node_index| self.nodes[node_index].replicas.get(&group)?.machine());
            let caught_up = end.unwrap_or(committed)..=committed;
            if machines.any(|machine| !caught_up.contains(&machine.applied().index)) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn describe_open_work(&self) -> String {
        let mut open: Vec<String> = self.flights.open().map(debug_short).collect();
        open.extend(self.damage.open());
        if let Some(audit) = &self.audit {
            open.extend(audit.open());
        }
        open.extend(self.services.jobs.workflows.iter().flat_map(|model| model.orders()).map(|it| format!("{it:?}")));
        for (node_index, node) in self.nodes.iter().enumerate() {
            let now = node.clock.at(self.now_us());
            open.extend(node.replicas.values().map(|replica| format!("n{node_index}: {:?}", replica.status(now))));
        }
        format!("not complete {} us after everything healed: {open:#?}", self.healing_us_max())
    }
}

//! Tells the leader whether a new replica has the history of jobs yet, so that no old one is dropped before.
//!
//! A learner says so again and again, and counts as having it only once it has said that. A voter speaks only while it
//! copies, and once afterwards.

use trine_primitives::level;

use crate::group::Group;
use crate::membership::Membership;
use crate::message::GroupMessage;
use crate::step::Step;

/// What a replica has last told its leader.
#[derive(Debug, Default)]
pub(super) struct Told {
    is_lacking: bool,
    again_us: u64,
}

impl Group {
    /// Whether the replicas copy the history of jobs from each other.
    pub(crate) fn copies_history(&self) -> bool {
        self.records_history && self.level() >= level::COPIED_HISTORY
    }
}

impl Membership {
    pub(super) fn report_history(&mut self, group: &Group, step: &mut Step) {
        if !group.copies_history() || !group.takes_part() || group.leads() {
            return;
        }
        let Some((leader, _)) = group.leader() else { return };
        let is_learner = group.raft.membership().learners.contains(&group.raft.replica());
        // Until a learner has applied the entry that names it, a snapshot may still come, and leave a gap.
        let needed = if is_learner { group.raft.membership_index().max(1) } else { 0 };
        let is_lacking = group.history_through.is_none_or(|through| through < needed);
        let is_repeated = (is_learner || is_lacking) && step.now.mono_us >= self.told_of_history.again_us;
        if is_repeated || is_lacking != self.told_of_history.is_lacking {
            self.told_of_history = Told { is_lacking, again_us: step.now.mono_us + group.setup.timing.resend_us };
            step.send(leader, GroupMessage::HasHistory(!is_lacking));
        }
    }
}

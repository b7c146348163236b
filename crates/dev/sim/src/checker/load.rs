//! Checks that a node's own commands do not pile up at the leader.
//!
//! Real limits are far beyond what a run reaches, so this looks for the growth itself:
//! - A command is not proposed again while its entry waits to be applied. A slow leader would get ever more to do.
//! - The results of short commands are not kept behind an acquire that waits. They would fill the session's window.

use std::collections::BTreeMap;

use trine_primitives::ids::{GroupId, Index, Term};
use trine_raft::Entry;
use trine_replica::effect::Effects;
use trine_replica::session_id::Owner;
use trine_replica::{Command, Machine, Once, Operation, Replica};

use super::Check;
use crate::world::node::leader;

/// Stands for the size of a session's window.
const BEHIND_A_WAIT_MAX: u64 = 32;

#[derive(Debug)]
pub(crate) struct LoadChecker {
    /// Whether clients have sessions. The number of a session from the first feature level does not say whose it is.
    clients_have_sessions: bool,
    /// The last entry that each leader has proposed for each session and sequence.
    proposed: BTreeMap<(GroupId, Term, u64, u64), Index>,
}

impl LoadChecker {
    pub(crate) fn new(clients_have_sessions: bool) -> Self {
        Self { clients_have_sessions, proposed: BTreeMap::new() }
    }

    /// Checks the entries that a replica has proposed in one step, if it leads.
    pub(crate) fn stepped(&mut self, group: GroupId, replica: &Replica, effects: &Effects) -> Check {
        if effects.persist.is_empty() {
            return Ok(());
        }
        let Some((raft, machine)) = leader(replica).zip(replica.machine()) else { return Ok(()) };
        let entries = effects.persist.iter().flat_map(|write| &write.raft).flat_map(|write| &write.entries);
        entries.filter(|entry| entry.term == raft.term()).try_for_each(|entry| self.proposed(group, machine, entry))
    }

    fn proposed(&mut self, group: GroupId, machine: &Machine, entry: &Entry) -> Check {
        let Ok(Some(Command::Once(once))) = Command::read(entry, u32::MAX) else { return Ok(()) };
        let may_be_of_client = self.clients_have_sessions || once.opens() != 0;
        let Once { session, sequence, acked_below, operation, .. } = once;
        // A client may send one command through several nodes, and chooses for itself what shares a session.
        let is_of_node = !may_be_of_client || Owner::Unknown.check(session).is_err();
        if !is_of_node || !matches!(operation, Operation::Queue(_)) {
            return Ok(());
        }
        let index = entry.index;
        let earlier = self.proposed.insert((group, entry.term, session, sequence), index);
        if let Some(earlier) = earlier.filter(|earlier| *earlier > machine.applied().index) {
            return Err(format!("{group}: entry {index} repeats entry {earlier}, which is still under way"));
        }
        if sequence > acked_below + BEHIND_A_WAIT_MAX && machine.lock().is_waiting(session, acked_below) {
            return Err(format!(
                "{group}: a node's results up to {sequence} are kept because {acked_below} waits for a lock"
            ));
        }
        Ok(())
    }
}

//! Old entries keep their results, and no group serves under their rules.
//!
//! - A replica applies no command of this run below [`level::LOWEST_SERVED`], and answers no request as such a leader.
//! - Of the [old logs](crate::cluster::old_logs), every entry that was committed stays.
//! - A message that a committed old entry has sent is there, unless another one has acknowledged it.

use std::collections::BTreeMap;

use trine_primitives::ids::{GroupId, Index, Term};
use trine_primitives::level;
use trine_protocol::Response;
use trine_raft::Entry;
use trine_replica::effect::Effects;
use trine_replica::message::GroupMessage;
use trine_replica::{Machine, Replica};

use super::Check;
use super::raft::RaftChecker;

/// An entry of an old release.
#[derive(Clone, Debug)]
pub(crate) struct OldEntry {
    pub(crate) entry: Entry,
    pub(crate) work: Work,
}

/// What an old entry has meant to its client.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Work {
    Nothing,
    /// The message with this id is stored.
    Sent(Index),
    /// It is acknowledged.
    Done(Index),
}

#[derive(Debug)]
struct OldLog {
    /// The entries up to here had reached a majority.
    committed: Index,
    /// Those of all replicas. Each term has its own in order.
    entries: Vec<OldEntry>,
    last_term: Term,
}

#[derive(Debug, Default)]
pub(crate) struct BarrierChecker {
    old_logs: BTreeMap<GroupId, OldLog>,
}

impl BarrierChecker {
    /// A group begins with these entries.
    pub(crate) fn starts_with(&mut self, group: GroupId, committed: Index, entries: Vec<OldEntry>) {
        let last_term = entries.iter().map(|old| old.entry.term).max().unwrap_or(0);
        self.old_logs.insert(group, OldLog { committed, entries, last_term });
    }

    /// Checks a replica after a step.
    pub(super) fn stepped(&self, group: GroupId, replica: &Replica, effects: &Effects) -> Check {
        let (Some(raft), Some(machine)) = (replica.raft(), replica.machine()) else { return Ok(()) };
        let level = machine.level();
        if level >= level::LOWEST_SERVED {
            return Ok(());
        }
        let last_old_term = self.old_logs.get(&group).map_or(0, |log| log.last_term);
        let is_new_command = |entry: &&Entry| entry.term > last_old_term && !entry.data.is_empty();
        if let Some(entry) = raft.entry(machine.applied().index).filter(is_new_command) {
            return Err(format!("{group}: entry {} is applied under the rules of level {level}", entry.index));
        }
        // A leader drops a node's cancellation if the client has asked elsewhere. No rule of a level decides that, and a
        // cancellation that enters the log is checked above. A transfer of the lead does not depend on the state at all.
        let is_result = |response: &Response| !matches!(response, Response::Cancel(_) | Response::Transfer(_));
        let is_served = |message: &GroupMessage| {
            let GroupMessage::Answer(answer) = message else { return false };
            answer.result.as_ref().is_ok_and(is_result)
        };
        if effects.send.iter().any(|(_, message)| is_served(message)) {
            return Err(format!("{group}: {} answers a request at level {level}", raft.id()));
        }
        Ok(())
    }

    /// Checks the old messages in a state that is past the old entries.
    pub(super) fn check_state(&self, group: GroupId, machine: &Machine, consensus: &RaftChecker) -> Check {
        let Some(log) = self.old_logs.get(&group).filter(|log| machine.applied().term > log.last_term) else {
            return Ok(());
        };
        let mut is_wanted = BTreeMap::new();
        for OldEntry { entry, work } in &log.entries {
            let is_committed = consensus.committed_term(group, entry.index) == Some(entry.term);
            match *work {
                _ if !is_committed && entry.index <= log.committed => {
                    return Err(format!("{group}: the old entry {} was committed, and is gone", entry.index));
                }
                Work::Sent(id) if is_committed => drop(is_wanted.insert(id, true)),
                Work::Done(id) if is_committed => drop(is_wanted.insert(id, false)),
                _ => {}
            }
        }
        match is_wanted.into_iter().find(|(id, is_wanted)| machine.queue().is_live(*id) != *is_wanted) {
            Some((id, true)) => Err(format!("{group}: the old message {id} is lost")),
            Some((id, false)) => Err(format!("{group}: the old message {id} was acknowledged, and is back")),
            None => Ok(()),
        }
    }
}

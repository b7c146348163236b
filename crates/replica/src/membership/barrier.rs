//! The barrier: the entries that raise a group with older data to [`level::LOWEST_SERVED`].
//!
//! ```text
//!   entries of an old release ──▶ no-op ──▶ barrier ──▶ everything that this leader proposes
//!   └────────── rules of their level ─────┘ └───────── rules of the served level ──────────┘
//! ```
//!
//! The log stores requests, not outcomes, so an old entry needs its old rules to give its old result. The rules change
//! at one index of the log. Replicas therefore agree whatever their checkpoints are, and raft settles an uncommitted
//! tail as after any election.
//!
//! The barrier is a command without a session that announces the level. In group 0 an `Upgrade` follows, which raises
//! the list of nodes. A new group and an idle group of version 0.5.0 get a barrier too, because no entry has announced
//! a level to them. Replicas of that version apply both entries as this one does, and never meet [`AFTER_STOP`].
//!
//! # Invariants
//! - A leader writes the barrier before any other command of its term. That needs no list of nodes, because a node
//!   accepts only peers that read the level.
//! - A leader answers no read and grants no bus lease until it has applied the barrier ([`Group::is_settled`]).
//!
//! # Caveats
//! - A leader that has yet to apply the barrier of an earlier one writes another, which changes nothing.

use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::Now;
use trine_primitives::{level, record};

use crate::group::Group;
use crate::machine::command::{Command, Once, Operation, Sent};

/// Announces the level as a newly elected leader, unless the applied state has it.
pub(super) fn announce_level(group: &mut Group, now: Now) {
    let is_left_out = group.setup.group.0 != 0 && bugs::has(Bug::BarrierOnlyInFirstGroup);
    if group.machine.level() >= level::LOWEST_SERVED || is_left_out {
        return;
    }
    let started_with = &group.setup.roster;
    let is_after_stop = started_with.version > 0 && started_with.level() < level::LOWEST_SERVED;
    let barrier = Command::barrier(group.level().min(level::HIGHEST), is_after_stop);
    propose(group, now, &barrier);
}

/// The sequence of a barrier whose leader has started with older data. All nodes were stopped for that upgrade, so no
/// replica of version 0.5.0 applies the entry, and it may do more than raise the level.
const AFTER_STOP: u64 = 1;

impl Command {
    /// No session has the id 0. The machine notes the level before it refuses the command.
    pub(crate) fn barrier(level: u32, is_after_stop: bool) -> Self {
        let sent = Sent { level, ..Sent::default() };
        let sequence = if is_after_stop { AFTER_STOP } else { 0 };
        Self::Once(Once { sent: Some(sent), ..Once::new(0, sequence, 0, Operation::KeepAlive) })
    }

    pub(crate) fn is_barrier_after_stop(&self) -> bool {
        let Self::Once(Once { session: 0, sequence: AFTER_STOP, operation: Operation::KeepAlive, sent, .. }) = self
        else {
            return false;
        };
        sent.as_ref().is_some_and(|sent| sent.level >= level::LOWEST_SERVED)
    }
}

/// Raises the list of nodes as a newly elected leader of group 0, unless the applied one has the level. If a list in
/// the log has a higher one, the machine ignores the entry.
pub(super) fn raise_roster(group: &mut Group, now: Now) {
    if group.machine.roster().level() < level::LOWEST_SERVED {
        propose(group, now, &Command::Upgrade(level::LOWEST_SERVED));
    }
}

fn propose(group: &mut Group, now: Now, command: &Command) {
    group.raft.propose(now, record::encode(command).into()).expect("a new leader has room for two small entries");
}

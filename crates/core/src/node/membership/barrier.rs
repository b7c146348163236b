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
//! the list of nodes. Version 0.5.0 applies both alike. A new group and an idle group of that version get a barrier
//! too, because no entry has announced a level to them.
//!
//! # Invariants
//! - A leader writes the barrier before any other command of its term. That needs no list of nodes, because a node
//!   accepts only peers that read the level.
//! - A leader answers no read and grants no bus lease until it has applied the barrier ([`Group::is_settled`]).
//!
//! # Caveats
//! - A leader that has yet to apply the barrier of an earlier one writes another, which changes nothing.

use crate::bugs::{self, Bug};
use crate::ids::Now;
use crate::node::group::Group;
use crate::node::machine::command::{Command, Once, Operation, Sent};
use crate::{level, record};

/// Announces the level as a newly elected leader, unless the applied state has it.
pub(super) fn announce_level(group: &mut Group, now: Now) {
    let is_left_out = group.setup.group.0 != 0 && bugs::has(Bug::BarrierOnlyInFirstGroup);
    if group.machine.level() >= level::LOWEST_SERVED || is_left_out {
        return;
    }
    // No session has the id 0. The machine notes the level before it refuses the command.
    let sent = Sent { level: group.level().min(level::HIGHEST), ..Sent::default() };
    propose(group, now, &Command::Once(Once { sent: Some(sent), ..Once::new(0, 0, 0, Operation::KeepAlive) }));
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

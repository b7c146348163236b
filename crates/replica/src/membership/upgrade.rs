//! Raising the cluster's feature level ([`level`](trine_primitives::level)).
//!
//! Nodes exchange their builds in the handshake. The leader of group 0 raises the level once every listed node can read
//! the new one: on an operator's request, or by itself after [`Timing::auto_upgrade_us`](crate::Timing). A new
//! cluster has its level from its first entry (`bootstrap`). A node that cannot read the cluster's level stops, and
//! names the version to install.
//!
//! # Caveats
//! - A leader only knows the builds of nodes that have connected since it started. It raises the level when it knows
//!   all of them.
//! - A new leader does not know for how long all nodes have been able to read the next level, so that time starts
//!   again.

use trine_primitives::record;

use crate::group::Group;
use crate::machine::command::Command;
use crate::membership::Membership;
use crate::step::Step;

impl Membership {
    /// Raises the level once all nodes have been able to read the next one for long enough.
    pub(super) fn tick_upgrade(&mut self, group: &mut Group, step: &mut Step) {
        let Some(after_us) = group.setup.timing.auto_upgrade_us else { return };
        if group.setup.group.0 != 0 {
            return;
        }
        let may_raise = group.roster.version > 0 && group.leads();
        let next = match group.common_level() {
            Ok(common) if may_raise && common > group.level() => common,
            _ => {
                self.next_level = None;
                return;
            }
        };
        let (ready, since_us) = self.next_level.unwrap_or((0, 0));
        if ready != next {
            self.next_level = Some((next, step.now.mono_us));
        } else if step.now.mono_us >= since_us + after_us {
            self.next_level = None;
            // If the log is full, the time starts again.
            let _ = group.raft.propose(step.now, record::encode(&Command::Upgrade(next)).into());
        }
    }
}

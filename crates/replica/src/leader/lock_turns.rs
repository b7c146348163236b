//! Asks whether a client without a session still waits, when its turn for a lock has come.
//!
//! ```text
//!   turn begins ── Probe ──▶ the node repeats the acquire ──▶ that entry grants the lock
//!                       └──▶ no answer in time ─────────────▶ Cancel, and the next waiter has its turn
//! ```
//!
//! A new leader does not know whom to ask, and need not: every node sends it all open requests.
//! A turn is timed by the leader's clock rather than by log time, so that no waiter loses its position in line because
//! of slow commits or a failover.
//!
//! # Invariants
//! - The cancellation ends only a wait. If the confirmation is in the log first, its grant stays.
//! - All waiters of a dead node's session together hold up a lock no longer than one of them.

use std::collections::BTreeMap;

use trine_lock::{ALIVE_MS_MAX, CONFIRMATION_MS};
use trine_primitives::marks::{Rare, mark};
use trine_protocol::lock::Cancel;

use crate::claim;
use crate::group::Group;
use crate::handoff::ToRequests;
use crate::leader::Leadership;
use crate::leader::requesters::cancel_for_silent_node;
use crate::message::GroupMessage;
use crate::step::Step;

/// The time between two probes of one waiter.
const PROBE_AGAIN_US: u64 = CONFIRMATION_MS * 1_000;

/// A leader's state for the waiters that have to confirm. Commands are (session, sequence).
#[derive(Debug, Default)]
pub(super) struct Turns {
    open: BTreeMap<(u64, u64), OpenTurn>,
    /// When a command was last probed ahead of its turn.
    probed_early_us: BTreeMap<(u64, u64), u64>,
    /// The sessions that have missed a turn and sent no acquire since, each with the start of that turn.
    missing_since_us: BTreeMap<u64, u64>,
}

#[derive(Debug)]
struct OpenTurn {
    since_us: u64,
    /// When the leader next probes or cancels.
    next_us: u64,
}

impl Turns {
    /// Notes that an acquire of this session has arrived.
    pub(super) fn heard(&mut self, session: u64) {
        self.missing_since_us.remove(&session);
    }

    /// Notes that a command was repeated, or waits no longer.
    pub(super) fn end(&mut self, command: (u64, u64)) {
        self.open.remove(&command);
    }

    /// Forgets old probes, and the sessions whose waiters the log has dropped by now.
    pub(super) fn sweep(&mut self, now_us: u64) {
        self.probed_early_us.retain(|_, probed_us| now_us < *probed_us + PROBE_AGAIN_US);
        self.missing_since_us.retain(|_, since_us| now_us < *since_us + u64::from(ALIVE_MS_MAX) * 1_000);
    }

    /// Whether to probe a command ahead of its turn now, which is then recorded. Without this limit, each waiter ahead
    /// of it would cause a probe.
    fn probes_early(&mut self, command: (u64, u64), now_us: u64) -> bool {
        let is_due = self.probed_early_us.get(&command).is_none_or(|probed_us| now_us >= probed_us + PROBE_AGAIN_US);
        if is_due {
            self.probed_early_us.insert(command, now_us);
        }
        is_due
    }
}

impl Leadership {
    /// Probes a waiter whose turn has come, or cancels its wait if it has had its time.
    pub(crate) fn follow_turn(
        &mut self,
        group: &mut Group,
        step: &mut Step,
        command @ (session, sequence): (u64, u64),
    ) {
        // The confirmation may be among the entries of earlier terms.
        if group.machine.applied().term != group.raft.term() {
            return;
        }
        let now_us = step.now.mono_us;
        let turns = &mut self.lock_waits.turns;
        let open = turns.open.entry(command).or_insert(OpenTurn { since_us: now_us, next_us: now_us });
        if now_us < open.next_us {
            return;
        }
        open.next_us = now_us + PROBE_AGAIN_US;
        let is_new = open.since_us == now_us;
        let since_us = turns.missing_since_us.get(&session).copied().unwrap_or(open.since_us);
        let Some(turn) = group.machine.lock().turn(session, sequence) else {
            turns.end(command);
            return;
        };
        let keep_us = u64::from(turn.keep_ms) * 1_000;
        let silent_us = group.setup.timing.silent_us;
        let node = self.lock_waits.waiter(command).and_then(|(node, _)| node);
        let heard_us = node.and_then(|node| self.heard_us.get(&node)).copied();
        let after = |from_us: u64, patience_us: u64| from_us.saturating_add(patience_us.max(keep_us));
        let until_us = match heard_us {
            // A node that is heard has restarted, or is only busy, and so gets more time than a silent one.
            Some(heard_us) => after(heard_us, silent_us).min(after(since_us, silent_us.saturating_mul(2))),
            // A node without a replica hears no heartbeats, and has to search for a new leader.
            None if group.roster.nodes.len() > group.raft.membership().voters.len() => {
                let found_us = self.home.elected_us() + group.setup.timing.election_us_max;
                after(since_us.max(found_us), silent_us)
            }
            None => after(since_us, silent_us),
        };
        if now_us < until_us {
            // Waiters that would share the lock with this one are probed with it, at the start of its turn.
            let mut sharers = Vec::new();
            if is_new {
                for sharer in turn.sharers {
                    if self.lock_waits.turns.probes_early(sharer, now_us) {
                        sharers.push(sharer);
                    }
                }
            }
            self.probe_waiter(step, command);
            for sharer in sharers {
                self.probe_waiter(step, sharer);
            }
        } else if self.requests_under_way(command).next().is_none() {
            mark(Rare::TurnMissed);
            let cancel = Cancel { give_back: false, ..claim::cancellation(turn.acquire, sequence) };
            let is_proposed = cancel_for_silent_node(group, step, session, cancel);
            if is_proposed {
                self.lock_waits.turns.open.insert(command, OpenTurn { since_us, next_us: u64::MAX });
                // A silent node is judged by its silence, so that its other waiters count again once it is heard.
                if heard_us.is_none_or(|heard_us| now_us < heard_us.saturating_add(silent_us)) {
                    self.lock_waits.turns.missing_since_us.insert(session, since_us);
                }
            }
        }
    }

    fn probe_waiter(&mut self, step: &mut Step, command: (u64, u64)) {
        match self.lock_waits.waiter(command) {
            Some((Some(node), id)) => step.send(node, GroupMessage::Probe(id)),
            Some((None, id)) => step.hand_off(ToRequests::Probe { id }),
            None => {}
        }
    }
}

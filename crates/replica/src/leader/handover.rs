//! Moves the lead of a group to where commits are fast, and otherwise spreads the leaders over the nodes.
//!
//! Every commit waits for the leader's disk, but only for the fastest followers. So a leader whose disk is much slower
//! than those of a majority hands over. Apart from that, the lead returns to the group's first voter, because the order
//! of the voters spreads the leaders. It returns only to a voter that has long been up and is about as fast as the
//! present leader, and not at all if an operator has chosen the leader.
//!
//! # Caveats
//! - An operator's choice lasts as long as that leader's term.
//! - A leader cannot tell how close its followers are to each other, so one that is far from all of them stays.

use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::NodeId;
use trine_protocol::small_code::SharedSort;

use crate::group::Group;
use crate::leader::Leadership;
use crate::step::Step;

/// A leader is slow if its disk takes this many times as long as a majority of the others, plus [`SLOW_MARGIN_US`].
const SLOW_FACTOR: u64 = 3;
const SLOW_MARGIN_US: u64 = 30_000;
/// It hands over once it has been slow for this long.
const SLOW_FOR_US: u64 = 5_000_000;
/// A voter is about as fast if it takes at most this many times as long as a commit, plus [`FAST_MARGIN_US`]. Both are
/// below their counterparts, so that the lead does not go back and forth.
const FAST_FACTOR: u64 = 2;
const FAST_MARGIN_US: u64 = 15_000;

/// What a leader has observed in its term.
#[derive(Debug, Default)]
pub(super) struct Handover {
    slow_since_us: Option<u64>,
    /// Since when the first voter has answered without a break.
    first_up_since_us: Option<u64>,
    /// An operator has made this node the leader.
    pub(super) is_chosen: bool,
}

/// Whether a condition has held for `duration_us`. `since_us` records when it began to hold.
fn has_lasted(since_us: &mut Option<u64>, holds: bool, now_us: u64, duration_us: u64) -> bool {
    if !holds {
        *since_us = None;
        return false;
    }
    let began_us = *since_us.get_or_insert(now_us);
    now_us >= began_us + duration_us
}

impl Leadership {
    /// Hands over the lead if another voter should have it.
    pub(crate) fn tick_handover(&mut self, group: &mut Group, step: &mut Step) {
        if let Some(successor) = self.successor(group, step.now.mono_us) {
            group.raft.transfer_to(step.now, successor);
        }
    }

    /// The voter that should lead instead of this node, if there is one.
    fn successor(&mut self, group: &Group, now_us: u64) -> Option<NodeId> {
        let handover = &mut self.handover;
        let raft = &group.raft;
        let voters = &raft.membership().voters;
        let mut followers = raft.followers();
        followers.retain(|follower| follower.active && !follower.lost && voters.contains(&follower.replica));
        followers.shared_sort_by_key(|follower| follower.ack_us.unwrap_or(u64::MAX));
        // The time until `count` followers have an entry.
        let ack_us_of = |count: usize| followers.get(count.checked_sub(1)?)?.ack_us;
        let majority = voters.len() / 2 + 1;

        let slow_from_us = ack_us_of(majority).map(|others_us| SLOW_FACTOR * others_us + SLOW_MARGIN_US);
        let is_slow = slow_from_us.is_some() && raft.own_ack_us() > slow_from_us && !bugs::has(Bug::SlowLeaderStays);
        if has_lasted(&mut handover.slow_since_us, is_slow, now_us, SLOW_FOR_US) {
            return Some(followers[0].replica.node);
        }

        let first_node = match group.roster.version {
            0 => group.setup.founders.first().copied(),
            _ => group.roster.placement(group.setup.group, false).first().map(|replica| replica.node),
        };
        let first = followers.iter().find(|follower| Some(follower.replica.node) == first_node);
        let is_steady =
            has_lasted(&mut handover.first_up_since_us, first.is_some(), now_us, group.setup.timing.calm_us);
        if !is_steady || handover.is_chosen {
            return None;
        }
        let first = first?;
        // A commit needs this leader's disk, and enough followers for a majority.
        let commit_us = raft.own_ack_us().max(ack_us_of(majority - 1))?;
        let is_fast = first.ack_us? <= FAST_FACTOR * commit_us + FAST_MARGIN_US;
        if is_fast { Some(first.replica.node) } else { None }
    }
}

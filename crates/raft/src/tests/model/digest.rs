//! Hashes the parts of a state that later steps can depend on, and only those.
//!
//! Excluded are times (clocks only matter when an action moves them, and whether a deadline has
//! passed is included), the timeout generator (it has nothing to draw, see `configure`), the
//! sequence numbers of writes (only their order matters), and statistics. Every field is named
//! here, so that a new field does not compile until someone has decided whether it belongs.

use std::hash::{DefaultHasher, Hash, Hasher};

use super::world::Member;
use crate::common::{RaftCore, RoleState};
use crate::tests::cluster::{Disk, Flight};

/// A hash that is the same in every run.
pub(super) fn digest(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

pub(super) fn of_flight(flight: &Flight) -> u64 {
    let Flight { from, to, message } = flight;
    digest((from, to, message))
}

pub(super) fn of_member(member: &Member) -> u64 {
    let Member { raft, disk, writes, now_us, digest: _ } = member;
    let mut hasher = DefaultHasher::new();
    hash_core(&raft.core, *now_us, &mut hasher);
    let Disk { hard_state, base: _, entries, checkpoint: _ } = disk;
    (hard_state, entries, writes.len()).hash(&mut hasher);
    for write in writes {
        (write.hard_state, write.truncate_from, &write.entries).hash(&mut hasher);
    }
    hasher.finish()
}

fn hash_core(core: &RaftCore, now_us: u64, hasher: &mut DefaultHasher) {
    let RaftCore {
        config,
        id: _,
        now: _,
        hard_state,
        role,
        leader,
        log,
        commit,
        announced_commit: _,
        applied,
        // All committed entries are applied at once.
        replay_ack_limit: _,
        clock: _,
        random: _,
        extra_peers,
        election_deadline_us: _,
        leaderless_terms: _,
        refuse_votes_until_us,
        writes,
        outbox,
        restore,
        conflict,
        installing,
        stats: _,
        // Snapshots do not occur.
        receiving: _,
        state_bytes: _,
        archive: _,
        archive_io: _,
        is_short_of_space: _,
        stage_ticket: _,
        stage: _,
        is_staged: _,
        lacks_state: _,
        empty_state: _,
    } = core;
    (hard_state, role, leader, log, commit, applied, extra_peers).hash(hasher);
    (writes, outbox, restore, conflict, installing).hash(hasher);
    // A leader always refuses votes; what remains of its lease afterwards is part of its role.
    let refuses = !matches!(role, RoleState::Leader(_)) && now_us < *refuse_votes_until_us;
    // How long a write has been in flight decides whether a leader considers its disk stalled.
    let waiting_us = writes.waiting_us(now_us).min(2 * config.election_us_min + 1);
    (refuses, waiting_us, writes.commit_time_us()).hash(hasher);
}

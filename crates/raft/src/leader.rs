//! The leader: accepts proposals, decides what is committed, and knows how long it is the only
//! leader.
//!
//! **The lease.** Each heartbeat round has a number, and the leader remembers when it sent the
//! round. A follower that answers round *r* refuses to elect another replica for one election
//! timeout. So once a majority has answered *r*, no other leader can be elected before *send time
//! of r* + lease, because any electing majority includes one of those followers. The lease counts
//! from the sending and not from the answer, because a follower's timeout starts somewhere in
//! between.
//!
//! **Leadership transfer** breaks that promise on purpose: votes for the chosen follower override
//! the refusal. The leader therefore gives up its lease first. Once it has told the follower to
//! campaign, it never holds a lease in this term again, because that message may be delayed for any
//! length of time. If the transfer fails, the leader runs for a new term, in which the delayed
//! message is void.
//!
//! **A stalled disk.** A leader applies only what its own disk has, so it answers no client while that disk stalls. If
//! the followers have long committed what it is still writing, it transfers leadership, and steps down if that fails. If
//! they are as slow, it stays: an election would only add more slow writes.
//!
//! **A congested link.** A leader whose rounds are answered too late to give it a lease steps down, and tells a follower
//! to campaign. See `congestion` for the conditions.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::{Index, NodeId, Now, ReplicaId, Term};
use trine_primitives::marks::{Rare, mark};

use super::ProposeError;
use super::ack_times::AckTimes;
use super::common::{RaftCore, RoleState};
use super::congestion::Congestion;
use super::log::entry_bytes;
use super::log_clock::EntryTimes;
use super::membership::Membership;
use super::message::{Body, Entry, SnapshotMeta};
use super::progress::Progress;
use super::reads::Reads;
use super::sending::{Sending, Setbacks};

/// Number of rounds whose send time is kept. At ten heartbeats per second this covers six seconds,
/// many times the length of a lease. An answer to an older round does not renew the lease.
const ROUNDS_MAX: usize = 64;

/// A leader whose write takes this long steps down even if the followers commit nothing without it. One of them may
/// need a snapshot, which this disk cannot deliver.
const WRITE_US_MAX: u64 = 10_000_000;

/// The state of a leader during its term.
#[derive(Clone, Debug)]
pub(super) struct Leader {
    /// The other members, and removed replicas that have yet to learn of their removal.
    pub(super) followers: BTreeMap<ReplicaId, Progress>,
    /// The newest round. Rounds start at 1, and no number is reused within a term.
    pub(super) round: u64,
    /// Send times of the most recent rounds; the last one belongs to `round`.
    sent_us: VecDeque<u64>,
    next_heartbeat_us: u64,
    /// Send time of the newest round that a majority has acknowledged.
    lease_from_us: Option<u64>,
    pub(super) reads: Reads,
    /// Bytes of this leader's uncommitted entries.
    pub(super) uncommitted_bytes: usize,
    pub(super) transfer: Option<Transfer>,
    /// The snapshot in pieces that is on its way to a follower.
    pub(super) sending: Option<Sending>,
    /// Numbers these snapshots.
    pub(super) snapshots_sent: u64,
    /// The followers that have not taken such a snapshot.
    pub(super) setbacks: Setbacks,
    /// The times of this leader's own disk.
    pub(super) ack_times: AckTimes,
    /// Whether to measure how long each replica takes to acknowledge the next entry. One entry is measured per round.
    times_next_entry: bool,
    congestion: Congestion,
}

/// A leadership transfer in progress.
#[derive(Clone, Copy, Debug)]
pub(super) struct Transfer {
    pub(super) target: ReplicaId,
    deadline_us: u64,
    /// Whether the target has been told to campaign, which cannot be undone.
    pub(super) timeout_now_sent: bool,
}

impl Leader {
    pub(super) fn begin_round(&mut self, now_us: u64, heartbeat_us: u64, election_us: u64) {
        self.round += 1;
        self.times_next_entry = true;
        if self.sent_us.len() == ROUNDS_MAX {
            self.sent_us.pop_front();
        }
        self.sent_us.push_back(now_us);
        // Align heartbeats to a grid shared by all groups on this node, so that the heartbeats to
        // one peer can share a frame.
        self.next_heartbeat_us = (now_us / heartbeat_us).saturating_add(1).saturating_mul(heartbeat_us);
        for progress in self.followers.values_mut() {
            progress.round_due = true;
            if now_us.saturating_sub(progress.heard_us) > election_us {
                progress.on_silence();
            }
        }
    }

    /// Whether every follower has all entries and was told of their commit, and nothing is due before this instant.
    pub(super) fn rests(&self, commit: Index, silence_us: u64, until_us: u64) -> bool {
        let is_current = |progress: &Progress| {
            progress.matched == commit && progress.commit_sent == commit && progress.is_active(until_us, silence_us)
        };
        self.next_heartbeat_us >= until_us && self.transfer.is_none() && self.followers.values().all(is_current)
    }

    /// Renews the lease after a majority has acknowledged `round`.
    fn renew_lease(&mut self, round: u64, now_us: u64, lease_us: u64) {
        let age = (self.round - round) as usize;
        if round == 0 || age >= self.sent_us.len() {
            return;
        }
        let sent_us = self.sent_us[self.sent_us.len() - 1 - age];
        if Some(sent_us) > self.lease_from_us {
            self.lease_from_us = Some(sent_us);
            self.congestion.on_round_answered(now_us, now_us - sent_us > lease_us);
        }
    }
}

impl RaftCore {
    pub(super) fn become_leader(&mut self) {
        let now_us = self.now.mono_us;
        let mut leader = Leader {
            followers: BTreeMap::new(),
            round: 0,
            sent_us: VecDeque::new(),
            next_heartbeat_us: 0,
            lease_from_us: None,
            reads: Reads::default(),
            uncommitted_bytes: 0,
            transfer: None,
            sending: None,
            snapshots_sent: 0,
            setbacks: Setbacks::new(),
            ack_times: AckTimes::default(),
            times_next_entry: false,
            congestion: Congestion::default(),
        };
        leader.begin_round(now_us, self.config.heartbeat_us, self.config.election_us_max);
        self.role = RoleState::Leader(Box::new(leader));
        self.track_members();
        self.leader = Some(self.id);
        self.leaderless_terms = 0;
        self.stats.saw_leader(self.hard_state.term);
        self.clock.lead(self.now, self.hard_state.term, self.log.last_times());
        // The no-op: entries of earlier terms can only be committed together with one of this term.
        self.append_entry(Bytes::new(), None);
    }

    pub(super) fn propose(&mut self, now: Now, data: Bytes) -> Result<Index, ProposeError> {
        self.advance(now);
        self.check_proposal(data.len()).inspect_err(|error| self.stats.count_refusal(*error))?;
        Ok(self.append_entry(data, None))
    }

    fn check_proposal(&self, data_bytes: usize) -> Result<(), ProposeError> {
        let RoleState::Leader(leader) = &self.role else {
            return Err(ProposeError::NotLeader { leader: self.leader.map(|leader| leader.node) });
        };
        if leader.transfer.is_some() {
            return Err(ProposeError::Transferring);
        }
        // A command larger than the limit is accepted if nothing else is waiting; otherwise it
        // never would be.
        let bytes = leader.uncommitted_bytes.saturating_add(data_bytes);
        let full = leader.uncommitted_bytes > 0 && bytes > self.config.uncommitted_bytes_max;
        if full || self.log.last_index() >= super::INDEX_MAX {
            return Err(ProposeError::Overloaded);
        }
        Ok(())
    }

    /// Appends an entry created by this leader.
    pub(super) fn append_entry(&mut self, data: Bytes, membership: Option<Arc<Membership>>) -> Index {
        let index = self.log.last_index() + 1;
        let EntryTimes { log_ms, elapsed_ms } = self.clock.entry_times(self.now);
        let entry = Entry { index, term: self.term(), log_ms, elapsed_ms, data, membership };
        if let RoleState::Leader(leader) = &mut self.role {
            leader.uncommitted_bytes += entry_bytes(&entry);
            if std::mem::take(&mut leader.times_next_entry) {
                leader.ack_times.on_appended(index, self.now.mono_us);
                for progress in leader.followers.values_mut() {
                    progress.ack_times.on_appended(index, self.now.mono_us);
                }
            }
        }
        self.log.push(entry);
        self.advance_commit();
        index
    }

    /// Commits the entries that a majority holds durably. The leader's own copy counts like any
    /// other, once it is durable. `change.rs` says what a majority is.
    pub(super) fn advance_commit(&mut self) {
        let RoleState::Leader(leader) = &self.role else { return };
        let own = if bugs::has(Bug::LeaderCountsItselfEarly) { self.log.last_index() } else { self.log.durable() };
        let reached = self.reached_by_majority(own, |id| leader.followers.get(&id).map_or(0, Progress::counted));
        // An entry of an earlier term is committed only together with one of this term. Until then
        // a replica without that entry can still be elected and delete it (figure 8 of the Raft
        // paper).
        let own_term = self.log.term_at(reached) == Some(self.hard_state.term);
        if reached > self.commit && !own_term {
            mark(Rare::EarlierTermNotCounted);
        }
        if reached > self.commit && (own_term || bugs::has(Bug::EarlierTermCommittedByCount)) {
            let term = self.hard_state.term;
            let own_entries = self.log.range(self.commit + 1, reached).filter(|entry| entry.term == term);
            let bytes: usize = own_entries.map(entry_bytes).sum();
            if let RoleState::Leader(leader) = &mut self.role {
                leader.uncommitted_bytes = leader.uncommitted_bytes.saturating_sub(bytes);
            }
            self.commit = reached;
            self.on_commit_advanced();
        }
        if self.commit > self.log.durable() {
            self.writes.note_overtaken(self.now.mono_us);
        }
    }

    pub(super) fn majority_silent_us(&self) -> Option<u64> {
        let RoleState::Leader(leader) = &self.role else { return None };
        let now_us = self.now.mono_us;
        let heard_us = self.reached_by_majority(now_us, |id| leader.followers.get(&id).map_or(0, |it| it.heard_us));
        Some(now_us.saturating_sub(heard_us))
    }

    /// Whether the followers have committed this leader's oldest write long ago. With equal disks the leader takes at
    /// most twice as long as they do, because a write may have to wait for the sync before it.
    fn is_outpaced(&self) -> bool {
        let Some(commit_us) = self.writes.commit_time_us() else { return false };
        let waiting_us = self.writes.waiting_us(self.now.mono_us);
        waiting_us > self.config.election_us_min * 3 / 2 && waiting_us > 3 * commit_us
    }

    /// Whether this leader's link is too narrow. Any link is slow under a bulk load, which another leader would get too.
    fn is_congested(&self) -> bool {
        let RoleState::Leader(leader) = &self.role else { return false };
        let is_bulk_load = leader.uncommitted_bytes > self.config.append_bytes_max;
        leader.congestion.is_congested() && !is_bulk_load && !bugs::has(Bug::CongestedLeaderStays)
    }

    pub(super) fn tick_leader(&mut self) {
        let now_us = self.now.mono_us;
        let waiting_us = self.writes.waiting_us(now_us);
        let is_outpaced = self.is_outpaced();
        let patience_us = match is_outpaced || bugs::has(Bug::ResignsAmongSlowDisks) {
            true => self.config.election_us_min.saturating_mul(2),
            false => WRITE_US_MAX,
        };
        let stalled = waiting_us > patience_us;
        let silent = self.majority_silent_us() > Some(self.config.election_us_max);
        // A leader that is cut off or whose disk stalls cannot commit anything, and its heartbeats
        // would keep others from taking over.
        if silent || stalled || self.is_congested() {
            if stalled {
                mark(Rare::LeaderStalled);
            } else if silent {
                mark(Rare::LeaderSilent);
                self.wake_silent_follower();
            } else {
                mark(Rare::LeaderCongested);
                self.wake_furthest_follower();
            }
            self.become_follower(self.term());
            return;
        }
        if is_outpaced {
            self.transfer(self.now);
        }
        self.drop_removed_followers();
        self.clock.count_lost_time(self.now);
        let RoleState::Leader(leader) = &mut self.role else { return };
        if now_us >= leader.next_heartbeat_us {
            leader.begin_round(now_us, self.config.heartbeat_us, self.config.election_us_max);
        }
        match leader.transfer {
            Some(transfer) if now_us >= transfer.deadline_us && transfer.timeout_now_sent => {
                mark(Rare::TransferOverdue);
                // A new term voids the `TimeoutNow`. `true` marks a transfer, so that the followers do not refuse to
                // vote.
                self.campaign(true);
            }
            Some(transfer) if now_us >= transfer.deadline_us => {
                mark(Rare::TransferGivenUp);
                leader.transfer = None;
                self.on_commit_advanced();
            }
            _ => {}
        }
    }

    /// Tells a silent follower to campaign, as this leader steps down with its lease long expired. If only the answers
    /// were lost, the followers have had heartbeats until now, and would wait for another election timeout.
    fn wake_silent_follower(&mut self) {
        let RoleState::Leader(leader) = &self.role else { return };
        let silent = leader.followers.iter().filter(|(id, progress)| {
            self.log.membership().is_voter(**id) && self.now.mono_us - progress.heard_us > self.config.election_us_max
        });
        if let Some((id, _)) = silent.max_by_key(|(_, progress)| progress.heard_us) {
            self.wake(*id);
        }
    }

    /// Tells the follower that was sent the most entries to campaign. It has them all when this message arrives.
    fn wake_furthest_follower(&mut self) {
        let RoleState::Leader(leader) = &self.role else { return };
        let voters = leader.followers.iter().filter(|(id, _)| self.log.membership().is_voter(**id));
        if let Some((id, _)) = voters.max_by_key(|(_, progress)| (progress.next, progress.acknowledged_round)) {
            self.wake(*id);
        }
    }

    /// Tells a follower to campaign, unless this leader's lease still lasts. That election overrides the refusal of
    /// votes, so a new leader could commit writes while readers here still rely on the lease.
    fn wake(&mut self, follower: ReplicaId) {
        if self.lease_until_us().is_none_or(|until_us| until_us <= self.now.mono_us) {
            self.send(follower, Body::TimeoutNow);
        }
    }

    pub(super) fn lease_until_us(&self) -> Option<u64> {
        let RoleState::Leader(leader) = &self.role else { return None };
        if leader.transfer.is_some() && !bugs::has(Bug::LeaderLeaseKeptInTransfer) {
            return None;
        }
        if self.is_alone() {
            return Some(u64::MAX);
        }
        let lease_us = u128::from(self.config.lease_us) * u128::from(1_000_000 - self.config.drift_ppm) / 1_000_000;
        Some(leader.lease_from_us?.saturating_add(lease_us as u64))
    }

    /// Begins a lease that counts on nothing that was sent before.
    pub(super) fn doubt_lease(&mut self, now: Now) {
        self.advance(now);
        let RoleState::Leader(leader) = &mut self.role else { return };
        leader.lease_from_us = None;
        leader.sent_us.clear();
        leader.begin_round(self.now.mono_us, self.config.heartbeat_us, self.config.election_us_max);
    }

    pub(super) fn transfer(&mut self, now: Now) {
        self.advance(now);
        let now_us = self.now.mono_us;
        let voters = &self.log.membership().voters;
        let RoleState::Leader(leader) = &mut self.role else { return };
        let active = leader.followers.iter().filter(|(id, progress)| {
            voters.contains(*id) && !progress.lost && progress.is_active(now_us, self.config.election_us_max)
        });
        let furthest = active.max_by_key(|(id, progress)| (progress.matched, std::cmp::Reverse(**id)));
        if let Some((target, _)) = furthest
            && leader.transfer.is_none()
        {
            let deadline_us = now_us.saturating_add(self.config.election_us_max);
            leader.transfer = Some(Transfer { target: *target, deadline_us, timeout_now_sent: false });
        }
    }

    pub(super) fn transfer_to(&mut self, now: Now, target: NodeId) {
        self.advance(now);
        let now_us = self.now.mono_us;
        let commit = self.commit;
        let mut voters = self.log.membership().voters.iter();
        let Some(target) = voters.find(|id| id.node == target).copied() else { return };
        let RoleState::Leader(leader) = &mut self.role else { return };
        let fit = leader.followers.get(&target).is_some_and(|progress| {
            progress.is_active(now_us, self.config.election_us_min) && progress.counted() >= commit
        });
        if leader.transfer.is_none() && fit {
            let deadline_us = now_us.saturating_add(self.config.election_us_max);
            leader.transfer = Some(Transfer { target, deadline_us, timeout_now_sent: false });
        }
    }

    /// Records what every reply of this term shows: the follower is alive and has received this round. `round` is 0 for
    /// a reply that names none.
    pub(super) fn record_reply(&mut self, from: ReplicaId, round: u64) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        let Some(progress) = leader.followers.get_mut(&from) else { return };
        progress.heard_us = self.now.mono_us;
        // Ignore a round that was never sent.
        if round <= leader.round && progress.on_round_acknowledged(round) {
            let acknowledged = self.acknowledged_round();
            let RoleState::Leader(leader) = &mut self.role else { return };
            leader.renew_lease(acknowledged, self.now.mono_us, self.config.lease_us);
            if bugs::has(Bug::LeaderLeaseFromAnswer) && leader.lease_from_us.is_some() {
                leader.lease_from_us = Some(self.now.mono_us);
            }
        }
    }

    pub(super) fn on_appended(&mut self, from: ReplicaId, index: Index, round: u64) {
        self.record_reply(from, round);
        let RoleState::Leader(leader) = &mut self.role else { return };
        let Some(progress) = leader.followers.get_mut(&from) else { return };
        progress.catch_up.on_acknowledged(index, self.now.mono_us);
        if index <= self.log.last_index() && progress.on_acknowledged(index) {
            progress.on_confirmed(leader.round);
            progress.ack_times.on_acknowledged(index, self.now.mono_us);
            self.advance_commit();
        }
    }

    pub(super) fn on_rejected(&mut self, from: ReplicaId, prev_index: Index, hint: (Index, Term), round: u64) {
        self.record_reply(from, round);
        let RoleState::Leader(leader) = &mut self.role else { return };
        let Some(progress) = leader.followers.get_mut(&from) else { return };
        let (hint_index, hint_term) = hint;
        if round <= leader.round {
            progress.notice_loss(hint_index, round);
        }
        let agreeing = if hint_index < self.log.base().index {
            self.archive.as_ref().map_or(hint_index, |archive| archive.last_at_or_below(hint_index, hint_term))
        } else {
            self.log.last_at_or_below(hint_index, hint_term).0
        };
        progress.on_rejected(prev_index, agreeing);
    }

    pub(super) fn compact(&mut self, index: Index) -> SnapshotMeta {
        assert!(index <= self.applied, "cannot discard entry {index}: only {} is applied", self.applied);
        self.limit_held_log(index);
        let mut index = index;
        if let RoleState::Leader(leader) = &self.role
            && let Some(end) = leader.sending.as_ref().and_then(Sending::end_index)
            && end < index
        {
            mark(Rare::CompactionHeldBack);
            index = end;
        }
        self.archive_through(index);
        self.log.compact(index);
        self.log.base().clone()
    }
}

/// Hashes everything that distinguishes states for the model checker, which excludes times. A lease
/// that was once granted counts as unexpired.
#[cfg(test)]
impl std::hash::Hash for Leader {
    fn hash<H: std::hash::Hasher>(&self, hasher: &mut H) {
        let Self {
            followers,
            round,
            sent_us: _,
            next_heartbeat_us: _,
            lease_from_us,
            reads,
            uncommitted_bytes,
            transfer,
            sending,
            snapshots_sent,
            setbacks: _,
            ack_times: _,
            times_next_entry: _,
            congestion: _,
        } = self;
        let transfer = transfer.map(|Transfer { target, deadline_us: _, timeout_now_sent }| (target, timeout_now_sent));
        (followers, round, lease_from_us.is_some(), reads).hash(hasher);
        (uncommitted_bytes, transfer, sending, snapshots_sent).hash(hasher);
    }
}

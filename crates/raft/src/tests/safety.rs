//! The guarantees of Raft, checked by an observer that sees all nodes (figure 3 of the paper, and
//! the leader lease).

use std::collections::BTreeMap;

use bytes::Bytes;
use trine_primitives::ids::{Index, NodeId, Now, Term};

use crate::{Entry, Raft, Role, Snapshot};

/// Everything observed so far.
#[derive(Default)]
pub(super) struct Safety {
    leaders: BTreeMap<Term, NodeId>,
    /// Every entry that any node has applied. All nodes must apply the same ones.
    applied: BTreeMap<Index, (Term, u64, Bytes)>,
    restored: u64,
    /// Unanswered reads, each with the last entry that any node had applied when the read began.
    reads: BTreeMap<u64, Index>,
    answered: u64,
}

impl Safety {
    /// Checks *state machine safety*.
    pub(super) fn applied(&mut self, id: NodeId, entry: &Entry) {
        let this = (entry.term, entry.log_ms, entry.data.clone());
        let first = self.applied.entry(entry.index).or_insert_with(|| this.clone());
        assert!(*first == this, "SAFETY: {id} applies {entry:?}, another applied {first:?}");
        let before = self.applied.get(&(entry.index - 1)).map_or(0, |(_, log_ms, _)| *log_ms);
        assert!(before <= entry.log_ms, "SAFETY: log time fell from {before} to {}", entry.log_ms);
    }

    /// Records the start of a read, whose answer must include everything applied by now.
    pub(super) fn reading(&mut self, ticket: u64) {
        self.reads.insert(ticket, self.applied.keys().next_back().copied().unwrap_or(0));
    }

    /// Checks *linearizable reads*.
    pub(super) fn read(&mut self, ticket: u64, index: Index) {
        let floor = self.reads.remove(&ticket).expect("a read is answered once, and only where it was asked");
        assert!(floor <= index, "SAFETY: a read that began after {floor} was applied is answered at {index}");
        self.answered += 1;
    }

    pub(super) fn reads_answered(&self) -> u64 {
        self.answered
    }

    /// Checks that a snapshot equals the result of the entries it covers.
    pub(super) fn restored(&mut self, id: NodeId, snapshot: &Snapshot) {
        let mut state = Vec::new();
        for (_, _, data) in self.applied.range(..=snapshot.meta.index).map(|(_, entry)| entry) {
            state.extend_from_slice(data);
            state.push(b'\n');
        }
        self.restored += 1;
        assert!(snapshot.data == state, "SAFETY: {id} restores another state at {}", snapshot.meta.index);
    }

    pub(super) fn elections(&self) -> usize {
        self.leaders.len()
    }

    pub(super) fn restored_count(&self) -> u64 {
        self.restored
    }

    pub(super) fn applied_count(&self) -> usize {
        self.applied.len()
    }

    /// Checks all nodes that are up, after an input to `raft`.
    pub(super) fn check(&mut self, raft: &Raft, now: Now, all: &[(&Raft, Now)], true_now_us: u64) {
        if raft.role() == Role::Leader {
            self.check_leader(raft);
        }
        for (other, _) in all {
            if other.id() != raft.id() {
                check_log_matching(raft, other);
            }
        }
        check_leases(all);
        // Log time never runs ahead of true time by more than the clock drift, so no lease expires
        // early.
        let (log_time_ms, true_ms) = (raft.log_time_ms(now), true_now_us / 1000);
        assert!(log_time_ms <= true_ms + true_ms / 50 + 1, "SAFETY: log time {log_time_ms} at {true_ms}");
    }

    /// Checks *election safety* and *leader completeness*.
    fn check_leader(&mut self, raft: &Raft) {
        let (term, id) = (raft.term(), raft.id());
        let first = *self.leaders.entry(term).or_insert(id);
        assert!(first == id, "SAFETY: {first} and {id} both lead term {term}");
        for (index, (entry_term, _, _)) in self.applied.range(raft.base().index + 1..).rev().take(32) {
            if *entry_term < term {
                let own = raft.term_at(*index);
                assert!(
                    own == Some(*entry_term),
                    "SAFETY: {id} leads {term} with {own:?}, not {entry_term}, at {index}"
                );
            }
        }
    }
}

/// Checks *log matching*: if two logs agree at an index, they agree at all earlier ones. Only the
/// last entries are compared, because earlier ones were compared when they were new.
fn check_log_matching(one: &Raft, other: &Raft) {
    let last = one.last_index().min(other.last_index());
    let first = one.base().index.max(other.base().index) + 1;
    let mut agreed = false;
    for index in (first.max(last.saturating_sub(32))..=last).rev() {
        let (Some(ours), Some(theirs)) = (one.entry(index), other.entry(index)) else { return };
        agreed |= ours.term == theirs.term;
        assert!(!agreed || ours == theirs, "SAFETY: logs agree above, but not at, {ours:?} and {theirs:?}");
    }
}

/// Checks that no leader of a later term exists while a replica holds a lease by its own clock.
fn check_leases(all: &[(&Raft, Now)]) {
    let newest = all.iter().filter(|(raft, _)| raft.role() == Role::Leader).map(|(raft, _)| raft.term()).max();
    for (raft, now) in all {
        let holds = raft.lease_until_us().is_some_and(|until_us| until_us > now.mono_us);
        if holds && newest.is_some_and(|term| term > raft.term()) {
            panic!("SAFETY: {} holds a lease in {}, and {newest:?} has a leader", raft.id(), raft.term());
        }
    }
}

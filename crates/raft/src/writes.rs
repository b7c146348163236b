//! Writes in flight to the disk, and the messages that wait for them.
//!
//! Some messages make a promise: a vote, an installed snapshot, the term of an acknowledgement.
//! They must not leave before that promise is durable, so each is held here with the write that
//! makes it so.
//!
//! The terms and votes of some writes may become durable ahead of the rest, while a snapshot among
//! them takes long. All held messages but a candidate's depend on nothing else: what they say of the
//! log was durable when they were made.
//!
//! When a write completes, the log may have been truncated and extended since the write was
//! submitted, so that the same index holds a different entry. Truncating the log therefore lowers
//! the end of every write in flight, and a completion covers only entries that the write really
//! carried. (Without this, etcd had its "append ABA" race, and Ra 3.1.8 committed unreplicated
//! entries.)

use std::collections::VecDeque;

use trine_primitives::ids::{Index, ReplicaId};
use trine_primitives::marks::{Rare, mark};

use super::message::{HardState, Message};

/// One write in flight.
#[derive(Clone, Debug)]
struct Write {
    sequence: u64,
    submitted_us: u64,
    /// When the followers of this leader committed the write's first entry without it.
    committed_us: Option<u64>,
    /// The last entry that the write carries and that is still in the log, or 0 if there is none.
    last: Index,
    hard_state: Option<HardState>,
    /// Last index of the snapshot that the write carries.
    snapshot: Option<Index>,
    held: Vec<(ReplicaId, Message)>,
}

/// The state that a completed write has made durable, and the messages now free to go.
#[derive(Debug, Default)]
pub(super) struct Completed {
    pub(super) last: Index,
    pub(super) snapshot: Option<Index>,
    pub(super) released: Vec<(ReplicaId, Message)>,
}

/// All writes in flight, in order. The server bounds their number by giving storage one batch at a
/// time.
#[derive(Clone, Debug, Default)]
pub(super) struct Writes {
    last_sequence: u64,
    pending: VecDeque<Write>,
    /// Messages for the next write, or for the last one in flight if there is nothing new to write.
    held: Vec<(ReplicaId, Message)>,
    /// The term and vote on disk.
    durable: HardState,
}

impl Writes {
    pub(super) fn new(durable: HardState) -> Self {
        Self { durable, ..Self::default() }
    }

    /// The term and vote on disk.
    pub(super) fn durable(&self) -> HardState {
        self.durable
    }

    /// The term and vote that will be on disk after the writes in flight.
    pub(super) fn submitted(&self) -> HardState {
        self.pending.iter().rev().find_map(|write| write.hard_state).unwrap_or(self.durable)
    }

    /// Holds a message until all decisions so far are durable.
    pub(super) fn hold(&mut self, to: ReplicaId, message: Message) {
        self.held.push((to, message));
    }

    /// Registers a new write and returns its sequence number.
    pub(super) fn begin(
        &mut self,
        now_us: u64,
        last: Index,
        hard_state: Option<HardState>,
        snapshot: Option<Index>,
    ) -> u64 {
        self.last_sequence += 1;
        let held = std::mem::take(&mut self.held);
        let sequence = self.last_sequence;
        self.pending.push_back(Write {
            sequence,
            submitted_us: now_us,
            committed_us: None,
            last,
            hard_state,
            snapshot,
            held,
        });
        sequence
    }

    /// Called when there is nothing new to write. Held messages now wait for the last write in
    /// flight; if there is none, they are returned.
    pub(super) fn release_held(&mut self) -> Vec<(ReplicaId, Message)> {
        let held = std::mem::take(&mut self.held);
        match self.pending.back_mut() {
            Some(write) => {
                write.held.extend(held);
                Vec::new()
            }
            None => held,
        }
    }

    pub(super) fn holds_any(&self) -> bool {
        !self.held.is_empty()
    }

    /// Records that the log was truncated from index `from` on.
    pub(super) fn truncate(&mut self, from: Index) {
        for write in self.pending.iter_mut().filter(|write| write.last >= from) {
            mark(Rare::CompletionShortened);
            write.last = from - 1;
        }
    }

    /// Drops all held messages after a change of term. Promises of the old term are worthless, and
    /// losing a message is always allowed.
    pub(super) fn drop_held(&mut self) {
        if !self.held.is_empty() || self.pending.iter().any(|write| !write.held.is_empty()) {
            mark(Rare::PromisesDropped);
        }
        self.held.clear();
        for write in &mut self.pending {
            write.held.clear();
        }
    }

    /// Completes all writes up to `sequence`. A repeated or outdated completion has no effect.
    pub(super) fn complete(&mut self, sequence: u64) -> Completed {
        assert!(sequence <= self.last_sequence, "write {sequence} is durable, {} was the last", self.last_sequence);
        let mut completed = Completed::default();
        while let Some(mut write) = self.pending.pop_front_if(|write| write.sequence <= sequence) {
            completed.last = completed.last.max(write.last);
            completed.snapshot = write.snapshot.or(completed.snapshot);
            completed.released.append(&mut write.held);
            self.durable = write.hard_state.unwrap_or(self.durable);
        }
        completed
    }

    /// Records that the terms and votes of all writes up to `sequence` are on disk, ahead of the rest.
    pub(super) fn complete_votes(&mut self, sequence: u64) {
        for write in self.pending.iter_mut().take_while(|write| write.sequence <= sequence) {
            self.durable = write.hard_state.take().unwrap_or(self.durable);
        }
    }

    /// The messages that wait for the writes up to `sequence`, if they need not wait any longer.
    pub(super) fn release_up_to(&mut self, sequence: u64) -> Vec<(ReplicaId, Message)> {
        let writes = self.pending.iter_mut().take_while(|write| write.sequence <= sequence);
        writes.flat_map(|write| std::mem::take(&mut write.held)).collect()
    }

    /// Records that entries are committed which the oldest write has yet to make durable.
    pub(super) fn note_overtaken(&mut self, now_us: u64) {
        if let Some(oldest) = self.pending.front_mut() {
            oldest.committed_us.get_or_insert(now_us);
        }
    }

    /// How long the followers took to commit the oldest write, if they have.
    pub(super) fn commit_time_us(&self) -> Option<u64> {
        let oldest = self.pending.front()?;
        Some(oldest.committed_us? - oldest.submitted_us)
    }

    /// How long the oldest write has been in flight.
    pub(super) fn waiting_us(&self, now_us: u64) -> u64 {
        self.pending.front().map_or(0, |write| now_us.saturating_sub(write.submitted_us))
    }
}

/// Hashes everything that distinguishes states for the model checker, which excludes times and
/// sequence numbers.
#[cfg(test)]
impl std::hash::Hash for Writes {
    fn hash<H: std::hash::Hasher>(&self, hasher: &mut H) {
        let Self { last_sequence: _, pending, held, durable } = self;
        pending.len().hash(hasher);
        for Write { sequence: _, submitted_us: _, committed_us: _, last, hard_state, snapshot, held } in pending {
            (last, hard_state, snapshot, held).hash(hasher);
        }
        (held, durable).hash(hasher);
    }
}

#[cfg(test)]
mod tests {
    use trine_primitives::ids::NodeId;

    use super::super::message::Body;
    use super::*;

    fn message(term: u64) -> (ReplicaId, Message) {
        (ReplicaId::founder(NodeId::numbered(2)), Message::new(term, Body::VoteReply { granted: true }))
    }

    #[test]
    fn a_held_message_waits_for_the_next_write() {
        let mut writes = Writes::default();
        writes.begin(0, 3, None, None);
        writes.hold(message(1).0, message(1).1);
        let second = writes.begin(0, 4, None, None);
        assert_eq!(writes.complete(second - 1).released, vec![]);
        assert_eq!(writes.complete(second).released, vec![message(1)]);
        assert_eq!(writes.complete(second).released, vec![], "a repeated completion releases nothing");
    }

    #[test]
    fn without_a_new_write_a_held_message_waits_for_the_last_one_in_flight() {
        let mut writes = Writes::default();
        writes.begin(0, 3, None, None);
        writes.hold(message(1).0, message(1).1);
        assert_eq!(writes.release_held(), vec![]);
        assert_eq!(writes.complete(1).released, vec![message(1)]);
        writes.hold(message(2).0, message(2).1);
        assert_eq!(writes.release_held(), vec![message(2)], "nothing is in flight, so all is durable");
    }

    #[test]
    fn truncation_lowers_what_a_completion_covers() {
        let mut writes = Writes::default();
        writes.begin(0, 5, None, None);
        writes.begin(0, 9, None, None);
        writes.truncate(4);
        writes.begin(0, 6, None, None);
        assert_eq!(writes.complete(1).last, 3);
        assert_eq!(writes.complete(2).last, 3);
        assert_eq!(writes.complete(3).last, 6);
    }

    #[test]
    fn votes_can_be_durable_before_the_writes_that_have_them() {
        let state = |term| HardState { term, vote: None };
        let mut writes = Writes::default();
        writes.begin(0, 0, Some(state(1)), Some(9));
        writes.hold(message(2).0, message(2).1);
        writes.begin(0, 0, Some(state(2)), None);
        writes.begin(0, 0, Some(state(3)), None);
        writes.complete_votes(2);
        assert_eq!((writes.durable(), writes.submitted()), (state(2), state(3)));
        assert_eq!(writes.release_up_to(2), vec![message(2)]);
        let first = writes.complete(1);
        assert_eq!((first.snapshot, writes.durable()), (Some(9), state(2)), "an older term does not come back");
        assert_eq!(writes.complete(3).released, vec![]);
        assert_eq!(writes.durable(), state(3));
    }

    #[test]
    fn the_durable_state_is_that_of_the_last_completed_write() {
        let one = HardState { term: 1, vote: None };
        let two = HardState { term: 2, vote: None };
        let mut writes = Writes::new(one);
        writes.begin(0, 0, Some(two), None);
        writes.begin(0, 7, None, None);
        assert_eq!((writes.durable(), writes.submitted()), (one, two));
        writes.complete(1);
        assert_eq!((writes.durable(), writes.submitted()), (two, two));
    }

    #[test]
    #[should_panic(expected = "write 1 is durable, 0 was the last")]
    fn completing_an_unknown_write_panics() {
        Writes::default().complete(1);
    }
}

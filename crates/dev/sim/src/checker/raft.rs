//! Raft's invariants, checked over all replicas at once.
//!
//! - *Election safety*: a term has at most one leader.
//! - *One vote*: a node votes for one candidate per term, even if it restarts.
//! - *Log matching*: an index and a term identify one entry, on every node and for ever.
//! - *Leader completeness*: a new leader has every entry that was committed before its term.
//! - *Elapsed time*: in one term it runs with log time, and goes further at most once, by time in which no replica ran.
//!   No run lasts as long as a wall clock leaps.
//! - *State machine safety*: replicas agree on every committed entry, and have the same state at the same applied
//!   index.

use std::collections::BTreeMap;

use trine_primitives::ids::{GroupId, Index, Term};
use trine_raft::{Entry, HardState};
use xxhash_rust::xxh64::{Xxh64, xxh64};

use super::Check;
use crate::world::network::NodeIndex;

/// While faults strike, states are compared at the multiples of this index only, to save time.
pub(crate) const COMPARED_EVERY: Index = 16;

/// The hash of a state with these records at this index.
pub(crate) fn hash_of(index: Index, records: &[(Vec<u8>, Vec<u8>)]) -> u64 {
    let mut hash = Xxh64::new(index);
    for (key, value) in records {
        hash.update(&(key.len() as u64).to_le_bytes());
        hash.update(key);
        hash.update(value);
    }
    hash.digest()
}

/// An entry without its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Fingerprint {
    pub(crate) term: Term,
    /// A hash of everything in the entry.
    pub(crate) hash: u64,
}

impl Fingerprint {
    /// The fingerprint of an entry.
    pub(crate) fn of(entry: &Entry) -> Self {
        let hash = xxh64(&entry.data, entry.log_ms ^ entry.elapsed_ms.rotate_left(32) ^ entry.term.rotate_left(48));
        Self { term: entry.term, hash }
    }
}

/// A replica's log, as the checks need it.
pub(crate) trait LogView {
    fn term(&self) -> Term;
    fn is_leader(&self) -> bool;
    fn commit_index(&self) -> Index;
    /// The term of an entry; None if the log does not have it, or no longer.
    fn term_at(&self, index: Index) -> Option<Term>;
    /// The fingerprint of an entry; None if the log does not have it, or no longer.
    fn fingerprint_at(&self, index: Index) -> Option<Fingerprint>;
    /// The log begins after this index.
    fn base_index(&self) -> Index;
}

/// Everything that the replicas of all groups have shown so far.
#[derive(Debug, Default)]
pub(crate) struct RaftChecker {
    groups: BTreeMap<GroupId, Group>,
}

#[derive(Debug, Default)]
struct Group {
    leaders: BTreeMap<Term, NodeIndex>,
    votes: BTreeMap<(NodeIndex, Term), NodeIndex>,
    entries: BTreeMap<(Index, Term), u64>,
    /// For each term, how far elapsed time is ahead of log time, and how often that has grown.
    elapsed_offsets: BTreeMap<Term, ElapsedOffset>,
    /// At position `i` entry `i + 1`, and the term of the replica that first showed it as committed.
    committed: Vec<(Fingerprint, Term)>,
    /// The index up to which each replica's committed entries were compared.
    compared: BTreeMap<NodeIndex, Index>,
    durable: BTreeMap<NodeIndex, HardState>,
    states: BTreeMap<Index, (NodeIndex, u64)>,
}

/// The most time that a run can lose, with the errors of two wall clocks.
const LOST_MS_MAX: i128 = 600_000;

#[derive(Clone, Copy, Debug)]
struct ElapsedOffset {
    ms: i128,
    grown: u32,
}

/// A replica that has just become leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NewLeader {
    pub(crate) term: Term,
    pub(crate) node_index: NodeIndex,
    /// Whether the previous term had another leader.
    pub(crate) changed: bool,
}

impl RaftChecker {
    fn group(&mut self, group: GroupId) -> &mut Group {
        self.groups.entry(group).or_default()
    }

    /// A node sends a vote.
    pub(crate) fn voted(&mut self, group: GroupId, voter: NodeIndex, term: Term, candidate: NodeIndex) -> Check {
        let first = *self.group(group).votes.entry((voter, term)).or_insert(candidate);
        if first != candidate {
            return Err(format!("{group}: node {voter} voted in term {term} for nodes {first} and {candidate}"));
        }
        Ok(())
    }

    /// A node writes entries.
    pub(crate) fn wrote(&mut self, group: GroupId, node_index: NodeIndex, entries: &[Entry]) -> Check {
        let state = self.group(group);
        for entry in entries {
            let fingerprint = Fingerprint::of(entry);
            if !state.entries.contains_key(&(entry.index, entry.term)) {
                state.check_elapsed_time(entry).map_err(|what| format!("{group}: node {node_index} {what}"))?;
            }
            let first = *state.entries.entry((entry.index, entry.term)).or_insert(fingerprint.hash);
            if first != fingerprint.hash {
                let Entry { index, term, .. } = entry;
                return Err(format!(
                    "{group}: node {node_index} has another entry {index} of term {term} than those before"
                ));
            }
        }
        Ok(())
    }

    /// A node has lost its disk and restarts with another incarnation, which the promises of the old one do not bind.
    pub(crate) fn forget(&mut self, node_index: NodeIndex) {
        for group in self.groups.values_mut() {
            group.votes.retain(|(voter, _), _| *voter != node_index);
            group.durable.remove(&node_index);
            group.compared.remove(&node_index);
        }
    }

    /// A group restarts after this entry, which a backup ends with. The backup must have every committed entry.
    pub(crate) fn restored(&mut self, group: GroupId, index: Index, term: Term) -> Check {
        let state = self.group(group);
        let mut committed = std::mem::take(state).committed;
        if committed.len() as Index > index {
            return Err(format!("{group}: the backup ends at {index}, and {} is committed", committed.len()));
        }
        committed.resize(index as usize, (Fingerprint { term, hash: 0 }, term));
        state.committed = committed;
        Ok(())
    }

    /// A hard state has become durable.
    pub(crate) fn made_durable(&mut self, group: GroupId, node_index: NodeIndex, hard_state: HardState) {
        self.group(group).durable.insert(node_index, hard_state);
    }

    /// A node has restarted. Everything that was durable must still be there.
    pub(crate) fn restarted(&mut self, group: GroupId, node_index: NodeIndex, found: HardState) -> Check {
        let state = self.group(group);
        state.compared.remove(&node_index);
        let durable = state.durable.get(&node_index).copied().unwrap_or_default();
        let forgotten = found.term == durable.term && durable.vote.is_some() && found.vote != durable.vote;
        if found.term < durable.term || forgotten {
            return Err(format!("{group}: node {node_index} had {durable:?} on disk and came back with {found:?}"));
        }
        Ok(())
    }

    /// Checks a replica after a step.
    pub(crate) fn observe(
        &mut self,
        group: GroupId,
        node_index: NodeIndex,
        log: &impl LogView,
    ) -> Result<Option<NewLeader>, String> {
        let state = self.group(group);
        let new_leader = if log.is_leader() { state.lead(node_index, log) } else { Ok(None) };
        let checked = new_leader.and_then(|leader| state.compare(node_index, log).map(|()| leader));
        checked.map_err(|what| format!("{group}: {what}"))
    }

    /// The newest term that had a leader.
    pub(crate) fn newest_term(&self, group: GroupId) -> Term {
        self.groups.get(&group).and_then(|group| group.leaders.last_key_value()).map_or(0, |(term, _)| *term)
    }

    /// Compares the state of a replica that has applied the log up to `index` with that of others.
    pub(crate) fn state(&mut self, group: GroupId, node_index: NodeIndex, index: Index, hash: u64) -> Check {
        let (first, expected) = *self.group(group).states.entry(index).or_insert((node_index, hash));
        if expected != hash {
            return Err(format!("{group}: nodes {first} and {node_index} have different states at index {index}"));
        }
        Ok(())
    }

    /// The highest index that any replica has shown as committed.
    pub(crate) fn committed(&self, group: GroupId) -> Index {
        self.groups.get(&group).map_or(0, |group| group.committed.len() as Index)
    }

    /// The term of an entry, if a replica has shown it as committed.
    pub(crate) fn committed_term(&self, group: GroupId, index: Index) -> Option<Term> {
        Some(self.groups.get(&group)?.committed.get(index as usize - 1)?.0.term)
    }

    /// The number of terms that had a leader, over all groups.
    pub(crate) fn elections(&self) -> u64 {
        self.groups.values().map(|group| group.leaders.len() as u64).sum()
    }
}

impl Group {
    fn check_elapsed_time(&mut self, entry: &Entry) -> Check {
        let ms = i128::from(entry.elapsed_ms) - i128::from(entry.log_ms);
        let ahead = self.elapsed_offsets.entry(entry.term).or_insert(ElapsedOffset { ms, grown: 0 });
        ahead.grown += u32::from(ms > ahead.ms);
        if ms < ahead.ms || ahead.grown > 1 || ms - ahead.ms > LOST_MS_MAX {
            let by_ms = ms - ahead.ms;
            return Err(format!("moves elapsed time by {by_ms} ms in entry {} of term {}", entry.index, entry.term));
        }
        ahead.ms = ms;
        Ok(())
    }

    fn lead(&mut self, node_index: NodeIndex, log: &impl LogView) -> Result<Option<NewLeader>, String> {
        let term = log.term();
        match self.leaders.get(&term) {
            Some(leader) if *leader == node_index => return Ok(None),
            Some(leader) => return Err(format!("nodes {leader} and {node_index} both lead term {term}")),
            None => {}
        }
        if let Some(vote) = self.votes.get(&(node_index, term)).filter(|vote| **vote != node_index) {
            return Err(format!("node {node_index} leads term {term}, in which it voted for node {vote}"));
        }
        self.votes.insert((node_index, term), node_index);
        let before = self.leaders.range(..term).next_back().map(|(_, leader)| *leader);
        self.leaders.insert(term, node_index);
        for (position, (fingerprint, seen_in)) in self.committed.iter().enumerate().skip(log.base_index() as usize) {
            let index = position as Index + 1;
            if *seen_in < term && log.term_at(index) != Some(fingerprint.term) {
                let has = log.term_at(index);
                return Err(format!(
                    "node {node_index} leads term {term} without the committed entry {index} of term {}; \
                 it has {has:?} there",
                    fingerprint.term
                ));
            }
        }
        Ok(Some(NewLeader { term, node_index, changed: before.is_some_and(|leader| leader != node_index) }))
    }

    fn compare(&mut self, node_index: NodeIndex, log: &impl LogView) -> Check {
        let commit = log.commit_index();
        let from = self.compared.get(&node_index).copied().unwrap_or(0).max(log.base_index());
        if commit <= from {
            return Ok(());
        }
        for index in from + 1..=commit {
            let Some(fingerprint) = log.fingerprint_at(index) else {
                return Err(format!("node {node_index} committed {index}, which its log does not have"));
            };
            match self.committed.get(index as usize - 1) {
                Some((first, _)) if *first != fingerprint => {
                    let terms = (first.term, fingerprint.term);
                    let same = first.term == fingerprint.term;
                    return Err(format!(
                        "node {node_index} committed another entry {index}: terms {terms:?}, same {same}"
                    ));
                }
                Some(_) => {}
                None if self.committed.len() as Index == index - 1 => self.committed.push((fingerprint, log.term())),
                None => {
                    return Err(format!("node {node_index} commits {index}, but nobody committed the entry before"));
                }
            }
        }
        self.compared.insert(node_index, commit);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use trine_primitives::ids::{NodeId, ReplicaId};

    use super::*;

    const G: GroupId = GroupId(0);

    struct Log {
        term: Term,
        leads: bool,
        commit: Index,
        terms: Vec<Term>,
    }

    impl LogView for Log {
        fn term(&self) -> Term {
            self.term
        }
        fn is_leader(&self) -> bool {
            self.leads
        }
        fn commit_index(&self) -> Index {
            self.commit
        }
        fn term_at(&self, index: Index) -> Option<Term> {
            self.terms.get(index as usize - 1).copied()
        }
        fn fingerprint_at(&self, index: Index) -> Option<Fingerprint> {
            self.term_at(index).map(|term| Fingerprint { term, hash: index * 100 + term })
        }
        fn base_index(&self) -> Index {
            0
        }
    }

    fn leader(term: Term, commit: Index, terms: &[Term]) -> Log {
        Log { term, leads: true, commit, terms: terms.to_vec() }
    }

    fn rejected<T: std::fmt::Debug>(checked: Result<T, String>, why: &str) {
        let what = checked.expect_err("a violation");
        assert!(what.contains(why), "{what}");
    }

    #[test]
    fn a_faithful_change_of_leader_passes() {
        let mut checker = RaftChecker::default();
        checker.voted(G, 1, 1, 0).unwrap();
        checker.observe(G, 0, &leader(1, 2, &[1, 1, 1])).unwrap().unwrap();
        assert_eq!(checker.observe(G, 0, &leader(1, 2, &[1, 1, 1])).unwrap(), None);
        let second = checker.observe(G, 1, &leader(2, 3, &[1, 1, 2])).unwrap();
        assert_eq!(second, Some(NewLeader { term: 2, node_index: 1, changed: true }));
        checker.observe(G, 0, &Log { leads: false, ..leader(2, 3, &[1, 1, 2]) }).unwrap();
        assert_eq!((checker.committed(G), checker.elections()), (3, 2));
    }

    #[test]
    fn two_leaders_and_two_votes_are_rejected() {
        let mut checker = RaftChecker::default();
        checker.observe(G, 0, &leader(1, 0, &[1])).unwrap();
        rejected(checker.observe(G, 1, &leader(1, 0, &[1])), "both lead");
        checker.voted(G, 2, 1, 0).unwrap();
        rejected(checker.voted(G, 2, 1, 1), "voted in term 1");
        rejected(checker.voted(G, 0, 1, 1), "voted in term 1");
        checker.voted(G, 1, 2, 2).unwrap();
        rejected(checker.observe(G, 1, &leader(2, 0, &[1])), "in which it voted");
    }

    #[test]
    fn a_committed_entry_neither_changes_nor_vanishes() {
        let mut checker = RaftChecker::default();
        checker.observe(G, 0, &leader(1, 2, &[1, 1])).unwrap();
        rejected(checker.observe(G, 1, &leader(2, 1, &[1, 2])), "without the committed entry 2");
        rejected(checker.observe(G, 2, &Log { leads: false, ..leader(3, 2, &[1, 3]) }), "another entry 2");
        rejected(checker.observe(G, 2, &Log { leads: false, ..leader(3, 3, &[1, 1]) }), "does not have");
    }

    #[test]
    fn one_index_and_term_is_one_entry() {
        let entry = |data: &'static [u8]| Entry {
            index: 1,
            term: 1,
            log_ms: 0,
            elapsed_ms: 0,
            data: Bytes::from_static(data),
            membership: None,
        };
        let mut checker = RaftChecker::default();
        checker.wrote(G, 0, &[entry(b"a")]).unwrap();
        checker.wrote(G, 1, &[entry(b"a")]).unwrap();
        rejected(checker.wrote(G, 2, &[entry(b"b")]), "another entry 1 of term 1");
    }

    #[test]
    fn what_was_on_disk_comes_back() {
        let durable = HardState { term: 3, vote: Some(ReplicaId::founder(NodeId::numbered(1))) };
        let mut checker = RaftChecker::default();
        checker.made_durable(G, 0, durable);
        checker.restarted(G, 0, durable).unwrap();
        checker.restarted(G, 0, HardState { term: 4, vote: None }).unwrap();
        rejected(checker.restarted(G, 0, HardState { term: 2, vote: None }), "came back with");
        rejected(checker.restarted(G, 0, HardState { term: 3, vote: None }), "came back with");
    }

    #[test]
    fn replicas_have_the_same_state_at_the_same_index() {
        let mut checker = RaftChecker::default();
        checker.state(G, 0, 7, 1).unwrap();
        checker.state(G, 1, 8, 2).unwrap();
        rejected(checker.state(G, 1, 7, 2), "different states at index 7");
    }
}

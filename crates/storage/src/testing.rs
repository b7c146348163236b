//! Short constructors for the data that tests write.

use bytes::Bytes;
use trine_cache::{JournalRecord, Versioned};
use trine_primitives::ids::{GroupId, Incarnation, Index, NodeId, ReplicaId, Term};
use trine_primitives::random::split_mix;
use trine_primitives::record::{Change, encode_records};
use trine_protocol::cache::Version;
use trine_raft::{Entry, HardState, Persist, Snapshot, SnapshotMeta};
use trine_replica::effect::{Checkpoint, Write};

use super::identity::{FORMAT_VERSION, Identity};

/// The group that most tests write to.
pub(super) const G: GroupId = GroupId(1);

/// The identity of the tests' node.
pub(super) fn identity(ready: bool) -> Identity {
    let node = NodeId::numbered(1);
    let incarnation = Incarnation(0xfeed);
    Identity {
        format: FORMAT_VERSION,
        node,
        incarnation,
        cluster: Some(7),
        groups: 3,
        ready,
        joins: false,
        refuses_foreign_hosts: true,
    }
}

/// An entry whose data is its index and term.
pub(super) fn entry(index: Index, term: Term) -> Entry {
    Entry {
        index,
        term,
        log_ms: index * 10,
        elapsed_ms: index * 100,
        data: Bytes::from(format!("entry {index}@{term}")),
        membership: None,
    }
}

/// The position at the end of a snapshot or compaction.
pub(super) fn meta(index: Index, term: Term) -> SnapshotMeta {
    SnapshotMeta { index, term, log_ms: index * 10, elapsed_ms: index * 100, membership: None }
}

/// A write of consensus data.
pub(super) fn raft(group: GroupId, raft: Persist) -> Write {
    Write { group, sequence: raft.sequence, raft: Some(raft), journal: Vec::new(), compact: None }
}

/// A write of the entries `from` to `through` in one term.
pub(super) fn entries(group: GroupId, from: Index, through: Index, term: Term) -> Write {
    let entries = (from..=through).map(|index| entry(index, term)).collect();
    raft(group, Persist { entries, ..Persist::default() })
}

/// A write of entries that replace those from `from` on.
pub(super) fn replacing(group: GroupId, from: Index, through: Index, term: Term) -> Write {
    let mut write = entries(group, from, through, term);
    write.raft.as_mut().expect("just made").truncate_from = Some(from);
    write
}

/// A write of a term and a vote.
pub(super) fn vote(group: GroupId, term: Term, node: usize) -> Write {
    let hard_state = HardState { term, vote: (node > 0).then(|| ReplicaId::founder(NodeId::numbered(node))) };
    raft(group, Persist { hard_state: Some(hard_state), ..Persist::default() })
}

/// A write that carries a snapshot.
pub(super) fn restored(group: GroupId, snapshot: &Snapshot) -> Write {
    raft(group, Persist { snapshot: Some(snapshot.clone()), ..Persist::default() })
}

/// A write that removes the log up to `index`.
pub(super) fn compaction(group: GroupId, index: Index, term: Term) -> Write {
    Write { group, sequence: 0, raft: None, journal: Vec::new(), compact: Some(meta(index, term)) }
}

/// A write of cache journal records.
pub(super) fn journal(group: GroupId, records: Vec<JournalRecord>) -> Write {
    Write { group, sequence: 0, raft: None, journal: records, compact: None }
}

/// The journal record of a write to the cache.
pub(super) fn written(key: &str, epoch: u64, count: u64) -> JournalRecord {
    let value = Some(Bytes::from(format!("{key}={epoch}.{count}")));
    JournalRecord::Written { key: key.to_owned(), dirty: Versioned::new(Version { epoch, count }, value) }
}

/// The journal record that ends that write.
pub(super) fn ended(key: &str, epoch: u64, count: u64) -> JournalRecord {
    JournalRecord::Ended { key: key.to_owned(), version: Version { epoch, count } }
}

/// A checkpoint; a change without a value removes the record.
pub(super) fn checkpoint(group: GroupId, index: Index, term: Term, changes: &[(&str, Option<&str>)]) -> Checkpoint {
    let change = |(key, value): &(&str, Option<&str>)| Change {
        key: key.as_bytes().to_vec(),
        value: value.map(|value| value.as_bytes().to_vec()),
    };
    Checkpoint { group, meta: meta(index, term), changes: changes.iter().map(change).collect(), whole: false }
}

/// A snapshot of these records.
pub(super) fn snapshot(index: Index, term: Term, records: &[(&str, &str)]) -> Snapshot {
    let data = encode_records(records.iter().map(|(key, value)| (key.as_bytes(), value.as_bytes())));
    Snapshot { meta: meta(index, term), data, staged: false }
}

/// A small random generator that gives the same numbers on every machine.
pub(super) struct Random(pub(super) u64);

impl Random {
    pub(super) fn below(&mut self, bound: u64) -> u64 {
        split_mix(&mut self.0) % bound
    }
}

/// Draws numbers below a bound from a seed.
pub(super) fn draws(seed: u64) -> impl FnMut(u64) -> u64 {
    let mut random = Random(seed);
    move |bound| random.below(bound)
}

//! The tables of cache lines that read hits are served from, shared between connections and replicas.
//!
//! Each group has 16 tables, each with its own lock; the hash of a key selects the table. A replica's task applies
//! changes before any other effect of the same batch leaves the node. A connection's task looks up a key in one table,
//! releases the lock, and only then reads the clock. No lock is held across an await, and none while another is taken.
//!
//! A *line* is this node's copy of a key. It may be served only during the *lease* that the group's leader has given
//! the node. To *retract* a line is to take it out of these tables.
//!
//! # Invariants
//! - A line and its lease are in the same table, and a change of the lease is atomic within each table. The change
//!   reaches the tables at different moments, which the reader of one key cannot notice.
//! - When [`SharedLines::apply`] returns, later lookups do not find the retracted lines.
//! - After a pause of the machine no line is served until the group's replica has dropped all of them.
//!
//! # Caveats
//! - A reader may answer with a line that is retracted between its lookup and its answer. Such a read took place before
//!   the retraction and is linearizable: the write that caused the retraction has not been acknowledged at that moment.

use std::sync::atomic::{AtomicU64, Ordering};

use trine_cache::{ByState, Found, LineChange, Lines};
use trine_primitives::ids::GroupId;
use trine_protocol::placement;
use trine_runtime::clock;
use trine_runtime::mutex::Mutex;

/// Tables per group: with a few dozen threads, two of them rarely need the same one.
const SHARDS: usize = 16;

/// The lines of all groups on this node.
#[derive(Debug)]
pub(crate) struct SharedLines {
    groups: Vec<[Mutex<Lines>; SHARDS]>,
    /// For each group, the number of pauses of the machine after which its lines were renewed.
    pauses: Vec<AtomicU64>,
}

impl SharedLines {
    /// Creates empty tables for the groups 0 to `groups` - 1.
    pub(crate) fn new(groups: u32) -> Self {
        let before = clock::read().pauses;
        let pauses = (0..groups).map(|_| AtomicU64::new(before)).collect();
        Self { groups: (0..groups).map(|_| Default::default()).collect(), pauses }
    }

    /// Applies changes in their order.
    ///
    /// # Panics
    /// If the group does not exist; replicas exist for the node's groups only.
    pub(crate) fn apply(&self, group: GroupId, changes: Vec<LineChange>) {
        let shards = &self.groups[group.0 as usize];
        for change in changes {
            match &change {
                LineChange::Put(key, _) | LineChange::Drop(key) => shards[shard_of(key)].lock().apply(change),
                LineChange::DropAll | LineChange::Lease(..) => {
                    shards.iter().for_each(|shard| shard.lock().apply(change.clone()));
                }
            }
        }
    }

    /// Finds the line of a key, if it belongs to the current lease. Read the clock after this call, and see
    /// [`Found::is_valid_at`].
    pub(crate) fn find(&self, group: GroupId, key: &str) -> Option<Found> {
        self.groups.get(group.0 as usize)?[shard_of(key)].lock().find(key)
    }

    /// Whether a line says that the key does not exist. This is no read of the line.
    pub(crate) fn has_absence(&self, group: GroupId, key: &str) -> bool {
        self.groups[group.0 as usize][shard_of(key)].lock().peek(key).is_some_and(|it| it.line.value.value.is_none())
    }

    /// The number of pauses that the group's replica has handled. After a further pause its lines must not be served.
    pub(crate) fn pauses(&self, group: GroupId) -> u64 {
        self.pauses[group.0 as usize].load(Ordering::Acquire)
    }

    /// Records that no line is left from before the latest of these pauses.
    pub(crate) fn outlive_pauses(&self, group: GroupId, pauses: u64) {
        self.pauses[group.0 as usize].store(pauses, Ordering::Release);
    }

    /// Counts a group's lines by state, whether they are served or not.
    pub(crate) fn by_state(&self, group: GroupId) -> ByState {
        let mut sum = ByState::default();
        for shard in self.groups.get(group.0 as usize).into_iter().flatten() {
            let ByState { modified, exclusive, shared } = shard.lock().by_state();
            sum.modified += modified;
            sum.exclusive += exclusive;
            sum.shared += shared;
        }
        sum
    }
}

fn shard_of(key: &str) -> usize {
    (placement::hash(key.as_bytes()) % SHARDS as u64) as usize
}

#[cfg(test)]
mod tests {
    use trine_cache::{LeaseTag, Line, Versioned, Visits};
    use trine_protocol::cache::{LineState, Version};

    use super::*;

    const GROUP: GroupId = GroupId(1);

    fn tag(number: u64) -> LeaseTag {
        LeaseTag { term: 1, number }
    }

    fn put(key: &str, number: u64) -> LineChange {
        let value = Versioned::new(Version::default(), Some("v".into()));
        LineChange::Put(
            key.into(),
            Line { state: LineState::S, value, tag: tag(number), until_us: u64::MAX, visits: Visits::default() },
        )
    }

    #[test]
    fn a_lease_reaches_every_shard_and_a_new_one_ends_the_lines_of_the_old() {
        let lines = SharedLines::new(2);
        let keys: Vec<String> = (0..200).map(|n| format!("key{n}")).collect();
        let shards: std::collections::BTreeSet<usize> = keys.iter().map(|key| shard_of(key)).collect();
        assert_eq!(shards.len(), SHARDS, "the keys of this test reach every shard");

        lines.apply(GROUP, vec![LineChange::Lease(tag(1), 500)]);
        lines.apply(GROUP, keys.iter().map(|key| put(key, 1)).collect());
        assert_eq!(lines.by_state(GROUP), ByState { shared: 200, ..ByState::default() });
        assert!(keys.iter().all(|key| lines.find(GROUP, key).is_some_and(|found| found.until_us == 500)));
        assert!(keys.iter().all(|key| lines.find(GroupId(0), key).is_none()), "groups are apart");

        lines.apply(GROUP, vec![LineChange::Lease(tag(2), 900), put("key7", 2)]);
        assert_eq!(keys.iter().filter(|key| lines.find(GROUP, key).is_some()).count(), 1);
        lines.apply(GROUP, vec![LineChange::DropAll]);
        assert_eq!(lines.by_state(GROUP), ByState::default());
    }

    #[test]
    fn a_group_that_does_not_exist_has_no_lines() {
        assert_eq!(SharedLines::new(1).find(GroupId(9), "key"), None);
    }
}

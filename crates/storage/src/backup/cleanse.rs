//! Selects what is restored from a backup: everything but what concerned only the old cluster's nodes.
//!
//! | record | in the new cluster |
//! | --- | --- |
//! | lock, queue, message and its body, session, the wall-clock time | kept as it is: leases and timeouts continue in log time, and a repeated command gets its first answer |
//! | cache key | the value in main memory is kept; the key has no owner |
//! | nodes on the bus, whether Redis is the main memory | dropped: the new nodes say these themselves |
//! | list of nodes, generation, floor of the tokens | dropped: the [`Successor`](super::Successor) has its own |
//!
//! Nothing here touches a file. A restore passes all records of a group to [`Survey::note`], then each to
//! [`Survey::cleanse`].

use std::collections::{BTreeMap, BTreeSet};

use trine_cache::{Cell, MEMBER_PREFIX, Owner, REDIS_KEY};
use trine_primitives::record::{self, BadRecord, Change, prefix};
use trine_protocol::small_code::CollectByInsert;
use trine_queue::{ID_OFFSET_KEY, can_move};
use trine_replica::Roster;
use trine_replica::machine::{GENERATION_KEY, ROSTER_KEY, TOKEN_FLOOR_KEY};

use super::Missing;

/// Facts about a whole group, gathered from its records.
#[derive(Clone, Debug, Default)]
pub struct Survey {
    /// The top bits of the group's tokens.
    pub generation: u16,
    /// What the tokens add to the index.
    pub token_floor: u64,
    /// By how much the ids of messages are ahead of the index.
    pub id_offset: u64,
    /// The list of nodes. Only the first group has one.
    pub roster: Option<Roster>,
    /// The cache keys whose newest value may be on their owner's disk alone.
    pub owned: BTreeMap<String, Owner>,
    /// Whether a queue can move messages to another one.
    pub has_moves: bool,
    /// Whether the values of the cache are in Redis.
    uses_redis: bool,
}

impl Survey {
    /// Takes note of the next record. A later record of a key replaces an earlier one.
    ///
    /// # Errors
    /// If the record cannot be decoded.
    pub fn note(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), BadRecord> {
        match (key, value) {
            (GENERATION_KEY, Some(value)) => self.generation = record::decode(key, value)?,
            (TOKEN_FLOOR_KEY, Some(value)) => self.token_floor = record::decode(key, value)?,
            (ID_OFFSET_KEY, Some(value)) => self.id_offset = record::decode(key, value)?,
            (ROSTER_KEY, Some(value)) => self.roster = Some(record::decode(key, value)?),
            (REDIS_KEY, _) => self.uses_redis = value.is_some(),
            ([prefix::CACHE, name @ ..], _) => {
                let cell = value.map(|value| record::decode::<Cell>(key, value)).transpose()?;
                let name = String::from_utf8_lossy(name);
                match cell.and_then(|cell| cell.owner) {
                    Some(owner) => self.owned.insert(name.into_owned(), owner),
                    None => self.owned.remove(name.as_ref()),
                };
            }
            (_, Some(value)) => self.has_moves |= can_move(key, value),
            _ => {}
        }
        Ok(())
    }

    /// Converts a record of this group for the new cluster. Returns None if it is dropped.
    ///
    /// # Errors
    /// If the record cannot be decoded, or if its kind is unknown.
    pub fn cleanse(&self, change: Change) -> Result<Option<Change>, BadRecord> {
        use prefix::{BODY, CACHE, LOCK, META, QUEUE, SESSION};
        match (change.key.as_slice(), &change.value) {
            (GENERATION_KEY | TOKEN_FLOOR_KEY | ROSTER_KEY | REDIS_KEY, _) => Ok(None),
            (key, _) if key.starts_with(MEMBER_PREFIX) => Ok(None),
            ([CACHE, ..], Some(value)) => {
                let cell: Cell = record::decode(&change.key, value)?;
                // The record of a deleted key exists only for its owner, and until Redis has the deletion.
                let is_kept = cell.stored.value.is_some() || self.uses_redis;
                let value = is_kept.then(|| record::encode(&Cell { owner: None, ..cell }));
                Ok(Some(Change { key: change.key, value }))
            }
            ([META | BODY | CACHE | LOCK | QUEUE | SESSION, ..], _) => Ok(Some(change)),
            _ => Err(BadRecord { key: change.key, why: "it is of an unknown kind".to_owned() }),
        }
    }
}

/// The record that sets the top bits of the tokens.
pub fn generation(generation: u16) -> Change {
    Change { key: GENERATION_KEY.to_vec(), value: Some(record::encode(&generation)) }
}

/// The nodes that own keys in these groups, and why a backup lacks their last writes.
pub fn missing(groups: &[Survey], why: impl Fn(&str) -> String) -> Vec<Missing> {
    let owners = || groups.iter().flat_map(|group| group.owned.values()).map(|owner| owner.node);
    let of = |node| (node, owners().filter(|owner| *owner == node).count() as u64);
    let counted = owners().collect_by_insert::<BTreeSet<_>>().into_iter().map(of);
    counted.map(|(node, keys)| Missing { node: node.to_string(), why: why(node.as_str()), keys }).collect()
}

#[cfg(test)]
mod tests {
    use trine_cache::Versioned;
    use trine_primitives::ids::NodeId;
    use trine_protocol::cache::Version;
    use trine_queue::TRANSITION_PREFIX;

    use super::*;

    fn put(key: &[u8], value: &[u8]) -> Change {
        Change { key: key.to_vec(), value: Some(value.to_vec()) }
    }

    #[test]
    fn only_the_records_about_the_old_nodes_are_dropped() {
        let survey = Survey::default();
        for key in [TRANSITION_PREFIX, b"adate", b"b1", b"l1", b"q1", b"s1"] {
            assert_eq!(survey.cleanse(put(key, b"as it is")), Ok(Some(put(key, b"as it is"))));
        }
        for key in [GENERATION_KEY, TOKEN_FLOOR_KEY, ROSTER_KEY, REDIS_KEY, b"amember/node1"] {
            assert_eq!(survey.cleanse(put(key, b"of old nodes")), Ok(None));
        }
        assert!(survey.cleanse(put(b"z", b"")).is_err());
    }

    #[test]
    fn a_deletion_that_redis_lacks_is_kept() {
        let stored = Versioned::new(Version { epoch: 5, count: 0 }, None);
        let cell = Cell::new(stored, NodeId::numbered(1));
        let deleted = put(b"ckey", &record::encode(&cell));
        let mut survey = Survey::default();
        assert_eq!(survey.cleanse(deleted.clone()), Ok(Some(Change { value: None, ..deleted.clone() })));
        survey.note(REDIS_KEY, Some(&record::encode(&true))).unwrap();
        assert_eq!(survey.cleanse(deleted.clone()), Ok(Some(deleted)));
    }
}

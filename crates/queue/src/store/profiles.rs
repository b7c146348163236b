//! Profiles of declared queues: their attributes, the version of their settings, their dead-letter queue, and the
//! records of their move tasks. A queue gets a profile when it first uses one of these.

use std::collections::BTreeSet;
use std::ops::Bound;

use serde::{Deserialize, Serialize, Serializer};
use trine_primitives::ledger::{Fill, Identity, Payer, Table, Usage};
use trine_primitives::record;
use trine_protocol::Error;
use trine_protocol::queue::{Header, MoveTask, Profile};
use trine_protocol::small_code::CollectByInsert;

use super::side_table::{self, Records, Row, SideTable};

/// Bytes of the attributes and moves of all queues of a group; above it `TooLarge`. Every replica keeps them in memory.
pub const PROFILE_BYTES_MAX: usize = 128 * 1024 * 1024;
/// The bytes that an attribute counts beside its text, and that a move counts.
const ATTRIBUTE_BYTES: usize = 64;
const MOVE_BYTES: usize = 1_024;

/// A profile with what only the cluster needs to know about it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub(crate) struct StoredProfile {
    pub(crate) profile: Profile,
    /// Who has made the profile grow last, and so pays for it.
    identity: Identity,
    /// Who has set `dead_to`, and so pays for the copies of dead letters.
    pub(crate) dead_payer: Identity,
    /// Who has started the newest move task, and so pays for its copies.
    pub(crate) task_payer: Identity,
    /// The last message that this task has skipped.
    #[serde(default)]
    pub(crate) skipped: Option<u64>,
    /// The task has skipped only messages that it does not want, because they died of another cause.
    #[serde(default)]
    pub(crate) only_unwanted: bool,
    /// Who has set `events`, and so publishes them. From feature level 7.
    #[serde(default)]
    pub(crate) events_payer: Option<Identity>,
}

/// Leaves out the last fields while they have their defaults, so that an older replica writes the same record.
impl Serialize for StoredProfile {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { profile, identity, dead_payer, task_payer, skipped, only_unwanted, events_payer } = self;
        if events_payer.is_some() {
            (profile, identity, dead_payer, task_payer, skipped, only_unwanted, events_payer).serialize(serializer)
        } else if *only_unwanted {
            (profile, identity, dead_payer, task_payer, skipped, only_unwanted).serialize(serializer)
        } else if skipped.is_some() {
            (profile, identity, dead_payer, task_payer, skipped).serialize(serializer)
        } else {
            (profile, identity, dead_payer, task_payer).serialize(serializer)
        }
    }
}

impl StoredProfile {
    fn has_events(&self) -> bool {
        self.profile.events.as_ref().is_some_and(|events| !events.to.is_empty())
    }

    fn bytes(&self) -> usize {
        let Profile { attributes, moves, .. } = &self.profile;
        Header::bytes(attributes) + attributes.len() * ATTRIBUTE_BYTES + moves.len() * MOVE_BYTES
    }

    /// Its entry in [`Profiles::sources`].
    fn source(&self, queue: &str) -> Option<(String, String)> {
        let target = &self.profile.dead_to;
        (!target.is_empty()).then(|| (target.clone(), queue.to_owned()))
    }
}

impl Row for StoredProfile {
    const LETTER: u8 = b'p';
    const TABLES: &[Table] = &[Table::ProfileBytes];

    fn identity(&self) -> &Identity {
        &self.identity
    }

    fn amount(&self, _: Table) -> usize {
        self.bytes()
    }
}

/// Whether a record is of a queue whose messages can move to another one: as dead letters, or with a move task.
pub fn can_move(key: &[u8], value: &[u8]) -> bool {
    if !key.starts_with(&side_table::key_prefix(StoredProfile::LETTER)) {
        return false;
    }
    let Ok(StoredProfile { profile, .. }) = record::decode(key, value) else { return false };
    !profile.dead_to.is_empty() || !profile.moves.is_empty()
}

/// The profiles of all queues, by name.
#[derive(Clone, Debug, Default)]
pub(crate) struct Profiles {
    table: SideTable<String, StoredProfile>,
    /// The sum of their sizes.
    bytes: usize,
    /// Each dead-letter queue, with each queue whose dead messages move to it.
    sources: BTreeSet<(String, String)>,
    /// The number of queues that publish the ends of their jobs.
    with_events: usize,
}

impl Profiles {
    /// Whether any queue publishes the ends of its jobs.
    #[inline]
    pub(crate) fn has_events(&self) -> bool {
        self.with_events > 0
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.table.is_empty()
    }

    /// The names of the queues that have a profile.
    pub(crate) fn queues(&self) -> impl Iterator<Item = &str> {
        self.table.iter().map(|(queue, _)| queue.as_str())
    }

    pub(crate) fn stored(&self, queue: &str) -> Option<&StoredProfile> {
        self.table.find(|| queue.to_owned())
    }

    pub(crate) fn get(&self, queue: &str) -> Option<&Profile> {
        self.stored(queue).map(|stored| &stored.profile)
    }

    /// The move task that takes messages out of a queue now.
    pub(crate) fn running_task(&self, queue: &str) -> Option<&MoveTask> {
        self.get(queue)?.running()
    }

    /// The queues after this name whose dead messages move to `target`.
    pub(crate) fn sources<'a>(&'a self, target: &'a str, after: &str) -> impl Iterator<Item = String> + use<'a> {
        let start = Bound::Excluded((target.to_owned(), after.to_owned()));
        let of_target = self.sources.range((start, Bound::Unbounded)).take_while(move |(to, _)| to == target);
        of_target.map(|(_, source)| source.clone())
    }

    /// A copy of a queue's profile to change. If it has none, a new one with this version and wall-clock time.
    pub(crate) fn draft(&self, queue: &str, version: u64, wall_ms: u64) -> StoredProfile {
        self.stored(queue).cloned().unwrap_or_else(|| {
            let profile = Profile { version, created_ms: wall_ms, changed_ms: wall_ms, ..Profile::default() };
            StoredProfile { profile, ..StoredProfile::default() }
        })
    }

    /// If a draft is larger than the queue's profile, checks the payer's quota and makes the payer its owner.
    pub(crate) fn charge(&self, payer: &Payer, queue: &str, draft: &mut StoredProfile) -> Result<(), Error> {
        let old_bytes = self.stored(queue).map_or(0, StoredProfile::bytes);
        if draft.bytes() <= old_bytes {
            return Ok(());
        }
        let paid_bytes = if draft.identity == *payer.identity() { old_bytes } else { 0 };
        self.table.ledger.check_for(payer, self.fill(), draft.bytes() - paid_bytes)?;
        draft.identity = payer.identity().clone();
        Ok(())
    }

    /// Replaces the profile of a queue, or removes it.
    pub(crate) fn set(&mut self, queue: &str, new: Option<StoredProfile>) {
        if let Some(old) = self.table.remove(&queue.to_owned()) {
            self.bytes -= old.bytes();
            self.with_events -= usize::from(old.has_events());
            self.sources.remove(&(old.profile.dead_to, queue.to_owned()));
        }
        let Some(new) = new else { return };
        self.bytes += new.bytes();
        self.with_events += usize::from(new.has_events());
        if let Some(source) = new.source(queue) {
            self.sources.insert(source);
        }
        self.table.insert(queue.to_owned(), new);
    }

    /// Changes a profile, if the queue has one. The change must keep its size, its `dead_to` and its `events`.
    pub(crate) fn update(&mut self, queue: &str, change: impl FnOnce(&mut StoredProfile)) {
        self.table.update(&queue.to_owned(), change);
    }

    fn fill(&self) -> Fill {
        Table::ProfileBytes.at(self.bytes, PROFILE_BYTES_MAX)
    }

    pub(crate) fn usage(&self) -> impl Iterator<Item = Usage> {
        self.table.ledger.usage(self.fill())
    }

    pub(super) fn table(&self) -> &dyn Records {
        &self.table
    }

    pub(super) fn table_mut(&mut self) -> &mut dyn Records {
        &mut self.table
    }

    /// Derives the indexes from the restored records.
    pub(super) fn rebuild(&mut self) {
        self.bytes = self.count_bytes();
        self.sources = self.list_sources();
        self.with_events = self.table.iter().filter(|(_, stored)| stored.has_events()).count();
    }

    fn count_bytes(&self) -> usize {
        self.table.iter().map(|(_, stored)| stored.bytes()).sum()
    }

    fn list_sources(&self) -> BTreeSet<(String, String)> {
        self.table.iter().filter_map(|(queue, stored)| stored.source(queue)).collect_by_insert()
    }

    pub(crate) fn check_invariants(&self) {
        assert_eq!(self.bytes, self.count_bytes(), "bytes of profiles");
        assert_eq!(self.sources, self.list_sources(), "sources");
    }
}

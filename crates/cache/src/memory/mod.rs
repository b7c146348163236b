//! The replicated half of the cache: main memory, who owns which key, and who is on the bus.
//!
//! A deterministic state machine: every replica of the group applies the same [`Command`]s. Only the group's home
//! proposes them, but a command of a deposed home may still be committed after its successor's election. So each one
//! depends on the state that its proposer saw, and is void if that has changed.
//!
//! If the group's values are in Redis, main memory has only what Redis may lack: see [`Memory::is_backed_by_redis`].
//!
//! | module | job |
//! | --- | --- |
//! | `cell`, `packed`, `table`, `sorted` | a key's cell: as a value, in one allocation, and among the others |
//! | `slabs` | the cells on disk |
//! | `files` | blobs: large values, which are on disk only |
//! | `expiry`, `ephemeral` | when values end: by time, or with the grant of a lock |
//! | `evictable` | how much may be evicted |
//! | `redis`, `coordination` | what Redis lacks, and which keys it does not decide |

mod batch;
mod cell;
pub(crate) mod coordination;
mod ephemeral;
mod evictable;
mod expiry;
mod files;
mod packed;
mod redis;
mod slabs;
mod sorted;
mod table;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

pub(super) use batch::size_of;
pub use batch::{Batch, BatchDone};
use bytes::Bytes;
pub use cell::{BlobRef, Cell, Owner, Summary};
pub(super) use ephemeral::expiry_of_grant;
pub use evictable::{Evictable, Tier};
pub use files::BLOB_BYTES_MIN;
use files::{Files, PACKED_KEY};
use packed::Packed;
use redis::RedisBacking;
pub use redis::{Import, Lacking, REDIS_KEY, RedisStage};
use serde::ser::SerializeStruct as _;
use serde::{Deserialize, Serialize, Serializer};
use slabs::Slabs;
use table::{Cells, Entry};
use trine_primitives::ids::{At, Incarnation, Index, NodeId};
use trine_primitives::ledger::{Identity, Ledger, Payer, Table};
use trine_primitives::level;
use trine_primitives::record::{self, BadRecord, Change, prefix};
use trine_protocol::cache::Version;
use trine_protocol::lock::IfToken;

use super::clocks::Clocks;
use super::message::{Versioned, WriteId};
use super::mutation::Expires;
use super::steps::{Steps, StepsDone};

/// A command of the cache in the log.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Command {
    /// Puts a node on the bus: a new home waits for it.
    Join {
        /// The node.
        node: NodeId,
        /// Its data directory.
        incarnation: Incarnation,
    },
    /// Takes this incarnation of a node off the bus: no new home waits for it.
    Leave {
        /// The node.
        node: NodeId,
        /// Its data directory.
        incarnation: Incarnation,
    },
    /// Makes a node the owner of a key, with its first write.
    Own(Own),
    /// Stores the owner's newest value; `end` ends the ownership. Void unless owner, incarnation and epoch match.
    WriteBack(WriteBack),
    /// Ends up to a thousand ownerships of this incarnation of a node. Main memory has everything that it wrote.
    Release {
        /// The node.
        node: NodeId,
        /// Its data directory.
        incarnation: Incarnation,
    },
    /// Removes an expired value. Void if the key has another value, or an owner.
    Remove(Remove),
    /// Begins [`RedisStage::AllKeys`].
    #[serde(rename = "Behind")]
    UseRedis,
    /// Redis has this value of a key, or this absence. Void if the key has another one, or an owner.
    Flushed(Remove),
    /// Moves on to another stage. Void if the group is not in the stage `from`.
    ChangeRedisStage {
        /// The stage that the home saw.
        from: RedisStage,
        /// The next one.
        to: RedisStage,
    },
    /// Drops the reminder of a value that has expired in Redis, or was replaced or prolonged there.
    DropReminder(Remove),
    /// Takes a value over from Redis. Void if main memory decides the key already.
    Import(Import),
}

impl Command {
    /// The lowest feature level that has this kind of command.
    pub fn level(&self) -> u32 {
        match self {
            Self::ChangeRedisStage { .. } | Self::DropReminder(_) | Self::Import(_) => level::REDIS_STAGES,
            _ => level::FIRST,
        }
    }
}

/// The key prefix of the records that list the nodes on the bus.
pub const MEMBER_PREFIX: &[u8] = &[prefix::META, b'm', b'e', b'm', b'b', b'e', b'r', b'/'];

/// Ownerships that one `Release` ends.
const RELEASED_MAX: usize = 1_000;

/// See [`Command::Own`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Deserialize)]
pub struct Own {
    /// The key.
    pub key: String,
    /// The new owner.
    pub node: NodeId,
    /// Its data directory.
    pub incarnation: Incarnation,
    /// The write that the command carries.
    pub write: WriteId,
    /// The value that it writes; None deletes the key, except with [`Expires::SetTtl`].
    pub value: Option<Bytes>,
    /// Epoch of the ownership that this one replaces: void if another one is in force.
    pub replaces: Option<Index>,
    /// The value's content type.
    #[serde(default)]
    pub content_type: String,
    /// When the value expires. A key that expires has no owner.
    #[serde(default)]
    pub expires: Expires,
    /// The key has no owner afterwards.
    #[serde(default)]
    pub through: bool,
    /// The sum, if the write is an addition.
    #[serde(default)]
    pub sum: Option<i64>,
    /// The write's condition does not hold, and nothing is written. The write was sent before, so only the log can tell
    /// whether it was done then.
    #[serde(default)]
    pub refused: bool,
    /// The grant of a lock that the write depends on, checked in the same entry before this is applied.
    #[serde(default)]
    pub if_token: Option<IfToken>,
    /// Steps applied in the same entry as the write. If they are refused, so is the write.
    #[serde(default)]
    pub steps: Option<Steps>,
    /// The count of the value's version: the number of earlier writes that share this entry. From feature level 5.
    #[serde(default)]
    pub count: u64,
    /// The value is evictable if the one that it replaces is. From feature level 5.
    #[serde(default)]
    pub stays_evictable: bool,
    /// See [`Cell::spares_redis`].
    #[serde(default)]
    pub spares_redis: bool,
    /// Who pays for it. The entry has the payer beside the command.
    #[serde(skip)]
    pub payer: Payer,
}

/// Leaves out the last fields while they have their defaults, for replicas that do not know them.
impl Serialize for Own {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let has_level_5_fields = self.needs_level_5() || self.spares_redis;
        let has_steps = has_level_5_fields || self.steps.is_some();
        let count = 12 + usize::from(has_steps) + 2 * usize::from(has_level_5_fields) + usize::from(self.spares_redis);
        let mut fields = serializer.serialize_struct("Own", count)?;
        fields.serialize_field("key", &self.key)?;
        fields.serialize_field("node", &self.node)?;
        fields.serialize_field("incarnation", &self.incarnation)?;
        fields.serialize_field("write", &self.write)?;
        fields.serialize_field("value", &self.value)?;
        fields.serialize_field("replaces", &self.replaces)?;
        fields.serialize_field("content_type", &self.content_type)?;
        fields.serialize_field("expires", &self.expires)?;
        fields.serialize_field("through", &self.through)?;
        fields.serialize_field("sum", &self.sum)?;
        fields.serialize_field("refused", &self.refused)?;
        fields.serialize_field("if_token", &self.if_token)?;
        if has_steps {
            fields.serialize_field("steps", &self.steps)?;
        }
        if has_level_5_fields {
            fields.serialize_field("count", &self.count)?;
            fields.serialize_field("stays_evictable", &self.stays_evictable)?;
        }
        if self.spares_redis {
            fields.serialize_field("spares_redis", &true)?;
        }
        fields.end()
    }
}

/// See [`Command::WriteBack`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct WriteBack {
    /// The key.
    pub key: String,
    /// The owner.
    pub node: NodeId,
    /// Its data directory.
    pub incarnation: Incarnation,
    /// The ownership.
    pub epoch: Index,
    /// The newest value, unless main memory has it.
    pub dirty: Option<Versioned>,
    /// Whether the ownership ends.
    pub end: bool,
}

/// See [`Command::Remove`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Remove {
    /// The key.
    pub key: String,
    /// The version of the value that is meant.
    pub version: Version,
}

impl Own {
    /// Whether it has a field that replicas below feature level 5 would ignore.
    pub fn needs_level_5(&self) -> bool {
        self.count > 0 || self.stays_evictable
    }

    /// The name of the lock, if this write makes the value end with a grant of that lock.
    pub fn ends_with(&self) -> Option<&str> {
        let grant = self.if_token.as_ref()?;
        let end_of_grant = Expires::At(expiry_of_grant(&grant.lock, grant.token));
        if self.expires == end_of_grant { Some(&grant.lock) } else { None }
    }

    /// The version of the value, if the entry has this index.
    fn version_at(&self, index: Index) -> Version {
        Version { epoch: index, count: self.count }
    }

    /// Refuses a write, unless it was done before.
    pub fn refusal(key: String, node: NodeId, incarnation: Incarnation, write: WriteId) -> Self {
        Self {
            key,
            node,
            incarnation,
            write,
            value: None,
            replaces: None,
            content_type: String::new(),
            expires: Expires::Never,
            through: false,
            sum: None,
            refused: true,
            if_token: None,
            steps: None,
            count: 0,
            stays_evictable: false,
            spares_redis: false,
            payer: Payer::default(),
        }
    }
}

/// The result of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Applied {
    /// The node is on the bus.
    Joined,
    /// The node is not on the bus any more.
    Left,
    /// The ownership began, with this epoch.
    Owned(Index),
    /// The value is stored, and the ownership is over if the command said so.
    WrittenBack,
    /// Ownerships of that incarnation are over: all of them, or as many as one command ends.
    Released,
    /// The state that the command depended on had changed: nothing happened.
    Void,
    /// The value is stored and the key has no owner; or the ownership began with an addition.
    Wrote {
        /// Index of the entry: the value's epoch.
        index: Index,
        /// The sum, if the write was an addition.
        sum: Option<i64>,
    },
    /// The write was refused, because its condition did not hold.
    Refused,
    /// The expired value is gone.
    Removed,
    /// A command about Redis was applied.
    Noted,
    /// The value is stored, the key has no owner, and the write's steps are done.
    Transacted(WriteDone),
}

/// A write that is in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct WriteDone {
    /// Index of the entry: the value's epoch.
    pub epoch: Index,
    /// The sum, if the write was an addition.
    pub sum: Option<i64>,
    /// The result of its steps, if it had any.
    pub steps: Option<StepsDone>,
}

impl Applied {
    /// The write, if one was done.
    pub fn write(self) -> Option<WriteDone> {
        match self {
            Self::Owned(epoch) => Some(WriteDone { epoch, sum: None, steps: None }),
            Self::Wrote { index, sum } => Some(WriteDone { epoch: index, sum, steps: None }),
            Self::Transacted(done) => Some(done),
            _ => None,
        }
    }
}

/// Main memory of one group.
#[derive(Clone, Debug, Default)]
pub struct Memory {
    cells: Cells,
    members: BTreeMap<NodeId, Incarnation>,
    bytes: usize,
    footprint: usize,
    applied: Index,
    /// The version of the last write. It is not stored, because it matters only until the next entry, and a new leader
    /// begins with one.
    last_written: Version,
    /// The values that expire, by time, without those that Redis has.
    expiring: BTreeSet<(u64, String)>,
    /// The expiries of the ephemeral values whose grant has ended.
    pub ended_grants: BTreeSet<u64>,
    /// Whether a time to live in the current entry counts in elapsed time.
    counts_outages: bool,
    /// See [`Memory::set_keeps_grants`].
    keeps_grants: bool,
    evictable: Evictable,
    slabs: Slabs,
    files: Files,
    changed_members: BTreeSet<NodeId>,
    redis: RedisBacking,
    pub ledger: Ledger,
}

/// Compares the state, and not how much of it is on disk or in which form.
impl PartialEq for Memory {
    fn eq(&self, other: &Self) -> bool {
        self.cells == other.cells
            && self.members == other.members
            && self.applied == other.applied
            && self.files.next() == other.files.next()
            && self.bytes == other.bytes
            && self.expiring == other.expiring
            && self.redis == other.redis
            && self.ledger == other.ledger
    }
}

impl Memory {
    /// Applies one command.
    pub fn apply(&mut self, at: At, command: &Command) -> Applied {
        self.applied = at.index;
        match command {
            Command::Join { node, incarnation } => {
                self.members.insert(*node, *incarnation);
                self.changed_members.insert(*node);
                Applied::Joined
            }
            Command::Leave { node, incarnation } => {
                if self.members.get(node) != Some(incarnation) {
                    return Applied::Void;
                }
                self.members.remove(node);
                self.changed_members.insert(*node);
                Applied::Left
            }
            Command::Own(own) => self.own(at, own),
            Command::WriteBack(write_back) => self.write_back(write_back),
            Command::Release { node, incarnation } => self.release(*node, *incarnation),
            Command::Remove(remove) => self.remove_expired(at.index, remove),
            Command::UseRedis => self.use_redis(),
            Command::Flushed(flushed) => self.flushed(flushed),
            Command::ChangeRedisStage { from, to } => self.change_stage(*from, *to),
            Command::DropReminder(reminder) => self.drop_reminder(reminder),
            Command::Import(import) => self.import(import),
        }
    }

    /// Notes that the log is applied up to this index.
    pub fn advance(&mut self, index: Index) {
        self.applied = index;
    }

    /// Whether the key's ownership has changed since the write was proposed.
    pub fn is_void(&self, own: &Own) -> bool {
        self.owner(&own.key).map(|owner| owner.epoch) != own.replaces
    }

    fn own(&mut self, at: At, own: &Own) -> Applied {
        let index = at.index;
        if own.refused {
            return Applied::Refused;
        }
        if self.is_void(own) {
            return Applied::Void;
        }
        let expires_ms = match own.expires {
            Expires::Never => 0,
            Expires::In(ttl_ms) => self.expiry(at, ttl_ms),
            Expires::At(expires_ms) => expires_ms,
            Expires::SetTtl(ttl_ms) => return self.set_ttl(at, own, ttl_ms),
        };
        let owns = !own.through && expires_ms == 0;
        let Own { node, incarnation, write, sum, .. } = *own;
        let owner = if owns { Some(Owner { node, incarnation, epoch: index, write, sum }) } else { None };
        let stored = Versioned {
            version: own.version_at(index),
            value: own.value.clone(),
            content_type: own.content_type.clone(),
            expires_ms,
        };
        // A value that does not grow was not checked against the writer's quota, so its payer stays.
        let size = own.key.len() + stored.bytes();
        let old = self.cells.get(&own.key).map(Packed::parts);
        let identity = match &old {
            Some(old) if old.has_value() && size <= old.size() => old.identity(),
            _ => self.ledger.identity(),
        };
        let evictable = own.stays_evictable && old.is_some_and(|old| old.summary().evictable);
        self.last_written = stored.version;
        let spares_redis = own.spares_redis;
        self.put(&own.key, Cell { owner, identity, evictable, spares_redis, ..Cell::new(stored, own.node) });
        if owns && sum.is_none() { Applied::Owned(index) } else { Applied::Wrote { index, sum } }
    }

    fn write_back(&mut self, write_back: &WriteBack) -> Applied {
        let Some(mut cell) = self.cell(&write_back.key) else { return Applied::Void };
        let is_current = |owner: &Owner| {
            owner.node == write_back.node
                && owner.incarnation == write_back.incarnation
                && owner.epoch == write_back.epoch
        };
        if !cell.owner.as_ref().is_some_and(is_current) {
            return Applied::Void;
        }
        if let Some(dirty) = &write_back.dirty
            && dirty.version > cell.stored.version
        {
            cell.stored = dirty.clone();
            cell.blob = None;
            cell.writer = write_back.node;
        }
        if write_back.end {
            cell.owner = None;
        }
        self.put(&write_back.key, cell);
        Applied::WrittenBack
    }

    fn release(&mut self, node: NodeId, incarnation: Incarnation) -> Applied {
        let keys: Vec<String> = self.owned_by(node, incarnation).take(RELEASED_MAX).cloned().collect();
        for key in keys {
            let cell = self.cell(&key).expect("an owned key has a cell");
            self.put(&key, Cell { owner: None, ..cell });
        }
        Applied::Released
    }

    /// The keys that have an owner, in order.
    pub fn owners(&self) -> impl Iterator<Item = (&String, &Owner)> {
        self.cells.owners().iter()
    }

    /// The keys that this incarnation of a node owns.
    pub fn owned_by(&self, node: NodeId, incarnation: Incarnation) -> impl Iterator<Item = &String> {
        let owned = self.owners().filter(move |(_, owner)| owner.node == node && owner.incarnation == incarnation);
        owned.map(|(key, _)| key)
    }

    /// Sets a key's cell. The value is copied or becomes a blob, so it keeps no log entry alive beyond a checkpoint.
    fn put(&mut self, key: &str, mut cell: Cell) {
        if self.is_backed_by_redis() {
            cell.spares_redis = self.spares_redis(key, &cell);
        }
        self.extract_blob(key, &mut cell);
        // A deleted key without an owner leaves nothing: the version of its absence is the log's index. But Redis must
        // be told of it.
        if cell.stored.value.is_none() && cell.owner.is_none() && !self.is_backed_by_redis() {
            return self.remove(key);
        }
        self.change(key, (Packed::new(key, &cell), cell.owner));
    }

    /// Removes a key's cell, and tells Redis nothing.
    fn remove(&mut self, key: &str) {
        self.change(key, (Packed::tombstone(key), None));
    }

    /// Sets a key's entry, and records the change for the next checkpoint.
    fn change(&mut self, key: &str, entry: Entry) {
        let new = entry.0.clone();
        let old = self.set(key, entry);
        if let Some(old_blob) = old.and_then(|old| old.blob())
            && new.blob() != Some(old_blob)
        {
            self.files.release(old_blob);
        }
        self.slabs.note(new, self.files.next().is_some());
    }

    /// Changes the table, and all that is derived from it. Returns the old cell.
    fn set(&mut self, key: &str, (new, owner): Entry) -> Option<Packed> {
        let old = self.cells.set(key, (new.clone(), owner));
        if let Some((packed, owner)) = &old {
            let old = packed.parts();
            let footprint = table::footprint(key, packed, old.expires_ms > 0, owner.is_some());
            self.footprint -= footprint;
            self.evictable.removed(key, &old, footprint, owner.is_some());
            self.files.removed(key, &old);
            self.bytes -= old.size();
            self.ledger.remove(Table::CacheBytes, &old.identity(), old.size());
            if old.expires_ms > 0 && !self.redis.is_reminder(&old) {
                self.expiring.remove(&(old.expires_ms, key.to_owned()));
            }
            self.redis.removed(key, &old, owner.is_some());
        }
        if !new.is_tombstone() {
            let packed = &new;
            let new = packed.parts();
            let footprint = table::footprint(key, packed, new.expires_ms > 0, owner.is_some());
            self.footprint += footprint;
            self.evictable.inserted(key, &new, footprint, owner.is_some());
            self.files.inserted(key, &new);
            self.bytes += new.size();
            self.ledger.add(Table::CacheBytes, &new.identity(), new.size());
            if new.expires_ms > 0 && !self.redis.is_reminder(&new) {
                self.expiring.insert((new.expires_ms, key.to_owned()));
            }
            self.redis.inserted(key, &new, owner.is_some());
        }
        if !self.ended_grants.is_empty()
            && let Some((old, _)) = &old
        {
            self.forget_expiry(old.parts().expires_ms);
        }
        old.map(|(old, _)| old)
    }

    /// The keys that begin with `prefix` and come after `after`, in order. Includes deleted keys that have an owner.
    pub fn keys<'a>(&'a self, prefix: &'a str, after: &'a str) -> impl Iterator<Item = (&'a str, Summary)> {
        // A group that was restored without its Redis keeps the deletions that Redis lacks.
        let is_listed = |key, cell: &Summary| cell.has_value || self.owner(key).is_some() || self.is_backed_by_redis();
        let cells = self.walk(after.max(prefix)).take_while(move |(key, _)| key.starts_with(prefix));
        cells.filter(move |(key, cell)| (after.is_empty() || *key > after) && is_listed(*key, cell))
    }

    /// The cells from this key on, in order. No value is copied.
    pub fn walk<'a>(&'a self, from: &str) -> impl Iterator<Item = (&'a str, Summary)> + use<'a> {
        self.cells.from(from).map(|packed| (packed.key(), packed.parts().summary()))
    }

    /// A key's cell, if it exists or is owned.
    pub fn cell(&self, key: &str) -> Option<Cell> {
        self.cells.cell(key)
    }

    /// The same without a copy of the value.
    pub fn summary(&self, key: &str) -> Option<Summary> {
        self.cells.get(key).map(|packed| packed.parts().summary())
    }

    /// Who pays for a key.
    pub fn identity(&self, key: &str) -> Identity {
        self.cells.get(key).map(|packed| packed.parts().identity()).unwrap_or_default()
    }

    /// The owner of a key.
    pub fn owner(&self, key: &str) -> Option<&Owner> {
        self.cells.owner(key)
    }

    /// The value of a key in main memory. An absence has a version too: the log's index, above all earlier versions of
    /// the key. A [blob](Memory::blob) is empty here.
    pub fn stored(&self, key: &str) -> Versioned {
        match self.cells.get(key) {
            Some(packed) if packed.parts().has_value() => packed.stored(),
            _ => Versioned::new(self.version_of_absence(), None),
        }
    }

    /// The version of [`Memory::stored`], or of the value in Redis that a reminder stands for.
    pub fn version(&self, key: &str) -> Version {
        match self.summary(key) {
            Some(cell) if cell.has_value || cell.expires_ms > 0 => cell.version,
            _ => self.version_of_absence(),
        }
    }

    fn version_of_absence(&self) -> Version {
        // The last entry may have combined several writes, and ended with a deletion.
        Version { epoch: self.applied, count: 0 }.max(self.last_written)
    }

    /// The number of cells.
    pub fn count(&self) -> usize {
        self.cells.len()
    }

    /// How far the log is applied.
    pub fn applied(&self) -> Index {
        self.applied
    }

    /// The nodes on the bus.
    pub fn members(&self) -> &BTreeMap<NodeId, Incarnation> {
        &self.members
    }

    /// Bytes of keys and values.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Bytes of the node's memory that the cells take, with their bookkeeping and without blobs.
    pub fn footprint(&self) -> usize {
        self.footprint
    }

    /// Every key in order.
    pub fn cells(&self) -> impl Iterator<Item = (&str, Cell)> {
        self.cells.from("").map(|packed| (packed.key(), self.cells.unpack(packed)))
    }

    /// The records that changed since the last call.
    pub fn take_changes(&mut self) -> Vec<Change> {
        let redis_change = self.redis.take_change();
        let mut changes = self.take_cell_changes();
        changes.extend(self.files.take_changes());
        for node in std::mem::take(&mut self.changed_members) {
            let value = self.members.get(&node).map(record::encode);
            changes.push(Change { key: member_key(node), value });
        }
        if let Some(change) = redis_change {
            changes.push(change);
        }
        changes
    }

    /// All records but those of the blobs.
    pub fn records(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut records = Vec::new();
        if let Some(record) = self.redis.record() {
            records.push(record);
        }
        for (node, incarnation) in &self.members {
            records.push((member_key(*node), record::encode(incarnation)));
        }
        if let Some(record) = self.files.record() {
            records.push(record);
        }
        records.extend(self.cell_records());
        records
    }

    /// Restores one record.
    ///
    /// # Errors
    /// If it is not a record of the cache.
    pub fn restore(&mut self, key: &[u8], value: &[u8]) -> Result<(), BadRecord> {
        if let Some(number) = record::slab_of(key) {
            return self.restore_slab(number, value);
        }
        let bad = |why: &str| BadRecord { key: key.to_vec(), why: why.to_owned() };
        let name = key.get(1..).and_then(|name| std::str::from_utf8(name).ok()).ok_or_else(|| bad("not UTF-8"))?;
        if key == REDIS_KEY {
            self.restore_stage(value)?;
        } else if key == PACKED_KEY {
            self.files.restore(value)?;
        } else if key[0] == prefix::META {
            let name = name.strip_prefix("member/").ok_or_else(|| bad("not a member of the bus"))?;
            let node = name.parse::<NodeId>().map_err(|why| bad(&why))?;
            self.members.insert(node, record::decode(key, value)?);
        } else {
            self.restore_loose(name, &record::decode(key, value)?);
        }
        Ok(())
    }
}

fn member_key(node: NodeId) -> Vec<u8> {
    [MEMBER_PREFIX, node.as_str().as_bytes()].concat()
}

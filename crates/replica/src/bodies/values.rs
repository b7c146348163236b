//! Reads what the cache keeps in the body files: large values that a message needs, and old records to compact.
//!
//! A key's *home* is its group's leader, which keeps one *cell* for each key in memory. A large value (a *blob*) is only
//! on disk, and its cell has an empty value instead. The home decides everything from the cells. A message of the home
//! that carries a blob is held back here until the blob is read. To the protocol that is a delay of the network.
//!
//! A checkpoint stores the changed cells together, as a *slab*. *Cleaning* compacts old slabs: their cells that are
//! still current go into the next checkpoint, and the slabs are removed.
//!
//! # Invariants
//! - No message leaves the replica with an empty blob: it is sent with its value, or dropped.
//! - A value is read once, however many messages wait for it.

use std::collections::BTreeMap;

use bytes::Bytes;
use trine_cache::{BlobRef, HomeOut, Lifetime, Memory, RedisAnswer, RedisCall, StoreRefusal, ToNode, Versioned};
use trine_primitives::ids::{NodeId, Term};
use trine_primitives::marks::{Rare, mark};
use trine_primitives::record;
use trine_protocol::{Error, ErrorCode};

use crate::bodies::{Bodies, FetchFor};
use crate::group::Group;
use crate::handoff::ToLeader;
use crate::redis::MainMemory;
use crate::step::Step;

/// Bytes of the values that one replica reads at a time. A fill beyond it is dropped, and its node asks again.
const READING_BYTES_MAX: u64 = 32 * 1024 * 1024;

/// The reads that are under way.
#[derive(Debug, Default)]
pub(super) struct Reading {
    /// The messages that wait for each value, by its number.
    values: BTreeMap<u64, Vec<Held>>,
    bytes: u64,
    /// Whether slabs are being read for cleaning.
    is_cleaning: bool,
}

/// A message of the home that waits for its value.
#[derive(Debug)]
enum Held {
    Fill(NodeId, ToNode),
    Store(Term, String, Versioned, Lifetime),
}

impl Reading {
    pub(super) fn check_invariants(&self, fetches: &BTreeMap<u64, FetchFor>) {
        let (mut values, mut bytes, mut cleanings) = (0, 0, 0);
        for purpose in fetches.values() {
            match purpose {
                FetchFor::Value(blob) => {
                    values += 1;
                    bytes += blob.bytes;
                }
                FetchFor::Slabs => cleanings += 1,
                FetchFor::Bodies { .. } | FetchFor::Task(_) | FetchFor::Copy { .. } => {}
            }
        }
        assert_eq!((values, bytes), (self.values.len(), self.bytes), "values that are being read");
        assert_eq!(cleanings, u32::from(self.is_cleaning), "reads of slabs");
    }

    /// The connection to Redis has changed, and the home has forgotten its calls.
    pub(super) fn forget_stores(&mut self) {
        for waiting in self.values.values_mut() {
            waiting.retain(|held| matches!(held, Held::Fill(..)));
        }
    }
}

/// The blob with the bytes of a value that the home has read from a key's cell. None if the value is not a blob.
fn blob_of(memory: &Memory, key: &str, value: &Versioned) -> Option<BlobRef> {
    // With another version, the value has come from a node or a write, and really is empty.
    let is_from_cell = value.value.as_ref().is_some_and(Bytes::is_empty) && memory.version(key) == value.version;
    if is_from_cell { memory.blob(key) } else { None }
}

impl Bodies {
    /// Hands out the home's messages to nodes and to Redis, each as soon as it has its value.
    pub(super) fn send_for_home(&mut self, group: &mut Group, step: &mut Step, out: HomeOut) {
        for (node, message) in out.to_node {
            let blob = match &message {
                ToNode::Filled { key, value, .. } => blob_of(group.machine.memory(), key, value),
                _ => None,
            };
            match blob {
                Some(blob) => self.hold(group, step, blob, Held::Fill(node, message)),
                None => step.bus.to_node.push_back((node, message)),
            }
        }
        let term = group.raft.term();
        for call in out.redis {
            let blob = match &call {
                RedisCall::Store { key, value, .. } => blob_of(group.machine.memory(), key, value),
                _ => None,
            };
            match (blob, call) {
                (Some(blob), RedisCall::Store { key, value, lifetime }) => {
                    self.hold(group, step, blob, Held::Store(term, key, value, lifetime))
                }
                // This effect is for Redis as main memory.
                (_, call) => step.effects.main_memory.push(MainMemory::Call(term, call)),
            }
        }
    }

    fn hold(&mut self, group: &mut Group, step: &mut Step, blob: BlobRef, held: Held) {
        if let Some(value) = group.machine.memory().blob_in_memory(blob.number).cloned() {
            return send_or_drop(group, step, held, Some(value));
        }
        let reading = &mut self.reading;
        if let Some(waiting) = reading.values.get_mut(&blob.number) {
            // A node waits only for the answer to its newest request.
            if let Held::Fill(node, _) = &held {
                waiting.retain(|other| !matches!(other, Held::Fill(other_node, _) if other_node == node));
            }
            return waiting.push(held);
        }
        // The home has a limit of its own for its calls, and does not repeat them.
        if reading.bytes >= READING_BYTES_MAX && matches!(held, Held::Fill(..)) {
            return;
        }
        mark(Rare::ValueFetched);
        reading.bytes += blob.bytes;
        reading.values.insert(blob.number, vec![held]);
        let key = record::body_key(record::blob_id(blob.number));
        self.fetch(group, step, vec![key], FetchFor::Value(blob));
    }

    /// Sends the messages that waited for a blob. `value` is None if a later write has removed the blob.
    pub(super) fn value_read(&mut self, group: &mut Group, step: &mut Step, blob: BlobRef, value: Option<&Bytes>) {
        self.reading.bytes -= blob.bytes;
        let waiting = self.reading.values.remove(&blob.number).unwrap_or_default();
        for held in waiting {
            // If the key's cell still points to the missing blob, no write has removed it.
            if value.is_none()
                && let Held::Fill(_, ToNode::Filled { key, .. }) | Held::Store(_, key, ..) = &held
                && group.machine.memory().blob(key) == Some(blob)
            {
                group.fatal.get_or_insert_with(|| format!("the state store has lost the value of key '{key}'"));
            }
            send_or_drop(group, step, held, value.cloned());
        }
    }

    /// Fails the reads that wait for a blob of which no replica has an intact copy.
    pub(super) fn value_unreadable(&mut self, group: &Group, step: &mut Step, blob: BlobRef) {
        self.reading.bytes -= blob.bytes;
        for held in self.reading.values.remove(&blob.number).unwrap_or_default() {
            let Held::Fill(node, ToNode::Filled { request, key, .. }) = held else {
                send_or_drop(group, step, held, None);
                continue;
            };
            let what =
                format!("the value of '{key}' is damaged on every replica that answers: write or delete the key");
            let error = Error::new(ErrorCode::Internal, what);
            step.bus.to_node.push_back((node, ToNode::ReadFailed { request, key, error }));
        }
    }

    /// Reads the oldest slabs of cells back, if too many cells on disk are outdated and the next checkpoint has room.
    pub(super) fn clean_slabs(&mut self, group: &mut Group, step: &mut Step) {
        let memory = group.machine.memory();
        let timing = &group.setup.timing;
        // The cells that cleaning has moved already are waiting for the next checkpoint.
        let checkpoint_is_full = memory.carried_bytes() >= timing.checkpoint_bytes;
        if self.reading.is_cleaning || checkpoint_is_full || self.repairs.has_damaged_slab() {
            return;
        }
        let keys = memory.slabs_to_clean(timing.slabs_slack_bytes);
        if !keys.is_empty() {
            self.reading.is_cleaning = true;
            self.fetch(group, step, keys, FetchFor::Slabs);
        }
    }

    /// Cleans the slabs that [`Self::clean_slabs`] asked for.
    pub(super) fn slabs_read(&mut self, group: &mut Group, step: &mut Step, slabs: &[(Vec<u8>, Option<Bytes>)]) {
        self.reading.is_cleaning = false;
        for (key, slab) in slabs {
            // A rewrite may have replaced the slab while it was read.
            if !record::slab_of(key).is_some_and(|number| group.machine.memory().has_slab(number)) {
                continue;
            }
            if let Err(error) = group.machine.memory.clean(slab.as_deref().unwrap_or_default()) {
                group.fatal.get_or_insert_with(|| format!("the state store is damaged: {error}"));
                return;
            }
        }
        self.clean_slabs(group, step);
    }
}

/// Sends a message with the value that it has waited for. Without a value, a fill is dropped, and its node asks again.
fn send_or_drop(group: &Group, step: &mut Step, held: Held, read: Option<Bytes>) {
    match held {
        Held::Fill(node, mut message) => {
            if let (ToNode::Filled { value, .. }, Some(read)) = (&mut message, read) {
                value.value = Some(read);
                step.bus.to_node.push_back((node, message));
            }
        }
        Held::Store(term, ..) if term != group.raft.term() => {}
        Held::Store(term, key, value, lifetime) if read.is_some() => {
            let store = RedisCall::Store { key, value: Versioned { value: read, ..value }, lifetime };
            step.effects.main_memory.push(MainMemory::Call(term, store));
        }
        // The blob is gone. After this refusal, the home continues with the key's newer value.
        Held::Store(_, key, value, _) => {
            let answer = RedisAnswer::Stored { key, version: value.version, result: Err(StoreRefusal::Key) };
            step.hand_off(ToLeader::RedisAnswer(answer));
        }
    }
}

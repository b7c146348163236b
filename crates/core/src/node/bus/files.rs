//! Reads what the cache keeps in the body files: large values for the home, and slabs of cells that are to be cleaned.
//!
//! The home decides everything from the cells, in which a blob is empty. A message of the home that carries such
//! a value is held back here until the value is read. To the protocol that is a delay of the network.
//!
//! # Invariants
//! - No blob leaves the replica empty: a message leaves with its value, or is lost.
//! - A value is read once, however many messages wait for it.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::cache::{Filed, HomeOut, Memory, RedisAnswer, RedisCall, StoreRefusal, ToNode, Versioned};
use crate::ids::{NodeId, Term};
use crate::marks::{Rare, mark};
use crate::node::apply::FetchFor;
use crate::node::bus::redis::MainMemory;
use crate::node::{Replica, Step};
use crate::{level, record};

/// Bytes of the values that one replica reads at a time. A fill beyond it is dropped, and its node asks again.
const READING_BYTES_MAX: u64 = 32 * 1024 * 1024;

/// The reads that are under way.
#[derive(Debug, Default)]
pub(crate) struct Reading {
    /// The messages that wait for each value, by its number.
    values: BTreeMap<u64, Vec<Held>>,
    bytes: u64,
    cleans: bool,
}

/// A message of the home that waits for its value.
#[derive(Debug)]
enum Held {
    Fill(NodeId, ToNode),
    Store(Term, String, Versioned),
}

impl Reading {
    /// The connection to Redis has changed, and the home has forgotten its calls.
    pub(crate) fn forget_stores(&mut self) {
        self.values.values_mut().for_each(|held| held.retain(|held| matches!(held, Held::Fill(..))));
    }
}

/// Where a value is that the home has taken from a key's cell, if it is filed.
fn filed(memory: &Memory, key: &str, value: &Versioned) -> Option<Filed> {
    let is_of_cell = value.value.as_ref().is_some_and(Bytes::is_empty) && memory.version(key) == value.version;
    is_of_cell.then(|| memory.filed(key)).flatten()
}

impl Replica {
    /// Hands out the home's messages to nodes and to Redis, each as soon as it has its value.
    pub(crate) fn send_for_home(&mut self, step: &mut Step, out: HomeOut) {
        for (node, mut message) in out.to_node {
            if let ToNode::Filled { left_ms, .. } = &mut message {
                left_ms.take_if(|_| self.roster.level() < level::EXACT_EXPIRY);
            }
            let filed = match &message {
                ToNode::Filled { key, value, .. } => filed(self.member.machine.memory(), key, value),
                _ => None,
            };
            match filed {
                Some(filed) => self.hold(step, filed, Held::Fill(node, message)),
                None => step.bus.to_node.push_back((node, message)),
            }
        }
        let term = self.member.raft.term();
        for call in out.redis {
            let filed = match &call {
                RedisCall::Store { key, value } => filed(self.member.machine.memory(), key, value),
                _ => None,
            };
            match (filed, call) {
                (Some(filed), RedisCall::Store { key, value }) => self.hold(step, filed, Held::Store(term, key, value)),
                (_, call) => step.effects.main_memory.push(MainMemory::Call(term, call)),
            }
        }
    }

    fn hold(&mut self, step: &mut Step, filed: Filed, held: Held) {
        if let Some(value) = self.member.machine.memory().at_hand(filed.number).cloned() {
            return self.release(step, held, Some(value));
        }
        let reading = &mut self.member.reading;
        if let Some(waiting) = reading.values.get_mut(&filed.number) {
            // A node waits only for the answer to its newest request.
            waiting.retain(|other| !matches!((other, &held), (Held::Fill(one, _), Held::Fill(two, _)) if one == two));
            return waiting.push(held);
        }
        // The home has a limit of its own for its calls, and does not repeat them.
        if reading.bytes >= READING_BYTES_MAX && matches!(held, Held::Fill(..)) {
            return;
        }
        mark(Rare::ValueFetched);
        reading.bytes += filed.bytes;
        reading.values.insert(filed.number, vec![held]);
        self.fetch(step, vec![record::body_key(record::blob_id(filed.number))], FetchFor::Value(filed));
    }

    /// A blob was read; None if a later write has removed it.
    pub(crate) fn value_read(&mut self, step: &mut Step, filed: Filed, value: Option<&Bytes>) {
        self.member.reading.bytes -= filed.bytes;
        for held in self.member.reading.values.remove(&filed.number).unwrap_or_default() {
            if value.is_none()
                && let Held::Fill(_, ToNode::Filled { key, .. }) | Held::Store(_, key, _) = &held
                && self.member.machine.memory().filed(key) == Some(filed)
            {
                self.fatal.get_or_insert_with(|| format!("the state store has lost the value of key '{key}'"));
            }
            self.release(step, held, value.cloned());
        }
    }

    fn release(&mut self, step: &mut Step, held: Held, read: Option<Bytes>) {
        match held {
            Held::Fill(node, mut message) => {
                if let (ToNode::Filled { value, .. }, Some(read)) = (&mut message, read) {
                    value.value = Some(read);
                    step.bus.to_node.push_back((node, message));
                }
            }
            Held::Store(term, ..) if term != self.member.raft.term() => {}
            Held::Store(term, key, value) if read.is_some() => {
                let store = RedisCall::Store { key, value: Versioned { value: read, ..value } };
                step.effects.main_memory.push(MainMemory::Call(term, store));
            }
            // The home goes on with the key's newer value.
            Held::Store(_, key, value) => {
                let answer = RedisAnswer::Stored { key, version: value.version, result: Err(StoreRefusal::Key) };
                self.with_home(step, |home, turn| home.redis_answered(turn, answer));
            }
        }
    }

    /// Reads the oldest slabs of cells back, if too many cells on disk are outdated and the next checkpoint has room.
    pub(crate) fn clean_slabs(&mut self, step: &mut Step) {
        let (memory, timing) = (self.member.machine.memory(), &self.setup.timing);
        if self.member.reading.cleans || memory.carried_bytes() >= timing.checkpoint_bytes {
            return;
        }
        let keys = memory.slabs_to_clean(timing.slabs_slack_bytes);
        if !keys.is_empty() {
            self.member.reading.cleans = true;
            self.fetch(step, keys, FetchFor::Slabs);
        }
    }

    /// The slabs that [`Replica::clean_slabs`] asked for were read.
    pub(crate) fn slabs_read(&mut self, step: &mut Step, slabs: &[(Vec<u8>, Option<Bytes>)]) {
        self.member.reading.cleans = false;
        for (_, slab) in slabs {
            if let Err(error) = self.member.machine.memory.clean(slab.as_deref().unwrap_or_default()) {
                self.fatal.get_or_insert_with(|| format!("the state store is damaged: {error}"));
                return;
            }
        }
        self.clean_slabs(step);
    }
}

//! Rebuilds the newest state of a group from a stopped replica's disk, without a leader.
//!
//! The state store is behind the log, and the disk does not record which entries are committed. An entry in the tail of
//! the log may have been acknowledged, so every entry is applied. The cache journals of stopped nodes then bring the
//! values that their owners had not written back.
//!
//! # Caveats
//! - An entry that was never committed takes effect too. Its client got no answer, or an error.

use std::collections::BTreeMap;

use bytes::Bytes;
use trine_cache::{self as cache, JournalRecord, WriteBack};
use trine_primitives::ids::{At, Incarnation, Index, NodeId, ReplicaId, Term};
use trine_primitives::level;
use trine_primitives::record::BadRecord;
use trine_raft::{Entry, Membership};

use crate::Machine;
use crate::group::message_ids::MessageIds;
use crate::machine::body::Content;
use crate::machine::command::Command;
use crate::recovered::Recovered;

/// The state of a group after the last entry of one replica's log.
#[derive(Debug)]
pub struct Salvaged<'a> {
    machine: Machine,
    entries: BTreeMap<Index, &'a Entry>,
    message_ids: MessageIds,
}

impl Recovered {
    /// The newest members of the group; None if the founders are the members.
    pub fn membership(&self) -> Option<&Membership> {
        let in_log = self.entries.iter().rev().find_map(|entry| entry.membership.as_deref());
        in_log.or(self.applied.membership.as_deref())
    }

    /// The highest feature level that an entry of the log needs.
    pub fn level_in_log(&self) -> u32 {
        let commands = self.entries.iter().filter_map(|entry| Command::read(entry, u32::MAX).ok()?);
        commands.map(|command| command.level()).fold(level::FIRST, u32::max)
    }

    /// The term and the index of this replica's last entry: the replica with the greatest pair has the newest data.
    /// None if the replica has no data, or only what it had when it was removed from the group.
    pub fn newness(&self, replica: ReplicaId) -> Option<(Term, Index)> {
        let (term, index) = match self.entries.last() {
            Some(last) => (last.term, last.index),
            None => (self.applied.term, self.applied.index),
        };
        let is_member = self.membership().is_none_or(|members| members.contains(replica));
        if index > 0 && is_member { Some((term, index)) } else { None }
    }
}

impl<'a> Salvaged<'a> {
    /// Applies the whole log to the records of the state store.
    ///
    /// # Errors
    /// If a record or an entry cannot be read.
    pub fn new(found: &'a Recovered, records: &mut dyn Iterator<Item = (Vec<u8>, Bytes)>) -> Result<Self, BadRecord> {
        let mut machine = Machine::restore(0, found.applied.clone(), records)?;
        for entry in found.entries.iter().filter(|entry| entry.index > found.applied.index) {
            let command = Command::read(entry, level::HIGHEST)?;
            machine.apply(entry, command.as_ref());
        }
        let message_ids = MessageIds::new(&machine, found.entries.iter());
        let entries = found.entries.iter().map(|entry| (entry.index, entry)).collect();
        Ok(Self { machine, message_ids, entries })
    }

    /// Applies the values in a node's journal, as far as that node still owns their keys.
    pub fn write_back(&mut self, node: NodeId, incarnation: Incarnation, journal: &[JournalRecord]) {
        let applied = self.machine.applied();
        let generation = self.machine.generation();
        let at = At {
            index: applied.index,
            log_ms: applied.log_ms,
            elapsed_ms: applied.elapsed_ms,
            generation,
            token_floor: 0,
        };
        for record in journal {
            let JournalRecord::Written { key, dirty } = record else { continue };
            let epoch = dirty.version.epoch;
            let write_back =
                WriteBack { key: key.clone(), node, incarnation, epoch, dirty: Some(dirty.clone()), end: false };
            self.machine.memory.apply(at, &cache::Command::WriteBack(write_back));
        }
    }

    /// The state, without the bodies of messages.
    pub fn machine(&self) -> &Machine {
        &self.machine
    }

    /// The id of each message, each value of a job and each blob of the cache, and the record of its body if the log has
    /// it. The state store has the other bodies.
    pub fn bodies(&self) -> impl Iterator<Item = (Index, Option<Vec<u8>>)> {
        let ids = self.machine.queue().live_bodies(0, Index::MAX);
        let values = self.machine.memory().blobs().map(|(id, value)| (id, value.map(|value| value.to_vec())));
        let body =
            |id| self.message_ids.content(id, |index| self.entries.get(&index).copied()).map(Content::into_stored);
        let queue = self.machine.queue();
        let of_jobs = queue.live_values().map(|id| (id, queue.value_in_memory(id).map(|value| value.to_vec())));
        ids.into_iter().map(move |id| (id, body(id))).chain(of_jobs).chain(values)
    }
}

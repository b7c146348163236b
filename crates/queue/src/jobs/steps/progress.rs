//! The progress and the traceback of a job. Each is one value on disk, which the next one replaces.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use trine_primitives::ids::Index;
use trine_primitives::ledger::Identity;
use trine_protocol::Error;
use trine_protocol::queue::{LargeValue, Receipt, SaveProgress};

use super::Steps;
use super::values::weight;
use crate::store::Store;
use crate::store::side_table::{Row, SideTable};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum NoteKind {
    Progress,
    Traceback,
}

/// The progress or the traceback of one job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Note {
    pub(super) value: LargeValue,
    /// The delivery that has written it; 0 if the job has brought it from another queue.
    pub(super) token: u64,
    /// See [`SaveProgress::number`].
    pub(super) number: u64,
    /// The log time at which it is removed, unless its job ends first.
    pub(super) until_ms: Option<u64>,
    pub(super) identity: Identity,
}

impl Row for Note {
    const LETTER: u8 = b'J';

    fn due_ms(&self) -> Option<u64> {
        self.until_ms
    }
}

pub(super) type Notes = SideTable<(Index, NoteKind), Note>;

impl Steps {
    pub(crate) fn progress_of(&self, id: Index) -> Option<LargeValue> {
        self.notes.get(&(id, NoteKind::Progress)).map(|note| note.value)
    }

    /// The traceback of a job whose last delivery has this token. That of an earlier delivery would mislead.
    pub(crate) fn traceback_of(&self, id: Index, token: u64) -> Option<LargeValue> {
        let note = self.notes.get(&(id, NoteKind::Traceback))?;
        [0, token].contains(&note.token).then_some(note.value)
    }

    /// Returns whether that has added an event.
    pub(crate) fn save_progress(&mut self, store: &Store, save: &SaveProgress) -> Result<bool, Error> {
        let Receipt { id, token } = save.receipt;
        let earlier = self.notes.get(&(id, NoteKind::Progress));
        if earlier.is_some_and(|earlier| earlier.token == token && (1..=earlier.number).contains(&save.number)) {
            return Ok(false);
        }
        self.make_room_for_data(store, id)?;
        let note = Note {
            // A slice would keep the whole entry in memory.
            value: self.values.put(Bytes::copy_from_slice(&save.value)),
            token,
            number: save.number,
            until_ms: (save.keep_ms > 0).then(|| store.time.now.log_ms + save.keep_ms),
            identity: store.ledger.identity(),
        };
        self.insert_note((id, NoteKind::Progress), note);
        Ok(save.step.as_ref().is_some_and(|part| self.note_bookmark(save.receipt, part)))
    }

    pub(crate) fn remove_progress(&mut self, id: Index) {
        self.remove_note((id, NoteKind::Progress));
    }

    /// Keeps the traceback of a job's last delivery, if there is room. The job's reason says enough without it.
    pub(crate) fn save_traceback(&mut self, store: &Store, Receipt { id, token }: Receipt, text: &str) {
        if self.has_room_for_data(store, id) {
            let value = self.values.put(Bytes::copy_from_slice(text.as_bytes()));
            let note = Note { value, token, number: 0, until_ms: None, identity: store.ledger.identity() };
            self.insert_note((id, NoteKind::Traceback), note);
        }
    }

    pub(super) fn insert_note(&mut self, key: (Index, NoteKind), note: Note) {
        self.remove_note(key);
        self.values.charge(&note.identity, weight(note.value));
        self.notes.insert(key, note);
    }

    pub(super) fn remove_note(&mut self, key: (Index, NoteKind)) {
        if let Some(note) = self.notes.remove(&key) {
            self.values.refund(&note.identity, weight(note.value));
            self.values.release(note.value);
        }
    }

    pub(super) fn notes_of(&self, id: Index) -> impl Iterator<Item = (NoteKind, &Note)> {
        self.notes.range((id, NoteKind::Progress)..=(id, NoteKind::Traceback)).map(|((_, kind), note)| (*kind, note))
    }
}

//! Takes the data of a job along to another queue.
//!
//! A few small steps travel in the job's record. Anything more may not fit into one entry, so it is sent ahead as a list
//! of [`Piece`]s. The target keeps those *staged* under the batch's id. The entry that stores the job checks that all are
//! there, and gives them to it. Whatever is left then belongs to jobs that go back, and is dropped.
//!
//! # Invariants
//! - The pieces of a job in transit do not change, except that its progress may expire. That is the last piece, so the
//!   others keep their positions, and the target notices the difference in their number.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use trine_primitives::ids::Index;
use trine_protocol::queue::{JobSteps, LargeValue};

use super::Steps;
use super::events::Batch;
use super::progress::{Note, NoteKind};
use super::step::{Failure, OVERHEAD_BYTES, Step, StepList};
use super::values::weight;
use crate::request::step_details::StepDetails;
use crate::request::transfer::{Emitter, Piece, PieceKind};
use crate::store::Store;
use crate::store::side_table::{Row, SideTable};

/// Pieces whose batch never gets a verdict, as after a restore of their source, are dropped after this time.
const STAGED_MS: u64 = 86_400_000;

/// The group that a job comes from, the number of its batch, and its id there.
pub(crate) type Origin = (u32, u64, Index);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StagedPiece {
    kind: PieceKind,
    pub(super) value: Option<LargeValue>,
    until_ms: u64,
}

impl Row for StagedPiece {
    const LETTER: u8 = b'f';

    fn due_ms(&self) -> Option<u64> {
        Some(self.until_ms)
    }
}

/// By the job and the position of the piece.
pub(super) type Staged = SideTable<(Origin, u32), StagedPiece>;

/// At the source.
impl Steps {
    /// What all data of a job weighs in a batch.
    pub(crate) fn moving_bytes(&self, id: Index) -> usize {
        let of_notes: usize = self.notes_of(id).map(|(_, note)| weight(note.value)).sum();
        self.bytes_of(id) + of_notes + self.streams.get(id).map_or(0, |stream| stream.bytes)
    }

    /// Whether a job's steps are pieces. Otherwise its record has them.
    fn has_step_pieces(&self, id: Index) -> bool {
        let extent = self.extent(id);
        // Failures stay in memory whatever their size.
        extent.later_steps > 0
            || extent.disk_bytes > 0
            || self.bytes_of(id) > trine_protocol::limits::VALUE_BYTES_MAX / 2
    }

    /// The steps for a job's record, and the details of each.
    pub(crate) fn steps_for_record(
        &self,
        store: &Store,
        id: Index,
        now_ms: u64,
    ) -> (Option<JobSteps>, Vec<StepDetails>) {
        let first = if self.has_step_pieces(id) { self.count_of(id) } else { 0 };
        (self.show(store, id, now_ms, first), self.of_job(id).skip(first).map(Step::moving_details).collect())
    }

    /// The pieces of a job from a position on. `token` is that of its last delivery.
    pub(crate) fn pieces(&self, id: Index, token: u64, now_ms: u64, from: u32) -> impl Iterator<Item = Piece> {
        let sources = (0..).zip(self.sources(id, token)).skip(from as usize);
        sources.map(move |(position, source)| {
            let (kind, value) = match source {
                Source::Step(step) => {
                    (PieceKind::Step(step.to_line(now_ms), step.moving_details().into()), step.details.large)
                }
                Source::Stream { dropped, keep_ms } => (PieceKind::Stream { dropped, keep_ms }, None),
                Source::Batch(batch) => (PieceKind::Events { last: batch.last }, Some(batch.value)),
                Source::Emitter((step, emitter)) => (PieceKind::Emitter(step.clone(), emitter), None),
                Source::Traceback(value) => (PieceKind::Traceback, Some(value)),
                Source::Progress(note) => {
                    let left_ms = note.until_ms.map(|until_ms| until_ms.saturating_sub(now_ms));
                    (PieceKind::Progress { left_ms }, Some(note.value))
                }
            };
            Piece { job: id, position, kind, value }
        })
    }

    pub(crate) fn count_pieces(&self, id: Index, token: u64) -> u32 {
        self.sources(id, token).count() as u32
    }

    fn sources(&self, id: Index, token: u64) -> impl Iterator<Item = Source<'_>> {
        let steps = self.has_step_pieces(id).then(|| self.of_job(id)).into_iter().flatten().map(Source::Step);
        let stream = self.streams.get(id).map(|it| Source::Stream { dropped: it.dropped, keep_ms: it.keep_ms });
        steps
            .chain(stream)
            .chain(self.streams.batches_of(id).map(Source::Batch))
            .chain(self.streams.emitters_of(id).map(Source::Emitter))
            .chain(self.traceback_of(id, token).map(Source::Traceback))
            .chain(self.notes.get(&(id, NoteKind::Progress)).map(Source::Progress))
    }
}

/// A piece before anything is copied for it.
enum Source<'a> {
    Step(&'a Step),
    Stream { dropped: u64, keep_ms: u64 },
    Batch(&'a Batch),
    Emitter((&'a String, Emitter)),
    Traceback(LargeValue),
    Progress(&'a Note),
}

impl Step {
    fn moving_details(&self) -> StepDetails {
        StepDetails { failed_by: 0, large: None, ..self.details.clone() }
    }

    fn with_details(mut self, details: StepDetails) -> Self {
        self.redriven |= details.failures > 0 || details.failure == Failure::TooLarge;
        self.details = details;
        self
    }
}

/// At the target. A move is never refused for the size of a job's data.
impl Steps {
    /// Keeps a piece until its job arrives. If it comes again, the new one counts, because its times are later.
    pub(crate) fn stage(&mut self, store: &Store, (group, batch): (u32, u64), piece: Piece, bytes: Bytes) {
        let key = ((group, batch, piece.job), piece.position);
        self.drop_staged_piece(&key);
        let value = piece.value.map(|_| self.values.put(bytes));
        self.staged.insert(key, StagedPiece { kind: piece.kind, value, until_ms: store.time.now.log_ms + STAGED_MS });
    }

    fn staged_keys(&self, first: Origin, last: Origin) -> impl Iterator<Item = (Origin, u32)> {
        self.staged.range((first, 0)..=(last, u32::MAX)).map(|(key, _)| *key)
    }

    pub(crate) fn has_staged(&self, origin: Origin, count: u32) -> bool {
        self.staged_keys(origin, origin).map(|(_, position)| position).eq(0..count)
    }

    /// Drops the pieces that are left of a batch.
    pub(crate) fn drop_staged(&mut self, (group, batch): (u32, u64)) {
        for key in Vec::from_iter(self.staged_keys((group, batch, 0), (group, batch, Index::MAX))) {
            self.drop_staged_piece(&key);
        }
    }

    pub(super) fn drop_staged_piece(&mut self, key: &(Origin, u32)) {
        if let Some(value) = self.staged.remove(key).and_then(|piece| piece.value) {
            self.values.release(value);
        }
    }

    /// Gives the copy of a job the steps in its record.
    pub(crate) fn adopt(&mut self, store: &Store, id: Index, steps: JobSteps, details: Vec<StepDetails>) {
        let identity = store.ledger.identity();
        self.insert_list(id, StepList { key: steps.key, bytes: OVERHEAD_BYTES, identity, ..StepList::default() });
        let mut details = details.into_iter();
        for line in steps.steps {
            let step = Step::from_line(line, store.time.now.log_ms);
            self.adopt_step(store, id, step.with_details(details.next().unwrap_or_default()));
        }
    }

    fn adopt_step(&mut self, store: &Store, id: Index, step: Step) {
        let position = self.add_unchecked(store, id, step);
        self.watch(id, position);
    }

    /// Gives the copy of a job its staged pieces. Only a dead letter keeps its traceback.
    pub(crate) fn adopt_staged(&mut self, store: &Store, id: Index, origin: Origin, is_dead_letter: bool) {
        let now_ms = store.time.now.log_ms;
        let note = |value, until_ms| Note { value, token: 0, number: 0, until_ms, identity: store.ledger.identity() };
        for key in Vec::from_iter(self.staged_keys(origin, origin)) {
            let StagedPiece { kind, value, .. } = self.staged.remove(&key).expect("it was listed");
            match (kind, value) {
                (PieceKind::Step(line, details), large) if self.has(id) => {
                    let step = Step::from_line(line, now_ms).with_details(StepDetails { large, ..*details });
                    self.adopt_step(store, id, step);
                }
                (PieceKind::Stream { dropped, keep_ms }, None) => self.add_stream(store, id, dropped, keep_ms),
                (PieceKind::Events { last }, Some(value)) => self.push_batch(id, Batch { last, value }),
                (PieceKind::Emitter(step, mut emitter), None) => {
                    emitter.token = 0;
                    self.set_emitter(id, &step, emitter);
                }
                (PieceKind::Traceback, Some(value)) if is_dead_letter => {
                    self.insert_note((id, NoteKind::Traceback), note(value, None));
                }
                (PieceKind::Progress { left_ms }, Some(value)) => {
                    self.insert_note((id, NoteKind::Progress), note(value, left_ms.map(|ms| now_ms + ms)));
                }
                (_, unused) => unused.into_iter().for_each(|value| self.values.release(value)),
            }
        }
    }
}

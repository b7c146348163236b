//! Lets the readers of a damaged body wait for a copy. To them, that looks like a slow disk.
//!
//! If no replica has a copy, a delivery goes on without that message, so that it holds up no others. Any other read
//! fails: a transfer or a listing would take the message for a removed one.

use bytes::Bytes;
use trine_primitives::ids::{Index, Term};
use trine_primitives::marks::{Rare, mark};
use trine_primitives::record::{JOB_VALUE_FIRST, body_key};
use trine_protocol::queue::{Receipt, Snooze};
use trine_protocol::{Error, ErrorCode, Request};
use trine_raft::Piece;

use crate::answer::WithoutBodies;
use crate::bodies::repairs::needs_body;
use crate::bodies::{Bodies, FetchFor};
use crate::group::Group;
use crate::handoff::ToRequests;
use crate::machine::body::Contents;
use crate::message::{BodyCopy, GroupMessage};
use crate::step::Step;

/// Reads that wait for copies. Beyond it the oldest answer is dropped, and the node of its client asks again.
const STALLED_READS_MAX: usize = 32;
/// The time after which a message without an intact copy is tried again.
const WITHHELD_MS: u64 = 10_000;

/// A fetch that lacks some of its bodies.
#[derive(Debug)]
pub(super) struct Stalled {
    pub(super) ticket: u64,
    records: Vec<(Vec<u8>, Option<Bytes>)>,
    pub(super) missing: Vec<Index>,
}

/// A piece of a snapshot that ends before a damaged body. Raft gets it late, because it asks for the next one at once.
#[derive(Debug)]
pub(super) struct HeldPiece {
    /// The numbers of snapshots begin again in each term.
    term: Term,
    number: u64,
    piece: Piece,
    until_us: u64,
}

impl Bodies {
    pub(crate) fn fetched_with_damage(
        &mut self,
        group: &mut Group,
        step: &mut Step,
        ticket: u64,
        records: Vec<(Vec<u8>, Option<Bytes>)>,
        damaged: Vec<Index>,
    ) {
        let Some(purpose) = self.fetches.remove(&ticket) else { return };
        damaged.iter().for_each(|id| self.note_damage(group, step, *id));
        match purpose {
            FetchFor::Slabs => self.slabs_read(group, step, &[]),
            // The sender tries again, and so has the body read again after its repair.
            FetchFor::Task(_) => {}
            FetchFor::Copy { to, id } => {
                step.send(to, GroupMessage::BodyCopy(BodyCopy { id, stored: self.body_in_memory(group, id) }));
            }
            FetchFor::Bodies { .. } | FetchFor::Value(_) => {
                mark(Rare::ReadWaitsForCopy);
                let (fetches, stalled) = (&mut self.fetches, &mut self.repairs.stalled);
                let is_answer = |read: &Stalled| matches!(fetches.get(&read.ticket), Some(FetchFor::Bodies { .. }));
                if stalled.len() >= STALLED_READS_MAX
                    && let Some(oldest) = stalled.iter().position(is_answer).and_then(|at| stalled.remove(at))
                {
                    fetches.remove(&oldest.ticket);
                }
                fetches.insert(ticket, purpose);
                stalled.push_back(Stalled { ticket, records, missing: damaged });
            }
        }
        self.continue_repairs(group, step);
    }

    pub(crate) fn hold_piece(
        &mut self,
        group: &mut Group,
        step: &mut Step,
        number: u64,
        piece: Piece,
        damaged_id: Index,
    ) {
        self.note_damage(group, step, damaged_id);
        // The follower may have the only intact copy, in entries that it does not know to be committed.
        group.raft.probe_snapshot_receiver(step.now);
        let until_us = step.now.mono_us + group.setup.timing.heartbeat_us;
        self.repairs.held_piece = Some(HeldPiece { term: group.raft.term(), number, piece, until_us });
        self.continue_repairs(group, step);
    }

    pub(super) fn continue_readers(&mut self, group: &mut Group, step: &mut Step) {
        if let Some(held) = self.repairs.held_piece.take_if(|held| step.now.mono_us >= held.until_us)
            && held.term == group.raft.term()
        {
            group.raft.provide_piece(step.now, held.number, Some(held.piece));
        }
        for mut read in std::mem::take(&mut self.repairs.stalled) {
            for id in std::mem::take(&mut read.missing) {
                if !needs_body(group, id) {
                    read.records.push((body_key(id), None));
                } else if let Some(copy) = self.body_in_memory(group, id) {
                    read.records.push((body_key(id), Some(copy)));
                } else {
                    read.missing.push(id);
                }
            }
            if read.missing.is_empty() {
                self.fetched(group, step, read.ticket, &read.records);
            } else if read.missing.iter().all(|id| self.is_damaged_everywhere(group, *id)) {
                self.end_without_copies(group, step, &read);
            } else {
                self.repairs.stalled.push_back(read);
            }
        }
    }

    fn end_without_copies(&mut self, group: &mut Group, step: &mut Step, read: &Stalled) {
        match self.fetches.remove(&read.ticket) {
            Some(FetchFor::Bodies { reply_to, answer: WithoutBodies::Delivered(mut delivered), .. }) => {
                // A timeout would use an attempt, and a node that is down may still have the body.
                for message in read.missing.iter().flat_map(|id| delivered.withhold(*id)) {
                    let Some(queue) = group.machine.queue().queue_with(message.id).map(str::to_owned) else {
                        continue;
                    };
                    let receipt = Receipt { id: message.id, token: message.token };
                    let snooze = Request::from(Snooze { queue, receipt, delay_ms: WITHHELD_MS, hold: false });
                    step.hand_off(ToRequests::SendOwn(snooze));
                }
                self.add_bodies(group, step, reply_to, WithoutBodies::Delivered(delivered), &Contents::new());
            }
            Some(FetchFor::Bodies { reply_to, .. }) => {
                let id = read.missing[0];
                let what = if id >= JOB_VALUE_FIRST {
                    "a value of the job".to_owned()
                } else {
                    format!("the body of message {id}")
                };
                let what = format!(
                    "{what} is damaged on every replica that answers: start the nodes that are down, \
                     or give the message up with `trine queue cancel`"
                );
                step.answer(reply_to, Err(Error::new(ErrorCode::Internal, what)));
            }
            Some(FetchFor::Value(blob)) => self.value_unreadable(group, step, blob),
            Some(FetchFor::Slabs | FetchFor::Task(_) | FetchFor::Copy { .. }) | None => {}
        }
    }
}

//! Lets the readers of a damaged body wait for a copy. To them, that looks like a slow disk.
//!
//! If no replica has a copy, a delivery goes on without that message, so that it holds up no others. Any other read
//! fails: a transfer or a listing would take the message for a removed one.

use bytes::Bytes;
use trine_protocol::queue::{Receipt, Snooze};
use trine_protocol::{Error, ErrorCode, Request};

use crate::ids::{Index, Term};
use crate::level;
use crate::marks::{Rare, mark};
use crate::node::apply::{FetchFor, WithoutBodies};
use crate::node::machine::body::Contents;
use crate::node::message::{BodyCopy, GroupMessage};
use crate::node::{Replica, Step};
use crate::raft::Piece;
use crate::record::{SLAB_FIRST, body_key};

/// Reads that wait for copies. Beyond it the oldest answer is dropped, and the node of its client asks again.
const STALLED_READS_MAX: usize = 32;
/// The time after which a message without an intact copy is tried again.
const WITHHELD_MS: u64 = 10_000;

/// A fetch that lacks some of its bodies.
#[derive(Debug)]
pub(super) struct Stalled {
    ticket: u64,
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

impl Replica {
    pub(crate) fn fetched_with_damage(
        &mut self,
        step: &mut Step,
        ticket: u64,
        records: Vec<(Vec<u8>, Option<Bytes>)>,
        damaged: Vec<Index>,
    ) {
        let Some(purpose) = self.member.fetches.remove(&ticket) else { return };
        damaged.iter().for_each(|id| self.note_damage(step, *id));
        match purpose {
            FetchFor::Slabs => self.slabs_read(step, &[]),
            FetchFor::Copy { to, id } => {
                step.send(to, GroupMessage::BodyCopy(BodyCopy { id, stored: self.member.body_in_memory(id) }));
            }
            FetchFor::Bodies { .. } | FetchFor::Value(_) => {
                mark(Rare::ReadWaitsForCopy);
                self.stop_if_unable_to_ask();
                let (fetches, stalled) = (&mut self.member.fetches, &mut self.member.repairs.stalled);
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
        self.continue_repairs(step);
    }

    pub(crate) fn hold_piece(&mut self, step: &mut Step, number: u64, piece: Piece, damaged_id: Index) {
        self.note_damage(step, damaged_id);
        if damaged_id < SLAB_FIRST {
            self.stop_if_unable_to_ask();
        }
        // The follower may have the only intact copy, in entries that it does not know to be committed.
        self.member.raft.probe_snapshot_receiver(step.now);
        let until_us = step.now.mono_us + self.setup.timing.heartbeat_us;
        self.member.repairs.held_piece = Some(HeldPiece { term: self.member.raft.term(), number, piece, until_us });
        self.continue_repairs(step);
    }

    /// Older versions send no copies. This node then has to make way for a leader that can read the body.
    fn stop_if_unable_to_ask(&mut self) {
        if self.roster.level() < level::REPAIRS && !self.peers_with_copies().is_empty() {
            self.fatal.get_or_insert(format!(
                "a stored body is damaged, and other nodes send copies only from feature level {}. Start this node and \
                 run `trine cluster upgrade`, or rebuild it with `trine cluster replace {} --data-dir DIR`",
                level::REPAIRS,
                self.setup.node
            ));
        }
    }

    pub(super) fn continue_readers(&mut self, step: &mut Step) {
        if let Some(held) = self.member.repairs.held_piece.take_if(|held| step.now.mono_us >= held.until_us)
            && held.term == self.member.raft.term()
        {
            self.member.raft.provide_piece(step.now, held.number, Some(held.piece));
        }
        for mut read in std::mem::take(&mut self.member.repairs.stalled) {
            for id in std::mem::take(&mut read.missing) {
                if !self.member.needs_body(id) {
                    read.records.push((body_key(id), None));
                } else if let Some(copy) = self.member.body_in_memory(id) {
                    read.records.push((body_key(id), Some(copy)));
                } else {
                    read.missing.push(id);
                }
            }
            if read.missing.is_empty() {
                self.fetched(step, read.ticket, &read.records);
            } else if read.missing.iter().all(|id| self.is_damaged_everywhere(*id)) {
                self.end_without_copies(step, &read);
            } else {
                self.member.repairs.stalled.push_back(read);
            }
        }
    }

    fn end_without_copies(&mut self, step: &mut Step, read: &Stalled) {
        match self.member.fetches.remove(&read.ticket) {
            Some(FetchFor::Bodies { reply_to, answer: WithoutBodies::Delivered(mut delivered), .. }) => {
                // A timeout would use an attempt, and a node that is down may still have the body.
                for message in read.missing.iter().flat_map(|id| delivered.withhold(*id)) {
                    let Some(queue) = self.member.machine.queue().queue_with(message.id).map(str::to_owned) else {
                        continue;
                    };
                    let receipt = Receipt { id: message.id, token: message.token };
                    let snooze = Request::from(Snooze { queue, receipt, delay_ms: WITHHELD_MS, hold: false });
                    if snooze.level() <= self.roster.level() {
                        self.send_own_request(step, snooze);
                    }
                }
                self.add_bodies(step, reply_to, WithoutBodies::Delivered(delivered), &Contents::new());
            }
            Some(FetchFor::Bodies { reply_to, .. }) => {
                let id = read.missing[0];
                let what = format!(
                    "the body of message {id} is damaged on every replica that answers: start the nodes that are down, \
                     or give the message up with `trine queue cancel`"
                );
                self.answer(step, reply_to, Err(Error::new(ErrorCode::Internal, what)));
            }
            Some(FetchFor::Value(blob)) => self.value_unreadable(step, blob),
            Some(FetchFor::Slabs | FetchFor::Copy { .. }) | None => {}
        }
    }
}

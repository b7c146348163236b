//! Sending a snapshot in pieces: the leader has only the next ones in memory.
//!
//! ```text
//!   state store ── a piece, when asked ──▶ leader ── bytes from `offset` ──▶ follower ──▶ its disk
//!                                            ◀──────── the offset that is on its disk ────────┘
//! ```
//! The state store reads the group's records while it goes on writing checkpoints, and sends again what they change. So
//! only the last piece knows which entry the state ends with. The log is compacted as if no follower needed it until
//! then, and afterwards keeps the entries after that one, until the follower has caught up. The log is in memory, so it
//! does not wait for a follower that is slower than the load: the snapshot is given up once the log is too large
//! (`Config::held_bytes_max`).
//!
//! One follower at a time gets a snapshot; the others wait for their turn. A follower that falls silent keeps its
//! offset for [`SILENCE_US_MAX`], unless another one is waiting. After that, everything begins again under another
//! number.
//!
//! No follower keeps the turn without taking bytes. One that gives a snapshot up, because its disk is full or it does
//! not have what came before, or that confirms nothing for [`STALL_US`], has a [`Setback`]: the others go first, and it
//! waits longer each time. That pause ends early if the state has shrunk, because the next snapshot may fit then.

use std::collections::BTreeMap;

use bytes::Bytes;
use trine_primitives::ids::{Index, NodeId, Now, ReplicaId};
use trine_primitives::marks::{Rare, mark};

use super::common::{RaftCore, RoleState};
use super::log::entry_bytes;
use super::message::{Body, Message, SnapshotMeta};
use super::pace::Pace;
use super::progress::{Progress, SendState};
use super::ready::PieceWanted;

/// Pieces in memory: one on its way, and the one after it.
const PIECES_MAX: usize = 2;
/// Bytes without an answer are sent again once the follower has answered this many later rounds.
/// Its disk may only be slow.
const ROUNDS_UNTIL_LOST: u64 = 4;
/// How long bytes may stay unconfirmed by a follower that answers heartbeats. It doubles with each setback, so that a
/// slow disk or link gets its snapshot in the end.
const STALL_US: u64 = 10_000_000;
/// How long a snapshot waits for a silent follower. Meanwhile each checkpoint writes all new bodies.
const SILENCE_US_MAX: u64 = 60_000_000;
/// A large state takes long to install, so the log may grow by this fraction of it besides.
const STATE_BYTES_PER_HELD_BYTE: u64 = 8;
/// The pause after the first setback, the second, and so on. Each attempt may fill the follower's disk for a moment.
const PAUSES_US: [u64; 4] = [1_000_000, 5_000_000, 20_000_000, 60_000_000];

/// The snapshots that have failed for a follower. They are forgotten when it needs none any more, or falls silent.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Setback {
    /// How many, but no more than there are pauses.
    count: usize,
    /// No other one begins before this time.
    until_us: u64,
    /// The size of the state at the last one.
    state_bytes: u64,
}

/// The setback of each follower that has one.
pub(super) type Setbacks = BTreeMap<ReplicaId, Setback>;

impl Setback {
    fn add(&mut self, now_us: u64, state_bytes: u64) {
        let count = (self.count + 1).min(PAUSES_US.len());
        *self = Self { count, until_us: now_us.saturating_add(PAUSES_US[count - 1]), state_bytes };
    }

    fn is_over(&self, now_us: u64, state_bytes: u64) -> bool {
        now_us >= self.until_us || state_bytes < self.state_bytes / 2
    }
}

/// A part of a snapshot, as the state store has read it.
#[derive(Clone, Debug, PartialEq, Hash)]
pub struct Piece {
    /// The bytes, which Raft does not interpret.
    pub data: Bytes,
    /// With the last piece: the last entry that the state includes.
    pub end: Option<SnapshotMeta>,
}

/// A snapshot on its way to a follower.
#[derive(Clone, Debug, Hash)]
pub(super) struct Sending {
    to: ReplicaId,
    /// Tells this snapshot from others of the same term.
    number: u64,
    /// The pieces that the follower lacks, each with the offset at which it begins.
    pieces: Vec<(u64, Piece)>,
    /// The follower has the bytes before this offset.
    offset: u64,
    /// The round in which the unanswered bytes were sent.
    sent: Option<u64>,
    /// When they were sent for the first time.
    unconfirmed_since_us: Option<u64>,
    pace: Pace,
    /// The follower has been silent since it last confirmed bytes.
    was_silent: bool,
    /// The state store was asked for a piece.
    asked: bool,
    /// Whether the state store has been asked at all.
    begun: bool,
    /// The last entry that the state includes, once the last piece was read.
    end: Option<SnapshotMeta>,
    /// The follower has installed the snapshot and gets the entries after this one, of which there may be more
    /// than fit the messages in flight.
    follows_from: Index,
}

impl Sending {
    fn new(to: ReplicaId, number: u64) -> Self {
        let (pieces, sent, end) = (Vec::new(), None, None);
        Self {
            to,
            number,
            pieces,
            offset: 0,
            sent,
            unconfirmed_since_us: None,
            pace: Pace::new(),
            was_silent: false,
            asked: false,
            begun: false,
            end,
            follows_from: 0,
        }
    }

    /// The entry after which the follower will go on, once that is known.
    pub(super) fn end_index(&self) -> Option<Index> {
        self.end.as_ref().map(|end| end.index.max(self.follows_from))
    }

    pub(super) fn progress(&self) -> (NodeId, u64) {
        (self.to.node, self.offset)
    }

    /// Pauses for a follower that has been silent for this long. Returns whether the snapshot is still worth keeping.
    fn outlasts_silence(&mut self, silent_us: u64) -> bool {
        self.was_silent = true;
        self.unconfirmed_since_us = None;
        // A message that was too large for the link may be the cause.
        self.pace = Pace::new();
        // Once the end is known the log cannot be compacted, and it is in memory.
        let patience_us = if self.end.is_some() { STALL_US } else { SILENCE_US_MAX };
        self.offset > 0 && silent_us < patience_us
    }

    /// Whether the follower still needs the entries after the snapshot, which the log must not discard.
    fn follows(&mut self, progress: &Progress, last_index: Index) -> bool {
        let installed = self.end.as_ref().is_some_and(|end| progress.matched >= end.index);
        self.follows_from = progress.matched;
        installed && progress.state == SendState::Replicate && progress.next <= last_index
    }

    fn ask(&mut self, bytes_max: usize) -> Option<PieceWanted> {
        if self.asked || self.end.is_some() || self.pieces.len() >= PIECES_MAX {
            return None;
        }
        self.asked = true;
        let first = !std::mem::replace(&mut self.begun, true);
        Some(PieceWanted { number: self.number, first, bytes_max })
    }

    /// The next bytes. After the last ones, none: the follower then says whether it still has the others.
    fn next(&self, bytes_max: usize) -> Option<Body> {
        let (number, offset) = (self.number, self.offset);
        let Some((start, piece)) = self.pieces.first() else {
            let end = Some(self.end.clone()?);
            return Some(Body::Piece { number, offset, data: Bytes::new(), end });
        };
        let from = (offset - start) as usize;
        let to = piece.data.len().min(from + bytes_max.min(self.pace.bytes()));
        let end = piece.end.clone().filter(|_| to == piece.data.len());
        Some(Body::Piece { number, offset, data: piece.data.slice(from..to), end })
    }
}

impl RaftCore {
    /// Chooses the follower that gets a snapshot, and sends it the next bytes. Returns what the state store has to
    /// read.
    pub(super) fn send_pieces(&mut self) -> Option<PieceWanted> {
        let term = self.term();
        let (now_us, election_us) = (self.now.mono_us, self.config.election_us_max);
        let last_index = self.log.last_index();
        let RoleState::Leader(leader) = &mut self.role else { return None };
        let needs_snapshot = |progress: &Progress| matches!(progress.state, SendState::Snapshot { .. });
        if leader.sending.is_none() && leader.setbacks.is_empty() && !leader.followers.values().any(needs_snapshot) {
            return None;
        }
        if let Some(sending) = &mut leader.sending
            && let Some(progress) = leader.followers.get(&sending.to)
            && progress.is_active(now_us, election_us)
            && sending.follows(progress, last_index)
        {
            return None;
        }
        let is_behind = |id: &ReplicaId| {
            leader
                .followers
                .get(id)
                .is_some_and(|progress| needs_snapshot(progress) && progress.is_active(now_us, election_us))
        };
        let setbacks = &mut leader.setbacks;
        setbacks.retain(|id, _| is_behind(id));
        let setback = |setbacks: &Setbacks, id| setbacks.get(&id).copied().unwrap_or_default();
        let stalls = |sending: &mut Sending| {
            let patience_us = STALL_US << setback(setbacks, sending.to).count;
            sending.unconfirmed_since_us.is_some_and(|since_us| now_us.saturating_sub(since_us) >= patience_us)
        };
        if let Some(stalled) = leader.sending.take_if(stalls) {
            setbacks.entry(stalled.to).or_default().add(now_us, self.state_bytes);
        }
        if !leader.sending.as_ref().is_some_and(|sending| is_behind(&sending.to)) {
            let due = |id: &ReplicaId| is_behind(id) && setback(setbacks, *id).is_over(now_us, self.state_bytes);
            let next = leader.followers.keys().copied().filter(due).min_by_key(|id| setback(setbacks, *id).until_us);
            if next.is_none()
                && let Some(sending) = &mut leader.sending
                && let Some(progress) = leader.followers.get(&sending.to)
                && needs_snapshot(progress)
                && sending.outlasts_silence(now_us.saturating_sub(progress.heard_us))
            {
                return None;
            }
            leader.sending = next.map(|id| {
                leader.snapshots_sent += 1;
                Sending::new(id, leader.snapshots_sent)
            });
        }
        let round = leader.round;
        let sending = leader.sending.as_mut()?;
        let acknowledged = leader.followers.get(&sending.to).map_or(0, |progress| progress.acknowledged_round);
        if let Some(since_us) = sending.unconfirmed_since_us
            && sending.sent.is_some_and(|sent| acknowledged > sent)
            && !sending.was_silent
        {
            sending.pace.on_arrived(now_us.saturating_sub(since_us));
        }
        if sending.sent.is_some_and(|sent| acknowledged >= sent + ROUNDS_UNTIL_LOST)
            && sending.pace.may_repeat(now_us, self.config.heartbeat_us)
        {
            mark(Rare::PieceLost);
            sending.sent = None;
        }
        if sending.sent.is_none()
            && let Some(body) = sending.next(self.config.snapshot_chunk_bytes)
        {
            sending.sent = Some(round);
            // After the last bytes the follower installs the snapshot, which takes as long as the state is large.
            if !sending.pieces.is_empty() {
                sending.unconfirmed_since_us.get_or_insert(now_us);
                sending.pace.on_sent(now_us);
            }
            self.outbox.push((sending.to, Message::new(term, body)));
        }
        sending.ask(self.config.snapshot_chunk_bytes)
    }

    /// Gives the snapshot up if its follower would keep too much of the log from being compacted up to `index`.
    pub(super) fn limit_held_log(&mut self, index: Index) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        let held_bytes_max = self.config.held_bytes_max as u64 + self.state_bytes / STATE_BYTES_PER_HELD_BYTE;
        let holds_too_much = |sending: &mut Sending| {
            let Some(end) = sending.end_index().map(|end| end.max(self.log.base().index)) else { return false };
            end < index && self.log.range(end + 1, index).map(entry_bytes).sum::<usize>() as u64 > held_bytes_max
        };
        if let Some(too_slow) = leader.sending.take_if(holds_too_much) {
            leader.setbacks.entry(too_slow.to).or_default().add(self.now.mono_us, self.state_bytes);
        }
    }

    pub(super) fn probe_snapshot_receiver(&mut self, now: Now) {
        self.advance(now);
        let RoleState::Leader(leader) = &self.role else { return };
        let Some(sending) = &leader.sending else { return };
        let SnapshotMeta { index: prev_index, term: prev_term, .. } = *self.log.base();
        let log_time_ms = self.clock.issue_log_ms(self.now);
        let probe = Body::Append {
            prev_index,
            prev_term,
            entries: Vec::new(),
            commit: self.commit,
            round: leader.round,
            log_time_ms,
            outages_counted: false,
        };
        self.send(sending.to, probe);
    }

    pub(super) fn provide_piece(&mut self, now: Now, number: u64, piece: Option<Piece>) {
        self.advance(now);
        let RoleState::Leader(leader) = &mut self.role else { return };
        let Some(sending) = leader.sending.as_mut().filter(|sending| sending.number == number) else { return };
        sending.asked = false;
        let Some(piece) = piece else {
            leader.sending = None;
            return;
        };
        let after = |(start, piece): &(u64, Piece)| start + piece.data.len() as u64;
        let start = sending.pieces.last().map_or(sending.offset, after);
        sending.end.clone_from(&piece.end);
        if !piece.data.is_empty() {
            sending.pieces.push((start, piece));
        }
    }

    pub(super) fn on_piece_reply(&mut self, from: ReplicaId, number: u64, next_offset: Option<u64>) {
        self.record_reply(from, 0);
        let RoleState::Leader(leader) = &mut self.role else { return };
        let ours = |sending: &&mut Sending| sending.to == from && sending.number == number;
        let Some(sending) = leader.sending.as_mut().filter(ours) else { return };
        let Some(next_offset) = next_offset else {
            mark(Rare::PiecesBegunAgain);
            // After a silence, the follower has probably restarted. That is no reason to let it wait.
            if !sending.was_silent {
                leader.setbacks.entry(from).or_default().add(self.now.mono_us, self.state_bytes);
            }
            leader.sending = None;
            return;
        };
        let read = sending.pieces.last().map_or(sending.offset, |(start, piece)| start + piece.data.len() as u64);
        if next_offset > sending.offset && next_offset <= read {
            // An answer after a silence may be for any of several messages, so its time says nothing.
            if let Some(since_us) = sending.unconfirmed_since_us.take().filter(|_| !sending.was_silent) {
                let bytes = (next_offset - sending.offset) as usize;
                sending.pace.on_confirmed(bytes, self.now.mono_us.saturating_sub(since_us), self.config.heartbeat_us);
            }
            sending.offset = next_offset;
            sending.was_silent = false;
            sending.pieces.retain(|(start, piece)| start + piece.data.len() as u64 > next_offset);
            // After the last bytes the follower needs time to install the snapshot, so it is asked a little later.
            sending.sent = (sending.pieces.is_empty() && sending.end.is_some()).then_some(leader.round);
        }
    }
}

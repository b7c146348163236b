//! A simulated cluster: nodes whose disks lose unsynced writes, and a network under the test's
//! control.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use trine_primitives::ids::{Index, NodeId, Now};

use super::safety::Safety;
use super::trace;
use crate::{
    ArchiveIo, Config, Entry, HardState, InitialState, Message, Persist, Piece, PieceWanted, Raft, ReadError, Ready,
    Role, Snapshot, SnapshotMeta, Stage,
};

/// The data of a node that survives a crash.
#[derive(Clone, Debug, Default)]
pub(super) struct Disk {
    pub(super) hard_state: HardState,
    pub(super) base: SnapshotMeta,
    pub(super) entries: Vec<Entry>,
    /// The state machine's state: one line of text per command.
    pub(super) checkpoint: Snapshot,
}

impl Disk {
    fn last_index(&self) -> Index {
        self.base.index + self.entries.len() as u64
    }

    pub(super) fn write(&mut self, persist: &Persist) {
        self.hard_state = persist.hard_state.unwrap_or(self.hard_state);
        if let Some(from) = persist.truncate_from {
            assert!(from > self.base.index && from <= self.last_index(), "cut at {from} of {}", self.last_index());
            self.entries.truncate((from - self.base.index - 1) as usize);
        }
        for entry in &persist.entries {
            assert_eq!(entry.index, self.last_index() + 1, "storage was given a gap");
            self.entries.push(entry.clone());
        }
        if let Some(snapshot) = &persist.snapshot {
            assert!(persist.entries.is_empty(), "entries beside a snapshot");
            self.base = snapshot.meta.clone();
            self.entries.clear();
            self.checkpoint = snapshot.clone();
        }
    }

    fn compact(&mut self, base: SnapshotMeta, checkpoint: Snapshot) {
        self.entries.retain(|entry| entry.index > base.index);
        self.base = base;
        self.checkpoint = checkpoint;
    }
}

/// One node.
pub(super) struct Member {
    pub(super) config: Config,
    /// None while the node is down.
    pub(super) raft: Option<Raft>,
    pub(super) disk: Disk,
    /// Writes that are submitted but not durable.
    pub(super) writes: VecDeque<Persist>,
    /// The state of the state machine.
    pub(super) state: Snapshot,
    /// The pieces of a snapshot received so far.
    staged: Vec<u8>,
    /// The compacted entries that it keeps for a follower.
    pub(super) archive: Vec<Entry>,
    /// How many bytes of the state were read for a snapshot in pieces.
    sent: usize,
    /// The piece that was requested and is not provided yet.
    piece_wanted: Option<PieceWanted>,
    /// Deviation of its monotonic clock from true time, in parts per million.
    pub(super) drift_ppm: i64,
    /// Deviation of its wall clock from true time, in milliseconds.
    pub(super) wall_ahead_ms: i64,
}

/// A message in transit.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Flight {
    pub(super) from: NodeId,
    pub(super) to: NodeId,
    pub(super) message: Message,
}

pub(super) struct Cluster {
    pub(super) members: BTreeMap<NodeId, Member>,
    pub(super) flights: Vec<Flight>,
    /// Links, by direction, that lose every message.
    pub(super) cut: BTreeSet<(NodeId, NodeId)>,
    /// True time.
    pub(super) now_us: u64,
    /// Whether writes become durable immediately.
    pub(super) disks_are_instant: bool,
    /// Whether a requested piece of a snapshot is provided immediately.
    pub(super) snapshots_are_instant: bool,
    /// Nodes whose disks take no piece: they say so (true), or never answer (false).
    pub(super) full: BTreeMap<NodeId, bool>,
    pub(super) safety: Safety,
    /// The recorded events, if the test reads them.
    pub(super) trace: Option<Vec<String>>,
}

impl Cluster {
    /// Nodes 1 to `count`, stopped, with empty disks. `configure` adjusts the settings of each.
    pub(super) fn new(count: usize, seed: u64, configure: impl Fn(&mut Config)) -> Self {
        let voters: Vec<NodeId> = (1..=count).map(NodeId::numbered).collect();
        let member = |id: &NodeId| {
            let mut config = Config::new(*id, voters.clone(), seed);
            configure(&mut config);
            let (disk, state) = (Disk::default(), Snapshot::default());
            (
                *id,
                Member {
                    config,
                    raft: None,
                    disk,
                    writes: VecDeque::new(),
                    state,
                    staged: Vec::new(),
                    archive: Vec::new(),
                    sent: 0,
                    piece_wanted: None,
                    drift_ppm: 0,
                    wall_ahead_ms: 0,
                },
            )
        };
        Self {
            members: voters.iter().map(member).collect(),
            flights: Vec::new(),
            cut: BTreeSet::new(),
            now_us: 0,
            disks_are_instant: true,
            snapshots_are_instant: true,
            full: BTreeMap::new(),
            safety: Safety::default(),
            trace: None,
        }
    }

    pub(super) fn ids(&self) -> Vec<NodeId> {
        self.members.keys().copied().collect()
    }

    pub(super) fn raft(&self, id: NodeId) -> Option<&Raft> {
        self.members[&id].raft.as_ref()
    }

    pub(super) fn note(&mut self, line: impl FnOnce() -> String) {
        if let Some(trace) = &mut self.trace {
            trace.push(line());
        }
    }

    /// The time on the clocks of a node.
    pub(super) fn clock(&self, id: NodeId) -> Now {
        let member = &self.members[&id];
        let drift = i128::from(self.now_us) * i128::from(member.drift_ppm) / 1_000_000;
        let mono_us = (i128::from(self.now_us) + drift) as u64;
        Now { mono_us, wall_ms: (self.now_us / 1000).saturating_add_signed(member.wall_ahead_ms) }
    }

    /// Starts a node from its disk.
    pub(super) fn start(&mut self, id: NodeId) {
        let now = self.clock(id);
        let member = self.members.get_mut(&id).expect("a node of the cluster");
        assert!(member.raft.is_none(), "{id} is up");
        let Disk { hard_state, base, entries, checkpoint } = member.disk.clone();
        member.state = checkpoint;
        let restart = InitialState { hard_state, base, entries, applied: member.state.meta.index };
        member.raft = Some(Raft::new(member.config.clone(), restart, now));
        self.note(|| format!("n{} starts", trace::number(id)));
        self.input(id, |_, _| ());
    }

    /// Stops a node. Only the first `synced` of its writes in flight reach the disk.
    pub(super) fn crash(&mut self, id: NodeId, synced: usize) {
        let member = self.members.get_mut(&id).expect("a node of the cluster");
        member.raft = None;
        member.archive.clear();
        for (count, persist) in std::mem::take(&mut member.writes).into_iter().enumerate() {
            if count < synced {
                member.disk.write(&persist);
            }
        }
        self.note(|| format!("n{} crashes", trace::number(id)));
    }

    /// Gives a node an input and carries out the resulting work. Does nothing if the node is down.
    pub(super) fn input<T>(&mut self, id: NodeId, act: impl FnOnce(&mut Raft, Now) -> T) -> Option<T> {
        let now = self.clock(id);
        let raft = self.members.get_mut(&id).expect("a node of the cluster").raft.as_mut()?;
        let before = trace::State::of(raft);
        let result = act(raft, now);
        raft.check_invariants();
        let ready = raft.ready(now);
        raft.check_invariants();
        let after = trace::State::of(raft);
        for line in trace::changes(id, &before, &after) {
            self.note(|| line);
        }
        self.perform(id, now, ready);
        Some(result)
    }

    fn perform(&mut self, id: NodeId, now: Now, ready: Ready) {
        let Ready { persist, messages, restore, committed, reads, piece_wanted, stage, discard, archive } = ready;
        let term = self.raft(id).expect("it is up").term();
        let name = format!("n{}@{term}", trace::number(id));
        if let Some(persist) = persist.map(|persist| self.with_staged(id, persist)) {
            self.note(|| format!("{name} writes {}", trace::persist(&persist)));
            self.members.get_mut(&id).expect("it is up").writes.push_back(persist);
        }
        for (to, message) in messages {
            let lost = self.cut.contains(&(id, to));
            let arrow = if lost { "⇥" } else { "→" };
            self.note(|| format!("{name} {arrow} n{} {}", trace::number(to), trace::message(&message, term)));
            if !lost {
                self.flights.push(Flight { from: id, to, message });
            }
        }
        if let Some(snapshot) = restore.map(|snapshot| self.unstaged(id, snapshot)) {
            self.note(|| format!("{name} restores {}", trace::meta(&snapshot.meta)));
            if !self.raft(id).expect("it is up").core.lacks_state {
                self.safety.restored(id, &snapshot);
            }
            self.members.get_mut(&id).expect("it is up").state = snapshot;
        }
        for entry in committed {
            self.note(|| format!("{name} applies {}", trace::entry(&entry)));
            self.apply(id, &entry);
        }
        for ticket in reads {
            let index = self.members[&id].state.meta.index;
            self.note(|| format!("{name} answers read {ticket} at {index}"));
            self.safety.read(ticket, index);
        }
        self.check(id, now);
        self.work_on_archive(id, archive);
        if self.disks_are_instant {
            self.sync(id, usize::MAX);
        }
        if discard {
            self.members.get_mut(&id).expect("it is up").staged.clear();
        }
        if let Some(Stage { ticket, first, data, .. }) = stage {
            let staged = &mut self.members.get_mut(&id).expect("it is up").staged;
            if first {
                staged.clear();
            }
            staged.extend_from_slice(&data);
            let full = self.full.get(&id).copied();
            if full != Some(false) {
                self.input(id, |raft, now| raft.staged(now, ticket, full.is_none()));
            }
        }
        if let Some(wanted) = piece_wanted {
            if wanted.first {
                self.note(|| format!("{name} wants a snapshot"));
            }
            self.members.get_mut(&id).expect("it is up").piece_wanted = Some(wanted);
            if self.snapshots_are_instant {
                self.provide(id);
            }
        }
    }

    /// A read brings seven entries, so that a follower needs several.
    fn work_on_archive(&mut self, id: NodeId, work: Vec<ArchiveIo>) {
        let archive = &mut self.members.get_mut(&id).expect("it is up").archive;
        let mut reads = Vec::new();
        for work in work {
            match work {
                ArchiveIo::Append(entries) => archive.extend(entries),
                ArchiveIo::Discard => archive.clear(),
                ArchiveIo::Read { from } => {
                    let entries = archive.iter().skip_while(|entry| entry.index != from).take(7);
                    reads.push((from, Vec::from_iter(entries.cloned())));
                }
            }
        }
        for (from, entries) in reads {
            assert!(!entries.is_empty(), "entry {from} is not in the archive");
            self.input(id, |raft, _| raft.provide_archived(from, entries));
        }
    }

    /// Supplies the requested piece of the node's applied state, which has only grown since the piece before.
    pub(super) fn provide(&mut self, id: NodeId) {
        let member = self.members.get_mut(&id).expect("it is up");
        let PieceWanted { number, first, bytes_max } = member.piece_wanted.take().expect("a piece was requested");
        let from = if first { 0 } else { member.sent };
        let to = member.state.data.len().min(from + bytes_max);
        member.sent = to;
        let end = (to == member.state.data.len()).then(|| member.state.meta.clone());
        let piece = Piece { data: member.state.data.slice(from..to), end };
        self.input(id, |raft, now| raft.provide_piece(now, number, Some(piece)));
    }

    /// A snapshot with the data that arrived in pieces.
    fn unstaged(&self, id: NodeId, snapshot: Snapshot) -> Snapshot {
        match snapshot.staged {
            true => Snapshot { data: self.members[&id].staged.clone().into(), staged: false, ..snapshot },
            false => snapshot,
        }
    }

    fn with_staged(&self, id: NodeId, persist: Persist) -> Persist {
        let snapshot = persist.snapshot.map(|snapshot| self.unstaged(id, snapshot));
        Persist { snapshot, ..persist }
    }

    fn apply(&mut self, id: NodeId, entry: &Entry) {
        self.safety.applied(id, entry);
        let state = &mut self.members.get_mut(&id).expect("it is up").state;
        assert_eq!(entry.index, state.meta.index + 1, "{id} skips an entry");
        let Entry { index, term, log_ms, elapsed_ms, .. } = *entry;
        let membership = entry.membership.clone().or_else(|| state.meta.membership.take());
        state.meta = SnapshotMeta { index, term, log_ms, elapsed_ms, membership };
        let mut data = state.data.to_vec();
        data.extend_from_slice(&entry.data);
        data.push(b'\n');
        state.data = Bytes::from(data);
    }

    fn check(&mut self, id: NodeId, now: Now) {
        let up = self.members.iter().filter_map(|(id, member)| Some((member.raft.as_ref()?, self.clock(*id))));
        let up: Vec<(&Raft, Now)> = up.collect();
        let raft = self.members[&id].raft.as_ref().expect("it is up");
        self.safety.check(raft, now, &up, self.now_us);
    }

    /// Completes the first `count` writes in flight, and reports each to the node.
    pub(super) fn sync(&mut self, id: NodeId, count: usize) {
        for _ in 0..count {
            let member = self.members.get_mut(&id).expect("a node of the cluster");
            let Some(persist) = member.writes.pop_front() else { return };
            member.disk.write(&persist);
            if !self.disks_are_instant {
                self.note(|| format!("n{} write w{} is durable", trace::number(id), persist.sequence));
            }
            self.input(id, |raft, now| raft.persisted(now, persist.sequence));
        }
    }

    /// Completes the first `count` writes in flight, and reports only the last one, which covers
    /// the others.
    pub(super) fn sync_together(&mut self, id: NodeId, count: usize) {
        let member = self.members.get_mut(&id).expect("a node of the cluster");
        let count = count.min(member.writes.len());
        let done: Vec<Persist> = member.writes.drain(..count).collect();
        for persist in &done {
            member.disk.write(persist);
        }
        if let Some(Persist { sequence, .. }) = done.last() {
            self.note(|| format!("n{} writes up to w{sequence} are durable", trace::number(id)));
            self.input(id, |raft, now| raft.persisted(now, *sequence));
        }
    }

    /// Requests a read. Returns `Err` if it is refused, and None if the node is down.
    pub(super) fn read(&mut self, id: NodeId, ticket: u64) -> Option<Result<(), ReadError>> {
        if self.raft(id)?.role() == Role::Leader {
            self.safety.reading(ticket);
        }
        self.input(id, |raft, now| raft.read(now, ticket))
    }

    /// Discards entries up to `index`, in memory and on disk.
    pub(super) fn compact(&mut self, id: NodeId, index: Index) -> Option<SnapshotMeta> {
        // Complete the writes in flight first: they may build on the entries that are about to be
        // discarded.
        self.sync(id, usize::MAX);
        let base = self.input(id, |raft, _| raft.compact(index))?;
        let member = self.members.get_mut(&id).expect("a node of the cluster");
        member.disk.compact(base.clone(), member.state.clone());
        Some(base)
    }

    /// Delivers one message.
    pub(super) fn arrive(&mut self, flight: Flight) {
        let Flight { from, to, message } = flight;
        self.input(to, |raft, now| raft.step(now, from, message));
    }

    /// Delivers the matching messages that are in transit now, in order. Returns their number.
    pub(super) fn deliver(&mut self, wanted: impl Fn(&Flight) -> bool) -> usize {
        let (now, later) = std::mem::take(&mut self.flights).into_iter().partition(|flight| wanted(flight));
        self.flights = later;
        let now: Vec<Flight> = now;
        let count = now.len();
        for flight in now {
            self.arrive(flight);
        }
        count
    }

    /// Delivers the matching messages, and asks each node for its `ready()` only after its last
    /// one.
    pub(super) fn deliver_together(&mut self, wanted: impl Fn(&Flight) -> bool) {
        let (now, later) = std::mem::take(&mut self.flights).into_iter().partition(|flight| wanted(flight));
        self.flights = later;
        let now: Vec<Flight> = now;
        for id in self.ids() {
            let arriving: Vec<Flight> = now.iter().filter(|flight| flight.to == id).cloned().collect();
            if arriving.is_empty() {
                continue;
            }
            self.input(id, |raft, now| {
                for Flight { from, message, .. } in arriving {
                    raft.step(now, from, message);
                }
            });
        }
    }

    /// Delivers messages and completes writes until nothing is left to do.
    pub(super) fn settle(&mut self) {
        loop {
            self.stabilize();
            for id in self.ids() {
                self.sync(id, usize::MAX);
            }
            if self.flights.is_empty() {
                return;
            }
        }
    }

    /// Delivers messages until none is in transit.
    pub(super) fn stabilize(&mut self) {
        for _ in 0..1_000 {
            if self.deliver(|_| true) == 0 {
                return;
            }
        }
        panic!("a thousand rounds of messages and still no rest");
    }
}

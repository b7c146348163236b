//! A node's two storage threads over a simulated disk.
//!
//! As in the server, the log thread takes all waiting writes, appends them, and syncs once. Writes that arrive in
//! between go into the next round. The state thread does one piece of work after the other. A write that carries a
//! snapshot waits until the state store has that snapshot. Each step has two halves, begin and finish, with time
//! between them in which a crash can strike.
//!
//! The disk is either a [`ByteDisk`], which runs the real log over bytes in memory, or a [`SimDisk`], which is a list
//! of writes and faster.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::{GroupId, Index};
use trine_primitives::random::Random;
use trine_raft::{HardState, Snapshot};
use trine_replica::effect::{Checkpoint, Fetch, Input, SnapshotIo, Write};
use trine_storage::simulated::{ByteDisk, Failing, SimDisk, SimulatedDisk};
use trine_storage::{Pieces, Recovered, StorageError, answer_fetch_from};

use crate::swarm::DiskFaults;

/// The two storage threads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Thread {
    Log,
    State,
}

/// The thread that has begun something, and when it will finish; None if nothing has begun.
pub(crate) type Begun = Option<(Thread, u64)>;

#[derive(Debug)]
pub(crate) enum StateWork {
    Install { group: GroupId, snapshot: Snapshot, sequence: u64 },
    Checkpoint(Checkpoint),
    Fetch(Fetch),
    SnapshotIo(GroupId, SnapshotIo),
}

/// One node's storage.
#[derive(Debug)]
pub(crate) struct NodeDisk {
    disk: Box<dyn SimulatedDisk>,
    faults: DiskFaults,
    threads: Threads,
    /// The disk finishes nothing before this time.
    stalled_until_us: u64,
    /// An operation of the disk is set to fail.
    fails: bool,
    /// The disk is full.
    is_full: bool,
    /// Bits in its durable data have flipped.
    pub(crate) is_rotten: bool,
}

/// What the threads have in memory, and lose with their process.
#[derive(Debug, Default)]
struct Threads {
    /// Writes that wait for the next round, and whether each is ready. A write whose snapshot is not installed yet is
    /// not ready, and blocks those behind it.
    waiting: VecDeque<(Write, bool)>,
    /// The writes that the current round syncs.
    round: Option<Vec<(GroupId, u64, Option<HardState>)>>,
    state_work: VecDeque<StateWork>,
    state_busy: bool,
    pieces: Pieces,
    /// The log has idle work to do that nobody waits for.
    idle_due: bool,
    /// The erasures of each group for which the log has begun a wipe.
    wiped: BTreeMap<GroupId, Index>,
}

/// The results of a finished step.
#[derive(Debug, Default)]
pub(crate) struct Finished {
    pub(crate) inputs: Vec<(GroupId, Input)>,
    /// Hard states that have become durable.
    pub(crate) hard_states: Vec<(GroupId, HardState)>,
}

impl NodeDisk {
    pub(crate) fn new(faults: DiskFaults) -> Self {
        let disk: Box<dyn SimulatedDisk> = match faults.segment_bytes {
            Some(segment_bytes) => Box::new(ByteDisk::new(segment_bytes)),
            None => Box::new(SimDisk::new()),
        };
        Self {
            disk,
            faults,
            threads: Threads::default(),
            stalled_until_us: 0,
            fails: false,
            is_full: false,
            is_rotten: false,
        }
    }

    /// A new disk with these states, as a restore leaves it.
    pub(crate) fn restored<'a>(
        faults: DiskFaults,
        groups: u32,
        mut states: impl Iterator<Item = (GroupId, &'a Snapshot)>,
    ) -> Result<Self, StorageError> {
        let mut new = Self::new(faults);
        new.disk.start(groups)?;
        states.try_for_each(|(group, snapshot)| new.disk.state().install(group, snapshot))?;
        new.die(&mut Random::new(0), false);
        Ok(new)
    }

    /// A disk on which these logs are durable, each perhaps with the state at one of its entries.
    pub(crate) fn written(
        faults: DiskFaults,
        groups: u32,
        logs: &[(Write, Option<Snapshot>)],
    ) -> Result<Self, StorageError> {
        let mut new = Self::new(faults);
        new.disk.start(groups)?;
        for (write, state) in logs {
            new.disk.append(write)?;
            new.disk.hand_over()?;
            new.disk.sync()?;
            if let Some(state) = state {
                new.disk.state().install(write.group, state)?;
            }
        }
        new.die(&mut Random::new(0), false);
        Ok(new)
    }

    /// A record of the state store.
    pub(crate) fn read(&mut self, group: GroupId, key: &[u8]) -> Option<Vec<u8>> {
        self.disk.state().read(group, key).ok().flatten().map(Vec::from)
    }

    /// Lets the next operation of that kind fail.
    pub(crate) fn fail(&mut self, failing: Failing) {
        self.fails = true;
        self.disk.fail(failing);
    }

    /// Makes the disk full until [`NodeDisk::free_space`].
    pub(crate) fn fill(&mut self) {
        self.is_full = true;
        self.disk.fill();
    }

    pub(crate) fn free_space(&mut self) {
        self.is_full = false;
        self.fix();
    }

    /// Ends failures. A full disk stays full.
    pub(crate) fn fix(&mut self) {
        self.fails = false;
        self.disk.clear_faults();
        if self.is_full {
            self.disk.fill();
        }
    }

    /// Whether errors of this disk are expected.
    pub(crate) fn is_failing(&self) -> bool {
        self.fails || self.is_full
    }

    /// Flips a bit in the durable data; returns false if there is none yet. The process must be dead.
    pub(crate) fn rot(&mut self, random: &mut Random) -> bool {
        let rotten = self.disk.rot(&mut |bound| random.below(bound));
        self.is_rotten |= rotten;
        rotten
    }

    /// Flips a bit in a stored body; returns false if no file has it.
    pub(crate) fn rot_body(&mut self, group: GroupId, id: Index, random: &mut Random) -> bool {
        self.disk.rot_body(group, id, &mut |bound| random.below(bound))
    }

    /// Like [`NodeDisk::read`], but tells a damaged body from a missing one.
    pub(crate) fn read_body(&mut self, group: GroupId, id: Index) -> Result<Option<Bytes>, StorageError> {
        self.disk.state().read(group, &trine_replica::body_key(id))
    }

    /// The disk finishes nothing before that time.
    pub(crate) fn stall(&mut self, until_us: u64) {
        self.stalled_until_us = self.stalled_until_us.max(until_us);
    }

    /// Lets every sync take about this long, until the disk heals.
    pub(crate) fn slow_down(&mut self, sync_us: u64) {
        self.faults.sync_us = (sync_us, sync_us + sync_us / 20);
    }

    /// Queues a write for the next round.
    pub(crate) fn write(&mut self, write: Write) {
        let snapshot = write.raft.as_ref().and_then(|raft| raft.snapshot.clone());
        let ready = snapshot.is_none();
        if let Some(snapshot) = snapshot {
            let work = StateWork::Install { group: write.group, snapshot, sequence: write.sequence };
            self.threads.state_work.push_back(work);
        }
        self.threads.waiting.push_back((write, ready));
    }

    /// Queues work for the state thread.
    pub(crate) fn submit(&mut self, work: impl Iterator<Item = StateWork>) {
        self.threads.state_work.extend(work);
    }

    /// Lets the log remove the files with compacted entries, once for each erasure, and only between two rounds.
    pub(crate) fn wipe(&mut self, group: GroupId, erased: Index) {
        let is_idle = self.threads.round.is_none() && self.threads.waiting.is_empty();
        if is_idle && erased > 0 && self.threads.wiped.insert(group, erased) != Some(erased) {
            self.disk.begin_wipe();
        }
    }

    /// If the log thread is idle, begins the next round and returns when it will finish.
    pub(crate) fn begin_log(&mut self, random: &mut Random, now_us: u64) -> Result<Begun, StorageError> {
        if self.threads.round.is_some() {
            return Ok(None);
        }
        if std::mem::take(&mut self.threads.idle_due) {
            self.disk.idle(now_us)?;
        }
        if self.threads.waiting.front().is_none_or(|(_, ready)| !ready) {
            return Ok(None);
        }
        let mut round = Vec::new();
        while let Some((write, _)) = self.threads.waiting.pop_front_if(|(_, ready)| *ready) {
            self.disk.append(&write)?;
            round.push((write.group, write.sequence, write.raft.and_then(|raft| raft.hard_state)));
        }
        self.disk.hand_over()?;
        self.threads.round = Some(round);
        let (low, high) = self.faults.sync_us;
        Ok(Some((Thread::Log, now_us.max(self.stalled_until_us) + random.between(low, high))))
    }

    /// If the state thread is idle, begins its next work and returns when it will finish.
    pub(crate) fn begin_state(&mut self, random: &mut Random, now_us: u64) -> Result<Begun, StorageError> {
        if self.threads.state_busy {
            return Ok(None);
        }
        match self.threads.state_work.front() {
            None => return Ok(None),
            Some(StateWork::Checkpoint(checkpoint)) => {
                unless_swallowed(self.disk.state().checkpoint(checkpoint))?;
                self.threads.pieces.checkpointed(checkpoint);
            }
            Some(StateWork::Install { group, snapshot, .. }) => {
                self.disk.state().install(*group, snapshot)?;
                self.threads.pieces.installed(*group);
            }
            Some(StateWork::Fetch(_) | StateWork::SnapshotIo(..)) => {}
        }
        self.threads.state_busy = true;
        let (low, high) = self.faults.sync_us;
        Ok(Some((Thread::State, now_us.max(self.stalled_until_us) + random.between(low, high))))
    }

    /// Finishes what a thread has begun.
    pub(crate) fn finish(&mut self, thread: Thread) -> Result<Finished, StorageError> {
        match thread {
            Thread::Log => self.finish_round(),
            Thread::State => self.finish_state_work(),
        }
    }

    fn finish_round(&mut self) -> Result<Finished, StorageError> {
        self.disk.sync()?;
        self.threads.idle_due = true;
        let mut finished = Finished::default();
        let mut highest = BTreeMap::new();
        for (group, sequence, hard_state) in self.threads.round.take().expect("a round is running") {
            highest.insert(group, sequence);
            finished.hard_states.extend(hard_state.map(|hard_state| (group, hard_state)));
        }
        let persisted = |(group, sequence)| (group, Input::Persisted { sequence });
        finished.inputs = highest.into_iter().map(persisted).collect();
        Ok(finished)
    }

    fn finish_state_work(&mut self) -> Result<Finished, StorageError> {
        self.threads.state_busy = false;
        let mut finished = Finished::default();
        match self.threads.state_work.pop_front().expect("the state thread is busy") {
            StateWork::Checkpoint(checkpoint) => {
                unless_swallowed(self.disk.state().sync())?;
                // One piece at a time, so that a crash can strike in between.
                match self.disk.state().reclaim() {
                    Err(StorageError::DamagedBody { group, id, .. }) => {
                        finished.inputs.push((group, Input::Damaged { id }))
                    }
                    reclaimed => unless_swallowed(reclaimed.map(drop))?,
                }
                finished.inputs.push((checkpoint.group, Input::Checkpointed { index: checkpoint.meta.index }));
            }
            StateWork::Install { group, sequence, .. } => {
                let of_it = |(write, _): &&mut (Write, bool)| write.group == group && write.sequence == sequence;
                self.threads.waiting.iter_mut().find(of_it).expect("it waits for its snapshot").1 = true;
            }
            StateWork::SnapshotIo(group, work) => {
                let done = self.threads.pieces.work(self.disk.state(), group, &work)?;
                finished.inputs.extend(done.map(|done| (group, Input::SnapshotIoDone(done))));
            }
            StateWork::Fetch(fetch) => {
                finished.inputs.push((fetch.group, answer_fetch_from(self.disk.state(), &fetch)?))
            }
        }
        Ok(finished)
    }

    /// The process dies; with `power`, the whole machine loses power. All waiting writes are lost, and the disk may
    /// lose any part of what was in progress.
    pub(crate) fn die(&mut self, random: &mut Random, power: bool) {
        self.disk.die(power, &mut |bound| random.below(bound));
        self.threads = Threads::default();
    }

    /// Recovers the state of each group when the node starts.
    pub(crate) fn start(&mut self, groups: u32) -> Result<BTreeMap<GroupId, Recovered>, StorageError> {
        self.disk.start(groups)
    }

    /// Another disk with the same content, if this kind can be copied. The process must be dead.
    pub(crate) fn copy(&self) -> Option<Self> {
        let mut copy = Self { disk: self.disk.copy()?, ..Self::new(self.faults.clone()) };
        copy.disk.clear_faults();
        Some(copy)
    }

    /// Ends every fault of the disk for good.
    pub(crate) fn heal(&mut self) {
        self.faults.sync_us = (100, 1_000);
        self.stalled_until_us = 0;
        self.free_space();
    }

    /// Whether nothing is in progress or waiting.
    #[cfg(test)]
    pub(crate) fn is_idle(&self) -> bool {
        self.threads.waiting.is_empty() && self.threads.round.is_none() && self.threads.state_work.is_empty()
    }
}

/// The result of a checkpoint's step, as the state thread hears it.
fn unless_swallowed(result: Result<(), StorageError>) -> Result<(), StorageError> {
    if bugs::has(Bug::CheckpointErrorSwallowed) { Ok(()) } else { result }
}

#[cfg(test)]
mod tests {
    use trine_raft::{Entry, Persist};

    use super::*;

    fn entry_write(sequence: u64, index: Index) -> Write {
        let entry = Entry { index, term: 1, log_ms: 0, elapsed_ms: 0, data: Bytes::new(), membership: None };
        let hard_state = Some(HardState { term: 1, vote: None });
        let raft = Persist { sequence, hard_state, entries: vec![entry], ..Persist::default() };
        Write { group: GroupId(0), sequence, raft: Some(raft), journal: Vec::new(), compact: None }
    }

    fn node_disk(segment_bytes: Option<u64>) -> (NodeDisk, Random) {
        let faults = DiskFaults { sync_us: (100, 200), segment_bytes, ..DiskFaults::none() };
        let mut disk = NodeDisk::new(faults);
        disk.start(1).unwrap();
        (disk, Random::new(1))
    }

    /// Both kinds of disk.
    const KINDS: [Option<u64>; 2] = [None, Some(4096)];

    #[test]
    fn what_comes_during_a_round_goes_into_the_next() {
        for kind in KINDS {
            let (mut disk, mut random) = node_disk(kind);
            disk.write(entry_write(1, 1));
            disk.write(entry_write(2, 2));
            let (thread, at_us) = disk.begin_log(&mut random, 1_000).unwrap().unwrap();
            assert!((1_100..=1_200).contains(&at_us));
            disk.write(entry_write(3, 3));
            assert_eq!(disk.begin_log(&mut random, 1_050).unwrap(), None);
            let finished = disk.finish(thread).unwrap();
            assert!(matches!(finished.inputs[..], [(GroupId(0), Input::Persisted { sequence: 2 })]), "{finished:?}");
            assert_eq!(finished.hard_states.len(), 2);
            assert!(disk.begin_log(&mut random, 1_300).unwrap().is_some());
        }
    }

    #[test]
    fn a_crash_keeps_what_a_finished_round_covered_and_nothing_that_waited() {
        for kind in KINDS {
            let mut kept = std::collections::BTreeSet::new();
            for seed in 0..50 {
                let (mut disk, _) = node_disk(kind);
                let mut random = Random::new(seed);
                disk.write(entry_write(1, 1));
                let (thread, at_us) = disk.begin_log(&mut random, 0).unwrap().unwrap();
                disk.finish(thread).unwrap();
                disk.write(entry_write(2, 2));
                disk.write(entry_write(3, 3));
                disk.begin_log(&mut random, at_us).unwrap();
                disk.write(entry_write(4, 4));
                disk.die(&mut random, true);
                assert!(disk.is_idle());
                kept.insert(disk.start(1).unwrap()[&GroupId(0)].entries.len());
            }
            assert!(kept.contains(&1) && kept.contains(&3) && kept.iter().all(|kept| *kept <= 3), "{kind:?}: {kept:?}");
        }
    }

    #[test]
    fn a_process_that_dies_alone_loses_nothing_that_it_had_handed_over() {
        let (mut disk, mut random) = node_disk(Some(4096));
        disk.write(entry_write(1, 1));
        disk.begin_log(&mut random, 0).unwrap();
        disk.die(&mut random, false);
        assert_eq!(disk.start(1).unwrap()[&GroupId(0)].entries.len(), 1);
    }

    #[test]
    fn a_disk_that_was_told_to_fail_does_until_it_is_fixed() {
        for kind in KINDS {
            for failing in [Failing::Write, Failing::Sync] {
                let (mut disk, mut random) = node_disk(kind);
                disk.fail(failing);
                disk.write(entry_write(1, 1));
                let round = disk.begin_log(&mut random, 0).and_then(|begun| disk.finish(begun.expect("it waits").0));
                assert!(matches!(round, Err(StorageError::Io { .. })), "{kind:?}, {failing:?}: {round:?}");
                disk.die(&mut random, true);
                disk.fix();
                assert!(!disk.is_failing() && disk.start(1).is_ok(), "{kind:?}, {failing:?}");
            }
        }
    }

    #[test]
    fn a_stalled_disk_answers_only_after_the_stall() {
        let (mut disk, mut random) = node_disk(None);
        disk.stall(5_000);
        disk.write(entry_write(1, 1));
        let (_, at_us) = disk.begin_log(&mut random, 1_000).unwrap().unwrap();
        assert!(at_us >= 5_100, "{at_us}");
    }
}

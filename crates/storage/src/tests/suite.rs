//! One test suite for every kind of storage, so that simulated and real disks behave the same.

use std::collections::BTreeMap;
use std::path::PathBuf;

use tempfile::TempDir;
use trine_primitives::ids::{GroupId, NodeId, ReplicaId};
use trine_primitives::random::Random;
use trine_primitives::record::{self, Change};
use trine_raft::{Entry, HardState, Persist, Piece, PieceWanted, Stage};
use trine_replica::body_key;
use trine_replica::effect::{SnapshotIo, SnapshotIoDone, Write};

use crate::simulated::{ByteDisk, Draw, SimDisk, SimulatedDisk};
use crate::testing::*;
use crate::*;

/// A node's storage that a test can crash and restart.
pub(super) trait Disk {
    fn log(&mut self) -> &mut dyn LogStore;
    fn state(&mut self) -> &mut dyn StateStore;
    /// Loses what no sync has covered (the state store may lose less), and restarts.
    fn restart(&mut self);
    /// A group's state recovered at the last start.
    fn recovered(&mut self, group: GroupId) -> Recovered;
    /// Loses some of what no sync has covered, if the disk can be made to, and restarts.
    fn crash(&mut self, _below: Draw<'_>) {
        self.restart();
    }
    /// The number of segments in the log.
    fn segments(&mut self) -> u64 {
        0
    }
}

impl Disk for SimDisk {
    fn log(&mut self) -> &mut dyn LogStore {
        self
    }
    fn state(&mut self) -> &mut dyn StateStore {
        SimulatedDisk::state(self)
    }
    fn restart(&mut self) {
        self.crash(0);
    }
    fn recovered(&mut self, group: GroupId) -> Recovered {
        self.recover(group).unwrap()
    }
}

/// The simulated disk with real bytes.
pub(super) struct BytesDisk {
    disk: ByteDisk,
    recovered: BTreeMap<GroupId, Recovered>,
}

impl BytesDisk {
    fn new() -> Self {
        Self::with_segments_of(4096)
    }

    pub(super) fn with_segments_of(segment_bytes: u64) -> Self {
        let mut disk = ByteDisk::new(segment_bytes);
        let recovered = disk.start(claim().groups).unwrap();
        Self { disk, recovered }
    }
}

impl Disk for BytesDisk {
    fn log(&mut self) -> &mut dyn LogStore {
        &mut self.disk
    }
    fn state(&mut self) -> &mut dyn StateStore {
        self.disk.state()
    }
    fn restart(&mut self) {
        self.disk.die(true, &mut |_| 0);
        self.recovered = self.disk.start(claim().groups).unwrap();
    }
    fn recovered(&mut self, group: GroupId) -> Recovered {
        self.recovered[&group].clone()
    }
    fn crash(&mut self, below: Draw<'_>) {
        self.disk.hand_over().unwrap();
        self.disk.die(true, below);
        self.recovered = self.disk.start(claim().groups).unwrap();
    }
    fn segments(&mut self) -> u64 {
        self.disk.segments()
    }
}

/// Storage in a directory of the operating system.
pub(super) struct RealDisk {
    directory: TempDir,
    opened: Option<Opened>,
    segment_bytes: u64,
}

impl RealDisk {
    fn new() -> Self {
        Self::with_segments_of(4096)
    }

    pub(super) fn with_segments_of(segment_bytes: u64) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mut disk = Self { directory, opened: None, segment_bytes };
        disk.restart();
        disk
    }

    fn path(&self) -> PathBuf {
        self.directory.path().join("node1")
    }

    fn opened(&mut self) -> &mut Opened {
        self.opened.as_mut().unwrap()
    }
}

fn claim() -> Claim {
    Claim { node: NodeId::numbered(1), cluster: Some(7), groups: 3, joins: false }
}

impl Disk for RealDisk {
    fn log(&mut self) -> &mut dyn LogStore {
        &mut self.opened().log
    }
    fn state(&mut self) -> &mut dyn StateStore {
        &mut self.opened().state
    }
    fn restart(&mut self) {
        self.opened = None;
        let log = LogOptions { segment_bytes: self.segment_bytes };
        let state = StateOptions { cache_bytes: 1024 * 1024, body_file_bytes: self.segment_bytes };
        let options = StorageOptions { log, state };
        // A test in another thread may be starting a process, which inherits all descriptors, including the lock's,
        // until it executes its program.
        let tries = (0..500).find_map(|_| match open(&self.path(), &claim(), options.clone()) {
            Err(StorageError::Refused { .. }) => {
                std::thread::sleep(std::time::Duration::from_millis(10));
                None
            }
            opened => Some(opened),
        });
        self.opened = Some(tries.expect("the lock is free within five seconds").unwrap());
    }
    fn recovered(&mut self, group: GroupId) -> Recovered {
        self.opened().recovered[&group].clone()
    }
    fn segments(&mut self) -> u64 {
        self.opened().log.segments()
    }
}

/// Records under the keys of bodies.
const BODY_1: &str = "b\0\0\0\0\0\0\0\u{1}";
const BODY_2: &str = "b\0\0\0\0\0\0\0\u{2}";
const BODY_3: &str = "b\0\0\0\0\0\0\0\u{3}";

/// Appends, syncs and does the idle work.
fn round(disk: &mut dyn Disk, writes: &[Write]) {
    for write in writes {
        disk.log().append(write).unwrap();
    }
    disk.log().sync().unwrap();
    disk.log().idle(0).unwrap();
}

/// A group's state after a restart.
fn after_restart(disk: &mut dyn Disk, group: GroupId) -> Recovered {
    disk.restart();
    disk.recovered(group)
}

fn checkpointed(disk: &mut dyn Disk, checkpoint: &Checkpoint) {
    disk.state().checkpoint(checkpoint).unwrap();
    disk.state().sync().unwrap();
}

fn state_of(pairs: &[(&str, &str)]) -> Records {
    pairs.iter().map(|(key, value)| (key.as_bytes().to_vec(), Bytes::copy_from_slice(value.as_bytes()))).collect()
}

fn range(from: u64, through: u64, term: u64) -> Vec<Entry> {
    (from..=through).map(|index| entry(index, term)).collect()
}

fn new_disk_is_empty(disk: &mut dyn Disk) {
    assert_eq!(disk.recovered(G), Recovered::default());
    assert_eq!(after_restart(disk, G), Recovered::default());
}

fn synced_writes_are_recovered_in_order(disk: &mut dyn Disk) {
    round(disk, &[vote(G, 2, 3), entries(G, 1, 3, 1), entries(G, 4, 4, 2)]);
    round(disk, &[entries(G, 5, 9, 2), vote(G, 5, 0)]);
    let recovered = after_restart(disk, G);
    assert_eq!(recovered.hard_state, HardState { term: 5, vote: None });
    assert_eq!(recovered.entries, [range(1, 3, 1), range(4, 9, 2)].concat());
    assert_eq!(after_restart(disk, G), recovered);
    round(disk, &[entries(G, 10, 10, 5)]);
    assert_eq!(after_restart(disk, G).entries.len(), 10);
}

fn unsynced_writes_are_lost(disk: &mut dyn Disk) {
    round(disk, &[entries(G, 1, 3, 1)]);
    disk.log().append(&entries(G, 4, 4, 1)).unwrap();
    disk.log().append(&vote(G, 9, 1)).unwrap();
    let recovered = after_restart(disk, G);
    assert_eq!((recovered.entries, recovered.hard_state.term), (range(1, 3, 1), 0));
}

fn writes_are_atomic(disk: &mut dyn Disk) {
    round(disk, &[entries(G, 1, 5, 1)]);
    checkpointed(disk, &checkpoint(G, 2, 1, &[]));
    let mut write = replacing(G, 4, 6, 3);
    write.raft.as_mut().unwrap().hard_state =
        Some(HardState { term: 3, vote: Some(ReplicaId::founder(NodeId::numbered(2))) });
    write.journal = vec![written("k", 1, 1)];
    write.compact = Some(meta(2, 1));
    disk.log().append(&write).unwrap();
    let without = after_restart(disk, G);
    assert_eq!((without.entries, without.journal, without.base.index), (range(1, 5, 1), vec![], 0));
    round(disk, &[write]);
    let with = after_restart(disk, G);
    assert_eq!(with.hard_state, HardState { term: 3, vote: Some(ReplicaId::founder(NodeId::numbered(2))) });
    assert_eq!(with.entries, [range(3, 3, 1), range(4, 6, 3)].concat());
    assert_eq!((with.journal, with.base), (vec![written("k", 1, 1)], meta(2, 1)));
}

fn conflicting_suffix_is_replaced(disk: &mut dyn Disk) {
    round(disk, &[entries(G, 1, 9, 1)]);
    round(disk, &[replacing(G, 4, 5, 2), replacing(G, 5, 5, 3)]);
    assert_eq!(after_restart(disk, G).entries, [range(1, 3, 1), range(4, 4, 2), range(5, 5, 3)].concat());
    round(disk, &[raft(G, Persist { truncate_from: Some(1), ..Persist::default() })]);
    assert_eq!(after_restart(disk, G).entries, []);
}

fn compacted_log_begins_at_its_base(disk: &mut dyn Disk) {
    round(disk, &[entries(G, 1, 300, 1)]);
    checkpointed(disk, &checkpoint(G, 290, 1, &[]));
    round(disk, &[compaction(G, 100, 1)]);
    round(disk, &[compaction(G, 290, 1), compaction(G, 200, 1), entries(G, 301, 302, 2)]);
    let recovered = after_restart(disk, G);
    assert_eq!(recovered.base, meta(290, 1));
    assert_eq!(recovered.entries, [range(291, 300, 1), range(301, 302, 2)].concat());
}

fn journal_recovers_only_live_records(disk: &mut dyn Disk) {
    let first = vec![written("b", 1, 1), written("a", 1, 5), written("b", 1, 2), written("c", 2, 0)];
    round(disk, &[journal(G, first), journal(G, vec![written("b", 1, 1), ended("c", 1, 9), ended("a", 1, 5)])]);
    let recovered = after_restart(disk, G);
    assert_eq!(recovered.journal, [written("b", 1, 2), written("c", 2, 0)]);
    round(disk, &[journal(G, vec![ended("b", 9, 0), written("a", 3, 0), ended("never", 1, 1)])]);
    assert_eq!(after_restart(disk, G).journal, [written("c", 2, 0), written("a", 3, 0)]);
}

fn groups_do_not_touch_each_other(disk: &mut dyn Disk) {
    let one = GroupId(0);
    let two = GroupId(2);
    round(
        disk,
        &[entries(one, 1, 5, 1), entries(two, 1, 2, 7), vote(two, 7, 1), journal(one, vec![written("k", 1, 1)])],
    );
    checkpointed(disk, &checkpoint(one, 4, 1, &[("q1", Some("one"))]));
    checkpointed(disk, &checkpoint(two, 1, 7, &[("q1", Some("two"))]));
    round(disk, &[compaction(one, 4, 1), replacing(two, 2, 2, 8), journal(two, vec![ended("k", 9, 9)])]);
    disk.restart();
    let first = disk.recovered(one);
    let second = disk.recovered(two);
    assert_eq!((first.entries, first.hard_state.term, first.journal.len()), (range(5, 5, 1), 0, 1));
    assert_eq!((second.entries, second.hard_state.term), ([range(1, 1, 7), range(2, 2, 8)].concat(), 7));
    assert_eq!((first.state, second.state), (state_of(&[("q1", "one")]), state_of(&[("q1", "two")])));
    assert_eq!(disk.recovered(G), Recovered::default());
}

fn checkpoint_is_recovered_with_its_index(disk: &mut dyn Disk) {
    round(disk, &[entries(G, 1, 9, 1)]);
    checkpointed(disk, &checkpoint(G, 3, 1, &[("q2", Some("x")), ("q1", Some("y")), ("l1", Some(""))]));
    checkpointed(disk, &checkpoint(G, 5, 1, &[("q2", Some("z")), ("q1", None), ("q1", None), ("q3", Some("w"))]));
    let recovered = after_restart(disk, G);
    assert_eq!(recovered.applied, meta(5, 1));
    assert_eq!(recovered.state, state_of(&[("l1", ""), ("q2", "z"), ("q3", "w")]));
    assert_eq!(disk.state().read(G, b"q2").unwrap().as_deref(), Some(&b"z"[..]));
    assert_eq!(disk.state().read(G, b"q1").unwrap(), None);
    assert_eq!(disk.state().read(GroupId(0), b"q2").unwrap(), None);
}

fn last_change_of_a_key_counts(disk: &mut dyn Disk) {
    round(disk, &[entries(G, 1, 9, 1)]);
    let large = "x".repeat(200_000);
    let changes = [("q1", Some(large.as_str())), ("q1", Some("small")), ("q2", Some("y")), ("q2", None)];
    checkpointed(disk, &checkpoint(G, 3, 1, &changes));
    assert_eq!(after_restart(disk, G).state, state_of(&[("q1", "small")]));
}

fn bodies_are_read_but_not_loaded(disk: &mut dyn Disk) {
    round(disk, &[entries(G, 1, 9, 1)]);
    checkpointed(
        disk,
        &checkpoint(G, 3, 1, &[("a", Some("m")), (BODY_1, Some("body")), (BODY_2, Some("")), ("c1", Some("k"))]),
    );
    assert_eq!(after_restart(disk, G).state, state_of(&[("a", "m"), ("c1", "k")]));
    assert_eq!(disk.state().read(G, BODY_1.as_bytes()).unwrap().as_deref(), Some(&b"body"[..]));
    assert_eq!(disk.state().read(G, BODY_2.as_bytes()).unwrap().as_deref(), Some(&b""[..]));
    assert_eq!(disk.state().read(GroupId(2), BODY_1.as_bytes()).unwrap(), None);
}

fn values_of_any_size_come_back_and_leave_nothing_behind(disk: &mut dyn Disk) {
    round(disk, &[entries(G, 1, 9, 1)]);
    let sizes = [0, 65_535, 65_536, 1_048_576, 70_000, 3, 200_000];
    for (index, size) in (1..).zip(sizes) {
        let value = char::from(b'a' + u8::try_from(index).unwrap()).to_string().repeat(size);
        checkpointed(disk, &checkpoint(G, index, 1, &[("q", Some(&value))]));
        assert_eq!(disk.state().read(G, b"q").unwrap().unwrap(), value.as_bytes(), "{size} bytes");
        assert_eq!(after_restart(disk, G).state, state_of(&[("q", &value)]), "{size} bytes");
    }
    checkpointed(disk, &checkpoint(G, 8, 1, &[("q", None)]));
    assert_eq!(after_restart(disk, G).state, []);
}

fn large_checkpoint_is_recovered(disk: &mut dyn Disk) {
    round(disk, &[entries(G, 1, 9, 1)]);
    let pairs: Vec<_> = (0..5000).map(|number| (format!("q{number:05}"), format!("value {number}"))).collect();
    let changes: Vec<_> = pairs.iter().map(|(key, value)| (key.as_str(), Some(value.as_str()))).collect();
    checkpointed(disk, &checkpoint(G, 3, 1, &changes));
    let recovered = after_restart(disk, G);
    assert_eq!((recovered.applied, recovered.state.len()), (meta(3, 1), 5000));
    assert_eq!(recovered.state[4321].1, pairs[4321].1.as_bytes());
    let removals: Vec<_> = pairs.iter().map(|(key, _)| (key.as_str(), None)).collect();
    checkpointed(disk, &checkpoint(G, 4, 1, &removals));
    assert_eq!(after_restart(disk, G).state, []);
}

fn snapshot_replaces_log_and_state(disk: &mut dyn Disk) {
    round(disk, &[vote(G, 1, 1), entries(G, 1, 9, 1)]);
    checkpointed(disk, &checkpoint(G, 5, 1, &[("q1", Some("old")), (BODY_1, Some("old body"))]));
    let snapshot = snapshot(20, 3, &[(BODY_2, "body"), ("q2", "new")]);
    disk.state().install(G, &snapshot).unwrap();
    let mut write = restored(G, &snapshot);
    write.raft.as_mut().unwrap().hard_state = Some(HardState { term: 3, vote: None });
    round(disk, &[write, entries(G, 21, 22, 3)]);
    let recovered = after_restart(disk, G);
    assert_eq!((&recovered.base, &recovered.applied), (&meta(20, 3), &meta(20, 3)));
    assert_eq!((recovered.entries, recovered.state), (range(21, 22, 3), state_of(&[("q2", "new")])));
    assert_eq!(disk.state().read(G, BODY_1.as_bytes()).unwrap(), None);
    assert_eq!(disk.state().read(G, BODY_2.as_bytes()).unwrap().as_deref(), Some(&b"body"[..]));
    checkpointed(disk, &checkpoint(G, 21, 3, &[("q3", Some("later"))]));
    assert_eq!(after_restart(disk, G).state, state_of(&[("q2", "new"), ("q3", "later")]));
}

/// All records of a group, with its bodies, in key order.
fn whole_state(disk: &mut dyn Disk, group: GroupId) -> Records {
    let mut records = Records::new();
    for bodies in [false, true] {
        let mut after: Option<Vec<u8>> = None;
        loop {
            let part = disk.state().part(group, Part { staged: false, bodies }, after.as_deref(), 64 * 1024).unwrap();
            let Some((last, _)) = part.last() else { break };
            after = Some(last.clone());
            records.extend(part);
        }
    }
    records.sort();
    records
}

fn snapshot_has_the_whole_state_of_its_group(disk: &mut dyn Disk) {
    let (from, to) = (GroupId(0), GroupId(2));
    round(disk, &[entries(from, 1, 9, 1)]);
    let large = "x".repeat(100_000);
    let large = large.as_str();
    let first =
        [("a", Some("m")), (BODY_1, Some("body")), (BODY_2, Some("gone")), ("c1", Some("k")), ("q1", Some("v"))];
    checkpointed(disk, &checkpoint(from, 3, 1, &first));
    checkpointed(disk, &checkpoint(G, 3, 1, &[("q1", Some("another group's"))]));
    // The last checkpoint is in it before it is synced.
    let last = [(BODY_2, None), (BODY_3, Some(large)), ("q1", Some("w")), ("q2", Some(large))];
    let last = Checkpoint { whole: true, ..checkpoint(from, 5, 1, &last) };
    disk.state().checkpoint(&last).unwrap();
    let whole = [("a", "m"), (BODY_1, "body"), (BODY_3, large), ("c1", "k"), ("q1", "w"), ("q2", large)];
    let mut unreported = Some(last);
    let report_once =
        |_: &mut dyn Disk, sender: &mut Pieces| unreported.take().iter().for_each(|it| sender.checkpointed(it));
    assert_eq!(send_in_pieces(disk, from, to, report_once).meta, meta(5, 1));
    assert!(whole_state(disk, to) == state_of(&whole), "another state arrived");
}

/// Sends a group's state to another group of the same disk. `between` runs between two pieces.
fn send_in_pieces(
    disk: &mut dyn Disk,
    from: GroupId,
    to: GroupId,
    mut between: impl FnMut(&mut dyn Disk, &mut Pieces),
) -> Snapshot {
    let mut sender = Pieces::default();
    let mut receiver = Pieces::default();
    let mut ticket = 0;
    between(disk, &mut sender);
    let snapshot = loop {
        let wanted = PieceWanted { number: 1, first: ticket == 0, bytes_max: 500 };
        let read = sender.work(disk.state(), from, &SnapshotIo::Read(wanted)).unwrap();
        let Some(SnapshotIoDone::Read { piece: Some(Piece { data, end }), .. }) = read else { panic!("{read:?}") };
        // The network cuts them anywhere.
        let cut = data.len() / 3;
        for (data, last) in [(data.slice(..cut), false), (data.slice(cut..), end.is_some())] {
            let stage = Stage { ticket, first: ticket == 0, data, last };
            let staged = receiver.work(disk.state(), to, &SnapshotIo::Stage(stage)).unwrap();
            assert_eq!(staged, Some(SnapshotIoDone::Staged { ticket, readable: true }));
            ticket += 1;
        }
        match end {
            Some(meta) => break Snapshot { meta, data: Bytes::new(), staged: true },
            None => between(disk, &mut sender),
        }
    };
    disk.state().install(to, &snapshot).unwrap();
    snapshot
}

fn a_state_is_sent_in_pieces_while_it_changes(disk: &mut dyn Disk) {
    let (from, to) = (GroupId(0), GroupId(2));
    let mut random = Random::new(7);
    let mut index = 0;
    let mut pieces = 0;
    let installed = send_in_pieces(disk, from, to, |disk, sender| {
        pieces += 1;
        let count = if index == 0 { 300 } else { random.below(12) };
        let mut changes = BTreeMap::new();
        for _ in 0..count {
            let number = random.below(200);
            let key = match random.below(3) {
                0 => body_key(number),
                1 => [b"a".as_slice(), &number.to_be_bytes()].concat(),
                _ => [b"q".as_slice(), &number.to_be_bytes()].concat(),
            };
            let value = (random.below(4) > 0).then(|| vec![b'v'; random.below(90) as usize]);
            changes.insert(key, value);
        }
        index += 1;
        let changes = changes.into_iter().map(|(key, value)| Change { key, value }).collect();
        let checkpoint = Checkpoint { changes, whole: true, ..checkpoint(from, index, 1, &[]) };
        disk.state().checkpoint(&checkpoint).unwrap();
        sender.checkpointed(&checkpoint);
        disk.state().reclaim().unwrap();
    });
    assert!(pieces > 20, "only {pieces} pieces");
    let [sent, received] = [from, to].map(|group| whole_state(disk, group));
    assert_eq!(installed.meta, meta(index, 1));
    assert!(sent == received, "another state arrived");
    // The earlier snapshot is gone, with all of its bodies.
    while disk.state().reclaim().unwrap() {}
    round(disk, &[restored(to, &installed)]);
    disk.restart();
    assert!(whole_state(disk, to) == sent, "a restart changed it");
}

fn staged_pieces_count_for_nothing_until_they_are_installed(disk: &mut dyn Disk) {
    round(disk, &[entries(G, 1, 9, 1)]);
    checkpointed(disk, &checkpoint(G, 5, 1, &[(BODY_1, Some("old body")), ("q", Some("old"))]));
    let stage = |disk: &mut dyn Disk, first, key: &str| {
        disk.state().stage(G, first, &checkpoint(G, 0, 0, &[(key, Some("new"))]).changes).unwrap();
    };
    stage(disk, true, BODY_2);
    stage(disk, false, "q1");
    let recovered = after_restart(disk, G);
    assert_eq!((recovered.applied, recovered.state), (meta(5, 1), state_of(&[("q", "old")])));
    let staged = Snapshot { meta: meta(9, 1), data: Bytes::new(), staged: true };
    stage(disk, true, BODY_2);
    stage(disk, false, "q1");
    stage(disk, true, BODY_3);
    disk.state().install(G, &staged).unwrap();
    assert_eq!(whole_state(disk, G), state_of(&[(BODY_3, "new")]));
}

fn slabs_are_loaded_in_key_order_and_blobs_are_not_loaded(disk: &mut dyn Disk) {
    let blob_key = body_key(record::blob_id(3));
    let runs = [0, 63, 64, 900].map(record::slab_key);
    let keys = [&[b"a1".to_vec(), b"a2".to_vec()][..], &runs, &[b"c1".to_vec(), b"q1".to_vec()]].concat();
    let loaded: Records = (0..).zip(keys).map(|(number, key)| (key, vec![number; 300].into())).collect();
    let mut written = checkpoint(G, 5, 1, &[(BODY_1, Some("body"))]);
    written.changes.push(Change { key: blob_key.clone(), value: Some(vec![7; 10_000]) });
    written.changes.extend(loaded.iter().map(|(key, value)| Change { key: key.clone(), value: Some(value.to_vec()) }));
    round(disk, &[entries(G, 1, 9, 1)]);
    checkpointed(disk, &written);
    assert_eq!(after_restart(disk, G).state, loaded);
    assert!(disk.state().body_bytes().live <= 4, "only the message counts for the queues");

    let other = GroupId(2);
    disk.state().stage(other, true, &written.changes).unwrap();
    let mut staged = Records::new();
    loop {
        let load = SnapshotIo::Load { after: staged.last().map(|(key, _)| key.clone()), bytes_max: 500 };
        let done = Pieces::default().work(disk.state(), other, &load).unwrap();
        let Some(SnapshotIoDone::Loaded { records }) = done else { panic!("{done:?}") };
        if records.is_empty() {
            break;
        }
        assert!(records.len() <= 2);
        staged.extend(records);
    }
    assert_eq!(staged, loaded);

    let whole = Checkpoint { whole: true, ..checkpoint(G, 5, 1, &[]) };
    send_in_pieces(disk, G, other, |_, sender| sender.checkpointed(&whole));
    assert_eq!(after_restart(disk, other).state, loaded);
    assert_eq!(disk.state().read(other, &blob_key).unwrap(), Some(vec![7; 10_000].into()));
}

fn snapshot_keeps_only_a_matching_suffix(disk: &mut dyn Disk) {
    for (group, term, left) in [(GroupId(0), 2, range(7, 9, 2)), (GroupId(2), 3, vec![])] {
        round(disk, &[entries(group, 1, 9, 2)]);
        let snapshot = snapshot(6, term, &[("q", "v")]);
        disk.state().install(group, &snapshot).unwrap();
        round(disk, &[restored(group, &snapshot)]);
        let recovered = after_restart(disk, group);
        assert_eq!((recovered.base, recovered.entries), (meta(6, term), left));
    }
}

fn snapshot_and_later_entries_are_one_write(disk: &mut dyn Disk) {
    round(disk, &[entries(G, 1, 9, 2)]);
    let snapshot = snapshot(6, 3, &[]);
    disk.state().install(G, &snapshot).unwrap();
    let mut write = entries(G, 5, 8, 3);
    write.raft.as_mut().unwrap().snapshot = Some(snapshot);
    round(disk, &[write]);
    assert_eq!(after_restart(disk, G).entries, range(7, 8, 3));
}

fn crash_between_install_and_write_is_finished(disk: &mut dyn Disk) {
    round(disk, &[vote(G, 2, 1), entries(G, 1, 9, 2), journal(G, vec![written("k", 1, 1)])]);
    disk.state().install(G, &snapshot(7, 4, &[("q", "v")])).unwrap();
    for _ in 0..2 {
        let recovered = after_restart(disk, G);
        assert_eq!((&recovered.base, &recovered.applied), (&meta(7, 4), &meta(7, 4)));
        assert_eq!((recovered.entries, recovered.state), (vec![], state_of(&[("q", "v")])));
        assert_eq!(recovered.hard_state, HardState { term: 4, vote: None });
        assert_eq!(recovered.journal, [written("k", 1, 1)]);
    }
    round(disk, &[entries(G, 8, 8, 4)]);
    assert_eq!(after_restart(disk, G).entries, range(8, 8, 4));
}

fn an_older_snapshot_is_an_error(disk: &mut dyn Disk) {
    round(disk, &[entries(G, 1, 9, 1)]);
    checkpointed(disk, &checkpoint(G, 5, 1, &[("q", Some("v"))]));
    assert!(disk.state().install(G, &snapshot(4, 1, &[])).is_err());
}

fn an_older_checkpoint_is_an_error(disk: &mut dyn Disk) {
    round(disk, &[entries(G, 1, 9, 1)]);
    checkpointed(disk, &checkpoint(G, 5, 1, &[("q", Some("v"))]));
    checkpointed(disk, &checkpoint(G, 5, 1, &[("q", Some("w"))]));
    assert!(disk.state().checkpoint(&checkpoint(G, 4, 1, &[("q", Some("x"))])).is_err());
    assert_eq!(after_restart(disk, G).state, state_of(&[("q", "w")]));
}

fn unreadable_snapshot_changes_nothing(disk: &mut dyn Disk) {
    round(disk, &[entries(G, 1, 9, 1)]);
    checkpointed(disk, &checkpoint(G, 5, 1, &[("q", Some("v"))]));
    let mut broken = snapshot(7, 1, &[("q", "w")]);
    broken.data = broken.data.slice(..broken.data.len() - 1);
    assert!(disk.state().install(G, &broken).is_err());
    let recovered = after_restart(disk, G);
    assert_eq!((recovered.applied, recovered.state), (meta(5, 1), state_of(&[("q", "v")])));
}

fn write_that_leaves_a_gap_is_refused(disk: &mut dyn Disk) {
    round(disk, &[entries(G, 1, 3, 2)]);
    assert!(disk.log().append(&entries(G, 5, 5, 2)).is_err());
    assert_eq!(after_restart(disk, G).entries, range(1, 3, 2));
    assert!(disk.log().append(&entries(G, 4, 4, 1)).is_err());
    assert_eq!(after_restart(disk, G).entries, range(1, 3, 2));
}

macro_rules! conformance {
    ($($case:ident)*) => {
        mod simulated {
            $(#[test] fn $case() { super::$case(&mut crate::simulated::SimDisk::new()); })*
        }
        mod bytes {
            $(#[test] fn $case() { super::$case(&mut super::BytesDisk::new()); })*
        }
        mod real {
            $(#[test] fn $case() { super::$case(&mut super::RealDisk::new()); })*
        }
    };
}

conformance! {
    new_disk_is_empty
    synced_writes_are_recovered_in_order
    unsynced_writes_are_lost
    writes_are_atomic
    conflicting_suffix_is_replaced
    compacted_log_begins_at_its_base
    journal_recovers_only_live_records
    groups_do_not_touch_each_other
    checkpoint_is_recovered_with_its_index
    last_change_of_a_key_counts
    bodies_are_read_but_not_loaded
    values_of_any_size_come_back_and_leave_nothing_behind
    large_checkpoint_is_recovered
    snapshot_replaces_log_and_state
    snapshot_has_the_whole_state_of_its_group
    a_state_is_sent_in_pieces_while_it_changes
    staged_pieces_count_for_nothing_until_they_are_installed
    slabs_are_loaded_in_key_order_and_blobs_are_not_loaded
    snapshot_keeps_only_a_matching_suffix
    snapshot_and_later_entries_are_one_write
    crash_between_install_and_write_is_finished
    an_older_snapshot_is_an_error
    an_older_checkpoint_is_an_error
    unreadable_snapshot_changes_nothing
    write_that_leaves_a_gap_is_refused
}

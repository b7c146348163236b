//! The body layer on the simulator's disks, which lose files' unsynced data and keep a prefix of the records.

use std::cell::Cell;
use std::path::Path;

use trine_primitives::testing::short_or_full;
use trine_replica::body_key;

use super::*;
use crate::simulated::files::SimFiles;
use crate::simulated::state::SimState;
use crate::testing::{Random, meta};

const G: GroupId = GroupId(1);
const FILE_BYTES: u64 = 4096;

type Layer = Bodies<SimState, SimFiles>;

fn open(records: SimState, files: &SimFiles) -> Layer {
    Bodies::open(records, files.clone(), 3, FILE_BYTES).unwrap()
}

fn fresh() -> (Layer, SimFiles) {
    let files = SimFiles::new(Path::new("bodies"));
    (open(SimState::default(), &files), files)
}

/// A body that depends on the message and on how often it was replaced.
fn body(group: GroupId, id: Index, version: u64) -> Vec<u8> {
    let length = 20 + usize::try_from(id * 37 % 400).unwrap();
    format!("{group} {id} {version} ").into_bytes().into_iter().cycle().take(length).collect()
}

fn put(id: Index, version: u64) -> Change {
    Change { key: body_key(id), value: Some(body(G, id, version)) }
}

fn gone(id: Index) -> Change {
    Change { key: body_key(id), value: None }
}

fn at(index: Index, changes: Vec<Change>) -> Checkpoint {
    Checkpoint { group: G, meta: meta(index, 1), changes, whole: false }
}

fn write(layer: &mut Layer, index: Index, changes: Vec<Change>) {
    layer.checkpoint(&at(index, changes)).unwrap();
}

fn durable(layer: &mut Layer, index: Index, changes: Vec<Change>) {
    write(layer, index, changes);
    layer.sync().unwrap();
}

fn names(files: &SimFiles) -> Vec<String> {
    files.names().unwrap()
}

#[test]
fn body_can_be_read_until_it_is_removed() {
    let (mut layer, files) = fresh();
    durable(&mut layer, 5, vec![put(1, 0), put(2, 0), put(200, 0)]);
    durable(&mut layer, 6, vec![gone(2), put(3, 0), gone(77)]);
    let mut layer = open(layer.records().clone(), &files);
    for (id, expected) in [(1, true), (2, false), (3, true), (77, false), (200, true)] {
        let found = layer.read(G, &body_key(id)).unwrap();
        assert_eq!(found, expected.then(|| Bytes::from(body(G, id, 0))), "message {id}");
    }
    assert!(layer.read(G, b"b").is_err(), "no key of a body");
    let longer = Change { key: b"b000000001".to_vec(), value: None };
    assert!(layer.checkpoint(&at(7, vec![longer])).is_err());
}

#[test]
fn file_is_removed_once_it_durably_has_no_live_body() {
    let (mut layer, files) = fresh();
    durable(&mut layer, 100, (1..=60).map(|id| put(id, 0)).collect());
    let full = names(&files);
    assert!(full.len() > 3, "{full:?}");
    write(&mut layer, 160, (1..=60).map(gone).collect());
    assert_eq!(names(&files), full, "the removal could still be lost");
    layer.sync().unwrap();
    assert_eq!((names(&files), layer.body_bytes().disk), (Vec::<String>::new(), 0));
    durable(&mut layer, 161, vec![put(161, 0)]);
    assert_eq!(names(&files).len(), 1, "and it goes on with the next");
}

#[test]
fn discarded_snapshot_frees_its_files_without_a_checkpoint() {
    let (mut layer, files) = fresh();
    layer.stage(G, true, &(1..=60).map(|id| put(id, 0)).collect::<Vec<_>>()).unwrap();
    assert!(names(&files).len() > 3);
    layer.stage(G, true, &[]).unwrap();
    assert_eq!((names(&files), layer.body_bytes().disk), (Vec::<String>::new(), 0));
}

#[test]
fn one_unacknowledged_message_does_not_keep_many_files() {
    let (mut layer, files) = fresh();
    for round in 0..40 {
        let first = round * 100 + 1;
        let index = first + 99;
        durable(&mut layer, index, (first..=index).map(|id| put(id, 0)).collect());
        // Of each hundred messages, the first stays.
        durable(&mut layer, index, (first + 1..=index).map(gone).collect());
        while layer.reclaim().unwrap() {}
    }
    let live: usize = (0..40).map(|round| body(G, round * 100 + 1, 0).len()).sum();
    let most = 2 * live as u64 + FILES_SPARE * FILE_BYTES;
    assert!(layer.body_bytes().disk <= most, "{} bytes for {live}", layer.body_bytes().disk);
    let layer = open(layer.records().clone(), &files);
    for round in 0..40 {
        let id = round * 100 + 1;
        assert_eq!(layer.read(G, &body_key(id)).unwrap().unwrap(), body(G, id, 0), "message {id}");
    }
}

#[test]
fn snapshot_replaces_every_body() {
    let (mut layer, files) = fresh();
    durable(&mut layer, 50, (1..=40).map(|id| put(id, 0)).collect());
    let keys: Vec<_> = (30..=60).map(|id| (body_key(id), body(G, id, 1))).collect();
    let records = keys.iter().map(|(key, value)| (key.as_slice(), value.as_slice()));
    let data = record::encode_records(records.chain([(&b"q1"[..], &b"v"[..])]));
    layer.install(G, &Snapshot { meta: meta(70, 2), data, staged: false }).unwrap();
    layer.sync().unwrap();
    let mut layer = open(layer.records().clone(), &files);
    for id in 1..=60 {
        let expected = (id >= 30).then(|| Bytes::from(body(G, id, 1)));
        assert_eq!(layer.read(G, &body_key(id)).unwrap(), expected, "message {id}");
    }
    assert_eq!(
        layer.part(G, Part { staged: false, bodies: false }, None, usize::MAX).unwrap().len(),
        1,
        "bodies are not loaded"
    );
    durable(&mut layer, 71, (30..=60).map(gone).collect());
    assert_eq!(layer.body_bytes().disk, 0);
}

#[test]
fn a_state_is_read_in_parts_while_its_bodies_move() {
    let (mut layer, _) = fresh();
    let others = ["a", "q"].map(|key| Change { key: key.into(), value: Some(b"v".to_vec()) });
    durable(&mut layer, 15_000, (1..=15_000).map(|id| put(id, 0)).chain(others).collect());
    // Two of three files are dead now, so that the live bodies are carried.
    durable(&mut layer, 15_001, (1..=15_000).filter(|id| id % 3 > 0).map(gone).collect());
    let (mut read, mut parts) = (Records::new(), 0);
    loop {
        let after = read.last().map(|(key, _)| key.as_slice());
        let part = layer.part(G, Part { staged: false, bodies: true }, after, 1024 * 1024).unwrap();
        if part.is_empty() {
            break;
        }
        read.extend(part);
        parts += 1;
        let before = layer.body_bytes().disk;
        while layer.reclaim().unwrap() {}
        assert!(parts != 1 || layer.body_bytes().disk < before, "nothing was carried");
    }
    assert!(parts > 3, "{parts} parts");
    let bodies = (1..=5_000).map(|id| (body_key(3 * id), Bytes::from(body(G, 3 * id, 0))));
    assert!(read.into_iter().eq(bodies));
}

#[test]
fn damaged_or_missing_body_is_an_error() {
    let (mut layer, files) = fresh();
    durable(&mut layer, 9, vec![put(1, 0), put(2, 0)]);
    let name = names(&files).remove(0);
    files.flip(&name, 40, 3);
    let error = layer.read(G, &body_key(1)).unwrap_err();
    assert!(error.to_string().contains("the body of message 1 of g1 is damaged"), "{error}");
    assert_eq!(layer.read(G, &body_key(2)).unwrap().unwrap(), body(G, 2, 0), "its neighbour is not");
    files.remove(&name).unwrap();
    let error = Bodies::open(layer.records().clone(), files.clone(), 3, FILE_BYTES).unwrap_err();
    assert!(matches!(error, StorageError::Corrupt { .. }), "{error}");
}

fn damage(layer: &Layer, files: &SimFiles, id: Index) -> String {
    let (name, offset, _) = layer.place_of(G, id).unwrap();
    // The highest bit of the length.
    files.flip(&name, offset + 4, 7);
    name
}

#[test]
fn carrying_leaves_only_damaged_bodies_behind_and_a_repair_frees_their_file() {
    for (damaged, is_live) in [(2, false), (3, true)] {
        let (mut layer, files) = fresh();
        durable(&mut layer, 1_000, (1..=1_000).map(|id| put(id, 0)).collect());
        let name = damage(&layer, &files, damaged);
        let stays = |id: &Index| [1, 3, 4].contains(id) || (*id > 30 && id.is_multiple_of(4));
        durable(&mut layer, 1_001, (1..=1_000).filter(|id| !stays(id)).map(gone).collect());
        let mut reported = Vec::new();
        loop {
            match layer.reclaim() {
                Err(StorageError::DamagedBody { id, .. }) => reported.push(id),
                Ok(false) => break,
                reclaimed => assert!(reclaimed.unwrap()),
            }
        }
        assert_eq!(reported, Vec::from_iter(is_live.then_some(damaged)));
        assert_eq!(names(&files).contains(&name), is_live);
        durable(&mut layer, 1_001, vec![put(3, 0)]);
        assert!(!names(&files).contains(&name));
        assert!((1..=1_000).filter(stays).all(|id| layer.read(G, &body_key(id)).unwrap().unwrap() == body(G, id, 0)));
    }
}

#[test]
fn a_snapshot_waits_at_a_damaged_body_and_goes_on_after_its_repair() {
    use trine_replica::effect::{SnapshotIo, SnapshotIoDone};
    let (mut layer, files) = fresh();
    let mut pieces = crate::Pieces::default();
    let mut sent = Vec::new();
    for (first, changes) in [(true, vec![put(1, 0), put(2, 0), put(3, 0)]), (false, vec![put(2, 0)])] {
        let checkpoint = Checkpoint { whole: true, ..at(9, changes) };
        layer.checkpoint(&checkpoint).unwrap();
        pieces.checkpointed(&checkpoint);
        if first {
            damage(&layer, &files, 2);
        }
        let read = SnapshotIo::Read(trine_raft::PieceWanted { number: 1, first, bytes_max: 100_000 });
        match pieces.work(&mut layer, G, &read).unwrap().unwrap() {
            SnapshotIoDone::ReadUpToDamage { piece, id: 2, .. } if first => sent.extend(piece.data),
            SnapshotIoDone::Read { piece: Some(piece), .. } if piece.end.is_some() => sent.extend(piece.data),
            other => panic!("{other:?}"),
        }
    }
    let mut rest = sent.as_slice();
    let received: Vec<Change> = std::iter::from_fn(|| record::take_change(&mut rest).unwrap()).collect();
    assert_eq!(received, [put(1, 0), put(2, 0), put(3, 0)]);
}

/// The state at an index: bodies by id.
type State = BTreeMap<Index, Vec<u8>>;

#[test]
fn state_has_all_its_bodies_after_any_power_cut() {
    let mut carried = 0;
    let seeds = short_or_full(12, 60);
    for seed in 0..seeds {
        let mut random = Random(seed);
        let (mut layer, files) = fresh();
        let mut states = BTreeMap::from([(0, State::new())]);
        let mut index = 0;
        let mut synced = 0;
        for _ in 0..160 {
            let mut state = states[&index].clone();
            index += 1;
            let changes: Vec<Change> = (0..random.below(12))
                .map(|_| match 1 + random.below(150) {
                    id if random.below(3) == 0 => gone(id),
                    id => put(id, index),
                })
                .collect();
            for change in &changes {
                let id = id_of_key(G, &change.key).unwrap();
                match &change.value {
                    Some(body) => state.insert(id, body.clone()),
                    None => state.remove(&id),
                };
            }
            write(&mut layer, index, changes);
            states.insert(index, state);
            if random.below(3) == 0 {
                layer.sync().unwrap();
                synced = index;
            }
            let before = layer.body_bytes().disk;
            layer.reclaim().unwrap();
            carried += u64::from(layer.body_bytes().disk < before);
            if random.below(12) == 0 {
                let mut records = layer.records().clone();
                records.crash(random.below(records.pending() as u64 + 1) as usize);
                files.cut_power(&mut |bound| random.below(bound));
                layer = open(records, &files);
                index = layer.records().applied_meta(G).index;
                assert!(index >= synced, "seed {seed}: {synced} was durable, {index} is left");
                states.split_off(&(index + 1));
                for id in 1..=150 {
                    let found = layer.read(G, &body_key(id)).unwrap();
                    assert_eq!(found.as_deref(), states[&index].get(&id).map(Vec::as_slice), "seed {seed}, {id}");
                }
            }
        }
    }
    assert!(carried > seeds / 3, "{carried} files were carried and removed");
}

#[test]
fn a_fetch_reads_each_index_record_once_and_follows_bodies_that_move() {
    let directory = tempfile::tempdir().unwrap();
    let mut layer = Bodies::open(SimState::default(), Folder::at(directory.path()), 3, FILE_BYTES).unwrap();
    let reader = BodyReader(layer.medium());
    let stored = || (1..128).filter(|id| id % 50 != 0);
    let expected = |version| stored().map(|id| (id, body(G, id, version).into())).collect::<BTreeMap<_, Bytes>>();
    let ids: Vec<Index> = (0..192).rev().chain([7]).collect();
    layer.checkpoint(&at(200, stored().map(|id| put(id, 0)).collect())).unwrap();
    let lookups = Cell::new(0);
    let counted = |key: &[u8]| {
        lookups.set(lookups.get() + 1);
        layer.records.read(G, key)
    };
    assert_eq!((reader.read_many(G, ids.clone(), counted).unwrap(), lookups.get()), (expected(0), 3));

    let outdated = Cell::new(layer.records.read(G, &bucket_key(0)).unwrap());
    layer.checkpoint(&at(201, stored().map(|id| put(id, 1)).collect())).unwrap();
    layer.sync().unwrap();
    while layer.reclaim().unwrap() {}
    let index = |key: &[u8]| Ok(outdated.take().or(layer.records.read(G, key)?));
    assert_eq!(reader.read_many(G, ids.clone(), index).unwrap(), expected(1));

    let cut = layer.bucket(G, 0).unwrap().get(30).unwrap();
    let file = std::fs::File::options().write(true).open(directory.path().join(files::name_of(cut.file)));
    file.unwrap().set_len(cut.offset + 25).unwrap();
    let error = reader.read_many(G, ids, index).unwrap_err().to_string();
    assert!(error.contains("the body of message 30 "), "{error}");
}

#[test]
fn a_group_that_has_left_frees_its_share_of_the_files_without_a_checkpoint() {
    let (mut layer, _) = fresh();
    for (id, group) in (1..=900).zip((0..3).map(GroupId).cycle()) {
        layer.checkpoint(&Checkpoint { group, ..at(id, vec![put(id, 0)]) }).unwrap();
    }
    let empty = Snapshot { meta: meta(900, 1), data: record::encode_records(std::iter::empty()), staged: false };
    for group in (0..3).map(GroupId) {
        layer.install(group, &empty).unwrap();
        while layer.reclaim().unwrap() {}
        let BodyBytes { disk, live } = layer.body_bytes();
        assert!(disk <= live + live / 8 + FILES_SPARE * FILE_BYTES, "{disk} bytes for {live}");
    }
}

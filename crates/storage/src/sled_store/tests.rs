//! Crashes after every batch, and the pitfalls of sled. `tests/suite.rs` tests the meaning of the store.

use super::*;
use crate::testing::*;

const CACHE: u64 = 1024 * 1024;

fn many(count: usize, value: &str) -> Vec<(String, String)> {
    (0..count).map(|number| (format!("q{number:05}"), format!("{value} {number}"))).collect()
}

fn put(pairs: &[(String, String)], index: u64) -> Checkpoint {
    let changes: Vec<_> = pairs.iter().map(|(key, value)| (key.as_str(), Some(value.as_str()))).collect();
    checkpoint(G, index, 1, &changes)
}

const RECORDS: Part = Part { staged: false, bodies: false };

fn values(store: &SledStore) -> Vec<String> {
    let records = store.part(G, RECORDS, None, usize::MAX).unwrap();
    records.into_iter().map(|(_, value)| String::from_utf8(value.to_vec()).unwrap()).collect()
}

fn of(pairs: &[(String, String)]) -> Vec<String> {
    pairs.iter().map(|(_, value)| value.clone()).collect()
}

#[test]
fn large_checkpoint_is_atomic_at_every_crash_point() {
    let old = many(2500, "old");
    let new = many(2500, "new");
    let mut happened = Vec::new();
    for batches in 0..12 {
        let directory = tempfile::tempdir().unwrap();
        let mut store = SledStore::open(directory.path(), false, CACHE).unwrap();
        store.checkpoint(&put(&old, 5)).unwrap();
        store.batches_left = Some(batches);
        let done = store.checkpoint(&put(&new, 9)).is_ok();
        drop(store);
        let store = SledStore::open(directory.path(), false, CACHE).unwrap();
        let applied = store.applied_meta(G);
        match applied.index {
            5 => assert_eq!((values(&store), done), (of(&old), false), "after {batches} batches"),
            9 => assert_eq!(values(&store), of(&new), "after {batches} batches"),
            other => panic!("a checkpoint at {other} after {batches} batches"),
        }
        assert_eq!(store.database.tree.range(keys::all_staged(G)).count(), 0, "after {batches} batches");
        happened.push((applied.index == 9, done));
    }
    assert_eq!(happened.first(), Some(&(false, false)));
    assert!(happened.contains(&(true, false)), "cut between the moment it happens and its end: {happened:?}");
    assert_eq!(happened.last(), Some(&(true, true)));
}

#[test]
fn snapshot_replaces_the_state_atomically_at_every_crash_point() {
    let old = many(50, "old");
    let new = many(2500, "new");
    let pairs: Vec<_> = new.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect();
    let snapshot = snapshot(9, 1, &pairs);
    let mut happened = Vec::new();
    for batches in 0..8 {
        let directory = tempfile::tempdir().unwrap();
        let mut store = SledStore::open(directory.path(), false, CACHE).unwrap();
        store.checkpoint(&put(&old, 5)).unwrap();
        store.batches_left = Some(batches);
        let done = store.install(G, &snapshot).is_ok();
        drop(store);
        let mut store = SledStore::open(directory.path(), false, CACHE).unwrap();
        while store.reclaim().unwrap() {}
        let applied = store.applied_meta(G);
        let expected = if applied.index == 9 { of(&new) } else { of(&old) };
        assert_eq!(values(&store), expected, "after {batches} batches");
        assert_eq!(store.database.tree.len(), expected.len() + 2, "nothing of another generation is left");
        happened.push((applied.index == 9, done));
    }
    assert_eq!(happened.first(), Some(&(false, false)));
    assert!(happened.iter().all(|(is_new, done)| is_new == done), "{happened:?}");
    assert_eq!(happened.last(), Some(&(true, true)));
}

#[test]
fn records_are_loaded_in_parts_without_the_bodies() {
    let directory = tempfile::tempdir().unwrap();
    let mut store = SledStore::open(directory.path(), false, CACHE).unwrap();
    let records = ["a", "b", "b1", "c", "q", "q1", "q10", "s"].map(|key| (key, Some(key)));
    store.checkpoint(&checkpoint(G, 5, 1, &records)).unwrap();
    let all = store.part(G, RECORDS, None, usize::MAX).unwrap();
    assert_eq!(all.len(), 6);
    for bytes_max in 1..=25 {
        let mut loaded = Records::new();
        loop {
            let last = loaded.last().map(|(key, _)| key.clone());
            let next = store.part(G, RECORDS, last.as_deref(), bytes_max).unwrap();
            if next.is_empty() {
                break;
            }
            assert!(next.len() <= bytes_max, "each record has some bytes");
            loaded.extend(next);
        }
        assert_eq!(loaded, all, "{bytes_max} bytes at a time");
    }
}

#[test]
fn leftovers_of_a_killed_start_are_removed() {
    let directory = tempfile::tempdir().unwrap();
    let mut store = SledStore::open(directory.path(), false, CACHE).unwrap();
    store.checkpoint(&put(&many(3, "v"), 5)).unwrap();
    store.sync().unwrap();
    drop(store);
    let half = directory.path().join("sled-1/snap.FFFFFFFFFFFFFFFF.generating");
    std::fs::write(&half, b"half a snapshot").unwrap();
    let store = SledStore::open(directory.path(), false, CACHE).unwrap();
    assert_eq!(values(&store).len(), 3);
    assert!(!half.exists());
    drop(store);
    let store = SledStore::open(directory.path(), true, CACHE).unwrap();
    assert_eq!(values(&store).len(), 0, "a first start begins with an empty store");
}

#[test]
fn a_whole_snapshot_stays_if_a_power_cut_has_taken_its_name() {
    let directory = tempfile::tempdir().unwrap();
    let mut store = SledStore::open(directory.path(), false, CACHE).unwrap();
    let pairs = |round| many(40, &format!("{round}").repeat(10_000));
    for round in 10..50 {
        store.checkpoint(&put(&pairs(round), round)).unwrap();
    }
    store.sync().unwrap();
    drop(store);
    // sled makes a snapshot, and erases the segments that are free then.
    drop(Database::open(directory.path(), 1, CACHE).unwrap());
    let folder = directory.path().join("sled-1");
    database::wait_for_file(&folder).unwrap();
    let name = crate::files::names_in(&folder).unwrap().into_iter().find(|name| name.starts_with("snap.")).unwrap();
    std::fs::rename(folder.join(&name), folder.join(format!("{name}.generating"))).unwrap();
    database::prepare(&folder).unwrap();
    assert!(folder.join(name).exists());
    assert_eq!(values(&SledStore::open(directory.path(), false, CACHE).unwrap()), of(&pairs(49)));
}

#[test]
fn the_original_finishes_a_staged_checkpoint_if_the_copy_cannot_take_its_place() {
    let directory = tempfile::tempdir().unwrap();
    let mut store = SledStore::open(directory.path(), false, CACHE).unwrap();
    let pairs = many(3_000, "v");
    store.batches_left = Some(3);
    assert!(store.checkpoint(&put(&pairs, 5)).is_err());
    drop(store);
    let mut store = SledStore::examine(directory.path(), CACHE).unwrap();
    store.unlink_copy();
    assert_eq!(crate::files::names_in(directory.path()).unwrap(), ["sled-1"]);
    let mut store = store.take_over().unwrap();
    store.checkpoint(&put(&[], 6)).unwrap();
    drop(store);
    let store = SledStore::open(directory.path(), false, CACHE).unwrap();
    assert_eq!((store.applied_meta(G).index, values(&store)), (6, of(&pairs)));
}

#[test]
fn file_in_blobs_is_an_error_that_names_it() {
    let directory = tempfile::tempdir().unwrap();
    let mut store = SledStore::open(directory.path(), false, CACHE).unwrap();
    std::fs::write(directory.path().join("sled-1/blobs").join("123"), b"a value").unwrap();
    let error = store.sync().unwrap_err();
    assert!(error.to_string().contains("blobs/123"), "{error}");
    assert!(store.checkpoint(&put(&many(3, "v"), 5)).is_err(), "an error is final");
    drop(store);
    assert!(matches!(SledStore::open(directory.path(), false, CACHE), Err(StorageError::Corrupt { .. })));
}

#[test]
fn large_values_side_by_side_make_no_blobs() {
    let directory = tempfile::tempdir().unwrap();
    let mut store = SledStore::open(directory.path(), false, CACHE).unwrap();
    let value = "x".repeat(STORED_BYTES_MAX - 1);
    for index in 1..=300 {
        let key = format!("q{index:03}");
        store.checkpoint(&checkpoint(G, index, 1, &[(&key, Some(&value)), ("q", Some(&value.repeat(3)))])).unwrap();
    }
    store.sync().unwrap();
    assert_eq!(std::fs::read_dir(directory.path().join("sled-1/blobs")).unwrap().count(), 0);
}

#[test]
fn the_contents_follow_every_kind_of_write() {
    let directory = tempfile::tempdir().unwrap();
    let mut store = SledStore::open(directory.path(), false, CACHE).unwrap();
    let recount = |store: &SledStore| store.read_contents().unwrap();
    let large = "x".repeat(3 * STORED_BYTES_MAX);
    let kib = "v".repeat(1024);
    for round in 1..=6 {
        // One is staged first, the other is not.
        store.checkpoint(&put(&many(2_000, &format!("{kib} {round}")), 3 * round)).unwrap();
        assert_eq!(store.contents, recount(&store), "staged, round {round}");
        let changes = [("large", (round % 2 == 0).then_some(large.as_str())), ("q00007", None), ("z", Some("z"))];
        store.checkpoint(&checkpoint(G, 3 * round + 1, 1, &changes)).unwrap();
        assert_eq!(store.contents, recount(&store), "in one batch, round {round}");
    }
    store.install(G, &snapshot(100, 1, &[("a", "1"), ("b", &large)])).unwrap();
    assert_eq!(store.contents, recount(&store), "after a snapshot");
    drop(store);
    let store = SledStore::open(directory.path(), false, CACHE).unwrap();
    assert_eq!(store.contents, recount(&store), "after a start");
}

#[test]
#[ignore = "privileged: mounts a file system"]
fn a_rewrite_that_finds_the_disk_full_waits_for_room() {
    let directory = tempfile::tempdir().unwrap();
    let mounted = directory.path().join("disk");
    let disk = trine_testkit::disk::SmallDisk::mount(&mounted, 512 << 20);
    let mut store = SledStore::open(&mounted.join("state"), false, CACHE).unwrap();
    let large = many(20_000, &"v".repeat(2_000));
    let small = many(3, "left");
    store.checkpoint(&put(&large, 1)).unwrap();
    let mut changes = put(&small, 2);
    changes.changes.extend((3..20_000).map(|number| Change { key: format!("q{number:05}").into_bytes(), value: None }));
    store.checkpoint(&changes).unwrap();
    store.sync().unwrap();
    disk.leave(64 << 10);
    store.reclaim().unwrap();
    assert_eq!((store.database.number, values(&store)), (1, of(&small)));
    assert!(store.rewrite_above > 0, "the rewrite was due, and is put off");
    disk.make_room();
    drop(store);
    let mut store = SledStore::open(&mounted.join("state"), false, CACHE).unwrap();
    store.reclaim().unwrap();
    assert_eq!((store.database.number, values(&store)), (2, of(&small)));
}

#[test]
fn mostly_dead_store_is_rewritten_with_the_same_contents() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("state");
    let mut store = SledStore::open(&path, false, CACHE).unwrap();
    let reader = state_reader::SharedTree::clone(&store.shared);
    let value = "v".repeat(2_000);
    let mut index = 0;
    let mut largest = 0;
    for round in 0..40 {
        index += 1;
        store.checkpoint(&put(&many(400, &format!("{value} {round}")), index)).unwrap();
        store.sync().unwrap();
        largest = largest.max(store.bytes_on_disk());
        store.reclaim().unwrap();
    }
    let small = many(3, "left");
    let mut changes = put(&small, index + 1);
    changes.changes.extend((3..400).map(|number| Change { key: format!("q{number:05}").into_bytes(), value: None }));
    store.checkpoint(&changes).unwrap();
    store.sync().unwrap();
    store.reclaim().unwrap();
    assert!(store.database.number > 1, "{largest} bytes were the most");
    assert!(store.contents.bytes < 2_000, "{} bytes live", store.contents.bytes);
    assert_eq!(values(&store), of(&small));
    assert_eq!(
        reader.get().iter().count(),
        store.database.tree.iter().count(),
        "concurrent readers use the new database"
    );
    let number = store.database.number;
    drop((store, reader));
    // A crash in the middle of the next rewrite would leave an incomplete copy, which is ignored.
    let half = path.join(format!("sled-{}", number + 1));
    std::fs::create_dir(&half).unwrap();
    std::fs::write(half.join("db"), b"half").unwrap();
    let store = SledStore::open(&path, false, CACHE).unwrap();
    assert_eq!((values(&store), store.database.number, half.exists()), (of(&small), number, false));
    assert_eq!(store.applied_meta(G).index, index + 1);
}

#[test]
fn a_store_is_rewritten_again_only_when_most_of_it_has_died() {
    let directory = tempfile::tempdir().unwrap();
    let mut store = SledStore::open(directory.path(), false, CACHE).unwrap();
    let mut index = 0;
    let mut database_after = |numbers: std::ops::Range<u32>, value: Option<Vec<u8>>| {
        index += 1;
        let change = |number| Change { key: format!("q{number:05}").into_bytes(), value: value.clone() };
        store.checkpoint(&Checkpoint { changes: numbers.map(change).collect(), ..put(&[], index) }).unwrap();
        store.sync().unwrap();
        // As with many small records, the file is always too large for its live bytes.
        std::fs::File::options().write(true).open(store.file()).unwrap().set_len(64 << 20).unwrap();
        store.reclaim().unwrap();
        store.database.number
    };
    assert_eq!(database_after(0..100, Some(vec![1])), 2);
    assert_eq!(database_after(100..2_000, Some(vec![1])), 2, "it only grows");
    assert_eq!(database_after(0..1_000, None), 2, "half of it lives");
    assert_eq!(database_after(1_000..1_900, None), 3);
    assert_eq!(database_after(0..0, None), 3, "nothing has changed");
}

#[test]
fn checkpoints_go_on_during_a_rewrite() {
    for is_interrupted in [false, true] {
        let directory = tempfile::tempdir().unwrap();
        let mut store = SledStore::open(directory.path(), false, CACHE).unwrap();
        let mut expected = BTreeMap::from_iter(many(8_000, "old"));
        store.checkpoint(&put(&Vec::from_iter(expected.clone()), 1)).unwrap();
        store.sync().unwrap();
        std::fs::File::options().write(true).open(store.file()).unwrap().set_len(64 << 20).unwrap();

        let mut steps = 0;
        while store.reclaim().unwrap() && !(is_interrupted && steps == 2) {
            steps += 1;
            // One key of each pair is copied already, and one is not.
            let [changed, removed] =
                [steps, 10 + steps].map(|number| [number, 7_900 + number].map(|it| format!("q{it:05}")));
            let changes = changed.iter().map(|key| (key.as_str(), Some("new")));
            let changes = Vec::from_iter(changes.chain(removed.iter().map(|key| (key.as_str(), None))));
            store.checkpoint(&checkpoint(G, 1 + steps, 1, &changes)).unwrap();
            store.sync().unwrap();
            expected.extend(changed.map(|key| (key, "new".to_owned())));
            expected.retain(|key, _| !removed.contains(key));
        }
        assert!(steps >= 2, "the rewrite has made the checkpoints wait");
        drop(store);
        let store = SledStore::open(directory.path(), false, CACHE).unwrap();
        assert_eq!(
            (store.database.number, store.applied_meta(G).index),
            (if is_interrupted { 1 } else { 2 }, 1 + steps)
        );
        assert_eq!(values(&store), of(&Vec::from_iter(expected)));
    }
}

#[test]
fn a_rewrite_gives_its_space_to_a_checkpoint() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let mut store = SledStore::open(path, false, CACHE).unwrap();
    store.checkpoint(&put(&many(3_000, "old"), 1)).unwrap();
    store.sync().unwrap();
    std::fs::File::options().write(true).open(store.file()).unwrap().set_len(64 << 20).unwrap();
    assert!(store.reclaim().unwrap() && path.join("sled-2").exists());

    // No disk has room for files of this size.
    let folder = crate::log::Folder::open(&path.join("bodies")).unwrap();
    let mut bodies = crate::bodies::Bodies::open(store, folder, 3, 1 << 55).unwrap();
    assert!(bodies.checkpoint(&put(&many(1, "new"), 2)).unwrap_err().is_full());
    assert!(!path.join("sled-2").exists());
}

/// The leftovers of a crash are removed only after the next checkpoint.
fn keeps_the_next_checkpoint(path: &Path, case: &str) {
    let new = many(3, "new");
    let mut store = SledStore::open(path, false, CACHE).unwrap();
    let (applied, records) = (store.applied_meta(G), store.part(G, RECORDS, None, usize::MAX).unwrap());
    assert_eq!(applied.index == 0, records.is_empty(), "{case}");
    store.checkpoint(&put(&new, 9)).unwrap();
    while store.reclaim().unwrap() {}
    drop(store);
    let store = SledStore::open(path, false, CACHE).unwrap();
    assert_eq!(store.applied_meta(G).index, 9, "{case}");
    assert!(values(&store).starts_with(&of(&new)), "{case}");
}

#[test]
fn a_crash_in_the_first_write_of_a_group_costs_no_later_checkpoint() {
    let old = many(1100, "old");
    let pairs: Vec<_> = old.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect();
    for (is_snapshot, batches) in [(false, 1), (false, 2), (false, 3), (false, 4), (true, 1)] {
        let directory = tempfile::tempdir().unwrap();
        let mut store = SledStore::open(directory.path(), false, CACHE).unwrap();
        store.batches_left = Some(batches);
        let written =
            if is_snapshot { store.install(G, &snapshot(5, 1, &pairs)) } else { store.checkpoint(&put(&old, 5)) };
        assert!(written.is_err());
        drop(store);
        keeps_the_next_checkpoint(directory.path(), &format!("snapshot: {is_snapshot}, after {batches} batches"));
    }
}

#[test]
fn records_without_their_pointer_are_no_part_of_the_state() {
    let directory = tempfile::tempdir().unwrap();
    let mut store = SledStore::open(directory.path(), false, CACHE).unwrap();
    store.checkpoint(&put(&many(5, "old"), 5)).unwrap();
    store.database.tree.remove(keys::pointer(G)).unwrap();
    drop(store);
    keeps_the_next_checkpoint(directory.path(), "no pointer");
}

#[test]
fn a_page_that_sled_has_skipped_is_damage_unless_an_older_version_has_written_last() {
    let directory = tempfile::tempdir().unwrap();
    let mut store = SledStore::open(directory.path(), false, CACHE).unwrap();
    store.checkpoint(&put(&many(5, "old"), 5)).unwrap();
    store.database.tree.remove(keys::record(G, 1, b"q00003")).unwrap();
    drop(store);
    let error = SledStore::open(directory.path(), false, CACHE).unwrap_err();
    assert!(error.to_string().contains("do not match their checksum"), "{error}");
    // Every older version begins by removing this range.
    let older = Database::open(directory.path(), 1, CACHE).unwrap();
    for key in older.tree.range(keys::staged(G, 0)..keys::generation(G, 0).end).keys() {
        older.tree.remove(key.unwrap()).unwrap();
    }
    drop(older);
    assert_eq!(values(&SledStore::open(directory.path(), false, CACHE).unwrap()).len(), 4);
}

#[test]
fn a_flipped_bit_gives_an_error_or_an_earlier_checkpoint_and_changes_no_file() {
    use std::os::unix::fs::FileExt as _;

    let directory = tempfile::tempdir().unwrap();
    let mut store = SledStore::open(directory.path(), false, CACHE).unwrap();
    // Each checkpoint has keys of its own, so that no later one heals a hole. Together they fill three segments.
    let value = "v".repeat(20_000);
    for index in 1..=100 {
        let pairs = Vec::from_iter((0..4).map(|number| (format!("q{index:03}-{number}"), value.clone())));
        store.checkpoint(&put(&pairs, index)).unwrap();
        // sled tells damage from a torn end only if a later segment says that the damaged one was on disk. Without
        // these syncs, that would depend on the speed of its threads.
        store.sync().unwrap();
    }
    let (path, bytes) = (store.file(), store.bytes_on_disk());
    drop(store);
    assert!(bytes > 2 * SLED_SEGMENT_BYTES as u64, "{bytes} bytes");
    let file = std::fs::File::options().read(true).write(true).open(&path).unwrap();
    let flip = |offset| {
        let mut byte = [0];
        file.read_exact_at(&mut byte, offset).unwrap();
        file.write_all_at(&[byte[0] ^ 1], offset).unwrap();
    };
    let before = std::fs::read(&path).unwrap();
    let headers = (0..bytes).step_by(SLED_SEGMENT_BYTES).flat_map(|start| [start + 5, start + 200]);
    let mut refused = 0;
    for offset in headers.chain((1..12).map(|part| bytes * part / 12)) {
        flip(offset);
        match SledStore::examine(directory.path(), CACHE) {
            Ok(store) => assert_eq!(values(&store).len() as u64, 4 * store.applied_meta(G).index, "byte {offset}"),
            Err(StorageError::Corrupt { .. }) => refused += 1,
            Err(error) => panic!("byte {offset}: {error}"),
        }
        flip(offset);
        assert!(std::fs::read(&path).unwrap() == before, "byte {offset}: the file has changed");
    }
    assert_ne!(refused, 0);
}

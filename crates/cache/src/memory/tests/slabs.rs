//! Slabs and blobs say what the state says, within a bound of space.

use trine_primitives::random::Random;
use trine_primitives::testing::short_or_full;

use super::super::files::CONVERSION_ENTRIES;
use super::*;

const SLACK_BYTES: usize = 2_000;

/// Memory with its state store, and the value that each key should have.
#[derive(Default)]
struct Stored {
    memory: Memory,
    records: BTreeMap<Vec<u8>, Vec<u8>>,
    expected: BTreeMap<String, Bytes>,
    index: Index,
}

impl Stored {
    fn packed() -> Self {
        let mut stored = Self::default();
        stored.memory.pack();
        stored
    }

    fn apply(&mut self, command: &Command) {
        self.index += 1;
        assert_ne!(self.memory.apply(at(self.index), command), Applied::Void);
    }

    fn write(&mut self, key: &str, value: Option<Bytes>, through: bool) {
        let Command::Own(own) = own(key, 1, None, self.memory.owner(key).map(|owner| owner.epoch)) else { return };
        match value.clone() {
            Some(value) => self.expected.insert(key.to_owned(), value),
            None => self.expected.remove(key),
        };
        self.apply(&Command::Own(Own { value, through, ..own }));
    }

    fn checkpoint(&mut self) -> usize {
        let changes = self.memory.take_changes();
        let written = changes.iter().flat_map(|change| &change.value).map(Vec::len).sum();
        for Change { key, value } in changes {
            match value {
                Some(value) => drop(self.records.insert(key, value)),
                None => drop(self.records.remove(&key)),
            }
        }
        self.memory.checkpointed();
        written
    }

    fn clean(&mut self) {
        for key in self.memory.slabs_to_clean(SLACK_BYTES) {
            self.memory.clean(&self.records[&key]).expect("our own run");
        }
    }

    fn restart(&mut self) {
        let mut restored = Memory::default();
        for (key, value) in self.records.iter().filter(|(key, _)| record::is_loaded(key)) {
            restored.restore(key, value).expect("our own record");
        }
        restored.advance(self.index);
        assert_eq!(restored, self.memory);
        assert_eq!(restored.footprint(), self.memory.footprint());
        assert_eq!(restored.records(), self.memory.records());
        self.memory = restored;
    }

    /// The values as a node would get them, after a checkpoint.
    fn values(&self) -> BTreeMap<String, Bytes> {
        let value = |cell: Cell| match cell.blob {
            Some(blob) => Some(self.records[&record::body_key(record::blob_id(blob.number))].clone().into()),
            None => cell.stored.value,
        };
        self.memory.cells().filter_map(|(key, cell)| Some((key.to_owned(), value(cell)?))).collect()
    }

    fn bytes_of(&self, is_meant: impl Fn(&[u8]) -> bool) -> usize {
        self.records.iter().filter(|(key, _)| is_meant(key)).map(|(_, value)| value.len()).sum()
    }

    fn tidy_up(&mut self) {
        while self.memory.has_waste(SLACK_BYTES) {
            self.clean();
            self.checkpoint();
        }
    }
}

#[test]
fn the_state_store_has_the_values_through_an_upgrade_restarts_and_cleaning() {
    for seed in (0..40).step_by(short_or_full(4, 1)) {
        let (mut random, mut stored) = (Random::new(seed), Stored::default());
        for step in 0..1_500 {
            if step >= seed * 10 {
                stored.memory.pack();
            }
            let key = format!("k{}", random.below(30));
            match random.below(20) {
                0..10 => {
                    let length = *random.pick(&[0, 10, 100, 100, 300, BLOB_BYTES_MIN - 1, BLOB_BYTES_MIN]);
                    stored.write(&key, Some(vec![step as u8 | 0x80; length].into()), random.chance(700));
                }
                10..14 => stored.write(&key, None, random.chance(700)),
                14 => stored.apply(&Command::Release { node: node(1).0, incarnation: node(1).1 }),
                15 | 16 => stored.clean(),
                roll => {
                    stored.checkpoint();
                    assert_eq!(stored.values(), stored.expected, "seed {seed}, step {step}");
                    let blob_bytes = stored.memory.blobs().count() * BLOB_BYTES_MIN;
                    assert_eq!(stored.bytes_of(|key| !record::is_loaded(key)), blob_bytes, "seed {seed}, step {step}");
                    if roll == 17 {
                        stored.restart();
                    }
                }
            }
        }
        stored.checkpoint();
        stored.tidy_up();
        let slabs = stored.bytes_of(|key| record::slab_of(key).is_some());
        assert!(slabs <= 2 * stored.memory.cells.packed_bytes() + SLACK_BYTES, "seed {seed}: {slabs} bytes of slabs");
        stored.restart();
    }
}

#[test]
fn below_level_3_each_key_is_a_record_and_later_they_move_into_slabs() {
    let mut stored = Stored::default();
    stored.write("large", Some(vec![b'x'; BLOB_BYTES_MIN].into()), true);
    (0..10_000).for_each(|number| stored.write(&format!("k{number}"), Some("v".into()), true));
    stored.checkpoint();
    assert!(stored.records.len() == 10_001 && stored.records.keys().all(|key| key[0] == prefix::CACHE));
    stored.memory.pack();
    stored.checkpoint();
    stored.restart();
    stored.index = stored.index.next_multiple_of(CONVERSION_ENTRIES);
    stored.memory.begin_entry(stored.index, false);
    stored.checkpoint();
    stored.tidy_up();
    assert!(stored.memory.blob("large").is_some());
    assert!(stored.records.len() < 5 && stored.records.keys().all(|key| key[0] != prefix::CACHE));
    stored.restart();
    assert_eq!(stored.values(), stored.expected);
}

#[test]
fn the_step_to_level_3_handles_no_cell_and_misses_none() {
    let mut stored = Stored::default();
    let holders = |stored: &Stored| Vec::from_iter(stored.memory.cells.from("").map(Packed::holders));
    ["restored", "deleted", "replaced"].into_iter().for_each(|key| stored.write(key, Some("old".into()), true));
    stored.checkpoint();
    stored.restart();
    stored.write("written", Some("new".into()), true);
    stored.checkpoint();
    assert!(!stored.memory.has_waste(0), "nothing moves below level 3");
    stored.write("deleted", None, true);
    stored.write("replaced", Some("new".into()), true);
    let before = holders(&stored);
    stored.memory.pack();
    assert_eq!(holders(&stored), before, "all replicas would stand still for as long as it takes to list the cells");
    stored.checkpoint();
    assert!(stored.records.keys().all(|key| key[0] != prefix::CACHE));
    stored.restart();
    assert_eq!(stored.values(), stored.expected);
}

#[test]
fn writes_at_random_cost_the_disk_a_small_multiple_of_their_bytes() {
    let (mut random, mut stored, mut written) = (Random::new(1), Stored::packed(), 0);
    for _ in 0..200 {
        for _ in 0..500 {
            stored.write(&format!("key-{:05}", random.below(10_000)), Some(vec![0; 100].into()), true);
        }
        stored.clean();
        written += stored.checkpoint();
        let slabs = stored.bytes_of(|key| record::slab_of(key).is_some());
        assert!(slabs < 10_000 * 125 * 5 / 2, "{slabs} bytes of slabs");
    }
    assert!(written < 100_000 * 125 * 3 / 2, "{written} bytes were written");
    stored.restart();
}

#[test]
fn a_large_value_is_in_memory_until_its_checkpoint_is_durable_and_a_number_stays() {
    let mut stored = Stored::packed();
    let large = Bytes::from(vec![b'x'; BLOB_BYTES_MIN]);
    stored.write("k", Some(large.clone()), false);
    stored.write("number", Some(format!("{:1$}", 7, BLOB_BYTES_MIN).into()), true);
    let blob = stored.memory.blob("k").expect("it is large");
    assert_eq!((stored.memory.blob("number"), stored.memory.bytes()), (None, 7 + 2 * BLOB_BYTES_MIN));
    stored.memory.take_changes();
    assert_eq!(stored.memory.blob_in_memory(blob.number), Some(&large));
    stored.memory.checkpointed();
    stored.apply(&write_back("k", 1, 1, None, true));
    assert_eq!((stored.memory.blob("k"), stored.memory.blob_in_memory(blob.number)), (Some(blob), None));
    assert!(!stored.memory.has_waste(usize::MAX / 2), "the end of an ownership writes no value again");
}

#[test]
fn a_damaged_run_is_refused_or_read_without_a_panic() {
    let mut stored = Stored::packed();
    stored.write("é", Some("value".into()), true);
    stored.write("gone", None, true);
    stored.write("large", Some(vec![0; BLOB_BYTES_MIN].into()), true);
    stored.checkpoint();
    let (key, slab) = (record::slab_key(0), &stored.records[&record::slab_key(0)]);
    assert!(Memory::default().restore(&key, &slab[..slab.len() - 1]).is_err());
    for (offset, byte) in (0..slab.len()).flat_map(|offset| (0..=255).map(move |byte| (offset, byte))) {
        let (mut damaged, mut memory) = (slab.clone(), Memory::default());
        damaged[offset] = byte;
        if memory.restore(&key, &damaged).is_ok() {
            assert_eq!(memory.cells().count(), memory.count());
        }
    }
}

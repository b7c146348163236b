//! The records say what the state says, and an ownership ends as it should.

mod slabs;

use super::*;

fn at(index: Index) -> At {
    At { index, log_ms: 0, elapsed_ms: 0, generation: 0, token_floor: 0 }
}

fn node(number: usize) -> (NodeId, Incarnation) {
    (NodeId::numbered(number), Incarnation(number as u64 * 10))
}

fn own(key: &str, number: usize, value: Option<&'static str>, replaces: Option<Index>) -> Command {
    let (node, incarnation) = node(number);
    let write = WriteId { session: number as u64, sequence: 1 };
    let own = Own::refusal(key.into(), node, incarnation, write);
    Command::Own(Own { value: value.map(Bytes::from), replaces, refused: false, ..own })
}

fn write_back(key: &str, number: usize, epoch: Index, dirty: Option<(u64, &'static str)>, end: bool) -> Command {
    let (node, incarnation) = node(number);
    let versioned = |(count, value): (u64, &'static str)| Versioned::new(Version { epoch, count }, Some(value.into()));
    Command::WriteBack(WriteBack { key: key.into(), node, incarnation, epoch, dirty: dirty.map(versioned), end })
}

/// Memory, and beside it what a state store has that is given the changes after each command.
#[derive(Default)]
struct Harness {
    memory: Memory,
    stored: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl Harness {
    fn apply(&mut self, index: Index, command: &Command) -> Applied {
        let applied = self.memory.apply(at(index), command);
        for Change { key, value } in self.memory.take_changes() {
            match value {
                Some(value) => drop(self.stored.insert(key, value)),
                None => drop(self.stored.remove(&key)),
            }
        }
        let records: BTreeMap<Vec<u8>, Vec<u8>> = self.memory.records().into_iter().collect();
        assert_eq!(self.stored, records, "after {command:?}");
        let mut restored = Memory::default();
        for (key, value) in &self.stored {
            restored.restore(key, value).expect("our own record");
        }
        restored.advance(index);
        assert_eq!(restored, self.memory, "after {command:?}");
        let bytes: usize = self.memory.cells().map(|(key, cell)| key.len() + cell.bytes()).sum();
        assert_eq!(self.memory.bytes(), bytes, "after {command:?}");
        applied
    }

    fn value(&self, key: &str) -> Option<String> {
        self.memory.stored(key).value.map(|value| String::from_utf8_lossy(&value).into_owned())
    }
}

#[test]
fn what_a_key_goes_through_is_what_the_records_say() {
    let mut harness = Harness::default();
    let (one, life) = node(1);
    assert_eq!(harness.apply(1, &Command::Join { node: one, incarnation: life }), Applied::Joined);
    assert_eq!(harness.memory.members().get(&one), Some(&life));
    assert_eq!(harness.apply(2, &own("a", 1, Some("first"), None)), Applied::Owned(2));
    assert_eq!((harness.value("a").as_deref(), harness.memory.bytes()), (Some("first"), 6));
    assert_eq!(harness.apply(3, &own("a", 2, Some("other"), None)), Applied::Void, "somebody owns it");
    assert_eq!(harness.apply(4, &write_back("a", 1, 2, Some((3, "third")), false)), Applied::WrittenBack);
    assert_eq!(harness.apply(5, &write_back("a", 1, 2, Some((1, "old")), false)), Applied::WrittenBack);
    assert_eq!(harness.value("a").as_deref(), Some("third"), "an older value that comes later changes nothing");
    assert_eq!(harness.apply(6, &write_back("a", 2, 2, None, true)), Applied::Void, "it is not the owner");
    assert_eq!(harness.apply(7, &write_back("a", 1, 3, None, true)), Applied::Void, "another ownership");
    assert_eq!(harness.apply(8, &write_back("b", 1, 2, None, true)), Applied::Void, "there is no such key");
    assert!(harness.memory.owner("a").is_some());
    assert_eq!(harness.apply(9, &write_back("a", 1, 2, None, true)), Applied::WrittenBack);
    assert_eq!((harness.memory.owner("a"), harness.value("a").as_deref()), (None, Some("third")), "the value stays");
    assert_eq!(harness.memory.cell("a").map(|cell| cell.writer), Some(one));
    // Deleted by a new owner: the cell stays as long as somebody owns it.
    assert_eq!(harness.apply(10, &own("a", 2, None, None)), Applied::Owned(10));
    assert_eq!((harness.value("a"), harness.memory.bytes()), (None, 1));
    assert_eq!(harness.memory.owner("a").map(|owner| owner.epoch), Some(10));
    assert_eq!(harness.apply(11, &write_back("a", 2, 10, None, true)), Applied::WrittenBack);
    assert_eq!((harness.memory.cell("a"), harness.memory.bytes()), (None, 0));
    assert_eq!(harness.memory.stored("a").version, Version { epoch: 11, count: 0 }, "absence is as new as the log");
    assert_eq!(harness.apply(12, &Command::Leave { node: one, incarnation: Incarnation(11) }), Applied::Void);
    assert_eq!(harness.apply(13, &Command::Leave { node: one, incarnation: life }), Applied::Left);
    assert_eq!(harness.memory.members().len(), 0);
}

#[test]
fn a_release_ends_the_ownerships_of_that_life_alone() {
    let mut harness = Harness::default();
    let keys: Vec<String> = (0..RELEASED_MAX + 2).map(|number| format!("k{number:04}")).collect();
    for (number, key) in keys.iter().enumerate() {
        harness.memory.apply(at(number as Index + 1), &own(key, 1, Some("one"), None));
    }
    harness.memory.apply(at(5_000), &own("other", 2, Some("two"), None));
    let (one, life) = node(1);
    let release = |incarnation| Command::Release { node: one, incarnation };
    assert_eq!(harness.apply(5_001, &release(Incarnation(11))), Applied::Released);
    assert_eq!(harness.memory.owned_by(one, life).count(), RELEASED_MAX + 2, "another life");
    harness.apply(5_002, &release(life));
    assert_eq!(harness.memory.owned_by(one, life).count(), 2);
    harness.apply(5_003, &release(life));
    assert_eq!(harness.memory.owned_by(one, life).next(), None);
    assert_eq!(harness.value("k0000").as_deref(), Some("one"), "the values stay");
    assert!(harness.memory.owner("other").is_some());
}

#[test]
fn each_field_of_a_cell_survives_the_table_and_the_record() {
    for (fields, length) in (0..128_u8).zip([0, 1, 127, 128, 255, 256, 20_000].into_iter().cycle()) {
        let has = |bit: u8| fields & (1 << bit) != 0;
        let key = "k".repeat(length % 600);
        let blob = (has(0) && has(1)).then_some(BlobRef { number: 1 << 40, bytes: 9_000 });
        let stored = Versioned {
            version: Version { epoch: u64::MAX, count: length as u64 },
            value: has(0).then(|| vec![0x80; if blob.is_some() { 0 } else { length }].into()),
            content_type: if has(2) { "text/é".into() } else { String::new() },
            expires_ms: if has(3) { 1 << 41 } else { 0 },
        };
        let identity = trine_primitives::ledger::Identity::named(if has(4) { "billing" } else { "" });
        let cell = Cell { identity, flushed: has(5), evictable: has(6), blob, ..Cell::new(stored, node(1).0) };
        let packed = Packed::new(&key, &cell);
        assert_eq!((packed.key(), packed.cell(None), packed.is_tombstone()), (key.as_str(), cell.clone(), false));
        let size = key.len() + cell.bytes();
        let summary = Summary {
            version: cell.stored.version,
            size,
            evictable: has(6),
            tier: Tier::First,
            has_value: has(0),
            expires_ms: cell.stored.expires_ms,
        };
        assert_eq!(packed.parts().summary(), summary);
        assert_eq!(record::decode::<Cell>(b"", &record::encode(&cell)), Ok(cell));
    }
}

#[test]
fn a_walk_begins_at_a_key_and_goes_on_in_order() {
    let mut harness = Harness::default();
    for (index, key) in (1..).zip(["b", "ab", "c", "a", "bb"]) {
        harness.apply(index, &own(key, 1, (key != "bb").then_some("value"), None));
    }
    let walked = harness.memory.walk("ab").map(|(key, cell)| (key, cell.version.epoch, cell.size));
    assert_eq!(walked.collect::<Vec<_>>(), [("ab", 2, 7), ("b", 1, 6), ("bb", 5, 2), ("c", 3, 6)]);
    assert_eq!(harness.memory.keys("b", "b").map(|(key, _)| key).collect::<Vec<_>>(), ["bb"]);
}

#[test]
fn a_batch_has_the_same_payers_whether_the_log_checks_its_room_or_not() {
    use trine_protocol::cache::{KeyWrite, Put, WriteKeys};
    let payers = [Payer::default(), Payer::named("one"), Payer::named("other")];
    // Each sequence of three writes, by three payers, of two keys and two sizes.
    for sequence in 0..12 * 12 * 12 {
        let [checked, unchecked] = [Some(1 << 30), None].map(|bytes_max| {
            let mut memory = Memory::default();
            for (index, choice) in (1..).zip([sequence, sequence / 12, sequence / 144]) {
                memory.ledger.set_payer(Some(payers[choice % 3].clone()));
                let (key, value) = (["a", "b"][choice / 3 % 2].into(), ["", "long"][choice / 6 % 2].into());
                let writes = vec![KeyWrite::Put(Put { key, value, ..Put::default() })];
                let request = WriteKeys { writes, atomic: true, evictable: false };
                let batch = Batch { request, writer: node(1).0, bytes_max, stale_fills: Vec::new() };
                memory.write_batch(at(index), &batch, |_| Ok(())).unwrap();
            }
            memory
        });
        assert_eq!(checked, unchecked, "{sequence}");
    }
}

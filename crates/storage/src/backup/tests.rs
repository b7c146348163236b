//! The backup format: reading returns exactly what was written, and any change is detected.

use proptest::prelude::*;
use trine_primitives::record::Change;

use super::*;

fn header() -> Header {
    let level = Raised::to(level::LOWEST_SERVED);
    Header { cluster_id: 0xfeed, groups: 2, begun_ms: 1_800_000_000_000, program: "0.5.0".into(), level }
}

fn end(group: u32, records: u64, bytes: u64) -> GroupEnd {
    let voters = vec!["node1".into()];
    GroupEnd { group, index: 7, term: 2, stamp_ms: 3, wall_ms: 4, voters, learners: Vec::new(), records, bytes }
}

fn summary() -> Summary {
    let missing = vec![Missing { node: "node3".into(), why: "away".into(), keys: 1 }];
    Summary { generation: 3, records: 3, bytes: 0, missing, stale: Vec::new() }
}

fn pair(key: &[u8], value: Option<&[u8]>) -> Change {
    Change { key: key.to_vec(), value: value.map(<[u8]>::to_vec) }
}

/// A backup of two groups. A block boundary splits a record of the first group.
fn small() -> Vec<u8> {
    let mut writer = Writer::begin(Vec::new(), &header()).unwrap();
    let mut bytes = Vec::new();
    pairs::put(&mut bytes, b"qa", Some(b"first"));
    pairs::put(&mut bytes, b"la", Some(b"second"));
    writer.bytes(&bytes[..13]).unwrap();
    writer.bytes(&bytes[13..]).unwrap();
    writer.group_end(&end(0, 2, bytes.len() as u64)).unwrap();
    let mut other = Vec::new();
    pairs::put(&mut other, b"qa", None);
    writer.bytes(&other).unwrap();
    writer.group_end(&end(1, 1, other.len() as u64)).unwrap();
    writer.finish(&summary()).unwrap().0
}

fn read(bytes: &[u8]) -> Result<(Verified, Vec<(u32, Change)>), Damage> {
    let mut all = Vec::new();
    let verified = verify(bytes, |group, changes| {
        all.extend(changes.into_iter().map(|change| (group, change)));
        Ok(())
    })?;
    Ok((verified, all))
}

#[test]
fn backup_round_trips() {
    let bytes = small();
    let (verified, all) = read(&bytes).unwrap();
    assert_eq!((&verified.header, &verified.summary), (&header(), &summary()));
    assert_eq!((verified.groups.len(), verified.bytes), (2, bytes.len() as u64));
    let expected = [(0, pair(b"qa", Some(b"first"))), (0, pair(b"la", Some(b"second"))), (1, pair(b"qa", None))];
    assert_eq!(all, expected);
}

#[test]
fn a_backup_in_the_first_format_is_read() {
    let header = Header { groups: 0, program: "0.1.0".into(), level: None, ..header() };
    let mut bytes = Writer::begin(Vec::new(), &header).unwrap().finish(&summary()).unwrap().0;
    bytes.truncate(bytes.len() - DIGEST_BYTES);
    bytes[11] = FORMAT_FIRST as u8;
    let digest = <sha2::Sha256 as sha2::Digest>::digest(&bytes);
    bytes.extend(digest);
    assert_eq!(read(&bytes).unwrap().0.header, header);
    assert!(header.covers(2) && !header.covers(3));
}

#[test]
fn every_flipped_bit_is_reported_at_its_position() {
    let bytes = small();
    for at in 0..bytes.len() {
        for bit in 0..8 {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1 << bit;
            let damage = read(&damaged).expect_err(&format!("bit {bit} of byte {at}"));
            let within = damage.from <= at as u64 && (at as u64) < damage.to;
            assert!(within, "byte {at} is said to be in {damage}");
        }
    }
}

#[test]
fn truncation_and_trailing_bytes_are_detected() {
    let bytes = small();
    for length in 0..bytes.len() {
        let damage = read(&bytes[..length]).expect_err(&format!("cut to {length} bytes"));
        assert!(damage.from <= length as u64 && length as u64 <= damage.to, "cut to {length}: {damage}");
    }
    let damage = read(&[&bytes[..], &[0]].concat()).unwrap_err();
    assert_eq!((damage.from, damage.to), (bytes.len() as u64, bytes.len() as u64 + 1));
    assert!(read(&[&bytes[..], &bytes[..]].concat()).is_err());
}

#[test]
fn misplaced_block_is_detected() {
    let mut writer = Writer::begin(Vec::new(), &header()).unwrap();
    writer.bytes(b"").unwrap();
    let bytes = {
        writer.group_end(&end(0, 0, 0)).unwrap();
        writer.group_end(&end(1, 0, 0)).unwrap();
        writer.finish(&summary()).unwrap().0
    };
    assert!(read(&bytes).is_ok());
    // Without the empty block, all blocks after it have the wrong number.
    let from = small_header_bytes();
    let without = [&bytes[..from], &bytes[from + 13..]].concat();
    assert!(read(&without).unwrap_err().why.contains("this is block 2, not block 1"));
}

fn small_header_bytes() -> usize {
    let writer = Writer::begin(Vec::new(), &header()).unwrap();
    writer.finish(&summary()).unwrap().0.len() - 32 - 13 - trine_primitives::record::encode(&summary()).len()
}

#[test]
fn returning_to_a_mark_leaves_no_trace() {
    let mut writer = Writer::begin(Vec::new(), &header()).unwrap();
    let mark = writer.mark();
    writer.bytes(b"a copy that broke off").unwrap();
    writer.back_to(&mark).unwrap();
    for group in 0..2 {
        writer.group_end(&end(group, 0, 0)).unwrap();
    }
    let (bytes, length, digest) = writer.finish(&summary()).unwrap();
    let (verified, all) = read(&bytes).unwrap();
    assert_eq!((verified.bytes, verified.digest, all.len()), (length, digest, 0));
}

#[test]
fn clusters_restored_from_different_files_have_different_ids() {
    let (one, _) = read(&small()).unwrap();
    let cluster_id = |digest| {
        let backup = Verified { digest, ..one.clone() };
        Successor::new((&backup, &[]), &Default::default(), Wishes::default(), None).unwrap().cluster_id
    };
    let mut other = one.digest;
    other[31] ^= 1;
    assert_ne!(cluster_id(one.digest), cluster_id(other));
    assert_eq!(cluster_id(one.digest), cluster_id(one.digest));
}

#[test]
fn a_backup_names_its_level() {
    let written = |level: u32, version: &str| {
        let header = Header::new(7, 0, 0, Raised { level, version: version.into(), founded_at: None });
        let summary = Summary { stale: vec![0], ..summary() };
        Writer::begin(Vec::new(), &header).unwrap().finish(&summary).unwrap().0
    };
    for level in [level::FIRST, level::HIGHEST] {
        let bytes = written(level, level::version_of(level));
        assert_eq!(u32::from(bytes[11]), FORMAT_VERSION);
        let named = read(&bytes).unwrap().0;
        assert_eq!((named.header.level.map(|it| it.level), named.summary.stale), (Some(level), vec![0]));
    }

    let mut newer = written(level::HIGHEST + 1, "9.1.0");
    newer[11] += 1;
    let refused = read(&newer).unwrap_err().why;
    assert!(refused.ends_with("install Trine 9.1.0 or later"), "{refused}");
}

proptest! {
    #[test]
    fn arbitrary_bytes_cause_no_panic(bytes in proptest::collection::vec(any::<u8>(), 0..300), cut in 0..400_usize) {
        let _ = read(&bytes);
        let good = small();
        let cut = cut.min(good.len());
        prop_assert!(read(&[&good[..cut], &bytes].concat()).is_err() || good[cut..] == bytes[..]);
    }
}

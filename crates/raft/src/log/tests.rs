//! Appending, truncating and compacting the log.

use bytes::Bytes;

use super::*;

fn entry(index: Index, term: Term) -> Entry {
    Entry {
        index,
        term,
        log_ms: index * 10,
        elapsed_ms: 0,
        data: Bytes::from(format!("{index}@{term}")),
        membership: None,
    }
}

/// Entries with the given terms, starting at `first`.
fn entries(first: Index, terms: &[Term]) -> Vec<Entry> {
    terms.iter().zip(first..).map(|(term, index)| entry(index, *term)).collect()
}

fn log(terms: &[Term]) -> Log {
    Log::new(SnapshotMeta::default(), entries(1, terms), Arc::default())
}

fn terms(log: &Log) -> Vec<Term> {
    (log.base().index + 1..=log.last_index()).map(|index| log.term_at(index).unwrap()).collect()
}

#[test]
fn merge_truncates_only_at_a_conflict() {
    // (log, first index of the message, its terms), (log afterwards, where it was truncated)
    type Case = (&'static [Term], Index, &'static [Term], &'static [Term], Option<Index>);
    let table: &[Case] = &[
        (&[], 1, &[1, 1], &[1, 1], None),
        (&[1, 1], 3, &[2], &[1, 1, 2], None),
        // An old or short message changes nothing.
        (&[1, 1, 1, 1], 2, &[1], &[1, 1, 1, 1], None),
        (&[1, 1, 1, 1], 1, &[1, 1], &[1, 1, 1, 1], None),
        (&[1, 1, 1, 1], 5, &[], &[1, 1, 1, 1], None),
        // An overlap, followed by new entries.
        (&[1, 1, 1], 2, &[1, 1, 1, 2], &[1, 1, 1, 1, 2], None),
        // Conflicts: at the start, in the middle, and with fewer entries than are deleted.
        (&[1, 2, 2, 2], 2, &[3], &[1, 3], Some(2)),
        (&[1, 1, 2, 2], 2, &[1, 3, 3], &[1, 1, 3, 3], Some(3)),
        (&[1, 2, 2], 1, &[1, 2, 3], &[1, 2, 3], Some(3)),
    ];
    for (before, first, message, after, cut) in table {
        let mut log = log(before);
        let result = log.merge(entries(*first, message), 0);
        assert_eq!((terms(&log).as_slice(), result), (*after, *cut), "{before:?} + {first}:{message:?}");
        log.check();
        assert_eq!(log.bytes(), log.range(1, log.last_index()).map(entry_bytes).sum::<usize>());
    }
}

#[test]
#[should_panic(expected = "entry 2 conflicts, but 2 is committed")]
fn a_committed_entry_is_never_deleted() {
    log(&[1, 1, 1]).merge(entries(2, &[2]), 2);
}

#[test]
fn storage_is_told_of_a_truncation_only_if_it_has_the_entries() {
    let mut log = log(&[1, 1]);
    log.merge(entries(3, &[1, 1]), 0);
    log.merge(entries(4, &[2]), 0);
    assert_eq!(log.take_unsubmitted(), Unsubmitted { truncate_from: None, entries: entries(3, &[1, 2]) });
    assert_eq!(log.take_unsubmitted(), Unsubmitted::default());
    log.merge(entries(3, &[3, 3]), 0);
    log.merge(entries(2, &[4]), 0);
    assert_eq!(log.take_unsubmitted(), Unsubmitted { truncate_from: Some(2), entries: entries(2, &[4]) });
}

#[test]
fn truncation_lowers_the_durable_index() {
    let mut log = log(&[1, 1, 1]);
    log.merge(entries(4, &[1, 1]), 0);
    log.take_unsubmitted();
    log.mark_durable(5);
    log.merge(entries(3, &[2, 2, 2]), 0);
    assert_eq!(log.durable(), 2);
    log.take_unsubmitted();
    log.mark_durable(4);
    assert_eq!(log.durable(), 4);
    log.check();
}

#[test]
fn entries_are_found_by_term() {
    let log = log(&[1, 1, 3, 3, 5, 5]);
    let table = [
        ((6, 5), (6, 5)),
        ((9, 9), (6, 5)),
        ((6, 4), (4, 3)),
        ((3, 4), (3, 3)),
        ((6, 2), (2, 1)),
        ((1, 5), (1, 1)),
        ((6, 0), (0, 0)),
        ((0, 7), (0, 0)),
    ];
    for ((index, term), expected) in table {
        assert_eq!(log.last_at_or_below(index, term), expected, "at {index} term {term}");
    }
}

#[test]
fn a_batch_is_bounded_by_bytes_but_never_empty() {
    let log = log(&[1; 10]);
    let one = entry_bytes(&entry(1, 1));
    assert_eq!(log.batch(1, 0).len(), 1);
    assert_eq!(log.batch(1, one * 3).len(), 3);
    assert_eq!(log.batch(4, one * 4 - 1).len(), 3);
    assert_eq!(log.batch(9, usize::MAX), entries(9, &[1, 1]));
    assert_eq!(log.batch(11, 1000), vec![]);
}

#[test]
fn compaction_moves_the_base_and_keeps_its_term_and_times() {
    let mut log = log(&[1, 2, 2, 3]);
    log.compact(3);
    assert_eq!(*log.base(), SnapshotMeta { index: 3, term: 2, log_ms: 30, elapsed_ms: 0, membership: None });
    assert_eq!((log.term_at(2), log.term_at(3), log.term_at(4), log.term_at(5)), (None, Some(2), Some(3), None));
    assert_eq!((log.get(3), log.get(4).map(|e| e.index)), (None, Some(4)));
    log.compact(2);
    assert_eq!(log.base().index, 3, "an older compaction changes nothing");
    log.check();
}

#[test]
fn a_snapshot_replaces_the_log_and_deletes_uncommitted_entries_from_storage() {
    let mut log = log(&[1, 1, 1, 1]);
    log.restore(SnapshotMeta { index: 9, term: 3, log_ms: 90, elapsed_ms: 0, membership: None }, 2);
    assert_eq!((log.last_index(), log.last_term(), log.bytes()), (9, 3, 0));
    assert_eq!(log.take_unsubmitted(), Unsubmitted { truncate_from: Some(3), entries: vec![] });
    log.merge(entries(10, &[3]), 9);
    assert_eq!(log.take_unsubmitted(), Unsubmitted { truncate_from: None, entries: entries(10, &[3]) });
    log.check();
}

#[test]
#[should_panic(expected = "entry 3@1 follows 1@1")]
fn a_gap_on_disk_panics() {
    Log::new(SnapshotMeta::default(), vec![entry(1, 1), entry(3, 1)], Arc::default());
}

#[test]
fn an_outgoing_voter_is_needed_until_the_commit_unless_a_majority_stays() {
    let id = |number| {
        ReplicaId::of(trine_primitives::ids::NodeId::numbered(number), trine_primitives::ids::Incarnation(0), false)
    };
    let set = |numbers: &[usize]| numbers.iter().copied().map(id).collect();
    for (old, new, is_needed) in [(&[0][..], &[1][..], true), (&[0, 1], &[1], true), (&[0, 1, 2], &[1, 2, 3], false)] {
        let change = |index, outgoing| {
            let membership = Membership { voters: set(new), outgoing: set(outgoing), learners: set(&[]) };
            Entry { membership: Some(membership.into()), ..entry(index, 1) }
        };
        let log = Log::new(SnapshotMeta::default(), vec![change(1, old), change(2, &[])], Arc::default());
        assert_eq!([1, 2].map(|commit| log.needs_outgoing(id(0), commit)), [is_needed, false], "{old:?} to {new:?}");
    }
}

//! A follower that has more committed entries than it applies in one step, as after a restart.

use std::ops::RangeInclusive;

use super::*;

/// A follower that applies four empty entries in a step.
fn follower() -> Follower {
    Follower::with(Timing { apply_bytes_max: 4 * raft::ENTRY_OVERHEAD_BYTES, ..Timing::default() })
}

/// An append from node 1 of entries that are committed, each with this many bytes.
fn committed(indexes: RangeInclusive<Index>, bytes: usize) -> Input {
    let (prev_index, commit) = (indexes.start() - 1, *indexes.end());
    let prev_term = u64::from(prev_index > 0);
    let data = Bytes::from(vec![0; bytes]);
    let entry = |index| raft::Entry { index, term: 1, log_ms: 1, elapsed_ms: 0, data: data.clone(), membership: None };
    let entries = indexes.map(entry).collect();
    from_leader(
        1,
        Body::Append { prev_index, prev_term, entries, commit, round: 2, log_time_ms: 1, outages_counted: false },
    )
}

/// A heartbeat from node 1, which has committed everything up to an entry of term 1.
fn heartbeat_at(term: u64, commit: Index) -> Input {
    let entries = Vec::new();
    from_leader(
        term,
        Body::Append {
            prev_index: commit,
            prev_term: 1,
            entries,
            commit,
            round: 3,
            log_time_ms: 1,
            outages_counted: false,
        },
    )
}

fn from_leader(term: u64, body: Body) -> Input {
    Input::Peer { from: NodeId::numbered(1), message: Box::new(GroupMessage::Raft(Message::new(term, body))) }
}

/// Handles an input and the completion of its writes. Returns the indexes that the follower acknowledges meanwhile.
fn acknowledged(follower: &mut Follower, input: Input) -> Vec<Index> {
    let effects = follower.replica.handle(follower.now, input);
    let mut indexes = Vec::new();
    for (_, message) in &effects.send {
        if let GroupMessage::Raft(Message { body: Body::Appended { index, .. }, .. }) = **message {
            indexes.push(index);
        }
    }
    for write in effects.persist {
        indexes.extend(acknowledged(follower, Input::Persisted { sequence: write.sequence }));
    }
    indexes
}

fn applied(follower: &Follower) -> Index {
    follower.replica.group.machine.applied().index
}

#[test]
fn a_long_log_is_applied_in_parts_without_a_rest_between_them() {
    let mut follower = follower();
    let mut step = |input| {
        acknowledged(&mut follower, input);
        let rests = follower.replica.group.raft.rests(follower.now.mono_us);
        (applied(&follower), follower.replica.is_replaying(), rests)
    };
    assert_eq!(step(committed(1..=10, 0)), (4, true, false));
    assert_eq!(step(Input::Replay), (8, true, false));
    assert_eq!(step(Input::Replay), (10, false, true));
}

#[test]
fn entries_that_arrive_during_a_replay_are_acknowledged_once_they_are_applied() {
    let mut follower = follower();
    assert_eq!(acknowledged(&mut follower, committed(1..=10, 0)), [10]);
    assert_eq!(acknowledged(&mut follower, committed(11..=22, 0)), [12]);
    // The leader's lease depends on the answer to a heartbeat, so that never waits.
    assert_eq!(acknowledged(&mut follower, heartbeat_at(1, 22)), [12, 16]);
    assert_eq!(acknowledged(&mut follower, Input::Replay), [20]);
    assert_eq!(acknowledged(&mut follower, Input::Replay), [22]);
    assert!(!follower.replica.is_replaying());
}

#[test]
fn a_new_leader_learns_of_all_entries_during_a_replay() {
    let mut follower = follower();
    assert_eq!(acknowledged(&mut follower, committed(1..=100, 0)), [100]);
    assert!(acknowledged(&mut follower, committed(101..=200, 0)).is_empty());
    assert_eq!(acknowledged(&mut follower, heartbeat_at(2, 200)), [200]);
    assert!(follower.replica.is_replaying());
}

#[test]
fn a_step_that_fills_a_write_applies_nothing() {
    let mut follower = follower();
    acknowledged(&mut follower, committed(1..=10, 0));
    follower.replica.handle(follower.now, committed(11..=11, replica::TOGETHER_BYTES_MAX));
    assert_eq!(applied(&follower), 4);
}

//! One replica that meets data from a newer version, and one that is asked to raise the level.

use trine_protocol::build::Build;
use trine_protocol::cluster::{Reshape, Reshaping};
use trine_raft::Entry;

use super::*;

const NOW: Now = Now { mono_us: 1_000_000, wall_ms: 0 };

fn follower(build: Build) -> Replica {
    let nodes: Vec<NodeId> = (1..=3).map(NodeId::numbered).collect();
    let setup = Setup { build, ..setup(nodes[1], nodes) };
    Replica::new(setup, Recovered::default(), NOW).expect("there is nothing to read")
}

/// The leader sends one entry, and then commits it.
fn commit(replica: &mut Replica, data: &'static [u8]) -> Option<String> {
    let entry = Entry { index: 1, term: 1, log_ms: 1, elapsed_ms: 0, data: Bytes::from_static(data), membership: None };
    let appends = [(0, 0, vec![entry], 0), (1, 1, Vec::new(), 1)];
    let mut fatal = None;
    for (round, (prev_index, prev_term, entries, commit)) in (1..).zip(appends) {
        let body =
            Body::Append { prev_index, prev_term, entries, commit, round, log_time_ms: 1, outages_counted: false };
        let message = GroupMessage::Raft(Message::new(1, body));
        let effects = replica.handle(NOW, Input::Peer { from: NodeId::numbered(1), message: Box::new(message) });
        for write in &effects.persist {
            replica.handle(NOW, Input::Persisted { sequence: write.sequence });
        }
        fatal = fatal.or(effects.fatal);
    }
    fatal
}

#[test]
fn an_entry_of_a_newer_version_stops_the_replica_before_it_applies_anything() {
    // A command that no build has, and one with a field more than this build knows.
    let unknown: [&[u8]; 2] = [b"\x81\xa8Tomorrow\x01", b"\x81\xa4Once\x96\x01\x01\x01\xa9KeepAlive\xc2\x01"];
    for data in unknown {
        let mut replica = follower(level::this_build(false));
        let why = commit(&mut replica, data).expect("it stops");
        assert!(
            why.contains("cannot read entry 1 of g0, which a newer version wrote: install a newer version"),
            "{why}"
        );
        assert_eq!(replica.group.machine.applied().index, 0);
    }
    let mut replica = follower(level::this_build(false));
    assert_eq!(commit(&mut replica, b"\xa4Tick"), None);
    assert_eq!(replica.group.machine.applied().index, 1);
}

#[test]
fn the_next_versions_entries_are_read_by_the_next_version_only() {
    assert_eq!(commit(&mut follower(level::this_build(true)), b"\xa8Rehearse"), None);
    assert!(commit(&mut follower(level::this_build(false)), b"\xa8Rehearse").is_some());
}

#[test]
fn founders_begin_at_the_highest_level_that_they_share_even_without_auto_upgrade() {
    for reads in [level::LOWEST_SERVED, level::HIGHEST] {
        let mut replica = follower(level::this_build(false));
        (replica.group.setup.bootstraps, replica.group.setup.timing.auto_upgrade_us) = (true, None);
        let (from, build) = (NodeId::numbered(1), Build { level_max: reads, ..level::this_build(false) });
        replica.handle(NOW, Input::PeerBuild { node: from, build });
        let mut now = NOW;
        while !replica.group.leads() {
            now.mono_us += 50_000;
            assert!(now.mono_us < 60 * NOW.mono_us, "a majority of the founders is enough");
            let mut inputs = vec![Input::Tick];
            for body in [Body::PreVoteReply { granted: true }, Body::VoteReply { granted: true }] {
                let message = Box::new(GroupMessage::Raft(Message::new(1, body)));
                inputs.extend(
                    (replica.group.raft.role() != raft::Role::Follower).then_some(Input::Peer { from, message }),
                );
            }
            for input in inputs {
                for write in replica.handle(now, input).persist {
                    replica.handle(now, Input::Persisted { sequence: write.sequence });
                }
            }
        }
        let raft = &replica.group.raft;
        let commands = (1..=raft.last_index()).filter_map(|index| Command::read(raft.entry(index)?, u32::MAX).unwrap());
        let levels = commands.filter(|command| matches!(command, Command::Found(_))).map(|found| found.level());
        assert_eq!(Vec::from_iter(levels), [reads]);
    }
}

fn asked(replica: &mut Replica, to: u32) -> Result<(), String> {
    let mut request = Reshape { change: Reshaping::Upgrade(to), at_version: None }.into();
    let checked = replica.group.check_level_of(&mut request).map_err(|error| error.message);
    let deadline_us = NOW.mono_us + 1_000_000;
    let effects = replica.handle(
        NOW,
        Input::Request {
            id: RequestId(u64::from(to)),
            connection: 1,
            session: None,
            deadline_us,
            payer: Default::default(),
            request: Box::new(request),
        },
    );
    assert_eq!(effects.reply.is_empty(), checked.is_ok(), "what is refused is answered at once");
    checked
}

#[test]
fn the_level_does_not_rise_above_what_every_node_reads() {
    let mut replica = follower(level::this_build(false));
    let hears = |replica: &mut Replica, node, build| {
        replica.handle(NOW, Input::PeerBuild { node: NodeId::numbered(node), build });
    };
    hears(&mut replica, 1, level::this_build(false));
    assert!(asked(&mut replica, 7).unwrap_err().starts_with("node3 is not connected"));
    hears(&mut replica, 3, Build { level_min: 1, level_max: 6, version: "0.5.0".into() });
    // 0 stands for the highest level.
    for level in [7, 0] {
        assert_eq!(
            asked(&mut replica, level).unwrap_err(),
            "node3 runs Trine 0.5.0, which reads up to feature level 6: level 7 needs 0.6.0 or later on every node"
        );
    }
    hears(&mut replica, 3, level::this_build(false));
    assert_eq!((asked(&mut replica, 7), asked(&mut replica, 0)), (Ok(()), Ok(())));
    assert!(asked(&mut replica, level::REHEARSAL).unwrap_err().contains("needs a newer version"));
}

#[test]
fn a_node_that_hears_of_a_level_above_its_own_stops() {
    let mut replica = follower(level::this_build(false));
    let nodes: Vec<NodeId> = (1..=3).map(NodeId::numbered).collect();
    let raised = Some(roster::Raised { level: 9, version: "7.0.0".into(), founded_at: None });
    let list = Roster { version: 4, raised, ..roster::testing::of(&nodes) };
    let from = NodeId::numbered(1);
    let effects = replica.handle(NOW, Input::Peer { from, message: Box::new(GroupMessage::Roster(Box::new(list))) });
    assert!(effects.fatal.expect("it stops").contains("install Trine 7.0.0 or later"));
}

#[test]
fn only_a_node_that_is_up_to_date_refuses_a_command_of_a_higher_level_for_good() {
    let session = SessionRef { session: 3, sequence: 1, acked_below: 1, opens: 0 };
    let mut replica = follower(level::this_build(false));
    assert!(replica.group.may_miss_level_of(session), "it has no list of nodes");
    replica.handle(NOW, Input::Roster(Box::new(Roster { version: 1, ..replica.group.roster.clone() })));
    assert!(replica.group.may_miss_level_of(session), "it hears no leader");
    commit(&mut replica, b"\xa4Tick");
    assert!(!replica.group.may_miss_level_of(session));
}

//! A new leader of a group with older data.

use trine_protocol::queue::{EnqueueOptions, ShowQueue};
use trine_raft::{Entry, HardState};

use super::*;
use crate::roster::Raised;

/// Node 2 of three, which has just been elected. The test decides which entries node 1 confirms.
struct NewLeader {
    replica: Replica,
    now: Now,
    replies: Vec<(RequestId, Result<Response, Error>)>,
    round: u64,
}

impl NewLeader {
    /// Its log has these commands of an earlier term, and its node has stored this list.
    fn with(group: u32, roster: Roster, commands: &[Command]) -> Self {
        let entry = |(index, command)| {
            let data = trine_primitives::record::encode(command).into();
            Entry { index, term: 1, log_ms: index, elapsed_ms: index, data, membership: None }
        };
        let entries = (1..).zip(commands).map(entry).collect();
        let recovered = Recovered { hard_state: HardState { term: 1, vote: None }, entries, ..Recovered::default() };
        let setup = Setup { group: GroupId(group), roster, ..setup(NodeId::numbered(2), nodes()) };
        let now = Now { mono_us: 1_000_000, wall_ms: 0 };
        let replica = Replica::new(setup, recovered, now).expect("there are no records");
        let mut leader = Self { replica, now, replies: Vec::new(), round: 0 };
        (0..100).for_each(|_| leader.wait());
        leader.hear(Body::PreVoteReply { granted: true });
        leader.hear(Body::VoteReply { granted: true });
        assert!(leader.replica.group.leads());
        leader
    }

    fn wait(&mut self) {
        self.now.mono_us += 50_000;
        self.handle(Input::Tick);
    }

    fn handle(&mut self, input: Input) {
        let effects = self.replica.handle(self.now, input);
        self.replies.extend(effects.reply);
        for (_, message) in &effects.send {
            if let GroupMessage::Raft(Message { body: Body::Append { round, .. }, .. }) = &**message {
                self.round = self.round.max(*round);
            }
        }
        effects.persist.iter().for_each(|write| self.handle(Input::Persisted { sequence: write.sequence }));
    }

    fn hear(&mut self, body: Body) {
        self.handle(Input::Peer {
            from: NodeId::numbered(1),
            message: Box::new(GroupMessage::Raft(Message::new(2, body))),
        });
    }

    /// Commits the log up to this index, and confirms the lead.
    fn commit(&mut self, index: Index) {
        for _ in 0..3 {
            self.hear(Body::Appended { index, round: self.round });
            self.wait();
        }
        assert_eq!(self.replica.group.machine.applied().index, index);
    }

    fn level(&self) -> u32 {
        self.replica.group.machine.level()
    }
}

fn nodes() -> Vec<NodeId> {
    (1..=3).map(NodeId::numbered).collect()
}

fn roster_at(version: Index, level: u32) -> Roster {
    Roster { version, raised: Raised::to(level), ..roster::testing::of(&nodes()) }
}

/// A session that enqueues a message, as the first feature level writes it.
fn old_enqueue() -> [Command; 2] {
    let enqueue = Enqueue { queue: "q".into(), body: "old".into(), ..Enqueue::default() };
    [Command::OpenSession, Command::Once(Once::new(1, 1, 0, Operation::Queue(queue::Command::Enqueue(enqueue))))]
}

#[test]
fn the_entry_after_the_no_op_raises_a_group_whatever_its_node_knows_of_the_cluster() {
    // No list yet, an old one, that of an idle group of version 0.5.0, and that of a cluster that has gone on.
    for (roster, level) in [(roster_at(0, 1), 6), (roster_at(2, 3), 6), (roster_at(2, 6), 6), (roster_at(2, 7), 7)] {
        let mut leader = NewLeader::with(1, roster, &old_enqueue());
        leader.commit(3);
        assert_eq!(leader.level(), level::FIRST);
        leader.commit(4);
        assert_eq!((leader.level(), leader.replica.group.machine.queue().len()), (level, 1));
    }
}

#[test]
fn a_read_and_the_cache_wait_for_the_barrier() {
    let mut leader = NewLeader::with(1, roster_at(2, 1), &old_enqueue());
    let request = ShowQueue { queue: "q".into() }.into();
    // Without a session of its own, the read would wait for its node's, which opens behind the barrier.
    let session = Some(SessionRef { session: 1, sequence: 2, acked_below: 2, opens: 0 });
    leader.handle(request_input(1, session, leader.now.mono_us + 60_000_000, request));
    leader.commit(3);
    assert!(leader.replies.is_empty() && !leader.replica.group.is_settled() && !leader.replica.leads_past_barrier());
    leader.commit(4);
    let [(_, Ok(Response::ShowQueue(shown)))] = &leader.replies[..] else { panic!("{:?}", leader.replies) };
    assert_eq!(shown.line.ready, 1);
    assert!(leader.replica.group.is_settled() && leader.replica.leads_past_barrier());
}

#[test]
fn group_0_serves_once_its_list_of_nodes_has_risen_too() {
    // The node may have stopped before it stored the list that its log has.
    for stored in [roster_at(1, 4), roster_at(0, 1)] {
        let mut leader = NewLeader::with(0, stored, &[Command::Found(roster_at(0, 4))]);
        leader.commit(3);
        assert!(leader.level() == level::LOWEST_SERVED && !leader.replica.group.is_settled());
        leader.commit(4);
        let roster = leader.replica.roster();
        assert_eq!((roster.level(), roster.began_with_history()), (level::LOWEST_SERVED, false));
        assert!(leader.replica.group.is_settled());
    }
}

#[test]
fn old_data_without_a_list_of_nodes_gets_one_at_the_served_level() {
    let mut leader = NewLeader::with(0, roster_at(0, 1), &old_enqueue());
    leader.commit(5);
    assert_eq!((leader.replica.roster().version, leader.replica.roster().level()), (5, level::LOWEST_SERVED));
}

/// Whether a deduplication id from before the barrier is still known after a week's outage.
fn outlasts_upgrade(dedup_id: &str, started_at_level: u32) -> bool {
    let send = |sequence| {
        let options = EnqueueOptions { dedup_id: dedup_id.into(), ..EnqueueOptions::default() };
        let enqueue = Enqueue { queue: "q".into(), options: Some(options.into()), ..Enqueue::default() };
        Command::Once(Once::new(1, sequence, 0, Operation::Queue(queue::Command::Enqueue(enqueue))))
    };
    let mut leader = NewLeader::with(1, roster_at(2, started_at_level), &[Command::OpenSession, send(1)]);
    leader.commit(4);
    let machine = &mut leader.replica.group.machine;
    let (log_ms, elapsed_ms) = (machine.applied().log_ms, machine.applied().elapsed_ms + 7 * 24 * 3_600_000);
    let entry = Entry { index: 5, term: 2, log_ms, elapsed_ms, data: Default::default(), membership: None };
    machine.apply(&entry, Some(&send(2)));
    machine.queue().len() == 1
}

#[test]
fn the_copy_of_a_half_done_move_is_recognised_however_long_the_upgrade_took() {
    let id_of_copy = "moved:5eed0f1e2d3c4b5a69788796a5b4c3d2";
    assert!(outlasts_upgrade(id_of_copy, 3));
    assert!(!outlasts_upgrade("moved:order-7", 3), "a sender's own id keeps its window");
    assert!(!outlasts_upgrade(id_of_copy, 6), "a replica of version 0.5.0 would disagree");
}

//! Schedules under a leader whose node has only just started, as in a quick rolling restart.

use trine_protocol::queue::{PutSchedule, Schedule};
use trine_raft::{Entry, HardState};

use super::*;

/// The wall-clock time of the log's last entry.
const LOG_WALL_MS: u64 = 1_700_000_000_000;

/// Node 2 of three. Node 1 has handed the lead to it, and confirms each of its entries.
struct Successor {
    replica: Replica,
    now: Now,
    round: u64,
}

impl Successor {
    fn starting_at(wall_ms: u64) -> Self {
        Self::told(wall_ms, true)
    }

    /// Without `outages_counted`, node 1 has only just started too, as when nodes are killed in turns.
    fn told(wall_ms: u64, outages_counted: bool) -> Self {
        let data = trine_primitives::record::encode(&Command::Date(0)).into();
        let date = Entry { index: 1, term: 1, log_ms: 1, elapsed_ms: LOG_WALL_MS, data, membership: None };
        let hard_state = HardState { term: 1, vote: None };
        let recovered = Recovered { hard_state, entries: vec![date], ..Recovered::default() };
        let nodes: Vec<NodeId> = (1..=3).map(NodeId::numbered).collect();
        let now = Now { mono_us: 1_000_000, wall_ms };
        let replica = Replica::new(setup(nodes[1], nodes), recovered, now).expect("there are no records");
        let mut successor = Self { replica, now, round: 0 };
        let heartbeat = Body::Append {
            prev_index: 1,
            prev_term: 1,
            entries: Vec::new(),
            commit: 1,
            round: 1,
            log_time_ms: 1,
            outages_counted,
        };
        successor.hear(1, heartbeat);
        successor.hear(1, Body::TimeoutNow);
        successor.hear(2, Body::VoteReply { granted: true });
        assert!(successor.replica.group.leads());
        successor
    }

    fn handle(&mut self, input: Input) {
        let effects = self.replica.handle(self.now, input);
        for (_, message) in &effects.send {
            if let GroupMessage::Raft(Message { body: Body::Append { round, .. }, .. }) = &**message {
                self.round = self.round.max(*round);
            }
        }
        effects.persist.iter().for_each(|write| self.handle(Input::Persisted { sequence: write.sequence }));
    }

    fn hear(&mut self, term: u64, body: Body) {
        let message = Box::new(GroupMessage::Raft(Message::new(term, body)));
        self.handle(Input::Peer { from: NodeId::numbered(1), message });
    }

    /// Puts a schedule that fires each second. Returns the messages that it has sent after 2.5 s, which is too short
    /// for a wall clock to settle.
    fn messages_of_a_schedule(&mut self) -> u64 {
        let timing = trine_protocol::queue::Timing { every_ms: 1_000, ..Default::default() };
        let definition = Box::new(Schedule { timing, ..Schedule::default() });
        let put = PutSchedule { queue: "q".into(), schedule: "each second".into(), definition };
        self.handle(request_input(1, None, self.now.mono_us + 60_000_000, put.into()));
        for _ in 0..50 {
            self.now = Now { mono_us: self.now.mono_us + 50_000, wall_ms: self.now.wall_ms + 50 };
            self.handle(Input::Tick);
            self.hear(2, Body::Appended { index: self.replica.group.raft.last_index(), round: self.round });
        }
        self.replica.group.machine.queue().len() as u64
    }
}

#[test]
fn a_leader_that_has_just_started_fires_schedules_if_its_clock_agrees_with_the_log() {
    assert_eq!(Successor::starting_at(LOG_WALL_MS).messages_of_a_schedule(), 2);
}

#[test]
fn a_leader_that_has_just_started_fires_none_if_its_clock_disagrees() {
    assert_eq!(Successor::starting_at(LOG_WALL_MS + 3_600_000).messages_of_a_schedule(), 0);
}

#[test]
fn a_leader_that_cannot_rule_out_an_outage_fires_schedules_unless_the_outage_was_long() {
    assert_eq!(Successor::told(LOG_WALL_MS + 300, false).messages_of_a_schedule(), 2);
    assert_eq!(Successor::told(LOG_WALL_MS + 60_000, false).messages_of_a_schedule(), 0);
}

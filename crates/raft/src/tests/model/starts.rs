//! Starting points for the search, each with budgets for future events.
//!
//! The number of states grows with the product of all possible events. Each start is therefore
//! tailored to one question: it plays a prefix like a script, and leaves budgets only for the
//! events that matter.

use trine_primitives::ids::NodeId;

use super::action::Action;
use super::properties::Reached;
use super::world::{Budget, Limits, World};
use crate::Body;
use crate::tests::cluster::Flight;

/// A starting point.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Start {
    /// Three nodes that have never had a leader. Two of them may campaign, and there is a proposal.
    Fresh,
    /// Like `Fresh`, but without the proposal, and with pre-votes that travel as ordinary messages.
    PreVotes,
    /// A leader with a committed no-op, slow disks, and a crash.
    SlowDisks,
    /// An election with a slow disk and a crash.
    SlowVotes,
    /// Figure 8 (b): node 1 led and left an entry on its own disk only; node 3 leads and has a
    /// different entry there.
    FigureEight,
    /// A follower with uncommitted entries meets the leader of a later term, which has committed
    /// others in their place.
    OldSuffix,
    /// Voters 1, 2, 3 and learners 4, 5, all with the same log. Leader 3 is asked to change the
    /// voters to 3, 4, 5.
    Exchange,
    /// Like `Exchange`, with a proposal in transit when the change is requested.
    ExchangeBehindProposal,
    /// Like `Exchange`, but only the leader has the joint entry when a further change is requested.
    TwoChanges,
    /// Leader 3 has sent the joint entry to all nodes and then disappears, so that both majorities
    /// are needed.
    JointElection,
    /// Voters 1, 2, 3 and learners 4, 5, with a proposal.
    Learners,
    /// Two entries are in transit, and messages may arrive more than once.
    Pipeline,
    /// Node 2 has committed entries of term 2, and a message from the previous leader is still in
    /// transit to it.
    LateMessage,
    /// Node 3's disk is still writing an entry that the leader of a later term has replaced.
    LateWrite,
    /// Node 3 has an entry of its own where the others have the joint entry, and only now receives
    /// theirs.
    CutByMembership,
    /// A leadership transfer, while another node may campaign.
    Transfer,
}

const EXCHANGE: &[(&[usize], &[usize])] = &[(&[3, 4, 5], &[])];

impl Start {
    pub(super) fn limits(self) -> Limits {
        let two = Limits { campaigners: &[1, 2], ..Limits::NONE };
        let old_voter = Limits { campaigners: &[1], ..Limits::NONE };
        match self {
            Self::Fresh => two,
            Self::PreVotes => Limits { pre_votes_travel: true, ..two },
            Self::SlowDisks => Limits { slow_disks: &[1, 2], crashers: &[1, 2], campaigners: &[3], ..Limits::NONE },
            Self::SlowVotes => Limits { slow_disks: &[3], crashers: &[3], ..two },
            Self::FigureEight => Limits { campaigners: &[1, 3], ..Limits::NONE },
            Self::OldSuffix => Limits { campaigners: &[1, 3], ..Limits::NONE },
            Self::Exchange | Self::ExchangeBehindProposal => Limits { changes: EXCHANGE, absent: &[5], ..old_voter },
            Self::TwoChanges => Limits { changes: &[(&[3, 4], &[])], absent: &[5], ..old_voter },
            Self::JointElection => Limits { absent: &[3], ..old_voter },
            Self::Pipeline => Limits { campaigners: &[3], ..Limits::NONE },
            Self::LateMessage => Limits { campaigners: &[1, 2], crashers: &[2], ..Limits::NONE },
            Self::LateWrite => Limits { slow_disks: &[3], crashers: &[3], ..old_voter },
            Self::CutByMembership => Limits { campaigners: &[3], ..Limits::NONE },
            Self::Learners => old_voter,
            Self::Transfer => Limits { campaigners: &[2, 3], ..Limits::NONE },
        }
    }

    pub(super) fn budget(self) -> Budget {
        let none = Budget::default();
        match self {
            Self::Fresh => Budget { timeouts: 2, proposals: 1, ..none },
            Self::PreVotes => Budget { timeouts: 2, ..none },
            Self::SlowDisks => Budget { timeouts: 1, proposals: 1, crashes: 1, ..none },
            Self::SlowVotes => Budget { timeouts: 2, crashes: 1, ..none },
            Self::FigureEight => Budget { timeouts: 2, ..none },
            Self::OldSuffix => Budget { timeouts: 1, heartbeats: 1, silences: 1, ..none },
            Self::Exchange | Self::ExchangeBehindProposal | Self::TwoChanges => {
                Budget { timeouts: 1, changes: 1, ..none }
            }
            Self::JointElection => Budget { timeouts: 1, ..none },
            Self::Pipeline => Budget { timeouts: 1, repeats: 1, ..none },
            Self::LateMessage => Budget { timeouts: 2, crashes: 1, ..none },
            Self::LateWrite => Budget { timeouts: 1, crashes: 1, ..none },
            Self::CutByMembership => Budget { timeouts: 1, heartbeats: 1, ..none },
            Self::Learners => Budget { timeouts: 1, proposals: 1, ..none },
            Self::Transfer => Budget { timeouts: 1, transfers: 1, proposals: 1, ..none },
        }
    }

    /// The situations that a search from here must reach.
    pub(super) fn reaches(self) -> &'static [Reached] {
        match self {
            Self::Fresh => &[Reached::Elected, Reached::TwoLeaders, Reached::Committed],
            Self::PreVotes => &[Reached::Elected, Reached::TwoLeaders],
            Self::SlowDisks => &[Reached::Elected, Reached::Committed],
            Self::SlowVotes => &[Reached::Elected],
            Self::FigureEight => &[Reached::EarlierTermNotCounted, Reached::Elected, Reached::Overwritten],
            Self::OldSuffix => &[Reached::Elected, Reached::Overwritten],
            Self::Exchange => &[Reached::Joint, Reached::JointLeft],
            Self::ExchangeBehindProposal => &[Reached::Joint, Reached::JointLeft, Reached::Committed],
            Self::TwoChanges => &[Reached::Elected],
            Self::JointElection => &[Reached::JointLeader, Reached::Joint, Reached::JointLeft],
            Self::Pipeline => &[Reached::Elected, Reached::Committed],
            Self::LateMessage => &[Reached::Elected, Reached::Overwritten],
            Self::LateWrite => &[Reached::Elected],
            Self::CutByMembership => &[Reached::Overwritten],
            Self::Learners => &[Reached::Committed, Reached::Elected],
            Self::Transfer => &[Reached::HandedOver, Reached::Committed],
        }
    }

    pub(super) fn world(self) -> World {
        let limits = Limits::NONE;
        let mut world = match self {
            Self::Fresh | Self::PreVotes | Self::SlowVotes => World::new(3, 3),
            Self::SlowDisks | Self::Transfer => {
                let mut world = World::new(3, 3);
                world.elect(&limits, 1);
                world
            }
            Self::FigureEight => figure_eight(),
            Self::OldSuffix => old_suffix(),
            Self::Exchange | Self::Learners => five(),
            Self::ExchangeBehindProposal => {
                let mut world = five();
                world.propose(&limits, 3);
                world.deliver_where(&limits, |_| true);
                world
            }
            Self::JointElection => {
                let mut world = five();
                assert!(world.change(&limits, 3, &[3, 4, 5], &[]), "nothing is in the way");
                world.deliver_where(&limits, |_| true);
                world.flights.clear();
                world
            }
            Self::Pipeline => {
                let mut world = World::new(3, 3);
                world.elect(&limits, 1);
                for proposals in [1, 0] {
                    world.budget.proposals = proposals;
                    world.propose(&limits, 1);
                }
                world
            }
            Self::LateMessage => late_message(),
            Self::LateWrite => late_write(),
            Self::CutByMembership => cut_by_membership(),
            Self::TwoChanges => {
                let mut world = five();
                assert!(world.change(&limits, 3, &[3, 4, 5], &[]), "nothing is in the way");
                world
            }
        };
        world.budget = self.budget();
        let absent = self.limits().absent;
        world.flights.retain(|_, flight| absent.iter().all(|number| NodeId::numbered(*number) != flight.to));
        world
    }
}

/// Node 1 led term 2 and has an entry there that no other node has. Node 2 has just elected node 3
/// in term 3, and everything node 3 sent was lost.
fn figure_eight() -> World {
    let limits = Limits::NONE;
    let mut world = World::new(3, 3);
    world.elect(&limits, 1);
    world.propose(&limits, 1);
    world.flights.clear();
    let without_one = Limits { absent: &[1], ..limits.clone() };
    world.elect_and_lose(&without_one, 3);
    // Node 1 learns of the new term, and of nothing else.
    world.crash(&limits, 1, 0);
    world.campaign(&limits, 1);
    world.flights.clear();
    world
}

/// Node 3 led term 1 and has an entry that no other node has. Node 1 leads term 2 and has committed
/// its own entry at that index.
fn old_suffix() -> World {
    let limits = Limits::NONE;
    let mut world = World::new(3, 3);
    world.elect(&limits, 3);
    world.propose(&limits, 3);
    world.flights.clear();
    world.crash(&limits, 3, 0);
    let without_three = Limits { absent: &[3], ..limits };
    world.elect(&without_three, 1);
    world
}

/// Node 1 led term 1, and the append with its last entry is still in transit to node 2. Nodes 2 and
/// 3 have moved on to term 2 without it.
fn late_message() -> World {
    let limits = Limits::NONE;
    let mut world = World::new(3, 3);
    world.elect(&limits, 1);
    world.propose(&limits, 1);
    let late = |flight: &Flight| flight.from == NodeId::numbered(1) && flight.to == NodeId::numbered(2);
    world.flights.retain(|_, flight| late(flight));
    let without_one = Limits { absent: &[1], ..limits };
    world.campaign(&without_one, 3);
    while world.deliver_where(&without_one, |flight| !late(flight)) > 0 {}
    assert!(world.leads(3) && world.raft(2).commit() == 2, "term 2 has committed its no-op");
    world
}

/// Node 1 of five led term 1, and node 3 is still writing its last entry. Node 2 leads term 2 and
/// has committed a different entry there.
fn late_write() -> World {
    let limits = Limits { slow_disks: &[3], ..Limits::NONE };
    let mut world = World::new(5, 5);
    world.elect(&Limits::NONE, 1);
    world.propose(&limits, 1);
    world.deliver_where(&limits, |flight| flight.to == NodeId::numbered(3));
    world.flights.clear();
    let others = Limits { absent: &[1, 3], ..limits };
    world.elect(&others, 2);
    assert_eq!(world.raft(2).commit(), 2, "term 2 has committed its no-op");
    world.budget.heartbeats = 1;
    let world = world.after(&limits, &Action::Heartbeat(2)).expect("node 2 leads");
    assert_eq!(world.members[2].writes.len(), 1, "the disk of node 3 has not finished");
    world
}

/// Voters 1, 2 and 3, with 3 as leader, and learners 4 and 5. All have the same log, and all of it
/// is committed.
fn five() -> World {
    let limits = Limits::NONE;
    let mut world = World::new(5, 3);
    world.elect(&limits, 3);
    assert!(world.change(&limits, 3, &[1, 2, 3], &[4, 5]), "nothing is in the way");
    world.settle(&limits);
    world
}

/// Node 1 replaces voters 1, 2, 3 by 1, 4, 5 and tells all nodes but node 3. Node 2, which does not
/// know of the change either, elects node 3, which leaves an entry of its own there. Node 1 leads
/// again and completes the change with nodes 4 and 5; node 3 receives only the beginning.
fn cut_by_membership() -> World {
    let limits = Limits::NONE;
    let mut world = World::new(5, 3);
    world.elect(&limits, 1);
    assert!(world.change(&limits, 1, &[1, 2, 3], &[4, 5]), "nothing is in the way");
    world.settle(&limits);
    assert!(world.change(&limits, 1, &[1, 4, 5], &[]), "nothing is in the way");
    world.flights.clear();
    // Node 2 does not know of the change yet, and elects node 3.
    let without_one = Limits { absent: &[1, 4, 5], ..limits.clone() };
    world.elect_and_lose(&without_one, 3);
    // Node 1 first campaigns in vain and learns of the new term. Nodes 2, 4 and 5 elect it in the
    // next one.
    let without_three = Limits { absent: &[3], ..limits.clone() };
    world.crash(&limits, 1, 0);
    world.campaign(&without_three, 1);
    world.campaign(&without_three, 1);
    // Only nodes 4 and 5 receive the end of the change, and node 3 receives nothing.
    let end = |flight: &Flight| match &flight.message.body {
        Body::Append { entries, .. } => {
            entries.iter().any(|it| it.membership.as_ref().is_some_and(|it| !it.is_joint()))
        }
        _ => false,
    };
    let told = |flight: &Flight| !end(flight) || [4, 5].map(NodeId::numbered).contains(&flight.to);
    while world.deliver_where(&without_three, told) > 0 {}
    assert!(world.leads(1) && !world.raft(1).change_in_progress(), "the joint state was left");
    world.flights.clear();
    world
}

/// Functions that play the prefix of a start.
impl World {
    /// Lets the node's election timeout run out and delivers all messages.
    fn elect(&mut self, limits: &Limits, number: usize) {
        self.campaign(limits, number);
        self.settle(limits);
        assert!(self.leads(number), "node {number} leads");
    }

    /// Elects the node and drops the messages that it sends as leader.
    fn elect_and_lose(&mut self, limits: &Limits, number: usize) {
        self.campaign(limits, number);
        while !self.leads(number) {
            assert!(self.deliver_where(limits, |flight| !matches!(flight.message.body, Body::Append { .. })) > 0);
        }
        self.flights.clear();
    }

    fn leads(&self, number: usize) -> bool {
        self.raft(number).role() == crate::Role::Leader
    }

    fn settle(&mut self, limits: &Limits) {
        while self.deliver_where(limits, |_| true) > 0 {}
    }

    /// Delivers the matching messages in transit and returns their number.
    pub(super) fn deliver_where(&mut self, limits: &Limits, wanted: impl Fn(&Flight) -> bool) -> usize {
        let flights = std::mem::take(&mut self.flights);
        let (now, later) = flights.into_iter().partition(|(_, flight)| wanted(flight));
        self.flights = later;
        let now: std::collections::BTreeMap<_, _> = now;
        for flight in now.values() {
            self.deliver(limits, flight);
        }
        now.len()
    }
}

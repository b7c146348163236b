//! The work and the state of a group's leader.
//!
//! [`Leadership`] holds all that a replica has only while it leads, and is dropped with the lead.
//!
//! | module | job |
//! | --- | --- |
//! | `requests` | proposes the commands that nodes send |
//! | `reads` | answers reads once a majority has confirmed the lead |
//! | `waiting_dequeues`, `lock_waits`, `job_waits` | keep the requests that wait for a message, a lock or the end of a job |
//! | `arriving` | counts the messages behind which a waiting dequeue can be proposed |
//! | `lock_turns` | asks whether a waiter is still there, before it gets its lock |
//! | `schedules` | proposes the messages of schedules |
//! | `abandoned_acquires` | cancels the acquires of clients that have disconnected |
//! | `wall_clock` | writes the wall clock's offset to the log |
//! | `handover` | passes the lead to a faster voter, or back to the first one |

pub(super) mod abandoned_acquires;
mod arriving;
mod handover;
pub(super) mod job_waits;
mod lock_turns;
pub(super) mod lock_waits;
pub(super) mod reads;
pub(super) mod requests;
mod schedules;
pub(super) mod waiting_dequeues;
pub(super) mod wall_clock;

use std::collections::{BTreeMap, VecDeque};

use crate::bugs::{self, Bug};
use crate::cache::Home;
use crate::ids::{Index, NodeId, Now};
use crate::raft::Role;

use crate::node::apply::{Read, Waiter};
use crate::node::bus::batches::Batches;
use crate::node::leader::lock_waits::{LockWaits, ReplyTo};
use crate::node::leader::waiting_dequeues::WaitingDequeues;
use crate::node::placement::supervisor::Supervisor;
use crate::node::requests::stream::Incoming;
use crate::node::{Command, Replica};

/// The leader's state for one term.
#[derive(Debug)]
pub(crate) struct Leadership {
    /// The cache's home.
    pub(crate) home: Home,
    /// The cache's writes that wait to share an entry.
    pub(crate) batches: Batches,
    /// The receivers of the results of entries that are not applied yet.
    pub(crate) waiting: BTreeMap<Index, Waiter>,
    /// The clients' commands among these: the (session, sequence) of each.
    under_way: BTreeMap<ReplyTo, (u64, u64)>,
    /// Those commands themselves, in log order, so that this node need not decode them.
    commands: VecDeque<(Index, Command)>,
    /// Reads that wait until a majority has confirmed the leader.
    pub(crate) reads: BTreeMap<u64, Read>,
    /// Dequeues that wait for messages.
    pub(crate) dequeues: WaitingDequeues,
    /// Requests that wait for a lock to change hands.
    pub(crate) lock_waits: LockWaits,
    /// Requests that wait for a job to end.
    pub(crate) job_waits: job_waits::JobWaits,
    firings: schedules::Firings,
    handover: handover::Handover,
    /// Moves the replicas of all groups. Idle in all groups but the first.
    pub(crate) supervisor: Supervisor,
    /// How far this leader has accepted the commands of each node.
    pub(crate) streams: Incoming,
    /// When the last message of each other node arrived.
    pub(crate) heard_us: BTreeMap<NodeId, u64>,
    /// The last `Tick` that this leader proposed, until its entry is applied.
    pub(crate) tick_index: Option<Index>,
}

impl Leadership {
    fn new(home: Home) -> Self {
        Self {
            home,
            batches: Batches::default(),
            waiting: BTreeMap::new(),
            under_way: BTreeMap::new(),
            commands: VecDeque::new(),
            reads: BTreeMap::new(),
            dequeues: WaitingDequeues::default(),
            lock_waits: LockWaits::default(),
            job_waits: job_waits::JobWaits::default(),
            firings: schedules::Firings::default(),
            handover: handover::Handover::default(),
            supervisor: Supervisor::default(),
            streams: Incoming::default(),
            heard_us: BTreeMap::new(),
            tick_index: None,
        }
    }

    /// Notes that a client's command is in the log, and will be answered when its entry is applied.
    pub(crate) fn proposed(&mut self, index: Index, reply_to: ReplyTo, command: (u64, u64)) {
        self.waiting.insert(index, Waiter::Client(reply_to));
        self.under_way.insert(reply_to, command);
    }

    /// Whether this very request is in the log and not applied yet. A duplicate would only add to the load that delays
    /// it.
    pub(crate) fn is_under_way(&self, reply_to: ReplyTo, command: (u64, u64)) -> bool {
        self.under_way.get(&reply_to) == Some(&command) && !bugs::has(Bug::ProposedWhileUnderWay)
    }

    /// The requests of all nodes for this command that are in the log and not applied yet.
    pub(crate) fn requests_under_way(&self, command: (u64, u64)) -> impl Iterator<Item = ReplyTo> {
        self.under_way.iter().filter(move |(_, other)| **other == command).map(|(reply_to, _)| *reply_to)
    }

    /// The command of the entry that is applied next, if this leader has kept it.
    pub(crate) fn take_command(&mut self, index: Index) -> Option<Command> {
        let (first_index, _) = self.commands.front()?;
        if *first_index != index {
            return None;
        }
        self.commands.pop_front().map(|(_, command)| command)
    }

    pub(crate) fn take_waiter(&mut self, index: Index) -> Option<Waiter> {
        let waiter = self.waiting.remove(&index)?;
        if let Waiter::Client(reply_to) = &waiter {
            self.under_way.remove(reply_to);
        }
        Some(waiter)
    }
}

impl Replica {
    /// Creates the [`Leadership`] when this node starts to lead in a new term, and drops it when the lead is lost.
    pub(crate) fn update_leadership(&mut self, now: Now) {
        let member = &mut self.member;
        if member.raft.role() != Role::Leader {
            let Some(leadership) = member.leadership.take() else { return };
            if bugs::has(Bug::WaitersKeptAcrossTerms) {
                member.deposed = leadership.waiting;
            }
            return self.requests.lost_leader();
        }
        let term = member.raft.term();
        if member.leadership.as_ref().is_none_or(|leadership| leadership.home.term() != term) {
            member.deposed.clear();
            let home = Home::new(self.setup.node, term, self.setup.cache(), now.mono_us);
            member.leadership = Some(Leadership::new(home));
            self.begin_term(now);
        }
    }
}

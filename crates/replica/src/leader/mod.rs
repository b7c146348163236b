//! The work and the state of a group's leader.
//!
//! [`Leadership`] holds all that a replica has only while it leads, and is dropped with the lead.
//!
//! | module | job |
//! | --- | --- |
//! | `role` | begins and ends a term as the leader, and keeps what outlasts it |
//! | `requests` | proposes the commands that nodes send |
//! | `tasks` | writes the task of each new job into its entry |
//! | `results` | passes the result of each applied entry to its waiter |
//! | `reads` | answers reads once a majority has confirmed the lead |
//! | `waiting_dequeues`, `lock_waits`, `job_waits` | keep the requests that wait for a message, a lock or the end of a job |
//! | `arriving` | counts the messages behind which a waiting dequeue can be proposed |
//! | `lock_turns` | asks whether a waiter is still there, before it gets its lock |
//! | `schedules` | proposes the messages of schedules |
//! | `requesters` | cancels the acquires of clients that have disconnected |
//! | `served` | remembers deliveries, in case that their answer is lost |
//! | `home`, `cache_entries`, `redis` | run the cache's home, propose its commands, and connect it to Redis |
//! | `reconcile`, `planning` | change the group's members, and decide which nodes hold which group |
//! | `upkeep` | the work of a tick |
//! | `wall_clock` | writes the wall clock's offset to the log |
//! | `handover` | passes the lead to a faster voter, or back to the first one |
//!
//! # Invariants
//! - A `Leadership` exists exactly as long as this node leads in one term.
//! - Each waiter has an entry that is in the log and not applied yet.
//! - The indexes and counts of the waiting requests agree with those requests.

mod arriving;
mod cache_entries;
mod dequeue_line;
mod handover;
mod home;
mod job_waits;
mod lock_turns;
mod lock_waits;
mod planning;
mod reads;
mod reconcile;
mod redis;
mod requesters;
pub(super) mod requests;
mod results;
pub(super) mod role;
mod schedules;
mod served;
mod tasks;
mod upkeep;
mod waiting_dequeues;
mod wall_clock;

use std::collections::{BTreeMap, VecDeque};

use crate::answer::ReplyTo;
use crate::cluster::placement::supervisor::Supervisor;
use crate::group::Group;
use crate::machine::command::Command;
use crate::stream::Incoming;
use cache_entries::CacheEntries;
use lock_waits::LockWaits;
use reads::Read;
use results::Waiter;
use role::Standby;
use trine_cache::Home;
use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::{Index, NodeId, Now};
use trine_primitives::ledger::Usage;
use waiting_dequeues::WaitingDequeues;

pub(crate) use home::announce_home;
pub use job_waits::JOB_WAITS_MAX;
pub(crate) use upkeep::until_due_ms;
pub use waiting_dequeues::POLLS_MAX;

/// The leader's state for one term.
#[derive(Debug)]
pub(crate) struct Leadership {
    standby: Standby,
    /// The connection to Redis, if that holds the cache's values.
    redis: redis::Link,
    /// The cache's home.
    home: Home,
    /// The cache's writes that wait to share an entry.
    cache_entries: CacheEntries,
    /// The receivers of the results of entries that are not applied yet.
    waiting: BTreeMap<Index, Waiter>,
    /// The clients' commands among these: the (session, sequence) of each.
    under_way: BTreeMap<ReplyTo, (u64, u64)>,
    /// Those commands themselves, in log order, so that this node need not decode them.
    commands: VecDeque<(Index, Command)>,
    /// Reads that wait until a majority has confirmed the leader.
    reads: BTreeMap<u64, Read>,
    /// The tickets of those among them that are confirmed, and wait for the barrier.
    reads_before_barrier: Vec<u64>,
    /// Dequeues that wait for messages.
    dequeues: WaitingDequeues,
    /// Requests that wait for a lock to change hands.
    lock_waits: LockWaits,
    /// Requests that wait for a job to end.
    job_waits: job_waits::JobWaits,
    firings: schedules::Firings,
    handover: handover::Handover,
    /// Moves the replicas of all groups. Idle in all groups but the first.
    supervisor: Supervisor,
    /// How far this leader has accepted the commands of each node.
    streams: Incoming,
    /// When the last message of each other node arrived.
    heard_us: BTreeMap<NodeId, u64>,
    /// Whether each new replica has the history of jobs, and when it has said so.
    histories: BTreeMap<NodeId, (bool, u64)>,
    /// The last `Tick` that this leader proposed, until its entry is applied.
    tick_index: Option<Index>,
}

impl Leadership {
    fn new(home: Home, standby: Standby) -> Self {
        Self {
            standby,
            redis: redis::Link::default(),
            home,
            cache_entries: CacheEntries::default(),
            waiting: BTreeMap::new(),
            under_way: BTreeMap::new(),
            commands: VecDeque::new(),
            reads: BTreeMap::new(),
            reads_before_barrier: Vec::new(),
            dequeues: WaitingDequeues::default(),
            lock_waits: LockWaits::default(),
            job_waits: job_waits::JobWaits::default(),
            firings: schedules::Firings::default(),
            handover: handover::Handover::default(),
            supervisor: Supervisor::default(),
            streams: Incoming::default(),
            heard_us: BTreeMap::new(),
            histories: BTreeMap::new(),
            tick_index: None,
        }
    }

    /// Notes that a client's command is in the log, and will be answered when its entry is applied.
    fn proposed(&mut self, index: Index, reply_to: ReplyTo, command: (u64, u64)) {
        self.waiting.insert(index, Waiter::Client(reply_to));
        self.under_way.insert(reply_to, command);
    }

    /// Whether this very request is in the log and not applied yet. A duplicate would only add to the load that delays
    /// it.
    fn is_under_way(&self, reply_to: ReplyTo, command: (u64, u64)) -> bool {
        self.under_way.get(&reply_to) == Some(&command) && !bugs::has(Bug::ProposedWhileUnderWay)
    }

    /// The requests of all nodes for this command that are in the log and not applied yet.
    fn requests_under_way(&self, command: (u64, u64)) -> impl Iterator<Item = ReplyTo> {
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

    fn take_waiter(&mut self, index: Index) -> Option<Waiter> {
        let waiter = self.waiting.remove(&index)?;
        if let Waiter::Client(reply_to) = &waiter {
            self.under_way.remove(reply_to);
        }
        Some(waiter)
    }

    /// Notes that a message of another node has arrived.
    pub(crate) fn heard(&mut self, node: NodeId, now: Now) {
        self.heard_us.insert(node, now.mono_us);
    }

    /// How many requests wait here, and whose they are.
    pub(crate) fn usage(&self) -> impl Iterator<Item = Usage> {
        self.dequeues.usage().chain(self.lock_waits.usage()).chain(self.job_waits.usage())
    }

    pub(crate) fn waiting_dequeues(&self) -> usize {
        self.dequeues.len()
    }

    pub(crate) fn check_invariants(&self, group: &Group) {
        assert_eq!(self.home.term(), group.raft.term(), "the term of the leader's state");
        let unapplied = group.machine.applied().index + 1..=group.raft.last_index();
        for index in self.waiting.keys().chain(&self.tick_index) {
            assert!(unapplied.contains(index), "entry {index} has a waiter, and is not in {unapplied:?}");
        }
        let count = |which: fn(&Waiter) -> bool| self.waiting.values().filter(|waiter| which(waiter)).count();
        assert!(self.under_way.len() <= count(|waiter| matches!(waiter, Waiter::Client(_))), "commands under way");
        self.dequeues.check_invariants(count(|waiter| matches!(waiter, Waiter::Dequeue { .. })));
        self.lock_waits.check_invariants();
        self.job_waits.check_invariants();
        self.cache_entries.check_invariants();
    }
}

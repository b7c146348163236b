//! Runs a whole Trine cluster on a virtual clock, decided by one seed.
//!
//! The simulator stands in for the server. It drives the same [`Replica`](trine_replica::Replica)s, one for
//! every node and group, and performs their effects in the order of the fields. Time, network, disks and clients are
//! simulated, and everything random comes from the seed. So the seed alone replays a failure:
//!
//! ```text
//!   cargo run --release -p trine-sim -- --seeds 50000               many seeds, every promise checked in each
//!   cargo run --release -p trine-sim -- --keep-going                goes on past failing seeds, and lists them
//!   cargo run --release -p trine-sim -- --seed 109 --trace          one seed, one line per event
//!   cargo run --release -p trine-sim -F bugs -- --bugs              plants each known bug: a seed has to find it
//!   cargo run --release -p trine-sim -- --world-of JointLeftEarly   no bug, in the worlds in which that one is looked for
//! ```
//!
//! # The parts
//! ```text
//!   run ──▶ faults ──▶ cluster ──▶ clients, redis ──▶ world ◀╌╌ reads ╌╌ checker
//! ```
//!
//! | module | what it has |
//! | --- | --- |
//! | `run` | the event loop and the phases |
//! | `faults` | what breaks, each fault with its own state |
//! | `cluster` | the stand-in for the server, which drives the replicas |
//! | `clients`, `workload` | how clients send and retry, and what they ask |
//! | `redis` | the Redis behind the cache |
//! | `world` | nodes, network and schedule |
//! | `checker` | what must hold |
//! | `swarm`, `bank` | what a seed decides, and the worlds in which planted bugs are looked for |
//!
//! # What a seed decides
//! Each seed draws its own [`Swarm`]:
//!
//! - 1 to 7 nodes, 1 to 64 groups, some clients that share a few hot keys, clocks that run at different rates, and
//!   small limits. Some limits are so small that a replica needs a snapshot after missing a few entries.
//! - Network faults: messages are lost, duplicated, delayed, reordered, or dropped by a full inbox. Connections break.
//!   Links are cut one way or both ways, in the shapes that have stopped real clusters (`faults::partitions`).
//! - Process faults: a process pauses or crashes, with or without a power cut. A machine pauses with its clocks. Wall
//!   clocks jump and leap. A node comes back on an old copy of its disk (`faults::old_copies`).
//! - Disk faults: a disk is slow, stalls, is full, or fails a write or a sync. Half of the seeds run the real log over
//!   bytes in memory ([`ByteDisk`](trine_storage::simulated::ByteDisk)): a power cut loses any of the blocks that no
//!   sync covered and tears one, and bits flip in durable data. A node that finds such damage stays down for good.
//! - In three of ten seeds a replica's task does not run at once, and then takes all inputs that have arrived
//!   (`world::turns`). One seed in three has managed queues.
//! - In three of ten seeds an operator adds, removes and replaces nodes (`faults::churn`).
//! - In three of ten seeds an operator gives wrong flags, moves nodes, empties disks and bootstraps the cluster again
//!   (`faults::mistakes`), or restores a backup (`faults::restores`).
//! - In one seed of four Redis is the cache's main memory. It answers late, loses connections and goes away (`redis`).
//! - One seed in four runs two versions of Trine in one cluster, and installs them node by node (`cluster::versions`).
//! - One seed in six starts from the logs of an old feature level, with unequal checkpoints and uncommitted tails
//!   (`cluster::old_logs`).
//! - In two seeds of three, workers use transactions: bookmarks under a delivery, hand-offs with headers and a cache
//!   write.
//! - In one seed of two, clients write keys in batches. In half of these, evictable values fill a small main memory.
//! - In one seed of three, clients use jobs: unique keys, joins whose senders die half-way, cancels with
//!   late writes, waits for a job, snoozes, declines, give-backs, holds, rates and maximums, deletions, and schedules with
//!   pauses.
//! - One seed in six has tenants that appear once, give-backs under rates, partitions whose number changes, and
//!   dead-letter queues with moves back (`workload::progress`).
//! - One seed in six has dead letters, move tasks and topics, with targets that are full or deleted, and with purges,
//!   cancels, redrives and signals beside them (`workload::transfers`). Some of its topics adopt messages.
//! - One seed in twelve has jobs with steps, signals and calls, which are sent under a fence, and retried, moved and
//!   removed in bulk (`workload::workflows`). It also has the commands that no other workload sends (`workload::rare`).
//! - In both, workers emit events and save progress, and readers follow those jobs as they move (`workload::job_data`).
//!
//! Only the worlds of the bank check receives against a model (`workload::moves`).
//!
//! It also draws [`Hazards`], the faults around the replicas:
//!
//! - Clients hang up at any step of a request, and then ask again or abandon it (`clients::hang_ups`). Answers wait for their
//!   task in the client while notices pass them.
//! - Clients use offered sessions, and repeat a first command after its session has expired (`clients::offers`).
//! - Work takes time: a replica is busy for each entry that it applies and each record that it restores.
//! - A machine reboots, and its monotonic clock is reset. Groups shrink to one voter, who restarts at that moment.
//! - Another program writes to Redis (`redis::outsider`). Redis is full or fails reads, and its connection drops notices.
//! - In one seed of thirteen a process or a machine pauses, or links are cut, for up to 90 s (`faults::long`).
//! - In one seed of twelve the nodes have zones, die for good and flap, and the planner must come to rest (`faults::zones`).
//! - In about one seed of twelve the nodes run short of space, while a worker repeats its sends (`faults::shortages`).
//! - A few seeds have nodes that are 170 ms of round trip apart, and a few have no fault of a node, link or disk.
//!
//! One seed in ten has a single lasting fault instead, such as a slow disk or narrow links (`faults::outages`).
//!
//! A phase with faults is followed by a healthy one, in which every group must have a leader and every client must get
//! its answer.
//!
//! # What is checked
//! - After every event: each term has one leader, and nobody is elected while another node holds the leader lease. Logs
//!   match, committed entries neither change nor vanish, and no node votes twice in a term. The cache lines that are
//!   valid at that instant have a single writer or many readers.
//! - With every answer, for queues: no message is lost after its enqueue was answered, and none is delivered after its
//!   acknowledgement. Messages that reach a node in one order enter the queue in that order, and first deliveries keep
//!   it. Managed queues also keep times to live, priorities, limits, pauses and purges.
//! - For locks: one holder at a time, and growing tokens.
//! - For grants: a lock that a client has received is in the leader's state until its lease ends or the client lets go,
//!   and no node gives back a delivery that a client has received.
//! - For the cache: no read, hit or miss, is older than the newest version that was complete when the read began. An
//!   atomic batch is seen as a whole. Only evictable values are evicted, and no write is refused while they take its
//!   space.
//! - For all: a refused command never takes effect.
//! - For transactions: all steps happen in one entry or none does, a write depends on the newest delivery, and headers
//!   stay with their message.
//! - For jobs, with every committed entry (`checker::jobs`): one message for each fire time of a schedule,
//!   and one holder of a unique key. No rate is exceeded, and none is under-used by more than a tenth while a consumer
//!   asks. A join fires once, when its members have finished. Nothing of a cancelled job is written.
//! - For moves, likewise: a message leaves its queue only after another has stored its copy, and keys keep their order.
//! - For progress, likewise: no job is passed over beyond the documented bound, a give-back costs no rate, a job that
//!   moves stays the same job, no partition strands a message, and every move ends after the faults.
//! - For transfers, likewise: each job is in exactly one place, each subscribed queue gets each matching message once
//!   and in order, and everything arrives after the faults.
//! - For steps, likewise: no outcome changes, no signal or result is lost, no call is sent twice, no bulk retry runs a
//!   call that was given up, and every job that waits is woken.
//! - For the data of jobs: only the newest delivery writes, each event is stored once and all readers see it at the same
//!   offset, and every value comes back as it was stored, also after a move, a repair or a restore.
//! - For old logs: their messages stay or stay acknowledged, and no group serves before its barrier.
//! - For damage: a damaged body ends no node and is repaired in the end, and a rebuild gives up no write.
//!   One world of the bank damages every copy of a message, and each replica must report that (`faults::last_copy`).
//! - For sends: an id is remembered for its `dedup_ms`, and a job passes a shortage only with `uses_reserve`.
//! - For load: no step is busy with the state for an election timeout, no command is proposed while it is under way,
//!   and no wait holds back the results of short commands.
//! - For availability, in the seeds with a single fault: while a majority is healthy, each client is served within 3 s.
//! - At the end: every node reads what Redis has, a new key can be cached, and, in seeds without faults, no lock is
//!   left with a client that hung up.
//!
//! # What the seeds must reach
//! Rare branches of the code carry marks ([`trine_primitives::marks`]). `trine-sim` prints how often each branch ran, each
//! kind of message arrived and each fault struck, and names those that no seed reached. `tests/seeds.rs` fails if its
//! seeds miss more than a few, or never send some command that changes state.
//!
//! # The bugs that the seeds must find
//! Each [`Bug`](trine_primitives::bugs::Bug) can be planted. The [`BANK`] lists each with a precedent from the field and a
//! seed that finds it; [`MODELLED`] lists those that other tests find. `tests/seeds.rs` asserts that those seeds find
//! their bugs, and that the same seeds pass without them. `trine-sim --bugs` searches for all of them from seed 0.
//!
//! # Caveats
//! - Bits flip on fewer nodes than a majority of any group's voters, and never in the state store, which is a model of
//!   sled.
//! - Seeds in which bits flip have no operator, so a node with a damaged disk is never replaced.
//! - If all nodes that a node knows are replaced while it is away, it hears nobody when it returns. The audit asks
//!   nothing of it: such a node has to be replaced as well.
//!
//! # What it cannot see
//! - The code around the replicas: sockets, threads, HTTP, the command line, the files of backups, and requests that
//!   span groups. Tests with real processes cover it.
//! - The client, apart from the state of its client-side cache: its windows, subscriptions, choice of partitions and
//!   clock. There are no futures here; `tests/cluster/clients/dropped.rs` of the server drops the real ones at each
//!   await.
//! - The libraries for Redis and sled, and our code that calls them. `DroppedNoticeSwallowed` and
//!   `CheckpointErrorSwallowed` are planted in their models: they show that the checks notice a swallowed error, not
//!   that the real code has none.
//! - Size. No run has gigabytes of state or thousands of waiters, memory is free, and every entry costs
//!   the same. So limits in bytes and the budgets of an entry are not reached.
//! - A message that a process sent before it died and that arrives after its restart.

mod bank;
mod checker;
mod clients;
mod cluster;
mod event;
mod faults;
mod redis;
mod run;
mod swarm;
mod workload;
mod world;

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};

pub use bank::{BANK, Case, MODELLED};
use cluster::Cluster;
pub use faults::fault_names;
pub use faults::long::{LongFault, Silence};
pub use faults::mistakes::Mistakes;
pub use faults::outages::Outage;
pub use redis::RedisFaults;
use run::Run;
pub use swarm::hazards::Hazards;
pub use swarm::{DiskFaults, Every, NetworkFaults, Options, ProcessFaults, RATE_PPM_MAX, Swarm};
pub use world::kinds::KINDS;

use trine_primitives::marks::counting;
use trine_protocol::Command;

/// The result of one run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The seed.
    pub seed: u64,
    /// Events that happened.
    pub events: u64,
    /// Operations of clients that were answered.
    pub answered: u64,
    /// Operations of clients that were not answered, by what the client knows: the error, or `unknown`.
    pub failed: BTreeMap<&'static str, u64>,
    /// How often leadership of a group moved to another node while clients waited for answers.
    pub leader_changes_under_load: u64,
    /// Terms that had a leader, over all groups.
    pub elections: u64,
    /// Reads that a node answered from its own cache lines.
    pub read_hits: u64,
    /// Faults by kind.
    pub faults: BTreeMap<&'static str, u64>,
    /// Messages that arrived, by kind.
    pub delivered: BTreeMap<&'static str, u64>,
    /// The commands that replicas were sent.
    pub commands: BTreeSet<Command>,
    /// Rare branches that ran, and how often.
    pub marks: BTreeMap<&'static str, u64>,
    /// How often each rule of receives, moves, progress, transfers and steps was put to the test, if the run has them.
    pub rules: BTreeMap<&'static str, u64>,
    /// Virtual time that passed, in microseconds.
    pub virtual_us: u64,
    /// The first broken promise or invariant, if any.
    pub violation: Option<Violation>,
    /// A hash of all events. Two runs of one seed must have the same.
    pub trace_hash: u64,
    /// One line per event, if [`Options::trace`] asks for it.
    pub trace: Vec<String>,
}

/// A broken promise or invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The number of the event.
    pub step: u64,
    /// The reason.
    pub what: String,
}

/// Runs a whole cluster under one seed, to its end or to the first violation. A panic of a replica counts as a
/// violation.
pub fn run(seed: u64, options: &Options) -> Report {
    let mut run = Run::new(seed, options);
    // After a panic the cluster is only read, never run again, so it need not be unwind safe.
    let (checked, marks) = counting(|| catch_unwind(AssertUnwindSafe(|| run.complete())));
    let checked = checked.unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
        Err(format!("panic: {}", text.unwrap_or_default()))
    });
    let Cluster { world, checkers, .. } = run.cluster;
    let step = world.trace.events();
    Report {
        seed,
        events: step,
        elections: checkers.consensus.elections(),
        marks,
        rules: checkers.services.jobs.reached(),
        virtual_us: world.now_us(),
        violation: checked.err().map(|what| Violation { step, what }),
        trace_hash: world.trace.hash(),
        trace: world.trace.into_lines(),
        ..world.counts
    }
}

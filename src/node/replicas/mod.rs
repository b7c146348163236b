//! Creates the replicas of a node from its configuration and its disk, and starts a task for each.

pub(crate) mod cache_lines;
pub(crate) mod inbox;
pub(crate) mod reply_table;
pub(crate) mod task;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use cache_lines::SharedLines;
use inbox::Inbox;
use reply_table::ReplyTable;
use task::{GroupHealth, Shell};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use trine_primitives::ids::GroupId;
use trine_primitives::level;
use trine_protocol::placement::Ring;
use trine_replica::placement::Planning;
use trine_replica::repair::ScrubTiming;
use trine_replica::start::Start;
use trine_replica::{Replica, Roster, Setup, Timing};
use trine_runtime::clock;
use trine_runtime::mutex::Mutex;
use trine_settings::{QueueMetricsArgs, ServeConfig, TimingArgs, prefix};
use trine_storage::{Recovered, StateDisk, read_records, redis};

use super::background::transfers::WorkList;
use super::disk::NodeDisk;
use super::disk::history::NodeHistory;
use super::disk::wipe::Wiped;
use super::health::meter::Meter;
use super::peers::latencies::Latencies;
use super::startup::error::ServeError;
use super::startup::memory_budget::Budget;
use crate::native::Outbox;

const LOG_TARGET: &str = "trine::server::replicas";

/// The handle by which other tasks reach the replica of one group.
#[derive(Clone, Debug)]
pub(crate) struct GroupHandle {
    pub(crate) inbox: Arc<Inbox>,
    pub(crate) health: watch::Receiver<GroupHealth>,
    pub(crate) work: Arc<WorkList>,
    pub(crate) last_move: Arc<AtomicU64>,
    pub(crate) wiped: Arc<Wiped>,
}

/// The resources that all replicas of a node share.
pub(crate) struct SharedResources {
    pub(crate) lines: Arc<SharedLines>,
    pub(crate) replies: Arc<ReplyTable>,
    pub(crate) outbox: Outbox,
    pub(crate) disk: Arc<NodeDisk>,
    pub(crate) history: Arc<NodeHistory>,
    /// Gets each roster that is newer than the last one.
    pub(crate) received_roster: watch::Sender<Roster>,
    /// The main memory of the cache, if the nodes do not keep it.
    pub(crate) redis: Option<redis::Server>,
    pub(crate) queue_metrics: QueueMetricsArgs,
    /// Stops the node; called with the reason.
    pub(crate) fatal: fn(&str),
}

impl SharedResources {
    /// Starts a task for each replica, which takes its inputs from the inbox at the same position.
    pub(crate) fn start(
        &self,
        replicas: Vec<Replica>,
        inboxes: &[Arc<Inbox>],
        stop: &CancellationToken,
    ) -> (JoinSet<()>, Vec<GroupHandle>) {
        let ring = Arc::new(Ring::new(inboxes.len() as u32).expect("the start has checked the number of groups"));
        let mut tasks = JoinSet::new();
        let mut groups = Vec::new();
        for ((number, replica), inbox) in (0..).zip(replicas).zip(inboxes) {
            let group = GroupId(number);
            let (health_sender, health) = watch::channel(task::not_started(group));
            let work = Arc::<WorkList>::default();
            let last_move = Arc::new(AtomicU64::new(0));
            groups.push(GroupHandle {
                inbox: Arc::clone(inbox),
                health,
                work: Arc::clone(&work),
                last_move: Arc::clone(&last_move),
                wiped: Arc::default(),
            });
            let shell = Shell {
                group,
                inbox: Arc::clone(inbox),
                lines: Arc::clone(&self.lines),
                replies: Arc::clone(&self.replies),
                outbox: self.outbox.clone(),
                disk: Arc::clone(&self.disk),
                health: health_sender,
                history: Arc::clone(&self.history),
                work,
                last_move,
                received_roster: self.received_roster.clone(),
                main_memory: self
                    .redis
                    .clone()
                    .map(|server| super::redis::start(group, Arc::clone(&ring), server, Arc::clone(inbox))),
                meter: Meter::new(group),
                queue_metrics: self.queue_metrics.clone(),
                latencies: Latencies::default(),
                fatal: self.fatal,
            };
            tasks.spawn(task::run(replica, shell, stop.clone()));
        }
        (tasks, groups)
    }
}

/// The Redis that `--main-memory` names, if it is given.
pub(crate) fn redis_server(config: &ServeConfig, cluster_id: u64) -> Result<Option<redis::Server>, ServeError> {
    let Some(url) = &config.main_memory else { return Ok(None) };
    let ca = config.flags.main_memory_ca.as_ref().map(std::fs::read).transpose();
    let ca = ca.map_err(|error| ServeError::MainMemory(format!("--main-memory-ca: {error}")))?;
    let ca = ca.map(|bytes| trine_protocol::saved::pem(bytes).into_bytes());
    redis::Server::new(url.reveal(), cluster_id, ca).map(Some).map_err(ServeError::MainMemory)
}

/// Creates the replica of each group, with the state that was recovered from disk.
pub(crate) fn create(
    config: &ServeConfig,
    start: &Start,
    mut recovered: BTreeMap<GroupId, Recovered>,
    state: &StateDisk,
) -> Result<Vec<Replica>, ServeError> {
    let now = clock::now();
    let timing = timing(config);
    let mut setups = VecDeque::new();
    for group in (0..config.flags.groups).map(GroupId) {
        let seed = getrandom::u64().map_err(ServeError::Random)?;
        let build = level::this_build(config.flags.rehearse_next_level);
        let setup = Setup::of(start, group, build, seed, timing.clone());
        let planning =
            Some(Planning { groups: config.flags.groups, zone: config.flags.zone.clone().unwrap_or_default() });
        let setup = Setup { redis: config.main_memory.is_some(), planning, ..setup };
        let found = recovered.remove(&group).unwrap_or_default();
        setups.push_back((setup, found));
    }

    // A large state takes seconds of one core, so the groups are loaded side by side.
    let threads = std::thread::available_parallelism().map_or(1, usize::from).saturating_mul(2).min(setups.len());
    let (setups, loaded) = (Mutex::new(setups), Mutex::new(BTreeMap::new()));
    let load_next = || {
        let (setup, found) = setups.lock().pop_front()?;
        let group = setup.group;
        let read = read_records(state, group, |records| Replica::with_records(setup, found, records, now));
        let replica =
            read.map_err(ServeError::from).and_then(|it| it.map_err(|source| ServeError::State { group, source }));
        loaded.lock().insert(group, replica);
        Some(())
    };
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| while load_next().is_some() {});
        }
    });
    std::mem::take(&mut *loaded.lock()).into_values().collect()
}

/// The times and limits of a replica.
fn timing(config: &ServeConfig) -> Timing {
    let scrub = (!config.is_ephemeral).then(|| ScrubTiming::for_groups(config.flags.groups));
    let mut timing = Timing { scrub, dead_after_us: config.flags.dead_after * 1_000, ..Timing::default() };
    replace_times(&mut timing, config.flags.timing);
    if config.flags.no_auto_upgrade {
        timing.auto_upgrade_us = None;
    }
    if config.is_ephemeral {
        // A new node gets its bus lease at the third attempt, and a start waits for that.
        timing.cache.retry_us /= 10;
    }
    if config.set.is_some() {
        // Waits for all founders, without a time limit. Kubernetes replaces lost volumes without asking anybody, so an
        // absent founder may have the only data.
        timing.gather_us = u64::MAX / 2;
    }
    timing.cache.through = prefixes("--write-through", &config.flags.write_through);
    // Versions before 0.3.0 split an item at spaces. Each word counts as a prefix too, so that its keys stay
    // write-through after an upgrade.
    let words =
        config.flags.write_through.iter().filter(|item| item.contains(' ')).flat_map(|item| item.split_whitespace());
    timing.cache.through.extend(words.map(|word| prefix::start(word).to_owned()));
    timing.cache.write_back = prefixes("--write-back", &config.flags.write_back);
    timing.cache.evictable = prefixes("--evictable", &config.flags.evictable);
    timing.cache.memory_bytes_max = (config.flags.cache_mb as usize).saturating_mul(1024 * 1024);
    Budget::of(config).divide(&mut timing);
    timing
}

fn prefixes(flag: &str, items: &[String]) -> Vec<String> {
    for item in items.iter().filter(|item| item.contains(' ')) {
        tracing::warn!(target: LOG_TARGET, "{flag} '{item}' is one prefix with a space in it: for several, give each an item of its own");
    }
    // No error, because released versions start with such a prefix.
    for item in items.iter().filter(|item| prefix::pattern(item).is_err()) {
        tracing::warn!(target: LOG_TARGET, "{flag} '{item}' has a `*` before its end, which matches only a `*` in a key");
    }
    items.iter().map(|item| prefix::start(item).to_owned()).collect()
}

/// Replaces the default times that the arguments set.
fn replace_times(timing: &mut Timing, args: TimingArgs) {
    let set = |time_us: &mut u64, ms: Option<u64>| *time_us = ms.map_or(*time_us, |ms| ms * 1_000);
    timing.auto_upgrade_us = args.auto_upgrade_ms.map(|ms| ms * 1_000).or(timing.auto_upgrade_us);
    set(&mut timing.heartbeat_us, args.heartbeat_ms);
    set(&mut timing.election_us_min, args.election_ms);
    set(&mut timing.election_us_max, args.election_ms.map(|ms| ms * 2));
    set(&mut timing.leader_lease_us, args.leader_lease_ms);
    set(&mut timing.cache.lease_us, args.bus_lease_ms);
    set(&mut timing.cache.dirty_us_max, args.dirty_ms_max);
    if args.bus_lease_ms.is_some() {
        timing.cache.renew_us = timing.cache.lease_us / 4;
    }
}

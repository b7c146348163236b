//! Watches the free space on this node's disk and in its memory, and reports shortages to the other nodes.
//!
//! ```text
//!   disk, memory ──measured──▶ FreeSpace ──▶ every replica here: refuses what grows
//!                              │   ▲
//!                 with a ping  ▼   │  with a ping
//!                              other nodes
//! ```
//!
//! Free space is short below a reserve ([`Budget::disk_reserve`], `--memory-reserve`), and until a quarter more than
//! the reserve is free. Before memory is short, cache lines are evicted, see [`relief`].
//! Before either is short, evictable values are, see [`room`].
//!
//! A shortage is *dire* if so little is left that only requests which add nothing are served. A node's *news* is its
//! encoded shortage, which travels with its pings.
//!
//! # Invariants
//! - A node is measured before it takes its first request.
//! - Another node's report expires after [`REPORT_US_MAX`], so a dead node blocks no requests.
//!
//! # Caveats
//! - Between two measurements a node may use up [`MEASURE_EVERY`] worth of writes. The reserve allows for this.
//! - An idle node with enough space notices only after [`IDLE_US`] that another program has taken it.

mod memory;
mod relief;
mod room;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use trine_cache::Room;
use trine_primitives::ids::NodeId;
use trine_primitives::record;
use trine_replica::effect::Input;
use trine_replica::free_space::{Shortage, Shortages};
use trine_replica::placement::Capacity;
use trine_runtime::clock;
use trine_runtime::mutex::Mutex;
use trine_settings::ServeConfig;
use trine_telemetry::metrics;

use super::history::NodeHistory;
use crate::node::replicas::inbox::Inbox;
use crate::node::startup::memory_budget::Budget;
use memory::MemoryReader;
use relief::Relief;

const LOG_TARGET: &str = "trine::server::free_space";

/// Time between two measurements.
const MEASURE_EVERY: Duration = Duration::from_millis(100);
/// The same on an idle node with enough space.
const IDLE_US: u64 = 1_000_000;
/// How long another node's report of a shortage counts. The node repeats the report every second.
const REPORT_US_MAX: u64 = 5_000_000;
/// Measurements between two reports of a lasting shortage.
const MEASUREMENTS_PER_REPORT: u32 = 10;
/// Longest report of another node.
const NEWS_BYTES_MAX: usize = 8 * 1024;

/// The size and the free bytes of a disk or a memory.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Measured {
    what: String,
    size: u64,
    free: u64,
    reserve: u64,
}

impl Measured {
    /// The shortage, if there is one. A shortage lasts until a quarter more than the reserve is free.
    /// `lasts` says that the previous measurement has found one.
    fn shortage(&self, lasts: bool) -> Option<Shortage> {
        let needed = if lasts { self.reserve.saturating_add(self.reserve / 4) } else { self.reserve };
        let Self { what, size, free, reserve } = self.clone();
        (free < needed).then_some(Shortage { what, size, free, reserve })
    }
}

/// Measures this node.
#[derive(Debug)]
pub(crate) struct Gauge {
    data_dir: PathBuf,
    disk_reserve: u64,
    history: Arc<NodeHistory>,
    memory: MemoryReader,
    relief: Relief,
    /// Bytes that the cache's lines of each group may take after the last measurement; None if the limit is not
    /// reduced.
    lines_bytes_max: Option<u64>,
    groups: u32,
    cache_mb: Arc<AtomicU32>,
    /// The room for evictable values after the last measurement.
    room: Room,
    /// The bounds of the cache that the replicas know.
    told: Option<(u32, Room)>,
    /// The space for a further group after the last measurement, and what the replica of group 0 knows of it.
    spare: Capacity,
    told_spare: Option<Capacity>,
    disk_is_short: bool,
    memory_is_short: bool,
}

impl Gauge {
    pub(crate) fn new(config: &ServeConfig, history: Arc<NodeHistory>) -> Self {
        let data_dir = config.flags.data_dir.canonicalize().unwrap_or_else(|_| config.flags.data_dir.clone());
        let budget = Budget::of(config);
        Self {
            data_dir,
            disk_reserve: budget.disk_reserve(),
            history,
            memory: MemoryReader::new(config.flags.memory_reserve_mb),
            relief: Relief::new(budget.lines_bytes_max(), config.flags.groups),
            lines_bytes_max: None,
            groups: config.flags.groups,
            cache_mb: Arc::clone(&config.cache_mb),
            room: room::of(&[], None, config.flags.groups),
            told: None,
            spare: Capacity::default(),
            told_spare: None,
            disk_is_short: false,
            memory_is_short: false,
        }
    }

    /// The current shortage: a dire one first, then the disk. Blocks.
    fn measure(&mut self) -> Option<Shortage> {
        let disk = disk(&self.data_dir, self.disk_reserve);
        let memory = self.memory.measure();
        // The history goes first, so its bytes are free for values and for further groups.
        let usable = disk
            .clone()
            .map(|disk| Measured { free: disk.free + self.history.make_room(disk.free, disk.reserve), ..disk });
        self.room = room::of(&memory, usable.as_ref(), self.groups);
        self.spare = room::capacity(&memory, usable.as_ref());
        let disk = disk.and_then(|disk| disk.shortage(self.disk_is_short));
        self.lines_bytes_max = self.relief.note(&memory);
        let memory = worst(memory.into_iter().filter_map(|memory| memory.shortage(self.memory_is_short)));
        self.disk_is_short = disk.is_some();
        self.memory_is_short = memory.is_some();
        let flag = |short: bool| f64::from(u8::from(short));
        metrics::process().disk_is_short.set(flag(self.disk_is_short));
        metrics::process().memory_is_short.set(flag(self.memory_is_short));
        worst(disk.into_iter().chain(memory))
    }
}

fn worst(shortages: impl Iterator<Item = Shortage>) -> Option<Shortage> {
    shortages.min_by_key(|shortage| !shortage.is_dire())
}

/// The file system of a directory; None if it cannot be measured.
fn disk(path: &Path, reserve: u64) -> Option<Measured> {
    let disk = rustix::fs::statvfs(path).ok()?;
    let size = disk.f_blocks.saturating_mul(disk.f_frsize);
    let free = disk.f_bavail.saturating_mul(disk.f_frsize);
    // Some network file systems have no size.
    (size > 0).then(|| Measured { what: format!("the disk of {}", path.display()), size, free, reserve })
}

/// This node's knowledge of the free space on all nodes.
#[derive(Debug)]
pub(crate) struct FreeSpace {
    node: NodeId,
    inboxes: Vec<Arc<Inbox>>,
    /// This node's report to the others; empty if it has enough space.
    news: watch::Sender<Bytes>,
    /// The nodes that are short of space, each with the expiry of its report.
    known: Mutex<BTreeMap<NodeId, Report>>,
}

#[derive(Clone, Debug)]
struct Report {
    shortage: Shortage,
    until_us: u64,
}

impl FreeSpace {
    pub(crate) fn new(node: NodeId, inboxes: Vec<Arc<Inbox>>) -> Self {
        Self { node, inboxes, news: watch::Sender::new(Bytes::new()), known: Mutex::default() }
    }

    /// This node's report to the others.
    pub(crate) fn news(&self) -> watch::Receiver<Bytes> {
        self.news.subscribe()
    }

    /// Records another node's report on its free space.
    pub(crate) fn hear(&self, from: NodeId, news: &[u8]) {
        // An empty report means enough space. The first release always sends one.
        let said = (!news.is_empty() && news.len() <= NEWS_BYTES_MAX).then(|| record::decode(&[], news).ok()).flatten();
        self.note(from, said, clock::mono_us().saturating_add(REPORT_US_MAX));
    }

    fn note(&self, node: NodeId, shortage: Option<Shortage>, until_us: u64) {
        self.change(|known| match shortage {
            Some(shortage) => drop(known.insert(node, Report { shortage, until_us })),
            None => drop(known.remove(&node)),
        });
    }

    /// Removes the expired reports.
    fn expire(&self, now_us: u64) {
        self.change(|known| known.retain(|_, report| report.until_us > now_us));
    }

    /// Changes the known shortages, and notifies the replicas of any difference.
    fn change(&self, change: impl FnOnce(&mut BTreeMap<NodeId, Report>)) {
        let mut known = self.known.lock();
        let before = shortages(&known);
        change(&mut known);
        let now = shortages(&known);
        if now != before {
            self.inboxes.iter().for_each(|inbox| inbox.put(Input::Shortages(now.clone())));
        }
    }

    /// Sends the replicas the limit of their cache's lines if it is reduced, and any news of the room that is left.
    fn tell_room(&self, gauge: &mut Gauge) {
        let bounds @ (cache_mb, room) = (gauge.cache_mb.load(Ordering::Relaxed), gauge.room);
        if gauge.told.replace(bounds) != Some(bounds) {
            let bytes_max = (cache_mb as usize).saturating_mul(1024 * 1024);
            self.inboxes.iter().for_each(|inbox| inbox.put(Input::CacheBounds { bytes_max, room }));
        }
        if gauge.told_spare.replace(gauge.spare) != Some(gauge.spare)
            && let Some(inbox) = self.inboxes.first()
        {
            inbox.put(Input::SpareSpace(gauge.spare));
        }
        if let Some(bytes_max) = gauge.lines_bytes_max {
            let bytes_max = usize::try_from(bytes_max).unwrap_or(usize::MAX);
            self.inboxes.iter().for_each(|inbox| inbox.put(Input::LinesBytesMax(bytes_max)));
        }
    }

    /// Records this node's own free space.
    fn measured(&self, shortage: Option<Shortage>) {
        let news = shortage.as_ref().map_or_else(Bytes::new, |shortage| record::encode(shortage).into());
        self.news.send_if_modified(|told| std::mem::replace(told, news) != *told);
        // The node's own report never expires.
        self.note(self.node, shortage, u64::MAX);
    }
}

fn shortages(known: &BTreeMap<NodeId, Report>) -> Shortages {
    known.iter().map(|(node, report)| (*node, report.shortage.clone())).collect()
}

/// Measures this node once, before it takes requests. Blocks.
pub(crate) fn begin(space: &FreeSpace, gauge: &mut Gauge) {
    let shortage = gauge.measure();
    report(false, shortage.as_ref());
    space.tell_room(gauge);
    space.measured(shortage);
}

/// Measures this node periodically, until `close`.
pub(crate) async fn watch(space: Arc<FreeSpace>, mut gauge: Gauge, close: CancellationToken) {
    let mut due_us = 0;
    let mut was_short = gauge.disk_is_short || gauge.memory_is_short;
    let mut was_dire = false;
    let mut measurements = 0_u32;
    while close.run_until_cancelled(clock::sleep_to_multiple(MEASURE_EVERY)).await.is_some() {
        let now_us = clock::mono_us();
        space.expire(now_us);
        // `any` would stop early, and leave the flags of the other inboxes set.
        let working = space.inboxes.iter().filter(|inbox| inbox.take_has_worked()).count();
        if working == 0 && !was_short && gauge.lines_bytes_max.is_none() && now_us < due_us {
            continue;
        }
        due_us = clock::next_multiple_us(now_us, IDLE_US);
        let measuring = tokio::task::spawn_blocking(move || {
            let shortage = gauge.measure();
            (gauge, shortage)
        });
        // This fails only if the runtime shuts down.
        let Ok((same, shortage)) = measuring.await else { return };
        gauge = same;
        space.tell_room(&mut gauge);
        let is_short = shortage.is_some();
        measurements = measurements.wrapping_add(1);
        let is_dire = shortage.as_ref().is_some_and(Shortage::is_dire);
        if (is_short, is_dire) != (was_short, was_dire) || (is_short && measurements % MEASUREMENTS_PER_REPORT == 0) {
            if is_short != was_short {
                report(was_short, shortage.as_ref());
            }
            space.measured(shortage);
        }
        (was_short, was_dire) = (is_short, is_dire);
    }
}

/// Logs that free space has become short, or no longer is.
fn report(was_short: bool, shortage: Option<&Shortage>) {
    match shortage {
        Some(Shortage { what, free, reserve, .. }) => tracing::warn!(
            target: LOG_TARGET,
            free_bytes = free,
            reserve_bytes = reserve,
            "{what} is almost full: requests that need more space are refused until there is some"
        ),
        None if was_short => tracing::info!(target: LOG_TARGET, "there is free space again: every request is accepted"),
        None => {}
    }
}

#[cfg(test)]
mod tests;

//! Detects disk work that hangs. Histograms count only finished work, so they cannot show a hanging disk.
//!
//! ```text
//!   threads that use the disk ── begin, end ──▶ the work under way ──▶ readiness, the log, `trine_disk_wait_seconds`
//! ```
//!
//! An idle node still writes to its disk once a second, because an operator who restarts another node relies on this
//! one.
//!
//! # Caveats
//! - A process has one list. If several nodes run in one process, as in some tests, they share it.
//! - A write that waits for free space does not hang: the node is [short of it](super::free_space), and stays ready.

use std::fs::File;
use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::{Timespec, Timestamps, UTIME_NOW, UTIME_OMIT, futimens};
use tokio_util::sync::CancellationToken;
use trine_runtime::clock;
use trine_runtime::mutex::Mutex;
use trine_telemetry::metrics;

const LOG_TARGET: &str = "trine::server::hangs";

/// Work that takes this long counts as hanging. A busy disk may need a second or two for one sync.
const HANGS_AFTER_US: u64 = 5_000_000;
/// Extra time for work that copies a whole state.
const BULK_US: u64 = 60_000_000;
/// Extra time for each change of a checkpoint. One with 100,000 changes computes for seconds on a busy machine, and all
/// replicas write it at the same time.
const CHANGE_US: u64 = 200;
/// Time between two checks of the work, and between two writes of an idle node.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The kinds of disk work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Work {
    Log,
    State,
    /// The small files: identity, lives, list of nodes.
    Files,
}

impl Work {
    const ALL: [Self; 3] = [Self::Log, Self::State, Self::Files];

    /// The label of the metric, and the name in messages.
    const fn names(self) -> (&'static str, &'static str) {
        match self {
            Self::Log => ("log", "the log"),
            Self::State => ("state", "the state store"),
            Self::Files => ("files", "the data directory"),
        }
    }
}

/// The work in progress, each with the time from which it counts.
#[derive(Debug)]
struct UnderWay {
    work: Vec<(Work, u64)>,
    /// Whether the log has used the disk since the last check.
    log_has_worked: bool,
}

static UNDER_WAY: Mutex<UnderWay> = Mutex::new(UnderWay { work: Vec::new(), log_has_worked: false });

impl UnderWay {
    fn waited_us(&self, work: Work, now_us: u64) -> u64 {
        let of_it = self.work.iter().filter(|(other, _)| *other == work);
        of_it.map(|(_, since_us)| now_us.saturating_sub(*since_us)).max().unwrap_or(0)
    }

    fn complaint(&self, now_us: u64) -> Option<String> {
        let mut waits = Work::ALL.into_iter().map(|work| (work.names().1, self.waited_us(work, now_us)));
        let (what, waited_us) = waits.find(|(_, waited_us)| *waited_us >= HANGS_AFTER_US)?;
        let seconds = waited_us / 1_000_000;
        Some(format!(
            "the disk does not answer: {what} has waited for {seconds} s. Repair the disk or replace this node before you stop another one"
        ))
    }
}

/// A value whose work counts as in progress until the value is dropped.
#[derive(Debug)]
pub(crate) struct Watched<T> {
    entry: (Work, u64),
    value: T,
}

impl<T> Watched<T> {
    pub(crate) fn new(work: Work, value: T) -> Self {
        Self::counting_from(clock::mono_us(), work, value)
    }

    fn counting_from(since_us: u64, work: Work, value: T) -> Self {
        let mut under_way = UNDER_WAY.lock();
        under_way.work.push((work, since_us));
        under_way.log_has_worked |= work == Work::Log;
        Self { entry: (work, since_us), value }
    }
}

impl<T> Drop for Watched<T> {
    fn drop(&mut self) {
        let mut under_way = UNDER_WAY.lock();
        if let Some(position) = under_way.work.iter().position(|entry| *entry == self.entry) {
            under_way.work.swap_remove(position);
        }
    }
}

impl<T> Deref for Watched<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

impl<T> DerefMut for Watched<T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.value
    }
}

/// Runs a step that uses the disk.
pub(crate) fn watch<T>(work: Work, step: impl FnOnce() -> T) -> T {
    let _watched = Watched::new(work, ());
    step()
}

/// Runs a step that may copy a whole state, which takes long on a healthy disk too.
pub(crate) fn watch_bulk<T>(step: impl FnOnce() -> T) -> T {
    watch_after(BULK_US, step)
}

/// Runs a step that writes so many changes to the state store.
pub(crate) fn watch_changes<T>(changes: usize, step: impl FnOnce() -> T) -> T {
    watch_after(BULK_US.min(changes as u64 * CHANGE_US), step)
}

fn watch_after<T>(extra_us: u64, step: impl FnOnce() -> T) -> T {
    let _watched = Watched::counting_from(clock::mono_us() + extra_us, Work::State, ());
    step()
}

/// Why the node is not ready, if its disk hangs.
pub(crate) fn complaint() -> Option<String> {
    UNDER_WAY.lock().complaint(clock::mono_us())
}

pub(crate) fn update_metrics() {
    for work in Work::ALL {
        let waited = Duration::from_micros(UNDER_WAY.lock().waited_us(work, clock::mono_us()));
        metrics::gauge("trine_disk_wait_seconds", &[work.names().0]).set(waited);
    }
}

/// Logs when the disk starts to hang and when it recovers, and probes an idle disk, until `close`.
pub(crate) async fn report(data_dir: PathBuf, close: CancellationToken) {
    let mut hung = false;
    let mut probing: Option<tokio::task::JoinHandle<()>> = None;
    while close.run_until_cancelled(clock::sleep_to_multiple(POLL_INTERVAL)).await.is_some() {
        let complaint = complaint();
        match &complaint {
            Some(complaint) if !hung => tracing::error!(target: LOG_TARGET, "{complaint}"),
            None if hung => tracing::warn!(target: LOG_TARGET, "the disk answers again"),
            _ => {}
        }
        hung = complaint.is_some();
        let is_idle = !std::mem::take(&mut UNDER_WAY.lock().log_has_worked);
        if is_idle && probing.as_ref().is_none_or(tokio::task::JoinHandle::is_finished) {
            let data_dir = data_dir.clone();
            // Only the time matters here. An error of the disk stops the node at its next real write.
            probing = Some(tokio::task::spawn_blocking(move || drop(watch(Work::Files, || probe(&data_dir)))));
        }
    }
}

/// A write that needs no file and no free space: it sets the directory's access time.
fn probe(data_dir: &Path) -> std::io::Result<()> {
    let directory = File::open(data_dir)?;
    let time = |tv_nsec| Timespec { tv_sec: 0, tv_nsec };
    futimens(&directory, &Timestamps { last_access: time(UTIME_NOW), last_modification: time(UTIME_OMIT) })?;
    crate::node::health::vitals::time_sync(|| directory.sync_all())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_work_of_a_kind_counts_and_bulk_work_counts_late() {
        let work = vec![(Work::Files, 3_000_000), (Work::Files, 1_000_000), (Work::State, BULK_US)];
        let under_way = UnderWay { work, log_has_worked: false };
        assert_eq!(Work::ALL.map(|work| under_way.waited_us(work, 4_000_000)), [0, 0, 3_000_000]);
        assert_eq!(under_way.complaint(5_999_999), None);
        assert!(under_way.complaint(6_000_000).unwrap().contains("the data directory has waited for 5 s"));
        assert!(under_way.complaint(BULK_US + HANGS_AFTER_US).unwrap().contains("the state store has waited for 5 s"));
    }

    #[test]
    fn a_large_checkpoint_counts_late() {
        let in_10_s = clock::mono_us() + 10_000_000;
        let counts_later = || UNDER_WAY.lock().work.iter().any(|(_, since_us)| *since_us > in_10_s);
        assert!(watch_changes(100_000, counts_later));
    }
}

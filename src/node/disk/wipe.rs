//! Removes the bytes of erased jobs from all files of this node.
//!
//! ```text
//!   the history's files ──▶ each replica checkpoints and compacts ──▶ the log's files ──▶ the state store's files
//! ```
//! A wipe may rewrite all of the state, so one serves all erasures that have come together, and the node rests after it.
//! The file `history/wiped` says how far the last one has come. If it is lost, the node only wipes once more.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use trine_primitives::ids::Index;
use trine_primitives::record;
use trine_replica::WipeStatus;
use trine_replica::effect::Input;
use trine_runtime::clock;
use trine_runtime::mutex::Mutex;
use trine_storage::history::FOLDER;
use trine_telemetry::metrics;

use super::history::NodeHistory;
use super::{LOG_TARGET, NodeDisk};
use crate::node::replicas::GroupHandle;

const LOOK_EVERY: Duration = Duration::from_secs(1);
/// A wipe begins when nothing was erased for the first time, or the oldest erasure has waited for the second.
const QUIET_US: u64 = 5_000_000;
const WAIT_US_MAX: u64 = 300_000_000;
/// After a wipe, the node rests for so many times as long as it has worked.
const REST_FACTOR: u64 = 20;
const REST_US_MAX: u64 = 1_800_000_000;
/// How long a wipe waits for a replica. The next one tries again.
const REPLICA_MAX: Duration = Duration::from_secs(150);
/// The same for the files of the log, and for those of the state store. They may lack room, or have a damaged body.
const FILES_MAX: Duration = Duration::from_secs(1_200);
/// A replica ignores the order while it loads a snapshot, or still works on the last one.
const ORDER_EVERY: Duration = Duration::from_millis(200);
/// For so long after a request for a backup has run out of time, the next one counts as its repetition.
const REPETITION_US: u64 = 60_000_000;

/// What a node knows of the wipes of one group.
#[derive(Debug, Default)]
pub(crate) struct Wiped {
    /// [`WipeStatus::erased`] at the start of the last whole wipe.
    erased: AtomicU64,
    /// The same for the backup that is waiting, and until when that counts. Otherwise steady erasures would starve it.
    for_backup: Mutex<(Index, u64)>,
}

pub(crate) struct Wiper {
    pub(crate) history: Arc<NodeHistory>,
    pub(crate) groups: Vec<GroupHandle>,
    pub(crate) disk: Arc<NodeDisk>,
}

impl Wiper {
    /// Wipes until it is dropped.
    pub(crate) async fn run(self) {
        let (path, seed) = (self.path(), self.history.seed);
        let stored = spawn_blocking(move || read_wiped(&path, seed)).await.ok().flatten().unwrap_or_default();
        self.groups.iter().zip(stored).for_each(|(group, erased)| group.wiped.erased.store(erased, Relaxed));
        let waiting_since_us = AtomicU64::new(0);
        let measure = async {
            loop {
                clock::sleep_to_multiple(LOOK_EVERY).await;
                let since_us = waiting_since_us.load(Relaxed);
                let waited_us = if since_us == 0 { 0 } else { clock::mono_us().saturating_sub(since_us) };
                metrics::node().erasure_waiting_seconds.set(Duration::from_micros(waited_us).as_secs_f64());
            }
        };
        tokio::join!(measure, self.wipe_when_due(&waiting_since_us));
    }

    fn path(&self) -> PathBuf {
        self.history.data_dir.join(FOLDER).join("wiped")
    }

    fn erased(&self) -> Vec<Index> {
        self.groups.iter().map(|group| group.health.borrow().wipe.erased).collect()
    }

    fn wiped(&self) -> Vec<Index> {
        self.groups.iter().map(|group| group.wiped.erased.load(Relaxed)).collect()
    }

    async fn wipe_when_due(&self, waiting_since_us: &AtomicU64) {
        let (mut seen, mut changed_us, mut rests_until_us) = (Vec::new(), 0, 0);
        loop {
            clock::sleep_to_multiple(LOOK_EVERY).await;
            let (erased, now_us) = (self.erased(), clock::mono_us());
            if erased != seen {
                (seen, changed_us) = (erased, now_us);
            }
            if seen == self.wiped() && !self.history.has_erased_jobs() {
                waiting_since_us.store(0, Relaxed);
                continue;
            }
            if waiting_since_us.load(Relaxed) == 0 {
                waiting_since_us.store(now_us, Relaxed);
            }
            let is_due = now_us >= (changed_us + QUIET_US).min(waiting_since_us.load(Relaxed) + WAIT_US_MAX);
            if is_due && now_us >= rests_until_us {
                let mut idle_us = 0;
                if self.wipe(&seen, &mut idle_us).await {
                    waiting_since_us.store(now_us, Relaxed);
                }
                let took_us = clock::mono_us() - now_us - idle_us;
                rests_until_us = clock::mono_us() + (REST_FACTOR * took_us).min(REST_US_MAX);
            }
        }
    }

    /// Returns for each group whether it has reached the stage.
    async fn order_all(&self, erased: &[Index], stage: fn(&WipeStatus) -> Index) -> Vec<bool> {
        let reach = async |(group, erased): (&GroupHandle, &Index)| {
            group.wiped.erased.load(Relaxed) == *erased || order(group, *erased, stage, REPLICA_MAX).await
        };
        join_all(self.groups.iter().zip(erased).map(reach)).await
    }

    /// Returns whether no file has a job of these erasures any more. `idle_us` is how long it has waited for followers.
    async fn wipe(&self, erased: &[Index], idle_us: &mut u64) -> bool {
        Arc::clone(&self.history).remove_erased().await;
        if erased == self.wiped() {
            return true;
        }
        self.order_all(erased, |status| status.stored).await;
        let stored_us = clock::mono_us();
        let are_compacted = self.order_all(erased, |status| status.compacted).await;
        *idle_us = clock::mono_us() - stored_us;
        let of_log = timeout(FILES_MAX, self.disk.log.wipe()).await;
        let of_state = timeout(FILES_MAX, self.disk.state.wipe()).await;
        if !matches!((of_log, of_state), (Ok(Ok(())), Ok(Ok(())))) {
            return false;
        }
        for ((group, erased), _) in self.groups.iter().zip(erased).zip(are_compacted).filter(|(_, is_done)| *is_done) {
            group.wiped.erased.store(*erased, Relaxed);
        }
        let (path, bytes) = (self.path(), record::encode(&(self.history.seed, self.wiped())));
        let write = move || std::fs::create_dir_all(path.with_file_name("")).and_then(|()| std::fs::write(path, bytes));
        drop(spawn_blocking(write).await);
        let is_whole = erased == self.wiped();
        if is_whole {
            tracing::info!(target: LOG_TARGET, "the erased jobs have left this node's files");
        }
        is_whole
    }
}

fn read_wiped(path: &Path, own_seed: u64) -> Option<Vec<Index>> {
    let (seed, erased): (u64, Vec<Index>) = record::decode(&[], &std::fs::read(path).ok()?).ok()?;
    (seed == own_seed).then_some(erased)
}

/// Lets a replica wipe until a stage has reached these erasures. Returns false if that takes too long.
async fn order(group: &GroupHandle, erased: Index, stage: fn(&WipeStatus) -> Index, within: Duration) -> bool {
    let mut health = group.health.clone();
    let ordering = async {
        loop {
            group.inbox.put(Input::Wipe);
            // The number falls only when a group comes back that the node had given up.
            let reached = health.wait_for(|health| stage(&health.wipe) >= erased || health.wipe.erased < erased);
            match timeout(ORDER_EVERY, reached).await.map(|reached| reached.is_ok()) {
                Ok(true) => return,
                Ok(false) => sleep(within).await,
                Err(_) => {}
            }
        }
    };
    timeout(within, ordering).await.is_ok()
}

/// Waits until the records that a backup copies have no erased job. Returns false if that takes too long.
pub(crate) async fn before_backup(group: &GroupHandle, within: Duration) -> bool {
    let (earlier, until_us) = *group.wiped.for_backup.lock();
    let erased = if clock::mono_us() < until_us { earlier } else { group.health.borrow().wipe.erased };
    let is_clean = erased == 0
        || erased == group.wiped.erased.load(Relaxed)
        || order(group, erased, |status| status.stored, within).await;
    *group.wiped.for_backup.lock() = if is_clean { (0, 0) } else { (erased, clock::mono_us() + REPETITION_US) };
    is_clean
}

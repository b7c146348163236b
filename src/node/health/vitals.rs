//! Gathers this node's [`Vitals`], and keeps its timeline and the note of the last backup.
//!
//! # Invariants
//! - An examination touches no file, so a node whose disk hangs still answers.
//!
//! # Caveats
//! - A process has one list of syncs. If several nodes run in one process, as in some tests, they share it.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use trine_gateway::vitals::{BACKUP_AGE_MS_DEFAULT, BackupAge, Machine, Recent, RedisVitals, Repairs, Vitals};
use trine_protocol::cluster::NoteBackup;
use trine_protocol::{Error, ErrorCode};
use trine_runtime::clock;
use trine_runtime::mutex::Mutex;
use trine_settings::ServeConfig;
use trine_storage::{LastBackup, StorageStats};
use trine_telemetry::metrics;
use trine_tls::Tls;

use super::process;
use super::timeline::Recorder;
use crate::native::Outbox;
use crate::native::peer::Arrivals;
use crate::node::startup::memory_budget::Budget;

const LOG_TARGET: &str = "trine::server::examiner";

/// A backup is overdue after two intervals and this time, so that one failed or slow backup alerts nobody.
const BACKUP_GRACE_MS: u64 = 600_000;
/// How long a request waits until its note is on disk.
const NOTE_MAX: Duration = Duration::from_secs(3);

/// The microseconds of the last syncs. An idle node syncs once a second.
static SYNCS: Mutex<Recent<31>> = Mutex::new(Recent::new());

fn age_limit_ms(every_ms: u64) -> u64 {
    match every_ms {
        0 => BACKUP_AGE_MS_DEFAULT,
        _ => every_ms.saturating_mul(2).saturating_add(BACKUP_GRACE_MS),
    }
}

/// Runs a sync, and records its time.
pub(crate) fn time_sync<T>(sync: impl FnOnce() -> T) -> T {
    let began_us = clock::mono_us();
    let result = sync();
    SYNCS.lock().add(clock::mono_us().saturating_sub(began_us));
    result
}

#[derive(Debug, Default)]
pub(crate) struct Examiner {
    data_dir: PathBuf,
    disk_reserve_bytes: u64,
    tls: Tls,
    arrivals: Arrivals,
    outbox: Outbox,
    machine: Mutex<Machine>,
    pub(crate) recorder: Mutex<Recorder>,
    last_backup: Mutex<Option<LastBackup>>,
    /// Held while a note is written, so that a hanging disk takes only one thread.
    writing: Arc<tokio::sync::Mutex<()>>,
}

impl Examiner {
    /// Blocks.
    pub(crate) fn new(config: &ServeConfig, tls: &Tls, arrivals: &Arrivals, outbox: &Outbox) -> Arc<Self> {
        let last_backup = LastBackup::read(&config.flags.data_dir).unwrap_or_else(|error| {
            tracing::warn!(target: LOG_TARGET, %error, "the time of the last backup is lost: the next `trine backup` notes it again");
            None
        });
        Arc::new(Self {
            data_dir: config.flags.data_dir.clone(),
            disk_reserve_bytes: Budget::of(config).disk_reserve(),
            tls: tls.clone(),
            arrivals: arrivals.clone(),
            outbox: outbox.clone(),
            last_backup: Mutex::new(last_backup),
            ..Self::default()
        })
    }

    /// Measures the machine again. Blocks.
    pub(crate) fn measure(&self) {
        let machine = process::measure(&self.data_dir);
        *self.machine.lock() = machine;
    }

    pub(crate) fn vitals(
        &self,
        storage: &StorageStats,
        copies_meant: u32,
        repairs: Repairs,
        redis: Vec<RedisVitals>,
    ) -> Vitals {
        let sync_us = SYNCS.lock().median();
        Vitals {
            machine: self.machine.lock().clone(),
            data_bytes: storage.log_disk_bytes.load(Relaxed) + storage.state_disk_bytes.load(Relaxed),
            disk_reserve_bytes: self.disk_reserve_bytes,
            sync_us,
            links: self.outbox.links(),
            clock_ahead_ms: self.arrivals.clocks(),
            certificate_ends: self.tls.ends(),
            sqs_certificate_ends: self.tls.public().map(|public| public.ends()),
            backup: self.backup(),
            copies_meant,
            repairs,
            redis,
            ..Vitals::default()
        }
    }

    fn backup(&self) -> Option<BackupAge> {
        let LastBackup { at_ms, every_ms } = (*self.last_backup.lock())?;
        // A note from a clock that was far ahead must not pass for a new one.
        Some(BackupAge { age_ms: clock::wall_ms().abs_diff(at_ms), limit_ms: age_limit_ms(every_ms) })
    }

    /// If the disk fails, the note still counts until the node stops.
    pub(crate) async fn note_backup(&self, noted: &NoteBackup) -> Result<(), Error> {
        let every_ms = match *self.last_backup.lock() {
            // A backup by hand must not make the next weekly one overdue.
            Some(last) if noted.every_ms == 0 && age_limit_ms(last.every_ms) > BACKUP_AGE_MS_DEFAULT => last.every_ms,
            _ => noted.every_ms,
        };
        let note = LastBackup { at_ms: clock::wall_ms(), every_ms };
        *self.last_backup.lock() = Some(note);
        let data_dir = self.data_dir.clone();
        let keep = async {
            let writing = Arc::clone(&self.writing).lock_owned().await;
            let write = move || {
                let _writing = writing;
                note.keep(&data_dir)
            };
            tokio::task::spawn_blocking(write).await
        };
        let why = match tokio::time::timeout(NOTE_MAX, keep).await {
            Ok(Ok(Ok(()))) => return Ok(()),
            Ok(Ok(Err(error))) => error.to_string(),
            _ => "its disk does not answer".to_owned(),
        };
        Err(Error::new(ErrorCode::NotReady, format!("the node cannot store the time of the backup: {why}")))
    }

    pub(crate) fn update_metrics(&self) {
        let set = |name, seconds: Option<f64>| metrics::gauge(name, &[]).set(seconds.unwrap_or(f64::INFINITY));
        let backup = self.backup();
        set("trine_backup_age_seconds", backup.map(|backup| backup.age_ms as f64 / 1_000.0));
        let limit_ms = backup.map_or(BACKUP_AGE_MS_DEFAULT, |backup| backup.limit_ms);
        set("trine_backup_age_limit_seconds", Some(limit_ms as f64 / 1_000.0));
        let left = self.tls.public().map(|public| public.ends() as f64 - clock::wall_seconds() as f64);
        set("trine_sqs_certificate_left_seconds", left);
    }
}

//! The work of the rows, written once for all systems.
//!
//! Each is a [`Workload`] over one of the traits in [`systems`](super::systems). The generator drives it, and a
//! [`Meter`] counts. Only [`FanOut`] drives and counts by itself.
//!
//! # Invariants
//! - The figures contain only what the note of the row says, without preparation and removal.
//! - Every wait of one worker for another ends with the measured seconds or a time limit.
//! - Pauses are the same on every system. There is none if the system itself can wait.

mod fan_out;
mod key_writes;
mod lock;
mod queue;
mod send_to_start;
mod store;

pub(super) use fan_out::FanOut;
pub(super) use key_writes::KeyWrites;
pub(super) use lock::Cycles;
pub(super) use queue::{BatchCycles, Commits, Pipeline};
pub(super) use send_to_start::SendToStart;
pub(super) use store::{Hits, OwnWrites, SharedWrites};

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::checks::Findings;
use crate::failure::Failure;
use crate::schedule;
use crate::workload::Workload;

use super::contenders::Trial;
use super::figures::Sample;
use super::meter::Meter;
use super::rows::Row;
use super::systems::System;

/// Bytes of every body and value.
const VALUE_BYTES: usize = 256;

/// How long after the last round the measured seconds may end.
const WATCH_LATE_MAX: Duration = Duration::from_millis(100);

/// The time for a run's connections, preparation and removal. A frozen system takes for ever.
const AROUND_MAX: Duration = Duration::from_secs(60);

/// A body or value that no other round has.
fn value(worker: u64, round: u64) -> Bytes {
    let mut value = vec![b'v'; VALUE_BYTES];
    value[..8].copy_from_slice(&worker.to_be_bytes());
    value[8..16].copy_from_slice(&round.to_be_bytes());
    value.into()
}

/// One run of a kind of work on a system. It is a [`Workload`] for each kind that the system can do.
pub(super) struct Work<S, K> {
    system: S,
    meter: Meter,
    kind: K,
}

/// Runs the work of a row once.
pub(super) fn run<S: System, K: Send + Sync + 'static>(
    system: S,
    kind: K,
    seconds: Duration,
    row: &'static Row,
) -> Trial
where
    Work<S, K>: Workload,
{
    let meter = Meter::new(seconds).of_servers(system.addresses());
    let limit = seconds + AROUND_MAX;
    Box::pin(async move {
        let ended = tokio::time::timeout(limit, measure(Arc::new(Work { system, meter, kind }), row)).await;
        ended.map_err(|_| Failure { name: "NoAnswer", unknown: true, text: format!("the run took over {limit:?}") })?
    })
}

async fn measure<S: System, K: Send + Sync + 'static>(work: Arc<Work<S, K>>, row: &Row) -> Result<Sample, Failure>
where
    Work<S, K>: Workload,
{
    let plan = work.meter.plan(row);
    let watched = Arc::clone(&work);
    let mut watch = tokio::spawn(async move { watched.meter.watch_cpu_time().await });
    let outcome = schedule::run_telling(Arc::clone(&work), &plan, |started| work.meter.begin(started)).await;
    // It has nothing to wait for if the run failed or was interrupted.
    drop(tokio::time::timeout(WATCH_LATE_MAX, &mut watch).await);
    watch.abort();
    let outcome = outcome?;
    let mut sample = work.meter.sample()?;
    if let Some(lateness) = outcome.lateness.filter(|lateness| lateness.never_begun > 0) {
        sample.failed_share += lateness.never_begun as f64 / lateness.due as f64;
        sample.errors.push("Behind: the system does not keep up with the row's rate".into());
    }
    sample.errors.extend(outcome.findings.into_iter().flat_map(|findings| findings.evidence));
    Ok(sample)
}

/// Reports a failed removal at the end of a run. It does not disturb the next run, which uses new names.
fn removed(result: Result<(), Failure>) -> Findings {
    let mut findings = Findings::default();
    if let Err(failure) = result {
        findings.violation("left_behind", || failure.to_string());
    }
    findings
}

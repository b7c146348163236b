//! The limit of a row: how fast it would be if it waited only for its syncs and round trips, one after the other.
//!
//! A commit needs one sync, because the replicas sync at the same time, and two round trips: from the client to the
//! leader, and from there to a follower. This module measures a sync of the disk and a round trip over loopback. Both
//! measurements block.
//!
//! # Caveats
//! The limit assumes that CPU time is free, and that any number of syncs can overlap. With many clients, a log that has
//! one sync in flight makes a command wait for the rest of the previous sync too, which takes up to twice as long.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::time::Duration;

use crate::clock;

use super::figures::Sample;
use super::rows::{Kind, Row};

/// Bytes of a write and of a message: about those of one entry.
const BYTES: usize = 320;
/// Most repetitions of a measurement, which bounds the file.
const STEPS_MAX: usize = 20_000;
/// How long a sync and a round trip are each measured for a limit: about 40 syncs of a slow disk.
const MEASURED_FOR: Duration = Duration::from_millis(100);

/// What one round of a row must wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Limit {
    pub(super) syncs: u32,
    pub(super) round_trips: u32,
    /// The units that all clients together can finish in that time. None if the row is about latency.
    pub(super) units: Option<usize>,
}

impl Limit {
    /// None for the rows that CPU time limits on any disk, and for those about cost.
    pub(super) fn of(row: &Row) -> Option<Self> {
        let is_about_rate = !row.is_latency && row.rate.is_none();
        let commits = |count: u32, units: usize| Self {
            syncs: count,
            round_trips: 2 * count,
            units: is_about_rate.then_some(units),
        };
        let workers = row.clients * row.in_flight;
        Some(match row.kind {
            Kind::OwnLock => commits(2, workers),
            // One client's release is the next one's grant.
            Kind::HotLock => commits(1, 1),
            Kind::Queue { batch } => commits(3, workers * batch),
            // The publishers set the pace, because the consumers take batches.
            Kind::Pipeline => commits(1, workers / 2),
            // The owner answers without asking another node.
            Kind::OwnedWrite | Kind::KeyWrite { writes_back: true, .. } => {
                Self { round_trips: 1, ..commits(1, workers) }
            }
            Kind::Commit | Kind::Limit | Kind::KeyWrite { .. } => commits(1, workers),
            // The delivery, or the invalidation of the copies, can share the time of the commit.
            Kind::SendToStart | Kind::SharedWrite | Kind::OneCopyWrite | Kind::TwoCopiesWrite => commits(1, workers),
            Kind::FanOut { .. } | Kind::Hit | Kind::CopyHit | Kind::Load(_) | Kind::Idle => return None,
        })
    }

    /// The shortest round in milliseconds, from the medians of a sync in this directory and of a round trip.
    pub(super) fn measure_ms(self, directory: &Path) -> io::Result<f64> {
        let times = |count: u32, step: Sample| f64::from(count) * step.p50_ms.expect("at least one step is measured");
        Ok(times(self.syncs, sync(directory, MEASURED_FOR)?) + times(self.round_trips, round_trip(MEASURED_FOR)?))
    }
}

/// Writes to a file in this directory whose blocks exist, and syncs after each write.
pub(super) fn sync(directory: &Path, seconds: Duration) -> io::Result<Sample> {
    let path = directory.join(format!("trine-limit-{:x}", clock::run_number()));
    let mut zeros = File::create_new(&path)?;
    let opened = File::options().write(true).open(&path);
    std::fs::remove_file(&path)?;
    let mut file = opened?;
    (0..STEPS_MAX).try_for_each(|_| zeros.write_all(&[0; BYTES]))?;
    zeros.sync_all()?;
    repeat(seconds, || file.write_all(&[1; BYTES]).and_then(|()| file.sync_data()))
}

/// Sends a message to another thread over TCP, and waits until it comes back.
pub(super) fn round_trip(seconds: Duration) -> io::Result<Sample> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let mut near = TcpStream::connect(listener.local_addr()?)?;
    let (mut far, _) = listener.accept()?;
    near.set_nodelay(true)?;
    far.set_nodelay(true)?;
    let mut message = [1; BYTES];
    // It ends when the near end is closed.
    std::thread::spawn(move || while far.read_exact(&mut message).and_then(|()| far.write_all(&message)).is_ok() {});
    repeat(seconds, || near.write_all(&message).and_then(|()| near.read_exact(&mut message)))
}

fn repeat(seconds: Duration, mut step: impl FnMut() -> io::Result<()>) -> io::Result<Sample> {
    let (started, used_before) = (clock::now(), clock::cpu_time());
    let mut took = Vec::new();
    while took.is_empty() || (took.len() < STEPS_MAX && started.elapsed() < seconds) {
        let before = clock::now();
        step()?;
        took.push(before.elapsed());
    }
    let steps = took.len() as f64;
    let (elapsed, used) = (started.elapsed(), clock::cpu_time().saturating_sub(used_before));
    took.sort_unstable();
    let percentile_ms = |percent: usize| Some(took[took.len() * percent / 100].as_secs_f64() * 1e3);
    Ok(Sample {
        rate: steps / elapsed.as_secs_f64(),
        p50_ms: percentile_ms(50),
        p99_ms: percentile_ms(99),
        server_us: Some(used.as_secs_f64() * 1e6 / steps),
        ..Sample::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_counts_what_one_round_waits_for() {
        for (name, expected) in [
            ("lock-own-32", Some((2, 4, Some(32)))),
            ("lock-hot-32", Some((1, 2, Some(1)))),
            ("queue-8x16", Some((1, 2, Some(128)))),
            ("queue-batch-100", Some((3, 6, Some(800)))),
            ("queue-steady", Some((3, 6, None))),
            ("send-to-start", Some((1, 2, None))),
            ("write-back-32", Some((1, 1, Some(32)))),
            ("hit-1x50", None),
        ] {
            let limit = Limit::of(super::super::rows::find(name).unwrap());
            assert_eq!(limit.map(|limit| (limit.syncs, limit.round_trips, limit.units)), expected, "{name}");
        }
    }

    #[test]
    fn both_limits_are_measured_and_a_missing_directory_is_an_error() {
        let seconds = Duration::from_millis(20);
        for sample in [sync(&std::env::temp_dir(), seconds).unwrap(), round_trip(seconds).unwrap()] {
            assert!(
                sample.p50_ms > Some(0.0) && sample.p50_ms <= sample.p99_ms && sample.server_us > Some(0.0),
                "{sample:?}"
            );
        }
        assert_eq!(sync(Path::new("no such directory"), seconds).unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}

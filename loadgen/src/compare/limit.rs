//! The minimum cost of a commit: a sync of the disk, and round trips over loopback. Both block.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::time::Duration;

use crate::clock;

use super::figures::Sample;

/// Bytes of a write and of a message: about those of one entry.
const BYTES: usize = 320;
/// Most repetitions of a measurement, which bounds the file.
const STEPS_MAX: usize = 20_000;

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

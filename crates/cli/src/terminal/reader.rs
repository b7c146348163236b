//! Prints lines, and finds out which of them the reader of standard output has taken.
//!
//! A reader such as `head -n 1` takes all that is in its pipe, and drops what it does not need. So a line is written only
//! when the one before it has left the pipe. That costs some microseconds for each line.
//!
//! A write can block for as long as the reader likes, so a thread of its own does the work.
//!
//! # Caveats
//! - A line that the reader has taken counts as read, whatever the reader then does with it.

use std::os::fd::AsFd;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rustix::fs::{FileType, fstat};
use rustix::io::ioctl_fionread;
use tokio::task::JoinHandle;
use trine_platform::has_queued_output;
use trine_runtime::clock;

use super::{Failure, has_lost_output, has_reader, print_data};

/// The time after which a line counts as read, unless the printing waits for its reader.
const READ_US_MAX: u64 = 100_000;
/// A reader that keeps up takes a line within this time, which is too short to sleep for.
const YIELDING_US_MAX: u64 = 200;
/// The longest sleep between two looks at the pipe.
const SLEEP_US_MAX: u64 = 10_000;

/// How to print.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Manner {
    pub(crate) is_json: bool,
    /// A line counts as read only once it is, and not also after [`READ_US_MAX`].
    pub(crate) waits_for_reader: bool,
    /// No line but the first is begun after this time of [`clock::mono_us`].
    pub(crate) until_us: u64,
}

/// How far a printing has come. At most one line is begun and not read.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Progress {
    pub(crate) begun: usize,
    pub(crate) read: usize,
    is_stopped: bool,
}

/// Lines that are being printed.
pub(crate) struct Printing {
    progress: Arc<Mutex<Progress>>,
    thread: JoinHandle<Result<bool, Failure>>,
}

impl Printing {
    pub(crate) fn start(lines: Vec<Vec<u8>>, manner: Manner) -> Self {
        let progress = Arc::<Mutex<Progress>>::default();
        let shared = Arc::clone(&progress);
        Self { progress, thread: tokio::task::spawn_blocking(move || print_each(&lines, manner, &shared)) }
    }

    pub(crate) fn progress(&self) -> Progress {
        *locked(&self.progress)
    }

    /// Begins no further line. The reader may still take the last one.
    pub(crate) fn stop(&self) -> Progress {
        let mut progress = locked(&self.progress);
        progress.is_stopped = true;
        *progress
    }

    /// Waits for the end, and returns whether each line that was begun has been read.
    pub(crate) async fn ended(&mut self) -> Result<bool, Failure> {
        (&mut self.thread).await.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
    }
}

fn locked(progress: &Mutex<Progress>) -> MutexGuard<'_, Progress> {
    progress.lock().unwrap_or_else(PoisonError::into_inner)
}

fn print_each(lines: &[Vec<u8>], manner: Manner, progress: &Mutex<Progress>) -> Result<bool, Failure> {
    let out = std::io::stdout();
    let kind = fstat(&out).map(|stat| FileType::from_raw_mode(stat.st_mode));
    let is_empty = || match kind {
        Ok(FileType::Fifo) => ioctl_fionread(&out).ok().map(|bytes| bytes == 0),
        // Node.js and ksh connect their children by sockets. Unlike a pipe, a socket drops what is unread when it closes.
        Ok(FileType::Socket) => has_queued_output(out.as_fd()).map(|is_queued| !is_queued && !has_lost_output(&out)),
        _ => Some(has_reader()),
    };
    for line in lines {
        {
            let mut progress = locked(progress);
            if progress.is_stopped || (progress.begun > 0 && clock::mono_us() > manner.until_us) {
                break;
            }
            progress.begun += 1;
        }
        if !print_data(line, manner.is_json)? || !was_read(has_reader, is_empty, manner.waits_for_reader) {
            return Ok(false);
        }
        locked(progress).read += 1;
    }
    Ok(true)
}

/// Waits until the reader has taken all output, or has left. `is_empty` gives None if this system cannot tell.
fn was_read(has_reader: impl Fn() -> bool, is_empty: impl Fn() -> Option<bool>, waits_for_reader: bool) -> bool {
    let begun_us = clock::mono_us();
    loop {
        // The reader is checked before the pipe. In the other order, it could read everything and leave between the two
        // checks, and its line would count as unread.
        let has_left = !has_reader();
        let is_empty = is_empty();
        if is_empty == Some(true) {
            return true;
        }
        if has_left {
            return false;
        }
        let waited_us = clock::mono_us() - begun_us;
        if waited_us >= READ_US_MAX && (!waits_for_reader || is_empty.is_none()) {
            return true;
        }
        if waited_us < YIELDING_US_MAX {
            std::thread::yield_now();
        } else {
            // A sleep in proportion to the wait so far slows no reader down by much.
            std::thread::sleep(Duration::from_micros((waited_us / 8).min(SLEEP_US_MAX)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_may_take_everything_and_leave_between_any_two_checks() {
        for checks_before in 0..5 {
            let checks = std::cell::Cell::new(0);
            let is_done = || checks.replace(checks.get() + 1) >= checks_before;
            assert!(was_read(|| !is_done(), || Some(is_done()), true), "after {checks_before} checks");
        }
        assert!(!was_read(|| false, || Some(false), true));
    }

    #[test]
    fn no_wait_is_endless_if_the_system_cannot_tell_what_was_read() {
        assert!(was_read(|| true, || None, true));
    }

    #[test]
    fn a_closed_socket_has_lost_output_only_if_some_was_unread() {
        use std::io::{Read, Write};

        for (bytes_read, is_lost) in [(3, false), (2, true)] {
            let (mut out, mut reader) = std::os::unix::net::UnixStream::pair().unwrap();
            out.write_all(b"ada").unwrap();
            reader.read_exact(&mut vec![0; bytes_read]).unwrap();
            drop(reader);
            // A process that another test starts may hold the socket for a moment.
            let mut closed = [rustix::event::PollFd::new(&out, rustix::event::PollFlags::empty())];
            rustix::io::retry_on_intr(|| rustix::event::poll(&mut closed, None)).unwrap();
            assert_eq!(has_lost_output(&out), is_lost);
        }
    }
}

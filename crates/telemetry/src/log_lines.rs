//! Writes log lines to a reader that may stall: a pipe, a terminal, a file on a hanging disk.
//!
//! ```text
//!   any thread ── push, never waits ──▶ [ 1 MiB of lines ] ──▶ writer thread ── write, may block ──▶ reader
//! ```
//!
//! # Invariants
//! - Lines keep their order. If too many wait, the oldest are dropped and counted: the newest line explains why a
//!   process exits.
//! - Only [`LogLines::flush`] waits for the reader, and for a second at most.
//!
//! # Caveats
//! - A process that is killed loses the lines that wait.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::borrow::Cow;
use std::collections::VecDeque;
use std::io::{self, Write as _};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use trine_text::printable::harmless;

/// Bytes of the lines that wait: some thousand lines.
const WAITING_BYTES_MAX: usize = 1024 * 1024;
/// How long a flush waits for all lines, and then once more for the last one alone.
const FLUSH_MAX: Duration = Duration::from_millis(500);

/// The queue of lines for one reader. When this is dropped, its thread writes the waiting lines and exits.
#[derive(Debug)]
pub struct LogLines(Arc<Buffer>);

#[derive(Debug, Default)]
struct Buffer {
    waiting: Mutex<Waiting>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct Waiting {
    lines: VecDeque<String>,
    bytes: usize,
    /// Whether the thread has taken a line and not finished it.
    is_writing: bool,
    is_flushing: bool,
    is_closed: bool,
    dropped: u64,
}

impl Waiting {
    fn pop(&mut self) -> Option<String> {
        self.lines.pop_front().inspect(|line| self.bytes -= line.len())
    }

    /// Drops the oldest lines until the others fit into `bytes_max`. The newest line stays.
    fn shrink_to(&mut self, bytes_max: usize) {
        while self.bytes > bytes_max && self.lines.len() > 1 {
            self.pop();
            self.dropped += 1;
        }
    }

    fn has_work(&mut self) -> bool {
        self.is_writing || !self.lines.is_empty()
    }
}

impl Buffer {
    fn lock(&self) -> MutexGuard<'_, Waiting> {
        // A poisoned lock is safe to use: no change of its value can panic halfway.
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn write_all(&self, mut write: impl FnMut(&str) -> io::Result<()>, mut caught_up: impl FnMut(u64)) {
        let mut reported = 0;
        loop {
            let is_idle = |waiting: &mut Waiting| waiting.lines.is_empty() && !waiting.is_closed;
            let mut waiting = self.changed.wait_while(self.lock(), is_idle).unwrap_or_else(PoisonError::into_inner);
            let Some(line) = waiting.pop() else { return };
            waiting.is_writing = true;
            drop(waiting);
            let is_written = write(&line).is_ok();
            let mut waiting = self.lock();
            waiting.dropped += u64::from(!is_written);
            // Reports dropped lines, but not during a flush: the report would displace the last line, which says why
            // the process exits.
            if is_written && waiting.dropped > reported && waiting.lines.is_empty() && !waiting.is_flushing {
                let dropped = waiting.dropped;
                drop(waiting);
                caught_up(dropped - std::mem::replace(&mut reported, dropped));
                waiting = self.lock();
            }
            waiting.is_writing = false;
            self.changed.notify_all();
        }
    }
}

impl LogLines {
    /// Starts the thread, which passes each line to `write`. When the reader has caught up after lines were dropped,
    /// `caught_up` gets their number.
    ///
    /// # Errors
    /// If the operating system cannot start a thread.
    pub fn start(
        write: impl FnMut(&str) -> io::Result<()> + Send + 'static,
        caught_up: impl FnMut(u64) + Send + 'static,
    ) -> io::Result<Self> {
        let buffer = Arc::new(Buffer::default());
        let of_thread = Arc::clone(&buffer);
        std::thread::Builder::new().name("log-lines".into()).spawn(move || of_thread.write_all(write, caught_up))?;
        Ok(Self(buffer))
    }

    /// Adds a line, which has no line break at its end.
    pub fn push(&self, line: String) {
        let mut waiting = self.0.lock();
        waiting.bytes += line.len();
        waiting.lines.push_back(line);
        waiting.shrink_to(WAITING_BYTES_MAX);
        self.0.changed.notify_all();
    }

    /// Waits briefly until every line is written, before the process exits. A slow reader gets at least the last line.
    /// Blocks.
    pub fn flush(&self) {
        let mut waiting = self.0.lock();
        waiting.is_flushing = true;
        for _ in 0..2 {
            let waited = self.0.changed.wait_timeout_while(waiting, FLUSH_MAX, Waiting::has_work);
            waiting = waited.unwrap_or_else(PoisonError::into_inner).0;
            waiting.shrink_to(0);
        }
        waiting.is_flushing = false;
    }

    fn dropped(&self) -> u64 {
        self.0.lock().dropped
    }
}

impl Drop for LogLines {
    fn drop(&mut self) {
        self.0.lock().is_closed = true;
        self.0.changed.notify_all();
    }
}

/// Standard error, in a process that must not wait for its reader.
static STDERR: OnceLock<LogLines> = OnceLock::new();

fn write_stderr(line: &str) -> io::Result<()> {
    // In one piece, so that the lines of several processes on one pipe do not mix.
    io::stderr().write_all(format!("{line}\n").as_bytes())
}

/// From now on, neither [`print()`] nor a panic waits for the reader of standard error. `caught_up`: see
/// [`LogLines::start`].
///
/// # Errors
/// If the operating system cannot start a thread.
pub fn start(caught_up: fn(u64)) -> io::Result<()> {
    if STDERR.set(LogLines::start(write_stderr, caught_up)?).is_ok() {
        std::panic::set_hook(Box::new(|panic| {
            let (thread, trace) = (std::thread::current(), Backtrace::capture());
            let trace = if trace.status() == BacktraceStatus::Captured { format!("\n{trace}") } else { String::new() };
            print(format!("thread '{}' {panic}{trace}", thread.name().unwrap_or("<unnamed>")));
            flush();
        }));
    }
    Ok(())
}

/// Prints a line on standard error, [`harmless`]. If that fails, there is nowhere left to report it.
pub fn print(line: String) {
    let line = if let Cow::Owned(escaped) = harmless(&line) { escaped } else { line };
    match STDERR.get() {
        Some(lines) => lines.push(line),
        None => drop(write_stderr(&line)),
    }
}

/// [`LogLines::flush`] for standard error. Call this before the process exits or replaces itself.
pub fn flush() {
    if let Some(lines) = STDERR.get() {
        lines.flush();
    }
}

/// Exits at once, after the last lines.
pub fn exit(code: i32) -> ! {
    flush();
    std::process::exit(code)
}

/// How many lines standard error has not taken.
pub fn dropped() -> u64 {
    STDERR.get().map_or(0, LogLines::dropped)
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{channel, sync_channel};

    use super::*;

    #[test]
    fn a_reader_that_stops_loses_the_oldest_lines_and_is_told_how_many() {
        let ((write, read), (tell, told)) = (sync_channel(0), channel());
        let write = move |line: &str| write.send(line.to_owned()).map_err(io::Error::other);
        let lines = LogLines::start(write, move |dropped| tell.send(dropped).unwrap()).unwrap();
        (0..3_000).for_each(|number| lines.push(format!("{number:01024}")));
        let dropped = lines.dropped();
        drop(lines);
        let numbers: Vec<u64> = read.iter().map(|line| line.parse().unwrap()).collect();
        assert!(dropped >= 3_000 - 1_025 && numbers.is_sorted() && numbers.last() == Some(&2_999), "{dropped}");
        assert_eq!((numbers.len() as u64 + dropped, told.iter().sum::<u64>()), (3_000, dropped));
    }

    #[test]
    fn a_flush_does_not_wait_for_the_reader_and_keeps_the_last_line() {
        let (write, read) = sync_channel(0);
        let lines = LogLines::start(move |line| write.send(line.to_owned()).map_err(io::Error::other), drop).unwrap();
        for line in ["one", "two", "three", "fatal"] {
            lines.push(line.to_owned());
        }
        lines.flush();
        drop(lines);
        let read: Vec<String> = read.iter().collect();
        assert!(read.len() <= 2 && read.last().is_some_and(|last| last == "fatal"), "{read:?}");
    }
}

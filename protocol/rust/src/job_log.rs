//! The last lines that an attempt has logged.

use std::collections::VecDeque;
use std::io;
use std::sync::{Mutex, PoisonError};

use trine_protocol::limits::RECORDED_BYTES_MAX;

use crate::job::CURRENT;

/// A writer that adds to the log of the job whose handler is running, if its task or its worker has `logs`. Anywhere
/// else, also in a task that the handler has spawned, it drops what it gets.
///
/// ```
/// use tracing_subscriber::{fmt, prelude::*};
///
/// let of_jobs = fmt::layer().with_ansi(false).with_writer(|| trine_worker::JobLog);
/// tracing_subscriber::registry().with(fmt::layer()).with(of_jobs).init();
/// ```
#[derive(Clone, Copy, Debug, Default)]
pub struct JobLog;

impl io::Write for JobLog {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let _ = CURRENT.try_with(|attempt| attempt.log.as_ref().map(|tail| tail.add(bytes)));
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The last [`RECORDED_BYTES_MAX`] bytes of a log.
#[derive(Debug, Default)]
pub(crate) struct Tail(Mutex<VecDeque<u8>>);

impl Tail {
    fn add(&self, bytes: &[u8]) {
        let mut tail = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        tail.extend(&bytes[bytes.len().saturating_sub(RECORDED_BYTES_MAX)..]);
        let excess = tail.len().saturating_sub(RECORDED_BYTES_MAX);
        tail.drain(..excess);
    }

    pub(crate) fn text(&self) -> String {
        let mut tail = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let text = String::from_utf8_lossy(tail.make_contiguous());
        // The cut may have gone through a character.
        text.trim_start_matches(char::REPLACEMENT_CHARACTER).to_owned()
    }
}

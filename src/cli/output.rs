//! Writes the output of every subcommand, so that text which others wrote is shown and does nothing.
//!
//! # Invariants
//! - [`print()`] leaves no control or bidirectional character raw, except for line breaks and tabs. JSON keeps its
//!   value.
//! - Only [`print_data`] writes bytes as they are, and never to a terminal.
//!
//! # Caveats
//! - A text of several lines has to escape the line breaks in its names itself, with [`escaped`].

use std::borrow::Cow;
use std::io::{IsTerminal, Write};

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::access::without_tokens;
use crate::log_lines;
use crate::printable::{escaped, harmless};

use super::{Exit, Failure};

/// Prints one line on standard error. If that fails, there is nowhere left to report it.
pub(super) fn print_error(line: &str) {
    log_lines::print(format!("trine: {}", escaped(&without_tokens(line).replace('\n', " "))));
}

/// An untrusted name as a part of data: exact for a program that reads it, and on one line on a terminal.
pub(super) fn shown(name: &str) -> Cow<'_, str> {
    if std::io::stdout().is_terminal() { escaped(name) } else { Cow::Borrowed(name) }
}

/// The same for a body.
pub(super) fn shown_body(body: &[u8]) -> Cow<'_, [u8]> {
    if !std::io::stdout().is_terminal() {
        return Cow::Borrowed(body);
    }
    Cow::Owned(escaped(&String::from_utf8_lossy(body)).into_owned().into_bytes())
}

/// Writes text, or one JSON value, to standard output. A reader that stops early (`trine status | head -1`) is not a
/// failure.
pub(super) fn print(text: &[u8]) -> Result<(), Failure> {
    print_text(text).map(drop)
}

/// Writes values, bodies or names that a program may need exactly, or with `--json` their object. Returns false if the
/// reader is gone.
pub(super) fn print_data(bytes: &[u8], is_json: bool) -> Result<bool, Failure> {
    if is_json || std::io::stdout().is_terminal() { print_text(bytes) } else { write(bytes) }
}

fn print_text(text: &[u8]) -> Result<bool, Failure> {
    write(harmless(&String::from_utf8_lossy(text)).as_bytes())
}

fn write(bytes: &[u8]) -> Result<bool, Failure> {
    let mut out = std::io::stdout().lock();
    match out.write_all(bytes).and_then(|()| out.flush()) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => Ok(false),
        Err(error) => Err(Failure::new(Exit::Failed, format!("cannot write to standard output: {error}"))),
    }
}

/// Prints clap's help, version or error. An error that quotes an argument with an escape code loses its colours.
pub(super) fn print_usage(error: &clap::Error) {
    let acts = |(_, quoted): (_, &clap::error::ContextValue)| matches!(escaped(&quoted.to_string()), Cow::Owned(_));
    let text = error.to_string();
    let hidden = without_tokens(&text);
    if hidden != text || error.context().filter(|(kind, _)| *kind != clap::error::ContextKind::Usage).any(acts) {
        log_lines::print(hidden.trim_end().to_owned());
    } else {
        drop(error.print());
    }
}

/// Whether standard output has a reader. A file always has one.
pub(super) fn has_reader() -> bool {
    let out = std::io::stdout();
    let mut reader = [PollFd::new(&out, PollFlags::empty())];
    let now = Timespec { tv_sec: 0, tv_nsec: 0 };
    poll(&mut reader, Some(&now)).is_err() || !reader[0].revents().intersects(PollFlags::ERR | PollFlags::HUP)
}

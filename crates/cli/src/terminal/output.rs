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
use std::os::fd::AsFd;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use serde_json::Value;
use trine_access::without_tokens;
use trine_telemetry::log_lines;
use trine_text::printable::{escaped, harmless};

use super::{Exit, Failure, layout};

/// A terminal that says it is narrower gets this many columns.
pub(crate) const COLUMNS_MIN: usize = 20;
/// For a terminal that does not know its width.
const COLUMNS_DEFAULT: usize = 80;
/// Longer lines of help are hard to read.
const HELP_COLUMNS_MAX: usize = 100;

/// Whether a person reads standard output, and no script.
pub(crate) fn is_for_people() -> bool {
    std::io::stdout().is_terminal()
}

/// The width of standard output, if it is a terminal.
pub(crate) fn columns() -> Option<usize> {
    columns_of(std::io::stdout())
}

fn columns_of(stream: impl AsFd) -> Option<usize> {
    let known = Some(rustix::termios::tcgetwinsize(stream).ok()?.ws_col.into()).filter(|columns| *columns > 0);
    Some(known.or_else(columns_variable).unwrap_or(COLUMNS_DEFAULT).max(COLUMNS_MIN))
}

fn columns_variable() -> Option<usize> {
    std::env::var("COLUMNS").ok()?.parse().ok()
}

/// The width of help, if it has one.
pub(crate) fn help_columns() -> Option<usize> {
    columns().or_else(columns_variable).map(|columns| columns.clamp(COLUMNS_MIN, HELP_COLUMNS_MAX))
}

fn wrapped_for(stream: impl AsFd, text: String) -> String {
    columns_of(stream).map(|columns| layout::wrapped(&text, columns)).unwrap_or(text)
}

/// Prints one line on standard error. If that fails, there is nowhere left to report it.
pub fn print_error(line: &str) {
    print_aside(format!("trine: {}", escaped(&without_tokens(line).replace('\n', " "))));
}

/// Prints sentences on standard error, wrapped if that is a terminal.
pub(crate) fn print_aside(text: String) {
    log_lines::print(wrapped_for(std::io::stderr(), text));
}

/// Writes sentences to standard output, wrapped if that is a terminal.
pub(crate) fn print_prose(text: &str) -> Result<(), Failure> {
    print(wrapped_for(std::io::stdout(), harmless(text).into_owned()).as_bytes())
}

/// Writes one JSON value and a line break.
pub(crate) fn print_json(value: &Value) -> Result<(), Failure> {
    print(format!("{value}\n").as_bytes())
}

/// Writes the answer of a command: its object with `--json`, and otherwise its sentences.
pub(crate) fn print_answer(is_json: bool, text: &str, object: &Value) -> Result<Exit, Failure> {
    let printed = if is_json { print_json(object) } else { print_prose(&format!("{text}\n")) };
    printed.map(|()| Exit::Done)
}

/// An untrusted name as a part of data: exact for a program that reads it, and on one line on a terminal.
pub(crate) fn shown(name: &str) -> Cow<'_, str> {
    if is_for_people() { escaped(name) } else { Cow::Borrowed(name) }
}

/// The same for a body.
pub(crate) fn shown_body(body: &[u8]) -> Cow<'_, [u8]> {
    if !is_for_people() {
        return Cow::Borrowed(body);
    }
    Cow::Owned(escaped(&String::from_utf8_lossy(body)).into_owned().into_bytes())
}

/// Writes text, or one JSON value, to standard output. A reader that stops early (`trine status | head -1`) is not a
/// failure.
pub(crate) fn print(text: &[u8]) -> Result<(), Failure> {
    print_text(text).map(drop)
}

/// Writes values, bodies or names that a program may need exactly, or with `--json` their object. Returns false if the
/// reader is gone.
pub fn print_data(bytes: &[u8], is_json: bool) -> Result<bool, Failure> {
    if is_json || is_for_people() { print_text(bytes) } else { write(bytes) }
}

fn print_text(text: &[u8]) -> Result<bool, Failure> {
    write(harmless(&String::from_utf8_lossy(text)).as_bytes())
}

fn write(bytes: &[u8]) -> Result<bool, Failure> {
    let mut out = std::io::stdout().lock();
    match out.write_all(bytes).and_then(|()| out.flush()) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => Ok(false),
        Err(error) => Err(Failure::failed(format!("cannot write to standard output: {error}"))),
    }
}

/// Prints clap's help, version or error. It loses its colours if it quotes an argument with an escape code, or has a
/// long line that clap does not wrap: an error, or the usage.
pub(crate) fn print_usage(error: &clap::Error) {
    let acts = |(_, quoted): (_, &clap::error::ContextValue)| matches!(escaped(&quoted.to_string()), Cow::Owned(_));
    let text = error.to_string();
    let hidden = without_tokens(&text);
    let columns = if error.use_stderr() { columns_of(std::io::stderr()) } else { help_columns() };
    let fitted = columns.map(|columns| layout::wrapped(&text, columns)).filter(|fitted| *fitted != text);
    if hidden != text || error.context().filter(|(kind, _)| *kind != clap::error::ContextKind::Usage).any(acts) {
        print_aside(hidden.trim_end().to_owned());
        return;
    }
    match fitted {
        Some(fitted) if error.use_stderr() => log_lines::print(fitted.trim_end().to_owned()),
        Some(fitted) => drop(print(fitted.as_bytes())),
        None => drop(error.print()),
    }
}

/// Whether standard output has a reader. A file always has one.
pub(crate) fn has_reader() -> bool {
    !conditions_of(std::io::stdout()).intersects(PollFlags::ERR | PollFlags::HUP)
}

/// Whether the peer of a socket has closed it without reading everything.
pub(crate) fn has_lost_output(stream: impl AsFd) -> bool {
    conditions_of(stream).contains(PollFlags::ERR)
}

fn conditions_of(stream: impl AsFd) -> PollFlags {
    let mut polled = [PollFd::new(&stream, PollFlags::empty())];
    let now = Timespec { tv_sec: 0, tv_nsec: 0 };
    if poll(&mut polled, Some(&now)).is_ok() { polled[0].revents() } else { PollFlags::empty() }
}

/// Returns when standard output has lost its reader.
pub(crate) async fn no_reader() {
    while has_reader() {
        tokio::time::sleep(std::time::Duration::from_millis(500)).await;
    }
}

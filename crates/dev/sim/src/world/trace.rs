//! The record of a run: a line per event for people, and a hash of all events that shows whether a run is
//! deterministic.

use xxhash_rust::xxh64::Xxh64;

/// The events so far.
pub(crate) struct Trace {
    hash: Xxh64,
    lines: Option<Vec<String>>,
    events: u64,
}

impl Trace {
    /// Keeps the lines only on request: formatting them takes longer than the simulation.
    pub(crate) fn new(keep_lines: bool) -> Self {
        Self { hash: Xxh64::new(0), lines: keep_lines.then(Vec::new), events: 0 }
    }

    /// Records an event. The hash covers its time and `numbers`; `line` is for people only.
    pub(crate) fn event(&mut self, at_us: u64, numbers: &[u64], line: impl FnOnce() -> String) {
        self.events += 1;
        self.hash.update(&at_us.to_le_bytes());
        for number in numbers {
            self.hash.update(&number.to_le_bytes());
        }
        self.note(at_us, line);
    }

    /// Adds a line that does not count as an event and is not hashed.
    pub(crate) fn note(&mut self, at_us: u64, line: impl FnOnce() -> String) {
        if let Some(lines) = &mut self.lines {
            lines.push(format!("{:>4}.{:06} {}", at_us / 1_000_000, at_us % 1_000_000, line()));
        }
    }

    pub(crate) fn events(&self) -> u64 {
        self.events
    }

    pub(crate) fn hash(&self) -> u64 {
        self.hash.digest()
    }

    pub(crate) fn into_lines(self) -> Vec<String> {
        self.lines.unwrap_or_default()
    }
}

/// The most characters of a value in the trace.
const TRACE_VALUE_CHARS_MAX: usize = 360;

pub(crate) fn debug_short(value: &impl std::fmt::Debug) -> String {
    let mut text = format!("{value:?}");
    while text.contains("......") {
        text = text.replace("......", ".");
    }
    if let Some((end, _)) = text.char_indices().nth(TRACE_VALUE_CHARS_MAX) {
        text.truncate(end);
    }
    text
}

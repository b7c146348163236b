//! Durations and sizes as people read them: `1m26s`, `3.4 MiB`. Scripts rely on the exact numbers, so a pipe gets those.

pub(crate) use trine_text::units::{size, span};

use super::output::is_for_people;

/// A duration for standard output.
pub(crate) fn ms(ms: u64) -> String {
    if is_for_people() { span(ms) } else { format!("{ms} ms") }
}

/// A size for standard output.
pub(crate) fn bytes(bytes: u64) -> String {
    if is_for_people() { size(bytes) } else { format!("{bytes} bytes") }
}

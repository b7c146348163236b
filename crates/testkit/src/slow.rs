//! Tests that take more than some seconds. A plain `cargo test` leaves them out and says so, which keeps a first run short.
//!
//! `.ci/run` always runs them, unlike the [long] ones, for which a slow machine has no time.

use crate::long::{self, is_set, say};

/// Whether this test runs: a variable asks for all of them, or the command line names some tests.
pub fn runs() -> bool {
    let is_named = std::env::args().skip(1).any(|argument| !argument.starts_with('-'));
    let is_asked = is_named || is_set("TRINE_SLOW_TESTS") || is_set(long::ASKED_BY);
    if !is_asked {
        let thread = std::thread::current();
        say(&format!("left out, as it is slow: {}; TRINE_SLOW_TESTS=1 runs it", thread.name().unwrap_or("a test")));
    }
    is_asked
}

//! Tests that take long. A plain `cargo test` leaves them out and says so.

use std::io::Write;
use std::time::Duration;

/// The variable that `.ci/run` sets to 1.
pub(crate) const ASKED_BY: &str = "TRINE_LONG_TESTS";

/// Whether long tests run. If not, prints that `test` is left out, and how to run it.
pub fn runs(test: &str, takes: Duration) -> bool {
    runs_with(ASKED_BY, test, takes)
}

/// The same for a test with a variable of its own.
pub fn runs_with(variable: &str, test: &str, takes: Duration) -> bool {
    let is_asked = is_set(variable);
    if !is_asked {
        say(&format!("left out, as it takes {} s: {test}; {variable}=1 runs it", takes.as_secs()));
    }
    is_asked
}

pub(crate) fn is_set(variable: &str) -> bool {
    std::env::var(variable).is_ok_and(|value| value == "1")
}

/// Prints a line that is seen although the test passes: the harness captures only what the macros print.
pub(crate) fn say(line: &str) {
    let _ = writeln!(std::io::stderr(), "{line}");
}

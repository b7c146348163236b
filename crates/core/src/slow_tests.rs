//! Decides whether the model checks run, by the rule of `trine_testkit::slow`. That package would bring TLS into the build of these tests.

use std::io::Write;

/// Whether this test runs: a variable asks for all of them, or the command line names some tests.
pub(crate) fn run() -> bool {
    let is_set = |variable| std::env::var(variable).is_ok_and(|value| value == "1");
    let is_named = std::env::args().skip(1).any(|argument| !argument.starts_with('-'));
    let is_asked = is_named || is_set("TRINE_SLOW_TESTS") || is_set("TRINE_LONG_TESTS");
    if !is_asked {
        let thread = std::thread::current();
        let test = thread.name().unwrap_or("a test");
        // The harness would capture what a macro prints.
        let _ = writeln!(std::io::stderr(), "left out, as it is slow: {test}; TRINE_SLOW_TESTS=1 runs it");
    }
    is_asked
}

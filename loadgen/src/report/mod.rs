//! The result of a run, as it is printed.
//!
//! - [`table`]: for a person.
//! - [`json`]: for a program. Its member names are stable.
//!
//! Both show the same [`Outcome`](crate::schedule::Outcome): operations, how well the open loop kept its timetable, the
//! CPU time of the generator, and the findings of the checks.

pub(crate) mod json;
pub(crate) mod table;

/// The outcome that the tests of this module show: 2 s with the shared sample of measurements, one lost message and a
/// check without an end.
#[cfg(test)]
fn sample() -> crate::schedule::Outcome {
    use std::time::Duration;

    let mut findings = crate::checks::Findings::default();
    findings.checked(&["lost", "duplicated"]);
    findings.violation("lost", || "message 7 of worker 3".into());
    findings.notes.insert("unknown_enqueues", 2);
    findings.incomplete.push("nobody answered".into());
    crate::schedule::Outcome {
        measurements: crate::measurements::sample(),
        measured: Duration::from_secs(2),
        lateness: None,
        cpu_time: Duration::from_millis(500),
        elapsed: Duration::from_secs(2),
        findings: Some(findings),
    }
}

//! The result as one JSON object on one line, for programs.
//!
//! | member | value |
//! | --- | --- |
//! | `format` | [`FORMAT`]; raised when a member is removed or changes its meaning, not when one is added |
//! | `workload` | `queue`, `lock`, `cache`, `mixed`, `rest` |
//! | `seconds` | the time that the rates are for: from the end of the warm-up until the last round ended |
//! | `seed`, `clients`, `in_flight` | the values of the flags |
//! | `loop` | `{"kind": "closed"}`, or `{"kind": "open", "rate_per_second", "arrivals", "due", "late", "never_begun"}`, the last three as counts of rounds |
//! | `operations` | by name: `count`, `rate_per_second`, `p50_us`, `p95_us`, `p99_us`, `p999_us`, `max_us` of the operations that succeeded; `failed`, `unknown`; `errors`: the counts of both by name |
//! | `generator_cores` | CPU time of the generator divided by the time of the rounds |
//! | `checks` | with `--verify`: violations by name; any count above 0 fails the run. Otherwise empty |
//! | `notes` | with `--verify`: counts that are no violations |
//! | `evidence` | the first violations, one sentence each |
//! | `incomplete` | the checks that did not come to an end, one sentence each; any fails the run |

use serde_json::{Map, Value, json};

use crate::measurements::per_second;
use crate::plan::{Pace, Plan};
use crate::schedule::Outcome;

/// Version of the object's members.
const FORMAT: u32 = 1;

/// The object, without a line break at its end.
pub(crate) fn json(workload: &str, plan: &Plan, outcome: &Outcome) -> String {
    let operations: Map<String, Value> = outcome
        .measurements
        .operations()
        .map(|(name, operation)| {
            let members = json!({
                "count": operation.done(),
                "rate_per_second": rounded(per_second(operation.done(), outcome.measured)),
                "p50_us": operation.latency_us(0.50),
                "p95_us": operation.latency_us(0.95),
                "p99_us": operation.latency_us(0.99),
                "p999_us": operation.latency_us(0.999),
                "max_us": operation.latency_us_max(),
                "failed": operation.failed(),
                "unknown": operation.unknown(),
                "errors": operation.errors(),
            });
            (name.to_owned(), members)
        })
        .collect();
    let findings = outcome.findings.as_ref();
    json!({
        "format": FORMAT,
        "workload": workload,
        "seconds": rounded(outcome.measured.as_secs_f64()),
        "seed": plan.seed,
        "clients": plan.clients,
        "in_flight": plan.in_flight,
        "loop": loop_of(plan, outcome),
        "operations": operations,
        "generator_cores": rounded(outcome.cpu_time.as_secs_f64() / outcome.elapsed.as_secs_f64().max(1e-9)),
        "checks": findings.map(|findings| findings.violations.clone()).unwrap_or_default(),
        "notes": findings.map(|findings| findings.notes.clone()).unwrap_or_default(),
        "evidence": findings.map(|findings| findings.evidence.clone()).unwrap_or_default(),
        "incomplete": findings.map(|findings| findings.incomplete.clone()).unwrap_or_default(),
    })
    .to_string()
}

/// The member `loop`.
fn loop_of(plan: &Plan, outcome: &Outcome) -> Value {
    match plan.pace {
        Pace::Closed => json!({ "kind": "closed" }),
        Pace::Open { rate, arrivals } => {
            let lateness = outcome.lateness.unwrap_or_default();
            json!({
                "kind": "open",
                "rate_per_second": rate,
                "arrivals": arrivals.name(),
                "due": lateness.due,
                "late": lateness.late,
                "never_begun": lateness.never_begun,
            })
        }
    }
}

/// Rounds to three decimal places.
fn rounded(value: f64) -> f64 {
    (value * 1_000.0).round() / 1_000.0
}

#[cfg(test)]
mod tests {
    use super::super::sample;
    use super::*;
    use crate::plan::Arrivals;
    use crate::schedule::Lateness;
    use std::time::Duration;

    #[test]
    fn the_object_has_the_documented_members() {
        let mut outcome = sample();
        outcome.lateness = Some(Lateness { due: 101, late: 5, never_begun: 1 });
        let plan = Plan {
            clients: 4,
            in_flight: 2,
            pace: Pace::Open { rate: 50.0, arrivals: Arrivals::Poisson },
            warm_up: Duration::ZERO,
            duration: Duration::from_secs(2),
            seed: 9,
            verify: true,
            quiet: true,
        };
        let expected = concat!(
            r#"{"format":1,"workload":"queue","seconds":2.0,"seed":9,"clients":4,"in_flight":2,"#,
            r#""loop":{"kind":"open","rate_per_second":50.0,"arrivals":"poisson","due":101,"late":5,"never_begun":1},"#,
            r#""operations":{"enqueue":{"count":100,"rate_per_second":50.0,"p50_us":50015,"p95_us":95039,"p99_us":99007,"#,
            r#""p999_us":100031,"max_us":100031,"failed":1,"unknown":2,"errors":{"DeadlineExceeded":2,"NoLeader":1}}},"#,
            r#""generator_cores":0.25,"checks":{"duplicated":0,"lost":1},"notes":{"unknown_enqueues":2},"#,
            r#""evidence":["lost: message 7 of worker 3"],"incomplete":["nobody answered"]}"#,
        );
        assert_eq!(json("queue", &plan, &outcome), expected);
    }
}

//! The rules on pairs of nodes: the connection in each direction, and the two clocks.

use trine_gateway::vitals::Link;
use trine_text::units::span;

use super::Severity::{Problem, Warning};
use super::{Check, Evidence, Finding};

/// The thresholds of the alerts `TrinePeerRoundTripSlow` and `TrineClocksDiffer`.
const ROUND_TRIP_MS_MAX: u64 = 150;
const CLOCK_APART_MS_MAX: i64 = 1_000;

pub(super) fn findings(Evidence { answers, vitals, .. }: &Evidence<'_>) -> Vec<Finding> {
    let mut found = Vec::new();
    let is_outside = |node: &str| matches!(answers.get(node), Some(Ok(status)) if !status.outside.is_empty());
    for (to, answer) in *answers {
        let links = || vitals.iter().filter_map(|(from, vitals)| Some((from, vitals.links.get(to)?)));
        // A node that is down or not admitted has a finding of its own, which explains all its links.
        let runs = answer.is_ok() || links().any(|(_, link)| link.round_trip_ms.is_some());
        if !runs || is_outside(to) {
            continue;
        }
        found.extend(links().filter(|(from, _)| !is_outside(from)).filter_map(|(from, state)| link(from, to, state)));
        // A late ping looks like one from a clock that is behind. Only a ping from the future proves a difference.
        let behind = vitals.iter().filter_map(|(node, vitals)| {
            let ms = vitals.clock_ahead_ms.get(to).filter(|ms| **ms < -CLOCK_APART_MS_MAX)?;
            Some(format!("{} ahead of {node}", span(ms.unsigned_abs())))
        });
        let behind = behind.collect::<Vec<_>>().join(", and ");
        if !behind.is_empty() {
            let advice =
                "check with `timedatectl` that each machine reaches a time server. Schedules go by these clocks";
            found.push(Check::Clocks.finds(Warning, format!("the clock of {to} is {behind}"), advice));
        }
    }
    found
}

fn link(from: &str, to: &str, link: &Link) -> Option<Finding> {
    if let Some(error) = &link.error {
        let advice =
            format!("check that {from} reaches {}, and that the nodes' secrets and certificates match", link.address);
        return Some(Check::Links.finds(Problem, format!("the link from {from} to {to} is down: {error}"), advice));
    }
    let time = span(link.round_trip_ms.filter(|ms| *ms > ROUND_TRIP_MS_MAX)?);
    let advice = "keep the nodes in one region, and check that neither is short of bandwidth or CPU time";
    Some(Check::Links.finds(Warning, format!("a ping from {from} to {to} and back takes {time}"), advice))
}

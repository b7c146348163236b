//! Findings and notes on clients: those that keep being refused, and those whose certificates end soon.

use std::collections::BTreeMap;

use trine_access::{ANYONE, expiry};
use trine_gateway::vitals::RecentRefusals;

use super::{Check, Finding, Measured, Severity};

/// Fewer refusals than these are taken for somebody's typo.
const REFUSALS_MIN: u64 = 5;

pub(super) fn findings(vitals: &Measured) -> Vec<Finding> {
    let advice = "`trine access refusals` lists what it has tried. Add a role or a permission to the access file, or correct the client";
    let named = refused(vitals).into_iter().filter(|(identity, _)| *identity != ANYONE);
    named.map(|(_, text)| Check::Refusals.finds(Severity::Warning, text, advice)).collect()
}

/// What must not change the verdict: anybody can cause refusals of `anyone`, and certificates may be short-lived on
/// purpose.
pub fn notes(vitals: &Measured, now: u64) -> Vec<(Check, String)> {
    let mut first_ends = BTreeMap::new();
    for (identity, &ends) in vitals.values().flat_map(|vitals| &vitals.clients.certificates) {
        let first = first_ends.entry(identity).or_insert(ends);
        *first = ends.min(*first);
    }
    let certificates =
        first_ends.into_iter().map(|(identity, ends)| (Check::Certificates, expiry(identity, ends, now)));
    let unauthenticated = refused(vitals).remove(ANYONE).map(|text| (Check::Refusals, text));
    certificates.chain(unauthenticated).collect()
}

/// A sentence for each identity that the nodes together keep refusing.
fn refused(vitals: &Measured) -> BTreeMap<&str, String> {
    let mut sums = BTreeMap::<&str, (u64, &RecentRefusals)>::new();
    for (identity, recent) in vitals.values().flat_map(|vitals| &vitals.clients.refused) {
        let (times, last) = sums.entry(identity).or_insert((0, recent));
        *times = times.saturating_add(recent.times);
        if recent.last_ms > last.last_ms {
            *last = recent;
        }
    }
    sums.retain(|_, (times, _)| *times >= REFUSALS_MIN);
    let sentences = sums.into_iter().map(|(identity, (times, last))| {
        (identity, format!("'{identity}' keeps being refused, {times} times so far: it may not {}", last.need))
    });
    sentences.collect()
}

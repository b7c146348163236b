//! The tables and quotas that are nearly full.

use std::collections::BTreeMap;

use trine_protocol::cluster::NearLimit;
use trine_text::printable::escaped;

use super::Answers;

/// A line for each. Every replica of a group reports its tables, so the highest number counts.
pub fn lines(answers: &Answers) -> Vec<String> {
    let mut fullest: BTreeMap<_, &NearLimit> = BTreeMap::new();
    for near in answers.values().flatten().flat_map(|status| &status.near_limits) {
        let known = fullest.entry((&near.identity, &near.table, near.group)).or_insert(near);
        if near.used > known.used {
            *known = near;
        }
    }
    let line = |NearLimit { group, table, identity, used, max }: &NearLimit| {
        let (table, identity) = (escaped(table), escaped(identity));
        match identity.is_empty() {
            true => format!("near a limit: group {group} has {used} of {max} {table}"),
            false => format!("near a limit: '{identity}' has {used} of its quota of {max} {table} in group {group}"),
        }
    };
    fullest.into_values().map(line).collect()
}

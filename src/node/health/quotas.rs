//! Who is near a limit: for `trine status`, and as a metric.
//!
//! The replicas know what each identity has, and the access file knows its quota.
//!
//! # Caveats
//! - The numbers are up to a second old.

use std::collections::BTreeMap;

use ::metrics::Gauge;
use trine_primitives::ledger::{Identity, Payer, Table, Usage};
use trine_protocol::cluster::NearLimit;
use trine_protocol::small_code::SharedSort;
use trine_runtime::mutex::Mutex;
use trine_telemetry::metrics;

/// From this part of a quota or a table on, the status names it.
const NEAR: f64 = 0.8;
/// Entries of one status; the fullest come first.
const LISTED_MAX: usize = 64;
/// From this part of its quota on, an identity gets a series of its own.
const MEASURED: f64 = 0.5;
/// Series with the name of an identity. Further identities share the label [`OTHERS`].
const SERIES_MAX: usize = 256;
/// No identity can have this name.
const OTHERS: &str = "(others)";

/// How full one quota or one table of a group is.
#[derive(Debug)]
pub(crate) struct Level {
    group: u32,
    table: Table,
    identity: Identity,
    used: u64,
    max: u64,
}

impl Level {
    /// None for an identity that may use the whole table.
    pub(crate) fn of(group: u32, usage: &Usage, payer_of: impl Fn(&str) -> Payer) -> Option<Self> {
        let Usage { identity, own, fill } = usage;
        let max = if identity.is_nobody() {
            fill.max
        } else {
            let payer = payer_of(identity.as_str());
            payer.is_limited_in(fill.table).then(|| payer.quota(*own, *fill))?
        };
        Some(Self { group, table: fill.table, identity: identity.clone(), used: *own, max })
    }

    fn ratio(&self) -> f64 {
        self.used as f64 / self.max.max(1) as f64
    }
}

/// The quotas and tables that are nearly full.
pub(crate) fn near_limits(mut levels: Vec<Level>) -> Vec<NearLimit> {
    levels.retain(|level| level.ratio() >= NEAR);
    levels.shared_sort_by(|one, other| other.ratio().total_cmp(&one.ratio()));
    let listed = |Level { group, table, identity, used, max }| NearLimit {
        group,
        table: table.to_string(),
        identity: identity.to_string(),
        used,
        max,
    };
    levels.into_iter().take(LISTED_MAX).map(listed).collect()
}

/// The series of the metric, by table and identity. The recorder cannot drop a series, so an unused one stays at 0.
#[derive(Debug, Default)]
pub(crate) struct QuotaMetrics(Mutex<BTreeMap<(Table, Identity), Gauge>>);

impl QuotaMetrics {
    /// Sets each series to its fullest group.
    pub(crate) fn update(&self, levels: &[Level]) {
        let mut series = self.0.lock();
        let mut ratios: BTreeMap<(Table, Identity), f64> = BTreeMap::new();
        for level in levels {
            let mut key = (level.table, level.identity.clone());
            if !level.identity.is_nobody() && !series.contains_key(&key) {
                if level.ratio() < MEASURED {
                    continue;
                }
                if series.len() >= SERIES_MAX {
                    key.1 = Identity::named(OTHERS);
                }
            }
            let gauge = || metrics::gauge("trine_limit_used_ratio", &[key.0.name(), key.1.as_str()]);
            series.entry(key.clone()).or_insert_with(gauge);
            let ratio = ratios.entry(key).or_default();
            *ratio = ratio.max(level.ratio());
        }
        series.iter().for_each(|(key, gauge)| gauge.set(ratios.get(key).copied().unwrap_or_default()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_number_of_identities_makes_a_bounded_status_and_a_bounded_number_of_series() {
        let usage = |own: u64| Usage {
            identity: Identity::named(format!("team-{own}")),
            own,
            fill: Table::Fences.at(own as usize, 100_000),
        };
        let levels = || (23_000..25_000).filter_map(|own| Level::of(0, &usage(own), Payer::named)).collect::<Vec<_>>();
        let near = near_limits(levels());
        assert_eq!((near.len(), near[0].identity.as_str(), near[0].max), (LISTED_MAX, "team-24999", 25_000));
        let metrics = QuotaMetrics::default();
        metrics.update(&levels());
        assert_eq!(metrics.0.lock().len(), SERIES_MAX + 1);
    }
}

//! Which jobs are recorded, and for how long. A queue's own setting beats those of its prefixes, the longest first.
//! Then come the cluster's setting, and the built-in one.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use trine_primitives::ledger::Identity;
use trine_protocol::placement::partition;
use trine_protocol::queue::Retention;

const KEEP_MS_DEFAULT: u64 = 86_400_000;

/// What somebody has set for one queue, or for all.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Chosen {
    pub(crate) keep_ms: Option<u64>,
    pub(crate) messages: Option<bool>,
    pub(crate) values: Option<bool>,
    /// Earlier settings have kept less of the jobs that were sent before this elapsed time.
    pub(crate) complete_since_ms: u64,
    /// The jobs that left before this elapsed time have expired under earlier settings.
    pub(crate) expired_ms: u64,
    pub(crate) identity: Identity,
}

impl Chosen {
    /// Whether it only tells from when its queue is complete.
    pub(crate) fn is_unset(&self) -> bool {
        (self.keep_ms, self.messages, self.values) == (None, None, None)
    }
}

/// The settings of a group.
#[derive(Clone, Debug, Default)]
pub struct Retentions {
    /// By queue. The cluster's setting has the empty name.
    pub(crate) chosen: BTreeMap<String, Chosen>,
    /// Those of them whose names end with `*`, by the rest. Empty below feature level 7.
    by_prefix: BTreeMap<String, Chosen>,
    /// The lengths of those prefixes, the longest first.
    prefix_lengths: Vec<usize>,
    /// Whether the cluster has had a history from its start. Any other one keeps values only if it is told to, because
    /// its users rely on arguments being gone with their jobs.
    pub(crate) is_new_cluster: bool,
}

impl Retentions {
    pub(crate) fn new(chosen: BTreeMap<String, Chosen>, has_prefixes: bool, is_new_cluster: bool) -> Self {
        let prefixed = chosen.iter().filter_map(|(name, it)| Some((name.strip_suffix('*')?.to_owned(), it.clone())));
        let by_prefix = BTreeMap::from_iter(prefixed.filter(|_| has_prefixes));
        let lengths = BTreeSet::from_iter(by_prefix.keys().map(String::len));
        Self { chosen, by_prefix, prefix_lengths: lengths.into_iter().rev().collect(), is_new_cluster }
    }

    fn chosen_for<'a>(&'a self, queue: &'a str) -> impl Iterator<Item = &'a Chosen> + Clone {
        let whole = partition(queue).map_or(queue, |(whole, _)| whole);
        let of_prefixes = self.prefix_lengths.iter().filter_map(|length| self.by_prefix.get(whole.get(..*length)?));
        self.chosen.get(whole).into_iter().chain(of_prefixes).chain(self.chosen.get(""))
    }

    /// What counts for a queue or a partition.
    pub fn of(&self, queue: &str) -> Retention {
        let mut chosen = self.chosen_for(queue);
        let mut retention = Retention::default();
        retention.keep_ms = chosen.clone().find_map(|it| it.keep_ms).unwrap_or(KEEP_MS_DEFAULT);
        retention.messages = chosen.clone().find_map(|it| it.messages).unwrap_or(false);
        retention.values = chosen.find_map(|it| it.values).unwrap_or(self.is_new_cluster);
        retention
    }

    /// How long ago a job may have left, and still be shown. A longer retention brings no expired job back.
    pub fn age_ms_max(&self, queue: &str, now_ms: u64) -> u64 {
        let mut age_ms_max = self.of(queue).keep_ms;
        for chosen in self.chosen_for(queue) {
            age_ms_max = age_ms_max.min(now_ms.saturating_sub(chosen.expired_ms).max(1));
            if chosen.keep_ms.is_some() {
                break;
            }
        }
        age_ms_max
    }

    /// From when the settings have kept all jobs of a queue until now.
    pub fn complete_since_ms(&self, queue: &str, now_ms: u64) -> u64 {
        let oldest_ms = now_ms.saturating_sub(self.of(queue).keep_ms);
        self.chosen_for(queue).map(|it| it.complete_since_ms).fold(oldest_ms, u64::max)
    }
}

//! The last erasures of a group. They hide their jobs until the files are rewritten, and keep later events of those jobs
//! out of the files.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use trine_primitives::ids::Index;
use trine_protocol::placement::partition;
use trine_queue::history::Erasure;

/// The erasures that stay when the older ones are forgotten. The group's state has as many.
const KEPT: usize = 10_000;

#[derive(Clone, Debug, Default)]
pub(super) struct Erased {
    /// Oldest first.
    all: VecDeque<Erasure>,
    jobs: BTreeSet<(Index, String)>,
    /// The last erased id under each name, and under each prefix.
    queues: BTreeMap<String, Index>,
    prefixes: BTreeMap<String, Index>,
    /// No higher id is erased.
    last: Index,
}

impl Erased {
    pub(super) fn add(&mut self, erasure: &Erasure) {
        let Erasure { queue, first, last, is_prefix, .. } = erasure;
        let is_new = if *first > 0 {
            first == last && self.jobs.insert((*first, queue.clone()))
        } else {
            let known =
                if *is_prefix { &mut self.prefixes } else { &mut self.queues }.entry(queue.clone()).or_default();
            std::mem::replace(known, (*known).max(*last)) < *last
        };
        if is_new {
            self.last = self.last.max(*last);
            self.all.push_back(erasure.clone());
        }
    }

    pub(super) fn has(&self, queue: &str, id: Index) -> bool {
        if id > self.last {
            return false;
        }
        let whole = partition(queue).map_or(queue, |(whole, _)| whole);
        let mut with_id = self.jobs.range((id, String::new())..).take_while(|(job, _)| *job == id);
        with_id.any(|(_, name)| name == queue || name == whole)
            || [queue, whole].iter().any(|name| self.queues.get(*name).is_some_and(|last| id <= *last))
            || self.prefixes.iter().any(|(prefix, last)| id <= *last && queue.starts_with(prefix))
    }

    pub(super) fn has_too_many(&self) -> bool {
        self.all.len() > 2 * KEPT
    }

    /// Only the newest erasures. No file may have a job of the others.
    pub(super) fn newest(&self) -> Self {
        let mut newest = Self::default();
        self.all.iter().skip(self.all.len().saturating_sub(KEPT)).for_each(|erasure| newest.add(erasure));
        newest
    }
}

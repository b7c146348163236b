//! Writes of several keys that succeed or fail one by one. The writes of each group go to its leader as one batch, in
//! this node's session.
//!
//! One entry writes a key once. So the writes are done in *rounds*, and a key that comes again begins the next one.
//! A write goes by itself, as a write-through, if only Redis can check its condition.

use std::collections::{BTreeMap, VecDeque};

use trine_gateway::CallOptions;
use trine_protocol::cache::{Delete, KeyWrite, KeysWritten, OnlyIf, Put, WriteKeys, Written};
use trine_protocol::error::Outcome;
use trine_protocol::operations::mismatch;
use trine_protocol::small_code::SharedSort;
use trine_protocol::{Error, Request, Response};
use trine_runtime::clock;

use super::multi::{rest_of, time_left};
use super::{Router, Submitted};

/// Valid writes, of which one round is submitted.
pub(super) struct Writes {
    /// The requests of that round, each with the indexes of its writes.
    parts: Vec<(Submitted, Vec<usize>)>,
    /// The writes of the later rounds, with their indexes.
    later: VecDeque<(usize, KeyWrite)>,
    evictable: bool,
    options: CallOptions,
    began_us: u64,
}

/// The answer to a `WriteKeys`. If all its writes may be sent again, so may the request: clients then repeat it by their
/// usual rules, and leave a node that is cut off.
pub(super) fn keys_written(results: Vec<Result<Written, Error>>) -> Result<Response, Error> {
    let is_not_done = |error: &Error| error.code.outcome() == Outcome::NotDone;
    match results.first() {
        Some(Err(first)) if results.iter().all(|result| result.as_ref().is_err_and(is_not_done)) => Err(first.clone()),
        _ => Ok(Response::WriteKeys(KeysWritten { results })),
    }
}

/// The answer to an atomic `WriteKeys`, which fails as a whole.
pub(super) fn all_written(results: Vec<Result<Written, Error>>) -> Result<Response, Error> {
    match results.iter().find_map(|result| result.as_ref().err()) {
        Some(error) => Err(error.clone()),
        None => Ok(Response::WriteKeys(KeysWritten { results })),
    }
}

impl Router {
    /// Whether a batch is one write with a condition that may need Redis. That write is atomic by itself too.
    pub(super) fn is_single_for_redis(&self, batch: &WriteKeys) -> bool {
        matches!(batch.writes.as_slice(), [write] if self.may_need_redis(write))
    }

    fn may_need_redis(&self, write: &KeyWrite) -> bool {
        self.node.redis.is_some() && write.only_if() != OnlyIf::Anything
    }

    pub(super) fn submit_writes(&self, writes: Vec<KeyWrite>, evictable: bool, options: &CallOptions) -> Writes {
        let options = CallOptions { session: None, ..options.clone() };
        let later = writes.into_iter().enumerate().collect();
        let mut writes = Writes { parts: Vec::new(), later, evictable, options, began_us: clock::mono_us() };
        writes.submit_round(self);
        writes
    }

    fn goes_alone(&self, write: &KeyWrite) -> bool {
        // By itself, a write whose lock is in another group gets its error.
        let is_astray = |lock: &str| self.ring.group_of_lock(lock) != self.ring.group_of_key(write.key());
        self.may_need_redis(write) || write.if_token().is_some_and(|grant| is_astray(&grant.lock))
    }
}

impl Writes {
    fn submit_round(&mut self, router: &Router) {
        let options = rest_of(&self.options, self.began_us);
        let mut groups: BTreeMap<u32, (Vec<KeyWrite>, Vec<usize>)> = BTreeMap::new();
        for (index, write) in self.take_round() {
            if !router.goes_alone(&write) {
                let (writes, indexes) = groups.entry(router.ring.group_of_key(write.key())).or_default();
                writes.push(write);
                indexes.push(index);
            } else {
                let request: Request = match write {
                    KeyWrite::Put(put) => Put { through: true, ..put }.into(),
                    KeyWrite::Delete(delete) => Delete { through: true, ..delete }.into(),
                };
                self.parts.push((router.submit(request, &options), vec![index]));
            }
        }
        for (group, (writes, indexes)) in groups {
            let request = Request::WriteKeys(WriteKeys { writes, atomic: false, evictable: self.evictable });
            let submitted = router.check_running().and_then(|()| router.hand_to(group, request, &options));
            self.parts.push((submitted.unwrap_or_else(|error| Submitted::Answered(Err(error))), indexes));
        }
    }

    /// Takes the first write of each key.
    fn take_round(&mut self) -> Vec<(usize, KeyWrite)> {
        let mut keys = foldhash::HashSet::with_capacity_and_hasher(self.later.len(), Default::default());
        let firsts: Vec<bool> = self.later.iter().map(|(_, write)| keys.insert(write.key())).collect();
        let mut firsts = firsts.into_iter();
        let (round, later): (Vec<_>, Vec<_>) = self.later.drain(..).partition(|_| firsts.next() == Some(true));
        self.later = later.into();
        round
    }

    /// Waits for the result of each write.
    pub(super) async fn join(mut self, router: &Router) -> Vec<Result<Written, Error>> {
        let mut results = Vec::new();
        while !self.parts.is_empty() {
            for (submitted, indexes) in std::mem::take(&mut self.parts) {
                let own = match router.answer(submitted, time_left(self.options.deadline, self.began_us)).await {
                    Ok(Response::WriteKeys(written)) => written.results,
                    Ok(Response::Put(written) | Response::Delete(written)) => vec![Ok(written)],
                    Ok(other) => vec![Err(mismatch(&other)); indexes.len()],
                    Err(error) => vec![Err(error); indexes.len()],
                };
                results.extend(indexes.into_iter().zip(own));
            }
            self.submit_round(router);
        }
        results.shared_sort_by_key(|(index, _)| *index);
        results.into_iter().map(|(_, result)| result).collect()
    }
}

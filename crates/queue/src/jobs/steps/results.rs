//! The results of called jobs, from their acknowledgement until their callers have them. See `calls`.

use serde::{Deserialize, Serialize};
use trine_primitives::ids::Index;
use trine_primitives::ledger::{Identity, Table};
use trine_protocol::{Error, ErrorCode};

use super::calls::CallKey;
use super::step::OVERHEAD_BYTES;
use super::{RETRY_AFTER_MS, STEP_BYTES_MAX, job_keys};
use crate::request::transfer::CallState;
use crate::store::Store;
use crate::store::side_table::{Row, SideTable};

/// A result is usually collected within a second. It stays for a year if no caller knows of its job, because the worker
/// has crashed right after the send, and the caller has not run since.
const UNCOLLECTED_MS: u64 = 365 * 86_400_000;
/// Retired calls of one group. One more evicts the oldest.
const RETIRED_CALLS_MAX: usize = 100_000;
const RETIRED_MS: u64 = 30 * 86_400_000;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CallResult {
    id: Index,
    /// None if it is too large for any step.
    value: Option<String>,
    /// An older worker has also written it to the job's record in the cache, which has to be deleted with it.
    is_cached: bool,
    until_ms: u64,
    /// The sender of the job.
    identity: Identity,
}

impl Row for CallResult {
    const LETTER: u8 = b'A';
    const TABLES: &[Table] = &[Table::StepBytes];

    fn due_ms(&self) -> Option<u64> {
        Some(self.until_ms)
    }

    fn identity(&self) -> &Identity {
        &self.identity
    }

    fn amount(&self, _: Table) -> usize {
        self.bytes()
    }
}

impl CallResult {
    fn bytes(&self) -> usize {
        2 * OVERHEAD_BYTES + self.value.as_ref().map_or(0, String::len)
    }
}

/// A call that is over, and that a stalled worker may still send. The deduplication window is too short to stop that.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RetiredCall {
    id: Index,
    until_ms: u64,
}

impl Row for RetiredCall {
    const LETTER: u8 = b'D';

    fn due_ms(&self) -> Option<u64> {
        Some(self.until_ms)
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Results {
    pub(super) rows: SideTable<CallKey, CallResult>,
    pub(super) bytes: usize,
    pub(super) retired: SideTable<CallKey, RetiredCall>,
}

/// The queue and the unique key of a job, if the cluster takes its result to its caller.
pub(super) fn call_of(store: &Store, id: Index) -> Option<CallKey> {
    let key = store.unique_key_of(id).filter(|key| job_keys::is_watched(store, key))?;
    Some((store.queue_of(id).name.to_string(), key.to_owned()))
}

fn text_within_limit(store: &Store, value: &[u8]) -> Option<String> {
    let text = String::from_utf8_lossy(value);
    // Bytes that are not UTF-8 grow when they are replaced.
    let bytes = if store.rules.keeps_job_data { text.len() } else { value.len() };
    (bytes <= store.rules.step_limits().value_bytes).then(|| text.into_owned())
}

impl Results {
    /// Keeps the result of a job with this unique key that is about to be acknowledged. Returns false if no caller would collect it.
    pub(crate) fn keep(&mut self, store: &Store, id: Index, key: &str, value: &[u8], is_cached: bool) -> bool {
        if !job_keys::is_watched(store, key) {
            return false;
        }
        let call = (store.queue_of(id).name.to_string(), key.to_owned());
        if !self.rows.contains(&call) {
            let result = CallResult {
                id,
                value: text_within_limit(store, value),
                is_cached,
                until_ms: store.time.now.log_ms + UNCOLLECTED_MS,
                identity: store.sender_of(id),
            };
            self.bytes += result.bytes();
            self.rows.insert(call, result);
        }
        true
    }

    /// The id of the job that has ended for this call, if its result or its key is still kept.
    pub(crate) fn job_of(&self, call: &CallKey) -> Option<Index> {
        self.rows.get(call).map(|result| result.id).or_else(|| Some(self.retired.get(call)?.id))
    }

    pub(crate) fn retire(&mut self, store: &Store, call: CallKey, id: Index) {
        self.retired.insert(call, RetiredCall { id, until_ms: store.time.now.log_ms + RETIRED_MS });
        if self.retired.len() > RETIRED_CALLS_MAX
            && let Some(oldest) = self.retired.first_due(u64::MAX)
        {
            self.retired.remove(&oldest);
        }
    }

    pub(super) fn next_due_ms(&self) -> Option<u64> {
        self.rows.next_due_ms().into_iter().chain(self.retired.next_due_ms()).min()
    }

    pub(super) fn expire_next(&mut self, now_ms: u64) {
        if let Some(call) = self.rows.first_due(now_ms) {
            self.release(&call);
        } else if let Some(call) = self.retired.first_due(now_ms) {
            self.retired.remove(&call);
        }
    }

    pub(crate) fn state_of(&self, call: &CallKey) -> Option<CallState> {
        let CallResult { id, value, is_cached, .. } = self.rows.get(call)?;
        Some(CallState::Done { value: value.clone(), cached_as: is_cached.then_some(*id) })
    }

    pub(crate) fn release(&mut self, call: &CallKey) {
        self.bytes -= self.rows.remove(call).map_or(0, |result| result.bytes());
    }

    /// An acknowledgement is never refused. So new calls are, while their sender has too many results that wait.
    pub(crate) fn check_room_for_call(&self, store: &Store) -> Result<(), Error> {
        let fill = Table::StepBytes.at(self.bytes, STEP_BYTES_MAX);
        self.rows.ledger.check_for(store.ledger.payer(), fill, 1).map_err(|_| {
            let why = "results that wait for their callers fill the limit or quota of step_bytes";
            Error::new(ErrorCode::QueueFull, why).retry_after(RETRY_AFTER_MS)
        })
    }

    pub(super) fn count_bytes(&self) -> usize {
        self.rows.iter().map(|(_, result)| result.bytes()).sum()
    }
}

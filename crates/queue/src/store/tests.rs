//! Builds small stores for the unit tests of the parts in `jobs`.

use trine_primitives::ids::Index;

use super::Store;
use super::delivery::Delivery;
use super::job_options::JobOptions;
use super::table::{Digest, Message, Slot};

/// The only queue of these stores, and its slot.
pub(crate) const QUEUE: &str = "q";
pub(crate) const SLOT: Slot = 0;

/// A store with one ready job for each of these options, with ids from 1.
pub(crate) fn with_jobs(jobs: impl IntoIterator<Item = JobOptions>) -> Store {
    let mut store = Store::default();
    assert_eq!(store.open_queue(QUEUE), SLOT);
    for (id, options) in (1..).zip(jobs) {
        store.messages.insert(id, Message { digest: Digest::of(b""), enqueued_ms: 0, bytes: 0, slot: SLOT });
        store.queues[SLOT].ready.insert(id);
        store.job_options.insert(id, options);
    }
    store
}

/// Puts a ready job in flight until log time 1,000.
pub(crate) fn deliver(store: &mut Store, id: Index, token: u64) {
    let queue = &mut store.queues[SLOT];
    queue.ready.remove(id);
    queue.deliveries.replace(id, Delivery { token, deadline_ms: Some(1_000), count: 1, began_ms: None, details: None });
}

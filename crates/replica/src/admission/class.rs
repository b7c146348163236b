//! What new work costs, and which line it joins.

use trine_primitives::bugs::{self, Bug};
use trine_protocol::Request;
use trine_protocol::new_work::{Subject, batch_items};
use xxhash_rust::xxh3::xxh3_64;

/// What a request costs beside its payload, so that one limit in bytes bounds the number of requests too.
pub(super) const REQUEST_COST: u64 = 1024;
/// The same for each item of a batch.
const ITEM_COST: u64 = 128;

/// The share of a window that a request takes, in bytes.
pub(super) fn cost(request: &Request) -> u64 {
    REQUEST_COST + request.effect().payload_bytes as u64 + batch_items(request) as u64 * ITEM_COST
}

/// Tells the lines of one connection and kind apart.
pub(super) fn subject(request: &Request, is_fenced: bool) -> u64 {
    match Subject::of(request, is_fenced) {
        _ if bugs::has(Bug::RenewalsWaitTheirTurn) => 0,
        Subject::Queue(queue) => xxh3_64(queue.as_bytes()),
        Subject::Fenced => 1,
        Subject::Unfenced => 0,
    }
}

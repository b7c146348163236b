//! The routes under `/v1/queues` and `/v1/locks`, which add to the contract in its own style.
//!
//! They are released, so they stay as they are: with the names of the contract, the queue in the query, and unknown
//! names ignored.
//!
//! Caveat: a condition that is sent to one of them is ignored too, and only listed in the answer.
//! New routes belong in `v1`, which refuses a name that it does not know.

pub(crate) mod locks;
pub(crate) mod queues;

//! What a replica knows about a client's request, apart from the request itself.

use trine_primitives::ledger::Payer;
use trine_protocol::new_work::NewWork;

use crate::effect::{RequestId, SessionRef};

/// The client of a request, and the terms on which it asks.
#[derive(Debug)]
pub(crate) struct Asker {
    pub(crate) client: RequestId,
    pub(crate) connection: u64,
    pub(crate) session: Option<SessionRef>,
    pub(crate) deadline_us: u64,
    pub(crate) payer: Payer,
    /// Present once the request is admitted as new work.
    pub(crate) ticket: Option<Ticket>,
}

/// The share of a window that an admitted request has until its first answer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ticket {
    pub(crate) kind: NewWork,
    pub(crate) cost: u64,
    pub(crate) since_us: u64,
}

//! Checkers that run beside the cluster and see everything.
//!
//! The checkers of queues, locks and the cache judge what *clients* saw: when an operation was first sent, when its
//! verdict came, and what it was. They know nothing of the implementation. [`raft`] and [`bus`] look inside the
//! replicas after each step, and [`jobs`] reads the committed log. Every checker reports a violation as soon as it
//! happens, so that a trace ends where the bug shows.
//!
//! Values are unique: each enqueue and each put writes a value that no other one writes. That replaces most of the
//! search of a general linearizability checker. It is known who wrote what, and the cache's versions and the log
//! indexes of queues and locks name the order that the implementation claims. The checkers verify that this order
//! agrees with real time. A message's id is the index of its entry, or above it in a seed with batches.

mod availability;
pub(crate) mod barrier;
mod batches;
pub(crate) mod bus;
pub(crate) mod cache;
mod deliveries;
pub(crate) mod earlier_cluster;
pub(crate) mod jobs;
pub(crate) mod load;
pub(crate) mod lock;
pub(crate) mod managed;
pub(crate) mod order;
pub(crate) mod placement;
pub(crate) mod queue;
pub(crate) mod raft;
mod readers;
mod received;
pub(crate) mod recovery;
pub(crate) mod replicas;
pub(crate) mod send_options;
mod services;
pub(crate) mod shared_keys;
mod transactions;
pub(crate) mod work_queue;

use std::collections::BTreeMap;

use trine_primitives::ids::{GroupId, Index};
use trine_protocol::{Error, ErrorCode, Request, Response};
use trine_replica::TOKEN_FLOOR_BITS;

use crate::swarm::Swarm;
use crate::world::network::NodeIndex;
pub(crate) use services::Services;

/// The checkers of safety ignore the queues, locks and keys whose names begin with this.
pub(crate) const UNCHECKED_PREFIX: &str = "available-";

/// All checkers that remember something. They read the world, and change only themselves.
pub(crate) struct Checkers {
    pub(crate) consensus: raft::RaftChecker,
    pub(crate) barrier: barrier::BarrierChecker,
    pub(crate) services: Services,
    pub(crate) availability: availability::Availability,
    pub(crate) leaders: recovery::Leaders,
    pub(crate) placement: placement::PlacementChecker,
    pub(crate) earlier: earlier_cluster::EarlierCluster,
    pub(crate) send_options: send_options::SendOptionsChecker,
    load: load::LoadChecker,
    shared_keys: shared_keys::SharedKeysChecker,
    /// The boot and the index at which each replica's state was last compared with that of the others.
    compared: BTreeMap<(NodeIndex, GroupId), (u64, Index)>,
}

impl Checkers {
    pub(crate) fn new(swarm: &Swarm) -> Self {
        Self {
            consensus: Default::default(),
            barrier: Default::default(),
            services: Services::new(swarm),
            availability: Default::default(),
            leaders: Default::default(),
            placement: Default::default(),
            earlier: Default::default(),
            send_options: Default::default(),
            load: load::LoadChecker::new(swarm.sessions),
            shared_keys: Default::default(),
            compared: BTreeMap::new(),
        }
    }
}

/// The result of a check; an error says what is wrong.
pub(crate) type Check = Result<(), String>;

/// An operation of a client.
#[derive(Clone, Debug)]
pub(crate) struct Operation {
    /// Unique in the run.
    pub(crate) number: u64,
    /// The client that sent it.
    pub(crate) client: usize,
    pub(crate) group: GroupId,
    pub(crate) request: Request,
    /// When it was first sent.
    pub(crate) sent_us: u64,
    /// The time of its last send that was answered `StillWaiting`, else of its first send. Any grant was made after
    /// that.
    pub(crate) from_us: u64,
    /// When the client first heard that the operation waits.
    pub(crate) waiting_us: Option<u64>,
}

/// The outcome as the client sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "most verdicts are answers")]
pub(crate) enum Verdict {
    /// It was executed, and this is the answer.
    Answered(Response),
    /// It was not executed and never will be.
    NotExecuted(ErrorCode),
    /// It may have been executed, or may still be at any time.
    Unknown,
}

impl Verdict {
    /// The result that a caller would have.
    pub(crate) fn result(&self) -> Result<Response, Error> {
        match self {
            Self::Answered(response) => Ok(response.clone()),
            Self::NotExecuted(code) => Err(Error::new(*code, "")),
            Self::Unknown => Err(Error::new(ErrorCode::OutcomeUnknown, "")),
        }
    }
}

/// How much faster than true time the log's time may run, and how much slower a client's clock, in parts per million.
const DRIFT_PPM: u64 = 10_000;

/// The index of the entry that created a token. Above it are the cluster's generation and perhaps a floor, which no
/// run's log reaches.
fn index_of(token: u64) -> u64 {
    let number = token & ((1 << 48) - 1);
    if number >> 40 == 0 { number } else { token & ((1 << TOKEN_FLOOR_BITS) - 1) }
}

/// The shortest true time that a lease of so many milliseconds of log time lasts.
fn lasts_us(lease_ms: u32) -> u64 {
    (u64::from(lease_ms) * 1_000).saturating_sub(1_000) * (1_000_000 - DRIFT_PPM) / 1_000_000
}

/// Handwritten histories for the tests of the checkers.
#[cfg(test)]
pub(crate) mod history {
    use super::*;

    /// Feeds operations to one checker.
    pub(crate) struct Scenario {
        pub(crate) services: Services,
        next: u64,
    }

    impl Scenario {
        pub(crate) fn new() -> Self {
            Self { services: Services::default(), next: 0 }
        }

        /// Sends a request at that millisecond.
        pub(crate) fn send(&mut self, at_ms: u64, request: impl Into<Request>) -> Operation {
            self.next += 1;
            let request = request.into();
            let number = self.next;
            let group = GroupId(0);
            let sent_us = at_ms * 1_000;
            let operation =
                Operation { number, client: 0, group, request, sent_us, from_us: sent_us, waiting_us: None };
            self.services.sent(&operation);
            operation
        }

        pub(crate) fn end(&mut self, at_ms: u64, operation: &Operation, verdict: Verdict) -> Check {
            self.services.ended(at_ms * 1_000, operation, &verdict)
        }

        /// Sends a request at that millisecond and gets the answer one millisecond later.
        pub(crate) fn run(&mut self, at_ms: u64, request: impl Into<Request>, response: Response) -> Check {
            let operation = self.send(at_ms, request);
            self.end(at_ms + 1, &operation, Verdict::Answered(response))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::history::Scenario;
    use super::*;

    #[test]
    fn an_answer_of_another_command_is_rejected() {
        use trine_protocol::cache::Get;
        use trine_protocol::cluster::Kept;
        let wrong = Scenario::new().run(0, Get { key: "k".into() }, Response::KeepAlive(Kept {}));
        assert!(wrong.unwrap_err().contains("was answered by"));
    }
}

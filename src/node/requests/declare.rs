//! `Declare` and `Undeclare`, which may change the number of a queue's partitions.
//!
//! The node guards the change, because released clients send these commands without any check. The module
//! `queue::partitions` of the core explains the steps. For a name so long that not every
//! number fits behind it, the node only checks that the partitions are empty.
//!
//! A change *closes* the partitions to new messages, and then changes their number. At last it *settles* them: those
//! that the queue has now open again, and the others are *retired*. A *mark* stores that state, a *token* identifies
//! the change, and `widest` is the most partitions that the queue has had.
//!
//! # Caveats
//! - The node asks the queue first, so a later request of the same client may overtake one of these two. The contract
//!   promises an order only for enqueues.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use trine_gateway::CallOptions;
use trine_primitives::ledger::Payer;
use trine_protocol::limits::{NAME_BYTES_MAX, PARTITIONS_MAX};
use trine_protocol::operations::{Call, ask, call_each, check_empty, partition_count, partition_names};
use trine_protocol::placement::partition_name;
use trine_protocol::queue::{Repartition, RepartitionStep, Repartitioned};
use trine_protocol::{Error, ErrorCode, Request, Response};

use super::{GRACE, Router};

/// How often a change starts if other clients keep replacing it with theirs.
const ATTEMPTS_MAX: u32 = 5;

/// A `Declare` or an `Undeclare`, and the number of partitions that it gives its queue.
pub(super) struct Declaration {
    pub(super) queue: String,
    pub(super) partitions: u32,
    pub(super) request: Request,
}

/// The node's own requests, with all permissions.
impl Call for Router {
    fn call(&self, request: Request) -> BoxFuture<'_, Result<Response, Error>> {
        Box::pin(self.execute(request, CallOptions::default()))
    }
}

impl Router {
    /// Runs in a task of its own, so that neither a disconnect nor the deadline leaves partitions closed.
    pub(super) async fn declare(self: Arc<Self>, change: Declaration, options: CallOptions) -> Result<Response, Error> {
        super::check(&change.request, &options)?;
        let deadline = options.deadline;
        let task = tokio::spawn(async move { self.guard(change, options).await });
        match tokio::time::timeout(deadline + GRACE, task).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) => Err(Error::new(ErrorCode::OutcomeUnknown, "the node stopped before it answered")),
            Err(_) => Err(super::late(deadline)),
        }
    }

    async fn guard(&self, change: Declaration, options: CallOptions) -> Result<Response, Error> {
        let Declaration { queue, partitions, request } = change;
        let names_fit = partition_name(&queue, PARTITIONS_MAX - 1).len() <= NAME_BYTES_MAX;
        if !names_fit {
            return self.execute_if_empty(&queue, partitions, request, options).await;
        }
        let steps = Steps { router: self, payer: options.payer.clone() };
        let mut retries = 1..ATTEMPTS_MAX;
        loop {
            // A queue without partitions begins too: a node may have died while it removed them.
            let begun = match steps.step(&queue, RepartitionStep::Begin { partitions }).await {
                Ok(Repartitioned { token: 0, .. }) => return self.execute(request, options).await,
                begun => begun?,
            };
            let prepared =
                if begun.partitions == partitions { Ok(()) } else { steps.prepare(&queue, begun, partitions).await };
            let Err(refusal) = prepared else {
                let result = self.execute(request, options).await;
                return match steps.settle(&queue, begun.token).await {
                    Err(error) if result.is_ok() && !is_replaced(&error) => {
                        let why =
                            format!("some partitions of '{queue}' may still be closed, so declare it again: {error}");
                        Err(Error::new(ErrorCode::OutcomeUnknown, why))
                    }
                    _ => result,
                };
            };
            // If another change has come in between, the refusal may be out of date.
            let settled = steps.settle(&queue, begun.token).await;
            if !settled.as_ref().is_err_and(is_replaced) || retries.next().is_none() {
                return Err(refusal);
            }
        }
    }

    /// Checks the partitions without closing them.
    async fn execute_if_empty(
        &self,
        queue: &str,
        target: u32,
        request: Request,
        options: CallOptions,
    ) -> Result<Response, Error> {
        let count = partition_count(self, queue).await?;
        // No client can declare partitions whose names are too long.
        if count > 1 && count != target && partition_name(queue, count - 1).len() <= NAME_BYTES_MAX {
            check_empty(self, queue, count).await?;
        }
        self.execute(request, options).await
    }
}

/// The steps of one change. They have all permissions, and the client pays for their marks.
struct Steps<'a> {
    router: &'a Router,
    payer: Payer,
}

impl Call for Steps<'_> {
    fn call(&self, request: Request) -> BoxFuture<'_, Result<Response, Error>> {
        Box::pin(self.router.execute(request, CallOptions { payer: self.payer.clone(), ..CallOptions::default() }))
    }
}

impl Steps<'_> {
    /// Closes all partitions, and allows the new number.
    async fn prepare(&self, queue: &str, begun: Repartitioned, target: u32) -> Result<(), Error> {
        let Repartitioned { token, partitions, widest } = begun;
        let (current, known) = (partition_names(queue, partitions), partition_names(queue, widest.min(target)));
        // A retired partition that returns must stop refusing consumers before the number changes. It is closed first,
        // so that a refused change retires it again. One with messages is not retired, so an error does no harm.
        let returning = known.get(current.len()..).unwrap_or_default();
        let _ = self.step_each(returning, RepartitionStep::Close { token }).await;
        if partitions > 1 {
            // A change that is bound to fail does not hold up the producers.
            check_empty(self, queue, partitions).await?;
        }
        self.step_each(&current, RepartitionStep::Close { token }).await?;
        self.step(queue, RepartitionStep::Allow { token }).await.map(drop)
    }

    /// Opens or retires each partition, according to the number that the queue has now.
    async fn settle(&self, queue: &str, token: u64) -> Result<(), Error> {
        let Repartitioned { token, partitions, widest } = self.step(queue, RepartitionStep::End { token }).await?;
        self.step_each(&partition_names(queue, widest), RepartitionStep::Settle { token, partitions }).await
    }

    async fn step(&self, queue: &str, step: RepartitionStep) -> Result<Repartitioned, Error> {
        ask(self, Repartition { queue: queue.to_owned(), step }).await
    }

    async fn step_each(&self, partitions: &[String], step: RepartitionStep) -> Result<(), Error> {
        call_each(self, partitions, |queue| Repartition { queue, step }.into()).await.map(drop)
    }
}

/// Whether a later change has taken over. That change settles the partitions.
fn is_replaced(error: &Error) -> bool {
    error.code == ErrorCode::VersionMismatch
}

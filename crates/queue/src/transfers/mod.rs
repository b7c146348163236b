//! Takes jobs to queues of any group, exactly once, from feature level 5. The leader of the source's group runs this.
//!
//! No log entry reaches two groups. So the source appends jobs to a numbered stream, the leader sends that in order, and
//! the target drops every number that it has seen. The leader keeps nothing that safety rests on: it may stop at any
//! point, and two leaders may overlap.
//!
//! # Moves
//! Dead letters, move tasks and messages on their way to a partition travel in batches:
//!
//! ```text
//!   source                                        target
//!                    would it take a job? ----->
//!   Depart: the jobs are in transit, in batch n
//!                    whole job records -------->  Arrive: stores them, and its verdict on n
//!   Settle: removes the stored jobs,  <---------
//!           and puts the others back
//! ```
//!
//! A verdict is final, even a refusal. That is why a job can go back, and so waits for a full or missing target in its
//! own queue, where every command reaches it. It stays in transit only while the target's group does not answer.
//!
//! # Topics
//! A publish appends its message to the stream of each subscription. Nothing goes back, so the messages are numbered
//! instead of the batches, and need no `Depart`:
//!
//! ```text
//!   topic                                         queue
//!                    the next messages -------->  Copy: stores those above its highest number
//!   Confirm: takes them out of the backlog <----
//! ```
//!
//! # Admission
//! Quotas and the reserve of space limit what enters the cluster. Work that is inside frees its room only by reaching a
//! consumer, so a transfer that needed new room could wait for ever. Therefore a page for a target that has run empty is
//! *admitted*: only that queue's own settings can refuse it.
//!
//! # Backups
//! A backup copies one group after the other, so moves pause until it ends. Topics go on, and only their confirmations
//! wait until the topic's group is copied. A restored topic then sends those messages again, and the numbers drop the
//! ones that a restored queue has.

mod calls;
mod cancels;
mod endings;
mod link;
mod moves;
#[cfg(any(test, feature = "simulation"))]
mod stepper;
mod subscriptions;
mod targets;
mod upkeep;

use std::pin::Pin;

use calls::CallRunner;
use cancels::CancelRunner;
use endings::EndingRunner;
use link::Link;
use moves::MoveRunner;
#[cfg(any(test, feature = "simulation"))]
pub use stepper::Stepper;
use subscriptions::SubscriptionRunner;
use trine_primitives::ledger::{Identity, Payer};
use trine_protocol::needs::Need;
use trine_protocol::queue::{ReadTransfer, TransferRead, WhichJob};
use trine_protocol::{Error, Request, Response};

use crate::request::transfer::Query;
pub use crate::request::transfer::Whereabouts;
pub use crate::request::transfer::{Located, Move, MoveKind, Outbox, Work};

/// The pause after a first failure. It is short, because a consumer may be making room at the target.
const RETRY_MS_FIRST: u64 = 10;
/// The pause doubles up to so much for each runner of the group, within the bounds below. So a few transfers notice the
/// end of their errors at once, and thousands take a small part of a core.
const RETRY_MS_PER_RUNNER: u64 = 20;
const LONGEST_RETRY_MS_MIN: u64 = 500;
const LONGEST_RETRY_MS_MAX: u64 = 30_000;

/// A future of any type.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// What a [`Runner`] needs of its node.
pub trait Cluster: Sync {
    /// Executes a request with all permissions.
    fn call(&self, request: Request, payer: Payer) -> BoxFuture<'_, Result<Response, Error>>;

    /// The present quotas of an identity.
    ///
    /// # Errors
    /// `Forbidden` unless it has these permissions now.
    fn authorize(&self, identity: &Identity, needs: &[Need<'_>]) -> Result<Payer, Error>;

    /// The group of a queue.
    fn group_of(&self, queue: &str) -> u32;

    /// The wall-clock time.
    fn wall_ms(&self) -> u64;

    /// Whether a backup has yet to copy this group.
    fn awaits_backup(&self, group: u32) -> bool;

    /// Deletes the records of these jobs from the cache. If that fails, they expire.
    fn delete_records(&self, queue: &str, ids: &[u64]) -> BoxFuture<'_, ()>;
}

/// What follows a round of a [`Runner`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// Nothing, unless the group has announced the work again since the round began.
    Done,
    /// Another round, after so many milliseconds.
    Pause(u64),
    /// Another round after [`retry_ms`], because so many in a row have failed, or have found nothing new.
    Retry(u32),
}

/// The pause after so many failures in a row, while the group has so many runners.
pub fn retry_ms(failures: u32, runners: usize) -> u64 {
    let longest_ms = (runners as u64 * RETRY_MS_PER_RUNNER).clamp(LONGEST_RETRY_MS_MIN, LONGEST_RETRY_MS_MAX);
    (RETRY_MS_FIRST << failures.saturating_sub(1).min(16)).min(longest_ms)
}

/// Does one piece of a group's work, in rounds of a few requests.
#[derive(Debug)]
pub struct Runner {
    group: u32,
    task: RunnerKind,
    /// The rounds in a row that have ended with an error.
    failures: u32,
}

#[derive(Debug)]
enum RunnerKind {
    Move(MoveRunner),
    Subscription(SubscriptionRunner),
    Calls(CallRunner),
    Cancels(CancelRunner),
    Endings(EndingRunner),
    Traces { queue: String },
    Quota { identity: Identity, group: u32 },
}

impl Runner {
    /// A runner for work of this group.
    pub fn new(group: u32, work: Work) -> Self {
        let task = match work {
            Work::Move(of) => RunnerKind::Move(MoveRunner::new(of)),
            Work::Subscription { id, queue } => RunnerKind::Subscription(SubscriptionRunner::new(id, queue)),
            Work::Calls { queue } => RunnerKind::Calls(CallRunner::new(queue)),
            Work::Cancels { queue } => RunnerKind::Cancels(CancelRunner::new(queue)),
            Work::Endings(outbox) => RunnerKind::Endings(EndingRunner::new(outbox)),
            Work::Traces { queue } => RunnerKind::Traces { queue },
            Work::Quota { identity, group } => RunnerKind::Quota { identity, group },
        };
        Self { group, task, failures: 0 }
    }

    /// Tells the runner that the group has announced its work again.
    pub fn announce(&mut self) {
        if let RunnerKind::Calls(runner) = &mut self.task {
            runner.hurry();
        }
    }

    /// Does the next round, which handles at most a page of messages.
    pub fn round<'a>(&'a mut self, cluster: &'a dyn Cluster) -> BoxFuture<'a, Next> {
        Box::pin(async move {
            let link = Link { cluster, group: self.group };
            let result = match &mut self.task {
                RunnerKind::Move(runner) => runner.round(&link).await,
                RunnerKind::Subscription(runner) => runner.round(&link).await,
                RunnerKind::Calls(runner) => runner.round(&link).await,
                RunnerKind::Cancels(runner) => runner.round(&link).await,
                RunnerKind::Endings(runner) => runner.round(&link).await,
                RunnerKind::Traces { queue } => upkeep::check_traces(&link, queue).await,
                RunnerKind::Quota { identity, group } => upkeep::poll_quota(&link, identity, *group).await,
            };
            // The runners record the errors of targets. These are of the leader's own group, where nothing can be recorded.
            self.failures = if result.is_ok() { 0 } else { self.failures.saturating_add(1) };
            result.unwrap_or(Next::Retry(self.failures))
        })
    }
}

/// Asks a queue of this group where a job has moved to. [`located`] reads the answer.
pub fn locate(group: u32, queue: &str, job: &WhichJob, payer: &Payer) -> ReadTransfer {
    ReadTransfer::new(
        group,
        trine_primitives::record::encode(&Query::Locate {
            queue: queue.to_owned(),
            job: job.clone(),
            payer: payer.clone(),
        }),
    )
}

/// Reads the answer to [`locate`].
///
/// # Errors
/// `Internal` if it is the answer to another query.
pub fn located(answer: &TransferRead) -> Result<Located, Error> {
    link::decode(&answer.result)
}

/// Asks a group whether it sends messages to a queue. [`is_target`] reads the answer.
pub fn ask_is_target(group: u32, queue: &str) -> ReadTransfer {
    ReadTransfer::new(group, trine_primitives::record::encode(&Query::IsTarget { queue: queue.to_owned() }))
}

/// Asks a group for the [`Whereabouts`] of each of these jobs.
pub fn ask_whereabouts(group: u32, ids: Vec<u64>) -> ReadTransfer {
    ReadTransfer::new(group, trine_primitives::record::encode(&Query::Whereabouts { ids }))
}

/// Asks for the [`RetentionLine`](trine_protocol::queue::RetentionLine)s, which all groups have alike.
pub fn ask_retentions() -> ReadTransfer {
    ReadTransfer::new(0, trine_primitives::record::encode(&Query::Retentions))
}

/// Reads the answer to [`ask_whereabouts`] or [`ask_retentions`].
///
/// # Errors
/// If it has another form.
pub fn list_in<T: serde::de::DeserializeOwned>(answer: &TransferRead) -> Result<Vec<T>, trine_protocol::Error> {
    link::decode(&answer.result)
}

/// Reads the answer to [`ask_is_target`].
pub fn is_target(answer: &TransferRead) -> bool {
    link::decode(&answer.result) == Ok(true)
}

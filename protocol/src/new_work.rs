//! The requests that wait for their turn when a cluster gets more than it can finish. Nodes and clients hold them back,
//! and let all others pass.

use crate::command::Repeat;
use crate::lock::AcquireInLine;
use crate::queue::{LockStep, Publish, QueueReceipt, SendJob, SubmitFenced};
use crate::spec::{Sends, Spec};
use crate::{Command, Request};

/// Bytes that a request in flight takes in a node beside its frame: its bookkeeping, and a short answer.
pub const REQUEST_BYTES: usize = 2 * 1024;
/// The same for each item of a list in the request, which may have a single byte in the frame.
pub const ITEM_BYTES: usize = 256;

/// The kinds of request that wait for their turn on a busy node. Each has a window of its own, so that consumers do not
/// wait behind senders, nor senders behind cache writes that wait for a dead node's lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum NewWork {
    /// Sends messages, and ends no delivery.
    Send,
    /// Changes the cache.
    Write,
    /// Acquires a lock, or takes messages without waiting for them.
    Take,
}

impl NewWork {
    /// All kinds.
    pub const ALL: [Self; 3] = [Self::Send, Self::Write, Self::Take];

    /// The kind of this request. None for work that has begun, for reads and for an operator's commands.
    pub fn of(request: &Request) -> Option<Self> {
        use Request::{Add, AddExpiring, Delete, MultiPut, Put, PutEphemeral, SetTtl, WriteKey, WriteKeys};
        match request.sends() {
            // That includes the sends of a running job, because one job can fan out to any number of others.
            Sends::Only(_) => return Some(Self::Send),
            Sends::WithOtherSteps => return request.begins_work().then_some(Self::Send),
            Sends::Nothing => {}
        }
        let is_new_take = match request {
            Put(_) | Delete(_) | Add(_) | AddExpiring(_) | SetTtl(_) | PutEphemeral(_) | WriteKey(_) | WriteKeys(_)
            | MultiPut(_) => return Some(Self::Write),
            Request::Acquire(acquire) => acquire.reenter == 0,
            Request::AcquireInLine(AcquireInLine { acquire, .. }) => acquire.reenter == 0,
            // A dequeue that waits costs nothing until a message is there for it.
            Request::Dequeue(_) | Request::Receive(_) => request.wait_ms() == 0,
            _ => false,
        };
        is_new_take.then_some(Self::Take)
    }
}

/// The messages or writes of a batch. 0 for other requests.
pub fn batch_items(request: &Request) -> usize {
    match request {
        Request::EnqueueBatch(batch) | Request::Publish(Publish { batch, .. }) => batch.messages.len(),
        Request::WriteKeys(keys) => keys.writes.len(),
        Request::MultiPut(multi) => multi.puts.len(),
        _ => 0,
    }
}

/// The new work of one connection keeps its order if it has the same subject. So a flood to one queue does not delay the
/// same program's sends to another, nor does a flood of writes delay a job's own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Subject<'a> {
    /// Sends to this queue.
    Queue(&'a str),
    /// Other work that has [`required_tokens`].
    Fenced,
    /// The rest.
    Unfenced,
}

impl<'a> Subject<'a> {
    /// `is_fenced` says that the request has [`required_tokens`].
    pub fn of(request: &'a Request, is_fenced: bool) -> Self {
        match request.sends() {
            Sends::Only(queue) => Self::Queue(queue),
            Sends::WithOtherSteps | Sends::Nothing if is_fenced => Self::Fenced,
            Sends::WithOtherSteps | Sends::Nothing => Self::Unfenced,
        }
    }
}

/// The tokens of the grants and deliveries that have to be active when this new work is executed.
pub fn required_tokens(request: &Request) -> Vec<u64> {
    let mut grants = vec![request.effect().if_token];
    let delivery: Option<&QueueReceipt> = match request {
        Request::Submit(job) => job.if_delivery.as_ref(),
        Request::SubmitFenced(SubmitFenced { job, .. }) | Request::SendJob(SendJob { job, .. }) => {
            job.if_delivery.as_ref()
        }
        Request::EnqueueBatch(batch) => batch.if_delivery.as_ref(),
        Request::Publish(Publish { batch, .. }) => batch.if_delivery.as_ref(),
        Request::BeginCall(call) => {
            return [call.receipt.token].into_iter().chain(grants[0].map(|grant| grant.token)).collect();
        }
        Request::WriteKey(write) => write.if_delivery.as_ref(),
        Request::WriteKeys(keys) => {
            grants.extend(keys.writes.iter().map(|write| write.if_token()));
            None
        }
        Request::Transact(steps) => {
            grants.extend(steps.enqueue.iter().map(|enqueue| enqueue.effect().if_token));
            grants.extend(steps.write.iter().map(|write| write.spec().effect().if_token));
            steps.if_delivery.as_ref()
        }
        _ => None,
    };
    let of_grants = grants.into_iter().flatten().map(|grant| grant.token);
    of_grants.chain(delivery.map(|delivery| delivery.receipt.token)).collect()
}

/// The waiting requests of its own connection that a request must not overtake.
#[derive(Debug, PartialEq, Eq)]
pub enum Follows {
    /// It overtakes all.
    Nothing,
    /// Those that require one of these tokens.
    Tokens(Vec<u64>),
    /// Those that require any token.
    AnyToken,
    /// Its acquires.
    Takes,
}

impl Follows {
    /// For a request that is no new work.
    pub fn of(request: &Request) -> Self {
        let effect = request.effect();
        let settled = effect.settles.receipts().iter().map(|receipt| receipt.token);
        match request {
            Request::Renew(renew) => Self::Tokens(vec![renew.token]),
            Request::Release(release) if release.token != 0 => Self::Tokens(vec![release.token]),
            Request::Extend(extend) => Self::Tokens(vec![extend.receipt.token]),
            Request::Cancel(_) => Self::Takes,
            Request::HandOff(steps) => Self::of_steps(steps.ack.as_ref(), steps.lock.as_ref()),
            Request::Transact(steps) => Self::of_steps(steps.ack.as_ref(), steps.lock.as_deref()),
            _ if settled.len() > 0 => Self::Tokens(settled.collect()),
            _ if request.command() == Command::KeepAlive || request.repeat() == Repeat::Freely => Self::Nothing,
            // A command that is not listed here may end a grant or a delivery, as the sleep of a workflow does.
            _ => Self::AnyToken,
        }
    }

    fn of_steps(ack: Option<&QueueReceipt>, lock: Option<&LockStep>) -> Self {
        let of_lock = match lock {
            None => None,
            Some(LockStep::Renew(renew)) => Some(renew.token),
            Some(LockStep::Release(release)) if release.token != 0 => Some(release.token),
            Some(LockStep::Release(_)) => return Self::AnyToken,
        };
        Self::Tokens(ack.map(|ack| ack.receipt.token).into_iter().chain(of_lock).collect())
    }
}

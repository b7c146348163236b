//! Hand-offs and transactions: commands that change queues, locks and the cache together, completely or not at all.
//!
//! Everything is checked before anything changes: the receipt, whether the next message would be accepted, and that
//! exactly the given grant holds the lock. The steps after the checks cannot fail, so there is nothing to undo. The
//! node that receives a request rejects it if its names are in several groups.
//!
//! # Caveats
//! - The next message must fit into its queue before the acknowledged one has left.

use trine_cache::{self as cache, Applied, Own, Steps, StepsDone, WriteDone};
use trine_lock as lock;
use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::At;
use trine_primitives::refusal::invalid;
use trine_protocol::Error;
use trine_protocol::lock::Mode;
use trine_protocol::operations::PROGRESS_TYPE;
use trine_protocol::queue::{HandOff, LockStep, RESULT_TYPE, Transact};

use crate::machine::Machine;
use crate::machine::command::Answer;

impl Machine {
    pub(crate) fn hand_off(&mut self, at: At, by: lock::Caller, hand_off: &HandOff) -> Result<Answer, Error> {
        hand_off.check()?;
        let StepsDone { acked, enqueued, .. } = self.transact(at, by, &hand_off.clone().into(), None)?;
        Ok(Answer::HandedOff { acked, enqueued })
    }

    /// Executes a cache write together with its steps. A void write is proposed again, so its steps wait for the retry.
    pub(crate) fn write(&mut self, at: At, by: lock::Caller, own: &Own) -> Result<Applied, Error> {
        // Holders that are let in together share a token, so the value of a dead one would stay.
        let grant = own.ends_with().and_then(|lock| self.lock.holder(lock));
        if grant.is_some_and(|grant| grant.mode != Mode::Exclusive) {
            return Err(invalid("only an exclusive lock can have ephemeral keys: give each holder a lock of its own"));
        }
        let write = cache::Command::Own(own.clone());
        let transact = match &own.steps {
            Some(Steps(transact)) if !self.memory.is_void(own) => transact,
            _ => return Ok(self.memory.apply(at, &write)),
        };
        let result = own.value.as_deref().filter(|_| own.content_type == RESULT_TYPE);
        let steps = self.transact(at, by, transact, result);
        if steps.is_ok() || bugs::has(Bug::WriteWithoutItsSteps) {
            self.memory.apply(at, &write);
        }
        let steps = steps?;
        if let Some(delivery) = transact.if_delivery.as_ref().filter(|_| own.content_type == PROGRESS_TYPE) {
            self.queue.remove_progress(delivery.receipt.id);
        }
        Ok(Applied::Transacted(WriteDone { epoch: at.index, sum: own.sum, steps: Some(steps) }))
    }

    /// Executes the steps of a transaction other than its cache write, which may store the job's `result`.
    pub(crate) fn transact(
        &mut self,
        at: At,
        by: lock::Caller,
        transact: &Transact,
        result: Option<&[u8]>,
    ) -> Result<StepsDone, Error> {
        let Transact { if_delivery, ack, enqueue, headers, lock, fence, write: _ } = transact;
        if let Some(ack) = ack {
            self.queue.release_slot_of(&ack.queue, ack.receipt);
        }
        if let Some(delivery) = if_delivery
            && !bugs::has(Bug::DeliveryNotRequired)
        {
            self.queue.check_delivery(delivery)?;
        }
        if let Some(enqueue) = enqueue {
            self.check_required_token(enqueue.if_token.as_ref())?;
        }
        if let Some(ack) = ack {
            self.queue.check_receipt(&ack.queue, ack.receipt)?;
        }
        if let Some(enqueue) = enqueue {
            self.queue.admit(enqueue, headers)?;
        }
        let fenced = match fence {
            Some(fence) => Some(self.lock.check_fence(at, fence)?),
            None => None,
        };
        // The lock step is the last one that can fail, and the first one that changes anything.
        if let Some(step) = lock {
            let done = self.step_lock(at, by, step);
            if !bugs::has(Bug::HandOffHalfDone) {
                done?;
            }
        }
        if let Some(fence) = fence {
            self.lock.apply(at, by, &lock::Command::Fence(fence.clone())).expect("its token was checked");
        }
        // If the acknowledgement removes the queue, the enqueue creates that queue again.
        self.queue.ledger().waive_quotas();
        let mut done = StepsDone { acked: None, enqueued: None, fenced };
        if let Some(ack) = ack {
            done.acked = Some(self.queue.acknowledge(ack.receipt, result));
        }
        if let Some(enqueue) = enqueue {
            done.enqueued = Some(self.queue.enqueue_one(at, enqueue, headers).expect("it was checked"));
        }
        Ok(done)
    }

    /// Releases or renews locks, if exactly the given grant holds them. The next waiter gets a released lock in the
    /// same entry.
    fn step_lock(&mut self, at: At, by: lock::Caller, step: &LockStep) -> Result<(), Error> {
        let command = match step {
            LockStep::Renew(renew) => lock::Command::Renew(renew.clone()),
            LockStep::Release(release) => {
                for name in std::iter::once(&release.lock).chain(&release.also) {
                    self.lock.check_held(name, &release.client, release.token)?;
                }
                lock::Command::Release(release.clone())
            }
        };
        self.lock.apply(at, by, &command).map(drop)
    }
}

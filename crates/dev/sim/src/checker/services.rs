//! Gives each operation to the checkers of its service. A batch or a transaction is taken apart first, so that each
//! part is held to the rules of the plain command.

use trine_primitives::ids::GroupId;
use trine_protocol::lock::{Granted, Released};
use trine_protocol::queue::{HandOff, LockStep};
use trine_protocol::{Request, Response};
use trine_queue::Command as QueueCommand;
use trine_raft::Entry;
use trine_replica::{Command, Once, Operation as Entered};

use super::received::{self, Fate};
use super::{Check, Operation, Verdict, batches, cache, jobs, lock, managed, order, queue, transactions, work_queue};
use crate::swarm::Swarm;
use crate::workload::{moves, progress, rare, transfers, workflows};

/// The name in an entry that gives deliveries back.
const GIVE_BACK: &[u8] = b"GiveBack";

/// The checkers of the three services.
#[derive(Debug, Default)]
pub(crate) struct Services {
    pub(crate) queue: queue::QueueChecker,
    pub(crate) work_queue: work_queue::WorkQueueChecker,
    pub(crate) managed: managed::ManagedChecker,
    pub(crate) order: order::OrderChecker,
    pub(crate) lock: lock::LockChecker,
    pub(crate) cache: cache::CacheChecker,
    pub(crate) jobs: jobs::JobsChecker,
    transactions: transactions::TransactionChecker,
    deliveries: received::Deliveries,
}

impl Services {
    pub(crate) fn new(swarm: &Swarm) -> Self {
        let managed = managed::ManagedChecker::new(swarm.wall_error_ms * 1_000);
        let mut services = Self { managed, jobs: jobs::JobsChecker::new(swarm), ..Self::default() };
        (services.queue.has_id_offset, services.transactions.has_id_offset) = (swarm.batches, swarm.batches);
        services
    }

    /// A node writes entries. Clients do not see which deliveries nodes give back.
    pub(crate) fn wrote(&mut self, group: GroupId, entries: &[Entry]) -> Check {
        self.jobs.wrote(group, entries);
        entries.iter().for_each(|entry| self.work_queue.wrote(group, entry.elapsed_ms));
        let has = |entry: &Entry, word: &[u8]| entry.data.windows(word.len()).any(|part| part == word);
        for entry in entries.iter().filter(|entry| has(entry, GIVE_BACK)) {
            let Ok(Some(Command::Once(Once { operation: Entered::Queue(QueueCommand::GiveBack(back)), .. }))) =
                Command::read(entry, u32::MAX)
            else {
                continue;
            };
            let ids = back.receipts.iter().map(|receipt| receipt.id);
            self.queue.gave_back(group, &back.queue, ids.clone());
            self.work_queue.gave_back(group, &back.queue, ids.clone());
            self.managed.gave_back(group, &back.queue, ids);
            back.receipts.into_iter().try_for_each(|receipt| self.deliveries.note(group, receipt, Fate::GivenBack))?;
        }
        Ok(())
    }

    /// A client sends an operation for the first time.
    pub(crate) fn sent(&mut self, operation: &Operation) {
        let request = &operation.request;
        if let Request::GiveBack(back) = request {
            back.receipts.iter().for_each(|receipt| self.deliveries.renounce(operation.group, *receipt));
        }
        if jobs::queue_of(request).is_some()
            || moves::queue_of(request).is_some()
            || progress::is_named(request)
            || transfers::is_named(request)
            || workflows::is_named(request)
            || rare::is_named(request)
        {
            return;
        }
        if let Some((put, _)) = cache::watches::as_put(operation, &Verdict::Unknown) {
            return self.sent(&put);
        }
        if let Some(parts) = batches::parts(operation, &Verdict::Unknown) {
            self.transactions.sent_batch(&operation.request);
            self.cache.sent_batch(&operation.request);
            return parts.iter().for_each(|(part, _)| self.sent(part));
        }
        if let Request::Transact(transact) = &operation.request {
            self.transactions.sent(transact);
            return transactions::parts(operation, transact, &Verdict::Unknown)
                .iter()
                .for_each(|(part, _)| self.sent(part));
        }
        match managed::queue_of(&operation.request) {
            Some(queue) => self.managed.sent(operation, queue),
            None if work_queue::is_named(&operation.request) => self.work_queue.sent(operation),
            None => self.queue.sent(operation),
        }
        match lock_step(operation, &Verdict::Unknown) {
            Some((step, _)) => self.lock.sent(&step),
            None => self.lock.sent(operation),
        }
        self.cache.sent(operation);
    }

    /// A client has the verdict of an operation.
    pub(crate) fn ended(&mut self, now_us: u64, operation: &Operation, verdict: &Verdict) -> Check {
        if let Verdict::Answered(response) = verdict
            && response.command() != operation.request.command()
        {
            return Err(format!("{:?} was answered by {response:?}", operation.request));
        }
        if let Verdict::Answered(response) = verdict {
            self.jobs.check_job_data(operation, response)?;
        }
        if let Some((checker, (queue, _))) = self.jobs.moves.as_mut().zip(moves::queue_of(&operation.request)) {
            let Verdict::Answered(response) = verdict else { return Ok(()) };
            return checker.answered(now_us, operation, queue, response);
        }
        if let Some(checker) = self.jobs.progress.as_ref().filter(|_| progress::is_named(&operation.request)) {
            let Verdict::Answered(response) = verdict else { return Ok(()) };
            return checker.answered(&operation.request, response);
        }
        if let Some(checker) = self.jobs.transfers.as_ref().filter(|_| transfers::is_named(&operation.request)) {
            let Verdict::Answered(response) = verdict else { return Ok(()) };
            return checker.answered(operation.group, response);
        }
        if workflows::is_named(&operation.request) || rare::is_named(&operation.request) {
            return Ok(());
        }
        if let Some((put, verdict)) = cache::watches::as_put(operation, verdict) {
            return self.ended(now_us, &put, &verdict);
        }
        if let Some(parts) = batches::parts(operation, verdict) {
            batches::check_whole(operation, &parts)?;
            return parts.iter().try_for_each(|(part, verdict)| self.ended(now_us, part, verdict));
        }
        let deliveries = match verdict {
            Verdict::Answered(Response::Dequeue(got)) => got.deliveries.as_slice(),
            _ => &[],
        };
        deliveries.iter().try_for_each(|one| self.deliveries.note(operation.group, one.receipt(), Fate::Received))?;
        if let Some(queue) = jobs::queue_of(&operation.request) {
            return self.jobs.ended(now_us, operation, queue, verdict);
        }
        self.transactions.ended(operation, verdict)?;
        for (key, version) in deliveries.iter().filter_map(|one| self.transactions.take_write_of(one)) {
            self.cache.completed(operation.group, key, version);
        }
        if let Request::Transact(transact) = &operation.request {
            let parts = transactions::parts(operation, transact, verdict);
            return parts.iter().try_for_each(|(part, verdict)| self.ended(now_us, part, verdict));
        }
        match managed::queue_of(&operation.request) {
            Some(queue) => {
                self.managed.ended(now_us, operation, queue, verdict)?;
                self.order.ended(operation, verdict)?;
            }
            None if work_queue::is_named(&operation.request) => self.work_queue.ended(now_us, operation, verdict)?,
            None => {
                self.queue.ended(now_us, operation, verdict)?;
                self.order.ended(operation, verdict)?;
            }
        }
        match lock_step(operation, verdict) {
            Some((step, verdict)) => self.lock.ended(now_us, &step, &verdict)?,
            None => self.lock.ended(now_us, operation, verdict)?,
        }
        self.cache.ended(now_us, operation, verdict)
    }
}

/// The lock step of a hand-off as a command of its own. The answer does not say whether a reentered grant has ended, so
/// its release counts as one of many.
fn lock_step(operation: &Operation, verdict: &Verdict) -> Option<(Operation, Verdict)> {
    let Request::HandOff(HandOff { lock: Some(step), .. }) = &operation.request else { return None };
    let (request, answer) = match step {
        LockStep::Release(release) => {
            (release.clone().into(), Response::Release(Released { was_held: true, depth: 0 }))
        }
        LockStep::Renew(renew) => {
            let granted = Granted { token: renew.token, lease_ms: renew.lease_ms, ..Granted::default() };
            (renew.clone().into(), Response::Renew(granted))
        }
    };
    let verdict = match verdict {
        Verdict::Answered(_) => Verdict::Answered(answer),
        other => other.clone(),
    };
    Some((Operation { request, ..operation.clone() }, verdict))
}

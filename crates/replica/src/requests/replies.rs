//! The end of a request: its client gets the result, or is told that this node has stopped waiting for one.

use std::sync::Arc;

use trine_protocol::cache::KeyWritten;
use trine_protocol::{Error, ErrorCode, Request, Response};

use crate::answer::{CacheReply, no_quorum};
use crate::claim::{self, cancellation};
use crate::group::Group;
use crate::handoff::{RequestTask, ToCache, ToHealth};
use crate::requests::table::{Kind, LeaderRequest};
use crate::requests::{Requests, waits};
use crate::step::Step;

/// The answer to a `WriteKey`, from the cache's answer to the write that it wraps.
fn key_written(response: Response) -> Result<Response, Error> {
    let written = match response {
        Response::Put(written) => KeyWritten::new(written.version, None),
        Response::Add(added) => KeyWritten::new(added.version, Some(added.sum)),
        Response::Transact(done) => KeyWritten::new(done.version.unwrap_or_default(), done.sum),
        other => {
            let what = format!("the cache answered a write with {}", other.command().name());
            return Err(Error::new(ErrorCode::Internal, what));
        }
    };
    Ok(Response::WriteKey(written))
}

impl Requests {
    /// Answers a client, and removes its request.
    pub(super) fn reply(&mut self, group: &Group, step: &mut Step, id: u64, result: Result<Response, Error>) {
        let Some(entry) = self.remove(id) else { return };
        self.release_slot(&entry);
        self.polls.ended(id, &entry, &result, step.now.mono_us);
        match &entry.kind {
            Kind::Cache(CacheReply::Watch) => step.hand_off(ToCache::EndWatch { id }),
            Kind::Cache(CacheReply::WatchRead(key)) => {
                return step.hand_off(ToCache::WatchRead { id, key: Arc::clone(key), result });
            }
            _ => {}
        }
        let Some(client) = entry.client else {
            if result.is_ok() {
                step.hand_off(ToHealth::OwnCommandCommitted { id });
            }
            return self.settle_own(group, step, entry, result);
        };
        self.note_grant(client, &entry, &result);
        // The cache and the log give several kinds of request the same response. Convert it to the one that the client
        // expects.
        let result = match (result, entry.kind) {
            (Ok(Response::Put(written)), Kind::Cache(CacheReply::Written(answer))) => Ok(answer(written)),
            (Ok(Response::Add(added)), Kind::Cache(CacheReply::AddExpiring)) => Ok(Response::AddExpiring(added)),
            (Ok(response), Kind::Cache(CacheReply::KeyWritten)) => key_written(response),
            (Ok(Response::Get(got)), Kind::Cache(CacheReply::Copy { client: holder, key })) => {
                return step.hand_off(ToCache::GrantCopy { request: client, client: holder, key, got });
            }
            (Ok(Response::Acquire(granted)), Kind::Leader(LeaderRequest { request: Request::Renew(_), .. })) => {
                Ok(Response::Renew(granted))
            }
            (Ok(Response::Acquire(granted)), Kind::Leader(LeaderRequest { keep_ms: Some(_), .. })) => {
                Ok(Response::AcquireInLine(granted))
            }
            (result, _) => result,
        };
        step.reply(client, result);
    }

    /// Answers a request whose deadline has passed.
    pub(super) fn time_out(&mut self, group: &Group, step: &mut Step, id: u64) {
        if !self.outlasts_outage(id, step.now.mono_us) {
            let what = "no answer within the request's time; it may still be executed";
            self.give_up(group, step, id, Error::new(ErrorCode::DeadlineExceeded, what));
        }
    }

    /// Ends the requests of all clients, so that they can go to another node.
    pub(super) fn interrupt_requests(&mut self, step: &mut Step, why: &str) {
        for id in self.table.of_clients() {
            step.hand_off(RequestTask::Interrupt { id, why: why.to_owned() });
        }
    }

    /// Ends the cache requests that wait for a new bus lease, such as a write that was sent under the last one.
    pub(super) fn interrupt_cache_requests(&mut self, group: &Group, step: &mut Step) {
        for id in self.table.of_cache_clients() {
            let why = format!("{} gets no bus lease of {}", group.setup.node, group.setup.group);
            step.hand_off(RequestTask::Interrupt { id, why });
        }
    }

    pub(super) fn interrupt(&mut self, group: &Group, step: &mut Step, id: u64, why: &str) {
        if let Some(sent) = self.table.for_leader_mut(id)
            && sent.waits_at_leader
            && sent.own_session
            && sent.keep_ms.is_some()
        {
            sent.is_interrupted = true;
        }
        match self.table.for_leader(id) {
            // This node gives back what the dequeue still wins, so the client need not deal with an unknown outcome.
            Some(sent) if waits::dequeue_wait_ms(&sent.request) > 0 => {
                self.abandon(group, step, id, Ok(claim::no_messages(&sent.request)))
            }
            _ => {
                let what = format!("{why}; the request may still be executed");
                self.give_up(group, step, id, Error::new(ErrorCode::OutcomeUnknown, what));
            }
        }
    }

    /// Stops waiting for the answer to a request. `unknown` is the error for one that may have been executed.
    fn give_up(&mut self, group: &Group, step: &mut Step, id: u64, unknown: Error) {
        if self.outlives_client(id) {
            return self.abandon(group, step, id, Err(unknown));
        }
        let Some(entry) = self.remove(id) else { return };
        let result = match &entry.kind {
            Kind::Cache(CacheReply::Watch) => {
                step.hand_off(ToCache::EndWatch { id });
                Err(unknown)
            }
            Kind::Cache(reply) => {
                step.hand_off(ToCache::Abandon { id });
                if let CacheReply::WatchRead(key) = reply {
                    step.hand_off(ToCache::WatchRead { id, key: Arc::clone(key), result: Err(unknown.clone()) });
                }
                Err(unknown)
            }
            Kind::Leader(sent) => self.give_up_at_leader(group, step, sent, entry.client.is_some(), unknown),
        };
        self.release_slot(&entry);
        self.polls.ended(id, &entry, &result, step.now.mono_us);
        if let Some(client) = entry.client {
            step.reply(client, result);
        }
    }

    /// The answer to a request that the leader has not answered in time.
    fn give_up_at_leader(
        &mut self,
        group: &Group,
        step: &mut Step,
        sent: &LeaderRequest,
        of_client: bool,
        unknown: Error,
    ) -> Result<Response, Error> {
        let request = &sent.request;
        if of_client && matches!(request, Request::ExplainQueue(_)) {
            return Ok(no_quorum(group.setup.group));
        }
        if waits::continues_elsewhere(sent) {
            let what = "it waits; send the same (session, sequence) again";
            return Err(Error::new(ErrorCode::StillWaiting, what));
        }
        if sent.sends == 0 {
            let what = format!("group {} has had no leader for the whole time of the request", group.setup.group.0);
            return Err(Error::new(ErrorCode::NoLeader, what).retry_after(500));
        }
        if sent.own_session
            && let Some(slot) = sent.slot
            && let Request::Acquire(acquire) = request
        {
            self.cancel_wait(group, step, slot.session, cancellation(acquire, slot.sequence).into());
        }
        Err(unknown)
    }
}

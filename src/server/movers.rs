//! Runs the moves between queues that are due in a group below feature level 5, while this node leads it. The rules are
//! in [`Mover`].

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::{Semaphore, watch};
use trine_common::access::Access;
use trine_common::clock;
use trine_common::gateway::{CallOptions, Gateway};
use trine_core::ledger::Identity;
use trine_core::queue::{DueMoves, MoveStep, Mover};
use trine_protocol::needs::{Action, Need::On};
use trine_protocol::queue::EnqueueBatch;
use trine_protocol::{Error, Request, Response, phrases};

use super::move_holds::MoveHolds;

/// Rounds of one group at a time. Each holds a page of messages.
const ROUNDS_MAX: usize = 4;

/// The moves that are due; None unless this node leads and there are some.
pub(super) type Due = Option<Arc<DueMoves>>;

/// Ends with the group's replica.
pub(super) async fn run(
    gateway: impl Gateway,
    access: Arc<Access>,
    holds: Arc<MoveHolds>,
    group: u32,
    mut due: watch::Receiver<Due>,
) {
    let (gateway, access, holds, turns) = (&gateway, &*access, &*holds, &Semaphore::new(ROUNDS_MAX));
    let (mut running, mut rounds) = (BTreeSet::new(), FuturesUnordered::new());
    loop {
        let next = tokio::select! {
            changed = due.changed() => match changed {
                Ok(()) => None,
                Err(_) => return,
            },
            Some((ended, retries)) = rounds.next() => running.take(&ended).map(|key| (key, retries)),
        };
        let Some(all) = due.borrow().clone() else { continue };
        let (retries, count) = (next.as_ref().map_or(0, |(_, retries)| *retries), all.len());
        for (key, identity) in next.as_ref().map_or_else(|| all.range(..), |(key, _)| all.range(key..=key)) {
            if running.insert(key.clone()) {
                let (key, identity) = (key.clone(), identity.clone());
                rounds.push(async move {
                    let turn = turns.acquire().await;
                    let under_way = holds.begin_move(group).await;
                    let pause_ms = round(gateway, access, &key, &identity).await;
                    drop((under_way, turn));
                    let retries = if pause_ms.is_some() { 0 } else { u32::saturating_add(retries, 1) };
                    let pause_ms = pause_ms.unwrap_or_else(|| Mover::retry_ms(retries, count));
                    tokio::time::sleep(Duration::from_millis(pause_ms)).await;
                    (key, retries)
                });
            }
        }
    }
}

/// Returns the pause before the next round in milliseconds, or None for a [`MoveStep::Retry`].
async fn round(gateway: &impl Gateway, access: &Access, (queue, task): &(Arc<str>, u64), by: &Identity) -> Option<u64> {
    let (mut mover, mut step) = Mover::begin(queue, *task);
    loop {
        let request = match step {
            MoveStep::Ask(request) => *request,
            MoveStep::Pause(ms) => return Some(ms),
            MoveStep::Retry => return None,
        };
        let result = match request {
            Request::EnqueueBatch(batch) if !by.is_nobody() => send(gateway, access, queue, batch, by.as_str()).await,
            other => gateway.call(other, CallOptions::default()).await,
        };
        step = mover.next(result, clock::adjusted_wall_ms());
    }
}

/// Stores copies with the permissions and quotas that the identity has now. The permissions are those that began the
/// move.
async fn send(
    gateway: &impl Gateway,
    access: &Access,
    source: &str,
    batch: EnqueueBatch,
    identity: &str,
) -> Result<Response, Error> {
    let target = batch.queue.clone();
    let needs = [On(Action::QueueManage, source), On(Action::QueueTake, source), On(Action::QueueSend, &target)];
    let payer = access.acting_for(identity, &needs)?;
    let result = gateway.call(batch.into(), CallOptions { payer, ..CallOptions::default() }).await;
    let refusal = match &result {
        Ok(Response::EnqueueBatch(stored)) => stored.refused.first().map(|refused| &refused.error),
        other => other.as_ref().err(),
    };
    if refusal.is_some_and(phrases::is_over_quota) {
        access.note_refusal(identity, format!("move messages to queue '{target}' beyond its quota"));
    }
    result
}

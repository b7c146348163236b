//! Does a group's work with other groups while this node leads it. The rules are in
//! [`trine_queue::transfers`].
//!
//! Each piece of work, such as a move or a topic's subscription, has one *runner*. That works in *rounds*, each of
//! which says when the next one is due. A *pool* limits how many rounds run at a time. The replica *announces* work by
//! adding it to the `WorkList`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use tokio::sync::{Notify, Semaphore, watch};
use tokio_util::sync::CancellationToken;
use trine_access::Access;
use trine_gateway::{CallOptions, Gateway};
use trine_primitives::ledger::{Identity, Payer};
use trine_protocol::cache::Delete;
use trine_protocol::needs::Need;
use trine_protocol::{Error, Request, Response};
use trine_queue::transfers::{BoxFuture, Cluster, MoveKind, Next, Runner, Work, retry_ms};
use trine_runtime::clock;
use trine_runtime::mutex::Mutex;

use super::move_holds::MoveHolds;
use crate::node::requests::NodeGateway;

/// Rounds of one pool at a time. Each holds a page of messages.
const ROUNDS_MAX: usize = 16;

/// What a group's replica tells the task that does its work.
#[derive(Debug, Default)]
pub(crate) struct WorkList {
    /// The work that has come up and that the task has not seen. None unless this node leads.
    new: Mutex<Option<BTreeSet<Work>>>,
    changed: Notify,
    /// Whether dead letters, or messages of topics or schedules, are on their way.
    is_busy: watch::Sender<bool>,
}

impl WorkList {
    /// Call this after the replica's inputs. `all` is asked only when the node has become the leader.
    pub(crate) fn update(&self, leads: bool, new: BTreeSet<Work>, all: impl FnOnce() -> BTreeSet<Work>) {
        let mut listed = self.new.lock();
        match (leads, listed.as_mut()) {
            (true, None) => *listed = Some(all()),
            (true, Some(listed)) if !new.is_empty() => listed.extend(new),
            (false, Some(_)) => *listed = None,
            _ => return,
        }
        self.is_busy.send_replace(true);
        self.changed.notify_one();
    }

    /// Call this whenever the runners have changed.
    fn note_running<'a>(&self, mut running: impl Iterator<Item = &'a Work>) {
        // A move task has a rate of its own, and nobody waits for the upkeep.
        let is_prompt = |work: &Work| match work {
            Work::Move(of) => !matches!(of.kind, MoveKind::Task(_)),
            Work::Subscription { .. } | Work::Cancels { .. } | Work::Endings(_) => true,
            Work::Calls { .. } | Work::Traces { .. } | Work::Quota { .. } => false,
        };
        let listed = self.new.lock();
        if listed.as_ref().is_none_or(BTreeSet::is_empty) && !running.any(is_prompt) {
            self.is_busy.send_replace(false);
        }
    }

    /// Waits until all messages have arrived that should do so at once.
    pub(crate) async fn idle(&self) {
        drop(self.is_busy.subscribe().wait_for(|is_busy| !is_busy).await);
    }

    fn take(&self) -> Option<BTreeSet<Work>> {
        self.new.lock().as_mut().map(std::mem::take)
    }
}

/// How a runner learns that the group has announced its work again.
#[derive(Default)]
struct Announcements {
    /// That has happened since its last round was begun.
    is_unseen: bool,
    alarm: Arc<Notify>,
}

/// The node, as the runners of one group use it.
pub(crate) struct Transfers {
    gateway: NodeGateway,
    access: Arc<Access>,
    holds: Arc<MoveHolds>,
    group: u32,
    // A round waits for seconds if its target's group is down. Separate pools keep that from delaying the others.
    by_target_group: Vec<Semaphore>,
    others: Semaphore,
    retries: Semaphore,
}

impl Cluster for Transfers {
    fn call(&self, request: Request, payer: Payer) -> BoxFuture<'_, Result<Response, Error>> {
        Box::pin(self.gateway.call(request, CallOptions { payer, ..CallOptions::default() }))
    }

    fn authorize(&self, identity: &Identity, needs: &[Need<'_>]) -> Result<Payer, Error> {
        if identity.is_nobody() { Ok(Payer::default()) } else { self.access.acting_for(identity.as_str(), needs) }
    }

    fn group_of(&self, queue: &str) -> u32 {
        self.gateway.group_of_queue(queue)
    }

    fn wall_ms(&self) -> u64 {
        clock::adjusted_wall_ms()
    }

    fn awaits_backup(&self, group: u32) -> bool {
        self.holds.awaits_backup(group)
    }

    fn delete_records(&self, queue: &str, ids: &[u64]) -> BoxFuture<'_, ()> {
        let delete = |id: &u64| Delete { key: self.gateway.record_key(queue, *id), through: true, ..Delete::default() };
        let deletes = join_all(ids.iter().map(|id| self.call(delete(id).into(), Payer::default())));
        Box::pin(async { drop(deletes.await) })
    }
}

impl Transfers {
    pub(crate) fn new(gateway: NodeGateway, access: Arc<Access>, group: u32, groups: usize) -> Self {
        let pool = || Semaphore::new(ROUNDS_MAX);
        let by_target_group = std::iter::repeat_with(pool).take(groups).collect();
        Self { holds: gateway.move_holds(), gateway, access, group, by_target_group, others: pool(), retries: pool() }
    }

    /// Runs until `stop`. A round may be dropped at any point, like one whose node crashes.
    pub(crate) async fn run(self, list: Arc<WorkList>, stop: CancellationToken) {
        let mut running = BTreeMap::<Work, Announcements>::new();
        let mut rounds = FuturesUnordered::new();
        loop {
            list.note_running(running.keys());
            tokio::select! {
                () = stop.cancelled() => return,
                () = list.changed.notified() => {
                    // None: this node does not lead the group any more.
                    let Some(new) = list.take() else {
                        running.clear();
                        rounds.clear();
                        continue;
                    };
                    for work in new {
                        if let Some(announcements) = running.get_mut(&work) {
                            announcements.is_unseen = true;
                            announcements.alarm.notify_one();
                        } else {
                            let alarm = Arc::clone(&running.entry(work.clone()).or_default().alarm);
                            let runner = Runner::new(self.group, work.clone());
                            rounds.push(self.round(runner, work, Next::Pause(0), 0, alarm));
                        }
                    }
                }
                Some((runner, work, next)) = rounds.next() => {
                    let announcements = running.entry(work.clone()).or_default();
                    let is_announced = std::mem::take(&mut announcements.is_unseen);
                    let alarm = Arc::clone(&announcements.alarm);
                    // The round may have found nothing left just before the replica announced more. Ending the runner
                    // then would leave that work undone.
                    if next == Next::Done && !is_announced {
                        running.remove(&work);
                    } else {
                        rounds.push(self.round(runner, work, next, running.len(), alarm));
                    }
                }
            }
        }
    }

    /// Waits as the `last` round has asked, and does the next one.
    async fn round(
        &self,
        mut runner: Runner,
        work: Work,
        last: Next,
        runners: usize,
        alarm: Arc<Notify>,
    ) -> (Runner, Work, Next) {
        let pause_ms = match last {
            Next::Done => 0,
            Next::Pause(ms) => ms,
            Next::Retry(failures) => retry_ms(failures, runners),
        };
        if matches!((&work, last), (Work::Calls { .. }, Next::Retry(_))) {
            // A new call must not wait for the slow poll of the old ones. The shortest pause stays, to gather a batch.
            let shortest_ms = retry_ms(1, runners);
            tokio::time::sleep(Duration::from_millis(shortest_ms)).await;
            if tokio::time::timeout(Duration::from_millis(pause_ms - shortest_ms), alarm.notified()).await.is_ok() {
                runner.announce();
            }
        } else if pause_ms > 0 {
            tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        }
        let pool = match (&work, last) {
            (
                Work::Subscription { queue, .. }
                | Work::Calls { queue }
                | Work::Cancels { queue }
                | Work::Endings(trine_queue::transfers::Outbox { to: queue, .. }),
                _,
            ) => &self.by_target_group[self.group_of(queue) as usize],
            (_, Next::Retry(_)) => &self.retries,
            _ => &self.others,
        };
        let _turn = pool.acquire().await;
        let _under_way = match work {
            Work::Move(_) => Some(self.holds.begin_move(self.group).await),
            Work::Subscription { .. } | Work::Calls { .. } | Work::Cancels { .. } | Work::Endings(_) => {
                Some(self.holds.begin_copy(self.group).await)
            }
            Work::Traces { .. } | Work::Quota { .. } => None,
        };
        let next = runner.round(self).await;
        (runner, work, next)
    }
}

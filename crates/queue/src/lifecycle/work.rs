//! The work that a leader has to do with other groups, and the changes of topics that cause some.

use std::collections::BTreeSet;
use std::sync::Arc;

use trine_primitives::ids::{At, Index};

use super::Engine;
use crate::jobs::moves::DEAD_LETTERS;
use crate::jobs::topics::SubscriptionKey;
use crate::request::transfer::{Move, MoveKind, Work};
use crate::request::{NewMessage, Via};
use crate::store::losses::LossKind;
use crate::store::table::Slot;

fn to_partitions(queue: &str) -> Work {
    Work::Move(Move { queue: queue.to_owned(), kind: MoveKind::ToPartitions })
}

impl Engine {
    /// All work. This scans the queues and the subscriptions, so a leader asks only when it takes over.
    pub(crate) fn due_work(&self) -> BTreeSet<Work> {
        let Self { store, jobs, .. } = self;
        let mut work = BTreeSet::new();
        if store.rules.uses_streams {
            work.extend(self.due_moves());
            work.extend(jobs.streams.batches().map(|(_, batch)| Work::Move(batch.of.clone())));
            let partitioned = store.queues.each().filter(|queue| queue.policy().partitions > 1 && queue.len() > 0);
            work.extend(partitioned.map(|queue| to_partitions(&queue.name)));
            work.extend(jobs.topics.due_work());
            work.extend(jobs.steps.due_work());
            work.extend(jobs.endings.due_work());
            work.extend(jobs.moves.traces.due_targets().map(|queue| Work::Traces { queue: queue.clone() }));
            work.extend(
                store
                    .watched_excess()
                    .map(|(identity, group)| Work::Quota { identity: identity.clone(), group: *group }),
            );
        }
        work
    }

    /// The work that may have come up since the last call.
    pub(crate) fn take_new_work(&mut self) -> BTreeSet<Work> {
        let mut work = std::mem::take(&mut self.new_work);
        work.extend(self.jobs.topics.take_woken());
        work.extend(self.jobs.steps.take_woken());
        // The due moves are copied on write while `announced_moves` shares them, so any change gives a new pointer.
        if self.store.rules.uses_streams && !Arc::ptr_eq(&self.announced_moves, self.jobs.moves.due()) {
            self.announced_moves = Arc::clone(self.jobs.moves.due());
            work.extend(self.due_moves());
        }
        work
    }

    fn due_moves(&self) -> impl Iterator<Item = Work> {
        self.jobs.moves.due().keys().map(|(queue, task)| {
            let kind = if *task == DEAD_LETTERS { MoveKind::DeadLetters } else { MoveKind::Task(*task) };
            Work::Move(Move { queue: queue.to_string(), kind })
        })
    }

    /// Sends on a new message of a topic, or of a queue with partitions.
    #[inline(never)]
    pub(crate) fn pass_on(&mut self, at: At, slot: Slot, id: Index, message: &NewMessage<'_>) {
        if !self.store.queues[slot].is_topic() {
            self.new_work.insert(to_partitions(message.queue));
        } else if !self.jobs.topics.publish(&self.store, at, id, message) && message.via != Via::Ending {
            let mut reason = "a topic keeps nothing for later subscribers".to_owned();
            if self.store.rules.names_unrouted_key {
                reason += &format!(", and the last routing key was '{}'", message.routing_key());
            }
            self.store.record_loss(message.queue, LossKind::Unrouted, 1, &reason);
        }
    }

    /// Ends a subscription, and returns how many messages its queue misses. None if there is no such subscription.
    pub(crate) fn unsubscribe(&mut self, key: &SubscriptionKey) -> Option<u64> {
        let (topic, queue) = key;
        let (subscription, backlog) = self.jobs.topics.end(key)?;
        self.record_subscription_error(key, "");
        if !subscription.temporary {
            let reason = format!("the subscription of queue '{queue}' has ended");
            self.store.record_loss(topic, LossKind::Dropped, backlog, &reason);
        }
        Some(backlog)
    }

    /// Lists a subscription among the blocked transfers of its topic, or with an empty error takes it off the list.
    pub(crate) fn record_subscription_error(&mut self, (topic, queue): &SubscriptionKey, error: &str) {
        self.store.record_blockage(topic, &format!("messages wait for queue '{queue}'"), error);
    }
}

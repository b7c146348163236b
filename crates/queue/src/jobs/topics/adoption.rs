//! The messages that were sent to a topic's name before it was declared.
//!
//! A new topic has no subscriptions, so to publish those messages would drop them. Instead a subscription without a
//! queue, the *keeper*, holds them, and each new durable subscription starts with its backlog. The first one gives the
//! keeper a lease, so that the other services of a deploy have time to subscribe too.
//!
//! Routing keys are on disk with the bodies. So the leader applies the filters when it makes the copies.

use trine_base::ids::{At, Index};
use trine_protocol::limits::{TOPIC_ADOPTED_MS, TOPIC_SUBSCRIPTIONS_MAX};
use trine_protocol::{Error, ErrorCode};

use super::{MASKS_MAX, RETRY_AFTER_MS, Subscription, SubscriptionKey, Topics};

fn keeper_of(topic: &str) -> SubscriptionKey {
    (topic.to_owned(), String::new())
}

pub(super) fn is_keeper((_, queue): &SubscriptionKey) -> bool {
    queue.is_empty()
}

impl Topics {
    /// Keeps these messages for the first subscriptions of a new topic.
    pub(crate) fn adopt(&mut self, at: At, topic: &str, ids: &[Index]) {
        let keeper = Subscription {
            id: at.token(),
            adopted_through: ids.last().copied().or(Some(0)),
            ..Subscription::default()
        };
        ids.iter().for_each(|id| self.backlog.add(at.token(), *id, &[keeper.id]));
        self.by_id.insert(keeper.id, keeper_of(topic));
        self.subscriptions.insert(keeper_of(topic), keeper);
    }

    /// The number of adopted messages that a topic still keeps.
    pub(crate) fn adopted(&self, topic: &str) -> u64 {
        self.subscriptions.get(&keeper_of(topic)).map_or(0, |keeper| self.backlog_of(keeper.id))
    }

    /// Adds the adopted messages to the backlog of a new subscription. Returns the last id, if there are any.
    pub(super) fn offer_adopted(
        &mut self,
        at: At,
        (topic, queue): &SubscriptionKey,
        subscription: u64,
    ) -> Result<Option<Index>, Error> {
        let Some(keeper) = self.subscriptions.get(&keeper_of(topic)) else { return Ok(None) };
        // A queue that subscribes again would get them twice.
        if keeper.served.contains(queue) || keeper.served.len() >= TOPIC_SUBSCRIPTIONS_MAX {
            return Ok(None);
        }
        if self.backlog.masks() >= MASKS_MAX {
            let why =
                "the topics of this group have too large a backlog to copy adopted messages: let their queues catch up";
            return Err(Error::new(ErrorCode::Overloaded, why).retry_after(RETRY_AFTER_MS));
        }
        let ids = Vec::from_iter(self.waiting(keeper.id, 0));
        ids.iter().for_each(|id| self.backlog.add(at.token(), *id, &[subscription]));
        self.woken.insert(subscription);
        self.subscriptions.update(&keeper_of(topic), |keeper| {
            keeper.served.push(queue.clone());
            keeper.until_ms.get_or_insert(at.log_ms + TOPIC_ADOPTED_MS);
        });
        Ok(ids.last().copied())
    }

    /// Lets the adopted messages of a topic go, once the present subscriptions have them.
    pub(crate) fn end_adoption(&mut self, topic: &str) {
        if let Some((keeper, _)) = self.end(&keeper_of(topic)) {
            self.forget(keeper.id);
        }
    }
}

//! The messages that were sent to a topic's name before it was declared, and from then until its first subscription.
//!
//! A new topic has no subscriptions, so to publish those messages would drop them. Instead a subscription without a
//! queue, the *keeper*, holds them, and each new durable subscription starts with its backlog. The keeper has two:
//! - All adopted messages. The first subscription gives the keeper a lease, so that the other services of a deploy have
//!   time to subscribe too. This backlog ends with that lease.
//! - The messages that have matched no filter yet. They end as a publish would that matches no subscription: they are dropped
//!   and counted. If the topic refuses such messages they stay, because their senders can no longer be told.
//!
//! During the lease, the keeper takes each new message too, or a further subscription would get the first messages and
//! then miss some. That must never stop a publisher. So at its limits the keeper takes no more, and has a *gap*, which
//! the topic records as a loss when a queue subscribes after it.
//!
//! Routing keys are on disk with the bodies. So the leader applies the filters when it makes the copies, and tells the
//! keeper which messages have matched. While the keeper has all messages, it notes those in a further backlog for each
//! queue, so that it offers none to a queue twice.
//!
//! A queue takes the messages of one subscription only in rising order. So after a change of filters, the subscription
//! *begins again* under a new id. New messages wait under that id at once. When the backlog of the old one has gone, the
//! queue closes that id, so that no late copy arrives behind newer ones. Then the kept messages are put in front of the
//! new ones, and the new id takes over.
//!
//! Until the adoption ends, the topic's bounds are raised by all that the keeper holds. With `drop_oldest`, it drops
//! those messages first instead. A listener does not start the lease, and the unmatched messages stay for further
//! leases while a queue is behind. Of the messages that the end of a queue's last subscription has dropped, up to 256
//! count as delivered to it, and are not offered again.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use trine_primitives::ids::{At, Index};
use trine_protocol::limits::{TOPIC_ADOPTED_MAX, TOPIC_ADOPTED_MS, TOPIC_SUBSCRIPTIONS_MAX};
use trine_protocol::queue::{Overflow, Policy};
use trine_protocol::small_code::CollectByInsert;
use trine_protocol::{Error, ErrorCode};

use super::{MASKS_MAX, RETRY_AFTER_MS, Subscription, SubscriptionKey, Topics};
use crate::jobs::event::Effect;
use crate::request::NewMessage;
use crate::store::Store;
use crate::store::queues::Queue;

/// The bytes above which a keeper takes no new message during its lease. Replicas must agree on it: another number needs a
/// new feature level.
const KEPT_BYTES_MAX: u64 = 256 * 1024 * 1024;

type Served = BTreeMap<String, u64>;

/// What a subscription has to do with adopted messages.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Adoption {
    /// Its messages up to this id are adopted, and have yet to pass these filters. Those are the ones that it began
    /// with, so that each leader decides alike. If it has others now, it is to begin again as `next_id`.
    Filters { through: Index, filters: Vec<String>, next_id: Option<u64> },
    /// It is a keeper that raises its topic's bounds by so many messages and bytes. While it still has all its messages, `served` has for
    /// each queue the id of a backlog with those that it may have got.
    Keeps {
        messages: u64,
        bytes: u64,
        served: Option<Served>,
        adopts_more: bool,
        /// From feature level 7.
        #[serde(default, skip_serializing_if = "Later::is_none")]
        later: Later,
    },
}

/// The messages that a keeper has taken during its lease. They raise its topic's bounds too.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Later {
    messages: u64,
    bytes: u64,
    /// It has had to leave one out, and so takes no more.
    has_gap: bool,
}

impl Later {
    fn is_none(&self) -> bool {
        *self == Self::default()
    }

    /// Whether one more message may be kept in a topic with this policy.
    fn has_room(&self, store: &Store, policy: &Policy) -> bool {
        // The publisher pays for what is kept, and has to have as much left for its other work.
        let (messages_left, bytes_left) = store.quotas_left();
        // When the lease ends, the kept messages count against the topic's bounds until they are removed.
        let half_of = |bound: u64| if bound == 0 { u64::MAX } else { bound / 2 };
        let messages_max = TOPIC_ADOPTED_MAX.min(messages_left).min(half_of(policy.messages_max));
        let bytes_max = KEPT_BYTES_MAX.min(bytes_left).min(half_of(policy.bytes_max));
        // A topic that drops its oldest message would drop one that a queue waits for, to make room for a kept one.
        policy.overflow == Overflow::Reject && self.messages < messages_max && self.bytes < bytes_max
    }
}

impl Subscription {
    /// The last of its adopted messages, and the filters for them.
    pub(crate) fn adopted(&self) -> Option<(Index, &[String])> {
        match self.adoption.as_ref()? {
            Adoption::Filters { through, filters, .. } => Some((*through, filters)),
            Adoption::Keeps { .. } => None,
        }
    }

    pub(super) fn is_adopted(&self, id: Index) -> bool {
        self.adopted().is_some_and(|(through, _)| id <= through)
    }

    pub(super) fn next_id(&self) -> Option<u64> {
        if let Some(Adoption::Filters { next_id, .. }) = self.adoption { next_id } else { None }
    }

    /// None unless this is a keeper that still has all its messages.
    fn served(&self) -> Option<&Served> {
        if let Some(Adoption::Keeps { served, .. }) = &self.adoption { served.as_ref() } else { None }
    }

    /// The backlogs that a keeper has only for the sake of later subscriptions.
    pub(super) fn ids_for_later(&self) -> impl Iterator<Item = u64> {
        self.served().into_iter().flat_map(|served| served.values().copied().chain([other_id(self.id)]))
    }

    /// If this is a keeper that takes new messages too, the id by which a route names it.
    pub(super) fn adopting_id(&self) -> Option<u64> {
        matches!(self.adoption, Some(Adoption::Keeps { adopts_more: true, .. })).then(|| other_id(self.id))
    }

    /// Whether this keeper has all its messages, and can note which of them this queue gets.
    fn gives_all_to(&self, queue: &str) -> bool {
        self.served().is_some_and(|served| served.len() < TOPIC_SUBSCRIPTIONS_MAX || served.contains_key(queue))
    }
}

fn keeper_of(topic: &str) -> SubscriptionKey {
    (topic.to_owned(), String::new())
}

pub(super) fn is_keeper((_, queue): &SubscriptionKey) -> bool {
    queue.is_empty()
}

/// A keeper has the unmatched messages under its own id, and all messages under this one. No token gets that high. The
/// function is its own inverse. From the id of a subscription, it gives that of the messages which its queue has got.
fn other_id(id: u64) -> u64 {
    !id
}

impl Topics {
    /// Keeps these messages for the first subscriptions of a new topic.
    pub(crate) fn adopt(&mut self, at: At, topic: &str, ids: &[Index], bytes: u64) {
        if ids.is_empty() {
            return;
        }
        let messages = ids.len() as u64;
        let adoption = Some(Adoption::Keeps {
            messages,
            bytes,
            served: Some(Served::new()),
            adopts_more: true,
            later: Later::default(),
        });
        let keeper = Subscription { id: at.token(), adoption, ..Subscription::default() };
        ids.iter().for_each(|id| self.backlog.add(at.token(), *id, &[keeper.id, other_id(keeper.id)]));
        self.for_later.extend(keeper.ids_for_later());
        self.insert(keeper_of(topic), keeper);
    }

    /// If this route is that of a topic which adopts new messages, the two backlogs that keep them. Their producer may
    /// have been running before the declaration, and cannot wait for the subscriptions.
    pub(super) fn adopting_backlogs(&self, route: &[u64]) -> Option<[u64; 2]> {
        // Such a topic has no subscription yet, so the route has only the keeper.
        let &[id] = route else { return None };
        self.for_later.contains(&id).then(|| [other_id(id), id])
    }

    /// Whether a topic adopts the messages that are sent to it now.
    pub(crate) fn is_adopting(&self, topic: &str) -> bool {
        self.subscriptions.get(&keeper_of(topic)).is_some_and(|keeper| keeper.adopting_id().is_some())
    }

    /// Lets a topic publish the messages that are sent from now on. All that it has so far are adopted.
    pub(crate) fn stop_adopting(&mut self, topic: &Queue) {
        if self.is_adopting(&topic.name) {
            let served = Some(Served::new());
            let (messages, bytes) = (topic.len(), topic.bytes);
            let adoption = Adoption::Keeps { messages, bytes, served, adopts_more: false, later: Later::default() };
            self.subscriptions.update(&keeper_of(&topic.name), |keeper| keeper.adoption = Some(adoption));
        }
    }

    /// Whether a queue that subscribes now gets adopted messages, but not all that were published since.
    pub(crate) fn has_gap(&self, topic: &str) -> bool {
        let adoption = self.subscriptions.get(&keeper_of(topic)).and_then(|keeper| keeper.adoption.as_ref());
        matches!(adoption, Some(Adoption::Keeps { served: Some(_), later: Later { has_gap: true, .. }, .. }))
    }

    /// Keeps a new message for further subscriptions, if its topic keeps all messages. The present ones of this route get
    /// it anyway. Returns whether it is kept.
    pub(super) fn keep_for_later(
        &mut self,
        store: &Store,
        at: At,
        id: Index,
        message: &NewMessage<'_>,
        route: &[u64],
    ) -> bool {
        if self.for_later.is_empty() || !store.rules.adoption_has_no_gap {
            return false;
        }
        let key = keeper_of(message.queue);
        let (Some(keeper), Some(topic)) = (self.subscriptions.get(&key), store.queues.get(message.queue)) else {
            return false;
        };
        let Some(Adoption::Keeps { served: Some(served), later, .. }) = &keeper.adoption else { return false };
        if later.has_gap {
            return false;
        }
        // Without a lease the topic has had only listeners, and would keep the message for ever.
        let is_kept = keeper.until_ms.is_some() && later.has_room(store, topic.policy());
        let mut first_served = Vec::new();
        if is_kept {
            let mut backlogs = vec![other_id(keeper.id)];
            if route.is_empty() {
                backlogs.push(keeper.id);
            }
            let routed: BTreeSet<u64> = route.iter().copied().collect_by_insert();
            let gets_it = |it: &Subscription| !it.temporary && it.ids().any(|id| routed.contains(&id));
            for ((_, queue), it) in self.of_topic(message.queue).filter(|(_, it)| gets_it(it)) {
                if let Some(got) = served.get(queue) {
                    backlogs.push(*got);
                } else if served.len() + first_served.len() < TOPIC_SUBSCRIPTIONS_MAX {
                    backlogs.push(other_id(it.id));
                    first_served.push((queue.clone(), other_id(it.id)));
                }
            }
            self.for_later.extend(first_served.iter().map(|(_, got)| got));
            self.backlog.add(at.token(), id, &backlogs);
        }
        self.subscriptions.update(&key, |keeper| {
            let Some(Adoption::Keeps { served: Some(served), later, .. }) = &mut keeper.adoption else { return };
            served.extend(first_served);
            if is_kept {
                later.messages += 1;
                later.bytes += message.body.len() as u64;
            } else {
                later.has_gap = true;
            }
        });
        is_kept
    }

    /// The number of adopted messages that a topic still keeps.
    pub(crate) fn adopted(&self, topic: &str) -> u64 {
        let Some(keeper) = self.subscriptions.get(&keeper_of(topic)) else { return 0 };
        self.backlog_of(if keeper.served().is_some() { other_id(keeper.id) } else { keeper.id })
    }

    /// The messages and bytes of a queue, without its [`Topics::extra_room`].
    #[inline]
    pub(crate) fn bounded_size(&self, queue: &Queue) -> (u64, u64) {
        let has_bounds = || queue.policy().messages_max > 0 || queue.policy().bytes_max > 0;
        let (messages, bytes) = if queue.is_topic() && has_bounds() { self.extra_room(queue) } else { (0, 0) };
        (queue.len().saturating_sub(messages), queue.bytes.saturating_sub(bytes))
    }

    /// The messages and bytes by which the bounds of a topic are raised: all that it has adopted. No consumer can take
    /// what the keeper holds, so that could otherwise stop the publishers for good.
    pub(super) fn extra_room(&self, topic: &Queue) -> (u64, u64) {
        match self.subscriptions.get(&keeper_of(&topic.name)).and_then(|keeper| keeper.adoption.as_ref()) {
            Some(Adoption::Keeps { messages, bytes, later, .. }) => (messages + later.messages, bytes + later.bytes),
            _ => (0, 0),
        }
    }

    /// Whether this is an adopted message that all its queues have got. To remove it loses nothing.
    pub(crate) fn is_kept_only_for_later(&self, id: Index) -> bool {
        let mut waiting = self.backlog.waiting_for(id).peekable();
        waiting.peek().is_some() && waiting.all(|subscription| self.for_later.contains(&subscription))
    }

    /// Starts the keeper's lease, and offers the adopted messages to a new subscription.
    pub(super) fn offer_adopted(&mut self, at: At, key: &SubscriptionKey, new: &mut Subscription) -> Result<(), Error> {
        let keeper = keeper_of(&key.0);
        if self.subscriptions.contains(&keeper) && self.backlog.masks() >= MASKS_MAX {
            let why =
                "the topics of this group have too large a backlog to copy adopted messages: let their queues catch up";
            return Err(Error::new(ErrorCode::Overloaded, why).retry_after(RETRY_AFTER_MS));
        }
        self.subscriptions.update(&keeper, |keeper| {
            keeper.until_ms.get_or_insert(at.log_ms + TOPIC_ADOPTED_MS);
        });
        self.add_kept(key, new);
        Ok(())
    }

    /// Adds the messages that a topic keeps for a queue to the backlog of its subscription.
    fn add_kept(&mut self, (topic, queue): &SubscriptionKey, subscription: &mut Subscription) {
        let keeper = self.subscriptions.get(&keeper_of(topic));
        let mut ids = keeper.map_or(Vec::new(), |keeper| self.kept_for(keeper, queue));
        // After a change of filters, new messages wait under this id already. They have matched, and must not be filtered
        // again. The kept ones among them were offered to it when they were published.
        if let Some(first_new) = self.waiting(subscription.id, 0).next() {
            ids.retain(|id| *id < first_new);
        }
        // The keeper has their buckets, so none needs a token.
        ids.iter().for_each(|id| self.backlog.add(0, *id, &[subscription.id]));
        let filters = subscription.filters.clone();
        subscription.adoption = ids.last().map(|last| Adoption::Filters { through: *last, filters, next_id: None });
        self.woken.extend(ids.last().map(|_| subscription.id));
    }

    /// The messages of a keeper that a queue has not got.
    fn kept_for(&self, keeper: &Subscription, queue: &str) -> Vec<Index> {
        if !keeper.gives_all_to(queue) {
            // No queue has got a message that has matched no filter.
            return self.waiting(keeper.id, 0).collect();
        }
        let got = keeper.served().and_then(|served| self.backlog.of(*served.get(queue)?));
        self.waiting(other_id(keeper.id), 0).filter(|id| got.is_none_or(|got| !got.contains(*id))).collect()
    }

    /// Lets a subscription begin again if its filters have changed while its topic keeps adopted messages.
    pub(super) fn note_new_filters(&mut self, at: At, topic: &str, subscription: &mut Subscription) {
        if let Some(Adoption::Filters { filters, next_id, .. }) = &mut subscription.adoption
            && *filters != subscription.filters
            && self.subscriptions.contains(&keeper_of(topic))
        {
            next_id.get_or_insert(at.token());
            self.woken.insert(subscription.id);
        }
    }

    /// Whether a subscription has changed its filters, and the backlog of its old id is empty.
    pub(crate) fn is_ready_to_begin_again(&self, subscription: &Subscription) -> bool {
        subscription.next_id().is_some() && self.backlog_of(subscription.id) == 0
    }

    /// Lets a subscription go on under its new id. That takes as long as a new subscription.
    pub(super) fn begin_again(&mut self, key: SubscriptionKey, old: Subscription) {
        let next_id = old.next_id().expect("a subscription that begins again has its next id");
        let mut new = Subscription { id: next_id, ..old };
        self.add_kept(&key, &mut new);
        self.insert(key, new);
        self.woken.insert(next_id);
    }

    /// Notes which adopted messages match a subscription, and which do not. Returns those that the caller has to remove.
    pub(crate) fn note_matches(&mut self, subscription: u64, wanted: &[Index], unwanted: &[Index]) -> Vec<Index> {
        let Some(((topic, queue), it)) = self.find(subscription) else { return Vec::new() };
        let (key, queue) = (keeper_of(topic), queue.clone());
        // The backlog of a subscription that has ended is released as a whole.
        let mut to_remove = if it.has_ended { Vec::new() } else { self.release_any(subscription, unwanted) };
        // A subscription that is older than the keeper belonged to a deleted topic of the same name.
        if self.subscriptions.get(&key).is_some_and(|keeper| subscription < keeper.id) {
            return to_remove;
        }
        let keeper = self.subscriptions.update(&key, |keeper| {
            let is_served_now = !wanted.is_empty() && keeper.gives_all_to(&queue);
            if is_served_now && let Some(Adoption::Keeps { served: Some(served), .. }) = &mut keeper.adoption {
                let got = *served.entry(queue).or_insert(other_id(subscription));
                self.for_later.insert(got);
                let kept = self.backlog.of(other_id(keeper.id));
                let still_kept =
                    Vec::from_iter(wanted.iter().filter(|id| kept.is_some_and(|kept| kept.contains(**id))));
                still_kept.into_iter().for_each(|id| self.backlog.add(0, *id, &[got]));
            }
            keeper.id
        });
        if let Some(keeper) = keeper {
            to_remove.extend(self.release_any(keeper, wanted));
        }
        to_remove
    }

    /// Takes those of these messages out of a backlog that it still has, since a report may be repeated.
    fn release_any(&mut self, subscription: u64, ids: &[Index]) -> Vec<Index> {
        let Some(backlog) = self.backlog.of(subscription) else { return Vec::new() };
        let in_order: BTreeSet<Index> = ids.iter().copied().filter(|id| backlog.contains(*id)).collect_by_insert();
        self.backlog.release(subscription, &Vec::from_iter(in_order))
    }

    /// Ends the adoption, or gives the keeper another lease for the messages that a queue may yet get.
    pub(super) fn expire_keeper(&mut self, store: &Store, topic: &str) -> Option<Effect> {
        let keeper = self.subscriptions.get(&keeper_of(topic))?.id;
        let unmatched = self.backlog_of(keeper);
        let has_yet_to_filter = |it: &Subscription| self.waiting(it.id, 0).next().is_some_and(|id| it.is_adopted(id));
        let may_yet_match = store.refuses_unrouted(topic) || self.of_topic(topic).any(|(_, it)| has_yet_to_filter(it));
        // A subscription that is to begin again has asked in time, and may want any of the messages.
        if self.of_topic(topic).all(|(_, it)| it.next_id().is_none()) {
            if unmatched == 0 || !may_yet_match {
                self.end_adoption(topic);
                return Some(Effect::CountUnmatched { topic: topic.to_owned(), count: unmatched });
            }
            self.keep_only_unmatched(topic);
        }
        let until_ms = store.time.now.log_ms + TOPIC_ADOPTED_MS;
        self.subscriptions.update(&keeper_of(topic), |keeper| keeper.until_ms = Some(until_ms));
        None
    }

    fn keep_only_unmatched(&mut self, topic: &str) {
        self.subscriptions.update(&keeper_of(topic), |keeper| {
            for id in keeper.ids_for_later() {
                self.for_later.remove(&id);
                self.abandoned.extend(self.backlog.of(id).map(|_| id));
            }
            if let Some(Adoption::Keeps { served, .. }) = &mut keeper.adoption {
                *served = None;
            }
        });
    }

    /// Lets the adopted messages of a topic go, once the present subscriptions have them.
    pub(crate) fn end_adoption(&mut self, topic: &str) {
        self.keep_only_unmatched(topic);
        if let Some((keeper, _)) = self.end(&keeper_of(topic)) {
            self.remove_closed_id(keeper.id);
            self.subscriptions.remove(&keeper_of(topic));
        }
    }
}

//! The subscriptions of topics, and the messages that each has yet to get. `transfers` copies those to the queues.
//!
//! A topic is a declared queue from which no consumer takes anything. The entry that stores a message there decides
//! which subscriptions get it. The message leaves when the last of their queues has confirmed it.
//!
//! The *backlog* says which subscription waits for which message. It consists of *masks*, each with one subscription's
//! bits for 64 consecutive ids.
//!
//! # Invariants
//! - The messages in topics are exactly those in the backlog.
//! - A subscription that has ended keeps its row until its queue knows. Its backlog goes a few messages at a time.

mod adoption;
mod backlog;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use adoption::{Adoption, is_keeper};
use backlog::Backlog;

use serde::{Deserialize, Serialize};
use trine_primitives::ids::{At, Index};
use trine_primitives::ledger::{Fill, Identity, Table, Usage};
use trine_primitives::refusal::{invalid, too_large};
use trine_protocol::limits::{
    ROUTING_KEY_BYTES_MAX, TOPIC_ADOPTED_MAX, TOPIC_BACKLOG_DEFAULT, TOPIC_SUBSCRIPTIONS_MAX,
};
use trine_protocol::queue::{SubscribeQueue, SubscriptionLine, TopicLine};
use trine_protocol::small_code::CollectByInsert;
use trine_protocol::{Error, ErrorCode, Reason};

use super::event::{Effect, Effects, JobEvent, JobRef, Part};
use super::tasks::RETRY_AFTER_MS;
use crate::request::transfer::{PublishNumber, Work};
use crate::request::{NewMessage, Routes, Via};
use crate::store::Store;
use crate::store::bitmap::Bitmap;
use crate::store::queues::Queue;
use crate::store::side_table::{Records, Row, SideTable};

/// Subscriptions to all topics of one group.
pub const TOPIC_SUBSCRIPTIONS_PER_GROUP_MAX: usize = 100_000;
/// Masks in the backlog of one group, which take about 60 bytes each. Above it, a topic holds only
/// [`BACKLOG_WHEN_CROWDED`] messages, so the topics whose queues keep up go on.
const MASKS_MAX: usize = 4_000_000;
const BACKLOG_WHEN_CROWDED: u64 = 256;
/// A message that matches no subscription waits for this one, which does not exist. So the next entry removes it.
const NO_SUBSCRIPTION: u64 = 0;

/// The messages that leave the backlog of an ended subscription in one step of an entry's budget.
const RELEASES_PER_STEP: usize = 8;

/// A topic, and a queue.
pub(crate) type SubscriptionKey = (String, String);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Subscription {
    /// The token of the entry that has made it.
    pub(crate) id: u64,
    pub(crate) filters: Vec<String>,
    /// Who has subscribed last. It needs the permissions, and pays for the copies.
    pub(crate) identity: Identity,
    /// The log time at which its lease ends.
    until_ms: Option<u64>,
    pub(crate) temporary: bool,
    pub(crate) has_ended: bool,
    delivered: u64,
    pub(crate) last_error: String,
    /// From feature level 6.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    adoption: Option<Adoption>,
}

impl Subscription {
    /// The ids under which messages wait for it.
    fn ids(&self) -> impl Iterator<Item = u64> + use<> {
        std::iter::once(self.id).chain(self.next_id())
    }

    /// Whether its client renews it, and so learns of its end.
    pub(crate) fn is_listener(&self) -> bool {
        self.temporary && self.until_ms.is_some()
    }
}

impl Row for Subscription {
    const LETTER: u8 = b'S';
    const TABLES: &[Table] = &[Table::Subscriptions];

    fn due_ms(&self) -> Option<u64> {
        self.until_ms
    }

    fn identity(&self) -> &Identity {
        &self.identity
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Topics {
    subscriptions: SideTable<SubscriptionKey, Subscription>,
    backlog: Backlog,
    by_id: BTreeMap<u64, SubscriptionKey>,
    /// The subscriptions that have ended and still have a backlog.
    abandoned: BTreeSet<u64>,
    /// The backlogs that keepers have only for the sake of later subscriptions.
    for_later: BTreeSet<u64>,
    /// The subscriptions that have got work since the leader last asked. No record has them.
    woken: BTreeSet<u64>,
}

pub(crate) fn check_routing_key(key: &str) -> Result<(), Error> {
    if key.len() > ROUTING_KEY_BYTES_MAX {
        return Err(too_large("routing key", key.len(), ROUTING_KEY_BYTES_MAX));
    }
    Ok(())
}

/// Reading.
impl Topics {
    pub(crate) fn find(&self, id: u64) -> Option<(&SubscriptionKey, &Subscription)> {
        let key = self.by_id.get(&id)?;
        Some((key, self.subscriptions.get(key)?))
    }

    /// The subscriptions of a topic that have not ended.
    pub(crate) fn of_topic<'a>(
        &'a self,
        topic: &'a str,
    ) -> impl Iterator<Item = (&'a SubscriptionKey, &'a Subscription)> {
        self.with_keeper(topic).filter(|(key, _)| !is_keeper(key))
    }

    fn with_keeper<'a>(&'a self, topic: &'a str) -> impl Iterator<Item = (&'a SubscriptionKey, &'a Subscription)> {
        let following = self.subscriptions.range((topic.to_owned(), String::new())..);
        following.take_while(move |((name, _), _)| name == topic).filter(|(_, it)| !it.has_ended)
    }

    /// The subscriptions of a queue, each with its topic. This scans all subscriptions.
    pub(crate) fn of_queue<'a>(&'a self, queue: &'a str) -> impl Iterator<Item = (&'a str, &'a Subscription)> {
        let current = self.subscriptions.iter().filter(move |((_, name), it)| name == queue && !it.has_ended);
        current.map(|((topic, _), subscription)| (topic.as_str(), subscription))
    }

    /// The subscriptions of a topic that want each of these routing keys.
    pub(crate) fn routes<'k>(&self, topic: &str, keys: &mut dyn Iterator<Item = &'k str>) -> Routes<'k> {
        let mut receivers = self.with_keeper(topic).filter_map(|(key, it)| {
            let id = if is_keeper(key) { it.adopting_id()? } else { it.next_id().unwrap_or(it.id) };
            Some((id, &it.filters[..]))
        });
        Routes::find(keys, &mut receivers)
    }

    fn route_of<'a>(&self, message: &NewMessage<'a>) -> Cow<'a, [u64]> {
        message.route.map(Cow::Borrowed).unwrap_or_else(|| {
            let key = message.routing_key();
            self.routes(message.queue, &mut [key].into_iter()).of(key).unwrap_or_default().to_vec().into()
        })
    }

    /// The number of backlogs that the removal of a message has to look at.
    pub(crate) fn masks_near(&self, id: Index) -> usize {
        self.backlog.masks_near(id)
    }

    /// The messages after this id that a subscription has yet to get.
    pub(crate) fn waiting(&self, subscription: u64, after: Index) -> impl Iterator<Item = Index> {
        let next = move |id: &Index| self.backlog.of(subscription)?.after(*id);
        std::iter::successors(next(&after), next)
    }

    pub(crate) fn number_of(&self, subscription: &Subscription, id: Index) -> PublishNumber {
        // Adopted messages come first, and the tokens of their buckets need not rise with their ids.
        if subscription.is_adopted(id) { PublishNumber { token: 0, id } } else { self.backlog.number_of(id) }
    }

    fn backlog_of(&self, subscription: u64) -> u64 {
        self.backlog.of(subscription).map_or(0, Bitmap::len)
    }

    /// The number of messages that a subscription has yet to get, under any id.
    pub(crate) fn whole_backlog(&self, subscription: &Subscription) -> u64 {
        subscription.ids().map(|id| self.backlog_of(id)).sum()
    }

    pub(crate) fn line(&self, topic: &Queue) -> TopicLine {
        let bound = self.default_limit(topic).unwrap_or(topic.policy().messages_max);
        let adopted_max = if self.is_adopting(&topic.name) { TOPIC_ADOPTED_MAX } else { u64::MAX };
        TopicLine {
            topic: topic.name.to_string(),
            subscriptions: self.of_topic(&topic.name).count() as u32,
            blocked: self.of_topic(&topic.name).filter(|(_, it)| !it.last_error.is_empty()).count() as u32,
            backlog: topic.len(),
            backlog_max: bound.saturating_add(self.extra_room(topic).0).min(adopted_max),
        }
    }

    pub(crate) fn subscription_lines(&self, topic: &str, log_ms: u64) -> Vec<SubscriptionLine> {
        let line = |((_, queue), subscription): (&SubscriptionKey, &Subscription)| SubscriptionLine {
            queue: queue.clone(),
            filters: subscription.filters.clone(),
            lease_left_ms: subscription.until_ms.map(|until_ms| until_ms.saturating_sub(log_ms)),
            temporary: subscription.temporary,
            delivered: subscription.delivered,
            backlog: self.whole_backlog(subscription),
            error: subscription.last_error.clone(),
        };
        self.of_topic(topic).map(line).collect()
    }

    /// The most messages that a topic holds, unless only its own `messages_max` limits them.
    fn default_limit(&self, topic: &Queue) -> Option<u64> {
        if self.backlog.masks() >= MASKS_MAX {
            return Some(BACKLOG_WHEN_CROWDED);
        }
        (topic.policy().messages_max == 0).then_some(TOPIC_BACKLOG_DEFAULT)
    }

    /// Checks that a topic takes a message. An atomic batch is checked against the limit before its first message.
    pub(crate) fn check_publish(&self, store: &Store, topic: &Queue, message: &NewMessage<'_>) -> Result<(), Error> {
        let routing_key = message.routing_key();
        check_routing_key(routing_key)?;
        // Nobody could correct the routing key of a job's end, and it would hold up all later ones.
        let may_be_unrouted = message.route.is_none_or(<[u64]>::is_empty) && message.via != Via::Ending;
        if may_be_unrouted && store.refuses_unrouted(&topic.name) && self.route_of(message).is_empty() {
            let why = format!(
                "the routing key '{routing_key}' matches no subscription of topic '{}': correct the key, or subscribe a queue",
                topic.name
            );
            return Err(invalid(why).with_reason(Reason::Unrouted));
        }

        // In both checks, the first comparison spares nearly every publish the search for a keeper.
        if topic.len() >= TOPIC_ADOPTED_MAX && !message.is_checked && self.is_adopting(&topic.name) {
            let why = format!(
                "topic '{}' may keep {TOPIC_ADOPTED_MAX} messages for its first subscription: subscribe a queue",
                topic.name
            );
            return Err(Error::new(ErrorCode::QueueFull, why).retry_after(RETRY_AFTER_MS));
        }
        let is_full = |max: &u64| topic.len() >= *max && topic.len() - max >= self.extra_room(topic).0;
        let Some(max) = self.default_limit(topic).filter(|max| is_full(max) && !message.is_checked) else {
            return Ok(());
        };
        let slowest = self.of_topic(&topic.name).max_by_key(|(_, subscription)| self.whole_backlog(subscription));
        let queue = slowest.map_or("", |((_, queue), _)| queue);
        let why = format!(
            "topic '{}' may hold {max} messages, and most wait for queue '{queue}': make room there, or unsubscribe it",
            topic.name
        );
        Err(Error::new(ErrorCode::QueueFull, why).retry_after(RETRY_AFTER_MS))
    }

    fn work(&self, id: u64) -> Option<Work> {
        let (_, queue) = self.by_id.get(&id).filter(|key| !is_keeper(key))?;
        Some(Work::Subscription { id, queue: queue.clone() })
    }

    pub(crate) fn due_work(&self) -> impl Iterator<Item = Work> {
        let is_due = |it: &&Subscription| {
            it.has_ended || it.next_id().is_some() || !it.last_error.is_empty() || self.backlog_of(it.id) > 0
        };
        self.subscriptions.iter().map(|(_, it)| it).filter(is_due).filter_map(|it| self.work(it.id))
    }

    fn fill(&self) -> Fill {
        Table::Subscriptions.at(self.subscriptions.len(), TOPIC_SUBSCRIPTIONS_PER_GROUP_MAX)
    }

    fn list_abandoned(&self) -> BTreeSet<u64> {
        let current = self.subscriptions.iter().filter(|(_, it)| !it.has_ended);
        let in_use: BTreeSet<u64> = current.flat_map(|(_, it)| it.ids()).collect_by_insert();
        let has_ended = |id: &u64| !in_use.contains(id) && !self.for_later.contains(id);
        self.backlog.subscriptions().filter(has_ended).collect_by_insert()
    }

    fn list_for_later(&self) -> BTreeSet<u64> {
        self.subscriptions.iter().flat_map(|(_, it)| it.ids_for_later()).collect_by_insert()
    }
}

/// Changing.
impl Topics {
    pub(crate) fn take_woken(&mut self) -> impl Iterator<Item = Work> {
        std::mem::take(&mut self.woken).into_iter().filter_map(|id| self.work(id))
    }

    /// Returns whether the subscription is new.
    pub(crate) fn subscribe(&mut self, store: &Store, at: At, request: &SubscribeQueue) -> Result<bool, Error> {
        let SubscribeQueue { topic, queue, filters, lease_ms, temporary, .. } = request;
        let key = (topic.clone(), queue.clone());
        let old = self.subscriptions.get(&key);
        // The end of a temporary subscription empties its queue, which must not hit the messages of the next one.
        if old.is_some_and(|old| old.has_ended) {
            let why = format!("the last subscription of queue '{queue}' is being removed: try again");
            return Err(Error::new(ErrorCode::Overloaded, why).retry_after(RETRY_AFTER_MS));
        }
        let made = old.is_none();
        if made && self.of_topic(topic).count() >= TOPIC_SUBSCRIPTIONS_MAX {
            let why =
                format!("topic '{topic}' has {TOPIC_SUBSCRIPTIONS_MAX} subscriptions: end one, or use another topic");
            return Err(Error::new(ErrorCode::TooLarge, why));
        }
        let identity = store.ledger.identity();
        if old.is_none_or(|old| old.identity != identity) {
            self.subscriptions.ledger.check_for(store.ledger.payer(), self.fill(), 1)?;
        }
        let old = old.cloned().unwrap_or_else(|| Subscription { id: at.token(), ..Subscription::default() });
        let until_ms = (*lease_ms > 0).then(|| at.log_ms + u64::from(*lease_ms));
        let mut new = Subscription { filters: filters.clone(), identity, until_ms, temporary: *temporary, ..old };
        if made && !temporary {
            self.offer_adopted(at, &key, &mut new)?;
        }
        if made {
            self.stop_adopting(&store.queues[store.find_topic(topic)?]);
        }
        self.note_new_filters(at, topic, &mut new);
        self.insert(key, new);
        Ok(made)
    }

    fn insert(&mut self, key: SubscriptionKey, subscription: Subscription) {
        self.by_id.insert(subscription.id, key.clone());
        self.subscriptions.insert(key, subscription);
    }

    /// Ends a subscription, and returns it with the size of its backlog. None if there is none.
    pub(crate) fn end(&mut self, key: &SubscriptionKey) -> Option<(Subscription, u64)> {
        let before = self.subscriptions.get(key).filter(|subscription| !subscription.has_ended)?.clone();
        self.subscriptions.insert(key.clone(), Subscription { has_ended: true, until_ms: None, ..before.clone() });
        self.woken.insert(before.id);
        self.abandoned.extend(before.ids().filter(|id| self.backlog.of(*id).is_some()));
        let backlog = self.whole_backlog(&before);
        Some((before, backlog))
    }

    /// Removes an id that its queue has closed. The subscription goes too, unless it begins again.
    pub(crate) fn forget(&mut self, store: &Store, id: u64) {
        let closed = self.find(id).filter(|(_, it)| it.has_ended || self.is_ready_to_begin_again(it));
        let Some((key, subscription)) = closed.map(|(key, it)| (key.clone(), it.clone())) else { return };
        self.remove_closed_id(id);
        if !subscription.has_ended {
            return self.begin_again(key, subscription);
        }
        match subscription.next_id().filter(|_| subscription.temporary && store.rules.closes_next_id) {
            // The queue may have closed the old id for the change of filters, which does not delete it. So it has to
            // close the new id too.
            Some(next_id) => {
                self.insert(key, Subscription { id: next_id, adoption: None, ..subscription });
                self.woken.insert(next_id);
            }
            None => drop(self.subscriptions.remove(&key)),
        }
    }

    fn remove_closed_id(&mut self, id: u64) {
        self.by_id.remove(&id);
        self.woken.remove(&id);
    }

    /// Adds a new message of a topic to the backlog of each subscription that wants it. Returns false if it is dropped.
    pub(crate) fn publish(&mut self, store: &Store, at: At, id: Index, message: &NewMessage<'_>) -> bool {
        let ids = self.route_of(message);
        if let Some(backlogs) = self.adopting_backlogs(&ids) {
            self.backlog.add(at.token(), id, &backlogs);
            return true;
        }
        let is_kept = self.keep_for_later(store, at, id, message, &ids);
        if ids.is_empty() && !is_kept {
            self.backlog.add(at.token(), id, &[NO_SUBSCRIPTION]);
            self.abandoned.insert(NO_SUBSCRIPTION);
            return false;
        }
        self.backlog.add(at.token(), id, &ids);
        self.woken.extend(ids.iter());
        true
    }

    /// Notes that a queue has these messages of its backlog. Returns those that the caller has to remove.
    pub(crate) fn confirm(&mut self, key: &SubscriptionKey, ids: &[Index], error: &str) -> Vec<Index> {
        let unwanted = self.subscriptions.update(key, |subscription| {
            subscription.delivered += ids.len() as u64;
            error.clone_into(&mut subscription.last_error);
            self.backlog.release(subscription.id, ids)
        });
        // Its runner ends with this confirmation, and the old id has yet to be closed.
        let to_close = self.subscriptions.get(key).filter(|subscription| self.is_ready_to_begin_again(subscription));
        self.woken.extend(to_close.map(|subscription| subscription.id));
        unwanted.unwrap_or_default()
    }

    #[inline(never)]
    fn message_left(&mut self, id: Index) {
        for subscription in self.backlog.remove(id) {
            self.abandoned.remove(&subscription);
        }
    }
}

impl Part for Topics {
    #[inline(always)]
    fn on_event(&mut self, _: &Store, job: JobRef, event: JobEvent) -> Effects {
        match event {
            JobEvent::Left { .. } if self.backlog.masks() > 0 => self.message_left(job.id),
            // A message in a topic is never delivered, and never dies.
            JobEvent::Left { .. }
            | JobEvent::Died { .. }
            | JobEvent::Revived
            | JobEvent::Delivered
            | JobEvent::DeliveryUnused { .. }
            | JobEvent::Requeued
            | JobEvent::RunNow { .. } => {}
        }
        Effects::new()
    }

    fn next_due_ms(&self) -> Option<u64> {
        // The time 0 is due with the next entry.
        if self.abandoned.is_empty() { self.subscriptions.next_due_ms() } else { Some(0) }
    }

    fn expire_next(&mut self, store: &Store) -> Effects {
        let mut effects = Effects::new();
        if let Some(&subscription) = self.abandoned.first() {
            let first = Vec::from_iter(self.waiting(subscription, 0).take(RELEASES_PER_STEP));
            effects.extend(self.backlog.release(subscription, &first).into_iter().map(Effect::Remove));
            if self.backlog_of(subscription) == 0 {
                self.abandoned.remove(&subscription);
            }
        }
        match self.subscriptions.first_due(store.time.now.log_ms) {
            Some(key) if is_keeper(&key) => effects.extend(self.expire_keeper(store, &key.0)),
            due => effects.extend(due.map(Effect::Unsubscribe)),
        }
        effects
    }

    fn has_rows(&self) -> bool {
        !self.subscriptions.is_empty() || self.backlog.masks() > 0
    }

    fn tables(&self) -> Vec<&dyn Records> {
        vec![&self.subscriptions, &self.backlog.buckets]
    }

    fn tables_mut(&mut self) -> Vec<&mut dyn Records> {
        vec![&mut self.subscriptions, &mut self.backlog.buckets]
    }

    fn rebuild(&mut self, _: &Store) {
        self.backlog.rebuild();
        self.by_id = self.subscriptions.iter().map(|(key, subscription)| (subscription.id, key.clone())).collect();
        self.for_later = self.list_for_later();
        self.abandoned = self.list_abandoned();
    }

    fn usage(&self) -> Vec<Usage> {
        self.subscriptions.ledger.usage(self.fill()).collect()
    }

    fn check_invariants(&self, store: &Store) {
        let awaited = self.backlog.check_invariants();
        assert!(awaited.iter().all(|id| store.is_live(*id)), "a subscription waits for no message");
        for topic in store.queues.each().filter(|queue| queue.is_topic()) {
            let mut messages = std::iter::successors(topic.oldest(), |id| topic.after(*id));
            assert!(messages.all(|id| awaited.contains(&id)), "a message would stay in topic {}", topic.name);
        }
        assert_eq!(self.by_id.len(), self.subscriptions.len(), "subscriptions by id");
        assert_eq!(self.for_later, self.list_for_later(), "the backlogs for later subscriptions");
        assert_eq!(self.abandoned, self.list_abandoned(), "the backlog of subscriptions that have ended");
    }
}

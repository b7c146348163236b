//! A model of topics: which messages each subscription is owed, and in which order.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use trine_primitives::ids::GroupId;
use trine_protocol::limits::TOPIC_ADOPTED_MS;
use trine_protocol::queue::{BatchMessage, Header, SubscribeQueue};
use trine_queue::{Answer, Command, Instants, State};

use super::{GlobalId, Name};
use crate::checker::Check;
use crate::checker::jobs::{Reached, same};
use crate::workload::transfers::{FILTERS, group_of};

#[derive(Debug)]
struct Subscription {
    terms: SubscribeQueue,
    /// The log time at which its lease ends.
    until_ms: Option<u64>,
    /// It is owed nothing more, but what is on its way may still arrive.
    has_ended: bool,
    owed: VecDeque<GlobalId>,
    /// Those of them that it may miss: adopted messages, if it comes late or its queue has subscribed before.
    optional: BTreeSet<GlobalId>,
    /// The adopted messages that it may get in any order, because they match a filter that it has got later.
    offered_again: BTreeSet<GlobalId>,
}

impl Subscription {
    fn wants(&self, message: &BatchMessage) -> bool {
        let routing_key = Header::find(&message.headers, Header::ROUTING_KEY).unwrap_or_default();
        let matches = |own: &String| FILTERS.iter().any(|(filter, keys)| filter == own && keys.contains(&routing_key));
        self.terms.filters.is_empty() || self.terms.filters.iter().any(matches)
    }
}

#[derive(Debug)]
struct Published {
    topic: Name,
    message: BatchMessage,
    is_purged: bool,
}

/// The messages that were sent to a topic's name before its declaration, and those since that it keeps with them.
#[derive(Debug, Default)]
struct Adopted {
    messages: Vec<GlobalId>,
    /// Those of them that were published after the first subscription. The topic keeps them only while it has room.
    later: BTreeSet<GlobalId>,
    /// The topic has had a subscription, or has refused unrouted messages, and so adopts no more.
    is_complete: bool,
    /// The queues that have subscribed since.
    served: BTreeSet<String>,
    /// A queue that subscribes before this log time gets all of them.
    until_ms: Option<u64>,
}

#[derive(Debug, Default)]
pub(super) struct Topics {
    /// All that ever were. The position of each is its number.
    subscriptions: Vec<Subscription>,
    published: BTreeMap<GlobalId, Published>,
    declared: BTreeSet<String>,
    adopted: BTreeMap<String, Adopted>,
    /// Each message that has arrived, with its queue.
    copies: BTreeSet<(Name, GlobalId)>,
    /// Whether the group of the current entry keeps later messages with the adopted ones.
    pub(super) keeps_later: bool,
}

impl Topics {
    /// The number of a queue's current subscription.
    pub(super) fn find(&self, topic: &str, queue: &str) -> Option<usize> {
        self.subscriptions.iter().position(|it| !it.has_ended && it.terms.topic == topic && it.terms.queue == queue)
    }

    pub(super) fn has_ended(&self, subscription: usize) -> bool {
        self.subscriptions[subscription].has_ended
    }

    pub(super) fn published(&self, global_id: GlobalId) -> Option<&BatchMessage> {
        self.published.get(&global_id).map(|published| &published.message)
    }

    /// The messages that have to arrive yet, each with its queue.
    pub(super) fn owed(&self) -> impl Iterator<Item = (&str, GlobalId)> {
        let current = self.subscriptions.iter().filter(|it| !it.has_ended);
        let owed = current.flat_map(|it| it.owed.iter().map(move |global_id| (it, *global_id)));
        let certain = owed.filter(|(it, global_id)| !self.may_miss(it, *global_id));
        certain.map(|(it, global_id)| (it.terms.queue.as_str(), global_id))
    }

    /// Whether a queue is owed any message, even an optional one.
    pub(super) fn may_bring_to(&self, queue: &str) -> bool {
        let current = self.subscriptions.iter().filter(|it| !it.has_ended && it.terms.queue == queue);
        let mut awaited = current.flat_map(|it| it.owed.iter().chain(&it.offered_again));
        awaited.any(|global_id| !self.published[global_id].is_purged)
    }

    fn may_miss(&self, subscription: &Subscription, global_id: GlobalId) -> bool {
        self.published[&global_id].is_purged || subscription.optional.contains(&global_id)
    }

    /// Begins an entry of a group.
    pub(super) fn advance(&mut self, group: GroupId, log_ms: u64, reached: &mut Reached) {
        for it in self.subscriptions.iter_mut().filter(|it| !it.has_ended && group_of(&it.terms.topic) == group.0) {
            it.has_ended = it.until_ms.is_some_and(|until_ms| until_ms <= log_ms);
            reached.note("lease that ends", it.has_ended);
        }
    }

    /// The leader may end the subscription of a listener that is behind. Its next renewal must then report the gap.
    pub(super) fn follow_listeners(&mut self, group: GroupId, state: &State, reached: &mut Reached) {
        let listeners = self.subscriptions.iter_mut().filter(|it| !it.has_ended && it.terms.temporary);
        for it in listeners.filter(|it| group_of(&it.terms.topic) == group.0) {
            let shown = state.show_topic(Instants::default(), &it.terms.topic).unwrap_or_default();
            it.has_ended = shown.subscriptions.iter().all(|line| line.queue != it.terms.queue);
            reached.note("listener that falls behind", it.has_ended);
        }
    }

    pub(super) fn judge(
        &mut self,
        log_ms: u64,
        command: &Command,
        answer: &Answer,
        state: &State,
        reached: &mut Reached,
    ) -> Check {
        match (command, answer) {
            (Command::DeclareTopic(it), _) => {
                let is_new = self.declared.insert(it.topic.clone());
                let is_left = |adopted: &Adopted| adopted.messages.iter().any(|it| !self.published[it].is_purged);
                let adopts_nothing = is_new && !self.adopted.get(&it.topic).is_some_and(is_left);
                if adopts_nothing || it.refuse_unrouted == Some(true) {
                    self.stop_adopting(&it.topic);
                }
            }
            (Command::SubscribeQueue(terms), Answer::QueueSubscribed(got)) => {
                self.stop_adopting(&terms.topic);
                let current = self.find(&terms.topic, &terms.queue);
                same("the subscription is new", got.made, current.is_none())?;
                let until_ms = (terms.lease_ms > 0).then(|| log_ms + u64::from(terms.lease_ms));
                match current {
                    Some(number) => self.renew(number, terms, until_ms),
                    None => self.subscribe(log_ms, terms, until_ms, state.adoption_has_gap(&terms.topic), reached),
                }
            }
            (Command::UnsubscribeQueue(it), Answer::QueueUnsubscribed(got)) => {
                let current = self.find(&it.topic, &it.queue);
                same("the subscription has existed", got.existed, current.is_some())?;
                if let Some(number) = current {
                    self.subscriptions[number].has_ended = true;
                }
            }
            (Command::Publish(publish), Answer::PublishedBatch(got)) => {
                let current =
                    self.subscriptions.iter().filter(|it| !it.has_ended && it.terms.topic == publish.batch.queue);
                let keepers = u32::from(self.is_adopting(&publish.batch.queue));
                reached.note("publish that is adopted", keepers > 0);
                let count = |message| current.clone().filter(|it| it.wants(message)).count() as u32 + keepers;
                same(
                    "the matching subscriptions",
                    &got.subscriptions,
                    &publish.batch.messages.iter().map(count).collect(),
                )?;
            }
            (Command::DeleteQueue(delete), _) => {
                self.subscriptions.iter_mut().for_each(|it| it.has_ended |= it.terms.topic == delete.queue);
                self.declared.remove(&delete.queue);
                self.adopted.remove(&delete.queue);
            }
            (Command::Purge(purge), _) => {
                self.published.values_mut().for_each(|it| it.is_purged |= it.topic == purge.queue);
            }
            _ => {}
        }
        Ok(())
    }

    fn is_adopting(&self, topic: &str) -> bool {
        !self.declared.contains(topic) || self.adopted.get(topic).is_some_and(|adopted| !adopted.is_complete)
    }

    fn stop_adopting(&mut self, topic: &str) {
        if let Some(adopted) = self.adopted.get_mut(topic) {
            adopted.is_complete = true;
        }
    }

    fn renew(&mut self, number: usize, terms: &SubscribeQueue, until_ms: Option<u64>) {
        let it = &mut self.subscriptions[number];
        let has_new_filters = it.terms.filters != terms.filters;
        (it.terms, it.until_ms) = (terms.clone(), until_ms);
        if let Some(adopted) = self.adopted.get(&terms.topic).filter(|_| has_new_filters && !terms.temporary) {
            let is_missing = |global_id: &GlobalId| {
                let has_arrived = self.copies.iter().any(|(queue, copy)| *queue == terms.queue && copy == global_id);
                let is_certain = it.owed.contains(global_id) && !it.optional.contains(global_id);
                it.wants(&self.published[global_id].message) && !has_arrived && !is_certain
            };
            let missing = Vec::from_iter(adopted.messages.iter().copied().filter(is_missing));
            it.offered_again.extend(missing);
        }
    }

    fn subscribe(
        &mut self,
        log_ms: u64,
        terms: &SubscribeQueue,
        until_ms: Option<u64>,
        has_gap: bool,
        reached: &mut Reached,
    ) {
        let (owed, optional, offered_again) = Default::default();
        let mut new = Subscription { terms: terms.clone(), until_ms, has_ended: false, owed, optional, offered_again };
        if let Some(adopted) = self.adopted.get_mut(&terms.topic).filter(|_| !terms.temporary) {
            let wanted = adopted.messages.iter().filter(|global_id| new.wants(&self.published[global_id].message));
            new.owed = wanted.copied().collect();
            let is_in_time = log_ms < *adopted.until_ms.get_or_insert(log_ms + TOPIC_ADOPTED_MS);
            let is_first_time = adopted.served.insert(terms.queue.clone());
            if !(is_in_time && is_first_time) {
                new.optional.extend(&new.owed);
            }
            if has_gap {
                new.optional.extend(&adopted.later);
            }
            reached.note("subscription to adopted messages", is_first_time && !new.owed.is_empty());
            reached.note("second subscription to adopted messages", !is_first_time && !new.owed.is_empty());
        }
        self.subscriptions.push(new);
    }

    pub(super) fn publish(&mut self, topic: Name, global_id: GlobalId, message: &BatchMessage) {
        if self.is_adopting(topic) {
            self.adopted.entry(topic.to_owned()).or_default().messages.push(global_id);
        } else if let Some(adopted) = self.adopted.get_mut(topic).filter(|it| self.keeps_later && it.until_ms.is_some())
        {
            adopted.messages.push(global_id);
            adopted.later.insert(global_id);
        }
        for it in &mut self.subscriptions {
            if !it.has_ended && it.terms.topic == topic && it.wants(message) {
                it.owed.push_back(global_id);
            }
        }
        self.published.insert(global_id, Published { topic, message: message.clone(), is_purged: false });
    }

    /// A queue has stored a copy of a published message. Returns the subscription that was owed it.
    pub(super) fn copied(
        &mut self,
        global_id: GlobalId,
        queue: Name,
        copy: &BatchMessage,
        reached: &mut Reached,
    ) -> Result<usize, String> {
        same("its topic", Header::find(&copy.headers, Header::TOPIC), Some(self.published[&global_id].topic))?;
        if !self.copies.insert((queue, global_id)) {
            return Err("the queue has got this message before".to_owned());
        }
        // Two subscriptions of a queue may be owed an adopted message. The earlier one has ended.
        let awaits = |it: &Subscription| it.owed.contains(&global_id) || it.offered_again.contains(&global_id);
        let number = self.subscriptions.iter().rposition(|it| it.terms.queue == queue && awaits(it));
        let number = number.ok_or("the queue has not subscribed to this message")?;
        if self.subscriptions[number].offered_again.remove(&global_id) {
            reached.note("adopted message for a changed filter", true);
            self.subscriptions[number].owed.retain(|owed| *owed != global_id);
            return Ok(number);
        }
        while let Some(earlier) = self.subscriptions[number].owed.pop_front().filter(|first| *first != global_id) {
            if !self.may_miss(&self.subscriptions[number], earlier) {
                return Err(format!("it overtakes {:?}", self.published[&earlier].message.body));
            }
        }
        Ok(number)
    }

    /// A topic keeps each message that a queue has yet to get.
    pub(super) fn check_kept(&self, group: GroupId, state: &State) -> Check {
        match self.owed().find(|(_, (home, id))| *home == group && !state.is_live(*id)) {
            Some((queue, global_id)) => {
                Err(format!("{:?} is lost for {queue}", self.published[&global_id].message.body))
            }
            None => Ok(()),
        }
    }
}

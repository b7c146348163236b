//! A naive queue, which says what each receive, retime and acknowledgement has to answer.

use std::collections::{BTreeMap, BTreeSet};

use trine_protocol::queue::{BatchMessage, IfQueue, NewTimeout, Receipt, Receive};
use trine_queue::ONLY_UNREPEATED;

#[derive(Debug, Default)]
pub(super) struct Message {
    pub(super) key: String,
    /// Of its newest delivery, or 0.
    pub(super) token: u64,
    deliveries: u32,
    is_given_back: bool,
    /// Whether a second answer has had its newest delivery.
    is_repeated: bool,
    /// Whether one of its deliveries that count was by a receive.
    pub(super) is_received: bool,
    /// The log time at which its flight ends.
    until_ms: Option<u64>,
    /// The entry with which it died.
    pub(super) died: Option<u64>,
    /// If it was requeued at the back: the id that it stands behind, and how far.
    position: Option<(u64, u64)>,
}

impl Message {
    pub(super) fn new(sent: &BatchMessage) -> Self {
        Self { key: sent.options.as_ref().map(|options| options.key.clone()).unwrap_or_default(), ..Self::default() }
    }

    fn is_ready(&self) -> bool {
        self.until_ms.is_none() && self.died.is_none()
    }
}

#[derive(Debug, Default)]
pub(super) struct Queue {
    /// None unless it is declared.
    pub(super) version: Option<u64>,
    pub(super) max_deliveries: u32,
    pub(super) moves_dead: bool,
    pub(super) messages: BTreeMap<u64, Message>,
    /// The first message with each deduplication id, and its elapsed time.
    pub(super) dedup: BTreeMap<String, (u64, u64)>,
    /// The messages of each named receive that can be repeated.
    pub(super) attempts: BTreeMap<String, Vec<u64>>,
    /// The messages that a stream has taken. They count in the states in which they have left.
    in_transit: BTreeMap<u64, Message>,
    /// The current entry and its log time.
    index: u64,
    now_ms: u64,
}

impl Queue {
    pub(super) fn meets(&self, condition: Option<IfQueue>) -> bool {
        condition.is_none_or(|condition| match condition {
            IfQueue::Declared => self.version.is_some(),
            IfQueue::Undeclared => self.version.is_none(),
            IfQueue::Version(version) => self.version == Some(version),
        })
    }

    /// The messages that are ready, in flight and dead.
    pub(super) fn counts(&self) -> [u64; 3] {
        let all = || self.messages.values().chain(self.in_transit.values());
        let count = |is: fn(&Message) -> bool| all().filter(|message| is(message)).count() as u64;
        [count(Message::is_ready), count(|message| message.until_ms.is_some()), count(|message| message.died.is_some())]
    }

    /// Begins an entry.
    pub(super) fn advance(&mut self, index: u64, now_ms: u64) {
        (self.index, self.now_ms) = (index, now_ms);
        let ends = self.messages.iter().filter_map(|(id, message)| Some((message.until_ms?, *id)));
        let due: BTreeSet<(u64, u64)> = ends.filter(|(until_ms, _)| *until_ms <= now_ms).collect();
        due.into_iter().for_each(|(_, id)| self.hide(id, 0));
    }

    /// Sets aside the messages that a stream has taken, and puts back those that it has returned.
    pub(super) fn follow_transit(&mut self, is_usable: impl Fn(u64) -> bool, is_stored: impl Fn(u64) -> bool) {
        let before = std::mem::take(&mut self.in_transit);
        self.messages.extend(before.into_iter().filter(|(id, _)| is_stored(*id)));
        let taken = Vec::from_iter(self.messages.keys().copied().filter(|id| !is_usable(*id)));
        for id in taken {
            let message = self.remove(id);
            self.in_transit.insert(id, message);
        }
    }

    fn first(&self, is: impl Fn(&Message) -> bool) -> Option<u64> {
        self.messages.iter().find(|(_, message)| is(message)).map(|(id, _)| *id)
    }

    pub(super) fn next(&self) -> Option<u64> {
        self.offered().first().map(|(_, id)| *id)
    }

    /// The positions and ids of the messages that may be delivered. A key offers its oldest ready message if nobody
    /// holds the key, or if that message has timed out before all its holders.
    fn offered(&self) -> BTreeSet<((u64, u64), u64)> {
        let is_held = |key: &str| {
            !key.is_empty() && self.first(|message| message.until_ms.is_some() && message.key == key).is_some()
        };
        let returns = |id: u64, message: &Message| {
            message.is_received && !message.is_given_back && self.behind(0, &message.key) == Some(id)
        };
        let mut keys = BTreeSet::new();
        let ready = self.messages.iter().filter(|(_, message)| message.is_ready());
        let oldest = ready.filter(|(_, message)| message.key.is_empty() || keys.insert(message.key.clone()));
        let free = oldest.filter(|(id, message)| !is_held(&message.key) || returns(**id, message));
        free.map(|(id, message)| (message.position.unwrap_or((*id, 0)), *id)).collect()
    }

    /// Puts a message that has timed out behind those that are ready, if a receive has released it or if it
    /// fails again and again without a maximum.
    fn requeue_at_back(&mut self, id: u64) {
        let is_exhausted = self.is_exhausted(id);
        let mut message = self.messages.remove(&id).expect("it has timed out");
        let is_released = message.is_received && message.key.is_empty() && !is_exhausted;
        let keeps_failing = self.max_deliveries == 0 && message.deliveries >= 3;
        if (is_released || keeps_failing) && self.first(Message::is_ready).is_some() {
            let own = message.position.unwrap_or((id, 0));
            let ready = self.messages.iter().filter(|(_, other)| other.is_ready());
            let positions =
                ready.map(|(id, other)| other.position.filter(|_| other.key == message.key).unwrap_or((*id, 0)));
            let (at, behind) = positions.chain(self.offered().last().map(|(last, _)| *last)).fold(own, Ord::max);
            message.position = Some((at, behind + 1));
        }
        self.messages.insert(id, message);
    }

    /// The next message of a key that is not dead.
    fn behind(&self, id: u64, key: &str) -> Option<u64> {
        self.messages
            .range(id + 1..)
            .find(|(_, message)| message.key == key && message.died.is_none())
            .map(|(id, _)| *id)
    }

    /// Every change of a message ends its attempt.
    fn change(&mut self, id: u64) -> &mut Message {
        self.attempts.retain(|_, ids| !ids.contains(&id));
        self.messages.get_mut(&id).expect("only a live message changes")
    }

    fn remove(&mut self, id: u64) -> Message {
        self.change(id);
        self.messages.remove(&id).expect("it has just changed")
    }

    fn is_exhausted(&self, id: u64) -> bool {
        (1..=self.messages[&id].deliveries).contains(&self.max_deliveries)
    }

    /// Keeps a message in flight for so long. With 0 it times out.
    fn hide(&mut self, id: u64, visibility_ms: u32) {
        let Message { deliveries, until_ms, .. } = self.messages[&id];
        let keeps_position = deliveries == 1 && until_ms.is_some_and(|until_ms| until_ms <= self.now_ms);
        self.change(id).until_ms = (visibility_ms > 0).then_some(self.now_ms + u64::from(visibility_ms));
        if visibility_ms == 0 && self.is_exhausted(id) && !self.moves_dead {
            self.change(id).died = Some(self.index);
        } else if visibility_ms == 0 && !keeps_position {
            self.requeue_at_back(id);
        }
    }

    /// The receipts and counts of the deliveries. New ones get this token.
    pub(super) fn receive(&mut self, receive: &Receive, token: u64) -> Vec<(Receipt, u32)> {
        let is_repeated = self.attempts.contains_key(&receive.attempt);
        let ids = self.attempts.remove(&receive.attempt).unwrap_or_else(|| self.take(receive, token));
        for id in &ids {
            self.change(*id).is_repeated = is_repeated;
            self.change(*id).is_received |= receive.visible;
            self.hide(*id, if receive.visible { 0 } else { receive.dequeue.visibility_ms });
        }
        if !receive.visible && !receive.attempt.is_empty() && !ids.is_empty() {
            self.attempts.insert(receive.attempt.clone(), ids.clone());
        }
        let delivery = |id| (Receipt { id, token: self.messages[&id].token }, self.messages[&id].deliveries);
        ids.into_iter().map(delivery).collect()
    }

    fn take(&mut self, receive: &Receive, token: u64) -> Vec<u64> {
        let mut ids: Vec<u64> = Vec::new();
        while ids.len() < receive.dequeue.count_max as usize {
            let pack = ids.last().map(|id| &self.messages[id].key).filter(|key| receive.runs && !key.is_empty());
            let in_pack = pack.and_then(|key| self.behind(*ids.last()?, key)).filter(|id| self.messages[id].is_ready());
            let Some(id) = in_pack.or_else(|| self.next()) else {
                break;
            };
            if self.moves_dead && self.is_exhausted(id) {
                self.change(id).died = Some(self.index);
                continue;
            }
            let message = self.change(id);
            (message.token, message.deliveries, message.is_given_back) = (token, message.deliveries + 1, false);
            self.hide(id, receive.dequeue.visibility_ms);
            ids.push(id);
        }
        ids
    }

    fn delivered(&self, receipt: Receipt) -> Option<&Message> {
        self.messages.get(&receipt.id).filter(|message| message.token == receipt.token && !message.is_given_back)
    }

    /// Returns whether the receipt is accepted.
    pub(super) fn ack(&mut self, receipt: Receipt, in_time: bool) -> bool {
        let is_accepted = self.delivered(receipt).is_some_and(|message| !in_time || message.until_ms.is_some());
        if is_accepted {
            self.remove(receipt.id);
        }
        is_accepted
    }

    /// Returns whether the receipt is accepted.
    pub(super) fn retime(&mut self, NewTimeout { receipt, visibility_ms }: NewTimeout) -> bool {
        let Some(message) = self.delivered(receipt) else { return false };
        let is_free = message.is_ready() && message.key.is_empty();
        let changes = message.until_ms.is_some() || (visibility_ms > 0 && is_free);
        if changes {
            self.hide(receipt.id, visibility_ms);
        }
        changes || visibility_ms == 0
    }

    /// Returns whether this one of the receipts is accepted.
    pub(super) fn give_back(&mut self, receipts: &[Receipt], receipt: Receipt) -> bool {
        let is_unseen = |message: &Message| receipts[0] != ONLY_UNREPEATED || !message.is_repeated;
        let is_accepted =
            self.delivered(receipt).is_some_and(|message| message.until_ms.is_some() && is_unseen(message));
        if is_accepted {
            let message = self.change(receipt.id);
            (message.until_ms, message.deliveries, message.is_given_back) = (None, message.deliveries - 1, true);
            message.is_received &= message.deliveries > 0;
        }
        is_accepted
    }
}

//! Which subscriptions have yet to get which messages.
//!
//! A published message is stored once. For each bucket of 64 ids, one record has a mask for each subscription that
//! waits for any of those messages. So a message costs about a bit for each of its queues.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use trine_primitives::ids::Index;

use crate::request::transfer::PublishNumber;
use crate::store::bitmap::{Bitmap, bit_of, bucket_of, ids_of};
use crate::store::side_table::{Row, SideTable};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Bucket {
    /// The token of the entry that has created this row.
    token: u64,
    /// By subscription. No mask is 0.
    masks: BTreeMap<u64, u64>,
}

impl Row for Bucket {
    const LETTER: u8 = b'B';
}

#[derive(Clone, Debug, Default)]
pub(super) struct Backlog {
    pub(super) buckets: SideTable<u64, Bucket>,
    /// The same by subscription, for those that wait for any message.
    by_subscription: BTreeMap<u64, Bitmap>,
    /// The number of masks in all buckets.
    masks: usize,
}

impl Backlog {
    pub(super) fn masks(&self) -> usize {
        self.masks
    }

    /// The messages that a subscription waits for; None if there are none.
    pub(super) fn of(&self, subscription: u64) -> Option<&Bitmap> {
        self.by_subscription.get(&subscription)
    }

    /// The subscriptions that wait for any message.
    pub(super) fn subscriptions(&self) -> impl Iterator<Item = u64> {
        self.by_subscription.keys().copied()
    }

    /// The subscriptions that wait for this message.
    pub(super) fn waiting_for(&self, id: Index) -> impl Iterator<Item = u64> {
        let masks = self.buckets.get(&bucket_of(id)).into_iter().flat_map(|bucket| &bucket.masks);
        masks.filter(move |(_, mask)| *mask & bit_of(id) != 0).map(|(subscription, _)| *subscription)
    }

    /// The number of subscriptions that wait for this message or its neighbours.
    pub(super) fn masks_near(&self, id: Index) -> usize {
        self.buckets.get(&bucket_of(id)).map_or(0, |bucket| bucket.masks.len())
    }

    pub(super) fn number_of(&self, id: Index) -> PublishNumber {
        PublishNumber { token: self.buckets.get(&bucket_of(id)).map_or(0, |bucket| bucket.token), id }
    }

    /// Lets these subscriptions wait for a message that the entry with this token has published.
    pub(super) fn add(&mut self, token: u64, id: Index, subscriptions: &[u64]) {
        if !self.buckets.contains(&bucket_of(id)) {
            self.buckets.insert(bucket_of(id), Bucket { token, masks: BTreeMap::new() });
        }
        self.buckets.update(&bucket_of(id), |bucket| {
            for subscription in subscriptions {
                let mask = bucket.masks.entry(*subscription).or_default();
                self.masks += usize::from(*mask == 0);
                *mask |= bit_of(id);
                self.by_subscription.entry(*subscription).or_default().insert(id);
            }
        });
    }

    /// Ends the wait of a subscription for these messages, which are in rising order. Returns those that no other one
    /// waits for.
    pub(super) fn release(&mut self, subscription: u64, ids: &[Index]) -> Vec<Index> {
        let mut unwanted = Vec::new();
        for neighbours in ids.chunk_by(|one, next| bucket_of(*one) == bucket_of(*next)) {
            let number = bucket_of(neighbours[0]);
            let bits = neighbours.iter().fold(0, |bits, id| bits | bit_of(*id));
            self.clear(subscription, number, bits);
            let masks = self.buckets.get(&number).into_iter().flat_map(|bucket| bucket.masks.values());
            unwanted.extend(ids_of(number, masks.fold(bits, |bits, mask| bits & !mask)));
        }
        unwanted
    }

    /// Ends all waits for a message that leaves its topic. Returns the subscriptions that have waited only for it.
    pub(super) fn remove(&mut self, id: Index) -> Vec<u64> {
        let mut subscriptions = Vec::from_iter(self.waiting_for(id));
        for subscription in &subscriptions {
            self.clear(*subscription, bucket_of(id), bit_of(id));
        }
        subscriptions.retain(|subscription| self.of(*subscription).is_none());
        subscriptions
    }

    /// The subscription must wait for all these messages of the bucket.
    fn clear(&mut self, subscription: u64, number: u64, bits: u64) {
        let is_empty = self.buckets.update(&number, |bucket| {
            let mask = bucket.masks.get_mut(&subscription).expect("the subscription waits");
            *mask &= !bits;
            if *mask == 0 {
                bucket.masks.remove(&subscription);
                self.masks -= 1;
            }
            bucket.masks.is_empty()
        });
        if is_empty == Some(true) {
            self.buckets.remove(&number);
        }
        let waiting = self.by_subscription.get_mut(&subscription).expect("the subscription waits");
        for id in ids_of(number, bits) {
            waiting.remove(id);
        }
        if waiting.len() == 0 {
            self.by_subscription.remove(&subscription);
        }
    }

    pub(super) fn rebuild(&mut self) {
        (self.by_subscription, self.masks) = self.recount();
    }

    fn recount(&self) -> (BTreeMap<u64, Bitmap>, usize) {
        let mut by_subscription = BTreeMap::<u64, Bitmap>::new();
        let mut masks = 0;
        for (number, bucket) in self.buckets.iter() {
            masks += bucket.masks.len();
            for (subscription, mask) in &bucket.masks {
                let waiting = by_subscription.entry(*subscription).or_default();
                for id in ids_of(*number, *mask) {
                    waiting.insert(id);
                }
            }
        }
        (by_subscription, masks)
    }

    /// Checks the indexes, and returns all messages that any subscription waits for.
    pub(super) fn check_invariants(&self) -> BTreeSet<Index> {
        assert_eq!((self.by_subscription.clone(), self.masks), self.recount(), "the backlog of topics");
        self.by_subscription.values().flat_map(Bitmap::iter).collect()
    }
}

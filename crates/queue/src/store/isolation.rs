//! The messages of one queue whose deliveries have timed out: which consumers hold any, and which are set aside.
//! `scheduling::suspects` explains the rule. All of this is derived from the deliveries.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use trine_base::ids::Index;
use trine_protocol::queue::Suspicion;

use super::Store;
use super::positions::Position;

/// The order of the messages that are set aside: higher priorities first, and then as in a lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Place(Reverse<u8>, Position);

impl Place {
    pub(crate) fn of(store: &Store, id: Index) -> Self {
        Self(Reverse(store.priority_of(id)), store.position_of(id))
    }

    pub(crate) fn id(self) -> Index {
        self.1.id
    }
}

/// What one consumer has in flight.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Held {
    timed_out: u32,
    suspects: u32,
}

impl Held {
    fn count_of(&mut self, suspicion: Suspicion) -> &mut u32 {
        if suspicion == Suspicion::Suspect { &mut self.suspects } else { &mut self.timed_out }
    }
}

/// Empty for nearly all queues.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Isolation {
    /// By the consumer's name. It has an entry only while it holds such a message.
    holders: BTreeMap<String, Held>,
    /// The messages that are set aside, by their suspicion.
    timed_out: BTreeSet<Place>,
    suspects: BTreeSet<Place>,
}

impl Isolation {
    pub(crate) fn add_holder(&mut self, consumer: &str, suspicion: Suspicion) {
        *self.holders.entry(consumer.to_owned()).or_default().count_of(suspicion) += 1;
    }

    pub(crate) fn remove_holder(&mut self, consumer: &str, suspicion: Suspicion) {
        let held = self.holders.get_mut(consumer).expect("the holder of a timed-out message is counted");
        *held.count_of(suspicion) -= 1;
        if *held == Held::default() {
            self.holders.remove(consumer);
        }
    }

    pub(crate) fn has_holders(&self) -> bool {
        !self.holders.is_empty()
    }

    /// The highest suspicion among the messages that a consumer holds.
    fn held_by(&self, consumer: &str) -> Suspicion {
        match self.holders.get(consumer) {
            None => Suspicion::None,
            Some(held) if held.suspects > 0 => Suspicion::Suspect,
            Some(_) => Suspicion::TimedOut,
        }
    }

    /// Whether a consumer may get a message now.
    pub(crate) fn allows(&self, consumer: &str, suspicion: Suspicion, place: Place) -> bool {
        let held = self.held_by(consumer);
        if held == Suspicion::None || suspicion == Suspicion::None {
            return true;
        }
        // Otherwise a steady flow of timed-out messages could keep a suspect from ever finding a free consumer.
        let overtakes_suspect = self.suspects.first().is_some_and(|suspect| *suspect < place);
        !held.conflicts_with(suspicion) && !overtakes_suspect
    }

    pub(crate) fn set_aside(&mut self, suspicion: Suspicion, place: Place) {
        let set = if suspicion == Suspicion::Suspect { &mut self.suspects } else { &mut self.timed_out };
        set.insert(place);
    }

    /// Returns whether the message was set aside.
    pub(crate) fn remove(&mut self, place: Place) -> bool {
        self.suspects.remove(&place) || self.timed_out.remove(&place)
    }

    pub(crate) fn count_aside(&self) -> u64 {
        (self.timed_out.len() + self.suspects.len()) as u64
    }

    /// The first message that is set aside, and that this consumer may get.
    pub(crate) fn first_for(&self, consumer: &str) -> Option<Place> {
        let firsts = [(Suspicion::TimedOut, self.timed_out.first()), (Suspicion::Suspect, self.suspects.first())];
        let allowed = firsts
            .into_iter()
            .filter_map(|(suspicion, first)| first.copied().filter(|place| self.allows(consumer, suspicion, *place)));
        allowed.min()
    }
}

//! The ghost queue: fingerprints of keys that were evicted recently.

use std::collections::BTreeMap;

use xxhash_rust::xxh3::xxh3_64;

/// Fingerprints by age, without their keys.
#[derive(Clone, Debug, Default)]
pub(super) struct Ghosts {
    /// The fingerprints by their sequence number, oldest first.
    by_age: BTreeMap<u64, u64>,
    /// The sequence number of each fingerprint.
    ages: BTreeMap<u64, u64>,
    next: u64,
}

impl Ghosts {
    /// Remembers a key, and forgets the oldest ones beyond `most`.
    pub(super) fn note(&mut self, key: &str, most: usize) {
        let fingerprint = xxh3_64(key.as_bytes());
        if let Some(before) = self.ages.insert(fingerprint, self.next) {
            self.by_age.remove(&before);
        }
        self.by_age.insert(self.next, fingerprint);
        self.next += 1;
        while self.by_age.len() > most
            && let Some((_, oldest)) = self.by_age.pop_first()
        {
            self.ages.remove(&oldest);
        }
    }

    /// Forgets a key. Returns whether it was remembered.
    pub(super) fn take(&mut self, key: &str) -> bool {
        let fingerprint = xxh3_64(key.as_bytes());
        let Some(age) = self.ages.remove(&fingerprint) else { return false };
        self.by_age.remove(&age).is_some()
    }

    pub(super) fn len(&self) -> usize {
        assert_eq!(self.by_age.len(), self.ages.len(), "every fingerprint has one age");
        self.ages.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_are_forgotten_and_what_is_noted_again_is_young() {
        let mut ghosts = Ghosts::default();
        for key in ["a", "b", "c", "a", "d"] {
            ghosts.note(key, 3);
        }
        let there: Vec<bool> = ["a", "b", "c", "d"].map(|key| ghosts.take(key)).into();
        assert_eq!(there, [true, false, true, true]);
        assert!(!ghosts.take("a"), "it is taken once");
        assert_eq!(ghosts.len(), 0);
    }

    #[test]
    fn more_than_one_goes_where_the_bound_has_shrunk() {
        let mut ghosts = Ghosts::default();
        for number in 0..10 {
            ghosts.note(&number.to_string(), 10);
        }
        ghosts.note("last", 2);
        assert_eq!(ghosts.len(), 2);
        assert!(ghosts.take("9") && ghosts.take("last"));
    }
}

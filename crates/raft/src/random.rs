//! A small random generator for election timeouts. The seed is an input, so that runs can be
//! repeated.

use trine_primitives::random::split_mix;

/// SplitMix64: a counter and a mixing function. Good enough to keep timeouts apart, but not for
/// anything else.
#[derive(Clone, Debug)]
pub(super) struct Random(u64);

impl Random {
    pub(super) fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// A random number in `least..=most`.
    pub(super) fn between(&mut self, least: u64, most: u64) -> u64 {
        assert!(least <= most, "{least}..={most}");
        least + split_mix(&mut self.0) % (most - least).saturating_add(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_seed_determines_the_sequence() {
        let draw = |seed| {
            let mut random = Random::new(seed);
            (0..8).map(|_| random.between(0, 1 << 40)).collect::<Vec<_>>()
        };
        assert_eq!(draw(7), draw(7));
        assert_ne!(draw(7), draw(8));
    }

    #[test]
    fn numbers_cover_exactly_the_range() {
        let mut random = Random::new(1);
        let mut seen = [0; 5];
        for _ in 0..1_000 {
            seen[(random.between(10, 14) - 10) as usize] += 1;
        }
        assert!(seen.iter().all(|count| *count > 100), "{seen:?}");
    }
}

//! Evicts cache lines while memory runs low.
//!
//! The lines of all groups together may take no more than is free beside the reserve. So they are evicted before a
//! request is refused for lack of memory. Their limit is halved and doubled, one step at a time, because memory becomes
//! free a moment after an eviction.

use super::Measured;

const LOG_TARGET: &str = "trine::server::free_space::relief";

/// Most steps down: a 64th of the limit is left.
const HALVINGS_MAX: u32 = 6;
/// Measurements from one step to the next.
const MEASUREMENTS_PER_STEP: u32 = 5;

/// The limit of the lines of each group.
#[derive(Debug)]
pub(super) struct Relief {
    /// Bytes while there is enough memory.
    group_bytes_max: u64,
    groups: u64,
    halvings: u32,
    /// Measurements until the next step.
    pause: u32,
}

impl Relief {
    pub(super) fn new(group_bytes_max: u64, groups: u32) -> Self {
        Self { group_bytes_max, groups: u64::from(groups), halvings: 0, pause: 0 }
    }

    /// Bytes that the lines of all groups may take after `halvings`.
    fn node_bytes(&self, halvings: u32) -> u64 {
        (self.group_bytes_max >> halvings) * self.groups
    }

    /// Records a measurement. Returns the bytes that the lines of each group may take now; None if the limit is not
    /// reduced.
    pub(super) fn note(&mut self, memory: &[Measured]) -> Option<u64> {
        let before = self.halvings;
        self.pause = self.pause.saturating_sub(1);
        let beside_reserve = memory.iter().map(|memory| memory.free.saturating_sub(memory.reserve)).min();
        if let Some(free) = beside_reserve.filter(|_| self.pause == 0) {
            if free < self.node_bytes(self.halvings) && self.halvings < HALVINGS_MAX {
                self.halvings += 1;
            } else if self.halvings > 0 && free >= 2 * self.node_bytes(self.halvings - 1) {
                self.halvings -= 1;
            }
        }
        if self.halvings != before {
            self.pause = MEASUREMENTS_PER_STEP;
        }
        if before == 0 && self.halvings > 0 {
            tracing::info!(target: LOG_TARGET, "memory runs low: the cache keeps fewer lines");
        }
        (before > 0 || self.halvings > 0).then(|| self.group_bytes_max >> self.halvings)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RESERVE: u64 = 100;

    /// The limit of the lines after a step with `free` bytes of memory. Each call is one step.
    fn step(relief: &mut Relief, free: u64) -> Option<u64> {
        let memory = [Measured { what: String::new(), size: 1_000, free, reserve: RESERVE }];
        let taken = relief.note(&memory);
        for _ in 1..MEASUREMENTS_PER_STEP {
            relief.note(&memory);
        }
        taken
    }

    #[test]
    fn lines_are_evicted_before_the_reserve_is_touched_and_come_back() {
        // All together, the lines of three groups may take 192.
        let mut relief = Relief::new(64, 3);
        assert_eq!(step(&mut relief, RESERVE + 192), None);
        assert_eq!(step(&mut relief, RESERVE + 191), Some(32));
        assert_eq!(step(&mut relief, RESERVE + 191), Some(32), "that is enough");
        assert_eq!(step(&mut relief, RESERVE + 95), Some(16));
        assert_eq!(step(&mut relief, RESERVE + 191), Some(16), "with more it would soon have to go again");
        assert_eq!(step(&mut relief, RESERVE + 192), Some(32));
        assert_eq!(step(&mut relief, RESERVE + 384), Some(64));
        assert_eq!(step(&mut relief, RESERVE + 384), None);
        for _ in 0..2 * HALVINGS_MAX {
            step(&mut relief, 0);
        }
        assert_eq!(step(&mut relief, 0), Some(1));
        assert_eq!(Relief::new(64, 3).note(&[]), None, "nothing is known");
    }
}

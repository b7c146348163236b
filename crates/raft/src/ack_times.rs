//! How long a replica takes to acknowledge an entry, as its leader sees it.
//!
//! For the leader itself that is the time of a sync. For a follower it includes the round trip, so a distant replica
//! counts as slow too, as does one that replays its log.
//! The leader times at most one entry per heartbeat, which keeps the cost off the hot path.

use trine_primitives::ids::Index;

/// The median of this many samples ignores two slow syncs in a row, which healthy disks have too.
const SAMPLES: usize = 5;

/// The recent acknowledgement times of one replica.
#[derive(Clone, Debug, Default)]
pub(super) struct AckTimes {
    /// The entry that is being timed, and when it was appended.
    timed: Option<(Index, u64)>,
    samples_us: [u64; SAMPLES],
    count: usize,
}

impl AckTimes {
    /// Times this entry, unless an earlier one is still unacknowledged.
    pub(super) fn on_appended(&mut self, index: Index, now_us: u64) {
        self.timed.get_or_insert((index, now_us));
    }

    /// Records that the replica has all entries up to `index` on its disk.
    pub(super) fn on_acknowledged(&mut self, index: Index, now_us: u64) {
        if let Some((_, appended_us)) = self.timed.take_if(|(timed, _)| *timed <= index) {
            self.samples_us[self.count % SAMPLES] = now_us - appended_us;
            self.count += 1;
        }
    }

    /// The median of the recent times, or the age of the unacknowledged entry if that is more. None while there are too
    /// few samples to tell.
    pub(super) fn estimate_us(&self, now_us: u64) -> Option<u64> {
        let mut samples_us = self.samples_us;
        let samples_us = &mut samples_us[..self.count.min(SAMPLES)];
        if samples_us.len() <= SAMPLES / 2 {
            return None;
        }
        samples_us.sort_unstable();
        let median_us = samples_us[(samples_us.len() - 1) / 2];
        let waiting_us = self.timed.map_or(0, |(_, appended_us)| now_us - appended_us);
        Some(median_us.max(waiting_us))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(samples_us: &[u64]) -> AckTimes {
        let mut times = AckTimes::default();
        for (index, sample_us) in (1..).zip(samples_us) {
            times.on_appended(index, 0);
            times.on_acknowledged(index, *sample_us);
        }
        times
    }

    #[test]
    fn the_estimate_follows_a_lasting_change_but_no_outlier() {
        assert_eq!(after(&[900, 900]).estimate_us(0), None);
        assert_eq!(after(&[5, 5, 5, 5, 900, 900]).estimate_us(0), Some(5));
        assert_eq!(after(&[5, 5, 5, 5, 900, 900, 900]).estimate_us(0), Some(900));
    }

    #[test]
    fn a_replica_that_stops_acknowledging_does_not_stay_fast() {
        let mut times = after(&[5, 5, 5]);
        times.on_appended(10, 100);
        times.on_appended(11, 500);
        times.on_acknowledged(9, 600);
        assert_eq!(times.estimate_us(700), Some(600));
    }
}

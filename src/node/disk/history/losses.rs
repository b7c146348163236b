//! Counts and logs what the history drops before its time.

use trine_runtime::clock;
use trine_storage::history::{Cause, Loss};
use trine_telemetry::metrics;

use super::LOG_TARGET;

/// Time between two lines for one cause. A history at its limit drops something all day.
const LOG_EVERY_US: u64 = 600_000_000;

#[derive(Debug, Default)]
pub(super) struct Losses {
    /// By cause.
    quiet_until_us: [u64; 4],
}

impl Losses {
    pub(super) fn report(&mut self, Loss { cause, bytes, what }: Loss) {
        let node = metrics::node();
        let counter = match cause {
            Cause::Limit => &node.history_dropped_limit,
            Cause::Disk => &node.history_dropped_disk,
            Cause::Overload => &node.history_dropped_overload,
            Cause::Damage => &node.history_dropped_damage,
        };
        counter.increment(bytes);
        let quiet_until_us = &mut self.quiet_until_us[cause as usize];
        if clock::mono_us() >= *quiet_until_us {
            *quiet_until_us = clock::mono_us() + LOG_EVERY_US;
            tracing::warn!(target: LOG_TARGET, "this node has lost a part of the history of jobs, and no job: {what}");
        }
    }
}

//! The faults, and how they differ for the measurement.

use std::time::Duration;

use clap::ValueEnum;

use super::probe::INTERVAL;

/// What happens to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Fault {
    /// It gets SIGTERM and stays down.
    Sigterm,
    /// All nodes restart in turn, this one first, and each has a backlog to catch up with.
    RollingRestart,
    /// It gets SIGKILL and stays down.
    Kill,
    /// It gets SIGSTOP.
    Frozen,
    /// Its links to the other nodes fall silent, while clients still reach it.
    CutOff,
    /// Its syncs never return.
    HungDisk,
    /// Its syncs take 200 ms longer.
    SlowDisk,
}

impl Fault {
    /// The time that it adds to each sync.
    pub(super) fn sync_delay(self) -> Option<Duration> {
        match self {
            Self::HungDisk => Some(Duration::from_secs(600)),
            Self::SlowDisk => Some(Duration::from_millis(200)),
            Self::Sigterm | Self::RollingRestart | Self::Kill | Self::Frozen | Self::CutOff => None,
        }
    }

    /// How long after the fault a write may begin and still count as in flight. None if no write may end as unknown.
    pub(super) fn in_flight_within(self) -> Option<Duration> {
        match self {
            Self::Sigterm | Self::RollingRestart | Self::SlowDisk => None,
            // The client sees its connection close.
            Self::Kill => Some(INTERVAL),
            // Nobody can know of a silent fault at once, so the client's next write still goes to the node.
            Self::Frozen | Self::CutOff | Self::HungDisk => Some(Duration::from_secs(1)),
        }
    }
}

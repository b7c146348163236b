//! Sizes the messages of a snapshot, so that a heartbeat never waits long behind one.
//!
//! Only one such message is on its way at a time. The fastest one so far shows what the distance costs. Whatever a
//! message takes beyond that is time in which it has occupied the link.
//!
//! The follower confirms a message only when it is on its disk, which other groups may keep busy for seconds. But it
//! answers heartbeats at once. So a message has also arrived when a heartbeat that was sent behind it is answered.

/// The size of the first message, and the smallest one. It takes 0.1 s at 160 kB/s.
const BYTES_MIN: usize = 16 * 1024;
/// A message is not repeated sooner. Rounds are no measure of time, because reads start thousands in a second.
const HEARTBEATS_UNTIL_REPEATED: u64 = 3;

/// The size of the next message to one follower.
#[derive(Clone, Debug)]
pub(super) struct Pace {
    bytes: usize,
    fastest_us: u64,
    /// The time after which the unconfirmed message was known to have arrived.
    arrived_after_us: Option<u64>,
    /// When the unconfirmed message was last sent.
    sent_us: Option<u64>,
}

impl Pace {
    pub(super) fn new() -> Self {
        Self { bytes: BYTES_MIN, fastest_us: u64::MAX, arrived_after_us: None, sent_us: None }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn on_sent(&mut self, now_us: u64) {
        self.sent_us = Some(now_us);
    }

    pub(super) fn may_repeat(&self, now_us: u64, heartbeat_us: u64) -> bool {
        self.sent_us.is_none_or(|sent_us| now_us.saturating_sub(sent_us) >= HEARTBEATS_UNTIL_REPEATED * heartbeat_us)
    }

    /// Notes that the unconfirmed message has arrived within this time.
    pub(super) fn on_arrived(&mut self, took_us: u64) {
        self.arrived_after_us.get_or_insert(took_us);
    }

    /// Adapts the size to the time that a message of `bytes` has taken.
    pub(super) fn on_confirmed(&mut self, bytes: usize, took_us: u64, heartbeat_us: u64) {
        self.sent_us = None;
        let took_us = self.arrived_after_us.take().unwrap_or(took_us);
        self.fastest_us = self.fastest_us.min(took_us);
        let occupied_us = took_us - self.fastest_us;
        if occupied_us < heartbeat_us / 2 {
            self.bytes = self.bytes.max(2 * bytes);
        } else if occupied_us > heartbeat_us {
            let fitting = self.bytes as u64 * heartbeat_us / occupied_us;
            self.bytes = BYTES_MIN.max(fitting as usize);
        }
    }
}

/// The model checker does not tell states apart by times.
impl std::hash::Hash for Pace {
    fn hash<H: std::hash::Hasher>(&self, _: &mut H) {}
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1024 * 1024;

    /// The size of the last of ten messages over a link with a round trip of 200 ms.
    fn settle(pace: &mut Pace, bytes_per_second: u64) -> usize {
        for _ in 0..10 {
            let bytes = pace.bytes().min(MIB);
            pace.on_confirmed(bytes, 200_000 + bytes as u64 * 1_000_000 / bytes_per_second, 100_000);
        }
        pace.bytes().min(MIB)
    }

    #[test]
    fn the_size_follows_the_speed_of_the_link_and_not_its_length() {
        let mut pace = Pace::new();
        assert_eq!(settle(&mut pace, 600_000), 64 * 1024);
        assert_eq!(settle(&mut pace, 100_000_000), MIB);
        assert!((30_000..=64 * 1024).contains(&settle(&mut pace, 600_000)), "{pace:?}");
        assert_eq!(settle(&mut pace, 20_000), BYTES_MIN);
    }
}

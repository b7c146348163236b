//! How much of the memory stays free.

use trine_platform::{Memory, MemoryLimits};

use super::Measured;

const MIB: u64 = 1024 * 1024;
/// The part of the memory that stays free by default.
const RESERVE_DIVISOR: u64 = 10;

/// Measures the free memory.
#[derive(Debug)]
pub(super) struct MemoryReader {
    limits: MemoryLimits,
    /// What must stay free; None for a tenth of the size.
    reserve_mb: Option<u32>,
}

impl MemoryReader {
    pub(super) fn new(reserve_mb: Option<u32>) -> Self {
        Self { limits: MemoryLimits::find(), reserve_mb }
    }

    /// The memory of the machine, and that of each container with a limit. Blocks.
    pub(super) fn measure(&self) -> Vec<Measured> {
        self.limits.measure().into_iter().map(|memory| with_reserve(memory, self.reserve_mb)).collect()
    }
}

fn with_reserve(Memory { what, size, free }: Memory, reserve_mb: Option<u32>) -> Measured {
    let reserve = reserve_mb.map_or(size / RESERVE_DIVISOR, |reserve_mb| u64::from(reserve_mb) * MIB);
    Measured { what: what.to_owned(), size, free, reserve }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tenth_or_as_much_as_was_asked_for_stays_free() {
        let memory = Memory { what: "", size: 1_024_000, free: 409_600 };
        assert_eq!([None, Some(7)].map(|reserve_mb| with_reserve(memory, reserve_mb).reserve), [102_400, 7 * MIB]);
    }
}

//! How much of the memory stays free, and how much the caches take.

use trine_platform::{Memory, MemoryLimits};

use crate::config::{MEMORY_MB_DEFAULT, MEMORY_MB_MIN};

use super::Measured;

const MIB: u64 = 1024 * 1024;
/// The part of the memory that stays free by default.
const RESERVE_DIVISOR: u64 = 10;
/// The part of the memory that the caches and buffers of all nodes take by default. The rest is for state that cannot
/// be limited.
const CACHES_DIVISOR: u64 = 4;

/// The default of `--memory-mb` for each of `nodes` that share this machine or container. Blocks.
pub(crate) fn default_memory_mb(nodes: u32) -> u32 {
    share_mb(&MemoryReader::new(None).measure(), nodes)
}

fn share_mb(memory: &[Measured], nodes: u32) -> u32 {
    let least = memory.iter().map(|memory| memory.size).min();
    least.map_or(MEMORY_MB_DEFAULT, |bytes| {
        let share = bytes / CACHES_DIVISOR / u64::from(nodes.max(1)) / MIB;
        u32::try_from(share).unwrap_or(u32::MAX).clamp(MEMORY_MB_MIN, MEMORY_MB_DEFAULT)
    })
}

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

    #[test]
    fn caches_take_a_quarter_of_the_least_that_there_is_and_nodes_share_it() {
        let of = |size_mb| Measured { what: String::new(), size: size_mb * MIB, free: 0, reserve: 0 };
        let cases = [
            (vec![of(64_000)], 1, 1024),
            (vec![of(64_000), of(1_024)], 1, 256),
            (vec![of(6_000)], 3, 500),
            (vec![of(100)], 1, MEMORY_MB_MIN),
            (vec![], 3, MEMORY_MB_DEFAULT),
        ];
        for (memory, nodes, expected) in cases {
            assert_eq!(share_mb(&memory, nodes), expected, "{nodes} nodes, {memory:?}");
        }
    }
}

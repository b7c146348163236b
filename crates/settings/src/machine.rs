//! The defaults that depend on the size of the machine.

use trine_platform::{Memory, MemoryLimits};

use super::{MEMORY_MB_DEFAULT, MEMORY_MB_MIN};

const MIB: u64 = 1024 * 1024;
/// The part of the memory that the caches and buffers of all nodes take by default. The rest is for state that cannot
/// be limited.
const CACHES_DIVISOR: u64 = 4;

/// The default of `--threads` for each of `nodes` that share this machine. One core of each node is left to its log:
/// threads without a core of their own spend their time waking each other.
pub fn default_threads(nodes: usize) -> usize {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    (cores / nodes).saturating_sub(1).max(1)
}

/// The default of `--memory-mb` for each of `nodes` that share this machine or container. Blocks.
pub fn default_memory_mb(nodes: u32) -> u32 {
    share_mb(&MemoryLimits::find().measure(), nodes)
}

fn share_mb(memory: &[Memory], nodes: u32) -> u32 {
    let least = memory.iter().map(|memory| memory.size).min();
    least.map_or(MEMORY_MB_DEFAULT, |bytes| {
        let share = bytes / CACHES_DIVISOR / u64::from(nodes.max(1)) / MIB;
        u32::try_from(share).unwrap_or(u32::MAX).clamp(MEMORY_MB_MIN, MEMORY_MB_DEFAULT)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn caches_take_a_quarter_of_the_least_that_there_is_and_nodes_share_it() {
        let of = |size_mb| Memory { what: "", size: size_mb * MIB, free: 0 };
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

//! The space for the cache's evictable values, which are evicted before a request is refused.
//!
//! The room is in proportion to what is *free* beyond one and a half reserves. So it is gone before the node is short,
//! and it does not shrink further while an allocator or a file keeps the bytes of evicted values for a while.
//!
//! | | the room | so the values take, of what all else leaves |
//! | --- | --- | --- |
//! | memory | twice what is free | two thirds |
//! | disk | what is free | a third to a half: files take up to twice their values |

use trine_cache::Room;
use trine_replica::placement::{Capacity, Space};

use super::Measured;

/// A group keeps two batches of the largest size, so that a cache on a crowded machine still hits.
const GROUP_BYTES_MIN: u64 = 4 * 1024 * 1024;
/// The room keeps so many leading bits, so that the noise of an idle machine wakes no replica.
const EXACT_BITS: u32 = 6;

fn spare(measured: &Measured) -> u64 {
    measured.free.saturating_sub(measured.reserve.saturating_add(measured.reserve / 2))
}

fn round_down(bytes: u64) -> u64 {
    bytes & u64::MAX << bytes.max(1).ilog2().saturating_sub(EXACT_BITS)
}

/// The node's room above its reserves, for the planner. Of several limits on memory, the tightest counts.
pub(super) fn capacity(memory: &[Measured], disk: Option<&Measured>) -> Capacity {
    let above_reserve =
        |it: &Measured| (round_down(it.free.saturating_sub(it.reserve)), it.size.saturating_sub(it.reserve));
    let (spare_memory, all_memory) = memory.iter().map(above_reserve).min().unwrap_or((u64::MAX, 0));
    let (spare_disk, all_disk) = disk.map_or((u64::MAX, 0), above_reserve);
    Capacity {
        spare: Space { memory_bytes: spare_memory, disk_bytes: spare_disk },
        size: Space { memory_bytes: all_memory, disk_bytes: all_disk },
    }
}

/// The room of each group.
pub(super) fn of(memory: &[Measured], disk: Option<&Measured>, groups: u32) -> Room {
    let share = |bytes: Option<u64>| {
        let bytes = (bytes.unwrap_or(u64::MAX) / u64::from(groups.max(1))).max(GROUP_BYTES_MIN);
        round_down(bytes)
    };
    let in_memory = memory.iter().map(spare).min().map(|bytes| bytes.saturating_mul(2));
    Room { memory_bytes: share(in_memory), disk_bytes: share(disk.map(spare)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_room_follows_what_is_free_and_is_gone_before_the_reserve() {
        let free = |mib: u64| Measured { what: String::new(), size: 0, free: mib << 20, reserve: 40 << 20 };
        let mib = |room: Room| (room.memory_bytes >> 20, room.disk_bytes >> 20);
        assert_eq!(mib(of(&[free(9_000), free(156)], Some(&free(360)), 3)), (64, 100));
        assert_eq!(mib(of(&[free(60)], Some(&free(0)), 3)), (4, 4));
        assert!(of(&[], None, 3).disk_bytes > 1 << 60, "nothing is known");
    }
}

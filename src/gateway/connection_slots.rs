//! Connection slots: a limit for the node, and a lower one per address, so that one client cannot lock out the others.
//!
//! If all slots are taken, a new connection evicts one that has nothing to lose: one that has not authenticated, or
//! that is idle between two requests. The victim is the oldest such connection of the address with the most slots.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use tokio_util::sync::CancellationToken;

use crate::mutex::Mutex;

/// The part of an IPv6 address that names a network. One host may use every address in it.
const NETWORK: u128 = u128::MAX << 64;

/// The connection slots of a node.
#[derive(Clone, Debug)]
pub(crate) struct Slots(Arc<Pool>);

#[derive(Debug)]
struct Pool {
    max: usize,
    of_address_max: usize,
    taken: Mutex<Taken>,
}

#[derive(Debug, Default)]
struct Taken {
    all: usize,
    by_address: BTreeMap<IpAddr, OfAddress>,
    next: u64,
}

#[derive(Debug, Default)]
struct OfAddress {
    count: usize,
    /// The slots that can be evicted, oldest first.
    evictable: BTreeMap<u64, CancellationToken>,
}

/// The slot of one connection, held until dropped. A new slot can be evicted.
#[derive(Debug)]
pub(crate) struct Slot {
    slots: Slots,
    address: IpAddr,
    number: u64,
    evicted: CancellationToken,
}

/// Protects a slot from eviction until dropped.
#[derive(Debug)]
pub(crate) struct Busy<'a>(&'a Slot);

/// Why no slot is available.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Full {
    /// All slots are taken.
    Node,
    /// The address has reached its limit.
    Address,
}

impl Slots {
    pub(crate) fn new(max: usize, of_address_max: usize) -> Self {
        Self(Arc::new(Pool { max, of_address_max, taken: Mutex::default() }))
    }

    /// New slots with the same limit per address, and `max` in all. No slot may be taken yet.
    pub(crate) fn with_max(&self, max: usize) -> Self {
        Self::new(max, self.0.of_address_max)
    }

    /// Takes a slot for a connection from this address.
    ///
    /// # Errors
    /// [`Full`] if no slot is available.
    pub(crate) fn take(&self, address: IpAddr) -> Result<Slot, Full> {
        let address = network(address);
        let mut taken = self.0.taken.lock();
        let own = taken.by_address.get(&address).map_or(0, |of_address| of_address.count);
        if own >= self.0.of_address_max {
            return Err(Full::Address);
        }
        if taken.all >= self.0.max && !taken.evict_one(own) {
            return Err(Full::Node);
        }
        taken.next += 1;
        taken.all += 1;
        let (number, evicted) = (taken.next, CancellationToken::new());
        let of_address = taken.by_address.entry(address).or_default();
        of_address.count += 1;
        of_address.evictable.insert(number, evicted.clone());
        Ok(Slot { slots: self.clone(), address, number, evicted })
    }
}

impl Taken {
    /// Evicts a connection whose address then still has as many slots as the new connection's address, which has `own`.
    fn evict_one(&mut self, own: usize) -> bool {
        let candidates = self.by_address.iter_mut().filter(|(_, holder)| !holder.evictable.is_empty());
        let with_most = candidates.max_by_key(|(_, holder)| holder.count);
        let Some((address, holder)) = with_most.filter(|(_, holder)| holder.count > own + 1) else { return false };
        let address = *address;
        if let Some((_, evicted)) = holder.evictable.pop_first() {
            evicted.cancel();
        }
        self.release(address);
        true
    }

    fn release(&mut self, address: IpAddr) {
        self.all -= 1;
        if let Some(of_address) = self.by_address.get_mut(&address) {
            of_address.count -= 1;
            if of_address.count == 0 {
                self.by_address.remove(&address);
            }
        }
    }
}

impl Slot {
    /// Cancelled when the slot is evicted: the connection must close.
    pub(crate) fn evicted(&self) -> CancellationToken {
        self.evicted.clone()
    }

    /// Protects the slot from eviction for good.
    pub(crate) fn pin(&self) {
        if let Some(of_address) = self.slots.0.taken.lock().by_address.get_mut(&self.address) {
            of_address.evictable.remove(&self.number);
        }
    }

    /// Protects the slot from eviction during a request.
    pub(crate) fn busy(&self) -> Busy<'_> {
        self.pin();
        Busy(self)
    }
}

impl Drop for Busy<'_> {
    fn drop(&mut self) {
        let Slot { slots, address, number, evicted } = self.0;
        let mut taken = slots.0.taken.lock();
        if let Some(of_address) = taken.by_address.get_mut(address).filter(|_| !evicted.is_cancelled()) {
            of_address.evictable.insert(*number, evicted.clone());
        }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut taken = self.slots.0.taken.lock();
        // Eviction has already lowered the count.
        if !self.evicted.is_cancelled() {
            if let Some(of_address) = taken.by_address.get_mut(&self.address) {
                of_address.evictable.remove(&self.number);
            }
            taken.release(self.address);
        }
    }
}

fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from(u128::from(address) & NETWORK).into(),
        address => address,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn take(slots: &Slots, address: &str) -> Result<Slot, Full> {
        slots.take(address.parse().unwrap())
    }

    #[test]
    fn one_address_leaves_slots_for_others() {
        let slots = Slots::new(3, 2);
        let take = |address: &str| take(&slots, address);
        let (first, second) = (take("192.0.2.1").unwrap(), take("::ffff:192.0.2.1").unwrap());
        assert_eq!(take("192.0.2.1").unwrap_err(), Full::Address);
        let third = take("2001:db8::1").unwrap();
        assert_eq!(take("2001:db8::2").unwrap_err(), Full::Node);
        drop(first);
        let fourth = take("2001:db8::2").unwrap();
        drop(second);
        assert_eq!(take("2001:db8::3").unwrap_err(), Full::Address, "they are one network");
        drop((third, fourth));
        assert!(slots.0.taken.lock().by_address.is_empty());
    }

    #[test]
    fn a_newcomer_gets_the_oldest_evictable_slot_of_the_busiest_address() {
        let slots = Slots::new(4, 4);
        let take = |address: &str| take(&slots, address);
        let greedy: Vec<Slot> = (0..4).map(|_| take("192.0.2.1").unwrap()).collect();
        assert_eq!(take("192.0.2.1").unwrap_err(), Full::Address);
        greedy[0].pin();
        let busy = greedy[1].busy();
        let newcomer = take("192.0.2.2").unwrap();
        let evicted = |greedy: &[Slot]| greedy.iter().map(|slot| slot.evicted().is_cancelled()).collect::<Vec<_>>();
        assert_eq!(evicted(&greedy), [false, false, true, false]);
        drop(busy);
        let second = take("192.0.2.2").unwrap();
        assert_eq!(evicted(&greedy), [false, true, true, false], "its request is over");
        assert_eq!(take("192.0.2.2").unwrap_err(), Full::Node, "both have two");
        assert_eq!(slots.0.taken.lock().all, 4);
        drop((greedy, newcomer, second));
        assert!(slots.0.taken.lock().all == 0 && slots.0.taken.lock().by_address.is_empty());
    }
}

//! Connection slots: a limit for the node, and a lower one per address, so that one client cannot lock out the others.
//!
//! If all slots are taken, a new connection evicts one that has nothing to lose: one that has not authenticated, or
//! that is idle between two requests. The victim is the oldest such connection of the address with the most slots.
//!
//! Behind a proxy all clients have one address, and only a request shows whose a connection is. So a connection without
//! a slot may stay as a *guest* until its first request. It then takes a slot from the identity that has the most at
//! its address, busy or not, unless that leaves this identity with fewer than its own. A guest that gets no slot
//! may still stay for one short request, such as a renewal.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use tokio_util::sync::CancellationToken;
use trine_runtime::mutex::Mutex;

/// The part of an IPv6 address that names a network. One host may use every address in it.
const NETWORK: u128 = u128::MAX << 64;

/// The connection slots of a node.
#[derive(Clone, Debug)]
pub struct Slots(Arc<Pool>);

#[derive(Debug)]
struct Pool {
    max: usize,
    of_address_max: usize,
    usage: Mutex<Usage>,
}

#[derive(Debug, Default)]
struct Usage {
    all: usize,
    by_address: BTreeMap<IpAddr, OfAddress>,
    /// By number, so oldest first.
    guests: BTreeMap<u64, CancellationToken>,
    /// Evicted connections that are still open, and guests that stay for one request.
    leaving: usize,
    next: u64,
}

#[derive(Debug, Default)]
struct OfAddress {
    /// The slots by number, each with the identity of its last request.
    slots: BTreeMap<u64, (Arc<str>, CancellationToken)>,
    by_identity: BTreeMap<Arc<str>, usize>,
    /// The slots that have nothing to lose.
    evictable: BTreeSet<u64>,
}

/// The slot of one connection, held until dropped. A new slot can be evicted.
#[derive(Debug)]
pub struct Slot {
    slots: Slots,
    address: IpAddr,
    number: u64,
    evicted: CancellationToken,
    /// Changes only under the lock.
    is_guest: AtomicBool,
    /// The same. Whether the guest counts among those that are leaving.
    stays_for_one: AtomicBool,
}

/// Protects a slot from eviction until dropped.
#[derive(Debug)]
pub struct Busy<'a>(&'a Slot);

/// Why no slot is available.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Full {
    /// All slots are taken.
    Node,
    /// The address has reached its limit.
    Address,
}

impl Slots {
    pub fn new(max: usize, of_address_max: usize) -> Self {
        Self(Arc::new(Pool { max, of_address_max, usage: Mutex::default() }))
    }

    /// New slots with the same limit per address, and `max` in all. No slot may be taken yet.
    pub fn with_max(&self, max: usize) -> Self {
        Self::new(max, self.0.of_address_max)
    }

    /// The most guests at one time.
    pub fn guests_max(&self) -> usize {
        self.0.beyond_max()
    }

    /// Takes a slot for a connection from this address.
    ///
    /// # Errors
    /// [`Full`] if no slot is available.
    pub fn take(&self, address: IpAddr) -> Result<Slot, Full> {
        let mut usage = self.0.usage.lock();
        usage.make_room(&self.0, network(address))?;
        let slot = self.slot(&mut usage, address, false);
        usage.insert(&slot, "").evictable.insert(slot.number);
        Ok(slot)
    }

    /// Takes a slot, or else lets the connection be a guest. That may evict the oldest guest, so that silent ones keep
    /// no other out.
    pub fn take_or_visit(&self, address: IpAddr) -> Slot {
        self.take(address).unwrap_or_else(|_| {
            let mut usage = self.0.usage.lock();
            if usage.guests.len() >= self.0.beyond_max()
                && let Some((_, oldest)) = usage.guests.pop_first()
            {
                oldest.cancel();
            }
            let slot = self.slot(&mut usage, address, true);
            usage.guests.insert(slot.number, slot.evicted());
            slot
        })
    }

    fn slot(&self, usage: &mut Usage, address: IpAddr, is_guest: bool) -> Slot {
        usage.next += 1;
        let (address, evicted) = (network(address), CancellationToken::new());
        Slot {
            slots: self.clone(),
            address,
            number: usage.next,
            evicted,
            is_guest: is_guest.into(),
            stays_for_one: false.into(),
        }
    }
}

impl Pool {
    /// The limit for guests, and also for evicted connections that are still open. Neither has a slot, so both use the
    /// file descriptors that a node reserves for itself.
    fn beyond_max(&self) -> usize {
        (self.max / 16).clamp(16, 256)
    }
}

impl Usage {
    fn make_room(&mut self, pool: &Pool, address: IpAddr) -> Result<(), Full> {
        let own = self.by_address.get(&address).map_or(0, |of_address| of_address.slots.len());
        if own >= pool.of_address_max {
            return Err(Full::Address);
        }
        if self.all >= pool.max { self.evict_idle(own).ok_or(Full::Node) } else { Ok(()) }
    }

    /// Evicts a connection whose address then still has as many slots as the new connection's address, which has `own`.
    fn evict_idle(&mut self, own: usize) -> Option<()> {
        let candidates = self.by_address.iter().filter(|(_, holder)| !holder.evictable.is_empty());
        let with_most = candidates.max_by_key(|(_, holder)| holder.slots.len());
        let (address, holder) = with_most.filter(|(_, holder)| holder.slots.len() > own + 1)?;
        self.evict(*address, *holder.evictable.first()?)
    }

    /// The same among the identities at one address. An idle connection goes before a busy one.
    fn evict_for(&mut self, pool: &Pool, address: IpAddr, identity: &str) -> Option<()> {
        let holder = self.by_address.get(&address).filter(|_| self.leaving < pool.beyond_max())?;
        let own = holder.by_identity.get(identity).copied().unwrap_or(0);
        let with_most = holder.by_identity.iter().max_by_key(|(_, count)| **count);
        let (other, _) = with_most.filter(|(_, count)| **count > own + 1)?;
        let victim = holder.evictable.iter().chain(holder.slots.keys()).find(|it| holder.slots[it].0 == *other)?;
        self.evict(address, *victim)
    }

    fn evict(&mut self, address: IpAddr, number: u64) -> Option<()> {
        self.remove(address, number)?.cancel();
        self.leaving += 1;
        Some(())
    }

    fn insert(&mut self, slot: &Slot, identity: &str) -> &mut OfAddress {
        self.all += 1;
        let (holder, identity) = (self.by_address.entry(slot.address).or_default(), Arc::<str>::from(identity));
        *holder.by_identity.entry(Arc::clone(&identity)).or_default() += 1;
        holder.slots.insert(slot.number, (identity, slot.evicted()));
        holder
    }

    fn remove(&mut self, address: IpAddr, number: u64) -> Option<CancellationToken> {
        let holder = self.by_address.get_mut(&address)?;
        let (identity, evicted) = holder.slots.remove(&number)?;
        self.all -= 1;
        holder.evictable.remove(&number);
        match holder.by_identity.get_mut(&identity) {
            Some(count @ 2..) => *count -= 1,
            _ => drop(holder.by_identity.remove(&identity)),
        }
        if holder.slots.is_empty() {
            self.by_address.remove(&address);
        }
        Some(evicted)
    }
}

impl Slot {
    /// Cancelled when the slot is evicted: the connection must close.
    pub fn evicted(&self) -> CancellationToken {
        self.evicted.clone()
    }

    pub fn address(&self) -> IpAddr {
        self.address
    }

    pub fn is_guest(&self) -> bool {
        self.is_guest.load(Relaxed)
    }

    /// Notes whose request the connection is busy with. A guest gets its slot now.
    ///
    /// # Errors
    /// [`Full`] if the connection is a guest, and no slot is free or can be taken from another identity.
    pub fn serves(&self, identity: &str) -> Result<(), Full> {
        let (pool, address) = (&*self.slots.0, self.address);
        let mut usage = pool.usage.lock();
        if self.is_guest() {
            usage.guests.get(&self.number).ok_or(Full::Node)?;
            usage.make_room(pool, address).or_else(|full| usage.evict_for(pool, address, identity).ok_or(full))?;
            usage.guests.remove(&self.number);
            self.is_guest.store(false, Relaxed);
        } else {
            let held = usage.by_address.get(&address).and_then(|holder| holder.slots.get(&self.number));
            if held.is_none_or(|(last, _)| **last == *identity) {
                return Ok(());
            }
            usage.remove(address, self.number);
        }
        usage.insert(self, identity);
        Ok(())
    }

    /// Lets a guest stay for its request, safe from newer guests. Returns false if too many do, or it is evicted.
    pub fn stay_for_one_request(&self) -> bool {
        let mut usage = self.slots.0.usage.lock();
        let may_stay = usage.leaving < self.slots.0.beyond_max() && usage.guests.remove(&self.number).is_some();
        if may_stay {
            usage.leaving += 1;
            self.stays_for_one.store(true, Relaxed);
        }
        may_stay
    }

    /// Protects the slot for good from eviction as an idle one.
    pub fn pin(&self) {
        if let Some(of_address) = self.slots.0.usage.lock().by_address.get_mut(&self.address) {
            of_address.evictable.remove(&self.number);
        }
    }

    /// The same during a request.
    pub fn busy(&self) -> Busy<'_> {
        self.pin();
        Busy(self)
    }
}

impl Drop for Busy<'_> {
    fn drop(&mut self) {
        let Slot { slots, address, number, .. } = self.0;
        let mut usage = slots.0.usage.lock();
        if let Some(holder) = usage.by_address.get_mut(address).filter(|holder| holder.slots.contains_key(number)) {
            holder.evictable.insert(*number);
        }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut usage = self.slots.0.usage.lock();
        if self.stays_for_one.load(Relaxed) {
            usage.leaving -= 1;
        } else if self.is_guest() {
            usage.guests.remove(&self.number);
        } else if usage.remove(self.address, self.number).is_none() {
            usage.leaving -= 1;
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
        assert!(slots.0.usage.lock().by_address.is_empty());
    }

    #[test]
    fn identities_behind_one_address_end_with_equal_parts() {
        for slots in [Slots::new(9, 6), Slots::new(6, 9)] {
            let ask = |identity: &str| {
                let slot = slots.take_or_visit("192.0.2.1".parse().unwrap());
                slot.pin();
                slot.serves(identity).ok().map(|()| slot)
            };
            let a = Vec::from_iter(std::iter::from_fn(|| ask("a")));
            drop(a[4].busy());
            let first = ask("b").unwrap();
            assert!(a[4].evicted().is_cancelled(), "the idle one goes first");
            let [b, c] = ["b", "c"].map(|identity| Vec::from_iter(std::iter::from_fn(|| ask(identity))));
            let open = |all: &[Slot]| all.iter().filter(|slot| !slot.evicted().is_cancelled()).count();
            assert_eq!([a.len(), open(&a), open(&b) + open(std::slice::from_ref(&first)), open(&c)], [6, 2, 2, 2]);
            drop((a, first, b, c));
            let usage = slots.0.usage.lock();
            assert!(usage.all + usage.leaving == 0 && usage.by_address.is_empty() && usage.guests.is_empty());
        }
    }

    #[test]
    fn silent_guests_keep_no_other_out() {
        let slots = Slots::new(0, 0);
        let guests = Vec::from_iter((0..17).map(|_| slots.take_or_visit("192.0.2.1".parse().unwrap())));
        assert!(guests[0].evicted().is_cancelled() && !guests[1].evicted().is_cancelled() && guests[16].is_guest());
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
        assert_eq!(slots.0.usage.lock().all, 4);
        drop((greedy, newcomer, second));
        assert!(slots.0.usage.lock().all == 0 && slots.0.usage.lock().by_address.is_empty());
    }
}

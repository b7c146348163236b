//! The number of connections, as permits that are returned automatically, and the limits of one connection.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use ::metrics::Gauge;
use tokio::sync::Semaphore;
use trine_gateway::connection_slots::{Full, Slot, Slots};
use trine_gateway::request_memory::RequestMemory;
use trine_protocol::limits::CONNECTIONS_MAX;
use trine_tls::Acceptor;

pub use trine_protocol::new_work::{ITEM_BYTES, REQUEST_BYTES};

/// Connections reserved for peers, out of [`CONNECTIONS_MAX`], so that clients cannot lock the other nodes out.
pub const PEER_CONNECTIONS_MAX: usize = 128;
/// Connections of clients.
pub(crate) const CLIENT_CONNECTIONS_MAX: usize = CONNECTIONS_MAX - PEER_CONNECTIONS_MAX;
/// Quarters of the client connections that may come from one address. A proxy needs many; the rest is for others.
const OF_ADDRESS_OF_FOUR: usize = 3;
/// Connections reserved for administrators, out of those for clients.
const RESERVED_MAX: usize = 16;
/// Concurrent unauthenticated connections, on ports that issue a permit only after the handshake.
const HANDSHAKES_MAX: usize = 512;
/// The same limit for one address.
const HANDSHAKES_OF_ADDRESS_MAX: usize = 32;
/// Bytes of answers in the write buffer. Above it the connection is not read: a client that does not take answers
/// cannot send more requests. The answers to requests in flight wait outside of the buffer.
pub const WRITE_BUFFER_BYTES_MAX: usize = 1024 * 1024;
/// Bytes of requests that a connection may always have in flight, however little memory is free.
pub const ALLOWANCE_BYTES_MIN: usize = 64 * 1024;
/// Time in which the other side must read some of the waiting bytes, or the connection is closed. Same as in NATS.
pub const WRITE_DEADLINE: Duration = Duration::from_secs(10);
/// Silence after which a client gets a ping.
pub const PING_AFTER: Duration = Duration::from_secs(30);
/// Silence after which a client counts as gone.
pub const IDLE_MAX: Duration = Duration::from_secs(75);
/// Seconds for which a frame may arrive at any speed.
pub const FRAME_SECONDS_FREE: usize = 10;
/// Bytes of a frame that must arrive for each further second. At half this rate, the largest value would take twice the
/// longest deadline of a request.
pub const FRAME_BYTES_PER_SECOND_MIN: usize = 16 * 1024;
/// How often a connection checks its deadlines.
pub const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The same for an idle connection. Thousands of idle clients would keep a node busy otherwise.
pub const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(10);

/// Whether a frame arrives too slowly, with `bytes` received after `seconds`.
pub(super) fn is_late(seconds: usize, bytes: usize) -> bool {
    seconds > FRAME_SECONDS_FREE + bytes / FRAME_BYTES_PER_SECOND_MIN
}

/// A limited number of permits; each connection holds one.
#[derive(Clone, Debug)]
pub struct Permits {
    count: usize,
    slots: Slots,
    /// For connections that have not authenticated.
    handshakes: Slots,
    /// For administrators.
    reserved: Option<Arc<Semaphore>>,
    needs_authentication: bool,
    gauge: Gauge,
    memory: RequestMemory,
    acceptor: Acceptor,
}

impl Permits {
    /// Creates `count` permits; the gauge shows how many are taken.
    pub fn new(count: usize, gauge: Gauge) -> Self {
        Self {
            count,
            slots: Slots::new(count, count),
            handshakes: Slots::new(HANDSHAKES_MAX, HANDSHAKES_OF_ADDRESS_MAX),
            reserved: None,
            needs_authentication: false,
            gauge,
            memory: RequestMemory::default(),
            acceptor: Acceptor::default(),
        }
    }

    /// Limits the permits of one address.
    #[must_use]
    pub fn of_address(self, max: usize) -> Self {
        Self { slots: Slots::new(self.count, max), ..self }
    }

    /// Reserves some of the permits for administrators.
    #[must_use]
    pub fn reserving_some(self) -> Self {
        let count = self.count - RESERVED_MAX.min(self.count);
        Self {
            slots: self.slots.with_max(count),
            count,
            reserved: Some(Arc::new(Semaphore::new(RESERVED_MAX))),
            ..self
        }
    }

    /// Issues a permit only after the connection has authenticated, with or without TLS.
    #[must_use]
    pub fn after_authentication(self) -> Self {
        Self { needs_authentication: true, ..self }
    }

    /// Makes the connections share this request memory.
    #[must_use]
    pub fn within(self, memory: RequestMemory) -> Self {
        Self { memory, ..self }
    }

    /// Makes this acceptor handle new connections.
    #[must_use]
    pub fn behind(self, acceptor: Acceptor) -> Self {
        Self { acceptor, ..self }
    }

    /// Where the connections come in.
    pub(super) fn acceptor(&self) -> &Acceptor {
        &self.acceptor
    }

    /// Whether a connection gets its permit only after it has authenticated.
    pub(super) fn need_authentication(&self) -> bool {
        self.needs_authentication || !self.acceptor.is_plain()
    }

    /// The slots for connections that have not authenticated.
    pub(super) fn handshakes(&self) -> &Slots {
        &self.handshakes
    }

    /// The slots for administrators.
    pub(super) fn reserved(&self) -> Option<&Arc<Semaphore>> {
        self.reserved.as_ref()
    }

    /// The memory for the requests of all connections.
    pub fn memory(&self) -> &RequestMemory {
        &self.memory
    }

    /// The permits for clients.
    pub fn for_clients() -> Self {
        Self::for_clients_up_to(CLIENT_CONNECTIONS_MAX)
    }

    /// The permits for clients of a node that is limited to `count` connections.
    pub(crate) fn for_clients_up_to(count: usize) -> Self {
        Self::new(count, trine_telemetry::metrics::node().connections_client.clone())
            .of_address(count / 4 * OF_ADDRESS_OF_FOUR)
    }

    /// The permits for peers.
    pub fn for_peers() -> Self {
        Self::new(PEER_CONNECTIONS_MAX, trine_telemetry::metrics::node().connections_peer.clone())
            .after_authentication()
    }

    /// Takes a permit for a connection from this address.
    pub(super) fn take(&self, address: IpAddr) -> Result<Permit, Full> {
        self.slots.take(address).map(|slot| self.permit(slot))
    }

    /// Takes a permit, if need be from the identity that has the most at this address.
    pub(super) fn take_turn(&self, address: IpAddr, identity: &str) -> Result<Permit, Full> {
        let slot = self.slots.take_or_visit(address);
        slot.serves(identity).map(|()| self.permit(slot))
    }

    fn permit(&self, slot: Slot) -> Permit {
        self.gauge.increment(1.0);
        Permit { slot, gauge: self.gauge.clone() }
    }
}

/// The right to one connection; dropping it returns the permit.
#[derive(Debug)]
pub(super) struct Permit {
    slot: Slot,
    gauge: Gauge,
}

impl Permit {
    pub(super) fn slot(&self) -> &Slot {
        &self.slot
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.gauge.decrement(1.0);
    }
}

#[cfg(test)]
mod tests {
    use trine_protocol::limits::{DEADLINE_MS_MAX, VALUE_BYTES_MAX};

    use super::*;

    #[test]
    fn a_frame_has_time_for_its_size_and_no_more() {
        assert!(!is_late(FRAME_SECONDS_FREE, 1) && is_late(FRAME_SECONDS_FREE + 1, 1));
        assert!(!is_late(DEADLINE_MS_MAX as usize / 1_000, VALUE_BYTES_MAX), "as long as its sender waits");
        assert!(is_late(100, VALUE_BYTES_MAX));
    }
}

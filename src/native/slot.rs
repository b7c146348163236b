//! The slot of a connection, which can be evicted until the other side authenticates, and later for another identity.
//!
//! ```text
//!   accepted --> handshake slot, or evictable permit --> handshake --> confirm --+--> a permit
//!                                                                                +--> a slot for administrators
//!                                                                                +--> another identity's permit
//!                                                                                +--> TooManyConnections
//! ```

use std::net::IpAddr;

use tokio::sync::OwnedSemaphorePermit;
use tokio_util::sync::CancellationToken;
use trine_gateway::connection_slots::{Full, Slot};
use trine_protocol::{Error, ErrorCode};

use super::Permits;
use super::limits::Permit;

/// When a client that found no slot may retry.
const RETRY_AFTER_MS: u32 = 1_000;

/// The slot of one connection, held until dropped.
#[derive(Debug)]
pub struct ConnectionSlot {
    permits: Permits,
    pub(super) address: IpAddr,
    held: Held,
}

#[derive(Debug)]
enum Held {
    /// A slot for the handshake only.
    Handshake(Slot),
    Permit(Permit),
    /// A slot that is reserved for administrators.
    Reserved(#[expect(dead_code, reason = "it only has to live")] OwnedSemaphorePermit),
}

impl ConnectionSlot {
    /// Takes a provisional slot for a connection from this address.
    ///
    /// # Errors
    /// [`Full`] if no slot is available.
    pub(super) fn take(permits: &Permits, address: IpAddr) -> Result<Self, Full> {
        let for_handshake = || permits.handshakes().take(address).map(Held::Handshake);
        let held = match permits.need_authentication() {
            true => for_handshake()?,
            false => match permits.take(address) {
                Ok(permit) => Held::Permit(permit),
                // The client may be an administrator, or have its turn.
                Err(_) if permits.reserved().is_some() => for_handshake()?,
                Err(full) => return Err(full),
            },
        };
        Ok(Self { permits: permits.clone(), address, held })
    }

    /// Cancelled if the slot is evicted: the connection must close. A confirmed slot may have another token.
    pub(super) fn evicted(&self) -> CancellationToken {
        match &self.held {
            Held::Handshake(slot) => slot.evicted(),
            Held::Permit(permit) => permit.slot().evicted(),
            Held::Reserved(_) => CancellationToken::new(),
        }
    }

    /// Takes a slot for this identity, once the other side has authenticated.
    ///
    /// # Errors
    /// `TooManyConnections` if no slot is available.
    pub(super) fn confirm(&mut self, identity: &str, administers: bool) -> Result<(), Error> {
        if let Held::Handshake(_) = &self.held {
            let reserved = || self.permits.reserved().filter(|_| administers)?.clone().try_acquire_owned().ok();
            self.held = match self.permits.take(self.address) {
                Ok(permit) => Held::Permit(permit),
                Err(_) => match reserved() {
                    Some(reserved) => Held::Reserved(reserved),
                    None => Held::Permit(self.permits.take_turn(self.address, identity).map_err(too_many)?),
                },
            };
        }
        if let Held::Permit(permit) = &self.held {
            permit.slot().pin();
            permit.slot().serves(identity).map_err(too_many)?;
        }
        Ok(())
    }
}

/// The error for a connection without a slot.
pub(super) fn too_many(full: Full) -> Error {
    let what = match full {
        Full::Node => "the node has reached its limit of connections",
        Full::Address => "too many connections come from this address: share one, or come again later",
    };
    Error::new(ErrorCode::TooManyConnections, what).retry_after(RETRY_AFTER_MS)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADDRESS: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

    fn slots(permits: &Permits) -> Result<ConnectionSlot, Full> {
        ConnectionSlot::take(permits, ADDRESS)
    }

    #[test]
    fn administrators_find_a_slot_when_all_others_are_taken() {
        let permits = Permits::new(18, ::metrics::Gauge::noop()).reserving_some();
        let mut all: Vec<ConnectionSlot> = (0..2).map(|_| slots(&permits).unwrap()).collect();
        all.iter_mut().for_each(|slot| slot.confirm("", false).unwrap());
        let mut another = slots(&permits).unwrap();
        assert_eq!(another.confirm("", false).unwrap_err().code, ErrorCode::TooManyConnections);
        let mut administrators: Vec<ConnectionSlot> = (0..16).map(|_| slots(&permits).unwrap()).collect();
        administrators.iter_mut().for_each(|slot| slot.confirm("", true).unwrap());
        assert!(slots(&permits).unwrap().confirm("", true).is_err(), "they are 16");
        all.pop();
        assert_eq!(another.confirm("", false), Ok(()), "a closed connection makes room");
    }

    #[test]
    fn strangers_do_not_take_the_slots_of_nodes() {
        let permits = Permits::new(1, ::metrics::Gauge::noop()).after_authentication();
        let silent: Vec<ConnectionSlot> = (0..32).map(|_| slots(&permits).unwrap()).collect();
        assert_eq!(slots(&permits).map(drop), Err(Full::Address));
        let mut node = ConnectionSlot::take(&permits, "192.0.2.1".parse().unwrap()).unwrap();
        assert_eq!(node.confirm("", false), Ok(()));
        drop(silent);
        assert!(slots(&permits).unwrap().confirm("", false).is_err(), "the node has the only one");
    }
}

//! Session ids: no client can guess one, and each encodes who may use it.
//!
//! ```text
//!   from 2^63    1 | 39 random bits | 24 bits of the owner     of a node; of a client, if 0.1.1 has opened it
//!   from 2^52    1 | 36 random bits | 16 bits of a seal        of a client with an identity
//!   from 2^51    1 | 51 random bits                            of an unauthenticated client
//!   below        the index of the entry that opened it         below feature level 2
//! ```
//!
//! Clients send their ids back, so these stay below 2^53: a signed integer holds them, and so does a double. The seal
//! is a hash of the identity and the random bits. So no two identities have the same seal for more than one session in
//! 65,536.
//!
//! The node that a client asks for a session chooses the id, so the id is unique in the whole cluster and not only in
//! one group. Every node can tell from the id whether a client may use the session, without asking the log.
//!
//! # Caveats
//! - Any client may use a session from below feature level [`OWNED_SESSIONS`](trine_primitives::level::OWNED_SESSIONS), until it
//!   expires.

use trine_protocol::{Error, ErrorCode};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// The highest bit of each kind of id.
const WIDE: u64 = 1 << 63;
const SEALED: u64 = 1 << 52;
const UNSEALED: u64 = 1 << 51;
const SEAL_MASK: u64 = (1 << 16) - 1;
/// The owner in a wide id: its bits, and the two values that are no identity.
const OWNER_BITS: u32 = 24;
const OF_UNKNOWN: u64 = 0;
const OF_NODE: u64 = 1;

/// The party that opened a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owner {
    /// An unauthenticated client.
    Unknown,
    /// A node, for itself and for clients without a session.
    Node,
    /// A client, by the hash of its identity.
    Named(u64),
}

impl Owner {
    /// The client with this identity.
    pub fn named(identity: &str) -> Self {
        Self::Named(xxh3_64(identity.as_bytes()))
    }

    /// Checks that this client may use a session. A node that does not authenticate clients protects only the sessions
    /// of nodes.
    ///
    /// # Errors
    /// `SessionExpired`, as if the session did not exist.
    pub fn check(self, session: u64) -> Result<(), Error> {
        let owner_bits = session & ((1 << OWNER_BITS) - 1);
        let may_use = match (self, owner_bits) {
            (_, OF_UNKNOWN) if session >= WIDE => true,
            (_, OF_NODE) if session >= WIDE => self == Self::Node,
            (Self::Named(hash), owner) if session >= WIDE => {
                // The top bits of the hash, raised above the two reserved values.
                let hash_bits = hash >> (u64::BITS - OWNER_BITS);
                owner == hash_bits.max(OF_NODE + 1)
            }
            (Self::Named(_), _) if session >= SEALED => session == new(session, self),
            _ => true,
        };
        if may_use { Ok(()) } else { Err(expired(session)) }
    }
}

/// The id of a new session.
pub fn new(random: u64, owner: Owner) -> u64 {
    match owner {
        Owner::Unknown => UNSEALED | (random & (UNSEALED - 1)),
        Owner::Node => WIDE | (random << OWNER_BITS) | OF_NODE,
        Owner::Named(hash) => {
            let number = SEALED | (random & (SEALED - 1) & !SEAL_MASK);
            let seal = xxh3_64_with_seed(&number.to_be_bytes(), hash) & SEAL_MASK;
            number | seal
        }
    }
}

/// Whether [`new`] can have made this id for a client.
pub(crate) fn is_random_of_client(session: u64) -> bool {
    (UNSEALED..2 * SEALED).contains(&session)
}

/// Whether a node has opened the session for itself.
pub(crate) fn is_of_node(session: u64) -> bool {
    session >= WIDE && session & ((1 << OWNER_BITS) - 1) == OF_NODE
}

/// The error for a session that does not exist, or has another owner.
pub(crate) fn expired(session: u64) -> Error {
    Error::new(ErrorCode::SessionExpired, format!("session {session} has ended or never was; open another"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_serves_only_who_opened_it() {
        let billing = Owner::named("billing");
        let own = new(0x1234_5678_9abc_def0, billing);
        assert_eq!(billing.check(own), Ok(()));
        assert_eq!(Owner::named("reports").check(own).unwrap_err().code, ErrorCode::SessionExpired);
        assert_eq!(Owner::Unknown.check(own), Ok(()), "this node asks nobody who they are");
        let of_node = new(7, Owner::Node);
        for client in [Owner::Unknown, billing] {
            assert_eq!(client.check(of_node).unwrap_err().code, ErrorCode::SessionExpired);
        }
        for free in [new(u64::MAX, Owner::Unknown), 4711] {
            assert_eq!(billing.check(free), Ok(()));
        }
    }

    #[test]
    fn the_number_of_a_clients_session_fits_into_a_double_and_is_no_index() {
        for owner in [Owner::Unknown, Owner::named("billing")] {
            for random in [0, 1 << 63, u64::MAX] {
                let session = new(random, owner);
                assert!((1 << 48..1 << 53).contains(&session), "{session:x}");
                assert_eq!(owner.check(session), Ok(()));
            }
        }
    }

    #[test]
    fn a_session_that_0_1_1_has_opened_keeps_its_owner() {
        let of_billing = 0xabcd_ef01_2300_0000 | (xxh3_64(b"billing") >> 40);
        assert_eq!(Owner::named("billing").check(of_billing), Ok(()));
        assert_eq!(Owner::Unknown.check(of_billing), Ok(()));
        assert_eq!(Owner::named("reports").check(of_billing).unwrap_err().code, ErrorCode::SessionExpired);
        assert_eq!(Owner::named("reports").check(0xabcd_ef01_2300_0000), Ok(()), "it was opened without an identity");
    }
}

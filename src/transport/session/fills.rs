//! The rights to fill keys that a connection's client holds. They are returned when the connection closes, or other
//! clients would wait for a value that never comes.
//!
//! # Caveats
//! - A write over another connection is not seen here. Returning a right that was used is harmless.
//! - Only the newest [`FILLS_MAX`] rights are remembered. Older ones expire.

use std::collections::VecDeque;

use trine_core::node::claim::Won;
use trine_protocol::Request;
use trine_protocol::needs::{Action, Need};

use crate::gateway::Gateway;

/// Rights that one connection remembers. With the longest keys, they take as much memory as its write buffer.
const FILLS_MAX: usize = 1_024;

/// The rights of one connection, oldest first.
#[derive(Debug, Default)]
pub(super) struct Fills(VecDeque<Won>);

impl Fills {
    /// The right that this request uses up if it succeeds.
    pub(super) fn used_by(request: &Request) -> Option<Won> {
        match request {
            Request::Put(put) if put.fill != 0 => Some(Won::Fill { key: put.key.clone(), token: put.fill }),
            _ => None,
        }
    }

    /// Records the winnings of an answer, if they are a right to fill.
    pub(super) fn note(&mut self, won: Option<&Won>) {
        let Some(right @ Won::Fill { .. }) = won else { return };
        if self.0.len() == FILLS_MAX {
            self.0.pop_front();
        }
        self.0.push_back(right.clone());
    }

    /// Forgets a right that the client has used.
    pub(super) fn forget(&mut self, used: &Won) {
        self.0.retain(|right| right != used);
    }

    /// Gives back the rights for keys that the client may no longer write.
    pub(super) fn give_back_forbidden(&mut self, gateway: &impl Gateway) {
        self.0.retain(|right| {
            let is_lost =
                matches!(right, Won::Fill { key, .. } if gateway.permit(&[Need::On(Action::CacheWrite, key)]).is_err());
            if is_lost {
                gateway.take_back(right.clone());
            }
            !is_lost
        });
    }

    /// The rights that the client may still have.
    pub(super) fn unused(self) -> impl Iterator<Item = Won> {
        self.0.into_iter()
    }
}

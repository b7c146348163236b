//! The rights to fill keys that a connection's client holds. They are returned when the connection closes, or other
//! clients would wait for a value that never comes.
//!
//! # Caveats
//! - A write over another connection is not seen here. Returning a right that was used is harmless.
//! - Only the newest [`FILLS_MAX`] rights are remembered. Older ones expire.

use std::collections::VecDeque;

use trine_core::node::claim::Won;
use trine_protocol::cache::Put;
use trine_protocol::needs::{Action, Need};
use trine_protocol::{Request, Response};

use crate::gateway::Gateway;

/// Rights that one connection remembers. With the longest keys, they take as much memory as its write buffer.
const FILLS_MAX: usize = 1_024;

/// The rights of one connection, oldest first.
#[derive(Debug, Default)]
pub(super) struct Fills(VecDeque<Won>);

impl Fills {
    /// The rights that this request uses up if it succeeds, each with the place of its write.
    pub(super) fn used_by(request: &Request) -> Vec<(usize, Won)> {
        let right =
            |place, put: &Put| (put.fill != 0).then(|| (place, Won::Fill { key: put.key.clone(), token: put.fill }));
        match request {
            Request::Put(put) => Vec::from_iter(right(0, put)),
            Request::WriteKeys(batch) => {
                batch.writes.iter().enumerate().filter_map(|(place, write)| right(place, write.put()?)).collect()
            }
            _ => Vec::new(),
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

    /// Forgets the rights of the writes that this answer reports as done.
    pub(super) fn forget(&mut self, used: &[(usize, Won)], response: &Response) {
        for (place, used) in used {
            if !matches!(response, Response::WriteKeys(done) if done.results.get(*place).is_none_or(Result::is_err)) {
                self.0.retain(|right| right != used);
            }
        }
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

#[cfg(test)]
mod tests {
    use trine_protocol::cache::{KeyWrite, KeysWritten, Version, WriteKeys, Written};
    use trine_protocol::{Error, ErrorCode};

    use super::*;

    #[test]
    fn a_batch_uses_up_the_rights_of_the_writes_that_it_has_done() {
        let right = |key: &str| Won::Fill { key: key.into(), token: 7 };
        let mut fills = Fills([right("done"), right("refused")].into());
        let writes = ["done", "refused"].map(|key| KeyWrite::Put(Put { key: key.into(), fill: 7, ..Put::default() }));
        let used = Fills::used_by(&WriteKeys { writes: writes.into(), atomic: false, evictable: true }.into());
        let results = vec![Ok(Written { version: Version::default() }), Err(Error::new(ErrorCode::TooLarge, ""))];
        fills.forget(&used, &Response::WriteKeys(KeysWritten { results }));
        assert_eq!(Vec::from_iter(fills.unused()), [right("refused")]);
    }
}

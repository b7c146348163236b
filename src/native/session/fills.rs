//! The fill leases that a connection's client holds. They are returned when the connection closes, or other
//! clients would wait for a value that never comes.
//!
//! # Caveats
//! - A write over another connection is not seen here. Returning a lease that was used is harmless.
//! - Only the newest [`FILLS_MAX`] leases are remembered. Older ones expire.

use std::collections::VecDeque;

use trine_gateway::Gateway;
use trine_protocol::cache::Put;
use trine_protocol::needs::{Action, Need};
use trine_protocol::{Request, Response};
use trine_replica::claim::Won;

/// Leases that one connection remembers. With the longest keys, they take as much memory as its write buffer.
const FILLS_MAX: usize = 1_024;

/// The leases of one connection, oldest first.
#[derive(Debug, Default)]
pub(super) struct Fills(VecDeque<Won>);

impl Fills {
    /// The leases that this request uses up if it succeeds, each with the index of its write.
    pub(super) fn used_by(request: &Request) -> Vec<(usize, Won)> {
        let lease =
            |index, put: &Put| (put.fill != 0).then(|| (index, Won::Fill { key: put.key.clone(), token: put.fill }));
        match request {
            Request::Put(put) => Vec::from_iter(lease(0, put)),
            Request::WriteKeys(batch) => {
                batch.writes.iter().enumerate().filter_map(|(index, write)| lease(index, write.put()?)).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Records the fill lease in an answer, if it has one.
    pub(super) fn note(&mut self, won: Option<&Won>) {
        let Some(lease @ Won::Fill { .. }) = won else { return };
        if self.0.len() == FILLS_MAX {
            self.0.pop_front();
        }
        self.0.push_back(lease.clone());
    }

    /// Forgets the leases of the writes that this answer reports as done.
    pub(super) fn forget(&mut self, used: &[(usize, Won)], response: &Response) {
        for (index, used) in used {
            if !matches!(response, Response::WriteKeys(done) if done.results.get(*index).is_none_or(Result::is_err)) {
                self.0.retain(|lease| lease != used);
            }
        }
    }

    /// Gives back the leases for keys that the client may no longer write.
    pub(super) fn give_back_forbidden(&mut self, gateway: &impl Gateway) {
        self.0.retain(|lease| {
            let is_lost =
                matches!(lease, Won::Fill { key, .. } if gateway.permit(&[Need::On(Action::CacheWrite, key)]).is_err());
            if is_lost {
                gateway.take_back(lease.clone());
            }
            !is_lost
        });
    }

    /// The leases that the client may still have.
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
    fn a_batch_uses_up_the_leases_of_the_writes_that_it_has_done() {
        let lease = |key: &str| Won::Fill { key: key.into(), token: 7 };
        let mut fills = Fills([lease("done"), lease("refused")].into());
        let writes = ["done", "refused"].map(|key| KeyWrite::Put(Put { key: key.into(), fill: 7, ..Put::default() }));
        let used = Fills::used_by(&WriteKeys { writes: writes.into(), atomic: false, evictable: true }.into());
        let results = vec![Ok(Written { version: Version::default() }), Err(Error::new(ErrorCode::TooLarge, ""))];
        fills.forget(&used, &Response::WriteKeys(KeysWritten { results }));
        assert_eq!(Vec::from_iter(fills.unused()), [lease("refused")]);
    }
}

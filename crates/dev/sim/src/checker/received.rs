//! A node gives back only deliveries that no client has received, however long the client or the node was silent.

use std::collections::BTreeMap;

use trine_primitives::ids::GroupId;
use trine_protocol::queue::Receipt;

use super::Check;

/// The outcome of a delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    Received,
    GivenBack,
}

/// The fate of each delivery, by group, message and token.
#[derive(Debug, Default)]
pub(super) struct Deliveries(BTreeMap<(GroupId, u64, u64), Fate>);

impl Deliveries {
    /// A client gives back what it has received, which the log does not tell from what a node gives back.
    pub(super) fn renounce(&mut self, group: GroupId, Receipt { id, token }: Receipt) {
        self.0.remove(&(group, id, token));
    }

    pub(super) fn note(&mut self, group: GroupId, Receipt { id, token }: Receipt, fate: Fate) -> Check {
        match self.0.insert((group, id, token), fate) {
            Some(other) if other != fate => {
                Err(format!("{group}: a client has received message {id} by token {token}, and a node gives it back"))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_delivery_is_received_or_given_back() {
        let mut deliveries = Deliveries::default();
        let mut note = |token, fate| deliveries.note(GroupId(0), Receipt { id: 1, token }, fate);
        assert_eq!((note(2, Fate::GivenBack), note(2, Fate::GivenBack)), (Ok(()), Ok(())), "each replica writes it");
        assert_eq!(note(3, Fate::Received), Ok(()));
        assert!(note(2, Fate::Received).is_err() && note(3, Fate::GivenBack).is_err());
    }
}

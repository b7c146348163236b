//! Makes the nodes hold back the moves between queues, so that no message passes between a group that is not copied yet
//! and one that is.

use std::time::Duration;

use tokio::sync::watch;
use trine_protocol::cluster::HoldMoves;
use trine_protocol::limits::MOVES_HOLD_MS;
use trine_protocol::operations::ask;

use super::nodes::{Nodes, within};

/// Time between two renewals. A hold outlasts a few that fail.
const RENEW_EVERY: Duration = Duration::from_millis(MOVES_HOLD_MS / 5);

/// The hold of one backup.
pub(super) struct Hold<'a> {
    nodes: &'a Nodes,
    backup: u64,
    /// The first group that is not copied yet.
    first_group: watch::Sender<u32>,
}

impl<'a> Hold<'a> {
    pub(super) fn new(nodes: &'a Nodes) -> Self {
        let backup = getrandom::u64().map_or_else(|_| std::process::id().into(), |number| number >> 12);
        Self { nodes, backup, first_group: watch::Sender::new(1) }
    }

    /// Holds the moves. Returns, for each group, an index that is committed by now: every
    /// message that has left the group up to there is in its target.
    pub(super) async fn begin(&self, groups: u32) -> Vec<u64> {
        self.first_group.send_replace(1);
        // A slow round may outlast the first answer.
        self.send(1).await;
        let mut indexes = self.send(1).await;
        indexes.resize(groups as usize, 0);
        indexes
    }

    /// Tells the nodes that a group is copied, so that its topics can forget what they have sent.
    pub(super) fn release(&self, group: u32) {
        self.first_group.send_replace(group + 1);
    }

    /// Keeps the hold while `copying` runs, and ends it afterwards.
    pub(super) async fn during<T>(&self, copying: impl Future<Output = T>) -> T {
        let renewing = async {
            let mut first_group = self.first_group.subscribe();
            loop {
                drop(tokio::time::timeout(RENEW_EVERY, first_group.changed()).await);
                let first_group = *first_group.borrow_and_update();
                self.send(first_group).await;
            }
        };
        let copied = tokio::select! {
            copied = copying => copied,
            never = renewing => never,
        };
        // No group is left to copy, which ends the hold.
        self.send(u32::MAX).await;
        copied
    }

    /// Asks the first node that answers. If none does, the copies show whether a message has moved.
    async fn send(&self, first_group: u32) -> Vec<u64> {
        for client in self.nodes.reached.values() {
            if let Ok(held) = within(RENEW_EVERY, ask(client, HoldMoves { backup: self.backup, first_group })).await {
                return held.indexes;
            }
        }
        Vec::new()
    }
}

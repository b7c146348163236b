//! The node of `trine up --ephemeral`, and the task that moves its clock in all groups.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use trine_gateway::Gateway;
use trine_gateway::test_clock::{AHEAD_MS_MAX, Advanced, Advances, TestClock};
use trine_protocol::{Error, ErrorCode};
use trine_replica::Replica;
use trine_replica::effect::Input;
use trine_runtime::clock;
use trine_settings::ServeConfig;

use super::data_directory;
use super::error::ServeError;
use super::ports::{Ports, raise_open_files};
use super::run::{Node, read_protection};
use crate::node::replicas::GroupHandle;

/// How long an advance waits for dead letters and published messages. Their target may be full for ever.
const MOVES_MAX: Duration = Duration::from_secs(2);

/// A running node whose data ends with this process.
pub(crate) struct EphemeralNode {
    node: Node,
    advances: Advances,
}

impl EphemeralNode {
    /// Starts a node in an empty directory. This process syncs nothing from now on. Blocks.
    pub(crate) fn start(mut config: ServeConfig, ports: Ports) -> Result<Self, ServeError> {
        config.is_ephemeral = true;
        trine_platform::skip_syncs();
        let (tls, access) = read_protection(&config)?;
        let mut started = data_directory::open(&config)?;
        started.replicas.iter_mut().for_each(Replica::make_ephemeral);
        let (clock, advances) = TestClock::new();
        let node = Node::start(&config, &tls, (ports, raise_open_files(true)), started, Arc::new(access), Some(clock))?;
        Ok(Self { node, advances })
    }

    /// Returns when every service answers, and schedules know the wall-clock time.
    pub(crate) async fn ready(&mut self) {
        self.node.gateway.bootstrapped().await;
        advance(&mut self.node.groups, 0).await;
    }

    /// Moves the clock on request. Returns only if the node is broken.
    pub(crate) async fn serve(&mut self) {
        loop {
            let (by_ms, answer) = tokio::select! {
                Some(asked) = self.advances.recv() => asked,
                () = self.node.broken() => return,
            };
            let left_ms = AHEAD_MS_MAX - clock::skipped_ms();
            let result = if by_ms > left_ms {
                let what = format!("the clock goes 100 years ahead at most: by_ms may be up to {left_ms}");
                Err(Error::new(ErrorCode::InvalidArgument, what))
            } else {
                clock::skip(by_ms);
                advance(&mut self.node.groups, by_ms).await;
                Ok(Advanced { now_ms: clock::adjusted_wall_ms(), ahead_ms: clock::skipped_ms() })
            };
            // The client may be gone.
            drop(answer.send(result));
        }
    }

    /// Ends the node, so that its directory can be removed.
    pub(crate) async fn halt(self) {
        self.node.halt().await;
    }
}

async fn advance(groups: &mut [GroupHandle], by_ms: u64) {
    // A wait fails only if its replica has ended, which ends the node.
    join_all(groups.iter_mut().map(async |group| {
        let before = group.health.borrow().advances;
        group.inbox.put(Input::Advance { by_ms });
        drop(group.health.wait_for(|health| health.advances > before).await);
    }))
    .await;
    // Twice, because a published message may go on from its queue to a partition.
    let moved = async {
        for group in groups.iter().chain(groups.iter()) {
            group.work.idle().await;
        }
    };
    drop(tokio::time::timeout(MOVES_MAX, moved).await);
}

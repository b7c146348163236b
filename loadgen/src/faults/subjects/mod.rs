//! The systems under test: how each starts a node, and what its clients do.
//!
//! The calls are those of [`crate::compare::peers`] where they fit. The connections are not: a client here gets all
//! three addresses and its library's default settings, because its way of failing over is part of what is measured.
//!
//! | system | clients |
//! | --- | --- |
//! | [`trine`] | queue, lock, cache |
//! | `etcd` | lock, and its keys in place of a cache |
//! | `nats` | queue |

#[cfg(feature = "peers")]
pub(super) mod etcd;
#[cfg(feature = "peers")]
pub(super) mod nats;
pub(super) mod trine;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use tokio::process::Command;

use crate::failure::Failure;

use super::nodes::Layout;
use super::probe::Probes;

/// Every message and value of the probes.
const VALUE: Bytes = Bytes::from_static(&[b'x'; 256]);

/// The clients of a trial.
pub(super) struct Load<B> {
    pub(super) probes: Probes,
    /// Each holds a lock, and ends when it has lost it.
    pub(super) holders: Vec<LocalBoxFuture<'static, ()>>,
    pub(super) backlog: B,
}

/// A system that runs on three nodes.
pub(super) trait Subject {
    /// The HTTP path that succeeds when a node is ready.
    const READY_PATH: &'static str;
    /// The names of the threads whose syncs a request can wait for. Empty if any thread may make them, as in Go.
    const SYNCING_THREADS: &'static [&'static str] = &[];
    /// What writes the backlog. It has its own connections, so that no probe waits behind its messages.
    type Backlog;

    /// The command that starts or restarts a node.
    fn command(&self, layout: &Layout, node: u16) -> Result<Command, Failure>;
    /// Connects the clients to a cluster that is ready. It is called again if it fails.
    async fn load(&self, layout: &Layout) -> Result<Load<Self::Backlog>, Failure>;
    /// Writes a message that nobody reads.
    async fn add_to(backlog: &Self::Backlog, body: Bytes) -> Result<(), Failure>;
}

//! The systems under test: what the clients of each do.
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

use crate::failure::Failure;
use crate::nodes::{Layout, Server};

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

/// A system whose clients are measured.
pub(super) trait Subject: Server {
    /// The names of the threads whose syncs a request can wait for. Empty if any thread may make them, as in Go.
    const SYNCING_THREADS: &'static [&'static str] = &[];
    /// What writes the backlog. It has its own connections, so that no probe waits behind its messages.
    type Backlog;

    /// Connects the clients to a cluster that is ready. It is called again if it fails.
    async fn load(&self, layout: &Layout) -> Result<Load<Self::Backlog>, Failure>;
    /// Writes a message that nobody reads.
    async fn add_to(backlog: &Self::Backlog, body: Bytes) -> Result<(), Failure>;
}

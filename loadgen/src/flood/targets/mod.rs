//! The systems that are flooded: how each takes sends, and which bystanders it has.
//!
//! | system | a send | bystanders |
//! | --- | --- | --- |
//! | [`trine`] | a message to a queue | locks and jobs, in [`trine_leases`]; readiness checks |
//! | `etcd` | a put | leases; health checks |
//! | `rabbit` | a confirmed publish to a quorum queue | none |

#[cfg(feature = "peers")]
pub(super) mod etcd;
#[cfg(feature = "peers")]
pub(super) mod rabbit;
pub(super) mod trine;
mod trine_leases;

use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use crate::cluster::{NODES, failure};
use crate::failure::Failure;
use crate::rest::http::Address;

use super::bystanders::Bystanders;

/// The connections that senders share, if their protocol has many requests in flight on one. Each node gets four.
const SHARED_CONNECTIONS: usize = 12;
/// Connections that are being opened at a time. Thousands would overflow a node's backlog of connections.
const OPENING_MAX: usize = 64;

/// A send that was not confirmed.
#[derive(Debug)]
pub(super) struct Setback {
    pub(super) failure: Failure,
    /// The pause that the server has asked for.
    pub(super) retry_after: Option<Duration>,
}

impl From<Failure> for Setback {
    fn from(failure: Failure) -> Self {
        Self { failure, retry_after: None }
    }
}

/// Sends the same body again and again.
pub(super) trait Sender: Send + Sync + 'static {
    /// Sends it once, and awaits the confirmation.
    fn send(&self) -> impl Future<Output = Result<(), Setback>> + Send;
}

/// A running cluster.
pub(super) trait Target {
    type Sender: Sender;

    /// Connects so many senders, to the nodes in turn.
    async fn senders(&self, concurrency: usize) -> Result<Vec<Self::Sender>, Failure>;
    /// Removes all that was sent.
    async fn purge(&self) -> Result<(), Failure>;

    /// Starts the bystanders of a step with these senders.
    async fn bystanders(&self, _senders: &[Self::Sender]) -> Result<Bystanders, Failure> {
        Ok(Bystanders::default())
    }

    /// Fails if the cluster has not yet recovered from its start or from a step.
    async fn check_settled(&self) -> Result<(), Failure> {
        Ok(())
    }

    /// The sum of the terms of all groups, if the system tells its clients.
    async fn terms(&self) -> Result<Option<u64>, Failure> {
        Ok(None)
    }
}

/// Opens so many connections, which get their numbers.
async fn open<T>(count: usize, connect: impl AsyncFn(usize) -> Result<T, Failure>) -> Result<Vec<T>, Failure> {
    stream::iter(0..count).map(|number| connect(number)).buffered(OPENING_MAX).try_collect().await
}

/// So many senders, on [`SHARED_CONNECTIONS`] at most.
async fn share<T: Clone>(
    concurrency: usize,
    connect: impl AsyncFn(usize) -> Result<T, Failure>,
) -> Result<Vec<T>, Failure> {
    let connected = open(concurrency.min(SHARED_CONNECTIONS), connect).await?;
    Ok(connected.into_iter().cycle().take(concurrency).collect())
}

/// An HTTP address of each node.
fn addresses(address_of: impl Fn(u16) -> String) -> Result<Vec<Address>, Failure> {
    (1..=NODES).map(|node| address_of(node).parse().map_err(failure)).collect()
}

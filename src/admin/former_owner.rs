//! Releases the cache keys of a node that an operator has removed or replaced.
//!
//! A node that can still be reached writes its keys back before it leaves. Otherwise its last writes are lost, and its
//! keys would stay unreadable for good. Only an operator's command gives those writes up. The cluster never does so by
//! itself, not even when it replaces a node on Kubernetes.

use std::time::Duration;

use trine_core::level;
use trine_protocol::cache::{Evacuate, Evacuated, ReleaseKeys};
use trine_protocol::client::Client;
use trine_protocol::operations::ask;
use trine_protocol::{Error, ErrorCode, Rpc};

/// The pause while the log ends some of the ownerships.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(20);

/// Releases the keys of a former member in all groups, and returns their number. `is_readmitted`: the node is a member
/// again, with a new data directory. Returns None if the cluster's feature level is too low for that case.
pub(crate) async fn release(
    client: &Client,
    node: &str,
    nodes_version: u64,
    is_readmitted: bool,
) -> Result<Option<u64>, Error> {
    if client.status().await?.level >= level::FORMER_OWNERS {
        return in_all_groups(client, |group| ReleaseKeys::new(group, node, nodes_version)).await.map(Some);
    }
    // The older command cannot tell the node's old keys from those that it has written since its return.
    if is_readmitted {
        return Ok(None);
    }
    evacuate(client, node).await.map(Some)
}

/// Gives up the writes that only this dead node has, in all groups. Returns the number of keys.
pub(crate) async fn evacuate(client: &Client, node: &str) -> Result<u64, Error> {
    in_all_groups(client, |group| Evacuate { group, node: node.to_owned() }).await
}

/// Repeats a request in each group until no key is left there.
async fn in_all_groups<R: Rpc<Answer = Evacuated>>(
    client: &Client,
    request_for: impl Fn(u32) -> R,
) -> Result<u64, Error> {
    let mut released = 0;
    let mut refusal = None;
    for group in 0..client.ring().groups() {
        // Each answer counts the keys that are left, so the largest is how many there were.
        let mut most = 0;
        loop {
            match ask(client, request_for(group)).await {
                Ok(left) if left.keys == 0 => break,
                Ok(left) => most = most.max(left.keys),
                // The node runs, and owns nothing in this group with an earlier data directory. It may in others.
                Err(error) if error.code == ErrorCode::InvalidArgument => {
                    refusal = Some(error);
                    break;
                }
                Err(error) => return Err(error),
            }
            tokio::time::sleep(ASK_AGAIN_AFTER).await;
        }
        released += most;
    }
    match refusal {
        Some(error) if released == 0 => Err(error),
        _ => Ok(released),
    }
}

//! Releases the cache keys of a node that an operator has removed or replaced.
//!
//! A node that can still be reached writes its keys back before it leaves. Otherwise its last writes are lost, and its
//! keys would stay unreadable for good. Only an operator's command gives those writes up. The cluster never does so by
//! itself, not even when it replaces a node on Kubernetes.

use std::collections::BTreeMap;
use std::time::Duration;

use trine_protocol::cache::{Evacuate, Evacuated, ReleaseKeys};
use trine_protocol::client::Client;
use trine_protocol::operations::ask;
use trine_protocol::{Error, ErrorCode, Rpc};

/// The pause while the log ends some of the ownerships.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(20);

/// The number of released keys in each group. The caller keeps it between attempts, because a group whose keys were
/// released by a failed attempt reports none to the next one.
#[derive(Debug, Default)]
pub(crate) struct Tally(BTreeMap<u32, u64>);

impl Tally {
    /// Each answer counts the keys that are left, so the largest is how many there were.
    fn note(&mut self, group: u32, keys_left: u64) {
        let most = self.0.entry(group).or_default();
        *most = keys_left.max(*most);
    }

    fn total(&self) -> u64 {
        self.0.values().sum()
    }
}

/// Releases the keys of a former member in all groups, and returns their number. The node may be a member again,
/// with a new data directory.
pub(crate) async fn release(client: &Client, node: &str, nodes_version: u64, tally: &mut Tally) -> Result<u64, Error> {
    let refusal = in_all_groups(client, tally, |group| ReleaseKeys::new(group, node, nodes_version)).await?;
    // A group refuses while the node still has its bus lease there, so the caller has to try again.
    refusal.map_or(Ok(tally.total()), Err)
}

/// Gives up the writes that only this dead node has, in all groups. Returns the number of keys.
pub(crate) async fn evacuate(client: &Client, node: &str) -> Result<u64, Error> {
    let mut tally = Tally::default();
    match in_all_groups(client, &mut tally, |group| Evacuate { group, node: node.to_owned() }).await? {
        Some(refusal) if tally.total() == 0 => Err(refusal),
        _ => Ok(tally.total()),
    }
}

/// Repeats a request in each group until no key is left there. Returns the refusal of a group, if there was one.
async fn in_all_groups<R: Rpc<Answer = Evacuated>>(
    client: &Client,
    tally: &mut Tally,
    request_for: impl Fn(u32) -> R,
) -> Result<Option<Error>, Error> {
    let mut refusal = None;
    for group in 0..client.ring().groups() {
        loop {
            match ask(client, request_for(group)).await {
                Ok(left) if left.keys == 0 => break,
                Ok(left) => tally.note(group, left.keys),
                // The node runs, and owns nothing in this group with an earlier data directory. It may in others.
                Err(error) if error.code == ErrorCode::InvalidArgument => {
                    refusal = Some(error);
                    break;
                }
                Err(error) => return Err(error),
            }
            tokio::time::sleep(ASK_AGAIN_AFTER).await;
        }
    }
    Ok(refusal)
}

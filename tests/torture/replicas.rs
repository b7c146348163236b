//! Compares the replicas of a group. Clients ask the leader, so only this shows a follower whose state is wrong.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::try_join_all;
use trine_primitives::record;
use trine_protocol::client::Client;
use trine_protocol::cluster::{BackupRead, BackupReplica};
use trine_protocol::error::ErrorCode;
use trine_protocol::operations::answer;
use trine_raft::SnapshotMeta;
use trine_replica::Machine;
use trine_storage::backup::pairs::Pairs;
use trine_testkit::wait;

use crate::torture::ledger::Broken;

/// Longest time until all replicas were read at the same index.
const READ_WITHIN: Duration = Duration::from_secs(180);

type Records = BTreeMap<Vec<u8>, Vec<u8>>;

/// The state store of one replica.
struct Replica {
    index: u64,
    records: Records,
}

/// Replicas keep the same keys of the cache in different records. A machine writes them in one form.
fn canonical(records: Records, index: u64) -> Records {
    let (loaded, mut bodies): (Records, Records) = records.into_iter().partition(|(key, _)| record::is_loaded(key));
    let machine = Machine::restore(0, SnapshotMeta { index, ..SnapshotMeta::default() }, loaded.into_iter());
    bodies.extend(machine.expect("the records of a replica form a state").records());
    bodies
}

async fn read(node: &Client, group: u32) -> Result<Replica, trine_protocol::Error> {
    let backup = answer::<BackupReplica>(node.call(BackupReplica { group, stale: false }).await?)?.backup;
    let (mut records, mut pairs, mut part) = (BTreeMap::new(), Pairs::default(), 0);
    loop {
        let read = answer::<BackupRead>(node.call(BackupRead { backup, part }).await?)?;
        for change in pairs.push(&read.bytes).expect("a backup consists of pairs") {
            match change.value {
                Some(value) => records.insert(change.key, value),
                None => records.remove(&change.key),
            };
        }
        if let Some(stands) = read.stands {
            return Ok(Replica { index: stands.index, records: canonical(records, stands.index) });
        }
        part += 1;
    }
}

/// Checks that these nodes have the same records at the same index of the group's log.
pub(crate) async fn agree(nodes: &[Client], group: u32) -> Result<(), Broken> {
    let what = format!("all replicas of group {group} at one index");
    let replicas = wait::until(&what, READ_WITHIN, async || {
        match try_join_all(nodes.iter().map(|node| read(node, group))).await {
            Ok(replicas) => replicas.iter().all(|it| it.index == replicas[0].index).then_some(Ok(replicas)),
            Err(error) if error.code == ErrorCode::Internal => Some(Err(format!("group {group}: {error}"))),
            Err(_) => None,
        }
    })
    .await?;
    let first = &replicas[0].records;
    for (node, Replica { index, records }) in (1..).zip(&replicas).skip(1) {
        if records != first {
            let key = first.keys().chain(records.keys()).find(|key| first.get(*key) != records.get(*key));
            let [one, other] = [first, records].map(|it| key.and_then(|key| it.get(key)));
            return Err(format!(
                "group {group} at {index}: the record {key:x?} is {one:x?} on node1, and {other:x?} on node{node}"
            ));
        }
    }
    Ok(())
}

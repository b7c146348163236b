//! Whether all replicas of a cluster at rest have the same state: each node leads every group in turn, and what the leader backs up
//! is compared.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::BufReader;

use serde_json::Value;
use trine_cache::Memory;
use trine_primitives::record::{self, prefix};
use trine_storage::backup::pairs::Pairs;
use trine_storage::backup::{Item, Reader};
use trine_testkit::cluster::GROUPS;
use trine_testkit::sandbox::Sandbox;
use trine_testkit::wait;

use crate::PATIENCE;

/// The records of one group by their keys.
type Records = BTreeMap<Vec<u8>, Vec<u8>>;

/// The first bytes of records that change while the cluster is at rest: sessions and the mark of those that have
/// expired, the wall-clock time, which a leader tells the log when its clock has run for a while, and what a rehearsed
/// version writes.
const RESTLESS: [&[u8]; 4] = [b"s", b"alapsed", b"adate", b"aahead"];

/// The leader of each group, as all nodes see it.
fn leaders(sandbox: &Sandbox, endpoints: &str) -> Option<Vec<String>> {
    let ended = sandbox.run(["status", "--json", "--endpoints", endpoints]);
    let status: Value = serde_json::from_str(ended.printed.trim()).ok()?;
    let led = |group: u32| {
        let nodes = status["nodes"].as_array()?;
        let leads = |node: &&Value| {
            let groups = node["groups"].as_array().into_iter().flatten();
            groups.into_iter().any(|it| it["group"] == group && it["role"] == "leader")
        };
        nodes.iter().find(leads)?["node"].as_str().map(str::to_owned)
    };
    (0..GROUPS).map(led).collect()
}

/// Replicas have the same cells of the cache in different runs, so each cell gets a record of its own.
fn with_loose_cells(records: Records) -> Records {
    let (cells, mut records): (Records, Records) =
        records.into_iter().partition(|(key, _)| record::slab_of(key).is_some() || key[0] == prefix::CACHE);
    let mut memory = Memory::default();
    for (key, value) in cells {
        memory.restore(&key, &value).expect("a record of the cache");
    }
    records.extend(memory.records().into_iter().filter(|(key, _)| key[0] == prefix::CACHE));
    records
}

/// Makes a node lead every group, and returns the first result of `work` after which it still does. A calm cluster spreads
/// its leaders by itself, so the node may lose a group before the work ends.
pub(super) fn while_leading<T>(sandbox: &Sandbox, node: usize, mut work: impl FnMut() -> Option<T>) -> T {
    let (endpoints, node) = (sandbox.endpoints(&[1, 2, 3]), format!("node{node}"));
    wait::until_blocking("a node to lead every group", PATIENCE, || {
        for group in 0..GROUPS {
            sandbox.run(["cluster", "transfer", &group.to_string(), &node, "--endpoints", &endpoints]);
        }
        let result = work()?;
        leaders(sandbox, &endpoints)?.iter().all(|leader| *leader == node).then_some(result)
    })
}

/// The state of every group as this node has it.
fn state(sandbox: &Sandbox, endpoints: &str, node: usize) -> Vec<Records> {
    let file = sandbox.folder().join("replica.bak");
    let path = file.display().to_string();
    while_leading(sandbox, node, || {
        (sandbox.run(["backup", &path, "--force", "--endpoints", endpoints]).code == 0).then_some(())
    });
    let mut reader = Reader::open(BufReader::new(File::open(file).expect("the backup"))).expect("it is whole");
    let mut groups: Vec<Records> = Vec::new();
    let (mut records, mut pairs) = (Records::new(), Pairs::default());
    while let Some(item) = reader.next_item().expect("it is whole") {
        match item {
            Item::Bytes(_, bytes) => {
                for change in pairs.push(&bytes).expect("pairs") {
                    match change.value {
                        Some(value) => drop(records.insert(change.key.to_vec(), value.to_vec())),
                        None => drop(records.remove(&change.key[..])),
                    }
                }
            }
            Item::GroupEnd(_) => {
                records.retain(|key, _| !RESTLESS.iter().any(|start| key.starts_with(start)));
                groups.push(with_loose_cells(std::mem::take(&mut records)));
            }
        }
    }
    groups
}

fn differences(one: &Records, two: &Records) -> Vec<String> {
    let differs = |key: &&Vec<u8>| one.get(*key) != two.get(*key);
    let show = |bytes: Option<&Vec<u8>>| bytes.map(|bytes| bytes.escape_ascii().to_string());
    let describe = |key: &Vec<u8>| format!("{}: {:?} {:?}", key.escape_ascii(), show(one.get(key)), show(two.get(key)));
    one.keys().chain(two.keys().filter(|key| !one.contains_key(*key))).filter(differs).map(describe).collect()
}

/// Fails if two replicas differ.
pub(crate) fn assert_they_agree(sandbox: &Sandbox) {
    let endpoints = sandbox.endpoints(&[1, 2, 3]);
    let of_all = || [1, 2, 3].map(|node| state(sandbox, &endpoints, node));
    // A leader may still plan a schedule. The cluster was at rest if the first node has the same state afterwards.
    let [first, others @ ..] = wait::until_blocking("the cluster to be at rest", PATIENCE, || {
        Some(of_all()).filter(|[first, others @ ..]| {
            if others.iter().all(|it| it == first) {
                return true;
            }
            let again = state(sandbox, &endpoints, 1);
            let changed: Vec<String> = first.iter().zip(&again).flat_map(|(one, two)| differences(one, two)).collect();
            println!("records that have changed meanwhile: {changed:#?}");
            changed.is_empty()
        })
    });
    assert!(first.iter().all(|records| !records.is_empty()), "there is state to compare");
    for other in others {
        for (group, (one, two)) in first.iter().zip(&other).enumerate() {
            let different = differences(one, two);
            assert!(different.is_empty(), "replicas of group {group} differ in {different:#?}");
        }
    }
}

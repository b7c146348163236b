//! The command language of the scripts in `src/raft/scripts`.
//!
//! | command | effect |
//! | --- | --- |
//! | `cluster nodes=3` | starts nodes with empty disks, or leaves them stopped with `down`. Options: `disk=manual`, `snapshots=manual`; `voters=3` makes the first three the initial group; limits `window=`, `append=`, `uncommitted=`, `chunk=`, `reads=`; `news=10` delays commit notices by 10 ms; `first=2` sets the preferred leader; `seed=7` |
//! | `disk 2 term=3 vote=1 log=1.1.2` | sets the disk of a stopped node; `log` lists the terms of its entries; `keep=1` deletes everything after entry 1 |
//! | `start 2`, `crash 2 [synced=1]` | starts from disk; stops, and loses all unsynced writes but the first `synced` |
//! | `replace 3 life=5` | gives a stopped node an empty disk and a new incarnation |
//! | `drift 2 ppm=10000`, `wall 2 by=5000` | makes the monotonic clock 1 % fast from the start; moves the wall clock forward by 5000 ms |
//! | `campaign 1` | advances time until the election timeout of node 1, and of no other, has run out |
//! | `elect 1` | `campaign`, then `settle` |
//! | `propose 1 x y` | proposes commands one after the other; `bytes=1000` proposes one of that size |
//! | `deliver [to=2] [from=1] [only=Append] [count=1] [together]` | delivers the messages in transit that match; `together` asks for `ready()` only after the last one |
//! | `stabilize`, `settle` | delivers until no message is in transit; the same, and completes all writes |
//! | `drop`, `repeat`, `swap` | loses, duplicates or reverses messages in transit, with the same filters as `deliver` |
//! | `wait 100`, `tick 1 2`, `heartbeat 1` | advances time by milliseconds; ticks without advancing time; advances 100 ms and ticks |
//! | `cut 1 2`, `isolate 1`, `split 1 2`, `heal` | cuts one direction of a link; all links of a node; all links between these nodes and the others; restores all links |
//! | `persist 2 [count=1]` | completes writes in flight; `together` reports only the last one; `again=1` repeats an earlier report |
//! | `compact 1 5`, `transfer 1 [to=3]` | calls the function of that name |
//! | `provide 1` | with `snapshots=manual`, supplies the piece that the node has asked for |
//! | `change 1 voters=1.2.4 [learners=5]`, `read 1 7` | changes the membership, where `3:5` is node 3 in incarnation 5; requests a read with ticket 7 |
//! | `step 2 from=1 term=3 append prev=3@1 log=2.2 commit=3 round=1` | delivers a made-up message to node 2; `send` puts it in transit instead; `life=5` and `as=5` set the incarnation of the receiver and the sender |
//! | `flights` | shows the messages in transit |
//! | `status`, `members`, `votes`, `logs`, `stamps`, `walls`, `progress 1`, `lags 1`, `lease 1`, `counts 1`, `size 1` | shows one node, or all |

mod message;
mod network;
mod show;

use std::collections::BTreeSet;
use std::error::Error;

use bytes::Bytes;
use goldenscript::{ArgumentConsumer, Command, Context};
use trine_primitives::ids::{Incarnation, NodeId, ReplicaId};

use super::cluster::{Cluster, Disk, Flight, Member};
use super::trace;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// Runs one script.
#[derive(Default)]
pub(super) struct Runner {
    cluster: Option<Cluster>,
}

impl goldenscript::Runner for Runner {
    type Command = Command;

    fn run(&mut self, command: &Command, _: &Context) -> Result<String> {
        let mut arguments = command.consume_args();
        if command.name == "cluster" {
            self.cluster = Some(new_cluster(&mut arguments)?);
        }
        let cluster = self.cluster.as_mut().ok_or("the first command is 'cluster'")?;
        let shown = match command.name.as_str() {
            "cluster" => String::new(),
            name if show::COMMANDS.contains(&name) => show::show(cluster, name, &mut arguments)?,
            "deliver" | "drop" | "repeat" | "swap" | "stabilize" => {
                network::network(cluster, &command.name, &mut arguments)?;
                String::new()
            }
            name => act(cluster, name, &mut arguments)?,
        };
        arguments.reject_next()?;
        let lines = std::mem::take(cluster.trace.as_mut().expect("scripts are traced"));
        let mut output = lines.join("\n");
        if !output.is_empty() {
            output.push('\n');
        }
        Ok(output + &shown)
    }
}

fn new_cluster(arguments: &mut ArgumentConsumer<'_>) -> Result<Cluster> {
    let mut number = |key: &str| arguments.take_key(key).map(str::parse::<usize>).transpose();
    let nodes = number("nodes")?.ok_or("nodes=")?;
    let (window, append, uncommitted) = (number("window")?, number("append")?, number("uncommitted")?);
    let chunk = number("chunk")?;
    let (first, seed) = (number("first")?, number("seed")?.unwrap_or(1));
    let news_ms = number("news")?.unwrap_or(0) as u64;
    let (voters, reads) = (number("voters")?.unwrap_or(nodes), number("reads")?);
    let mut cluster = Cluster::new(nodes, seed as u64, |config| {
        config.voters.truncate(voters);
        config.reads_max = reads.unwrap_or(config.reads_max);
        config.commit_notice_delay_us = news_ms * 1_000;
        config.preferred_leader = first.map(NodeId::numbered);
        config.in_flight_max = window.unwrap_or(config.in_flight_max);
        config.append_bytes_max = append.unwrap_or(config.append_bytes_max);
        config.uncommitted_bytes_max = uncommitted.unwrap_or(config.uncommitted_bytes_max);
        config.snapshot_chunk_bytes = chunk.unwrap_or(config.snapshot_chunk_bytes);
    });
    let mut is_manual = |key: &str| arguments.take_key(key).is_some_and(|value| value == "manual");
    cluster.disks_are_instant = !is_manual("disk");
    cluster.snapshots_are_instant = !is_manual("snapshots");
    if arguments.next_pos() != Some("down") {
        for id in cluster.ids() {
            cluster.start(id);
        }
    }
    cluster.trace = Some(Vec::new());
    Ok(cluster)
}

fn node(arguments: &mut ArgumentConsumer<'_>) -> Result<NodeId> {
    let number: usize = arguments.next_pos().ok_or("which node?")?.parse()?;
    Ok(NodeId::numbered(number))
}

/// The nodes given as arguments, or all nodes.
fn nodes(cluster: &Cluster, arguments: &mut ArgumentConsumer<'_>) -> Result<Vec<NodeId>> {
    let mut named = Vec::new();
    while let Some(number) = arguments.next_pos() {
        named.push(NodeId::numbered(number.parse()?));
    }
    Ok(if named.is_empty() { cluster.ids() } else { named })
}

fn member(cluster: &mut Cluster, id: NodeId) -> Result<&mut Member> {
    Ok(cluster.members.get_mut(&id).ok_or("no such node")?)
}

fn key<T: std::str::FromStr<Err: Error + 'static>>(
    arguments: &mut ArgumentConsumer<'_>,
    key: &str,
) -> Result<Option<T>> {
    Ok(arguments.take_key(key).map(str::parse).transpose()?)
}

fn act(cluster: &mut Cluster, name: &str, arguments: &mut ArgumentConsumer<'_>) -> Result<String> {
    match name {
        "heal" => cluster.cut.clear(),
        "settle" => cluster.settle(),
        "split" => {
            let side = nodes(cluster, arguments)?;
            let apart = |one: &NodeId, other: &NodeId| side.contains(one) != side.contains(other);
            let ids = cluster.ids();
            let links = ids.iter().flat_map(|from| ids.iter().map(move |to| (*from, *to)));
            cluster.cut.extend(links.filter(|(from, to)| apart(from, to)));
        }
        "wait" => cluster.now_us += arguments.next_pos().ok_or("how long?")?.parse::<u64>()? * 1000,
        "tick" => {
            for id in nodes(cluster, arguments)? {
                cluster.input(id, |raft, now| raft.tick(now));
            }
        }
        _ => {
            let id = node(arguments)?;
            return act_at(cluster, name, id, arguments);
        }
    }
    Ok(String::new())
}

fn act_at(cluster: &mut Cluster, name: &str, id: NodeId, arguments: &mut ArgumentConsumer<'_>) -> Result<String> {
    match name {
        "start" => cluster.start(id),
        "crash" => cluster.crash(id, key(arguments, "synced")?.unwrap_or(0)),
        "disk" => prepare_disk(cluster, id, arguments)?,
        "campaign" | "elect" => {
            cluster.now_us += 1_300_000;
            cluster.input(id, |raft, now| raft.tick(now));
            if name == "elect" {
                cluster.settle();
            }
        }
        "propose" => return propose(cluster, id, arguments),
        "heartbeat" => {
            cluster.now_us += 100_000;
            cluster.input(id, |raft, now| raft.tick(now));
        }
        "cut" => {
            let to = node(arguments)?;
            cluster.cut.insert((id, to));
        }
        "isolate" => {
            for other in cluster.ids() {
                cluster.cut.insert((id, other));
                cluster.cut.insert((other, id));
            }
        }
        "persist" => persist(cluster, id, arguments)?,
        "drift" => member(cluster, id)?.drift_ppm = key(arguments, "ppm")?.ok_or("ppm=")?,
        "wall" => member(cluster, id)?.wall_ahead_ms += key::<i64>(arguments, "by")?.ok_or("by=")?,
        "compact" => {
            let index = arguments.next_pos().ok_or("up to which index?")?.parse()?;
            let base = cluster.compact(id, index).ok_or("it is down")?;
            return Ok(format!("n{} begins after {}\n", trace::number(id), trace::meta(&base)));
        }
        "provide" => cluster.provide(id),
        "transfer" => {
            let target = key(arguments, "to")?.map(NodeId::numbered);
            cluster.input(id, |raft, now| match target {
                Some(target) => raft.transfer_to(now, target),
                None => raft.transfer(now),
            });
        }
        "replace" => {
            let life = Incarnation(key(arguments, "life")?.ok_or("life=")?);
            let member = member(cluster, id)?;
            (member.config.incarnation, member.disk) = (life, Disk::default());
        }
        "change" => {
            let (voters, learners) = (replicas(arguments, "voters")?, replicas(arguments, "learners")?);
            let result = cluster.input(id, |raft, now| raft.change_membership(now, voters, learners));
            return Ok(refusal(id, result.ok_or("it is down")?));
        }
        "read" => {
            let ticket = arguments.next_pos().ok_or("which number?")?.parse()?;
            return Ok(refusal(id, cluster.read(id, ticket).ok_or("it is down")?));
        }
        "step" | "send" => {
            let from = NodeId::numbered(key(arguments, "from")?.ok_or("from=")?);
            let flight = Flight { from, to: id, message: message::message(arguments)? };
            if name == "step" {
                cluster.arrive(flight);
            } else {
                cluster.flights.push(flight);
            }
        }
        _ => return Err(format!("no command '{name}'").into()),
    }
    Ok(String::new())
}

fn refusal<T, E: std::fmt::Debug>(id: NodeId, result: std::result::Result<T, E>) -> String {
    let refusal = |error| format!("n{} refuses: {error:?}\n", trace::number(id));
    result.err().map(refusal).unwrap_or_default()
}

/// Parses replicas such as `1.2.3:5`: first nodes 1 and 2, and node 3 in incarnation 5.
fn replicas(arguments: &mut ArgumentConsumer<'_>, key: &str) -> Result<BTreeSet<ReplicaId>> {
    let replica = |text: &str| {
        let (number, life) = text.split_once(':').unwrap_or((text, "0"));
        Ok(ReplicaId { node: NodeId::numbered(number.parse()?), incarnation: Incarnation(life.parse()?) })
    };
    arguments.take_key(key).map_or(Ok(BTreeSet::new()), |text| text.split('.').map(replica).collect())
}

fn propose(cluster: &mut Cluster, id: NodeId, arguments: &mut ArgumentConsumer<'_>) -> Result<String> {
    let mut proposals = Vec::new();
    if let Some(bytes) = key::<usize>(arguments, "bytes")? {
        proposals.push(Bytes::from(vec![b'x'; bytes]));
    }
    while let Some(text) = arguments.next_pos() {
        proposals.push(Bytes::copy_from_slice(text.as_bytes()));
    }
    let results =
        cluster.input(id, |raft, now| proposals.into_iter().map(|data| raft.propose(now, data)).collect::<Vec<_>>());
    Ok(results.ok_or("it is down")?.into_iter().map(|result| refusal(id, result)).collect())
}

fn persist(cluster: &mut Cluster, id: NodeId, arguments: &mut ArgumentConsumer<'_>) -> Result<()> {
    let count = key(arguments, "count")?.unwrap_or(usize::MAX);
    if let Some(sequence) = key(arguments, "again")? {
        cluster.input(id, |raft, now| raft.persisted(now, sequence));
    } else if arguments.next_pos() == Some("together") {
        cluster.sync_together(id, count);
    } else {
        cluster.sync(id, count);
    }
    Ok(())
}

fn prepare_disk(cluster: &mut Cluster, id: NodeId, arguments: &mut ArgumentConsumer<'_>) -> Result<()> {
    let disk = &mut member(cluster, id)?.disk;
    if let Some(last) = key::<u64>(arguments, "keep")? {
        disk.entries.retain(|entry| entry.index <= last);
        return Ok(());
    }
    disk.hard_state.term = key(arguments, "term")?.unwrap_or(disk.hard_state.term);
    disk.hard_state.vote = key(arguments, "vote")?.map(|number| ReplicaId::founder(NodeId::numbered(number)));
    if let Some(terms) = arguments.take_key("log") {
        disk.entries = message::entries(1, terms)?;
        disk.hard_state.term = disk.hard_state.term.max(disk.entries.last().map_or(0, |entry| entry.term));
    }
    Ok(())
}

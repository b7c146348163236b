//! `trine restore --rehearse`: restores a backup to a temporary directory, starts one node on it, counts, and ends it.
//!
//! # Invariants
//! - The node knows no address but its own, on loopback. It inherits no variable, so no Redis and no file of settings,
//!   and it requires a secret that only this process has.
//! - The node ends with this process. So does the directory; if this process is killed, the next rehearsal removes it.

use std::fs::{self, File};
use std::io;
use std::net::TcpListener;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use serde_json::Value;
use tokio::process::{Child, Command};
use tokio_util::sync::CancellationToken;
use trine_gateway::paging;
use trine_platform::program;
use trine_protocol::cache::ListKeys;
use trine_protocol::client::{Client, ClientConfig};
use trine_protocol::lock::ListLocks;
use trine_protocol::queue::QueueLine;
use trine_protocol::{Error, operations};
use trine_runtime::clock;
use trine_settings::{MEMORY_MB_MIN, Member, roster_of};
use trine_storage::Restoring;
use trine_storage::backup::Wishes;

use super::Restore;
use crate::admin::backup::{Checked, no_temporary, object, text};
use crate::admin::scratch::Scratch;
use crate::terminal::signals::StopSignals;
use crate::terminal::{Exit, Failure, human};

const PREFIX: &str = "trine-rehearsal-";
/// Time for the node to start and answer, beyond the time of the restore, which has read the same records.
const START_MAX: Duration = Duration::from_secs(120);
/// Time between two questions whether the node is ready.
const ASK_EVERY: Duration = Duration::from_millis(100);

/// What the copy has, under the names of `--json`.
type Counts = [(&'static str, u64); 8];

/// Returns the report for people and for programs.
pub(super) async fn run(checked: Checked) -> Result<(String, Value), Failure> {
    let mut signals = StopSignals::new()?;
    let stop = CancellationToken::new();
    let stopper = stop.clone();
    tokio::spawn(async move {
        signals.recv().await;
        stopper.cancel();
    });
    let Checked { source, backup, .. } = &checked;
    let (text, mut object) = (text(&source.path, backup), object("rehearsed", &source.path, backup));
    let age = human::span(clock::wall_ms().saturating_sub(backup.header.begun_ms));
    let begun_us = clock::mono_us();
    let counts = rehearse(checked, &stop).await;
    if stop.is_cancelled() {
        return Err(Failure::new(Exit::NotDone, "a signal has stopped the rehearsal"));
    }
    let counts = counts?;
    let took_ms = (clock::mono_us() - begun_us) / 1_000;
    object["took_ms"] = took_ms.into();
    object["counts"] = Value::from_iter(counts);
    let counts = counts.map(|(name, count)| format!("{} {count}", name.replace('_', " "))).join(", ");
    let took = human::span(took_ms);
    Ok((format!("{text}\nrehearsed in {took}: the backup is {age} old, and a node serves it\n  {counts}"), object))
}

fn failed(why: impl std::fmt::Display) -> Failure {
    Failure::failed(format!("the rehearsal failed: {why}"))
}

async fn rehearse(checked: Checked, stop: &CancellationToken) -> Result<Counts, Failure> {
    let folder = Scratch::new(PREFIX, "rehearsing").map_err(no_temporary)?;
    let (ports, addresses) = free_ports().map_err(failed)?;
    let listed = format!("rehearsal,{}", addresses.join(","));
    let member: Member = listed.parse().map_err(failed)?;
    let groups = checked.backup.header.groups;
    let begun_us = clock::mono_us();
    let (data, stopped) = (folder.path().join("data"), stop.clone());
    let restoring = tokio::task::spawn_blocking(move || {
        // No client sees a token of the copy, so the clock does not matter.
        let old = checked.roster().cloned().unwrap_or_default();
        let restore = Restore { stop: stopped, ..Restore::new(&checked, &old, Wishes::default(), None)? };
        let (nodes, roster) = ([(member.name, data)], roster_of(&[member], 1));
        restore.nodes(&nodes, &roster, |data, claim, bootstrap| Restoring::begin(data, claim, bootstrap))
    });
    restoring.await.map_err(failed)??;
    let patience = START_MAX + Duration::from_micros(clock::mono_us() - begun_us);
    let mut secret = [0; 32];
    getrandom::fill(&mut secret).map_err(failed)?;
    let secret = hex::encode(secret);
    drop(ports);
    let mut node = start(folder.path(), &listed, groups, &secret).map_err(failed)?;
    // `wait` would close the pipe, which ends the node.
    let _input = node.stdin.take();
    let mut config = ClientConfig::new(vec![addresses[0].clone()]);
    config.credentials = secret.into_bytes().into();
    let counts = tokio::select! {
        counts = tokio::time::timeout(patience, count(config)) => match counts {
            Ok(counts) => counts.map_err(|error| format!("the node does not answer: {error}")),
            Err(_) => Err(format!("the node is not ready after {} s", patience.as_secs())),
        },
        status = node.wait() => Err(format!("the node has ended with {}", status.map_err(failed)?)),
        () = stop.cancelled() => Err("a signal came".to_owned()),
    };
    // This fails only for a node that has ended.
    let _ = node.kill().await;
    counts.map_err(|why| {
        let log = fs::read_to_string(folder.path().join("log")).unwrap_or_default();
        failed(format!("{why}; its last line is: {}", log.lines().last().unwrap_or_default()))
    })
}

/// The three addresses of a member, and the sockets that reserve them.
fn free_ports() -> io::Result<(Vec<TcpListener>, Vec<String>)> {
    let reserve = |_| {
        let port = TcpListener::bind("127.0.0.1:0")?;
        port.local_addr().map(|address| (port, address.to_string()))
    };
    (0..3).map(reserve).collect()
}

fn start(folder: &Path, member: &str, groups: u32, secret: &str) -> io::Result<Child> {
    Command::new(program()?)
        .env_clear()
        .env("TRINE_CREDENTIALS", secret)
        .args(["serve", "--node=rehearsal", "--member", member, "--replicas=1", "--threads=1", "--until-stdin-closes"])
        .args([format!("--groups={groups}"), format!("--memory-mb={MEMORY_MB_MIN}")])
        // The copy must evict nothing, whatever limit its cluster had.
        .arg(format!("--cache-mb={}", u32::MAX))
        .arg("--data-dir")
        .arg(folder.join("data"))
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(File::create(folder.join("log"))?)
        .process_group(0)
        .kill_on_drop(true)
        .spawn()
}

/// Waits until the node is ready, and asks it as a client does.
async fn count(config: ClientConfig) -> Result<Counts, Error> {
    let client = loop {
        if let Ok(client) = Client::connect(config.clone()).await
            && client.status().await.is_ok_and(|status| status.groups.iter().all(|group| group.ready))
        {
            break client;
        }
        tokio::time::sleep(ASK_EVERY).await;
    };
    let groups = client.ring().groups();
    let queues = operations::list(&client, groups).await?;
    let (mut locks, mut keys) = (0, 0);
    for group in 0..groups {
        paging::each(&client, ListLocks { group, prefix: String::new(), after: String::new() }, &mut |_| locks += 1)
            .await?;
        paging::each(&client, ListKeys { group, prefix: String::new(), after: String::new() }, &mut |_| keys += 1)
            .await?;
    }
    let messages = |state: fn(&QueueLine) -> u64| queues.iter().map(state).sum::<u64>();
    Ok([
        ("queues", queues.len() as u64),
        ("ready", messages(|queue| queue.ready)),
        ("in_flight", messages(|queue| queue.in_flight)),
        ("delayed", messages(|queue| queue.delayed)),
        ("dead", messages(|queue| queue.dead)),
        ("schedules", client.schedules("").await?.len() as u64),
        ("locks", locks),
        ("cache_keys", keys),
    ])
}

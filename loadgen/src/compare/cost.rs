//! The rows about what work costs: the memory and the CPU time for loading keys, and for doing nothing.
//!
//! # Invariants
//! - A measurement begins and ends when the servers have settled, so work that they do after answering counts.
//! - A failed write fails the run: the figures are per key, and every key must be there.
//!
//! # Caveats
//! - Resident memory includes what an allocator keeps, and not the kernel's cache of files.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rand::{Rng as _, SeedableRng as _};
use rand_xoshiro::Xoshiro256PlusPlus;
use tokio::task::JoinSet;

use crate::clock;
use crate::failure::Failure;

use super::figures::Sample;
use super::processes::Processes;
use super::rows::Load;
use super::systems::Loads;

/// Servers have settled when they use less than a tenth of a core for this long.
const SETTLED: Duration = Duration::from_millis(500);
/// The measurement goes on after this many such periods, even if they never do.
const SETTLES_MAX: u32 = 60;
/// Different values, which are slices of the same random bytes.
const VALUES: usize = 64 * 1024;

fn unreadable() -> Failure {
    let text = "its processes cannot be read: they must run on this machine, as this user".into();
    Failure { name: "Unreadable", unknown: false, text }
}

/// Waits until the servers have settled. Returns the CPU time that they have used so far.
async fn settle(servers: &Processes) -> Result<Duration, Failure> {
    let mut used = servers.cpu_time().ok_or_else(unreadable)?;
    for _ in 0..SETTLES_MAX {
        tokio::time::sleep(SETTLED).await;
        let before = std::mem::replace(&mut used, servers.cpu_time().ok_or_else(unreadable)?);
        if used.saturating_sub(before) < SETTLED / 10 {
            break;
        }
    }
    Ok(used)
}

/// Measures the servers at these addresses while nobody uses them.
pub(super) async fn idle(addresses: Vec<String>, seconds: Duration) -> Result<Sample, Failure> {
    let servers = Processes::serving(&addresses).ok_or_else(unreadable)?;
    settle(&servers).await?;
    let (before, started) = (servers.threads(), clock::now());
    tokio::time::sleep(seconds).await;
    let used = servers.threads().since(&before).ok_or_else(unreadable)?;
    let server_us = Some(used.as_secs_f64() * 1e6 / (clock::now() - started).as_secs_f64());
    Ok(Sample { rate: 1.0, server_us, ..Sample::default() })
}

/// Loads keys into a system that has none.
pub(super) async fn load<S: Loads>(system: S, load: Load, clients: usize) -> Result<Sample, Failure> {
    let mut connections = Vec::new();
    for number in 0..clients {
        connections.push(system.connect(number).await?);
    }
    let servers = Processes::serving(system.addresses()).ok_or_else(unreadable)?;
    let used_before = settle(&servers).await?;
    let bytes_before = servers.resident_bytes().ok_or_else(unreadable)?;
    let (started, own_before) = (clock::now(), clock::cpu_time());
    write(system, connections, load).await?;
    let (took, own) = (clock::now() - started, clock::cpu_time().saturating_sub(own_before));
    let used = settle(&servers).await?.saturating_sub(used_before);
    let grown = largest_growth(&bytes_before, &servers.resident_bytes().ok_or_else(unreadable)?);
    let keys = load.keys as f64;
    Ok(Sample {
        rate: keys / took.as_secs_f64(),
        server_us: Some(used.as_secs_f64() * 1e6 / keys),
        client_us: Some(own.as_secs_f64() * 1e6 / keys),
        bytes: Some(grown as f64 / keys),
        ..Sample::default()
    })
}

fn largest_growth(before: &[u64], after: &[u64]) -> u64 {
    after.iter().zip(before).map(|(after, before)| after.saturating_sub(*before)).max().unwrap_or(0)
}

/// Writes every key once. The connections take the batches in turn.
async fn write<S: Loads>(system: S, connections: Vec<S::Connection>, load: Load) -> Result<(), Failure> {
    let mut random = vec![0; VALUES + load.value_bytes];
    Xoshiro256PlusPlus::seed_from_u64(1).fill_bytes(&mut random);
    let (system, random, clients) = (Arc::new(system), Bytes::from(random), connections.len());
    let mut writers: JoinSet<Result<(), Failure>> = JoinSet::new();
    for (number, connection) in connections.into_iter().enumerate() {
        let (system, random) = (Arc::clone(&system), random.clone());
        writers.spawn(async move {
            for first in (number * load.batch..load.keys).step_by(clients * load.batch) {
                system.write_all(&connection, batch(load, first, &random)).await?;
            }
            Ok(())
        });
    }
    writers.join_all().await.into_iter().collect()
}

fn batch(load: Load, first: usize, random: &Bytes) -> Vec<(String, Bytes)> {
    let value = |key: usize| random.slice(key % VALUES..key % VALUES + load.value_bytes);
    (first..load.keys.min(first + load.batch)).map(|key| (format!("key:{key}"), value(key))).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::Mutex;

    use super::super::systems::System;
    use super::*;

    type Batch = Vec<(String, Bytes)>;

    /// Notes the batches that it gets, and refuses the one with this key.
    #[derive(Clone, Default)]
    struct Noting {
        batches: Arc<Mutex<Vec<Batch>>>,
        refused: &'static str,
    }

    impl System for Noting {
        type Connection = ();

        fn addresses(&self) -> &[String] {
            &[]
        }

        async fn connect(&self, _number: usize) -> Result<(), Failure> {
            Ok(())
        }
    }

    impl Loads for Noting {
        async fn write_all(&self, (): &(), values: Vec<(String, Bytes)>) -> Result<(), Failure> {
            if values.iter().any(|(key, _)| key == self.refused) {
                return Err(Failure { name: "Full", unknown: false, text: "no room left".into() });
            }
            self.batches.lock().unwrap().push(values);
            Ok(())
        }
    }

    const LOAD: Load = Load { keys: 1_003, value_bytes: 100, batch: 250 };

    #[tokio::test]
    async fn every_key_is_written_once_with_a_value_of_its_own() {
        let system = Noting::default();
        write(system.clone(), vec![(); 3], LOAD).await.unwrap();
        let batches = system.batches.lock().unwrap().clone();
        let mut sizes: Vec<usize> = batches.iter().map(Vec::len).collect();
        sizes.sort_unstable();
        assert_eq!(sizes, [3, 250, 250, 250, 250]);
        let (keys, values): (BTreeSet<String>, BTreeSet<Bytes>) = batches.into_iter().flatten().unzip();
        assert_eq!((keys.len(), values.len()), (1_003, 1_003));
        assert!(values.iter().all(|value| value.len() == 100));
    }

    #[tokio::test]
    async fn one_refused_batch_or_unreadable_servers_fail_the_run() {
        let system = Noting { refused: "key:1002", ..Noting::default() };
        assert_eq!(write(system.clone(), vec![(); 3], LOAD).await.unwrap_err().name, "Full");
        assert_eq!(load(system, LOAD, 3).await.unwrap_err().name, "Unreadable");
    }

    #[test]
    fn the_node_that_grew_most_counts_and_not_the_largest() {
        assert_eq!(largest_growth(&[900, 100, 500], &[950, 400, 450]), 300);
    }
}

//! Power cuts at moments that a random cut seldom meets. Each test fails unless its nodes reach the moment.

use std::fs;

use trine_testkit::turn::Turn;

use crate::torture::cluster::{Aim, Cluster};
use crate::torture::disk::{Cut, Disk, FileSystem, Mounted};
use crate::torture::random::Random;
use crate::torture::{number, seed};

/// A follower that misses so many messages of an import needs a snapshot. They fill the log more than twice.
const BEHIND_MESSAGES: u64 = 60_000;
/// The messages that a node has imported before its state store is rewritten, and the size of a file that is due then.
const REWRITTEN_MESSAGES: u64 = 20_000;
const MOSTLY_DEAD_BYTES: u64 = 160 << 20;
/// The node that falls behind.
const FOLLOWER: usize = 2;

/// The numbers of the databases that a node has, each with whether it is complete.
fn databases(cluster: &Cluster<Disk>) -> Vec<(u64, bool)> {
    let entries = fs::read_dir(cluster.data(0).join("state")).expect("the state store").flatten();
    let database = |entry: fs::DirEntry| {
        let number = entry.file_name().to_str()?.strip_prefix("sled-")?.parse().ok()?;
        Some((number, entry.path().join("whole").exists()))
    };
    let mut databases: Vec<(u64, bool)> = entries.filter_map(database).collect();
    databases.sort_unstable();
    databases
}

/// Cuts the power of a new node in its first rewrite: before a sync, counted from that of this file of the new database.
/// Returns the databases at that moment.
async fn cut_a_rewrite(file: &str, number: u64, random: Random) -> Vec<(u64, bool)> {
    let mut cluster = Cluster::found(vec![Disk::new()], random).await;
    cluster.aim(0, &Aim::Sync { number, from: format!("/state/sled-2{file}") });
    let load = cluster.import().await;
    cluster.until("an import", async |it| it.ledger.lock().import.messages() > REWRITTEN_MESSAGES).await;
    // A store that only grows is not rewritten. Unused space at its end makes it mostly dead.
    let database = fs::File::options().write(true).open(cluster.data(0).join("state/sled-1/db"));
    database.and_then(|file| file.set_len(MOSTLY_DEAD_BYTES)).expect("the first database");
    cluster.until("a rewrite", async |it| it.hits() == 1).await;
    let found = databases(&cluster);
    println!("sync {number} of a rewrite: {found:?}");
    cluster.survive(load, Cut::Some).await;
    found
}

/// Keeps the follower away until the log has left it behind.
async fn leave_behind(cluster: &mut Cluster<Disk>) {
    cluster.cut(&[FOLLOWER], Cut::Some).await;
    let enough = cluster.ledger.lock().import.messages() + BEHIND_MESSAGES;
    let load = cluster.import().await;
    cluster.until("a long import", async |it| it.ledger.lock().import.messages() > enough).await;
    load.stop().await;
}

/// Starts the follower, and cuts its power at this moment or after it has installed a snapshot. Returns whether the
/// moment came first.
async fn cut_a_snapshot(cluster: &mut Cluster<Disk>, aim: &Aim) -> bool {
    cluster.aim(FOLLOWER, aim);
    cluster.start().await;
    cluster.until("a snapshot", async |it| it.hits() == 1 || it.snapshots_installed(FOLLOWER) > 0.0).await;
    let is_hit = cluster.hits() == 1;
    println!("{aim:?} in a snapshot: {is_hit}");
    cluster.cut(&[FOLLOWER], Cut::Some).await;
    is_hit
}

/// This test fails if sled's syncs are not real.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cut_in_a_checkpoint_that_reuses_segments_takes_nothing() {
    let _turn = Turn::busy();
    let mut cluster = Cluster::found(vec![Disk::new()], seed()).await;
    cluster.survive_at(&Aim::Reuse(1), Cut::All).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: imports much"]
async fn cuts_anywhere_in_large_checkpoints_take_nothing() {
    let _turn = Turn::busy();
    let random = seed();
    for life in 0..number("TRINE_LIVES", 3) {
        let mut cluster = Cluster::found(vec![Disk::new()], random.part(life)).await;
        cluster.survive_at(&Aim::Reuse(1), Cut::Some).await;
        for _ in 0..5 {
            let aim = Aim::Segment(1 + cluster.random.below(6));
            cluster.survive_at(&aim, Cut::Some).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: imports much"]
async fn a_cut_at_each_sync_of_a_rewrite_takes_nothing() {
    let _turn = Turn::busy();
    let random = seed();
    let mut has_seen_two = false;
    for number in 1.. {
        let found = cut_a_rewrite("", number, random.part(number)).await;
        has_seen_two |= matches!(found[..], [(_, true), (_, true)]);
        if found.len() == 1 {
            break;
        }
    }
    assert!(has_seen_two, "a cut falls between the new marker and the removal of the old database");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cut_in_a_rewrite_takes_nothing() {
    let _turn = Turn::busy();
    // The new marker has its name, which is not durable yet.
    assert_eq!(cut_a_rewrite("/whole", 2, seed()).await, [(1, true), (2, true)]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: imports on three nodes"]
async fn a_cut_while_a_snapshot_arrives_takes_nothing() {
    let _turn = Turn::busy();
    let mut cluster = Cluster::found(vec![Disk::new(), Disk::new(), Disk::new()], seed()).await;
    leave_behind(&mut cluster).await;
    assert!(cut_a_snapshot(&mut cluster, &Aim::Segment(1)).await, "sled begins a segment before the install");
    // This moment never comes, so the follower has to install a snapshot: it had none at the first cut.
    assert!(!cut_a_snapshot(&mut cluster, &Aim::Segment(1_000)).await);
    cluster.check().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: imports much"]
async fn a_cut_at_each_sync_of_a_snapshot_takes_nothing() {
    let _turn = Turn::busy();
    let random = seed();
    for number in 1.. {
        let mut cluster = Cluster::found(vec![Disk::new(), Disk::new(), Disk::new()], random.part(number)).await;
        leave_behind(&mut cluster).await;
        let is_hit = cut_a_snapshot(&mut cluster, &Aim::Sync { number, from: "/state/".to_owned() }).await;
        cluster.check().await;
        if !is_hit {
            return assert!(number > 1, "an install syncs");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "privileged: mounts file systems"]
async fn three_nodes_on_ext4_and_xfs_survive_power_cuts() {
    let _turn = Turn::alone();
    let machines = vec![
        Mounted::new(FileSystem::Ext4),
        Mounted::with_state_apart(FileSystem::Ext4),
        Mounted::with_state_apart(FileSystem::Xfs),
    ];
    let mut cluster = Cluster::found(machines, seed()).await;
    for _ in 0..3 {
        let enough = cluster.ledger.lock().acknowledged + 200 + cluster.random.below(2_000);
        let load = cluster.load().await;
        cluster.until("answers", async |it| it.ledger.lock().acknowledged > enough).await;
        cluster.survive(load, Cut::Some).await;
    }
    cluster.survive_at(&Aim::Reuse(8), Cut::Some).await;
    let aim = Aim::Segment(1 + cluster.random.below(3));
    cluster.survive_at(&aim, Cut::Some).await;
    assert!(cluster.cuts_that_cost > 0, "a cut loses unsynced data");
}

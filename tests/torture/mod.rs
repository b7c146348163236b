//! Durability: nodes are killed at any moment under load, on a good disk and on disks that lose unsynced data.
//!
//! The tests load real `trine serve` processes with messages, cache keys and locks, several of each in flight, and write
//! every answer into a ledger. They kill the processes, restart them on the data that is left, and check them against
//! the ledger. A node that does not start is a failure.
//!
//! | file | job |
//! | --- | --- |
//! | `kills` | `kill -9`, again and again, on one directory |
//! | `power_cuts` | the same on a disk that loses unsynced data |
//! | `moments` | cuts that are aimed (`aim.h`) into large checkpoints, rewrites and snapshots, also on ext4 and XFS |
//! | `commands` | cuts at each step of a backup, a restore and a recovery |
//! | `disk` | that disk: a library under the process (`unsynced.c`), and power cuts decided by a seed; and loop devices |
//! | `life`, `cluster` | the history of one data directory, and of nodes whose cuts are aimed |
//! | `ledger`, `load`, `import` | what was acknowledged, and what is requested |
//! | `check`, `replicas` | what must be there, on the leaders and on every replica |
//! | `node`, `report`, `random` | a process, the figures of a run, and random numbers |
//!
//! `TRINE_KILLS` and `TRINE_POWER_CUTS` ask for longer runs than the few seconds here, `TRINE_BIN` names another
//! binary, and `TRINE_TORTURE_SEED` sets another seed. The moment of a kill depends on the machine. A cut's result
//! follows from seed and files; a failed `life` leaves the files in place and says where.
//!
//! # Caveats
//! - Only `moments` has several nodes. The simulator covers truncated logs and votes.
//! - The disk says "synced" only when data is durable. One test uses a disk that lies, to show that the checks notice.

mod check;
mod cluster;
mod commands;
mod disk;
mod import;
mod kills;
mod ledger;
mod life;
mod load;
mod moments;
mod node;
mod power_cuts;
mod random;
mod replicas;
mod report;

use trine_testkit::turn::Turn;
use trine_testkit::wait;

use random::Random;
use report::Report;

/// Kills and power cuts unless a variable asks for more: some seconds.
const KILLS: u64 = 24;
const POWER_CUTS: u64 = 14;

/// A number from the environment.
fn number(variable: &str, default: u64) -> u64 {
    let given = std::env::var(variable).ok();
    given.map_or(default, |text| text.parse().unwrap_or_else(|error| panic!("{variable}={text}: {error}")))
}

/// The random numbers of a run.
fn seed() -> Random {
    let seed = number("TRINE_TORTURE_SEED", 1);
    println!("TRINE_TORTURE_SEED={seed}, {}", trine_testkit::paths::trine().display());
    Random::new(seed)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_node_has_all_that_it_acknowledged() {
    let _turn = Turn::busy();
    let kills = number("TRINE_KILLS", KILLS);
    let random = seed();
    let started = wait::now();
    let mut report = Report::default();
    // Three groups share a log; a single group has its checkpoints three times as often.
    for (groups, kills) in [(3, kills.div_ceil(2)), (1, kills / 2)] {
        match kills::run(groups, kills, &random.part(groups.into())).await {
            Ok(of_groups) => report.add(of_groups),
            Err(broken) => panic!("{broken}"),
        }
    }
    println!("{kills} kills in {:?}: {report}", started.elapsed());
    assert!(report.acknowledged > kills, "{report}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_power_cut_takes_nothing_that_was_acknowledged() {
    let _turn = Turn::busy();
    let cuts = number("TRINE_POWER_CUTS", POWER_CUTS);
    let random = seed();
    let started = wait::now();
    match power_cuts::run(cuts, &random).await {
        Ok(report) => {
            println!("{cuts} power cuts in {:?}: {report}", started.elapsed());
            assert!(report.acknowledged > cuts && report.cuts_that_cost * 2 > cuts, "{report}");
        }
        Err(broken) => panic!("{broken}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a node many times"]
async fn a_first_start_may_end_anywhere() {
    let _turn = Turn::busy();
    let is_long = number("TRINE_POWER_CUTS", POWER_CUTS) > POWER_CUTS;
    let started = wait::now();
    match power_cuts::run_first_starts(if is_long { 1 } else { 9 }, &seed()).await {
        Ok(report) => {
            println!("first starts in {:?}: {report}", started.elapsed());
            assert!(report.acknowledged > 0 && report.killed_at_start > 0, "{report}");
        }
        Err(broken) => panic!("{broken}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a node many times"]
async fn a_node_whose_syncs_are_void_is_caught() {
    let _turn = Turn::busy();
    let broken = power_cuts::run_deaf(10, &seed()).await.expect("the disk ignores syncs, so something must be lost");
    println!("caught: {broken}");
    let missing = ["is the last", "are missing", "is Held", "is Free", "after"];
    assert!(missing.iter().any(|word| broken.contains(word)), "{broken}");
}

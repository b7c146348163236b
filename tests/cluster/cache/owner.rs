//! The owner of a dirty line dies: its value is newer than the one in main memory.

use trine_protocol::ErrorCode;
use trine_testkit::clients::name_where;
use trine_testkit::cluster::{Cluster, others};
use trine_testkit::wait;

use crate::TRINE;

/// Reads at another node while the owner is down, after the first refusal.
const READS_WHILE_AWAY: usize = 20;
/// The group of all keys here.
const GROUP: u32 = 0;
/// Rounds of write, kill, read, restart. The timed write-back may come before the kill in some rounds, but not in all.
const ROUNDS: usize = 5;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: a long scenario on real nodes"]
async fn a_dirty_line_of_a_dead_node_is_refused_and_comes_back_with_it() {
    let mut cluster = Cluster::start_writing_back(TRINE).await;
    let mut refused_rounds = 0;
    for round in 0..ROUNDS {
        if kill_with_a_dirty_line(&mut cluster, round).await {
            refused_rounds += 1;
        }
    }
    assert!(refused_rounds > 0, "the write-back came before the kill in all of {ROUNDS} rounds");
}

/// Kills an owner with a dirty line. False if its value was in main memory already.
async fn kill_with_a_dirty_line(cluster: &mut Cluster, round: usize) -> bool {
    // The owner is not also the home, so its death does not change the home.
    let home = cluster.sandbox.leader(GROUP).await;
    let owner = others(home)[round % 2];
    let reader = cluster.sandbox.client(others(owner)[round / 2 % 2]).await;
    let key = name_where(&format!("round-{round}"), |key| reader.ring().group_of_key(key) == GROUP);
    let writer = cluster.sandbox.patient_client(&[owner]).await;
    // The first write goes through the log. The later ones are local: only the owner's journal has them.
    for count in 0..=20 {
        writer.put(&key, format!("value {count}")).await.expect("a write");
    }
    cluster.node(owner).kill();

    let first = wait::until("an answer about a dead owner's line", wait::PATIENCE, async || {
        match reader.get(&key).await {
            // The home answers nothing about the line before the owner's lease has ended.
            Err(error) if error.code == ErrorCode::DeadlineExceeded => None,
            Err(error)
                if matches!(error.code, ErrorCode::NotLeader | ErrorCode::NoLeader | ErrorCode::BusLeaseLapsed) =>
            {
                None
            }
            other => Some(other),
        }
    })
    .await;
    let was_away = match first {
        Ok(got) => {
            assert_eq!(got.value.expect("a value"), "value 20", "round {round}");
            false
        }
        Err(error) => {
            assert_eq!(error.code, ErrorCode::OwnerAway, "round {round}: {error}");
            for _ in 0..READS_WHILE_AWAY {
                let error = reader.get(&key).await.expect_err("a read while the owner is away");
                assert_eq!(error.code, ErrorCode::OwnerAway, "round {round}: {error}");
            }
            true
        }
    };

    cluster.restart(owner);
    let got =
        wait::until("the value after the owner's restart", wait::PATIENCE, async || reader.get(&key).await.ok()).await;
    assert_eq!(got.value.expect("a value"), "value 20", "round {round}");
    cluster.sandbox.ready(&[1, 2, 3]).await;
    was_away
}

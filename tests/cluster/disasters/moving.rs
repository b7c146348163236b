//! A backup holds every message that moves between groups while it runs.

use std::collections::BTreeSet;

use trine_protocol::client::Client;
use trine_protocol::cluster::{Backup, BackupRead, HoldMoves};
use trine_protocol::operations::ask;
use trine_protocol::queue::{Amend, BatchMessage, EnqueueBatch, MessageState, Peek, Setting, StartMove};
use trine_testkit::cluster::Cluster;
use trine_testkit::wait;

use crate::TRINE;
use crate::cluster::disasters::backup::queues;
use crate::cluster::disasters::ways_out::{SOON, expect, restored};

const MESSAGES: usize = 2_000;

/// Starts to move messages from the last group to the first. Returns a queue of each group.
async fn start_moving(client: &Client, per_second: u32) -> Vec<String> {
    let names = queues(client, "moving");
    for queue in &names {
        let settings = vec![Setting::VisibilityMs(60_000)];
        ask(client, Amend { queue: queue.clone(), settings, if_queue: None }).await.expect("a declaration");
    }
    for first in (0..MESSAGES).step_by(200) {
        let messages = (first..first + 200).map(|number| BatchMessage::new(number.to_string()));
        ask(client, EnqueueBatch::new(&names[2], messages)).await.expect("a batch");
    }
    ask(client, StartMove { queue: names[2].clone(), to: names[0].clone(), per_second }).await.expect("a move");
    wait::until("the first move", SOON, async || ready(client, &names[0]).await.pop_first()).await;
    names
}

async fn ready(client: &Client, queue: &str) -> BTreeSet<Vec<u8>> {
    let (mut bodies, mut after) = (BTreeSet::new(), 0);
    loop {
        let peek = Peek { queue: queue.to_owned(), state: MessageState::Ready, after, count_max: 200 };
        let messages = ask(client, peek).await.expect("a peek").messages;
        let Some(last) = messages.last() else { return bodies };
        after = last.id;
        bodies.extend(messages.into_iter().map(|message| message.body.to_vec()));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_through_one_port_holds_the_messages_that_move_to_a_group_that_it_has_copied() {
    let mut cluster = Cluster::start(TRINE).await;
    let client = cluster.sandbox.patient_client(&[1, 2, 3]).await;
    // The copy of the group in between takes a while.
    for _ in 0..16 {
        client.enqueue(&queues(&client, "ballast")[1], vec![0; 1_000_000]).await.expect("an enqueue");
    }
    let names = start_moving(&client, 100).await;
    expect(&cluster.sandbox, &format!("backup one.bak --endpoints {}", cluster.sandbox.endpoints(&[1])), 0, "");
    let moved = ready(&client, &names[0]).await.len();
    let has_gone_on = async || (moved == MESSAGES || ready(&client, &names[0]).await.len() > moved).then_some(());
    wait::until("the move goes on", SOON, has_gone_on).await;
    (1..=3).for_each(|node| cluster.node(node).kill());

    let (_up, client) = restored(&cluster.sandbox, "one.bak").await;
    // The move goes on here too, so the source is read first.
    let mut found = ready(&client, &names[2]).await;
    found.extend(ready(&client, &names[0]).await);
    assert_eq!(found.len(), MESSAGES);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_copy_of_a_group_shows_a_move_that_came_after_the_hold() {
    let cluster = Cluster::start(TRINE).await;
    let client = cluster.sandbox.patient_client(&[1, 2, 3]).await;
    let names = start_moving(&client, 10).await;
    let held = ask(&client, HoldMoves { backup: 1, first_group: 1 }).await.expect("a hold");
    ask(&client, HoldMoves { backup: 1, first_group: 3 }).await.expect("its end");
    let left = ready(&client, &names[2]).await.len();
    wait::until("another move", SOON, async || (ready(&client, &names[2]).await.len() < left).then_some(())).await;
    let leader = cluster.sandbox.patient_client(&[cluster.sandbox.leader(2).await]).await;
    let begun = ask(&leader, Backup { group: 2 }).await.expect("a backup");
    let part = ask(&leader, BackupRead { backup: begun.backup, part: 0 }).await.expect("its only part");
    let last_move = part.stands.and_then(|stands| stands.last_move).expect("the last move");
    assert!(last_move > held.indexes[2], "{last_move}, {held:?}");
}

//! A backup has each message once that moves between groups while it runs.

use trine_protocol::client::Client;
use trine_protocol::cluster::{Backup, BackupRead, HoldMoves};
use trine_protocol::operations::ask;
use trine_protocol::queue::{
    Amend, BatchMessage, CancelMove, EnqueueBatch, MessageState, Peek, Setting, ShowQueue, StartMove, SubscribeQueue,
};
use trine_testkit::cluster::Cluster;
use trine_testkit::wait;

use crate::TRINE;
use crate::cluster::disasters::backup::queues;
use crate::cluster::disasters::ways_out::{SOON, expect, restored};

const MESSAGES: usize = 2_000;

/// Starts to move messages from one group to another. Returns a queue of each group.
async fn start_moving(client: &Client, from: usize, to: usize, per_second: u32) -> Vec<String> {
    let names = queues(client, &format!("from{from}"));
    for queue in &names {
        let settings = vec![Setting::VisibilityMs(60_000)];
        ask(client, Amend { queue: queue.clone(), settings, if_queue: None }).await.expect("a declaration");
    }
    for first in (0..MESSAGES).step_by(200) {
        let messages = (first..first + 200).map(|number| BatchMessage::new(number.to_string()));
        ask(client, EnqueueBatch::new(&names[from], messages)).await.expect("a batch");
    }
    ask(client, StartMove { queue: names[from].clone(), to: names[to].clone(), per_second }).await.expect("a move");
    wait::until("the first move", SOON, async || ready(client, &names[to]).await.pop()).await;
    names
}

async fn ready(client: &Client, queue: &str) -> Vec<usize> {
    let (mut bodies, mut after) = (Vec::new(), 0);
    loop {
        let peek = Peek { queue: queue.to_owned(), state: MessageState::Ready, after, count_max: 200 };
        let messages = ask(client, peek).await.expect("a peek").messages;
        let Some(last) = messages.last() else { return bodies };
        after = last.id;
        bodies.extend(
            messages
                .into_iter()
                .map(|message| String::from_utf8_lossy(&message.body).parse::<usize>().expect("a number")),
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_under_moves_and_publishes_restores_each_message_once() {
    let mut cluster = Cluster::start(TRINE).await;
    let client = cluster.sandbox.patient_client(&[1, 2, 3]).await;
    // The copy of the group in between takes a while.
    for _ in 0..16 {
        client.enqueue(&queues(&client, "ballast")[1], vec![0; 1_000_000]).await.expect("an enqueue");
    }
    // Moves and topics each go both ways: to a group that is copied earlier, and to one that is copied later.
    let ways = [(2, 0), (0, 2)];
    let (topics, subscribers) = (queues(&client, "topic"), queues(&client, "subscriber"));
    let mut moves = Vec::new();
    for (from, to) in ways {
        client.declare_topic(&topics[from]).await.expect("a topic");
        client.subscribe_queue(SubscribeQueue::new(&topics[from], &subscribers[to])).await.expect("a subscription");
        let names = start_moving(&client, from, to, 100).await;
        moves.push((names[from].clone(), names[to].clone()));
    }
    let publishers = ways.map(|(from, _)| tokio::spawn(publish_numbers(client.clone(), topics[from].clone())));
    expect(&cluster.sandbox, &format!("backup one.bak --endpoints {}", cluster.sandbox.endpoints(&[1])), 0, "");
    publishers.iter().for_each(|publisher| publisher.abort());
    let (_, target) = &moves[0];
    let moved = ready(&client, target).await.len();
    let has_gone_on = async || (moved == MESSAGES || ready(&client, target).await.len() > moved).then_some(());
    wait::until("the move goes on", SOON, has_gone_on).await;
    (1..=3).for_each(|node| cluster.node(node).kill());

    let (_up, client) = restored(&cluster.sandbox, "one.bak").await;
    for (source, target) in moves {
        stop_moving(&client, &source).await;
        let found = [ready(&client, &target).await, ready(&client, &source).await].concat();
        assert_eq!(found, Vec::from_iter(0..MESSAGES));
    }
    for (from, to) in ways {
        client.publish(&topics[from], "", usize::MAX.to_string()).await.expect("a publish");
        let delivered = wait::until("the backlog is empty", SOON, async || {
            let shown = client.show_topic(&topics[from]).await.ok()?;
            (shown.line.backlog == 0).then(|| shown.subscriptions[0].delivered)
        })
        .await;
        let mut found = ready(&client, &subscribers[to]).await;
        // A queue that was copied after its topic may have later messages too.
        assert!(found.len() as u64 >= delivered, "{} of {delivered}", found.len());
        assert_eq!(found.pop(), Some(usize::MAX));
        assert_eq!(found, Vec::from_iter(0..found.len()));
    }
}

async fn publish_numbers(client: Client, topic: String) {
    for number in 0..usize::MAX {
        if client.publish(&topic, "", number.to_string()).await.is_err() {
            return;
        }
    }
}

async fn stop_moving(client: &Client, queue: &str) {
    let has_stopped = async || {
        let profile = ask(client, ShowQueue { queue: queue.to_owned() }).await.ok()?.profile?;
        let Some(running) = profile.running() else { return Some(()) };
        // The move may end by itself first.
        drop(ask(client, CancelMove { queue: queue.to_owned(), task: running.task }).await);
        None
    };
    wait::until("the move ends", SOON, has_stopped).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_copy_of_a_group_shows_a_move_that_came_after_the_hold() {
    let cluster = Cluster::start(TRINE).await;
    let client = cluster.sandbox.patient_client(&[1, 2, 3]).await;
    let names = start_moving(&client, 2, 0, 10).await;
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

//! The history of jobs through kills, restarts, damage, new machines and an upgrade.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::try_join_all;
use rustix::process::Signal;
use trine_primitives::ids::NodeId;
use trine_protocol::client::Client;
use trine_protocol::limits::QUEUES_LISTED_MAX;
use trine_protocol::operations::{self, ask};
use trine_protocol::queue::{
    AckMany, Dequeue, EraseJobs, JobFilter, JobsFound, SearchJobs, SetRetention, ShowJobRecord, StepAction, TakeStep,
};
use trine_replica::Roster;
use trine_replica::start::{Bootstrap, MadeBy};
use trine_storage::{Claim, DataDirectory};
use trine_testkit::cluster::{Cluster, GROUPS, others};
use trine_testkit::ports::CLIENT;
use trine_testkit::sandbox::{CLUSTER_ID, Sandbox};
use trine_testkit::wait::{self, PATIENCE};

const TRINE: &str = env!("CARGO_BIN_EXE_trine");

async fn finish(client: &Client, order: u32) {
    client.enqueue("orders", format!(r#"{{"task":"ship","args":[{order}]}}"#)).await.unwrap();
    let taken = ask(client, Dequeue { queue: "orders".into(), ..Dequeue::default() }).await.unwrap();
    let receipts = vec![taken.deliveries[0].receipt()];
    ask(client, AckMany { queue: "orders".into(), receipts, if_token: None }).await.unwrap();
}

/// Names the queue, because after a short outage the groups' times can differ by more than these tests take.
async fn search(sandbox: &Sandbox, node: usize) -> JobsFound {
    let client = sandbox.client(node).await;
    let mut filter = JobFilter::default();
    filter.queue = "orders".into();
    wait::until("a search", PATIENCE, async || ask(&client, SearchJobs::new(filter.clone(), 0)).await.ok()).await
}

fn orders(found: &JobsFound) -> Vec<&str> {
    found.jobs.iter().map(|job| job.arguments.as_str()).collect()
}

#[tokio::test]
async fn the_history_outlives_its_leader_a_restart_and_damaged_files() {
    let mut cluster = Cluster::start(TRINE).await;
    let client = cluster.sandbox.patient_client(&[1, 2, 3]).await;
    let group = client.ring().group_of_queue("orders");
    finish(&client, 17).await;
    let leader = cluster.sandbox.leader(group).await;
    cluster.node(leader).kill();
    finish(&client, 18).await;
    let before = search(&cluster.sandbox, others(leader)[0]).await;
    assert_eq!(orders(&before), ["18", "17"]);

    for node in others(leader) {
        search(&cluster.sandbox, node).await;
    }
    others(leader).into_iter().for_each(|node| cluster.node(node).signal(Signal::TERM));
    others(leader).into_iter().for_each(|node| assert!(cluster.node(node).exit_within(PATIENCE).success()));
    for file in std::fs::read_dir(cluster.sandbox.data(others(leader)[0]).join(format!("history/{group}"))).unwrap() {
        std::fs::write(file.unwrap().path(), "damage").unwrap();
    }
    (1..=3).for_each(|node| cluster.restart(node));
    cluster.sandbox.ready(&[1, 2, 3]).await;
    for node in 1..=3 {
        let found = search(&cluster.sandbox, node).await;
        assert_eq!(orders(&found), ["18", "17"]);
        assert!(found.complete_since_ms <= found.jobs[1].sent_ms, "{found:?}");
    }
}

#[tokio::test]
async fn a_search_finds_each_waiting_job_once_among_more_queues_than_a_listing_holds() {
    let cluster = Cluster::start(TRINE).await;
    let client = cluster.sandbox.patient_client(&[1]).await;
    let group = client.ring().group_of_queue("orders");
    let names = (0..).map(|number| format!("orders-{number:05}"));
    let of_group = names.filter(|queue| client.ring().group_of_queue(queue) == group);
    let queues = Vec::from_iter(of_group.take(QUEUES_LISTED_MAX + 50));
    for some in queues.chunks(100) {
        try_join_all(some.iter().map(|queue| client.enqueue(queue, r#"{"task":"ship"}"#))).await.unwrap();
    }

    // With a state, the queues answer and not the history.
    let mut filter = JobFilter::default();
    filter.state = "waiting".into();
    let (mut search, mut found) = (SearchJobs::new(filter, 100), Vec::new());
    loop {
        let page = ask(&client, search.clone()).await.unwrap();
        found.extend(page.jobs.into_iter().map(|job| job.queue));
        search.after = page.next;
        if search.after.is_empty() {
            break;
        }
    }
    found.sort();
    assert_eq!(found, queues);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_whose_machines_are_all_replaced_under_load_has_its_whole_history() {
    const CHANGE_WITHIN: Duration = Duration::from_secs(90);
    let sandbox = Sandbox::busy(TRINE);
    let mut nodes = Vec::from_iter((1..=3).map(|node| sandbox.serve(node, &[])));
    sandbox.ready(&[1, 2, 3]).await;
    let client = sandbox.patient_client(&[1, 2, 3, 4, 5, 6]).await;
    finish(&client, 0).await;
    // A wipe compacts the logs, so a new replica cannot record the first job by itself.
    operations::erase_jobs(&client, EraseJobs::new("others.*", None)).await.unwrap();
    let have_wiped = async || nodes.iter().all(|node| node.printed().contains("erased jobs have left")).then_some(());
    wait::until("the wipes", CHANGE_WITHIN, have_wiped).await;

    let is_over = Arc::new(AtomicBool::new(false));
    let (worker, stop) = (client.clone(), is_over.clone());
    let load = tokio::spawn(async move {
        let mut count = 1;
        while !stop.load(Ordering::Relaxed) {
            finish(&worker, count).await;
            count += 1;
        }
        count
    });
    for old in 1..=3 {
        let new = old + 3;
        nodes.push(sandbox.serve(new, &[]));
        wait::until("the new node", CHANGE_WITHIN, async || sandbox.status(new).await).await;
        let (address, endpoints) = (sandbox.address(CLIENT, new).to_string(), sandbox.endpoints(&[old + 1, old + 2]));
        let ended = sandbox.run(["cluster", "replace", &format!("node{old}"), &address, "--endpoints", &endpoints]);
        assert_eq!(ended.code, 0, "{ended:?}");
        assert!(nodes[old - 1].exit_within(CHANGE_WITHIN).success());
    }
    is_over.store(true, Ordering::Relaxed);
    let count = load.await.unwrap();

    let mut filter = JobFilter::default();
    (filter.queue, filter.state) = ("orders".into(), "done".into());
    let (mut search, mut found) = (SearchJobs::new(filter, 0), Vec::new());
    loop {
        let page = ask(&client, search.clone()).await.unwrap();
        assert!(page.jobs.iter().all(|job| job.sent_ms >= page.complete_since_ms && job.attempts.len() == 1));
        found.extend(page.jobs.iter().map(|job| job.arguments.parse::<u32>().unwrap()));
        search.after = page.next;
        if search.after.is_empty() {
            break;
        }
    }
    found.sort_unstable();
    assert_eq!(found, Vec::from_iter(0..count));
}

#[tokio::test]
async fn an_outage_of_all_nodes_does_not_shift_the_steps_of_an_unfinished_job() {
    const OUTAGE: Duration = Duration::from_secs(4);
    let mut cluster = Cluster::start(TRINE).await;
    let client = cluster.sandbox.patient_client(&[1, 2, 3]).await;
    client.enqueue("orders", r#"{"task":"ship","args":[17]}"#).await.unwrap();
    let receipt = client.dequeue("orders", 3_600_000, 1).await.unwrap().deliveries[0].receipt();
    let step = |name| TakeStep::new("orders", receipt, name, StepAction::Run("1".into()));
    let record = async || ask(&client, ShowJobRecord::new("orders", receipt.id)).await.unwrap().job.unwrap();
    client.call(step("charge")).await.unwrap();
    let before = record().await;

    (1..=3).for_each(|node| cluster.node(node).kill());
    tokio::time::sleep(OUTAGE).await;
    (1..=3).for_each(|node| cluster.restart(node));
    cluster.sandbox.ready(&[1, 2, 3]).await;
    client.call(step("ship")).await.unwrap();
    // The leader learns the length of the outage once its wall clock has run for a moment.
    let after = wait::until("the first step at its time", PATIENCE, async || {
        let after = record().await;
        let shift = Duration::from_millis(after.steps[0].ended_ms.abs_diff(before.steps[0].ended_ms));
        (shift < OUTAGE / 2).then_some(after)
    })
    .await;
    assert!(Duration::from_millis(after.steps[1].ended_ms - after.steps[0].ended_ms) > OUTAGE / 2, "{after:?}");
}

#[tokio::test]
async fn a_node_without_history_asks_the_others() {
    let sandbox = Sandbox::new(TRINE);
    let _nodes = [sandbox.serve(1, &["--history-mb=0"]), sandbox.serve(2, &[]), sandbox.serve(3, &[])];
    sandbox.ready(&[1, 2, 3]).await;
    finish(&sandbox.patient_client(&[1]).await, 17).await;
    assert_eq!(orders(&search(&sandbox, 1).await), ["17"]);
}

#[tokio::test]
async fn an_upgraded_cluster_keeps_arguments_only_once_it_is_told_to() {
    // A cluster that an older version has founded does not record the level at which it began.
    let sandbox = Sandbox::new(TRINE);
    for node in 1..=3 {
        let cluster = u64::from_str_radix(CLUSTER_ID, 16).ok();
        let claim = Claim { node: NodeId::numbered(node), cluster, groups: GROUPS, joins: false };
        let bootstrap = Bootstrap { roster: Roster::default(), made_by: MadeBy::OlderVersion, made_ms: 0 };
        DataDirectory::open(&sandbox.data(node), &claim).unwrap().keep_bootstrap(&bootstrap).unwrap();
    }
    let cluster = Cluster::start_in(sandbox, &[]).await;
    let sandbox = &cluster.sandbox;
    let client = sandbox.patient_client(&[1, 2, 3]).await;
    for node in 1..=3 {
        search(sandbox, node).await;
    }
    finish(&client, 17).await;
    let mut set = SetRetention::default();
    set.values = Some(true);
    operations::set_retention(&client, GROUPS, &set).await.unwrap();
    finish(&client, 18).await;
    assert_eq!(orders(&search(sandbox, 1).await), ["18", ""]);
}

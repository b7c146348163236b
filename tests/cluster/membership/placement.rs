//! Replicas go to new nodes, spread over zones, and leave dead nodes.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio_util::sync::CancellationToken;
use trine_protocol::client::{Client, ClientConfig};
use trine_protocol::cluster::Role;
use trine_testkit::clients::{bodies, drain, name_where};
use trine_testkit::ports::{CLIENT, QUEUE_HTTP};
use trine_testkit::process::Process;
use trine_testkit::sandbox::Sandbox;
use trine_testkit::{http, paths, wait};

use crate::TRINE;

/// All moves, and the 30 s after which the leaders follow.
const BALANCED_WITHIN: Duration = Duration::from_secs(180);
const PAUSE_MAX: Duration = Duration::from_secs(3);
const ROUND_EVERY: Duration = Duration::from_millis(50);

fn zone_of(node: usize) -> &'static str {
    ["c", "a", "b"][node % 3]
}

fn serve(sandbox: &Sandbox, node: usize, flags: &[&str]) -> Process {
    sandbox.serve(node, &[&["--zone", zone_of(node)], flags].concat())
}

/// Runs a command through node2, and returns what it has printed.
fn run(sandbox: &Sandbox, words: &[&str], code: i32) -> String {
    let ended = sandbox.run([words, &["--endpoints", &sandbox.endpoints(&[2])]].concat());
    assert_eq!(ended.code, code, "{words:?}: {ended:?}");
    ended.printed
}

async fn join(sandbox: &Sandbox, node: usize, flags: &[&str]) -> Process {
    let process = serve(sandbox, node, flags);
    wait::until("the new node's first answer", BALANCED_WITHIN, async || sandbox.status(node).await).await;
    run(sandbox, &["cluster", "add", &sandbox.address(CLIENT, node).to_string(), "--promote"], 0);
    process
}

/// The voters of each group by its leader's log, the leader first. None while a group changes.
async fn voters(sandbox: &Sandbox, nodes: &[usize]) -> Option<Vec<Vec<usize>>> {
    let number = |replica: &String| replica.split('.').next()?.strip_prefix("node")?.parse().ok();
    let mut groups = Vec::new();
    for node in nodes {
        let views = sandbox.status(*node).await?.groups;
        groups.resize(views.len(), None);
        for view in views.iter().filter(|view| view.role == Role::Leader && view.change.is_empty()) {
            let mut voters: Vec<usize> = view.voters.iter().filter_map(number).collect();
            voters.sort_by_key(|voter| voter != node);
            groups[view.group as usize] = Some(voters);
        }
    }
    groups.into_iter().collect()
}

/// Waits until each group has three copies on these nodes and in all their zones, and the nodes have equal work.
async fn until_balanced(sandbox: &Sandbox, nodes: &[usize]) {
    let zones = |nodes: &[usize]| BTreeSet::from_iter(nodes.iter().map(|node| zone_of(*node)));
    let is_whole = |voters: &Vec<usize>| {
        voters.len() == 3 && voters.iter().all(|voter| nodes.contains(voter)) && zones(voters) == zones(nodes)
    };
    let is_even = |counts: &[usize]| counts.iter().all(|one| counts.iter().all(|other| one.abs_diff(*other) <= 1));
    let began = wait::now();
    let (held, led) = wait::until(&format!("a balance of {nodes:?}"), BALANCED_WITHIN, async || {
        let groups = voters(sandbox, nodes).await?;
        let held = Vec::from_iter(nodes.iter().map(|node| groups.iter().filter(|of| of.contains(node)).count()));
        let led = Vec::from_iter(nodes.iter().map(|node| groups.iter().filter(|of| of[0] == *node).count()));
        (groups.iter().all(is_whole) && is_even(&held) && is_even(&led)).then_some((held, led))
    })
    .await;
    println!("after {:?}, the nodes {nodes:?} hold {held:?} and lead {led:?}", began.elapsed());
}

/// Uses a queue, a lock and a key of one group until `stop`, and checks all three. Returns the number of rounds, and
/// the longest time between two answers.
async fn verified_load(client: Client, group: u32, stop: CancellationToken) -> (usize, Duration) {
    let tag = name_where("tag", |name| client.ring().group_of_queue(name) == group);
    let name = format!("{{{tag}}}load");
    let (mut sent, mut last_token) = (Vec::new(), 0);
    let (mut answered, mut longest) = (wait::now(), Duration::ZERO);
    let mut note_answer = || longest = longest.max(std::mem::replace(&mut answered, wait::now()).elapsed());
    while stop.run_until_cancelled(tokio::time::sleep(ROUND_EVERY)).await.is_some() {
        let body = sent.len().to_string();
        client.enqueue(&name, body.clone()).await.expect("an enqueue");
        note_answer();
        let token = client.acquire(&name, "holder", 600_000).await.expect("an acquire").token;
        assert!(token > last_token, "token {token} after {last_token}");
        last_token = token;
        note_answer();
        client.release(&name, "holder", token).await.expect("a release");
        note_answer();
        // A cache write has no session, so the client leaves its retry to the caller.
        let key = format!("{name}{body}");
        let began = wait::now();
        while let Err(error) = client.put(&key, body.clone()).await {
            assert!(began.elapsed() < BALANCED_WITHIN, "{error}");
        }
        note_answer();
        sent.push(body);
    }
    assert_eq!(bodies(&drain(&client, &name).await), sent, "lost, duplicated or out of order");
    for body in &sent {
        let found = client.get(format!("{name}{body}")).await.expect("a read").value;
        assert_eq!(found.as_deref(), Some(body.as_bytes()));
    }
    (sent.len(), longest)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: nine nodes under load for two minutes"]
async fn three_nodes_grow_to_nine_and_lose_a_zone_under_load() {
    let sandbox = Sandbox::alone(paths::trine());
    let flags = ["--groups", "12", "--dead-after", "10s"];
    let all = Vec::from_iter(1..=9);
    let mut processes = Vec::from_iter((1..=3).map(|node| serve(&sandbox, node, &flags)));
    sandbox.ready(&[1, 2, 3]).await;
    let endpoints = (1..=3).map(|node| sandbox.address(CLIENT, node).to_string());
    let client = Client::connect(ClientConfig::new(endpoints)).await.expect("a connection");
    let stop = CancellationToken::new();
    let loads = Vec::from_iter((0..12).map(|group| tokio::spawn(verified_load(client.clone(), group, stop.clone()))));

    for node in 4..=9 {
        processes.push(join(&sandbox, node, &flags).await);
    }
    until_balanced(&sandbox, &all).await;
    // The zone with the planner is the hardest one to lose.
    let lost_zone = zone_of(sandbox.leader_among(&all, 0).await);
    let (lost, left): (Vec<usize>, Vec<usize>) = all.iter().partition(|node| zone_of(**node) == lost_zone);
    lost.iter().for_each(|node| processes[node - 1].kill());
    until_balanced(&sandbox, &left).await;

    stop.cancel();
    let mut results = Vec::new();
    for load in loads {
        results.push(load.await.expect("nothing is lost"));
    }
    println!("rounds and longest pause of each group: {results:?}");
    assert!(results.iter().all(|(_, pause)| *pause <= PAUSE_MAX), "{results:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits until a node counts as dead"]
async fn an_operator_sees_and_holds_the_repair_of_a_dead_node() {
    let sandbox = Sandbox::new(TRINE);
    let flags = ["--groups", "1", "--dead-after", "5s"];
    let mut processes = Vec::from_iter((1..=3).map(|node| serve(&sandbox, node, &flags)));
    sandbox.ready(&[1, 2, 3]).await;
    processes.push(join(&sandbox, 4, &flags).await);
    let says = |words: &[&str], code: i32, texts: &[&str]| {
        let printed = run(&sandbox, words, code);
        assert!(texts.iter().all(|text| printed.contains(text)), "{texts:?} in {printed}");
    };
    let until_gauge = async |name: &str, labels: &str, value: f64| {
        let page = || http::get(sandbox.address(QUEUE_HTTP, 1), "/metrics").expect("metrics");
        let has_value = async || (http::metric(page().text(), name, labels) == value).then_some(());
        wait::until(name, BALANCED_WITHIN, has_value).await;
    };
    says(&["cluster", "maintenance", "node9"], 4, &["there is no node node9"]);
    says(&["cluster", "maintenance", "node3"], 0, &["node3 is in maintenance"]);
    says(&["cluster", "plan"], 0, &["no move is planned", "no group has a replica on node4", "not replaced: node3"]);
    run(&sandbox, &["cluster", "maintenance", "node3", "--end"], 0);
    run(&sandbox, &["cluster", "pause"], 0);

    processes[2].kill();
    until_gauge("trine_placement_missing_copies", "group=\"0\"", 1.0).await;
    says(&["status"], 5, &["copies of group 0 are missing", "are paused"]);
    says(&["cluster", "plan", "--json"], 0, &[r#""from_node":"node3","to_node":"node4","reason":"repair""#]);
    run(&sandbox, &["cluster", "resume"], 0);
    until_balanced(&sandbox, &[1, 2, 4]).await;
    until_gauge("trine_placement_zone_critical_groups", "zone=\"a\"", 1.0).await;
    let doctor = sandbox.run(["doctor", "--endpoints", &sandbox.endpoints(&[2])]).printed;
    assert!(doctor.contains("the loss of zone a would stop group 0"), "{doctor}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits until three nodes count as dead"]
async fn a_node_returns_after_all_nodes_that_it_knows_have_died() {
    let sandbox = Sandbox::new(TRINE);
    let flags = ["--groups", "1", "--dead-after", "5s"];
    let mut processes = Vec::from_iter((1..=3).map(|node| serve(&sandbox, node, &flags)));
    sandbox.ready(&[1, 2, 3]).await;
    processes[0].kill();
    for node in 4..=6 {
        processes.push(join(&sandbox, node, &flags).await);
    }
    until_balanced(&sandbox, &[2, 3, 4, 5, 6]).await;
    for node in [2, 3] {
        processes[node - 1].kill();
        until_balanced(&sandbox, &Vec::from_iter(node + 1..=6)).await;
    }
    processes[0] = serve(&sandbox, 1, &flags);
    let has_learnt =
        async || sandbox.status(1).await.filter(|status| status.nodes.len() == 6 && status.groups[0].leader.is_some());
    wait::until("node1 to find the new leader", BALANCED_WITHIN, has_learnt).await;
}

//! The metrics with the name of a queue: which queues have them, who may read them, and which node serves them.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use trine_protocol::client::Client;
use trine_testkit::cluster::Cluster;
use trine_testkit::ports::{LOCK_HTTP, QUEUE_HTTP};
use trine_testkit::sandbox::{CLUSTER_ID, Sandbox};
use trine_testkit::{http, wait};

use super::PATIENCE;
use crate::TRINE;

/// The messages that were sent to each queue, by the metrics of these addresses.
fn sent(addresses: &[SocketAddr]) -> BTreeMap<String, u64> {
    let mut sent = BTreeMap::new();
    for address in addresses {
        let page = http::get(*address, "/metrics").expect("metrics");
        for line in page.text().lines().filter(|line| line.starts_with("trine_per_queue_sent_total{")) {
            let queue = line.split("queue=\"").nth(1).and_then(|rest| rest.split('"').next()).expect("a queue");
            *sent.entry(queue.to_owned()).or_default() += line.rsplit(' ').next().unwrap().parse::<u64>().unwrap();
        }
    }
    sent
}

async fn until_sent(addresses: &[SocketAddr], want: &[(&str, u64)]) {
    let want = BTreeMap::from_iter(want.iter().map(|(queue, count)| ((*queue).to_owned(), *count)));
    wait::until(&format!("the metrics {want:?}"), PATIENCE, async || (sent(addresses) == want).then_some(())).await;
}

async fn send(client: &Client, queues: &[&str]) {
    for queue in queues {
        client.enqueue(*queue, "m").await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_fullest_chosen_queues_are_named_to_those_who_may_look_at_them() {
    for is_public in [false, true] {
        let sandbox = Sandbox::new(TRINE);
        let may = r#"["node:metrics", "queue:send,take,manage *", "queue:look mail*", "queue:look other"]"#;
        std::fs::write(sandbox.folder().join("access.toml"), format!("[identity.anyone]\nmay = {may}\n")).unwrap();
        // A port that the node does not use otherwise.
        let (own, open) = ([sandbox.address(LOCK_HTTP, 1)], [sandbox.address(QUEUE_HTTP, 1)]);
        let line = format!(
            "serve --cluster-id {CLUSTER_ID} --node node1 --data-dir node1 --member {} --groups 1 --access access.toml \
             --listen-metrics {} --queue-metrics mail* --queue-metrics secret --queue-metrics-max 3",
            sandbox.member(1),
            open[0]
        );
        let _node = sandbox.start("node1", line.split(' ').chain(is_public.then_some("--queue-metrics-public")));
        sandbox.ready(&[1]).await;
        let client = sandbox.patient_client(&[1]).await;
        send(&client, &["other", "other", "secret", "secret", "mail-a", "mail-b", "mail-c", "mail-c"]).await;
        until_sent(&own, &[("mail-a", 1), ("mail-c", 2)]).await;
        until_sent(&open, if is_public { &[("mail-a", 1), ("mail-c", 2), ("secret", 2)] } else { &[] }).await;
        let page = http::get(open[0], "/metrics").unwrap().text().to_owned();
        assert!(page.contains("trine_queues_without_metrics{group=\"0\"} 1\n"), "{page}");

        client.delete_queue("mail-c").await.unwrap();
        let delivery = client.dequeue("mail-a", 60_000, 1).await.unwrap().deliveries.remove(0);
        client.ack("mail-a", &delivery).await.unwrap();
        until_sent(&own, &[("mail-a", 1), ("mail-b", 1)]).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_leader_reports_a_queue_and_the_next_one_counts_from_zero() {
    let mut cluster = Cluster::start_in(Sandbox::new(TRINE), &["--groups", "1"]).await;
    let addresses = [1, 2, 3].map(|node| cluster.sandbox.address(QUEUE_HTTP, node));
    let client = cluster.sandbox.patient_client(&[1, 2, 3]).await;
    send(&client, &["mail"; 20]).await;
    let leader = wait::until("one node with the queue", PATIENCE, async || {
        let with_queue = Vec::from_iter((0..3).filter(|node| !sent(&addresses[*node..=*node]).is_empty()));
        (with_queue.len() == 1).then(|| with_queue[0])
    });
    let leader = leader.await;
    cluster.node(leader + 1).kill();
    let others = Vec::from_iter(addresses.into_iter().filter(|address| *address != addresses[leader]));
    until_sent(&others, &[("mail", 0)]).await;
}

//! A full main memory evicts marked values, least read first, and nothing else. All keys have one tag, so they share the
//! 1 MiB of one group.

use std::ops::Range;

use serde_json::json;
use trine_protocol::cache::{KeyWrite, Put, WriteKeys};
use trine_protocol::client::Client;
use trine_protocol::operations::ask;
use trine_protocol::queue::{CacheWrite, QueueReceipt, Transact};
use trine_protocol::{Error, ErrorCode};
use trine_testkit::cluster::Cluster;
use trine_testkit::ports::LOCK_HTTP;
use trine_testkit::sandbox::Sandbox;
use trine_testkit::{http, wait};

use crate::TRINE;

const MIB: f64 = 1024.0 * 1024.0;
const VALUE_BYTES: usize = 1_000;

async fn start(more: &[&str]) -> Cluster {
    Cluster::start_in(Sandbox::new(TRINE), &[&["--cache-mb", "1"], more].concat()).await
}

/// Writes a value for each number, in batches. Returns the first error.
async fn write(client: &Client, prefix: &str, numbers: Range<u32>, evictable: bool) -> Result<(), Error> {
    let put =
        |number| Put { key: format!("{{e}}{prefix}{number}"), value: vec![7; VALUE_BYTES].into(), ..Put::default() };
    for batch in Vec::from_iter(numbers).chunks(50) {
        let writes = batch.iter().copied().map(put).map(KeyWrite::Put).collect();
        let written = ask(client, WriteKeys { writes, atomic: false, evictable }).await?;
        written.results.into_iter().try_for_each(|result| result.map(drop))?;
    }
    Ok(())
}

/// The number of keys with a prefix. It reads none of them.
async fn count(client: &Client, prefix: &str) -> usize {
    let (group, prefix) = (client.ring().group_of_key("{e}"), format!("{{e}}{prefix}"));
    let mut keys: Vec<String> = Vec::new();
    loop {
        let page = client.list_keys(group, &prefix, keys.last().cloned().unwrap_or_default()).await.unwrap();
        keys.extend(page.keys);
        if !page.more {
            return keys.len();
        }
    }
}

/// The sum of a metric over all nodes.
fn metric(sandbox: &Sandbox, name: &str, label: &str) -> f64 {
    let page = |node| http::get(sandbox.address(LOCK_HTTP, node), "/metrics").expect("the metrics");
    (1..=3).map(|node| http::metric(page(node).text(), name, label)).sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: a long scenario on real nodes"]
async fn a_cache_takes_ten_times_its_size_and_keeps_what_is_unmarked_or_in_use() {
    let cluster = start(&[]).await;
    let (sandbox, clients) = (&cluster.sandbox, cluster.sandbox.clients().await);
    let client = &clients[0];
    write(client, "kept", 0..50, false).await.unwrap();
    write(client, "kept", 50..52, true).await.unwrap();
    // Each write without the mark removes it.
    client.put("{e}kept50", "plain").await.unwrap();
    write(client, "kept", 51..52, false).await.unwrap();
    client.add("{e}counter", 7).await.unwrap();
    client.enqueue("{e}jobs", "job").await.unwrap();
    let receipt = client.dequeue("{e}jobs", 60_000, 1).await.unwrap().deliveries[0].receipt();
    let result =
        Transact::write(CacheWrite::Put(Put { key: "{e}result".into(), value: "42".into(), ..Put::default() }));
    ask(client, Transact { ack: Some(QueueReceipt { queue: "{e}jobs".into(), receipt }), ..result }).await.unwrap();
    write(client, "hot", 0..1, true).await.unwrap();
    write(client, "cold", 0..1, true).await.unwrap();

    let mut is_hot_there = true;
    for round in 0..53 {
        write(client, "page", round * 200..(round + 1) * 200, true).await.unwrap();
        // The home hears of hits a few times a second, and this test would replace all values in between.
        let reports = || metric(sandbox, "trine_bus_messages_total", "\"Report\"");
        let before = reports();
        wait::until("a report of hits", wait::PATIENCE, async || {
            for client in &clients {
                is_hot_there &= client.get("{e}hot0").await.unwrap().value.is_some();
            }
            (reports() > before).then_some(())
        })
        .await;
    }
    assert!(is_hot_there);
    assert_eq!(clients[1].get("{e}cold0").await.unwrap().value, None);
    assert_eq!(count(client, "kept").await, 52);
    assert_eq!(client.get("{e}counter").await.unwrap().value.unwrap(), "7");
    assert_eq!(client.get("{e}result").await.unwrap().value.unwrap(), "42");
    let pages = count(client, "page").await;
    assert!((700..1_000).contains(&pages), "{pages} values are left");
    let is_counted = async || (metric(sandbox, "trine_cache_evicted_values_total", "") > 5_000.0).then_some(());
    wait::until("the count of evicted values", wait::PATIENCE, is_counted).await;
    assert!(metric(sandbox, "trine_cache_memory_bytes", "") <= 3.0 * MIB);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn marks_outlive_a_restart_and_a_full_cache_without_any_names_its_ways_out() {
    let mut cluster = start(&[]).await;
    let client = cluster.sandbox.patient_client(&[1]).await;
    write(&client, "marked", 0..700, true).await.unwrap();
    let endpoint = cluster.sandbox.endpoints(&[2]);
    let ended =
        cluster.sandbox.run(["cache", "put", "{e}marked-by-hand", "v", "--evictable", "--endpoints", &endpoint]);
    assert!(ended.printed.starts_with("written {e}marked-by-hand, version "), "{}", ended.printed);
    let entry = |key: &str| json!({ "key": key, "value": { "text": "v" } });
    let mut one = entry("{e}marked-by-put");
    one["evictable"] = true.into();
    for (path, body) in
        [("put", one), ("put-batch", json!({ "entries": [entry("{e}marked-by-batch")], "evictable": true }))]
    {
        let answer = http::post(cluster.sandbox.address(LOCK_HTTP, 3), &format!("/v1/cache/{path}"), &body).unwrap();
        assert_eq!(answer.status, 200, "{}", answer.text());
    }
    (1..=3).for_each(|node| cluster.node(node).kill());
    (1..=3).for_each(|node| cluster.restart(node));
    cluster.sandbox.ready(&[1, 2, 3]).await;
    let client = cluster.sandbox.patient_client(&[1]).await;
    assert_eq!(count(&client, "marked").await, 703);

    write(&client, "kept", 0..1_000, false).await.unwrap();
    // This value takes the last byte.
    let taken: usize = (0..=1_000).map(|number| format!("{{e}}kept{number}").len()).sum();
    client.put("{e}kept1000", vec![7; (1 << 20) - taken - 1_000 * VALUE_BYTES]).await.unwrap();
    assert_eq!(count(&client, "marked").await, 0);
    for error in [
        write(&client, "kept", 1_001..1_100, false).await.unwrap_err(),
        write(&client, "marked", 0..50, true).await.unwrap_err(),
        client.put("{e}one", vec![7; 2 * VALUE_BYTES]).await.unwrap_err(),
    ] {
        assert_eq!((error.code, error.hint.as_str()), (ErrorCode::TooLarge, "cache_bytes"), "{error}");
        assert!(["1048576", "--evictable", "--cache-mb"].iter().all(|word| error.message.contains(word)), "{error}");
    }
    wait::until("the limit in status and metrics", wait::PATIENCE, async || {
        let near = cluster.sandbox.status(1).await?.near_limits;
        let is_named = near.iter().any(|near| near.table == "cache_bytes" && near.max == 1 << 20);
        (is_named && metric(&cluster.sandbox, "trine_cache_memory_max_bytes", "") == 9.0 * MIB).then_some(())
    })
    .await;
    assert_eq!(client.delete_prefix("{e}kept").await.unwrap().deleted, 1_001);
    write(&client, "marked", 0..1_500, true).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn plain_writes_of_keys_with_a_marked_prefix_evict_each_other() {
    let cluster = start(&["--evictable", "{e}page"]).await;
    let clients = cluster.sandbox.clients().await;
    write(&clients[0], "kept", 0..300, false).await.unwrap();
    write(&clients[0], "page", 0..2_000, false).await.unwrap();
    for number in 0..60 {
        clients[number % 3].put(format!("{{e}}page-large{number}"), vec![7; 32 * 1024]).await.unwrap();
    }
    assert_eq!(count(&clients[0], "kept").await, 300);
    assert!(count(&clients[0], "page-large").await < 24);
    assert_eq!(clients[1].get("{e}page0").await.unwrap().value, None);
    let is_measured = async || (metric(&cluster.sandbox, "trine_cache_evictable_bytes", "") > 1.7 * MIB).then_some(());
    wait::until("a full cache in the metrics", wait::PATIENCE, is_measured).await;
    assert_eq!(cluster.sandbox.status(1).await.unwrap().near_limits, []);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_atomic_batch_without_room_says_how_much_it_needs() {
    let cluster = start(&[]).await;
    let client = cluster.sandbox.patient_client(&[1]).await;
    let put = |key: &str| KeyWrite::Put(Put { key: key.into(), value: vec![7; 600_000].into(), ..Put::default() });
    let batch = WriteKeys { writes: vec![put("{e}a"), put("{e}b")], atomic: true, evictable: true };
    let error = ask(&client, batch).await.unwrap_err();
    assert!(
        error.message.contains("'{e}b': the batch needs 1200008 bytes up to this key, there are 0 bytes"),
        "{error}"
    );
    assert_eq!(count(&client, "").await, 0);
}

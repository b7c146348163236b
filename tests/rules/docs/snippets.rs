//! The Rust examples of the pages, so that the compiler checks them. Nothing runs them.
//!
//! Whoever changes an example copies it into its function here. Comments, spaces and line breaks may differ.

#![expect(dead_code, reason = "the compiler reads the examples, and nobody calls them")]

use std::error::Error;

use bytes::Bytes;
use trine_protocol::cache::Put;
use trine_protocol::client::{Client, ClientConfig, SubscriptionConfig};
use trine_protocol::queue::{CacheWrite, Delivery, Enqueue, HandOff, QueueReceipt, Transact};
use trine_repo_checks::Page;

type Done = Result<(), Box<dyn Error>>;

async fn queues() -> Done {
    let client = Client::connect(ClientConfig::new(["127.0.0.1:4101", "127.0.0.1:4102"])).await?;
    client.enqueue("orders", "order 17").await?;
    for delivery in client.dequeue("orders", 30_000, 10).await?.deliveries {
        client.ack("orders", &delivery).await?;
    }
    Ok(())
}

async fn subscription(client: Client, work: impl AsyncFn(&Bytes)) -> Done {
    let mut jobs = client.subscribe("jobs", SubscriptionConfig::new("worker-7"))?;
    while let Some(delivery) = jobs.next().await {
        let delivery = delivery?;
        work(&delivery.body).await;
        jobs.ack(&delivery).await?;
    }
    Ok(())
}

async fn hand_off(client: Client, delivery: Delivery) -> Done {
    client
        .hand_off(HandOff {
            ack: Some(QueueReceipt { queue: "{flow}in".into(), receipt: delivery.receipt() }),
            enqueue: Some(Enqueue { queue: "{flow}out".into(), body: "result".into(), ..Enqueue::default() }),
            lock: None,
        })
        .await?;
    Ok(())
}

async fn transact(client: Client, delivery: Delivery) -> Done {
    let result = Put { key: "{flow}result:17".into(), value: "done".into(), ..Put::default() };
    let next = Enqueue { queue: "{flow}out".into(), body: "17".into(), ..Enqueue::default() };
    let steps = Transact {
        ack: Some(QueueReceipt { queue: "{flow}in".into(), receipt: delivery.receipt() }),
        write: Some(Box::new(CacheWrite::Put(result))),
        ..Transact::enqueue(next, delivery.headers().to_vec())
    };
    client.transact(steps).await?;
    Ok(())
}

async fn locks(client: Client, work: impl AsyncFn(u64) -> Done) -> Done {
    let guard = client.lock("invoices").holder("worker-7").acquire().await?;
    work(guard.token()).await?;
    guard.check()?;
    guard.release().await?;
    Ok(())
}

async fn election(client: Client) -> Done {
    let election = client.election("scheduler");
    let guard = election.lead("node-a", "10.0.0.1:80").await?;

    let mut observer = election.observe();
    let leader = observer.next().await?;
    drop((guard, leader.client, leader.note, leader.token));
    Ok(())
}

async fn cache(client: Client) -> Done {
    client.put("greeting", "hello").await?;
    let got = client.get("greeting").await?;
    let shout = |old: Option<&[u8]>| Ok::<_, trine_protocol::Error>(old.unwrap_or_default().to_ascii_uppercase());
    client.update("greeting", shout).await?;
    drop(got);

    let near = client.near_cache(64 * 1024 * 1024);
    near.get("greeting").await?;
    near.get("greeting").await?;
    Ok(())
}

async fn fill(client: Client, compute: impl AsyncFn() -> Bytes) -> Result<Option<Bytes>, Box<dyn Error>> {
    let filling = client.get_or_fill("report", 5_000).await?;
    let report = match filling.found {
        Some(got) => got.value,
        None => {
            let value = compute().await;
            client.fill("report", value.clone(), filling.token).await?;
            Some(value)
        }
    };
    Ok(report)
}

/// Code without comments and white space.
fn packed(code: &str) -> String {
    let lines = code.lines().map(|line| line.split("//").next().unwrap_or_default());
    lines.flat_map(str::chars).filter(|c| !c.is_whitespace()).collect()
}

#[test]
fn every_rust_example_compiles() {
    // The examples of the worker are compiled and run with that crate.
    let of_worker = include_str!("../../../protocol/rust/tests/worker/page.rs");
    let compiled = packed(include_str!("snippets.rs")) + &packed(of_worker);
    let pages = Page::all();
    let blocks = pages.iter().flat_map(Page::blocks).filter(|block| block.language == "rust");
    let mut count = 0;
    for block in blocks {
        count += 1;
        assert!(compiled.contains(&packed(&block.lines.join("\n"))), "{}: copy it into snippets.rs", block.location);
    }
    assert!(count >= 9, "{count} examples");
}

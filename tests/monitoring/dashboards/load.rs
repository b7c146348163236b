//! Load that feeds every metric that a healthy cluster can feed.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use trine_protocol::cache::{KeyWrite, Put, WriteKeys};
use trine_protocol::client::{Client, SubscriptionConfig};
use trine_protocol::queue::{
    Enqueue, EnqueueOptions, Flow, MessageState, Rate, Redrive, Schedule, Setting, Submit, SubscribeQueue, Timing,
    Unique,
};
use trine_protocol::{Error, operations};

/// A few messages of this size make a checkpoint due.
const LARGE_BYTES: usize = 1_000_000;
/// Names of each kind: enough for some in every group.
const NAMES: usize = 12;
/// Time between two rounds, so that other tests get the CPU, too.
const PAUSE: Duration = Duration::from_millis(20);
/// A name with all that the text format of metrics has to escape, and more.
pub(crate) const ODD_QUEUE: &str = "a\\\"} 1\n# b\r\u{1}ö\\";

fn names(prefix: &str) -> Vec<String> {
    (0..NAMES).map(|number| format!("{prefix}-{number}")).collect()
}

/// Works until it is dropped, with a client of each node and the address of one. If a node is away for a moment, single
/// commands fail, which is part of the load.
pub(crate) async fn work(clients: Vec<Client>, address: SocketAddr) {
    let [one, two, three] = &clients[..] else { panic!("one client for each of three nodes") };
    let consumer = one.subscribe("nothing-comes", SubscriptionConfig::new("consumer"));
    let queues = async {
        for round in 0..u64::MAX {
            // If this fails, the messages that were delivered come again.
            let _ = queue_round(one, round).await;
            let _ = special_round(two, round).await;
            tokio::time::sleep(PAUSE).await;
        }
    };
    let jobs = async {
        loop {
            let _ = job_round(three).await;
            let _ = topic_round(three).await;
            let _ = large_round(one).await;
            tokio::time::sleep(50 * PAUSE).await;
        }
    };
    let locks = async {
        for round in 0..u64::MAX {
            let _ = lock_round(two, round).await;
            tokio::time::sleep(PAUSE).await;
        }
    };
    let cache = async {
        for round in 0..u64::MAX {
            let _ = cache_round([one, two, three], round).await;
            tokio::time::sleep(PAUSE).await;
        }
    };
    let strangers = async {
        loop {
            if let Ok(mut stream) = tokio::net::TcpStream::connect(address).await {
                let _ = stream.write_all(b"this is no frame of the protocol, and far from being one\n").await;
            }
            tokio::time::sleep(10 * PAUSE).await;
        }
    };
    tokio::join!(queues, jobs, locks, cache, strangers);
    drop(consumer);
}

/// Half of the bytes that make a checkpoint due, all in one group. A slow machine has few rounds.
async fn large_round(client: &Client) -> Result<(), Error> {
    for _ in 0..4 {
        client.enqueue("large", vec![7; LARGE_BYTES]).await?;
        for delivery in client.dequeue("large", 30_000, 1).await?.deliveries {
            client.ack("large", &delivery).await?;
        }
    }
    Ok(())
}

/// Messages that are acknowledged, messages that come again, and messages that wait.
async fn queue_round(client: &Client, round: u64) -> Result<(), Error> {
    for name in names("queue") {
        client.enqueue(&name, format!("message {round}")).await?;
        client.enqueue(&name, "waits for long").await?;
        for delivery in client.dequeue(&name, 30_000, 1).await?.deliveries {
            client.ack(&name, &delivery).await?;
        }
        // The consumer never acknowledges this one.
        if round % 8 == 0 {
            let forgotten = format!("forgotten-{name}");
            client.enqueue(&forgotten, "comes again").await?;
            client.dequeue(&forgotten, 300, 1).await?;
        }
    }
    Ok(())
}

/// Messages that are rejected, extended, delayed, dead, redriven, expired, purged, or duplicates.
async fn special_round(client: &Client, round: u64) -> Result<(), Error> {
    client.enqueue(ODD_QUEUE, "waits").await?;
    for name in names("special") {
        let delayed =
            EnqueueOptions { delay_ms: 600_000, dedup_id: format!("{}", round / 2), ..EnqueueOptions::default() };
        client.enqueue_with(&name, "later", delayed).await?;
        client.enqueue_with(&name, "soon gone", EnqueueOptions { ttl_ms: 1, ..EnqueueOptions::default() }).await?;
        client.enqueue(&name, "dies").await?;
        for delivery in client.dequeue(&name, 30_000, 8).await?.deliveries {
            client.extend(&name, &delivery, 30_000).await?;
            client.reject(&name, &delivery, "no JSON").await?;
        }
        client.redrive(Redrive { queue: name.clone(), count_max: 1, ..Redrive::default() }).await?;
        client.purge(&name, Some(MessageState::Ready)).await?;
    }
    Ok(())
}

/// Jobs that are unique, replaced, cancelled, joined, put off, limited or long dead, and schedules.
pub(crate) async fn job_round(client: &Client) -> Result<(), Error> {
    let job = |queue: &str| Submit::new(Enqueue { queue: queue.into(), ..Enqueue::default() });
    for key in ["stays", "leaves"] {
        let unique = Some(Unique { key: key.into(), replace: true, latest_ms: 0 });
        client.submit(Submit { unique, ..job("unique") }).await?;
    }
    client.cancel_job("unique", "leaves").await?;
    client.join(job("joins"), Vec::new()).await?;
    client.amend("joins", vec![Setting::DeadMsMax(1)]).await?;
    client.amend("slow", vec![Setting::Rate(Rate { count: 1, per_ms: 600_000 })]).await?;
    client.enqueue("slow", "waits").await?;
    client.dequeue("slow", 30_000, 1).await?;
    for (name, skip_if_unfinished) in [("sends", false), ("skips", true)] {
        let timing = Timing { every_ms: 1_000, ..Timing::default() };
        client.put_schedule(name, "scheduled", Schedule { timing, skip_if_unfinished, ..Schedule::default() }).await?;
    }
    client.enqueue("failing", "retries").await?;
    for delivery in client.dequeue("failing", 30_000, 1).await?.deliveries {
        client.nack("failing", &delivery, Some(600_000), "the bank is down").await?;
    }
    client.enqueue("joins", "dies").await?;
    for delivery in client.dequeue("joins", 30_000, 1).await?.deliveries {
        client.snooze("joins", &delivery, 0, false).await?;
    }
    for delivery in client.dequeue("joins", 30_000, 1).await?.deliveries {
        client.reject("joins", &delivery, "no JSON").await?;
    }
    Ok(())
}

/// A topic and a schedule whose queue refuses their messages.
pub(crate) async fn topic_round(client: &Client) -> Result<(), Error> {
    operations::set_flow(client, "closed", Flow::Draining).await?;
    client.declare_topic("events").await?;
    client.subscribe_queue(SubscribeQueue::new("events", "closed")).await?;
    client.publish("events", "", "waits").await?;
    let timing = Timing { every_ms: 1_000, ..Timing::default() };
    client.put_schedule("refused", "closed", Schedule { timing, ..Schedule::default() }).await?;
    Ok(())
}

/// Locks that are released, contended, forced, and leases that expire.
async fn lock_round(client: &Client, round: u64) -> Result<(), Error> {
    for name in names("lock") {
        let token = client.acquire(&name, "me", 10_000).await?.token;
        client.renew(&name, "me", token, 10_000).await?;
        // Refused, because the lock is held.
        let _ = client.acquire(&name, "you", 10_000).await;
        // One waiter gives up, one would wait for itself, and one waits for a while until the lock is released.
        let wait = |holder: &str, ms| client.lock(&name).holder(holder).wait(Duration::from_millis(ms));
        let _ = wait("late", 20).acquire().await;
        let _ = wait("me", 1_000).acquire().await;
        let _ = client.fence(&name, token).await;
        let (waited, _) = tokio::join!(wait("next", 5_000).acquire(), async {
            tokio::time::sleep(10 * PAUSE).await;
            client.release(&name, "me", token).await
        });
        if let Ok(guard) = waited {
            let _ = guard.release().await;
        }
        client.acquire(format!("hangs-{name}"), "me", 10_000).await?;
        client.force_release(format!("hangs-{name}")).await?;
        if round % 8 == 0 {
            let _ = client.acquire(format!("forgotten-{name}-{round}"), "me", 50).await;
            let _ = client.acquire(format!("kept-{name}"), "me", 600_000).await;
        }
    }
    Ok(())
}

/// Lines in each state: shared, invalidated, and dirty.
async fn cache_round(nodes: [&Client; 3], round: u64) -> Result<(), Error> {
    let writes = vec![KeyWrite::Put(Put { key: "page".into(), value: "value".into(), ..Put::default() })];
    nodes[0].call(WriteKeys { writes, atomic: false, evictable: true }).await?;
    for (number, name) in names("key").into_iter().enumerate() {
        let writer = nodes[number % 3];
        let reader = nodes[(number + 1) % 3];
        writer.put(&name, format!("value {round}")).await?;
        writer.put(&name, format!("value {round}, dirty")).await?;
        writer.get(&name).await?;
        if round % 2 == 0 {
            for _ in 0..3 {
                reader.get(&name).await?;
            }
        }
        // Only the reader reads this key, so its node gets the line in state E once the writer's node has dropped it.
        if round % 16 == 0 {
            let alone = format!("alone-{name}");
            if round == 0 {
                writer.put(&alone, "value").await?;
            }
            reader.get(&alone).await?;
            reader.get(&alone).await?;
        }
    }
    Ok(())
}

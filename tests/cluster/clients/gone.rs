//! Clients that are killed, or that hang up, while they wait: what comes then is for the next living client.

use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::json;
use trine_protocol::client::Client;
use trine_protocol::queue::{Dequeue, Dequeued};
use trine_testkit::cluster::{Cluster, NODES};
use trine_testkit::ports::LOCK_HTTP;
use trine_testkit::sandbox::Sandbox;
use trine_testkit::{http, wait};

use crate::TRINE;

/// Clients that wait, spread over the nodes.
const CLIENTS: usize = 12;
const LONG: Duration = Duration::from_secs(20);
/// The promise holds for the waiters of a node that has been dead for so long.
const DEAD_FOR: Duration = Duration::from_secs(1);
const HOUR_MS: u32 = 3_600_000;

/// Rounds in which a crowd of consumers and a crowd of lock waiters are killed: 240 processes.
const ROUNDS: usize = 10;

/// Starts `trine` once for each client, each at one node. `{n}` in an argument is the client's number.
fn start(cluster: &Cluster, arguments: &[&str]) -> Vec<trine_testkit::process::Process> {
    let start = |number: usize| {
        let endpoints = cluster.sandbox.endpoints(&[number % NODES + 1]);
        let name = format!("client{number}");
        let arguments = [arguments, &["--endpoints", &endpoints]].concat();
        let arguments = arguments.iter().map(|argument| argument.replace("{n}", &number.to_string()));
        cluster.sandbox.start(&name, arguments)
    };
    (0..CLIENTS).map(start).collect()
}

/// Waits until so many dequeues wait for messages.
async fn polls(cluster: &Cluster, count: usize) {
    wait::until(&format!("{count} dequeues wait"), LONG, async || {
        let polls = |node| {
            let metrics = http::get(cluster.sandbox.address(LOCK_HTTP, node), "/metrics").ok()?;
            Some(http::metric(metrics.text(), "trine_queue_polls", ""))
        };
        let all: Option<Vec<f64>> = (1..=NODES).map(polls).collect();
        (all?.into_iter().sum::<f64>() as usize == count).then_some(())
    })
    .await;
}

/// Waits until so many clients wait for a lock.
async fn waiters(client: &Client, lock: &str, count: usize) {
    wait::until("all wait", LONG, async || {
        let explained = client.explain_lock(lock).await.ok()?;
        (explained.waiters_total as usize == count).then_some(())
    })
    .await;
}

/// Asks for the lock `gone` with a lease of an hour, and does not read the answer.
fn wait_over_rest(address: SocketAddr, number: usize) -> TcpStream {
    let body = json!({
        "lock_name": "gone", "client_id": format!("rest{number}"), "timeout_sec": 3600, "wait_ms": 50_000,
    })
    .to_string();
    let mut stream = TcpStream::connect(address).unwrap();
    let length = body.len();
    write!(stream, "POST /lock/acquire HTTP/1.1\r\nHost: {address}\r\nContent-Length: {length}\r\n\r\n{body}").unwrap();
    stream
}

/// A node that is behind for a moment refuses a request. No other answer may come while the lock is held.
fn is_told_to_retry(connection: &TcpStream) -> bool {
    connection.set_nonblocking(true).unwrap();
    let mut buffer = [0; 1024];
    let Ok(length) = connection.peek(&mut buffer) else { return false };
    let answer = String::from_utf8_lossy(&buffer[..length]);
    assert!(answer.starts_with("HTTP/1.1 503"), "{answer}");
    true
}

async fn pull(client: &Client, queue: &str) -> Dequeued {
    client.dequeue_with(Dequeue { queue: queue.into(), wait_ms: 10_000, ..Dequeue::default() }).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_is_for_the_next_consumer_that_is_alive() {
    let cluster = Cluster::start(TRINE).await;
    let client = cluster.sandbox.patient_client(&[1, 2, 3]).await;
    for round in 0..3 {
        let queue = format!("gone{round}");
        let wait = ["queue", "pull", &queue, "--wait-ms", "30000", "--visibility-ms", "3600000"];
        let mut consumers = start(&cluster, &wait);
        polls(&cluster, CLIENTS).await;
        consumers.iter_mut().for_each(trine_testkit::process::Process::kill);
        client.enqueue(queue.as_str(), "body").await.unwrap();
        let taken = pull(&client, &queue).await;
        assert_eq!(taken.deliveries[0].deliveries, 1, "nobody had it before");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_is_for_the_next_client_that_is_alive() {
    let cluster = Cluster::start(TRINE).await;
    let client = cluster.sandbox.patient_client(&[1, 2, 3]).await;
    let held = client.lock("gone").holder("holder").lease(LONG).acquire().await.unwrap();
    let mut waiting = start(
        &cluster,
        &["lock", "acquire", "gone", "--client", "cli{n}", "--wait-ms", "50000", "--lease-ms", "3600000"],
    );
    // As many again over REST, which hang up after they have asked.
    let over_rest = |number| wait_over_rest(cluster.sandbox.address(LOCK_HTTP, number % NODES + 1), number);
    let mut connections: Vec<_> = (0..CLIENTS).map(over_rest).collect();
    wait::until("all wait", LONG, async || {
        for (number, connection) in connections.iter_mut().enumerate() {
            if is_told_to_retry(connection) {
                *connection = over_rest(number);
            }
        }
        (client.explain_lock("gone").await.ok()?.waiters_total as usize == 2 * CLIENTS).then_some(())
    })
    .await;
    waiting.iter_mut().for_each(trine_testkit::process::Process::kill);
    drop(connections);
    held.release().await.unwrap();
    let next = client.lock("gone").holder("next").wait(LONG).acquire().await.unwrap();
    next.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_is_for_the_next_consumer_when_a_node_dies_with_those_that_wait() {
    let mut cluster = Cluster::start(TRINE).await;
    let client = cluster.sandbox.patient_client(&[1, 2, 3]).await;
    let leader = cluster.sandbox.leader(client.ring().group_of_queue("gone")).await;
    let other = (1..=NODES).find(|node| *node != leader).unwrap();
    let connected = cluster.sandbox.client(other).await;
    let wait = Dequeue { queue: "gone".into(), wait_ms: 30_000, visibility_ms: HOUR_MS, ..Dequeue::default() };
    let waiting = tokio::spawn(async move { connected.dequeue_with(wait).await });
    polls(&cluster, 1).await;
    cluster.node(other).kill();
    waiting.abort();
    // A message that comes at once may still go to the dead node.
    tokio::time::sleep(DEAD_FOR).await;
    client.enqueue("gone", "body").await.unwrap();
    assert_eq!(pull(&client, "gone").await.deliveries[0].deliveries, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_is_for_the_next_client_when_a_node_dies_with_those_that_wait() {
    let mut cluster = Cluster::start(TRINE).await;
    let client = cluster.sandbox.patient_client(&[1, 2, 3]).await;
    let leader = cluster.sandbox.leader(client.ring().group_of_lock("gone")).await;
    let other = (1..=NODES).find(|node| *node != leader).unwrap();
    let held = client.lock("gone").holder("holder").lease(LONG).acquire().await.unwrap();
    let address = cluster.sandbox.address(LOCK_HTTP, other);
    let _connections: Vec<_> = (0..CLIENTS).map(|number| wait_over_rest(address, number)).collect();
    waiters(&client, "gone", CLIENTS).await;
    cluster.node(other).kill();
    // A grant that comes at once may still go to the dead node.
    tokio::time::sleep(DEAD_FOR).await;
    held.release().await.unwrap();
    let next = client.lock("gone").holder("next").wait(LONG).acquire().await.unwrap();
    next.release().await.unwrap();
}

/// Sends, takes and acknowledges messages until it is told to stop. Returns how many.
async fn work(client: Client, queue: String, stop: Arc<AtomicBool>) -> usize {
    let mut done = 0;
    while !stop.load(Ordering::Relaxed) {
        client.enqueue(queue.as_str(), "work").await.unwrap();
        let taken = client.dequeue(queue.as_str(), 30_000, 1).await.unwrap();
        client.ack(queue.as_str(), &taken.deliveries[0]).await.unwrap();
        let held = client.lock(queue.as_str()).holder("worker").wait(LONG).acquire().await.unwrap();
        held.release().await.unwrap();
        done += 1;
    }
    done
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: starts 240 processes"]
async fn clients_are_killed_by_the_hundred_and_the_living_are_served() {
    let cluster = Cluster::start_in(Sandbox::busy(TRINE), &[]).await;
    let client = cluster.sandbox.patient_client(&[1, 2, 3]).await;
    let stop = Arc::new(AtomicBool::new(false));
    let workers: Vec<_> =
        (0..4).map(|worker| tokio::spawn(work(client.clone(), format!("work{worker}"), Arc::clone(&stop)))).collect();
    for round in 0..ROUNDS {
        let queue = format!("crowd{round}");
        let lock = format!("crowd/{round}");
        let held = client.lock(lock.as_str()).holder("holder").lease(LONG).acquire().await.unwrap();
        let mut crowd = start(&cluster, &["queue", "pull", &queue, "--wait-ms", "30000", "--visibility-ms", "3600000"]);
        crowd.extend(start(
            &cluster,
            &["lock", "acquire", &lock, "--client", "cli{n}", "--wait-ms", "50000", "--lease-ms", "3600000"],
        ));
        polls(&cluster, CLIENTS).await;
        waiters(&client, &lock, CLIENTS).await;
        crowd.iter_mut().for_each(trine_testkit::process::Process::kill);
        let (sent, released) = tokio::join!(client.enqueue(queue.as_str(), "body"), held.release());
        sent.unwrap();
        released.unwrap();
        let (taken, next) =
            tokio::join!(pull(&client, &queue), client.lock(lock.as_str()).holder("next").wait(LONG).acquire());
        assert_eq!(taken.deliveries[0].deliveries, 1, "nobody had it before");
        next.unwrap().release().await.unwrap();
    }
    stop.store(true, Ordering::Relaxed);
    for worker in workers {
        assert!(worker.await.unwrap() > ROUNDS, "the others went on working");
    }
}

//! Writes that depend on a delivery, hand-offs with a cache write, and headers.

use std::time::Duration;

use trine_protocol::ErrorCode;
use trine_protocol::cache::{Add, Delete, OnlyIf, Put, WriteKey};
use trine_protocol::client::{Client, SubscriptionConfig};
use trine_protocol::limits::{HEADERS_BYTES_MAX, HEADERS_MAX, VALUE_BYTES_MAX};
use trine_protocol::lock::{Fence, IfToken, Release};
use trine_protocol::queue::{
    CacheWrite, Delivery, Dequeue, Enqueue, Header, LockStep, MessageState, QueueReceipt, Redrive, SendJob, Submit,
    SubmitFenced, Transact, Unique,
};
use trine_testkit::clients::{bodies, drain, name_where};
use trine_testkit::cluster::Cluster;

use crate::TRINE;

const QUEUE: &str = "jobs";
const NEXT: &str = "{jobs}next";
const KEY: &str = "{jobs}result";
const LOCK: &str = "{jobs}lock";
const LONG_MS: u32 = 3_600_000;

async fn start() -> (Cluster, Client) {
    let cluster = Cluster::start(TRINE).await;
    let client = cluster.sandbox.patient_client(&[1, 2, 3]).await;
    (cluster, client)
}

async fn take(client: &Client, visibility_ms: u32) -> Delivery {
    let dequeue = Dequeue { queue: QUEUE.into(), visibility_ms, wait_ms: 20_000, ..Dequeue::default() };
    client.dequeue_with(dequeue).await.unwrap().deliveries.pop().expect("a message")
}

fn of(delivery: &Delivery) -> Option<QueueReceipt> {
    Some(QueueReceipt { queue: QUEUE.into(), receipt: delivery.receipt() })
}

fn message(queue: &str) -> Enqueue {
    Enqueue { queue: queue.into(), body: "body".into(), ..Enqueue::default() }
}

fn put(value: &'static str) -> Put {
    Put { key: KEY.into(), value: value.into(), ..Put::default() }
}

fn fence(token: u64) -> Option<Fence> {
    Some(Fence { resource: "{jobs}disk".into(), token })
}

async fn assert_everywhere(cluster: &Cluster, value: &'static str) {
    for client in cluster.sandbox.clients().await {
        assert_eq!(client.get(KEY).await.unwrap().value, Some(value.into()));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_that_lost_its_message_is_refused_by_queue_cache_and_fence() {
    let (cluster, client) = start().await;
    client.enqueue(QUEUE, "job").await.unwrap();
    let late = take(&client, 1).await;
    let steps = [
        Transact::write(CacheWrite::Delete(Delete { key: KEY.into(), ..Delete::default() })),
        Transact::write(CacheWrite::Put(put("7"))),
        Transact::write(CacheWrite::Add(Add { key: KEY.into(), by: 1, ..Add::default() })),
        Transact::enqueue(message(NEXT), Vec::new()),
        Transact { fence: fence(late.token), ..Transact::default() },
    ];
    let under = async |delivery: &Delivery| {
        let mut refusals = Vec::new();
        for step in steps.clone() {
            refusals
                .push(client.transact(Transact { if_delivery: of(delivery), ..step }).await.err().map(|it| it.code));
        }
        refusals
    };
    assert_eq!(under(&late).await, [None; 5], "nobody else has the message yet");
    assert_everywhere(&cluster, "8").await;

    let successor = take(&client, LONG_MS).await;
    client
        .transact(Transact { if_delivery: of(&successor), ..Transact::write(CacheWrite::Put(put("20"))) })
        .await
        .unwrap();
    assert_eq!(under(&late).await, [Some(ErrorCode::StaleReceipt); 5]);
    client.ack(QUEUE, &successor).await.unwrap();
    assert_eq!(under(&late).await, [Some(ErrorCode::StaleReceipt); 5]);
    assert_eq!(under(&successor).await, [Some(ErrorCode::StaleReceipt); 5]);
    assert_everywhere(&cluster, "20").await;
    assert_eq!(drain(&client, NEXT).await.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_acknowledges_enqueues_releases_and_writes_or_does_nothing() {
    let (cluster, client) = start().await;
    client.enqueue(QUEUE, "job").await.unwrap();
    let delivery = take(&client, LONG_MS).await;
    let token = client.acquire(LOCK, "worker", LONG_MS).await.unwrap().token;
    client.transact(Transact { fence: fence(delivery.token), ..Transact::default() }).await.unwrap();
    let release = |token| {
        Some(Box::new(LockStep::Release(Release {
            lock: LOCK.into(),
            client: "worker".into(),
            token,
            ..Release::default()
        })))
    };
    let write = |put| Some(Box::new(CacheWrite::Put(put)));
    let all = || Transact {
        ack: of(&delivery),
        lock: release(token),
        fence: fence(token),
        write: write(put("new")),
        ..Transact::enqueue(message(NEXT), Vec::new())
    };
    let stale = || Some(IfToken { lock: LOCK.into(), token: token - 1 });
    let ring = client.ring();
    let elsewhere = name_where("key", |key| ring.group_of_key(key) != ring.group_of_queue(QUEUE));
    let owner = cluster.sandbox.patient_client(&[3]).await;
    for (transact, code) in [
        (Transact { ack: of(&Delivery { token, ..delivery.clone() }), ..all() }, ErrorCode::NotInFlight),
        (Transact { lock: release(token - 1), ..all() }, ErrorCode::StaleToken),
        (Transact { fence: fence(1), ..all() }, ErrorCode::StaleToken),
        (
            Transact { enqueue: Some(Box::new(Enqueue { if_token: stale(), ..message(NEXT) })), ..all() },
            ErrorCode::StaleToken,
        ),
        (Transact { write: write(Put { if_token: stale(), ..put("new") }), ..all() }, ErrorCode::StaleToken),
        (Transact { write: write(Put { only_if: OnlyIf::Absent, ..put("new") }), ..all() }, ErrorCode::ConditionFailed),
        (Transact { write: write(Put { key: elsewhere, ..put("new") }), ..all() }, ErrorCode::NotColocated),
    ] {
        // The second value is on its owner's disk only.
        for value in ["older", "old"] {
            owner.write_key(WriteKey::put(put(value)).write_back()).await.unwrap();
        }
        assert_eq!(client.transact(transact).await.unwrap_err().code, code);
        assert_everywhere(&cluster, "old").await;
    }

    // Each step would be refused, or seen twice, if one of the attempts had done it.
    let done = client.transact(all()).await.unwrap();
    assert_eq!((done.acked, done.fenced.unwrap().before), (Some(delivery.id), delivery.token));
    assert_eq!(done.enqueued.unwrap().id, done.version.unwrap().epoch, "one entry");
    assert_everywhere(&cluster, "new").await;
    assert_eq!(client.inspect(LOCK).await.unwrap().token, 0);
    assert_eq!(bodies(&drain(&client, NEXT).await), ["body"]);
    assert_eq!(client.transact(all()).await.unwrap_err().code, ErrorCode::NotInFlight);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn headers_come_back_on_delivery_peek_and_redrive() {
    let (_cluster, client) = start().await;
    let value = "é".repeat(HEADERS_BYTES_MAX / HEADERS_MAX / 2 - 1);
    let headers: Vec<Header> =
        (0..HEADERS_MAX).rev().map(|number| Header::new(format!("{number:02}"), &value)).collect();
    for (wrong, code) in [
        (vec![Header::new("a", "x".repeat(HEADERS_BYTES_MAX))], ErrorCode::TooLarge),
        ((0..=HEADERS_MAX).map(|number| Header::new(number.to_string(), "")).collect(), ErrorCode::InvalidArgument),
        (vec![Header::new("a", "1"), Header::new("a", "2")], ErrorCode::InvalidArgument),
        (vec![Header::new("", "1")], ErrorCode::InvalidArgument),
    ] {
        assert_eq!(client.transact(Transact::enqueue(message(QUEUE), wrong)).await.unwrap_err().code, code);
    }
    // The largest entry that there is.
    let body = bytes::Bytes::from(vec![7; VALUE_BYTES_MAX]);
    let write = Some(Box::new(CacheWrite::Put(Put { value: body.clone(), ..put("") })));
    let enqueue = Enqueue { body: body.clone(), ..message(QUEUE) };
    client.transact(Transact { write, ..Transact::enqueue(enqueue, headers.clone()) }).await.unwrap();

    let delivery = take(&client, LONG_MS).await;
    assert!(delivery.body == body && delivery.headers() == headers);
    client.reject(QUEUE, &delivery, "no").await.unwrap();
    let dead = client.peek(QUEUE, MessageState::Dead, 0, 1).await.unwrap().messages.remove(0);
    assert!(dead.body == body && dead.attributes.headers == headers);
    client.redrive(Redrive { queue: QUEUE.into(), ..Redrive::default() }).await.unwrap();
    client.enqueue(QUEUE, "plain").await.unwrap();

    let mut jobs =
        client.subscribe(QUEUE, SubscriptionConfig { credit: 1, ..SubscriptionConfig::new("worker") }).unwrap();
    let again = jobs.next().await.unwrap().unwrap();
    assert_eq!((again.headers(), again.header("07")), (&headers[..], Some(value.as_str())));
    let done = jobs.ack_with(&again, Transact::write(CacheWrite::Put(put("done")))).await.unwrap();
    assert_eq!(done.acked, Some(again.id));
    let plain = tokio::time::timeout(Duration::from_secs(20), jobs.next()).await.expect("the credit is back");
    assert_eq!(plain.unwrap().unwrap().attributes, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refused_hand_off_leaves_its_message_with_the_subscription() {
    let (_cluster, client) = start().await;
    client.enqueue(QUEUE, "job").await.unwrap();
    let config = SubscriptionConfig { visibility_ms: LONG_MS, credit: 1, ..SubscriptionConfig::new("worker") };
    let mut jobs = client.subscribe(QUEUE, config).unwrap();
    let delivery = jobs.next().await.unwrap().unwrap();
    let refused = client.transact(Transact { ack: of(&delivery), fence: fence(u64::MAX), ..Transact::default() }).await;
    assert_eq!(refused.unwrap_err().code, ErrorCode::InvalidArgument);
    jobs.close().await;
    assert_eq!(take(&client, LONG_MS).await.id, delivery.id);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_and_its_fence_take_effect_together() {
    let (_cluster, client) = start().await;
    let headers = vec![Header::new("a", "b"), Header::new(Header::STEPS, "forged")];
    let job = Submit { headers, ..Submit::new(message(QUEUE)) };
    let fenced = |job: &Submit, token| SubmitFenced::new(job.clone(), fence(token).unwrap());
    let late =
        Submit { if_delivery: Some(QueueReceipt { queue: QUEUE.into(), ..QueueReceipt::default() }), ..job.clone() };
    assert_eq!(client.call(fenced(&late, 9)).await.unwrap_err().code, ErrorCode::StaleReceipt);
    let id = trine_protocol::operations::ask(&client, fenced(&job, 7)).await.unwrap().job.id;
    assert_eq!(client.call(fenced(&job, 6)).await.unwrap_err().code, ErrorCode::StaleToken);
    let delivery = take(&client, LONG_MS).await;
    assert_eq!((delivery.id, &delivery.body[..], delivery.headers()), (id, &b"body"[..], &job.headers[..1]));
    assert_eq!(client.show_queue(QUEUE).await.unwrap().line.ready, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn send_job_presents_its_fence_and_runs_a_unique_job_again() {
    let (_cluster, client) = start().await;
    let headers = vec![Header::new("a", "b"), Header::new(Header::SQS_SENDER, "forged")];
    let unique = Some(Unique { key: "digest".into(), ..Unique::default() });
    let job = Submit { headers, unique, ..Submit::new(message(QUEUE)) };
    let fenced = |job: &Submit, token| SendJob::new(job.clone()).fence(fence(token).unwrap());

    // A job that is refused does not raise the fence, and a stale token stores no job.
    let late =
        Submit { if_delivery: Some(QueueReceipt { queue: QUEUE.into(), ..QueueReceipt::default() }), ..job.clone() };
    assert_eq!(client.send_job(fenced(&late, 9)).await.unwrap_err().code, ErrorCode::StaleReceipt);
    let first = client.send_job(fenced(&job, 7)).await.unwrap().submitted;
    let not_unique = Submit::new(message(QUEUE));
    assert_eq!(client.send_job(fenced(&not_unique, 6)).await.unwrap_err().code, ErrorCode::StaleToken);
    let running = take(&client, LONG_MS).await;
    assert_eq!((running.id, &running.body[..], running.headers()), (first.id, &b"body"[..], &job.headers[..1]));

    // While the first job runs, only a job with `again` is stored, and it waits for the first.
    let duplicate = client.send_job(SendJob::new(job.clone())).await.unwrap().submitted;
    assert_eq!((duplicate.id, duplicate.duplicate, duplicate.running), (first.id, true, true));
    let rerun = client.send_job(SendJob::new(job.clone()).again()).await.unwrap().submitted;
    assert!(!rerun.duplicate, "{rerun:?}");
    assert_eq!(client.show_queue(QUEUE).await.unwrap().line.ready, 0);

    client.transact(Transact { ack: of(&running), ..Transact::default() }).await.unwrap();
    let delivery = take(&client, LONG_MS).await;
    assert_eq!(delivery.id, rerun.id);
    assert_eq!(delivery.headers(), [Header::new("a", "b"), Header::new(Header::AGAIN, "1")]);
}

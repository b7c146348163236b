//! A consumer that waits at all partitions of a queue.

use std::task::{Context, Waker};

use trine_protocol::client::{Client, Partitioned};
use trine_protocol::lock::Fence;
use trine_protocol::placement::partition_of;
use trine_protocol::queue::{
    Delivery, Dequeue, Dequeued, Enqueue, EnqueueOptions, Enqueued, GivenBack, JobSent, Policy, QueueShown, SendJob,
    Submit, Unique,
};
use trine_protocol::{Request, Response};

use super::server::{Manner, Server, config};

/// A queue with two partitions.
async fn open(server: &mut Server) -> Partitioned {
    let client = Client::connect(config(&[&*server])).await.unwrap();
    let (queue, ()) = tokio::join!(client.partitioned("q"), async {
        let policy = Some(Box::new(Policy { partitions: 2, ..Policy::default() }));
        server.next().await.answer(Response::ShowQueue(QueueShown { policy, ..QueueShown::default() }));
    });
    queue.unwrap()
}

#[tokio::test]
async fn messages_without_a_key_take_turns_although_the_same_program_receives_some() {
    let mut server = Server::start(Manner::default()).await;
    let queue = open(&mut server).await;
    let mut partitions = Vec::new();
    for id in 0..4 {
        let (sent, partition) = tokio::join!(queue.enqueue("message", EnqueueOptions::default()), async {
            let incoming = server.next().await;
            let Request::Enqueue(enqueue) = incoming.request.clone() else { panic!("{:?}", incoming.request) };
            incoming.answer(Response::Enqueue(Enqueued { id, ..Enqueued::default() }));
            enqueue.queue
        });
        sent.unwrap();
        partitions.push(partition);
        let (taken, ()) = tokio::join!(queue.dequeue(Dequeue::default()), async {
            let deliveries = vec![Delivery { id, token: 9, deliveries: 1, ..Delivery::default() }];
            server.next().await.answer(Response::Dequeue(Dequeued { deliveries }));
        });
        taken.unwrap().expect("a message");
    }
    assert_eq!(partitions, ["q#0", "q#1", "q#0", "q#1"]);
}

#[tokio::test]
async fn send_job_chooses_the_partition_of_the_unique_key_or_of_the_fence() {
    let mut server = Server::start(Manner::default()).await;
    let queue = open(&mut server).await;
    let job = Submit::new(Enqueue::default());
    let key = (0..).map(|number| format!("k{number}")).find(|key| partition_of(key, 2) == 1).unwrap();
    let unique = SendJob::new(Submit { unique: Some(Unique { key, ..Unique::default() }), ..job.clone() }).again();
    let fenced = SendJob::new(job).fence(Fence { resource: "{q}row".into(), token: 7 });
    // Each is sent twice, because round robin would alternate.
    for (send, partition) in [(&unique, "q#1"), (&unique, "q#1"), (&fenced, "q#0"), (&fenced, "q#0")] {
        let mut expected = send.clone();
        expected.job.enqueue.queue = partition.into();
        let (sent, ()) = tokio::join!(queue.send_job(send), async {
            let incoming = server.next().await;
            assert_eq!(incoming.request, expected.into());
            incoming.answer(Response::SendJob(JobSent::default()));
        });
        assert_eq!(sent.unwrap().queue, partition);
    }
}

#[tokio::test]
async fn what_a_second_partition_delivers_is_given_back_before_the_program_ends() {
    let mut server = Server::start(Manner::default()).await;
    let queue = open(&mut server).await;
    let dequeue = Dequeue { wait_ms: 1_000, ..Dequeue::default() };
    let (taken, back) = tokio::join!(queue.dequeue(dequeue), async {
        for _ in 0..2 {
            server.next().await.answer(Response::Dequeue(Dequeued { deliveries: Vec::new() }));
        }
        let waiting = [server.next().await, server.next().await];
        for (id, incoming) in (7..).zip(waiting) {
            let deliveries = vec![Delivery { id, token: 9, deliveries: 1, ..Delivery::default() }];
            incoming.answer(Response::Dequeue(Dequeued { deliveries }));
        }
        server.next().await
    });
    let (from, taken) = taken.unwrap().expect("a message");
    let Request::GiveBack(given) = &back.request else { panic!("{:?}", back.request) };
    assert!(given.queue != from && given.queue.starts_with("q#"), "{given:?}");
    assert_eq!(given.receipts[0].id + taken[0].id, 7 + 8, "the other message");
    let mut settled = std::pin::pin!(queue.settle());
    assert!(settled.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    back.answer(Response::GiveBack(GivenBack::default()));
    settled.await;
}

#[tokio::test]
async fn a_name_without_room_for_its_partitions_is_refused_with_that_reason() {
    let server = Server::start(Manner::default()).await;
    let client = Client::connect(config(&[&server])).await.unwrap();
    let policy = Policy { partitions: 12, ..Policy::default() };
    let error = trine_protocol::operations::declare(&client, &"q".repeat(510), &policy).await.unwrap_err();
    assert_eq!(error.message, "the name of the last partition has 513 bytes, 512 are allowed");
}

//! Samples of the commands for many messages at once.

use trine_protocol::lock::IfToken;
use trine_protocol::queue::*;
use trine_protocol::{Error, ErrorCode, Request, Response};

use super::answers;

const RECEIPT: Receipt = Receipt { id: 41, token: 45 };

fn if_token() -> Option<IfToken> {
    Some(IfToken { lock: "{a}7".into(), token: 44 })
}

fn ack() -> AckBatch {
    AckBatch { queue: "orders".into(), receipts: vec![RECEIPT, Receipt { id: 42, token: 45 }], ..AckBatch::default() }
}

fn refused(code: ErrorCode, message: &str) -> Vec<RefusedMessages> {
    vec![RefusedMessages { place: 1, count: 1, error: Error::new(code, message) }]
}

pub(super) fn requests() -> Vec<(&'static str, Request)> {
    let plain = EnqueueBatch::new("orders", ["one", "two"].map(BatchMessage::new));
    let job = BatchJob {
        unique: Some(Unique { key: "digest:7".into(), ..Unique::default() }),
        keep_ms: 60_000,
        join: Some(Join { members: 2, ..Join::default() }),
        member: None,
    };
    let member = BatchJob { member: Some(Member { queue: "orders".into(), id: 40, place: 1 }), ..BatchJob::default() };
    let messages = vec![
        BatchMessage {
            body: "one".into(),
            headers: vec![Header::new("a", "b")],
            options: Some(Box::new(EnqueueOptions { priority: 7, ..EnqueueOptions::default() })),
            job: Some(Box::new(job)),
        },
        BatchMessage { job: Some(Box::new(member)), ..BatchMessage::new("two") },
    ];
    let if_delivery = Some(QueueReceipt { queue: "orders".into(), receipt: RECEIPT });
    let dedup_id = "trine:seq:00c0ffee00c0ffee:00000000002a:000000000028:9f3b61d2";
    let jobs = EnqueueBatch { messages, if_token: if_token(), if_delivery, ..plain.clone() };
    let dequeue = Dequeue { queue: "orders".into(), count_max: 10, ..Dequeue::default() };
    vec![
        ("enqueue a batch with one id", EnqueueBatch { dedup_id: dedup_id.into(), ..plain.clone() }.into()),
        ("enqueue a batch, all or nothing", EnqueueBatch { atomic: true, ..plain }.into()),
        ("enqueue a batch of jobs", jobs.into()),
        ("ack a batch, all or nothing", AckBatch { atomic: true, if_token: if_token(), ..ack() }.into()),
        ("ack and dequeue", AckAndDequeue { ack: ack(), dequeue }.into()),
    ]
}

answers! {
    let acked = AckedBatch { refused: refused(ErrorCode::StaleReceipt, "the newest delivery of message 42 has token 47") };
    let duplicate = Submitted { id: 40, duplicate: true, ..Submitted::default() };
    [
        ("answer to a batch of messages", Response::EnqueueBatch(EnqueuedBatch {
            first_id: 41,
            matched: vec![MatchedMessage { place: 0, submitted: duplicate }],
            refused: refused(ErrorCode::QueueFull, "queue 'orders' has 10 messages, and its policy allows 10"),
            reached: Some(Durability { term: 2, index: 30, replicas: 2, voters: 3, flushed: true }),
        })),
        ("answer to a batch of acks", Response::AckBatch(acked.clone())),
        ("answer to ack and dequeue", Response::AckAndDequeue(AckedAndDequeued {
            acked,
            deliveries: vec![Delivery { id: 43, token: 48, deliveries: 1, body: "three".into(), attributes: None, terms: None }],
        })),
    ]
}

//! `sqs`: the same work over the native protocol, over Trine's port for SQS and on another server of SQS, in turns.
//!
//! Each client has one request in flight. It sends ten messages, receives up to ten, and deletes those. A turn has new
//! queues with the same names, so they are in the same groups. Any failure ends the measurement.
//!
//! # Caveats
//! - A native client calls the leader of its queue. A client of SQS stays with one node, which forwards.
//! - Requests have no valid signature, and answers are not checked against their MD5.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::{Args, value_parser};
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HeaderName, HeaderValue};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::task::JoinSet;
use trine_protocol::client::Client;
use trine_protocol::operations::ask;
use trine_protocol::queue::{AckBatch, BatchMessage, DeleteQueue, Delivery, EnqueueBatch};

use crate::arguments::{ENDPOINTS_DEFAULT, duration};
use crate::failure::Failure;
use crate::measurements::{self, per_second};
use crate::rest::http::{Address, User, post};
use crate::{clock, native};

/// The largest batch of SQS.
const BATCH: u32 = 10;
/// A server that emulates several services reads the service from this.
const SIGNATURE: &str =
    "AWS4-HMAC-SHA256 Credential=loadgen/20260101/us-east-1/sqs/aws4_request, SignedHeaders=host, Signature=0";

/// Flags of `sqs`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Arguments {
    /// Client addresses of the nodes, separated by commas.
    #[arg(long, env = "TRINE_ENDPOINTS", value_delimiter = ',', default_value = ENDPOINTS_DEFAULT)]
    endpoints: Vec<String>,
    /// Their addresses for SQS.
    #[arg(long, value_delimiter = ',', default_value = "127.0.0.1:9324,127.0.0.1:9325,127.0.0.1:9326")]
    sqs_addresses: Vec<Address>,
    /// Addresses of another server that speaks SQS in JSON and checks no signature.
    #[arg(long, value_delimiter = ',')]
    other: Vec<Address>,
    /// Clients, spread over the addresses.
    #[arg(long, default_value_t = 24, value_parser = value_parser!(u16).range(1..))]
    clients: u16,
    /// Queues, over which the clients are spread.
    #[arg(long, default_value_t = 8, value_parser = value_parser!(u16).range(1..))]
    queues: u16,
    /// Bytes of a message's body.
    #[arg(long, default_value_t = 256, value_parser = value_parser!(u16).range(1..))]
    value_bytes: u16,
    /// Turns of each system, of which its figure is the median.
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u16).range(1..))]
    runs: u16,
    /// Duration of a turn. A fifth of it goes before, as a warm-up.
    #[arg(long, default_value = "5s", value_parser = duration)]
    duration: Duration,
    /// Print one JSON object instead of a table.
    #[arg(long)]
    json: bool,
}

/// The members of all answers that the work needs.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct Answer {
    queue_url: String,
    messages: Vec<Message>,
    failed: Vec<Value>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Message {
    receipt_handle: String,
}

fn failure(text: String) -> Failure {
    Failure { name: "sqs", unknown: false, text }
}

/// Sends one action, and fails unless all of it was done.
pub(crate) async fn act(user: &User, target: &'static str, body: Bytes) -> Result<Answer, Failure> {
    let headers = [
        (CONTENT_TYPE, "application/x-amz-json-1.0"),
        (AUTHORIZATION, SIGNATURE),
        (HeaderName::from_static("x-amz-target"), target),
    ];
    let mut request = post(body);
    request.headers_mut().extend(headers.map(|(name, value)| (name, HeaderValue::from_static(value))));
    let body = user.send(0, "/", request).await?.require_success()?.body;
    let answer: Answer = serde_json::from_slice(if body.is_empty() { b"{}" } else { &body })
        .map_err(|error| failure(format!("the answer to {target} is not that of SQS: {error}")))?;
    match answer.failed.first() {
        Some(entry) => Err(failure(format!("{target} has refused {entry}"))),
        None => Ok(answer),
    }
}

pub(crate) fn encoded(request: &Value) -> Bytes {
    request.to_string().into()
}

/// Returns the URL of the queue, which may exist already.
pub(crate) async fn create_queue(user: &User, queue: &str) -> Result<String, Failure> {
    Ok(act(user, "AmazonSQS.CreateQueue", encoded(&json!({ "QueueName": queue }))).await?.queue_url)
}

/// One client with its queue, and the requests that are the same in each round.
enum Caller {
    Native { client: Client, send: EnqueueBatch },
    Sqs { user: User, url: String, send: Bytes, receive: Bytes },
}

impl Caller {
    /// Speaks SQS if it gets addresses.
    async fn connect(arguments: &Arguments, sqs: Option<&[Address]>, run: u64, number: usize) -> Result<Self, Failure> {
        // Neighbours share a queue, so that each queue has clients at every node.
        let queue = format!("loadgen-{run:x}-{}", arguments.queue_of(number));
        let body = "x".repeat(arguments.value_bytes.into());
        let Some(addresses) = sqs else {
            let send = EnqueueBatch::new(queue, (0..BATCH).map(|_| BatchMessage::new(body.clone())));
            return Ok(Self::Native { client: native::connect(&arguments.endpoints, None, number).await?, send });
        };
        let user = User::new(std::slice::from_ref(&addresses[number % addresses.len()]));
        let url = create_queue(&user, &queue).await?;
        let entries: Value = (0..BATCH).map(|id| json!({ "Id": id.to_string(), "MessageBody": body })).collect();
        let send = encoded(&json!({ "QueueUrl": url, "Entries": entries }));
        let receive = encoded(&json!({ "QueueUrl": url, "MaxNumberOfMessages": BATCH }));
        Ok(Self::Sqs { user, url, send, receive })
    }

    /// Returns how many messages it has deleted.
    async fn round(&self) -> Result<usize, Failure> {
        match self {
            Self::Native { client, send } => {
                let mut refused = ask(client, send.clone()).await?.refused;
                let queue = send.queue.clone();
                let deliveries = client.dequeue(queue.clone(), 0, BATCH).await?.deliveries;
                if !deliveries.is_empty() {
                    let receipts = deliveries.iter().map(Delivery::receipt).collect();
                    refused.extend(ask(client, AckBatch { queue, receipts, ..AckBatch::default() }).await?.refused);
                }
                refused.pop().map_or(Ok(deliveries.len()), |refused| Err(refused.error.into()))
            }
            Self::Sqs { user, url, send, receive } => {
                act(user, "AmazonSQS.SendMessageBatch", send.clone()).await?;
                let messages = act(user, "AmazonSQS.ReceiveMessage", receive.clone()).await?.messages;
                if !messages.is_empty() {
                    let mut request = json!({ "QueueUrl": url });
                    request["Entries"] = (0..BATCH)
                        .zip(&messages)
                        .map(|(id, message)| json!({ "Id": id.to_string(), "ReceiptHandle": message.receipt_handle }))
                        .collect();
                    act(user, "AmazonSQS.DeleteMessageBatch", encoded(&request)).await?;
                }
                Ok(messages.len())
            }
        }
    }

    async fn rounds(self: Arc<Self>, until: Instant) -> Result<u64, Failure> {
        let mut deleted = self.round().await?;
        while clock::now() < until {
            deleted += self.round().await?;
        }
        Ok(deleted as u64)
    }

    async fn delete_queue(&self) -> Result<(), Failure> {
        match self {
            Self::Native { client, send } => {
                ask(client, DeleteQueue { queue: send.queue.clone(), ..DeleteQueue::default() }).await?;
            }
            Self::Sqs { user, url, .. } => {
                act(user, "AmazonSQS.DeleteQueue", encoded(&json!({ "QueueUrl": url }))).await?;
            }
        }
        Ok(())
    }
}

/// Messages per second, up to the end of the last round.
async fn rate(callers: &[Arc<Caller>], duration: Duration) -> Result<f64, Failure> {
    let started = clock::now();
    let tasks: JoinSet<_> = callers.iter().map(|caller| Arc::clone(caller).rounds(started + duration)).collect();
    let deleted = tasks.join_all().await.into_iter().sum::<Result<u64, _>>()?;
    Ok(per_second(deleted, started.elapsed()))
}

impl Arguments {
    fn queue_of(&self, client: usize) -> usize {
        client * usize::from(self.queues) / usize::from(self.clients)
    }

    async fn turn(&self, sqs: Option<&[Address]>, run: u64) -> Result<f64, Failure> {
        let mut callers = Vec::new();
        for number in 0..self.clients.into() {
            callers.push(Arc::new(Caller::connect(self, sqs, run, number).await?));
        }
        rate(&callers, self.duration / 5).await?;
        let measured = rate(&callers, self.duration).await?;
        for (number, caller) in callers.iter().enumerate() {
            // The last client of each queue deletes it.
            if self.queue_of(number) != self.queue_of(number + 1) {
                caller.delete_queue().await?;
            }
        }
        Ok(measured)
    }
}

/// Runs all turns and prints the figures.
pub(crate) async fn main(arguments: &Arguments, run: u64) -> Result<(), Failure> {
    let mut systems = vec![("native", None, Vec::new()), ("sqs", Some(&arguments.sqs_addresses[..]), Vec::new())];
    systems.extend((!arguments.other.is_empty()).then(|| ("other", Some(&arguments.other[..]), Vec::new())));
    let count = systems.len();
    // Each run begins with another system.
    for index in (0..usize::from(arguments.runs)).flat_map(|first| first..first + count) {
        let (name, sqs, rates) = &mut systems[index % count];
        let named = |failure: Failure| Failure { name, text: failure.to_string(), ..failure };
        rates.push(arguments.turn(*sqs, run).await.map_err(named)?);
    }
    let median = |rates: &[f64]| measurements::median(rates.to_vec()).expect("each system has had a turn");
    let over_sqs = median(&systems[1].2);
    let rows = systems.iter().map(|(name, _, runs)| (*name, median(runs), over_sqs / median(runs), runs));
    if arguments.json {
        let member = |(name, rate, ratio, runs)| (name, json!({ "per_second": rate, "ratio": ratio, "runs": runs }));
        println!("{}", rows.map(member).collect::<Value>());
    } else {
        println!("system  messages/s  sqs/this  runs");
        rows.for_each(|(name, rate, ratio, runs)| println!("{name:<6}  {rate:>10.0}  {ratio:>8.2}  {runs:.0?}"));
    }
    Ok(())
}

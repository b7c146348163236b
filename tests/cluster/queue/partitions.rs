//! Partitions give one result through the Rust client, REST and the command line, and no change of their number strands a message.

use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::{Value, json};
use trine_protocol::client::{Client, Partitioned};
use trine_protocol::lock::IfToken;
use trine_protocol::operations::{self, Queue};
use trine_protocol::queue::{Dequeue, Enqueue, EnqueueOptions, Policy, Repartition, RepartitionStep, Transact};
use trine_protocol::{Error, ErrorCode, Response};
use trine_testkit::cluster::Cluster;
use trine_testkit::http;
use trine_testkit::ports::QUEUE_HTTP;
use trine_testkit::sandbox::Sandbox;

use crate::TRINE;

const SCENARIOS: &str = include_str!("../../../protocol/tests/scenarios/partitions.json");

/// An error is a text with the name of its code.
type Outcome<T> = Result<T, String>;

fn policy(partitions: u32) -> Policy {
    Policy { partitions, ..Policy::default() }
}

fn text(error: Error) -> String {
    error.to_string()
}

/// A way to one queue.
trait Front {
    async fn declare(&self, partitions: u32) -> Outcome<()>;
    async fn send(&self, key: &str, if_token: Option<&IfToken>) -> Outcome<()>;
    /// Returns whether a message was ready.
    async fn receive(&self, ack: bool) -> Outcome<bool>;
    async fn ready(&self) -> Outcome<u64>;
}

struct Rust<'a> {
    client: &'a Client,
    name: String,
    kept: Partitioned,
}

impl Front for Rust<'_> {
    async fn declare(&self, partitions: u32) -> Outcome<()> {
        self.client.declare_partitioned(&self.name, policy(partitions)).await.map(drop).map_err(text)
    }

    async fn send(&self, key: &str, if_token: Option<&IfToken>) -> Outcome<()> {
        if if_token.is_none() {
            let options = EnqueueOptions { key: key.into(), ..EnqueueOptions::default() };
            return self.kept.enqueue("m", options).await.map(drop).map_err(text);
        }
        let step = Transact::enqueue(Enqueue { if_token: if_token.cloned(), ..Enqueue::default() }, Vec::new());
        Queue::new(&self.name).send(self.client, &step, operations::plain).await.map(drop).map_err(text)
    }

    async fn receive(&self, ack: bool) -> Outcome<bool> {
        let Some((from, taken)) = self.kept.dequeue(Dequeue::default()).await.map_err(text)? else { return Ok(false) };
        if ack {
            self.kept.ack(&from, &taken[0]).await.map_err(text)?;
        }
        Ok(true)
    }

    async fn ready(&self) -> Outcome<u64> {
        Ok(operations::show(self.client, &self.name).await.map_err(text)?.line.ready)
    }
}

struct Rest<'a>(&'a Sandbox, String);

impl Rest<'_> {
    fn post(&self, route: &str, mut body: Value) -> Outcome<Value> {
        body["queue"] = json!(self.1);
        let answer = http::post(self.0.address(QUEUE_HTTP, 2), &format!("/v1/queue/{route}"), &body).unwrap();
        if answer.status == 200 { Ok(answer.json()) } else { Err(answer.text().to_owned()) }
    }
}

impl Front for Rest<'_> {
    async fn declare(&self, partitions: u32) -> Outcome<()> {
        let body = if partitions == 0 { json!({}) } else { json!({ "policy": { "partitions": partitions } }) };
        self.post("declare", body).map(drop)
    }

    async fn send(&self, key: &str, if_token: Option<&IfToken>) -> Outcome<()> {
        let mut body = json!({ "body": { "text": "m" } });
        if !key.is_empty() {
            body["key"] = json!(key);
        }
        if let Some(IfToken { lock, token }) = if_token {
            body["if_token"] = json!({ "lock": lock, "token": token });
        }
        self.post("send", body).map(drop)
    }

    async fn receive(&self, ack: bool) -> Outcome<bool> {
        let receipt = self.post("receive", json!({}))?["messages"][0]["receipt"].clone();
        if ack && !receipt.is_null() {
            self.post("ack", json!({ "receipt": receipt }))?;
        }
        Ok(!receipt.is_null())
    }

    async fn ready(&self) -> Outcome<u64> {
        Ok(self.post("show", json!({}))?["ready"].as_u64().unwrap())
    }
}

struct CommandLine<'a>(&'a Sandbox, String);

impl CommandLine<'_> {
    /// None for the exit code that means "nothing there".
    fn run(&self, command: &str, more: &str) -> Outcome<Option<String>> {
        let line = format!("queue {command} {} {more} --endpoints {}", self.1, self.0.endpoints(&[3]));
        let ended = self.0.run(line.split_whitespace());
        match ended.code {
            0 => Ok(Some(ended.printed)),
            3 => Ok(None),
            _ => Err(ended.printed),
        }
    }
}

impl Front for CommandLine<'_> {
    async fn declare(&self, partitions: u32) -> Outcome<()> {
        let option = if partitions == 0 { String::new() } else { format!("--partitions {partitions}") };
        self.run("declare", &option).map(drop)
    }

    async fn send(&self, key: &str, if_token: Option<&IfToken>) -> Outcome<()> {
        let condition = if_token.map(|it| format!("--if-token {}:{}", it.lock, it.token)).unwrap_or_default();
        self.run("push", &format!("m --key={key} {condition}")).map(drop)
    }

    async fn receive(&self, ack: bool) -> Outcome<bool> {
        Ok(self.run("pull", if ack { "--ack" } else { "" })?.is_some())
    }

    async fn ready(&self) -> Outcome<u64> {
        let ready = |shown: String| serde_json::from_str::<Value>(&shown).unwrap()["ready"].as_u64().unwrap();
        Ok(self.run("show", "--json")?.map_or(0, ready))
    }
}

/// Returns the number that the step has found, if it looks for one.
async fn run_step(client: &Client, front: &impl Front, queue: &str, step: &Value) -> Outcome<Option<u64>> {
    let partitions = step["partitions"].as_u64().unwrap_or(0) as u32;
    match step["do"].as_str().unwrap() {
        "declare" => front.declare(partitions).await?,
        "wire_declare" => client.declare(queue, policy(partitions)).await.map(drop).map_err(text)?,
        "wire_undeclare" => client.undeclare(queue).await.map(drop).map_err(text)?,
        "wire_send" => client.enqueue(queue, "m").await.map(drop).map_err(text)?,
        "send" => {
            let mut if_token = None;
            if step["if_token"] == true {
                let lock = format!("{{{queue}}}lock");
                let token = client.acquire(&lock, "holder", 3_600_000).await.unwrap().token;
                if_token = Some(IfToken { lock, token });
            }
            for _ in 0..step["count"].as_u64().unwrap() {
                front.send("", if_token.as_ref()).await?;
            }
        }
        "send_keys" => {
            for key in step["keys"].as_array().unwrap() {
                front.send(key.as_str().unwrap(), None).await?;
            }
        }
        "take" => assert!(front.receive(false).await?, "no message is ready"),
        "consume" => {
            let mut count = 0;
            while front.receive(true).await? {
                count += 1;
            }
            return Ok(Some(count));
        }
        "size" => return front.ready().await.map(Some),
        "partitions" => return Ok(Some(operations::partition_count(client, queue).await.map_err(text)?.into())),
        other => panic!("there is no step '{other}'"),
    }
    Ok(None)
}

async fn run_scenarios<F: Front>(client: &Client, prefix: &str, open: impl AsyncFn(String) -> F) {
    let file: Value = serde_json::from_str(SCENARIOS).unwrap();
    for (number, scenario) in file["scenarios"].as_array().unwrap().iter().enumerate() {
        let queue = format!("{prefix}{number}");
        let kept = open(queue.clone()).await;
        for step in scenario["steps"].as_array().unwrap() {
            let outcome = match step["partition"].as_u64() {
                Some(partition) => run_step(client, &open(format!("{queue}#{partition}")).await, &queue, step).await,
                None => run_step(client, &kept, &queue, step).await,
            };
            let at = format!("{prefix}: {}: {step}", scenario["name"]);
            match step["refused"].as_str() {
                Some(code) => assert!(outcome.as_ref().is_err_and(|error| error.contains(code)), "{at}: {outcome:?}"),
                None => assert_eq!(outcome, Ok(step["is"].as_u64()), "{at}"),
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_scenario_has_one_result_through_rust_rest_and_the_command_line() {
    let cluster = Cluster::start(TRINE).await;
    let (sandbox, client) = (&cluster.sandbox, &cluster.sandbox.patient_client(&[1, 2, 3]).await);
    let rust = async |name: String| Rust { client, kept: client.partitioned(&name).await.unwrap(), name };
    run_scenarios(client, "rust", rust).await;
    run_scenarios(client, "rest", async |name| Rest(sandbox, name)).await;
    run_scenarios(client, "cli", async |name| CommandLine(sandbox, name)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn racing_declarers_strand_no_message_and_a_declaration_repairs_an_abandoned_change() {
    let cluster = Cluster::start(TRINE).await;
    let client = cluster.sandbox.patient_client(&[1, 2, 3]).await;
    let queue = client.declare_partitioned("q", policy(3)).await.unwrap();

    // A node dies after it has closed a partition.
    let step = async |queue: &str, step| match client.call(Repartition { queue: queue.into(), step }).await {
        Ok(Response::Repartition(answer)) => answer.token,
        other => panic!("{other:?}"),
    };
    let token = step("q", RepartitionStep::Begin { partitions: 2 }).await;
    step("q#1", RepartitionStep::Close { token }).await;
    let closed = Rest(&cluster.sandbox, "q#1".into());
    assert!(closed.send("", None).await.unwrap_err().contains("QueueDraining"));
    client.declare("q", policy(3)).await.unwrap();
    closed.send("", None).await.unwrap();
    assert_eq!(closed.receive(true).await, Ok(true));

    let declare = async |numbers: [u32; 4]| {
        for partitions in numbers.into_iter().cycle().take(20) {
            if let Err(error) = client.declare("q", policy(partitions)).await {
                let expected = [ErrorCode::QueuePartitioned, ErrorCode::InvalidArgument, ErrorCode::VersionMismatch];
                assert!(expected.contains(&error.code), "{error}");
            }
        }
    };
    let done = AtomicBool::new(false);
    let declarers = async {
        tokio::join!(declare([2, 0, 4, 3]), declare([4, 3, 0, 2]));
        done.store(true, Ordering::Relaxed);
    };
    let worker = async {
        while !done.load(Ordering::Relaxed) {
            match queue.enqueue("m", EnqueueOptions::default()).await {
                // The number has changed more often than one operation follows.
                Err(error) => assert_eq!(error.code, ErrorCode::QueuePartitioned, "{error}"),
                Ok(_) => {
                    // The number cannot change while the message waits, so a new consumer must find it.
                    let found = Queue::new("q").receive(&client, &Dequeue::default()).await.unwrap();
                    client.ack(&found.queue, found.deliveries.first().expect("the message is stranded")).await.unwrap();
                }
            }
        }
    };
    tokio::join!(declarers, worker);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_later_declaration_finishes_a_removal_and_spares_a_plain_queue_with_the_name_of_a_partition() {
    let cluster = Cluster::start(TRINE).await;
    let client = cluster.sandbox.patient_client(&[1, 2, 3]).await;
    let send = async |name: &str, key: &str| Rest(&cluster.sandbox, name.into()).send(key, None).await;
    client.declare_partitioned("q", policy(4)).await.unwrap();
    client.declare_partitioned("q", policy(3)).await.unwrap();

    // The key belongs to `q#2`. The refusal must not make the sender look for partitions of `q#1`.
    assert!(send("q#1", "a").await.unwrap_err().contains("QueuePartitioned"));

    client.declare("q#3", policy(1)).await.unwrap();
    client.declare_partitioned("q", policy(3)).await.unwrap();
    assert!(client.show_queue("q#3").await.unwrap().line.declared);

    // A refused change retires the partition that its client has declared beforehand.
    send("q#0", "").await.unwrap();
    assert_eq!(client.declare("q", policy(4)).await.unwrap_err().code, ErrorCode::QueuePartitioned);
    assert!(send("q#3", "").await.unwrap_err().contains("QueuePartitioned"));
    client.purge("q#0", None).await.unwrap();

    // A node dies after the queue has lost its partitions, and before it has retired one of them.
    client.undeclare("q").await.unwrap();
    let step = async |queue: &str, step| operations::ask(&client, Repartition { queue: queue.into(), step }).await;
    let token = step("q", RepartitionStep::Begin { partitions: 1 }).await.unwrap().token;
    step("q#1", RepartitionStep::Close { token }).await.unwrap();
    assert!(send("q#1", "").await.unwrap_err().contains("QueueDraining"));
    client.undeclare("q").await.unwrap();
    assert!(send("q#1", "").await.unwrap_err().contains("QueuePartitioned"));
}

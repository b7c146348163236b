//! An erased job leaves every file of every node, and enters no later backup.

use std::path::{Path, PathBuf};

use trine_protocol::client::Client;
use trine_protocol::operations::{self, ask};
use trine_protocol::queue::{
    Amend, AttemptReport, EmitEvents, Enqueue, EnqueueOptions, EraseJobs, Header, JobValue, Nack, NewEvent,
    QueueReceipt, ReadJobValue, Receipt, ReportAttempts, SaveProgress, Setting, Signal, StepAction, Submit, TakeStep,
    Unique, WhichJob,
};
use trine_testkit::cluster::{Cluster, NODES};
use trine_testkit::ports::QUEUE_HTTP;
use trine_testkit::{http, wait};

use super::backup::{LONG_MS, SOON, backup, queues};
use crate::TRINE;

const MARKER: &str = "ann@example.org";
const WIPED: &str = "the erased jobs have left this node's files";

fn marked(field: &str) -> String {
    format!("{MARKER}-{field}")
}

fn json(field: &str) -> String {
    format!("\"{}\"", marked(field))
}

/// Each file at or below a path that has the marker, with the first field.
fn traces(path: &Path) -> Vec<(PathBuf, String)> {
    if let Ok(entries) = std::fs::read_dir(path) {
        return entries.flatten().flat_map(|entry| traces(&entry.path())).collect();
    }
    let bytes = std::fs::read(path).unwrap_or_default();
    let field = |start: usize| String::from_utf8_lossy(&bytes[start..bytes.len().min(start + 30)]).into_owned();
    Vec::from_iter(memchr::memmem::find(&bytes, MARKER.as_bytes()).map(|start| (path.to_owned(), field(start))))
}

async fn take(client: &Client, queue: &str) -> Receipt {
    client.dequeue(queue, LONG_MS, 1).await.expect("a dequeue").deliveries[0].receipt()
}

async fn send(client: &Client, queue: &str) {
    let options = EnqueueOptions {
        key: marked("key"),
        tenant: marked("tenant"),
        dedup_id: marked("dedup"),
        ..Default::default()
    };
    let body = format!(r#"{{"task":"ship","args":[{}]}}"#, json("argument")).into();
    let enqueue = Enqueue { queue: queue.into(), body, if_token: None, options: Some(options.into()) };
    let headers = vec![Header { name: marked("header"), value: marked("header") }];
    let unique = Some(Unique { key: marked("unique"), ..Unique::default() });
    client.call(Submit { headers, unique, keep_ms: LONG_MS.into(), ..Submit::new(enqueue) }).await.expect("a send");
}

/// Stores all that an attempt can, and fails.
async fn attempt(client: &Client, queue: &str, reject: bool) -> u64 {
    let receipt = take(client, queue).await;
    let step = marked(&format!("step {reject}"));
    let event = NewEvent { step: step.clone(), value: json("event") };
    client.call(EmitEvents::new(queue, receipt, vec![event])).await.expect("an event");
    let large = json(&"value ".repeat(5_000));
    let value = if reject { large } else { json("value") };
    client.call(TakeStep::new(queue, receipt, step, StepAction::Run(value))).await.expect("a step");
    client.call(SaveProgress::new(queue, receipt, json("progress"))).await.expect("progress");
    client
        .call(Signal::new(queue, WhichJob::Id(receipt.id), marked("signal"), json("signal")))
        .await
        .expect("a signal");
    let mut report = AttemptReport::new(receipt, marked("traceback"));
    report.log = marked("log");
    client.call(ReportAttempts::new(queue, vec![report])).await.expect("a report");
    let nack =
        Nack { queue: queue.into(), receipt, reject, delay_ms: Some(0), reason: marked("reason"), ..Nack::default() };
    client.call(nack).await.expect("a nack");
    receipt.id
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_file_and_no_later_backup_has_anything_of_an_erased_job() {
    let mut cluster = Cluster::start(TRINE).await;
    let client = cluster.sandbox.patient_client(&[1, 2]).await;
    let [queue, dead, _] = &queues(&client, "agents")[..] else { panic!("three groups") };
    client.call(Amend::new(dead, vec![Setting::MessagesMax(10)])).await.expect("a declaration");
    client.call(Amend::new(queue, vec![Setting::DeadTo(dead.clone())])).await.expect("a declaration");
    send(&client, queue).await;
    attempt(&client, queue, false).await;

    // A wipe compacts the logs, so the third node gets the job in a snapshot.
    cluster.node(3).kill();
    let id = attempt(&client, queue, true).await;
    let has_moved = async || ask(&client, ReadJobValue::new(queue, id, JobValue::Progress)).await.ok()?.moved_to;
    wait::until("the move", SOON, has_moved).await;
    operations::erase_jobs(&client, EraseJobs::new("others.*", None)).await.expect("an erasure");
    for node in [1, 2] {
        wait::until("a wipe", SOON, async || cluster.node(node).printed().contains(WIPED).then_some(())).await;
    }
    cluster.restart(3);
    cluster.sandbox.ready(&[1, 2, 3]).await;
    let sandbox = &cluster.sandbox;
    let has_snapshots = async || {
        let metrics = http::get(sandbox.address(QUEUE_HTTP, 3), "/metrics").ok()?;
        (http::metric(metrics.text(), "trine_snapshots_installed_total", "") >= 3.0).then_some(())
    };
    wait::until("a snapshot of each group", SOON, has_snapshots).await;

    let delivery = QueueReceipt { queue: dead.clone(), receipt: take(&client, dead).await };
    let done = operations::result_steps(client.ring(), delivery, json("result").into(), LONG_MS.into());
    client.call(done).await.expect("a result");
    let [before, after] = ["before", "after"].map(|name| sandbox.folder().join(name));
    assert_eq!(backup(sandbox, &before, &[1, 2, 3]).code, 0);
    assert_eq!(traces(&before).len(), 1);

    let erased = operations::erase_jobs(&client, EraseJobs::new(queue, Some(id))).await.expect("an erasure");
    assert_eq!((erased.records, erased.results), (2, 1));
    assert_eq!(backup(sandbox, &after, &[1, 2, 3]).code, 0);
    assert_eq!(traces(&after), []);
    // A node rests after the first wipe, for twenty times its duration.
    let mut left = Vec::new();
    let are_clean = async || {
        let found = Vec::from_iter((1..=NODES).flat_map(|node| traces(&sandbox.data(node))));
        if found != left {
            println!("{found:?}");
        }
        left = found;
        left.is_empty().then_some(())
    };
    wait::until("clean files", 3 * SOON, are_clean).await;
}

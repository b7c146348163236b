//! The data of a job outlives the death of all nodes, a move to another group, and a restore from a backup.

use trine_protocol::client::Client;
use trine_protocol::limits::VALUE_BYTES_MAX;
use trine_protocol::operations::{EventReader, ask};
use trine_protocol::queue::{
    Amend, EmitEvents, JobPlace, JobState, JobValue, Nack, NewEvent, ReadJobValue, Receipt, ResumeSteps, SaveProgress,
    Setting, StepAction, TakeStep,
};
use trine_testkit::cluster::{Cluster, NODES};
use trine_testkit::wait;

use super::backup::{LONG_MS, SOON, backup, queues, restore, serve_restored};
use crate::TRINE;

/// More than one checkpoint's worth, so that some values are on disk, and some only in the log.
const STEPS: usize = 12;

fn value_of(step: usize) -> String {
    (step % 10).to_string().repeat(VALUE_BYTES_MAX - step)
}

async fn take(client: &Client, queue: &str) -> Receipt {
    let delivery = client.dequeue(queue, LONG_MS, 1).await.expect("a dequeue").deliveries.remove(0);
    Receipt { id: delivery.id, token: delivery.token }
}

async fn store_data(client: &Client, queue: &str, receipt: Receipt) {
    for step in 0..STEPS {
        let event = NewEvent { step: step.to_string(), value: step.to_string() };
        client.call(EmitEvents::new(queue, receipt, vec![event])).await.expect("an event");
        let take = TakeStep::new(queue, receipt, step.to_string(), StepAction::Run(value_of(step)));
        client.call(take).await.expect("a step");
    }
    client.call(SaveProgress::new(queue, receipt, "half")).await.expect("progress");
}

async fn check_data(client: &Client, queue: &str, receipt: Receipt) {
    let mut resume = ResumeSteps::new(queue, receipt);
    let mut values = Vec::new();
    loop {
        let page = ask(client, resume.clone()).await.expect("a page");
        values.extend(page.history.steps.into_iter().map(|entry| entry.step.value));
        resume.from = page.next;
        if page.next == 0 {
            break;
        }
    }
    assert!(values.into_iter().eq((0..STEPS).map(value_of)), "the values of the steps differ");

    let progress = ask(client, ReadJobValue::new(queue, receipt.id, JobValue::Progress)).await.expect("a read");
    assert_eq!(progress.value.as_deref(), Some(&b"half"[..]));
    let page = EventReader::new(queue, receipt.id, 0).next_page(client).await.expect("a read").expect("events");
    let events = Vec::from_iter(page.events.into_iter().map(|event| event.value));
    assert_eq!(events, Vec::from_iter((0..STEPS).map(|step| step.to_string())));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_data_of_a_job_outlives_an_outage_a_move_and_a_restore() {
    let mut cluster = Cluster::start(TRINE).await;
    let client = cluster.sandbox.patient_client(&[1, 2, 3]).await;
    let [queue, dead, _] = &queues(&client, "agents")[..] else { panic!("three groups") };
    client.call(Amend::new(dead, vec![Setting::MessagesMax(10)])).await.expect("a declaration");
    client.call(Amend::new(queue, vec![Setting::DeadTo(dead.clone())])).await.expect("a declaration");
    client.enqueue(queue, "agent").await.expect("an enqueue");
    let receipt = take(&client, queue).await;
    store_data(&client, queue, receipt).await;

    (1..=NODES).for_each(|node| cluster.node(node).kill());
    (1..=NODES).for_each(|node| cluster.restart(node));
    cluster.sandbox.ready(&[1, 2, 3]).await;
    check_data(&client, queue, receipt).await;

    client.call(Nack { queue: queue.clone(), receipt, reject: true, ..Nack::default() }).await.expect("a nack");
    let JobPlace { id, .. } = wait::until("the job has moved", SOON, async || {
        let read = ask(&client, ReadJobValue::new(queue, receipt.id, JobValue::Progress)).await.ok()?;
        // The node follows the job.
        assert_eq!((read.state, read.value.as_deref()), (JobState::Dead, Some(&b"half"[..])));
        read.moved_to
    })
    .await;

    let file = cluster.sandbox.folder().join("backup");
    let ended = backup(&cluster.sandbox, &file, &[1, 2, 3]);
    assert_eq!(ended.code, 0, "{}", ended.printed);
    (1..=NODES).for_each(|node| cluster.node(node).kill());
    let sandbox = &cluster.sandbox;
    (1..=NODES).for_each(|node| assert_eq!(restore(sandbox, &file, node).code, 0));
    let _nodes = Vec::from_iter((1..=NODES).map(|node| serve_restored(sandbox, node)));
    sandbox.ready(&[1, 2, 3]).await;
    let client = sandbox.patient_client(&[1, 2, 3]).await;
    let receipt = take(&client, dead).await;
    assert_eq!(receipt.id, id);
    check_data(&client, dead, receipt).await;
}

//! What the history and the list of workers show of a worker and its jobs.

use std::time::Duration;

use trine_testkit::wait::{self, PATIENCE};
use trine_worker::protocol::operations::ask;
use trine_worker::protocol::queue::{JobFilter, ListWorkers, SearchJobs, ShowJobRecord};
use trine_worker::{BackOff, Failure, Job, JobLog, Task};

use crate::{HOUR, Node, Running};

const ORDER: Task<u32, String> = Task::new("order").queue("orders").back_off(BackOff::None).keep(HOUR);
const SHIP: Task<(), ()> = Task::new("ship").queue("shipping");

async fn fulfil(_order: u32, mut job: Job) -> Result<String, Failure> {
    let is_first = job.attempt() == 1;
    job.step("charge", async |_| if is_first { Err("the bank is away".into()) } else { Ok(()) }).await?;
    job.sleep("pack", Duration::from_millis(100)).await?;
    if job.call("ship", &SHIP, &()).await.is_err() {
        job.step("refund", async |_| Ok(())).await?;
    }
    Ok("refunded".into())
}

#[tokio::test]
async fn an_order_number_leads_to_a_workflow_its_failure_and_its_refund() {
    let node = Node::start().await;
    let orders = Running::start(node.worker().handle(&ORDER, fulfil));
    let _shipping = Running::start(node.worker().handle(&SHIP, async |(), _| Err(Failure::reject("no carrier"))));
    node.result(&ORDER, &ORDER.send(&node.client, &4714).await.unwrap()).await;

    let mut filter = JobFilter::default();
    filter.text = "4714".into();
    let found = ask(&node.client, SearchJobs::new(filter, 0)).await.unwrap().jobs.remove(0);
    let show = async |queue: &str, id| ask(&node.client, ShowJobRecord::new(queue, id)).await.unwrap().job.unwrap();
    let order = show(&found.queue, found.id).await;
    assert_eq!((order.state.as_str(), order.result.as_str()), ("done", "\"refunded\""));
    assert!(order.attempts[0].traceback.contains("the bank is away"), "{order:?}");
    let steps = Vec::from_iter(order.steps.iter().map(|step| format!("{} {}", step.name, step.state.name())));
    assert_eq!(steps, ["charge done", "pack done", "ship failed", "refund done"]);
    assert_eq!(order.steps[0].failures, 1);
    assert!(order.steps[1].ended_ms - order.steps[1].began_ms >= 95, "{order:?}");
    let shipment = show("shipping", order.children[0].id).await;
    assert_eq!((shipment.given_up, shipment.parent.map(|parent| parent.id)), (true, Some(order.id)));

    let has_workers =
        async |count| (ask(&node.client, ListWorkers::default()).await.unwrap().workers.len() == count).then_some(());
    wait::until("two workers", PATIENCE, async || has_workers(2).await).await;
    orders.drain().await;
    wait::until("one worker", PATIENCE, async || has_workers(1).await).await;
}

#[tokio::test]
async fn each_attempt_has_the_end_of_its_own_log_if_its_task_or_worker_asks() {
    const QUIET: Task<u32, String> = Task::new("quiet").queue("orders").keep(HOUR).logs(false);
    let subscriber = tracing_subscriber::fmt().with_ansi(false).with_writer(|| JobLog).finish();
    let _installed = tracing::subscriber::set_default(subscriber);
    let chatty = async |order: u32, job: Job| {
        for _ in 0..200 {
            tracing::info!("é order {order} in attempt {}", job.attempt());
            tokio::task::yield_now().await;
        }
        if job.attempt() == 1 && order != 3 { Err("the bank is away".into()) } else { Ok(String::new()) }
    };
    let node = Node::start().await;
    let mut jobs = Vec::new();
    for (order, task) in [(1, &ORDER), (2, &ORDER), (3, &QUIET)] {
        jobs.push(task.send(&node.client, &order).await.unwrap());
    }
    let worker = Running::start(node.worker().logs(true).handle(&ORDER, chatty).handle(&QUIET, chatty));
    for job in &jobs {
        node.result(&ORDER, job).await;
    }
    worker.drain().await;

    for (order, sent) in (1..).zip(jobs) {
        let record = ask(&node.client, ShowJobRecord::new("orders", sent.job.id)).await.unwrap().job.unwrap();
        assert_eq!(record.attempts.len(), if order == 3 { 1 } else { 2 });
        for (number, attempt) in (1..).zip(record.attempts) {
            let own_line = format!("é order {order} in attempt {number}");
            assert!(attempt.log.lines().skip(1).all(|line| line.ends_with(&own_line)), "{}", attempt.log);
            assert_eq!(attempt.log.len().div_ceil(1_024), if order == 3 { 0 } else { 8 });
        }
    }
}

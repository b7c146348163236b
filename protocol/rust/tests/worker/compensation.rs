//! Failures of steps, and branches: what runs, how often, and in which order.

use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::Semaphore;
use trine_testkit::wait::{self, PATIENCE};
use trine_worker::protocol::limits::{LIST_MAX, STEPS_MAX, VALUE_BYTES_MAX};
use trine_worker::protocol::operations::ask;
use trine_worker::protocol::queue::Redrive;
use trine_worker::{BackOff, Branch, Failure, Job, JobState, Sent, Task};

use crate::{HOUR, Node, Running, soon};

const ORDER: Task<(), String> = Task::new("order").max_attempts(3).back_off(BackOff::None).keep(HOUR);
const SHIP: Task<(), String> = Task::new("ship").queue("shipping");

/// The functions that have run.
#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<&'static str>>>);

impl Log {
    fn note(&self, name: &'static str) {
        self.0.lock().unwrap().push(name);
    }

    fn text(&self) -> String {
        self.0.lock().unwrap().join(" ")
    }

    async fn succeed(&self, name: &'static str) -> Result<String, Failure> {
        self.note(name);
        Ok(name.into())
    }

    async fn fail(&self, name: &'static str) -> Result<String, Failure> {
        self.note(name);
        Err(format!("cannot {name}").into())
    }

    async fn refund_if_failed(&self, job: &Job, result: Result<String, Failure>) -> Result<String, Failure> {
        if result.is_err() {
            job.step("refund", |_| self.succeed("refund")).await?;
        }
        result
    }
}

/// One order, and a worker that runs it.
struct Shop {
    _running: Running,
    node: Node,
    log: Log,
    order: Sent,
}

impl Shop {
    async fn open<F>(task: Task<(), String>, handler: fn(Log, Job) -> F) -> Self
    where
        F: Future<Output = Result<String, Failure>> + Send + 'static,
    {
        let (node, log) = (Node::start().await, Log::default());
        let shared = log.clone();
        let worker = node.worker().handle(&task, move |(), job| handler(shared.clone(), job));
        let _running = Running::start(worker.handle(&SHIP, async |(), _| Err(Failure::reject("no carrier"))));
        let order = task.send(&node.client, &()).await.unwrap();
        Self { _running, node, log, order }
    }

    async fn death(&self) -> String {
        self.node.death(&ORDER, &self.order).await
    }

    async fn result(&self) -> String {
        self.node.result(&ORDER, &self.order).await
    }

    async fn redrive(&self, queue: &str) -> u32 {
        ask(&self.node.client, Redrive { queue: queue.into(), ..Redrive::default() }).await.unwrap().messages
    }

    /// Redrives the dead order, which has to die for the same reason again.
    async fn dies_twice(&self) -> String {
        let reason = self.death().await;
        assert_eq!(self.redrive("tasks").await, 1);
        assert_eq!(self.death().await, reason);
        reason
    }

    async fn signal_when_waiting(&self, name: &str) {
        wait::until("a wait", PATIENCE, async || {
            (ORDER.state(&self.node.client, &self.order).await.unwrap().state == JobState::Delayed).then_some(())
        })
        .await;
        ORDER.signal(&self.node.client, &self.order, name, name).await.unwrap();
    }
}

fn signal(name: &'static str) -> Branch<'static, String> {
    Branch::new(name, move |mut job| async move { Ok(job.wait(name, None).await?.unwrap()) })
}

#[tokio::test]
async fn only_the_last_failure_is_compensated_and_no_redrive_ships_after_it() {
    let shop = Shop::open(ORDER, |log, mut job| async move {
        job.step("charge", |_| log.succeed("charge")).await?;
        let shipped = job.step("ship", |_| log.fail(if job.is_last_attempt() { "try" } else { "ship" })).await;
        job.sleep("nap", Duration::from_millis(1)).await?;
        log.refund_if_failed(&job, shipped).await
    });
    let shop = shop.await;
    assert_eq!(shop.dies_twice().await, "cannot try");
    assert_eq!(shop.log.text(), "charge ship ship try refund");
}

#[tokio::test]
async fn a_step_has_its_own_attempts_and_gets_them_again_unless_it_was_compensated() {
    let shop = Shop::open(ORDER, |log, job| async move {
        let shipped = job.step_with_attempts("ship", 12, |_| log.fail("ship")).await;
        log.note("caught");
        Ok(shipped.map_err(|failure| format!("order 7: {failure}"))?)
    });
    let shop = shop.await;
    assert_eq!(shop.dies_twice().await, "order 7: cannot ship");
    assert_eq!(shop.log.text(), format!("{0}caught {0}caught", "ship ".repeat(12)));
}

#[tokio::test]
async fn a_rejection_is_the_last_failure_and_waits_for_the_steps_beside_it() {
    let shop = Shop::open(ORDER, |log, job| async move {
        let ship = job.step("ship", async |_| log.fail("ship").await.map_err(|_| Failure::reject("no address")));
        let both = tokio::try_join!(ship, job.step("wrap", |_| log.fail("wrap")));
        assert!(both.as_ref().is_err_and(Failure::is_rejection));
        log.refund_if_failed(&job, both.map(|(parcel, _)| parcel)).await
    });
    let shop = shop.await;
    assert_eq!(shop.dies_twice().await, "no address");
    assert_eq!(shop.log.text(), "ship wrap wrap wrap refund");
}

#[tokio::test]
async fn a_timeout_of_the_task_and_a_snooze_start_no_compensation() {
    let shop = Shop::open(ORDER.timeout(Duration::from_secs(1)), |log, job| async move {
        let ship = async |_| match log.text().as_str() {
            "" => log.fail("snooze").await.map_err(|_| Failure::snooze(Duration::ZERO)),
            "snooze" => {
                job.stopped().await;
                log.fail("stop").await
            }
            _ => log.succeed("ship").await,
        };
        log.refund_if_failed(&job, job.step_with_attempts("ship", 1, ship).await).await
    });
    let shop = shop.await;
    assert_eq!((shop.result().await, shop.log.text()), ("ship".into(), "snooze stop ship".into()));
}

#[tokio::test]
async fn a_failed_step_runs_again_if_the_handler_or_a_branch_snoozes() {
    async fn insist(log: &Log, job: &Job, name: &'static str) -> Result<String, Failure> {
        let is_first_try = !log.text().contains(name);
        let function = |_| async move { if is_first_try { log.fail(name).await } else { log.succeed(name).await } };
        job.step_with_attempts(name, 1, function).await.map_err(|_| Failure::snooze(Duration::ZERO))
    }
    let shop = Shop::open(ORDER, |log, mut job| async move {
        insist(&log, &job, "ask").await?;
        let shared = log.clone();
        let ship = Branch::new("ship", |job| async move { insist(&shared, &job, "ship").await });
        let shipped = job.first("race", vec![ship]).await;
        log.refund_if_failed(&job, shipped.map(|(label, _)| label)).await
    });
    let shop = shop.await;
    assert_eq!((shop.result().await, shop.log.text()), ("ship".into(), "ask ask ship ship".into()));
}

#[tokio::test]
async fn a_step_gets_an_attempt_for_each_round_of_a_loop_until_it_is_compensated() {
    let shop = Shop::open(ORDER, |log, job| async move {
        for round in 1..1_000 {
            if job.step("ship", |_| log.fail("ship")).await.is_err() && round == 5 {
                job.step("refund", |_| log.succeed("refund")).await?;
            }
        }
        Ok(String::new())
    });
    let shop = shop.await;
    assert!(shop.death().await.contains("a loop keeps taking it"));
    assert_eq!(shop.log.text(), "ship ship ship ship ship refund");
}

#[tokio::test]
async fn first_may_have_more_losers_than_one_request_takes() {
    let shop = Shop::open(ORDER, |_, mut job| async move {
        let mut bidders = Vec::new();
        for number in 0..LIST_MAX + 2 {
            bidders.push(signal(number.to_string().leak()));
        }
        Ok(job.first("bid", bidders).await?.0)
    });
    let shop = shop.await;
    shop.signal_when_waiting("7").await;
    assert_eq!(shop.result().await, "7");
}

#[tokio::test]
async fn a_function_that_the_handler_drops_has_failed() {
    let shop = Shop::open(ORDER, |log, job| async move {
        let has_begun = tokio::sync::Notify::new();
        let hang = |_| {
            log.note("ship");
            has_begun.notify_one();
            pending()
        };
        let shipped = tokio::select! {
            shipped = job.step("ship", hang) => shipped,
            () = has_begun.notified() => Err("too slow".into()),
        };
        log.refund_if_failed(&job, shipped).await
    });
    let shop = shop.await;
    assert!(shop.dies_twice().await.contains("was dropped"));
    assert_eq!(shop.log.text(), "ship ship ship refund");
}

#[tokio::test]
async fn a_result_that_is_too_large_is_neither_compensated_nor_repeated() {
    let shop = Shop::open(ORDER, |log, job| async move {
        let shipped = job.step("ship", async |_| Ok(log.succeed("ship").await?.repeat(VALUE_BYTES_MAX / 4))).await;
        log.refund_if_failed(&job, shipped).await
    });
    let shop = shop.await;
    assert!(shop.dies_twice().await.contains("rename it"));
    assert_eq!(shop.log.text(), "ship");
}

#[tokio::test]
async fn one_step_too_many_does_not_run() {
    const ROUND_STEPS: usize = 250;
    static ROUNDS_DONE: Semaphore = Semaphore::const_new(0);
    let shop = Shop::open(ORDER, |log, job| async move {
        let names = Vec::from_iter((0..STEPS_MAX).map(|number| number.to_string()));
        for round in names.chunks(ROUND_STEPS) {
            let mut steps = Vec::new();
            for name in round {
                steps.push(job.step(name, async |_| Ok(())));
            }
            futures_util::future::try_join_all(steps).await?;
            ROUNDS_DONE.add_permits(1);
        }
        job.step("last", |_| log.succeed("last")).await
    });
    let shop = shop.await;
    // On a busy machine, all rounds together take longer than one wait may.
    for _ in 0..STEPS_MAX.div_ceil(ROUND_STEPS) {
        soon(ROUNDS_DONE.acquire()).await.unwrap().forget();
    }
    assert!(shop.death().await.contains("step 'last' is beyond"));
    assert_eq!(shop.log.text(), "");
}

#[tokio::test]
async fn no_bulk_retry_runs_a_call_that_was_compensated() {
    let shop = Shop::open(ORDER, |log, mut job| async move {
        let shipped = job.call("ship", &SHIP, &()).await.map_err(Failure::from);
        log.refund_if_failed(&job, shipped).await
    });
    let shop = shop.await;
    assert!(shop.death().await.contains("no carrier"));
    assert_eq!((shop.log.text(), shop.redrive("shipping").await), ("refund".into(), 0));
}

#[tokio::test]
async fn a_wait_that_has_lost_can_win_the_next_round_and_each_choice_stays() {
    let shop = Shop::open(ORDER, |_, mut job| async move {
        let (one, _) = job.first("round:1", vec![signal("paid"), signal("remind:1")]).await?;
        let (two, _) = job.first("round:2", vec![signal("paid"), signal("remind:2")]).await?;
        Ok(format!("{one} {two}"))
    });
    let shop = shop.await;
    shop.signal_when_waiting("remind:1").await;
    shop.signal_when_waiting("paid").await;
    assert_eq!(shop.result().await, "remind:1 paid");
}

#[tokio::test]
async fn the_oldest_outcome_wins_and_a_failure_can_win_without_becoming_final() {
    let shop = Shop::open(ORDER, |log, mut job| async move {
        for name in ["cancelled", "paid"] {
            ORDER.signal(job.client(), &job.reference(), name, name).await?;
            job.sleep(name, Duration::from_millis(2)).await?;
        }
        assert_eq!(job.first("decision", vec![signal("paid"), signal("cancelled")]).await?.1, "cancelled");
        let notify = Branch::new("notify", |job| async move { job.step("notify", |_| log.fail("notify")).await });
        Ok(job.first("notice", vec![signal("never"), notify]).await?.0)
    });
    let shop = shop.await;
    assert_eq!(shop.dies_twice().await, "cannot notify");
    assert_eq!(shop.log.text(), ["notify"; 6].join(" "));
}

#[tokio::test]
async fn snoozes_after_a_final_failure_come_to_an_end() {
    let shop = Shop::open(ORDER, |log, job| async move {
        let shipped = job.step_with_attempts("ship", 1, |_| log.fail("ship")).await;
        log.refund_if_failed(&job, shipped).await.map_err(|_| Failure::snooze(Duration::ZERO))
    });
    let shop = shop.await;
    assert!(shop.death().await.contains("snooze inside a step"));
    assert_eq!(shop.log.text(), "ship refund");
}

#[tokio::test]
async fn many_large_failures_leave_room_for_their_compensation() {
    let shop = Shop::open(ORDER, |log, job| async move {
        for parcel in 0..80 {
            let refuse = async |_| Err(Failure::reject("x".repeat(9_000)));
            assert!(job.step::<(), _>(&format!("ship {parcel}"), refuse).await.unwrap_err().is_rejection());
        }
        job.step("refund", |_| log.succeed("refund")).await
    });
    assert_eq!(shop.await.result().await, "refund");
}

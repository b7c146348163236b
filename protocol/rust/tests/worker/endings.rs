//! The ways in which an attempt ends by itself.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use trine_protocol::operations;
use trine_testkit::wait::{self, PATIENCE};
use trine_worker::{BackOff, Error, Failure, Job, JobState, Sent, Task};

use crate::{HOUR, Node, Running};

const ONCE: Task<String, String> = Task::new("once").max_attempts(1).keep(HOUR);

async fn traceback(node: &Node, sent: &Sent) -> String {
    let job = node.client.job(&sent.job.queue, sent.job.id).await.unwrap();
    wait::until("a traceback", PATIENCE, async || operations::traceback(&node.client, node.client.ring(), &job).await)
        .await
}

#[tokio::test]
async fn a_panic_fails_its_job_with_its_message_and_place_and_no_other() {
    const LINE: u32 = line!() + 2;
    async fn picky(word: String, _: Job) -> Result<String, Failure> {
        assert!(word != "bad", "cannot take {word}");
        Ok(word)
    }
    let node = Node::start().await;
    let _running = Running::start(node.worker().concurrency(1).handle(&ONCE, picky));
    let bad = ONCE.send(&node.client, &"bad".into()).await.unwrap();
    let good = ONCE.send(&node.client, &"good".into()).await.unwrap();
    assert_eq!(node.death(&ONCE, &bad).await, "panic: cannot take bad");
    assert!(traceback(&node, &bad).await.contains(&format!("{}:{LINE}:", file!())));
    assert_eq!(node.result(&ONCE, &good).await, "good");
}

#[tokio::test]
async fn an_error_has_its_sources_and_the_place_of_its_question_mark() {
    #[derive(Debug, thiserror::Error)]
    #[error("no number")]
    struct NoNumber(#[source] std::num::ParseIntError);

    const LINE: u32 = line!() + 2;
    async fn parse(word: String, _: Job) -> Result<String, Failure> {
        Ok(word.parse::<u8>().map_err(NoNumber)?.to_string())
    }
    let node = Node::start().await;
    let _running = Running::start(node.worker().handle(&ONCE, parse));
    let job = ONCE.send(&node.client, &"x".into()).await.unwrap();
    assert_eq!(node.death(&ONCE, &job).await, "no number: invalid digit found in string");
    assert!(traceback(&node, &job).await.contains(&format!("{}:{LINE}:", file!())));
}

#[tokio::test]
async fn a_snooze_uses_no_attempt_and_progress_outlasts_an_attempt() {
    const TRY: Task<(), Vec<(u32, bool)>> = Task::new("try").max_attempts(2).back_off(BackOff::None).keep(HOUR);
    let node = Node::start().await;
    let _running = Running::start(node.worker().handle(&TRY, async |(), job| {
        let mut seen: Vec<_> = job.progress().await?.unwrap_or_default();
        seen.push((job.attempt(), job.is_last_attempt()));
        job.save_progress(&seen).await?;
        match seen.len() {
            1 => Err(Failure::snooze(Duration::from_millis(1))),
            2 => Err("down".into()),
            _ => Ok(seen),
        }
    }));
    let job = TRY.send(&node.client, &()).await.unwrap();
    assert_eq!(node.result(&TRY, &job).await, [(1, false), (1, false), (2, true)]);
}

#[tokio::test]
async fn what_the_cluster_cannot_take_ends_the_job_with_a_reason() {
    const LARGE: Task<(), String> = Task::new("large").keep(HOUR);
    const PAIRS: Task<(), BTreeMap<(u8, u8), u8>> = Task::new("pairs").keep(HOUR);
    let node = Node::start().await;
    let worker = node
        .worker()
        .handle(&LARGE, async |(), _| Ok("x".repeat(2 << 20)))
        .handle(&PAIRS, async |(), _| Ok(BTreeMap::from([((1, 2), 3)])))
        .handle(&ONCE, async |_, _| Err(Failure::snooze(Duration::MAX)));
    let _running = Running::start(worker);
    let job = LARGE.send(&node.client, &()).await.unwrap();
    assert!(node.death(&LARGE, &job).await.contains("the result cannot be stored"));
    let job = PAIRS.send(&node.client, &()).await.unwrap();
    assert!(node.death(&PAIRS, &job).await.contains("the result cannot be stored: cannot convert the result"));
    let job = ONCE.send(&node.client, &String::new()).await.unwrap();
    assert!(node.death(&ONCE, &job).await.contains("cannot snooze"));
    let job = Task::<u8>::new("once").max_attempts(1).send(&node.client, &7).await.unwrap();
    assert!(node.death(&ONCE, &job).await.contains("the arguments do not fit task 'once'"));
}

#[tokio::test]
async fn an_unknown_task_or_field_waits_for_a_newer_worker_without_using_an_attempt() {
    #[derive(Serialize, Deserialize)]
    struct Old {}
    #[derive(Serialize, Deserialize)]
    struct New {
        colour: String,
    }
    const PAINT: Task<New, String> = Task::new("paint").max_attempts(1).keep(HOUR);

    let node = Node::start().await;
    let old = Running::start(node.worker().handle(&Task::<Old>::new("paint"), async |_, _| Ok(())));
    let with_field = PAINT.send(&node.client, &New { colour: "red".into() }).await.unwrap();
    let with_task = ONCE.send(&node.client, &"new".into()).await.unwrap();
    for (job, words) in [(&with_field, "unknown field 'colour'"), (&with_task, "unknown task 'once'")] {
        let status = wait::until(words, PATIENCE, async || {
            Some(ONCE.state(&node.client, job).await.unwrap()).filter(|status| status.reason.contains(words))
        })
        .await;
        assert_ne!(status.state, JobState::Dead);
    }
    old.drain().await;

    let worker = node.worker().handle(&PAINT, async |new, _| Ok(new.colour)).handle(&ONCE, async |word, _| Ok(word));
    let _running = Running::start(worker);
    assert_eq!(node.result(&PAINT, &with_field).await, "red");
    assert_eq!(node.result(&ONCE, &with_task).await, "new");
}

#[tokio::test]
async fn nan_and_infinity_are_refused_wherever_a_value_is_written() {
    const ECHO: Task<Option<f64>, Option<f64>> = Task::new("echo").keep(HOUR);
    const STEP: Task<()> = Task::new("step").keep(HOUR);
    const WORDS: &str = "has no form in JSON";
    let node = Node::start().await;
    let job = ECHO.send(&node.client, &None).await.unwrap();
    for number in [f64::NAN, f64::INFINITY, f64::NEG_INFINITY] {
        let sent = ECHO.send(&node.client, &Some(number)).await;
        assert!(matches!(sent, Err(Error::Json { what: "the arguments", .. })), "{sent:?}");
        let signalled = ECHO.signal(&node.client, &job, "go", &[number as f32]).await;
        assert!(matches!(signalled, Err(Error::Json { what: "the signal", .. })), "{signalled:?}");
    }

    let worker = node.worker().handle(&ECHO, async |_, _| Ok(Some(f64::NAN))).handle(&STEP, async |(), job| {
        assert!(matches!(job.save_progress(&f64::NAN).await, Err(Error::Json { what: "the progress", .. })));
        job.step("divide", async |_| Ok(Some(f64::INFINITY))).await.map(drop)
    });
    let _running = Running::start(worker);
    assert!(node.death(&ECHO, &job).await.contains(&format!("the result: NaN {WORDS}")));
    let job = STEP.send(&node.client, &()).await.unwrap();
    assert!(node.death(&STEP, &job).await.contains(&format!("the value of a step: inf {WORDS}")));
}

//! Maps, and what the children of a job get from it.

use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use tokio::sync::{Semaphore, mpsc};
use trine_testkit::wait::{self, PATIENCE};
use trine_worker::protocol::ErrorCode;
use trine_worker::{BackOff, Branch, Error, Failure, Job, JobRef, JobState, MapOptions, SendOptions, Task};

use crate::{HOUR, Node, Running, soon};

const PARENT: Task<()> = Task::new("parent").max_attempts(1).back_off(BackOff::None).keep(HOUR);
const HALVE: Task<u64, u64> = Task::new("halve").queue("items");
/// Returns a text of so many bytes.
const PAD: Task<(usize, String), String> = Task::new("pad").queue("items");

async fn halve(number: u64, _: Job) -> Result<u64, Failure> {
    if number % 2 == 1 { Err(Failure::reject(format!("{number} is odd"))) } else { Ok(number / 2) }
}

/// Runs a parent to its end. The error is the reason of its death.
async fn run<F>(node: &Node, parent: fn((), Job) -> F) -> Result<(), String>
where
    F: Future<Output = Result<(), Failure>> + Send + 'static,
{
    let worker = node.worker().handle(&PARENT, parent).handle(&HALVE, halve);
    let running = Running::start(worker.handle(&PAD, async |(bytes, _), _| Ok("x".repeat(bytes))));
    let job = PARENT.send(&node.client, &()).await.unwrap();
    let ended = soon(PARENT.result(&node.client, &job)).await.map_err(|error| error.to_string());
    running.drain().await;
    ended
}

fn is_dead_of<T>(outcome: &Result<T, Error>, why: &str) -> bool {
    matches!(outcome, Err(Error::NoResult { state: JobState::Dead, reason, .. }) if reason.contains(why))
}

#[tokio::test]
async fn outcomes_keep_their_places_through_several_batches_and_a_replay() {
    let ended = run(&Node::start().await, |(), mut job| async move {
        let mut numbers = Vec::from_iter((0..600).map(|half| u64::MAX - 1 - 2 * half));
        numbers[300] = 7;
        let halves = job.map("halves", &HALVE, &numbers).await?;
        assert_eq!(halves.len(), numbers.len());
        for (number, half) in numbers.into_iter().zip(halves) {
            if number == 7 {
                assert!(is_dead_of(&half, "7 is odd"), "{half:?}");
            } else {
                assert_eq!(half?, number / 2);
            }
        }
        Ok(job.sleep("replay", Duration::from_millis(1)).await?)
    })
    .await;
    assert_eq!(ended, Ok(()));
}

#[tokio::test]
async fn large_items_and_results_are_split_and_an_oversized_result_ends_the_parent() {
    let node = Node::start().await;
    let ended = run(&node, |(), mut job| async move {
        let sizes = [600_000, 600_001, 600_002, 1];
        let texts = job.map("texts", &PAD, &sizes.map(|bytes| (bytes, "y".repeat(400_000)))).await?;
        assert_eq!(Vec::from_iter(texts.into_iter().map(|text| text.unwrap().len())), sizes);
        Ok(())
    });
    assert_eq!(ended.await, Ok(()));

    let oversized = run(&node, |(), mut job| async move {
        let _ignored = job.map("texts", &PAD, &[(1, String::new()), (1 << 20, String::new())]).await;
        Ok(())
    });
    assert!(oversized.await.unwrap_err().contains("step 'texts' is not stored: TooLarge"));
}

#[tokio::test]
async fn an_empty_or_overlong_map_takes_no_step() {
    let ended = run(&Node::start().await, |(), mut job| async move {
        assert!(job.map("nothing", &HALVE, &[]).await?.is_empty());
        let refused = job.map("halves", &HALVE, &vec![0; 100_001]).await.unwrap_err();
        assert_eq!(refused.code(), Some(ErrorCode::InvalidArgument));
        assert_eq!(job.map("halves", &HALVE, &[4]).await?.remove(0)?, 2);
        Ok(())
    })
    .await;
    assert_eq!(ended, Ok(()));
}

#[tokio::test]
async fn a_bad_item_or_option_sends_nothing() {
    const UNSERVED: Task<(f64, String)> = Task::new("unserved").queue("idle");
    async fn map(mut job: Job, last: (f64, String), options: MapOptions) -> Result<(), Failure> {
        let mut items = vec![(0.0, String::new()); 300];
        items.push(last);
        job.map_with("all", &UNSERVED, &items, &options).await?;
        Ok(())
    }
    let node = Node::start().await;
    let reasons = [
        ("the arguments", run(&node, |(), job| map(job, (f64::NAN, String::new()), MapOptions::new())).await),
        ("item 300 has", run(&node, |(), job| map(job, (0.0, "x".repeat(1 << 20)), MapOptions::new())).await),
        ("at_once is 0", run(&node, |(), job| map(job, Default::default(), MapOptions::new().at_once(0))).await),
    ];
    for (expected, reason) in reasons {
        assert!(reason.as_ref().is_err_and(|reason| reason.contains(expected)), "{reason:?}");
    }

    let (tell, mut started) = mpsc::unbounded_channel();
    UNSERVED.send(&node.client, &(1.0, "first".into())).await.unwrap();
    let worker = node.worker().concurrency(1);
    let _running = Running::start(
        worker.handle(&UNSERVED, move |(_, text), _| std::future::ready(tell.send(text).map_err(Failure::from))),
    );
    assert_eq!(soon(started.recv()).await.unwrap(), "first");
}

#[tokio::test]
async fn outcomes_that_do_not_fit_the_handler_fail_the_attempt() {
    static RUNS: AtomicU32 = AtomicU32::new(0);
    let node = Node::start().await;
    let changed = run(&node, |(), mut job| async move {
        let _ignored = job.map("halves", &HALVE, &vec![2; 1 + RUNS.fetch_add(1, SeqCst) as usize]).await;
        Ok(())
    });
    assert!(changed.await.unwrap_err().contains("compute the items in a step"));

    let mistyped = run(&node, |(), mut job| async move {
        let _ignored = job.map("halves", &Task::<u64, String>::new("halve").queue("items"), &[1, 2]).await;
        Ok(())
    });
    assert!(mistyped.await.unwrap_err().contains("step 'halves': item 1: cannot convert the result"));
}

#[tokio::test]
async fn at_once_bounds_the_jobs_and_a_task_that_keeps_its_result_still_does() {
    static ROOM: Semaphore = Semaphore::const_new(2);
    const KEPT: Task<u32, JobRef> = Task::new("kept").queue("kept").max_attempts(1).keep(HOUR);
    const SILENT: Task<u32> = Task::new("silent").queue("kept");
    let node = Node::start().await;
    let worker = node.worker().concurrency(8).handle(&SILENT, async |_, _| Ok(()));
    let _running = Running::start(worker.handle(&KEPT, async |_, job| {
        let _room = ROOM.try_acquire()?;
        job.save_progress(&"a request lets the others start").await?;
        Ok(job.reference())
    }));
    let ended = run(&node, |(), mut job| async move {
        for item in job.map_with("kept", &KEPT, &[0; 8], &MapOptions::new().at_once(2)).await? {
            let item = item?;
            assert_eq!(KEPT.result(job.client(), &item).await?, item);
        }
        Ok(job.map("silent", &SILENT, &[0; 3]).await?.into_iter().collect::<Result<(), _>>()?)
    });
    assert_eq!(ended.await, Ok(()));
}

#[tokio::test]
async fn children_inherit_trace_and_priority_unless_they_name_one() {
    const TRACE: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    const LOOK: Task<(), (u8, Option<String>)> = Task::new("look");
    let node = Node::start().await;
    let worker = node.worker().handle(&LOOK, async |(), job| {
        let JobRef { queue, id, .. } = job.reference();
        let message = job.client().job(&queue, id).await?.shown.message.unwrap();
        Ok((message.attributes.priority, job.header("traceparent").map(str::to_owned)))
    });
    let _running = Running::start(worker.handle(&PARENT, async |(), mut job| {
        for (priority, options) in [(5, SendOptions::new()), (0, SendOptions::new().priority(0))] {
            let expected = (priority, Some(TRACE.to_owned()));
            assert_eq!(job.call_with(&format!("call {priority}"), &LOOK, &(), &options).await?, expected);
            let options = MapOptions::new().send_options(options);
            assert_eq!(job.map_with(&format!("map {priority}"), &LOOK, &[()], &options).await?.remove(0)?, expected);
        }
        Ok(())
    }));
    let options = SendOptions::new().priority(5).header("traceparent", TRACE);
    node.result(&PARENT, &PARENT.send_with(&node.client, &(), &options).await.unwrap()).await;
}

#[tokio::test]
async fn a_cancel_stops_all_children_but_the_detached_ones() {
    /// The argument says whether the job is detached.
    const HOLD: Task<bool> = Task::new("hold");
    let node = Node::start().await;
    let (tell, mut started) = mpsc::unbounded_channel();
    let worker = node.worker().concurrency(8).handle(&HOLD, move |is_detached, job| {
        tell.send((is_detached, job.reference())).unwrap();
        std::future::ready(Err(Failure::snooze(HOUR)))
    });
    let _running = Running::start(worker.handle(&PARENT, async |(), mut job| {
        let call = |name: &'static str, is_detached, options: SendOptions| {
            Branch::new(name, async move |mut job| Ok(job.call_with(name, &HOLD, &is_detached, &options).await?))
        };
        let map = |name: &'static str, is_detached, options: MapOptions| {
            Branch::new(name, async move |mut job| {
                Ok(job.map_with(name, &HOLD, &[is_detached], &options).await?.remove(0)?)
            })
        };
        let branches = vec![
            call("a", false, SendOptions::new()),
            call("b", true, SendOptions::new().detached()),
            map("c", false, MapOptions::new()),
            map("d", true, MapOptions::new().detached()),
        ];
        job.all(branches).await.map(drop)
    }));
    let parent = PARENT.send(&node.client, &()).await.unwrap();
    let mut children = Vec::new();
    while children.len() < 4 {
        soon(started.recv_many(&mut children, 4)).await;
    }
    PARENT.cancel(&node.client, &parent).await.unwrap();

    // The attached ones come first.
    children.sort_by_key(|(is_detached, _)| *is_detached);
    for (is_detached, child) in children {
        wait::until("the state of a child", PATIENCE, async || {
            let state = HOLD.state(&node.client, &child).await.unwrap().state;
            let is_in_queue = matches!(state, JobState::Running | JobState::Delayed | JobState::Waiting);
            (is_in_queue == is_detached).then_some(())
        })
        .await;
    }
}

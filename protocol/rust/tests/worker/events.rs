//! The stream of a job, in the cases that the shared vectors cannot show.

use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::runtime::Runtime;
use tokio::sync::Notify;
use trine_worker::protocol::ErrorCode;
use trine_worker::{Branch, Client, Error, EventKind, Events, Failure, Job, JobState, Sent, Task};

use crate::{HOUR, Node, Running, soon};

const CHAT: Task<()> = Task::new("chat").max_attempts(1).keep(HOUR);

async fn next_value(events: &mut Events<u32>) -> (u64, u32) {
    let event = soon(events.next()).await.unwrap().unwrap();
    let EventKind::Value(value) = event.kind else { panic!("{event:?}") };
    (event.offset, value)
}

/// What a reader shows in the end, if it drops the events of each part that restarts. Also how often it had to.
async fn shown(node: &Node, job: &Sent) -> (Vec<String>, JobState, u32) {
    let mut events = CHAT.events::<String>(&node.client, job, 0);
    let (mut lines, mut restarts) = (Vec::new(), 0);
    loop {
        let event = soon(events.next()).await.unwrap().unwrap();
        let prefix = format!("{}: ", event.step);
        match event.kind {
            EventKind::Value(text) => lines.push(prefix + &text),
            EventKind::Restart => {
                lines.retain(|line: &String| !line.starts_with(&prefix));
                restarts += 1;
            }
            EventKind::Missed { count } => panic!("{count} events are missing"),
            EventKind::End { state, .. } => return (lines, state, restarts),
        }
    }
}

async fn run_and_show<F>(handler: fn((), Job) -> F) -> (Vec<String>, JobState, u32)
where
    F: Future<Output = Result<(), Failure>> + Send + 'static,
{
    let node = Node::start().await;
    let _running = Running::start(node.worker().handle(&CHAT, handler));
    shown(&node, &CHAT.send(&node.client, &()).await.unwrap()).await
}

#[tokio::test]
async fn a_reader_follows_a_running_job_and_another_resumes_at_its_offset() {
    static MAY_GO_ON: Notify = Notify::const_new();
    let node = Node::start().await;
    let job = CHAT.send(&node.client, &()).await.unwrap();
    let mut events = CHAT.events(&node.client, &job, 0);
    assert!(events.next().now_or_never().is_none(), "a wait that is dropped loses nothing");

    let _running = Running::start(node.worker().handle(&CHAT, async |(), job| {
        job.emit(&10).await?;
        MAY_GO_ON.notified().await;
        job.emit("no number").await?;
        Ok(job.emit(&30).await?)
    }));
    assert_eq!(next_value(&mut events).await, (1, 10));
    MAY_GO_ON.notify_one();

    let mut events = CHAT.events(&node.client, &job, 1);
    assert!(matches!(soon(events.next()).await, Err(Error::Json { what: "the event", .. })));
    assert_eq!(next_value(&mut events).await, (3, 30));
    let end = soon(events.next()).await.unwrap().unwrap();
    assert!(matches!((end.offset, end.kind), (3, EventKind::End { state: JobState::Done, .. })));
    assert_eq!(soon(events.next()).await.unwrap(), None);

    let beyond = soon(CHAT.events::<u32>(&node.client, &job, 4).next()).await;
    assert_eq!(beyond.unwrap_err().code(), Some(ErrorCode::InvalidArgument));
}

#[tokio::test]
async fn an_event_arrives_while_its_handler_blocks() {
    const ECHO: Task<(), u32> = Task::new("echo").max_attempts(1).keep(HOUR);
    let node = Node::start().await;
    let _running = Running::start(node.worker().handle(&ECHO, async |(), job| {
        job.emit(&7).await?;
        let (config, reference) = (job.client().config().clone(), job.reference());
        let read = async move {
            let client = Client::connect(config).await.unwrap();
            next_value(&mut ECHO.events(&client, reference, 0)).await.1
        };
        // This blocks the only thread of the handler's runtime.
        Ok(std::thread::spawn(|| Runtime::new().unwrap().block_on(read)).join().unwrap())
    }));
    assert_eq!(node.result(&ECHO, &ECHO.send(&node.client, &()).await.unwrap()).await, 7);
}

#[tokio::test]
async fn the_events_before_a_panic_are_stored() {
    let (lines, state, _) = run_and_show(|(), job| async move {
        for _ in 0..600 {
            job.emit("word").await?;
        }
        panic!("out of words")
    })
    .await;
    assert_eq!((lines.len(), state), (600, JobState::Dead));
}

#[tokio::test]
async fn a_cancelled_job_cannot_emit() {
    let node = Node::start().await;
    let (tell_error, mut errors) = tokio::sync::mpsc::unbounded_channel();
    let _running = Running::start(node.worker().handle(&CHAT, move |(), job| {
        let tell_error = tell_error.clone();
        async move {
            CHAT.cancel(job.client(), job.reference()).await?;
            loop {
                if let Err(error) = job.emit("word").await {
                    return Ok(tell_error.send(error)?);
                }
            }
        }
    }));
    let job = CHAT.send(&node.client, &()).await.unwrap();
    let error = soon(errors.recv()).await.unwrap();
    let is_lost = matches!(error.code(), Some(ErrorCode::NotInFlight | ErrorCode::StaleReceipt));
    assert!(is_lost || matches!(error, Error::Stopped(_)), "{error}");
    assert_eq!(shown(&node, &job).await, (Vec::new(), JobState::Cancelled, 0));
}

#[tokio::test]
async fn a_replay_of_one_branch_drops_no_new_event_of_another() {
    let (mut lines, state, _) = run_and_show(|(), mut job| async move {
        job.step("plan", async |_| Ok(())).await?;
        job.emit("planned").await?;
        let sleeper = |name: &'static str, ms| {
            Branch::new(name, move |mut job| async move {
                job.sleep(name, Duration::from_millis(ms)).await?;
                Ok(job.emit("awake").await?)
            })
        };
        job.all(vec![sleeper("short", 1), sleeper("long", 200)]).await?;
        job.emit("joined").await?;
        Ok(job.sleep("rest", Duration::from_millis(1)).await?)
    })
    .await;
    lines.sort();
    assert_eq!(lines, ["after long: awake", "after long: joined", "after plan: planned", "after short: awake"]);
    assert_eq!(state, JobState::Done);
}

#[tokio::test]
async fn the_steps_of_a_branch_that_has_lost_do_not_make_a_new_run_old() {
    static RUNS: AtomicU32 = AtomicU32::new(0);
    let seen = run_and_show(|(), mut job| async move {
        let loser = Branch::new("loser", async |mut job| Ok(job.sleep("never", HOUR).await?));
        job.first("race", vec![loser, Branch::new("winner", async |_| Ok(()))]).await?;
        if RUNS.fetch_add(1, SeqCst) == 0 {
            return Err(Failure::snooze(Duration::ZERO));
        }
        Ok(job.emit(&job.patched("tax").await?.to_string()).await?)
    });
    assert_eq!(seen.await, (vec!["after trine:patched:tax: true".into()], JobState::Done, 0));
}

/// Emits three words from its bookmark on. The first run stops after the second word, which it has not saved.
async fn spell(job: &Job) -> Result<(), Failure> {
    let saved = job.progress().await?;
    for position in saved.unwrap_or(0)..3 {
        job.emit(["a", "b", "c"][position]).await?;
        if position == 1 && saved.is_none() {
            return Err(Failure::snooze(Duration::ZERO));
        }
        job.save_progress(&(position + 1)).await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_restart_keeps_the_events_before_a_bookmark_in_any_part() {
    let parts = tokio::join!(
        run_and_show(|(), job| async move { spell(&job).await }),
        run_and_show(|(), job| async move { job.step("spell", |_| spell(&job)).await }),
        run_and_show(|(), job| async move {
            job.step("plan", async |_| Ok(())).await?;
            spell(&job).await
        }),
    );
    for (lines, state, restarts) in <[_; 3]>::from(parts) {
        let words = String::from_iter(lines.iter().filter_map(|line| line.chars().last()));
        assert_eq!((words.as_str(), state, restarts), ("abc", JobState::Done, 1), "{lines:?}");
    }
}

#[tokio::test]
async fn a_progress_that_the_job_never_reads_is_no_bookmark() {
    static RUNS: AtomicU32 = AtomicU32::new(0);
    let seen = run_and_show(|(), job| async move {
        job.emit("a").await?;
        job.save_progress(&1).await?;
        if RUNS.fetch_add(1, SeqCst) == 0 { Err(Failure::snooze(Duration::ZERO)) } else { Ok(()) }
    });
    assert_eq!(seen.await, (vec![": a".into()], JobState::Done, 1));
}

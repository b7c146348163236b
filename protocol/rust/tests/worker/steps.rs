//! Steps, in the forms that only Rust has.

use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use trine_worker::{BackOff, Branch, Error, Failure, Job, Task};

use crate::{HOUR, Node, Running};

const FLOW: Task<(), String> = Task::new("flow").max_attempts(2).back_off(BackOff::None).keep(HOUR);

async fn run<F>(handler: fn((), Job) -> F) -> Result<String, Error>
where
    F: Future<Output = Result<String, Failure>> + Send + 'static,
{
    let node = Node::start().await;
    let _running = Running::start(node.worker().handle(&FLOW, handler));
    let job = FLOW.send(&node.client, &()).await.unwrap();
    crate::soon(FLOW.result(&node.client, &job)).await
}

#[tokio::test]
async fn steps_run_side_by_side_and_once_and_a_sleep_does_not_return_early() {
    static RUNS: AtomicU32 = AtomicU32::new(0);
    static WAKINGS: AtomicU32 = AtomicU32::new(0);
    let result = run(|(), mut job| async move {
        let both_run = tokio::sync::Barrier::new(2);
        let count = async |_key| {
            both_run.wait().await;
            Ok(RUNS.fetch_add(1, SeqCst))
        };
        let (one, two) = tokio::try_join!(job.step("one", count), job.step("two", count))?;
        let _ignored = job.sleep("nap", Duration::from_millis(200)).await;
        WAKINGS.fetch_add(1, SeqCst);
        Ok((one + two).to_string())
    });
    assert_eq!(result.await.unwrap(), "1");
    assert_eq!((RUNS.load(SeqCst), WAKINGS.load(SeqCst)), (2, 1));
}

#[tokio::test]
async fn a_dropped_step_may_be_tried_again_and_a_failed_one_keeps_its_error() {
    let result = run(|(), mut job| async move {
        assert!(job.step::<(), _>("ping", async |_| Err("down".into())).await.is_err());
        assert_eq!(job.step("ping", async |_| Ok(())).await.unwrap_err().to_string(), "down");
        let hanging = job.step::<(), _>("fetch", |_| std::future::pending());
        assert!(tokio::time::timeout(Duration::from_millis(1), hanging).await.is_err());
        let page = job.step("fetch", async |_| Ok("page".to_owned())).await?;
        assert_eq!(job.wait::<()>("never", Duration::ZERO).await?, None);
        Ok(page)
    });
    assert_eq!(result.await.unwrap(), "page");
}

#[tokio::test]
async fn a_value_that_cannot_be_read_back_ends_the_job_after_one_run() {
    #[derive(Default, serde::Serialize, serde::Deserialize)]
    struct Ratio {
        #[serde(skip_serializing)]
        _never_written: u8,
    }
    static RUNS: AtomicU32 = AtomicU32::new(0);
    let result = run(|(), job| async move {
        RUNS.fetch_add(1, SeqCst);
        let _ignored = job.step("ratio", async |_| Ok(Ratio::default())).await;
        Ok(String::new())
    });
    let error = result.await.unwrap_err().to_string();
    assert!(error.contains("step 'ratio' is not stored"), "{error}");
    assert_eq!(RUNS.load(SeqCst), 1);
}

#[tokio::test]
async fn a_wrong_name_is_refused_before_its_function_runs() {
    let result = run(|(), job| async move {
        let refused = job.step::<(), _>("", async |_| unreachable!("the function has run")).await;
        Ok(refused.unwrap_err().to_string())
    });
    assert!(result.await.unwrap_err().to_string().contains("the name of a step"));
}

#[tokio::test]
async fn a_branch_may_only_repeat_a_question_about_a_patch() {
    let result = run(|(), mut job| async move {
        let ask = || vec![Branch::new("only", async |job| Ok(job.patched("tax").await?))];
        let refusal = job.all(ask()).await.unwrap_err();
        assert!(job.patched("tax").await?);
        assert!(job.all(ask()).await?[0].1);
        Ok(refusal.to_string())
    });
    assert!(result.await.unwrap().contains("before the branches begin"));
}

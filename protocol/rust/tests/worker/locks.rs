//! Waits of a workflow under a lock, after one, and beside one.

use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, oneshot};
use trine_worker::{BackOff, Branch, Client, Failure, Job, Task};

use crate::{HOUR, Node, Running, soon};

const MOMENT: Duration = Duration::from_millis(1);
const CHILD: Task<(), ()> = Task::new("child");

/// How a handler comes to wait under its lock.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum Form {
    Sleep,
    Wait,
    Call,
    AroundBranch,
    InBranch,
    FromBranch,
}

async fn wait_under_lock(client: Client, form: Form, mut job: Job) -> Result<(), Failure> {
    let lock = client.lock("account");
    let pause = |mut job: Job| async move { Ok(job.sleep("pause", MOMENT).await?) };
    match form {
        Form::Sleep => {
            let _guard = lock.acquire().await?;
            let _swallowed = job.sleep("pause", MOMENT).await;
        }
        Form::Wait => {
            let _guard = lock.acquire().await?;
            job.wait::<()>("pause", MOMENT).await?;
        }
        Form::Call => {
            let _guard = lock.acquire().await?;
            job.call("pause", &CHILD, &()).await?;
        }
        Form::AroundBranch => {
            let _guard = lock.acquire().await?;
            job.all(vec![Branch::new("pause", pause)]).await?;
        }
        Form::InBranch => {
            let locked_pause = |job| async move {
                let _guard = lock.acquire().await?;
                pause(job).await
            };
            job.all(vec![Branch::new("pause", locked_pause)]).await?;
        }
        Form::FromBranch => {
            let acquire = |_| async move { Ok(lock.acquire().await?) };
            let _guards = job.all(vec![Branch::new("acquire", acquire)]).await?;
            job.sleep("pause", MOMENT).await?;
        }
    }
    Ok(())
}

#[tokio::test]
async fn a_wait_under_a_lock_is_refused_before_it_begins() {
    // The second attempt would get past a wait that the first one has stored.
    const FLOW: Task<Form, ()> = Task::new("flow").max_attempts(2).back_off(BackOff::None).keep(HOUR);
    static CHILDREN: AtomicU32 = AtomicU32::new(0);
    let node = Node::start().await;
    let client = node.client.clone();
    let worker = node.worker().handle(&FLOW, move |form, job| wait_under_lock(client.clone(), form, job));
    let _running = Running::start(worker.handle(&CHILD, |(), _| async {
        CHILDREN.fetch_add(1, SeqCst);
        Ok(())
    }));

    for form in [Form::Sleep, Form::Wait, Form::Call, Form::AroundBranch, Form::InBranch, Form::FromBranch] {
        let job = FLOW.send(&node.client, &form).await.unwrap();
        let reason = node.death(&FLOW, &job).await;
        assert!(reason.contains("step 'pause' would release lock 'account'"), "{form:?}: {reason}");
    }
    assert_eq!(CHILDREN.load(SeqCst), 0);
    let _is_free = soon(node.client.lock("account").acquire()).await.unwrap();
}

async fn wait_beside_and_after_locks(client: Client, mut job: Job) -> Result<(), Failure> {
    let (tell_locked, locked) = oneshot::channel();
    let (keep_locked, may_release) = oneshot::channel::<()>();
    let lock = client.lock("account");
    let holder = Branch::new("holder", |_| async move {
        let guard = lock.acquire().await?;
        tell_locked.send(()).unwrap();
        let _closed = may_release.await;
        guard.release().await?;
        Ok(())
    });
    let sleeper = Branch::new("sleeper", |mut job| async move {
        // This is dropped when the branch halts or ends, which is after its sleep has begun.
        let _keep_locked = keep_locked;
        locked.await.unwrap();
        Ok(job.sleep("beside", MOMENT).await?)
    });
    job.all(vec![holder, sleeper]).await?;

    drop(client.lock("dropped").acquire().await?);
    // Nobody renews or releases a kept grant, so it outlasts the run.
    job.step("keep", async |_| Ok(client.lock("kept").acquire().await?.keep().token)).await?;
    Ok(job.sleep("after", MOMENT).await?)
}

#[tokio::test]
async fn a_job_may_wait_after_its_lock_and_beside_those_of_others() {
    const FLOW: Task<(), ()> = Task::new("flow").max_attempts(1).keep(HOUR);
    const OTHER: Task<(), ()> = Task::new("other").max_attempts(1).keep(HOUR);
    static IS_LOCKED: Notify = Notify::const_new();
    static MAY_RELEASE: Notify = Notify::const_new();
    let node = Node::start().await;
    let _of_the_program = node.client.lock("program").acquire().await.unwrap();
    let client = node.client.clone();
    let other_lock = client.lock("other job");
    let hold = move |(), _| {
        let lock = other_lock.clone();
        async move {
            let _guard = lock.acquire().await?;
            IS_LOCKED.notify_one();
            MAY_RELEASE.notified().await;
            Ok(())
        }
    };
    let worker = node.worker().concurrency(2).handle(&OTHER, hold);
    let _running =
        Running::start(worker.handle(&FLOW, move |(), job| wait_beside_and_after_locks(client.clone(), job)));

    let other = OTHER.send(&node.client, &()).await.unwrap();
    soon(IS_LOCKED.notified()).await;
    let job = FLOW.send(&node.client, &()).await.unwrap();
    node.result(&FLOW, &job).await;
    MAY_RELEASE.notify_one();
    node.result(&OTHER, &other).await;
}

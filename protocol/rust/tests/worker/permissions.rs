//! A worker that lacks some permissions.

use std::future::pending;
use std::path::{Path, PathBuf};

use sha2::{Digest, Sha256};
use trine_protocol::ErrorCode;
use trine_protocol::queue::Policy;
use trine_testkit::sandbox::Sandbox;
use trine_testkit::wait::{self, PATIENCE};
use trine_worker::{Client, ClientConfig, EventKind, Failure, Job, JobRef, JobState, SendOptions, Task, Worker};

use crate::{HOUR, Node, Running, soon};

const PLAIN: Task<()> = Task::new("plain").queue("pay").max_attempts(1);
const KEPT: Task<()> = Task::new("kept").queue("pay").max_attempts(1).keep(HOUR);

/// A node with an access file. Each identity has its name as a token.
struct Guarded {
    node: Node,
    shop: Client,
    file: PathBuf,
}

fn write_access(file: &Path, of_shop: &str) {
    let mut text = "mode = 'enforce'\n".to_owned();
    for (name, permissions) in [("admin", "may = ['queue:* *', 'cache:* *', 'node:*']"), ("shop", of_shop)] {
        let digest = String::from_iter(Sha256::digest(name).iter().map(|byte| format!("{byte:02x}")));
        text += &format!("[identity.{name}]\ntokens = ['sha256:{digest}']\n{permissions}\n");
    }
    // The node must not read half a file.
    let draft = file.with_extension("new");
    std::fs::write(&draft, text).unwrap();
    std::fs::rename(draft, file).unwrap();
}

impl Guarded {
    async fn start(of_shop: &str) -> Self {
        let sandbox = Sandbox::new(trine_testkit::paths::trine());
        let file = sandbox.folder().join("access.toml");
        write_access(&file, of_shop);
        let process = sandbox.up(&["--nodes", "1", "--groups", "1", "--access", file.to_str().unwrap()]);
        sandbox.ready(&[1]).await;
        let address = sandbox.endpoints(&[1]);
        let config = |token: &'static str| ClientConfig {
            credentials: token.into(),
            deadline: PATIENCE,
            ..ClientConfig::new([address.as_str()])
        };
        let client = Client::connect(config("admin")).await.unwrap();
        wait::until("the feature level", PATIENCE, async || client.status().await.ok().filter(|it| it.level >= 7))
            .await;
        let shop = Client::connect(config("shop")).await.unwrap();
        Self { node: Node { client, address, _process: process, _sandbox: sandbox }, shop, file }
    }

    async fn until_declined(&self, job: &JobRef, permission: &str) {
        let status = wait::until(permission, PATIENCE, async || {
            PLAIN.state(&self.node.client, job).await.ok().filter(|status| status.reason.contains(permission))
        })
        .await;
        assert_ne!(status.state, JobState::Dead);
    }
}

async fn succeed((): (), _: Job) -> Result<(), Failure> {
    Ok(())
}

async fn call_kept((): (), mut job: Job) -> Result<(), Failure> {
    Ok(job.call("call", &KEPT, &()).await?)
}

#[tokio::test]
async fn jobs_wait_for_a_missing_permission_while_the_others_run() {
    const CALLER: Task<()> = Task::new("caller").queue("{shop}.orders").keep(HOUR);
    let guarded = Guarded::start("may = ['queue:* pay', 'queue:take {shop}.orders', 'cache:write {shop}:job:*']").await;
    let (node, mail) = (&guarded.node, KEPT.in_queue("mail"));
    let kept = KEPT.send(&node.client, &()).await.unwrap();
    let untaken = mail.send(&node.client, &()).await.unwrap();
    // This is how a join of Python asks for a result that the task does not keep.
    let of_join = SendOptions::new().header("trine-member", "0.keep");
    let member = PLAIN.keep(HOUR).send_with(&node.client, &(), &of_join).await.unwrap().job;

    let worker = Worker::new(&guarded.shop).handle(&PLAIN, succeed).handle(&KEPT, succeed).handle(&mail, succeed);
    let running = Running::start(worker.handle(&CALLER, call_kept));
    for job in [&kept.job, &member] {
        guarded.until_declined(job, "cache:write {pay}:job:*").await;
    }
    // The result of a called job needs no cache.
    node.result(&CALLER, &CALLER.send(&node.client, &()).await.unwrap()).await;

    write_access(&guarded.file, "roles = ['worker pay', 'worker mail']");
    for job in [&kept.job, &untaken.job, &member] {
        soon(KEPT.result(&node.client, job)).await.unwrap();
    }
    running.drain().await;
}

#[tokio::test]
async fn progress_and_events_need_only_the_permission_to_take() {
    let guarded = Guarded::start("may = ['queue:take pay']").await;
    let sent = PLAIN.send(&guarded.node.client, &()).await.unwrap();
    let _running = Running::start(Worker::new(&guarded.shop).handle(&PLAIN, async |(), job| {
        job.save_progress(&7).await?;
        Ok(job.emit(&job.progress::<u32>().await?).await?)
    }));
    let first = soon(PLAIN.events(&guarded.shop, &sent, 0).next()).await.unwrap().unwrap();
    assert_eq!(first.kind, EventKind::Value(7));
}

#[tokio::test]
async fn a_partition_needs_the_permission_for_its_own_results() {
    let guarded = Guarded::start("may = ['queue:take pay', 'cache:write {pay}:job:*']").await;
    let client = &guarded.node.client;
    client.declare_partitioned("pay", Policy { partitions: 2, ..Policy::default() }).await.unwrap();
    let mut keys = (0..100).map(|number| number.to_string());
    let key = keys.find(|key| trine_protocol::placement::partition_of(key, 2) == 1).unwrap();
    let sent = KEPT.send_with(client, &(), &SendOptions::new().key(key)).await.unwrap();
    let running = Running::start(Worker::new(&guarded.shop).handle(&KEPT, succeed));
    guarded.until_declined(&sent.job, "cache:write {pay#1.0}:job:*").await;
    running.drain().await;
}

#[tokio::test]
async fn a_worker_that_can_run_no_task_ends_with_the_missing_lines() {
    let guarded = Guarded::start("may = ['queue:take pay', 'cache:read *', 'cache:write {mail}*']").await;
    let worker = Worker::new(&guarded.shop).handle(&KEPT, succeed).handle(&PLAIN.in_queue("mail"), succeed);
    let error = soon(worker.run_until(pending::<()>())).await.unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::Forbidden));
    let advice = r#"add to 'may' of [identity.shop]: "cache:write {pay}:job:*", "queue:take mail""#;
    assert!(error.to_string().contains(advice), "{error}");
}

#[tokio::test]
async fn the_first_event_at_a_full_quota_fails_the_attempt_and_the_job_is_retried() {
    const FILLER: Task<()> = Task::new("filler");
    const TALKER: Task<bool> = Task::new("talker").max_attempts(2).keep(HOUR);
    let guarded = Guarded::start("may = ['queue:* *', 'cache:* *']\nshares = { job_data_bytes = 2000 }").await;
    let node = &guarded.node;
    let worker = Worker::new(&guarded.shop).handle(&FILLER, async |(), mut job| {
        job.emit(&"x".repeat(3000)).await?;
        Ok(job.sleep("night", HOUR).await?)
    });
    let _running = Running::start(worker.handle(&TALKER, async |has_step, job| {
        if !job.is_last_attempt() {
            job.emit(&1).await?;
            if has_step {
                job.step("ask", async |_| Ok(())).await?;
            }
            return Ok(());
        }
        Err(Failure::reject("the second attempt"))
    }));
    let filler = FILLER.send(&node.client, &()).await.unwrap();
    soon(FILLER.events::<String>(&node.client, &filler, 0).next()).await.unwrap().unwrap();
    for has_step in [false, true] {
        let reason = node.death(&TALKER, &TALKER.send(&node.client, &has_step).await.unwrap()).await;
        assert!(reason.contains("the second attempt"), "{reason}");
    }
}

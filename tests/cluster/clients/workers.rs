//! The workers of `docs/clients/workers.md` on a real cluster: they lose no job with their leader, keep a long job,
//! and stop cleanly.

use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::process::Signal;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use trine_protocol::client::Client;
use trine_protocol::operations::ask;
use trine_protocol::queue::{About, AttemptEnd, Cause, MessageState, Peek};
use trine_testkit::cluster::{Cluster, others};
use trine_testkit::ports::QUEUE_HTTP;
use trine_testkit::process::{self, Process};
use trine_testkit::sandbox::Sandbox;
use trine_testkit::wait;

use crate::TRINE;

const LONG: Duration = Duration::from_secs(120);
const JOBS: usize = 40;
const TOKEN: &str = "of-the-worker";

fn source(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/clients/workers").join(name)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs node"]
async fn the_worker_in_node_outlives_its_leader() {
    Trial::start(Sandbox::busy(TRINE), vec!["node".into(), source("worker.mjs")]).await.run().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs go"]
async fn the_worker_in_go_outlives_its_leader() {
    let sandbox = Sandbox::busy(TRINE);
    let program = sandbox.folder().join("worker");
    let built = process::command("go").args(["build", "-o"]).arg(&program).arg(source("worker.go")).output();
    let built = built.expect("go starts");
    assert!(built.status.success(), "{built:?}");
    Trial::start(sandbox, vec![program]).await.run().await;
}

struct Trial {
    cluster: Cluster,
    command: Vec<PathBuf>,
    /// The leader of the queue's group, which dies. The workers ask it first.
    leader: usize,
    client: Client,
}

impl Trial {
    async fn start(sandbox: Sandbox, command: Vec<PathBuf>) -> Self {
        let access = format!(
            "mode = \"enforce\"\n[identity.worker]\ntokens = [\"sha256:{}\"]\nmay = [\"queue:take *\"]\n\
            [identity.anyone]\nmay = [\"queue:send,look *\", \"queue:take long\", \"cluster:*\"]\n",
            hex::encode(Sha256::digest(TOKEN))
        );
        std::fs::write(sandbox.folder().join("access.toml"), access).expect("a file");
        let cluster = Cluster::start_in(sandbox, &["--access", "access.toml"]).await;
        let client = cluster.sandbox.patient_client(&[1, 2, 3]).await;
        let leader = cluster.sandbox.leader(client.ring().group_of_queue("jobs")).await;
        Self { cluster, command, leader, client }
    }

    fn worker(&self, queue: &str, settings: &[(&str, &str)]) -> Process {
        let nodes = [self.leader].into_iter().chain(others(self.leader));
        let urls =
            Vec::from_iter(nodes.map(|node| format!("http://{}", self.cluster.sandbox.address(QUEUE_HTTP, node))));
        let mut command = process::command_with_default_signals(&self.command[0]);
        command.args(&self.command[1..]).arg(queue).env("TRINE_URLS", urls.join(",")).env("TRINE_TOKEN", TOKEN);
        Process::spawn(command.envs(settings.iter().copied()), self.cluster.sandbox.folder(), queue)
    }

    async fn send(&self, queue: &str, name: &str, takes_ms: u64) -> u64 {
        let job: Value = json!({ "name": name, "takes_ms": takes_ms });
        self.client.enqueue(queue, job.to_string()).await.expect("sent").id
    }

    /// The messages that are not dead, and those that are.
    async fn counts(&self, queue: &str) -> Option<(u64, u64)> {
        let line = self.client.show_queue(queue).await.ok()?.line;
        Some((line.ready + line.in_flight + line.delayed, line.dead))
    }

    async fn run(mut self) {
        self.does_every_job_although_the_leader_dies().await;
        self.finishes_its_job_after_sigterm().await;
        self.extends_a_long_job_and_returns_it_in_the_end().await;
        let mut stranger = self.worker("refused", &[("TRINE_TOKEN", "wrong")]);
        assert_eq!(stranger.exit_within(LONG).code(), Some(1));
        assert!(stranger.printed().contains("Unauthenticated"), "{}", stranger.printed());
    }

    async fn does_every_job_although_the_leader_dies(&mut self) {
        for job in 0..JOBS {
            self.send("jobs", &format!("job{job}"), 200).await;
        }
        self.client.enqueue("jobs", "no JSON").await.expect("sent");
        let mut worker = self.worker("jobs", &[("VISIBILITY_MS", "6000"), ("MAX_DELIVERIES", "2")]);
        prints(&worker, "finished").await;
        self.cluster.node(self.leader).kill();
        let is_done = async || (self.counts("jobs").await == Some((0, 1))).then_some(());
        wait::until("nothing left but the broken job", LONG, is_done).await;
        worker.signal(Signal::TERM);
        assert!(worker.exit_within(LONG).success(), "{}", worker.printed());
        let printed = worker.printed();
        assert!((0..JOBS).all(|job| printed.contains(&format!("finished job{job}\n"))), "{printed}");
    }

    async fn finishes_its_job_after_sigterm(&self) {
        self.send("short", "last", 1_000).await;
        let mut worker = self.worker("short", &[("GRACE_MS", "100000")]);
        prints(&worker, "started last").await;
        worker.signal(Signal::TERM);
        assert!(worker.exit_within(LONG).success(), "{}", worker.printed());
        assert!(worker.printed().contains("finished last"), "{}", worker.printed());
        assert_eq!(self.counts("short").await, Some((0, 0)));
    }

    async fn extends_a_long_job_and_returns_it_in_the_end(&self) {
        let id = self.send("long", "endless", 3_600_000).await;
        let mut worker = self.worker("long", &[("VISIBILITY_MS", "3000"), ("GRACE_MS", "100")]);
        wait::until("a delivery that is older than its timeout", LONG, async || {
            let explained = self.client.explain_queue("long", About::Message(id)).await.ok()?;
            matches!(explained.causes.first()?, Cause::InFlight { since_ms: 6_000.., free_in_ms: 1.., .. })
                .then_some(())
        })
        .await;
        worker.signal(Signal::TERM);
        assert!(worker.exit_within(LONG).success(), "{}", worker.printed());
        let peek = Peek { queue: "long".into(), state: MessageState::Ready, after: 0, count_max: 1 };
        let ready = async || ask(&self.client, peek.clone()).await.ok()?.messages.pop();
        let history = wait::until("the job in its queue", LONG, ready).await.history;
        assert!(history.iter().any(|attempt| matches!(attempt.end, AttemptEnd::GivenBack(_))), "{history:?}");
    }
}

async fn prints(worker: &Process, text: &str) {
    wait::until(text, LONG, async || worker.printed().contains(text).then_some(())).await;
}

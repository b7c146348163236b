//! The protocol in another language, on a real cluster: the client in `protocol/examples/client.py`, which was written from
//! `protocol/README.md` alone, and the package in `protocol/python`.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use sha2::{Digest, Sha256};
use trine_testkit::cluster::Cluster;
use trine_testkit::paths::{root, trine};
use trine_testkit::ports::{CLIENT, QUEUE_HTTP};
use trine_testkit::redis::Redis;
use trine_testkit::sandbox::Sandbox;
use trine_testkit::{process, python, wait};

const READY_WITHIN: Duration = Duration::from_secs(60);

fn script() -> PathBuf {
    root().join("protocol/examples/client.py")
}

/// Runs the script against the node at this address. Returns its exit code and what it prints.
fn run(python: &Path, address: &str) -> (Option<i32>, String) {
    let ended = Command::new(python).arg("-B").arg(script()).arg(address).output();
    let Output { status, stdout, stderr } = ended.expect("python3 starts");
    let printed = format!("{}{}", String::from_utf8_lossy(&stdout), String::from_utf8_lossy(&stderr));
    println!("{printed}");
    (status.code(), printed)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Python with msgpack"]
async fn a_client_written_from_the_contract_alone_works() {
    let python = python::with(&["msgpack"]);
    let mut cluster = Cluster::start(trine()).await;
    for node in 1..=3 {
        let (code, printed) = run(&python, &cluster.sandbox.address(CLIENT, node).to_string());
        assert_eq!(code, Some(0), "{printed}");
        let subjects =
            ["placement", "connected", "hint", "lock", "queue", "session", "push", "cache", "all as promised"];
        for subject in subjects {
            assert!(printed.lines().any(|line| line.starts_with(subject)), "nothing of '{subject}' in: {printed}");
        }
    }

    // A node dies and other nodes take over its groups: the client finds the new leaders.
    let leader = cluster.sandbox.leader(0).await;
    cluster.node(leader).kill();
    let asked = leader % 3 + 1;
    let (code, printed) = run(&python, &cluster.sandbox.address(CLIENT, asked).to_string());
    assert_eq!(code, Some(0), "{printed}");

    // If something is wrong, the script ends with 1 and says why.
    let (code, printed) = run(&python, &cluster.sandbox.address(CLIENT, leader).to_string());
    assert_eq!(code, Some(1), "{printed}");
    assert!(printed.contains("not as promised: no connection to"), "{printed}");
    let (code, printed) = run(&python, &cluster.sandbox.address(QUEUE_HTTP, asked).to_string());
    assert_eq!(code, Some(1), "{printed}");
    assert!(printed.contains("not as promised: "), "{printed}");
}

/// Runs tests of the package against these nodes, with the variable that tells them of TLS or Redis, if any.
fn test_package(python: &Path, endpoints: &str, variable: Option<(&str, &Path)>, tests: &[&str]) {
    let package = python::package();
    let ended = process::command_with_default_signals(python)
        .args(["-B", "-m", "unittest"])
        .args(tests)
        .current_dir(&package)
        .env("PYTHONPATH", package.join("src"))
        .env("TRINE", trine())
        .env("TRINE_ADDRESSES", endpoints)
        .envs(variable)
        .output()
        .expect("python3 starts");
    let printed = String::from_utf8_lossy(&ended.stderr);
    assert!(ended.status.success(), "{printed}");
    assert!(!printed.contains("skipped") && !printed.contains("Ran 0 tests"), "{printed}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Python with msgpack"]
async fn the_python_package_passes_its_tests_on_a_cluster() {
    let python = python::with(&["msgpack"]);
    let mut cluster = Cluster::start_in(Sandbox::busy(trine()), &[]).await;
    test_package(&python, &cluster.sandbox.endpoints(&[1, 2, 3]), None, &["discover", "-t", ".", "-s", "tests"]);

    // The first node is the one whose cache is used, so it stays. Of the others, one is gone for good.
    cluster.node(3).kill();
    test_package(&python, &cluster.sandbox.endpoints(&[1, 3, 2]), None, &["tests.test_objects"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Python with msgpack"]
async fn the_python_package_passes_its_tests_over_tls() {
    let python = python::with(&["msgpack"]);
    let sandbox = Sandbox::busy(trine());
    let up = sandbox.up(&["--secure"]);
    wait::until("the addresses", READY_WITHIN, async || up.printed().contains("TRINE_TLS_DIR").then_some(())).await;
    let certificates = sandbox.folder().join("trine-data/tls/client.pem");
    let tests = [
        "tests.secure",
        "tests.test_objects",
        "tests.test_processes.Process.test_sigterm_lets_a_job_finish",
        "tests.test_processes.Process.test_what_takes_longer_is_given_back",
    ];
    test_package(&python, &sandbox.endpoints(&[1, 2, 3]), Some(("TRINE_TLS_DIR", certificates.as_path())), &tests);
}

/// Runs these modules, classes or tests of `tests/frameworks` on a cluster.
async fn test_frameworks(modules: &[&str], tests: &[&str]) {
    let python = python::with(modules);
    let cluster = Cluster::start_in(Sandbox::busy(trine()), &[]).await;
    let names = Vec::from_iter(tests.iter().map(|test| format!("tests.frameworks.{test}")));
    let names = Vec::from_iter(names.iter().map(String::as_str));
    test_package(&python, &cluster.sandbox.endpoints(&[1, 2, 3]), None, &names);
}

/// Leaves out the tests that start workers in several pools, fill or kill nodes, or install the package.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Python with the frameworks that .ci/python installs"]
async fn celery_runs_and_acknowledges_its_tasks() {
    let tests = [
        "with_celery.Settings",
        "with_celery.WithOneWorker",
        "with_celery.WithoutWorker",
        "with_celery.SendsOfWorkers",
        "with_celery.Acknowledgements",
        "with_celery.Lifetimes.test_a_shutdown_uses_no_attempts",
        "with_celery_groups",
        "with_celery_history",
        "with_celery_large",
        "with_celery_outages",
        "with_celery_rounds",
        "with_celery_settings",
        "with_celery_starts",
    ];
    test_frameworks(&["msgpack", "celery"], &tests).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Python with the frameworks that .ci/python installs"]
async fn the_django_cache_and_orm_pass_their_tests() {
    let tests = ["with_django", "with_django_extensions", "with_django_large", "with_django_orm"];
    test_frameworks(&["msgpack", "django"], &tests).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Python with the frameworks that .ci/python installs"]
async fn the_channel_layer_and_the_taskiq_broker_pass_their_tests() {
    test_frameworks(&["msgpack", "channels", "django", "taskiq"], &["with_channels", "with_taskiq"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Python with the frameworks that .ci/python installs"]
async fn flask_passes_its_tests_and_one_url_serves_all_adapters() {
    let modules = ["msgpack", "celery", "channels", "django", "flask_caching", "flask_session", "gevent"];
    test_frameworks(&modules, &["with_flask", "with_one_url"]).await;
}

/// The full form: all tests of `tests/frameworks`, in one process.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: needs Postgres, and the frameworks that .ci/python installs"]
async fn the_python_package_works_in_its_frameworks() {
    let modules = [
        "msgpack",
        "attrs",
        "django",
        "eventlet",
        "fastapi",
        "gevent",
        "msgspec",
        "opentelemetry.sdk",
        "psycopg",
        "sentry_sdk",
        "taskiq",
        "uvicorn",
    ];
    let python = python::with(&modules);
    let cluster = Cluster::start_in(Sandbox::busy(trine()), &[]).await;
    let tests = ["discover", "-t", ".", "-s", "tests", "-p", "with_*.py"];
    test_package(&python, &cluster.sandbox.endpoints(&[1, 2, 3]), None, &tests);
}

/// Runs the test files that match the pattern, on a cluster with Redis as main memory.
async fn test_package_on_redis(python: &Path, pattern: &str) {
    let (sandbox, mut redis) = (Sandbox::busy(trine()), Redis::stopped());
    redis.start();
    let cluster = Cluster::start_in(sandbox, &["--main-memory", &redis.url()]).await;
    let variable = ("TRINE_TEST_REDIS", Path::new("redis-server"));
    let tests = ["discover", "-t", ".", "-s", "tests", "-p", pattern];
    test_package(python, &cluster.sandbox.endpoints(&[1, 2, 3]), Some(variable), &tests);
    assert!(!redis.cli(&["KEYS", "db:main_memory:*"]).is_empty(), "no value has reached Redis");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "redis: repeats the tests of the cache and the workers"]
async fn the_python_package_works_with_redis_as_main_memory() {
    test_package_on_redis(&python::with(&["msgpack"]), "test_*.py").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "redis: repeats the tests of Django, Channels, Celery and the other frameworks"]
async fn the_python_frameworks_work_with_redis_as_main_memory() {
    test_package_on_redis(&python::with(&["msgpack", "celery", "channels", "django"]), "with_*.py").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: interrupts each kind of scope at every bytecode"]
async fn no_interruption_of_python_leaves_anything_held() {
    let python = python::with(&["msgpack", "django", "gevent"]);
    let cluster = Cluster::start_in(Sandbox::busy(trine()), &[]).await;
    test_package(&python, &cluster.sandbox.endpoints(&[1, 2, 3]), None, &["tests.every_bytecode"]);
}

#[test]
#[ignore = "slow: needs Postgres, and the frameworks that .ci/python installs"]
fn the_pytest_fixture_passes_its_tests_and_those_of_the_example() {
    let python = python::with(&["msgpack", "fastapi", "httpx2", "psycopg", "pytest_asyncio", "pytest_django", "xdist"]);
    let (package, sandbox) = (python::package(), Sandbox::busy(trine()));
    let ended = process::command_with_default_signals(python)
        .args(["-m", "tests.outbox.postgres"])
        .args(["pytest", "-p", "pytest_trine", "-p", "no:cacheprovider", "-n", "2", "tests/fixture", "examples"])
        .current_dir(&package)
        .env("PYTHONPATH", package.join("src"))
        // The tests start pytest a dozen times, and compiling it takes longer than they do.
        .env_remove("PYTHONDONTWRITEBYTECODE")
        .env("PYTHONPYCACHEPREFIX", sandbox.folder())
        .env("TRINE_BINARY", trine())
        .output()
        .expect("python3 starts");
    let printed = format!("{}{}", String::from_utf8_lossy(&ended.stdout), String::from_utf8_lossy(&ended.stderr));
    assert!(ended.status.success() && !printed.contains("skipped"), "{printed}");
}

/// Runs a module that starts its own Postgres and nodes.
fn with_postgres(arguments: &[&str]) {
    with_own_nodes(&python::with(&["msgpack", "asyncpg", "django", "psycopg", "sqlalchemy"]), arguments);
}

/// Runs a module that starts its own nodes.
fn with_own_nodes(python: &Path, arguments: &[&str]) {
    let (package, sandbox) = (python::package(), Sandbox::busy(trine()));
    let ended = process::command_with_default_signals(python)
        .args(["-B", "-m"])
        .args(arguments)
        .current_dir(&package)
        .env("PYTHONPATH", package.join("src"))
        .env("TRINE", trine())
        .env("TRINE_PORT_OFFSET", (sandbox.address(CLIENT, 1).port() - CLIENT).to_string())
        .output()
        .expect("python3 starts");
    let printed = format!("{}{}", String::from_utf8_lossy(&ended.stdout), String::from_utf8_lossy(&ended.stderr));
    assert!(ended.status.success() && !printed.contains("skipped") && !printed.contains("Ran 0 tests"), "{printed}");
    println!("{printed}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: needs prometheus, and Python with msgpack"]
async fn a_real_prometheus_answers_the_panels_of_python_workers() {
    let python = python::with(&["msgpack"]);
    let cluster = Cluster::start_in(Sandbox::busy(trine()), &[]).await;
    test_package(&python, &cluster.sandbox.endpoints(&[1, 2, 3]), None, &["tests.dashboard"]);
}

/// Leaves out the tests of the relay's command, of poolers, of prefixes and of a failover of Postgres.
#[test]
#[ignore = "needs Postgres, and Python with the frameworks that .ci/python installs"]
fn the_outbox_sends_each_committed_row_once() {
    with_postgres(&[
        "unittest",
        "tests.outbox.on_commit_faults",
        "tests.outbox.on_relay",
        "tests.outbox.on_signals",
        "tests.outbox.on_transactions",
    ]);
}

#[test]
#[ignore = "slow: starts Postgres, nodes and relays many times"]
fn the_python_package_sends_with_sql_transactions() {
    with_postgres(&["unittest", "discover", "-t", ".", "-s", "tests/outbox", "-p", "on_*.py"]);
}

#[test]
#[ignore = "slow: 2,000 transactions, and each fault once"]
fn the_outbox_makes_one_job_of_each_row_while_everything_is_killed() {
    with_postgres(&["tests.outbox.trial", "--transactions", "2000", "--rounds", "1"]);
}

#[test]
#[ignore = "long: 100,000 transactions, and each fault three times"]
fn a_hundred_thousand_transactions_and_their_jobs_match_one_to_one() {
    with_postgres(&["tests.outbox.trial", "--transactions", "100000", "--rounds", "3"]);
}

#[test]
#[ignore = "slow: 60 orders under faults"]
fn orders_resume_at_their_steps_while_workers_and_leaders_fail() {
    with_own_nodes(&python::with(&["msgpack"]), &["tests.trial_steps", "--orders", "60", "--wave", "30"]);
}

#[test]
#[ignore = "long: the freeze outlasts a session, and only that stage installs the web servers"]
fn django_works_in_each_web_server_after_a_recycle_a_freeze_and_an_outage() {
    let python = python::with(&["msgpack", "django", "gevent", "gunicorn", "uvicorn"]);
    with_own_nodes(&python, &["unittest", "tests.servers.trial"]);
}

#[test]
#[ignore = "long: 2,000 orders, and each fault twenty times"]
fn two_thousand_orders_end_and_no_stored_step_runs_again() {
    with_own_nodes(&python::with(&["msgpack"]), &["tests.trial_steps", "--orders", "2000"]);
}

#[test]
#[ignore = "long: 1,000 orders through killed workers, a killed leader and a failover of Postgres"]
fn each_order_of_the_recipe_is_shipped_or_refunded() {
    with_postgres(&["tests.trial_compensation", "--orders", "1000"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: cuts and shutdowns of a worker in each of Celery's five pools"]
async fn a_celery_task_starts_only_while_its_worker_owns_it() {
    let python = python::with(&["msgpack", "celery", "eventlet", "gevent"]);
    let cluster = Cluster::start_in(Sandbox::busy(trine()), &[]).await;
    test_package(&python, &cluster.sandbox.endpoints(&[1, 2, 3]), None, &["tests.frameworks.celery_pools"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: each end of a task in each of Celery's five pools"]
async fn the_history_learns_how_a_celery_task_has_ended() {
    let python = python::with(&["msgpack", "celery", "eventlet", "gevent"]);
    let cluster = Cluster::start_in(Sandbox::busy(trine()), &[]).await;
    test_package(&python, &cluster.sandbox.endpoints(&[1, 2, 3]), None, &["tests.frameworks.celery_outcomes"]);
}

#[test]
#[ignore = "long: five faults of 25 s against Celery with beat, on Trine and on redis-server"]
fn celery_stops_loses_and_doubles_no_more_than_on_redis() {
    with_own_nodes(&python::with(&["msgpack", "celery", "redis"]), &["tests.trial_celery"]);
}

#[test]
#[ignore = "long: five faults of 25 s against taskiq, on Trine and on redis-server"]
fn taskiq_stops_loses_and_doubles_no_more_than_on_redis() {
    with_own_nodes(&python::with(&["msgpack", "celery", "taskiq", "taskiq_redis"]), &["tests.trial_taskiq"]);
}

#[test]
#[ignore = "needs Python with msgpack"]
fn a_python_worker_puts_the_schedule_of_a_removed_identity_again() {
    let (python, sandbox) = (python::with(&["msgpack"]), Sandbox::busy(trine()));
    let path = sandbox.folder().join("access.toml");
    let allow = |identities: &[&str]| {
        let row = |name: &&str| {
            let digest = hex::encode(Sha256::digest(name));
            format!(
                "[identity.{name}]\ntokens = [\"sha256:{digest}\"]\nmay = [\"queue:* *\", \"lock:* *\", \"cache:* *\"]\n"
            )
        };
        let next = path.with_extension("next");
        std::fs::write(&next, Vec::from_iter(identities.iter().map(row)).concat()).expect("the next access file");
        std::fs::rename(next, &path).expect("the access file");
    };
    allow(&["old", "new"]);
    let up = sandbox.up(&["--nodes", "1", "--access", path.to_str().expect("UTF-8")]);
    wait::until_blocking("the node", READY_WITHIN, || up.printed().contains("Ctrl-C").then_some(()));
    test_package(&python, &sandbox.endpoints(&[1]), None, &["tests.revoked.Before"]);
    allow(&["new"]);
    test_package(&python, &sandbox.endpoints(&[1]), None, &["tests.revoked.After"]);
}

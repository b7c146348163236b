//! Backups that nobody attends to: scheduled, pruned, encrypted, piped and rehearsed.

use std::time::Duration;

use rustix::process::Signal;
use serde_json::json;
use trine_testkit::cluster::Cluster;
use trine_testkit::disk::SmallDisk;
use trine_testkit::ports::LOCK_HTTP;
use trine_testkit::process::{Process, command_with_default_signals};
use trine_testkit::sandbox::Sandbox;
use trine_testkit::{http, wait};

use crate::TRINE;
use crate::cluster::disasters::backup::object;

const SOON: Duration = Duration::from_secs(120);

/// Starts a script that has `trine`, the nodes of the sandbox, and `tmp` as its temporary directory.
fn start(sandbox: &Sandbox, name: &str, script: &str) -> Process {
    let temporary = sandbox.folder().join("tmp");
    std::fs::create_dir_all(&temporary).unwrap();
    let _ = std::fs::remove_file(sandbox.folder().join(format!("{name}.log")));
    let path = format!("{}:{}", sandbox.trine().parent().unwrap().display(), std::env::var("PATH").unwrap());
    let mut command = command_with_default_signals("bash");
    command.args(["-eo", "pipefail", "-c", script]).env("PATH", path).env("TMPDIR", temporary);
    Process::spawn(command.env("TRINE_ENDPOINTS", sandbox.endpoints(&[1, 2, 3])), sandbox.folder(), name)
}

/// Runs a script, which must end with this code and print this text.
#[track_caller]
pub(crate) fn run(sandbox: &Sandbox, script: &str, code: i32, says: &str) -> String {
    let mut process = start(sandbox, "script", script);
    let (status, printed) = (process.exit_within(SOON), process.printed());
    assert!(status.code() == Some(code) && printed.contains(says), "{script}: {status}: {printed}");
    printed
}

fn until_it_says(process: &Process, text: &str, times: usize) {
    wait::until_blocking(text, SOON, || (process.printed().matches(text).count() >= times).then_some(()));
}

fn files(sandbox: &Sandbox, folder: &str) -> Vec<String> {
    let entries = std::fs::read_dir(sandbox.folder().join(folder)).unwrap();
    let mut names = Vec::from_iter(entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()));
    names.retain(|name| ![".trine.lock", ".trine.series-", ".trine.disks-"].iter().any(|ours| name.starts_with(ours)));
    names.sort();
    names
}

/// The value of a gauge of node1.
fn gauge(sandbox: &Sandbox, name: &str) -> f64 {
    http::metric(http::get(sandbox.address(LOCK_HTTP, 1), "/metrics").unwrap().text(), name, "")
}

/// A cluster with more data than one piece of a compressed file holds.
async fn filled() -> Cluster {
    let cluster = Cluster::start(TRINE).await;
    let client = cluster.sandbox.patient_client(&[1, 2, 3]).await;
    for _ in 0..3 {
        client.enqueue("orders", "x".repeat(400_000)).await.unwrap();
    }
    client.dequeue("orders", 3_600_000, 1).await.unwrap();
    client.acquire("door", "holder", 3_600_000).await.unwrap();
    client.put("key", "value").await.unwrap();
    cluster
}

#[tokio::test]
#[ignore = "needs age"]
async fn age_and_gzip_open_our_backups_and_we_open_theirs() {
    let Cluster { sandbox, .. } = &filled().await;
    let make = r#"for key in a b c; do age-keygen -o $key; done
        printf '\xef\xbb\xbf# the safe\r\n\r\n %s \r\n' $(age-keygen -y b) >public
        trine backup - --json --recipient $(age-keygen -y a) --recipients-file public >ours"#;
    let made = object(&run(sandbox, make, 0, "complete"));
    assert!(made["stored_bytes"].as_u64().unwrap() * 10 < made["bytes"].as_u64().unwrap(), "{made}");
    for script in [
        "age -d -i a ours | gzip -d >plain; trine backup --verify plain",
        "trine restore --check ours --identity c --identity b",
        "cat a | trine restore --check ours --identity -",
        "gzip <plain | trine backup --verify -",
        "age -e -i c <plain | trine backup --verify - --identity c",
        "gzip <plain | age -e -a -i c | trine restore --rehearse - --identity c",
    ] {
        run(sandbox, script, 0, made["sha256"].as_str().unwrap());
    }
    run(sandbox, "cat ours | trine restore - --identity a --data-dir copy", 0, "restored");
    run(sandbox, "trine backup --verify ours", 1, "with --identity");
    run(sandbox, "trine backup --verify ours --identity c", 1, "other keys");
    run(sandbox, "head -c -1 ours >short; trine backup --verify short --identity a", 1, "damaged");
    assert!(!run(sandbox, "trine backup new --recipients-file a", 2, "a public key").contains("SECRET"));
    run(sandbox, "trine backup new --recipients-file /dev/null", 2, "has no key");
    assert!(!run(sandbox, "trine backup new --recipients-file $(tail -1 a)", 2, "name of a file").contains("SECRET"));
    run(sandbox, "trine backup --every 1h all --recipients-file <(cat public)", 2, "a regular file");
    run(sandbox, "trine backup --verify - --identity - <ours", 2, "only one of");
    run(sandbox, "trine backup plain.age", 0, "not encrypted");
    run(sandbox, "mkfifo pipe; trine backup --force pipe", 1, "`-` for standard output");
    run(sandbox, "ln -s /proc/self/fd/1 out; trine backup --force out", 1, "`-` for standard output");
    run(sandbox, "trine backup - | true", 1, "left before the end");
    assert_eq!(files(sandbox, "tmp"), [""; 0]);
}

#[tokio::test]
async fn a_directory_keeps_the_newest_backups_and_the_rhythm_whatever_the_clock_said() {
    let Cluster { sandbox, .. } = &filled().await;
    let id = object(&run(sandbox, "trine backup --keep 2 all --json", 0, ""))["cluster_id"].clone();
    let foreign = "trine-000002-20200101T000000Z-00000000000000ff.bak.gz";
    let future = format!("trine-000003-29990101T000000Z-{}.bak.gz", id.as_str().unwrap());
    run(sandbox, &format!("cd all; echo x | tee notes {foreign} {future} .trine.partial"), 0, "");
    for says in ["trine-000004-", "the next backup is due in"] {
        let mut scheduler = start(sandbox, "scheduler", "exec trine backup --every 6h --keep 2 all");
        until_it_says(&scheduler, says, 1);
        scheduler.signal(Signal::TERM);
        assert!(scheduler.exit_within(SOON).success());
    }
    run(sandbox, "trine backup --keep 2 all & trine backup --keep 2 all; wait $!", 0, "");
    let left = files(sandbox, "all");
    let left = Vec::from_iter(left.iter().map(|name| name.get(..12).unwrap_or(name)));
    assert_eq!(left, ["notes", "trine-000002", "trine-000005", "trine-000006"]);
    run(sandbox, "trine backup --verify all", 0, "all/trine-000006-");
    run(sandbox, "umask 022; trine backup --keep 1 own; stat -c %A own/*", 0, "-rw-r-----");
}

#[tokio::test]
async fn an_incomplete_backup_replaces_no_good_one_and_quiets_no_alert() {
    let mut cluster = Cluster::start(TRINE).await;
    run(&cluster.sandbox, "trine backup --keep 1 all", 0, "");
    let path = cluster.sandbox.data(1).join("backed-up");
    let note = wait::until_blocking("the note of the backup", SOON, || std::fs::read(&path).ok());
    cluster.node(2).kill();
    cluster.node(3).kill();
    run(&cluster.sandbox, "trine backup --keep 1 all --deadline 2s", 7, ".incomplete.bak.gz");
    run(&cluster.sandbox, "trine backup --verify all", 0, "all/trine-000001-");
    assert_eq!(std::fs::read(&path).unwrap(), note);
}

#[test]
fn a_scheduler_waits_for_its_cluster_and_takes_a_new_certificate() {
    let sandbox = &Sandbox::new(TRINE);
    let certify = "rm -f *.pem; trine cert authority; trine cert client saver; trine cert node node1";
    run(sandbox, certify, 0, "");
    let scheduler = start(sandbox, "scheduler", "exec trine backup --every 1s all --tls-dir saver.pem --deadline 2s");
    until_it_says(&scheduler, "is tried again", 1);
    run(sandbox, certify, 0, "");
    let serve = "exec trine serve --node node1 --data-dir data --cluster-id 1 --tls-dir node1.pem --tls-client demand \
                 --open-port http";
    let _node = start(sandbox, "node", &format!("{serve} --member {}", sandbox.member(1)));
    until_it_says(&scheduler, "sha256", 2);
    assert!(files(sandbox, "all").iter().filter(|name| name.ends_with(".bak.gz")).count() >= 2);
    let knows_period = || (gauge(sandbox, "trine_backup_age_limit_seconds") == 602.0).then_some(());
    wait::until_blocking("a limit of two periods and 10 minutes", SOON, knows_period);
    drop(scheduler);
    run(sandbox, "export TRINE_TLS_DIR=saver.pem; trine backup weekly.bak --period 7d; trine backup by-hand", 0, "");
    run(sandbox, "trine doctor --tls-dir saver.pem --bundle - || true", 0, "\"limit_ms\": 1210200000");
}

#[tokio::test]
async fn a_rehearsal_counts_ignores_the_settings_around_it_and_leaves_nothing() {
    let Cluster { sandbox, .. } = &filled().await;
    let script = "trine backup --keep 1 all
        mkdir tmp/trine-rehearsal-{killed,runs}; touch tmp/trine-rehearsal-killed/rehearsing
        export TRINE_MAIN_MEMORY=unusable TRINE_TLS_DIR=missing TRINE_CLUSTER_ID=7 TRINE_DATA_DIR=live
        flock tmp/trine-rehearsal-runs/rehearsing trine restore --rehearse all --json";
    let counts = json!({ "queues": 1, "ready": 2, "in_flight": 1, "delayed": 0, "dead": 0,
                         "schedules": 0, "locks": 1, "cache_keys": 1 });
    assert_eq!(object(&run(sandbox, script, 0, "rehearsed"))["counts"], counts);
    assert_eq!(files(sandbox, "tmp"), ["trine-rehearsal-runs"]);
    assert!(!sandbox.folder().join("live").exists());
}

#[tokio::test]
#[ignore = "privileged: mounts a file system"]
async fn a_full_disk_costs_no_good_backup() {
    let Cluster { sandbox, .. } = &filled().await;
    let disk = SmallDisk::mount(&sandbox.folder().join("all"), 1024 * 1024);
    let backup = "TMPDIR=missing trine backup --keep 1 all";
    run(sandbox, &format!("chown 4711 all; {backup}; stat -c %u all/.trine.lock all/*"), 0, "4711\n4711");
    disk.fill();
    let before = files(sandbox, "all");
    run(sandbox, backup, 1, "No space left");
    assert_eq!(files(sandbox, "all"), before);
    run(sandbox, "rm all/other", 0, "");
    run(sandbox, backup, 0, "trine-000002-");
}

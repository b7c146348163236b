//! Faults of nodes, machines, queues and backups.

use rustix::process::{Resource, Rlimit, prlimit};
use serde_json::json;
use trine_protocol::cluster::NoteBackup;
use trine_testkit::certificates::CertificateAuthority;
use trine_testkit::http;
use trine_testkit::ports::{QUEUE_HTTP, SQS};
use trine_testkit::wait::{self, PATIENCE, until_blocking};

use super::Ward;

#[test]
fn piled_up_leaders_a_dead_node_a_lost_disk_and_a_lost_majority_are_found() {
    let ward = Ward::new();
    let mut nodes = [1, 2, 3].map(|node| ward.serve(node, ""));
    until_blocking("one leader of all groups", PATIENCE, || {
        (0..3).for_each(|group| drop(ward.run(&format!("cluster transfer {group} node1"))));
        ward.run("doctor").1.contains("warning [leaders]: 3 of 3 groups are led by node1").then_some(())
    });
    nodes[2].kill();
    ward.all_find(&["problem nodes: node3 does not answer"]);
    std::fs::remove_dir_all(ward.sandbox.data(3)).expect("its data");
    nodes[2] = ward.serve(3, "");
    ward.all_find(&["problem nodes: node3 is not ready: node3 waits to be admitted"]);
    nodes[2].kill();
    nodes[1].kill();
    let report = ward.finds(
        "--deadline 2s",
        &[
            "problem groups: groups 0, 1, 2 have no leader",
            "problem nodes: node1 is not ready",
            "problem nodes: node2 does not answer",
            "problem nodes: node3 does not answer",
            "unchecked queues",
        ],
    );
    assert!(report["findings"][0]["advice"].to_string().contains("start node2, node3"), "{report}");
}

#[test]
fn a_slow_disk_and_a_low_limit_of_descriptors_are_found() {
    let mut ward = Ward::new();
    let nodes = [1, 2, 3].map(|node| ward.serve(node, ""));
    ward.finds("", &[]);
    ward.skips_descriptors = false;
    ward.write("slow-node2", "");
    let low = Rlimit { current: Some(1_000), maximum: Some(1_000) };
    prlimit(Some(nodes[2].pid()), Resource::Nofile, low).expect("a node of ours");
    until_blocking("enough slow syncs", PATIENCE, || {
        ward.run("queue push work m");
        ward.run("doctor").1.contains("[syncs]").then_some(())
    });
    ward.all_find(&[
        "warning syncs: the disk of node2 takes",
        "warning descriptors: the limit of open files on node3 is 1000",
    ]);
}

#[test]
fn data_in_memory_is_found() {
    let ward = Ward::new();
    let memory = tempfile::tempdir_in("/dev/shm").expect("a folder in memory");
    std::os::unix::fs::symlink(memory.path(), ward.sandbox.data(1)).expect("a link");
    let _nodes = [1, 2, 3].map(|node| ward.serve(node, "--memory-mb 64"));
    // In a container this file system is small, which is another finding.
    let finding = "warning [file-system]: the data of node1 is on a file system in memory";
    until_blocking(finding, PATIENCE, || ward.run("doctor").1.contains(finding).then_some(()));
}

#[test]
fn short_memory_an_unfinished_upgrade_and_an_open_port_are_found() {
    let ward = Ward::new();
    // Whoever finds the open port can change nothing.
    ward.write("access.toml", "[identity.anyone]\nmay = ['node:metrics', 'queue:look *']");
    let faults = [(1, "--memory-reserve 1073741824"), (2, "--rehearse-next-level"), (3, "--listen-http 0.0.0.0:0")];
    let _nodes = faults.map(|(node, fault)| ward.serve(node, &format!("--access access.toml {fault}")));
    ward.all_find(&["problem room", "warning versions", "warning ports: node3 is exposed"]);
    ward.finds("--skip room,versions", &["warning ports"]);
}

#[test]
fn certificates_that_end_and_a_damaged_one_are_found() {
    let ward = Ward::new();
    let own = |line: String| assert_eq!(ward.sandbox.run(line.split(' ')).code, 0);
    own("cert authority".into());
    for (node, days) in [(1, 40), (2, 20), (3, 3)] {
        own(format!("cert node node{node} --days {days}"));
    }
    own("cert client admin --days 20".into());
    ward.write("sqs.pem", &CertificateAuthority::new("public").issue("sqs.example", [-1, 10]));
    let sqs = format!("--listen-sqs {} --sqs-certificate sqs.pem", ward.sandbox.address(SQS, 1));
    let _nodes = [(1, &*sqs), (2, ""), (3, "")]
        .map(|(node, more)| ward.serve(node, &format!("--tls-dir node{node}.pem {more}")));
    ward.finds(
        "--tls-dir admin.pem",
        &[
            "problem certificates: the certificate of node3 ends",
            "warning certificates: the SQS certificate of node1 ends",
            "warning certificates: the certificate of node2 ends",
            "warning certificates: the certificate of this client ends",
        ],
    );
    ward.write("node2.pem", "damaged");
    ward.finds("--tls-dir admin.pem --skip certificates", &["warning settings: node2 has refused its certificates"]);
}

#[test]
fn dead_and_old_messages_are_found() {
    let ward = Ward::new();
    let _nodes = [1, 2, 3].map(|node| ward.serve(node, ""));
    ward.finds("", &[]);
    ["a", "b", "c", "d", "d"].iter().for_each(|queue| ward.bury(queue, ""));
    ward.done("queue push forgotten m");
    let dead = "warning dead-messages: dead messages lie in 'd' (2), 'a' (1), 'b' (1) and 1 more";
    ward.all_find(&[dead]);
    ward.finds("--message-age 100ms", &[dead, "warning old-messages: old messages wait in 'forgotten'"]);
}

#[test]
fn a_worker_whose_slots_are_all_busy_for_long_is_found() {
    let ward = Ward::new();
    let _nodes = [1, 2, 3].map(|node| ward.serve(node, ""));
    ward.finds("", &[]);
    let announce = |name: &str, concurrency: u32| {
        let running = [7, 8].map(|id| json!({ "queue": "mail", "id": id, "task": "greet", "for_ms": 120_000 }));
        let worker = json!({ "instance": name, "name": name, "version": "python 0.6.0", "queues": ["mail"],
                             "concurrency": concurrency, "running": running });
        drop(http::post(ward.sandbox.address(QUEUE_HTTP, 1), "/v1/job/announce-worker", &worker));
    };
    let stalled =
        "warning workers: worker 'full' has had no free slot for 2m, with 2 jobs: greet 7 in 'mail' (2m), greet 8";
    // An announcement lasts only 20 s, so the workers repeat it.
    until_blocking("the stalled worker, and no other", 3 * PATIENCE, || {
        announce("roomy", 3);
        announce("full", 2);
        let report = serde_json::from_str(&ward.run("doctor --json").1).expect("an object");
        let shown =
            http::post(ward.sandbox.address(QUEUE_HTTP, 1), "/v1/cluster/show", &json!({ "queues": true })).ok()?;
        (ward.are(&report, &[stalled]) && ward.are(&shown.json(), &[stalled])).then_some(())
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_remembers_a_backup_and_an_overdue_one_is_found() {
    let ward = Ward::new();
    let mut nodes = [1, 2, 3].map(|node| ward.serve(node, ""));
    ward.finds("--backup-age 1ms", &["warning backup: no node knows of a backup"]);
    let metric = |node, name| {
        let page = http::get(ward.sandbox.address(QUEUE_HTTP, node), "/metrics").expect("metrics");
        http::metric(page.text(), name, "")
    };
    assert_eq!(metric(2, "trine_backup_age_seconds"), f64::INFINITY);
    let note = async || ward.sandbox.patient_client(&[1]).await.call(NoteBackup { every_ms: 3_600_000 }).await;
    wait::until("a note on every node", PATIENCE, async || {
        note().await.ok().filter(|_| (1..=3).all(|node| ward.sandbox.data(node).join("backed-up").exists()))
    })
    .await;

    nodes.iter_mut().for_each(|node| node.kill());
    for folder in [1, 2].map(|node| ward.sandbox.data(node)) {
        let mut last = trine_storage::LastBackup::read(&folder).expect("a file").expect("a note");
        last.at_ms -= 3 * 3_600_000;
        last.keep(&folder).expect("a disk");
    }
    ward.write("node3/backed-up", "damaged");
    let _nodes = [1, 2, 3].map(|node| ward.serve(node, ""));
    ward.finds("--skip leaders", &["warning backup: the last verified backup is 3h"]);
    assert!((10_800.0..14_400.0).contains(&metric(2, "trine_backup_age_seconds")));
    assert_eq!(metric(2, "trine_backup_age_limit_seconds"), 7_800.0);
    note().await.expect("a note");
    ward.finds("--skip leaders", &[]);
}

//! A restore and a recovery give back the cluster that was: its shape, its ids, its owner, and tokens that only grow.

use std::time::Duration;

use rustix::process::Signal;
use serde_json::{Value, json};
use trine_testkit::ports::SQS;
use trine_testkit::process::Process;
use trine_testkit::sandbox::Sandbox;
use trine_testkit::{http, wait};

use crate::TRINE;
use crate::cluster::disasters::backup::{listing, object};
use crate::cluster::disasters::unattended::run;

const SOON: Duration = Duration::from_secs(60);

/// Starts `trine up` with these flags, and waits for its first node.
async fn up(sandbox: &Sandbox, flags: &str) -> Process {
    let up = sandbox.up(&Vec::from_iter(flags.split(' ')));
    sandbox.ready(&[1]).await;
    up
}

/// Starts node1 as a cluster of its own.
async fn alone(sandbox: &Sandbox, flags: &str) -> Process {
    let node = sandbox.start("node1", format!("serve --node node1 --member {} {flags}", sandbox.member(1)).split(' '));
    sandbox.ready(&[1]).await;
    node
}

fn stop(mut process: Process) {
    process.signal(Signal::TERM);
    process.exit_within(SOON);
}

/// What the doctor says about copies.
fn copies(sandbox: &Sandbox) -> Option<String> {
    let report = object(&run(sandbox, "trine doctor --json || true", 0, "findings"));
    let found = |check: &str| report["findings"].as_array().unwrap().iter().find(|it| it["check"] == check);
    assert_eq!(found("measurements"), None);
    found("copies").map(|finding| finding["text"].as_str().unwrap().to_owned())
}

#[tokio::test]
async fn the_shape_survives_and_the_doctor_misses_only_copies_that_were_meant() {
    let sandbox = &Sandbox::new(TRINE);
    let shape = |script: &str| {
        let made = object(&run(sandbox, &format!("{script} --json"), 0, ""));
        json!([made["nodes"], made["replicas"], made["generation"]])
    };
    let first = up(sandbox, "--nodes 1").await;
    run(sandbox, "trine backup one.bak", 0, "");
    assert_eq!(copies(sandbox), None);
    stop(first);
    assert_eq!(shape("trine restore one.bak --data-dir one"), json!([1, 3, 1]));
    let one = up(sandbox, "--data-dir one").await;
    assert_eq!(copies(sandbox), None);
    stop(one);

    // A restore that runs out of space leaves nothing in the way of the next one.
    run(sandbox, "trap '' XFSZ; ulimit -f 64; trine restore one.bak --data-dir four --nodes 4", 1, "File too large");
    assert!(!sandbox.folder().join("four").exists());
    assert_eq!(shape("trine restore one.bak --data-dir four --nodes 4 --replicas 2"), json!([4, 2, 1]));
    run(sandbox, "trine recover --accept-loss --data-dir four; trine backup four.bak --data-dir four", 0, "");
    assert_eq!(shape("trine restore four.bak --data-dir again"), json!([4, 2, 3]));
    run(sandbox, "trine restore four.bak --data-dir fewer --nodes 1", 0, "1 of its 2 copies");
    run(sandbox, "trine recover --accept-loss --data-dir fewer", 0, "1 of its 2 copies");
    let fewer = up(sandbox, "--data-dir fewer").await;
    assert_eq!(copies(sandbox).as_deref(), Some("3 of 3 groups lack copies: the fewest is 1 of 2"));
    stop(fewer);
    run(sandbox, "trine recover --accept-loss --data-dir fewer --replicas 1", 0, "");
    let _meant = up(sandbox, "--data-dir fewer").await;
    assert_eq!(copies(sandbox), None);
}

/// Performs an action of SQS, and returns the XML.
#[track_caller]
fn sqs(sandbox: &Sandbox, action: &str, queue: &str, more: &str) -> String {
    let path = format!("/?Action={action}&QueueName={queue}&QueueUrl={queue}&{more}");
    let answer = http::get(sandbox.address(SQS, 1), &path).unwrap();
    assert_eq!(answer.status, 200, "{action}: {}", answer.text());
    answer.text().to_owned()
}

fn element(xml: &str, name: &str) -> Option<String> {
    Some(xml.split_once(&format!("<{name}>"))?.1.split_once('<')?.0.to_owned())
}

fn send(sandbox: &Sandbox, queue: &str) -> String {
    sqs(sandbox, "CreateQueue", queue, "");
    element(&sqs(sandbox, "SendMessage", queue, "MessageBody=m"), "MessageId").unwrap()
}

/// The answer to a receive of all messages of the queue, which stay visible.
fn all_messages(sandbox: &Sandbox, queue: &str) -> String {
    wait::until_blocking(queue, SOON, || {
        let answer = sqs(sandbox, "ReceiveMessage", queue, "VisibilityTimeout=0&MaxNumberOfMessages=10");
        element(&answer, "MessageId").map(|_| answer)
    })
}

#[tokio::test]
async fn the_ids_of_sqs_survive_a_restore_and_a_recovery() {
    let sandbox = &Sandbox::new(TRINE);
    let first = up(sandbox, "--nodes 1").await;
    // A batch puts the ids ahead of the log.
    sqs(sandbox, "CreateQueue", "batch", "");
    let entry = |n| format!("SendMessageBatchRequestEntry.{n}.Id={n}&SendMessageBatchRequestEntry.{n}.MessageBody=m");
    let batch = sqs(sandbox, "SendMessageBatch", "batch", &[1, 2, 3].map(entry).join("&"));
    let mut sent = vec![("batch", element(&batch, "MessageId").unwrap()), ("plain", send(sandbox, "plain"))];
    sqs(sandbox, "CreateQueue", "dead", "");
    sent.push(("dead", send(sandbox, "dies")));
    let policy = "%7B%22maxReceiveCount%22:1,%22deadLetterTargetArn%22:%22arn:aws:sqs:r:0:dead%22%7D";
    sqs(sandbox, "SetQueueAttributes", "dies", &format!("Attribute.1.Name=RedrivePolicy&Attribute.1.Value={policy}"));
    wait::until_blocking("the dead letter", SOON, || {
        sqs(sandbox, "ReceiveMessage", "dies", "VisibilityTimeout=0");
        element(&sqs(sandbox, "ReceiveMessage", "dead", "VisibilityTimeout=0"), "MessageId")
    });
    send(sandbox, "held");
    let handle = element(&sqs(sandbox, "ReceiveMessage", "held", "VisibilityTimeout=3600"), "ReceiptHandle").unwrap();
    run(sandbox, "trine backup first.bak", 0, "");
    stop(first);

    for (command, queue) in [("restore first.bak", "second"), ("recover --accept-loss", "third")] {
        run(sandbox, &format!("trine {command} --data-dir next"), 0, "");
        let next = up(sandbox, "--nodes 1 --data-dir next").await;
        sent.push((queue, send(sandbox, queue)));
        for (queue, id) in &sent {
            let answer = all_messages(sandbox, queue);
            assert!(answer.contains(&format!("<MessageId>{id}<")), "{id} of {queue} after {command}: {answer}");
        }
        sqs(sandbox, "ChangeMessageVisibility", "held", &format!("VisibilityTimeout=3600&ReceiptHandle={handle}"));
        stop(next);
    }
}

/// A new token of each group.
async fn tokens(sandbox: &Sandbox) -> Vec<u64> {
    let client = sandbox.patient_client(&[1]).await;
    let mut tokens = Vec::new();
    for queue in super::backup::queues(&client, "tokens") {
        client.enqueue(&queue, "m").await.unwrap();
        tokens.push(client.dequeue(&queue, 3_600_000, 1).await.unwrap().deliveries[0].token);
    }
    tokens
}

#[tokio::test]
async fn tokens_grow_through_any_sequence_of_restores() {
    let sandbox = &Sandbox::new(TRINE);
    let first = alone(sandbox, "--data-dir first --cluster-id 1").await;
    run(sandbox, "trine backup old.bak", 0, "");
    let mut last = tokens(sandbox).await;
    stop(first);
    let mut have_grown = |tokens: Vec<u64>| {
        assert!(tokens.iter().min() > last.iter().max() && tokens[0] < 1 << 53, "{tokens:?} after {last:?}");
        last = tokens;
    };
    let restore = format!("trine restore old.bak --node node1 --member {}", sandbox.member(1));
    run(sandbox, &format!("{restore} --data-dir early"), 0, "");
    for (script, data) in [
        (format!("{restore} --data-dir a"), "a"),
        ("trine recover --accept-loss --data-dir a".to_owned(), "a"),
        (format!("{restore} --data-dir b"), "b"),
        // This one was restored first, and starts last.
        ("true".to_owned(), "early"),
    ] {
        run(sandbox, &script, 0, "");
        let node = alone(sandbox, &format!("--data-dir {data}")).await;
        have_grown(tokens(sandbox).await);
        stop(node);
    }
    let members = format!("--member {} --member {}", sandbox.member(1), sandbox.member(2));
    for round in ["c", "d"] {
        let _nodes = [1, 2].map(|node| {
            let flags = format!("--node node{node} --data-dir {round}{node} {members}");
            run(sandbox, &format!("trine restore old.bak {flags}"), 0, "without --restore-id");
            sandbox.start(&format!("node{node}"), format!("serve {flags}").split(' '))
        });
        sandbox.ready(&[1, 2]).await;
        have_grown(tokens(sandbox).await);
    }

    run(sandbox, &format!("{restore} --data-dir e --restore-id f000000000000000"), 4, "--above-token");
    let ahead = (16_u64 << 48) + (1 << 46);
    run(sandbox, &format!("{restore} --data-dir e --above-token {ahead}"), 0, "");
    let node = alone(sandbox, "--data-dir e").await;
    assert!(tokens(sandbox).await.iter().all(|token| *token > ahead));
    stop(node);
    run(sandbox, "trine recover --accept-loss --data-dir e", 4, "behind the tokens of the old cluster");
    run(sandbox, "! ls e/recovering* && trine recover --accept-loss --data-dir e --above-token 0", 0, "recovered");
}

#[tokio::test]
async fn a_recovery_of_one_cluster_is_not_repeated() {
    let sandbox = &Sandbox::new(TRINE);
    stop(alone(sandbox, "--data-dir data --cluster-id 5eed").await);
    let recover = "trine recover --accept-loss --json --data-dir data --only-cluster";
    let is_refused = |only: &str, there: &str| {
        let before = listing(&sandbox.folder().join("data"));
        run(sandbox, &format!("{recover} {only}"), 4, &format!("holds cluster {there}"));
        assert!(listing(&sandbox.folder().join("data")) == before);
    };
    is_refused("7", "0000000000005eed");
    // The recovery fails after it has set the old data aside.
    run(sandbox, &format!("mkdir data/restoring.new; {recover} 5eed"), 1, "restoring.new");
    is_refused("7", "0000000000005eed");
    let made: Value = object(&run(sandbox, &format!("rmdir data/restoring.new; {recover} 5eed"), 0, "recovered"));
    let made = made["cluster_id"].as_str().unwrap();
    is_refused("5eed", made);
    // A chart may get the new id while its Job is still there.
    run(sandbox, &format!("{recover} {made}"), 4, "has not run since");
    is_refused("5eed", made);
    run(sandbox, "trine backup --data-dir data new.bak", 0, "feature level");
    run(sandbox, "trine recover --accept-loss --data-dir data", 0, "generation 2");
}

#[tokio::test]
async fn a_directory_is_not_restored_across_a_break_in_its_series() {
    let sandbox = &Sandbox::new(TRINE);
    let first = alone(sandbox, "--data-dir first --cluster-id 1").await;
    let client = sandbox.patient_client(&[1]).await;
    for _ in 0..200 {
        client.enqueue("orders", "m").await.unwrap();
    }
    run(sandbox, "trine backup --period 6h all; trine backup --period 6h all; cp -a all other; cp -a all heir", 0, "");
    run(sandbox, "cp -a all grown; cp -a all older; rm older/.trine.disks-*; mkdir fetched; cp all/* fetched", 0, "");
    run(sandbox, "trine restore all --data-dir restored", 0, "");
    stop(first);
    for (flags, folder) in [("--data-dir empty --cluster-id 1", "all"), ("--data-dir new --cluster-id 2", "other")] {
        let node = alone(sandbox, flags).await;
        run(sandbox, &format!("trine backup --keep 2 {folder}; trine backup --keep 2 {folder}"), 0, "");
        stop(node);
    }
    // This cluster outgrows the old log before its first backup.
    let node = alone(sandbox, "--data-dir busy --cluster-id 1").await;
    let client = sandbox.patient_client(&[1]).await;
    for _ in 0..300 {
        client.enqueue("others", "m").await.unwrap();
    }
    run(
        sandbox,
        "for folder in grown grown older older fetched fetched; do trine backup --keep 2 $folder; done",
        0,
        "",
    );
    stop(node);
    run(sandbox, "mkdir copy grown-copy; cp all/* copy; cp grown/* grown-copy", 0, "");
    for folder in ["all", "other", "copy", "grown", "grown-copy", "older", "fetched"] {
        run(sandbox, &format!("trine backup --verify {folder}"), 0, "has a break");
        for how in ["--check", "--rehearse", "--data-dir never"] {
            let says = run(sandbox, &format!("trine restore {folder} {how}"), 4, &format!("{folder}/trine-000002-"));
            assert!(says.contains(&format!("{folder}/trine-000004-")), "{says}");
        }
    }
    run(sandbox, "! ls never && trine restore all/trine-000002-* --data-dir named", 0, "restored");
    run(sandbox, "rm all/trine-00000[12]-*; trine restore all --data-dir meant", 0, "restored");
    let _restored = up(sandbox, "--data-dir restored").await;
    run(sandbox, "trine backup --keep 2 heir; trine restore heir --data-dir next", 0, "generation 2");
}

#[tokio::test]
async fn no_backup_is_the_newest_if_numbers_and_times_disagree() {
    let sandbox = &Sandbox::new(TRINE);
    let _node = alone(sandbox, "--data-dir data --cluster-id 1").await;
    run(sandbox, "trine backup one.bak", 0, "");
    let name = |(number, day, gap): &(u8, u8, &str)| {
        format!("trine-00000{number}-2020010{day}T000000Z-{:016x}{gap}.bak.gz", 1)
    };
    // Each file has its number and its day. The last two have the highest number and the latest time.
    for (folder, files) in [
        ("rebuilt", [(1, 1, ""), (2, 2, ""), (1, 3, "")]),
        ("pruned", [(7, 1, ""), (8, 2, ""), (1, 3, "")]),
        ("incomplete", [(7, 1, ""), (8, 2, ".incomplete"), (1, 3, "")]),
        ("overtaken", [(1, 1, ""), (1, 2, ""), (2, 3, "")]),
    ] {
        let copies = files.map(|file| format!("cp one.bak {folder}/{}", name(&file))).join("; ");
        run(sandbox, &format!("mkdir {folder}; {copies}"), 0, "");
        for (command, code) in [
            ("restore --check", 4),
            ("restore --rehearse", 4),
            ("restore --data-dir never", 4),
            ("init --host db1.example --restore", 4),
            ("backup --verify", 0),
        ] {
            let says = run(sandbox, &format!("trine {command} {folder}"), code, "numbers and the times");
            assert!(files[1..].iter().all(|file| says.contains(&name(file))), "{says}");
            assert!(!says.contains("newest") && !says.contains("began again"), "{says}");
        }
        run(sandbox, &format!("trine restore --check {folder}/{}", name(&files[2])), 0, "records");
        run(sandbox, &format!("trine backup --keep 9 {folder}"), 0, "numbers and the times");
    }
}

#[tokio::test]
async fn a_backup_is_private_and_no_more_readable_than_the_file_that_it_replaces() {
    let sandbox = &Sandbox::new(TRINE);
    let _node = alone(sandbox, "--data-dir data --cluster-id 1").await;
    let backup = |before: &str, mode: &str| {
        let script = format!("umask 022; {before}; trine backup --force --period 1d one; stat -c 'mode %a' one");
        run(sandbox, &script, 0, &format!("mode {mode}"));
    };
    backup("true", "640");
    backup("chmod 400 one", "400");
    // Whoever has opened what a killed backup left must not get the next one.
    backup("chmod 600 one; touch one.partial; ln one.partial opened", "600");
    backup("mkdir -m 700 private; touch private/one; ln -sf private/one one", "600");
    run(sandbox, "test ! -s opened; trine backup --period 1d two.bak; test -f two.bak", 0, "");
}

#[tokio::test]
#[ignore = "privileged: gives files to another user"]
async fn what_root_writes_belongs_to_the_owner() {
    let sandbox = &Sandbox::new(TRINE);
    let node = alone(sandbox, "--data-dir data --cluster-id 1").await;
    let script =
        "trine backup one.bak; chown 4711:4712 one.bak; trine backup --force one.bak; stat -c %u:%g:%a one.bak";
    run(sandbox, &format!("umask 022; {script}"), 0, "4711:4712:640");
    run(sandbox, "mkdir daily; chown 4711:4712 daily; trine backup --keep 2 daily/new", 0, "");
    run(sandbox, "echo \"others: $(find daily ! -uid 4711).\"", 0, "others: .");
    stop(node);
    let restore = format!("trine restore one.bak --node node1 --member {}", sandbox.member(1));
    run(sandbox, "mkdir node up above; chown 4711:4712 node up above data", 0, "");
    run(sandbox, "mkdir secret; touch secret/{key,linked}", 0, "");
    for (script, folder) in [
        (format!("{restore} --data-dir node"), "node"),
        (format!("{restore} --data-dir above/new/data"), "above"),
        ("trine restore one.bak --data-dir up".to_owned(), "up"),
    ] {
        let others = format!("find {folder} ! \\( -uid 4711 -gid 4712 \\)");
        run(sandbox, &format!("{script}; echo \"others: $({others}).\""), 0, "others: .");
    }
    // A refused command gives away only what Trine has written, and nothing behind a link.
    run(sandbox, "touch node/notes; ln secret/linked node/old-copy-9; ln -s ../secret node/old-copy-8", 0, "");
    run(sandbox, "trine recover --accept-loss --data-dir node", 1, "run this command as that user");
    // The node in `data` runs as root, whoever owns the directory.
    run(sandbox, "trine backup two.bak --data-dir data && trine recover --accept-loss --data-dir data", 0, "recovered");
    run(sandbox, "echo \"given: $(find secret node/notes data/* ! -uid 0).\"", 0, "given: .");
    run(sandbox, &format!("mkdir -m 770 group; chgrp 4712 group; {restore} --data-dir group"), 0, "chown -R USER");
}

//! Data stored by the last release is readable by this one, before and after the feature level rises. Until it
//! rises, that release reads the data again.

use std::path::Path;

use serde_json::Value;
use trine_testkit::{process, wait};

use super::{HIGHEST_LEVEL, Nodes, release, replicas};

/// One of everything that outlives a restart. `RECEIPT` stands for what the last `queue pull` printed.
const STORES: [&str; 24] = [
    "queue declare managed --max-deliveries 1 --back-off 100:1000:10 --messages-max 1000 --dedup-window-ms 604800000 --fair --weight eu=3",
    "queue push managed first --priority 2 --key a --tenant eu --dedup-id one",
    "queue push managed second --priority 1 --key b --tenant us --dedup-id two",
    "queue push managed third --key a --tenant eu",
    "queue push managed later --delay-ms 315360000000",
    "queue push plain héllo",
    "queue push plain taken",
    "queue pull managed --json",
    "queue nack managed RECEIPT --reason broken",
    "queue pull managed --json --visibility-ms 3600000 --consumer me",
    "queue declare parted --partitions 3",
    "queue push stopped waits",
    "queue pause stopped",
    "lock acquire held --client a --lease-ms 86400000",
    "lock acquire pool --client a --permits 2/5 --lease-ms 86400000",
    "lock acquire readers --client r1 --shared --lease-ms 86400000",
    "lock acquire readers --client r2 --shared --lease-ms 86400000",
    "lock fence table 1",
    "cache put key value --through --content-type text/plain",
    "cache put mortal value --ttl-ms 315360000000",
    "cache put written-back value",
    "cache add count 41",
    "cache put deleted value",
    "cache delete deleted",
];

/// Questions about all of that.
const QUESTIONS: [&str; 18] = [
    "queue ls",
    "queue show managed",
    "queue show parted",
    "queue peek managed",
    "queue peek managed --state delayed",
    "queue peek managed --state in-flight",
    "queue peek managed --state dead",
    "queue peek plain",
    "queue peek stopped",
    "lock show held",
    "lock show pool",
    "lock show readers",
    "cache get key",
    "cache get mortal",
    "cache get written-back",
    "cache get count",
    "cache get deleted",
    "cache ls",
];

/// The same for jobs, schedules and limits.
const JOB_STORES: [&str; 15] = [
    "queue push jobs running --unique running --keep 30d --header lang=en",
    "queue push jobs waiting --unique waiting --delay 30d",
    "queue pull jobs --json --visibility-ms 3600000",
    "queue progress jobs RECEIPT half",
    "queue join joined sum one two --unique sum",
    "queue declare buried",
    "queue declare limited --rate 5/1h --in-flight-max 2 --limit-by key",
    "queue set limited --dead-to buried --attribute owner=billing",
    "queue hold limited --for 1d --key slow",
    "schedule put yearly @yearly --tz Europe/Lisbon --queue timed --message report",
    "schedule pause yearly",
    "schedule put rare --every 3650d --queue timed",
    "lock fence expiring 5 --ttl 30d",
    "cache put spare value --evictable",
    "cache add window 3 --ttl 30d",
];

/// Questions about [`JOB_STORES`].
const JOB_QUESTIONS: [&str; 10] = [
    "queue state jobs --unique running",
    "queue state jobs --unique waiting",
    "queue state joined --unique sum",
    "queue peek joined",
    "queue show limited",
    "schedule ls",
    "schedule show yearly",
    "lock fences",
    "cache get spare",
    "cache get window",
];

/// Members that belong to one node.
const OF_A_NODE: [&str; 3] = ["state", "source", "node"];

/// A question, the exit code, and the objects that were printed.
type Answer = (&'static str, i32, Vec<Value>);

/// Runs a command of this binary; its exit code and what it printed.
fn run(trine: &Path, endpoints: &str, line: &str, more: &[&str]) -> (i32, String) {
    let mut command = process::command(trine);
    command.args(line.split(' ')).args(more).args(["--endpoints", endpoints, "--deadline-ms", "20000"]);
    let output = command.output().expect("it starts");
    (output.status.code().expect("it ends by itself"), String::from_utf8(output.stdout).expect("text"))
}

/// A value without durations, which change by themselves and which a `summary` quotes, and without what belongs
/// to one node.
fn lasting(value: &mut Value) {
    match value {
        Value::Object(members) => {
            members
                .retain(|name, _| !name.ends_with("_ms") && name != "summary" && !OF_A_NODE.contains(&name.as_str()));
            members.values_mut().for_each(lasting);
        }
        Value::Array(items) => items.iter_mut().for_each(lasting),
        // The field `history` has each attempt as one text, which ends with its time.
        Value::String(text) => text.truncate(text.find("ended_ms: ").unwrap_or(text.len())),
        _ => {}
    }
}

/// The answers to all questions, asked with this binary.
fn answers(trine: &Path, endpoints: &str, questions: &[&'static str]) -> Vec<Answer> {
    let answer = |question: &'static str| {
        let (code, printed) = run(trine, endpoints, question, &["--json"]);
        let mut objects: Vec<Value> =
            printed.lines().map(|line| serde_json::from_str(line).expect("an object a line")).collect();
        objects.iter_mut().for_each(lasting);
        (question, code, objects)
    };
    questions.iter().copied().map(answer).collect()
}

/// Fails with the first question that has another answer.
fn assert_same(stored: &[Answer], now: &[Answer], when: &str) {
    for (stored, now) in stored.iter().zip(now) {
        assert_eq!(stored, now, "{when}");
    }
}

#[test]
#[ignore = "upgrades: needs the last release"]
fn what_the_last_release_stored_is_there_with_this_one_and_after_a_rollback() {
    let (old, new) = (release::file("trine"), crate::trine());
    let mut nodes = Nodes::of_last_release();
    let endpoints = nodes.sandbox.endpoints(&[1, 2, 3]);
    let (stores, questions) = ([&JOB_STORES[..], &STORES].concat(), [&JOB_QUESTIONS[..], &QUESTIONS].concat());
    let mut receipt = String::new();
    for line in stores {
        let (code, printed) = run(&old, &endpoints, &line.replace("RECEIPT", &receipt), &[]);
        assert_eq!(code, 0, "{line}: {printed}");
        if line.starts_with("queue pull") {
            let delivery: Value = serde_json::from_str(printed.trim()).expect("a delivery");
            delivery["receipt"].as_str().expect("a receipt").clone_into(&mut receipt);
        }
    }
    // A backup has all cache writes written back, which `cache ls` lists.
    let backup = format!("backup {}/stored.bak", nodes.sandbox.folder().display());
    assert_eq!(run(&old, &endpoints, &backup, &[]).0, 0);
    // The leader writes it in a later log entry than the schedule.
    wait::until_blocking("the first fire time", crate::PATIENCE, || {
        run(&old, &endpoints, "schedule ls", &["--json"]).1.contains(r#""next":""#).then_some(())
    });
    // The old binary asks each time: what newer ones add to an answer is not compared.
    let ask = || answers(&old, &endpoints, &questions);
    let stored = ask();
    let failed: Vec<&str> = stored.iter().filter(|(_, code, _)| *code != 0).map(|(question, ..)| *question).collect();
    assert_eq!(failed, ["cache get deleted"], "two equal errors would prove nothing");
    for (trine, when) in [(&new, "with this version"), (&old, "back with the release"), (&new, "with this one again")] {
        nodes.processes.iter_mut().for_each(process::Process::kill);
        for node in 1..=3 {
            nodes.processes[node - 1] = Nodes::serve(&nodes.sandbox, trine, node, &[]);
        }
        nodes.wait_until_ready();
        assert_same(&stored, &ask(), when);
    }
    assert_eq!(nodes.upgrade()["level"], HIGHEST_LEVEL);
    assert_same(&stored, &ask(), "at the new feature level");
    // The message that was in flight is still its consumer's.
    assert_eq!(run(&new, &endpoints, &format!("queue ack managed {receipt}"), &[]).0, 0);
    replicas::assert_they_agree(&nodes.sandbox);
}

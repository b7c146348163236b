//! The command line in a pipeline: what comes in, what goes out, and a reader that leaves.

use std::process::Stdio;
use std::time::Duration;

use trine_protocol::Request;
use trine_testkit::process;

use super::{DONE, FAILED, Node, USAGE};

impl Node {
    /// Runs a line of a shell, in which `trine` talks to this node. Returns its exit code and output.
    async fn shell(&self, line: &str) -> (i32, String) {
        let trine = env!("CARGO_BIN_EXE_trine");
        let output = tokio::process::Command::from(process::command("bash"))
            .args(["-c", &format!("trine() {{ '{trine}' \"$@\"; }}\nset -o pipefail\n{line}")])
            .env("TRINE_ENDPOINTS", self.address.to_string())
            .env("TRINE_CREDENTIALS", "secret")
            .stdin(Stdio::null())
            .stderr(Stdio::inherit())
            .output()
            .await
            .unwrap();
        (output.status.code().unwrap(), String::from_utf8(output.stdout).unwrap())
    }

    /// How many messages were acknowledged, how many failed, and how many were given back.
    fn finished(&self) -> [usize; 3] {
        let mut counts = [0; 3];
        self.fake.change(|world| {
            for request in &world.asked {
                match request {
                    Request::AckBatch(ack) => counts[0] += ack.receipts.len(),
                    Request::AckAndDequeue(step) => counts[0] += step.ack.receipts.len(),
                    Request::Nack(_) => counts[1] += 1,
                    Request::GiveBack(back) => counts[2] += back.receipts.len(),
                    _ => {}
                }
            }
        });
        counts
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dash_is_standard_input_if_something_is_piped_in() {
    let node = Node::start().await;
    let (code, out) = node
        .shell(
            "printf 'the invoice' | trine queue push orders - >/dev/null
             trine queue pull orders --ack
             printf 'the value' | trine cache put key - >/dev/null
             trine cache get key
             trine queue push orders 'by its text' >/dev/null
             trine queue pull orders >/dev/null
             printf 'by its text' | trine queue ack orders --message - >/dev/null && echo acknowledged
             : | trine queue push orders - >/dev/null
             trine queue pull orders --ack
             trine queue push orders - >/dev/null </dev/null
             trine queue pull orders --ack",
        )
        .await;
    assert_eq!((code, out.as_str()), (DONE, "the invoice\nthe value\nacknowledged\n-\n-\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn what_nobody_reads_is_given_back_and_not_acknowledged() {
    let node = Node::start().await;
    let five = "for n in 1 2 3 4 5; do echo message $n | trine queue push q >/dev/null; done";
    let (_, read) = node.shell(&format!("{five}; trine queue pull q --count 5 --ack | head -n 1")).await;
    assert_eq!((read.as_str(), node.finished()), ("message 1\n", [1, 1, 3]));

    // Larger than a pipe holds, so that the first message is not written whole.
    let node = Node::start().await;
    let five = "for n in 1 2 3 4 5; do head -c 100000 /dev/zero | tr '\\0' $n | trine queue push q >/dev/null; done";
    let (code, read) = node.shell(&format!("{five}; trine queue pull q --count 5 --ack | head -c 10")).await;
    assert_eq!((code, read.as_str(), node.finished()), (DONE, "1111111111", [0, 1, 4]));

    // Receipts that nobody reads are lost, too.
    let node = Node::start().await;
    node.shell(&format!("{five}; trine queue pull q --count 5 | true")).await;
    assert_eq!(node.finished(), [0, 1, 4]);

    // A full disk takes nothing.
    let node = Node::start().await;
    let (code, _) = node.shell(&format!("{five}; trine queue pull q --count 5 --ack >/dev/full")).await;
    assert_eq!((code, node.finished()), (FAILED, [0, 1, 4]));

    // A file or a slow reader gets everything.
    let node = Node::start().await;
    let (code, read) = node.shell(&format!("{five}; trine queue pull q --count 5 --ack | (sleep 1; wc -l)")).await;
    assert_eq!((code, read.trim(), node.finished()), (DONE, "5", [5, 0, 0]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_socket_whose_reader_leaves_loses_no_message() {
    use std::io::Read;

    let node = Node::start().await;
    node.shell("for n in 1 2 3 4 5; do trine queue push q $n; done").await;
    let (out, mut reader) = std::os::unix::net::UnixStream::pair().unwrap();
    let mut pull = tokio::process::Command::from(process::command(crate::TRINE))
        .args(["queue", "pull", "q", "--count", "5", "--ack"])
        .env("TRINE_ENDPOINTS", node.address.to_string())
        .env("TRINE_CREDENTIALS", "secret")
        .stdout(std::os::fd::OwnedFd::from(out))
        .spawn()
        .unwrap();
    // The first line, and a part of the second.
    reader.read_exact(&mut [0; 3]).unwrap();
    reader.shutdown(std::net::Shutdown::Both).unwrap();
    assert!(pull.wait().await.unwrap().success());
    assert_eq!(node.finished(), [1, 1, 3]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_observer_ends_when_nobody_reads_what_it_prints() {
    let node = Node::start().await;
    let line = "trine lock acquire job --client one >/dev/null; trine lock elect job --observe | head -n 1";
    let observed = tokio::time::timeout(Duration::from_secs(30), node.shell(line)).await;
    let (code, printed) = observed.expect("an end, although the leader stays");
    assert!(code == DONE && printed.ends_with(" one\n"), "{code}: {printed}");
}

#[tokio::test]
async fn durations_have_units_and_milliseconds_still_work() {
    let node = Node::start().await;
    node.trine("queue push orders hello --delay 1m30s --ttl 1.5h").await;
    let Some(Request::Enqueue(enqueue)) = node.fake.last_asked() else { panic!("no enqueue") };
    let options = enqueue.options.expect("it has options");
    assert_eq!((options.delay_ms, options.ttl_ms), (90_000, 5_400_000));
    node.trine("queue pull orders --visibility 5m --wait 2s --deadline 10s").await;
    let Some(Request::Dequeue(dequeue)) = node.fake.last_asked() else { panic!("no dequeue") };
    assert_eq!((dequeue.visibility_ms, dequeue.wait_ms), (300_000, 2_000));
    node.trine("lock acquire job --lease 1h --wait 0").await;
    let Some(Request::Acquire(acquire)) = node.fake.last_asked() else { panic!("no acquire") };
    assert_eq!(acquire.lease_ms, 3_600_000);
    node.trine("cache put key value --ttl 1d").await;
    let Some(Request::Put(put)) = node.fake.last_asked() else { panic!("no put") };
    assert_eq!(put.ttl_ms, 86_400_000);
    node.trine("queue declare orders --visibility 1m --back-off 1s:5m:20 --age-max 2h").await;
    let policy = node.trine("queue show orders --json").await.json()["policy_settings"].clone();
    assert_eq!((&policy["visibility_ms"], &policy["age_ms_max"]), (&60_000.into(), &7_200_000.into()));
    assert_eq!((&policy["back_off"]["first_ms"], &policy["back_off"]["max_ms"]), (&1_000.into(), &300_000.into()));
    node.trine("lock acquire job --lease 30").await.rejects_arguments("30s");
    node.trine("lock acquire job --lease 2d").await.rejects_arguments("1d");
    node.trine("lock acquire job --lease 3s --lease-ms 3000").await.rejects_arguments("--lease-ms");
}

#[tokio::test]
async fn the_help_of_ack_has_its_arguments_in_the_order_that_works() {
    let node = Node::start().await;
    let help = node.trine("queue ack --help").await;
    assert!(help.text().contains("ack [OPTIONS] <QUEUE> <RECEIPT>"), "{}", help.text());
    assert_eq!(node.trine("queue ack 1-2 orders").await.code, USAGE);
}

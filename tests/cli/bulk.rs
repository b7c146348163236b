//! `trine queue push --lines`, and `trine queue pull --ack` of many messages. Most talk to a real node.

use std::io::{BufRead, BufReader, Read, Write};
use std::ops::RangeInclusive;
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, ExitStatus, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use trine_protocol::limits::VALUE_BYTES_MAX;
use trine_testkit::sandbox::Sandbox;
use trine_testkit::{process, wait};

use super::jobs::Real;
use super::{Ended, FAILED, INCOMPLETE, NOTHING, Node, REFUSED, UNKNOWN, trine};

/// A line for each number.
fn numbers(range: RangeInclusive<u32>) -> String {
    range.map(|number| format!("{number}\n")).collect()
}

/// A command with pipes to this test. It is killed if the test fails.
struct Piped(Child);

impl Drop for Piped {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

impl Piped {
    fn start(sandbox: &Sandbox, line: &str) -> Self {
        let mut command = process::command_with_default_signals(crate::TRINE);
        command.args(line.split(' ')).env("TRINE_ENDPOINTS", sandbox.endpoints(&[1]));
        Self(command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap())
    }

    fn write(&mut self, text: &str) {
        self.0.stdin.as_mut().unwrap().write_all(text.as_bytes()).unwrap();
    }

    /// Waits for its end, and returns the output on standard error too.
    fn end(&mut self) -> (ExitStatus, String) {
        let mut errors = String::new();
        self.0.stderr.take().unwrap().read_to_string(&mut errors).unwrap();
        (self.0.wait().unwrap(), errors)
    }

    /// Reads lines as the shell's `read` does, which takes no byte beyond them.
    fn read_lines(&mut self, count: usize) -> String {
        let lines = BufReader::with_capacity(1, self.0.stdout.as_mut().unwrap()).lines();
        lines.take(count).map(|line| line.unwrap() + "\n").collect()
    }

    /// Does what Ctrl-C does, and returns the output on standard error.
    fn interrupt(&mut self) -> String {
        kill_process(Pid::from_child(&self.0), Signal::INT).unwrap();
        let (status, errors) = self.end();
        assert_eq!(status.signal(), Some(Signal::INT.as_raw()), "{errors}");
        errors
    }
}

impl Real {
    async fn push_lines(&self, arguments: &str, input: &str) -> Ended {
        trine(&self.sandbox.endpoints(&[1]), &format!("queue push --lines {arguments}"), input.as_bytes()).await
    }

    async fn drain(&self, queue: &str) -> String {
        self.ok(&format!("queue pull {queue} --all --ack")).await + "\n"
    }

    async fn until_count_is(&self, queue: &str, state: &str, count: usize) {
        let line = format!("queue count {queue} --state {state}");
        wait::until(&line, wait::PATIENCE, async || (self.ok(&line).await == count.to_string()).then_some(())).await;
    }
}

#[tokio::test]
async fn lines_come_back_in_order_whatever_their_options() {
    let node = Real::start().await;
    node.ok("queue declare wide --partitions 3").await;
    for (queue, options) in [("plain", ""), ("keyed", "--key k --keep 1h --header a=b"), ("wide", "--key k")] {
        let pushed = node.push_lines(&format!("{queue} {options}"), &numbers(1..=700)).await;
        assert_eq!(pushed.text(), "sent 700 messages\n", "{pushed:?}");
        assert_eq!(node.ok(&format!("queue pull {queue} --count 300 --ack")).await + "\n", numbers(1..=300));
        assert_eq!(node.drain(queue).await, numbers(301..=700));
        node.trine(&format!("queue pull {queue} --all --ack")).await.fails(NOTHING, &[queue]);
        assert_eq!(node.ok(&format!("queue count {queue} --state in-flight")).await, "0");
    }

    // No batch has room for two of these.
    let large = format!("{}\n", "x".repeat(VALUE_BYTES_MAX)).repeat(2);
    let file = node.sandbox.folder().join("large");
    std::fs::write(&file, &large).unwrap();
    assert_eq!(node.ok(&format!("queue push large --lines {}", file.display())).await, "sent 2 messages");
    assert!(node.drain("large").await == large);

    let pushed = node.push_lines("json --json", "a\r\n\r\nb").await;
    let pulled = node.ok("queue pull json --all --ack --json").await;
    let fields = |text: &str, name: &str| -> Value {
        text.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()[name].clone()).collect()
    };
    assert_eq!((fields(pushed.text(), "line"), fields(&pulled, "message")), (json!([1, 3]), json!(["a", "b"])));
    assert_eq!(fields(pushed.text(), "id"), fields(&pulled, "id"));
}

#[tokio::test]
async fn a_failed_push_resumes_without_a_loss_or_a_double() {
    let node = Real::start().await;
    let input = format!("1\n2\n{}\n3\n", "x".repeat(VALUE_BYTES_MAX + 1));
    node.push_lines("q", &input).await.fails(INCOMPLETE, &["TooLarge: line 3", "lines 1 to 2", "--from-line 3"]);
    node.push_lines("q --from-line 3", &input).await.fails(REFUSED, &["TooLarge: line 3", "stored: no line"]);
    assert_eq!(node.push_lines("q --from-line 4", &input).await.text(), "sent 1 message\n");
    assert_eq!(node.drain("q").await, numbers(1..=3));

    // The queue has room for the short line, but not for the one before it.
    node.ok("queue declare small --bytes-max 8").await;
    let input = "aaa\nbbb\nccc\nd\n";
    node.push_lines("small --deadline 3s", input).await.fails(INCOMPLETE, &["QueueFull", "--from-line 3"]);
    assert_eq!(node.drain("small").await, "aaa\nbbb\n");
    node.push_lines("small --from-line 3", input).await;
    assert_eq!(node.drain("small").await, "ccc\nd\n");
}

#[tokio::test]
async fn a_deduplication_id_drops_only_the_lines_of_an_earlier_run() {
    let node = Real::start().await;
    node.ok("queue declare wide --partitions 3").await;
    for queue in ["plain", "wide"] {
        let push = async |input| node.push_lines(&format!("{queue} --dedup-id import"), input).await;
        assert_eq!(push("a\na\nb\n").await.text(), "sent 3 messages\n");
        assert_eq!(push("a\na\nb\nc\n").await.text(), "sent 1 message, and dropped 3 duplicates\n");
        assert_eq!(push("d\n").await.text(), "sent 1 message\n");
        let mut letters = Vec::from_iter(node.drain(queue).await.replace('\n', "").chars());
        letters.sort_unstable();
        assert_eq!(String::from_iter(letters), "aabcd");
    }
}

#[tokio::test]
async fn a_line_goes_when_it_comes_and_ctrl_c_says_where_to_resume() {
    let node = Real::start().await;
    let mut push = Piped::start(&node.sandbox, "queue push q --lines");
    for (written, line) in [("a\n", "a"), ("b\nhalf a li", "b")] {
        push.write(written);
        assert_eq!(node.ok("queue pull q --ack --wait 30s").await, line);
    }
    let errors = push.interrupt();
    assert!(errors.contains("stored: lines 1 to 2; resume with --from-line 3"), "{errors}");
    node.trine("queue pull q").await.fails(NOTHING, &["q"]);
}

#[tokio::test]
async fn a_reader_that_leaves_or_is_interrupted_loses_nothing() {
    let node = Real::start().await;
    for (queue, options) in [("plain", ""), ("keyed", "--key k")] {
        node.push_lines(&format!("{queue} {options}"), &numbers(1..=600)).await;
        let mut pull = Piped::start(&node.sandbox, &format!("queue pull {queue} --all --ack"));
        // Like `head`, this reader takes whatever is in the pipe.
        let read = BufReader::new(pull.0.stdout.take().unwrap()).lines().take(300).count();
        assert!(read == 300 && pull.0.wait().unwrap().success());

        let mut pull = Piped::start(&node.sandbox, &format!("queue pull {queue} --all --ack"));
        assert_eq!(pull.read_lines(10), numbers(301..=310));
        pull.interrupt();
        assert_eq!(node.drain(queue).await, numbers(311..=600));
    }
}

#[tokio::test]
async fn a_reader_that_outlasts_the_timeout_keeps_one_message_and_frees_the_others() {
    let node = Real::start().await;
    node.ok("queue declare q --visibility 3s").await;
    node.push_lines("q", &numbers(1..=5)).await;
    let mut pull = Piped::start(&node.sandbox, "queue pull q --all --ack");
    assert_eq!(pull.read_lines(1), "1\n");
    node.until_count_is("q", "ready", 3).await;
    assert_eq!(node.drain("q").await, numbers(3..=5));
    node.trine("queue pull q --wait 3s").await.fails(NOTHING, &["q"]);
    node.push_lines("q", "6\n").await;
    assert_eq!(pull.read_lines(3), "2\n6\n");
    assert!(pull.0.wait().unwrap().success());
    assert_eq!(node.ok("queue count q --state in-flight").await, "0");
}

#[tokio::test]
async fn lines_without_an_answer_are_reported_as_unknown() {
    let sandbox = Sandbox::new(crate::TRINE);
    let serve = format!("serve --node node1 --member {} --data-dir data --cluster-id 1", sandbox.member(1));
    let mut node = sandbox.start("node1", serve.split(' '));
    sandbox.ready(&[1]).await;
    let mut push = Piped::start(&sandbox, "queue push q --lines --json --deadline 3s");
    push.write("a\n");
    assert!(push.read_lines(1).contains("enqueued"));
    node.signal(Signal::STOP);
    push.write("b\nc\n");
    let (status, errors) = push.end();
    let expected = "stored: line 1; unknown: lines 2 to 3, all or none; resume with --from-line 2 if none, or 4 if all";
    assert!(status.code() == Some(UNKNOWN) && errors.contains(expected), "{status}: {errors}");
}

#[tokio::test]
async fn options_that_make_no_sense_together_are_refused() {
    let node = Node::start().await;
    for (line, word) in [
        ("push q --lines --unique k", "--unique"),
        ("push q --from-line 2", "--lines"),
        ("pull q --all", "--ack"),
        ("pull q --count 257", "--ack"),
        ("pull q --all --count 2 --ack", "--count"),
        (&format!("push q --lines --dedup-id {}", "x".repeat(99)), "98 bytes"),
    ] {
        node.trine(&format!("queue {line}")).await.rejects_arguments(word);
    }
    node.trine("queue push q --lines /no/such/file").await.fails(FAILED, &["/no/such/file"]);
}

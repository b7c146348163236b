//! Jobs and signals in a SQL transaction.

use std::future::ready;
use std::io::{self, Write};
use std::process::Stdio;
use std::time::{Duration, SystemTime};

use serde_json::{Value, json};
use tokio::sync::mpsc;
use trine_protocol::ErrorCode::{InvalidArgument, TooLarge};
use trine_protocol::lock::IfToken;
use trine_testkit::{paths, process};
use trine_worker::{BackOff, Error, Job, SendOptions, Task};

use crate::{HOUR, Node, Running, soon};

const MAIL: Task<String> = Task::new("mail");

async fn options_in_row(task: Task<String>, options: SendOptions) -> Value {
    let mut written = Value::Null;
    let execute = async |_, rows: String| serde_json::from_str(&rows).map(|rows| written = rows);
    task.send_tx(&"Ann".into(), &options, execute).await.unwrap();
    written[0]["options"].take()
}

#[tokio::test]
async fn a_row_has_only_what_somebody_chose() {
    assert_eq!(options_in_row(MAIL, SendOptions::new()).await, json!({}));
    let task = MAIL.max_attempts(10).back_off(BackOff::None).keep(HOUR);
    let of_task = json!({"max_deliveries": 10, "back_off": {"fixed_ms": 0}, "keep_ms": 3_600_000});
    assert_eq!(options_in_row(task.clone(), SendOptions::new()).await, of_task);

    let own = SendOptions::new().max_attempts(2).back_off(BackOff::Linear { step_ms: 1, max_ms: 9 });
    let of_job = json!({
        "max_deliveries": 2,
        "back_off": {"linear": {"step_ms": 1, "max_ms": 9}},
        "keep_ms": 3_600_000,
        "at_ms": 3_600_000,
        "unique": {"key": "a", "replace": true},
    });
    assert_eq!(options_in_row(task, own.at(SystemTime::UNIX_EPOCH + HOUR).unique("a").replace()).await, of_job);
}

#[tokio::test]
async fn a_row_that_could_never_be_sent_does_not_reach_the_database() {
    let broken = async |_, _| Err::<(), _>(io::Error::other("no table"));
    let (ann, plain) = ("Ann".to_owned(), SendOptions::new);
    let guarded = plain().if_token(IfToken { lock: "tasks".into(), token: 1 });
    for wrong in [plain().priority(200), plain().key("\0"), plain().header("a", "\0"), guarded] {
        assert_eq!(MAIL.send_tx(&ann, &wrong, broken).await.unwrap_err().code(), Some(InvalidArgument));
        assert_eq!(MAIL.send_many_tx([&ann], &wrong, broken).await.unwrap_err().code(), Some(InvalidArgument));
    }
    assert_eq!(MAIL.send_tx(&"a".repeat(1 << 20), &plain(), broken).await.unwrap_err().code(), Some(TooLarge));
    assert_eq!(MAIL.signal_tx("a", "paid", &"a".repeat(1 << 20), broken).await.unwrap_err().code(), Some(TooLarge));
    assert_eq!(MAIL.signal_tx("", "paid", &(), broken).await.unwrap_err().code(), Some(InvalidArgument));
    assert!(matches!(MAIL.send_tx(&ann, &plain(), broken).await, Err(Error::Outbox(cause)) if cause.is::<io::Error>()));
}

#[tokio::test]
#[ignore = "needs Postgres and Python with psycopg, which .ci/run installs"]
async fn the_relay_sends_the_rows_in_their_order() {
    let node = Node::start().await;
    let mut database = process::command(paths::root().join("target/python/bin/python3"))
        .args(["-B", "-m", "tests.outbox.statements"])
        .current_dir(paths::root().join("protocol/python"))
        .envs([("PYTHONPATH", "src"), ("TRINE_ENDPOINTS", &node.address)])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    let input = database.stdin.take().unwrap();
    let execute = |sql, rows| ready(writeln!(&input, "{}", json!([sql, [rows]])));

    let task = MAIL.max_attempts(3).back_off(BackOff::Exponential { first_ms: 1, max_ms: 9, jitter_percent: 5 });
    let awkward = "O'Neil \"$1\" \\ \0 😀".to_owned();
    let numbers = Vec::from_iter((0..12).map(|number| number.to_string()));
    let in_order = SendOptions::new().key("customer").dedup_id("mail");
    let all = in_order.clone().tenant("shop").priority(3).delay(Duration::from_millis(1)).ttl(HOUR);
    task.send_tx(&awkward, &all.unique("first").again().header("waits-for", "paid"), execute).await.unwrap();
    task.send_many_tx(&numbers, &in_order, execute).await.unwrap();
    task.signal_tx("first", "paid", &450, execute).await.unwrap();

    let (ran, mut runs) = mpsc::unbounded_channel();
    let _running = Running::start(node.worker().handle(&task, move |text, mut job: Job| {
        let ran = ran.clone();
        async move {
            let cents = match job.header("waits-for").map(str::to_owned) {
                Some(signal) => job.wait::<u32>(&signal, None).await?,
                None => None,
            };
            Ok(ran.send((text, cents))?)
        }
    }));
    assert_eq!(soon(runs.recv()).await, Some((awkward, Some(450))));
    for number in numbers {
        assert_eq!(soon(runs.recv()).await, Some((number, None)));
    }
    drop(input);
    assert!(database.wait().unwrap().success());
}

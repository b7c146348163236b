//! The schedules of a task.

use std::time::{Duration, SystemTime};

use tokio::sync::mpsc;
use trine_protocol::ErrorCode;
use trine_protocol::lock::IfToken;
use trine_protocol::queue::PutSchedule;
use trine_worker::{BackOff, CatchUp, ScheduleOptions, SendOptions, Task};

use crate::{HOUR, Node, Running, soon};

const COUNT: Task<u32> = Task::new("count");

#[tokio::test]
async fn a_schedule_sends_its_task_and_follows_it_to_another_queue() {
    let node = Node::start().await;
    let client = &node.client;
    let options = ScheduleOptions::every(Duration::from_secs(1));
    COUNT.in_queue("old").schedule(client, "often", &6, &options).await.unwrap();
    COUNT.schedule(client, "often", &7, &options).await.unwrap();
    let (ran, mut runs) = mpsc::unbounded_channel();
    let handler = move |number, _| std::future::ready(ran.send(number).map_err(Into::into));
    let _running = Running::start(node.worker().handle(&COUNT, handler));
    assert_eq!(soon(runs.recv()).await, Some(7));
    for _ in 0..2 {
        COUNT.unschedule(client, "often").await.unwrap();
        assert_eq!(client.schedules("").await.unwrap(), []);
    }
}

#[tokio::test]
async fn a_schedule_of_another_program_is_neither_moved_nor_replaced() {
    let node = Node::start().await;
    let client = &node.client;
    let options = ScheduleOptions::every(HOUR);
    COUNT.in_queue("theirs").schedule(client, "nightly", &1, &options).await.unwrap();
    let mut definition = client.show_schedule("nightly", None).await.unwrap().definition;
    // The same task, as a program with another name would have put it.
    definition.source = definition.source.replace("rust:", "rust:another-");
    let put = PutSchedule { queue: "theirs".into(), schedule: "nightly".into(), definition };
    client.call(put.clone()).await.unwrap();

    COUNT.in_queue("ours").schedule(client, "nightly", &2, &options).await.unwrap();
    let report = Task::<u32>::new("report").in_queue("theirs");
    let error = report.schedule(client, "nightly", &3, &options).await.unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::InvalidArgument));
    assert_eq!(client.show_schedule("nightly", Some("theirs")).await.unwrap().definition, put.definition);
}

#[tokio::test]
async fn a_schedule_has_only_what_somebody_chose() {
    let node = Node::start().await;
    let client = &node.client;
    let daily = || ScheduleOptions::cron("@daily");
    COUNT.schedule(client, "plain", &1, &daily()).await.unwrap();
    assert_eq!(client.show_schedule("plain", None).await.unwrap().definition.options, None);

    let year_2100_ms = 4_102_444_800_000;
    let start = SystemTime::UNIX_EPOCH + Duration::from_millis(year_2100_ms);
    let options = daily().timezone("Asia/Tokyo").start(start).end(start + 24 * HOUR).skip_if_unfinished();
    let options = options.catch_up(CatchUp::Skip).send_options(SendOptions::new().priority(4));
    let task = COUNT.max_attempts(3).back_off(BackOff::Fixed { ms: 5 }).keep(HOUR);
    task.schedule(client, "chosen", &1, &options).await.unwrap();
    let shown = client.show_schedule("chosen", None).await.unwrap();
    assert_eq!(shown.upcoming_ms, [year_2100_ms + 15 * 3_600_000]);
    let schedule = shown.definition;
    assert_eq!((schedule.keep_ms, schedule.catch_up, schedule.skip_if_unfinished), (3_600_000, CatchUp::Skip, true));
    let message = schedule.options.unwrap();
    assert_eq!((message.priority, message.max_deliveries, message.back_off), (4, 3, Some(BackOff::Fixed { ms: 5 })));

    let plain = SendOptions::new;
    for wrong in [plain().unique("a"), plain().dedup_id("a"), plain().at(start), plain().if_token(IfToken::default())] {
        let error = COUNT.schedule(client, "wrong", &1, &daily().send_options(wrong)).await.unwrap_err();
        assert_eq!(error.code(), Some(ErrorCode::InvalidArgument));
    }
}

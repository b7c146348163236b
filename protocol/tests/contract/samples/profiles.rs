//! Samples of profiles, conditions on a queue, moves, and the options of a receive.

use trine_protocol::queue::*;
use trine_protocol::{Error, ErrorCode, Request, Response};

use super::answers;

const RECEIPT: Receipt = Receipt { id: 41, token: 45 };
const WALL_MS: u64 = 1_800_000_000_000;

fn mail() -> String {
    "mail".to_owned()
}

fn failed() -> String {
    "failed".to_owned()
}

fn team() -> Header {
    Header::new("team", "billing")
}

pub(super) fn requests() -> Vec<(&'static str, Request)> {
    let if_queue = Some(IfQueue::Declared);
    let dequeue = Dequeue { queue: mail(), count_max: 10, ..Dequeue::default() };
    let settings = vec![Setting::DeadTo(failed()), Setting::Attribute(team()), Setting::NoAttribute("owner".into())];
    let batch = EnqueueBatch { if_queue, ..EnqueueBatch::new(mail(), [BatchMessage::new("one")]) };
    let ack = AckBatch { queue: mail(), receipts: vec![RECEIPT], in_time: true, ..AckBatch::default() };
    let empty =
        DeleteQueue { queue: mail(), if_queue: Some(IfQueue::Version(30)), keeps_declaration: true, if_empty: false };
    let timeouts = vec![NewTimeout { receipt: RECEIPT, visibility_ms: 60_000 }];
    vec![
        ("amend, a new profile", Amend { queue: mail(), settings, if_queue: Some(IfQueue::Undeclared) }.into()),
        ("enqueue a batch, if the queue is declared", batch.into()),
        ("ack a batch, in time", ack.into()),
        ("delete queue, but not its declaration", empty.into()),
        ("receive", Receive { dequeue, if_queue, visible: true, runs: true, attempt: "try-7".into() }.into()),
        ("retime", Retime { queue: mail(), timeouts }.into()),
        ("start move", StartMove { queue: failed(), to: mail(), per_second: 100 }.into()),
        (
            "start move by cause",
            StartMoveByCause::new(StartMove { queue: failed(), ..StartMove::default() }, "order *").into(),
        ),
        ("cancel move", CancelMove { queue: failed(), task: 50 }.into()),
        ("list sources", ListSources { group: 2, queue: failed(), after: "jobs".into() }.into()),
    ]
}

fn profile() -> Profile {
    let states =
        [MoveState::Running, MoveState::Cancelling, MoveState::Completed, MoveState::Cancelled, MoveState::Failed];
    let task = |state| MoveTask {
        task: 50,
        to: "jobs".into(),
        per_second: 100,
        started_ms: WALL_MS,
        messages: 9,
        moved: 2,
        cause: None,
        state,
        trouble: "full".into(),
    };
    Profile {
        events: None,
        version: 30,
        created_ms: WALL_MS,
        changed_ms: WALL_MS + 1,
        attributes: vec![team()],
        dead_to: failed(),
        trouble: "draining".into(),
        moves: states.map(task).into(),
    }
}

answers! {
    let deliveries = vec![Delivery { id: 41, token: 45, deliveries: 1, body: "one".into(), attributes: None, terms: None }];
    let dates = vec![MessageDates { id: 41, sent_ms: WALL_MS, first_delivery_ms: WALL_MS + 7 }];
    let refused = vec![RefusedMessages { place: 0, count: 1, error: Error::new(ErrorCode::StaleReceipt, "too late") }];
    let shown = QueueShown { limits: Some(QueueLimits::default()), profile: Some(Box::new(profile())), ..QueueShown::default() };
    let messages = vec![PeekedMessage { id: 41, first_delivery_ms: Some(WALL_MS), ..PeekedMessage::default() }];
    let (to, earlier) = (Some(JobPlace { queue: failed(), id: 7 }), vec![JobPlace { queue: mail(), id: 30 }]);
    let moves = vec![MoveTask { cause: Some("order *".into()), ..profile().moves.remove(0) }];
    let (limits, only_moves) = (Some(QueueLimits::default()), Some(Box::new(Profile { moves, ..Profile::default() })));
    let by_cause = QueueShown { limits, profile: only_moves, ..QueueShown::default() };
    let moved = JobShown { max_deliveries: Some(0), moves: Some(Box::new(JobMoves { to, earlier })), ..JobShown::default() };
    [
        ("answer to receive", Response::Receive(ReceivedMessages { deliveries, dates, died: 2 })),
        ("answer to retime", Response::Retime(Retimed { refused })),
        ("answer to start move", Response::StartMove(MoveStarted { task: 50 })),
        ("answer to start move by cause", Response::StartMoveByCause(MoveByCauseStarted { task: 50 })),
        ("answer to cancel move", Response::CancelMove(MoveCancelled { moved: 2 })),
        ("answer to list sources", Response::ListSources(Sources { queues: vec![mail()], more: false })),
        ("answer to show queue, with a profile", Response::ShowQueue(shown)),
        ("answer to peek, after a receive", Response::Peek(Peeked { messages, more: false })),
        ("answer to show queue, with a move by cause", Response::ShowQueue(by_cause)),
        ("answer to show job, after a move", Response::ShowJob(moved)),
    ]
}

//! Samples of the commands for the figures of queues.

use trine_protocol::queue::*;
use trine_protocol::{Request, Response};

use super::answers;

const POSITION: SearchPlace = SearchPlace { order: 0, id: 40 };
const MOMENT: Moment = Moment { id: 50, token: 49 };
const PICK: Pick = Pick { id: 41, token: 45, state: MessageState::Dead };
const WALL_MS: u64 = 1_800_000_000_000;

fn found() -> MessagesFound {
    let example = MessageFailure { reason: "order 7".into(), at_ms: WALL_MS };
    let message = FoundMessage {
        place: POSITION,
        task: "greet".into(),
        failure: Some(example.clone()),
        ..FoundMessage::default()
    };
    let causes = vec![CauseGroup { cause: "order *".into(), count: 2, first_ms: WALL_MS - 9, example, id: 41 }];
    let (messages, picks) = (vec![message], vec![PICK]);
    MessagesFound { messages, causes, picks, matched: 2, examined: 9, total: 12, next: Some(POSITION), as_of: MOMENT }
}

fn history() -> QueueHistory {
    let (task, outcome) = ("greet".to_owned(), JobState::Done);
    let tasks =
        vec![TaskFigures { task: task.clone(), done: 1, failed: 1, dead: 0, timed: 2, total_ms: 30, longest_ms: 20 }];
    let finished =
        vec![FinishedJob { id: 41, task, outcome, attempts: 2, duration_ms: Some(10), age_ms: 90, ended_ms: WALL_MS }];
    let samples = vec![TrafficSample { at_ms: WALL_MS, sent: 1, acknowledged: 1, failed: 1 }];
    QueueHistory { since_ms: WALL_MS - 90, now_ms: WALL_MS + 5, samples, finished, tasks }
}

fn failing() -> Queues {
    let failing = Some(Failing { failed: 60, attempts: 64, for_ms: 9_000, reason: note() });
    let looping = Some(Looping { id: 41, attempts: 7, for_ms: 8_000, reason: note() });
    let health = QueueHealth {
        retrying: 3,
        failing,
        looping,
        paused_ms: Some(500),
        died_ms: Some(70),
        dead_to: "failed".into(),
    };
    let (traffic, health) = (Some(QueueTraffic::default()), Some(Box::new(health)));
    Queues {
        queues: vec![QueueLine { queue: mail(), delayed: 3, traffic, health, ..QueueLine::default() }],
        more: false,
    }
}

fn mail() -> String {
    "mail".to_owned()
}

fn note() -> String {
    "no such address".to_owned()
}

pub(super) fn requests() -> Vec<(&'static str, Request)> {
    let rank = RankQueues {
        group: 2,
        within: Some(QueueNames::Beginning("m".into())),
        contains: "ai".into(),
        by: RankBy::Ready,
        descending: true,
        after: Some(RankPlace { rank: 12, queue: mail() }),
        count_max: 50,
        from: mail(),
        as_of_ms: 90_000,
    };
    let reason = Some(DeadReason::Rejected);
    let redrive = Redrive { queue: mail(), filter: None, count_max: 100, per_second: 10 };
    let search = |state, wants| SearchMessages::new(mail(), MessageFilter::of(Some(state)), wants);
    let mut everything = search(SearchState::Dead, Wanted::Picks);
    let filter = &mut everything.filter;
    (filter.ids, filter.unique, filter.task, filter.key) = (vec![41], "u".into(), "greet".into(), "k".into());
    (filter.tenant, filter.text, filter.cause) = ("t".into(), "ada".into(), "order *".into());
    (everything.after, everything.as_of, everything.count_max) = (Some(POSITION), Some(MOMENT), 10);
    let pace = RetryPace { per_second: 10, earlier: 256, chosen: false };
    vec![
        ("search messages", search(SearchState::Ready, Wanted::Messages).into()),
        ("search messages: causes", search(SearchState::Retrying, Wanted::Causes).into()),
        ("search messages: count of delayed", search(SearchState::Delayed, Wanted::Count).into()),
        ("search messages: count of scheduled", search(SearchState::Scheduled, Wanted::Count).into()),
        ("search messages: count in flight", search(SearchState::InFlight, Wanted::Count).into()),
        ("search messages: everything", everything.into()),
        ("change messages", ChangeMessages::new(mail(), vec![PICK], Some(pace)).into()),
        ("show history", ShowHistory::new(mail(), true).into()),
        ("rank queues by retrying", RankQueues { by: RankBy::Retrying, ..RankQueues::default() }.into()),
        ("rank queues", rank.into()),
        ("count dead", CountDead { queue: mail() }.into()),
        ("find dead", FindDead { queue: mail(), reason, note: Some(note()), after: 41, count_max: 10 }.into()),
        ("redrive noted", RedriveNoted { redrive, note: note() }.into()),
        ("list consumers", ListConsumers { queue: mail() }.into()),
    ]
}

answers! {
    let traffic = Some(QueueTraffic { sent: 20, delivered: 14, acknowledged: 10, failed: 4, died: 1 });
    let sums = QueueLine { ready: 9, dead: 1, traffic, ..QueueLine::default() };
    let queues = vec![RankedQueue { rank: 9, line: QueueLine { queue: mail(), ..sums.clone() } }];
    let ranking = QueueRanking { queues, more: false, total: 1, sums, rest: "map".into(), as_of_ms: 90_000 };
    let group = DeadGroup { reason: DeadReason::Rejected, note: note(), count: 2, newest_ms: 1_800_000_000_000, ids: vec![44, 41] };
    let consumers = vec![ConsumerLine { consumer: "worker1".into(), in_flight: 4, waiting: 1 }];
    [
        ("answer to search messages", Response::SearchMessages(found())),
        ("answer to change messages", Response::ChangeMessages(MessagesChanged { messages: 1 })),
        ("answer to show history", Response::ShowHistory(history())),
        ("answer to list queues, with health", Response::ListQueues(failing())),
        ("answer to rank queues", Response::RankQueues(ranking)),
        ("answer to count dead", Response::CountDead(DeadCounted { groups: vec![group], more: false })),
        ("answer to find dead", Response::FindDead(DeadFound { ids: vec![44], next: Some(47) })),
        ("answer to redrive noted", Response::RedriveNoted(NotedRedriven { messages: 2, more: false })),
        ("answer to list consumers", Response::ListConsumers(Consumers { consumers, more: false })),
    ]
}

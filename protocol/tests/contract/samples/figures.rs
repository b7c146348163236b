//! Samples of the commands for the figures of queues.

use trine_protocol::queue::*;
use trine_protocol::{Request, Response};

use super::answers;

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
    vec![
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
        ("answer to rank queues", Response::RankQueues(ranking)),
        ("answer to count dead", Response::CountDead(DeadCounted { groups: vec![group], more: false })),
        ("answer to find dead", Response::FindDead(DeadFound { ids: vec![44], next: Some(47) })),
        ("answer to redrive noted", Response::RedriveNoted(NotedRedriven { messages: 2, more: false })),
        ("answer to list consumers", Response::ListConsumers(Consumers { consumers, more: false })),
    ]
}

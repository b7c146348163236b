//! The counters of each queue, rankings against a plain sort, and the bounds of the reads.

use trine_primitives::ids::At;
use trine_primitives::ledger::Payer;
use trine_protocol::limits::{MESSAGES_EXAMINED_MAX, QUEUES_RANKED_MAX};
use trine_protocol::queue::{
    Ack, AckWhich, DECLINES_FREE_MS, Decline, DeleteQueue, Dequeue, Enqueue, EnqueueOptions, FindDead, ListLosses,
    MessageState, Nack, QueueLine, QueueNames, QueueRanking, QueueTraffic, RankBy, RankPlace, RankQueues, Receipt,
};

use crate::{Answer, Command, Instants, State};

#[derive(Default)]
struct Bench {
    state: State,
    index: u64,
    now: Instants,
}

impl Bench {
    fn apply(&mut self, command: Command) -> Answer {
        self.index += 1;
        let Instants { log_ms, elapsed_ms } = self.now;
        self.state.expire(log_ms, elapsed_ms);
        let at = At { index: self.index, log_ms, elapsed_ms, generation: 0, token_floor: 0 };
        self.state.apply(at, &command).unwrap()
    }

    fn send(&mut self, queue: &str) {
        self.apply(Command::Enqueue(Enqueue { queue: queue.into(), body: "m".into(), ..Enqueue::default() }));
    }

    fn take(&mut self, queue: &str, consumer: &str) -> Receipt {
        let dequeue = Dequeue { queue: queue.into(), consumer: consumer.into(), ..Dequeue::default() };
        let Answer::Delivered(taken) = self.apply(Command::Dequeue(dequeue)) else { panic!("no delivery") };
        Receipt { id: taken[0].id, token: taken[0].token }
    }

    fn pass(&mut self, queue: &str) {
        self.send(queue);
        let Receipt { id, token } = self.take(queue, "");
        self.apply(Command::Ack(Ack { queue: queue.into(), which: AckWhich::Receipt { id, token }, if_token: None }));
    }

    fn reject(&mut self, queue: &str, reason: &str) -> u64 {
        let receipt = self.take(queue, "");
        let reason = reason.to_owned();
        self.apply(Command::Nack(Nack { queue: queue.into(), receipt, reason, reject: true, ..Nack::default() }));
        receipt.id
    }

    /// All pages of a ranking, with time passing between them, and the number of reads.
    fn pages(&mut self, mut request: RankQueues) -> (Vec<String>, usize) {
        let (mut names, mut reads) = (Vec::new(), 1);
        loop {
            let mut page = QueueRanking::default();
            while page.absorb(self.state.rank(self.now, &request, &|_| 0), &mut request) {
                reads += 1;
            }
            names.extend(page.queues.iter().map(|ranked| ranked.line.queue.clone()));
            let Some(last) = page.queues.last().filter(|_| page.more) else { return (names, reads) };
            request.after = Some(RankPlace { rank: last.rank, queue: last.line.queue.clone() });
            self.now.log_ms += 50;
        }
    }
}

#[test]
fn counters_outlive_the_empty_moments_of_a_queue_but_not_its_deletion() {
    let mut bench = Bench::default();
    (0..3).for_each(|_| bench.pass("q"));
    assert_eq!(bench.state.totals().queues, 0);
    bench.send("q");
    bench.take("q", "");
    bench.now.log_ms += 30_000;
    bench.reject("q", "");
    let traffic = QueueTraffic { sent: 4, delivered: 5, acknowledged: 3, failed: 2, died: 1 };
    assert_eq!(bench.state.traffic(bench.now, "q"), Some(traffic));
    bench.pass("empty");
    bench.state.restart_traffic();
    for queue in ["q", "empty"] {
        assert_eq!(bench.state.traffic(bench.now, queue), Some(QueueTraffic::default()));
        bench.apply(Command::DeleteQueue(DeleteQueue::new(queue)));
        assert_eq!(bench.state.traffic(bench.now, queue), None);
    }
}

#[test]
fn the_pages_of_a_ranking_are_the_sorted_queues() {
    let mut bench = Bench::default();
    let mut lines = Vec::new();
    for number in 0..QUEUES_RANKED_MAX as u64 + 500 {
        let (queue, ready) = (format!("q{}", number * 7_919 % 10_007), number % 3);
        bench.now.log_ms = 1 + number / 10;
        bench.pass(&queue);
        (0..ready).for_each(|_| bench.send(&queue));
        let oldest_ready_ms = if ready > 0 { 10_000 - bench.now.log_ms } else { 0 };
        lines.push(QueueLine { queue, ready, oldest_ready_ms, ..QueueLine::default() });
    }
    lines.retain(|line| line.queue.contains("12"));
    lines.sort_by(|one, other| one.queue.cmp(&other.queue));
    for by in [RankBy::Name, RankBy::Ready, RankBy::Sent, RankBy::OldestReady] {
        for descending in [false, true] {
            let mut sorted = Vec::from_iter(lines.iter().enumerate());
            sorted.sort_by_key(|(index, line)| {
                let figure = match by {
                    RankBy::Name => *index as u64,
                    RankBy::OldestReady => line.oldest_ready_ms,
                    _ => line.ready,
                };
                if descending { u64::MAX - figure } else { figure }
            });
            let request = RankQueues { by, descending, contains: "12".into(), count_max: 37, ..RankQueues::default() };
            let (names, reads) = bench.pages(request);
            assert_eq!(names, Vec::from_iter(sorted.iter().map(|(_, line)| line.queue.clone())), "{by:?} {descending}");
            assert_eq!(reads, 1 + lines.len().div_ceil(37), "each page takes a second read");
        }
    }
}

#[test]
fn a_ranking_keeps_to_its_names_and_the_metrics_to_the_fullest_queues() {
    let mut bench = Bench::default();
    ["a", "a!", "a#1", "a#x", "b", "b"].into_iter().for_each(|queue| bench.send(queue));
    ["a#0", "a#0", "ab"].into_iter().for_each(|queue| bench.pass(queue));
    let mut within = |names| bench.pages(RankQueues { within: Some(names), count_max: 2, ..RankQueues::default() }).0;
    assert_eq!(within(QueueNames::Alone("a".into())), ["a"]);
    assert_eq!(within(QueueNames::Whole("a".into())), ["a", "a#0", "a#1"]);
    assert_eq!(within(QueueNames::Beginning("a#".into())), ["a#0", "a#1", "a#x"]);
    let (lines, left_out) = bench.state.busiest(bench.now, &|name| name != "a!", 5);
    assert_eq!(Vec::from_iter(lines.iter().map(|line| &line.queue)), ["b", "a", "a#1", "a#x", "a#0"]);
    assert_eq!(left_out, 1);
}

#[test]
fn identities_take_turns_for_the_metrics_also_with_queues_that_rest() {
    let mut bench = Bench::default();
    for (identity, queues) in [("a", "a1 a1 a1 a2 a2 a3 a3 a4 a4"), ("b", "b1"), ("c", "")] {
        bench.state.ledger().set_payer(Some(Payer::named(identity)));
        queues.split_whitespace().for_each(|queue| bench.send(queue));
    }
    bench.pass("c1");
    bench.state.ledger().set_payer(Some(Payer::named("a")));
    ["a5", "a5"].into_iter().for_each(|queue| bench.pass(queue));
    let (lines, left_out) = bench.state.busiest(bench.now, &|_| true, 5);
    assert_eq!(Vec::from_iter(lines.iter().map(|line| &line.queue)), ["a1", "b1", "c1", "a2", "a3"]);
    assert_eq!(left_out, 2);
}

#[test]
fn reads_of_many_dead_messages_stop_at_their_bound_and_say_so() {
    let mut bench = Bench::default();
    let mut bury = |note: &str| {
        bench.send("q");
        bench.reject("q", note)
    };
    let first = bury("rare");
    let common = Vec::from_iter((0..MESSAGES_EXAMINED_MAX).map(|_| bury("common")));
    let last = bury("rare");
    let counted = bench.state.count_dead("q").unwrap();
    let groups = Vec::from_iter(counted.groups.iter().map(|it| (it.note.as_str(), it.count as usize, it.ids.len())));
    assert_eq!((groups, counted.more), (vec![("common", MESSAGES_EXAMINED_MAX - 1, 10), ("rare", 1, 1)], true));

    let find = FindDead { queue: "q".into(), note: Some("rare".into()), count_max: 5, ..FindDead::default() };
    let found = bench.state.find_dead(&find).unwrap();
    assert_eq!((found.ids, found.next), (vec![first], Some(common[MESSAGES_EXAMINED_MAX - 2])));
    let found = bench.state.find_dead(&FindDead { after: common[MESSAGES_EXAMINED_MAX - 2], ..find }).unwrap();
    assert_eq!((found.ids, found.next), (vec![last], None));

    bench.send("q");
    bench.take("q", "ada");
    let listed = bench.state.consumers("q", &["bob", "ada", "bob"]).unwrap();
    let lines = Vec::from_iter(listed.consumers.iter().map(|it| (it.consumer.as_str(), it.in_flight, it.waiting)));
    assert_eq!((lines, listed.more), (vec![("ada", 1, 1), ("bob", 0, 2)], false));
}

#[test]
fn a_message_that_every_worker_declines_dies_after_a_day_and_ten_attempts() {
    let mut bench = Bench::default();
    bench.send("q");
    let mut counted_at_ms = Vec::new();
    loop {
        let receipt = bench.take("q", "ada");
        let answer = bench.apply(Command::Decline(Decline::new("q", receipt, "unknown task")));
        let Answer::Declined(declined) = answer else { panic!("{answer:?}") };
        if declined.counted {
            counted_at_ms.push(bench.now.log_ms);
        }
        if declined.state == MessageState::Dead {
            break;
        }
        assert!((1_000..=60_000).contains(&declined.delay_ms) && counted_at_ms.len() < 10, "{declined:?}");
        bench.now.log_ms += u64::from(declined.delay_ms);
    }
    assert_eq!(counted_at_ms.len(), 10);
    assert!((DECLINES_FREE_MS..DECLINES_FREE_MS + 60_000).contains(&counted_at_ms[0]), "{counted_at_ms:?}");
}

#[test]
fn an_unread_reply_has_no_metrics_and_is_neither_old_nor_lost() {
    let mut bench = Bench::default();
    for (queue, oldest_ready_ms) in
        [("shop/celery-reply.0b9c2f3e-7a41-3d55-9c1e-52f0a6d4b7c8", None), ("mail", Some(20))]
    {
        bench.now.log_ms += 10;
        let options = EnqueueOptions { ttl_ms: 1_000, ..EnqueueOptions::default() };
        bench.apply(Command::Enqueue(Enqueue {
            queue: queue.into(),
            options: Some(Box::new(options)),
            ..Enqueue::default()
        }));
        assert_eq!(bench.state.totals().oldest_ready_ms, oldest_ready_ms);
    }
    let assert_only_mail_has_metrics = |bench: &Bench| {
        let (lines, left_out) = bench.state.busiest(bench.now, &|_| true, 10);
        assert_eq!((Vec::from_iter(lines.iter().map(|line| line.queue.as_str())), left_out), (vec!["mail"], 0));
    };
    assert_only_mail_has_metrics(&bench);

    bench.now = Instants { log_ms: 2_000, elapsed_ms: 2_000 };
    bench.pass("mail");
    assert!(bench.state.is_empty());
    assert_only_mail_has_metrics(&bench);
    let losses = bench.state.list_losses(bench.now, &ListLosses::new(0, "")).losses;
    assert_eq!(Vec::from_iter(losses.iter().map(|loss| loss.queue.as_str())), ["mail"]);
}

//! Picks the first queues of an order, for a page of a ranking and for the metrics.
//!
//! Both go once through the queues and those that rest (`traffic`), and keep only references to the best ones. Names are
//! copied for the result alone.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use trine_protocol::limits::QUEUES_RANKED_MAX;
use trine_protocol::placement::partition;
use trine_protocol::queue::{QueueLine, QueueNames, QueueRanking, QueueTraffic, RankBy, RankQueues, RankedQueue};

use super::queries::Instants;
use crate::state::State;
use crate::store::queues::Queue;

/// The rank of an age of 0. A message that is younger than the first page ranks below that, and above an empty queue.
const AGE_RANK_ZERO: u64 = 1 << 40;

/// A queue that exists or rests.
#[derive(Clone, Copy)]
struct Row<'a> {
    name: &'a str,
    /// None if it rests.
    queue: Option<&'a Queue>,
    traffic: QueueTraffic,
}

impl<'a> Row<'a> {
    fn of(queue: &'a Queue) -> Self {
        Self { name: &queue.name, queue: Some(queue), traffic: queue.traffic }
    }

    fn resting((name, traffic): (&'a str, QueueTraffic)) -> Self {
        Self { name, queue: None, traffic }
    }
}

/// The first items of an order, in linear time and the memory of twice their number.
struct First<T, F> {
    items: Vec<T>,
    count_max: usize,
    order: F,
    /// The first of the items that were dropped. None behind it needs a place.
    dropped: Option<T>,
}

impl<T: Copy, F: Fn(&T, &T) -> Ordering> First<T, F> {
    fn new(count_max: usize, order: F) -> Self {
        Self { items: Vec::new(), count_max, order, dropped: None }
    }

    fn offer(&mut self, item: T) {
        if self.dropped.is_none_or(|dropped| (self.order)(&item, &dropped).is_lt()) {
            self.items.push(item);
            if self.items.len() > 2 * self.count_max {
                self.cut();
            }
        }
    }

    fn cut(&mut self) {
        if self.items.len() > self.count_max {
            self.dropped = Some(*self.items.select_nth_unstable_by(self.count_max, &self.order).1);
            self.items.truncate(self.count_max);
        }
    }

    /// The items in their order, and whether there were more.
    fn finish(mut self) -> (Vec<T>, bool) {
        self.cut();
        self.items.sort_unstable_by(&self.order);
        (self.items, self.dropped.is_some())
    }
}

impl State {
    /// Answers a [`RankQueues`]. `waiting` tells how many dequeues wait at a queue.
    pub fn rank(&self, now: Instants, request: &RankQueues, waiting: &dyn Fn(&str) -> u32) -> QueueRanking {
        let as_of_ms = if request.as_of_ms == 0 { now.log_ms } else { request.as_of_ms };
        let figures = |row: Row<'_>| QueueLine { waiting: waiting(row.name), ..self.figures_of(now, row) };
        let order =
            |one: &(u64, Row<'_>), other: &(u64, Row<'_>)| request.order((one.0, one.1.name), (other.0, other.1.name));
        let mut first = First::new(request.count_max as usize, order);
        let mut ranking = QueueRanking { as_of_ms, ..QueueRanking::default() };
        let mut rows = self.rows_within(now, request.within.as_ref(), &request.from);
        for row in rows.by_ref().take(QUEUES_RANKED_MAX).filter(|row| row.name.contains(&request.contains)) {
            let line = figures(row);
            ranking.total += 1;
            ranking.sums.add(&line);
            let rank = match request.by {
                RankBy::Name => 0,
                RankBy::OldestReady if line.ready == 0 => 0,
                RankBy::OldestReady => {
                    let enqueued_ms = now.log_ms - line.oldest_ready_ms;
                    AGE_RANK_ZERO.saturating_add(as_of_ms).saturating_sub(enqueued_ms)
                }
                RankBy::Ready => line.ready,
                RankBy::Delayed => line.delayed,
                RankBy::InFlight => line.in_flight,
                RankBy::Dead => line.dead,
                RankBy::Bytes => line.bytes,
                RankBy::Waiting => line.waiting.into(),
                RankBy::Sent => row.traffic.sent,
                RankBy::Retrying => line.retrying(),
                RankBy::Scheduled => line.delayed - line.retrying(),
            };
            if request.after.as_ref().is_none_or(|it| request.order((rank, row.name), (it.rank, &it.queue)).is_gt()) {
                first.offer((rank, row));
            }
        }
        let (page, more) = first.finish();
        let ranked = |(rank, row): (u64, Row<'_>)| RankedQueue {
            rank,
            line: QueueLine { queue: row.name.to_owned(), ..figures(row) },
        };
        let rest = rows.next().map(|row| row.name.to_owned()).unwrap_or_default();
        QueueRanking { queues: page.into_iter().map(ranked).collect(), more, rest, ..ranking }
    }

    /// Of the wanted queues, those with the most messages, then with the most that were sent; and how many are left
    /// out. The identities that pay for the queues take turns. A partitioned queue is not among them, because its
    /// partitions have all its messages.
    pub fn busiest(
        &self,
        now: Instants,
        is_wanted: &dyn Fn(&str) -> bool,
        count_max: usize,
    ) -> (Vec<QueueLine>, usize) {
        let load = |row: &Row<'_>| (row.queue.map_or(0, Queue::len), row.traffic.sent);
        let order = |one: &Row<'_>, other: &Row<'_>| load(other).cmp(&load(one)).then_with(|| one.name.cmp(other.name));
        let (mut by_payer, mut total) = (BTreeMap::new(), 0);
        let queues = self.queues.each().filter(|queue| queue.policy().partitions <= 1).map(Row::of);
        let rows = queues.chain(self.queues.resting.from(now, "").map(Row::resting));
        for row in rows.filter(|row| is_wanted(row.name)) {
            let payer = match row.queue {
                Some(_) => self.payers.of_queues.get(row.name),
                None => self.queues.resting.payer(row.name),
            };
            let payer = payer.filter(|payer| !payer.is_nobody());
            by_payer.entry(payer).or_insert_with(|| First::new(count_max, order)).offer(row);
            total += 1;
        }
        let mut turns = Vec::from_iter(by_payer.into_values().flat_map(|own| own.finish().0.into_iter().enumerate()));
        turns.sort_unstable_by(|one, other| one.0.cmp(&other.0).then_with(|| order(&one.1, &other.1)));
        let line = |row: Row<'_>| QueueLine { queue: row.name.to_owned(), ..self.figures_of(now, row) };
        (turns.into_iter().take(count_max).map(|(_, row)| line(row)).collect(), total - count_max.min(total))
    }

    /// The line of a queue without its name.
    fn figures_of(&self, now: Instants, row: Row<'_>) -> QueueLine {
        let line = row.queue.map(|queue| self.figures(now, queue)).unwrap_or_default();
        QueueLine { traffic: Some(row.traffic), ..line }
    }

    /// Some of the queues, by name, from a name on.
    fn rows_within<'a>(
        &'a self,
        now: Instants,
        within: Option<&'a QueueNames>,
        from: &'a str,
    ) -> Box<dyn Iterator<Item = Row<'a>> + 'a> {
        let start = within.map_or("", QueueNames::start);
        let rows = self.rows_from(now, start.max(from));
        match within {
            None => Box::new(rows),
            Some(QueueNames::Beginning(_)) => Box::new(rows.take_while(move |row| row.name.starts_with(start))),
            Some(QueueNames::Alone(_)) => Box::new(rows.take_while(move |row| row.name == start)),
            Some(QueueNames::Whole(_)) => {
                let numbered = format!("{start}#");
                let parts = self.rows_from(now, from.max(&numbered));
                let parts = parts.take_while(move |row| row.name.starts_with(&numbered));
                let parts = parts.filter(move |row| partition(row.name).is_some_and(|(whole, _)| whole == start));
                Box::new(rows.take_while(move |row| row.name == start).chain(parts))
            }
        }
    }

    fn rows_from(&self, now: Instants, from: &str) -> impl Iterator<Item = Row<'_>> + use<'_> {
        let mut queues = self.queues.from(from).map(Row::of).peekable();
        let mut resting = self.queues.resting.from(now, from).map(Row::resting).peekable();
        std::iter::from_fn(move || {
            let is_first = |row: &Row<'_>| queues.peek().is_none_or(|queue| row.name < queue.name);
            resting.next_if(is_first).or_else(|| queues.next())
        })
    }
}

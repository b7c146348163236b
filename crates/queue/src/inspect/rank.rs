//! Picks the first queues of an order, for a page of a ranking and for the metrics.
//!
//! Both go once through the queues, the idle ones included, and keep only references to the best ones. Names are
//! copied for the result alone.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use trine_protocol::limits::QUEUES_RANKED_MAX;
use trine_protocol::placement::partition;
use trine_protocol::queue::is_temporary;
use trine_protocol::queue::{QueueLine, QueueNames, QueueRanking, QueueTraffic, RankBy, RankQueues, RankedQueue};

use super::queries::figures;
use crate::store::Store;
use crate::store::queues::Queue;
use crate::time::Instants;

/// Added to an age to make a rank. Ages count from when the first page was asked for, so a later message has a negative
/// one. With this offset its rank still is above 0, which is that of an empty queue.
const AGE_RANK_ZERO: u64 = 1 << 40;

/// A queue that exists, or an *idle* one: it was removed when it became empty, and only its traffic counters remain.
#[derive(Clone, Copy)]
struct Row<'a> {
    name: &'a str,
    /// None if it is idle.
    queue: Option<&'a Queue>,
    traffic: QueueTraffic,
}

impl<'a> Row<'a> {
    fn of(queue: &'a Queue) -> Self {
        Self { name: &queue.name, queue: Some(queue), traffic: queue.traffic }
    }

    fn idle((name, traffic): (&'a str, QueueTraffic)) -> Self {
        Self { name, queue: None, traffic }
    }

    /// The line of the queue without its name.
    fn figures(self, store: &Store, now: Instants) -> QueueLine {
        let line = self.queue.map(|queue| figures(store, now, queue)).unwrap_or_default();
        QueueLine { traffic: Some(self.traffic), ..line }
    }
}

/// The first items of an order, in linear time and the memory of twice their number.
struct TopK<T, F> {
    items: Vec<T>,
    count_max: usize,
    order: F,
    /// The first of the items that were dropped. No item behind it has to be kept.
    dropped: Option<T>,
}

impl<T: Copy, F: Fn(&T, &T) -> Ordering> TopK<T, F> {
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
            let (_, first_dropped, _) = self.items.select_nth_unstable_by(self.count_max, &self.order);
            self.dropped = Some(*first_dropped);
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

/// One page of a ranking. `waiting` tells how many dequeues wait at a queue.
pub(crate) fn rank(store: &Store, now: Instants, request: &RankQueues, waiting: &dyn Fn(&str) -> u32) -> QueueRanking {
    let as_of_ms = if request.as_of_ms == 0 { now.log_ms } else { request.as_of_ms };
    let line_of = |row: Row<'_>| QueueLine { waiting: waiting(row.name), ..row.figures(store, now) };
    let order = |(one_rank, one): &(u64, Row<'_>), (other_rank, other): &(u64, Row<'_>)| {
        request.order((*one_rank, one.name), (*other_rank, other.name))
    };
    let mut first = TopK::new(request.count_max as usize, order);
    let mut ranking = QueueRanking { as_of_ms, ..QueueRanking::default() };
    let mut rows = rows_within(store, now, request.within.as_ref(), &request.from);
    for row in rows.by_ref().take(QUEUES_RANKED_MAX).filter(|row| row.name.contains(&request.contains)) {
        let line = line_of(row);
        ranking.total += 1;
        ranking.sums.add(&line);
        let rank = match request.by {
            RankBy::Name => 0,
            RankBy::OldestReady if line.ready == 0 => 0,
            // The age at a fixed time, so that a queue keeps its rank from one page to the next.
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
        let is_after_last_page =
            request.after.as_ref().is_none_or(|last| request.order((rank, row.name), (last.rank, &last.queue)).is_gt());
        if is_after_last_page {
            first.offer((rank, row));
        }
    }
    let (page, more) = first.finish();
    for (rank, row) in page {
        ranking.queues.push(RankedQueue { rank, line: QueueLine { queue: row.name.to_owned(), ..line_of(row) } });
    }
    // `more` says that the queues which were scanned fill another page. `rest` is the first queue that was not scanned.
    ranking.more = more;
    ranking.rest = rows.next().map(|row| row.name.to_owned()).unwrap_or_default();
    ranking
}

/// The queues that get metrics of their own, and how many others were left out.
pub(crate) fn busiest(
    store: &Store,
    now: Instants,
    is_wanted: &dyn Fn(&str) -> bool,
    count_max: usize,
) -> (Vec<QueueLine>, usize) {
    let load = |row: &Row<'_>| (row.queue.map_or(0, Queue::len), row.traffic.sent);
    let order = |one: &Row<'_>, other: &Row<'_>| load(other).cmp(&load(one)).then_with(|| one.name.cmp(other.name));
    // A partitioned queue is left out, because its partitions have all its messages.
    let queues = store.queues.each().filter(|queue| queue.policy().partitions <= 1).map(Row::of);
    let idle = store.queues.idle.from(now, "").map(Row::idle);

    let mut by_payer = BTreeMap::new();
    let mut total: usize = 0;
    for row in queues.chain(idle).filter(|row| is_wanted(row.name) && !is_temporary(row.name)) {
        let payer = match row.queue {
            Some(_) => store.queue_payer(row.name),
            None => store.queues.idle.payer(row.name),
        };
        let payer = payer.filter(|payer| !payer.is_nobody());
        by_payer.entry(payer).or_insert_with(|| TopK::new(count_max, order)).offer(row);
        total += 1;
    }
    // The busiest queue of each payer comes first, then the second of each, and so on.
    let mut in_rounds = Vec::new();
    for of_payer in by_payer.into_values() {
        let (rows, _) = of_payer.finish();
        in_rounds.extend(rows.into_iter().enumerate());
    }
    in_rounds.sort_unstable_by(|(one_round, one), (other_round, other)| {
        one_round.cmp(other_round).then_with(|| order(one, other))
    });
    let line_of = |row: Row<'_>| QueueLine { queue: row.name.to_owned(), ..row.figures(store, now) };
    let lines = in_rounds.into_iter().take(count_max).map(|(_, row)| line_of(row)).collect();
    (lines, total.saturating_sub(count_max))
}

/// Some of the queues, by name, from a name on.
fn rows_within<'a>(
    store: &'a Store,
    now: Instants,
    within: Option<&'a QueueNames>,
    from: &'a str,
) -> Box<dyn Iterator<Item = Row<'a>> + 'a> {
    let start = within.map_or("", QueueNames::start);
    let rows = rows_from(store, now, start.max(from));
    match within {
        None => Box::new(rows),
        Some(QueueNames::Beginning(_)) => Box::new(rows.take_while(move |row| row.name.starts_with(start))),
        Some(QueueNames::Alone(_)) => Box::new(rows.take_while(move |row| row.name == start)),
        Some(QueueNames::Whole(_)) => {
            // Other names, such as `mail!`, can sort between `mail` and its partitions.
            let prefix = format!("{start}#");
            let numbered =
                rows_from(store, now, from.max(&prefix)).take_while(move |row| row.name.starts_with(&prefix));
            let partitions = numbered.filter(move |row| partition(row.name).is_some_and(|(whole, _)| whole == start));
            Box::new(rows.take_while(move |row| row.name == start).chain(partitions))
        }
    }
}

/// Merges the queues and the idle queues by name.
fn rows_from<'a>(store: &'a Store, now: Instants, from: &str) -> impl Iterator<Item = Row<'a>> + use<'a> {
    let mut queues = store.queues.from(from).map(Row::of).peekable();
    let mut idle = store.queues.idle.from(now, from).map(Row::idle).peekable();
    std::iter::from_fn(move || {
        let comes_first = |row: &Row<'_>| queues.peek().is_none_or(|queue| row.name < queue.name);
        idle.next_if(comes_first).or_else(|| queues.next())
    })
}

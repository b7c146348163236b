//! Searches a queue with all its partitions, changes what a search has found, and reads the history of a queue.
//!
//! Each operation asks one partition after the other for a bounded step, in rounds, until it is done or its time is over.
//! Its [`Cursor`] says where to go on.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::fmt;

use super::figures::ask_parts;
use super::{Call, Progress, ask, count_in_refusal};
use crate::error::{Error, ErrorCode};
use crate::limits::{
    BATCH_MAX, DEAD_GROUPS_MAX, DEQUEUE_BYTES_MAX, FINISHED_MAX, PARTITIONS_MAX, SEARCH_LOOKS_MAX, TRAFFIC_SAMPLE_MS,
};
use crate::placement::partition_name;
use crate::queue::{
    CauseGroup, ChangeMessages, FinishedJob, FoundMessage, Header, MessageFilter, MessagesFound, Moment, RetryPace,
    SearchMessages, SearchPlace, SearchState, ShowHistory, TaskFigures, TrafficSample, Wanted,
};
use crate::small_code::SharedSort;

/// The groups of causes that a search keeps when it has too many.
const CAUSES_KEPT: usize = 4 * SEARCH_LOOKS_MAX;

/// The position of a partition that has no more messages. No message has the id 0.
const END: SearchPlace = SearchPlace { order: 1, id: 0 };

/// How far a search has come in each partition, and the moments at which it began there. The default is a new search.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cursor {
    /// The messages that were changed so far.
    changed: u64,
    parts: Vec<Part>,
}

/// Both are 0 before the partition's first answer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Part {
    as_of: Moment,
    position: SearchPlace,
}

impl Cursor {
    /// Reads the text that a cursor displays as.
    pub fn read(text: &str) -> Option<Self> {
        let is_number = |digits: &str| digits.len() <= 19 && digits.bytes().all(|it| it.is_ascii_digit());
        let number = |digits: &str| digits.parse::<u64>().ok().filter(|_| is_number(digits));
        let part = |text: &str| match text.split('.').map(number).collect::<Option<Vec<_>>>()?[..] {
            [id, token, order, last] => {
                Some(Part { as_of: Moment { id, token }, position: SearchPlace { order, id: last } })
            }
            _ => None,
        };
        let (changed, parts) = text.split_once('_')?;
        let parts: Vec<Part> = parts.split('_').map(part).collect::<Option<_>>()?;
        (parts.len() <= PARTITIONS_MAX as usize).then_some(Self { changed: number(changed)?, parts })
    }

    /// This cursor, unless the search has ended.
    pub fn next(&self) -> Option<&Self> {
        (self.parts.is_empty() || self.parts.iter().any(|part| part.position != END)).then_some(self)
    }

    /// A cursor that starts again, and finds only messages that are unchanged since this search.
    pub fn as_of(&self) -> Self {
        let again =
            |part: &Part| Part { position: if part.as_of.id == 0 { END } else { SearchPlace::default() }, ..*part };
        Self { changed: 0, parts: self.parts.iter().map(again).collect() }
    }

    fn partition(&self, number: usize) -> Option<u32> {
        (self.parts.len() > 1).then_some(number as u32)
    }

    fn name(&self, queue: &str, number: usize) -> String {
        self.partition(number).map_or_else(|| queue.to_owned(), |number| partition_name(queue, number))
    }

    /// The first partition from this one on that has more messages. A new search begins with the queue itself.
    fn open_part(&self, from: usize) -> Option<usize> {
        (from..self.parts.len().max(1)).find(|number| self.parts.get(*number).is_none_or(|part| part.position != END))
    }

    /// Takes one step in a partition. The first step of a search finds out how many there are.
    async fn step(&mut self, node: &dyn Call, search: &SearchMessages, number: usize) -> Result<MessagesFound, Error> {
        loop {
            // A list shows the partition of each message. A count or a change would take all that share an id.
            if self.parts.len() > 1 && !search.filter.ids.is_empty() && search.wants != Wanted::Messages {
                let why = format!("an id belongs to one partition: name it, such as '{}'", self.name(&search.queue, 0));
                return Err(Error::new(ErrorCode::QueuePartitioned, why).with_hint(self.parts.len().to_string()));
            }
            let Part { as_of, position } = self.parts.get(number).copied().unwrap_or_default();
            let began = Some(as_of).filter(|as_of| as_of.id > 0);
            // A list shows the messages as they are now.
            let as_of = began.filter(|_| search.wants != Wanted::Messages);
            let after = Some(position).filter(|position| *position != SearchPlace::default());
            let request = SearchMessages { queue: self.name(&search.queue, number), after, as_of, ..search.clone() };
            match ask(node, request).await {
                Ok(found) => {
                    self.parts.resize(self.parts.len().max(1), Part::default());
                    // A later moment would cover messages that have come behind the search's back.
                    self.parts[number] =
                        Part { as_of: began.unwrap_or(found.as_of), position: found.next.unwrap_or(END) };
                    return Ok(found);
                }
                Err(error) => {
                    let count = count_in_refusal(&error).filter(|_| self.parts.is_empty()).ok_or(error)?;
                    self.parts = vec![Part::default(); count as usize];
                }
            }
        }
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}", self.changed)?;
        let part = |Part { as_of, position }: &Part| {
            write!(formatter, "_{}.{}.{}.{}", as_of.id, as_of.token, position.order, position.id)
        };
        self.parts.iter().try_for_each(part)
    }
}

/// The result of [`search`]. Each item has its partition, if the queue has several.
#[derive(Clone, Debug, Default)]
pub struct Searched {
    /// Newest first.
    pub messages: Vec<(FoundMessage, Option<u32>)>,
    /// The largest first; at most [`DEAD_GROUPS_MAX`].
    pub causes: Vec<(CauseGroup, Option<u32>)>,
    /// Messages that match, of those that were scanned.
    pub matched: u64,
    /// Messages that were scanned.
    pub examined: u64,
    /// Messages that the whole search scans, in the partitions that it had not finished before.
    pub total: u64,
    /// Where the search has stopped.
    pub cursor: Cursor,
}

/// Goes on with a search until a page of `count_max` messages is full, the search ends, or `has_time` returns false. So
/// a page may be empty although more follow.
///
/// # Errors
/// Those of `SearchMessages`; `QueuePartitioned` for ids, unless the search lists messages.
pub async fn search(
    node: &dyn Call,
    search: &SearchMessages,
    cursor: Cursor,
    has_time: &(dyn Fn() -> bool + Sync),
) -> Result<Searched, Error> {
    let mut all = Searched { cursor, ..Searched::default() };
    let count_max = if search.count_max == 0 { BATCH_MAX } else { search.count_max };
    let mut page = Page { count_max: count_max as usize, ..Page::default() };
    let (mut causes, mut totals) = (BTreeMap::<String, FoundCause>::new(), BTreeMap::new());
    loop {
        let mut next = all.cursor.open_part(0);
        while let Some(number) = next {
            let found = all.cursor.step(node, search, number).await?;
            (all.matched, all.examined) = (all.matched + found.matched, all.examined + found.examined);
            totals.insert(number, found.total);
            for group in found.causes {
                let (merged, partition) = causes.entry(group.cause.clone()).or_default();
                if merged.absorb(group) {
                    *partition = all.cursor.partition(number);
                }
            }
            if causes.len() > 2 * CAUSES_KEPT {
                // Reasons may contain a name, so there can be as many causes as messages. The smallest groups go.
                let largest = largest_causes(causes, CAUSES_KEPT).into_iter();
                causes = largest.map(|found| (found.0.cause.clone(), found)).collect();
            }
            page.parts.entry(number).or_default().extend(found.messages);
            while let Some((number, SearchPlace { order, id })) = page.drop_surplus() {
                all.cursor.parts[number].position = SearchPlace { order, id: id + 1 };
                (all.matched, all.examined) = (all.matched - 1, all.examined - 1);
            }
            next = all.cursor.open_part(number + 1);
        }
        if all.cursor.next().is_none() || page.is_full || !has_time() {
            break;
        }
    }
    while let Some((number, message)) = page.take_newest() {
        all.messages.push((message, all.cursor.partition(number)));
    }
    all.causes = largest_causes(causes, DEAD_GROUPS_MAX);
    Ok(Searched { total: totals.values().sum(), ..all })
}

/// A group of failed messages, and the partition of its example.
type FoundCause = (CauseGroup, Option<u32>);

fn largest_causes(causes: BTreeMap<String, FoundCause>, count_max: usize) -> Vec<FoundCause> {
    let mut causes: Vec<FoundCause> = causes.into_values().collect();
    causes.shared_sort_by_key(|(group, _)| Reverse((group.count, group.example.at_ms)));
    causes.truncate(count_max);
    causes
}

/// The newest messages of all partitions. Each partition keeps its own order, so that its cursor can go back.
#[derive(Default)]
struct Page {
    parts: BTreeMap<usize, VecDeque<FoundMessage>>,
    count_max: usize,
    is_full: bool,
}

impl Page {
    fn newness(found: &FoundMessage) -> (u64, Reverse<u64>) {
        let death = found.message.dead.as_ref().filter(|_| found.place.order > 0);
        (death.map_or(0, |dead| dead.since_ms), Reverse(found.message.age_ms))
    }

    /// Removes the oldest message of a page that has too much, and returns its partition and position.
    fn drop_surplus(&mut self) -> Option<(usize, SearchPlace)> {
        let messages = || self.parts.values().flatten().map(|found| &found.message);
        let bytes: usize = messages().map(|it| it.body.len() + Header::bytes(&it.attributes.headers)).sum();
        let (count, is_too_large) = (messages().count(), bytes > DEQUEUE_BYTES_MAX);
        self.is_full |= count >= self.count_max || is_too_large;
        if count <= self.count_max && !(is_too_large && count > 1) {
            return None;
        }
        let filled = self.parts.iter_mut().filter(|(_, part)| !part.is_empty());
        let (number, part) = filled.min_by_key(|(_, part)| part.back().map(Self::newness))?;
        Some((*number, part.pop_back()?.place))
    }

    fn take_newest(&mut self) -> Option<(usize, FoundMessage)> {
        let (number, part) = self.parts.iter_mut().max_by_key(|(_, part)| part.front().map(Self::newness))?;
        Some((*number, part.pop_front()?))
    }
}

/// The result of [`change`].
#[derive(Clone, Debug, Default)]
pub struct Changed {
    /// The messages that were removed or retried.
    pub messages: u64,
    /// Matching messages that have changed at the last moment, or that cannot be retried.
    pub spared: u64,
    /// Where the operation has stopped.
    pub cursor: Cursor,
}

/// Removes the matching messages, oldest first, until none is left or `has_time` returns false. With `per_second` it
/// retries them instead: so many a second, or all at once for 0. Only messages count that are unchanged since the search
/// whose [`Cursor::as_of`] is given, or else since this call began.
///
/// # Errors
/// Those of `SearchMessages` and `ChangeMessages`; `InvalidArgument` for a retry of messages that have not failed;
/// `QueuePartitioned` for ids, which two partitions may share; `OutcomeUnknown` if some messages are changed already.
pub async fn change(
    node: &dyn Call,
    queue: &str,
    filter: MessageFilter,
    per_second: Option<u32>,
    cursor: Cursor,
    has_time: &(dyn Fn() -> bool + Sync),
) -> Result<Changed, Error> {
    if per_second.is_some() && !matches!(filter.state, Some(SearchState::Dead | SearchState::Retrying)) {
        return Err(Error::new(
            ErrorCode::InvalidArgument,
            "only the states dead and retrying can be retried: name one",
        ));
    }
    let action = per_second.map_or(Action::Remove, |per_second| Action::Retry { per_second });
    change_all(node, SearchMessages::new(queue, filter, Wanted::Picks), action, cursor, has_time).await
}

/// Like [`change`], but makes the matching messages dead, so that they stop retrying until somebody retries them.
///
/// # Errors
/// Those of [`change`]; `InvalidArgument` unless the filter asks for retrying messages.
pub async fn bury(
    node: &dyn Call,
    queue: &str,
    filter: MessageFilter,
    cursor: Cursor,
    has_time: &(dyn Fn() -> bool + Sync),
) -> Result<Changed, Error> {
    crate::validate::holds(
        filter.state == Some(SearchState::Retrying),
        "only the state retrying can be buried: name it",
    )?;
    change_all(node, SearchMessages::new(queue, filter, Wanted::Picks), Action::Bury, cursor, has_time).await
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Action {
    Remove,
    Retry { per_second: u32 },
    Bury,
}

async fn change_all(
    node: &dyn Call,
    search: SearchMessages,
    action: Action,
    cursor: Cursor,
    has_time: &(dyn Fn() -> bool + Sync),
) -> Result<Changed, Error> {
    let mut done = Changed { cursor, ..Changed::default() };
    let mut next = done.cursor.open_part(0);
    while let Some(number) = next {
        let result = done.step(node, &search, action, number).await;
        result.map_err(|error| Progress { messages: done.messages, more: true }.stopped_by(error))?;
        next = done.cursor.open_part(number + 1).or_else(|| done.cursor.open_part(0).filter(|_| has_time()));
    }
    Ok(done)
}

impl Changed {
    async fn step(
        &mut self,
        node: &dyn Call,
        search: &SearchMessages,
        action: Action,
        number: usize,
    ) -> Result<(), Error> {
        let picks = self.cursor.step(node, search, number).await?.picks;
        let (queue, chosen) = (self.cursor.name(&search.queue, number), !search.filter.ids.is_empty());
        let (picked, earlier) = (picks.len() as u64, self.cursor.changed.try_into().unwrap_or(u32::MAX));
        // The last step asks in any case, so that a missing permission is refused also if nothing matches.
        if picked > 0 || self.cursor.next().is_none() {
            let retry = match action {
                Action::Retry { per_second } => Some(RetryPace { per_second, earlier, chosen }),
                Action::Remove | Action::Bury => None,
            };
            let change = ChangeMessages { queue, picks, retry, bury: action == Action::Bury };
            let changed = u64::from(ask(node, change).await?.messages);
            self.messages += changed;
            self.spared += picked.saturating_sub(changed);
            self.cursor.changed += changed;
        }
        Ok(())
    }
}

/// The history of a queue with all its partitions. Its times are milliseconds since 1970.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// The time from which the leaders know the queue.
    pub since_ms: u64,
    /// The time of the answer.
    pub now_ms: u64,
    /// Oldest first. A period without traffic has none.
    pub samples: Vec<TrafficSample>,
    /// Newest first, each with its partition if the queue has several.
    pub finished: Vec<(FinishedJob, Option<u32>)>,
    /// Ordered by name.
    pub tasks: Vec<TaskFigures>,
}

/// Reads the last jobs and the tasks of a queue, or else its traffic.
///
/// # Errors
/// Those of `ShowHistory`.
pub async fn history(node: &dyn Call, queue: &str, jobs: bool) -> Result<History, Error> {
    let mut all = History { since_ms: u64::MAX, ..History::default() };
    let (mut samples, mut tasks) = (BTreeMap::new(), BTreeMap::new());
    for (part, partition) in ask_parts(node, queue, &|queue| ShowHistory::new(queue, jobs)).await? {
        (all.since_ms, all.now_ms) = (all.since_ms.min(part.since_ms), all.now_ms.max(part.now_ms));
        all.finished.extend(part.finished.into_iter().map(|job| (job, partition)));
        for sample in part.samples {
            // The periods of two groups need not begin together.
            let at_ms = (sample.at_ms + TRAFFIC_SAMPLE_MS / 2) / TRAFFIC_SAMPLE_MS * TRAFFIC_SAMPLE_MS;
            let sum = samples.entry(at_ms).or_insert(TrafficSample { at_ms, ..TrafficSample::default() });
            sum.sent = sum.sent.saturating_add(sample.sent);
            sum.acknowledged = sum.acknowledged.saturating_add(sample.acknowledged);
            sum.failed = sum.failed.saturating_add(sample.failed);
        }
        for figures in part.tasks {
            let empty = TaskFigures { task: figures.task.clone(), ..TaskFigures::default() };
            tasks.entry(figures.task.clone()).or_insert(empty).add(&figures);
        }
    }
    all.finished.shared_sort_by_key(|(job, _)| Reverse(job.ended_ms));
    all.finished.truncate(FINISHED_MAX);
    Ok(History { samples: samples.into_values().collect(), tasks: tasks.into_values().collect(), ..all })
}

//! Reads queues and messages, and changes nothing.

use std::time::Duration;

use futures_util::future::join_all;

use super::{Call, answer, ask, call_each, count_in_refusal, count_of, partition_count, partition_names, show_one};
use crate::error::{Error, Outcome};
use crate::placement::partition_name;
use crate::queue::{
    About, Cause, ExplainQueue, ExplainedQueue, Feeds, FurtherCause, ListFeeds, ListQueues, Peek, PeekedMessage,
    QueueLimits, QueueLine, QueueShown, ShowQueue,
};
use crate::small_code::SharedSort;

/// A group that is down delays the commands about the queues of other groups by this time.
const FEEDS_PATIENCE: Duration = Duration::from_millis(500);

/// A page of messages from one partition.
#[derive(Clone, Debug, Default)]
pub struct Page {
    /// Ordered by id.
    pub messages: Vec<PeekedMessage>,
    /// Their partition, if the queue has several.
    pub partition: Option<u32>,
    /// The partition and the id after which the next page starts, if more messages may follow.
    pub next: Option<(u32, u64)>,
}

/// Why a queue or one partition of it does not move.
#[derive(Clone, Debug)]
pub struct Explanation {
    /// The name of the queue or partition.
    pub queue: String,
    /// The partition, if the queue has several.
    pub partition: Option<u32>,
    /// The answer of its group.
    pub explained: ExplainedQueue,
}

/// A cause of either list in [`ExplainedQueue`]. It displays as its sentence.
#[derive(Clone, Copy, Debug)]
pub enum AnyCause<'a> {
    /// One with fields.
    Typed(&'a Cause),
    /// One in words.
    Further(&'a FurtherCause),
}

impl AnyCause<'_> {
    /// Its name, such as `HeldByKey` or `Rate`.
    pub fn name(self) -> String {
        match self {
            Self::Typed(cause) => cause_name(cause),
            Self::Further(cause) => cause.kind.clone(),
        }
    }
}

impl std::fmt::Display for AnyCause<'_> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Typed(cause) => write!(formatter, "{cause}"),
            Self::Further(cause) => formatter.write_str(&cause.sentence),
        }
    }
}

impl Explanation {
    /// All causes, the most important one first.
    pub fn causes(&self) -> Vec<AnyCause<'_>> {
        let ExplainedQueue { summary, causes, further } = &self.explained;
        let mut all = Vec::from_iter(causes.iter().map(AnyCause::Typed).chain(further.iter().map(AnyCause::Further)));
        if further.first().is_some_and(|first| first.sentence == *summary) {
            all.rotate_right(further.len());
        }
        all
    }
}

/// Shows a queue, with the messages of all its partitions counted. Its profile has the last error of the first partition
/// that has any, and its limits are None if all are the default.
///
/// # Errors
/// Those of `ShowQueue`.
pub async fn show(node: &dyn Call, queue: &str) -> Result<QueueShown, Error> {
    let mut shown = show_one(node, queue).await?;
    shown.limits.take_if(|limits| *limits == QueueLimits::default());
    let parts = partition_names(queue, count_of(&shown));
    for response in call_each(node, &parts, |queue| ShowQueue { queue }.into()).await? {
        let (all, QueueShown { line: part, profile, .. }) = (&mut shown.line, answer::<ShowQueue>(response)?);
        if let Some((whole, own)) = shown.profile.as_mut().filter(|whole| whole.trouble.is_empty()).zip(profile) {
            whole.trouble = own.trouble;
        }
        // A consumer waits at every partition.
        let waiting = all.waiting.max(part.waiting);
        all.add(&part);
        all.waiting = waiting;
    }
    Ok(shown)
}

/// Finds the topics, queues and schedules that send to a queue. [`Feeds::more`] is also set if a group has not told
/// them within half a second.
pub async fn feeds(node: &dyn Call, groups: u32, queue: &str) -> Feeds {
    let dead_to = match tokio::time::timeout(FEEDS_PATIENCE, show_one(node, queue)).await {
        Ok(Ok(shown)) => shown.profile.unwrap_or_default().dead_to,
        Ok(Err(_)) | Err(_) => return Feeds { more: true, ..Feeds::default() },
    };
    let list = |group| tokio::time::timeout(FEEDS_PATIENCE, ask(node, ListFeeds::new(group, queue, &dead_to)));
    let mut all = Feeds::default();
    for result in join_all((0..groups).map(list)).await {
        let Ok(Ok(of_group)) = result else {
            all.more = true;
            continue;
        };
        all.more |= of_group.more;
        of_group.feeds.into_iter().for_each(|feed| all.add(feed));
    }
    all
}

/// Lists the queues of all groups by name. Each partition has a line of its own.
///
/// # Errors
/// Those of `ListQueues`.
pub async fn list(node: &dyn Call, groups: u32) -> Result<Vec<QueueLine>, Error> {
    let mut lines: Vec<QueueLine> = Vec::new();
    for group in 0..groups {
        let mut next = Some(String::new());
        while let Some(after) = next {
            let page = ask(node, ListQueues { group, after }).await?;
            next = page.queues.last().filter(|_| page.more).map(|line| line.queue.clone());
            lines.extend(page.queues);
        }
    }
    lines.shared_sort_by(|one, other| one.queue.cmp(&other.queue));
    Ok(lines)
}

/// Reads the first page of messages that follows `peek.after` in partition `from`.
///
/// # Errors
/// Those of `Peek`; `QueuePartitioned` for an `after` without `from`, because an id belongs to one partition.
pub async fn peek(node: &dyn Call, peek: &Peek, from: Option<u32>) -> Result<Page, Error> {
    let count = match page(node, peek.clone(), None).await {
        Ok(page) => return Ok(page),
        Err(error) => count_in_refusal(&error).filter(|_| from.is_some() || peek.after == 0).ok_or(error)?,
    };
    let mut after = peek.after;
    for number in from.unwrap_or(0)..count {
        let of_partition = Peek { queue: partition_name(&peek.queue, number), after, ..peek.clone() };
        let page = page(node, of_partition, Some(number)).await?;
        if page.next.is_some() || !page.messages.is_empty() {
            return Ok(Page { next: page.next.or((number + 1 < count).then_some((number + 1, 0))), ..page });
        }
        after = 0;
    }
    Ok(Page::default())
}

async fn page(node: &dyn Call, peek: Peek, partition: Option<u32>) -> Result<Page, Error> {
    let after = peek.after;
    let peeked = ask(node, peek).await?;
    let last = peeked.messages.last().map_or(after, |last| last.id);
    Ok(Page { messages: peeked.messages, partition, next: peeked.more.then_some((partition.unwrap_or(0), last)) })
}

/// Explains why a queue, a message or a consumer makes no progress, for each partition.
///
/// # Errors
/// Those of `ExplainQueue`.
pub async fn explain(node: &dyn Call, queue: &str, about: &About) -> Result<Vec<Explanation>, Error> {
    let count = match partition_count(node, queue).await {
        Ok(count) => count,
        Err(error) if error.code.outcome() == Outcome::Refused => return Err(error),
        // A group without a quorum shows nothing, but the node still explains that.
        Err(_) => 1,
    };
    let queues = if count > 1 { partition_names(queue, count) } else { vec![queue.to_owned()] };
    let answers = call_each(node, &queues, |queue| ExplainQueue { queue, about: about.clone() }.into()).await?;
    let mut all = Vec::new();
    for ((number, queue), response) in (0..).zip(queues).zip(answers) {
        let explained = answer::<ExplainQueue>(response)?;
        all.push(Explanation { queue, partition: (count > 1).then_some(number), explained });
    }
    Ok(all)
}

/// The name of a cause without its fields, such as `HeldByKey`.
pub fn cause_name(cause: &Cause) -> String {
    format!("{cause:?}").split([' ', '{', '(']).next().unwrap_or_default().to_owned()
}

//! The dead messages and the consumers of a queue, over all its partitions.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::{Call, Page, answer, ask, call_each, count_in_refusal, partition_names};
use crate::cause::cause_of;
use crate::command::Rpc;
use crate::error::Error;
use crate::limits::{CONSUMERS_LISTED_MAX, DEAD_GROUPS_MAX, DEQUEUE_BYTES_MAX};
use crate::placement::partition_name;
use crate::queue::{
    ConsumerLine, Consumers, CountDead, DeadGroup, FindDead, ListConsumers, ListSources, MessageState, Peek,
};
use crate::small_code::SharedSort;

/// The dead messages of a queue by reason and note.
#[derive(Clone, Debug, Default)]
pub struct DeadGroups {
    /// The largest first. Each has the partition of its ids, if the queue has several.
    pub groups: Vec<(DeadGroup, Option<u32>)>,
    /// Whether the queue has dead messages that these groups do not count.
    pub more: bool,
}

/// The answer of a queue, or those of its partitions with their numbers.
pub(super) async fn ask_parts<R: Rpc>(
    node: &dyn Call,
    queue: &str,
    request: &(dyn Fn(String) -> R + Sync),
) -> Result<Vec<(R::Answer, Option<u32>)>, Error> {
    let count = match ask(node, request(queue.to_owned())).await {
        Ok(whole) => return Ok(vec![(whole, None)]),
        Err(error) => count_in_refusal(&error).ok_or(error)?,
    };
    let responses = call_each(node, &partition_names(queue, count), |queue| request(queue).into()).await?;
    (0..).zip(responses).map(|(number, response)| Ok((answer::<R>(response)?, Some(number)))).collect()
}

/// Counts the newest dead messages of each partition by reason and note.
///
/// # Errors
/// Those of `CountDead`.
pub async fn dead_groups(node: &dyn Call, queue: &str) -> Result<DeadGroups, Error> {
    let (mut merged, mut more) = (BTreeMap::new(), false);
    let parts = ask_parts(node, queue, &|queue| CountDead { queue }).await?;
    let by_cause = parts.len() > 1;
    for (counted, partition) in parts {
        more |= counted.more;
        for group in counted.groups {
            let empty = || (DeadGroup { count: 0, ..group.clone() }, partition);
            let cause = if by_cause { cause_of(&group.note) } else { group.note.clone() };
            let all = merged.entry((group.reason, cause.clone())).or_insert_with(empty);
            let (count, note) =
                (all.0.count + group.count, if all.0.note == group.note { group.note.clone() } else { cause });
            if group.newest_ms > all.0.newest_ms {
                *all = (group, partition);
            }
            (all.0.count, all.0.note) = (count, note);
        }
    }
    let mut groups = Vec::from_iter(merged.into_values());
    groups.shared_sort_by_key(|(group, _)| Reverse((group.count, group.newest_ms)));
    more |= groups.len() > DEAD_GROUPS_MAX;
    groups.truncate(DEAD_GROUPS_MAX);
    Ok(DeadGroups { groups, more })
}

/// Reads the first page of matching dead messages that follows `find.after` in partition `from`. The search goes on
/// until it has found one or `has_time` returns false, so a page may be empty although more follow.
///
/// # Errors
/// Those of `FindDead` and `Peek`.
pub async fn peek_dead(
    node: &dyn Call,
    find: &FindDead,
    from: u32,
    has_time: &(dyn Fn() -> bool + Sync),
) -> Result<Page, Error> {
    let (mut request, mut partition, mut count) = (find.clone(), None, 1);
    loop {
        let found = match ask(node, request.clone()).await {
            Ok(found) => found,
            Err(error) => {
                count = count_in_refusal(&error).filter(|_| partition.is_none()).ok_or(error)?;
                if from >= count {
                    return Ok(Page::default());
                }
                (request.queue, partition) = (partition_name(&find.queue, from), Some(from));
                continue;
            }
        };
        let number = partition.unwrap_or(0);
        let next = found.next.map(|id| (number, id)).or((number + 1 < count).then_some((number + 1, 0)));
        match next {
            Some((number, after)) if found.ids.is_empty() && has_time() => {
                partition = partition.and(Some(number));
                request.queue = partition.map_or(request.queue, |number| partition_name(&find.queue, number));
                request.after = after;
            }
            _ => return fill(node, &request.queue, &found.ids, Page { messages: Vec::new(), partition, next }).await,
        }
    }
}

/// Adds those of the messages to a page that are still dead, until their bodies fill it.
async fn fill(node: &dyn Call, queue: &str, ids: &[u64], mut page: Page) -> Result<Page, Error> {
    let mut bytes = 0;
    for id in ids {
        let after = id.saturating_sub(1);
        if bytes >= DEQUEUE_BYTES_MAX {
            page.next = Some((page.partition.unwrap_or(0), after));
            break;
        }
        let peek = Peek { queue: queue.to_owned(), state: MessageState::Dead, after, count_max: 1 };
        if let Some(message) = ask(node, peek).await?.messages.pop().filter(|message| message.id == *id) {
            bytes += message.body.len();
            page.messages.push(message);
        }
    }
    Ok(page)
}

/// Lists the consumers of a queue.
///
/// # Errors
/// Those of `ListConsumers`.
pub async fn consumers(node: &dyn Call, queue: &str) -> Result<Consumers, Error> {
    let (mut merged, mut more) = (BTreeMap::<String, ConsumerLine>::new(), false);
    for (part, _) in ask_parts(node, queue, &|queue| ListConsumers { queue }).await? {
        more |= part.more;
        for line in part.consumers {
            let all = merged.entry(line.consumer).or_default();
            all.in_flight += line.in_flight;
            // A consumer waits at every partition.
            all.waiting = all.waiting.max(line.waiting);
        }
    }
    more |= merged.len() > CONSUMERS_LISTED_MAX;
    let lines = merged.into_iter().take(CONSUMERS_LISTED_MAX).map(|(consumer, line)| ConsumerLine { consumer, ..line });
    Ok(Consumers { consumers: lines.collect(), more })
}

/// Lists the queues whose dead messages move to this one, up to a page from each group.
///
/// # Errors
/// Those of `ListSources`.
pub async fn sources(node: &dyn Call, groups: u32, queue: &str) -> Result<Vec<String>, Error> {
    let mut all = Vec::new();
    for group in 0..groups {
        all.extend(ask(node, ListSources { group, queue: queue.to_owned(), after: String::new() }).await?.queues);
    }
    all.sort_unstable();
    Ok(all)
}

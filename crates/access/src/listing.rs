//! Lists the queues, topics, locks, keys and the like that a client's permissions cover, if they cover only a part.
//!
//! The authorizer asks the node for ordinary pages, keeps the granted names, and skips ahead to the next permission. So
//! the replicas know nothing of permissions, and the cost grows with the permissions and not with the names of others.
//!
//! # Invariants
//! - A page has granted names only, and is full unless it is the last one. So its last name is the cursor, as on any
//!   other page, and `more` says nothing about the names of others.
//!
//! # Caveats
//! - A page may consist of several reads, each of which is linearizable by itself.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::BoxFuture;
use trine_gateway::paging::Listing;
use trine_protocol::cache::Keys;
use trine_protocol::limits::{NAME_BYTES_MAX, SCHEDULES_LISTED_MAX};
use trine_protocol::lock::{FencePage, LockPage};
use trine_protocol::needs::{Action, Need};
use trine_protocol::operations::{Call, answer};
use trine_protocol::queue::{ListSchedules, ListSources, Losses, Queues, RankQueues, Schedules, Sources, Topics};
use trine_protocol::small_code::SharedSort;
use trine_protocol::{Error, ErrorCode, Request, Response};

use super::permission::Names;
use super::{Permission, missing, ranking};

/// The names under a prefix that a client may look at.
#[derive(Debug)]
pub(super) struct Visible {
    action: Action,
    permissions: Vec<Permission>,
    /// Ranges of names that together contain every granted name, ordered by their first name.
    ranges: Vec<Names>,
}

impl Visible {
    /// None unless the request is a listing of which the permissions cover a part, and not the whole.
    pub(super) fn of(request: &Request, permissions: &[Permission]) -> Option<Self> {
        let [need @ Need::OnAll(action, prefix)] = request.needs()[..] else { return None };
        // Returns None if nothing is missing: the client may see the whole listing.
        missing(permissions, &[need])?;
        let mut ranges: Vec<Names> = permissions.iter().flat_map(|permission| permission.ranges(action)).collect();
        ranges.retain(|range| range.first().starts_with(prefix) || range.has(prefix));
        ranges.shared_sort_by(|one, other| one.first().cmp(other.first()));
        (!ranges.is_empty()).then(|| Self { action, permissions: permissions.to_vec(), ranges })
    }

    /// Answers a listing.
    pub(super) fn list<'a>(
        &'a self,
        node: &'a dyn Call,
        request: &'a Request,
        deadline: Duration,
    ) -> BoxFuture<'a, Result<Response, Error>> {
        Box::pin(async move {
            request.check()?;
            let late = |_| Error::new(ErrorCode::DeadlineExceeded, ErrorCode::DeadlineExceeded.meaning());
            tokio::time::timeout(deadline, self.answer(node, request)).await.map_err(late)?
        })
    }

    async fn answer(&self, node: &dyn Call, request: &Request) -> Result<Response, Error> {
        Ok(match request {
            Request::ListQueues(list) => {
                let (queues, more) = self.page(node, list, &list.after).await?;
                Response::ListQueues(Queues { queues, more })
            }
            Request::ListTopics(list) => {
                let (topics, more) = self.page(node, list, &list.after).await?;
                Response::ListTopics(Topics { topics, more })
            }
            Request::ListLosses(list) => {
                let (losses, more) = self.page(node, list, &list.after).await?;
                Response::ListLosses(Losses { losses, more })
            }
            Request::ListLocks(list) => {
                let (locks, more) = self.page(node, list, &list.after).await?;
                Response::ListLocks(LockPage { locks, more })
            }
            Request::ListFences(list) => {
                let (fences, more) = self.page(node, list, &list.after).await?;
                Response::ListFences(FencePage { fences, more })
            }
            Request::ListKeys(list) => {
                let (keys, more) = self.page(node, list, &list.after).await?;
                Response::ListKeys(Keys { keys, more })
            }
            Request::ListSchedules(list) => Response::ListSchedules(self.schedules(node, list).await?),
            Request::RankQueues(rank) => Response::RankQueues(ranking::rank(node, &self.permissions, rank).await?),
            other => return Err(Error::new(ErrorCode::Internal, format!("{} is no listing", other.command().name()))),
        })
    }

    /// The granted items after this name, and whether more follow.
    async fn page<L: Listing>(&self, node: &dyn Call, listing: &L, after: &str) -> Result<(Vec<L::Item>, bool), Error> {
        let (mut page, mut after) = (Vec::new(), after.to_owned());
        while let Some(from) = self.skip_ahead(&after) {
            let (items, more) = L::items(answer::<L>(node.call(listing.after(from).into()).await?)?);
            let Some(last) = items.last() else { break };
            after = L::name(last).to_owned();
            let is_granted =
                |item: &L::Item| missing(&self.permissions, &[Need::On(self.action, L::name(item))]).is_none();
            page.extend(items.into_iter().filter(is_granted));
            // The cursor is a name, so a page must not end between two losses of one queue.
            let begins_name = |index: &usize| L::name(&page[*index]) != L::name(&page[index - 1]);
            if let Some(end) = (L::ITEMS_MAX..page.len()).find(begins_name) {
                page.truncate(end);
                return Ok((page, true));
            }
            if !more {
                break;
            }
        }
        Ok((page, false))
    }

    /// Schedules are granted by their queue and ordered by their own name, so each range is listed by itself.
    async fn schedules(&self, node: &dyn Call, list: &ListSchedules) -> Result<Schedules, Error> {
        let mut all = BTreeMap::new();
        for range in &self.ranges {
            // One of the two begins with the other, so the greater one is the narrower.
            let queue_prefix = range.first().max(list.queue_prefix.as_str()).to_owned();
            let (mut list, mut granted) = (ListSchedules { queue_prefix, ..list.clone() }, 0);
            let mut more = list.queue_prefix.len() <= NAME_BYTES_MAX;
            while more && granted <= SCHEDULES_LISTED_MAX {
                let page = answer::<ListSchedules>(node.call(list.clone().into()).await?)?;
                more = page.more;
                for line in page.schedules {
                    (list.after_schedule, list.after_queue) = (line.schedule.clone(), line.queue.clone());
                    if missing(&self.permissions, &[Need::On(self.action, &line.queue)]).is_none() {
                        granted += 1;
                        all.insert((line.schedule.clone(), line.queue.clone()), line);
                    }
                }
            }
            while all.len() > SCHEDULES_LISTED_MAX + 1 {
                all.pop_last();
            }
        }
        let more = all.len() > SCHEDULES_LISTED_MAX;
        Ok(Schedules { schedules: all.into_values().take(SCHEDULES_LISTED_MAX).collect(), more })
    }

    /// A cursor with the same granted names behind it as `after`, and few others. None if no granted name can follow.
    fn skip_ahead(&self, after: &str) -> Option<String> {
        let is_ahead = |range: &&Names| after < range.first() || range.have_all(after);
        let next = self.ranges.iter().find(is_ahead)?;
        Some(just_before(next.first()).max(after.to_owned()))
    }
}

/// The next sources of a dead-letter queue that the client may look at. The page is empty only if none follow.
pub(super) async fn sources(
    node: &dyn Call,
    mut list: ListSources,
    may_look: impl Fn(&str) -> bool,
) -> Result<Sources, Error> {
    loop {
        let mut page = answer::<ListSources>(node.call(list.clone().into()).await?)?;
        list.after = page.queues.last().cloned().unwrap_or_default();
        page.queues.retain(|queue| may_look(queue));
        if !page.more || !page.queues.is_empty() {
            return Ok(page);
        }
    }
}

/// Whether the request lists names.
pub(super) fn is_listing(request: &Request) -> bool {
    use Request::{ListFences, ListKeys, ListLocks, ListLosses, ListQueues, ListSchedules, ListTopics};
    matches!(request, ListQueues(_) | ListLocks(_) | ListFences(_) | ListKeys(_) | ListSchedules(_))
        || matches!(request, ListTopics(_) | ListLosses(_))
        || matches!(request, Request::RankQueues(RankQueues { within: None, .. }))
}

/// A cursor before this name, with hardly any name between the two.
fn just_before(name: &str) -> String {
    let mut before = name.to_owned();
    if let Some(previous) = before.pop().and_then(|last| ('\0'..last).next_back()) {
        before.push(previous);
        if before.len() + char::MAX.len_utf8() <= NAME_BYTES_MAX {
            before.push(char::MAX);
        }
    }
    before
}

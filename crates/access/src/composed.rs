//! Answers that the node puts together from requests to all groups. Each of those has the permissions of the client, so
//! the answer names nothing that the client may not see.

use std::time::Duration;

use trine_protocol::cache::WatchPrefix;
use trine_protocol::operations::{self, Call, ask};
use trine_protocol::queue::{About, Cause, ExplainQueue, ExplainedQueue, Feed, Feeds, FurtherCause};
use trine_protocol::{Error, Request, Response};

/// A watch ends this long before its deadline, which leaves time for its last listing.
const LAST_LISTING: Duration = Duration::from_millis(250);

/// The node, for one request.
pub(super) struct Node<'a> {
    pub(super) as_client: &'a dyn Call,
    pub(super) unchecked: &'a dyn Call,
    pub(super) groups: u32,
    pub(super) deadline: Duration,
}

/// Whether a request is for [`Node::answer`].
pub(super) fn is_composed(request: &Request) -> bool {
    matches!(
        request,
        Request::WatchPrefix(_) | Request::ExplainQueue(ExplainQueue { about: About::Queue | About::Consumer(_), .. })
    )
}

impl Node<'_> {
    pub(super) async fn answer(&self, request: Request) -> Result<Response, Error> {
        match request {
            Request::WatchPrefix(watch) => self.watch(watch).await,
            Request::ExplainQueue(explain) => self.explain(explain).await,
            other => self.as_client.call(other).await,
        }
    }

    async fn watch(&self, mut watch: WatchPrefix) -> Result<Response, Error> {
        watch.check()?;
        let left_ms = self.deadline.saturating_sub(LAST_LISTING).as_millis();
        watch.wait_ms = watch.wait_ms.min(left_ms.try_into().unwrap_or(u32::MAX));
        // The permission to list keys is enough, because the client gets only a hash of their versions.
        let reader = Some(self.unchecked);
        operations::poll_prefix(self.as_client, reader, self.groups, &watch).await.map(Response::WatchPrefix)
    }

    async fn explain(&self, explain: ExplainQueue) -> Result<Response, Error> {
        let queue = explain.queue.clone();
        let mut explained = ask(self.as_client, explain).await?;
        // Without a quorum, that answer has taken most of the deadline.
        if !matches!(explained.causes.first(), Some(Cause::NoQuorum { .. })) {
            let feeds = operations::probe(operations::feeds(self.as_client, self.groups, &queue));
            add_feeds(&mut explained, &tokio::time::timeout(self.deadline / 2, feeds).await.unwrap_or_default());
        }
        Ok(Response::ExplainQueue(explained))
    }
}

/// Adds the feeds at which messages wait. If the queue has nothing to deliver, they are the main cause.
fn add_feeds(explained: &mut ExplainedQueue, feeds: &Feeds) {
    let cause = |feed: &Feed| FurtherCause { kind: "Feed".to_owned(), sentence: feed.to_string(), ends_in_ms: 0 };
    let causes = Vec::from_iter(feeds.feeds.iter().filter(|feed| feed.waiting > 0).map(cause));
    let Some(first) = causes.first() else { return };
    let denies_feeds = |cause: &Cause| matches!(cause, Cause::NothingReady { in_ms: 0 } | Cause::NoQueue);
    let is_main_cause = explained.causes.first().is_some_and(denies_feeds);
    explained.causes.retain(|cause| !denies_feeds(cause));
    if is_main_cause {
        explained.summary.clone_from(&first.sentence);
        explained.further.splice(0..0, causes);
    } else {
        explained.further.extend(causes);
    }
}

//! Listings of clients whose permissions cover a part of the names.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use trine_gateway::{CallOptions, Gateway, Pushes};
use trine_protocol::cache::{Keys, ListKeys};
use trine_protocol::cluster::NodeStatus;
use trine_protocol::limits::KEYS_MAX;
use trine_protocol::lock::{ListLocks, LockPage, LockView};
use trine_protocol::queue::{ListLosses, ListQueues, Loss, Losses, QueueLine, Queues};
use trine_protocol::{Error, ErrorCode, Request, Response};

use crate::Authorizer;

/// A node that has a queue, a lock and a key of each name.
#[derive(Clone, Default)]
struct Named {
    names: Arc<BTreeSet<String>>,
    reads: Arc<AtomicUsize>,
}

impl Named {
    fn page<T>(&self, prefix: &str, after: &str, item: fn(String) -> T) -> (Vec<T>, bool) {
        self.reads.fetch_add(1, Ordering::Relaxed);
        let later = self.names.range::<str, _>((Bound::Excluded(after), Bound::Unbounded));
        let mut names = later.filter(|name| name.starts_with(prefix));
        (names.by_ref().take(KEYS_MAX).cloned().map(item).collect(), names.next().is_some())
    }
}

impl Gateway for Named {
    async fn call(&self, request: Request, _: CallOptions) -> Result<Response, Error> {
        request.check()?;
        Ok(match request {
            Request::ListQueues(list) => {
                let (queues, more) = self.page("", &list.after, |queue| QueueLine { queue, ..QueueLine::default() });
                Response::ListQueues(Queues { queues, more })
            }
            Request::ListLosses(list) => {
                let three_losses = |queue| vec![Loss { queue, ..Loss::default() }; 3];
                let (losses, more) = self.page(&list.prefix, &list.after, three_losses);
                Response::ListLosses(Losses { losses: losses.concat(), more })
            }
            Request::ListLocks(list) => {
                let view = |lock| LockView { lock, holder: None, holders: 0, waiters: 0, waited_ms: 0 };
                let (locks, more) = self.page(&list.prefix, &list.after, view);
                Response::ListLocks(LockPage { locks, more })
            }
            Request::ListKeys(list) => {
                let (keys, more) = self.page(&list.prefix, &list.after, |key| key);
                Response::ListKeys(Keys { keys, more })
            }
            other => panic!("{other:?}"),
        })
    }

    fn listen(&self, _: u64) -> Option<Pushes> {
        None
    }

    fn status(&self) -> NodeStatus {
        panic!("nobody asks in these tests")
    }

    fn readiness(&self) -> Result<(), String> {
        Ok(())
    }

    fn metrics(&self) -> String {
        String::new()
    }
}

/// All pages of a client that may look at these names.
async fn list(node: &Named, service: &str, granted: &[&str], prefix: &str) -> Result<Vec<String>, ErrorCode> {
    let mut may: Vec<String> = granted.iter().map(|names| format!("{service}:look {names}")).collect();
    may.extend(["queue:send *", "lock:hold *", "cache:read *"].map(String::from));
    let authorizer = Authorizer::new(node.clone(), Some(super::access("enforce", &may)));
    let mut all: Vec<String> = Vec::new();
    loop {
        let (prefix, after) = (prefix.to_owned(), all.last().cloned().unwrap_or_default());
        let request = match service {
            "queue" => Request::from(ListQueues { group: 0, after }),
            "lock" => ListLocks { group: 0, prefix, after }.into(),
            _ => ListKeys { group: 0, prefix, after }.into(),
        };
        let (page, more): (Vec<String>, _) =
            match authorizer.call(request, CallOptions::default()).await.map_err(|it| it.code)? {
                Response::ListQueues(page) => (page.queues.into_iter().map(|it| it.queue).collect(), page.more),
                Response::ListLocks(page) => (page.locks.into_iter().map(|it| it.lock).collect(), page.more),
                Response::ListKeys(page) => (page.keys, page.more),
                other => panic!("{other:?}"),
            };
        assert!(if more { page.len() == KEYS_MAX } else { all.is_empty() || !page.is_empty() }, "{granted:?}");
        all.extend(page);
        if !more {
            return Ok(all);
        }
    }
}

fn node() -> Named {
    let teams = [("a/", 2_500), ("b/", 20_000), ("c/", 1_000), ("d/", 3), ("q", 1_500), ("\u{e000}", 2)];
    let many = teams.into_iter().flat_map(|(team, count)| (0..count).map(move |number| format!("{team}{number}")));
    let single = ["a", "a.", "q", "q#1", "q#12", "q#x", "q!", "z", "z\0"].map(String::from);
    Named { names: Arc::new(many.chain(single).chain(["y".repeat(512)]).collect()), ..Named::default() }
}

#[tokio::test]
async fn a_client_lists_exactly_the_names_of_its_permissions() {
    let (node, longest) = (node(), "y".repeat(512));
    let cases: [&[&str]; 8] = [
        &["a/*"],
        &["c/*"],
        &["d/*", "a/*", "c/*"],
        &["a/1*", "a/*", "a/17", "a"],
        &["b/19999", "b/7", "q", "z"],
        &["nothing", "none*"],
        &["\u{e000}*", "z\0"],
        &[&longest],
    ];
    for (granted, service) in cases.into_iter().flat_map(|it| ["queue", "lock", "cache"].map(|service| (it, service))) {
        let is_granted = |name: &&String| {
            let whole =
                if service == "queue" && ["q#1", "q#12"].contains(&name.as_str()) { "q" } else { name.as_str() };
            granted.iter().any(|it| it.strip_suffix('*').map_or(*it == whole, |start| name.starts_with(start)))
        };
        let want: Vec<String> = node.names.iter().filter(is_granted).cloned().collect();
        assert_eq!(list(&node, service, granted, "").await, Ok(want), "{service}: {granted:?}");
    }
}

#[tokio::test]
async fn a_prefix_narrows_the_list_and_a_foreign_one_is_refused() {
    let node = node();
    for service in ["lock", "cache"] {
        assert_eq!(list(&node, service, &["d/1*", "d/2", "a/*"], "d").await.unwrap(), ["d/1", "d/2"]);
        assert_eq!(list(&node, service, &["a/*", "b"], "b/").await, Err(ErrorCode::Forbidden));
        assert_eq!(list(&node, service, &[], "").await, Err(ErrorCode::Forbidden));
    }
}

#[tokio::test]
async fn the_names_of_others_are_skipped_and_not_read() {
    let node = node();
    assert_eq!(list(&node, "queue", &["a", "d/*"], "").await.unwrap().len(), 4);
    assert_eq!(node.reads.load(Ordering::Relaxed), 2);
}

#[tokio::test]
async fn a_page_has_all_losses_of_its_last_queue() {
    let names = (0..400).map(|number| format!("own/{number:03}")).collect();
    let node = Named { names: Arc::new(names), reads: Arc::default() };
    let authorizer = Authorizer::new(node, Some(super::access("enforce", &["queue:look own/*".to_owned()])));
    let answer = authorizer.call(ListLosses::new(0, "").into(), CallOptions::default()).await;
    let Ok(Response::ListLosses(page)) = answer else { panic!("{answer:?}") };
    assert_eq!((page.losses.len(), page.more), (1_002, true));
}

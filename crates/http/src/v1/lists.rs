//! Lists queues, locks, fences and keys. Each group has a part of them, and a page is the first names of all parts.

use std::collections::BTreeMap;

use trine_protocol::cache::ListKeys;
use trine_protocol::limits::{
    FENCES_LISTED_MAX, KEY_BYTES_MAX, KEYS_MAX, LOCKS_SHOWN_MAX, NAME_BYTES_MAX, QUEUES_LISTED_MAX,
};
use trine_protocol::lock::{FenceView, ListFences, ListLocks, LockView};
use trine_protocol::operations::{mismatch, with_kinds};
use trine_protocol::queue::ListQueues;
use trine_protocol::{Error, Request, Response};

use super::cache::KEY;
use super::common::{LOCK, TOKEN};
use super::form::{Form, Items, NUMBER, Plain, Shown, TEXT, range, text};
use super::json::{Encoding, Json};
use super::locks::{HOLDER, HOLDERS_TOTAL, IDENTITY, RESOURCE, WAITERS_TOTAL};
use super::node::Caller;
use super::queries::QUEUE_SUMMARY;
use super::topics::TOPIC_SUMMARY;

/// Names on a page. With more than a group lists at once, some would be skipped.
const PAGE_MAX: usize = 1_000;
const _: () = assert!(PAGE_MAX <= KEYS_MAX && PAGE_MAX <= LOCKS_SHOWN_MAX && PAGE_MAX <= QUEUES_LISTED_MAX);
const _: () = assert!(PAGE_MAX <= FENCES_LISTED_MAX);

const PREFIX: &str = "The start of the names.";
const AFTER: &str = "`next` of the page before.";
const COUNT_MAX: Form = range(1, PAGE_MAX as u32).about("The most names; by default 1,000.");
pub(super) const NEXT: Form = TEXT.about("Present if more follow.");

/// The names that a request asks for.
#[derive(Default)]
pub(super) struct Window {
    prefix: String,
    after: String,
    count_max: usize,
}

/// Its items are written as they come, because their bytes count as the request's memory.
pub(super) struct Page {
    pub(super) items: Vec<Json>,
    pub(super) next: Option<String>,
}

pub(super) const fn items<T>(of: &'static Shown<T>) -> Form<Items<Plain>> {
    Form::new(of.list().kind, Items(Plain)).about("Ordered by name.")
}

requests! {
    OF_NAMES = Window(window: Window) { after?: text(NAME_BYTES_MAX), AFTER; count_max = PAGE_MAX: COUNT_MAX };
    pub(super) OF_PREFIX = PrefixWindow(window: Window) { prefix?: text(NAME_BYTES_MAX), PREFIX; ..OF_NAMES };
}

answers! {
    LOCK_SUMMARY = LockSummary(view: LockView) {
        lock: LOCK;
        holder?: HOLDER, "The oldest grant.";
        holders_total: HOLDERS_TOTAL => view.holders;
        waiters_total: WAITERS_TOTAL => view.waiters;
    };
    FENCE_SUMMARY = FenceSummary(view: FenceView) {
        resource: RESOURCE;
        token: TOKEN;
        left_ms?: NUMBER, "The rest of its time to live, if it has one.";
        identity?: IDENTITY;
    };
    KEY_SUMMARY = KeySummary(key: String) { *key: KEY };
}

routes! {
    /// Lists the queues and topics. Each partition is an item of its own.
    reads "/v1/queue/list" {
        example: r#"{"count_max": 100}"#,
        request: ListQueuesRequest(window: Window) { ..OF_NAMES },
        answer: QueuePage(page: Page) { items: items(&QUEUE_SUMMARY); next?: NEXT },
        execute: |caller| page(caller, window, |group, _, after| ListQueues { group, after }.into()).await?,
    }

    /// Lists the locks that are held, waited for or delayed.
    reads "/v1/lock/list" {
        example: r#"{"prefix": "rep"}"#,
        request: ListLocksRequest(window: Window) { ..OF_PREFIX },
        answer: LockPage(page: Page) { items: items(&LOCK_SUMMARY); next?: NEXT },
        execute: |caller| page(caller, window, |group, prefix, after| ListLocks { group, prefix, after }.into()).await?,
    }

    /// Lists the fences, each with its highest token.
    reads "/v1/lock/list-fences" {
        example: r#"{"prefix": "orders/"}"#,
        request: ListFencesRequest(window: Window) { ..OF_PREFIX },
        answer: FencePage(page: Page) { items: items(&FENCE_SUMMARY); next?: NEXT },
        execute: |caller| {
            page(caller, window, |group, prefix, after| ListFences { group, prefix, after }.into()).await?
        },
    }

    /// Lists keys. Those that were deleted a moment ago may be among them.
    reads "/v1/cache/list" {
        example: r#"{"prefix": "user:"}"#,
        request: ListKeysRequest(window: Window) {
            prefix?: text(KEY_BYTES_MAX), PREFIX;
            after?: text(KEY_BYTES_MAX), AFTER;
            count_max = PAGE_MAX: COUNT_MAX;
        },
        answer: KeyPage(page: Page) { items: items(&KEY_SUMMARY); next?: NEXT },
        execute: |caller| page(caller, window, |group, prefix, after| ListKeys { group, prefix, after }.into()).await?,
    }
}

pub(super) async fn page(
    caller: Caller<'_>,
    window: Window,
    request: fn(u32, String, String) -> Request,
) -> Result<Page, Error> {
    let (mut items, mut more) = (BTreeMap::new(), false);
    let mut memory = caller.node.memory();
    // One group at a time, so that only one page is kept while the request waits.
    for group in 0..caller.groups() {
        memory.hold(items.iter().map(|(name, item): (&String, &Json)| name.len() + item.bytes()).sum())?;
        let response = caller.node.call(request(group, window.prefix.clone(), window.after.clone())).await?;
        more |= add(caller, group, &mut items, response).await?;
        while items.len() > window.count_max {
            items.pop_last();
            more = true;
        }
    }
    let next = items.keys().next_back().filter(|_| more).cloned();
    Ok(Page { items: items.into_values().collect(), next })
}

/// Adds the page of one group, and returns whether the group has more.
async fn add(
    caller: Caller<'_>,
    group: u32,
    items: &mut BTreeMap<String, Json>,
    response: Response,
) -> Result<bool, Error> {
    fn item<T>(name: &str, form: Shown<T>, value: &T) -> (String, Json) {
        (name.to_owned(), form.render(value, Encoding::Text))
    }
    match response {
        Response::ListQueues(page) => {
            let lines = with_kinds(caller.node, group..group + 1, page.queues).await?;
            items.extend(lines.iter().map(|both @ (line, _)| item(&line.queue, QUEUE_SUMMARY, both)));
            Ok(page.more)
        }
        Response::ListTopics(page) => {
            items.extend(page.topics.iter().map(|line| item(&line.topic, TOPIC_SUMMARY, line)));
            Ok(page.more)
        }
        Response::ListLocks(page) => {
            items.extend(page.locks.iter().map(|view| item(&view.lock, LOCK_SUMMARY, view)));
            Ok(page.more)
        }
        Response::ListFences(page) => {
            items.extend(page.fences.iter().map(|view| item(&view.resource, FENCE_SUMMARY, view)));
            Ok(page.more)
        }
        Response::ListKeys(page) => {
            items.extend(page.keys.iter().map(|key| item(key, KEY_SUMMARY, key)));
            Ok(page.more)
        }
        other => Err(mismatch(&other)),
    }
}

//! Lists queues, locks, fences and keys. Each group has a part of them, and a page is the first names of all parts.

use std::collections::BTreeMap;

use trine_protocol::cache::ListKeys;
use trine_protocol::limits::{
    FENCES_LISTED_MAX, KEY_BYTES_MAX, KEYS_MAX, LOCKS_SHOWN_MAX, NAME_BYTES_MAX, QUEUES_LISTED_MAX,
};
use trine_protocol::lock::{ListFences, ListLocks};
use trine_protocol::operations::mismatch;
use trine_protocol::queue::ListQueues;
use trine_protocol::{Error, Request, Response};

use super::cache::KEY;
use super::common::{LOCK, TOKEN};
use super::input::Input;
use super::json::Json;
use super::locks::{HOLDER, IDENTITY, RESOURCE, TOTALS, holder};
use super::node::Caller;
use super::queries::{QUEUE_SUMMARY, summary};
use super::shape::{Kind, Member, NUMBER, Shape, list, optional, range, required, text};
use super::{Answer, Route};

/// Names on a page. With more than a group lists at once, some would be skipped.
const PAGE_MAX: usize = 1_000;
const _: () = assert!(PAGE_MAX <= KEYS_MAX && PAGE_MAX <= LOCKS_SHOWN_MAX && PAGE_MAX <= QUEUES_LISTED_MAX);
const _: () = assert!(PAGE_MAX <= FENCES_LISTED_MAX);

const COUNT_MAX: Member = optional("count_max", range(1, PAGE_MAX as u32), "The most names; by default 1,000.");
const NEXT: Member = optional("next", Kind::Text, "Present if more follow.");
const LOCK_SUMMARY: Shape =
    Shape::new("LockSummary", &[&[LOCK, optional("holder", HOLDER, "The oldest grant.")], TOTALS]);

const FENCE_SUMMARY: Shape = Shape::new(
    "FenceSummary",
    &[&[RESOURCE, TOKEN, optional("left_ms", NUMBER, "The rest of its time to live, if it has one."), IDENTITY]],
);

const fn prefix(bytes_max: usize) -> Member {
    optional("prefix", text(bytes_max), "The start of the names.")
}

const fn after(bytes_max: usize) -> Member {
    optional("after", text(bytes_max), "`next` of the page before.")
}

const fn items(of: &'static Kind) -> Member {
    required("items", list(of), "Ordered by name.")
}

pub(super) const ROUTES: &[Route] = &[
    Route {
        path: "/v1/queue/list",
        summary: "Lists the queues. Each partition is an item of its own.",
        changes: false,
        request: &Shape::new("ListQueuesRequest", &[&[after(NAME_BYTES_MAX), COUNT_MAX]]),
        example: r#"{"count_max": 100}"#,
        response: &Shape::new("QueuePage", &[&[items(&QUEUE_SUMMARY), NEXT]]),
        handler: |caller, input| Box::pin(page(caller, input, |group, _, after| ListQueues { group, after }.into())),
    },
    Route {
        path: "/v1/lock/list",
        summary: "Lists the locks that are held, waited for or delayed.",
        changes: false,
        request: &Shape::new("ListLocksRequest", &[&[prefix(NAME_BYTES_MAX), after(NAME_BYTES_MAX), COUNT_MAX]]),
        example: r#"{"prefix": "rep"}"#,
        response: &Shape::new("LockPage", &[&[items(&Kind::Object(&LOCK_SUMMARY)), NEXT]]),
        handler: |caller, input| {
            Box::pin(page(caller, input, |group, prefix, after| ListLocks { group, prefix, after }.into()))
        },
    },
    Route {
        path: "/v1/lock/list-fences",
        summary: "Lists the fences, each with its highest token.",
        changes: false,
        request: &Shape::new("ListFencesRequest", &[&[prefix(NAME_BYTES_MAX), after(NAME_BYTES_MAX), COUNT_MAX]]),
        example: r#"{"prefix": "orders/"}"#,
        response: &Shape::new("FencePage", &[&[items(&Kind::Object(&FENCE_SUMMARY)), NEXT]]),
        handler: |caller, input| {
            Box::pin(page(caller, input, |group, prefix, after| ListFences { group, prefix, after }.into()))
        },
    },
    Route {
        path: "/v1/cache/list",
        summary: "Lists keys. Those that were deleted a moment ago may be among them.",
        changes: false,
        request: &Shape::new("ListKeysRequest", &[&[prefix(KEY_BYTES_MAX), after(KEY_BYTES_MAX), COUNT_MAX]]),
        example: r#"{"prefix": "user:"}"#,
        response: &Shape::new("KeyPage", &[&[items(&Kind::Object(&Shape::new("KeySummary", &[&[KEY]]))), NEXT]]),
        handler: |caller, input| {
            Box::pin(page(caller, input, |group, prefix, after| ListKeys { group, prefix, after }.into()))
        },
    },
];

async fn page(caller: Caller<'_>, input: &mut Input, request: fn(u32, String, String) -> Request) -> Answer {
    let (prefix, after) = (input.text("prefix"), input.text("after"));
    let count_max = input.number_if("count_max").unwrap_or(PAGE_MAX);
    let (mut items, mut more) = (BTreeMap::new(), false);
    let mut share = caller.node.share();
    // One group at a time, so that only one page is kept while the request waits.
    for group in 0..caller.groups() {
        share.hold(items.iter().map(|(name, item): (&String, &Json)| name.len() + item.bytes()).sum())?;
        more |= add(&mut items, caller.call(request(group, prefix.clone(), after.clone())).await?)?;
        while items.len() > count_max {
            items.pop_last();
            more = true;
        }
    }
    let next = items.keys().next_back().filter(|_| more).cloned().unwrap_or_default();
    Ok(Json::new().list("items", &mut items.into_values()).text_if("next", &next).reply())
}

/// Adds the page of one group, and returns whether the group has more.
fn add(items: &mut BTreeMap<String, Json>, response: Response) -> Result<bool, Error> {
    match response {
        Response::ListQueues(page) => {
            items.extend(page.queues.iter().map(|line| (line.queue.clone(), summary(line))));
            Ok(page.more)
        }
        Response::ListLocks(page) => {
            for view in page.locks {
                let lock = Json::new().text("lock", &view.lock).object("holder", view.holder.as_ref().map(holder));
                items.insert(
                    view.lock,
                    lock.number("holders_total", view.holders).number("waiters_total", view.waiters),
                );
            }
            Ok(page.more)
        }
        Response::ListFences(page) => {
            for view in page.fences {
                let fence = Json::new().text("resource", &view.resource).number("token", view.token);
                items.insert(
                    view.resource,
                    fence.number_if("left_ms", view.left_ms).text_if("identity", &view.identity),
                );
            }
            Ok(page.more)
        }
        Response::ListKeys(page) => {
            items.extend(page.keys.iter().map(|key| (key.clone(), Json::new().text("key", key))));
            Ok(page.more)
        }
        other => Err(mismatch(&other)),
    }
}

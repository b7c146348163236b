//! Lists queues over all groups, by name. The token of the next page is the last name of this one.

use std::collections::BTreeSet;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::Value;
use trine_protocol::needs::Action;
use trine_protocol::operations::{Call, ask};
use trine_protocol::queue::{ListQueues, ListSources};

use super::context::Context;
use super::fault::{Fault, Kind};
use super::input::Input;
use super::output::object;
use super::queue::is_name;

const PAGE_MAX: u32 = 1_000;

struct Page {
    after: String,
    /// `MaxResults`. Only a request that gives it gets a `NextToken`.
    count: Option<u32>,
}

impl Page {
    fn read(input: Input<'_>) -> Result<Self, Fault> {
        let token = URL_SAFE_NO_PAD.decode(input.text("NextToken")?.unwrap_or_default()).ok();
        let after =
            token.and_then(|bytes| String::from_utf8(bytes).ok()).filter(|name| name.is_empty() || is_name(name));
        let after = after.ok_or_else(|| Kind::InvalidValue.of("NextToken has to be that of an earlier answer"))?;
        Ok(Self { after, count: input.number("MaxResults", 1..=PAGE_MAX)? })
    }

    fn len(&self) -> usize {
        self.count.unwrap_or(PAGE_MAX) as usize
    }

    fn answer(&self, cx: &Context<'_>, list: &str, names: &BTreeSet<String>) -> Value {
        let last = names.iter().nth(self.len() - 1).filter(|_| self.count.is_some() && names.len() > self.len());
        let urls = names.iter().take(self.len()).map(|name| cx.url(name)).collect();
        object([(list, urls), ("NextToken", last.map(|name| URL_SAFE_NO_PAD.encode(name)).into())])
    }
}

pub(super) async fn queues(cx: &Context<'_>, input: Input<'_>) -> Result<Value, Fault> {
    let (page, prefix) = (Page::read(input)?, input.text("QueueNamePrefix")?.unwrap_or_default());
    // A listing begins after its cursor, and a queue may be named just like the prefix. So the cursor is the prefix
    // without its last character. No name has more than 80.
    let mut before_prefix: String = prefix.chars().take(80).collect();
    before_prefix.pop();
    let mut names = BTreeSet::new();
    for group in 0..cx.groups {
        let (mut next, from_earlier_groups) = (Some(before_prefix.clone().max(page.after.clone())), names.len());
        // One more name shows whether a page follows, and the last one may yet turn out to have partitions.
        while let Some(after) = next.filter(|_| names.len() < from_earlier_groups + page.len() + 2) {
            let listed = cx.ask(ListQueues { group, after }).await?;
            let last = listed.queues.last().filter(|_| listed.more).map(|line| line.queue.clone());
            next = last.filter(|last| last.as_str() < prefix || last.starts_with(prefix));
            for line in listed.queues.into_iter().filter(|line| line.declared && line.queue.starts_with(prefix)) {
                // The first partition follows its queue in the same group.
                if let Some(partitioned) = line.queue.strip_suffix("#0") {
                    names.remove(partitioned);
                } else if is_name(&line.queue) {
                    names.insert(line.queue);
                }
            }
        }
    }
    Ok(page.answer(cx, "QueueUrls", &names))
}

pub(super) async fn sources(cx: &Context<'_>, input: Input<'_>) -> Result<Value, Fault> {
    let (page, target) = (Page::read(input)?, cx.queue(cx.name(input, Action::QueueLook)?).await?);
    Ok(page.answer(cx, "queueUrls", &sources_of(cx, cx.node, target.name(), &page.after, page.len()).await?))
}

/// The first queues after a name whose dead messages move to `target`: more than `count`, if there are so many.
pub(super) async fn sources_of(
    cx: &Context<'_>,
    node: &dyn Call,
    target: &str,
    after: &str,
    count: usize,
) -> Result<BTreeSet<String>, Fault> {
    let mut names = BTreeSet::new();
    for group in 0..cx.groups {
        let (mut next, from_earlier_groups) = (Some(after.to_owned()), names.len());
        while let Some(after) = next.filter(|_| names.len() <= from_earlier_groups + count) {
            let listed = ask(node, ListSources { group, queue: target.to_owned(), after }).await?;
            next = listed.queues.last().filter(|_| listed.more).cloned();
            names.extend(listed.queues.into_iter().filter(|name| is_name(name)));
        }
    }
    Ok(names)
}

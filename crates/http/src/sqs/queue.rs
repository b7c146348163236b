//! Reads a queue, and remembers the settings that messages need, so that a send or a receive is one command.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use trine_protocol::operations::ask;
use trine_protocol::queue::{IfQueue, Policy, Profile, QueueLine, ShowQueue};

use super::attributes::{self, NOT_BEFORE};
use super::context::Context;
use super::fault::{Fault, Kind};

/// Queues whose settings a node remembers, in about 200 bytes each. With one more it forgets them all.
const KNOWN_QUEUES_MAX: usize = 16_384;
pub(super) const NAME_RULE: &str = "1 to 80 letters, digits, '-' and '_'";

/// Whether a text follows [`NAME_RULE`].
pub(super) fn is_word(text: &str) -> bool {
    (1..=80).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}

pub(super) fn is_name(name: &str) -> bool {
    name.len() <= 80 && is_word(name.strip_suffix(".fifo").unwrap_or(name))
}

pub(super) fn is_fifo(name: &str) -> bool {
    name.strip_suffix(".fifo").is_some()
}

pub(super) fn no_queue(name: &str) -> Fault {
    Kind::NoQueue.of(format!("queue '{name:.80}' does not exist: create it with CreateQueue, or declare it"))
}

/// A declared queue.
#[derive(Debug, Default)]
pub(super) struct Queue {
    pub(super) line: QueueLine,
    pub(super) policy: Policy,
    pub(super) profile: Profile,
}

/// The settings of a queue that sends and receives depend on.
#[derive(Clone, Copy, Debug)]
pub(super) struct Settings {
    pub(super) unchanged: IfQueue,
    pub(super) delay_seconds: u32,
    pub(super) wait_seconds: u32,
    pub(super) bytes_max: usize,
    pub(super) hides_nothing: bool,
    pub(super) dedup_by_content: bool,
    pub(super) dedup_by_group: bool,
    pub(super) not_before_ms: u64,
}

impl Queue {
    pub(super) fn name(&self) -> &str {
        &self.line.queue
    }

    /// The condition that it is still as it was read.
    pub(super) fn unchanged(&self) -> IfQueue {
        IfQueue::Version(self.profile.version)
    }

    pub(super) fn settings(&self) -> Settings {
        let value = |name| attributes::value(self, name).unwrap_or_default();
        let number = |name| value(name).parse::<u32>().unwrap_or(0);
        Settings {
            unchanged: self.unchanged(),
            delay_seconds: number("DelaySeconds"),
            wait_seconds: number("ReceiveMessageWaitTimeSeconds"),
            bytes_max: number("MaximumMessageSize") as usize,
            hides_nothing: number("VisibilityTimeout") == 0,
            dedup_by_content: value("ContentBasedDeduplication") == "true",
            dedup_by_group: value("DeduplicationScope") == "messageGroup",
            not_before_ms: self.profile.attribute(NOT_BEFORE).and_then(|ms| ms.parse().ok()).unwrap_or(0),
        }
    }
}

/// The settings that this node has read last.
#[derive(Debug, Default)]
pub(super) struct Known {
    by_name: Mutex<BTreeMap<String, Settings>>,
}

impl Known {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Settings>> {
        self.by_name.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// They may be out of date, so they are no ground for a refusal.
    pub(super) fn get(&self, name: &str) -> Option<Settings> {
        self.lock().get(name).copied()
    }
}

impl Context<'_> {
    /// Reads a queue, whatever the client may do. None if it is not declared.
    pub(super) async fn declared(&self, name: &str) -> Result<Option<Queue>, Fault> {
        let shown = ask(self.unchecked, ShowQueue { queue: name.to_owned() }).await?;
        let profile = *shown.profile.unwrap_or_default();
        Ok(shown.policy.map(|policy| Queue { line: shown.line, policy: *policy, profile }))
    }

    /// The same for a queue that SQS can use.
    pub(super) async fn find(&self, name: &str) -> Result<Option<Queue>, Fault> {
        Ok(self.declared(name).await?.filter(|queue| queue.policy.partitions <= 1))
    }

    pub(super) async fn queue(&self, name: &str) -> Result<Queue, Fault> {
        self.find(name).await?.ok_or_else(|| no_queue(name))
    }

    /// Reads the settings of a queue, and remembers them.
    pub(super) async fn settings(&self, name: &str) -> Result<Settings, Fault> {
        let settings = self.find(name).await?.map(|queue| queue.settings());
        let mut known = self.endpoint.known.lock();
        known.remove(name);
        if known.len() >= KNOWN_QUEUES_MAX {
            known.clear();
        }
        known.extend(settings.map(|settings| (name.to_owned(), settings)));
        settings.ok_or_else(|| no_queue(name))
    }
}

/// Repeats a step for as long as the queue changes between its read and its command.
macro_rules! until_unchanged {
    ($cx:expr, $step:expr) => {
        loop {
            match $step {
                Err(Fault { kind: Kind::Changed, .. }) if $cx.has_time() => {}
                result => break result,
            }
        }
    };
}

pub(super) use until_unchanged;

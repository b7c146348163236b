//! Message bodies. A body is in the log entry that enqueued it, and moves to the state store when that entry is
//! compacted.
//!
//! The headers of a message follow its body in the same value, as MessagePack. The queue knows the length of each body
//! anyway, so headers take no memory while their message waits.

use std::collections::BTreeMap;

use bytes::Bytes;
use trine_primitives::ids::Index;
use trine_primitives::record;
use trine_protocol::queue::{Header, Submit};
use trine_queue as queue;
use trine_raft::Entry;

use crate::machine::command::{Command, Operation};
pub use trine_primitives::record::body_key;

/// The contents of messages, by their ids.
pub(crate) type Contents = BTreeMap<Index, Content>;

/// The parts of a message that are on disk only.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Content {
    pub(crate) body: Bytes,
    pub(crate) headers: Vec<Header>,
}

impl Content {
    /// The content in an entry, if the entry enqueues a single message.
    pub(crate) fn of(entry: &Entry) -> Option<Self> {
        let of_job = |job: Submit| Self { body: job.enqueue.body, headers: job.headers };
        let mut operation = match record::decode::<Command>(&[], &entry.data).ok()? {
            Command::Once(once) | Command::OnceBeforeGap(once, _) => once.operation,
            Command::Fire(firing) => return firing.job.map(of_job),
            _ => return None,
        };
        if let Operation::Queue(queue::Command::Submit(job)) = operation {
            return Some(of_job(job));
        }
        if let Operation::Queue(queue::Command::SubmitFenced(fenced)) = operation {
            return Some(of_job(*fenced.job));
        }
        if let Operation::Queue(queue::Command::SendJob(send)) = operation {
            return Some(of_job(send.into_job()));
        }
        if let Operation::Queue(queue::Command::BeginCall(call)) = operation {
            return call.job.map(|job| of_job(*job));
        }
        let enqueue = operation.enqueue_mut()?;
        let body = std::mem::take(&mut enqueue.body);
        let headers = operation.transact().map(|transact| transact.headers.clone()).unwrap_or_default();
        Some(Self { body, headers })
    }

    /// A value of a job, which has no headers.
    pub(crate) fn of_value(value: &Bytes) -> Self {
        Self { body: value.clone(), headers: Vec::new() }
    }

    /// The value for the state store.
    pub(crate) fn into_stored(self) -> Vec<u8> {
        let mut stored = Vec::from(self.body);
        if !self.headers.is_empty() {
            stored.extend(record::encode(&self.headers));
        }
        stored
    }

    /// Reads back the value of a message whose body has this length.
    pub(crate) fn from_stored(stored: &Bytes, body_bytes: usize) -> Option<Self> {
        let headers = match stored.get(body_bytes..)? {
            [] => Vec::new(),
            rest => record::decode(&[], rest).ok()?,
        };
        Some(Self { body: stored.slice(..body_bytes), headers })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_body_that_looks_like_headers_stays_a_body() {
        let headers = vec![Header::new("a", "b")];
        let body = Bytes::from(record::encode(&headers));
        let plain = Content { body: body.clone(), headers: Vec::new() };
        assert_eq!(plain.clone().into_stored(), body, "as the first release stores it");
        for content in [plain, Content { body, headers: headers.clone() }, Content { body: Bytes::new(), headers }] {
            let stored = content.clone().into_stored().into();
            assert_eq!(Content::from_stored(&stored, content.body.len()), Some(content));
        }
    }
}

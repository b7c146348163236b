//! What all runners share: typed requests to a group, and the rule for recording an error.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use trine_primitives::ids::Index;
use trine_primitives::ledger::Payer;
use trine_primitives::record;
use trine_protocol::limits::REASON_BYTES_MAX;
use trine_protocol::queue::{ApplyTransfer, EnqueueBatch, MessageContent, ReadTransfer};
use trine_protocol::small_code::CollectByInsert;
use trine_protocol::{Error, ErrorCode, Rpc};

use super::Cluster;
use crate::request::transfer::{MoveKind, Query, Step, Target};

/// An error is recorded after so many failures in a row, because a target that is full for a moment is no news.
const REPORT_AFTER: u32 = 5;
/// It is recorded again after so many more, so that its queue keeps showing it.
const REPORT_EVERY: u32 = 60;

/// Bodies and headers by id. A message that was removed while they were read has none.
pub(super) type Contents = BTreeMap<Index, MessageContent>;

/// The way to one group.
pub(super) struct Link<'a> {
    pub(super) cluster: &'a dyn Cluster,
    pub(super) group: u32,
}

fn unreadable() -> Error {
    Error::new(ErrorCode::Internal, "the answer to a step of a transfer is unreadable")
}

pub(super) fn decode<T: DeserializeOwned>(result: &[u8]) -> Result<T, Error> {
    record::decode(&[], result).map_err(|_| unreadable())
}

impl Link<'_> {
    /// The way to the group of a queue.
    pub(super) fn to(&self, queue: &str) -> Self {
        Self { cluster: self.cluster, group: self.cluster.group_of(queue) }
    }

    pub(super) async fn read<T: DeserializeOwned>(&self, query: Query) -> Result<T, Error> {
        Ok(self.read_with_contents(query).await?.0)
    }

    pub(super) async fn read_with_contents<T: DeserializeOwned>(&self, query: Query) -> Result<(T, Contents), Error> {
        let request = ReadTransfer::new(self.group, record::encode(&query));
        let read =
            ReadTransfer::answer(self.cluster.call(request.into(), Payer::default()).await?).ok_or_else(unreadable)?;
        Ok((decode(&read.result)?, read.contents.into_iter().map(|content| (content.id, content)).collect_by_insert()))
    }

    /// Asks a queue of any group whether it would take a body.
    pub(super) async fn probe(&self, queue: &str, kind: Option<MoveKind>, body_bytes: usize) -> Result<Target, Error> {
        self.to(queue).read(Query::Target { queue: queue.to_owned(), kind, body_bytes: body_bytes as u32 }).await
    }

    /// Applies a step that has neither messages nor a result.
    pub(super) async fn tell(&self, step: Step) -> Result<(), Error> {
        self.apply(step).await
    }

    /// Applies a step that has no messages.
    pub(super) async fn apply<T: DeserializeOwned>(&self, step: Step) -> Result<T, Error> {
        self.deliver(step, None, Payer::default(), false).await
    }

    /// Applies a step at a target. `is_admitted` says that this has run empty.
    pub(super) async fn deliver<T: DeserializeOwned>(
        &self,
        step: Step,
        messages: Option<EnqueueBatch>,
        payer: Payer,
        is_admitted: bool,
    ) -> Result<T, Error> {
        let mut request = ApplyTransfer::new(self.group, record::encode(&step), messages);
        request.is_admitted = is_admitted;
        decode(&ApplyTransfer::answer(self.cluster.call(request.into(), payer).await?).ok_or_else(unreadable)?.result)
    }
}

/// An error as its queue records it.
pub(super) fn error_text(error: &Error) -> String {
    let mut text = error.to_string();
    while text.len() > REASON_BYTES_MAX {
        text.pop();
    }
    text
}

/// Whether to record an error that so many rounds in a row have had, if the queue has the `recorded` one.
pub(super) fn is_worth_recording(error: &str, recorded: &str, failures: u32) -> bool {
    failures >= REPORT_AFTER && (error != recorded || failures % REPORT_EVERY == 0)
}

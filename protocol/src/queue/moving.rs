//! What a job takes along when it moves to another queue, and the headers that only the cluster writes.

use serde::{Deserialize, Serialize};

use super::{BackOff, BatchMessage, Header, JobSteps, PeekedMessage};
use crate::command::Request;

/// The deduplication id of a moved message begins like this.
pub const MOVED_DEDUP_PREFIX: &str = "trine:moved:";
/// The earlier ids that a job keeps. Each can cost a read of the cache when a worker looks for the job's progress.
pub const EARLIER_MAX: usize = 8;

/// A message with the options that move with it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MovingMessage {
    /// The message, without its history.
    pub message: PeekedMessage,
    /// As in [`super::EnqueueOptions::max_deliveries`].
    pub max_deliveries: u32,
    /// As in [`super::EnqueueOptions::back_off`].
    pub back_off: Option<BackOff>,
    /// As in [`super::Submit::keep_ms`].
    pub keep_ms: u64,
    /// Its unique key; empty for none.
    pub unique: String,
    /// Its steps, if it has begun any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub steps: Option<JobSteps>,
}

/// The other ids of a job that has moved.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobMoves {
    /// Where it has gone; nil while it is in the queue that was asked.
    pub to: Option<JobPlace>,
    /// Where it was before, newest first. Its progress is the first one that these have, until it saves its own.
    pub earlier: Vec<JobPlace>,
}

/// A queue, and the id of a job there.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobPlace {
    /// The queue or partition.
    pub queue: String,
    /// The id.
    pub id: u64,
}

impl JobPlace {
    /// The earlier queues and ids in the header [`Header::EARLIER`].
    pub fn earlier(headers: &[Header]) -> impl Iterator<Item = Self> {
        let read = |line: &str| {
            let (id, queue) = line.split_once('@')?;
            Some(Self { queue: queue.to_owned(), id: id.parse().ok()? })
        };
        Header::find(headers, Header::EARLIER).unwrap_or_default().split('\n').filter_map(read).take(EARLIER_MAX)
    }
}

impl BatchMessage {
    /// Whether it is the copy of a message that moves.
    pub fn has_moved(&self) -> bool {
        self.options.as_ref().is_some_and(|options| options.dedup_id.starts_with(MOVED_DEDUP_PREFIX))
            && self.job.as_ref().is_none_or(|job| job.join.is_none() && job.member.is_none())
    }
}

impl Header {
    /// The ids that a moved job has had, newest first, with a line `ID@QUEUE` for each.
    pub const EARLIER: &str = "trine:earlier";
    /// The unique key of a dead letter, which takes it again when it moves on.
    pub const UNIQUE: &str = "trine:unique";
    /// How often a dead letter has moved in a row, from the second time on.
    pub const DEATHS: &str = "trine:deaths";
    /// The steps of a job on its way to another queue. No answer shows this header.
    pub const STEPS: &str = "trine:steps";
    /// Marks a job that a step has called. Its value is `ID@QUEUE` of the caller.
    pub const CALLER: &str = "trine-caller";
    /// The identity that has sent a message over SQS.
    pub const SQS_SENDER: &str = "sqs:sender";

    /// Whether a move writes this header.
    pub fn tells_past(&self) -> bool {
        let of_death = [Self::DIED_IN, Self::DIED_OF, Self::DEATHS, Self::DELIVERIES, Self::FIRST_DELIVERY_MS];
        let of_job = [Self::FIRST_ID, Self::SENT_MS, Self::EARLIER, Self::UNIQUE, Self::STEPS];
        of_death.into_iter().chain(of_job).any(|name| name == self.name)
    }
}

impl Request {
    /// Drops the headers that only the cluster writes. They are no error, because programs send a message on with the
    /// headers that it came with.
    pub fn drop_headers_of_cluster(&mut self) {
        let is_own = |it: &Header| !it.tells_past() && it.name != Header::SQS_SENDER && it.name != Header::TOPIC;
        let drop = |headers: &mut Vec<Header>| headers.retain(is_own);
        match self {
            Self::Submit(submit) => drop(&mut submit.headers),
            Self::SubmitFenced(fenced) => drop(&mut fenced.job.headers),
            Self::SendJob(send) => drop(&mut send.job.headers),
            Self::CallJob(call) => drop(&mut call.job.headers),
            Self::BeginCall(call) => call.job.iter_mut().for_each(|job| drop(&mut job.headers)),
            Self::MapJobs(map) => map.messages.iter_mut().for_each(|message| drop(&mut message.headers)),
            Self::Transact(transact) => drop(&mut transact.headers),
            Self::EnqueueBatch(batch) | Self::Publish(super::Publish { batch }) => {
                batch.messages.iter_mut().for_each(|message| drop(&mut message.headers))
            }
            Self::PutSchedule(put) | Self::PutScheduleWithin(super::PutScheduleWithin { put, .. }) => {
                drop(&mut put.definition.headers)
            }
            _ => {}
        }
    }
}

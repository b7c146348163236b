//! Reads the data of a job: its stream of events, its progress and its traceback.

use super::{Call, Job, ask, probe};
use crate::command::Rpc;
use crate::error::{Error, ErrorCode};
use crate::placement::Ring;
use crate::queue::{EventsRead, JobValue, JobValueRead, ReadEvents, ReadJobValue};

/// The number of cache keys for the tracebacks of one queue, up to 0.5.0.
pub const TRACEBACKS_MAX: u64 = 4_093;
/// How long one request of an [`EventReader`] waits.
const READ_WAIT_MS: u32 = 25_000;

/// The cache key under which workers up to 0.5.0 have stored the traceback of a job, such as `{mail}:job:41:traceback`.
/// Its value begins with a line that has the id and the token of the delivery.
pub fn traceback_key(ring: &Ring, queue: &str, id: u64) -> String {
    ring.record_key(queue, id % TRACEBACKS_MAX) + ":traceback"
}

/// The traceback of the delivery that a dead job or a dead letter has died of. None if there is none, or it cannot be
/// read now.
pub async fn traceback(node: &dyn Call, _ring: &Ring, job: &Job) -> Option<String> {
    let has_moved_here = job.shown.moves.as_ref().is_some_and(|moves| !moves.earlier.is_empty());
    let message =
        job.shown.message.as_ref().filter(|it| it.dead.is_some() || (has_moved_here && it.deliveries == 0))?;
    let read = ReadJobValue::new(&job.queue, message.id, JobValue::Traceback);
    let text = probe(read_job_value(node, &read)).await.ok()?.value?;
    Some(String::from_utf8_lossy(&text).into_owned())
}

/// Reads one value of a job, with whichever permission the client has for that.
///
/// # Errors
/// Those of `ReadJobValue`.
pub async fn read_job_value(node: &dyn Call, read: &ReadJobValue) -> Result<JobValueRead, Error> {
    let as_consumer = ReadJobValue { as_consumer: true, ..read.clone() };
    ask_either(node, read.clone(), as_consumer).await
}

/// Reads the next events of a job, with whichever permission the client has for that.
///
/// # Errors
/// Those of `ReadEvents`.
pub async fn read_events(node: &dyn Call, read: &ReadEvents) -> Result<EventsRead, Error> {
    let as_consumer = ReadEvents { as_consumer: true, ..read.clone() };
    match ask_either(node, read.clone(), as_consumer.clone()).await {
        // The node has ended the wait early, as it does before it stops.
        Err(error) if error.code == ErrorCode::StillWaiting => {
            ask_either(node, ReadEvents { wait_ms: 0, ..read.clone() }, ReadEvents { wait_ms: 0, ..as_consumer }).await
        }
        read => read,
    }
}

/// Sends the second request if the first is forbidden. If both are, the error names what a reader usually has.
async fn ask_either<R: Rpc + Send>(node: &dyn Call, as_reader: R, as_consumer: R) -> Result<R::Answer, Error> {
    let refusal = match probe(ask(node, as_reader)).await {
        Err(error) if error.code == ErrorCode::Forbidden => error,
        answered => return answered,
    };
    ask(node, as_consumer).await.map_err(|error| if error.code == ErrorCode::Forbidden { refusal } else { error })
}

/// Follows the stream of one job.
#[derive(Clone, Debug)]
pub struct EventReader {
    next: ReadEvents,
    has_ended: bool,
}

impl EventReader {
    /// A reader of the events after this offset; 0 for all.
    pub fn new(queue: impl Into<String>, id: u64, after: u64) -> Self {
        Self { next: ReadEvents { wait_ms: READ_WAIT_MS, ..ReadEvents::new(queue, id, after) }, has_ended: false }
    }

    /// Waits for the next page that has events, tells of missed ones, or ends the stream. None after that one.
    ///
    /// # Errors
    /// Those of `ReadEvents`. The next call goes on where this one was.
    pub async fn next_page(&mut self, node: &dyn Call) -> Result<Option<EventsRead>, Error> {
        while !self.has_ended {
            let page = read_events(node, &self.next).await?;
            self.next.after = page.after;
            self.has_ended = page.ended;
            if page.ended || page.missed > 0 || !page.events.is_empty() {
                return Ok(Some(page));
            }
        }
        Ok(None)
    }
}

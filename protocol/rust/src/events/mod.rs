//! The stream of a job: its handler emits events, and any number of readers follow them.

mod emitter;
mod reader;

use std::sync::Arc;

use serde::Serialize;
use trine_protocol::ErrorCode;
use trine_protocol::limits::VALUE_BYTES_MAX;

use crate::error::{Error, to_json};
use crate::job::{Attempt, Job};
pub(crate) use emitter::Emitter;
pub use reader::{Event, EventKind, Events};

impl Job {
    /// Appends a value to the job's stream, which [`Task::events`](crate::Task::events) follows.
    ///
    /// This does not wait for the cluster, unless 4 MiB or 4,096 events are still unsent. The events are stored before
    /// the outcome of the next step, and before the attempt ends. If the cluster refuses them, the attempt fails.
    ///
    /// A replay does not repeat events. If a part of the job does run again, as a step does after a failure, readers
    /// get an [`EventKind::Restart`] first.
    ///
    /// # Errors
    /// [`Error::Json`]; `TooLarge` above 1 MiB of JSON; [`Error::Stopped`]; the refusal of earlier events, such as
    /// `StaleReceipt` if the job is no longer this attempt's.
    pub async fn emit(&self, value: &(impl Serialize + ?Sized)) -> Result<(), Error> {
        let json = to_json("the event", value)?;
        if json.len() > VALUE_BYTES_MAX {
            let why = format!("the event has {} bytes, and the limit is {VALUE_BYTES_MAX}: split it", json.len());
            return Err(trine_protocol::Error::new(ErrorCode::TooLarge, why).into());
        }
        tokio::select! {
            biased;
            stop = self.stopped() => return Err(stop),
            room = self.attempt.emitter().until_room() => room?,
        }
        self.send_or_hold(json);
        Ok(())
    }
}

impl Attempt {
    pub(crate) fn emitter(&self) -> &Arc<Emitter> {
        self.emitter.get_or_init(|| {
            let (client, runtime) = (Box::new(self.host.client.clone()), self.host.runtime.clone());
            Emitter::new(client, runtime, self.delivery.clone(), self.keep_ms)
        })
    }
}

//! Adds the result of a job to its state, which saves the client that waits for it a round trip.

use std::time::Duration;

use trine_gateway::CallOptions;
use trine_protocol::cache::Get;
use trine_protocol::queue::{JobState, RESULT_TYPE, ShowJob, WhichJob};
use trine_protocol::{Error, Response};

use super::{Call, Router, Submitted};

/// The time for reading the result. The state is known by then, and its client can still read the result by itself.
const READ_MAX: Duration = Duration::from_millis(500);

pub(super) fn is_asked_for(show: &ShowJob) -> bool {
    show.with_result && matches!(show.job, WhichJob::Id(_))
}

impl Router {
    /// Asks the job's leader for its state. This node reads the result itself.
    pub(super) fn show_with_result(&self, show: ShowJob, options: &CallOptions) -> Call {
        let queue = show.queue.clone();
        Call::JobWithResult(queue, self.submit(ShowJob { with_result: false, ..show }.into(), options))
    }

    /// Waits for the answer to a `ShowJob` of this queue, and adds the result if the job is done.
    pub(super) async fn add_result(
        &self,
        queue: String,
        submitted: Submitted,
        options: CallOptions,
    ) -> Result<Response, Error> {
        let mut response = self.answer(submitted, options.deadline).await?;
        if let Response::ShowJob(shown) = &mut response
            && shown.state == JobState::Done
        {
            let get = Get { key: self.ring.record_key(&queue, shown.id) };
            let options = CallOptions { session: None, deadline: READ_MAX, ..options };
            if let Ok(Response::Get(record)) = self.execute(get.into(), options).await {
                shown.result = record.value.filter(|_| record.content_type == RESULT_TYPE);
            }
        }
        Ok(response)
    }
}

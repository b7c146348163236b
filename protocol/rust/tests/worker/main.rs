//! Tasks and workers against a real node. What all languages share is in `protocol/scenarios`.

mod blocking;
mod endings;
mod page;
mod sending;
mod steps;
mod stopping;
#[path = "../support/mod.rs"]
mod support;

use serde::de::DeserializeOwned;
use trine_worker::{Error, JobState, Sent, Task};

use support::{HOUR, Node, Running, soon};

impl Node {
    /// Waits until a job is dead, and returns the reason.
    async fn death<A, O: DeserializeOwned>(&self, task: &Task<A, O>, job: &Sent) -> String {
        match soon(task.result(&self.client, job)).await.err() {
            Some(Error::NoResult { state: JobState::Dead, reason, .. }) => reason,
            other => panic!("the job is not dead: {other:?}"),
        }
    }
}

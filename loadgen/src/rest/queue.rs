//! Users of the queues: ten enqueues to five dequeues with their acknowledgements.

use std::sync::Arc;

use serde_json::json;

use super::RestWorkload;
use super::http::{Response, User};
use crate::failure::Failure;
use crate::tag::Tag;
use crate::workload::Worker;

/// Enqueues among [`TASKS`].
const ENQUEUES: u64 = 10;
/// Enqueues and dequeues, in proportion.
const TASKS: u64 = 15;

impl RestWorkload {
    /// One enqueue, or one dequeue with its acknowledgement. False if a request failed.
    pub(super) async fn queue_round(&self, worker: &mut Worker<Arc<User>>) -> bool {
        if worker.chance(TASKS) < ENQUEUES { self.enqueue(worker).await } else { self.dequeue(worker).await }
    }

    async fn enqueue(&self, worker: &mut Worker<Arc<User>>) -> bool {
        let message = Tag { writer: worker.number, number: worker.rounds }.text(self.run);
        let address = self.ring.address(&message);
        // Hexadecimal digits need no escapes.
        let body = format!("{{\"message\":\"{message}\"}}");
        let user = worker.connection.clone();
        let enqueuing = async { user.post(address, "/enqueue", body).await?.require_success() };
        worker.measured("enqueue", enqueuing).await.is_ok()
    }

    async fn dequeue(&self, worker: &mut Worker<Arc<User>>) -> bool {
        let address = self.random_queue_address(worker);
        let user = worker.connection.clone();
        let dequeuing = async { message_of(&user.get(address, "/dequeue").await?.require_success()?) };
        let name = |result: &Result<Option<String>, Failure>| match result {
            Ok(None) => "dequeue empty",
            _ => "dequeue",
        };
        let message = match worker.measured_as(name, dequeuing).await {
            Ok(Some(message)) => message,
            Ok(None) => return true,
            Err(_) => return false,
        };
        let body = json!({ "message": message }).to_string();
        let user = worker.connection.clone();
        let acknowledging = async { user.post(address, "/ack", body).await?.require_success() };
        worker.measured("ack", acknowledging).await.is_ok()
    }
}

/// The message in the response to a dequeue. None if the queue was empty.
fn message_of(response: &Response) -> Result<Option<String>, Failure> {
    let failure =
        || Failure { name: "bad answer", unknown: true, text: String::from_utf8_lossy(&response.body).into_owned() };
    let json: serde_json::Value = serde_json::from_slice(&response.body).map_err(|_| failure())?;
    match (json["status"].as_str(), json["message"].as_str()) {
        (Some("empty"), _) => Ok(None),
        (Some("dequeued"), Some(message)) => Ok(Some(message.to_owned())),
        _ => Err(failure()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_without_a_known_status_is_a_failure() {
        let answer = |body: &'static str| {
            let response = Response { status: hyper::StatusCode::OK, retry_after: None, body: body.into() };
            message_of(&response).map_err(|failure| failure.name)
        };
        assert_eq!(answer(r#"{"status":"empty","node":"node1"}"#), Ok(None));
        assert_eq!(answer(r#"{"status":"dequeued","message":"a \"b\""}"#), Ok(Some("a \"b\"".into())));
        for body in ["", "[]", r#"{"status":"dequeued"}"#, r#"{"status":"enqueued","message":"a"}"#] {
            assert_eq!(answer(body), Err("bad answer"), "{body}");
        }
    }
}

//! Users of the lock: they acquire the one contended lock, hold it and release it.

use std::sync::Arc;
use std::time::Duration;

use hyper::StatusCode;
use serde_json::json;

use super::RestWorkload;
use super::http::{Response, User};
use crate::checks::lock::{Gone, Grant};
use crate::clock;
use crate::failure::Failure;
use crate::workload::Worker;

/// Lease that users ask for.
const LEASE_SECONDS: u64 = 10;
/// Number of the lock in the ledger.
const LOCK: usize = 0;

impl RestWorkload {
    /// One attempt to acquire the lock. False if a request failed.
    pub(super) async fn lock_round(&self, worker: &mut Worker<Arc<User>>) -> bool {
        let client = format!("user-{}", worker.number);
        let known_token = self.ledger.as_ref().map_or(0, |ledger| ledger.highest_token(LOCK));
        let asked = clock::now();
        let address = self.random_lock_address(worker);
        let user = worker.connection.clone();
        let body = json!({ "lock_name": self.lock, "client_id": client, "timeout_sec": LEASE_SECONDS }).to_string();
        let acquiring = async { token_of(user.post(address, "/lock/acquire", body).await?) };
        let name = |result: &Result<Option<u64>, Failure>| match result {
            Ok(None) => "acquire 409",
            _ => "acquire",
        };
        let token = match worker.measured_as(name, acquiring).await {
            Ok(Some(token)) => token,
            Ok(None) => return true,
            Err(_) => return false,
        };
        let lease = Duration::from_secs(LEASE_SECONDS);
        let grant = Grant { worker: worker.number, token, known_token, asked, lease };
        if let Some(ledger) = &self.ledger {
            ledger.granted(LOCK, grant, clock::now());
        }
        self.hold.sleep(worker).await;
        if let Some(ledger) = &self.ledger {
            ledger.releasing(LOCK, worker.number, token);
        }
        let address = self.random_lock_address(worker);
        let user = worker.connection.clone();
        let body = json!({ "lock_name": self.lock, "client_id": client }).to_string();
        let releasing = async { user.post(address, "/lock/release", body).await?.require_success() };
        let released = worker.measured("release", releasing).await;
        if let Some(ledger) = &self.ledger {
            match &released {
                Err(Failure { unknown: true, .. }) => ledger.may_release_later(LOCK, worker.number),
                released => gone(released).into_iter().for_each(|gone| ledger.gone(LOCK, grant, gone, clock::now())),
            }
        }
        released.is_ok()
    }
}

/// The state of a grant that a release did not end, read from the response.
fn gone(released: &Result<Response, Failure>) -> Option<Gone> {
    match released {
        Ok(response) => {
            let json = serde_json::from_slice::<serde_json::Value>(&response.body).ok()?;
            (json["status"] == "not_held").then_some(Gone::NotHeld)
        }
        Err(failure) => (failure.name == "403").then_some(Gone::OfAnother),
    }
}

/// The fencing token in the response to an acquire. None if another client holds the lock.
fn token_of(response: Response) -> Result<Option<u64>, Failure> {
    if response.status == StatusCode::CONFLICT {
        return Ok(None);
    }
    let response = response.require_success()?;
    let token = serde_json::from_slice::<serde_json::Value>(&response.body)
        .ok()
        .and_then(|json| json["fencing_token_str"].as_str()?.parse().ok());
    let failure =
        || Failure { name: "bad answer", unknown: true, text: String::from_utf8_lossy(&response.body).into_owned() };
    token.map(Some).ok_or_else(failure)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_409_is_no_failure_and_a_200_has_a_token() {
        let answer = |status, body: &'static str| {
            let answer =
                Response { status: StatusCode::from_u16(status).unwrap(), retry_after: None, body: body.into() };
            token_of(answer).map_err(|failure| failure.name)
        };
        assert_eq!(answer(409, r#"{"detail":"held"}"#), Ok(None));
        assert_eq!(answer(200, r#"{"status":"acquired","fencing_token_str":"12"}"#), Ok(Some(12)));
        assert_eq!(answer(200, r#"{"status":"acquired"}"#), Err("bad answer"));
        assert_eq!(answer(403, ""), Err("403"));
    }

    #[test]
    fn a_release_says_whether_its_grant_was_there() {
        let answer = |status, body: &'static str| {
            let answer =
                Response { status: StatusCode::from_u16(status).unwrap(), retry_after: None, body: body.into() };
            gone(&answer.require_success())
        };
        assert_eq!(answer(200, r#"{"status":"released","lock":"demo"}"#), None);
        assert_eq!(answer(200, r#"{"status":"not_held","lock":"demo"}"#), Some(Gone::NotHeld));
        assert_eq!(answer(403, r#"{"detail":"held by another"}"#), Some(Gone::OfAnother));
        assert_eq!(answer(503, ""), None);
    }
}

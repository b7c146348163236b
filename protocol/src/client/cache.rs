//! The operations on the cache that take several requests.

use crate::cache::{DeletePrefix, DeletedPrefix};
use crate::error::{Error, ErrorCode};

use super::Client;

/// Requests for one prefix: writers may bring new keys as fast as they go.
const DELETIONS_MAX: u32 = 200;

impl Client {
    /// Deletes all keys with a prefix, and ends the rights to fill them. Goes on beyond the deadline for as long as each
    /// request deletes some, up to 200 requests.
    ///
    /// # Errors
    /// Those of the command in `README.md` and those of [`Client::call`]. The message says how many keys are deleted.
    pub async fn delete_prefix(&self, prefix: impl Into<String>) -> Result<DeletedPrefix, Error> {
        let (request, mut before) = (DeletePrefix { prefix: prefix.into() }, 0_u64);
        let mut requests = 0;
        loop {
            requests += 1;
            let error = match self.ask(request.clone()).await {
                Ok(DeletedPrefix { deleted }) => return Ok(DeletedPrefix { deleted: before.saturating_add(deleted) }),
                Err(error) => error,
            };
            match (error.code, error.hint.parse::<u64>()) {
                (ErrorCode::DeadlineExceeded, Ok(deleted @ 1..)) if requests < DELETIONS_MAX => {
                    before = before.saturating_add(deleted)
                }
                _ if before == 0 => return Err(error),
                _ => return Err(Error { message: format!("after {before} deleted keys: {}", error.message), ..error }),
            }
        }
    }
}

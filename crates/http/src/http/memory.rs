//! The memory of one request: first for its body, then for its answer.
//!
//! Both use the same share, so an answer that is no longer than what the request has held always fits.

use bytes::Bytes;
use trine_gateway::request_memory::{FREE_BYTES, RequestMemory, Share};
use trine_protocol::Error;
use trine_telemetry::metrics::{self, Refused};

#[derive(Debug)]
pub(crate) struct Memory {
    share: Share,
    /// So many bytes always fit.
    free_bytes: usize,
}

impl Memory {
    /// The memory of a request that has a connection for itself, and so gets [`FREE_BYTES`].
    pub(crate) fn new(share: Share) -> Self {
        Self { share, free_bytes: FREE_BYTES }
    }

    /// The memory of one of many requests on a connection.
    #[must_use]
    pub(crate) fn with_free_bytes(self, free_bytes: usize) -> Self {
        Self { free_bytes, ..self }
    }

    /// Also counts against the memory of one identity.
    pub(crate) fn belongs_to(&mut self, own: RequestMemory) {
        self.share.belongs_to(own);
    }

    /// Holds so many bytes, instead of those before.
    ///
    /// # Errors
    /// `Overloaded`, or `TooLarge` if they are more than all the memory of the client's identity.
    pub(crate) fn hold(&mut self, bytes: usize) -> Result<(), Error> {
        let never_fits = |share: &Share| share.check_fits(bytes.saturating_sub(FREE_BYTES)).err();
        self.resize(bytes).map_err(|error| never_fits(&self.share).unwrap_or(error))
    }

    fn resize(&mut self, bytes: usize) -> Result<(), Error> {
        let resized = self.share.resize(bytes.saturating_sub(self.free_bytes));
        resized.inspect_err(|_| metrics::node().refuse(Refused::TooManyBytes))
    }

    /// These bytes, which stay held until the client has read them.
    ///
    /// # Errors
    /// Those of [`Self::hold`]. With `are_won`, the answer has acquired resources such as messages. It then gets only
    /// `Overloaded`, because the next one may be smaller.
    pub(crate) fn keep(mut self, bytes: Bytes, are_won: bool) -> Result<Bytes, Error> {
        if are_won { self.resize(bytes.len()) } else { self.hold(bytes.len()) }?;
        Ok(if bytes.len() <= self.free_bytes { bytes } else { self.share.keep(bytes) })
    }
}

#[cfg(test)]
mod tests {
    use trine_protocol::ErrorCode;

    use super::*;

    #[test]
    fn only_what_can_fit_later_is_overloaded() {
        let own = RequestMemory::owned(1_000, "'billing'".into(), "raise it".into());
        let memory = || {
            let mut share = RequestMemory::default().share();
            share.belongs_to(own.clone());
            Memory::new(share)
        };
        let mut first = memory();
        first.hold(FREE_BYTES + 1_000).unwrap();
        assert_eq!(memory().hold(FREE_BYTES + 1_000).unwrap_err().code, ErrorCode::Overloaded);
        assert_eq!(memory().hold(FREE_BYTES + 1_001).unwrap_err().code, ErrorCode::TooLarge);
        drop(first);
        let keep = |are_won| memory().keep(vec![0; FREE_BYTES + 1_001].into(), are_won).unwrap_err().code;
        assert_eq!([keep(false), keep(true)], [ErrorCode::TooLarge, ErrorCode::Overloaded]);
    }
}

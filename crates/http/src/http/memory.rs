//! The memory of one request: first for its body, then for its answer.
//!
//! Both use the same share, so an answer that is no longer than what the request has held always fits.

use bytes::Bytes;
use trine_gateway::request_memory::{FREE_BYTES, Share};
use trine_protocol::Error;
use trine_telemetry::metrics::{self, Refused};

#[derive(Debug)]
pub(crate) struct Memory(pub(crate) Share);

impl Memory {
    /// Holds so many bytes, instead of those before. The first [`FREE_BYTES`] always fit.
    ///
    /// # Errors
    /// `Overloaded`, or `TooLarge` if they are more than all the memory of the client's identity.
    pub(crate) fn hold(&mut self, bytes: usize) -> Result<(), Error> {
        self.resize(bytes).map_err(|error| self.0.check_fits(bytes.saturating_sub(FREE_BYTES)).err().unwrap_or(error))
    }

    fn resize(&mut self, bytes: usize) -> Result<(), Error> {
        self.0.resize(bytes.saturating_sub(FREE_BYTES)).inspect_err(|_| metrics::node().refuse(Refused::TooManyBytes))
    }

    /// These bytes, which stay held until the client has read them.
    ///
    /// # Errors
    /// Those of [`Self::hold`]. With `are_won`, the answer has acquired resources such as messages. It then gets only
    /// `Overloaded`, because the next one may be smaller.
    pub(crate) fn keep(mut self, bytes: Bytes, are_won: bool) -> Result<Bytes, Error> {
        if are_won { self.resize(bytes.len()) } else { self.hold(bytes.len()) }?;
        Ok(if bytes.len() <= FREE_BYTES { bytes } else { self.0.keep(bytes) })
    }
}

#[cfg(test)]
mod tests {
    use trine_gateway::request_memory::RequestMemory;
    use trine_protocol::ErrorCode;

    use super::*;

    #[test]
    fn only_what_can_fit_later_is_overloaded() {
        let own = RequestMemory::owned(1_000, "'billing'".into(), "raise it".into());
        let memory = || {
            let mut share = RequestMemory::default().share();
            share.belongs_to(own.clone());
            Memory(share)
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

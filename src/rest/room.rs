//! The memory of one request: first for its body, then for its answer.
//!
//! Both use the same share, so an answer that is no longer than what the request has held always finds room.

use bytes::Bytes;
use trine_protocol::Error;

use crate::gateway::request_memory::{FREE_BYTES, Share};
use crate::metrics::{self, Refused};

#[derive(Debug)]
pub(crate) struct Room(pub(super) Share);

impl Room {
    /// Makes room for so many bytes, instead of those before. The first [`FREE_BYTES`] always find some.
    ///
    /// # Errors
    /// `Overloaded`.
    pub(crate) fn hold(&mut self, bytes: usize) -> Result<(), Error> {
        self.0.resize(bytes.saturating_sub(FREE_BYTES)).inspect_err(|_| metrics::node().refuse(Refused::TooManyBytes))
    }

    /// These bytes, which take the room until the client has read them.
    ///
    /// # Errors
    /// `Overloaded`.
    pub(crate) fn keep(mut self, bytes: Bytes) -> Result<Bytes, Error> {
        self.hold(bytes.len())?;
        Ok(if bytes.len() <= FREE_BYTES { bytes } else { self.0.keep(bytes) })
    }
}

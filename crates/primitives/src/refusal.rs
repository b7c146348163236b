//! Errors that several parts of the core give. Their texts are part of the results of log entries.

use trine_protocol::limits::NAME_BYTES_MAX;
use trine_protocol::{Error, ErrorCode};

pub fn invalid(why: impl Into<String>) -> Error {
    Error::new(ErrorCode::InvalidArgument, why)
}

pub fn too_large(what: &str, bytes: usize, bytes_max: usize) -> Error {
    Error::new(ErrorCode::TooLarge, format!("the {what} has {bytes} bytes, at most {bytes_max} are allowed"))
}

/// Checks the name of a queue, a lock, a client or a resource.
pub fn check_name(what: &str, name: &str) -> Result<(), Error> {
    match name.len() {
        0 => Err(invalid(format!("the {what}'s name is empty"))),
        1..=NAME_BYTES_MAX => Ok(()),
        bytes => Err(too_large(&format!("{what}'s name"), bytes, NAME_BYTES_MAX)),
    }
}

//! The front ends: the native protocol, REST, SQS and the console.

pub(crate) mod console;
pub(crate) mod http;
pub(crate) mod native;
pub(crate) mod sqs;
pub(crate) mod v1;

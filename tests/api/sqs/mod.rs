//! The port that speaks SQS, on real nodes.

pub(crate) mod clients;
mod port;

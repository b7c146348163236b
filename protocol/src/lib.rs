//! The wire protocol of Trine, between clients and nodes and among nodes.
//!
//! `README.md` and `docs/` in this crate are the contract, which is enough to write a client. Its tables of fields and
//! `schema.json` are generated from the message types and their doc comments. This crate does not depend on the server.

pub mod build;
pub mod cache;
#[doc(hidden)]
pub mod cause;
#[cfg(feature = "client")]
pub mod client;
pub mod cluster;
pub mod codec;
pub mod command;
pub mod error;
pub mod frame;
pub mod handshake;
pub mod limits;
pub mod lock;
pub mod needs;
#[doc(hidden)]
pub mod new_work;
#[cfg(feature = "client")]
pub mod operations;
#[doc(hidden)]
pub mod phrases;
pub mod placement;
pub mod push;
pub mod queue;
mod reason;
#[cfg(feature = "tls")]
#[doc(hidden)]
pub mod saved;
#[doc(hidden)]
pub mod small_code;
#[doc(hidden)]
pub mod spec;
#[doc(hidden)]
pub mod table;
#[cfg(feature = "tls")]
pub mod tls;
mod validate;
#[doc(hidden)]
pub mod words;

pub use command::{Command, Request, Response, Rpc};
pub use error::{Error, ErrorCode};
pub use push::Push;
pub use reason::Reason;

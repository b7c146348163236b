//! Authentication and authorization: the access file, and the authorizer that checks each request against it.
//!
//! ```text
//!   native clients ---+                                     +--> NodeGateway
//!                     +--> Authorizer: admit, then permit --+
//!   REST -------------+                  |           |      +--> refused, before it is queued
//!                                        |           |
//!                                      Caller      Rules <-- the access file, read again when it changes
//! ```
//!
//! Without an access file, the authorizer passes every request of a client that its port admits
//! ([`trine_settings::Anonymous`]).
//!
//! A **caller** is the result of authenticating a client, an **identity** is a name in the access file, and a
//! **permission** allows it some actions on some names. A **role** stands for several permissions.
//! A **token** here is an access token, never a fencing token. The
//! needs of a request are in [`trine_protocol::needs`].
//!
//! # Invariants
//! - Only `Access::judge` makes a `Caller`.
//! - A node decides before a request reaches a group. The replicas never decide: their files may differ, and then so
//!   would their states.
//! - A file is applied as a whole or not at all. Changes apply from the next request, and to requests that wait. The
//!   front ends [review](trine_gateway::Gateway::review) their connections after each change.
//! - There are no denials, so the order of permissions does not matter.
//! - Each identity has its own limits of connections, requests and memory on a node, so one cannot lock out the others.
//! - No token, digest of a token or secret of a key is ever in a log or in an error.
//!
//! # Caveats
//! - Unauthenticated clients are one identity, and share its limits.

mod account;
mod authorizer;
mod caller;
mod calls;
mod composed;
mod file;
mod fill_leases;
mod jobs;
mod keys;
mod listing;
mod maps;
mod permission;
mod ranking;
mod refusals;
mod role;
mod token;
mod troubles;

pub use authorizer::Authorizer;
pub use caller::{Access, follow};
pub use file::{ANYONE, Rules, missing, refusal};
pub use keys::{Key, Keys};
pub use permission::Permission;
pub use token::{Digest, new_token, without_tokens};
pub use troubles::expiry;

#[cfg(test)]
mod tests;

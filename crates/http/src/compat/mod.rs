//! The routes for compatibility. **This module is frozen**: it gets corrections, and no route, field or answer. New
//! routes belong to [`v1`](super::v1).
//!
//! Trine replaces a system of three FastAPI services, whose callers rely on its paths, field names, status codes and
//! error format.
//!
//! The style cannot grow safely: a route ignores unknown names, so an older node would execute a request without a
//! condition that a newer one understands.
//!
//! ```text
//!   table ──> field ──> queue │ lock │ cache ──> Gateway
//!   (the      (422, as
//!    routes)   FastAPI)
//! ```
//!
//! `field` validates these routes alone; `v1` uses nothing from here. `table` also lists the routes for health and
//! documentation. Their description is the stored `openapi.json`, which tests hold against the table and the answers.
//!
//! # Caveats
//! * The routes that send, receive and acknowledge take the name of one partition, because their receipts cannot name
//!   one.

pub(crate) mod cache;
pub(crate) mod field;
pub(crate) mod lock;
pub(crate) mod openapi;
pub(crate) mod queue;
mod shown;
pub(crate) mod table;

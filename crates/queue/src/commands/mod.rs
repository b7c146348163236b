//! The handlers of the commands. Each checks its request, decides what happens, and has `lifecycle` do it.
//!
//! | module | commands |
//! | --- | --- |
//! | `enqueue`, `submit`, `batch`, `arrival` | send a message, a job, many of them, or the copy of one that moves |
//! | `dequeue`, `receive` | deliver messages |
//! | `ack`, `nack`, `give_back` | finish a delivery, fail or postpone it, or return it unseen |
//! | `by_id`, `steps` | cancel or run one job, and take its steps |
//! | `admin` | purge or redrive many messages, and hold deliveries |
//! | `schedules`, `moves` | recurring messages, and moves between queues |
//! | `topics`, `transfers` | topics and their subscriptions; the steps by which jobs reach other queues |
//! | `settings` | declare, change and delete queues |
//!
//! # Invariants
//! - The text of an error is part of the entry's result, which sessions store. So it must not be reworded.

pub(crate) mod ack;
mod admin;
mod arrival;
pub(crate) mod batch;
mod batch_ids;
mod by_id;
mod calls;
mod decline;
pub(crate) mod dequeue;
pub(crate) mod enqueue;
mod give_back;
mod history;
mod job_data;
mod maps;
pub(crate) mod moves;
mod nack;
pub(crate) mod old_rounds;
pub(crate) mod receive;
pub(crate) mod schedules;
pub(crate) mod settings;
mod steps;
mod submit;
mod topics;
pub(crate) mod transfers;

use trine_primitives::ids::At;
use trine_protocol::{Error, Rpc};

use crate::lifecycle::Engine;
use crate::request::Progress;

/// A request that the queue executes.
pub(crate) trait Handle: Rpc {
    /// Executes the request in the entry `at`. One that needs several entries continues `from` where the last stopped.
    fn handle(&self, engine: &mut Engine, at: At, from: Progress) -> Result<Self::Answer, Error>;
}

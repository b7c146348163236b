//! The commands that move a message through its life, each an `impl Handle`.
//!
//! | module | a message |
//! | --- | --- |
//! | `enqueue`, `batch` | arrives, alone or with others |
//! | `dequeue`, `receive` | is delivered |
//! | `ack`, `nack`, `give_back` | is finished, fails, or returns unseen |
//! | `admin` | is purged or redriven, with many others |

pub(super) mod ack;
pub(super) mod admin;
pub(super) mod batch;
pub(super) mod dequeue;
pub(super) mod enqueue;
pub(super) mod give_back;
pub(super) mod nack;
pub(super) mod receive;

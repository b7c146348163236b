//! Decides which message is delivered next, and when a message changes its state by itself.
//!
//! | module | job |
//! | --- | --- |
//! | `order` | the ready messages of a queue, and those that wait behind their key |
//! | `lanes`, `passes` | priorities, and the fair turns of tenants |
//! | `timers` | timeouts, back-offs, delays and expiry |
//! | `transition` | changes the order of a deep queue, a part in each entry |

pub(super) mod lanes;
pub(super) mod order;
pub(super) mod passes;
pub(super) mod timers;
pub(super) mod transition;

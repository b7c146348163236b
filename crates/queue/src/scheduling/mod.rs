//! Decides which message is delivered next, and when a message changes its state by itself.
//!
//! | module | job |
//! | --- | --- |
//! | `order` | the ready messages of a queue, and those that wait behind their key |
//! | `lanes` | the choice among them: by priority, tenant and place |
//! | `turns`, `passes` | the turns of tenants, and what stood for them under the old rules |
//! | `places` | when a message that returns goes behind the others |
//! | `timers` | timeouts, back-offs, delays and expiry |
//! | `transition` | changes the order of a deep queue, a part in each entry |

pub(super) mod lanes;
pub(super) mod order;
pub(super) mod passes;
pub(super) mod places;
pub(super) mod timers;
pub(super) mod transition;
pub(super) mod turns;

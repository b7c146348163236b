//! Moves messages between their states, and keeps the store, the order and the parts in step.
//!
//! A command decides *what* happens to a message, and calls a function here that does all of it. Each such function
//! changes the store, tells the order and the monitor, and sends a [`JobEvent`](crate::jobs::event::JobEvent) to the
//! parts.
//!
//! | module | job |
//! | --- | --- |
//! | `states` | a message becomes ready, delayed or dead, or leaves its queue |
//! | `deliveries` | a delivery begins and ends |
//! | `events` | sends events to the parts, and performs their effects |
//! | `children` | cancels the children of a job that has left undone |
//! | `timers` | handles what is due at the start of each entry |
//! | `overflow` | drops messages under `DropOldest` |
//! | `tasks` | works on the background tasks |
//! | `transit`, `work` | a job leaves for another queue; what the leader has to do for that |
//! | `lookup` | finds the job or the delivery that a command names |
//! | `recording` | notes the events for the history of jobs |
//! | `erasing` | removes what is left of finished jobs |
//! | `records` | writes all tables as records, and restores them |
//!
//! # Invariants
//! - Between two calls a message is in exactly one state, or in transit. A function that leaves it in none says so.

mod children;
mod deliveries;
mod erasing;
mod events;
pub(crate) mod lookup;
pub(crate) mod overflow;
mod recording;
mod records;
mod states;
mod tasks;
pub(crate) mod timers;
mod transit;
mod work;

use std::collections::BTreeSet;
use std::sync::Arc;

pub use records::Finishing;
use trine_primitives::ids::Index;
use trine_protocol::queue::JobState;

use crate::jobs::Jobs;
use crate::jobs::moves::DueMoves;
use crate::monitor::Monitor;
use crate::request::Progress;
use crate::request::transfer::Work;
use crate::scheduling::{Order, OrderTables};
use crate::store::Store;

/// All tables of one group's queues.
#[derive(Clone, Debug, Default)]
pub(crate) struct Engine {
    pub(crate) store: Store,
    pub(crate) jobs: Jobs,
    pub(crate) order_tables: OrderTables,
    pub(crate) monitor: Monitor,
    pub(crate) recorder: recording::Recorder,

    // Output for the replica.
    /// The jobs that have died or left their queue in the current entry.
    pub(crate) ended: Vec<(Index, JobState)>,
    /// The jobs that have got an event, or perhaps the outcome of a step, in the current entry.
    pub(crate) changed: Vec<Index>,
    /// The messages that were removed since the replica last took this list.
    pub(crate) removed: Vec<Index>,
    /// How far the last command has come, if it needs another entry.
    pub(crate) unfinished: Option<Progress>,
    /// The unique jobs whose unknown task a command has needed, at most `BATCH_MAX`. Only a leader takes this list.
    pub(crate) tasks_to_read: Vec<Index>,
    /// The work with other groups that has come up since the replica last took this list.
    pub(crate) new_work: BTreeSet<Work>,
    /// Whether jobs have arrived, or have left for good, since the replica last asked. A backup needs to know.
    pub(crate) has_transferred: bool,
    /// The moves that were due when the replica last took `new_work`.
    announced_moves: Arc<DueMoves>,
}

impl Engine {
    /// The order of the queues, for changing it.
    pub(crate) fn order(&mut self) -> Order<'_> {
        Order::new(&mut self.store, &self.jobs, &mut self.order_tables)
    }
}

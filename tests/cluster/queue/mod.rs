//! Queues and jobs.
//!
//! | file | promise |
//! | --- | --- |
//! | `backlog` | a backlog larger than the memory limit lies on disk, survives a kill, and its space is reclaimed |
//! | `batches` | each message of a batch is stored once with its own body, across a change of leader, compaction and a restart |
//! | `history` | the history of jobs outlives a leader, a restart and damaged files |
//! | `jobs` | unique keys, cancels, snoozes, rates, joins, results, deletions and schedules outlive a leader that dies under them |
//! | `partitions` | each scenario has one result through Rust, REST and the command line; racing declarers strand no message |
//! | `policies` | policies, delays, keys, ids, pushes, hand-offs and partitions hold on every node and outlive a leader |

mod backlog;
mod batches;
mod calendar;
mod history;
mod jobs;
mod partitions;
mod policies;
mod topics;
mod transactions;

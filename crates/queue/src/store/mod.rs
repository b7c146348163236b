//! The tables of the queues in memory, and their records on disk.
//!
//! | module | holds |
//! | --- | --- |
//! | `table`, `attributes`, `delivery`, `headers` | the messages, and what only some of them have |
//! | `bitmap` | sets of messages |
//! | `queues`, `dedup`, `payers` | the queues, the deduplication ids, and who pays for each |
//! | `tracked`, `timed` | maps that know which of their records have changed |
//! | `stored`, `records` | the format of the records; writing and restoring them |

pub(super) mod attributes;
pub(super) mod bitmap;
pub(super) mod dedup;
pub(super) mod delivery;
pub(super) mod headers;
pub(super) mod payers;
pub(super) mod queues;
pub(super) mod records;
pub(super) mod stored;
pub(super) mod table;
pub(super) mod timed;
pub(super) mod tracked;

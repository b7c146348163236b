//! The REST contract, row by row, against a node that is not there, and the complete API against real ones.

mod clients;
mod console;
mod contract;
pub(super) mod documented;
mod events;
mod gone;
mod input;
mod limits;
mod memory;
mod names;
pub(super) mod plain;
mod tls;
mod unknown;

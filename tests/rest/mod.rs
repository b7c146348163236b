//! The REST contract, row by row, against a node that is not there, and the complete API against real ones.

mod clients;
mod console;
mod contract;
mod documented;
mod gone;
mod http;
mod input;
mod limits;
mod memory;
mod names;
mod queues;
mod tls;
mod unknown;
mod v1;

//! The REST contract, row by row, against a node that is not there, and the complete API against real ones.

#[path = "rest/clients.rs"]
mod clients;
#[path = "rest/contract.rs"]
mod contract;
#[path = "rest/documented.rs"]
mod documented;
#[path = "rest/fake.rs"]
mod fake;
#[path = "rest/gone.rs"]
mod gone;
#[path = "rest/http.rs"]
mod http;
#[path = "rest/input.rs"]
mod input;
#[path = "rest/limits.rs"]
mod limits;
#[path = "rest/memory.rs"]
mod memory;
#[path = "rest/queues.rs"]
mod queues;
#[path = "rest/tls.rs"]
mod tls;
#[path = "rest/unknown.rs"]
mod unknown;
#[path = "rest/v1/mod.rs"]
mod v1;

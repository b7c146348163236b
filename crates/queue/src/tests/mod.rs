//! Tests of the queue: readable scripts, a naive model that must give the same answers, and measurements of memory.

mod disk;
mod figures;
mod group;
mod job_quotas;
mod job_steps;
#[cfg(target_os = "linux")]
mod memory;
mod model;
mod mover;
mod pairs;
mod passed_over;
mod profile_steps;
mod restore;
mod script;
mod search;
mod steps;
mod totals;
mod twins;

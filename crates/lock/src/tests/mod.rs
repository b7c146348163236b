//! Tests of the locks: readable scripts, comparison with a simple model, random histories, and
//! memory use.

mod counts;
mod disk;
mod least_time;
#[cfg(target_os = "linux")]
mod memory;
mod model;
mod random;
mod restore;
mod script;
mod show;

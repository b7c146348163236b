//! Real clusters under `trine-loadgen mixed --verify` while something happens to them: nothing may be lost, duplicated,
//! stale or held twice. Operations of unknown outcome are no failure.

mod addresses;
mod benchmark;
mod cluster;
mod coherence;
mod endurance;
mod full;
mod kill;
mod links;
mod moves;
mod python;
mod recover;

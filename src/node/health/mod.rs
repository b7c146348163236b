//! Measures a node, for its status, its metrics and `trine doctor`.

pub(crate) mod meter;
pub(crate) mod placement;
pub(crate) mod process;
pub(crate) mod queue_sample;
pub(crate) mod quotas;
pub(crate) mod repair_sample;
pub(crate) mod security;
pub(crate) mod timeline;
pub(crate) mod vitals;

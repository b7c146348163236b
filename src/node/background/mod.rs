//! Work that goes on beside the requests: backups, transfers between groups, and following a StatefulSet.

pub(crate) mod backup;
pub(crate) mod kubernetes;
pub(crate) mod move_holds;
pub(crate) mod transfers;

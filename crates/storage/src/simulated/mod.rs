//! The in-memory disks that the simulator runs nodes on. They lose, tear and flip data that no sync has covered.
//!
//! - [`ByteDisk`] runs the real segment log on bytes in memory (`files`).
//! - [`SimDisk`] keeps a list of writes. It is faster, and a record is either complete or missing.
//!
//! Both use the same state store (`state`). They pass the same test suite as the real disk, and random operations
//! must give the same result on all three.

mod byte_disk;
pub(crate) mod files;
pub(crate) mod state;
mod write_list;

use std::collections::BTreeMap;

use trine_primitives::ids::{GroupId, Index};

pub use byte_disk::ByteDisk;
pub use write_list::SimDisk;

use crate::{LogStore, Recovered, StateStore, StorageError};

/// Draws a random number below its argument.
pub type Draw<'a> = &'a mut dyn FnMut(u64) -> u64;

/// The operations that a simulated disk fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failing {
    /// Writes to the log.
    Write,
    /// Syncs of the log.
    Sync,
    /// All operations of the state store.
    State,
}

/// A disk whose faults the simulator chooses.
pub trait SimulatedDisk: LogStore + std::fmt::Debug {
    /// The state store on this disk.
    fn state(&mut self) -> &mut dyn StateStore;
    /// Starts the node's process and returns what each group recovers.
    ///
    /// # Errors
    /// As [`open`](crate::open()).
    fn start(&mut self, groups: u32) -> Result<BTreeMap<GroupId, Recovered>, StorageError>;

    /// Hands the appended data to the operating system, without making it durable.
    ///
    /// # Errors
    /// If the disk fails.
    fn hand_over(&mut self) -> Result<(), StorageError>;

    /// Another disk with the same content, if this kind can be copied. The process must be dead.
    fn copy(&self) -> Option<Box<dyn SimulatedDisk>> {
        None
    }

    /// Kills the process, and cuts the power of the machine if `power` is set.
    fn die(&mut self, power: bool, below: Draw<'_>);

    /// Makes these operations fail from now on.
    fn fail(&mut self, failing: Failing);

    /// Leaves no free space from now on.
    fn fill(&mut self);

    /// Ends all faults set by `fail` and `fill`.
    fn clear_faults(&mut self);

    /// Flips one durable bit, chosen so that the damage cannot pass for a torn write. Returns false if no data is old
    /// enough. The process must be dead.
    fn rot(&mut self, below: Draw<'_>) -> bool;

    /// Flips one bit in the record of a body. Returns false if no file has that body.
    fn rot_body(&mut self, _group: GroupId, _id: Index, _below: Draw<'_>) -> bool {
        false
    }
}

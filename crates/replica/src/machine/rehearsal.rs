//! A rehearsal of the next upgrade: a command, a field and a record that no released build can read.
//!
//! When the next feature level is released, it is too late to find out that clusters cannot be upgraded to it. So this
//! build has one more level, [`trine_primitives::level::REHEARSAL`], without any function. Only a node that is set to rehearse writes it.
//! Tests and the simulator run such nodes beside others, and raise the level.
//!
//! | new | where |
//! | --- | --- |
//! | a command | [`Command::Rehearse`](crate::Command), from each leader every half second |
//! | a field | [`Once::rehearsed`](crate::Once), in each command of a session |
//! | a record | [`KEY`], with the number of both |

use trine_primitives::record::prefix;

/// Key of the rehearsal's record.
pub const KEY: &[u8] = &[prefix::META, b'a', b'h', b'e', b'a', b'd'];

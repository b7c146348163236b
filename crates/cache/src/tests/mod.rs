//! Tests of the whole bus: `table` prints what each side does with each event, `script` plays the races step by step,
//! `random` runs long random sequences, and `model` walks all states of a small bus.

use super::*;

mod model;
mod notation;
mod random;
mod script;
mod table;

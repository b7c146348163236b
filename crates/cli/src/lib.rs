//! The command line of `trine`, with its administration commands.
//!
//! `commands` reads flags and prints answers, [`admin`] has whole programs such as `backup` and `up`, and [`terminal`]
//! has what all of them share. The binary calls [`main`] with the [`Server`] that `trine serve` runs.

pub mod admin;
mod commands;
mod server;
pub mod terminal;

pub use commands::main;
pub use server::Server;

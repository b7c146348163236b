//! The suites of the clients in other languages, on real nodes.
//!
//! This package does not depend on the server, so work on a client needs no build of it:
//!
//! ```sh
//! TRINE_BIN=$(command -v trine) cargo test -p trine-sdk-tests go:: -- --ignored
//! ```

mod benchmark;
mod go;
mod python;
mod scenarios;
mod typescript;

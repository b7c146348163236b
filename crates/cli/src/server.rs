//! What the command line needs from the server.

use std::error::Error;

use trine_settings::{ServeArgs, ServeConfig};

use crate::admin::ephemeral::EphemeralArgs;
use crate::terminal::{Exit, Failure};

/// The commands that need the server's code. The binary implements this, so that the two crates compile side by side.
pub trait Server {
    /// Runs `trine serve` to its end.
    fn serve(&self, args: ServeArgs) -> Result<Exit, Failure>;

    /// Runs `trine up --ephemeral` to its end.
    fn serve_ephemeral(&self, args: EphemeralArgs) -> Result<Exit, Failure>;

    /// Reads the certificates, the access file and the address of Redis, as a start does.
    fn check(&self, config: &ServeConfig) -> Result<(), Box<dyn Error>>;
}

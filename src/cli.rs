//! Connects the command line, which is in `trine-cli`, with the server.

use std::error::Error;
use std::process::ExitCode;

use futures_util::FutureExt;
use rustix::process::{Resource, getrlimit};
use trine_cli::admin::ephemeral::EphemeralArgs;
use trine_cli::terminal::{Exit, Failure};
use trine_settings::{ServeArgs, ServeConfig, default_threads};

use crate::commands::{ephemeral, serve};
use crate::node;
use crate::node::single_thread;

/// Without optimisation, the parser of the arguments alone takes over 1 MiB of stack.
const STACK_BYTES_MIN: usize = 4 << 20;

/// Runs the command that the arguments of this process name.
pub fn main() -> ExitCode {
    let run = || trine_cli::main(&Server);
    let has_small_stack = getrlimit(Resource::Stack).current.is_some_and(|bytes| bytes < STACK_BYTES_MIN as u64);
    if has_small_stack && let Ok(thread) = std::thread::Builder::new().stack_size(STACK_BYTES_MIN).spawn(run) {
        return thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    }
    run()
}

struct Server;

impl trine_cli::Server for Server {
    fn serve(&self, args: ServeArgs) -> Result<Exit, Failure> {
        let threads = args.threads.map_or_else(|| default_threads(1), usize::from);
        let node = serve::run(args);
        let outcome = if threads == 1 {
            single_thread::run(node.boxed())
        } else {
            trine_runtime::block_on(threads, node.boxed_local())
        };
        outcome.map_err(Failure::no_runtime)?
    }

    fn serve_ephemeral(&self, args: EphemeralArgs) -> Result<Exit, Failure> {
        trine_runtime::block_on(1, ephemeral::run(args).boxed_local()).map_err(Failure::no_runtime)?
    }

    fn check(&self, config: &ServeConfig) -> Result<(), Box<dyn Error>> {
        node::read_protection(config)?;
        node::redis_server(config, config.flags.cluster_id.unwrap_or_default())?;
        Ok(())
    }
}

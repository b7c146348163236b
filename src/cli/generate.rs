//! `trine completions` and `trine manual`: shell completions and man pages, generated from the definition of the
//! command line.

use std::path::PathBuf;

use clap::{Args, ValueEnum};
use clap_complete::Generator;
use clap_complete::aot::{Bash, Fish, Zsh};

use crate::terminal::{Exit, Failure, print};

#[derive(Debug, Args)]
pub(super) struct CompletionsArgs {
    /// The shell that reads them.
    #[arg(value_enum)]
    shell: Shell,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Shell {
    Bash,
    Fish,
    Zsh,
}

#[derive(Debug, Args)]
pub(super) struct ManualArgs {
    /// Directory for the pages; it must exist.
    directory: PathBuf,
}

/// Prints the completions for a shell.
pub(super) fn completions(args: &CompletionsArgs, mut command: clap::Command) -> Result<Exit, Failure> {
    let shell: &dyn Generator = match args.shell {
        Shell::Bash => &Bash,
        Shell::Fish => &Fish,
        Shell::Zsh => &Zsh,
    };
    command.set_bin_name("trine");
    command.build();
    let mut script = Vec::new();
    shell.generate(&command, &mut script);
    print(&script)?;
    Ok(Exit::Done)
}

/// Writes a man page for each subcommand.
pub(super) fn manual(args: &ManualArgs, command: clap::Command) -> Result<Exit, Failure> {
    clap_mangen::generate_to(command, &args.directory).map_err(|error| {
        Failure::new(Exit::Failed, format!("cannot write to {}: {error}", args.directory.display()))
    })?;
    Ok(Exit::Done)
}

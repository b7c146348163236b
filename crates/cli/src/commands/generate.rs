//! `trine completions` and `trine manual`: shell completions and man pages, generated from the definition of the
//! command line.

use std::path::Path;

use clap::ValueEnum;
use clap_complete::Generator;
use clap_complete::aot::{Bash, Fish, Zsh};

use crate::terminal::{Exit, Failure, print};

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(super) enum Shell {
    Bash,
    Fish,
    Zsh,
}

/// Prints the completions for a shell.
pub(super) fn completions(shell: Shell, mut command: clap::Command) -> Result<Exit, Failure> {
    let shell: &dyn Generator = match shell {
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
pub(super) fn manual(directory: &Path, command: clap::Command) -> Result<Exit, Failure> {
    clap_mangen::generate_to(command, directory)
        .map_err(|error| Failure::failed(format!("cannot write to {}: {error}", directory.display())))?;
    Ok(Exit::Done)
}

//! The command line: one binary that is the cluster on this machine, a single node, and the client.
//!
//! `trine` without a subcommand is `trine up`. A file here reads flags, calls the cluster and prints the answer.
//! Whole programs are in `admin`, and what all subcommands share is in `terminal`.
//!
//! Building the arguments of all commands would take longer than running one, so the groups of commands have `defer`.
//! clap then lets the doc comment of an `Args` struct replace the description of its command. That is why those structs
//! have plain comments.
//!
//! # Caveats
//! - Each invocation opens its own connection, and a session if it writes: a script that loops is slower than a program
//!   that stays connected.

mod access;
mod cache;
mod cluster;
mod consent;
mod delivery;
mod explain;
mod generate;
mod health;
mod help;
mod hints;
mod job;
mod lock;
mod placement;
mod queue;
mod schedule;
mod status;
mod timeline;
mod topic;

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{ArgMatches, CommandFactory, FromArgMatches, Parser, Subcommand};
use futures_util::future::LocalBoxFuture;
use trine_runtime::process::execute_again;
use trine_telemetry::log_lines;

use crate::admin::ephemeral::EphemeralArgs;
use crate::admin::{backup, cert, doctor, init, recover, restore, settings, up};
use crate::server::Server;
use crate::terminal::{EXIT_CODES, Exit, Failure, output, print_error, variables};

/// A durable queue, a fenced lock and a coherent cache on a cluster of nodes. Without a command, `trine` does the same
/// as `trine up`.
#[derive(Debug, Parser)]
#[command(name = "trine", version, after_help = EXIT_CODES, args_conflicts_with_subcommands = true)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    up: up::UpArgs,
}

impl Arguments {
    fn read(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut arguments = Self::from_arg_matches(matches)?;
        let (up, matches) = match (&mut arguments.command, matches.subcommand()) {
            (Some(Command::Up(up)), Some((_, matches))) => (up, matches),
            _ => (&mut arguments.up, matches),
        };
        up.takes_any_nodes = matches.value_source("nodes") == Some(ValueSource::DefaultValue);
        Ok(arguments)
    }
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Starts a cluster on this machine, with one process per node.
    Up(up::UpArgs),
    /// Writes all files of a secured cluster on several machines.
    Init(init::InitArgs),
    /// Runs one node of a cluster.
    Serve(Box<trine_settings::ServeArgs>),
    /// Checks settings files.
    #[command(subcommand)]
    Config(settings::ConfigCommand),
    /// Reads and writes cache keys.
    #[command(subcommand)]
    Cache(cache::CacheCommand),
    /// Sends, receives and inspects messages and background jobs, and manages queues.
    #[command(subcommand)]
    Queue(queue::QueueCommand),
    /// Finds jobs in all queues, also finished ones, and shows what became of them.
    #[command(subcommand)]
    Job(job::JobCommand),
    /// Publishes messages to several queues at once.
    #[command(subcommand)]
    Topic(topic::TopicCommand),
    /// Sends messages at recurring times.
    #[command(subcommand)]
    Schedule(schedule::ScheduleCommand),
    /// Acquires and releases locks, and shows who holds them.
    #[command(subcommand)]
    Lock(lock::LockCommand),
    /// Adds, removes and replaces nodes, and moves leadership.
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    /// Checks access files, and makes tokens for them.
    #[command(subcommand)]
    Access(access::AccessCommand),
    /// Writes the state of the cluster to a file, while clients keep working.
    Backup(backup::BackupArgs),
    /// Creates the data directories of a new cluster from a backup.
    Restore(restore::RestoreArgs),
    /// Makes a new cluster from the data of a stopped node, when a majority of the disks is lost.
    Recover(recover::RecoverArgs),
    /// Shows the state of every node and group.
    Status(status::StatusArgs),
    /// Checks every node and every link, and says what to do about each finding.
    Doctor(doctor::DoctorArgs),
    /// Checks that the given nodes are ready, for health checks. Other nodes do not count.
    Health(health::HealthArgs),
    /// Makes and shows the certificates with which nodes and clients use TLS.
    #[command(subcommand)]
    Cert(cert::CertCommand),
    /// Prints completions for a shell, such as `source <(trine completions bash)`.
    Completions {
        /// The shell that reads them.
        #[arg(value_enum)]
        shell: generate::Shell,
    },
    /// Writes the man pages of all commands to a directory.
    #[command(hide = true)]
    Manual {
        /// Directory for the pages; it must exist.
        directory: PathBuf,
    },
}

/// Runs the command that the arguments of this process name.
pub fn main(server: &dyn Server) -> ExitCode {
    let arguments: Vec<OsString> = std::env::args_os().collect();
    if let Some(args) = EphemeralArgs::among(&arguments) {
        return args.map_or_else(|error| usage(&error), |args| finish(server.serve_ephemeral(args)));
    }
    // To clap, a width of 0 is no limit.
    let columns = output::help_columns().unwrap_or(0);
    let mut command = settings::without_empty_lists(Arguments::command()).term_width(columns);
    let read = |name: &str| std::env::var(name).ok();
    // `trine config check` reads the variables of `trine serve`, so those of the named command are not enough.
    let mut tidied = variables::tidied(&command, &read);
    tidied.extend(variables::tidied(&named(&command, &arguments), &read));
    if !tidied.is_empty() {
        // Returns only on failure. clap then reports the invalid variable.
        drop(execute_again(&tidied.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect::<Vec<_>>()));
    }
    let arguments = match settings::with_file(arguments) {
        Ok(arguments) => arguments,
        Err(line) => {
            print_error(&line);
            return ExitCode::from(Exit::Usage as u8);
        }
    };
    let parsed = command.try_get_matches_from_mut(&arguments);
    let arguments = match parsed.and_then(|matches| Arguments::read(&matches)) {
        Ok(arguments) => arguments,
        Err(error)
            if matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand) =>
        {
            // The groups are rendered only now, so that other calls do not pay for them.
            let grouped = help::grouped(Arguments::command().term_width(columns), columns);
            return usage(&grouped.try_get_matches_from(&arguments).err().unwrap_or(error));
        }
        Err(mut error) => {
            hints::add(&command, &arguments, &mut error);
            return usage(&error);
        }
    };
    let outcome = match arguments.command.unwrap_or(Command::Up(arguments.up)) {
        Command::Up(args) => in_one_thread(Box::pin(up::run(args))),
        Command::Init(args) => init::run(&args),
        Command::Serve(args) => server.serve(*args),
        Command::Config(command) => command.run(server),
        Command::Cache(command) => in_one_thread(Box::pin(command.run())),
        Command::Queue(command) => in_one_thread(Box::pin(command.run())),
        Command::Job(command) => in_one_thread(Box::pin(command.run())),
        Command::Topic(command) => in_one_thread(Box::pin(command.run())),
        Command::Schedule(command) => in_one_thread(Box::pin(command.run())),
        Command::Lock(command) => in_one_thread(Box::pin(command.run())),
        Command::Cluster(command) => in_one_thread(Box::pin(command.run())),
        Command::Access(command) => in_one_thread(Box::pin(command.run())),
        Command::Backup(args) => in_one_thread(Box::pin(backup::run(args))),
        Command::Restore(args) => in_one_thread(Box::pin(restore::run(args))),
        Command::Recover(args) => in_one_thread(Box::pin(recover::run(args))),
        Command::Status(args) => in_one_thread(Box::pin(status::run(args))),
        Command::Doctor(args) => in_one_thread(Box::pin(doctor::run(args))),
        Command::Health(args) => in_one_thread(Box::pin(health::run(args))),
        Command::Cert(command) => in_one_thread(Box::pin(command.run())),
        Command::Completions { shell } => generate::completions(shell, Arguments::command()),
        Command::Manual { directory } => generate::manual(&directory, Arguments::command()),
    };
    finish(outcome)
}

/// The subcommand that these words name, with its arguments built.
fn named(root: &clap::Command, words: &[OsString]) -> clap::Command {
    let mut command = root;
    for word in words.iter().skip(1) {
        let Some(subcommand) = command.find_subcommand(word) else { break };
        command = subcommand;
    }
    let mut command = command.clone();
    command.build();
    command
}

fn usage(error: &clap::Error) -> ExitCode {
    // For clap, help and version are errors too, but ones that go to standard output.
    output::print_usage(error);
    ExitCode::from(if error.use_stderr() { Exit::Usage } else { Exit::Done } as u8)
}

fn finish(outcome: Result<Exit, Failure>) -> ExitCode {
    let exit = outcome.unwrap_or_else(|failure| {
        print_error(&failure.line);
        failure.exit
    });
    log_lines::flush();
    ExitCode::from(exit as u8)
}

/// Runs a subcommand, which is boxed because the runtime would otherwise be compiled once for each.
fn in_one_thread(subcommand: LocalBoxFuture<'static, Result<Exit, Failure>>) -> Result<Exit, Failure> {
    trine_runtime::block_on(1, subcommand).map_err(Failure::no_runtime)?
}

#[cfg(test)]
mod tests {
    use trine_settings::parse_flags;

    use super::*;

    #[test]
    fn the_command_line_is_well_formed() {
        Arguments::command().debug_assert();
    }

    #[test]
    fn a_command_keeps_its_description_when_its_arguments_are_built() {
        let mut commands = vec![Arguments::command()];
        while let Some(mut command) = commands.pop() {
            commands.extend(command.get_subcommands().cloned());
            let described = |command: &clap::Command| (command.get_about().cloned(), command.get_long_about().cloned());
            let listed = described(&command);
            command.build();
            assert_eq!(described(&command), listed, "give the structs of `{command}` plain comments");
        }
    }

    #[test]
    fn the_variables_of_a_deferred_command_are_tidied() {
        let command = named(&Arguments::command(), &["trine", "queue", "send", "ls"].map(OsString::from));
        let tidied = variables::tidied(&command, &|name| (name == "TRINE_ENDPOINTS").then(|| "a:1, b:2".to_owned()));
        assert_eq!((command.get_name(), tidied["TRINE_ENDPOINTS"].as_str()), ("push", "a:1,b:2"));
    }

    #[test]
    fn alone_it_is_up_and_takes_the_arguments_of_up() {
        let alone = parse_flags::<Arguments>(["trine", "--nodes", "5", "--port-offset", "100"]).unwrap();
        assert!(alone.command.is_none());
        assert_eq!((alone.up.nodes, alone.up.port_offset), (5, 100));
        assert!(parse_flags::<Arguments>(["trine", "--nodes", "8"]).is_err());
        assert!(parse_flags::<Arguments>(["trine", "--nodes", "0"]).is_err());
        let named = parse_flags::<Arguments>(["trine", "up", "--no-restart"]).unwrap();
        assert!(matches!(named.command, Some(Command::Up(up)) if up.no_restart && up.nodes == 3));
    }
}

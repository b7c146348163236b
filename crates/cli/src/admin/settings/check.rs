//! `trine config check`: reads settings as a start does, and shows each value with its origin.

use std::error::Error;
use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Arg, ArgMatches, Args, Command, FromArgMatches, Subcommand};
use serde::Serialize;
use trine_access::Access;
use trine_protocol::saved;
use trine_settings::{Address, Listener, PortRules, ServeArgs, ServeConfig};

use super::file::SettingsFile;
use super::{added, commands, listed, overrider, settings};
use crate::admin::log;
use crate::admin::up::UpArgs;
use crate::server::Server;
use crate::terminal::{Exit, Failure, layout, print, print_error, print_prose};

#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Checks a settings file together with the variables, and shows each value with its origin. Starts nothing.
    Check(CheckArgs),
}

#[derive(Debug, Args)]
pub(crate) struct CheckArgs {
    /// The file; without one, the variables and the flags are checked.
    #[arg(env = "TRINE_CONFIG")]
    file: Option<PathBuf>,
    /// The command that reads the file; by default, the one that its keys fit, or `serve` without a file.
    #[arg(long = "for", value_name = "COMMAND", value_parser = ["serve", "up"])]
    command: Option<String>,
    /// Print one JSON object for each setting.
    #[arg(long)]
    json: bool,
    /// The flags of that command.
    #[arg(last = true)]
    flags: Vec<OsString>,
}

#[derive(Serialize)]
struct Row<'a> {
    key: &'a str,
    values: Vec<String>,
    /// `flag`, `variable`, `file` or `default`.
    origin: &'static str,
    /// The flag or the variable.
    name: Option<String>,
    /// The key's line in the file, even if it is overridden.
    line: Option<usize>,
}

/// The command that knows more keys of a file. Without a node's name, a tie goes to `up`.
pub(super) fn command_of(file: &SettingsFile, flags: &[OsString]) -> Command {
    let [serve, up] = commands();
    let known = |command| file.entries.iter().filter(|entry| entry.argument(command).is_some()).count();
    let has_name = overrider(&serve, flags, "node").is_some();
    if known(&serve) + usize::from(has_name) > known(&up) { serve } else { up }
}

impl ConfigCommand {
    pub(crate) fn run(self, server: &dyn Server) -> Result<Exit, Failure> {
        let Self::Check(CheckArgs { file, command, json, flags }) = self;
        let has_file = file.is_some();
        let file = file.as_deref().map(SettingsFile::read).transpose().map_err(Failure::usage)?.unwrap_or_default();
        let command = command.or_else(|| (!has_file).then(|| "serve".to_owned()));
        let named = commands().into_iter().find(|known| Some(known.get_name()) == command.as_deref());
        let command = named.unwrap_or_else(|| command_of(&file, &flags));
        let words =
            [flags.clone(), listed(&command, &flags), added(&command, &flags, &file).map_err(Failure::usage)?].concat();
        let refused = |error: clap::Error| {
            let text = error.to_string();
            let why = text.trim_start_matches("error:").split("\n\n").next().unwrap_or_default().split_whitespace();
            Failure::usage(format!("`trine {command}` would not start: {}", why.collect::<Vec<_>>().join(" ")))
        };
        let matches = command.clone().no_binary_name(true).try_get_matches_from(words).map_err(refused)?;
        let shown = settings(&command).filter(|argument| !matches!(argument.get_long(), Some("config" | "ephemeral")));
        let rows = shown.map(|argument| row(argument, &matches, &file, |key| overrider(&command, &flags, key)));
        let text = match json {
            true => rows.map(|row| format!("{}\n", serde_json::json!(row))).collect(),
            false => layout::headed(["setting", "origin", "value"], rows.flat_map(lines)),
        };
        print(text.as_bytes())?;
        if command.get_name() == "serve" {
            let args = ServeArgs::from_arg_matches(&matches).map_err(refused)?;
            log::check(&args.log_filter).map_err(Failure::usage)?;
            let refused = |error: Box<dyn Error>| Failure::failed(format!("`trine serve` would not start: {error}"));
            let ports = check_node(args, server).map_err(refused)?;
            if !json {
                print_prose(&format!(
                    "\n{}",
                    layout::headed(["port", "address", "without credentials"], ports.into_iter())
                ))?;
            }
        } else {
            UpArgs::from_arg_matches(&matches).map_err(refused)?.check_is_closed()?;
        }
        if has_file && file.entries.is_empty() {
            print_error(&format!("{} sets nothing", file.path.display()));
        }
        if !json {
            print_prose(&format!("\n`trine {command}` accepts these settings\n"))?;
        }
        Ok(Exit::Done)
    }
}

/// Finds what a start would refuse, as far as that needs no socket and no data directory. Returns the
/// lines on the ports.
fn check_node(args: ServeArgs, server: &dyn Server) -> Result<Vec<[String; 3]>, Box<dyn Error>> {
    let config = ServeConfig::new(args)?;
    server.check(&config)?;
    let covers = |one: &Address, other: &Address| {
        one == other || (one.port() == other.port() && one.host() == "0.0.0.0" && !other.host().starts_with('['))
    };
    let is_shared =
        |one: &&Address| one.port() != 0 && config.listening().filter(|other| covers(one, other)).count() > 1;
    match config.listening().find(is_shared) {
        Some(address) => Err(format!("the node would listen twice on {address}: each port needs its own").into()),
        None => ports(&config),
    }
}

/// For each listener, whether it would admit a caller without credentials.
fn ports(config: &ServeConfig) -> Result<Vec<[String; 3]>, Box<dyn Error>> {
    let rules = PortRules::new(config, &config.listeners())?;
    if !saved::visible(config.credentials.reveal()).bytes().all(|byte| byte.is_ascii_graphic()) {
        print_error("warning: the secret has a space or a character that is not ASCII, so HTTP clients cannot send it");
    }
    let access = match config.flags.access.clone() {
        Some(path) => Access::open(path, config.credentials.clone())?,
        None => Access::of_proof(config.credentials.clone()),
    };
    let line = |(Listener { port, address, .. }, anonymous): (&Listener, _)| {
        let outcome = if access.check_anonymous(anonymous).is_ok() { "admitted" } else { "refused" };
        [port.to_string(), address.clone(), outcome.to_owned()]
    };
    let of_metrics = |address: &Address| ["metrics".to_owned(), address.to_string(), "admitted".to_owned()];
    Ok(rules.iter().map(line).chain(config.flags.listen_metrics.iter().map(of_metrics)).collect())
}

fn row<'a>(
    argument: &'a Arg,
    matches: &ArgMatches,
    file: &SettingsFile,
    overrider: impl Fn(&str) -> Option<String>,
) -> Row<'a> {
    let key = argument.get_long().unwrap_or_default();
    let values = matches.get_raw(argument.get_id().as_str()).into_iter().flatten();
    let is_secret = |value: &std::ffi::OsStr| argument.is_hide_env_values_set() && !value.is_empty();
    let values = values.map(|value| if is_secret(value) { "(hidden)".to_owned() } else { value.display().to_string() });
    let (name, line) = (overrider(key), file.entry(argument).map(|entry| entry.line));
    let origin = match (&name, line) {
        (Some(name), _) if name.starts_with("--") => "flag",
        (Some(_), _) => "variable",
        (None, Some(_)) => "file",
        (None, None) => "default",
    };
    Row { key, values: values.collect(), origin, name, line }
}

/// A line for each value of a list.
fn lines(Row { key, mut values, origin, name, line }: Row<'_>) -> impl Iterator<Item = [String; 3]> {
    let origin = match (name, line) {
        (Some(name), Some(line)) => format!("{name}, over line {line}"),
        (Some(name), None) => name,
        (None, Some(line)) => format!("line {line}"),
        (None, None) => origin.to_owned(),
    };
    values.resize(values.len().max(1), "-".to_owned());
    values.into_iter().map(move |value| [key.to_owned(), origin.clone(), value])
}

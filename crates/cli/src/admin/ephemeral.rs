//! The flags of `trine up --ephemeral`, and the settings of the node that follow from them.

use std::ffi::OsString;
use std::path::Path;

use clap::{Args, Command, FromArgMatches, Parser};
use trine_protocol::limits::GROUPS_MAX;
use trine_settings::{GROUPS_DEFAULT, ServeArgs, default_memory_mb};

/// Starts one node for tests, on free ports and in a temporary directory, and prints its addresses as one line of JSON.
/// It syncs nothing, ignores all TRINE_* variables, and ends with its parent. POST /v1/clock/advance moves its clock.
#[derive(Debug, Parser)]
#[command(no_binary_name = true, override_usage = "trine up --ephemeral [--groups <GROUPS>] [--log <FILTER>]")]
pub struct EphemeralArgs {
    /// Number of Raft groups.
    #[arg(long, default_value_t = GROUPS_DEFAULT, value_parser = clap::value_parser!(u32).range(1..=i64::from(GROUPS_MAX)))]
    groups: u32,
    /// Filter of the log on standard error, in the syntax of RUST_LOG.
    #[arg(long, default_value = "warn", value_name = "FILTER")]
    log: String,
}

impl EphemeralArgs {
    /// Reads a command line if it asks for an ephemeral node. The parser of `trine up` would read the environment too.
    pub(crate) fn among(arguments: &[OsString]) -> Option<Result<Self, clap::Error>> {
        let flags = match arguments.get(1..)? {
            [command, flags @ ..] if command == "up" => flags,
            flags @ [first, ..] if first.as_encoded_bytes().starts_with(b"-") => flags,
            _ => return None,
        };
        let others = Vec::from_iter(flags.iter().filter(|flag| *flag != "--ephemeral"));
        (others.len() < flags.len()).then(|| Self::try_parse_from(others))
    }

    /// The settings of a node with these addresses, whose data is in `folder`.
    pub fn of_node(&self, [client, peer, http, sqs]: &[String; 4], folder: &Path) -> Result<ServeArgs, clap::Error> {
        let flags = format!(
            "serve --node=node1 --member=node1,{client},{peer},{http} --listen-sqs={sqs} --random-cluster-id \
             --replicas=1 --groups={} --memory-mb={} --memory-reserve=0 --data-dir",
            self.groups,
            default_memory_mb(1)
        );
        let words = flags.split(' ').map(OsString::from).chain([folder.join("data").into()]);
        let command = ServeArgs::augment_args(Command::new("serve")).mut_args(|flag| flag.env(None));
        let args = ServeArgs::from_arg_matches(&command.try_get_matches_from(words)?)?;
        Ok(ServeArgs { log_filter: self.log.clone(), ..args })
    }
}

//! The flags of `trine cluster`. [`crate::admin::cluster`] makes the changes.

use std::path::PathBuf;

use clap::Subcommand;

use super::placement;
use super::status::{self, StatusArgs};
use crate::admin::cluster::Wait;
use crate::terminal::client::ClientArgs;
use crate::terminal::{Exit, Failure};

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(super) enum ClusterCommand {
    /// Shows the state of every node and group; the same as `trine status`.
    Status(StatusArgs),
    /// Shows the traffic of the last hour by the minute, and the last elections and restarts.
    Timeline(ClientArgs),
    /// Shows the zone and the replicas of each node, and the moves that the cluster plans.
    Plan(ClientArgs),
    /// Stops the automatic moves of replicas. The move that is under way still ends.
    Pause(ClientArgs),
    /// Resumes the automatic moves of replicas, or begins them after an upgrade.
    Resume(ClientArgs),
    /// Lets a node keep its replicas however long it is away. It gets no further ones meanwhile.
    Maintenance {
        /// Name of the node.
        node: String,
        /// End the maintenance.
        #[arg(long)]
        end: bool,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Adds a node that runs with --join. It gets a copy of the data but does not vote yet.
    Add {
        /// Client address of the new node, as HOST:PORT.
        address: String,
        /// Let it vote as soon as it has caught up.
        #[arg(long)]
        promote: bool,
        #[command(flatten)]
        wait: Wait,
    },
    /// Lets an added node vote and lead, or takes back the removal of a node that has not left yet.
    Promote {
        /// Name of the node.
        node: String,
        #[command(flatten)]
        wait: Wait,
    },
    /// Moves all replicas off some nodes, which stay members.
    Drain {
        /// Names of the nodes.
        #[arg(required = true)]
        nodes: Vec<String>,
        /// End the drain, so that the nodes get replicas again.
        #[arg(long)]
        end: bool,
        #[command(flatten)]
        wait: Wait,
    },
    /// Removes a node. If it still runs, it hands over its data and then exits.
    Remove {
        /// Name of the node.
        node: String,
        /// Remove it even if that leaves fewer nodes than replicas, or if another node does not answer.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        wait: Wait,
    },
    /// Replaces a node that is dead or should go.
    Replace {
        /// Name of the node to replace.
        node: String,
        /// Client address of the new node, which runs with --join; by default, the same node with a new data directory.
        address: Option<String>,
        /// Damaged data directory of that node, on this machine. The command sets the data aside, waits for the node to
        /// start again, and lets it in.
        #[arg(long, value_name = "DIR", conflicts_with = "address")]
        data_dir: Option<PathBuf>,
        #[command(flatten)]
        wait: Wait,
    },
    /// Ends an upgrade: allows everything that the installed version can do. Afterwards no node can go back to an older
    /// version.
    Upgrade {
        /// Feature level to raise the cluster to; by default, the highest that every node reads.
        #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
        level: Option<u32>,
        #[command(flatten)]
        wait: Wait,
    },
    /// Moves the leadership of a group to another of its voters.
    Transfer {
        /// Number of the group.
        group: u32,
        /// Name of the new leader.
        node: String,
        #[command(flatten)]
        wait: Wait,
    },
}

impl ClusterCommand {
    pub(super) async fn run(self) -> Result<Exit, Failure> {
        match self {
            Self::Status(args) => status::run(args).await,
            Self::Timeline(client) => super::timeline::run(&client).await,
            Self::Plan(client) => placement::plan(&client).await,
            Self::Pause(client) => placement::hold(&client, None, true).await,
            Self::Resume(client) => placement::hold(&client, None, false).await,
            Self::Maintenance { node, end, client } => placement::hold(&client, Some(node), !end).await,
            Self::Add { address, promote, wait } => wait.add(&address, promote).await,
            Self::Promote { node, wait } => wait.promote(&node).await,
            Self::Drain { nodes, end, wait } => wait.drain(&nodes, end).await,
            Self::Remove { node, force, wait } => wait.remove(&node, force).await,
            Self::Replace { node, address, data_dir, wait } => {
                if let Some(directory) = data_dir {
                    wait.until_empty(&node, &directory).await?;
                }
                wait.replace(&node, address).await
            }
            Self::Upgrade { level, wait } => wait.upgrade(level).await,
            Self::Transfer { group, node, wait } => wait.transfer(group, &node).await,
        }
    }
}

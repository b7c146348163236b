//! The way out of a damaged data directory: the advice with which a node ends, and the first step of that advice.

use std::path::Path;

use trine_diagnostics::{Answers, majority};
use trine_primitives::ids::NodeId;
use trine_protocol::cluster::{NodeStatus, Role};
use trine_settings::ServeConfig;
use trine_storage::{Claim, DataDirectory};

use super::owner::Owner;
use super::up;
use crate::terminal::{Exit, Failure, print_error};

/// The commands that bring this node back if its data is damaged.
pub fn advice(config: &ServeConfig) -> String {
    let directory = std::path::absolute(&config.flags.data_dir).unwrap_or_else(|_| config.flags.data_dir.clone());
    let others = config.members.iter().filter(|member| member.name != config.flags.node);
    let others: Vec<_> = others.map(|member| member.client.as_str()).collect();
    let with_majority = match (up::cluster_around(&directory), &config.set) {
        (Some(cluster), _) => {
            format!("stop `trine up` and run `trine recover --accept-loss --data-dir {}`", word(&cluster))
        }
        (None, Some(set)) => format!("run `kubectl delete pvc/data-{0}-{1} pod/{0}-{1}`", set.name, set.ordinal),
        (None, None) => {
            let endpoints =
                if others.is_empty() { String::new() } else { format!(" --endpoints {}", others.join(",")) };
            format!("run `trine cluster replace {} --data-dir {}{endpoints}`", config.flags.node, word(&directory))
        }
    };
    format!(
        "The data of this node is damaged. If a majority of the nodes is healthy, {with_majority}. Otherwise run \
         `trine recover` on a node that has its data, or `trine restore` with a backup"
    )
}

/// A path as one word of a shell.
fn word(path: &Path) -> String {
    crate::terminal::shell_word(&path.display().to_string())
}

/// Sets the data of a stopped node aside, if the other nodes have all that the cluster has acknowledged.
pub(crate) fn set_aside(node: &str, directory: &Path, first: &NodeStatus, answers: &Answers) -> Result<(), Failure> {
    let groups = u32::try_from(first.groups.len()).unwrap_or(u32::MAX);
    let others = || answers.iter().filter(|(name, _)| *name != node).flat_map(|(_, answer)| answer);
    // A leader has every committed entry, and steps down without a majority. A node that is out of reach may lead too.
    let is_led = |group: &u32| {
        others().flat_map(|status| &status.groups).any(|view| {
            view.group == *group
                && view.ready
                && view.role != Role::Outside
                && view.leader.as_deref().is_some_and(|leader| majority::node_of(leader) != node)
        })
    };
    if let Some(group) = (0..groups).find(|group| !is_led(group)) {
        let way_out = majority::advice(answers).unwrap_or_else(|| "see `trine status`, and try again".to_owned());
        let line = format!("group {group} has no leader without {node}, so its data stays in place: {way_out}");
        return Err(Failure::new(Exit::NotDone, line));
    }
    let name: NodeId = node.parse().map_err(Failure::usage)?;
    let claim = Claim { node: name, cluster: Some(first.cluster_id), groups, joins: true };
    let _owner = Owner::of(directory);
    let folder = DataDirectory::give_up(directory, &claim)?;
    print_error(&format!("waiting for {node} to start again: it then moves its data to {}", folder.display()));
    Ok(())
}

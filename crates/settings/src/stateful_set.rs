//! The settings of a node that is a pod of a StatefulSet.

use std::path::PathBuf;

use trine_primitives::ids::NodeId;

use super::{MEMBERS_MAX, Member};

/// The StatefulSet of Kubernetes that this node is a pod of.
#[derive(Clone, Debug, clap::Args)]
pub struct StatefulSetArgs {
    /// StatefulSet of Kubernetes that this node is a pod of. The cluster then adds, readmits and removes nodes by itself,
    /// and --member names only the founders.
    #[arg(long, env = "TRINE_STATEFUL_SET", value_name = "NAME", requires = "member_pattern")]
    pub stateful_set: Option<String>,
    /// The --member value for the pods of the StatefulSet, with {} in place of the pod's ordinal.
    #[arg(long, env = "TRINE_MEMBER_PATTERN", value_name = "PATTERN", requires = "stateful_set", value_parser = parse_pods)]
    pub member_pattern: Option<Pods>,
    /// Folder with the token, the CA and the namespace of the pod's service account.
    #[arg(long, hide = true, default_value = "/var/run/secrets/kubernetes.io/serviceaccount")]
    pub service_account: PathBuf,
}

/// All pods that a set can have, by their ordinals.
#[derive(Clone, Debug)]
pub struct Pods(pub Vec<Member>);

fn parse_pods(pattern: &str) -> Result<Pods, String> {
    if !pattern.split(',').all(|part| part.contains("{}")) {
        return Err("expected {} in the name and in each address, as in node{},trine-{}.trine:4101,...".to_owned());
    }
    let pods = (0..MEMBERS_MAX).map(|ordinal| pattern.replace("{}", &ordinal.to_string()).parse());
    pods.collect::<Result<_, _>>().map(Pods)
}

/// A valid configuration of a pod.
#[derive(Clone, Debug)]
pub struct StatefulSet {
    /// The name of the set.
    pub name: String,
    /// All pods that the set can have, by their ordinals.
    pub pods: Vec<Member>,
    /// The ordinal of this pod.
    pub ordinal: usize,
    /// The first so many pods found the cluster.
    pub founders: usize,
    /// The folder of the service account.
    pub service_account: PathBuf,
}

impl StatefulSetArgs {
    /// None if the node is no pod.
    pub(super) fn check(self, node: NodeId, founders: &[Member]) -> Result<Option<StatefulSet>, String> {
        let Some((name, Pods(pods))) = self.stateful_set.zip(self.member_pattern) else { return Ok(None) };
        let ordinal = pods.iter().position(|pod| pod.name == node).ok_or_else(|| {
            let (first, last) = (pods[0].name, pods[MEMBERS_MAX - 1].name);
            format!("--node {node} does not fit --member-pattern: expected {first} to {last}")
        })?;
        if let Some(missing) = pods.iter().take(founders.len()).find(|pod| !founders.contains(pod)) {
            let missing = missing.name;
            return Err(format!(
                "--member lacks {missing} as --member-pattern has it: the founders are the first pods"
            ));
        }
        Ok(Some(StatefulSet { name, pods, ordinal, founders: founders.len(), service_account: self.service_account }))
    }
}

//! What the runs of `trine init` have decided so far, and how flags change it.

use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use trine_protocol::tls::DOMAIN;
use trine_settings::{MEMBERS_MAX, REPLICAS_DEFAULT, parse_zone};

use super::{Folder, InitArgs};
use crate::admin::cert::{failed, host_name, label};
use crate::terminal::Failure;

const FILE: &str = "operator/cluster.json";
pub(super) const CLIENT_PORT: u16 = 4101;
pub(super) const PEER_PORT: u16 = 4201;
pub(super) const HTTP_PORT: u16 = 9000;
const WORKER_DEFAULT: &str = "trine-worker app:t";
/// An application's name is also that of its Unix user.
const APPLICATION_BYTES_MAX: usize = 32;
/// The names of other folders and users, and prefixes that Trine's own libraries use.
const RESERVED: [&str; 7] = ["operator", "backup", "prometheus", "trine", "root", "outbox", "channels"];

/// Later versions read this file, so a new field needs a default.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Plan {
    pub(super) cluster_id: String,
    pub(super) groups: u32,
    /// The public key for which backups are encrypted.
    pub(super) backup_recipient: String,
    pub(super) nodes: Vec<Node>,
    /// Further hosts in the certificate of every node.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) aliases: BTreeSet<String>,
    /// The number in the newest node's name. No name is given twice.
    last_node: u32,
    /// The command of each application's worker.
    pub(super) applications: BTreeMap<String, String>,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Node {
    pub(super) name: String,
    pub(super) host: String,
    pub(super) zone: Option<String>,
    /// False for a founder.
    pub(super) joins: bool,
    /// The members at its first start. They never change: with a shorter list, a founder that has lost its disk could
    /// found a second cluster.
    pub(super) members: Vec<String>,
}

/// The value of `--host`.
#[derive(Clone, Debug)]
pub(super) struct Host {
    name: String,
    zone: Option<String>,
}

impl FromStr for Host {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, zone) = text.split_once(',').unwrap_or((text, ""));
        // `db1.example,db2.example` is meant as two hosts.
        if zone.contains([',', '.']) {
            return Err(
                "expected one host and a zone without dots, such as db1.example,a: repeat --host for each node"
                    .to_owned(),
            );
        }
        let zone = Some(parse_zone(zone.trim())?).filter(|zone| !zone.is_empty());
        Ok(Self { name: host_name(name.trim())?, zone })
    }
}

/// The names in Trine's own domain say who the owner of a certificate is.
pub(super) fn alias(text: &str) -> Result<String, String> {
    let name = host_name(text)?;
    if name.ends_with(&format!(".{DOMAIN}")) {
        return Err(format!("expected a name outside {DOMAIN}, such as trine.example"));
    }
    Ok(name)
}

/// A name has no dot, so one application's prefix never begins another's.
pub(super) fn application_name(text: &str) -> Result<String, String> {
    if RESERVED.contains(&text) || text.starts_with("trine-") || node_number(text).is_some() {
        return Err(format!("this name is taken: choose another, such as app-{text}"));
    }
    let begins_with_a_letter = text.starts_with(|first: char| first.is_ascii_lowercase());
    if !begins_with_a_letter || text.len() > APPLICATION_BYTES_MAX || label(&text.replace('_', "-")).is_err() {
        return Err(format!(
            "expected up to {APPLICATION_BYTES_MAX} of a-z, 0-9, '-' and '_', beginning with a letter"
        ));
    }
    Ok(text.to_owned())
}

pub(super) fn worker_command(text: &str) -> Result<String, String> {
    let command = text.trim();
    if command.is_empty() || command.contains(char::is_control) || command.ends_with('\\') {
        return Err(format!("expected a command on one line, such as '{WORKER_DEFAULT}'"));
    }
    if shlex::split(command).is_none() {
        return Err("the command opens a quote that it does not close: put a word with a ' into \"...\"".into());
    }
    Ok(command.to_owned())
}

fn node_number(name: &str) -> Option<u32> {
    name.strip_prefix("node")?.parse().ok()
}

/// The table in docs/reference/placement.md.
fn groups_for(nodes: usize) -> u32 {
    match nodes {
        0..=3 => 3,
        4..=12 => 12,
        _ => 32,
    }
}

impl Node {
    pub(super) fn address(&self, port: u16) -> String {
        if self.host.contains(':') { format!("[{}]:{port}", self.host) } else { format!("{}:{port}", self.host) }
    }

    fn member(&self) -> String {
        format!("{},{}", self.name, [CLIENT_PORT, PEER_PORT, HTTP_PORT].map(|port| self.address(port)).join(","))
    }
}

impl Plan {
    /// The plan of a new cluster, still without the key for backups.
    pub(super) fn first(args: &InitArgs) -> Result<Self, Failure> {
        if args.hosts.is_empty() || args.renew {
            let out = args.out.display();
            return Err(Failure::usage(format!(
                "{out} has no cluster yet: begin one with a --host for each node, or name an existing one with --out"
            )));
        }
        let nodes = args.max_nodes.map_or(args.hosts.len(), usize::from);
        if nodes < args.hosts.len() {
            return Err(Failure::usage(format!(
                "--max-nodes must be at least {}, the number of hosts",
                args.hosts.len()
            )));
        }
        let mut plan = Self { groups: groups_for(nodes), ..Self::default() }.changed(args)?;
        plan.found(getrandom::u64().map_err(failed("no random numbers"))?.max(1));
        Ok(plan)
    }

    /// Makes all nodes the founders of a cluster with this id.
    pub(super) fn found(&mut self, cluster_id: u64) {
        self.cluster_id = format!("{cluster_id:016x}");
        let members = self.members();
        for node in &mut self.nodes {
            (node.joins, node.members) = (false, members.clone());
        }
    }

    pub(super) fn members(&self) -> Vec<String> {
        self.nodes.iter().map(Node::member).collect()
    }

    /// Applies the flags. Those that were applied before change nothing.
    pub(super) fn changed(mut self, args: &InitArgs) -> Result<Self, Failure> {
        if args.max_nodes.is_some_and(|nodes| u32::from(nodes) > self.groups) {
            let (groups, out) = (self.groups, args.out.display());
            return Err(Failure::refused(format!(
                "the cluster has {groups} groups, and that is final. If no node has started yet, delete {out} and begin again"
            )));
        }
        for name in &args.forget {
            if node_number(name).is_none_or(|number| number > self.last_node) {
                return Err(Failure::usage(format!(
                    "--forget {name}: expected the name of a node of this cluster, such as node1"
                )));
            }
            self.nodes.retain(|node| node.name != *name);
        }
        if self.nodes.is_empty() && !args.forget.is_empty() && args.restore.is_none() {
            return Err(Failure::usage("--forget would leave no node of the cluster: keep one, or add --restore"));
        }
        let mut given = BTreeSet::new();
        for host in &args.hosts {
            if !given.insert(&host.name) {
                return Err(Failure::usage(format!(
                    "--host {} is given twice: each node needs its own machine",
                    host.name
                )));
            }
            self.add(host);
        }
        self.change_aliases(args)?;
        if args.worker.is_some() && args.applications.len() > 1 {
            return Err(Failure::usage("--worker belongs to one --app: run `trine init` once for each application"));
        }
        for name in &args.applications {
            let command = args.worker.as_ref().or(self.applications.get(name)).map_or(WORKER_DEFAULT, String::as_str);
            self.applications.insert(name.clone(), command.to_owned());
        }
        self.check().map_err(Failure::usage)?;
        Ok(self)
    }

    fn change_aliases(&mut self, args: &InitArgs) -> Result<(), Failure> {
        if let Some(unknown) = args.drop_alias.iter().find(|name| !self.aliases.contains(*name)) {
            let known = Vec::from_iter(self.aliases.iter().map(String::as_str)).join(", ");
            let others = if known.is_empty() { String::new() } else { format!(", only {known}") };
            let remedy = "correct the name, or leave the flag out, which also completes a run that was interrupted";
            return Err(Failure::usage(format!("--drop-alias: the cluster has no alias {unknown}{others}: {remedy}")));
        }
        self.aliases.retain(|name| !args.drop_alias.contains(name));
        self.aliases.extend(args.aliases.iter().cloned());
        Ok(())
    }

    /// Adds a node, or changes the zone of the one on this host.
    fn add(&mut self, host: &Host) {
        if let Some(known) = self.nodes.iter_mut().find(|node| node.host == host.name) {
            known.zone = host.zone.clone().or(known.zone.take());
            return;
        }
        self.last_node = self.last_node.saturating_add(1);
        let name = format!("node{}", self.last_node);
        let mut node =
            Node { name, host: host.name.clone(), zone: host.zone.clone(), joins: true, members: self.members() };
        node.members.push(node.member());
        self.nodes.push(node);
    }

    /// Also guards against an edited file, because the names end up in paths and scripts.
    fn check(&self) -> Result<(), String> {
        if !(1..=MEMBERS_MAX).contains(&self.nodes.len()) {
            return Err(format!("a cluster has 1 to {MEMBERS_MAX} nodes, and not {}", self.nodes.len()));
        }
        let has_zones = self.nodes.iter().any(|node| node.zone.is_some());
        for Node { name, host, zone, .. } in &self.nodes {
            node_number(name).ok_or_else(|| format!("'{name}': expected the name of a node, such as node1"))?;
            host_name(host).map_err(|why| format!("'{host}': {why}"))?;
            if has_zones && zone.is_none() {
                return Err(format!("{host} needs a zone, because other nodes have one: write --host {host},ZONE"));
            }
        }
        for name in &self.aliases {
            alias(name).map_err(|why| format!("'{name}': {why}"))?;
        }
        for (name, command) in &self.applications {
            application_name(name).and_then(|_| worker_command(command)).map_err(|why| format!("'{name}': {why}"))?;
        }
        Ok(())
    }

    /// What the cluster would not survive, and what it would not use.
    pub(super) fn weaknesses(&self) -> Vec<String> {
        let (nodes, groups, copies) = (self.nodes.len(), self.groups as usize, REPLICAS_DEFAULT as usize);
        let zones = BTreeSet::from_iter(self.nodes.iter().filter_map(|node| node.zone.as_ref())).len();
        let found = [
            (nodes < copies).then(|| format!("with fewer than {copies} nodes, the loss of one stops the cluster")),
            (nodes >= copies && (1..copies).contains(&zones))
                .then(|| format!("with fewer than {copies} zones, the loss of one can stop the cluster")),
            (nodes > groups).then(|| format!("with {groups} groups, only {groups} of the {nodes} nodes can lead one")),
        ];
        found.into_iter().flatten().collect()
    }

    /// None before the first run.
    pub(super) fn read(folder: &Folder) -> Result<Option<Self>, Failure> {
        let Some(text) = folder.read_text(FILE)? else {
            return match folder.path("node1").exists() || folder.has_written_before() {
                true => Err(folder.missing(FILE, "the other files belong to the cluster that it describes")),
                false => Ok(None),
            };
        };
        let path = folder.path(FILE).display().to_string();
        let plan: Self = serde_json::from_str(&text).map_err(failed(&path))?;
        plan.check().map_err(failed(&path))?;
        Ok(Some(plan))
    }

    pub(super) fn save(&self, folder: &mut Folder) -> Result<(), Failure> {
        folder.replace(FILE, &self.text())
    }

    /// Saves the plan under a name that has its cluster's id.
    pub(super) fn save_copy(&self, folder: &mut Folder) -> Result<(), Failure> {
        folder.replace(&format!("operator/cluster-{}.json", self.cluster_id), &self.text())
    }

    fn text(&self) -> String {
        format!("{:#}\n", serde_json::json!(self))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_worker_command_closes_its_quotes() {
        assert_eq!(worker_command(r#" work --name "it's" "#).unwrap(), r#"work --name "it's""#);
        assert!(worker_command("work --name it's").unwrap_err().contains("quote"));
    }
}

//! `trine cluster`: changes which nodes the cluster has and which of them lead.
//!
//! A new node must already run with `trine serve --join`. Its status then gives its name, addresses and data directory,
//! so the operator types only one address. Each change is one command in the log. The groups carry the change out by
//! themselves, and these commands wait for them.
//!
//! # Invariants
//! - A change continues in the cluster if the command is interrupted. Repeating the command waits for the rest of the
//!   change. Only the command itself releases the cache keys of a dead node.
//! - The cluster rejects a change that leaves too few nodes. These commands reject one that leaves too few nodes that
//!   *answer*.

use std::path::Path;
use std::time::Duration;

use clap::Args;
use serde_json::json;
use trine_diagnostics::{Answers, majority, placement};
use trine_primitives::level;
use trine_protocol::client::Client;
use trine_protocol::cluster::{DrainNode, NewNode, NodeStanding, NodeStatus, PlacementShown, Reshape, Reshaping, Role};
use trine_protocol::operations::{ask, probe};
use trine_protocol::words::counted;
use trine_protocol::{Error, ErrorCode};
use trine_runtime::clock;

use crate::admin::directory_lock::DirectoryLock;
use crate::admin::{damage, former_owner, nodes};
use crate::terminal::client::ClientArgs;
use crate::terminal::output::print_aside;
use crate::terminal::{Exit, Failure};

/// Attempts to make a change while others change the list of nodes too.
const ATTEMPTS_MAX: u32 = 5;
/// Time between two checks of the groups' progress.
const POLL_EVERY: Duration = Duration::from_millis(200);
/// How long a finished change waits for followers to learn of it. A follower that takes longer is cut off or far
/// behind.
const FOLLOWERS_WITHIN: Duration = Duration::from_secs(5);
/// How long a transfer may take before it is asked for again.
const TRANSFER_AGAIN_AFTER: Duration = Duration::from_secs(3);

#[derive(Debug, Args)]
pub(crate) struct Wait {
    /// Seconds to wait for the change; after that it continues in the background. With 0, the answer says how far it
    /// is.
    #[arg(long, default_value_t = 120)]
    wait: u64,
    #[command(flatten)]
    client: ClientArgs,
}

/// The progress of a change when the command exits.
enum Reached {
    /// The change is complete.
    End,
    /// The change is pending, and waits for this. Only with `--wait 0`; otherwise a pending change is a failure.
    Start(String),
}

/// The progress of a removal or a replacement when the command exits.
struct Departure {
    reached: Reached,
    /// The number of cache keys that the old node still owned. None if they were not released.
    released_keys: Option<u64>,
}

impl Wait {
    pub(crate) async fn add(&self, address: &str, promote: bool) -> Result<Exit, Failure> {
        let client = self.client.connect().await?;
        let new = self.new_node(&client, address).await?;
        let node = new.node.clone();
        let version = self.reshape(&client, Reshaping::Add(new)).await?;
        let reached = self.until(&client, version, &|_| Ok(())).await?;
        if promote {
            return self.promote(&node).await;
        }
        self.report(&node, &reached, ["adding", "added"], "it has caught up and does not vote yet")
    }

    pub(crate) async fn promote(&self, node: &str) -> Result<Exit, Failure> {
        let client = self.client.connect().await?;
        let version = self.reshape(&client, Reshaping::Promote(node.into())).await?;
        // The node gets its votes by the planner's moves.
        let reached = self.until(&client, version, &|answers| settled(answers, version, None)).await?;
        let is_idle = placement::show(&client).await.nodes.iter().any(|it| it.node == node && it.replicas == 0);
        let detail = if is_idle { "it may vote, but has no replica yet: see `trine cluster plan`" } else { "it votes" };
        self.report(node, &reached, ["promoting", "promoted"], detail)
    }

    pub(crate) async fn drain(&self, nodes: &[String], end: bool) -> Result<Exit, Failure> {
        let client = self.client.connect().await?;
        let status = client.status().await?;
        nodes.iter().try_for_each(|node| check_listed(&status, node))?;
        let mut version = 0;
        for node in nodes {
            version = ask(&client, DrainNode::new(node, !end)).await?.version;
        }
        let names = nodes.join(", ");
        if end {
            let_followers_learn(&client, &self.client, version).await;
            return self
                .client
                .answer(format!("ended the drain of {names}"), &json!({ "status": "in_service", "node": names }));
        }
        let are_empty = |answers: &Answers| nodes.iter().try_for_each(|node| has_left_groups(answers, node));
        let reached = self.until(&client, version, &are_empty).await?;
        self.report(&names, &reached, ["draining", "drained"], "no group has a replica there")
    }

    pub(crate) async fn remove(&self, node: &str, force: bool) -> Result<Exit, Failure> {
        let client = self.client.connect().await?;
        let (_, answers) = nodes::ask(&client, &self.client).await?;
        let silent: Vec<&str> = answers
            .iter()
            .filter(|(name, answer)| *name != node && answer.is_err())
            .map(|(name, _)| name.as_str())
            .collect();
        if !force && !silent.is_empty() {
            let line = format!(
                "{} does not answer: without {node} too, a group could lose its majority; start it, replace it, or use --force",
                silent.join(", ")
            );
            return Err(Failure::refused(line));
        }
        let version = self.reshape(&client, Reshaping::Remove { node: node.into(), force }).await?;
        let reached = self.until_gone(&client, node, version).await?;
        let detail = "it holds no data of the cluster any more";
        self.report_departure(node, &reached, ["removing", "removed"], detail)
    }

    /// Sets the damaged data of a node aside, and waits until the node runs without it.
    pub(crate) async fn until_empty(&self, node: &str, directory: &Path) -> Result<(), Failure> {
        let client = self.client.connect().await?;
        let is_up = |answers: &Answers| answers.get(node).is_some_and(Result::is_ok);
        let (first, answers) = nodes::ask(&client, &self.client).await?;
        match answers.get(node) {
            None => return Err(Failure::refused(format!("there is no node {node}"))),
            // The node already runs outside the cluster, as when this command is repeated.
            Some(Ok(status)) if !status.outside.is_empty() => return Ok(()),
            Some(Ok(_)) => {
                let line = format!("{node} runs as a member: if its data is damaged, stop it first");
                return Err(Failure::refused(line));
            }
            Some(Err(_)) => {}
        }
        // A supervisor starts the node again and again, and each attempt has the directory until it finds the damage.
        drop(tokio::time::timeout(Duration::from_secs(self.wait), DirectoryLock::node(directory).released()).await);
        damage::set_aside(node, directory, &first, &answers)?;
        let started = poll(Duration::from_secs(self.wait), async || match nodes::ask(&client, &self.client).await {
            Ok((_, answers)) if is_up(&answers) => Ok(()),
            _ => Err(format!("{node} has not started: start it, and repeat this command")),
        });
        started.await.map_err(|line| Failure::new(Exit::NotDone, line))
    }

    pub(crate) async fn replace(&self, node: &str, address: Option<String>) -> Result<Exit, Failure> {
        let client = self.client.connect().await?;
        let by = match address {
            Some(address) => self.new_node(&client, &address).await?,
            None => {
                let (first, mut answers) = nodes::ask(&client, &self.client).await?;
                let listed = first.nodes.iter().find(|listed| listed.node == node).zip(answers.remove(node));
                let (listed, answer) = listed.ok_or_else(|| Failure::refused(format!("there is no node {node}")))?;
                as_new_node(&first, &listed.client, answer)?
            }
        };
        let new = by.node.clone();
        // For a mistyped name, this error lists the right ones. A repeated request finds the new node as a voter.
        let status = client.status().await?;
        if !is_voter(&status, &new) {
            check_listed(&status, node)?;
        }
        let version = self.reshape(&client, Reshaping::Replace { node: node.into(), by }).await?;
        let reached = match new == node {
            true => self.until_released(&client, node, version, &|_| Ok(())).await?,
            false => self.until_gone(&client, node, version).await?,
        };
        let detail = format!("{new} took its place");
        self.report_departure(node, &reached, ["replacing", "replaced"], &detail)
    }

    pub(crate) async fn upgrade(&self, level: Option<u32>) -> Result<Exit, Failure> {
        let client = self.client.connect().await?;
        // Asked for no level, a node of 0.5.0 settles for the one that all nodes read, which may be the present one.
        // Asked for a number, any node names the one that is in the way.
        let (_, answers) = nodes::ask(&client, &self.client).await?;
        let highest = answers.values().flatten().map(|status| status.build.level_max).fold(level::HIGHEST, u32::max);
        let version = self.reshape(&client, Reshaping::Upgrade(level.unwrap_or(highest))).await?;
        let known = |answers: &Answers| {
            behind(answers, version).map_or(Ok(()), |node| Err(format!("{node} to learn of the new level")))
        };
        let reached = self.until(&client, version, &known).await?;
        let level = client.status().await?.level;
        match reached {
            Reached::End => {
                let object = json!({ "status": "upgraded", "level": level });
                self.client.answer(format!("the cluster has feature level {level}"), &object)
            }
            Reached::Start(what) => {
                let object = json!({ "status": "upgrading", "level": level, "waits_for": what });
                self.client.answer(format!("upgrading from feature level {level}: {}", continues(&what)), &object)
            }
        }
    }

    pub(crate) async fn transfer(&self, group: u32, node: &str) -> Result<Exit, Failure> {
        let client = self.client.connect().await?;
        client.transfer(group, node).await?;
        let leads =
            |status: &NodeStatus| status.groups.iter().any(|view| view.group == group && view.role == Role::Leader);
        let done = |answers: &Answers| match answers.get(node) {
            Some(Ok(status)) if leads(status) => Ok(()),
            _ => Err(format!("{node} to lead group {group}")),
        };
        // Version 0, because a transfer does not change the list of nodes.
        let mut leading = std::pin::pin!(self.until(&client, 0, &done));
        let reached = loop {
            match tokio::time::timeout(TRANSFER_AGAIN_AFTER, &mut leading).await {
                Ok(reached) => break reached?,
                // A leader gives up a transfer that takes longer than an election. The wait reports a lasting failure.
                Err(_) => drop(client.transfer(group, node).await),
            }
        };
        let detail = format!("it leads group {group}");
        self.report(node, &reached, ["transferring", "transferred"], &detail)
    }

    /// Asks a new node for its name, addresses and data directory.
    async fn new_node(&self, cluster: &Client, address: &str) -> Result<NewNode, Failure> {
        let without_credentials = |why: &str| {
            Failure::refused(format!("start the node at {address} with the cluster's secret or certificates: {why}"))
        };
        let answer = match self.client.way(vec![address.to_owned()])?.meet().await {
            Err(error) if error.code == ErrorCode::Unauthenticated => return Err(without_credentials(&error.message)),
            Err(error) => Err(error),
            Ok((new, status)) => {
                // A node without credentials admits the others, but they refuse it. It could never answer them.
                let vitals = probe(nodes::examine(&new)).await.unwrap_or_default();
                let links = vitals.get(&status.node).into_iter().flat_map(|vitals| &vitals.links);
                let mut errors = links.filter_map(|(peer, link)| Some((peer, link.error.as_ref()?)));
                if let Some((peer, error)) = errors.find(|(_, error)| error.starts_with("Unauthenticated")) {
                    return Err(without_credentials(&format!("its connection to {peer} fails with {error}")));
                }
                Ok(status)
            }
        };
        as_new_node(&cluster.status().await?, address, answer)
    }

    /// Proposes a change of the list of nodes. Returns the version of the list that has the change.
    async fn reshape(&self, client: &Client, change: Reshaping) -> Result<u64, Failure> {
        let mut at_version = client.status().await?.nodes_version;
        let mut attempts = 0;
        loop {
            attempts += 1;
            match ask(client, Reshape { change: change.clone(), at_version: Some(at_version) }).await {
                Ok(reshaped) => return Ok(reshaped.version),
                // The node that answered lags behind, or another change came first. A refused change never happens, so
                // a retry is safe.
                Err(error) if error.code == ErrorCode::VersionMismatch && attempts < ATTEMPTS_MAX => {
                    at_version = error.hint.parse().map_err(|_| Failure::from(error))?;
                }
                Err(error) => {
                    let answers = nodes::ask(client, &self.client).await.ok();
                    let mut failure = Failure::from(error);
                    if let Some(way_out) = answers.and_then(|(_, answers)| majority::advice(&answers)) {
                        failure.line += &format!("; {way_out}");
                    }
                    return Err(failure);
                }
            }
        }
    }

    /// Waits until a node holds no replica and no longer runs, and then removes it from the list.
    async fn until_gone(&self, client: &Client, node: &str, version: u64) -> Result<Departure, Failure> {
        let has_exited = |answers: &Answers| {
            has_left_groups(answers, node)?;
            match answers.get(node) {
                Some(Ok(_)) => Err(format!("{node} to write back its data and exit")),
                _ => Ok(()),
            }
        };
        // The keys come first, because the command cannot be repeated once the node is forgotten.
        let departure = tokio::select! {
            departure = self.until_released(client, node, version, &has_exited) => departure?,
            () = taken_back(client, node, version) => {
                let line = format!("the removal of {node} was taken back, by an operator or for its StatefulSet");
                return Err(Failure::refused(line));
            }
        };
        if matches!(departure.reached, Reached::End) {
            let version = self.reshape(client, Reshaping::Forget(node.into())).await?;
            let_followers_learn(client, &self.client, version).await;
        }
        Ok(departure)
    }

    /// Like [`Wait::until`], and then releases the cache keys that the old node has not written back.
    async fn until_released(
        &self,
        client: &Client,
        node: &str,
        version: u64,
        done: &dyn Fn(&Answers) -> Result<(), String>,
    ) -> Result<Departure, Failure> {
        let reached = self.until(client, version, done).await?;
        if !matches!(reached, Reached::End) {
            return Ok(Departure { reached, released_keys: None });
        }
        let mut released_keys = None;
        let mut tally = former_owner::Tally::default();
        // A node that has just died keeps its bus lease for a second, so this waits even with `--wait 0`.
        let released = poll(Duration::from_secs(self.wait).max(FOLLOWERS_WITHIN), async || {
            let released = former_owner::release(client, node, version, &mut tally).await;
            released_keys = Some(released.map_err(|error| error.message)?);
            Ok(())
        });
        released.await.map_err(|why| {
            Failure::new(
                Exit::NotDone,
                format!("the cache keys of {node} are not released yet, repeat the command: {why}"),
            )
        })?;
        Ok(Departure { reached, released_keys })
    }

    /// Waits until every group matches this version of the list, and `done` returns Ok. An error from `done` names the
    /// missing step. With `--wait 0`, checks only once. A finished change then waits briefly for the followers.
    async fn until(
        &self,
        client: &Client,
        version: u64,
        done: &dyn Fn(&Answers) -> Result<(), String>,
    ) -> Result<Reached, Failure> {
        let mut all_know = true;
        let mut told = Vec::new();
        let polled = poll(Duration::from_secs(self.wait), async || {
            let (_, answers) = nodes::ask(client, &self.client).await.map_err(|failure| failure.line)?;
            all_know = behind(&answers, version).is_none();
            let shown = placement::show(client).await;
            let Err(missing) = settled(&answers, version, planned_move(&shown)).and_then(|()| done(&answers)) else {
                return Ok(());
            };
            // The wait goes on, because room may become free.
            let Some(blocked) = placement::blocked_drains(&shown).next() else { return Err(missing) };
            if !self.client.json && !told.contains(&blocked.text) {
                print_aside(format!("{}; {}", blocked.text, blocked.advice));
                told.push(blocked.text.clone());
            }
            Err(format!("{missing}; {}", blocked.text))
        });
        match polled.await {
            Ok(()) => {
                if !all_know {
                    let_followers_learn(client, &self.client, version).await;
                }
                Ok(Reached::End)
            }
            Err(what) if self.wait == 0 => Ok(Reached::Start(what)),
            Err(what) => Err(Failure::new(Exit::NotDone, continues(&what))),
        }
    }

    /// Like [`Wait::report`], and says what has become of the old node's cache keys.
    fn report_departure(
        &self,
        node: &str,
        departure: &Departure,
        verbs: [&str; 2],
        detail: &str,
    ) -> Result<Exit, Failure> {
        if !matches!(departure.reached, Reached::End) {
            return self.report(node, &departure.reached, verbs, detail);
        }
        let keys = match departure.released_keys {
            Some(0) => String::new(),
            Some(count) => format!(
                "; released {}, whose last writes are lost unless they had reached a majority",
                counted(count, "cache key", "cache keys")
            ),
            None => format!("; if cache keys fail with OwnerAway, run `trine cache evacuate {node} --accept-loss`"),
        };
        let [_, done] = verbs;
        let object = json!({ "status": done, "node": node, "released_keys": departure.released_keys });
        self.client.answer(format!("{done} {node}: {detail}{keys}"), &object)
    }

    /// Prints the state of a change of a node: `begun` while it is pending, and then `done` with the detail.
    fn report(&self, node: &str, reached: &Reached, [begun, done]: [&str; 2], detail: &str) -> Result<Exit, Failure> {
        match reached {
            Reached::End => {
                self.client.answer(format!("{done} {node}: {detail}"), &json!({ "status": done, "node": node }))
            }
            Reached::Start(what) => {
                let object = json!({ "status": begun, "node": node, "waits_for": what });
                self.client.answer(format!("{begun} {node}: {}", continues(what)), &object)
            }
        }
    }
}

/// Returns when a node that this version of the list has removed is a voter again.
async fn taken_back(client: &Client, node: &str, version: u64) {
    let has_voter = |status: NodeStatus| status.nodes_version > version && is_voter(&status, node);
    while !client.status().await.is_ok_and(has_voter) {
        tokio::time::sleep(POLL_EVERY).await;
    }
}

fn is_voter(status: &NodeStatus, node: &str) -> bool {
    status.nodes.iter().any(|listed| listed.node == node && listed.standing == NodeStanding::Voter)
}

fn check_listed(status: &NodeStatus, node: &str) -> Result<(), Failure> {
    let names = Vec::from_iter(status.nodes.iter().map(|listed| listed.node.as_str()));
    if names.contains(&node) {
        return Ok(());
    }
    Err(Failure::refused(format!("there is no node {node}: expected one of {}", names.join(", "))))
}

/// The node that gave an answer at an address, if it may join the cluster of `first` or has joined it.
fn as_new_node(first: &NodeStatus, address: &str, answer: Result<NodeStatus, Error>) -> Result<NewNode, Failure> {
    let status = answer.map_err(|error| {
        let line = format!(
            "start the new node at {address} first, with `trine serve --join`; if this machine cannot reach that address, forward a port to it and name that port: {error}"
        );
        Failure::new(Exit::NotDone, line)
    })?;
    let waits = status.cluster_id == first.cluster_id && !status.outside.is_empty();
    if !waits && !nodes::is_member(first, &status) {
        let line = format!(
            "{} at {address} belongs to another cluster: start the new node with --join, --cluster-id {:016x} and an empty data directory",
            status.node, first.cluster_id
        );
        return Err(Failure::refused(line));
    }
    if let Err(why) = level::check(&status.build, first.level, level::version_of(first.level)) {
        return Err(Failure::refused(format!("{} at {address} cannot join: {why}", status.node)));
    }
    let own = status.nodes.iter().find(|listed| listed.node == status.node).cloned();
    let own = own.ok_or_else(|| Failure::refused(format!("{address} does not report its own addresses")))?;
    let NodeStatus { node, incarnation, .. } = status;
    Ok(NewNode { node, incarnation, client: own.client, peer: own.peer, http: own.http })
}

/// Waits briefly until every node that answers has this version of the list, so that the next command sees the
/// change on any of them.
pub(crate) async fn let_followers_learn(client: &Client, args: &ClientArgs, version: u64) {
    let learnt = poll(FOLLOWERS_WITHIN, async || {
        let (_, answers) = nodes::ask(client, args).await.map_err(|failure| failure.line)?;
        behind(&answers, version).map_or(Ok(()), |node| Err(node.to_owned()))
    });
    // The change is committed whether or not they have learnt of it.
    drop(learnt.await);
}

fn continues(what: &str) -> String {
    format!("not finished yet, but the change continues by itself; it waits for {what}")
}

/// Polls until nothing is missing or the time is up. A poll takes time itself: a second while a node is dead.
///
/// # Errors
/// The step that was missing last.
async fn poll(time: Duration, mut check: impl AsyncFnMut() -> Result<(), String>) -> Result<(), String> {
    let begun_us = clock::mono_us();
    loop {
        let Err(missing) = check().await else { return Ok(()) };
        if Duration::from_micros(clock::mono_us() - begun_us) >= time {
            return Err(missing);
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
}

/// A node that answers, and does not have this version of the list yet.
fn behind(answers: &Answers, version: u64) -> Option<&str> {
    let late = answers.iter().find(|(_, answer)| answer.as_ref().is_ok_and(|status| status.nodes_version < version));
    late.map(|(node, _)| node.as_str())
}

/// The group that the planner moves. A plan may take hours, and is no part of an operator's change.
fn planned_move(shown: &PlacementShown) -> Option<u32> {
    let moving = shown.moving.as_ref()?;
    // Outside a repair, a copy is missing only because the operator has replaced its node.
    let awaits_replacement = moving.reason != "repair" && shown.groups.get(moving.group as usize)?.is_copying;
    (!awaits_replacement).then_some(moving.group)
}

/// Checks that every group has a leader that knows the list, and that its members match the list unless it is `moving`.
///
/// # Errors
/// The missing step.
fn settled(answers: &Answers, version: u64, moving: Option<u32>) -> Result<(), String> {
    let up: Vec<&NodeStatus> = answers.values().filter_map(|answer| answer.as_ref().ok()).collect();
    let groups = up.iter().map(|status| status.groups.len()).max().unwrap_or(0);
    // The planner makes further versions, and a leader that lacks the newest does not know of its next move.
    let leaders = up.iter().filter(|status| status.groups.iter().any(|view| view.role == Role::Leader));
    let version = leaders.map(|status| status.nodes_version).fold(version, u64::max);
    for group in 0..groups {
        let views = up.iter().filter_map(|status| Some((*status, status.groups.get(group)?)));
        let leads = views.filter(|(_, view)| view.role == Role::Leader).max_by_key(|(_, view)| view.term);
        let Some((status, view)) = leads else { return Err(format!("group {group} to have a leader")) };
        if status.nodes_version < version {
            return Err(format!("{} to learn of the change", status.node));
        }
        if !view.change.is_empty() && moving != Some(view.group) {
            return Err(format!("group {group}: {}", view.change));
        }
    }
    Ok(())
}

/// Checks that no leader has a replica on this node.
fn has_left_groups(answers: &Answers, node: &str) -> Result<(), String> {
    let views = answers.values().flatten().flat_map(|status| &status.groups);
    for view in views.filter(|view| view.role == Role::Leader) {
        if view.voters.iter().chain(&view.learners).any(|replica| majority::node_of(replica) == node) {
            return Err(format!("group {} to leave {node}: see `trine cluster plan`", view.group));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_wait_is_not_longer_because_each_poll_takes_long() {
        let mut polls = 0;
        let waited = poll(Duration::from_secs(1), async || {
            polls += 1;
            tokio::time::sleep(Duration::from_millis(400)).await;
            Err("node3 to lead group 0".to_owned())
        });
        assert_eq!(waited.await, Err("node3 to lead group 0".to_owned()));
        assert!(polls <= 3, "{polls} polls of 0.4 s");
    }
}

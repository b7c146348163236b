//! `trine cache explain` shows each node's state of a key; `trine cache evacuate` gives up the writes of a dead node.

use std::fmt::Write;

use serde_json::{Value, json};
use trine_protocol::cache::{Explained, HomeView};
use trine_text::printable::escaped;

use crate::admin::nodes;
use crate::terminal::client::ClientArgs;
use crate::terminal::{Exit, Failure, human};

/// Shows the state of a key on every node of the cluster.
pub(super) async fn explain(client: &ClientArgs, key: &str) -> Result<Exit, Failure> {
    let status = client.connect().await?.status().await?;
    let (mut text, mut nodes) = (String::new(), Vec::new());
    for (node, reached) in nodes::reach(client, &status).await? {
        match async { reached?.0.explain(key).await }.await {
            Ok(explained) => {
                write_node(&mut text, &explained);
                nodes.push(as_json(&explained));
            }
            Err(error) => {
                let _ = writeln!(text, "{node}: no answer: {}", escaped(&error.to_string()));
                nodes.push(json!({ "node": node, "error": error.to_string() }));
            }
        }
    }
    client.answer_lines(format!("key {}\n{}", escaped(key), text.trim_end()), &json!({ "key": key, "nodes": nodes }))
}

fn write_node(text: &mut String, explained: &Explained) {
    let Explained { node, state, version, dirty, waiting, lease_ms, transitions, home, group } = explained;
    let version = version.map_or_else(|| "no version".to_owned(), |version| format!("version {version}"));
    let dirty = if *dirty { ", newer than main memory" } else { "" };
    let lease = match lease_ms {
        0 => "no bus lease, so it cannot serve reads".to_owned(),
        lease_ms => format!("bus lease for {}", human::ms(*lease_ms)),
    };
    let _ = writeln!(text, "{node}: {state}, {version}{dirty}; {waiting} waiting; {lease}");
    for transition in transitions {
        let (ago, why) = (human::ms(transition.ago_ms), escaped(&transition.why));
        let _ = writeln!(text, "    {ago:>11} ago  {} -> {}  {why}", transition.from, transition.to);
    }
    if let Some(home) = home {
        write_home(text, *group, home);
    }
}

fn write_home(text: &mut String, group: u32, home: &HomeView) {
    let memory = match home.version {
        _ if home.in_redis => "the value in Redis".to_owned(),
        Some(version) => format!("version {version}, {}, written by {}", human::bytes(home.bytes), home.writer),
        None => "nothing".to_owned(),
    };
    let owner = match (home.owner.as_str(), home.owner_present) {
        ("", _) => "no node owns it".to_owned(),
        (owner, true) => format!("{owner} owns it"),
        (owner, false) => {
            format!("{owner} owns it and is AWAY: reads wait until it is back, a plain write replaces its value")
        }
    };
    let _ = writeln!(text, "  home of group {group}: main memory has {memory}; {owner}");
    if !home.sharers.is_empty() {
        let _ = writeln!(text, "    copies on {}", home.sharers.join(", "));
    }
    if !home.busy.is_empty() {
        let _ = writeln!(text, "    {}; {} more requests wait", escaped(&home.busy), home.waiting);
    }
    if home.expires_in_ms > 0 {
        let _ = writeln!(text, "    expires in {}", human::ms(home.expires_in_ms));
    }
    if home.filling > 0 {
        let _ = writeln!(text, "    one client is filling it, {} wait for the value", home.filling - 1);
    }
}

fn as_json(explained: &Explained) -> Value {
    let transitions = explained.transitions.iter().map(|transition| {
    json!({ "ago_ms": transition.ago_ms, "from": transition.from, "to": transition.to, "why": transition.why })
    });
    let home = explained.home.as_ref().map(|home| {
        json!({
            "version": home.version.map(|version| version.to_string()), "bytes": home.bytes, "writer": home.writer, "owner": home.owner,
            "owner_present": home.owner_present, "sharers": home.sharers, "busy": home.busy, "waiting": home.waiting,
            "expires_in_ms": home.expires_in_ms, "filling": home.filling, "in_redis": home.in_redis,
        })
    });
    json!({
        "node": explained.node, "group": explained.group, "state": explained.state,
        "version": explained.version.map(|version| version.to_string()), "dirty": explained.dirty, "waiting": explained.waiting,
        "lease_ms": explained.lease_ms, "transitions": transitions.collect::<Value>(), "home": home,
    })
}

/// Gives up the writes that a dead node acknowledged and did not write back, in every group.
pub(super) async fn evacuate(client: &ClientArgs, node: &str, accept_loss: bool) -> Result<Exit, Failure> {
    if !accept_loss {
        let line = format!(
            "this loses the writes that {node} acknowledged and did not write back. If its disk still exists, start the node: it writes \
             everything back by itself. If the disk is gone for good, repeat the command with --accept-loss"
        );
        return Err(Failure::usage(line));
    }
    let lost = crate::admin::former_owner::evacuate(&client.connect().await?, node).await?;
    let text = format!("{node} no longer owns {lost} keys: the writes to them that it had not written back are lost");
    client.answer(text, &json!({ "node": node, "keys": lost }))
}

//! Findings on the protection of the nodes. A plain cluster on loopback gets none.

use std::collections::BTreeMap;

use trine_protocol::cluster::Security;
use trine_text::printable::escaped;

use super::Severity::Warning;
use super::{Check, Finding, Measured};

/// The state of TLS and of the access files, and the `findings`.
pub fn lines(nodes: &[(&str, &Security)]) -> Vec<String> {
    let facts = plain_peers(nodes).into_iter().chain(access_files(nodes));
    let mistakes = different_files(nodes).into_iter().chain(notices(nodes).map(|notice| format!("warning: {notice}")));
    open(nodes).chain(facts).chain(mistakes).map(|line| escaped(&line).to_string()).collect()
}

pub(super) fn findings(nodes: &[(&str, &Security)]) -> Vec<Finding> {
    // These lines end with their remedy.
    let divided = |check: Check, line: &str| {
        let (text, advice) = line.rsplit_once(": ").unwrap_or((line, "read the node's log"));
        check.finds(Warning, text, advice)
    };
    let notice =
        |text| Check::Settings.finds(Warning, text, "correct the file or the setting before the node restarts");
    (open(nodes).map(|line| divided(Check::Ports, &line)))
        .chain(different_files(nodes).map(|line| divided(Check::Settings, &line)))
        .chain(notices(nodes).map(notice))
        .collect()
}

/// A note for each node with open ports. Its operator has asked for them, so they do not change the verdict.
pub fn open_ports(vitals: &Measured) -> impl Iterator<Item = String> {
    let open = vitals.iter().filter(|(_, vitals)| !vitals.open_ports.is_empty());
    open.map(|(node, vitals)| format!("{node} admits callers without credentials at {}", vitals.open_ports.join(", ")))
}

fn open(nodes: &[(&str, &Security)]) -> impl Iterator<Item = String> {
    let open = nodes.iter().filter(|(_, security)| !security.warning.is_empty());
    open.map(|(node, security)| format!("{node} is exposed: {}", security.warning))
}

fn different_files(nodes: &[(&str, &Security)]) -> Option<String> {
    let differ = nodes.windows(2).any(|two| two[0].1.access_digest != two[1].1.access_digest);
    differ.then(|| "the access files differ: put the same one on every node".to_owned())
}

fn notices(nodes: &[(&str, &Security)]) -> impl Iterator<Item = String> {
    nodes.iter().flat_map(|(node, security)| security.notices.iter().map(move |notice| format!("{node} {notice}")))
}

fn plain_peers(nodes: &[(&str, &Security)]) -> Option<String> {
    let plain = nodes.iter().filter(|(_, security)| security.plain_peers > 0);
    let plain: Vec<_> = plain.map(|(node, security)| format!("{} from {node}", security.plain_peers)).collect();
    let count = if plain.is_empty() { "none".to_owned() } else { plain.join(", ") };
    let matters = nodes.iter().any(|(_, security)| security.has_certificate);
    matters.then(|| format!("connections between nodes without TLS: {count}"))
}

fn access_files(nodes: &[(&str, &Security)]) -> Vec<String> {
    let mut files: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (node, security) in nodes {
        files.entry(&security.access_digest).or_default().push(node);
    }
    if files.keys().all(|digest| digest.is_empty()) {
        return Vec::new();
    }
    let lines = files.into_iter().map(|(digest, nodes)| {
        format!("access file of {}: {}", nodes.join(", "), if digest.is_empty() { "none" } else { digest })
    });
    lines.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_matters_is_said() {
        let plain = Security { plain_peers: 1, ..Security::default() };
        assert_eq!(lines(&[("a", &plain), ("b", &plain)]), [""; 0]);
        let closed = Security { has_certificate: true, access_digest: "sha256:1".into(), ..Security::default() };
        let same = ["connections between nodes without TLS: none", "access file of a, b: sha256:1"];
        assert_eq!(lines(&[("a", &closed), ("b", &closed)]), same);
        let open = Security { warning: "any\nbody".into(), ..plain };
        let mixed = [
            "b is exposed: any\\nbody",
            "connections between nodes without TLS: 1 from b",
            "access file of b: none",
            "access file of a: sha256:1",
            "the access files differ: put the same one on every node",
        ];
        assert_eq!(lines(&[("a", &closed), ("b", &open)]), mixed);
    }
}

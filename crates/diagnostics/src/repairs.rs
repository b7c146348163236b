//! The rules on damage, and on the repairs and snapshots that are under way.

use trine_gateway::vitals::{Damage, RebuildProgress, SnapshotProgress};
use trine_protocol::words::counted;
use trine_text::units::size;

use super::Severity::{Problem, Warning};
use super::{Check, Finding, Measured};

pub fn findings(vitals: &Measured) -> Vec<Finding> {
    let mut all = Vec::new();
    for (node, vitals) in vitals {
        all.extend(vitals.repairs.damage.iter().map(|found| damage(node, found)));
        all.extend(vitals.repairs.rebuild.map(|progress| rebuild(node, progress)));
        all.extend(vitals.repairs.snapshots.iter().map(|progress| snapshot(node, progress)));
    }
    all
}

fn damage(node: &str, &Damage { group, damaged, without_copy, repaired }: &Damage) -> Finding {
    if without_copy == 0 {
        let text = format!("{node} is repairing damaged bodies of group {group}: {repaired} done, {damaged} left");
        return Check::Repairs.finds(Warning, text, format!("check the disk of {node}. Stop no other node meanwhile"));
    }
    let bodies = counted(without_copy, "damaged body", "damaged bodies");
    let advice = format!(
        "start the nodes that are down, and finish an upgrade with `trine cluster upgrade`. If no copy is left, the log \
         of {node} names the messages: give them up with `trine queue cancel`, or restore a backup"
    );
    Check::Repairs.finds(Problem, format!("{node} gets no intact copy of {bodies} of group {group}"), advice)
}

fn rebuild(node: &str, RebuildProgress { groups_done, groups }: RebuildProgress) -> Finding {
    let progress = match groups {
        0 => "it is asking to be readmitted".to_owned(),
        _ => format!("{groups_done} of {groups} groups done"),
    };
    let advice = format!("stop no node meanwhile. Then check the disk of {node}, and delete its folder old-copy-*");
    Check::Repairs.finds(Warning, format!("{node} had damaged data, and is rebuilding itself: {progress}"), advice)
}

fn snapshot(node: &str, SnapshotProgress { group, to, sent_bytes, total_bytes }: &SnapshotProgress) -> Finding {
    let (sent, total) = (size(*sent_bytes), size(*total_bytes));
    // What changes meanwhile is sent again, so under load a snapshot outgrows the size of the state.
    let progress = if sent_bytes < total_bytes { format!("{sent} of about {total}") } else { format!("{sent} so far") };
    let text = format!("{to} is getting a snapshot of group {group} from {node}: {progress}");
    Check::Repairs.finds(Warning, text, "keep both nodes running, because a restart begins the snapshot again")
}

#[cfg(test)]
mod tests {
    use trine_gateway::vitals::{Repairs, Vitals};

    use super::*;

    #[test]
    fn each_repair_shows_its_progress() {
        let repairs = Repairs {
            damage: vec![Damage { group: 0, damaged: 2, without_copy: 0, repaired: 5 }],
            snapshots: vec![SnapshotProgress { group: 1, to: "b".into(), sent_bytes: 1 << 20, total_bytes: 3 << 20 }],
            rebuild: Some(RebuildProgress { groups_done: 1, groups: 3 }),
        };
        let found = findings(&[("a".to_owned(), Vitals { repairs, ..Vitals::default() })].into());
        let expected = [
            "a is repairing damaged bodies of group 0: 5 done, 2 left",
            "a had damaged data, and is rebuilding itself: 1 of 3 groups done",
            "b is getting a snapshot of group 1 from a: 1 MiB of about 3 MiB",
        ];
        assert_eq!(Vec::from_iter(found.iter().map(|finding| finding.text.as_str())), expected);
    }

    #[test]
    fn a_snapshot_that_outgrows_its_estimate_does_not_look_finished() {
        let progress = SnapshotProgress { group: 1, to: "b".into(), sent_bytes: 3 << 20, total_bytes: 3 << 20 };
        assert_eq!(snapshot("a", &progress).text, "b is getting a snapshot of group 1 from a: 3 MiB so far");
    }
}

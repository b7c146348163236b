//! The rules on what each node measures of itself: disk, descriptors, certificates, and the last backup.

use std::net::SocketAddr;

use trine_gateway::vitals::{BACKUP_AGE_MS_DEFAULT, Machine, Vitals};
use trine_protocol::tls::date;
use trine_text::units::{size, span};
use trine_tls::CERTIFICATE_DAYS_MIN;

use super::Severity::{Problem, Warning};
use super::{Check, Evidence, Finding};

/// A slower sync gets a warning. This is several times what a spinning disk needs.
const SYNC_MS_MAX: u64 = 100;
/// Below this limit a node cannot keep all the descriptors for itself that it plans for.
const OPEN_FILES_MIN: u64 = 4_096;
/// The same for a public one. Those are renewed at 30 days, which must not warn each time.
const PUBLIC_DAYS_MIN: u64 = 14;
/// With fewer days than this, the warning becomes a problem.
const URGENT_DAYS: u64 = 7;

pub(super) fn findings(evidence: &Evidence<'_>) -> Vec<Finding> {
    let mut listed = evidence.answers.values().flatten().flat_map(|status| &status.nodes);
    let is_local = listed.all(|node| node.peer.parse().is_ok_and(|peer: SocketAddr| peer.ip().is_loopback()));
    let of_node = |(node, vitals): (&String, &Vitals)| {
        let public = |ends| {
            let advice = "renew the files of `--sqs-certificate`. The node takes them without a restart";
            expiry(&format!("the SQS certificate of {node}"), ends, evidence.now, PUBLIC_DAYS_MIN, advice)
        };
        [
            syncs(node, vitals),
            free_space(node, vitals),
            descriptors(node, &vitals.machine),
            file_system(node, vitals.machine.file_system, is_local),
            vitals.certificate_ends.and_then(|ends| certificate(node, ends, evidence.now)),
            vitals.sqs_certificate_ends.and_then(public),
        ]
    };
    evidence.vitals.iter().flat_map(of_node).flatten().chain(backup(evidence)).collect()
}

fn syncs(node: &str, vitals: &Vitals) -> Option<Finding> {
    let ms = vitals.sync_us? / 1_000;
    let advice = "every write waits for a sync: move the data to a local SSD, or other programs off this disk";
    (ms > SYNC_MS_MAX)
        .then(|| Check::Syncs.finds(Warning, format!("the disk of {node} takes {} to sync", span(ms)), advice))
}

/// Warns unless twice the reserve is free, plus room for the data to double (at most a fifth of the disk). A mere
/// percentage would warn of a large disk that others have mostly filled, but that has plenty for this node.
fn free_space(node: &str, vitals: &Vitals) -> Option<Finding> {
    let Machine { disk_size_bytes: all, disk_free_bytes: free, .. } = vitals.machine;
    let wanted = vitals.disk_reserve_bytes.saturating_mul(2).saturating_add(vitals.data_bytes.min(all / 5));
    (all > 0 && free < wanted).then(|| {
        let text = format!("the disk of {node} has {} of {} free", size(free), size(all));
        let reserve = size(vitals.disk_reserve_bytes);
        let advice = format!("enlarge the disk, or consume or purge messages. Below {reserve} the node refuses writes");
        Check::Room.finds(Warning, text, advice)
    })
}

fn descriptors(node: &str, &Machine { open_files, open_files_max: max, .. }: &Machine) -> Option<Finding> {
    (max > 0 && (max < OPEN_FILES_MIN || open_files > max / 5 * 4)).then(|| {
        let text = format!("the limit of open files on {node} is {max}, and {open_files} are open");
        let advice = "raise the hard limit to 65536 or more (`LimitNOFILE=` under systemd), and restart the node";
        Check::Descriptors.finds(Warning, text, advice)
    })
}

/// The numbers are those of statfs(2). A cluster on loopback inside a container is a trial, and needs no volume.
fn file_system(node: &str, number: u32, is_local: bool) -> Option<Finding> {
    let remote = "where syncs and file locks depend on another program";
    let (name, harm) = match number {
        0x0102_1994 | 0x8584_58f6 => ("a file system in memory", "which a reboot empties"),
        0x794c_7630 if !is_local => ("overlayfs", "which ends with its container"),
        0x6969 => ("NFS", remote),
        0x517b | 0xfe53_4d42 | 0xff53_4d42 => ("SMB", remote),
        0x0102_1997 => ("9p", remote),
        0x6573_5546 => ("FUSE", remote),
        _ => return None,
    };
    let advice = "stop the node, and move its data directory to a local disk or a block volume";
    Some(Check::FileSystem.finds(Warning, format!("the data of {node} is on {name}, {harm}"), advice))
}

/// Judges a certificate of the cluster's own CA.
pub fn certificate(owner: &str, ends: u64, now: u64) -> Option<Finding> {
    let advice = "make a new one with `trine init --renew` or `trine cert`, and put it in the old one's place. No node has to restart";
    expiry(&format!("the certificate of {owner}"), ends, now, CERTIFICATE_DAYS_MIN, advice)
}

fn expiry(what: &str, ends: u64, now: u64, days_min: u64, advice: &str) -> Option<Finding> {
    let days = ends.saturating_sub(now) / 86_400;
    let severity = if days < URGENT_DAYS { Problem } else { Warning };
    let verb = if ends < now { "ended" } else { "ends" };
    (days < days_min).then(|| Check::Certificates.finds(severity, format!("{what} {verb} on {}", date(ends)), advice))
}

/// Warns of an overdue backup. If there is none at all, the uptime of the oldest process stands for its age.
fn backup(Evidence { answers, vitals, backup_age_ms, .. }: &Evidence<'_>) -> Option<Finding> {
    let Some(last) = vitals.values().filter_map(|vitals| vitals.backup).min_by_key(|backup| backup.age_ms) else {
        let measured = answers.values().flatten().filter(|status| vitals.contains_key(&status.node));
        let is_due = measured.map(|status| status.uptime_ms).max()? > backup_age_ms.unwrap_or(BACKUP_AGE_MS_DEFAULT);
        let advice = "run `trine backup --every 6h --keep 14 DIR`: replicas do not undo a mistake";
        return is_due.then(|| Check::Backup.finds(Warning, "no node knows of a backup", advice));
    };
    (last.age_ms > backup_age_ms.unwrap_or(last.limit_ms)).then(|| {
        let advice = "read the output of the job that runs `trine backup`, and make one by hand";
        Check::Backup.finds(Warning, format!("the last verified backup is {} old", span(last.age_ms)), advice)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_judged_by_what_the_node_needs() {
        let warns = |all: u64, free: u64, data: u64| {
            let machine = Machine { disk_size_bytes: all << 30, disk_free_bytes: free << 30, ..Machine::default() };
            free_space(
                "a",
                &Vitals { machine, data_bytes: data << 30, disk_reserve_bytes: 1 << 30, ..Vitals::default() },
            )
            .is_some()
        };
        assert!(warns(1_000, 190, 800) && warns(1_000, 1, 0));
        assert!(!warns(1_000, 210, 790) && !warns(1_000, 20, 1) && !warns(0, 0, 1));
    }
}

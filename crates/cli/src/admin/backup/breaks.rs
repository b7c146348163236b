//! Finds the breaks in a directory of backups, across which nothing is pruned or restored unasked.
//!
//! A cluster that has lost all disks begins again, empty, and its scheduled backups go on. Under its old id, it has
//! fewer log entries than before, or none of its disks. Under a new id, it is not restored from the cluster before.
//! Either way, only the operator knows which backup is meant.
//!
//! An encrypted backup cannot be read where it is made. So the directory has two notes for each cluster:
//!
//! ```text
//!   .trine.series-ID   [number with which the newest series begins, entries of its last complete backup]
//!   .trine.disks-ID    the disks of its last backup; version 0.2.0 reads no third value in the first note
//! ```

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use serde::Serialize;
use serde::de::DeserializeOwned;
use trine_cache::MEMBER_PREFIX;
use trine_primitives::ids::Incarnation;
use trine_primitives::record;
use trine_storage::backup::file::Partial;
use trine_storage::backup::{self, Damage, Verified};

use super::Checked;
use super::folder::{self, Name};
use super::keys::Key;
use super::source::unpacked;
use crate::terminal::{Failure, print_error};

/// What a backup has in common with the next one of its cluster.
#[derive(Clone, Debug)]
pub(super) struct Lineage {
    /// The log entries that the cluster had written. A log never shrinks. None if the backup may lack some.
    entries: Option<u64>,
    /// The incarnations of the nodes' data directories; empty if unknown.
    disks: BTreeSet<Incarnation>,
}

impl Lineage {
    /// Verifies a plain backup.
    pub(super) fn read(input: impl Read, is_complete: bool) -> Result<(Verified, Self), Damage> {
        let mut disks = BTreeSet::new();
        let backup = backup::verify(input, |_, changes| {
            let members = changes.iter().filter(|change| change.key.starts_with(MEMBER_PREFIX));
            disks.extend(
                members.filter_map(|member| record::decode::<Incarnation>(&member.key, member.value.as_ref()?).ok()),
            );
            Ok(())
        })?;
        let entries = is_complete.then(|| entries(&backup));
        Ok((backup, Self { entries, disks }))
    }

    /// None if the backup is damaged, or cannot be opened.
    fn of(folder: &Path, name: &Name, keys: &[Key]) -> Option<Self> {
        let file = File::open(folder.join(name.to_string())).ok()?;
        Some(Self::read(unpacked(file, keys).ok()?, name.is_complete).ok()?.1)
    }

    fn continues(&self, earlier: &Self) -> bool {
        let is_unknown = self.disks.is_empty() || earlier.disks.is_empty();
        self.entries.zip(earlier.entries).is_none_or(|(now, before)| now >= before)
            && (is_unknown || !self.disks.is_disjoint(&earlier.disks))
    }
}

fn entries(backup: &Verified) -> u64 {
    backup.groups.iter().fold(0, |sum, group| sum.saturating_add(group.index))
}

fn note_path(folder: &Path, kind: &str, cluster_id: u64) -> PathBuf {
    folder.join(format!(".trine.{kind}-{cluster_id:016x}"))
}

fn read_note<T: DeserializeOwned>(folder: &Path, kind: &str, cluster_id: u64) -> Option<T> {
    serde_json::from_slice(&fs::read(note_path(folder, kind, cluster_id)).ok()?).ok()
}

fn write_note(folder: &Path, kind: &str, cluster_id: u64, note: &impl Serialize) {
    let path = note_path(folder, kind, cluster_id);
    let overwrite = true;
    let stored: io::Result<()> = Partial::create(&path, overwrite).and_then(|(partial, file)| {
        serde_json::to_writer(&file, note)?;
        partial.keep(&file, overwrite)
    });
    if let Err(error) = stored {
        print_error(&format!("cannot write {}: {error}", path.display()));
    }
}

/// The number of the first backup that `new` continues. `earlier` are the directory's other backups.
pub(super) fn first_of_series(folder: &Path, earlier: &[Name], new: &Name, lineage: &Lineage) -> u64 {
    let id = new.cluster_id;
    let own: Vec<_> = earlier.iter().filter(|name| name.cluster_id == id).collect();
    let (first, mut entries) = read_note(folder, "series", id).unwrap_or_else(|| {
        // A copy of the directory may lack the notes. The series then goes back as far as the backups prove it.
        let encrypted = own.iter().rfind(|name| name.is_encrypted).copied();
        let before = encrypted.max(last_before_break(folder, &own, lineage.clone(), &[]));
        before.inspect(|before| {
            print_error(&format!("nothing shows that {new} continues {before}, so that one stays, and all before it"))
        });
        (before.map_or(0, |before| before.number + 1), 0)
    });
    // Numbers begin again in a directory that was emptied.
    let mut first = first.min(new.number);
    // Version 0.2.0 notes no disks.
    let of_last =
        || own.iter().rev().take_while(|name| name.number >= first).find_map(|name| Lineage::of(folder, name, &[]));
    let disks = read_note(folder, "disks", id).or_else(|| Some(of_last()?.disks)).unwrap_or_default();
    if !lineage.continues(&Lineage { entries: Some(entries), disks }) {
        print_error(&format!(
            "the cluster has begun again, or replaced all its disks, so all backups before {new} stay"
        ));
        (first, entries) = (new.number, 0);
    }
    write_note(folder, "series", id, &(first, lineage.entries.unwrap_or(entries)));
    write_note(folder, "disks", id, &lineage.disks);
    first
}

/// The last of a cluster's `earlier` backups that the next one does not continue. Skips those that cannot be read.
fn last_before_break<'a>(folder: &Path, earlier: &[&'a Name], mut later: Lineage, keys: &[Key]) -> Option<&'a Name> {
    earlier.iter().copied().rfind(|name| {
        Lineage::of(folder, name, keys).is_some_and(|older| {
            let is_break = !later.continues(&older);
            later = older;
            is_break
        })
    })
}

/// Refuses `newest` if it was taken from `folder`, and follows a break or may not be the newest.
pub(crate) fn refuse_break(folder: &Path, newest: &Checked) -> Result<(), Failure> {
    if !folder.is_dir() {
        return Ok(());
    }
    let names = folder::list(folder)?;
    if let Some(disagreement) = folder::disagreement(folder, &names) {
        return Err(Failure::refused(format!("{disagreement}. Name the file that you mean")));
    }
    let Some(at) = names.iter().position(|name| newest.source.path.ends_with(name.to_string())) else { return Ok(()) };
    let last = &names[at];
    let (own, others): (Vec<&Name>, Vec<&Name>) =
        names[..at].iter().partition(|name| name.cluster_id == last.cluster_id);
    let (why, before) = match (before_new_beginning(folder, newest, last, &own), others.last()) {
        (Some(before), _) => ("the cluster began again, or replaced all its disks", before),
        (None, Some(before)) if !is_restored_from(newest, before) => ("another cluster took over", *before),
        _ => return Ok(()),
    };
    let [before, last] = [before, last].map(|name| folder.join(name.to_string()));
    let line = format!(
        "the series of backups has a break, where {why}. Name a file: {} is the last backup before the break, and {} \
         is the newest",
        before.display(),
        last.display()
    );
    Err(Failure::refused(line))
}

/// The last of the cluster's `earlier` backups that a later one does not continue.
fn before_new_beginning<'a>(folder: &Path, newest: &Checked, last: &Name, earlier: &[&'a Name]) -> Option<&'a Name> {
    earlier.first()?;
    match read_note::<(u64, u64)>(folder, "series", last.cluster_id) {
        Some((first, noted)) if noted == entries(&newest.backup) && first <= last.number => {
            earlier.iter().copied().rfind(|name| name.number < first)
        }
        // The note is of another backup, or a copy of the directory lacks it.
        _ => last_before_break(folder, earlier, Lineage::of(folder, last, &newest.source.keys)?, &newest.source.keys),
    }
}

fn is_restored_from(newest: &Checked, before: &Name) -> bool {
    match newest.roster().filter(|roster| roster.is_restored()) {
        Some(roster) => roster.history.ancestors.iter().any(|ancestor| ancestor.cluster_id == before.cluster_id),
        // A version before 0.3.0 does not record what it has restored.
        None => newest.backup.summary.generation > 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_series_begins_again_when_a_backup_has_fewer_entries_or_only_new_disks() {
        let folder = tempfile::tempdir().unwrap();
        let backups = [
            (1, 50, [1, 2], true),
            (2, 50, [2, 3], true),
            (3, 40, [2, 3], false),
            (4, 9, [2, 3], true),
            (5, 70, [3, 4], true),
            (6, 80, [5, 6], true),
            (7, 90, [7, 8], false),
            (8, 20, [7, 8], true),
        ];
        let firsts = backups.map(|(number, entries, disks, is_complete)| {
            let name = Name { number, begun: Default::default(), cluster_id: 1, is_complete, is_encrypted: false };
            first_of_series(
                folder.path(),
                &[],
                &name,
                &Lineage { entries: is_complete.then_some(entries), disks: disks.map(Incarnation).into() },
            )
        });
        assert_eq!(firsts, [0, 0, 0, 4, 4, 6, 7, 7]);
    }
}

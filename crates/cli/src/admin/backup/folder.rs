//! A directory of backups: their names, and which of them `--keep` deletes.
//!
//! ```text
//!   trine-000042-20260301T060000Z-6349dbae8eea0d71[.incomplete].bak.gz[.age]
//!         number beginning        cluster
//! ```
//!
//! Pruning reads no backup, because an encrypted file cannot be read here. The number gives the order, and the time
//! does not: a clock may jump. But numbers begin again in a new directory, so if the two disagree, no backup counts as
//! the newest for a restore. A file with any other name is never touched.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::{fmt, io};

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::Offset;
use trine_protocol::words::counted;
use trine_storage::backup::file::{Partial, give_to_owner};
use trine_storage::lock_file;

use crate::admin::owner::Owner;
use crate::terminal::{Failure, print_error};

use super::{PAUSE, unusable};

const TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";

/// The name of a backup. Older ones sort first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Name {
    pub(super) number: u64,
    pub(super) begun: Timestamp,
    pub(super) cluster_id: u64,
    pub(super) is_complete: bool,
    pub(super) is_encrypted: bool,
}

impl Name {
    fn parse(text: &str) -> Option<Self> {
        let mut parts = text.strip_prefix("trine-")?.split(['-', '.']);
        let name = Self {
            number: parts.next()?.parse::<u32>().ok()?.into(),
            begun: Offset::UTC.to_timestamp(DateTime::strptime(TIME_FORMAT, parts.next()?).ok()?).ok()?,
            cluster_id: u64::from_str_radix(parts.next()?, 16).ok()?,
            is_complete: parts.next()? != "incomplete",
            is_encrypted: text.ends_with(".age"),
        };
        (name.to_string() == text).then_some(name)
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { number, cluster_id, .. } = self;
        let begun = self.begun.strftime(TIME_FORMAT);
        let gap = if self.is_complete { "" } else { ".incomplete" };
        let age = if self.is_encrypted { ".age" } else { "" };
        write!(f, "trine-{number:06}-{begun}-{cluster_id:016x}{gap}.bak.gz{age}")
    }
}

/// Creates the directory, and waits until no other backup writes to it. The lock ends with the handle.
pub(super) async fn lock(folder: &Path) -> Result<File, Failure> {
    if folder.is_file() {
        let line = format!("{} is a file; --every and --keep take a directory", folder.display());
        return Err(Failure::usage(line));
    }
    if !folder.exists() {
        // If root runs this, dropping the guard gives the new directory to the owner of the one above.
        let _owner = Owner::of(folder);
        fs::create_dir_all(folder).map_err(|error| unusable(folder, &error))?;
    }
    trine_storage::sync_ancestors(folder)?;
    let path = folder.join(".trine.lock");
    let unlockable = |error| unusable(&path, &error);
    if let Ok(new) = File::create_new(&path) {
        give_to_owner(&new, folder);
    }
    let file = File::options().append(true).create(true).open(&path).map_err(unlockable)?;
    let mut has_said = false;
    let wait = false;
    while !lock_file(&file, wait).map_err(unlockable)? {
        if !has_said {
            has_said = true;
            print_error(&format!("waiting for another backup, which writes to {}", folder.display()));
        }
        tokio::time::sleep(PAUSE).await;
    }
    Ok(file)
}

/// Creates the file of the next backup in a locked directory, in place of one that a killed backup has left.
pub(super) fn begin(folder: &Path) -> io::Result<(Partial, File)> {
    // An error can be ignored here: if the old file stays, `Partial::create` reports it.
    let _ = fs::remove_file(folder.join(".trine.partial"));
    let overwrite = true;
    Partial::create(&folder.join(".trine"), overwrite)
}

/// The backups in a directory, the oldest first.
pub(super) fn list(folder: &Path) -> Result<Vec<Name>, Failure> {
    let entries = fs::read_dir(folder).and_then(|entries| entries.collect::<io::Result<Vec<_>>>());
    let entries = entries.map_err(|error| unusable(folder, &error))?;
    let mut names: Vec<_> = entries.iter().filter_map(|entry| Name::parse(entry.file_name().to_str()?)).collect();
    names.sort();
    Ok(names)
}

/// A sentence if the numbers and the times of a directory's backups give different orders. `names` are sorted.
pub(super) fn disagreement(folder: &Path, names: &[Name]) -> Option<String> {
    let [one, other] = names.array_windows().find(|[earlier, later]| match earlier.number == later.number {
        true => earlier.begun != later.begun,
        false => earlier.begun > later.begun,
    })?;
    let (highest, latest) = (names.last()?, names.iter().max_by_key(|name| name.begun)?);
    let which = match highest == latest {
        true => format!("compare {one} with {other}. {latest} has both the highest number and the latest time"),
        false => format!("{highest} has the highest number, and {latest} has the latest time"),
    };
    Some(format!(
        "the numbers and the times of the backups in {} disagree, as when two directories were merged or a clock has \
         jumped: {which}",
        folder.display()
    ))
}

/// The complete backup with the highest number. Standard error names what the operator may have meant instead.
pub(super) fn newest(folder: &Path) -> Result<PathBuf, Failure> {
    let names = list(folder)?;
    let Some(newest) = names.iter().rfind(|name| name.is_complete) else {
        let line = format!("{} has no complete backup of --every or --keep: name a file", folder.display());
        return Err(Failure::failed(line));
    };
    let path = folder.join(newest.to_string());
    if disagreement(folder, &names).is_some() {
        // `refuse_break` reports that, and nothing below would be true.
        return Ok(path);
    }
    if let Some(last) = names.last().filter(|last| *last != newest) {
        let newer = names.iter().filter(|name| *name > newest).count() as u64;
        print_error(&format!(
            "passing over {}: reading {newest}, which lacks everything written after {}. The newest is {last}, begun at \
             {}. It may lack only a few recent writes: `trine restore --check` on that file says which, and naming the file \
             restores it",
            counted(newer, "newer incomplete backup", "newer incomplete backups"),
            newest.begun,
            last.begun,
        ));
    } else if names.iter().any(|name| name.cluster_id != newest.cluster_id) {
        print_error(&format!("reading {newest}; the directory also has backups of another cluster"));
    }
    Ok(path)
}

/// The backups of a cluster for which there are `keep` newer ones that are at least as complete.
pub(super) fn surplus(names: &[Name], cluster_id: u64, keep: u32) -> Vec<&Name> {
    let mut surplus = Vec::new();
    let mut newer_complete = 0;
    for (name, newer) in names.iter().rev().filter(|name| name.cluster_id == cluster_id).zip(0..) {
        let as_good = if name.is_complete { newer_complete } else { newer };
        if as_good >= keep {
            surplus.push(name);
        }
        newer_complete += u32::from(name.is_complete);
    }
    surplus
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAME: &str = "trine-000042-20260301T060000Z-0000000000005eed.bak.gz";

    #[test]
    fn only_the_exact_names_are_ours() {
        for ours in [NAME.to_owned(), format!("{NAME}.age"), NAME.replace(".bak", ".incomplete.bak")] {
            assert_eq!(Name::parse(&ours).map(|name| (name.number, name.cluster_id)), Some((42, 0x5eed)));
        }
        for other in [format!("{NAME}.keep"), format!("old-{NAME}"), NAME.replace(".gz", ""), "trine-".to_owned()] {
            assert_eq!(Name::parse(&other), None);
        }
    }

    #[test]
    fn incomplete_backups_and_other_clusters_push_no_good_backup_out() {
        // Complete, incomplete, or of another cluster; the oldest first.
        for (kinds, deleted) in [("ccc", vec![0]), ("cciiii", vec![3, 2]), ("icc", vec![0]), ("ocooco", vec![])] {
            let name = |(kind, number): (char, u64)| Name {
                number,
                cluster_id: u64::from(kind == 'o'),
                is_complete: kind != 'i',
                ..Name::parse(NAME).unwrap()
            };
            let names = Vec::from_iter(kinds.chars().zip(0..).map(name));
            assert_eq!(Vec::from_iter(surplus(&names, 0, 2).iter().map(|name| name.number)), deleted, "{kinds}");
        }
    }
}

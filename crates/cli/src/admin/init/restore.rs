//! Restores a backup into the nodes' folders, so that the key that decrypts it stays on the operator's machine.

use std::path::Path;

use trine_runtime::clock;
use trine_settings::{Member, roster_of};
use trine_storage::backup::Wishes;

use super::{BACKUP_KEY, Folder, Plan};
use crate::admin::backup::{Source, check, refuse_break};
use crate::admin::restore::{NewDirectories, Restore, new_restore_id, replicas_of, warn_of_gaps};
use crate::terminal::Failure;

/// Writes `data` in each node's folder, and makes the plan that of the restored cluster.
pub(super) fn run(folder: &Folder, plan: &mut Plan, backup: &Path) -> Result<(), Failure> {
    let members: Vec<Member> =
        plan.members().iter().map(|member| member.parse()).collect::<Result<_, String>>().map_err(Failure::failed)?;
    let data_of = |member: &Member| folder.path(&format!("{}/data", member.name));
    if let Some(data) = members.iter().map(data_of).find(|data| data.exists()) {
        let data = data.display();
        return Err(Failure::refused(format!(
            "{data} is from an earlier restore: to begin again, delete `data` in each node's folder"
        )));
    }
    if !folder.path(BACKUP_KEY).exists() {
        return Err(folder.missing(BACKUP_KEY, "no other key decrypts the backups"));
    }
    let checked = check(Source::open(backup, &[folder.path(BACKUP_KEY)])?.repeatable()?)?;
    refuse_break(backup, &checked)?;
    let old = checked.roster().cloned().unwrap_or_default();
    let wishes = Wishes { id: Some(new_restore_id().map_err(Failure::failed)?), above_token: None };
    let restore = Restore::new(&checked, &old, wishes, Some(clock::wall_ms()))?;
    let roster = roster_of(&members, replicas_of(&old));
    let nodes = Vec::from_iter(members.iter().map(|member| (member.name, data_of(member))));
    // A part of the data would block the next attempt, and every deployment.
    let mut directories = NewDirectories::default();
    restore.nodes(&nodes, &roster, |data, claim, bootstrap| directories.begin(data, claim, bootstrap))?;
    directories.keep();
    restore.warn(&old, members.len(), roster.replicas);
    warn_of_gaps(&checked);
    plan.groups = checked.backup.header.groups;
    plan.found(restore.successor.cluster_id);
    Ok(())
}

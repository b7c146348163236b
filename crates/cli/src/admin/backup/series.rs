//! `--keep`, `--period` and `--every`: adds backups to a directory, once or until a signal comes.
//!
//! The directory is the only state. A backup is due when the cluster's newest complete one is a period old, so a
//! restarted command keeps the rhythm, and two commands share it. Old backups are deleted only after a new one is
//! verified and durable.

use std::time::Duration;

use jiff::Timestamp;
use trine_runtime::clock;

use super::folder::{self, Name};
use super::{BackupArgs, breaks, is_stream, make, unusable};
use crate::terminal::signals::StopSignals;
use crate::terminal::{Exit, Failure, human, print_error};

/// The pause after the first failure. It doubles with each further one.
const RETRY_MS_MIN: u64 = 2_000;
/// The longest pause after a failure, which bounds the wait of a cluster that comes back.
const RETRY_MS_MAX: u64 = 600_000;
/// Attempts in a period while backups are incomplete. Each copies the whole of a cluster that lacks a node.
const INCOMPLETE_PER_PERIOD: u64 = 4;

pub(super) async fn run(args: &BackupArgs) -> Result<Exit, Failure> {
    if is_stream(&args.file) {
        return Err(Failure::usage("--every and --keep take a directory, and not standard output"));
    }
    let mut signals = StopSignals::new()?;
    let work = async {
        match args.every {
            Some(every_ms) => repeat(args, every_ms).await,
            None => {
                let _lock = folder::lock(&args.file).await?;
                add(args).await
            }
        }
    };
    tokio::select! {
        outcome = work => outcome,
        () = signals.recv() => match args.every {
            Some(_) => Ok(Exit::Done),
            None => Err(Failure::new(Exit::NotDone, "a signal has stopped the backup")),
        },
    }
}

/// Returns only if the settings are wrong from the start: an operator still watches then.
async fn repeat(args: &BackupArgs, every_ms: u64) -> Result<Exit, Failure> {
    // The calls before the loop only check the settings, so their results are dropped.
    args.recipients()?;
    if let Some(pipe) = args.recipients_file.iter().find(|file| !file.is_file()) {
        let line = format!("--every reads {} for each backup: name a regular file, or use --recipient", pipe.display());
        return Err(Failure::usage(line));
    }
    args.client.way(Vec::new())?;
    drop(folder::lock(&args.file).await?);
    let mut retry_ms = RETRY_MS_MIN;
    let mut is_first = true;
    loop {
        let renewed = BackupArgs { client: args.client.renewed(), ..args.clone() };
        let pause_ms = match turn(&renewed, every_ms, is_first).await {
            Ok(pause_ms) => {
                retry_ms = RETRY_MS_MIN;
                pause_ms
            }
            Err(failure) if is_first && failure.exit == Exit::Refused => return Err(failure),
            Err(Failure { line, .. }) => {
                let pause_ms = retry_ms.min(every_ms);
                retry_ms = (retry_ms * 2).min(RETRY_MS_MAX);
                print_error(&format!("the backup failed, and is tried again in {}: {line}", human::span(pause_ms)));
                pause_ms
            }
        };
        is_first = false;
        tokio::time::sleep(Duration::from_millis(pause_ms)).await;
    }
}

/// Makes a backup if one is due. Returns the time until the next turn.
async fn turn(args: &BackupArgs, every_ms: u64, is_first: bool) -> Result<u64, Failure> {
    let cluster_id = args.client.connect().await?.status().await?.cluster_id;
    let _lock = folder::lock(&args.file).await?;
    let left_ms = || {
        let names = folder::list(&args.file)?;
        let last = names.iter().rfind(|name| name.cluster_id == cluster_id && name.is_complete);
        // A backup from the future shows that the clock has jumped, so its age is unknown.
        let age_ms = last.and_then(|last| clock::wall_ms().checked_add_signed(-last.begun.as_millisecond()));
        Ok::<u64, Failure>(age_ms.map_or(0, |age_ms| every_ms.saturating_sub(age_ms)))
    };
    let due_in_ms = left_ms()?;
    if due_in_ms == 0 {
        let exit = add(args).await?;
        if exit == Exit::Incomplete {
            return Ok(every_ms / INCOMPLETE_PER_PERIOD);
        }
    } else if is_first {
        print_error(&format!("the next backup is due in {}", human::span(due_in_ms)));
    }
    left_ms()
}

/// Adds a backup to the locked directory, and prunes it.
async fn add(args: &BackupArgs) -> Result<Exit, Failure> {
    let unwritable = |error| unusable(&args.file, &error);
    let recipients = args.recipients()?;
    let is_encrypted = !recipients.is_empty();
    let begun = Timestamp::from_second(clock::wall_seconds() as i64).unwrap_or_default();
    let (partial, file) = folder::begin(&args.file).map_err(unwritable)?;
    let made = make::make(args, recipients, file, &args.file).await?;
    let cluster_id = made.backup.header.cluster_id;
    let mut names = folder::list(&args.file)?;
    let number = names.last().map_or(1, |last| last.number + 1);
    let name = Name { number, begun, cluster_id, is_complete: made.is_complete, is_encrypted };
    let path = args.file.join(name.to_string());
    let overwrite = true;
    partial.named(&path).keep(&made.file, overwrite).map_err(unwritable)?;
    let first = breaks::first_of_series(&args.file, &names, &name, &made.lineage);
    names.push(name);
    if let Some(disagreement) = folder::disagreement(&args.file, &names) {
        print_error(&format!(
            "{disagreement}. --keep deletes the lowest numbers, and a restore needs the name of a file"
        ));
    }
    names.retain(|name| name.number >= first);
    for old in folder::surplus(&names, cluster_id, args.keep.unwrap_or(u32::MAX)) {
        let old = args.file.join(old.to_string());
        if let Err(error) = std::fs::remove_file(&old) {
            print_error(&format!("cannot delete the old backup {}: {error}", old.display()));
        }
    }
    made.announce(args, &path).await
}

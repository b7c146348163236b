//! Makes one backup: copies the groups, packs them, reads the result back, and announces it.

use std::fs::File;
use std::io::{self, Read, Seek};
use std::path::Path;

use trine_protocol::cluster::NoteBackup;
use trine_protocol::operations::ask;
use trine_runtime::clock;
use trine_storage::backup::file::Partial;
use trine_storage::backup::{self, Cut, Verified};
use trine_telemetry::log_lines;

use super::breaks::Lineage;
use super::keys::Recipients;
use super::source::unpacked;
use super::spool::Spool;
use super::{BackupArgs, is_stream, no_temporary, object, running, stale, stopped, text, unusable, warn_of_gaps};
use crate::terminal::output::{is_for_people, print_aside};
use crate::terminal::{Exit, Failure, human, print_data, print_error};

/// A verified backup, in a file that is still temporary.
pub(super) struct Made {
    pub(super) file: File,
    pub(super) backup: Verified,
    pub(super) is_complete: bool,
    /// Whether a group of a running cluster had no leader.
    lacks_leader: bool,
    pub(super) lineage: Lineage,
    stored_bytes: u64,
}

pub(super) async fn to_file(args: &BackupArgs) -> Result<Exit, Failure> {
    let path = &args.file;
    if path.is_dir() {
        let line = format!("{} is a directory: name a file, or add --keep or --every", path.display());
        return Err(Failure::failed(line));
    }
    // The final rename would replace the pipe or device itself, even `/dev/stdout` that is redirected to a file.
    if (path.exists() && !path.is_file()) || trine_platform::names_descriptor(path) {
        let line = format!("{} is a pipe or a device: name a file, or `-` for standard output", path.display());
        return Err(Failure::failed(line));
    }
    let recipients = args.recipients()?;
    if recipients.is_empty() && path.extension().is_some_and(|extension| extension == "age") {
        print_error(&format!("{} is not encrypted, in spite of its name: add --recipient", path.display()));
    }
    let unwritable = |error| unusable(path, &error);
    let (partial, file) = Partial::create(path, args.force).map_err(unwritable)?;
    let made = make(args, recipients, file, partial.folder()).await?;
    if made.lacks_leader && path.exists() {
        let line =
            format!("a group has no leader, and {} may be newer than its replicas: name another file", path.display());
        return Err(Failure::new(Exit::NotDone, line));
    }
    partial.keep(&made.file, args.force).map_err(unwritable)?;
    made.announce(args, path).await
}

/// The reader gets its first byte when the backup is verified, so a slow reader holds no node up.
pub(super) async fn to_output(args: &BackupArgs) -> Result<Exit, Failure> {
    if is_for_people() {
        return Err(Failure::usage("standard output is a terminal: pipe the backup on, or name a file"));
    }
    let file = tempfile::tempfile().map_err(no_temporary)?;
    let mut made = make(args, args.recipients()?, file, &std::env::temp_dir()).await?;
    made.file.rewind().map_err(no_temporary)?;
    let mut part = vec![0; 64 * 1024];
    while let length @ 1.. = made.file.read(&mut part).map_err(no_temporary)? {
        if !print_data(&part[..length], false)? {
            return Err(Failure::failed("the reader of standard output left before the end of the backup"));
        }
    }
    made.announce(args, &args.file).await
}

/// Writes a backup to `file`, which is in `folder`.
pub(super) async fn make(
    args: &BackupArgs,
    recipients: Recipients,
    mut file: File,
    folder: &Path,
) -> Result<Made, Failure> {
    let destination: &Path = if is_stream(&args.file) { folder } else { &args.file };
    let unwritable = |error| unusable(destination, &error);
    let mut spool = None;
    if args.compress || args.is_series() || !recipients.is_empty() {
        spool = Some(Spool::new(tempfile::tempfile_in(folder).map_err(unwritable)?, recipients));
    }
    let out: &mut dyn Cut = if let Some(spool) = &mut spool { spool } else { &mut file };
    let (backup, lacks_leader) = if args.data_dir.is_empty() {
        running::write(&args.client, destination, out).await?
    } else {
        let nodes = stopped::open(&args.data_dir).await?;
        stopped::check_groups(&nodes, &[], "name the data directory of a node that has one with another --data-dir")?;
        (backup::stopped::write(&nodes, out, clock::wall_ms(), print_error).map_err(stopped::with_way_out)?.1, false)
    };
    // A damaged replica shows only when it is read, so this cannot be known earlier.
    if let Some(stale) = stale(&backup.summary).filter(|_| !args.data_dir.is_empty() && !args.accept_loss) {
        let choices = "name the directories of a majority with more --data-dir, or add --accept-loss if they are gone";
        return Err(Failure::refused(format!("{stale}. No backup was written: {choices}")));
    }
    let is_complete = backup.summary.missing.is_empty() && backup.summary.stale.is_empty();
    // In another thread, so that this one hears signals.
    let finishing = tokio::task::spawn_blocking(move || {
        let (lineage, stored_bytes) = finish(spool, &file, &backup, is_complete)?;
        io::Result::Ok(Made { file, backup, is_complete, lacks_leader, lineage, stored_bytes })
    });
    finishing.await.unwrap_or_else(|error| Err(error.into())).map_err(unwritable)
}

/// Completes the file and reads it back. Returns its lineage and its length.
fn finish(spool: Option<Spool>, mut file: &File, written: &Verified, is_complete: bool) -> io::Result<(Lineage, u64)> {
    let key = spool.map_or(Ok(None), |spool| spool.finish(file))?;
    file.sync_all()?;
    // Evicts the file from the page cache, so that the check reads the disk. If that fails, it checks the cached bytes.
    let _ = trine_platform::drop_cached(file);
    file.rewind()?;
    let why = match Lineage::read(unpacked(file, key.as_slice())?, is_complete) {
        Ok((read, lineage)) if read.digest == written.digest => return Ok((lineage, file.metadata()?.len())),
        Ok(_) => "it has another digest".to_owned(),
        Err(damage) => damage.to_string(),
    };
    Err(io::Error::other(format!("the backup does not read back as it was written, so check this disk: {why}")))
}

impl Made {
    /// Tells the cluster and the operator of a backup that has reached its destination.
    pub(super) async fn announce(&self, args: &BackupArgs, path: &Path) -> Result<Exit, Failure> {
        warn_of_gaps(&self.backup.summary);
        let mut object = object(if self.is_complete { "complete" } else { "incomplete" }, path, &self.backup);
        object["stored_bytes"] = self.stored_bytes.into();
        let mut text = text(path, &self.backup);
        if self.stored_bytes != self.backup.bytes {
            text += &format!("\n  stored in {}", human::bytes(self.stored_bytes));
        }
        if !is_stream(path) {
            args.client.answer_lines(text, &object)?;
        } else if args.client.json {
            log_lines::print(object.to_string());
        } else {
            print_aside(text);
        }
        if !self.is_complete {
            return Ok(Exit::Incomplete);
        }
        if args.data_dir.is_empty()
            && let Err(Failure { line, .. }) = self.note(args).await
        {
            print_error(&format!("the backup is good, but the nodes do not know it, and may call it overdue: {line}"));
        }
        Ok(Exit::Done)
    }

    /// Tells the cluster that a backup was made, and at which interval to expect them.
    async fn note(&self, args: &BackupArgs) -> Result<(), Failure> {
        let client = args.client.connect().await?;
        if client.status().await?.cluster_id != self.backup.header.cluster_id {
            return Err(Failure::refused("another cluster answers at --endpoints now"));
        }
        ask(&client, NoteBackup { every_ms: args.every.or(args.period).unwrap_or(0) }).await?;
        Ok(())
    }
}

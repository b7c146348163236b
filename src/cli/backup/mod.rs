//! `trine backup`: writes the state of every group to one file, and checks such files.
//!
//! The state comes from a cluster while its clients keep working (`running`), or from the data directories of stopped
//! nodes (`stopped`). The backup goes to `FILE.partial`, which is synced and renamed when complete. Standard error and
//! the file's summary report possible gaps.
//!
//! # Caveats
//! - Writes during the backup may or may not be in it.

mod nodes;
mod running;
pub(super) mod stopped;

use std::fs::File;
use std::io::BufReader;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use serde_json::{Value, json};
use trine_storage::backup::cleanse::Survey;
use trine_storage::backup::file::Partial;
use trine_storage::backup::{self, Damage, GroupEnd, Missing, Reader, Summary, Verified};

use crate::printable::escaped;

use super::client::ClientArgs;
use super::{Exit, Failure, human, print_error};

pub(super) use nodes::dial_all;

/// Pause between two attempts, long enough for an election.
const PAUSE: Duration = Duration::from_millis(500);

#[derive(Debug, Args)]
pub(super) struct BackupArgs {
    /// The file to write.
    file: PathBuf,
    /// Replace the file if it exists.
    #[arg(long)]
    force: bool,
    /// Only check that an existing backup is complete and undamaged.
    #[arg(long, conflicts_with = "force")]
    verify: bool,
    /// Read the data directory of a stopped node, or the directory of `trine up`, and ask no node; may be repeated.
    #[arg(long, value_name = "DIR", conflicts_with = "verify")]
    data_dir: Vec<PathBuf>,
    #[command(flatten)]
    client: ClientArgs,
}

/// Makes a backup, or only checks one.
pub(super) async fn run(args: BackupArgs) -> Result<Exit, Failure> {
    let path = &args.file;
    if args.verify {
        let checked = check(path)?;
        return args.client.answer_lines(text(path, &checked.backup), &object("whole", path, &checked.backup));
    }
    let verified = if args.data_dir.is_empty() {
        from_cluster(&args).await?
    } else {
        let nodes = stopped::open(&args.data_dir).await?;
        stopped::check_groups(&nodes, &[], "name the data directory of a node that has one with another --data-dir")?;
        stopped::write(&nodes, path, args.force)?
    };
    let Summary { missing, stale, .. } = &verified.summary;
    warn_of_gaps(&verified.summary);
    // An operator who names directories asks for their contents, stale or not.
    let complete = missing.is_empty() && (stale.is_empty() || !args.data_dir.is_empty());
    let said = object(if complete { "complete" } else { "incomplete" }, path, &verified);
    args.client.answer_lines(text(path, &verified), &said)?;
    Ok(if complete { Exit::Done } else { Exit::Incomplete })
}

async fn from_cluster(args: &BackupArgs) -> Result<Verified, Failure> {
    let unwritable = |error: std::io::Error| unusable(&args.file, &error);
    let (partial, file) = Partial::create(&args.file, args.force).map_err(unwritable)?;
    let (file, verified) = running::write(&args.client, &args.file, file).await?;
    if !verified.summary.stale.is_empty() && args.file.exists() {
        let line = format!(
            "a group has no leader, and {} may be newer than its replicas: name another file",
            args.file.display()
        );
        return Err(Failure::new(Exit::NotDone, line));
    }
    partial.keep(&file, args.force).map_err(unwritable)?;
    Ok(verified)
}

/// Warns on standard error of the possible gaps in a backup.
pub(super) fn warn_of_gaps(summary: &Summary) {
    for Missing { node, why, keys } in &summary.missing {
        print_error(&format!(
            "{node} did not write its dirty cache lines back ({why}): the newest value of up to {keys} keys may be missing"
        ));
    }
    if let Some(stale) = stale(summary) {
        print_error(&stale);
    }
}

/// The sentence about the groups that may be stale, if there are any.
pub(super) fn stale(summary: &Summary) -> Option<String> {
    let groups: Vec<String> = summary.stale.iter().map(u32::to_string).collect();
    let line = format!("group {} may be stale: what only other nodes had is missing", groups.join(", "));
    (!groups.is_empty()).then_some(line)
}

fn unusable(path: &Path, error: &std::io::Error) -> Failure {
    Failure::new(Exit::Failed, format!("{}: {error}", path.display()))
}

/// A backup that this version can restore.
pub(super) struct Checked {
    pub(super) backup: Verified,
    /// The survey of each group's records.
    pub(super) surveys: Vec<Survey>,
}

/// Checks a backup from its start to its end.
///
/// # Errors
/// One line with the position of the damage, or the version that can read the file.
pub(super) fn check(path: &Path) -> Result<Checked, Failure> {
    let open = || File::open(path).map(BufReader::new).map_err(|error| unusable(path, &error));
    let damaged = |damage: Damage| Failure::new(Exit::Failed, format!("{} is damaged: {damage}", path.display()));
    let too_new = |why: String| Failure::new(Exit::Failed, format!("{}: {why}", path.display()));
    let reader = Reader::open(open()?)
        .map_err(|damage| if damage.is_too_new { too_new(damage.why) } else { damaged(damage) })?;
    reader.header().level.as_ref().map_or(Ok(()), backup::check_level).map_err(too_new)?;
    let mut surveys: Vec<Survey> = Vec::new();
    let verified = backup::verify(open()?, |group, changes| {
        surveys.resize_with(surveys.len().max(group as usize + 1), Survey::default);
        let survey = &mut surveys[group as usize];
        let checked = changes.into_iter().try_for_each(|change| {
            survey.note(&change.key, change.value.as_deref())?;
            survey.cleanse(change).map(drop)
        });
        checked.map_err(|bad| bad.to_string())
    });
    // An older `trine backup` names no level, whatever the cluster has.
    let mut levels = surveys.iter().filter_map(|survey| survey.roster.as_ref()?.raised.as_ref());
    levels.try_for_each(backup::check_level).map_err(too_new)?;
    let backup = verified.map_err(damaged)?;
    surveys.resize_with(backup.groups.len(), Survey::default);
    Ok(Checked { backup, surveys })
}

/// Describes a backup for people.
pub(super) fn text(path: &Path, it: &Verified) -> String {
    let Verified { header, groups, summary, bytes, digest } = it;
    let bytes = human::bytes(*bytes);
    let mut out = format!(
        "{}: {} groups, {} records, {bytes}; cluster {:016x}, generation {}\n",
        path.display(),
        groups.len(),
        summary.records,
        header.cluster_id,
        summary.generation
    );
    for end in groups {
        let GroupEnd { group, index, term, records, bytes, .. } = end;
        let bytes = human::bytes(*bytes);
        // The file is untrusted.
        let voters = end.voters.join(" ");
        let voters = escaped(&voters);
        out += &format!("  group {group}: index {index}, term {term}, {records} records, {bytes}, voters {voters}\n");
    }
    for Missing { node, keys, .. } in &summary.missing {
        out += &format!("  without the last cache writes of {}: up to {keys} keys\n", escaped(node));
    }
    if let Some(stale) = stale(summary) {
        out += &format!("  {stale}\n");
    }
    if let Some(named) = &header.level {
        out += &format!("  feature level {}, for Trine {} or later\n", named.level, escaped(&named.version));
    }
    out + &format!("  sha256 {}", backup::hex(digest))
}

/// Describes a backup for programs.
pub(super) fn object(status: &str, path: &Path, it: &Verified) -> Value {
    let Verified { header, groups, summary, bytes, digest } = it;
    let group = |end: &GroupEnd| {
        json!({ "group": end.group, "index": end.index, "term": end.term, "records": end.records,
                "bytes": end.bytes, "voters": end.voters, "learners": end.learners })
    };
    let missing = |it: &Missing| json!({ "node": it.node, "why": it.why, "keys": it.keys });
    json!({
        "status": status,
        "file": path.display().to_string(),
        "cluster_id": format!("{:016x}", header.cluster_id),
        "generation": summary.generation,
        "begun_ms": header.begun_ms,
        "records": summary.records,
        "bytes": bytes,
        "sha256": backup::hex(digest),
        "groups": groups.iter().map(group).collect::<Vec<_>>(),
        "level": header.level.as_ref().map(|named| named.level),
        "stale": summary.stale,
        "missing": summary.missing.iter().map(missing).collect::<Vec<_>>(),
    })
}

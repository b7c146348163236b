//! `trine backup`: writes the state of every group to one file, and checks such files.
//!
//! The state comes from a cluster while its clients keep working (`running`), or from the data directories of stopped
//! nodes (`stopped`). The backup goes to `FILE.partial`, which is synced, read back and renamed (`make`). Standard
//! error and the file's summary report possible gaps. `series` keeps a `folder` of backups.
//!
//! ```text
//!   running, stopped ──▶ spool: gzip, age ──▶ file ──▶ source: age, gzip ──▶ check, restore
//! ```
//!
//! # Caveats
//! - Writes during the backup may or may not be in it.

mod breaks;
mod folder;
mod keys;
mod make;
mod moves;
mod nodes;
mod running;
mod series;
mod source;
mod spool;
pub(crate) mod stopped;

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use serde_json::{Value, json};
use trine_replica::Roster;
use trine_storage::backup::cleanse::Survey;
use trine_storage::backup::{self, Damage, GroupEnd, Missing, Reader, Summary, Verified};
use trine_text::duration;
use trine_text::printable::escaped;

use crate::terminal::client::ClientArgs;
use crate::terminal::{Exit, Failure, human, print_error};

pub(crate) use breaks::refuse_break;
pub(crate) use nodes::dial_all;
pub(crate) use source::Source;

/// Pause between two attempts, long enough for an election.
const PAUSE: Duration = Duration::from_millis(500);

/// The range of `--every`: names count in seconds, and more than a year is a typing error.
const EVERY_MS: std::ops::RangeInclusive<u64> = 1_000..=366 * 86_400_000;

#[derive(Clone, Debug, Args)]
pub(crate) struct BackupArgs {
    /// The file to write, or - for standard output; with --every, --keep or --period, a directory.
    file: PathBuf,
    /// Replace the file if it exists.
    #[arg(long)]
    force: bool,
    /// Only check that an existing backup is complete and undamaged; - is standard input, and a directory stands for
    /// its newest backup.
    #[arg(long, conflicts_with_all = ["force", "every", "keep", "compress", "recipient", "recipients_file"])]
    verify: bool,
    /// Read the data directory of a stopped node, or the directory of `trine up`, and ask no node; may be repeated.
    #[arg(long, value_name = "DIR", conflicts_with = "verify")]
    data_dir: Vec<PathBuf>,
    /// With --data-dir: write an incomplete backup even if the directories are those of a minority.
    #[arg(long, requires = "data_dir")]
    accept_loss: bool,
    /// Keep running, and add a compressed backup to the directory at this interval, such as 6h.
    #[arg(long, value_name = "TIME", value_parser = duration::within::<u64>(EVERY_MS), conflicts_with_all = ["force", "data_dir"])]
    every: Option<u64>,
    /// Add a compressed backup to the directory, and then delete all but this many good ones of the cluster.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..), conflicts_with_all = ["force", "data_dir"])]
    keep: Option<u32>,
    /// The interval at which cron or a CronJob runs this command, such as 7d, so that the nodes know when a backup is
    /// overdue. An existing file, a new name with an extension, or --force still makes a single file.
    #[arg(long, value_name = "TIME", value_parser = duration::within::<u64>(EVERY_MS), conflicts_with_all = ["every", "verify", "data_dir"])]
    period: Option<u64>,
    /// Compress the backup with gzip.
    #[arg(long)]
    compress: bool,
    /// Compress the backup, and encrypt it for this public key of age; may be repeated.
    #[arg(long, value_name = "age1...")]
    recipient: Vec<String>,
    /// File with such keys, one on each line; may be repeated.
    #[arg(long, value_name = "FILE")]
    recipients_file: Vec<PathBuf>,
    /// File with the private key of an encrypted backup, for --verify; may be repeated.
    #[arg(long, value_name = "FILE")]
    identity: Vec<PathBuf>,
    #[command(flatten)]
    client: ClientArgs,
}

impl BackupArgs {
    /// Whether the path names a directory that collects backups, rather than one file.
    fn is_series(&self) -> bool {
        // Scripts also give --period with the name of one file.
        let Self { file, force, .. } = self;
        let is_new_folder = !file.exists() && !force && !is_stream(file) && file.extension().is_none();
        let is_folder = file.is_dir() || file.to_string_lossy().ends_with('/') || is_new_folder;
        self.every.is_some() || self.keep.is_some() || (self.period.is_some() && is_folder)
    }

    fn recipients(&self) -> Result<keys::Recipients, Failure> {
        keys::Recipients::read(&self.recipient, &self.recipients_file)
    }
}

/// Makes backups, or only checks one.
pub(crate) async fn run(args: BackupArgs) -> Result<Exit, Failure> {
    if args.verify {
        let checked = check(Source::open(&args.file, &args.identity)?)?;
        refuse_break(&args.file, &checked).unwrap_or_else(|refusal| print_error(&refusal.line));
        let Checked { source, backup, .. } = checked;
        args.client.answer_lines(text(&source.path, &backup), &object("whole", &source.path, &backup))
    } else if !args.identity.is_empty() {
        Err(Failure::usage("--identity is for --verify; to encrypt, give the public key with --recipient"))
    } else if args.is_series() {
        series::run(&args).await
    } else if is_stream(&args.file) {
        make::to_output(&args).await
    } else {
        make::to_file(&args).await
    }
}

/// Whether the path stands for standard input or output.
fn is_stream(path: &Path) -> bool {
    path.as_os_str() == "-"
}

/// Warns on standard error of the possible gaps in a backup.
pub(crate) fn warn_of_gaps(summary: &Summary) {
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
pub(crate) fn stale(summary: &Summary) -> Option<String> {
    let groups: Vec<String> = summary.stale.iter().map(u32::to_string).collect();
    let line = format!("group {} may be stale: what only other nodes had is missing", groups.join(", "));
    (!groups.is_empty()).then_some(line)
}

fn unusable(path: &Path, error: &std::io::Error) -> Failure {
    Failure::failed(format!("{}: {error}", path.display()))
}

pub(crate) fn no_temporary(error: std::io::Error) -> Failure {
    let line = unusable(&std::env::temp_dir(), &error).line;
    Failure::failed(format!("{line}; set TMPDIR to a directory with free space for the backup"))
}

/// A backup that this version can restore.
pub(crate) struct Checked {
    pub(crate) source: Source,
    pub(crate) backup: Verified,
    /// The survey of each group's records.
    pub(crate) surveys: Vec<Survey>,
}

impl Checked {
    /// The list of nodes. A backup lacks it if its cluster never served, or if group 0 was given up.
    pub(crate) fn roster(&self) -> Option<&Roster> {
        self.surveys.first()?.roster.as_ref()
    }
}

/// Checks a backup from its start to its end.
///
/// # Errors
/// One line with the position of the damage, or the version that can read the file.
pub(crate) fn check(source: Source) -> Result<Checked, Failure> {
    let path = &source.path;
    let damaged = |damage: Damage| Failure::failed(format!("{} is damaged: {damage}", path.display()));
    let too_new = |why: String| Failure::failed(format!("{}: {why}", path.display()));
    let reader = Reader::open(source.read()?)
        .map_err(|damage| if damage.is_too_new { too_new(damage.why) } else { damaged(damage) })?;
    reader.header().level.as_ref().map_or(Ok(()), backup::check_level).map_err(too_new)?;
    let mut surveys: Vec<Survey> = Vec::new();
    let verified = backup::verify_rest(reader, |group, changes| {
        surveys.resize_with(surveys.len().max(group as usize + 1), Survey::default);
        let survey = &mut surveys[group as usize];
        let checked = changes.into_iter().try_for_each(|change| {
            survey.note(&change.key, change.value.as_deref())?;
            survey.cleanse(change).map(drop)
        });
        checked.map_err(|bad| bad.to_string())
    });
    // An older `trine backup` wrote no feature level into the header, so the level in the roster is checked too.
    let mut levels = surveys.iter().filter_map(|survey| survey.roster.as_ref()?.raised.as_ref());
    levels.try_for_each(backup::check_level).map_err(too_new)?;
    let backup = verified.map_err(damaged)?;
    surveys.resize_with(backup.groups.len(), Survey::default);
    Ok(Checked { source, backup, surveys })
}

/// Describes a backup for people.
pub(crate) fn text(path: &Path, Verified { header, groups, summary, bytes, digest }: &Verified) -> String {
    let bytes = human::bytes(*bytes);
    let mut out = format!(
        "{}: {} groups, {} records, {bytes}; cluster {:016x}, generation {}\n",
        path.display(),
        groups.len(),
        summary.records,
        header.cluster_id,
        summary.generation
    );
    for GroupEnd { group, index, term, records, bytes, voters, .. } in groups {
        let bytes = human::bytes(*bytes);
        // The file is untrusted.
        let voters = voters.join(" ");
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
    out + &format!("  sha256 {}", hex::encode(digest))
}

/// Describes a backup for programs.
pub(crate) fn object(
    status: &str,
    path: &Path,
    Verified { header, groups, summary, bytes, digest }: &Verified,
) -> Value {
    let group = |end: &GroupEnd| {
        json!({ "group": end.group, "index": end.index, "term": end.term, "records": end.records,
                "bytes": end.bytes, "voters": end.voters, "learners": end.learners })
    };
    let missing = |Missing { node, why, keys }: &Missing| json!({ "node": node, "why": why, "keys": keys });
    json!({
        "status": status,
        "file": path.display().to_string(),
        "cluster_id": format!("{:016x}", header.cluster_id),
        "generation": summary.generation,
        "begun_ms": header.begun_ms,
        "records": summary.records,
        "bytes": bytes,
        "sha256": hex::encode(digest),
        "groups": groups.iter().map(group).collect::<Vec<_>>(),
        "level": header.level.as_ref().map(|named| named.level),
        "stale": summary.stale,
        "missing": summary.missing.iter().map(missing).collect::<Vec<_>>(),
    })
}

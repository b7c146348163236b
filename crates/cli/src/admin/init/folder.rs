//! The directory that `trine init` writes to. It tells a generated file from an edited one by a journal of digests.
//!
//! A digest enters the journal before its file is replaced, so an interrupted run leaves nothing that looks edited.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, flock};
use trine_access::Digest;
use trine_protocol::saved;
use trine_storage::Draft;

use crate::admin::cert::failed;
use crate::terminal::Failure;

const JOURNAL: &str = "operator/.generated";

/// Files are named by their paths below the root, such as `node1/trine.toml`.
pub(super) struct Folder {
    root: PathBuf,
    /// Locked, so that two runs take turns.
    journal: File,
    /// The digests of each file's generated versions, the newest last.
    generated: BTreeMap<String, Vec<String>>,
    /// The files that this run has changed.
    pub(super) written: BTreeSet<String>,
    /// The files that an earlier run has generated, and that this run did not find.
    pub(super) lost: BTreeSet<String>,
    /// The edited files that have a newer version beside them.
    pub(super) conflicts: BTreeSet<String>,
}

/// Ignores the ends of lines, which editors and Git change by themselves. `is_default` in `install.sh` does the same.
fn digest_of(text: &str) -> String {
    let lines = Vec::from_iter(text.trim_end().lines().map(str::trim_end));
    Digest::of(lines.join("\n").as_bytes()).to_string()
}

impl Folder {
    pub(super) fn open(root: &Path) -> Result<Self, Failure> {
        let open = || -> io::Result<Self> {
            fs::create_dir_all(root.join("operator"))?;
            let mut journal = File::options().read(true).append(true).create(true).open(root.join(JOURNAL))?;
            flock(&journal, FlockOperation::LockExclusive)?;
            let mut lines = String::new();
            journal.read_to_string(&mut lines)?;
            let mut generated = BTreeMap::<_, Vec<_>>::new();
            for (digest, file) in lines.lines().filter_map(|line| line.trim().split_once(' ')) {
                generated.entry(file.to_owned()).or_default().push(digest.to_owned());
            }
            Ok(Self {
                root: root.canonicalize()?,
                journal,
                generated,
                written: BTreeSet::new(),
                lost: BTreeSet::new(),
                conflicts: BTreeSet::new(),
            })
        };
        open().map_err(failed(&format!("--out {}", root.display())))
    }

    /// The absolute path of a file.
    pub(super) fn path(&self, file: &str) -> PathBuf {
        self.root.join(file)
    }

    pub(super) fn has_written_before(&self) -> bool {
        !self.generated.is_empty()
    }

    /// Whether this run has written to a subfolder.
    pub(super) fn has_changed(&self, subfolder: &str) -> bool {
        self.written.iter().any(|file| Path::new(file).starts_with(subfolder))
    }

    /// The error for a file that cannot be made again.
    pub(super) fn missing(&self, file: &str, why: &str) -> Failure {
        Failure::refused(format!("{} is missing or empty: put it back, because {why}", self.path(file).display()))
    }

    /// Reads a file as any editor saves it, without a byte order mark or carriage returns. None if it does not exist.
    pub(super) fn read_text(&self, file: &str) -> Result<Option<String>, Failure> {
        let path = self.path(file);
        let what = format!("cannot read {}", path.display());
        let bytes = match fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            bytes => saved::decoded(bytes.map_err(failed(&what))?),
        };
        let text = String::from_utf8(bytes).map_err(|_| Failure::failed(format!("{what}: save it as UTF-8")))?;
        Ok(Some(text.replace("\r\n", "\n")))
    }

    /// Writes a file unless it exists. Returns its text.
    pub(super) fn create(&mut self, file: &str, text: &str) -> Result<String, Failure> {
        match self.read_text(file)? {
            Some(existing) => Ok(existing),
            None => self.replace(file, text).map(|()| text.to_owned()),
        }
    }

    /// Brings a generated file up to date. If it was edited, a new version goes beside it, as `FILE.new`.
    pub(super) fn generate(&mut self, file: &str, text: &str) -> Result<(), Failure> {
        let found = self.read_text(file)?;
        if found.is_none() && !self.versions(file).is_empty() {
            self.lost.insert(file.to_owned());
        }
        let edited = found.filter(|found| found != text && !self.is_generated(file, found));
        if edited.is_some() && !self.is_last_version(file, text) {
            self.replace(&format!("{file}.new"), text)?;
        }
        self.record(file, text)?;
        // An edit stays, but in a form that a shell can run.
        self.replace(file, edited.as_deref().unwrap_or(text))?;
        self.note_conflict(file);
        Ok(())
    }

    /// The digests of a file's generated versions, the newest last.
    pub(super) fn versions(&self, file: &str) -> &[String] {
        self.generated.get(file).map_or(&[], Vec::as_slice)
    }

    /// Whether this text is one of the file's generated versions.
    pub(super) fn is_generated(&self, file: &str, text: &str) -> bool {
        self.versions(file).contains(&digest_of(text))
    }

    fn is_last_version(&self, file: &str, text: &str) -> bool {
        self.versions(file).last() == Some(&digest_of(text))
    }

    /// Enters a text into the journal, as the newest version of a file.
    pub(super) fn record(&mut self, file: &str, text: &str) -> Result<(), Failure> {
        if self.is_last_version(file, text) {
            return Ok(());
        }
        let digest = digest_of(text);
        // The line break comes first, so that it also ends a line that a crash has cut short.
        write!(self.journal, "\n{digest} {file}").and_then(|()| self.journal.sync_data()).map_err(failed(JOURNAL))?;
        self.generated.entry(file.to_owned()).or_default().push(digest);
        Ok(())
    }

    /// Reports a file for as long as its newer version has not been merged.
    pub(super) fn note_conflict(&mut self, file: &str) {
        if self.path(&format!("{file}.new")).exists() {
            self.conflicts.insert(file.to_owned());
        }
    }

    /// Replaces a file atomically. Only its owner can read it, and run it if it is a script.
    pub(super) fn replace(&mut self, file: &str, text: &str) -> Result<(), Failure> {
        if fs::read(self.path(file)).is_ok_and(|bytes| bytes == text.as_bytes()) {
            return Ok(());
        }
        // A symbolic link stays one.
        let path = self.path(file).canonicalize().unwrap_or_else(|_| self.path(file));
        let directory = path.parent().unwrap_or(&self.root);
        let write = || -> io::Result<()> {
            fs::create_dir_all(directory)?;
            let mode = if text.starts_with("#!") { 0o700 } else { 0o600 };
            Draft::write_private(&path, mode, text.as_bytes())?.replace(&path).map(drop)
        };
        write().map_err(failed(&format!("cannot write {}", path.display())))?;
        self.written.insert(file.to_owned());
        Ok(())
    }
}

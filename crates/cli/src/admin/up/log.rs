//! The log lines of the nodes. All of them go to a file of limited size; warnings and errors go to the terminal too.

use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, BufReader};
use tokio_util::sync::CancellationToken;
use trine_telemetry::log_lines::{self, LogLines};
use trine_text::printable::escaped;

/// Largest size of a log file. A full one is renamed to `log.1` and replaces the previous one, so the log of a node
/// takes up to twice this.
const FILE_BYTES_MAX: u64 = 8 * 1024 * 1024;
/// Longest line. A longer one is split, to limit the memory that one node can take.
const LINE_BYTES_MAX: u64 = 16 * 1024;

/// The log target that reports unreachable peers.
const PEERS: &str = "trine::api::native::peer::";

/// Prints to the terminal from any task, without blocking.
#[derive(Clone, Debug, Default)]
pub(super) struct Terminal {
    /// Whether all nodes have been ready once. Until then, unreachable peers are normal.
    started: Arc<AtomicBool>,
}

impl Terminal {
    /// From now on, prints warnings of unreachable peers.
    pub(super) fn started(&self) {
        self.started.store(true, Ordering::Relaxed);
    }

    /// Whether a line of a node's log goes to the terminal.
    fn shows(&self, line: &str, stopping: &CancellationToken) -> bool {
        match level(line) {
            Some("ERROR") | None => true,
            Some("WARN") => !stopping.is_cancelled() && (self.started.load(Ordering::Relaxed) || !line.contains(PEERS)),
            Some(_) => false,
        }
    }

    /// Prints a line. If too many lines are waiting, the line is dropped here, but still written to the log.
    pub(super) fn print(&self, line: &str) {
        log_lines::print(escaped(line).into_owned());
    }
}

/// A log file that limits its own size.
#[derive(Debug)]
pub(super) struct LogFile {
    path: PathBuf,
    file: File,
    bytes: u64,
    bytes_max: u64,
}

impl LogFile {
    /// Opens the file to append to it.
    pub(super) fn open(path: &Path) -> std::io::Result<Self> {
        Self::open_with(path, FILE_BYTES_MAX)
    }

    fn open_with(path: &Path, bytes_max: u64) -> std::io::Result<Self> {
        if let Some(folder) = path.parent() {
            fs::create_dir_all(folder)?;
        }
        let file = OpenOptions::new().create(true).append(true).open(path)?;
        let bytes = file.metadata()?.len();
        Ok(Self { path: path.to_owned(), file, bytes, bytes_max })
    }

    pub(super) fn write(&mut self, line: &str) -> std::io::Result<()> {
        let bytes = line.len() as u64 + 1;
        if self.bytes > 0 && self.bytes + bytes > self.bytes_max {
            let mut previous = self.path.clone().into_os_string();
            previous.push(".1");
            fs::rename(&self.path, previous)?;
            *self = Self::open_with(&self.path, self.bytes_max)?;
        }
        self.file.write_all(format!("{line}\n").as_bytes())?;
        self.bytes += bytes;
        Ok(())
    }

    /// Gives the file a thread of its own, so that a disk that hangs stops neither the terminal nor a shutdown.
    pub(super) fn in_thread(mut self, name: &str, terminal: &Terminal) -> std::io::Result<LogLines> {
        let (cannot, lacks) =
            (format!("trine: cannot write the log of {name}"), format!("trine: the log of {name} lacks"));
        let (first, second) = (terminal.clone(), terminal.clone());
        let mut reported = false;
        let write = move |line: &str| {
            self.write(line).inspect_err(|error| {
                if !std::mem::replace(&mut reported, true) {
                    first.print(&format!("{cannot}: {error}"));
                }
            })
        };
        LogLines::start(write, move |lines| second.print(&format!("{lacks} {lines} lines that its disk did not take")))
    }
}

/// Copies the standard error of a node to its log and the terminal until the stream closes. Once `stopping` is
/// cancelled, warnings go only to the log: they mostly report that the other nodes are gone.
pub(super) async fn pump(
    name: String,
    stream: impl AsyncRead + Unpin,
    file: LogLines,
    terminal: Terminal,
    stopping: CancellationToken,
) {
    let mut stream = BufReader::new(stream);
    let mut line = Vec::new();
    loop {
        line.clear();
        match (&mut stream).take(LINE_BYTES_MAX).read_until(b'\n', &mut line).await {
            Ok(read) if read > 0 => {}
            _ => break,
        }
        // The node escapes its own lines, but a library or the runtime may write to the stream too.
        let text = escaped(&String::from_utf8_lossy(line.strip_suffix(b"\n").unwrap_or(&line))).into_owned();
        if terminal.shows(&text, &stopping) && !text.is_empty() {
            terminal.print(&format!("{name} | {text}"));
        }
        file.push(text);
    }
    // This fails only if the runtime shuts down.
    let _ = tokio::task::spawn_blocking(move || file.flush()).await;
}

/// The level of a log line `TIME LEVEL ...`. Other lines have none, such as a panic or the error of a node that cannot
/// start; they always go to the terminal.
fn level(line: &str) -> Option<&str> {
    let mut words = line.split_whitespace();
    let time = words.next()?;
    let level = words.next()?;
    let is_time = time.starts_with(|c: char| c.is_ascii_digit()) && time.contains('T');
    (is_time && ["ERROR", "WARN", "INFO", "DEBUG", "TRACE"].contains(&level)).then_some(level)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_log_lines_have_a_level() {
        for (line, want) in [
            ("2026-01-02T03:04:05.678901Z  INFO trine::server: up", Some("INFO")),
            ("2026-01-02T03:04:05.678901Z  WARN trine_core::raft: no leader", Some("WARN")),
            ("2026-01-02T03:04:05.678901Z ERROR trine_storage: the disk is full", Some("ERROR")),
            ("thread 'main' panicked at src/lib.rs:1:1:", None),
            ("trine: 127.0.0.1:4101 is in use", None),
            ("4Tx INFORMATION", None),
            ("", None),
        ] {
            assert_eq!(level(line), want, "{line}");
        }
    }

    #[test]
    fn a_start_shows_no_warning_about_nodes_that_start_too() {
        let terminal = Terminal::default();
        let stopping = CancellationToken::new();
        let peers = "2026-01-02T03:04:05.678901Z  WARN trine::api::native::peer::outgoing: no connection to peer";
        let disk = "2026-01-02T03:04:05.678901Z  WARN trine::server: the disk is slow";
        assert!(!terminal.shows(peers, &stopping) && terminal.shows(disk, &stopping));
        terminal.started();
        assert!(terminal.shows(peers, &stopping));
        stopping.cancel();
        assert!(!terminal.shows(peers, &stopping) && !terminal.shows(disk, &stopping));
        assert!(terminal.shows("trine: 127.0.0.1:4101 is in use", &stopping));
    }

    #[test]
    fn a_log_takes_no_more_than_two_files() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("node1/log");
        let mut log = LogFile::open_with(&path, 100).unwrap();
        for number in 0..50 {
            log.write(&format!("line {number:03}")).unwrap();
        }
        drop(log);
        // A log that is opened again continues, and still counts the bytes that it has.
        LogFile::open_with(&path, 100).unwrap().write("the last").unwrap();
        let current = fs::read_to_string(&path).unwrap();
        let previous = fs::read_to_string(path.with_extension("1")).unwrap();
        assert!(current.len() <= 100 && previous.len() <= 100);
        assert!(current.ends_with("line 049\nthe last\n"), "{current}");
        assert_eq!(fs::read_dir(path.parent().unwrap()).unwrap().count(), 2);
    }

    #[tokio::test]
    async fn a_line_that_is_too_long_is_split() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("log");
        let stream = vec![b'x'; 3 * LINE_BYTES_MAX as usize + 5];
        pump(
            "n".into(),
            &stream[..],
            LogFile::open(&path).unwrap().in_thread("n", &Terminal::default()).unwrap(),
            Terminal::default(),
            CancellationToken::new(),
        )
        .await;
        let whole = || fs::read_to_string(&path).ok().filter(|text| text.len() == stream.len() + 4);
        let written = trine_testkit::wait::until_blocking("the lines", std::time::Duration::from_secs(30), whole);
        let lengths: Vec<usize> = written.lines().map(str::len).collect();
        assert_eq!(lengths, [LINE_BYTES_MAX as usize, LINE_BYTES_MAX as usize, LINE_BYTES_MAX as usize, 5]);
    }
}

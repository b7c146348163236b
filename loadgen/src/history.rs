//! `judge`: applies the [checks](crate::checks) to what other programs have recorded, such as a client in another
//! language.
//!
//! Each process writes a file with one [`Event`] a line, as JSON. All times are microseconds of one monotonic clock.
//! The events of all files are entered in the ledgers in the order of their times. A process may be killed at any
//! instant: so it records a request that changes something before it sends it, a request without an answer has an
//! unknown outcome, and half a last line is ignored.
//!
//! # Caveats
//! A hold is recorded as the time for which its client was certain, and without its release. So `forgotten_grants` is
//! not checked.

use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::io::{BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::Args;
use serde::Deserialize;
use serde_json::json;
use trine_protocol::cache::{Got, LineState, Source, Version};

use crate::checks::cache::{CacheLedger, Newest};
use crate::checks::lock::{Grant, LockLedger};
use crate::checks::queue::{QueueLedger, Receipt};
use crate::checks::{ENTRIES_MAX, Findings};
use crate::failure::Failure;
use crate::tag::Tag;
use crate::{arguments, clock};

/// Queues, locks and keys are numbered with a `u8`.
const NAMES: usize = 256;
/// Many times the length of the longest event.
const LINE_BYTES_MAX: u64 = 4_096;

/// Flags of `judge`.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Visibility timeout of the deliveries.
    #[arg(long, value_parser = arguments::duration)]
    visibility: Duration,
    /// The histories, one for each process.
    #[arg(required = true)]
    files: Vec<PathBuf>,
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Outcome {
    Done,
    Unknown,
    Rejected,
}

impl Outcome {
    fn of<T>(self, answer: T) -> Result<T, &'static Failure> {
        static UNKNOWN: Failure = Failure { name: "unknown", unknown: true, text: String::new() };
        static REJECTED: Failure = Failure { name: "rejected", unknown: false, text: String::new() };
        match self {
            Self::Done => Ok(answer),
            Self::Unknown => Err(&UNKNOWN),
            Self::Rejected => Err(&REJECTED),
        }
    }
}

/// What a process has recorded. `asked` is a time before the request was first sent. `last` marks a read that was sent
/// after all writes had ended.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
enum Event {
    Sending { queue: u8, tag: Tag },
    Sent { tag: Tag, outcome: Outcome },
    Delivered { queue: u8, tag: Tag, token: u64, asked: u64 },
    Acknowledging { tag: Tag, token: u64 },
    Acknowledged { tag: Tag, token: u64, outcome: Outcome },
    Held { lock: u8, worker: u64, token: u64, asked: u64, until: u64 },
    Writing { key: u8, tag: Tag },
    Wrote { key: u8, tag: Tag, outcome: Outcome, version: Option<Version> },
    Read { key: u8, tag: Option<Tag>, version: Version, asked: u64, last: bool },
}

#[derive(Debug, Deserialize)]
struct Line {
    at: u64,
    #[serde(flatten)]
    event: Event,
}

struct Judge {
    queues: QueueLedger,
    locks: LockLedger,
    cache: CacheLedger,
    /// Time 0 of the history, which is after the start of the ledgers.
    origin: Instant,
    /// By the number of a line: what was known when its request was sent.
    tokens: HashMap<usize, u64>,
    values: HashMap<usize, Newest>,
    tags: HashSet<Tag>,
    unanswered_acks: HashSet<(Tag, u64)>,
    without_last_read: HashSet<u8>,
}

impl Judge {
    fn new(visibility: Duration) -> Self {
        Self {
            queues: QueueLedger::new(visibility),
            locks: LockLedger::new(NAMES),
            cache: CacheLedger::new(NAMES),
            origin: clock::now(),
            tokens: HashMap::new(),
            values: HashMap::new(),
            tags: HashSet::new(),
            unanswered_acks: HashSet::new(),
            without_last_read: HashSet::new(),
        }
    }

    fn time(&self, us: u64) -> Instant {
        self.origin + Duration::from_micros(us)
    }

    fn ask(&mut self, number: usize, event: Event) {
        if let Event::Held { lock, .. } = event {
            self.tokens.insert(number, self.locks.highest_token(lock.into()));
        } else if let Event::Read { key, .. } = event {
            self.values.insert(number, self.cache.newest(key.into()));
        }
    }

    fn enter(&mut self, number: usize, line: &Line) -> Result<(), String> {
        let now = self.time(line.at);
        let too_late = || format!("`asked` has to be before `at`: {line:?}");
        match line.event {
            Event::Sending { tag, .. } | Event::Writing { tag, .. } if !self.tags.insert(tag) => {
                return Err(format!("each message and value needs a tag of its own: {line:?}"));
            }
            Event::Sending { queue, tag } => self.queues.sending(tag, queue.into()),
            Event::Sent { tag, outcome } => self.queues.sent(tag, outcome.of(())),
            Event::Delivered { queue, tag, token, asked } => {
                let receipt = Receipt { token, asked: self.time(asked), received: now };
                self.queues.delivered(queue.into(), Some(tag), receipt);
            }
            Event::Acknowledging { tag, token } => _ = self.unanswered_acks.insert((tag, token)),
            Event::Acknowledged { tag, token, outcome } => {
                self.unanswered_acks.remove(&(tag, token));
                self.queues.acknowledged(tag, token, outcome.of(()), now);
            }
            Event::Held { lock, worker, token, asked, until } => {
                let known_token = self.tokens.remove(&number).ok_or_else(too_late)?;
                let lease = Duration::from_micros(until.saturating_sub(asked));
                let grant = Grant { worker, token, known_token, asked: self.time(asked), lease };
                self.locks.granted(lock.into(), grant, now);
            }
            Event::Writing { key, tag } => {
                self.without_last_read.insert(key);
                self.cache.writing(key.into(), tag, now);
            }
            Event::Wrote { key, tag, outcome, version } => {
                self.cache.wrote(key.into(), tag, outcome.of(version.unwrap_or_default()), now);
            }
            Event::Read { key, tag, version, last, .. } => {
                let known = self.values.remove(&number).ok_or_else(too_late)?;
                let value = tag.map(|_| Bytes::new());
                let got = Got {
                    value,
                    version,
                    state: LineState::S,
                    source: Source::LocalCache,
                    content_type: String::new(),
                };
                if last {
                    self.without_last_read.remove(&key);
                    self.cache.last_read(key.into(), known, &got, tag, now);
                } else {
                    self.cache.read(key.into(), known, &got, tag, now);
                }
            }
        }
        Ok(())
    }

    fn findings(self) -> Findings {
        for (tag, token) in self.unanswered_acks {
            self.queues.acknowledged(tag, token, Outcome::Unknown.of(()), self.origin);
        }
        let mut findings = self.locks.findings();
        findings.violations.remove("forgotten_grants");
        findings.merge(self.cache.findings());
        findings.merge(self.queues.findings());
        if let Some(key) = self.without_last_read.iter().min() {
            findings.incomplete.push(format!("key {key} has no last read"));
        }
        findings
    }
}

fn judge(lines: &[Line], visibility: Duration) -> Result<Findings, String> {
    if lines.is_empty() {
        return Err("there is no event".into());
    }
    // A step is (time, whether it is the event itself and not the sending of its request, number of the line). Within
    // one microsecond sendings sort first, as they need not know of an answer that may have come after them.
    let mut steps = Vec::new();
    for (number, line) in lines.iter().enumerate() {
        if let Event::Held { asked, .. } | Event::Read { asked, .. } = line.event {
            steps.push((asked, false, number));
        }
        steps.push((line.at, true, number));
    }
    steps.sort_unstable();
    let mut judge = Judge::new(visibility);
    for (_, has_happened, number) in steps {
        if has_happened {
            judge.enter(number, &lines[number])?;
        } else {
            judge.ask(number, lines[number].event);
        }
    }
    Ok(judge.findings())
}

fn read(mut history: impl BufRead, lines: &mut Vec<Line>) -> Result<(), String> {
    let mut text = String::new();
    for number in 1_u64.. {
        text.clear();
        let bytes = history.by_ref().take(LINE_BYTES_MAX).read_line(&mut text).map_err(|error| error.to_string())?;
        if bytes as u64 == LINE_BYTES_MAX || lines.len() as u64 > ENTRIES_MAX {
            return Err(format!("line {number}: the most is {ENTRIES_MAX} lines, each below {LINE_BYTES_MAX} bytes"));
        }
        match serde_json::from_str(&text) {
            Ok(line) => lines.push(line),
            Err(error) if error.is_eof() && !text.ends_with('\n') => break,
            Err(error) => return Err(format!("line {number}: {error}")),
        }
    }
    Ok(())
}

fn read_file(path: &Path, lines: &mut Vec<Line>) -> Result<(), String> {
    let file = File::open(path).map_err(|error| error.to_string());
    file.and_then(|file| read(BufReader::new(file), lines)).map_err(|why| format!("{}: {why}", path.display()))
}

/// Prints the findings as JSON. Returns whether they are clean.
///
/// # Errors
/// If a file cannot be read or is no history.
pub(crate) fn main(arguments: &Arguments) -> Result<bool, Failure> {
    let failure = |text| Failure { name: "history", unknown: false, text };
    let mut lines = Vec::new();
    arguments.files.iter().try_for_each(|path| read_file(path, &mut lines)).map_err(failure)?;
    let findings = judge(&lines, arguments.visibility).map_err(failure)?;
    let Findings { violations, notes, evidence, incomplete } = &findings;
    println!("{}", json!({ "checks": violations, "notes": notes, "evidence": evidence, "incomplete": incomplete }));
    Ok(findings.is_clean())
}

#[cfg(test)]
mod tests {
    use super::*;

    const SENDING: &str = r#"{"at":1,"event":"sending","queue":0,"tag":[1,1]}"#;
    const DELIVERED: &str = r#"{"at":3,"event":"delivered","queue":0,"tag":[1,1],"token":5,"asked":2}"#;
    const ACKNOWLEDGING: &str = r#"{"at":4,"event":"acknowledging","tag":[1,1],"token":5}"#;
    const WRITING: &str = r#"{"at":1,"event":"writing","key":0,"tag":[1,2]}"#;
    const WROTE: &str = r#"{"at":5,"event":"wrote","key":0,"tag":[1,2],"outcome":"done","version":[1,1]}"#;

    fn judged(history: &[&str]) -> Result<Findings, String> {
        let mut lines = Vec::new();
        read(history.join("\n").as_bytes(), &mut lines)?;
        judge(&lines, Duration::from_secs(1))
    }

    fn read_of_nothing(asked: u64) -> String {
        json!({"at": 9, "event": "read", "key": 0, "version": [0, 0], "asked": asked, "last": false}).to_string()
    }

    #[test]
    fn a_process_may_die_at_any_instant() {
        assert!(judged(&[SENDING]).unwrap().is_clean());
        assert!(judged(&[DELIVERED, ACKNOWLEDGING, SENDING]).unwrap().is_clean());
        for end in 0..ACKNOWLEDGING.len() {
            assert_eq!(judged(&[SENDING, DELIVERED, &ACKNOWLEDGING[..end]]).unwrap().violations["lost"], 1);
        }
    }

    #[test]
    fn a_read_is_judged_by_what_was_known_when_it_was_sent() {
        for (asked, stale) in [(5, 0), (6, 1)] {
            let findings = judged(&[&read_of_nothing(asked), WRITING, WROTE]).unwrap();
            assert_eq!(findings.violations["stale_reads"], stale);
            assert_eq!(findings.incomplete, ["key 0 has no last read"]);
        }
    }

    #[test]
    fn what_is_no_history_is_refused() {
        let refused = |history: &[&str], why| assert!(judged(history).unwrap_err().contains(why), "{why}");
        refused(&[], "no event");
        refused(&[SENDING, "{", WRITING], "line 2");
        refused(&[SENDING, SENDING], "a tag of its own");
        refused(&[&read_of_nothing(10)], "before `at`");
        refused(&[&" ".repeat(5_000)], "4096 bytes");
    }
}

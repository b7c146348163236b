//! Runs the examples of the pages, and compares what they print with what the pages show.
//!
//! An example is a block of the language `console`: each command stands behind a `$`, and its output below it. The
//! commands of one page run in their order on a new cluster, which is what somebody has who follows the page. A comment
//! `<!-- not run: REASON -->` on the line before a block leaves it out. A block behind `<!-- file: NAME -->` is saved
//! under that name before the first command.
//!
//! In the output, `...` stands for anything. Numbers, long ids and receipts may differ, unless a command of the page
//! has them: a value that was written has to come back.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::time::Duration;

use trine_testkit::ports::{CACHE_HTTP, CLIENT, LOCK_HTTP, QUEUE_HTTP};
use trine_testkit::process::{Process, command_in_own_group};
use trine_testkit::sandbox::Sandbox;
use trine_testkit::wait;

use super::page::{Block, Page};

const READY_WITHIN: Duration = Duration::from_secs(30);

#[test]
#[ignore = "needs curl"]
fn examples_print_what_the_pages_show() {
    let mut differences = String::new();
    let mut examples = 0;
    for page in Page::all() {
        let blocks = page.blocks().into_iter().filter(|block| block.language == "console" && block.not_run.is_none());
        let blocks: Vec<Block<'_>> = blocks.collect();
        if blocks.is_empty() {
            continue;
        }
        let mut reader = Reader::start();
        for block in page.blocks() {
            if let Some(name) = block.file {
                std::fs::write(reader.sandbox.folder().join(name), block.lines.join("\n") + "\n").expect("a file");
            }
        }
        for block in blocks {
            for (command, shown) in commands(&block) {
                examples += 1;
                let printed = reader.run(command);
                if !is_as_shown(&shown, &printed, &reader.typed) {
                    writeln!(differences, "{}: $ {command}\n{printed}", block.place).expect("a string grows");
                }
                reader.remember(&shown, &printed);
            }
        }
    }
    assert!(examples >= 50, "{examples} examples");
    assert!(differences.is_empty(), "these commands print something else now:\n{differences}");
}

/// The commands of a block, each with the output that the page shows.
fn commands<'a>(block: &Block<'a>) -> Vec<(&'a str, String)> {
    let mut commands = Vec::<(&str, String)>::new();
    for line in &block.lines {
        if let Some(command) = line.strip_prefix("$ ") {
            commands.push((command, String::new()));
        } else {
            let (_, shown) = commands.last_mut().unwrap_or_else(|| panic!("{}: output of no command", block.place));
            *shown += line;
            *shown += "\n";
        }
    }
    commands
}

/// Somebody who types the commands of one page.
struct Reader {
    // Dropped first: the nodes end before their folder is removed.
    _up: Process,
    sandbox: Sandbox,
    /// The words of all commands so far.
    typed: BTreeSet<String>,
    /// Receipts on the page, with those that stand for them in this run.
    receipts: BTreeMap<String, String>,
}

impl Reader {
    fn start() -> Self {
        let sandbox = Sandbox::new(env!("CARGO_BIN_EXE_trine"));
        let up = sandbox.up(&[]);
        for node in 1..=3 {
            let what = format!("node{node}");
            wait::until_blocking(&what, READY_WITHIN, || sandbox.is_ready(node).then_some(()));
        }
        std::fs::write(sandbox.folder().join(".curlrc"), "silent\n").expect("a file");
        Self { _up: up, sandbox, typed: BTreeSet::new(), receipts: BTreeMap::new() }
    }

    /// Runs a command of a page in a shell, and returns what it prints on both outputs.
    fn run(&mut self, typed: &str) -> String {
        self.typed.extend(words(typed).into_iter().map(str::to_owned));
        let mut typed = typed.to_owned();
        for (shown, real) in &self.receipts {
            typed = typed.replace(shown, real);
        }
        for (known, real) in self.ports() {
            typed = typed.replace(&known, &real);
        }
        let folder = self.sandbox.trine().parent().expect("the binary lies in a folder");
        let path = std::env::var("PATH").expect("a path");
        let output = command_in_own_group("bash")
            .args(["-c", &format!("exec 2>&1; {typed}")])
            .current_dir(self.sandbox.folder())
            .env("PATH", format!("{}:{path}", folder.display()))
            .env("CURL_HOME", self.sandbox.folder())
            .env("TRINE_ENDPOINTS", self.sandbox.endpoints(&[1, 2, 3]))
            .output()
            .expect("a shell");
        let mut printed = String::from_utf8(output.stdout).expect("UTF-8");
        for (known, real) in self.ports() {
            printed = printed.replace(&real, &known);
        }
        printed
    }

    /// The ports of `trine up` as the pages have them, with those of this cluster.
    fn ports(&self) -> Vec<(String, String)> {
        let mut ports = Vec::new();
        for family in [CLIENT, CACHE_HTTP, QUEUE_HTTP, LOCK_HTTP] {
            for (node, known) in (1..=3).zip(family..) {
                ports.push((format!(":{known}"), format!(":{}", self.sandbox.address(family, node).port())));
            }
        }
        ports
    }

    /// Notes which receipts later commands mean.
    fn remember(&mut self, shown: &str, printed: &str) {
        let receipts = |text| words(text).into_iter().filter(|word| Kind::of(word) == Some(Kind::Receipt));
        self.receipts.extend(receipts(shown).map(str::to_owned).zip(receipts(printed).map(str::to_owned)));
    }
}

/// Whether a command printed what a page shows, if these words were typed.
fn is_as_shown(shown: &str, printed: &str, typed: &BTreeSet<String>) -> bool {
    match_words(&words(&shown.replace("...", "…")), &words(printed), typed)
}

fn match_words(shown: &[&str], printed: &[&str], typed: &BTreeSet<String>) -> bool {
    match (shown, printed) {
        ([], []) => true,
        (["…", shown @ ..], _) => (0..=printed.len()).any(|skipped| match_words(shown, &printed[skipped..], typed)),
        ([word, shown @ ..], [other, printed @ ..]) => {
            let may_differ = !typed.contains(*word) && Kind::of(word).is_some();
            let is_alike = match (Kind::of(word), Kind::of(other)) {
                // One id in two thousand has no letter.
                (Some(Kind::Id), Some(Kind::Number)) => word.len() == other.len(),
                (kind, other_kind) => kind == other_kind,
            };
            (word == other || may_differ && is_alike) && match_words(shown, printed, typed)
        }
        _ => false,
    }
}

/// Words that differ from run to run.
#[derive(Debug, PartialEq, Eq)]
enum Kind {
    /// A number, a version, or a number of seconds such as `3s`.
    Number,
    /// A cluster's id or a checksum.
    Id,
    Receipt,
}

impl Kind {
    fn of(word: &str) -> Option<Self> {
        let is_hex =
            |text: &str| !text.is_empty() && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
        let number = word.strip_suffix('s').unwrap_or(word);
        if number.starts_with(|c: char| c.is_ascii_digit()) && number.bytes().all(|b| b.is_ascii_digit() || b == b'.') {
            Some(Self::Number)
        } else if is_hex(word) && word.len() >= 16 {
            Some(Self::Id)
        } else if word.split_once('-').is_some_and(|(message, token)| is_hex(message) && is_hex(token)) {
            Some(Self::Receipt)
        } else {
            None
        }
    }
}

/// Words and the signs between them, without white space.
fn words(text: &str) -> Vec<&str> {
    let is_in_word = |c: char| c.is_alphanumeric() || "-.".contains(c);
    let mut words = Vec::new();
    for part in text.split_inclusive(|c: char| !is_in_word(c)) {
        let word = part.trim_end_matches(|c: char| !is_in_word(c));
        words.extend([word, part[word.len()..].trim()].into_iter().filter(|word| !word.is_empty()));
    }
    words
}

#[test]
fn what_differs_from_run_to_run_may_differ_and_nothing_else() {
    let typed = words("trine cache put price 17").into_iter().map(str::to_owned).collect();
    for (shown, printed) in [
        ("written price, version 8.0", "written price,  version 131.2\n"),
        ("a-c\torder 17", "1e-22\torder 17"),
        ("cluster 6349dbae8eea0d71, up 1s", "cluster b5471c610cd46b6d, up 12s"),
        ("cluster 6349dbae8eea0d71", "cluster 5885184482836613"),
        ("{\"node\":\"node1\",...}", "{\"node\":\"node1\",\"term\":[1]}"),
    ] {
        assert!(is_as_shown(shown, printed, &typed), "{printed}");
    }
    for (shown, printed) in
        [("17", "18"), ("8.0", "none"), ("node1", "node2"), ("a ... b", "a c"), ("done", "done, late")]
    {
        assert!(!is_as_shown(shown, printed, &typed), "{printed}");
    }
}

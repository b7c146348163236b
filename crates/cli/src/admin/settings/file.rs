//! Reads a settings file: TOML with the names of a command's flags as its keys.
//!
//! The definition of the command line is the only table of settings. It checks each key and value here too.
//!
//! # Invariants
//! - An error names the file and the line, and never shows a secret.

use std::any::TypeId;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::{Arg, ArgAction, Command};
use toml::Spanned;
use toml::de::{DeTable, DeValue};
use trine_settings::read_saved;

use crate::terminal::variables;

/// Far more than any settings take, so that a wrong path is noticed.
const FILE_BYTES_MAX: u64 = 1024 * 1024;
/// Flags that a file must not have, each with the reason.
const NOT_IN_A_FILE: [(&str, &str); 3] = [
    ("config", "a file cannot name another one"),
    ("fresh", "it would delete the data at every start"),
    ("ephemeral", "such a node reads no file"),
];
const EMPTY: &str = "the value is empty: give one, or remove the line";

/// A settings file whose syntax is right.
#[derive(Debug, Default)]
pub(super) struct SettingsFile {
    pub(super) path: PathBuf,
    pub(super) entries: Vec<Entry>,
}

/// One key of a file.
#[derive(Debug)]
pub(super) struct Entry {
    pub(super) key: String,
    pub(super) line: usize,
    /// One, unless the value is a list.
    pub(super) values: Vec<String>,
}

impl SettingsFile {
    pub(super) fn read(path: &Path) -> Result<Self, String> {
        let bytes = read_saved(path, FILE_BYTES_MAX, "the file is too large for settings: expected at most 1 MiB");
        let bytes = bytes.map_err(|why| format!("{}: {why}", path.display()))?;
        // A comment may be in any encoding. A value is checked below.
        let text = String::from_utf8_lossy(&bytes).replace("\r\n", "\n").replace('\r', "\n");
        let text = text.as_str();
        let breaks: Vec<_> = text.match_indices('\n').map(|(at, _)| at).collect();
        let line_of = |at: usize| breaks.partition_point(|end| *end < at) + 1;
        let mut file = Self { path: path.to_owned(), entries: Vec::new() };
        let table = DeTable::parse(text).map_err(|error| {
            let why = format!("{}. Expected TOML, such as `cache-mb = 512` or `log = \"info\"`", error.message());
            let line = line_of(error.span().map_or(0, |span| span.start));
            file.at(line, &(why + text.lines().nth(line - 1).map_or("", pasted)))
        })?;
        for (key, value) in table.get_ref() {
            let (line, key) = (line_of(key.span().start), key.get_ref().to_string());
            let values = match value.get_ref() {
                DeValue::Array(items) => items.iter().map(|item| scalar(text, item)).collect(),
                _ => scalar(text, value).map(|value| vec![value]),
            };
            let values = values.map_err(|why| file.at(line, &format!("`{key}` {why}")))?;
            file.entries.push(Entry { key, line, values });
        }
        file.entries.sort_by_key(|entry| entry.line);
        Ok(file)
    }

    pub(super) fn at(&self, line: usize, why: &str) -> String {
        format!("{}, line {line}: {why}", self.path.display())
    }

    /// The entry for a flag.
    pub(super) fn entry(&self, argument: &Arg) -> Option<&Entry> {
        self.entries.iter().find(|entry| entry.is_for(argument))
    }

    /// Checks an entry. Returns its flag, and the words that say the same on the command line.
    pub(super) fn words<'a>(&self, entry: &Entry, command: &'a Command) -> Result<(&'a Arg, Vec<OsString>), String> {
        let Entry { key, line, values } = entry;
        let wrong = |why: String| self.at(*line, &why);
        let argument = entry.argument(command).ok_or_else(|| wrong(unknown(entry, command)))?;
        let long = argument.get_long().unwrap_or_default();
        if let Some((_, why)) = NOT_IN_A_FILE.iter().find(|(flag, _)| *flag == long) {
            return Err(wrong(format!("`{key}` is only a flag: {why}")));
        }
        if let Some(first) = self.entry(argument).filter(|first| first.line != *line) {
            return Err(wrong(format!("`{key}` is set already, as `{}` in line {}", first.key, first.line)));
        }
        let is_list = matches!(argument.get_action(), ArgAction::Append);
        if !is_list && values.len() != 1 {
            return Err(wrong(format!("`{key}` takes one value, not a list")));
        }
        if values.is_empty() && !argument.get_default_values().is_empty() {
            return Err(wrong(format!("`{key}` has a default, so its list needs a value")));
        }
        let words = values.iter().map(|value| self.word(argument, &variables::tidy(argument, value)));
        let words = words.filter_map(Result::transpose).collect::<Result<_, _>>();
        Ok((argument, words.map_err(|why| wrong(format!("`{key}`: {why}")))?))
    }

    /// One value as a word of the command line, such as `--cache-mb=512`. None for a switch that is off.
    fn word(&self, argument: &Arg, value: &str) -> Result<Option<OsString>, String> {
        let mut word = OsString::from(format!("--{}", argument.get_long().unwrap_or_default()));
        if matches!(argument.get_action(), ArgAction::SetTrue) {
            let is_on: bool = value.parse().map_err(|_| format!("expected true or false, not '{value}'"))?;
            return Ok(is_on.then_some(word));
        }
        check(argument, value)?;
        word.push("=");
        match self.path.parent().filter(|_| argument.get_value_parser().type_id() == TypeId::of::<PathBuf>()) {
            Some(_) if value.starts_with("~/") => return Err("only a shell expands ~: write the whole path".to_owned()),
            // The file means the same in whichever directory the node starts.
            Some(folder) => word.push(folder.join(value)),
            None => word.push(value),
        }
        Ok(Some(word))
    }
}

impl Entry {
    /// The key as a flag is spelled.
    pub(super) fn name(&self) -> String {
        spelled(&self.key)
    }

    /// Whether the key names this flag or its environment variable, as `members` does `TRINE_MEMBERS`.
    fn is_for(&self, argument: &Arg) -> bool {
        let mut names = argument.get_long().into_iter().chain(argument.get_env().and_then(|name| name.to_str()));
        names.any(|name| spelled(name) == self.name())
    }

    pub(super) fn argument<'a>(&self, command: &'a Command) -> Option<&'a Arg> {
        super::settings(command).find(|argument| self.is_for(argument))
    }
}

/// A hint for a line from a web page or a word processor, whose mistake nobody can see.
fn pasted(line: &str) -> &'static str {
    let is_odd = |letter: char| !letter.is_ascii() && (letter.is_whitespace() || "\u{200b}‘’“”".contains(letter));
    if line.contains(is_odd) { ". The line has a space or a quote that is not ASCII: type it again" } else { "" }
}

fn spelled(key: &str) -> String {
    key.to_ascii_lowercase().replace('_', "-").trim_start_matches("--").trim_start_matches("trine-").to_owned()
}

/// A number stays as it is written, because the digits of a cluster's id are hexadecimal.
fn scalar(text: &str, value: &Spanned<DeValue<'_>>) -> Result<String, &'static str> {
    match value.get_ref() {
        DeValue::String(text) if text.contains(char::REPLACEMENT_CHARACTER) => Err("is no text in UTF-8"),
        DeValue::String(text) => Ok(text.to_string()),
        DeValue::Table(_) | DeValue::Array(_) => {
            Err("is nested: the file has no sections, and a value is a text, a number, true, false or a list of texts")
        }
        _ => Ok(text[value.span()].replace('_', "")),
    }
}

fn unknown(entry: &Entry, command: &Command) -> String {
    let (key, name) = (&entry.key, entry.name());
    if let Some(other) = super::commands().iter().find(|other| entry.argument(other).is_some()) {
        return format!("`{key}` is a setting of `trine {other}`, not of `trine {command}`");
    }
    let likeness = |known: &&str| (strsim::jaro_winkler(&name, known) * 1e6) as u32;
    let nearest = super::settings(command).filter_map(Arg::get_long).max_by_key(likeness).unwrap_or_default();
    format!("`{key}` is no setting of `trine {command}`: the nearest is `{nearest}`")
}

/// Runs the flag's own parser on a value.
fn check(argument: &Arg, value: &str) -> Result<(), String> {
    match (argument.get_long(), value.parse()) {
        (Some("log"), _) if value.trim().is_empty() => return Err(EMPTY.to_owned()),
        (Some("log"), _) => return crate::admin::log::check(value),
        (Some(flag), Ok(count)) => trine_settings::check_count(flag, count)?,
        _ => {}
    }
    let parser = argument.get_value_parser().clone();
    let alone = Arg::new("value").value_parser(parser).value_delimiter(argument.get_value_delimiter());
    let Err(error) = Command::new("").arg(alone).try_get_matches_from(["", "--", value]) else { return Ok(()) };
    let possible: Vec<_> = argument.get_possible_values().iter().map(|value| value.get_name().to_owned()).collect();
    Err(match std::error::Error::source(&error) {
        Some(why) if why.is::<std::num::ParseIntError>() => {
            format!("expected a whole number without a unit, not '{value}'")
        }
        Some(why) => why.to_string(),
        None if possible.is_empty() => EMPTY.to_owned(),
        None => format!("expected one of {}, not '{value}'", possible.join(", ")),
    })
}

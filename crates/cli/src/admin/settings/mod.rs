//! Settings in a file: `--config` of `trine serve` and `trine up`, and `trine config check`.
//!
//! Each key that no flag and no variable overrides becomes a flag, before clap reads the command line. So the three
//! sources share all checks. The flags exist only in memory: the process table shows none of them.
//!
//! The unit of the Debian package names its state directory in `TRINE_DATA_DIR`. That is only a default, which
//! `data-dir` beats, unless a node lives there already: it must not start on other data after an upgrade.
//!
//! # Caveats
//! - A node that restarts itself reads the file again.

mod check;
mod file;
mod follow;
#[cfg(test)]
mod tests;

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use clap::{Arg, ArgAction, Args, Command};
use trine_settings::ServeArgs;

use super::up::UpArgs;

pub(crate) use check::ConfigCommand;
use file::SettingsFile;
pub use follow::follow;

/// The commands that take a file.
fn commands() -> [Command; 2] {
    [ServeArgs::augment_args(Command::new("serve")), UpArgs::augment_args(Command::new("up"))].map(without_empty_lists)
}

fn takes_settings(command: &str) -> bool {
    matches!(command, "serve" | "up")
}

/// Lets `trine`, `trine serve` and `trine up` ignore the empty variable of a list. clap would read one empty item.
pub(crate) fn without_empty_lists(command: Command) -> Command {
    let is_empty_list = |argument: &Arg| {
        let value = argument.get_env().and_then(std::env::var_os);
        argument.get_value_delimiter().is_some() && value.is_some_and(|value| value.is_empty())
    };
    command.mut_args(|argument| if is_empty_list(&argument) { argument.env(None) } else { argument }).mut_subcommands(
        |command| if takes_settings(command.get_name()) { without_empty_lists(command) } else { command },
    )
}

/// The flags that `--help` lists.
fn settings(command: &Command) -> impl Iterator<Item = &Arg> {
    command.get_arguments().filter(|argument| !argument.is_hide_set())
}

/// The value of a flag among these words. No flag takes a word that begins with two dashes as its value.
fn flag<'a>(words: &'a [OsString], long: &str) -> Option<&'a OsStr> {
    words.iter().enumerate().find_map(|(at, word)| {
        match word.as_bytes().strip_prefix(b"--")?.strip_prefix(long.as_bytes())? {
            [] => Some(words.get(at + 1).map_or(OsStr::new(""), OsString::as_os_str)),
            rest => rest.strip_prefix(b"=").map(OsStr::from_bytes),
        }
    })
}

/// The value of a variable, unless it is empty. A deployment template may leave one empty, and that must not override a
/// secret in the file.
fn variable(name: &OsStr) -> Option<OsString> {
    // Unit tests must not see what the developer's shell sets. The tests of the command line cover variables.
    if cfg!(test) {
        return None;
    }
    std::env::var_os(name).filter(|value| !value.is_empty())
}

/// The state directory of a systemd unit, if this variable names it as the data directory.
fn unit_default(name: &OsStr) -> Option<PathBuf> {
    let directory = variable(name).filter(|_| name == "TRINE_DATA_DIR")?;
    (Some(&directory) == variable("STATE_DIRECTORY".as_ref()).as_ref()).then(|| directory.into())
}

/// Whether a directory has the files of a node or of `trine up`, also in the middle of a move or a recovery.
fn is_in_use(directory: &Path) -> bool {
    ["identity", "founding", "nodes", "moving", "recovering", "restoring", "cluster"]
        .iter()
        .any(|name| directory.join(name).exists())
}

fn is_same(one: &Path, other: &Path) -> bool {
    one.canonicalize().ok() == other.canonicalize().ok()
}

/// The flag or the variable that overrides a key. A secret and the file with that secret are one setting.
fn overrider(command: &Command, words: &[OsString], key: &str) -> Option<String> {
    let stem = |long: &str| long.trim_end_matches("-file").to_owned();
    settings(command).find_map(|argument| {
        let long = argument.get_long().filter(|long| stem(long) == stem(key))?;
        let name = argument.get_env().filter(|name| variable(name).is_some());
        let name = name.filter(|name| unit_default(name).is_none_or(|directory| is_in_use(&directory)));
        flag(words, long).map(|_| format!("--{long}")).or_else(|| Some(name?.display().to_string()))
    })
}

/// The flags that a file adds to these words.
fn added(command: &Command, words: &[OsString], file: &SettingsFile) -> Result<Vec<OsString>, String> {
    let mut added = Vec::new();
    for entry in &file.entries {
        let (argument, of_entry) = file.words(entry, command)?;
        let long = argument.get_long().unwrap_or_default();
        let Some(by) = overrider(command, words, long) else {
            added.extend(of_entry);
            continue;
        };
        // An overridden key is reported, unless a variable gives it the very same value.
        let same = variable(by.as_ref()).map(|value| OsString::from_iter([format!("--{long}=").into(), value]));
        if same.is_none_or(|same| of_entry != [same]) {
            let why = match (unit_default(by.as_ref()), flag(&of_entry, long)) {
                (Some(unit), Some(own)) if is_in_use(own.as_ref()) && !is_same(&unit, own.as_ref()) => {
                    let (unit, own) = (unit.display(), own.display());
                    let why =
                        format!("{own} and {unit} both have the data of a node: move away the one that is not meant");
                    return Err(file.at(entry.line, &why));
                }
                (Some(unit), _) => {
                    let unit = unit.display();
                    format!(", because {unit} has the data of a node. The key counts once that is moved away")
                }
                (None, _) => String::new(),
            };
            let line = file.at(entry.line, &format!("`{}` is overridden by {by}{why}", entry.key));
            added.push(format!("--overridden={line}").into());
        }
    }
    // `--KEY-from` makes the running node reread that key from the file. A pipe cannot be read twice, so it gets none.
    for key in follow::FOLLOWED.iter().filter(|key| overrider(command, words, key).is_none() && file.path.is_file()) {
        added.push([format!("--{key}-from=").as_ref(), file.path.as_os_str()].into_iter().collect());
    }
    Ok(added)
}

/// Splits the variables of lists at whitespace, into one flag for each item. A delimiter in clap would also split the
/// value of a flag, which may contain spaces.
fn listed(command: &Command, words: &[OsString]) -> Vec<OsString> {
    let is_whole = |it: &&Arg| matches!(it.get_action(), ArgAction::Append) && it.get_value_delimiter().is_none();
    let flags = settings(command).filter(is_whole).filter_map(|argument| {
        let long = argument.get_long().filter(|long| flag(words, long).is_none())?;
        let items = variable(argument.get_env()?)?.into_string().ok()?;
        Some(Vec::from_iter(items.split_ascii_whitespace().map(|item| OsString::from(format!("--{long}={item}")))))
    });
    flags.flatten().collect()
}

/// The arguments of this process with those of its settings file, and of the variables that clap does not split.
pub(crate) fn with_file(mut words: Vec<OsString>) -> Result<Vec<OsString>, String> {
    let only_asks = words.iter().any(|word| ["--help", "-h", "--version", "-V"].iter().any(|flag| word == flag));
    let name = words.get(1).filter(|word| !word.as_bytes().starts_with(b"-")).map_or("up".as_ref(), |word| &**word);
    if only_asks || !name.to_str().is_some_and(takes_settings) {
        return Ok(words);
    }
    let command = commands().into_iter().find(|it| name == it.get_name()).expect("it takes settings");
    let path = flag(&words, "config").map(OsStr::to_owned).or_else(|| variable("TRINE_CONFIG".as_ref()));
    if let Some(path) = path.filter(|path| !path.is_empty()) {
        words.extend(added(&command, &words, &SettingsFile::read(Path::new(&path))?)?);
    }
    words.extend(listed(&command, &words));
    Ok(words)
}

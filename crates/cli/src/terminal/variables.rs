//! Reads variables as people write them: `1` or `yes` for a switch, and spaces or line breaks around a value or between
//! the items of a list.
//!
//! clap reads a variable verbatim, and a process cannot safely change its own environment. So [`tidied`] lists the
//! variables to rewrite, and the program executes itself again with them.
//!
//! # Caveats
//! - Secrets, paths and free texts stay as they are: a space may belong to them.

use std::any::TypeId;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Arg, ArgAction, Command};
use trine_settings::Secret;

/// The variables of a command and its subcommands that clap would misread, each with a corrected value.
pub(crate) fn tidied(command: &Command, read: &impl Fn(&str) -> Option<String>) -> BTreeMap<String, String> {
    let own = command.get_arguments().filter_map(|argument| {
        let name = argument.get_env()?.to_str()?;
        let value = read(name)?;
        let tidy = tidy(argument, &value);
        (tidy != value).then(|| (name.to_owned(), tidy))
    });
    own.chain(command.get_subcommands().flat_map(|subcommand| tidied(subcommand, read))).collect()
}

/// A tidy value stays as it is, so the program restarts only once.
pub(crate) fn tidy(argument: &Arg, value: &str) -> String {
    if matches!(argument.get_action(), ArgAction::SetTrue) {
        return match value.trim().to_ascii_lowercase().as_str() {
            "true" | "1" | "yes" | "on" => "true",
            "false" | "0" | "no" | "off" | "" => "false",
            _ => value,
        }
        .to_owned();
    }
    if let Some(delimiter) = argument.get_value_delimiter() {
        let items = value.split(|letter: char| letter == delimiter || letter.is_ascii_whitespace());
        return items.filter(|item| !item.is_empty()).collect::<Vec<_>>().join(&delimiter.to_string());
    }
    let kind = argument.get_value_parser().type_id();
    let is_exact = [TypeId::of::<Secret>(), TypeId::of::<PathBuf>(), TypeId::of::<String>(), TypeId::of::<OsString>()]
        .iter()
        .any(|exact| kind == *exact);
    if is_exact { value } else { value.trim() }.to_owned()
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn variables_are_read_as_people_write_them() {
        let mut command = crate::commands::Arguments::command();
        command.build();
        let tidy =
            |name: &str, value: &str| tidied(&command, &|asked| (asked == name).then(|| value.to_owned())).remove(name);
        for (name, written, read) in [
            ("TRINE_MEMBERS", " a,b:1,b:2,b:3 \r\n\tc,d:1,d:2,d:3\n", "a,b:1,b:2,b:3 c,d:1,d:2,d:3"),
            ("TRINE_ENDPOINTS", "a:1, b:2,\n", "a:1,b:2"),
            ("TRINE_INSECURE", "1", "true"),
            ("TRINE_JOIN", "Yes\n", "true"),
            ("TRINE_ALL_INTERFACES", "0", "false"),
            ("TRINE_NO_AUTO_UPGRADE", "", "false"),
            ("TRINE_NODE", "node1\r", "node1"),
            ("TRINE_CLUSTER_ID", "5eed\n", "5eed"),
        ] {
            assert_eq!(tidy(name, written).as_deref(), Some(read), "{name}");
            assert_eq!(tidy(name, read), None, "{name}");
        }
        for name in ["TRINE_CREDENTIALS", "TRINE_DATA_DIR", "TRINE_CLIENT", "TRINE_INSECURE"] {
            assert_eq!(tidy(name, "perhaps "), None, "{name}");
        }
    }
}

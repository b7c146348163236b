//! Reads the help that the binary prints.

/// The subcommands that a help page lists, under "Commands:" or in groups such as "Backup commands:".
pub(crate) fn subcommands(help: &str) -> Vec<&str> {
    let sections = help.split("\n\n").filter_map(|section| section.split_once('\n'));
    let lists = sections.filter(|(heading, _)| *heading == "Commands:" || heading.ends_with(" commands:"));
    let names = lists.flat_map(|(_, list)| list.lines()).filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    // The second line of a wrapped description has no name.
    names.filter(|name| !name.is_empty() && *name != "help").collect()
}

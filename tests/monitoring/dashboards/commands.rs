//! The queries that select several commands follow the command table. `UPDATE_GOLDEN=1` rewrites them.

use trine_protocol::Command;
use trine_protocol::command::{AnsweredBy, Repeat, Service};

use super::grafana::{DASHBOARDS, path, read};

/// How a list of commands begins and ends in the file of a dashboard.
const LIST_START: &str = r#"command=~\""#;
const LIST_END: &str = r#"\""#;

/// Whether a dashboard shows the latency of a command. Each shows the commands that change its service's state.
fn shows(dashboard: &str, command: Command) -> bool {
    let is_logged = command.answered_by() == AnsweredBy::Log;
    match dashboard {
        "queues" => command.service() == Service::Queue && is_logged,
        "locks" => command.service() == Service::Lock && is_logged,
        // Of the cache's commands, only the writes cannot be repeated.
        "cache" => command.service() == Service::Cache && command.repeat() == Repeat::Never,
        _ => panic!("the dashboard '{dashboard}' lists commands: derive them here"),
    }
}

/// The text of a dashboard with each list of commands taken from the table.
fn with_derived_lists(dashboard: &str, text: &str) -> String {
    let Some((before, list)) = text.split_once(LIST_START) else { return text.to_owned() };
    let (_, after) = list.split_once(LIST_END).expect("the list ends");
    let shown = Command::ALL.iter().filter(|command| shows(dashboard, **command));
    let names = Vec::from_iter(shown.map(|command| command.name())).join("|");
    [before, LIST_START, &names, LIST_END, &with_derived_lists(dashboard, after)].concat()
}

#[test]
fn each_list_of_commands_follows_the_command_table() {
    for dashboard in DASHBOARDS {
        let file = format!("grafana/dashboards/{dashboard}.json");
        let expected = with_derived_lists(dashboard, &read(&file));
        if std::env::var_os("UPDATE_GOLDEN").is_some() {
            std::fs::write(path(&file), &expected).expect("the dashboard is written");
        }
        assert!(read(&file) == expected, "{file} lists other commands: run this test with UPDATE_GOLDEN=1");
    }
    assert!(!read("grafana/alerts.yml").contains("command=~"), "an alert lists commands: derive them here");
}

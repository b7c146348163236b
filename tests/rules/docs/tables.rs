//! Tables of the pages that say what the code says.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::fs;
use std::time::Duration;

use trine_protocol::client::ClientConfig;
use trine_protocol::limits;
use trine_protocol::queue::{ATTEMPTS_DEFAULT, BACK_OFF_DEFAULT, BackOff};
use trine_repo_checks::{Page, quoted, root};
use trine_telemetry::metrics::TABLE;
use yaml_rust2::{Yaml, YamlLoader};

/// A limit such as "64 KiB" or "45 days", in the unit that the name of its constant has.
fn in_base_units(name: &str, cell: &str) -> u64 {
    let (number, unit) = cell.split_once(' ').unwrap_or((cell, ""));
    let (is_bytes, is_ms) = (name.contains("BYTES"), name.contains("_MS"));
    let factor = match unit {
        "" if !is_bytes && !is_ms => 1,
        "bytes" if is_bytes => 1,
        "KiB" if is_bytes => 1 << 10,
        "MiB" if is_bytes => 1 << 20,
        "ms" if is_ms => 1,
        "second" | "seconds" if is_ms => 1_000,
        "minute" | "minutes" if is_ms => 60_000,
        "hour" | "hours" if is_ms => 3_600_000,
        "day" | "days" if is_ms => 86_400_000,
        _ => panic!("{name}: '{cell}' does not have a unit that fits"),
    };
    number.replace(',', "").parse::<u64>().expect("a number") * factor
}

#[test]
fn limits_are_those_of_the_code() {
    let page = Page::read("docs/reference/limits.md");
    let rows = page.table("Limits");
    assert!(rows.len() >= 10, "{rows:?}");
    let of_the_nodes = [
        ("MEMBERS_MAX", trine_settings::MEMBERS_MAX),
        ("LOCKS_MAX", trine_lock::LOCKS_MAX),
        ("WAITERS_MAX", trine_lock::WAITERS_MAX),
        ("WAITERS_PER_LOCK_MAX", trine_lock::WAITERS_PER_LOCK_MAX),
        ("FENCES_MAX", trine_lock::FENCES_MAX),
        ("MESSAGES_MAX", trine_queue::MESSAGES_MAX),
        ("QUEUES_MAX", trine_queue::QUEUES_MAX),
        ("POLLS_MAX", trine_replica::POLLS_MAX),
        ("DEDUP_IDS_MAX", trine_queue::DEDUP_IDS_MAX),
        ("TOMBSTONES_MAX", trine_queue::TOMBSTONES_MAX),
        ("JOIN_MEMBERS_PER_GROUP_MAX", trine_queue::JOIN_MEMBERS_PER_GROUP_MAX),
        ("LIMITERS_MAX", trine_queue::LIMITERS_MAX),
        ("SCHEDULES_MAX", trine_queue::SCHEDULES_MAX),
    ];
    for row in rows {
        let name = quoted(row[0])[0];
        let of_the_wire =
            limits::ALL.iter().find(|(known, _, _)| *known == name).map(|(_, value, _)| value.to_string());
        let of_a_node = of_the_nodes.iter().find(|(known, _)| *known == name).map(|(_, value)| value.to_string());
        let value = of_the_wire.or(of_a_node).unwrap_or_else(|| panic!("no limit {name}"));
        assert_eq!(in_base_units(name, row[1]).to_string(), value, "{name}");
    }
}

/// The number that follows `before` in a source file. It is private there, or in another language.
fn number_in(file: &str, before: &str) -> u64 {
    let source = fs::read_to_string(root().join(file)).expect("a source file");
    let (_, rest) = source.split_once(before).unwrap_or_else(|| panic!("{file} does not have '{before}'"));
    let digits = rest.chars().take_while(|letter| letter.is_ascii_digit() || *letter == '_');
    digits.filter(char::is_ascii_digit).collect::<String>().parse().expect("a number")
}

/// Each row with a number has a comment, which names that number here.
#[test]
fn defaults_are_those_of_the_code() {
    let BackOff::Exponential { first_ms, max_ms, .. } = BACK_OFF_DEFAULT else { panic!("{BACK_OFF_DEFAULT:?}") };
    let in_ms = |duration: Duration| u64::try_from(duration.as_millis()).expect("a short time");
    let of_the_code = [
        ("ATTEMPTS_DEFAULT", ATTEMPTS_DEFAULT.into()),
        ("FIRST_BACK_OFF_MS", first_ms.into()),
        ("LONGEST_BACK_OFF_MS", max_ms.into()),
        ("RESULT_MS_DEFAULT", number_in("protocol/src/operations/jobs.rs", "RESULT_MS_DEFAULT: u64 = ")),
        ("PROGRESS_MS_DEFAULT", number_in("protocol/src/operations/jobs.rs", "PROGRESS_MS_DEFAULT: u64 = ")),
        ("KEEP_MS_DEFAULT", number_in("crates/queue/src/history/retention.rs", "KEEP_MS_DEFAULT: u64 = ")),
        ("PER_SECOND_DEFAULT", number_in("crates/queue/src/transfers/moves/mod.rs", "PER_SECOND_DEFAULT: u32 = ")),
        (
            "PYTHON_JOBS",
            number_in("protocol/python/src/trine/worker/command.py", r#""--concurrency", type=int, default="#),
        ),
        ("TYPESCRIPT_JOBS", number_in("protocol/typescript/src/worker.ts", "const { concurrency = ")),
        ("GO_AND_RUST_JOBS", number_in("protocol/go/worker.go", "cmp.Or(config.Concurrency, ")),
        ("GO_AND_RUST_JOBS", number_in("protocol/rust/src/worker/mod.rs", "CONCURRENCY_DEFAULT: usize = ")),
        (
            "GRACE_MS",
            1_000 * number_in("protocol/rust/src/worker/service.rs", "GRACE_DEFAULT: Duration = Duration::from_secs("),
        ),
        ("LEASE_MS", in_ms(trine_protocol::client::lock::LEASE_DEFAULT)),
        ("SESSION_TIMEOUT_MS", in_ms(ClientConfig::new(["node1"]).session_timeout)),
    ];
    let of_the_wire = limits::ALL.iter().map(|(name, value, _)| (*name, value.to_string()));
    let known =
        Vec::from_iter(of_the_code.map(|(name, value)| (name, value.to_string())).into_iter().chain(of_the_wire));

    let page = Page::read("docs/reference/defaults.md");
    let rows = page.table("Defaults");
    let numbers = Vec::from_iter(rows.iter().filter(|row| row[1].starts_with(|letter: char| letter.is_ascii_digit())));
    assert!(numbers.len() >= 10, "{rows:?}");
    for row in numbers {
        let comment = row[0].split_once("<!-- ").and_then(|(_, rest)| rest.strip_suffix(" -->"));
        let name = comment.unwrap_or_else(|| panic!("'{}' has no comment that names its default", row[0]));
        let values = BTreeSet::from_iter(known.iter().filter(|(known, _)| *known == name).map(|(_, value)| value));
        assert_eq!(values, BTreeSet::from([&in_base_units(name, row[1]).to_string()]), "{name}");
    }
}

#[test]
fn alerts_are_those_of_the_rules() {
    let rules = fs::read_to_string(root().join("grafana/alerts.yml")).expect("the rules");
    let rules = YamlLoader::load_from_str(&rules).expect("YAML").remove(0);
    let rules = list(&rules["groups"]).iter().flat_map(|group| list(&group["rules"]));
    // Critical ones are bold.
    let expected: Vec<String> = rules
        .map(|rule| {
            let name = rule["alert"].as_str().expect("a name");
            let is_critical = rule["labels"]["severity"].as_str() == Some("critical");
            if is_critical { format!("**`{name}`**") } else { format!("`{name}`") }
        })
        .collect();
    let page = Page::read("grafana/README.md");
    let rows = page.table("Alerts");
    let listed: Vec<&str> = rows.iter().map(|row| row[0]).collect();
    assert_eq!(listed, expected);
}

fn list(yaml: &Yaml) -> &[Yaml] {
    yaml.as_vec().expect("a list")
}

/// Text in italics on the page of the dashboards is a dashboard, or the beginning of a panel's title.
#[test]
fn the_panels_that_the_page_names_exist() {
    let mut titles = BTreeSet::new();
    for name in ["overview", "raft", "queues", "locks", "cache"] {
        let path = root().join(format!("grafana/dashboards/{name}.json"));
        let dashboard: serde_json::Value =
            serde_json::from_str(&fs::read_to_string(path).expect("a dashboard")).expect("JSON");
        let panels = dashboard["panels"].as_array().expect("panels");
        titles.extend(panels.iter().map(|panel| panel["title"].as_str().expect("a title").to_owned()));
        titles.insert(name.to_owned());
    }
    let text = Page::read("grafana/README.md").text.replace("**", "");
    let named: Vec<&str> = text.split('*').skip(1).step_by(2).collect();
    assert!(named.len() >= 10, "{named:?}");
    for name in named {
        assert!(titles.iter().any(|title| title.starts_with(name)), "no panel '{name}'");
    }
}

/// `UPDATE_GOLDEN=1` rewrites the table.
#[test]
fn metrics_are_those_of_the_code() {
    let page = Page::read("grafana/README.md");
    let (begin, end) = ("<!-- begin metrics -->\n", "<!-- end metrics -->");
    let (before, rest) = page.text.split_once(begin).expect("the beginning of the table");
    let (table, after) = rest.split_once(end).expect("the end of the table");
    let mut expected = "| metric | type | labels | |\n| --- | --- | --- | --- |\n".to_owned();
    for metric in TABLE {
        let kind = format!("{:?}", metric.kind).to_lowercase();
        let labels = metric.labels.join(", ");
        writeln!(expected, "| `{}` | {kind} | {labels} | {} |", metric.name, metric.help).expect("a string grows");
    }
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        let text = [before, begin, &expected, end, after].concat();
        fs::write(root().join(&page.name), text).expect("the page can be written");
    } else {
        assert!(table == expected, "the metrics are others now; UPDATE_GOLDEN=1 writes them to {}", page.name);
    }
}

/// The output of `trine COMMAND --help`.
pub(super) fn help(command: &[&str]) -> String {
    let output =
        trine_testkit::process::command(crate::TRINE).args(command).arg("--help").output().expect("the binary runs");
    String::from_utf8(output.stdout).expect("UTF-8")
}

#[test]
fn flags_variables_and_exit_codes_are_those_of_the_binary() {
    let page = Page::read("docs/reference/settings.md");
    let named: BTreeSet<&str> = quoted(&page.text).into_iter().flat_map(str::split_whitespace).collect();
    let mut known = BTreeSet::new();
    for command in ["serve", "up", "status"] {
        let help = help(&[command]);
        let words = help.split(|c: char| !c.is_ascii_alphanumeric() && !"-_".contains(c));
        let words = words.filter(|word| word.starts_with("--") && word.len() > 2 || word.starts_with("TRINE_"));
        known.extend(words.map(str::to_owned));
    }
    assert!(known.len() > 30, "{known:?}");
    for word in known.iter().filter(|word| *word != "--help") {
        assert!(named.contains(word.as_str()), "docs/reference/settings.md does not name {word}");
    }

    let help = help(&[]);
    let (_, codes) = help.split_once("Exit codes:\n").expect("the exit codes");
    let codes: Vec<&str> = codes.split_whitespace().filter(|word| word.parse::<u8>().is_ok()).collect();
    let page = Page::read("docs/reference/command-line.md");
    let rows = page.table("Exit codes");
    let listed: Vec<&str> = rows.iter().map(|row| row[0]).collect();
    assert_eq!(listed, codes);
}

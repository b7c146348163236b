//! The alert rules: each is complete, uses metrics that exist, and is tested by `promtool` on both sides of its
//! threshold.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;

use yaml_rust2::{Yaml, YamlEmitter, YamlLoader};

use super::complaints;
use super::grafana::{path, read};

/// One alert rule.
#[derive(Clone, Debug, Default)]
pub(crate) struct Alert {
    pub(crate) name: String,
    pub(crate) expression: String,
    fields: BTreeMap<String, String>,
}

/// All rules. Each field in their file is on a line of its own.
pub(crate) fn alerts() -> Vec<Alert> {
    let mut alerts: Vec<Alert> = Vec::new();
    for line in read("grafana/alerts.yml").lines().filter(|line| !line.starts_with('#')) {
        let Some((field, value)) = line.trim().trim_start_matches("- ").split_once(':') else { continue };
        let value = value.trim();
        match (field, alerts.last_mut()) {
            ("alert", _) => alerts.push(Alert { name: value.to_owned(), ..Alert::default() }),
            ("expr", Some(alert)) => value.trim_matches('\'').clone_into(&mut alert.expression),
            (_, Some(alert)) => {
                alert.fields.insert(field.to_owned(), value.to_owned());
            }
            (_, None) => {}
        }
    }
    alerts
}

#[test]
fn every_alert_is_complete_and_on_metrics_that_exist() {
    let alerts = alerts();
    assert!(alerts.len() >= 30, "{} alerts", alerts.len());
    let names: BTreeSet<&str> = alerts.iter().map(|alert| alert.name.as_str()).collect();
    assert_eq!(names.len(), alerts.len(), "two alerts of one name");
    for Alert { name, expression, fields } in &alerts {
        assert!(name.starts_with("Trine"), "{name}");
        assert_eq!(complaints(expression), [""; 0], "in {name}: {expression}");
        let field = |wanted: &str| fields.get(wanted).unwrap_or_else(|| panic!("{name} has no {wanted}"));
        assert!(["{ severity: warning }", "{ severity: critical }"].contains(&field("labels").as_str()), "{name}");
        assert!(!field("for").is_empty() && field("summary").len() > 10, "{name}");
        assert!(field("description").ends_with(".\""), "{name}: a description consists of sentences");
    }
}

#[test]
fn every_alert_has_a_case_on_each_side_of_its_threshold() {
    let cases = read("grafana/alerts_test.yml");
    for Alert { name, .. } in alerts() {
        for (how, expected) in [("fires", true), ("is quiet next to its threshold", false)] {
            let start = format!("  - name: {name} {how}\n");
            let case = cases.split_once(&start).unwrap_or_else(|| panic!("no case '{name} {how}'")).1;
            let case = case.split("\n  - name: ").next().expect("there is a first part");
            assert!(case.contains(&format!("alertname: {name}\n")), "{name} {how}");
            assert_eq!(case.contains("exp_alerts: []"), !expected, "{name} {how}");
        }
    }
}

#[test]
#[ignore = "needs promtool"]
fn promtool_agrees_with_every_case() {
    promtool(&path("grafana"), &["check", "config", "prometheus.yml"]);
    promtool(&path("grafana"), &["test", "rules", "outbox_alerts_test.yml"]);

    // promtool evaluates every rule in every case, which takes minutes. So it gets one rule at a time, with its cases.
    let load = |file| YamlLoader::load_from_str(&read(file)).expect("YAML").remove(0);
    let (rules, tests) = (load("grafana/alerts.yml"), load("grafana/alerts_test.yml"));
    let folder = tempfile::tempdir().expect("a folder");
    let mut untested: Vec<Yaml> = tests["tests"].clone().into_vec().expect("cases");
    for group in rules["groups"].clone() {
        for rule in group["rules"].clone() {
            let is_about_rule = |case: &mut Yaml| {
                case["alert_rule_test"]
                    .as_vec()
                    .expect("checks")
                    .iter()
                    .all(|check| check["alertname"] == rule["alert"])
            };
            let cases = untested.extract_if(.., is_about_rule).collect();
            let group = with_list(&group, "rules", vec![rule]);
            save(&folder.path().join("alerts.yml"), &with_list(&rules, "groups", vec![group]));
            save(&folder.path().join("test.yml"), &with_list(&tests, "tests", cases));
            promtool(folder.path(), &["test", "rules", "test.yml"]);
        }
    }
    assert_eq!(untested, [], "each case has to check exactly one rule");
}

/// A copy of a mapping in which `key` has this list.
fn with_list(mapping: &Yaml, key: &str, list: Vec<Yaml>) -> Yaml {
    let mut copy = mapping.clone();
    copy[key] = Yaml::Array(list);
    copy
}

fn save(path: &Path, yaml: &Yaml) {
    let mut text = String::new();
    YamlEmitter::new(&mut text).dump(yaml).expect("YAML");
    std::fs::write(path, text).expect("a file");
}

fn promtool(folder: &Path, arguments: &[&str]) {
    let output = Command::new("promtool").args(arguments).current_dir(folder).output().expect("promtool starts");
    let said = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    assert!(output.status.success(), "{arguments:?}\n{}{}", said(&output.stdout), said(&output.stderr));
}

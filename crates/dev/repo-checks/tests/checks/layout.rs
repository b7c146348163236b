//! The rules about where modules and tests stand, and about which stage of `.ci/run` runs an ignored test.

use super::rules::Complaint;
use super::source::{blank, is_test_file, line_of};

/// How the reason of a test begins that the stage `ignored` runs.
const OF_STAGE_IGNORED: &str = "needs ";
/// The stage `simulation` runs all ignored tests of these crates, so a macro may name them.
const WITH_CHECKERS: [&str; 2] = ["crates/cache/", "crates/raft/"];

fn ci_script() -> String {
    std::fs::read_to_string(trine_repo_checks::root().join(".ci/run")).expect(".ci/run")
}

/// The stages that run the tests whose reason begins with their name.
fn stages_with_own_tests() -> Vec<String> {
    let script = ci_script();
    let list = script.lines().find_map(|line| line.strip_circumfix("OWN_TESTS=(", ')')).expect("OWN_TESTS");
    let runs = |stage: &&str| script.contains(&format!("stage_{stage}()"));
    list.split(' ').filter(runs).map(str::to_owned).collect()
}

pub(super) fn stages(path: &str, text: &str) -> Vec<Complaint> {
    if !path.ends_with(".rs") {
        return Vec::new();
    }
    let mut complaints = Vec::new();
    for (at, mark) in blank(text).match_indices("#[ignore = ") {
        let mut lines = text[at + mark.len()..].lines();
        let reason = lines.next().unwrap_or_default().trim_start_matches('"');
        let has_checkers = WITH_CHECKERS.iter().any(|folder| path.starts_with(folder));
        if reason.starts_with(OF_STAGE_IGNORED) || (has_checkers && reason.starts_with("simulation: ")) {
            continue;
        }
        let location = format!("{path}:{}", line_of(text, at));
        let stages = stages_with_own_tests();
        let next = lines.next().unwrap_or_default().trim_start().trim_start_matches("async ");
        if !stages.iter().any(|stage| reason.starts_with(&format!("{stage}: "))) {
            complaints
                .push(format!("{location}: begin the reason with {OF_STAGE_IGNORED:?}, or a stage of {stages:?}"));
        } else if !next.starts_with("fn ") || next.starts_with("fn $") {
            complaints.push(format!("{location}: .ci/run reads the name of the test from the next line"));
        }
    }
    complaints
}

/// The stage `simulation` tests only some packages. In another one, a full form would never run.
pub(super) fn full_forms(path: &str, text: &str) -> Vec<Complaint> {
    let has_full_form = text.contains("short_or_full(") || text.contains("#[ignore = \"simulation: ");
    if !has_full_form || !path.ends_with(".rs") || path.starts_with("crates/dev/repo-checks/") {
        return Vec::new();
    }
    let script = ci_script();
    let packages = script.split("--package=trine-{").nth(1).and_then(|rest| rest.split('}').next()).expect("packages");
    let package = path.trim_start_matches("crates/").trim_start_matches("dev/").split('/').next().unwrap_or_default();
    if packages.split(',').any(|tested| tested == package) {
        return Vec::new();
    }
    vec![format!("{path}: the stage `simulation` of .ci/run does not test this package")]
}

/// The modules that a file declares and that have a file of their own.
fn children(code: &str) -> impl Iterator<Item = &str> {
    code.lines().filter_map(|line| {
        let (before, name) = line.strip_suffix(';')?.split_once("mod ")?;
        (before.trim().is_empty() || before.trim().starts_with("pub")).then_some(name)
    })
}

pub(super) fn modules(path: &str, text: &str) -> Vec<Complaint> {
    if !path.ends_with(".rs") {
        return Vec::new();
    }
    let code = blank(text);
    let mut complaints = Vec::new();
    let may_have_children = ["/mod.rs", "/lib.rs", "/main.rs"].iter().any(|name| path.ends_with(name));
    if let Some(child) = children(&code).next().filter(|_| !may_have_children) {
        complaints.push(format!("{path}: has the child `{child}`, so it is the mod.rs of a folder"));
    }
    if code.contains("#[path") {
        complaints.push(format!("{path}: `#[path]` hides where a module is"));
    }
    complaints
}

pub(super) fn unit_tests(path: &str, text: &str) -> Vec<Complaint> {
    if path.ends_with("_tests.rs") || path.ends_with("_test.rs") {
        return vec![format!("{path}: unit tests are a child module named `tests`")];
    }
    if !path.ends_with(".rs") || is_test_file(path) {
        return Vec::new();
    }
    let code = blank(text);
    let first_test = ["#[test]", "#[tokio::test"].iter().filter_map(|mark| code.find(mark)).min();
    let outside = first_test.filter(|at| !code[..*at].contains("mod tests {"));
    Vec::from_iter(outside.map(|at| format!("{path}:{}: a test outside of a module named `tests`", line_of(&code, at))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ignored_test_without_a_stage_is_found() {
        let found = |reason: &str, next: &str| stages("a.rs", &format!("#[ignore = \"{reason}\"]\n{next}")).len();
        assert_eq!(found("takes an hour", "fn a() {}"), 1);
        assert_eq!(found("nightly: takes an hour", "fn a() {}"), 1);
        assert_eq!(found("long: takes an hour", "#[test]\nfn a() {}"), 1);
        assert_eq!(found("long: takes an hour", "fn $test() {}"), 1);
        assert_eq!(found("long: takes an hour", "async fn a() {}"), 0);
        assert_eq!(found("slow: a model check", "fn $test() {}"), 1);
        assert_eq!(found("needs curl", "fn a() {}"), 0);
    }

    #[test]
    fn a_full_form_that_no_stage_runs_is_found() {
        let found = |path| full_forms(path, "short_or_full(1, 100)").len();
        assert_eq!(["src/a.rs", "crates/raft/src/a.rs", "protocol/src/a.rs"].map(found), [1, 0, 0]);
    }

    #[test]
    fn a_parent_that_is_no_mod_rs_is_found() {
        assert_eq!(modules("src/a.rs", "pub(crate) mod b;\n").len(), 1);
        assert_eq!(modules("src/a/mod.rs", "#[path = \"../c.rs\"]\nmod b;\n").len(), 1);
        assert_eq!(modules("src/a/mod.rs", "mod b;\n"), [""; 0]);
        assert_eq!(modules("src/a.rs", "// mod b;\nmod tests {}\n"), [""; 0]);
    }

    #[test]
    fn unit_tests_outside_a_tests_module_are_found() {
        assert_eq!(unit_tests("src/a_tests.rs", "").len(), 1);
        assert_eq!(unit_tests("src/suite.rs", "#[test]\nfn a() {}").len(), 1);
        assert_eq!(unit_tests("src/a.rs", "mod checks {\n#[tokio::test]\nasync fn a() {}\n}").len(), 1);
        assert_eq!(unit_tests("src/a.rs", "mod tests {\n#[test]\nfn a() {}\n}"), [""; 0]);
        assert_eq!(unit_tests("src/a/tests/b.rs", "#[test]\nfn a() {}"), [""; 0]);
    }
}

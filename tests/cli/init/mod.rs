//! The files of `trine init`. A test in tests/deploy installs and runs them.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use serde_json::json;
use tempfile::TempDir;
use trine_testkit::process::command;

use super::{DONE, Ended, FAILED, REFUSED, USAGE};
use crate::TRINE;

mod console;
mod units;

const INCOMPLETE: i32 = 7;
const FIRST: &str = "init --host db1.example,a --host 192.0.2.2,b --host 2001:db8::3,c --app shop --max-nodes 5";

struct Laptop(TempDir);

impl Laptop {
    fn with_a_cluster() -> Self {
        let laptop = Self(tempfile::tempdir().unwrap());
        let first = laptop.done(FIRST);
        assert!(
            first.text().contains("12 groups") && first.text().contains("final") && first.errors.is_empty(),
            "{first:?}"
        );
        laptop
    }

    fn run(&self, line: &str) -> Ended {
        let output = command(TRINE).current_dir(&self.0).args(line.split(' ')).output().unwrap();
        Ended {
            code: output.status.code().unwrap(),
            out: output.stdout,
            errors: String::from_utf8(output.stderr).unwrap(),
        }
    }

    #[track_caller]
    fn done(&self, line: &str) -> Ended {
        let ended = self.run(line);
        assert_eq!(ended.code, DONE, "{line}: {}", ended.errors);
        ended
    }

    fn path(&self, file: &str) -> PathBuf {
        self.0.path().join("trine-cluster").join(file)
    }

    fn read(&self, file: &str) -> String {
        fs::read_to_string(self.path(file)).unwrap()
    }

    fn append(&self, file: &str, text: &str) {
        fs::write(self.path(file), self.read(file) + text).unwrap();
    }

    fn files(&self) -> BTreeMap<String, String> {
        let entries = |path| fs::read_dir(path).into_iter().flatten().map(|entry| entry.unwrap().path());
        let names = entries(self.path(""))
            .flat_map(entries)
            .map(|path| path.strip_prefix(self.path("")).unwrap().display().to_string());
        names.map(|name| (name.clone(), self.read(&name))).collect()
    }
}

fn private_key(file: &str) -> &str {
    file.split("PRIVATE KEY-----").nth(1).unwrap()
}

#[test]
fn every_node_accepts_its_folder_and_only_the_operator_has_the_two_keys() {
    let laptop = Laptop::with_a_cluster();
    assert!(laptop.done("init --host db4.example,a").text().contains("trine cluster add db4.example:4101 --promote"));
    for node in 1..=4 {
        laptop.done(&format!("config check trine-cluster/node{node}/trine.toml"));
        assert_eq!(laptop.read(&format!("node{node}/trine.toml")).contains("join = true"), node == 4);
    }
    let files = laptop.files();
    assert!(
        files["node1/trine.service"].contains("TRINE_CONFIG=")
            && !files["node1/trine.service"].contains("EnvironmentFile")
    );
    for secret in [
        private_key(&files["operator/authority.pem"]),
        files["operator/backup.key"].trim(),
        files["operator/console.token"].trim(),
    ] {
        assert_eq!(files.values().filter(|text| text.contains(secret)).count(), 1);
    }
    for file in files.keys() {
        assert_eq!(fs::metadata(laptop.path(file)).unwrap().permissions().mode() & 0o077, 0, "{file}");
    }
    assert_eq!(laptop.run(&format!("{FIRST} --json")).json()["written"], json!([]));
    assert_eq!(laptop.files(), files);

    laptop.done("init --forget node4 --host db5.example,a");
    assert!(laptop.read("node5/trine.toml").contains("db5") && !laptop.read("prometheus/nodes.json").contains("db4"));
    assert_eq!(laptop.read("node1/trine.toml"), files["node1/trine.toml"]);
}

#[test]
fn a_renewal_changes_every_certificate_and_no_key() {
    let laptop = Laptop::with_a_cluster();
    let before = laptop.files();
    fs::write(laptop.path("node1/node.pem"), before["node1/node.pem"].replace('\n', "\r\n")).unwrap();
    assert!(laptop.done("init --renew --days 700").text().contains("deploy shop WEB_HOST producer"));
    for (file, old) in before.iter().filter(|(file, _)| !file.ends_with(".generated")) {
        let is_certificate = file.ends_with(".pem") && file != "operator/authority.pem";
        assert_eq!(laptop.read(file) != *old, is_certificate, "{file}");
        if is_certificate {
            assert_eq!(private_key(&laptop.read(file)), private_key(old), "{file}");
            laptop.done(&format!("cert show trine-cluster/{file} --tls-dir trine-cluster/node1/node.pem"));
        }
    }
}

#[test]
fn an_edit_stays_and_a_conflict_is_reported_until_it_is_merged() {
    let laptop = Laptop::with_a_cluster();
    laptop.append("node1/trine.toml", "memory-mb = 2048\n");
    laptop.append("operator/access.toml", "[identity.support]\r\nroles = ['viewer *'] # no line break");
    laptop.done("init --app billing");
    let access = laptop.read("node2/access.toml");
    assert!(access.contains("viewer *") && access.contains("worker billing.*"), "{access}");

    let edited = laptop.read("node1/trine.toml");
    assert!(edited.contains("memory-mb"));
    for line in ["init --host db1.example,d", "init"] {
        let ended = laptop.run(line);
        assert!(ended.code == INCOMPLETE && ended.errors.contains("trine.toml.new"), "{ended:?}");
        assert_eq!(laptop.read("node1/trine.toml"), edited);
    }
    assert!(laptop.read("node1/trine.toml.new").contains(r#"zone = "d""#));
    fs::remove_file(laptop.path("node1/trine.toml.new")).unwrap();
    laptop.done("init");
}

#[test]
fn a_mistake_changes_nothing() {
    let laptop = Laptop::with_a_cluster();
    let before = laptop.files();
    for (flags, code, words) in [
        ("--host db4.example", USAGE, "needs a zone"),
        ("--host db4.example:4101,a", USAGE, "without a port"),
        ("--host a,b,c", USAGE, "repeat --host"),
        ("--host x,a --host X.,b", USAGE, "twice"),
        ("--app shop.eu", USAGE, "a-z"),
        ("--host x.example,y.example", USAGE, "repeat --host"),
        ("--app trine-backup", USAGE, "taken"),
        ("--app node1", USAGE, "taken"),
        ("--forget db1.example", USAGE, "such as node1"),
        ("--alias trine.example:9000", USAGE, "without a port"),
        ("--alias operator.client.main.trine.internal", USAGE, "outside trine.internal"),
        ("--drop-alias db1.example", USAGE, "has no alias"),
        ("--max-nodes 20", REFUSED, "final"),
        ("--renew --out elsewhere", USAGE, "no cluster yet"),
        ("--restore trine-cluster/operator/env", FAILED, "env"),
    ] {
        let ended = laptop.run(&format!("init {flags}"));
        assert!(ended.code == code && ended.errors.contains(words), "{flags}: {ended:?}");
    }
    assert!(!laptop.0.path().join("elsewhere").exists());
    for file in ["operator/authority.pem", "operator/cluster.json", "operator/access.toml"] {
        fs::remove_file(laptop.path(file)).unwrap();
        laptop.run(FIRST).fails(REFUSED, &[file, "put it back"]);
        fs::write(laptop.path(file), &before[file]).unwrap();
    }
    assert_eq!(laptop.files(), before);
}

#[test]
fn a_first_run_that_has_failed_can_be_repeated() {
    let laptop = Laptop(tempfile::tempdir().unwrap());
    laptop.run(&format!("{FIRST} --new-token --restore absent.bak")).fails(FAILED, &["absent.bak"]);
    assert_eq!(laptop.done(FIRST).errors, "");
}

#[test]
fn a_wrong_file_is_named() {
    let laptop = Laptop::with_a_cluster();
    laptop.append("node2/access.toml", "[identity.local]");
    fs::remove_file(laptop.path("operator/backup.key")).unwrap();
    let warnings = laptop.done("init").errors;
    assert!(warnings.contains("node2/access.toml") && warnings.contains("backup.key"), "{warnings}");

    fs::write(laptop.path("shop/worker.pem"), &laptop.read("shop/worker.pem")[..300]).unwrap();
    laptop.run("init").fails(FAILED, &["delete shop/worker.pem"]);
    fs::remove_file(laptop.path("shop/worker.pem")).unwrap();

    let replace_authority = |flags: &str| {
        laptop.done(&format!("cert authority --out trine-cluster/other.pem{flags}"));
        fs::rename(laptop.path("other.pem"), laptop.path("operator/authority.pem")).unwrap();
    };
    replace_authority(" --next trine-cluster/operator/authority.pem");
    laptop.done("init --renew");
    replace_authority("");
    laptop.run("init --renew").fails(REFUSED, &["not the CA"]);
}

#[test]
fn a_file_that_was_written_and_is_missing_is_named_once() {
    let laptop = Laptop::with_a_cluster();
    for folder in ["node1", "shop"] {
        fs::remove_dir_all(laptop.path(folder)).unwrap();
    }
    fs::remove_file(laptop.path("prometheus/prometheus.yml")).unwrap();
    let warnings = laptop.done("init --host db4.example,a").errors;
    for file in ["node1/trine.toml", "node1/node.pem", "shop/shop-worker.service", "prometheus/prometheus.yml"] {
        assert!(warnings.lines().any(|line| line.contains("warning") && line.contains(file)), "{file}: {warnings}");
    }
    assert!(!warnings.contains("node2") && !warnings.contains("node4"), "{warnings}");
    assert_eq!(laptop.done("init").errors, "");
}

#[test]
fn install_puts_no_defaults_over_the_edits_of_a_lost_folder() {
    let laptop = Laptop::with_a_cluster();
    // Runs the functions of the script, with directories in place of the machine's.
    let put = |file: &str| {
        let (folder, name) = file.split_once('/').unwrap();
        let install = laptop.read(&format!("{folder}/install"));
        let functions = install.split_once("[ \"$(id -u)\" = 0 ]").unwrap().0;
        let script =
            format!("{functions}journal=../../journal group=$(id -gn); mkdir -p ../../etc; put ../../etc {name}");
        let mut shell = std::process::Command::new("sh");
        let output = shell.args(["-c", &script]).arg(laptop.path(file)).output().unwrap();
        if output.status.success() { Ok(()) } else { Err(String::from_utf8(output.stderr).unwrap()) }
    };
    for file in ["node1/trine.toml", "shop/shop-worker.service", "prometheus/alerts.yml"] {
        let installed = laptop.0.path().join("etc").join(file.split_once('/').unwrap().1);
        put(file).unwrap();
        laptop.done(&format!("init --host db1.example,z{} --app shop --worker work{}", file.len(), file.len()));
        put(file).unwrap();
        laptop.append(file, "# an edit\n");
        put(file).unwrap();

        fs::remove_file(laptop.path(file)).unwrap();
        laptop.done("init");
        assert!(put(file).unwrap_err().contains("has only the defaults"), "{file}");
        assert!(fs::read_to_string(&installed).unwrap().contains("an edit"));
        fs::remove_file(installed).unwrap();
        put(file).unwrap();
    }
}

#[test]
fn files_that_windows_has_saved_keep_their_text_and_work_on_linux() {
    let laptop = Laptop::with_a_cluster();
    laptop.append("shop/worker.env", "EDIT=1\n");
    let before = laptop.files();
    for file in ["node1/install", "shop/worker.env", "operator/cluster.json", "operator/access.toml"] {
        fs::write(laptop.path(file), format!("\u{feff}{}", before[file].replace('\n', "\r\n"))).unwrap();
    }
    laptop.done("init");
    assert_eq!(laptop.files(), before);
}

#[test]
fn a_renewal_beyond_the_end_of_the_ca_warns() {
    let laptop = Laptop::with_a_cluster();
    laptop.done("cert authority --next trine-cluster/operator/authority.pem --days 10 --out trine-cluster/next.pem");
    fs::rename(laptop.path("next.pem"), laptop.path("operator/authority.pem")).unwrap();
    assert!(laptop.done("init --renew").errors.contains("end with the CA"));
}

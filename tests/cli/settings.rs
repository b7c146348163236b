//! Settings in a file, with real nodes.

use std::time::Duration;

use serde_json::{Value, json};
use trine_testkit::ports::LOCK_HTTP;
use trine_testkit::process::{Process, command};
use trine_testkit::sandbox::Sandbox;
use trine_testkit::{http, wait};

use crate::TRINE;

const WITHIN: Duration = Duration::from_secs(60);

#[test]
fn one_item_is_one_prefix_and_only_a_variable_has_spaces_between_items() {
    let folder = tempfile::tempdir().unwrap();
    for key in ["evictable", "write-through", "queue-metrics"] {
        let text = format!("node = 'a'\nmember = 'a,h:1,h:2,h:3'\ndata-dir = 'data'\n{key} = ['page cache/*']");
        std::fs::write(folder.path().join("a.toml"), text).unwrap();
        let values = |variable: &str, flag: Option<&str>| {
            let mut check = command(TRINE);
            check.current_dir(&folder).env(format!("TRINE_{}", key.to_uppercase().replace('-', "_")), variable);
            check.args(["config", "check", "a.toml", "--json", "--"]).args(flag.map(|it| format!("--{key}={it}")));
            let output = check.output().unwrap();
            let mut rows = serde_json::Deserializer::from_slice(&output.stdout).into_iter::<Value>().flatten();
            rows.find(|row| row["key"] == key).map(|row| row["values"].clone())
        };
        assert_eq!(values("", None), Some(json!(["page cache/*"])), "{key}");
        assert_eq!(values(" a*  b\n", None), Some(json!(["a*", "b"])), "{key}");
        assert_eq!(values("a* b", Some("c d")), Some(json!(["c d"])), "{key}");
        assert_eq!(values("", Some("a:*:b")).is_none(), key == "queue-metrics", "{key} takes what 0.2.0 takes");
    }
}

#[test]
fn a_flag_beats_a_variable_which_beats_the_file() {
    let folder = tempfile::tempdir().unwrap();
    let text = "node = 'a'\nmember = 'a,h:1,h:2,h:3'\ndata-dir = 'data'\ngroups = 4\nreplicas = 4\ninsecure = true\ncredentials = 'hunter2'";
    std::fs::write(folder.path().join("a.toml"), text).unwrap();
    let variables =
        [("TRINE_GROUPS", "5"), ("TRINE_REPLICAS", "5"), ("TRINE_INSECURE", "no"), ("TRINE_CREDENTIALS", "")];
    let check = |flag: &str| {
        let arguments = ["config", "check", "a.toml", "--json", "--", flag];
        command(TRINE).current_dir(&folder).envs(variables).args(arguments).output().unwrap()
    };
    let output = check("--groups=6");
    assert!(output.status.success(), "{output:?}");
    let rows = Vec::from_iter(serde_json::Deserializer::from_slice(&output.stdout).into_iter::<Value>().flatten());
    for (key, value, origin) in [
        ("groups", "6", "flag"),
        ("replicas", "5", "variable"),
        ("insecure", "false", "variable"),
        ("credentials", "(hidden)", "file"),
        ("cache-mb", "1024", "default"),
    ] {
        let row = rows.iter().find(|row| row["key"] == key).unwrap();
        assert_eq!((&row["values"], &row["origin"]), (&json!([value]), &json!(origin)), "{key}");
    }
    for (flag, code) in [
        ("--node=b", 1),
        ("--access=missing.toml", 1),
        ("--access-keys=keys", 2),
        ("--main-memory=host", 1),
        ("--listen-metrics=h:3", 1),
        ("--listen-metrics=0.0.0.0:3", 1),
    ] {
        assert_eq!(check(flag).status.code(), Some(code), "{flag}");
    }
    assert!(!folder.path().join("data").exists());
}

#[tokio::test]
async fn a_running_node_follows_the_log_filter_of_its_file() {
    for is_up in [false, true] {
        let sandbox = Sandbox::new(TRINE);
        let of_serve = format!("node = 'node1'\nmember = '{}'\ncluster-id = 5", sandbox.member(1));
        let (fixed, log) = if is_up { ("nodes = 1", "d/node1/log") } else { (of_serve.as_str(), "node1.log") };
        let save = |more: &str| {
            std::fs::write(sandbox.folder().join("new"), format!("data-dir = 'd'\n{more}\n{fixed}")).unwrap();
            std::fs::rename(sandbox.folder().join("new"), sandbox.folder().join("a.toml")).unwrap();
        };
        let logged = async |words: &str| {
            let read =
                async || std::fs::read_to_string(sandbox.folder().join(log)).ok().filter(|it| it.contains(words));
            wait::until(words, WITHIN, read).await
        };
        let doctor_objects = || {
            let output = command(TRINE).args(["doctor", "--endpoints", &sandbox.endpoints(&[1])]).output().unwrap();
            String::from_utf8_lossy(&output.stdout).contains("[settings]: node1 has refused its settings file")
        };
        save("log = 'warn'");
        let _node = if is_up {
            sandbox.up(&["--config", "a.toml"])
        } else {
            sandbox.start("node1", ["serve", "--config=a.toml"])
        };
        sandbox.ready(&[1]).await;
        save("lgo = 'info'");
        assert!(!logged("line 2: `lgo` is no setting").await.contains("INFO"));
        assert!(doctor_objects());
        save("log = 'info'\ncache-mb = 5\nmemory-mb = 99");
        logged("`memory-mb` has changed").await;
        wait::until("the new bound in each of three groups", WITHIN, async || {
            let page = http::get(sandbox.address(LOCK_HTTP, 1), "/metrics").ok()?;
            (http::metric(page.text(), "trine_cache_memory_max_bytes", "") == f64::from(15 << 20)).then_some(())
        })
        .await;
        assert!(!doctor_objects());
    }
}

#[tokio::test]
async fn the_file_beats_the_directory_of_the_unit_unless_a_node_lives_there() {
    let unit = include_str!("../../deploy/debian/trine.service");
    assert!(
        unit.contains("\nStateDirectory=trine\n") && unit.contains("\nEnvironment=TRINE_DATA_DIR=/var/lib/trine\n")
    );
    let sandbox = Sandbox::new(TRINE);
    let state = sandbox.folder().join("state");
    let start = async |name: &str, more: &str| {
        let text =
            format!("groups = 2\nnode = 'node1'\nmember = '{}'\nrandom-cluster-id = true\n{more}", sandbox.member(1));
        std::fs::write(sandbox.folder().join("a.toml"), text).unwrap();
        let mut serve = command(TRINE);
        serve
            .args(["serve", "--config=a.toml", "--groups=1"])
            .env("TRINE_DATA_DIR", &state)
            .env("STATE_DIRECTORY", &state);
        let node = Process::spawn(&mut serve, sandbox.folder(), name);
        let has_decided = |log: &String| log.contains("serving") || log.contains("not meant");
        wait::until("the start", WITHIN, async || Some(node.printed()).filter(has_decided)).await
    };
    let log = start("new", "data-dir = 'other'").await;
    assert!(log.contains("line 1: `groups` is overridden by --groups") && !log.contains("`data-dir`"), "{log}");
    assert!(sandbox.folder().join("other/identity").exists() && !state.exists());
    start("default", "").await;
    let log = start("upgraded", "data-dir = 'third'").await;
    assert!(log.contains("line 5: `data-dir` is overridden by TRINE_DATA_DIR, because"), "{log}");
    assert!(!sandbox.folder().join("third").exists());
    assert!(!start("same", &format!("data-dir = '{}'", state.display())).await.contains("`data-dir`"));
    // Version 0.2.0 starts an empty node in the unit's directory, beside the one of the file.
    let log = start("both", "data-dir = 'other'").await;
    assert!(log.contains("both have the data of a node") && !log.contains("serving"), "{log}");
}

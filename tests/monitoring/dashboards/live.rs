//! The queries against real data: a cluster under load, a real Prometheus with our own configuration, and every query
//! of every panel and every alert rule.
//!
//! ```text
//!   load --> three nodes <-- scrape -- Prometheus (grafana/prometheus.yml, grafana/alerts.yml) <-- every query
//! ```
//!
//! A query must not fail, must have an answer, and must at some moment have one that is not zero: a flat line looks
//! like health, but most often nobody feeds the metric. [`QUIET`] lists the panels that a healthy run leaves at zero.
//! During the run one node shuts down and comes back, for the panels that show just that.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use rustix::process::Signal;
use serde_json::Value;
use trine_testkit::cluster::Cluster;
use trine_testkit::ports::{CLIENT, QUEUE_HTTP};
use trine_testkit::process::Process;
use trine_testkit::sandbox::Sandbox;
use trine_testkit::{http, wait};

use super::grafana::{filled, panels, read};
use super::{load, rules};
use crate::TRINE;

/// How long it may take until every query has had an answer that is not zero.
const PATIENCE: Duration = Duration::from_secs(120);
/// The value of Grafana's `$__rate_interval`: several times the time between two scrapes.
const RATE_INTERVAL: &str = "8s";
/// Panels that may show only zeros in a run without faults, and why.
const QUIET: &[(&str, &str)] = &[
    ("Refused because full", "no queue of the run is full"),
    ("Missed and refused schedules", "no group is without a leader for long"),
    ("SQS receives excused", "no client of the run speaks SQS"),
    ("Waiting for a turn", "the run has no flood"),
    ("Time waited for a turn", "the run has no flood"),
    ("Refused after waiting", "the run has no flood"),
    ("Paused", "no queue of the run is paused"),
    ("Queues without metrics", "the run has few queues"),
    ("Evictions", "no group has more than 64 MiB of lines"),
    ("Values evicted", "no main memory of the run is full"),
    ("Redis unreachable", "the nodes of the run use no Redis"),
    ("Copies in clients", "no client of the run keeps copies"),
    ("Notices to clients", "no client of the run keeps copies"),
    ("Proposals refused", "a command must reach a leader during a handover, or one whose followers hang"),
    ("Coherence violations", "only a bug causes one"),
    ("Writes lost", "no node with a dirty line is away for longer than its lease"),
    ("Bodies beside the log", "no backlog is larger than what the log keeps"),
    ("Snapshots installed", "no node is away for longer than the log is kept"),
    ("Damage and repairs", "no disk of the run damages data"),
    ("Groups that depend on one zone", "the nodes of the run have no zones"),
    ("Missing copies", "no node is away for long enough to count as dead"),
    ("Moves of replicas", "each node of the run holds every group"),
    ("Snapshot bytes left", "no node is away for longer than the log is kept"),
    ("Committed and not applied", "a node applies entries at once, so a scrape seldom sees the difference"),
    ("Writes that wait for the log", "a scrape seldom sees a write that waits"),
    ("Short of space", "the nodes of the run have free space"),
    ("Clock ahead of other nodes", "the nodes of the run share one clock"),
    ("Open to other machines", "the nodes listen on loopback"),
    ("Log lines dropped", "the logs of the run go to files"),
    ("Unusable files", "no file changes"),
    ("History dropped", "the history of the run is small"),
    ("Erasures waiting", "the run erases nothing"),
    ("Clock jumps", "nobody sets that clock or pauses the machine"),
];

/// A Prometheus that scrapes a cluster.
struct Prometheus {
    process: Process,
    address: SocketAddr,
}

impl Prometheus {
    /// Starts it with our configuration, the cluster's addresses, and a scrape each second.
    fn start(sandbox: &Sandbox) -> Self {
        let mut config = read("grafana/prometheus.yml").replace("_interval: 5s", "_interval: 1s");
        for (target, node) in ["node1:8000", "node2:8001", "node3:8002"].into_iter().zip(1..) {
            assert!(config.contains(target), "{target} is scraped");
            config = config.replace(target, &sandbox.address(QUEUE_HTTP, node).to_string());
        }
        std::fs::write(sandbox.folder().join("prometheus.yml"), config).expect("a file");
        std::fs::write(sandbox.folder().join("alerts.yml"), read("grafana/alerts.yml")).expect("a file");
        // A port that no node of this cluster uses.
        let address = sandbox.address(QUEUE_HTTP, 7);
        let arguments = [
            "--config.file=prometheus.yml".to_owned(),
            "--storage.tsdb.path=prometheus".to_owned(),
            "--log.level=warn".to_owned(),
            format!("--web.listen-address={address}"),
        ];
        Self { process: Process::start("prometheus", sandbox.folder(), "prometheus", arguments), address }
    }

    /// An answer of its HTTP API; None if it does not listen yet.
    fn ask(&self, path: &str) -> Option<Value> {
        serde_json::from_slice(&http::get(self.address, path).ok()?.body).ok()
    }

    /// The current values of a query.
    fn values(&self, query: &str) -> Vec<f64> {
        let path = format!("/api/v1/query?query={}", utf8_percent_encode(query, NON_ALPHANUMERIC));
        let answer = self.ask(&path).unwrap_or_else(|| panic!("no answer to {query}"));
        assert_eq!(answer["status"], "success", "{query}: {answer}");
        let series = answer["data"]["result"].as_array().unwrap_or_else(|| panic!("{query}: {answer}"));
        let value = |series: &Value| series["value"][1].as_str().and_then(|value| value.parse().ok());
        series.iter().map(|series| value(series).unwrap_or_else(|| panic!("{query}: {series}"))).collect()
    }

    /// Waits until it scrapes all three nodes.
    async fn sees_all(&self) {
        wait::until("three nodes that are scraped", PATIENCE, async || {
            let answer = self.ask("/api/v1/query?query=sum(up)")?;
            (answer["data"]["result"][0]["value"][1] == "3").then_some(())
        })
        .await;
    }
}

/// Queries that still miss something, each with the panel or alert that it belongs to.
#[derive(Default)]
struct Missing {
    /// Those without any answer yet.
    answer: BTreeMap<String, String>,
    /// Those with nothing but zeros.
    value: BTreeMap<String, String>,
}

impl Missing {
    /// Every query of the nodes' panels, and every selector of the alerts: the expression of an alert has an answer
    /// only if something is wrong.
    fn all() -> Self {
        let mut missing = Self::default();
        for panel in panels().into_iter().filter(|panel| !panel.is_of_workers()) {
            let name = format!("'{}' of {}", panel.title, panel.dashboard);
            for query in panel.queries {
                let query = filled(&query, RATE_INTERVAL);
                if !QUIET.iter().any(|(title, _)| *title == panel.title) {
                    missing.value.insert(query.clone(), name.clone());
                }
                missing.answer.insert(query, name.clone());
            }
        }
        for alert in rules::alerts() {
            for selector in selectors(&alert.expression) {
                missing.answer.insert(format!("count({selector})"), alert.name.clone());
            }
        }
        missing
    }

    /// Asks every query that misses something, and removes those that do not any more.
    fn update(&mut self, prometheus: &Prometheus) {
        let queries: BTreeSet<String> = self.answer.keys().chain(self.value.keys()).cloned().collect();
        for query in queries {
            let values = prometheus.values(&query);
            // A graph shows no point for NaN.
            if values.iter().any(|value| !value.is_nan()) {
                self.answer.remove(&query);
            }
            if values.iter().any(|value| !value.is_nan() && *value != 0.0) {
                self.value.remove(&query);
            }
        }
    }
}

/// The metrics of an expression, each with its labels in braces.
fn selectors(expression: &str) -> Vec<String> {
    let mut selectors = Vec::new();
    let is_name = |c: char| c.is_ascii_alphanumeric() || c == '_';
    for (at, _) in expression.match_indices("trine_").chain(expression.match_indices("up{")) {
        let rest = &expression[at..];
        let name = &rest[..rest.find(|c| !is_name(c)).unwrap_or(rest.len())];
        let braces = rest[name.len()..].strip_prefix('{').and_then(|rest| rest.split_once('}'));
        selectors.push(braces.map_or(name.to_owned(), |(inside, _)| format!("{name}{{{inside}}}")));
    }
    selectors
}

#[test]
fn selectors_are_found_with_their_braces() {
    let expression = "sum by (node) (rate(trine_a_total{x=~\"y|z\"}[5m])) / trine_b > 0 and up{job=\"trine\"} == 0";
    assert_eq!(selectors(expression), ["trine_a_total{x=~\"y|z\"}", "trine_b", "up{job=\"trine\"}"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs prometheus"]
async fn every_panel_and_every_alert_is_answered_by_a_real_prometheus() {
    let mut cluster = Cluster::start_in(Sandbox::new(TRINE), &["--log", "error", "--write-back=*"]).await;
    let mut prometheus = Prometheus::start(&cluster.sandbox);
    prometheus.sees_all().await;
    let loading = tokio::spawn(load::work(cluster.sandbox.clients().await, cluster.sandbox.address(CLIENT, 1)));

    let mut missing = Missing::all();
    let queries = missing.answer.len();
    missing.update(&prometheus);
    // One node shuts down, is away for some scrapes, and comes back.
    cluster.node(3).signal(Signal::TERM);
    cluster.node(3).exit_within(PATIENCE);
    wait::until("a scrape that misses it", PATIENCE, async || {
        missing.update(&prometheus);
        prometheus.values("up == 0").first().map(|_| ())
    })
    .await;
    cluster.restart(3);
    prometheus.sees_all().await;
    let done = async {
        while !missing.answer.is_empty() || !missing.value.is_empty() {
            missing.update(&prometheus);
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    };
    let in_time = tokio::time::timeout(PATIENCE, done).await.is_ok();
    loading.abort();
    assert!(in_time, "without an answer: {:#?}\nalways zero: {:#?}", missing.answer, missing.value);
    println!("{queries} queries were answered");
    let odd = format!("last_over_time(trine_per_queue_bytes{{queue={}}}[5m])", Value::from(load::ODD_QUEUE));
    wait::until("the queue with the odd name", PATIENCE, async || prometheus.values(&odd).pop()).await;
    check_rules(&prometheus);
    prometheus.process.signal(Signal::TERM);
    prometheus.process.exit_within(PATIENCE);
}

/// Prometheus has loaded every rule, has evaluated it without an error, and answers its expression.
fn check_rules(prometheus: &Prometheus) {
    let answer = prometheus.ask("/api/v1/rules").expect("an answer");
    let groups = answer["data"]["groups"].as_array().expect("groups");
    let loaded: BTreeMap<&str, &Value> = groups
        .iter()
        .flat_map(|group| group["rules"].as_array().expect("rules"))
        .map(|rule| (rule["name"].as_str().expect("a name"), rule))
        .collect();
    for alert in rules::alerts() {
        let rule = loaded.get(alert.name.as_str()).unwrap_or_else(|| panic!("{} is not loaded", alert.name));
        assert_eq!((&rule["health"], &rule["lastError"]), (&"ok".into(), &Value::Null), "{rule}");
        prometheus.values(&alert.expression);
    }
}

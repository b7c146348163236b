//! `trine-loadgen faults` from end to end. The length of a pause depends on the machine, and is not checked.

use serde_json::Value;
use trine_testkit::ports::CLIENT;
use trine_testkit::process::Process;
use trine_testkit::sandbox::Sandbox;

use crate::PATIENCE;

#[test]
#[ignore = "long: two clusters, each watched for longer than a lease"]
fn the_benchmark_reports_every_client_and_leaves_nothing_behind() {
    let sandbox = Sandbox::busy(crate::trine());
    let data = sandbox.folder().join("trials");
    let paths = [
        format!("--trine={}", sandbox.trine().display()),
        format!("--data-dir={}", data.display()),
        format!("--port-offset={}", sandbox.address(CLIENT, 1).port() - CLIENT),
    ];
    let choices = ["faults", "--faults=rolling-restart,cut-off", "--nodes=2", "--runs=1", "--json"];
    let arguments = choices.map(String::from).into_iter().chain(paths);
    let mut benchmark = Process::start(env!("CARGO_BIN_EXE_trine-loadgen"), sandbox.folder(), "loadgen", arguments);
    let status = benchmark.exit_within(5 * PATIENCE);
    let printed = benchmark.printed();
    assert!(status.success(), "{printed}");

    let cases: Vec<Value> = serde_json::from_str(printed.lines().find(|line| line.starts_with('[')).unwrap()).unwrap();
    assert_eq!(cases.iter().map(|case| &case["fault"]).collect::<Vec<_>>(), ["rolling-restart", "cut-off"]);
    for case in &cases {
        for client in ["queue", "lock", "cache"] {
            assert!(case["clients"][client]["pause_seconds"].is_f64(), "{client}: {case}");
        }
    }
    assert!(sandbox.ports_are_free());
    assert_eq!(std::fs::read_dir(data).unwrap().count(), 0);
}

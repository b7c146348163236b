//! `trine-loadgen flood` in its smallest form. Rates and ratios depend on the machine, and are not checked.

use serde_json::Value;
use trine_testkit::ports::CLIENT;
use trine_testkit::process::command;
use trine_testkit::sandbox::Sandbox;

#[test]
fn a_light_flood_has_a_row_for_each_step_and_harms_nobody() {
    let sandbox = Sandbox::busy(crate::trine());
    let data = sandbox.folder().join("clusters");
    let ended = command(env!("CARGO_BIN_EXE_trine-loadgen"))
        .args(["flood", "--interfaces=native", "--value-bytes=256", "--saturation=3", "--seconds=0.5", "--json"])
        .arg(format!("--trine={}", sandbox.trine().display()))
        .arg(format!("--data-dir={}", data.display()))
        .arg(format!("--port-offset={}", sandbox.address(CLIENT, 1).port() - CLIENT))
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&ended.stderr);

    let rows: Vec<Value> = serde_json::from_slice(&ended.stdout).expect(&said);
    assert_eq!(rows.iter().map(|row| &row["concurrency"]).collect::<Vec<_>>(), [3, 6, 30], "{said}");
    for row in &rows {
        assert!(row["system"] == "trine" && row["interface"] == "native" && row["value_bytes"] == 256, "{row}");
        assert!(row["goodput"].is_f64() && row["ratio"].is_f64(), "{row}");
        assert!(row["refused"].is_u64() && row["unknown"].is_u64(), "{row}");
        for column in ["elections", "lost_locks", "repeated_jobs", "failed_readiness_checks"] {
            assert_eq!(row[column], 0, "{column}: {row}");
        }
    }
    let all_hold = rows.iter().all(|row| row["holds"] == true);
    assert_eq!(ended.status.code(), Some(if all_hold { 0 } else { 1 }), "{said}");
    assert!(sandbox.ports_are_free());
    assert_eq!(std::fs::read_dir(data).unwrap().count(), 0);
}

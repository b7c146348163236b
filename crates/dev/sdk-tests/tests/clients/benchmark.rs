//! `loadgen/interfaces`, which starts its own servers and builds a driver in each language.

use trine_testkit::paths::{root, trine};
use trine_testkit::ports::CLIENT;
use trine_testkit::sandbox::Sandbox;
use trine_testkit::{process, python};

const ROWS: [&str; 4] = ["ts worker 200B x32", "go worker 200B x32", "py async send 200B x32", "cli queue push 200B"];

#[test]
#[ignore = "needs Python with Trine's frameworks, node, tsc, go, redigo and redis-server"]
fn the_benchmark_of_the_interfaces_measures_each_language() {
    let sandbox = Sandbox::busy(trine());
    let ended = process::command_with_default_signals(python::with(&["msgpack", "pydantic", "redis"]))
        .arg("-B")
        .arg(root().join("loadgen/interfaces/run.py"))
        .arg("--binaries")
        .arg(sandbox.trine().parent().expect("the binary is in a folder"))
        .arg(format!("--port-offset={}", sandbox.address(CLIENT, 1).port() - CLIENT))
        .args(["--pairs=1", "--seconds=0"])
        .args(ROWS.map(|row| format!("--rows={row}")))
        .env("TMPDIR", sandbox.folder())
        .output()
        .expect("python3 starts");
    let table = String::from_utf8_lossy(&ended.stdout);
    println!("{table}{}", String::from_utf8_lossy(&ended.stderr));
    assert!(ended.status.success(), "the benchmark has failed");
    for row in ROWS {
        let cells = table.lines().find_map(|line| line.strip_prefix(row)).expect("each row is printed");
        assert!(cells.trim_start().starts_with(|c: char| c.is_ascii_digit()), "{row} has no rate");
    }
}

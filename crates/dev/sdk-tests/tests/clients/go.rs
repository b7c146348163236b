//! The module in `protocol/go`, whose tests start their own nodes and run the examples of its page.

use trine_testkit::paths::{root, trine};
use trine_testkit::process;
use trine_testkit::sandbox::Sandbox;

#[test]
#[ignore = "needs Go 1.24, a C compiler and Postgres, which .ci/run installs"]
fn the_go_module_passes_its_tests_under_the_race_detector() {
    let (root, sandbox) = (root(), Sandbox::busy(trine()));
    let path = format!("{}:{}", root.join("target/go/bin").display(), std::env::var("PATH").expect("a path"));
    let ended = process::command_with_default_signals("go")
        .args(["test", "-race", "-count=1", "-parallel=8", "-timeout=30m", "-v", "."])
        .current_dir(root.join("protocol/go"))
        .env("PATH", path)
        .env("CGO_ENABLED", "1")
        .env("CC", "cc")
        .env("TMPDIR", sandbox.folder())
        .env("TRINE_BIN", trine())
        .output()
        .expect("env starts");
    let printed = format!("{}{}", String::from_utf8_lossy(&ended.stdout), String::from_utf8_lossy(&ended.stderr));
    // The progress and the workers' warnings would hide the failures in a shortened log.
    let is_noise = |line: &str| line.starts_with("=== ") || line.contains("--- PASS") || line.contains(" WARN trine: ");
    let failures = Vec::from_iter(printed.lines().filter(|line| !is_noise(line))).join("\n");
    assert!(ended.status.success(), "{failures}");
    assert!(printed.contains("--- PASS") && !printed.contains("--- SKIP"), "{printed}");
}

//! The package in `protocol/typescript`, whose tests start nodes of their own.

use trine_testkit::paths::{root, trine};
use trine_testkit::process;
use trine_testkit::turn::Turn;

#[test]
#[ignore = "needs Node.js, and the compiler that `.ci/run typescript` installs"]
fn the_typescript_package_passes_its_tests() {
    let _turn = Turn::busy();
    let ended = process::command_with_default_signals("node")
        .args(["--test", "--test-reporter=tap", "test/all.test.mjs"])
        .current_dir(root().join("protocol/typescript"))
        .env("TRINE_BIN", trine())
        .output()
        .expect("node starts");
    let printed = format!("{}{}", String::from_utf8_lossy(&ended.stdout), String::from_utf8_lossy(&ended.stderr));
    // The tests that have passed would hide the failures in a shortened log.
    let failures: String = printed.split("# Subtest: ").filter(|report| report.contains("not ok ")).collect();
    let shown = if failures.is_empty() { &printed } else { &failures };
    assert!(ended.status.success() && printed.contains("# skipped 0"), "{shown}");
    let passed = printed.lines().find_map(|line| line.strip_prefix("# pass ")?.parse::<u32>().ok());
    assert!(passed >= Some(10), "{printed}");
}

//! `trine-loadgen endurance` from end to end. So short a run does not level off, and that is not checked.

use trine_testkit::ports::CLIENT;
use trine_testkit::process::Process;
use trine_testkit::sandbox::Sandbox;

use crate::PATIENCE;

#[test]
#[ignore = "slow: starts a cluster twice, and kills a node each time"]
fn an_endurance_run_verifies_its_jobs_and_resumes() {
    let sandbox = Sandbox::busy(crate::trine());
    let data = sandbox.folder().join("endurance");
    let run_until = |jobs: u64| {
        let arguments = [
            "endurance".to_owned(),
            format!("--trine={}", sandbox.trine().display()),
            format!("--data-dir={}", data.display()),
            format!("--port-offset={}", sandbox.address(CLIENT, 1).port() - CLIENT),
            format!("--jobs={jobs}"),
            "--round-jobs=2000".to_owned(),
            "--kill-every=2".to_owned(),
        ];
        let name = format!("loadgen-{jobs}");
        let mut run = Process::start(env!("CARGO_BIN_EXE_trine-loadgen"), sandbox.folder(), &name, arguments);
        run.exit_within(5 * PATIENCE);
        let printed = run.printed();
        assert!(printed.contains(&format!("{jobs} jobs are verified")), "{printed}");
        (printed, std::fs::read_to_string(data.join("samples.txt")).unwrap())
    };
    let (_, first_half) = run_until(4_000);
    let (printed, whole) = run_until(8_000);

    assert!(printed.contains("in the second quarter"), "{printed}");
    assert!(whole.starts_with(&first_half), "{whole}");
    let rounds = whole.lines().skip(1).map(|line| (line.split(' ').next().unwrap(), !line.ends_with("NaN")));
    assert_eq!(Vec::from_iter(rounds), [("2000", false), ("4000", true), ("6000", false), ("8000", true)]);
    assert!(sandbox.ports_are_free());
}

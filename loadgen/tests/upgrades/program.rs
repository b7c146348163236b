//! Python programs that were written against a release go on with this version: on the data that they stored then, and
//! on a restore of its backup. The package of the last release works with the nodes of this version too.

use std::path::{Path, PathBuf};
use std::time::Duration;

use trine_testkit::ports::{QUEUE_HTTP, SQS};
use trine_testkit::process::{Process, command};
use trine_testkit::python;
use trine_testkit::sandbox::Sandbox;

use super::fixtures::{self, Fixture};
use super::{HIGHEST_LEVEL, release};
use crate::PATIENCE;

/// A job that has called another below feature level 5 looks for the result this seldom.
const CALLER_POLL_MAX: Duration = Duration::from_secs(60);

/// A file beside this one, and the family of ports that it calls.
type Program = (&'static str, u16);

/// Each release from 0.1.1 to 0.3.0 has added one.
const PROGRAMS: [Program; 3] = [("tasks.py", QUEUE_HTTP), ("jobs.py", SQS), ("steps.py", QUEUE_HTTP)];

fn this_package() -> PathBuf {
    python::package().join("src")
}

fn run(sandbox: &Sandbox, programs: &[Program], package: &Path, verb: &str) {
    let python = python::with(&["msgpack"]);
    for (file, family) in programs {
        let mut program = command(&python);
        program.env("PYTHONPATH", package).env("PYTHONDONTWRITEBYTECODE", "1");
        program.env("TRINE_ENDPOINTS", sandbox.endpoints(&[1, 2, 3]));
        program.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/upgrades").join(file));
        program.args([verb, &sandbox.address(*family, 1).to_string()]);
        let mut process = Process::spawn(&mut program, sandbox.folder(), file);
        let status = process.exit_within(PATIENCE + CALLER_POLL_MAX);
        assert!(status.success(), "{file} {verb}: {}", process.printed());
    }
}

fn go_on_with_data_and_backup(fixture: Fixture, programs: &[Program]) {
    for prepare in [Fixture::unpack, Fixture::restore] {
        let nodes = fixtures::open(prepare(fixture), &crate::trine());
        run(&nodes.sandbox, programs, &this_package(), "check");
    }
}

#[test]
#[ignore = "upgrades: needs Python with msgpack"]
fn a_program_of_0_1_1_goes_on_with_its_data_and_with_its_backup() {
    go_on_with_data_and_backup(Fixture("0.1.1"), &PROGRAMS[..1]);
}

#[test]
#[ignore = "upgrades: needs Python with msgpack"]
fn programs_of_0_2_0_go_on_with_their_data_and_with_their_backup() {
    go_on_with_data_and_backup(Fixture("0.2.0"), &PROGRAMS[..2]);
}

#[test]
#[ignore = "upgrades: needs Python with msgpack"]
fn programs_of_0_3_0_go_on_with_their_data_and_with_their_backup() {
    go_on_with_data_and_backup(Fixture("0.3.0"), &PROGRAMS);
}

#[test]
#[ignore = "upgrades: needs Python with msgpack"]
fn programs_of_0_4_0_go_on_with_their_data_and_with_their_backup() {
    go_on_with_data_and_backup(Fixture("0.4.0"), &PROGRAMS);
}

#[test]
#[ignore = "upgrades: needs Python with msgpack"]
fn programs_of_0_5_0_go_on_with_their_data_and_with_their_backup() {
    go_on_with_data_and_backup(Fixture("0.5.0"), &PROGRAMS);
}

#[test]
#[ignore = "upgrades: needs the last release"]
fn the_package_of_the_last_release_works_with_new_nodes() {
    let package = release::file("python");
    {
        let upgraded = fixtures::open(Fixture(release::VERSION).unpack(), &crate::trine());
        assert_eq!(upgraded.upgrade()["level"], HIGHEST_LEVEL);
        run(&upgraded.sandbox, &PROGRAMS, &package, "check");
    }
    // What it stores on new nodes, this version's package finds.
    let founded = super::Nodes::start_with_sqs(&crate::trine());
    run(&founded.sandbox, &PROGRAMS, &package, "fill");
    run(&founded.sandbox, &PROGRAMS, &this_package(), "check");
}

//! Tests of Raft as a whole: readable scripts, random runs, and a model checker.

mod archive;
mod cluster;
mod congested;
mod model;
mod old_disks;
mod outages;
mod pieces;
mod random;
mod removed;
mod safety;
mod script;
mod trace;

test_each_file::test_each_path! { in "crates/raft/src/scripts" as scripts => run_script }

/// With `UPDATE_GOLDENFILES=1`, this records the actual output in the script. Review the diff before you commit it.
fn run_script(path: &std::path::Path) {
    goldenscript::run(&mut script::Runner::default(), path).unwrap();
}

#[test]
fn scripts_added_since_the_build() {
    trine_primitives::testing::run_new_scripts(
        &trine_primitives::testing::scripts(env!("CARGO_MANIFEST_DIR"), 341),
        run_script,
    );
}

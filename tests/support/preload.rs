//! Small C libraries that tests load into a node to change how its disk behaves.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::path::Path;
use std::sync::{Mutex, PoisonError};

use trine_testkit::process::command;

/// Not the temporary folder, because hardened machines do not allow code to be loaded from there.
const FOLDER: &str = env!("CARGO_TARGET_TMPDIR");

/// Builds a library from its source under `tests/`, once, and returns the variables that make a program load it.
pub(crate) fn preload(source: &'static str) -> [(&'static str, OsString); 2] {
    static BUILT: Mutex<BTreeSet<&str>> = Mutex::new(BTreeSet::new());
    let library = Path::new(source).with_extension("so").file_name().expect("a file").to_owned();
    let mut built = BUILT.lock().unwrap_or_else(PoisonError::into_inner);
    if !built.contains(source) {
        build(source, &Path::new(FOLDER).join(&library));
        built.insert(source);
    }
    // LD_PRELOAD is split at spaces, so it cannot hold the path of every checkout.
    [("LD_PRELOAD", library), ("LD_LIBRARY_PATH", FOLDER.into())]
}

fn build(source: &str, library: &Path) {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests").join(source);
    // Another run of the tests may be using the library, so the new one replaces it in one step.
    let unfinished = library.with_extension(std::process::id().to_string());
    let mut compiler = command("cc");
    compiler.args(["-Wall", "-Wextra", "-O1", "-shared", "-fPIC", "-o"]).arg(&unfinished).arg(&source);
    let output = compiler.args(["-ldl", "-lpthread"]).output().expect("a C compiler");
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && said.is_empty(), "cc says of {}:\n{said}", source.display());
    fs::rename(unfinished, library).expect("a folder of ours");
}

//! The house rules that a machine can check, checked on every file of the repository.
//!
//! Each rule is also tried on a small sample that breaks it: a rule that finds nothing because it looks at nothing fails here too.

mod bounds;
mod layout;
mod links;
mod rules;
mod source;

use std::fs;
use std::path::Path;

use rules::{Complaint, LAYERS, RULES};

/// Every text file of the repository but the lock file, with its text.
fn tree() -> Vec<(String, String)> {
    let names = trine_tidy::files().into_iter().filter(|name| name != "Cargo.lock");
    let with_text = |name: String| fs::read_to_string(trine_tidy::root().join(&name)).ok().map(|text| (name, text));
    names.filter_map(with_text).collect()
}

#[test]
fn what_tools_leave_in_a_checkout_is_not_checked() {
    let checkout = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("checkout-{}", std::process::id()));
    let left = ["env/pyvenv.cfg", "env/lib/pip.py", "build/CACHEDIR.TAG", "web/node_modules/README.md"];
    for name in left.into_iter().chain(["web/main.ts"]) {
        let path = checkout.join(name);
        fs::create_dir_all(path.parent().expect("a folder")).expect("its folders");
        fs::write(path, "").expect("a file");
    }
    fs::write(checkout.join(".gitignore"), "/web/node_modules\n").expect("a file");
    let found = trine_tidy::files_in(&checkout);
    fs::remove_dir_all(&checkout).expect("a folder of ours");
    assert_eq!(found, [".gitignore", "web/main.ts"]);
}

#[test]
fn the_tree_keeps_every_rule() {
    let files = tree();
    for known in ["src/main.rs", "crates/raft/src/lib.rs", "protocol/src/command.rs", "loadgen/src/main.rs", ".ci/run"]
    {
        assert!(files.iter().any(|(path, _)| path == known), "{known} was not read: the walk misses files");
    }
    let complaints: Vec<Complaint> = RULES
        .iter()
        .flat_map(|(name, rule)| {
            files.iter().flat_map(move |(path, text)| rule(path, text)).map(move |c| format!("{name}: {c}"))
        })
        .collect();
    assert!(complaints.is_empty(), "{} complaints\n{}", complaints.len(), complaints.join("\n"));
}

#[test]
fn every_module_has_a_layer() {
    for layers in LAYERS {
        let path = trine_tidy::root().join(layers.folder).join("lib.rs");
        let library = fs::read_to_string(path).expect("the package has a lib.rs");
        let declared: Vec<&str> = library
            .lines()
            .filter_map(|line| line.trim_start_matches("pub ").strip_prefix("mod ")?.strip_suffix(';'))
            .collect();
        assert!(declared.len() > 3, "{declared:?}");
        for module in &declared {
            assert!(layers.modules.iter().any(|(name, _)| name == module), "`{module}` has no layer");
        }
        for (module, _) in layers.modules {
            assert!(declared.contains(module), "`{module}` has a layer and is not in {}lib.rs", layers.folder);
        }
    }
}

/// Each package, with those of ours that it may build on. Its tests may use any.
const PACKAGES: &[(&str, &[&str])] = &[
    ("protocol", &[]),
    ("protocol/rust", &["trine-protocol"]),
    ("loadgen", &["trine-protocol"]),
    ("crates/base", &["trine-protocol"]),
    ("crates/raft", &["trine-base"]),
    ("crates/queue", &["trine-base", "trine-protocol"]),
    ("crates/lock", &["trine-base", "trine-protocol"]),
    ("crates/cache", &["trine-base", "trine-protocol"]),
    ("crates/core", &["trine-base", "trine-cache", "trine-lock", "trine-protocol", "trine-queue", "trine-raft"]),
    ("crates/suites", &[]),
    ("crates/tidy", &[]),
    ("crates/platform", &[]),
    ("crates/storage", &["trine-core", "trine-platform", "trine-protocol"]),
    ("crates/common", &["trine-core", "trine-platform", "trine-protocol"]),
    ("crates/http", &["trine-common", "trine-core", "trine-platform", "trine-protocol"]),
    ("crates/cli", &["trine-common", "trine-core", "trine-http", "trine-platform", "trine-protocol", "trine-storage"]),
    ("crates/count", &["trine-core", "trine-protocol", "trine-storage"]),
    ("crates/sim", &["trine-core", "trine-protocol", "trine-storage"]),
    ("crates/testkit", &["trine-protocol"]),
    ("crates/fuzz", &["trine", "trine-testkit"]),
];

#[test]
fn each_package_knows_only_what_is_below_it() {
    let root = trine_tidy::root();
    let crates = fs::read_dir(root.join("crates")).expect("a folder of packages");
    let crates = crates.map(|entry| format!("crates/{}", entry.expect("an entry").file_name().to_string_lossy()));
    for package in crates.chain(["protocol", "protocol/rust", "loadgen"].map(String::from)) {
        let row = PACKAGES.iter().find(|(name, _)| *name == package);
        let (_, allowed) = row.unwrap_or_else(|| panic!("`{package}` has no line in the table of packages"));
        let manifest = fs::read_to_string(root.join(&package).join("Cargo.toml")).expect("a manifest");
        let names = manifest
            .lines()
            .take_while(|line| *line != "[dev-dependencies]")
            .filter_map(|line| line.split_once('='))
            .map(|(name, _)| name.trim().trim_end_matches(".workspace"));
        let ours = names.filter(|name| name.starts_with("trine"));
        let others: Vec<&str> = ours.filter(|name| !allowed.contains(name)).collect();
        assert!(others.is_empty(), "{package} may not use {others:?}");
    }
}

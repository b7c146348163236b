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
    let names = trine_repo_checks::files().into_iter().filter(|name| name != "Cargo.lock");
    let with_text =
        |name: String| fs::read_to_string(trine_repo_checks::root().join(&name)).ok().map(|text| (name, text));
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
    let found = trine_repo_checks::files_in(&checkout);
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
        let path = trine_repo_checks::root().join(layers.folder).join("lib.rs");
        let library = fs::read_to_string(path).expect("the package has a lib.rs");
        let declared: Vec<&str> =
            library.lines().filter_map(|line| line.trim_start_matches("pub ").strip_circumfix("mod ", ';')).collect();
        assert!(declared.len() > 3, "{declared:?}");
        for module in &declared {
            assert!(layers.modules.iter().any(|(name, _)| name == module), "`{module}` has no layer");
        }
        for (module, _) in layers.modules {
            assert!(declared.contains(module), "`{module}` has a layer and is not in {}lib.rs", layers.folder);
        }
    }
}

/// The packages, from the bottom up. A package may build on those of earlier rows. Its tests may use any.
const PACKAGES: &[&[&str]] = &[
    &["protocol", "crates/platform", "crates/dev/repo-checks", "crates/dev/sdk-tests"],
    &["crates/primitives", "crates/task-formats", "crates/text", "protocol/rust", "loadgen", "crates/dev/testkit"],
    &["crates/raft", "crates/queue", "crates/lock", "crates/cache"],
    &["crates/replica"],
    &["crates/storage", "crates/settings", "crates/telemetry"],
    &["crates/runtime", "crates/dev/sim", "crates/dev/instruction-counts"],
    &["crates/tls"],
    &["crates/gateway"],
    &["crates/access"],
    &["crates/diagnostics"],
    &["crates/http"],
    &["crates/cli"],
    &["."],
    &["crates/dev/fuzz"],
];

/// The name of the package in `folder`, and the names of those of ours that it builds on.
fn manifest_of(folder: &str) -> (String, Vec<String>) {
    let text = fs::read_to_string(trine_repo_checks::root().join(folder).join("Cargo.toml")).expect("a manifest");
    let (_, package) = text.split_once("[package]\nname = \"").expect("a package");
    let (name, rest) = package.split_once('"').expect("a name");
    let section = rest.lines().skip_while(|line| *line != "[dependencies]").skip(1);
    let entries = section.take_while(|line| !line.starts_with('['));
    let dependencies = entries.filter_map(|line| line.split([' ', '.']).next());
    (name.to_owned(), dependencies.filter(|name| name.starts_with("trine")).map(str::to_owned).collect())
}

#[test]
fn each_package_knows_only_what_is_below_it() {
    for file in trine_repo_checks::files().iter().filter(|file| file.starts_with("crates/")) {
        if let Some(folder) = file.strip_suffix("/Cargo.toml") {
            assert!(PACKAGES.concat().contains(&folder), "`{folder}` has no row in the table of packages");
        }
    }
    let mut below = Vec::new();
    for row in PACKAGES {
        let manifests = Vec::from_iter(row.iter().map(|folder| manifest_of(folder)));
        for (name, dependencies) in &manifests {
            let others = Vec::from_iter(dependencies.iter().filter(|used| !below.contains(*used)));
            assert!(others.is_empty(), "{name} may not use {others:?}");
        }
        below.extend(manifests.into_iter().map(|(name, _)| name));
    }
}

#[test]
fn what_applications_use_builds_on_the_protocol_alone() {
    for folder in ["protocol/rust", "loadgen"] {
        assert_eq!(manifest_of(folder).1, ["trine-protocol"], "{folder}");
    }
}

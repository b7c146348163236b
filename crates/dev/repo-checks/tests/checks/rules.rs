//! The rules, each a function from a path and its text to complaints.

use super::layout;
use super::source::{blank, block_end, is_test_file, line_of, module_of, without_tests, words};

/// Lines of a file above which it is named in the test's output: more than a person reads at one sitting.
const FILE_LINES_WARNED: usize = 600;
/// Lines of a file above which the test fails. Judge by what a file is about, and never pack lines to fit.
const FILE_LINES_MAX: usize = 900;
/// Lines of a function from its `fn` to its closing brace. The aim is 70; the rest is for one long `match`.
const FUNCTION_LINES_MAX: usize = 90;

/// The allowed `crate::` paths of one package's modules.
pub(super) struct Layers {
    /// The folder of the package's sources.
    pub(super) folder: &'static str,
    /// Each module, with what it may name beside itself.
    pub(super) modules: &'static [(&'static str, &'static [&'static str])],
}

/// Cargo enforces the boundaries between packages. These are the ones inside a package, whose modules must all be here.
pub(super) const LAYERS: &[Layers] = &[
    Layers {
        folder: "crates/primitives/src/",
        modules: &[
            ("bugs", &[]),
            ("fingerprint", &["record"]),
            ("ids", &[]),
            ("ledger", &[]),
            ("level", &[]),
            ("marks", &[]),
            ("random", &[]),
            ("record", &[]),
            ("refusal", &[]),
            ("sequence", &[]),
            ("testing", &[]),
            ("window", &[]),
        ],
    },
    Layers {
        folder: "crates/queue/src/",
        modules: &[
            ("answer", &[]),
            ("history", &[]),
            ("rules", &[]),
            ("time", &[]),
            ("request", &["rules"]),
            ("store", &["answer", "history", "request", "rules", "time"]),
            ("jobs", &["history", "request", "store"]),
            ("legacy", &["request", "rules", "store", "time"]),
            ("monitor", &["history", "store", "time"]),
            ("scheduling", &["jobs", "legacy", "store"]),
            ("lifecycle", &["answer", "history", "jobs", "monitor", "request", "scheduling", "store", "time"]),
            (
                "commands",
                &["answer", "history", "jobs", "legacy", "lifecycle", "request", "scheduling", "store", "time"],
            ),
            ("inspect", &["history", "jobs", "lifecycle", "monitor", "scheduling", "store", "time"]),
            ("command", &["answer", "commands", "lifecycle", "request"]),
            (
                "state",
                &[
                    "command",
                    "commands",
                    "history",
                    "inspect",
                    "jobs",
                    "legacy",
                    "lifecycle",
                    "request",
                    "rules",
                    "scheduling",
                    "time",
                ],
            ),
            ("transfers", &["request"]),
            // Test files may use anything.
            ("tests", &[]),
        ],
    },
    Layers {
        folder: "crates/cli/src/",
        modules: &[
            ("terminal", &[]),
            ("admin", &["server", "terminal"]),
            ("server", &["admin", "terminal"]),
            ("commands", &["admin", "server", "terminal"]),
        ],
    },
    Layers {
        folder: "src/",
        modules: &[
            ("native", &[]),
            ("node", &["native"]),
            ("fuzz", &["native"]),
            ("commands", &["node"]),
            ("cli", &["commands", "node"]),
        ],
    },
];

/// The packages that are parts of the binary, above the state machines and the storage.
const BINARY: &[&str] = &[
    "src/",
    "crates/access/src/",
    "crates/cli/src/",
    "crates/diagnostics/src/",
    "crates/gateway/src/",
    "crates/http/src/",
    "crates/runtime/src/",
    "crates/settings/src/",
    "crates/telemetry/src/",
    "crates/text/src/",
    "crates/tls/src/",
];

fn is_of_binary(path: &str) -> bool {
    BINARY.iter().any(|folder| path.starts_with(folder))
}

/// What the crates' dependencies would allow, and the layers do not: a folder, and the crates that it may not name.
const FORBIDDEN: &[(&str, &[&str])] = &[
    ("src/node/", &["trine_cli"]),
    ("src/native/", &["trine_cli", "trine_access", "trine_settings"]),
    ("crates/http/src/kubernetes.rs", &[]),
    ("crates/http/src/", &["trine_settings"]),
];

/// Packages without clock, randomness, socket, disk, or an iteration order that differs from run to run.
const PURE: &[&str] = &[
    "crates/primitives/src/",
    "crates/cache/src/",
    "crates/replica/src/",
    "crates/lock/src/",
    "crates/queue/src/",
    "crates/raft/src/",
    "crates/task-formats/src/",
    "crates/dev/sim/src/",
];

/// Names forbidden in a pure module, with their replacements.
const IMPURE: &[(&str, &str)] = &[
    ("HashMap", "a BTreeMap: iteration must be the same in every run"),
    ("HashSet", "a BTreeSet: iteration must be the same in every run"),
    ("RandomState", "an ordered map"),
    ("Instant", "`ids::Now`: time is an input"),
    ("SystemTime", "`ids::Now`: time is an input"),
    ("getrandom", "a seed: randomness is an input"),
    ("rand::", "a seed: randomness is an input"),
    ("tokio::", "an effect: the shell does I/O"),
    ("std::net", "an effect: the shell does I/O"),
    ("std::fs", "an effect: the shell does I/O"),
    ("std::thread", "an effect: the shell schedules"),
    ("std::env", "an argument: the shell reads the environment"),
];

/// One violation of a rule, with its location.
pub(super) type Complaint = String;

fn file_length(path: &str, text: &str) -> Vec<Complaint> {
    let lines = text.lines().count();
    if !path.ends_with(".rs") || lines <= FILE_LINES_WARNED {
        return Vec::new();
    }
    if lines <= FILE_LINES_MAX {
        println!("{path}: {lines} lines, over {FILE_LINES_WARNED}: is it about one thing?");
        return Vec::new();
    }
    vec![format!("{path}: {lines} lines, over {FILE_LINES_MAX}: split it by what it is about")]
}

fn function_length(path: &str, text: &str) -> Vec<Complaint> {
    if !path.ends_with(".rs") {
        return Vec::new();
    }
    let code = blank(text);
    let mut complaints = Vec::new();
    for at in words(&code, "fn") {
        // `fn(u8)` is a type.
        if code[at + 2..].starts_with('(') {
            continue;
        }
        // A body may follow; a declaration in a trait ends with a semicolon, outside of any `[u8; 4]`.
        let mut brackets = 0;
        let open = code[at..].char_indices().find(|(_, c)| {
            match c {
                '[' | '(' => brackets += 1,
                ']' | ')' => brackets -= 1,
                _ => {}
            }
            brackets < 0 || brackets == 0 && matches!(c, '{' | ';')
        });
        let Some((offset, '{')) = open else { continue };
        let end = block_end(&code, at + offset);
        let lines = line_of(&code, end) - line_of(&code, at) + 1;
        if lines > FUNCTION_LINES_MAX {
            let name = text[at + 2..].trim_start().split(['(', '<']).next().unwrap_or_default();
            complaints
                .push(format!("{path}:{}: fn {name} has {lines} lines, over {FUNCTION_LINES_MAX}", line_of(&code, at)));
        }
    }
    complaints
}

fn leftovers(path: &str, text: &str) -> Vec<Complaint> {
    let mut complaints = Vec::new();
    for marker in [concat!("TO", "DO"), concat!("FIX", "ME")] {
        for at in words(text, marker) {
            complaints.push(format!("{path}:{}: {marker} left behind", line_of(text, at)));
        }
    }
    if path.ends_with(".rs") {
        let code = blank(text);
        for macro_name in ["todo!", "unimplemented!", "dbg!", "#[ignore]"] {
            for (at, _) in code.match_indices(macro_name) {
                complaints.push(format!("{path}:{}: `{macro_name}` left behind", line_of(&code, at)));
            }
        }
        for name in ["debug_assert!", "debug_assert_eq!", "debug_assert_ne!"] {
            for at in words(&code, name) {
                let line = line_of(&code, at);
                complaints.push(format!("{path}:{line}: the tests do not run `{name}`; use `bugs::EXTRA_CHECKS`"));
            }
        }
    }
    complaints
}

fn purity(path: &str, text: &str) -> Vec<Complaint> {
    let pure = PURE.iter().any(|folder| path.starts_with(folder)) && !path.ends_with("/main.rs");
    if !pure || is_test_file(path) {
        return Vec::new();
    }
    let code = without_tests(&blank(text));
    let mut complaints = Vec::new();
    for (name, instead) in IMPURE {
        for at in words(&code, name) {
            complaints.push(format!("{path}:{}: `{name}` in a pure module; use {instead}", line_of(&code, at)));
        }
    }
    complaints
}

/// Two files write to the standard streams, and escape what a terminal would obey.
fn streams(path: &str, text: &str) -> Vec<Complaint> {
    if !is_of_binary(path)
        || is_test_file(path)
        || ["crates/cli/src/terminal/output.rs", "crates/telemetry/src/log_lines.rs"].contains(&path)
    {
        return Vec::new();
    }
    let code = without_tests(&blank(text));
    let writes = ["print!(", "println!(", "stdout().lock", "stdout().write", "stderr().lock", "stderr().write"];
    let writes = writes.into_iter().chain(["stdout(),", "stderr(),"]);
    let found = writes.flat_map(|write| code.match_indices(write).map(|(at, _)| line_of(&code, at)));
    found
        .map(|line| format!("{path}:{line}: writes to a stream; use `terminal::print` or `log_lines::print`"))
        .collect()
}

/// Only `crates/platform` knows the operating system. The client is published without it, and chooses its own clock.
fn platform(path: &str, text: &str) -> Vec<Complaint> {
    let is_product =
        ["crates/storage/src/", "protocol/src/"].iter().chain(BINARY).chain(PURE).any(|it| path.starts_with(it));
    if !is_product || !path.ends_with(".rs") || is_test_file(path) || path == "protocol/src/client/clock.rs" {
        return Vec::new();
    }
    let product = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    let marks = ["\"/proc", "\"/sys", "\"/dev/shm", "target_os", "target_vendor", "os::linux", "libc::", "Boottime"];
    let found = marks.iter().flat_map(|mark| product.match_indices(mark));
    found.map(|(at, mark)| format!("{path}:{}: `{mark}` belongs in crates/platform", line_of(text, at))).collect()
}

fn layers(path: &str, text: &str) -> Vec<Complaint> {
    let Some((layers, module)) = LAYERS.iter().find_map(|layers| Some((layers, module_of(layers.folder, path)?)))
    else {
        return Vec::new();
    };
    if matches!(module, "lib" | "main") || !path.ends_with(".rs") {
        return Vec::new();
    }
    let Some((_, allowed)) = layers.modules.iter().find(|(name, _)| *name == module) else {
        return vec![format!("{path}: module `{module}` has no line in the table of layers")];
    };
    if is_test_file(path) {
        return Vec::new();
    }
    let code = without_tests(&blank(text));
    let mut complaints = Vec::new();
    for at in words(&code, "crate::") {
        for used in names_after(&code[at + "crate::".len()..]) {
            if used != module && !allowed.contains(&used) {
                complaints.push(format!("{path}:{}: `{module}` may not use `{used}`", line_of(&code, at)));
            }
        }
    }
    complaints
}

/// Only the replica uses its parts, and no other module of its crate uses the replica.
fn replica_parts(path: &str, text: &str) -> Vec<Complaint> {
    const FOLDER: &str = "crates/replica/src/";
    const PARTS: &[&str] =
        &["admission", "bodies", "cache_node", "durability", "ephemeral", "health", "leader", "membership", "requests"];
    let Some(module) = module_of(FOLDER, path).filter(|module| !["lib", "replica"].contains(module)) else {
        return Vec::new();
    };
    if !path.ends_with(".rs") || is_test_file(path) {
        return Vec::new();
    }
    let code = without_tests(&blank(text));
    let mut complaints = Vec::new();
    // In the top file of a module, `super` is the crate too.
    let is_top = [".rs", "/mod.rs"].iter().any(|end| path == format!("{FOLDER}{module}{end}"));
    let relative = if is_top { "super::" } else { "super::super::" };
    for (at, prefix) in code.match_indices("crate::").chain(code.match_indices(relative)) {
        for used in names_after(&code[at + prefix.len()..]) {
            if used.eq_ignore_ascii_case("replica") || (used != module && PARTS.contains(&used)) {
                complaints
                    .push(format!("{path}:{}: `{module}` may not use `{used}`: leave a handoff", line_of(&code, at)));
            }
        }
    }
    complaints
}

fn layers_across_crates(path: &str, text: &str) -> Vec<Complaint> {
    let Some((_, names)) = FORBIDDEN.iter().find(|(folder, _)| path.starts_with(folder)) else { return Vec::new() };
    if !path.ends_with(".rs") || is_test_file(path) {
        return Vec::new();
    }
    let code = without_tests(&blank(text));
    let found = names.iter().flat_map(|name| words(&code, name).map(move |at| (at, name)));
    found.map(|(at, name)| format!("{path}:{}: may not use `{name}`", line_of(&code, at))).collect()
}

/// Users filter the log by targets such as `trine::tls`. The default target would change when a file moves.
fn log_targets(path: &str, text: &str) -> Vec<Complaint> {
    if !is_of_binary(path) || !path.ends_with(".rs") {
        return Vec::new();
    }
    let code = blank(text);
    let events = ["error!(", "warn!(", "info!(", "debug!(", "trace!(", "event!("]
        .iter()
        .flat_map(|name| code.match_indices(name));
    let untargeted = events.filter(|(at, name)| !code[at + name.len()..].trim_start().starts_with("target:"));
    untargeted
        .map(|(at, _)| format!("{path}:{}: give the event a `target:` below `trine::`", line_of(&code, at)))
        .collect()
}

/// The first names of a path, or of each path of a `{a::b, c}` list.
fn names_after(path: &str) -> Vec<&str> {
    let name = |path: &'_ str| path.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(path.len());
    if !path.starts_with('{') {
        return vec![&path[..name(path)]];
    }
    let mut names = Vec::new();
    let (mut depth, mut expects) = (0, false);
    for (at, c) in path.char_indices() {
        match c {
            '{' => (depth, expects) = (depth + 1, depth == 0),
            '}' if depth == 1 => break,
            '}' => depth -= 1,
            ',' => expects = depth == 1,
            c if expects && !c.is_whitespace() => {
                names.push(&path[at..at + name(&path[at..])]);
                expects = false;
            }
            _ => {}
        }
    }
    names
}

/// A rule, by its name.
pub(super) type Rule = (&'static str, fn(&str, &str) -> Vec<Complaint>);

pub(super) const RULES: &[Rule] = &[
    ("file length", file_length),
    ("function length", function_length),
    ("leftovers", leftovers),
    ("purity", purity),
    ("streams", streams),
    ("platform", platform),
    ("layers", layers),
    ("parts of a replica", replica_parts),
    ("layers across crates", layers_across_crates),
    ("log targets", log_targets),
    ("modules", layout::modules),
    ("unit tests", layout::unit_tests),
    ("stages", layout::stages),
    ("full forms", layout::full_forms),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_two_files_write_to_the_standard_streams() {
        for sample in ["fn a() { eprintln!(); }", "fn a() { writeln!(std::io::stdout(), \"a\"); }"] {
            assert_eq!(
                (
                    streams("crates/cli/src/commands/cache.rs", sample).len(),
                    streams("crates/cli/src/terminal/output.rs", sample).len()
                ),
                (1, 0)
            );
        }
    }

    #[test]
    fn only_one_crate_knows_the_operating_system() {
        for sample in ["read(\"/proc/meminfo\")", "#[cfg(target_os = \"linux\")]"] {
            assert_eq!(["src/a.rs", "crates/platform/src/a.rs"].map(|path| platform(path, sample).len()), [1, 0]);
        }
    }

    #[test]
    fn a_long_file_is_found() {
        assert_eq!(file_length("src/a.rs", &"\n".repeat(900)).len(), 0);
        assert_eq!(file_length("src/a.rs", &"\n".repeat(901)).len(), 1);
        assert_eq!(file_length("notes.md", &"\n".repeat(901)).len(), 0);
    }

    #[test]
    fn a_long_function_is_found_and_counted_from_fn_to_brace() {
        let function = |lines: usize| {
            format!("impl A {{\n    pub fn long(a: [u8; 4]) -> B {{\n{}    }}\n}}\n", "    x;\n".repeat(lines - 2))
        };
        assert_eq!(function_length("a.rs", &function(90)), [""; 0]);
        assert_eq!(function_length("a.rs", &function(91)), ["a.rs:2: fn long has 91 lines, over 90"]);
        let declared = format!("trait A {{ fn short(); }}\nstruct B {{\n{}}}\n", "a: u8,\n".repeat(200));
        assert_eq!(function_length("a.rs", &declared), [""; 0]);
    }

    #[test]
    fn leftovers_are_found_in_code_and_in_prose() {
        let bad = [
            concat!("// TO", "DO later"),
            concat!("FIX", "ME"),
            "todo!()",
            "unimplemented!()",
            "dbg!(x)",
            "#[ignore]",
            "debug_assert!(x)",
        ];
        for sample in bad {
            assert_eq!(leftovers("a.rs", sample).len(), 1, "{sample}");
        }
        assert_eq!(leftovers("a.rs", "let a = \"dbg!\"; // todo! in passing\n#[ignore = \"takes an hour\"]"), [""; 0]);
    }

    #[test]
    fn clocks_chance_and_unordered_maps_are_found_in_pure_modules_only() {
        for (name, _) in IMPURE {
            let sample = format!("use std::{name};");
            assert_eq!(purity("crates/raft/src/log/mod.rs", &sample).len(), 1, "{name}");
            assert_eq!(purity("src/node/mod.rs", &sample).len(), 0, "{name}");
        }
        assert_eq!(
            purity("crates/lock/src/state.rs", "// no HashMap\n#[cfg(test)]\nmod tests { use std::fs; }\n"),
            [""; 0]
        );
        assert_eq!(purity("crates/lock/src/state.rs", "struct InstantOf; fn brand() {}"), [""; 0]);
    }

    #[test]
    fn a_wrong_import_is_found() {
        let bad = [
            ("crates/primitives/src/ledger/mod.rs", "use crate::record::Change;"),
            ("crates/queue/src/request/mod.rs", "use crate::{rules::Rules, store::{Message, Queue}};"),
            ("src/native/mod.rs", "fn f() { crate::node::start() }"),
            ("crates/primitives/src/novelty.rs", ""),
        ];
        for (path, sample) in bad {
            assert_eq!(layers(path, sample).len(), 1, "{path}");
        }
        let good = [
            ("src/native/mod.rs", "// see crate::node\nuse crate::native::peer;"),
            ("src/cli.rs", "use crate::{commands::serve, node::{run, Ports}};"),
            ("src/native/mod.rs", "#[cfg(test)]\nmod tests { use crate::node::Node; }"),
            ("src/main.rs", "use trine::node;"),
        ];
        for (path, sample) in good {
            assert_eq!(layers(path, sample), [""; 0], "{path}");
        }
    }

    #[test]
    fn a_wrong_import_from_another_crate_is_found() {
        let found = |path| layers_across_crates(path, "use trine_cli::terminal;").len();
        assert_eq!(["src/node/startup/run.rs", "src/commands/serve.rs"].map(found), [1, 0]);
        assert_eq!(layers_across_crates("crates/http/src/a.rs", "use trine_settings::Secret;").len(), 1);
    }

    #[test]
    fn an_event_names_its_target() {
        let found = |sample| log_targets("crates/http/src/a.rs", sample).len();
        assert_eq!(["tracing::warn!(%error);", "tracing::warn!(\n target: LOG_TARGET, %error);"].map(found), [1, 0]);
    }

    #[test]
    fn a_part_of_a_replica_uses_no_other() {
        let sample = "use crate::{Replica, bodies::Bodies, group::Group, leader::Leadership};";
        assert_eq!(replica_parts("crates/replica/src/leader/a.rs", sample).len(), 2);
        assert_eq!(replica_parts("crates/replica/src/replica/a.rs", sample).len(), 0);
    }
}

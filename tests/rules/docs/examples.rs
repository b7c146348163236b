//! Runs the examples of the pages on the programs of this checkout. `follow.py` has the rules.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;

use trine_repo_checks::{Page, root};
use trine_testkit::ports::CLIENT;
use trine_testkit::sandbox::Sandbox;
use trine_testkit::{process, python};

/// Runs a line of shell with the programs of a reader in the path, and a Python with these modules. Returns
/// what it prints.
fn as_a_reader(modules: &[&str], line: &str) -> String {
    let (python, sandbox) = (python::with(modules), Sandbox::new(env!("CARGO_BIN_EXE_trine")));
    let path = std::env::var("PATH").expect("a path");
    for (name, arguments) in [("python3", ""), ("trine-worker", "-m trine.worker")] {
        let file = sandbox.folder().join(name);
        // In the reader's path, a bare `python3` would be this script again.
        let found = format!("$(PATH='{path}'; command -v '{}')", python.display());
        std::fs::write(&file, format!("#!/bin/sh\nexec \"{found}\" -B {arguments} \"$@\"\n")).expect("a script");
        std::fs::set_permissions(&file, Permissions::from_mode(0o755)).expect("a program");
    }
    let built = sandbox.trine().parent().expect("the binary lies in a folder");
    let ended = process::command_with_default_signals("bash")
        .args(["-c", &format!("exec 2>&1; {line}")])
        .current_dir(root())
        .env("PATH", format!("{}:{}:{path}", sandbox.folder().display(), built.display()))
        .env("PYTHONPATH", python::package().join("src"))
        .env("PORT_OFFSET", (sandbox.address(CLIENT, 1).port() - CLIENT).to_string())
        .output()
        .expect("a shell");
    let printed = String::from_utf8_lossy(&ended.stdout).into_owned();
    assert!(ended.status.success(), "{printed}");
    printed
}

/// Runs the examples of the pages whose names are `chosen`.
fn follow(modules: &[&str], chosen: fn(&str) -> bool) {
    let pages = Vec::from_iter(Page::all().into_iter().map(|page| page.name).filter(|name| chosen(name))).join(" ");
    let printed =
        as_a_reader(modules, &format!("python3 tests/rules/docs/follow.py --port-offset $PORT_OFFSET {pages}"));
    let commands = printed.split(' ').next().and_then(|count| count.parse::<u32>().ok());
    assert!(commands >= Some(100), "{printed}");
}

/// The page on frameworks counts as a recipe, because it needs their modules.
fn is_recipe(page: &str) -> bool {
    page.starts_with("docs/recipes/") || page == "docs/clients/python-frameworks.md"
}

#[test]
#[ignore = "needs curl, jq, and Python with msgpack"]
fn examples_print_what_the_pages_show() {
    follow(&["msgpack"], |page| !is_recipe(page));
}

#[test]
#[ignore = "slow: needs HAProxy, Postgres, and the frameworks that .ci/python installs"]
fn recipes_print_what_their_pages_show() {
    follow(
        &[
            "msgpack",
            "celery",
            "django",
            "fastapi",
            "flask_caching",
            "flask_session",
            "httpx2",
            "psycopg",
            "taskiq",
            "uvicorn",
        ],
        is_recipe,
    );
}

#[test]
#[ignore = "needs Python with msgpack"]
fn a_wrong_example_is_found() {
    as_a_reader(&["msgpack"], "cd tests/rules/docs && python3 -m unittest test_follow.Follow");
}

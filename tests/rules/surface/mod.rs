//! The stable interface: commands, flags and exit codes, fields of `--json`, routes, metrics, services of compose, values of
//! the chart.
//!
//! `released.txt` lists the surface of the newest release, 0.5.0, one fact a line. Each line must stay true. If a release
//! removes something on purpose, delete its lines, and give the changelog an upgrade step.
//! `TRINE_LIST_SURFACE=/path/to/trine cargo test --test all surface::` writes the listing of a binary to `list.txt`. Some facts depend
//! on the moment: a release lists what several runs have in common.

mod chart;
mod command_line;
mod compose;
mod running;

use std::collections::BTreeSet;
use std::path::Path;

use crate::TRINE;

/// Facts, each a line.
type Facts = BTreeSet<String>;

async fn surface(trine: &Path) -> Facts {
    let mut facts = command_line::facts(trine);
    facts.extend(running::facts(trine).await);
    facts.extend(compose::facts());
    facts.extend(chart::facts());
    facts
}

#[tokio::test]
async fn nothing_leaves_the_surface_that_programs_rely_on() {
    if let Some(trine) = std::env::var_os("TRINE_LIST_SURFACE") {
        let facts = Vec::from_iter(surface(Path::new(&trine)).await);
        std::fs::write("list.txt", facts.join("\n") + "\n").expect("the listing is written");
        return;
    }
    let facts = surface(Path::new(TRINE)).await;
    let released = include_str!("released.txt");
    let gone: Vec<&str> = released.lines().filter(|fact| !facts.contains(*fact)).collect();
    assert!(gone.is_empty(), "programs rely on these, which are gone: {gone:#?}");
}

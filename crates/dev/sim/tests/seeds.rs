//! Runs whole clusters under many seeds and checks every promise in each.
//!
//! - `cargo test -p trine-sim --test seeds` runs 16 seeds, or with `TRINE_SEEDS=n` that many. The full form runs 1,000.
//! - `TRINE_FIRST_SEED=n` begins with another seed than 0.
//! - `TRINE_SEED=n` runs one seed and prints its trace (with `-- --nocapture`).
//!
//! Each bug of [`BANK`] must be found by its seed, or by one of the next.

use std::collections::BTreeMap;
use std::io::Write;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use trine_primitives::bugs::Bug;
use trine_primitives::marks::Rare;
use trine_primitives::testing::short_or_full;
use trine_protocol::Command;
use trine_protocol::command::AnsweredBy;
use trine_replica::Timing;
use trine_sim::{BANK, Case, MODELLED, Mistakes, Options, Report, Swarm, fault_names};

/// How many rare branches a run of hundreds of seeds may miss.
const MARKS_MISSED_MAX: usize = 12;
/// One seed in so many runs twice, and both runs must leave the same trace.
const RERUN_EVERY: u64 = 100;
/// How many seeds are tried for a planted bug. The rarest bugs take a few thousand.
const SEARCHED_SEEDS_MAX: u64 = 10_000;
/// How many seeds are tried until workflows have reached what a test is about.
const SEARCHED_WORKFLOWS_MAX: u64 = 200;

fn from_environment(name: &str) -> Option<u64> {
    let value = std::env::var(name).ok()?;
    Some(value.parse().unwrap_or_else(|_| panic!("{name}={value} is no number")))
}

#[expect(clippy::disallowed_methods, reason = "how long the test takes is no input of the simulation")]
fn now() -> Instant {
    Instant::now()
}

/// The totals of many runs.
#[derive(Default)]
struct Totals {
    runs: u64,
    events: u64,
    answered: u64,
    failed: u64,
    read_hits: u64,
    elections: u64,
    with_leader_change: u64,
    virtual_us: u64,
    /// How often each fault struck and each rare branch ran.
    reached: BTreeMap<&'static str, u64>,
}

impl Totals {
    fn add(&mut self, report: &Report) {
        self.runs += 1;
        self.events += report.events;
        self.answered += report.answered;
        self.failed += report.failed.values().sum::<u64>();
        self.read_hits += report.read_hits;
        self.elections += report.elections;
        self.with_leader_change += u64::from(report.leader_changes_under_load > 0);
        self.virtual_us += report.virtual_us;
        for (name, count) in report.faults.iter().chain(&report.marks) {
            *self.reached.entry(name).or_default() += count;
        }
    }

    /// The names that no run has reached.
    fn never(&self, names: impl IntoIterator<Item = &'static str>) -> Vec<&'static str> {
        names.into_iter().filter(|name| !self.reached.contains_key(name)).collect()
    }

    fn print(&self, took: Duration) {
        let mean = |of: u64| of / self.runs.max(1);
        println!(
            "{} seeds in {:.1} s, {:.0} events/s: on average {} events, {} operations answered and {} not, {} read hits, \
             {} elections, {:.1} s of virtual time; {} % with a leader change under load",
            self.runs,
            took.as_secs_f64(),
            self.events as f64 / took.as_secs_f64(),
            mean(self.events),
            mean(self.answered),
            mean(self.failed),
            mean(self.read_hits),
            mean(self.elections),
            mean(self.virtual_us) as f64 / 1e6,
            100 * self.with_leader_change / self.runs.max(1),
        );
    }
}

/// Fails with the last events of the seed and the command that replays it.
fn fail(report: &Report, options: &Options) -> ! {
    let violation = report.violation.as_ref().expect("only a violation fails");
    let again = trine_sim::run(report.seed, &Options { trace: true, ..options.clone() });
    println!("the last events of seed {}:", report.seed);
    for line in again.trace.iter().skip(again.trace.len().saturating_sub(60)) {
        println!("{line}");
    }
    panic!(
        "seed {} at step {}: {}\nreplay: TRINE_SEED={} cargo test -p trine-sim --test seeds every_seed -- --nocapture",
        report.seed, violation.step, violation.what, report.seed
    );
}

#[test]
fn every_seed_keeps_every_promise() {
    match from_environment("TRINE_SEED") {
        Some(seed) => replay(seed),
        None => check(from_environment("TRINE_SEEDS").unwrap_or(short_or_full(16, 1_000))),
    }
}

fn check(seeds: u64) {
    let options = Options::default();
    let first = from_environment("TRINE_FIRST_SEED").unwrap_or(0);
    let next = AtomicU64::new(first);
    let sum = Mutex::new(Totals::default());
    let started = now();
    let failed: Mutex<Option<Report>> = Mutex::new(None);
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= first + seeds || failed.lock().expect("no panic holds it").is_some() {
                        return;
                    }
                    let report = trine_sim::run(seed, &options);
                    if seed % RERUN_EVERY == 0 {
                        let second = trine_sim::run(seed, &options);
                        assert_eq!(report.trace_hash, second.trace_hash, "seed {seed} is not deterministic");
                    }
                    let mut sum = sum.lock().expect("no panic holds it");
                    sum.add(&report);
                    if sum.runs % 500 == 0 {
                        sum.print(started.elapsed());
                    }
                    if report.violation.is_some() {
                        failed.lock().expect("no panic holds it").get_or_insert(report);
                    }
                }
            });
        }
    });
    let sum = sum.into_inner().expect("no panic held it");
    sum.print(started.elapsed());
    if let Some(report) = failed.into_inner().expect("no panic held it") {
        fail(&report, &options);
    }
    if sum.runs >= 100 {
        assert!(sum.events >= 2_000 * sum.runs, "a seed has {} events on average", sum.events / sum.runs);
        assert!(sum.answered >= 200 * sum.runs, "a seed has {} operations on average", sum.answered / sum.runs);
        let changed = 100 * sum.with_leader_change / sum.runs;
        assert!(changed >= 30, "only {changed} % of the seeds see a leader change under load");
        let never = sum.never(fault_names());
        assert!(never.is_empty(), "no seed had these faults: {never:?}");
        // A branch that only one seed in a thousand takes may be missed by these few.
        let never = sum.never(Rare::ALL.iter().map(|branch| branch.text()));
        assert!(never.len() <= MARKS_MISSED_MAX, "no seed took these branches: {never:#?}");
        println!("{} of {} rare branches; never: {never:?}", Rare::ALL.len() - never.len(), Rare::ALL.len());
    }
}

fn replay(seed: u64) {
    let mut report = trine_sim::run(seed, &Options { trace: true, ..Options::default() });
    for line in std::mem::take(&mut report.trace) {
        println!("{line}");
    }
    println!("{report:#?}");
    assert_eq!(report.violation, None);
}

/// The first seed, from that of the case on, whose run fails with the bug planted.
///
/// Almost any change of the replicas changes what a seed does. That says nothing against the simulator, so a stale seed
/// costs a search and not a failure.
fn find(case: &Case) -> Option<u64> {
    let options = case.options();
    for tried in 0..SEARCHED_SEEDS_MAX {
        let seed = case.seed + tried;
        if case.run(seed, &options).violation.is_some() {
            return Some(seed);
        }
        if tried % 100 == 99 {
            tell(&format!("still searching for a seed that finds {}, now at {seed}", case.name));
        }
    }
    None
}

/// Unlike `eprintln!`, this is shown at once, and also if the test passes.
#[expect(clippy::explicit_write, reason = "the test harness captures the macros")]
fn tell(line: &str) {
    writeln!(std::io::stderr(), "{line}").unwrap();
}

/// A seed finds each bug, and passes in the same world without it. The short form tries every thirtieth bug.
#[test]
fn every_bug_of_the_bank_is_found() {
    let check = |case: &Case| {
        let name = case.name;
        let seed = find(case).unwrap_or_else(|| panic!("none of {SEARCHED_SEEDS_MAX} seeds finds {name}"));
        if seed != case.seed {
            tell(&format!("to save this search, give {name} the seed {seed} in bank.rs"));
        }
        let without_bug = trine_sim::run(seed, &case.options());
        assert_eq!(without_bug.violation, None, "replay: trine-sim --world-of {name} --seed {seed} --trace");
    };
    let cases = Mutex::new(BANK.iter().step_by(short_or_full(30, 1)));
    let next_case = || cases.lock().expect("no panic holds it").next();
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| std::iter::from_fn(next_case).for_each(check));
        }
    });
}

#[test]
fn a_bug_with_a_stale_seed_is_still_found() {
    let case = BANK.iter().find(|case| case.bug == Bug::VoteWithoutLogCheck).unwrap();
    let case = Case { seconds: 3, ..*case };
    let stale = (0..100).find(|seed| case.run(*seed, &case.options()).violation.is_none()).unwrap();
    assert!(find(&Case { seed: stale, ..case }) > Some(stale));
}

/// Every bug that can be planted is in [`BANK`] or [`MODELLED`]. A bug that no test looks for proves nothing.
#[test]
fn every_bug_is_in_the_bank() {
    assert!(BANK.len() >= 24, "{} bugs", BANK.len());
    let (by_model, by_seed): (Vec<Bug>, Vec<Bug>) =
        Bug::AREAS.concat().into_iter().partition(|bug| MODELLED.iter().any(|(modelled, _)| modelled == bug));
    let of_the_bank: Vec<Bug> = BANK.iter().map(|case| case.bug).collect();
    let of_the_model: Vec<Bug> = MODELLED.iter().map(|(bug, _)| *bug).collect();
    assert_eq!((by_seed, by_model), (of_the_bank, of_the_model));
}

#[test]
fn a_node_that_goes_back_while_the_level_rises_stops_and_the_cluster_recovers() {
    let adjust = |swarm: &mut Swarm| (swarm.two_versions, swarm.hazards.goes_back) = (true, true);
    let options = Options { adjust: Some(adjust), trace: true, ..Options::default() };
    let has_a_stop = |seed: &u64| {
        let report = trine_sim::run(*seed, &options);
        assert_eq!(report.violation, None, "seed {seed}");
        report.trace.iter().any(|line| line.contains("is too old") && line.contains("cannot read entry"))
    };
    let stops = short_or_full(1, 5);
    assert_eq!((0..50).filter(has_a_stop).take(stops).count(), stops, "too few seeds stop a node at a newer entry");
}

#[test]
#[ignore = "simulation: runs until it has tested every rule"]
fn receives_and_moves_keep_every_promise() {
    check_worlds(&[(Bug::QueueNotRequired, 16), (Bug::PackOutOfOrder, 3)], 3);
}

#[test]
#[ignore = "simulation: runs until it has tested every rule"]
fn every_job_gets_its_turn_and_every_move_ends() {
    check_worlds(&[(Bug::MoveDropsLimits, 6), (Bug::NewTenantsGoFirst, 4)], 8);
}

#[test]
#[ignore = "simulation: runs until it has tested every rule"]
fn each_job_is_in_one_place_and_every_transfer_arrives() {
    check_worlds(&[(Bug::RepeatedBatchStored, 40)], 21);
}

#[test]
#[ignore = "simulation: runs until it has tested every rule"]
fn steps_keep_their_outcomes_and_every_workflow_ends() {
    check_worlds(&[(Bug::GivenUpCallRetried, 10)], 15);
}

/// Runs seeds of workflows in a world until each of these faults has struck and each of these rules was tested.
fn check_workflows_in(adjust: fn(&mut Swarm), wanted: &[&str]) {
    let options = Options { adjust: Some(adjust), ..Options::default() };
    let mut missing = wanted.to_vec();
    for seed in 0..SEARCHED_WORKFLOWS_MAX {
        let report = trine_sim::run(seed, &options);
        assert_eq!(report.violation, None, "seed {seed}");
        let is_reached =
            |name: &str| report.rules.get(name).or(report.faults.get(name)).is_some_and(|count| *count > 0);
        missing.retain(|name| !is_reached(name));
        if missing.is_empty() && seed >= short_or_full(3, 30) {
            return;
        }
    }
    panic!("no seed has reached {missing:?}");
}

#[test]
#[ignore = "simulation: runs until values were damaged and restored"]
fn the_data_of_jobs_outlasts_damage_and_a_restore() {
    let adjust = |swarm: &mut Swarm| {
        swarm.use_workflows();
        swarm.use_damage();
        (swarm.process.churn, swarm.spares, swarm.disk.rot, swarm.redis) = (None, 0, None, None);
        swarm.hazards.damaged_bodies = true;
        swarm.mistakes = Some(Mistakes { restore: true, ..Mistakes::default() });
    };
    check_workflows_in(
        adjust,
        &["body damaged", "backup restored", "events read after a move", "value read after a move"],
    );
}

#[test]
#[ignore = "simulation: runs until steps have needed several pages"]
fn steps_with_the_largest_values_are_read_in_pages_and_move() {
    let adjust = |swarm: &mut Swarm| {
        swarm.use_workflows();
        swarm.large_values = true;
        swarm.bounds = Timing { checkpoint_entries: 50, ..Timing::default() };
    };
    check_workflows_in(adjust, &["steps in several pages", "known step left out", "move with outcomes"]);
}

/// Whether the simulator has to send a command. A new row of the command table counts, unless it is among the reads.
fn changes_a_replica(command: Command) -> bool {
    macro_rules! commands {
        ($($name:ident -> $answer:ident;)*) => { [$(Command::$name),*] };
    }
    let reads = trine_protocol::rows!(Read, commands);
    let other_reads = [Command::Explain, Command::GetTtl, Command::ListOwnersAway];
    // The server splits these into other commands, so no replica gets them.
    let split = [Command::MultiGet, Command::MultiPut, Command::DeletePrefix];
    let is_of_server = matches!(command.answered_by(), AnsweredBy::Node | AnsweredBy::Connection);
    !is_of_server && !reads.contains(&command) && !other_reads.contains(&command) && !split.contains(&command)
}

#[test]
#[ignore = "simulation: runs until it has sent every command"]
fn every_command_that_changes_state_is_sent() {
    let mut unsent = Vec::from_iter(Command::ALL.iter().copied().filter(|command| changes_a_replica(*command)));
    let worlds = [Bug::GivenUpCallRetried, Bug::RepeatedBatchStored, Bug::QueueNotRequired];
    let of_worlds = (0..3).flat_map(|seed| worlds.map(|bug| run_in_world_of(bug, seed)));
    let as_drawn = (0..1_000).map(|seed| trine_sim::run(seed, &Options::default()));
    for report in of_worlds.chain(as_drawn) {
        unsent.retain(|command| !report.commands.contains(command));
        if unsent.is_empty() {
            return;
        }
        println!("unsent after seed {}: {unsent:?}", report.seed);
    }
    panic!("no workload sends {unsent:?}: see 'Add it to the simulator' in CONTRIBUTING.md");
}

/// The short form of the test of the bank may leave these bugs out.
#[test]
fn the_bugs_of_the_barrier_are_found_in_old_logs() {
    for bug in [Bug::BarrierOnlyInFirstGroup, Bug::OldEntriesUnderNewRules] {
        let seed = find(case_of(bug)).unwrap_or_else(|| panic!("no seed finds {bug:?}"));
        run_in_world_of(bug, seed);
    }
}

#[test]
fn logs_of_every_old_level_keep_their_messages() {
    for seed in 0..short_or_full(6, 200) {
        run_in_world_of(Bug::OldEntriesUnderNewRules, seed);
    }
}

/// The short form of the tests of moves, of progress and of steps.
#[test]
fn a_seed_each_with_moves_tenants_and_steps_keeps_every_promise() {
    for bug in [Bug::QueueNotRequired, Bug::MoveDropsLimits, Bug::GivenUpCallRetried] {
        assert!(!run_in_world_of(bug, 0).rules.is_empty(), "no rule was tested in the world of {bug:?}");
    }
}

#[test]
fn the_loss_of_a_last_copy_is_reported() {
    for seed in 0..short_or_full(1, 20) {
        run_in_world_of(Bug::LossNotReported, seed);
    }
}

fn case_of(bug: Bug) -> &'static Case {
    BANK.iter().find(|case| case.bug == bug).expect("it is in the bank")
}

/// Runs a seed in the world of a bug, without that bug, and checks that it passes.
fn run_in_world_of(bug: Bug, seed: u64) -> Report {
    let world = case_of(bug);
    let report = trine_sim::run(seed, &world.options());
    assert_eq!(report.violation, None, "replay: trine-sim --world-of {} --seed {seed} --trace", world.name);
    report
}

/// Runs so many seeds in the world of each bug, without the bug, and again with the next seeds until so many rules
/// were put to the test.
fn check_worlds(worlds: &[(Bug, u64)], rules: usize) {
    let mut reached: BTreeMap<&str, u64> = BTreeMap::new();
    for round in 0..10 {
        for &(bug, seeds) in worlds {
            for seed in round * seeds..(round + 1) * seeds {
                let report = run_in_world_of(bug, seed);
                report.rules.into_iter().for_each(|(rule, count)| *reached.entry(rule).or_default() += count);
            }
        }
        println!("{reached:?}");
        if reached.values().filter(|count| **count >= 5).count() == rules {
            return;
        }
    }
    panic!("a rule is hardly tested: {reached:?}");
}

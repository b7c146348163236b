//! `trine-sim` simulates whole clusters on a virtual clock, seed after seed, on all CPUs.
//!
//! ```text
//!   trine-sim --seeds 50000 --start 0      checks every promise in each seed; exits with 1 at the first broken one
//!   trine-sim --seeds 50000 --keep-going   goes on past failing seeds, and lists them
//!   trine-sim --seeds 10000 --outages      gives each seed one lasting fault, and checks availability too
//!   trine-sim --seeds 10000 --transfers    gives each seed moves and topics
//!   trine-sim --seeds 10000 --workflows    gives each seed jobs with steps, signals and calls
//!   trine-sim --seeds 10000 --zones        gives each seed zones and lasting deaths, and checks the planner
//!   trine-sim --seeds 10000 --damage       gives each seed damaged bodies, and most a damaged log
//!   trine-sim --seed 4711 --trace          runs one seed, one line per event
//!   trine-sim --bugs                       plants each known bug and counts the seeds until one finds it
//! ```
//!
//! A failure prints its seed, what is wrong, and the command that replays it. [`trine_sim`] explains what a seed
//! decides.
//!
//! Progress is a bar if standard error is a terminal, else a plain line every few seconds. At the end the command
//! prints how often each rare branch of the code ran ([`trine_primitives::marks`]), and which branches, kinds of messages and
//! faults no seed reached.

use std::collections::{BTreeMap, BTreeSet};
use std::io::IsTerminal as _;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use clap::Parser;
use indicatif::{ProgressBar, ProgressStyle};
use trine_primitives::marks::Rare;
use trine_sim::{BANK, Case, KINDS, Options, Report, fault_names};

/// A run spends much of its time on small allocations.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// One seed in so many runs twice, and both runs must leave the same trace.
const RERUN_EVERY: u64 = 100;
/// Time between two updates of the bar, or between two lines if there is no bar.
const DRAW_EVERY: Duration = Duration::from_millis(250);
const PRINT_EVERY: Duration = Duration::from_secs(5);
/// How many lines of the trace a failure prints.
const LAST_LINES: usize = 60;

/// Simulates whole clusters, one per seed.
#[derive(Debug, Parser)]
#[command(version)]
struct Arguments {
    /// Number of seeds to run; with --bugs, the number within which each bug must be found.
    #[arg(long, default_value_t = 10_000)]
    seeds: u64,
    /// First seed.
    #[arg(long, default_value_t = 0)]
    start: u64,
    /// Run only this seed and print its report.
    #[arg(long, conflicts_with_all = ["seeds", "start", "bugs"])]
    seed: Option<u64>,
    /// With --seed: print one line per event.
    #[arg(long, requires = "seed")]
    trace: bool,
    /// Plant one known bug after the other, and look for a seed that finds it.
    #[arg(long)]
    bugs: bool,
    /// With --bugs or --seed: plant only this bug, named as in `trine_primitives::bugs`.
    #[arg(long)]
    bug: Option<String>,
    /// Plant no bug, but run in the worlds in which the one of this name is looked for.
    #[arg(long, conflicts_with_all = ["bugs", "bug"])]
    world_of: Option<String>,
    /// Give every seed a single lasting fault, and check that clients are served. Otherwise one seed in ten has one.
    #[arg(long, conflicts_with_all = ["bugs", "bug", "world_of"])]
    outages: bool,
    /// Give every seed moves and topics, and check that each job is in one place. Otherwise one seed in six has them.
    #[arg(long, conflicts_with_all = ["bugs", "bug", "world_of", "outages"])]
    transfers: bool,
    /// Give every seed jobs with steps, signals and calls. Otherwise one seed in twelve has them.
    #[arg(long, conflicts_with_all = ["bugs", "bug", "world_of", "outages", "transfers"])]
    workflows: bool,
    /// Give every seed zones and lasting deaths, and check the planner. Otherwise one seed in twelve has them.
    #[arg(long, conflicts_with_all = ["bugs", "bug", "world_of", "outages", "transfers", "workflows"])]
    zones: bool,
    /// Give every seed damaged bodies, and most a node that has to rebuild itself.
    #[arg(long, conflicts_with_all = ["bugs", "bug", "world_of", "outages", "transfers", "zones"])]
    damage: bool,
    /// Go on past failing seeds: print a line for each, and list them at the end.
    #[arg(long, conflicts_with_all = ["seed", "bugs", "bug"])]
    keep_going: bool,
    /// Number of threads; 0 means one per CPU.
    #[arg(long, default_value_t = 0)]
    threads: usize,
}

#[expect(clippy::disallowed_methods, reason = "how long it takes is no input of the simulation")]
fn now() -> Instant {
    Instant::now()
}

/// The totals of many runs.
#[derive(Default)]
struct Totals {
    /// The seeds that `--keep-going` went past.
    failing: BTreeSet<u64>,
    runs: u64,
    events: u64,
    checked: u64,
    elections: u64,
    virtual_us: u64,
    /// How often each kind of message arrived, each fault struck and each rare branch ran.
    reached: BTreeMap<&'static str, u64>,
    /// The rules of moves, transfers and steps among those.
    rules: BTreeSet<&'static str>,
}

impl Totals {
    fn add(&mut self, report: &Report) {
        self.runs += 1;
        self.events += report.events;
        // Refused operations are checked as well: they must never take effect.
        self.checked += report.answered + report.failed.values().sum::<u64>();
        self.elections += report.elections;
        self.virtual_us += report.virtual_us;
        self.rules.extend(report.rules.keys());
        for (name, count) in report.delivered.iter().chain(&report.faults).chain(&report.marks).chain(&report.rules) {
            *self.reached.entry(name).or_default() += count;
        }
    }

    fn line(&self, took: Duration) -> String {
        let seconds = took.as_secs_f64().max(1e-9);
        format!(
            "{} seeds in {seconds:.0} s: {:.0} events/s, {:.2} simulated hours/s, {} operations checked, {} elections",
            self.runs,
            self.events as f64 / seconds,
            self.virtual_us as f64 / 3.6e9 / seconds,
            self.checked,
            self.elections,
        )
    }

    /// Prints how often each of these names was reached, the rarest first, and last those that never were.
    fn print(&self, title: &str, names: impl IntoIterator<Item = &'static str>) {
        let count = |name: &'static str| (self.reached.get(name).copied().unwrap_or(0), name);
        let mut counts: Vec<(u64, &str)> = names.into_iter().map(count).collect();
        counts.sort_unstable();
        let never = counts.partition_point(|(count, _)| *count == 0);
        println!("{title}, and how often:");
        for (count, name) in &counts[never..] {
            println!("{count:>12}  {name}");
        }
        for (_, name) in &counts[..never] {
            println!("       never  {name}");
        }
    }
}

/// Shows the progress on standard error.
struct Progress {
    bar: Option<ProgressBar>,
    started: Instant,
    /// When the progress was shown last.
    last_shown: Mutex<Instant>,
}

impl Progress {
    fn new(seeds: u64) -> Self {
        // `wide_msg` is cut to the width of the terminal. A line that wraps could not be drawn over.
        let style = ProgressStyle::with_template("{bar:30} {pos}/{len} {wide_msg}").expect("a constant template");
        let bar = std::io::stderr().is_terminal().then(|| ProgressBar::new(seeds).with_style(style));
        Self { bar, started: now(), last_shown: Mutex::new(now()) }
    }

    /// Reports that `seeds` seeds are done, with `line` as the summary, unless the last report is too recent.
    fn update(&self, seeds: u64, line: impl FnOnce(Duration) -> String) {
        let mut last_shown = locked(&self.last_shown);
        if last_shown.elapsed() < if self.bar.is_some() { DRAW_EVERY } else { PRINT_EVERY } {
            return;
        }
        *last_shown = now();
        let line = line(self.started.elapsed());
        match &self.bar {
            Some(bar) => {
                bar.set_position(seeds);
                bar.set_message(line);
            }
            None => eprintln!("{line}"),
        }
    }

    /// Removes the bar and returns the time since the start.
    fn end(&self) -> Duration {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
        self.started.elapsed()
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Runs `run` for every seed on all threads until one returns something.
fn sweep<T: Send>(arguments: &Arguments, run: impl Fn(u64) -> Option<T> + Sync) -> Option<T> {
    let available = std::thread::available_parallelism().map_or(1, usize::from);
    let threads = if arguments.threads == 0 { available } else { arguments.threads };
    let next = AtomicU64::new(arguments.start);
    let stop = AtomicBool::new(false);
    let found = Mutex::new(None);
    let end = arguments.start.saturating_add(arguments.seeds);
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                while !stop.load(Ordering::Relaxed) {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= end {
                        return;
                    }
                    if let Some(result) = run(seed) {
                        stop.store(true, Ordering::Relaxed);
                        locked(&found).get_or_insert(result);
                    }
                }
            });
        }
    });
    found.into_inner().unwrap_or_else(PoisonError::into_inner)
}

fn explain(report: &Report, what: &str, flags: &str) {
    for line in report.trace.iter().skip(report.trace.len().saturating_sub(LAST_LINES)) {
        println!("{line}");
    }
    println!("seed {}: {what}", report.seed);
    println!("replay: cargo run --release -p trine-sim -- --seed {} --trace{flags}", report.seed);
}

/// Checks every promise under many seeds.
fn check(arguments: &Arguments, options: &Options) -> ExitCode {
    let progress = Progress::new(arguments.seeds);
    let sum = Mutex::new(Totals::default());
    let failed = sweep(arguments, |seed| {
        let report = trine_sim::run(seed, options);
        let differs = seed % RERUN_EVERY == 0 && trine_sim::run(seed, options).trace_hash != report.trace_hash;
        let mut sum = locked(&sum);
        sum.add(&report);
        progress.update(sum.runs, |took| sum.line(took));
        let what = report.violation.as_ref().map(|violation| violation.what.clone());
        let what = differs.then(|| "two runs of this seed differ".to_owned()).or(what)?;
        if !arguments.keep_going {
            return Some((report, what));
        }
        println!("seed {seed}: {}", what.lines().take(2).collect::<String>());
        sum.failing.insert(seed);
        None
    });
    let took = progress.end();
    let sum = &*locked(&sum);
    if let Some((report, what)) = failed {
        let again = trine_sim::run(report.seed, &Options { trace: true, ..options.clone() });
        let world = arguments.world_of.as_ref().map(|name| format!(" --world-of {name}"));
        let world = world.or(arguments.outages.then(|| " --outages".to_owned()));
        let world = world.or(arguments.transfers.then(|| " --transfers".to_owned()));
        let world = world.or(arguments.workflows.then(|| " --workflows".to_owned()));
        let world = world.or(arguments.zones.then(|| " --zones".to_owned()));
        let world = world.or(arguments.damage.then(|| " --damage".to_owned()));
        explain(&again, &what, &world.unwrap_or_default());
        println!("{}, then this one failed", sum.line(took));
        return ExitCode::FAILURE;
    }
    sum.print("messages", KINDS.iter().copied());
    sum.print("faults", fault_names());
    sum.print("rules of moves, transfers and steps", sum.rules.iter().copied());
    sum.print("rare branches", Rare::ALL.iter().map(|branch| branch.text()));
    if !sum.failing.is_empty() {
        println!("{}; {} failed: {:?}", sum.line(took), sum.failing.len(), sum.failing);
        return ExitCode::FAILURE;
    }
    println!("{}; every promise kept", sum.line(took));
    ExitCode::SUCCESS
}

/// Runs one seed, with or without a planted bug.
fn replay(arguments: &Arguments, options: &Options, seed: u64, bug: Option<&Case>) -> ExitCode {
    let options = Options { trace: arguments.trace, ..options.clone() };
    let mut report = match bug {
        Some(bug) => bug.run(seed, &options),
        None => trine_sim::run(seed, &options),
    };
    for line in std::mem::take(&mut report.trace) {
        println!("{line}");
    }
    println!("{report:#?}");
    if report.violation.is_some() { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}

/// Looks for seeds that find these bugs.
fn find(arguments: &Arguments, bugs: &[&Case]) -> ExitCode {
    let mut missed = 0;
    println!("{:<36} {:>6} {:>7} {:>8}  precedent", "bug", "found", "seeds", "seconds");
    for bug in bugs {
        let progress = Progress::new(arguments.seeds);
        let options = bug.options();
        let tried = AtomicU64::new(0);
        let found = sweep(arguments, |seed| {
            let so_far = tried.fetch_add(1, Ordering::Relaxed);
            progress.update(so_far, |_| format!("{}: {so_far} seeds so far", bug.name));
            let report = bug.run(seed, &options);
            report.violation.map(|violation| (seed, violation.what))
        });
        let tried = tried.into_inner();
        let took = progress.end().as_secs_f64();
        match found {
            Some((seed, what)) => {
                println!("{:<36} {seed:>6} {tried:>7} {took:>8.1}  {}\n    {what}", bug.name, bug.precedent);
            }
            None => {
                missed += 1;
                println!("{:<36} {:>6} {tried:>7} {took:>8.1}  {}", bug.name, "NEVER", bug.precedent);
            }
        }
    }
    println!("{} of {} found", bugs.len() - missed, bugs.len());
    if missed > 0 { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if (arguments.bugs || arguments.bug.is_some()) && !trine_primitives::bugs::CAN_BE_PLANTED {
        eprintln!("trine-sim: this build cannot plant bugs; build it with `--features bugs`");
        return ExitCode::FAILURE;
    }
    // A panic of a replica is reported with its seed like any other violation, so it prints nothing itself.
    std::panic::set_hook(Box::new(|_| {}));
    let name = arguments.bug.as_ref().or(arguments.world_of.as_ref());
    let named = |bug: &&Case| name.is_none_or(|name| bug.name.eq_ignore_ascii_case(name));
    let bugs: Vec<&Case> = BANK.iter().filter(named).collect();
    if bugs.is_empty() {
        let known: Vec<&str> = BANK.iter().map(|bug| bug.name).collect();
        eprintln!("trine-sim: there is no bug of that name; known are {}", known.join(", "));
        return ExitCode::FAILURE;
    }
    let options = name.map_or_else(
        || Options {
            outage: arguments.outages,
            transfers: arguments.transfers,
            workflows: arguments.workflows,
            zones: arguments.zones,
            damage: arguments.damage,
            ..Options::default()
        },
        |_| bugs[0].options(),
    );
    match arguments.seed {
        Some(seed) => replay(&arguments, &options, seed, arguments.bug.as_ref().map(|_| bugs[0])),
        None if arguments.bugs || arguments.bug.is_some() => find(&arguments, &bugs),
        None => check(&arguments, &options),
    }
}

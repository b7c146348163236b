//! The coherence protocol, model-checked: every order of events within small bounds, on the code that the server runs.
//!
//! The random tests beside this one draw a few of very many paths; the model walks all paths that a start and its
//! budgets allow. It is no second protocol: its state holds [`Agent`](crate::Agent)s,
//! [`Home`](crate::Home)s and the [`Memory`](crate::Memory) of the log, cloned at every step. The model
//! itself is only the world around them (`world`, `log`): a network that delivers in any order or never, journals that
//! lose what was not flushed, a log that commits at any time, elections, clients, and budgets for what may still
//! happen. `step` carries out what agents and homes ask for, in the same order as the server. stateright walks the
//! states, and gives the shortest path to one that breaks a property.
//!
//! # Time
//! There is one clock. The difference between clocks is in how leases are counted; here the two ends of a lease differ
//! by when its messages were handled. The clock moves by an action of its own, to the next instant at which something
//! changes: a retry is due, a lease has expired at its holder or at its home, a new home has waited long enough. The
//! model also chooses when a node checks the clock, so any node may stand still. A new home is elected only when the
//! old one can no longer believe that it leads.
//!
//! # Properties
//! In every state, `step` checks all lines that may be served, as if each were read at that instant, and at every
//! answer:
//!
//! - no line that may be served, and no answer, is older than what anybody has seen; a node that may write is alone;
//! - a write is newer than everything that was seen before it, and a version has one value;
//! - a value that was seen is in main memory, or in the journal of the owner that the log names, as long as that disk
//!   exists;
//! - a write that was refused is never done, and a value that was written back is in main memory;
//! - a batch is seen from the instant of its entry; only evictable values are evicted, and a write finds their room;
//! - `fair`: every client is answered, and every node can read and write, if nothing more goes wrong. That is played to
//!   the end from one state in 64 and from all states in which nothing else can happen, half of them with the messages
//!   that were on their way and half without;
//! - the code's own assertions hold.
//!
//! Each start also names situations that its search must reach. The bugs of `planted_bugs` are switched on one by one,
//! and the search must find each.
//!
//! | start | nodes | may happen | states | depth |
//! | --- | --- | --- | --- | --- |
//! | `Sharers` | 3 | 2 writes, 1 read, 1 repeat | 24,353, all | 29 |
//! | `Refill` | 2 of 3 | 2 writes, 3 reads, 1 repeat | 22,129, all | 23 |
//! | `Modified` | 3 | 2 writes, 1 read, 1 write-back | 102,716, all | 33 |
//! | `Grant` | 3 | 1 write, 1 read, 1 repeat, 1 client gives up | 18,316, all | 23 |
//! | `Lapse` | 2 of 3 | 1 write, 1 read, 3 moves of the clock | over 790,516 | 29 |
//! | `LateRenewal` | 2 of 3 | 1 write, 1 read, 2 moves | over 747,050 | 26 |
//! | `LateGrant` | 2 of 3 | 1 write, 1 read, 2 moves | over 868,530 | 28 |
//! | `OwnerAway` | 2 of 3 | 1 write, 1 read, 2 moves | over 883,526 | 28 |
//! | `Crash` | 2 of 3 | 1 write, 1 read, 1 move, 1 crash | 192,629, all | 27 |
//! | `Wiped` | 2 of 3 | 1 write, 1 read, 2 moves, 1 disk lost | over 864,024 | 27 |
//! | `Replaced` | 2 of 3 | 1 write, 1 read, 1 move | 3,175, all | 15 |
//! | `Failover` | 3 | 1 write, 1 read, 1 move, 1 election | 217,739, all | 31 |
//! | `Inherited` | 3 | 1 write, 1 read, 1 move, 1 election, 1 crash | over 879,027 | 35 |
//! | `Survivor` | 3 | 1 read, 1 move, 1 election | 176,170, all | 29 |
//! | `Reelected` | 3 | 1 write, 1 move, 1 election | 172,378, all | 23 |
//! | `Joining` | 2 of 3 | 1 write, 1 read, 1 move, 1 election | 81,832, all | 22 |
//! | `Lagging` | 3 | 1 read, 1 move, 1 election | 691,335, all | 29 |
//! | `Cramped` | 2, 2 keys | 2 writes, 1 read | 57,411, all | 24 |
//! | `TwoKeys` | 2, 2 keys | 2 writes, 2 reads, 1 repeat | over 843,019 | 25 |
//! | `Deleted` | 3 | 1 write, 1 deletion, 1 read | 4,577, all | 23 |
//! | `Refused` | 3 | 1 write, 1 read, 1 move, 1 entry refused | 135,801, all | 28 |
//! | `Drained` | 3 | 1 write, 1 move, 1 election, 1 node goes | over 736,533 | 31 |
//!
//! These are the numbers of the long run: 8,506,951 states in 127 s of a core. *Over* means that the walk was stopped
//! after 2,000,000 steps. The daily walk ends after 40,000 steps breadth first and half as many depth first, at about
//! 30,000 states per second of a core.
//!
//! # Caveats
//! - Keys are independent of each other, except that their lines share the room and a batch writes several. Six
//!   starts have two keys.
//! - The home's node does not crash. Another node is elected instead, and the old one may stay silent.
//! - Sessions do not end, and no line is written back because it has been dirty for long: the random tests cover that.
//! - States are identified by a hash of 64 bits. Among ten million states, two are mistaken for one in about one search
//!   of 400,000.

mod action;
mod batches;
mod fair;
mod log;
mod planted_bugs;
mod properties;
mod starts;
mod step;
mod world;

use std::hash::{DefaultHasher, Hash, Hasher};
use std::panic::{AssertUnwindSafe, catch_unwind};

use action::Action;
use properties::Reached;
use starts::Start;
use stateright::{Checker, Model, Property};
use trine_primitives::bugs::{self, Bug};
use world::{Limits, World};

/// A hash that is the same in every run.
fn digest(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// A start as a model for the checker.
struct Bus {
    limits: Limits,
    first: World,
    start: Start,
    /// The bug that is planted.
    bug: Option<Bug>,
}

impl Bus {
    fn new(start: Start, bug: Option<Bug>) -> Self {
        // The bug is not planted while the start is prepared.
        Self { limits: start.limits(), first: start.world(), start, bug }
    }
}

impl Model for Bus {
    type State = World;
    type Action = Action;

    fn init_states(&self) -> Vec<World> {
        vec![self.first.clone()]
    }

    fn actions(&self, world: &World, actions: &mut Vec<Action>) {
        // A state that breaks a property has no successors.
        if world.seen.broken.is_empty() {
            world.actions(&self.limits, actions);
        }
    }

    fn next_state(&self, world: &World, action: Action) -> Option<World> {
        let act = || catch_unwind(AssertUnwindSafe(|| world.after(&self.limits, &action)));
        bugs::with(self.bug, act).unwrap_or_else(|panic| {
            let text = panic.downcast_ref::<String>().cloned();
            let mut failed = world.clone();
            failed.broken(step::ASSERTIONS, text.unwrap_or_else(|| "a panic".into()));
            Some(failed)
        })
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut all = properties::always();
        if self.bug.is_none() {
            all.extend(properties::sometimes(self.start));
        }
        all
    }
}

/// The extent of a walk.
#[derive(Debug, PartialEq)]
struct Walked {
    states: usize,
    depth: usize,
    /// Whether it covered every state.
    all: bool,
}

/// Panics with the path if a property does not hold. Removes the situations that were reached from `missing`.
fn judge(search: &impl Checker<Bus>, steps_max: usize, missing: &mut Vec<Reached>) -> Walked {
    let start = search.model().start;
    let (states, depth, steps) = (search.unique_state_count(), search.max_depth(), search.state_count());
    println!("{start:?}: {states} states by {steps} steps, depth {depth}");
    for property in properties::always() {
        if let Some(path) = search.discovery(property.name) {
            let last = path.last_state().clone();
            let why = last.seen.broken.get(property.name).cloned();
            let why = why.or_else(|| properties::stuck(search.model(), &last));
            let steps: Vec<String> = path.into_actions().iter().map(|action| format!("  {action:?}")).collect();
            panic!("{start:?}: {} does not hold: {why:?}\n{}", property.name, steps.join("\n"));
        }
    }
    missing.retain(|reached| search.discovery(reached.name()).is_none());
    Walked { states, depth, all: steps < steps_max }
}

/// Walks from a start: breadth first, so that a path that is found is short, and if that does not cover everything also
/// depth first, to see some ends. On one thread, so that the walks are the same each time.
fn walk(start: Start, steps_max: usize) -> Walked {
    let bus = || Bus::new(start, None).checker().target_state_count(steps_max);
    let mut missing = start.reaches().to_vec();
    let mut walked = judge(&bus().spawn_bfs().join(), steps_max, &mut missing);
    if !walked.all {
        let deep = judge(&bus().target_state_count(steps_max / 2).spawn_dfs().join(), steps_max, &mut missing);
        walked.depth = deep.depth;
    }
    assert!(missing.is_empty(), "{start:?} does not reach {missing:?}");
    walked
}

/// Steps of a daily walk that does not cover every state.
const STEPS_MAX: usize = 40_000;

macro_rules! walks {
    ($($test:ident: $start:ident $(all $states:literal)? $(at_least $least:literal)?;)*) => {
        const ALL: &[Start] = &[$(Start::$start),*];

        $(#[test]
        #[ignore = "simulation: a model check"]
        fn $test() {
            $(let walked = walk(Start::$start, usize::MAX);
            assert_eq!((walked.states, walked.all), ($states, true), "the state space has changed: why?");)?
            $(let walked = walk(Start::$start, STEPS_MAX);
            assert!(walked.states >= $least, "{walked:?}");)?
        })*
    };
}

walks! {
    copies_are_invalidated: Sharers at_least 18_000;
    a_reader_misses_again_and_again: Refill at_least 16_000;
    an_owner_is_snooped: Modified at_least 19_000;
    a_grant_is_on_its_way: Grant all 18_316;
    leases_run_out: Lapse at_least 25_000;
    a_renewal_is_late: LateRenewal at_least 22_000;
    a_grant_outlives_its_lease: LateGrant at_least 24_000;
    an_owner_is_away: OwnerAway at_least 24_000;
    an_owner_crashes: Crash at_least 20_000;
    a_disk_is_lost: Wiped at_least 23_000;
    another_disk_is_in_its_place: Replaced all 3_130;
    a_home_fails: Failover at_least 19_000;
    an_owner_gets_another_home: Inherited at_least 23_000;
    a_write_survives_its_home: Survivor at_least 18_000;
    a_home_is_elected_again: Reelected at_least 21_000;
    a_node_joins_while_the_home_changes: Joining at_least 19_000;
    a_log_is_applied_late: Lagging at_least 17_000;
    lines_need_room: Cramped at_least 19_000;
    two_keys: TwoKeys at_least 22_000;
    a_key_is_deleted: Deleted all 4_577;
    an_entry_is_refused: Refused at_least 17_000;
    a_node_goes: Drained at_least 21_000;
    batches_meet_lines: Batched at_least 1_000;
    a_batch_is_interrupted: Interrupted at_least 1_000;
    main_memory_is_full: Full at_least 1_000;
    an_eviction_is_reported: Reported at_least 100;
    a_write_keeps_its_line: Kept at_least 1_000;
    the_grant_of_a_kept_line_is_late: KeptLate at_least 1_000;
}

/// The short form of the walks above.
#[test]
fn the_first_steps_of_an_invalidation_are_safe() {
    let search = Bus::new(Start::Sharers, None).checker().target_state_count(500);
    assert!(judge(&search.spawn_bfs().join(), 500, &mut Vec::new()).states > 100);
}

/// Depth first, because the widest level of a breadth-first walk would not fit in memory. `TRINE_MODEL_STEPS=1000000`
/// sets the steps per start.
#[test]
#[ignore = "simulation: takes some minutes of a core"]
fn five_million_states() {
    let steps = std::env::var("TRINE_MODEL_STEPS").ok().and_then(|steps| steps.parse().ok()).unwrap_or(2_000_000);
    let states = ALL.iter().map(|start| {
        let search = Bus::new(*start, None).checker().target_state_count(steps);
        judge(&search.spawn_dfs().join(), steps, &mut Vec::new()).states
    });
    let states: usize = states.sum();
    println!("{states} states in all");
    assert!(states >= 5_000_000, "only {states} states");
}

//! Model checking of the Raft core: every order of events within small bounds, on the code that the
//! server runs.
//!
//! Random runs sample a few of very many paths. The model checker visits all paths that a start and
//! its budgets allow. The model is not a second Raft implementation: its state contains real
//! [`Raft`](crate::Raft) values, cloned at every step. The model itself (`world`) only adds a
//! network that delivers in any order or not at all, disks that lose unsynced writes, clocks, and
//! budgets for future events. The `stateright` library visits the states and reports the shortest
//! path to a violated property.
//!
//! # Time
//! If clocks ran, every state would be unique. All times are therefore shorter than the millisecond
//! resolution of log time, and a clock moves only when an action requires it. An election timeout can
//! run out at any time, and by then no other node has heard a leader for as long. Real clocks allow
//! fewer behaviours, so the search remains sound. The leader lease depends on real clocks and is
//! left to the random runs.
//!
//! # What is checked
//! `properties` must hold in every state: election safety, log matching, leader completeness and
//! state machine safety (figure 3 of the paper), durability of applied entries, and the assertions
//! in the code. Each start also lists situations that its search must reach. `broken` plants known
//! bugs, each of which must be found.
//!
//! | start | nodes | budget | states | depth |
//! | --- | --- | --- | --- | --- |
//! | `Fresh` | 3 | 2 timeouts, 1 proposal | over 1,856,237 | 29 |
//! | `PreVotes` | 3 | 2 timeouts, pre-votes as messages | 442,536, all | 32 |
//! | `SlowDisks` | 3 | 1 timeout, 1 proposal, 1 crash, 2 slow disks | 224,719, all | 36 |
//! | `SlowVotes` | 3 | 2 timeouts, 1 crash, 1 slow disk | 105,432, all | 31 |
//! | `FigureEight` | 3 | 2 timeouts | 54,975, all | 37 |
//! | `OldSuffix` | 3 | 1 timeout, 1 heartbeat, 1 silence | 72,460, all | 28 |
//! | `Exchange` | 4 of 5 | 1 timeout, 1 change | 97,151, all | 36 |
//! | `ExchangeBehindProposal` | 4 of 5 | 1 timeout, 1 change | over 1,746,418 | 14 |
//! | `TwoChanges` | 4 of 5 | 1 timeout, 1 change | over 1,959,239 | 17 |
//! | `JointElection` | 4 of 5 | 1 timeout | 98, all | 26 |
//! | `Learners` | 5 | 1 timeout, 1 proposal | over 1,398,098 | 16 |
//! | `Pipeline` | 3 | 1 timeout, 1 repeat | over 1,981,213 | 13 |
//! | `LateMessage` | 3 | 2 timeouts, 1 crash | 152,424, all | 36 |
//! | `LateWrite` | 5 | 1 timeout, 1 crash, 1 slow disk | over 381,058 | 43 |
//! | `CutByMembership` | 5 | 1 timeout, 1 heartbeat | 9,216, all | 22 |
//! | `Transfer` | 3 | 1 timeout, 1 transfer, 1 proposal | over 564,029 | 37 |
//!
//! *All* means that the search was exhaustive. *Over* means that it was stopped: after six million
//! steps breadth first, or after two million steps depth first for `LateWrite` and `Transfer`.
//! Exhaustive searches find the same number of states in either order.
//!
//! # Caveats
//! - Logs are never compacted, so snapshots do not occur. Neither do reads.
//! - In all starts but `PreVotes`, pre-votes are answered at once: they change nothing at the
//!   voters, and as messages they would double the number of messages.
//! - A crashed node restarts at once. A node that stays down is equivalent to one whose messages
//!   are never delivered.
//! - States are identified by a 64-bit hash. The chance that a search of ten million states
//!   confuses two of them is about one in 400,000.

mod action;
mod broken;
mod digest;
mod properties;
mod starts;
mod world;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use action::Action;
use starts::Start;
use stateright::{Checker, Model, Property};
use trine_primitives::bugs::{self, Bug};
use world::{Limits, World};

use crate::Entry;

/// A start in the form that the checker needs.
struct Group {
    start: Start,
    limits: Limits,
    initial: World,
    /// Entries that are durable on some node at the start, but not committed.
    uncommitted: Vec<Entry>,
    /// The planted bug, if any.
    bug: Option<Bug>,
}

impl Group {
    fn new(start: Start, bug: Option<Bug>) -> Self {
        let initial: World = bugs::with(bug, || start.world());
        let committed: Vec<&Entry> = initial.seen.committed.iter().map(|(entry, _)| entry).collect();
        let durable = initial.members.iter().flat_map(|member| &member.disk.entries);
        let uncommitted = durable.filter(|entry| !committed.contains(entry)).cloned().collect();
        Self { start, limits: start.limits(), initial, uncommitted, bug }
    }
}

impl Model for Group {
    type State = World;
    type Action = Action;

    fn init_states(&self) -> Vec<World> {
        vec![self.initial.clone()]
    }

    fn actions(&self, world: &World, actions: &mut Vec<Action>) {
        // Do not search beyond a state in which the bug has been found.
        if self.bug.is_none() || !properties::violated(world) {
            world.actions(&self.limits, actions);
        }
    }

    fn next_state(&self, world: &World, action: Action) -> Option<World> {
        let act = || catch_unwind(AssertUnwindSafe(|| world.after(&self.limits, &action)));
        bugs::with(self.bug, act).unwrap_or_else(|panic| {
            let text = panic.downcast_ref::<String>().cloned();
            let mut failed = world.clone();
            Arc::make_mut(&mut failed.seen).failed = Some(text.unwrap_or_else(|| "a panic".into()));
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

/// The extent of a search.
#[derive(Debug, PartialEq)]
struct Walked {
    states: usize,
    depth: usize,
    /// Whether the search was exhaustive.
    all: bool,
}

/// Panics with the path if a property is violated, or if the search failed to reach a situation
/// that it must reach.
fn judge(start: Start, search: impl Checker<Group>, steps_max: usize, must_reach: bool) -> Walked {
    let (states, depth, steps) = (search.unique_state_count(), search.max_depth(), search.state_count());
    println!("{start:?}: {states} states by {steps} steps, depth {depth}");
    let all = steps < steps_max;
    if must_reach || all {
        search.assert_properties();
    }
    for property in properties::always() {
        search.assert_no_discovery(property.name);
    }
    Walked { states, depth, all }
}

/// Searches breadth first, up to `steps_max` steps. A single thread makes the search repeatable.
fn walk(start: Start, steps_max: usize) -> Walked {
    let search = Group::new(start, None).checker().target_state_count(steps_max);
    judge(start, search.spawn_bfs().join(), steps_max, true)
}

/// Number of steps for starts that are not searched exhaustively in regular tests.
const STEPS_MAX: usize = 150_000;

macro_rules! walks {
    ($($test:ident: $start:ident $(all $states:literal)? $(at_least $least:literal)?;)*) => {
        const ALL: &[Start] = &[$(Start::$start),*];

        $(#[test]
        #[ignore = "simulation: a model check"]
        fn $test() {
            $(let walked = walk(Start::$start, usize::MAX);
            assert_eq!((walked.states, walked.all), ($states, true), "another space than it was: why?");)?
            $(let walked = walk(Start::$start, STEPS_MAX);
            assert!(walked.states >= $least, "{walked:?}");)?
        })*
    };
}

walks! {
    a_new_group_elects_and_commits: Fresh at_least 60_000;
    pre_votes_travel: PreVotes at_least 60_000;
    disks_take_their_time: SlowDisks all 224_719;
    votes_wait_for_the_disk: SlowVotes all 105_432;
    figure_eight: FigureEight all 54_975;
    an_old_suffix_meets_a_new_leader: OldSuffix all 521_742;
    voters_are_exchanged: Exchange all 97_151;
    voters_are_exchanged_behind_a_proposal: ExchangeBehindProposal at_least 50_000;
    two_changes_are_asked_for: TwoChanges at_least 50_000;
    both_majorities_elect: JointElection all 98;
    learners_do_not_count: Learners at_least 50_000;
    what_arrives_arrives_again: Pipeline at_least 60_000;
    a_message_of_a_deposed_leader_arrives: LateMessage all 152_424;
    a_write_is_overtaken: LateWrite at_least 40_000;
    a_membership_cuts_a_log: CutByMembership all 9_216;
    leadership_is_handed_over: Transfer at_least 60_000;
}

/// The short form of the searches above.
#[test]
fn the_first_steps_of_an_election_are_safe() {
    let search = Group::new(Start::Fresh, None).checker().target_state_count(2_000);
    assert!(judge(Start::Fresh, search.spawn_bfs().join(), 2_000, false).states > 500);
}

/// Searches each start for `TRINE_MODEL_STEPS` steps, two million by default. Depth first, because
/// the widest level of a breadth-first search would not fit into memory.
#[test]
#[ignore = "simulation: takes two minutes of a core"]
fn a_million_states() {
    let steps = std::env::var("TRINE_MODEL_STEPS").ok().and_then(|steps| steps.parse().ok()).unwrap_or(2_000_000);
    let states = ALL.iter().map(|start| {
        let search = Group::new(*start, None).checker().target_state_count(steps);
        judge(*start, search.spawn_dfs().join(), steps, false).states
    });
    let states: usize = states.sum();
    println!("{states} states in all");
    assert!(states >= 1_000_000, "only {states} states");
}

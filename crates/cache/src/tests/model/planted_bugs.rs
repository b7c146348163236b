//! Known bugs, planted one at a time. The search must find each of them; otherwise finding nothing would prove nothing.

use stateright::{Checker, HasDiscoveries, Model};
use trine_primitives::bugs::Bug;

use super::Bus;
use super::starts::Start;
use super::step::{NO_STALE_LINE, NOT_DONE, NOTHING_LOST, READS, SINGLE_WRITER, UNEVICTABLE_KEPT};

/// The most steps of one search.
const STEPS_MAX: usize = 300_000;

/// Searches from `start`, breadth first, so that the path is short. Returns how many steps it took to find a violation
/// of `expected`.
fn search(bug: Option<Bug>, start: Start, expected: &str, steps_max: usize) -> Option<usize> {
    let search = Bus::new(start, bug).checker();
    let search = search.finish_when(HasDiscoveries::AnyFailures).target_state_count(steps_max).spawn_bfs().join();
    let (states, steps) = (search.unique_state_count(), search.state_count());
    let violations = search.discoveries();
    println!("{bug:?} from {start:?}: {states} states");
    for (property, path) in &violations {
        let last = path.last_state();
        println!("  {property}: {:?}", last.seen.broken);
        for action in path.clone().into_actions() {
            println!("    {action:?}");
        }
    }
    violations.contains_key(expected).then_some(steps)
}

/// The bug must violate `expected`; without it, the same search must find nothing.
fn found(bug: Bug, start: Start, expected: &str) {
    let steps = search(Some(bug), start, expected, STEPS_MAX);
    let steps = steps.unwrap_or_else(|| panic!("{bug:?} is not found from {start:?}"));
    assert_eq!(search(None, start, expected, steps), None);
}

macro_rules! found {
    ($($test:ident: $bug:ident from $start:ident violates $property:ident;)*) => {
        /// Each bug, and the start from which it is found.
        const FOUND: &[(&str, &str)] = &[$((stringify!($bug), stringify!($start))),*];

        $(#[test]
        #[ignore = "simulation: a model check"]
        fn $test() {
            found(Bug::$bug, Start::$start, $property);
        })*
    };
}

found! {
    a_home_before_its_no_op_is_found: HomeBeforeNoOp from Lagging violates READS;
    a_new_home_that_is_not_silent_is_found: NewHomeNotSilent from Failover violates NO_STALE_LINE;
    a_grant_without_a_lease_is_found: GrantWithoutLeaseCheck from Failover violates NO_STALE_LINE;
    a_lease_before_the_join_is_found: LeaseBeforeJoin from Joining violates NO_STALE_LINE;
    a_lease_from_the_answer_is_found: BusLeaseFromAnswer from LateRenewal violates NO_STALE_LINE;
    a_lapsed_lease_that_is_renewed_is_found: LapsedLeaseRenewed from Lapse violates NO_STALE_LINE;
    lines_that_outlive_their_lease_are_found: LinesKeptAcrossLeases from Lapse violates NO_STALE_LINE;
    a_write_before_copies_are_gone_is_found: WriteBeforeCopiesAreGone from Sharers violates NO_STALE_LINE;
    an_invalidation_only_acknowledged_is_found: InvalidationOnlyAcknowledged from Sharers violates NO_STALE_LINE;
    a_fill_after_its_invalidation_is_found: FillInstalledAfterInvalidation from Sharers violates NO_STALE_LINE;
    a_write_before_the_journal_is_found: WriteBeforeJournal from Modified violates NOTHING_LOST;
    an_old_value_while_its_owner_is_away_is_found: OldValueWhileOwnerIsAway from OwnerAway violates READS;
    a_dirty_line_that_is_evicted_is_found: DirtyLineEvicted from Cramped violates NOTHING_LOST;
    leases_without_numbers_are_found: LeasesNotNumbered from LateGrant violates SINGLE_WRITER;
    a_late_registration_that_counts_is_found: LateRegistrationCounts from Reelected violates NO_STALE_LINE;
    an_ownership_without_its_value_is_found: OwnershipWithoutValue from Sharers violates NOTHING_LOST;
    a_line_handed_over_and_forgotten_is_found: HandedOverAndForgotten from Modified violates NOTHING_LOST;
    a_line_handed_over_and_shown_is_found: HandedOverAndShown from Modified violates NO_STALE_LINE;
    an_upgrade_before_the_retraction_is_found: UpgradeBeforeRetract from Sharers violates NO_STALE_LINE;
    a_write_shown_before_the_journal_is_found: ShownBeforeJournal from Modified violates NOTHING_LOST;
    an_owner_that_resumes_is_found: OwnerResumes from Crash violates SINGLE_WRITER;
    an_owner_known_by_name_is_found: OwnerByName from Replaced violates NOTHING_LOST;
    a_fill_for_any_request_is_found: FillForAnyRequest from Refill violates NO_STALE_LINE;
    a_batch_before_its_copies_are_gone_is_found: BatchBeforeCopiesAreGone from Batched violates NO_STALE_LINE;
    half_of_an_atomic_batch_is_found: AtomicBatchHalfWritten from Batched violates NOT_DONE;
    an_unevictable_value_that_is_evicted_is_found: UnevictableValueEvicted from Full violates UNEVICTABLE_KEPT;
    a_late_report_that_counts_is_found: LateReportCounts from Reported violates NO_STALE_LINE;
}

/// The cache's module documentation names the start that is tested here for each bug, and no bug of the cache is
/// missing.
#[test]
fn every_bug_of_the_cache_is_found_and_told_of() {
    // These need Redis, clients with copies, expiry, conditional writes or watches, which only the simulator has.
    let others = [
        Bug::ClientCopiesNotWaitedFor,
        Bug::CopiesOfAnEarlierLife,
        Bug::CopyOutlivesBusLease,
        Bug::RedisNotFenced,
        Bug::ExpiryWaitsItsTurn,
        Bug::LineOutlivesValue,
        Bug::FirstRefusalCounts,
        Bug::WatchMissesLocalWrite,
        Bug::WatchOutlivesBusLease,
    ];
    let mut names: Vec<String> =
        Bug::CACHE.iter().filter(|bug| !others.contains(bug)).map(|bug| format!("{bug:?}")).collect();
    let mut found: Vec<&str> = FOUND.iter().map(|(bug, _)| *bug).collect();
    names.sort_unstable();
    found.sort_unstable();
    assert_eq!(found, names);
    let rows: Vec<&str> = include_str!("../../lib.rs").lines().filter(|line| line.starts_with("//! | ")).collect();
    for (bug, start) in FOUND {
        let is_told = |row: &&str| row.contains(&format!("`{bug}`")) && row.ends_with(&format!("| `{start}` |"));
        assert!(rows.iter().any(is_told), "no row says that {bug} is found from {start}");
    }
}

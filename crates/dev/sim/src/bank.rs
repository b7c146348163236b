//! The bank of bugs: each [`Bug`] with a precedent from the field and a seed that finds it.
//!
//! A simulator that reports nothing may be blind. So each bug is planted once, and a run with it has to fail.
//! `tests/seeds.rs` asserts that a seed finds each bug of [`BANK`] and passes without it. `trine-sim --bugs` searches
//! for all bugs from seed 0, and counts the seeds that it needs.
//!
//! # Caveats
//! - A bug counts as found by whichever check fails first: a broken promise, an invariant of the replicas, or an
//!   assertion in their code.
//! - Some bugs need a world that seeds rarely draw. [`Case::adjust`] creates that world and changes nothing else.
//! - Any change of what a run does may change which seeds find which bugs. The test then searches on from the stale
//!   seed, and prints the one to enter here.

use trine_primitives::bugs::{self, Bug};
use trine_replica::Timing;

use super::swarm::SYNCED_WALL_ERROR_MS_MAX;
use super::{
    DiskFaults, Hazards, LongFault, Mistakes, Options, Outage, ProcessFaults, RedisFaults, Report, Silence, Swarm,
};

/// A bug that the simulator has to find.
#[derive(Clone, Copy)]
pub struct Case {
    /// The bug that is planted.
    pub bug: Bug,
    /// Its name in [`Bug`].
    pub name: &'static str,
    /// Where the bug has happened, or the text that forbids it.
    pub precedent: &'static str,
    /// A seed that finds it.
    pub seed: u64,
    /// Length of the phase with faults, in seconds of virtual time.
    pub seconds: u64,
    /// Changes the world that a seed drew.
    pub adjust: fn(&mut Swarm),
}

impl Case {
    /// The options for a run in this bug's world.
    pub fn options(&self) -> Options {
        Options { adjust: Some(self.adjust), faulty_us: self.seconds * 1_000_000, ..Options::default() }
    }

    /// Runs a seed with the bug planted.
    pub fn run(&self, seed: u64, options: &Options) -> Report {
        bugs::with(self.bug, || super::run(seed, options))
    }
}

macro_rules! bank {
    ($($bug:ident $seed:tt $seconds:literal $adjust:ident $precedent:literal;)*) => {
        /// Every bug that a seed has to find, with its precedent and that seed.
        ///
        /// | bug | precedent | seed |
        /// | --- | --- | --- |
        $(#[doc = concat!("| `", stringify!($bug), "` | ", $precedent, " | ", stringify!($seed), " |")])*
        pub const BANK: &[Case] = &[$(Case {
            bug: Bug::$bug,
            name: stringify!($bug),
            precedent: $precedent,
            seed: $seed,
            seconds: $seconds,
            adjust: $adjust,
        }),*];
    };
}

bank! {
    LeaderCountsItselfEarly 7 10 as_drawn "Raft, section 5.3: an entry counts where it is durable";
    AppendAcknowledgedEarly 2 10 slow_disks "NATS 2.12.1 (Jepsen): acknowledged before it was on disk";
    VoteNotPersisted 448 30 rival_candidates "hashicorp/raft 661: term and vote not written as one";
    VoteWithoutLogCheck 6 10 as_drawn "openraft 0.10-alpha.2: a higher term taken for a granted vote";
    SecondVoteInATerm 0 30 rival_candidates "Raft, figure 3: election safety";
    VoteRightAfterRestart 5354 30 forgetful_voters "Raft thesis, section 6.4.1: a lease that a restarted voter forgot";
    EarlierTermCommittedByCount 2872 10 short_reigns "LogCabin 44: figure 8 of the paper";
    CommitBeyondWhatIsProven 23 10 as_drawn "Raft, figure 2: the index of the last new entry";
    AppendCutsWithoutConflict 2 10 as_drawn "camunda 14509: an old append cut off what was acknowledged";
    CompletionSpeaksForLaterEntries 57 10 as_drawn "etcd: ABA of asynchronous storage writes; Ra 3.1.8";
    DeposedLeaderFollowed 124 10 as_drawn "Raft, figure 2: reply false where the term is older";
    LeaderLeaseFromAnswer 124 10 as_drawn "sofa-jraft 34: a lease counted from the answer";
    LeaderLeaseKeptInTransfer 345 10 as_drawn "openraft 1748: a lease kept while leadership goes";
    VotersChangedAtOnce 26 10 far_moves "Raft, figure 10: two majorities without a common member";
    ChangeDuringAChange 0 10 cut_changes "Raft, section 6: one change at a time";
    JointLeftEarly 32 10 cut_changes "camunda 60086: the joint state left before it was committed";
    MembershipKeptWhenCut 794 10 as_drawn "NATS: a membership that was cut off, and stayed";
    ReadBeforeNoOp 387 10 short_reigns_read "redisraft 22, etcd 7331: a read before the term's own entry";
    OldCopyTaken 22 10 old_disks "Raft, figure 2: state on stable storage that went back in time";
    CommandsTakenOutOfOrder 112 10 as_drawn "Trine itself: a lost command is resent behind later ones";
    RepeatedUnderANewNumber 8 10 as_drawn "iggy 3959: no client keeps its number, so no retry is recognised";
    SessionsLeftOutOfSnapshots 1 10 as_drawn "copycat 14: sessions missing from the snapshot";
    WaitersKeptAcrossTerms 80 10 as_drawn "Raft, section 8: an index answered with another leader's entry";
    LeasesByWallClock 7 10 as_drawn "Redlock: leases that end when a clock jumps";
    DelaysByWallClock 0 10 leaping_clocks "rabbitmq-delayed-message-exchange 167: a delay is longer by the leap of a clock";
    OutageGuessed 116 10 leaping_outages "rabbitmq-delayed-message-exchange 167, after an outage: a delay keeps the leap";
    NewLevelWrittenEarly 1 10 two_versions "Trine 0.1.0: a replica that skips an entry of a newer version differs from then on";
    BarrierOnlyInFirstGroup 0 3 old_logs "Trine 0.5.0: an idle group keeps its old rules after the level has risen";
    OldEntriesUnderNewRules 0 3 old_logs "a log of requests: a dequeue takes another message, and done work returns";
    StaleReceiptTaken 1 10 busy_queues "bullmq 3183: the stalled worker and its replacement both finish";
    BatchHalfDone 7 10 batches "a batch that fails half-way and reports that nothing was done";
    BatchesForgottenAtRestart 16 10 batches "an index in memory that a restart does not rebuild";
    QueueNotRequired 0 10 moves "a check before the command, which a deletion overtakes";
    PackOutOfOrder 0 10 steady_moves "a batch that is gathered from the wrong end";
    KeyTakenBackLate 0 10 steady_moves "a heartbeat after the timeout gives a group two consumers";
    ChangedAttemptRepeated 0 10 steady_moves "SQS repeats an attempt only while none of its messages has changed";
    RemovedWithoutCopy 2 10 transfers "dead letters that are sent without a confirmation";
    RepeatedBatchStored 0 10 transfers "Trine itself: a retry beside a move doubles a batch of jobs";
    RepeatedPublishStored 7 10 transfers "transactional outbox: a relay that restarts sends its last messages again";
    SecondAdmission 0 30 transfers "Trine itself: a topic that holds the whole quota never makes a copy";
    HandledFailureReopened 5 10 workflows "Trine itself: an order is charged, refunded, and then shipped";
    GivenUpCallRetried 2 10 workflows "Trine itself: a routine redrive ships an order that was refunded";
    DedupOutlivesDeletion 2 10 moves "a queue that is made again confirms a message and drops it";
    DeliveredEarly 0 10 busy_queues "pulsar 22716: delays that are lost with the broker";
    KeyOrderIgnored 1 10 busy_queues "nats-server 2043: no order per key";
    DeliveriesNotCounted 1 30 busy_queues "nats-server 7817: messages delivered more often than allowed";
    TurnsNotTaken 3 30 busy_queues "nats-server 7340: one tenant gets everything";
    DedupLeftOutOfSnapshots 1 30 busy_queues "copycat 14, for ids: what a snapshot forgets is done twice";
    DedupMsIgnored 0 10 shortages "a task that runs again after the window sends its successor twice";
    HandOffHalfDone 21 10 busy_queues "transactional outbox: one of two writes";
    DeliveryNotRequired 14 10 bookmarks "bullmq 3183: the stalled worker overwrites the result of its replacement";
    WriteWithoutItsSteps 3 10 bookmarks "transactional outbox: a result without its acknowledgement";
    StepsBeforeCopiesAreGone 165 10 bookmarks "Trine itself: the consumer of a hand-off reads the value from before it";
    ExpiredDelivered 5 10 managed_queues "rabbitmq-server 10718: messages outlive their time to live";
    PausedDelivers 2 10 managed_queues "bull 447: jobs are processed during a pause";
    PriorityIgnored 3 10 managed_queues "bull 1775: priorities are ignored";
    LimitNotKept 3 10 managed_queues "nats-server 2314: a limit that refuses nothing";
    PurgeSparesFlights 3 10 managed_queues "RabbitMQ's queue.purge: unacknowledged messages stay";
    FireTimesRepeatedAfterSetBack 0 10 jobs_and_clocks "cron daemons before Vixie's: a job runs twice when the clock is set back";
    UniqueKeyFreedAtDelivery 3 10 jobs "a lock that is released when its job starts, and not when it ends";
    RateSavedUp 7 10 steady_jobs "a token bucket that is full after a pause lets twice the rate through";
    RateOpensLate 0 10 steady_jobs "a limiter that is polled once a second";
    JoinFiresBeforeAllAreSent 0 10 steady_jobs "a batch whose first jobs finish before its last ones are added";
    CancelledJobWrites 13 10 jobs "Celery's revoke: a task that has started runs to its end";
    StaleWorkerEmits 24 10 workflows "a stalled worker and its replacement both stream their answer to one reader";
    CancelStaysInItsGroup 12 10 workflows "Trine itself: the jobs that a cancelled workflow has called go on";
    NewTenantsGoFirst 1 10 steady_progress "Trine itself: tenants that appear once starve an old message";
    GiveBackCostsRate 0 10 steady_progress "Trine itself: a busy worker runs no job of a queue with a rate";
    MoveDropsLimits 0 10 progress "Trine itself: a task that returns from a dead-letter queue retries without end";
    WindowNeverGrows 1 5 crashing_workers "Trine itself: after two kills of a worker, its healthy jobs run one by one";
    LastAttemptShares 2 5 crashing_workers "the manual: a timed-out last attempt never runs beside another timed-out job";
    DeclineHidesFromAll 0 5 crashing_workers "Trine itself: an idle old worker starves the new one";
    LapsedWaiterGranted 35 10 long_wait_queues "etcd 9921, 11456: a lock granted on a lease that expired during the wait";
    QueueJumped 2 10 long_wait_queues "Hazelcast: no fairness (its own documentation)";
    DeadlocksNotSearched 2 10 long_wait_queues "no lock service detects it: two clients that wait for each other";
    SilentWaiterStays 1 10 long_wait_queues "curator 600, 726: abandoned waiters block everybody behind them";
    GrantNotKept 0 10 long_wait_queues "curator 727: a grant that its waiter never learns of";
    TokenNotRequired 13 10 long_wait_queues "Kleppmann, 2016: a write of a holder that was paused past its lease";
    HomeBeforeNoOp 362 10 slow_no_ops "etcd 7331, tikv 6340: reads before the term's own entry";
    NewHomeNotSilent 120 10 as_drawn "Gray and Cheriton, 1989: leases of a server that failed";
    GrantWithoutLeaseCheck 515 10 as_drawn "tikv 964: a lease that is not checked again";
    LeaseBeforeJoin 255 10 as_drawn "Trine's model of sharing: a sharer that a new home does not know";
    BusLeaseFromAnswer 440 10 as_drawn "Gray and Cheriton, 1989: the holder counts from before it asked";
    LapsedLeaseRenewed 60 10 as_drawn "etcd 9921: an expired lease is renewed";
    LinesKeptAcrossLeases 2 10 as_drawn "Redisson's local cache: entries are kept across a reconnect";
    WriteBeforeCopiesAreGone 14 10 as_drawn "Hazelcast 25304: writes do not wait for invalidations";
    InvalidationOnlyAcknowledged 2 10 as_drawn "MESI: a snoop answered before the line is gone";
    FillInstalledAfterInvalidation 14 10 as_drawn "Ignite 627; Redis' placeholder rule";
    WriteBeforeJournal 1237 10 as_drawn "write-behind caches: acknowledged and then lost";
    OldValueWhileOwnerIsAway 80 10 as_drawn "MESI: memory is old where a cache has the line in M";
    RedisNotFenced 3 10 late_redis "Redlock's critics, 2016: a client that was paused writes after its lease";
    DirtyLineEvicted 129 10 as_drawn "gem5's MI state: a copy is kept until the write-back is acknowledged";
    BatchBeforeCopiesAreGone 2 10 key_batches "a write of many keys that does not wait for the invalidation of each";
    AtomicBatchHalfWritten 2 10 key_batches "Redis' transactions: a command that fails undoes none before it";
    UnevictableValueEvicted 1 10 full_memory "Redis' allkeys-lru: a cache that shares its server evicts locks and results";
    LateReportCounts 68 10 late_reports "directory protocols: a notice of an eviction that the next read overtakes";
    ExpiryWaitsItsTurn 0 10 rate_limiter "Trine 0.2.0: a counter that always has a write under way never expires";
    LineOutlivesValue 0 10 rate_limiter "Trine 0.2.0: an expired value is read until its removal arrives";
    WatchMissesLocalWrite 42 10 watchers "MESI: a write in M is silent on the bus";
    WatchOutlivesBusLease 2 30 long_watches "etcd: a watch loses events when it is set up again";
    OwnershipWithoutValue 0 10 as_drawn "Trine's model of ownership: the right to write moves without the value";
    HandedOverAndForgotten 28 10 as_drawn "gem5's MI state: a copy is kept until the end is acknowledged";
    HandedOverAndShown 4 10 as_drawn "MESI: M is left before the snoop is answered";
    UpgradeBeforeRetract 3 10 as_drawn "MESI: an upgrade that loses against another's invalidation";
    ShownBeforeJournal 341 10 as_drawn "write-behind caches: seen and then lost";
    OwnerByName 1551 10 as_drawn "Trine's model of ownership: an owner that lost its disk answers for what it had";
    FillForAnyRequest 460 10 as_drawn "Redis' client-side caching: a late answer to an older read";
    ClientCopiesNotWaitedFor 1 10 copies_in_clients "Hazelcast 25304: near caches that a lost invalidation leaves stale";
    CopiesOfAnEarlierLife 527 10 copies_and_restarts "Gray and Cheriton, 1989: leases that a server forgot";
    WaitHoldsTheWindow 0 10 busy_waits "Trine 0.1.0: one waiting acquire stops every command of its node";
    SnapshotMadeInOneTurn 0 10 large_states "Trine 0.1.0: a large snapshot costs one leader after the other its term";
    SnapshotRestoredInOneTurn 0 10 large_states "Trine 0.1.0: a follower that restores counts as gone";
    ProposedWhileUnderWay 1 10 stalling_disks "Trine 0.1.0: overload that feeds itself";
    ExpiredSessionReopened 1 10 expiring_sessions "Ongaro, 2014, 6.3: a new session for an unknown client runs its command twice";
    SoleVoterCampaignsAtOnce 0 10 moving_sole_voters "Trine 0.1.0: a special case for groups of one";
    UndoSentOnce 8 10 overloaded_hang_ups "Trine 0.1.0: a lock stays with a client that gave up";
    GrantLeftToWhoIsGone 0 10 hang_ups "Trine 0.1.0: a lease of an hour for a closed connection";
    ReentryUndoneTwice 0 10 hang_ups "Trine itself: two holders after a reentry was given up";
    SilentHolderLosesItsLock 4 10 long_pause "Trine 0.1.1: a node that wakes from a pause releases the lock of a running client";
    RequestIdsFromTheClock 38 10 reboots "Trine 0.1.0: an answer to an earlier life matches a new request";
    MachinePauseIgnored 1 10 paused_machines "Gray and Cheriton, 1989: a lease on a clock that stops";
    LateRenewalRevivesCopies 214 10 late_tasks "Trine 0.1.0: copies are read after they were given up";
    DirectoryNeverEmptied 2 10 small_directory "Trine 0.1.0: a bound without a way back";
    RegistrationRenumbered 0 10 distant_nodes "Trine 0.1.0: no bus lease above 120 ms of round trip";
    OnlyNewestReadAnswered 0 10 distant_nodes "Trine 0.1.0: no miss is answered above 120 ms of round trip";
    DroppedNoticeSwallowed 10 10 failing_redis "redis-rs 1.2: the error of a full channel of pushes is discarded";
    ExpiringKeyIgnoresRedis 2 10 shared_redis "Trine 0.1.0: a key that expires hides outside writes";
    StoredWhileLeavingRedis 2 10 leaving_redis "Redis' SCAN: a key that arrives behind the cursor is not returned";
    MoveIgnoresRoom 0 10 unequal_machines "a rebalancing that counts replicas, and fills the smallest disk";
    MoveIgnoresGrowth 1 10 unequal_machines "Trine 0.4.0: a repair fills a small node, and stops its other queues";
    HangingNodeCountsAsGood 2 10 unequal_machines "Trine 0.4.0: a node whose disk hangs is never replaced";
    DepartsWithItsReplicas 0 10 unequal_machines "Trine 0.4.0: a leaving node exits while it still votes";
    NoRefreshAfterFlush 379 10 shared_redis "Trine 0.1.0: an outside write right after a store is never seen";
    ReadHidesOutsideWrite 0 10 shared_redis "Trine itself: a copy stays stale after another node has read the new value";
    OutsideVersionRepeats 0 10 shared_redis "Trine 0.1.0: a compare-and-swap overwrites what its caller never saw";
    DeletionsWaitBehindValues 0 10 full_redis "Trine 0.1.0: the head of a line blocks it";
    CheckpointErrorSwallowed 2 10 full_disks "PostgreSQL, 2018: a failed fsync, and a checkpoint that succeeds";
    CopyNotWritten 0 10 damaged_bodies "a repair that leaves the bad sector as it is";
    LossNotReported 0 20 last_copy_lost "a scrub that counts what it could not repair as repaired";
    FoundersFromFlags 1 10 other_flags "puppet-confluent 84: nodes without their list of servers each serve alone";
    BootstrapsNotCompared 1 10 lost_disks "bootkube 357: etcd comes back with empty volumes";
    TokensBeginAgain 0 10 lost_disks "Trine 0.1.1: two empty nodes of three give token 7 after token 26";
    ReadyWhileBehind 0 10 slow_catch_up "Trine 0.3.0: a restarted node is ready with entry 0 of 93";
    UnhealthyReplicaHoldsClients 0 10 lasting_partition "Trine 0.3.0: a leader that is cut off holds its clients for 15 s";
    FloodAdmitted 0 10 flood "Trine 0.5.0: a flood of large sends causes 12 elections";
    RenewalsWaitTheirTurn 0 10 flood "Trine 0.5.0: a flood of sends costs 30 of 30 held locks";
    SlowLeaderStays 0 10 one_slow_disk "Trine 0.3.0: one slow disk makes enqueues 15 times slower";
    ResignsAmongSlowDisks 0 10 all_disks_slow "Trine 0.3.0: syncs of 700 ms leave no leader";
    ElectionsDoNotBackOff 0 10 crash_among_slow_disks "Raft, section 5.6: an election must take less than its timeout";
    HandsOverBeforeLeavingBus 11 10 planned_stop "Trine 0.3.0: each stop of a leader pauses the cache for 1 s";
    OwnerWaitsForItsDisk 2 10 hanging_disk "Trine 0.3.0: a write of a key times out for as long as its owner's disk hangs";
}

/// Bugs that hardly any seed finds, or none. Random runs of Raft alone find the first two, the model of the cache the
/// next three, and the tests of the cache's agent, of `cache::ClientCopies` and of a congested leader one each.
pub const MODELLED: &[(Bug, &str)] = &[
    (Bug::LearnersCounted, "etcd: learners do not count (raft learner design)"),
    (Bug::ReadRoundUsedAgain, "etcd 20418: late acknowledgements confirm a new read"),
    (Bug::LeasesNotNumbered, "Gray and Cheriton, 1989: what one lease allows, the next does not"),
    (Bug::LateRegistrationCounts, "Trine's model of its cache: a registration at the home before"),
    (Bug::OwnerResumes, "Trine's model of ownership: two owners after a restart"),
    (Bug::FirstRefusalCounts, "two answers to one command: the client is told no, and the duplicate is executed"),
    (Bug::CopyOutlivesBusLease, "Gray and Cheriton, 1989: a lease given on lasts no longer than one's own"),
    (Bug::CongestedLeaderStays, "Trine 0.3.0: late answers count like prompt ones, so a congested leader stays"),
];

fn as_drawn(_: &mut Swarm) {}

fn slow_catch_up(swarm: &mut Swarm) {
    swarm.make_outage(Outage::SlowCatchUp);
}

fn lasting_partition(swarm: &mut Swarm) {
    swarm.make_outage(Outage::Partition);
}

fn hanging_disk(swarm: &mut Swarm) {
    swarm.make_outage(Outage::HangingDisk);
}

fn flood(swarm: &mut Swarm) {
    swarm.make_outage(Outage::Flood);
}

fn one_slow_disk(swarm: &mut Swarm) {
    swarm.make_outage(Outage::SlowDisk);
}

fn all_disks_slow(swarm: &mut Swarm) {
    swarm.make_outage(Outage::SlowDisks);
}

fn crash_among_slow_disks(swarm: &mut Swarm) {
    swarm.make_outage(Outage::CrashAmongSlowDisks);
}

fn planned_stop(swarm: &mut Swarm) {
    swarm.make_outage(Outage::PlannedStop);
    swarm.leaders_first = 10;
}

/// An operator who often restarts nodes with other flags.
fn other_flags(swarm: &mut Swarm) {
    swarm.mistakes = Some(Mistakes { restart: Some(500_000), ..Mistakes::default() });
}

/// A cluster that never had its third founder, and is bootstrapped again with it.
fn lost_disks(swarm: &mut Swarm) {
    steady(swarm);
    swarm.nodes = 3;
    swarm.mistakes = Some(Mistakes { absent_founder: true, bootstrapped_again: true, ..Mistakes::default() });
}

/// Clients with short pauses mostly use queues, plain and work queues alike.
fn busy_queues(swarm: &mut Swarm) {
    swarm.weights = [8, 3, 1];
    swarm.names_per_group = 2;
    swarm.groups = 1;
    swarm.clients = swarm.clients.max(6);
    swarm.think_us_max = 20_000;
}

/// As [`busy_queues`], with workers that write to the cache, and others that read there.
fn bookmarks(swarm: &mut Swarm) {
    busy_queues(swarm);
    swarm.weights = [8, 2, 4];
    swarm.transactions = true;
}

/// As [`busy_queues`], in batches.
fn batches(swarm: &mut Swarm) {
    busy_queues(swarm);
    swarm.batches = true;
}

/// Busy clients receive, move messages between two groups, and hang up now and then.
fn moves(swarm: &mut Swarm) {
    batches(swarm);
    (swarm.moves, swarm.groups, swarm.think_us_max) = (true, 2, 60_000);
    swarm.hazards.hang_up_per_mille = 30;
}

/// Busy clients move jobs and publish to topics, and hang up now and then.
fn transfers(swarm: &mut Swarm) {
    swarm.use_transfers();
    swarm.hazards.hang_up_per_mille = 30;
}

/// Jobs with steps call each other, die, and are retried.
fn workflows(swarm: &mut Swarm) {
    swarm.use_workflows();
}

/// As [`moves`] without any fault, so that receives that wait must be served in time.
fn steady_moves(swarm: &mut Swarm) {
    steady_jobs(swarm);
    moves(swarm);
    swarm.jobs = false;
}

/// Busy clients write a few keys in batches.
fn key_batches(swarm: &mut Swarm) {
    copies_in_clients(swarm);
    swarm.names_per_group = 3;
    swarm.clients = swarm.clients.max(5);
    swarm.think_us_max = 50_000;
    swarm.key_batches = true;
}

/// As [`key_batches`], with more evictable values than main memory holds.
fn full_memory(swarm: &mut Swarm) {
    key_batches(swarm);
    swarm.redis = None;
    swarm.full_memory = true;
}

/// Busy clients add to a counter that expires.
fn rate_limiter(swarm: &mut Swarm) {
    steady(swarm);
    key_batches(swarm);
    swarm.hazards.windows = true;
}

/// Clients that watch the keys which others write.
fn watchers(swarm: &mut Swarm) {
    key_batches(swarm);
    swarm.hazards.watches = true;
}

/// Watches that outlast the bus lease, on nodes where nobody else reads.
fn long_watches(swarm: &mut Swarm) {
    steady(swarm);
    watchers(swarm);
    (swarm.weights, swarm.clients, swarm.requests_per_client) = ([0, 0, 1], 3, 1);
    (swarm.jobs, swarm.progress, swarm.moves) = (false, false, false);
    swarm.deadline_us = 6_000_000;
    swarm.hazards.steady = false;
    swarm.process.machine_pause = Some(1_500_000);
}

/// Nodes with room for one line, whose messages overtake each other.
fn late_reports(swarm: &mut Swarm) {
    steady(swarm);
    swarm.weights = [0, 0, 1];
    swarm.names_per_group = 3;
    swarm.bounds.cache.lines_bytes_max = 50;
    swarm.network.in_order = false;
    swarm.network.tail_per_mille = 200;
    swarm.network.tail_us_max = 300_000;
}

/// Busy clients use jobs in one group.
fn jobs(swarm: &mut Swarm) {
    (swarm.jobs, swarm.crashing_workers) = (true, false);
    swarm.groups = 1;
    swarm.clients = swarm.clients.max(5);
    swarm.think_us_max = 50_000;
}

/// As [`jobs`], with wall clocks that jump by up to two minutes, and no other fault of a process but restarts of all.
fn jobs_and_clocks(swarm: &mut Swarm) {
    jobs(swarm);
    swarm.process = ProcessFaults { wall_jump: Some(4_000_000), blackout: Some(5_000_000), ..ProcessFaults::none() };
}

/// As [`jobs`] without any fault, so that clients that wait must be served in time.
fn steady_jobs(swarm: &mut Swarm) {
    steady(swarm);
    jobs(swarm);
    swarm.requests_per_client = 1;
    swarm.widen_replication();
}

/// As [`steady_jobs`], with workers that often crash.
fn crashing_workers(swarm: &mut Swarm) {
    steady_jobs(swarm);
    swarm.crashing_workers = true;
}

/// Busy clients use the queues whose progress is checked, and hang up now and then.
fn progress(swarm: &mut Swarm) {
    (swarm.progress, swarm.batches, swarm.think_us_max) = (true, true, 50_000);
    swarm.clients = swarm.clients.max(5);
    swarm.hazards.hang_up_per_mille = 30;
}

/// As [`progress`] without any fault, so that many jobs run.
fn steady_progress(swarm: &mut Swarm) {
    steady_jobs(swarm);
    progress(swarm);
    (swarm.jobs, swarm.groups) = (false, 2);
}

/// Wall clocks that are an hour ahead again and again, and no other fault.
fn leaping_clocks(swarm: &mut Swarm) {
    swarm.process = ProcessFaults { wall_leap: Some(500_000), ..ProcessFaults::none() };
}

/// The same, and all nodes die together now and then. Messages with times to live tell how long those last.
fn leaping_outages(swarm: &mut Swarm) {
    managed_queues(swarm);
    swarm.process = ProcessFaults { wall_leap: Some(300_000), blackout: Some(2_000_000), ..ProcessFaults::none() };
}

/// Disks that are replaced by old copies of themselves, and an operator who replaces such nodes.
fn old_disks(swarm: &mut Swarm) {
    swarm.process = ProcessFaults { old_copy: Some(500_000), churn: Some(1_000_000), ..ProcessFaults::none() };
}

/// The nodes start on the disks that an old release has left.
fn old_logs(swarm: &mut Swarm) {
    swarm.old_logs = true;
}

/// Nodes run two versions, and each restart may install either.
fn two_versions(swarm: &mut Swarm) {
    swarm.two_versions = true;
}

/// As [`busy_queues`], but half of that work goes to managed queues of every kind, and wall clocks are kept right.
fn managed_queues(swarm: &mut Swarm) {
    busy_queues(swarm);
    swarm.names_per_group = 4;
    swarm.managed = true;
    swarm.wall_error_ms = SYNCED_WALL_ERROR_MS_MAX;
}

/// Elections all the time, late votes, and voters that restart before the votes arrive.
fn rival_candidates(swarm: &mut Swarm) {
    swarm.nodes = 3;
    swarm.groups = 3;
    swarm.clients = 2;
    swarm.rates_ppm = vec![0; 3];
    swarm.network.in_order = false;
    swarm.network.tail_per_mille = 500;
    swarm.network.tail_us_max = 2_000_000;
    swarm.network.loss_per_mille = 0;
    swarm.process.crash = Some(400_000);
    swarm.process.down_us = (10_000, 50_000);
    swarm.process.new_leader_dies_per_mille = 900;
}

/// Disks of very different speed, and power cuts of all nodes at once.
fn slow_disks(swarm: &mut Swarm) {
    swarm.nodes = 3;
    swarm.replicas = 3;
    swarm.groups = 1;
    swarm.rates_ppm = vec![0; 3];
    swarm.disk = DiskFaults { sync_us: (100, 100_000), ..DiskFaults::none() };
    swarm.process = ProcessFaults { blackout: Some(1_500_000), down_us: (20_000, 900_000), ..ProcessFaults::none() };
}

/// As [`slow_disks`], with busy clients of the cache: they reach a new home before its no-op is durable.
fn slow_no_ops(swarm: &mut Swarm) {
    one_lock(swarm);
    slow_disks(swarm);
    swarm.weights = [1, 1, 8];
    swarm.redis = None;
    swarm.process.blackout = Some(3_000_000);
    // A node that is on the bus in the checkpoint needs no entry for its lease.
    swarm.bounds.checkpoint_entries = 20;
}

/// Leaders that die just after their election, when an entry is on some of the nodes only.
fn short_reigns(swarm: &mut Swarm) {
    swarm.nodes = 3;
    swarm.rates_ppm = vec![0; 3];
    swarm.bounds.append_bytes_max = 1;
    swarm.network.loss_per_mille = 100;
    swarm.process.crash = Some(1_000_000);
    swarm.process.down_us = (20_000, 600_000);
    swarm.process.new_leader_dies_per_mille = 800;
}

/// Voters that restart at once, while links are cut one way or the other: a voter is asked immediately for what it may
/// have forgotten.
fn forgetful_voters(swarm: &mut Swarm) {
    swarm.nodes = 3;
    swarm.groups = 1;
    swarm.replicas = 3;
    // A candidate that was cut off wins only if nothing was committed meanwhile.
    swarm.clients = 1;
    swarm.think_us_max = 3_000_000;
    swarm.rates_ppm = vec![0; 3];
    swarm.network.loss_per_mille = 0;
    swarm.network.partition = Some(500_000);
    swarm.process = ProcessFaults { crash: Some(900_000), down_us: (2_000, 20_000), ..ProcessFaults::none() };
    swarm.leaders_first = 0;
}

/// An operator who never rests, and leaders that die or are cut off in the middle of a change.
fn restless_operator(swarm: &mut Swarm) {
    swarm.nodes = 5;
    swarm.replicas = 3;
    swarm.groups = 1;
    swarm.clients = 2;
    swarm.rates_ppm = vec![0; 5];
    swarm.disk.rot = None;
    swarm.network.partition = Some(700_000);
    swarm.process.churn = Some(150_000);
    swarm.process.crash = Some(800_000);
    swarm.process.down_us = (20_000, 800_000);
    swarm.process.new_leader_dies_per_mille = 500;
}

/// As [`restless_operator`], with more groups and spare nodes, so that one change of the roster moves two replicas of a
/// group at once. Then the majorities before and after the change need not overlap.
fn far_moves(swarm: &mut Swarm) {
    restless_operator(swarm);
    swarm.groups = 5;
    swarm.spares = 2;
}

/// As [`far_moves`], but the only faults are partitions in the middle of a change. Each side then has a majority: one
/// of the old voters, the other of the new ones.
fn cut_changes(swarm: &mut Swarm) {
    far_moves(swarm);
    swarm.network.partition = None;
    swarm.network.loss_per_mille = 0;
    swarm.process = ProcessFaults { churn: Some(150_000), change_is_cut_per_mille: 700, ..ProcessFaults::none() };
}

/// Values in Redis, calls that arrive seconds late, and homes that change in between.
fn late_redis(swarm: &mut Swarm) {
    swarm.nodes = 3;
    swarm.groups = 1;
    swarm.weights = [1, 1, 8];
    swarm.names_per_group = 1;
    swarm.redis = Some(RedisFaults {
        late_per_mille: 200,
        late_us_max: 4_000_000,
        outage: None,
        reset: Some(700_000),
        is_left: false,
    });
}

/// Six nodes in three zones with disks of different sizes, and an operator who changes the nodes.
fn unequal_machines(swarm: &mut Swarm) {
    swarm.choose_zones(0, true);
    (swarm.nodes, swarm.replicas, swarm.groups) = (6, 3, 3);
    swarm.hazards.zones = Some(3);
    swarm.hazards.unequal_machines = true;
    swarm.process.churn = Some(3_000_000);
}

/// The operator leaves a slow Redis, so clients write while its keys are scanned.
fn leaving_redis(swarm: &mut Swarm) {
    swarm.groups = 1;
    swarm.weights = [1, 1, 8];
    swarm.redis =
        Some(RedisFaults { late_per_mille: 500, late_us_max: 200_000, outage: None, reset: None, is_left: true });
    swarm.full_memory = false;
    swarm.hazards.outside_keys = 0;
    swarm.hazards.redis_full_us = None;
}

/// Clients that keep copies of one key in their client-side caches.
fn copies_in_clients(swarm: &mut Swarm) {
    swarm.nodes = 3;
    swarm.groups = 1;
    swarm.weights = [1, 1, 8];
    swarm.names_per_group = 1;
}

/// As [`copies_in_clients`], with nodes that restart at once.
fn copies_and_restarts(swarm: &mut Swarm) {
    copies_in_clients(swarm);
    swarm.process.down_us = (1_000, 60_000);
    swarm.process.new_leader_dies_per_mille = 0;
}

/// Many clients that use one lock and ask who holds it.
fn one_lock(swarm: &mut Swarm) {
    swarm.nodes = 3;
    swarm.replicas = 3;
    swarm.groups = 1;
    swarm.clients = 8;
    swarm.names_per_group = 1;
    swarm.think_us_max = 20_000;
    swarm.weights = [1, 8, 1];
    swarm.rates_ppm = vec![0; 3];
    swarm.network.loss_per_mille = 0;
}

/// Two locks and two semaphores that every client wants, and many writes under their tokens.
fn long_wait_queues(swarm: &mut Swarm) {
    swarm.groups = 1;
    swarm.clients = 8;
    swarm.names_per_group = 2;
    swarm.think_us_max = 20_000;
    swarm.weights = [3, 8, 1];
    swarm.sessions = true;
    swarm.deadline_us = 500_000;
}

/// As [`one_lock`], with leaders that often die right after their election, so that there are many short reigns to read
/// in.
fn short_reigns_read(swarm: &mut Swarm) {
    one_lock(swarm);
    swarm.process.crash = Some(800_000);
    swarm.process.down_us = (20_000, 600_000);
    swarm.process.new_leader_dies_per_mille = 500;
}

/// Three nodes and one group without any fault, and busy clients without sessions.
fn steady(swarm: &mut Swarm) {
    one_lock(swarm);
    swarm.make_steady();
    swarm.spares = 0;
    swarm.sessions = false;
    swarm.redis = None;
}

/// Many commands for queues while acquires wait.
fn busy_waits(swarm: &mut Swarm) {
    steady(swarm);
    swarm.weights = [20, 1, 1];
    swarm.think_us_max = 50_000;
}

/// States that take longer than an election timeout to encode, and followers that need them.
fn large_states(swarm: &mut Swarm) {
    steady(swarm);
    swarm.weights = [1, 1, 8];
    swarm.names_per_group = 100;
    swarm.think_us_max = 100_000;
    swarm.bounds.checkpoint_entries = 20;
    swarm.bounds.snapshot_chunk_bytes = 100;
    swarm.process.crash = Some(3_000_000);
    swarm.hazards = Hazards { record_us: 6_000, ..Hazards::default() };
}

/// Commits that take longer than a node waits before it repeats a command.
fn stalling_disks(swarm: &mut Swarm) {
    busy_queues(swarm);
    swarm.sessions = false;
    swarm.disk.stall = Some(1_000_000);
}

/// Groups of one voter, which the operator moves from node to node.
fn moving_sole_voters(swarm: &mut Swarm) {
    steady(swarm);
    swarm.replicas = 1;
    swarm.groups = 3;
    swarm.clients = 2;
    swarm.process.churn = Some(150_000);
    swarm.hazards = Hazards { sole_voters: true, ..Hazards::default() };
}

/// Clients that hang up while they ask for locks.
fn hang_ups(swarm: &mut Swarm) {
    steady(swarm);
    swarm.names_per_group = 3;
    swarm.hazards.hang_up_per_mille = 400;
}

/// As [`hang_ups`], with a leader that refuses many commands.
fn overloaded_hang_ups(swarm: &mut Swarm) {
    hang_ups(swarm);
    swarm.disk.sync_us = (1_000, 20_000);
    swarm.bounds.uncommitted_bytes_max = 500;
}

/// One node pauses for longer than the leader remembers that another has asked, and nothing else fails.
fn long_pause(swarm: &mut Swarm) {
    steady(swarm);
    swarm.clients = 2;
    swarm.think_us_max = 100_000;
    swarm.deadline_us = 1_500_000;
    swarm.add_long_fault(LongFault { silence: Silence::Pause, begin_us: 2_000_000, length_us: 12_000_000 });
}

/// A pause that outlasts the timeout of an offered session.
fn expiring_sessions(swarm: &mut Swarm) {
    long_pause(swarm);
    swarm.hazards.long_fault = Some(LongFault { silence: Silence::Pause, begin_us: 3_000_000, length_us: 70_000_000 });
}

/// Followers that reboot again and again, while the leader still has requests of their last life.
fn reboots(swarm: &mut Swarm) {
    steady(swarm);
    swarm.weights = [4, 4, 1];
    swarm.leaders_first = 0;
    swarm.process.crash = Some(400_000);
    swarm.process.down_us = (1_000, 20_000);
    swarm.hazards = Hazards { reboots: true, ..Hazards::default() };
}

/// Machines that stand still with their clocks, and no other fault of a process.
fn paused_machines(swarm: &mut Swarm) {
    swarm.process = ProcessFaults { machine_pause: Some(1_500_000), ..ProcessFaults::none() };
}

/// Homes that move without a pause, so that clients are told to drop all copies while their renewals are late.
fn late_tasks(swarm: &mut Swarm) {
    steady(swarm);
    swarm.weights = [0, 0, 1];
    swarm.names_per_group = 3;
    swarm.leaders_first = 9;
    swarm.process.drain = Some(1_000_000);
    swarm.process.down_us = (1_000, 20_000);
    swarm.hazards = Hazards { late_task_per_mille: 600, ..Hazards::default() };
}

/// More keys than the directory has room for.
fn small_directory(swarm: &mut Swarm) {
    steady(swarm);
    swarm.names_per_group = 3;
    swarm.bounds.cache.directory_max = 1;
    swarm.hazards.probes_directory = true;
}

/// Round trips of 170 ms, and no fault.
fn distant_nodes(swarm: &mut Swarm) {
    steady(swarm);
    swarm.make_distant();
}

/// Another program writes to Redis.
fn shared_redis(swarm: &mut Swarm) {
    steady(swarm);
    swarm.weights = [0, 0, 1];
    swarm.think_us_max = 100_000;
    swarm.redis = Some(RedisFaults { late_per_mille: 0, late_us_max: 0, outage: None, reset: None, is_left: false });
    swarm.hazards.outside_keys = 25;
}

/// As [`shared_redis`], and notices find no room.
fn failing_redis(swarm: &mut Swarm) {
    shared_redis(swarm);
    swarm.hazards.redis_error_per_mille = 200;
}

/// Redis refuses more keys than a home stores at once.
fn full_redis(swarm: &mut Swarm) {
    shared_redis(swarm);
    swarm.think_us_max = 20_000;
    swarm.hazards.outside_keys = 300;
    swarm.hazards.redis_full_us = Some(0);
}

/// State stores that refuse checkpoints, and restarts that need them.
fn full_disks(swarm: &mut Swarm) {
    swarm.disk = DiskFaults { full: Some(2_000_000), ..DiskFaults::none() };
    swarm.bounds.checkpoint_entries = 20;
    swarm.process.crash = Some(1_000_000);
}

/// Bits flip in the bodies of busy queues, and nothing else fails.
fn damaged_bodies(swarm: &mut Swarm) {
    steady(swarm);
    swarm.weights = [8, 1, 1];
    swarm.clients = 3;
    swarm.think_us_max = 100_000;
    swarm.disk.segment_bytes = Some(8_192);
    // A body that is still in the log needs no copy from a peer.
    swarm.bounds = Timing { checkpoint_entries: 20, retain_bytes: 2_000, ..Timing::default() };
    swarm.hazards = Hazards { damaged_bodies: true, ..Hazards::default() };
}

/// Every copy of one message is damaged. No follower may fall behind, because a snapshot would wait at that message.
fn last_copy_lost(swarm: &mut Swarm) {
    damaged_bodies(swarm);
    swarm.network.delay_us = (50, 2_000);
    swarm.hazards.loses_last_copy = true;
}

/// Nodes run short of space, while a worker repeats its sends.
fn shortages(swarm: &mut Swarm) {
    swarm.managed = false;
    swarm.add_shortages();
}

//! Known bugs that tests can plant, to prove that a check finds the bug that it was made for.
//!
//! The code asks `bugs::has(Bug::VoteWithoutLogCheck)` at the place where the bug would be. The simulator and the
//! models plant a bug with [`with`], and must then see a failure.
//!
//! # Invariants
//! - Without the feature `bugs`, as in the server's release build, [`has`] is the constant `false` and costs nothing.
//! - A bug is planted on one thread, so parallel runs do not disturb each other.
//!
//! # Caveats
//! - Cargo unifies the features of a workspace, so `cargo test --workspace` builds the server with the switches, too.
//!   Each then costs one relaxed load.

macro_rules! bugs {
    ($($(#[$about:meta])* $area:ident { $($(#[$what:meta])* $bug:ident,)* })*) => {
        /// A bug that can be planted. Its doc comment says what goes wrong.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Bug {
            $($($(#[$what])* $bug,)*)*
        }

        impl Bug {
            $($(#[$about])* pub const $area: &[Self] = &[$(Self::$bug,)*];)*

            /// All bugs, by area.
            pub const AREAS: &[&[Self]] = &[$(Self::$area,)*];
        }
    };
}

bugs! {
    /// Bugs of raft.
    CONSENSUS {
        /// The leader counts itself towards a commit before its own write is durable.
        LeaderCountsItselfEarly,
        /// A follower acknowledges an append when it arrives, not when it is durable.
        AppendAcknowledgedEarly,
        /// A granted vote leaves the node before it is on disk, and never gets there.
        VoteNotPersisted,
        /// Votes go to the first candidate that asks, even if entries are missing in its log.
        VoteWithoutLogCheck,
        /// A second candidate in the same term gets a vote, too.
        SecondVoteInATerm,
        /// A replica that restarted votes at once, although it may have promised its leader not to.
        VoteRightAfterRestart,
        /// An entry of an earlier term is committed by counting replicas (figure 8 of the Raft paper).
        EarlierTermCommittedByCount,
        /// A follower commits up to the end of its log, not up to what an append has proven to agree.
        CommitBeyondWhatIsProven,
        /// An append cuts off what follows its last entry, even without a conflict.
        AppendCutsWithoutConflict,
        /// The completion of a write also confirms entries that have replaced the written ones.
        CompletionSpeaksForLaterEntries,
        /// Messages of a leader of an earlier term are obeyed.
        DeposedLeaderFollowed,
        /// The leader lease counts from the answer to a heartbeat, not from its sending.
        LeaderLeaseFromAnswer,
        /// The leader lease is kept while leadership is handed over.
        LeaderLeaseKeptInTransfer,
        /// Voters are exchanged in one step, although the old and the new majority may share no replica.
        VotersChangedAtOnce,
        /// A leader begins a membership change while another one is under way.
        ChangeDuringAChange,
        /// The joint state is left before it is committed.
        JointLeftEarly,
        /// When the entry of a membership is cut off, the membership stays.
        MembershipKeptWhenCut,
        /// Learners count towards majorities.
        LearnersCounted,
        /// A leader answers reads before it knows what is committed.
        ReadBeforeNoOp,
        /// A read counts the acknowledgements of a round that was sent before the read arrived.
        ReadRoundUsedAgain,
        /// A node that comes back on an old copy of its disk is taken for the node that it was.
        OldCopyTaken,
    }

    /// Bugs of a replica: commands, sessions, time.
    REPLICA {
        /// A leader accepts forwarded commands in the order of arrival, not in that of their first sends.
        CommandsTakenOutOfOrder,
        /// A command without an answer is sent again under another number.
        RepeatedUnderANewNumber,
        /// Snapshots leave out which commands were executed.
        SessionsLeftOutOfSnapshots,
        /// A deposed leader answers requests that wait for an index with what another leader put there.
        WaitersKeptAcrossTerms,
        /// Leases use the leader's wall clock.
        LeasesByWallClock,
        /// Delays and times to live follow every leap of a leader's wall clock.
        DelaysByWallClock,
        /// After an outage of all replicas, the leader estimates its length from the wall clock and adds that to new
        /// delays.
        OutageGuessed,
        /// A leader writes what only the next version reads before the cluster's feature level has risen.
        NewLevelWrittenEarly,
        /// Only group 0 gets a barrier. The others go on under their old rules until a command announces the level.
        BarrierOnlyInFirstGroup,
        /// A replica applies the entries before the barrier under the rules of the level at which it serves.
        OldEntriesUnderNewRules,
    }

    /// Bugs of queues.
    QUEUE {
        /// A receipt is accepted although the message was delivered again.
        StaleReceiptTaken,
        /// An atomic batch of acknowledgements removes the messages before the receipt that it refuses.
        BatchHalfDone,
        /// A replica that restarts forgets the batches in its log, and so looks for bodies in the wrong entries.
        BatchesForgottenAtRestart,
        /// A command is executed although the queue does not meet its condition.
        QueueNotRequired,
        /// A pack of a key continues with its newest message.
        PackOutOfOrder,
        /// A delivery that has timed out takes its key back, which another consumer may hold.
        KeyTakenBackLate,
        /// A named receive is repeated although one of its deliveries has ended.
        ChangedAttemptRepeated,
        /// A move removes messages that their target has not confirmed.
        RemovedWithoutCopy,
        /// The target of a transfer stores a batch again that it has stored before.
        RepeatedBatchStored,
        /// A subscribed queue stores a message again that it has stored before.
        RepeatedPublishStored,
        /// The copies of a topic need room in their quota, even if their queue has run empty.
        SecondAdmission,
        /// A redrive runs a step again although its failure was handled.
        HandledFailureReopened,
        /// A bulk retry or a move runs a called job that its caller has given up.
        GivenUpCallRetried,
        /// A deleted queue keeps its deduplication ids.
        DedupOutlivesDeletion,
        /// A scheduled message is delivered before its time.
        DeliveredEarly,
        /// Messages with the same key are delivered in parallel and in any order.
        KeyOrderIgnored,
        /// A message never becomes a dead message, however often it is delivered.
        DeliveriesNotCounted,
        /// Tenants do not take turns.
        TurnsNotTaken,
        /// Snapshots leave out the deduplication ids.
        DedupLeftOutOfSnapshots,
        /// An id that was sent with `dedup_ms` is forgotten after the window of its queue.
        DedupMsIgnored,
        /// A hand-off acknowledges and enqueues although its lock is not held.
        HandOffHalfDone,
        /// A write that depends on a delivery is executed without checking the queue.
        DeliveryNotRequired,
        /// The cache write of a transaction is executed although its other steps are refused.
        WriteWithoutItsSteps,
        /// The steps of a transaction are executed while other nodes may still have copies of the key that it writes.
        StepsBeforeCopiesAreGone,
        /// A message is delivered although its time to live is over.
        ExpiredDelivered,
        /// A paused queue delivers messages.
        PausedDelivers,
        /// Messages are delivered in the order of arrival, whatever their priorities.
        PriorityIgnored,
        /// A queue accepts more messages than its policy allows.
        LimitNotKept,
        /// A purge leaves out messages in flight, which come back after their timeout.
        PurgeSparesFlights,
    }

    /// Bugs of the verbs of jobs.
    JOBS {
        /// A schedule sends its fire times again whenever the wall clock is set back.
        FireTimesRepeatedAfterSetBack,
        /// A job that runs does not hold its unique key.
        UniqueKeyFreedAtDelivery,
        /// A limit saves a whole period of its rate up, and spends it at once.
        RateSavedUp,
        /// A limit that has used its rate opens at a full second.
        RateOpensLate,
        /// A join fires when the members that were sent so far have finished.
        JoinFiresBeforeAllAreSent,
        /// A write that depends on a delivery is executed although the job was cancelled.
        CancelledJobWrites,
        /// A worker that has lost its job can still emit events and save progress.
        StaleWorkerEmits,
        /// A cancel stops only the called jobs in the group of their caller.
        CancelStaysInItsGroup,
        /// A tenant that enters a lane goes before those that wait, so a stream of new tenants starves them.
        NewTenantsGoFirst,
        /// A delivery that is given back has used the rate.
        GiveBackCostsRate,
        /// A job that moves loses its maximum of deliveries and its back-off.
        MoveDropsLimits,
        /// A consumer gets one suspect at a time, however many it has finished.
        WindowNeverGrows,
        /// Once its window has grown, a consumer gets a timed-out last attempt beside other timed-out jobs.
        LastAttemptShares,
        /// A declined job is hidden from the consumers that could run it too.
        DeclineHidesFromAll,
    }

    /// Bugs of locks.
    LOCK {
        /// A free lock goes to the first waiter, even if the time of that waiter is over.
        LapsedWaiterGranted,
        /// A new client gets a free lock although others wait for it.
        QueueJumped,
        /// An acquire that closes a cycle waits like any other.
        DeadlocksNotSearched,
        /// A waiter stays although its client no longer repeats the request.
        SilentWaiterStays,
        /// The result of a wait is sent to the waiting node, but not stored for a repeated request.
        GrantNotKept,
        /// A write that requires a grant is executed without checking the lock.
        TokenNotRequired,
    }

    /// Bugs of the cache.
    CACHE {
        /// A home answers before it has applied all entries of earlier terms.
        HomeBeforeNoOp,
        /// A new home does not wait until the bus leases of the previous one have expired.
        NewHomeNotSilent,
        /// The home grants, and the owner acknowledges, without checking the lease again.
        GrantWithoutLeaseCheck,
        /// A node gets a bus lease before the log has it as a member of the bus.
        LeaseBeforeJoin,
        /// A node counts its bus lease from the answer, not from its request.
        BusLeaseFromAnswer,
        /// An expired bus lease is renewed under its old number, and its lines become valid again.
        LapsedLeaseRenewed,
        /// Clean lines outlive the lease under which they were granted.
        LinesKeptAcrossLeases,
        /// A write is answered while other nodes may still have copies.
        WriteBeforeCopiesAreGone,
        /// An invalidation is acknowledged, but the copy is kept.
        InvalidationOnlyAcknowledged,
        /// A fill is installed although an invalidation has overtaken it.
        FillInstalledAfterInvalidation,
        /// A local write is acknowledged before the journal has it.
        WriteBeforeJournal,
        /// A read returns the value in main memory while the owner of a newer one is away.
        OldValueWhileOwnerIsAway,
        /// Redis accepts writes of a deposed home, or from a connection that was given up.
        RedisNotFenced,
        /// An owner evicts a dirty line before it is in main memory.
        DirtyLineEvicted,
        /// A batch of writes enters the log while nodes still serve copies of its keys.
        BatchBeforeCopiesAreGone,
        /// An atomic batch keeps the writes before the one that fails.
        AtomicBatchHalfWritten,
        /// A full main memory evicts values that are not evictable.
        UnevictableValueEvicted,
        /// A late report of an eviction makes the home forget the copy that the node has read since.
        LateReportCounts,
        /// The removal of an expired value waits behind the requests of its key, which still see the value.
        ExpiryWaitsItsTurn,
        /// A node serves an expired value until the home invalidates its line.
        LineOutlivesValue,
        /// A watch notices only invalidations, and not the writes of its own node.
        WatchMissesLocalWrite,
        /// A watch trusts a line from an earlier bus lease.
        WatchOutlivesBusLease,
        /// The leases of one home have no numbers, so a grant under one also counts under the next.
        LeasesNotNumbered,
        /// A registration counts at any home, even if it was meant for the previous one.
        LateRegistrationCounts,
        /// The entry that creates an owner does not contain the written value.
        OwnershipWithoutValue,
        /// An owner that hands its value over drops line and journal before the home has confirmed the end of the
        /// ownership.
        HandedOverAndForgotten,
        /// An owner that hands its value over still shows the line to readers.
        HandedOverAndShown,
        /// A writer that asks for ownership still shows its clean line to readers.
        UpgradeBeforeRetract,
        /// A local write is visible to readers before the journal has it.
        ShownBeforeJournal,
        /// A restarted owner continues as the owner, with the values in its journal.
        OwnerResumes,
        /// An owner is identified by its name, not by the disk with its journal.
        OwnerByName,
        /// A fill answers any read that is waiting.
        FillForAnyRequest,
        /// A repeated write ends when the first of its requests is refused.
        FirstRefusalCounts,
        /// A node reports a line as dropped, or writes it, while its clients may still read copies.
        ClientCopiesNotWaitedFor,
        /// A restarted node asks for a bus lease at once, although its clients may still have copies from its earlier
        /// life.
        CopiesOfAnEarlierLife,
        /// The lease of a client's copies may outlive the bus lease of its node.
        CopyOutlivesBusLease,
    }

    /// Bugs that show only under load, over distance, or where clients, machines, Redis or the state store misbehave.
    SURROUNDINGS {
        /// An acquire that waits shares the session of its node with short commands.
        WaitHoldsTheWindow,
        /// A leader encodes its whole state between two heartbeats.
        SnapshotMadeInOneTurn,
        /// A follower restores a whole snapshot between two heartbeats.
        SnapshotRestoredInOneTurn,
        /// A leader proposes each duplicate of a command whose entry is not applied yet.
        ProposedWhileUnderWay,
        /// A late duplicate of its first command opens an offered session that has expired.
        ExpiredSessionReopened,
        /// A sole voter that restarts ignores the lease of the leader that made it the only one.
        SoleVoterCampaignsAtOnce,
        /// A node gives up a cancellation or a release at the first `Overloaded`.
        UndoSentOnce,
        /// A client keeps its grant, deliveries or fill lease although it disconnected before the answer.
        GrantLeftToWhoIsGone,
        /// A reentry whose client hung up is both cancelled and released, which ends the grant that it had entered.
        ReentryUndoneTwice,
        /// A node that reports late that a client has left it releases the lock that the client has got through another
        /// node.
        SilentHolderLosesItsLock,
        /// The ids of forwarded requests begin at the monotonic clock, which falls at a reboot.
        RequestIdsFromTheClock,
        /// A node keeps its leases after its machine and its clocks stood still.
        MachinePauseIgnored,
        /// In a client, the late answer to a renewal restores a lease that a notice has ended.
        LateRenewalRevivesCopies,
        /// A full directory takes no copies back, so no new key is cached.
        DirectoryNeverEmptied,
        /// Each repetition of a registration has a new number, which voids the answer to the last one.
        RegistrationRenumbered,
        /// Only the answer to the newest duplicate of a read counts.
        OnlyNewestReadAnswered,
        /// The connection to Redis goes on after it has dropped a notice.
        DroppedNoticeSwallowed,
        /// Main memory stays authoritative for a key with a time to live after the key is flushed to Redis.
        ExpiringKeyIgnoresRedis,
        /// Values still move to Redis while the group is copying them out of it.
        StoredWhileLeavingRedis,
        /// A replica moves to a node that has no room for it.
        MoveIgnoresRoom,
        /// A replica moves to a node on which it can hardly grow.
        MoveIgnoresGrowth,
        /// A node whose disk hangs counts as good for as long as it reports.
        HangingNodeCountsAsGood,
        /// A removed node is told to leave while it still has replicas.
        DepartsWithItsReplicas,
        /// Copies that were made while a value was on its way to Redis are never compared with Redis.
        NoRefreshAfterFlush,
        /// A read fetches another program's write from Redis before its notice arrives, and older copies then count as
        /// current.
        ReadHidesOutsideWrite,
        /// Values that others set in Redis get the applied index as their version.
        OutsideVersionRepeats,
        /// Deletions do not reach a full Redis, because refused values take all slots.
        DeletionsWaitBehindValues,
        /// A checkpoint that the state store has refused counts as written.
        CheckpointErrorSwallowed,
    }
    /// Bugs in the repair of damaged bodies.
    REPAIR {
        /// A replica counts a body as repaired when a copy arrives, and does not write that copy.
        CopyNotWritten,
        /// The answer that a peer's copy is damaged too ends the search, so the loss is not reported.
        LossNotReported,
    }
    /// Bugs of a node's start.
    START {
        /// Each start takes the voters of the groups from its flags.
        FoundersFromFlags,
        /// Nodes that have never met accept each other, although they come from different bootstraps.
        BootstrapsNotCompared,
        /// A cluster that is bootstrapped without one of its founders counts its tokens from 1.
        TokensBeginAgain,
    }

    /// Bugs that lose nothing, but stop or slow the clients of a cluster with a healthy majority.
    AVAILABILITY {
        /// A replica compares what it has applied with its own commit index, and so is ready while it lacks entries.
        ReadyWhileBehind,
        /// An unhealthy replica keeps requests until their deadline.
        UnhealthyReplicaHoldsClients,
        /// A node passes all new work on at once, however little the group can finish.
        FloodAdmitted,
        /// The renewal of a lock waits for its turn among the sends.
        RenewalsWaitTheirTurn,
        /// A leader keeps the lead although its disk is much slower than those of its followers.
        SlowLeaderStays,
        /// A leader steps down because of a slow write, although no other disk is faster.
        ResignsAmongSlowDisks,
        /// Every election gets the same time, which is too short for slow disks.
        ElectionsDoNotBackOff,
        /// A node that stops hands over the lead while it is still on the bus, so the next home waits for its lease.
        HandsOverBeforeLeavingBus,
        /// A node whose disk hangs keeps the keys that it owns, so no other node can write them.
        OwnerWaitsForItsDisk,
        /// A leader keeps the lead while its messages queue up on a narrow link.
        CongestedLeaderStays,
    }
}

/// Whether this build has the switches.
pub const CAN_BE_PLANTED: bool = cfg!(any(test, feature = "bugs"));

/// Whether to run the checks that a release leaves out. Use it in place of `debug_assert!`, which the tests are built
/// without: see the profile `test`.
pub const EXTRA_CHECKS: bool = CAN_BE_PLANTED || cfg!(debug_assertions);

/// Runs a check of a whole state. Only tests and the simulator do that, so the server is compiled without `check`.
///
/// # Panics
/// Without the feature `simulation`, because the check must not seem to pass.
pub fn check_invariants(check: impl FnOnce()) {
    if cfg!(feature = "simulation") {
        check()
    } else {
        panic!("this needs the feature `simulation` of trine-primitives")
    }
}

/// Runs `act` with no bug planted.
///
/// # Panics
/// If it is given a bug: this build has no switches.
#[cfg(not(any(test, feature = "bugs")))]
pub fn with<T>(bug: impl Into<Option<Bug>>, act: impl FnOnce() -> T) -> T {
    assert!(bug.into().is_none(), "a bug can be planted only with the feature `bugs`");
    act()
}

/// Whether this bug is planted on this thread.
#[cfg(not(any(test, feature = "bugs")))]
#[inline(always)]
pub const fn has(_: Bug) -> bool {
    false
}

#[cfg(any(test, feature = "bugs"))]
pub use planted::{has, with};

#[cfg(any(test, feature = "bugs"))]
mod planted {
    use std::cell::Cell;
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::Bug;

    /// Whether any thread has ever planted a bug. Until then, a switch costs one load.
    static EVER: AtomicBool = AtomicBool::new(false);

    thread_local! {
        static PLANTED: Cell<Option<Bug>> = const { Cell::new(None) };
    }

    /// Whether this bug is planted on this thread.
    #[inline]
    pub fn has(bug: Bug) -> bool {
        EVER.load(Ordering::Relaxed) && PLANTED.get() == Some(bug)
    }

    /// Runs `act` on this thread with this bug planted, or with none. Restores the previous bug afterwards, even after
    /// a panic.
    pub fn with<T>(bug: impl Into<Option<Bug>>, act: impl FnOnce() -> T) -> T {
        let bug = bug.into();
        if bug.is_some() {
            EVER.store(true, Ordering::Relaxed);
        }
        let _before = Before(PLANTED.replace(bug));
        act()
    }

    /// The bug that was planted before.
    struct Before(Option<Bug>);

    impl Drop for Before {
        fn drop(&mut self) {
            PLANTED.set(self.0);
        }
    }
}

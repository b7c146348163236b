//! Marks at branches that rarely run. A simulation that never takes such a branch has not tested it.
//!
//! The code calls `mark(Rare::SuffixCut)` where a rare branch begins. The simulator counts the marks over thousands of
//! seeds, and reports the branches that none of them reached.
//!
//! # Invariants
//! - Only the report of a run reads the counts, so a mark does not change what the code does.
//! - Counts belong to a thread, as a simulated cluster does, so parallel runs do not see each other's.
//!
//! # Caveats
//! - In a process that never counts, a mark costs one relaxed load and a branch that is never taken. The path of a read
//!   hit has none.
//! - Once started, counting goes on for the life of the process. Only [`counting`] returns the counts.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

/// Whether any thread has ever started to count.
static COUNTING: AtomicBool = AtomicBool::new(false);

macro_rules! rare {
    ($($name:ident $text:literal;)*) => {
        /// A branch that rarely runs.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Rare {
            $(#[doc = $text] $name,)*
        }

        impl Rare {
            /// All branches.
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            /// Describes the branch.
            pub fn text(self) -> &'static str {
                match self {
                    $(Self::$name => $text,)*
                }
            }
        }
    };
}

rare! {
    SuffixCut "raft: a suffix that conflicts is cut";
    AppendBelowCommit "raft: an append begins below this replica's commit index";
    AppliedInParts "raft: a follower leaves committed entries for its next step";
    AppendDuringInstall "raft: an append arrives while a snapshot is being installed";
    VoteRefusedUnderLease "raft: a vote is refused because there was a message from a leader just now";
    ElectionLost "raft: a candidate is refused by a majority";
    OldLeaderCorrected "raft: a leader of an earlier term learns of the new term";
    EarlierTermNotCounted "raft: a majority has an entry of an earlier term, which does not count yet";
    LeaderStalled "raft: a leader whose disk hangs steps down";
    LeaderCongested "raft: a leader whose link is congested steps down";
    LeaderSilent "raft: a leader that hears no majority steps down";
    TransferOverdue "raft: a leader campaigns because its successor, once told, did not";
    TransferGivenUp "raft: a leader gives up a transfer that never began";
    FollowerUnreachable "raft: a silent follower gets no more entries ahead of its answers";
    PromisesDropped "raft: the term moves on while promises wait for the disk";
    CompletionShortened "raft: a suffix is cut while it is being written";
    CompactionHeldBack "raft: the log is kept for a follower that is being sent a snapshot";
    EntriesFromArchive "raft: a follower gets compacted entries from the leader's archive";
    ArchiveGivenUp "raft: a leader gives up the entries that it has kept for a follower";
    SnapshotSkipped "raft: a snapshot arrives that the log already covers";
    PieceLost "raft: a piece of a snapshot is lost and sent again";
    PieceOutOfOrder "raft: a piece of a snapshot arrives twice or too early";
    PiecesBegunAgain "raft: a follower has lost the pieces of a snapshot";

    LostTimeCounted "raft: a leader counts the time in which no replica ran";

    CommandRepeated "node: a command that was executed is answered again";
    LateDequeue "node: a copy of a waiting dequeue arrives after its answer";
    CommandUnderWay "node: a command arrives again before its entry is applied";
    TurnMissed "node: a waiter for a lock does not confirm its turn in time";
    WaitTakenOver "lock: an acquire takes over its client's earlier wait or reserved position";
    SilentWaiterPassedOver "node: a grant is taken back from a waiter whose node is silent";
    GrantLeftToItsLease "node: a cancellation leaves a grant of which the client may have heard";
    CommandGivenUp "node: a late duplicate of an abandoned command arrives";
    SessionExpired "node: a session ends by log time";
    SessionLostUnderCommand "node: a session ends while its command is on its way";
    StreamOutOfOrder "node: a command arrives before one that was sent earlier";
    LeaderOverloaded "node: a leader has too many uncommitted bytes";
    NodeOverloaded "node: a node has too many unanswered requests";
    NewWorkWaits "node: new work waits for its turn";
    NewWorkPromoted "node: new work is admitted early, ahead of a request under the same token";
    ResendSaved "node: a send is not repeated, because the leader has answered no later one";
    BodyFetched "node: the body of a compacted entry is read from the state store";
    RestoredInParts "node: a snapshot is too large to be restored within one tick";
    LevelRaised "node: the cluster's feature level rises";
    NewerEntryRefused "node: a replica stops at an entry that only a newer version reads";
    LeasesDoubted "node: a machine that stood still gives up its leases";
    HintDoubted "node: a node without a replica drops its hint at the leader";

    LeaseLapsed "cache: a node's bus lease expires";
    FillPoisoned "cache: an invalidation overtakes a fill";
    WriteKeepsLine "cache: a write-through leaves its node the line";
    KeptLineSnooped "cache: a read snoops the line that a write-through has left";
    WriteBackCrossesSnoop "cache: a write-back crosses a snoop";
    GrantCrossesSnoop "cache: a snoop arrives before the grant that it refers to";
    CopyPoisoned "cache: an invalidation arrives for the copy that a write-back would leave";
    OwnershipEndedByHome "cache: the home ends an ownership that its holder still believes in";
    DirtyValueLost "cache: a dirty value is superseded while its owner is away";
    RegisteredElsewhere "cache: a home gets a request for a lease that was meant for another home";
    RefusedComesAgain "cache: a late duplicate of a request arrives after it or a later one was refused";
    BusLeft "cache: a leaving node ends its bus lease";
    OwnershipsReleased "cache: a leaving node gives back ownerships that it does not know";
    OwnerAway "cache: the owner of the newest value is away";
    RefusalInDoubt "cache: a write is refused although an earlier duplicate may have been executed";
    RefusalAsksTheLog "cache: the log is asked whether a write that is now refused was executed earlier";
    FetchPoisoned "cache: Redis reports a write while the key is being read from it";
    OutsideWriteSeen "cache: the value in Redis differs from the copies";
    KeyExpires "cache: a key expires";
    WriteRepeated "cache: a write that is already in the log is acknowledged without the line";
    CommandVoid "cache: a command finds that the line has changed, and does nothing";
    DirectoryFull "cache: a home's directory of copies is full";
    CopiesRecalled "cache: a home takes copies back to make room in its directory";
    ValueFetched "cache: a large value is read from the state store";
    SlabCleaned "cache: the current cells of an old slab are written again";
    SlabsRewritten "repair: all cells are written again, because a slab is damaged";
    StateDiscarded "placement: a removed replica discards its state";
    RemovedWithoutSnapshot "placement: a replica that is far behind learns of its removal without a snapshot";
    DiscardedStateSent "placement: a group returns to a node that has discarded it";
    BodyCopied "repair: another replica sends a copy of a damaged body";
    ReadWaitsForCopy "repair: a read waits for a copy of a damaged body";
    BatchMeetsLine "cache: a batch of writes waits for a key that has copies, an owner or requests";
    CommandsBatched "cache: several commands of a home share an entry";
    WritesCombined "cache: several writes of one key share an entry";
    ValueEvicted "cache: a full main memory evicts a value";
    EvictionReported "cache: a home forgets a copy that its node has evicted";
    SharerCountedOut "cache: a write goes on because a silent sharer's lease has expired";

    TailCut "storage: the torn end that a crash left behind the last whole record is cut";
    WholeRecordCut "storage: a whole record is cut because the one before it is torn";
    DamageFound "storage: damage to durable data is found";
    InstallFinished "storage: an interrupted snapshot install is finished at a start";
    RecordCarried "storage: live records of an old segment are copied to the end";
    SegmentRemoved "storage: a segment without live records is removed";
    Rotated "storage: a segment is full";
    PieceUnreadable "storage: a received piece of a snapshot cannot be read";
    BodyCarried "storage: a body is copied out of a mostly dead file";
    BodyFileRemoved "storage: a file without live bodies is removed";
}

thread_local! {
    static COUNTS: [Cell<u64>; Rare::ALL.len()] = const { [const { Cell::new(0) }; Rare::ALL.len()] };
}

/// Counts a rare branch, if any thread counts.
#[inline]
pub fn mark(branch: Rare) {
    if COUNTING.load(Ordering::Relaxed) {
        count(branch);
    }
}

#[cold]
fn count(branch: Rare) {
    COUNTS.with(|counts| {
        let count = &counts[branch as usize];
        count.set(count.get() + 1);
    });
}

thread_local! {
    static RECORDS: Cell<u64> = const { Cell::new(0) };
}

/// Notes work that grows with the state: so many records were encoded or restored.
#[inline]
pub fn handled_records(records: usize) {
    if COUNTING.load(Ordering::Relaxed) {
        RECORDS.set(RECORDS.get() + records as u64);
    }
}

/// How many records of whole states this thread has encoded or restored while counting. The simulator charges time for
/// them.
pub fn records_handled() -> u64 {
    RECORDS.get()
}

/// Runs something on this thread, and returns how often it took each rare branch.
pub fn counting<T>(run: impl FnOnce() -> T) -> (T, BTreeMap<&'static str, u64>) {
    COUNTING.store(true, Ordering::Relaxed);
    COUNTS.with(|counts| counts.iter().for_each(|count| count.set(0)));
    let result = run();
    let reached = Rare::ALL.iter().map(|branch| (branch.text(), COUNTS.with(|counts| counts[*branch as usize].get())));
    (result, reached.filter(|(_, count)| *count > 0).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_ran_on_this_thread_since_the_beginning_counts() {
        mark(Rare::Rotated);
        let ((), reached) = counting(|| {
            mark(Rare::SuffixCut);
            std::thread::scope(|scope| {
                scope.spawn(|| mark(Rare::TailCut));
            });
            mark(Rare::SuffixCut);
        });
        assert_eq!(reached, BTreeMap::from([(Rare::SuffixCut.text(), 2)]));
    }

    #[test]
    fn every_branch_has_a_text_of_its_own_and_stands_in_the_code() {
        let texts: std::collections::BTreeSet<_> = Rare::ALL.iter().map(|branch| branch.text()).collect();
        assert_eq!(texts.len(), Rare::ALL.len());
        let mut sources = String::new();
        let crates = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        let mut folders =
            ["cache", "lock", "raft", "replica", "storage"].map(|name| crates.join(name).join("src")).to_vec();
        while let Some(folder) = folders.pop() {
            for entry in std::fs::read_dir(folder).unwrap() {
                let path = entry.unwrap().path();
                if path.is_dir() {
                    folders.push(path);
                } else if path.extension().is_some_and(|extension| extension == "rs") && !path.ends_with("src/marks.rs")
                {
                    sources.push_str(&std::fs::read_to_string(path).unwrap());
                }
            }
        }
        for branch in Rare::ALL {
            let uses = sources.matches(&format!("mark(Rare::{branch:?})")).count();
            assert!(uses >= 1, "{branch:?} stands at no branch");
        }
    }
}

//! Feature levels: how nodes of different versions live in one cluster.
//!
//! A level stands for everything that one version writes and the version before it cannot read: log entries, records,
//! messages between nodes. The cluster's level is part of the list of nodes (`Roster`). It rises
//! when every node reads the next one, and never falls.
//!
//! ```text
//!   level 6:  node1 0.5.0   node2 0.5.0   node3 0.5.0
//!   level 6:  node1 0.6.0   node2 0.5.0   node3 0.5.0     each may go back to its old version
//!   level 6:  node1 0.6.0   node2 0.6.0   node3 0.6.0     `trine cluster upgrade`, or a day later by itself
//!   level 7:  node1 0.6.0   node2 0.6.0   node3 0.6.0     none may go back
//! ```
//!
//! A node reads the data of every level, but serves only from [`LOWEST_SERVED`]. The leader of a group with older data
//! first writes a *barrier*, an entry that raises the group to that level. Earlier entries keep the rules of their
//! time.
//!
//! # To add a command, a field or a record
//! 1. If [`HIGHEST`] is released, raise it, and name the version in `VERSIONS`.
//! 2. Give a client's command that level in its row of the protocol's table, a field of a request in `specs!`, and
//!    any other entry in `Command::level`. A new field comes last in its struct, has a
//!    default, and is left out while it has that default.
//!
//! # To change the result of an entry
//! All replicas of a group must begin with the new rule at the same entry. So the leader announces a new level in the
//! commands of clients (`Sent::level`), and the state keeps it. The rule asks the state.
//!
//! # Invariants
//! - Nothing of a level is written before the cluster has reached it.
//! - No group serves below [`LOWEST_SERVED`].
//! - A replica that cannot read an entry stops before it applies it, and never skips it.

use trine_protocol::Command;
use trine_protocol::build::Build;

/// The level of the first release, which knows of no levels.
pub const FIRST: u32 = 1;
/// The highest level that this build reads.
pub const HIGHEST: u32 = trine_protocol::command::LEVEL_MAX;
/// The lowest level at which this build serves, and the highest one of the previous release.
pub const LOWEST_SERVED: u32 = 6;
/// From here on, the newest edit of a unique job wins, and a unique key belongs to one task at a time.
pub const QUEUE_RULES_V7: u32 = 7;
/// From here on, a node that catches up after its start asks the others to slow their senders.
pub const CATCH_UP_PAUSES: u32 = 7;
/// From here on, a replica copies the history of jobs that it lacks, and a move waits for that.
pub const COPIED_HISTORY: u32 = 7;
/// From here on, a write-through can leave its line in M.
pub const KEPT_LINES: u32 = 7;
/// The level after the highest. Tests and the simulator rehearse an upgrade to it.
pub const REHEARSAL: u32 = HIGHEST + 1;

// Replay only: these tell the level of a stored entry or record, and the rules for the entries before a barrier.

/// From here on, an entry leaves work beyond its budget to the next entries: drops, purges, redrives, changes of
/// policy, expiries.
pub const GRADUAL: u32 = 2;
/// From here on, the log knows the wall clock's offset from elapsed time.
pub const WALL_CLOCK: u32 = 2;
/// From here on, a session id cannot be guessed, and encodes its owner.
pub const OWNED_SESSIONS: u32 = 2;
/// From here on, delays and times to live that begin right after an outage of all replicas last as long as any other.
pub const COUNTS_GAPS: u32 = 2;
/// From here on, there are transactions, and with them headers and writes that depend on a delivery.
pub const TRANSACTS: u32 = Command::Transact.level();
/// From here on, tokens may begin above the index of the log.
pub const TOKEN_FLOOR: u32 = 3;
/// From here on, the list of nodes follows a node to other addresses.
pub const ADDRESS_CHANGES: u32 = 3;
/// From here on, there are unique jobs, joins, limits and schedules.
pub const JOBS: u32 = Command::Submit.level();
/// From here on, an entry says who pays for it, and a session compares the whole of a repeated command.
pub const QUOTAS: u32 = 3;
/// From here on, the cache's cells are stored in slabs, and its large values in files.
pub const PACKED_CELLS: u32 = 3;
/// From here on, the cache puts many keys into one entry.
pub const CACHE_BATCHES: u32 = Command::WriteKeys.level();
/// From here on, many messages are one entry, and so ids are ahead of log indexes.
pub const BATCHES: u32 = Command::EnqueueBatch.level();
/// From here on, the list of nodes has the history of the cluster.
pub const HISTORY: u32 = 4;
/// From here on, queues bound how often a message is passed over, limits count work that runs, and a job that moves
/// stays the same job.
pub const QUEUE_RULES_V4: u32 = 4;
/// From here on, the entry of a dequeue that has waited names that dequeue.
pub const PROBES: u32 = 4;
/// From here on, a key's time to live counts outages.
pub const EXACT_EXPIRY: u32 = 4;
/// From here on, a value can get a new time to live, or end with the grant of a lock.
pub const LIFETIMES: u32 = Command::SetTtl.level();
/// From here on, each acquire of permits is judged by the size that it names.
pub const RESIZES: u32 = 4;
/// From here on, the writes that wait for one key share an entry.
pub const COMBINED_WRITES: u32 = 5;
/// From here on, a put can keep a key's time to live, a batch under the grant of an ephemeral key keeps it ephemeral,
/// and Redis knows which values are ephemeral.
pub const KEPT_LIFETIMES: u32 = 5;
/// From here on, the list of nodes has a table of the replicas.
pub const PLACEMENT: u32 = Command::HoldPlacement.level();
/// From here on, a queue keeps suspects apart, forgets the deduplication ids of finished sends early, and transfers
/// jobs in numbered streams.
pub const QUEUE_RULES_V5: u32 = 5;
/// From here on, the least holding time of a lock also passes during an outage, and in a backup.
pub const ELAPSED_LEAST_TIMES: u32 = 5;
/// From here on, the first command of an offered session opens it.
pub const OFFERED_SESSIONS: u32 = 5;
/// From here on, a consumer may hold several suspects, and a declined message stays ready for other consumers.
pub const QUEUE_RULES_V6: u32 = 6;
/// From here on, the log decides the keys of coordination even with Redis as main memory, and a group can leave Redis.
pub const REDIS_STAGES: u32 = Command::LeaveRedis.level();
/// From here on, a removal can be taken back, and the placement table has marks for nodes that drain or are in trouble.
pub const DRAINS: u32 = Command::DrainNode.level();

/// From here on, a cache value is a lock only if its content type says so.
pub const DECLARED_LOCKS: u32 = 7;

/// The first version that reads each level, from [`FIRST`].
const VERSIONS: [&str; HIGHEST as usize] = ["0.1.0", "0.1.1", "0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0"];

/// This build. With `rehearses` it is the next one, which reads [`REHEARSAL`] too.
pub fn this_build(rehearses: bool) -> Build {
    let level_max = if rehearses { REHEARSAL } else { HIGHEST };
    Build { level_min: FIRST, level_max, version: env!("CARGO_PKG_VERSION").to_owned() }
}

/// The first version that reads a level, as far as this build knows.
pub fn version_of(level: u32) -> &'static str {
    let index = level.checked_sub(FIRST).and_then(|index| usize::try_from(index).ok());
    index.and_then(|index| VERSIONS.get(index)).copied().unwrap_or("a newer version")
}

/// Checks that a build can be part of a cluster of this level.
///
/// # Errors
/// One line that names the version to install.
pub fn check(build: &Build, level: u32, needs: &str) -> Result<(), String> {
    if level > build.level_max {
        return Err(format!(
            "the cluster has feature level {level}, and Trine {} reads up to level {}: install Trine {needs} or later",
            build.version, build.level_max
        ));
    }
    if level < build.level_min {
        return Err(format!(
            "the cluster has feature level {level}, and Trine {} reads from level {}: install Trine {} first, and raise the level with `trine cluster upgrade`",
            build.version,
            build.level_min,
            version_of(build.level_min)
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_build_outside_the_clusters_level_is_told_what_to_install() {
        let build = Build { level_min: 2, level_max: 3, version: "0.3.0".into() };
        assert_eq!(check(&build, 2, "0.1.1"), Ok(()));
        assert_eq!(check(&build, 3, "0.3.0"), Ok(()));
        let too_old = check(&build, 4, "0.4.0").unwrap_err();
        assert!(too_old.contains("Trine 0.3.0 reads up to level 3: install Trine 0.4.0 or later"), "{too_old}");
        let too_new = check(&build, 1, "0.1.0").unwrap_err();
        assert!(too_new.contains("install Trine 0.1.1 first"), "{too_new}");
    }

    #[test]
    fn this_version_reads_the_highest_level() {
        assert_eq!(version_of(FIRST), "0.1.0");
        assert_eq!(version_of(HIGHEST), VERSIONS[VERSIONS.len() - 1]);
        assert_eq!(version_of(REHEARSAL), "a newer version");
        assert_eq!(version_of(0), "a newer version");
    }
}

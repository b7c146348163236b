//! Every table and queue of a node has a named bound.
//!
//! A struct's field that is a map, a set or a queue is a table. The test finds them in the sources, so a file that gets
//! one has to name its bound here. The tests of each part show what happens at the bound.

use std::path::Path;

use super::source::{blank, is_test_file, without_tests, words};

/// The files and folders with tables that requests can grow, and the bounds of those tables.
const BOUNDS: &[(&str, &[&str])] = &[
    ("crates/common/src/access/account.rs", &["CONNECTIONS_MAX"]),
    ("crates/common/src/access/fill_leases.rs", &["FILL_LEASES_MAX"]),
    ("crates/common/src/access/refusals.rs", &["REFUSALS_BYTES_MAX", "AUDITED_MAX"]),
    ("crates/common/src/gateway/connection_slots.rs", &["CONNECTIONS_MAX"]),
    ("crates/common/src/gateway/pushes.rs", &["CONNECTIONS_MAX", "PUSHES_MAX"]),
    ("crates/common/src/log_lines.rs", &["WAITING_BYTES_MAX"]),
    ("crates/http/src/sqs/queue.rs", &["KNOWN_QUEUES_MAX"]),
    ("crates/http/src/http/unknown.rs", &["NAMES_MAX"]),
    ("src/server/backup/", &["BACKUPS_MAX", "CHANGED_BYTES_MAX"]),
    ("src/server/workers.rs", &["ANNOUNCED_BYTES_MAX"]),
    ("crates/queue/src/history/", &["RETENTIONS_MAX", "ERASURES_MAX", "PENDING_BYTES_MAX"]),
    ("src/server/inbox.rs", &["REQUESTS_MAX"]),
    ("src/server/latencies/", &["COMMITS_MAX"]),
    ("src/server/move_holds.rs", &["HOLDS_MAX"]),
    ("src/server/node_gateway/writes.rs", &["MULTI_MAX"]),
    ("src/server/reply_table.rs", &["UNANSWERED_MAX"]),
    ("src/server/timeline.rs", &["SAMPLES_MAX", "EVENTS_MAX"]),
    ("src/server/transfers.rs", &["ROUNDS_MAX", "QUEUES_MAX", "TOPIC_SUBSCRIPTIONS_PER_GROUP_MAX"]),
    ("crates/common/src/findings/queues.rs", &["PROBLEMS_MAX", "TARGETS_MAX"]),
    ("crates/common/src/tls/listed.rs", &["CONNECTIONS_MAX", "EXPIRING_MAX"]),
    ("crates/common/src/access/troubles.rs", &["EXPIRING_MAX"]),
    ("src/api/native/answers.rs", &["REQUESTS_BYTES_MAX"]),
    ("src/api/native/peer/outgoing.rs", &["QUEUE_MESSAGES_MAX"]),
    ("src/api/native/session/", &["IN_FLIGHT_MAX", "FILLS_MAX"]),
    ("src/api/native/subscription.rs", &["SUBSCRIPTIONS_MAX", "OUTSTANDING_MAX"]),
    ("crates/cache/src/agent/", &["lines_bytes_max", "REMEMBERED_MAX", "UNANSWERED_MAX", "EVICTED_MAX"]),
    ("crates/cache/src/client_copies/", &["CONNECTIONS_MAX", "COPIES_MAX"]),
    ("crates/cache/src/eviction/", &["GHOSTS_MAX"]),
    ("crates/cache/src/home/", &["directory_max"]),
    ("crates/cache/src/home/batch.rs", &["BATCHES_MAX"]),
    ("crates/cache/src/home/evict.rs", &["VICTIMS_MAX", "SAMPLES_MAX", "BUCKETS_MAX"]),
    ("crates/cache/src/line.rs", &["lines_bytes_max"]),
    ("crates/cache/src/memory/", &["memory_bytes_max"]),
    ("crates/cache/src/watches.rs", &["pending_max"]),
    ("crates/lock/src/", &["LOCKS_MAX", "WAITERS_MAX", "FENCES_MAX", "PREVIOUS_MAX"]),
    ("crates/core/src/node/leader/redis.rs", &["LISTS_MAX"]),
    ("crates/core/src/node/leader/cache_entries.rs", &["BATCHES_MAX", "BATCH_BYTES_MAX", "BATCHED_MAX"]),
    ("crates/core/src/node/cache_node/eviction.rs", &["NODES_MAX"]),
    ("crates/core/src/node/bodies/values.rs", &["READING_BYTES_MAX"]),
    ("crates/core/src/node/recent_acquires.rs", &["RECENT_MAX"]),
    ("crates/core/src/node/leader/requesters.rs", &["NODES_MAX"]),
    ("crates/core/src/node/leader/served.rs", &["SERVED_MESSAGES_MAX"]),
    ("crates/core/src/node/stream.rs", &["NODES_MAX", "CLOSED_MAX"]),
    ("crates/core/src/node/leader/arriving.rs", &["UNANSWERED_MAX"]),
    ("crates/core/src/node/leader/job_waits.rs", &["JOB_WAITS_MAX"]),
    ("crates/core/src/node/leader/schedules.rs", &["SCHEDULES_MAX"]),
    ("crates/core/src/node/leader/lock_turns.rs", &["WAITERS_MAX"]),
    ("crates/core/src/node/leader/lock_waits.rs", &["PARKED_MAX"]),
    ("crates/core/src/node/leader/mod.rs", &["UNANSWERED_MAX"]),
    ("crates/core/src/node/leader/waiting_dequeues.rs", &["POLLS_MAX"]),
    ("crates/core/src/node/machine/session.rs", &["SESSIONS_MAX", "WINDOW_MAX"]),
    ("crates/core/src/node/leader/role.rs", &["UNANSWERED_MAX"]),
    ("crates/core/src/node/bodies/", &["UNANSWERED_MAX", "STALLED_READS_MAX", "ASKED_MAX"]),
    ("crates/core/src/node/requests/", &["UNANSWERED_MAX"]),
    ("crates/core/src/node/durability/writes.rs", &["UNANSWERED_MAX"]),
    (
        "crates/queue/src/",
        &["QUEUES_MAX", "MESSAGES_MAX", "DEDUP_IDS_MAX", "IDLE_QUEUES_MAX", "HISTORIES_MAX", "PROFILE_BYTES_MAX"],
    ),
    (
        "crates/queue/src/jobs/",
        &[
            "TOMBSTONES_MAX",
            "LIMITERS_MAX",
            "JOIN_MEMBERS_PER_GROUP_MAX",
            "SCHEDULE_BYTES_MAX",
            "HELD_SLOTS_MAX",
            "FORWARDINGS_MAX",
            "RETIRED_CALLS_MAX",
        ],
    ),
    ("crates/base/src/sequence.rs", &["WINDOW_MAX"]),
];

/// The files and folders whose tables grow with something else.
const NOT_BY_REQUESTS: &[(&str, &str)] = &[
    ("crates/common/src/access/file.rs", "the access file"),
    ("crates/common/src/access/keys.rs", "the file of the access keys"),
    ("crates/cli/src/admin/", "the work of one subcommand"),
    ("crates/common/src/findings/", "nodes"),
    ("crates/common/src/gateway/inquiry.rs", "nodes"),
    ("crates/common/src/gateway/vitals.rs", "nodes"),
    ("crates/http/src/compat/field.rs", "the fields of a route"),
    ("src/server/disk.rs", "groups"),
    ("src/server/main_memory/expiries.rs", "the keys in Redis, up to 8 MiB"),
    ("src/server/main_memory/listings.rs", "the listed keys in Redis, up to 64 MiB"),
    ("src/server/meter.rs", "nodes"),
    ("src/server/node_gateway/readiness.rs", "groups"),
    ("src/server/peers.rs", "nodes"),
    ("src/server/rebuild.rs", "nodes"),
    ("src/server/free_space/", "nodes"),
    ("src/server/kubernetes/", "nodes"),
    ("src/server/quotas.rs", "identities, up to 256 series"),
    ("src/api/native/peer/incoming.rs", "nodes"),
    ("crates/base/src/ledger/", "the identities that have something in the tables above"),
    ("crates/core/src/node/health.rs", "the ticks of one second"),
    ("crates/core/src/node/machine/mod.rs", "the few records of its own"),
    ("crates/core/src/node/membership/", "nodes"),
    ("crates/core/src/node/cluster/", "nodes"),
    ("crates/core/src/node/repair/", "nodes"),
    ("crates/core/src/node/group/", "nodes, and the log between two checkpoints"),
    ("crates/core/src/node/salvage.rs", "the log on the disk"),
    ("crates/core/src/node/durability/", "the state, which has the bounds above"),
    ("crates/core/src/node/step.rs", "the effects of one input"),
    ("crates/raft/src/", "nodes, and the log between two checkpoints"),
];

/// The code of all files below a folder, without tests and comments.
fn sources(root: &Path, folder: &str, found: &mut Vec<(String, String)>) {
    for entry in std::fs::read_dir(root.join(folder)).expect("a folder") {
        let path = format!("{folder}/{}", entry.expect("an entry").file_name().to_string_lossy());
        if root.join(&path).is_dir() {
            sources(root, &path, found);
        } else if path.ends_with(".rs") && !is_test_file(&path) {
            let text = std::fs::read_to_string(root.join(&path)).expect("a source");
            found.push((path, without_tests(&blank(&text))));
        }
    }
}

fn has_table(code: &str) -> bool {
    let is_table =
        |line: &&str| ["Map<", "BTreeSet<", "HashSet<", "VecDeque<", "Heap<"].iter().any(|it| line.contains(it));
    let bodies = code.split("struct ").skip(1).filter_map(|rest| rest.split(['}', ';']).next());
    bodies.flat_map(str::lines).any(|line| is_table(&line))
}

#[test]
fn every_table_that_a_request_can_grow_has_a_bound_that_the_docs_name() {
    let root = trine_tidy::root();
    let mut files = Vec::new();
    sources(root, "src", &mut files);
    for name in ["base", "cache", "cli", "common", "core", "http", "lock", "queue", "raft"] {
        sources(root, &format!("crates/{name}/src"), &mut files);
    }
    let prefixes = || BOUNDS.iter().map(|(prefix, _)| prefix).chain(NOT_BY_REQUESTS.iter().map(|(prefix, _)| prefix));
    let with_table = || files.iter().filter(|(_, code)| has_table(code)).map(|(path, _)| path);
    let unnamed: Vec<_> = with_table().filter(|path| !prefixes().any(|prefix| path.starts_with(prefix))).collect();
    assert!(unnamed.is_empty(), "name the bounds of the tables in {unnamed:?}, here and in docs/internals/bounds.md");
    let page = std::fs::read_to_string(root.join("docs/internals/bounds.md")).expect("the page");
    for (prefix, bounds) in BOUNDS {
        assert!(with_table().any(|path| path.starts_with(prefix)), "{prefix} has no table any more");
        for bound in *bounds {
            let uses: usize = files.iter().map(|(_, code)| words(code, bound).count()).sum();
            assert!(uses >= 2, "no code applies {bound}");
            assert!(page.contains(&format!("`{bound}`")), "docs/internals/bounds.md does not name {bound}");
        }
    }
}

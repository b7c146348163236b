//! Every table and queue of a node has a named bound.
//!
//! A struct's field that is a map, a set or a queue is a table. The test finds them in the sources, so a file that gets
//! one has to name its bound here. The tests of each part show what happens at the bound.

use std::path::Path;

use super::source::{blank, is_test_file, without_tests, words};

/// The files and folders with tables that requests can grow, and the bounds of those tables.
const BOUNDS: &[(&str, &[&str])] = &[
    ("crates/access/src/account.rs", &["CONNECTIONS_MAX"]),
    ("crates/access/src/fill_leases.rs", &["FILL_LEASES_MAX"]),
    ("crates/access/src/refusals.rs", &["REFUSALS_BYTES_MAX", "AUDITED_MAX"]),
    ("crates/gateway/src/connection_slots.rs", &["CONNECTIONS_MAX"]),
    ("crates/gateway/src/pushes.rs", &["CONNECTIONS_MAX", "PUSHES_MAX"]),
    ("crates/telemetry/src/log_lines.rs", &["WAITING_BYTES_MAX"]),
    ("crates/http/src/sqs/queue.rs", &["KNOWN_QUEUES_MAX"]),
    ("crates/http/src/stream/", &["CALLS_MAX", "UNWRITTEN_BYTES_MAX"]),
    ("crates/http/src/http/unknown.rs", &["NAMES_MAX"]),
    ("src/node/background/backup/", &["BACKUPS_MAX", "CHANGED_BYTES_MAX"]),
    ("src/node/requests/workers.rs", &["ANNOUNCED_BYTES_MAX"]),
    ("crates/queue/src/history/", &["RETENTIONS_MAX", "ERASURES_MAX", "PENDING_BYTES_MAX"]),
    ("src/node/replicas/inbox.rs", &["PEER_MESSAGES_MAX"]),
    ("src/node/peers/latencies/", &["COMMITS_MAX"]),
    ("src/node/background/move_holds.rs", &["HOLDS_MAX"]),
    ("src/node/requests/writes.rs", &["MULTI_MAX"]),
    ("src/node/replicas/reply_table.rs", &["UNANSWERED_MAX"]),
    ("src/node/health/timeline.rs", &["SAMPLES_MAX", "EVENTS_MAX"]),
    ("src/node/background/transfers.rs", &["ROUNDS_MAX", "QUEUES_MAX", "TOPIC_SUBSCRIPTIONS_PER_GROUP_MAX"]),
    ("crates/diagnostics/src/queues.rs", &["PROBLEMS_MAX", "TARGETS_MAX"]),
    ("crates/tls/src/listed.rs", &["CONNECTIONS_MAX", "EXPIRING_MAX"]),
    ("crates/access/src/troubles.rs", &["EXPIRING_MAX"]),
    ("src/native/answers.rs", &["REQUESTS_BYTES_MAX"]),
    ("src/native/peer/lanes.rs", &["QUEUE_MESSAGES_MAX"]),
    ("src/native/peer/outgoing.rs", &["QUEUE_MESSAGES_MAX"]),
    ("crates/replica/src/admission/", &["NEW_WORK_MAX"]),
    ("crates/replica/src/leader/dequeue_line.rs", &["POLLS_MAX"]),
    ("src/native/session/", &["IN_FLIGHT_MAX", "FILLS_MAX"]),
    ("src/native/subscription.rs", &["SUBSCRIPTIONS_MAX", "OUTSTANDING_MAX"]),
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
    ("crates/replica/src/leader/redis.rs", &["LISTS_MAX"]),
    ("crates/replica/src/leader/cache_entries.rs", &["BATCHES_MAX", "BATCH_BYTES_MAX", "BATCHED_MAX"]),
    ("crates/replica/src/cache_node/eviction.rs", &["NODES_MAX"]),
    ("crates/replica/src/bodies/values.rs", &["READING_BYTES_MAX"]),
    ("crates/replica/src/recent_acquires.rs", &["RECENT_MAX"]),
    ("crates/replica/src/leader/requesters.rs", &["NODES_MAX"]),
    ("crates/replica/src/leader/served.rs", &["SERVED_MESSAGES_MAX"]),
    ("crates/replica/src/stream.rs", &["NODES_MAX", "CLOSED_MAX"]),
    ("crates/replica/src/leader/arriving.rs", &["UNANSWERED_MAX"]),
    ("crates/replica/src/leader/job_waits.rs", &["JOB_WAITS_MAX"]),
    ("crates/replica/src/leader/schedules.rs", &["SCHEDULES_MAX"]),
    ("crates/replica/src/leader/lock_turns.rs", &["WAITERS_MAX"]),
    ("crates/replica/src/leader/lock_waits.rs", &["PARKED_MAX"]),
    ("crates/replica/src/leader/mod.rs", &["UNANSWERED_MAX"]),
    ("crates/replica/src/leader/waiting_dequeues.rs", &["POLLS_MAX"]),
    ("crates/replica/src/machine/session.rs", &["SESSIONS_MAX", "WINDOW_MAX"]),
    ("crates/replica/src/leader/role.rs", &["UNANSWERED_MAX"]),
    ("crates/replica/src/bodies/", &["UNANSWERED_MAX", "STALLED_READS_MAX", "ASKED_MAX"]),
    ("crates/replica/src/requests/", &["UNANSWERED_MAX"]),
    ("crates/replica/src/durability/writes.rs", &["UNANSWERED_MAX"]),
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
            "JOB_DATA_BYTES_MAX",
            "JOB_STREAMS_MAX",
        ],
    ),
    ("crates/primitives/src/sequence.rs", &["WINDOW_MAX"]),
];

/// The files and folders whose tables grow with something else.
const NOT_BY_REQUESTS: &[(&str, &str)] = &[
    ("crates/access/src/file.rs", "the access file"),
    ("crates/access/src/keys.rs", "the file of the access keys"),
    ("crates/cli/src/admin/", "the work of one subcommand"),
    ("crates/diagnostics/src/", "nodes"),
    ("crates/gateway/src/inquiry.rs", "nodes"),
    ("crates/gateway/src/vitals.rs", "nodes"),
    ("crates/http/src/compat/field.rs", "the fields of a route"),
    ("src/node/disk/mod.rs", "groups"),
    ("src/node/redis/expiries.rs", "the keys in Redis, up to 8 MiB"),
    ("src/node/redis/listings.rs", "the listed keys in Redis, up to 64 MiB"),
    ("src/node/health/meter.rs", "nodes"),
    ("src/node/requests/readiness.rs", "groups"),
    ("src/node/peers/mod.rs", "nodes"),
    ("src/node/startup/rebuild.rs", "nodes"),
    ("src/node/disk/free_space/", "nodes"),
    ("src/node/background/kubernetes/", "nodes"),
    ("src/node/health/quotas.rs", "identities, up to 256 series"),
    ("src/native/peer/incoming.rs", "nodes"),
    ("crates/primitives/src/ledger/", "the identities that have something in the tables above"),
    ("crates/replica/src/health.rs", "the ticks of one second"),
    ("crates/replica/src/machine/mod.rs", "the few records of its own"),
    ("crates/replica/src/membership/", "nodes"),
    ("crates/replica/src/cluster/", "nodes"),
    ("crates/replica/src/repair/", "nodes"),
    ("crates/replica/src/group/", "nodes, and the log between two checkpoints"),
    ("crates/replica/src/salvage.rs", "the log on the disk"),
    ("crates/replica/src/durability/", "the state, which has the bounds above"),
    ("crates/replica/src/step.rs", "the effects of one input"),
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
    let root = trine_repo_checks::root();
    let mut files = Vec::new();
    sources(root, "src", &mut files);
    let crates = std::fs::read_dir(root.join("crates")).expect("the crates");
    let names = crates.map(|entry| entry.expect("an entry").file_name().to_string_lossy().into_owned());
    // No request reaches the tools, and the disk bounds what the storage and the platform keep.
    for name in names.filter(|name| !["dev", "platform", "storage"].contains(&name.as_str())) {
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

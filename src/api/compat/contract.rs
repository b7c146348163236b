//! The routes of the contract with existing programs: their paths, field names and status codes are fixed.

use trine_protocol::limits::VISIBILITY_MS_MAX;

use super::field::{Field, Kind, Presence};
use super::route::{
    CLIENT_ID, FOREIGN, Form, GRANT, KEY, LEASE_SEC, LEASE_SEC_DEFAULT, LOCK_NAME, NODE, NUMBER, Operation, QUEUE,
    Route, Verb, WAIT_MS, answer, field, optional, required, status,
};

pub(super) const DESCRIBE_ROUTES: &[Route] = &[Route {
    verb: Verb::Get,
    path: "/",
    operation: Operation::Describe,
    tag: "node",
    id: "describe",
    summary: "Describes this node, and its state in the group of lock names without a namespace.",
    query: &[],
    body: None,
    body_example: "",
    answers: &[answer(200, "The node.", Form::Object(DESCRIPTION))],
}];

pub(super) const QUEUE_ROUTES: &[Route] = &[
    Route {
        verb: Verb::Post,
        path: "/enqueue",
        operation: Operation::Enqueue,
        tag: "queue",
        id: "enqueue",
        summary: "Appends a message to a queue. The answer comes when a majority of the group has it on disk.",
        query: &[QUEUE],
        body: Some(&[required("message", Kind::Text, "The message, stored as UTF-8; at most 1 MiB.")]),
        body_example: r#"{"message": "Halo dari node 1"}"#,
        answers: &[
            answer(
                200,
                "The message is in the queue.",
                Form::Object(&[
                    status(&["enqueued"]),
                    NODE,
                    required("queue", Kind::Text, "The queue that it was added to."),
                    required("message", Kind::Text, "The message."),
                    required("id", NUMBER, "The message's id; ids increase in the order of the queue."),
                ]),
            ),
            FOREIGN,
        ],
    },
    Route {
        verb: Verb::Get,
        path: "/dequeue",
        operation: Operation::Dequeue,
        tag: "queue",
        id: "dequeue",
        summary: "Delivers the message at the front of a queue. Does not block. Without an acknowledgement the message is delivered again later.",
        query: &[
            QUEUE,
            optional(
                "visibility_ms",
                Kind::Integer { min: 1, max: VISIBILITY_MS_MAX as u64 },
                "Milliseconds for which the message is hidden from others; by default 30,000.",
            ),
        ],
        body: None,
        body_example: "",
        answers: &[answer(200, "A message, or `empty`.", Form::Object(DELIVERY)), FOREIGN],
    },
    Route {
        verb: Verb::Post,
        path: "/ack",
        operation: Operation::Ack,
        tag: "queue",
        id: "ack",
        summary: "Acknowledges a delivery, either by its message (the oldest delivery with that body) or by its receipt (exactly that delivery).",
        query: &[QUEUE],
        body: Some(&[
            optional("message", Kind::Text, "The body of the delivery. Required if there is no receipt."),
            optional("receipt", Kind::Text, "The receipt of the delivery. If it is given, `message` is ignored."),
        ]),
        body_example: r#"{"message": "Halo dari node 1"}"#,
        answers: &[
            answer(
                200,
                "The message is removed from the queue.",
                Form::Object(&[
                    status(&["acknowledged"]),
                    NODE,
                    field("message", Kind::Text, Presence::Nullable, "The message from the request, or null."),
                    required("id", NUMBER, "The message's id."),
                ]),
            ),
            answer(404, "No such message is in flight.", Form::Detail),
            FOREIGN,
        ],
    },
];

pub(super) const LOCK_ROUTES: &[Route] = &[
    Route {
        verb: Verb::Post,
        path: "/lock/acquire",
        operation: Operation::LockAcquire,
        tag: "lock",
        id: "lock_acquire",
        summary: "Acquires a lock for a limited time. If somebody holds it, the request fails, unless it may wait.",
        query: &[],
        body: Some(&[
            LOCK_NAME,
            CLIENT_ID,
            field("timeout_sec", LEASE_SEC, LEASE_SEC_DEFAULT, "The lease in seconds; after it the lock is free."),
            optional("wait_ms", WAIT_MS, "Milliseconds to wait in line for the lock; by default 0."),
            optional(
                "mode",
                Kind::Choice(&["exclusive", "shared"]),
                "`exclusive` (the default), or `shared` with other holders in this mode.",
            ),
        ]),
        body_example: r#"{"lock_name": "demo", "client_id": "c1", "timeout_sec": 5}"#,
        answers: &[
            answer(200, "The client holds the lock.", Form::Object(GRANT)),
            answer(
                307,
                "Only with `--redirect-locks`: another node is the leader; send the request there.",
                Form::Detail,
            ),
            FOREIGN,
            answer(
                409,
                "Somebody holds the lock (perhaps the same client), the wait timed out, or waiting would be a deadlock.",
                Form::Detail,
            ),
        ],
    },
    Route {
        verb: Verb::Post,
        path: "/lock/release",
        operation: Operation::LockRelease,
        tag: "lock",
        id: "lock_release",
        summary: "Releases a lock.",
        query: &[],
        body: Some(&[
            LOCK_NAME,
            CLIENT_ID,
            optional("timeout_sec", LEASE_SEC, "Ignored; allowed because callers reuse the body of the acquire."),
            optional("fencing_token", NUMBER, "Releases only this grant, not a later one of the same client."),
        ]),
        body_example: r#"{"lock_name": "demo", "client_id": "c1"}"#,
        answers: &[
            answer(
                200,
                "This client does not hold the lock any more.",
                Form::Object(&[status(&["released", "not_held"]), required("lock", Kind::Text, "The lock.")]),
            ),
            answer(
                307,
                "Only with `--redirect-locks`: another node is the leader; send the request there.",
                Form::Detail,
            ),
            answer(403, "Another client holds it.", Form::Detail),
            answer(409, "There is a later grant than the one with this fencing token.", Form::Detail),
        ],
    },
];

pub(super) const CACHE_ROUTES: &[Route] = &[
    Route {
        verb: Verb::Get,
        path: "/cache/read",
        operation: Operation::CacheRead,
        tag: "cache",
        id: "cache_read",
        summary: "Reads a key through this node's cache.",
        query: &[required("key", KEY, "The key.")],
        body: None,
        body_example: "",
        answers: &[
            answer(200, "The value.", Form::Object(LINE)),
            answer(404, "Main memory has no such key.", Form::Detail),
        ],
    },
    Route {
        verb: Verb::Post,
        path: "/cache/write",
        operation: Operation::CacheWrite,
        tag: "cache",
        id: "cache_write",
        summary: "Writes a key. The answer comes when no other node can serve the old value and the new one is on disk.",
        query: &[],
        body: Some(&[
            required("key", KEY, "The key."),
            required("data", Kind::Any, "Any JSON, stored byte for byte; at most 1 MiB."),
        ]),
        body_example: r#"{"key": "user:123", "data": {"name": "Data Node 1", "value": 42}}"#,
        answers: &[
            answer(
                200,
                "This node's cache has the line in state M (modified).",
                Form::Object(&[
                    status(&["written_local"]),
                    required("state", Kind::Choice(&["M"]), "State of the line in this node's cache."),
                    required("key", Kind::Text, "The key."),
                    required("version", Kind::Text, "The version of this write."),
                ]),
            ),
            FOREIGN,
        ],
    },
    Route {
        verb: Verb::Post,
        path: "/cache/writeback",
        operation: Operation::CacheWriteBack,
        tag: "cache",
        id: "cache_writeback",
        summary: "Writes this node's line back to main memory now.",
        query: &[required("key", KEY, "The key.")],
        body: None,
        body_example: "",
        answers: &[
            answer(
                200,
                "Main memory has the last value that this node wrote.",
                Form::Object(&[
                    status(&["written_to_main_memory"]),
                    required("state", Kind::Choice(&["E"]), "E: the line is the same as in main memory."),
                    required(
                        "line_state",
                        Kind::Choice(&["M", "E", "S", "I"]),
                        "The current state: E if no other node has a copy, S if another node has read it since.",
                    ),
                ]),
            ),
            answer(400, "This node was not the last to write the line.", Form::Detail),
            FOREIGN,
        ],
    },
];

pub(super) const DOCUMENTATION_ROUTES: &[Route] = &[
    Route {
        verb: Verb::Get,
        path: "/docs",
        operation: Operation::Docs,
        tag: "documentation",
        id: "docs",
        summary: "Interactive documentation: Swagger UI.",
        query: &[],
        body: None,
        body_example: "",
        answers: &[answer(200, "A page.", Form::Html)],
    },
    Route {
        verb: Verb::Get,
        path: "/redoc",
        operation: Operation::Redoc,
        tag: "documentation",
        id: "redoc",
        summary: "The reference documentation on one page.",
        query: &[],
        body: None,
        body_example: "",
        answers: &[answer(200, "A page.", Form::Html)],
    },
    Route {
        verb: Verb::Get,
        path: "/openapi.json",
        operation: Operation::OpenApi,
        tag: "documentation",
        id: "openapi",
        summary: "This description, OpenAPI 3.1.",
        query: &[],
        body: None,
        body_example: "",
        answers: &[answer(200, "The description.", Form::OpenApi)],
    },
];

pub(super) const HEALTH_ROUTES: &[Route] = &[
    Route {
        verb: Verb::Get,
        path: "/healthz",
        operation: Operation::Healthz,
        tag: "node",
        id: "healthz",
        summary: "Checks that the process is alive.",
        query: &[],
        body: None,
        body_example: "",
        answers: &[answer(200, "It is alive.", Form::Object(&[status(&["ok"]), NODE]))],
    },
    Route {
        verb: Verb::Get,
        path: "/readyz",
        operation: Operation::Readyz,
        tag: "node",
        id: "readyz",
        summary: "Checks whether the node can serve every kind of request.",
        query: &[],
        body: None,
        body_example: "",
        answers: &[
            answer(
                200,
                "It is ready.",
                Form::Object(&[
                    status(&["ready"]),
                    NODE,
                    optional("detail", Kind::Text, "Why requests that need more room are refused, if they are."),
                ]),
            ),
            answer(503, "It is not ready; `detail` says why.", Form::Detail),
        ],
    },
    Route {
        verb: Verb::Get,
        path: "/metrics",
        operation: Operation::Metrics,
        tag: "node",
        id: "metrics",
        summary: "All metrics, for Prometheus.",
        query: &[],
        body: None,
        body_example: "",
        answers: &[answer(200, "The Prometheus text format.", Form::Text)],
    },
];

const DESCRIPTION: &[Field] = &[
    required("node_id", Kind::Text, "Name of the node."),
    status(&["running"]),
    required("state", Kind::Choice(&["LEADER", "FOLLOWER", "CANDIDATE"]), "Its role in the group."),
    required("current_term", NUMBER, "The newest term that it knows."),
    field("voted_for", Kind::Text, Presence::Nullable, "The node that it voted for in that term, or null."),
    field("current_leader", Kind::Text, Presence::Nullable, "The leader's public HTTP address, or null."),
    required("log_length", NUMBER, "Index of the last entry of its log."),
    required("group", NUMBER, "The group of lock names without a namespace."),
    required("version", Kind::Text, "Version of the binary."),
    required("cluster_id", Kind::Text, "The cluster, in hexadecimal digits."),
    required("uptime_ms", NUMBER, "Milliseconds since the process started."),
    required("nodes", Kind::List, "All nodes with their addresses."),
    required("groups", Kind::List, "All groups, as this node sees them."),
];

const DELIVERY: &[Field] = &[
    status(&["dequeued", "empty"]),
    NODE,
    optional("message", Kind::Text, "The message. Bytes that are not UTF-8 are shown as U+FFFD."),
    optional("message_base64", Kind::Text, "The bytes of the message in base64; present only if they are not UTF-8."),
    optional("id", NUMBER, "The message's id."),
    optional("receipt", Kind::Text, "Acknowledges exactly this delivery."),
    optional("deliveries", NUMBER, "How often the message has been delivered, including this time."),
    optional("queue", Kind::Text, "The queue it came from."),
];

const LINE: &[Field] = &[
    required("source", Kind::Choice(&["local_cache", "main_memory"]), "Where the value came from."),
    required("state", Kind::Choice(&["M", "E", "S"]), "State of the line in this node's cache."),
    required("data", Kind::Any, "The value, in the form that `encoding` names."),
    required(
        "encoding",
        Kind::Choice(&["json", "text", "base64"]),
        "`json`: the value itself; otherwise a string with the value.",
    ),
    required("version", Kind::Text, "The version of the value."),
];

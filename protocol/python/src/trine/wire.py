"""The commands, messages and limits of the wire contract. Written by generate.py from protocol/schema.json: do not edit.

Every message is a named tuple, which MessagePack sends as an array, as the contract wants it. A case without content is its name;
one with content is a map of one entry, such as `{"Fixed": (100,)}`.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Literal, NamedTuple, TypeAlias

from ._client.codec import Reader, boolean, case, data, integer, listed, optional, result, struct, text

# Bytes of a frame after its length field; above it FrameTooLarge, and the connection is closed. Has room for the
# largest value, an append batch of 1 MiB or a snapshot chunk, each with its headers.
FRAME_BYTES_MAX = 4_194_304
# Bytes of the first frame in either direction after its length field; above it FrameTooLarge, and the connection is
# closed. Small, because the sender is not yet known.
HANDSHAKE_BYTES_MAX = 16_384
# Bytes of the credentials in a hello; above it TooLarge, and the connection is closed. Has room for a signed token.
CREDENTIALS_BYTES_MAX = 4_096
# Bytes of a queue body or a cache value; above it TooLarge. The same as in NATS: a log entry must fit a batch.
VALUE_BYTES_MAX = 1_048_576
# Bytes of a cache key; above it TooLarge.
KEY_BYTES_MAX = 1_024
# Bytes of a cache value's content type; above it TooLarge.
CONTENT_TYPE_BYTES_MAX = 127
# Longest time to live of a cache key or a fence in milliseconds, ten years; above it InvalidArgument.
TTL_MS_MAX = 315_360_000_000
# Longest fill lease of a cache key in milliseconds; above it InvalidArgument.
FILL_MS_MAX = 300_000
# Keys of one multi-get or multi-put; above it InvalidArgument.
MULTI_MAX = 256
# Bytes of all values in the answer to a multi-get or in a multi-put. A multi-put above it gets TooLarge, and so does
# each key of a multi-get whose value no longer fits. Half a frame.
MULTI_BYTES_MAX = 2_097_152
# Keys in one answer to a listing.
KEYS_MAX = 1_000
# State changes of a key in one explanation.
TRANSITIONS_MAX = 20
# Longest lease of a client's copies in milliseconds, and so the longest time that a write waits for a silent client.
# Less than half of a node's bus lease, which must cover it.
COPY_LEASE_MS = 400
# Copies per connection and group that a node keeps track of. Beyond it a client still gets the value, but may not keep
# it.
COPIES_MAX = 16_384
# Bytes of the name of a queue, lock or client; above it TooLarge.
NAME_BYTES_MAX = 512
# Longest lease of a lock in milliseconds, one day as in the REST contract; above it InvalidArgument.
LEASE_MS_MAX = 86_400_000
# The wait_ms of an acquire that waits without a limit.
WAIT_MS_FOREVER = 4_294_967_295
# Locks in one acquire, release or renewal; above it InvalidArgument.
LOCKS_TOGETHER_MAX = 64
# Permits of a semaphore; above it InvalidArgument.
PERMITS_MAX = 1_000_000
# Longest delay of a lock after its holder's lease has expired, in milliseconds; above it InvalidArgument.
LOCK_DELAY_MS_MAX = 60_000
# Longest time for which a place in a lock's line stays reserved, in milliseconds; above it InvalidArgument.
PLACE_MS_MAX = 10_000
# Bytes of a holder's note; above it TooLarge.
NOTE_BYTES_MAX = 1_024
# Bytes that a holder leaves for the next one; above it TooLarge.
LEFT_BYTES_MAX = 1_024
# Shortest timeout of a session without commands in milliseconds; below it InvalidArgument.
SESSION_MS_MIN = 1_000
# Longest timeout of a session without commands in milliseconds; above it InvalidArgument.
SESSION_MS_MAX = 600_000
# Holders in one explanation.
HOLDERS_SHOWN_MAX = 64
# Waiters in one explanation.
WAITERS_SHOWN_MAX = 64
# Locks in one answer to a listing.
LOCKS_SHOWN_MAX = 1_000
# Fences in one answer to a listing.
FENCES_LISTED_MAX = 1_000
# Longest visibility timeout in milliseconds, 12 hours; above it InvalidArgument.
VISIBILITY_MS_MAX = 43_200_000
# Visibility timeout in milliseconds if the request gives none.
VISIBILITY_MS_DEFAULT = 30_000
# Messages in one dequeue or batch, and receipts in one command; above it InvalidArgument.
BATCH_MAX = 256
# Bytes of all bodies and headers in one batch of messages; above it TooLarge. A batch is one log entry. Has room for a
# mebibyte of headers in base64.
ENQUEUE_BATCH_BYTES_MAX = 1_572_864
# Bytes of all bodies in one answer to a dequeue; messages beyond it stay in the queue. Half a frame, so that the answer
# also fits a frame when one node forwards it to another.
DEQUEUE_BYTES_MAX = 2_097_152
# Highest priority of a message; above it InvalidArgument.
PRIORITY_MAX = 31
# Bytes of the key that keeps messages in order; above it TooLarge.
ORDER_KEY_BYTES_MAX = 128
# Bytes of a tenant's name; above it TooLarge.
TENANT_BYTES_MAX = 64
# Bytes of the name of a task. A body with a longer one counts as calling no task.
TASK_BYTES_MAX = 200
# Headers of a message; above it InvalidArgument.
HEADERS_MAX = 64
# Bytes of all names and values of a message's headers; above it TooLarge. The headers of a full answer fit into a frame
# beside its bodies. A message of a batch may have more, which then count like its body.
HEADERS_BYTES_MAX = 4_096
# Bytes of a message's deduplication id; above it TooLarge.
DEDUP_ID_BYTES_MAX = 128
# Bytes of a consumer's name; above it TooLarge. Sixty-four of them share a record on disk.
CONSUMER_BYTES_MAX = 64
# Bytes of the reason for returning a message. A node cuts a longer one.
REASON_BYTES_MAX = 256
# How long a message's deduplication id is remembered if the queue's policy does not say, in milliseconds.
DEDUP_WINDOW_MS_DEFAULT = 300_000
# Longest deduplication window in milliseconds, seven days; above it InvalidArgument.
DEDUP_WINDOW_MS_MAX = 604_800_000
# Longest wait of a dequeue or a watch in milliseconds; above it InvalidArgument.
WAIT_MS_MAX = 30_000
# Tenants with a weight in one policy; above it InvalidArgument.
WEIGHTS_MAX = 256
# Highest weight of a tenant; above it InvalidArgument.
WEIGHT_MAX = 1_000
# Messages with the same key that a policy allows in flight; above it InvalidArgument.
KEY_IN_FLIGHT_MAX = 1_000
# Partitions of a queue; above it InvalidArgument.
PARTITIONS_MAX = 64
# Deliveries in a message's history; the oldest are dropped.
HISTORY_MAX = 16
# Messages that one purge removes.
PURGE_MAX = 10_000
# Dead messages that one redrive makes ready; above it InvalidArgument.
REDRIVE_MAX = 10_000
# Queues in one answer to a listing.
QUEUES_LISTED_MAX = 1_000
# Queues that one request for a ranking scans. Its answer names the next one.
QUEUES_RANKED_MAX = 8_192
# Messages that one request scans to count or find dead messages, or to list consumers.
MESSAGES_EXAMINED_MAX = 10_000
# Groups in one count of dead messages.
DEAD_GROUPS_MAX = 100
# Messages that one request of a search scans. Its answer says where to go on.
SEARCH_LOOKS_MAX = 1_024
# Queues of a group that surely keep their history: those that were used last. Twice as many may.
HISTORIES_MAX = 1_000
# Finished jobs in the history of a queue; the oldest are dropped.
FINISHED_MAX = 100
# Tasks with figures of their own in the history of a queue; further ones count together.
TASKS_MAX = 64
# Milliseconds of one sample in the history of a queue.
TRAFFIC_SAMPLE_MS = 10_000
# Consumers in one answer to a listing.
CONSUMERS_LISTED_MAX = 1_000
# Causes in one explanation of a queue.
CAUSES_MAX = 16
# Bytes of a job's unique key; above it TooLarge.
UNIQUE_KEY_BYTES_MAX = 256
# How long a group remembers that a job was cancelled or replaced, in milliseconds, unless the job asks for longer.
ENDING_MS_DEFAULT = 3_600_000
# Members of one join; above it InvalidArgument.
JOIN_MEMBERS_MAX = 100_000
# Ends of jobs in one group that wait to be published to one topic; above it, their queues get QueueFull.
ENDINGS_WAITING_MAX = 100_000
# Children of a job that one answer lists. It counts all of them.
CHILDREN_LISTED_MAX = 100
# How long a join waits for its next missing member if it does not say, in milliseconds.
JOIN_OPEN_MS_DEFAULT = 60_000
# Bytes of a step's name, so that its idempotency key fits other systems; above it TooLarge.
STEP_NAME_BYTES_MAX = 128
# Bytes of the stored failure of a step; above it TooLarge.
STEP_ERROR_BYTES_MAX = 4_096
# Steps of one job; above it TooLarge.
STEPS_MAX = 10_000
# Names and values of one job's steps, with 128 bytes for each; above it TooLarge. One value may have VALUE_BYTES_MAX.
STEPS_BYTES_MAX = 67_108_864
# The values of one job's signals, so that its other steps have room; above it TooLarge.
SIGNALS_BYTES_MAX = 16_777_216
# Steps in one answer, and in the history of a job.
STEPS_SHOWN_MAX = 1_000
# Longest time in milliseconds for which a call waits for its result before its job is suspended.
CALL_WAIT_MS_MAX = 1_000
# Bytes of the step of an event; above it TooLarge.
EVENT_STEP_BYTES_MAX = 256
# Bytes of the events in one job's stream, with 256 for each request. Beyond it the oldest are dropped, and readers are
# told.
STREAM_BYTES_MAX = 67_108_864
# Milliseconds for which a stream stays after the end of its job, unless that asks for longer.
STREAM_MS_MIN = 600_000
# Members of a join in one answer to a listing.
MEMBERS_LISTED_MAX = 1_000
# Settings in one amendment; above it InvalidArgument.
SETTINGS_MAX = 256
# Attributes of a queue; above it InvalidArgument.
ATTRIBUTES_MAX = 128
# Bytes of all names and values of a queue's attributes; above it TooLarge. They share a record on disk.
ATTRIBUTES_BYTES_MAX = 49_152
# Moves that a queue remembers; the oldest are dropped.
MOVES_KEPT_MAX = 10
# Subscribed queues of one topic; above it TooLarge.
TOPIC_SUBSCRIPTIONS_MAX = 1_000
# Filters of one subscription to a topic; above it InvalidArgument.
TOPIC_FILTERS_MAX = 16
# Bytes of all filters of one subscription to a topic; above it TooLarge.
TOPIC_FILTERS_BYTES_MAX = 1_024
# Messages that wait in a topic for its queues, unless it has a messages_max; above it QueueFull.
TOPIC_BACKLOG_DEFAULT = 1_000_000
# Messages that a new topic adopts; above it TooLarge for its declaration, and QueueFull for a send.
TOPIC_ADOPTED_MAX = 100_000
# Milliseconds after its first subscription for which a topic gives its adopted messages to further ones.
TOPIC_ADOPTED_MS = 600_000
# Ready messages in the queue of a listener, which then takes no more.
LISTENER_BEHIND_MAX = 100_000
# The same for their bytes.
LISTENER_BEHIND_BYTES_MAX = 268_435_456
# A listener whose queue takes no more loses its subscription once a message has waited there for so many milliseconds.
LISTENER_LATE_MS = 2_000
# Bytes of a published message's routing key, and of a filter; above it TooLarge.
ROUTING_KEY_BYTES_MAX = 255
# Milliseconds for which a queue shows its last refusal or loss of each kind.
LOSS_SHOWN_MS = 3_600_000
# Bytes of the arguments, the result or a traceback in the history of a job; longer ones are cut. In a report, above it
# TooLarge.
RECORDED_BYTES_MAX = 8_192
# Attempts in the record of a job; those in the middle are left out.
RECORDED_ATTEMPTS_MAX = 50
# Reports on attempts in one request; above it InvalidArgument.
REPORTS_MAX = 32
# Jobs in one page of a search; above it InvalidArgument.
JOBS_FOUND_MAX = 100
# Milliseconds of one sample of a task's figures.
TASK_SAMPLE_MS = 60_000
# Queues, and running jobs, in the announcement of a worker; above it InvalidArgument.
WORKER_ITEMS_MAX = 100
# Milliseconds for which a worker is listed after its announcement.
WORKER_LISTED_MS = 20_000
# Longest back-off, or delay of a nack, in milliseconds, 45 days; above it InvalidArgument.
BACK_OFF_MS_MAX = 3_888_000_000
# Deliveries in one period of a rate; above it InvalidArgument.
RATE_COUNT_MAX = 100_000
# Shortest period of a rate in milliseconds; below it InvalidArgument. A leader checks its timers every 20 ms.
RATE_PERIOD_MS_MIN = 1_000
# Longest period of a rate in milliseconds, 31 days; above it InvalidArgument.
RATE_PERIOD_MS_MAX = 2_678_400_000
# Bytes of a schedule's name; above it TooLarge. The name fits into a unique key.
SCHEDULE_NAME_BYTES_MAX = 200
# Bytes of the body that a schedule sends; above it TooLarge. Every replica keeps it in memory.
SCHEDULE_BODY_BYTES_MAX = 16_384
# Bytes of a cron expression, and of the name of a time zone; above it TooLarge.
CRON_BYTES_MAX = 256
# Shortest interval of a schedule in milliseconds; below it InvalidArgument.
EVERY_MS_MIN = 100
# Milliseconds without a leader after which the fire times of a schedule count as missed. Longer than a failover.
SCHEDULE_LATE_MS = 5_000
# Latest start or end of a schedule in milliseconds since 1970, the year 3000; above it InvalidArgument.
SCHEDULE_DATE_MS_MAX = 32_503_680_000_000
# Schedules in one answer to a listing.
SCHEDULES_LISTED_MAX = 1_000
# Deliveries that a subscription may have outstanding; above it InvalidArgument.
CREDIT_MAX = 4_096
# Subscriptions per connection; above it TooLarge.
SUBSCRIPTIONS_MAX = 64
# Items of any list in a request; above it InvalidArgument, before an item is decoded. Some lists have a lower limit.
LIST_MAX = 256
# Nesting depth of a MessagePack body; above it MalformedBody. Trine's own messages reach 8.
BODY_DEPTH_MAX = 32
# Unanswered requests per connection; above it TooManyInFlight.
IN_FLIGHT_MAX = 4_096
# Distance between a session's newest sequence and its acked_below. Clients wait instead of exceeding it, since the node
# may then answer Overloaded. Commands that are no sends may go eight times as far, so that they do not wait for sends.
# The cluster may have to keep an answer for each sequence in between.
SESSION_WINDOW_MAX = 4_096
# Connections per node, from clients and peers; above it TooManyConnections, and the new connection is closed.
CONNECTIONS_MAX = 16_384
# Milliseconds from accepting a connection to the end of its handshake; after it the connection is closed.
HANDSHAKE_MS_MAX = 2_000
# Deadline in milliseconds if the request gives none.
DEADLINE_MS_DEFAULT = 5_000
# Longest deadline of a request in milliseconds; longer ones are cut to it.
DEADLINE_MS_MAX = 60_000
# Groups of a cluster; above it InvalidArgument. Each one is a replica with its own log and timers on every one of its
# nodes.
GROUPS_MAX = 256
# Bytes in one part of a backup.
BACKUP_PART_BYTES_MAX = 1_048_576
# Backups that one node runs at a time; above it Overloaded.
BACKUPS_MAX = 4
# Milliseconds after which a backup that nobody reads is ended.
BACKUP_IDLE_MS_MAX = 30_000
# Milliseconds for which one HoldMoves pauses moves, so that a killed backup stops none for longer.
MOVES_HOLD_MS = 10_000

# The cases of `Setting` that need a higher feature level than `Amend`.
NEWER_SETTINGS: dict[str, int] = {"Burst": 4, "EventsTo": 7, "Events": 7}

# The kinds of frames.
HELLO = 1
WELCOME = 2
REQUEST = 3
RESPONSE = 4
ERROR = 5
PUSH = 6
PING = 7
PONG = 8
GOODBYE = 9
PEER = 10

# The codes of pushes.
PUSHED = 0x8201
COPIES_GONE = 0x8401

About: TypeAlias = str | Mapping[str, Any]
AckWhich: TypeAlias = str | Mapping[str, Any]
AttemptEnd: TypeAlias = str | Mapping[str, Any]
BackOff: TypeAlias = str | Mapping[str, Any]
CacheWrite: TypeAlias = str | Mapping[str, Any]
CatchUp: TypeAlias = Literal["One", "Skip"]
Cause: TypeAlias = str | Mapping[str, Any]
DeadReason: TypeAlias = Literal["MaxDeliveries", "Rejected", "Expired", "TooOld"]
Ending: TypeAlias = Literal["Released", "Expired", "Forced"]
Expired: TypeAlias = Literal["Drop", "Bury"]
Flow: TypeAlias = Literal["Open", "Paused", "Draining"]
IfQueue: TypeAlias = str | Mapping[str, Any]
JobEnd: TypeAlias = Literal["Dead", "Cancelled", "Done"]
JobState: TypeAlias = Literal["Waiting", "Delayed", "Running", "Dead", "Done", "Cancelled", "Replaced", "Removed", "Gone"]
JobValue: TypeAlias = str | Mapping[str, Any]
KeyWrite: TypeAlias = str | Mapping[str, Any]
LeaveStep: TypeAlias = Literal["Measure", "Copy", "GiveUp"]
LimitBy: TypeAlias = Literal["Queue", "Key", "Tenant"]
LineState: TypeAlias = Literal["M", "E", "S", "I"]
Lineage: TypeAlias = str | Mapping[str, Any]
LockStep: TypeAlias = str | Mapping[str, Any]
MessageState: TypeAlias = Literal["Ready", "Delayed", "InFlight", "Dead"]
Mode: TypeAlias = str | Mapping[str, Any]
MoveState: TypeAlias = Literal["Running", "Cancelling", "Completed", "Cancelled", "Failed"]
NodeStanding: TypeAlias = Literal["Voter", "Learner", "Leaving"]
OnCancelled: TypeAlias = Literal["Fail", "Count"]
OnDead: TypeAlias = Literal["Fail", "Count", "Wait"]
OnlyIf: TypeAlias = str | Mapping[str, Any]
Overflow: TypeAlias = Literal["Reject", "DropOldest"]
QueueNames: TypeAlias = str | Mapping[str, Any]
RankBy: TypeAlias = Literal["Name", "Ready", "Delayed", "InFlight", "Dead", "OldestReady", "Bytes", "Waiting", "Sent", "Retrying", "Scheduled"]
RepartitionStep: TypeAlias = str | Mapping[str, Any]
Reshaping: TypeAlias = str | Mapping[str, Any]
Role: TypeAlias = Literal["Client", "Peer", "Follower", "Candidate", "Leader", "Outside"]
ScheduleChange: TypeAlias = Literal["Pause", "Resume", "Remove"]
SearchState: TypeAlias = Literal["Ready", "Delayed", "Scheduled", "Retrying", "InFlight", "Dead"]
Setting: TypeAlias = str | Mapping[str, Any]
Source: TypeAlias = Literal["LocalCache", "MainMemory"]
StepAction: TypeAlias = str | Mapping[str, Any]
StepChange: TypeAlias = str | Mapping[str, Any]
StepFilter: TypeAlias = Literal["Begun", "Waiting"]
StepKind: TypeAlias = Literal["Run", "Sleep", "Wait", "Call"]
StepState: TypeAlias = Literal["Waiting", "Done", "TimedOut", "Failed"]
Suspicion: TypeAlias = Literal["None", "TimedOut", "Suspect"]
Wanted: TypeAlias = Literal["Messages", "Causes", "Count", "Picks"]
WhichJob: TypeAlias = str | Mapping[str, Any]


class RequestHeader(NamedTuple):
    """The first part of every request's body, before the message. Every field has a default, so a header may end after
    any of them.

    remaining_ms: Milliseconds from the request's arrival to its deadline, capped at DEADLINE_MS_MAX; 0 means
        DEADLINE_MS_DEFAULT.
    session: The session in the request's group, or 0.
    sequence: The request's number in the session, starting at 1. Each request has its own, and a repeated request keeps
        it.
    acked_below: All answers of the session below this number have arrived, so the cluster can forget them.
    """

    remaining_ms: int = 0
    session: int = 0
    sequence: int = 0
    acked_below: int = 0


class Hello(NamedTuple):
    """The first frame from the connecting side.

    magic: TRNE.
    version_min: The oldest protocol version that the sender speaks.
    version_max: The newest one, at least version_min.
    role: The sender's role.
    name: The node's name, or a name that the client chooses, for logs and metrics: 1 to NAME_BYTES_MAX bytes.
    incarnation: Of a node: a random number, new with each data directory. Clients may send any.
    cluster_id: The cluster to connect to, or 0 for any. A client that reconnects sends the id that it has learnt,
        because an address may have passed to another cluster.
    credentials: The credentials that the node is configured to require, or empty. At most CREDENTIALS_BYTES_MAX bytes.
    """

    magic: str
    version_min: int
    version_max: int
    role: Role
    name: str
    incarnation: int
    cluster_id: int
    credentials: bytes = b""


class Limits(NamedTuple):
    """The limits of a node that a client can run into.

    frame_bytes_max: As FRAME_BYTES_MAX.
    value_bytes_max: As VALUE_BYTES_MAX.
    key_bytes_max: As KEY_BYTES_MAX.
    name_bytes_max: As NAME_BYTES_MAX.
    in_flight_max: As IN_FLIGHT_MAX.
    deadline_ms_max: As DEADLINE_MS_MAX.
    """

    frame_bytes_max: int
    value_bytes_max: int
    key_bytes_max: int
    name_bytes_max: int
    in_flight_max: int
    deadline_ms_max: int


class Welcome(NamedTuple):
    """Accepts a Hello.

    version: The version that both sides speak from here on.
    node: The node's name.
    incarnation: A random number, new with each data directory of the node.
    cluster_id: A random number, fixed when the cluster is created; never 0.
    groups: The number of groups, 1 to GROUPS_MAX. It never changes. A client needs it to route names to groups.
    limits: The node's limits.
    """

    version: int
    node: str
    incarnation: int
    cluster_id: int
    groups: int
    limits: Limits


class Error(NamedTuple):
    """An error as it is sent.

    code: The code. A client treats an unknown one as 99, Internal.
    message: The fault and its remedy, for people to read. The text may change at any time.
    retry_after_ms: When a retry makes sense, in milliseconds; 0 if unknown.
    hint: With NotLeader the leader's client address, if known; with LockHeld the holder, unless it is of another
        identity; with TooLarge the table that is full, if one is; with Deadlock the cycle; with StaleToken of a write
        or a fence the newer token; with OwnerAway and NotWrittenHere a node's name; with VersionMismatch and
        ConditionFailed the current version, if there is one; stored with an error of the outcome NotDone that a session
        keeps; otherwise the error's reason, or empty.
    """

    code: int
    message: str
    retry_after_ms: int = 0
    hint: str = ""


class Status(NamedTuple):
    """Returns the state of the asked node and its view of the cluster, even if no group has a leader."""

    def answer(self, raw: object) -> NodeStatus:
        """Reads the answer to this command."""
        answer: NodeStatus = READERS[NodeStatus](raw)
        return answer


class NodeAddresses(NamedTuple):
    """The addresses a node advertises.

    node: Name of the node.
    client: host:port for clients of this protocol.
    http: host:port of its HTTP service.
    peer: host:port for the other nodes.
    standing: Its part in the cluster.
    incarnation: The incarnation of its data directory; 0 if the answering node does not know it.
    """

    node: str
    client: str
    http: str
    peer: str = ""
    standing: NodeStanding = "Voter"
    incarnation: int = 0


class GroupStatus(NamedTuple):
    """A group, as one node sees it.

    group: The group's number.
    role: This node's role in it.
    term: The newest term that this node knows.
    voted_for: Name of the node that it voted for in that term.
    leader: Name of the leader that it knows; NodeStatus.nodes has the address.
    last_index: Index of the last entry of its log.
    commit_index: Index of the last entry that it knows to be committed.
    applied_index: Index of the last entry that it applied.
    bus_lease: Whether this node has a valid bus lease, so that its cache serves hits.
    ready: Whether the replica has applied everything that was committed when it found its leader.
    why_not_ready: Why it is not ready; empty if it is.
    voters: The voters by the latest configuration in this node's log, during a change those of both majorities: NAME,
        or NAME.INCARNATION for a node that joined.
    learners: Names of the learners.
    change: On the leader: what a change of the group's members waits for; empty if there is no change.
    full: Why the group refuses requests that need more space: one of its nodes is short of it. Empty if it refuses
        none.
    """

    group: int
    role: Role
    term: int
    voted_for: str | None
    leader: str | None
    last_index: int
    commit_index: int
    applied_index: int
    bus_lease: bool
    ready: bool
    why_not_ready: str
    voters: Sequence[str] = ()
    learners: Sequence[str] = ()
    change: str = ""
    full: str = ""


class Build(NamedTuple):
    """The program of a node.

    level_min: The lowest feature level that it reads.
    level_max: The highest feature level that it reads.
    version: Its version, as in trine --version.
    """

    level_min: int
    level_max: int
    version: str


class Security(NamedTuple):
    """How a node is protected.

    warning: A warning about ports that other machines can use without TLS; empty if there is none, or with --insecure.
    access_digest: SHA-256 of the access file that counts; empty if the node has none.
    has_certificate: Whether the node has a certificate.
    plain_peers: Nodes to which it is connected without TLS.
    notices: Settings that do not count as they were meant, each a sentence without its subject, the node: a changed
        access file or certificates that it refuses, and an empty secret.
    """

    warning: str
    access_digest: str
    has_certificate: bool
    plain_peers: int
    notices: Sequence[str] = ()


class NearLimit(NamedTuple):
    """A table of a group that is nearly full, or an identity's quota of it.

    group: The group.
    table: The table, such as fences.
    identity: The identity; empty for the table as a whole.
    used: How much it has.
    max: How much it may have.
    """

    group: int
    table: str
    identity: str
    used: int
    max: int


class NodeStatus(NamedTuple):
    """Answer to Status.

    node: Name of the answering node.
    cluster_id: A random number, fixed when the cluster is created.
    incarnation: A random number, new with each data directory.
    version: Version of the binary.
    uptime_ms: Milliseconds since the process started.
    nodes: All nodes of the cluster, ordered by name.
    groups: All groups, as this node sees them.
    nodes_version: Version of the list of nodes that this node knows; 0 if the list has not changed since the cluster
        was created.
    outside: Why the node is not part of the cluster; empty if it is.
    level: The cluster's feature level, as this node knows it; 0 if the node does not say.
    build: The feature levels that the node reads.
    security: How the node is protected.
    near_limits: The tables and quotas that are at least four fifths full, the fullest first. An identity sees only its
        own quotas, unless it administers the cluster.
    """

    node: str
    cluster_id: int
    incarnation: int
    version: str
    uptime_ms: int
    nodes: Sequence[NodeAddresses]
    groups: Sequence[GroupStatus]
    nodes_version: int = 0
    outside: str = ""
    level: int = 0
    build: Build = Build(0, 0, "")
    security: Security = Security("", "", False, 0, ())
    near_limits: Sequence[NearLimit] = ()


class OpenSession(NamedTuple):
    """Opens a session in one group. The header of this request has no session. If the answer is lost and another
    session is opened, the first one expires on its own.

    group: The group, 0 to groups - 1.
    timeout_ms: The session expires after this many milliseconds of log time without a command, and with it all that it
        holds: SESSION_MS_MIN to SESSION_MS_MAX, or 0 for 60,000.
    """

    group: int
    timeout_ms: int = 0

    def answer(self, raw: object) -> SessionOpened:
        """Reads the answer to this command."""
        answer: SessionOpened = READERS[SessionOpened](raw)
        return answer


class SessionOpened(NamedTuple):
    """Answer to OpenSession.

    session: The id, for the headers of its commands: never 0, and below 2^53. A stored session that version 0.1.1 has
        opened may use all 64 bits.
    timeout_ms: The session expires after this many milliseconds of log time without a command.
    """

    session: int
    timeout_ms: int


class KeepAlive(NamedTuple):
    """Keeps the session in its header alive. It has a sequence of its own, like any command. If its answer is lost, the
    next keepalive has the next sequence.

    group: The session's group.
    """

    group: int

    def answer(self, raw: object) -> Kept:
        """Reads the answer to this command."""
        answer: Kept = READERS[Kept](raw)
        return answer


class Kept(NamedTuple):
    """Answer to KeepAlive."""


class Reshape(NamedTuple):
    """Changes the members of the cluster. This is a command of group 0, sent in a session of that group. The groups
    follow on their own, one change at a time; Status shows their progress.

    change: The change.
    at_version: If given, the error is VersionMismatch unless the list of nodes has this version or already includes the
        change. It keeps a request that was abandoned from taking effect after a later one. A version that differs only
        in the placement of replicas counts as the same.
    """

    change: Reshaping
    at_version: int | None

    def answer(self, raw: object) -> Reshaped:
        """Reads the answer to this command."""
        answer: Reshaped = READERS[Reshaped](raw)
        return answer


class NewNode(NamedTuple):
    """A node that is to join the cluster.

    node: Name of the node.
    incarnation: The incarnation of its data directory, as in its own NodeStatus; not 0.
    client: host:port for clients of this protocol.
    peer: host:port for the other nodes.
    http: host:port of its HTTP service.
    """

    node: str
    incarnation: int
    client: str
    peer: str
    http: str


class Reshaped(NamedTuple):
    """Answer to Reshape, HoldPlacement and DrainNode.

    version: Version of the list of nodes after the change; unchanged if the list already included it.
    """

    version: int


class Transfer(NamedTuple):
    """Hands the leadership of a group to one of its voters.

    group: The group, 0 to groups - 1.
    node: Name of the new leader.
    """

    group: int
    node: str

    def answer(self, raw: object) -> Transferring:
        """Reads the answer to this command."""
        answer: Transferring = READERS[Transferring](raw)
        return answer


class Transferring(NamedTuple):
    """Answer to Transfer: it has begun, and ends within an election timeout. Status shows the result."""


class Backup(NamedTuple):
    """Starts a backup of one group's state on the node that leads it; clients can keep working meanwhile. The backup is
    the concatenation of the parts that BackupRead returns, in a format that is not part of the contract.

    group: The group, 0 to groups - 1.
    """

    group: int

    def answer(self, raw: object) -> BackupBegun:
        """Reads the answer to this command."""
        answer: BackupBegun = READERS[BackupBegun](raw)
        return answer


class BackupBegun(NamedTuple):
    """Answer to Backup and BackupReplica.

    backup: Id of the backup on this node, for BackupRead.
    index: An index of the group's log that covers everything acknowledged before the request, or for a stale backup
        everything that the node had applied. The backup ends there or later.
    """

    backup: int
    index: int  # type: ignore[assignment]


class BackupRead(NamedTuple):
    """Reads the next part of a backup. The part read last may be requested again. A backup expires if it is not read
    for BACKUP_IDLE_MS_MAX.

    backup: BackupBegun.backup.
    part: Number of the part, consecutive from 0.
    """

    backup: int
    part: int

    def answer(self, raw: object) -> BackupPart:
        """Reads the answer to this command."""
        answer: BackupPart = READERS[BackupPart](raw)
        return answer


class BackupStands(NamedTuple):
    """The log position of a group's backup.

    index: Index of the last entry in the backup.
    term: Term of that entry.
    stamp_ms: Log time of that entry in milliseconds.
    wall_ms: Wall clock of that entry in milliseconds since 1970.
    voters: Names of the voters.
    learners: Names of the learners.
    last_move: No entry of the backup after this index has moved a message to another queue.
    """

    index: int  # type: ignore[assignment]
    term: int
    stamp_ms: int
    wall_ms: int
    voters: Sequence[str]
    learners: Sequence[str]
    last_move: int | None = None


class BackupPart(NamedTuple):
    """Answer to BackupRead.

    bytes: The next bytes of the backup, at most BACKUP_PART_BYTES_MAX.
    stands: With the last part: the log position of the backup. Nil if more parts follow.
    """

    bytes: bytes
    stands: BackupStands | None


class ListRefusals(NamedTuple):
    """Returns the requests that the asked node has refused lately because of its access file."""

    def answer(self, raw: object) -> RefusalsListed:
        """Reads the answer to this command."""
        answer: RefusalsListed = READERS[RefusalsListed](raw)
        return answer


class RefusalView(NamedTuple):
    """Equal refusals within one minute.

    at_ms: When the first of them came, in milliseconds since 1970.
    identity: The client's name in the access file.
    need: The permission that the client lacks.
    times: How often it was refused within that minute.
    refused: False if the access file only observes, so that the request was executed.
    """

    at_ms: int
    identity: str
    need: str
    times: int
    refused: bool


class RefusalsListed(NamedTuple):
    """Answer to ListRefusals.

    refusals: Oldest first; at most 128. Equal refusals within one minute are one.
    """

    refusals: Sequence[RefusalView]


class BackupReplica(NamedTuple):
    """Starts a Backup on any node that has a replica of the group.

    group: The group, 0 to groups - 1.
    stale: Takes what the node has applied, which needs no leader and may lack what was acknowledged. Otherwise a
        follower answers once it has applied the last entry that its leader had acknowledged.
    """

    group: int
    stale: bool

    def answer(self, raw: object) -> BackupBegun:
        """Reads the answer to this command."""
        answer: BackupBegun = READERS[BackupBegun](raw)
        return answer


class Survey(NamedTuple):
    """Returns the Status of all nodes, for a client that reaches only one of them."""

    def answer(self, raw: object) -> Surveyed:
        """Reads the answer to this command."""
        answer: Surveyed = READERS[Surveyed](raw)
        return answer


class OlderNode(NamedTuple):
    """A node that is too old to be asked. No cluster at feature level 6 has one.

    node: Name of the node.
    version: Version of its binary.
    """

    node: str
    version: str


class Surveyed(NamedTuple):
    """Answer to Survey.

    nodes: The status of the asked node, and then that of each other node that has answered it within a second.
    older: The nodes that are connected to the asked one, and too old to answer it.
    """

    nodes: Sequence[NodeStatus]
    older: Sequence[OlderNode] = ()


class Examine(NamedTuple):
    """Returns what each node measures of its machine and its links, for trine doctor."""

    def answer(self, raw: object) -> Examined:
        """Reads the answer to this command."""
        answer: Examined = READERS[Examined](raw)
        return answer


class Examined(NamedTuple):
    """Answer to Examine.

    vitals: A JSON object with a member for the asked node, and for each other node that has answered it within a
        second. The contents of a member are not part of the contract.
    """

    vitals: str


class NoteBackup(NamedTuple):
    """Records that a backup of the whole cluster has just been verified. The asked node stores the time, and passes it
    on to the nodes that it reaches. The request needs no leader.

    every_ms: Milliseconds from one backup to the next, from which the nodes tell when a backup is overdue; 0 if not
        known.
    """

    every_ms: int = 0

    def answer(self, raw: object) -> BackupNoted:
        """Reads the answer to this command."""
        answer: BackupNoted = READERS[BackupNoted](raw)
        return answer


class BackupNoted(NamedTuple):
    """Answer to NoteBackup."""


class HoldMoves(NamedTuple):
    """Pauses the moves of messages to other queues (dead letters and move tasks) for MOVES_HOLD_MS. The asked node
    passes the request on to the nodes that it reaches. The request needs no leader.

    backup: A random number. The request replaces an earlier one with that number.
    first_group: The first group that the backup has yet to copy. A number beyond the last group ends the pause.
    """

    backup: int
    first_group: int

    def answer(self, raw: object) -> MovesHeld:
        """Reads the answer to this command."""
        answer: MovesHeld = READERS[MovesHeld](raw)
        return answer


class MovesHeld(NamedTuple):
    """Answer to HoldMoves.

    indexes: For each group, the highest index that a node had applied when it paused.
    """

    indexes: Sequence[int]


class ShowTimeline(NamedTuple):
    """Returns samples of the last hour, and the last events. The asked node merges what it remembers with what the
    others tell it within a second. The request needs no leader.

    since_ms: Only samples from this time on, in milliseconds since 1970.
    """

    since_ms: int = 0

    def answer(self, raw: object) -> Timeline:
        """Reads the answer to this command."""
        answer: Timeline = READERS[Timeline](raw)
        return answer


class ClusterSample(NamedTuple):
    """What the cluster has done in one period. Requests count only for the nodes that still remember it.

    at_ms: The end of the period.
    sent: Messages that were sent.
    acknowledged: Messages that were acknowledged.
    failed: Deliveries that were nacked or timed out.
    queue: Requests of applications to queues.
    lock: The same to locks.
    cache: The same to the cache.
    found: Reads of the cache that have found a value.
    missing: Those that have not.
    median_us: The median time of the requests that only wait for the log, in microseconds; 0 if there was none.
    slowest_us: Their 99th percentile.
    """

    at_ms: int
    sent: int
    acknowledged: int
    failed: int
    queue: int
    lock: int
    cache: int
    found: int
    missing: int
    median_us: int
    slowest_us: int


class ClusterEvent(NamedTuple):
    """A change in the cluster.

    at_ms: When a node has noticed it.
    kind: election, start, away or back. Later versions add kinds.
    node: The node that was elected, has started, or has gone or come back.
    sentence: The sentence for people to read.
    """

    at_ms: int
    kind: str
    node: str
    sentence: str


class Timeline(NamedTuple):
    """Answer to ShowTimeline. Its times are milliseconds since 1970.

    every_ms: The length of a sample in milliseconds.
    samples: Oldest first.
    events: Oldest first.
    """

    every_ms: int
    samples: Sequence[ClusterSample]
    events: Sequence[ClusterEvent]


class ShowPlacement(NamedTuple):
    """Returns the placement of the replicas as the asked node knows it. The request needs no leader."""

    def answer(self, raw: object) -> PlacementShown:
        """Reads the answer to this command."""
        answer: PlacementShown = READERS[PlacementShown](raw)
        return answer


class PlacedNode(NamedTuple):
    """A node's share of the groups.

    node: Name of the node.
    zone: Its zone; empty if it has none.
    dead: Whether it has been silent, or its disk has hung, for so long that its replicas go to other nodes.
    maintenance: Whether an operator has marked it as in maintenance.
    replicas: The number of groups that it votes in.
    leads: The number of groups that it should lead.
    draining: Whether an operator is draining, removing or replacing it.
    nearly_full: Whether it is above the upper watermark, and so gives replicas to nodes that have room.
    blocked_by: Why its drain cannot finish; empty if nothing is known to stand in the way.
    """

    node: str
    zone: str
    dead: bool
    maintenance: bool
    replicas: int
    leads: int
    draining: bool = False
    nearly_full: bool = False
    blocked_by: str = ""


class PlacedGroup(NamedTuple):
    """The nodes of one group. A replica that is moving counts for its old node.

    group: The group's number.
    voters: Names of its voters. The first one should lead.
    missing_copies: The number of its copies that are on dead nodes, have no node, or are still being made.
    critical_zones: The zones without which it has no majority.
    is_copying: Whether a missing copy is being made.
    needs_room: Whether a replica waits to move, because no suitable node has the disk and the memory for it.
    """

    group: int
    voters: Sequence[str]
    missing_copies: int
    critical_zones: Sequence[str]
    is_copying: bool
    needs_room: bool


class ReplicaMove(NamedTuple):
    """The move of one replica to another node.

    group: The group's number.
    from_node: The node that gives the replica up.
    to_node: The node that gets it.
    reason: repair to restore a copy, room to relieve a full node, drain, spread to use more zones, or balance. Later
        versions add reasons.
    """

    group: int
    from_node: str
    to_node: str
    reason: str


class PlacementShown(NamedTuple):
    """Answer to ShowPlacement.

    state: active; paused by an operator; inherited from the data of a version before 0.4.0, and not balanced yet; or
        fixed, if the nodes plan no moves. Later versions add states.
    nodes: The nodes that may vote, also those that are being removed, ordered by name.
    groups: All groups, ordered by number.
    moving: The move that is under way.
    planned: The moves that follow if all nodes that are not dead stay healthy.
    """

    state: str
    nodes: Sequence[PlacedNode]
    groups: Sequence[PlacedGroup]
    moving: ReplicaMove | None
    planned: Sequence[ReplicaMove]


class HoldPlacement(NamedTuple):
    """Stops or resumes the automatic moves of replicas, for the cluster or for one node. This is a command of group 0,
    sent in a session of that group.

    node: The node that enters or leaves maintenance. Nil pauses or resumes all moves.
    hold: True to stop the moves, and false to resume them.
    """

    node: str | None
    hold: bool

    def answer(self, raw: object) -> Reshaped:
        """Reads the answer to this command."""
        answer: Reshaped = READERS[Reshaped](raw)
        return answer


class DrainNode(NamedTuple):
    """Marks a node as draining, or removes that mark. Its replicas move to other nodes, and it stays a member. This is
    a command of group 0, sent in a session of that group.

    node: Name of the node.
    drain: True to begin the drain, and false to end it.
    """

    node: str
    drain: bool

    def answer(self, raw: object) -> Reshaped:
        """Reads the answer to this command."""
        answer: Reshaped = READERS[Reshaped](raw)
        return answer


class CheckPermissions(NamedTuple):
    """Compares permissions with those that the asked node's access file gives the client. Each is written as in that
    file, such as queue:take pay, but a star before the end is a part of the name.

    needs: Permissions without which some work stays undone. Each missing one is recorded as a refusal.
    wants: Permissions that the client can do without. These are not recorded.
    """

    needs: Sequence[str] = ()
    wants: Sequence[str] = ()

    def answer(self, raw: object) -> PermissionsChecked:
        """Reads the answer to this command."""
        answer: PermissionsChecked = READERS[PermissionsChecked](raw)
        return answer


class PermissionsChecked(NamedTuple):
    """Answer to CheckPermissions.

    identity: The client's name in the access file; empty if the node authenticates nobody.
    missing: The lines of both lists for which the node would refuse a request.
    warnings: Sentences for the client's log, such as that a certificate of its identity ends soon.
    """

    identity: str
    missing: Sequence[str]
    warnings: Sequence[str]


class IfToken(NamedTuple):
    """A condition for a write to a queue or the cache: this grant must be active when the write is applied. Otherwise
    nothing is done, and the error is StaleToken if there has been a later grant, or LockNotHeld.

    lock: The lock. The error is NotColocated unless it belongs to the same group as the written name.
    token: The token of the grant.
    """

    lock: str
    token: int


class JobTask(NamedTuple):
    """The task that a job calls.

    name: 1 to TASK_BYTES_MAX bytes.
    has_arguments: The body has args or kwargs, and so is no plain data with a member task. Only such tasks are kept
        from sharing a unique key.
    reports_outcome: Its workers acknowledge it however it ends, and report the outcome separately, as those of Celery
        do.
    """

    name: str
    has_arguments: bool = False
    reports_outcome: bool = False


class EnqueueOptions(NamedTuple):
    """Options of a message.

    priority: 0 to PRIORITY_MAX; higher priorities are delivered first.
    key: Messages with the same key are delivered in order, one at a time. At most ORDER_KEY_BYTES_MAX bytes; empty for
        none.
    tenant: The tenant that the message counts for if the queue's policy is fair; at most TENANT_BYTES_MAX bytes, empty
        for none.
    delay_ms: Delays the delivery by this many milliseconds of wall time.
    at_ms: The earliest delivery, in milliseconds since 1970; 0 for none. If delay_ms is given too, the later time
        counts.
    ttl_ms: The message expires if it is not delivered within this many milliseconds of wall time: the policy says
        whether it is then dropped or dead. 0 for no expiry.
    dedup_id: Deduplicates messages: another one with this id within the queue's window is not stored, and its answer
        has the id of the first. At most DEDUP_ID_BYTES_MAX bytes; empty for none.
    max_deliveries: The message is dead after this many deliveries; 0 for the policy's maximum.
    back_off: Overrides the policy's back-off.
    task: The task that the body calls; needs feature level 7. Without it, the node reads the task from the body. It
        must agree with the body, because workers, searches and moves go by that.
    """

    priority: int = 0
    key: str = ""
    tenant: str = ""
    delay_ms: int = 0
    at_ms: int = 0
    ttl_ms: int = 0
    dedup_id: str = ""
    max_deliveries: int = 0
    back_off: BackOff | None = None
    task: JobTask | None = None


class Enqueue(NamedTuple):
    """Appends a message to a queue, and creates the queue if necessary. The answer comes once a majority of the group
    has the message on disk.

    queue: Name of the queue, 1 to NAME_BYTES_MAX bytes.
    body: At most VALUE_BYTES_MAX bytes.
    if_token: The lock grant that must be active, if any.
    options: Options, which most messages do not need.
    """

    queue: str
    body: bytes
    if_token: IfToken | None = None
    options: EnqueueOptions | None = None

    def answer(self, raw: object) -> Enqueued:
        """Reads the answer to this command."""
        answer: Enqueued = READERS[Enqueued](raw)
        return answer


class Durability(NamedTuple):
    """How durable a message is.

    term: Term of the leader that accepted it.
    index: The index of its entry in the log of its group.
    replicas: Replicas known to have flushed it to disk, including the leader. At least a majority.
    voters: Number of voters in the group at that time.
    flushed: Whether each of replicas has it on disk and not only in memory.
    """

    term: int
    index: int  # type: ignore[assignment]
    replicas: int
    voters: int
    flushed: bool


class Enqueued(NamedTuple):
    """Answer to Enqueue.

    id: The message's id. Ids grow in the order of the queue and are never reused. If duplicate, the id of the first
        message.
    duplicate: A message with the same dedup_id exists, so this one was not stored.
    reached: How durable the message was at the time of the answer. Nil if the node no longer knows, after a repeated
        request or a transaction with a cache write.
    """

    id: int
    duplicate: bool = False
    reached: Durability | None = None


class Dequeue(NamedTuple):
    """Takes messages from the front of a queue and hides them from others. A message that is returned, or whose
    visibility timeout expires, becomes ready again: at its old position, or behind the others if that happens often. If
    none is ready or the queue is paused, the answer is empty: at once, or after wait_ms.

    queue: Name of the queue.
    visibility_ms: How long the messages stay hidden from others: 1 to VISIBILITY_MS_MAX milliseconds of log time; 0 for
        the queue's own timeout, or else VISIBILITY_MS_DEFAULT.
    count_max: Maximum number of messages, 1 to BATCH_MAX; 0 means 1.
    wait_ms: If nothing is ready, waits this many milliseconds, 0 to WAIT_MS_MAX, but not beyond the request's deadline.
        A waiting request has no session: messages in a lost answer become visible again after their visibility timeout.
    consumer: Name of the consumer, for explain, peek and Suspicion; at most CONSUMER_BYTES_MAX bytes, may be empty.
    holds_back_from: Not 0 while the consumer runs a suspect. It then promises to start no message of this dequeue in
        its last attempt, so such a delivery uses no attempt if it times out. The number is the lowest limit of attempts
        that the consumer applies to messages without one. Has no effect below feature level 7.
    """

    queue: str
    visibility_ms: int = 0
    count_max: int = 0
    wait_ms: int = 0
    consumer: str = ""
    holds_back_from: int = 0

    def answer(self, raw: object) -> Dequeued:
        """Reads the answer to this command."""
        answer: Dequeued = READERS[Dequeued](raw)
        return answer


class Header(NamedTuple):
    """A header of a message. Consumers get it as it was enqueued.

    name: Not empty, and different from the message's other names. Case matters.
    value: Any text.
    """

    name: str
    value: str


class Attributes(NamedTuple):
    """Attributes that a consumer gets with a message.

    priority: As in EnqueueOptions.priority.
    key: As in EnqueueOptions.key.
    tenant: As in EnqueueOptions.tenant.
    headers: As in Transact.headers.
    """

    priority: int = 0
    key: str = ""
    tenant: str = ""
    headers: Sequence[Header] = ()


class DeliveryTerms(NamedTuple):
    """The limits that the message and its queue set for a delivery.

    visibility_ms: The queue's visibility timeout, which counts unless the dequeue names one; 0 for the default.
    max_deliveries: The attempts that the message has; 0 for no limit.
    back_off_ms: The wait after a failure of this delivery; nil if there is no back-off.
    forgiven: The deliveries before the last redrive, which do not count as attempts.
    excused: The attempts since then that belong to the job's steps. max_deliveries is raised by them, and a worker has
        to add them to a limit of its own.
    """

    visibility_ms: int
    max_deliveries: int
    back_off_ms: int | None
    forgiven: int
    excused: int = 0


class Delivery(NamedTuple):
    """A message, delivered to one consumer until its visibility timeout ends.

    id: The message's id.
    token: The fencing token, greater than that of the message's earlier deliveries. With the id it forms the receipt.
    deliveries: Number of deliveries of the message, including this one.
    body: The body as it was enqueued.
    attributes: Attributes, which most messages do not have.
    terms: Nil if all of them have their defaults.
    """

    id: int
    token: int
    deliveries: int
    body: bytes
    attributes: Attributes | None = None
    terms: DeliveryTerms | None = None


class Dequeued(NamedTuple):
    """Answer to Dequeue.

    deliveries: In the order of the queue; empty if nothing is ready. The bodies have at most DEQUEUE_BYTES_MAX bytes in
        total.
    """

    deliveries: Sequence[Delivery]


class Ack(NamedTuple):
    """Removes a message that is in flight.

    queue: Name of the queue.
    which: The delivery.
    if_token: The lock grant that must be active, if any.
    """

    queue: str
    which: AckWhich
    if_token: IfToken | None = None

    def answer(self, raw: object) -> Acked:
        """Reads the answer to this command."""
        answer: Acked = READERS[Acked](raw)
        return answer


class Acked(NamedTuple):
    """Answer to Ack.

    id: Id of the removed message.
    """

    id: int


class Receipt(NamedTuple):
    """Identifies one delivery of a message.

    id: Delivery.id.
    token: Delivery.token. An acknowledgement with the highest value removes a message that was ever delivered, whoever
        has it now.
    """

    id: int
    token: int


class Extend(NamedTuple):
    """Restarts the visibility timeout of a delivery.

    queue: Name of the queue.
    receipt: The delivery.
    visibility_ms: The new visibility timeout in milliseconds of log time, 1 to VISIBILITY_MS_MAX; 0 for the queue's
        own.
    """

    queue: str
    receipt: Receipt
    visibility_ms: int = 0

    def answer(self, raw: object) -> Extended:
        """Reads the answer to this command."""
        answer: Extended = READERS[Extended](raw)
        return answer


class Extended(NamedTuple):
    """Answer to Extend.

    id: The message's id.
    """

    id: int


class Nack(NamedTuple):
    """Returns a delivery to the queue. Its receipt is no longer valid: a late acknowledgement gets NotInFlight.

    queue: Name of the queue.
    receipt: The delivery.
    delay_ms: Milliseconds of log time until the next delivery, 0 to BACK_OFF_MS_MAX; nil for the back-off of the
        message or its queue.
    reason: The reason, for the message's history. The node cuts it to REASON_BYTES_MAX bytes.
    reject: Marks the message dead at once, because no consumer can process it.
    if_token: The lock grant that must be active, if any.
    """

    queue: str
    receipt: Receipt
    delay_ms: int | None = None
    reason: str = ""
    reject: bool = False
    if_token: IfToken | None = None

    def answer(self, raw: object) -> Nacked:
        """Reads the answer to this command."""
        answer: Nacked = READERS[Nacked](raw)
        return answer


class Nacked(NamedTuple):
    """Answer to Nack.

    state: The state of the message now: ready, delayed or dead. Also dead if its time to live is over and it was
        dropped.
    """

    state: MessageState


class AckMany(NamedTuple):
    """Acknowledges several deliveries of one queue independently of each other.

    queue: Name of the queue.
    receipts: 1 to BATCH_MAX.
    if_token: The lock grant that must be active, if any. Otherwise no delivery is acknowledged.
    """

    queue: str
    receipts: Sequence[Receipt]
    if_token: IfToken | None = None

    def answer(self, raw: object) -> AckedMany:
        """Reads the answer to this command."""
        answer: AckedMany = READERS[AckedMany](raw)
        return answer


class RefusedReceipt(NamedTuple):
    """A rejected receipt.

    place: Its position in the request, from 0.
    code: NotInFlight or StaleReceipt.
    """

    place: int
    code: int


class AckedMany(NamedTuple):
    """Answer to AckMany. Every message that is not listed has been removed.

    refused: The rejected receipts, in the order of the request.
    """

    refused: Sequence[RefusedReceipt]


class TenantWeight(NamedTuple):
    """A tenant's share of the deliveries, relative to the other waiting tenants.

    tenant: The tenant.
    weight: 1 to WEIGHT_MAX.
    """

    tenant: str
    weight: int


class Policy(NamedTuple):
    """How a declared queue behaves. The defaults describe a queue that was not declared.

    max_deliveries: A message is dead after this many deliveries without an acknowledgement; 0 for no maximum.
    back_off: How long a message waits after a failed delivery.
    visibility_ms: Visibility timeout in milliseconds for requests that give none, up to VISIBILITY_MS_MAX; 0 means
        VISIBILITY_MS_DEFAULT.
    messages_max: Maximum number of messages in all states; 0 for none.
    bytes_max: Maximum size of all bodies together; 0 for none.
    age_ms_max: A ready message expires at this age, in milliseconds of log time; 0 for never.
    overflow: The action if the queue is full.
    expired: The action on expired messages.
    dedup_window_ms: How long a dedup_id is remembered, in milliseconds of wall time, up to DEDUP_WINDOW_MS_MAX; 0 means
        DEDUP_WINDOW_MS_DEFAULT.
    ageing_ms: A waiting message rises by one priority every so many milliseconds; 0 for strict priorities.
    key_in_flight_max: Maximum number of messages with the same key in flight, up to KEY_IN_FLIGHT_MAX; 0 means 1. Only
        1 keeps the order of a key.
    fair: Whether tenants share the deliveries of a priority by their weights.
    weights: At most WEIGHTS_MAX, each tenant once. Tenants that are not listed have the weight 1.
    partitions: Number of partitions, each a queue of its own, up to PARTITIONS_MAX; 0 and 1 mean one queue.
    """

    max_deliveries: int = 0
    back_off: BackOff = "None"
    visibility_ms: int = 0
    messages_max: int = 0
    bytes_max: int = 0
    age_ms_max: int = 0
    overflow: Overflow = "Reject"
    expired: Expired = "Drop"
    dedup_window_ms: int = 0
    ageing_ms: int = 0
    key_in_flight_max: int = 0
    fair: bool = False
    weights: Sequence[TenantWeight] = ()
    partitions: int = 0


class Declare(NamedTuple):
    """Declares a queue, or replaces its policy. A declared queue exists even while it is empty.

    queue: Name of the queue.
    policy: Its policy.
    """

    queue: str
    policy: Policy

    def answer(self, raw: object) -> Declared:
        """Reads the answer to this command."""
        answer: Declared = READERS[Declared](raw)
        return answer


class Declared(NamedTuple):
    """Answer to Declare.

    made: False if it had been declared before and only got the new policy.
    """

    made: bool


class Undeclare(NamedTuple):
    """Removes a declaration. Messages stay, under the default policy; an empty queue ceases to exist.

    queue: Name of the queue.
    """

    queue: str

    def answer(self, raw: object) -> Undeclared:
        """Reads the answer to this command."""
        answer: Undeclared = READERS[Undeclared](raw)
        return answer


class Undeclared(NamedTuple):
    """Answer to Undeclare.

    was_declared: False if it was not declared.
    """

    was_declared: bool


class SetFlow(NamedTuple):
    """Opens, pauses or drains a queue, and declares it if necessary.

    queue: Name of the queue.
    flow: The new flow.
    """

    queue: str
    flow: Flow

    def answer(self, raw: object) -> FlowSet:
        """Reads the answer to this command."""
        answer: FlowSet = READERS[FlowSet](raw)
        return answer


class FlowSet(NamedTuple):
    """Answer to SetFlow.

    before: The flow before the change.
    """

    before: Flow


class Purge(NamedTuple):
    """Removes messages, oldest first, at most PURGE_MAX at a time.

    queue: Name of the queue.
    state: Only messages in this state; nil for all.
    """

    queue: str
    state: MessageState | None = None

    def answer(self, raw: object) -> Purged:
        """Reads the answer to this command."""
        answer: Purged = READERS[Purged](raw)
        return answer


class Purged(NamedTuple):
    """Answer to Purge.

    messages: Number of removed messages.
    more: Whether messages are left. Repeat the request to remove them.
    """

    messages: int
    more: bool


class RedriveFilter(NamedTuple):
    """Selects dead messages by all the criteria that are given.

    reason: Reason of death.
    key: Key; empty for any.
    tenant: Tenant; empty for any.
    ids: Ids, at most BATCH_MAX; none for any.
    """

    reason: DeadReason | None = None
    key: str = ""
    tenant: str = ""
    ids: Sequence[int] = ()


class Redrive(NamedTuple):
    """Makes dead messages ready again, ordered by id. Their deliveries count from 0 again, and they have no time to
    live.

    queue: Name of the queue.
    filter: The messages to redrive; nil for all.
    count_max: Maximum number of messages, 1 to REDRIVE_MAX; 0 means that limit.
    per_second: Spreads the messages out: this many become ready per second of wall time; 0 for all at once.
    """

    queue: str
    filter: RedriveFilter | None = None
    count_max: int = 0
    per_second: int = 0

    def answer(self, raw: object) -> Redriven:
        """Reads the answer to this command."""
        answer: Redriven = READERS[Redriven](raw)
        return answer


class Redriven(NamedTuple):
    """Answer to Redrive.

    messages: Number of redriven messages.
    more: Whether more messages match. Repeat the request for them.
    """

    messages: int
    more: bool


class Peek(NamedTuple):
    """Reads messages in one state without taking them, ordered by id.

    queue: Name of the queue.
    state: The state.
    after: Only messages with a higher id: for the next page, the last id of the previous one.
    count_max: Maximum number of messages, 1 to BATCH_MAX; 0 means 1.
    """

    queue: str
    state: MessageState
    after: int = 0
    count_max: int = 0

    def answer(self, raw: object) -> Peeked:
        """Reads the answer to this command."""
        answer: Peeked = READERS[Peeked](raw)
        return answer


class DeadLetter(NamedTuple):
    """Why a message is dead.

    reason: The reason.
    note: The reason that the last consumer gave for returning it.
    since_ms: Time of death, in milliseconds since 1970.
    """

    reason: DeadReason
    note: str
    since_ms: int


class Attempt(NamedTuple):
    """A delivery that ended without an acknowledgement.

    token: Token of the delivery.
    consumer: The consumer; empty if unknown.
    end: How it ended.
    ended_ms: When it ended, in milliseconds since 1970.
    """

    token: int
    consumer: str
    end: AttemptEnd
    ended_ms: int


class PeekedMessage(NamedTuple):
    """A message as Peek shows it.

    id: Its id.
    body: The body as it was enqueued.
    state: Its state.
    age_ms: Time in the queue, in milliseconds of log time.
    deliveries: Number of deliveries.
    token: Token of its latest delivery; 0 if there was none.
    consumer: The consumer that has it or had it last; empty if unknown.
    due_in_ms: Milliseconds until a message in flight times out, or until a delayed one is ready; otherwise 0.
    attributes: Its attributes.
    dead: Why it is dead, if it is.
    history: How its latest deliveries ended, oldest first, at most HISTORY_MAX. Kept only if the message can die of
        them, or if a delivery was returned with a reason.
    first_delivery_ms: As in MessageDates.first_delivery_ms; nil if there was none.
    """

    id: int
    body: bytes
    state: MessageState
    age_ms: int
    deliveries: int
    token: int
    consumer: str
    due_in_ms: int
    attributes: Attributes
    dead: DeadLetter | None
    history: Sequence[Attempt]
    first_delivery_ms: int | None = None


class Peeked(NamedTuple):
    """Answer to Peek. The bodies have at most DEQUEUE_BYTES_MAX bytes in total.

    messages: Ordered by id.
    more: Whether more messages follow.
    """

    messages: Sequence[PeekedMessage]
    more: bool


class ListQueues(NamedTuple):
    """Lists the queues of a group, ordered by name.

    group: The group.
    after: Only queues after this name: for the next page, the last name of the previous one.
    """

    group: int
    after: str = ""

    def answer(self, raw: object) -> Queues:
        """Reads the answer to this command."""
        answer: Queues = READERS[Queues](raw)
        return answer


class QueueTraffic(NamedTuple):
    """What has happened in a queue. The counts are not stored: they start at 0 when the group elects a leader.

    sent: Messages that were accepted, without duplicates.
    delivered: Deliveries, repeated ones included.
    acknowledged: Messages that were acknowledged.
    failed: Deliveries that were nacked or timed out.
    died: Messages that became dead.
    """

    sent: int
    delivered: int
    acknowledged: int
    failed: int
    died: int


class Failing(NamedTuple):
    """More than half of a queue's last 64 attempts have failed, and at least five. That ends five minutes after the
    last failure, unless messages are retrying.

    failed: The attempts that have failed.
    attempts: All attempts that count.
    for_ms: Milliseconds since the failures began.
    reason: The reason of the last failure.
    """

    failed: int
    attempts: int
    for_ms: int
    reason: str


class Looping(NamedTuple):
    """A message without a limit of attempts has failed at least five times.

    id: Its id.
    attempts: Its failed attempts.
    for_ms: Its age in milliseconds.
    reason: The reason of its last failure.
    """

    id: int
    attempts: int
    for_ms: int
    reason: str


class QueueHealth(NamedTuple):
    """What a person who watches a queue wants to know first.

    retrying: Delayed messages that back off after a failed attempt.
    failing: Present while most attempts fail.
    looping: Present while one message fails again and again.
    paused_ms: For how many milliseconds the queue has been paused; nil if it is not, or if that is unknown.
    died_ms: Milliseconds since the newest of its dead messages has died; nil if it has none.
    dead_to: Its dead-letter queue; empty for none.
    """

    retrying: int
    failing: Failing | None
    looping: Looping | None
    paused_ms: int | None
    died_ms: int | None
    dead_to: str


class QueueLine(NamedTuple):
    """Summary of a queue.

    queue: Its name.
    declared: Whether it was declared.
    flow: Whether it accepts and delivers messages.
    ready: Ready messages, including held_by_key.
    held_by_key: Ready messages that wait for an earlier one with the same key.
    delayed: Delayed messages.
    in_flight: Messages in flight.
    dead: Dead messages.
    bytes: Total size of all bodies.
    oldest_ready_ms: Age of the oldest ready message, in milliseconds of log time; 0 if there is none.
    waiting: Dequeues that wait at the leader.
    traffic: What has happened in the queue, also if it became empty a short while ago.
    health: What goes wrong in the queue; nil if there is nothing to tell.
    """

    queue: str
    declared: bool
    flow: Flow
    ready: int
    held_by_key: int
    delayed: int
    in_flight: int
    dead: int
    bytes: int
    oldest_ready_ms: int
    waiting: int
    traffic: QueueTraffic | None = None
    health: QueueHealth | None = None


class Queues(NamedTuple):
    """Answer to ListQueues.

    queues: At most QUEUES_LISTED_MAX.
    more: Whether more queues follow.
    """

    queues: Sequence[QueueLine]
    more: bool


class ShowQueue(NamedTuple):
    """Returns the state and the policy of a queue.

    queue: Name of the queue.
    """

    queue: str

    def answer(self, raw: object) -> QueueShown:
        """Reads the answer to this command."""
        answer: QueueShown = READERS[QueueShown](raw)
        return answer


class Rate(NamedTuple):
    """At most count deliveries in any period of per_ms. They are spread evenly, so an idle time saves nothing up but a
    QueueLimits.burst.

    count: 1 to RATE_COUNT_MAX.
    per_ms: RATE_PERIOD_MS_MIN to RATE_PERIOD_MS_MAX milliseconds of log time.
    """

    count: int  # type: ignore[assignment]
    per_ms: int


class QueueLimits(NamedTuple):
    """The settings of a declared queue that Amend alone changes. A Declare leaves them as they are.

    rate: The highest rate of deliveries, repeated ones included; nil for none.
    in_flight_max: Maximum number of messages in flight; 0 for none. By key, this sets Policy.key_in_flight_max.
    by: The scope of rate and in_flight_max.
    dead_ms_max: A dead message is removed after this many milliseconds, or up to a twentieth later; 0 for never.
    burst: With a rate, so many deliveries may go at once after an idle time, up to RATE_COUNT_MAX; 0 means 1. A period
        then has up to this many more than its count, less one.
    """

    rate: Rate | None = None
    in_flight_max: int = 0
    by: LimitBy = "Queue"
    dead_ms_max: int = 0
    burst: int = 0


class MoveTask(NamedTuple):
    """A move of a queue's ready messages.

    task: Its id. It takes only messages with lower ids, which were sent before it.
    to: As in StartMove.to.
    per_second: As in StartMove.per_second.
    started_ms: Its start, in milliseconds since 1970.
    messages: The messages that were ready then.
    moved: The messages that it has moved.
    state: Its state.
    trouble: Why it has failed or waits; empty otherwise.
    cause: As in StartMoveByCause.cause; nil for all messages.
    """

    task: int
    to: str
    per_second: int
    started_ms: int
    messages: int
    moved: int
    state: MoveState
    trouble: str
    cause: str | None = None


class EndEvents(NamedTuple):
    """Publishes a message, exactly once, whenever a job of a queue ends. Its routing key is the state, a dot and the
    task's name, as in dead.send_mail. Its body is a JSON object with state, queue, partition, id, task_name, tenant,
    attempts and reason.

    to: A topic or a queue of any group; empty for none.
    states: The ends that are published, 1 to 3.
    """

    to: str
    states: Sequence[JobEnd]


class Profile(NamedTuple):
    """The attributes of a declared queue, and where its messages move. The first Amend that sets one of these, or that
    has a condition, gives a queue its profile. A Declare only raises its version.

    version: Rises with each amendment, and is never used again, not even by a later queue of the same name.
    created_ms: The wall-clock time of the first version, in milliseconds since 1970.
    changed_ms: The wall-clock time of this version.
    attributes: Text for clients, ordered by name. The cluster only stores it.
    dead_to: The declared queue to which dead messages move; empty if they stay.
    trouble: Why that queue has refused the last dead message; empty if it has not.
    moves: The last MOVES_KEPT_MAX moves of ready messages, newest first.
    events: Where the ends of its jobs are published; nil if that was never set.
    """

    version: int
    created_ms: int
    changed_ms: int
    attributes: Sequence[Header]
    dead_to: str
    trouble: str
    moves: Sequence[MoveTask]
    events: EndEvents | None = None


class QueueShown(NamedTuple):
    """Answer to ShowQueue.

    line: The summary; an empty name and zeros if the queue does not exist.
    policy: Its policy; nil if it was not declared.
    group: The queue's group.
    limits: Its limits; nil if it has neither limits nor a profile.
    profile: Its profile; nil if it has none.
    """

    line: QueueLine
    policy: Policy | None
    group: int
    limits: QueueLimits | None = None
    profile: Profile | None = None


class ExplainQueue(NamedTuple):
    """Explains why a queue, a message or a consumer does not move. Works without a quorum, which is then the cause.

    queue: Name of the queue.
    about: The subject of the question.
    """

    queue: str
    about: About = "Queue"

    def answer(self, raw: object) -> ExplainedQueue:
        """Reads the answer to this command."""
        answer: ExplainedQueue = READERS[ExplainedQueue](raw)
        return answer


class FurtherCause(NamedTuple):
    """A cause in words. Later versions add kinds.

    kind: Rate, Held, InFlightMax, Snoozed, Join, Deleting, Moving, Schedule, DeadMessages, Priority, Turn, GaveWay,
        Failing, Looping, Retrying, Suspect, Declined, Steps, Topic, Feed or Loss.
    sentence: The sentence for people to read.
    ends_in_ms: Milliseconds until the cause ends; 0 if no time ends it.
    """

    kind: str
    sentence: str
    ends_in_ms: int


class ExplainedQueue(NamedTuple):
    """Answer to ExplainQueue.

    summary: The first cause, as a sentence for people to read.
    causes: The causes, most important first; at most CAUSES_MAX.
    further: The causes that Cause has no case for. Show them before causes.
    """

    summary: str
    causes: Sequence[Cause]
    further: Sequence[FurtherCause] = ()


class QueueReceipt(NamedTuple):
    """A delivery of a queue.

    queue: Name of the queue.
    receipt: The delivery.
    """

    queue: str
    receipt: Receipt


class HandOff(NamedTuple):
    """Acknowledges a delivery, enqueues the message that follows from it, and releases or renews a lock, in one log
    entry: all steps take effect or none. All names must belong to one group, which a common {tag} ensures. Side effects
    outside the cluster are not covered.

    ack: The delivery to acknowledge.
    enqueue: The message to enqueue. It must fit its queue before the acknowledged message has made room.
    lock: The lock to release or renew.
    """

    ack: QueueReceipt | None = None
    enqueue: Enqueue | None = None
    lock: LockStep | None = None

    def answer(self, raw: object) -> HandedOff:
        """Reads the answer to this command."""
        answer: HandedOff = READERS[HandedOff](raw)
        return answer


class Release(NamedTuple):
    """Releases a lock. If several are named, either all are released or none.

    lock: Name of the lock.
    client: The holder.
    token: The token of the grant. 0 releases any grant of this client, as the REST contract does.
    left: Data for the next holder; at most LEFT_BYTES_MAX bytes.
    also: Further locks of the same grant, as in Acquire.also.
    """

    lock: str
    client: str
    token: int = 0
    left: bytes = b""
    also: Sequence[str] = ()

    def answer(self, raw: object) -> Released:
        """Reads the answer to this command."""
        answer: Released = READERS[Released](raw)
        return answer


class Renew(NamedTuple):
    """Renews the lease of a lock. If several are named, either all are renewed or none.

    lock: Name of the lock.
    client: The holder.
    token: The token of the grant.
    lease_ms: The new lease in milliseconds of log time, 1 to LEASE_MS_MAX.
    also: Further locks of the same grant, as in Acquire.also.
    """

    lock: str
    client: str
    token: int
    lease_ms: int
    also: Sequence[str] = ()

    def answer(self, raw: object) -> Granted:
        """Reads the answer to this command."""
        answer: Granted = READERS[Granted](raw)
        return answer


class HandedOff(NamedTuple):
    """Answer to HandOff.

    acked: Id of the acknowledged message, if there was one.
    enqueued: The enqueued message, if there was one.
    """

    acked: int | None
    enqueued: Enqueued | None


class Subscribe(NamedTuple):
    """Asks a node to push deliveries over this connection as soon as messages are ready. When the connection ends,
    unacknowledged deliveries return to the queue at once, unless the silence of either side has ended it.

    queue: Name of the queue.
    consumer: Name of the consumer; at most CONSUMER_BYTES_MAX bytes.
    credit: Number of deliveries that the node may push, 0 to CREDIT_MAX. Each delivery uses one.
    visibility_ms: As in Dequeue.visibility_ms.
    """

    queue: str
    consumer: str
    credit: int
    visibility_ms: int = 0

    def answer(self, raw: object) -> Subscribed:
        """Reads the answer to this command."""
        answer: Subscribed = READERS[Subscribed](raw)
        return answer


class Subscribed(NamedTuple):
    """Answer to Subscribe.

    subscription: Id of the subscription on this connection: the request's id, which stays in use until the subscription
        ends.
    """

    subscription: int


class Credit(NamedTuple):
    """Grants a subscription more credit. The total is capped at CREDIT_MAX.

    subscription: The subscription. The error is InvalidArgument if the connection does not have it.
    more: Number of further deliveries.
    """

    subscription: int
    more: int

    def answer(self, raw: object) -> Credited:
        """Reads the answer to this command."""
        answer: Credited = READERS[Credited](raw)
        return answer


class Credited(NamedTuple):
    """Answer to Credit.

    credit: The total credit now.
    """

    credit: int


class Unsubscribe(NamedTuple):
    """Ends a subscription. After the answer, unacknowledged deliveries return to the queue, and count.

    subscription: The subscription. The error is InvalidArgument if the connection does not have it.
    """

    subscription: int

    def answer(self, raw: object) -> Unsubscribed:
        """Reads the answer to this command."""
        answer: Unsubscribed = READERS[Unsubscribed](raw)
        return answer


class Unsubscribed(NamedTuple):
    """Answer to Unsubscribe. No push of the subscription follows it."""


class GiveBack(NamedTuple):
    """Returns deliveries that no consumer has seen: the messages are back at their positions at once. The deliveries do
    not count towards the maximum, and are not in the history.

    queue: Name of the queue.
    receipts: 1 to BATCH_MAX.
    """

    queue: str
    receipts: Sequence[Receipt]

    def answer(self, raw: object) -> GivenBack:
        """Reads the answer to this command."""
        answer: GivenBack = READERS[GivenBack](raw)
        return answer


class GivenBack(NamedTuple):
    """Answer to GiveBack. Every message that is not listed is back at its position.

    refused: The rejected receipts, in the order of the request.
    """

    refused: Sequence[RefusedReceipt]


class Fence(NamedTuple):
    """Presents a token for a resource that cannot store tokens itself. The cluster stores the highest one for it and
    rejects lower ones. The check and the write after it are two steps, so a resource that checks tokens is safer.

    resource: Name of the resource, 1 to NAME_BYTES_MAX bytes. It is routed like a lock, and tokens are comparable only
        within one group, so it should have the namespace of the lock that protects it.
    token: The token of the grant, at least 1.
    """

    resource: str
    token: int

    def answer(self, raw: object) -> Fenced:
        """Reads the answer to this command."""
        answer: Fenced = READERS[Fenced](raw)
        return answer


class Transact(NamedTuple):
    """A HandOff that may also write one cache key, present a token, give its message headers, and depend on a delivery.
    All steps take effect in one log entry, or none does. It needs at least one step. All names must belong to one
    group.

    if_delivery: The condition: this delivery could still be acknowledged; otherwise the error is StaleReceipt. That
        ends when the message is delivered again, returned or removed; a visibility timeout alone does not end it.
    ack: The delivery to acknowledge.
    enqueue: The message to enqueue. It must fit its queue before the acknowledged message has made room.
    headers: The headers of that message: at most HEADERS_MAX, with HEADERS_BYTES_MAX bytes of names and values.
    lock: The lock to release or renew.
    fence: The token to present for a resource.
    write: The write to the cache. It is always written through.
    """

    if_delivery: QueueReceipt | None = None
    ack: QueueReceipt | None = None
    enqueue: Enqueue | None = None
    headers: Sequence[Header] = ()
    lock: LockStep | None = None
    fence: Fence | None = None
    write: CacheWrite | None = None

    def answer(self, raw: object) -> Transacted:
        """Reads the answer to this command."""
        answer: Transacted = READERS[Transacted](raw)
        return answer


class Put(NamedTuple):
    """Writes a key. Acknowledged once no node can serve the old value any more and the new one is durable.

    key: 1 to KEY_BYTES_MAX bytes.
    value: At most VALUE_BYTES_MAX bytes.
    only_if: The condition of the write.
    ttl_ms: Time to live in milliseconds of log time, counted from the write, up to TTL_MS_MAX; 0 for no expiry, also if
        the previous value had one: see WriteKey.keep_ttl. A write with a time to live is a write-through.
    through: Demands a write-through: the acknowledgement waits for a majority. False leaves the choice to the node. It
        writes through unless the key has one of its write-back prefixes. To ask for write-back, use WriteKey.
    content_type: The content type, for readers; at most CONTENT_TYPE_BYTES_MAX bytes, or empty.
    fill: The token of the fill lease under which the value was computed, see GetOrFill; 0 for none.
    if_token: The lock grant that must be active, if any. A write with one is a write-through. If the key is ephemeral
        under this very grant, and ttl_ms is 0, it stays ephemeral.
    """

    key: str
    value: bytes
    only_if: OnlyIf = "Anything"
    ttl_ms: int = 0
    through: bool = False
    content_type: str = ""
    fill: int = 0
    if_token: IfToken | None = None

    def answer(self, raw: object) -> Written:
        """Reads the answer to this command."""
        answer: Written = READERS[Written](raw)
        return answer


class Version(NamedTuple):
    """Version of a value, ordered by epoch, then count. The version of a missing key is at least that of its deletion,
    and lower than that of the next write. It may differ between two reads, and no condition matches it: use Absent.

    epoch: Index of the log entry that wrote the value, or that made its writer the owner of the line.
    count: Counts the writes of the key that share the entry, and then the owner's writes since. The first one has 0.
    """

    epoch: int
    count: int  # type: ignore[assignment]


class Delete(NamedTuple):
    """Deletes a key, with the same guarantee as Put.

    key: 1 to KEY_BYTES_MAX bytes.
    only_if: The condition of the write.
    through: As in Put.
    if_token: The lock grant that must be active, if any. A write with one is a write-through.
    """

    key: str
    only_if: OnlyIf = "Anything"
    through: bool = False
    if_token: IfToken | None = None

    def answer(self, raw: object) -> Written:
        """Reads the answer to this command."""
        answer: Written = READERS[Written](raw)
        return answer


class Add(NamedTuple):
    """Adds atomically to a number that the key stores in decimal, once even if messages between the nodes are lost. A
    missing key counts as 0. The guarantee is that of Put; the key keeps its remaining time to live.

    key: 1 to KEY_BYTES_MAX bytes.
    by: The amount to add; may be negative.
    through: As in Put.
    if_token: The lock grant that must be active, if any. A write with one is a write-through.
    """

    key: str
    by: int
    through: bool = False
    if_token: IfToken | None = None

    def answer(self, raw: object) -> Added:
        """Reads the answer to this command."""
        answer: Added = READERS[Added](raw)
        return answer


class Fenced(NamedTuple):
    """Answer to Fence: lower tokens are rejected from now on.

    before: The highest token presented before; 0 if there was none.
    """

    before: int


class Transacted(NamedTuple):
    """Answer to Transact. A field is nil if the request lacks its step.

    acked: Id of the acknowledged message.
    enqueued: The enqueued message.
    fenced: The answer of the fence.
    version: The version of the cache write.
    sum: The new number, if the cache write is an addition.
    """

    acked: int | None
    enqueued: Enqueued | None
    fenced: Fenced | None
    version: Version | None
    sum: int | None


class Repartition(NamedTuple):
    """One step of a change of partitions. Clients do not need this command: the node that receives a
    Declare(super::Declare) or an Undeclare(super::Undeclare) of a partitioned queue sends it.

    queue: Name of the queue, or for Close and Settle of one partition.
    step: The step.
    """

    queue: str
    step: RepartitionStep

    def answer(self, raw: object) -> Repartitioned:
        """Reads the answer to this command."""
        answer: Repartitioned = READERS[Repartitioned](raw)
        return answer


class Repartitioned(NamedTuple):
    """Answer to Repartition. All fields are 0 after a step for a partition.

    token: The fencing token for the next steps.
    partitions: The number of partitions now; 1 for a queue without partitions.
    widest: The highest number that the queue has had in a change. So many partitions need Settle.
    """

    token: int
    partitions: int
    widest: int


class Unique(NamedTuple):
    """A key that one job of a queue holds until it is done, dead or cancelled.

    key: 1 to UNIQUE_KEY_BYTES_MAX bytes.
    replace: If the holder is waiting or delayed, this job replaces it under a new id. A running job and a join are not
        replaced. From feature level 7, this job then runs after the holder, as with the header trine:again.
    latest_ms: With replace: delay_ms ends at most this many milliseconds after the first of the replaced jobs was sent.
        From then on, the holder is replaced only if that does not move it back in the queue. 0 for ten times delay_ms,
        and at least a minute.
    """

    key: str
    replace: bool = False
    latest_ms: int = 0


class Join(NamedTuple):
    """The members that a job waits for. A join that fails is dead. After a redrive it waits for its members again; if
    one is missing for good, only RunJob starts it.

    members: Number of members, 0 to JOIN_MEMBERS_MAX.
    on_dead: How a dead member counts.
    on_cancelled: How a member counts that was cancelled, purged or dropped.
    open_ms: The join fails if members are missing and none has arrived for this many milliseconds of log time; 0 for
        JOIN_OPEN_MS_DEFAULT.
    """

    members: int
    on_dead: OnDead = "Fail"
    on_cancelled: OnCancelled = "Fail"
    open_ms: int = 0


class Member(NamedTuple):
    """A slot in a join. A second job for the same slot is a duplicate, so a sender can start over.

    queue: The queue of the job that waits. It must be in the group of the member's queue.
    id: The id of that job.
    place: The index of the member, from 0, below Join.members.
    """

    queue: str
    id: int
    place: int


class Submit(NamedTuple):
    """An Enqueue whose message may be unique, wait for a join, or be a member of one.

    enqueue: The message.
    headers: As in Transact.headers.
    if_delivery: As in Transact.if_delivery.
    unique: Makes the job the only one of its queue with a key.
    keep_ms: How long ShowJob tells how the job has ended, in milliseconds of log time, up to TTL_MS_MAX. With 0, only a
        job that was cancelled or replaced is remembered, for ENDING_MS_DEFAULT.
    join: Makes the job wait until other jobs, its members, are done. Send it first, and the members with its id.
    member: Makes the job a member of a join. A member has neither unique nor a dedup_id: its index in the join serves
        as both.
    """

    enqueue: Enqueue
    headers: Sequence[Header] = ()
    if_delivery: QueueReceipt | None = None
    unique: Unique | None = None
    keep_ms: int = 0
    join: Join | None = None
    member: Member | None = None

    def answer(self, raw: object) -> Submitted:
        """Reads the answer to this command."""
        answer: Submitted = READERS[Submitted](raw)
        return answer


class Submitted(NamedTuple):
    """Answer to Submit.

    id: The job's id. If duplicate, the id of the first job.
    duplicate: Another job has this unique key, deduplication id or slot in a join, so this one was not stored.
    running: That other job is running, so it may have read its data before this request.
    replaced: The id of the job that this one has replaced; 0 for none.
    """

    id: int
    duplicate: bool
    running: bool
    replaced: int


class ShowJob(NamedTuple):
    """Returns the state of one job, at once or when it has ended.

    queue: Name of the queue.
    job: The job.
    wait_ms: Waits this many milliseconds, 0 to WAIT_MS_MAX, until the job is dead or has left its queue. A request that
        is waiting at that moment learns the end even without Submit.keep_ms.
    as_consumer: The client is the job's consumer, so it needs the permission queue:take instead of queue:look.
    with_result: Asks for JobShown.result. It has no effect for a unique key.
    """

    queue: str
    job: WhichJob
    wait_ms: int = 0
    as_consumer: bool = False
    with_result: bool = False

    def answer(self, raw: object) -> JobShown:
        """Reads the answer to this command."""
        answer: JobShown = READERS[JobShown](raw)
        return answer


class JoinLine(NamedTuple):
    """How far the members of a join are.

    members: As in Join.members.
    sent: Members that were sent.
    unfinished: Members that are waiting, delayed or running.
    dead: Members that are dead.
    done: Members that were acknowledged.
    """

    members: int
    sent: int
    unfinished: int
    dead: int
    done: int


class JobPlace(NamedTuple):
    """A queue, and the id of a job there.

    queue: The queue or partition.
    id: The id.
    """

    queue: str
    id: int


class JobMoves(NamedTuple):
    """The other ids of a job that has moved.

    to: Where it has gone; nil while it is in the queue that was asked.
    earlier: Where it was before, newest first. Its progress is the first one that these have, until it saves its own.
    """

    to: JobPlace | None
    earlier: Sequence[JobPlace]


class LargeValue(NamedTuple):
    """A value of a job that is on disk.

    number: Its number in the group.
    bytes: Its length.
    """

    number: int
    bytes: int


class StepLine(NamedTuple):
    """One step. Its kind and its name identify it.

    name: Its name.
    kind: Its kind.
    state: Its state.
    value: The result, or the value of the signal; empty for none.
    left_ms: Milliseconds until a step that waits is due.
    age_ms: Milliseconds since it has got this state.
    job: The job that it has called.
    unique: The unique key of the job that a call has yet to send.
    large: Present if value is only the start of the value, because the whole does not fit into the answer. ReadJobValue
        returns it. An answer to a worker's own request never has this.
    """

    name: str
    kind: StepKind
    state: StepState
    value: str
    left_ms: int
    age_ms: int
    job: JobPlace | None
    unique: str = ""
    large: LargeValue | None = None


class JobRun(NamedTuple):
    """What the workers of a job go by.

    terms: The terms of its last delivery.
    steps: Its newest steps, at most STEPS_SHOWN_MAX. Their values are empty without ShowJob.as_consumer, and after a
        wait.
    earlier_steps: The number of its steps before those.
    """

    terms: DeliveryTerms | None
    steps: Sequence[StepLine]
    earlier_steps: int | None = None


class JobShown(NamedTuple):
    """Answer to ShowJob.

    id: The job's id, which is a new one after a move back; 0 if no job holds the unique key.
    state: Its state.
    summary: Why it is in this state, as a sentence for people to read.
    message: The message, without body and headers; nil if it has left its queue, unless it has moved as a dead letter.
    unique: Its unique key; empty for none.
    replaced_by: The job that has replaced it; 0 for none.
    join: Its members, if it is a join.
    max_deliveries: The message's own EnqueueOptions.max_deliveries, 0 for none. Nil if the job has left its queue
        without a move.
    moves: Its other ids if it has moved. Then max_deliveries is present too.
    run: If the job has terms or steps. Then moves is present too.
    result: With ShowJob.with_result: the result of a job that is done. Absent if the node could not read one, or the
        client may not. Then the job's record tells which.
    """

    id: int
    state: JobState
    summary: str
    message: PeekedMessage | None
    unique: str
    replaced_by: int
    join: JoinLine | None
    max_deliveries: int | None = None
    moves: JobMoves | None = None
    run: JobRun | None = None
    result: bytes | None = None


class CancelJob(NamedTuple):
    """Removes one job in any state. The receipt of a running job is void, and its errors have the hint cancelled.
    Cancelling it again succeeds while its end is remembered.

    queue: Name of the queue.
    job: The job. An id needs the permission queue:manage, a unique key queue:send.
    """

    queue: str
    job: WhichJob

    def answer(self, raw: object) -> JobCancelled:
        """Reads the answer to this command."""
        answer: JobCancelled = READERS[JobCancelled](raw)
        return answer


class JobCancelled(NamedTuple):
    """Answer to CancelJob.

    id: The job's id.
    was: Its state before.
    """

    id: int
    was: JobState


class RunJob(NamedTuple):
    """Makes a delayed or dead job ready now, also a join whose members are not done. Leaves a waiting or running job as
    it is.

    queue: Name of the queue.
    job: The job. An id needs the permission queue:manage, a unique key queue:send.
    """

    queue: str
    job: WhichJob

    def answer(self, raw: object) -> JobReadied:
        """Reads the answer to this command."""
        answer: JobReadied = READERS[JobReadied](raw)
        return answer


class JobReadied(NamedTuple):
    """Answer to RunJob.

    id: The job's id.
    was: Its state before.
    """

    id: int
    was: JobState


class ListMembers(NamedTuple):
    """Lists the members of a join by index, for as long as its job is in the queue.

    queue: The queue of the job that waits.
    id: The id of that job.
    from_: The first index: for the next page, one more than the last index of the previous one.
    """

    queue: str
    id: int
    from_: int = 0

    def answer(self, raw: object) -> Members:
        """Reads the answer to this command."""
        answer: Members = READERS[Members](raw)
        return answer


class MemberLine(NamedTuple):
    """A member of a join.

    place: Its index in the join.
    queue: Its queue.
    id: Its id.
    state: Its state.
    """

    place: int
    queue: str
    id: int
    state: JobState


class Members(NamedTuple):
    """Answer to ListMembers.

    members: The members that were sent, at most MEMBERS_LISTED_MAX.
    more: Whether more members follow.
    """

    members: Sequence[MemberLine]
    more: bool


class Amend(NamedTuple):
    """Changes some settings of a queue in one step and keeps the others, so two clients lose no change of each other.
    Declares the queue if necessary. Each partition needs the command too.

    queue: Name of the queue.
    settings: The changes, in their order; at most SETTINGS_MAX.
    if_queue: The condition on the queue, if any.
    """

    queue: str
    settings: Sequence[Setting]
    if_queue: IfQueue | None = None

    def answer(self, raw: object) -> Amended:
        """Reads the answer to this command."""
        answer: Amended = READERS[Amended](raw)
        return answer


class Amended(NamedTuple):
    """Answer to Amend.

    made: False if the queue was declared before.
    policy: The policy now.
    limits: The limits now.
    """

    made: bool
    policy: Policy
    limits: QueueLimits


class Snooze(NamedTuple):
    """Puts a delivery off: the message comes again after a delay, and the delivery does not count as an attempt. The
    message holds its key meanwhile. A step that the delivery waits for ends the delay early: see TakeStep.

    queue: Name of the queue.
    receipt: The delivery.
    delay_ms: Milliseconds of log time, 0 to TTL_MS_MAX.
    hold: Also holds all messages that share its limit for that long, as Hold does. Without a limit these are the
        messages of its key, else those of its tenant in a fair queue, else all. A longer hold stays.
    """

    queue: str
    receipt: Receipt
    delay_ms: int
    hold: bool = False

    def answer(self, raw: object) -> Snoozed:
        """Reads the answer to this command."""
        answer: Snoozed = READERS[Snoozed](raw)
        return answer


class Snoozed(NamedTuple):
    """Answer to Snooze.

    held: The messages that are held too, if hold was set.
    """

    held: LimitBy | None


class Hold(NamedTuple):
    """Stops the deliveries of a queue, a key or a tenant for a time, with or without a limit.

    queue: Name of the queue.
    by: The kind of subject.
    subject: The key or the tenant; empty for the queue.
    for_ms: Milliseconds of log time, up to TTL_MS_MAX. A longer hold stays; 0 ends any.
    """

    queue: str
    by: LimitBy
    subject: str
    for_ms: int

    def answer(self, raw: object) -> Held:
        """Reads the answer to this command."""
        answer: Held = READERS[Held](raw)
        return answer


class Held(NamedTuple):
    """Answer to Hold.

    left_ms: Milliseconds until the hold ends.
    """

    left_ms: int


class DeleteQueue(NamedTuple):
    """Deletes a queue: its messages in all states, its declaration, its deduplication ids and its holds. The cluster
    finishes the work by itself. Until then the queue delivers nothing, and an enqueue gets QueueDraining. Schedules
    stay.

    queue: Name of the queue.
    if_queue: The condition on the queue, if any.
    keeps_declaration: Only empties the queue: its declaration stays, with its limits and its profile. Needs if_queue.
    if_empty: Changes nothing if the queue has a message, in any state, and fails with VersionMismatch. Needs feature
        level 7.
    """

    queue: str
    if_queue: IfQueue | None = None
    keeps_declaration: bool = False
    if_empty: bool = False

    def answer(self, raw: object) -> QueueDeleted:
        """Reads the answer to this command."""
        answer: QueueDeleted = READERS[QueueDeleted](raw)
        return answer


class QueueDeleted(NamedTuple):
    """Answer to DeleteQueue.

    existed: Whether the queue had messages or a declaration.
    messages: Number of its messages.
    """

    existed: bool
    messages: int


class Timing(NamedTuple):
    """The fire times of a schedule: cron with a zone, or every_ms.

    cron: Five fields from the minute to the weekday, six with the second before them, or a word such as @daily. At most
        CRON_BYTES_MAX bytes.
    zone: The IANA name of the expression's time zone, such as Europe/Berlin; empty for UTC.
    every_ms: The fire times are the multiples of this many milliseconds, EVERY_MS_MIN to TTL_MS_MAX; 0 with cron.
    """

    cron: str = ""
    zone: str = ""
    every_ms: int = 0


class Schedule(NamedTuple):
    """When a schedule sends, and what.

    timing: The fire times.
    body: The body of each message, at most SCHEDULE_BODY_BYTES_MAX bytes.
    headers: Its headers. Each message also gets trine-schedule and trine-scheduled-ms, which count for the limits.
    options: Its options, without at_ms and dedup_id.
    keep_ms: As in Submit.keep_ms.
    catch_up: The rule for fire times that passed during an outage.
    skip_if_unfinished: Skips a fire time while the last job is unfinished. The jobs then have the unique key schedule:
        and the name.
    source: The program that has put the schedule, so that it finds those that it no longer has. At most
        SCHEDULE_NAME_BYTES_MAX bytes, may be empty.
    """

    timing: Timing
    body: bytes
    headers: Sequence[Header] = ()
    options: EnqueueOptions | None = None
    keep_ms: int = 0
    catch_up: CatchUp = "One"
    skip_if_unfinished: bool = False
    source: str = ""


class PutSchedule(NamedTuple):
    """Creates a schedule, or replaces its definition. A pause stays. With the same timing the next fire time stays too,
    so any number of programs may put the same schedule.

    queue: The queue that gets the messages. Of a queue with partitions, the first one gets them.
    schedule: 1 to SCHEDULE_NAME_BYTES_MAX bytes.
    definition: The definition.
    """

    queue: str
    schedule: str
    definition: Schedule

    def answer(self, raw: object) -> SchedulePut:
        """Reads the answer to this command."""
        answer: SchedulePut = READERS[SchedulePut](raw)
        return answer


class SchedulePut(NamedTuple):
    """Answer to PutSchedule.

    made: False if the schedule existed.
    changed: False if it had this very definition.
    """

    made: bool
    changed: bool


class ChangeSchedule(NamedTuple):
    """Pauses, resumes or removes a schedule.

    queue: Its queue.
    schedule: Its name.
    change: The change.
    """

    queue: str
    schedule: str
    change: ScheduleChange

    def answer(self, raw: object) -> ScheduleChanged:
        """Reads the answer to this command."""
        answer: ScheduleChanged = READERS[ScheduleChanged](raw)
        return answer


class ScheduleChanged(NamedTuple):
    """Answer to ChangeSchedule.

    was_paused: Whether it was paused before.
    """

    was_paused: bool


class ShowSchedule(NamedTuple):
    """Returns a schedule with its message. To run it by hand, submit that message.

    queue: Its queue.
    schedule: Its name.
    """

    queue: str
    schedule: str

    def answer(self, raw: object) -> ScheduleShown:
        """Reads the answer to this command."""
        answer: ScheduleShown = READERS[ScheduleShown](raw)
        return answer


class Runs(NamedTuple):
    """The past of a schedule.

    last_ms: The fire time of the last message; 0 if there was none.
    last_id: The id of that message.
    sent: Messages that were sent.
    skipped: Fire times that were skipped because the last job was unfinished.
    missed: Fire times that got no message because of an outage. Of a cron expression, at most 100 count for one outage.
    trouble: Why the next fire time gets no message, such as a full queue; empty if nothing is wrong. The leader keeps
        trying.
    ended: No fire time is left before ScheduleWindow.end_ms.
    """

    last_ms: int
    last_id: int
    sent: int
    skipped: int
    missed: int
    trouble: str
    ended: bool = False


class ScheduleWindow(NamedTuple):
    """The fire times of a Timing that count, and how late their messages may become ready.

    start_ms: No fire time is before this date, at most SCHEDULE_DATE_MS_MAX; 0 for no start.
    end_ms: No fire time is after this date, at most SCHEDULE_DATE_MS_MAX; 0 for no end.
    jitter_ms: Delays each message by up to this many milliseconds, at most TTL_MS_MAX. The delay follows from the
        schedule's name, its queue and the fire time.
    """

    start_ms: int = 0
    end_ms: int = 0
    jitter_ms: int = 0


class ScheduleLine(NamedTuple):
    """Summary of a schedule.

    schedule: Its name.
    queue: Its queue.
    timing: Its fire times.
    source: As in Schedule.source.
    paused: Whether it is paused.
    next_ms: The next fire time; 0 if it has none.
    runs: Its past.
    window: Its start, end and jitter. Nil if it has none, unless foreign follows.
    foreign: In a list: it belongs to another identity than the client's, so no put of the client moves it.
    """

    schedule: str
    queue: str
    timing: Timing
    source: str
    paused: bool
    next_ms: int
    runs: Runs
    window: ScheduleWindow | None = None
    foreign: bool = False


class ScheduleShown(NamedTuple):
    """Answer to ShowSchedule.

    line: The summary.
    definition: The definition.
    upcoming_ms: The next five fire times; none while it is paused, and fewer before its end.
    """

    line: ScheduleLine
    definition: Schedule
    upcoming_ms: Sequence[int]


class ListSchedules(NamedTuple):
    """Lists the schedules of a group, ordered by name and queue.

    group: The group.
    schedule: Only the schedules with this name; empty for all.
    queue_prefix: Only those of the queues whose names begin so.
    after_schedule: For the next page, the name in the last line of the previous one.
    after_queue: The queue in that line.
    """

    group: int
    schedule: str = ""
    queue_prefix: str = ""
    after_schedule: str = ""
    after_queue: str = ""

    def answer(self, raw: object) -> Schedules:
        """Reads the answer to this command."""
        answer: Schedules = READERS[Schedules](raw)
        return answer


class Schedules(NamedTuple):
    """Answer to ListSchedules.

    schedules: At most SCHEDULES_LISTED_MAX.
    more: Whether more schedules follow.
    """

    schedules: Sequence[ScheduleLine]
    more: bool


class BatchJob(NamedTuple):
    """The options that make a message of a batch a job.

    unique: As in Submit.unique.
    keep_ms: As in Submit.keep_ms.
    join: As in Submit.join.
    member: As in Submit.member.
    """

    unique: Unique | None = None
    keep_ms: int = 0
    join: Join | None = None
    member: Member | None = None


class BatchMessage(NamedTuple):
    """A message of an EnqueueBatch.

    body: At most VALUE_BYTES_MAX bytes.
    headers: As in Transact.headers, but only the batch limits their bytes.
    options: As in Enqueue.options.
    job: The options that only a Submit has.
    """

    body: bytes
    headers: Sequence[Header] = ()
    options: EnqueueOptions | None = None
    job: BatchJob | None = None


class EnqueueBatch(NamedTuple):
    """Appends messages to one queue in their order. Each is stored or refused by itself, as an Enqueue or a Submit
    would be, unless the batch is atomic.

    queue: Name of the queue.
    messages: 1 to BATCH_MAX, with at most ENQUEUE_BATCH_BYTES_MAX bytes of bodies and headers.
    atomic: Stores all messages or none. A duplicate counts as stored. No message may have unique, join or member.
    if_token: The lock grant that must be active, if any.
    if_delivery: As in Transact.if_delivery.
    if_queue: The condition on the queue, if any.
    dedup_id: An id of the form trine:seq:..., which makes the batch safe to repeat. Each message without a
        deduplication id counts as having this one, with its position added to the number. Not with atomic. Needs
        feature level 7.
    """

    queue: str
    messages: Sequence[BatchMessage]
    atomic: bool = False
    if_token: IfToken | None = None
    if_delivery: QueueReceipt | None = None
    if_queue: IfQueue | None = None
    dedup_id: str = ""

    def answer(self, raw: object) -> EnqueuedBatch:
        """Reads the answer to this command."""
        answer: EnqueuedBatch = READERS[EnqueuedBatch](raw)
        return answer


class MatchedMessage(NamedTuple):
    """A message of a batch that has met an earlier one with its deduplication id, its unique key or its index in a
    join.

    place: Its position in the request, from 0.
    submitted: Its answer.
    """

    place: int
    submitted: Submitted


class RefusedMessages(NamedTuple):
    """Consecutive messages or receipts of a batch that have the same error.

    place: The position of the first one in the request, from 0.
    count: How many they are.
    error: The error that each would get as a command of its own.
    """

    place: int
    count: int  # type: ignore[assignment]
    error: Error


class EnqueuedBatch(NamedTuple):
    """Answer to EnqueueBatch. A message that neither list has is stored, and its id is first_id plus its position in
    the request.

    first_id: The id for position 0.
    matched: The messages that are duplicates or have replaced a job, in the order of the request.
    refused: The messages that were not stored, in the order of the request. The session keeps these errors too, so
        another attempt needs a new sequence.
    reached: As in Enqueued.reached.
    """

    first_id: int
    matched: Sequence[MatchedMessage]
    refused: Sequence[RefusedMessages]
    reached: Durability | None = None


class AckBatch(NamedTuple):
    """Acknowledges deliveries of one queue. Unlike AckMany, it gives each refused receipt its whole error, and can be
    atomic.

    queue: Name of the queue.
    receipts: 1 to BATCH_MAX.
    atomic: Removes all messages or none.
    if_token: The lock grant that must be active, if any.
    in_time: Refuses a delivery that has timed out with StaleReceipt, even if its message was not delivered again.
    """

    queue: str
    receipts: Sequence[Receipt]
    atomic: bool = False
    if_token: IfToken | None = None
    in_time: bool = False

    def answer(self, raw: object) -> AckedBatch:
        """Reads the answer to this command."""
        answer: AckedBatch = READERS[AckedBatch](raw)
        return answer


class AckedBatch(NamedTuple):
    """Answer to AckBatch. Every message that is not listed has been removed.

    refused: The refused receipts, in the order of the request.
    """

    refused: Sequence[RefusedMessages]


class AckAndDequeue(NamedTuple):
    """Acknowledges deliveries and then takes the next messages, in one log entry. So the messages that waited for the
    keys or the limits of the acknowledged ones are among them.

    ack: The first step.
    dequeue: The second step, at any queue of the same group. Its wait_ms is 0: if it finds nothing, wait with a
        Dequeue.
    """

    ack: AckBatch
    dequeue: Dequeue

    def answer(self, raw: object) -> AckedAndDequeued:
        """Reads the answer to this command."""
        answer: AckedAndDequeued = READERS[AckedAndDequeued](raw)
        return answer


class AckedAndDequeued(NamedTuple):
    """Answer to AckAndDequeue.

    acked: The answer of the first step.
    deliveries: As in Dequeued.deliveries.
    """

    acked: AckedBatch
    deliveries: Sequence[Delivery]


class RankPlace(NamedTuple):
    """A position in a ranking.

    rank: The rank of a RankedQueue.
    queue: Its name.
    """

    rank: int
    queue: str


class RankQueues(NamedTuple):
    """Sums up the queues of a group, and returns the first ones in an order. Queues that became empty a short while ago
    are among them. One request scans QUEUES_RANKED_MAX names: repeat it with from for the rest.

    group: The group.
    within: Only these queues; nil for all.
    contains: Only queues whose names contain this text.
    by: The order. Queues with the same rank are ordered by name, ascending.
    descending: Whether the highest rank comes first, or the last name.
    after: Returns only queues after this position: for the next page, that of the last queue of the previous one.
    count_max: Maximum number of queues, up to QUEUES_LISTED_MAX; 0 for the sums alone.
    from_: rest of the answer before; empty at first.
    as_of_ms: as_of_ms of the group's first answer, so that ages keep their rank from page to page; 0 at first.
    """

    group: int
    within: QueueNames | None = None
    contains: str = ""
    by: RankBy = "Name"
    descending: bool = False
    after: RankPlace | None = None
    count_max: int = 0
    from_: str = ""
    as_of_ms: int = 0

    def answer(self, raw: object) -> QueueRanking:
        """Reads the answer to this command."""
        answer: QueueRanking = READERS[QueueRanking](raw)
        return answer


class RankedQueue(NamedTuple):
    """A queue in a ranking.

    rank: A number that grows with the figure of the order.
    line: The queue.
    """

    rank: int
    line: QueueLine


class QueueRanking(NamedTuple):
    """Answer to RankQueues.

    queues: In their order.
    more: Whether more queues follow in that order.
    total: Number of queues that match, on all pages.
    sums: Their numbers added up, with the highest age.
    rest: The first name that was not scanned; empty if there is none.
    as_of_ms: The log time for which ages were ranked.
    """

    queues: Sequence[RankedQueue]
    more: bool
    total: int
    sums: QueueLine
    rest: str
    as_of_ms: int


class CountDead(NamedTuple):
    """Counts the newest MESSAGES_EXAMINED_MAX dead messages of a queue by reason and note.

    queue: Name of the queue.
    """

    queue: str

    def answer(self, raw: object) -> DeadCounted:
        """Reads the answer to this command."""
        answer: DeadCounted = READERS[DeadCounted](raw)
        return answer


class DeadGroup(NamedTuple):
    """Dead messages with the same reason and note. Their notes only need to have one cause.

    reason: Their reason.
    note: The reason that their last consumer gave. If those differ, their CauseGroup.cause.
    count: Their number.
    newest_ms: The last time of death, in milliseconds since 1970.
    ids: Up to ten of them, the highest id first.
    """

    reason: DeadReason
    note: str
    count: int  # type: ignore[assignment]
    newest_ms: int
    ids: Sequence[int]


class DeadCounted(NamedTuple):
    """Answer to CountDead.

    groups: The largest first; at most DEAD_GROUPS_MAX.
    more: Whether the queue has dead messages that these groups do not count.
    """

    groups: Sequence[DeadGroup]
    more: bool


class FindDead(NamedTuple):
    """Finds dead messages by reason and note. Scans MESSAGES_EXAMINED_MAX at most.

    queue: Name of the queue.
    reason: Only those that died of this; nil for any.
    note: Only those with exactly this note, or with this cause; nil for any.
    after: Only messages with a higher id: for the next page, next of the previous one.
    count_max: Maximum number of messages, 1 to BATCH_MAX; 0 means 1.
    """

    queue: str
    reason: DeadReason | None = None
    note: str | None = None
    after: int = 0
    count_max: int = 0

    def answer(self, raw: object) -> DeadFound:
        """Reads the answer to this command."""
        answer: DeadFound = READERS[DeadFound](raw)
        return answer


class DeadFound(NamedTuple):
    """Answer to FindDead.

    ids: In ascending order.
    next: The last id that was scanned, if more dead messages follow.
    """

    ids: Sequence[int]
    next: int | None


class RedriveNoted(NamedTuple):
    """A Redrive of only those dead messages that have a certain note.

    redrive: The queue, the other criteria, and the pace.
    note: The whole note, or a cause; empty for the messages without a note.
    """

    redrive: Redrive
    note: str

    def answer(self, raw: object) -> NotedRedriven:
        """Reads the answer to this command."""
        answer: NotedRedriven = READERS[NotedRedriven](raw)
        return answer


class NotedRedriven(NamedTuple):
    """Answer to RedriveNoted.

    messages: Number of redriven messages.
    more: Whether more messages match. Repeat the request for them.
    """

    messages: int
    more: bool


class ListConsumers(NamedTuple):
    """Lists the consumers that hold messages of a queue or wait for some. Scans MESSAGES_EXAMINED_MAX deliveries at
    most.

    queue: Name of the queue.
    """

    queue: str

    def answer(self, raw: object) -> Consumers:
        """Reads the answer to this command."""
        answer: Consumers = READERS[Consumers](raw)
        return answer


class ConsumerLine(NamedTuple):
    """All consumers of a queue that have the same name.

    consumer: Their name; empty for those that give none.
    in_flight: Messages in flight to them.
    waiting: Their dequeues that wait at the leader.
    """

    consumer: str
    in_flight: int
    waiting: int


class Consumers(NamedTuple):
    """Answer to ListConsumers.

    consumers: Ordered by name; at most CONSUMERS_LISTED_MAX.
    more: Whether consumers or deliveries are left out.
    """

    consumers: Sequence[ConsumerLine]
    more: bool


class MessageFilter(NamedTuple):
    """Selects the messages that meet all criteria. An empty one selects any.

    state: Their state.
    ids: Their ids, at most BATCH_MAX.
    unique: Their unique key.
    task: The member task of their body, if that is the first or the last one of a JSON object.
    key: Their key.
    tenant: Their tenant.
    text: A text in their body, headers, keys, tenant or reasons, in any case. At most REASON_BYTES_MAX bytes.
    cause: A CauseGroup.cause.
    steps: How far their steps are.
    """

    state: SearchState | None = None
    ids: Sequence[int] = ()
    unique: str = ""
    task: str = ""
    key: str = ""
    tenant: str = ""
    text: str = ""
    cause: str = ""
    steps: StepFilter | None = None


class SearchPlace(NamedTuple):
    """How far a search has come.

    order: A number that goes before the id in the search's order.
    id: The id of the last message that was scanned.
    """

    order: int
    id: int


class Moment(NamedTuple):
    """A point in the log of a group.

    id: Earlier messages have lower ids.
    token: Later deliveries have higher tokens.
    """

    id: int
    token: int


class SearchMessages(NamedTuple):
    """Scans the next SEARCH_LOOKS_MAX messages of a queue, and fewer if it reads their bodies. Repeat it with after for
    the rest.

    queue: Name of the queue.
    filter: The messages to find.
    wants: The form of the answer, which also decides the order.
    after: next of the answer before; nil at first.
    as_of: Only messages that have been in their state since this moment of an earlier answer; nil for all.
    count_max: Maximum number of messages or picks, 1 to BATCH_MAX; 0 means that limit.
    recorded_since_ms: The search may skip the jobs that were sent from this time on and whose arguments are in the
        history. In milliseconds since 1970.
    """

    queue: str
    filter: MessageFilter = MessageFilter(None, (), "", "", "", "", "", "", None)
    wants: Wanted = "Messages"
    after: SearchPlace | None = None
    as_of: Moment | None = None
    count_max: int = 0
    recorded_since_ms: int | None = None

    def answer(self, raw: object) -> MessagesFound:
        """Reads the answer to this command."""
        answer: MessagesFound = READERS[MessagesFound](raw)
        return answer


class MessageFailure(NamedTuple):
    """A failure of a message.

    reason: The reason that its consumer gave, or else words of the cluster.
    at_ms: Milliseconds since 1970; 0 if that is unknown.
    """

    reason: str
    at_ms: int


class StepWait(NamedTuple):
    """What a job waits for in its steps.

    what: In words, such as waits for the signal 'approved'.
    cause: The same without the parts that differ between jobs.
    since_ms: When the wait has begun, in milliseconds since 1970.
    """

    what: str
    cause: str
    since_ms: int


class FoundMessage(NamedTuple):
    """A message that a search has found.

    message: The message.
    place: Its position in the search.
    retrying: Whether it is delayed because of a failure.
    unique: Its unique key; empty for none.
    task: Its task; empty for none.
    failure: Why it has died, here or before it became a dead letter, or else why its last attempt has failed.
    wait: What it waits for in its steps.
    """

    message: PeekedMessage
    place: SearchPlace
    retrying: bool
    unique: str
    task: str
    failure: MessageFailure | None
    wait: StepWait | None = None


class CauseGroup(NamedTuple):
    """Messages whose failures have one cause.

    cause: Their reasons, with * for the parts that vary.
    count: Their number.
    first_ms: The time of the first failure, in milliseconds since 1970; 0 if that is unknown.
    example: The last failure.
    id: The message that had it.
    """

    cause: str
    count: int  # type: ignore[assignment]
    first_ms: int
    example: MessageFailure
    id: int


class Pick(NamedTuple):
    """A message as a search has seen it.

    id: Its id.
    token: The token of its latest delivery; 0 if there was none.
    state: Its state.
    """

    id: int
    token: int
    state: MessageState


class MessagesFound(NamedTuple):
    """Answer to SearchMessages.

    messages: If they are wanted.
    causes: If they are wanted.
    picks: If they are wanted.
    matched: Messages that match, of those that were scanned.
    examined: Messages that were scanned.
    total: Messages that the whole search scans, as the queue is now.
    next: Where to go on; nil at the end.
    as_of: The moment of the request if it has one, otherwise that of this answer.
    """

    messages: Sequence[FoundMessage]
    causes: Sequence[CauseGroup]
    picks: Sequence[Pick]
    matched: int
    examined: int
    total: int
    next: SearchPlace | None
    as_of: Moment


class RetryPace(NamedTuple):
    """When retried messages become ready. A message that is retrying never waits longer for this.

    per_second: So many a second; 0 for all at once.
    earlier: The messages that earlier requests have retried at this rate.
    chosen: Whether a person has chosen each message. Then a job is retried that a newer edit has outdated.
    """

    per_second: int
    earlier: int
    chosen: bool


class ChangeMessages(NamedTuple):
    """Removes or retries the messages that are still as they were picked.

    queue: Name of the queue.
    picks: At most BATCH_MAX.
    retry: Retries dead and retrying messages like this; nil removes the messages.
    bury: Makes retrying messages dead instead of removing them, so that they wait for a retry by hand.
    """

    queue: str
    picks: Sequence[Pick]
    retry: RetryPace | None
    bury: bool = False

    def answer(self, raw: object) -> MessagesChanged:
        """Reads the answer to this command."""
        answer: MessagesChanged = READERS[MessagesChanged](raw)
        return answer


class MessagesChanged(NamedTuple):
    """Answer to ChangeMessages.

    messages: The messages that were removed or retried.
    """

    messages: int


class ShowHistory(NamedTuple):
    """Returns the traffic of a queue in the last hour, or its last jobs. A group keeps that for the HISTORIES_MAX
    queues that were used last.

    queue: Name of the queue.
    jobs: Returns the jobs and the tasks in place of the samples.
    """

    queue: str
    jobs: bool = False

    def answer(self, raw: object) -> QueueHistory:
        """Reads the answer to this command."""
        answer: QueueHistory = READERS[QueueHistory](raw)
        return answer


class TrafficSample(NamedTuple):
    """The traffic of TRAFFIC_SAMPLE_MS.

    at_ms: The start of the period.
    sent: Messages that were accepted.
    acknowledged: Messages that were acknowledged.
    failed: Deliveries that were nacked or timed out.
    """

    at_ms: int
    sent: int
    acknowledged: int
    failed: int


class FinishedJob(NamedTuple):
    """A job that has died or left its queue.

    id: Its id.
    task: Its task; empty if it has none, or if that is unknown.
    outcome: How it has ended.
    attempts: Its deliveries.
    duration_ms: Milliseconds of the attempt that has ended it; nil if none has, or if that is unknown.
    age_ms: Its time in the queue, in milliseconds.
    ended_ms: When it has ended.
    """

    id: int
    task: str
    outcome: JobState
    attempts: int
    duration_ms: int | None
    age_ms: int
    ended_ms: int


class TaskFigures(NamedTuple):
    """What the jobs of one task have done.

    task: The task; empty for all other messages.
    done: Jobs that are done.
    failed: Attempts that have failed.
    dead: Jobs that have died.
    timed: Attempts whose duration is known.
    total_ms: The sum of those durations, in milliseconds.
    longest_ms: The longest of them.
    """

    task: str
    done: int
    failed: int
    dead: int
    timed: int
    total_ms: int
    longest_ms: int


class QueueHistory(NamedTuple):
    """Answer to ShowHistory. Its times are milliseconds since 1970.

    since_ms: The time from which the leader knows the queue.
    now_ms: The time of the answer.
    samples: Oldest first. A period without traffic has none.
    finished: Newest first; at most FINISHED_MAX.
    tasks: At most TASKS_MAX with a name.
    """

    since_ms: int
    now_ms: int
    samples: Sequence[TrafficSample]
    finished: Sequence[FinishedJob]
    tasks: Sequence[TaskFigures]


class Receive(NamedTuple):
    """A Dequeue with more options, which waits and may be repeated in the same way.

    dequeue: The queue, and the options of every dequeue.
    if_queue: The condition on the queue, if any.
    visible: A visibility timeout of zero: the deliveries count, and time out at once.
    runs: Takes all ready messages of a free key in their order, and then those of the next key. Each of these
        deliveries holds up the later messages of its key. A queue with a rate or a maximum in flight delivers no such
        runs.
    attempt: Names this request, in at most DEDUP_ID_BYTES_MAX bytes; empty for no name. Within DEDUP_WINDOW_MS_DEFAULT,
        a request of the same name gets the same deliveries with a new timeout, unless one of them has ended or was
        extended.
    """

    dequeue: Dequeue
    if_queue: IfQueue | None = None
    visible: bool = False
    runs: bool = False
    attempt: str = ""

    def answer(self, raw: object) -> ReceivedMessages:
        """Reads the answer to this command."""
        answer: ReceivedMessages = READERS[ReceivedMessages](raw)
        return answer


class MessageDates(NamedTuple):
    """The wall-clock times of a message, in milliseconds since 1970.

    id: The message's id.
    sent_ms: Its arrival in the queue. If the whole group was down between that and the first delivery, this is too late
        by the length of the outage.
    first_delivery_ms: Its first delivery by a Receive.
    """

    id: int
    sent_ms: int
    first_delivery_ms: int


class ReceivedMessages(NamedTuple):
    """Answer to Receive.

    deliveries: As in Dequeued.deliveries.
    dates: The timestamps of those messages.
    died: The messages that had no delivery left, and now move to Profile.dead_to.
    """

    deliveries: Sequence[Delivery]
    dates: Sequence[MessageDates]
    died: int


class NewTimeout(NamedTuple):
    """An item of Retime.

    receipt: The delivery.
    visibility_ms: Milliseconds of log time from now, 0 to VISIBILITY_MS_MAX. With 0 the delivery times out at once, and
        can still be acknowledged.
    """

    receipt: Receipt
    visibility_ms: int


class Retime(NamedTuple):
    """Sets the visibility timeouts of deliveries, each by itself. Unlike Extend, it also takes a delivery that has
    timed out, if the message is ready, has no key, and its queue has no rate and no maximum in flight.

    queue: Name of the queue.
    timeouts: 1 to BATCH_MAX.
    """

    queue: str
    timeouts: Sequence[NewTimeout]

    def answer(self, raw: object) -> Retimed:
        """Reads the answer to this command."""
        answer: Retimed = READERS[Retimed](raw)
        return answer


class Retimed(NamedTuple):
    """Answer to Retime.

    refused: The refused items, in the order of the request: NotInFlight if the message is gone or was returned,
        StaleReceipt if it is too late.
    """

    refused: Sequence[RefusedMessages]


class StartMove(NamedTuple):
    """Moves the ready messages of a declared queue to another one, where they are new messages. The cluster does the
    work by itself. It never loses a message, and never doubles one.

    queue: Name of the queue.
    to: A declared queue of any group. If empty, each message goes back to the queue in which it died, provided that
        this is still that queue's Profile.dead_to.
    per_second: Most messages a second; 0 means 500.
    """

    queue: str
    to: str = ""
    per_second: int = 0

    def answer(self, raw: object) -> MoveStarted:
        """Reads the answer to this command."""
        answer: MoveStarted = READERS[MoveStarted](raw)
        return answer


class MoveStarted(NamedTuple):
    """Answer to StartMove.

    task: MoveTask.task.
    """

    task: int


class CancelMove(NamedTuple):
    """Stops a move. The messages that have moved stay at their target.

    queue: Name of the queue.
    task: MoveTask.task.
    """

    queue: str
    task: int

    def answer(self, raw: object) -> MoveCancelled:
        """Reads the answer to this command."""
        answer: MoveCancelled = READERS[MoveCancelled](raw)
        return answer


class MoveCancelled(NamedTuple):
    """Answer to CancelMove.

    moved: The messages that have moved so far.
    """

    moved: int


class ListSources(NamedTuple):
    """Lists the queues of a group whose dead messages move to one queue, ordered by name.

    group: The group.
    queue: Their Profile.dead_to.
    after: Only queues after this name: for the next page, the last name of the previous one.
    """

    group: int
    queue: str
    after: str = ""

    def answer(self, raw: object) -> Sources:
        """Reads the answer to this command."""
        answer: Sources = READERS[Sources](raw)
        return answer


class Sources(NamedTuple):
    """Answer to ListSources.

    queues: At most QUEUES_LISTED_MAX.
    more: Whether more queues follow.
    """

    queues: Sequence[str]
    more: bool


class StartMoveByCause(NamedTuple):
    """A StartMove of only the dead letters that have died of one cause.

    start: The queue, the target and the pace.
    cause: A CauseGroup.cause.
    """

    start: StartMove
    cause: str

    def answer(self, raw: object) -> MoveByCauseStarted:
        """Reads the answer to this command."""
        answer: MoveByCauseStarted = READERS[MoveByCauseStarted](raw)
        return answer


class MoveByCauseStarted(NamedTuple):
    """Answer to StartMoveByCause.

    task: MoveTask.task.
    """

    task: int


class TakeStep(NamedTuple):
    """Reads or stores a step of the job that a delivery belongs to. The first outcome of a step is final, so the
    command may be repeated. The steps stay with the job while it is dead, move with it, and end with it. A job with
    steps has no time to live, and is not replaced.

    queue: Name of the queue.
    receipt: The delivery.
    name: The step's name, 1 to STEP_NAME_BYTES_MAX bytes; empty for Begin.
    action: What to do.
    """

    queue: str
    receipt: Receipt
    name: str
    action: StepAction

    def answer(self, raw: object) -> JobSteps:
        """Reads the answer to this command."""
        answer: JobSteps = READERS[JobSteps](raw)
        return answer


class JobSteps(NamedTuple):
    """Steps of one job. Answer to TakeStep, with all steps for Begin, and otherwise with one.

    key: Names the job for as long as it lives. With a colon and a step's name, it is an idempotency key.
    steps: In the order of their first use.
    blocks_key: The job or one of its callers blocks an ordering key while it waits. Such a job calls no job with a key,
        because that could wait behind it for ever.
    """

    key: str
    steps: Sequence[StepLine]
    blocks_key: bool


class Signal(NamedTuple):
    """Ends a job's wait with this name, also one that the job has not reached yet.

    queue: Name of the queue.
    job: The job.
    name: The name of the wait, 1 to STEP_NAME_BYTES_MAX bytes.
    value: What the wait returns, as JSON; empty for nothing.
    """

    queue: str
    job: WhichJob
    name: str
    value: str

    def answer(self, raw: object) -> Signalled:
        """Reads the answer to this command."""
        answer: Signalled = READERS[Signalled](raw)
        return answer


class Signalled(NamedTuple):
    """Answer to Signal.

    id: The job's id.
    duplicate: An earlier signal has this name, so this one was not stored.
    late: The wait has timed out, so the signal was not stored.
    """

    id: int
    duplicate: bool
    late: bool


class SubmitFenced(NamedTuple):
    """A Submit and a Fence of its group in one log entry: both take effect, or neither does. So the fence tells for as
    long as it stays that the job was sent, also as a duplicate.

    job: The job.
    fence: The token to present.
    """

    job: Submit
    fence: Fence

    def answer(self, raw: object) -> FencedSubmitted:
        """Reads the answer to this command."""
        answer: FencedSubmitted = READERS[FencedSubmitted](raw)
        return answer


class FencedSubmitted(NamedTuple):
    """Answer to SubmitFenced.

    job: The answer for the job.
    """

    job: Submitted


class PutScheduleWithin(NamedTuple):
    """A PutSchedule with a start, an end or jitter. A plain put removes the three.

    put: The schedule.
    window: Its start, end and jitter.
    """

    put: PutSchedule
    window: ScheduleWindow

    def answer(self, raw: object) -> SchedulePutWithin:
        """Reads the answer to this command."""
        answer: SchedulePutWithin = READERS[SchedulePutWithin](raw)
        return answer


class SchedulePutWithin(NamedTuple):
    """Answer to PutScheduleWithin.

    put: As for a plain put.
    """

    put: SchedulePut


class SendJob(NamedTuple):
    """Sends a job, as Submit does, with further options. New options of a send are added here, as fields at the end.

    job: The job.
    fence: A token to present in the same log entry, as in SubmitFenced: either both the job and the fence take effect,
        or neither does. The resource must be in the group of the queue.
    again: If the holder of the job's Unique key has begun, the job runs after it instead of being a duplicate. The job
        must be unique, and must not be a join. This has the same effect as the header trine:again in job. The job is
        stored with that header, which counts toward the limits on headers.
    dedup_ms: Remembers the job's dedup_id for at least this many milliseconds, if the queue's window is shorter. The
        time stands still while all replicas are down. At most seven days; 0 uses the queue's window alone. Such ids may
        fill half of the group's table of ids, and beyond that the error is Overloaded.
    uses_reserve: Accepts the job while a node is below its reserve of disk or memory, until half of the reserve is
        used. This is for a worker that has to pass on the outcome of a job in order to drain its queue. Limits of
        queues and quotas still apply.
    """

    job: Submit
    fence: Fence | None = None
    again: bool = False
    dedup_ms: int = 0
    uses_reserve: bool = False

    def answer(self, raw: object) -> JobSent:
        """Reads the answer to this command."""
        answer: JobSent = READERS[JobSent](raw)
        return answer


class JobSent(NamedTuple):
    """Answer to SendJob.

    job: The answer for the job.
    reached: As in Enqueued.reached.
    """

    job: Submitted
    reached: Durability | None = None


class Decline(NamedTuple):
    """Returns a delivery for which no handler has begun, for example because the worker does not know its task. The
    message moves behind the ready ones. For 1 second to 1 minute, it is hidden from the consumers that have declined a
    message for the same reason; from all if this one has no name. The delivery does not count as an attempt, unless
    declines in a row have delayed it for 24 hours. Then it is dead after its maximum of deliveries, or after 10 if it
    has none.

    queue: Name of the queue.
    receipt: The delivery.
    reason: Why no handler has begun, in the same words for all jobs with that cause. The node cuts it to
        REASON_BYTES_MAX bytes.
    waits_for_suspect: The worker could run the job, but must keep it apart from another one: see Suspicion. Such a
        decline is no failure, and never counts as an attempt.
    """

    queue: str
    receipt: Receipt
    reason: str
    waits_for_suspect: bool = False

    def answer(self, raw: object) -> Declined:
        """Reads the answer to this command."""
        answer: Declined = READERS[Declined](raw)
        return answer


class Declined(NamedTuple):
    """Answer to Decline.

    state: The state of the message now: ready, delayed or dead. Also dead if its time to live is over and it was
        dropped.
    delay_ms: Milliseconds until this consumer may get the message again.
    counted: Whether the delivery has counted as an attempt.
    """

    state: MessageState
    delay_ms: int
    counted: bool


class ShowJobs(NamedTuple):
    """Returns the states of several jobs of one queue, which is much cheaper than a ShowJob for each.

    queue: Name of the queue.
    ids: 1 to BATCH_MAX.
    as_consumer: As in ShowJob.as_consumer.
    """

    queue: str
    ids: Sequence[int]
    as_consumer: bool = False

    def answer(self, raw: object) -> JobsShown:
        """Reads the answer to this command."""
        answer: JobsShown = READERS[JobsShown](raw)
        return answer


class JobBrief(NamedTuple):
    """One job in JobsShown.

    state: Its state. A job that has moved to another queue is Removed.
    suspicion: Whether its deliveries have timed out. None once the running one has lasted long enough to clear it.
    given_up: It is dead, and its caller has gone on without it.
    """

    state: JobState
    suspicion: Suspicion
    given_up: bool = False


class JobsShown(NamedTuple):
    """Answer to ShowJobs.

    jobs: One for each id, in the order of the request.
    """

    jobs: Sequence[JobBrief]


class StartMoveBySource(NamedTuple):
    """A StartMove of only the dead letters that have come from one queue.

    start: The queue, the target and the pace.
    source: The queue in which they have died. It includes its partitions.
    cause: As in StartMoveByCause.cause; nil for any cause.
    """

    start: StartMove
    source: str
    cause: str | None = None

    def answer(self, raw: object) -> MoveBySourceStarted:
        """Reads the answer to this command."""
        answer: MoveBySourceStarted = READERS[MoveBySourceStarted](raw)
        return answer


class MoveBySourceStarted(NamedTuple):
    """Answer to StartMoveBySource.

    task: MoveTask.task.
    """

    task: int


class DeclareTopic(NamedTuple):
    """Creates a topic, unless it exists. Topics and queues share their names.

    topic: Name of the topic.
    refuse_unrouted: Whether the topic refuses a message that matches no subscription, instead of dropping it. Nil keeps
        the setting, which is false at first.
    """

    topic: str
    refuse_unrouted: bool | None = None

    def answer(self, raw: object) -> TopicDeclared:
        """Reads the answer to this command."""
        answer: TopicDeclared = READERS[TopicDeclared](raw)
        return answer


class TopicDeclared(NamedTuple):
    """Answer to DeclareTopic.

    made: False if the topic existed.
    """

    made: bool


class SubscribeQueue(NamedTuple):
    """Gives a queue the messages that are published to a topic from now on. If the queue is subscribed already,
    replaces its options and renews its lease.

    topic: Name of the topic.
    queue: A queue of any group. It need not be declared, and may have partitions.
    filters: The queue gets the messages whose routing key matches any of these; all messages if there are none. Keys
        and filters are words between dots. In a filter, the word * matches one word, and # any number of words. At most
        TOPIC_FILTERS_MAX.
    lease_ms: The subscription ends unless it is renewed within so many milliseconds of log time, from SESSION_MS_MIN to
        LEASE_MS_MAX; 0 for never.
    temporary: The queue exists only for this subscription, so its messages are removed when the subscription ends.
        Needs the permission queue:take on the queue too.
    """

    topic: str
    queue: str
    filters: Sequence[str] = ()
    lease_ms: int = 0
    temporary: bool = False

    def answer(self, raw: object) -> QueueSubscribed:
        """Reads the answer to this command."""
        answer: QueueSubscribed = READERS[QueueSubscribed](raw)
        return answer


class QueueSubscribed(NamedTuple):
    """Answer to SubscribeQueue.

    made: False if the queue was subscribed already. After a renewal, true means that messages may have been missed.
    """

    made: bool


class UnsubscribeQueue(NamedTuple):
    """Ends a subscription, and drops the messages that still wait in the topic for its queue.

    topic: Name of the topic.
    queue: Name of the queue.
    as_manager: The client manages the topic, so it needs the permission queue:manage on that, and none on the queue.
    """

    topic: str
    queue: str
    as_manager: bool = False

    def answer(self, raw: object) -> QueueUnsubscribed:
        """Reads the answer to this command."""
        answer: QueueUnsubscribed = READERS[QueueUnsubscribed](raw)
        return answer


class QueueUnsubscribed(NamedTuple):
    """Answer to UnsubscribeQueue.

    existed: False if the queue was not subscribed.
    dropped: The messages that the queue had not confirmed yet.
    """

    existed: bool
    dropped: int


class ShowTopic(NamedTuple):
    """Returns a topic with its subscriptions, ordered by queue.

    topic: Name of the topic.
    """

    topic: str

    def answer(self, raw: object) -> TopicShown:
        """Reads the answer to this command."""
        answer: TopicShown = READERS[TopicShown](raw)
        return answer


class TopicLine(NamedTuple):
    """Summary of a topic.

    topic: Its name.
    subscriptions: Its subscriptions.
    blocked: The subscriptions whose queues do not take their next message.
    backlog: The messages that some queue has yet to get.
    backlog_max: The backlog at which publishers get QueueFull.
    """

    topic: str
    subscriptions: int
    blocked: int
    backlog: int
    backlog_max: int


class SubscriptionLine(NamedTuple):
    """A subscribed queue.

    queue: Name of the queue.
    filters: As in SubscribeQueue.filters.
    lease_left_ms: Milliseconds until its lease ends; nil if it has none.
    temporary: As in SubscribeQueue.temporary.
    delivered: The messages that the queue has got.
    backlog: The messages that it has yet to get.
    error: Why it does not take the next one; empty if it does.
    """

    queue: str
    filters: Sequence[str]
    lease_left_ms: int | None
    temporary: bool
    delivered: int
    backlog: int
    error: str


class TopicShown(NamedTuple):
    """Answer to ShowTopic.

    line: Its summary.
    subscriptions: At most TOPIC_SUBSCRIPTIONS_MAX.
    """

    line: TopicLine
    subscriptions: Sequence[SubscriptionLine]


class ListTopics(NamedTuple):
    """Lists the topics of a group, ordered by name.

    group: The group.
    prefix: Only topics whose names begin so.
    after: Only topics after this name: for the next page, the last name of the previous one.
    """

    group: int
    prefix: str = ""
    after: str = ""

    def answer(self, raw: object) -> Topics:
        """Reads the answer to this command."""
        answer: Topics = READERS[Topics](raw)
        return answer


class Topics(NamedTuple):
    """Answer to ListTopics.

    topics: At most QUEUES_LISTED_MAX.
    more: Whether more topics follow.
    """

    topics: Sequence[TopicLine]
    more: bool


class ListLosses(NamedTuple):
    """Lists what the queues and topics of a group have refused or lost within LOSS_SHOWN_MS, ordered by queue. A queue
    is listed even if it has vanished with its last message.

    group: The group.
    prefix: Only queues whose names begin so.
    after: Only queues after this name: for the next page, the last name of the previous one.
    """

    group: int
    prefix: str = ""
    after: str = ""

    def answer(self, raw: object) -> Losses:
        """Reads the answer to this command."""
        answer: Losses = READERS[Losses](raw)
        return answer


class Loss(NamedTuple):
    """The latest run of refusals or losses of one kind in one queue.

    queue: The queue, partition or topic.
    kind: refused, expired, dropped, unrouted, schedule_missed, schedule_refused or transfer_blocked. Later versions add
        kinds.
    count: How many messages or attempts.
    first_ms: Milliseconds since the first of them.
    last_ms: Milliseconds since the last of them.
    sentence: All of that, and the last reason, for people to read.
    """

    queue: str
    kind: str
    count: int  # type: ignore[assignment]
    first_ms: int
    last_ms: int
    sentence: str


class Losses(NamedTuple):
    """Answer to ListLosses.

    losses: About QUEUES_LISTED_MAX at most. A page has all the losses of each of its queues.
    more: Whether more queues follow.
    """

    losses: Sequence[Loss]
    more: bool


class UpdateSteps(NamedTuple):
    """Reads or changes the history of the job that a delivery belongs to. Outcomes other than failures are stored with
    TakeStep. Every change but Finish and RejectUnstored may be repeated.

    queue: Name of the queue.
    receipt: The delivery.
    change: What to do.
    """

    queue: str
    receipt: Receipt
    change: StepChange

    def answer(self, raw: object) -> StepHistory:
        """Reads the answer to this command."""
        answer: StepHistory = READERS[StepHistory](raw)
        return answer


class StepFailure(NamedTuple):
    """A failed attempt of a step's function.

    name: The step's name.
    error: What to store if this was the last attempt, 1 to STEP_ERROR_BYTES_MAX bytes.
    attempts_max: The attempts that the step has; 0 for as many as its job.
    task_attempts_max: The attempts of the job if neither it nor its queue has a limit; 0 for no limit.
    task_back_off: The back-off if neither the job nor its queue has one.
    """

    name: str
    error: str
    attempts_max: int
    task_attempts_max: int
    task_back_off: BackOff


class StepName(NamedTuple):
    """Names one step of a job.

    kind: Its kind.
    name: Its name.
    """

    kind: StepKind
    name: str


class StepEntry(NamedTuple):
    """A step with its history.

    step: The step.
    failures: How often its function has failed.
    handled: It has failed, and that is final.
    awaited: This delivery waits for it already, so the worker can snooze without taking the step.
    abandoned: The job has gone on without the branch that waited here. In a replay, that branch stops at this step.
    early: It is a wait whose signal has come before any run has waited for it. A worker that reaches it takes it like a
        new step, so that later runs can tell how far this one has come.
    """

    step: StepLine
    failures: int
    handled: bool
    awaited: bool
    abandoned: bool
    early: bool = False


class StepHistory(NamedTuple):
    """Answer to UpdateSteps.

    key: As in JobSteps.key. Only for Resume, like the next field.
    blocks_key: As in JobSteps.blocks_key.
    steps: All steps for Resume, and one for Fail and Handle.
    wait_ms: Unless it is 0, the job may not begin its steps yet: snooze for so many milliseconds.
    """

    key: str
    blocks_key: bool
    steps: Sequence[StepEntry]
    wait_ms: int


class Publish(NamedTuple):
    """An EnqueueBatch that only a topic takes, and that tells how many queues get each message.

    batch: The messages, with the topic as their queue.
    """

    batch: EnqueueBatch

    def answer(self, raw: object) -> PublishedBatch:
        """Reads the answer to this command."""
        answer: PublishedBatch = READERS[PublishedBatch](raw)
        return answer


class PublishedBatch(NamedTuple):
    """Answer to Publish.

    batch: The ids in the topic.
    subscriptions: For each message, the number of subscriptions that match its routing key. With 0, nobody gets it. For
        a duplicate, these are the subscriptions of now.
    """

    batch: EnqueuedBatch
    subscriptions: Sequence[int]


class DescribeTopic(NamedTuple):
    """A ShowTopic that also tells the topic's settings.

    topic: Name of the topic.
    """

    topic: str

    def answer(self, raw: object) -> TopicDescribed:
        """Reads the answer to this command."""
        answer: TopicDescribed = READERS[TopicDescribed](raw)
        return answer


class TopicDescribed(NamedTuple):
    """Answer to DescribeTopic.

    shown: The topic and its subscriptions.
    refuse_unrouted: As in DeclareTopic.refuse_unrouted.
    adopted: The adopted messages that it keeps for new subscriptions.
    is_adopting: Whether it adopts new messages too. Its first subscription ends that, even that of a listener.
    """

    shown: TopicShown
    refuse_unrouted: bool
    adopted: int
    is_adopting: bool


class ListFeeds(NamedTuple):
    """Lists the topics, queues and schedules of a group that send messages to one queue.

    group: The group.
    queue: The queue that they feed.
    dead_to: Its Profile.dead_to, by which a group finds a move of dead letters back to it.
    """

    group: int
    queue: str
    dead_to: str = ""

    def answer(self, raw: object) -> Feeds:
        """Reads the answer to this command."""
        answer: Feeds = READERS[Feeds](raw)
        return answer


class Feed(NamedTuple):
    """A source of a queue's messages.

    kind: topic, dead_letters, move or schedule. Later versions add kinds.
    name: The name of the topic, the queue or the schedule; empty if the client may not look at it.
    waiting: The messages that wait there for the queue. A move back to several queues counts the messages for all of
        them.
    error: Why they do not arrive; empty if nothing holds them up.
    """

    kind: str
    name: str
    waiting: int
    error: str


class Feeds(NamedTuple):
    """Answer to ListFeeds.

    feeds: At most CAUSES_MAX, those with the most waiting messages first.
    more: Whether there may be others.
    """

    feeds: Sequence[Feed]
    more: bool


class SetRetention(NamedTuple):
    """Changes what one group keeps of the jobs of a queue, or of all queues without a setting of their own. Send it to
    every group, because partitions and moved jobs may be in any.

    group: The group.
    queue: Name of the queue; empty for the cluster's default, which needs the permission cluster:change. From feature
        level 7, a name that ends with * stands for all queues that begin with the rest.
    keep_ms: Sets Retention.keep_ms, up to TTL_MS_MAX.
    messages: Sets Retention.messages.
    values: Sets Retention.values.
    reset: First removes the earlier settings.
    """

    group: int
    queue: str = ""
    keep_ms: int | None = None
    messages: bool | None = None
    values: bool | None = None
    reset: bool = False

    def answer(self, raw: object) -> RetentionSet:
        """Reads the answer to this command."""
        answer: RetentionSet = READERS[RetentionSet](raw)
        return answer


class RetentionSet(NamedTuple):
    """Answer to SetRetention."""


class EraseHistory(NamedTuple):
    """Erases what one group has of a job or of a queue, apart from results. It is a step of EraseJobs.

    queue: Name of the queue. Without an id, this includes its partitions.
    id: The job; nil for all that were sent so far.
    group: The group, if there is no id.
    is_prefix: queue is the start of the names, and may be empty. Needs feature level 7, and no id.
    """

    queue: str
    id: int | None
    group: int = 0
    is_prefix: bool = False

    def answer(self, raw: object) -> HistoryErased:
        """Reads the answer to this command."""
        answer: HistoryErased = READERS[HistoryErased](raw)
        return answer


class HistoryErased(NamedTuple):
    """Answer to EraseHistory."""


class AttemptReport(NamedTuple):
    """A worker's report on one delivery.

    receipt: The delivery.
    traceback: The traceback of its failure, at most RECORDED_BYTES_MAX bytes.
    outcome: How a Celery task has ended: done, failed, retried or cancelled. For other jobs the queue knows that, so
        this and the following fields are empty.
    task: The task's name.
    error: Its error, at most REASON_BYTES_MAX bytes.
    result: Its result, at most RECORDED_BYTES_MAX bytes.
    duration_ms: How long it has run, in milliseconds.
    ago_ms: Milliseconds between its end and this request.
    log: The last lines that the attempt has logged, at most RECORDED_BYTES_MAX bytes. A queue keeps them only if it
        keeps values. Needs feature level 7.
    """

    receipt: Receipt
    traceback: str = ""
    outcome: str = ""
    task: str = ""
    error: str = ""
    result: str = ""
    duration_ms: int = 0
    ago_ms: int = 0
    log: str = ""


class ReportAttempts(NamedTuple):
    """Adds to the history what only a worker knows of its deliveries. It changes no job, and may come before or after
    the end of a delivery.

    queue: Name of the queue or partition.
    reports: 1 to REPORTS_MAX.
    """

    queue: str
    reports: Sequence[AttemptReport]

    def answer(self, raw: object) -> AttemptsReported:
        """Reads the answer to this command."""
        answer: AttemptsReported = READERS[AttemptsReported](raw)
        return answer


class AttemptsReported(NamedTuple):
    """Answer to ReportAttempts."""


class ShowRetention(NamedTuple):
    """Returns what a group keeps of the jobs of a queue.

    group: The group.
    queue: Name of the queue; empty for the cluster's default.
    """

    group: int
    queue: str = ""

    def answer(self, raw: object) -> Retention:
        """Reads the answer to this command."""
        answer: Retention = READERS[Retention](raw)
        return answer


class Retention(NamedTuple):
    """Answer to ShowRetention.

    keep_ms: How long a job is kept after it has left its queue, in milliseconds; 0 for no history.
    messages: Whether plain messages are kept too, and not only the jobs of tasks.
    values: Whether arguments, results and the values of steps are kept.
    index: The last log entry that the group has applied. A replica's history is up to date once it has this entry.
    """

    keep_ms: int
    messages: bool
    values: bool
    index: int  # type: ignore[assignment]


class ShowTasks(NamedTuple):
    """Returns the last hour of each task of a queue. Like ShowHistory, it knows what the leader has seen since its
    start.

    queue: Name of the queue.
    """

    queue: str

    def answer(self, raw: object) -> TasksShown:
        """Reads the answer to this command."""
        answer: TasksShown = READERS[TasksShown](raw)
        return answer


class TaskSample(NamedTuple):
    """What the jobs of one task have done in TASK_SAMPLE_MS.

    at_ms: The start of the period, in milliseconds since 1970.
    done: Jobs that are done.
    failed: Attempts that have failed.
    timed: Attempts whose duration is known.
    total_ms: The sum of those durations, in milliseconds.
    begun: Jobs that have begun their first attempt.
    waited_ms: The sum of their waits since they were sent, in milliseconds.
    """

    at_ms: int
    done: int
    failed: int
    timed: int
    total_ms: int
    begun: int
    waited_ms: int


class TaskTraffic(NamedTuple):
    """What the jobs of one task have done lately.

    task: The task.
    is_celery: Whether it is a task of Celery, whose acknowledgement says nothing of its outcome.
    acknowledged: Its acknowledged jobs whose outcome nobody has reported.
    samples: Oldest first. A period without traffic has none.
    reports: The reports on those of its jobs that ShowHistory lists, with only their outcomes and durations.
    """

    task: str
    is_celery: bool
    acknowledged: int
    samples: Sequence[TaskSample]
    reports: Sequence[AttemptReport]


class TasksShown(NamedTuple):
    """Answer to ShowTasks.

    since_ms: The time from which the leader knows the queue, in milliseconds since 1970.
    now_ms: The time of the answer.
    tasks: Ordered by name.
    """

    since_ms: int
    now_ms: int
    tasks: Sequence[TaskTraffic]


class JobFilter(NamedTuple):
    """Selects the jobs that meet all criteria. An empty one selects any.

    queue: Their queue with all its partitions, or one partition.
    ids: Their ids, at most JOBS_FOUND_MAX.
    unique: Their unique key, or their Celery task id.
    task: Their task.
    state: A JobRecord.state, or finished for all but waiting, delayed and running.
    text: A text in their arguments, errors or keys, in any case.
    schedule: The schedule that has sent them.
    since_ms: They were sent at this time or later, in milliseconds since 1970.
    until_ms: They were sent before this time.
    lineage: Their parent. This and the following criteria need feature level 7.
    ended_since_ms: They have ended at this time or later.
    ended_until_ms: They have ended before this time.
    tenant: Their tenant.
    """

    queue: str = ""
    ids: Sequence[int] = ()
    unique: str = ""
    task: str = ""
    state: str = ""
    text: str = ""
    schedule: str = ""
    since_ms: int = 0
    until_ms: int = 0
    lineage: Lineage | None = None
    ended_since_ms: int = 0
    ended_until_ms: int = 0
    tenant: str = ""


class SearchJobs(NamedTuple):
    """Finds waiting, running and finished jobs in the queues that the client may see. Jobs with a history come first,
    newest first, and then the other messages of each queue. One request does a bounded amount of work, so a page may be
    empty although more follow.

    filter: The jobs to find.
    after: next of the answer before; empty at first.
    count_max: Maximum number of jobs, 1 to JOBS_FOUND_MAX; 0 means that limit.
    """

    filter: JobFilter = JobFilter("", (), "", "", "", "", "", 0, 0, None, 0, 0, "")
    after: str = ""
    count_max: int = 0

    def answer(self, raw: object) -> JobsFound:
        """Reads the answer to this command."""
        answer: JobsFound = READERS[JobsFound](raw)
        return answer


class AttemptRecord(NamedTuple):
    """One delivery of a job.

    worker: The consumer's name.
    began_ms: When it was delivered, or when Celery began the task.
    ended_ms: When it has ended.
    outcome: running, failed, timed_out, waited if it has ended in a wait or was returned, or else the state in which it
        has left the job.
    error: The reason of its failure.
    traceback: The traceback of that failure.
    log: The last lines that it has logged, if its worker has reported them.
    """

    worker: str
    began_ms: int
    ended_ms: int
    outcome: str
    error: str
    traceback: str
    log: str = ""


class StepRecord(NamedTuple):
    """One step of a job.

    name: Its name.
    kind: Its kind.
    state: Its state.
    value: The start of its result or its failure.
    began_ms: When it has begun. A function counts from the step before it, or from the start of its attempt.
    ended_ms: When it has ended.
    failures: How often its function has failed.
    job: The job that it has called.
    """

    name: str
    kind: StepKind
    state: StepState
    value: str
    began_ms: int
    ended_ms: int
    failures: int
    job: JobPlace | None


class JobRecord(NamedTuple):
    """The life of a job in one queue. Times are milliseconds since 1970. What is unknown is 0 or empty. A text is cut
    at RECORDED_BYTES_MAX bytes, and then ends with ….

    queue: Its queue or partition.
    id: Its id.
    task: Its task.
    state: waiting, delayed, running, dead, done, cancelled, replaced, removed, moved, or gone if its end is unknown. A
        Celery task is acknowledged until its worker reports done, failed, retried or cancelled.
    summary: Why it is in this state, for people to read.
    arguments: The arguments of a task, or the body of another message.
    result: The result that it has stored or reported.
    error: Its last error.
    unique: Its unique key.
    key: Its ordering key.
    tenant: Its tenant.
    task_id: Its Celery task id.
    parent_task_id: The id of the Celery task that has sent it.
    schedule: The schedule that has sent it.
    trace_id: The id of its trace.
    sent_ms: When it was sent.
    ended_ms: When it has ended.
    attempt_count: The number of its attempts. One that ends in a wait does not count.
    attempts: Oldest first: the first and the last ones, at most RECORDED_ATTEMPTS_MAX.
    steps: Its steps.
    parent: The job that has called it, or the join of which it is a member.
    children: The jobs that it has called, and the first members of its join.
    earlier: Where it was before it moved here.
    moved_to: Where it has moved to.
    given_up: It is dead, and its caller has gone on without it. A retry would do work that the caller may have
        compensated.
    recorded: Whether the history has it. Otherwise this is only what its queue knows.
    withheld: The parts that the client may not read: arguments (with the task, the values of steps and the logs),
        result and tracebacks.
    earlier_steps: The number of its steps before steps, which has at most STEPS_SHOWN_MAX.
    """

    queue: str
    id: int
    task: str
    state: str
    summary: str
    arguments: str
    result: str
    error: str
    unique: str
    key: str
    tenant: str
    task_id: str
    parent_task_id: str
    schedule: str
    trace_id: str
    sent_ms: int
    ended_ms: int
    attempt_count: int
    attempts: Sequence[AttemptRecord]
    steps: Sequence[StepRecord]
    parent: JobPlace | None
    children: Sequence[JobPlace]
    earlier: Sequence[JobPlace]
    moved_to: JobPlace | None
    given_up: bool
    recorded: bool
    withheld: Sequence[str]
    earlier_steps: int | None = None


class Unsearched(NamedTuple):
    """The places in which a search may have missed a match.

    jobs: Jobs that meet all criteria but the text, and whose arguments the history lacks in whole or in part. A page
        counts up to 1,000 in each group.
    groups: Groups that have not answered, in which the named queue may once have had partitions.
    """

    jobs: int
    groups: int


class JobsFound(NamedTuple):
    """Answer to SearchJobs.

    jobs: The jobs, without their results, steps and children. They have only the start of their arguments, and only
        their last attempt, without its traceback and its log.
    next: Where to go on; empty at the end.
    complete_since_ms: The history is complete for the jobs that were sent from this time on, in milliseconds since
        1970.
    unsearched: What this page and those before it could not search; nil if there is nothing.
    """

    jobs: Sequence[JobRecord]
    next: str
    complete_since_ms: int
    unsearched: Unsearched | None = None


class ShowJobRecord(NamedTuple):
    """Returns all that is known of one job.

    queue: Name of the queue or partition.
    id: The job's id.
    """

    queue: str
    id: int

    def answer(self, raw: object) -> JobRecordShown:
        """Reads the answer to this command."""
        answer: JobRecordShown = READERS[JobRecordShown](raw)
        return answer


class JobRecordShown(NamedTuple):
    """Answer to ShowJobRecord.

    job: Nil if the job is neither in its queue nor in the history.
    complete_since_ms: As in JobsFound.complete_since_ms.
    """

    job: JobRecord | None
    complete_since_ms: int


class RunningJob(NamedTuple):
    """A job that a worker runs.

    queue: Its queue or partition.
    id: Its id.
    task: Its task; empty if it has none, or if the client may not read the queue's messages.
    for_ms: For how many milliseconds it has run.
    """

    queue: str
    id: int
    task: str = ""
    for_ms: int = 0


class WorkerProcess(NamedTuple):
    """A worker as it describes itself. Each text has at most NAME_BYTES_MAX bytes.

    instance: A random text that it has chosen at its start, because two workers may have one name.
    name: The name under which it consumes.
    version: Its library and that library's version, such as python 0.5.0.
    queues: Its queues, 1 to WORKER_ITEMS_MAX.
    concurrency: How many jobs it can run at once; 0 if that is unknown.
    uptime_ms: Milliseconds since its start.
    running: The jobs that it runs: the oldest WORKER_ITEMS_MAX.
    """

    instance: str
    name: str
    version: str
    queues: Sequence[str]
    concurrency: int = 0
    uptime_ms: int = 0
    running: Sequence[RunningJob] = ()


class AnnounceWorker(NamedTuple):
    """Lists a worker for WORKER_LISTED_MS. A worker sends this to any node every five seconds, and ignores every error.

    worker: The worker.
    stopped: It has stopped, and leaves the list.
    """

    worker: WorkerProcess
    stopped: bool = False

    def answer(self, raw: object) -> WorkerAnnounced:
        """Reads the answer to this command."""
        answer: WorkerAnnounced = READERS[WorkerAnnounced](raw)
        return answer


class WorkerAnnounced(NamedTuple):
    """Answer to AnnounceWorker."""


class ListWorkers(NamedTuple):
    """Lists the workers of the queues that the client may look at, from all nodes that answer.

    queue: Only the workers of this queue; empty for all.
    """

    queue: str = ""

    def answer(self, raw: object) -> Workers:
        """Reads the answer to this command."""
        answer: Workers = READERS[Workers](raw)
        return answer


class ListedWorker(NamedTuple):
    """A worker in the list.

    worker: Its last announcement.
    identity: Its name in the access file; empty without one.
    silent_ms: Milliseconds since that announcement.
    """

    worker: WorkerProcess
    identity: str
    silent_ms: int


class Workers(NamedTuple):
    """Answer to ListWorkers.

    workers: Ordered by name.
    more: Whether there are more than fit an answer. Name a queue to see those.
    """

    workers: Sequence[ListedWorker]
    more: bool


class ResumeSteps(NamedTuple):
    """Prepares a delivery for its steps, and returns a page of them. The delivery waits for those of the page that are
    not over. Read all pages before the first step.

    queue: Name of the queue.
    receipt: The delivery.
    known: If the worker still has the steps that an earlier delivery has read for this queue and id: the version of its
        first page. The answer then leaves out outcomes that the worker has. Otherwise empty.
    from_: 0 for the first page, and then next of the page before.
    """

    queue: str
    receipt: Receipt
    known: str = ""
    from_: int = 0

    def answer(self, raw: object) -> StepsResumed:
        """Reads the answer to this command."""
        answer: StepsResumed = READERS[StepsResumed](raw)
        return answer


class StepsResumed(NamedTuple):
    """Answer to ResumeSteps.

    history: The key, and the steps of this page in the order of their first use, or the time to wait.
    next: The from of the next page; 0 after the last one.
    version: Names what a worker has once it has read all pages.
    aged_ms: If the known steps still count: by how many milliseconds they have aged. A step of these pages replaces the
        known one of its kind and name. Nil if the worker has to forget the known steps.
    """

    history: StepHistory
    next: int
    version: str
    aged_ms: int | None


class BeginCall(NamedTuple):
    """The log entry with which a node begins a CallJob. It does what StepAction.Calling does, and then tries to send
    the job and to note it in the step.

    queue: Name of the caller's queue.
    receipt: The caller's delivery.
    name: The step's name.
    job: The job, with the header trine-caller. Nil if its queue is in another group.
    may_wait: As in CallJob.may_wait.
    has_priority: As in CallJob.has_priority.
    to: The queue of the job. The step keeps it until it has the job, so that a cancel can stop a send that is on its
        way.
    is_map: The step is a MapJobs.
    opened: That map, if it waits for room for its jobs. The step keeps it only to show it.
    """

    queue: str
    receipt: Receipt
    name: str
    job: Submit | None
    may_wait: bool
    has_priority: bool
    to: str
    is_map: bool
    opened: JobPlace | None

    def answer(self, raw: object) -> CallBegun:
        """Reads the answer to this command."""
        answer: CallBegun = READERS[CallBegun](raw)
        return answer


class Inherited(NamedTuple):
    """What a child gets from its parent.

    tenant: The parent's tenant.
    priority: The parent's priority.
    """

    tenant: str
    priority: int


class CallBegun(NamedTuple):
    """Answer to BeginCall.

    step: The step.
    blocks_key: As in JobSteps.blocks_key.
    is_sent: This entry has sent the job.
    wait_ms: How long to wait for the result with ReadJobValue. Unless it is 0, the job that was sent is noted as by
        StepAction.Sent.
    inherited: What a job that has yet to be sent gets from the caller.
    """

    step: StepLine
    blocks_key: bool
    is_sent: bool
    wait_ms: int
    inherited: Inherited


class SaveProgress(NamedTuple):
    """Saves the progress of the job that a delivery belongs to, in place of the earlier one. It moves with the job, and
    ends with it.

    queue: Name of the queue.
    receipt: The delivery.
    value: The progress, at most VALUE_BYTES_MAX bytes. The packages read it as JSON.
    keep_ms: Removes it after so many milliseconds of log time, up to TTL_MS_MAX; 0 keeps it for as long as the job.
    number: Counts the saves of this delivery, from 1. A save that arrives after one with a higher number changes
        nothing. With 0, it is stored in any case.
    step: The part of the job that would go on from this progress if it ran again, as in NewEvent.step. No restart voids
        the events that it has stored so far. Nil if the progress is only for display.
    """

    queue: str
    receipt: Receipt
    value: bytes
    keep_ms: int = 0
    number: int = 0
    step: str | None = None

    def answer(self, raw: object) -> ProgressSaved:
        """Reads the answer to this command."""
        answer: ProgressSaved = READERS[ProgressSaved](raw)
        return answer


class ProgressSaved(NamedTuple):
    """Answer to SaveProgress."""


class NewEvent(NamedTuple):
    """An event that a worker emits.

    step: As in JobEvent.step, at most EVENT_STEP_BYTES_MAX bytes.
    value: Its value, as JSON.
    """

    step: str
    value: str


class EmitEvents(NamedTuple):
    """Appends events to the stream of the job that a delivery belongs to.

    queue: Name of the queue.
    receipt: The delivery.
    events: 1 to LIST_MAX events, whose values have at most VALUE_BYTES_MAX bytes in all.
    emitted: How many events this delivery has emitted before these. Those that are stored already are left out, so the
        request may be repeated. With nil, all are appended.
    keep_ms: How long the stream stays after the job's end at least, in milliseconds, up to TTL_MS_MAX.
    """

    queue: str
    receipt: Receipt
    events: Sequence[NewEvent]
    emitted: int | None = None
    keep_ms: int = 0

    def answer(self, raw: object) -> EventsEmitted:
        """Reads the answer to this command."""
        answer: EventsEmitted = READERS[EventsEmitted](raw)
        return answer


class EventsEmitted(NamedTuple):
    """Answer to EmitEvents.

    offset: The offset of the stream's newest event.
    """

    offset: int


class ReadJobValue(NamedTuple):
    """Reads one value of a job.

    queue: Name of the queue.
    id: The job's id.
    which: The value to read.
    wait_ms: For a step: waits this many milliseconds, 0 to WAIT_MS_MAX, until it has a result or has failed.
    as_consumer: The client is the job's consumer, so it needs the permission queue:take. Otherwise it needs queue:look,
        and cache:read on the key of the job's result. The value of a step always needs queue:take.
    """

    queue: str
    id: int
    which: JobValue
    wait_ms: int = 0
    as_consumer: bool = False

    def answer(self, raw: object) -> JobValueRead:
        """Reads the answer to this command."""
        answer: JobValueRead = READERS[JobValueRead](raw)
        return answer


class JobValueRead(NamedTuple):
    """Answer to ReadJobValue.

    value: Nil if the job has no such value, or has left its queue.
    state: The job's state.
    earlier: Where the job was before it moved here, newest first.
    moved_to: Where it has moved to. The node reads a progress or a traceback there.
    """

    value: bytes | None
    state: JobState
    earlier: Sequence[JobPlace]
    moved_to: JobPlace | None


class ReadEvents(NamedTuple):
    """Reads the next events of a job's stream. To follow it, repeat the request with the answer's after until ended.
    The node follows a job that has moved without having died.

    queue: Name of the queue.
    id: The job's id.
    after: The offset of the last event that the reader has; 0 to read from the start.
    wait_ms: Waits this many milliseconds, 0 to WAIT_MS_MAX, for an event or the job's end.
    as_consumer: As in ReadJobValue.as_consumer.
    """

    queue: str
    id: int
    after: int = 0
    wait_ms: int = 0
    as_consumer: bool = False

    def answer(self, raw: object) -> EventsRead:
        """Reads the answer to this command."""
        answer: EventsRead = READERS[EventsRead](raw)
        return answer


class JobEvent(NamedTuple):
    """An event in the stream of a job.

    offset: Its position in the stream, from 1.
    step: The part of the job that has emitted it: the name of a step, after NAME for the code that follows a step, or
        empty for the code before any step. Once that part has saved a bookmark with SaveProgress, from OFFSET follows.
    value: Its value, as JSON. Empty for a restart.
    restart: That part of the job runs again, so the earlier events with the same step no longer count.
    """

    offset: int
    step: str
    value: str
    restart: bool


class EventsRead(NamedTuple):
    """Answer to ReadEvents.

    events: The next events, oldest first.
    missed: The number of events before these that the reader has missed, because they were dropped or erased.
    after: The after of the next request.
    ended: The job is dead or has left its queue, and no event follows these.
    state: The job's state. Gone means that the group knows neither the job nor its stream any more.
    summary: If the stream has ended: how the job has, as a sentence for people to read.
    moved_to: Where the job has moved to. Its stream goes on there, with the same offsets.
    """

    events: Sequence[JobEvent]
    missed: int
    after: int
    ended: bool
    state: JobState
    summary: str
    moved_to: JobPlace | None


class CallJob(NamedTuple):
    """Takes a step that sends a job exactly once, to a queue of any group, and ends with its result. Repeat it in a
    later delivery while the step waits. The job gets the header trine-caller. From feature level 7, it has the caller's
    tenant and priority unless it names its own, and is cancelled with the caller unless it has the header
    trine:detached.

    queue: Name of the caller's queue.
    receipt: The caller's delivery.
    name: The step's name.
    job: The job to send. It has no unique key and no dedup_id.
    may_wait: The worker would rather wait briefly for the result than suspend the caller. The answer then takes up to
        CALL_WAIT_MS_MAX longer. The node does not wait if that would get around a limit of the caller's queue, and
        waits the longer the more steps a replay would have to pass.
    has_priority: The job keeps its priority even if that is 0, instead of getting the caller's.
    """

    queue: str
    receipt: Receipt
    name: str
    job: Submit
    may_wait: bool = False
    has_priority: bool = False

    def answer(self, raw: object) -> JobCalled:
        """Reads the answer to this command."""
        answer: JobCalled = READERS[JobCalled](raw)
        return answer


class JobCalled(NamedTuple):
    """Answer to CallJob.

    step: The step.
    """

    step: StepLine


class MapJobs(NamedTuple):
    """Takes a step of the kind Call that sends one job for each item, exactly once and to a queue of any group. Begin
    with from 0, and repeat the request from each answer's next. Each job gets the headers trine-caller and trine-item.

    queue: Name of the caller's queue.
    receipt: The caller's delivery.
    name: The step's name.
    to: The queue of the jobs. If it has partitions, they go to the first one.
    items: The number of all items, 1 to JOIN_MEMBERS_MAX.
    from_: The position of the first of messages among the items.
    messages: The jobs of the next items, within the limits of an EnqueueBatch less 512 bytes for each. They have no
        unique key, no dedup_id and no part in a join.
    at_once: At most so many of the jobs are unfinished at once, apart from those that wait for their turn; 0 for no
        limit. With a limit, they have no delay.
    has_priority: As in CallJob.has_priority.
    """

    queue: str
    receipt: Receipt
    name: str
    to: str
    items: int
    from_: int
    messages: Sequence[BatchMessage]
    at_once: int = 0
    has_priority: bool = False

    def answer(self, raw: object) -> JobsMapped:
        """Reads the answer to this command."""
        answer: JobsMapped = READERS[JobsMapped](raw)
        return answer


class JobsMapped(NamedTuple):
    """Answer to MapJobs.

    step: The step.
    next: The from of the next request; nil if there is none.
    """

    step: StepLine
    next: int | None


class OpenMap(NamedTuple):
    """The log entry with which a node prepares the group of a map's jobs. They then are members of a join without a
    job, whose id this returns. A second request with the same key finds that one.

    queue: The queue or partition of the jobs.
    key: StepLine.unique of the step.
    items: As in MapJobs.items.
    at_once: As in MapJobs.at_once.
    is_detached: The jobs have the header trine:detached.
    """

    queue: str
    key: str
    items: int
    at_once: int
    is_detached: bool

    def answer(self, raw: object) -> MapOpened:
        """Reads the answer to this command."""
        answer: MapOpened = READERS[MapOpened](raw)
        return answer


class MapOpened(NamedTuple):
    """Answer to OpenMap.

    id: The id of the map.
    next: The first position that has no job yet.
    idle_ms: Milliseconds since it was opened or has last got a job.
    """

    id: int
    next: int
    idle_ms: int


class FinishItems(NamedTuple):
    """Acknowledges deliveries, and gives their results to the maps that wait for them. No result is stored elsewhere.

    queue: Name of the queue.
    receipts: 1 to BATCH_MAX.
    results: The JSON for each receipt, with at most VALUE_BYTES_MAX bytes in all.
    """

    queue: str
    receipts: Sequence[Receipt]
    results: Sequence[str]

    def answer(self, raw: object) -> ItemsFinished:
        """Reads the answer to this command."""
        answer: ItemsFinished = READERS[ItemsFinished](raw)
        return answer


class ItemsFinished(NamedTuple):
    """Answer to FinishItems. Every job that is not listed is done.

    refused: The refused receipts, in the order of the request.
    """

    refused: Sequence[RefusedMessages]


class ShowChildren(NamedTuple):
    """Shows jobs or maps of one queue with what their group knows of their children. Ask the queues of the others in
    turn.

    queue: Name of the queue or partition.
    ids: 1 to BATCH_MAX jobs or maps.
    lists: Lists the children of the first one.
    counts: Counts the descendants that a cancel of all would stop.
    are_children: They are children themselves, so each counts too, and a detached one counts with none of its
        descendants.
    """

    queue: str
    ids: Sequence[int]
    lists: bool = False
    counts: bool = False
    are_children: bool = False

    def answer(self, raw: object) -> ChildrenShown:
        """Reads the answer to this command."""
        answer: ChildrenShown = READERS[ChildrenShown](raw)
        return answer


class Child(NamedTuple):
    """A job in a tree, or a map with its jobs as children.

    queue: Its queue or partition.
    id: Its id there.
    step: The parent's step that has sent it; empty for a member.
    place: The position of a member or an item, from 0.
    state: Its state. A map is Running until all its jobs have ended.
    task: Its task; empty if that is not known, as for a job that has left its queue.
    age_ms: For how long it has been in its queue; 0 if that is not known.
    children: Its children, by their states.
    is_map: It is a map.
    is_detached: It goes on when its parent is cancelled.
    is_elsewhere: It is in another group, so only its place and its step are known here.
    """

    queue: str
    id: int
    step: str
    place: int | None
    state: JobState
    task: str
    age_ms: int
    children: JoinLine
    is_map: bool
    is_detached: bool
    is_elsewhere: bool


class ChildrenShown(NamedTuple):
    """Answer to ShowChildren.

    jobs: One for each id.
    children: At most CHILDREN_LISTED_MAX children, in the order of Child.rank.
    stops: The descendants in this group that a cancel would stop.
    uncounted: The descendants whose own have yet to be counted, which are mostly in other groups. stops leaves them
        out.
    is_cut: There are more of those than one answer can name.
    """

    jobs: Sequence[Child]
    children: Sequence[Child]
    stops: int
    uncounted: Sequence[JobPlace]
    is_cut: bool


class EraseJobs(NamedTuple):
    """Erases finished jobs: their history, their streams and their results. No answer has them afterwards, and each
    node then removes their bytes from its files. Repeat it if it fails.

    queue: Name of the queue. Without an id, this includes its partitions, and a name that ends with * stands for all
        queues that begin with the rest. That needs feature level 7.
    id: The job, in each queue that it has moved through; nil for all that were sent so far.
    after: next of the answer before; empty at first.
    """

    queue: str
    id: int | None = None
    after: str = ""

    def answer(self, raw: object) -> JobsErased:
        """Reads the answer to this command."""
        answer: JobsErased = READERS[JobsErased](raw)
        return answer


class JobsErased(NamedTuple):
    """Answer to EraseJobs.

    jobs: For an id: the job under each id that it had in the history.
    queues: The first queues and partitions that had records, by name.
    records: The number of records. In a large history, this counts only as many as a search reads for one page.
    is_estimate: Whether there were more records or queues than this answer says.
    results: The number of results that this request has deleted.
    next: Where to go on; empty at the end. Until then, only results are deleted.
    """

    jobs: Sequence[JobPlace]
    queues: Sequence[str]
    records: int
    is_estimate: bool
    results: int
    next: str


class RerunJob(NamedTuple):
    """Sends a finished job once more: its body, its own headers, its keys, tenant, priority and limits of attempts. The
    new job has no delay, time to live, trace or parent.

    queue: Name of the queue or partition.
    id: The job's id.
    dedup_id: The new job's EnqueueOptions.dedup_id, with which the request can be repeated. If it is empty, the request
        only checks whether the job could be sent.
    """

    queue: str
    id: int
    dedup_id: str = ""

    def answer(self, raw: object) -> JobRerun:
        """Reads the answer to this command."""
        answer: JobRerun = READERS[JobRerun](raw)
        return answer


class JobRerun(NamedTuple):
    """Answer to RerunJob.

    job: The new job; nil if the request has only checked.
    duplicate: That job was there before, with the same deduplication id or unique key.
    origin: Where the finished job was first sent. Its records in several queues all name the same place.
    given_up: Its caller has gone on without it, or was cancelled, and may have compensated it.
    """

    job: JobPlace | None
    duplicate: bool
    origin: JobPlace
    given_up: bool


class ListRetentions(NamedTuple):
    """Lists the retentions that somebody has set, for the queues that the client may look at."""

    def answer(self, raw: object) -> Retentions:
        """Reads the answer to this command."""
        answer: Retentions = READERS[Retentions](raw)
        return answer


class RetentionLine(NamedTuple):
    """The settings under one name, as in SetRetention.

    queue: A queue, a prefix with *, or empty for the cluster's default.
    keep_ms: Retention.keep_ms, if it is set here.
    messages: Retention.messages, if it is set here.
    values: Retention.values, if it is set here.
    """

    queue: str
    keep_ms: int | None
    messages: bool | None
    values: bool | None


class Retentions(NamedTuple):
    """Answer to ListRetentions.

    retentions: Ordered by name.
    """

    retentions: Sequence[RetentionLine]


class Acquire(NamedTuple):
    """Acquires one lock or several at once, exclusively or shared, or permits of a semaphore. If the lock is not
    available, the request waits in line for wait_ms, and is answered as soon as the lock is granted.

    lock: Name of the lock, 1 to NAME_BYTES_MAX bytes.
    client: Name of the client, 1 to NAME_BYTES_MAX bytes. The detection of deadlocks identifies clients by it, within
        their identity.
    lease_ms: Lease in milliseconds of log time, counted from the grant, 1 to LEASE_MS_MAX.
    mode: The mode.
    wait_ms: Milliseconds of log time to wait for the grant; 0 to not wait, WAIT_MS_FOREVER to wait without a limit.
    also: Further locks, acquired atomically with the first one and under the same token. At most LOCKS_TOGETHER_MAX in
        total, all different and all in one group.
    reenter: Token of a grant that this client has, to reenter it; 0 for a new grant. Each reentry needs a release of
        its own, and never shortens the lease. Not allowed with also or for permits.
    through_session: The grant has no lease, but lasts as long as the session in the request's header, which is then
        required.
    delay_ms: If the grant expires or is ended by force, the lock stays unavailable for this many milliseconds, so that
        requests the holder had already sent can arrive. At most LOCK_DELAY_MS_MAX.
    note: A note for observers, shown while the lock is held; at most NOTE_BYTES_MAX bytes.
    """

    lock: str
    client: str
    lease_ms: int
    mode: Mode = "Exclusive"
    wait_ms: int = 0
    also: Sequence[str] = ()
    reenter: int = 0
    through_session: bool = False
    delay_ms: int = 0
    note: bytes = b""

    def answer(self, raw: object) -> Granted:
        """Reads the answer to this command."""
        answer: Granted = READERS[Granted](raw)
        return answer


class Previous(NamedTuple):
    """How a grant ended, for the next holder.

    lock: The lock.
    ending: How it ended.
    client: The holder.
    token: The fencing token.
    left: The data that the holder left with its release.
    """

    lock: str
    ending: Ending
    client: str
    token: int
    left: bytes


class Granted(NamedTuple):
    """Answer to Acquire and Renew.

    token: The fencing token: greater than that of every earlier grant of this lock. Holders that share the lock may
        have the same one if they got it at the same instant. A renewal keeps the token.
    lease_ms: The granted lease in milliseconds. The client counts it from before it first sent the request; if it
        waited, from before the last send that was answered with StillWaiting.
    depth: Number of releases that end the grant: 1, and 1 more for each reentry.
    previous: For each lock, how its previous grant ended, if that is known and was not a plain release.
    """

    token: int
    lease_ms: int
    depth: int = 0
    previous: Sequence[Previous] = ()


class Released(NamedTuple):
    """Answer to Release.

    was_held: False if the lock was not held, which is not an error.
    depth: Number of further releases that the grant needs; 0 if it has ended.
    """

    was_held: bool
    depth: int = 0


class Inspect(NamedTuple):
    """Returns the holder of a lock. Linearizable without a log entry: it reflects everything acknowledged before.

    lock: The lock.
    """

    lock: str

    def answer(self, raw: object) -> Inspected:
        """Reads the answer to this command."""
        answer: Inspected = READERS[Inspected](raw)
        return answer


class Inspected(NamedTuple):
    """Answer to Inspect.

    client: The holder; empty if there is none. If there are several, the one with the oldest grant.
    token: Its fencing token; 0 if there is no holder.
    """

    client: str
    token: int


class Cancel(NamedTuple):
    """Cancels an Acquire of the same session, which gets WaitCancelled even if it arrives later than this request. The
    cancellation has a sequence of its own. The client must not acknowledge the acquire's sequence before the
    cancellation is answered.

    lock: The first lock of the acquire.
    sequence: The acquire's sequence in the session of this request's header, which is required.
    client: The client of that acquire.
    give_back: Whether to release the lock if it has already been granted.
    also: The further locks of that acquire.
    """

    lock: str
    sequence: int
    client: str
    give_back: bool
    also: Sequence[str] = ()

    def answer(self, raw: object) -> Cancelled:
        """Reads the answer to this command."""
        answer: Cancelled = READERS[Cancelled](raw)
        return answer


class Cancelled(NamedTuple):
    """Answer to Cancel.

    was_waiting: Whether the acquire was waiting.
    token: The token if the lock had already been granted and was not released by this request; otherwise 0.
    """

    was_waiting: bool
    token: int


class ForceRelease(NamedTuple):
    """Ends all grants of a lock, whoever holds it. This is for operators, if a holder hangs but still renews its lease.

    lock: The lock.
    """

    lock: str

    def answer(self, raw: object) -> ForceReleased:
        """Reads the answer to this command."""
        answer: ForceReleased = READERS[ForceReleased](raw)
        return answer


class ForceReleased(NamedTuple):
    """Answer to ForceRelease.

    holders: The clients that held it; empty if there were none, which is not an error.
    token: A token above all of theirs and not above any later one. A resource that has seen it rejects them.
    """

    holders: Sequence[str]
    token: int


class ExplainLock(NamedTuple):
    """Returns the holders and waiters of a lock.

    lock: The lock.
    """

    lock: str

    def answer(self, raw: object) -> LockExplained:
        """Reads the answer to this command."""
        answer: LockExplained = READERS[LockExplained](raw)
        return answer


class HolderView(NamedTuple):
    """A grant of a lock.

    client: The holder.
    token: The fencing token.
    mode: The mode.
    held_ms: Age of the grant in milliseconds.
    lease_left_ms: Milliseconds until the lease expires; 0 if the grant ends with a session.
    session: The session that the grant ends with; 0 if it has a lease.
    depth: How many releases the grant needs: 1, and 1 more for each reentry.
    note: The holder's note.
    identity: The identity to which the holder's name belongs; empty if there is none.
    """

    client: str
    token: int
    mode: Mode
    held_ms: int
    lease_left_ms: int
    session: int
    depth: int
    note: bytes
    identity: str = ""


class WaiterView(NamedTuple):
    """A client that waits for a lock.

    client: The client.
    mode: The requested mode.
    waited_ms: Milliseconds since it began to wait.
    gives_up_in_ms: Milliseconds until its wait times out; 0 if it never does.
    locks: All locks that it wants at once. The explanation of a lock leaves out the others for a client of another
        identity.
    identity: The identity to which the client's name belongs; empty if there is none.
    """

    client: str
    mode: Mode
    waited_ms: int
    gives_up_in_ms: int
    locks: Sequence[str]
    identity: str = ""


class LockExplained(NamedTuple):
    """Answer to ExplainLock.

    group: The lock's group.
    holders: Its holders in the order of their grants; at most HOLDERS_SHOWN_MAX.
    holders_total: Total number of holders.
    waiters: Its waiters in line order; at most WAITERS_SHOWN_MAX.
    waiters_total: Total number of waiters.
    delayed_ms: Milliseconds until the lock can be granted again, because its last holder asked for a delay.
    previous: How the last grant ended, if known.
    """

    group: int
    holders: Sequence[HolderView]
    holders_total: int
    waiters: Sequence[WaiterView]
    waiters_total: int
    delayed_ms: int
    previous: Previous | None


class ExplainClient(NamedTuple):
    """Returns the locks of one group that a client holds and waits for. If the sender's identity has a client of this
    name, that one is meant. For an administrator, and otherwise, those of all identities are.

    group: The group, 0 to groups - 1.
    client: The client.
    """

    group: int
    client: str

    def answer(self, raw: object) -> ClientExplained:
        """Reads the answer to this command."""
        answer: ClientExplained = READERS[ClientExplained](raw)
        return answer


class ClientHold(NamedTuple):
    """A lock that a client holds.

    lock: The lock.
    hold: The grant.
    waiters: Number of waiters.
    """

    lock: str
    hold: HolderView
    waiters: int


class ClientWait(NamedTuple):
    """A lock that a client waits for.

    lock: The lock.
    wait: The wait.
    behind: Clients ahead of it in line; at most WAITERS_SHOWN_MAX.
    holders: The holders; at most HOLDERS_SHOWN_MAX.
    delayed_ms: Milliseconds until the lock can be granted again after a delay.
    """

    lock: str
    wait: WaiterView
    behind: Sequence[str]
    holders: Sequence[HolderView]
    delayed_ms: int


class ClientExplained(NamedTuple):
    """Answer to ExplainClient.

    holds: The locks it holds; at most HOLDERS_SHOWN_MAX.
    waits: The locks it waits for; at most WAITERS_SHOWN_MAX.
    """

    holds: Sequence[ClientHold]
    waits: Sequence[ClientWait]


class ListLocks(NamedTuple):
    """Lists the locks of one group that are held, waited for or delayed, ordered by name.

    group: The group, 0 to groups - 1.
    prefix: The common start of the names, or empty for all. At most NAME_BYTES_MAX bytes.
    after: Lists only locks after this one; empty to start at the first.
    """

    group: int
    prefix: str
    after: str

    def answer(self, raw: object) -> LockPage:
        """Reads the answer to this command."""
        answer: LockPage = READERS[LockPage](raw)
        return answer


class LockView(NamedTuple):
    """A lock in a list.

    lock: The lock.
    holder: The holder with the oldest grant, if there is one.
    holders: Number of holders.
    waiters: Number of waiters.
    waited_ms: Milliseconds that the first waiter has waited; 0 if there is none.
    """

    lock: str
    holder: HolderView | None
    holders: int
    waiters: int
    waited_ms: int


class LockPage(NamedTuple):
    """Answer to ListLocks.

    locks: At most LOCKS_SHOWN_MAX.
    more: Whether more locks follow.
    """

    locks: Sequence[LockView]
    more: bool


class Observe(NamedTuple):
    """Waits until the lock has another grant than the one the caller has seen, and returns it. Observers follow an
    elected leader this way, which holds the lock and publishes its address in the note. Changes in quick succession may
    be skipped, but never the latest.

    lock: The lock.
    seen: The token seen last; 0 for no holder. With 2^64 - 1 the answer comes at once.
    """

    lock: str
    seen: int

    def answer(self, raw: object) -> Observed:
        """Reads the answer to this command."""
        answer: Observed = READERS[Observed](raw)
        return answer


class Observed(NamedTuple):
    """Answer to Observe.

    client: The holder; empty if there is none.
    token: Its fencing token; 0 if there is no holder.
    note: The holder's note.
    """

    client: str
    token: int
    note: bytes


class FenceFor(NamedTuple):
    """Presents a token like Fence, and sets the fence's time to live. Each accepted token restarts that time, also one
    of a plain Fence.

    resource: Name of the resource, as in Fence.
    token: The token of the grant, at least 1.
    ttl_ms: The fence is removed after this many milliseconds of log time without an accepted token, at most TTL_MS_MAX;
        0 keeps it for ever.
    """

    resource: str
    token: int
    ttl_ms: int

    def answer(self, raw: object) -> FencedFor:
        """Reads the answer to this command."""
        answer: FencedFor = READERS[FencedFor](raw)
        return answer


class FencedFor(NamedTuple):
    """Answer to FenceFor.

    before: The highest token presented before; 0 if there was none.
    """

    before: int


class Unfence(NamedTuple):
    """Removes the fence of a resource, which then accepts any token again.

    resource: Name of the resource.
    token: A token that the fence accepts. 0 removes the fence whatever its token is, and needs lock:force.
    """

    resource: str
    token: int = 0

    def answer(self, raw: object) -> Unfenced:
        """Reads the answer to this command."""
        answer: Unfenced = READERS[Unfenced](raw)
        return answer


class Unfenced(NamedTuple):
    """Answer to Unfence.

    token: The token of the removed fence; 0 if there was none, which is not an error.
    """

    token: int


class UnfencePrefix(NamedTuple):
    """Removes the first fences of one group whose resources begin with a prefix. Repeat it while there are more.

    group: The group, 0 to groups - 1.
    prefix: The common start of the resources, 1 to NAME_BYTES_MAX bytes.
    """

    group: int
    prefix: str

    def answer(self, raw: object) -> PrefixUnfenced:
        """Reads the answer to this command."""
        answer: PrefixUnfenced = READERS[PrefixUnfenced](raw)
        return answer


class PrefixUnfenced(NamedTuple):
    """Answer to UnfencePrefix.

    removed: Number of removed fences.
    more: Whether more fences have the prefix.
    """

    removed: int
    more: bool


class ListFences(NamedTuple):
    """Lists the fences of one group, ordered by resource.

    group: The group, 0 to groups - 1.
    prefix: The common start of the resources, or empty for all. At most NAME_BYTES_MAX bytes.
    after: Lists only resources after this one; empty to start at the first.
    """

    group: int
    prefix: str
    after: str

    def answer(self, raw: object) -> FencePage:
        """Reads the answer to this command."""
        answer: FencePage = READERS[FencePage](raw)
        return answer


class FenceView(NamedTuple):
    """A fence in a list.

    resource: The resource.
    token: The highest token presented.
    left_ms: Milliseconds until its time to live ends; 0 if it has none.
    identity: The identity in whose quota it counts; empty if there is none.
    """

    resource: str
    token: int
    left_ms: int
    identity: str


class FencePage(NamedTuple):
    """Answer to ListFences.

    fences: At most FENCES_LISTED_MAX.
    more: Whether more fences follow.
    """

    fences: Sequence[FenceView]
    more: bool


class HoldAtLeast(NamedTuple):
    """Sets the minimum hold time of an exclusive grant: no acquire gets its locks until so long after the grant, even
    if the holder releases them or dies. Only ForceRelease ends that time early.

    lock: Name of the lock.
    client: The holder.
    token: The token of the grant.
    at_least_ms: Milliseconds of log time from the grant, up to LEASE_MS_MAX. Replaces an earlier time.
    also: Further locks of the same grant, as in Acquire.also.
    """

    lock: str
    client: str
    token: int
    at_least_ms: int
    also: Sequence[str] = ()

    def answer(self, raw: object) -> HeldAtLeast:
        """Reads the answer to this command."""
        answer: HeldAtLeast = READERS[HeldAtLeast](raw)
        return answer


class HeldAtLeast(NamedTuple):
    """Answer to HoldAtLeast."""


class ForceReleaseSeen(NamedTuple):
    """A ForceRelease of only the grants that an operator has seen. Later grants stay.

    lock: The lock.
    through_token: The highest token of those grants.
    """

    lock: str
    through_token: int

    def answer(self, raw: object) -> SeenReleased:
        """Reads the answer to this command."""
        answer: SeenReleased = READERS[SeenReleased](raw)
        return answer


class SeenReleased(NamedTuple):
    """Answer to ForceReleaseSeen.

    holders: As in ForceReleased.holders.
    token: As in ForceReleased.token.
    spared: The number of later grants.
    """

    holders: Sequence[str]
    token: int
    spared: int


class KeepPlace(NamedTuple):
    """Lets a client that can only make short requests keep its place in line from one Acquire to the next. Send it
    while each of them waits.

    lock: Name of the lock.
    client: The client that waits.
    keep_ms: After LockTimeout, the waiter's place stays reserved for so many milliseconds, and holds up those behind
        it. The client's next acquire of the same locks in the same mode takes it. At most PLACE_MS_MAX.
    """

    lock: str
    client: str
    keep_ms: int

    def answer(self, raw: object) -> PlaceKept:
        """Reads the answer to this command."""
        answer: PlaceKept = READERS[PlaceKept](raw)
        return answer


class PlaceKept(NamedTuple):
    """Answer to KeepPlace.

    is_waiting: False if the client does not wait for the lock.
    """

    is_waiting: bool


class AcquireInLine(NamedTuple):
    """An Acquire for a client that cannot continue a wait in a session, such as one that uses REST.

    acquire: The acquire.
    keep_ms: As in KeepPlace.keep_ms. Unless it is 0, the acquire also takes over the client's earlier wait for the same
        locks in the same mode, if that has a keep_ms too. The earlier request gets WaitCancelled. A client may wait for
        permits several times, so such a wait is taken over only from another session.
    """

    acquire: Acquire
    keep_ms: int

    def answer(self, raw: object) -> Granted:
        """Reads the answer to this command."""
        answer: Granted = READERS[Granted](raw)
        return answer


class Get(NamedTuple):
    """Reads a key through the cache of the asked node. Linearizable.

    key: 1 to KEY_BYTES_MAX bytes.
    """

    key: str

    def answer(self, raw: object) -> Got:
        """Reads the answer to this command."""
        answer: Got = READERS[Got](raw)
        return answer


class Got(NamedTuple):
    """Answer to Get.

    value: Nil if the key does not exist.
    version: The version of the value.
    state: The state of this node's line after the read.
    source: Where the value came from.
    content_type: The content type that the writer gave; empty if it gave none.
    """

    value: bytes | None
    version: Version
    state: LineState
    source: Source
    content_type: str = ""


class Written(NamedTuple):
    """Answer to Put and Delete.

    version: The version of this write.
    """

    version: Version


class WriteBack(NamedTuple):
    """Asks this node to write its dirty line back to main memory now.

    key: 1 to KEY_BYTES_MAX bytes.
    """

    key: str

    def answer(self, raw: object) -> WrittenBack:
        """Reads the answer to this command."""
        answer: WrittenBack = READERS[WrittenBack](raw)
        return answer


class WrittenBack(NamedTuple):
    """Answer to WriteBack: main memory now has the line that this node wrote last.

    state: The state of this node's line now: E, or lower if another node has taken the line since.
    """

    state: LineState


class WriteBackAll(NamedTuple):
    """Asks this node to write all dirty lines of one group back to main memory now. The node keeps ownership of the
    lines, except for deleted keys.

    group: The group, 0 to groups - 1.
    """

    group: int

    def answer(self, raw: object) -> AllWrittenBack:
        """Reads the answer to this command."""
        answer: AllWrittenBack = READERS[AllWrittenBack](raw)
        return answer


class AllWrittenBack(NamedTuple):
    """Answer to WriteBackAll: main memory has everything that this node acknowledged before the request.

    lines: Number of lines that were dirty.
    """

    lines: int


class Added(NamedTuple):
    """Answer to Add and AddExpiring.

    sum: The new number.
    version: The version of this write.
    """

    sum: int
    version: Version


class GetOrFill(NamedTuple):
    """Reads a key. If it does not exist, asks for its fill lease. One caller in the cluster gets that lease; the others
    wait, each on the node that it asked, until the key is written or the lease passes to them. So the deadline must be
    longer than a fill takes. The lease ends after lease_ms, with any write of the key, with its connection, and with
    the term of the key's home; a late Put under it gets StaleFill.

    key: 1 to KEY_BYTES_MAX bytes.
    lease_ms: Duration of the lease in milliseconds, 1 to FILL_MS_MAX. Then it passes to the next waiter.
    """

    key: str
    lease_ms: int

    def answer(self, raw: object) -> Filling:
        """Reads the answer to this command."""
        answer: Filling = READERS[Filling](raw)
        return answer


class Filling(NamedTuple):
    """Answer to GetOrFill.

    found: The key's value. Nil if the key does not exist and this caller is to fill it.
    token: The token for Put.fill if this caller is to fill the key, otherwise 0.
    """

    found: Got | None
    token: int


class MultiGet(NamedTuple):
    """Reads several keys of any groups, each as if by its own Get. They are not read at a single instant.

    keys: 1 to MULTI_MAX keys, each of 1 to KEY_BYTES_MAX bytes.
    """

    keys: Sequence[str]

    def answer(self, raw: object) -> MultiGot:
        """Reads the answer to this command."""
        answer: MultiGot = READERS[MultiGot](raw)
        return answer


class MultiGot(NamedTuple):
    """Answer to MultiGet.

    results: One result per key, in the order of the request. Once the values exceed MULTI_BYTES_MAX bytes in total, the
        later ones are TooLarge.
    """

    results: Sequence[Mapping[str, Any]]


class MultiPut(NamedTuple):
    """Writes several keys like a WriteKeys that is not atomic: each write succeeds or fails independently.

    puts: 1 to MULTI_MAX writes, with values of MULTI_BYTES_MAX bytes in total.
    """

    puts: Sequence[Put]

    def answer(self, raw: object) -> MultiWritten:
        """Reads the answer to this command."""
        answer: MultiWritten = READERS[MultiWritten](raw)
        return answer


class MultiWritten(NamedTuple):
    """Answer to MultiPut.

    results: One result per write, in the order of the request.
    """

    results: Sequence[Mapping[str, Any]]


class ListKeys(NamedTuple):
    """Lists the keys of one group in main memory, in order. Linearizable; the group's leader answers. Keys that their
    owner deleted a moment ago may be among them.

    group: The group, 0 to groups - 1.
    prefix: The common start of the keys, or empty for all. At most KEY_BYTES_MAX bytes.
    after: Lists only keys after this one, of at most KEY_BYTES_MAX bytes; empty to start at the first.
    """

    group: int
    prefix: str
    after: str = ""

    def answer(self, raw: object) -> Keys:
        """Reads the answer to this command."""
        answer: Keys = READERS[Keys](raw)
        return answer


class Keys(NamedTuple):
    """Answer to ListKeys.

    keys: At most KEYS_MAX.
    more: Whether more keys follow the last one.
    """

    keys: Sequence[str]
    more: bool


class DeletePrefix(NamedTuple):
    """Deletes all keys with a prefix in all groups, each as if by its own write-through Delete, also if its owner is
    away. A key written in the meantime may remain. The fill leases of such keys end too.

    prefix: 1 to KEY_BYTES_MAX bytes.
    """

    prefix: str

    def answer(self, raw: object) -> DeletedPrefix:
        """Reads the answer to this command."""
        answer: DeletedPrefix = READERS[DeletedPrefix](raw)
        return answer


class DeletedPrefix(NamedTuple):
    """Answer to DeletePrefix.

    deleted: Number of deleted keys.
    """

    deleted: int


class Explain(NamedTuple):
    """Returns all that the asked node knows about a key, and changes nothing. For the whole picture ask every node.

    key: 1 to KEY_BYTES_MAX bytes.
    """

    key: str

    def answer(self, raw: object) -> Explained:
        """Reads the answer to this command."""
        answer: Explained = READERS[Explained](raw)
        return answer


class Transition(NamedTuple):
    """A state change of a key on one node.

    ago_ms: Milliseconds ago.
    from_: The old state.
    to: The new state.
    why: The message or operation that caused it.
    """

    ago_ms: int
    from_: str
    to: str
    why: str


class HomeView(NamedTuple):
    """The view of a key's home.

    version: Version of the value in main memory. Nil if the key does not exist.
    bytes: Size of that value.
    writer: The node that wrote it; empty if the key does not exist.
    owner: The node that may write the key and may have a newer value; empty if there is none.
    owner_present: Whether the owner has a bus lease, so that it can be asked for the value.
    sharers: The nodes that may have a copy.
    busy: Description of what the current transaction waits for; empty if there is none.
    waiting: Number of requests from nodes that wait behind that transaction.
    expires_in_ms: Milliseconds of log time until the key expires; 0 for never.
    filling: Number of nodes with clients that wait to fill the key, including the one that may fill it now.
    in_redis: The value exists only in Redis, not in the log. The version is then that of the cached copies, if there
        are any.
    """

    version: Version | None
    bytes: int
    writer: str
    owner: str
    owner_present: bool
    sharers: Sequence[str]
    busy: str
    waiting: int
    expires_in_ms: int
    filling: int
    in_redis: bool = False


class Explained(NamedTuple):
    """Answer to Explain.

    node: The asked node.
    group: The key's group.
    state: The key's state on this node, including transient ones: I, S, E, M, IS, IS_I, IM, SM or MI.
    version: The version of the line on this node, if it has one.
    dirty: Whether the line is newer than main memory.
    waiting: Number of requests from this node's clients that wait for the key.
    lease_ms: Remaining milliseconds of this node's bus lease. Without one (0) the node serves nothing.
    transitions: The most recent state changes on this node, oldest first; at most TRANSITIONS_MAX.
    home: The home's view of the key, if this node is its home.
    """

    node: str
    group: int
    state: str
    version: Version | None
    dirty: bool
    waiting: int
    lease_ms: int
    transitions: Sequence[Transition]
    home: HomeView | None


class Evacuate(NamedTuple):
    """Declares the unwritten lines of a dead node lost, so that reads stop waiting for them and return the value in
    main memory. This is an operator's decision. Any node forwards the request to the leader of the group. If the node
    runs again with a new data directory, this concerns only the keys that it owned with an earlier one.

    group: The group, 0 to groups - 1.
    node: Name of the dead node, 1 to NAME_BYTES_MAX bytes.
    """

    group: int
    node: str

    def answer(self, raw: object) -> Evacuated:
        """Reads the answer to this command."""
        answer: Evacuated = READERS[Evacuated](raw)
        return answer


class Evacuated(NamedTuple):
    """Answer to Evacuate and ReleaseKeys.

    keys: Number of keys that the node still owned when asked. Repeat the request until it is 0.
    """

    keys: int


class GetCopy(NamedTuple):
    """Reads a key like Get, and asks to keep a copy in the client's own memory. A write of the key on any node is then
    answered only after the client has dropped its copy or its lease has expired.

    key: 1 to KEY_BYTES_MAX bytes.
    copies: The client's id for its copies on this connection: random, not 0, and the same for the whole connection.
    """

    key: str
    copies: int

    def answer(self, raw: object) -> CopyGot:
        """Reads the answer to this command."""
        answer: CopyGot = READERS[CopyGot](raw)
        return answer


class CopyLease(NamedTuple):
    """The lease that all copies of one group in one client share.

    group: The group.
    number: The lease's number. Copies under any number but the newest are invalid.
    lease_ms: Its duration in milliseconds, counted from before the request was sent. At most COPY_LEASE_MS.
    """

    group: int
    number: int
    lease_ms: int


class CopyGot(NamedTuple):
    """Answer to GetCopy.

    got: The value as read.
    lease: How long the copy may be used. Nil if the value may be used once but not kept.
    """

    got: Got
    lease: CopyLease | None


class KeepCopies(NamedTuple):
    """Renews the lease on the copies of a group. While a notice is unanswered, the lease is not extended.

    group: The group, 0 to groups - 1.
    copies: GetCopy.copies.
    number: CopyLease.number.
    """

    group: int
    copies: int
    number: int

    def answer(self, raw: object) -> CopiesKept:
        """Reads the answer to this command."""
        answer: CopiesKept = READERS[CopiesKept](raw)
        return answer


class CopiesKept(NamedTuple):
    """Answer to KeepCopies.

    lease: The renewed lease. Nil if it has expired: the client drops all copies of the group.
    """

    lease: CopyLease | None


class DropCopies(NamedTuple):
    """Confirms that the copies named in a CopiesGone are dropped. The node ignores an unknown notice.

    group: CopiesGone.group.
    copies: GetCopy.copies.
    notice: CopiesGone.notice.
    """

    group: int
    copies: int
    notice: int

    def answer(self, raw: object) -> CopiesDropped:
        """Reads the answer to this command."""
        answer: CopiesDropped = READERS[CopiesDropped](raw)
        return answer


class CopiesDropped(NamedTuple):
    """Answer to DropCopies."""


class AddExpiring(NamedTuple):
    """An Add to a counter that expires. The time to live starts if the key is missing or has none, and later additions
    leave it, so the counter counts one fixed window. Always a write-through.

    key: 1 to KEY_BYTES_MAX bytes.
    by: The amount to add; may be negative.
    ttl_ms: 1 to TTL_MS_MAX milliseconds of log time.
    if_token: The lock grant that must be active, if any.
    """

    key: str
    by: int
    ttl_ms: int
    if_token: IfToken | None = None

    def answer(self, raw: object) -> Added:
        """Reads the answer to this command."""
        answer: Added = READERS[Added](raw)
        return answer


class WriteKeys(NamedTuple):
    """Writes and deletes keys. The keys of each group take one log entry, and a majority has them before the answer. No
    node owns them afterwards. Each write succeeds or fails by itself, unless atomic is set. Writes of one key are done
    in their order.

    writes: 1 to MULTI_MAX writes, with values of MULTI_BYTES_MAX bytes in total.
    atomic: All writes or none, at one instant. Their keys and locks must be in one group.
    evictable: The values may be evicted when main memory is full. A later write without the mark removes the mark.
    """

    writes: Sequence[KeyWrite]
    atomic: bool = False
    evictable: bool = False

    def answer(self, raw: object) -> KeysWritten:
        """Reads the answer to this command."""
        answer: KeysWritten = READERS[KeysWritten](raw)
        return answer


class KeysWritten(NamedTuple):
    """Answer to WriteKeys.

    results: One result per write, in the order of the request.
    """

    results: Sequence[Mapping[str, Any]]


class EndFills(NamedTuple):
    """A step of DeletePrefix, which the node takes by itself. Lists the keys of one group that are to be deleted: those
    of ListKeys, and those with a change under way. The first page ends all fill leases with the prefix.

    group: The group, 0 to groups - 1.
    prefix: DeletePrefix.prefix.
    after: ListKeys.after.
    """

    group: int
    prefix: str
    after: str

    def answer(self, raw: object) -> Keys:
        """Reads the answer to this command."""
        answer: Keys = READERS[Keys](raw)
        return answer


class ReportCopies(NamedTuple):
    """Names copies that the client has read, so that a full cache keeps their values. The node ignores a key of which
    the client has no copy.

    group: CopyLease.group.
    copies: GetCopy.copies.
    keys: At most MULTI_MAX keys.
    found: The client's reads of copies with a value since its last report, in all groups. They count in the hit ratio.
    missing: The same for copies of an absence.
    """

    group: int
    copies: int
    keys: Sequence[str]
    found: int = 0
    missing: int = 0

    def answer(self, raw: object) -> CopiesReported:
        """Reads the answer to this command."""
        answer: CopiesReported = READERS[CopiesReported](raw)
        return answer


class CopiesReported(NamedTuple):
    """Answer to ReportCopies."""


class GetTtl(NamedTuple):
    """Reads when a key ends, through the cache of the asked node.

    key: 1 to KEY_BYTES_MAX bytes.
    """

    key: str

    def answer(self, raw: object) -> TtlGot:
        """Reads the answer to this command."""
        answer: TtlGot = READERS[TtlGot](raw)
        return answer


class TtlGot(NamedTuple):
    """Answer to GetTtl.

    version: The version of the value. Nil if the key does not exist.
    ttl_ms: Milliseconds until the value expires; 0 if it has no time to live.
    ephemeral: Whether the value ends with the grant of a lock: see PutEphemeral.
    """

    version: Version | None
    ttl_ms: int
    ephemeral: bool


class SetTtl(NamedTuple):
    """Changes when a key ends. The value stays, and stays evictable if it was. This is a write-through with the
    guarantee of Put, so the key gets a new version.

    key: 1 to KEY_BYTES_MAX bytes.
    ttl_ms: The time to live in milliseconds from now, up to TTL_MS_MAX; 0 keeps the key for ever.
    if_version: The version that the key must have, if any.
    if_token: The lock grant that must be active, if any.
    """

    key: str
    ttl_ms: int
    if_version: Version | None = None
    if_token: IfToken | None = None

    def answer(self, raw: object) -> Written:
        """Reads the answer to this command."""
        answer: Written = READERS[Written](raw)
        return answer


class PutEphemeral(NamedTuple):
    """Writes a key like a write-through Put. The cluster deletes the value when the grant of a lock ends: by a release,
    by force, or with its lease or its session. An addition keeps that tie, and so does a put without a time to live
    that has this grant as its if_token, or has WriteKey.keep_ttl. Any other write ends it.

    key: 1 to KEY_BYTES_MAX bytes.
    value: At most VALUE_BYTES_MAX bytes.
    ends_with: The grant, which must be active and exclusive.
    only_if: The condition of the write.
    content_type: The content type, for readers; at most CONTENT_TYPE_BYTES_MAX bytes, or empty.
    """

    key: str
    value: bytes
    ends_with: IfToken
    only_if: OnlyIf = "Anything"
    content_type: str = ""

    def answer(self, raw: object) -> Written:
        """Reads the answer to this command."""
        answer: Written = READERS[Written](raw)
        return answer


class WatchKey(NamedTuple):
    """Waits at the asked node until a key differs from what the client has seen. The answer comes at once if the key
    differs already, so no change between two requests is missed. The answer is a linearizable read: it skips states
    that are over.

    key: 1 to KEY_BYTES_MAX bytes.
    seen: The version of the value that the client knows. Nil waits until the key exists.
    wait_ms: The longest wait in milliseconds, up to WAIT_MS_MAX. The wait ends before the deadline.
    """

    key: str
    seen: Version | None
    wait_ms: int

    def answer(self, raw: object) -> KeyWatched:
        """Reads the answer to this command."""
        answer: KeyWatched = READERS[KeyWatched](raw)
        return answer


class KeyWatched(NamedTuple):
    """Answer to WatchKey.

    changed: The key's new value or absence. Nil if the key was as seen at the end of the wait.
    """

    changed: Got | None


class WriteKey(NamedTuple):
    """Writes one key, as Put, Delete or Add does, with further options.

    write: The write. A put under a fill lease has no use for these options, and is refused.
    write_back: Asks for write-back: the asked node becomes the owner of the key, and acknowledges its further write-
        backs as soon as they are on its own disk. Those are lost with that disk, and the key is unavailable while its
        owner is down. It has no effect on a write that is always a write-through, such as one with a time to live.
    keep_ttl: The new value ends when the old one would have: it keeps the time to live or the lock grant, and stays
        evictable if the old one was. Only for a Put without ttl_ms.
    if_delivery: The delivery that must still be acknowledgeable, as in Transact.
    if_exists: Adds only to a key that exists; otherwise ConditionFailed. Only for an Add. A node before 0.6.0 would
        skip this field, so state level 7 in the header of such a request.
    """

    write: CacheWrite
    write_back: bool = False
    keep_ttl: bool = False
    if_delivery: QueueReceipt | None = None
    if_exists: bool = False

    def answer(self, raw: object) -> KeyWritten:
        """Reads the answer to this command."""
        answer: KeyWritten = READERS[KeyWritten](raw)
        return answer


class KeyWritten(NamedTuple):
    """Answer to WriteKey.

    version: The version of this write.
    sum: The new number, if the write is an addition.
    """

    version: Version
    sum: int | None


class ListOwnersAway(NamedTuple):
    """Lists the owners of one group's keys that cannot be asked for their values. Reads of those keys get OwnerAway.
    Any node forwards the request to the leader of the group.

    group: The group, 0 to groups - 1.
    with_keys: Whether the answer names some of the keys. That needs the permission to look at all keys.
    """

    group: int
    with_keys: bool = False

    def answer(self, raw: object) -> OwnersAway:
        """Reads the answer to this command."""
        answer: OwnersAway = READERS[OwnersAway](raw)
        return answer


class OwnerAway(NamedTuple):
    """A node that owns keys and is away, or has lost the disk with which it owned them.

    node: The node's name.
    keys: The number of its keys.
    first_keys: The first three of them, if the request asked for that.
    """

    node: str
    keys: int
    first_keys: Sequence[str]


class OwnersAway(NamedTuple):
    """Answer to ListOwnersAway.

    owners: One item for each node, ordered by name.
    """

    owners: Sequence[OwnerAway]


class ReleaseKeys(NamedTuple):
    """Ends the ownerships of a node that has been removed or replaced, like Evacuate. It never touches the keys of a
    member, so a node that was readmitted under its name keeps what it has written since.

    group: The group, 0 to groups - 1.
    node: Name of the node, 1 to NAME_BYTES_MAX bytes.
    nodes_version: The version of the list of nodes in which it is no longer a member. A leader with an older list
        answers NotReady.
    """

    group: int
    node: str
    nodes_version: int

    def answer(self, raw: object) -> Evacuated:
        """Reads the answer to this command."""
        answer: Evacuated = READERS[Evacuated](raw)
        return answer


class LeaveRedis(NamedTuple):
    """Takes one step in moving a group's values from Redis to the nodes. The group's leader works in the background, so
    repeat the request until the step is done.

    group: The group, 0 to groups - 1.
    step: What to do.
    """

    group: int
    step: LeaveStep

    def answer(self, raw: object) -> LeaveProgress:
        """Reads the answer to this command."""
        answer: LeaveProgress = READERS[LeaveProgress](raw)
        return answer


class LeaveProgress(NamedTuple):
    """Answer to LeaveRedis.

    done: Whether the step is done.
    keys: The keys that the group's current leader has measured or copied in this step.
    bytes: The bytes of those keys and their values.
    """

    done: bool
    keys: int
    bytes: int


class WatchPrefix(NamedTuple):
    """Waits until a key with a prefix appears, disappears or gets another version. The node checks twice a second.

    prefix: The common start of the keys, of at most KEY_BYTES_MAX bytes.
    seen: The PrefixWatched.state that the client knows, from any node. Nil gets the keys at once.
    wait_ms: The longest wait in milliseconds, up to WAIT_MS_MAX. The wait ends before the deadline.
    """

    prefix: str
    seen: int | None = None
    wait_ms: int = 0

    def answer(self, raw: object) -> PrefixWatched:
        """Reads the answer to this command."""
        answer: PrefixWatched = READERS[PrefixWatched](raw)
        return answer


class PrefixWatched(NamedTuple):
    """Answer to WatchPrefix.

    keys: All keys with the prefix, in order. Empty if state is the one that was seen.
    state: A hash of the keys and their versions.
    """

    keys: Sequence[str]
    state: int


class ReadVersions(NamedTuple):
    """A step of WatchPrefix, which the node takes by itself. Reads the versions of keys of one group from its main
    memory, and takes no key from its owner.

    group: The group.
    keys: 1 to MULTI_MAX.
    """

    group: int
    keys: Sequence[str]

    def answer(self, raw: object) -> VersionsRead:
        """Reads the answer to this command."""
        answer: VersionsRead = READERS[VersionsRead](raw)
        return answer


class VersionsRead(NamedTuple):
    """Answer to ReadVersions.

    versions: One for each key; nil if main memory has no value, or leaves the key to Redis.
    """

    versions: Sequence[Version | None]


class Pushed(NamedTuple):
    """Deliveries of a subscription, each hidden from others for its visibility timeout from now on, or its end.

    subscription: Subscribed.subscription.
    deliveries: At least one, unless the subscription has ended.
    error: Why the node ended the subscription, if it did.
    """

    subscription: int
    deliveries: Sequence[Delivery]
    error: Error | None = None


class CopiesGone(NamedTuple):
    """Invalidates copies: the client drops them, does not keep copies of these keys that are still on their way, and
    answers with DropCopies. It may arrive before the copy. If it is lost, the writer waits until the lease expires.

    group: The group.
    notice: For DropCopies.notice.
    keys: The keys; empty for all keys of the group.
    """

    group: int
    notice: int
    keys: Sequence[str]


# How each struct is read from what MessagePack gives.
READERS: dict[type, Reader] = {}
READERS[RequestHeader] = struct(RequestHeader, integer, integer, integer, integer)
READERS[Hello] = struct(Hello, text, integer, integer, case, text, integer, integer, data)
READERS[Limits] = struct(Limits, integer, integer, integer, integer, integer, integer)
READERS[Welcome] = struct(Welcome, integer, text, integer, integer, integer, READERS[Limits])
READERS[Error] = struct(Error, integer, text, integer, text)
READERS[Status] = struct(Status)
READERS[NodeAddresses] = struct(NodeAddresses, text, text, text, text, case, integer)
READERS[GroupStatus] = struct(GroupStatus, integer, case, integer, optional(text), optional(text), integer, integer, integer, boolean, boolean, text, listed(text), listed(text), text, text)
READERS[Build] = struct(Build, integer, integer, text)
READERS[Security] = struct(Security, text, text, boolean, integer, listed(text))
READERS[NearLimit] = struct(NearLimit, integer, text, text, integer, integer)
READERS[NodeStatus] = struct(NodeStatus, text, integer, integer, text, integer, listed(READERS[NodeAddresses]), listed(READERS[GroupStatus]), integer, text, integer, READERS[Build], READERS[Security], listed(READERS[NearLimit]))
READERS[OpenSession] = struct(OpenSession, integer, integer)
READERS[SessionOpened] = struct(SessionOpened, integer, integer)
READERS[KeepAlive] = struct(KeepAlive, integer)
READERS[Kept] = struct(Kept)
READERS[Reshape] = struct(Reshape, case, optional(integer))
READERS[NewNode] = struct(NewNode, text, integer, text, text, text)
READERS[Reshaped] = struct(Reshaped, integer)
READERS[Transfer] = struct(Transfer, integer, text)
READERS[Transferring] = struct(Transferring)
READERS[Backup] = struct(Backup, integer)
READERS[BackupBegun] = struct(BackupBegun, integer, integer)
READERS[BackupRead] = struct(BackupRead, integer, integer)
READERS[BackupStands] = struct(BackupStands, integer, integer, integer, integer, listed(text), listed(text), optional(integer))
READERS[BackupPart] = struct(BackupPart, data, optional(READERS[BackupStands]))
READERS[ListRefusals] = struct(ListRefusals)
READERS[RefusalView] = struct(RefusalView, integer, text, text, integer, boolean)
READERS[RefusalsListed] = struct(RefusalsListed, listed(READERS[RefusalView]))
READERS[BackupReplica] = struct(BackupReplica, integer, boolean)
READERS[Survey] = struct(Survey)
READERS[OlderNode] = struct(OlderNode, text, text)
READERS[Surveyed] = struct(Surveyed, listed(READERS[NodeStatus]), listed(READERS[OlderNode]))
READERS[Examine] = struct(Examine)
READERS[Examined] = struct(Examined, text)
READERS[NoteBackup] = struct(NoteBackup, integer)
READERS[BackupNoted] = struct(BackupNoted)
READERS[HoldMoves] = struct(HoldMoves, integer, integer)
READERS[MovesHeld] = struct(MovesHeld, listed(integer))
READERS[ShowTimeline] = struct(ShowTimeline, integer)
READERS[ClusterSample] = struct(ClusterSample, integer, integer, integer, integer, integer, integer, integer, integer, integer, integer, integer)
READERS[ClusterEvent] = struct(ClusterEvent, integer, text, text, text)
READERS[Timeline] = struct(Timeline, integer, listed(READERS[ClusterSample]), listed(READERS[ClusterEvent]))
READERS[ShowPlacement] = struct(ShowPlacement)
READERS[PlacedNode] = struct(PlacedNode, text, text, boolean, boolean, integer, integer, boolean, boolean, text)
READERS[PlacedGroup] = struct(PlacedGroup, integer, listed(text), integer, listed(text), boolean, boolean)
READERS[ReplicaMove] = struct(ReplicaMove, integer, text, text, text)
READERS[PlacementShown] = struct(PlacementShown, text, listed(READERS[PlacedNode]), listed(READERS[PlacedGroup]), optional(READERS[ReplicaMove]), listed(READERS[ReplicaMove]))
READERS[HoldPlacement] = struct(HoldPlacement, optional(text), boolean)
READERS[DrainNode] = struct(DrainNode, text, boolean)
READERS[CheckPermissions] = struct(CheckPermissions, listed(text), listed(text))
READERS[PermissionsChecked] = struct(PermissionsChecked, text, listed(text), listed(text))
READERS[IfToken] = struct(IfToken, text, integer)
READERS[JobTask] = struct(JobTask, text, boolean, boolean)
READERS[EnqueueOptions] = struct(EnqueueOptions, integer, text, text, integer, integer, integer, text, integer, optional(case), optional(READERS[JobTask]))
READERS[Enqueue] = struct(Enqueue, text, data, optional(READERS[IfToken]), optional(READERS[EnqueueOptions]))
READERS[Durability] = struct(Durability, integer, integer, integer, integer, boolean)
READERS[Enqueued] = struct(Enqueued, integer, boolean, optional(READERS[Durability]))
READERS[Dequeue] = struct(Dequeue, text, integer, integer, integer, text, integer)
READERS[Header] = struct(Header, text, text)
READERS[Attributes] = struct(Attributes, integer, text, text, listed(READERS[Header]))
READERS[DeliveryTerms] = struct(DeliveryTerms, integer, integer, optional(integer), integer, integer)
READERS[Delivery] = struct(Delivery, integer, integer, integer, data, optional(READERS[Attributes]), optional(READERS[DeliveryTerms]))
READERS[Dequeued] = struct(Dequeued, listed(READERS[Delivery]))
READERS[Ack] = struct(Ack, text, case, optional(READERS[IfToken]))
READERS[Acked] = struct(Acked, integer)
READERS[Receipt] = struct(Receipt, integer, integer)
READERS[Extend] = struct(Extend, text, READERS[Receipt], integer)
READERS[Extended] = struct(Extended, integer)
READERS[Nack] = struct(Nack, text, READERS[Receipt], optional(integer), text, boolean, optional(READERS[IfToken]))
READERS[Nacked] = struct(Nacked, case)
READERS[AckMany] = struct(AckMany, text, listed(READERS[Receipt]), optional(READERS[IfToken]))
READERS[RefusedReceipt] = struct(RefusedReceipt, integer, integer)
READERS[AckedMany] = struct(AckedMany, listed(READERS[RefusedReceipt]))
READERS[TenantWeight] = struct(TenantWeight, text, integer)
READERS[Policy] = struct(Policy, integer, case, integer, integer, integer, integer, case, case, integer, integer, integer, boolean, listed(READERS[TenantWeight]), integer)
READERS[Declare] = struct(Declare, text, READERS[Policy])
READERS[Declared] = struct(Declared, boolean)
READERS[Undeclare] = struct(Undeclare, text)
READERS[Undeclared] = struct(Undeclared, boolean)
READERS[SetFlow] = struct(SetFlow, text, case)
READERS[FlowSet] = struct(FlowSet, case)
READERS[Purge] = struct(Purge, text, optional(case))
READERS[Purged] = struct(Purged, integer, boolean)
READERS[RedriveFilter] = struct(RedriveFilter, optional(case), text, text, listed(integer))
READERS[Redrive] = struct(Redrive, text, optional(READERS[RedriveFilter]), integer, integer)
READERS[Redriven] = struct(Redriven, integer, boolean)
READERS[Peek] = struct(Peek, text, case, integer, integer)
READERS[DeadLetter] = struct(DeadLetter, case, text, integer)
READERS[Attempt] = struct(Attempt, integer, text, case, integer)
READERS[PeekedMessage] = struct(PeekedMessage, integer, data, case, integer, integer, integer, text, integer, READERS[Attributes], optional(READERS[DeadLetter]), listed(READERS[Attempt]), optional(integer))
READERS[Peeked] = struct(Peeked, listed(READERS[PeekedMessage]), boolean)
READERS[ListQueues] = struct(ListQueues, integer, text)
READERS[QueueTraffic] = struct(QueueTraffic, integer, integer, integer, integer, integer)
READERS[Failing] = struct(Failing, integer, integer, integer, text)
READERS[Looping] = struct(Looping, integer, integer, integer, text)
READERS[QueueHealth] = struct(QueueHealth, integer, optional(READERS[Failing]), optional(READERS[Looping]), optional(integer), optional(integer), text)
READERS[QueueLine] = struct(QueueLine, text, boolean, case, integer, integer, integer, integer, integer, integer, integer, integer, optional(READERS[QueueTraffic]), optional(READERS[QueueHealth]))
READERS[Queues] = struct(Queues, listed(READERS[QueueLine]), boolean)
READERS[ShowQueue] = struct(ShowQueue, text)
READERS[Rate] = struct(Rate, integer, integer)
READERS[QueueLimits] = struct(QueueLimits, optional(READERS[Rate]), integer, case, integer, integer)
READERS[MoveTask] = struct(MoveTask, integer, text, integer, integer, integer, integer, case, text, optional(text))
READERS[EndEvents] = struct(EndEvents, text, listed(case))
READERS[Profile] = struct(Profile, integer, integer, integer, listed(READERS[Header]), text, text, listed(READERS[MoveTask]), optional(READERS[EndEvents]))
READERS[QueueShown] = struct(QueueShown, READERS[QueueLine], optional(READERS[Policy]), integer, optional(READERS[QueueLimits]), optional(READERS[Profile]))
READERS[ExplainQueue] = struct(ExplainQueue, text, case)
READERS[FurtherCause] = struct(FurtherCause, text, text, integer)
READERS[ExplainedQueue] = struct(ExplainedQueue, text, listed(case), listed(READERS[FurtherCause]))
READERS[QueueReceipt] = struct(QueueReceipt, text, READERS[Receipt])
READERS[HandOff] = struct(HandOff, optional(READERS[QueueReceipt]), optional(READERS[Enqueue]), optional(case))
READERS[Release] = struct(Release, text, text, integer, data, listed(text))
READERS[Renew] = struct(Renew, text, text, integer, integer, listed(text))
READERS[HandedOff] = struct(HandedOff, optional(integer), optional(READERS[Enqueued]))
READERS[Subscribe] = struct(Subscribe, text, text, integer, integer)
READERS[Subscribed] = struct(Subscribed, integer)
READERS[Credit] = struct(Credit, integer, integer)
READERS[Credited] = struct(Credited, integer)
READERS[Unsubscribe] = struct(Unsubscribe, integer)
READERS[Unsubscribed] = struct(Unsubscribed)
READERS[GiveBack] = struct(GiveBack, text, listed(READERS[Receipt]))
READERS[GivenBack] = struct(GivenBack, listed(READERS[RefusedReceipt]))
READERS[Fence] = struct(Fence, text, integer)
READERS[Transact] = struct(Transact, optional(READERS[QueueReceipt]), optional(READERS[QueueReceipt]), optional(READERS[Enqueue]), listed(READERS[Header]), optional(case), optional(READERS[Fence]), optional(case))
READERS[Put] = struct(Put, text, data, case, integer, boolean, text, integer, optional(READERS[IfToken]))
READERS[Version] = struct(Version, integer, integer)
READERS[Delete] = struct(Delete, text, case, boolean, optional(READERS[IfToken]))
READERS[Add] = struct(Add, text, integer, boolean, optional(READERS[IfToken]))
READERS[Fenced] = struct(Fenced, integer)
READERS[Transacted] = struct(Transacted, optional(integer), optional(READERS[Enqueued]), optional(READERS[Fenced]), optional(READERS[Version]), optional(integer))
READERS[Repartition] = struct(Repartition, text, case)
READERS[Repartitioned] = struct(Repartitioned, integer, integer, integer)
READERS[Unique] = struct(Unique, text, boolean, integer)
READERS[Join] = struct(Join, integer, case, case, integer)
READERS[Member] = struct(Member, text, integer, integer)
READERS[Submit] = struct(Submit, READERS[Enqueue], listed(READERS[Header]), optional(READERS[QueueReceipt]), optional(READERS[Unique]), integer, optional(READERS[Join]), optional(READERS[Member]))
READERS[Submitted] = struct(Submitted, integer, boolean, boolean, integer)
READERS[ShowJob] = struct(ShowJob, text, case, integer, boolean, boolean)
READERS[JoinLine] = struct(JoinLine, integer, integer, integer, integer, integer)
READERS[JobPlace] = struct(JobPlace, text, integer)
READERS[JobMoves] = struct(JobMoves, optional(READERS[JobPlace]), listed(READERS[JobPlace]))
READERS[LargeValue] = struct(LargeValue, integer, integer)
READERS[StepLine] = struct(StepLine, text, case, case, text, integer, integer, optional(READERS[JobPlace]), text, optional(READERS[LargeValue]))
READERS[JobRun] = struct(JobRun, optional(READERS[DeliveryTerms]), listed(READERS[StepLine]), optional(integer))
READERS[JobShown] = struct(JobShown, integer, case, text, optional(READERS[PeekedMessage]), text, integer, optional(READERS[JoinLine]), optional(integer), optional(READERS[JobMoves]), optional(READERS[JobRun]), optional(data))
READERS[CancelJob] = struct(CancelJob, text, case)
READERS[JobCancelled] = struct(JobCancelled, integer, case)
READERS[RunJob] = struct(RunJob, text, case)
READERS[JobReadied] = struct(JobReadied, integer, case)
READERS[ListMembers] = struct(ListMembers, text, integer, integer)
READERS[MemberLine] = struct(MemberLine, integer, text, integer, case)
READERS[Members] = struct(Members, listed(READERS[MemberLine]), boolean)
READERS[Amend] = struct(Amend, text, listed(case), optional(case))
READERS[Amended] = struct(Amended, boolean, READERS[Policy], READERS[QueueLimits])
READERS[Snooze] = struct(Snooze, text, READERS[Receipt], integer, boolean)
READERS[Snoozed] = struct(Snoozed, optional(case))
READERS[Hold] = struct(Hold, text, case, text, integer)
READERS[Held] = struct(Held, integer)
READERS[DeleteQueue] = struct(DeleteQueue, text, optional(case), boolean, boolean)
READERS[QueueDeleted] = struct(QueueDeleted, boolean, integer)
READERS[Timing] = struct(Timing, text, text, integer)
READERS[Schedule] = struct(Schedule, READERS[Timing], data, listed(READERS[Header]), optional(READERS[EnqueueOptions]), integer, case, boolean, text)
READERS[PutSchedule] = struct(PutSchedule, text, text, READERS[Schedule])
READERS[SchedulePut] = struct(SchedulePut, boolean, boolean)
READERS[ChangeSchedule] = struct(ChangeSchedule, text, text, case)
READERS[ScheduleChanged] = struct(ScheduleChanged, boolean)
READERS[ShowSchedule] = struct(ShowSchedule, text, text)
READERS[Runs] = struct(Runs, integer, integer, integer, integer, integer, text, boolean)
READERS[ScheduleWindow] = struct(ScheduleWindow, integer, integer, integer)
READERS[ScheduleLine] = struct(ScheduleLine, text, text, READERS[Timing], text, boolean, integer, READERS[Runs], optional(READERS[ScheduleWindow]), boolean)
READERS[ScheduleShown] = struct(ScheduleShown, READERS[ScheduleLine], READERS[Schedule], listed(integer))
READERS[ListSchedules] = struct(ListSchedules, integer, text, text, text, text)
READERS[Schedules] = struct(Schedules, listed(READERS[ScheduleLine]), boolean)
READERS[BatchJob] = struct(BatchJob, optional(READERS[Unique]), integer, optional(READERS[Join]), optional(READERS[Member]))
READERS[BatchMessage] = struct(BatchMessage, data, listed(READERS[Header]), optional(READERS[EnqueueOptions]), optional(READERS[BatchJob]))
READERS[EnqueueBatch] = struct(EnqueueBatch, text, listed(READERS[BatchMessage]), boolean, optional(READERS[IfToken]), optional(READERS[QueueReceipt]), optional(case), text)
READERS[MatchedMessage] = struct(MatchedMessage, integer, READERS[Submitted])
READERS[RefusedMessages] = struct(RefusedMessages, integer, integer, READERS[Error])
READERS[EnqueuedBatch] = struct(EnqueuedBatch, integer, listed(READERS[MatchedMessage]), listed(READERS[RefusedMessages]), optional(READERS[Durability]))
READERS[AckBatch] = struct(AckBatch, text, listed(READERS[Receipt]), boolean, optional(READERS[IfToken]), boolean)
READERS[AckedBatch] = struct(AckedBatch, listed(READERS[RefusedMessages]))
READERS[AckAndDequeue] = struct(AckAndDequeue, READERS[AckBatch], READERS[Dequeue])
READERS[AckedAndDequeued] = struct(AckedAndDequeued, READERS[AckedBatch], listed(READERS[Delivery]))
READERS[RankPlace] = struct(RankPlace, integer, text)
READERS[RankQueues] = struct(RankQueues, integer, optional(case), text, case, boolean, optional(READERS[RankPlace]), integer, text, integer)
READERS[RankedQueue] = struct(RankedQueue, integer, READERS[QueueLine])
READERS[QueueRanking] = struct(QueueRanking, listed(READERS[RankedQueue]), boolean, integer, READERS[QueueLine], text, integer)
READERS[CountDead] = struct(CountDead, text)
READERS[DeadGroup] = struct(DeadGroup, case, text, integer, integer, listed(integer))
READERS[DeadCounted] = struct(DeadCounted, listed(READERS[DeadGroup]), boolean)
READERS[FindDead] = struct(FindDead, text, optional(case), optional(text), integer, integer)
READERS[DeadFound] = struct(DeadFound, listed(integer), optional(integer))
READERS[RedriveNoted] = struct(RedriveNoted, READERS[Redrive], text)
READERS[NotedRedriven] = struct(NotedRedriven, integer, boolean)
READERS[ListConsumers] = struct(ListConsumers, text)
READERS[ConsumerLine] = struct(ConsumerLine, text, integer, integer)
READERS[Consumers] = struct(Consumers, listed(READERS[ConsumerLine]), boolean)
READERS[MessageFilter] = struct(MessageFilter, optional(case), listed(integer), text, text, text, text, text, text, optional(case))
READERS[SearchPlace] = struct(SearchPlace, integer, integer)
READERS[Moment] = struct(Moment, integer, integer)
READERS[SearchMessages] = struct(SearchMessages, text, READERS[MessageFilter], case, optional(READERS[SearchPlace]), optional(READERS[Moment]), integer, optional(integer))
READERS[MessageFailure] = struct(MessageFailure, text, integer)
READERS[StepWait] = struct(StepWait, text, text, integer)
READERS[FoundMessage] = struct(FoundMessage, READERS[PeekedMessage], READERS[SearchPlace], boolean, text, text, optional(READERS[MessageFailure]), optional(READERS[StepWait]))
READERS[CauseGroup] = struct(CauseGroup, text, integer, integer, READERS[MessageFailure], integer)
READERS[Pick] = struct(Pick, integer, integer, case)
READERS[MessagesFound] = struct(MessagesFound, listed(READERS[FoundMessage]), listed(READERS[CauseGroup]), listed(READERS[Pick]), integer, integer, integer, optional(READERS[SearchPlace]), READERS[Moment])
READERS[RetryPace] = struct(RetryPace, integer, integer, boolean)
READERS[ChangeMessages] = struct(ChangeMessages, text, listed(READERS[Pick]), optional(READERS[RetryPace]), boolean)
READERS[MessagesChanged] = struct(MessagesChanged, integer)
READERS[ShowHistory] = struct(ShowHistory, text, boolean)
READERS[TrafficSample] = struct(TrafficSample, integer, integer, integer, integer)
READERS[FinishedJob] = struct(FinishedJob, integer, text, case, integer, optional(integer), integer, integer)
READERS[TaskFigures] = struct(TaskFigures, text, integer, integer, integer, integer, integer, integer)
READERS[QueueHistory] = struct(QueueHistory, integer, integer, listed(READERS[TrafficSample]), listed(READERS[FinishedJob]), listed(READERS[TaskFigures]))
READERS[Receive] = struct(Receive, READERS[Dequeue], optional(case), boolean, boolean, text)
READERS[MessageDates] = struct(MessageDates, integer, integer, integer)
READERS[ReceivedMessages] = struct(ReceivedMessages, listed(READERS[Delivery]), listed(READERS[MessageDates]), integer)
READERS[NewTimeout] = struct(NewTimeout, READERS[Receipt], integer)
READERS[Retime] = struct(Retime, text, listed(READERS[NewTimeout]))
READERS[Retimed] = struct(Retimed, listed(READERS[RefusedMessages]))
READERS[StartMove] = struct(StartMove, text, text, integer)
READERS[MoveStarted] = struct(MoveStarted, integer)
READERS[CancelMove] = struct(CancelMove, text, integer)
READERS[MoveCancelled] = struct(MoveCancelled, integer)
READERS[ListSources] = struct(ListSources, integer, text, text)
READERS[Sources] = struct(Sources, listed(text), boolean)
READERS[StartMoveByCause] = struct(StartMoveByCause, READERS[StartMove], text)
READERS[MoveByCauseStarted] = struct(MoveByCauseStarted, integer)
READERS[TakeStep] = struct(TakeStep, text, READERS[Receipt], text, case)
READERS[JobSteps] = struct(JobSteps, text, listed(READERS[StepLine]), boolean)
READERS[Signal] = struct(Signal, text, case, text, text)
READERS[Signalled] = struct(Signalled, integer, boolean, boolean)
READERS[SubmitFenced] = struct(SubmitFenced, READERS[Submit], READERS[Fence])
READERS[FencedSubmitted] = struct(FencedSubmitted, READERS[Submitted])
READERS[PutScheduleWithin] = struct(PutScheduleWithin, READERS[PutSchedule], READERS[ScheduleWindow])
READERS[SchedulePutWithin] = struct(SchedulePutWithin, READERS[SchedulePut])
READERS[SendJob] = struct(SendJob, READERS[Submit], optional(READERS[Fence]), boolean, integer, boolean)
READERS[JobSent] = struct(JobSent, READERS[Submitted], optional(READERS[Durability]))
READERS[Decline] = struct(Decline, text, READERS[Receipt], text, boolean)
READERS[Declined] = struct(Declined, case, integer, boolean)
READERS[ShowJobs] = struct(ShowJobs, text, listed(integer), boolean)
READERS[JobBrief] = struct(JobBrief, case, case, boolean)
READERS[JobsShown] = struct(JobsShown, listed(READERS[JobBrief]))
READERS[StartMoveBySource] = struct(StartMoveBySource, READERS[StartMove], text, optional(text))
READERS[MoveBySourceStarted] = struct(MoveBySourceStarted, integer)
READERS[DeclareTopic] = struct(DeclareTopic, text, optional(boolean))
READERS[TopicDeclared] = struct(TopicDeclared, boolean)
READERS[SubscribeQueue] = struct(SubscribeQueue, text, text, listed(text), integer, boolean)
READERS[QueueSubscribed] = struct(QueueSubscribed, boolean)
READERS[UnsubscribeQueue] = struct(UnsubscribeQueue, text, text, boolean)
READERS[QueueUnsubscribed] = struct(QueueUnsubscribed, boolean, integer)
READERS[ShowTopic] = struct(ShowTopic, text)
READERS[TopicLine] = struct(TopicLine, text, integer, integer, integer, integer)
READERS[SubscriptionLine] = struct(SubscriptionLine, text, listed(text), optional(integer), boolean, integer, integer, text)
READERS[TopicShown] = struct(TopicShown, READERS[TopicLine], listed(READERS[SubscriptionLine]))
READERS[ListTopics] = struct(ListTopics, integer, text, text)
READERS[Topics] = struct(Topics, listed(READERS[TopicLine]), boolean)
READERS[ListLosses] = struct(ListLosses, integer, text, text)
READERS[Loss] = struct(Loss, text, text, integer, integer, integer, text)
READERS[Losses] = struct(Losses, listed(READERS[Loss]), boolean)
READERS[UpdateSteps] = struct(UpdateSteps, text, READERS[Receipt], case)
READERS[StepFailure] = struct(StepFailure, text, text, integer, integer, case)
READERS[StepName] = struct(StepName, case, text)
READERS[StepEntry] = struct(StepEntry, READERS[StepLine], integer, boolean, boolean, boolean, boolean)
READERS[StepHistory] = struct(StepHistory, text, boolean, listed(READERS[StepEntry]), integer)
READERS[Publish] = struct(Publish, READERS[EnqueueBatch])
READERS[PublishedBatch] = struct(PublishedBatch, READERS[EnqueuedBatch], listed(integer))
READERS[DescribeTopic] = struct(DescribeTopic, text)
READERS[TopicDescribed] = struct(TopicDescribed, READERS[TopicShown], boolean, integer, boolean)
READERS[ListFeeds] = struct(ListFeeds, integer, text, text)
READERS[Feed] = struct(Feed, text, text, integer, text)
READERS[Feeds] = struct(Feeds, listed(READERS[Feed]), boolean)
READERS[SetRetention] = struct(SetRetention, integer, text, optional(integer), optional(boolean), optional(boolean), boolean)
READERS[RetentionSet] = struct(RetentionSet)
READERS[EraseHistory] = struct(EraseHistory, text, optional(integer), integer, boolean)
READERS[HistoryErased] = struct(HistoryErased)
READERS[AttemptReport] = struct(AttemptReport, READERS[Receipt], text, text, text, text, text, integer, integer, text)
READERS[ReportAttempts] = struct(ReportAttempts, text, listed(READERS[AttemptReport]))
READERS[AttemptsReported] = struct(AttemptsReported)
READERS[ShowRetention] = struct(ShowRetention, integer, text)
READERS[Retention] = struct(Retention, integer, boolean, boolean, integer)
READERS[ShowTasks] = struct(ShowTasks, text)
READERS[TaskSample] = struct(TaskSample, integer, integer, integer, integer, integer, integer, integer)
READERS[TaskTraffic] = struct(TaskTraffic, text, boolean, integer, listed(READERS[TaskSample]), listed(READERS[AttemptReport]))
READERS[TasksShown] = struct(TasksShown, integer, integer, listed(READERS[TaskTraffic]))
READERS[JobFilter] = struct(JobFilter, text, listed(integer), text, text, text, text, text, integer, integer, optional(case), integer, integer, text)
READERS[SearchJobs] = struct(SearchJobs, READERS[JobFilter], text, integer)
READERS[AttemptRecord] = struct(AttemptRecord, text, integer, integer, text, text, text, text)
READERS[StepRecord] = struct(StepRecord, text, case, case, text, integer, integer, integer, optional(READERS[JobPlace]))
READERS[JobRecord] = struct(JobRecord, text, integer, text, text, text, text, text, text, text, text, text, text, text, text, text, integer, integer, integer, listed(READERS[AttemptRecord]), listed(READERS[StepRecord]), optional(READERS[JobPlace]), listed(READERS[JobPlace]), listed(READERS[JobPlace]), optional(READERS[JobPlace]), boolean, boolean, listed(text), optional(integer))
READERS[Unsearched] = struct(Unsearched, integer, integer)
READERS[JobsFound] = struct(JobsFound, listed(READERS[JobRecord]), text, integer, optional(READERS[Unsearched]))
READERS[ShowJobRecord] = struct(ShowJobRecord, text, integer)
READERS[JobRecordShown] = struct(JobRecordShown, optional(READERS[JobRecord]), integer)
READERS[RunningJob] = struct(RunningJob, text, integer, text, integer)
READERS[WorkerProcess] = struct(WorkerProcess, text, text, text, listed(text), integer, integer, listed(READERS[RunningJob]))
READERS[AnnounceWorker] = struct(AnnounceWorker, READERS[WorkerProcess], boolean)
READERS[WorkerAnnounced] = struct(WorkerAnnounced)
READERS[ListWorkers] = struct(ListWorkers, text)
READERS[ListedWorker] = struct(ListedWorker, READERS[WorkerProcess], text, integer)
READERS[Workers] = struct(Workers, listed(READERS[ListedWorker]), boolean)
READERS[ResumeSteps] = struct(ResumeSteps, text, READERS[Receipt], text, integer)
READERS[StepsResumed] = struct(StepsResumed, READERS[StepHistory], integer, text, optional(integer))
READERS[BeginCall] = struct(BeginCall, text, READERS[Receipt], text, optional(READERS[Submit]), boolean, boolean, text, boolean, optional(READERS[JobPlace]))
READERS[Inherited] = struct(Inherited, text, integer)
READERS[CallBegun] = struct(CallBegun, READERS[StepLine], boolean, boolean, integer, READERS[Inherited])
READERS[SaveProgress] = struct(SaveProgress, text, READERS[Receipt], data, integer, integer, optional(text))
READERS[ProgressSaved] = struct(ProgressSaved)
READERS[NewEvent] = struct(NewEvent, text, text)
READERS[EmitEvents] = struct(EmitEvents, text, READERS[Receipt], listed(READERS[NewEvent]), optional(integer), integer)
READERS[EventsEmitted] = struct(EventsEmitted, integer)
READERS[ReadJobValue] = struct(ReadJobValue, text, integer, case, integer, boolean)
READERS[JobValueRead] = struct(JobValueRead, optional(data), case, listed(READERS[JobPlace]), optional(READERS[JobPlace]))
READERS[ReadEvents] = struct(ReadEvents, text, integer, integer, integer, boolean)
READERS[JobEvent] = struct(JobEvent, integer, text, text, boolean)
READERS[EventsRead] = struct(EventsRead, listed(READERS[JobEvent]), integer, integer, boolean, case, text, optional(READERS[JobPlace]))
READERS[CallJob] = struct(CallJob, text, READERS[Receipt], text, READERS[Submit], boolean, boolean)
READERS[JobCalled] = struct(JobCalled, READERS[StepLine])
READERS[MapJobs] = struct(MapJobs, text, READERS[Receipt], text, text, integer, integer, listed(READERS[BatchMessage]), integer, boolean)
READERS[JobsMapped] = struct(JobsMapped, READERS[StepLine], optional(integer))
READERS[OpenMap] = struct(OpenMap, text, text, integer, integer, boolean)
READERS[MapOpened] = struct(MapOpened, integer, integer, integer)
READERS[FinishItems] = struct(FinishItems, text, listed(READERS[Receipt]), listed(text))
READERS[ItemsFinished] = struct(ItemsFinished, listed(READERS[RefusedMessages]))
READERS[ShowChildren] = struct(ShowChildren, text, listed(integer), boolean, boolean, boolean)
READERS[Child] = struct(Child, text, integer, text, optional(integer), case, text, integer, READERS[JoinLine], boolean, boolean, boolean)
READERS[ChildrenShown] = struct(ChildrenShown, listed(READERS[Child]), listed(READERS[Child]), integer, listed(READERS[JobPlace]), boolean)
READERS[EraseJobs] = struct(EraseJobs, text, optional(integer), text)
READERS[JobsErased] = struct(JobsErased, listed(READERS[JobPlace]), listed(text), integer, boolean, integer, text)
READERS[RerunJob] = struct(RerunJob, text, integer, text)
READERS[JobRerun] = struct(JobRerun, optional(READERS[JobPlace]), boolean, READERS[JobPlace], boolean)
READERS[ListRetentions] = struct(ListRetentions)
READERS[RetentionLine] = struct(RetentionLine, text, optional(integer), optional(boolean), optional(boolean))
READERS[Retentions] = struct(Retentions, listed(READERS[RetentionLine]))
READERS[Acquire] = struct(Acquire, text, text, integer, case, integer, listed(text), integer, boolean, integer, data)
READERS[Previous] = struct(Previous, text, case, text, integer, data)
READERS[Granted] = struct(Granted, integer, integer, integer, listed(READERS[Previous]))
READERS[Released] = struct(Released, boolean, integer)
READERS[Inspect] = struct(Inspect, text)
READERS[Inspected] = struct(Inspected, text, integer)
READERS[Cancel] = struct(Cancel, text, integer, text, boolean, listed(text))
READERS[Cancelled] = struct(Cancelled, boolean, integer)
READERS[ForceRelease] = struct(ForceRelease, text)
READERS[ForceReleased] = struct(ForceReleased, listed(text), integer)
READERS[ExplainLock] = struct(ExplainLock, text)
READERS[HolderView] = struct(HolderView, text, integer, case, integer, integer, integer, integer, data, text)
READERS[WaiterView] = struct(WaiterView, text, case, integer, integer, listed(text), text)
READERS[LockExplained] = struct(LockExplained, integer, listed(READERS[HolderView]), integer, listed(READERS[WaiterView]), integer, integer, optional(READERS[Previous]))
READERS[ExplainClient] = struct(ExplainClient, integer, text)
READERS[ClientHold] = struct(ClientHold, text, READERS[HolderView], integer)
READERS[ClientWait] = struct(ClientWait, text, READERS[WaiterView], listed(text), listed(READERS[HolderView]), integer)
READERS[ClientExplained] = struct(ClientExplained, listed(READERS[ClientHold]), listed(READERS[ClientWait]))
READERS[ListLocks] = struct(ListLocks, integer, text, text)
READERS[LockView] = struct(LockView, text, optional(READERS[HolderView]), integer, integer, integer)
READERS[LockPage] = struct(LockPage, listed(READERS[LockView]), boolean)
READERS[Observe] = struct(Observe, text, integer)
READERS[Observed] = struct(Observed, text, integer, data)
READERS[FenceFor] = struct(FenceFor, text, integer, integer)
READERS[FencedFor] = struct(FencedFor, integer)
READERS[Unfence] = struct(Unfence, text, integer)
READERS[Unfenced] = struct(Unfenced, integer)
READERS[UnfencePrefix] = struct(UnfencePrefix, integer, text)
READERS[PrefixUnfenced] = struct(PrefixUnfenced, integer, boolean)
READERS[ListFences] = struct(ListFences, integer, text, text)
READERS[FenceView] = struct(FenceView, text, integer, integer, text)
READERS[FencePage] = struct(FencePage, listed(READERS[FenceView]), boolean)
READERS[HoldAtLeast] = struct(HoldAtLeast, text, text, integer, integer, listed(text))
READERS[HeldAtLeast] = struct(HeldAtLeast)
READERS[ForceReleaseSeen] = struct(ForceReleaseSeen, text, integer)
READERS[SeenReleased] = struct(SeenReleased, listed(text), integer, integer)
READERS[KeepPlace] = struct(KeepPlace, text, text, integer)
READERS[PlaceKept] = struct(PlaceKept, boolean)
READERS[AcquireInLine] = struct(AcquireInLine, READERS[Acquire], integer)
READERS[Get] = struct(Get, text)
READERS[Got] = struct(Got, optional(data), READERS[Version], case, case, text)
READERS[Written] = struct(Written, READERS[Version])
READERS[WriteBack] = struct(WriteBack, text)
READERS[WrittenBack] = struct(WrittenBack, case)
READERS[WriteBackAll] = struct(WriteBackAll, integer)
READERS[AllWrittenBack] = struct(AllWrittenBack, integer)
READERS[Added] = struct(Added, integer, READERS[Version])
READERS[GetOrFill] = struct(GetOrFill, text, integer)
READERS[Filling] = struct(Filling, optional(READERS[Got]), integer)
READERS[MultiGet] = struct(MultiGet, listed(text))
READERS[MultiGot] = struct(MultiGot, listed(result(READERS[Got], READERS[Error])))
READERS[MultiPut] = struct(MultiPut, listed(READERS[Put]))
READERS[MultiWritten] = struct(MultiWritten, listed(result(READERS[Written], READERS[Error])))
READERS[ListKeys] = struct(ListKeys, integer, text, text)
READERS[Keys] = struct(Keys, listed(text), boolean)
READERS[DeletePrefix] = struct(DeletePrefix, text)
READERS[DeletedPrefix] = struct(DeletedPrefix, integer)
READERS[Explain] = struct(Explain, text)
READERS[Transition] = struct(Transition, integer, text, text, text)
READERS[HomeView] = struct(HomeView, optional(READERS[Version]), integer, text, text, boolean, listed(text), text, integer, integer, integer, boolean)
READERS[Explained] = struct(Explained, text, integer, text, optional(READERS[Version]), boolean, integer, integer, listed(READERS[Transition]), optional(READERS[HomeView]))
READERS[Evacuate] = struct(Evacuate, integer, text)
READERS[Evacuated] = struct(Evacuated, integer)
READERS[GetCopy] = struct(GetCopy, text, integer)
READERS[CopyLease] = struct(CopyLease, integer, integer, integer)
READERS[CopyGot] = struct(CopyGot, READERS[Got], optional(READERS[CopyLease]))
READERS[KeepCopies] = struct(KeepCopies, integer, integer, integer)
READERS[CopiesKept] = struct(CopiesKept, optional(READERS[CopyLease]))
READERS[DropCopies] = struct(DropCopies, integer, integer, integer)
READERS[CopiesDropped] = struct(CopiesDropped)
READERS[AddExpiring] = struct(AddExpiring, text, integer, integer, optional(READERS[IfToken]))
READERS[WriteKeys] = struct(WriteKeys, listed(case), boolean, boolean)
READERS[KeysWritten] = struct(KeysWritten, listed(result(READERS[Written], READERS[Error])))
READERS[EndFills] = struct(EndFills, integer, text, text)
READERS[ReportCopies] = struct(ReportCopies, integer, integer, listed(text), integer, integer)
READERS[CopiesReported] = struct(CopiesReported)
READERS[GetTtl] = struct(GetTtl, text)
READERS[TtlGot] = struct(TtlGot, optional(READERS[Version]), integer, boolean)
READERS[SetTtl] = struct(SetTtl, text, integer, optional(READERS[Version]), optional(READERS[IfToken]))
READERS[PutEphemeral] = struct(PutEphemeral, text, data, READERS[IfToken], case, text)
READERS[WatchKey] = struct(WatchKey, text, optional(READERS[Version]), integer)
READERS[KeyWatched] = struct(KeyWatched, optional(READERS[Got]))
READERS[WriteKey] = struct(WriteKey, case, boolean, boolean, optional(READERS[QueueReceipt]), boolean)
READERS[KeyWritten] = struct(KeyWritten, READERS[Version], optional(integer))
READERS[ListOwnersAway] = struct(ListOwnersAway, integer, boolean)
READERS[OwnerAway] = struct(OwnerAway, text, integer, listed(text))
READERS[OwnersAway] = struct(OwnersAway, listed(READERS[OwnerAway]))
READERS[ReleaseKeys] = struct(ReleaseKeys, integer, text, integer)
READERS[LeaveRedis] = struct(LeaveRedis, integer, case)
READERS[LeaveProgress] = struct(LeaveProgress, boolean, integer, integer)
READERS[WatchPrefix] = struct(WatchPrefix, text, optional(integer), integer)
READERS[PrefixWatched] = struct(PrefixWatched, listed(text), integer)
READERS[ReadVersions] = struct(ReadVersions, integer, listed(text))
READERS[VersionsRead] = struct(VersionsRead, listed(optional(READERS[Version])))
READERS[Pushed] = struct(Pushed, integer, listed(READERS[Delivery]), optional(READERS[Error]))
READERS[CopiesGone] = struct(CopiesGone, integer, integer, listed(text))


class Command(NamedTuple):
    """A command of the contract's table."""

    code: int
    name: str
    about: str
    repeat: Literal["Freely", "InSession", "Never"]


COMMANDS: dict[type, Command] = {
    Status: Command(0x0101, "Status", "cluster", "Freely"),
    OpenSession: Command(0x0102, "OpenSession", "cluster", "Freely"),
    KeepAlive: Command(0x0103, "KeepAlive", "cluster", "Freely"),
    Reshape: Command(0x0104, "Reshape", "cluster", "InSession"),
    Transfer: Command(0x0105, "Transfer", "cluster", "Freely"),
    Backup: Command(0x0106, "Backup", "cluster", "Freely"),
    BackupRead: Command(0x0107, "BackupRead", "cluster", "Freely"),
    ListRefusals: Command(0x0108, "ListRefusals", "cluster", "Freely"),
    BackupReplica: Command(0x0109, "BackupReplica", "cluster", "Freely"),
    Survey: Command(0x010a, "Survey", "cluster", "Freely"),
    Examine: Command(0x010b, "Examine", "cluster", "Freely"),
    NoteBackup: Command(0x010c, "NoteBackup", "cluster", "Freely"),
    HoldMoves: Command(0x010d, "HoldMoves", "cluster", "Freely"),
    ShowTimeline: Command(0x010e, "ShowTimeline", "cluster", "Freely"),
    ShowPlacement: Command(0x010f, "ShowPlacement", "cluster", "Freely"),
    HoldPlacement: Command(0x0110, "HoldPlacement", "cluster", "InSession"),
    DrainNode: Command(0x0111, "DrainNode", "cluster", "InSession"),
    CheckPermissions: Command(0x0112, "CheckPermissions", "cluster", "Freely"),
    Enqueue: Command(0x0201, "Enqueue", "queue", "InSession"),
    Dequeue: Command(0x0202, "Dequeue", "queue", "InSession"),
    Ack: Command(0x0203, "Ack", "queue", "InSession"),
    Extend: Command(0x0204, "Extend", "queue", "InSession"),
    Nack: Command(0x0205, "Nack", "queue", "InSession"),
    AckMany: Command(0x0206, "AckMany", "queue", "InSession"),
    Declare: Command(0x0207, "Declare", "queue", "InSession"),
    Undeclare: Command(0x0208, "Undeclare", "queue", "InSession"),
    SetFlow: Command(0x0209, "SetFlow", "queue", "InSession"),
    Purge: Command(0x020a, "Purge", "queue", "InSession"),
    Redrive: Command(0x020b, "Redrive", "queue", "InSession"),
    Peek: Command(0x020c, "Peek", "queue", "Freely"),
    ListQueues: Command(0x020d, "ListQueues", "queue", "Freely"),
    ShowQueue: Command(0x020e, "ShowQueue", "queue", "Freely"),
    ExplainQueue: Command(0x020f, "ExplainQueue", "queue", "Freely"),
    HandOff: Command(0x0210, "HandOff", "queue", "InSession"),
    Subscribe: Command(0x0211, "Subscribe", "queue", "Never"),
    Credit: Command(0x0212, "Credit", "queue", "Never"),
    Unsubscribe: Command(0x0213, "Unsubscribe", "queue", "Never"),
    GiveBack: Command(0x0214, "GiveBack", "queue", "InSession"),
    Transact: Command(0x0215, "Transact", "queue", "InSession"),
    Repartition: Command(0x0216, "Repartition", "queue", "InSession"),
    Submit: Command(0x0217, "Submit", "queue", "InSession"),
    ShowJob: Command(0x0218, "ShowJob", "queue", "Freely"),
    CancelJob: Command(0x0219, "CancelJob", "queue", "InSession"),
    RunJob: Command(0x021a, "RunJob", "queue", "InSession"),
    ListMembers: Command(0x021b, "ListMembers", "queue", "Freely"),
    Amend: Command(0x021c, "Amend", "queue", "InSession"),
    Snooze: Command(0x021d, "Snooze", "queue", "InSession"),
    Hold: Command(0x021e, "Hold", "queue", "InSession"),
    DeleteQueue: Command(0x021f, "DeleteQueue", "queue", "InSession"),
    PutSchedule: Command(0x0220, "PutSchedule", "queue", "InSession"),
    ChangeSchedule: Command(0x0221, "ChangeSchedule", "queue", "InSession"),
    ShowSchedule: Command(0x0222, "ShowSchedule", "queue", "Freely"),
    ListSchedules: Command(0x0223, "ListSchedules", "queue", "Freely"),
    EnqueueBatch: Command(0x0224, "EnqueueBatch", "queue", "InSession"),
    AckBatch: Command(0x0225, "AckBatch", "queue", "InSession"),
    AckAndDequeue: Command(0x0226, "AckAndDequeue", "queue", "InSession"),
    RankQueues: Command(0x0230, "RankQueues", "queue", "Freely"),
    CountDead: Command(0x0231, "CountDead", "queue", "Freely"),
    FindDead: Command(0x0232, "FindDead", "queue", "Freely"),
    RedriveNoted: Command(0x0233, "RedriveNoted", "queue", "InSession"),
    ListConsumers: Command(0x0234, "ListConsumers", "queue", "Freely"),
    SearchMessages: Command(0x0235, "SearchMessages", "queue", "Freely"),
    ChangeMessages: Command(0x0236, "ChangeMessages", "queue", "InSession"),
    ShowHistory: Command(0x0237, "ShowHistory", "queue", "Freely"),
    Receive: Command(0x0240, "Receive", "queue", "InSession"),
    Retime: Command(0x0241, "Retime", "queue", "InSession"),
    StartMove: Command(0x0242, "StartMove", "queue", "InSession"),
    CancelMove: Command(0x0243, "CancelMove", "queue", "InSession"),
    ListSources: Command(0x0245, "ListSources", "queue", "Freely"),
    StartMoveByCause: Command(0x0248, "StartMoveByCause", "queue", "InSession"),
    TakeStep: Command(0x0249, "TakeStep", "queue", "InSession"),
    Signal: Command(0x024a, "Signal", "queue", "InSession"),
    SubmitFenced: Command(0x024b, "SubmitFenced", "queue", "InSession"),
    PutScheduleWithin: Command(0x024c, "PutScheduleWithin", "queue", "InSession"),
    SendJob: Command(0x024d, "SendJob", "queue", "InSession"),
    Decline: Command(0x024e, "Decline", "queue", "InSession"),
    ShowJobs: Command(0x024f, "ShowJobs", "queue", "Freely"),
    StartMoveBySource: Command(0x0252, "StartMoveBySource", "queue", "InSession"),
    DeclareTopic: Command(0x0253, "DeclareTopic", "queue", "InSession"),
    SubscribeQueue: Command(0x0254, "SubscribeQueue", "queue", "InSession"),
    UnsubscribeQueue: Command(0x0255, "UnsubscribeQueue", "queue", "InSession"),
    ShowTopic: Command(0x0256, "ShowTopic", "queue", "Freely"),
    ListTopics: Command(0x0257, "ListTopics", "queue", "Freely"),
    ListLosses: Command(0x0258, "ListLosses", "queue", "Freely"),
    UpdateSteps: Command(0x0259, "UpdateSteps", "queue", "InSession"),
    Publish: Command(0x025a, "Publish", "queue", "InSession"),
    DescribeTopic: Command(0x025b, "DescribeTopic", "queue", "Freely"),
    ListFeeds: Command(0x025c, "ListFeeds", "queue", "Freely"),
    SetRetention: Command(0x0260, "SetRetention", "queue", "InSession"),
    EraseHistory: Command(0x0261, "EraseHistory", "queue", "InSession"),
    ReportAttempts: Command(0x0262, "ReportAttempts", "queue", "InSession"),
    ShowRetention: Command(0x0263, "ShowRetention", "queue", "Freely"),
    ShowTasks: Command(0x0264, "ShowTasks", "queue", "Freely"),
    SearchJobs: Command(0x0265, "SearchJobs", "queue", "Freely"),
    ShowJobRecord: Command(0x0266, "ShowJobRecord", "queue", "Freely"),
    AnnounceWorker: Command(0x0267, "AnnounceWorker", "queue", "Freely"),
    ListWorkers: Command(0x0268, "ListWorkers", "queue", "Freely"),
    ResumeSteps: Command(0x0270, "ResumeSteps", "queue", "Freely"),
    BeginCall: Command(0x0271, "BeginCall", "queue", "Freely"),
    SaveProgress: Command(0x0272, "SaveProgress", "queue", "Freely"),
    EmitEvents: Command(0x0273, "EmitEvents", "queue", "InSession"),
    ReadJobValue: Command(0x0274, "ReadJobValue", "queue", "Freely"),
    ReadEvents: Command(0x0275, "ReadEvents", "queue", "Freely"),
    CallJob: Command(0x0276, "CallJob", "queue", "Freely"),
    MapJobs: Command(0x0277, "MapJobs", "queue", "Freely"),
    OpenMap: Command(0x0278, "OpenMap", "queue", "Freely"),
    FinishItems: Command(0x0279, "FinishItems", "queue", "InSession"),
    ShowChildren: Command(0x027a, "ShowChildren", "queue", "Freely"),
    EraseJobs: Command(0x027b, "EraseJobs", "queue", "Freely"),
    RerunJob: Command(0x027c, "RerunJob", "queue", "Freely"),
    ListRetentions: Command(0x027d, "ListRetentions", "queue", "Freely"),
    Acquire: Command(0x0301, "Acquire", "lock", "InSession"),
    Release: Command(0x0302, "Release", "lock", "InSession"),
    Renew: Command(0x0303, "Renew", "lock", "InSession"),
    Inspect: Command(0x0304, "Inspect", "lock", "Freely"),
    Cancel: Command(0x0305, "Cancel", "lock", "InSession"),
    ForceRelease: Command(0x0306, "ForceRelease", "lock", "InSession"),
    Fence: Command(0x0307, "Fence", "lock", "Freely"),
    ExplainLock: Command(0x0308, "ExplainLock", "lock", "Freely"),
    ExplainClient: Command(0x0309, "ExplainClient", "lock", "Freely"),
    ListLocks: Command(0x030a, "ListLocks", "lock", "Freely"),
    Observe: Command(0x030b, "Observe", "lock", "Freely"),
    FenceFor: Command(0x030c, "FenceFor", "lock", "Freely"),
    Unfence: Command(0x030d, "Unfence", "lock", "InSession"),
    UnfencePrefix: Command(0x030e, "UnfencePrefix", "lock", "InSession"),
    ListFences: Command(0x030f, "ListFences", "lock", "Freely"),
    HoldAtLeast: Command(0x0310, "HoldAtLeast", "lock", "InSession"),
    ForceReleaseSeen: Command(0x0311, "ForceReleaseSeen", "lock", "InSession"),
    KeepPlace: Command(0x0312, "KeepPlace", "lock", "Freely"),
    AcquireInLine: Command(0x0313, "AcquireInLine", "lock", "InSession"),
    Get: Command(0x0401, "Get", "cache", "Freely"),
    Put: Command(0x0402, "Put", "cache", "Never"),
    Delete: Command(0x0403, "Delete", "cache", "Never"),
    WriteBack: Command(0x0404, "WriteBack", "cache", "Freely"),
    WriteBackAll: Command(0x0405, "WriteBackAll", "cache", "Freely"),
    Add: Command(0x0406, "Add", "cache", "Never"),
    GetOrFill: Command(0x0407, "GetOrFill", "cache", "Freely"),
    MultiGet: Command(0x0408, "MultiGet", "cache", "Freely"),
    MultiPut: Command(0x0409, "MultiPut", "cache", "Never"),
    ListKeys: Command(0x040a, "ListKeys", "cache", "Freely"),
    DeletePrefix: Command(0x040b, "DeletePrefix", "cache", "Never"),
    Explain: Command(0x040c, "Explain", "cache", "Freely"),
    Evacuate: Command(0x040d, "Evacuate", "cache", "Freely"),
    GetCopy: Command(0x040e, "GetCopy", "cache", "Freely"),
    KeepCopies: Command(0x040f, "KeepCopies", "cache", "Freely"),
    DropCopies: Command(0x0410, "DropCopies", "cache", "Freely"),
    AddExpiring: Command(0x0411, "AddExpiring", "cache", "Never"),
    WriteKeys: Command(0x0412, "WriteKeys", "cache", "Never"),
    EndFills: Command(0x0413, "EndFills", "cache", "Freely"),
    ReportCopies: Command(0x0414, "ReportCopies", "cache", "Freely"),
    GetTtl: Command(0x0415, "GetTtl", "cache", "Freely"),
    SetTtl: Command(0x0416, "SetTtl", "cache", "Never"),
    PutEphemeral: Command(0x0417, "PutEphemeral", "cache", "Never"),
    WatchKey: Command(0x0418, "WatchKey", "cache", "Freely"),
    WriteKey: Command(0x0419, "WriteKey", "cache", "Never"),
    ListOwnersAway: Command(0x041a, "ListOwnersAway", "cache", "Freely"),
    ReleaseKeys: Command(0x041b, "ReleaseKeys", "cache", "Freely"),
    LeaveRedis: Command(0x041c, "LeaveRedis", "cache", "Freely"),
    WatchPrefix: Command(0x041d, "WatchPrefix", "cache", "Freely"),
    ReadVersions: Command(0x041e, "ReadVersions", "cache", "Freely"),
}

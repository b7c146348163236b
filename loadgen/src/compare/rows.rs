//! The table of rows: what each measures, and with how many clients.

use std::fmt::Write as _;

/// The operation that a row's client repeats. One repetition is one unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Acquire and release a lock of the client's own.
    OwnLock,
    /// Acquire and release the one lock that all clients want.
    HotLock,
    /// Publish a batch to the one queue of the row, take a batch from it, acknowledge it.
    Queue {
        /// Messages in a batch.
        batch: usize,
    },
    /// Half of the connections publish to a queue, the others take and acknowledge the messages.
    Pipeline,
    /// The same through a topic with so many queues. One delivery is one unit.
    FanOut { queues: usize },
    /// Publish one message to a consumer that is waiting for it.
    SendToStart,
    /// Read one of a few keys that every node has in its cache.
    Hit,
    /// Write a key that only this client writes, in write-back mode on Trine.
    OwnedWrite,
    /// Write these keys on Trine, with its defaults or in write-back mode.
    KeyWrite { keys: Keys, writes_back: bool },
    /// Write a key that clients of two other nodes have just read.
    SharedWrite,
    /// Read one of a few keys of which the client has copies in its own memory.
    CopyHit,
    /// Write a key that another client of the same node has just read, and has a copy of.
    OneCopyWrite,
    /// Write a key that clients of two other nodes have just read, and have copies of.
    TwoCopiesWrite,
    /// Send one durable command after the other.
    Commit,
    /// The same, beside what the disk and the loopback allow.
    Limit,
    /// Write many new keys to fresh processes, in batches. One key is one unit.
    Load(Load),
    /// Do nothing. One second is one unit.
    Idle,
}

impl Kind {
    /// Whether the row is about what the work costs, and so starts fresh processes for each run.
    pub(crate) fn is_cost(self) -> bool {
        matches!(self, Self::Load(_) | Self::Idle)
    }

    /// Whether the row's figure depends on how long a sync takes.
    pub(crate) fn depends_on_syncs(self) -> bool {
        !self.is_cost() && !matches!(self, Self::Hit | Self::CopyHit)
    }
}

/// The keys that the clients of a row write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Keys {
    /// Each write has a new key.
    New,
    /// Each client writes its own key again and again.
    Repeated,
    /// All clients add to one counter.
    Counter,
}

/// The keys that a row loads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Load {
    /// Their number.
    pub(crate) keys: usize,
    /// Bytes of each value.
    pub(crate) value_bytes: usize,
    /// Keys in one request.
    pub(crate) batch: usize,
}

/// One row of work.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Row {
    /// The name in `--rows` and in the output.
    pub(crate) name: &'static str,
    /// The operation that its clients repeat.
    pub(crate) kind: Kind,
    /// Connections.
    pub(crate) clients: usize,
    /// Workers on each connection.
    pub(crate) in_flight: usize,
    /// Whether the ratio compares median latencies and not rates.
    pub(crate) is_latency: bool,
    /// Rounds a second, if every system gets the same load. The ratio then compares 99th percentiles.
    pub(crate) rate: Option<u32>,
    /// The unit, and caveats about the figures.
    pub(crate) note: &'static str,
}

const fn row(name: &'static str, kind: Kind, clients: usize, note: &'static str) -> Row {
    Row { name, kind, clients, in_flight: 1, is_latency: false, rate: None, note }
}

/// A row of one client, whose ratio compares latencies.
const fn latency_row(name: &'static str, kind: Kind, note: &'static str) -> Row {
    Row { is_latency: true, ..row(name, kind, 1, note) }
}

/// A row at a load that every system keeps up with.
const fn steady_row(name: &'static str, kind: Kind, note: &'static str) -> Row {
    Row { rate: Some(300), ..row(name, kind, 32, note) }
}

/// A row with the connections and publishers of `queue-8x16`.
const fn fan_out_row(name: &'static str, queues: usize, note: &'static str) -> Row {
    Row { in_flight: 16, ..row(name, Kind::FanOut { queues }, 16, note) }
}

/// Every row, in the order in which they are run and shown.
pub(crate) const ROWS: &[Row] = &[
    row("lock-own-1", Kind::OwnLock, 1, "cycles of acquire + release, on a lock that only this client wants"),
    row("lock-own-32", Kind::OwnLock, 32, "the same with 32 clients, each with its own lock"),
    row("lock-own-128", Kind::OwnLock, 128, "the same with 128 clients, each with its own lock"),
    row(
        "lock-hot-32",
        Kind::HotLock,
        32,
        "cycles of acquire + release on one lock, with the wait for it; clients of Trine and etcd wait in line, those of Redis retry every 2 ms",
    ),
    row("queue-32", Kind::Queue { batch: 1 }, 32, "cycles of enqueue + take + acknowledge on one queue"),
    Row {
        in_flight: 16,
        ..row(
            "queue-8x16",
            Kind::Pipeline,
            16,
            "acknowledged messages; 8 connections publish with 16 in flight on each, 8 more take and acknowledge; p50 is that of a publish",
        )
    },
    row(
        "queue-batch-100",
        Kind::Queue { batch: 100 },
        8,
        "messages; 8 clients; p50 is that of a batch of 100, from the first publish to the last acknowledgement; Trine: one batch of enqueues, a dequeue of up to 100, one batch of acks; Redis: one LPUSH, 100 LMOVE in a pipeline, one LTRIM; Postgres: one statement for each of the three",
    ),
    latency_row(
        "send-to-start",
        Kind::SendToStart,
        "one message at a time, from the start of its publish until a waiting consumer has it; the rate and the CPU time include its acknowledgement and a pause of 10 ms; Redis: BLMOVE; Postgres: LISTEN",
    ),
    fan_out_row(
        "fan-out-1",
        1,
        "acknowledged deliveries; 8 connections publish to a topic with 16 in flight on each, and its queue has one consumer; p50 is that of a publish, which Trine confirms once the topic has it, and RabbitMQ once all queues have",
    ),
    fan_out_row("fan-out-10", 10, "the same with 10 queues, whose consumers share 8 connections"),
    fan_out_row("fan-out-100", 100, "the same with 100 queues"),
    steady_row("lock-steady", Kind::OwnLock, "300 cycles of lock-own-32 a second, each timed from when it was due"),
    steady_row("queue-steady", Kind::Queue { batch: 1 }, "300 cycles of queue-32 a second, timed in the same way"),
    row(
        "hit-1x50",
        Kind::Hit,
        50,
        "reads; on Trine only hits in the cache of the node that is asked count, and other reads count as failed",
    ),
    Row { in_flight: 64, ..row("hit-64x50", Kind::Hit, 50, "the same with 64 in flight on each connection") },
    row(
        "write-owned-128",
        Kind::OwnedWrite,
        128,
        "writes of keys that only this client writes; Trine answers when the owner has them on disk, a majority has them within about a second",
    ),
    row(
        "write-new-32",
        Kind::KeyWrite { keys: Keys::New, writes_back: false },
        32,
        "writes of new keys, on Trine alone",
    ),
    row(
        "write-repeat-32",
        Kind::KeyWrite { keys: Keys::Repeated, writes_back: false },
        32,
        "each client writes its own key again and again, on Trine alone",
    ),
    row("write-back-32", Kind::KeyWrite { keys: Keys::Repeated, writes_back: true }, 32, "the same in write-back mode"),
    row(
        "add-hot-32",
        Kind::KeyWrite { keys: Keys::Counter, writes_back: false },
        32,
        "all clients add to one counter, on Trine alone",
    ),
    latency_row(
        "write-two-sharers",
        Kind::SharedWrite,
        "one write; Trine first invalidates the copies of two other nodes; the rate includes the two reads before each write",
    ),
    latency_row(
        "commit-1",
        Kind::Commit,
        "one durable command after the other: enqueue (Trine), put (etcd), SET (Redis), publish (NATS)",
    ),
    row(
        "hit-copy-1x50",
        Kind::CopyHit,
        50,
        "the reads of hit-1x50, on Trine alone: from copies in the clients' own memory, beside hits of a node",
    ),
    latency_row(
        "write-one-copy",
        Kind::OneCopyWrite,
        "one write, after a read through the same node; with copies, the reader must drop its copy first",
    ),
    latency_row(
        "write-two-copies",
        Kind::TwoCopiesWrite,
        "the write of write-two-sharers, on Trine alone; with copies, both readers must drop their copies first",
    ),
    latency_row(
        "limit",
        Kind::Limit,
        "the command of commit-1, beside what it cannot do without: it needs one fdatasync and two round trips",
    ),
    row(
        "load-keys",
        Kind::Load(Load { keys: 1_000_000, value_bytes: 100, batch: 250 }),
        4,
        "1,000,000 new keys of 100 bytes, 250 in a multi-put (Trine) or MSET (Redis), by 4 clients; bytes are the growth of the largest node's resident memory",
    ),
    row(
        "load-large",
        Kind::Load(Load { keys: 3_000, value_bytes: 64 * 1024, batch: 10 }),
        4,
        "the same with 3,000 values of 64 KiB, 10 in a batch",
    ),
    row(
        "idle",
        Kind::Idle,
        0,
        "CPU time of all nodes without a client; Trine's cluster is new, the peers are those that run",
    ),
];

/// The row with this name.
pub(crate) fn find(name: &str) -> Result<&'static Row, String> {
    ROWS.iter().find(|row| row.name == name).ok_or_else(|| {
        let names: Vec<_> = ROWS.iter().map(|row| row.name).collect();
        format!("there is no row '{name}'; the rows are {}", names.join(", "))
    })
}

/// A line for each row, with its note.
pub(crate) fn list() -> String {
    ROWS.iter().fold(String::new(), |mut out, row| {
        let _ = writeln!(out, "{:<18} {}", row.name, row.note);
        out
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_row_has_a_name_of_its_own() {
        for row in ROWS {
            assert_eq!(find(row.name), Ok(row), "the first row of this name is another one");
            assert!(list().contains(row.name));
        }
        let error = find("lock-own-2").unwrap_err();
        assert!(error.contains("no row 'lock-own-2'") && error.contains("write-two-sharers"), "{error}");
    }

    #[test]
    fn names_tell_the_number_of_clients() {
        let shape = |name| find(name).map(|row| (row.clients, row.in_flight)).unwrap();
        assert_eq!(
            ["lock-own-1", "lock-own-32", "lock-own-128", "lock-hot-32"].map(shape),
            [(1, 1), (32, 1), (128, 1), (32, 1)]
        );
        assert_eq!(["hit-1x50", "hit-64x50", "write-owned-128"].map(shape), [(50, 1), (50, 64), (128, 1)]);
        assert_eq!(shape("hit-copy-1x50"), shape("hit-1x50"));
        // 8 connections publish with 16 in flight on each, and as many take.
        assert_eq!(shape("queue-8x16"), (2 * 8, 16));
        let latency: Vec<_> = ROWS.iter().filter(|row| row.is_latency).map(|row| row.name).collect();
        assert_eq!(
            latency,
            ["send-to-start", "write-two-sharers", "commit-1", "write-one-copy", "write-two-copies", "limit"]
        );
    }
}

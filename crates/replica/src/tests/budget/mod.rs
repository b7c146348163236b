//! How long the most expensive commands take in a full group. Each replica applies one entry after the other, so a slow
//! entry holds up all clients of the group, and the heartbeats.
//!
//! The time is the thread's CPU time, as the median of several runs, so other work on the machine does not count.
//!
//! # Caveats
//! - The work that `docs/internals/bounds.md` lists under "Much work at once takes several entries" is left out.

mod bounds;
mod jobs;
mod parts;
mod spread;

use std::time::Duration;

use trine_lock as lock;
use trine_primitives::level;
use trine_primitives::testing::processor_time;
use trine_protocol::limits::{BATCH_MAX, LOCKS_TOGETHER_MAX, SESSION_MS_MAX, WAIT_MS_FOREVER};
use trine_protocol::lock::{Cancel, ForceRelease, Renew};
use trine_protocol::queue::{AckMany, Declare, Extend, GiveBack, Nack, Policy, QueueReceipt, Receipt, Transact};

use super::*;
use crate::machine::command;

const MESSAGES: u64 = 1_000_000;
const LOCKS: u64 = 100_000;
/// One more has room in the line.
const WAITERS: u64 = lock::WAITERS_PER_LOCK_MAX as u64 - 1;
const RUNS: u64 = 15;
const LONGEST: Duration = Duration::from_millis(5);
const LEASE_MS: u32 = 60_000;

/// A session, and the number of its last command.
#[derive(Clone, Copy, Default)]
struct Numbers {
    session: u64,
    sequence: u64,
}

/// A group with as much in it as it should bear.
struct Full {
    machine: Machine,
    index: u64,
    now_ms: u64,
    /// For commands whose results are acknowledged at once.
    short: Numbers,
    /// For waiting commands, whose results are kept.
    long: Numbers,
    times: BTreeMap<&'static str, Vec<Duration>>,
}

/// Every tenth message is in a queue that serves tenants in turn, and keeps the order of 5,000 keys.
fn message(number: u64) -> queue::Command {
    let body = number.to_string().into();
    if number % 10 > 0 {
        return queue::Command::Enqueue(Enqueue { queue: "plain".into(), body, ..Enqueue::default() });
    }
    let tenant = format!("tenant-{}", number % 100);
    let key = format!("key-{}", number % 50_000);
    let options = Some(Box::new(EnqueueOptions { tenant, key, ..EnqueueOptions::default() }));
    queue::Command::Enqueue(Enqueue { queue: "fair".into(), body, options, ..Enqueue::default() })
}

impl Full {
    /// A group of this feature level with nothing in it yet.
    fn empty(level: u32) -> Self {
        let (short, long) = (Numbers::default(), Numbers::default());
        let mut full = Self { machine: Machine::new(0), index: 0, now_ms: 1, short, long, times: BTreeMap::new() };
        full.apply(if level == level::FIRST { &Command::Tick } else { &Command::Date(0) });
        full.short.session = full.open();
        full.long.session = full.open();
        full
    }

    fn new() -> Self {
        let mut full = Self::empty(level::HIGHEST);
        let policy = Policy { fair: true, ..Policy::default() };
        let declare = Declare { queue: "fair".into(), policy };
        full.execute(Operation::Queue(queue::Command::Declare(declare)));
        for number in 0..MESSAGES {
            full.execute(Operation::Queue(message(number)));
        }
        for number in 0..LOCKS {
            let acquire = Acquire::new(format!("lock-{number}"), format!("holder-{number}"), LEASE_MS);
            full.execute(Operation::Lock(lock::Command::Acquire(acquire)));
        }
        let acquire = Acquire::new("busy", "first", LEASE_MS);
        full.execute(Operation::Lock(lock::Command::Acquire(acquire)));
        for _ in 0..WAITERS {
            full.wait();
        }
        full
    }

    fn apply(&mut self, command: &Command) -> (Outcome, Duration) {
        self.index += 1;
        let data = Bytes::new();
        let entry =
            raft::Entry { index: self.index, term: 1, log_ms: self.now_ms, elapsed_ms: 1, data, membership: None };
        let before = processor_time();
        let outcome = self.machine.apply(&entry, Some(command));
        let took = processor_time() - before;
        // A replica collects all this after each entry, or with a checkpoint.
        self.machine.queue.take_removed();
        self.machine.take_refilled_queues(false);
        self.machine.lock.take_changed();
        self.machine.take_finished_waits();
        if self.index % 10_000 == 0 {
            self.machine.take_changes();
        }
        (outcome, took)
    }

    fn open(&mut self) -> u64 {
        match self.apply(&Command::OpenSessionFor(SESSION_MS_MAX)).0 {
            Outcome::Session(Ok(session)) => session,
            other => panic!("{other:?}"),
        }
    }

    fn once(&mut self, by: Numbers, acked_below: u64, operation: Operation) -> (command::Answer, Duration) {
        let Numbers { session, sequence } = by;
        let once = Once::new(session, sequence, acked_below, operation);
        match self.apply(&Command::Once(once)) {
            (Outcome::Once { result: Ok(answer), .. }, took) => (answer, took),
            (other, _) => panic!("{other:?}"),
        }
    }

    fn execute(&mut self, operation: Operation) -> (command::Answer, Duration) {
        self.short.sequence += 1;
        self.once(self.short, self.short.sequence, operation)
    }

    /// Lets another client wait for the busy lock. Returns the command that ends its wait.
    fn wait(&mut self) -> (Cancel, Duration) {
        self.long.sequence += 1;
        let (lock, client) = ("busy".to_owned(), format!("waiter-{}", self.long.sequence));
        let acquire = Acquire { wait_ms: WAIT_MS_FOREVER, ..Acquire::new(lock.clone(), client.clone(), LEASE_MS) };
        let (_, took) = self.once(self.long, 1, Operation::Lock(lock::Command::Acquire(acquire)));
        let sequence = self.long.sequence;
        (Cancel { lock, sequence, client, give_back: true, also: Vec::new() }, took)
    }

    fn note(&mut self, kind: &'static str, took: Duration) {
        self.times.entry(kind).or_default().push(took);
    }

    fn queue(&mut self, kind: &'static str, command: queue::Command) -> command::Answer {
        let (answer, took) = self.execute(Operation::Queue(command));
        self.note(kind, took);
        answer
    }

    fn lock(&mut self, kind: &'static str, command: lock::Command) -> command::Answer {
        let (answer, took) = self.execute(Operation::Lock(command));
        self.note(kind, took);
        answer
    }

    fn dequeue(&mut self, kind: &'static str, name: &str) -> Vec<Receipt> {
        let (queue, count_max) = (name.to_owned(), BATCH_MAX);
        let dequeue = Dequeue { queue, visibility_ms: LEASE_MS, count_max, ..Dequeue::default() };
        match self.queue(kind, queue::Command::Dequeue(dequeue)) {
            command::Answer::Queue(queue::Answer::Delivered(messages)) if messages.len() == BATCH_MAX as usize => {
                messages.into_iter().map(|message| Receipt { id: message.id, token: message.token }).collect()
            }
            other => panic!("{other:?}"),
        }
    }

    fn run_queues(&mut self, number: u64) {
        self.queue("enqueue", message(number));
        for (name, kind) in [("plain", "dequeue"), ("fair", "dequeue in turn")] {
            let queue = || name.to_owned();
            let receipts = self.dequeue(kind, name);
            self.queue("give back", queue::Command::GiveBack(GiveBack { queue: queue(), receipts }));
            let receipts = self.dequeue(kind, name);
            let receipt = receipts[0];
            let extend = Extend { queue: queue(), receipt, visibility_ms: LEASE_MS };
            self.queue("extend", queue::Command::Extend(extend));
            self.queue("nack", queue::Command::Nack(Nack { queue: queue(), receipt, ..Nack::default() }));
            let ack = Some(QueueReceipt { queue: queue(), receipt: receipts[1] });
            let next = Enqueue { queue: queue(), ..Enqueue::default() };
            let (_, took) = self.execute(Operation::Transact(Transact { ack, ..Transact::enqueue(next, Vec::new()) }));
            self.note("transaction", took);
            self.queue("ack", queue::Command::AckMany(AckMany { queue: queue(), receipts, if_token: None }));
        }
    }

    fn run_locks(&mut self) {
        let lock = "free".to_owned();
        let client = "collector".to_owned();
        let also: Vec<String> = (1..LOCKS_TOGETHER_MAX).map(|number| format!("free-{number}")).collect();
        let acquire = Acquire { also: also.clone(), ..Acquire::new(lock.clone(), client.clone(), LEASE_MS) };
        let granted = match self.lock("acquire", lock::Command::Acquire(acquire)) {
            command::Answer::Lock(lock::Answer::Granted(granted)) => granted,
            other => panic!("{other:?}"),
        };
        let (token, lease_ms) = (granted.token, LEASE_MS);
        let renew = Renew { lock: lock.clone(), client: client.clone(), token, lease_ms, also: also.clone() };
        self.lock("renew", lock::Command::Renew(renew));
        let release = Release { lock, client, token, also, ..Release::default() };
        self.lock("release", lock::Command::Release(release));

        let (cancel, took) = self.wait();
        self.note("wait", took);
        self.long.sequence += 1;
        let (_, took) = self.once(self.long, 1, Operation::Lock(lock::Command::Cancel(cancel)));
        self.note("cancel", took);
        let holder = self.machine.lock().holder("busy").expect("somebody has it").clone();
        let (lock, client) = ("busy".to_owned(), holder.client.to_string());
        let release = Release { lock: lock.clone(), client, token: holder.token, ..Release::default() };
        self.lock("release to the next", lock::Command::Release(release));
        self.lock("force release", lock::Command::ForceRelease(ForceRelease { lock }));
    }
}

#[test]
#[ignore = "simulation: fills a group to its limits"]
fn no_command_holds_up_a_full_group() {
    let mut full = Full::new();
    for run in 0..RUNS {
        full.run_queues(MESSAGES + 10 * run);
        full.run_locks();
    }
    full.run_spread();
    let median = |mut times: Vec<Duration>| {
        times.sort();
        times[times.len() / 2]
    };
    let medians: Vec<_> = full.times.into_iter().map(|(kind, times)| (kind, median(times))).collect();
    println!("{medians:?}");
    assert!(medians.iter().all(|(_, median)| *median < LONGEST), "{medians:?}");
}

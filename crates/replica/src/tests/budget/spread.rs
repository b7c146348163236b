//! The work that a full group spreads over entries. Each of these entries is timed.

use trine_protocol::limits::{PURGE_MAX, REDRIVE_MAX};
use trine_protocol::queue::{Purge, Purged, Redrive, RedriveFilter, Redriven};

use super::*;

const DEAD: u64 = 100_000;
const KEYS: u64 = 20_000;
const SESSIONS: u64 = 10_000;

pub(super) fn declare(queue: &str, policy: Policy) -> queue::Command {
    queue::Command::DeclareGradual(Declare { queue: queue.into(), policy })
}

impl Full {
    pub(super) fn put(&mut self, queue: &str, key: String, tenant: &str) {
        let options = Some(Box::new(EnqueueOptions { key, tenant: tenant.into(), ..EnqueueOptions::default() }));
        let enqueue = Enqueue { queue: queue.into(), options, ..Enqueue::default() };
        self.execute(Operation::Queue(queue::Command::Enqueue(enqueue)));
    }

    /// Delivers all that a queue gives, for one millisecond.
    pub(super) fn deliver_all(&mut self, queue: &str) {
        let dequeue = Dequeue { queue: queue.into(), visibility_ms: 1, count_max: BATCH_MAX, ..Dequeue::default() };
        while self.machine.queue().deliverable(queue) > 0 {
            self.execute(Operation::Queue(queue::Command::Dequeue(dequeue.clone())));
        }
    }

    /// Opens a session that holds this many locks, and expires after one millisecond.
    pub(super) fn hold_in_session(&mut self, locks: u64) -> u64 {
        self.apply(&Command::OpenSessionFor(1));
        let session = self.index;
        for sequence in 1..=locks {
            let acquire = Acquire::new(format!("held-{session}-{sequence}"), "holder", LEASE_MS);
            let acquire = lock::Command::Acquire(Acquire { through_session: true, ..acquire });
            self.once(Numbers { session, sequence }, sequence, Operation::Lock(acquire));
        }
        session
    }

    /// Lets time pass, and applies entries until nothing is due any more.
    pub(super) fn pass(&mut self, kind: &'static str, ms: u64) {
        self.now_ms += ms;
        while self.machine.next_deadline_ms().is_some_and(|due_ms| due_ms <= self.now_ms) {
            let (_, took) = self.apply(&Command::Tick);
            self.note(kind, took);
        }
        assert!(self.times[kind].len() as u64 > RUNS, "{kind} took few entries");
    }

    /// Repeats a command until its answer is final, as the leader does.
    fn finish(&mut self, kind: &'static str, command: &queue::Command) -> command::Answer {
        self.short.sequence += 1;
        loop {
            let (answer, took) = self.once(self.short, self.short.sequence, Operation::Queue(command.clone()));
            self.note(kind, took);
            if self.machine.sessions().unfinished(self.short.session, self.short.sequence).is_none() {
                return answer;
            }
        }
    }

    fn change_policy(&mut self, kind: &'static str, queue: &str, policy: Policy) {
        self.queue("declare", declare(queue, policy));
        self.pass(kind, 0);
    }

    pub(super) fn run_spread(&mut self) {
        self.change_policy("fair on", "plain", Policy { fair: true, ..Policy::default() });
        self.change_policy("fair off", "fair", Policy::default());
        (0..DEAD).for_each(|number| self.put("keyed", format!("key-{}", number % KEYS), ""));
        self.deliver_all("keyed");
        let policy = Policy { key_in_flight_max: (DEAD / KEYS) as u32, max_deliveries: 1, ..Policy::default() };
        self.change_policy("limit of keys", "keyed", policy);
        self.deliver_all("keyed");
        self.pass("visibility timeouts", 1);

        let one_key = RedriveFilter { key: "key-7".into(), ..RedriveFilter::default() };
        let redrives = [("filtered redrive", Some(one_key), (DEAD / KEYS) as u32), ("redrive", None, REDRIVE_MAX)];
        for (kind, filter, messages) in redrives {
            let expected = queue::Answer::Redriven(Redriven { messages, more: filter.is_none() });
            let redrive = queue::Command::Redrive(Redrive { queue: "keyed".into(), filter, ..Redrive::default() });
            assert_eq!(self.finish(kind, &redrive), command::Answer::Queue(expected));
        }
        for (kind, name) in [("purge", "plain"), ("purge with keys", "fair")] {
            let purged = self.finish(kind, &queue::Command::Purge(Purge { queue: name.into(), state: None }));
            assert_eq!(
                purged,
                command::Answer::Queue(queue::Answer::Purged(Purged { messages: PURGE_MAX, more: true }))
            );
        }

        for _ in 0..SESSIONS {
            self.hold_in_session(1);
        }
        self.pass("ends of sessions", 1);
        self.hold_in_session(SESSIONS);
        self.pass("end of a session with many locks", 1);
        self.pass("ends of waits", lock::ALIVE_MS_MAX.into());
        self.pass("ends of leases", LEASE_MS.into());
        assert_eq!(self.machine.lock().stats(), lock::Stats::default());
    }
}

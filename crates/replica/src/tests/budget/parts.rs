//! Work that takes several entries ends as if one entry had done it, also on a replica that is restored after each.

use trine_protocol::queue::{Purge, Purged, Redrive, RedriveFilter, Redriven};

use super::spread::declare;
use super::*;

/// More than the budgets of two entries.
const MANY: u64 = 700;

impl Full {
    fn restart(&mut self) {
        let records = self.machine.records();
        assert!(records.is_sorted());
        let records = records.iter().map(|(key, value)| (key.as_slice(), value.as_slice()));
        self.machine = Machine::restore(0, self.machine.applied().clone(), records).unwrap();
        self.machine.check_invariants();
        self.machine.queue().check_invariants();
    }

    /// Applies entries until none leaves work, with a restart before each. Returns how many they were.
    fn catch_up(&mut self) -> usize {
        let mut leaves_work = || {
            self.restart();
            self.apply(&Command::Tick);
            self.machine.is_behind()
        };
        1 + (0..100).take_while(|_| leaves_work()).count()
    }

    /// Repeats the last command until its answer is final, with a restart before each entry.
    fn resume(&mut self, command: &queue::Command) -> command::Answer {
        loop {
            self.restart();
            let (answer, _) = self.once(self.short, self.short.sequence, Operation::Queue(command.clone()));
            if self.machine.sessions().unfinished(self.short.session, self.short.sequence).is_none() {
                return answer;
            }
        }
    }

    fn take(&mut self, count_max: u32) -> Vec<queue::DeliveredMessage> {
        let dequeue = Dequeue { queue: "q".into(), count_max, ..Dequeue::default() };
        match self.queue("dequeue", queue::Command::Dequeue(dequeue)) {
            command::Answer::Queue(queue::Answer::Delivered(messages)) => messages,
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn what_is_due_at_once_ends_in_several_entries_as_it_does_in_one_of_the_first_level() {
    let [first, later] = [level::FIRST, level::GRADUAL].map(|level| {
        let mut group = Full::empty(level);
        for number in 0..MANY {
            group.put("q", String::new(), "");
            group.hold_in_session(1);
            let acquire = Acquire { delay_ms: 1, ..Acquire::new(format!("lock-{number}"), "holder", 1) };
            group.lock("acquire", lock::Command::Acquire(acquire));
        }
        group.deliver_all("q");
        group.now_ms += 2;
        let entries = group.catch_up();
        let machine = group.machine;
        assert_eq!((machine.lock().stats().held, machine.queue().totals().ready), (0, MANY));
        (entries, [machine.lock().records(), machine.queue().records(), machine.sessions().records()])
    });
    assert_eq!((first.0, later.0), (1, (2 * MANY as usize).div_ceil(lock::EXPIRIES_MAX)));
    assert!(first.1 == later.1, "two levels, two states");
}

#[test]
fn a_session_that_has_lost_some_of_its_locks_cannot_be_kept_alive() {
    let mut group = Full::empty(level::GRADUAL);
    let session = group.hold_in_session(MANY);
    group.now_ms += 1;
    let once = Once::new(session, MANY + 1, 1, Operation::KeepAlive);
    let (outcome, _) = group.apply(&Command::Once(once));
    assert!(matches!(outcome, Outcome::Once { result: Err(error), .. } if error.code == ErrorCode::SessionExpired));
    assert_eq!(group.machine.lock().stats().held, MANY - lock::EXPIRIES_MAX as u64);
    group.catch_up();
    assert_eq!((group.machine.lock().stats().held, group.machine.sessions().timeout_ms(session)), (0, None));
}

#[test]
fn a_purge_spares_what_came_after_its_first_entry() {
    let purged = |messages, more| command::Answer::Queue(queue::Answer::Purged(Purged { messages, more }));
    for (level, first) in [(level::FIRST, purged(MANY as u32, false)), (level::GRADUAL, purged(256, true))] {
        let mut group = Full::empty(level);
        (0..MANY).for_each(|_| group.put("plain", String::new(), ""));
        let purge = queue::Command::Purge(Purge { queue: "plain".into(), state: None });
        assert_eq!(group.queue("purge", purge.clone()), first);
        group.once(Numbers { sequence: 1, ..group.long }, 1, Operation::Queue(message(1)));
        for _ in 0..2 {
            assert_eq!(group.resume(&purge), purged(MANY as u32, false));
            assert_eq!(group.machine.queue().totals().ready, 1);
        }
    }
}

#[test]
fn a_redrive_keeps_its_filter_its_count_and_its_rate_over_its_entries() {
    let [first, later] = [level::FIRST, level::GRADUAL].map(|level| {
        let mut group = Full::empty(level);
        group.queue("declare", declare("q", Policy { max_deliveries: 1, ..Policy::default() }));
        (0..2 * MANY).for_each(|number| group.put("q", String::new(), if number % 2 == 0 { "a" } else { "b" }));
        group.deliver_all("q");
        group.now_ms += 1;
        group.catch_up();
        let filter = Some(RedriveFilter { tenant: "b".into(), ..RedriveFilter::default() });
        let redrive = queue::Command::Redrive(Redrive { queue: "q".into(), filter, count_max: 600, per_second: 10 });
        group.queue("redrive", redrive.clone());
        let expected = queue::Answer::Redriven(Redriven { messages: 600, more: true });
        assert_eq!(group.resume(&redrive), command::Answer::Queue(expected));
        group.machine.queue().records()
    });
    assert!(first == later, "two levels, two states");
}

#[test]
fn a_deep_queue_delivers_while_it_becomes_fair_and_while_it_ceases_to_be() {
    let mut group = Full::empty(level::GRADUAL);
    let first = group.index + 1;
    (0..2 * MANY).for_each(|number| group.put("q", String::new(), if number < MANY { "a" } else { "b" }));
    let take_two = |group: &mut Full| Vec::from_iter(group.take(2).iter().map(|message| message.id - first));
    group.queue("declare", declare("q", Policy { fair: true, ..Policy::default() }));
    assert_eq!(take_two(&mut group), [0, 1], "the change has not reached the second tenant");
    group.catch_up();
    assert_eq!(take_two(&mut group), [2, MANY]);
    group.queue("declare", declare("q", Policy::default()));
    assert_eq!(take_two(&mut group), [3, MANY + 1]);
    group.catch_up();
    assert_eq!(take_two(&mut group), [4, 5]);
}

#[test]
fn a_lowered_limit_of_keys_holds_at_once_and_a_raised_one_reaches_every_key() {
    let mut group = Full::empty(level::GRADUAL);
    (0..2 * MANY).for_each(|number| group.put("q", format!("key-{}", number % MANY), ""));
    group.deliver_all("q");
    group.queue("declare", declare("q", Policy { key_in_flight_max: 2, ..Policy::default() }));
    assert_eq!((group.catch_up(), group.machine.queue().deliverable("q")), (2, MANY));
    group.queue("declare", declare("q", Policy::default()));
    assert_eq!((group.take(1), group.machine.is_behind()), (Vec::new(), true));
    assert_eq!((group.catch_up(), group.machine.queue().deliverable("q")), (1, 0));
}

#[test]
fn the_leader_goes_on_without_waiting_for_ticks_and_answers_a_purge_when_it_is_done() {
    let mut alone = Alone::new();
    alone.replica.group.raft.propose(alone.now, trine_primitives::record::encode(&Command::Date(0)).into()).unwrap();
    (1..=MANY).for_each(|id| alone.enqueue(id, "q", "body"));
    alone.request(MANY + 1, Declare { queue: "q".into(), policy: Policy { fair: true, ..Policy::default() } });
    assert!(!alone.replica.group.machine.is_behind());
    let before = alone.replica.group.raft.last_index();
    alone.request(MANY + 2, Purge { queue: "q".into(), state: None });
    let purged = Purged { messages: MANY as u32, more: false };
    assert_eq!(alone.replies[&RequestId(MANY + 2)], Ok(Response::Purge(purged)));
    assert_eq!(alone.replica.group.raft.last_index() - before, 3);
}

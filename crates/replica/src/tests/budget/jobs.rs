//! A group with as many schedules, unique keys and limited keys as the docs promise: their memory, and their entries.

use trine_primitives::testing::{in_own_process, resident_bytes};
use trine_protocol::queue::{
    Amend, CancelJob, DeleteQueue, LimitBy, PutSchedule, Rate, Schedule, Setting, Submit, Timing, Unique, WhichJob,
};

use super::*;

const SCHEDULES: u64 = 100_000;
const UNIQUE_KEYS: u64 = 1_000_000;
const LIMITED_KEYS: u64 = 100_000;

fn unique(number: u64, replace: bool) -> queue::Command {
    let unique = Some(Unique { key: format!("digest:{number:09}"), replace, latest_ms: 0 });
    queue::Command::Submit(Submit { unique, ..Submit::new(Enqueue { queue: "unique".into(), ..Enqueue::default() }) })
}

impl Full {
    /// The bytes that each of so many rows takes.
    fn bytes_of(&mut self, rows: u64, fill: impl FnOnce(&mut Self)) -> u64 {
        let before = resident_bytes();
        fill(self);
        self.machine.take_changes();
        resident_bytes().saturating_sub(before) / rows
    }

    fn put_schedules(&mut self) {
        for number in 0..SCHEDULES {
            let timing = Timing { cron: "0 3 * * *".into(), zone: "Europe/Berlin".into(), every_ms: 0 };
            let definition = Box::new(Schedule { timing, body: vec![0; 100].into(), ..Schedule::default() });
            let put = PutSchedule { queue: "reports".into(), schedule: format!("nightly:{number:08}"), definition };
            self.queue("put schedule", queue::Command::PutSchedule(put));
        }
        self.fire_all(1);
    }

    /// Applies the entries of all schedules that are due, as their leader would propose them.
    fn fire_all(&mut self, date_ms: u64) {
        loop {
            let queues = self.machine.queue();
            let Some(key) = queues.due_schedules(date_ms).next() else { return };
            let firing = queues.plan_firing(key, date_ms, 0).expect("it is due");
            let (_, took) = self.apply(&Command::Fire(Box::new(firing)));
            self.note("fire", took);
        }
    }

    fn use_rates(&mut self) {
        let dequeue = Dequeue { queue: "limited".into(), count_max: BATCH_MAX, ..Dequeue::default() };
        while self.machine.queue().deliverable("limited") > 0 {
            let answer = self.queue("dequeue under rates", queue::Command::Dequeue(dequeue.clone()));
            let command::Answer::Queue(queue::Answer::Delivered(messages)) = answer else { panic!("{answer:?}") };
            let receipts = messages.iter().map(|message| Receipt { id: message.id, token: message.token }).collect();
            self.queue(
                "ack under rates",
                queue::Command::AckMany(AckMany { queue: "limited".into(), receipts, if_token: None }),
            );
        }
    }
}

/// Prints the figures, and returns the longest median in microseconds.
fn probe() -> u64 {
    let mut full = Full::empty(level::HIGHEST);
    let schedule = full.bytes_of(SCHEDULES, Full::put_schedules);
    let key = full.bytes_of(UNIQUE_KEYS, |full| {
        (0..UNIQUE_KEYS).for_each(|number| drop(full.queue("submit", unique(number, false))))
    });
    let settings = vec![Setting::Rate(Rate { count: 1, per_ms: 10_000 }), Setting::LimitBy(LimitBy::Key)];
    full.queue("amend", queue::Command::Amend(Amend { queue: "limited".into(), settings, if_queue: None }));
    (0..2 * LIMITED_KEYS).for_each(|number| full.put("limited", format!("customer:{:07}", number / 2), ""));
    let limiter = full.bytes_of(LIMITED_KEYS, Full::use_rates);
    assert_eq!(full.machine.queue().totals().jobs.limiters, LIMITED_KEYS);
    full.pass("reopen rate limiters", 11_000);
    full.use_rates();
    full.fire_all(2 * 3_600_000);
    assert_eq!(full.machine.queue().totals().counts.schedule_sent, SCHEDULES);
    for number in 0..RUNS {
        full.queue("replace", unique(number, true));
        let job = WhichJob::Unique(format!("digest:{number:09}"));
        full.queue("cancel", queue::Command::CancelJob(CancelJob { queue: "unique".into(), job }));
    }
    full.queue("delete", queue::Command::DeleteQueue(DeleteQueue::new("unique")));
    full.pass("go on deleting", 0);
    let mut longest = Duration::ZERO;
    eprintln!("bytes: {schedule} a schedule, {key} a unique job, {limiter} a limited key");
    for (kind, mut times) in full.times {
        times.sort();
        let (median, last) = (times[times.len() / 2], times[times.len() - 1]);
        eprintln!("{kind}: median {median:?}, longest {last:?}");
        longest = longest.max(median);
    }
    assert!(schedule < 2_000 && key < 600 && limiter < 800);
    longest.as_micros() as u64
}

#[test]
#[ignore = "simulation: fills a group with jobs"]
fn no_job_holds_up_a_full_group() {
    assert!(Duration::from_micros(in_own_process(probe)) < LONGEST);
}

//! The events, progress and tracebacks of jobs, for the workloads of transfers and of workflows. `readers` reads them.

mod readers;

use trine_primitives::random::Random;
use trine_protocol::Request;
use trine_protocol::limits::VALUE_BYTES_MAX;
use trine_protocol::queue::{
    AttemptReport, EmitEvents, NewEvent, Receipt, ReportAttempts, SMALL_VALUE_BYTES_MAX, SaveProgress,
};

pub(crate) use readers::Readers;

/// A JSON string that no other value has. About half are too long to stay in memory.
pub(super) fn value(random: &mut Random) -> String {
    let limit = SMALL_VALUE_BYTES_MAX as u64;
    let bytes = match random.below(100) {
        0..45 => random.between(20, 40),
        45..60 => random.between(limit - 1, limit + 2),
        60..97 => random.between(limit, 4 * limit),
        _ => random.between(5_000, 20_000),
    };
    value_of_length(random, bytes as usize)
}

/// The result of a step, or a signal. Three that may be large do not fit into one answer.
pub(super) fn step_value(random: &mut Random, may_be_large: bool) -> String {
    if may_be_large && random.chance(700) {
        let bytes = VALUE_BYTES_MAX - random.below(2) as usize * 200_000;
        return value_of_length(random, bytes);
    }
    value(random)
}

fn value_of_length(random: &mut Random, bytes: usize) -> String {
    // The letter has two bytes, so that a value which is cut at any byte is no text.
    let word = format!("{:x}é", random.below(1 << 48));
    let room = bytes - 2;
    format!("\"{}{}\"", word.repeat(room / word.len()), ".".repeat(room % word.len()))
}

fn new_events(random: &mut Random, step: &str) -> Vec<NewEvent> {
    (0..random.between(1, 3)).map(|_| NewEvent { step: step.to_owned(), value: value(random) }).collect()
}

/// A write of a worker that counts nothing, as one that uses the REST API.
pub(super) fn write_uncounted(random: &mut Random, queue: &str, receipt: Receipt) -> Request {
    match random.below(10) {
        0..5 => {
            let step = *random.pick(&["", "draft"]);
            EmitEvents::new(queue, receipt, new_events(random, step)).into()
        }
        5..8 => {
            let mut save = SaveProgress::new(queue, receipt, value(random));
            save.step = random.chance(500).then(|| "draft".to_owned());
            save.keep_ms = super::sometimes(random, 500, 20, 1_000);
            save.into()
        }
        _ => ReportAttempts::new(queue, vec![AttemptReport::new(receipt, value(random))]).into(),
    }
}

/// The writes of one delivery, which it counts so that it can repeat them.
#[derive(Debug, Default)]
pub(super) struct Writer {
    events: Vec<NewEvent>,
    /// How many of them are known to be stored.
    confirmed: usize,
    saves: u64,
}

impl Writer {
    pub(super) fn is_flushed(&self) -> bool {
        self.confirmed == self.events.len()
    }

    /// Saves progress, or emits all events that are not confirmed. New ones get this step.
    pub(super) fn next(&mut self, random: &mut Random, queue: &str, receipt: Receipt, step: &str) -> Request {
        if self.is_flushed() && random.chance(300) {
            return self.save(random, queue, receipt, step);
        }
        if self.is_flushed() || random.chance(300) {
            self.events.extend(new_events(random, step));
        }
        let repeated = super::sometimes(random, 300, 1, 3) as usize;
        let first = self.confirmed.saturating_sub(repeated);
        let mut emit = EmitEvents::new(queue, receipt, self.events[first..].to_vec());
        emit.emitted = Some(first as u64);
        emit.into()
    }

    fn save(&mut self, random: &mut Random, queue: &str, receipt: Receipt, step: &str) -> Request {
        if random.chance(250) {
            return ReportAttempts::new(queue, vec![AttemptReport::new(receipt, value(random))]).into();
        }
        self.saves += 1;
        let mut save = SaveProgress::new(queue, receipt, value(random));
        // Half of the saves have a higher number than the next one, which so arrives as if it had been overtaken.
        save.number = self.saves + 2 * random.below(2);
        save.step = (!step.is_empty() && random.chance(500)).then(|| step.to_owned());
        save.into()
    }

    /// Its last `EmitEvents` was answered.
    pub(super) fn confirm(&mut self) {
        self.confirmed = self.events.len();
    }
}

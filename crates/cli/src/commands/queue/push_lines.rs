//! `trine queue push --lines`: sends each line of an input as a message.
//!
//! A batch has the lines that have arrived while the previous one was on its way. So a file goes in full batches, and
//! the line of a slow producer goes at once.
//!
//! # Invariants
//! - The stored lines are always the first ones of the input, so one number says where to resume. That is why each batch
//!   is atomic, and why only one is in flight: a second one could be stored although the first is refused.

use std::fs::File;

use futures_util::FutureExt;
use trine_protocol::ErrorCode;
use trine_protocol::client::Client;
use trine_protocol::error::Outcome;
use trine_protocol::limits::{BATCH_MAX, DEDUP_ID_BYTES_MAX, ENQUEUE_BATCH_BYTES_MAX};
use trine_protocol::operations::{Queue, Sent};
use trine_protocol::queue::{BatchMessage, EnqueueBatch, IfQueue, Submit};
use trine_protocol::words::counted;

use super::jobs::sent_json;
use crate::terminal::client::ClientArgs;
use crate::terminal::lines::{Line, Lines};
use crate::terminal::signals::Interruption;
use crate::terminal::{Exit, Failure, print, print_prose};

/// The longest text that a line adds to the deduplication id: its number and its checksum.
const DEDUP_SUFFIX_BYTES_MAX: usize = ":18446744073709551615:ffffffff".len();

/// Sends the lines from `first_line` on, each as the body of `job`.
pub(super) async fn run(
    job: Submit,
    if_declared: bool,
    input: File,
    first_line: u64,
    client: &ClientArgs,
) -> Result<Exit, Failure> {
    job.check()?;
    let id_bytes_max = DEDUP_ID_BYTES_MAX - DEDUP_SUFFIX_BYTES_MAX;
    if job.enqueue.options.as_ref().is_some_and(|options| options.dedup_id.len() > id_bytes_max) {
        return Err(Failure::usage(format!("with --lines, --dedup-id has at most {id_bytes_max} bytes")));
    }
    let mut push = Push {
        client: client.connect().await?,
        queue: Queue::new(job.enqueue.queue.as_str()),
        conditions: EnqueueBatch {
            atomic: true,
            if_token: job.enqueue.if_token.clone(),
            if_delivery: job.if_delivery.clone(),
            if_queue: if_declared.then_some(IfQueue::Declared),
            ..EnqueueBatch::default()
        },
        template: job.into(),
        is_json: client.json,
        interruption: Interruption::listen()?,
        lines_max: BATCH_MAX as usize,
        tally: Tally { first_line, next_line: first_line, ..Tally::default() },
    };
    match push.send_all(Lines::read(input, first_line)?).await {
        Ok(()) if client.json => Ok(Exit::Done),
        Ok(()) => print_prose(&push.tally.summary()).map(|()| Exit::Done),
        Err(failure) => Err(push.interruption.pass_on(push.tally.explain(&failure))),
    }
}

struct Push {
    client: Client,
    queue: Queue,
    /// A batch without messages.
    conditions: EnqueueBatch,
    /// A message without a body.
    template: BatchMessage,
    is_json: bool,
    interruption: Interruption,
    /// Lines of a batch. It shrinks if the queue can never take so many.
    lines_max: usize,
    tally: Tally,
}

impl Push {
    async fn send_all(&mut self, mut lines: Lines) -> Result<(), Failure> {
        let mut next = None;
        loop {
            let first = match next.take() {
                Some(first) => first,
                None => self.interruption.unless(lines.next()).await?,
            };
            let Some(first) = first? else { return Ok(()) };
            let mut batch = vec![first];
            next = self.fill(&mut batch, &mut lines);
            self.send_or_split(&batch).await?;
        }
    }

    /// Adds the lines that have arrived. Returns what has come after them, if anything: a line that does not fit, the
    /// end or an error.
    fn fill(&self, batch: &mut Vec<Line>, lines: &mut Lines) -> Option<Result<Option<Line>, Failure>> {
        let header_bytes = self.template.payload_bytes();
        let mut bytes = header_bytes + batch[0].text.len();
        while batch.len() < self.lines_max {
            match lines.next().now_or_never()? {
                Ok(Some(line)) if bytes + header_bytes + line.text.len() <= ENQUEUE_BATCH_BYTES_MAX => {
                    bytes += header_bytes + line.text.len();
                    batch.push(line);
                }
                other => return Some(other),
            }
        }
        None
    }

    /// A queue may refuse a batch whose lines it takes singly: if it is small or nearly full, or if the lines belong to
    /// several partitions. They then go one by one.
    async fn send_or_split(&mut self, lines: &[Line]) -> Result<(), Failure> {
        use ErrorCode::{NotColocated, QueueFull, TooLarge};
        match self.send(lines).await? {
            Err(error) if lines.len() > 1 && matches!(error.code, QueueFull | TooLarge | NotColocated) => {
                // A full queue may have room again for the next batch.
                if error.code != QueueFull {
                    self.lines_max = self.lines_max.div_ceil(2);
                }
                for line in lines.chunks(1) {
                    self.send(line).await??;
                }
                Ok(())
            }
            sent => Ok(sent?),
        }
    }

    /// Sends one batch. The inner error is that of the cluster.
    async fn send(&mut self, lines: &[Line]) -> Result<Result<(), trine_protocol::Error>, Failure> {
        self.interruption.check()?;
        let messages = lines.iter().map(|line| self.message(line)).collect();
        let batch = EnqueueBatch { messages, ..self.conditions.clone() };
        let answer = self.queue.send_batch(&self.client, &batch).await;
        let last_line = lines[lines.len() - 1].number;
        let sent: Vec<Sent> = match answer.and_then(|each| each.into_iter().collect()) {
            Ok(sent) => sent,
            Err(error) => {
                self.tally.unknown_until = (error.code.outcome() == Outcome::Unknown).then_some(last_line);
                return Ok(Err(error));
            }
        };
        self.tally.next_line = last_line + 1;
        self.tally.lines += sent.len();
        self.tally.duplicates += sent.iter().filter(|sent| sent.submitted.duplicate).count();
        if self.is_json {
            self.print_objects(lines, &sent).await?;
        }
        Ok(Ok(()))
    }

    fn message(&self, line: &Line) -> BatchMessage {
        let mut message = self.template.clone();
        message.body = line.text.clone();
        if let Some(options) = message.options.as_mut().filter(|options| !options.dedup_id.is_empty()) {
            // Somebody may resume with `tail`, which changes the numbers. Without the checksum, other lines would then
            // be dropped as duplicates.
            let mut checksum = flate2::Crc::new();
            checksum.update(&line.text);
            options.dedup_id = format!("{}:{}:{:x}", options.dedup_id, line.number, checksum.sum());
        }
        message
    }

    async fn print_objects(&mut self, lines: &[Line], sent: &[Sent]) -> Result<(), Failure> {
        let object = |(line, sent): (&Line, &Sent)| {
            let mut object = sent_json(sent);
            object["line"] = line.number.into();
            format!("{object}\n")
        };
        let text: String = lines.iter().zip(sent).map(object).collect();
        // A reader that stalls must not keep a signal from ending the command.
        let printing = tokio::task::spawn_blocking(move || print(text.as_bytes()));
        self.interruption.with_grace(printing).await?.map_err(|error| Failure::failed(error.to_string()))?
    }
}

/// What has become of the lines.
#[derive(Debug, Default)]
struct Tally {
    first_line: u64,
    /// The line after the last one that is stored.
    next_line: u64,
    /// The last line of a batch that has got no answer.
    unknown_until: Option<u64>,
    /// The stored lines, with the duplicates.
    lines: usize,
    duplicates: usize,
}

impl Tally {
    fn summary(&self) -> String {
        let sent = counted((self.lines - self.duplicates) as u64, "message", "messages");
        match self.duplicates {
            0 => format!("sent {sent}\n"),
            duplicates => {
                format!("sent {sent}, and dropped {}\n", counted(duplicates as u64, "duplicate", "duplicates"))
            }
        }
    }

    /// Adds to a failure which lines are stored, and how to resume.
    fn explain(&self, failure: &Failure) -> Failure {
        let Self { first_line, next_line, .. } = *self;
        let (exit, stored) = match self.lines {
            0 => (failure.exit, "stored: no line".to_owned()),
            // The failure's own code could say that it is safe to run the command again.
            _ => (Exit::Incomplete, format!("stored: {}", span(first_line, next_line - 1))),
        };
        let (why, resume) = (&failure.line, format!("resume with --from-line {next_line}"));
        let Some(last) = self.unknown_until else { return Failure::new(exit, format!("{why}; {stored}; {resume}")) };
        let unknown = format!("unknown: {}, all or none", span(next_line, last));
        Failure::new(Exit::Unknown, format!("{why}; {stored}; {unknown}; {resume} if none, or {} if all", last + 1))
    }
}

fn span(first: u64, last: u64) -> String {
    if first == last { format!("line {first}") } else { format!("lines {first} to {last}") }
}

//! Read and write keys of the cache. `--verify` checks the values by the rules of [`crate::checks::cache`], and at the
//! end reads each key once more through every node.

use std::time::{Duration, Instant};

use bytes::Bytes;
use trine_protocol::Response;
use trine_protocol::cache::{Get, Got, Put, Source};
use trine_protocol::client::Client;
use trine_protocol::operations::answer;

use super::Target;
use crate::arguments::Native;
use crate::checks::Findings;
use crate::checks::cache::CacheLedger;
use crate::clock;
use crate::failure::Failure;
use crate::tag::Tag;
use crate::workload::{Worker, Workload};

/// How long last reads are retried while none has an answer: a node that died at the end of the run is back by then.
const LAST_READ_RETRIED: Duration = Duration::from_secs(30);

/// The keys of a run, and with `--verify` the ledger of their values.
#[derive(Debug)]
pub(crate) struct CacheWorkload {
    target: Target,
    run: u64,
    value_bytes: usize,
    /// The value of every write without `--verify`.
    value: Bytes,
    read_percent: u64,
    ledger: Option<CacheLedger>,
}

impl CacheWorkload {
    /// Keys that only this run uses, with values of `value_bytes`; with `verify`, of at least
    /// [`TAG_BYTES`](crate::tag::TAG_BYTES).
    ///
    /// # Errors
    /// If the popularity of the names is invalid.
    pub(crate) fn new(
        native: &Native,
        run: u64,
        value_bytes: usize,
        read_percent: u64,
        verify: bool,
    ) -> Result<Self, Failure> {
        Ok(Self {
            target: Target::new(native, |index| format!("loadgen:{run:x}:{index}"))?,
            run,
            value_bytes,
            value: vec![b'.'; value_bytes].into(),
            read_percent,
            ledger: verify.then(|| CacheLedger::new(native.names.max(1))),
        })
    }

    fn tag_of(&self, got: &Got) -> Option<Tag> {
        Tag::of_bytes(got.value.as_ref()?, self.run, self.value_bytes)
    }

    async fn write(&self, worker: &mut Worker<Client>, index: usize) -> Result<(), Failure> {
        let key = self.target.names[index].clone();
        let Some(ledger) = &self.ledger else {
            return worker.request("put", Put { key, value: self.value.clone(), ..Put::default() }).await.map(|_| ());
        };
        let tag = Tag { writer: worker.number, number: worker.rounds };
        ledger.writing(index, tag, clock::now());
        let value = tag.bytes(self.run, self.value_bytes);
        let response = worker.request("put", Put { key, value, ..Put::default() }).await;
        let result = response.and_then(|response| Ok(answer::<Put>(response)?.version));
        ledger.wrote(index, tag, result.as_ref().copied(), clock::now());
        result.map(|_| ())
    }

    async fn read(&self, worker: &mut Worker<Client>, index: usize) -> Result<(), Failure> {
        let known = self.ledger.as_ref().map(|ledger| ledger.newest(index));
        let client = worker.connection.clone();
        let get = Get { key: self.target.names[index].clone() };
        let got = answer::<Get>(worker.measured_as(name_of_read, client.call(get)).await?)?;
        if let (Some(ledger), Some(known)) = (&self.ledger, known) {
            ledger.read(index, known, &got, self.tag_of(&got), clock::now());
        }
        Ok(())
    }

    /// Reads a key through one node after all writes, again and again until `until`.
    ///
    /// # Errors
    /// The last failure, if there is no answer in that time.
    async fn last_read(
        &self,
        client: &Client,
        ledger: &CacheLedger,
        index: usize,
        until: Instant,
    ) -> Result<(), Failure> {
        loop {
            let known = ledger.newest(index);
            match client.get(&self.target.names[index]).await {
                Ok(got) => {
                    ledger.last_read(index, known, &got, self.tag_of(&got), clock::now());
                    return Ok(());
                }
                Err(error) if clock::now() >= until => return Err(error.into()),
                // Not a busy loop: the client itself pauses between its attempts.
                Err(_) => {}
            }
        }
    }
}

/// The row of a read. Hits and misses have rows of their own: a hit is answered by the node alone, a miss needs the
/// other nodes.
fn name_of_read(result: &Result<Response, Failure>) -> &'static str {
    match result {
        Ok(Response::Get(got)) if got.source == Source::LocalCache => "get hit",
        Ok(_) => "get miss",
        Err(_) => "get",
    }
}

impl Workload for CacheWorkload {
    type Connection = Client;

    async fn connect(&self, number: usize) -> Result<Client, Failure> {
        self.target.connect(number).await
    }

    async fn prepare(&self, worker: &mut Worker<Client>) -> Result<(), Failure> {
        for (index, key) in self.target.names.iter().enumerate() {
            let tag = Tag { writer: worker.number, number: index as u64 };
            let value = if self.ledger.is_some() { tag.bytes(self.run, self.value_bytes) } else { self.value.clone() };
            if let Some(ledger) = &self.ledger {
                ledger.writing(index, tag, clock::now());
            }
            let written = worker.connection.put(key, value).await?;
            if let Some(ledger) = &self.ledger {
                ledger.wrote(index, tag, Ok(written.version), clock::now());
            }
        }
        Ok(())
    }

    async fn round(&self, worker: &mut Worker<Client>) -> bool {
        let index = self.target.popularity.pick(worker.random());
        let is_read = worker.chance(100) < self.read_percent;
        let result = if is_read { self.read(worker, index).await } else { self.write(worker, index).await };
        result.is_ok()
    }

    async fn verify(&self, worker: &mut Worker<Client>) -> Findings {
        let Some(ledger) = &self.ledger else { return Findings::default() };
        let (mut unanswered, mut first) = (0, None);
        // A cluster that is down costs this time once, and not for every key.
        let mut until = clock::now() + LAST_READ_RETRIED;
        for endpoint in &self.target.endpoints {
            // If this node is dead, the client asks another one, which must have the newest value too.
            let Ok(client) = worker.connection.at(endpoint) else { continue };
            for (index, key) in self.target.names.iter().enumerate() {
                match self.last_read(&client, ledger, index, until).await {
                    Ok(()) => until = clock::now() + LAST_READ_RETRIED,
                    Err(failure) => {
                        unanswered += 1;
                        first.get_or_insert_with(|| format!("key {key} through {endpoint}: {failure}"));
                    }
                }
            }
        }
        let mut findings = ledger.findings();
        findings.notes.insert("last_reads_unanswered", unanswered);
        if let Some(first) = first {
            findings.incomplete.push(format!("{unanswered} last reads had no answer, the first of {first}"));
        }
        findings
    }
}

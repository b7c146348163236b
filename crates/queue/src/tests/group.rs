//! The queues of a group behind the requests of the wire, with the bodies that the log would keep.

use std::collections::BTreeMap;

use bytes::Bytes;
use trine_primitives::ids::At;
use trine_primitives::ledger::Payer;
use trine_primitives::record::{Change, body_of};
use trine_protocol::queue::{BatchMessage, MessageContent, MessageState, Peek, Peeked, PeekedMessage, TransferRead};
use trine_protocol::{Error, Request, Response};

use super::SwitchRules;
use super::disk::Disk;
use crate::transfers::{Next, Stepper};
use crate::{Answer, Command, Instants, Rules, State, Unread};

/// The date at log time 0.
pub(super) const DATE_MS: u64 = 7_000;

#[derive(Clone, Default)]
pub(super) struct Group {
    pub state: State,
    pub disk: Disk,
    pub index: u64,
    pub now_ms: u64,
    pub contents: BTreeMap<u64, BatchMessage>,
    /// The values of jobs that a checkpoint has written.
    pub values: BTreeMap<u64, Bytes>,
    /// Whether it is below feature level 4.
    pub is_below_level_4: bool,
    /// Whether it is at feature level 4, unless it `is_below_level_4`.
    pub is_at_level_4: bool,
    pub token_floor: u64,
    pub generation: u16,
    /// Who sends the next commands.
    pub payer: Option<Payer>,
}

impl Group {
    pub(super) fn restart(&mut self) {
        self.state.check_invariants();
        self.disk.checkpoint(&mut self.state);
        for Change { key, value } in self.state.take_value_changes() {
            let id = body_of(&key).unwrap();
            match value {
                Some(value) => assert_eq!(self.values.insert(id, value.into()), None),
                None => assert!(self.values.remove(&id).is_some()),
            }
        }
        assert!(self.state.live_values().eq(self.values.keys().copied()));
        self.state = self.disk.restore(self.state.engine.store.capacity);
        self.state.set_below_level_4(self.is_below_level_4);
        self.state.set_budgeted(true);
        if self.is_at_level_4 && !self.is_below_level_4 {
            self.state.set_rules(Rules::at(4));
        }
    }

    /// Restarts, and executes a request.
    pub(super) fn call(&mut self, request: impl Into<Request>) -> Result<Response, Error> {
        self.restart();
        self.execute(request.into())
    }

    pub(super) fn execute(&mut self, request: Request) -> Result<Response, Error> {
        let command = match request {
            Request::ReadTransfer(read) => {
                let (result, ids) = self.state.read_transfer(self.now(), &read)?;
                let content = |id| {
                    let BatchMessage { body, headers, .. } =
                        self.value_of(id).map_or_else(|| self.contents[&id].clone(), BatchMessage::new);
                    MessageContent { id, body, headers }
                };
                let contents = ids.into_iter().map(content).collect();
                return Ok(Response::ReadTransfer(TransferRead { result: result.into(), contents }));
            }
            Request::ShowQueue(show) => return Ok(Response::ShowQueue(self.state.show(self.now(), &show.queue))),
            Request::Peek(peek) => return self.peek(&peek).map(Response::Peek),
            Request::ReadEvents(read) => return self.finish_read(self.state.read_events(self.now(), &read, None)?),
            Request::ReadJobValue(read) => return self.finish_read(self.state.read_job_value(self.now(), &read)?),
            other => Command::of(other).unwrap(),
        };
        let response = self.apply(command)?.into_response().unwrap();
        self.finish_read(Unread::of(response))
    }

    fn value_of(&self, id: u64) -> Option<Bytes> {
        self.state.value_in_memory(id).or_else(|| self.values.get(&id)).cloned()
    }

    fn finish_read(&self, unread: Unread) -> Result<Response, Error> {
        unread.finish(&|id| self.value_of(id))
    }

    pub(super) fn apply(&mut self, mut command: Command) -> Result<Answer, Error> {
        let batch = match &mut command {
            Command::EnqueueBatch(batch) => Some(batch),
            Command::Publish(publish) => Some(&mut publish.batch),
            Command::ApplyTransfer(transfer) => transfer.batch.as_deref_mut(),
            _ => None,
        };
        // As a leader does.
        let batch = batch.map(|batch| {
            for message in &mut batch.messages {
                if let Some(task) = trine_task_formats::task_of(&message.body) {
                    message.options.get_or_insert_default().task = Some(task);
                }
            }
            batch.clone()
        });
        let at = self.next_entry();
        self.state.ledger().set_payer(self.payer.clone());
        let answer = self.state.apply(at, &command);
        self.state.ledger().set_payer(None);
        if let Some(batch) = batch {
            self.contents.extend((self.state.engine.store.first_id(at)..).zip(batch.messages.clone()));
            self.state.use_ids(&batch);
        }
        answer
    }

    /// Does the due work until it ends or keeps failing, as the only group. Returns the pauses of its rates.
    pub(super) fn run_transfers(&mut self) -> Vec<u64> {
        let mut pauses = Vec::new();
        for work in self.state.due_work() {
            let mut stepper = Stepper::new(0, work, |_| 0, DATE_MS);
            stepper.set_payer(self.payer.clone().unwrap_or_default());
            while let Some(request) = stepper.request().cloned() {
                match stepper.answer(self.call(request)) {
                    Some(Next::Retry(6..)) => break,
                    Some(Next::Pause(ms @ 1..)) => pauses.push(ms),
                    _ => {}
                }
                if pauses.len() == 20 {
                    return pauses;
                }
            }
        }
        pauses
    }

    pub(super) fn now(&self) -> Instants {
        Instants { log_ms: self.now_ms, elapsed_ms: DATE_MS + self.now_ms }
    }

    pub(super) fn next_entry(&mut self) -> At {
        let Instants { log_ms, elapsed_ms } = self.now();
        self.index += 1;
        let at =
            At { index: self.index, log_ms, elapsed_ms, generation: self.generation, token_floor: self.token_floor };
        self.state.begin_entry(at);
        self.state.expire(log_ms, elapsed_ms);
        at
    }

    pub(super) fn in_state(&self, queue: &str, state: MessageState) -> Vec<PeekedMessage> {
        self.peek(&Peek { queue: queue.into(), state, after: 0, count_max: 256 }).unwrap().messages
    }

    fn peek(&self, peek: &Peek) -> Result<Peeked, Error> {
        let (mut messages, more) = self.state.peek(self.now(), peek)?;
        messages.iter_mut().for_each(|message| self.fill(message));
        Ok(Peeked { messages, more })
    }

    fn fill(&self, message: &mut PeekedMessage) {
        let BatchMessage { body, headers, .. } = &self.contents[&message.id];
        (message.body, message.attributes.headers) = (body.clone(), headers.clone());
    }
}

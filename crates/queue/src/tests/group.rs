//! The queues of a group behind the requests of the wire, with the bodies that the log would keep.

use std::collections::BTreeMap;

use trine_base::ids::At;
use trine_protocol::queue::{BatchMessage, MessageState, Peek, Peeked, PeekedMessage};
use trine_protocol::{Error, ErrorCode, Request, Response};

use super::SwitchRules;
use super::disk::Disk;
use crate::{Command, Instants, State};

/// The date at log time 0.
pub(super) const DATE_MS: u64 = 7_000;

#[derive(Default)]
pub(super) struct Group {
    pub state: State,
    pub disk: Disk,
    pub index: u64,
    pub now_ms: u64,
    pub contents: BTreeMap<u64, BatchMessage>,
    /// Whether it is below feature level 4.
    pub is_old: bool,
}

impl Group {
    pub(super) fn restart(&mut self) {
        self.state.check_invariants();
        self.disk.checkpoint(&mut self.state);
        self.state = self.disk.restore(self.state.engine.store.capacity);
        self.state.set_old_rules(self.is_old);
        self.state.set_budgeted(true);
    }

    /// Restarts, and executes a request.
    pub(super) fn call(&mut self, request: impl Into<Request>) -> Result<Response, Error> {
        self.restart();
        self.execute(request.into())
    }

    pub(super) fn execute(&mut self, request: Request) -> Result<Response, Error> {
        let command = match request {
            request if self.is_old && request.level() > 3 => return Err(Error::new(ErrorCode::InvalidArgument, "")),
            Request::PeekMove(peek) => {
                let mut page = self.state.peek_move(self.now(), &peek)?;
                page.messages.iter_mut().for_each(|moving| self.fill(&mut moving.message));
                return Ok(Response::PeekMove(page));
            }
            Request::ShowQueue(show) => return Ok(Response::ShowQueue(self.state.show(self.now(), &show.queue))),
            Request::Peek(peek) => return self.peek(&peek).map(Response::Peek),
            other => Command::of(other).unwrap(),
        };
        let at = self.next_entry();
        let answer = self.state.apply(at, &command);
        if let Command::EnqueueBatch(batch) = command {
            self.contents.extend((self.state.engine.store.first_id(at)..).zip(batch.messages.clone()));
            self.state.use_ids(&batch);
        }
        Ok(answer?.into_response().unwrap())
    }

    pub(super) fn now(&self) -> Instants {
        Instants { log_ms: self.now_ms, elapsed_ms: DATE_MS + self.now_ms }
    }

    pub(super) fn next_entry(&mut self) -> At {
        let Instants { log_ms, elapsed_ms } = self.now();
        self.index += 1;
        self.state.expire(log_ms, elapsed_ms);
        At { index: self.index, log_ms, elapsed_ms, generation: 0, token_floor: 0 }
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

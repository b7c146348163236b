//! The server's state, and the errors that it makes on purpose: queues, locks and keys in memory. Every command
//! increments one index.

use std::collections::{HashMap, VecDeque};
use std::time::{Duration, Instant};

use bytes::Bytes;
use trine_protocol::cache::{Got, LineState, Source, Version, Written};
use trine_protocol::lock::{Acquire, Granted, Release, Released};
use trine_protocol::queue::{Ack, AckWhich, Acked, Delivery, Dequeue, Dequeued, Enqueued};
use trine_protocol::{Error, ErrorCode, Request, Response};
use trine_testkit::wait;

/// An error that the server makes once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lie {
    /// Acknowledges a message and loses it.
    LoseMessage,
    /// Delivers a message again after its acknowledgement.
    DeliverAgain,
    /// Confirms an acknowledgement and forgets it: the message stays hidden until its visibility timeout ends.
    ForgetAck,
    /// Delivers a message to a second consumer within its visibility timeout.
    DeliverTwice,
    /// Delivers a body that nobody sent.
    InventBody,
    /// Returns the value before the newest, with its old version.
    ReadStale,
    /// Returns the value before the newest, with the newest version.
    ReadStaleWithNewVersion,
    /// Acknowledges a write and loses it, and all later writes of that key, which would hide the loss.
    LoseWrite,
    /// Returns a value that nobody wrote.
    InventValue,
    /// Grants a lock that is held.
    GrantTwice,
    /// Grants a lock with a token below the last one.
    LowerToken,
    /// Grants a lock and forgets it.
    ForgetGrant,
    /// Answers no read any more.
    FailReads,
}

/// The server answers so many commands correctly before the lie.
const LIE_AFTER: u64 = 20;
/// A value of this age is certainly acknowledged, so an older one is stale.
const SETTLED: Duration = Duration::from_millis(50);

struct Message {
    id: u64,
    body: Bytes,
    deliveries: u32,
    token: u64,
    hidden_until: Option<Instant>,
}

#[derive(Clone)]
struct Value {
    bytes: Bytes,
    version: Version,
    written: Instant,
}

struct Holder {
    client: String,
    token: u64,
    since: Instant,
    until: Instant,
}

/// The state of the server.
pub(crate) struct Model {
    lie: Option<Lie>,
    lied: bool,
    occasions: u64,
    index: u64,
    queues: HashMap<String, VecDeque<Message>>,
    locks: HashMap<String, Holder>,
    /// The last token of each lock.
    tokens: HashMap<String, u64>,
    /// The key whose writes are lost.
    frozen: Option<String>,
    /// The newest value of each key, and the one before.
    values: HashMap<String, (Value, Option<Value>)>,
}

impl Model {
    pub(crate) fn new(lie: Option<Lie>) -> Self {
        Self {
            lie,
            lied: false,
            occasions: 0,
            index: 1_000,
            queues: HashMap::new(),
            locks: HashMap::new(),
            tokens: HashMap::new(),
            frozen: None,
            values: HashMap::new(),
        }
    }

    pub(crate) fn has_lied(&self) -> bool {
        self.lied
    }

    /// Whether to tell this lie now: once, after enough occasions.
    fn lies(&mut self, lie: Lie) -> bool {
        if self.lie != Some(lie) || self.lied {
            return false;
        }
        self.occasions += 1;
        self.lied = self.occasions > LIE_AFTER;
        self.lied
    }

    pub(crate) fn execute(&mut self, request: &Request) -> Result<Response, Error> {
        self.index += 1;
        match request {
            Request::Enqueue(enqueue) => Ok(self.enqueue(&enqueue.queue, &enqueue.body)),
            Request::Dequeue(dequeue) => Ok(Response::Dequeue(self.dequeue(dequeue))),
            Request::Ack(ack) => self.ack(ack),
            Request::Acquire(acquire) => self.acquire(acquire),
            Request::Release(release) => self.release(release),
            Request::Get(_) if self.lies(Lie::FailReads) || (self.lied && self.lie == Some(Lie::FailReads)) => {
                Err(Error::new(ErrorCode::BusLeaseLapsed, "not now"))
            }
            Request::Get(get) => Ok(Response::Get(self.get(&get.key))),
            Request::Put(put) => Ok(self.put(&put.key, &put.value)),
            other => Err(Error::new(ErrorCode::UnknownCommand, format!("{:?}", other.command()))),
        }
    }

    fn message(&self, body: Bytes) -> Message {
        Message { id: self.index, body, deliveries: 0, token: 0, hidden_until: None }
    }

    fn enqueue(&mut self, queue: &str, body: &Bytes) -> Response {
        let message = self.message(body.clone());
        if !self.lies(Lie::LoseMessage) {
            self.queues.entry(queue.to_owned()).or_default().push_back(message);
        }
        Response::Enqueue(Enqueued { id: self.index, ..Enqueued::default() })
    }

    fn dequeue(&mut self, dequeue: &Dequeue) -> Dequeued {
        if self.lies(Lie::InventBody) {
            let invented = self.message(Bytes::from(vec![b'?'; 256]));
            self.queues.entry(dequeue.queue.clone()).or_default().push_front(invented);
        }
        let index = self.index;
        let now = wait::now();
        let visibility = Duration::from_millis(dequeue.visibility_ms.into());
        let most = usize::try_from(dequeue.count_max.max(1)).expect("a small number");
        let mut deliveries = Vec::new();
        let ready = |message: &&mut Message| message.hidden_until.is_none_or(|until| until <= now);
        let waiting = self.queues.entry(dequeue.queue.clone()).or_default();
        for message in waiting.iter_mut().filter(ready).take(most) {
            message.deliveries += 1;
            message.token = index;
            message.hidden_until = Some(now + visibility);
            let Message { id, deliveries: count, token, .. } = *message;
            deliveries.push(Delivery {
                id,
                token,
                deliveries: count,
                body: message.body.clone(),
                attributes: None,
                terms: None,
            });
        }
        if !deliveries.is_empty() && self.lies(Lie::DeliverTwice) {
            // The next consumer gets it, too. The first receipt stays valid, so that nothing else is wrong.
            let waiting = self.queues.entry(dequeue.queue.clone()).or_default();
            let message = waiting.iter_mut().find(|message| message.id == deliveries[0].id).expect("it was there");
            let copy = Message { body: message.body.clone(), hidden_until: None, ..*message };
            waiting.push_front(copy);
        }
        Dequeued { deliveries }
    }

    fn ack(&mut self, ack: &Ack) -> Result<Response, Error> {
        let AckWhich::Receipt { id, token } = ack.which else {
            return Err(Error::new(ErrorCode::InvalidArgument, "by receipt only"));
        };
        let waiting = self.queues.entry(ack.queue.clone()).or_default();
        let delivered = |message: &Message| message.id == id && message.hidden_until.is_some();
        let Some(index) = waiting.iter().position(|message| delivered(message) && message.token == token) else {
            let code = if waiting.iter().any(delivered) { ErrorCode::StaleReceipt } else { ErrorCode::NotInFlight };
            return Err(Error::new(code, "no such delivery"));
        };
        let message = waiting.remove(index).expect("its index was found");
        let back = match self.lie {
            Some(Lie::DeliverAgain) => Message { hidden_until: None, ..message },
            _ => message,
        };
        if self.lies(Lie::DeliverAgain) || self.lies(Lie::ForgetAck) {
            self.queues.entry(ack.queue.clone()).or_default().push_front(back);
        }
        Ok(Response::Ack(Acked { id }))
    }

    fn acquire(&mut self, acquire: &Acquire) -> Result<Response, Error> {
        let now = wait::now();
        let holder = self.locks.get(&acquire.lock).filter(|holder| holder.until > now);
        // In the middle of the hold: the client certainly knows that it holds the lock, and has not begun to release
        // it.
        let middle = holder.is_some_and(|holder| (20..100).contains(&(now - holder.since).as_millis()));
        if holder.is_some() && !(middle && self.lies(Lie::GrantTwice)) {
            return Err(Error::new(ErrorCode::LockHeld, "held"));
        }
        let last = self.tokens.get(&acquire.lock).copied();
        let token = match last {
            Some(last) if self.lies(Lie::LowerToken) => last - 1,
            _ => self.index,
        };
        self.tokens.insert(acquire.lock.clone(), token);
        let until = now + Duration::from_millis(acquire.lease_ms.into());
        if !self.lies(Lie::ForgetGrant) {
            let holder = Holder { client: acquire.client.clone(), token, since: now, until };
            self.locks.insert(acquire.lock.clone(), holder);
        }
        // The checks must not depend on what the server says about the lease.
        Ok(Response::Acquire(Granted { token, lease_ms: 0, ..Granted::default() }))
    }

    fn release(&mut self, release: &Release) -> Result<Response, Error> {
        let Some(holder) = self.locks.get(&release.lock) else {
            return Ok(Response::Release(Released { was_held: false, ..Released::default() }));
        };
        if holder.client != release.client {
            return Err(Error::new(ErrorCode::LockHeldByOther, "another's"));
        }
        if release.token != 0 && holder.token != release.token {
            return Err(Error::new(ErrorCode::StaleToken, "a later grant"));
        }
        self.locks.remove(&release.lock);
        Ok(Response::Release(Released { was_held: true, ..Released::default() }))
    }

    fn get(&mut self, key: &str) -> Got {
        let got = |value: Option<&Value>| Got {
            value: value.map(|value| value.bytes.clone()),
            version: value.map(|value| value.version).unwrap_or_default(),
            state: LineState::S,
            source: Source::LocalCache,
            content_type: String::new(),
        };
        let Some((newest, before)) = self.values.get(key).cloned() else { return got(None) };
        if let Some(before) = before.filter(|_| newest.written.elapsed() > SETTLED) {
            if self.lies(Lie::ReadStale) {
                return got(Some(&before));
            }
            if self.lies(Lie::ReadStaleWithNewVersion) {
                return got(Some(&Value { version: newest.version, ..before }));
            }
        }
        if self.lies(Lie::InventValue) {
            return got(Some(&Value { bytes: Bytes::from(vec![b'?'; 256]), ..newest }));
        }
        got(Some(&newest))
    }

    fn put(&mut self, key: &str, bytes: &Bytes) -> Response {
        let version = Version { epoch: self.index, count: 0 };
        if self.values.contains_key(key) && self.lies(Lie::LoseWrite) {
            self.frozen = Some(key.to_owned());
        }
        if self.frozen.as_deref() == Some(key) {
            return Response::Put(Written { version });
        }
        let value = Value { bytes: bytes.clone(), version, written: wait::now() };
        let before = self.values.remove(key).map(|(newest, _)| newest);
        self.values.insert(key.to_owned(), (value, before));
        Response::Put(Written { version })
    }
}

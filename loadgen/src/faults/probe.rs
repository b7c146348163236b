//! A probe repeats one operation on one name, and records each attempt.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures_util::future::LocalBoxFuture;

use crate::clock;
use crate::failure::Failure;

/// A probe's rest between two attempts. An outage can be this much longer than the pause that it causes.
pub(super) const INTERVAL: Duration = Duration::from_millis(50);

/// What a probe repeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Operation {
    Send,
    /// Waits for messages and acknowledges them.
    Receive,
    /// Acquires a lock and releases it.
    Lock,
    /// Reads a key whose value a majority has.
    Read,
    WriteThrough,
    WriteBack,
    /// Reads the key that [`Self::WriteBack`] writes, and so may have to wait for its owner.
    ReadWriteBack,
}

impl Operation {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Send => "send",
            Self::Receive => "receive",
            Self::Lock => "lock",
            Self::Read => "read",
            Self::WriteThrough => "write-through",
            Self::WriteBack => "write-back",
            Self::ReadWriteBack => "read-write-back",
        }
    }

    /// The client that does it.
    pub(super) fn client(self) -> &'static str {
        match self {
            Self::Send | Self::Receive => "queue",
            Self::Lock => "lock",
            Self::Read | Self::WriteThrough | Self::WriteBack | Self::ReadWriteBack => "cache",
        }
    }
}

/// One attempt at an operation, with all the retries that the client makes by itself.
#[derive(Clone, Debug)]
pub(super) struct Attempt {
    pub(super) began: Instant,
    /// None while it is in flight.
    pub(super) ended: Option<(Instant, Result<(), Failure>)>,
}

impl Attempt {
    pub(super) fn succeeded_at(&self) -> Option<Instant> {
        self.ended.as_ref().and_then(|(at, result)| result.is_ok().then_some(*at))
    }
}

/// The attempts of one probe, oldest first.
#[derive(Debug)]
pub(super) struct Record {
    pub(super) operation: Operation,
    pub(super) attempts: RefCell<Vec<Attempt>>,
}

impl Record {
    pub(super) fn has_succeeded_since(&self, since: Instant) -> bool {
        self.attempts.borrow().iter().rev().find_map(Attempt::succeeded_at).is_some_and(|at| at >= since)
    }
}

/// The probes of a trial.
#[derive(Default)]
pub(super) struct Probes {
    pub(super) records: Vec<Rc<Record>>,
    /// They fill the records while they are polled, and never end.
    pub(super) loops: Vec<LocalBoxFuture<'static, ()>>,
}

impl Probes {
    /// Adds a probe that repeats `call` with a clone of `client`, on the queue, lock or key `name`.
    pub(super) fn add<C: Clone + 'static>(
        &mut self,
        operation: Operation,
        client: &C,
        name: &str,
        call: impl AsyncFn(&C, &str) -> Result<(), Failure> + 'static,
    ) {
        let record = Rc::new(Record { operation, attempts: RefCell::default() });
        self.records.push(Rc::clone(&record));
        let (client, name) = (client.clone(), name.to_owned());
        self.loops.push(Box::pin(async move {
            for index in 0..usize::MAX {
                record.attempts.borrow_mut().push(Attempt { began: clock::now(), ended: None });
                let result = call(&client, &name).await;
                // A consumer does not rest, so that the fault finds it waiting at a node.
                let rests = operation != Operation::Receive || result.is_err();
                record.attempts.borrow_mut()[index].ended = Some((clock::now(), result));
                if rests {
                    tokio::time::sleep(INTERVAL).await;
                }
            }
        }));
    }
}

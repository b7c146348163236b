//! Drives a [`Runner`] one request at a time, so that a test or the simulator decides what happens in between.

use std::cell::Cell;
use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use trine_base::ledger::{Identity, Payer};
use trine_protocol::needs::Need;
use trine_protocol::{Error, Request, Response};

use super::{Cluster, Next, Runner, Work};

/// A cluster without an access file, whose requests wait for [`Stepper::answer`].
struct Mailbox {
    group_of: fn(&str) -> u32,
    wall_ms: u64,
    awaits_backup: Cell<bool>,
    request: Cell<Option<Request>>,
    result: Cell<Option<Result<Response, Error>>>,
    last_round: Cell<Option<Next>>,
}

impl Cluster for Mailbox {
    async fn call(&self, request: Request, _: Payer) -> Result<Response, Error> {
        self.request.set(Some(request));
        poll_fn(|_| self.result.take().map_or(Poll::Pending, Poll::Ready)).await
    }

    fn authorize(&self, _: &Identity, _: &[Need<'_>]) -> Result<Payer, Error> {
        Ok(Payer::default())
    }

    fn group_of(&self, queue: &str) -> u32 {
        (self.group_of)(queue)
    }

    fn wall_ms(&self) -> u64 {
        self.wall_ms
    }

    fn awaits_backup(&self, _: u32) -> bool {
        self.awaits_backup.get()
    }

    /// It has no cache.
    async fn delete_records(&self, _: &str, _: &[u64]) {}
}

/// A runner that does one round after the other, without pauses. Dropping it is a crash of its leader.
pub struct Stepper {
    mailbox: Rc<Mailbox>,
    rounds: Pin<Box<dyn Future<Output = ()>>>,
    request: Option<Request>,
}

impl Stepper {
    /// Begins work of a group, with a wall clock that stands still.
    pub fn new(group: u32, work: Work, group_of: fn(&str) -> u32, wall_ms: u64) -> Self {
        let mailbox = Rc::new(Mailbox {
            group_of,
            wall_ms,
            awaits_backup: Cell::default(),
            request: Cell::default(),
            result: Cell::default(),
            last_round: Cell::default(),
        });
        let cluster = Rc::clone(&mailbox);
        let rounds = Box::pin(async move {
            let mut runner = Runner::new(group, work);
            while cluster.last_round.get() != Some(Next::Done) {
                cluster.last_round.set(Some(runner.round(&*cluster).await));
            }
        });
        let mut stepper = Self { mailbox, rounds, request: None };
        stepper.run();
        stepper
    }

    /// The request that it waits for. None once the work is done.
    pub fn request(&self) -> Option<&Request> {
        self.request.as_ref()
    }

    /// Takes the result of that request. If that ends a round, returns what a server would do next.
    pub fn answer(&mut self, result: Result<Response, Error>) -> Option<Next> {
        self.request.as_ref()?;
        self.mailbox.result.set(Some(result));
        self.run();
        self.mailbox.last_round.take()
    }

    /// Sets the answer to [`Cluster::awaits_backup`].
    pub fn set_awaits_backup(&self, awaits: bool) {
        self.mailbox.awaits_backup.set(awaits);
    }

    fn run(&mut self) {
        let is_done = self.rounds.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready();
        self.request = if is_done { None } else { self.mailbox.request.take() };
    }
}

impl fmt::Debug for Stepper {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Stepper").field("request", &self.request).finish_non_exhaustive()
    }
}

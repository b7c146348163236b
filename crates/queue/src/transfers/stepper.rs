//! Drives a [`Runner`] one request at a time, so that a test or the simulator decides what happens in between.

use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::{Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};

use trine_primitives::ledger::{Identity, Payer};
use trine_protocol::needs::Need;
use trine_protocol::{Error, Request, Response};

use super::{BoxFuture, Cluster, Next, Runner, Work};

/// A cluster that allows everything, whose requests wait for [`Stepper::answer`].
struct Mailbox {
    group_of: fn(&str) -> u32,
    wall_ms: u64,
    contents: Mutex<Contents>,
}

#[derive(Default)]
struct Contents {
    awaits_backup: bool,
    payer: Payer,
    request: Option<Request>,
    result: Option<Result<Response, Error>>,
    last_round: Option<Next>,
}

impl Mailbox {
    fn open(&self) -> MutexGuard<'_, Contents> {
        self.contents.lock().expect("nothing panics under this lock")
    }
}

impl Cluster for Mailbox {
    fn call(&self, request: Request, _: Payer) -> BoxFuture<'_, Result<Response, Error>> {
        self.open().request = Some(request);
        Box::pin(poll_fn(|_| self.open().result.take().map_or(Poll::Pending, Poll::Ready)))
    }

    fn authorize(&self, _: &Identity, _: &[Need<'_>]) -> Result<Payer, Error> {
        Ok(self.open().payer.clone())
    }

    fn group_of(&self, queue: &str) -> u32 {
        (self.group_of)(queue)
    }

    fn wall_ms(&self) -> u64 {
        self.wall_ms
    }

    fn awaits_backup(&self, _: u32) -> bool {
        self.open().awaits_backup
    }

    /// It has no cache.
    fn delete_records(&self, _: &str, _: &[u64]) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }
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
        let mailbox = Rc::new(Mailbox { group_of, wall_ms, contents: Mutex::default() });
        let cluster = Rc::clone(&mailbox);
        let rounds = Box::pin(async move {
            let mut runner = Runner::new(group, work);
            while cluster.open().last_round != Some(Next::Done) {
                let next = runner.round(&*cluster).await;
                cluster.open().last_round = Some(next);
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
        self.mailbox.open().result = Some(result);
        self.run();
        self.mailbox.open().last_round.take()
    }

    /// Sets the answer to [`Cluster::awaits_backup`].
    pub fn set_awaits_backup(&self, awaits: bool) {
        self.mailbox.open().awaits_backup = awaits;
    }

    /// Sets the answer to [`Cluster::authorize`].
    pub fn set_payer(&self, payer: Payer) {
        self.mailbox.open().payer = payer;
    }

    fn run(&mut self) {
        let is_done = self.rounds.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready();
        self.request = if is_done { None } else { self.mailbox.open().request.take() };
    }
}

impl fmt::Debug for Stepper {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Stepper").field("request", &self.request).finish_non_exhaustive()
    }
}

//! Clients do the work of a group's leader: they move jobs, poll calls, and copy the messages of topics.
//!
//! They run the real code, a request at a time: a [`Stepper`]. Any client sends the next request of any runner. Several
//! runners may have the same work, as an old leader and a new one do, and each may stall or stop at any step.
//!
//! # Caveats
//! - Runners are started from the list of all due work. A server reads that only when it takes over, and is then told
//!   about new work, so a missing notice goes unseen here.

use trine_primitives::ids::GroupId;
use trine_primitives::random::Random;
use trine_protocol::queue::Header;
use trine_protocol::{Error, Request, Response};
use trine_queue::transfers::{Next, Stepper, Work, retry_ms};

use super::{Drawn, moves, progress, queue_of, transfers, workflows};
use crate::checker::jobs::JobsChecker;
use crate::checker::{Operation, Verdict};
use crate::swarm::Swarm;

/// The most runners with the same work.
const RIVALS_MAX: usize = 3;
const STALL_US_MAX: u64 = 1_500_000;

/// The message that a copy was made of. Runners get it as one more header of what they read, and so carry it to the
/// target. That is how a checker follows a job without reading the records of streams.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Origin {
    pub(crate) group: GroupId,
    pub(crate) id: u64,
}

impl Origin {
    const HEADER: &str = "copy-of";

    pub(crate) fn read(headers: &[Header]) -> Option<Self> {
        let mut words = Header::find(headers, Self::HEADER)?.split(' ');
        let group = GroupId(words.next()?.parse().ok()?);
        Some(Self { group, id: words.next()?.parse().ok()? })
    }

    fn write(self, headers: &mut Vec<Header>) {
        headers.retain(|header| header.name != Self::HEADER);
        headers.push(Header::new(Self::HEADER, format!("{} {}", self.group.0, self.id)));
    }
}

fn add_origins(group: GroupId, response: &mut Response) {
    if let Response::ReadTransfer(read) = response {
        for content in &mut read.contents {
            Origin { group, id: content.id }.write(&mut content.headers);
        }
    }
}

/// Work that a group has for its leader.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Due {
    group: GroupId,
    work: Work,
}

fn due_work(seen: &JobsChecker) -> Vec<Due> {
    seen.states().flat_map(|(group, state)| state.due_work().into_iter().map(move |work| Due { group, work })).collect()
}

#[derive(Debug)]
struct Runner {
    due: Due,
    stepper: Stepper,
    /// The client that has sent its request, and when.
    sent: Option<(usize, u64)>,
    /// It pauses or stalls until then.
    resumes_us: u64,
}

impl Runner {
    /// None once it is done.
    fn request(&self) -> Option<&Request> {
        self.stepper.request()
    }

    fn answer(&mut self, now_us: u64, result: Result<Response, Error>) {
        self.sent = None;
        match self.stepper.answer(result) {
            Some(Next::Pause(pause_ms)) => self.resumes_us = now_us + 1_000 * pause_ms,
            Some(Next::Retry(failures)) => self.resumes_us = now_us + 1_000 * retry_ms(failures, 1),
            Some(Next::Done) | None => {}
        }
    }
}

/// The runners of all groups.
#[derive(Debug)]
pub(crate) struct Runners {
    group_of: fn(&str) -> u32,
    running: Vec<Runner>,
}

impl Runners {
    /// None if the seed needs none.
    pub(super) fn new(swarm: &Swarm) -> Option<Self> {
        let group_of = if swarm.transfers {
            transfers::group_of
        } else if swarm.workflows {
            workflows::group_of
        } else if swarm.progress {
            progress::placement(swarm.groups)
        } else if swarm.moves {
            moves::group_of
        } else {
            return None;
        };
        Some(Self { group_of, running: Vec::new() })
    }

    /// The next request of some runner, if one has any.
    pub(super) fn next(
        &mut self,
        random: &mut Random,
        now_us: u64,
        client: usize,
        seen: &JobsChecker,
    ) -> Option<Drawn> {
        let due = if random.chance(400) { due_work(seen) } else { Vec::new() };
        if !due.is_empty() {
            let due = random.pick(&due);
            let rivals = self.running.iter().filter(|runner| runner.due == *due).count();
            if rivals == 0 || (rivals < RIVALS_MAX && random.chance(120)) {
                self.start(now_us, due.clone());
            }
        }
        let is_ready = |runner: &Runner| runner.sent.is_none() && runner.resumes_us <= now_us;
        let position = self.running.iter().position(is_ready)?;
        match random.below(100) {
            0..2 => drop(self.running.remove(position)),
            2..5 => self.running[position].resumes_us = now_us + random.below(STALL_US_MAX),
            _ => return Some(self.send(position, now_us, client)),
        }
        None
    }

    /// The same for the audit, in which each piece of work has one runner that nothing disturbs.
    pub(crate) fn finish(&mut self, now_us: u64, client: usize, seen: &JobsChecker) -> Option<Drawn> {
        let mut unserved = due_work(seen);
        self.running.retain(|runner| {
            let is_needed = unserved.contains(&runner.due);
            unserved.retain(|due| *due != runner.due);
            is_needed || runner.sent.is_some()
        });
        for due in unserved {
            self.start(now_us, due);
        }
        let position = self.running.iter().position(|runner| runner.sent.is_none())?;
        Some(self.send(position, now_us, client))
    }

    /// Stops all runners, because no process outlives a restore.
    pub(crate) fn clear(&mut self) {
        self.running.clear();
    }

    /// Learns from the verdict of any operation.
    pub(crate) fn ended(&mut self, now_us: u64, operation: &Operation, verdict: &Verdict, seen: &JobsChecker) {
        let has_sent = |runner: &Runner| {
            runner.sent == Some((operation.client, operation.sent_us)) && runner.request() == Some(&operation.request)
        };
        let Some(position) = self.running.iter().position(has_sent) else { return };
        let mut runner = self.running.remove(position);
        // The checkers have to see a copy before its original is removed.
        let stores = matches!(operation.request, Request::ApplyTransfer(_) | Request::EnqueueBatch(_));
        // Likewise the end of a called job before its caller learns of it.
        let polls = matches!(runner.due.work, Work::Calls { .. } | Work::Cancels { .. } | Work::Endings(_));
        if (stores || polls) && seen.is_behind(operation.group) {
            return;
        }
        let mut result = verdict.result();
        if let Ok(response) = &mut result {
            add_origins(operation.group, response);
        }
        runner.answer(now_us, result);
        if runner.request().is_some() {
            self.running.push(runner);
        }
    }

    fn start(&mut self, now_us: u64, due: Due) {
        let stepper = Stepper::new(due.group.0, due.work.clone(), self.group_of, now_us / 1_000);
        self.running.push(Runner { due, stepper, sent: None, resumes_us: 0 });
    }

    fn send(&mut self, position: usize, now_us: u64, client: usize) -> Drawn {
        let runner = &mut self.running[position];
        runner.sent = Some((client, now_us));
        let request = runner.request().expect("a runner that is done is removed").clone();
        let group = match &request {
            Request::ApplyTransfer(it) => it.group,
            Request::ReadTransfer(it) => it.group,
            other => (self.group_of)(queue_of(other).expect("a runner asks about a queue")),
        };
        (GroupId(group), request)
    }
}

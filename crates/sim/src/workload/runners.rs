//! Clients do the work of a group's leader: they move jobs, poll calls, and copy the messages of topics.
//!
//! They run the real code, a request at a time: a [`Stepper`] from feature level 5, and a [`Mover`] below it. Any client
//! sends the next request of any runner. Several runners may have the same work, as an old leader and a new one do, and
//! each may stall or stop at any step.
//!
//! # Caveats
//! - Runners are started from the list of all due work. A server reads that only when it takes over, and is then told
//!   about new work, so a missing notice goes unseen here.

use trine_core::ids::GroupId;
use trine_core::queue::transfers::{Move, MoveKind, Next, Stepper, Work, retry_ms};
use trine_core::queue::{MoveStep, Mover};
use trine_core::random::Random;
use trine_protocol::queue::Header;
use trine_protocol::{Error, ErrorCode, Request, Response};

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
    /// The token of its last delivery when a [`Mover`] read it; 0 in a stream.
    pub(crate) token: u64,
}

impl Origin {
    const HEADER: &str = "copy-of";

    pub(crate) fn read(headers: &[Header]) -> Option<Self> {
        let mut words = Header::find(headers, Self::HEADER)?.split(' ');
        let group = GroupId(words.next()?.parse().ok()?);
        Some(Self { group, id: words.next()?.parse().ok()?, token: words.next()?.parse().ok()? })
    }

    fn write(self, headers: &mut Vec<Header>) {
        headers.retain(|header| header.name != Self::HEADER);
        headers.push(Header::new(Self::HEADER, format!("{} {} {}", self.group.0, self.id, self.token)));
    }
}

fn add_origins(group: GroupId, response: &mut Response) {
    match response {
        Response::ReadTransfer(read) => {
            for content in &mut read.contents {
                Origin { group, id: content.id, token: 0 }.write(&mut content.headers);
            }
        }
        Response::PeekMove(page) => {
            for message in page.messages.iter_mut().map(|moving| &mut moving.message) {
                Origin { group, id: message.id, token: message.token }.write(&mut message.attributes.headers);
            }
        }
        _ => {}
    }
}

/// Work that a group has for its leader.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Due {
    group: GroupId,
    work: Work,
    uses_streams: bool,
}

fn due_work(seen: &JobsChecker) -> Vec<Due> {
    let mut due = Vec::new();
    for (group, state) in seen.states() {
        let uses_streams = state.uses_streams();
        let old_moves = state.due_moves().keys().filter(|_| !uses_streams).map(|(queue, task)| {
            let kind = if *task == 0 { MoveKind::DeadLetters } else { MoveKind::Task(*task) };
            Work::Move(Move { queue: queue.to_string(), kind })
        });
        due.extend(old_moves.chain(state.due_work()).map(|work| Due { group, work, uses_streams }));
    }
    due
}

#[derive(Debug)]
enum Driver {
    Streams(Box<Stepper>),
    /// One round, and its next step.
    Old(Box<Mover>, MoveStep),
}

#[derive(Debug)]
struct Runner {
    due: Due,
    driver: Driver,
    /// The client that has sent its request, and when.
    sent: Option<(usize, u64)>,
    /// It pauses or stalls until then.
    resumes_us: u64,
}

impl Runner {
    /// None once it is done.
    fn request(&self) -> Option<&Request> {
        match &self.driver {
            Driver::Streams(stepper) => stepper.request(),
            Driver::Old(_, MoveStep::Ask(request)) => Some(request),
            Driver::Old(..) => None,
        }
    }

    fn answer(&mut self, now_us: u64, result: Result<Response, Error>) {
        self.sent = None;
        match &mut self.driver {
            Driver::Streams(stepper) => match stepper.answer(result) {
                Some(Next::Pause(pause_ms)) => self.resumes_us = now_us + 1_000 * pause_ms,
                Some(Next::Retry(failures)) => self.resumes_us = now_us + 1_000 * retry_ms(failures, 1),
                Some(Next::Done) | None => {}
            },
            Driver::Old(mover, step) => *step = mover.next(result, now_us / 1_000),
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
    /// None if the seed needs none. The workload of moves runs the [`Mover`] itself.
    pub(super) fn new(swarm: &Swarm) -> Option<Self> {
        let group_of = if swarm.transfers {
            transfers::group_of
        } else if swarm.workflows {
            workflows::group_of
        } else if swarm.progress {
            progress::placement(swarm.groups)
        } else if swarm.moves && !swarm.before_streams {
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
        // The client's node is behind the feature level, which the leader that runs a real round is not.
        let is_node_behind = *verdict == Verdict::NotExecuted(ErrorCode::InvalidArgument);
        // The checkers have to see a copy before its original is removed.
        let stores = matches!(operation.request, Request::ApplyTransfer(_) | Request::EnqueueBatch(_));
        // Likewise the end of a called job before its caller learns of it.
        let polls = matches!(runner.due.work, Work::Calls { .. });
        if is_node_behind || ((stores || polls) && seen.is_behind(operation.group)) {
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
        let driver = match &due.work {
            Work::Move(Move { queue, kind }) if !due.uses_streams => {
                let (mover, step) = Mover::begin(queue, if let MoveKind::Task(task) = kind { *task } else { 0 });
                Driver::Old(Box::new(mover), step)
            }
            work => Driver::Streams(Box::new(Stepper::new(due.group.0, work.clone(), self.group_of, now_us / 1_000))),
        };
        self.running.push(Runner { due, driver, sent: None, resumes_us: 0 });
    }

    fn send(&mut self, position: usize, now_us: u64, client: usize) -> Drawn {
        let runner = &mut self.running[position];
        runner.sent = Some((client, now_us));
        let request = runner.request().expect("a runner that is done is removed").clone();
        let group = match &request {
            Request::ApplyTransfer(it) => it.group,
            Request::ReadTransfer(it) => it.group,
            other => (self.group_of)(queue_of(other).expect("a mover asks about a queue")),
        };
        (GroupId(group), request)
    }
}

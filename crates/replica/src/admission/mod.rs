//! Admits new work at the rate at which the group finishes it, so that a flood slows its senders and nobody else.
//!
//! Without a limit, a flood would fill every queue between a client and the followers' disks. Renewals,
//! acknowledgements and heartbeats share those queues, so locks would be lost and leaders replaced. Therefore only a
//! [window](trine_primitives::window) of [new work](NewWork) is in flight, and the rest waits here, at the node that
//! has the client. Nothing has been sent for a request that waits, so it costs only memory, and can still be refused
//! with a known outcome.
//!
//! ```text
//!   new work ──▶ the window has room, and nothing waits? ── yes ──▶ requests, or the cache ──▶ answer
//!                          │ no                                          ▲                       │
//!                          └──▶ lines ── its turn ───────────────────────┤◀── frees the window ──┘
//!                                 └── its time runs out ──▶ Overloaded   │
//!   everything else ─────────────────────────────────────────────────────┘
//! ```
//!
//! The front ends bound what waits: they stop reading a connection whose requests take too much of the node's memory.
//!
//! # Invariants
//! - A request that is no new work never waits. If earlier requests of its connection need the grant or the delivery
//!   that it names, those are admitted at once, ahead of it.
//! - The sends of one connection to one queue are admitted in their order.
//!
//! # Caveats
//! - Each node has its own windows, so a connection's share depends on how many others use its node.
//! - Reads are not limited here. They make no log entry.

mod class;
mod lines;
mod pauses;

use trine_primitives::bugs::{self, Bug};
use trine_primitives::marks::{Rare, mark};
use trine_primitives::window::{Limits, Window};
use trine_protocol::new_work::{Follows, NewWork};
use trine_protocol::{Error, ErrorCode, Request};

use crate::asker::{Asker, Ticket};
use crate::effect::RequestId;
use crate::group::Group;
use crate::step::Step;
use lines::Lines;
use pauses::Pauses;

pub(crate) use lines::Waiting;

/// How long admitted work should take under a flood. A renewal then takes about as long.
const TARGET_US: u64 = 100_000;
/// A request is refused when it has only this long left, or half of its time if that is shorter. If it were admitted
/// later, its client might give up while it is being executed.
const TIME_LEFT_US_MIN: u64 = 500_000;

/// The ticket of a request that is admitted now.
pub(crate) fn ticket(kind: NewWork, request: &Request, now_us: u64) -> Ticket {
    Ticket { kind, cost: class::cost(request), since_us: now_us }
}

/// The figures of one kind of new work.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AdmissionStats {
    /// The requests that wait now.
    pub waiting: u64,
    /// How long the one has waited whose time runs out first, in microseconds.
    pub waited_us: u64,
    /// The requests that were refused because their time ran out, since the replica was created.
    pub refused: u64,
}

#[derive(Debug)]
struct Gate {
    window: Window,
    lines: Lines,
    refused: u64,
}

/// The windows and the waiting requests of one replica.
#[derive(Debug)]
pub(crate) struct Admission {
    gates: [Gate; 3],
    pauses: Pauses,
}

impl Admission {
    /// No window grows beyond `bytes_max`.
    pub(crate) fn new(bytes_max: usize) -> Self {
        let bytes_max = bytes_max as u64;
        let limits =
            Limits { bytes_min: bytes_max / 32, bytes_initial: bytes_max / 4, bytes_max, target_us: TARGET_US };
        let gate = |_| Gate { window: Window::new(limits), lines: Lines::default(), refused: 0 };
        Self { gates: NewWork::ALL.map(gate), pauses: Pauses::default() }
    }

    #[inline]
    pub(crate) fn has_waiting(&self) -> bool {
        self.gates.iter().any(|gate| !gate.lines.is_empty())
    }

    /// Whether a request of this kind has to wait.
    #[inline]
    pub(crate) fn is_busy(&self, kind: NewWork, now_us: u64) -> bool {
        let has_line = !self.gates[kind as usize].lines.is_empty();
        (has_line || !self.is_open(kind, now_us)) && !bugs::has(Bug::FloodAdmitted)
    }

    /// Whether the next request of this kind may begin.
    #[inline]
    fn is_open(&self, kind: NewWork, now_us: u64) -> bool {
        let is_paused = self.pauses.is_pausing(now_us) && kind != NewWork::Take;
        self.gates[kind as usize].window.has_room() && !is_paused
    }

    /// Notes that another replica of the group is catching up after its start. See [`pauses`].
    pub(crate) fn hear_of_catching_up(&mut self, now_us: u64) {
        self.pauses.ask(now_us);
    }

    /// Lets a request wait for its turn.
    pub(crate) fn hold(&mut self, kind: NewWork, asker: Asker, request: Request, now_us: u64) {
        mark(Rare::NewWorkWaits);
        let time_left_us = TIME_LEFT_US_MIN.min(asker.deadline_us.saturating_sub(now_us) / 2);
        let latest_us = asker.deadline_us - time_left_us;
        self.pauses.spare(latest_us);
        self.gates[kind as usize].lines.add(asker, request, now_us, latest_us);
    }

    /// The request of a kind whose turn is next.
    pub(crate) fn next(&self, kind: NewWork) -> Option<&Request> {
        self.gates[kind as usize].lines.next().map(|next| &next.request)
    }

    /// Takes that request if it may begin, or if it `is_refused` anyway.
    pub(crate) fn take_next(&mut self, kind: NewWork, is_refused: bool, now_us: u64) -> Option<Waiting> {
        if !self.is_open(kind, now_us) && !is_refused {
            return None;
        }
        self.gates[kind as usize].lines.take_next().map(|next| *next)
    }

    /// Takes the requests that have to be executed before this one, which is no new work.
    pub(crate) fn take_before(&mut self, connection: u64, request: &Request) -> Vec<Waiting> {
        let follows = Follows::of(request);
        let mut taken = Vec::new();
        for (kind, gate) in NewWork::ALL.into_iter().zip(&mut self.gates) {
            match &follows {
                Follows::Tokens(tokens) => {
                    tokens.iter().for_each(|token| gate.lines.take_requiring(connection, *token..=*token, &mut taken));
                }
                Follows::AnyToken => gate.lines.take_requiring(connection, 0..=u64::MAX, &mut taken),
                Follows::Takes if kind == NewWork::Take => gate.lines.take_of_connection(connection, &mut taken),
                Follows::Takes | Follows::Nothing => {}
            }
        }
        taken
    }

    /// Counts an admitted request in its window.
    #[inline]
    pub(crate) fn begin(&mut self, ticket: Ticket) {
        self.pauses.note_admitted(ticket.cost);
        self.gates[ticket.kind as usize].window.begin(ticket.cost, ticket.since_us);
    }

    /// Frees the window of a request that has had an answer.
    #[inline]
    pub(crate) fn finish(&mut self, ticket: Ticket, now_us: u64) {
        self.gates[ticket.kind as usize].window.finish(ticket.cost, ticket.since_us, now_us);
    }

    /// Refuses the requests for which too little time is left.
    pub(crate) fn refuse_late(&mut self, group: &Group, step: &mut Step) {
        let now_us = step.now.mono_us;
        for gate in &mut self.gates {
            while let Some(late) = gate.lines.take_late(now_us) {
                gate.refused += 1;
                step.reply(late.asker.client, Err(too_late(group, &late, now_us)));
            }
        }
    }

    /// Ends the wait of a client that is gone. Returns false if its request does not wait here.
    pub(crate) fn client_gone(&mut self, step: &mut Step, client: RequestId) -> bool {
        let has_waited = self.gates.iter_mut().any(|gate| gate.lines.take_of_client(client).is_some());
        if has_waited {
            step.reply(client, Err(Error::new(ErrorCode::WaitCancelled, "the client is gone")));
        }
        has_waited
    }

    pub(crate) fn stats(&self, kind: NewWork, now_us: u64) -> AdmissionStats {
        let Gate { lines, refused, .. } = &self.gates[kind as usize];
        let waited_us = lines.most_urgent_since_us().map_or(0, |since_us| now_us.saturating_sub(since_us));
        AdmissionStats { waiting: lines.len() as u64, waited_us, refused: *refused }
    }

    /// `tickets` are those of the requests in flight.
    pub(crate) fn check_invariants(&self, tickets: impl Iterator<Item = Ticket>) {
        let mut in_flight = [0; 3];
        tickets.for_each(|ticket| in_flight[ticket.kind as usize] += ticket.cost);
        for (gate, in_flight) in self.gates.iter().zip(in_flight) {
            gate.lines.check_invariants();
            assert_eq!(gate.window.in_flight(), in_flight, "the bytes in a window");
        }
    }
}

/// The refusal of a request that has waited in vain.
fn too_late(group: &Group, late: &Waiting, now_us: u64) -> Error {
    let group_id = group.setup.group.0;
    let waited_ms = now_us.saturating_sub(late.since_us) / 1_000;
    let error = match group.leader() {
        None => Error::new(ErrorCode::NoLeader, format!("group {group_id} has no leader")),
        Some(_) => Error::new(
            ErrorCode::Overloaded,
            format!(
                "group {group_id} gets more work than it can finish, and this request has waited {waited_ms} ms for its \
                 turn: keep fewer requests in flight, or allow them more time"
            ),
        ),
    };
    // Later sends of the connection may be stored meanwhile. The same call must not try again behind them, so the
    // pause outlasts its deadline.
    let left_ms = late.asker.deadline_us.saturating_sub(now_us).div_ceil(1_000);
    error.retry_after(u32::try_from(left_ms).unwrap_or(u32::MAX).max(100))
}

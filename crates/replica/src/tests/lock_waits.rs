//! Clients without a session that wait for a lock while their node stops, dies or is cut off.

use trine_protocol::lock::{AcquireInLine, Mode};

use super::*;

const HOLDER: u64 = 1;
const FIRST: u64 = 2;
const SECOND: u64 = 3;
const RELEASE: u64 = 4;
const REPEATED: u64 = 5;
const KEEP_MS: u32 = 3_000;

/// Three replicas with instantaneous disks and links. The one at index 0 leads at first.
struct Group {
    replicas: Vec<Replica>,
    now: Now,
    inputs: VecDeque<(usize, Input)>,
    /// The replica whose messages are lost, in both directions.
    cut_off: Option<usize>,
    replies: BTreeMap<RequestId, Result<Response, Error>>,
}

fn acquire(client: &str) -> Acquire {
    Acquire { wait_ms: 50_000, ..Acquire::new("l", client, 600_000) }
}

fn keeping(client: &str) -> AcquireInLine {
    AcquireInLine::new(acquire(client), KEEP_MS)
}

impl Group {
    fn with_held_lock() -> Self {
        Self::with(Timing { auto_upgrade_us: Some(0), ..Timing::default() })
    }

    fn with(timing: Timing) -> Self {
        let nodes: Vec<NodeId> = (1..=3).map(NodeId::numbered).collect();
        let now = Now { mono_us: 1_000_000, wall_ms: 0 };
        let replicas = nodes.iter().zip(1..).map(|(node, number): (_, u64)| {
            let setup = Setup { seed: number << 40, timing: timing.clone(), ..setup(*node, nodes.clone()) };
            Replica::new(setup, Recovered::default(), now).expect("there are no records")
        });
        let (inputs, replies) = Default::default();
        let mut group = Self { replicas: replicas.collect(), now, inputs, cut_off: None, replies };
        for at in 0..3 {
            for node in nodes.iter().copied() {
                group.handle(at, Input::PeerBuild { node, build: trine_primitives::level::this_build(false) });
            }
        }
        group.pass_ms(5_000);
        assert!(group.replicas[0].group.leads());
        group.request(2, HOLDER, acquire("holder"));
        assert_eq!(group.outcome(HOLDER), Some(Ok(())));
        group
    }

    /// Handles the queued inputs, then this one, and then all that follows from them.
    fn handle(&mut self, at: usize, input: Input) {
        self.inputs.push_back((at, input));
        while let Some((at, input)) = self.inputs.pop_front() {
            let effects = self.replicas[at].handle(self.now, input);
            self.inputs.extend(effects.persist.iter().map(|write| (at, Input::Persisted { sequence: write.sequence })));
            for (node, message) in effects.send {
                let to = self
                    .replicas
                    .iter()
                    .position(|replica| replica.group.setup.node == node)
                    .expect("one of the three");
                if self.cut_off.is_none_or(|cut_off| cut_off != at && cut_off != to) {
                    let from = self.replicas[at].group.setup.node;
                    self.inputs.push_back((to, Input::Peer { from, message: Box::new((*message).clone()) }));
                }
            }
            self.replies.extend(effects.reply);
        }
    }

    fn pass_ms(&mut self, ms: u64) {
        for _ in 0..ms / 50 {
            self.now.mono_us += 50_000;
            self.now.wall_ms += 50;
            (0..3).for_each(|at| self.handle(at, Input::Tick));
        }
    }

    fn input(&self, id: u64, request: impl Into<Request>) -> Input {
        request_input(id, None, self.now.mono_us + 60_000_000, request.into())
    }

    fn request(&mut self, at: usize, id: u64, request: impl Into<Request>) {
        self.handle(at, self.input(id, request));
    }

    fn release(&mut self) {
        self.request(2, RELEASE, Release { lock: "l".into(), client: "holder".into(), ..Release::default() });
    }

    fn outcome(&self, id: u64) -> Option<Result<(), ErrorCode>> {
        self.replies.get(&RequestId(id)).map(|result| result.as_ref().map(drop).map_err(|error| error.code))
    }

    /// The number of grants since the holder's, including those that were taken back.
    fn grants(&self) -> u64 {
        self.replicas[2].group.machine.check_invariants();
        self.replicas[2].group.machine.lock().counts().granted - 1
    }
}

#[test]
fn a_draining_node_ends_its_waits_at_once() {
    for at in [0, 1] {
        let mut group = Group::with_held_lock();
        group.request(at, FIRST, acquire("waits"));
        group.inputs.push_back((at, group.input(SECOND, acquire("on its way"))));
        group.handle(at, Input::Drain);
        assert_eq!([FIRST, SECOND].map(|id| group.outcome(id)), [Some(Err(ErrorCode::ShuttingDown)); 2]);
        group.release();
        group.pass_ms(200);
        assert!(group.replicas[at].is_drained(group.now));
        assert_eq!(group.grants(), 0);
    }
}

#[test]
fn a_draining_node_answers_its_waiters_without_a_leader() {
    let mut group = Group::with_held_lock();
    group.request(1, FIRST, acquire("waits"));
    group.cut_off = Some(1);
    group.handle(1, Input::Drain);
    group.pass_ms(600);
    assert_eq!(group.outcome(FIRST), Some(Err(ErrorCode::ShuttingDown)));
}

#[test]
fn no_lock_goes_to_the_waiters_of_a_node_that_has_just_died() {
    for at in [0, 1] {
        let mut group = Group::with_held_lock();
        (10..30).for_each(|id| group.request(at, id, acquire(&format!("gone {id}"))));
        group.request(2, SECOND, acquire("next"));
        group.cut_off = Some(at);
        group.release();
        group.pass_ms(if at == 0 { 3_000 } else { 900 });
        assert_eq!((group.outcome(SECOND), group.grants()), (Some(Ok(())), 1), "replica {at}");
    }
}

#[test]
fn no_lock_goes_to_the_waiters_of_a_node_that_has_restarted() {
    let mut group = Group::with_held_lock();
    (10..30).for_each(|id| group.request(1, id, acquire(&format!("gone {id}"))));
    group.request(2, SECOND, acquire("next"));
    // A quick restart loses the requests, and the leader notices no silence.
    group.replicas[1].requests = requests::Requests::new(1 << 50);
    group.release();
    group.pass_ms(1_600);
    assert_eq!((group.outcome(SECOND), group.grants()), (Some(Ok(())), 1));
}

#[test]
fn a_request_that_ended_while_its_node_was_cut_off_gets_no_lock_afterwards() {
    let mut group = Group::with_held_lock();
    group.request(1, FIRST, acquire("gone"));
    group.cut_off = Some(1);
    group.handle(1, Input::Gone { id: RequestId(FIRST) });
    group.release();
    group.cut_off = None;
    group.pass_ms(2_000);
    assert_eq!(group.grants(), 0);
}

#[test]
fn a_waiter_keeps_its_turn_through_a_failover_and_a_lost_message() {
    for (cut_off, for_ms) in [(0, 3_000), (1, 100)] {
        let mut group = Group::with_held_lock();
        group.request(1, FIRST, acquire("first"));
        group.request(2, SECOND, acquire("second"));
        group.cut_off = Some(cut_off);
        group.release();
        group.pass_ms(for_ms);
        group.cut_off = None;
        group.pass_ms(500);
        assert_eq!([FIRST, SECOND].map(|id| group.outcome(id)), [Some(Ok(())), None]);
    }
}

#[test]
fn a_grant_that_crosses_the_drain_is_either_delivered_and_kept_or_never_made() {
    let mut group = Group::with_held_lock();
    group.request(1, FIRST, acquire("first"));
    let release = Release { lock: "l".into(), client: "holder".into(), ..Release::default() };
    group.inputs.push_back((0, group.input(RELEASE, release)));
    group.handle(1, Input::Drain);
    group.pass_ms(1_000);
    let is_held = group.replicas[0].group.machine.lock().holder("l").is_some();
    assert_eq!(group.outcome(FIRST), Some(if is_held { Ok(()) } else { Err(ErrorCode::ShuttingDown) }));
    assert_eq!(group.grants(), u64::from(is_held));
}

#[test]
fn a_position_is_kept_for_keep_ms_after_its_node_has_stopped_or_died() {
    for (at, drains) in [(0, true), (1, true), (0, false), (1, false)] {
        for returns in [true, false] {
            let mut group = Group::with_held_lock();
            group.request(at, FIRST, keeping("first"));
            group.request(2, SECOND, acquire("second"));
            if drains {
                group.handle(at, Input::Drain);
                assert_eq!(group.outcome(FIRST), Some(Err(ErrorCode::ShuttingDown)));
            } else {
                group.cut_off = Some(at);
            }
            group.release();
            group.pass_ms(2_500);
            if returns {
                group.request(2, REPEATED, keeping("first"));
            }
            group.pass_ms(KEEP_MS.into());
            let winner = if returns { REPEATED } else { SECOND };
            assert_eq!((group.outcome(winner), group.grants()), (Some(Ok(())), 1), "{at} {drains} {returns}");
        }
    }
}

#[test]
fn a_wait_is_taken_over_only_if_both_requests_keep_their_position_and_want_the_same() {
    let in_mode = |mode| AcquireInLine::new(Acquire { mode, ..acquire("c") }, KEEP_MS);
    let permit = || in_mode(Mode::Permits { count: 1, of: 2 });
    let taken_over = [Some(Err(ErrorCode::WaitCancelled)), None];
    let deadlock = [None, Some(Err(ErrorCode::Deadlock))];
    let cases: [(Request, Request, usize, _); 6] = [
        (keeping("c").into(), keeping("c").into(), 2, taken_over),
        (keeping("c").into(), acquire("c").into(), 2, deadlock),
        (acquire("c").into(), keeping("c").into(), 2, deadlock),
        (in_mode(Mode::Shared).into(), keeping("c").into(), 2, deadlock),
        (permit().into(), permit().into(), 2, taken_over),
        (permit().into(), permit().into(), 1, [None, None]),
    ];
    for (case, (first, second, at, expected)) in cases.into_iter().enumerate() {
        let mut group = Group::with_held_lock();
        group.request(1, FIRST, first);
        group.request(at, SECOND, second);
        assert_eq!([FIRST, SECOND].map(|id| group.outcome(id)), expected, "case {case}");
    }
}

#[test]
fn readers_of_all_nodes_are_admitted_without_a_tick_and_with_few_entries() {
    let mut group = Group::with_held_lock();
    for id in 100..200 {
        group.request(id as usize % 3, id, Acquire { mode: Mode::Shared, ..acquire(&id.to_string()) });
    }
    group.pass_ms(500);
    let before = group.replicas[0].group.raft.last_index();
    group.release();
    assert!((100..200).all(|id| group.outcome(id) == Some(Ok(()))));
    let entries = group.replicas[0].group.raft.last_index() - before;
    assert!(entries <= 200, "{entries} entries");
}

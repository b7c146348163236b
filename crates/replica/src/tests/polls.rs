//! Dequeues that wait: when they are proposed, and what happens if their node or their leader dies.

use trine_primitives::record;
use trine_protocol::queue::{Delivery, Dequeued, EnqueueOptions, Flow, Receive, SetFlow};

use super::*;
use crate::claim::Claim;

fn poll() -> Dequeue {
    Dequeue { queue: "q".into(), visibility_ms: 3_600_000, wait_ms: 30_000, ..Dequeue::default() }
}

fn deliveries(result: &Result<Response, Error>) -> &[Delivery] {
    let Ok(Response::Dequeue(Dequeued { deliveries })) = result else { panic!("{result:?}") };
    deliveries
}

fn forwarded(id: u64) -> Forward {
    let (request, at, payer) = (poll().into(), Default::default(), Default::default());
    Forward { id, session: 0, sequence: 0, acked_below: 0, opens: 0, request, at, payer }
}

/// The ids of the messages that other nodes get.
fn answered(effects: &Effects) -> Vec<u64> {
    let answers = effects.send.iter().flat_map(|(_, message)| match &**message {
        GroupMessage::Answer(answer) => deliveries(&answer.result),
        _ => &[],
    });
    answers.map(|delivery| delivery.id).collect()
}

impl Alone {
    /// Another node sends its dequeue, and a moment passes. Returns the messages that it gets at once.
    fn poll_of_another_node(&mut self, id: u64) -> Vec<u64> {
        let mut step = new_step(self.now);
        self.replica.role.take_forward(&mut self.replica.group, &mut step, forwarded(id), Some(NodeId::numbered(2)));
        self.replica.pass_on(&mut step);
        self.wait();
        answered(&step.effects)
    }

    fn delivered_in_all(&self) -> u64 {
        self.replica.group.machine.queue().totals().counts.delivered
    }
}

#[test]
fn the_dequeues_of_a_node_that_has_just_died_take_nothing() {
    let mut alone = Alone::new();
    (70..73).for_each(|id| drop(alone.poll_of_another_node(id)));
    alone.request(1, poll());
    alone.enqueue(2, "q", "body");
    (0..25).for_each(|_| alone.wait());
    alone.answer_fetches();
    assert_eq!((deliveries(&alone.replies[&RequestId(1)])[0].deliveries, alone.delivered_in_all()), (1, 1));
}

#[test]
fn a_dequeue_keeps_its_turn_while_its_node_is_probed() {
    let mut alone = Alone::new();
    alone.poll_of_another_node(70);
    alone.request(1, poll());
    alone.enqueue(2, "q", "body");
    assert_eq!(alone.delivered_in_all(), 0);
    alone.poll_of_another_node(70);
    assert_eq!((alone.delivered_in_all(), alone.replies.get(&RequestId(1))), (1, None));
}

/// Lets two dequeues wait, and returns the number of entries in the first write of these sends.
fn entries_written_with(alone: &mut Alone, sends: &[Enqueue]) -> usize {
    (1..=2).for_each(|id| alone.request(id, Dequeue { count_max: 2, ..poll() }));
    let now = alone.now;
    let mut inputs = (10..).zip(sends).map(|(id, send)| (now, request_input(id, None, u64::MAX, send.clone().into())));
    let effects = alone.replica.handle_all(&mut inputs);
    effects.persist[0].raft.as_ref().unwrap().entries.len()
}

#[test]
fn waiting_dequeues_share_the_write_of_their_messages() {
    let send = Enqueue { queue: "q".into(), ..Enqueue::default() };
    for (sends, dequeues) in [(1, 1), (2, 1), (3, 2)] {
        assert_eq!(entries_written_with(&mut Alone::new(), &vec![send.clone(); sends]), sends + dequeues);
    }
}

#[test]
fn no_dequeue_follows_a_message_that_has_to_wait() {
    let send = Enqueue { queue: "q".into(), ..Enqueue::default() };
    let options = Some(Box::new(EnqueueOptions { delay_ms: 1_000, ..EnqueueOptions::default() }));
    assert_eq!(entries_written_with(&mut Alone::new(), &[Enqueue { options, ..send.clone() }]), 1);

    let mut paused = Alone::new();
    paused.enqueue(5, "q", "held back");
    paused.request(6, SetFlow { queue: "q".into(), flow: Flow::Paused });
    assert_eq!(entries_written_with(&mut paused, &[send]), 1);
}

fn requests(effects: &Effects) -> Vec<Forward> {
    let forward = |(_, message): &(NodeId, std::sync::Arc<GroupMessage>)| match &**message {
        GroupMessage::Forward(forward) => Some((**forward).clone()),
        _ => None,
    };
    effects.send.iter().filter_map(forward).collect()
}

impl Follower {
    /// A follower with its own session and a waiting dequeue, and its number for that.
    fn polling() -> (Self, u64) {
        let mut follower = Self::with_session();
        let (request, deadline_us) = (poll().into(), follower.now.mono_us + 60_000_000);
        let input = request_input(1, None, deadline_us, request);
        let id = requests(&follower.replica.handle(follower.now, input))[0].id;
        (follower, id)
    }

    /// The leader of term 2 commits two messages, and so many entries for the dequeue.
    fn learn(&mut self, id: u64, polls: usize) -> Effects {
        self.append((2, id), polls, 3 + polls as u64)
    }

    /// The same for a dequeue of any node, committed up to this index.
    fn append(&mut self, (node, id): (usize, u64), polls: usize, commit: u64) -> Effects {
        let enqueue = queue::Command::Enqueue(Enqueue { queue: "q".into(), body: "m".into(), ..Enqueue::default() });
        let send = |sequence| Command::Once(Once::new(1, sequence, 0, Operation::Queue(enqueue.clone())));
        let take = Command::PollFor(NodeId::numbered(node), id, Box::new(queue::Command::Dequeue(poll())));
        let commands = [Command::OpenSession, send(1), send(2)].into_iter().chain(vec![take; polls]);
        let entries = Vec::from_iter((1..).zip(commands).map(|(index, command)| {
            let data = record::encode(&command).into();
            raft::Entry { index, term: 1, log_ms: 1, elapsed_ms: 0, data, membership: None }
        }));
        let body = Body::Append {
            prev_index: 0,
            prev_term: 0,
            entries,
            commit,
            round: 1,
            log_time_ms: 1,
            outages_counted: false,
        };
        self.settle(GroupMessage::Raft(Message::new(2, body)))
    }

    /// Receives a message, and returns its effects with those that wait for the disk.
    fn settle(&mut self, message: GroupMessage) -> Effects {
        let mut effects =
            self.replica.handle(self.now, Input::Peer { from: NodeId::numbered(1), message: Box::new(message) });
        for write in std::mem::take(&mut effects.persist) {
            let more = self.replica.handle(self.now, Input::Persisted { sequence: write.sequence });
            effects.reply.extend(more.reply);
            effects.send.extend(more.send);
        }
        effects
    }
}

/// The ids of the messages that a node gives back.
fn given_back(effects: &Effects) -> Vec<u64> {
    let receipts =
        |forward: Forward| if let Request::GiveBack(back) = forward.request { back.receipts } else { Vec::new() };
    requests(effects).into_iter().flat_map(receipts).map(|receipt| receipt.id).collect()
}

#[test]
fn a_node_repeats_a_probed_dequeue_at_once_if_it_has_it() {
    let (mut follower, id) = Follower::polling();
    assert_eq!(requests(&follower.receive(GroupMessage::Probe(id)))[0].id, id);
    assert_eq!(requests(&follower.receive(GroupMessage::Probe(id + 1))), []);
}

#[test]
fn a_client_gets_one_delivery_that_dead_leaders_made_and_the_other_goes_back() {
    let (mut follower, id) = Follower::polling();
    let effects = follower.learn(id, 2);
    let [(RequestId(1), result)] = &effects.reply[..] else { panic!("{:?}", effects.reply) };
    assert_eq!((deliveries(result)[0].id, given_back(&effects)), (2, vec![3]));
    let late = follower.receive(GroupMessage::Answer(Box::new(Answer { id, result: result.clone() })));
    assert_eq!(given_back(&late), [0; 0], "the client has it");
}

#[test]
fn what_a_dead_leader_delivered_to_a_client_that_has_gone_goes_back() {
    let (mut follower, id) = Follower::polling();
    follower.replica.handle(follower.now, Input::Gone { id: RequestId(1) });
    assert_eq!(given_back(&follower.learn(id, 1)), [2]);
}

#[test]
fn what_a_dead_leader_delivered_goes_back_after_a_long_outage() {
    let (mut follower, id) = Follower::polling();
    follower.replica.handle(follower.now, Input::Gone { id: RequestId(1) });
    (0..50).for_each(|_| drop(follower.wait(1_000_000)));
    assert_eq!(given_back(&follower.learn(id, 1)), [2]);
}

#[test]
fn a_node_asks_the_next_leader_what_its_gone_client_has_won() {
    let (mut follower, id) = Follower::polling();
    follower.replica.handle(follower.now, Input::Gone { id: RequestId(1) });
    follower.answer(id, Err(Error::new(ErrorCode::NotLeader, "")));
    (0..50).for_each(|_| drop(follower.wait(1_000_000)));
    assert!(requests(&follower.settle(heartbeat(2, 1))).iter().any(|forward| forward.id == id));
}

#[test]
fn a_second_answer_of_the_same_leader_goes_back() {
    let (mut follower, id) = Follower::polling();
    follower.receive(GroupMessage::Probe(id));
    let answer = |deliveries| {
        GroupMessage::Answer(Box::new(Answer { id, result: Ok(Response::Dequeue(Dequeued { deliveries })) }))
    };
    follower.receive(answer(Vec::new()));
    assert_eq!(given_back(&follower.receive(answer(vec![Delivery { id: 7, token: 8, ..Delivery::default() }]))), [7]);
}

#[test]
fn a_node_whose_answer_was_lost_gets_the_same_message_again() {
    let mut alone = Alone::new();
    alone.replica.group.setup.timing.checkpoint_entries = 1_000;
    (1..=2).for_each(|id| alone.enqueue(id, "q", "body"));
    let again = (0..60).map(|_| alone.poll_of_another_node(70)).find(|ids| !ids.is_empty());
    assert_eq!((again.map(|ids| ids.len()), alone.delivered_in_all()), (Some(1), 1));
}

#[test]
fn a_new_leader_answers_with_what_the_dead_one_delivered() {
    for commit in [3, 4] {
        let mut next = Follower::new();
        next.append((1, 70), 1, commit);
        (0..100).for_each(|_| drop(next.wait(50_000)));
        for body in [Body::PreVoteReply { granted: true }, Body::VoteReply { granted: true }] {
            next.settle(GroupMessage::Raft(Message::new(3, body)));
        }
        assert!(next.replica.group.leads());
        let mut ids = answered(&next.settle(GroupMessage::Forward(Box::new(forwarded(70)))));
        let index = next.replica.group.raft.last_index();
        ids.extend(answered(&next.settle(GroupMessage::Raft(Message::new(3, Body::Appended { index, round: 0 })))));
        assert_eq!((ids, next.replica.group.machine.queue().totals().counts.delivered), (vec![2], 1));
    }
}

#[test]
fn a_named_receive_that_reached_nobody_goes_back_unless_it_was_repeated() {
    for (receives, expected) in [(1, vec![1]), (2, Vec::new())] {
        let mut alone = Alone::new();
        alone.enqueue(9, "q", "body");
        let named = Request::from(Receive { dequeue: poll(), attempt: "one".into(), ..Receive::default() });
        (1..=receives).for_each(|id| alone.request(id, named.clone()));
        alone.answer_fetches();
        let won = Claim::of(&named, None).and_then(|claim| claim.won(alone.replies[&RequestId(1)].as_ref().ok()?));
        alone.handle(Input::Undelivered(won.expect("it has the message")));
        alone.request(3, Dequeue { wait_ms: 0, ..poll() });
        alone.answer_fetches();
        let attempts = deliveries(&alone.replies[&RequestId(3)]).iter().map(|delivery| delivery.deliveries);
        assert_eq!(Vec::from_iter(attempts), expected);
    }
}

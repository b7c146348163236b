//! Moves between real queues, which are restored before every request.

mod admission;
mod children;
mod edits;
mod endings;
mod holds;
mod job_data;
mod jobs;
mod late_subscribers;
mod maps;
mod old_rounds;
mod step_history;
mod steps;
mod streams;
mod topics;

use trine_protocol::limits::{ENQUEUE_BATCH_BYTES_MAX, HEADERS_MAX, NAME_BYTES_MAX, VALUE_BYTES_MAX};
use trine_protocol::placement::{partition_name, partition_of};
use trine_protocol::queue::*;
use trine_protocol::{Error, ErrorCode, Response};

use super::group::{DATE_MS, Group};
use crate::Instants;
use crate::commands::receive;

impl Group {
    fn with(queues: &[&str]) -> Self {
        let mut group = Self::default();
        queues.iter().for_each(|queue| group.declare(queue, Policy::default()));
        group
    }

    fn messages(&self, queue: &str) -> Vec<PeekedMessage> {
        [MessageState::Dead, MessageState::Ready].map(|state| self.in_state(queue, state)).concat()
    }

    /// The first letter of each body in these queues.
    fn letters<const N: usize>(&self, queues: [&str; N]) -> [String; N] {
        queues.map(|queue| self.messages(queue).iter().map(|message| char::from(message.body[0])).collect())
    }

    fn declare(&mut self, queue: &str, policy: Policy) {
        self.call(Declare { queue: queue.into(), policy }).unwrap();
    }

    /// Sends a message for each letter.
    fn send(&mut self, queue: &str, letters: &str) {
        self.call(EnqueueBatch::new(queue, letters.chars().map(|it| BatchMessage::new(it.to_string())))).unwrap();
    }

    /// Lets the messages of a queue die, on their way to another one.
    fn kill(&mut self, queue: &str, to: &str) {
        self.call(Amend::new(queue, vec![Setting::MaxDeliveries(1), Setting::DeadTo(to.into())])).unwrap();
        let dequeue = Dequeue { queue: queue.into(), ..Dequeue::default() };
        let receive = Receive { dequeue, visible: true, ..Receive::default() };
        while self.state.deliverable(queue) > 0 {
            let at = self.next_entry();
            receive::receive(&mut self.state.engine, at, &receive).unwrap();
        }
    }

    fn start(&mut self, queue: &str, to: &str, per_second: u32) -> u64 {
        self.call(StartMove { queue: queue.into(), to: to.into(), per_second }).unwrap();
        self.task(queue).task
    }

    fn task(&self, queue: &str) -> &MoveTask {
        &self.state.engine.store.profiles.get(queue).unwrap().moves[0]
    }

    /// Runs the moves that are due. Returns the pauses of their rates.
    fn run(&mut self) -> Vec<u64> {
        self.run_transfers()
    }
}

#[test]
fn a_dead_message_keeps_its_past_over_two_moves_and_a_task_leaves_only_its_ids() {
    let mut group = Group::with(&["second", "third"]);
    let options = EnqueueOptions { key: "k".into(), tenant: "t".into(), priority: 3, ..EnqueueOptions::default() };
    let headers = vec![Header::new("own", "1")];
    let message = BatchMessage { headers, options: Some(Box::new(options)), ..BatchMessage::new("a") };
    group.call(EnqueueBatch::new("first", [message])).unwrap();
    let mut sent = group.messages("first").remove(0);
    for (from, to) in [("first", "second"), ("second", "third")] {
        group.kill(from, to);
        group.run();
    }
    let past = [
        ("own", "1"),
        (Header::DIED_IN, "second"),
        (Header::EARLIER, "8@second\n3@first"),
        (Header::DEATHS, "2"),
        (Header::FIRST_ID, "3@first"),
        (Header::SENT_MS, "7000"),
        (Header::DELIVERIES, "2"),
        (Header::FIRST_DELIVERY_MS, "7000"),
        (Header::DIED_OF, "MaxDeliveries"),
    ];
    assert_eq!(group.messages("third")[0].attributes.headers, past.map(|(name, value)| Header::new(name, value)));
    group.start("third", "first", 0);
    group.run();
    sent.attributes.headers.push(Header::new(past[2].0, past[2].1));
    assert_eq!(PeekedMessage { id: sent.id, ..group.messages("first").remove(0) }, sent);
}

#[test]
fn dead_messages_wait_for_a_missing_target_and_a_task_fails() {
    let to = "é".repeat(NAME_BYTES_MAX / 4);
    let mut group = Group::with(&["q"]);
    group.send("q", "abc");
    group.start("q", &to, 0);
    group.run();
    assert!(group.task("q").state == MoveState::Failed && group.task("q").trouble.starts_with("NoSuchQueue"));
    group.kill("q", &to);
    group.run();
    assert!(group.state.engine.store.profiles.get("q").unwrap().trouble.starts_with("NoSuchQueue"));
    group.declare("better", Policy::default());
    group.kill("q", "better");
    group.run();
    assert_eq!(group.letters(["q", "better"]), ["", "abc"]);
}

#[test]
fn a_full_target_takes_what_fits_and_the_rest_later() {
    let mut group = Group::with(&["q"]);
    group.declare("small", Policy { messages_max: 2, ..Policy::default() });
    group.send("q", "abcd");
    group.start("q", "small", 0);
    group.run();
    assert_eq!(group.letters(["q", "small"]), ["cd", "ab"]);
    assert!(group.task("q").state == MoveState::Running && group.task("q").trouble.starts_with("QueueFull"));
    group.declare("small", Policy::default());
    group.run();
    assert_eq!(group.letters(["q", "small"]), ["", "abcd"]);
    assert_eq!((group.task("q").state, group.task("q").moved), (MoveState::Completed, 4));
}

#[test]
fn each_message_goes_back_to_its_source() {
    let mut group = Group::with(&["dead"]);
    for (queue, letter) in [("one", "a"), ("two", "b"), ("one", "c")] {
        group.send(queue, letter);
        group.kill(queue, "dead");
        group.run();
    }
    group.start("dead", "", 0);
    group.run();
    assert_eq!(group.letters(["one", "two", "dead"]), ["ac", "b", ""]);
}

#[test]
fn a_message_goes_back_only_to_a_queue_that_sends_its_dead_here() {
    for died_in in [None, Some(""), Some("other"), Some("dead")] {
        let mut group = Group::with(&["dead", "other"]);
        let headers = Vec::from_iter(died_in.map(|queue| Header::new(Header::DIED_IN, queue)));
        group.call(EnqueueBatch::new("dead", [BatchMessage { headers, ..BatchMessage::new("a") }])).unwrap();
        group.start("dead", "", 0);
        group.run();
        assert!(group.task("dead").state == MoveState::Failed && group.task("dead").trouble.ends_with("name a target"));
        assert_eq!(group.letters(["dead", "other"]), ["a", ""]);
    }
}

#[test]
fn a_task_keeps_its_rate_and_leaves_later_messages() {
    for (per_second, pauses) in [(3, &[334, 334, 334][..]), (20, &[100, 50])] {
        let mut group = Group::with(&["q", "to"]);
        group.send("q", "abc");
        group.start("q", "to", per_second);
        group.send("q", "d");
        assert_eq!(group.run(), pauses);
        assert_eq!(group.letters(["q", "to"]), ["d", "abc"]);
    }
}

#[test]
fn messages_at_the_limits_move_with_their_headers() {
    let many = Vec::from_iter((0..HEADERS_MAX).map(|number| Header::new(number.to_string(), "")));
    let large = vec![Header::new("h", "x".repeat(ENQUEUE_BATCH_BYTES_MAX - VALUE_BYTES_MAX - 1))];
    for headers in [many, large] {
        let mut group = Group::with(&["dead"]);
        let message = BatchMessage { headers: headers.clone(), ..BatchMessage::new(vec![b'a'; VALUE_BYTES_MAX]) };
        for _ in 0..2 {
            group.call(EnqueueBatch::new("q", [message.clone()])).unwrap();
        }
        group.kill("q", "dead");
        group.run();
        assert_eq!(group.state.show(group.now(), "dead").line.ready, 2);
        assert!(group.messages("dead")[0].attributes.headers.starts_with(&headers) && group.state.len() == 2);
    }
}

#[test]
fn dead_letters_go_back_after_the_partitions_have_changed() {
    for (died_in, partitions) in [("q", 2), ("q#2", 2), ("q#1", 1)] {
        let mut group = Group::with(&["dead"]);
        let keyed = |key: &str| {
            let options = Some(Box::new(EnqueueOptions { key: key.into(), ..EnqueueOptions::default() }));
            BatchMessage { options, ..BatchMessage::new(key.to_owned()) }
        };
        let keys = ["a", "b", "c", "d", "e"];
        group.call(EnqueueBatch::new(died_in, keys.map(keyed))).unwrap();
        group.kill(died_in, "dead");
        group.run();
        group.call(Undeclare { queue: died_in.into() }).unwrap();
        group.declare("q", Policy { partitions, ..Policy::default() });
        let home =
            |key| if partitions == 1 { "q".to_owned() } else { partition_name("q", partition_of(key, partitions)) };
        keys.into_iter().for_each(|key| group.kill(&home(key), "dead"));
        group.start("dead", "", 0);
        group.run();
        assert!(keys.into_iter().all(|key| group.letters([&home(key)])[0].contains(key)), "from {died_in}");
        assert_eq!(group.state.len(), keys.len());
    }
}

#[test]
fn a_move_of_one_cause_passes_the_others_and_keeps_its_rate() {
    let mut group = Group::with(&["dead", "back"]);
    let letter = |body: &str, cause: &str| BatchMessage {
        headers: vec![Header::new(Header::DIED_OF, cause)],
        ..BatchMessage::new(body.to_owned())
    };
    group.call(EnqueueBatch::new("dead", vec![letter("x", "no answer"); 200])).unwrap();
    group
        .call(EnqueueBatch::new("dead", [letter("a", "order 1"), letter("y", "late"), letter("b", "order 2")]))
        .unwrap();
    let start = StartMove { queue: "dead".into(), to: "back".into(), per_second: 10 };
    group.call(StartMoveByCause::new(start, "order *")).unwrap();
    assert_eq!(group.run(), [100, 100]);
    assert_eq!((group.task("dead").state, group.letters(["back"])), (MoveState::Completed, ["ab".to_owned()]));
}

//! Measures the memory that a message takes, as the operating system counts it. Each probe runs in a process of its
//! own, so that the memory of other tests does not count.

use std::process::Command as Process;

use bytes::Bytes;
use trine_primitives::ids::At;
use trine_primitives::testing::{resident_bytes, short_or_full};
use trine_protocol::queue::{Dequeue, Enqueue};

use crate::{Command, State};

/// Environment variable that makes this process a probe, with this number of queues.
const PROBE: &str = "TRINE_TEST_QUEUE_MEMORY";

/// In the probe with this number of queues, the messages are the jobs of a task.
const WITH_TASKS: u64 = 2;

fn at(index: u64) -> At {
    At { index, log_ms: index, elapsed_ms: 0, generation: 0, token_floor: 0 }
}

/// Fills this many queues in turn, and prints the bytes for each waiting message and for each in flight.
fn probe(queues: u64) {
    let messages: u64 = short_or_full(200_000, 500_000);
    let empty = resident_bytes();
    let mut state = State::default();
    for index in 1..=messages {
        let queue = format!("queue-{:09}", index % queues);
        let body =
            if queues == WITH_TASKS { r#"{"task":"t"}"#.into() } else { Bytes::copy_from_slice(&index.to_be_bytes()) };
        let task = trine_task_formats::task_of(&body);
        let options =
            task.is_some().then(|| Box::new(trine_protocol::queue::EnqueueOptions { task, ..Default::default() }));
        let enqueue = Enqueue { queue, body, options, ..Enqueue::default() };
        state.apply(at(index), &Command::Enqueue(enqueue)).unwrap();
        if index % 10_000 == 0 {
            state.take_changes();
            state.take_refilled(false);
        }
    }
    state.take_changes();
    let waiting = resident_bytes() - empty;
    for round in 0..messages {
        let queue = format!("queue-{:09}", round % queues);
        let dequeue = Dequeue { queue, ..Dequeue::default() };
        state.apply(at(messages + 1 + round), &Command::Dequeue(dequeue)).unwrap();
        if round % 10_000 == 0 {
            state.take_changes();
            state.take_refilled(false);
        }
    }
    state.take_changes();
    let in_flight = resident_bytes() - empty;
    println!("bytes: {} {} ", waiting / messages, in_flight / messages);
    assert_eq!(state.len() as u64, messages);
}

/// Bytes of a waiting message and of one in flight, with this many queues. Runs this test again in another process.
fn measure(queues: u64) -> (u64, u64) {
    let mut process = Process::new(std::env::current_exe().unwrap());
    process.args(["--exact", "tests::memory::memory_of_a_waiting_message", "--nocapture"]);
    let output = String::from_utf8(process.env(PROBE, queues.to_string()).output().unwrap().stdout).unwrap();
    let figures = output.split("bytes: ").nth(1).unwrap_or_else(|| panic!("{output}"));
    let mut figures = figures.split_whitespace().map(|figure| figure.parse().unwrap());
    (figures.next().unwrap(), figures.next().unwrap())
}

#[test]
fn memory_of_a_waiting_message() {
    if let Ok(queues) = std::env::var(PROBE) {
        return probe(queues.parse().unwrap());
    }
    // A debug build takes more with many queues, because its allocations leave other gaps.
    let cases = [(1, 80, 300), (WITH_TASKS, 120, 350), (1_000, 100, 300)];
    for &(queues, waiting_max, in_flight_max) in short_or_full(&cases[..1], &cases) {
        let (waiting, in_flight) = measure(queues);
        println!("{queues} queues: {waiting} bytes waiting, {in_flight} bytes in flight");
        assert!(waiting <= waiting_max, "{queues} queues: {waiting} bytes waiting");
        assert!(in_flight <= in_flight_max, "{queues} queues: {in_flight} bytes in flight");
    }
}

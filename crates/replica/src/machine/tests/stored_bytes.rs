//! The stored bytes of every command up to feature level 2: its entry, its result, and the records with its
//! fingerprint.
//!
//! Released versions wrote these bytes, so `stored_bytes.txt` never changes. A later command does not belong here.

use trine_primitives::record;
use trine_protocol::Request;
use trine_protocol::cluster::{KeepAlive, Reshape, Reshaping};
use trine_protocol::lock::{Acquire, Cancel, Fence, ForceRelease, Release, Renew};
use trine_protocol::queue::{
    Ack, AckMany, AckWhich, Declare, Dequeue, Enqueue, Extend, Flow, GiveBack, HandOff, Header, Nack, Policy, Purge,
    Receipt, Redrive, SetFlow, Transact, Undeclare,
};
use trine_queue as queue;
use trine_raft::Entry;

use crate::{Command, Machine, Once, Operation, Outcome};

/// The session is entry 1, so the messages have the ids 2 to 6, and their deliveries the token 7.
fn operations() -> Vec<Operation> {
    let queue = || "q".to_owned();
    let receipt = |id| Receipt { id, token: 7 };
    let enqueue = || Enqueue { queue: queue(), body: "m".into(), ..Enqueue::default() };
    let declare = || Declare { queue: queue(), policy: Policy { max_deliveries: 3, ..Policy::default() } };
    let (lock, client) = (|| "l".to_owned(), || "c".to_owned());
    let mut requests: Vec<Request> = vec![enqueue().into(); 5];
    requests.extend([
        Dequeue { queue: queue(), count_max: 5, consumer: client(), ..Dequeue::default() }.into(),
        Ack { queue: queue(), which: AckWhich::Receipt { id: 2, token: 7 }, if_token: None }.into(),
        Extend { queue: queue(), receipt: receipt(3), visibility_ms: 9_000 }.into(),
        Nack { queue: queue(), receipt: receipt(3), reason: "r".into(), reject: true, ..Nack::default() }.into(),
        AckMany { queue: queue(), receipts: vec![receipt(4), receipt(2)], if_token: None }.into(),
        GiveBack { queue: queue(), receipts: vec![receipt(5), receipt(2)] }.into(),
        declare().into(),
        SetFlow { queue: queue(), flow: Flow::Paused }.into(),
        Redrive { queue: queue(), ..Redrive::default() }.into(),
        Purge { queue: queue(), state: None }.into(),
        Undeclare { queue: queue() }.into(),
        Acquire::new("l", "c", 5_000).into(),
        Renew { lock: lock(), client: client(), token: 18, lease_ms: 5_000, also: Vec::new() }.into(),
        Acquire { wait_ms: 5_000, ..Acquire::new("l", "d", 5_000) }.into(),
        Cancel { lock: lock(), client: "d".into(), sequence: 19, give_back: false, also: Vec::new() }.into(),
        Release { lock: lock(), client: client(), token: 18, ..Release::default() }.into(),
        Acquire::new("l", "c", 5_000).into(),
        ForceRelease { lock: lock() }.into(),
        Fence { resource: "f".into(), token: 18 }.into(),
        HandOff { ack: None, enqueue: Some(enqueue()), lock: None }.into(),
        Transact::enqueue(enqueue(), vec![Header::new("h", "v")]).into(),
        KeepAlive { group: 0 }.into(),
        Reshape { change: Reshaping::Forget("n".into()), at_version: None }.into(),
    ]);
    let operations = requests.into_iter().map(|request| Operation::of(request).expect("it goes through the log"));
    operations.chain([Operation::Queue(queue::Command::DeclareGradual(declare()))]).collect()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn stored() -> String {
    let once = |(sequence, operation)| Once::new(1, sequence, 1, operation);
    let commands = [Command::OpenSession].into_iter().chain((1..).zip(operations()).map(once).map(Command::Once));
    let mut machine = Machine::new(0);
    let mut text = String::new();
    for (index, command) in (1..).zip(commands) {
        let entry = Entry {
            index,
            term: 1,
            log_ms: index,
            elapsed_ms: index,
            data: record::encode(&command).into(),
            membership: None,
        };
        assert_eq!(Command::read(&entry, 2).expect("it is readable").as_ref(), Some(&command));
        text += &format!("entry {index} at level {}: {}\n", command.level(), hex(&entry.data));
        if let Outcome::Once { result, .. } = machine.apply(&entry, Some(&command)) {
            text += &format!("result {index}: {}\n", hex(&record::encode(&result)));
        }
    }
    for (key, value) in machine.records() {
        text += &format!("record {}: {}\n", hex(&key), hex(&value));
    }
    text
}

#[test]
fn released_commands_keep_their_bytes() {
    assert_eq!(stored().lines().collect::<Vec<_>>(), include_str!("stored_bytes.txt").lines().collect::<Vec<_>>());
}

//! Entries of feature level 3: each table charges its payer, and a repeated sequence is compared as a whole.

use trine_cache as cache;
use trine_primitives::ids::{Incarnation, NodeId};
use trine_primitives::ledger::{Identity, Payer, Table, Terms};
use trine_primitives::{level, record};
use trine_protocol::lock::{Acquire, IfToken, Mode, Renew};
use trine_protocol::queue::{
    Declare, Dequeue, Enqueue, EnqueueOptions, HandOff, Purge, QueueReceipt, Receipt, Transact, Undeclare,
};
use trine_protocol::{ErrorCode, Request};

use super::Bench;
use crate::machine::Machine;
use crate::machine::command::{Command, Once, Operation, Outcome, Sent, Stored};

/// A client with a session of its own.
struct Client {
    payer: Payer,
    session: u64,
    sequence: u64,
    /// Whether it acknowledges its answers.
    acknowledges: bool,
}

fn payer(identity: &str, table: Table, quota: u64) -> Payer {
    Terms { identity: Identity::named(identity), shares: vec![(table as u8, quota)], ..Terms::default() }.into()
}

fn enqueue(queue: &str, options: EnqueueOptions) -> Enqueue {
    Enqueue { queue: queue.into(), body: "body".into(), if_token: None, options: Some(Box::new(options)) }
}

fn plain(queue: &str) -> Enqueue {
    Enqueue { options: None, ..enqueue(queue, EnqueueOptions::default()) }
}

impl Bench {
    fn open(&mut self, payer: &Payer) -> Result<Client, ErrorCode> {
        let opened = self.entry(&Command::OpenSessionBy(1_000 + self.index, 0, payer.clone()));
        let Outcome::Session(session) = opened else { panic!("{opened:?}") };
        Ok(Client { payer: payer.clone(), session: session.map_err(|it| it.code)?, sequence: 0, acknowledges: true })
    }

    fn repeat(&mut self, client: &Client, operation: Operation) -> Stored {
        let acked_below = if client.acknowledges { client.sequence } else { 1 };
        let sent = Some(Sent { payer: client.payer.clone(), ..Sent::default() });
        let once = Once { sent, ..Once::new(client.session, client.sequence, acked_below, operation) };
        let Outcome::Once { result, .. } = self.entry(&Command::Once(once)) else { panic!("no result") };
        result
    }

    fn send(&mut self, client: &mut Client, request: impl Into<Request>) -> Result<(), ErrorCode> {
        client.sequence += 1;
        self.repeat(client, Operation::of(request.into()).unwrap()).map(drop).map_err(|error| error.code)
    }

    /// What the identities pay for, which a restored machine has to find too.
    fn paid(&self) -> Vec<String> {
        let paid = |machine: &Machine| -> Vec<String> {
            let parts = machine.usage(1 << 20).filter(|it| !it.identity.is_nobody());
            parts.map(|it| format!("{} {} {}", it.identity, it.own, it.fill.table)).collect()
        };
        let records = self.machine.records();
        let restored = Machine::restore(0, self.machine.applied().clone(), records.iter().cloned()).unwrap();
        assert_eq!((paid(&restored), restored.records()), (paid(&self.machine), records));
        paid(&restored)
    }
}

#[test]
fn each_table_of_the_queues_refuses_only_the_identity_at_its_share() {
    let with_id = |id: &str| enqueue("q", EnqueueOptions { dedup_id: id.into(), ..EnqueueOptions::default() });
    let declare = || Declare { queue: "r".into(), ..Declare::default() };
    let hand_off = HandOff { ack: None, enqueue: Some(plain("q")), lock: None };
    let cases: [(Table, u64, Request, ErrorCode); 7] = [
        (Table::Messages, 1, plain("q").into(), ErrorCode::QueueFull),
        (Table::Messages, 1, hand_off.into(), ErrorCode::QueueFull),
        (Table::Messages, 1, Transact::enqueue(plain("q"), Vec::new()).into(), ErrorCode::QueueFull),
        (Table::MessageBytes, 7, plain("q").into(), ErrorCode::QueueFull),
        (Table::Queues, 1, plain("r").into(), ErrorCode::TooLarge),
        (Table::Queues, 1, declare().into(), ErrorCode::TooLarge),
        (Table::DedupIds, 1, with_id("second").into(), ErrorCode::Overloaded),
    ];
    for (table, quota, request, code) in cases {
        let mut bench = Bench::new();
        let [mut a, mut b] = ["a", "b"].map(|identity| bench.open(&payer(identity, table, quota)).unwrap());
        assert_eq!(bench.send(&mut a, with_id("first")), Ok(()));
        assert_eq!(bench.send(&mut a, request.clone()), Err(code), "{table}");
        assert_eq!(bench.send(&mut a, with_id("first")), Ok(()), "a duplicate needs no room");
        assert_eq!(bench.send(&mut b, request), Ok(()), "{table}");
        assert!(bench.paid().contains(&"a 1 queues".to_owned()));
        for queue in ["q", "r"] {
            bench.send(&mut b, Purge { queue: queue.into(), state: None }).unwrap();
            bench.send(&mut b, Undeclare { queue: queue.into() }).unwrap();
        }
        (bench.log_ms, bench.elapsed_ms) = (10_000_000, 10_000_000);
        bench.entry(&Command::Tick);
        assert_eq!(bench.paid(), [""; 0], "{table}");
    }
}

#[test]
fn a_hand_off_that_empties_its_own_queue_is_done_whole_at_the_share_of_queues() {
    let mut bench = Bench::new();
    let [mut a, mut b] = [0, 1].map(|quota| bench.open(&payer(&quota.to_string(), Table::Queues, quota)).unwrap());
    bench.send(&mut b, plain("q")).unwrap();
    bench.send(&mut a, Dequeue { queue: "q".into(), ..Dequeue::default() }).unwrap();
    let ack = Some(QueueReceipt { queue: "q".into(), receipt: Receipt { id: bench.index - 1, token: bench.index } });
    assert_eq!(bench.send(&mut a, HandOff { ack, enqueue: Some(plain("q")), lock: None }), Ok(()));
    assert!(bench.paid().contains(&"0 1 queues".to_owned()));
}

#[test]
fn sessions_and_their_answers_have_shares() {
    let mut bench = Bench::new();
    let one_session = payer("a", Table::Sessions, 1);
    assert!(bench.open(&one_session).is_ok());
    assert_eq!(bench.open(&one_session).err(), Some(ErrorCode::Overloaded));
    let few_answers = payer("b", Table::AnswerBytes, 6_400);
    let mut hoarder = Client { acknowledges: false, ..bench.open(&few_answers).unwrap() };
    let stored = (0..200).take_while(|_| bench.send(&mut hoarder, plain("q")).is_ok()).count();
    assert_eq!(stored, 100);
    assert!(bench.paid().contains(&"b 6400 answer_bytes".to_owned()));
    let mut tidy = bench.open(&few_answers).unwrap();
    assert_eq!(bench.send(&mut tidy, plain("q")), Ok(()), "a client that acknowledges goes on");
    hoarder.acknowledges = true;
    assert_eq!(bench.send(&mut hoarder, plain("q")), Ok(()));
}

#[test]
fn whoever_makes_a_value_larger_pays_for_it() {
    let mut bench = Bench::new();
    let mut put = |identity: &str, value: Option<&'static str>| {
        let mut client = bench.open(&Payer::named(identity)).unwrap();
        client.sequence = 1;
        let write = cache::WriteId { session: client.session, sequence: 1 };
        let own = cache::Own::refusal("k".into(), NodeId::numbered(1), Incarnation(1), write);
        let own = cache::Own { refused: false, value: value.map(Into::into), through: true, ..own };
        bench.repeat(&client, Operation::Own(own)).unwrap();
        bench.paid().into_iter().filter(|line| line.ends_with("cache_bytes")).collect::<Vec<_>>()
    };
    assert_eq!(put("a", Some("1234")), ["a 5 cache_bytes"]);
    assert_eq!(put("b", Some("12")), ["a 3 cache_bytes"]);
    assert_eq!(put("b", Some("123")), ["b 4 cache_bytes"]);
    assert_eq!(put("a", None), [""; 0]);
}

#[test]
fn without_a_payer_an_entry_has_one_more_byte_and_the_records_have_none() {
    let run = |sent: Option<Sent>| {
        let mut bench = Bench::new();
        let session = bench.session(0);
        let with_id = enqueue("q", EnqueueOptions { dedup_id: "id".into(), ..EnqueueOptions::default() });
        let fence = trine_protocol::lock::Fence { resource: "f".into(), token: 1 };
        let requests: [Request; 3] = [with_id.into(), Acquire::new("l", "c", 5_000).into(), fence.into()];
        let mut bytes = 0;
        for (sequence, request) in (1..).zip(requests) {
            let once = Once::new(session, sequence, 1, Operation::of(request).unwrap());
            let command = Command::Once(Once { sent: sent.clone(), ..once });
            bytes += record::encode(&command).len();
            bench.entry(&command);
        }
        (bytes, bench.machine.records())
    };
    let (old_bytes, old_records) = run(None);
    assert_eq!(run(Some(Sent::default())), (old_bytes + 3, old_records));
}

#[test]
fn a_repeated_sequence_gets_the_stored_answer_only_for_the_very_same_command() {
    let acquire = || Acquire::new("l", "c", 5_000);
    let dequeue = || Dequeue { queue: "q".into(), ..Dequeue::default() };
    let renew = || Renew { lock: "l".into(), client: "c".into(), token: 1, lease_ms: 1, also: Vec::new() };
    let options = |options| enqueue("q", options);
    let usual = EnqueueOptions::default;
    let transact = |enqueue| Transact::enqueue(enqueue, Vec::new());
    let if_token = Some(IfToken { lock: "free".into(), token: 1 });
    let pairs: Vec<(Request, Request)> = vec![
        (acquire().into(), Acquire { mode: Mode::Shared, ..acquire() }.into()),
        (acquire().into(), Acquire { also: vec!["m".into()], ..acquire() }.into()),
        (acquire().into(), Acquire { lease_ms: 1, ..acquire() }.into()),
        (acquire().into(), Acquire { note: "n".into(), ..acquire() }.into()),
        (renew().into(), Renew { lease_ms: 2, ..renew() }.into()),
        (dequeue().into(), Dequeue { count_max: 2, ..dequeue() }.into()),
        (dequeue().into(), Dequeue { visibility_ms: 2, ..dequeue() }.into()),
        (plain("q").into(), Enqueue { if_token, ..plain("q") }.into()),
        (options(usual()).into(), options(EnqueueOptions { priority: 1, ..usual() }).into()),
        (transact(options(usual())).into(), transact(options(EnqueueOptions { delay_ms: 1, ..usual() })).into()),
    ];
    for (first, second) in pairs {
        let mut bench = Bench::new();
        let client = Client { sequence: 1, ..bench.open(Payer::NOBODY).unwrap() };
        let [first, second] = [first, second].map(|request| Operation::of(request).unwrap());
        let answer = bench.repeat(&client, first.clone());
        let error = bench.repeat(&client, second.clone()).expect_err("another command");
        assert!(error.message.contains("belongs to another command"), "{second:?}: {error}");
        assert_eq!(bench.repeat(&client, first), answer);
    }
}

#[test]
fn a_repeated_command_may_have_a_shorter_wait_and_may_cross_an_upgrade() {
    let acquire =
        |client: &str, wait_ms| Operation::of(Acquire { wait_ms, ..Acquire::new("l", client, 5_000) }.into()).unwrap();
    let mut bench = Bench::new();
    let mut client = Client { sequence: 1, acknowledges: false, ..bench.open(Payer::NOBODY).unwrap() };
    let of_level_2 = bench.once((client.session, 1), 1, acquire("c", 0));
    assert_eq!(bench.repeat(&client, acquire("c", 0)), of_level_2);
    assert!(bench.repeat(&client, acquire("d", 0)).is_err());
    client.sequence = 2;
    let waits = bench.repeat(&client, acquire("d", 9_000));
    assert!(waits.is_ok());
    assert_eq!(bench.repeat(&client, acquire("d", 4_000)), waits);
    assert_eq!(bench.once((client.session, 2), 1, acquire("d", 0)), waits, "from a leader that is behind");
}

#[test]
fn an_announced_level_outlives_a_restart_and_no_older_build_reads_its_entry() {
    let mut bench = Bench::new();
    let once = Once::new(bench.session(0), 1, 1, Operation::KeepAlive);
    let sent = Some(Sent { level: level::QUEUE_RULES_V4, ..Sent::default() });
    let command = Command::Once(Once { sent, ..once });
    assert_eq!((bench.machine.level(), command.level()), (level::FIRST, level::QUEUE_RULES_V4));
    bench.entry(&command);
    let records = bench.machine.records();
    assert!(records.is_sorted());
    let restored = Machine::restore(0, bench.machine.applied().clone(), records.into_iter()).unwrap();
    assert_eq!((bench.machine.level(), restored.level()), (level::QUEUE_RULES_V4, level::QUEUE_RULES_V4));
}

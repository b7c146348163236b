use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::Duration;

use trine_cache::{LeaseTag, Line, LineChange, Versioned, Visits};
use trine_primitives::ids::NodeId;
use trine_protocol::cache::{Get, LineState, Version};
use trine_protocol::cluster::Kept;
use trine_protocol::{Request, Response};
use trine_raft::{self as raft, SnapshotMeta};
use trine_replica::message::GroupMessage;

use super::*;
use crate::native::peer::PeerSender;

const GROUP: GroupId = GroupId(0);

/// Answers each input with the next effects of a script, and notes the inputs.
struct Scripted {
    script: VecDeque<Effects>,
    seen: Arc<Mutex<Vec<String>>>,
}

impl Replicated for Scripted {
    fn handle_all(&mut self, inputs: &mut dyn Iterator<Item = (Now, Input)>) -> Effects {
        match inputs.next() {
            None | Some((_, Input::Tick)) => Effects::default(),
            Some((_, input)) => {
                if matches!(input, Input::Replay) {
                    // Each step of a replay uses up a turn.
                    std::thread::sleep(Duration::from_micros(REPLAY_US));
                }
                let kind = format!("{input:?}").chars().take_while(|c| c.is_alphabetic()).collect();
                self.seen.lock().unwrap().push(kind);
                self.script.pop_front().unwrap_or_default()
            }
        }
    }

    /// The first input begins a replay, which lasts until the script ends.
    fn is_replaying(&self) -> bool {
        !self.seen.lock().unwrap().is_empty() && !self.script.is_empty()
    }

    /// No tick helps a replay along.
    fn rests_until_us(&self, now: Now) -> Option<u64> {
        self.is_replaying().then_some(now.mono_us + 3_600_000_000)
    }

    fn health(&self, _: Now) -> GroupHealth {
        GroupHealth { drained: self.script.is_empty(), ..not_started(GROUP) }
    }

    fn sample(&self, _: Now, _: &QueueMetricsArgs) -> Sample {
        Sample::default()
    }

    fn commit_of_leader(&self) -> Option<Index> {
        None
    }
}

/// Notes at each call which effects were already performed.
struct RecordingDisk {
    lines: Arc<SharedLines>,
    replies: Arc<ReplyTable>,
    peer: Mutex<PeerSender>,
    log: Mutex<Vec<String>>,
}

impl RecordingDisk {
    fn note(&self, what: &str) {
        let has = |key| if self.lines.find(GROUP, key).is_some() { "there" } else { "absent" };
        let old = has("old");
        let new = has("new");
        let sent = self.peer.lock().unwrap().waiting();
        let waiting = self.replies.count();
        let line = format!("{what}: old {old}, new {new}, sent {sent}, waiting {waiting}");
        self.log.lock().unwrap().push(line);
    }
}

impl Disk for RecordingDisk {
    async fn persist(&self, write: Write) {
        self.note(&format!("persist {}", write.sequence));
    }

    async fn checkpoint(&self, _: Checkpoint) {
        self.note("checkpoint");
    }

    async fn snapshot_io(&self, _: GroupId, _: SnapshotIo) {
        self.note("snapshot_io");
    }

    async fn fetch(&self, _: Fetch) {
        self.note("fetch");
    }
}

struct Bench {
    inbox: Arc<Inbox>,
    disk: Arc<RecordingDisk>,
    seen: Arc<Mutex<Vec<String>>>,
    health: watch::Receiver<GroupHealth>,
    replies: Arc<ReplyTable>,
    stop: CancellationToken,
    task: tokio::task::JoinHandle<()>,
}

static FATAL: Mutex<Vec<String>> = Mutex::new(Vec::new());

fn start(script: impl FnOnce(&Arc<ReplyTable>, &Arc<SharedLines>) -> Vec<Effects>) -> Bench {
    let lines = Arc::new(SharedLines::new(1));
    let replies = Arc::new(ReplyTable::default());
    let (outbox, mut peers) = Outbox::new([(NodeId::numbered(2), "unused:1".to_owned())]);
    let script = script(&replies, &lines).into();
    let seen = Arc::new(Mutex::new(Vec::new()));
    let peer = Mutex::new(peers.remove(0));
    let log = Mutex::default();
    let inbox = Arc::new(Inbox::default());
    let disk = Arc::new(RecordingDisk { lines: Arc::clone(&lines), replies: Arc::clone(&replies), peer, log });
    let (sender, health) = watch::channel(not_started(GROUP));
    let shell = Shell {
        history: crate::node::disk::history::NodeHistory::new(Default::default(), 0, 0, 0),
        group: GROUP,
        inbox: Arc::clone(&inbox),
        lines,
        replies: Arc::clone(&replies),
        outbox,
        disk: Arc::clone(&disk),
        health: sender,
        received_roster: watch::channel(trine_replica::Roster::default()).0,
        main_memory: None,
        meter: Meter::new(GROUP),
        queue_metrics: QueueMetricsArgs::default(),
        work: Arc::default(),
        last_move: Arc::default(),
        latencies: Latencies::default(),
        fatal: |reason| FATAL.lock().unwrap().push(reason.to_owned()),
    };
    let stop = CancellationToken::new();
    let task = tokio::spawn(run(Scripted { script, seen: Arc::clone(&seen) }, shell, stop.clone()));
    Bench { inbox, disk, seen, health, replies, stop, task }
}

fn line(key: &str) -> LineChange {
    let value = Versioned::new(Version::default(), None);
    LineChange::Put(
        key.into(),
        Line { state: LineState::S, value, tag: tag(), until_us: u64::MAX, visits: Visits::default() },
    )
}

fn tag() -> LeaseTag {
    LeaseTag { term: 1, number: 1 }
}

fn write(sequence: u64) -> Write {
    Write { group: GROUP, sequence, raft: None, journal: Vec::new(), compact: None }
}

#[tokio::test]
async fn effects_are_performed_in_the_order_of_their_fields() {
    let mut handle = None;
    let bench = start(|replies, lines| {
        lines.apply(GROUP, vec![LineChange::Lease(tag(), u64::MAX), line("old")]);
        let entered = replies.register(&Request::from(Get { key: "k".into() }), &Default::default(), None).unwrap();
        let message = raft::Message::new(1, raft::Body::TimeoutNow);
        let effects = Effects {
            retract: vec![LineChange::Drop("old".into())],
            persist: vec![write(1), write(2)],
            publish: vec![line("new")],
            send: vec![(NodeId::numbered(2), Arc::new(GroupMessage::Raft(message)))],
            reply: vec![(entered.id(), Ok(Response::KeepAlive(Kept {})))],
            checkpoint: vec![Checkpoint {
                group: GROUP,
                meta: SnapshotMeta::default(),
                changes: Vec::new(),
                whole: false,
            }],
            fetch: vec![Fetch { group: GROUP, ticket: 1, keys: Vec::new() }],
            ..Effects::default()
        };
        handle = Some(entered);
        vec![effects]
    });
    bench.inbox.put(Input::Persisted { sequence: 1 });
    let answer = handle.as_mut().unwrap().answer().await;
    assert_eq!(answer, Some(Ok(Response::KeepAlive(Kept {}))));
    let mut health = bench.health.clone();
    health.wait_for(|health| health.drained).await.unwrap();
    let log = bench.disk.log.lock().unwrap().clone();
    let expected = [
        "persist 1: old absent, new absent, sent 0, waiting 1",
        "persist 2: old absent, new absent, sent 0, waiting 1",
        "checkpoint: old absent, new there, sent 1, waiting 0",
        "fetch: old absent, new there, sent 1, waiting 0",
    ];
    assert_eq!(log, expected);
    bench.stop.cancel();
    bench.task.await.unwrap();
}

#[tokio::test]
async fn a_replica_that_cannot_go_on_stops_the_node_before_anything_else() {
    let bench = start(|_, _| {
        let fatal = Some("the state cannot be read".to_owned());
        vec![Effects { persist: vec![write(1)], fatal, ..Effects::default() }, Effects::default()]
    });
    bench.inbox.put(Input::Persisted { sequence: 1 });
    bench.inbox.put(Input::Drain);
    bench.task.await.unwrap();
    assert_eq!(*FATAL.lock().unwrap(), ["g0: the state cannot be read"]);
    assert_eq!(*bench.disk.log.lock().unwrap(), [""; 0], "nothing of that step is performed");
    assert_eq!(*bench.seen.lock().unwrap(), ["Persisted"], "and nothing after it is handled");
    assert_eq!(bench.replies.count(), 0);
}

#[tokio::test]
async fn a_replay_goes_on_without_inputs() {
    let mut bench = start(|_, _| (0..5).map(|_| Effects::default()).collect());
    bench.inbox.put(Input::Persisted { sequence: 1 });
    let drained = bench.health.wait_for(|health| health.drained);
    tokio::time::timeout(Duration::from_secs(10), drained).await.unwrap().unwrap();
    assert_eq!(*bench.seen.lock().unwrap(), ["Persisted", "Replay", "Replay", "Replay", "Replay"]);
    bench.stop.cancel();
    bench.task.await.unwrap();
}

#[tokio::test]
async fn a_full_inbox_is_worked_off_without_another_wake() {
    let bench = start(|_, _| Vec::new());
    for _ in 0..3 * INPUTS_PER_TURN_MAX {
        assert!(bench.inbox.peer(
            NodeId::numbered(2),
            GroupMessage::Raft(raft::Message::new(1, raft::Body::TimeoutNow)),
            1
        ));
    }
    bench.inbox.put(Input::Drain);
    let all = async {
        while bench.seen.lock().unwrap().len() < 3 * INPUTS_PER_TURN_MAX + 1 {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(10), all).await.unwrap();
    bench.stop.cancel();
    bench.task.await.unwrap();
}

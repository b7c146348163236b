//! Three replicas of one group in one thread, with the real codec and log, on a virtual clock.
//!
//! One client waits for each answer, and each input is a turn of its own, as on a quiet cluster. Checkpoints are
//! encoded, but no state store takes them.

use std::collections::VecDeque;
use std::path::Path;

use bytes::BytesMut;
use tokio_util::codec::Decoder;
use trine_cache::{Lines, Versioned};
use trine_primitives::ids::{GroupId, Incarnation, NodeId, Now};
use trine_primitives::level;
use trine_protocol::cache::{Got, Source};
use trine_protocol::cluster::{NodeStanding, OpenSession};
use trine_protocol::command::RequestHeader;
use trine_protocol::frame::{Frame, FrameCodec};
use trine_protocol::{Request, Response, Rpc, codec};
use trine_replica::effect::{Effects, Input, RequestId, SessionRef};
use trine_replica::message::{GroupMessage, PeerBatch};
use trine_replica::roster::{Addresses, Listed};
use trine_replica::session_id::{self, Owner};
use trine_replica::{Recovered, Replica, Roster, Setup, Timing};
use trine_storage::{Identity, LogOptions, LogStore, SegmentLog};

const GROUP: GroupId = GroupId(0);
const NODES: usize = 3;
const TICK_US: u64 = 20_000;
/// The time of a request that is no hit, about as on real nodes.
const REQUEST_US: u64 = 500;
const DEADLINE_MS: u32 = 5_000;
/// Checkpoints and compactions come so many times sooner than on a node, so that a short run has its share of them.
const SOONER: usize = 16;

struct Node {
    id: NodeId,
    replica: Replica,
    log: SegmentLog,
    lines: Lines,
}

pub(crate) struct Cluster {
    nodes: Vec<Node>,
    now_us: u64,
    inputs: VecDeque<(usize, Input)>,
    /// The buffers of a connection.
    written: Vec<u8>,
    read: BytesMut,
    answer: Vec<u8>,
    header: RequestHeader,
    /// Whether requests go through [`Cluster::counted`].
    pub(crate) counts: bool,
}

impl Node {
    fn new(node_index: usize, folder: &Path, now: Now) -> Self {
        let (node, incarnation) = (NodeId::numbered(node_index), Incarnation(1 + node_index as u64));
        let founders = Vec::from_iter((0..NODES).map(NodeId::numbered));
        let addresses = || Addresses { client: "a:1".into(), peer: "a:2".into(), http: "a:3".into() };
        let nodes = founders.iter().map(|node| (*node, Listed::at(addresses(), None, NodeStanding::Voter))).collect();
        let usual = Timing::default();
        let timing = Timing {
            checkpoint_entries: usual.checkpoint_entries / SOONER as u64,
            checkpoint_bytes: usual.checkpoint_bytes / SOONER,
            retain_bytes: usual.retain_bytes / SOONER,
            ..usual
        };
        let setup = Setup {
            group: GROUP,
            node,
            incarnation,
            joins: false,
            lived_before: false,
            bootstraps: true,
            addresses: None,
            planning: None,
            roster: Roster { replicas: NODES as u32, nodes, ..Roster::default() },
            founders,
            generation: 0,
            redis: false,
            build: level::this_build(false),
            seed: 1 + node_index as u64,
            timing,
        };
        let identity = Identity {
            format: 2,
            node,
            incarnation,
            cluster: None,
            groups: 1,
            ready: false,
            joins: false,
            refuses_foreign_hosts: false,
        };
        let (log, _) = SegmentLog::open(&folder.join(node.to_string()), &identity, LogOptions::default()).unwrap();
        Self {
            id: node,
            replica: Replica::new(setup, Recovered::default(), now).unwrap(),
            log,
            lines: Lines::default(),
        }
    }
}

impl Cluster {
    /// A cluster at the highest feature level whose first node leads, and a client with a session.
    pub(crate) fn start(folder: &Path) -> Self {
        let mut cluster = Self {
            nodes: Vec::new(),
            now_us: 1_000_000_000,
            inputs: VecDeque::new(),
            written: Vec::new(),
            read: BytesMut::new(),
            answer: Vec::new(),
            header: RequestHeader { remaining_ms: DEADLINE_MS, ..RequestHeader::default() },
            counts: false,
        };
        for node_index in 0..NODES {
            cluster.nodes.push(Node::new(node_index, folder, cluster.now()));
            for node in (0..NODES).filter(|other| *other != node_index).map(NodeId::numbered) {
                cluster.inputs.push_back((node_index, Input::PeerBuild { node, build: level::this_build(false) }));
            }
        }
        (0..250).for_each(|_| cluster.pass(TICK_US));
        let first = &cluster.nodes[0].replica;
        assert_eq!(first.raft().and_then(|raft| raft.leader()), Some(NodeId::numbered(0)));
        assert_eq!(first.machine().map(|machine| machine.level()), Some(level::HIGHEST));
        // A node chooses the id of a client's session.
        cluster.header.session = session_id::new(0x5eed_5eed_5eed, Owner::Unknown);
        cluster.send(0, cluster.header, OpenSession { group: GROUP.0, timeout_ms: 0 });
        cluster
    }

    /// Sends a request without a session, as the cache and the front ends do.
    pub(crate) fn ask<R: Rpc>(&mut self, node: usize, request: R) -> R::Answer {
        self.send(node, RequestHeader { remaining_ms: DEADLINE_MS, ..RequestHeader::default() }, request)
    }

    /// Sends a command to the leader in the client's session.
    pub(crate) fn command<R: Rpc>(&mut self, request: R) -> R::Answer {
        self.header.sequence += 1;
        self.header.acked_below = self.header.sequence;
        self.send(0, self.header, request)
    }

    fn send<R: Rpc>(&mut self, node: usize, header: RequestHeader, request: R) -> R::Answer {
        let frame = Frame::request(1, &header, &request.into()).to_bytes().unwrap();
        self.answer.clear();
        match self.counts {
            true => self.counted(node, &frame),
            false => self.serve(node, &frame),
        }
        let answer = FrameCodec::after_handshake().decode(&mut self.answer[..].into()).unwrap().unwrap();
        R::answer(codec::decode_response(answer.command, &answer.body).unwrap()).unwrap()
    }

    /// Callgrind counts what happens inside the function of this name.
    #[inline(never)]
    fn counted(&mut self, node: usize, frame: &[u8]) {
        self.serve(node, frame);
        // A tail call would leave this function too early.
        std::hint::black_box(self);
    }

    fn serve(&mut self, node: usize, frame: &[u8]) {
        self.read.extend_from_slice(frame);
        let frame = self.next_frame();
        let (header, request, _) = codec::decode_request_with_items(frame.command, &frame.body).unwrap();
        if let Some(got) = self.hit(node, &request) {
            return Frame::append_response(&mut self.answer, 1, &Response::Get(got)).unwrap();
        }
        request.check().unwrap();
        let RequestHeader { session, sequence, acked_below, .. } = header.into();
        let session = (session != 0).then_some(SessionRef { session, sequence, acked_below, opens: 0 });
        let (id, deadline_us) = (RequestId(self.now_us), self.now_us + u64::from(DEADLINE_MS) * 1_000);
        self.inputs.push_back((
            node,
            Input::Request {
                id,
                connection: 1,
                session,
                deadline_us,
                payer: Default::default(),
                request: Box::new(request),
            },
        ));
        self.pass(REQUEST_US);
        while self.answer.is_empty() {
            self.pass(REQUEST_US);
        }
    }

    /// The gateway's steps for a hit, without its checks of access and its metrics.
    fn hit(&self, node: usize, request: &Request) -> Option<Got> {
        let Request::Get(get) = request else { return None };
        let line = self.nodes[node].lines.find(&get.key).filter(|found| found.is_valid_at(self.now_us))?.line;
        let Versioned { value, version, content_type, .. } = line.value;
        Some(Got { value, version, state: line.state, source: Source::LocalCache, content_type })
    }

    fn now(&self) -> Now {
        Now { mono_us: self.now_us, wall_ms: 1_800_000_000_000 + self.now_us / 1_000 }
    }

    /// Lets time pass, and handles all inputs.
    fn pass(&mut self, us: u64) {
        self.now_us += us;
        if self.now_us % TICK_US < us {
            self.inputs.extend((0..NODES).map(|node| (node, Input::Tick)));
        }
        while let Some((node, input)) = self.inputs.pop_front() {
            let now = self.now();
            let effects = self.nodes[node].replica.handle(now, input);
            self.perform(node, effects);
        }
    }

    fn perform(&mut self, node_index: usize, effects: Effects) {
        assert!(effects.fatal.is_none() && effects.fetch.is_empty(), "{effects:?}");
        let Node { log, lines, .. } = &mut self.nodes[node_index];
        effects.retract.into_iter().for_each(|change| lines.apply(change));
        effects.publish.into_iter().for_each(|change| lines.apply(change));
        for write in effects.persist {
            log.append(&write).and_then(|()| log.sync()).and_then(|()| log.idle(self.now_us)).unwrap();
            self.inputs.push_back((node_index, Input::Persisted { sequence: write.sequence }));
        }
        for (to, message) in effects.send {
            self.carry(node_index, to, &message);
        }
        for (_, result) in effects.reply {
            Frame::append_response(&mut self.answer, 1, &result.unwrap()).unwrap();
        }
        for checkpoint in effects.checkpoint {
            self.inputs.push_back((node_index, Input::Checkpointed { index: checkpoint.meta.index }));
        }
        if let Some(roster) = effects.roster {
            self.inputs.push_back((node_index, Input::Roster(roster)));
        }
    }

    /// Takes a message to another node, as a frame of its own.
    fn carry(&mut self, from: usize, to: NodeId, message: &GroupMessage) {
        self.written.clear();
        Frame::append_peer(&mut self.written, |body| codec::encode_into(&([(GROUP, message)],), body)).unwrap();
        self.read.extend_from_slice(&self.written);
        let batch: PeerBatch = codec::decode("PeerBatch", &self.next_frame().body).unwrap();
        let to = self.nodes.iter().position(|node| node.id == to).unwrap();
        for (_, message) in batch.messages {
            self.inputs.push_back((to, Input::Peer { from: self.nodes[from].id, message: Box::new(message) }));
        }
    }

    fn next_frame(&mut self) -> Frame {
        FrameCodec::after_handshake().decode(&mut self.read).unwrap().unwrap()
    }
}

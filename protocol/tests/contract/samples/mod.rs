//! At least one sample of every message, as whole frames. The golden files and the examples in the contract consist of
//! these.

use bytes::{Bytes, BytesMut};
use tokio_util::codec::Decoder;
use trine_protocol::build::Build;
use trine_protocol::cache::{
    Add, AddExpiring, Added, AllWrittenBack, CopiesDropped, CopiesGone, CopiesKept, CopiesReported, CopyGot, CopyLease,
    Delete, DeletePrefix, DeletedPrefix, DropCopies, EndFills, Evacuate, Evacuated, Explain, Explained, Filling, Get,
    GetCopy, GetOrFill, GetTtl, Got, HomeView, KeepCopies, KeyWatched, KeyWrite, KeyWritten, Keys, KeysWritten,
    LeaveProgress, LeaveRedis, LeaveStep, LineState, ListKeys, ListOwnersAway, MultiGet, MultiGot, MultiPut,
    MultiWritten, OnlyIf, OwnerAway, OwnersAway, PrefixWatched, Put, PutEphemeral, ReadVersions, ReleaseKeys,
    ReportCopies, SetTtl, Source, Transition, TtlGot, Version, VersionsRead, WatchKey, WatchPrefix, WriteBack,
    WriteBackAll, WriteKey, WriteKeys, Written, WrittenBack,
};
use trine_protocol::cluster::{
    Backup, BackupBegun, BackupNoted, BackupPart, BackupRead, BackupReplica, BackupStands, CheckPermissions,
    ClusterEvent, ClusterSample, DrainNode, Examine, Examined, GroupStatus, HoldMoves, HoldPlacement, KeepAlive, Kept,
    ListRefusals, MovesHeld, NewNode, NodeAddresses, NodeStanding, NodeStatus, NoteBackup, OlderNode, OpenSession,
    PermissionsChecked, PlacedGroup, PlacedNode, PlacementShown, RefusalView, RefusalsListed, ReplicaMove, Reshape,
    Reshaped, Reshaping, Role, SessionOpened, ShowPlacement, ShowTimeline, Status, Survey, Surveyed, Timeline,
    Transfer, Transferring,
};
use trine_protocol::command::RequestHeader;
use trine_protocol::frame::{Frame, FrameCodec, Kind};
use trine_protocol::handshake::{Hello, Limits, Welcome};
use trine_protocol::lock::{Granted, IfToken, Inspected, Released};
use trine_protocol::queue::{Ack, AckWhich, Acked, Delivery, Dequeue, Dequeued, Enqueue, Enqueued};
use trine_protocol::{Command, Error, ErrorCode, Push, Request, Response, codec};

mod batches;
mod children;
mod figures;
mod history;
mod job_data;
mod jobs;
mod locks;
mod profiles;
mod topics;

use super::queue_samples;

/// Defines `responses()` from some `let`s and a list of named answers, and `ANSWERED`, the commands that they answer.
macro_rules! answers {
    ($(let $local:pat = $value:expr;)* [$(($name:literal, Response::$command:ident($answer:expr) $(,)?),)*]) => {
        pub(crate) const ANSWERED: &[trine_protocol::Command] = &[$(trine_protocol::Command::$command),*];

        pub(crate) fn responses() -> Vec<(&'static str, Response)> {
            $(let $local = $value;)*
            vec![$(($name, Response::$command($answer))),*]
        }
    };
}
pub(crate) use answers;

// The test does not compile while a command has no sample of its answer. The error is the command's name.
const _: () = {
    const fn has(mut commands: &[Command], wanted: Command) -> bool {
        while let [first, rest @ ..] = commands
            && first.code() != wanted.code()
        {
            commands = rest;
        }
        !commands.is_empty()
    }
    let mut commands = Command::ALL;
    while let [command, rest @ ..] = commands {
        let has_sample = has(ANSWERED, *command)
            || has(locks::ANSWERED, *command)
            || has(queue_samples::ANSWERED, *command)
            || has(figures::ANSWERED, *command)
            || has(batches::ANSWERED, *command)
            || has(profiles::ANSWERED, *command)
            || has(topics::ANSWERED, *command)
            || has(history::ANSWERED, *command)
            || has(job_data::ANSWERED, *command)
            || has(children::ANSWERED, *command)
            || has(jobs::ANSWERED, *command);
        assert!(has_sample, "{}", command.name());
        commands = rest;
    }
};

/// A frame with its name in the golden files.
pub(crate) struct Sample {
    /// The golden file that contains it.
    pub(crate) file: &'static str,
    pub(crate) name: String,
    pub(crate) frame: Frame,
    /// The decoded message, as Rust prints it.
    pub(crate) says: String,
}

/// The header of the examples: 5 s, the third command of session 1000, of which the first has been answered.
pub(crate) const HEADER: RequestHeader =
    RequestHeader { remaining_ms: 5_000, session: 1_000, sequence: 3, acked_below: 2 };

/// All samples.
pub(crate) fn all() -> Vec<Sample> {
    let mut samples = handshakes();
    samples.extend(others());
    for (name, header, request) in requests() {
        let frame = Frame::request(7, &header, &request);
        samples.push(Sample { file: request.command().module(), name, frame, says: format!("{header:?} {request:?}") });
    }
    for (name, response) in [
        responses(),
        locks::responses(),
        queue_samples::responses(),
        jobs::responses(),
        figures::responses(),
        batches::responses(),
        profiles::responses(),
        topics::responses(),
        history::responses(),
        job_data::responses(),
        children::responses(),
    ]
    .concat()
    {
        let frame = Frame::response(7, &response);
        samples.push(Sample {
            file: response.command().module(),
            name: name.into(),
            frame,
            says: format!("{response:?}"),
        });
    }
    samples
}

/// Decodes exactly one frame, as a node or a client does, and prints its message.
pub(crate) fn read(bytes: &[u8]) -> Result<String, Error> {
    let (said, left) = read_damaged(bytes)?;
    assert_eq!(left, 0, "bytes are left after the frame");
    Ok(said)
}

/// Decodes the first frame of these bytes. Returns its message and the number of bytes after it.
pub(crate) fn read_damaged(bytes: &[u8]) -> Result<(String, usize), Error> {
    let mut source = BytesMut::from(bytes);
    let frame = FrameCodec::after_handshake().decode_eof(&mut source).map_err(|error| error.to_error())?;
    let frame = frame.ok_or_else(|| Error::new(ErrorCode::BadFrame, "no bytes at all"))?;
    Ok((read_body(&frame)?, source.len()))
}

/// Decodes the body of a frame and prints its message.
pub(crate) fn read_body(frame: &Frame) -> Result<String, Error> {
    Ok(match frame.kind {
        Kind::Hello => format!("{:?}", Hello::from_frame(frame)?),
        Kind::Welcome => format!("{:?}", Welcome::from_frame(frame)?),
        Kind::Request => {
            let (header, request) = codec::decode_request(frame.command, &frame.body)?;
            format!("{header:?} {request:?}")
        }
        Kind::Response => format!("{:?}", codec::decode_response(frame.command, &frame.body)?),
        Kind::Error | Kind::Goodbye => format!("{:?}", frame.decode_error()?),
        Kind::Push => match Push::decode(frame.command, &frame.body)? {
            Some(push) => format!("{push:?}"),
            None => format!("{:?}", frame.body),
        },
        Kind::Ping | Kind::Pong | Kind::Peer => format!("{:?}", frame.body),
    })
}

fn handshakes() -> Vec<Sample> {
    let sample = |name: &str, frame: Frame, says: String| Sample { file: "handshake", name: name.into(), frame, says };
    let client = Hello::client("worker-7", Bytes::from_static(b"secret"));
    let peer = Hello::peer("node2", 0x1122_3344_5566_7788, 0xfeed, Bytes::new());
    let welcome = Welcome {
        version: 1,
        node: "node1".into(),
        incarnation: 0x99aa_bbcc_ddee_ff00,
        cluster_id: 0xfeed,
        groups: 3,
        limits: Limits::default(),
    };
    let refusal = Error::new(ErrorCode::Unauthenticated, "the credentials are wrong");
    vec![
        sample("hello of a client", client.to_frame(), format!("{client:?}")),
        sample("hello of a peer", peer.to_frame(), format!("{peer:?}")),
        sample("welcome", welcome.to_frame(), format!("{welcome:?}")),
        sample("goodbye", Frame::goodbye(&refusal), format!("{refusal:?}")),
    ]
}

fn others() -> Vec<Sample> {
    let sample = |name: &str, frame: Frame, says: String| Sample { file: "frames", name: name.into(), frame, says };
    let empty = || format!("{:?}", Bytes::new());
    let opaque = Bytes::from_static(b"\x00opaque\xff");
    let gone = Push::from(CopiesGone { group: 2, notice: 17, keys: vec!["user:123".into()] });
    let all_gone = Push::from(CopiesGone { group: 2, notice: 18, keys: Vec::new() });
    let push = Frame { kind: Kind::Push, id: 0, command: 0x0901, body: Bytes::from_static(b"\x90") };
    let held = Error::new(ErrorCode::LockHeld, "lock 'demo' is held by 'c1'").with_hint("c1").retry_after(250);
    let bare = Error::new(ErrorCode::UnknownCommand, "");
    let mut samples = vec![
        sample("ping", Frame::ping(7), empty()),
        sample("pong", Frame::pong(7), empty()),
        sample("push of a newer node", push.clone(), format!("{:?}", push.body)),
        sample("push: copies gone", gone.to_frame(), format!("{gone:?}")),
        sample("push: copies gone, all", all_gone.to_frame(), format!("{all_gone:?}")),
        sample("peer", Frame::peer(opaque.clone()), format!("{opaque:?}")),
        sample("error", Frame::error(7, 0x0301, &held), format!("{held:?}")),
        sample("error to an unknown command", Frame::error(u64::MAX, 0xffff, &bare), format!("{bare:?}")),
    ];
    for (name, pushed) in queue_samples::pushes() {
        let push = Push::from(pushed);
        samples.push(sample(name, push.to_frame(), format!("{push:?}")));
    }
    samples
}

fn requests() -> Vec<(String, RequestHeader, Request)> {
    let none = RequestHeader::default();
    let cache = RequestHeader { remaining_ms: 5_000, ..none };
    let text = |text: &str| text.to_string();
    let put = Put { key: text("user:123"), value: Bytes::from_static(b"{\"value\":42}"), ..Put::default() };
    let everything = Put {
        only_if: OnlyIf::Version(Version { epoch: 300, count: 2 }),
        ttl_ms: 60_000,
        through: true,
        content_type: text("text/plain"),
        fill: 5 << 32 | 7,
        if_token: Some(IfToken { lock: text("{user:123}"), token: 99 }),
        ..put.clone()
    };
    let list: Vec<(&str, RequestHeader, Request)> = vec![
        (
            "enqueue",
            HEADER,
            Enqueue { queue: text("orders"), body: Bytes::from_static(b"hello"), ..Enqueue::default() }.into(),
        ),
        (
            "enqueue nothing",
            RequestHeader { remaining_ms: u32::MAX, session: u64::MAX, sequence: u64::MAX, acked_below: u64::MAX },
            Enqueue { queue: text("{é}"), ..Enqueue::default() }.into(),
        ),
        (
            "dequeue",
            HEADER,
            Dequeue { queue: text("orders"), visibility_ms: 30_000, count_max: 10, ..Dequeue::default() }.into(),
        ),
        (
            "ack",
            HEADER,
            Ack { queue: text("orders"), which: AckWhich::Receipt { id: 41, token: 45 }, if_token: None }.into(),
        ),
        (
            "ack by body",
            HEADER,
            Ack { queue: text("orders"), which: AckWhich::Body(Bytes::from_static(b"hello")), if_token: None }.into(),
        ),
        ("get", cache, Get { key: text("user:123") }.into()),
        ("put", cache, put.clone().into()),
        ("put: everything", cache, everything.into()),
        ("put: absent", cache, Put { only_if: OnlyIf::Absent, ..put.clone() }.into()),
        ("delete", cache, Delete { key: text("user:123"), ..Delete::default() }.into()),
        (
            "delete: everything",
            cache,
            Delete { key: text("user:123"), only_if: OnlyIf::Present, through: true, ..Delete::default() }.into(),
        ),
        ("add", cache, Add { key: text("visits"), by: -3, through: true, ..Add::default() }.into()),
        ("add expiring", cache, AddExpiring { key: text("visits"), by: 1, ttl_ms: 60_000, if_token: None }.into()),
        ("get or fill", cache, GetOrFill { key: text("user:123"), lease_ms: 2_000 }.into()),
        ("multi-get", cache, MultiGet { keys: vec![text("a"), text("b")] }.into()),
        (
            "write keys",
            cache,
            WriteKeys {
                writes: vec![
                    KeyWrite::Put(put.clone()),
                    KeyWrite::Delete(Delete { key: text("b"), ..Delete::default() }),
                ],
                atomic: false,
                evictable: true,
            }
            .into(),
        ),
        ("multi-put", cache, MultiPut { puts: vec![put.clone(), Put { key: text("b"), ..put }] }.into()),
        ("list keys", cache, ListKeys { group: 2, prefix: text("user:"), after: text("user:123") }.into()),
        ("end fills", cache, EndFills { group: 2, prefix: text("user:"), after: text("user:123") }.into()),
        ("delete prefix", cache, DeletePrefix { prefix: text("user:") }.into()),
        ("explain", cache, Explain { key: text("user:123") }.into()),
        ("evacuate", cache, Evacuate { group: 2, node: text("node2") }.into()),
        ("get copy", cache, GetCopy { key: text("user:123"), copies: 0x1122_3344 }.into()),
        ("keep copies", cache, KeepCopies { group: 2, copies: 0x1122_3344, number: 41 }.into()),
        ("drop copies", cache, DropCopies { group: 2, copies: 0x1122_3344, notice: 17 }.into()),
        ("write back", cache, WriteBack { key: text("user:123") }.into()),
        ("write back all", cache, WriteBackAll { group: 2 }.into()),
    ];
    let list = of_the_cluster(none, cache)
        .into_iter()
        .chain(list)
        .chain(of_level_4(cache))
        .chain(reshapes())
        .chain(locks::requests(HEADER, cache))
        .chain(of_queues());
    list.map(|(name, header, request)| (name.to_string(), header, request)).collect()
}

fn of_the_cluster(none: RequestHeader, cache: RequestHeader) -> Vec<(&'static str, RequestHeader, Request)> {
    vec![
        ("status", none, Status {}.into()),
        ("open session", cache, OpenSession { group: 2, timeout_ms: 0 }.into()),
        ("survey", cache, Survey {}.into()),
        ("examine", cache, Examine {}.into()),
        ("note backup", cache, NoteBackup { every_ms: 21_600_000 }.into()),
        ("keep alive", HEADER, KeepAlive { group: 2 }.into()),
        ("transfer", cache, Transfer { group: 2, node: "node3".into() }.into()),
        ("backup", cache, Backup { group: 2 }.into()),
        ("backup read", cache, BackupRead { backup: 1 << 40, part: 17 }.into()),
        ("list refusals", cache, ListRefusals {}.into()),
        ("backup replica", cache, BackupReplica { group: 2, stale: true }.into()),
        ("show placement", cache, ShowPlacement::default().into()),
        ("hold placement", HEADER, HoldPlacement::new(Some("node2".into()), true).into()),
        ("show timeline", cache, ShowTimeline::new(1_800_000_000_000).into()),
        ("hold moves", cache, HoldMoves { backup: 1 << 40, first_group: 1 }.into()),
        ("drain node", HEADER, DrainNode::new("node2", true).into()),
        (
            "check permissions",
            cache,
            CheckPermissions { needs: vec!["queue:take pay".into()], wants: vec!["queue:look pay".into()] }.into(),
        ),
    ]
}

fn of_queues() -> impl Iterator<Item = (&'static str, RequestHeader, Request)> {
    let older = queue_samples::requests().into_iter().chain(jobs::requests());
    older
        .chain(figures::requests())
        .chain(batches::requests())
        .chain(profiles::requests())
        .chain(topics::requests())
        .chain(history::requests())
        .chain(job_data::requests())
        .chain(children::requests())
        .map(|(name, request)| (name, HEADER, request))
}

/// Changes of the cluster's nodes.
fn reshapes() -> Vec<(&'static str, RequestHeader, Request)> {
    let text = |text: &str| text.to_string();
    vec![
        ("reshape: add", HEADER, Reshape { change: Reshaping::Add(new_node()), at_version: None }.into()),
        (
            "reshape: promote",
            HEADER,
            Reshape { change: Reshaping::Promote(text("node4")), at_version: Some(12) }.into(),
        ),
        (
            "reshape: remove",
            HEADER,
            Reshape { change: Reshaping::Remove { node: text("node2"), force: true }, at_version: None }.into(),
        ),
        (
            "reshape: replace",
            HEADER,
            Reshape { change: Reshaping::Replace { node: text("node3"), by: new_node() }, at_version: Some(u64::MAX) }
                .into(),
        ),
        ("reshape: forget", HEADER, Reshape { change: Reshaping::Forget(text("node3")), at_version: None }.into()),
        ("reshape: upgrade", HEADER, Reshape { change: Reshaping::Upgrade(2), at_version: None }.into()),
    ]
}

answers! {
    let version = Version { epoch: 300, count: 2 };
    let body = Bytes::from_static(b"hello");
    let delivery = Delivery { id: 41, token: 45, deliveries: 1, body, attributes: None, terms: None };
    let got = Got {
        value: Some(Bytes::from_static(b"{\"value\":42}")),
        version,
        state: LineState::S,
        source: Source::LocalCache,
        content_type: "application/json".into(),
    };
    let missing = Got {
        value: None,
        version: Version::default(),
        state: LineState::I,
        source: Source::MainMemory,
        content_type: String::new(),
    };
    let lease = CopyLease { group: 2, number: 41, lease_ms: 396 };
    let away = Error::new(ErrorCode::OwnerAway, "node2 has the newest value and is away").with_hint("node2");
    let part = Bytes::from_static(b"\x00opaque\xff");
    let stands = Some(BackupStands {
        index: 41,
        term: 5,
        stamp_ms: 86_400_000,
        wall_ms: 1_800_000_000_000,
        voters: vec!["node1".into(), "node3.00000000000000af".into()],
        learners: Vec::new(),
        last_move: None,
    });
    let refusal = RefusalView {
        at_ms: 1_800_000_000_000,
        identity: "billing".into(),
        need: "queue:take 'orders'".into(),
        times: 3,
        refused: true,
    };
    let older = vec![OlderNode { node: "node2".into(), version: "0.1.1".into() }];
    [
        ("answer to status", Response::Status(status())),
        ("answer to open session", Response::OpenSession(SessionOpened { session: 1_000, timeout_ms: 60_000 })),
        ("answer to keep alive", Response::KeepAlive(Kept {})),
        ("answer to reshape", Response::Reshape(Reshaped { version: 12 })),
        ("answer to transfer", Response::Transfer(Transferring {})),
        ("answer to backup", Response::Backup(BackupBegun { backup: 1 << 40, index: 41 })),
        ("answer to backup read", Response::BackupRead(BackupPart { bytes: part, stands: None })),
        ("answer to backup read, the last", Response::BackupRead(BackupPart { bytes: Bytes::new(), stands })),
        ("answer to list refusals", Response::ListRefusals(RefusalsListed { refusals: vec![refusal] })),
        ("answer to backup replica", Response::BackupReplica(BackupBegun { backup: 1 << 40, index: 39 })),
        ("answer to survey", Response::Survey(Surveyed { nodes: vec![status()], older })),
        ("answer to examine", Response::Examine(Examined { vitals: "{}".into() })),
        ("answer to note backup", Response::NoteBackup(BackupNoted {})),
        ("answer to show placement", Response::ShowPlacement(placement())),
        ("answer to hold placement", Response::HoldPlacement(Reshaped { version: 12 })),
        ("answer to drain node", Response::DrainNode(Reshaped { version: 12 })),
("answer to check permissions", Response::CheckPermissions(permissions_checked())),
        ("answer to show timeline", Response::ShowTimeline(timeline())),
        ("answer to hold moves", Response::HoldMoves(MovesHeld { indexes: vec![41, 7, 39] })),
        ("answer to inspect", Response::Inspect(Inspected { client: "c1".into(), token: 99 })),
        ("answer to inspect, not held", Response::Inspect(Inspected { client: String::new(), token: 0 })),
        ("answer to enqueue", Response::Enqueue(queue_samples::enqueued())),
        ("answer to enqueue, repeated", Response::Enqueue(Enqueued { id: 41, ..Enqueued::default() })),
        ("answer to dequeue", Response::Dequeue(Dequeued { deliveries: vec![delivery] })),
        ("answer to dequeue, empty", Response::Dequeue(Dequeued { deliveries: vec![] })),
        ("answer to ack", Response::Ack(Acked { id: 41 })),
        (
            "answer to acquire",
            Response::Acquire(Granted { token: 1 << 48 | 99, lease_ms: 10_000, ..Granted::default() }),
        ),
        ("answer to release", Response::Release(Released { was_held: true, ..Released::default() })),
        ("answer to release, not held", Response::Release(Released { was_held: false, ..Released::default() })),
        ("answer to renew", Response::Renew(Granted { token: 99, lease_ms: 10_000, ..Granted::default() })),
        ("answer to get", Response::Get(got.clone())),
        ("answer to add", Response::Add(Added { sum: -3, version })),
        ("answer to add expiring", Response::AddExpiring(Added { sum: 1, version })),
        ("answer to get or fill, there", Response::GetOrFill(Filling::found(got.clone()))),
        ("answer to get or fill, to be filled", Response::GetOrFill(Filling::yours(5 << 32 | 7))),
        ("answer to multi-get", Response::MultiGet(MultiGot { results: vec![Ok(got.clone()), Err(away.clone())] })),
        ("answer to write keys", Response::WriteKeys(KeysWritten { results: vec![Ok(Written { version }), Err(away.clone())] })),
        ("answer to multi-put", Response::MultiPut(MultiWritten { results: vec![Ok(Written { version }), Err(away)] })),
        ("answer to list keys", Response::ListKeys(Keys { keys: vec!["a".into(), "b".into()], more: true })),
        ("answer to explain", Response::Explain(explained(version))),
        ("answer to explain, nothing known", Response::Explain(Explained::default())),
        ("answer to evacuate", Response::Evacuate(Evacuated { keys: 3 })),
        ("answer to get copy", Response::GetCopy(CopyGot { got: got.clone(), lease: Some(lease) })),
        ("answer to get copy: not to be kept", Response::GetCopy(CopyGot { got, lease: None })),
        ("answer to keep copies", Response::KeepCopies(CopiesKept { lease: Some(lease) })),
        ("answer to keep copies: over", Response::KeepCopies(CopiesKept { lease: None })),
        ("answer to report copies", Response::ReportCopies(CopiesReported {})),
        ("answer to get ttl", Response::GetTtl(TtlGot { version: Some(version), ttl_ms: 59_000, ephemeral: false })),
        ("answer to set ttl", Response::SetTtl(Written { version })),
        ("answer to put ephemeral", Response::PutEphemeral(Written { version })),
        ("answer to list owners away", Response::ListOwnersAway(OwnersAway::new(vec![OwnerAway::new("node2", 7, vec!["a".into()])]))),
        ("answer to release keys", Response::ReleaseKeys(Evacuated { keys: 7 })),
        ("answer to leave redis", Response::LeaveRedis(LeaveProgress::new(true, 7, 900))),
        ("answer to watch prefix", Response::WatchPrefix(PrefixWatched::new(vec!["hosts/a".into()], 77))),
        ("answer to read versions", Response::ReadVersions(VersionsRead::new(vec![Some(Version::default()), None]))),
        ("answer to write key", Response::WriteKey(KeyWritten::new(Version { epoch: 7, count: 2 }, Some(3)))),
        ("answer to watch key", Response::WatchKey(KeyWatched { changed: None })),
        ("answer to drop copies", Response::DropCopies(CopiesDropped {})),
        ("answer to end fills", Response::EndFills(Keys { keys: vec!["a".into()], more: false })),
        ("answer to delete prefix", Response::DeletePrefix(DeletedPrefix { deleted: 2 })),
        ("answer to get, no such key", Response::Get(missing)),
        ("answer to put", Response::Put(Written { version })),
        ("answer to delete", Response::Delete(Written { version: Version { epoch: u64::MAX, count: u64::MAX } })),
        ("answer to write back", Response::WriteBack(WrittenBack { state: LineState::E })),
        ("answer to write back all", Response::WriteBackAll(AllWrittenBack { lines: 3 })),
        ("answer to write back, modified again", Response::WriteBack(WrittenBack { state: LineState::M })),
    ]
}

fn explained(version: Version) -> Explained {
    let transition = Transition { ago_ms: 120, from: "I".into(), to: "M".into(), why: "Owned".into() };
    let home = HomeView {
        version: Some(version),
        bytes: 12,
        writer: "node1".into(),
        owner: "node1".into(),
        owner_present: true,
        sharers: vec!["node3".into()],
        busy: "a read of node2 waits for the value that node1 has".into(),
        waiting: 1,
        expires_in_ms: 0,
        filling: 0,
        in_redis: false,
    };
    Explained {
        node: "node1".into(),
        group: 2,
        state: "M".into(),
        version: Some(version),
        dirty: true,
        waiting: 0,
        lease_ms: 870,
        transitions: vec![transition],
        home: Some(Box::new(home)),
    }
}

fn new_node() -> NewNode {
    NewNode {
        node: "node4".into(),
        incarnation: 0x99aa_bbcc_ddee_ff00,
        client: "127.0.0.1:4104".into(),
        peer: "127.0.0.1:4204".into(),
        http: "127.0.0.1:9003".into(),
    }
}

fn near_limit() -> trine_protocol::cluster::NearLimit {
    let (table, identity) = ("fences".into(), "billing".into());
    trine_protocol::cluster::NearLimit { group: 2, table, identity, used: 24_000, max: 25_000 }
}

fn status() -> NodeStatus {
    let node = |number: u16| NodeAddresses {
        incarnation: number.into(),
        node: format!("node{number}"),
        client: format!("127.0.0.1:{}", 4100 + number),
        http: format!("127.0.0.1:{}", 8999 + number),
        peer: format!("127.0.0.1:{}", 4200 + number),
        standing: if number == 1 { NodeStanding::Voter } else { NodeStanding::Learner },
    };
    let group = |group, role, leader: Option<&str>, ready| GroupStatus {
        group,
        role,
        term: 5,
        voted_for: leader.map(Into::into),
        leader: leader.map(Into::into),
        last_index: 1_000_000,
        commit_index: 999_999,
        applied_index: 999_998,
        bus_lease: ready,
        ready,
        why_not_ready: if ready { String::new() } else { "no leader".into() },
        voters: vec!["node1".into(), "node3.00000000000000af".into()],
        learners: if ready { vec!["node2".into()] } else { Vec::new() },
        change: if ready { "node2 to catch up".into() } else { String::new() },
        full: String::new(),
    };
    NodeStatus {
        node: "node1".into(),
        cluster_id: 0xfeed,
        incarnation: 0x99aa_bbcc_ddee_ff00,
        version: "0.1.0".into(),
        uptime_ms: 86_400_000,
        nodes: vec![node(1), node(2)],
        groups: vec![
            group(0, Role::Leader, Some("node1"), true),
            group(1, Role::Follower, Some("node2"), true),
            group(2, Role::Candidate, None, false),
            group(3, Role::Outside, None, false),
        ],
        nodes_version: 12,
        outside: String::new(),
        level: 2,
        build: Build { level_min: 1, level_max: 2, version: "0.1.1".into() },
        near_limits: vec![near_limit()],
        security: Box::new(trine_protocol::cluster::Security {
            warning: String::new(),
            access_digest: "sha256:9f".into(),
            has_certificate: true,
            plain_peers: 1,
            notices: Vec::new(),
        }),
    }
}

fn of_level_4(cache: RequestHeader) -> Vec<(&'static str, RequestHeader, Request)> {
    let text = |text: &str| text.to_string();
    let ends_with = trine_protocol::lock::IfToken { lock: "{hosts}a".into(), token: 99 };
    let put = PutEphemeral { key: "{hosts}a".into(), value: "10.0.0.1".into(), ends_with, ..PutEphemeral::default() };
    let update = Put { key: text("user:123"), value: "Ada".into(), ..Put::default() };
    vec![
        (
            "report copies",
            cache,
            ReportCopies { group: 2, copies: 0x1122_3344, keys: vec![text("a")], found: 90, missing: 10 }.into(),
        ),
        ("get ttl", cache, GetTtl { key: text("user:123") }.into()),
        ("set ttl", cache, SetTtl { key: text("user:123"), ttl_ms: 60_000, ..SetTtl::default() }.into()),
        ("put ephemeral", cache, put.into()),
        ("list owners away", cache, ListOwnersAway::new(2, true).into()),
        ("release keys", cache, ReleaseKeys::new(2, "node2", 41).into()),
        ("leave redis: measure", cache, LeaveRedis::new(2, LeaveStep::Measure).into()),
        ("leave redis: copy", cache, LeaveRedis::new(2, LeaveStep::Copy).into()),
        ("leave redis: give up", cache, LeaveRedis::new(2, LeaveStep::GiveUp).into()),
        ("watch prefix", cache, WatchPrefix::new("hosts/", Some(76), 0).into()),
        ("read versions", cache, ReadVersions::new(2, vec!["hosts/a".into(), "hosts/b".into()]).into()),
        ("write key", cache, WriteKey::put(update).write_back().into()),
        (
            "write key that keeps the ttl",
            cache,
            WriteKey::put(Put { key: text("a"), ..Put::default() }).keep_ttl().into(),
        ),
        ("watch key", cache, WatchKey { key: text("user:123"), seen: None, wait_ms: 10_000 }.into()),
    ]
}

fn placement() -> PlacementShown {
    let mut node = PlacedNode::default();
    (node.node, node.zone, node.replicas, node.leads) = ("node1".into(), "a".into(), 2, 1);
    let mut group = PlacedGroup::default();
    (group.voters, group.missing_copies, group.critical_zones) = (vec!["node1".into()], 2, vec!["a".into()]);
    let mut moving = ReplicaMove::default();
    (moving.from_node, moving.to_node, moving.reason) = ("node2".into(), "node4".into(), "repair".into());
    let mut shown = PlacementShown::default();
    (shown.state, shown.nodes, shown.groups) = ("active".into(), vec![node], vec![group]);
    (shown.moving, shown.planned) = (Some(Box::new(moving.clone())), vec![moving]);
    shown
}

fn timeline() -> Timeline {
    let (at_ms, sentence) = (1_800_000_000_000, "node2 has started".into());
    let samples = vec![ClusterSample { at_ms, sent: 20, queue: 60, median_us: 900, ..ClusterSample::default() }];
    let events = vec![ClusterEvent { at_ms, kind: "start".into(), node: "node2".into(), sentence }];
    Timeline { every_ms: 5_000, samples, events }
}

fn permissions_checked() -> PermissionsChecked {
    PermissionsChecked {
        identity: "shop".into(),
        missing: vec!["queue:take pay".into()],
        warnings: vec!["a certificate ends soon".into()],
    }
}

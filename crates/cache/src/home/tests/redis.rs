//! A home's commands to Redis, and their timing.

use trine_primitives::record::prefix;
use trine_protocol::cache::OnlyIf;

use super::*;
use crate::Expires;
use crate::home::redis::FETCHES_MAX;
use crate::memory::{BLOB_BYTES_MIN, RedisStage};

/// A home whose values are in Redis, and node 1 with a lease.
fn with_redis() -> (Scene, LeaseTag) {
    let mut scene = Scene::new();
    scene.redis = RedisStatus::Ready;
    let stages = [RedisStage::Unused, RedisStage::Unreached, RedisStage::Importing, RedisStage::InUse];
    for pair in stages.windows(2) {
        apply(&mut scene, Command::ChangeRedisStage { from: pair[0], to: pair[1] });
    }
    let tag = scene.registers(1).expect("a lease");
    (scene, tag)
}

/// The log has a command of an earlier home.
fn apply(scene: &mut Scene, command: Command) -> Version {
    scene.apply(&Proposal { key: String::new(), transaction: 0, command, write: None });
    Version { epoch: scene.index, count: 0 }
}

/// The log has a value that Redis lacks, or a deletion.
fn lacking(scene: &mut Scene, key: &str, value: Option<&'static str>, expires: Expires) -> Version {
    let write = WriteId { session: 1, sequence: scene.index };
    let own = Own::refusal(key.into(), NodeId::numbered(1), LIFE, write);
    apply(scene, Command::Own(Own { value: value.map(Into::into), expires, through: true, refused: false, ..own }))
}

fn ticks(scene: &mut Scene) -> Vec<RedisCall> {
    scene.act(scene.leader(), Home::tick).redis
}

fn stores(scene: &mut Scene) -> Vec<(String, Version)> {
    let store = |call| match call {
        RedisCall::Store { key, value, .. } => (key, value.version),
        other => panic!("{other:?}"),
    };
    ticks(scene).into_iter().map(store).collect()
}

fn answers(scene: &mut Scene, answer: RedisAnswer) -> HomeOut {
    scene.act(scene.leader(), |home, turn| home.redis_answered(turn, answer))
}

fn stored(scene: &mut Scene, version: Version) -> Vec<Proposal> {
    answers(scene, RedisAnswer::Stored { key: "k".into(), version, result: Ok(()) }).propose
}

/// Redis stores a value, and the log hears of it.
fn is_flushed(scene: &mut Scene, version: Version) {
    assert_eq!(stores(scene), [("k".to_owned(), version)]);
    let proposed = stored(scene, version);
    scene.commit(&proposed[0]);
}

/// Node 1 reads, or the home compares copies: what Redis is asked, the ticket first.
fn fetch(calls: &[RedisCall]) -> (u64, Version) {
    let [RedisCall::Fetch { ticket, version, .. }] = calls else { panic!("{calls:?}") };
    (*ticket, *version)
}

fn reads_redis(scene: &mut Scene, request: u64, tag: LeaseTag) -> (u64, Version) {
    let read = ToHome::BusRd { request, key: "k".into(), tag };
    let out = scene.act(scene.leader(), |home, turn| home.handle(turn, NodeId::numbered(1), read));
    fetch(&out.redis)
}

fn fetched(scene: &mut Scene, ticket: u64, value: &'static str, version: Version) -> Vec<ToNode> {
    let fetched = Fetched {
        value: Versioned::new(version, Some(value.into())),
        has_version: true,
        lifetime: Lifetime::Unlimited,
    };
    let out = answers(scene, RedisAnswer::Fetched { ticket, key: "k".into(), result: Ok(fetched) });
    out.to_node.into_iter().map(|(_, message)| message).collect()
}

#[test]
fn of_one_key_one_value_is_on_its_way_to_redis_at_a_time() {
    let (mut scene, _) = with_redis();
    let first = lacking(&mut scene, "k", Some("first"), Expires::Never);
    assert_eq!(stores(&mut scene), [("k".to_owned(), first)]);
    let proposed = stored(&mut scene, first);
    assert!(matches!(&proposed[..], [Proposal { command: Command::Flushed(_), .. }]), "{proposed:?}");
    // The log has no room for the word of it: Redis is told again, and a newer value waits for that.
    scene.act(scene.leader(), |home, turn| home.rejected(turn, &proposed[0]));
    assert_eq!(stores(&mut scene), [("k".to_owned(), first)]);
    let second = lacking(&mut scene, "k", Some("second"), Expires::Never);
    scene.hears(&proposed[0], Committed::Applied(Applied::Void));
    assert_eq!(stores(&mut scene), [], "the older one may still be on its way");
    stored(&mut scene, first);
    scene.hears(&proposed[0], Committed::Applied(Applied::Void));
    assert_eq!(stores(&mut scene), [("k".to_owned(), second)]);
}

#[test]
fn an_outside_write_before_the_log_forgets_the_key_reaches_the_copies_made_meanwhile() {
    let (mut scene, tag) = with_redis();
    let version = lacking(&mut scene, "k", Some("ours"), Expires::Never);
    assert_eq!(stores(&mut scene).len(), 1);
    let proposed = stored(&mut scene, version);
    answers(&mut scene, RedisAnswer::Outside(vec!["k".into()]));
    let said = reads(&mut scene, 2, tag);
    assert!(matches!(&said[..], [ToNode::Filled { value, .. }] if value.version == version), "from the log: {said:?}");
    scene.commit(&proposed[0]);
    let (ticket, other) = fetch(&ticks(&mut scene));
    let said = fetched(&mut scene, ticket, "theirs", other);
    assert!(matches!(&said[..], [ToNode::SnoopInv { .. }]), "{said:?}");
}

#[test]
fn a_read_that_finds_an_outside_write_drops_the_older_copies_first() {
    let (mut scene, tag) = with_redis();
    let (ticket, version) = reads_redis(&mut scene, 2, tag);
    fetched(&mut scene, ticket, "old", version);
    let (ticket, version) = reads_redis(&mut scene, 3, tag);
    let said = fetched(&mut scene, ticket, "new", version);
    assert!(matches!(&said[..], [ToNode::SnoopInv { .. }]), "{said:?}");
}

#[test]
fn each_value_from_outside_gets_a_version_of_its_own_and_a_swap_over_another_one_is_refused() {
    let (mut scene, tag) = with_redis();
    let (ticket, first) = reads_redis(&mut scene, 2, tag);
    let said = fetched(&mut scene, ticket, "10", first);
    assert!(matches!(&said[..], [ToNode::Filled { value, .. }] if value.version == first), "{said:?}");
    let mutation = Mutation { only_if: OnlyIf::Version(first), ..Mutation::put("9".into()) };
    let (key, write) = ("k".to_owned(), WriteId { session: 1, sequence: 3 });
    let swap =
        ToHome::BusRdX { request: 3, write, acked_below: 0, key, mutation, held: LineState::I, tag, again: false };
    let out = scene.act(scene.leader(), |home, turn| home.handle(turn, NodeId::numbered(1), swap));
    let (ticket, second) = fetch(&out.redis);
    assert!(second > first, "nothing was written to the log in between");
    let said = fetched(&mut scene, ticket, "3", second);
    let [ToNode::WriteFailed { error, .. }] = &said[..] else { panic!("{said:?}") };
    assert_eq!((error.code, error.hint.as_str()), (ErrorCode::ConditionFailed, second.to_string().as_str()));
}

#[test]
fn a_value_that_expires_may_be_replaced_from_outside_and_only_our_own_is_deleted() {
    let (mut scene, tag) = with_redis();
    let version = lacking(&mut scene, "k", Some("ours"), Expires::In(50));
    is_flushed(&mut scene, version);
    let (ticket, other) = reads_redis(&mut scene, 2, tag);
    let said = fetched(&mut scene, ticket, "ours", version);
    assert!(matches!(&said[..], [ToNode::Filled { value, .. }] if value.expires_ms == 50), "{said:?}");
    let out = answers(&mut scene, RedisAnswer::Outside(vec!["k".into()]));
    let (ticket, _) = fetch(&out.redis);
    fetched(&mut scene, ticket, "theirs", other);
    scene.now_us += Config::default().home_lease_us();
    ticks(&mut scene);

    let out = scene.act(LeaderView { clocks: Clocks::default().after(50), ..scene.leader() }, Home::tick);
    let [RedisCall::Expire { ticket, version: expired, .. }] = out.redis[..] else { panic!("{:?}", out.redis) };
    assert_eq!(expired, version, "Redis checks whether it still has this one");
    let out = answers(&mut scene, RedisAnswer::Expired { ticket, key: "k".into(), result: Ok(()) });
    assert!(matches!(&out.propose[..], [Proposal { command: Command::DropReminder(_), .. }]), "{:?}", out.propose);
    let applied = scene.apply(&out.propose[0]);
    let out =
        scene.act(scene.leader(), |home, turn| home.committed(turn, &out.propose[0], Committed::Applied(applied)));
    assert!(out.redis.is_empty() && out.propose.is_empty(), "no deletion follows: {:?} {:?}", out.redis, out.propose);
    assert!(scene.memory.cell("k").is_none());
}

#[test]
fn refused_values_hold_up_neither_deletions_nor_each_other() {
    let (mut scene, _) = with_redis();
    let values: Vec<Version> =
        (0..300).map(|n| lacking(&mut scene, &format!("v{n:03}"), Some("v"), Expires::Never)).collect();
    let refuse = |scene: &mut Scene, sent: Vec<(String, Version)>, refusal| {
        let mut more = Vec::new();
        for (key, version) in sent {
            let out = answers(scene, RedisAnswer::Stored { key, version, result: Err(refusal) });
            more.extend(out.redis.into_iter().map(|call| match call {
                RedisCall::Store { key, value, .. } => (key, value.version),
                other => panic!("{other:?}"),
            }));
        }
        more
    };
    let sent = stores(&mut scene);
    assert_eq!(refuse(&mut scene, sent, StoreRefusal::Full), [], "it is full, so nothing follows at once");
    let deleted = lacking(&mut scene, "gone", None, Expires::Never);
    assert_eq!(stores(&mut scene), [("gone".to_owned(), deleted)]);
    // Each key is refused for itself: the others have their turn, once.
    scene.now_us += 5 * Config::default().retry_us;
    let (mut seen, mut sent) = (BTreeSet::new(), stores(&mut scene));
    while !sent.is_empty() {
        seen.extend(sent.iter().map(|(_, version)| *version));
        sent = refuse(&mut scene, sent, StoreRefusal::Key);
    }
    assert!(seen.contains(values.last().expect("many")), "{} were sent", seen.len());
    assert_eq!(stores(&mut scene), [], "it rests before it begins again");
    scene.now_us += 5 * Config::default().retry_us;
    assert_eq!(stores(&mut scene)[0].1, values[0]);
}

#[test]
fn what_redis_had_expires_in_a_group_without_it() {
    let (mut scene, _) = with_redis();
    let version = lacking(&mut scene, "k", Some("ours"), Expires::In(50));
    is_flushed(&mut scene, version);
    // A new cluster gets the cells of a backup, and may have no Redis.
    let mut restored = Memory::default();
    for (key, value) in scene.memory.records().iter().filter(|(key, _)| key[0] == prefix::CACHE) {
        restored.restore(key, value).expect("our own record");
    }
    restored.advance(scene.index);
    (scene.memory, scene.redis) = (restored, RedisStatus::None);
    scene.now_us += Config::default().home_lease_us();
    ticks(&mut scene);
    let out = scene.act(LeaderView { clocks: Clocks::default().after(50), ..scene.leader() }, Home::tick);
    assert!(matches!(&out.propose[..], [Proposal { command: Command::Remove(_), .. }]), "{:?}", out.propose);
}

#[test]
fn silence_takes_the_copies_and_leaves_what_is_on_its_way() {
    let (mut scene, tag) = with_redis();
    let (ticket, version) = reads_redis(&mut scene, 2, tag);
    fetched(&mut scene, ticket, "theirs", version);
    let other = lacking(&mut scene, "other", Some("v"), Expires::Never);
    assert_eq!(stores(&mut scene), [("other".to_owned(), other)]);
    scene.redis = RedisStatus::Away;
    let out = answers(&mut scene, RedisAnswer::All);
    assert!(matches!(&out.to_node[..], [(_, ToNode::SnoopInv { .. })]), "{:?}", out.to_node);
    let late = RedisAnswer::Stored { key: "other".into(), version: other, result: Ok(()) };
    assert_eq!(answers(&mut scene, late).propose.len(), 1, "Redis has it");
}

#[test]
fn copies_that_cannot_be_compared_at_once_go() {
    let (mut scene, tag) = with_redis();
    let keys = FETCHES_MAX + 2;
    for request in 2..keys as u64 + 2 {
        let read = ToHome::BusRd { request, key: format!("k{request}"), tag };
        let out = scene.act(scene.leader(), |home, turn| home.handle(turn, NodeId::numbered(1), read));
        let [RedisCall::Fetch { ticket, key, version, .. }] = &out.redis[..] else { panic!("{:?}", out.redis) };
        let fetched = Fetched {
            value: Versioned::new(*version, Some("v".into())),
            has_version: true,
            lifetime: Lifetime::Unlimited,
        };
        let (ticket, key) = (*ticket, key.clone());
        answers(&mut scene, RedisAnswer::Fetched { ticket, key, result: Ok(fetched) });
    }
    let out = answers(&mut scene, RedisAnswer::All);
    assert_eq!((out.redis.len(), out.to_node.len()), (FETCHES_MAX, 2), "fetches, and copies to drop");
}

#[test]
fn a_copy_of_a_blob_is_not_taken_for_an_empty_one_once_redis_has_the_value() {
    static LARGE: [u8; BLOB_BYTES_MIN] = [b'x'; BLOB_BYTES_MIN];
    let mut scene = Scene::new();
    scene.memory.begin_entry(0, true);
    let version = lacking(&mut scene, "k", std::str::from_utf8(&LARGE).ok(), Expires::Never);
    assert!(scene.memory.blob("k").is_some());
    scene.redis = RedisStatus::Ready;
    apply(&mut scene, Command::UseRedis);
    let tag = scene.registers(1).expect("a lease");
    assert!(matches!(&reads(&mut scene, 2, tag)[..], [ToNode::Filled { .. }]));
    is_flushed(&mut scene, version);
    let (said, _) = scene.says(ToHome::Audit { request: 3, key: "k".into(), tag }, true);
    assert_eq!(said, [ToNode::Audited { request: 3, tag, newest: version, checksum: None }]);
}

#[test]
fn a_value_that_expires_during_its_fetch_is_not_served() {
    let (mut scene, tag) = with_redis();
    let version = lacking(&mut scene, "k", Some("v"), Expires::In(50));
    is_flushed(&mut scene, version);
    let (ticket, _) = reads_redis(&mut scene, 1, tag);
    scene.clocks = Clocks::default().after(50);
    assert_eq!(fetched(&mut scene, ticket, "v", version), []);
}

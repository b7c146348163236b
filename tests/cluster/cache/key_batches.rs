//! Batches of cache writes: one entry a group, no owner and no old copy afterwards, and each write done once.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU32, Ordering};

use trine_protocol::cache::{Delete, KeyWrite, OnlyIf, Put, WriteKeys, Written};
use trine_protocol::client::Client;
use trine_protocol::error::Outcome;
use trine_protocol::lock::IfToken;
use trine_protocol::operations::ask;
use trine_protocol::{Error, ErrorCode};
use trine_testkit::clients::name_where;
use trine_testkit::cluster::{Cluster, GROUPS, others};
use trine_testkit::redis::Redis;
use trine_testkit::sandbox::Sandbox;
use trine_testkit::wait::{self, PATIENCE};

use crate::TRINE;

fn put_if(key: &str, value: &str, only_if: OnlyIf) -> KeyWrite {
    KeyWrite::Put(Put { key: key.into(), value: value.to_owned().into(), only_if, ..Put::default() })
}

fn put(key: &str, value: &str) -> KeyWrite {
    put_if(key, value, OnlyIf::Anything)
}

fn delete(key: &str) -> KeyWrite {
    KeyWrite::Delete(Delete { key: key.into(), ..Delete::default() })
}

/// The error of each write.
async fn each(client: &Client, writes: Vec<KeyWrite>) -> Vec<Option<ErrorCode>> {
    let results = client.write_keys(writes).await.expect("an answer").results;
    results.into_iter().map(|result| result.err().map(|error| error.code)).collect()
}

async fn atomic(client: &Client, writes: Vec<KeyWrite>) -> Result<Vec<Result<Written, Error>>, ErrorCode> {
    let written = ask(client, WriteKeys { writes, atomic: true, evictable: false }).await;
    written.map(|written| written.results).map_err(|error| error.code)
}

/// The values of keys, with "-" for a missing one.
async fn values(client: &Client, keys: &[impl AsRef<str>]) -> Vec<String> {
    let got = client.multi_get(keys.iter().map(|key| key.as_ref().to_owned()).collect()).await.expect("an answer");
    let values = got.results.into_iter().map(|got| got.expect("a read").value.unwrap_or("-".into()));
    values.map(|value| String::from_utf8_lossy(&value).into_owned()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_batch_of_keys_takes_one_entry_a_group_and_leaves_no_owner_and_no_old_copy() {
    let cluster = Cluster::start_writing_back(TRINE).await;
    let clients = cluster.sandbox.clients().await;
    let keys: Vec<String> = (0..250).map(|number| format!("key:{number}")).collect();
    let near = clients[2].near_cache(1024 * 1024);
    // Some keys have copies on all nodes and in a client, which also keeps absences. Others have a dirty line.
    for key in &keys[..10] {
        clients[0].put(key, "shared").await.unwrap();
    }
    for client in &clients {
        values(client, &keys[..20]).await;
    }
    for key in &keys[20..30] {
        clients[1].put(key, "owned").await.unwrap();
    }
    for key in &keys[..20] {
        near.get(key).await.unwrap();
    }
    for key in &keys[20..30] {
        clients[1].put(key, "dirty").await.unwrap();
    }
    let results = clients[0].write_keys(keys.iter().map(|key| put(key, key)).collect()).await.unwrap().results;
    for key in &keys[..20] {
        assert_eq!(near.get(key).await.unwrap().value.unwrap(), key);
    }
    // The epoch of a version is the index of its entry.
    let entry = |(key, written): (&String, Result<Written, Error>)| {
        (clients[0].ring().group_of_key(key), written.unwrap().version.epoch)
    };
    assert_eq!(keys.iter().zip(results).map(entry).collect::<BTreeSet<_>>().len(), GROUPS as usize);
    for key in &keys[15..35] {
        let home = wait::until("the view of the home", PATIENCE, async || {
            let leader = cluster.sandbox.leader(clients[0].ring().group_of_key(key)).await;
            clients[leader - 1].explain(key).await.ok()?.home
        });
        assert_eq!(home.await.owner, "", "{key}");
    }
    for client in &clients {
        assert_eq!(values(client, &keys).await, keys);
    }
    assert_eq!(each(&clients[1], keys.iter().map(|key| delete(key)).collect()).await, [None; 250]);
    assert_eq!(near.get(&keys[0]).await.unwrap().value, None);
    for client in &clients {
        assert_eq!(values(client, &keys).await, ["-"; 250]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_write_of_a_batch_is_judged_by_itself_unless_the_batch_is_atomic() {
    use ErrorCode::{ConditionFailed, InvalidArgument, LockNotHeld, NotColocated, StaleFill};
    let cluster = Cluster::start_writing_back(TRINE).await;
    let clients = cluster.sandbox.clients().await;
    let (client, reader) = (&clients[0], &clients[1]);
    // The newest version is only on the node that owns the key.
    let old = reader.put("{t}a", "1").await.unwrap().version;
    let newest = reader.put("{t}a", "2").await.unwrap().version;
    let grant =
        IfToken { lock: "{t}lock".into(), token: client.acquire("{t}lock", "me", 600_000).await.unwrap().token };
    let right = reader.get_or_fill("{t}f", 60_000).await.unwrap().token;
    let with = |key: &str, fill: u64, if_token: Option<&IfToken>| {
        KeyWrite::Put(Put { key: key.into(), value: "w".into(), fill, if_token: if_token.cloned(), ..Put::default() })
    };
    let elsewhere = name_where("far", |key| client.ring().group_of_key(key) != client.ring().group_of_key("{t}a"));
    let writes = vec![
        put_if("{t}a", "3", OnlyIf::Version(newest)),
        put_if("b", "1", OnlyIf::Present),
        put_if("c", "1", OnlyIf::Absent),
        with("{t}d", 0, Some(&grant)),
        with("{t}e", right, None),
        with("{t}f", right, None),
        with(&elsewhere, 0, Some(&grant)),
    ];
    let expected = [None, Some(ConditionFailed), None, None, Some(StaleFill), None, Some(NotColocated)];
    assert_eq!(each(client, writes).await, expected);
    let keys = ["{t}a", "b", "c", "{t}d", "{t}e", "{t}f"];
    assert_eq!(values(reader, &keys).await, ["3", "-", "1", "w", "-", "w"]);

    let again = |value| put_if("c", value, OnlyIf::Absent);
    let writes = vec![again("2"), delete("c"), put("b", "1"), again("3"), again("4"), put("b", "2")];
    assert_eq!(each(client, writes).await, [Some(ConditionFailed), None, None, None, Some(ConditionFailed), None]);
    assert_eq!(values(reader, &["b", "c"]).await, ["2", "3"], "the writes of a key keep their order");

    client.release("{t}lock", "me", grant.token).await.unwrap();
    for (last, code) in [
        (put_if("{t}a", "4", OnlyIf::Version(old)), ConditionFailed),
        (with("{t}a", 0, Some(&grant)), LockNotHeld),
        (put("{t}e", "2"), InvalidArgument),
        (put(&elsewhere, "1"), NotColocated),
    ] {
        assert_eq!(atomic(client, vec![delete("{t}d"), put("{t}e", "1"), last]).await, Err(code));
    }
    assert_eq!(values(reader, &["{t}a", "{t}d", "{t}e"]).await, ["3", "w", "-"]);
    let writes = vec![delete("{t}d"), put("{t}e", "1"), put_if("{t}a", "4", OnlyIf::Present)];
    assert!(atomic(client, writes).await.unwrap().iter().all(Result::is_ok));
    assert_eq!(values(reader, &["{t}a", "{t}d", "{t}e"]).await, ["4", "-", "1"]);
}

/// Writes keys that must be absent, so a write that is done twice fails. Returns those that are acknowledged.
async fn write_new_keys(client: &Client, round: u32) -> Vec<String> {
    let keys: Vec<String> = (0..100).map(|number| format!("{round}:{number}")).collect();
    let writes = keys.iter().map(|key| put_if(key, key, OnlyIf::Absent)).collect();
    let results = client.write_keys(writes).await.map_or_else(|error| vec![Err(error)], |written| written.results);
    for error in results.iter().filter_map(|result| result.as_ref().err()) {
        assert_ne!(error.code.outcome(), Outcome::Refused, "{error}");
    }
    keys.into_iter().zip(results).filter(|(_, result)| result.is_ok()).map(|(key, _)| key).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn batches_of_keys_outlive_their_leader_and_an_atomic_one_is_never_seen_in_part() {
    const ROUNDS: u32 = 60;
    let mut cluster = Cluster::start_in(Sandbox::busy(TRINE), &[]).await;
    let together: Vec<String> = (0..20).map(|number| format!("{{t}}{number}")).collect();
    let group = cluster.sandbox.client(1).await.ring().group_of_key(&together[0]);
    let leader = cluster.sandbox.leader(group).await;
    let survivors = others(leader);
    let first_is_leader = cluster.sandbox.patient_client(&[leader, survivors[0], survivors[1]]).await;
    let writer = cluster.sandbox.patient_client(&survivors[..1]).await;
    let reader = cluster.sandbox.patient_client(&survivors[1..]).await;
    let rounds = AtomicU32::new(0);
    let new_keys = async {
        let mut acknowledged = Vec::new();
        for round in 0..ROUNDS {
            acknowledged.extend(write_new_keys(&writer, round).await);
        }
        acknowledged
    };
    let atomic_ones = async {
        for round in 1..=ROUNDS {
            let writes = || together.iter().map(|key| put(key, &format!("{round:03}"))).collect();
            wait::until("an atomic batch", PATIENCE, async || atomic(&writer, writes()).await.ok()).await;
            rounds.store(round, Ordering::Relaxed);
        }
    };
    let reads = async {
        let mut newest = None;
        for key in together.iter().cycle().step_by(7).take_while(|_| rounds.load(Ordering::Relaxed) < ROUNDS) {
            if let Ok(got) = reader.get(key).await {
                assert!(got.value >= newest, "{key} has {:?} after another had {newest:?}", got.value);
                newest = got.value;
            }
        }
    };
    let fault = async {
        wait::until("the first batches", PATIENCE, async || (rounds.load(Ordering::Relaxed) >= 5).then_some(())).await;
        cluster.node(leader).kill();
    };
    let (acknowledged, (), (), ()) = tokio::join!(new_keys, atomic_ones, reads, fault);
    assert!(acknowledged.len() >= 100 * (ROUNDS as usize - 5), "{} keys", acknowledged.len());
    for keys in acknowledged.chunks(250) {
        assert_eq!(values(&reader, keys).await, keys);
    }
    assert_eq!(values(&reader, &together).await, ["060"; 20]);
    assert_eq!(each(&first_is_leader, vec![put("a", "1"), put("b", "1")]).await, [None; 2], "any node takes a batch");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs redis-server"]
async fn a_batch_of_keys_reaches_redis_and_its_conditions_see_what_only_redis_has() {
    let mut redis = Redis::stopped();
    redis.start();
    for key in ["{t}a", "{t}b", "{t}c"] {
        redis.cli(&["SET", &format!("db:main_memory:{key}"), "outside"]);
    }
    let cluster = Cluster::start_in(Sandbox::new(TRINE), &["--main-memory", &redis.url()]).await;
    let clients = cluster.sandbox.clients().await;
    let keys = ["{t}a", "{t}b", "{t}c", "{t}d", "{t}e"];
    assert_eq!(values(&clients[1], &keys[1..]).await, ["outside", "outside", "-", "-"]);
    let absent = |key| put_if(key, "1", OnlyIf::Absent);
    let writes = vec![absent("{t}a"), put("{t}b", "1"), delete("{t}c"), absent("{t}d")];
    assert_eq!(each(&clients[0], writes).await, [Some(ErrorCode::ConditionFailed), None, None, None]);
    assert_eq!(atomic(&clients[0], vec![absent("{t}a")]).await, Err(ErrorCode::ConditionFailed));
    assert_eq!(atomic(&clients[0], vec![absent("{t}e"), put("{t}d", "2")]).await, Err(ErrorCode::InvalidArgument));
    atomic(&clients[0], vec![put("{t}d", "2"), put("{t}e", "2")]).await.unwrap();
    assert_eq!(values(&clients[1], &keys).await, ["outside", "1", "-", "2", "2"]);
    let in_redis = || keys.map(|key| redis.cli(&["GET", &format!("db:main_memory:{key}")]));
    wait::until("the values in Redis", PATIENCE, async || (in_redis() == ["outside", "1", "", "2", "2"]).then_some(()))
        .await;
    assert_eq!(clients[2].delete_prefix("{t}").await.unwrap().deleted, 4);
}

//! Tests on a real `redis-server`.

use std::collections::BTreeSet;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;
use trine_primitives::ids::GroupId;
use trine_protocol::cache::Version;

use super::*;

const GROUP: GroupId = GroupId(3);
const CLUSTER: u64 = 0xfeed;
/// The version that a value gets if it has none.
const FRESH: Version = Version { epoch: 99, count: 1 };

/// A server on a socket of its own, so that no ports collide. It ends with the test.
struct Redis {
    process: Child,
    directory: tempfile::TempDir,
}

impl Redis {
    fn start() -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let socket = directory.path().join("redis.sock");
        let process = Command::new("redis-server")
            .args(["--port", "0", "--appendonly", "yes", "--appendfsync", "always", "--save", ""])
            .arg("--unixsocket")
            .arg(&socket)
            .arg("--dir")
            .arg(directory.path())
            .stdout(Stdio::null())
            .spawn()
            .expect("redis-server");
        Self { process, directory }
    }

    fn url(&self) -> String {
        format!("redis+unix://{}", self.directory.path().join("redis.sock").display())
    }

    /// Connects as soon as the server serves. It listens earlier, while it still loads its data.
    async fn connect(&self) -> (Connection, mpsc::Receiver<Push>) {
        let server = Server::new(&self.url(), CLUSTER, None).expect("a URL");
        loop {
            let (sender, pushes) = mpsc::channel(100);
            match server.connect(sender).await {
                Ok(connection) if self.has_loaded().await => return (connection, pushes),
                Ok(_) | Err(MemoryError::Lost(_)) => tokio::time::sleep(Duration::from_millis(10)).await,
                Err(other) => panic!("{other}"),
            }
        }
    }

    async fn has_loaded(&self) -> bool {
        let info: String = redis::from_redis_value(self.outside(&["INFO", "persistence"]).await).expect("a text");
        info.lines().any(|line| line == "loading:0")
    }

    /// Runs a command as another client, such as `redis-cli`.
    async fn outside(&self, words: &[&str]) -> redis::Value {
        let client = redis::Client::open(self.url()).expect("a URL");
        // A sync on a busy disk outlasts the client's default timeouts.
        let config = redis::AsyncConnectionConfig::new().set_connection_timeout(None).set_response_timeout(None);
        let mut connection = client.get_multiplexed_async_connection_with_config(&config).await.expect("a connection");
        let mut command = redis::cmd(words[0]);
        for word in &words[1..] {
            command.arg(*word);
        }
        command.query_async(&mut connection).await.expect("an answer")
    }
}

impl Drop for Redis {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn fence(term: u64, connection: u64) -> Fence {
    Fence { term, connection }
}

fn version(epoch: u64, count: u64) -> Version {
    Version { epoch, count }
}

#[tokio::test]
#[ignore = "needs redis-server"]
async fn written_value_is_read_with_its_version_and_is_plain_to_others() {
    let redis = Redis::start();
    let (connection, _pushes) = redis.connect().await;
    connection.raise(GROUP, fence(1, 1)).await.unwrap();
    let nothing = Stored {
        value: None,
        version: FRESH,
        has_version: false,
        content_type: String::new(),
        lifetime: Lifetime::Unlimited,
    };
    assert_eq!(connection.read(GROUP, fence(1, 1), "k", FRESH).await, Ok(nothing.clone()));
    let value = Bytes::from_static(b"\x00any\xff\r\n");
    connection
        .write(GROUP, fence(1, 1), "k", Some((&value, "text/plain")), version(7, 2), Lifetime::Unlimited)
        .await
        .unwrap();
    let stored = connection.read(GROUP, fence(1, 1), "k", FRESH).await.unwrap();
    let content_type = "text/plain".to_owned();
    let ours = Stored {
        value: Some(value.clone()),
        version: version(7, 2),
        has_version: true,
        content_type,
        lifetime: Lifetime::Unlimited,
    };
    assert_eq!(stored, ours);
    let plain = redis.outside(&["GET", "db:main_memory:k"]).await;
    assert_eq!(plain, redis::Value::BulkString(value.to_vec()));
    connection.write(GROUP, fence(1, 1), "k", None, version(7, 3), Lifetime::Unlimited).await.unwrap();
    assert_eq!(connection.read(GROUP, fence(1, 1), "k", FRESH).await, Ok(nothing));
    assert_eq!(redis.outside(&["EXISTS", "trine:line:k"]).await, redis::Value::Int(0));
}

#[tokio::test]
#[ignore = "needs redis-server"]
async fn older_homes_and_connections_cannot_read_or_write() {
    let redis = Redis::start();
    let ((old, _a), (new, _b)) = (redis.connect().await, redis.connect().await);
    old.raise(GROUP, fence(9, 1)).await.unwrap();
    let value = Bytes::from_static(b"old");
    old.write(GROUP, fence(9, 1), "k", Some((&value, "")), version(1, 0), Lifetime::Unlimited).await.unwrap();
    for higher in [fence(9, 2), fence(10, 1)] {
        new.raise(GROUP, higher).await.unwrap();
        let says = MemoryError::Fenced(higher.to_string());
        assert_eq!(
            old.write(GROUP, fence(9, 1), "k", None, version(1, 1), Lifetime::Unlimited).await,
            Err(says.clone())
        );
        assert_eq!(old.read(GROUP, fence(9, 1), "k", FRESH).await, Err(says.clone()));
        assert_eq!(old.raise(GROUP, fence(9, 1)).await, Err(says), "a fence is never lowered");
        assert_eq!(
            new.read(GROUP, higher, "k", FRESH).await.unwrap().value,
            Some(value.clone()),
            "nothing of it landed"
        );
    }
    old.raise(GroupId(4), fence(1, 1)).await.expect("the fence of another group is another one");
    redis.outside(&["FLUSHALL"]).await;
    let gone = MemoryError::Fenced("gone".into());
    assert_eq!(new.write(GROUP, fence(10, 1), "k", None, version(2, 0), Lifetime::Unlimited).await, Err(gone));
}

/// The next push that does not concern our own writes of `k`.
async fn told(pushes: &mut mpsc::Receiver<Push>) -> Push {
    loop {
        let push = pushes.recv().await.expect("the connection is there");
        if push != Push::Outside(vec!["k".into()]) {
            return push;
        }
    }
}

#[tokio::test]
#[ignore = "needs redis-server"]
async fn writes_by_others_are_reported_and_get_a_version_of_their_own() {
    let redis = Redis::start();
    let (connection, mut pushes) = redis.connect().await;
    connection.raise(GROUP, fence(1, 1)).await.unwrap();
    let value = Bytes::from_static(b"ours");
    connection
        .write(GROUP, fence(1, 1), "k", Some((&value, "text/plain")), version(7, 2), Lifetime::Unlimited)
        .await
        .unwrap();
    assert_eq!(connection.read(GROUP, fence(1, 1), "k", FRESH).await.unwrap().version, version(7, 2), "ours");
    redis.outside(&["SET", "unrelated", "x"]).await;
    redis.outside(&["SET", "db:main_memory:other", "theirs"]).await;
    assert_eq!(told(&mut pushes).await, Push::Outside(vec!["other".into()]));
    redis.outside(&["SET", "db:main_memory:k", "theirs"]).await;
    assert_eq!(pushes.recv().await, Some(Push::Outside(vec!["k".into()])));
    let theirs = Bytes::from_static(b"theirs");
    let expected = Stored {
        value: Some(theirs),
        version: FRESH,
        has_version: true,
        content_type: String::new(),
        lifetime: Lifetime::Unlimited,
    };
    let later = version(100, 1);
    for new in [FRESH, later] {
        let stored = connection.read(GROUP, fence(1, 1), "k", new).await.unwrap();
        assert_eq!(stored, expected, "it keeps its version");
    }
    for (value, new) in [("another", later), ("theirs", version(101, 1))] {
        redis.outside(&["SET", "db:main_memory:k", value]).await;
        assert_eq!(connection.read(GROUP, fence(1, 1), "k", new).await.unwrap().version, new, "no version comes back");
    }
    redis.outside(&["FLUSHALL"]).await;
    assert_eq!(told(&mut pushes).await, Push::Emptied);
}

#[tokio::test]
#[ignore = "needs redis-server"]
async fn stopped_server_is_reported_and_its_successor_has_its_values() {
    let mut redis = Redis::start();
    let (connection, mut pushes) = redis.connect().await;
    connection.raise(GROUP, fence(1, 1)).await.unwrap();
    let value = Bytes::from_static(b"kept");
    connection.write(GROUP, fence(1, 1), "k", Some((&value, "")), version(1, 0), Lifetime::Unlimited).await.unwrap();
    redis.process.kill().unwrap();
    redis.process.wait().unwrap();
    assert_eq!(told(&mut pushes).await, Push::Lost);
    assert!(matches!(connection.read(GROUP, fence(1, 1), "k", FRESH).await, Err(MemoryError::Lost(_))));
    let restarted = Command::new("redis-server")
        .args(["--port", "0", "--appendonly", "yes", "--appendfsync", "always", "--save", ""])
        // Slow loading, so that the server always listens before it has its data.
        .args(["--key-load-delay", "20000", "--loading-process-events-interval-bytes", "1024", "--unixsocket"])
        .arg(redis.directory.path().join("redis.sock"))
        .arg("--dir")
        .arg(redis.directory.path())
        .stdout(Stdio::null())
        .spawn();
    redis.process = restarted.unwrap();
    let (again, _pushes) = redis.connect().await;
    again.raise(GROUP, fence(1, 2)).await.unwrap();
    assert_eq!(again.read(GROUP, fence(1, 2), "k", FRESH).await.unwrap().value, Some(value), "appendfsync always");
}

#[tokio::test]
#[ignore = "needs redis-server"]
async fn each_redis_failure_has_its_own_error() {
    let redis = Redis::start();
    let (connection, _pushes) = redis.connect().await;
    assert_eq!(connection.settings().await, Default::default());
    connection.raise(GROUP, fence(1, 1)).await.unwrap();
    redis.outside(&["RPUSH", "db:main_memory:list", "x"]).await;
    assert_eq!(connection.read(GROUP, fence(1, 1), "list", FRESH).await, Err(MemoryError::NoString("list".into())));
    redis.outside(&["CONFIG", "SET", "maxmemory", "1"]).await;
    let value = Bytes::from_static(b"x");
    let full = connection.write(GROUP, fence(1, 1), "k", Some((&value, "")), version(1, 0), Lifetime::Unlimited).await;
    assert!(matches!(full, Err(MemoryError::Full(_))), "{full:?}");
    for (setting, other) in [
        ("maxmemory", "0"),
        ("appendfsync", "everysec"),
        ("appendonly", "no"),
        ("no-appendfsync-on-rewrite", "yes"),
        ("maxmemory-policy", "allkeys-lru"),
    ] {
        redis.outside(&["CONFIG", "SET", setting, other]).await;
    }
    let (warned, _pushes) = redis.connect().await;
    assert_eq!(warned.settings().await.risks.len(), 4);
    redis.outside(&["SET", "trine:cluster", "0000000000000abc"]).await;
    let other = warned.raise(GROUP, fence(2, 1)).await;
    assert_eq!(other, Err(MemoryError::OtherCluster("0000000000000abc".into())));
}

#[tokio::test]
#[ignore = "needs redis-server"]
async fn full_redis_accepts_a_new_home_which_reads_and_deletes() {
    let redis = Redis::start();
    let (old, _a) = redis.connect().await;
    old.raise(GROUP, fence(1, 1)).await.unwrap();
    let value = Bytes::from_static(b"x");
    old.write(GROUP, fence(1, 1), "k", Some((&value, "")), version(1, 0), Lifetime::Unlimited).await.unwrap();
    redis.outside(&["SET", "db:main_memory:theirs", "y"]).await;
    redis.outside(&["CONFIG", "SET", "maxmemory", "1"]).await;
    let (new, _b) = redis.connect().await;
    new.raise(GROUP, fence(2, 1)).await.expect("a fence is raised");
    new.raise(GroupId(4), fence(1, 1)).await.expect("a first fence too");
    new.pulse(GROUP, fence(2, 1)).await.expect("it is alive");
    let theirs = new.read(GROUP, fence(2, 1), "theirs", FRESH).await.expect("a value");
    assert_eq!((theirs.version, theirs.has_version), (FRESH, false), "there is no room for its version");
    let full = new.write(GROUP, fence(2, 1), "k", Some((&value, "")), version(2, 0), Lifetime::Unlimited).await;
    assert!(matches!(full, Err(MemoryError::Full(_))), "{full:?}");
    new.write(GROUP, fence(2, 1), "k", None, version(2, 0), Lifetime::Unlimited).await.expect("a deletion");
    assert_eq!(new.read(GROUP, fence(2, 1), "k", FRESH).await.unwrap().value, None);
}

#[tokio::test]
#[ignore = "needs redis-server"]
async fn the_line_of_a_value_that_expires_in_redis_ends_with_it() {
    let redis = Redis::start();
    let (connection, _pushes) = redis.connect().await;
    connection.raise(GROUP, fence(1, 1)).await.unwrap();
    redis.outside(&["SET", "db:main_memory:k", "theirs", "PX", "600000"]).await;
    assert!(connection.read(GROUP, fence(1, 1), "k", FRESH).await.unwrap().has_version);
    let left = redis.outside(&["PTTL", "trine:line:k"]).await;
    assert!(matches!(left, redis::Value::Int(1..=600_000)), "{left:?}");
}

#[tokio::test]
#[ignore = "needs redis-server"]
async fn the_lines_of_values_that_others_delete_are_removed() {
    let redis = Redis::start();
    let (connection, _pushes) = redis.connect().await;
    connection.raise(GROUP, fence(1, 1)).await.unwrap();
    let value = Bytes::from_static(b"ours");
    for key in ["ours", "kept"] {
        connection
            .write(GROUP, fence(1, 1), key, Some((&value, "")), version(1, 0), Lifetime::Unlimited)
            .await
            .unwrap();
    }
    redis.outside(&["SET", "db:main_memory:theirs", "theirs"]).await;
    assert!(connection.read(GROUP, fence(1, 1), "theirs", FRESH).await.unwrap().has_version);
    redis.outside(&["DEL", "db:main_memory:ours", "db:main_memory:theirs"]).await;
    let mut cursor = connection.tidy(0).await.unwrap();
    while cursor != 0 {
        cursor = connection.tidy(cursor).await.unwrap();
    }
    assert_eq!(redis.outside(&["EXISTS", "trine:line:ours", "trine:line:theirs"]).await, redis::Value::Int(0));
    assert_eq!(connection.read(GROUP, fence(1, 1), "kept", FRESH).await.unwrap().version, version(1, 0));
}

#[tokio::test]
#[ignore = "needs redis-server"]
async fn only_the_value_that_has_expired_is_deleted() {
    let redis = Redis::start();
    let (connection, _pushes) = redis.connect().await;
    connection.raise(GROUP, fence(1, 1)).await.unwrap();
    let value = Bytes::from_static(b"ours");
    let (first, second) = (version(1, 0), version(2, 0));
    connection.write(GROUP, fence(1, 1), "k", Some((&value, "")), second, Lifetime::Unlimited).await.unwrap();
    connection.expire(GROUP, fence(1, 1), "k", first).await.unwrap();
    assert_eq!(connection.read(GROUP, fence(1, 1), "k", FRESH).await.unwrap().value, Some(value.clone()));
    connection.expire(GROUP, fence(1, 1), "k", second).await.unwrap();
    assert_eq!(connection.read(GROUP, fence(1, 1), "k", FRESH).await.unwrap().value, None);
    connection.write(GROUP, fence(1, 1), "k", Some((&value, "")), second, Lifetime::Unlimited).await.unwrap();
    redis.outside(&["SET", "db:main_memory:k", "theirs"]).await;
    connection.expire(GROUP, fence(1, 1), "k", second).await.unwrap();
    assert_eq!(connection.read(GROUP, fence(1, 1), "k", FRESH).await.unwrap().value, Some("theirs".into()));
    redis.outside(&["DEL", "db:main_memory:k"]).await;
    redis.outside(&["RPUSH", "db:main_memory:k", "a list"]).await;
    connection.expire(GROUP, fence(1, 1), "k", second).await.expect("it is not ours");
}

#[tokio::test]
#[ignore = "needs redis-server"]
async fn pulse_ends_when_redis_does_not_serve_although_the_connection_holds() {
    let redis = Redis::start();
    let (connection, _pushes) = redis.connect().await;
    connection.raise(GROUP, fence(1, 1)).await.unwrap();
    let pulse = async || connection.pulse(GROUP, fence(1, 1)).await;
    assert_eq!(pulse().await, Ok(()));

    // A failover that keeps connections: this server is a replica now, of a master that says nothing.
    let master = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = master.local_addr().expect("an address").port().to_string();
    redis.outside(&["REPLICAOF", "127.0.0.1", &port]).await;
    let replica = pulse().await;
    assert!(matches!(&replica, Err(MemoryError::Lost(why)) if why.contains("READONLY")), "{replica:?}");
    redis.outside(&["REPLICAOF", "NO", "ONE"]).await;
    assert_eq!(pulse().await, Ok(()));

    // It cannot write its snapshot, because a folder is in the way.
    std::fs::create_dir(redis.directory.path().join("dump.rdb")).expect("a folder");
    redis.outside(&["CONFIG", "SET", "save", "3600 1000"]).await;
    redis.outside(&["BGSAVE"]).await;
    let broken = loop {
        match pulse().await {
            Ok(()) => tokio::time::sleep(Duration::from_millis(10)).await,
            Err(error) => break error,
        }
    };
    assert!(matches!(&broken, MemoryError::Lost(why) if why.contains("MISCONF")), "{broken:?}");
    redis.outside(&["CONFIG", "SET", "save", ""]).await;
    assert_eq!(pulse().await, Ok(()));

    // Another database takes the place of this one.
    redis.outside(&["SWAPDB", "0", "1"]).await;
    assert_eq!(pulse().await, Err(MemoryError::Fenced("gone".into())));
}

#[tokio::test]
#[ignore = "needs redis-server"]
async fn pulse_names_the_permission_that_it_lacks() {
    let redis = Redis::start();
    let (connection, _pushes) = redis.connect().await;
    redis.outside(&["ACL", "SETUSER", "default", "resetkeys", "~trine:cluster", "~trine:fence:*"]).await;
    connection.raise(GROUP, fence(1, 1)).await.expect("a fence is allowed");
    let refused = connection.pulse(GROUP, fence(1, 1)).await;
    assert!(matches!(&refused, Err(MemoryError::Refused(why)) if why.contains("'trine:pulse'")), "{refused:?}");
    redis.outside(&["ACL", "SETUSER", "default", "allkeys"]).await;
    assert_eq!(connection.pulse(GROUP, fence(1, 1)).await, Ok(()));
}

#[tokio::test]
#[ignore = "needs redis-server"]
async fn change_that_cannot_be_reported_ends_the_connection() {
    let redis = Redis::start();
    redis.connect().await;
    let (sender, mut pushes) = mpsc::channel(1);
    let connection = Server::new(&redis.url(), CLUSTER, None).expect("a URL").connect(sender).await.unwrap();
    connection.raise(GROUP, fence(1, 1)).await.unwrap();
    for key in ["db:main_memory:a", "db:main_memory:b", "db:main_memory:c"] {
        redis.outside(&["SET", key, "x"]).await;
    }
    // The answer comes after the reports.
    let _ = connection.pulse(GROUP, fence(1, 1)).await;
    let read = connection.read(GROUP, fence(1, 1), "a", FRESH).await;
    assert!(matches!(read, Err(MemoryError::Lost(_))), "{read:?}");
    assert_eq!(pushes.recv().await, Some(Push::Outside(vec!["a".into()])));
    assert_eq!(pushes.recv().await, None);
}

#[tokio::test]
async fn invalid_url_is_refused_with_an_example() {
    let error = Server::new("http://host", CLUSTER, None).unwrap_err();
    assert!(error.contains("redis://HOST:PORT/DB"), "{error}");
    let directory = tempfile::tempdir().expect("a directory");
    let missing = format!("redis+unix://{}", directory.path().join("nobody.sock").display());
    let nobody = Server::new(&missing, CLUSTER, None).expect("a URL");
    let (sender, _pushes) = mpsc::channel(1);
    assert!(matches!(nobody.connect(sender).await, Err(MemoryError::Lost(_))));
}

/// A server that accepts only TLS, with its own certificate for `localhost`.
fn start_with_tls() -> (Redis, u16, String) {
    let certified = rcgen::generate_simple_self_signed(vec!["localhost".to_owned()]).expect("a certificate");
    let directory = tempfile::tempdir().expect("a directory");
    let certificate = directory.path().join("certificate.pem");
    let key = directory.path().join("key.pem");
    std::fs::write(&certificate, certified.cert.pem()).expect("a file");
    std::fs::write(&key, certified.signing_key.serialize_pem()).expect("a file");
    let port = std::net::TcpListener::bind("127.0.0.1:0").expect("a port").local_addr().expect("an address").port();
    let process = Command::new("redis-server")
        .args(["--port", "0", "--bind", "127.0.0.1", "--save", "", "--tls-auth-clients", "no", "--tls-port"])
        .arg(port.to_string())
        .arg("--tls-cert-file")
        .arg(&certificate)
        .arg("--tls-key-file")
        .arg(&key)
        .arg("--tls-ca-cert-file")
        .arg(&certificate)
        .arg("--dir")
        .arg(directory.path())
        .stdout(Stdio::null())
        .spawn()
        .expect("redis-server");
    (Redis { process, directory }, port, certified.cert.pem())
}

#[tokio::test]
#[ignore = "needs redis-server"]
async fn tls_connection_trusts_only_the_given_ca() {
    let (_redis, port, pem) = start_with_tls();
    let url = format!("rediss://localhost:{port}/0");
    let server = Server::new(&url, CLUSTER, Some(pem.into_bytes())).expect("a URL");
    let connection = loop {
        let (sender, _pushes) = mpsc::channel(100);
        match server.connect(sender).await {
            Ok(connection) => break connection,
            Err(MemoryError::Lost(_)) => tokio::time::sleep(Duration::from_millis(10)).await,
            Err(other) => panic!("{other}"),
        }
    };
    connection.raise(GROUP, Fence { term: 1, connection: 1 }).await.expect("a fence, over TLS");
    // The server runs by now, so a client that does not trust its certificate fails for that reason, not because the
    // server is missing.
    let stranger = rcgen::generate_simple_self_signed(vec!["localhost".to_owned()]).expect("a certificate").cert.pem();
    for ca_pem in [None, Some(stranger.into_bytes())] {
        let server = Server::new(&url, CLUSTER, ca_pem).expect("a URL");
        let Err(refused) = server.connect(mpsc::channel(1).0).await else {
            panic!("an untrusted certificate was accepted")
        };
        assert!(refused.to_string().contains("certificate"), "{refused}");
    }
    let plain = Server::new(&format!("redis://localhost:{port}/0"), CLUSTER, None).expect("a URL");
    assert!(plain.connect(mpsc::channel(1).0).await.is_err(), "without TLS there is no answer");
    let useless = Server::new("redis://localhost/0", CLUSTER, Some(Vec::new())).unwrap_err();
    assert!(useless.contains("rediss://"), "{useless}");
}

#[tokio::test]
#[ignore = "needs redis-server"]
async fn a_ca_that_the_machine_begins_to_trust_needs_no_restart() {
    // The machine's CAs are those of `SSL_CERT_FILE`, which only a new process can change.
    let Some(trusted) = std::env::var_os("TRINE_TEST_TRUSTED") else {
        let folder = tempfile::tempdir().expect("a folder");
        let trusted = folder.path().join("ca.pem");
        let mut again = Command::new(std::env::current_exe().expect("this program"));
        again.args(["--exact", std::thread::current().name().expect("the test's name"), "--include-ignored"]);
        let ended = again.env("TRINE_TEST_TRUSTED", &trusted).env("SSL_CERT_FILE", &trusted).output().expect("a run");
        let printed = String::from_utf8_lossy(&ended.stdout);
        return assert!(printed.contains("ok. 1 passed"), "{printed}");
    };
    let stranger = rcgen::generate_simple_self_signed(vec!["other".to_owned()]).expect("a certificate").cert.pem();
    std::fs::write(&trusted, stranger).expect("the file is written");
    let (_redis, port, pem) = start_with_tls();
    let server = Server::new(&format!("rediss://localhost:{port}/0"), CLUSTER, None).expect("a URL");
    let is_refused = async || server.scan("").await.is_err_and(|error| error.to_string().contains("certificate"));
    let started = async {
        while !is_refused().await {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), started).await.expect("Redis starts, and is not trusted");

    std::fs::write(&trusted, pem).expect("the file is written");
    server.scan("").await.expect("a connection");
}

#[tokio::test]
#[ignore = "needs redis-server"]
async fn a_scan_finds_the_keys_with_its_prefix_and_takes_the_prefix_as_text() {
    let redis = Redis::start();
    let _listens = redis.connect().await;
    let many = "for i = 1, 5000 do redis.call('SET', 'db:main_memory:a[*]?' .. i, 'x') end";
    redis.outside(&["EVAL", many, "0"]).await;
    redis.outside(&["SET", "db:main_memory:a*b", "matches the prefix as a pattern"]).await;
    redis.outside(&["SET", &format!("db:main_memory:a[*]?{}", "x".repeat(2000)), "is no key"]).await;
    redis.outside(&["RPUSH", "db:main_memory:a[*]?list", "is no value"]).await;
    let server = Server::new(&redis.url(), CLUSTER, None).expect("a URL");
    let mut scan = server.scan("a[*]?").await.unwrap();
    let mut found = std::collections::BTreeSet::<String>::new();
    while let Some(page) = scan.page().await.unwrap() {
        found.extend(page);
    }
    let expected: std::collections::BTreeSet<String> = (1..=5000).map(|number| format!("a[*]?{number}")).collect();
    assert_eq!(found, expected);
}

/// The commands that the manual tells an operator to allow.
fn documented_commands() -> BTreeSet<String> {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/redis.md");
    let manual = std::fs::read_to_string(path).expect("the manual");
    let row = manual.lines().find(|line| line.starts_with("| Commands |")).expect("a row of commands");
    row.split('`').skip(1).step_by(2).map(str::to_owned).collect()
}

#[test]
fn the_manual_lists_exactly_the_commands_that_are_needed() {
    let sources = [include_str!("scripts.rs"), include_str!("connection.rs"), include_str!("scan.rs")].concat();
    let mut used = BTreeSet::new();
    for opening in ["redis.call('", "redis.pcall('", "redis::cmd(\""] {
        let names = sources.split(opening).skip(1).filter_map(|rest| rest.split(['\'', '"']).next());
        used.extend(names.map(|name| if name == "CLIENT" { "CLIENT TRACKING" } else { name }));
    }
    // The library sends these, to run a script and to choose the database.
    used.extend(["EVALSHA", "SCRIPT LOAD", "SELECT"]);
    assert_eq!(Vec::from_iter(documented_commands()), Vec::from_iter(used));
}

#[tokio::test]
#[ignore = "needs redis-server"]
async fn the_documented_user_lists_and_measures_without_reading_a_large_value() {
    let redis = Redis::start();
    redis.connect().await;
    let allowed = documented_commands().into_iter().map(|name| format!("+{}", name.to_lowercase().replace(' ', "|")));
    let allowed = Vec::from_iter(allowed);
    let mut rule = vec!["ACL", "SETUSER", "trine", "on", ">secret", "~db:main_memory:*", "~trine:*"];
    rule.extend(allowed.iter().map(String::as_str));
    redis.outside(&rule).await;
    redis.outside(&["SET", "db:main_memory:large", &"x".repeat(5_000)]).await;
    redis.outside(&["RPUSH", "db:main_memory:list", "x"]).await;
    let server = Server::new(&format!("{}?user=trine&pass=secret", redis.url()), CLUSTER, None).unwrap();
    let (sender, _pushes) = mpsc::channel(100);
    let connection = server.connect(sender).await.unwrap();
    connection.raise(GROUP, fence(1, 1)).await.unwrap();
    assert_eq!(connection.settings().await.risks, [""; 0]);

    redis.outside(&["CONFIG", "RESETSTAT"]).await;
    let keys = ["absent", "large", "list"].map(str::to_owned);
    assert_eq!(connection.exist(GROUP, fence(1, 1), &keys).await, Ok(vec![false, true, false]));
    let measured = connection.measure(GROUP, fence(1, 1), &keys[1..], 100).await.unwrap();
    assert_eq!(Vec::from_iter(measured.iter().map(|found| (&*found.key, found.value_bytes))), [("large", 5_000)]);
    let calls: String = redis::from_redis_value(redis.outside(&["INFO", "commandstats"]).await).unwrap();
    assert!(calls.contains("cmdstat_get:calls=2,"), "each script reads only its fence: {calls}");

    redis.outside(&["ACL", "SETUSER", "trine", "-strlen"]).await;
    assert_eq!(connection.exist(GROUP, fence(1, 1), &keys[..2]).await, Ok(vec![false, true]));
    let refused = connection.measure(GROUP, fence(1, 1), &keys, 100).await;
    assert!(matches!(&refused, Err(MemoryError::Refused(why)) if why.contains("STRLEN")), "{refused:?}");
    let risks = connection.settings().await.risks;
    assert!(matches!(&risks[..], [risk] if risk.contains("STRLEN")), "{risks:?}");
}

//! Three nodes that speak nothing but TLS, with certificates from `trine cert` and from `trine up --secure`.

use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use trine::native::Connection;
use trine_protocol::frame::Kind;
use trine_protocol::handshake::Hello;
use trine_protocol::tls::{Files, Tls};
use trine_testkit::ports::{CACHE_HTTP, CLIENT, PEER, QUEUE_HTTP};
use trine_testkit::process::Process;
use trine_testkit::sandbox::{Ended, Sandbox};
use trine_testkit::{http, wait};

use crate::TRINE;

const READY_WITHIN: Duration = Duration::from_secs(60);

fn done(sandbox: &Sandbox, line: &str) -> Ended {
    let ended = sandbox.run(line.split(' '));
    assert_eq!(ended.code, 0, "{line}: {}", ended.printed);
    ended
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_that_requires_tls_serves_its_own_and_tells_others_why_not() {
    let sandbox = Sandbox::new(TRINE);
    done(&sandbox, "cert authority");
    done(&sandbox, "cert client billing");
    let nodes: Vec<Process> = (1..=3)
        .map(|node| {
            done(&sandbox, &format!("cert node node{node}"));
            let file = format!("node{node}.pem");
            let mode = std::fs::metadata(sandbox.folder().join(&file)).unwrap().permissions().mode();
            assert_eq!(mode & 0o777, 0o600);
            let require_tls = ["--tls-peer", "demand", "--tls-client", "demand", "--tls-http", "demand"];
            sandbox.serve(node, &[&["--tls-dir", &file], &require_tls[..]].concat())
        })
        .collect();

    let all = sandbox.endpoints(&[1, 2, 3]);
    let as_billing = |line: &str| format!("{line} --tls-dir billing.pem");
    let health = as_billing(&format!("health --endpoints {all}"));
    wait::until("three nodes that are ready", READY_WITHIN, async || {
        (sandbox.run(health.split(' ')).code == 0).then_some(())
    })
    .await;
    let [first, third] = [1, 3].map(|node| sandbox.endpoints(&[node]));
    done(&sandbox, &as_billing(&format!("cache put greeting hello --endpoints {first}")));
    let got = done(&sandbox, &as_billing(&format!("cache get greeting --endpoints {third}")));
    assert!(got.printed.contains("hello"), "{}", got.printed);
    let shown = done(&sandbox, &as_billing(&format!("cert show {first}")));
    assert!(shown.printed.contains("node1 of cluster main"), "{}", shown.printed);

    let plain = sandbox.run(["health", "--endpoints", &first]);
    assert!(plain.code != 0 && plain.printed.contains("requires TLS"), "{}", plain.printed);
    done(&sandbox, "cert authority --out other.pem");
    done(&sandbox, "cert client stranger --authority other.pem");
    let stranger = sandbox.run(["health", "--endpoints", &first, "--tls-dir", "stranger.pem"]);
    assert!(stranger.code != 0 && stranger.printed.contains("not signed by"), "{}", stranger.printed);

    // The CA's certificate alone encrypts, and proves nothing.
    done(&sandbox, &format!("health --endpoints {first} --tls-dir authority.pem"));
    let put = format!("cache put greeting bye --endpoints {first} --tls-dir authority.pem");
    let nobody = sandbox.run(put.split(' '));
    assert!(nobody.code == 4 && nobody.printed.contains("show a certificate"), "{}", nobody.printed);
    for (file, allowed) in [("authority.pem", 401), ("billing.pem", 200)] {
        let tls = Tls::read(&sandbox.folder().join(file)).unwrap();
        for (path, status) in [("/healthz", 200), ("/docs", 200), ("/cache/read?key=greeting", allowed)] {
            let answer = http::over_tls(&tls, sandbox.address(CACHE_HTTP, 1), "GET", path, "", "").await.unwrap();
            assert_eq!(answer.status, status, "{path} with {file}: {answer:?}");
            assert!(
                answer.status != 200 || !path.contains("greeting") || answer.text().contains("hello"),
                "{answer:?}"
            );
        }
    }
    drop(nodes);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_secure_cluster_on_one_machine_says_how_to_reach_it() {
    let sandbox = Sandbox::new(TRINE);
    let up = sandbox.up(&["--secure"]);
    let variable = "export TRINE_TLS_DIR=";
    let file = wait::until("the addresses", READY_WITHIN, async || {
        let printed = up.printed();
        printed.lines().find_map(|line| line.trim().strip_prefix(variable).map(str::to_owned))
    })
    .await;
    let endpoints = sandbox.endpoints(&[1, 2, 3]);
    done(&sandbox, &format!("status --endpoints {endpoints} --tls-dir {file}"));
    let plain = sandbox.run(["status", "--endpoints", &endpoints]);
    assert!(plain.code != 0 && plain.printed.contains("requires TLS"), "{}", plain.printed);
    let limits = std::fs::read_to_string(format!("/proc/{}/limits", up.children()[0].as_raw_nonzero())).unwrap();
    let core = limits.lines().find_map(|line| line.strip_prefix("Max core file size")).unwrap();
    assert_eq!(core.split_whitespace().collect::<Vec<_>>(), ["0", "0", "bytes"], "a dump would have its key");
}

/// Says hello over this stream, and returns the reason for which it is refused.
async fn refusal(stream: impl AsyncRead + AsyncWrite + Unpin, hello: &Hello) -> String {
    let mut connection = Connection::new(stream);
    connection.put_frame(&hello.to_frame()).unwrap();
    // The node may have said its last word already.
    let _ = connection.flush().await;
    let frame = tokio::time::timeout(READY_WITHIN, connection.read_frame()).await.unwrap().unwrap().unwrap();
    assert_eq!(frame.kind, Kind::Goodbye);
    frame.decode_error().unwrap().message
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn whoever_poses_as_a_node_is_refused_on_each_port_and_by_whoever_it_answers() {
    let sandbox = Sandbox::new(TRINE);
    done(&sandbox, "cert authority");
    done(&sandbox, "cert client billing");
    done(&sandbox, "cert authority --out other.pem");
    done(&sandbox, "cert node node3 --authority other.pem --out false.pem");
    let require_tls = ["--tls-peer", "demand", "--tls-client", "demand", "--tls-http", "demand"];
    // The third node is away, and somebody else takes its place.
    let nodes: Vec<Process> = (1..=2)
        .map(|node| {
            done(&sandbox, &format!("cert node node{node}"));
            sandbox.serve(node, &[&["--tls-dir", &format!("node{node}.pem")], &require_tls[..]].concat())
        })
        .collect();
    let health = format!("health --endpoints {} --tls-dir billing.pem", sandbox.endpoints(&[1, 2]));
    wait::until("two nodes that are ready", READY_WITHIN, async || {
        (sandbox.run(health.split(' ')).code == 0).then_some(())
    })
    .await;

    let certificates = |file: &str| Files::read(&sandbox.folder().join(file)).unwrap().certificates().unwrap();
    let node = Hello::peer("node3", 3, 0xaa, Bytes::new());
    let client = Hello::client("node3", Bytes::new());
    for (file, port, hello, word) in [
        ("false.pem", PEER, &node, "not signed by"),
        ("billing.pem", PEER, &node, "is no node"),
        ("authority.pem", PEER, &node, "requires the certificate of a node"),
        ("node2.pem", PEER, &node, "is that of node2"),
        ("false.pem", CLIENT, &client, "not signed by"),
    ] {
        let stream = TcpStream::connect(sandbox.address(port, 1)).await.unwrap();
        let stream = Tls::new(certificates(file)).unwrap().handshake(stream).await.unwrap();
        let why = refusal(stream, hello).await;
        assert!(why.contains(word), "{file} on {port}: {why}");
    }
    for (port, hello) in [(PEER, &node), (CLIENT, &client)] {
        let why = refusal(TcpStream::connect(sandbox.address(port, 1)).await.unwrap(), hello).await;
        assert!(why.contains("requires TLS"), "{why}");
    }
    let tls = Tls::new(certificates("false.pem")).unwrap();
    let answer = http::over_tls(&tls, sandbox.address(CACHE_HTTP, 1), "GET", "/healthz", "", "").await.unwrap();
    assert!(answer.detail(403).contains("not signed by"), "{answer:?}");

    // Bound only once. A program that another test is starting keeps a closed socket open until its `exec`.
    let listener = TcpListener::bind(sandbox.address(PEER, 3)).await.unwrap();
    for (file, word) in [
        ("false.pem", "not signed by"),
        ("node2.pem", "node2 of cluster main answers at"),
        ("billing.pem", "not made for accepting connections"),
    ] {
        let acceptor = certificates(file).acceptor(false).unwrap();
        let (stream, _) = tokio::time::timeout(READY_WITHIN, listener.accept()).await.unwrap().unwrap();
        let mut connection = Connection::new(acceptor.accept(stream).await.unwrap());
        let frame = tokio::time::timeout(READY_WITHIN, connection.read_frame()).await.unwrap().unwrap().unwrap();
        let why = frame.decode_error().unwrap().message;
        assert!(frame.kind == Kind::Goodbye && why.contains(word), "{file}: {why}");
    }
    drop(nodes);
}

#[test]
fn certificates_of_a_ca_and_of_the_next_accept_each_other_until_the_previous_is_dropped() {
    let sandbox = Sandbox::new(TRINE);
    for line in [
        "authority --cluster shop",
        "authority --next",
        "authority --next next.pem --out third.pem",
        "node node1 --out old",
        "node node1 --authority next.pem --out both",
        "node node1 --authority next.pem --drop-previous --out new",
        "node node1 --authority third.pem --out newest",
        "node node1 --authority next.pem --out renewed",
    ] {
        done(&sandbox, &format!("cert {line}"));
    }
    for (one, other, code) in [
        ("old", "both", 0),
        ("both", "new", 0),
        ("new", "newest", 0),
        ("old", "new", 4),
        ("old", "newest", 4),
        ("old", "renewed", 4),
        ("new", "renewed", 0),
    ] {
        for (shown, judge) in [(one, other), (other, one)] {
            assert_eq!(sandbox.run(["cert", "show", shown, "--tls-dir", judge]).code, code, "{shown} to {judge}");
        }
    }
    let both = std::fs::read_to_string(sandbox.folder().join("both")).unwrap();
    assert_eq!(both.matches("BEGIN PRIVATE KEY").count(), 1, "no key of a CA");
    assert!(Tls::read(&sandbox.folder().join("next.pem")).unwrap().certificates().chain().is_empty());
}

/// Waits until the other side ends the connection, which it would keep for much longer by itself.
async fn rest_of(mut stream: impl AsyncRead + Unpin) -> Vec<u8> {
    let mut rest = Vec::new();
    drop(tokio::time::timeout(Duration::from_secs(5), stream.read_to_end(&mut rest)).await.expect("it is closed"));
    rest
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revoked_key_loses_its_connections_and_gets_no_new_one() {
    let sandbox = Sandbox::new(TRINE);
    done(&sandbox, "cert authority");
    let make =
        |what: &str| done(&sandbox, &format!("cert {what}")).printed.split_once("\nkey ").unwrap().1.trim().to_owned();
    let keys =
        ["client billing --out stolen.pem", "node node3", "node node2", "node node1", "client billing"].map(make);
    let revoke = |file: &str, keys: &[String]| {
        let text = format!("revoked = {keys:?}\n[identity.billing]\nmay = [\"queue:* *\", \"node:metrics\"]\n");
        std::fs::write(sandbox.folder().join(file), text).unwrap();
    };
    let nodes = [(1, "access.toml"), (2, "access.toml"), (3, "own.toml")].map(|(node, file)| {
        revoke(file, &[]);
        sandbox.serve(node, &["--tls-dir", &format!("node{node}.pem"), "--tls-peer", "demand", "--access", file])
    });
    let first = sandbox.endpoints(&[1]);
    let status = |file: &str| sandbox.run(["status", "--endpoints", &first, "--tls-dir", file]);
    let ready = async || Some(status("stolen.pem")).filter(|ended| ended.code == 0);
    let printed = wait::until("three nodes that are ready", READY_WITHIN, ready).await.printed;
    assert!(printed.contains("without TLS: none") && printed.contains("of node1, node2, node3: sha256:"), "{printed}");

    let [stolen, own] = ["stolen.pem", "billing.pem"].map(|file| Tls::read(&sandbox.folder().join(file)).unwrap());
    let open = async |tls: &Tls, port, bytes: &[u8]| {
        let mut stream = tls.handshake(TcpStream::connect(sandbox.address(port, 1)).await.unwrap()).await.unwrap();
        stream.write_all(bytes).await.unwrap();
        stream.read_u8().await.unwrap();
        stream
    };
    let native = open(&stolen, CLIENT, &Hello::client("thief", Bytes::new()).to_frame().to_bytes().unwrap()).await;
    let probe = b"GET /healthz HTTP/1.1\r\nhost: localhost\r\n\r\n";
    let (web, mut kept) = (open(&stolen, QUEUE_HTTP, probe).await, open(&own, QUEUE_HTTP, probe).await);
    revoke("access.toml", &keys[..2]);
    let is_told = |node: &Process| node.printed().contains("node3 of cluster main is revoked");
    let has_changed = |node: &Process| node.printed().contains("access file changed");
    wait::until("the new file", READY_WITHIN, async || nodes[..2].iter().all(has_changed).then_some(())).await;
    assert!(String::from_utf8_lossy(&rest_of(native).await).contains("is revoked"));
    rest_of(web).await;
    kept.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").await.unwrap();
    assert!(
        String::from_utf8_lossy(&rest_of(kept).await).contains("trine_exposed 0"),
        "another key of billing goes on"
    );
    wait::until("node3 to be refused", READY_WITHIN, async || nodes.iter().all(is_told).then_some(())).await;
    assert!(status("stolen.pem").printed.contains("is revoked"));
    let asked = sandbox.run(["access", "refusals", "--endpoints", &first, "--tls-dir", "billing.pem"]);
    assert!(asked.printed.contains("node1 refused: Forbidden"), "{}", asked.printed);
    let refusals = || sandbox.run(["access", "refusals", "--json", "--endpoints", &first, "--tls-dir", "node1.pem"]);
    for (identity, key) in [("billing", &keys[0]), ("node3 of cluster main", &keys[1])] {
        let words = [format!("\"identity\":\"{identity}\""), format!("log in with the key {key}")];
        let is_listed = || refusals().printed.lines().any(|line| words.iter().all(|word| line.contains(word)));
        wait::until("the revoked key among the refusals", READY_WITHIN, async || is_listed().then_some(())).await;
    }
    assert!(status("billing.pem").printed.contains("the access files differ"));
    assert_eq!(sandbox.run(["cert", "show", "stolen.pem", "--access", "access.toml"]).code, 4);

    revoke("access.toml", &["a typo".to_owned()]);
    let metrics =
        async |tls| http::over_tls(tls, sandbox.address(QUEUE_HTTP, 1), "GET", "/metrics", "", "").await.unwrap();
    wait::until("the metric of a wrong file", READY_WITHIN, async || {
        metrics(&own).await.text().contains("trine_file_unusable{file=\"access\"} 1").then_some(())
    })
    .await;
    assert!(metrics(&stolen).await.detail(403).contains("is revoked"));
}

//! TLS on both ports of the native protocol and on the way out: who is let in, and what the others hear.

use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;
use trine::native::{Connection, Outbox};
use trine_primitives::ids::NodeId;
use trine_protocol::frame::{Frame, Kind};
use trine_protocol::handshake::Hello;
use trine_protocol::tls::{Files, Tls};
use trine_settings::Port;
use trine_settings::TlsMode;
use trine_testkit::certificates::CertificateAuthority;
use trine_tls::{Acceptor, Dialer};

use super::bench::{Bench, CLUSTER, PATIENCE, local};
use super::peers::{RecordingHandler, listen_behind, until_connected};

/// The certificates of a node, as it reads them.
fn of_node(text: &str, node: usize) -> trine_tls::Tls {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("node.pem");
    std::fs::write(&path, text).unwrap();
    trine_tls::Tls::read(&path, NodeId::numbered(node)).unwrap()
}

fn of_client(text: &str) -> Tls {
    Tls::new(Files::in_one(text).certificates().unwrap()).unwrap()
}

/// Says hello, and returns the kind of the answer, and the reason if it is a refusal.
async fn greet(stream: impl AsyncRead + AsyncWrite + Unpin, hello: &Hello) -> (Kind, String) {
    let mut connection = Connection::new(stream);
    connection.put_frame(&hello.to_frame()).unwrap();
    // A node that refuses may have closed already.
    let _ = connection.flush().await;
    let frame = tokio::time::timeout(PATIENCE, connection.read_frame()).await.unwrap().unwrap().unwrap();
    let why = if frame.kind == Kind::Goodbye { frame.decode_error().unwrap().message } else { String::new() };
    (frame.kind, why)
}

fn as_node2() -> Hello {
    Hello::peer("node2", 2, CLUSTER, Bytes::new())
}

#[tokio::test]
async fn each_port_says_why_it_refuses_a_certificate() {
    let ca = CertificateAuthority::new("main");
    let own = of_node(&ca.node("node1"), 1);
    let clients = Bench::start_behind(Acceptor::new(&own, TlsMode::Demand, Port::Client)).await;
    let peers =
        listen_behind(RecordingHandler::new(), "127.0.0.1:0", Acceptor::new(&own, TlsMode::Demand, Port::Peer)).await;
    // Each port's answer: a word of the refusal, or nothing if the other side is welcome.
    let cases = [
        ("a node", ca.node("node2"), "", ""),
        ("a client", ca.client("billing"), "", "is no node"),
        ("nobody", ca.pem().to_owned(), "", "requires the certificate of a node"),
        ("another node", ca.node("node3"), "", "is that of node3"),
        ("ended", ca.issue("node2.main.trine.internal", [-3, -2]), "ended on", "ended on"),
        ("too early", ca.issue("node2.main.trine.internal", [1, 2]), "begins on", "begins on"),
        ("no name", ca.issue("db.example", [-1, 1]), "names nobody", "names nobody"),
        (
            "another cluster",
            ca.issue("node2.other.trine.internal", [-1, 1]),
            "not of this cluster, main",
            "not of this cluster, main",
        ),
        ("another CA", CertificateAuthority::new("main").node("node2"), "not signed by", "not signed by"),
    ];
    for (what, text, client_word, peer_word) in cases {
        let tls = of_client(&text);
        let client = Hello::client("test", Bytes::new());
        for (address, hello, word) in
            [(clients.address(), client, client_word), (peers.address.clone(), as_node2(), peer_word)]
        {
            let stream = tls.handshake(TcpStream::connect(&address).await.unwrap()).await.unwrap();
            let (kind, why) = greet(stream, &hello).await;
            assert_eq!(kind == Kind::Welcome, word.is_empty(), "{what}, {:?}: {why}", hello.role);
            assert!(why.contains(word), "{what}, {:?}: {why}", hello.role);
        }
    }
    for (address, hello) in
        [(clients.address(), Hello::client("test", Bytes::new())), (peers.address.clone(), as_node2())]
    {
        let (_, why) = greet(TcpStream::connect(&address).await.unwrap(), &hello).await;
        assert!(why.contains("requires TLS"), "{why}");
    }
}

#[tokio::test]
async fn half_a_tls_handshake_and_silence_cost_a_port_nothing() {
    let ca = CertificateAuthority::new("main");
    let own = of_node(&ca.node("node1"), 1);
    let bench = Bench::start_behind(Acceptor::new(&own, TlsMode::Accept, Port::Client)).await;
    let mut half = bench.connect().await;
    half.send_raw(&[0x16, 0x03, 0x01, 0x02, 0x00, 0x01]).await;
    assert!(bench.connect().await.last_words().await.message.contains("2000 ms"));
    assert_eq!(half.receive().await, None);
    // Both kinds of clients are still welcome.
    bench.client().await;
    let tls = of_client(&ca.client("billing"));
    let stream = tls.handshake(TcpStream::connect(bench.address()).await.unwrap()).await.unwrap();
    assert_eq!(greet(stream, &Hello::client("test", Bytes::new())).await.0, Kind::Welcome);
}

#[tokio::test]
async fn a_node_tells_whom_it_reaches_why_it_does_not_stay() {
    let ca = CertificateAuthority::new("main");
    let own = of_node(&ca.node("node2"), 2);
    let cases = [
        (ca.node("node1"), ""),
        (ca.node("node3"), "node3 of cluster main answers at"),
        (ca.client("billing"), "is no node"),
        (ca.issue("node1.main.trine.internal", [-3, -2]), "ended on"),
        (ca.issue("node1.other.trine.internal", [-1, 1]), "not of this cluster"),
        (CertificateAuthority::new("main").node("node1"), "not signed by"),
    ];
    for (text, word) in cases {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let close = CancellationToken::new();
        let outbox = Outbox::over(Dialer::new(&own, TlsMode::Demand));
        for peer in outbox.set([(NodeId::numbered(1), address)].into()) {
            tokio::spawn(peer.run(local(2, ""), RecordingHandler::new(), close.clone()));
        }
        let acceptor = Files::in_one(text).certificates().unwrap().acceptor(false).unwrap();
        let stream = acceptor.accept(listener.accept().await.unwrap().0).await.unwrap();
        let first =
            tokio::time::timeout(PATIENCE, Connection::new(stream).read_frame()).await.unwrap().unwrap().unwrap();
        close.cancel();
        if word.is_empty() {
            assert_eq!(first.kind, Kind::Hello);
        } else {
            assert_eq!(first.kind, Kind::Goodbye, "{word}");
            let why = first.decode_error().unwrap().message;
            assert!(why.contains(word), "{word}: {why}");
        }
    }
}

#[tokio::test]
async fn nodes_with_and_without_tls_reach_each_other_until_it_is_required() {
    let ca = CertificateAuthority::new("main");
    let [first, second] = [1, 2].map(|node| of_node(&ca.node(&format!("node{node}")), node));
    for (listens, dials, reached) in [
        (TlsMode::Off, TlsMode::Accept, true),
        (TlsMode::Accept, TlsMode::Off, true),
        (TlsMode::Accept, TlsMode::Accept, true),
        (TlsMode::Demand, TlsMode::Accept, true),
        (TlsMode::Demand, TlsMode::Off, false),
        (TlsMode::Off, TlsMode::Demand, false),
    ] {
        let listening =
            listen_behind(RecordingHandler::new(), "127.0.0.1:0", Acceptor::new(&first, listens, Port::Peer)).await;
        let outbox = Outbox::over(Dialer::new(&second, dials));
        let close = CancellationToken::new();
        for peer in outbox.set([(NodeId::numbered(1), listening.address.clone())].into()) {
            tokio::spawn(peer.run(local(2, ""), RecordingHandler::new(), close.clone()));
        }
        let connected = until_connected(&outbox, &listening.handler, 1);
        let within = if reached { PATIENCE } else { Duration::from_millis(500) };
        assert_eq!(tokio::time::timeout(within, connected).await.is_ok(), reached, "{listens:?}, {dials:?}");
        close.cancel();
    }
}

#[tokio::test]
async fn a_client_with_tls_that_finds_no_slot_is_not_told_that_there_is_no_tls() {
    let ca = CertificateAuthority::new("main");
    let own = of_node(&ca.node("node1"), 1);
    let bench = Bench::start_behind(Acceptor::new(&own, TlsMode::Demand, Port::Client)).await;
    let mut silent = Vec::new();
    for _ in 0..32 {
        silent.push(TcpStream::connect(bench.address()).await.unwrap());
    }
    let tls = of_client(&ca.client("billing"));
    let stream = TcpStream::connect(bench.address()).await.unwrap();
    let error = tls.handshake(stream).await.map(drop).unwrap_err();
    // The client gives up after this kind of error.
    assert_ne!(error.kind(), std::io::ErrorKind::InvalidData, "{error}");
}

/// More than the buffer of a TLS session and that of a socket, in both directions.
#[tokio::test]
async fn large_answers_arrive_whole_over_tls() {
    let ca = CertificateAuthority::new("main");
    let own = of_node(&ca.node("node1"), 1);
    let bench = Bench::start_behind(Acceptor::new(&own, TlsMode::Demand, Port::Client)).await;
    let tls = of_client(&ca.client("billing"));
    let stream = tls.handshake(TcpStream::connect(bench.address()).await.unwrap()).await.unwrap();
    let mut connection = Connection::new(stream);
    connection.put_frame(&Hello::client("test", Bytes::new()).to_frame()).unwrap();
    for id in 1..=20 {
        let get = trine_protocol::cache::Get { key: "now1000000".into() };
        connection.put_frame(&Frame::request(id, &Default::default(), &get.into())).unwrap();
    }
    connection.flush().await.unwrap();
    for _ in 0..=20 {
        let frame = tokio::time::timeout(PATIENCE, connection.read_frame()).await.expect("an answer").unwrap().unwrap();
        assert!(frame.kind == Kind::Welcome || frame.body.len() > 1_000_000, "{:?}", frame.kind);
    }
}

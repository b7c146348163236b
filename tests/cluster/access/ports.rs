//! One table of who gets in: each kind of port with each kind of credentials, on loopback and on a network address.
//!
//! A caller that is refused tries every command, route and action. Their lists come from the node and its source, so a
//! new one is tried too.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::process::Command;

use bytes::Bytes;
use hmac::{Hmac, KeyInit, Mac};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpSocket;
use trine::native::Connection;
use trine_protocol::ErrorCode;
use trine_protocol::command::RequestHeader;
use trine_protocol::frame::{Frame, Kind};
use trine_protocol::handshake::Hello;
use trine_protocol::tls::Tls;
use trine_settings::Port;
use trine_testkit::http::Answer;
use trine_testkit::ports::{CLIENT, LOCK_HTTP, PEER, SQS};
use trine_testkit::process::Process;
use trine_testkit::sandbox::Sandbox;
use trine_testkit::{samples, wait};

use self::Shown::{Certificate, Key, NodeCertificate, Nothing, Secret, Token};
use crate::TRINE;

const SECRET: &str = "the-secret-of-the-cluster";
const TOKEN: &str = "the-token-and-key-of-admin";
const NODE: &str = "node1";
/// The node's address and that of its callers, in a network namespace.
const ON_NETWORK: [Ipv4Addr; 2] = [Ipv4Addr::new(192, 0, 2, 1), Ipv4Addr::new(192, 0, 2, 2)];
/// The routes that tell nothing of a cluster.
const FOR_ANYBODY: [&str; 5] = ["/healthz", "/readyz", "/docs", "/redoc", "/openapi.json"];

/// What a caller presents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Shown {
    Nothing,
    /// TLS, without a certificate of its own.
    OnlyTls,
    Secret,
    WrongSecret,
    /// Over TLS, if the node has certificates.
    Token,
    /// An access key, for SQS.
    Key,
    WrongKey,
    Certificate,
    NodeCertificate,
    /// From another CA with the same name.
    ForeignCertificate,
}

impl Shown {
    const ALL: [Self; 10] = [
        Nothing,
        Self::OnlyTls,
        Secret,
        Self::WrongSecret,
        Token,
        Key,
        Self::WrongKey,
        Certificate,
        NodeCertificate,
        Self::ForeignCertificate,
    ];

    fn secret(self) -> &'static str {
        match self {
            Secret => SECRET,
            Token | Key => TOKEN,
            Self::WrongSecret | Self::WrongKey => "the-secret-of-another-one",
            _ => "",
        }
    }

    fn tls_file(self) -> Option<&'static str> {
        match self {
            Self::OnlyTls | Token => Some("authority.pem"),
            Certificate => Some("admin.pem"),
            NodeCertificate => Some("node2.pem"),
            Self::ForeignCertificate => Some("foreign.pem"),
            _ => None,
        }
    }
}

/// The flags of a node, and who gets in at its ports for clients, at that for SQS, and at that for peers. A port that
/// the flags name as open admits everybody.
struct Row(&'static str, [&'static [Shown]; 3]);

const CERTIFIED: &[Shown] = &[Certificate, NodeCertificate];
const BY_SECRET: [&[Shown]; 3] = [&[Secret]; 3];
const TABLE: &[Row] = &[
    Row("--credentials SECRET", BY_SECRET),
    Row("--credentials SECRET --insecure", BY_SECRET),
    Row("--credentials SECRET --open-port client --open-port sqs", BY_SECRET),
    Row("--credentials SECRET --open-port peer --open-port http", BY_SECRET),
    Row("--tls-dir node1.pem", [CERTIFIED, CERTIFIED, &[NodeCertificate]]),
    Row(
        "--tls-dir node1.pem --tls-peer demand --tls-client demand --tls-http demand",
        [CERTIFIED, CERTIFIED, &[NodeCertificate]],
    ),
    Row(
        "--tls-dir node1.pem --access enforce.toml --access-keys keys",
        [&[Token, Certificate, NodeCertificate], &[Key, Certificate, NodeCertificate], &[NodeCertificate]],
    ),
    Row(
        "--tls-dir node1.pem --access observe.toml --access-keys keys --credentials SECRET",
        [&[Secret, Token, Certificate, NodeCertificate], &[Secret, Key, Certificate, NodeCertificate], &[Secret]],
    ),
];

trait Socket: AsyncRead + AsyncWrite + Unpin {}
impl<S: AsyncRead + AsyncWrite + Unpin> Socket for S {}

/// A folder with all kinds of credentials, the address of its node, and the address of the node's callers.
struct Site {
    sandbox: Sandbox,
    host: IpAddr,
    from: IpAddr,
}

impl Site {
    fn new([host, from]: [Ipv4Addr; 2]) -> Self {
        let sandbox = Sandbox::new(TRINE);
        for words in [
            "authority",
            "node node1",
            "node node2",
            "client admin",
            "authority --out other.pem",
            "client admin --authority other.pem --out foreign.pem",
        ] {
            assert_eq!(sandbox.run(format!("cert {words}").split(' ')).code, 0, "{words}");
        }
        let digest = hex::encode(Sha256::digest(TOKEN));
        for mode in ["enforce", "observe"] {
            let file =
                format!("mode = '{mode}'\n[identity.admin]\nroles = ['operator *']\ntokens = ['sha256:{digest}']");
            std::fs::write(sandbox.folder().join(format!("{mode}.toml")), file).unwrap();
        }
        let keys = sandbox.folder().join("keys");
        std::fs::write(&keys, format!("admin ADMIN {TOKEN}")).unwrap();
        std::fs::set_permissions(keys, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
        Self { sandbox, host: host.into(), from: from.into() }
    }

    fn address(&self, family: u16) -> SocketAddr {
        SocketAddr::new(self.host, self.sandbox.address(family, 1).port())
    }

    fn arguments(&self, flags: &str) -> String {
        let [client, peer, http, sqs] = [CLIENT, PEER, LOCK_HTTP, SQS].map(|family| self.address(family));
        let flags = flags.replace("SECRET", SECRET);
        format!(
            "--node {NODE} --member {NODE},{client},{peer},{http} --listen-sqs {sqs} --cluster-id 1 --data-dir data {flags}"
        )
    }

    async fn serve(&self, flags: &str) -> Process {
        let node = self.sandbox.start(NODE, format!("serve {}", self.arguments(flags)).split_whitespace());
        let shown = if flags.contains("--tls-dir") { Shown::OnlyTls } else { Nothing };
        let is_ready = async || self.http(LOCK_HTTP, shown, "GET /readyz", "", "").await.filter(|it| it.status == 200);
        wait::until("a node that is ready", wait::PATIENCE, is_ready).await;
        node
    }

    async fn connect(&self, family: u16, shown: Shown) -> Option<Box<dyn Socket>> {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(SocketAddr::new(self.from, 0)).unwrap();
        let stream = socket.connect(self.address(family)).await.ok()?;
        let Some(file) = shown.tls_file() else { return Some(Box::new(stream)) };
        let tls = Tls::read(&self.sandbox.folder().join(file)).unwrap();
        Some(Box::new(tls.handshake(stream).await.ok()?))
    }

    /// None if the node ends the connection without an answer.
    async fn http(&self, family: u16, shown: Shown, target: &str, headers: &str, body: &str) -> Option<Answer> {
        let mut stream = self.connect(family, shown).await?;
        let (host, length) = (self.address(family), body.len());
        let head = format!("{target} HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\ncontent-length: {length}\r\n");
        stream.write_all(format!("{head}{headers}\r\n{body}").as_bytes()).await.ok()?;
        let mut bytes = Vec::new();
        drop(stream.read_to_end(&mut bytes).await);
        (!bytes.is_empty()).then(|| Answer::parse(&bytes))
    }

    /// Whether the native port, or that for peers, welcomes the caller. A refused caller gets no answer to a command.
    async fn is_welcome(&self, family: u16, shown: Shown) -> bool {
        let mut connection = Connection::new(self.connect(family, shown).await.expect("a connection"));
        let mut hello = Hello::client("node2", Bytes::from_static(shown.secret().as_bytes()));
        if family == PEER {
            // An inquiry is authenticated like a peer, and needs no membership.
            (hello.cluster_id, hello.incarnation) = (1, 1);
        }
        connection.put_frame(&hello.to_frame()).unwrap();
        let first = connection.read_frame().await.unwrap().expect("an answer");
        if first.kind == Kind::Welcome {
            return true;
        }
        assert_eq!(first.decode_error().unwrap().code, ErrorCode::Unauthenticated, "{shown:?}");
        // The refusal of another cluster's id would name this one's.
        let mut lost = Connection::new(self.connect(family, shown).await.expect("a connection"));
        hello.cluster_id = 2;
        lost.put_frame(&hello.to_frame()).unwrap();
        let refusal = lost.read_frame().await.unwrap().expect("an answer").decode_error().unwrap();
        assert_eq!(refusal.code, ErrorCode::Unauthenticated, "{shown:?}");
        for (request, id) in samples::requests().iter().zip(1..) {
            connection.put_frame(&Frame::request(id, &RequestHeader::default(), request)).unwrap();
        }
        let next = connection.read_frame().await;
        assert!(!matches!(next, Ok(Some(_))), "{shown:?} is refused, and gets {next:?}");
        false
    }

    async fn is_served_over_http(&self, shown: Shown, routes: &Value) -> bool {
        let secret = Some(shown.secret()).filter(|secret| !secret.is_empty());
        let headers = secret.map(|secret| format!("authorization: Bearer {secret}\r\n")).unwrap_or_default();
        let ask = async |target: &str, body: &str| self.http(LOCK_HTTP, shown, target, &headers, body).await;
        let put = ask("POST /v1/cache/put", r#"{"key": "k", "value": {"text": "v"}}"#).await.expect("an answer");
        if put.status == 200 {
            return true;
        }
        for (path, methods) in routes.as_object().unwrap() {
            for (method, route) in methods.as_object().unwrap() {
                let example = &route["requestBody"]["content"]["application/json"]["example"];
                let target = format!("{} {path}", method.to_uppercase());
                let answer = ask(&target, &example.to_string()).await.expect("an answer");
                let is_public = FOR_ANYBODY.contains(&path.as_str());
                assert!(answer.status == put.status || is_public, "{target} with {shown:?}: {answer:?}");
                if answer.status == 200 && path.ends_with('z') {
                    let status = answer.json()["status"].clone();
                    assert_eq!(answer.json(), json!({ "status": status }), "{target} with {shown:?}");
                }
            }
        }
        assert!(
            [400, 401, 403].contains(&put.status) && put.text().contains("Unauthenticated"),
            "{shown:?}: {}",
            put.text()
        );
        false
    }

    async fn is_served_over_sqs(&self, shown: Shown) -> bool {
        let ask = async |action: &str| {
            let key = if matches!(shown, Key | Shown::WrongKey) { "ADMIN" } else { "ANY" };
            let headers = signed(self.address(SQS), action, key, shown.secret());
            self.http(SQS, shown, "POST /", &headers, "{}").await.expect("an answer")
        };
        if ask("ListQueues").await.status == 200 {
            return true;
        }
        for action in sqs_actions() {
            let answer = ask(action).await;
            assert_eq!(answer.status, 403, "{action} with {shown:?}: {answer:?}");
        }
        false
    }

    async fn check(&self, Row(flags, [clients, of_sqs, peers]): &Row) {
        let _node = self.serve(flags).await;
        let has_tls = flags.contains("--tls-dir");
        let tls = if has_tls { " --tls-dir authority.pem" } else { "" };
        let health = self.sandbox.run(format!("health --endpoints {}{tls}", self.address(CLIENT)).split(' '));
        assert_eq!((health.code, health.printed.contains(NODE)), (0, flags.contains("--open-port client")), "{flags}");
        let reader = if has_tls { Shown::OnlyTls } else { Nothing };
        let description = self.http(LOCK_HTTP, reader, "GET /openapi.json", "", "").await.unwrap().json();
        assert_eq!(self.http(LOCK_HTTP, reader, "GET /console/", "", "").await.unwrap().status, 200, "{flags}");
        for shown in Shown::ALL.into_iter().filter(|shown| has_tls || shown.tls_file().is_none()) {
            // A port that demands TLS refuses plain text before any route, and a TLS handshake is slow without
            // optimisation. So only some callers try all routes.
            let tries_all = if flags.contains("demand") { shown == Shown::OnlyTls } else { shown.tls_file().is_none() };
            let routes = if tries_all { &description["paths"] } else { &json!({}) };
            for (port, admitted) in
                [(Port::Client, clients), (Port::Peer, peers), (Port::Http, clients), (Port::Sqs, of_sqs)]
            {
                let gets_in = match port {
                    Port::Client | Port::Peer | Port::Http if matches!(shown, Key | Shown::WrongKey) => continue,
                    Port::Client => self.is_welcome(CLIENT, shown).await,
                    Port::Peer => self.is_welcome(PEER, shown).await,
                    Port::Http => self.is_served_over_http(shown, routes).await,
                    Port::Sqs => self.is_served_over_sqs(shown).await,
                };
                let is_open = flags.contains(&format!("--open-port {port}"));
                assert_eq!(gets_in, is_open || admitted.contains(&shown), "{flags}: {shown:?} at the {port} port");
            }
        }
    }

    /// Checks a node without credentials.
    async fn check_is_open(&self, flags: &str) {
        let _node = self.serve(flags).await;
        assert!(self.is_welcome(CLIENT, Nothing).await && self.is_welcome(PEER, Nothing).await);
        assert!(self.is_served_over_http(Nothing, &json!({})).await && self.is_served_over_sqs(Nothing).await);
        let doctor = self.sandbox.run(["doctor", "--endpoints", &self.address(CLIENT).to_string()]).printed;
        let note = format!("note: {NODE} admits callers without credentials at client {}", self.address(CLIENT));
        assert_eq!(doctor.contains(&note), !self.host.is_loopback(), "{doctor}");
    }
}

/// The headers of an SQS request with the body `{}`, signed unless the secret is empty.
fn signed(host: SocketAddr, action: &str, key: &str, secret: &str) -> String {
    let target = format!("x-amz-target: AmazonSQS.{action}\r\ncontent-type: application/x-amz-json-1.0\r\n");
    if secret.is_empty() {
        return target;
    }
    let time = jiff::Timestamp::now().strftime("%Y%m%dT%H%M%SZ").to_string();
    let scope = format!("{}/us-east-1/sqs/aws4_request", &time[..8]);
    let hash = |text: &str| hex::encode(Sha256::digest(text));
    let names = "host;x-amz-date;x-amz-target";
    let request = format!(
        "POST\n/\n\nhost:{host}\nx-amz-date:{time}\nx-amz-target:AmazonSQS.{action}\n\n{names}\n{}",
        hash("{}")
    );
    let text = format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{}", hash(&request));
    let mac = |key: Vec<u8>, part: &str| {
        Hmac::<Sha256>::new_from_slice(&key).unwrap().chain_update(part).finalize().into_bytes().to_vec()
    };
    let signature = hex::encode(scope.split('/').chain([&*text]).fold(format!("AWS4{secret}").into_bytes(), mac));
    format!(
        "{target}x-amz-date: {time}\r\n\
         authorization: AWS4-HMAC-SHA256 Credential={key}/{scope}, SignedHeaders={names}, Signature={signature}\r\n"
    )
}

/// The actions that the endpoint's `match` names.
fn sqs_actions() -> Vec<&'static str> {
    let arms = include_str!("../../../crates/http/src/sqs/mod.rs").lines().filter_map(|line| line.split_once(" => "));
    let actions = Vec::from_iter(arms.filter_map(|(pattern, _)| pattern.split('"').nth(1)).filter(|it| !it.is_empty()));
    assert!(actions.contains(&"SendMessage") && actions.len() > 20, "{actions:?}");
    actions
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn on_loopback_each_port_admits_only_whom_the_settings_name() {
    let site = Site::new([Ipv4Addr::LOCALHOST; 2]);
    for row in TABLE {
        site.check(row).await;
    }
    site.check_is_open("").await;
    // Nothing tells a node from a stranger here, and only this machine reaches the port.
    let _node = site.serve("--access enforce.toml").await;
    assert!(site.is_welcome(PEER, Nothing).await && !site.is_welcome(CLIENT, Nothing).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "privileged: makes a network namespace"]
async fn on_a_network_address_each_port_admits_only_whom_the_settings_name() {
    const INSIDE: &str = "TRINE_TEST_HAS_NETWORK";
    if std::env::var_os(INSIDE).is_none() {
        let [host, from] = ON_NETWORK;
        let script =
            format!("ip link set lo up && ip address add {host} dev lo && ip address add {from} dev lo && \"$@\"");
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "--net", "sh", "-c", &script, "sh"]).arg(std::env::current_exe().unwrap());
        let output = command.args(["--ignored", "on_a_network_address_each_port"]).env(INSIDE, "1").output().unwrap();
        let said = String::from_utf8_lossy(&output.stdout);
        return assert!(output.status.success() && said.contains("1 passed"), "{said}\n{output:?}");
    }
    let site = Site::new(ON_NETWORK);
    for row in TABLE {
        site.check(row).await;
    }
    site.check_is_open("--insecure").await;
}

#[test]
fn a_node_that_would_be_open_to_the_network_exits_and_the_check_says_so_first() {
    let site = Site::new([Ipv4Addr::LOCALHOST; 2]);
    let everywhere = |family| format!("0.0.0.0:{}", site.address(family).port());
    for (flags, way_on) in [
        (format!("--listen-client {}", everywhere(CLIENT)), "--insecure"),
        (format!("--listen-http {}", everywhere(LOCK_HTTP)), "--insecure"),
        (format!("--listen-peer {} --access enforce.toml --insecure", everywhere(PEER)), "--open-port peer"),
        ("--tls-dir node1.pem --tls-http off".to_owned(), "--open-port http"),
        ("--credentials \u{feff}".to_owned(), "only white space"),
    ] {
        for command in ["config check --", "serve"] {
            let ended = site.sandbox.run(format!("{command} {}", site.arguments(&flags)).split_whitespace());
            assert!(ended.code == 1 && ended.printed.contains(way_on), "{command} {flags}: {}", ended.printed);
        }
    }
    for command in ["config check --for up --", "up"] {
        let ended = site.sandbox.run(format!("{command} --all-interfaces --data-dir data").split(' '));
        assert!(ended.code == 1 && ended.printed.contains("TRINE_CREDENTIALS"), "{command}: {}", ended.printed);
    }
    assert!(!site.sandbox.folder().join("data").exists());
    assert_eq!(site.sandbox.run(["config", "check"]).code, 2, "there is nothing to check");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_open_port_lists_the_callers_that_closing_it_would_refuse() {
    let site = Site::new([Ipv4Addr::LOCALHOST; 2]);
    let flags = "--credentials SECRET --open-port client";
    let _node = site.serve(flags).await;
    let run = |line: &str| site.sandbox.run(format!("{line} --endpoints {}", site.address(CLIENT)).split(' '));
    let listed = || run(&format!("access refusals --json --credentials {SECRET}")).printed;
    assert_eq!((run("health").code, listed()), (0, String::new()));
    assert_eq!([run("queue push q a").code, run("queue push q b --credentials wrong").code], [0, 0]);
    let listed = listed();
    assert!(listed.contains("without credentials") && listed.contains("unknown credentials"), "{listed}");

    let mut check = trine_testkit::process::command(TRINE);
    check.args(format!("config check -- {}", site.arguments("--credentials SECRET")).split(' '));
    let output = check.env("TRINE_OPEN_PORT", "").output().unwrap();
    assert!(output.status.success() && !String::from_utf8_lossy(&output.stdout).contains("admitted"), "{output:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_the_others_refuse_is_not_added() {
    let site = Site::new([Ipv4Addr::LOCALHOST; 2]);
    let _first = site.serve("--credentials SECRET").await;
    let members = format!("--member {} --member {}", site.sandbox.member(1), site.sandbox.member(2));
    let [first, second] = [1, 2].map(|node| site.sandbox.address(CLIENT, node));
    for (name, flags) in [("without", ""), ("wrong", " --credentials wrong")] {
        let join = format!("serve --join --node node2 {members} --cluster-id 1 --data-dir {name}{flags}");
        let new = site.sandbox.start(name, join.split(' '));
        let is_refused = async || new.printed().contains("Unauthenticated").then_some(());
        wait::until("the refusal by the first node", wait::PATIENCE, is_refused).await;
        let added =
            site.sandbox.run(format!("cluster add {second} --endpoints {first} --credentials {SECRET}").split(' '));
        assert!(added.code == 4 && added.printed.contains("with the cluster's secret"), "{}", added.printed);
    }
}

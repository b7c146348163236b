//! Real nodes as the pods of a StatefulSet, with a mock of the API server. The test plays the kubelet.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use trine_testkit::certificates::CertificateAuthority;
use trine_testkit::ports::{CLIENT, LOCK_HTTP, PEER};
use trine_testkit::process::{Process, command_with_default_signals};
use trine_testkit::sandbox::Sandbox;
use trine_testkit::{http, wait};

use crate::TRINE;

const WITHIN: Duration = Duration::from_secs(90);
const SET: &str = "/apis/apps/v1/namespaces/shop/statefulsets/trine";
const NAMESPACE: &str = "/api/v1/namespaces/shop";
/// Enough queues for every group.
const QUEUES: usize = 8;

type Objects = Arc<Mutex<BTreeMap<&'static str, Value>>>;

async fn serve_api(listener: TcpListener, pem: String, objects: Objects) {
    let chain = CertificateDer::pem_slice_iter(pem.as_bytes()).flatten().collect();
    let config = ServerConfig::builder_with_provider(Arc::new(trine_protocol::tls::crypto_provider()));
    let config = config.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let config = config.with_single_cert(chain, PrivateKeyDer::from_pem_slice(pem.as_bytes()).unwrap());
    let acceptor = TlsAcceptor::from(Arc::new(config.unwrap()));
    while let Ok((stream, _)) = listener.accept().await {
        let objects = Arc::clone(&objects);
        let service = hyper::service::service_fn(move |request| {
            let object = objects.lock().unwrap().get(request.uri().path()).map(Value::to_string);
            let status = if object.is_some() && request.headers()["authorization"] == "Bearer t" { 200 } else { 403 };
            std::future::ready(hyper::Response::builder().status(status).body(object.unwrap_or_default()))
        });
        let Ok(stream) = acceptor.accept(stream).await else { continue };
        let stream = hyper_util::rt::TokioIo::new(stream);
        tokio::spawn(hyper::server::conn::http1::Builder::new().serve_connection(stream, service));
    }
}

struct Set {
    pods: BTreeMap<u8, Process>,
    objects: Objects,
    api: SocketAddr,
    sandbox: Sandbox,
}

impl Set {
    /// Three ready pods, with a message in each queue.
    async fn install() -> Self {
        let (sandbox, ca, objects) = (Sandbox::new(TRINE), CertificateAuthority::new("api"), Objects::default());
        for (name, text) in [("ca.crt", ca.pem()), ("token", "t\n"), ("namespace", "shop")] {
            std::fs::write(sandbox.folder().join(name), text).unwrap();
        }
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let api = listener.local_addr().unwrap();
        tokio::spawn(serve_api(listener, ca.issue("127.0.0.1", [-1, 1]), Arc::clone(&objects)));
        let mut set = Self { pods: BTreeMap::new(), objects, api, sandbox };
        set.scale(3);
        set.start(&[0, 1, 2]).ready(&[0, 1, 2]);
        (0..QUEUES).for_each(|queue| drop(set.trine(&format!("queue push q{queue} kept"))));
        set
    }

    fn scale(&self, replicas: u8) {
        self.objects.lock().unwrap().insert(SET, json!({ "spec": { "replicas": replicas } }));
    }

    fn address(&self, family: u16, pod: impl std::fmt::Display) -> String {
        format!("127.0.1.1{pod}:{}", self.sandbox.address(family, 1).port())
    }

    fn start(&mut self, pods: &[u8]) -> &Self {
        let member =
            |pod: &str| format!("node{pod},{}", [CLIENT, PEER, LOCK_HTTP].map(|it| self.address(it, pod)).join(","));
        let (founders, pattern) = (["0", "1", "2"].map(member).join(" "), member("{}"));
        for pod in pods {
            let (name, mut command) = (format!("node{pod}"), command_with_default_signals(TRINE));
            command.args(["serve", "--node", &name, "--data-dir", &name, "--cluster-id=5", "--member", &founders]);
            command.args(["--stateful-set=trine", "--member-pattern", &pattern, "--service-account=."]);
            command
                .env("KUBERNETES_SERVICE_HOST", "127.0.0.1")
                .env("KUBERNETES_SERVICE_PORT", self.api.port().to_string());
            self.pods.insert(*pod, Process::spawn(&mut command, self.sandbox.folder(), &name));
        }
        self
    }

    fn pod(&mut self, pod: u8) -> &mut Process {
        self.pods.get_mut(&pod).unwrap()
    }

    fn lose_volume(&mut self, pod: u8) {
        self.pod(pod).kill();
        std::fs::remove_dir_all(self.sandbox.data(pod.into())).unwrap();
    }

    fn probe_says(&self, pod: u8, words: &str) {
        let probe = || http::get(self.address(LOCK_HTTP, pod).parse().unwrap(), "/readyz").ok();
        wait::until_blocking(&format!("node{pod}: {words}"), WITHIN, || probe().filter(|it| it.text().contains(words)));
    }

    fn ready(&self, pods: &[u8]) {
        pods.iter().for_each(|pod| self.probe_says(*pod, "\"ready\""));
    }

    fn is_held(&mut self, pod: u8, why: &str) {
        let seen = self.pod(pod).printed().len();
        self.pod(pod).signal(Signal::TERM);
        wait::until_blocking("a pod to stay", WITHIN, || self.pods[&pod].printed()[seen..].find(why));
    }

    fn end(&mut self, pods: &[u8]) {
        pods.iter().for_each(|pod| self.pod(*pod).signal(Signal::TERM));
        pods.iter().for_each(|pod| assert!(self.pod(*pod).exit_within(WITHIN).success()));
    }

    fn trine(&self, words: &str) -> String {
        let words = format!("{words} --deadline 30s --endpoints {}", self.address(CLIENT, 0));
        let ended = self.sandbox.run(words.split(' '));
        assert_eq!(ended.code, 0, "{}", ended.printed);
        ended.printed
    }

    fn has_its_messages(&self) {
        (0..QUEUES).for_each(|queue| assert!(self.trine(&format!("queue peek q{queue}")).contains("kept")));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_cluster_follows_the_number_of_pods() {
    let mut set = Set::install().await;
    // The second time, the new pods find the volumes of the removed ones.
    for _ in 0..2 {
        set.scale(5);
        set.start(&[3, 4]).ready(&[0, 1, 2, 3, 4]);
        assert!(!set.sandbox.data(4).join("old-copy-1").exists());
        set.scale(3);
        set.end(&[3, 4]);
        set.has_its_messages();
    }
    for line in set.pods.values().flat_map(|pod| Vec::from_iter(pod.printed().lines().map(str::to_owned))) {
        let is_alarm = line.contains("ERROR") || (line.contains("WARN") && line.contains("handshake"));
        assert!(!is_alarm, "scaling needs no operator: {line}");
    }
    set.scale(0);
    set.end(&[0]);
    set.end(&[1, 2]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn an_empty_pod_is_let_in_only_by_a_majority_with_data() {
    let mut set = Set::install().await;
    set.pod(2).kill();
    set.lose_volume(1);
    set.start(&[1]).probe_says(1, "has no majority: start node2");
    set.start(&[2]).ready(&[0, 1, 2]);
    set.pod(2).kill();
    set.has_its_messages();

    [0, 1].into_iter().for_each(|pod| set.lose_volume(pod));
    set.start(&[0, 1]);
    // Outside a set, two founders go on without the third after 3 s.
    let node = || http::get(set.address(LOCK_HTTP, 0).parse().unwrap(), "/").ok().map(|it| it.json());
    wait::until_blocking("6 s of uptime", WITHIN, || node().filter(|it| it["uptime_ms"].as_u64() > Some(6_000)));
    set.probe_says(0, "waits for node2");
    set.start(&[2]).probe_says(0, "trine recover");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn no_pod_stops_while_another_is_away() {
    let mut set = Set::install().await;
    set.pod(1).kill();
    set.is_held(2, "needs it while");
    set.has_its_messages();
    set.start(&[1]);
    assert!(set.pod(2).exit_within(WITHIN).success());

    set.objects.lock().unwrap().remove(SET);
    set.is_held(1, "stops later, because the API server answers 403");
    set.scale(3);
    wait::until_blocking("the pod to stay", WITHIN, || set.pods[&1].printed().find("needs it while"));
    set.objects.lock().unwrap().insert(NAMESPACE, json!({ "metadata": { "deletionTimestamp": "now" } }));
    assert!(set.pod(1).exit_within(WITHIN).success());
}

//! HTTPS beside HTTP, and what is answered to those who are not let in.

use trine_http::http::RestOptions;
use trine_primitives::ids::NodeId;
use trine_protocol::tls::{self, Files};
use trine_settings::Port;
use trine_settings::TlsMode;
use trine_testkit::certificates::CertificateAuthority;
use trine_testkit::http::{Answer, over_tls};
use trine_tls::{Acceptor, Tls};

use super::plain::Service;

async fn start(ca: &CertificateAuthority, mode: TlsMode) -> Service {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("node1.pem");
    std::fs::write(&path, ca.node("node1")).unwrap();
    let tls = Tls::read(&path, NodeId::numbered(1)).unwrap();
    Service::start(RestOptions { acceptor: Acceptor::new(&tls, mode, Port::Http), ..Default::default() }).await
}

async fn ask(service: &Service, certificates: &str, path: &str) -> Answer {
    let tls = tls::Tls::new(Files::in_one(certificates).certificates().unwrap()).unwrap();
    over_tls(&tls, service.addresses[0], "GET", path, "", "").await.unwrap()
}

#[tokio::test]
async fn https_and_http_share_a_port_until_tls_is_required() {
    let ca = CertificateAuthority::new("main");
    for (mode, plain) in [(TlsMode::Accept, 200), (TlsMode::Demand, 400)] {
        let service = start(&ca, mode).await;
        let answer = service.get("/healthz").await;
        assert_eq!(answer.status, plain, "{mode:?}");
        assert_eq!(answer.text().contains("requires TLS"), plain == 400, "{mode:?}");
        for certificates in [ca.pem().to_owned(), ca.client("billing"), ca.node("node2")] {
            assert_eq!(ask(&service, &certificates, "/healthz").await.status, 200, "{mode:?}");
        }
    }
}

#[tokio::test]
async fn a_client_whose_certificate_is_not_taken_is_told_why() {
    let ca = CertificateAuthority::new("main");
    let service = start(&ca, TlsMode::Accept).await;
    let cases = [
        (ca.issue("billing.client.main.trine.internal", [-3, -2]), "ended on"),
        (ca.issue("billing.client.other.trine.internal", [-1, 1]), "not of this cluster"),
        (CertificateAuthority::new("main").client("billing"), "not signed by"),
    ];
    for (certificates, word) in cases {
        let answer = ask(&service, &certificates, "/healthz").await;
        assert_eq!(answer.status, 403, "{word}");
        assert!(answer.json()["detail"].as_str().unwrap().contains(word), "{}", answer.text());
    }
}

#[tokio::test]
async fn whoever_comes_over_tls_is_sent_on_over_tls() {
    let ca = CertificateAuthority::new("main");
    let service = start(&ca, TlsMode::Accept).await;
    let plain = service.get("/").await;
    let encrypted = ask(&service, ca.pem(), "/").await;
    for (answer, scheme) in [(plain, "http://"), (encrypted, "https://")] {
        let address = answer.json()["nodes"][0]["http"].as_str().unwrap().to_owned();
        assert!(address.starts_with(scheme), "{address}");
    }
}

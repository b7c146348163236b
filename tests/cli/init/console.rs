//! What a browser gets for the console: a CA that is limited to the cluster's names, and a token.

use std::fs;
use std::sync::Arc;

use serde_json::json;
use tokio_rustls::rustls::RootCertStore;
use tokio_rustls::rustls::client::WebPkiServerVerifier;
use tokio_rustls::rustls::client::danger::ServerCertVerifier;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use trine_protocol::tls::crypto_provider;

use super::{Laptop, private_key};
use crate::cli::{REFUSED, USAGE};

const BROWSER: &str = "operator/browser.crt";
const HOSTS: [(&str, &str); 3] = [("node1", "db1.example"), ("node2", "192.0.2.2"), ("node3", "2001:db8::3")];
const STRANGERS: [&str; 8] = [
    "unrelated.test",
    "example",
    "xdb1.example",
    "www.db1.example",
    "www.localhost",
    "other.trine.internal",
    "192.0.2.3",
    "2001:db8::4",
];

/// Whether an HTTPS client that trusts only `ca` accepts a server with all certificates of the file `server`.
fn vouches(ca: &str, server: &str, host: &str) -> bool {
    let certificates = |text: &str| Vec::from_iter(CertificateDer::pem_slice_iter(text.as_bytes()).flatten());
    let mut roots = RootCertStore::empty();
    assert_eq!(roots.add_parsable_certificates(certificates(ca)), (1, 0));
    let provider = Arc::new(crypto_provider());
    let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider).build().unwrap();
    let (chain, host) = (certificates(server), ServerName::try_from(host).unwrap());
    verifier.verify_server_cert(&chain[0], &chain[1..], &host, &[], UnixTime::now()).is_ok()
}

impl Laptop {
    /// The file of a new certificate that the cluster's CA has signed for a host.
    fn signed_for(&self, host: &str) -> String {
        self.done(&format!(
            "cert node other --host {host} --authority trine-cluster/operator/authority.pem --out trine-cluster/other.pem"
        ));
        let file = self.read("other.pem");
        fs::remove_file(self.path("other.pem")).unwrap();
        file
    }

    fn browser_accepts(&self, node: &str, host: &str) -> bool {
        vouches(&self.read(BROWSER), &self.read(&format!("{node}/node.pem")), host)
    }

    #[track_caller]
    fn assert_limited(&self, file: &str) {
        for host in STRANGERS {
            let server = self.signed_for(host);
            assert!(vouches(&self.read("operator/ca.crt"), &server, host), "{host}");
            assert!(!vouches(&self.read(file), &server, host), "{host}");
        }
    }
}

#[test]
fn the_ca_for_browsers_vouches_for_the_nodes_and_for_no_other_name_or_address() {
    let laptop = Laptop::with_a_cluster();
    for (node, host) in HOSTS {
        assert!(laptop.browser_accepts(node, host) && laptop.browser_accepts(node, "localhost"), "{node}");
    }
    laptop.assert_limited(BROWSER);
    assert!(!laptop.read(BROWSER).contains("KEY"));
}

#[test]
fn the_ca_for_browsers_follows_the_nodes_and_the_next_ca() {
    let laptop = Laptop::with_a_cluster();
    let changes_it = |line: &str| laptop.done(line).text().contains(BROWSER);
    assert!(changes_it("init --host db4.example,a") && laptop.browser_accepts("node4", "db4.example"));
    assert!(changes_it("init --forget node4") && !laptop.browser_accepts("node4", "db4.example"));
    assert!(!changes_it("init --renew --app billing"));

    let imported = laptop.read(BROWSER);
    laptop.done("cert authority --next trine-cluster/operator/authority.pem --out trine-cluster/next.pem");
    fs::rename(laptop.path("next.pem"), laptop.path("operator/authority.pem")).unwrap();
    assert!(changes_it("init --renew") && laptop.browser_accepts("node1", "db1.example"));
    assert!(vouches(&imported, &laptop.read("node1/node.pem"), "db1.example"));
    assert!(!vouches(&imported, &laptop.signed_for("unrelated.test"), "unrelated.test"));
    laptop.assert_limited(BROWSER);
}

#[test]
fn a_folder_without_a_ca_for_browsers_gets_one_that_covers_certificates_made_by_hand() {
    let laptop = Laptop::with_a_cluster();
    let by_hand = laptop.signed_for("db1.example --host Console.example --host 198.51.100.1 --host *.pods.example");
    fs::write(laptop.path("node1/node.pem"), &by_hand).unwrap();
    fs::remove_file(laptop.path(BROWSER)).unwrap();
    assert_eq!(laptop.done("init --json").json()["written"], json!([BROWSER]));
    for host in ["db1.example", "console.example", "198.51.100.1", "a.pods.example"] {
        assert!(laptop.browser_accepts("node1", host), "{host}");
    }
    fs::write(laptop.path(BROWSER), laptop.read("operator/ca.crt")).unwrap();
    let warnings = laptop.done("init --alias trine.example").errors;
    assert!(warnings.contains("node1/node.pem") && warnings.contains("lacks trine.example"), "{warnings}");
    assert_eq!(laptop.read("node1/node.pem"), by_hand);
    laptop.assert_limited(BROWSER);
}

#[test]
fn a_ca_for_browsers_is_made_by_hand() {
    let laptop = Laptop::with_a_cluster();
    let make = "cert browser --authority trine-cluster/operator/authority.pem";
    // Without an IP address among the hosts, addresses have to be limited too.
    laptop.done(&format!("{make} --host DB1.example --out trine-cluster/one.crt"));
    assert!(vouches(&laptop.read("one.crt"), &laptop.read("node1/node.pem"), "db1.example"));
    assert!(!vouches(&laptop.read("one.crt"), &laptop.read("node2/node.pem"), "192.0.2.2"));
    laptop.assert_limited("one.crt");
    for host in ["", ".", "*", "*.", "db1.example:9000", "0.0.0.0"] {
        let ended = laptop.run(&format!("{make} --host={host}"));
        assert!(ended.code == USAGE && ended.errors.contains("without a port"), "{host}: {ended:?}");
    }
}

#[test]
fn an_alias_enters_the_certificates_of_all_nodes_until_it_is_dropped() {
    let laptop = Laptop::with_a_cluster();
    let key = private_key(&laptop.read("node1/node.pem")).to_owned();
    let aliases = ["trine.example", "eu.trine.example", "198.51.100.1"];
    let add = format!("init --alias {}", aliases.join(" --alias "));
    assert!(laptop.done(&add).text().contains("deploy node3"));
    assert_eq!(laptop.done(&format!("{add} --json")).json()["written"], json!([]));
    laptop.done("init --host db4.example,a");
    for node in ["node1", "node4"] {
        assert!(aliases.iter().all(|alias| laptop.browser_accepts(node, alias)), "{node}");
    }
    laptop.assert_limited(BROWSER);

    let old = laptop.read("node1/node.pem");
    laptop.done("init --drop-alias 198.51.100.1");
    assert!(laptop.browser_accepts("node1", "trine.example") && !vouches(&laptop.read(BROWSER), &old, "198.51.100.1"));
    assert_eq!(private_key(&laptop.read("node1/node.pem")), key);
}

#[test]
fn a_new_token_takes_the_place_of_the_old_one_even_if_that_is_lost() {
    let laptop = Laptop::with_a_cluster();
    let digest = || {
        use sha2::Digest;
        hex::encode(sha2::Sha256::digest(laptop.read("operator/console.token").trim()))
    };
    laptop.append("operator/access.toml", &format!("[identity.support]\ntokens = ['sha256:{}']\n", "1".repeat(64)));
    let (first, access) = (digest(), laptop.read("operator/access.toml"));
    let replace = || {
        let ended = laptop.done("init --new-token");
        assert!(ended.text().contains("deploy node3") && ended.errors.is_empty(), "{ended:?}");
        assert_ne!(digest(), first);
        assert_eq!(laptop.read("node3/access.toml"), access.replace(&first, &digest()));
    };
    replace();
    fs::remove_file(laptop.path("operator/console.token")).unwrap();
    assert!(laptop.done("init").errors.contains("--new-token"));
    replace();
    // As if a run had been interrupted between the two files.
    fs::write(laptop.path("operator/access.toml"), &access).unwrap();
    replace();

    fs::write(laptop.path("operator/access.toml"), access.replacen("tokens", "# tokens", 1)).unwrap();
    let before = laptop.files();
    laptop.run("init --new-token").fails(REFUSED, &["trine access token"]);
    assert_eq!(laptop.files(), before);
}

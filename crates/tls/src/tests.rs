//! Certificates that change while a node runs.

use std::fs;

use trine_testkit::certificates::CertificateAuthority;

use super::*;

const NODE: &str = "node1";

fn ends(tls: &Tls) -> u64 {
    tls.loaded().expect("certificates").ends
}

fn poll(tls: &Tls) -> Result<bool, String> {
    let source = tls.source.as_ref().unwrap();
    source.take(Files::read(&source.path)?, &tls.listed)
}

#[test]
fn only_a_whole_that_fits_replaces_the_old_certificate() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("node1.pem");
    let ca = CertificateAuthority::new("main");
    let issue = |days| ca.issue("node1.main.trine.internal", days);
    fs::write(&path, issue([-1, 1])).unwrap();
    let tls = Tls::read(&path, NODE.parse().unwrap()).unwrap();
    let poll = || poll(&tls);
    let old = ends(&tls);
    assert_eq!(poll(), Ok(false));

    let newer = issue([-1, 2]);
    let cases = [
        // Half a file: the parser's error depends on where the file is cut.
        (newer[..newer.len() / 2].to_owned(), ""),
        (String::new(), "no certificate of a CA"),
        (ca.pem().to_owned(), "no certificate with a key"),
        (ca.node("node2"), "node2"),
        (ca.client("billing"), "billing"),
        (issue([-3, -2]), "ended on"),
        (issue([1, 2]), "begins on"),
        (CertificateAuthority::new("main").node(NODE), "unrelated CA"),
    ];
    for (text, word) in cases {
        fs::write(&path, text).unwrap();
        let why = poll().unwrap_err();
        assert!(why.contains(word), "{word}: {why}");
        assert_eq!(ends(&tls), old, "{word}");
    }
    fs::write(&path, &newer).unwrap();
    assert_eq!((poll(), poll()), (Ok(true), Ok(false)));
    assert!(ends(&tls) > old);
}

#[test]
fn certificates_are_found_in_each_form() {
    let folder = tempfile::tempdir().unwrap();
    let directory = folder.path();
    let read = || Tls::read(directory, NODE.parse().unwrap()).map(|_| ());
    assert!(read().unwrap_err().contains("neither ca.crt nor a .pem file"));
    let ca = CertificateAuthority::new("main");
    let whole = ca.node(NODE);
    fs::write(directory.join("node1.pem"), &whole).unwrap();
    assert_eq!(read(), Ok(()));
    fs::write(directory.join("authority.pem"), ca.pem()).unwrap();
    assert!(read().unwrap_err().contains("several .pem files"));
    fs::write(directory.join("ca.crt"), ca.pem()).unwrap();
    assert!(read().unwrap_err().contains("no certificate with a key"));
    // A certificate and its key may lie in both files: each is read for its own part.
    fs::write(directory.join("tls.crt"), &whole).unwrap();
    assert!(read().unwrap_err().contains("no key"));
    fs::write(directory.join("tls.key"), &whole).unwrap();
    assert_eq!(read(), Ok(()));
    fs::write(directory.join("tls.key"), ca.node(NODE)).unwrap();
    assert!(read().unwrap_err().contains("cannot be used"), "the key of another certificate");
}

#[test]
fn a_new_ca_can_be_trusted_beside_the_old_one() {
    let (old, new) = (CertificateAuthority::new("main"), CertificateAuthority::new("main"));
    let certificates = |text: String| Files::in_one(text).certificates().unwrap();
    let newer = certificates(new.node("node2"));
    for side in [Side::Connects, Side::Listens] {
        let both = certificates(old.node(NODE) + new.pem());
        assert!(both.judge(newer.chain(), side, clock::wall_seconds()).is_ok());
        assert!(certificates(old.node(NODE)).judge(newer.chain(), side, clock::wall_seconds()).is_err());
    }
}

#[test]
fn a_listed_name_makes_a_client_of_a_valid_certificate_as_long_as_it_is_listed() {
    let ca = CertificateAuthority::new("main");
    let certificates = |text: String| Files::in_one(text).certificates().unwrap();
    let own = certificates(ca.node(NODE));
    let listed = Listed::default();
    let name = "billing.example";
    let list =
        |client: &str| listed.replace(Lists { clients: [(name.into(), client.into())].into(), ..Lists::default() });
    let admit = |text| listed.admit(&own, certificates(text).chain(), Side::Connects);
    list("billing");
    for (text, word) in [
        (ca.issue("eu.billing.example", [-1, 1]), "names nobody"),
        (ca.issue("*.example", [-1, 1]), "names nobody"),
        (ca.issue(name, [-3, -2]), "ended on"),
        (CertificateAuthority::new("main").issue(name, [-1, 1]), "not signed by"),
    ] {
        let why = admit(text).unwrap_err();
        assert!(why.contains(word), "{word}: {why}");
    }
    let pass = admit(ca.issue(name, [-1, 1])).unwrap();
    assert_eq!(pass.owner().name, Name::Client("billing".into()));
    let cx = std::task::Context::from_waker(std::task::Waker::noop());
    list("billing");
    assert!(pass.check(&cx).is_ok());
    list("sales");
    assert!(pass.check(&cx).is_err());
}

/// The certificates of a node, and the file that they come from.
fn of_node(text: &str) -> (Tls, tempfile::NamedTempFile) {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, text).unwrap();
    (Tls::read(file.path(), NODE.parse().unwrap()).unwrap(), file)
}

#[test]
fn a_chain_ends_with_the_first_certificate_that_it_needs() {
    let root = CertificateAuthority::new("main");
    let issue = |ca: &CertificateAuthority, days| ca.issue("node1.main.trine.internal", [-1, days]);
    let days_left = |text: String| (ends(&of_node(&text).0) - clock::wall_seconds() + 43_200) / 86_400;
    let middle = root.intermediate("middle", [-1, 3]);
    assert_eq!(days_left(issue(&middle, 2)), 2);
    assert_eq!(days_left(issue(&middle, 90)), 3);
    assert_eq!(days_left(issue(&middle.intermediate("lower", [-1, 5]), 90)), 3);
    assert_eq!(days_left(issue(&root, 90)), 10, "the root counts");
    assert_eq!(days_left(issue(&root, 5) + middle.pem()), 5, "a certificate off the path does not");
    assert_eq!(days_left(issue(&root, 5) + root.intermediate("old link", [-3, -2]).pem()), 5);
    for (days, words) in [([-3, -2], "CA 'middle', which ended on"), ([2, 3], "'middle', which begins on")] {
        let certificates = Files::in_one(issue(&root.intermediate("middle", days), 90)).certificates().unwrap();
        let why = certificates.judge_own(Side::Listens, clock::wall_seconds()).unwrap_err();
        assert!(why.contains(words), "{why}");
    }
}

#[test]
fn certificates_are_read_as_editors_save_them() {
    let text = CertificateAuthority::new("main").client("billing");
    let mut forms = vec![format!("\u{feff}{text}"), text.replace("\n-----BEGIN", "-----BEGIN")];
    forms.extend(["\r\n", "\r", " \n", "\n\n", "\n  "].map(|end| text.replace('\n', end)));
    let utf16 = forms[0].encode_utf16().flat_map(u16::to_le_bytes).collect();
    for form in forms.into_iter().map(String::into_bytes).chain([utf16]) {
        let certificates = Files::in_one(form.clone()).certificates().unwrap();
        let own = certificates.judge_own(Side::Connects, clock::wall_seconds()).map(|own| own.name);
        assert_eq!(own, Ok(Name::Client("billing".into())), "{}", String::from_utf8_lossy(&form));
    }
}

#[test]
fn an_error_does_not_quote_a_key_that_has_lost_its_line_breaks() {
    let ca = CertificateAuthority::new("main");
    let whole = ca.node(NODE);
    let begin = whole.find("-----BEGIN PRIVATE KEY").unwrap();
    let key = whole[begin..].split_inclusive("-----END PRIVATE KEY-----").next().unwrap();
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("ca.crt"), ca.pem()).unwrap();
    fs::write(folder.path().join("tls.crt"), whole.replace(key, "")).unwrap();
    for flat in [key.replace('\n', " "), key.replace('\n', "\\n"), format!("\"{}\"", key.replace('\n', ""))] {
        fs::write(folder.path().join("tls.key"), &flat).unwrap();
        for files in [Files::in_one(whole.replace(key, &flat)), Files::read(folder.path()).unwrap()] {
            let why = files.certificates().unwrap_err();
            let (what, expected) = why.split_once(": ").unwrap();
            assert!(what.contains("key") && expected == trine_protocol::saved::PEM_EXPECTED, "{why}");
        }
    }
}

#[test]
fn a_part_of_an_identity_is_an_error() {
    let ca = CertificateAuthority::new("main");
    let whole = ca.client("billing");
    let without_certificate = whole.split_once("-----END CERTIFICATE-----").unwrap().1;
    assert!(
        Files::in_one(without_certificate).certificates().unwrap_err().contains("no certificate of a node or client")
    );
    let folder = tempfile::tempdir().unwrap();
    for (file, text, words) in
        [("tls.key", whole.as_str(), "no certificate of a node"), ("tls.crt", "", "tls.crt: there is no")]
    {
        fs::write(folder.path().join("ca.crt"), ca.pem()).unwrap();
        fs::write(folder.path().join(file), text).unwrap();
        let why = Files::read(folder.path()).and_then(|files| files.certificates()).unwrap_err();
        assert!(why.contains(words), "{why}");
    }
}

#[test]
fn a_dropped_ca_loses_its_connections_in_both_directions() {
    let (old, new) = (CertificateAuthority::new("main"), CertificateAuthority::new("main"));
    let (tls, file) = of_node(&(old.node(NODE) + new.pem()));
    let admit = |text: String, side| tls.admit(Files::in_one(text).certificates().unwrap().chain(), side).unwrap();
    let of = |ca: &CertificateAuthority| {
        [admit(ca.client("billing"), Side::Connects), admit(ca.node("node2"), Side::Listens)]
    };
    let (dropped, kept) = (of(&old), of(&new));
    let cx = std::task::Context::from_waker(std::task::Waker::noop());
    fs::write(&file, new.node(NODE) + old.pem()).unwrap();
    assert_eq!(poll(&tls), Ok(true));
    assert!(dropped.iter().chain(&kept).all(|pass| pass.check(&cx).is_ok()));
    fs::write(&file, new.node(NODE)).unwrap();
    assert_eq!(poll(&tls), Ok(true));
    assert!(kept.iter().all(|pass| pass.check(&cx).is_ok()));
    assert!(dropped.iter().all(|pass| pass.check(&cx).unwrap_err().message.contains("not signed by a CA")));
}

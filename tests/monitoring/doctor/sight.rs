//! The doctor says what permissions keep it from checking, and neither it nor its bundle gives anything away.

use std::os::unix::fs::PermissionsExt;

use serde_json::Value;
use sha2::{Digest, Sha256};
use trine_testkit::wait::{PATIENCE, until_blocking};

use super::Ward;

#[test]
fn permissions_limit_the_findings_and_a_bundle_has_no_secret() {
    let ward = Ward::new();
    let identities = [("admin", r#""queue:* *", "node:metrics""#), ("team", r#""queue:look team-*""#), ("guest", "")];
    let identity = |(name, may)| {
        let digest = hex::encode(Sha256::digest(format!("private-{name}")));
        format!("[identity.{name}]\ntokens = [\"sha256:{digest}\"]\nmay = [{may}]\n")
    };
    ward.write("access.toml", &identities.map(identity).concat());
    let _nodes = [1, 2, 3].map(|node| ward.serve(node, "--access access.toml --credentials private-secret"));
    let admin = "--credentials private-admin";
    ward.finds(admin, &[]);
    ["payroll", "team-mail"].iter().for_each(|queue| ward.bury(queue, admin));
    ward.finds(admin, &["warning dead-messages: dead messages lie in 'payroll' (1), 'team-mail' (1)"]);

    let team = ward.finds("--credentials private-team", &["warning dead-messages", "unchecked measurements"]);
    assert_eq!(team["findings"][0]["text"], "dead messages lie in 'team-mail' (1)");
    assert_eq!(team["checked"]["queues"], 1);
    let guest = ward.finds("--credentials private-guest", &["unchecked measurements", "unchecked queues"]).to_string();
    assert!(guest.contains("node:metrics") && !guest.contains("payroll") && !guest.contains("team-mail"), "{guest}");
    assert_eq!(ward.run("doctor --credentials wrong").0, 4);

    until_blocking("a bundle with all nodes", PATIENCE, || {
        let report: Value =
            serde_json::from_str(&ward.run(&format!("doctor --json --bundle {admin}")).1).expect("JSON");
        let path = ward.sandbox.folder().join(report["bundle"].as_str().expect("a name"));
        assert_eq!(path.metadata().expect("a file").permissions().mode() & 0o077, 0);
        let text = std::fs::read_to_string(path).expect("a text");
        assert!(!text.contains("private"), "{text}");
        let bundle: Value = serde_json::from_str(&text).expect("JSON");
        assert_eq!(bundle["findings"], report["findings"]);
        bundle["nodes"][2]["vitals"]["machine"]["open_files"].as_u64()
    });
}

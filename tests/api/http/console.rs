//! How the files of the console are served. `tests/api/console` uses them in a browser.

use std::path::Path;

use trine_http::http::RestOptions;

use super::plain::Service;

/// The files below a folder that a browser loads.
fn files(root: &Path, folder: &Path) -> Vec<String> {
    let mut found = Vec::new();
    for path in std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
        match path.extension().and_then(|extension| extension.to_str()) {
            None => found.extend(files(root, &path)),
            Some("rs" | "ts") => {}
            Some(_) => found.push(path.strip_prefix(root).unwrap().display().to_string()),
        }
    }
    found
}

#[tokio::test]
async fn every_file_is_served_under_a_strict_policy_and_only_once() {
    let service = Service::start(RestOptions::default()).await;
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("crates/http/src/console");
    for name in files(&root, &root) {
        let path = format!("/console/{name}");
        let answer = service.get(&path).await;
        assert_eq!(answer.text(), std::fs::read_to_string(root.join(&name)).unwrap(), "{name}");
        let policy = answer.header("content-security-policy").unwrap();
        assert!(policy.starts_with("default-src 'none'") && !policy.contains("unsafe"), "{policy}");
        assert_eq!(answer.header("cache-control"), Some("no-cache"));
        for (tag, status) in [(format!("W/{}", answer.header("etag").unwrap()), 304), ("\"older\"".to_owned(), 200)] {
            let known = format!("if-none-match: {tag}\r\n");
            assert_eq!(service.ask_at(service.addresses[0], "GET", &path, &known, b"").await.status, status);
        }
    }
    assert_eq!(service.get("/console/").await.header("content-type"), Some("text/html; charset=utf-8"));
    assert_eq!(service.get("/console/mod.rs").await.status, 404);
    assert_eq!(service.post("/console/", "").await.status, 405);
}

#[tokio::test]
async fn a_browser_is_sent_to_the_console_and_a_program_gets_json() {
    let service = Service::start(RestOptions::default()).await;
    for (accepted, location) in [
        ("text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8", Some("console/")),
        ("*/*", None),
        ("application/json, text/html", None),
        ("text/html, image/gif, image/jpeg, *; q=.2, */*; q=.2", None),
    ] {
        let answer = service.ask_at(service.addresses[0], "GET", "/", &format!("accept: {accepted}\r\n"), b"").await;
        assert_eq!((answer.header("location"), answer.status), (location, location.map_or(200, |_| 302)), "{accepted}");
    }
    assert_eq!(service.get("/console").await.header("location"), Some("console/"));
}

#[tokio::test]
async fn the_address_for_health_has_no_console() {
    let service = Service::start(RestOptions { only_health: true, ..RestOptions::default() }).await;
    assert_eq!(service.get("/console/").await.status, 404);
}

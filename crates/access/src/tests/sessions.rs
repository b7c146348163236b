//! Sessions in the authorizer.

use std::path::PathBuf;
use std::sync::Arc;

use futures_util::FutureExt;
use trine_gateway::{CallOptions, Credentials, Gateway};
use trine_protocol::cluster::{KeepAlive, OpenSession};
use trine_protocol::{ErrorCode, Request};
use trine_replica::effect::SessionRef;
use trine_settings::Secret;
use trine_tls::Proof;

use super::Behind;
use crate::{Access, Authorizer, Digest, Rules};

fn call(authorizer: &Authorizer<Behind>, request: Request, session: Option<u64>) -> ErrorCode {
    let session = session.map(|session| SessionRef { session, sequence: 1, acked_below: 1, opens: 0 });
    let options = CallOptions { session, ..CallOptions::default() };
    authorizer.call(request, options).now_or_never().expect("it does not wait").expect_err("nobody answers").code
}

#[test]
fn a_session_is_of_no_use_to_anybody_else_and_its_number_cannot_be_guessed() {
    let [billing, sales] = ["billing", "sales"].map(|name| {
        let token = Digest::of(name.as_bytes());
        format!("[identity.{name}]\ntokens = [\"{token}\"]\nmay = [\"queue:* *\"]\n")
    });
    let access = Access::new(PathBuf::new(), Secret::default(), Rules::parse(&(billing + &sales)).unwrap());
    let behind = Behind::default();
    let asks = Authorizer::new(behind.clone(), Some(Arc::new(access)));
    let [billing, sales] = ["billing", "sales"].map(|name| {
        let secret = Some(name.as_bytes());
        let shown = Credentials { proof: &Proof::Nothing, name: None, secret, signed: None };
        asks.admit(&shown).unwrap().expect("there is a file")
    });
    let opened = |authorizer: &Authorizer<Behind>| {
        // The id that a client gives for a session that it opens is ignored.
        assert_eq!(call(authorizer, OpenSession { group: 1, timeout_ms: 0 }.into(), Some(7)), ErrorCode::NotReady);
        behind.sessions.lock().unwrap().pop().expect("it came through")
    };
    let (first, second) = (opened(&billing), opened(&billing));
    assert!(first.abs_diff(second) > 1 << 16, "{first:x} and {second:x} are neighbours");
    assert!(first.max(second) < 1 << 53, "{first:x} or {second:x} does not fit into a double");
    let use_it = |authorizer| call(authorizer, KeepAlive { group: 1 }.into(), Some(first));
    assert_eq!(use_it(&billing), ErrorCode::NotReady);
    assert_eq!(use_it(&sales), ErrorCode::SessionExpired);
    assert_eq!(
        use_it(&Authorizer::new(behind.clone(), None)),
        ErrorCode::NotReady,
        "a node without a file knows nobody"
    );
    assert_eq!(*behind.sessions.lock().unwrap(), [first, first]);
}

//! Every command through the authorizer, with a node behind it that only counts the requests that pass.

mod changes;
mod keys;
mod listing;
mod sessions;

use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use trine_gateway::inquiry::{Inquired, Question};
use trine_gateway::{CallOptions, Credentials, Gateway, Pushes};
use trine_protocol::cluster::{ListRefusals, NodeStatus};
use trine_protocol::needs::{Action, Need};
use trine_protocol::queue::{Dequeue, Enqueue, QueueNames, RankQueues, Subscribe};
use trine_protocol::{Command, Error, ErrorCode, Request, Response};
use trine_settings::{Anonymous, Secret};
use trine_testkit::samples::{self, permissions};
use trine_tls::Proof;

use super::{Access, Authorizer, Digest, Rules};

/// A node that refuses everything, but with an error of its own.
#[derive(Clone, Debug, Default)]
struct Behind {
    came: Arc<Mutex<Vec<Command>>>,
    /// The sessions of those requests that had one.
    pub(super) sessions: Arc<Mutex<Vec<u64>>>,
    /// Whether requests wait for ever.
    waits: bool,
}

impl Gateway for Behind {
    async fn call(&self, request: Request, options: CallOptions) -> Result<Response, Error> {
        self.came.lock().unwrap().push(request.command());
        self.sessions.lock().unwrap().extend(options.session.map(|session| session.session));
        if self.waits {
            std::future::pending::<()>().await;
        }
        Err(Error::new(ErrorCode::NotReady, "the request came through"))
    }

    fn hit(&self, request: &Request) -> Option<Response> {
        self.came.lock().unwrap().push(request.command());
        None
    }

    fn listen(&self, _: u64) -> Option<Pushes> {
        None
    }

    fn status(&self) -> NodeStatus {
        panic!("nobody asks in these tests")
    }

    fn inquire(&self, _: Question) -> futures_util::future::BoxFuture<'_, Result<Inquired, Error>> {
        Box::pin(async { Err(Error::new(ErrorCode::NotReady, "the question came through")) })
    }

    fn group_count(&self) -> u32 {
        1
    }

    fn level(&self) -> u32 {
        trine_primitives::level::HIGHEST
    }

    fn readiness(&self) -> Result<(), String> {
        Ok(())
    }

    fn metrics(&self) -> String {
        String::new()
    }
}

fn rules(mode: &str, identity: &str, may: &[String]) -> Rules {
    let may = serde_json::to_string(may).unwrap();
    let token = Digest::of(b"token");
    let tokens = if identity == "anyone" { String::new() } else { format!("tokens = [\"{token}\"]\n") };
    Rules::parse(&format!("mode = \"{mode}\"\n[identity.{identity}]\n{tokens}may = {may}\n")).unwrap()
}

fn access(mode: &str, may: &[String]) -> Arc<Access> {
    Arc::new(Access::new(PathBuf::new(), Secret::default(), rules(mode, "anyone", may)))
}

/// The error of the node behind the authorizer, or of the authorizer.
fn call(authorizer: &Authorizer<Behind>, request: Request) -> ErrorCode {
    // A search for jobs sets a timer for its deadline.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    let _timers = runtime.enter();
    match authorizer.call(request, CallOptions::default()).now_or_never().expect("it does not wait") {
        Err(error) => error.code,
        // The authorizer answers these requests itself.
        Ok(Response::ListRefusals(_) | Response::CheckPermissions(_)) => ErrorCode::NotReady,
        Ok(other) => panic!("{other:?}"),
    }
}

fn is_between_nodes(request: &Request) -> bool {
    matches!(request.command(), Command::ApplyTransfer | Command::ReadTransfer)
}

/// A sample of every request that a client may send.
fn requests() -> Vec<Request> {
    samples::requests().into_iter().filter(|request| !is_between_nodes(request)).collect()
}

#[test]
fn no_client_sends_the_steps_of_a_transfer() {
    for request in samples::requests().into_iter().filter(is_between_nodes) {
        for access in [None, Some(access("enforce", &permissions(&request)))] {
            assert_eq!(call(&Authorizer::new(Behind::default(), access), request.clone()), ErrorCode::Forbidden);
        }
    }
}

/// What a reader of a job's data needs beyond the request's own list, which cannot name the key of the job's result.
fn permission_for_job_data(request: &Request) -> Option<String> {
    let queue = match request {
        Request::ReadEvents(read) if !read.as_consumer => &read.queue,
        Request::ReadJobValue(read) if !read.is_of_consumer() => &read.queue,
        _ => return None,
    };
    Some(format!("cache:read {{{queue}}}:job:*"))
}

#[test]
fn each_command_passes_with_exactly_what_it_needs() {
    for request in requests() {
        let mut permissions = permissions(&request);
        permissions.extend(permission_for_job_data(&request));
        let behind = Behind::default();
        let open = Authorizer::new(behind.clone(), Some(access("enforce", &permissions)));
        assert_eq!(call(&open, request.clone()), ErrorCode::NotReady, "{request:?} with {permissions:?}");
        let free = [
            Command::Status,
            Command::Survey,
            Command::CheckPermissions,
            Command::ShowPlacement,
            Command::Credit,
            Command::Unsubscribe,
        ];
        assert_eq!(permissions.is_empty(), free.contains(&request.command()), "{request:?}");
        behind.came.lock().unwrap().clear();
        for left_out in 0..permissions.len() {
            let mut fewer = permissions.clone();
            let missing = fewer.remove(left_out);
            let authorizer = Authorizer::new(behind.clone(), Some(access("enforce", &fewer)));
            assert_eq!(call(&authorizer, request.clone()), ErrorCode::Forbidden, "{request:?} without {missing}");
        }
        assert!(behind.came.lock().unwrap().is_empty(), "{request:?} reached the node");
    }
}

#[test]
fn the_permission_for_backups_writes_dirty_lines_back_and_deletes_nothing() {
    let authorizer = Authorizer::new(Behind::default(), Some(access("enforce", &["cluster:backup".to_owned()])));
    for request in requests().into_iter().filter(|request| request.command().name().starts_with("Delete")) {
        assert_eq!(call(&authorizer, request), ErrorCode::Forbidden);
    }
    assert_eq!(call(&authorizer, trine_protocol::cache::WriteBackAll { group: 0 }.into()), ErrorCode::NotReady);
}

#[test]
fn the_permission_for_a_queue_ranks_nothing_below_its_partitions() {
    let authorizer = Authorizer::new(Behind::default(), Some(access("enforce", &["queue:look a".to_owned()])));
    let names = [QueueNames::Whole("a".into()), QueueNames::Alone("a#1".into()), QueueNames::Whole("a#1".into())];
    let codes =
        names.map(|names| call(&authorizer, RankQueues { within: Some(names), ..RankQueues::default() }.into()));
    assert_eq!(codes, [ErrorCode::NotReady, ErrorCode::NotReady, ErrorCode::Forbidden]);
}

#[test]
fn a_hit_needs_the_permission_for_its_key() {
    for (key, reaches) in [("own", 1), ("foreign", 0)] {
        let behind = Behind::default();
        let authorizer = Authorizer::new(behind.clone(), Some(access("enforce", &["cache:read own".to_owned()])));
        authorizer.hit(&trine_protocol::cache::Get { key: key.into() }.into());
        assert_eq!(behind.came.lock().unwrap().len(), reaches, "{key}");
    }
}

#[test]
fn other_permissions_do_not_help() {
    for request in requests().into_iter().filter(|request| !request.needs().is_empty()) {
        let mut needed: Vec<Action> = request
            .needs()
            .iter()
            .filter_map(|need| match need {
                Need::Session => None,
                Need::Somewhere(action) | Need::On(action, _) | Need::OnAll(action, _) => Some(*action),
            })
            .collect();
        if needed.is_empty() {
            continue;
        }
        needed.extend((request.command() == Command::WriteBackAll).then_some(Action::ClusterBackup));
        let others = Action::ALL.iter().filter(|action| !needed.contains(action));
        let all = |action: &Action| if action.has_names() { format!("{action} *") } else { action.to_string() };
        let authorizer =
            Authorizer::new(Behind::default(), Some(access("enforce", &others.map(all).collect::<Vec<_>>())));
        assert_eq!(call(&authorizer, request.clone()), ErrorCode::Forbidden, "{request:?}");
    }
}

#[test]
fn without_a_file_and_while_a_file_observes_everything_passes() {
    for request in requests() {
        for access in [None, Some(access("observe", &[]))] {
            let authorizer = Authorizer::new(Behind::default(), access);
            assert_eq!(call(&authorizer, request.clone()), ErrorCode::NotReady, "{request:?}");
            assert_eq!(authorizer.permit(&request.needs()), Ok(()));
        }
    }
}

#[test]
fn a_token_gives_the_permissions_of_its_identity_as_long_as_the_file_says_so() {
    let may = ["queue:send orders".to_owned()];
    let access = Arc::new(Access::new(PathBuf::new(), Secret::default(), rules("enforce", "billing", &may)));
    let authorizer = Authorizer::new(Behind::default(), Some(Arc::clone(&access)));
    let admit = |name, secret: &'static str| {
        authorizer.admit(&Credentials { proof: &Proof::Nothing, name, secret: Some(secret.as_bytes()), signed: None })
    };
    let enqueue = || Request::from(Enqueue { queue: "orders".into(), ..Enqueue::default() });
    assert_eq!(call(&authorizer, enqueue()), ErrorCode::Forbidden, "nobody has said who it is");
    for (name, secret) in [(None, "tokem"), (Some("sales"), "token")] {
        assert_eq!(admit(name, secret).err().map(|error| error.code), Some(ErrorCode::Unauthenticated), "{secret}");
    }
    let billing = admit(Some("billing"), "token").unwrap().expect("there is a file");
    assert_eq!(call(&billing, enqueue()), ErrorCode::NotReady);
    let refused = billing.permit(&Request::from(Subscribe { queue: "orders".into(), ..Subscribe::default() }).needs());
    let sentence = "'billing' may not queue:take 'orders'; it may queue:send 'orders'";
    assert_eq!(refused.unwrap_err().message, sentence);
    access.replace(Rules::parse("[identity.billing]\nmay = [\"queue:send orders\"]").unwrap());
    assert_eq!(call(&billing, enqueue()), ErrorCode::Unauthenticated, "the token was taken away");
}

#[test]
fn the_secret_of_the_cluster_and_its_nodes_may_do_everything() {
    let secret = Secret::from("sesame".to_owned());
    let access = Arc::new(Access::new(PathBuf::new(), secret, rules("enforce", "anyone", &[])));
    let authorizer = Authorizer::of_port(Behind::default(), access, Anonymous::Refused);
    let admit = |proof: &Proof, secret| authorizer.admit(&Credentials { proof, name: None, secret, signed: None });
    let node = Proof::Node("node1".into());
    for (proof, secret) in [(&Proof::Nothing, Some(&b"sesame"[..])), (&node, None)] {
        let admitted = admit(proof, secret).unwrap().expect("there is a file");
        for request in requests() {
            assert_eq!(call(&admitted, request.clone()), ErrorCode::NotReady, "{request:?}");
        }
    }
    assert!(admit(&Proof::Nothing, Some(b"")).is_err(), "a client still has to know the secret");
}

#[test]
fn without_a_file_a_port_that_requires_authentication_serves_every_authenticated_client() {
    let admit = |own: &str, proof: &Proof, secret: &'static str| {
        let access = Access::of_proof(Secret::from(own.to_owned()));
        let shown = Credentials { proof, name: None, secret: Some(secret.as_bytes()), signed: None };
        Authorizer::of_port(Behind::default(), Arc::new(access), Anonymous::Refused)
            .admit(&shown)
            .map(|authorizer| authorizer.expect("it judges"))
    };
    let (node, client) = (Proof::Node("node1".into()), Proof::Client("billing".into()));
    for (own, proof, secret) in
        [("", &node, ""), ("", &client, ""), ("sesame", &client, ""), ("sesame", &Proof::Nothing, "sesame")]
    {
        let authorizer = admit(own, proof, secret).unwrap();
        for request in requests() {
            assert_eq!(call(&authorizer, request.clone()), ErrorCode::NotReady, "{proof:?}, {secret:?}: {request:?}");
        }
    }
    for (own, secret) in [("", ""), ("", "of another cluster"), ("sesame", ""), ("sesame", "of another cluster")] {
        assert_eq!(admit(own, &Proof::Nothing, secret).unwrap_err().code, ErrorCode::Unauthenticated);
    }
}

#[tokio::test]
async fn a_wait_ends_when_its_right_does() {
    let access = access("enforce", &["queue:take orders".to_owned()]);
    let behind = Behind { waits: true, ..Behind::default() };
    let authorizer = Authorizer::new(behind.clone(), Some(Arc::clone(&access)));
    let dequeue = Dequeue { queue: "orders".into(), wait_ms: 20_000, ..Dequeue::default() };
    let waiting = tokio::spawn(async move { authorizer.call(dequeue.into(), CallOptions::default()).await });
    while behind.came.lock().unwrap().is_empty() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    access.replace(rules("enforce", "anyone", &["queue:take,send orders".to_owned()]));
    tokio::time::sleep(Duration::from_millis(20)).await;
    assert!(!waiting.is_finished(), "it still has its right");
    access.replace(rules("enforce", "anyone", &[]));
    assert_eq!(waiting.await.unwrap().unwrap_err().code, ErrorCode::Forbidden);
}

#[test]
fn the_access_file_opens_and_closes_a_port_for_clients_without_credentials() {
    let access = access("enforce", &["cache:read *".to_owned()]);
    let port = Authorizer::of_port(Behind::default(), Arc::clone(&access), Anonymous::IfGranted);
    let nothing = Credentials { proof: &Proof::InClear, name: None, secret: None, signed: None };
    let connected = port.admit(&nothing).unwrap().expect("there is a file");
    for closed in [rules("enforce", "anyone", &[]), rules("observe", "anyone", &["cache:read *".to_owned()])] {
        access.replace(closed);
        assert_eq!(port.admit(&nothing).unwrap_err().code, ErrorCode::Unauthenticated);
        assert_eq!(connected.review(false).unwrap_err().code, ErrorCode::Unauthenticated);
        assert_eq!(connected.permit(&[]).unwrap_err().code, ErrorCode::Unauthenticated);
    }
}

#[test]
fn what_was_refused_can_be_listed_by_those_who_may() {
    let access = access("enforce", &["cluster:access".to_owned()]);
    let authorizer = Authorizer::new(Behind::default(), Some(access));
    let enqueue = || Request::from(Enqueue { queue: "orders".into(), ..Enqueue::default() });
    assert_eq!([call(&authorizer, enqueue()), call(&authorizer, enqueue())], [ErrorCode::Forbidden; 2]);
    let answer = authorizer.call(ListRefusals {}.into(), CallOptions::default()).now_or_never();
    let Some(Ok(Response::ListRefusals(listed))) = answer else { panic!("{answer:?}") };
    let times: u64 = listed.refusals.iter().map(|refusal| refusal.times).sum();
    assert_eq!((times, listed.refusals[0].need.as_str()), (2, "queue:send 'orders'"));
}

#[test]
fn a_changed_file_counts_once_nobody_writes_to_it() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("access.toml");
    let write = |text: &str| std::fs::write(&path, text).unwrap();
    write("[identity.a]\n");
    let access = Access::open(path.clone(), Secret::default()).unwrap();
    let mut seen = None;
    let mut poll = || access.poll(&mut seen);
    assert_eq!([poll(), poll()], [Ok(false), Ok(false)]);
    write("[identity.b]\n");
    assert_eq!(poll(), Ok(false), "this may be half of it");
    write("[identity.b]\n[identity.c]\n");
    assert_eq!([poll(), poll(), poll()], [Ok(false), Ok(true), Ok(false)]);
    write("");
    assert!(poll().unwrap_err().contains("is empty"));
}

/// The error for a client that presents these credentials to a node with the secret `own`; None if it is admitted.
fn refusal(mode: &str, own: &str, proof: &Proof, secret: &str, anonymous: Anonymous) -> Option<String> {
    let access = Access::new(PathBuf::new(), Secret::from(own.to_owned()), rules(mode, "billing", &[]));
    let shown = Credentials { proof, name: None, secret: Some(secret.as_bytes()), signed: None };
    access.judge(&shown, anonymous).err().map(|error| error.message)
}

#[test]
fn a_token_from_another_machine_counts_only_over_tls() {
    assert_eq!(refusal("enforce", "", &Proof::Nothing, "token", Anonymous::Admitted), None);
    let right = refusal("enforce", "", &Proof::InClear, "token", Anonymous::Admitted);
    assert!(right.as_ref().is_some_and(|why| why.contains("without TLS")), "{right:?}");
    assert_eq!(
        refusal("enforce", "", &Proof::InClear, "tokem", Anonymous::Admitted),
        right,
        "it does not say which token is right"
    );
    assert_eq!(refusal("observe", "", &Proof::InClear, "token", Anonymous::Admitted), None);
    // Neither is a token.
    assert_eq!(refusal("enforce", "", &Proof::InClear, "", Anonymous::Admitted), None);
    assert_eq!(refusal("enforce", "sesame", &Proof::InClear, "sesame", Anonymous::Admitted), None);
}

#[test]
fn a_file_that_observes_lets_in_whoever_came_in_before() {
    for (anonymous, lets_in) in [
        (Anonymous::Admitted, true),
        (Anonymous::IfGrantedOrObserving, true),
        (Anonymous::IfGranted, false),
        (Anonymous::Refused, false),
    ] {
        for secret in ["", "of a proxy"] {
            let refused = refusal("observe", "", &Proof::Nothing, secret, anonymous);
            assert_eq!(refused.is_none(), lets_in, "{anonymous:?}, {secret:?}: {refused:?}");
        }
    }
}

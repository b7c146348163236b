//! Real clients of SQS. The Python files of this folder start and kill their own nodes, on the ports of a sandbox.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use trine_protocol::queue::{Header, Setting};
use trine_testkit::clients::{bodies, drain};
use trine_testkit::cluster::NODES;
use trine_testkit::ports::{CLIENT, SQS};
use trine_testkit::process::{self, Process};
use trine_testkit::sandbox::Sandbox;
use trine_testkit::{http, python, wait};

use crate::TRINE;

/// Longest run of a client. Each has shorter limits for its own waits.
const CLIENT_WITHIN: Duration = Duration::from_secs(1_800);

/// Starts three nodes that speak SQS, with more arguments for each.
pub(crate) async fn start(sandbox: &Sandbox, more: &[&str]) -> [Process; NODES] {
    let serve =
        |node| sandbox.serve(node, &[&["--listen-sqs", &sandbox.address(SQS, node).to_string()], more].concat());
    let nodes = [1, 2, 3].map(serve);
    sandbox.ready(&[1, 2, 3]).await;
    nodes
}

fn path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(name)
}

fn offset(sandbox: &Sandbox) -> String {
    (sandbox.address(CLIENT, 1).port() - CLIENT).to_string()
}

fn run(sandbox: &Sandbox, command: &mut Command) {
    let mut client = Process::spawn(command, sandbox.folder(), "client");
    let (status, printed) = (client.exit_within(CLIENT_WITHIN), client.printed());
    assert!(status.success() && !printed.contains("Ran 0 tests"), "{printed}");
    println!("{printed}");
}

pub(super) fn unittest(files: &str, protocol: &str) {
    let sandbox = Sandbox::busy(TRINE);
    let old_boto3 = (protocol == "query").then(|| path("target/python/query"));
    let modules = old_boto3.into_iter().chain([path("tests/api/sqs"), python::package().join("src")]);
    let mut command = process::command_with_default_signals(python::with(&["boto3", "celery", "msgpack", "pycurl"]));
    command.args(["-B", "-m", "unittest", "discover", "--failfast", "-p", files, "-s"]).arg(path("tests/api/sqs"));
    command.env("PYTHONPATH", std::env::join_paths(modules).expect("paths without colons"));
    run(
        &sandbox,
        command.envs([("TRINE", TRINE), ("TRINE_PORT_OFFSET", &offset(&sandbox)), ("SQS_PROTOCOL", protocol)]),
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sqs_and_native_clients_share_a_queue_through_any_node() {
    let sandbox = Sandbox::new(TRINE);
    let _nodes = start(&sandbox, &[]).await;
    let ask = |node, query: &str, status| {
        let path = if query.starts_with("CreateQueue") { "/" } else { "/000000000000/jobs.fifo" };
        let answer = wait::until_blocking(query, wait::PATIENCE, || {
            let answer = http::get(sandbox.address(SQS, node), &format!("{path}?Action={query}"));
            answer.ok().filter(|answer| answer.status != 503)
        });
        assert_eq!(answer.status, status, "{}", answer.text());
        answer.text().to_owned()
    };
    let send = "SendMessage&MessageBody=abc&MessageGroupId=g&MessageDeduplicationId=d\
                &MessageAttribute.1.Name=lang&MessageAttribute.1.Value.DataType=String\
                &MessageAttribute.1.Value.StringValue=en";
    assert!(ask(2, send, 400).contains("NonExistentQueue"));
    ask(1, "CreateQueue&QueueName=jobs.fifo&Attribute.1.Name=FifoQueue&Attribute.1.Value=true", 200);
    assert!(ask(1, "ListQueues", 400).contains("InvalidAction") && ask(1, "", 404).contains("UnknownOperation"));
    // Java's SDKs write tags in this way.
    ask(1, "TagQueue&Tags.1.Key=team&Tags.1.Value=shop", 200);
    assert!(ask(2, "ListQueueTags", 200).contains("<Tag><Key>team</Key><Value>shop</Value></Tag>"));
    for node in [2, 3] {
        // The digest of "abc" in RFC 1321.
        assert!(ask(node, send, 200).contains("<MD5OfMessageBody>900150983cd24fb0d6963f7d28e17f72<"));
    }
    let client = sandbox.patient_client(&[1]).await;
    let deliveries = drain(&client, "jobs.fifo").await;
    assert_eq!(bodies(&deliveries), ["abc"]);
    assert_eq!(deliveries[0].header("lang"), Some("en"));

    client.enqueue("jobs.fifo", "a < b").await.expect("an enqueue");
    let received = wait::until_blocking("the native message", wait::PATIENCE, || {
        Some(ask(3, "ReceiveMessage&VisibilityTimeout=0", 200)).filter(|answer| answer.contains("<Body>"))
    });
    assert!(received.contains("<Body>a &lt; b</Body>"), "{received}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_attribute_without_effect_is_refused_and_never_shown() {
    let sandbox = Sandbox::new(TRINE);
    let _nodes = start(&sandbox, &[]).await;
    let ask = |query: &str| {
        wait::until_blocking(query, wait::PATIENCE, || {
            let path = if query.starts_with("CreateQueue") { "/" } else { "/000000000000/jobs" };
            let answer = http::get(sandbox.address(SQS, 1), &format!("{path}?Action={query}"));
            answer.ok().filter(|answer| answer.status != 503).map(|answer| (answer.status, answer.text().to_owned()))
        })
    };
    // `{"Statement":[{"Effect":"Deny"}]}`
    let deny = "%7B%22Statement%22:%5B%7B%22Effect%22:%22Deny%22%7D%5D%7D";
    for action in ["CreateQueue&QueueName=jobs", "SetQueueAttributes"] {
        for (name, refused, accepted) in [
            ("Policy", deny, ""),
            ("KmsMasterKeyId", "alias", ""),
            ("KmsDataKeyReusePeriodSeconds", "60", "300"),
            ("SqsManagedSseEnabled", "TRUE", "false"),
        ] {
            let with = |value| ask(&format!("{action}&Attribute.1.Name={name}&Attribute.1.Value={value}"));
            let (status, text) = with(refused);
            assert!(status == 400 && text.contains("InvalidAttributeValue") && text.contains("leave it out"), "{text}");
            assert_eq!(with(accepted).0, 200, "{action} with {name}");
        }
    }
    let stored = [("Policy", r#"{"Statement":[{}]}"#), ("KmsMasterKeyId", "alias"), ("SqsManagedSseEnabled", "true")];
    let settings = stored.map(|(name, value)| Setting::Attribute(Header::new(name, value)));
    sandbox.patient_client(&[1]).await.amend("jobs", settings.into()).await.expect("an amendment");
    let (_, shown) = ask("GetQueueAttributes&AttributeName.1=All");
    assert!(shown.contains("<Name>SqsManagedSseEnabled</Name><Value>false<"), "{shown}");
    assert!(!shown.contains("Policy") && !shown.contains("Kms"), "{shown}");
    assert_eq!(ask("SendMessage&MessageBody=abc").0, 200);
}

#[test]
#[ignore = "needs the boto3 that .ci/python installs"]
fn boto3_uses_every_action_in_json() {
    unittest("test_*.py", "json");
}

#[test]
#[ignore = "needs the old boto3 that .ci/python installs"]
fn boto3_uses_every_action_in_query() {
    unittest("test_*.py", "query");
}

#[test]
#[ignore = "needs the Celery that .ci/python installs"]
fn a_celery_worker_outlives_the_leader_of_its_queue() {
    unittest("with_celery.py", "json");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Go, and Debian's AWS SDK for it"]
async fn the_sdk_for_go_accepts_each_md5() {
    let sandbox = Sandbox::busy(TRINE);
    let program = sandbox.folder().join("client");
    let mut build = process::command("go");
    // Debian's libraries are no modules.
    build.envs([("GO111MODULE", "off"), ("GOPATH", "/usr/share/gocode")]);
    run(&sandbox, build.args(["build", "-o"]).arg(&program).arg(path("tests/api/sqs/client.go")));
    let _nodes = start(&sandbox, &[]).await;
    let url = format!("http://{}", sandbox.address(SQS, 1));
    let settings = [("AWS_ENDPOINT_URL", url.as_str()), ("AWS_EC2_METADATA_DISABLED", "true")];
    run(&sandbox, process::command(program).env_clear().envs(settings).arg(&url));
}

#[test]
#[ignore = "long: 100,000 messages under kills, freezes and cuts"]
fn sqs_loses_and_reorders_no_message_under_faults() {
    let sandbox = Sandbox::alone(TRINE);
    let mut command = process::command(python::with(&["json"]));
    command.arg("-B").arg(path("tests/api/sqs/faults.py"));
    run(&sandbox, command.args([TRINE, "100000", "--port-offset", &offset(&sandbox)]));
}

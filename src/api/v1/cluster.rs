//! The cluster as a whole, a key on each of its nodes, and the client's own rights.
//!
//! The asked node asks the others, because a client may reach only that one.

use trine_protocol::cache::{Explained, HomeView, Transition};
use trine_protocol::cluster::{NodeAddresses, NodeStatus};
use trine_protocol::{Error, ErrorCode, Request};

use crate::clock;
use crate::findings::{self, Answers, Evidence, Finding, Severity, queues};
use crate::gateway::inquiry::{Granted, Inquired, Question, Report};
use crate::metrics::REQUEST_SECONDS;

use super::cache::KEY;
use super::common::PAIR;
use super::input::Input;
use super::json::Json;
use super::node::Caller;
use super::shape::{Kind, Member, NUMBER, Shape, list, optional, required};
use super::{Answer, Route};

const NODE: Member = required("node", Kind::Text, "Name of the node.");
const GROUP: Member = required("group", NUMBER, "The number of the group.");
const ANSWERS: Member = required("answers", Kind::Flag, "Whether it has answered the asked node within a second.");
const ROLE: Kind = Kind::Choice { name: "Role", words: &["leader", "candidate", "follower", "outside"] };
const STANDING: Kind = Kind::Choice { name: "Standing", words: &["voter", "learner", "leaving"] };

const REPLICA: Shape = Shape::new(
    "ReplicaSummary",
    &[&[
        GROUP,
        required("role", ROLE, "Its role."),
        required("applied", NUMBER, "The last entry that it has applied."),
    ]],
);
const REQUESTS: Shape = Shape::new(
    "RequestCounts",
    &[&[
        required("command", Kind::Text, "Its name in the native protocol, such as `Enqueue`."),
        required("buckets", list(&NUMBER), "Its answers up to each of `buckets_us`, and the slower ones last."),
    ]],
);
const NODE_SUMMARY: Shape = Shape::new(
    "NodeSummary",
    &[&[
        NODE,
        required("standing", STANDING, "Its part in the cluster."),
        required("client", Kind::Text, "`host:port` of the native protocol."),
        required("http", Kind::Text, "`host:port` of REST."),
        ANSWERS,
        optional("version", Kind::Text, "The version of its binary; also if that is too old to answer."),
        optional("uptime_ms", NUMBER, "The time since its start."),
        optional("not_ready", Kind::Text, "Why it is not ready."),
        required("replicas", list(&Kind::Object(&REPLICA)), "Its view of each group."),
        required("requests", list(&Kind::Object(&REQUESTS)), "With `activity`: its answers since its start."),
    ]],
);
const COUNTS: Shape = Shape::new(
    "GroupCounts",
    &[&[
        required("at_ms", NUMBER, "The time of the counts, on a clock of the leader that has no fixed origin."),
        required("sent", NUMBER, "Messages that were sent."),
        required("acknowledged", NUMBER, "Messages that were acknowledged."),
        required("failed", NUMBER, "Deliveries that were returned or timed out."),
    ]],
);
const GROUP_SUMMARY: Shape = Shape::new(
    "GroupSummary",
    &[&[
        GROUP,
        optional("leader", Kind::Text, "Its leader, if it has one."),
        required("term", NUMBER, "The newest term."),
        required("committed", NUMBER, "The last committed entry."),
        optional("counts", Kind::Object(&COUNTS), "With `activity`. Compare only the counts of one leader."),
    ]],
);
const FINDING: Shape = Shape::new(
    "Finding",
    &[&[
        required("severity", Kind::Choice { name: "Severity", words: &Severity::NAMES }, "How bad it is."),
        required("check", Kind::Text, "The check of `trine doctor`, such as `clocks`."),
        required("text", Kind::Text, "What is wrong."),
        required("advice", Kind::Text, "What to do."),
    ]],
);
const TRANSITION: Shape = Shape::new(
    "LineChange",
    &[&[
        required("ago_ms", NUMBER, "Its age."),
        required("from", Kind::Text, "The state before."),
        required("to", Kind::Text, "The state after."),
        required("why", Kind::Text, "The message or operation that has caused it."),
    ]],
);
const LINE: Shape = Shape::new(
    "NodeLine",
    &[&[
        NODE,
        ANSWERS,
        optional("state", Kind::Text, "M, E, S or I, or on the way between two of them IS, IS_I, IM, SM or MI."),
        optional("version", PAIR, "The version of its copy."),
        optional("dirty", Kind::Flag, "Whether its copy is newer than main memory."),
        optional("waiting", NUMBER, "Its requests that wait for the key."),
        optional("lease_ms", NUMBER, "The rest of its bus lease. With 0 it serves nothing."),
        required("changes", list(&Kind::Object(&TRANSITION)), "Its last changes of state, the oldest first."),
    ]],
);
const HOME: Shape = Shape::new(
    "KeyHome",
    &[&[
        NODE,
        optional("version", PAIR, "The version in main memory; absent if the key does not exist."),
        required("bytes", NUMBER, "The size of that value."),
        optional("writer", Kind::Text, "The node that has written it."),
        optional("owner", Kind::Text, "The node that may write the key, and may have a newer value."),
        required("owner_away", Kind::Flag, "Whether the owner has lost its bus lease, so that reads wait."),
        required("sharers", list(&Kind::Text), "The nodes that may have a copy."),
        optional("busy", Kind::Text, "What the current transaction waits for."),
        required("waiting", NUMBER, "Requests behind that transaction."),
        optional("expires_in_ms", NUMBER, "The rest of its time to live."),
        required("filling", NUMBER, "Nodes with clients that fill the key or wait to."),
        required("in_redis", Kind::Flag, "Whether only Redis has the value."),
    ]],
);
const GRANTED: Shape = Shape::new(
    "GrantedAction",
    &[&[
        required("action", Kind::Text, "As in an access file, such as `queue:send`."),
        optional("name", Kind::Text, "The one name on which it is allowed."),
        optional("prefix", Kind::Text, "In place of `name`: the start of the names, empty for all."),
    ]],
);

pub(super) const ROUTES: &[Route] = &[
    Route {
        path: "/v1/cache/explain",
        summary: "Shows the state of a key on each node, with its last changes. It changes no state.",
        changes: false,
        request: &Shape::new("ExplainKeyRequest", &[&[KEY]]),
        example: r#"{"key": "user:1"}"#,
        response: &Shape::new(
            "KeyExplained",
            &[&[
                required("nodes", list(&Kind::Object(&LINE)), "Ordered by name."),
                optional("home", Kind::Object(&HOME), "The view of the key's home, if that has answered."),
            ]],
        ),
        handler: |caller, input| Box::pin(explain(caller, input)),
    },
    Route {
        path: "/v1/cluster/show",
        summary: "Shows the nodes and the groups, and says what is wrong. It works without a leader.",
        changes: false,
        request: &Shape::new(
            "ShowClusterRequest",
            &[&[
                optional("activity", Kind::Flag, "Adds counts, and checks machines and links; needs `node:metrics`."),
                optional("queues", Kind::Flag, "Checks each queue that the client may look at."),
            ]],
        ),
        example: r#"{"activity": true}"#,
        response: &Shape::new(
            "ClusterShown",
            &[&[
                required("cluster_id", Kind::Text, "The id of the cluster."),
                required("node", Kind::Text, "The asked node."),
                required("findings", list(&Kind::Object(&FINDING)), "Those of `trine doctor`, the worst first."),
                required("problems", list(&Kind::Text), "The texts of the findings that are problems."),
                required("warnings", list(&Kind::Text), "The texts of the other findings."),
                required("nodes", list(&Kind::Object(&NODE_SUMMARY)), "Ordered by name."),
                required("groups", list(&Kind::Object(&GROUP_SUMMARY)), "Ordered by number."),
                required("buckets_us", list(&NUMBER), "The upper bounds of the buckets of latency, in microseconds."),
            ]],
        ),
        handler: |caller, input| Box::pin(show(caller, input)),
    },
    Route {
        path: "/v1/access/show",
        summary: "Tells the client who it is, and what it may do.",
        changes: false,
        request: &Shape::new("ShowAccessRequest", &[]),
        example: "{}",
        response: &Shape::new(
            "AccessShown",
            &[&[
                optional("identity", Kind::Text, "Its name; absent if the node authenticates nobody."),
                required("restricted", Kind::Flag, "False if the node refuses it nothing."),
                required("granted", list(&Kind::Object(&GRANTED)), "What it may do, if it is restricted."),
            ]],
        ),
        handler: |caller, _| Box::pin(access(caller)),
    },
];

fn report_of<'a>(reports: &'a [Report], node: &str) -> Option<&'a Report> {
    reports.iter().find(|report| report.status.node == node)
}

async fn show(caller: Caller<'_>, input: &mut Input) -> Answer {
    let with_queues = input.flag("queues");
    let Inquired { reports, older } =
        caller.node.inquire(if input.flag("activity") { Question::Activity } else { Question::Status }).await?;
    let own = &reports[0].status;
    let answer = |node: &str| {
        let status = report_of(&reports, node).map(|report| report.status.clone());
        status.ok_or_else(|| match older.get(node) {
            None => Error::new(ErrorCode::Unreachable, "no answer"),
            Some(version) => findings::too_old(node, version),
        })
    };
    // A node that waits to be admitted is not on its own list.
    let names = own.nodes.iter().map(|listed| &listed.node).chain([&own.node]);
    let answers: Answers = names.map(|node| (node.clone(), answer(node))).collect();
    let mut of_queues = Vec::new();
    if with_queues {
        (_, of_queues) = queues::examine(caller.node, &answers, queues::AGE_MS_DEFAULT).await;
    }
    let vitals =
        reports.iter().filter_map(|it| Some((it.status.node.clone(), it.activity.as_ref()?.vitals.clone()))).collect();
    let evidence = Evidence { answers: &answers, vitals: &vitals, now: clock::wall_seconds(), backup_age_ms: None };
    let found = findings::judge(&evidence, of_queues);
    let texts = Vec::from_iter(found.iter().map(|finding| finding.text.clone()));
    let (problems, warnings) = texts.split_at(found.partition_point(|finding| finding.severity == Severity::Problem));
    let mut nodes = own.nodes.iter().map(|listed| {
        let report = report_of(&reports, &listed.node);
        let version = report.map(|report| &report.status.version).or_else(|| older.get(&listed.node));
        node(listed, report, &answers).text_if("version", version.map_or("", String::as_str))
    });
    let mut groups = own.groups.iter().map(|view| {
        let newest = findings::newest(&answers, view.group).unwrap_or(view);
        let leader = newest.leader.as_deref().unwrap_or_default();
        let counts = report_of(&reports, leader).and_then(|it| it.activity.as_ref()?.groups.get(view.group as usize));
        let counts = counts.map(|counts| {
            let sent = Json::new().number("at_ms", counts.at_ms).number("sent", counts.sent);
            sent.number("acknowledged", counts.acknowledged).number("failed", counts.failed)
        });
        let committed = findings::views(&answers, view.group).map(|view| view.commit_index).max().unwrap_or(0);
        let group = Json::new().number("group", view.group).text_if("leader", leader).number("term", newest.term);
        group.number("committed", committed).object("counts", counts)
    });
    Ok(Json::new()
        .text("cluster_id", &format!("{:016x}", own.cluster_id))
        .text("node", &own.node)
        .list("findings", &mut found.iter().map(finding))
        .texts("problems", problems)
        .texts("warnings", warnings)
        .list("nodes", &mut nodes)
        .list("groups", &mut groups)
        .numbers(
            "buckets_us",
            &REQUEST_SECONDS.iter().map(|seconds| (seconds * 1e6).round() as u64).collect::<Vec<_>>(),
        )
        .reply())
}

fn finding(Finding { severity, check, text, advice }: &Finding) -> Json {
    Json::new().text("severity", severity.name()).text("check", &check.name()).text("text", text).text("advice", advice)
}

fn node(listed: &NodeAddresses, report: Option<&Report>, answers: &Answers) -> Json {
    let status: Option<&NodeStatus> = report.map(|report| &report.status);
    let mut replicas = status.iter().flat_map(|status| &status.groups).map(|view| {
        let replica = Json::new().number("group", view.group).text("role", findings::role(view.role));
        replica.number("applied", view.applied_index)
    });
    let requests = report.iter().flat_map(|report| &report.activity).flat_map(|activity| &activity.requests);
    let mut requests =
        requests.map(|(command, buckets)| Json::new().text("command", command).numbers("buckets", buckets));
    Json::new()
        .text("node", &listed.node)
        .text("standing", findings::standing(listed.standing))
        .text("client", &listed.client)
        .text("http", &listed.http)
        .flag("answers", status.is_some())
        .maybe("uptime_ms", status.map(|status| status.uptime_ms.into()))
        .text_if("not_ready", &status.and_then(|status| findings::state(answers, status)).unwrap_or_default())
        .list("replicas", &mut replicas)
        .list("requests", &mut requests)
}

async fn explain(caller: Caller<'_>, input: &mut Input) -> Answer {
    let key = input.text("key");
    Request::from(trine_protocol::cache::Explain { key: key.clone() }).check()?;
    let reports = caller.node.inquire(Question::Line(key)).await?.reports;
    let mut nodes = reports[0].status.nodes.iter().map(|listed| {
        let explained = report_of(&reports, &listed.node).and_then(|report| report.line.as_ref());
        let node = Json::new().text("node", &listed.node).flag("answers", explained.is_some());
        let changes = explained.iter().flat_map(|explained| &explained.transitions);
        explained.iter().fold(node, |node, explained| line(node, explained)).list("changes", &mut changes.map(change))
    });
    let of_home = reports.iter().flat_map(|report| &report.line).find_map(|it| Some(home(&it.node, it.home.as_ref()?)));
    Ok(Json::new().list("nodes", &mut nodes).object("home", of_home).reply())
}

fn line(node: Json, explained: &Explained) -> Json {
    node.text("state", &explained.state)
        .text_if("version", &explained.version.map(|version| version.to_string()).unwrap_or_default())
        .flag("dirty", explained.dirty)
        .number("waiting", explained.waiting)
        .number("lease_ms", explained.lease_ms)
}

fn change(change: &Transition) -> Json {
    Json::new()
        .number("ago_ms", change.ago_ms)
        .text("from", &change.from)
        .text("to", &change.to)
        .text("why", &change.why)
}

fn home(node: &str, home: &HomeView) -> Json {
    Json::new()
        .text("node", node)
        .text_if("version", &home.version.map(|version| version.to_string()).unwrap_or_default())
        .number("bytes", home.bytes)
        .text_if("writer", &home.writer)
        .text_if("owner", &home.owner)
        .flag("owner_away", !home.owner.is_empty() && !home.owner_present)
        .texts("sharers", &home.sharers)
        .text_if("busy", &home.busy)
        .number("waiting", home.waiting)
        .number_if("expires_in_ms", home.expires_in_ms)
        .number("filling", home.filling)
        .flag("in_redis", home.in_redis)
}

async fn access(caller: Caller<'_>) -> Answer {
    let rights = caller.node.rights();
    let mut granted = rights.granted.iter().flatten().map(|Granted { action, name, is_prefix }| {
        Json::new().text("action", &action.to_string()).text(if *is_prefix { "prefix" } else { "name" }, name)
    });
    let identity = Json::new().text_if("identity", &rights.identity);
    Ok(identity.flag("restricted", rights.granted.is_some()).list("granted", &mut granted).reply())
}

//! The cluster as a whole, a key on each of its nodes, and the client's own permissions.
//!
//! The asked node asks the others, because a client may reach only that one.

use trine_diagnostics::queues::{self, Problem, ProblemKind, Survey};
use trine_diagnostics::{Answers, Evidence, Finding, Severity};
use trine_gateway::inquiry::{ClientPermissions, Granted, GroupCounts, Inquired, Question, Report};
use trine_protocol::cache::{Explain, Explained, HomeView, Transition};
use trine_protocol::cluster::{CheckPermissions, GroupStatus, NodeAddresses, PermissionsChecked, PlacementShown};
use trine_protocol::limits::LIST_MAX;
use trine_protocol::operations::probe;
use trine_protocol::{Error, ErrorCode, Request};
use trine_runtime::clock;
use trine_telemetry::metrics::REQUEST_SECONDS;

use super::cache::KEY;
use super::common::PAIR;
use super::form::{FLAG, Form, NUMBER, TEXT, choice};
use super::losses::LOSS_KIND;
use super::node::Caller;

const NODE: Form = TEXT.about("Name of the node.");
const GROUP: Form = NUMBER.about("The number of the group.");
const ANSWERS: Form = FLAG.about("Whether it has answered the asked node within a second.");
const ROLE: Form = choice("Role", &["leader", "candidate", "follower", "outside"]);
const STANDING: Form = choice("Standing", &["voter", "learner", "leaving"]);

struct Cluster {
    cluster_id: String,
    node: String,
    findings: Vec<Finding>,
    problems: Vec<String>,
    warnings: Vec<String>,
    nodes: Vec<NodeSummary>,
    groups: Vec<GroupSummary>,
    buckets_us: Vec<u64>,
    survey: Survey,
}

struct NodeSummary {
    listed: NodeAddresses,
    zone: String,
    version: String,
    /// None if it has not answered.
    uptime_ms: Option<u64>,
    not_ready: Option<String>,
    replicas: Vec<GroupStatus>,
    requests: Vec<(String, Vec<u64>)>,
    cache_reads: Option<(u64, u64)>,
}

struct GroupSummary {
    group: u32,
    leader: String,
    term: u64,
    committed: u64,
    counts: Option<GroupCounts>,
}

struct KeyExplained {
    /// Each node's name, and its line if it has answered.
    nodes: Vec<(String, Option<Explained>)>,
    home: Option<(HomeView, String)>,
}

words! {
    PROBLEM_KINDS = TroubleKind(ProblemKind) {
        Failing => "failing",
        Looping => "looping",
        Paused => "paused",
        Old => "old",
        Dead => "dead",
        DeadLetters => "dead_letters",
        Refused => "refused",
        Lost => "lost",
        Blocked => "blocked",
        Discarded => "discarded",
    };
}

answers! {
    PROBLEM = Trouble(problem: Problem) {
        kind: PROBLEM_KINDS, "`dead_letters` is a dead-letter queue with messages. `discarded` needs no attention.";
        loss?: LOSS_KIND, "For the last four kinds: the `kind` that `/v1/queue/losses` has.";
        queue: TEXT, "The queue or partition.";
        count: NUMBER, "The messages that it concerns; for `looping`, the attempts.";
        for_ms?: NUMBER, "For how long it has lasted; for `dead`, the time since the last death.";
        id?: NUMBER, "The message that loops.";
        sentence: TEXT, "The same for a person.";
    };
    REPLICA = ReplicaSummary(view: GroupStatus) {
        group: GROUP;
        role: ROLE, "Its role." => trine_diagnostics::role(view.role);
        applied: NUMBER, "The last entry that it has applied." => view.applied_index;
    };
    REQUESTS = RequestCounts(command: String, buckets: Vec<u64>) {
        *command: TEXT, "Its name in the native protocol, such as `Enqueue`.";
        *buckets: NUMBER.list(), "Its answers up to each of `buckets_us`, and the slower ones last.";
    };
    READS = CacheReads(found: u64, missing: u64) {
        *found: NUMBER, "Reads of a key that had a value.";
        *missing: NUMBER, "Reads of a key that had none.";
    };
    NODE_SUMMARY = NodeSummary(node: NodeSummary) {
        node: NODE => node.listed.node;
        standing: STANDING, "Its part in the cluster." => trine_diagnostics::standing(node.listed.standing);
        client: TEXT, "`host:port` of the native protocol." => node.listed.client;
        http: TEXT, "`host:port` of REST." => node.listed.http;
        zone?: TEXT, "Its zone, if it votes and has one.";
        answers: ANSWERS => node.uptime_ms.is_some();
        version?: TEXT, "The version of its binary; also if that is too old to answer.";
        uptime_ms?: NUMBER, "The time since its start.";
        not_ready?: TEXT, "Why it is not ready.";
        replicas: REPLICA.list(), "Its view of each group.";
        requests: REQUESTS.list(), "With `activity`: its answers since its start.";
        cache_reads?: READS, "With `activity`: the reads of its clients since its start.";
    };
    COUNTS = GroupCounts(counts: GroupCounts) {
        at_ms: NUMBER, "The time of the counts, on a clock of the leader that has no fixed origin.";
        sent: NUMBER, "Messages that were sent.";
        acknowledged: NUMBER, "Messages that were acknowledged.";
        failed: NUMBER, "Deliveries that were returned or timed out.";
    };
    GROUP_SUMMARY = GroupSummary(group: GroupSummary) {
        group: GROUP;
        leader?: TEXT, "Its leader, if it has one.";
        term: NUMBER, "The newest term.";
        committed: NUMBER, "The last committed entry.";
        counts?: COUNTS, "With `activity`. Compare only the counts of one leader.";
    };
    FINDING = Finding(finding: Finding) {
        severity: choice("Severity", &Severity::NAMES), "How bad it is." => finding.severity.name();
        check: TEXT, "The check of `trine doctor`, such as `clocks`." => finding.check.name();
        text: TEXT, "What is wrong.";
        advice: TEXT, "What to do.";
    };
    TRANSITION = LineChange(change: Transition) {
        ago_ms: NUMBER, "Its age.";
        from: TEXT, "The state before.";
        to: TEXT, "The state after.";
        why: TEXT, "The message or operation that has caused it.";
    };
    LINE = NodeLine(node: String, line: Option<Explained>) {
        *node: NODE;
        answers: ANSWERS => line.is_some();
        state?: TEXT, "M, E, S or I, or on the way between two of them IS, IS_I, IM, SM or MI."
            => line.as_ref().map(|line| &line.state);
        version?: PAIR, "The version of its copy." => line.as_ref().and_then(|line| line.version);
        dirty?: FLAG, "Whether its copy is newer than main memory." => line.as_ref().map(|line| line.dirty);
        waiting?: NUMBER, "Its requests that wait for the key." => line.as_ref().map(|line| line.waiting);
        lease_ms?: NUMBER, "The rest of its bus lease. With 0 it serves nothing."
            => line.as_ref().map(|line| line.lease_ms);
        changes: TRANSITION.list(), "Its last changes of state, the oldest first."
            => line.iter().flat_map(|line| &line.transitions).collect::<Vec<_>>();
    };
    HOME = KeyHome(home: HomeView, node: String) {
        *node: NODE;
        version?: PAIR, "The version in main memory; absent if the key does not exist.";
        bytes: NUMBER, "The size of that value.";
        writer?: TEXT, "The node that has written it.";
        owner?: TEXT, "The node that may write the key, and may have a newer value.";
        owner_away: FLAG, "Whether the owner has lost its bus lease, so that reads wait."
            => !home.owner.is_empty() && !home.owner_present;
        sharers: TEXT.list(), "The nodes that may have a copy.";
        busy?: TEXT, "What the current transaction waits for.";
        waiting: NUMBER, "Requests behind that transaction.";
        expires_in_ms?: NUMBER, "The rest of its time to live.";
        filling: NUMBER, "Nodes with clients that fill the key or wait to.";
        in_redis: FLAG, "Whether only Redis has the value.";
    };
    GRANTED = GrantedAction(granted: Granted) {
        action: TEXT, "As in an access file, such as `queue:send`." => granted.action.to_string();
        name?: TEXT, "The one name on which it is allowed." => (!granted.is_prefix).then_some(&granted.name);
        prefix?: TEXT, "In place of `name`: the start of the names, empty for all."
            => granted.is_prefix.then_some(&granted.name);
    };
}

routes! {
    /// Shows the state of a key on each node, with its last changes. It changes no state.
    reads "/v1/cache/explain" {
        example: r#"{"key": "user:1"}"#,
        request: ExplainKeyRequest(key: String) { *key: KEY },
        answer: KeyExplained(explained: KeyExplained) {
            nodes: LINE.list(), "Ordered by name.";
            home?: HOME, "The view of the key's home, if that has answered.";
        },
        execute: |caller| explain(caller, key).await?,
    }

    /// Shows the nodes and the groups, and says what is wrong. It works without a leader.
    reads "/v1/cluster/show" {
        example: r#"{"activity": true}"#,
        request: ShowClusterRequest(activity: bool, queues: bool) {
            *activity?: FLAG, "Adds counts, and checks machines and links; needs `node:metrics`.";
            *queues?: FLAG, "Checks each queue that the client may look at.";
        },
        answer: ClusterShown(cluster: Cluster) {
            cluster_id: TEXT, "The id of the cluster.";
            node: TEXT, "The asked node.";
            findings: FINDING.list(), "Those of `trine doctor`, the worst first.";
            problems: TEXT.list(), "The texts of the findings that are problems.";
            warnings: TEXT.list(), "The texts of the other findings.";
            troubles: PROBLEM.list(), "With `queues`: the worst ten of each kind." => cluster.survey.problems();
            dead_letters: NUMBER, "With `queues`: the messages in dead-letter queues." => cluster.survey.dead_letters;
            nodes: NODE_SUMMARY.list(), "Ordered by name.";
            groups: GROUP_SUMMARY.list(), "Ordered by number.";
            buckets_us: NUMBER.list(), "The upper bounds of the buckets of latency, in microseconds.";
        },
        execute: |caller| show(caller, if activity { Question::Activity } else { Question::Status }, queues).await?,
    }

    /// Tells the client who it is, and what it may do.
    reads "/v1/access/show" {
        example: "{}",
        request: ShowAccessRequest(_nothing: ()) {},
        answer: AccessShown(permissions: ClientPermissions) {
            identity?: TEXT, "Its name; absent if the node authenticates nobody.";
            restricted: FLAG, "False if the node refuses it nothing." => permissions.granted.is_some();
            granted: GRANTED.list(), "What it may do, if it is restricted."
                => permissions.granted.iter().flatten().collect::<Vec<_>>();
        },
        execute: |caller| {
            caller.node.gateway().permit(&[])?;
            caller.node.gateway().client_permissions()
        },
    }

    /// Tells the client which of these permissions it lacks. Workers ask at their start.
    reads "/v1/access/check" {
        example: r#"{"needs": ["queue:take jobs"], "wants": ["cache:write {jobs}:job:*"]}"#,
        request: CheckAccessRequest(check: CheckPermissions) {
            needs?: TEXT.list_of(0, LIST_MAX),
                "As in an access file. Each missing one is recorded as a refusal.";
            wants?: TEXT.list_of(0, LIST_MAX),
                "Those that the client can do without. These are not recorded.";
        },
        answer: AccessChecked(checked: PermissionsChecked) {
            identity: TEXT, "Its name; empty if the node authenticates nobody.";
            missing: TEXT.list(), "The lines of both lists for which the node would refuse a request.";
            warnings: TEXT.list(), "Sentences for the client's log, such as that its certificate ends soon.";
        },
    }
}

fn report_of<'a>(reports: &'a [Report], node: &str) -> Option<&'a Report> {
    reports.iter().find(|report| report.status.node == node)
}

async fn show(caller: Caller<'_>, question: Question, with_queues: bool) -> Result<Cluster, Error> {
    let inquired = caller.node.gateway().inquire(question).await?;
    let reports = &inquired.reports;
    let own = &reports[0].status;
    let answer = |node: &str| match report_of(reports, node) {
        Some(report) => Ok(report.status.clone()),
        None => Err(Error::new(ErrorCode::Unreachable, "no answer")),
    };
    // A node that waits to be admitted is not on its own list.
    let names = own.nodes.iter().map(|listed| &listed.node).chain([&own.node]);
    let answers: Answers = names.map(|node| (node.clone(), answer(node))).collect();
    let mut survey = Survey::default();
    if with_queues {
        survey = probe(queues::examine(caller.node, &answers, queues::AGE_MS_DEFAULT)).await;
        survey.findings.extend(probe(trine_diagnostics::workers::examine(caller.node, &answers)).await.findings);
        // `true`: the findings name some keys, if the client may look at them.
        survey.findings.extend(probe(trine_diagnostics::owners::examine(caller.node, &answers, true)).await);
    }
    let vitals_of = |report: &Report| Some((report.status.node.clone(), report.activity.as_ref()?.vitals.clone()));
    let vitals = reports.iter().filter_map(vitals_of).collect();
    let placement = &trine_diagnostics::placement::show(caller.node).await;
    let evidence =
        Evidence { placement, answers: &answers, vitals: &vitals, now: clock::wall_seconds(), backup_age_ms: None };
    let findings = trine_diagnostics::judge(&evidence, std::mem::take(&mut survey.findings));
    let mut problems: Vec<_> = findings.iter().map(|finding| finding.text.clone()).collect();
    let warnings = problems.split_off(findings.partition_point(|finding| finding.severity == Severity::Problem));
    Ok(Cluster {
        cluster_id: format!("{:016x}", own.cluster_id),
        node: own.node.clone(),
        findings,
        problems,
        warnings,
        nodes: own.nodes.iter().map(|listed| node_summary(listed, &inquired, &answers, placement)).collect(),
        groups: own.groups.iter().map(|view| group_summary(view, reports, &answers)).collect(),
        buckets_us: REQUEST_SECONDS.iter().map(|seconds| (seconds * 1e6).round() as u64).collect(),
        survey,
    })
}

fn node_summary(
    listed: &NodeAddresses,
    inquired: &Inquired,
    answers: &Answers,
    placement: &PlacementShown,
) -> NodeSummary {
    let placed = placement.nodes.iter().find(|placed| placed.node == listed.node);
    let report = report_of(&inquired.reports, &listed.node);
    let status = report.map(|report| &report.status);
    let version = status.map(|status| &status.version);
    NodeSummary {
        listed: listed.clone(),
        zone: placed.map(|placed| placed.zone.clone()).unwrap_or_default(),
        version: version.cloned().unwrap_or_default(),
        uptime_ms: status.map(|status| status.uptime_ms),
        not_ready: status.and_then(|status| trine_diagnostics::state(answers, status)),
        replicas: status.map(|status| status.groups.clone()).unwrap_or_default(),
        requests: report.and_then(|report| Some(report.activity.as_ref()?.requests.clone())).unwrap_or_default(),
        cache_reads: report.and_then(|report| report.activity.as_ref()?.reads),
    }
}

fn group_summary(own_view: &GroupStatus, reports: &[Report], answers: &Answers) -> GroupSummary {
    let group = own_view.group;
    let newest = trine_diagnostics::newest(answers, group).unwrap_or(own_view);
    let leader = newest.leader.clone().unwrap_or_default();
    let activity = report_of(reports, &leader).and_then(|report| report.activity.as_ref());
    let counts = activity.and_then(|activity| activity.groups.get(group as usize)).copied();
    let committed = trine_diagnostics::views(answers, group).map(|view| view.commit_index).max().unwrap_or(0);
    GroupSummary { group, leader, term: newest.term, committed, counts }
}

async fn explain(caller: Caller<'_>, key: String) -> Result<KeyExplained, Error> {
    Request::from(Explain { key: key.clone() }).check()?;
    let reports = caller.node.gateway().inquire(Question::Line(key)).await?.reports;
    let line_of = |node: &str| report_of(&reports, node)?.line.clone();
    let nodes = reports[0].status.nodes.iter().map(|listed| (listed.node.clone(), line_of(&listed.node))).collect();
    let mut lines = reports.iter().flat_map(|report| &report.line);
    let home = lines.find_map(|line| Some((line.home.as_deref()?.clone(), line.node.clone())));
    Ok(KeyExplained { nodes, home })
}

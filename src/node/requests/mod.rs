//! Routes the requests of the native protocol and of REST to the replica that answers them.
//!
//! ```text
//!   Status, BackupRead ---> answered here
//!   Get ---> line table --> hit: reads the clock and answers the value, on the caller's task
//!              | miss
//!   the rest --+----------> an entry in the reply table, then the inbox of the group's replica
//! ```
//!
//! A *line* is this node's cached copy of a key. A request *wins* something if its answer gives the client what nobody
//! else can have meanwhile: a lock, deliveries or a fill lease. The *roster* is the cluster's list of nodes.
//!
//! # Invariants
//! - [`Gateway::call`] decides the order before it returns its future: when `call` returns, the request is in the
//!   replica's inbox.
//! - A read hit looks up the line first and reads the clock second (see [`trine_cache::Found::is_valid_at`]).
//! - Every call is answered: by the replica at the request's deadline at the latest, or by the gateway [`GRACE`] later.
//! - Dropping the future of a call means that the client is gone. Its wait is cancelled, and anything that it won at
//!   the same moment goes back (see [`trine_replica::claim`]).

pub(crate) mod workers;

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use trine_cache::Versioned;
use trine_gateway::inquiry::{Activity, Inquired, Question, Report};
use trine_gateway::vitals::RedisVitals;
use trine_gateway::{CallOptions, Gateway, Pushes};
use trine_primitives::ids::{GroupId, Index};
use trine_protocol::cache::{
    DeletePrefix, Explain, Filling, Got, KeyWrite, LineState, MultiPut, MultiWritten, Source, WriteKeys, Written,
};
use trine_protocol::cluster::{BackupBegun, BackupRead, BackupReplica, GroupStatus, NodeStatus, RefusalsListed, Role};
use trine_protocol::new_work::NewWork;
use trine_protocol::operations::{answer, mismatch};
use trine_protocol::placement::Ring;
use trine_protocol::queue::{ExplainQueue, ShowJob, WhichJob};
use trine_protocol::{Error, ErrorCode, Request, Response, Rpc, requests};
use trine_replica::Roster;
use trine_replica::claim::{Claim, Won, follows_client};
use trine_replica::effect::Input;
use trine_runtime::clock;
use trine_storage::{StorageStats, redis};
use trine_telemetry::metrics::{self, Refused};

use crate::native::NodeIdentity;

use super::background::backup::{BackupSource, Backups};
use super::background::move_holds::MoveHolds;
use super::disk::history::NodeHistory;
use super::disk::{self, hangs, wipe};
use super::health::quotas::{Level, QuotaMetrics, near_limits};
use super::health::security::Protection;
use super::health::vitals::Examiner;
use super::peers::standing::Standing;
use super::peers::statuses::Others;
use super::replicas::GroupHandle;
use super::replicas::cache_lines::SharedLines;
use super::replicas::reply_table::{ReplyHandle, ReplyTable};
use workers::WorkerList;

use declare::Declaration;
use writes::{Writes, all_written, keys_written};

mod all_nodes;
mod declare;
mod delete_prefix;
mod hit_ratio;
mod job_data;
mod jobs;
mod losses;
mod moved_jobs;
mod multi;
mod readiness;
mod repairs;
mod results;
mod transfer_targets;
mod writes;

/// How long the gateway waits past a request's deadline. The replica answers at the deadline itself, but checks only
/// once per tick.
const GRACE: Duration = Duration::from_millis(250);

/// How long a report waits for the node's cache. The node that asks waits for a second.
const EXPLAIN_MAX: Duration = Duration::from_millis(500);

/// How long one request for a backup waits for erased jobs to leave the state.
const WIPE_WAIT_MAX: Duration = Duration::from_secs(1);

/// The sources of a node's status.
#[derive(Clone, Debug)]
pub(crate) struct NodeInfo {
    pub(crate) identity: Arc<NodeIdentity>,
    pub(crate) standing: Arc<Standing>,
    pub(crate) protection: Protection,
    pub(crate) others: Others,
    pub(crate) examiner: Arc<Examiner>,
    pub(crate) history: Arc<NodeHistory>,
    /// The cache's main memory, if that is Redis.
    pub(crate) redis: Option<redis::Server>,
}

#[derive(Debug)]
struct Router {
    node: NodeInfo,
    started_us: u64,
    ring: Ring,
    groups: Vec<GroupHandle>,
    lines: Arc<SharedLines>,
    replies: Arc<ReplyTable>,
    storage: Arc<StorageStats>,
    backups: Option<Arc<Backups>>,
    move_holds: Arc<MoveHolds>,
    quotas: QuotaMetrics,
    shutting_down: AtomicBool,
    outages: trine_runtime::mutex::Mutex<readiness::Outages>,
    workers: trine_runtime::mutex::Mutex<WorkerList>,
}

/// The gateway of a running node. Clones lead to the same node.
#[derive(Clone, Debug)]
pub(crate) struct NodeGateway {
    router: Arc<Router>,
}

/// A request after [`Router::submit`].
enum Submitted {
    Answered(Result<Response, Error>),
    Waiting(ReplyHandle),
}

type WrapResults = fn(Vec<Result<Written, Error>>) -> Result<Response, Error>;

/// A request, classified by how it is executed.
enum Call {
    One(Submitted),
    /// Begins a backup of this group, whose replica has the request. The function wraps the answer.
    Backup(GroupId, Submitted, fn(BackupBegun) -> Response),
    BackupRead(BackupRead),
    /// Reads of several keys, of which the first are submitted.
    Reads(Box<multi::Reads>),
    /// Writes of several keys, of which the first are submitted. The function wraps the results.
    Writes(Box<Writes>, WrapResults),
    /// Lists the keys first, then deletes them.
    DeletePrefix(DeletePrefix),
    /// Guards a change of the number of partitions.
    Declare(Box<Declaration>),
    /// A command for one job, which follows that job if it has moved.
    Job(Box<Request>, Submitted),
    /// A `ShowJob` of this queue that asks for the result too.
    JobWithResult(String, Submitted),
    /// A request for the data of a job that takes several commands.
    JobData(Box<Request>),
    ExplainPartition(Box<ExplainQueue>),
    /// Checks first that no topic becomes the target of a transfer.
    CheckTarget(Box<Request>),
    /// Involves every node.
    AllNodes(BoxFuture<'static, Result<Response, Error>>),
}

impl Call {
    fn answered(response: Response) -> Self {
        Self::One(Submitted::Answered(Ok(response)))
    }

    fn declare(queue: String, partitions: u32, request: Request) -> Self {
        Self::Declare(Box::new(Declaration { queue, partitions: partitions.max(1), request }))
    }

    fn refused(error: Error) -> Self {
        Self::One(Submitted::Answered(Err(error)))
    }
}

impl NodeGateway {
    pub(crate) fn new(
        node: NodeInfo,
        ring: Ring,
        groups: Vec<GroupHandle>,
        lines: Arc<SharedLines>,
        replies: Arc<ReplyTable>,
        storage: Arc<StorageStats>,
        backups: Option<Arc<Backups>>,
    ) -> Self {
        let router = Router {
            node,
            started_us: clock::mono_us(),
            ring,
            move_holds: Arc::new(MoveHolds::new(groups.len())),
            groups,
            lines,
            replies,
            storage,
            backups,
            quotas: QuotaMetrics::default(),
            shutting_down: AtomicBool::new(false),
            outages: Default::default(),
            workers: Default::default(),
        };
        Self { router: Arc::new(router) }
    }

    /// Rejects every request from now on with `ShuttingDown`.
    pub(crate) fn shut_down(&self) {
        self.router.shutting_down.store(true, Ordering::Relaxed);
    }

    pub(crate) fn examiner(&self) -> Arc<Examiner> {
        Arc::clone(&self.router.node.examiner)
    }

    pub(crate) fn group_of_queue(&self, queue: &str) -> u32 {
        self.router.ring.group_of_queue(queue)
    }

    pub(crate) fn record_key(&self, queue: &str, id: u64) -> String {
        self.router.ring.record_key(queue, id)
    }

    pub(crate) fn move_holds(&self) -> Arc<MoveHolds> {
        Arc::clone(&self.router.move_holds)
    }

    /// Updates the metrics that derive from the clock or from several groups.
    pub(crate) fn update_metrics(&self) {
        let passed_us = clock::mono_us().saturating_sub(self.router.started_us);
        metrics::node().uptime_seconds.set(Duration::from_micros(passed_us).as_secs_f64());
        metrics::node().ready.set(if self.readiness().is_ok() { 1.0 } else { 0.0 });
        metrics::node().log_lines_dropped.absolute(trine_telemetry::log_lines::dropped());
        metrics::node().export_reads();
        self.router.quotas.update(&self.levels());
        self.router.node.examiner.update_metrics();
        self.router.node.standing.update_placement_metrics();
        disk::update_metrics(&self.router.storage);
        if let Some(backups) = &self.router.backups {
            backups.sweep();
        }
    }

    /// This node's part of a request that involves every node. It always has the node's status. Some questions are
    /// orders too, such as to hold moves for a backup.
    pub(crate) async fn report(self, question: Question) -> Report {
        let mut report = Report { pod: self.router.node.standing.pod_state(), ..Report::from(self.status()) };
        match question {
            Question::Status => {}
            Question::Jobs(query) => report.jobs = Some(self.own_jobs(*query).await),
            Question::History(wanted) => report.jobs = Some(self.own_history(*wanted).await),
            Question::Workers(scope) => report.jobs = Some(self.own_workers(&scope)),
            Question::Rebuild => report.rebuild = self.rebuild_evidence(),
            Question::Readmit(readmit) => self.readmit(readmit).await,
            Question::Roster(from, roster) => self.hear_roster(&report.status, from, roster),
            Question::Activity => report.activity = Some(self.activity()),
            Question::Timeline(since_ms) => {
                report.timeline = Some(self.router.node.examiner.recorder.lock().since(since_ms));
            }
            // The node that asks has a copy of its own.
            Question::Note(note) => drop(self.router.node.examiner.note_backup(&note).await),
            Question::Hold(hold) => {
                self.router.move_holds.hold(&hold).await;
                // A status is that of the last tick, and may lack the entries of the moves that `hold` has just waited
                // for.
                for (status, group) in report.status.groups.iter_mut().zip(&self.router.groups) {
                    status.applied_index = status.applied_index.max(group.last_move.load(Ordering::Acquire));
                }
            }
            Question::Line(key) => {
                let explained = self.router.execute(Explain { key }.into(), CallOptions::within(EXPLAIN_MAX)).await;
                report.line = explained.ok().and_then(Explain::answer);
            }
        }
        report
    }

    fn show_placement(&self) -> Response {
        Response::ShowPlacement(Arc::unwrap_or_clone(self.router.node.standing.placement()))
    }

    fn activity(&self) -> Activity {
        let groups = self.router.groups.iter().map(|group| group.health.borrow().counts).collect();
        let NodeInfo { examiner, standing, protection, .. } = &self.router.node;
        let mut vitals = examiner.vitals(&self.router.storage, standing.copies_meant(), self.repairs(), self.redis());
        vitals.waiting_work = self.router.groups.iter().map(|group| group.health.borrow().waiting_work).collect();
        vitals.clients = protection.client_troubles();
        vitals.open_ports = protection.open_ports();
        Activity { requests: metrics::node().answers(), groups, vitals, reads: Some(metrics::node().reads()) }
    }

    fn redis(&self) -> Vec<RedisVitals> {
        let groups = (0..).zip(&self.router.groups);
        groups
            .filter_map(|(group, handle)| Some(RedisVitals::of(group, handle.health.borrow().redis.as_deref()?)))
            .collect()
    }

    /// Adds a sample to the node's timeline.
    pub(crate) fn take_sample(&self) {
        let (status, activity) = (self.status(), self.activity());
        self.router.node.examiner.recorder.lock().record(clock::wall_ms(), &status, activity);
    }

    /// How full each table and each quota is, in the groups as this node has them.
    fn levels(&self) -> Vec<Level> {
        let payer_of = |identity: &str| self.router.node.protection.payer_of(identity);
        let mut levels = Vec::new();
        for (group, handle) in (0..).zip(&self.router.groups) {
            let usage = Arc::clone(&handle.health.borrow().usage);
            levels.extend(usage.iter().filter_map(|usage| Level::of(group, usage, payer_of)));
        }
        levels
    }

    fn groups(&self) -> Vec<GroupStatus> {
        let hangs = hangs::complaint();
        let roster_version = self.router.node.standing.roster.borrow().version;
        let status = |group: &GroupHandle| {
            let health = group.health.borrow();
            let mut status = health.status.clone();
            // The node has a new list before its replicas do. A leader that is done with the old list must not look as
            // if it were done with the new one.
            if status.role == Role::Leader && health.roster_version < roster_version {
                status.change = "its leader to read the new list of nodes".into();
            }
            // A hanging disk comes before a replica's own reason, which may be out of date: the replica may wait for
            // that disk too.
            match hangs.clone() {
                Some(why_not_ready) => GroupStatus { ready: false, why_not_ready, ..status },
                None => status,
            }
        };
        self.router.groups.iter().map(status).collect()
    }
}

impl Router {
    fn submit(&self, request: Request, options: &CallOptions) -> Submitted {
        self.try_submit(request, options).unwrap_or_else(|error| Submitted::Answered(Err(error)))
    }

    fn put_many(&self, multi: MultiPut, options: &CallOptions) -> Result<Call, Error> {
        multi.check()?;
        let writes = self.submit_writes(multi.puts.into_iter().map(KeyWrite::Put).collect(), false, options);
        Ok(Call::Writes(Box::new(writes), |results| Ok(Response::MultiPut(MultiWritten { results }))))
    }

    fn check_running(&self) -> Result<(), Error> {
        if self.shutting_down.load(Ordering::Relaxed) {
            metrics::node().refuse(Refused::ShuttingDown);
            return Err(Error::new(ErrorCode::ShuttingDown, "the node is shutting down"));
        }
        Ok(())
    }

    fn try_submit(&self, mut request: Request, options: &CallOptions) -> Result<Submitted, Error> {
        self.check_running()?;
        request.cut_notes();
        check(&request, options)?;
        self.ring.check_colocated(&request)?;
        let group = self.ring.group_of_request(&request).ok_or_else(|| {
            let last = self.groups.len() - 1;
            Error::new(ErrorCode::InvalidArgument, format!("there is no such group: groups go from 0 to {last}"))
        })?;
        match &request {
            Request::Get(get) => match self.hit(GroupId(group), &get.key) {
                Some((got, _)) => return Ok(Submitted::Answered(Ok(Response::Get(got)))),
                None => metrics::node().cache_misses.increment(1),
            },
            Request::GetOrFill(get) => match self.hit(GroupId(group), &get.key) {
                Some((got, _)) if got.value.is_some() => {
                    return Ok(Submitted::Answered(Ok(Response::GetOrFill(Filling::found(got)))));
                }
                _ => metrics::node().cache_misses.increment(1),
            },
            _ => {}
        }
        self.hand_to(group, request, options)
    }

    /// Puts a valid request into the inbox of its group.
    fn hand_to(&self, group: u32, request: Request, options: &CallOptions) -> Result<Submitted, Error> {
        let claim = Claim::of(&request, options.session);
        let needs_caller = claim.is_some() || follows_client(&request) || NewWork::of(&request).is_some();
        let registered = self.replies.register(&request, &options.payer, claim);
        let mut reply = registered.inspect_err(|_| metrics::node().refuse(Refused::Overloaded))?;
        let deadline_us = clock::mono_us().saturating_add(micros(options.deadline));
        let CallOptions { connection, session, .. } = *options;
        let (id, payer, request) = (reply.id(), options.payer.clone(), Box::new(request));
        let inbox = &self.groups[group as usize].inbox;
        inbox.put(Input::Request { id, connection, session, deadline_us, payer, request });
        // The replica has to hear if the caller goes, so that it ends the wait, takes back what was won, or drops new
        // work that has not had its turn.
        if needs_caller {
            reply.tell(inbox);
        }
        Ok(Submitted::Waiting(reply))
    }

    /// Reads a key from this node's own cache. Also returns the time at which the line was valid.
    fn hit(&self, group: GroupId, key: &str) -> Option<(Got, u64)> {
        let found = self.lines.find(group, key)?;
        // Read the clock after the line. Otherwise a reader could read the clock, be paused until the lease has
        // expired, and then judge the line by the old time.
        let clock::Reading { now, pauses } = clock::read();
        if !found.is_valid_at(now.mono_us) || self.lines.pauses(group) != pauses {
            return None;
        }
        let state = found.line.state;
        let counter = match state {
            LineState::M => 0,
            LineState::E => 1,
            LineState::S => 2,
            LineState::I => return None,
        };
        metrics::node().cache_hits[counter].increment(1);
        let Versioned { value, version, content_type, .. } = found.line.value;
        Some((Got { value, version, state, source: Source::LocalCache, content_type }, now.mono_us))
    }

    /// Submits a request, and waits for its answer.
    async fn execute(&self, request: Request, options: CallOptions) -> Result<Response, Error> {
        self.answer(self.submit(request, &options), options.deadline).await
    }

    /// Waits for the answer to a submitted request.
    async fn answer(&self, submitted: Submitted, deadline: Duration) -> Result<Response, Error> {
        let mut reply = match submitted {
            Submitted::Answered(result) => return result,
            Submitted::Waiting(reply) => reply,
        };
        match tokio::time::timeout(deadline + GRACE, reply.answer()).await {
            Ok(Some(outcome)) => outcome,
            Ok(None) => Err(Error::new(ErrorCode::OutcomeUnknown, "the node stopped before it answered")),
            Err(_) => Err(late(deadline)),
        }
    }

    fn backups(&self) -> Result<&Arc<Backups>, Error> {
        self.backups.as_ref().ok_or_else(|| Error::new(ErrorCode::NotReady, "this node makes no backups"))
    }

    /// Begins a backup once the group's replica on this node has applied the index that the answer names.
    async fn begin_backup(
        &self,
        group: GroupId,
        submitted: Submitted,
        deadline: Duration,
    ) -> Result<BackupBegun, Error> {
        let (index, is_of_replica) = match self.answer(submitted, deadline).await? {
            Response::Backup(begun) => (begun.index, false),
            Response::BackupReplica(begun) => (begun.index, true),
            other => return Err(mismatch(&other)),
        };
        let handle = &self.groups[group.0 as usize];
        let mut health = handle.health.clone();
        let applied = async { health.wait_for(|health| health.status.applied_index >= index).await.is_ok() };
        if tokio::time::timeout(deadline, applied).await != Ok(true) && !is_of_replica {
            let what = format!("this node has not applied entry {index} of {group} yet: ask another node");
            return Err(Error::new(ErrorCode::NotReady, what));
        }
        // Without a leader, a wipe may never end, and this backup may be the last chance to save the data.
        let has_leader = handle.health.borrow().status.leader.is_some();
        if !wipe::before_backup(handle, WIPE_WAIT_MAX.min(deadline / 2)).await && has_leader {
            let what = format!("this node is still removing erased jobs from {group}: try again");
            return Err(Error::new(ErrorCode::StillWaiting, what));
        }
        self.backups()?.begin(group, index).await
    }

    async fn read_backup(self: Arc<Self>, read: BackupRead) -> Result<Response, Error> {
        let backups = Arc::clone(self.backups()?);
        backups.read(read, BackedUpNode(self)).await.map(Response::BackupRead)
    }
}

/// The node whose groups are backed up.
struct BackedUpNode(Arc<Router>);

impl BackupSource for BackedUpNode {
    async fn request_checkpoint(&self, group: GroupId) -> Result<Index, Error> {
        let request = BackupReplica { group: group.0, stale: true };
        Ok(answer::<BackupReplica>(self.0.execute(request.into(), CallOptions::default()).await?)?.index)
    }

    fn members(&self, group: GroupId) -> (Vec<String>, Vec<String>) {
        let health = self.0.groups[group.0 as usize].health.borrow();
        (health.status.voters.clone(), health.status.learners.clone())
    }

    fn report_damage(&self, group: GroupId, id: Index) {
        self.0.groups[group.0 as usize].inbox.put(Input::Damaged { id });
    }

    fn last_move(&self, group: GroupId) -> Index {
        self.0.groups[group.0 as usize].last_move.load(Ordering::Acquire)
    }
}

fn of_the_authorizer() -> Error {
    Error::new(ErrorCode::Internal, "the authorizer answers this command")
}

impl Gateway for NodeGateway {
    // Not an `async fn`: the code before the `async` block runs when `call` is called, and that decides the order.
    #[deny(clippy::wildcard_enum_match_arm)]
    fn call(&self, request: Request, options: CallOptions) -> impl Future<Output = Result<Response, Error>> + Send {
        let started_us = clock::mono_us();
        let command = request.command();
        let counts_reads = self.router.note_reads(&request);
        let call = match request {
            Request::Status(_) => Call::answered(Response::Status(self.status())),
            Request::Backup(backup) => {
                Call::Backup(GroupId(backup.group), self.router.submit(backup.into(), &options), Response::Backup)
            }
            Request::BackupReplica(of) => {
                Call::Backup(GroupId(of.group), self.router.submit(of.into(), &options), Response::BackupReplica)
            }
            Request::BackupRead(read) => Call::BackupRead(read),
            Request::ShowPlacement(_) => Call::answered(self.show_placement()),
            Request::Survey(_) => Call::AllNodes(Box::pin(self.clone().survey())),
            Request::Examine(_) => Call::AllNodes(Box::pin(self.clone().examine())),
            Request::ShowTimeline(show) => Call::AllNodes(Box::pin(self.clone().timeline(show.since_ms))),
            Request::NoteBackup(note) => Call::AllNodes(Box::pin(self.clone().note_backup(note))),
            Request::HoldMoves(hold) => Call::AllNodes(Box::pin(self.clone().hold_moves(hold))),
            // A node with an access file answers in its authorizer.
            Request::ListRefusals(_) => Call::answered(Response::ListRefusals(RefusalsListed { refusals: Vec::new() })),
            Request::AnnounceWorker(announce) => Call::One(Submitted::Answered(self.announce(announce, &options))),
            Request::WatchPrefix(_)
            | Request::CallJob(_)
            | Request::MapJobs(_)
            | Request::SearchJobs(_)
            | Request::ShowJobRecord(_)
            | Request::EraseJobs(_)
            | Request::RerunJob(_)
            | Request::ListRetentions(_)
            | Request::ListWorkers(_)
            | Request::CheckPermissions(_) => Call::refused(of_the_authorizer()),
            Request::MultiGet(get) => self.router.submit_reads(get, &options).map_or_else(Call::refused, Call::Reads),
            Request::MultiPut(multi) => self.router.put_many(multi, &options).unwrap_or_else(Call::refused),
            Request::WriteKeys(keys @ WriteKeys { atomic: true, .. }) if !self.router.is_single_for_redis(&keys) => {
                Call::One(self.router.submit(keys.into(), &CallOptions { session: None, ..options.clone() }))
            }
            Request::WriteKeys(keys) => match keys.check() {
                Ok(()) => {
                    let writes = self.router.submit_writes(keys.writes, keys.evictable, &options);
                    Call::Writes(Box::new(writes), if keys.atomic { all_written } else { keys_written })
                }
                Err(error) => Call::refused(error),
            },
            Request::DeletePrefix(delete) => Call::DeletePrefix(delete),
            Request::ExplainQueue(explain) if losses::queue_to_include(&explain).is_some() => {
                Call::ExplainPartition(Box::new(explain))
            }
            Request::ShowJob(show) if results::is_asked_for(&show) => self.router.show_with_result(show, &options),
            Request::CancelJob(_) | Request::Signal(_) | Request::ShowJob(ShowJob { job: WhichJob::Unique(_), .. }) => {
                Call::Job(Box::new(request.clone()), self.router.submit(request, &options))
            }
            Request::Declare(declare) => {
                Call::declare(declare.queue.clone(), declare.policy.partitions, declare.into())
            }
            Request::Undeclare(undeclare) => Call::declare(undeclare.queue.clone(), 1, undeclare.into()),
            requests!(Queue, Read) if self.router.takes_several_commands(&request) => Call::JobData(Box::new(request)),
            requests!(Queue) if transfer_targets::needs_check(&request) => Call::CheckTarget(Box::new(request)),
            requests!(Queue, Lock, Log, Read, Leader, Cache, Connection) => {
                Call::One(self.router.submit(request, &options))
            }
        };
        let router = Arc::clone(&self.router);
        async move {
            // The rare calls are boxed, so that the future of every other request is small.
            let result = match call {
                Call::One(submitted) => router.answer(submitted, options.deadline).await,
                Call::Backup(group, submitted, answer) => {
                    Box::pin(router.begin_backup(group, submitted, options.deadline)).await.map(answer)
                }
                Call::BackupRead(read) => Box::pin(Arc::clone(&router).read_backup(read)).await,
                Call::Reads(reads) => Box::pin(router.join_reads(*reads, &options)).await,
                Call::Writes(writes, answer) => answer(Box::pin(writes.join(&router)).await),
                Call::AllNodes(call) => call.await,
                Call::Job(request, submitted) => Box::pin(router.follow_job(*request, submitted, options)).await,
                Call::JobWithResult(queue, shown) => Box::pin(router.add_result(queue, shown, options)).await,
                Call::JobData(request) => Box::pin(router.execute_for_job(*request, options)).await,
                Call::ExplainPartition(explain) => Box::pin(router.explain_queue(*explain, options)).await,
                Call::CheckTarget(request) => Box::pin(router.check_target_and_execute(*request, options)).await,
                Call::Declare(change) => Box::pin(Arc::clone(&router).declare(*change, options)).await,
                Call::DeletePrefix(delete) => Box::pin(router.delete_prefix(delete, &options)).await,
            };
            if let (true, Ok(response)) = (counts_reads, &result) {
                hit_ratio::count(response);
            }
            let took_us = clock::mono_us().saturating_sub(started_us);
            metrics::node().answered(command, &result, Duration::from_micros(took_us));
            result
        }
    }

    fn hit(&self, request: &Request) -> Option<Response> {
        let Request::Get(get) = request else { return None };
        if self.router.shutting_down.load(Ordering::Relaxed) {
            return None;
        }
        let started_us = clock::mono_us();
        // An invalid key has no line, so it needs no check.
        let (got, now_us) = self.router.hit(GroupId(self.router.ring.group_of_request(request)?), &get.key)?;
        metrics::node().answered(request.command(), &Ok(()), Duration::from_micros(now_us.saturating_sub(started_us)));
        metrics::node().count_reads(got.value.is_some(), 1);
        Some(Response::Get(got))
    }

    fn take_back(&self, won: Won) {
        let group = won.group(&self.router.ring);
        self.router.groups[group as usize].inbox.put(Input::Undelivered(won));
    }

    fn listen(&self, client: u64) -> Option<Pushes> {
        self.router.replies.push_clients.listen(client)
    }

    fn group_count(&self) -> u32 {
        self.router.ring.groups()
    }

    fn ring(&self) -> Result<Cow<'_, Ring>, Error> {
        Ok(Cow::Borrowed(&self.router.ring))
    }

    fn level(&self) -> u32 {
        self.router.node.standing.level()
    }

    fn status(&self) -> NodeStatus {
        let Router { node: info, started_us, .. } = &*self.router;
        let NodeInfo { identity, standing, protection, others, .. } = info;
        let roster = standing.located();
        NodeStatus {
            node: identity.node.to_string(),
            cluster_id: identity.cluster_id,
            incarnation: identity.incarnation.0,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            uptime_ms: clock::mono_us().saturating_sub(*started_us) / 1_000,
            nodes: others.addresses(&roster, identity),
            groups: self.groups(),
            nodes_version: roster.version,
            outside: standing.outside(),
            level: roster.served_level(),
            build: identity.build.clone(),
            security: Box::new(protection.status()),
            near_limits: near_limits(self.levels()),
        }
    }

    fn inquire(&self, question: Question) -> BoxFuture<'_, Result<Inquired, Error>> {
        if let Question::Jobs(query) = question {
            return Box::pin(self.find_jobs(query));
        }
        let NodeInfo { others, identity, .. } = &self.router.node;
        Box::pin(async move {
            let (own, rest) = tokio::join!(self.clone().report(question.clone()), others.survey(identity, &question));
            Ok(Inquired { reports: [own].into_iter().chain(rest?).collect() })
        })
    }

    fn bootstrapped(&self) -> BoxFuture<'_, Roster> {
        Box::pin(self.router.node.standing.bootstrapped())
    }

    fn readiness(&self) -> Result<(), String> {
        if self.router.shutting_down.load(Ordering::Relaxed) {
            return Err("the node is shutting down".to_owned());
        }
        self.router.node.standing.pod.lock().unready.clone().map_or(Ok(()), Err)?;
        let outside = self.router.node.standing.outside();
        if !outside.is_empty() {
            return Err(outside);
        }
        self.readiness_of_groups()
    }

    fn is_cut_off_from(&self, queue: &str) -> bool {
        let group = self.router.ring.group_of_queue(queue);
        self.router.groups[group as usize].health.borrow().is_cut_off
    }

    fn metrics(&self) -> String {
        self.update_metrics();
        metrics::render()
    }

    fn queue_metrics(&self, is_shown: &dyn Fn(&str) -> bool) -> String {
        let led = |handle: &GroupHandle| {
            let health = handle.health.borrow();
            (health.status.role == Role::Leader).then(|| (health.status.group, Arc::clone(&health.queues)))
        };
        let groups = self.router.groups.iter().filter_map(led).collect::<Vec<_>>();
        super::health::queue_sample::render(&groups, is_shown)
    }
}

/// Rejects requests that no state of the cluster could make valid.
fn check(request: &Request, options: &CallOptions) -> Result<(), Error> {
    let has_number = !matches!(request, Request::KeepAlive(_) | Request::OpenSession(_));
    if has_number && options.session.is_some_and(|session| session.sequence == 0) {
        return Err(Error::new(ErrorCode::InvalidArgument, "the sequence is 0: the first request of a session has 1"));
    }
    request.check()
}

fn late(deadline: Duration) -> Error {
    Error::new(ErrorCode::DeadlineExceeded, format!("no answer within {} ms", deadline.as_millis()))
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests;

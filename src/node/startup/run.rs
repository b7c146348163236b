//! Starts a node, runs it, and shuts it down.
//!
//! ```text
//!   start: try the ports -> look for an older cluster -> check data, plan the start -> replicas -> repair data
//!            -> bind ports -> storage threads -> replica tasks -> peers -> clients, HTTP
//!
//!   stop:  accept nothing new -> drain (transfer leadership, write dirty lines back; 10 s at most)
//!            -> goodbye to clients -> stop replicas -> flush storage -> goodbye to peers; all of it 14 s at most
//! ```
//!
//! # Invariants
//! - Nothing is written if a port is in use at the start or would be open, or the running nodes are too old.
//! - The ports are closed while the node loads its data, which can take many seconds. A client or a load balancer whose
//!   connection is refused goes elsewhere at once, but would wait at a port that is open and silent.
//! - An error of the disk or of a replica makes the process exit with code 1 and one log line. Nothing is acknowledged
//!   afterwards.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use trine_access::{Access, Authorizer, follow};
use trine_gateway::request_memory::RequestMemory;
use trine_gateway::test_clock::TestClock;
use trine_http::{http, sqs};
use trine_primitives::ids::{Incarnation, ReplicaId};
use trine_primitives::level;
use trine_protocol::placement::Ring;
use trine_protocol::small_code::boxed;
use trine_replica::effect::Input;
use trine_runtime::process::{STOP_MAX, execute_again};
use trine_settings::{Anonymous, Port, ServeConfig};
use trine_storage::StorageStats;
use trine_telemetry::metrics;
use trine_tls::{Acceptor, Dialer, Public, Tls};

use super::data_directory::{self, Started};
use super::error::ServeError;
use super::ports::{Connections, Ports, raise_open_files};
use super::{older_cluster, rebuild, systemd};
use crate::native::peer::{self, Arrivals};
use crate::native::{NodeIdentity, Outbox, Permits, listener, session};
use crate::node::background::kubernetes::Pod;
use crate::node::background::transfers::Transfers;
use crate::node::disk::free_space::{self, FreeSpace};
use crate::node::disk::history::{Copier, NodeHistory};
use crate::node::disk::wipe::Wiper;
use crate::node::disk::{NodeDisk, Writers, hangs};
use crate::node::health::process;
use crate::node::health::security::Protection;
use crate::node::health::timeline::SAMPLE_MS;
use crate::node::health::vitals::Examiner;
use crate::node::peers::roster_task::RosterTask;
use crate::node::peers::standing::Standing;
use crate::node::peers::statuses::Others;
use crate::node::peers::{Exits, NodePeers};
use crate::node::replicas::cache_lines::SharedLines;
use crate::node::replicas::inbox::Inbox;
use crate::node::replicas::{GroupHandle, SharedResources};
use crate::node::requests::{NodeGateway, NodeInfo};

const LOG_TARGET: &str = "trine::server::run";

/// Longest drain at a shutdown. The journal keeps the lines that are not written back by then.
const DRAIN_MAX: Duration = Duration::from_secs(10);
/// Time to answer clients and to say goodbye to them after the drain.
const GOODBYE_MAX: Duration = Duration::from_secs(2);
/// Time between two updates of the metrics that no event updates.
const METRICS_INTERVAL: Duration = Duration::from_secs(5);
/// Time between two records on disk that this node is still running. An old copy of a disk is noticed if it is older
/// than this.
const AGE_INTERVAL: Duration = Duration::from_secs(10);

/// Runs a node until `shutdown` is cancelled, then drains it.
///
/// # Errors
/// If the node cannot start. After a later error the process exits.
pub async fn run(config: ServeConfig, shutdown: CancellationToken) -> Result<(), ServeError> {
    let connections = raise_open_files(config.flags.sqs.listen_sqs.is_some());
    let (tls, access) = read_protection(&config)?;
    // A port that is in use, or that would be open, must not leave a new data directory behind.
    Ports::bind(&config).await?.rules(&config)?;
    older_cluster::check_at_start(&config, &tls).await.map_err(ServeError::Level)?;
    let task_config = config.clone();
    let opened =
        tokio::task::spawn_blocking(move || data_directory::open(&task_config)).await.expect("opening does not panic");
    let mut started = match opened {
        Err(damage) if damage.is_corruption() => {
            let Some(outcome) = shutdown.run_until_cancelled(rebuild::set_aside(&config, &tls, &damage)).await else {
                return Err(damage);
            };
            return outcome.map(|()| restart("")).map_err(|why| ServeError::NotRebuilt { damage: damage.into(), why });
        }
        opened => opened?,
    };
    let ports = Ports::bind(&config).await?;
    if let Some(warning) = ports.loopback_warning(&config) {
        tracing::warn!(target: LOG_TARGET, "{warning}");
    }
    let [client, peer, http, sqs] = ports.addresses();
    let cluster_id = started.cluster_id;
    let access = Arc::new(access);
    started.replicas.iter_mut().for_each(|replica| replica.set_permissions(Arc::<Access>::clone(&access)));
    let mut node = Node::start(&config, &tls, (ports, connections), started, access, None)?;
    tracing::info!(
        target: LOG_TARGET,
        node = %config.flags.node,
        cluster = format!("{cluster_id:016x}"),
        %client,
        %peer,
        http,
        sqs = Some(sqs).filter(|address| !address.is_empty()),
        "serving"
    );
    systemd::notify(systemd::READY);
    let pod = node.pod.take();
    let may_stop = async {
        match pod {
            Some(pod) => pod.run(&shutdown).await,
            None => drop(shutdown.run_until_cancelled(node.left.cancelled()).await),
        }
    };
    tokio::select! {
        () = may_stop => {}
        // A replica's task exits by itself only after a fatal error, which it has logged, or after a panic.
        ended = node.replica_tasks.join_next() => die(&format!("a replica has ended: {ended:?}")),
    }
    systemd::notify(systemd::STOPPING);
    node.stop().await;
    tracing::info!(target: LOG_TARGET, node = %config.flags.node, "stopped");
    Ok(())
}

/// Reads the certificates, the access file and its keys.
pub(crate) fn read_protection(config: &ServeConfig) -> Result<(Tls, Access), ServeError> {
    let tls = match &config.flags.tls_dir {
        Some(path) => Tls::read(path, config.flags.node).map_err(ServeError::Tls)?,
        None => Tls::default(),
    };
    let open = |path: &PathBuf| Access::open(path.clone(), config.credentials.clone());
    let access = config.flags.access.as_ref().map(open).transpose().map_err(ServeError::Access)?;
    let access = access.unwrap_or_else(|| Access::of_proof(config.credentials.clone()));
    let access = access.with_keys(config.flags.sqs.files.access_keys.clone()).map_err(ServeError::Keys)?;
    let public = config.flags.sqs.files.sqs_certificate.as_deref().map(Public::read).transpose();
    let tls = tls.heeding(access.listed()).with_public(public.map_err(ServeError::Public)?);
    Ok((tls, access))
}

/// Exits after an error that makes every further answer unsafe.
fn die(reason: &str) {
    tracing::error!(target: LOG_TARGET, "fatal error, this node stops: {reason}");
    trine_telemetry::log_lines::exit(1);
}

/// Restarts the node in the same process. `heard` is the introduction of the peer that is the reason, or empty.
fn restart(heard: &str) {
    let failed = execute_again(&[(data_directory::HEARD_VARIABLE, heard)]);
    die(&format!("cannot restart: {failed}"));
}

/// The node's identity in a handshake.
pub(crate) fn identity(config: &ServeConfig, cluster_id: u64, incarnation: Incarnation) -> NodeIdentity {
    NodeIdentity {
        node: config.flags.node,
        incarnation,
        cluster_id,
        groups: config.flags.groups,
        credentials: config.credentials.to_bytes(),
        build: level::this_build(config.flags.rehearse_next_level),
    }
}

/// A running node.
pub(crate) struct Node {
    /// Takes the requests of all clients.
    pub(crate) gateway: NodeGateway,
    identity: Arc<NodeIdentity>,
    pub(crate) groups: Vec<GroupHandle>,
    replica_tasks: JoinSet<()>,
    /// The threads that write to the disk.
    writers: Writers,
    history: Arc<NodeHistory>,
    /// Connections with clients.
    client_tasks: TaskTracker,
    /// Connections with other nodes, and the tasks that run as long as they do.
    peer_tasks: TaskTracker,
    stages: Stages,
    /// Cancelled when this node has left the cluster.
    left: CancellationToken,
    pod: Option<Pod>,
}

/// The stages of a shutdown, in their order. Cancelling a token begins its stage.
#[derive(Clone, Default)]
struct Stages {
    /// No new connection and no new request is accepted.
    stop_accepting: CancellationToken,
    /// Clients get a goodbye.
    close_clients: CancellationToken,
    stop_replicas: CancellationToken,
    close_peers: CancellationToken,
}

impl Node {
    /// Starts the storage and the replicas from the recovered data, connects to the other nodes, and then serves
    /// clients.
    pub(crate) fn start(
        config: &ServeConfig,
        tls: &Tls,
        (ports, connections): (Ports, Connections),
        Started { opened, start, cluster_id, replicas, redis }: Started,
        access: Arc<Access>,
        clock: Option<TestClock>,
    ) -> Result<Self, ServeError> {
        let trine_storage::Opened { directory, log, state, .. } = opened;
        let trine_storage::Identity { incarnation, joins, refuses_foreign_hosts, .. } = *directory.identity();
        let rules = ports.rules(config)?;
        let roster = start.roster.clone();
        let identity = Arc::new(identity(config, cluster_id, incarnation));

        let inboxes: Vec<Arc<Inbox>> = replicas.iter().map(|_| Arc::default()).collect();
        let stats = Arc::new(StorageStats::default());
        let if_damaged = config.if_damaged.clone();
        let disk_failed = move |error| die(&ServeError::Storage(error).with_way_out(&if_damaged));
        let writers = Writers::start(log, state, &config.flags.data_dir, &inboxes, &stats, disk_failed)?;
        // A replica receives a newer roster, the roster task stores it, and only then does the node act on it.
        let (received_sender, received_roster) = watch::channel(roster.clone());
        let stored_roster = watch::Sender::new(roster);
        let shared = SharedResources {
            lines: Arc::new(SharedLines::new(config.flags.groups)),
            replies: Arc::default(),
            outbox: Outbox::over(Dialer::new(tls, config.tls_peer)),
            disk: Arc::new(writers.disk()),
            history: NodeHistory::of(config, cluster_id ^ incarnation.0),
            received_roster: received_sender,
            redis: redis.clone(),
            queue_metrics: config.flags.queue_metrics.clone(),
            fatal: die,
        };
        let stages = Stages::default();
        let (replica_tasks, groups) = shared.start(replicas, &inboxes, &stages.stop_replicas);

        let protection = Protection::new(config, &rules, tls, &access, &shared.outbox);
        let warning = protection.clone().warn(stages.close_peers.clone());
        let arrivals = Arrivals::default();
        start.roster.nodes.keys().for_each(|node| arrivals.note(*node, start.known.get(node).copied()));
        let others = Others::new(arrivals.clone(), shared.outbox.clone());
        let examiner = Examiner::new(config, tls, &arrivals, &shared.outbox);
        let zone = config.flags.zone.clone().unwrap_or_default();
        let standing = Arc::new(Standing::new(start, stored_roster.subscribe(), groups.clone(), zone));
        let (own, stands, history) = (Arc::clone(&identity), Arc::clone(&standing), Arc::clone(&shared.history));
        let info = NodeInfo { identity: own, standing: stands, protection, others, examiner, history, redis };
        let ring = Ring::new(config.flags.groups).expect("the number of groups was checked");
        let backups = Some(writers.backups());
        let mut node = Self {
            gateway: NodeGateway::new(info, ring, groups.clone(), shared.lines, shared.replies, stats, backups),
            identity,
            groups,
            replica_tasks,
            writers,
            history: shared.history,
            client_tasks: TaskTracker::new(),
            peer_tasks: TaskTracker::new(),
            stages,
            left: CancellationToken::new(),
            pod: None,
        };
        node.peer_tasks.spawn(boxed(warning));
        node.start_watchers(config, tls);
        node.keep_history(&standing, &shared.outbox, shared.disk);

        let space = node.watch_free_space(config, inboxes.clone());
        let exits = Exits { fatal: die, restart, accepts_old_copy: config.flags.accept_old_copy };
        let own = (shared.outbox.clone(), Arc::clone(&node.identity));
        let peers = NodePeers::new(Arc::clone(&standing), inboxes, space, directory, exits, own);
        let acceptor = Acceptor::new(tls, config.tls_peer, Port::Peer);
        node.accept_peers(ports.peer, (acceptor, rules.of(Port::Peer)), peers.clone(), arrivals);
        let replica = ReplicaId::of(config.flags.node, incarnation, joins);
        let roster_task = node.roster_task(replica, peers, shared.outbox);
        node.peer_tasks.spawn(boxed(rebuild::rejoin(config, Arc::clone(&standing), &roster_task)));
        node.pod = config.set.clone().map(|set| Pod::new(set, node.gateway.clone(), standing, &roster_task));
        roster_task.connect(&stored_roster.borrow());
        node.peer_tasks.spawn(boxed(roster_task.run(received_roster, stored_roster)));

        let options = http::RestOptions { clock, ..http_options(config, tls, connections, refuses_foreign_hosts) };
        let permits = Permits::for_clients_up_to(connections.native).within(options.memory.clone());
        let permits = permits.behind(Acceptor::new(tls, config.tls_client, Port::Client));
        let authorizer = |port| node.authorizer(config, &access, rules.of(port));
        node.accept_clients(ports.client, authorizer(Port::Client), permits);
        node.serve_sqs(config, tls, ports.sqs, authorizer(Port::Sqs), &options);
        node.move_messages(&access);
        node.serve_http(ports.http, ports.metrics, authorizer(Port::Http), options);
        node.peer_tasks.spawn(boxed(follow(access, node.stages.close_peers.clone())));
        Ok(node)
    }

    /// Starts the tasks that watch the disk, the certificates and the groups, and that keep the metrics current.
    fn start_watchers(&self, config: &ServeConfig, tls: &Tls) {
        let close = || self.stages.close_peers.clone();
        self.peer_tasks.spawn(boxed(hangs::report(config.flags.data_dir.clone(), close())));
        self.peer_tasks.spawn(boxed(tls.clone().watch(close())));
        self.peer_tasks.spawn(boxed(update_metrics(self.gateway.clone(), close())));
        self.peer_tasks.spawn(boxed(self.gateway.clone().watch_groups(close())));
        self.peer_tasks.spawn(boxed(take_samples(self.gateway.clone(), close())));
    }

    /// Starts the tasks that write the history of jobs, fill its gaps, and remove erased jobs from all files.
    fn keep_history(&self, standing: &Arc<Standing>, outbox: &Outbox, disk: Arc<NodeDisk>) {
        let (history, groups, stop) = (&self.history, &self.groups, self.stages.stop_replicas.clone());
        let copier = Copier {
            history: Arc::clone(history),
            groups: groups.clone(),
            standing: Arc::clone(standing),
            outbox: outbox.clone(),
            identity: Arc::clone(&self.identity),
        };
        let wiper = Wiper { history: Arc::clone(history), groups: groups.clone(), disk };
        self.peer_tasks.spawn(boxed(Arc::clone(history).run(self.stages.close_peers.clone())));
        self.peer_tasks.spawn(boxed(async move {
            stop.run_until_cancelled(async { tokio::join!(copier.run(), wiper.run()) }).await;
        }));
    }

    /// Starts to measure the free space of this node, to report it to the other nodes, and to keep the history within it.
    fn watch_free_space(&self, config: &ServeConfig, inboxes: Vec<Arc<Inbox>>) -> Arc<FreeSpace> {
        let space = Arc::new(FreeSpace::new(config.flags.node, inboxes));
        let mut gauge = free_space::Gauge::new(config, Arc::clone(&self.history));
        free_space::begin(&space, &mut gauge);
        self.peer_tasks.spawn(boxed(free_space::watch(Arc::clone(&space), gauge, self.stages.close_peers.clone())));
        space
    }

    /// The task that connects to the nodes of the roster, and follows its changes.
    fn roster_task(&self, replica: ReplicaId, peers: NodePeers, outbox: Outbox) -> RosterTask {
        RosterTask {
            replica,
            groups: self.groups.clone(),
            outbox,
            peers,
            identity: Arc::clone(&self.identity),
            connections: self.peer_tasks.clone(),
            close: self.stages.close_peers.clone(),
            left: self.left.clone(),
            fatal: die,
        }
    }

    /// Serves HTTP: everything on some ports, and metrics and health alone on another.
    fn serve_http(
        &self,
        ports: Vec<TcpListener>,
        metrics: Option<TcpListener>,
        authorizer: Authorizer<NodeGateway>,
        options: http::RestOptions,
    ) {
        let stop = &self.stages.stop_accepting;
        if let Some(port) = metrics {
            // Scrapers and probes have no tokens.
            let options = options.clone().for_health();
            let authorizer = Authorizer::new(self.gateway.clone(), None);
            self.client_tasks.spawn(boxed(http::serve(vec![port], authorizer, options, stop.clone())));
        }
        self.client_tasks.spawn(boxed(http::serve(ports, authorizer, options, stop.clone())));
    }

    /// Serves SQS until the drain is over, because a refused connection ends some workers.
    fn serve_sqs(
        &self,
        config: &ServeConfig,
        tls: &Tls,
        port: Option<TcpListener>,
        authorizer: Authorizer<NodeGateway>,
        options: &http::RestOptions,
    ) {
        let Some(port) = port else { return };
        let endpoint =
            sqs::Endpoint::new(config.flags.sqs.names.sqs_account.clone(), config.flags.sqs.names.sqs_url.clone());
        let options = http::RestOptions {
            sqs: Some(Arc::new(endpoint)),
            allow_foreign_hosts: false,
            acceptor: Acceptor::new(tls, config.tls_sqs(), Port::Sqs),
            ..options.clone()
        };
        if let Some(public) = tls.public() {
            self.peer_tasks.spawn(boxed(Arc::clone(public).watch(self.stages.close_peers.clone())));
        }
        let authorizer = authorizer.trusting_headers();
        self.client_tasks.spawn(boxed(http::serve(vec![port], authorizer, options, self.stages.close_clients.clone())));
    }

    fn move_messages(&self, access: &Arc<Access>) {
        for (group, handle) in (0..).zip(&self.groups) {
            let transfers = Transfers::new(self.gateway.clone(), Arc::clone(access), group, self.groups.len());
            self.peer_tasks.spawn(boxed(transfers.run(Arc::clone(&handle.work), self.stages.close_peers.clone())));
        }
    }

    /// Accepts the connections of other nodes.
    fn accept_peers(
        &self,
        port: TcpListener,
        (acceptor, anonymous): (Acceptor, Anonymous),
        peers: NodePeers,
        arrivals: Arrivals,
    ) {
        self.peer_tasks.spawn(boxed(grow_older(peers.clone(), self.stages.close_peers.clone())));
        let is_open = anonymous == Anonymous::Admitted;
        let identity = if is_open { self.identity_without_secret() } else { Arc::clone(&self.identity) };
        let gateway = self.gateway.clone();
        let arrivals = arrivals.telling(move |question| Box::pin(gateway.clone().report(question)));
        let close = self.stages.close_peers.clone();
        let serve = move |connection| {
            peer::serve(connection, Arc::clone(&identity), peers.clone(), arrivals.clone(), close.clone())
        };
        let stop = self.stages.close_peers.clone();
        let permits = Permits::for_peers().behind(acceptor);
        self.peer_tasks.spawn(boxed(listener::accept(port, permits, self.peer_tasks.clone(), stop, serve)));
    }

    /// The authorizer between the clients of a port and this node. A node without credentials has nothing to check.
    fn authorizer(&self, config: &ServeConfig, access: &Arc<Access>, anonymous: Anonymous) -> Authorizer<NodeGateway> {
        match config.has_credentials() {
            true => Authorizer::of_port(self.gateway.clone(), Arc::clone(access), anonymous),
            false => Authorizer::new(self.gateway.clone(), None),
        }
    }

    /// The identity for a handshake that does not ask for the cluster's secret.
    fn identity_without_secret(&self) -> Arc<NodeIdentity> {
        Arc::new(NodeIdentity { credentials: Bytes::new(), ..(*self.identity).clone() })
    }

    fn accept_clients(&self, port: TcpListener, gateway: Authorizer<NodeGateway>, mut permits: Permits) {
        if gateway.judges() {
            permits = permits.reserving_some();
        }
        // The authorizer checks all credentials of clients.
        let identity = self.identity_without_secret();
        let close = self.stages.close_clients.clone();
        let serve = move |connection| session::serve(connection, Arc::clone(&identity), gateway.clone(), close.clone());
        let stop = self.stages.stop_accepting.clone();
        self.client_tasks.spawn(boxed(listener::accept(port, permits, self.client_tasks.clone(), stop, serve)));
    }

    /// Returns if a replica's task has panicked.
    pub(crate) async fn broken(&mut self) {
        self.replica_tasks.join_next().await;
    }

    /// Stops writing to the data directory, without a drain or a goodbye.
    pub(crate) async fn halt(mut self) {
        self.stages.close_peers.cancel();
        self.stages.stop_replicas.cancel();
        self.replica_tasks.shutdown().await;
        self.writers.stop();
    }

    async fn stop(mut self) {
        let mut limit = Box::pin(tokio::time::sleep(STOP_MAX));
        self.stages.stop_accepting.cancel();
        self.gateway.shut_down();
        for group in &self.groups {
            group.inbox.put(Input::Drain);
        }
        if tokio::time::timeout(DRAIN_MAX, drained(&mut self.groups)).await.is_err() {
            tracing::warn!(target: LOG_TARGET, "the drain did not finish in {DRAIN_MAX:?}: the journal keeps the rest");
        }
        self.stages.close_clients.cancel();
        self.client_tasks.close();
        if tokio::time::timeout(GOODBYE_MAX, self.client_tasks.wait()).await.is_err() {
            tracing::info!(target: LOG_TARGET, clients = self.client_tasks.len(), "some clients did not wait for their goodbye");
        }
        self.stages.stop_replicas.cancel();
        let mut replica_tasks = self.replica_tasks;
        let writers = self.writers;
        let flushed = async move {
            // A replica may wait for the disk, too.
            while replica_tasks.join_next().await.is_some() {}
            // The storage threads finish on their own. If one of them had failed, the process would have exited with
            // it.
            drop(tokio::task::spawn_blocking(move || writers.stop()).await);
        };
        tokio::select! {
            () = flushed => {}
            () = &mut limit => die("the disk has not taken the last writes: it is full or hangs. Nothing acknowledged is lost"),
        }
        let history = self.history;
        self.peer_tasks.spawn_blocking(move || history.close());
        self.stages.close_peers.cancel();
        self.peer_tasks.close();
        tokio::select! {
            () = self.peer_tasks.wait() => {}
            () = tokio::time::sleep(GOODBYE_MAX) => {}
            () = &mut limit => {}
        }
    }
}

fn http_options(
    config: &ServeConfig,
    tls: &Tls,
    connections: Connections,
    refuses_foreign_hosts: bool,
) -> http::RestOptions {
    http::RestOptions {
        allow_foreign_hosts: !refuses_foreign_hosts,
        public_queue_metrics: config.flags.queue_metrics.queue_metrics_public,
        memory: RequestMemory::default(),
        acceptor: Acceptor::new(tls, config.tls_http, Port::Http),
        redirect_locks: config.flags.redirect_locks,
        origins: config.flags.http_origins.clone(),
        hosts: config.own_hosts().into_iter().chain(process::machine()).collect(),
        connections_max: connections.http,
        connections_of_address_max: connections.http / 5 * 4,
        ..http::RestOptions::default()
    }
}

/// Waits until every replica is drained.
async fn drained(groups: &mut [GroupHandle]) {
    for group in groups {
        // A replica that has exited drains no further.
        let _ = group.health.wait_for(|health| health.drained).await;
    }
}

/// Records on disk that this node is still running, until `close`.
async fn grow_older(peers: NodePeers, close: CancellationToken) {
    while close.run_until_cancelled(tokio::time::sleep(AGE_INTERVAL)).await.is_some() {
        let peers = peers.clone();
        // This fails only if the runtime shuts down.
        let _ = tokio::task::spawn_blocking(move || peers.grow_older()).await;
    }
}

/// Takes a sample at the start, and then at the same wall times as the other nodes, until `close`.
async fn take_samples(gateway: NodeGateway, close: CancellationToken) {
    // A sample time within the next 500 ms is skipped: a timer may end a moment early, and a sample of a few
    // milliseconds would be all noise.
    let until_next = || Duration::from_millis(SAMPLE_MS + 500 - (trine_runtime::clock::wall_ms() + 500) % SAMPLE_MS);
    gateway.take_sample();
    while close.run_until_cancelled(tokio::time::sleep(until_next())).await.is_some() {
        gateway.take_sample();
    }
}

/// Updates the metrics that no event updates, until `close`.
async fn update_metrics(gateway: NodeGateway, close: CancellationToken) {
    let mut interval = tokio::time::interval(METRICS_INTERVAL);
    while close.run_until_cancelled(interval.tick()).await.is_some() {
        gateway.update_metrics();
        let examiner = gateway.examiner();
        // This fails only if the runtime shuts down, and then the metrics have no reader.
        let _ = tokio::task::spawn_blocking(move || {
            // Millions of samples may wait to be summed up.
            metrics::upkeep();
            examiner.measure();
        })
        .await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whoever_stops_a_node_waits_until_it_has_ended() {
        let files = [
            ("stop_grace_period: ", include_str!("../../../docker-compose.yml")),
            ("TimeoutStopSec=", include_str!("../../../deploy/debian/trine.service")),
        ];
        for (name, text) in files {
            let seconds = |line: &str| line.trim().strip_prefix(name)?.trim_end_matches('s').parse::<u64>().ok();
            let given: Vec<u64> = text.lines().filter_map(seconds).collect();
            assert!(!given.is_empty() && given.iter().all(|given| *given > STOP_MAX.as_secs()), "{name}{given:?}");
        }
        assert!(DRAIN_MAX + GOODBYE_MAX < STOP_MAX, "there is time to flush");
    }
}

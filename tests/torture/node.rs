//! One process of `trine`, which the tests kill: a node, or a command that works on its data.

use std::ffi::{OsStr, OsString};
use std::fmt;
use std::net::SocketAddr;
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use rustix::process::Signal;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, ChildStderr, Command};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use trine_protocol::client::{Client, ClientConfig};
use trine_testkit::ports::{CLIENT, LOCK_HTTP, PEER, PortOffset};
use trine_testkit::{paths, process};

/// Longest time from the start of the process until it listens or ends.
const LISTENS_WITHIN: Duration = Duration::from_secs(120);
/// Longest time for one request.
const DEADLINE: Duration = Duration::from_secs(60);
/// What `aim.h` prints before it kills the process.
const HIT: &str = "the aim is hit";

/// Short times for a single node, so that a cycle takes a tenth of a second. They are safe: the only voter cannot lose an election.
const TIMING: [&str; 8] =
    ["--heartbeat-ms", "5", "--leader-lease-ms", "10", "--election-ms", "15", "--bus-lease-ms", "40"];

/// The nodes of a cluster, numbered from 0, and where they listen.
#[derive(Debug)]
pub(crate) struct Setup {
    offset: PortOffset,
    nodes: usize,
    groups: u32,
    /// Whether the nodes found the cluster. A restore and a recovery choose its id themselves.
    pub(crate) bootstraps: bool,
}

impl Setup {
    pub(crate) fn new(nodes: usize, groups: u32) -> Self {
        Self { offset: PortOffset::take(), nodes, groups, bootstraps: true }
    }

    pub(crate) fn address(&self, family: u16, node: usize) -> SocketAddr {
        let node = u16::try_from(node).expect("a handful of nodes");
        SocketAddr::from(([127, 0, 0, 1], family + self.offset.get() + node))
    }

    /// The arguments that name a node, its cluster's members and its data directory.
    pub(crate) fn naming(&self, node: usize, data: &Path) -> Vec<String> {
        let mut arguments = vec![format!("--node=node{}", node + 1), format!("--data-dir={}", data.display())];
        arguments.extend((0..self.nodes).map(|member| {
            let [client, peer, http] = [CLIENT, PEER, LOCK_HTTP].map(|family| self.address(family, member));
            format!("--member=node{},{client},{peer},{http}", member + 1)
        }));
        arguments
    }

    /// The arguments that start a node. With the least memory, sled writes most and checkpoints come soonest.
    pub(crate) fn serve(&self, node: usize, data: &Path) -> Vec<String> {
        let groups = format!("--groups={}", self.groups);
        let mut arguments = vec!["serve", &groups, "--memory-mb=64", "--log=trine=info"];
        arguments.extend(self.bootstraps.then_some("--cluster-id=aa"));
        arguments.extend(if self.nodes == 1 { &TIMING[..] } else { &[] });
        arguments.into_iter().map(str::to_owned).chain(self.naming(node, data)).collect()
    }

    /// A client of one node that retries nothing: a request that was sent once was executed at most once.
    pub(crate) async fn client(&self, node: usize) -> Client {
        let config = ClientConfig::new([self.address(CLIENT, node).to_string()]);
        let config = ClientConfig { retry: false, session: false, deadline: DEADLINE, ..config };
        Client::connect(config).await.expect("a connection to a node that listens")
    }

    /// A client of all nodes that outlasts elections.
    pub(crate) async fn patient_client(&self) -> Client {
        let config = ClientConfig::new((0..self.nodes).map(|node| self.address(CLIENT, node).to_string()));
        Client::connect(ClientConfig { deadline: DEADLINE, ..config })
            .await
            .expect("a connection to a node that listens")
    }
}

/// A running process.
#[derive(Debug)]
pub(crate) struct Node {
    child: Child,
    printed: Arc<Mutex<String>>,
    state: watch::Receiver<State>,
    reader: JoinHandle<()>,
}

/// The state that its output shows so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Starting,
    Listens,
    Ended,
}

/// A process that has ended by itself, and everything that it printed.
#[derive(Debug)]
pub(crate) struct Ended {
    printed: String,
    status: ExitStatus,
}

impl Ended {
    /// Whether the node refused to start: one line that says why, and no panic.
    pub(crate) fn is_refusal(&self) -> bool {
        let expected = matches!(self.status.code(), Some(1 | 2)) && self.last_line().starts_with("trine: ");
        expected && !self.printed.contains("panicked") && !self.printed.contains("os error")
    }

    /// Whether a kill ended it.
    pub(crate) fn is_kill(&self) -> bool {
        self.status.signal() == Some(Signal::KILL.as_raw())
    }

    pub(crate) fn is_success(&self) -> bool {
        self.status.success()
    }

    fn last_line(&self) -> &str {
        self.printed.lines().last().unwrap_or_default()
    }
}

impl fmt::Display for Ended {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the process ended by itself, {}, and printed\n{}", self.status, self.printed)
    }
}

impl From<Ended> for String {
    fn from(ended: Ended) -> Self {
        ended.to_string()
    }
}

impl Node {
    /// Starts the process with these variables in its environment.
    pub(crate) fn start(arguments: &[impl AsRef<OsStr>], environment: &[(&str, OsString)]) -> Self {
        let mut command = Command::from(process::command(paths::trine()));
        command.args(arguments).envs(environment.iter().cloned());
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).kill_on_drop(true);
        let mut child = command.spawn().expect("the binary starts");
        let printed = Arc::new(Mutex::new(String::new()));
        let (sender, state) = watch::channel(State::Starting);
        let errors = child.stderr.take().expect("a pipe");
        let reader = tokio::spawn(read(errors, Arc::clone(&printed), sender));
        Self { child, printed, state, reader }
    }

    /// Waits until it listens.
    pub(crate) async fn listens(&mut self) -> Result<(), Ended> {
        let seen = self.state.wait_for(|state| *state != State::Starting);
        let state = tokio::time::timeout(LISTENS_WITHIN, seen).await;
        let state = state.map(|state| state.map_or(State::Ended, |state| *state));
        match state {
            Ok(State::Listens) => Ok(()),
            Ok(_) => {
                let status = self.child.wait().await.expect("our own child");
                Err(Ended { printed: self.printed(), status })
            }
            Err(_) => panic!("waited {LISTENS_WITHIN:?} for a node to listen; it printed\n{}", self.printed()),
        }
    }

    /// Waits until a command ends.
    pub(crate) async fn ends(mut self) -> Ended {
        self.listens().await.expect_err("a command serves nobody")
    }

    pub(crate) fn has_ended(&self) -> bool {
        *self.state.borrow() == State::Ended
    }

    /// Whether it has died at the moment that it was aimed at.
    pub(crate) fn is_hit(&self) -> bool {
        self.has_ended() && self.printed().contains(HIT)
    }

    /// Everything that it has printed so far.
    pub(crate) fn printed(&self) -> String {
        self.printed.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Sends `SIGKILL` and waits until the node is gone. An error if it had ended by itself before.
    pub(crate) async fn kill(mut self) -> Result<(), Ended> {
        self.child.start_kill().expect("our own child can be killed");
        let status = self.child.wait().await.expect("our own child");
        let _ = (&mut self.reader).await;
        match status.signal() == Some(Signal::KILL.as_raw()) {
            true => Ok(()),
            false => Err(Ended { printed: self.printed(), status }),
        }
    }
}

/// Reads its lines until it has ended.
async fn read(errors: ChildStderr, printed: Arc<Mutex<String>>, state: watch::Sender<State>) {
    let mut lines = BufReader::new(errors).lines();
    while let Ok(Some(line)) = lines.next_line().await {
        // `server::run` prints this line when every port is open.
        if line.contains(" serving ") {
            state.send_replace(State::Listens);
        }
        let mut printed = printed.lock().unwrap_or_else(PoisonError::into_inner);
        printed.push_str(&line);
        printed.push('\n');
    }
    state.send_replace(State::Ended);
}

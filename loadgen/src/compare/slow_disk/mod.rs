//! The setting with slow disks: checks that every system has the delay that `--sync-delay-ms` names.
//!
//! The launcher `slow_disk.c` adds the delay. A system that escaped it would win every row, so before the first row,
//! each durable system gets a few commands, one at a time. The comparison is refused unless:
//! - each node runs under a launcher with that delay;
//! - the launcher has delayed syncs of each node meanwhile. Latencies alone would not show that, because some systems
//!   take longer than the delay even on a fast disk;
//! - no command was answered sooner than the delay. Counts alone would not show that the answers wait for the syncs.
//!
//! Without the flag no command is sent, but a system that runs under a launcher is refused.

mod launcher;

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;

use crate::clock;
use crate::failure::Failure;

use super::meter::in_time;
use super::processes::listener;
use super::systems::Queues;
#[cfg(feature = "peers")]
use super::systems::Store;
use launcher::Slowed;

/// Durable commands of a check.
const COMMANDS: u64 = 40;
/// Fewest delayed syncs of a node during those. A follower that lags covers several commands with one sync.
const SYNCS_MIN: u64 = COMMANDS / 10;
const BODY: Bytes = Bytes::from_static(b"check");

/// The check of one system, which does nothing until it is awaited. It has no evidence if the delay is zero.
pub(super) type Check = LocalBoxFuture<'static, Result<Option<Evidence>, Failure>>;

/// What happened during the commands of a check.
#[derive(Debug)]
pub(super) struct Evidence {
    /// The delayed syncs of each node.
    syncs: Vec<u64>,
    fastest: Duration,
}

impl Evidence {
    fn shows(&self, delay: Duration) -> bool {
        self.fastest >= delay && self.syncs.iter().all(|syncs| *syncs >= SYNCS_MIN)
    }
}

impl std::fmt::Display for Evidence {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { syncs, fastest } = self;
        write!(formatter, "the fastest of {COMMANDS} commands took {fastest:.2?}; delayed syncs by node: {syncs:?}")
    }
}

fn refusal(text: String) -> Failure {
    Failure { name: "sync delay", unknown: false, text }
}

/// Fails unless a process has exactly this delay.
fn require(delay: Duration, name: &str, process: Option<&Slowed>) -> Result<(), Failure> {
    let (wanted, found) = (delay.as_millis(), process.map_or(0, |process| process.delay().as_millis()));
    match found {
        _ if found == wanted => Ok(()),
        0 => Err(refusal(format!("{name} must run on this machine under `slow-disk {wanted}`; see --help"))),
        _ => Err(refusal(format!("{name} runs under `slow-disk {found}`, but --sync-delay-ms is {wanted}"))),
    }
}

/// Checks this process, which measures the limits and passes its delay on to the servers that it starts.
pub(super) fn check_generator(delay: Duration) -> Result<(), Failure> {
    require(delay, "trine-loadgen", Slowed::find(std::process::id()).as_ref())
}

/// The nodes at these addresses, each of which must have this delay. None if it is zero.
fn slowed_nodes(addresses: &[String], delay: Duration) -> Result<Option<Vec<Slowed>>, Failure> {
    let mut nodes = Vec::new();
    for address in addresses {
        let node = listener(address).and_then(Slowed::find);
        require(delay, &format!("the server at {address}"), node.as_ref())?;
        nodes.extend(node);
    }
    Ok((!delay.is_zero()).then_some(nodes))
}

async fn observe(
    nodes: &[Slowed],
    delay: Duration,
    command: impl AsyncFn() -> Result<(), Failure>,
) -> Result<Evidence, Failure> {
    // The first command may also open a session or create files.
    in_time(command()).await?;
    let before: Vec<_> = nodes.iter().map(Slowed::syncs).collect();
    let mut fastest = Duration::MAX;
    for _ in 0..COMMANDS {
        let started = clock::now();
        in_time(command()).await?;
        fastest = fastest.min(started.elapsed());
    }
    let syncs = nodes.iter().zip(&before).map(|(node, before)| node.syncs_since(before)).collect();
    let evidence = Evidence { syncs, fastest };
    if !evidence.shows(delay) {
        return Err(refusal(format!("its commands do not wait for a delayed sync on each node: {evidence}")));
    }
    Ok(evidence)
}

/// Checks a system by publishing messages.
pub(super) fn check_queues(system: impl Queues, delay: Duration) -> Check {
    Box::pin(async move {
        let Some(nodes) = slowed_nodes(system.addresses(), delay)? else { return Ok(None) };
        let (connection, queue) = (system.connect(0).await?, format!("compare-{:x}", clock::run_number()));
        in_time(system.create(&connection, &queue)).await?;
        let observed = observe(&nodes, delay, async || system.publish(&connection, &queue, BODY).await).await;
        in_time(system.remove(&connection, &queue)).await?;
        observed.map(Some)
    })
}

/// Checks a system by writing a key.
#[cfg(feature = "peers")]
pub(super) fn check_store(system: impl Store, delay: Duration) -> Check {
    Box::pin(async move {
        let Some(nodes) = slowed_nodes(system.addresses(), delay)? else { return Ok(None) };
        let (connection, key) = (system.connect(0).await?, format!("compare:{:x}", clock::run_number()));
        let observed = observe(&nodes, delay, async || system.write(&connection, &key, BODY).await).await;
        in_time(system.remove(&connection, &key)).await?;
        observed.map(Some)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const DELAY: Duration = Duration::from_millis(2);

    #[test]
    fn the_delay_must_reach_every_node_and_every_answer() {
        let shows = |syncs: [u64; 3], fastest| Evidence { syncs: syncs.to_vec(), fastest }.shows(DELAY);
        assert!(shows([40, 40, 20], DELAY));
        assert!(!shows([40, 40, 1], DELAY * 5), "one node syncs in another way");
        assert!(!shows([40, 40, 40], DELAY / 2), "it answers before it syncs");
    }

    #[test]
    fn a_server_without_the_launcher_is_refused_only_with_a_delay() {
        let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let addresses = [server.local_addr().unwrap().to_string()];
        assert!(matches!(slowed_nodes(&addresses, Duration::ZERO), Ok(None)));
        let Err(Failure { text, .. }) = slowed_nodes(&addresses, DELAY) else { panic!("it was accepted") };
        assert!(text.contains(&addresses[0]) && text.contains("`slow-disk 2`"), "{text}");
    }
}

//! Opens the data directory, lets the core decide how the node starts, and stores the decision.
//!
//! A blank node learns from its peers only once it runs. If a peer changes the node's start, the process executes
//! itself again, with the peer's introduction in the environment. So a start has one path, and never waits for peers
//! that are down.
//!
//! Every reason to refuse the data comes before the first change to it.

use trine_primitives::level;
use trine_replica::Replica;
use trine_replica::start::{Flags, Introduction, Start, plan};
use trine_runtime::clock;
use trine_settings::ServeConfig;
use trine_storage::{Claim, DataDirectory, DirectoryAccess, Examined, Opened, StorageError, redis};

use super::error::ServeError;
use super::memory_budget::Budget;
use crate::node::replicas;

const LOG_TARGET: &str = "trine::server::start";

/// The variable with the introduction that made this process start again.
pub(crate) const HEARD_VARIABLE: &str = "TRINE_HEARD_FROM_PEER";
/// The size of the preallocated files of an ephemeral node. A larger record gets a larger file.
const EPHEMERAL_FILE_BYTES: u64 = 256 * 1024;

/// A node's storage, and all that a start has made of it.
pub(crate) struct Started {
    pub(crate) opened: Opened,
    pub(crate) start: Start,
    pub(crate) cluster_id: u64,
    pub(crate) replicas: Vec<Replica>,
    pub(crate) redis: Option<redis::Server>,
}

/// Opens or creates the data directory, and decides how the node starts. Blocks.
pub(crate) fn open(config: &ServeConfig) -> Result<Started, ServeError> {
    let (mut examined, cluster_id) = examine(config)?;
    let flags =
        Flags { node: config.flags.node, roster: config.roster(), groups: config.flags.groups, join: config.join };
    let heard: Option<Introduction> = std::env::var(HEARD_VARIABLE)
        .ok()
        .filter(|_| !config.is_ephemeral)
        .and_then(|heard| serde_json::from_str(&heard).ok());
    let found = examined.directory.found(&examined.stores.recovered)?;
    let joined = found.joins;
    let start = plan(flags, found, heard.as_ref(), clock::wall_ms()).map_err(ServeError::Flags)?;
    let build = level::this_build(config.flags.rehearse_next_level);
    level::check(&build, start.roster.level(), start.roster.version_needed()).map_err(ServeError::Level)?;
    let redis = replicas::redis_server(config, cluster_id)?;
    // After the checks, so that a refusal stays one line.
    tracing::info!(target: LOG_TARGET, node = %config.flags.node, "loading the data; the ports open afterwards");
    let recovered = std::mem::take(&mut examined.stores.recovered);
    let replicas = replicas::create(config, &start, recovered, &examined.stores.state)?;

    let mut opened = examined.take_over()?;
    match opened.directory.keep_start(&start) {
        // A node on a full disk has to start, so that an operator can free space. The next start derives the bootstrap
        // again.
        Err(error) if error.is_full() && !start.is_blank => {
            tracing::warn!(target: LOG_TARGET, %error, "cannot store the bootstrap")
        }
        kept => kept?,
    }
    if start.joins && !joined && !config.join {
        tracing::warn!(
            target: LOG_TARGET,
            "this node has lost its data directory: other nodes know it with another one. It waits to be readmitted"
        );
    }
    start.ignored.iter().for_each(|line| tracing::warn!(target: LOG_TARGET, "{line}"));
    protect(config, &opened);
    begin_life(config, &mut opened);
    Ok(Started { opened, start, cluster_id, replicas, redis })
}

pub(crate) fn claim(config: &ServeConfig) -> Claim {
    Claim { node: config.flags.node, cluster: config.flags.cluster_id, groups: config.flags.groups, joins: config.join }
}

/// Locks and checks the data directory. Also returns the id of the cluster.
fn examine(config: &ServeConfig) -> Result<(Examined, u64), StorageError> {
    let claim = claim(config);
    if config.flags.accept_old_copy {
        DataDirectory::accept_old_copy(&config.flags.data_dir, &claim)?;
    }
    let mut options = Budget::of(config).storage();
    if config.is_ephemeral {
        options.log.segment_bytes = EPHEMERAL_FILE_BYTES;
        options.state.body_file_bytes = EPHEMERAL_FILE_BYTES;
    }
    let mut examined = trine_storage::examine(&config.flags.data_dir, &claim, options)?;
    // A cluster of one has no peer to agree with, so the random number of its directory serves as its id.
    let identity = *examined.directory.identity();
    if identity.cluster.is_none() && config.random_cluster_id {
        examined.directory.adopt_cluster(identity.incarnation.0.max(1))?;
    }
    let cluster_id = examined.directory.identity().cluster.ok_or_else(|| StorageError::Refused {
        what: format!(
            "{}: the first start needs --cluster-id, the same on every node",
            config.flags.data_dir.display()
        ),
    })?;
    Ok((examined, cluster_id))
}

fn protect(config: &ServeConfig, opened: &Opened) {
    let directory = config.flags.data_dir.display();
    match opened.directory.restrict_permissions() {
        DirectoryAccess::Private => {}
        DirectoryAccess::Restricted => {
            tracing::info!(target: LOG_TARGET, "{directory} was open to other users of this machine, and is not any more")
        }
        DirectoryAccess::Open => tracing::warn!(
            target: LOG_TARGET,
            "other users of this machine can read {directory}: remove their permissions (chmod o-rwx), \
             if nobody else needs it"
        ),
    }
}

fn begin_life(config: &ServeConfig, opened: &mut Opened) {
    let lives = opened.directory.lives();
    if !lives.accept_old_copies(config.flags.accept_old_copy) && config.flags.accept_old_copy {
        tracing::warn!(
            target: LOG_TARGET,
            "--accept-old-copy was given at the last start too: it lets no further old copy of another node in. Remove it"
        );
    }
    // A node on a full disk has to start, so that an operator can free space.
    if let Err(error) = lives.begin() {
        tracing::warn!(target: LOG_TARGET, %error, "cannot write this node's new life: an old copy of its disk may go unnoticed");
    }
}

//! The programs that run a cluster and look after its data. Each declares its own flags; [`crate::cli`] starts it.
//!
//! | module | program |
//! | --- | --- |
//! | `serve`, `up`, `ephemeral` | one node; a cluster on this machine; a node for tests |
//! | `cluster` | adds, removes and upgrades nodes |
//! | `settings`, `log` | a node's settings file and its log |
//! | `backup`, `restore`, `recover`, `damage` | backups, and the ways out of a disaster |
//! | `doctor`, `cert` | checks a cluster; makes its certificates |
//! | `lock_run` | supervises the command of `trine lock run` |
//! | `nodes`, `directory_lock`, `owner`, `scratch` | what several of them need |

pub(crate) mod backup;
pub(crate) mod cert;
pub(crate) mod cluster;
pub(crate) mod damage;
pub(crate) mod directory_lock;
pub(crate) mod doctor;
pub(crate) mod ephemeral;
pub(crate) mod former_owner;
pub(crate) mod lock_run;
pub(crate) mod log;
pub(crate) mod nodes;
pub(crate) mod owner;
pub(crate) mod recover;
pub(crate) mod restore;
mod scratch;
pub(crate) mod serve;
pub(crate) mod settings;
pub(crate) mod up;

use rustix::fs::Mode;

/// The default of `--threads` for each of `nodes` that share this machine. One core of each node is left to its log:
/// threads without a core of their own spend their time waking each other.
pub(crate) fn default_threads(nodes: usize) -> usize {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    (cores / nodes).saturating_sub(1).max(1)
}

/// Sets the umask, so that only its user can read the files of this process: data, and logs that name the data.
fn keep_from_others() {
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
}

//! The programs that run a cluster and look after its data. Each declares its own flags; `commands` starts it.
//!
//! | module | program |
//! | --- | --- |
//! | `up`, `ephemeral` | a cluster on this machine; the flags of a node for tests |
//! | `init` | writes the files of a cluster on several machines |
//! | `cluster` | adds, removes and upgrades nodes |
//! | `settings`, `log` | a node's settings file and its log |
//! | `backup`, `restore`, `recover`, `damage` | backups, and the ways out of a disaster |
//! | `doctor`, `cert` | checks a cluster; makes its certificates |
//! | `lock_run` | supervises the command of `trine lock run` |
//! | `nodes`, `directory_lock`, `owner`, `scratch` | what several of them need |

pub(crate) mod backup;
pub(crate) mod cert;
pub(crate) mod cluster;
pub mod damage;
pub mod directory_lock;
pub(crate) mod doctor;
pub mod ephemeral;
pub(crate) mod former_owner;
pub(crate) mod init;
pub(crate) mod lock_run;
pub mod log;
pub(crate) mod nodes;
pub(crate) mod owner;
pub(crate) mod recover;
pub(crate) mod restore;
pub mod scratch;
pub mod settings;
pub(crate) mod up;

use rustix::fs::Mode;

/// Sets the umask, so that only its user can read the files of this process: data, and logs that name the data.
pub fn keep_from_others() {
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
}

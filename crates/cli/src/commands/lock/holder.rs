//! The name under which a command holds a lock, and how a later command finds that grant again.
//!
//! A name that the user has chosen stands for one holder. The default, the user's name, does not, because other shells
//! and hosts have it too. Then only the token says whose grant it is: no two grants of a lock have the same name and
//! the same token.
//!
//! # Caveats
//! - Readers and holders of permits with different names can have one token. They keep the user's name, so that their
//!   tokens differ, and so the cluster refuses some of them unless each has a `--client`.

use clap::Args;
use trine_protocol::client::Client;
use trine_protocol::lock::{Granted, Mode};
use trine_protocol::{Error, ErrorCode};

use super::Ask;
use crate::admin::lock_run::keeper;
use crate::commands::consent::if_visible;
use crate::terminal::Failure;

#[derive(Debug, Args)]
pub(crate) struct Holder {
    /// Name of the lock. The part before the first `/` is its namespace.
    pub(super) lock: String,
    /// Name of the holder, which no other process may use at the same time. Without it, the token tells holders apart.
    #[arg(long = "client", env = "TRINE_CLIENT", value_name = "NAME")]
    name: Option<String>,
}

impl Holder {
    /// The name that stands for this holder alone, if there is one.
    fn chosen_name(&self) -> Option<String> {
        // A command that `trine lock run` has started uses that run's name for the same lock, so that it can renew or
        // release the lock, and does not wait for it.
        let is_under_it = variable(keeper::LOCK_VARIABLE).is_some_and(|lock| lock == self.lock);
        let enclosing = variable(keeper::HOLDER_VARIABLE).filter(|_| is_under_it);
        self.name.clone().or(enclosing)
    }

    /// The name for a grant that ends with this process. Each call may return another name.
    ///
    /// The user's name would not do: a second run would seem to wait for itself, and get `Deadlock`. A nested run does
    /// keep the outer run's name, because a cycle of locks that are renewed for ever has to be refused.
    pub(super) fn name_of_process(&self) -> String {
        self.name.clone().or_else(|| variable(keeper::HOLDER_VARIABLE)).unwrap_or_else(unique_name)
    }

    /// Acquires a lock that stays held when this process exits. Returns the holder's name too.
    pub(super) async fn acquire(&self, client: &Client, ask: &Ask, lease_ms: u32) -> Result<(String, Granted), Error> {
        let acquire_as = async |name: String| {
            let granted = ask.acquire(client, &self.lock, &name, lease_ms).await?;
            Ok::<_, Error>((name, granted))
        };
        if let Some(name) = self.chosen_name() {
            return acquire_as(name).await;
        }
        // The user's name comes first, because finding any other by its token needs the permission `lock:look`.
        let error = match acquire_as(user()).await {
            Ok(acquired) => return Ok(acquired),
            Err(error) => error,
        };
        let seems_to_wait_for_itself = error.code == ErrorCode::Deadlock;
        let is_exclusive = !ask.shared && ask.permits.is_none();
        if seems_to_wait_for_itself && is_exclusive {
            return acquire_as(unique_name()).await;
        }
        let seems_to_read_twice = ask.shared && error.code == ErrorCode::LockHeld && error.hint == user();
        if seems_to_wait_for_itself || seems_to_read_twice {
            let message = format!("{}; give each process that shares a lock its own --client", error.message);
            return Err(Error { message, ..error });
        }
        Err(error)
    }

    /// Refuses a release that could end the grant of another process. A token of 0 stands for none.
    pub(super) fn check_is_identified(&self, token: u64) -> Result<(), Failure> {
        if token != 0 || self.chosen_name().is_some() {
            return Ok(());
        }
        Err(Failure::usage(
            "another process may hold the lock by now: give the --token that `acquire` printed, or the --client that \
             it was given. `trine lock force-release` frees a lock whoever holds it",
        ))
    }

    /// The name that goes with a token. If no grant has the token, the cluster refuses it with any name.
    pub(super) async fn name_of_grant(&self, client: &Client, token: u64) -> Result<String, Error> {
        if let Some(name) = self.chosen_name() {
            return Ok(name);
        }
        let holders = if_visible(client.explain_lock(self.lock.as_str())).await?.unwrap_or_default().holders;
        let exclusive = holders.into_iter().find(|holder| holder.token == token && holder.mode == Mode::Exclusive);
        Ok(exclusive.map_or_else(user, |holder| holder.client))
    }
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

fn user() -> String {
    variable("USER").unwrap_or_else(|| "cli".into())
}

/// A name that no other process has.
fn unique_name() -> String {
    let host = trine_platform::host_name().unwrap_or_default();
    // Containers may have the same host name and the same process ids.
    let random = getrandom::u32().unwrap_or_default();
    format!("{}@{host}:{}:{random:08x}", user(), std::process::id())
}

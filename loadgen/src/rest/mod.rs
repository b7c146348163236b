//! The load of REST callers: users that enqueue and dequeue messages, and users that contend for one lock.
//!
//! ```text
//!   queue user   10 in 15: enqueue a message at the address that its body hashes to     then pause
//!                 5 in 15: dequeue at a random address, and acknowledge the message     then pause
//!   lock user    acquire the lock at a random address
//!                  200: hold it, release it at a random address, pause
//!                  409: another user holds it; pause
//! ```
//!
//! A user has a connection to each address, which is kept alive and reopened if it breaks. A 409 and an empty queue are
//! not failures and have rows of their own, `acquire 409` and `dequeue empty`, so that they do not change the latencies
//! of `acquire` and `dequeue`. Any other status that is not 2xx is a failure.
//!
//! A message is acknowledged by its body, and a lock is released by the name of its client, as REST callers do it.
//! `--verify` checks the tokens and times of the lock's grants by the same rules as the workload `lock`.
//!
//! # Caveats
//! - The users dequeue from the nodes' own queues and acknowledge every message in them, whoever sent it. So `--verify`
//!   cannot check messages here, and this load must not run on a cluster whose messages somebody needs.
//! - With a pause of 0 the users do not hold the lock either.
//! - In the open loop users do not pause: the timetable decides when a round begins.

pub(crate) mod http;
mod lock;
mod queue;
mod ring;

use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;

use crate::arguments::duration;
use crate::checks::Findings;
use crate::checks::lock::LockLedger;
use crate::failure::Failure;
use crate::workload::{Worker, Workload};

use http::Address;
use ring::Ring;

/// Shortest time that a user holds the lock.
const HOLD_SHORTEST: Duration = Duration::from_millis(500);
/// Longest time that a user holds the lock.
const HOLD_LONGEST: Duration = Duration::from_millis(1_500);

/// Flags of the REST workload.
#[derive(Clone, Debug, Args)]
pub(crate) struct RestArguments {
    /// Addresses of the queue API, separated by commas.
    #[arg(long, value_delimiter = ',', default_value = "127.0.0.1:8000,127.0.0.1:8001,127.0.0.1:8002")]
    queue_addresses: Vec<Address>,
    /// Addresses of the lock API, separated by commas.
    #[arg(long, value_delimiter = ',', default_value = "127.0.0.1:9000,127.0.0.1:9001,127.0.0.1:9002")]
    lock_addresses: Vec<Address>,
    /// Users of the queues.
    #[arg(long, default_value_t = 50)]
    users: usize,
    /// Additional users that contend for one lock.
    #[arg(long, default_value_t = 10)]
    lock_users: usize,
    /// Pause of a user between two tasks: a range such as `100ms..500ms`, one duration, or `0s` for none.
    #[arg(long, default_value = "100ms..500ms")]
    think: Pause,
}

impl RestArguments {
    /// Users of both kinds. Each is one worker.
    pub(crate) fn all_users(&self) -> usize {
        self.users + self.lock_users
    }
}

/// A random duration between two bounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Pause {
    shortest: Duration,
    longest: Duration,
}

impl FromStr for Pause {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (shortest, longest) = text.split_once("..").unwrap_or((text, text));
        let pause = Self { shortest: duration(shortest)?, longest: duration(longest)? };
        if pause.shortest <= pause.longest {
            Ok(pause)
        } else {
            Err("the first duration is longer than the second".into())
        }
    }
}

impl Pause {
    const NONE: Self = Self { shortest: Duration::ZERO, longest: Duration::ZERO };

    async fn sleep(self, worker: &mut Worker<Arc<http::User>>) {
        if self != Self::NONE {
            let pause = worker.between(self.shortest, self.longest);
            tokio::time::sleep(pause).await;
        }
    }
}

/// The users of both APIs.
#[derive(Debug)]
pub(crate) struct RestWorkload {
    run: u64,
    users: u64,
    think: Pause,
    hold: Pause,
    /// How many of the addresses are those of the queues.
    queue_addresses: usize,
    /// The queue addresses, then the lock addresses, in the order of a user's connections.
    addresses: Vec<Address>,
    ring: Ring,
    lock: String,
    ledger: Option<LockLedger>,
}

impl RestWorkload {
    /// Users with a lock that only this run uses. `open` if the loop is open, so that users do not pause.
    ///
    /// # Errors
    /// If there are no addresses or no users.
    pub(crate) fn new(arguments: &RestArguments, run: u64, open: bool, verify: bool) -> Result<Self, Failure> {
        let invalid = |text: &str| Failure { name: "arguments", unknown: false, text: text.into() };
        if arguments.queue_addresses.is_empty() || arguments.lock_addresses.is_empty() {
            return Err(invalid("--queue-addresses and --lock-addresses need an address each"));
        }
        if arguments.all_users() == 0 {
            return Err(invalid("there are no users"));
        }
        let pauses = !open && arguments.think != Pause::NONE;
        let hold = Pause { shortest: HOLD_SHORTEST, longest: HOLD_LONGEST };
        let addresses: Vec<Address> =
            arguments.queue_addresses.iter().chain(&arguments.lock_addresses).cloned().collect();
        Ok(Self {
            run,
            users: arguments.users as u64,
            think: if pauses { arguments.think } else { Pause::NONE },
            hold: if pauses { hold } else { Pause::NONE },
            queue_addresses: arguments.queue_addresses.len(),
            ring: Ring::new(arguments.queue_addresses.iter().map(Address::as_str)),
            addresses,
            lock: format!("loadgen-hot-{run:x}"),
            ledger: verify.then(|| LockLedger::new(1)),
        })
    }

    /// The index of a random lock address among a user's connections.
    fn random_lock_address(&self, worker: &mut Worker<Arc<http::User>>) -> usize {
        let lock_addresses = self.addresses.len() - self.queue_addresses;
        self.queue_addresses + usize::try_from(worker.chance(lock_addresses as u64)).unwrap_or(0)
    }

    /// The index of a random queue address among a user's connections.
    fn random_queue_address(&self, worker: &mut Worker<Arc<http::User>>) -> usize {
        usize::try_from(worker.chance(self.queue_addresses as u64)).unwrap_or(0)
    }
}

impl Workload for RestWorkload {
    type Connection = Arc<http::User>;

    async fn connect(&self, _number: usize) -> Result<Arc<http::User>, Failure> {
        Ok(Arc::new(http::User::new(&self.addresses)))
    }

    async fn prepare(&self, worker: &mut Worker<Arc<http::User>>) -> Result<(), Failure> {
        for index in 0..self.addresses.len() {
            let response = worker.connection.get(index, "/").await?;
            response.require_success()?;
        }
        Ok(())
    }

    async fn round(&self, worker: &mut Worker<Arc<http::User>>) -> bool {
        if worker.rounds == 0 && self.think != Pause::NONE {
            // Spreads the users, who would otherwise all begin at once.
            let pause = worker.between(Duration::ZERO, self.think.longest);
            tokio::time::sleep(pause).await;
        }
        let succeeded =
            if worker.number < self.users { self.queue_round(worker).await } else { self.lock_round(worker).await };
        self.think.sleep(worker).await;
        succeeded
    }

    async fn verify(&self, _worker: &mut Worker<Arc<http::User>>) -> Findings {
        self.ledger.as_ref().map(LockLedger::findings).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_is_a_range_or_one_duration() {
        let pause = |shortest, longest| {
            Ok(Pause { shortest: Duration::from_millis(shortest), longest: Duration::from_millis(longest) })
        };
        assert_eq!("100ms..500ms".parse(), pause(100, 500));
        assert_eq!("0.1..0.5".parse(), pause(100, 500));
        assert_eq!("2s".parse(), pause(2_000, 2_000));
        assert_eq!("0s".parse(), Ok(Pause::NONE));
        for text in ["", "..", "2s..1s", "soon"] {
            assert!(text.parse::<Pause>().is_err(), "{text}");
        }
    }
}

//! Cache writes on Trine alone, whose cost depends on how often a key is written and in which mode.

use trine_protocol::client::Client;

use crate::checks::Findings;
use crate::failure::Failure;
use crate::workload::{Worker, Workload};

use super::super::peers::trine::Trine;
use super::super::rows::Keys;
use super::super::systems::{Store, System};
use super::{Work, removed, value};

/// Writes of keys that begin with `prefix`.
pub(crate) struct KeyWrites {
    pub(crate) prefix: String,
    pub(crate) keys: Keys,
}

impl Work<Trine, KeyWrites> {
    async fn write(&self, connection: &Client, client: u64, round: u64) -> Result<(), Failure> {
        let prefix = &self.kind.prefix;
        let key = match self.kind.keys {
            Keys::New => format!("{prefix}{client}:{round}"),
            Keys::Repeated => format!("{prefix}{client}"),
            Keys::Counter => return Ok(connection.add(prefix.as_str(), 1).await.map(drop)?),
        };
        self.system.write(connection, &key, value(client, round)).await
    }
}

impl Workload for Work<Trine, KeyWrites> {
    type Connection = Client;

    async fn connect(&self, number: usize) -> Result<Client, Failure> {
        self.system.connect(number).await
    }

    async fn round(&self, worker: &mut Worker<Client>) -> bool {
        self.meter.measure(worker.number, 1, self.write(&worker.connection, worker.number, worker.rounds)).await
    }

    async fn verify(&self, worker: &mut Worker<Client>) -> Findings {
        let deleted = worker.connection.delete_prefix(self.kind.prefix.as_str()).await;
        removed(deleted.map(drop).map_err(Failure::from))
    }
}

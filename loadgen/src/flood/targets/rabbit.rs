//! RabbitMQ, flooded with confirmed publishes to a new quorum queue.
//!
//! Its protocol has no leases, and tells a client neither terms nor readiness, so there are no bystanders.

use bytes::Bytes;

use crate::clock;
use crate::compare::peers::common::with_deadline;
use crate::compare::peers::rabbit::{Connection, Rabbit};
use crate::compare::systems::{Queues as _, System as _};
use crate::failure::Failure;

use super::{Sender, Setback, Target, share};

/// A cluster of RabbitMQ with one connection to it. Each sender is a copy with another connection.
#[derive(Clone)]
pub(in super::super) struct RabbitTarget {
    rabbit: Rabbit,
    connection: Connection,
    queue: String,
    body: Bytes,
}

impl RabbitTarget {
    pub(in super::super) async fn connect(addresses: &[String], body: Bytes) -> Result<Self, Failure> {
        let rabbit = Rabbit::new(addresses);
        let connection = rabbit.connect(0).await?;
        let queue = format!("loadgen-flood-{:x}", clock::run_number());
        rabbit.create(&connection, &queue).await?;
        Ok(Self { rabbit, connection, queue, body })
    }

    pub(in super::super) async fn remove_queue(&self) -> Result<(), Failure> {
        self.rabbit.remove(&self.connection, &self.queue).await
    }
}

impl Sender for RabbitTarget {
    async fn send(&self) -> Result<(), Setback> {
        Ok(with_deadline(self.rabbit.publish(&self.connection, &self.queue, self.body.clone())).await?)
    }
}

impl Target for RabbitTarget {
    type Sender = Self;

    async fn senders(&self, concurrency: usize) -> Result<Vec<Self>, Failure> {
        share(concurrency, async |number| Ok(Self { connection: self.rabbit.connect(number).await?, ..self.clone() }))
            .await
    }

    async fn purge(&self) -> Result<(), Failure> {
        self.connection.purge(&self.queue).await
    }
}

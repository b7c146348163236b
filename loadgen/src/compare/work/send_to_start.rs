//! The time from the start of a publish until a consumer that was waiting has the message.

use std::pin::pin;
use std::time::Duration;

use crate::checks::Findings;
use crate::failure::Failure;
use crate::workload::{Worker, Workload};

use super::super::meter::in_time;
use super::super::systems::Queues;
use super::{Work, removed, value};

/// How long the consumer waits before a message is sent. No system confirms that a consumer is waiting, and NATS and
/// RabbitMQ do not confirm the previous acknowledgement. This is enough for both if a sync takes up to about 3 ms.
const HEAD_START: Duration = Duration::from_millis(10);

/// One message at a time, from a producer to a consumer with a connection of its own.
pub(crate) struct SendToStart {
    pub(crate) queue: String,
}

impl<S: Queues> Work<S, SendToStart> {
    /// False if the meter has counted a failure.
    async fn pass_one(&self, [producer, consumer]: &[S::Connection; 2], round: u64) -> Result<bool, Failure> {
        let queue = &self.kind.queue;
        let mut receiving = pin!(async {
            loop {
                let deliveries = self.system.receive(consumer, queue, 1).await?;
                if !deliveries.is_empty() {
                    return Ok::<_, Failure>(deliveries);
                }
            }
        });
        if let Ok(early) = tokio::time::timeout(HEAD_START, &mut receiving).await {
            self.system.acknowledge(consumer, queue, early?).await?;
            return Err(Failure { name: "Early", unknown: false, text: "a message of an earlier round came".into() });
        }
        let mut deliveries = Vec::new();
        let measured = self.meter.measure(0, 1, async {
            deliveries = receiving.await?;
            Ok(())
        });
        // The measurement starts first, and does not wait for the producer's confirmation.
        let publishing = self.system.publish(producer, queue, value(0, round));
        let (has_arrived, ()) = futures_util::future::try_join(async { Ok(measured.await) }, publishing).await?;
        self.system.acknowledge(consumer, queue, deliveries).await?;
        Ok(has_arrived)
    }
}

impl<S: Queues> Workload for Work<S, SendToStart> {
    type Connection = [S::Connection; 2];

    /// Both go to the node on which the queue is created, because RabbitMQ puts the leader there.
    async fn connect(&self, number: usize) -> Result<Self::Connection, Failure> {
        Ok([self.system.connect(number).await?, self.system.connect(number).await?])
    }

    async fn prepare(&self, worker: &mut Worker<Self::Connection>) -> Result<(), Failure> {
        self.system.create(&worker.connection[0], &self.kind.queue).await
    }

    async fn round(&self, worker: &mut Worker<Self::Connection>) -> bool {
        let left = self.meter.left();
        in_time(self.pass_one(&worker.connection, worker.rounds)).await.unwrap_or_else(|failure| {
            self.meter.fail(&failure, left);
            false
        })
    }

    async fn verify(&self, worker: &mut Worker<Self::Connection>) -> Findings {
        removed(self.system.remove(&worker.connection[0], &self.kind.queue).await)
    }
}

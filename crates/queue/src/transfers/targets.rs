//! Finds the queue or the partition that each job of a move goes to.

use trine_protocol::Error;
use trine_protocol::placement::{hash, partition, partition_name, partition_of};
use trine_protocol::queue::{Header, SCHEDULE_KEY_PREFIX};

use super::link::Link;
use crate::request::past;
use crate::request::transfer::{Candidate, MoveKind};

/// The destination of a move, with the partitions that it has now.
pub(super) struct Route {
    queue: String,
    partitions: u32,
    /// The partition for jobs without keys.
    usual: u32,
}

impl Route {
    /// Reads the partitions of a destination. `seed` spreads the pages of a move over them.
    pub(super) async fn find(
        link: &Link<'_>,
        kind: MoveKind,
        destination: &str,
        goes_back: bool,
        seed: u64,
    ) -> Result<Self, Error> {
        let plain = |queue: &str| Self { queue: queue.to_owned(), partitions: 1, usual: 0 };
        // A dead-letter queue has no partitions, because no move could take the letters back out of it.
        if kind == MoveKind::DeadLetters {
            return Ok(plain(destination));
        }
        // The name of a partition stands for its queue, or jobs could overtake others with their key.
        let named = partition(destination).filter(|_| kind != MoveKind::ToPartitions);
        let whole = named.map_or(destination, |(whole, _)| whole);
        let partitions = link.probe(whole, Some(kind), 0).await?.partitions;
        if partitions > 1 {
            let any = (hash(&seed.to_be_bytes()) % u64::from(partitions)) as u32;
            let usual = named.map(|(_, number)| number).filter(|number| *number < partitions).unwrap_or(any);
            return Ok(Self { queue: whole.to_owned(), partitions, usual });
        }
        let has_lost_partitions =
            goes_back && named.is_some() && !link.probe(destination, Some(kind), 0).await?.is_declared;
        Ok(plain(if has_lost_partitions { whole } else { destination }))
    }

    pub(super) fn has_partitions(&self) -> bool {
        self.partitions > 1
    }

    /// The partition that a sender would choose for the job, as in `Submit::partition_key`.
    pub(super) fn partition_for(&self, job: &Candidate, headers: &[Header]) -> u32 {
        match past::unique_key(&job.unique, headers) {
            _ if !job.key.is_empty() => partition_of(&job.key, self.partitions),
            Some(unique) if unique.starts_with(SCHEDULE_KEY_PREFIX) => 0,
            Some(unique) => partition_of(unique, self.partitions),
            None => self.usual,
        }
    }

    pub(super) fn name_of(&self, number: u32) -> String {
        if self.has_partitions() { partition_name(&self.queue, number) } else { self.queue.clone() }
    }
}

//! Messages through a topic to many queues, each of which has one consumer.
//!
//! ```text
//!   |-- publish --|-- drain --|------ publish for --seconds ------|-- drain --|
//!   '------- warm-up ---------'------------------ measured -------------------'
//! ```
//!
//! Unlike the other rows, this one does not count within a fixed time. With 100 queues, the messages on their way are
//! seconds of work, and a system would look slow while its backlog grows. So the measurement begins and ends with empty
//! queues.
//!
//! Each publisher numbers its messages, and awaits the confirmation of each before it sends the next. So a queue has to
//! deliver each publisher's numbers in order. Any other number, and any failed call, ends the run without figures.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Buf as _;
use futures_util::future::try_join_all;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use crate::clock;
use crate::failure::Failure;
use crate::measurements::{Measurements, per_second};

use super::super::figures::Sample;
use super::super::processes::Processes;
use super::super::rows::Row;
use super::super::systems::Topics;
use super::value;

const WARM_UP: Duration = Duration::from_millis(500);
/// Most messages that a consumer has at a time.
const TAKE_MAX: usize = 256;
/// Most messages by which the publishers are ahead of the slowest consumer.
const LAG_MAX: u32 = 1024;
/// The time limit for creating the queues, for draining them, and for removing them.
const STEP_TIME_MAX: Duration = Duration::from_secs(120);

/// The number that one queue has to deliver next, for each publisher.
#[derive(Default)]
struct Order(BTreeMap<u64, u64>);

impl Order {
    fn check(&mut self, queue: &str, mut body: &[u8]) -> Result<(), Failure> {
        let wrong = |text| Failure { name: "WrongMessage", unknown: false, text };
        let (Ok(publisher), Ok(number)) = (body.try_get_u64(), body.try_get_u64()) else {
            return Err(wrong(format!("{queue} has delivered a message that nobody has published")));
        };
        let due = self.0.entry(publisher).or_default();
        if number != *due {
            return Err(wrong(format!("{queue} has delivered message {number} of publisher {publisher}, not {due}")));
        }
        *due += 1;
        Ok(())
    }
}

/// One run on one system.
pub(crate) struct FanOut<S> {
    system: S,
    row: &'static Row,
    topic: String,
    queues: Vec<String>,
    /// The messages that the consumer of each queue has acknowledged.
    acknowledged: Mutex<Vec<u64>>,
    /// A publish takes a permit, and the slowest consumer returns it.
    room: Semaphore,
    latencies: Mutex<Measurements>,
}

async fn within<T>(limit: Duration, what: &str, step: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let late = |_| Failure { name: "NoAnswer", unknown: true, text: format!("{what} took over {limit:?}") };
    tokio::time::timeout(limit, step).await.map_err(late)?
}

impl<S: Topics> FanOut<S> {
    pub(in super::super) fn new(system: S, row: &'static Row, queues: usize, run: u64) -> Arc<Self> {
        let topic = format!("compare-{run:x}");
        Arc::new(Self {
            system,
            row,
            queues: (0..queues).map(|number| format!("{topic}-{number}")).collect(),
            topic,
            acknowledged: Mutex::new(vec![0; queues]),
            room: Semaphore::new(LAG_MAX as usize),
            latencies: Mutex::default(),
        })
    }

    /// Half of the row's connections publish, and the consumers share the others.
    pub(in super::super) async fn run(self: Arc<Self>, seconds: Duration) -> Result<Sample, Failure> {
        let mut connections = Vec::new();
        for number in 0..self.row.clients {
            connections.push(self.system.connect(number).await?);
        }
        let (publishing, consuming) = connections.split_at(self.row.clients / 2);
        let measured = async {
            let mut consumers = within(STEP_TIME_MAX, "creating the queues", self.start_consumers(consuming)).await?;
            tokio::select! {
                sample = self.measure(publishing, seconds) => sample,
                Some(ended) = consumers.join_next() => {
                    let Err(failure) = ended.expect("no consumer panics");
                    Err(failure)
                }
            }
        };
        let sample = measured.await;
        let removal = self.system.remove_topic(&publishing[0], &self.topic, &self.queues);
        let removed = within(STEP_TIME_MAX, "removing the queues", removal).await;
        Ok(Sample { errors: removed.err().iter().map(Failure::to_string).collect(), ..sample? })
    }

    /// The consumers run until they fail, or until the set is dropped.
    async fn start_consumers(
        self: &Arc<Self>,
        connections: &[S::Connection],
    ) -> Result<JoinSet<Result<Infallible, Failure>>, Failure> {
        self.system.create_topic(&connections[0], &self.topic).await?;
        let mut consumers = JoinSet::new();
        for queues in self.queues.chunks(connections.len()) {
            let mut subscribing = Vec::new();
            for (queue, connection) in queues.iter().zip(connections) {
                subscribing.push(self.system.subscribe(connection, &self.topic, queue));
            }
            for connection in try_join_all(subscribing).await? {
                let index = consumers.len();
                consumers.spawn(Arc::clone(self).consume(connection, index));
            }
        }
        Ok(consumers)
    }

    async fn consume(self: Arc<Self>, connection: S::Connection, index: usize) -> Result<Infallible, Failure> {
        let queue = &self.queues[index];
        let mut order = Order::default();
        loop {
            let deliveries = self.system.receive(&connection, queue, TAKE_MAX).await?;
            for delivery in &deliveries {
                order.check(queue, S::body(delivery))?;
            }
            let count = deliveries.len() as u64;
            self.system.acknowledge(&connection, queue, deliveries).await?;
            self.count_acknowledged(index, count);
        }
    }

    fn count_acknowledged(&self, index: usize, count: u64) {
        let slowest = |counts: &[u64]| counts.iter().copied().min().unwrap_or(0);
        let mut acknowledged = self.acknowledged.lock().expect("nobody panics with it held");
        let before = slowest(&acknowledged);
        acknowledged[index] += count;
        self.room.add_permits((slowest(&acknowledged) - before) as usize);
    }

    fn deliveries(&self) -> u64 {
        self.acknowledged.lock().expect("nobody panics with it held").iter().sum()
    }

    async fn publish(self: Arc<Self>, connection: S::Connection, publisher: u64, end: Instant) -> Result<(), Failure> {
        for number in 0.. {
            let room = self.room.acquire().await.expect("nobody closes it");
            let started = clock::now();
            if started >= end {
                break;
            }
            room.forget();
            self.system.publish_to_topic(&connection, &self.topic, value(publisher, number)).await?;
            self.latencies.lock().expect("nobody panics with it held").record("publish", started.elapsed(), Ok(()));
        }
        Ok(())
    }

    /// Publishes for a time, and waits until every queue has delivered all of it. Returns the publishers' latencies.
    async fn publish_and_drain(
        self: &Arc<Self>,
        connections: &[S::Connection],
        first_publisher: usize,
        time: Duration,
    ) -> Result<Measurements, Failure> {
        let end = clock::now() + time;
        let mut publishers = JoinSet::new();
        for index in 0..connections.len() * self.row.in_flight {
            let connection = connections[index % connections.len()].clone();
            publishers.spawn(Arc::clone(self).publish(connection, (first_publisher + index) as u64, end));
        }
        let drained = async {
            while let Some(ended) = publishers.join_next().await {
                ended.expect("no publisher panics")?;
            }
            // All permits are back once the slowest consumer has acknowledged every message.
            drop(self.room.acquire_many(LAG_MAX).await);
            Ok(())
        };
        within(time + STEP_TIME_MAX, "the delivery of each message to each queue", drained).await?;
        Ok(std::mem::take(&mut *self.latencies.lock().expect("nobody panics with it held")))
    }

    async fn measure(self: &Arc<Self>, connections: &[S::Connection], seconds: Duration) -> Result<Sample, Failure> {
        let servers = Processes::serving(self.system.addresses());
        let server_times = || servers.as_ref().and_then(Processes::cpu_times);
        self.publish_and_drain(connections, 0, WARM_UP).await?;
        let warm_up_publishers = connections.len() * self.row.in_flight;

        let deliveries_before = self.deliveries();
        let servers_before = server_times();
        let own_before = clock::cpu_time();
        let started = clock::now();
        let latencies = self.publish_and_drain(connections, warm_up_publishers, seconds).await?;
        let elapsed = started.elapsed();
        let own_time = clock::cpu_time().saturating_sub(own_before);
        let node_times = server_times().zip(servers_before).map(|(after, before)| {
            Vec::from_iter(after.iter().zip(before).map(|(after, before)| after.saturating_sub(before)))
        });

        let deliveries = self.deliveries() - deliveries_before;
        let per_delivery_us = |used: Duration| used.as_secs_f64() * 1e6 / deliveries.max(1) as f64;
        let latency_ms =
            |quantile| latencies.operations().next().map(|(_, publish)| publish.latency_us(quantile) as f64 / 1000.0);
        Ok(Sample {
            rate: per_second(deliveries, elapsed),
            p50_ms: latency_ms(0.5),
            p99_ms: latency_ms(0.99),
            server_us: node_times.as_ref().map(|times| per_delivery_us(times.iter().sum())),
            busiest_us: node_times.and_then(|times| times.into_iter().max()).map(per_delivery_us),
            client_us: Some(per_delivery_us(own_time)),
            ..Sample::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_doubled_missing_or_early_message_is_found() {
        let passes = |messages: &[(u64, u64)]| {
            let mut order = Order::default();
            messages.iter().all(|(publisher, number)| order.check("q", &value(*publisher, *number)).is_ok())
        };
        assert!(passes(&[(7, 0), (8, 0), (8, 1), (7, 1)]));
        assert!(!passes(&[(7, 0), (7, 0)]));
        assert!(!passes(&[(7, 0), (7, 2)]));
        assert!(!passes(&[(7, 1), (7, 0)]));
    }
}

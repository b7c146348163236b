//! A stream of deliveries that the node pushes. They are extended while the consumer works on them, and acknowledged in batches.
//!
//! ```text
//!   node -- pushes, within the credit --> [task] -- next() --> the consumer works
//!   node <-- Extend, every third of the visibility timeout -- [task]
//!   node <-- AckMany, then Credit for as many ------- [task] <-- ack()
//! ```
//!
//! # Guarantees
//! - A delivery is extended until the consumer acknowledges or returns it, or drops the subscription. If the process dies, nothing
//!   is extended any more and the messages return to the queue.
//! - Acknowledgements wait a few milliseconds for others and are sent as one command. Each gets its own answer.
//! - After a loss of the connection, the client subscribes again at the current leader. The unacknowledged deliveries are not
//!   extended any more. They return to the queue at once, or with their visibility timeout if either side was silent. From then on `ack`
//!   fails with `NotInFlight` or `StaleReceipt`.
//! - A node that is cut off from the others closes the connection only when the consumer seems to hold nothing. So the client also watches
//!   its status, and subscribes elsewhere once another node is ready under another leader. Either way the consumer keeps its deliveries:
//!   they are still extended, and count against the credit.
//! - While no node can be reached, acknowledgements fail as other calls do, and the subscription can be closed.
//!
//! # Caveats
//! - A delivery is extended without a limit, so a consumer needs a timeout for its own work.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, sleep_until, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use super::backoff::Backoff;
use super::call::rebalance;
use super::connection::{Connection, Failure};
use super::endpoint::Endpoint;
use super::shared::Shared;
use super::{Client, answer, clock};
use crate::cluster::{GroupStatus, NodeStatus};
use crate::command::{Request, RequestHeader};
use crate::error::{Error, ErrorCode, Outcome};
use crate::limits::{BATCH_MAX, CREDIT_MAX, VISIBILITY_MS_DEFAULT};
use crate::queue::{
    Credit, Delivery, QueueReceipt, Receipt, RefusedReceipt, ShowQueue, Subscribe, Transact, Transacted, Unsubscribe,
};
use crate::small_code::boxed;

/// How long an acknowledgement waits for others to share its command.
const COALESCE: Duration = Duration::from_millis(2);
/// Interval between polls of the status of the subscription's node.
const POLL_EVERY: Duration = Duration::from_millis(400);

/// How a subscription behaves.
#[derive(Clone, Debug)]
pub struct SubscriptionConfig {
    /// Name of the consumer, for `explain` and `peek`. Give each process its own: a name gets only a few
    /// [suspects](crate::queue::Suspicion) at a time.
    pub consumer: String,
    /// Maximum number of deliveries that the consumer has at a time, 1 to [`CREDIT_MAX`].
    pub credit: u32,
    /// Visibility timeout in milliseconds; 0 means that of the queue when the subscription connects. Deliveries are extended after each
    /// third of it.
    pub visibility_ms: u32,
}

impl SubscriptionConfig {
    /// Up to eight deliveries at a time, with the visibility timeout of the queue.
    pub fn new(consumer: impl Into<String>) -> Self {
        Self { consumer: consumer.into(), credit: 8, visibility_ms: 0 }
    }
}

/// A stream of deliveries. Dropping it ends the subscription and returns unacknowledged deliveries to the queue.
pub struct Subscription {
    deliveries: mpsc::UnboundedReceiver<Result<Delivery, Error>>,
    done: mpsc::UnboundedSender<Done>,
    task: JoinHandle<()>,
}

/// A message from the consumer to the task.
enum Done {
    Ack(Receipt, oneshot::Sender<Result<(), Error>>),
    Nack(Receipt, Option<u32>, String, oneshot::Sender<Result<(), Error>>),
    Snooze(Receipt, u64, bool, oneshot::Sender<Result<(), Error>>),
    Transact(Receipt, Box<Transact>, oneshot::Sender<Result<Transacted, Error>>),
    Close(oneshot::Sender<()>),
}

impl Client {
    /// Subscribes to a queue. The subscription connects on its own, and reconnects after a loss.
    ///
    /// # Errors
    /// `InvalidArgument` if the credit is out of range.
    pub fn subscribe(&self, queue: impl Into<String>, config: SubscriptionConfig) -> Result<Subscription, Error> {
        if !(1..=CREDIT_MAX).contains(&config.credit) {
            let message = format!("the credit is {}, 1 to {CREDIT_MAX} are allowed", config.credit);
            return Err(Error::new(ErrorCode::InvalidArgument, message));
        }
        let (to_consumer, deliveries) = mpsc::unbounded_channel();
        let (done, done_by_consumer) = mpsc::unbounded_channel();
        let worker = Worker {
            client: self.clone(),
            queue: queue.into(),
            config,
            to_consumer,
            held: BTreeMap::new(),
            acks: Vec::new(),
            flush_at: None,
            settling: TaskTracker::new(),
        };
        Ok(Subscription { deliveries, done, task: tokio::spawn(boxed(worker.run(done_by_consumer))) })
    }
}

impl Subscription {
    /// Returns the next delivery. An error means that the node has rejected the subscription; it is then over, and None follows.
    pub async fn next(&mut self) -> Option<Result<Delivery, Error>> {
        self.deliveries.recv().await
    }

    /// Acknowledges a delivery. The command may include other acknowledgements, but the answer is for this one.
    ///
    /// # Errors
    /// `NotInFlight` or `StaleReceipt` if the delivery has been lost in the meantime.
    pub async fn ack(&self, delivery: &Delivery) -> Result<(), Error> {
        self.tell(|reply| Done::Ack(delivery.receipt(), reply)).await
    }

    /// Returns a delivery to the queue. Without `delay_ms`, the queue's back-off applies.
    ///
    /// # Errors
    /// Those of [`Subscription::ack`].
    pub async fn nack(&self, delivery: &Delivery, delay_ms: Option<u32>, reason: &str) -> Result<(), Error> {
        self.tell(|reply| Done::Nack(delivery.receipt(), delay_ms, reason.to_owned(), reply)).await
    }

    /// Puts a delivery off without using an attempt: see [`Client::snooze`]. If that fails, the delivery is not extended any more.
    ///
    /// # Errors
    /// Those of [`Subscription::ack`].
    pub async fn snooze(&self, delivery: &Delivery, delay_ms: u64, hold: bool) -> Result<(), Error> {
        self.tell(|reply| Done::Snooze(delivery.receipt(), delay_ms, hold, reply)).await
    }

    /// Acknowledges a delivery together with the other steps of a transaction, whose `ack` it sets. If that fails, the delivery is not
    /// extended any more, and its message returns after its visibility timeout.
    ///
    /// # Errors
    /// Those of [`Client::transact`].
    pub async fn ack_with(&self, delivery: &Delivery, steps: Transact) -> Result<Transacted, Error> {
        self.tell(|reply| Done::Transact(delivery.receipt(), Box::new(steps), reply)).await
    }

    async fn tell<T>(&self, what: impl FnOnce(oneshot::Sender<Result<T, Error>>) -> Done) -> Result<T, Error> {
        let ended = || Error::new(ErrorCode::OutcomeUnknown, "the subscription has ended");
        let (reply, answer) = oneshot::channel();
        self.done.send(what(reply)).map_err(|_| ended())?;
        answer.await.map_err(|_| ended())?
    }

    /// Sends the pending acknowledgements, returns the other deliveries to the queue, and ends the subscription.
    pub async fn close(self) {
        let (reply, closed) = oneshot::channel();
        if self.done.send(Done::Close(reply)).is_ok() {
            let _ = closed.await;
        }
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.task.abort();
    }
}

struct Worker {
    client: Client,
    queue: String,
    config: SubscriptionConfig,
    to_consumer: mpsc::UnboundedSender<Result<Delivery, Error>>,
    /// The deliveries that the consumer has, except those of a lost connection. Each uses one of the credit.
    held: BTreeMap<(u64, u64), Held>,
    acks: Vec<(Receipt, oneshot::Sender<Result<(), Error>>)>,
    flush_at: Option<Instant>,
    /// The commands under way that acknowledge or return deliveries.
    settling: TaskTracker,
}

/// A delivery that the consumer has.
enum Held {
    /// From the current stream, with the time at which it is extended.
    Current(Instant),
    /// From a stream that the worker has left. Until this is dropped, a task extends the delivery and that stream stays open.
    Carried { _guard: DropGuard },
}

/// A subscription on one connection.
struct Stream {
    endpoint: Arc<Endpoint>,
    group: Option<u32>,
    connection: Arc<Connection>,
    subscription: u64,
    visibility_ms: u32,
    pushes: mpsc::UnboundedReceiver<Result<Vec<Delivery>, Error>>,
}

impl Drop for Stream {
    /// Unsubscribes, so that the node returns the deliveries to the queue at once even if the task is aborted.
    fn drop(&mut self) {
        self.connection.forget_subscription(self.subscription);
        let connection = self.connection.clone();
        let subscription = self.subscription;
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(boxed(async move {
                let until = clock::now() + Duration::from_secs(1);
                let _ = connection.call(RequestHeader::default(), &Unsubscribe { subscription }.into(), until).await;
            }));
        }
    }
}

impl Worker {
    async fn run(mut self, mut done: mpsc::UnboundedReceiver<Done>) {
        let mut backoff = Backoff::default();
        loop {
            match self.subscribe().await {
                Ok(stream) => {
                    backoff = Backoff::default();
                    if self.work(stream, &mut done).await {
                        return;
                    }
                    // The node returns the deliveries of a lost connection to the queue, or their visibility timeout does.
                    self.held.retain(|_, held| matches!(held, Held::Carried { .. }));
                    if self.pause(backoff.next_in_outage(), &mut done).await {
                        return;
                    }
                }
                Err(error) if error.code.outcome() == Outcome::Refused => {
                    let _ = self.to_consumer.send(Err(error));
                    return;
                }
                Err(_) => {
                    if self.pause(backoff.next_in_outage(), &mut done).await {
                        return;
                    }
                }
            }
        }
    }

    /// Waits before the next attempt to subscribe. Returns true if the subscription is to end.
    async fn pause(&mut self, pause: Duration, done: &mut mpsc::UnboundedReceiver<Done>) -> bool {
        let until = clock::now() + pause;
        loop {
            self.flush(None);
            tokio::select! {
                () = sleep_until(until) => return false,
                said = done.recv() => if self.hear(said, None).await {
                    return true;
                },
            }
        }
    }

    async fn subscribe(&self) -> Result<Stream, Error> {
        let shared = &self.client.shared;
        let mut subscribe = Subscribe {
            queue: self.queue.clone(),
            consumer: self.config.consumer.clone(),
            credit: self.config.credit.saturating_sub(self.held.len() as u32),
            visibility_ms: self.config.visibility_ms,
        };
        let request = Request::Subscribe(subscribe.clone());
        request.check()?;
        shared.holds_leases.store(true, std::sync::atomic::Ordering::Relaxed);
        let group = shared.group_of(&request);
        shared.refresh_leaders(group);
        let endpoint = shared.routes.leader_or_preferred(group);
        let until = clock::now() + shared.config.deadline;
        let connected = shared.connection(&endpoint, until).await;
        let connection = connected.inspect_err(|_| shared.routes.forget(group, &endpoint))?;
        let failed = |failure| {
            rebalance(&shared.routes, &endpoint, &failure);
            shared.routes.forget(group, &endpoint);
            match failure {
                Failure::Node(error) => error,
                // Whatever the subscription did is undone when the stream is dropped.
                other => Error::new(ErrorCode::Unreachable, other.into_error().message),
            }
        };
        if subscribe.visibility_ms == 0 {
            subscribe.visibility_ms = self.visibility_ms_of_queue(&connection, until).await.map_err(failed)?;
        }
        let visibility_ms = subscribe.visibility_ms;
        let (sender, pushes) = mpsc::unbounded_channel();
        let subscription = connection.expect_deliveries(sender);
        // From here on, dropping the stream unsubscribes: the node may subscribe us although nobody waits for its answer any more.
        let stream = Stream { endpoint: endpoint.clone(), group, connection, subscription, visibility_ms, pushes };
        let subscribed = stream.connection.subscribe(subscription, subscribe, until).await;
        subscribed.map_err(failed)?;
        Ok(stream)
    }

    /// The visibility timeout in the policy of the queue. The extensions depend on it, and a delivery does not tell it. The default, if
    /// this client lacks the permission `queue:look`.
    async fn visibility_ms_of_queue(&self, connection: &Connection, until: Instant) -> Result<u32, Failure> {
        let show = ShowQueue { queue: self.queue.clone() }.into();
        let policy = match crate::operations::probe(connection.call(RequestHeader::default(), &show, until)).await {
            Ok(response) => answer::<ShowQueue>(response).map_err(Failure::Node)?.policy,
            Err(Failure::Node(error)) if error.code.outcome() == Outcome::Refused => None,
            Err(failure) => return Err(failure),
        };
        let own_ms = policy.map_or(0, |policy| policy.visibility_ms);
        Ok(if own_ms == 0 { VISIBILITY_MS_DEFAULT } else { own_ms })
    }

    /// Works until the connection is lost or its node is cut off. Returns true if the subscription is to end.
    async fn work(&mut self, mut stream: Stream, done: &mut mpsc::UnboundedReceiver<Done>) -> bool {
        let third = Duration::from_millis(u64::from(stream.visibility_ms)) / 3;
        let mut extend = interval((third / 4).max(Duration::from_millis(5)));
        extend.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let shared = self.client.shared.clone();
        let mut stranded = pin!(stranded(&shared, stream.endpoint.clone(), stream.connection.clone(), stream.group));
        loop {
            let flush_at = self.flush_at.unwrap_or_else(clock::now);
            tokio::select! {
                pushed = stream.pushes.recv() => match pushed {
                    Some(Ok(deliveries)) => self.take(deliveries, third),
                    Some(Err(error)) if error.code.outcome() == Outcome::NotDone => {
                        shared.routes.forget(stream.group, &stream.endpoint);
                        // A node that is cut off leaves the deliveries with the consumer.
                        if error.code == ErrorCode::NoLeader {
                            self.leave(stream, third);
                        }
                        return false;
                    }
                    Some(Err(error)) => {
                        let _ = self.to_consumer.send(Err(error));
                        return true;
                    }
                    None => return false,
                },
                said = done.recv() => if self.hear(said, Some(&stream)).await {
                    return true;
                },
                () = sleep_until(flush_at), if self.flush_at.is_some() => self.flush(Some(&stream)),
                () = &mut stranded => {
                    self.leave(stream, third);
                    return false;
                }
                _ = extend.tick() => self.extend(third, stream.visibility_ms),
            }
        }
    }

    /// Leaves a stream, which gets no new credit. Unsubscribing would return its deliveries to the queue, so the stream
    /// stays open until the consumer is done with them. `third` is a third of the visibility timeout.
    fn leave(&mut self, stream: Stream, third: Duration) {
        // The commands under way count too, and closing the subscription still has to wait for them.
        let (earlier, unsettled) = (std::mem::take(&mut self.settling), TaskTracker::new());
        earlier.close();
        self.settling.spawn(boxed(unsettled.track_future(async move { earlier.wait().await })));
        for (&(id, token), held) in self.held.iter_mut().filter(|(_, held)| matches!(held, Held::Current(_))) {
            let settled = CancellationToken::new();
            *held = Held::Carried { _guard: settled.clone().drop_guard() };
            let (client, queue, visibility_ms) = (self.client.clone(), self.queue.clone(), stream.visibility_ms);
            unsettled.spawn(boxed(async move {
                // The first extension is due at once, because the last one may be stuck at the old node.
                while !settled.is_cancelled() {
                    spawn_extend(&client, &queue, Receipt { id, token }, visibility_ms);
                    let _ = timeout(third, settled.cancelled()).await;
                }
            }));
        }
        unsettled.close();
        tokio::spawn(boxed(drain(self.client.clone(), self.queue.clone(), stream, unsettled)));
    }

    /// Does what the consumer says. There is no stream while the connection is lost. Returns true if the subscription is to end.
    async fn hear(&mut self, said: Option<Done>, stream: Option<&Stream>) -> bool {
        match said {
            Some(Done::Ack(receipt, reply)) => {
                self.acks.push((receipt, reply));
                self.flush_at.get_or_insert_with(|| clock::now() + COALESCE);
                if self.acks.len() >= BATCH_MAX as usize {
                    self.flush(stream);
                }
            }
            Some(Done::Nack(receipt, delay_ms, reason, reply)) => {
                let held = self.settle(receipt);
                give_credit(stream, held.is_some().into());
                let (client, queue) = (self.client.clone(), self.queue.clone());
                self.settling.spawn(boxed(async move {
                    drop(reply.send(client.nack(queue, receipt, delay_ms, reason).await.map(drop)));
                    drop(held);
                }));
            }
            Some(Done::Snooze(receipt, delay_ms, hold, reply)) => {
                let (held, client, queue) = (self.settle(receipt), self.client.clone(), self.queue.clone());
                let credit = credit_for(stream, held.is_some().into());
                self.settling.spawn(boxed(async move {
                    let result = client.snooze(queue, receipt, delay_ms, hold).await;
                    drop(held);
                    // Credit follows the snooze. Sent earlier, it could bring a message that `hold` is meant to keep
                    // back.
                    if let Some(credit) = credit {
                        tokio::spawn(boxed(credit));
                    }
                    drop(reply.send(result.map(drop)));
                }));
            }
            Some(Done::Transact(receipt, steps, reply)) => {
                let held = self.settle(receipt);
                give_credit(stream, held.is_some().into());
                let client = self.client.clone();
                let transact = Transact { ack: Some(QueueReceipt { queue: self.queue.clone(), receipt }), ..*steps };
                self.settling.spawn(boxed(async move {
                    drop(reply.send(client.transact(transact).await));
                    drop(held);
                }));
            }
            Some(Done::Close(reply)) => {
                // Passing no stream sends the acknowledgements without granting credit for more messages.
                self.flush(None);
                // When the subscription ends, the node returns whatever is not acknowledged.
                self.settling.close();
                self.settling.wait().await;
                if let Some(stream) = stream {
                    let until = clock::now() + self.client.shared.config.deadline;
                    let end = Unsubscribe { subscription: stream.subscription }.into();
                    let _ = stream.connection.call(RequestHeader::default(), &end, until).await;
                }
                let _ = reply.send(());
                return true;
            }
            None => return true,
        }
        false
    }

    fn take(&mut self, deliveries: Vec<Delivery>, third: Duration) {
        for delivery in deliveries {
            self.held.insert((delivery.id, delivery.token), Held::Current(clock::now() + third));
            // This fails if the consumer has dropped the subscription, which also ends this task.
            let _ = self.to_consumer.send(Ok(delivery));
        }
    }

    /// Sends the pending acknowledgements and grants the node credit for as many deliveries, if there is a stream.
    fn flush(&mut self, stream: Option<&Stream>) {
        self.flush_at = None;
        let acks = std::mem::take(&mut self.acks);
        if acks.is_empty() {
            return;
        }
        let receipts: Vec<Receipt> = acks.iter().map(|(receipt, _)| *receipt).collect();
        let held: Vec<Held> = receipts.iter().filter_map(|receipt| self.settle(*receipt)).collect();
        let client = self.client.clone();
        let queue = self.queue.clone();
        give_credit(stream, held.len() as u32);
        // In a separate task, so that the next deliveries do not wait for these acknowledgements to reach the disks.
        self.settling.spawn(boxed(async move {
            let result = client.ack_many(queue, receipts).await;
            drop(held);
            for (index, (receipt, reply)) in acks.into_iter().enumerate() {
                let answer = match &result {
                    Ok(acked) => refusal(&acked.refused, index, receipt),
                    Err(error) => Err(error.clone()),
                };
                let _ = reply.send(answer);
            }
        }));
    }

    /// Notes that the consumer is done with a delivery. Returns it if it used credit; the caller keeps it until its command has ended.
    fn settle(&mut self, receipt: Receipt) -> Option<Held> {
        self.held.remove(&(receipt.id, receipt.token))
    }

    /// Extends the deliveries that are due.
    fn extend(&mut self, third: Duration, visibility_ms: u32) {
        let now = clock::now();
        for (&(id, token), held) in &mut self.held {
            if matches!(held, Held::Current(due) if *due <= now) {
                *held = Held::Current(now + third);
                spawn_extend(&self.client, &self.queue, Receipt { id, token }, visibility_ms);
            }
        }
    }
}

fn spawn_extend(client: &Client, queue: &str, receipt: Receipt, visibility_ms: u32) {
    let (client, queue) = (client.clone(), queue.to_owned());
    // If the delivery has been lost in the meantime, its acknowledgement will say so.
    tokio::spawn(boxed(async move { client.extend(queue, receipt, visibility_ms).await.map(drop) }));
}

/// Keeps a stream open until its deliveries are settled. Its unused credit has passed to the next stream, so further pushes go back.
async fn drain(client: Client, queue: String, mut stream: Stream, unsettled: TaskTracker) {
    loop {
        let deliveries = tokio::select! {
            biased;
            Some(Ok(deliveries)) = stream.pushes.recv() => deliveries,
            () = unsettled.wait() => return,
        };
        for delivery in deliveries {
            let (client, queue, receipt) = (client.clone(), queue.clone(), delivery.receipt());
            unsettled.spawn(boxed(async move {
                // A snooze uses no attempt. After a nack, the message at least does not wait for its visibility timeout.
                if client.snooze(queue.clone(), receipt, 0, false).await.is_err() {
                    let _ = client.nack(queue, receipt, Some(0), "the subscription has moved").await;
                }
            }));
        }
    }
}

/// Completes once the node of a subscription cannot serve its group, and another one can.
async fn stranded(shared: &Shared, endpoint: Arc<Endpoint>, connection: Arc<Connection>, group: Option<u32>) {
    fn ready(status: &NodeStatus, group: Option<u32>) -> Option<&GroupStatus> {
        status.groups.iter().find(|view| Some(view.group) == group && view.ready)
    }
    let (mut other, mut better) = (endpoint.clone(), None::<Arc<NodeStatus>>);
    loop {
        sleep(POLL_EVERY).await;
        if shared.routes.members() < 2 {
            continue;
        }
        let own = connection.recent_status(clock::now() + shared.config.deadline).await;
        let Some(own) = own.filter(|own| ready(own, group).is_none()) else {
            better = None;
            continue;
        };
        // Move only if the own node is still not ready one poll after a better one was seen: after an election, nodes
        // get ready one by one.
        if let Some(status) = better {
            shared.routes.forget(group, &endpoint);
            shared.routes.learn_all(&status, &other);
            return;
        }
        other = shared.routes.next_node(&other);
        if Arc::ptr_eq(&other, &endpoint) {
            other = shared.routes.next_node(&other);
        }
        let is_led_by_another = |view: &GroupStatus| view.leader.as_ref() != Some(&own.node);
        better = shared.status_of(&other).await.filter(|status| ready(status, group).is_some_and(is_led_by_another));
    }
}

fn refusal(refused: &[RefusedReceipt], index: usize, receipt: Receipt) -> Result<(), Error> {
    match refused.iter().find(|refused| refused.place as usize == index) {
        None => Ok(()),
        Some(refused) => {
            let message =
                format!("the delivery of message {} with token {} is another's or gone", receipt.id, receipt.token);
            Err(Error::new(refused.code, message))
        }
    }
}

fn give_credit(stream: Option<&Stream>, more: u32) {
    if let Some(credit) = credit_for(stream, more) {
        tokio::spawn(boxed(credit));
    }
}

/// The call that grants this credit, if there is some and a stream.
fn credit_for(stream: Option<&Stream>, more: u32) -> Option<impl Future<Output = ()> + Send + use<>> {
    let stream = stream.filter(|_| more > 0)?;
    let connection = stream.connection.clone();
    let subscription = stream.subscription;
    Some(async move {
        let until = clock::now() + Duration::from_secs(5);
        // If this fails, the connection is lost, and the next one starts with the full credit.
        let _ = connection.call(RequestHeader::default(), &Credit { subscription, more }.into(), until).await;
    })
}

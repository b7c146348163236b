//! The subscriptions of one connection: push deliveries to the client, within the credit that it grants.
//!
//! A subscription is a loop of waiting dequeues, each for no more messages than the credit allows; their deliveries are
//! pushed to the client. So the leader knows nothing of subscriptions, and a change of leader does not affect them.
//!
//! ```text
//!   Subscribe, Credit --> credit > 0 --> Dequeue with wait_ms --> deliveries --> push, credit - n --+
//!                           ^  ^                                                                    |
//!                           |  '--------------------- credit left ----------------------------------'
//!                           '-- Credit
//! ```
//!
//! *Credit* is the number of further messages that the client is ready for. A node is *cut off* if the queue's leader
//! has not answered it for longer than a failover takes.
//!
//! # Invariants
//! - Each subscription has at most one dequeue under way.
//! - When the connection or the subscription closes, its dequeue is cancelled, and the deliveries that were pushed but
//!   not acknowledged over this connection are returned to the queue at once, unless the connection timed out. A
//!   subscription closes in the same way when the client loses its permission.
//! - A node that is cut off takes no new subscription, and sends its consumers away once they hold no delivery: see
//!   [`Subscriptions::are_stranded`].
//!
//! # Caveats
//! - An acknowledgement over another connection is not seen here. Returning that delivery then fails with `NotInFlight`
//!   or `StaleReceipt`, which is harmless.
//! - Only the newest [`OUTSTANDING_MAX`] deliveries of a subscription are remembered. Older ones return after their
//!   visibility timeout.

use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::{self, FuturesUnordered};
use tokio_util::sync::CancellationToken;
use trine_gateway::{CallOptions, Gateway};
use trine_protocol::error::Outcome;
use trine_protocol::limits::{BATCH_MAX, CREDIT_MAX, SUBSCRIPTIONS_MAX};
use trine_protocol::needs::{Action, Need};
use trine_protocol::queue::{
    CONNECTION_ENDED, Credited, Delivery, Dequeue, Header, Nack, Pushed, Receipt, Subscribe, Subscribed, Unsubscribed,
};
use trine_protocol::small_code::boxed;
use trine_protocol::{Error, ErrorCode, Request, Response, requests};
use trine_replica::claim::{Claim, Won};
use trine_telemetry::metrics;

/// Remembered deliveries of one subscription: as many as may be outstanding, and as many again whose acknowledgement
/// took another connection.
const OUTSTANDING_MAX: usize = 2 * CREDIT_MAX as usize;
/// How long one dequeue waits. This is also the longest delay that a change of leader can cause.
const WAIT_MS: u32 = 20_000;
/// Deadline of a dequeue: its wait, and time for the dequeue itself.
const DEADLINE: Duration = Duration::from_millis(WAIT_MS as u64 + 5_000);
/// Bytes that a delivery has beside its body.
const DELIVERY_BYTES: usize = 256;
/// Deliveries that are returned at the same time, so that they share the writes of the log.
const RETURNS_MAX: usize = 256;
/// How long the deliveries of a subscription that has ended wait for a leader to take them back.
const RETURN_US: u64 = 20_000_000;
/// The reason for returning the deliveries of a consumer that is still there. Unlike [`CONNECTION_ENDED`], it does not
/// make the queue suspect them of having crashed their consumer.
const SUBSCRIPTION_ENDED: &str = "the consumer's subscription ended";
/// Pause after a failed dequeue.
const PAUSE_MS: u32 = 100;

/// The result of a subscription's dequeue.
pub(super) struct Polled {
    subscription: u64,
    queue: String,
    result: Result<Response, Error>,
}

impl Polled {
    /// Its deliveries, if it has any.
    pub(super) fn won(&self) -> Option<Won> {
        (Claim::Messages { queue: self.queue.clone() }).won(self.result.as_ref().ok()?)
    }

    /// Whether the dequeue has failed.
    pub(super) fn has_failed(&self) -> bool {
        self.result.is_err()
    }

    /// The approximate bytes of the dequeued messages.
    pub(super) fn bytes(&self) -> usize {
        let Ok(Response::Dequeue(dequeued)) = &self.result else { return 0 };
        dequeued
            .deliveries
            .iter()
            .map(|delivery| DELIVERY_BYTES + delivery.body.len() + Header::bytes(delivery.headers()))
            .sum()
    }
}

struct Subscription {
    subscribe: Subscribe,
    credit: u32,
    /// The most credit that it has had.
    peak_credit: u32,
    /// The pushed deliveries that this connection has not acknowledged or returned, oldest first.
    outstanding: VecDeque<Receipt>,
    polling: bool,
    /// Cancels the dequeue under way.
    stop: CancellationToken,
}

impl Subscription {
    /// Whether the consumer is done with all its deliveries. It may have acknowledged them at another node, and then
    /// only the credit that it has returned shows that.
    fn is_idle(&self) -> bool {
        self.outstanding.is_empty() || self.credit == self.peak_credit
    }
}

/// The subscriptions of one connection.
pub(super) struct Subscriptions<G> {
    gateway: G,
    open: BTreeMap<u64, Subscription>,
    polls: FuturesUnordered<Pin<Box<dyn Future<Output = Polled> + Send>>>,
    /// Finished dequeues that wait until the client reads, at most one of each subscription.
    stalled: VecDeque<Polled>,
}

impl<G: Gateway> Subscriptions<G> {
    pub(super) fn new(gateway: G) -> Self {
        Self { gateway, open: BTreeMap::new(), polls: FuturesUnordered::new(), stalled: VecDeque::new() }
    }

    /// Handles a request about subscriptions; returns None for any other.
    #[deny(clippy::wildcard_enum_match_arm)]
    pub(super) fn take(&mut self, id: u64, request: &Request) -> Option<Result<Response, Error>> {
        match request {
            Request::Subscribe(subscribe) => Some(self.subscribe(id, subscribe)),
            Request::Credit(credit) => Some(self.give_credit(credit.subscription, credit.more)),
            Request::Unsubscribe(end) => Some(self.unsubscribe(end.subscription)),
            requests!(Queue, Lock, Log, Read, Leader, Cache, Node) => None,
        }
    }

    /// The deliveries that are settled if this request succeeds, for [`Self::note_settled`].
    pub(super) fn settled_by(&self, request: &Request) -> Vec<Receipt> {
        if self.open.is_empty() { Vec::new() } else { request.effect().settles.receipts().to_vec() }
    }

    fn subscribe(&mut self, id: u64, subscribe: &Subscribe) -> Result<Response, Error> {
        let request = Request::Subscribe(subscribe.clone());
        request.check()?;
        self.gateway.permit(&request.needs())?;
        if self.open.len() >= SUBSCRIPTIONS_MAX {
            let message = format!(
                "the connection has {SUBSCRIPTIONS_MAX} subscriptions, which is the limit: end one, or open another connection"
            );
            return Err(Error::new(ErrorCode::TooLarge, message).with_hint("subscriptions"));
        }
        if self.open.contains_key(&id) {
            let message = format!("subscription {id} is already open: each one needs its own request id");
            return Err(Error::new(ErrorCode::InvalidArgument, message));
        }
        if self.gateway.is_cut_off_from(&subscribe.queue) {
            return Err(cut_off());
        }
        let credit = subscribe.credit;
        let subscription = Subscription {
            subscribe: subscribe.clone(),
            credit,
            peak_credit: credit,
            outstanding: VecDeque::new(),
            polling: false,
            stop: CancellationToken::new(),
        };
        self.open.insert(id, subscription);
        metrics::node().queue_consumers.increment(1.0);
        metrics::node().queue_credit.increment(f64::from(credit));
        self.poll(id, Duration::ZERO);
        Ok(Response::Subscribe(Subscribed { subscription: id }))
    }

    fn give_credit(&mut self, id: u64, more: u32) -> Result<Response, Error> {
        let subscription = self.open.get_mut(&id).ok_or_else(|| unknown(id))?;
        let credit = subscription.credit.saturating_add(more).min(CREDIT_MAX);
        metrics::node().queue_credit.increment(f64::from(credit - subscription.credit));
        subscription.credit = credit;
        subscription.peak_credit = subscription.peak_credit.max(credit);
        self.poll(id, Duration::ZERO);
        Ok(Response::Credit(Credited { credit }))
    }

    fn unsubscribe(&mut self, id: u64) -> Result<Response, Error> {
        let subscription = self.close(id).ok_or_else(|| unknown(id))?;
        self.return_deliveries(subscription, SUBSCRIPTION_ENDED);
        Ok(Response::Unsubscribe(Unsubscribed {}))
    }

    /// Closes the subscriptions that the client's permissions no longer cover, and returns their last pushes.
    pub(super) fn end_forbidden(&mut self) -> Vec<Pushed> {
        let forbidden = |(id, open): (&u64, &Subscription)| {
            Some((*id, self.gateway.permit(&[Need::On(Action::QueueTake, &open.subscribe.queue)]).err()?))
        };
        let forbidden: Vec<_> = self.open.iter().filter_map(forbidden).collect();
        forbidden.into_iter().map(|(id, error)| self.end_with(id, error)).collect()
    }

    /// Closes a subscription that is refused, and returns its last push.
    fn end_with(&mut self, id: u64, error: Error) -> Pushed {
        // After any other refusal the client can still acknowledge its deliveries.
        let may_not_settle = matches!(error.code, ErrorCode::Forbidden | ErrorCode::Unauthenticated);
        if let Some(subscription) = self.close(id).filter(|_| may_not_settle) {
            self.return_deliveries(subscription, SUBSCRIPTION_ENDED);
        }
        Pushed { subscription: id, deliveries: Vec::new(), error: Some(error) }
    }

    /// Returns deliveries to their queue at once, whatever the client's permissions are by now. A delivery for which
    /// this fails returns after its visibility timeout.
    fn return_deliveries(&self, Subscription { subscribe, outstanding, .. }: Subscription, reason: &'static str) {
        let gateway = self.gateway.unchecked();
        let until_us = trine_runtime::clock::mono_us() + RETURN_US;
        tokio::spawn(boxed(stream::iter(outstanding).for_each_concurrent(RETURNS_MAX, move |receipt| {
            let (gateway, queue) = (gateway.clone(), subscribe.queue.clone());
            let reason = reason.to_owned();
            let nack = Nack { queue, receipt, delay_ms: Some(0), reason, ..Nack::default() };
            async move {
                // A node without a leader refuses at once, and may soon have one again.
                while gateway
                    .call(nack.clone().into(), CallOptions::default())
                    .await
                    .is_err_and(|error| error.code == ErrorCode::NoLeader)
                    && trine_runtime::clock::mono_us() < until_us
                {
                    tokio::time::sleep(Duration::from_millis(PAUSE_MS.into())).await;
                }
            }
        })));
    }

    fn close(&mut self, id: u64) -> Option<Subscription> {
        let subscription = self.open.remove(&id)?;
        subscription.stop.cancel();
        metrics::node().queue_consumers.decrement(1.0);
        metrics::node().queue_credit.decrement(f64::from(subscription.credit));
        Some(subscription)
    }

    /// Starts a dequeue, if there is credit and none is under way.
    fn poll(&mut self, id: u64, pause: Duration) {
        let Some(subscription) = self.open.get_mut(&id).filter(|of| of.credit > 0 && !of.polling) else { return };
        subscription.polling = true;
        let Subscribe { queue, consumer, visibility_ms, .. } = subscription.subscribe.clone();
        let count_max = subscription.credit.min(BATCH_MAX);
        let dequeue =
            Dequeue { queue: queue.clone(), visibility_ms, count_max, wait_ms: WAIT_MS, consumer, holds_back_from: 0 };
        let gateway = self.gateway.clone();
        let stop = subscription.stop.clone();
        self.polls.push(Box::pin(async move {
            let polled = async {
                if !pause.is_zero() {
                    tokio::time::sleep(pause).await;
                }
                gateway.call(dequeue.into(), CallOptions::within(DEADLINE)).await
            };
            let result = stop.run_until_cancelled(polled).await;
            let ended = || Err(Error::new(ErrorCode::WaitCancelled, "the subscription has ended"));
            Polled { subscription: id, queue, result: result.unwrap_or_else(ended) }
        }));
    }

    /// Whether a dequeue is under way.
    pub(super) fn is_polling(&self) -> bool {
        !self.polls.is_empty()
    }

    /// Waits for the next finished dequeue; forever if none is under way.
    pub(super) async fn polled(&mut self) -> Polled {
        match self.polls.next().await {
            Some(polled) => polled,
            None => std::future::pending().await,
        }
    }

    /// Handles a finished dequeue, and returns the push for the client.
    pub(super) fn finish_poll(&mut self, polled: Polled) -> Option<Pushed> {
        let id = polled.subscription;
        let Some(subscription) = self.open.get_mut(&id) else {
            // The subscription has closed in the meantime.
            self.give_back(polled);
            return None;
        };
        subscription.polling = false;
        match polled.result {
            Ok(Response::Dequeue(dequeued)) => {
                let deliveries = dequeued.deliveries;
                subscription.outstanding.extend(deliveries.iter().map(Delivery::receipt));
                let over = subscription.outstanding.len().saturating_sub(OUTSTANDING_MAX);
                subscription.outstanding.drain(..over);
                let used = (deliveries.len() as u32).min(subscription.credit);
                subscription.credit -= used;
                metrics::node().queue_credit.decrement(f64::from(used));
                self.poll(id, Duration::ZERO);
                (!deliveries.is_empty()).then_some(Pushed { subscription: id, deliveries, error: None })
            }
            Ok(_) => None,
            Err(error) if error.code.outcome() == Outcome::Refused => Some(self.end_with(id, error)),
            Err(error) => {
                self.poll(id, Duration::from_millis(error.retry_after_ms.max(PAUSE_MS).into()));
                None
            }
        }
    }

    /// Whether the connection should close, so that its consumers subscribe at another node.
    ///
    /// An error in a push would not do, because clients take that as final. A consumer that still holds a delivery keeps
    /// its connection: it would stop extending the delivery, and the job would run twice.
    pub(super) fn are_stranded(&self) -> bool {
        let is_cut_off = |open: &Subscription| self.gateway.is_cut_off_from(&open.subscribe.queue);
        self.open.values().any(is_cut_off) && self.open.values().all(Subscription::is_idle)
    }

    /// Keeps a finished dequeue until the client reads.
    pub(super) fn stall(&mut self, polled: Polled) {
        self.stalled.push_back(polled);
    }

    /// The oldest stalled dequeue.
    pub(super) fn next_stalled(&mut self) -> Option<Polled> {
        self.stalled.pop_front()
    }

    /// Bytes of the stalled dequeues.
    pub(super) fn stalled_bytes(&self) -> usize {
        self.stalled.iter().map(Polled::bytes).sum()
    }

    /// Returns deliveries for which there is no memory, and tries again later.
    pub(super) fn postpone(&mut self, polled: Polled, error: Error) {
        let Polled { subscription, queue, .. } = &polled;
        let again = Polled { subscription: *subscription, queue: queue.clone(), result: Err(error) };
        self.give_back(polled);
        self.finish_poll(again);
    }

    /// Returns deliveries that can no longer reach the client, before it has seen them.
    pub(super) fn give_back(&self, polled: Polled) {
        if let Some(won) = polled.won() {
            self.gateway.take_back(won);
        }
    }

    /// Forgets deliveries that need not be returned any more.
    pub(super) fn note_settled(&mut self, receipts: &[Receipt]) {
        for subscription in self.open.values_mut() {
            subscription.outstanding.retain(|outstanding| !receipts.contains(outstanding));
        }
    }

    /// Closes all subscriptions and cancels their dequeues, because the connection has closed. If that was
    /// `by_silence`, the consumer keeps its pushed deliveries.
    pub(super) fn end(mut self, by_silence: bool) {
        while let Some(polled) = self.next_stalled() {
            self.give_back(polled);
        }
        let ids: Vec<u64> = self.open.keys().copied().collect();
        for id in ids {
            let Some(subscription) = self.close(id).filter(|_| !by_silence) else { continue };
            self.return_deliveries(subscription, CONNECTION_ENDED);
        }
    }
}

/// What a node that is cut off tells a consumer.
pub(super) fn cut_off() -> Error {
    Error::new(ErrorCode::NoLeader, "the queue's leader does not answer this node: subscribe at another one")
        .retry_after(PAUSE_MS)
}

fn unknown(id: u64) -> Error {
    Error::new(ErrorCode::InvalidArgument, format!("this connection has no subscription {id}"))
}

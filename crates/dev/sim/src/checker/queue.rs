//! Plain queue guarantees.
//!
//! No acknowledged message is lost, appears from nowhere, or returns after its acknowledgement. First deliveries keep
//! the order. A delivery belongs to one consumer until its visibility timeout ends.

use std::collections::BTreeMap;

use bytes::Bytes;
use trine_primitives::ids::GroupId;
use trine_protocol::queue::{AckWhich, Delivery, Dequeue};
use trine_protocol::{Request, Response};

use super::deliveries::{Message, Messages, Seen, check_count, check_hidden};
use super::{Check, Operation, Verdict};

pub(crate) type QueueName = (GroupId, String);

/// Every plain queue of the cluster, as its clients saw it.
#[derive(Debug, Default)]
pub(crate) struct QueueChecker {
    queues: BTreeMap<QueueName, Queue>,
    /// Whether ids may be ahead of log indexes.
    pub(super) has_id_offset: bool,
}

#[derive(Debug, Default)]
struct Queue {
    messages: Messages,
    /// The highest id of an answered enqueue.
    highest_id: u64,
    /// For each enqueue without a verdict: the highest id that was answered before it was sent.
    floors: BTreeMap<u64, u64>,
    /// The lowest and highest id that was first delivered with each token.
    first_deliveries: BTreeMap<u64, (u64, u64)>,
}

impl QueueChecker {
    /// A client sends an operation.
    pub(crate) fn sent(&mut self, operation: &Operation) {
        match &operation.request {
            Request::Enqueue(enqueue) => {
                let queue = self.queues.entry((operation.group, enqueue.queue.clone())).or_default();
                queue.floors.insert(operation.number, queue.highest_id);
                queue.messages.sent(enqueue, operation.sent_us);
            }
            Request::Ack(ack) => {
                let queue = self.queues.entry((operation.group, ack.queue.clone())).or_default();
                if let Some(message) = queue.named(&ack.which) {
                    message.acks_open += 1;
                }
            }
            _ => {}
        }
    }

    /// A client has the verdict of an operation.
    pub(crate) fn ended(&mut self, now_us: u64, operation: &Operation, verdict: &Verdict) -> Check {
        let name = match &operation.request {
            Request::Enqueue(enqueue) => &enqueue.queue,
            Request::Dequeue(dequeue) => &dequeue.queue,
            Request::Ack(ack) => &ack.queue,
            _ => return Ok(()),
        };
        if let Verdict::Answered(Response::Dequeue(dequeued)) = verdict
            && let Some(Delivery { id, token, .. }) = dequeued.deliveries.iter().find(|one| one.token <= one.id)
            && !self.has_id_offset
        {
            return Err(format!("{id} was delivered by token {token}, an entry before it"));
        }
        let queue = self.queues.entry((operation.group, name.clone())).or_default();
        let checked = match &operation.request {
            Request::Enqueue(enqueue) => queue.enqueued(now_us, operation, &enqueue.body, verdict),
            Request::Dequeue(dequeue) => queue.dequeued(now_us, operation, dequeue, verdict),
            Request::Ack(ack) => queue.acked(now_us, operation, &ack.which, verdict),
            _ => Ok(()),
        };
        checked.map_err(|what| format!("queue {name} of {}: {what}", operation.group))
    }

    /// A node gives back messages that nobody has seen.
    pub(crate) fn gave_back(&mut self, group: GroupId, name: &str, ids: impl Iterator<Item = u64>) {
        self.queues.entry((group, name.to_owned())).or_default().messages.given_back.extend(ids);
    }

    /// The messages that must still be in the queue and that no client has seen since that time.
    pub(crate) fn missing(&self, group: GroupId, name: &str, since_us: u64) -> Vec<u64> {
        let Some(queue) = self.queues.get(&(group, name.to_string())) else { return Vec::new() };
        queue.messages.missing(since_us, Message::is_unsettled)
    }
}

impl Queue {
    fn named(&mut self, which: &AckWhich) -> Option<&mut Message> {
        match which {
            AckWhich::Receipt { id, .. } => self.messages.with_id(*id),
            AckWhich::Body(body) => self.messages.by_body.get_mut(body),
        }
    }

    fn enqueued(&mut self, now_us: u64, operation: &Operation, body: &Bytes, verdict: &Verdict) -> Check {
        let floor = self.floors.remove(&operation.number).unwrap_or(0);
        match verdict {
            Verdict::Answered(Response::Enqueue(enqueued)) => {
                if enqueued.id <= floor {
                    return Err(format!("{body:?} got id {}, but {floor} was given before it was sent", enqueued.id));
                }
                self.highest_id = self.highest_id.max(enqueued.id);
                self.messages.accepted(now_us, body, enqueued.id)
            }
            Verdict::Answered(other) => Err(format!("Enqueue answered by {other:?}")),
            Verdict::NotExecuted(_) => self.messages.refused(body, verdict),
            Verdict::Unknown => Ok(()),
        }
    }

    fn dequeued(&mut self, now_us: u64, operation: &Operation, dequeue: &Dequeue, verdict: &Verdict) -> Check {
        let Verdict::Answered(Response::Dequeue(dequeued)) = verdict else { return Ok(()) };
        check_count(dequeue, &dequeued.deliveries)?;
        if dequeued.deliveries.windows(2).any(|pair| pair[0].token != pair[1].token) {
            return Err(format!("one dequeue with several tokens: {:?}", dequeued.deliveries));
        }
        for delivery in &dequeued.deliveries {
            self.delivered(delivery, &Seen::new(now_us, operation, dequeue, delivery))?;
        }
        Ok(())
    }

    fn delivered(&mut self, delivery: &Delivery, seen: &Seen) -> Check {
        let Delivery { id, token, deliveries, .. } = delivery;
        let message = self.messages.delivered(delivery, seen)?;
        // No client of a plain queue ends a delivery early, so each visibility timeout holds even if nobody saw a
        // delivery in between.
        if let Some((_, before)) = message.deliveries.range(..token).next_back() {
            check_hidden(*id, *token, before, seen)?;
        }
        if let Some((later, after)) = message.deliveries.range(token + 1..).next() {
            check_hidden(*id, *later, seen, after)?;
        }
        // A message that was given back may come after later ones.
        let is_first = *deliveries == 1 && !self.messages.given_back.contains(id);
        if is_first { self.first_delivery(*token, *id) } else { Ok(()) }
    }

    /// First deliveries leave in the order of the ids.
    fn first_delivery(&mut self, token: u64, id: u64) -> Check {
        let range = self.first_deliveries.entry(token).or_insert((id, id));
        *range = (range.0.min(id), range.1.max(id));
        let (low, high) = *range;
        if let Some((earlier, (_, before))) = self.first_deliveries.range(..token).next_back()
            && *before >= low
        {
            return Err(format!("first delivery of {low} by token {token} after that of {before} by {earlier}"));
        }
        if let Some((later, (after, _))) = self.first_deliveries.range(token + 1..).next()
            && *after <= high
        {
            return Err(format!("first delivery of {after} by token {later} after that of {high} by {token}"));
        }
        Ok(())
    }

    fn acked(&mut self, now_us: u64, operation: &Operation, which: &AckWhich, verdict: &Verdict) -> Check {
        if *verdict == Verdict::Unknown {
            return Ok(());
        }
        let Some(message) = self.named(which) else {
            return match verdict {
                Verdict::Answered(response) => Err(format!("{response:?} for {which:?}, which nobody enqueued")),
                _ => Ok(()),
            };
        };
        message.acks_open -= 1;
        let Verdict::Answered(Response::Ack(acked)) = verdict else { return Ok(()) };
        if message.id.is_some_and(|id| id != acked.id) {
            return Err(format!("{which:?} removed {} instead of {:?}", acked.id, message.id));
        }
        match which {
            AckWhich::Receipt { token, .. } => message.acked(now_us, operation, acked.id, Some(*token)),
            AckWhich::Body(body) => {
                message.acked(now_us, operation, acked.id, None)?;
                self.messages.identify(body, acked.id)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use trine_protocol::ErrorCode;
    use trine_protocol::queue::{Ack, Acked, Dequeued, Enqueue, Enqueued};

    use super::super::history::Scenario;
    use super::*;

    fn enqueue(body: &'static str) -> Enqueue {
        Enqueue { queue: "q".into(), body: Bytes::from_static(body.as_bytes()), ..Enqueue::default() }
    }

    fn enqueued(id: u64) -> Response {
        Response::Enqueue(Enqueued { id, ..Enqueued::default() })
    }

    fn dequeue() -> Dequeue {
        Dequeue { queue: "q".into(), visibility_ms: 100, count_max: 2, ..Dequeue::default() }
    }

    fn deliveries(of: &[(u64, u64, u32, &'static str)]) -> Response {
        let delivery = |(id, token, deliveries, body): &(u64, u64, u32, &'static str)| Delivery {
            terms: None,
            id: *id,
            token: *token,
            deliveries: *deliveries,
            body: Bytes::from_static(body.as_bytes()),
            attributes: None,
        };
        Response::Dequeue(Dequeued { deliveries: of.iter().map(delivery).collect() })
    }

    fn receipt(id: u64, token: u64) -> Ack {
        Ack { queue: "q".into(), which: AckWhich::Receipt { id, token }, if_token: None }
    }

    fn with_two() -> Scenario {
        let mut history = Scenario::new();
        history.run(0, enqueue("a"), enqueued(10)).unwrap();
        history.run(2, enqueue("b"), enqueued(11)).unwrap();
        history
    }

    #[test]
    fn a_faithful_queue_passes() {
        let mut history = with_two();
        history.run(4, dequeue(), deliveries(&[(10, 12, 1, "a"), (11, 12, 1, "b")])).unwrap();
        history.run(6, receipt(10, 12), Response::Ack(Acked { id: 10 })).unwrap();
        assert_eq!(history.services.queue.missing(GroupId(0), "q", 10_000), [11]);
        history.run(200, dequeue(), deliveries(&[(11, 20, 2, "b")])).unwrap();
        assert!(history.services.queue.missing(GroupId(0), "q", 10_000).is_empty());
        let stale = history.send(210, receipt(11, 12));
        history.end(211, &stale, Verdict::NotExecuted(ErrorCode::StaleReceipt)).unwrap();
        assert_eq!(history.services.queue.missing(GroupId(0), "q", 300_000), [11]);
    }

    #[test]
    fn an_unknown_ack_may_have_removed_the_message_and_a_refused_one_may_not() {
        let mut history = with_two();
        history.run(4, dequeue(), deliveries(&[(10, 12, 1, "a"), (11, 12, 1, "b")])).unwrap();
        let unknown = history.send(5, receipt(10, 12));
        let refused = history.send(5, receipt(11, 12));
        history.end(6, &unknown, Verdict::Unknown).unwrap();
        history.end(6, &refused, Verdict::NotExecuted(ErrorCode::NoLeader)).unwrap();
        assert_eq!(history.services.queue.missing(GroupId(0), "q", 10_000), [11]);
    }

    fn rejected(history: &mut Scenario, at_ms: u64, request: impl Into<Request>, response: Response, why: &str) {
        let what = history.run(at_ms, request, response).expect_err("a violation");
        assert!(what.contains(why), "{what}");
    }

    #[test]
    fn ids_must_grow_with_real_time_and_be_unique() {
        rejected(&mut with_two(), 4, enqueue("c"), enqueued(9), "11 was given before");
        let mut history = Scenario::new();
        let late = history.send(0, enqueue("c"));
        history.run(2, enqueue("a"), enqueued(10)).unwrap();
        assert!(history.end(9, &late, Verdict::Answered(enqueued(10))).unwrap_err().contains("is both"));
    }

    #[test]
    fn a_body_delivered_under_another_id_was_enqueued_twice() {
        rejected(&mut with_two(), 4, dequeue(), deliveries(&[(12, 13, 1, "b")]), "twice");
    }

    #[test]
    fn nothing_comes_from_nowhere_or_from_a_refused_enqueue() {
        rejected(&mut with_two(), 4, dequeue(), deliveries(&[(12, 13, 1, "x")]), "never enqueued");
        let mut history = with_two();
        let refused = history.send(3, enqueue("c"));
        history.end(4, &refused, Verdict::NotExecuted(ErrorCode::NotReady)).unwrap();
        rejected(&mut history, 5, dequeue(), deliveries(&[(12, 13, 1, "c")]), "was refused");
        let mut history = with_two();
        let refused = history.send(3, enqueue("c"));
        history.run(4, dequeue(), deliveries(&[(12, 13, 1, "c")])).unwrap();
        let what = history.end(6, &refused, Verdict::NotExecuted(ErrorCode::NotReady)).unwrap_err();
        assert!(what.contains("is in the queue as 12"), "{what}");
    }

    #[test]
    fn what_was_acknowledged_never_returns_and_only_once_leaves() {
        let mut history = with_two();
        history.run(4, dequeue(), deliveries(&[(10, 12, 1, "a")])).unwrap();
        history.run(6, receipt(10, 12), Response::Ack(Acked { id: 10 })).unwrap();
        rejected(&mut history, 8, receipt(10, 12), Response::Ack(Acked { id: 10 }), "twice");
        rejected(&mut history, 200, dequeue(), deliveries(&[(10, 15, 2, "a")]), "after its acknowledgement");
    }

    #[test]
    fn first_deliveries_keep_the_order() {
        let mut history = with_two();
        history.run(4, dequeue(), deliveries(&[(11, 12, 1, "b")])).unwrap();
        rejected(&mut history, 6, dequeue(), deliveries(&[(10, 13, 1, "a")]), "first delivery of 10");
    }

    #[test]
    fn a_delivery_is_one_consumers_until_its_time_is_over() {
        let mut history = with_two();
        history.run(4, dequeue(), deliveries(&[(10, 12, 1, "a")])).unwrap();
        rejected(&mut history, 50, dequeue(), deliveries(&[(10, 14, 2, "a")]), "hidden until");
        rejected(&mut history, 200, dequeue(), deliveries(&[(10, 12, 1, "a")]), "went to operations");
        rejected(&mut history, 200, dequeue(), deliveries(&[(10, 14, 1, "a")]), "delivery 1 by token 12, then 1");
    }

    #[test]
    fn an_old_receipt_is_stale() {
        let mut history = with_two();
        history.run(4, dequeue(), deliveries(&[(10, 12, 1, "a")])).unwrap();
        history.run(200, dequeue(), deliveries(&[(10, 20, 2, "a")])).unwrap();
        rejected(&mut history, 210, receipt(10, 12), Response::Ack(Acked { id: 10 }), "was good after a delivery");
    }

    #[test]
    fn an_ack_by_body_removes_that_body() {
        let mut history = with_two();
        let ack = Ack { queue: "q".into(), which: AckWhich::Body(Bytes::from_static(b"a")), if_token: None };
        rejected(&mut history, 4, ack, Response::Ack(Acked { id: 11 }), "instead of Some(10)");
    }
}

//! Checks that enqueues enter a queue in the order in which they reach a node, whoever leads and whatever is lost.
//!
//! Trine promises this per connection. The check is stricter: all enqueues that one life of a node's process gets for
//! one queue count as one connection's. Enqueues in clients' own sessions are checked apart from others. An enqueue
//! that was handed in more than once has no position in any order.

use std::collections::BTreeMap;

use trine_protocol::{Request, Response};

use super::queue::QueueName;
use super::{Check, Operation, Verdict};
use crate::world::network::NodeIndex;

/// A stream of enqueues: the node, the number of its boot, whether clients use their own sessions, and the queue.
type Stream = (NodeIndex, u64, bool, QueueName);

/// The enqueues that reached nodes, and the message ids that they got.
#[derive(Debug, Default)]
pub(crate) struct OrderChecker {
    handed: u64,
    /// The stream and position of each operation that was handed in once; None if it was handed in again.
    positions: BTreeMap<u64, Option<(Stream, u64)>>,
    /// The ids that were answered, by position in the stream.
    ids: BTreeMap<Stream, BTreeMap<u64, u64>>,
}

impl OrderChecker {
    /// An operation reaches a node.
    pub(crate) fn handed(&mut self, node_index: NodeIndex, boot: u64, in_session: bool, number: u64, queue: QueueName) {
        self.handed += 1;
        let stream = (node_index, boot, in_session, queue);
        let handed = self.handed;
        self.positions.entry(number).and_modify(|known| *known = None).or_insert(Some((stream, handed)));
    }

    /// A client has the verdict of an operation.
    pub(crate) fn ended(&mut self, operation: &Operation, verdict: &Verdict) -> Check {
        let Some(Some((stream, position))) = self.positions.remove(&operation.number) else { return Ok(()) };
        let (Request::Enqueue(enqueue), Verdict::Answered(Response::Enqueue(enqueued))) = (&operation.request, verdict)
        else {
            return Ok(());
        };
        let ids = self.ids.entry(stream).or_default();
        let id = enqueued.id;
        let before = ids.range(..position).next_back().filter(|(_, earlier)| **earlier >= id);
        let after = ids.range(position + 1..).next().filter(|(_, later)| **later <= id);
        if let Some((other, other_id)) = before.or(after) {
            let queue = &enqueue.queue;
            return Err(format!(
                "enqueue {position} of a node to {queue} got id {id}, but its enqueue {other} got {other_id}"
            ));
        }
        ids.insert(position, id);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use trine_primitives::ids::GroupId;
    use trine_protocol::queue::{Enqueue, Enqueued};

    use super::*;

    fn operation(number: u64) -> Operation {
        let request = Enqueue { queue: "q".into(), body: Bytes::new(), ..Enqueue::default() }.into();
        Operation { number, client: 0, group: GroupId(0), request, sent_us: 0, from_us: 0, waiting_us: None }
    }

    fn handed(checker: &mut OrderChecker, boot: u64, number: u64) {
        checker.handed(0, boot, false, number, (GroupId(0), "q".into()));
    }

    fn got(checker: &mut OrderChecker, number: u64, id: u64) -> Check {
        checker.ended(&operation(number), &Verdict::Answered(Response::Enqueue(Enqueued { id, ..Enqueued::default() })))
    }

    #[test]
    fn ids_follow_the_order_in_which_they_were_handed_in_whatever_the_order_of_the_answers() {
        let mut checker = OrderChecker::default();
        (1..=3).for_each(|number| handed(&mut checker, 1, number));
        got(&mut checker, 2, 11).unwrap();
        got(&mut checker, 3, 12).unwrap();
        assert!(got(&mut checker, 1, 13).unwrap_err().contains("enqueue 1 "));
    }

    #[test]
    fn another_life_and_a_second_sending_promise_nothing() {
        let mut checker = OrderChecker::default();
        handed(&mut checker, 1, 1);
        handed(&mut checker, 2, 2);
        handed(&mut checker, 2, 3);
        handed(&mut checker, 2, 3);
        got(&mut checker, 1, 13).unwrap();
        got(&mut checker, 2, 12).unwrap();
        got(&mut checker, 3, 11).unwrap();
    }
}

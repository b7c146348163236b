"""FIFO queues: runs of a group, deduplication, and repeated receives."""

import hashlib

from sqs_case import INVALID, MISSING, Case, bodies, fifo


class Fifo(Case):
    def test_a_receive_takes_a_run_and_holds_its_group_until_all_of_it_is_deleted(self) -> None:
        queue = fifo()
        queue.send_grouped("a1", "b1", "a2", "c1", "b2", "a3")
        run = queue.take(2)
        self.assertEqual(bodies(run), ["a1", "a2"])
        self.assertEqual(bodies(queue.at(2).take()), ["b1", "b2", "c1"])
        queue.delete(run[0])
        self.assertEqual(queue.poll(), [])
        poll = queue.at(3).long_poll(WaitTimeSeconds=20)
        queue.delete(run[1])
        self.assertEqual(bodies(poll.result()), ["a3"])

    def test_a_batch_of_ten_keeps_its_order_over_a_timeout(self) -> None:
        queue = fifo()
        sent = queue.send_grouped(*(f"a{number}" for number in range(10)))
        numbers = [entry["SequenceNumber"] for entry in sorted(sent, key=lambda entry: entry["Id"])]
        self.assertEqual(numbers, sorted(set(numbers), key=int))
        first = queue.take(4, VisibilityTimeout=1)
        self.assertEqual([message["Attributes"]["SequenceNumber"] for message in queue.take()], numbers)
        with self.refused(INVALID, saying="expired"):
            queue.delete(first[0])

    def test_a_released_message_does_not_overtake_an_earlier_one(self) -> None:
        queue = fifo()
        queue.send_grouped("a1", "a2", "a3")
        first, second = queue.take(2)
        queue.hide(second, 0)
        self.assertEqual(queue.poll(), [])
        queue.hide(first, 0)
        self.assertEqual(bodies(queue.take()), ["a1", "a2", "a3"])

    def test_the_first_of_a_run_returns_alone_and_behind_a_new_group(self) -> None:
        queue = fifo()
        queue.send_grouped("a1", "a2", "a3", "b1")
        queue.hide(queue.take(2)[0], 0)
        self.assertEqual(bodies(queue.take()), ["b1", "a1"])

    def test_a_duplicate_is_acknowledged_and_dropped_also_after_a_delete(self) -> None:
        queue, by_content = fifo(), hashlib.sha256(b"a").hexdigest()
        queue.send_grouped("a", "a")
        [message] = queue.take()
        self.assert_has(message["Attributes"], MessageDeduplicationId=by_content, MessageGroupId="a")
        queue.delete(message)
        again = queue.at(2).send("other", MessageGroupId="b", MessageDeduplicationId=by_content)
        self.assert_has(again, MessageId=message["MessageId"], MD5OfMessageBody=hashlib.md5(b"other").hexdigest())
        queue.send("a", MessageGroupId="a", MessageDeduplicationId="own")
        self.assertEqual(bodies(queue.take()), ["a"])

    def test_deduplication_can_be_for_each_group(self) -> None:
        queue, longest = fifo(DeduplicationScope="messageGroup", FifoThroughputLimit="perMessageGroupId"), "\\" * 128
        for group in ["a", longest, "a"]:
            queue.send(group, MessageGroupId=group, MessageDeduplicationId=longest)
        self.assertEqual(
            [(it["Body"], it["Attributes"]["MessageDeduplicationId"]) for it in queue.take()], [("a", longest), (longest, longest)]
        )

    def test_a_send_needs_a_group_and_an_id_and_has_the_delay_of_its_queue(self) -> None:
        queue = fifo(ContentBasedDeduplication="false", DelaySeconds="900")
        with self.refused(MISSING, saying="MessageGroupId"):
            queue.send("m", MessageDeduplicationId="a")
        with self.refused(INVALID, saying="MessageDeduplicationId"):
            queue.send("m", MessageGroupId="a")
        queue.at(2).set(ContentBasedDeduplication="true")
        with self.refused(INVALID, saying="DelaySeconds"):
            queue.send("m", MessageGroupId="a", DelaySeconds=1)
        queue.send("m", MessageGroupId="a", DelaySeconds=0)
        self.assertEqual(queue.counts(), [0, 0, 1])

    def test_a_shorter_delay_lets_no_message_overtake(self) -> None:
        queue = fifo(DelaySeconds="2")
        queue.send_grouped("a1")
        queue.at(2).set(DelaySeconds="0")
        queue.send_grouped("a2")
        self.assertEqual(bodies(queue.take(1)), ["a1"])

    def test_an_attempt_is_repeated_at_any_node_until_a_message_changes(self) -> None:
        queue = fifo()
        self.assertEqual(queue.poll(ReceiveRequestAttemptId="one"), [])
        queue.send_grouped("a1", "a2")
        first = queue.take(ReceiveRequestAttemptId="one")
        self.assertEqual(queue.poll(ReceiveRequestAttemptId="two"), [])
        self.assertEqual(queue.at(2).take(ReceiveRequestAttemptId="one"), first)
        queue.delete(first[0])
        self.assertEqual(queue.poll(ReceiveRequestAttemptId="one"), [])

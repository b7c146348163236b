"""Dead-letter queues and move tasks. Source and target are in different groups."""

import json

from servers import Json, until
from sqs_case import CLUSTER, INVALID, NO_QUEUE, PROTOCOL, Case, Queue, bodies, fifo, standard, text

NOT_FOUND = "ResourceNotFoundException"


class DeadLetters(Case):
    def task(self, dead: Queue, status: str) -> Json:
        def newest() -> Json | None:
            [task] = dead.at(2).sqs.list_message_move_tasks(SourceArn=dead.arn)["Results"]
            return dict(task) if task["Status"] == status else None

        return until(f"a task that is {status}", newest)

    def test_a_dead_letter_keeps_its_id_its_attributes_and_its_past(self) -> None:
        dead = standard(0)
        queue = standard(1, RedrivePolicy=dead.as_target("2"), VisibilityTimeout="0")
        self.assertEqual(json.loads(queue.attributes()["RedrivePolicy"]), json.loads(dead.as_target(2)))
        queue.send("m", MessageAttributes={"try": text("1", "Number")})
        first, _ = queue.take() + queue.take()
        [letter] = queue.lose_to(dead, 1).take()
        past = {**first["Attributes"], "ApproximateReceiveCount": "3", "DeadLetterQueueSourceArn": queue.arn}
        self.assertEqual(letter, {**first, "Attributes": past, "ReceiptHandle": letter["ReceiptHandle"]})
        self.assertEqual(queue.counts(), [0, 0, 0])

    def test_a_fifo_group_goes_on_and_its_dead_letters_keep_their_order_there_and_back(self) -> None:
        dead = fifo(1)
        queue = fifo(2, RedrivePolicy=dead.as_target())
        queue.send_grouped("a1", "a2", "a3", "a4")
        queue.take(3, VisibilityTimeout=0)
        [last] = queue.take()
        self.assert_has(last, Body="a4")
        queue.delete(last)
        self.assertEqual(bodies(queue.lose_to(dead, 3).take(VisibilityTimeout=0)), ["a1", "a2", "a3"])
        self.sqs.start_message_move_task(SourceArn=dead.arn)
        self.task(dead, "COMPLETED")
        self.assertEqual(bodies(queue.take()), ["a1", "a2", "a3"])

    def test_a_message_waits_for_a_dead_letter_queue_that_is_gone(self) -> None:
        dead = standard(2)
        queue = standard(0, RedrivePolicy=dead.as_target())
        dead.delete_queue()
        queue.send("m")
        queue.take(VisibilityTimeout=0)
        until("an explanation", lambda: not queue.poll() and dead.name in str(CLUSTER.v1("queue/explain", queue=queue.name)))
        self.assertEqual(bodies(dead.create().take()), ["m"])

    def test_a_message_that_could_not_move_returns_when_the_policy_goes(self) -> None:
        dead = standard()
        queue = standard(RedrivePolicy=dead.as_target())
        dead.delete_queue()
        queue.send("m")
        queue.take(VisibilityTimeout=0)
        until("its death", lambda: not queue.poll() and queue.counts() == [0, 0, 0])
        queue.set(RedrivePolicy="")
        self.assertEqual(bodies(queue.take()), ["m"])

    def test_a_policy_is_shown_as_it_was_given(self) -> None:
        queue = standard()
        for policy in [standard().as_target().replace(":000000000000:", ":123456789012:"), queue.as_target()]:
            queue.set(RedrivePolicy=policy)
            self.assertEqual(json.loads(queue.attributes()["RedrivePolicy"]), json.loads(policy))

    def test_policies_are_checked_listed_and_removed(self) -> None:
        dead, closed = standard(), standard(RedriveAllowPolicy='{"redrivePermission": "denyAll"}')
        self.assertEqual(dead.list_dead_letter_source_queues().get("queueUrls"), [] if PROTOCOL == "json" else None)
        sources = [standard(group, RedrivePolicy=dead.as_target()) for group in (2, 1, 0, 1)]
        for policy in [
            "{",
            "{}",
            dead.as_target(0),
            dead.as_target(1_001),
            Queue("none").as_target(),
            fifo().as_target(),
            closed.as_target(),
        ]:
            with self.subTest(policy), self.refused(INVALID, saying="RedrivePolicy"):
                sources[0].set(RedrivePolicy=policy)
        sources[3].set(RedrivePolicy="")
        self.assertNotIn("RedrivePolicy", sources[3].attributes())
        pages = self.sqs.get_paginator("list_dead_letter_source_queues").paginate(QueueUrl=dead.url, MaxResults=2)
        self.assertEqual([page["queueUrls"] for page in pages], [[sources[0].url, sources[1].url], [sources[2].url]])

    def test_a_task_moves_each_message_back_to_its_source_with_a_new_count(self) -> None:
        dead = standard(0)
        sources = [standard(group, RedrivePolicy=dead.as_target()) for group in (1, 2)]
        for count, queue in enumerate(sources, 1):
            queue.send(queue.name)
            queue.take(VisibilityTimeout=0)
            queue.lose_to(dead, count)
        self.sqs.start_message_move_task(SourceArn=dead.arn)
        self.assert_has(
            self.task(dead, "COMPLETED"), ApproximateNumberOfMessagesMoved=2, ApproximateNumberOfMessagesToMove=2, TaskHandle=None
        )
        self.assertEqual(dead.counts(), [0, 0, 0])
        for queue in sources:
            self.assertEqual([(it["Body"], it["Attributes"]["ApproximateReceiveCount"]) for it in queue.take()], [(queue.name, "1")])

    def test_a_slow_task_runs_alone_is_cancelled_and_fails_without_its_target(self) -> None:
        dead, target = standard(1), standard(2)
        slow = {"SourceArn": dead.arn, "DestinationArn": target.arn, "MaxNumberOfMessagesPerSecond": 1}
        with self.refused(INVALID, saying="dead-letter queue"):
            self.sqs.start_message_move_task(**slow)
        standard(RedrivePolicy=dead.as_target())
        for _ in range(20):
            dead.send_grouped(*"0123456789")
        handle = self.sqs.start_message_move_task(**slow)["TaskHandle"]
        self.assert_has(self.task(dead, "RUNNING"), TaskHandle=handle, **slow)
        with self.refused(INVALID):
            self.sqs.start_message_move_task(**slow)
        until("a moved message", lambda: target.counts()[0])
        dead.at(3).sqs.cancel_message_move_task(TaskHandle=handle)
        moved = self.task(dead, "CANCELLED")["ApproximateNumberOfMessagesMoved"]
        self.assertEqual((dead.counts()[0], target.counts()[0]), (200 - moved, moved))
        with self.refused(NOT_FOUND, 404):
            self.sqs.cancel_message_move_task(TaskHandle=handle)
        self.sqs.start_message_move_task(**slow)
        target.delete_queue()
        self.assert_has(self.task(dead, "FAILED"), FailureReason=NO_QUEUE)
        with self.refused(NOT_FOUND, 404):
            self.sqs.start_message_move_task(**slow)
        listed = self.sqs.list_message_move_tasks(SourceArn=dead.arn, MaxResults=10)["Results"]
        self.assertEqual([task["Status"] for task in listed], ["FAILED", "CANCELLED"])

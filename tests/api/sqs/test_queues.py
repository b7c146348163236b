"""Queues as a whole: names, settings, tags, lists, purges and deletions."""

import json
import time

import trine.sync
from servers import CLIENT, NODES, Json
from sqs_case import CLUSTER, INVALID, NO_QUEUE, PREFIX, Case, Queue, bodies, client, fifo, new_name, numbered, standard, text

RANGES = {
    "VisibilityTimeout": (0, 43_200),
    "DelaySeconds": (0, 900),
    "MaximumMessageSize": (1_024, 1_048_576),
    "MessageRetentionPeriod": (60, 1_209_600),
    "ReceiveMessageWaitTimeSeconds": (0, 20),
}


class Queues(Case):
    def test_a_new_queue_has_the_defaults_and_a_url_at_every_node(self) -> None:
        queue, before = Queue(new_name()), time.time()
        self.assertEqual(self.sqs.create_queue(QueueName=queue.name)["QueueUrl"], queue.url)
        for node in NODES:
            self.assertEqual(client(node).get_queue_url(QueueName=queue.name)["QueueUrl"], queue.at(node).url)
        shown = queue.attributes()
        self.assertEqual([shown[name] for name in RANGES], ["30", "0", "1048576", "345600", "0"])
        self.assert_has(shown, FifoQueue=None, RedrivePolicy=None, LastModifiedTimestamp=shown["CreatedTimestamp"])
        self.assertAlmostEqual(int(shown["CreatedTimestamp"]), before, delta=600)
        self.assertEqual(queue.get_queue_attributes(AttributeNames=["QueueArn"])["Attributes"], {"QueueArn": queue.arn})
        self.assertNotIn("Attributes", queue.get_queue_attributes())

    def test_a_second_creation_fails_only_for_a_named_attribute_that_differs(self) -> None:
        queue = standard(DelaySeconds="5")
        queue.at(2).create(DelaySeconds="5").create()
        with self.assertRaises(self.sqs.exceptions.QueueNameExists):
            queue.create(DelaySeconds="6")
        self.assert_has(queue.attributes(), DelaySeconds="5")

    def test_a_second_creation_compares_tags_and_sets_the_retention_that_it_names(self) -> None:
        name = new_name()
        for tags in ({"a": "1"}, {"a": "1"}, {}):
            self.sqs.create_queue(QueueName=name, tags=tags)
        with self.refused("QueueAlreadyExists", saying="tags"):
            self.sqs.create_queue(QueueName=name, tags={"a": "2"})
        self.sqs.create_queue(QueueName=name, Attributes={"MessageRetentionPeriod": "345600"})
        self.assertEqual(CLUSTER.v1("queue/show", queue=name)["policy"]["age_ms_max"], 345_600_000)

    def test_names_are_checked(self) -> None:
        self.assertEqual(Queue("A-_9" * 20).create().counts(), [0, 0, 0])
        for name in ["", "a" * 81, "a b", "a/b", "a.b", "ä", "{a}", "plain.fifo"]:
            with self.subTest(name), self.refused(INVALID):
                self.sqs.create_queue(QueueName=name)
        with self.refused(INVALID):
            standard(FifoQueue="true")

    def test_settings_have_ranges_and_change_one_by_one(self) -> None:
        queue = standard()
        for name, (least, most) in RANGES.items():
            for value in (str(least), str(most)):
                queue.set(**{name: value})
                self.assertEqual(queue.at(2).attributes()[name], value)
            for value in (str(least - 1), str(most + 1), "soon"):
                with self.subTest(name, value=value), self.refused("InvalidAttributeValue", saying=f"{least} to {most}"):
                    queue.set(**{name: value})
        self.assert_has(queue.attributes(), **{name: str(most) for name, (_, most) in RANGES.items()})
        for name in ["Colour", "QueueArn", "ContentBasedDeduplication"]:
            with self.subTest(name), self.refused("InvalidAttributeName"):
                queue.set(**{name: "true"})
        with self.refused("InvalidAttributeName"):
            queue.get_queue_attributes(AttributeNames=["Colour"])

    def test_only_an_empty_policy_is_stored_and_permissions_are_refused(self) -> None:
        queue = standard(Policy='{"Statement": []}')
        self.assertEqual(json.loads(queue.attributes()["Policy"]), {"Statement": []})
        with self.refused("InvalidAttributeValue", saying="access file"):
            queue.set(Policy='{"Statement": [{"Effect": "Deny", "Principal": "*", "Action": "sqs:*"}]}')
        queue.set(Policy="")
        self.assertNotIn("Policy", queue.attributes())
        with self.refused(f"{PREFIX}UnsupportedOperation"):
            queue.add_permission(Label="all", AWSAccountIds=["1" * 12], Actions=["*"])
        with self.refused(f"{PREFIX}UnsupportedOperation"):
            queue.remove_permission(Label="all")

    def test_settings_that_change_through_another_node_hold_at_once(self) -> None:
        queue, large = standard(), "x" * 1_025
        queue.send(large)
        queue.at(2).set(MaximumMessageSize="1024")
        with self.refused(INVALID):
            queue.send(large)
        queue.at(3).set(MaximumMessageSize="2048", DelaySeconds="900")
        queue.send(large)
        queue.at(2).set(VisibilityTimeout="0")
        queue.take()
        self.assertEqual(queue.counts(), [1, 0, 1])

    def test_tags_are_added_replaced_and_removed(self) -> None:
        queue = Queue(new_name())
        self.sqs.create_queue(QueueName=queue.name, tags={"team": "a", "old": "b"})
        queue.at(2).tag_queue(Tags={"team": "<ü>", "empty": ""})
        queue.at(3).untag_queue(TagKeys=["old", "unknown"])
        self.assertEqual(queue.list_queue_tags()["Tags"], {"team": "<ü>", "empty": ""})
        queue.untag_queue(TagKeys=["team", "empty"])
        self.assertNotIn("Tags", queue.list_queue_tags())
        largest = {f"{number:0128}": "v" * 256 for number in range(50)}
        queue.tag_queue(Tags=largest)
        with self.refused(INVALID):
            queue.tag_queue(Tags={"one": "more"})
        self.assertEqual(queue.list_queue_tags()["Tags"], largest)

    def test_lists_merge_all_groups_and_hide_what_sqs_cannot_use(self) -> None:
        urls = [Queue(f"list{number or ''}").create().url for number in range(8)]
        CLUSTER.v1("queue/declare", queue="list-parts", policy={"partitions": 2})
        CLUSTER.v1("queue/declare", queue="list:colon", policy={})
        CLUSTER.v1("queue/send", queue="list-undeclared", body={"text": "m"})
        pages = self.sqs.get_paginator("list_queues").paginate(QueueNamePrefix="list", MaxResults=4)
        self.assertEqual([page["QueueUrls"] for page in pages], [urls[:4], urls[4:]])
        self.assertLessEqual(set(urls), set(self.sqs.list_queues()["QueueUrls"]))
        self.assertNotIn("QueueUrls", self.sqs.list_queues(QueueNamePrefix="List"))

    def test_no_action_brings_a_deleted_queue_back(self) -> None:
        queue = standard()
        queue.send("m")
        handle = {"ReceiptHandle": queue.take()[0]["ReceiptHandle"]}
        queue.at(2).delete_queue()
        requests: dict[str, Json] = {
            "send_message": {"MessageBody": "m"},
            "send_message_batch": {"Entries": numbered([{"MessageBody": "m"}])},
            "delete_message": handle,
            "change_message_visibility": {**handle, "VisibilityTimeout": 1},
            "set_queue_attributes": {"Attributes": {"DelaySeconds": "1"}},
            "tag_queue": {"Tags": {"a": "b"}},
            "untag_queue": {"TagKeys": ["a"]},
        }
        for action in [*requests, "take", "attributes", "list_queue_tags", "list_dead_letter_source_queues", "purge_queue", "delete_queue"]:
            with self.subTest(action), self.refused(NO_QUEUE):
                getattr(queue, action)(**requests.get(action, {}))
        with self.assertRaises(self.sqs.exceptions.QueueDoesNotExist):
            self.sqs.get_queue_url(QueueName=queue.name)

    def test_a_purge_takes_messages_of_every_state_and_keeps_the_settings(self) -> None:
        queue = standard(DelaySeconds="900")
        queue.send_message_batch(Entries=numbered([{"MessageBody": "old", "DelaySeconds": delay} for delay in (0, 0, 900)]))
        queue.take(1)
        self.assertEqual(queue.counts(), [1, 1, 1])
        queue.at(2).purge_queue()
        queue.send("new")
        self.assertEqual(queue.counts(), [0, 0, 1])

    def test_a_purged_or_recreated_queue_forgets_duplicates_and_handles(self) -> None:
        queue = fifo()
        queue.send_grouped("a")
        [old] = queue.take()
        for clear in (queue.at(2).purge_queue, queue.at(3).delete_queue):
            clear()
            queue.at(3).create()
            queue.send_grouped("a")
            self.assertNotEqual(queue.take()[0]["MessageId"], old["MessageId"])
            queue.delete(old)
            self.assertEqual(queue.counts(), [0, 1, 0])

    def test_an_old_long_poll_takes_nothing_from_a_recreated_queue(self) -> None:
        queue = standard()
        poll = queue.at(2).long_poll(WaitTimeSeconds=20)
        queue.delete_queue()
        queue.create().send("new")
        self.assertTrue(NO_QUEUE in str(poll.exception()) or poll.result() == [])
        self.assertEqual(bodies(queue.take()), ["new"])

    def test_a_message_goes_to_a_native_client_and_back_with_its_attributes(self) -> None:
        queue = standard()
        attributes = {"lang": text("de"), "price": text("1.5", "Number.euro"), "raw": {"DataType": "Binary", "BinaryValue": b"\0\xff"}}
        queue.send("Grüße", MessageAttributes=attributes)
        with trine.sync.connect(CLUSTER.address(CLIENT, 2)) as connected:
            native = connected.queue(queue.name)
            job = native.get(wait=30)
            assert job
            self.assertEqual(job.body, "Grüße".encode())
            self.assert_has(dict(job.headers), lang="de", price="1.5", raw="AP8=")
            native.send(job.body, headers={**job.headers, "by": "native"})
            native.send(b"\xff\0")
            job.ack()
        back, binary = queue.at(3).take()
        self.assert_has(back, Body="Grüße", MessageAttributes={**attributes, "by": text("native")})
        self.assert_has(binary, Body="/wA=", MessageAttributes={"trine.encoding": text("base64")})

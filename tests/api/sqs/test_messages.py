"""Messages of standard queues. boto3 checks no MD5, so these tests compute it."""

import hashlib
import random
import time
import uuid

from servers import NODES, Json
from sqs_case import INVALID, MIB, MISSING, PREFIX, Case, bodies, failures, numbered, standard, text


def md5(body: str) -> str:
    return hashlib.md5(body.encode()).hexdigest()


def digest(attributes: Json) -> str | None:
    def framed(data: bytes) -> bytes:
        return len(data).to_bytes(4, "big") + data

    whole = b""
    for name, value in sorted(attributes.items()):
        whole += framed(name.encode()) + framed(value["DataType"].encode())
        whole += b"\2" + framed(value["BinaryValue"]) if "BinaryValue" in value else b"\1" + framed(value["StringValue"].encode())
    return hashlib.md5(whole).hexdigest() if attributes else None


def binary(value: bytes) -> Json:
    return {"DataType": "Binary", "BinaryValue": value}


class Messages(Case):
    def test_bodies_arrive_unchanged_with_their_md5(self) -> None:
        queue = standard()
        for body in [" ", "a+b %20&c=d", '<a b="c">&amp;\']]>', "\r\n\r\t\n", "ü漢🦀\u0085\u2028\ufffd", "null"]:
            sent = queue.send(body)
            self.assert_has(sent, MD5OfMessageBody=md5(body), MD5OfMessageAttributes=None, SequenceNumber=None)
            [message] = queue.at(2).take()
            self.assert_has(
                message, Body=body, MD5OfBody=md5(body), MessageId=str(uuid.UUID(sent["MessageId"])), MD5OfMessageAttributes=None
            )
            queue.at(3).delete(message)
        self.assertEqual(queue.counts(), [0, 0, 0])

    def test_a_receive_hashes_the_attributes_that_it_asks_for(self) -> None:
        queue = standard(VisibilityTimeout="0")
        given = {"Z": text("é\r"), "a.one": text("-1.5", "Number.float"), "a.two": binary(bytes(range(256))), "b": text("x", "String.mine")}
        self.assert_has(queue.send("m", MessageAttributes=given), MD5OfMessageAttributes=digest(given))
        every = " ".join(given)
        for asked, names in {"All": every, "*": every, ".*": every, "a.*": "a.one a.two", "b Z": "Z b", "z": "", "": ""}.items():
            [message] = queue.take(MessageAttributeNames=asked.split())
            expected = {name: given[name] for name in names.split()}
            with self.subTest(asked):
                self.assert_has(message, MessageAttributes=expected or None, MD5OfMessageAttributes=digest(expected))
        self.assert_has(queue.send("m", MessageAttributes={"Foo": text("Bar")}), MD5OfMessageAttributes="ae7155c6026991b6d54b11589678bf9c")

    def test_system_attributes_count_receives_and_keep_their_timestamps(self) -> None:
        queue, trace = standard(), {"AWSTraceHeader": text("Root=1-5759e988-bd862e3fe1be46a994272793")}
        before = int(time.time() * 1_000)
        self.assert_has(queue.send("m", MessageSystemAttributes=trace), MD5OfMessageSystemAttributes=digest(trace))
        first = queue.take(VisibilityTimeout=0)[0]["Attributes"]
        self.assert_has(first, ApproximateReceiveCount="1", AWSTraceHeader=trace["AWSTraceHeader"]["StringValue"], SenderId="000000000000")
        self.assertTrue(before <= int(first["SentTimestamp"]) <= int(first["ApproximateFirstReceiveTimestamp"]) < before + 600_000, first)
        self.assertEqual(queue.at(2).take(VisibilityTimeout=0)[0]["Attributes"], {**first, "ApproximateReceiveCount": "2"})
        self.assertEqual(list(queue.take(VisibilityTimeout=0, AttributeNames=["SentTimestamp"])[0]["Attributes"]), ["SentTimestamp"])
        self.assertNotIn("Attributes", queue.take(AttributeNames=[])[0])

    def test_a_mebibyte_fits_in_the_body_or_an_attribute_also_as_a_dead_letter(self) -> None:
        dead = standard(2)
        queue = standard(1, RedrivePolicy=dead.as_target())
        largest = {"a": binary(random.Random(1).randbytes(MIB - len("m" + "a" + "Binary")))}
        for body, attributes in [("<é." * (MIB // 4), {}), ("m", largest)]:
            with self.refused(INVALID):
                queue.send(f"{body}+", MessageAttributes=attributes)
            sent = queue.send(body, MessageAttributes=attributes)
            [first] = queue.take(VisibilityTimeout=0)
            for message in (first, *queue.lose_to(dead, 1).take()):
                self.assertEqual((md5(message["Body"]), digest(message.get("MessageAttributes", {}))), (md5(body), digest(attributes)))
                self.assert_has(message, MessageId=sent["MessageId"], MD5OfBody=md5(body), MD5OfMessageAttributes=digest(attributes))

    def test_a_batch_has_a_mebibyte_in_all(self) -> None:
        queue, half = standard(), "x" * (MIB // 2)
        with self.refused(f"{PREFIX}BatchRequestTooLong"):
            queue.send_grouped(half, half, "x")
        queue.send_grouped(half, half)
        self.assertEqual(queue.counts(), [2, 0, 0])

    def test_bad_messages_and_receives_are_refused(self) -> None:
        queue, ten = standard(), {f"{number:a>256}": text("1", "Number") for number in range(10)}
        for body, code in [("", MISSING), ("a\0", "InvalidMessageContents"), ("\uffff", "InvalidMessageContents")]:
            with self.subTest(body), self.refused(code):
                queue.send(body)
        names = [{name: text("v")} for name in ["AWS.a", "amazon.a", ".a", "a.", "a..b", "a b", "sqs:sender", "a" * 257]]
        values = [{"a": value} for value in [text(""), text("\0"), text("one", "Number"), text("v", "Text"), text("v", "Binary")]]
        requests: list[Json] = [{"MessageAttributes": attributes} for attributes in [*names, *values, {**ten, "more": text("v")}]]
        requests += [{"DelaySeconds": -1}, {"DelaySeconds": 901}, {"MessageDeduplicationId": "a"}, {"MessageGroupId": "g" * 129}]
        for request in requests:
            with self.subTest(request), self.refused(INVALID):
                queue.send("m", **request)
        for name, numbers in {"MaxNumberOfMessages": (0, 11), "WaitTimeSeconds": (-1, 21), "VisibilityTimeout": (-1, 43_201)}.items():
            for number in numbers:
                with self.subTest(name), self.refused(INVALID, saying=name):
                    queue.poll(**{name: number})
        queue.send("m", MessageAttributes=ten)
        self.assertEqual([message["MessageAttributes"] for message in queue.take()], [ten])

    def test_a_malformed_batch_fails_as_a_whole(self) -> None:
        queue, handle = standard(), {"ReceiptHandle": "h"}
        faults = {
            "EmptyBatchRequest": "",
            "TooManyEntriesInBatchRequest": "abcdefghijk",
            "BatchEntryIdsNotDistinct": "aba",
            "InvalidBatchEntryId": "a.",
        }
        for action, entry in {"send_message": {"MessageBody": "m"}, "delete_message": handle, "change_message_visibility": handle}.items():
            for code, ids in faults.items():
                with self.subTest(action, code=code), self.refused(PREFIX + code):
                    getattr(queue, f"{action}_batch")(Entries=[{"Id": letter, **entry} for letter in ids])
        self.assertEqual(queue.counts(), [0, 0, 0])

    def test_a_bad_entry_fails_alone(self) -> None:
        queue = standard()
        sent = queue.send_message_batch(Entries=numbered([{"MessageBody": body} for body in "a\0b"]))
        self.assertEqual(failures(sent), {"1": "InvalidMessageContents"})
        self.assertEqual({entry["Id"]: entry["MD5OfMessageBody"] for entry in sent["Successful"]}, {"0": md5("a"), "2": md5("b")})
        entries = numbered([{"ReceiptHandle": "garbage"}, *({"ReceiptHandle": message["ReceiptHandle"]} for message in queue.take())])
        changed = queue.change_message_visibility_batch(Entries=[{**it, "VisibilityTimeout": 600 * (it["Id"] == "2")} for it in entries])
        self.assertEqual(queue.counts(), [1, 1, 0])
        for answer in (changed, queue.delete_message_batch(Entries=entries)):
            self.assertEqual((failures(answer), answer["Successful"]), ({"0": "ReceiptHandleIsInvalid"}, [{"Id": "1"}, {"Id": "2"}]))
        self.assertEqual(queue.counts(), [0, 0, 0])

    def test_an_old_handle_changes_the_newest_delivery(self) -> None:
        queue = standard()
        queue.send("m")
        old, _ = queue.take(VisibilityTimeout=0) + queue.take(VisibilityTimeout=600)
        queue.hide(old, 0)
        self.assertEqual(queue.counts(), [1, 0, 0])

    def test_a_handle_works_until_its_message_is_deleted(self) -> None:
        queue, other = standard(VisibilityTimeout="1"), standard()
        queue.send("m")
        [old] = queue.take()
        queue.await_counts(1, 0, 0)
        queue.hide(old, 600)
        self.assertEqual((queue.poll(), queue.counts()), ([], [0, 1, 0]))
        queue.hide(old, 0)
        [new] = queue.take(VisibilityTimeout=43_200)
        with self.refused("ReceiptHandleIsInvalid"):
            other.delete(new)
        self.assertEqual(queue.counts(), [0, 1, 0])
        queue.delete(old)
        self.assertEqual(queue.counts(), [0, 0, 0])
        queue.delete(new)
        with self.refused(INVALID):
            queue.hide(new, 1)

    def test_the_delay_of_a_message_overrides_that_of_its_queue(self) -> None:
        queue = standard(DelaySeconds="900")
        queue.send("late")
        queue.send("now", DelaySeconds=0)
        self.assertEqual(bodies(queue.take()), ["now"])
        before = time.monotonic()
        queue.send("soon", DelaySeconds=1)
        self.assertEqual(bodies(queue.take()), ["soon"])
        self.assertGreater(time.monotonic() - before, 0.5)

    def test_a_send_wakes_a_long_poll_at_every_node_also_after_a_change(self) -> None:
        queue = standard(ReceiveMessageWaitTimeSeconds="20")
        self.assertNotIn("Messages", queue.receive_message(WaitTimeSeconds=0))
        for node in NODES:
            poll = queue.at(node).long_poll()
            queue.set(MaximumMessageSize=str(2_000 + node))
            queue.send(str(node))
            self.assertEqual(bodies(poll.result()), [str(node)])

    def test_groups_of_a_standard_queue_take_turns_and_never_block(self) -> None:
        queue, quiet = standard(), "q" * 128
        queue.send_grouped(*["noisy"] * 10)
        queue.send("quiet", MessageGroupId=quiet)
        self.assertCountEqual([queue.take(1)[0]["Attributes"]["MessageGroupId"] for _ in range(3)], ["n", "n", quiet])

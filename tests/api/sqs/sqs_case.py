"""The base of the tests with boto3. All tests of a process share one cluster.

TRINE names the binary, TRINE_PORT_OFFSET moves its ports, and SQS_PROTOCOL says what this boto3 has to speak.
"""

import atexit
import contextlib
import functools
import itertools
import json
import os
import unittest
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

import boto3  # type: ignore[import-untyped]
from botocore.config import Config  # type: ignore[import-untyped]
from botocore.exceptions import ClientError  # type: ignore[import-untyped]
from servers import SQS, Cluster, Json, until
from trine.placement import Ring

CLUSTER = Cluster(os.environ["TRINE"], int(os.environ["TRINE_PORT_OFFSET"]))
PROTOCOL = os.environ.get("SQS_PROTOCOL", "json")
PREFIX = "AWS.SimpleQueueService."
NO_QUEUE, INVALID, MISSING = f"{PREFIX}NonExistentQueue", "InvalidParameterValue", "MissingParameter"
MIB = 1024 * 1024
NUMBERS = itertools.count()

# Neither this process nor its children may reach AWS, or use the developer's account.
for variable in [name for name in os.environ if name.startswith(("AWS_", "CELERY_")) or name.lower().endswith("_proxy")]:
    del os.environ[variable]
os.environ.update(
    AWS_ENDPOINT_URL=f"http://{CLUSTER.address(SQS, 1)}",
    AWS_ACCESS_KEY_ID="test",
    AWS_SECRET_ACCESS_KEY="test",
    AWS_DEFAULT_REGION="eu-west-1",
    AWS_EC2_METADATA_DISABLED="true",
    AWS_CONFIG_FILE=os.devnull,
    AWS_SHARED_CREDENTIALS_FILE=os.devnull,
)


@functools.cache
def start() -> None:
    stack = contextlib.ExitStack()
    atexit.register(stack.close)
    stack.enter_context(CLUSTER.running())


@functools.cache
def client(node: int, retries: int = 8) -> Any:
    """Leaves all validation to the node."""
    config = Config(parameter_validation=False, retries={"max_attempts": retries})
    made = boto3.client("sqs", endpoint_url=f"http://{CLUSTER.address(SQS, node)}", config=config)
    assert made.meta.service_model.protocol == PROTOCOL, f"boto3 {boto3.__version__} does not speak {PROTOCOL}: run .ci/python"
    return made


def new_name(group: int | None = None, suffix: str = "") -> str:
    names = (f"q{number:04}{suffix}" for number in NUMBERS)
    return next(name for name in names if group in (None, Ring(3).group("queue", name)))


def bodies(messages: list[Json]) -> list[str]:
    return [message["Body"] for message in messages]


def text(value: str, kind: str = "String") -> Json:
    return {"DataType": kind, "StringValue": value}


def numbered(entries: list[Json]) -> list[Json]:
    return [{"Id": str(number), **entry} for number, entry in enumerate(entries)]


def failures(answer: Json) -> dict[str, str]:
    assert all(entry["SenderFault"] and entry["Message"] for entry in answer.get("Failed", [])), answer
    return {entry["Id"]: entry["Code"] for entry in answer.get("Failed", [])}


class Queue:
    """Has each action of boto3, with the queue's URL filled in."""

    def __init__(self, name: str, node: int = 1) -> None:
        self.name, self.sqs = name, client(node)
        self.url, self.arn = f"http://{CLUSTER.address(SQS, node)}/000000000000/{name}", f"arn:aws:sqs:eu-west-1:000000000000:{name}"

    def __getattr__(self, action: str) -> Any:
        return functools.partial(getattr(self.sqs, action), QueueUrl=self.url)

    def at(self, node: int) -> "Queue":
        return Queue(self.name, node)

    def create(self, **attributes: str) -> "Queue":
        """No delivery times out unless a test asks for that."""
        kind = {"FifoQueue": "true", "ContentBasedDeduplication": "true"} if self.name.endswith(".fifo") else {}
        self.sqs.create_queue(QueueName=self.name, Attributes={"VisibilityTimeout": "3600", **kind, **attributes})
        return self

    def set(self, **attributes: str) -> None:
        self.set_queue_attributes(Attributes=attributes)

    def attributes(self) -> Json:
        return dict(self.get_queue_attributes(AttributeNames=["All"])["Attributes"])

    def counts(self) -> list[int]:
        """Visible, in flight and delayed."""
        attributes = self.attributes()
        return [int(attributes[f"ApproximateNumberOfMessages{kind}"]) for kind in ("", "NotVisible", "Delayed")]

    def send(self, body: str, **more: object) -> Json:
        return dict(self.send_message(MessageBody=body, **more))

    def send_grouped(self, *texts: str) -> list[Json]:
        """The first letter of a body is its group."""
        answer = self.send_message_batch(Entries=numbered([{"MessageBody": body, "MessageGroupId": body[0]} for body in texts]))
        assert not failures(answer), answer
        return list(answer["Successful"])

    def poll(self, count: int = 10, **more: object) -> list[Json]:
        request = {"MaxNumberOfMessages": count, "AttributeNames": ["All"], "MessageAttributeNames": ["All"], **more}
        return list(self.receive_message(**request).get("Messages", []))

    def take(self, count: int = 10, **more: object) -> list[Json]:
        """The first answer with messages. Any receive is empty during an election."""
        return until(f"a message in {self.name}", lambda: self.poll(count, WaitTimeSeconds=5, **more))

    def delete(self, *messages: Json) -> None:
        for message in messages:
            self.delete_message(ReceiptHandle=message["ReceiptHandle"])

    def hide(self, message: Json, seconds: int) -> None:
        self.change_message_visibility(ReceiptHandle=message["ReceiptHandle"], VisibilityTimeout=seconds)

    def await_counts(self, *counts: int) -> None:
        until(f"{counts} messages in {self.name}", lambda: self.counts() == list(counts))

    def await_polls(self, count: int) -> None:
        until(f"{count} waiting receives", lambda: CLUSTER.v1("queue/show", queue=self.name)["waiting"] == count)

    def long_poll(self, **more: Any) -> Future[list[Json]]:
        """Returns when the receive waits."""
        future = ThreadPoolExecutor(1).submit(self.poll, **more)
        self.await_polls(1)
        return future

    def lose_to(self, dead: "Queue", count: int) -> "Queue":
        """Receives nothing, until so many dead letters are visible."""

        def have_moved() -> bool:
            assert not self.poll(), "a message is delivered once too often"
            return dead.counts()[0] == count

        until(f"{count} dead letters", have_moved)
        return dead

    def as_target(self, count: int | str = 1) -> str:
        return json.dumps({"deadLetterTargetArn": self.arn, "maxReceiveCount": count})


def standard(group: int | None = None, /, **attributes: str) -> Queue:
    return Queue(new_name(group)).create(**attributes)


def fifo(group: int | None = None, /, **attributes: str) -> Queue:
    return Queue(new_name(group, ".fifo")).create(**attributes)


class Case(unittest.TestCase):
    maxDiff = None

    def setUp(self) -> None:
        start()
        self.sqs = client(1)

    @contextlib.contextmanager
    def refused(self, code: str, status: int = 400, saying: str = ".") -> Iterator[None]:
        with self.assertRaises(ClientError) as caught:
            yield
        error, head = caught.exception.response["Error"], caught.exception.response["ResponseMetadata"]
        self.assertEqual((error["Code"], head["HTTPStatusCode"]), (code, status), error)
        self.assertRegex(error["Message"], saying)
        self.assertTrue(head["RequestId"])

    def assert_has(self, found: Json, **expected: object) -> None:
        self.assertEqual({name: found.get(name) for name in expected}, expected)

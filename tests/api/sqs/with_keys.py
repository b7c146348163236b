"""Access keys and certificates, with the signatures of boto3. Each test has a node of its own."""

import contextlib
import json
import os
import ssl
import subprocess
import tempfile
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import boto3  # type: ignore[import-untyped]
from botocore import UNSIGNED  # type: ignore[import-untyped]
from botocore.config import Config  # type: ignore[import-untyped]
from servers import CLIENT, SQS, TIED, until
from sqs_case import CLUSTER, MIB, PROTOCOL, Case, bodies

ACCESS = """
[identity.billing]
may = ["queue:* invoices", "queue:* payments", "queue:manage salaries"]
[identity.small]
may = ["queue:* invoices"]
connections_max = 1
bytes_max = 100_000
[identity.anyone]
may = ["queue:look invoices"]
"""


def trine(line: str) -> str:
    environment = {"TRINE_ENDPOINTS": CLUSTER.address(CLIENT, 1)}
    return subprocess.run([CLUSTER.trine, *line.split()], env=environment, capture_output=True, text=True, check=True).stdout


def log() -> str:
    return Path("trine-data/node1/log").read_text()


class Keys(Case):
    def setUp(self) -> None:
        self.enterContext(contextlib.chdir(self.enterContext(tempfile.TemporaryDirectory())))
        Path("access").write_text(ACCESS)
        lines = [trine(f"access key {name}") for name in ("billing", "small")]
        Path("keys").touch(0o600)
        Path("keys").write_text("".join(lines))
        self.billing, self.small = (line.split()[1:] for line in lines)

    def up(self, flags: str = "", ca_file: str | None = None) -> None:
        line = f"up --nodes 1 --port-offset {CLUSTER.offset} --access access --access-keys keys --log debug {flags}"
        process = self.enterContext(subprocess.Popen([*TIED, CLUSTER.trine, *line.split()], stdout=subprocess.PIPE, text=True))
        self.addCleanup(process.terminate)
        self.endpoint = next(line.split()[1] for line in process.stdout or [] if line.startswith("  SQS "))
        self.ca_file = ca_file
        self.sqs = self.client(*self.billing)
        self.url = self.sqs.create_queue(QueueName="invoices")["QueueUrl"]

    def client(self, key: str, secret: str, **config: object) -> Any:
        keys = {"aws_access_key_id": key, "aws_secret_access_key": secret}
        made = boto3.client("sqs", endpoint_url=self.endpoint, verify=self.ca_file, config=Config(**config), **keys)
        self.addCleanup(made.close)
        return made

    def test_a_key_has_the_permissions_of_its_identity_where_tls_is_required(self) -> None:
        self.up("--secure", "trine-data/tls/client.pem")
        self.assertRegex(":".join(self.billing), r"^\w+:[\w-]+$")
        self.assertRegex(self.url, "^https://")
        with self.refused("AccessDenied", 403, "'billing' may not"):
            self.sqs.create_queue(QueueName="orders")
        unsigned = self.client("none", "none", signature_version=UNSIGNED)
        self.assertEqual(unsigned.list_queues()["QueueUrls"], [self.url])
        for client, code in [
            (unsigned, "AccessDenied"),
            (self.client("UNKNOWN", self.billing[1]), "InvalidClientTokenId"),
            (self.client(self.billing[0], self.small[1]), "SignatureDoesNotMatch"),
        ]:
            with self.refused(code, 403):
                client.send_message(QueueUrl=self.url, MessageBody="x" * MIB)
        message = {"QueueUrl": self.url, "MessageBody": "ö +~*/&="}
        # A URL has no room for the header and the body of the JSON protocol.
        if PROTOCOL == "query":
            url = self.sqs.generate_presigned_url("send_message", message, HttpMethod="GET")
            urllib.request.urlopen(url, context=ssl.create_default_context(cafile=self.ca_file)).close()
        else:
            self.sqs.send_message(**message)
        received = self.sqs.receive_message(QueueUrl=self.url, MaxNumberOfMessages=10)
        self.assertEqual(bodies(received["Messages"]), [message["MessageBody"]])

    def test_no_move_reads_or_writes_beyond_the_permissions_of_its_identity(self) -> None:
        self.up("--sqs-account 123456789012")
        self.assertIn("/123456789012/", self.url)
        arn, small = "arn:aws:sqs:us-east-1:123456789012:invoices", self.client(*self.small)
        attributes = {"RedrivePolicy": json.dumps({"deadLetterTargetArn": arn, "maxReceiveCount": 1})}
        with self.refused("AccessDenied", 403, "queue:take 'salaries'"):
            self.sqs.create_queue(QueueName="salaries", Attributes=attributes)
        payments = self.sqs.create_queue(QueueName="payments", Attributes=attributes)["QueueUrl"]
        self.sqs.send_message(QueueUrl=payments, MessageBody="m")
        sources = [sqs.list_dead_letter_source_queues(QueueUrl=self.url).get("queueUrls", []) for sqs in (self.sqs, small)]
        self.assertEqual(sources, [[payments], []])

        def has_moved() -> bool:
            self.sqs.receive_message(QueueUrl=payments, VisibilityTimeout=0)
            return "Messages" in self.sqs.receive_message(QueueUrl=self.url, VisibilityTimeout=0)

        until("a dead letter", has_moved)
        small.start_message_move_task(SourceArn=arn)
        reason = until("a failure", lambda: self.sqs.list_message_move_tasks(SourceArn=arn)["Results"][0].get("FailureReason"))
        self.assertIn("'small' may not queue:send 'payments'", reason)

    def test_a_revoked_key_ends_its_long_poll_and_no_secret_is_logged(self) -> None:
        self.up()
        Path("keys").write_text(self.billing[1])
        until("the complaint", lambda: "--access-keys: line 1" in trine("status"))
        poll = ThreadPoolExecutor(1).submit(self.sqs.receive_message, QueueUrl=self.url, WaitTimeSeconds=20)
        until("the wait", lambda: json.loads(trine("queue ls --json"))["waiting"])
        Path("keys").write_text("")
        with self.refused("InvalidClientTokenId", 403, "revoked"):
            poll.result()
        self.assertNotIn(self.billing[1], log())
        Path("access").write_text('mode = "observe"')
        until("the second change", lambda: log().count("access file changed") == 2)
        self.assertIn("MessageId", self.sqs.send_message(QueueUrl=self.url, MessageBody="passes"))

    def test_the_limits_of_an_identity_apply_but_fail_no_receive(self) -> None:
        self.up()
        first, second = (self.client(*self.small, retries={"max_attempts": 0}) for _ in range(2))
        with self.refused("InvalidParameterValue", saying="100000 bytes that 'small' has"):
            first.send_message(QueueUrl=self.url, MessageBody="x" * 200_000)
        first.send_message(QueueUrl=self.url, MessageBody="waits")
        self.assertNotIn("Messages", second.receive_message(QueueUrl=self.url))
        with self.refused("RequestThrottled", 503, "connections_max"):
            second.send_message(QueueUrl=self.url, MessageBody="x")

    def test_a_public_certificate_is_required_and_follows_its_file(self) -> None:
        for name in ("old", "new"):
            trine(f"cert authority --out {name}-authority.pem")
            trine(f"cert node other --host 127.0.0.1 --authority {name}-authority.pem --out {name}.pem")
        self.up("--sqs-certificate old.pem", "old-authority.pem")
        os.rename("new.pem", "old.pem")
        until("the renewal", lambda: "has a new certificate" in log())
        self.ca_file = "new-authority.pem"
        self.assertEqual(self.client(*self.billing).list_queues()["QueueUrls"], [self.url])
        self.endpoint = f"http://{CLUSTER.address(SQS, 1)}"
        with self.refused("AccessDenied", 403, "requires TLS"):
            self.client(*self.billing).list_queues()

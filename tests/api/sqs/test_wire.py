"""Hosts, web pages, closed connections, and nodes that cannot serve."""

import json
import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from typing import Any
from urllib.parse import urlencode

from botocore.exceptions import ConnectionClosedError, EndpointConnectionError  # type: ignore[import-untyped]
from servers import NODES, PATIENCE_S, SQS, Connection, until
from sqs_case import CLUSTER, PROTOCOL, Case, Queue, bodies, client, standard


def begin(node: int, action: str, headers: dict[str, str], **request: object) -> Connection:
    connection = Connection(CLUSTER.address(SQS, node), timeout=PATIENCE_S)
    if PROTOCOL == "json":
        connection.request("POST", "/", json.dumps(request), {"X-Amz-Target": f"AmazonSQS.{action}", **headers})
    else:
        connection.request("GET", f"/?{urlencode({'Action': action, **request})}", headers=headers)
    return connection


def ask(action: str, headers: dict[str, str], **request: object) -> str:
    with closing(begin(1, action, headers, **request)) as connection:
        response = connection.getresponse()
        return f"{response.status} {response.getheader('x-amzn-query-error')} {response.read().decode()}"


class Wire(Case):
    def test_urls_follow_the_host_and_foreign_hosts_and_pages_are_refused(self) -> None:
        queue = standard()
        self.assertIn(f"http://localhost:81/000000000000/{queue.name}", ask("GetQueueUrl", {"Host": "localhost:81"}, QueueName=queue.name))
        for headers in [{"Host": "elsewhere.example"}, {"Origin": "https://elsewhere.example"}, {"Sec-Fetch-Site": "cross-site"}]:
            self.assertRegex(ask("SendMessage", headers, QueueUrl=queue.url, MessageBody="foreign"), "^403 AccessDenied;Sender")
        self.assertRegex(ask("SendMessage", {}, QueueUrl=queue.at(2).url, MessageBody="own"), "^200 None")
        self.assertEqual(bodies(queue.take()), ["own"])

    def test_an_error_names_its_type_and_its_code(self) -> None:
        body = "com.amazonaws.sqs#QueueDoesNotExist" if PROTOCOL == "json" else "<Type>Sender</Type>"
        self.assertRegex(ask("GetQueueUrl", {}, QueueName="none"), f"^400 AWS.SimpleQueueService.NonExistentQueue;Sender .*{body}")
        self.assertRegex(ask("Publish", {}), "^400 InvalidAction;Sender")

    def test_the_content_type_picks_the_protocol_unless_a_form_is_json(self) -> None:
        name = standard().name
        headers = {"X-Amz-Target": "AmazonSQS.GetQueueUrl", "Content-Type": "application/x-www-form-urlencoded;charset=utf-8"}
        for body, answer in {f"Action=GetQueueUrl&QueueName={name}": "<QueueUrl>", json.dumps({"QueueName": name}): '"QueueUrl"'}.items():
            with closing(Connection(CLUSTER.address(SQS, 1), timeout=PATIENCE_S)) as connection:
                connection.request("POST", "/", body, headers)
                self.assertIn(answer, connection.getresponse().read().decode())

    def test_a_closed_long_poll_takes_nothing(self) -> None:
        queue = standard()
        for node in NODES:
            with closing(begin(node, "ReceiveMessage", {}, QueueUrl=queue.url, WaitTimeSeconds=20)):
                queue.await_polls(1)
            queue.send("m")
            self.assert_has(queue.take()[0]["Attributes"], ApproximateReceiveCount="1")


class WithoutNodes(Case):
    """These come last, because leaders move for a while after them."""

    def assert_unavailable(self, queue: Queue, once: Any, saying: str) -> None:
        with ThreadPoolExecutor() as pool:
            receive = pool.submit(once.receive_message, QueueUrl=queue.url)
            send = pool.submit(once.send_message, QueueUrl=queue.url, MessageBody="perhaps")
            reads = [pool.submit(once.get_queue_url, QueueName="none"), pool.submit(once.list_queues)]
        self.assertNotIn("Messages", receive.result())
        # Otherwise a worker behind a TCP balancer would poll this node for ever.
        self.assertEqual(receive.result()["ResponseMetadata"]["HTTPHeaders"]["connection"], "close")
        for call in (send, *reads):
            with self.refused("ServiceUnavailable", 503, saying):
                call.result()

    def test_a_drain_ends_a_long_poll_with_an_empty_answer(self) -> None:
        queue = standard()
        queue.sqs = client(1, retries=0)
        poll = queue.long_poll(WaitTimeSeconds=20)
        self.addCleanup(CLUSTER.start)
        self.addCleanup(CLUSTER.kill, 1)
        CLUSTER.processes[1].terminate()
        self.assertEqual((poll.result(), CLUSTER.processes[1].wait(PATIENCE_S)), ([], 0))

    def test_without_a_quorum_and_in_a_drain_a_receive_is_empty_and_other_calls_get_503(self) -> None:
        queue = standard(VisibilityTimeout="1")
        queue.send("kept")

        empty = standard()

        def outage() -> bool:
            # A draining node accepts no connection, and a 503 closes one. So the calls in the drain get a client of
            # their own, which opens a connection for each of them now.
            draining = client.__wrapped__(1, retries=0)
            with ThreadPoolExecutor() as pool:
                list(pool.map(lambda _: draining.receive_message(QueueUrl=empty.url, WaitTimeSeconds=1), range(4)))
            CLUSTER.kill(2, 3)
            until("the end of all leases", lambda: not any(group.get("leader") for group in CLUSTER.v1("cluster/show")["groups"]))
            self.assert_unavailable(queue, client(1, retries=0), ".")
            self.assertRegex(CLUSTER.rest(1, "/metrics") or "", re.compile(r"^trine_sqs_excused_receives\S* [1-9]", re.MULTILINE))
            # A request without an answer keeps the drain going for some seconds. A slow machine may miss them.
            with closing(begin(1, "SendMessage", {}, QueueUrl=queue.url, MessageBody="perhaps")):
                CLUSTER.rest(1, "/metrics")
                CLUSTER.processes[1].terminate()
                until("the drain", lambda: CLUSTER.rest(1, "/healthz") is None)
                with suppress(ConnectionClosedError, EndpointConnectionError):
                    self.assert_unavailable(queue, draining, "shutting down")
                    return True
            return False

        def outage_and_restart() -> bool:
            try:
                return outage()
            finally:
                CLUSTER.kill(1)
                CLUSTER.start()

        until("answers in a drain", outage_and_restart)
        until("the message from before", lambda: "kept" in bodies(queue.take()))

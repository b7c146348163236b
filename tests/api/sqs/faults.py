#!/usr/bin/env python3
"""Sends messages through standard and FIFO queues with dead-letter queues, while it kills, freezes and cuts off their leaders.

Each acknowledged MessageId has to end deleted, in its queue or among the dead letters, and each group has to keep its order.
The script starts three nodes of its own on loopback. Its exit code is 1 after a violation.
"""

import argparse
import json
import random
import signal
import sys
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from ledger import Ledger, Message, Receive
from links import Links
from servers import BROKEN, NODES, PEER, SQS, Cluster, Connection, Json, until

QUEUES = [name + kind for name in ("mail", "orders", "images") for kind in ("", ".fifo")]
FAULTS = ["kill", "freeze", "cut", "silence", "kill all"]
BATCH, GROUPS, CONSUMERS = 10, 16, 3
VISIBILITY_S = 4
# No consumer deletes one message in so many.
POISON_EVERY = 40
# The consumers stop after this share of the sends, so that some messages end in their queue.
CONSUMED_SHARE = 0.95


class Caller:
    """Turns to any node after a 503 or a broken connection. Every other error ends the run."""

    def __init__(self, cluster: Cluster, stopped: threading.Event, timeout: float) -> None:
        self.connections = [Connection(cluster.address(SQS, node), timeout=timeout) for node in NODES]
        self.stopped, self.failures = stopped, 0
        self.turn()

    def turn(self) -> None:
        self.connection = random.choice(self.connections)

    def __call__(self, action: str, **request: object) -> Json:
        def attempt() -> list[Json]:
            assert not self.stopped.is_set(), "the run has stopped"
            self.asked = time.monotonic()
            try:
                self.connection.begin(action, **request)
                status, answer = self.connection.answer()
                if status == 200:
                    return [answer]
                assert status == 503 and action != "ReceiveMessage", f"{action}: {status} {answer}"
            except BROKEN:
                self.connection.close()
            self.failures += 1
            self.turn()
            return []

        return until(action, attempt)[0]

    def receive(self, queue: str, **more: object) -> tuple[Receive, dict[str, Message]]:
        """Also returns the messages by their handles."""
        answer = self("ReceiveMessage", QueueUrl=queue, MaxNumberOfMessages=BATCH, WaitTimeSeconds=1, **more)
        handles = {it["ReceiptHandle"]: Message(it["MessageId"], it["Body"]) for it in answer.get("Messages", [])}
        if not handles:
            self.turn()
        return Receive(self.asked, time.monotonic(), list(handles.values())), handles

    def settle(self, action: str, queue: str, handles: list[str], **more: object) -> list[str]:
        """Returns the handles that have succeeded."""
        entries = [{"Id": str(index), "ReceiptHandle": handle, **more} for index, handle in enumerate(handles)]
        answer = self(action, QueueUrl=queue, Entries=entries) if entries else {}
        assert all(entry["Code"] == "InvalidParameterValue" for entry in answer.get("Failed", [])), answer
        return [handles[int(entry["Id"])] for entry in answer.get("Successful", [])]


class Load:
    """The clients of one queue."""

    def __init__(self, call: Caller, queue: str, count: int) -> None:
        self.queue, self.dead, self.count, self.ledger = queue, f"dead-{queue}", count, Ledger(queue.endswith(".fifo"))
        attributes = {"FifoQueue": "true", "ContentBasedDeduplication": "true"} if self.ledger.is_fifo else {}
        attributes["VisibilityTimeout"] = str(VISIBILITY_S)
        call("CreateQueue", QueueName=self.dead, Attributes=attributes)
        policy = {"deadLetterTargetArn": f"arn:aws:sqs:us-east-1:000000000000:{self.dead}", "maxReceiveCount": 3}
        call("CreateQueue", QueueName=queue, Attributes={**attributes, "RedrivePolicy": json.dumps(policy)})

    def produce(self, call: Caller, seconds: float) -> None:
        for first in range(0, self.count, BATCH):
            due, failures = time.monotonic() + seconds * BATCH / self.count, call.failures
            bodies = [f"g{random.randrange(GROUPS)} {number}" for number in range(first, min(first + BATCH, self.count))]
            entries = [{"Id": str(index), "MessageBody": body, "MessageGroupId": body.split()[0]} for index, body in enumerate(bodies)]
            answer = call("SendMessageBatch", QueueUrl=self.queue, Entries=entries)
            assert "Failed" not in answer, answer
            ids = {int(entry["Id"]): entry["MessageId"] for entry in answer["Successful"]}
            self.ledger.sent += [Message(ids[index], body) for index, body in enumerate(bodies)]
            self.ledger.repeated.update(bodies if call.failures > failures else [])
            time.sleep(max(0, due - time.monotonic()))

    def consume(self, call: Caller) -> None:
        while len(self.ledger.sent) < self.count * CONSUMED_SHARE:
            receive, handles = call.receive(self.queue)
            poison = [handle for handle, message in handles.items() if int(message.body.split()[1]) % POISON_EVERY == 0]
            self.delete(call, receive, {handle: message for handle, message in handles.items() if handle not in poison})
            call.settle("ChangeMessageVisibilityBatch", self.queue, poison, VisibilityTimeout=0)

    def delete(self, call: Caller, receive: Receive, handles: dict[str, Message]) -> None:
        self.ledger.receives.append(receive)
        for message in handles.values():
            self.ledger.deleting.setdefault(message, time.monotonic())
        done = call.settle("DeleteMessageBatch", self.queue, list(handles))
        if (now := time.monotonic()) < receive.asked + VISIBILITY_S / 2:
            for handle in done:
                self.ledger.deleted.setdefault(handles[handle], now)

    def drain(self, call: Caller, cluster: Cluster) -> None:
        def step(queue: str) -> bool:
            """Takes what is visible, and says whether the queue is empty. SQS does not count a message that waits for its move."""
            while (taken := call.receive(queue, VisibilityTimeout=30))[1]:
                receive, handles = taken
                if queue == self.queue:
                    self.ledger.left += receive.messages
                    self.delete(call, receive, handles)
                else:
                    self.ledger.dead += receive.messages
                    call.settle("DeleteMessageBatch", queue, list(handles))
            shown = cluster.v1("queue/show", queue=queue)
            return not any(shown[state] for state in ("ready", "delayed", "in_flight", "dead"))

        for queue in (self.queue, self.dead):
            # A deep backlog may take any time.
            step(queue)
            until(f"{queue} to be empty", partial(step, queue))


def inflict(fault: str, cluster: Cluster, links: Links) -> None:
    """A fault of one node lasts until the others have a new leader, which also shows that it has worked."""
    group = random.randrange(3)
    node = cluster.leader(group)
    process = cluster.processes[node]
    links.cut, links.silent = (node if fault == kind else None for kind in ("cut", "silence"))
    if fault == "freeze":
        process.send_signal(signal.SIGSTOP)
    cluster.kill(*{"kill": [node], "kill all": list(NODES)}.get(fault, []))
    if fault != "kill all":
        until(f"a new leader after the {fault} of node{node}", lambda: cluster.leader(group, asked=node % 3 + 1) != node)
        time.sleep(random.uniform(0, VISIBILITY_S))
    process.send_signal(signal.SIGCONT)
    links.cut = links.silent = None
    cluster.start()


def run(cluster: Cluster, links: Links, count: int, seconds: float) -> tuple[list[Load], Counter[str]]:
    stopped, faults = threading.Event(), Counter[str]()

    def caller(timeout: float = 3) -> Caller:
        return Caller(cluster, stopped, timeout)

    loads = [Load(caller(30), queue, len(range(index, count, len(QUEUES)))) for index, queue in enumerate(QUEUES)]
    with ThreadPoolExecutor(len(loads) * (1 + CONSUMERS)) as pool:
        try:
            clients = [pool.submit(load.produce, caller(), seconds) for load in loads]
            # Some consumers give up before their node does, and some wait for its answer.
            clients += [pool.submit(load.consume, caller(2 + 3 * number)) for load in loads for number in range(CONSUMERS)]
            while True:
                time.sleep(random.uniform(1, 3))
                if len([client.result() for client in clients if client.done()]) == len(clients):
                    break
                fault = FAULTS[faults.total() % len(FAULTS)]
                print(f"{sum(len(load.ledger.sent) for load in loads)} sent: {fault}", flush=True)
                inflict(fault, cluster, links)
                faults[fault] += 1
            list(pool.map(lambda load: load.drain(caller(30), cluster), loads))
        finally:
            stopped.set()
    return loads, faults


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("trine", help="the binary")
    parser.add_argument("messages", type=int)
    parser.add_argument("--port-offset", type=int, default=0)
    parser.add_argument("--seconds", type=float, default=90, help="the time that the sends would take without faults (default: 90)")
    arguments = parser.parse_args()
    cluster, links = Cluster(arguments.trine, arguments.port_offset), Links()
    cluster.peer_ports = {node: links.proxy(node, cluster.port(PEER, node)) for node in NODES}
    with cluster.running():
        loads, faults = run(cluster, links, arguments.messages, arguments.seconds)
    ends = sum((load.ledger.ends() for load in loads), Counter[str]())
    violations = [f"{load.queue}: {violation}" for load in loads for violation in load.ledger.violations()]
    violations += [f"the run is too short to have '{it}'" for it in [*FAULTS, "deleted", "in its queue", "dead"] if it not in faults + ends]
    print(f"faults: {dict(faults)}\n{ends.total()} acknowledged: {dict(ends)}")
    print(f"{sum(len(load.ledger.repeated) for load in loads)} were sent again after an error")
    print(f"{len(violations)} violations", *violations[:20], sep="\n")
    return 1 if violations else 0


if __name__ == "__main__":
    sys.exit(main())

#!/usr/bin/env python3
"""Counts the system calls of three real nodes for one round of each row of `trine-instruction-counts`, and prints a table.

    PYTHONPATH=protocol/python/src python3 loadgen/calls.py target/release/trine

One client waits for each answer. The calls of idle nodes in the same time are subtracted. Needs Linux and strace.
"""

from __future__ import annotations

import argparse
import http.client
import json
import signal
import subprocess
import tempfile
import time
from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import Any

import trine.sync
from growth import Nodes, Row, running
from trine import wire

ROUNDS, OFFSET = 300, 300
VALUE = b"v" * 256
KINDS = {
    "syncs": {"fdatasync", "fsync"},
    "writes to files": {"pwrite64"},
    "sends and receives": {"sendto", "recvfrom", "writev"},
    "waits and wakes": {"futex", "epoll_wait", "epoll_pwait", "write"},
}


class Rounds:
    """One round of each kind of work, as `trine-instruction-counts` defines it."""

    def __init__(self, endpoints: str) -> None:
        self.nodes = [trine.sync.connect(endpoint) for endpoint in endpoints.split(",")]
        self.first = self.nodes[0]
        self.sqs = http.client.HTTPConnection("127.0.0.1", 9324 + OFFSET)
        self.url = self.ask_sqs("CreateQueue", QueueName="calls")["QueueUrl"]

    def ask_sqs(self, action: str, **fields: object) -> Any:
        headers = {"Content-Type": "application/x-amz-json-1.0", "X-Amz-Target": f"AmazonSQS.{action}"}
        self.sqs.request("POST", "/", json.dumps(fields).encode(), headers)
        answer = self.sqs.getresponse()
        if answer.status != 200:
            raise SystemExit(f"{action}: {answer.read()!r}")
        return json.load(answer)

    def lock(self) -> None:
        self.first.call(wire.Release("own", "calls", self.first.call(wire.Acquire("own", "calls", 10_000)).token))

    def messages(self, count: int) -> None:
        self.first.call(wire.EnqueueBatch("q", [wire.BatchMessage(VALUE)] * count))
        taken = self.first.call(wire.Dequeue("q", 0, count)).deliveries
        self.first.call(wire.AckBatch("q", [wire.Receipt(one.id, one.token) for one in taken]))

    def hit(self) -> None:
        self.first.call(wire.Get("key"))

    def write(self) -> None:
        self.first.call(wire.Put("key", VALUE))
        for node in self.nodes[1:]:
            node.call(wire.Get("key"))

    def keys(self) -> None:
        self.first.cache.set_many({f"{{keys}}{number}": VALUE for number in range(100)})

    def sqs_batch(self) -> None:
        self.ask_sqs("SendMessageBatch", QueueUrl=self.url, Entries=[{"Id": str(n), "MessageBody": VALUE.decode()} for n in range(10)])
        taken = self.ask_sqs("ReceiveMessage", QueueUrl=self.url, MaxNumberOfMessages=10)["Messages"]
        entries = [{"Id": str(n), "ReceiptHandle": one["ReceiptHandle"]} for n, one in enumerate(taken)]
        self.ask_sqs("DeleteMessageBatch", QueueUrl=self.url, Entries=entries)

    def all(self) -> dict[str, Callable[[], None]]:
        return {
            "lock": self.lock,
            "message": partial(self.messages, 1),
            "hit": self.hit,
            "write-two-sharers": self.write,
            "batch-100": partial(self.messages, 100),
            "keys-100": self.keys,
            "sqs-batch-10": self.sqs_batch,
        }


def traced(nodes: Nodes, work: Callable[[], None]) -> tuple[Counter[str], float]:
    """The calls of all nodes during that many rounds of work, and their seconds."""
    with tempfile.NamedTemporaryFile("r") as table:
        command = ["strace", "-f", "-c", "-U", "name,calls", "-o", table.name, *(f"-p{node.name}" for node in nodes.processes)]
        with subprocess.Popen(command, stderr=subprocess.PIPE) as strace:
            assert strace.stderr
            for _ in nodes.processes:
                if b"attached" not in (said := strace.stderr.readline()):
                    raise SystemExit(said.decode())
            begun = time.monotonic()
            for _ in range(ROUNDS):
                work()
            seconds = time.monotonic() - begun
            strace.send_signal(signal.SIGINT)
            strace.communicate()
        return Counter({name: int(calls) for name, calls in map(str.split, table) if calls.isdigit()}), seconds


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("trine")
    with tempfile.TemporaryDirectory() as folder, running(parser.parse_args().trine, folder, OFFSET, Row("")) as nodes:
        rounds = Rounds(nodes.endpoints).all()
        idle, idle_s = traced(nodes, partial(time.sleep, 0.01))
        print("| row | all |", " | ".join(KINDS), "|\n" + "| --- " * (2 + len(KINDS)) + "|")
        for row, work in rounds.items():
            work()
            calls, seconds = traced(nodes, work)
            sums = [sum(calls[name] - idle[name] * seconds / idle_s for name in names) for names in [{"total"}, *KINDS.values()]]
            print(f"| `{row}` |", " | ".join(f"{max(count, 0) / ROUNDS:.0f}" for count in sums), "|", flush=True)


if __name__ == "__main__":
    main()

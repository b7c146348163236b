#!/usr/bin/env python3
"""Measures for how long the costliest requests within the limits keep their group from answering a cheap read.

    python3 loadgen/entry_cost.py target/release/trine [OTHER_TRINE] [--only CASE ...]

Each run starts a node with one group on loopback, and the binaries take turns. A figure is the longest wait for one read,
which may span several log entries: the median of the runs, then their range. A case that a binary refuses, or that stalls
it for 10 s, is not repeated.
"""

from __future__ import annotations

import argparse
import http.client
import json
import math
import resource
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from typing import Any

HOST = "127.0.0.1"
GIVE_UP_S = 10
PATIENCE_S = 60
PROBE_PAUSE_S = 0.002
AFTERMATH_S = 0.3
# From protocol/src/limits.rs.
DEADLINE_S = 5
BATCH = 256
SUBSCRIPTIONS = 1_000
ADOPTED = 100_000
LOCKS_TOGETHER = 64
# Above the 10,000 messages that the timers of one entry remove. That takes seconds to build, so only one case does.
LARGE_BACKLOG = 40 * BATCH
BACKLOG = 8 * BATCH
# A lock may have 10,000, but each takes an HTTP connection, and the node limits those of one address.
WAITERS = 2_000
SHARERS = 250
TOPIC = "events"
MESSAGE = {"body": {"text": "1"}}

Json = dict[str, Any]
Action = Callable[[], object]


class Refused(Exception):
    """The node has answered with an error."""


class Node:
    def __init__(self, binary: str, ports: list[int]) -> None:
        self.port = ports[2]
        self.cleanup = ExitStack()
        folder = self.cleanup.enter_context(tempfile.TemporaryDirectory())
        member = ",".join(["n", *(f"{HOST}:{port}" for port in ports)])
        flags = f"--node n --member {member} --cluster-id 1 --groups 1 --log error".split()
        self.process = self.cleanup.enter_context(subprocess.Popen([binary, "serve", *flags, "--data-dir", f"{folder}/data"]))

    def close(self) -> None:
        self.process.kill()
        self.cleanup.close()

    def send(self, route: str, fields: Json, timeout_s: float = PATIENCE_S) -> http.client.HTTPConnection:
        connection = http.client.HTTPConnection(HOST, self.port, timeout=timeout_s)
        connection.request("POST", f"/v1/{route}", json.dumps(fields).encode())
        return connection

    def call(self, route: str, timeout_s: float = PATIENCE_S, **fields: Any) -> Json:
        with closing(self.send(route, fields, timeout_s)) as connection:
            response = connection.getresponse()
            answer: Json = json.load(response)
        if response.status != 200 or any("error" in result for result in answer.get("results", [])):
            raise Refused(f"{route}: {json.dumps(answer):.200}")
        return answer

    def call_all(self, route: str, requests: Iterable[Json]) -> None:
        with ThreadPoolExecutor(16) as pool:
            list(pool.map(lambda fields: self.call(route, **fields), requests))

    def answers(self) -> bool:
        if self.process.poll() is not None:
            raise SystemExit(f"the node has exited with {self.process.returncode}")
        try:
            self.call("queue/show", GIVE_UP_S, queue="probe")
        except (OSError, Refused):
            return False
        return True


def wait_until(what: str, is_met: Callable[[], bool]) -> None:
    deadline = time.monotonic() + PATIENCE_S
    while not is_met():
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited {PATIENCE_S} s for {what}")
        time.sleep(0.02)


def free_ports(count: int) -> list[int]:
    with ExitStack() as listeners:
        return [listeners.enter_context(socket.create_server((HOST, 0))).getsockname()[1] for _ in range(count)]


def subscribe(node: Node, filters: list[str], count: int = SUBSCRIPTIONS) -> None:
    node.call("topic/declare", topic=TOPIC)
    node.call_all("topic/subscribe", ({"topic": TOPIC, "queue": f"q{number}", "filters": filters} for number in range(count)))


def publish(node: Node, keys: list[str]) -> None:
    node.call("topic/publish-batch", topic=TOPIC, messages=[{**MESSAGE, "routing_key": key} for key in keys])


def send(node: Node, count: int) -> None:
    sizes = (min(BATCH, count - sent) for sent in range(0, count, BATCH))
    node.call_all("queue/send-batch", ({"queue": TOPIC, "messages": [MESSAGE] * size} for size in sizes))


def fill_paused_topic(node: Node, count: int) -> None:
    subscribe(node, [])
    node.call("queue/set-flow", queue=TOPIC, flow="paused")
    send(node, count)


def wait_for_backlog(node: Node, at_most: int) -> None:
    wait_until("the backlog to go", lambda: node.call("queue/show", queue=TOPIC)["ready"] <= at_most)


def fail_late(node: Node, word: str) -> Action:
    """Each key has all words of the filters, but its `b` comes first. Four filters nearly fill a subscription's 1,024 bytes."""
    repeats = 250 // len(f"{word}.")
    subscribe(node, ["#." + f"{word}." * (repeats - fewer) + "b.#" for fewer in range(4)])
    return lambda: publish(node, ["b." + f"{word}." * repeats + str(number) for number in range(BATCH)])


def all_locks(client: str) -> Json:
    return {"lock": "l0", "also": [f"l{number}" for number in range(1, LOCKS_TOGETHER)], "client": client}


def line_up(node: Node, count: int, mode: str) -> int:
    """Lets clients wait behind the holder of all locks. Returns its token."""
    token: int = node.call("lock/acquire", **all_locks("holder"), lease_ms=600_000)["token"]
    for number in range(1, count + 1):
        request = {**all_locks(f"c{number}"), "mode": mode, "lease_ms": 600_000, "wait_ms": 600_000}
        node.cleanup.callback(node.send("lock/acquire", request).close)
        if number % 100 == 0 or number == count:
            wait_for_lock(node, "waiters_total", number)
    return token


def wait_for_lock(node: Node, figure: str, count: int) -> None:
    wait_until(f"{figure} to be {count}", lambda: node.call("lock/explain", lock="l0")[figure] == count)


# A case builds its state, and returns the action to measure.


def idle(node: Node) -> Action:
    """No request: the noise of this machine."""
    return lambda: None


def filter_stars(node: Node) -> Action:
    """256 equal keys of 128 words; 300 subscriptions with 16 filters of `#`, thirty `*` and a word."""
    subscribe(node, ["#." + "*." * 30 + last for last in "bcdefghijklmnopq"], 300)
    return lambda: publish(node, [".".join("a" * 128)] * BATCH)


def filter_words(node: Node) -> Action:
    """256 distinct keys; 1,000 subscriptions with filters like `#.a.a.a.b.#` that fail at their last word."""
    return fail_late(node, "a")


def filter_empty_words(node: Node) -> Action:
    """The same with empty words, of which twice as many fit."""
    return fail_late(node, "")


def fan_out(node: Node) -> Action:
    """256 messages to 1,000 subscriptions, until all copies are made."""
    subscribe(node, [])

    def action() -> None:
        publish(node, [str(number) for number in range(BATCH)])
        wait_for_backlog(node, 0)

    return action


def topic_expiry(node: Node) -> Action:
    """10,240 messages become too old at once, in a paused topic with 1,000 subscriptions."""
    fill_paused_topic(node, LARGE_BACKLOG)

    def action() -> None:
        node.call("queue/amend", queue=TOPIC, settings={"age_ms_max": 1})
        wait_for_backlog(node, 0)

    return action


def topic_purge(node: Node) -> Action:
    """A purge of 2,048 messages in such a topic."""
    fill_paused_topic(node, BACKLOG)
    return lambda: node.call("queue/purge", queue=TOPIC)


def topic_drop(node: Node) -> Action:
    """A batch makes such a topic drop 2,048 messages, after its bound was lowered."""
    fill_paused_topic(node, BACKLOG)

    def action() -> None:
        node.call("queue/amend", queue=TOPIC, settings={"messages_max": 1, "overflow": "drop_oldest"})
        send(node, BATCH)
        wait_for_backlog(node, 1)

    return action


def adopt(node: Node) -> Action:
    """A new topic adopts 100,000 messages."""
    send(node, ADOPTED)
    return lambda: node.call("topic/declare", topic=TOPIC)


def adopt_subscribe(node: Node) -> Action:
    """The first subscription of that topic."""
    adopt(node)()
    return lambda: node.call("topic/subscribe", topic=TOPIC, queue="q")


def lock_search(node: Node) -> Action:
    """The search for a deadlock, when a client that holds a lock lines up behind 2,000 waiters for 64 locks."""
    line_up(node, WAITERS, "exclusive")
    node.call("lock/acquire", lock="other", client="last", lease_ms=600_000)
    # A client is searched for only if somebody waits for it.
    waiter = {"lock": "other", "client": "behind", "lease_ms": 600_000, "wait_ms": 600_000}
    node.cleanup.callback(node.send("lock/acquire", waiter).close)

    def action() -> None:
        request = {**all_locks("last"), "lease_ms": 600_000, "wait_ms": 600_000}
        node.cleanup.callback(node.send("lock/acquire", request).close)
        wait_for_lock(node, "waiters_total", WAITERS + 1)

    return action


def lock_sharers(node: Node) -> Action:
    """A release lets 250 waiters share 64 locks."""
    token = line_up(node, SHARERS, "shared")

    def action() -> None:
        node.call("lock/release", **all_locks("holder"), token=token)
        wait_for_lock(node, "holders_total", SHARERS)

    return action


CASES = {
    case.__name__.replace("_", "-"): case
    for case in (
        idle,
        filter_stars,
        filter_words,
        filter_empty_words,
        fan_out,
        topic_expiry,
        topic_purge,
        topic_drop,
        adopt,
        adopt_subscribe,
        lock_search,
        lock_sharers,
    )
}


def longest_stall_s(node: Node, case: Callable[[Node], Action]) -> float:
    """Infinite if the group does not answer in time."""
    # The node is killed first, which ends an action that still waits.
    with ThreadPoolExecutor(1) as pool, closing(node):
        action = pool.submit(case(node))
        aftermath = pool.submit(time.sleep, AFTERMATH_S)
        longest_s = 0.0
        while not aftermath.done():
            begun = time.monotonic()
            while not node.answers():
                if time.monotonic() - begun >= GIVE_UP_S:
                    return math.inf
                time.sleep(PROBE_PAUSE_S)
            longest_s = max(longest_s, time.monotonic() - begun)
            time.sleep(PROBE_PAUSE_S)
        # A request that has missed its deadline in its own stall was not refused.
        if longest_s < DEADLINE_S:
            action.result()
        return longest_s


def summary(stalls_s: list[float]) -> str:
    if math.inf in stalls_s:
        return f"over {GIVE_UP_S} s"
    return f"{statistics.median(stalls_s):.3f} s ({min(stalls_s):.3f} to {max(stalls_s):.3f})"


def compare(binaries: list[str], name: str, runs: int) -> list[str]:
    stalls_s: list[list[float]] = [[] for _ in binaries]
    refusing = set()
    turns = list(enumerate(binaries)) * runs
    ports = free_ports(3 * len(turns))
    with ExitStack() as cleanup:
        # All start at once, since an election takes longer than most cases.
        nodes = [cleanup.enter_context(closing(Node(binary, [ports.pop() for _ in range(3)]))) for _, binary in turns]
        for node in nodes:
            wait_until("a node to start", node.answers)
        for (column, binary), node in zip(turns, nodes):
            if column in refusing or math.inf in stalls_s[column]:
                continue
            try:
                stalls_s[column].append(longest_stall_s(node, CASES[name]))
            except Refused as error:
                print(f"{binary} refuses {name}: {error}", file=sys.stderr)
                refusing.add(column)
    return ["refused" if column in refusing else summary(stalls) for column, stalls in enumerate(stalls_s)]


def main() -> None:
    cases = "cases:\n" + "\n".join(f"  {name:20}{case.__doc__}" for name, case in CASES.items())
    parser = argparse.ArgumentParser(description=__doc__, epilog=cases, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("trine", nargs="+")
    parser.add_argument("--only", nargs="+", choices=CASES, default=list(CASES), metavar="CASE")
    parser.add_argument("--runs", type=int, default=3)
    arguments = parser.parse_args()
    if arguments.runs < 1:
        parser.error("--runs must be at least 1")
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    print("| case |", " | ".join(arguments.trine), "|")
    print("| --- |" + " --- |" * len(arguments.trine))
    for name in arguments.only:
        print(f"| {name} |", " | ".join(compare(arguments.trine, name, arguments.runs)), "|", flush=True)


if __name__ == "__main__":
    main()

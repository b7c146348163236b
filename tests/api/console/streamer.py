"""A REST worker that streams the numbers up to 10,000 in ten steps: `streamer.py QUEUE URL...`.

Before each step it prints the step's number and reads a line. After `crash`, it is killed in the middle of that step.
"""

import http.client
import itertools
import os
import signal
import sys
import time

from nodes import Json, Node

STEPS = 10
EVENTS_OF_STEP = 1_000
BATCH = 50
HOLD_MS = 600_000


def ask(nodes: list[Node], route: str, **request: object) -> Json:
    """Repeats a request at one node after another until it has an outcome."""
    for node in itertools.cycle(nodes):
        try:
            status, answer = node.post(route, request)
        except (OSError, http.client.HTTPException):
            continue
        if status == 200:
            return answer
        if answer["outcome"] == "refused":
            break
        time.sleep(0.1)
    sys.exit(f"{route}: {answer}")


def work(queue: str, nodes: list[Node]) -> None:
    receipt = ask(nodes, "queue/receive", queue=queue, wait_ms=30_000, visibility_ms=HOLD_MS)["messages"][0]["receipt"]
    delivery = {"queue": queue, "receipt": receipt}
    stored = ask(nodes, "queue/resume-steps", **delivery)["steps"]
    emitted = 0
    for step in range(len(stored), STEPS):
        crashes = input(f"{step}\n") == "crash"
        for start in range(0, EVENTS_OF_STEP, BATCH):
            first = step * EVENTS_OF_STEP + start
            events = [{"step": f"part {step}", "value": {"json": number}} for number in range(first, first + BATCH)]
            ask(nodes, "queue/emit", **delivery, events=events, emitted=emitted)
            emitted += BATCH
            if crashes and start == EVENTS_OF_STEP // 2:
                # Spares the test the wait for the visibility timeout.
                ask(nodes, "queue/extend", **delivery, visibility_ms=1)
                os.kill(os.getpid(), signal.SIGKILL)
        ask(nodes, "queue/step", **delivery, name=f"part {step}", result={"json": None})
    ask(nodes, "queue/ack", **delivery)


if __name__ == "__main__":
    work(sys.argv[1], [Node(url) for url in sys.argv[2:]])
